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
//!
//! Any shard that is served has the latest users (LOANS-6). A query goes to the shard that answered last. If that one
//! is silent, the query is hedged: it also goes to shards of all groups, and the first answer counts (GATEWAY-9).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use quorate_clerk::Outcome;
use quorate_kvserver::{HASH_SLOT_COUNT, Op, RedisCall, Reply, Value, users::Users};
use quorate_protocol::NodeId;
use tokio::time::Instant;

use super::timer::LOOK_EVERY;
use crate::{ConnectionId, NodeInfo};

/// The connection id of the gateway's own queries.
pub(super) const OWN: ConnectionId = ConnectionId(0);
/// How long a copy is valid after it was requested.
const FRESH: Duration = Duration::from_secs(2);
/// After this time every older copy has expired, even if clock rates differ by 10%.
const CHANGE_MAX: Duration = Duration::from_millis(2200);
/// The interval for resending a change to nodes that have not confirmed it, and for hedging a query.
pub(super) const RESEND_EVERY: Duration = Duration::from_millis(200);
/// How long the copy is kept fresh after the last client request.
const KEEP_FRESH_FOR: Duration = Duration::from_secs(2);
/// The number of shards that a hedged query goes to. One for each group is too few, since a healthy group may await many of
/// its shards from a dead one.
const HEDGE_SHARDS: usize = 64;
/// A request's token holds the id of its query and its hash slot.
const TOKENS_PER_QUERY: u64 = HASH_SLOT_COUNT as u64;

/// The time of a query by the monotonic clock and by the wall clock. The wall clock also advances
/// while the machine is suspended.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    now_us: u64,
    clock_us: u64,
}

impl Moment {
    pub(super) fn of(node: &NodeInfo) -> Moment {
        Moment { now_us: node.now_us, clock_us: node.own_clock_us }
    }

    fn since(self, earlier: Moment) -> Duration {
        Duration::from_micros(self.now_us.saturating_sub(earlier.now_us))
    }
}

/// The refresh state of the copy.
#[derive(Default)]
pub(super) struct RefreshState {
    /// The id of the last query sent.
    asked: u64,
    /// The hash slot that answered last.
    source: u16,
    /// The number of hedged queries so far.
    hedges: u64,
    in_flight: BTreeMap<u64, Query>,
    /// The send time of the newest answered query.
    fetched_at: Option<Moment>,
    /// The time of the last client request.
    used: Option<Instant>,
    /// Changes made at other nodes, each with the id of the query that will fetch it.
    remote_changes: BTreeMap<(NodeId, u64), u64>,
}

/// A query for the users.
struct Query {
    sent: Moment,
    /// The hash slots that were asked, and have not answered.
    awaited: BTreeSet<u16>,
    /// Whether other shards remain to be asked.
    may_hedge: bool,
}

/// Requests for the clerk, each with its token.
pub(super) type Requests = Vec<(u64, Op)>;

fn request(query: u64, slot: u16, node: &NodeInfo) -> (u64, Op) {
    let args = ["acl", "list"].map(Bytes::from).into();
    let slots = if node.is_sharded() { vec![(slot, slot)] } else { vec![] };
    let call = RedisCall { args, is_read: true, slots, ..RedisCall::default() };
    (query * TOKENS_PER_QUERY + u64::from(slot), Op::Redis(call))
}

/// Changes that clients of this node have made.
#[derive(Default)]
pub(super) struct UserChanges {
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
            let users = Users::from_lines(lines.into_iter().map(line));
            users.inspect_err(|error| tracing::error!(%error, "the users cannot be read")).ok()
        }
        _ => None,
    }
}

impl RefreshState {
    /// Records that a client needed the copy.
    pub(super) fn on_used(&mut self, now: Instant) {
        self.used = Some(now);
    }

    /// Whether clients are active, so that the copy is kept fresh.
    pub(super) fn is_used(&self, now: Instant) -> bool {
        self.used.is_some_and(|used| now - used < KEEP_FRESH_FOR)
    }

    pub(super) fn has_fetched(&self) -> bool {
        self.fetched_at.is_some()
    }

    /// Whether the copy is still valid.
    pub(super) fn is_fresh(&self, now: Moment) -> bool {
        self.fetched_at.is_some_and(|known| {
            let by_clock_us = now.clock_us.saturating_sub(known.clock_us);
            Duration::from_micros(now.now_us.saturating_sub(known.now_us).max(by_clock_us)) < FRESH
        })
    }

