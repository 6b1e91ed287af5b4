//! Decides when a connection may submit its commands (GATEWAY-10). The others wait in their sockets.
//!
//! Connections take *turns*. A turn begins at once if its [`Lane`] has room, and else waits in the lane's fair queue, where a
//! cheap turn overtakes dear ones. A lane has room while its window has, and while it holds less of the node's memory
//! than is still free. So a lane that is stuck never takes all (Choudhury and Hahne's dynamic thresholds).
//!
//! Each lane keeps at least one turn in flight. So the groups share their lanes, or the delay would grow with their number. Only
//! a group that does not answer gets lanes of its own.

mod window;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_protocol::GroupId;

use self::window::Window;
use crate::{ConnectionId, limits::OPERATIONS_MAX};

/// A turn ends at this cost, at the latest. An operation with more bytes is *large*.
const TURN_COST: u64 = 128 << 10;
/// The cost of an argument, beside its bytes.
const ITEM_COST: u64 = 64;
/// The cost of a script, whose work is unknown.
const SCRIPT_COST: u64 = TURN_COST / 4;
/// The cost of borrowing keys from other groups, which takes several entries in each log and holds locks meanwhile.
const LOAN_COST: u64 = RESERVE_COST / 2;
/// Beside its window, a lane has this much room for cheap turns. So a lock does not wait for a turn behind a bulk load.
const RESERVE_COST: u64 = 8 << 10;

/// What operations take while they are in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Demand {
    /// Their requests, and their expected replies.
    bytes: u64,
    /// Their expected work, as a number of bytes. It need only be roughly in proportion, since the window adapts.
    cost: u64,
}

impl Demand {
    /// The demand of one operation.
    pub(crate) fn new(bytes: usize, items: usize, scripts: usize) -> Demand {
        let cost = bytes as u64 + ITEM_COST * items as u64 + SCRIPT_COST * scripts as u64;
        Demand { bytes: bytes as u64, cost }
    }

    /// The demand of the same operation if its keys are in several groups.
    pub(crate) fn with_loans(self) -> Demand {
        Demand { cost: self.cost + LOAN_COST, ..self }
    }

    pub(crate) fn is_large(self) -> bool {
        self.bytes > TURN_COST
    }
}

/// The groups of a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    /// Work that may involve several groups, and all work of an unsharded store.
    Store,
    /// Work on any one group that answers.
    Pool,
    Group(GroupId),
}

/// Work that shares a bottleneck. A slow lane holds up no other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Lane {
    pub(crate) scope: Scope,
    pub(crate) is_read: bool,
    pub(crate) is_large: bool,
}

/// The answer to a connection's next operation.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Verdict {
    Admitted(Ticket),
    /// It must not ask again until [`Admission::next`] names it.
    Waits,
    /// The lane has answered nothing for a whole deadline. The operation gets an error, and is not executed.
    Refused,
}

/// The room of an admitted operation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket {
    lane: Lane,
    /// Its scope outside the pool.
    scope: Scope,
    demand: Demand,
    period: u64,
    admitted_at: Duration,
    /// Only the first of a turn measures the lane. The others also wait for their own connection.
    is_first: bool,
    is_in_reserve: bool,
}

/// What the connection whose requests are being read may do.
#[derive(Clone, Copy, Debug, Default)]
enum Turn {
    #[default]
    None,
    Granted(Lane),
    Refused(Scope),
    /// With its last ticket, and the cost that is left.
    Begun(Ticket, u64),
}

/// How an operation has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Answered,
    /// It may have missed its deadline.
    Unanswered,
    Rejected,
}

#[derive(Debug, Default)]
struct Queue {
    window: Window,
    /// The memory of its operations in flight.
    bytes: u64,
    /// The cost in flight that has found no room in the window.
    reserve_used: u64,
    /// By the virtual time at which their turns would end if all were served at once.
    waiting: BTreeSet<(u128, ConnectionId)>,
    /// The cost that each waiting connection would have been served so far, with 24 binary places.
    virtual_time: u128,
    /// When the first turn after the last answer began, here or in the pool.
    silent_since: Option<Duration>,
}

