//! Begins timelines, joins those of other nodes, and lets old moments expire.

use std::{collections::BTreeSet, time::Duration};

use quorate_archive::{ArchiveError, Ending, SegmentName, Span, Timeline};
use quorate_protocol::{GroupId, log::Index};

use super::{
    ArchiverCore,
    tasks::{Look, Task, Work},
};
use crate::{
    Report,
    limits::{EXPIRY_MS_MAX, GROWS_WITHIN, LACKING_MAX, LISTENING, SKEW_MS_MAX},
    messages::{Progress, Run},
};

/// A timeline whose latest stamp is older than this is not watched for growth.
const RECENT_MS: u64 = 3000;
/// The same for a store that has other entries than that timeline. It allows for a slow original, and for wrong clocks.
const RECENT_MS_IF_DIVERGED: u64 = 15_000;

/// A node's attempt to begin a timeline. Durations are uptimes.
#[derive(Default)]
pub(super) struct Opening {
    since: Duration,
    /// Since when some group cannot be continued.
    lacking_since: Option<Duration>,
    /// When the node first looked at the archive, and the latest stamp that it knew then.
    first_look: Option<(Duration, u64)>,
    /// Whether another store was seen writing.
    has_seen_copy: bool,
}

impl Opening {
    pub(super) fn since(now: Duration) -> Opening {
        Opening { since: now, ..Opening::default() }
    }
}

impl ArchiverCore {
    /// Whether the node has just begun to look for a timeline, or has just joined one that has no moment yet.
    pub(super) fn is_opening(&self) -> bool {
        self.now.uptime < self.opening.since + GROWS_WITHIN && self.span().is_none()
    }

    pub(super) fn leave_run(&mut self) {
        (self.run, self.opening) = (None, Opening::since(self.now.uptime));
        self.abandon_base();
        self.jobs.abandon(|task| matches!(task, Task::Look | Task::Log(_)));
    }

    /// Drops the entries of groups that ended before a timeline began. It would take them for those of new groups.
    fn forget_dissolved(&mut self, next: &Run) {
        let is_earlier = |name: &SegmentName| (1..next.begun_ms).contains(&name.stamp_ms);
        for (group, tail) in
            self.tails.iter_mut().filter(|(group, _)| !next.founders.contains(group))
        {
            self.garbage.extend(
                tail.spooled.keys().filter(|name| is_earlier(name)).map(|name| (*group, *name)),
            );
            tail.spooled.retain(|name, _| !is_earlier(name));
            if self.run.is_some() && !self.replicas.contains_key(group) {
                tail.drop_before(Index(u64::MAX));
            }
        }
    }

    /// Learns from another node's timeline, unless this node has a newer one.
    pub(super) fn join(&mut self, other: &Run) {
        if self.run.as_ref().is_none_or(|own| own.timeline < other.timeline) {
            self.forget_dissolved(other);
            self.leave_run();
            self.run = Some(other.clone());
            self.saved.remember([other.timeline]);
            self.save();
        }
        if let Some(own) = self.run.as_mut().filter(|own| own.timeline == other.timeline) {
            own.is_confirmed |= other.is_confirmed;
            own.is_broken |= other.is_broken;
            for (group, (first, last)) in &other.seen_ms {
                [*first, *last].into_iter().for_each(|stamp_ms| own.see(*group, stamp_ms));
            }
            other.progress.iter().for_each(|(group, progress)| self.note(*group, *progress));
        }
    }

    /// Lets the copying begin once a majority has saved the timeline (ARCHIVER-3).
    pub(super) fn confirm(&mut self) {
        if let Some(timeline) =
            self.run.as_ref().filter(|run| !run.is_confirmed).map(|run| run.timeline)
            && self.has_majority(|report| report.timelines.contains(&timeline))
        {
            self.run.iter_mut().for_each(|run| run.is_confirmed = true);
            self.ask_replicas();
        }
    }

    /// Lets each group start from a base if no running node has the entry that its bridge needs.
    pub(super) fn give_up_bridges(&mut self) {
        for (group, replica) in self.replicas.clone() {
            let has_it = |report: &Report| report.groups.get(&group).is_some_and(|it| it.has_next);
            if replica.is_leader
                && self.progress(group).is_some_and(|it| it.awaits_bridge())
                && self.group_report(group).lacks_next
                && !self.others().any(|(_, report)| has_it(report))
            {
                tracing::warn!(%group, "no node has the entries that the archive lacks, so it has a gap");
                self.note(group, Progress::after(replica.applied));
            }
        }
    }

