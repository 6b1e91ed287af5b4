//! The sequencer role of a group: it puts divisible operations into one order, and runs them in batches.
//!
//! ```text
//!   sequencer                                       each group
//!     | -- Dispatch: reserve the keys of batch 1 ------> | locks them, in the queue of its loans
//!     | <------------------ Report --------------------- |
//!     | commits batch 1                                  |
//!     | -- Dispatch: its shares, the keys of batch 2 --> | runs the shares, lets waiting operations run, locks
//!     | <------------- Report, with replies ------------ |
//!     | answers the clients of batch 1, commits batch 2  |
//! ```
//!
//! So a batch costs one entry at each end, and no value is copied. Its operations never wait for each other. Locks alone
//! make this safe, so any number of groups may be sequencers.
//!
//! # Invariants
//! SEQUENCER-1. An operation is committed only while all its keys are reserved. Each stays so until its share has run.
//!     Held by `sequencer::commit` and `transfers-are-serializable`.
//! SEQUENCER-2. Each share runs once, in the order of the commits. Held by `channel::send` and
//!     `transfers-are-serializable`.
//! SEQUENCER-3. A batch that waits in one group reserves nothing in a group with a higher id (LOANS-4). Held by
//!     `sequencer::advance`.
//! SEQUENCER-4. A batch keeps its place in a queue that moves. Otherwise it goes on without the operations that hold it
//!     up. Held by `batch_waits_once_for_the_scripts_that_are_queued_for_its_key` and
//!     `batches_go_on_beside_a_dead_group`.
//! SEQUENCER-5. A joint write that leaves a batch is refused, and never waits for a key or a group alone. Held by
//!     `write_does_not_wait_for_the_keys_of_those_that_it_has_joined`.
//! SEQUENCER-6. A command with a session runs only if that takes its serial while its first key is locked. A batch
//!     refuses any other, so a retry gets its reply by a loan. Held by
//!     `command_with_a_session_runs_once_in_batches_and_loans` and `transfers-are-serializable`.

mod channel;
mod operation;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quorate_protocol::GroupId;
use quorate_rsm::Caller;
use quorate_shardmaster::ShardId;
use serde::{Deserialize, Serialize};

use self::{
    channel::Channel,
    operation::{Running, Waiting},
};
use super::{
    coordinator::Coordinator,
    dispatch::{Report, Reservation, Status},
    messages::{Envelope, Peer, Step},
    places::Place,
    shares::{Serial, Use, undivided},
    turn::Turn,
};
use crate::{
    KvError, Op, Reply,
    limits::{BATCH_BYTES_MAX, BATCH_KEYS_MAX, BUNDLE_BYTES_MAX, DEFERRED_BYTES_MAX, DEFERRED_MAX},
    shards::table::Table,
};

/// A loan takes fewer rounds, so a lone operation borrows up to this many keys.
const BORROWED_KEYS_MAX: usize = 16;
/// This many of the operations that have stalled a batch queue for their keys one by one.
const QUEUED_LOANS_MAX: usize = 32;

/// The operations that a group has taken as their sequencer. They have their numbers from its coordinator.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Sequencer {
    waiting: BTreeMap<u64, Waiting>,
    /// Those that wait for a pause to end, or for a silent group.
    parked: BTreeMap<u64, Waiting>,
    /// The number of the pause, if one is under way.
    pause: Option<u64>,
    /// Those whose keys are being reserved.
    batch: Vec<(u64, Waiting)>,
    /// It changes whenever a batch begins or ends.
    batch_number: u64,
    running: BTreeMap<u64, Running>,
    /// The earlier operations are known to need a key whose queue is stuck. It is 0 when a batch begins.
    contested_below: u64,
    /// Those that have queued as loans after the last stall.
    queued: Vec<u64>,
    /// The size of the operations that are not running.
    bytes: usize,
    channels: BTreeMap<GroupId, Channel>,
    last_dispatch: u64,
    /// The servers of moving shards. They are kept only while there are operations.
    hints: BTreeMap<ShardId, Peer>,
}

impl Sequencer {
    pub(super) fn len(&self) -> usize {
        self.waiting.len() + self.parked.len() + self.batch.len() + self.running.len()
    }

