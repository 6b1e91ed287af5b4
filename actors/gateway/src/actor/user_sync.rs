//! Makes clients wait for the latest users, and propagates changes to the users. `users.rs`
//! describes the protocol.

use std::{sync::Arc, time::Duration};

use quorate_clerk::Outcome;
use quorate_kvserver::users::Users;
use quorate_protocol::NodeId;
use tokio::time::Instant;

use super::{
    client::{Client, Clients},
    timer::{LOOK_SOON, Timer},
    users::{Moment, RESEND_EVERY, RefreshState, Requests, UserChanges, WaitCondition},
};
use crate::{ConnectionId, NodeInfo};

/// What the gateway must do for its copy of the users.
pub(super) enum UserEffect {
    /// Send these requests for the users to the clerk.
    Ask(Requests),
    /// Tell a node about the change with this number.
    Announce(NodeId, u64),
    /// Confirm to a node that the local copy includes its change.
    Confirm(NodeId, u64),
    /// Save the users for the next start.
    Remember(Arc<Users>),
    /// Disconnect a client that has lost its rights.
    Close(ConnectionId),
    Advance(ConnectionId),
    AdvanceAll,
    /// Send the messages that waited for the subscribers' rights.
    DeliverHeld,
    /// Drop those messages, since the rights stay unknown.
    DropHeld,
    /// Repeat the readiness queries of blocked clients.
    RetryBlocked,
    Wake(Timer, Duration),
}

#[derive(Default)]
pub(super) struct UserSync {
    refresh: RefreshState,
    changes: UserChanges,
    /// Whether [`Timer::Change`] is set. Setting it again would postpone it.
    has_timer: bool,
}

impl UserSync {
    /// Records that a client needed the copy.
    pub(super) fn on_used(&mut self, now: Instant) {
        self.refresh.on_used(now);
    }

    /// Returns whether the copy is still valid, and passes the result to the node's access control.
    pub(super) fn judge(&self, node: &mut NodeInfo) -> bool {
        let is_fresh = self.refresh.is_fresh(Moment::of(node));
        node.access.judge(is_fresh);
        is_fresh
    }

    /// Whether the store has ever answered a query.
    pub(super) fn has_fetched(&self) -> bool {
        self.refresh.has_fetched()
    }

    fn ask(&mut self, node: &NodeInfo) -> (u64, UserEffect) {
        let (query, requests) = self.refresh.ask(node);
        (query, UserEffect::Ask(requests))
    }

    /// Returns the delay of [`Timer::Change`], if the caller must set it now.
    pub(super) fn take_timer(&mut self) -> Option<Duration> {
        let is_needed = !self.has_timer && (self.refresh.may_hedge() || !self.changes.is_empty());
        self.has_timer |= is_needed;
        is_needed.then_some(RESEND_EVERY)
    }

    /// Hedges a slow query, and repeats the announcements.
    pub(super) fn on_timer(
        &mut self,
        node: &NodeInfo,
        clients: &mut Clients,
        now: Instant,
    ) -> Vec<UserEffect> {
        self.has_timer = false;
        let mut effects = self.announce(node, clients, now);
        let requests = self.refresh.hedge(node);
        effects.extend((!requests.is_empty()).then_some(UserEffect::Ask(requests)));
        effects
    }

    /// Returns the id of a query that will refresh the copy. Reuses the last query in flight unless
    /// it is overdue.
    pub(super) fn refresh(&mut self, node: &NodeInfo) -> (u64, Option<UserEffect>) {
        if let Some(query) = self.refresh.reuse_query(Moment::of(node)) {
            return (query, None);
        }
        let (query, effect) = self.ask(node);
        (query, Some(effect))
    }

    /// Resets the failed login count and refreshes the copy if needed. Call it periodically.
    pub(super) fn look(&mut self, node: &mut NodeInfo, now: Instant) -> Vec<UserEffect> {
        node.access.forget_failed_logins();
        if !self.refresh.has_fetched() {
            // Retry soon: a query sent too early gets a late reply, and all clients wait for it.
            return vec![self.ask(node).1, UserEffect::Wake(Timer::Look, LOOK_SOON)];
        }
        let differs = node.replicas.keyspace().users != node.access.users().fingerprint();
        match differs || self.refresh.is_used(now) {
            true => self.refresh(node).1.into_iter().collect(),
            false => vec![],
        }
    }

    /// Makes a client wait for the latest users.
    pub(super) fn suspend(
        &mut self,
        client: &mut Client,
        needs_login: bool,
        node: &mut NodeInfo,
    ) -> Option<UserEffect> {
        let (query, effect) = if self.judge(node) {
            if needs_login {
                // Count the failure before it is confirmed, because many logins may be in flight.
                node.access.count_failed_login();
            }
            let (query, effect) = self.ask(node);
            (query, Some(effect))
        } else {
            self.refresh(node)
        };
        client.awaited_users = Some(WaitCondition::Answer(query));
        effect
    }

