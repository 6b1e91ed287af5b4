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
    time::Duration,
};

use bytes::Bytes;
use quorate_clerk::Outcome;
use quorate_kvserver::{KvError, Op, RedisCall, Reply, Value, users::Users};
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
/// The interval for resending a change to nodes that have not confirmed it.
pub(super) const RESEND_EVERY: Duration = Duration::from_millis(200);
/// How long the copy is kept fresh after the last client request.
const KEEP_FRESH_FOR: Duration = Duration::from_secs(2);

/// The time of a query by the monotonic clock and by the wall clock. The wall clock also advances
/// while the machine is suspended.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    now_us: u64,
    clock_us: u64,
}

impl Moment {
    pub(super) fn of(node: &NodeInfo) -> Moment {
        Moment { now_us: node.now_us, clock_us: node.clock_us }
    }
}

/// The refresh state of the copy.
#[derive(Default)]
pub(super) struct RefreshState {
    /// The ids of the last query sent and the last query answered.
    asked: u64,
    answered: u64,
    /// The number of overdue queries. Each one moves the next query to another group.
    turn: u64,
    /// The send time of each query in flight.
    under_way: BTreeMap<u64, Moment>,
    /// The send time of the newest answered query.
    fetched_at: Option<Moment>,
    /// The time of the last client request.
    used: Option<Instant>,
    /// Changes made at other nodes, each with the id of the query that will fetch it.
    remote_changes: BTreeMap<(NodeId, u64), u64>,
}

/// A query that was answered, with its send time if that is still known.
pub(super) struct Query(Option<Moment>);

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
pub(super) fn parse_users(outcome: Outcome) -> Option<Users> {
    match outcome {
        Outcome::Done(Reply::Redis(Value::Array(lines))) => {
            let line = |line| if let Value::Bulk(line) = line { line } else { Bytes::new() };
            let users = Users::from_lines(lines.into_iter().map(line));
            users.inspect_err(|error| tracing::error!(%error, "the users cannot be read")).ok()
        }
        // The cluster still has nodes whose version does not support users.
        Outcome::Done(Reply::Error(KvError::FeatureLevel { .. })) => Some(Users::default()),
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

    /// Returns a new query to submit, with its id.
    pub(super) fn ask(&mut self, now: Moment, node: &NodeInfo) -> (u64, Op) {
        self.asked += 1;
        self.under_way.insert(self.asked, now);
        let args = ["acl", "list"].map(Bytes::from).into();
        let slots = match node.is_sharded() {
            true => {
                vec![node.topology.slot_of_users(self.turn).map_or((0, 0), |slot| (slot, slot))]
            }
            false => vec![],
        };
        let call = RedisCall { args, is_read: true, slots, ..RedisCall::default() };
        (self.asked, Op::Redis(call))
    }

    /// Returns the id of the last query in flight. If that query is overdue, returns `None` and
    /// directs the next query to another group.
    pub(super) fn reuse_query(&mut self, now: Moment) -> Option<u64> {
        let (number, asked) = self.under_way.last_key_value()?;
        let is_young =
            Duration::from_micros(now.now_us.saturating_sub(asked.now_us)) < LOOK_EVERY / 2;
        self.turn += u64::from(!is_young);
        is_young.then_some(*number)
    }

    /// Ends a query. Returns `None` if a later one was answered first.
    pub(super) fn on_answer(&mut self, number: u64) -> Option<Query> {
        let asked = self.under_way.remove(&number);
        if number < self.answered {
            return None;
        }
        self.answered = number;
        Some(Query(asked))
    }

    pub(super) fn on_fetched(&mut self, query: Query) {
        self.fetched_at = query.0;
    }

    pub(super) fn on_failed(&mut self) {
        self.turn += 1;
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
        self.under_way.clear();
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