    /// The number of dispatches so far.
    pub(super) fn dispatches(&self) -> u64 {
        self.last_dispatch
    }

    fn uncommitted(&self) -> impl Iterator<Item = (&u64, &Waiting)> {
        let batch = self.batch.iter().map(|(number, one)| (number, one));
        batch.chain(&self.waiting).chain(&self.parked)
    }

    pub(super) fn has_any_in(&self, shard: ShardId) -> bool {
        let running = self.running.values().map(|one| one.caller);
        running.chain(self.uncommitted().map(|(_, one)| one.caller)).any(|it| it.scope == shard.0)
    }

    /// The groups that have reservations or shares, or that it may still ask.
    pub(super) fn partners(&self) -> impl Iterator<Item = GroupId> {
        self.channels.keys().copied().chain(self.hints.values().map(|peer| peer.group))
    }

    /// The requests that only wait for others.
    pub(super) fn long_requests(&self) -> impl Iterator<Item = Caller> {
        self.uncommitted().filter(|(_, one)| !self.needs_silent(one)).map(|(_, one)| one.caller)
    }

    /// Lets `change` correct the scopes, after the shards or the families have changed.
    pub(super) fn rescope(&mut self, mut change: impl FnMut(&mut Caller, &Op)) {
        self.hints.clear();
        let batch = self.batch.iter_mut().map(|(_, one)| one);
        let uncommitted = batch.chain(self.waiting.values_mut()).chain(self.parked.values_mut());
        uncommitted.for_each(|one| change(&mut one.caller, &one.op));
        self.running.values_mut().for_each(|one| change(&mut one.caller, &one.op));
    }

    /// Takes an operation with an anchor.
    pub(super) fn begin(
        &mut self,
        (caller, op): (Caller, Op),
        coordinator: &mut Coordinator,
        turn: &mut Turn<'_>,
    ) {
        if self.len() >= DEFERRED_MAX || self.bytes > DEFERRED_BYTES_MAX {
            return turn.outputs.completed.push((caller, Reply::Error(KvError::Unavailable)));
        }
        let (number, level) = (coordinator.next_number(), turn.store.level());
        let one = Waiting::new(caller, op, &turn.table.families, level);
        let is_lone = self.len() + coordinator.len() == 0 && !one.is_joint;
        if is_lone && one.uses.len() <= BORROWED_KEYS_MAX {
            return coordinator.adopt(number, one.caller, undivided(one.op, level), turn);
        }
        self.bytes += one.bytes;
        self.waiting.insert(number, one);
        // Wake the relay, which tracks the timeouts.
        turn.outputs.outbox.get_or_insert_default();
    }

    pub(super) fn on_report(&mut self, from: &Peer, mut report: Report, turn: &mut Turn<'_>) {
        let Some(channel) = self.channels.get_mut(&from.group) else { return };
        if let Status::Elsewhere(moved) = &mut report.status {
            // A group that has left the configuration cannot list its own nodes.
            let own = moved.iter_mut().filter(|(_, server)| server.group == from.group);
            own.for_each(|(_, server)| server.clone_from(from));
        }
        let Some(news) = channel.news(&report) else { return };
        for ((number, share), replies) in news {
            if let Some(reply) =
                self.running.get_mut(&number).and_then(|it| it.take(share, replies))
                && let Some(Running { caller, op, may_write, .. }) = self.running.remove(&number)
            {
                match may_write {
                    true => turn.complete(caller, Some(&op), reply),
                    false => turn.complete_read(caller, reply),
                }
            }
        }
        let was_silent = channel.is_silent;
        channel.on_report(report);
        if was_silent {
            self.unpark();
        }
    }

    /// The operations that these reports will complete. Their groups have run them, so the replies are final.
    pub(super) fn foresee<'a>(
        &self,
        reports: impl Iterator<Item = (GroupId, &'a Report)>,
    ) -> Vec<(Caller, Reply)> {
        let (mut open, mut completed) = (BTreeMap::<u64, Running>::new(), vec![]);
        for (group, report) in BTreeMap::from_iter(reports) {
            let news = self.channels.get(&group).and_then(|channel| channel.news(report));
            for ((number, share), replies) in news.into_iter().flatten() {
                let Some(running) = self.running.get(&number) else { continue };
                let one = open.entry(number).or_insert_with(|| running.clone());
                completed.extend(one.take(share, replies).map(|reply| (one.caller, reply)));
            }
        }
        completed
    }

