//! Decides when a connection may submit its commands (GATEWAY-10). The others wait in their sockets.
//!
//! Connections take *turns*. A turn begins at once if its [`Lane`] has room, and else waits in the lane's fair queue, where a
//! cheap turn overtakes dear ones. A lane has room while its window has, and while it holds less of the node's memory and
//! operations than is still free. So a lane that is stuck never takes all (Choudhury and Hahne's dynamic thresholds).
//!
//! Each lane keeps at least one turn in flight. So the groups share their lanes, or the delay would grow with their number. Only
//! a group that does not answer gets lanes of its own.

mod window;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::{AddAssign, SubAssign},
    time::Duration,
};

use quorate_protocol::GroupId;

use self::window::Window;
use crate::ConnectionId;

/// The operations that all lanes may have in flight. The last turn may add some.
pub const OPERATIONS_MAX: usize = 8192;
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
/// A lane that has been idle for this long is forgotten. Its group may have moved, or be gone.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// What operations take while they are in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Demand {
    operations: u64,
    /// Their requests, and their expected replies.
    bytes: u64,
    /// Their expected work, as a number of bytes. It need only be roughly in proportion, since the window adapts.
    cost: u64,
}

impl Demand {
    /// The demand of one operation.
    pub(crate) fn new(bytes: usize, items: usize, scripts: usize) -> Demand {
        let cost = bytes as u64 + ITEM_COST * items as u64 + SCRIPT_COST * scripts as u64;
        Demand { operations: 1, bytes: bytes as u64, cost }
    }

    /// The demand of the same operation if its keys are in several groups.
    pub(crate) fn with_loans(self) -> Demand {
        Demand { cost: self.cost + LOAN_COST, ..self }
    }

    pub(crate) fn is_large(self) -> bool {
        self.bytes > TURN_COST
    }
}

impl AddAssign for Demand {
    fn add_assign(&mut self, other: Demand) {
        self.operations += other.operations;
        self.bytes += other.bytes;
        self.cost += other.cost;
    }
}

impl SubAssign for Demand {
    fn sub_assign(&mut self, other: Demand) {
        self.operations -= other.operations;
        self.bytes -= other.bytes;
        self.cost -= other.cost;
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

/// The answer to a connection that has waited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Granted(Lane),
    /// The lane has answered nothing for a whole deadline. The commands get an error, and are not executed.
    Refused(Lane),
}

impl Verdict {
    /// Whether it holds for an operation that now belongs to this lane. Its expected reply may have changed during the wait,
    /// or its group may have fallen silent.
    fn suits(self, now: Lane) -> bool {
        let Verdict::Granted(lane) = self else { return true };
        lane.is_large == now.is_large
            && !matches!((lane.scope, now.scope), (Scope::Pool, Scope::Group(_)))
    }
}

/// A connection's state in the admission.
#[derive(Debug, Default)]
pub(crate) struct Place {
    /// Since when it waits for a turn.
    waits_since: Option<Duration>,
    verdict: Option<Verdict>,
}

impl Place {
    pub(crate) fn is_waiting(&self) -> bool {
        self.waits_since.is_some()
    }

    /// Ends the wait, and returns how long it took.
    pub(crate) fn decide(&mut self, verdict: Verdict, now: Duration) -> Duration {
        self.verdict = Some(verdict);
        self.waits_since.take().map_or(Duration::ZERO, |since| now.saturating_sub(since))
    }
}

/// An admitted operation's share of its turn.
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

/// How an operation has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Answered,
    /// It may have missed its deadline.
    Unanswered,
    Rejected,
}

#[derive(Debug)]
struct Queue {
    window: Window,
    in_flight: Demand,
    /// The cost in flight that is not in the window.
    reserve_used: u64,
    /// By the virtual time at which their turns would end if all were served at once, and then by arrival.
    waiting: BTreeSet<(u128, u64, ConnectionId)>,
    /// The cost that each waiting connection would have been served so far, with 32 binary places.
    virtual_time: u128,
    used_at: Duration,
    /// When the first turn after the last answer began, here or in the pool.
    silent_since: Option<Duration>,
}

/// The memory that clients hold outside the admission, and the bound for what is admitted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Room {
    pub(crate) bytes_max: u64,
    /// Whether large replies must wait until clients have read earlier ones.
    pub(crate) awaits_readers: bool,
}

/// The admission of a node, as a pure state machine.
#[derive(Debug)]
pub(crate) struct Admission {
    lanes: BTreeMap<Lane, Queue>,
    in_flight: Demand,
    arrivals: u64,
    refused: Vec<(ConnectionId, Lane)>,
    room: Room,
    now: Duration,
    excused: Duration,
    /// The time without that in which a node was busy. Work that waits for a long command is not overdue.
    patient_time: Duration,
}

