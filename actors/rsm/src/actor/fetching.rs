//! Has cold values fetched before they are needed, and drops those that a checkpoint has saved.
//!
//! A read waits only for its own values. Log entries keep their order, so all events of the engine wait behind an entry
//! whose values are on their way. A value that was not foreseen, or has found no room, is read on this thread.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use quorate_persistence::Pins;
use quorate_protocol::{
    cold::{MissingBlock, Pager, Transit},
    log::{Chosen, Event},
};
use quorate_runtime::{Context, Sender};

use super::{RsmActor, held_events::entries_of, mailbox::Message};
use crate::{
    batch::Batch,
    cold_reads::DiskWork,
    machine::{Policy, ReplicatedMachine},
    messages::{Answers, Outcome},
};

/// An entry is in the log, on the links, in the journal and in its decoded forms, and so are the loans that follow it.
const ENTRY_COPIES: u64 = 10;

/// From the cold tier: some work has ended, perhaps by a failure. The fetched blocks stay in memory until it is handled.
pub struct Fetched<M: ReplicatedMachine>(Waiting<M>, Option<Pins>);

/// What waits for the cold tier.
enum Waiting<M: ReplicatedMachine> {
    /// The reads with this number.
    Reads(u64),
    /// The held event with this number.
    Entries(u64),
    Peek(Peek<M>),
}

/// Reads of the local state, such as the chunks of a move. The fetcher sends them back once it has their values.
pub(super) struct Peek<M: ReplicatedMachine> {
    pub(super) commands: Vec<(u64, M::Command)>,
    pub(super) reply: Sender<Answers<M::Reply>>,
}

/// Where the scanner puts the reply of each long read. It does not travel with the number, which a restarted rsm uses again.
pub(super) type Scans<R> = BTreeMap<u64, Arc<OnceLock<R>>>;

impl<M: ReplicatedMachine> RsmActor<M> {
    fn request(&mut self, work: DiskWork<M::Reply>, number: u64, waiting: fn(u64) -> Waiting<M>) {
        let (ports, mailbox) = (&self.shell.ports, self.shell.mailbox.clone());
        let Some(tier) = &ports.cold else { return };
        let me = ports.me;
        let done = move |pins| mailbox.send(me, Message::Fetched(Fetched(waiting(number), pins)));
        match work {
            DiskWork::Fetch(blocks) => tier.fetch(ports.me, blocks, move |pins| done(Some(pins))),
            DiskWork::Scan(read) => {
                let reply = Arc::new(OnceLock::new());
                let wanted = Arc::downgrade(&reply);
                self.scans.insert(number, reply);
                tier.scan(
                    ports.me,
                    move || _ = wanted.upgrade().map(|it| it.set(read())),
                    move || done(None),
                );
            }
        }
    }

    /// Requests the work for the reads that the core has put aside.
    pub(super) fn fetch_for_reads(&mut self) {
        for (number, work) in self.driver.core_mut().take_disk_work() {
            self.request(work, number, Waiting::Reads);
        }
    }

    pub(super) fn on_peek(&mut self, peek: Peek<M>, ctx: &mut Context<Self>) {
        let foreseen =
            M::Policy::foresee(self.driver.core().machine(), peek.commands.iter().map(|it| &it.1));
        if !foreseen.is_empty() {
            self.step(ctx, |core, out| core.answer_deferred(foreseen, out));
        }
        let mut blocks = vec![];
        if let Some(values) = self.driver.core_mut().cold_values() {
            peek.commands.iter().for_each(|(_, it)| _ = values.find_missing(it, &mut blocks));
        }
        let Some(tier) = self.shell.ports.cold.as_ref().filter(|_| !blocks.is_empty()) else {
            return self.answer_peek(peek, ctx);
        };
        let (me, mailbox) = (ctx.name(), self.shell.mailbox.clone());
        tier.fetch(me, blocks, move |pins| {
            mailbox.send(me, Message::Fetched(Fetched(Waiting::Peek(peek), Some(pins))));
        });
    }