    /// Empties the replies in a report that are for the chosen operations.
    pub(super) fn omit_replies(
        &self,
        (group, report): (GroupId, &mut Report),
        is_chosen: impl Fn(Caller) -> bool,
    ) {
        // Otherwise the size of the report decides whether a dispatch frees the group's copy.
        let channel = self.channels.get(&group).filter(|channel| channel.will_dispatch_again());
        let news = channel.and_then(|channel| channel.news(report)).into_iter().flatten();
        let numbers = Vec::from_iter(news.map(|((number, _), _)| number));
        for (replies, number) in Arc::make_mut(&mut report.replies).iter_mut().zip(numbers) {
            if self.running.get(&number).is_some_and(|one| is_chosen(one.caller)) {
                *replies = bytes::Bytes::new();
            }
        }
    }

    pub(super) fn on_resume(&mut self, pause: u64) {
        if self.pause.take_if(|own| *own == pause).is_some() {
            self.unpark();
        }
    }

    fn unpark(&mut self) {
        self.waiting.append(&mut self.parked);
        self.contested_below = 0;
    }

    pub(super) fn on_abort(&mut self, number: u64, turn: &mut Turn<'_>) {
        if self.batch.binary_search_by_key(&number, |(number, _)| *number).is_ok() {
            self.dissolve();
        }
        if let Some(one) = self.waiting.remove(&number).or_else(|| self.parked.remove(&number)) {
            self.bytes -= one.bytes;
            turn.complete(one.caller, None, Reply::Error(KvError::Unavailable));
        }
    }

    /// Sends the uncommitted operations in the chosen scopes back to their clerks.
    pub(super) fn withdraw(&mut self, is_chosen: impl Fn(ShardId) -> bool, turn: &mut Turn<'_>) {
        let goes = |one: &Waiting| is_chosen(ShardId(one.caller.scope));
        if self.batch.iter().any(|(_, one)| goes(one)) {
            self.dissolve();
        }
        for all in [&mut self.waiting, &mut self.parked] {
            let gone: BTreeMap<_, _>;
            (gone, *all) = std::mem::take(all).into_iter().partition(|(_, one)| goes(one));
            for Waiting { caller, bytes, .. } in gone.into_values() {
                self.bytes -= bytes;
                turn.withdraw(caller);
            }
        }
    }

    /// SEQUENCER-4, for groups that do not report.
    pub(super) fn on_stalled(&mut self, batch: u64) {
        if batch != self.batch_number {
            return;
        }
        self.channels.values_mut().for_each(|channel| channel.is_silent = channel.is_unanswered());
        let mut held_up = self.batch.iter().filter(|(_, one)| self.needs_silent(one)).peekable();
        if held_up.peek().is_some() && held_up.all(|(_, one)| !one.is_patient) {
            self.dissolve();
        }
    }

    /// SEQUENCER-4, for queues that are stuck.
    fn leave_stuck_queues(&mut self, coordinator: &mut Coordinator, turn: &mut Turn<'_>) {
        let stuck = |group: &GroupId| match self.status(*group) {
            Some(Status::Stuck(places)) => Some(places),
            _ => None,
        };
        let Some(places) = self.channels.keys().find_map(stuck) else { return };
        let is_contested = |one: &Waiting| one.uses.iter().any(|(it, _)| places.contains(it.place));
        let batch = self.batch.iter().map(|(number, one)| (number, one));
        let mut new = batch
            .clone()
            .filter(|(number, _)| **number >= self.contested_below)
            .chain(self.waiting.range(self.contested_below..));
        // The queue may only be slow. While nobody gains by leaving it, one turn for the batch is better than one for each.
        if new.all(|(_, one)| is_contested(one) && !one.is_joint) {
            let last =
                self.batch.last().map(|(number, _)| number).max(self.waiting.keys().next_back());
            self.contested_below = last.map_or(0, |last| last + 1);
            return;
        }
        let contested =
            Vec::from_iter(batch.filter(|(_, one)| is_contested(one)).map(|(number, _)| *number));
        self.dissolve();
        // The former ones may be what holds the batch up. Further ones would keep that queue too long for any batch.
        self.queued.retain(|number| coordinator.has(*number));
        let room = if self.queued.is_empty() { QUEUED_LOANS_MAX } else { 0 };
        let (queued, rest) = contested.split_at(room.min(contested.len()));
        self.queued.extend(queued);
        queued.iter().for_each(|number| self.lend(*number, coordinator, turn));
        rest.iter().for_each(|number| self.park(*number, coordinator, turn));
    }

