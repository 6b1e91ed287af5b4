//! Forgets slots that are no longer needed: by the labs' Done, or by a snapshot.

use quorate_acceptor::{Message as ToAcceptor, Slot};
use quorate_protocol::{NodeId, Out};

use crate::{
    core::{Learner, Outbound, Timer},
    messages::{Message, Notice},
};

impl Learner {
    pub(crate) fn on_done_here(&mut self, below: Slot, out: &mut Out<Self>) {
        let own = self.done.entry(self.me).or_default();
        if below > *own {
            *own = below;
            self.done_tries = 0;
            let after = self.timing.done_after;
            out.set_timer(Timer::Done, after, after * 2);
            self.forget(out);
        }
    }

    pub(crate) fn tell_done(&mut self, out: &mut Out<Self>) {
        let below = self.done.get(&self.me).copied().unwrap_or_default();
        let unacked = |node: &NodeId| self.done_acks.get(node).is_none_or(|heard| *heard < below);
        let unacked: Vec<NodeId> = self.others().into_iter().filter(unacked).collect();
        for node in &unacked {
            out.send(Outbound::Learner(*node, Message::Done { below }));
        }
        if !unacked.is_empty() {
            self.done_tries += 1;
            let after = self.timing.done_after * (1 << self.done_tries.min(12));
            let after = after.min(self.timing.done_after_max);
            out.set_timer(Timer::Done, after, after * 2);
        }
    }

    pub(crate) fn on_done_there(&mut self, node: NodeId, below: Slot, out: &mut Out<Self>) {
        if !self.members.nodes().contains(&node) {
            out.alarm(format!("{node} sent Done but is not a member"));
            return;
        }
        let known = self.done.entry(node).or_default();
        if below > *known {
            *known = below;
            self.forget(out);
        }
    }

    /// Forgets the slots that no member needs. A member that has never sent Done needs all slots.
    pub(crate) fn forget(&mut self, out: &mut Out<Self>) {
        let needs = |node: &NodeId| self.done.get(node).copied().unwrap_or_default();
        let min = self.members.nodes().iter().map(needs).min().unwrap_or_default();
        self.forget_below(min, out);
    }

    pub(crate) fn forget_below(&mut self, min: Slot, out: &mut Out<Self>) {
        if min <= self.forgotten {
            return;
        }
        self.forgotten = min;
        self.drop_forgotten();
        if let Some(membership) = &mut self.members.membership {
            membership.forget(min);
        }
        if min > self.below {
            self.below = min;
            while self.chosen.contains_key(&self.below) {
                self.below = self.below.next();
            }
        }
        self.observe_slot(Slot(min.0.saturating_sub(1)));
        out.send(Outbound::Acceptor(ToAcceptor::Forget { below: min }));
        out.send(Outbound::Proposer(self.me, Notice::Forgotten { below: min }));
    }

    /// Drops the values and votes of forgotten slots.
    pub(crate) fn drop_forgotten(&mut self) {
        let min = self.forgotten;
        self.chosen = self.chosen.split_off(&min);
        for entries in self.voted.values_mut() {
            entries.retain(|(slot, _)| *slot >= min);
        }
        self.voted.retain(|_, entries| !entries.is_empty());
    }
}
