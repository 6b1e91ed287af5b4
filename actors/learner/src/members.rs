//! Derives the configurations from the chosen values, in order.

use std::collections::BTreeSet;

use quorate_acceptor::{Membership, Message as ToAcceptor, Slot, pending_until};
use quorate_protocol::{
    Configuration, NodeId, Out,
    log::{Event, Index, Position},
};

use crate::{
    config::Mode,
    core::{Learner, Outbound},
    known_members::Members,
    messages::Notice,
};

impl Learner {
    /// Marks the initial members as the founders, even if their generations are not 0. That can
    /// happen in a group that is created in a running cluster.
    pub fn of_founder(mut self) -> Self {
        self.members.formed = self.mode == Mode::Log;
        self.members.begin();
        self
    }

    /// Returns the first slot not yet checked for a configuration entry.
    pub fn known(&self) -> Slot {
        match (&self.members.membership, self.mode) {
            (Some(membership), _) => membership.known(),
            (None, Mode::Log) => Slot(1),
            (None, Mode::Instances) => self.below(),
        }
    }

    /// Returns `known` as reported to the local proposer. It advances only after the local acceptor
    /// has recovered, since a leader must not continue with a superseded configuration.
    pub(crate) fn known_to_proposer(&self) -> Slot {
        match (self.mode, self.recalled) {
            (Mode::Log, false) => Slot(1),
            _ => self.known(),
        }
    }

    /// Returns the latest position whose configuration is known.
    pub fn members(&self) -> Option<Position> {
        self.members.membership.as_ref().map(Membership::newest)
    }

    /// Returns the first slot to fetch. Its value may be needed only to derive the configurations.
    pub(crate) fn reach(&self) -> Slot {
        // Forgotten slots need no fetch: this node's checkpoint covers them and their
        // configuration.
        match self.known() < self.forgotten() {
            true => self.below(),
            false => self.below().min(self.known()),
        }
    }

    /// Whether something must be fetched.
    pub(crate) fn lacks(&self) -> bool {
        self.is_newcomer() || self.reach() < self.end()
    }

    /// Returns the exclusive end of the slots to fetch. They include all gaps below a chosen slot,
    /// because a failed leader never announces those, and they block delivery.
    pub(crate) fn end(&self) -> Slot {
        let last = match self.mode {
            Mode::Log => self.chosen().last_key_value().map(|(slot, _)| slot.next()),
            Mode::Instances => None,
        };
        self.chosen_below().max(last.unwrap_or_default())
    }

    /// Returns the slot below which all slots are chosen, even if their values are unknown here.
    pub(crate) fn chosen_below(&self) -> Slot {
        self.claimed.0.max(self.below())
    }

    /// Whether this node joined later and has not yet learned the log up to where it becomes a
    /// voter. It must fetch the earlier slots, since its acceptor ignores them.
    pub(crate) fn is_newcomer(&self) -> bool {
        let Some(membership) = &self.members.membership else {
            return self.mode == Mode::Log && self.forgotten() <= Slot(1) && self.recalled;
        };
        if self.me.generation() == 0 || self.known() < self.forgotten() {
            return false;
        }
        let newest = membership.newest().configuration;
        let given = newest.lives.get(&self.me.machine()).map_or(0, |generation| generation.number);
        given < self.me.generation()
            || newest.learners.contains(&self.me)
            || (newest.is_joint() && !newest.outgoing.contains(&self.me))
    }

    /// Records that this node's state is durable through `saved`.
    pub(crate) fn on_saved(&mut self, saved: Position, out: &mut Out<Self>) {
        if self.mode == Mode::Log && !saved.configuration.voters.is_empty() {
            if self.is_voter(&saved) {
                out.send(Outbound::Acceptor(ToAcceptor::Intact));
            }
            self.members.saved = Some(saved);
            self.learn_members(out);
            self.report_configuration(out);
            self.want_saved(out);
        }
    }

    /// Returns the first slot that this node's checkpoint does not cover.
    pub(crate) fn saved(&self) -> Slot {
        self.members.saved.as_ref().map_or(Slot(0), |saved| Slot(saved.index.0 + 1))
    }

    /// Whether this node joined later and is a voter for the slots after `position`.
    fn is_voter(&self, position: &Position) -> bool {
        let Configuration { voters, outgoing, .. } = &position.configuration;
        let ruling = if outgoing.is_empty() { voters } else { outgoing };
        self.me.generation() > 0 && ruling.contains(&self.me)
    }

