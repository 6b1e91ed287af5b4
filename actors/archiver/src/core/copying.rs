//! Decides which node writes a group's segments and bases, and bounds the entries that wait.

use std::{collections::BTreeSet, time::Duration};

use quorate_archive::{BaseName, BaseWriter, Mention, Timeline};
use quorate_protocol::{
    GroupId,
    log::{Chosen, Index},
};
use quorate_rsm::Base;

use super::{
    ArchiverCore, Effect, Request,
    tasks::{Outcome, Target, Task, Work},
};
use crate::{
    Report,
    jobs::Upload,
    limits::{
        BASE_STALL, IDLE_MAX, SEGMENT_EVERY, SPARED_BYTES, SPOOL_AFTER, SPOOL_AFTER_FAILURE,
        TAKEOVER, UPLOAD_MAX,
    },
    messages::{GroupReport, Progress},
    tail::Tail,
};

/// Segments name a dissolved group for at most this long after its last archived entry.
const DISSOLVES_WITHIN_MS: u64 = 2000;

/// The base that this node writes.
pub(super) struct BaseUpload {
    group: GroupId,
    /// The uptime at its last progress.
    advanced_at: Duration,
    /// `None` until the replica has answered. The progress is the group's once the base is complete.
    writer: Option<(Upload, Progress)>,
}

impl ArchiverCore {
    pub(super) fn progress(&self, group: GroupId) -> Option<Progress> {
        self.run.as_ref()?.progress.get(&group).copied()
    }

    /// Learns that the archive has at least this much of a group.
    pub(super) fn note(&mut self, group: GroupId, progress: Progress) {
        let before = self.progress(group).map(|known| known.next);
        self.run.iter_mut().for_each(|run| run.note(group, progress));
        if let Some((known, tail)) = self.progress(group).zip(self.tails.get_mut(&group))
            && before != Some(known.next)
        {
            tail.advanced_at = self.now.uptime;
            tail.drop_before(known.next);
        }
    }

    pub(super) fn group_report(&self, group: GroupId) -> GroupReport {
        let (replica, tail) = (self.replicas.get(&group), self.tails.get(&group));
        let is_leader = replica.is_some_and(|replica| replica.is_leader);
        let mut partners =
            replica.and_then(|replica| replica.partners.clone()).filter(|_| is_leader);
        // The one group of an unsharded store has no configuration.
        partners
            .iter_mut()
            .filter(|all| all.is_empty() && group == GroupId(1))
            .for_each(|all| _ = all.insert(group));
        let is_late = self.run.as_ref().is_some_and(|run| !run.founders.contains(&group));
        let next =
            self.progress(group).map(|progress| progress.next).or(is_late.then_some(Index(1)));
        let has_next = next.zip(tail).is_some_and(|(next, tail)| tail.arrival(next).is_some());
        let is_under_way = self
            .jobs
            .runs_well_since(Task::Log(group))
            .is_some_and(|since| self.now.uptime < since + UPLOAD_MAX);
        GroupReport {
            has_replica: replica.is_some(),
            is_leader,
            // A group without shards may have an old configuration.
            partners: partners.filter(|all| all.contains(&group)).unwrap_or_default(),
            has_next,
            lacks_next: !has_next
                && next.zip(replica).is_some_and(|(next, replica)| replica.applied >= next),
            writes_log: is_under_way
                || tail
                    .and_then(|tail| tail.written_at)
                    .is_some_and(|at| self.now.uptime < at + SEGMENT_EVERY),
            writes_base: self.base.as_ref().is_some_and(|base| base.group == group),
        }
    }

    pub(super) fn on_entries(&mut self, group: GroupId, entries: Vec<Chosen>) {
        let next = self.progress(group).map(|progress| progress.next);
        let tail = self.tails.entry(group).or_default();
        let files = |tail: &Tail| tail.bytes() / self.limits.file_bytes as u64;
        let before = files(tail);
        tail.push(entries, self.now.uptime);
        tail.drop_before(next.unwrap_or_default());
        if files(tail) > before {
            self.bound_tails();
        }
    }