    /// Takes the steps that the reports allow.
    pub(super) fn advance(&mut self, coordinator: &mut Coordinator, turn: &mut Turn<'_>) {
        self.follow_moves(coordinator, turn);
        self.leave_stuck_queues(coordinator, turn);
        let is_ready = |(group, channel): (&GroupId, &Channel)| {
            channel.wanted.is_none() || matches!(self.status(*group), Some(Status::Held { .. }))
        };
        if !self.batch.is_empty() && self.channels.iter().all(is_ready) {
            self.commit(coordinator, turn);
        }
        // A batch that could not be sent yet would only miss the operations that arrive meanwhile.
        if self.batch.is_empty() && !self.channels.values().any(Channel::is_awaited) {
            self.gather(coordinator, turn);
        }
        let mut batch = Some(self.batch_number);
        for channel in self.channels.values_mut() {
            channel.send(batch, &mut self.last_dispatch, turn);
            let may_hold = batch.is_some() || channel.status(self.batch_number).is_none();
            debug_assert!(
                may_hold,
                "SEQUENCER-3: a batch keeps keys above the group where it waits"
            );
            batch.take_if(|batch| channel.status(*batch).is_some_and(Status::is_waiting));
        }
        self.channels.retain(|_, channel| !channel.is_idle());
        if self.len() == 0 {
            self.hints.clear();
        }
    }

    /// The messages that have no answer yet. `groups` are all that have shards.
    pub(super) fn unsettled(&self, own: &Peer, groups: &[Peer], all: &mut Vec<Envelope>) {
        for channel in self.channels.values().filter(|channel| channel.peer.group != own.group) {
            all.extend(channel.unsettled().map(|dispatch| Envelope {
                bytes: dispatch.weight(),
                ..Envelope::new(&channel.peer, Step::Dispatch(dispatch.clone()))
            }));
        }
        let is_held_up = (!self.batch.is_empty() || !self.waiting.is_empty())
            && self.channels.values().any(Channel::is_awaited);
        all.extend(
            is_held_up.then(|| Envelope::new(own, Step::Stalled { batch: self.batch_number })),
        );
        all.extend(self.pause.map(|pause| Envelope::new(own, resume(pause))));
        let groups = Some(groups.into());
        all.extend(self.uncommitted().map(|(number, one)| Envelope {
            bytes: one.bytes,
            awaited_groups: groups.clone().filter(|_| !self.needs_silent(one)),
            ..Envelope::new(own, Step::Abort { operation: *number })
        }));
    }

    fn status(&self, group: GroupId) -> Option<&Status> {
        self.channels.get(&group)?.status(self.batch_number)
    }

    fn needs_silent(&self, one: &Waiting) -> bool {
        let mut silent = self.channels.iter().filter(|(_, channel)| channel.is_silent);
        silent.any(|(group, _)| one.uses.iter().any(|(_, own)| own == group))
    }

    fn end_batch(&mut self) -> Vec<(u64, Waiting)> {
        (self.batch_number, self.contested_below) = (self.batch_number + 1, 0);
        self.channels.values_mut().for_each(|channel| channel.wanted = None);
        std::mem::take(&mut self.batch)
    }

    fn dissolve(&mut self) {
        let batch = self.end_batch();
        self.waiting.extend(batch);
    }

    /// Takes a waiting operation that no batch can run now, unless SEQUENCER-5 refuses it.
    fn set_aside(&mut self, number: u64, turn: &mut Turn<'_>) -> Option<Waiting> {
        if self.waiting.get(&number)?.is_joint {
            self.on_abort(number, turn);
        }
        self.waiting.remove(&number)
    }