    /// Handles the outcome of a request for the users.
    pub(super) fn on_answer(
        &mut self,
        token: u64,
        outcome: Outcome,
        node: &mut NodeInfo,
        clients: &mut Clients,
    ) -> Vec<UserEffect> {
        let mut effects = vec![];
        let was_fresh = self.judge(node);
        let Some((number, users)) = self.refresh.on_answer(token, outcome) else { return effects };
        let store_replied = users.is_some();
        let mut has_changed = node.access.end_waiting();
        if let Some(users) = users {
            if node.access.adopt(users) {
                has_changed = true;
                effects.push(UserEffect::Remember(node.access.users().clone()));
                effects.extend(barred(node, clients).map(UserEffect::Close));
            }
        } else if !was_fresh {
            node.access.on_store_lost();
        }
        // After a failed query, the senders of these changes retry.
        let changes =
            self.refresh.take_remote_changes(number).into_iter().filter(|_| store_replied);
        effects.extend(changes.map(|(to, change)| UserEffect::Confirm(to, change)));
        let is_fresh = self.judge(node);
        if store_replied && !is_fresh {
            // A reply that took too long is already stale.
            let (next, effect) = self.refresh(node);
            effects.extend(effect);
            redirect(clients, number, next);
        } else {
            // Any query that makes the copy fresh releases all clients that found it stale.
            let last = if is_fresh && !was_fresh { u64::MAX } else { number };
            for (id, client) in clients.iter_mut().filter(|(_, client)| awaits(client, last)) {
                client.awaited_users = None;
                client.connection.learned_users(store_replied);
                effects.push(UserEffect::Advance(*id));
            }
            effects.push(if store_replied {
                UserEffect::DeliverHeld
            } else {
                UserEffect::DropHeld
            });
        }
        effects.extend((is_fresh && !was_fresh).then_some(UserEffect::RetryBlocked));
        effects.extend(has_changed.then_some(UserEffect::AdvanceAll));
        effects
    }

    /// Repeats the query after a clerk restart, which loses all queries in flight.
    pub(super) fn on_clerk_started(
        &mut self,
        node: &NodeInfo,
        clients: &mut Clients,
    ) -> UserEffect {
        self.refresh.forget_queries();
        let (query, effect) = self.ask(node);
        redirect(clients, u64::MAX, query);
        effect
    }

    /// Starts propagating a client's change of the users, under a random number. The client gets
    /// its reply once the change is in force on all nodes.
    pub(super) fn begin_change(
        &mut self,
        id: ConnectionId,
        number: u64,
        node: &NodeInfo,
        clients: &mut Clients,
        now: Instant,
    ) -> Vec<UserEffect> {
        clients.entry(id).and_modify(|client| client.awaited_users = Some(WaitCondition::AllNodes));
        self.changes.begin(id, number, node.members().map(|member| member.node).collect(), now);
        self.announce(node, clients, now)
    }

    /// Announces changes to the nodes that have not confirmed them.
    fn announce(
        &mut self,
        node: &NodeInfo,
        clients: &mut Clients,
        now: Instant,
    ) -> Vec<UserEffect> {
        let unconfirmed = self.changes.unconfirmed(now);
        let mut effects: Vec<_> =
            unconfirmed.map(|(to, change)| UserEffect::Announce(to, change)).collect();
        effects.extend(self.end_changes(node, clients, now));
        effects
    }

    /// Records a node's confirmation of a change.
    pub(super) fn on_confirmed(
        &mut self,
        (from, change): (NodeId, u64),
        node: &NodeInfo,
        clients: &mut Clients,
        now: Instant,
    ) -> Vec<UserEffect> {
        self.changes.confirm(from, change);
        self.end_changes(node, clients, now)
    }

    /// Replies to the clients whose changes are in force on all nodes.
    fn end_changes(
        &mut self,
        node: &NodeInfo,
        clients: &mut Clients,
        now: Instant,
    ) -> Vec<UserEffect> {
        let mut effects = vec![];
        for id in self.changes.in_force(now) {
            self.changes.end(id);
            let Some(client) = clients.get_mut(&id) else { continue };
            client.awaited_users = None;
            client.connection.learned_users(true);
            if !client.connection.may_stay(node) {
                client.connection.end();
            }
            effects.push(UserEffect::Advance(id));
        }
        effects
    }

    /// Fetches the users after another node changed them. The confirmation follows their arrival.
    pub(super) fn on_announced(
        &mut self,
        (from, change): (NodeId, u64),
        node: &NodeInfo,
    ) -> Option<UserEffect> {
        if self.refresh.is_fetching(from, change) {
            return None;
        }
        let (query, effect) = self.ask(node);
        self.refresh.confirm_after(query, from, change);
        Some(effect)
    }
}

/// Whether a client waits for this query or an earlier one.
fn awaits(client: &Client, query: u64) -> bool {
    matches!(client.awaited_users, Some(WaitCondition::Answer(awaited)) if awaited <= query)
}

/// Makes the clients that wait for a query up to `last` wait for `next`.
fn redirect(clients: &mut Clients, last: u64, next: u64) {
    for client in clients.values_mut().filter(|client| awaits(client, last)) {
        client.awaited_users = Some(WaitCondition::Answer(next));
    }
}

/// Returns the connections to close: those of removed users, and those with subscriptions that are
/// now forbidden. As in Redis, all other connections stay open, even blocked ones.
fn barred(node: &NodeInfo, clients: &mut Clients) -> impl Iterator<Item = ConnectionId> {
    clients.iter_mut().filter_map(|(id, client)| {
        // The client that made the change gets its answer first.
        let is_answered = client.awaited_users != Some(WaitCondition::AllNodes);
        (is_answered && !client.connection.may_stay(node)).then_some(*id)
    })
}
