//! Checks that the store's archive has its latest writes.

use quorate_archive::{State, Status};

use super::{cures, finding::Finding};
use crate::http;

const ABOUT: &str = "archive";

/// Examines the store of the node with this debug URL.
pub(super) fn examine(url: &str) -> Option<Finding> {
    http::get::<Status>(url, "/debug/archive").ok().map(|status| judge(&status))
}

fn judge(status: &Status) -> Finding {
    let age = |ms: u64| status.now_ms.saturating_sub(ms) / 1000;
    let moments = match status.oldest_ms.zip(status.newest_ms) {
        Some((oldest, newest)) => {
            format!("it restores the moments from {} s to {} s ago", age(oldest), age(newest))
        }
        None => "it restores no moment yet".into(),
    };
    let problem = status.problems.first().map(|problem| format!("; {problem}")).unwrap_or_default();
    match (status.state, status.gaps().count()) {
        (State::Off, _) => Finding::well(ABOUT, format!("there is none; {}", cures::START_ARCHIVE)),
        (State::Starting, _) if problem.is_empty() => Finding::look(
            ABOUT,
            format!("its first copy is under way: {moments}"),
            cures::AWAIT_ARCHIVE,
        ),
        (State::Running, _) if !problem.is_empty() => {
            Finding::look(ABOUT, format!("{moments}{problem}"), cures::MEND_ARCHIVE)
        }
        (State::Running, 0) => Finding::well(ABOUT, moments),
        (State::Running, gaps) => Finding::well(ABOUT, format!("{moments}; gaps: {gaps}")),
        _ => Finding::wrong(
            ABOUT,
            format!("it lacks the latest writes: {moments}{problem}"),
            cures::MEND_ARCHIVE,
        ),
    }
}
