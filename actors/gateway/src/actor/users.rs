//! The gateway's cached copy of the users in the store.
//!
//! ```text
//!   client     gateway of n1            gateway of n2          store
//!     | SETUSER -> | ------------------------------------------> * |
//!     |            | -- UsersChanged -------> |                    |
//!     |            | -- fetch users -----------------------------> |
//!     |            |                          | -- fetch users --> |
//!     |            | <---------- UsersKnown - |                    |
//!     | <---- OK - |                          |                    |
//! ```
//!
//! A copy is valid for [`FRESH`] after it was requested. So after [`CHANGE_MAX`] an unresponsive
//! node either has the change or serves no client, and the change can be acknowledged. While
//! clients are active the copy is kept fresh, so commands rarely wait for it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use quorate_clerk::{Message as ToClerk, Outcome, Outcomes};
use quorate_kvserver::{KvError, Op, RedisCall, Reply, Value, users::Users};
use quorate_protocol::NodeId;
use quorate_runtime::{Context, Sender};
use tokio::time::Instant;

use super::{Gateway, LOOK_EVERY, LOOK_SOON, Timer};
use crate::{
    UsersCopy,
    messages::{ConnectionId, Message},
};

/// The connection id of the gateway's own queries.
pub(super) const OWN: ConnectionId = ConnectionId(0);
/// Maximum failed logins per polling interval (one second). Each one queries the store.
const FAILED_MAX: u64 = 20;
/// How long a copy is valid after it was requested.
const FRESH: Duration = Duration::from_secs(2);
/// After this time every older copy has expired, even if clock rates differ by 10%.
const CHANGE_MAX: Duration = Duration::from_millis(2200);
/// The interval for resending a change to nodes that have not confirmed it.
const RESEND_EVERY: Duration = Duration::from_millis(200);
/// How long the copy is kept fresh after the last client request.
const KEEP_FRESH_FOR: Duration = Duration::from_secs(2);

/// The time of a query, as uptime and as wall clock time. The wall clock also advances while the
/// machine is suspended.
#[derive(Clone, Copy, Debug)]
struct Moment {
    uptime: Duration,
    clock_us: u64,
}

/// The refresh state of the copy.
#[derive(Default)]
pub(super) struct RefreshState {
    /// The ids of the last query sent and the last query answered.
    asked: u64,
    answered: u64,
    /// Counts unanswered queries. Each one moves the next query to another group.
    turn: u64,
    /// The send time of each query in flight.
    under_way: BTreeMap<u64, Moment>,
    /// The send time of the newest answered query.
    fetched_at: Option<Moment>,
    /// The time of the last client request.
    pub(super) used: Option<Instant>,
    pub(super) failed_logins: u64,
    /// Changes made at other nodes, each with the id of the query that will fetch it.
    remote_changes: BTreeMap<(NodeId, u64), u64>,
    /// Changes that clients of this node have made.
    changes: BTreeMap<ConnectionId, Change>,
}

/// A change of the users that may not be known everywhere yet.
struct Change {
    number: u64,
    /// Nodes that have not confirmed it.
    missing: BTreeSet<NodeId>,
    /// All older copies have expired by this time.
    until: Instant,
}

/// The event that a client waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WaitCondition {
    /// The reply to the query with this id.
    Answer(u64),
    /// Confirmation of the client's change by all nodes.
    AllNodes,
}

/// Parses the users from the store's reply.
fn parse_users(outcome: Outcome) -> Option<Users> {
    match outcome {
        Outcome::Done(Reply::Redis(Value::Array(lines))) => {
            let line = |line| if let Value::Bulk(line) = line { line } else { Bytes::new() };
            let users = Users::of_lines(lines.into_iter().map(line));
            users.inspect_err(|error| tracing::error!(%error, "the users cannot be read")).ok()
        }
        // The cluster still has nodes whose version does not support users.
        Outcome::Done(Reply::Error(KvError::FeatureLevel { .. })) => Some(Users::default()),
        _ => None,
    }
}

impl Gateway {
    /// The time, as of the last [`Gateway::update_time`].
    fn moment(&self) -> Moment {
        let uptime = Duration::from_micros(self.info.now_us.saturating_sub(self.began_us));
        Moment { uptime, clock_us: self.info.clock_us }
    }

    /// Updates the time and returns whether the copy is still valid.
    pub(super) fn has_fresh_users(&mut self, ctx: &Context<Self>) -> bool {
        self.update_time(ctx);
        self.judge_users()
    }

    /// Returns whether the copy is still valid. The caller has just updated the time.
    pub(super) fn judge_users(&mut self) -> bool {
        let now = self.moment();
        let is_fresh = self.users.fetched_at.is_some_and(|known| {
            let by_clock = Duration::from_micros(now.clock_us.saturating_sub(known.clock_us));
            now.uptime.saturating_sub(known.uptime).max(by_clock) < FRESH
        });
        self.info.users_copy = match self.info.users_copy {
            _ if is_fresh => UsersCopy::Fresh,
            UsersCopy::Fresh => UsersCopy::Old,
            other => other,
        };
        is_fresh
    }

