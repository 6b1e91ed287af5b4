//! Applies the entries that the engine delivers, in log order.

use std::time::Duration;

use quorate_persistence::FilesMessage;
use quorate_protocol::{
    log::{Chosen, Index, Position, Proposal, ProposalId},
    planted_bugs::{Bug, is_planted},
};
use quorate_runtime::Context;

use crate::{
    actor::RsmActor,
    batch::answer,
    core::{BatchResult, Ownership},
    machine::StateMachine,
    messages::Outcome,
};

/// Estimated size of a log entry without its command: id, index, and term or ballot.
const ENTRY_BYTES: u64 = 48;

impl<M: StateMachine> RsmActor<M> {
    pub(crate) fn on_chosen(
        &mut self,
        chosen: Vec<Chosen>,
        position: Position,
        ctx: &mut Context<Self>,
    ) {
        let (started_at, is_empty) = (ctx.uptime(), chosen.is_empty());
        for Chosen { index, proposal } in chosen {
            // RSM-1. Later entries belong to the subscription before a restart. They will come again.
            let gap = index > self.next() && is_planted(Bug::GapApplied);
            if index != self.next() && !gap {
                continue;
            }
            // Entries without a command also use log space.
            self.checkpoints.bytes_since += ENTRY_BYTES;
            if let Some(proposal) = proposal {
                self.checkpoints.bytes_since += proposal.command.len() as u64;
                self.apply(index, &proposal, started_at, ctx);
            } else if let Some(replica) = &mut self.replica {
                replica.pass(index);
            }
        }
        if !is_empty {
            self.config.stages.applied.observe(ctx.node().uptime().saturating_sub(started_at));
        }
        if position.index.next() == self.next() {
            self.position = position;
        }
        self.notify_observers(ctx);
        self.settle_behind(ctx);
        self.keep_time(ctx);
        self.wake_when_due(ctx);
        self.answer_ready_reads(ctx);
        self.checkpoint_if_due(ctx);
        self.arm_idle_timer(ctx);
        self.take_initiative(ctx);
        self.pump(ctx);
    }

    fn apply(&mut self, index: Index, proposal: &Proposal, now: Duration, ctx: &mut Context<Self>) {
        let Some(replica) = &mut self.replica else { return };
        let (id, level, time_ms) = (proposal.id, replica.level(), replica.time_ms());
        let is_offered = self.once.is_offered(id);
        let ownership =
            if is_offered { Ownership::Own } else { self.own.in_flight().ownership(id) };
        let result = replica.apply(index, proposal, ownership);
        let is_from_leader = replica.time_ms() > time_ms && !level.is_first();
        self.time.learn(replica.time_ms(), is_from_leader, ctx.uptime());
        if replica.level() > level {
            tracing::info!(group = %ctx.name().group, level = %replica.level(), "feature level raised");
        }
        match result {
            Ok(Some(result)) => self.on_applied(index, id, result, now, ctx),
            // The batch was chosen after its successor, so it will never be applied.
            Ok(None) if is_offered => self.once.give_up(id, &Outcome::NotPlaced, ctx.name()),
            // The batch was chosen before its predecessor.
            Ok(None) if ownership != Ownership::Foreign => self.begin_epoch(ctx),
            Ok(None) => {}
            Err(error) => ctx.fatal(error.to_string()),
        }
    }

    fn on_applied(
        &mut self,
        index: Index,
        id: ProposalId,
        result: BatchResult<M::Reply>,
        now: Duration,
        ctx: &Context<Self>,
    ) {
        self.commands += result.writes;
        self.duplicates += result.duplicates;
        if let Some(garbage) =
            self.replica.as_mut().and_then(|replica| replica.machine_mut().take_garbage())
        {
            self.checkpoints.garbage_bytes =
                self.checkpoints.garbage_bytes.saturating_add(garbage.bytes);
            self.wiring.files.send(ctx.name(), FilesMessage::Drop(garbage.what));
        }
        if result.wants_checksum {
            self.begin_checksum(index, ctx);
        }
        let waiters = match self.own.take(id) {
            Some(own) => {
                self.config.stages.chosen.observe(now.saturating_sub(own.proposed));
                own.waiters
            }
            None => self.once.settle(id).unwrap_or_default(),
        };
        answer(waiters.into_iter().zip(result.outcomes), ctx.name());
    }
}
