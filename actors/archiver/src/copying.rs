//! Decides which node writes a group's segments and bases, and bounds the entries that wait.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use quorate_archive::{
    ArchiveError, BaseName, BaseWriter, Entry, Location, Mention, Segment, Timeline,
};
use quorate_persistence::Writer;
use quorate_protocol::{
    GroupId,
    log::{Chosen, Index},
    planted_bugs::{Bug, is_planted},
};
use quorate_rsm::{Archiving, Base};
use quorate_runtime::Context;

use crate::{
    Archiver, Report,
    actor::answering,
    jobs::{Outcome, Task},
    messages::{Answer, GroupReport, Progress},
    tail::{Source, Tail},
};

/// A leader writes a segment this long after the last one. A round is due a little later.
const SEGMENT_EVERY: Duration = Duration::from_millis(700);
/// A group that has had no entry for this long gets one, so that the newest moment advances.
const IDLE_MAX: Duration = Duration::from_millis(1200);
/// Another replica writes the entries that have waited this long.
const TAKEOVER: Duration = Duration::from_millis(2500);
/// Other nodes wait this long for a segment that is under way.
const UPLOAD_MAX: Duration = Duration::from_secs(8);
/// Entries that have waited this long move to the spool, where they survive a restart.
const SPOOL_AFTER: Duration = Duration::from_secs(4);
/// The same, while the archive is known to fail.
const SPOOL_AFTER_FAILURE: Duration = Duration::from_millis(400);
/// A base is given up after this long without progress. It holds memory, since later writes copy what they change.
const BASE_STALL: Duration = Duration::from_secs(30);
/// Segments name a dissolved group for at most this long after its last archived entry.
const DISSOLVES_WITHIN_MS: u64 = 2000;
/// What a file costs besides its bytes, so that many small segments lead to a new base too.
const FILE_BYTES: u64 = 4096;
/// What an archive on a node's own disk leaves free, besides twice the node's state for its snapshots and logs.
const SPARED_BYTES: u64 = 256 << 20;
/// Directories whose free space differs by no more are taken to share it. That also holds for two volumes of one pool.
const SAME_ROOM_BYTES: u64 = 16 << 20;

/// The base that this node writes.
pub(crate) struct BaseUpload {
    group: GroupId,
    /// The uptime at its last progress.
    advanced_at: Duration,
    /// `None` until the replica has answered. The progress is the group's once the base is complete.
    writer: Option<(Arc<Mutex<BaseWriter>>, Progress)>,
}

impl Archiver {
    pub(crate) fn progress(&self, group: GroupId) -> Option<Progress> {
        self.run.as_ref()?.progress.get(&group).copied()
    }

    /// Learns that the archive has at least this much of a group.
    pub(crate) fn note(&mut self, group: GroupId, progress: Progress, now: Duration) {
        let before = self.progress(group).map(|known| known.next);
        self.run.iter_mut().for_each(|run| run.note(group, progress));
        if let Some((known, tail)) = self.progress(group).zip(self.tails.get_mut(&group))
            && before != Some(known.next)
        {
            tail.advanced_at = now;
            tail.drop_before(known.next);
        }
    }

    pub(crate) fn group_report(&self, group: GroupId, now: Duration) -> GroupReport {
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
            .is_some_and(|since| now < since + UPLOAD_MAX);
        GroupReport {
            has_replica: replica.is_some(),
            is_leader,
            // A group without shards may have an old configuration.
            partners: partners.filter(|all| all.contains(&group)).unwrap_or_default(),
            has_next,
            lacks_next: !has_next
                && next.zip(replica).is_some_and(|(next, replica)| replica.applied >= next),
            writes_log: is_under_way
                || tail.and_then(|tail| tail.written_at).is_some_and(|at| now < at + SEGMENT_EVERY),
            writes_base: self.base.as_ref().is_some_and(|base| base.group == group),
        }
    }

    pub(crate) fn on_entries(
        &mut self,
        group: GroupId,
        entries: Vec<Chosen>,
        ctx: &mut Context<Self>,
    ) {
        let next = self.progress(group).map(|progress| progress.next);
        let tail = self.tails.entry(group).or_default();
        let files = |tail: &Tail| tail.bytes() / self.config.limits.file_bytes as u64;
        let before = files(tail);
        tail.push(entries, ctx.uptime());
        tail.drop_before(next.unwrap_or_default());
        if files(tail) > before {
            self.bound_tails(ctx);
        }
    }