    /// Queries the store for the users, and returns the query's id.
    pub(super) fn ask_users(&mut self, ctx: &Context<Self>) -> u64 {
        self.users.asked += 1;
        self.update_time(ctx);
        self.users.under_way.insert(self.users.asked, self.moment());
        let args = ["acl", "list"].map(Bytes::from).into();
        let slots = match self.info.is_divided() {
            true => {
                vec![self.info.slot_of_users(self.users.turn).map_or((0, 0), |slot| (slot, slot))]
            }
            false => vec![],
        };
        let call = RedisCall { args, is_read: true, slots, ..RedisCall::default() };
        let mailbox = ctx.mailbox().clone();
        let reply = Sender::from_fn(move |from, outcomes: Outcomes| {
            mailbox.send(from, Message::Outcomes(OWN, outcomes));
        });
        let ops = vec![(self.users.asked, Op::Redis(call))];
        self.config.clerk.send(ctx.name(), ToClerk::Submit { ops, reply });
        self.users.asked
    }

    /// Returns the id of a query that will refresh the copy. Reuses the last query in flight unless
    /// it is overdue.
    pub(super) fn refresh_users(&mut self, ctx: &Context<Self>) -> u64 {
        let is_young = |asked: &Moment| ctx.uptime().saturating_sub(asked.uptime) < LOOK_EVERY / 2;
        let last = self.users.under_way.last_key_value();
        match last.filter(|(_, asked)| is_young(asked)) {
            Some((number, _)) => *number,
            None => {
                self.users.turn += u64::from(last.is_some());
                self.ask_users(ctx)
            }
        }
    }

    /// Resets the failed login count and refreshes the copy if needed. Call it periodically.
    pub(super) fn look_at_users(&mut self, ctx: &mut Context<Self>) {
        (self.users.failed_logins, self.info.refuses_logins) = (0, false);
        let is_used = self.users.used.is_some_and(|used| ctx.now() - used < KEEP_FRESH_FOR);
        if self.users.fetched_at.is_none() {
            // Retry soon: a query sent too early gets a late reply, and all clients wait for it.
            self.ask_users(ctx);
            ctx.set_timer(Timer::Look, LOOK_SOON);
        } else if is_used || self.info.held.users != self.info.users.fingerprint() {
            self.refresh_users(ctx);
        }
    }

    /// Counts a login that failed against the local copy.
    pub(super) fn count_failed_login(&mut self) {
        self.users.failed_logins += 1;
        self.info.refuses_logins = self.users.failed_logins >= FAILED_MAX;
    }

    /// Suspends a client that needs the latest users until they arrive.
    pub(super) fn await_users(&mut self, id: ConnectionId, ctx: &mut Context<Self>) {
        let Some(client) = self.clients.get(&id) else { return };
        if !client.connection.wants_users() || client.awaited_users.is_some() {
            return;
        }
        let awaited = match () {
            () if client.connection.has_changed_users() => {
                self.begin_change(id, ctx);
                WaitCondition::AllNodes
            }
            () if self.has_fresh_users(ctx) => {
                if self.strangers.contains_key(&id) {
                    // Count the failure before it is confirmed, because many logins may be in
                    // flight.
                    self.count_failed_login();
                }
                WaitCondition::Answer(self.ask_users(ctx))
            }
            () => WaitCondition::Answer(self.refresh_users(ctx)),
        };
        self.clients.entry(id).and_modify(|client| client.awaited_users = Some(awaited));
    }

    pub(super) fn on_users(&mut self, outcomes: Outcomes, ctx: &mut Context<Self>) {
        for (number, outcome) in outcomes {
            let asked = self.users.under_way.remove(&number);
            if number < self.users.answered {
                continue;
            }
            self.users.answered = number;
            let (was_fresh, users) = (self.has_fresh_users(ctx), parse_users(outcome));
            let store_replied = users.is_some();
            let mut has_changed = std::mem::take(&mut self.info.awaits_users);
            match users {
                Some(users) => {
                    self.users.fetched_at = asked;
                    if users != *self.info.users {
                        has_changed = true;
                        self.info.users = Arc::new(users);
                        let known = self.info.users.clone();
                        self.config.remember_users.send(ctx.name(), known);
                        self.end_barred(ctx);
                    }
                }
                None => {
                    self.users.turn += 1;
                    if !was_fresh {
                        self.info.users_copy = UsersCopy::Lost;
                    }
                }
            }
            self.confirm_changes(number, store_replied, ctx);
            let is_fresh = self.has_fresh_users(ctx);
            // A reply that took too long is already stale.
            let again = (store_replied && !is_fresh).then(|| self.refresh_users(ctx));
            self.release(number, store_replied, again, ctx);
            if is_fresh && !was_fresh {
                self.ask_for_blocked(ctx);
            }
            if has_changed {
                self.advance_all(ctx);
            }
        }
    }

