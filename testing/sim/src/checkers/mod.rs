//! Checks safety invariants after every step of every core, under any faults.
//!
//! The checkers never query an actor. The runtime shows them each core after each step, and each
//! message that the core sends. They derive the chosen values from the messages and compare the
//! cores with the result.
//!
//! | | Paxos | Raft |
//! |---|---|---|
//! | agreement | one value per slot; no proposal against a chosen value | one entry per log index; logs that share an entry share all earlier entries |
//! | order | promises never decrease | terms and commit never decrease; one vote per term; one leader per term, elected by a majority; leaders hold all committed entries |
//! | durability | an acceptor's reported promises and votes survive any crash; a checkpoint covers the slots that it has discarded | likewise votes, terms and entries |
//! | evidence | nothing is proposed in a ballot that no majority has promised, or announced or delivered before a majority acknowledges it; a proposer counts only replies that were sent | likewise; no entry of an older term is committed by counting; no round is answered that was not begun; a leader counts only replies sent in its term |
//!
//! For members: a generation is assigned once, to one directory. No actor uses a name that the log
//! has not assigned to its directory. No configuration revives an ended generation, and votes of an
//! ended generation do not count.
//!
//! For shards: at most one group executes operations on a shard, at any time.
//!
//! For elections: after healing, only a few campaigns may pass without a new entry.
//!
//! Memory is bounded: only the newest `WINDOW` entries are remembered.

mod elections;
mod members;
mod paxos;
mod raft;
mod shards;
mod violation;
mod window;

use std::{any::Any, collections::BTreeMap};

use quorate_acceptor as acceptor;
use quorate_kvserver::Machine;
use quorate_learner as learner;
use quorate_placement::{Order, Outbound};
use quorate_proposer as proposer;
use quorate_protocol::{
    Configuration, GroupId, Incarnation, Name, NodeId, Role,
    log::{Event, Index, ProposalId},
};
use quorate_raft as raft_peer;

pub use self::violation::Violation;
use self::{
    violation::{Checked, broken, s},
    window::Window,
};
use crate::layout::{GROUP, MASTERS};

/// The proposal delivered at each index, to compare a group's replicas.
#[derive(Default)]
struct Deliveries(Window<Index, Option<ProposalId>>);

impl Deliveries {
    fn on_event(
        &mut self,
        node: NodeId,
        event: &Event,
        elections: &mut elections::Elections,
    ) -> Checked {
        let Event::Chosen { entries, .. } = event else { return Ok(()) };
        for entry in entries {
            elections.on_handed(entry.index);
            let id = entry.proposal.as_ref().map(|proposal| proposal.id);
            match self.0.get(&entry.index) {
                Some(known) if *known != id => {
                    let at = entry.index;
                    return broken(
                        "one-value-per-index",
                        format!(
                            "{node} delivers {} at {at}, but another node delivered {}",
                            s(id),
                            s(*known)
                        ),
                    );
                }
                Some(_) => {}
                None => self.0.insert(entry.index, id),
            }
        }
        Ok(())
    }
}

struct Group {
    is_dissolved: bool,
    members: members::Members,
    delivered: Deliveries,
    elections: elections::Elections,
    paxos: paxos::Checker,
    raft: raft::Checker,
}

impl Group {
    fn new(formation: &Configuration) -> Self {
        Group {
            is_dissolved: false,
            members: members::Members::new(formation),
            delivered: Deliveries::default(),
            elections: elections::Elections::default(),
            paxos: paxos::Checker::new(formation.clone()),
            raft: raft::Checker::default(),
        }
    }
}

/// All rules, over all groups of a world.
pub(crate) struct Checkers {
    groups: BTreeMap<GroupId, Group>,
    /// The current incarnation of each machine that has lost its disk.
    incarnations: BTreeMap<NodeId, Incarnation>,
    shards: shards::Checker,
    /// The machine that runs on an older copy of its disk. Its messages must have no effect.
    outdated: Option<NodeId>,
}

impl Checkers {
    /// Creates the checkers for the given groups and their servers.
    pub(crate) fn new(members: &BTreeMap<GroupId, Vec<NodeId>>) -> Self {
        let groups = members
            .iter()
            .map(|(group, nodes)| (*group, Group::new(&Configuration::of(nodes.clone()))))
            .collect();
        let (incarnations, shards) = (BTreeMap::new(), shards::Checker::default());
        Checkers { groups, incarnations, shards, outdated: None }
    }

