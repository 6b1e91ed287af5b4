//! Membership changes (section 6). New members catch up first. The leader then enters the joint
//! configuration, and finally the new one.

use std::collections::BTreeSet;

use quorate_protocol::{Change, Configuration, NodeId, Out};

use crate::{
    leader::Leader,
    messages::{LogIndex, Payload},
    outputs::RaftCore,
    shared::Shared,
};

impl Leader {
    /// Handles a membership change request, which may be a duplicate.
    pub(crate) fn on_change(
        &mut self,
        shared: &mut Shared,
        wanted: &Change,
        out: &mut Out<impl RaftCore>,
    ) {
        let Ok(target) = shared.configuration().after(wanted) else { return };
        if !shared.configuration().is_joint() && self.target.as_ref() != Some(&target) {
            self.target = Some(target);
            self.advance_change(shared, out);
        }
    }

    /// Takes the next step of a change, once the step before is committed.
    pub(crate) fn advance_change(&mut self, shared: &mut Shared, out: &mut Out<impl RaftCore>) {
        let (newest, log_index) = shared.log.configuration();
        if log_index > shared.commit || !self.has_committed_in_term(shared) {
            return;
        }
        let next = match (newest.is_joint(), &self.target) {
            (true, _) => Configuration { outgoing: BTreeSet::new(), ..newest.clone() },
            (false, None) => return,
            (false, Some(target)) if newest == target => {
                self.target = None;
                return;
            }
            (false, Some(target)) => match self.step(shared, newest, target) {
                Some(next) => next,
                // The new members have not caught up yet.
                None => return,
            },
        };
        self.append(shared, vec![Payload::Configuration(next)], out);
        self.retarget(shared);
    }

    /// Returns the next configuration from `newest` towards `target`, or `None` if the change must
    /// wait.
    fn step(
        &self,
        shared: &Shared,
        newest: &Configuration,
        target: &Configuration,
    ) -> Option<Configuration> {
        let members = newest.members();
        if !target.voters.is_subset(&members) {
            let learners = newest.learners.iter().chain(target.voters.difference(&members));
            let (learners, lives) = (learners.copied().collect(), target.lives.clone());
            return Some(Configuration { learners, lives, ..newest.clone() });
        }
        let lag_max = shared.config.limits.newcomer_lag_max;
        let lags = |node: &NodeId| {
            let match_index = self.match_of(shared.me(), *node).unwrap_or_default();
            match_index.0 + lag_max < shared.log.last().0 || match_index == LogIndex(0)
        };
        if target.voters.difference(&newest.voters).any(lags) {
            return None;
        }
        // A change of only addresses or expected nodes needs no joint configuration.
        let is_same = target.voters == newest.voters;
        let outgoing = if is_same { BTreeSet::new() } else { newest.voters.clone() };
        Some(Configuration { outgoing, ..target.clone() })
    }

    /// Panics unless `next` may follow the newest configuration.
    pub(crate) fn check_change(&self, shared: &Shared, next: &Configuration) {
        let (newest, log_index) = shared.log.configuration();
        assert!(
            log_index <= shared.commit && self.has_committed_in_term(shared),
            "RAFT-13: {next} is appended while only {} is committed",
            shared.commit
        );
        assert!(
            next.voters == newest.voters || (!newest.is_joint() && next.outgoing == newest.voters),
            "RAFT-13: a majority of {next} may miss a majority of {newest}"
        );
    }

    /// Whether a committed configuration excludes this peer from the voters. The leader must then
    /// step down (section 6).
    pub(crate) fn is_removed(&self, shared: &Shared) -> bool {
        let (configuration, log_index) = shared.log.configuration();
        log_index <= shared.commit && !configuration.votes(shared.me())
    }
}