    /// Takes a round for each group.
    pub(crate) fn copy(&mut self, ctx: &mut Context<Self>) {
        let Some(run) = self.run.as_ref().filter(|run| run.is_confirmed) else { return };
        let (now, rsms) = (ctx.uptime(), (self.wiring.rsms)());
        let is_new = |(group, tail): &(&GroupId, &Tail)| {
            !run.founders.contains(group) && tail.arrival(Index(1)).is_some()
        };
        for group in Vec::from_iter(self.tails.iter().filter(is_new).map(|(group, _)| *group)) {
            self.note(group, Progress::after(Index(0)), now);
        }
        for (group, _) in self.replicas.iter().filter(|(_, replica)| replica.is_leader) {
            if self.tails.get(group).is_none_or(|tail| now >= tail.grown_at + IDLE_MAX) {
                rsms.get(group).inspect(|rsm| rsm.send_aside(Archiving::Stamp));
            }
        }
        self.give_up_bridges(now);
        let left = self.tails.keys().copied().filter(|group| !self.replicas.contains_key(group));
        Vec::from_iter(left).into_iter().for_each(|group| self.on_described(group, ctx));
        if self.base.as_ref().is_some_and(|base| now >= base.advanced_at + BASE_STALL) {
            self.abandon_base(ctx);
        }
        let due = self.replicas.keys().copied().filter(|group| self.needs_base(*group, now));
        if self.base.is_none()
            && let Some(group) =
                due.min_by_key(|group| self.progress(*group).and_then(|it| it.base).is_some())
            && let Some((rsm, run)) = rsms.get(&group).zip(self.run.as_ref())
        {
            let timeline = run.timeline;
            let reply = answering(ctx, move |base| Answer::Base(timeline, base));
            rsm.send_aside(Archiving::AskBase(reply));
            self.base = Some(BaseUpload { group, advanced_at: now, writer: None });
        }
        self.copy_base(ctx);
    }

    /// The groups that bound the newest moment. One that has given its keys away counts until its last entry is archived.
    pub(crate) fn awaited(&self, now: Duration) -> BTreeSet<GroupId> {
        let grows = |group: &GroupId, it: &GroupReport| {
            it.has_next || it.is_leader && self.progress(*group).is_some()
        };
        let own = self.tails.keys().filter(|group| grows(group, &self.group_report(**group, now)));
        let others = self.others(now).flat_map(|(_, report)| &report.groups);
        let others = others.filter(|(group, it)| grows(group, it)).map(|(group, _)| group);
        own.chain(others).chain(&self.groups).copied().collect()
    }

    /// The groups that a group's segments name.
    fn named_by(&self, group: GroupId, now: Duration) -> BTreeSet<GroupId> {
        let own = self.replicas.get(&group).and_then(|replica| replica.partners.as_ref());
        // A group without shards may have an old configuration.
        let own = own.filter(|own| own.contains(&group) || self.groups.contains(&group));
        own.into_iter().flatten().copied().chain(self.awaited(now)).collect()
    }

    /// The groups that existed at the time of a late segment. Their last entries may be lost.
    fn existing_at(&self, stamp_ms: u64) -> impl Iterator<Item = GroupId> {
        self.run.iter().flat_map(|run| &run.seen_ms).filter_map(move |(group, (_, last_ms))| {
            let end_ms = self.progress(*group)?.stamp_ms + DISSOLVES_WITHIN_MS;
            (stamp_ms <= end_ms.min(*last_ms)).then_some(*group)
        })
    }

    /// Lets a group's entries so far be written, now that all groups are known to which they give keys.
    pub(crate) fn on_described(&mut self, group: GroupId, ctx: &mut Context<Self>) {
        self.tails.get_mut(&group).into_iter().for_each(Tail::describe);
        self.copy_log(group, ctx);
    }