    /// Checks a core after a step.
    pub(crate) fn on_step(&mut self, actor: Name, core: &dyn Any) -> Checked {
        if self.outdated == Some(actor.node.machine()) {
            return Ok(());
        }
        self.on_act(actor)?;
        let Some(group) = self.groups.get_mut(&actor.group) else { return Ok(()) };
        if let Some(core) = core.downcast_ref::<acceptor::Acceptor>() {
            group.paxos.on_acceptor(actor.node, core)
        } else if let Some(core) = core.downcast_ref::<proposer::Proposer>() {
            group.paxos.on_proposer(actor.node, core)
        } else if let Some(core) = core.downcast_ref::<raft_peer::Peer>() {
            group.raft.on_peer(actor.node, core, &mut group.members)
        } else if let Some(machine) = core.downcast_ref::<Machine>() {
            self.shards.on_machine(actor.group, machine)
        } else {
            Ok(())
        }
    }

    /// Checks a message that a core sends.
    pub(crate) fn on_say(&mut self, actor: Name, outbound: &dyn Any) -> Checked {
        if self.outdated == Some(actor.node.machine()) {
            return Ok(());
        }
        if let Some(Outbound::Order(order)) = outbound.downcast_ref() {
            self.on_order(order);
        }
        self.on_act(actor)?;
        let node = actor.node;
        let Some(Group { members, delivered, elections, paxos, raft, .. }) =
            self.groups.get_mut(&actor.group)
        else {
            return Ok(());
        };
        if let Some(outbound) = outbound.downcast_ref::<acceptor::Outbound>() {
            match outbound {
                acceptor::Outbound::Answer(_, answer) => {
                    if let acceptor::Answer::Promise { ballot, .. } = answer
                        && !members.is_former(node)
                    {
                        elections.on_campaign(ballot.round)?;
                    }
                    paxos.on_answer(node, answer)
                }
                acceptor::Outbound::Report(acceptor::Report::Voted { ballot, entries, .. }) => {
                    paxos.on_vote(node, *ballot, entries, members)
                }
                _ => Ok(()),
            }
        } else if let Some(outbound) = outbound.downcast_ref::<proposer::Outbound>() {
            match outbound {
                proposer::Outbound::Acceptors(_, message) => {
                    if let acceptor::Message::Prepare { ballot, .. } = message
                        && !members.is_former(node)
                    {
                        elections.on_campaign(ballot.round)?;
                    }
                    paxos.on_proposal(node, message)
                }
                proposer::Outbound::Learner(_, learner::Message::Decided { entries }) => {
                    paxos.on_decided(node, entries, members)
                }
                proposer::Outbound::Log(Event::Testified(testimony)) => {
                    paxos.on_testified(testimony);
                    Ok(())
                }
                _ => Ok(()),
            }
        } else if let Some(outbound) = outbound.downcast_ref::<learner::Outbound>() {
            match outbound {
                learner::Outbound::Log(Event::Configured { configuration }) => {
                    members.on_report(node, configuration)
                }
                learner::Outbound::Log(event) => {
                    paxos.on_event(node, event)?;
                    delivered.on_event(node, event, elections)
                }
                _ => Ok(()),
            }
        } else if let Some(outbound) = outbound.downcast_ref::<raft_peer::Outbound>() {
            match outbound {
                raft_peer::Outbound::Peers(to, message) => {
                    if let raft_peer::Message::RequestVote { term, pre_vote: false, .. } = message {
                        elections.on_campaign(term.0)?;
                    }
                    raft.on_message(node, to, message)
                }
                raft_peer::Outbound::Log(Event::Configured { configuration }) => {
                    members.on_report(node, configuration)
                }
                raft_peer::Outbound::Log(Event::Testified(testimony)) => {
                    raft.on_testified(testimony);
                    Ok(())
                }
                raft_peer::Outbound::Log(event) => {
                    raft.on_event(node, event)?;
                    delivered.on_event(node, event, elections)
                }
            }
        } else {
            Ok(())
        }
    }

    /// Tracks the groups that the plan creates and dissolves.
    fn on_order(&mut self, order: &Order) {
        match order {
            Order::Add(group, formation) => {
                _ = self.groups.entry(*group).or_insert_with(|| Group::new(formation))
            }
            Order::Drop(group, _) => {
                if let Some(group) = self.groups.get_mut(group) {
                    // The group has permanently lost its majority, and a node that does not know
                    // this may still campaign.
                    (group.is_dissolved, group.elections) = (true, Default::default());
                }
            }
            Order::Divide(_) | Order::Withdraw(..) => {}
        }
    }