    /// Prepares a new timeline if the store needs one, and this node is the one to begin it.
    pub(super) fn watch_timeline(&mut self) {
        self.confirm();
        let (now, own) = (self.now.uptime, self.report());
        let all = Vec::from_iter(self.others().chain([(self.me, &own)]));
        let groups = || all.iter().flat_map(|(_, report)| &report.groups);
        let named = BTreeSet::from_iter(groups().flat_map(|(_, it)| it.partners.iter().copied()));
        let is_lacking = |group: &GroupId| {
            let of_it = || groups().filter(|(other, _)| *other == group).map(|(_, it)| it);
            of_it().any(|it| it.is_leader && it.lacks_next) && !of_it().any(|it| it.has_next)
        };
        let is_lacking = named.iter().any(is_lacking);
        let leads =
            |report: &Report| report.is_open && report.groups.values().any(|it| it.is_leader);
        let leaders = all.iter().filter(|(_, report)| leads(report));
        let opener = leaders.map(|(node, report)| (report.problem.is_some(), *node)).min();
        let has_heard_all = !named.is_empty() && all.len() >= self.now.nodes.len();
        if !named.is_empty() {
            self.groups = named;
        }
        let present = own
            .groups
            .iter()
            .filter(|(_, it)| it.has_replica || it.has_next)
            .map(|(group, _)| group);
        for group in present.chain(&self.groups) {
            self.run.iter_mut().for_each(|run| run.see(*group, self.now.stamp_ms));
        }
        self.opening.lacking_since = is_lacking.then(|| self.opening.lacking_since.unwrap_or(now));
        let is_needed = self.run.as_ref().is_none_or(|run| run.is_broken)
            || self.opening.lacking_since.is_some_and(|since| now >= since + LACKING_MAX);
        if is_needed
            && opener.is_some_and(|(_, node)| node == self.me)
            && (has_heard_all || now >= self.opening.since + LISTENING)
            && self.jobs.may_start(Task::Look, now)
            && self.has_majority(|_| true)
            && let Some(archive) = self.archive.clone()
        {
            self.start(Task::Look, Work::Look { archive, has_restarted: self.run.is_none() });
        }
    }

    /// Begins a timeline, unless the archive's newest one shows the work of a copy.
    pub(super) fn on_looked(&mut self, look: Option<Look>) {
        let (now, stamp_ms) = (self.now.uptime, self.now.stamp_ms);
        if look.as_ref().is_some_and(|look| look.latest_ms > stamp_ms + 2 * SKEW_MS_MAX) {
            return self.jobs.fail(Task::Look, ArchiveError::Future, now);
        }
        let newest = look.as_ref().map(|look| look.newest);
        let ending = look.as_ref().and_then(|look| look.ending.as_ref());
        let differs = |(group, (index, stamp_ms)): (&GroupId, &(Index, u64))| {
            let own = self.tails.get(group).and_then(|tail| tail.stamp_ms(*index));
            own.is_some_and(|own| own != *stamp_ms)
        };
        let has_diverged = ending.is_some_and(|ending| ending.entries.iter().any(differs));
        let mut is_foreign = newest.is_some_and(|newest| !self.saved.timelines.contains(&newest));
        if let Some(Look { heads, latest_ms, .. }) = look.as_ref().filter(|_| self.run.is_none()) {
            let mut led = self.replicas.iter().filter(|(_, replica)| replica.is_leader);
            // A replica may still be replaying its log, so the next look checks this anew.
            is_foreign |= led.any(|(group, replica)| heads.get(group) > Some(&replica.applied));
            let (since, first) =
                self.opening.first_look.get_or_insert((now, stamp_ms.max(*latest_ms)));
            // The store's own last uploads may arrive late, but they have no entries from after the first look.
            self.opening.has_seen_copy |= *latest_ms > *first;
            let recent_ms = if has_diverged { RECENT_MS_IF_DIVERGED } else { RECENT_MS };
            if !is_foreign && latest_ms + recent_ms > stamp_ms && now < *since + GROWS_WITHIN {
                return self.jobs.succeed(Task::Look);
            }
        }
        if is_foreign && now < self.opening.since + LISTENING {
            return self.jobs.succeed(Task::Look);
        }
        if is_foreign || self.opening.has_seen_copy {
            return self.jobs.fail(Task::Look, ArchiveError::Copy, now);
        }
        self.begin(look.as_ref(), has_diverged);
    }

