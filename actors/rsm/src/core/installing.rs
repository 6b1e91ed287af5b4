//! Replaces the state with a snapshot, and settles the requests that it covers.

use quorate_protocol::{
    Out,
    planted_bugs::{Bug, is_planted},
};

use super::{Outbound, Ownership, Replica, RsmCore};
use crate::{
    machine::{Effects, Garbage, ReplicatedMachine},
    replica::Restored,
};

impl<M: ReplicatedMachine, A: Clone + PartialEq> RsmCore<M, A> {
    pub(super) fn on_install(&mut self, state: Restored<M>, out: &mut Out<Self>) {
        assert!(state.position.index.next() >= self.next(), "RSM-6: the state goes back");
        self.position = state.position.clone();
        self.time.learn(state.time_ms, !state.level.is_first(), out.now);
        let effects = &mut Effects::default();
        let restored = Replica::restore(state, self.limits.supports, effects);
        let former = std::mem::replace(&mut self.replica, restored);
        self.wall.learn(self.replica.wall_ms(), out.now);
        out.send(Outbound::Garbage(Garbage { what: Box::new(former), bytes: 0 }));
        if std::mem::take(&mut self.tracks_changes) {
            self.track_changes(true, out);
        }
        self.notify_watcher(out);
        // The snapshot may have completed these commands. Their clients retry and get the cached
        // replies.
        drop(self.deferred.release());
        let covered = self.replica.last_seq(self.node, self.own.in_flight().epoch());
        let has_open = self.own.in_flight().iter().any(|(id, _)| id.seq > covered);
        self.answer_installed(covered, out);
        self.send_outbox(effects, out);
        if has_open && !is_planted(Bug::BatchesOutliveASnapshot) {
            // The snapshot may cover entries in which these batches were chosen but skipped.
            // Nothing else would propose them again.
            self.begin_epoch(out);
        }
        self.answer_reads(false, out);
        out.want_drained();
    }

    /// Answers the local batches that the installed snapshot contains, using its sessions. They
    /// were applied once before the snapshot was taken (RSM-2). Proposing them again would have no
    /// effect, because their origin has advanced past them.
    fn answer_installed(&mut self, last_seq: u64, out: &mut Out<Self>) {
        let replica = &self.replica;
        // Each snapshot begins an epoch. A replica whose own proposals keep it behind would never find them in the newest.
        let before =
            self.own.last_applied_before(|id| id.seq <= replica.last_seq(id.node, id.life));
        let covered = self.own.take_through(last_seq.max(before));
        let once = self.offers.take_covered(replica.origins()).map(|own| (Ownership::Own, own));
        for (ownership, own) in covered.into_iter().chain(once) {
            let Ok(batch) = quorate_protocol::decode(&own.command) else { continue };
            let answers = own.waiters.into_iter().zip(replica.look_up(batch, ownership));
            Self::answer(self.deferred.sift::<M>(own.requests, answers), out);
        }
    }
}
