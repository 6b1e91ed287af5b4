//! Applies what the engine hands over, in the order of the log.

use std::{sync::Arc, time::Duration};

use quorate_persistence::FilesMessage;
use quorate_protocol::{
    FeatureLevel,
    log::{Chosen, Index, Position, Proposal, ProposalId},
    planted_bugs::{Bug, is_planted},
};
use quorate_runtime::Context;

use crate::{
    actor::RsmActor,
    batch::{Batch, answer},
    machine::{At, StateMachine},
    messages::Outcome,
    replay::{BatchFlags, Carried, carry_out},
    sessions::STALE_MS,
};

/// What an entry of the log takes besides its command, as far as an rsm can tell: its identity, its
/// place, and in what it was agreed.
const ENTRY_BYTES: u64 = 48;

impl<M: StateMachine> RsmActor<M> {
    pub(crate) fn on_chosen(
        &mut self,
        chosen: Vec<Chosen>,
        position: Position,
        ctx: &mut Context<Self>,
    ) {
        let (begun, is_empty) = (ctx.uptime(), chosen.is_empty());
        for Chosen { index, proposal } in chosen {
            // RSM-1. What is above was meant for a former life of ours, and comes again: we have
            // subscribed from `next` on.
            let gap = index > self.next && is_planted(Bug::GapApplied);
            if index != self.next && !gap {
                continue;
            }
            self.next = index.next();
            // Entries without a command take their place in the log too.
            self.checkpoints.bytes_since += ENTRY_BYTES;
            if let Some(Proposal { id, command, time_ms }) = proposal {
                self.checkpoints.bytes_since += command.len() as u64;
                self.apply(index, id, (&command, time_ms), begun, ctx);
            }
        }
        if !is_empty {
            self.config.stages.applied.observe(ctx.node().uptime().saturating_sub(begun));
        }
        if position.index.next() == self.next {
            self.position = position;
        }
        self.tell_listener(ctx);
        if self.machine.as_ref().is_some_and(|machine| machine.stirred() != self.stirred) {
            self.tell_watcher(ctx);
        }
        self.settle_behind(ctx);
        self.keep_time(ctx);
        self.wake_when_due(ctx);
        self.answer_barred(ctx);
        self.checkpoint_if_due(ctx);
        self.look_whether_idle(ctx);
        self.take_initiative(ctx);
        self.pump(ctx);
    }

    pub(crate) fn apply(
        &mut self,
        index: Index,
        id: ProposalId,
        (command, placed_ms): (&[u8], u64),
        now: Duration,
        ctx: &mut Context<Self>,
    ) {
        let batch: Batch<M::Command> = match quorate_protocol::decode(command) {
            Ok(batch) => batch,
            Err(error) => {
                // The same bytes on every replica: none of them may go on differently.
                return ctx.fatal(format!(
                    "the command at index {index} cannot be read ({error}); was it proposed by \
                     another version of quorate?"
                ));
            }
        };
        self.pass_time(if self.level.is_first() { batch.time_ms } else { placed_ms }, ctx);
        let Some(machine) = &mut self.machine else { return };
        machine.on_time(At { index, time_ms: self.time_ms });
        let stale = batch.time_ms.saturating_add(STALE_MS) < self.time_ms;
        let at = At { index, time_ms: self.time_ms };
        let mine = id.node == self.node && id.life == self.life;
        // A checkpoint that is being written has them too: then they are copied first.
        if !Arc::make_mut(&mut self.origins).admit(id, batch.once, self.time_ms) {
            // RSM-4. Not the next one of its origin: a copy of one that was applied, or one that came
            // before its predecessor.
            if mine && self.own.contains(id.seq) {
                self.begin_new_life(ctx);
            }
            // One that came after its successor will never be applied.
            self.once.give_up(id, &Outcome::NotPlaced, ctx.name());
            return;
        }
        if batch.level > self.level {
            if batch.level > self.config.supports {
                return ctx.fatal(above(batch.level, self.config.supports));
            }
            self.level = batch.level;
            machine.on_feature_level(batch.level);
            tracing::info!(group = %ctx.name().group, level = %self.level, "feature level raised");
        }
        let own = if mine { self.own.take(id.seq) } else { None };
        if let Some(own) = &own {
            self.config.stages.chosen.observe(now.saturating_sub(own.proposed));
        }
        let copied = own.as_ref().is_some_and(|own| own.copied);
        let waiters = match mine {
            true => own.map(|own| own.waiters),
            false => self.once.settle(id),
        };
        let mut answers = Vec::with_capacity(waiters.as_ref().map_or(0, Vec::len));
        for request in batch.requests {
            let flags = BatchFlags { stale, copied };
            let (outcome, carried) = carry_out(at, request, flags, machine, &mut self.scopes);
            match carried {
                Carried::Out => {}
                Carried::Applied => self.commands += 1,
                Carried::Duplicate => self.duplicates += 1,
            }
            if waiters.is_some() {
                answers.push(outcome);
            }
        }
        if let Some(garbage) = machine.take_garbage() {
            self.checkpoints.garbage_bytes =
                self.checkpoints.garbage_bytes.saturating_add(garbage.bytes);
            self.wiring.files.send(ctx.name(), FilesMessage::Drop(garbage.what));
        }
        if batch.checksum {
            self.begin_checksum(index, ctx);
        }
        if let Some(waiters) = waiters {
            answer(waiters.into_iter().zip(answers), ctx.name());
        }
    }
}

/// Why a replica cannot take part.
pub(crate) fn above(level: FeatureLevel, supports: FeatureLevel) -> String {
    format!(
        "the group is at feature level {level}, and this version of quorate supports levels up to \
         {supports}: start the node with a newer version"
    )
}
