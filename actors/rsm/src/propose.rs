//! Accepts commands, batches them, and proposes the batches until they are applied.

use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::{
    FeatureLevel, Name,
    log::{Proposal, Request as ToEngine},
    planted_bugs::{Bug, is_planted},
};
use quorate_runtime::{Context, Sender};

use crate::{
    actor::{RsmActor, Timer},
    batch::{Batch, OwnBatch, Read, Waiter},
    machine::StateMachine,
    messages::{Outcome, Placing, Request, Submit},
};

impl<M: StateMachine> RsmActor<M> {
    pub(crate) fn on_submit(&mut self, submit: Submit<M>, ctx: &mut Context<Self>) {
        let Submit { requests, placing, reply } = submit;
        let queued = self.own.queued() + self.once.waiting();
        let refusal = if self.stopped {
            Some(Outcome::Stopped)
        } else if queued + requests.len() > self.config.waiting_max {
            Some(Outcome::Busy)
        } else {
            None
        };
        if let Some(refusal) = refusal {
            let answers = requests.iter().map(|(token, _)| (*token, refusal.clone())).collect();
            return reply.send(ctx.name(), answers);
        }
        let since = ctx.uptime();
        let mut refused = vec![];
        for (token, request) in requests {
            // A command that the local state refuses would probably be refused when applied. Not
            // proposing it guarantees that it has no effect.
            let refusal = self.machine().and_then(|machine| machine.refusal(&request.command));
            if let Some(refusal) = refusal {
                refused.push((token, Outcome::Done(refusal)));
                continue;
            }
            // A rejected write is never proposed, so it has no effect. Proposals from other nodes
            // are accepted while they fit.
            let needs_room = !M::is_read(&request.command) && !M::frees_room(&request.command);
            if self.full && needs_room {
                refused.push((token, Outcome::Full));
                continue;
            }
            let waiter = Waiter { token, reply: reply.clone(), since };
            if self.lacks_level(&request.command).is_some() {
                // This replica may lag. It must pass a read barrier before it can refuse the
                // command.
                self.reads.push(Read { request, waiter });
            } else if M::is_read(&request.command) && !self.config.reads_in_log {
                let read = Read { request, waiter };
                match is_planted(Bug::ReadServedLocally) {
                    true => self.reads.push_at_index(self.next(), read),
                    false => self.reads.push(read),
                }
            } else {
                match placing {
                    Placing::UntilApplied => self.own.push(request, waiter),
                    Placing::Once => self.once.push(request, waiter),
                }
            }
        }
        if !refused.is_empty() {
            reply.send(ctx.name(), refused);
        }
        self.shed_reads(ctx.name());
        if is_planted(Bug::ReadServedLocally) {
            self.answer_ready_reads(ctx);
        }
        ctx.request_flush();
    }

    /// RSM-8. The refusal of a command that may not enter the log yet: not all members can read it.
    pub(crate) fn lacks_level(&self, command: &M::Command) -> Option<M::Reply> {
        if self.level() >= FeatureLevel::NEWEST {
            return None;
        }
        M::needs(command).filter(|(level, _)| *level > self.level()).map(|(_, refusal)| refusal)
    }

    /// Proposes the machine's own commands, one at a time, if this node is the leader.
    pub(crate) fn take_initiative(&mut self, ctx: &Context<Self>) {
        let leads = self.leader == Some(self.node) && !self.level().is_first();
        if !leads || self.own_request.is_some_and(|own_request| self.own.is_open(own_request)) {
            return;
        }
        // Do not use the RNG, because the machine usually has nothing to propose.
        let chance = self.own.in_flight().epoch() ^ self.next().0;
        let Some(command) = self.machine().and_then(|machine| machine.initiative(chance)) else {
            return;
        };
        // Use a separate client id, and discard the reply.
        let (client_id, serial) =
            (!self.own.in_flight().epoch(), self.own_request.map_or(1, |(_, serial)| serial + 1));
        let request = Request { client_id, serial, acked_below: serial, after: 0, command };
        self.own_request = Some(request.id());
        let reply = Sender::from_fn(|_, _| {});
        self.own.push(request, Waiter { token: 0, reply, since: ctx.uptime() });
    }