/// The memory that clients hold outside the admission, and the bound for what is admitted.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Room {
    pub(crate) bytes_max: u64,
    /// Whether large replies must wait until clients have read earlier ones.
    pub(crate) awaits_readers: bool,
}

/// The admission of a node, as a pure state machine.
#[derive(Debug, Default)]
pub(crate) struct Admission {
    lanes: BTreeMap<Lane, Queue>,
    /// The memory of all operations in flight.
    bytes: u64,
    refused: Vec<(ConnectionId, Scope)>,
    turn: Turn,
    room: Room,
    now: Duration,
    excused: Duration,
}

impl Admission {
    /// Sets the conditions of the following calls. `excused` is the total time in which any node was busy.
    pub(crate) fn update(&mut self, now: Duration, excused: Duration, room: Room) {
        (self.now, self.room) = (now, room);
        if std::mem::replace(&mut self.excused, excused) < excused {
            self.lanes.values_mut().for_each(|queue| queue.window.on_lag());
        }
    }

    /// The number of connections that wait for a turn.
    pub(crate) fn waiting(&self) -> usize {
        self.refused.len() + self.lanes.values().map(|queue| queue.waiting.len()).sum::<usize>()
    }

    /// Whether connections wait for memory, and not for earlier work.
    pub(crate) fn lacks_memory(&self) -> bool {
        self.lanes
            .iter()
            .any(|(lane, it)| !it.waiting.is_empty() && !it.has_memory(*lane, self.free()))
    }

    /// Decides on a connection's next operation. About `followers` like it have arrived behind it.
    pub(crate) fn admit(
        &mut self,
        id: ConnectionId,
        demand: Demand,
        followers: usize,
        lane: impl Fn() -> Lane,
    ) -> Verdict {
        let (mut ticket, left) = match self.turn {
            Turn::Begun(last, left) if demand.cost <= left => {
                (Ticket { is_first: false, ..last }, left)
            }
            Turn::Refused(scope) if lane().scope == scope => return Verdict::Refused,
            _ => {
                let all = demand.cost.saturating_mul(1 + followers as u64);
                let cost = all.min(TURN_COST).max(demand.cost);
                let Some(first) = self.begin_turn(id, lane(), cost) else { return Verdict::Waits };
                // The followers may be a little dearer. A pipeline that is cut in two takes twice the rounds.
                (first, (2 * cost - demand.cost).min(TURN_COST).max(cost))
            }
        };
        let bytes = demand.bytes.max(self.room.bytes_max / OPERATIONS_MAX as u64);
        self.bytes += bytes;
        let queue = self.queue(ticket.lane);
        queue.bytes += bytes;
        queue.reserve_used += if ticket.is_in_reserve { demand.cost } else { 0 };
        queue.virtual_time += u128::from((demand.cost << 24) / (queue.waiting.len() as u64 + 1));
        (ticket.demand, ticket.period) =
            (Demand { bytes, ..demand }, queue.window.begin(demand.cost));
        self.turn = Turn::Begun(ticket, left - demand.cost);
        Verdict::Admitted(ticket)
    }

    /// Ends the turn of a connection that has nothing more to submit now.
    pub(crate) fn end_turn(&mut self) {
        self.turn = Turn::None;
    }

    /// Returns the next waiting connection that can go on. It has the turn.
    pub(crate) fn next(&mut self) -> Option<ConnectionId> {
        let free = self.free();
        let refused = self.refused.pop().map(|(id, scope)| (id, Turn::Refused(scope)));
        let mut queues = self.lanes.iter_mut().filter(|(_, it)| !it.waiting.is_empty());
        let granted = |(lane, queue): (&Lane, &mut Queue)| {
            queue.window.on_time(self.now);
            let (_, id) = queue.has_room(*lane, free).then(|| queue.waiting.pop_first())??;
            Some((id, Turn::Granted(*lane)))
        };
        let (id, turn) = refused.or_else(|| queues.find_map(granted)).unzip();
        self.turn = turn.unwrap_or_default();
        id
    }

