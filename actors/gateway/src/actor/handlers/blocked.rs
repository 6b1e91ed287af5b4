//! Blocks clients, and retries their commands.

use std::time::Duration;

use quorate_clerk::{Message as ToClerk, Outcomes};
use quorate_runtime::Context;

use crate::{
    ConnectionId,
    actor::{
        Gateway, Timer,
        blocked::{self, Effect, QueueKey, UnblockRequest},
        client::outcomes_to,
    },
};

impl Gateway {
    /// Updates the queues when a client has blocked or unblocked.
    pub(in crate::actor) fn update_blocked(&mut self, id: ConnectionId, ctx: &mut Context<Self>) {
        for effect in self.blocked.update(id, &mut self.clients) {
            self.perform(effect, ctx);
        }
    }

    /// Executes the deferred CLIENT UNBLOCK calls whose targets have blocked or finished.
    pub(in crate::actor) fn run_deferred_unblocks(&mut self, ctx: &mut Context<Self>) {
        for UnblockRequest { caller: (id, seq), call, .. } in
            self.blocked.take_unblocks(&self.clients)
        {
            self.on_call(id, seq, call, ctx);
            self.advance(id, ctx);
        }
    }

    /// Handles replies to readiness queries.
    pub(in crate::actor) fn on_ready(&mut self, outcomes: Outcomes, ctx: &mut Context<Self>) {
        for (question, outcome) in outcomes {
            if let Some(effect) = self.blocked.on_ready(question, outcome) {
                self.perform(effect, ctx);
            }
        }
    }

    /// Retries the first blocked client, or all of them if the command consumes nothing.
    fn try_first(&mut self, queue_key: &QueueKey, ctx: &mut Context<Self>) {
        // The first client's user may have been removed. The query is resent once the users are fresh.
        if !self.require_fresh_users(ctx) {
            return;
        }
        for effect in self.blocked.retry(queue_key, &mut self.clients, self.info.clock_us) {
            self.perform(effect, ctx);
        }
    }

    /// Sends a null reply to the clients that have timed out.
    pub(in crate::actor) fn unblock(&mut self, ctx: &mut Context<Self>) {
        let (over, wake) = self.blocked.on_timer(self.info.now_us);
        if let Some(wake) = wake {
            self.perform(wake, ctx);
        }
        for id in over {
            if let Some(client) = self.clients.get_mut(&id) {
                client.connection.give_up_waiting();
            }
            self.advance(id, ctx);
            // The client may have disconnected.
            self.update_blocked(id, ctx);
        }
    }

    /// Retries failed readiness queries, and removes clients that disconnected while blocked.
    pub(in crate::actor) fn ask_for_blocked(&mut self, ctx: &mut Context<Self>) {
        for id in self.blocked.disconnected(&self.clients) {
            self.update_blocked(id, ctx);
        }
        for effect in self.blocked.ask_for_all() {
            self.perform(effect, ctx);
        }
        self.run_deferred_unblocks(ctx);
    }

    fn perform(&mut self, effect: Effect, ctx: &mut Context<Self>) {
        match effect {
            Effect::Ask(token, op) => {
                let reply = outcomes_to(blocked::OWN, ctx.mailbox());
                self.config.clerk.send(ctx.name(), ToClerk::Wait { token, op, reply });
            }
            Effect::Retry(queue_key) => self.try_first(&queue_key, ctx),
            Effect::Submit(id, seq, op) => self.requests.push(id, seq, op, ctx),
            Effect::Wake(until_us) => {
                let left = Duration::from_micros(until_us.saturating_sub(self.info.now_us));
                ctx.set_timer(Timer::Unblock, left);
            }
        }
    }
}