    /// Lets a waiting operation borrow its keys instead.
    fn lend(&mut self, number: u64, coordinator: &mut Coordinator, turn: &mut Turn<'_>) {
        if let Some(one) = self.set_aside(number, turn) {
            self.bytes -= one.bytes;
            coordinator.adopt(number, one.caller, undivided(one.op, turn.store.level()), turn);
        }
    }

    /// Keeps a waiting operation out of the batches for a short time.
    fn park(&mut self, number: u64, coordinator: &mut Coordinator, turn: &mut Turn<'_>) {
        let Some(one) = self.set_aside(number, turn) else { return };
        self.parked.insert(number, one);
        if self.pause.is_none() {
            let pause = *self.pause.insert(coordinator.next_number());
            turn.post(Envelope::new(&turn.table.own(), resume(pause)));
        }
    }

    /// Ends a batch that a group has refused. The operations on its moving shards pause.
    fn follow_moves(&mut self, coordinator: &mut Coordinator, turn: &mut Turn<'_>) {
        let (shards, mut paused) = (turn.table.shards(), BTreeSet::new());
        for (group, channel) in &self.channels {
            let Some(Status::Elsewhere(moved)) = channel.status(self.batch_number) else {
                continue;
            };
            for ((first, last), server) in moved {
                let all = ShardId::of_slot(*first, shards).0..=ShardId::of_slot(*last, shards).0;
                self.hints.extend(all.map(|shard| (ShardId(shard), server.clone())));
            }
            let has =
                |slot| moved.iter().any(|((first, last), _)| (*first..=*last).contains(&slot));
            let is_refused = |(it, own): &(Use, GroupId)| {
                own == group && (moved.is_empty() || has(it.place.slot()))
            };
            let refused = self.batch.iter().filter(|(_, one)| one.uses.iter().any(is_refused));
            paused.extend(refused.map(|(number, _)| *number));
        }
        if !paused.is_empty() {
            self.hints.retain(|_, server| server.group != GroupId(0));
            self.dissolve();
            paused.into_iter().for_each(|number| self.park(number, coordinator, turn));
        }
    }

    /// Notes the group of each key, and opens its channel. Returns whether all are known. `routes` caches them by shard.
    fn route(&mut self, one: &mut Waiting, routes: &mut [GroupId], table: &Table) -> bool {
        for (Use { place, .. }, group) in &mut one.uses {
            let shard = ShardId::of_slot(place.slot(), table.shards());
            let route = &mut routes[usize::from(shard.0)];
            if *route == GroupId(0) {
                let hint = self.hints.get(&shard).filter(|_| table.serves(shard).is_err());
                let server = hint.cloned().unwrap_or_else(|| table.server_of(shard));
                *route = server.group;
                self.channels.entry(*route).or_default().peer = server;
            }
            *group = *route;
        }
        one.uses.iter().all(|(_, group)| *group != GroupId(0))
    }

    /// Begins a batch with the oldest operations.
    fn gather(&mut self, coordinator: &mut Coordinator, turn: &mut Turn<'_>) {
        if self.waiting.is_empty() {
            return;
        }
        let mut routes = vec![GroupId(0); turn.table.shards().into()];
        let mut places: BTreeMap<GroupId, [Vec<Place>; 2]> = BTreeMap::new();
        let mut serials: BTreeMap<GroupId, Vec<Serial>> = BTreeMap::new();
        let (mut bytes, mut reply_bytes, mut keys) = (0, 0, 0);
        while let Some(first) = self.waiting.first_entry() {
            let [own, own_replies] = first.get().sizes();
            let sums = (bytes + own, reply_bytes + own_replies, keys + first.get().uses.len());
            let fits = sums.0.max(sums.1) <= BATCH_BYTES_MAX && sums.2 <= BATCH_KEYS_MAX;
            if !fits && !self.batch.is_empty() {
                break;
            }
            let (number, mut one) = first.remove_entry();
            if !self.route(&mut one, &mut routes, turn.table) {
                self.waiting.insert(number, one);
                self.park(number, coordinator, turn);
            } else if self.needs_silent(&one) {
                self.waiting.insert(number, Waiting { is_patient: true, ..one });
                let parked = self.set_aside(number, turn);
                self.parked.extend(parked.map(|one| (number, one)));
            } else {
                for (it, group) in &one.uses {
                    let [all, read] = places.entry(*group).or_default();
                    all.push(it.place);
                    read.extend((it.shows > 0).then_some(it.place));
                }
                for serial in &one.serials {
                    let shard = ShardId::of_slot(serial.slot, turn.table.shards());
                    serials.entry(routes[usize::from(shard.0)]).or_default().push(*serial);
                }
                (bytes, reply_bytes, keys) = sums;
                self.batch.push((number, one));
            }
        }
        self.batch_number += 1;
        let epoch = turn.table.families.epoch();
        for (group, both) in places {
            let [places, read] = both.map(|places| Arc::new(places.into()));
            let serials = serials.remove(&group).unwrap_or_default();
            self.channels.entry(group).or_default().wanted =
                Some(Reservation { places, read, epoch, serials });
        }
    }