    /// Frees the room of an operation.
    pub(crate) fn release(&mut self, ticket: Ticket, ending: Ending) {
        let Ticket { lane, scope, demand, period, admitted_at, is_first, is_in_reserve } = ticket;
        let delay = (is_first && ending == Ending::Answered).then(|| self.now - admitted_at);
        self.bytes -= demand.bytes;
        let queue = self.queue(lane);
        queue.bytes -= demand.bytes;
        queue.reserve_used -= if is_in_reserve { demand.cost } else { 0 };
        let is_overdue = queue.window.end(demand.cost, period, delay);
        let own = self.lanes.entry(Lane { scope, ..lane }).or_default();
        let is_silent = own.silent_since.is_some_and(|since| since <= admitted_at);
        match ending {
            Ending::Answered => own.silent_since = None,
            // Otherwise each window of waiting commands would take another deadline to fail.
            Ending::Unanswered if is_overdue && is_silent => {
                let waiting = std::mem::take(&mut own.waiting).into_iter();
                self.refused.extend(waiting.map(|(_, id)| (id, scope)));
            }
            Ending::Unanswered | Ending::Rejected => {}
        }
    }

    /// The memory that no lane holds.
    fn free(&self) -> Room {
        Room { bytes_max: self.room.bytes_max.saturating_sub(self.bytes), ..self.room }
    }

    /// The lane in which work of the lane `own` waits: the pool, unless its group is silent.
    fn route(&self, own: Lane) -> Lane {
        let Scope::Group(_) = own.scope else { return own };
        let pool = Lane { scope: Scope::Pool, ..own };
        let since = self.lanes.get(&own).and_then(|queue| queue.silent_since);
        let is_silent = (since.zip(self.lanes.get(&pool)))
            .is_some_and(|(since, pool)| self.now >= since + pool.window.overdue_after());
        if is_silent { own } else { pool }
    }

    fn queue(&mut self, lane: Lane) -> &mut Queue {
        let queue = self.lanes.entry(lane).or_default();
        queue.window.on_time(self.now);
        queue
    }

    /// Returns the first ticket of a turn, still without a demand. Otherwise the connection waits.
    fn begin_turn(&mut self, id: ConnectionId, own: Lane, cost: u64) -> Option<Ticket> {
        let (lane, free, admitted_at) = (self.route(own), self.free(), self.now);
        // Its expected reply may have changed during the wait, or its group may have fallen silent.
        let is_granted = matches!(self.turn, Turn::Granted(granted) if granted == lane);
        let queue = self.queue(lane);
        let is_in_reserve =
            !is_granted && (!queue.waiting.is_empty() || !queue.has_room(lane, free));
        if is_in_reserve && queue.reserve_used + cost > RESERVE_COST {
            queue.waiting.insert((queue.virtual_time + u128::from(cost << 24), id));
            return None;
        }
        self.queue(own).silent_since.get_or_insert(admitted_at);
        let (scope, demand) = (own.scope, Demand::default());
        Some(Ticket { lane, scope, demand, period: 0, admitted_at, is_first: true, is_in_reserve })
    }
}

impl Queue {
    fn has_room(&self, lane: Lane, room: Room) -> bool {
        self.window.has_room() && self.has_memory(lane, room)
    }

    fn has_memory(&self, lane: Lane, room: Room) -> bool {
        // An empty lane always goes on, however large its operation is.
        self.bytes < room.bytes_max.max(1) && !(lane.is_large && room.awaits_readers)
    }
}

#[cfg(test)]
mod tests;
