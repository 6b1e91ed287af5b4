//! Blocks clients, and retries their commands.

use std::time::Duration;

use quorate_clerk::{Message as ToClerk, Outcome, Outcomes, Refusal};
use quorate_kvserver::Notice;
use quorate_runtime::Context;

use crate::{
    ConnectionId,
    actor::{
        Gateway, Timer,
        blocked::{self, Effect},
        client::outcomes_to,
    },
};

impl Gateway {
    /// Follows a client that has blocked or unblocked.
    pub(in crate::actor) fn update_blocked(&mut self, id: ConnectionId, ctx: &mut Context<Self>) {
        self.blocked.update(id, &mut self.clients);
        self.serve_blocked(ctx);
    }

    /// Withdraws a command that a group has queued for a client that has left meanwhile.
    pub(in crate::actor) fn withdraw_if_gone(
        &mut self,
        id: ConnectionId,
        outcome: &Outcome,
        ctx: &mut Context<Self>,
    ) {
        if let Some(Notice::Queued { ticket, key, .. }) = blocked::notice(outcome)
            && self.clients.get(&id).is_none_or(|client| client.connection.is_ending())
        {
            self.blocked.give_back(ticket, &key);
            self.serve_blocked(ctx);
        }
    }

    /// Executes the deferred CLIENT UNBLOCK calls whose targets have blocked or finished.
    pub(in crate::actor) fn run_deferred_unblocks(&mut self, ctx: &mut Context<Self>) {
        for request in self.blocked.take_unblocks(&self.clients) {
            self.unblock(request, ctx);
            self.serve_blocked(ctx);
        }
    }

    /// Handles the answers to the gateway's questions about its blocked clients.
    pub(in crate::actor) fn on_ready(&mut self, outcomes: Outcomes, ctx: &mut Context<Self>) {
        outcomes
            .into_iter()
            .for_each(|(token, outcome)| self.blocked.on_answer(token, outcome, &self.clients));
        self.serve_blocked(ctx);
    }

    /// Fails the questions that a restarted clerk will never answer.
    pub(in crate::actor) fn forget_questions(&mut self, ctx: &mut Context<Self>) {
        let fail = |token| (token, Outcome::Refused(Refusal::NotReady));
        self.on_ready(self.blocked.questions().into_iter().map(fail).collect(), ctx);
    }

    /// Repeats the questions that have failed, and the retries that have waited for the users.
    pub(in crate::actor) fn ask_for_blocked(&mut self, ctx: &mut Context<Self>) {
        self.blocked.ask_again();
        self.serve_blocked(ctx);
        self.run_deferred_unblocks(ctx);
    }

    /// Does what the blocked clients need.
    pub(in crate::actor) fn serve_blocked(&mut self, ctx: &mut Context<Self>) {
        while let effects = self.blocked.take_effects()
            && !effects.is_empty()
        {
            let (mut ops, reply) =
                (vec![], |ctx: &Context<Self>| outcomes_to(blocked::OWN, ctx.mailbox()));
            for effect in effects {
                match effect {
                    Effect::Ask(token, op) => {
                        self.config
                            .clerk
                            .send(ctx.name(), ToClerk::Wait { token, op, reply: reply(ctx) });
                    }
                    Effect::Tell(token, op) => ops.push((token, quorate_clerk::Order::NONE, op)),
                    // A client's user may have been removed. This is repeated once the users are fresh.
                    Effect::Retry if !self.require_fresh_users(ctx) => {}
                    Effect::Retry => self.blocked.retry(&mut self.clients, self.info.clock_us),
                    Effect::Submit((id, seq), op) => self.requests.push(id, seq, op, ctx),
                    Effect::End(id, reply) => {
                        self.clients
                            .get_mut(&id)
                            .into_iter()
                            .for_each(|it| _ = it.connection.end_waiting(reply.clone()));
                        self.advance(id, ctx);
                    }
                    Effect::Unblocked((_, key), has_waited) => {
                        self.on_unblocked(key, has_waited, ctx)
                    }
                    Effect::Wake(until_us) => {
                        let left = Duration::from_micros(until_us.saturating_sub(self.info.now_us));
                        ctx.set_timer(Timer::Unblock, left);
                    }
                }
            }
            if !ops.is_empty() {
                self.config.clerk.send(ctx.name(), ToClerk::Submit { ops, reply: reply(ctx) });
            }
        }
    }
}
