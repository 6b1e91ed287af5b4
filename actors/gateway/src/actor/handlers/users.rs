//! Keeps the copy of the users fresh, and suspends the clients that need it.

use quorate_clerk::{Message as ToClerk, Order, Outcomes};
use quorate_runtime::{Context, Sender};

use crate::{
    ConnectionId, KnownUsers, Message, Timer, UsersCopy,
    actor::{Gateway, client::outcomes_to, user_sync::UserEffect, users},
};

impl Gateway {
    /// Suspends a client that needs the latest users until they arrive.
    pub(in crate::actor) fn await_users(&mut self, id: ConnectionId, ctx: &mut Context<Self>) {
        let needs_login = self.clients.needs_login(id);
        let Some(client) = self.clients.get_mut(&id) else { return };
        if !client.connection.wants_users() || client.awaited_users.is_some() {
            return;
        }
        let effects = if client.connection.has_changed_users() {
            self.users.begin_change(
                id,
                ctx.rng().number(),
                &self.info,
                &mut self.clients,
                ctx.now(),
            )
        } else {
            self.users.suspend(client, needs_login, &mut self.info).into_iter().collect()
        };
        self.sync_users(effects, ctx);
    }

    /// Returns whether the copy is still valid. Refreshes it otherwise.
    pub(in crate::actor) fn require_fresh_users(&mut self, ctx: &mut Context<Self>) -> bool {
        let is_fresh = self.users.judge(&mut self.info);
        if !is_fresh {
            let (_, effect) = self.users.refresh(&self.info);
            self.sync_users(effect, ctx);
        }
        is_fresh
    }

    pub(in crate::actor) fn on_users(&mut self, outcomes: Outcomes, ctx: &mut Context<Self>) {
        let is_first = !self.users.has_fetched();
        for (token, outcome) in outcomes {
            let effects = self.users.on_answer(token, outcome, &mut self.info, &mut self.clients);
            self.sync_users(effects, ctx);
        }
        // The node also needs to hear that its saved users are still right.
        if is_first && self.users.has_fetched() {
            self.config.remember_users.send(ctx.name(), self.info.access.users().clone());
        }
        self.tell_users(ctx);
    }

    pub(in crate::actor) fn on_ask_users(
        &mut self,
        reply: Sender<KnownUsers>,
        ctx: &mut Context<Self>,
    ) {
        self.asks_users = Some(reply);
        self.users.on_used(ctx.now());
        if self.require_fresh_users(ctx) || self.info.access.users_copy() == UsersCopy::Lost {
            self.tell_users(ctx);
        }
    }

    fn tell_users(&mut self, ctx: &Context<Self>) {
        let Some(reply) = self.asks_users.take() else { return };
        let (is_fresh, access) = (self.users.judge(&mut self.info), &self.info.access);
        let (users, is_protected) = (access.users().clone(), access.is_protected());
        reply.send(ctx.name(), KnownUsers { users, is_fresh, is_protected });
    }

    pub(in crate::actor) fn sync_users(
        &mut self,
        effects: impl IntoIterator<Item = UserEffect>,
        ctx: &mut Context<Self>,
    ) {
        let me = ctx.name();
        for effect in effects {
            match effect {
                UserEffect::Ask(ops) => {
                    let ops = ops.into_iter().map(|(token, op)| (token, Order::NONE, op)).collect();
                    let reply = outcomes_to(users::OWN, ctx.mailbox());
                    self.config.clerk.send(me, ToClerk::Submit { ops, reply });
                }
                UserEffect::Announce(to, change) => {
                    self.send_to_node(to, Message::UsersChanged { node: me.node, change }, ctx);
                }
                UserEffect::Confirm(to, change) => {
                    self.send_to_node(to, Message::UsersKnown { node: me.node, change }, ctx);
                }
                UserEffect::Remember(users) => {
                    self.config.remember_users.send(me, users);
                    // They may have come with a new choice of keyspace events.
                    self.listen_to_changes(ctx);
                }
                UserEffect::Close(id) => {
                    self.clients.close(id, &mut self.info);
                    self.update_blocked(id, ctx);
                }
                UserEffect::Advance(id) => self.advance(id, ctx),
                UserEffect::AdvanceAll => self.advance_all(ctx),
                UserEffect::DeliverHeld => {
                    for (publication, is_key_event) in self.pushes.take_held() {
                        self.deliver(&publication, is_key_event, ctx);
                    }
                }
                UserEffect::DropHeld => drop(self.pushes.take_held()),
                UserEffect::RetryBlocked => self.ask_for_blocked(ctx),
                UserEffect::Wake(timer, after) => ctx.set_timer(timer, after),
            }
        }
        if let Some(after) = self.users.take_timer() {
            ctx.set_timer(Timer::Change, after);
        }
    }
}