    /// Starts a query. Returns its id and its request.
    pub(super) fn ask(&mut self, node: &NodeInfo) -> (u64, Requests) {
        if !node.topology.may_answer(self.source) {
            self.source = node.topology.first_answering().unwrap_or(self.source);
        }
        self.asked += 1;
        let (sent, awaited) = (Moment::of(node), [self.source].into());
        self.in_flight.insert(self.asked, Query { sent, awaited, may_hedge: node.is_sharded() });
        (self.asked, vec![request(self.asked, self.source, node)])
    }

    /// Returns the id of the last query in flight, unless it is overdue.
    pub(super) fn reuse_query(&self, now: Moment) -> Option<u64> {
        let (number, query) = self.in_flight.last_key_value()?;
        (now.since(query.sent) < LOOK_EVERY / 2).then_some(*number)
    }

    pub(super) fn may_hedge(&self) -> bool {
        self.in_flight.last_key_value().is_some_and(|(_, query)| query.may_hedge)
    }

    /// Hedges the last query if any has waited for a while. Its answer ends the earlier ones too.
    pub(super) fn hedge(&mut self, node: &NodeInfo) -> Requests {
        let oldest = self.in_flight.values().next().map(|query| Moment::of(node).since(query.sent));
        let is_due = self.may_hedge() && oldest >= Some(RESEND_EVERY / 2);
        let Some((number, query)) = self.in_flight.iter_mut().next_back().filter(|_| is_due) else {
            return vec![];
        };
        query.may_hedge = false;
        self.hedges += 1;
        let mut slots = node.topology.sample_shards(HEDGE_SHARDS, self.hedges);
        // Only an outcome ends a query, so it needs a request even if no group is reachable.
        slots.push(self.source);
        slots.retain(|slot| query.awaited.insert(*slot));
        slots.into_iter().map(|slot| request(*number, slot, node)).collect()
    }

    /// Records the outcome of a request. Returns the id of the query if that ends it, with the users unless it has failed.
    pub(super) fn on_answer(
        &mut self,
        token: u64,
        outcome: Outcome,
    ) -> Option<(u64, Option<Users>)> {
        let (number, slot) = (token / TOKENS_PER_QUERY, (token % TOKENS_PER_QUERY) as u16);
        let query = self.in_flight.get_mut(&number)?;
        query.awaited.remove(&slot);
        let users = parse_users(outcome);
        if users.is_some() {
            (self.fetched_at, self.source) = (Some(query.sent), slot);
        } else if query.may_hedge || !query.awaited.is_empty() {
            return None;
        }
        self.in_flight = self.in_flight.split_off(&(number + 1));
        Some((number, users))
    }

    /// Whether a query for another node's change is in flight.
    pub(super) fn is_fetching(&self, node: NodeId, change: u64) -> bool {
        self.remote_changes.contains_key(&(node, change))
    }

    /// Remembers to confirm a node's change once `query` is answered.
    pub(super) fn confirm_after(&mut self, query: u64, node: NodeId, change: u64) {
        self.remote_changes.insert((node, change), query);
    }

    /// Takes the other nodes' changes that are covered by the reply to query `number`.
    pub(super) fn take_remote_changes(&mut self, number: u64) -> Vec<(NodeId, u64)> {
        let (earlier, later) = std::mem::take(&mut self.remote_changes)
            .into_iter()
            .partition::<BTreeMap<_, _>, _>(|(_, query)| *query <= number);
        self.remote_changes = later;
        earlier.into_keys().collect()
    }

    /// Drops the queries in flight, which a restarted clerk will never answer.
    pub(super) fn forget_queries(&mut self) {
        self.in_flight.clear();
        self.remote_changes.clear();
    }
}

impl UserChanges {
    pub(super) fn begin(
        &mut self,
        id: ConnectionId,
        number: u64,
        missing: BTreeSet<NodeId>,
        now: Instant,
    ) {
        self.changes.insert(id, Change { number, missing, until: now + CHANGE_MAX });
    }

    /// The nodes to notify, each with the number of a change.
    pub(super) fn unconfirmed(&self, now: Instant) -> impl Iterator<Item = (NodeId, u64)> {
        let open = self.changes.values().filter(move |change| change.until > now);
        open.flat_map(|change| change.missing.iter().map(|node| (*node, change.number)))
    }

    pub(super) fn confirm(&mut self, node: NodeId, number: u64) {
        let changes = self.changes.values_mut().filter(|change| change.number == number);
        changes.for_each(|change| _ = change.missing.remove(&node));
    }

    /// The clients whose changes are in force on all nodes.
    pub(super) fn in_force(&self, now: Instant) -> Vec<ConnectionId> {
        let holds = |change: &Change| change.missing.is_empty() || change.until <= now;
        self.changes.iter().filter(|(_, change)| holds(change)).map(|(id, _)| *id).collect()
    }

    pub(super) fn end(&mut self, id: ConnectionId) {
        self.changes.remove(&id);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }
}
