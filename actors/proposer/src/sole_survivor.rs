//! Going on alone: two voters are left of three, and cannot reach each other, but each has been reached.
//!
//! ```text
//!   n3.1, blank         n1                       n2, which was down
//!     | -- Testify ---> |   n3 is dead, n2 silent: I promise a ballot far above all that I know of,
//!     | <- Testimony -- |   and this is what I have voted for
//!     |                 X
//!     | -- Testimony -----------------------> |  I know all that, and have begun no such ballot
//!     |                                       |  my vote is enough, until n3.1 has the place of n3
//! ```
//!
//! This is Flexible Paxos (Howard, Malkhi and Spiegelman, 2016). Where one of three is dead for ever,
//! phase 1 needs both others: there is no majority without either. So phase 2 needs no more than one of
//! them. n1 has its part in phase 1 of every ballot of n2 above the one that it has promised: whatever
//! it votes for later is in a ballot that n2 has promised too.
//!
//! It holds because
//! - n1 ignores n3 from then on, also after a restart, and even if the lost directory returns;
//! - n2 has begun no ballot above the promised one before it hears of it: in such a one a vote of n3
//!   might be counted together with one that n1 has cast since;
//! - a voter that testifies no longer continues alone. Of two that have testified to each other, only the one with the
//!   lower promise can;
//! - a voter ignores a testimony if its author has fenced the voter, or the voter has fenced its author. A disk that
//!   was believed lost may be back, and each may have testified about another node.
//!
//! Until the newcomer is a member, or the other voter answers, nothing new is proposed for clients: it
//! would be on one disk.

use quorate_acceptor::{Ballot, Known, Message as ToAcceptor, Slot};
use quorate_protocol::{
    Configuration, NodeId, Out,
    log::{Event, Testimony},
    planted_bugs::{Bug, is_planted},
};

use crate::{
    campaign::Campaign,
    core::{Outbound, Phase, Proposer},
};

/// What another voter has testified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SoleSurvivor {
    by: NodeId,
    lost: NodeId,
    known: Known,
}

impl SoleSurvivor {
    /// Whether these are the two voters of three that are left, besides `me`.
    fn is_of(&self, configuration: &Configuration, me: NodeId) -> bool {
        configuration.voters.len() == 3 && configuration.voters == [me, self.by, self.lost].into()
    }

    /// Whether a campaign has brought up all that was testified: every vote, or one that came later.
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
    /// A voter has lost its disk, and the third one is silent: has our acceptor say what it knows.
    pub(crate) fn on_testify(&mut self, lost: NodeId, out: &mut Out<Self>) {
        let me = self.config.me.node;
        let is_one_of_three = self.configuration_window().is_some_and(|(_, configuration, _)| {
            let voters = configuration.voters;
            voters.len() == 3 && voters.contains(&me) && voters.contains(&lost)
        });
        // A node that leads or has a leader needs no testimony.
        let is_left = match &self.phase {
            Phase::Following => false,
            Phase::Campaigning(campaign) => campaign.promised_by(me) && campaign.is_unanswered(),
            Phase::Leading(lead) => lead.is_left && !lead.is_alone(),
        };
        if is_left && self.ready() && is_one_of_three && lost != me {
            self.fenced.fence(lost);
            self.rely_on_nobody(out);
            let above = self.config.limits.rounds_left_free;
            out.send(Outbound::Acceptors(vec![me], ToAcceptor::Testify { lost, above }));
        }
    }

    pub(crate) fn on_testified(&mut self, lost: NodeId, known: &Known, out: &mut Out<Self>) {
        // Also on what was heard since the acceptor was asked: its votes may not be among these.
        self.rely_on_nobody(out);
        self.heard_of(known.promised, out);
        let (by, known) = (self.config.me.node, quorate_protocol::encode(known));
        out.send(Outbound::Log(Event::Testified(Testimony { by, lost, known })));
    }

    fn rely_on_nobody(&mut self, out: &mut Out<Self>) {
        if self.testimony.take().is_some() && !matches!(self.phase, Phase::Following) {
            self.step_down(out);
        }
    }

    /// Another voter has testified.
    pub(crate) fn on_testimony(&mut self, testimony: &Testimony, out: &mut Out<Self>) {
        let known = match Known::of(testimony) {
            Ok(known) => known,
            Err(why) => return out.alarm(why),
        };
        let (by, lost) = (testimony.by, testimony.lost);
        let heard = SoleSurvivor { by, lost, known };
        let me = self.config.me.node;
        let is_ours = self
            .configuration_window()
            .is_some_and(|(_, configuration, _)| heard.is_of(&configuration, me));
        // A disk that was lost for a while may be back.
        let is_over = heard.known.fenced.holds(me) || self.fenced.holds(by);
        // Otherwise we have met since, or each of us has testified to the other.
        if self.ready() && is_ours && !is_over && heard.known.promised > self.highest {
            self.fenced.fence(lost);
            let promised = heard.known.promised;
            self.testimony = Some(heard);
            self.heard_of(promised, out);
            out.want_drained();
        }
    }

    /// Whether our own vote is enough, for the slots that a campaign is for.
    pub(crate) fn goes_alone(&self, campaign: &Campaign) -> bool {
        let me = self.config.me.node;
        self.testimony.as_ref().is_some_and(|heard| {
            heard.is_of(campaign.configuration(), me) && heard.is_held_by(campaign)
        })
    }
}