    /// Only now may the operations of the batch be refused for their sizes or sessions, and never afterwards.
    fn commit(&mut self, coordinator: &mut Coordinator, turn: &mut Turn<'_>) {
        let (mut full, mut sizes) = (vec![], BTreeMap::<Place, u64>::new());
        let (mut spent, mut full_disks) = (BTreeSet::<u64>::new(), vec![]);
        for (group, channel) in &self.channels {
            if let Some(Status::Held { is_full, sizes: own, refused }) =
                channel.status(self.batch_number)
            {
                spent.extend(refused);
                full_disks.extend(channel.is_disk_full.then_some(*group));
                full.extend(is_full.then_some(*group));
                sizes.extend(own);
            }
        }
        let wanted = |group| self.channels[group].wanted.iter();
        let uses = self.batch.iter().flat_map(|(_, one)| &one.uses);
        let is_reserved = |(it, group): &(Use, GroupId)| {
            matches!(self.status(*group), Some(Status::Held { .. }))
                && self.channels[group].wanted.iter().any(|own| own.places.contains(it.place))
        };
        debug_assert!(uses.clone().all(is_reserved), "SEQUENCER-1: a key is not reserved");
        // The batch itself may make these large.
        for (it, group) in uses.filter(|(it, _)| it.adds > 0) {
            if wanted(group).any(|own| own.read.contains(it.place)) {
                sizes.entry(it.place).or_default();
            }
        }
        let most = (turn.sharing.storage.loan_bytes_max() as u64).min(BUNDLE_BYTES_MAX);
        let mut reply_bytes = 0;
        for (number, one) in self.end_batch() {
            // LOANS-11.
            if turn.sharing.clock.has_expired(one.caller) {
                self.bytes -= one.bytes;
                turn.withdraw(one.caller);
                continue;
            }
            if one.serials.iter().any(|serial| spent.contains(&serial.client_id)) {
                self.waiting.insert(number, one);
                self.on_abort(number, turn);
                continue;
            }
            // A loan refuses it, with an error that fits its kind.
            if one.may_grow() && one.uses.iter().any(|(_, group)| full_disks.contains(group)) {
                self.waiting.insert(number, one);
                self.lend(number, coordinator, turn);
                continue;
            }
            let bytes = if sizes.is_empty() { 0 } else { one.reply_bytes(&mut sizes) };
            if reply_bytes + bytes > most {
                self.waiting.insert(number, one);
                if bytes > most {
                    self.lend(number, coordinator, turn);
                }
                continue;
            }
            (self.bytes, reply_bytes) = (self.bytes - one.bytes, reply_bytes + bytes);
            if one.uses.iter().any(|(_, group)| full.contains(group)) && one.may_grow() {
                turn.complete(one.caller, None, Reply::Error(KvError::OutOfMemory));
                continue;
            }
            let (running, shares) = one.divide(&turn.table.families, turn.store.level());
            for (at, (group, share)) in shares.into_iter().enumerate() {
                self.channels.entry(group).or_default().push(share, (number, at));
            }
            self.running.insert(number, running);
        }
    }
}

fn resume(pause: u64) -> Step {
    Step::Resume { operation: pause, detours: 0 }
}
