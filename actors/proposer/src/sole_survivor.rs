//! Recovery with one survivor. One of three voters is lost. The other two cannot reach each other,
//! but the replacement node reaches each in turn. It carries a *testimony*: one survivor's promise
//! and a summary of its votes.
//!
//! ```text
//!   n3.1, blank         n1                       n2, which was down
//!     | -- Testify ---> |   n3 is lost, n2 is silent: n1 promises a far higher ballot
//!     | <- Testimony -- |   and reports its votes
//!     |                 X
//!     | -- Testimony -----------------------> |  n2 has those votes and began no such ballot:
//!     |                                       |  its vote is a quorum until n3.1 replaces n3
//! ```
//!
//! This is Flexible Paxos (Howard, Malkhi and Spiegelman, 2016). With one of three voters
//! permanently lost, every phase 1 majority includes both survivors. So phase 2 needs only one of
//! them. The testimony is n1's phase 1 reply for every ballot of n2 above n1's promise. Any later
//! vote of n1 is in a ballot that n2 has also promised.
//!
//! This is safe for these reasons:
//! - n1 ignores n3 from then on, even after a restart or if the lost directory returns.
//! - n2 has begun no ballot above n1's promise before it receives the testimony. Such a ballot
//!   could count a vote of n3 together with a later vote of n1.
//! - A voter that testifies stops acting alone. If two voters testify to each other, only the one
//!   with the lower promise can continue.
//! - A voter ignores a testimony if either it or the author has fenced the other. A disk that was
//!   believed lost may be back, and each may have testified about a different node.
//!
//! The survivor proposes no new client commands until the replacement is a member or the other
//! voter replies. They would be stored on only one disk.

use quorate_acceptor::{Ballot, Message as ToAcceptor, Slot, VoterState};
use quorate_protocol::{
    Configuration, NodeId, Out,
    log::{Event, Testimony},
    planted_bugs::{Bug, is_planted},
};

use crate::{
    campaign::Campaign,
    core::{Phase, Proposer},
    outputs::Outbound,
};

/// The decoded testimony of another voter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SoleSurvivor {
    by: NodeId,
    lost: NodeId,
    known: VoterState,
}

impl SoleSurvivor {
    /// Whether the voters are exactly `me`, the author and the lost member.
    fn is_of(&self, configuration: &Configuration, me: NodeId) -> bool {
        configuration.voters.len() == 3 && configuration.voters == [me, self.by, self.lost].into()
    }

    /// Whether the campaign found every vote in the testimony, or a later vote for the same slot.
    fn is_held_by(&self, campaign: &Campaign) -> bool {
        let first = campaign.first().max(campaign.forgotten());
        let holds = |(from, through, ballot): &(Slot, Slot, Ballot)| {
            (first.max(*from).0..=through.0).all(|slot| campaign.has_vote(Slot(slot), *ballot))
        };
        (self.known.forgotten <= first && self.known.votes.iter().all(holds))
            || is_planted(Bug::TestimonyNotCompared)
    }
}

impl Proposer {
    /// Asks the local acceptor to testify, because one voter has lost its disk and the other is
    /// silent.
    pub(crate) fn on_testify(&mut self, lost: NodeId, out: &mut Out<Self>) {
        let me = self.config.me.node;
        let is_one_of_three = self.configuration_window().is_some_and(|(_, configuration, _)| {
            let voters = configuration.voters;
            voters.len() == 3 && voters.contains(&me) && voters.contains(&lost)
        });
        // A node that leads or has a leader needs no testimony.
        let is_isolated = match &self.phase {
            Phase::Following => self.retries.is_cut_off(),
            Phase::Campaigning(campaign) => campaign.promised_by(me) && campaign.is_unanswered(),
            Phase::Leading(lead) => lead.lacks_quorum(),
        };
        if is_isolated && self.ready() && is_one_of_three && lost != me {
            self.fenced.fence(lost);
            self.discard_testimony(out);
            let above = self.config.limits.rounds_left_free;
            out.send(Outbound::Acceptors(vec![me], ToAcceptor::Testify { lost, above }));
        }
    }

    pub(crate) fn on_testified(&mut self, lost: NodeId, known: &VoterState, out: &mut Out<Self>) {
        // Also discard any testimony received since the request. Votes cast under it may be missing
        // from this summary.
        self.discard_testimony(out);
        self.observe_ballot(known.promised, out);
        let (by, known) = (self.config.me.node, quorate_protocol::encode(known));
        out.send(Outbound::Log(Event::Testified(Testimony { by, lost, known })));
    }

    fn discard_testimony(&mut self, out: &mut Out<Self>) {
        if self.testimony.take().is_some() && !matches!(self.phase, Phase::Following) {
            self.step_down(out);
        }
    }

    /// Handles another voter's testimony.
    pub(crate) fn on_testimony(&mut self, testimony: &Testimony, out: &mut Out<Self>) {
        let known = match testimony.decode::<VoterState>() {
            Ok(known) => known,
            Err(error) => return out.alarm(error.to_string()),
        };
        let (by, lost) = (testimony.by, testimony.lost);
        let evidence = SoleSurvivor { by, lost, known };
        let me = self.config.me.node;
        let is_ours = self
            .configuration_window()
            .is_some_and(|(_, configuration, _)| evidence.is_of(&configuration, me));
        // A disk that was believed lost may be back.
        let is_over = evidence.known.fenced.holds(me) || self.fenced.holds(by);
        // The testimony's promise must exceed the highest ballot seen here. Otherwise the two nodes
        // have communicated since the testimony, or each has testified to the other.
        if self.ready() && is_ours && !is_over && evidence.known.promised > self.ballots.highest() {
            self.fenced.fence(lost);
            let promised = evidence.known.promised;
            self.testimony = Some(evidence);
            self.observe_ballot(promised, out);
            out.want_drained();
        }
    }

    /// Whether this node's vote alone is a quorum for the campaign's slots.
    pub(crate) fn goes_alone(&self, campaign: &Campaign) -> bool {
        let me = self.config.me.node;
        self.testimony.as_ref().is_some_and(|evidence| {
            evidence.is_of(campaign.configuration(), me) && evidence.is_held_by(campaign)
        })
    }
}