    /// Proposes queued commands, and requests a barrier for new reads.
    pub(crate) fn pump(&mut self, ctx: &mut Context<Self>) {
        while self.own.has_room(&self.config) {
            let batch_deadline = self.own.batch_deadline(&self.config);
            let is_wanted = self.target_level > self.level()
                || self.time.needs_entry()
                || self.checksums.is_wanted();
            let now = ctx.uptime();
            if !is_wanted && batch_deadline.is_none_or(|at| at > now) {
                if let Some(at) = batch_deadline
                    && !ctx.timer_is_set(&Timer::Gathered)
                {
                    ctx.set_timer(Timer::Gathered, at - now);
                }
                break;
            }
            let (requests, waiters) = self.own.take_next(&self.config);
            let ids = requests.iter().map(Request::id).collect();
            let level = std::mem::take(&mut self.target_level);
            self.time.set_needs_entry(false);
            if let Some(oldest) = waiters.first() {
                self.config.stages.queued.observe(now.saturating_sub(oldest.since));
            }
            let command = self.encode(requests, false, level, now);
            let id = self.own.propose(OwnBatch {
                command: command.clone(),
                requests: ids,
                waiters,
                proposed: now,
                old: false,
            });
            let proposal = Proposal::new(id, command);
            self.wiring.proposals.send(ctx.name(), ToEngine::Propose(proposal));
        }
        if let Some((requests, waiters)) = self.once.take(&self.config) {
            let now = ctx.uptime();
            let command = self.encode(requests, true, FeatureLevel::FIRST, now);
            self.once.offer(command, waiters, &self.wiring.proposals, ctx.name());
        }
        if let Some(seq) = self.reads.next_barrier() {
            let id = self.own.in_flight().id(seq);
            self.wiring.proposals.send(ctx.name(), ToEngine::ReadBarrier { id });
        }
        let open = self.own.under_way() > 0 || self.reads.last_pending_barrier().is_some();
        if open && !ctx.timer_is_set(&Timer::Again) {
            self.own.mark_old();
            ctx.set_timer(Timer::Again, self.config.propose_again);
        }
    }

    pub(crate) fn encode(
        &mut self,
        mut requests: Vec<Request<M::Command>>,
        once: bool,
        level: FeatureLevel,
        now: Duration,
    ) -> Bytes {
        let time_ms = self.time.now_ms(now);
        requests.iter_mut().for_each(|request| M::enter_log(&mut request.command, self.level()));
        let checksum = !once && self.checksums.take_wanted();
        let level = if checksum { level.max(self.level()) } else { level };
        quorate_protocol::encode(&Batch { time_ms, once, requests, level, checksum })
    }

    /// Replies with the group's feature level, and proposes raising it if `to` is higher.
    pub(crate) fn on_raise(
        &mut self,
        to: FeatureLevel,
        reply: &Sender<FeatureLevel>,
        ctx: &mut Context<Self>,
    ) {
        reply.send(ctx.name(), self.level());
        if to > self.level() && !self.full {
            self.target_level = to;
            self.pump(ctx);
        }
    }

    pub(crate) fn propose_again(&self, old_only: bool, me: Name) {
        for (id, batch) in self.own.in_flight().iter().filter(|(_, batch)| batch.old || !old_only) {
            let proposal = Proposal::new(id, batch.command.clone());
            self.wiring.proposals.send(me, ToEngine::Propose(proposal));
        }
        if let Some(seq) = self.reads.last_pending_barrier() {
            let id = self.own.in_flight().id(seq);
            self.wiring.proposals.send(me, ToEngine::ReadBarrier { id });
        }
    }

    /// Proposes the pending batches again, in order, in a new epoch. Sessions prevent their writes
    /// from applying twice.
    pub(crate) fn begin_epoch(&mut self, ctx: &mut Context<Self>) {
        self.own.renumber(ctx.rng().number());
        self.reads.reset_barriers();
        self.propose_again(false, ctx.name());
        ctx.request_flush();
    }
}
