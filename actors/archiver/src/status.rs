//! What a node tells operators about the archive.

use quorate_archive::{Span, State, Status};
use quorate_protocol::GroupId;
use quorate_runtime::Context;

use crate::Archiver;

/// The archive is behind if its newest moment is older than this.
const LAG_MS_MAX: u64 = 10_000;
/// Clocks that differ by more make the moments too inexact.
const SKEW_MS_MAX: u64 = 5000;

impl Archiver {
    /// The moments of the timeline that the store writes.
    fn span(&self) -> Option<Span> {
        let run = self.run.as_ref()?;
        let end_of = |group: &GroupId| {
            let progress = self.progress(*group).filter(|it| it.base.is_some());
            progress.map_or(0, |it| it.stamp_ms).max(run.since_ms(*group))
        };
        let end_ms = self.groups.iter().map(end_of).min();
        let listed = self
            .listing
            .1
            .iter()
            .filter(|span| span.timeline == run.timeline)
            .map(|span| span.oldest_ms);
        let oldest_ms = run
            .progress
            .values()
            .filter_map(|it| it.oldest_ms)
            .chain(listed)
            .fold(run.timeline.since_ms, u64::max);
        end_ms
            .filter(|end_ms| *end_ms > oldest_ms)
            .map(|end_ms| Span::new(run.timeline, oldest_ms, end_ms - 1))
    }

    pub(crate) fn status(&self, ctx: &Context<Self>) -> Status {
        let (mut status, now) = (Status::default(), ctx.uptime());
        let Some(setting) = self.setting() else { return status };
        status.place = Some(setting.location.to_string());
        (status.encrypted, status.keep_ms) = (setting.key.is_some(), setting.keep_ms);
        let (in_memory, spooled) = self.waiting_bytes();
        (status.waiting_bytes, status.written_bytes) = (in_memory + spooled, self.written_bytes);
        status.now_ms = ctx.node().wall_ms();
        let (span, mut spans) = (self.span(), self.listing.1.clone());
        spans.retain(|listed| span.is_none_or(|span| span.timeline != listed.timeline));
        status.set_spans(spans.into_iter().chain(span).collect());
        let own = self.jobs.problem(now).map(|error| (self.me, error.to_string()));
        let others =
            self.others(now).filter_map(|(node, report)| Some((node, report.problem.clone()?)));
        status.problems =
            own.into_iter().chain(others).map(|(node, text)| format!("{node}: {text}")).collect();
        status.problems.sort();
        let ahead_ms = ctx.node().stamp_ms().saturating_sub(status.now_ms);
        if ahead_ms > SKEW_MS_MAX {
            status.problems.push(format!(
                "{}: the archive's time is {} s ahead of this node's, because another clock is or was: correct the \
                 clocks, then stop and start the archive",
                self.me,
                ahead_ms / 1000
            ));
        }
        status.state = match span {
            None => State::Starting,
            Some(span) if status.now_ms > span.newest_ms + LAG_MS_MAX => State::Behind,
            Some(_) => State::Running,
        };
        status
    }
}
