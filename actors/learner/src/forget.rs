//! Forgets slots that are no longer needed: by the labs' Done, or by a snapshot.

use quorate_acceptor::{Message as ToAcceptor, Slot};
use quorate_protocol::{NodeId, Out};

use crate::{
    core::{Learner, Outbound, Timer},
    messages::{Message, Notice},
};

impl Learner {
    pub(crate) fn on_done_here(&mut self, below: Slot, out: &mut Out<Self>) {
        if self.done.raise(self.me, below) {
            let after = self.done.first_delay(&self.timing);
            out.set_timer(Timer::Done, after, after * 2);
            self.forget(out);
        }
    }

    pub(crate) fn send_done(&mut self, out: &mut Out<Self>) {
        let below = self.done.of(self.me);
        let unacked = |node: &NodeId| self.done.owes_ack(*node, below);
        let unacked: Vec<NodeId> = self.others().into_iter().filter(unacked).collect();
        for node in &unacked {
            out.send(Outbound::Learner(*node, Message::Done { below }));
        }
        if !unacked.is_empty() {
            let after = self.done.next_delay(&self.timing);
            out.set_timer(Timer::Done, after, after * 2);
        }
    }

    pub(crate) fn on_done_there(&mut self, node: NodeId, below: Slot, out: &mut Out<Self>) {
        if !self.members.nodes().contains(&node) {
            out.alarm(format!("{node} sent Done but is not a member"));
            return;
        }
        if self.done.raise(node, below) {
            self.forget(out);
        }
    }

    /// Forgets the slots that no member needs. A member that has never sent Done needs all slots.
    pub(crate) fn forget(&mut self, out: &mut Out<Self>) {
        let needs = |node: &NodeId| self.done.of(*node);
        let min = self.members.nodes().iter().map(needs).min().unwrap_or_default();
        self.forget_below(min, out);
    }

    pub(crate) fn forget_below(&mut self, min: Slot, out: &mut Out<Self>) {
        if !self.values.forget(min) {
            return;
        }
        self.votes.forget(min);
        if let Some(membership) = &mut self.members.membership {
            membership.forget(min);
        }
        out.send(Outbound::Acceptor(ToAcceptor::Forget { below: min }));
        out.send(Outbound::Proposer(self.me, Notice::Forgotten { below: min }));
    }
}
