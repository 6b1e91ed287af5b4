//! What a node tells operators about the archive.

use std::time::Duration;

use quorate_archive::{Span, State, Status};
use quorate_protocol::GroupId;

use super::ArchiverCore;
use crate::{limits::LAG_MS_MAX, tail::Tail};

impl ArchiverCore {
    /// The group is archived for all moments before this one.
    fn end_ms(&self, group: GroupId) -> u64 {
        let progress = self.progress(group).filter(|it| it.base.is_some());
        progress
            .map_or(0, |it| it.stamp_ms)
            .max(self.run.as_ref().map_or(0, |run| run.since_ms(group)))
    }

    /// The moments of the timeline that the store writes.
    pub(super) fn span(&self) -> Option<Span> {
        let run = self.run.as_ref()?;
        let ends_ms = self.awaited().into_iter().map(|group| self.end_ms(group));
        let awaited_ms = ends_ms.min().filter(|_| !self.groups.is_empty())?;
        // A dissolved group bounds a restore for as long as the others' last segments name it.
        let named = run.seen_ms.iter().filter(|(group, (_, last_ms))| {
            *last_ms >= awaited_ms && self.progress(**group).is_some()
        });
        let end_ms = named.map(|(group, _)| self.end_ms(*group)).fold(awaited_ms, u64::min);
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
        (end_ms > oldest_ms).then(|| Span::new(run.timeline, oldest_ms, end_ms - 1))
    }

    pub(super) fn status(&self) -> Status {
        let (mut status, now) = (Status::default(), self.now.uptime);
        let Some(setting) = self.setting() else { return status };
        status.place = Some(setting.location.to_string());
        (status.encrypted, status.keep_ms) = (setting.key.is_some(), setting.keep_ms);
        let (in_memory, spooled) = self.waiting_bytes();
        (status.waiting_bytes, status.written_bytes) = (in_memory + spooled, self.written_bytes);
        status.now_ms = self.now_ms();
        let (span, mut spans) = (self.span(), self.listing.1.clone());
        spans.retain(|listed| span.is_none_or(|span| span.timeline != listed.timeline));
        spans.extend(span);
        // Earlier moments may have expired since the listing. The newest one never does.
        let newest_ms = spans.iter().map(|span| span.newest_ms).max().unwrap_or(0);
        let horizon_ms = status.now_ms.saturating_sub(setting.keep_ms).min(newest_ms);
        spans.retain(|span| span.newest_ms >= horizon_ms);
        spans.iter_mut().for_each(|span| span.oldest_ms = span.oldest_ms.max(horizon_ms));
        status.set_spans(spans);
        let own = self.jobs.problem(now).map(|error| (self.me, error.to_string()));
        let others =
            self.others().filter_map(|(node, report)| Some((node, report.problem.clone()?)));
        status.problems =
            own.into_iter().chain(others).map(|(node, text)| format!("{node}: {text}")).collect();
        status.problems.sort();
        status.state = match span {
            None => State::Starting,
            Some(span) if status.now_ms > span.newest_ms + LAG_MS_MAX => State::Behind,
            Some(_) => State::Running,
        };
        if status.state == State::Behind && status.problems.is_empty() {
            let lags = |group: &&GroupId| status.now_ms > self.end_ms(**group) + LAG_MS_MAX;
            let problem = |group: &GroupId| {
                let mut reports = self.others().filter_map(|(_, it)| it.groups.get(group));
                let has_new =
                    |tail: &Tail| now < tail.grown_at + Duration::from_millis(LAG_MS_MAX / 2);
                let waits = match self.tails.get(group) {
                    Some(tail) => has_new(tail) && self.group_report(*group).has_next,
                    None => reports.any(|it| it.has_next && it.is_leader),
                };
                match waits {
                    true => format!(
                        "{} does not take the entries of {group}: it does not answer, or is too slow",
                        setting.location
                    ),
                    false => format!("{group} is not archived any further: see `quorate status`"),
                }
            };
            status.problems = self.awaited().iter().filter(lags).map(problem).collect();
        }
        status.problems.extend(self.clock_problems());
        status
    }
}