    /// Whether this node should write the group's next segment now.
    fn is_writer(&self, group: GroupId, next: Index, now: Duration) -> bool {
        let Some((tail, arrival)) =
            self.tails.get(&group).and_then(|tail| Some((tail, tail.arrival(next)?)))
        else {
            return false;
        };
        let own = self.group_report(group, now);
        // Of two writers the lower node goes on.
        let mut others = self.others(now).filter(|(node, _)| !own.writes_log || *node < self.me);
        if others.any(|(_, report)| report.groups.get(&group).is_some_and(|it| it.writes_log)) {
            return false;
        }
        let is_full = tail.bytes() >= self.config.limits.file_bytes as u64;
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

    /// Returns a check, for a job to run, that the archive does not take the room which the node needs.
    fn room_check(&self) -> impl FnOnce() -> Result<(), ArchiveError> + Send + use<> {
        let (config, location) =
            (self.config.clone(), self.setting().map(|it| it.location.clone()));
        let spared =
            SPARED_BYTES + 2 * self.replicas.values().map(|it| it.state_bytes).sum::<u64>();
        move || {
            let Some(Location::Directory(dir)) = location else { return Ok(()) };
            let own = config.disk.available_bytes(&config.dir)?;
            let is_same = |free: u64| free.abs_diff(own) <= SAME_ROOM_BYTES;
            match own < spared && config.shared_disk.available_bytes(&dir).is_ok_and(is_same) {
                true => Err(ArchiveError::OwnDisk(spared >> 20)),
                false => Ok(()),
            }
        }
    }

    fn copy_log(&mut self, group: GroupId, ctx: &mut Context<Self>) {
        let mut named = self.named_by(group, ctx.uptime());
        for named in &named {
            self.run.iter_mut().for_each(|run| run.see(*named, ctx.node().stamp_ms()));
        }
        let (now, run) = (ctx.uptime(), self.run.as_ref().filter(|run| run.is_confirmed));
        let (Some(run), Some(mut progress), Some(archive)) =
            (run, self.progress(group), &self.archive)
        else {
            return;
        };
        if self.groups.is_empty()
            || !self.jobs.may_start(Task::Log(group), now)
            || !self.is_writer(group, progress.next, now)
        {
            return;
        }
        let Some(source) = self.tails[&group].source(progress.next, self.config.limits.file_bytes)
        else {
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
        let (place, archive, spool) = ((run.timeline, group), archive.clone(), self.spool.clone());
        let has_room = self.room_check();
        self.jobs.start(Task::Log(group), ctx, move || {
            has_room()?;
            let mut segment = match source {
                Source::Memory(entries) => Segment::of(entries),
                Source::Spool(names) => match spool.read(group, &names) {
                    Ok(segment) => segment,
                    Err(name) => return Ok(Outcome::Unreadable(name)),
                },
            };
            if let Some(earlier) = progress.continues.filter(|_| progress.awaits_bridge()) {
                let Some(name) = archive.put_bridge(place, (earlier, progress.next), &segment)?
                else {
                    return Ok(Outcome::Diverged(progress.next));
                };
                (progress.base, progress.oldest_ms) = (Some((name, 0)), Some(name.stamp_ms));
            } else if progress.origin == Index(0) && progress.base.is_none() {
                let name = BaseName::new(Index(0), 0, 0, true);
                BaseWriter::new(place, name, Writer::new(std::iter::empty()), 1).step(&archive)?;
                (progress.base, progress.oldest_ms) = (Some((name, 0)), Some(0));
            }
            (segment.base, segment.groups) = (progress.base.map(|(name, _)| name), groups);
            let bytes = match archive.put_segment(place, &segment) {
                Err(_) if is_planted(Bug::FailedUploadCounted) => 0,
                written => written?,
            };
            let commands = segment.entries.iter().map(Entry::bytes);
            let (name, log_bytes) =
                (segment.name(), progress.log_bytes + FILE_BYTES + commands.sum::<u64>());
            let progress =
                Progress { next: name.last.next(), stamp_ms: name.stamp_ms, log_bytes, ..progress };
            Ok(Outcome::Logged(progress, bytes))
        });
    }

    fn needs_base(&self, group: GroupId, now: Duration) -> bool {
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
                    >= replica.state_bytes.max(self.config.limits.log_bytes_per_base)
                    || progress.stamp_ms >= since_ms.saturating_add(setting.keep_ms)
            }
        };
        let of_others = || {
            self.others(now)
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
            && self.jobs.problem(now).is_none()
            && (replica.is_leader || stands_in())
            && !of_others().any(|(_, _, it)| it.writes_base)
    }

    pub(crate) fn on_base(
        &mut self,
        (timeline, group): (Timeline, GroupId),
        base: Base,
        ctx: &mut Context<Self>,
    ) {
        let is_wanted = self.run.as_ref().is_some_and(|run| run.timeline == timeline)
            && self.base.as_ref().is_some_and(|base| base.group == group && base.writer.is_none());
        if !is_wanted {
            return self.jobs.discard(base, ctx);
        }
        // The log is copied from here on, while the base is still under way.
        let known = self.progress(group).unwrap_or(Progress::after(base.index));
        self.note(group, known, ctx.uptime());
        if base.index < known.origin {
            self.base = None;
            return self.jobs.discard(base, ctx);
        }
        let name = BaseName::new(
            base.index,
            base.stamp_ms,
            ctx.rng().number() as u32,
            known.base.is_none(),
        );
        let oldest_ms = known.oldest_ms.or(Some(name.stamp_ms));
        let done = Progress { base: Some((name, known.log_bytes)), oldest_ms, ..known };
        let writer =
            BaseWriter::new((timeline, group), name, base.writer, self.config.limits.file_bytes);
        self.base = Some(BaseUpload {
            group,
            advanced_at: ctx.uptime(),
            writer: Some((Arc::new(writer.into()), done)),
        });
        self.copy_base(ctx);
    }

    fn copy_base(&mut self, ctx: &mut Context<Self>) {
        if let Some((writer, _)) = self.base.as_ref().and_then(|base| base.writer.clone())
            && let Some(archive) = self.archive.clone()
            && self.jobs.may_start(Task::Base, ctx.uptime())
        {
            let has_room = self.room_check();
            self.jobs.start(Task::Base, ctx, move || {
                has_room()?;
                // A step that has unwound, for want of a cold value, has skipped that value.
                let mut writer = writer.lock().map_err(|_| ArchiveError::Unsealable)?;
                let (bytes, is_complete) = writer.step(&archive)?;
                Ok(Outcome::Part(bytes, is_complete))
            });
        }
    }

    pub(crate) fn abandon_base(&mut self, ctx: &Context<Self>) {
        self.base.take().into_iter().for_each(|base| self.jobs.discard(base, ctx));
        self.jobs.abandon(|task| task == Task::Base);
    }

    pub(crate) fn on_copied(&mut self, task: Task, outcome: Outcome, ctx: &mut Context<Self>) {
        let now = ctx.uptime();
        match (task, outcome) {
            (Task::Log(group), Outcome::Logged(progress, bytes)) => {
                self.written_bytes += bytes;
                self.note(group, progress, now);
                self.tails.entry(group).or_default().written_at = Some(now);
                self.copy_log(group, ctx);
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
                        self.note(*group, *done, now);
                        self.abandon_base(ctx);
                    }
                    _ => self.copy_base(ctx),
                }
            }
            (_, Outcome::Spooled(Some((group, name, bytes)))) => {
                let tail = self.tails.entry(group).or_default();
                tail.spooled.insert(name, bytes);
                tail.drop_before(name.last.next());
                self.bound_tails(ctx);
            }
            _ => {}
        }
    }

    /// The bytes of the entries in memory, and of those in the spool.
    pub(crate) fn waiting_bytes(&self) -> (u64, u64) {
        let spooled = self.tails.values().flat_map(|tail| tail.spooled.values());
        (self.tails.values().map(Tail::bytes).sum(), spooled.sum())
    }

    /// Drops what the archive has, spools what waits for long, and gives up what does not fit.
    pub(crate) fn bound_tails(&mut self, ctx: &mut Context<Self>) {
        let (now, limits, is_off) = (ctx.uptime(), self.config.limits, self.setting().is_none());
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
        let fails = self.jobs.problem(now).is_some()
            || self.others(now).any(|(_, it)| it.problem.is_some());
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
            let (spool, garbage) = (self.spool.clone(), std::mem::take(&mut self.garbage));
            self.jobs.start(Task::Spool, ctx, move || {
                garbage.into_iter().try_for_each(|(group, name)| spool.remove(group, name))?;
                let Some((group, entries)) = entries else { return Ok(Outcome::Spooled(None)) };
                let segment = Segment::of(entries);
                let bytes = spool.write((group, &segment), (used, limits.spool_bytes))?;
                Ok(Outcome::Spooled(bytes.map(|bytes| (group, segment.name(), bytes))))
            });
        }
    }
}