    /// Takes a round for each group.
    pub(super) fn copy(&mut self) {
        let Some(run) = self.run.as_ref().filter(|run| run.is_confirmed) else { return };
        let now = self.now.uptime;
        let is_new = |(group, tail): &(&GroupId, &Tail)| {
            !run.founders.contains(group) && tail.arrival(Index(1)).is_some()
        };
        for group in Vec::from_iter(self.tails.iter().filter(is_new).map(|(group, _)| *group)) {
            self.note(group, Progress::after(Index(0)));
        }
        for (group, _) in self.replicas.iter().filter(|(_, replica)| replica.is_leader) {
            if self.tails.get(group).is_none_or(|tail| now >= tail.grown_at + IDLE_MAX) {
                self.out.push(Effect::Ask(*group, Request::Stamp));
            }
        }
        self.give_up_bridges();
        let left = self.tails.keys().copied().filter(|group| !self.replicas.contains_key(group));
        Vec::from_iter(left).into_iter().for_each(|group| self.on_described(group));
        if self.base.as_ref().is_some_and(|base| now >= base.advanced_at + BASE_STALL) {
            self.abandon_base();
        }
        let due = self.replicas.keys().copied().filter(|group| self.needs_base(*group));
        if self.base.is_none()
            && let Some(group) =
                due.min_by_key(|group| self.progress(*group).and_then(|it| it.base).is_some())
            && let Some(run) = &self.run
        {
            self.out.push(Effect::Ask(group, Request::Base(run.timeline)));
            self.base = Some(BaseUpload { group, advanced_at: now, writer: None });
        }
        self.copy_base();
    }

    /// The groups that bound the newest moment. One that has given its keys away counts until its last entry is archived.
    pub(super) fn awaited(&self) -> BTreeSet<GroupId> {
        let grows = |group: &GroupId, it: &GroupReport| {
            it.has_next || it.is_leader && self.progress(*group).is_some()
        };
        let own = self.tails.keys().filter(|group| grows(group, &self.group_report(**group)));
        let others = self.others().flat_map(|(_, report)| &report.groups);
        let others = others.filter(|(group, it)| grows(group, it)).map(|(group, _)| group);
        own.chain(others).chain(&self.groups).copied().collect()
    }

    /// The groups that a group's segments name.
    fn named_by(&self, group: GroupId) -> BTreeSet<GroupId> {
        let own = self.replicas.get(&group).and_then(|replica| replica.partners.as_ref());
        // A group without shards may have an old configuration.
        let own = own.filter(|own| own.contains(&group) || self.groups.contains(&group));
        own.into_iter().flatten().copied().chain(self.awaited()).collect()
    }

    /// The groups that existed at the time of a late segment. Their last entries may be lost.
    fn existing_at(&self, stamp_ms: u64) -> impl Iterator<Item = GroupId> {
        self.run.iter().flat_map(|run| &run.seen_ms).filter_map(move |(group, (_, last_ms))| {
            let end_ms = self.progress(*group)?.stamp_ms + DISSOLVES_WITHIN_MS;
            (stamp_ms <= end_ms.min(*last_ms)).then_some(*group)
        })
    }

    /// Lets a group's entries so far be written, now that all groups are known to which they give keys.
    pub(super) fn on_described(&mut self, group: GroupId) {
        self.tails.get_mut(&group).into_iter().for_each(Tail::describe);
        self.copy_log(group);
    }

    /// Whether this node should write the group's next segment now.
    fn is_writer(&self, group: GroupId, next: Index) -> bool {
        let now = self.now.uptime;
        let Some((tail, arrival)) =
            self.tails.get(&group).and_then(|tail| Some((tail, tail.arrival(next)?)))
        else {
            return false;
        };
        let own = self.group_report(group);
        // Of two writers the lower node goes on.
        let mut others = self.others().filter(|(node, _)| !own.writes_log || *node < self.me);
        if others.any(|(_, report)| report.groups.get(&group).is_some_and(|it| it.writes_log)) {
            return false;
        }
        let is_full = tail.bytes() >= self.limits.file_bytes as u64;
        let is_overdue = now >= arrival + TAKEOVER;
        match own.is_leader {
            true => is_full || is_overdue || now >= tail.advanced_at + SEGMENT_EVERY,
            false => {
                is_overdue
                    && (tail.written_at == Some(tail.advanced_at)
                        || now >= tail.advanced_at + TAKEOVER)
            }
        }
    }

    fn target(&self) -> Option<Target> {
        let state_bytes: u64 = self.replicas.values().map(|it| it.state_bytes).sum();
        Some(Target(
            self.archive.clone()?,
            self.setting()?.location.clone(),
            SPARED_BYTES + 2 * state_bytes,
        ))
    }