    fn answer_peek(&self, Peek { commands, reply }: Peek<M>, ctx: &Context<Self>) {
        let (core, now) = (self.driver.core(), ctx.uptime());
        let answer = |(token, command)| match M::Policy::moves_data(&command)
            && ctx.node().disk_ledger().holds_moves(now)
        {
            true => (token, Outcome::Full),
            false => (token, Outcome::Done(core.peek(&command, now))),
        };
        reply.send(ctx.name(), commands.into_iter().map(answer).collect());
    }

    /// Returns an event of the engine, unless it has to wait.
    pub(super) fn hold(&mut self, event: Event) -> Option<Event> {
        let may_pass =
            |it: &Self| it.held.is_empty() && !it.shell.checkpoints.compaction.holds_entries();
        if self.shell.ports.cold.is_none() {
            if may_pass(self) {
                return Some(event);
            }
            self.held.push(event, true);
            return None;
        }
        let Some(event) = self.held.admit(event, self.shell.ports.slice_bytes()) else {
            self.fetch_slice();
            return None;
        };
        let blocks = self.missing_blocks(entries_of(&event));
        if blocks.is_empty() && may_pass(self) {
            return Some(event);
        }
        let number = self.held.push(event, blocks.is_empty());
        if !blocks.is_empty() {
            self.request(DiskWork::Fetch(blocks), number, Waiting::Entries);
        }
        None
    }

    pub(super) fn fetch_slice(&mut self) {
        let (mut blocks, mut first) = (vec![], None);
        for event in self.held.next_slice(self.shell.ports.slice_bytes()) {
            blocks.append(&mut self.missing_blocks(entries_of(&event)));
            first = first.or(Some(self.held.push(event, first.is_some())));
        }
        if let Some(number) = first {
            self.request(DiskWork::Fetch(blocks), number, Waiting::Entries);
        }
    }

    fn missing_blocks(&mut self, entries: &[Chosen]) -> Vec<MissingBlock> {
        let mut blocks = vec![];
        let Some(values) = self.driver.core_mut().cold_values() else { return blocks };
        for proposal in entries.iter().filter_map(|entry| entry.proposal.as_ref()) {
            let bytes = proposal.command.len() as u64;
            if let Some(tier) =
                self.shell.ports.cold.as_ref().filter(|_| bytes > Transit::UNLIMITED.large_bytes)
            {
                tier.make_room(ENTRY_COPIES * bytes);
            }
            // An unreadable entry is reported when it is applied.
            if let Ok(batch) = quorate_protocol::decode::<Batch<M::Command>>(&proposal.command) {
                batch.commands().for_each(|command| _ = values.find_missing(command, &mut blocks));
            }
        }
        blocks
    }

    pub(super) fn on_fetched(&mut self, fetched: Fetched<M>, ctx: &mut Context<Self>) {
        let Fetched(waiting, _pins) = fetched;
        match waiting {
            // The rsm has restarted meanwhile, which loses requests.
            Waiting::Peek(_) if self.backlog.is_some() => {}
            Waiting::Peek(peek) => self.answer_peek(peek, ctx),
            Waiting::Reads(number) => {
                let reply = self
                    .scans
                    .remove(&number)
                    .and_then(Arc::into_inner)
                    .and_then(OnceLock::into_inner);
                self.step(ctx, |core, out| core.on_fetched(number, reply, out));
            }
            Waiting::Entries(number) => {
                self.held.set_ready(number);
                self.release_held(ctx);
            }
        }
        self.watch_files(ctx);
    }

    /// Drops some values that the last checkpoint has saved, and goes on after the queued messages.
    pub(super) fn unload(&mut self, ctx: &mut Context<Self>) {
        let (replica, _) = self.driver.core_mut().state_mut();
        match self.shell.checkpoints.unload(replica, &self.shell.ports) {
            true => ctx.request_flush(),
            false => self.save_if_needed(ctx),
        }
    }
}
