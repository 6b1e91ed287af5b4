//! Applies the rules of [`crate::order`] to the pending operations.

use std::{collections::BTreeSet, time::Duration};

use quorate_kvserver::Op;
use quorate_protocol::{
    GroupId,
    planted_bugs::{Bug, is_planted},
};
use quorate_shardmaster::ShardId;

use super::{AGE_MAX, Operations, Pending};
use crate::{
    messages::Stream,
    order::{Place, Predecessor},
    routes::Routes,
    spanning::shards_of,
};

/// The minimum number of parked operations to resend when their stream advances. Each completed
/// operation allows two more. Resends are limited because they may all arrive too early again.
const RELEASED_MIN: usize = 32;

/// The group whose chain an operation joins, which is the group that has all its keys. `shard` is
/// the shard of the first key.
pub(super) fn chain_of(op: &Op, shard: ShardId, routes: &Routes) -> Option<GroupId> {
    let (group, shards) = (routes.group(shard)?, routes.shards()?);
    if shards == 1 {
        // With one shard, the per-shard order already covers all writes.
        return op.is_read().then_some(group);
    }
    let is_within = || {
        op.slots().next().is_none()
            && shards_of(op, shards).all(|shard| routes.group(shard) == Some(group))
    };
    let is_chained = op.key().is_some() || is_within();
    (is_chained && !is_planted(Bug::ShardsOvertakeEachOther)).then_some(group)
}

impl<U: Clone + PartialEq> Operations<U> {
    /// The open operation that must take effect before this one.
    pub(super) fn predecessor(&self, serial: u64) -> Predecessor {
        let pending = &self.pending[&serial];
        match pending.place {
            // A read that was redirected concerns another group now.
            Place::Read(_, before) => before
                .filter(|before| {
                    self.pending.get(before).is_some_and(|p| !p.attempts.has_detours())
                })
                .filter(|_| !is_planted(Bug::ReadsOvertakeEachOther))
                .map_or(Predecessor::None, Predecessor::One),
            _ if !self.config.sessions || is_planted(Bug::PipelineReversed) => Predecessor::None,
            place => {
                let in_shard = self.session.predecessor(pending.scope, serial);
                self.order.before_write((pending.stream, serial), (place, pending.shard), in_shard)
            }
        }
    }

    /// Whether an operation must be parked, because sending it now is useless or impossible.
    pub(super) fn must_wait(&self, stream: Stream, predecessor: Predecessor) -> bool {
        match predecessor {
            Predecessor::None => false,
            Predecessor::One(serial) => self.order.is_parked((stream, serial)),
            Predecessor::Unnamed => true,
        }
    }

    /// Stops sending an operation until its stream advances.
    pub(super) fn park(&mut self, serial: u64) {
        if let Some(pending) = self.pending.get_mut(&serial) {
            pending.retry_at = Duration::MAX;
            self.order.park((pending.stream, serial));
        }
    }

    /// Returns the parked operations to send now. If a server has answered an operation of a
    /// stream, the time limits of the stream's waiting operations restart.
    pub(super) fn release(&mut self, now: Duration) -> Vec<u64> {
        let (mut released, limit) = (vec![], self.limit());
        for (stream, advance) in self.order.take_advances() {
            let mut room = RELEASED_MIN + 2 * advance.ended;
            let waiting = self.order.parked(stream).chain(self.order.chained(stream));
            for serial in waiting.filter(|_| advance.is_served) {
                if let Some(pending) = self.pending.get_mut(&serial) {
                    pending.limit = (now - pending.since + limit).min(AGE_MAX);
                }
            }
            for serial in self.order.parked(stream).collect::<Vec<u64>>() {
                let predecessor = self.predecessor(serial);
                if predecessor == Predecessor::None
                    || room > 0 && !self.must_wait(stream, predecessor)
                {
                    room = room.saturating_sub(1);
                    self.order.unpark((stream, serial));
                    released.push(serial);
                }
            }
        }
        released
    }

    /// Updates the chains after these operations found that their shards have moved. Returns the
    /// streams that must first wait for attempts in flight. Until those end, a chain spans groups
    /// and advances by one write per round trip.
    pub(super) fn follow_moves(&mut self, serials: &[u64], routes: &Routes) -> BTreeSet<Stream> {
        let moved = |serial: &u64| {
            let Pending { stream, shard, place, .. } = **self.pending.get(serial)?;
            matches!(place, Place::Write(chain) if routes.group(shard) != Some(chain))
                .then_some(stream)
        };
        let mut streams: BTreeSet<Stream> = serials.iter().filter_map(moved).collect();
        streams.retain(|stream| self.rechain(*stream, routes));
        streams
    }

    /// Rebuilds a stream's chains of writes from the current groups of their shards. Writes up to
    /// the last attempt in doubt keep their chains, because that attempt may rely on them. Returns
    /// whether more writes can be rechained once the pending answers arrive.
    fn rechain(&mut self, stream: Stream, routes: &Routes) -> bool {
        let mut serials: Vec<u64> = self.order.chained(stream).collect();
        serials.sort_unstable();
        let doubt = serials.iter().rposition(|serial| self.pending[serial].attempts.is_in_doubt());
        let mut has_changed = false;
        for &serial in &serials[doubt.map_or(0, |at| at + 1)..] {
            let Some(pending) = self.pending.get_mut(&serial) else { continue };
            let group = chain_of(&pending.op, pending.shard, routes);
            if !matches!(pending.place, Place::Write(chain) if group == Some(chain)) {
                self.order.close((stream, serial), pending.place);
                pending.place = self.order.open((stream, serial), group, false);
                has_changed = true;
            }
        }
        if has_changed {
            // A parked write may have lost its predecessor.
            self.order.on_ended(stream, false);
        }
        // An attempt that timed out stays in doubt, so waiting for answers would not help.
        doubt.is_some_and(|at| at > 0 && !self.pending[&serials[at]].attempts.is_earlier_in_doubt())
    }
}