impl Default for Admission {
    fn default() -> Admission {
        let (lanes, in_flight, refused, now) = Default::default();
        let room = Room { bytes_max: u64::MAX, awaits_readers: false };
        Admission {
            lanes,
            in_flight,
            arrivals: 0,
            refused,
            room,
            now,
            excused: now,
            patient_time: now,
        }
    }
}

impl Admission {
    /// Sets the conditions of the following calls. `excused` is the total time in which any node was busy.
    pub(crate) fn update(&mut self, now: Duration, excused: Duration, room: Room) {
        (self.now, self.room) = (now, room);
        if std::mem::replace(&mut self.excused, excused) < excused {
            self.lanes.values_mut().for_each(|queue| queue.window.on_lag());
        }
        self.patient_time = self.patient_time.max(now.saturating_sub(excused));
    }

    /// The number of connections that wait for a turn.
    pub(crate) fn waiting(&self) -> usize {
        self.refused.len() + self.lanes.values().map(|queue| queue.waiting.len()).sum::<usize>()
    }

    /// Whether connections wait for memory, and not for earlier work.
    pub(crate) fn lacks_memory(&self) -> bool {
        let (_, room) = self.free();
        self.lanes.iter().any(|(lane, it)| !it.waiting.is_empty() && !it.has_memory(*lane, room))
    }

    /// Returns the turn of a connection, which has not begun yet.
    pub(crate) fn turn<'a>(&'a mut self, id: ConnectionId, place: &'a mut Place) -> Turn<'a> {
        let (scope, used) = (Scope::Store, Demand::default());
        Turn { admission: self, id, place, verdict: None, scope, cost_max: 0, used, is_over: false }
    }

    /// Returns the next waiting connection that can go on. It must take its turn before the next call.
    pub(crate) fn next(&mut self) -> Option<(ConnectionId, Verdict)> {
        if let Some((id, lane)) = self.refused.pop() {
            return Some((id, Verdict::Refused(lane)));
        }
        let (clocks, free) = (self.clocks(), self.free());
        self.lanes.iter_mut().filter(|(_, it)| !it.waiting.is_empty()).find_map(|(lane, queue)| {
            queue.window.on_time(clocks(*lane));
            let first = queue.has_room(*lane, free).then(|| queue.waiting.pop_first());
            Some((first??.2, Verdict::Granted(*lane)))
        })
    }

    /// Frees the room of an operation.
    pub(crate) fn release(&mut self, ticket: Ticket, ending: Ending) {
        let Ticket { lane, scope, demand, period, admitted_at, is_first, is_in_reserve } = ticket;
        let delay = (is_first && ending == Ending::Answered).then(|| self.now - admitted_at);
        self.in_flight -= demand;
        let mut queue = self.queue(lane);
        queue.in_flight -= demand;
        let reserved = if is_in_reserve { demand.cost } else { 0 };
        queue.reserve_used -= reserved;
        let is_overdue = queue.window.end(demand.cost - reserved, period, delay);
        let own = Lane { scope, ..lane };
        if own != lane {
            queue = self.queue(own);
        }
        let is_silent = queue.silent_since.is_some_and(|since| since <= admitted_at);
        match ending {
            Ending::Answered => queue.silent_since = None,
            // Otherwise each window of waiting commands would take another deadline to fail.
            Ending::Unanswered if is_overdue && is_silent => {
                let waiting = std::mem::take(&mut queue.waiting).into_iter();
                self.refused.extend(waiting.map(|(.., id)| (id, own)));
            }
            Ending::Unanswered | Ending::Rejected => {}
        }
    }

    /// Forgets the lanes that have long been idle. Call it periodically.
    pub(crate) fn forget_idle(&mut self) {
        self.lanes.retain(|_, queue| {
            queue.in_flight.operations > 0
                || !queue.waiting.is_empty()
                || self.now < queue.used_at + IDLE_MAX
        });
    }

    /// The operations and the memory that no lane holds.
    fn free(&self) -> (u64, Room) {
        let bytes_max = self.room.bytes_max.saturating_sub(self.in_flight.bytes);
        let operations = (OPERATIONS_MAX as u64).saturating_sub(self.in_flight.operations);
        (operations, Room { bytes_max, ..self.room })
    }

    /// The time of each lane's window. That of the pool never stops, so a long command holds up no other group.
    fn clocks(&self) -> impl Fn(Lane) -> Duration + use<> {
        let Admission { now, patient_time, .. } = *self;
        move |lane| if lane.scope == Scope::Pool { now } else { patient_time }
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
        let time = self.clocks()(lane);
        let queue = self.lanes.entry(lane).or_insert_with(|| Queue {
            window: Window::new(time),
            in_flight: Demand::default(),
            reserve_used: 0,
            waiting: BTreeSet::new(),
            virtual_time: 0,
            used_at: self.now,
            silent_since: None,
        });
        queue.used_at = self.now;
        queue.window.on_time(time);
        queue
    }