    /// Asks the rsm for a checkpoint if a membership change waits for one. A new voter needs it
    /// before it votes (ACCEPTOR-5), and a removed voter before it leaves (LEARNER-7).
    pub(crate) fn want_saved(&self, out: &mut Out<Self>) {
        let Some(newest) = self.members() else { return };
        let is_saved = self.members.saved.as_ref().is_some_and(|saved| self.is_voter(saved));
        let is_leaving = self.leaving(&newest.configuration).is_some();
        if is_leaving || (!is_saved && self.is_voter(&newest)) {
            out.send(Outbound::Log(Event::Save));
        }
    }

    /// Returns all voters since the last durable state, if one of them was removed without a
    /// replacement or if some are unknown. They may hold the only durable copies of chosen values
    /// (LEARNER-7).
    fn leaving(&self, newest: &Configuration) -> Option<BTreeSet<NodeId>> {
        let Members { initial, saved, membership, .. } = &self.members;
        let (durable, through) = match saved {
            Some(saved) => (&saved.configuration, saved.index),
            None => (initial, Index(0)),
        };
        let membership = membership.as_ref()?;
        let all = membership.since(through).chain([durable]);
        let voters = all.flat_map(|former| former.voters.union(&former.outgoing).copied());
        let voters: BTreeSet<NodeId> = voters.collect();
        let is_removed = |node: &NodeId| newest.member_at(*node).is_none();
        let some_removed = voters.iter().any(is_removed) || membership.base().index > through;
        let stays = !newest.is_joint() && newest.voters.contains(&self.me);
        (stays && some_removed).then_some(voters)
    }

    /// Handles a subscription from `next`. The rsm also needs the positions from that slot onwards.
    pub(crate) fn on_subscribed(&mut self, next: Slot, out: &mut Out<Self>) {
        let base = self.members.membership.as_ref().map_or(0, |known| known.base().index.0);
        if next.0 <= base {
            self.members.begin();
        }
        self.learn_members(out);
        self.want_saved(out);
    }

    /// Handles another learner's base position. This learner adopts it if all earlier slots are
    /// delivered or covered by the local state.
    pub(crate) fn on_before(&mut self, before: Position, out: &mut Out<Self>) {
        let is_news = before.index.0 >= self.known().0
            || (self.members.membership.is_none() && self.forgotten() <= Slot(1));
        let is_past = self.next.is_some_and(|next| before.index.0 < next.0.min(self.below().0));
        if is_news && is_past && !before.configuration.voters.is_empty() {
            self.members.replace(before);
            self.learn_members(out);
        }
    }

    /// Updates the configurations from the chosen values, and reports changes.
    pub(crate) fn learn_members(&mut self, out: &mut Out<Self>) {
        let (below, members) = (self.below(), &mut self.members);
        let known = members.membership.as_ref().map_or(0, |membership| membership.known().0);
        if let Some(saved) = &members.saved
            && known <= saved.index.0
            && saved.index.0 < below.0
        {
            members.begin();
        }
        let Some(membership) = &mut members.membership else { return };
        while membership.known() < below {
            let slot = membership.known();
            let Some(value) = self.values.by_slot().get(&slot) else { break };
            match membership.learn(value) {
                Ok(is_newer) => members.needs_report |= is_newer,
                // No correct leader proposes this. Every replica ignores it.
                Err(error) => out.alarm(format!("slot {slot}: {error}")),
            }
        }
        let known = membership.known();
        members.needs_report |= members.pending.is_some_and(|until| known >= until);
        if members.needs_report && self.recalled {
            self.report_members(out);
        }
    }

    /// Reports the members to the local proposer, and to the rsm once all chosen values are accounted for.
    pub(crate) fn report_members(&mut self, out: &mut Out<Self>) {
        let Some(position) = self.members() else { return };
        let members = &mut self.members;
        members.nodes = position.configuration.members().into_iter().collect();
        members.pending = pending_until(&position);
        out.send(Outbound::Proposer(self.me, Notice::Members(position.clone())));
        // Report again until the membership has caught up with the chosen slots.
        members.needs_report = position.index.0 + 1 < self.values.below().0;
        self.report_configuration(out);
    }

    /// Reports a new configuration to the rsm's node. A removed member is outgoing until its vote is no longer needed.
    fn report_configuration(&mut self, out: &mut Out<Self>) {
        let Some(Position { mut configuration, .. }) = self.members() else { return };
        if let Some(voters) = self.leaving(&configuration) {
            configuration.outgoing = voters;
        }
        let members = &mut self.members;
        // Do not report configurations from before this node joined.
        let given =
            configuration.lives.get(&self.me.machine()).map_or(0, |generation| generation.number);
        let is_ours = given >= self.me.generation();
        if !members.needs_report
            && is_ours
            && members.reported_configuration.as_ref() != Some(&configuration)
        {
            members.reported_configuration = Some(configuration.clone());
            out.send(Outbound::Log(Event::Configured { configuration }));
        }
    }
}