    /// Begins a timeline after the archive's newest. It continues the last one if the store still has those groups.
    fn begin(&mut self, look: Option<&Look>, has_diverged: bool) {
        let (own, begun_ms) = (self.report(), self.now.stamp_ms);
        let reports = self.others().map(|(_, report)| report).chain([&own]);
        let known = Vec::from_iter(reports.flat_map(|report| &report.groups));
        let hosted = known.iter().filter(|(_, it)| it.has_replica).map(|(group, _)| *group);
        let founders = BTreeSet::from_iter(hosted.chain(&self.groups).copied());
        let ending = look.and_then(|look| look.ending.as_ref()).filter(|_| !has_diverged);
        // A spool may still have files of a group that was dissolved, and archived to its end.
        let is_unarchived = |group: &&GroupId| look.is_some_and(|it| !it.heads.contains_key(group));
        let unarchived = known.iter().map(|(group, _)| *group).filter(is_unarchived);
        let mut needed = ending.into_iter().flat_map(|it| it.entries.keys()).chain(unarchived);
        let dissolved = needed.find(|group| !founders.contains(group)).copied();
        let ending = ending.filter(|_| dissolved.is_none());
        if ending.is_none() && self.now.uptime < self.opening.since + LISTENING {
            return self.jobs.succeed(Task::Look);
        }
        if let Some(group) = dissolved {
            tracing::warn!(%group, "the archive lacks the end of a dissolved group, so it has a gap");
        }
        let newest = look.map(|look| look.newest);
        let former = newest.max(self.run.as_ref().map(|run| run.timeline));
        let since_ms = ending.map_or(begun_ms, |ending| ending.span.newest_ms + 1);
        let timeline = Timeline::new(
            since_ms.max(former.map_or(0, |it| it.since_ms + 1)),
            self.now.chance as u32,
        );
        assert!(Some(timeline) > former, "ARCHIVER-4: {timeline} is not later than {former:?}");
        match &self.run {
            Some(run) if !run.is_broken => {
                tracing::warn!(%timeline, "no node has the entries that the archive lacks, so it has a gap")
            }
            _ => tracing::info!(%timeline, "the archive has a new timeline"),
        }
        let bridges = ending.into_iter().flat_map(|Ending { span, entries, .. }| {
            entries
                .iter()
                .map(|(group, (index, _))| (*group, Progress::bridging(span.timeline, *index)))
        });
        let (progress, (is_confirmed, seen_ms, is_broken)) =
            (bridges.collect(), Default::default());
        let run = Run { timeline, begun_ms, founders, is_confirmed, progress, seen_ms, is_broken };
        self.join(&run);
    }

    /// Lets old moments expire, and lists the others. The lowest node that has opened the archive does that.
    pub(super) fn expire(&mut self) {
        let now = self.now.uptime;
        let (Some(archive), Some(setting)) = (self.archive.clone(), self.setting()) else { return };
        let (listed_ms, every_ms) = (self.listing.0, EXPIRY_MS_MAX.min(setting.keep_ms / 4));
        let is_unlisted = self.run.as_ref().is_some_and(|run| listed_ms < run.timeline.since_ms);
        if (is_unlisted || self.now.stamp_ms >= listed_ms + every_ms)
            && self.jobs.may_start(Task::Expire, now)
            && now >= self.opening.since + LISTENING
            && !self
                .others()
                .any(|(node, report)| node < self.me && report.is_open && report.problem.is_none())
        {
            // One clock that is far ahead must not remove anything. Nor may a copy of the store.
            let wall_ms =
                self.others().map(|(_, report)| report.wall_ms).fold(self.now.wall_ms, u64::min);
            let run = self.run.clone().filter(|_| self.has_majority(|_| true));
            let horizon_ms = wall_ms.saturating_sub(setting.keep_ms);
            // Until each group has a base, the log may have holes that do no harm.
            let whole = self.span().map(|span| span.timeline);
            self.start(Task::Expire, Work::Expire { archive, horizon_ms, run, whole });
        }
    }

    pub(super) fn on_expired(&mut self, spans: Vec<Span>, lost: Option<(Timeline, String)>) {
        self.listing = (self.now.stamp_ms, spans);
        if let Some(((timeline, file), run)) = lost.zip(self.run.as_mut())
            && run.timeline == timeline
        {
            tracing::warn!(file, "the archive has lost a file, so it gets a gap and a fresh copy");
            run.is_broken = true;
        }
    }
}