    /// Returns whether a turn may begin at once. Otherwise the connection waits.
    fn request(&mut self, id: ConnectionId, lane: Lane, cost: u64) -> bool {
        self.arrivals += 1;
        let (free, arrival) = (self.free(), self.arrivals);
        let queue = self.queue(lane);
        let may_begin = queue.waiting.is_empty() && queue.has_room(lane, free)
            || queue.reserve_used + cost <= RESERVE_COST;
        if !may_begin {
            queue.waiting.insert((queue.virtual_time + (u128::from(cost) << 32), arrival, id));
        }
        may_begin
    }
}

impl Queue {
    fn has_room(&self, lane: Lane, (operations, room): (u64, Room)) -> bool {
        self.in_flight.operations < operations.max(1)
            && self.window.has_room()
            && self.has_memory(lane, room)
    }

    fn has_memory(&self, lane: Lane, room: Room) -> bool {
        // An empty lane always goes on, however large its operation is.
        self.in_flight.bytes < room.bytes_max.max(1) && !(lane.is_large && room.awaits_readers)
    }
}

/// The operations that a connection submits together.
pub(crate) struct Turn<'a> {
    admission: &'a mut Admission,
    id: ConnectionId,
    place: &'a mut Place,
    /// `None` until it has begun.
    verdict: Option<Verdict>,
    /// The scope of its first operation.
    scope: Scope,
    /// The cost for which it has queued.
    cost_max: u64,
    used: Demand,
    is_over: bool,
}

impl Turn<'_> {
    /// Whether the connection's next operation may join the turn. About `followers` like it have arrived behind it.
    pub(crate) fn takes(
        &mut self,
        demand: Demand,
        followers: usize,
        lane: impl FnOnce() -> Lane,
    ) -> bool {
        match self.verdict {
            None if self.place.is_waiting() => return false,
            None => {
                let all = demand.cost.saturating_mul(1 + followers as u64);
                let (own, cost) = (lane(), all.min(TURN_COST).max(demand.cost));
                self.cost_max = cost;
                let lane = self.admission.route(own);
                let verdict = self.place.verdict.filter(|it| it.suits(lane));
                if verdict.is_none() && !self.admission.request(self.id, lane, cost) {
                    self.place.waits_since = Some(self.admission.now);
                    return false;
                }
                (self.verdict, self.scope) = (verdict.or(Some(Verdict::Granted(lane))), own.scope);
            }
            Some(Verdict::Granted(_)) => {
                self.is_over = self.used.cost + demand.cost > self.cost_max
            }
            Some(Verdict::Refused(refused)) => self.is_over = lane().scope != refused.scope,
        }
        if !self.is_over {
            self.used += demand;
        }
        !self.is_over
    }

    /// Whether the connection has more to submit than the turn took.
    pub(crate) fn is_over(&self) -> bool {
        self.is_over
    }

    /// Whether its operations must get an error instead.
    pub(crate) fn is_refused(&self) -> bool {
        matches!(self.verdict, Some(Verdict::Refused(_)))
    }

    /// Ends the turn, whose work has become `count` operations. Returns a ticket for each.
    pub(crate) fn end(self, count: usize) -> impl Iterator<Item = Ticket> + use<> {
        let has_waited = self.place.verdict.take().is_some();
        let first = match self.verdict {
            Some(Verdict::Granted(lane)) if count > 0 => {
                Some(self.charge(lane, count as u64, has_waited))
            }
            _ => None,
        };
        let others = first.map(|first| Ticket { is_first: false, ..first });
        first.into_iter().chain(others.into_iter().cycle()).take(count)
    }

    fn charge(self, lane: Lane, count: u64, has_waited: bool) -> Ticket {
        let Turn { admission, scope, used, .. } = self;
        let each = Demand { operations: 1, bytes: used.bytes / count, cost: used.cost / count };
        let all = Demand { operations: count, bytes: each.bytes * count, cost: each.cost * count };
        admission.in_flight += all;
        let admitted_at = admission.now;
        admission.queue(Lane { scope, ..lane }).silent_since.get_or_insert(admitted_at);
        let queue = admission.queue(lane);
        queue.in_flight += all;
        queue.virtual_time += (u128::from(all.cost) << 32) / (queue.waiting.len() as u128 + 1);
        let is_in_window = has_waited || queue.waiting.is_empty() && queue.window.has_room();
        let is_in_reserve = !is_in_window;
        let reserved = if is_in_reserve { all.cost } else { 0 };
        queue.reserve_used += reserved;
        let period = queue.window.begin(all.cost - reserved);
        Ticket { lane, scope, demand: each, period, admitted_at, is_first: true, is_in_reserve }
    }
}

#[cfg(test)]
mod tests;