    fn copy_log(&mut self, group: GroupId) {
        let mut named = self.named_by(group);
        for named in &named {
            self.run.iter_mut().for_each(|run| run.see(*named, self.now.stamp_ms));
        }
        let (now, run) = (self.now.uptime, self.run.as_ref().filter(|run| run.is_confirmed));
        let (Some(run), Some(progress), Some(target)) = (run, self.progress(group), self.target())
        else {
            return;
        };
        if self.groups.is_empty()
            || !self.jobs.may_start(Task::Log(group), now)
            || !self.is_writer(group, progress.next)
        {
            return;
        }
        let Some(source) = self.tails[&group].source(progress.next, self.limits.file_bytes) else {
            return;
        };
        let archived = |group| {
            self.progress(group)
                .filter(|it| it.next > it.origin.next())
                .map(|it| Index(it.next.0 - 1))
        };
        named.extend(self.existing_at(progress.stamp_ms));
        let groups = named
            .iter()
            .map(|group| Mention::new(*group, run.since_ms(*group), archived(*group)))
            .collect();
        let work = Work::Log(target, (run.timeline, group), progress, source, groups);
        self.start(Task::Log(group), work);
    }

    fn needs_base(&self, group: GroupId) -> bool {
        let (Some(run), Some(setting), Some(_)) = (&self.run, self.setting(), &self.archive) else {
            return false;
        };
        let (replica, progress) = (&self.replicas[&group], self.progress(group));
        let is_due = match progress.and_then(|it| Some((it, it.base?))) {
            None => run.founders.contains(&group) && !progress.is_some_and(|it| it.awaits_bridge()),
            // The earlier timeline can expire only once the group has a base of its own.
            Some((progress, (base, _))) if progress.continues.is_some() && base.is_first => true,
            Some((progress, (base, log_bytes))) => {
                let since_ms = base.stamp_ms.max(run.timeline.since_ms);
                progress.log_bytes.saturating_sub(log_bytes)
                    >= replica.state_bytes.max(self.limits.log_bytes_per_base)
                    || progress.stamp_ms >= since_ms.saturating_add(setting.keep_ms)
            }
        };
        let of_others = || {
            self.others()
                .filter_map(|(node, report)| Some((node, report, report.groups.get(&group)?)))
        };
        // If the leader cannot reach the archive, the lowest replica that can stands in.
        let is_able = |report: &Report| report.is_open && report.problem.is_none();
        let stands_in = || {
            of_others().any(|(_, report, it)| it.is_leader && !is_able(report))
                && !of_others()
                    .any(|(node, report, it)| node < self.me && it.has_replica && is_able(report))
                && replica.applied > progress.map_or(Index(0), |it| it.origin)
        };
        is_due
            && self.jobs.problem(self.now.uptime).is_none()
            && (replica.is_leader || stands_in())
            && !of_others().any(|(_, _, it)| it.writes_base)
    }

    pub(super) fn on_base(&mut self, (timeline, group): (Timeline, GroupId), base: Base) {
        let is_wanted = self.run.as_ref().is_some_and(|run| run.timeline == timeline)
            && self.base.as_ref().is_some_and(|base| base.group == group && base.writer.is_none());
        if !is_wanted {
            return self.out.push(Effect::Discard(Box::new(base)));
        }
        // The log is copied from here on, while the base is still under way.
        let known = self.progress(group).unwrap_or(Progress::after(base.index));
        self.note(group, known);
        if base.index < known.origin {
            self.base = None;
            return self.out.push(Effect::Discard(Box::new(base)));
        }
        let name =
            BaseName::new(base.index, base.stamp_ms, self.now.chance as u32, known.base.is_none());
        let oldest_ms = known.oldest_ms.or(Some(name.stamp_ms));
        let done = Progress { base: Some((name, known.log_bytes)), oldest_ms, ..known };
        let writer = BaseWriter::new((timeline, group), name, base.writer, self.limits.file_bytes);
        self.base = Some(BaseUpload {
            group,
            advanced_at: self.now.uptime,
            writer: Some((Upload::new(writer), done)),
        });
        self.copy_base();
    }

    fn copy_base(&mut self) {
        if let Some((writer, _)) = self.base.as_ref().and_then(|base| base.writer.clone())
            && let Some(target) = self.target()
            && self.jobs.may_start(Task::Base, self.now.uptime)
        {
            self.start(Task::Base, Work::Base(target, writer));
        }
    }

    pub(super) fn abandon_base(&mut self) {
        self.out.extend(self.base.take().map(|base| Effect::Discard(Box::new(base))));
        self.jobs.abandon(|task| task == Task::Base);
    }