    /// The newest chosen members of each group that is not dissolved.
    pub(crate) fn members(&self) -> BTreeMap<GroupId, Configuration> {
        let groups = self.groups.iter().filter(|(_, group)| !group.is_dissolved);
        groups.map(|(id, group)| (*id, group.members.newest().clone())).collect()
    }

    /// Records that a server deletes its replica of a group. Its earlier messages still count.
    pub(crate) fn on_discarded(&mut self, node: NodeId, group: GroupId) {
        if let Some(group) = self.groups.get_mut(&group) {
            group.paxos.on_wiped(node);
            group.raft.on_wiped(node);
        }
    }

    /// Checks that a consensus actor uses a name that its group has assigned.
    fn on_act(&mut self, actor: Name) -> Checked {
        if actor.role.is_of_engine() && !self.groups.contains_key(&actor.group) {
            let first =
                self.groups.get(&GROUP).and_then(|first| first.members.newest().division.as_ref());
            if let Some(members) =
                first.filter(|_| actor.group == MASTERS).map(|division| division.members())
            {
                self.groups.insert(MASTERS, Group::new(&members));
            }
        }
        match self.groups.get(&actor.group).filter(|_| actor.role.is_of_engine()) {
            Some(group) => {
                let incarnation = self.incarnations.get(&actor.node.machine()).copied();
                group.members.on_act(actor.node, incarnation)
            }
            None => Ok(()),
        }
    }

    /// Records that an actor recovers from its durable state.
    pub(crate) fn on_restart(&mut self, actor: Name) {
        let Some(group) = self.groups.get_mut(&actor.group) else { return };
        match actor.role {
            Role::Acceptor => group.paxos.on_restart(actor.node),
            Role::Raft => group.raft.on_restart(actor.node),
            _ => {}
        }
    }

    /// Records that all actors of a server recover from disk.
    pub(crate) fn on_start(&mut self, node: NodeId) {
        for group in self.groups.values_mut() {
            group.paxos.on_start(node);
            group.raft.on_start(node);
        }
    }

    /// Checks after a power loss that the server has discarded no entry above `saved`, the index of
    /// its newest checkpoint.
    pub(crate) fn on_power_lost(&self, node: NodeId, group: GroupId, saved: Index) -> Checked {
        if let Some(group) = self.groups.get(&group).filter(|_| self.outdated != Some(node)) {
            let forgotten = group.paxos.forgotten(node).max(group.raft.forgotten(node));
            if forgotten > saved {
                let text = format!(
                    "{node} has forgotten its log through {forgotten}, and its newest checkpoint \
                     is of {saved}"
                );
                return broken("what-is-forgotten-is-saved", text);
            }
        }
        Ok(())
    }

    /// Records that no more faults will occur.
    pub(crate) fn on_healed(&mut self) {
        let groups = self.groups.values_mut().filter(|group| !group.is_dissolved);
        groups.for_each(|group| group.elections.on_healed());
    }

    /// Records that a server runs on an older copy of its disk until the next wipe.
    pub(crate) fn on_outdated(&mut self, node: NodeId) {
        self.outdated = Some(node);
    }

    /// Records that a server's disk was swapped. Its earlier promises and votes are no longer
    /// checked.
    pub(crate) fn on_other_disk(&mut self, node: NodeId) {
        for group in self.groups.values_mut() {
            group.paxos.on_other_disk(node);
            group.raft.on_other_disk(node);
        }
    }

    /// Records that a server has lost its disk and gets an empty one with this incarnation. Its
    /// earlier messages still count.
    pub(crate) fn on_wiped(&mut self, node: NodeId, incarnation: Incarnation) {
        self.incarnations.insert(node, incarnation);
        self.outdated.take_if(|outdated| *outdated == node);
        for group in self.groups.values_mut() {
            group.paxos.on_wiped(node);
            group.raft.on_wiped(node);
        }
    }

    /// The voters and learners whose directories no longer exist.
    pub(crate) fn lost_members(&self) -> impl Iterator<Item = NodeId> {
        self.members().into_iter().flat_map(move |(group, now)| {
            now.members().into_iter().filter(move |member| {
                let incarnation = self.incarnations.get(&member.machine()).copied();
                !self.groups[&group].members.is_of(*member, incarnation)
            })
        })
    }

    /// Whether the server is a voter of a group in its present incarnation.
    pub(crate) fn is_intact(&self, node: NodeId, group: GroupId) -> bool {
        let incarnation = self.incarnations.get(&node).copied();
        self.groups.get(&group).is_some_and(|group| {
            let Group { members, paxos, .. } = group;
            members.is_intact(node, incarnation) && paxos.counts(node)
        })
    }
}