    /// Resumes the clients that wait for query `number`, or makes them wait for query `again`.
    fn release(
        &mut self,
        number: u64,
        store_replied: bool,
        again: Option<u64>,
        ctx: &mut Context<Self>,
    ) {
        let mut released = vec![];
        for (id, client) in &mut self.clients {
            if !matches!(client.awaited_users, Some(WaitCondition::Answer(asked)) if asked <= number)
            {
                continue;
            }
            client.awaited_users = again.map(WaitCondition::Answer);
            if again.is_none() {
                client.connection.learned_users(store_replied);
                released.push(*id);
            }
        }
        released.into_iter().for_each(|id| self.advance(id, ctx));
        if again.is_none() {
            self.deliver_held(store_replied, ctx);
        }
    }

    /// Ends the connections of removed users, and those with subscriptions that are now forbidden. As in Redis, other
    /// connections go on, blocked ones included.
    fn end_barred(&mut self, ctx: &mut Context<Self>) {
        let mut barred = vec![];
        for (id, client) in &mut self.clients {
            // The client that made the change gets its answer first.
            let is_answered = client.awaited_users != Some(WaitCondition::AllNodes);
            if is_answered && !client.connection.may_stay(&self.info) {
                barred.push(*id);
            }
        }
        for id in barred {
            self.close(id);
            self.update_blocked(id, ctx);
        }
    }

    /// Starts propagating a client's change of the users. The client gets its reply once the change
    /// is in force on all nodes.
    fn begin_change(&mut self, id: ConnectionId, ctx: &mut Context<Self>) {
        let number = ctx.rng().number();
        let missing = self.info.members().map(|member| member.node).collect();
        let change = Change { number, missing, until: ctx.now() + CHANGE_MAX };
        self.users.changes.insert(id, change);
        self.send_changes(ctx);
    }

    /// Sends changes to the nodes that have not confirmed them.
    pub(super) fn send_changes(&mut self, ctx: &mut Context<Self>) {
        let (now, own) = (ctx.now(), ctx.name().node);
        for change in self.users.changes.values().filter(|change| change.until > now) {
            for node in &change.missing {
                self.send_to_node(
                    *node,
                    Message::UsersChanged { node: own, change: change.number },
                    ctx,
                );
            }
        }
        self.end_changes(ctx);
        if !self.users.changes.is_empty() {
            ctx.set_timer(Timer::Change, RESEND_EVERY);
        }
    }

    /// Sends a message to the gateway of any node, including this one.
    fn send_to_node(&self, node: NodeId, message: Message, ctx: &Context<Self>) {
        match node == ctx.name().node {
            true => ctx.mailbox().send(ctx.name(), message),
            false => self.config.others.send(ctx.name(), (Some(node), message)),
        }
    }

    /// Replies to the clients whose changes are in force on all nodes.
    fn end_changes(&mut self, ctx: &mut Context<Self>) {
        let now = ctx.now();
        let holds = |change: &Change| change.missing.is_empty() || change.until <= now;
        let ended = self.users.changes.iter().filter(|(_, change)| holds(change));
        let ended: Vec<ConnectionId> = ended.map(|(id, _)| *id).collect();
        for id in ended {
            self.users.changes.remove(&id);
            let Some(client) = self.clients.get_mut(&id) else { continue };
            client.awaited_users = None;
            client.connection.learned_users(true);
            if !client.connection.may_stay(&self.info) {
                client.connection.end();
            }
            self.advance(id, ctx);
        }
    }

    /// Fetches the users after `node` changed them. The confirmation is sent when they arrive.
    pub(super) fn on_users_changed(&mut self, node: NodeId, change: u64, ctx: &Context<Self>) {
        if !self.users.remote_changes.contains_key(&(node, change)) {
            let question = self.ask_users(ctx);
            self.users.remote_changes.insert((node, change), question);
        }
    }

    /// Confirms the changes that preceded query `number`, if it succeeded. Otherwise their senders
    /// retry.
    fn confirm_changes(&mut self, number: u64, store_replied: bool, ctx: &Context<Self>) {
        let (known, remote_changes) = std::mem::take(&mut self.users.remote_changes)
            .into_iter()
            .partition(|(_, question)| *question <= number);
        self.users.remote_changes = remote_changes;
        let known: BTreeMap<(NodeId, u64), u64> = known;
        for (node, change) in known.into_keys().filter(|_| store_replied) {
            let own = ctx.name().node;
            self.send_to_node(node, Message::UsersKnown { node: own, change }, ctx);
        }
    }

    /// Records a node's confirmation of a change.
    pub(super) fn on_users_known(&mut self, node: NodeId, change: u64, ctx: &mut Context<Self>) {
        let changes = self.users.changes.values_mut().filter(|known| known.number == change);
        changes.for_each(|change| _ = change.missing.remove(&node));
        self.end_changes(ctx);
    }

    /// Repeats the query after a clerk restart, which loses all queries in flight.
    pub(super) fn ask_users_again(&mut self, ctx: &Context<Self>) {
        self.users.under_way.clear();
        self.users.remote_changes.clear();
        let asked = self.ask_users(ctx);
        for client in self.clients.values_mut() {
            if let Some(WaitCondition::Answer(awaited)) = &mut client.awaited_users {
                *awaited = asked;
            }
        }
    }
}