    pub(super) fn on_copied(&mut self, task: Task, outcome: Outcome) {
        let now = self.now.uptime;
        match (task, outcome) {
            (Task::Log(group), Outcome::Logged(progress, bytes)) => {
                self.written_bytes += bytes;
                self.note(group, progress);
                self.tails.entry(group).or_default().written_at = Some(now);
                self.copy_log(group);
            }
            (Task::Log(group), Outcome::Unreadable(name)) => {
                self.tails.entry(group).or_default().spooled.remove(&name);
                self.garbage.push((group, name));
            }
            (Task::Log(group), Outcome::Diverged(index)) => {
                let tail = self.tails.entry(group).or_default();
                tail.drop_before(index.next());
                while let Some(name) = tail.file_with(index) {
                    tail.spooled.remove(&name);
                    self.garbage.push((group, name));
                }
            }
            (_, Outcome::Part(bytes, is_complete)) => {
                self.written_bytes += bytes;
                self.base.iter_mut().for_each(|base| base.advanced_at = now);
                match &self.base {
                    Some(BaseUpload { group, writer: Some((_, done)), .. }) if is_complete => {
                        self.note(*group, *done);
                        self.abandon_base();
                    }
                    _ => self.copy_base(),
                }
            }
            (_, Outcome::Spooled(Some((group, name, bytes)))) => {
                let tail = self.tails.entry(group).or_default();
                tail.spooled.insert(name, bytes);
                tail.drop_before(name.last.next());
                self.bound_tails();
            }
            _ => {}
        }
    }

    /// The bytes of the entries in memory, and of those in the spool.
    pub(super) fn waiting_bytes(&self) -> (u64, u64) {
        let spooled = self.tails.values().flat_map(|tail| tail.spooled.values());
        (self.tails.values().map(Tail::bytes).sum(), spooled.sum())
    }

    /// Drops what the archive has, spools what waits for long, and gives up what does not fit.
    pub(super) fn bound_tails(&mut self) {
        let (now, limits, is_off) = (self.now.uptime, self.limits, self.setting().is_none());
        for (group, tail) in &mut self.tails {
            let next = match self.run.as_ref().map(|run| run.progress.get(group)) {
                Some(Some(progress)) => progress.next,
                // Nobody will ask for a group that is gone.
                Some(None)
                    if !self.replicas.contains_key(group) && now >= tail.grown_at + BASE_STALL =>
                {
                    Index(u64::MAX)
                }
                _ if is_off => Index(u64::MAX),
                _ => continue,
            };
            tail.drop_before(next);
            self.garbage.extend(
                tail.spooled.keys().filter(|name| name.last < next).map(|name| (*group, *name)),
            );
            tail.spooled.retain(|name, _| name.last >= next);
        }
        self.tails.retain(|group, tail| !tail.is_empty() || self.replicas.contains_key(group));
        let memory_max = limits.memory_bytes * if self.run.is_some() { 4 } else { 1 };
        while self.waiting_bytes().0 > memory_max
            && let Some(tail) = self.tails.values_mut().max_by_key(|tail| tail.bytes())
            && let Some(last) = tail
                .front()
                .and_then(|(first, _)| tail.entries_from(first, limits.file_bytes).pop())
        {
            tail.drop_before(last.index.next());
        }
        if !self.jobs.may_start(Task::Spool, now) {
            return;
        }
        let (in_memory, used) = self.waiting_bytes();
        // A node that merely lacks the mount sees the others make progress.
        let fails =
            self.jobs.problem(now).is_some() || self.others().any(|(_, it)| it.problem.is_some());
        let is_stuck =
            |group: &GroupId| fails && now >= self.tails[group].advanced_at + SEGMENT_EVERY * 2;
        let patience = |group| if is_stuck(group) { SPOOL_AFTER_FAILURE } else { SPOOL_AFTER };
        let awaited = self.tails.iter().filter(|(group, _)| self.progress(**group).is_some());
        let is_due =
            |group, at: Duration| now >= at + patience(group) || in_memory > limits.memory_bytes;
        let due = awaited.filter_map(|(group, tail)| {
            Some((tail.front().filter(|(_, at)| is_due(group, *at))?, *group))
        });
        let oldest = due.min_by_key(|((_, at), _)| *at);
        let entries = oldest.map(|((first, _), group)| {
            (group, self.tails[&group].to_spool(first, limits.file_bytes))
        });
        if entries.is_some() || !self.garbage.is_empty() {
            let garbage = std::mem::take(&mut self.garbage);
            self.start(Task::Spool, Work::Spool(garbage, used, entries));
        }
    }
}
