//! Checks the state of a peer after each step, and what the step has changed.

use quorate_protocol::{
    NodeId, Out,
    planted_bugs::{Bug, is_planted},
};

use crate::{
    messages::{LogIndex, Term},
    outputs::RaftCore,
    shared::Shared,
};

/// A summary of the state that the journal must hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Persistent {
    term: Term,
    voted_for: Option<NodeId>,
    base: LogIndex,
    last: LogIndex,
    last_term: Term,
}

/// The state of a peer before a step.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StepStart {
    persistent: Persistent,
    commit: LogIndex,
    leads: bool,
    records: usize,
}

impl StepStart {
    pub(crate) fn of(shared: &Shared, leads: bool, out: &Out<impl RaftCore>) -> Self {
        let Shared { term, voted_for, commit, ref log, .. } = *shared;
        let (base, last, last_term) = (log.base_place(), log.last(), log.last_term());
        let persistent = Persistent { term, voted_for, base, last, last_term };
        StepStart { persistent, commit, leads, records: out.records.len() }
    }

    /// Checks the step that began with this state.
    pub(crate) fn check(self, shared: &Shared, leads: bool, out: &Out<impl RaftCore>) {
        let end = StepStart::of(shared, leads, out);
        let (old, new) = (self.persistent, end.persistent);
        let keeps_vote = old.voted_for.is_none() || new.voted_for == old.voted_for;
        assert!(
            new.term > old.term || (new.term == old.term && keeps_vote),
            "RAFT-1: {new:?} follows {old:?}"
        );
        assert!(
            end.commit >= self.commit && new.base >= old.base,
            "RAFT-3: {end:?} follows {self:?}"
        );
        if self.leads && new.term == old.term {
            assert!(
                new.last >= old.last,
                "RAFT-4: a leader's log shrinks from {} to {}",
                old.last,
                new.last
            );
        }
        let may_skip_record = is_planted(Bug::VoteNotRecorded) || is_planted(Bug::MatchedCutOff);
        assert!(
            new == old || end.records > self.records || may_skip_record,
            "RAFT-11: {new:?} follows {old:?} without a record"
        );
    }
}

impl Shared {
    pub(crate) fn invariants(&self) {
        let Shared { term, durable_term, log, commit, next, alone, .. } = self;
        assert!(durable_term <= term, "RAFT-1: {durable_term} is durable in {term}");
        assert!(log.last_term() <= *term, "RAFT-2: an entry of {} in {term}", log.last_term());
        assert!(
            log.base_place() <= *commit && *commit <= log.last(),
            "RAFT-3: base {}, commit {commit}, last {}",
            log.base_place(),
            log.last()
        );
        log.invariants();
        // An rsm that needs compacted commands waits for a snapshot.
        if let Some(next) = next.filter(|next| *next > log.base().index) {
            assert!(next > log.index_at(*commit), "RAFT-7: {next} is committed, but not delivered");
        }
        assert!(
            alone.is_empty() || (alone.len() == 3 && alone.contains(&self.me())),
            "RAFT-10: the peer decides alone among {alone:?}"
        );
    }
}
