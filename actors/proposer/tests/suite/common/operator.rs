//! Simulates an operator, and a machine that has lost its disk.

use quorate_protocol::{
    Change, Member, NodeId,
    log::{Position, Request},
};

use super::{World, member};

impl World {
    /// Retries the requested change on a random member until it is chosen. Then starts the new
    /// member or stops the removed one.
    pub fn operator(&mut self) {
        let now = self.members();
        let Some(change) = self.change.clone() else { return };
        let is_made = match &change {
            Change::Replace(member) | Change::Add(member) => {
                let admitted = now.admitted(*member);
                if let Some(id) = admitted
                    && !self.nodes.contains_key(&id)
                {
                    self.add(id, member.incarnation, now.clone());
                }
                admitted.is_some() && !now.is_joint()
            }
            Change::Remove(node) => now.member_at(*node).is_none() && !now.is_joint(),
            _ => now.after(&change).is_err(),
        };
        // The former voters are needed until the new members have saved all earlier slots.
        let has_it =
            |id: NodeId| self.nodes.get(&id).is_some_and(|on| on.saved.configuration == now);
        let is_settled = is_made && now.members().into_iter().all(has_it);
        if is_settled {
            self.change = None;
            let gone: Vec<NodeId> =
                self.nodes.keys().copied().filter(|id| !now.members().contains(id)).collect();
            for id in gone {
                if self.runs(id) {
                    self.kill(id);
                }
                // Abandon the removed node's proposals.
                self.nodes.get_mut(&id).unwrap().wanted.clear();
            }
            return;
        }
        if is_made {
            let lacks = |id: &NodeId| {
                let on = &self.nodes[id];
                on.saved.configuration != now && on.position.configuration == now
            };
            let late: Vec<NodeId> = self.live().into_iter().filter(lacks).collect();
            return late.into_iter().for_each(|id| self.save(id));
        }
        let live = self.live();
        if !live.is_empty() {
            let to = live[self.below(live.len() as u64) as usize];
            let change = match change {
                Change::Replace(member) => {
                    let node = member.node.in_generation(now.last_generation(member.node));
                    Change::Replace(Member { node, ..member })
                }
                other => other,
            };
            self.ask(to, Request::Reconfigure(change));
        }
    }

    /// Acts as a blank node: asks every member to admit it, and starts once one of them reports the
    /// admission.
    pub fn ask_to_join(&mut self) {
        let Some(Change::Replace(member)) = self.change.clone() else { return };
        for id in self.live() {
            let configured = self.nodes[&id].configured.clone();
            let Some(known) = configured else { continue };
            match known.admitted(member) {
                Some(node) if !self.nodes.contains_key(&node) => {
                    self.add(node, member.incarnation, known.clone());
                }
                _ => {}
            }
            // A blank node learns its machine's latest generation and names it in the request.
            let node = member.node.in_generation(known.last_generation(member.node));
            let change = Change::Replace(Member { node, ..member });
            if known.after(&change).is_ok() {
                self.ask(id, Request::Reconfigure(change));
            }
        }
    }

    /// Wipes a machine's disk and requests its admission under a new incarnation.
    pub fn lose_disk(&mut self, machine: NodeId, incarnation: u64) {
        let old = self.members().member_at(machine).expect("it is a member");
        if self.runs(old) {
            self.kill(old);
        }
        let on = self.nodes.get_mut(&old).unwrap();
        on.wanted.clear();
        on.disk.clear();
        on.saved = Position::default();
        self.lost.insert(old);
        self.change = Some(Change::Replace(member(machine, incarnation)));
    }
}
