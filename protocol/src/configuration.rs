//! Group membership and quorums, including during a membership change.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::{Deserialize, Serialize};

use crate::{
    Incarnation, Member, NodeId,
    planted_bugs::{Bug, is_planted},
    quorum::is_majority,
};

/// The members of a group. While `outgoing` is not empty, the configuration is joint (Raft, section
/// 6). Every decision then needs a majority of both the old and the new voters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configuration {
    /// The voters; in a joint configuration, the new voters.
    pub voters: BTreeSet<NodeId>,
    /// The old voters of a joint configuration; otherwise empty.
    pub outgoing: BTreeSet<NodeId>,
    /// The members that get the log and have no vote.
    pub learners: BTreeSet<NodeId>,
    /// Each machine's latest generation since the group was formed. A removal adds a generation
    /// that belongs to no directory, so that no earlier generation can rejoin.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub lives: BTreeMap<NodeId, Generation>,
    /// Set once by [`Change::Divide`]. `lives` is never empty then, so the encoding stays unambiguous.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub division: Option<Box<Division>>,
}

/// The cluster's members at the switch to sharding, when the shardmaster's group took over the
/// membership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Division {
    /// The voters at that moment.
    pub voters: BTreeSet<NodeId>,
    /// The generations and addresses at that moment.
    pub lives: BTreeMap<NodeId, Generation>,
}

impl Division {
    /// The members at that moment.
    pub fn members(&self) -> Configuration {
        Configuration { lives: self.lives.clone(), ..Configuration::of(self.voters.clone()) }
    }
}

/// Maximum number of machines that may be expected at once: see [`Configuration::is_expected`].
pub const EXPECTED_MAX: usize = 16;

/// One generation of a machine's membership in a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generation {
    /// The generation number, from 1; 0 if the machine was never admitted by a change.
    pub number: u16,
    /// The directory that was assigned this generation, so that a repeated request gets the same
    /// one. For an expected machine, this is its join ticket, or 0 if it has none.
    pub incarnation: Incarnation,
    /// The machine's address. `None` for a removed member, and if the founding address still
    /// applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<Address>,
}

/// A machine's network addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Address {
    /// `host:port` for other nodes.
    pub peer: String,
    /// `host:port` for clients; empty while only the machine itself knows it.
    pub client: String,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.client.is_empty() {
            true => f.write_str(&self.peer),
            false => write!(f, "{},{}", self.peer, self.client),
        }
    }
}

/// A membership change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Replaces a member that lost its disk with this incarnation. `node` names the generation to
    /// replace, or the latest one that the requester knows. So a delayed request is rejected if its
    /// directory has itself been replaced.
    Replace(Member),
    /// Adds a machine as a member. `node` names its latest known generation, as in Replace.
    Add(Member),
    /// Removes a member or an expected machine. See [`Configuration::removal`] for the generation in the id.
    Remove(NodeId),
    /// Assigns an unused node number to a new machine, which is then expected to join.
    Join {
        /// A random id chosen by the requester. A retry with the same ticket gets the same node
        /// number.
        ticket: Incarnation,
        /// The machine's address.
        address: Address,
    },
    /// Sets a machine's address. A non-member is then expected to join from there, with any data
    /// directory. See [`Configuration::locate`] for the generation in the id.
    Locate(NodeId, Address),
    /// Transfers the cluster's membership to the shardmaster's group, and expects these machines to
    /// join.
    Divide(Vec<(NodeId, Address)>),
    /// Admits an expected machine as a learner, or replaces a learner that lost its disk. `node` names the latest known
    /// generation, as in Replace.
    Learn(Member),
    /// Makes a learner a voter.
    Promote {
        /// The learner's member id.
        learner: NodeId,
        /// The machine whose voter leaves in the same step.
        replaced: Option<NodeId>,
    },
    /// Like Remove, but only while the group has these voters.
    RemoveIf {
        /// The machine, as in Remove.
        node: NodeId,
        /// The voters that the requester has seen.
        voters: Vec<NodeId>,
    },
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Change::Replace(member) => write!(f, "replace {member}"),
            Change::Add(member) => write!(f, "add {member}"),
            Change::Remove(node) | Change::RemoveIf { node, .. } => {
                write!(f, "remove {}", node.machine())
            }
            Change::Join { ticket, address } => write!(f, "join {ticket} at {address}"),
            Change::Locate(node, address) => write!(f, "{} is at {address}", node.machine()),
            Change::Divide(_) => f.write_str("divide"),
            Change::Learn(member) => write!(f, "add {member} as a learner"),
            Change::Promote { learner, replaced: None } => write!(f, "promote {learner}"),
            Change::Promote { learner, replaced: Some(node) } => {
                write!(f, "swap {node} for {learner}")
            }
        }
    }
}

/// The reason why a change produces no new configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeError {
    /// The change is already applied.
    AlreadySo,
    /// The change is invalid for the given reason.
    Impossible(&'static str),
}

fn next_generation(last: Option<&Generation>) -> Result<u16, ChangeError> {
    let next = last.map_or(0, |generation| generation.number).checked_add(1);
    next.ok_or(ChangeError::Impossible("it has rejoined too many times"))
}

impl Configuration {
    /// Creates a non-joint configuration with these voters.
    pub fn of(voters: impl IntoIterator<Item = NodeId>) -> Self {
        let voters = voters.into_iter().collect();
        Configuration { voters, ..Configuration::default() }
    }

    /// Whether both the old and the new voters must agree.
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Returns how many reachable voters should campaign before `me` to succeed `leader`. Voters
    /// take turns by node number, starting after `leader`, because simultaneous campaigns
    /// interfere.
    pub fn turn(
        &self,
        me: NodeId,
        leader: Option<NodeId>,
        is_down: impl Fn(NodeId) -> bool,
    ) -> u32 {
        let leader = leader.map(NodeId::machine);
        let turn = |node: NodeId| (Some(node.machine()) <= leader, node.machine());
        let is_before = |node: &&NodeId| !is_down(**node) && turn(**node) < turn(me);
        self.voters.iter().filter(is_before).count() as u32
    }

    /// Whether the nodes for which `agrees` holds form a quorum: a majority of the voters, and of
    /// the outgoing voters if any. A group without voters has no quorum.
    pub fn has_quorum(&self, agrees: impl Fn(NodeId) -> bool) -> bool {
        self.has_quorum_or(agrees, |_| false)
    }

    /// Like `has_quorum`, but a voter set for which `may` holds needs no majority.
    pub fn has_quorum_or(
        &self,
        agrees: impl Fn(NodeId) -> bool,
        may: impl Fn(&BTreeSet<NodeId>) -> bool,
    ) -> bool {
        let majority = |voters: &BTreeSet<NodeId>| {
            is_majority(voters, &agrees, usize::from(is_planted(Bug::RaftQuorumTooSmall)))
        };
        let decide = |voters: &BTreeSet<NodeId>| majority(voters) || may(voters);
        decide(&self.voters) && (!self.is_joint() || decide(&self.outgoing))
    }

    /// Returns a machine's member id. During a replacement, returns the latest generation.
    pub fn member_at(&self, machine: NodeId) -> Option<NodeId> {
        self.members().into_iter().filter(|node| node.machine() == machine.machine()).max()
    }

    /// Whether one of the voters is on this machine.
    pub fn has_voter_at(&self, machine: NodeId) -> bool {
        self.voters.iter().any(|voter| voter.machine() == machine.machine())
    }

    /// Whether a member is a learner that waits for [`Change::Promote`], and does not replace a lost disk.
    pub fn awaits_promotion(&self, node: NodeId) -> bool {
        self.learners.contains(&node) && !self.has_voter_at(node)
    }

    /// Returns the latest generation assigned to a machine, or 0 if none was assigned since the
    /// group was formed.
    pub fn last_generation(&self, machine: NodeId) -> u16 {
        self.lives.get(&machine.machine()).map_or(0, |generation| generation.number)
    }

    /// Returns the member id assigned to this incarnation, if it is still a member.
    pub fn admitted(&self, member: Member) -> Option<NodeId> {
        let generation = self.lives.get(&member.node.machine())?;
        let node = member.node.in_generation(generation.number);
        let is_member = self.members().contains(&node);
        (generation.incarnation == member.incarnation && is_member).then_some(node)
    }

    /// Whether a machine is not a member but may join on request.
    pub fn is_expected(&self, machine: NodeId) -> bool {
        let generation = self.lives.get(&machine.machine());
        generation.is_some_and(|generation| generation.address.is_some())
            && self.member_at(machine).is_none()
    }

    /// The machine that is expected with this ticket.
    pub fn joined(&self, ticket: Incarnation) -> Option<NodeId> {
        let own = |node: &NodeId, generation: &Generation| {
            generation.incarnation == ticket && self.is_expected(*node)
        };
        self.lives.iter().find(|(node, generation)| own(node, generation)).map(|(node, _)| *node)
    }

    /// Returns a lower bound on the number of changes made. It never decreases.
    pub fn changes(&self) -> u64 {
        self.lives.values().map(|generation| 1 + u64::from(generation.number)).sum()
    }

    /// Returns one more than the highest node number ever used in this group.
    fn next_machine(&self) -> Result<NodeId, ChangeError> {
        let known = self.members().into_iter().chain(self.lives.keys().copied());
        let last = known.map(NodeId::machine).max().unwrap_or_default();
        let number = last.0 + 1;
        match number > NodeId::NUMBER_MAX {
            true => Err(ChangeError::Impossible("there are no node numbers left")),
            false => Ok(NodeId(number)),
        }
    }

    /// Returns the change that sets a machine's address. The change names the machine's next
    /// generation, so a duplicate that arrives after a removal does not bring the machine back.
    /// Old logs have generation 0, which never counts as stale.
    pub fn locate(&self, machine: NodeId, address: Address) -> Change {
        Change::Locate(
            machine.in_generation(self.last_generation(machine).saturating_add(1)),
            address,
        )
    }

    /// Returns the change that removes a machine. The change names the machine's next generation,
    /// so a duplicate that arrives after the machine has rejoined has no effect.
    pub fn removal(&self, machine: NodeId) -> Change {
        Change::Remove(machine.in_generation(self.last_generation(machine).saturating_add(1)))
    }

    /// Like [`Configuration::removal`], but the change has no effect once the voters differ from these. So a request that
    /// was meant for a learner, or for a spare voter, cannot remove a voter that the group needs.
    pub fn guarded_removal(&self, machine: NodeId) -> Change {
        let node = machine.in_generation(self.last_generation(machine).saturating_add(1));
        Change::RemoveIf { node, voters: self.voters.iter().copied().collect() }
    }

    /// Whether a machine is a member, or is expected.
    pub fn awaits(&self, machine: NodeId) -> bool {
        self.member_at(machine).is_some() || self.is_expected(machine)
    }

    /// Returns the configuration with a new address for a member or an expected machine.
    fn located(
        &self,
        machine: NodeId,
        ticket: Option<Incarnation>,
        address: &Address,
    ) -> Result<Configuration, ChangeError> {
        let mut next = self.clone();
        let number = self.last_generation(machine);
        let present = self.lives.get(&machine);
        let is_known = self.awaits(machine);
        let incarnation = match (ticket, present) {
            (Some(ticket), _) => ticket,
            (None, Some(generation)) if is_known => generation.incarnation,
            (None, _) => Incarnation(0),
        };
        let generation = Generation { number, incarnation, address: Some(address.clone()) };
        if present == Some(&generation) {
            return Err(ChangeError::AlreadySo);
        }
        let expected = self.lives.keys().filter(|node| self.is_expected(**node)).count();
        if !is_known && expected >= EXPECTED_MAX {
            return Err(ChangeError::Impossible(
                "too many added nodes have not joined yet: remove some",
            ));
        }
        next.lives.insert(machine, generation);
        Ok(next)
    }

    /// Returns the configuration with one more learner.
    fn with_learner(&self, member: Member) -> Result<Configuration, ChangeError> {
        if self.admitted(member).is_some() {
            return Err(ChangeError::AlreadySo);
        }
        if self.has_voter_at(member.node) || !self.awaits(member.node) {
            return Err(ChangeError::Impossible("it is a voter, or is not expected"));
        }
        let is_member = self.member_at(member.node).is_some();
        let mut next =
            self.after(&if is_member { Change::Replace(member) } else { Change::Add(member) })?;
        let node = member.node.in_generation(next.last_generation(member.node));
        next.voters.remove(&node);
        next.learners.insert(node);
        Ok(next)
    }

    /// Returns the configuration in which a learner votes, and the voter on `replaced` does not.
    fn promoted(
        &self,
        learner: NodeId,
        replaced: Option<NodeId>,
    ) -> Result<Configuration, ChangeError> {
        if self.voters.contains(&learner) {
            return Err(ChangeError::AlreadySo);
        }
        if !self.awaits_promotion(learner) || replaced.is_some_and(|node| !self.has_voter_at(node))
        {
            return Err(ChangeError::Impossible("the members have changed meanwhile"));
        }
        let mut next = Configuration { outgoing: BTreeSet::new(), ..self.clone() };
        next.learners.remove(&learner);
        next.voters.insert(learner);
        match replaced {
            Some(node) => next.after(&Change::Remove(node)),
            None => Ok(next),
        }
    }

    /// Returns the configuration after [`Change::Divide`].
    fn divided(&self, machines: &[(NodeId, Address)]) -> Result<Configuration, ChangeError> {
        if self.division.is_some() {
            return Err(ChangeError::AlreadySo);
        }
        let mut next = self.clone();
        let founder = Generation { number: 0, incarnation: Incarnation(0), address: None };
        for voter in &self.voters {
            next.lives.entry(voter.machine()).or_insert_with(|| founder.clone());
        }
        for (machine, address) in machines.iter().filter(|(at, _)| self.member_at(*at).is_none()) {
            let generation = next.lives.entry(machine.machine()).or_insert_with(|| founder.clone());
            generation.address = Some(address.clone());
        }
        let division = Division { voters: next.voters.clone(), lives: next.lives.clone() };
        Ok(Configuration { division: Some(Box::new(division)), ..next })
    }

    /// Returns the first configuration of a new group on these machines. Each voter keeps its generation, so only its
    /// present directory is a founder.
    pub fn formation(&self, machines: &[NodeId]) -> Configuration {
        let voters = self.voters.iter().copied().filter(|node| machines.contains(&node.machine()));
        let generation = |node: &NodeId| {
            let generation = self.lives.get(&node.machine()).filter(|_| node.generation() > 0)?;
            let is_its = generation.number == node.generation();
            is_its.then(|| (node.machine(), Generation { address: None, ..generation.clone() }))
        };
        let formation = Configuration::of(voters);
        Configuration {
            lives: formation.voters.iter().filter_map(generation).collect(),
            ..formation
        }
    }

    /// Returns the final configuration after `change`, without the intermediate learner and joint
    /// stages.
    ///
    /// # Errors
    /// The change is already applied, or is invalid.
    pub fn after(&self, change: &Change) -> Result<Configuration, ChangeError> {
        let machine = match change {
            Change::Replace(member) | Change::Add(member) => member.node.machine(),
            Change::Remove(node) => node.machine(),
            Change::Join { ticket, address } => {
                return match self.joined(*ticket) {
                    Some(machine) => self.located(machine, Some(*ticket), address),
                    None => self.located(self.next_machine()?, Some(*ticket), address),
                };
            }
            Change::Locate(node, address) => {
                let is_stale = (1..=self.last_generation(*node)).contains(&node.generation());
                return match is_stale && !self.awaits(*node) {
                    true => Err(ChangeError::Impossible("it was removed meanwhile: add it again")),
                    false => self.located(node.machine(), None, address),
                };
            }
            Change::RemoveIf { node, voters } => {
                return match self.voters.iter().eq(voters) || !self.awaits(*node) {
                    true => self.after(&Change::Remove(*node)),
                    false => Err(ChangeError::Impossible("the members have changed meanwhile")),
                };
            }
            Change::Divide(machines) => return self.divided(machines),
            Change::Learn(member) => return self.with_learner(*member),
            Change::Promote { learner, replaced } => return self.promoted(*learner, *replaced),
        };
        let mut next = Configuration { outgoing: BTreeSet::new(), ..self.clone() };
        let other = |node: &NodeId| node.machine() != machine;
        next.voters.retain(other);
        next.learners.retain(other);
        match change {
            Change::Replace(member) | Change::Add(member) => {
                let present = self.member_at(machine);
                let last = self.last_generation(machine);
                let node = match (self.admitted(*member), change) {
                    (Some(node), _) if self.voters.contains(&node) && !self.is_joint() => {
                        return Err(ChangeError::AlreadySo);
                    }
                    (Some(node), _) => node,
                    (None, _) if member.node.generation() != last => {
                        return Err(ChangeError::Impossible(
                            "another node has already replaced it",
                        ));
                    }
                    (None, Change::Replace(_)) if present.is_none() => {
                        return Err(ChangeError::Impossible("it is not a member: add it first"));
                    }
                    (None, Change::Add(_)) if present.is_some() => {
                        return Err(ChangeError::Impossible("it is a member already"));
                    }
                    (None, _) => {
                        let number = next_generation(self.lives.get(&machine))?;
                        let incarnation = member.incarnation;
                        let address = self
                            .lives
                            .get(&machine)
                            .and_then(|generation| generation.address.clone());
                        next.lives.insert(machine, Generation { number, incarnation, address });
                        machine.in_generation(number)
                    }
                };
                next.voters.insert(node);
            }
            Change::Join { .. }
            | Change::Locate(..)
            | Change::Divide(_)
            | Change::Learn(_)
            | Change::Promote { .. }
            | Change::RemoveIf { .. } => {}
            Change::Remove(node) => {
                if !self.awaits(machine) {
                    return Err(ChangeError::AlreadySo);
                }
                if (1..self.last_generation(machine)).contains(&node.generation()) {
                    return Err(ChangeError::Impossible("it has joined again meanwhile"));
                }
                if next.voters.is_empty() {
                    return Err(ChangeError::Impossible("it is the last member"));
                }
                // Add a generation that belongs to no directory, so the removed node can be told
                // that its generation is obsolete.
                let number = next_generation(self.lives.get(&machine))?;
                let incarnation = Incarnation(0);
                next.lives.insert(machine, Generation { number, incarnation, address: None });
            }
        }
        Ok(next)
    }

    /// Whether a node has a vote.
    pub fn votes(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.outgoing.contains(&node)
    }

    /// All members that get the log, in order.
    pub fn members(&self) -> BTreeSet<NodeId> {
        let all = self.voters.iter().chain(&self.outgoing).chain(&self.learners);
        all.copied().collect()
    }
}

impl fmt::Display for Configuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |nodes: &BTreeSet<NodeId>| {
            nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
        };
        if self.is_joint() {
            write!(f, "{}&", list(&self.outgoing))?;
        }
        write!(f, "{}", list(&self.voters))?;
        if !self.learners.is_empty() {
            write!(f, "+{}", list(&self.learners))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(numbers: &[u32]) -> BTreeSet<NodeId> {
        numbers.iter().copied().map(NodeId).collect()
    }

    fn member(node: u32, incarnation: u64) -> Member {
        Member { node: NodeId(node), incarnation: Incarnation(incarnation) }
    }

    #[test]
    fn live_voters_campaign_in_node_order_after_the_leader() {
        let configuration = Configuration::of(nodes(&[1, 2, 3, 4, 5]));
        let turns = |leader: Option<u32>, down: &[u32]| {
            let is_down = |node: NodeId| down.contains(&node.0);
            let turn = |me| configuration.turn(NodeId(me), leader.map(NodeId), is_down);
            [1, 2, 3, 4, 5].map(turn)
        };
        assert_eq!(turns(None, &[]), [0, 1, 2, 3, 4]);
        assert_eq!(
            turns(Some(3), &[]),
            [2, 3, 4, 0, 1],
            "behind the leader, then from the first on"
        );
        let [first, second, _, _, fifth] = turns(Some(3), &[3, 4]);
        assert_eq!([fifth, first, second], [0, 1, 2], "who is down has no turn");
    }

    #[test]
    fn each_generation_is_assigned_once_and_to_one_incarnation() {
        let formed = Configuration::of(nodes(&[1, 2, 3]));
        assert_eq!(formed.admitted(member(3, 7)), None, "nobody was given a generation yet");
        let replaced = formed.after(&Change::Replace(member(3, 7))).unwrap();
        let third = NodeId(3).in_generation(1);
        assert_eq!(replaced.voters, [NodeId(1), NodeId(2), third].into());
        assert_eq!(replaced.admitted(member(3, 7)), Some(third));
        assert_eq!(replaced.admitted(member(3, 8)), None);
        assert_eq!(replaced.after(&Change::Replace(member(3, 7))), Err(ChangeError::AlreadySo));
        let late = replaced.after(&Change::Replace(member(3, 8)));
        assert!(
            matches!(late, Err(ChangeError::Impossible(_))),
            "it knows of no generation 1: {late:?}"
        );
        let in_place_of = |generation, incarnation| {
            let Member { node, incarnation } = member(3, incarnation);
            Change::Replace(Member { node: node.in_generation(generation), incarnation })
        };
        let again = replaced.after(&in_place_of(1, 8)).unwrap();
        assert_eq!(again.member_at(NodeId(3)), Some(NodeId(3).in_generation(2)));
        assert_eq!(again.admitted(member(3, 7)), None, "that one is dead for ever");
        let removed = again.after(&Change::Remove(NodeId(3))).unwrap();
        assert_eq!(removed.voters, nodes(&[1, 2]));
        assert!(matches!(removed.after(&in_place_of(3, 9)), Err(ChangeError::Impossible(_))));
        let add = |generation, incarnation| {
            let Member { node, incarnation } = member(3, incarnation);
            Change::Add(Member { node: node.in_generation(generation), incarnation })
        };
        let late = removed.after(&add(2, 8));
        assert!(
            matches!(late, Err(ChangeError::Impossible(_))),
            "from before the removal: {late:?}"
        );
        let back = removed.after(&add(3, 8)).unwrap();
        assert_eq!(
            back.member_at(NodeId(3)),
            Some(NodeId(3).in_generation(4)),
            "a new generation all the same"
        );
        let fourth = back.after(&Change::Add(member(4, 1))).unwrap();
        assert_eq!(fourth.voters.len(), 4);
        let impossible = fourth.after(&Change::Add(member(4, 2)));
        assert!(matches!(impossible, Err(ChangeError::Impossible(_))));
        let alone = Configuration::of(nodes(&[1]));
        assert!(matches!(alone.after(&Change::Remove(NodeId(1))), Err(ChangeError::Impossible(_))));
        assert_eq!(alone.after(&Change::Remove(NodeId(2))), Err(ChangeError::AlreadySo));
    }

    fn at(port: u16) -> Address {
        let of = |port: u16| format!("127.0.0.1:{port}");
        Address { peer: of(port), client: of(port + 100) }
    }

    #[test]
    fn node_numbers_are_never_reused_and_expected_machines_may_join() {
        let formed = Configuration::of(nodes(&[1, 2, 3]));
        let join =
            |ticket: u64, port| Change::Join { ticket: Incarnation(ticket), address: at(port) };
        let four = formed.after(&join(7, 1)).unwrap();
        assert_eq!((four.joined(Incarnation(7)), &four.voters), (Some(NodeId(4)), &formed.voters));
        assert!(four.is_expected(NodeId(4)) && !four.is_expected(NodeId(5)));
        assert_eq!(four.admitted(member(4, 7)), None, "a ticket is no directory");
        assert_eq!(four.after(&join(7, 1)), Err(ChangeError::AlreadySo));
        let elsewhere = four.after(&join(7, 2)).unwrap();
        assert_eq!(elsewhere.joined(Incarnation(7)), Some(NodeId(4)), "the same number");
        let five = four.after(&join(8, 2)).unwrap();
        assert_eq!(five.joined(Incarnation(8)), Some(NodeId(5)));
        let taken_in = five.after(&Change::Add(member(4, 70))).unwrap();
        assert_eq!(taken_in.admitted(member(4, 70)), Some(NodeId(4).in_generation(1)));
        assert_eq!(taken_in.lives[&NodeId(4)].address, Some(at(1)), "it is still there");
        assert!(!taken_in.is_expected(NodeId(4)));
        // The number of a node that was removed or never joined is not reused.
        let gone = taken_in.after(&Change::Remove(NodeId(4))).unwrap();
        let gone = gone.after(&Change::Remove(NodeId(5))).unwrap();
        assert_eq!(gone.after(&Change::Remove(NodeId(5))), Err(ChangeError::AlreadySo));
        assert!(!gone.is_expected(NodeId(5)) && gone.joined(Incarnation(8)).is_none());
        assert_eq!(gone.after(&join(9, 3)).unwrap().joined(Incarnation(9)), Some(NodeId(6)));
        // A manually added machine may join with any directory.
        let back = gone.after(&Change::Locate(NodeId(4), at(4))).unwrap();
        assert!(back.is_expected(NodeId(4)));
        assert_eq!(back.last_generation(NodeId(4)), 2, "and it is another generation");
        // A member that has moved is the same member.
        let moved = taken_in.after(&Change::Locate(NodeId(4), at(5))).unwrap();
        assert_eq!(moved.admitted(member(4, 70)), Some(NodeId(4).in_generation(1)));
        let founder = formed.after(&Change::Locate(NodeId(3), at(5))).unwrap();
        assert_eq!(
            (founder.member_at(NodeId(3)), founder.last_generation(NodeId(3))),
            (Some(NodeId(3)), 0)
        );
        let ages = [&formed, &four, &elsewhere, &five, &taken_in, &gone, &back];
        let ages: Vec<u64> = ages.iter().map(|configuration| configuration.changes()).collect();
        assert!(ages.is_sorted(), "{ages:?}");
        let many =
            (0..EXPECTED_MAX as u64).fold(formed, |known, n| known.after(&join(n + 1, 1)).unwrap());
        assert!(matches!(many.after(&join(99, 1)), Err(ChangeError::Impossible(_))));
    }

    #[test]
    fn stale_removal_of_a_learner_spares_it_once_it_votes() {
        let (three, fourth) = (Configuration::of(nodes(&[1, 2, 3])), NodeId(4));
        let expected = three.after(&three.locate(fourth, Address::default())).unwrap();
        let learning = expected.after(&Change::Learn(member(4, 7))).unwrap();
        let swap = Change::Promote { learner: fourth.in_generation(1), replaced: Some(NodeId(3)) };
        let swapped = learning.after(&swap).unwrap();
        for removal in [&expected, &learning].map(|seen| seen.guarded_removal(fourth)) {
            assert!(!learning.after(&removal).unwrap().awaits(fourth));
            assert!(matches!(swapped.after(&removal), Err(ChangeError::Impossible(_))));
        }
    }

    #[test]
    fn a_delayed_request_to_add_a_machine_does_not_undo_its_removal() {
        let formed = Configuration::of(nodes(&[1, 2, 3]));
        let add = formed.locate(NodeId(4), at(1));
        let expected = formed.after(&add).unwrap();
        let joined = expected.after(&Change::Add(member(4, 7))).unwrap();
        for before in [expected, joined] {
            assert_eq!(before.after(&add), Err(ChangeError::AlreadySo));
            let removed = before.after(&Change::Remove(NodeId(4))).unwrap();
            assert!(matches!(removed.after(&add), Err(ChangeError::Impossible(_))));
            let again = removed.after(&removed.locate(NodeId(4), at(1))).unwrap();
            assert!(again.is_expected(NodeId(4)));
        }
    }

    #[test]
    fn delayed_removal_does_not_remove_a_node_that_has_rejoined() {
        let (formed, third) = (Configuration::of(nodes(&[1, 2, 3])), NodeId(3));
        let removal = formed.removal(third);
        let removed = formed.after(&removal).unwrap();
        let expected = removed.after(&removed.locate(third, at(1))).unwrap();
        let add = Change::Add(Member { node: third.in_generation(1), ..member(3, 7) });
        let back = expected.after(&add).unwrap();
        assert!(matches!(back.after(&removal), Err(ChangeError::Impossible(_))));
        assert_eq!(back.after(&back.removal(third)).unwrap().member_at(third), None);
    }

    #[test]
    fn a_configuration_reads_back_with_and_without_addresses() {
        let formed = Configuration::of(nodes(&[1, 2, 3]));
        let replaced = formed.after(&Change::Replace(member(3, 7))).unwrap();
        let four = replaced.after(&Change::Locate(NodeId(4), at(1))).unwrap();
        let divided = formed.after(&Change::Divide(vec![])).unwrap();
        for configuration in [formed, replaced, four, divided] {
            let bytes = crate::encode(&configuration);
            assert_eq!(rmp_serde::from_slice::<Configuration>(&bytes).unwrap(), configuration);
        }
    }

    #[test]
    fn sharding_records_the_members_at_the_time_of_the_change() {
        let formed = Configuration::of(nodes(&[1, 2, 3]));
        let replaced = formed.after(&Change::Replace(member(3, 7))).unwrap();
        let divided = replaced.after(&Change::Divide(vec![(NodeId(4), at(1))])).unwrap();
        assert_eq!(divided.after(&Change::Divide(vec![])), Err(ChangeError::AlreadySo));
        let later = divided.after(&Change::Remove(NodeId(1))).unwrap();
        let members = later.division.unwrap().members();
        assert_eq!(members.voters, replaced.voters);
        assert!(members.is_expected(NodeId(4)) && !members.is_expected(NodeId(1)));
        let formation = members.formation(&[NodeId(2), NodeId(3)]);
        assert_eq!(formation.voters, [NodeId(2), NodeId(3).in_generation(1)].into());
        assert_eq!(formation.admitted(member(3, 7)), Some(NodeId(3).in_generation(1)));
        assert_eq!(formation.admitted(member(3, 8)), None, "another directory is no founder");
    }

    #[test]
    fn repeated_replace_promotes_the_new_generation_from_learner_to_voter() {
        let formed = Configuration::of(nodes(&[1, 2, 3]));
        let target = formed.after(&Change::Replace(member(3, 7))).unwrap();
        let third = NodeId(3).in_generation(1);
        let learners = [third].into();
        let half_way = Configuration { learners, lives: target.lives.clone(), ..formed.clone() };
        assert_eq!(half_way.admitted(member(3, 7)), Some(third));
        assert_eq!(half_way.after(&Change::Replace(member(3, 7))), Ok(target));
        // The member loses its disk again.
        let other = Member { node: third, ..member(3, 8) };
        let next = half_way.after(&Change::Replace(other)).unwrap();
        assert_eq!(next.members(), [NodeId(1), NodeId(2), NodeId(3).in_generation(2)].into());
    }

    #[test]
    fn one_step_swaps_a_voter_for_a_learner() {
        let formed = Configuration::of(nodes(&[1, 2, 3]));
        let learn = Change::Learn(member(4, 7));
        assert!(matches!(formed.after(&learn), Err(ChangeError::Impossible(_))), "not expected");
        let expected = formed.after(&formed.locate(NodeId(4), at(1))).unwrap();
        let (learning, learner) = (expected.after(&learn).unwrap(), NodeId(4).in_generation(1));
        assert_eq!((&learning.voters, &learning.learners), (&formed.voters, &[learner].into()));
        assert_eq!(learning.after(&learn), Err(ChangeError::AlreadySo));
        let swap = Change::Promote { learner, replaced: Some(NodeId(3)) };
        let swapped = learning.after(&swap).unwrap();
        assert_eq!(swapped.members(), [NodeId(1), NodeId(2), learner].into());
        assert_eq!((swapped.voters.len(), swapped.last_generation(NodeId(3))), (3, 1));
        assert_eq!(swapped.after(&swap), Err(ChangeError::AlreadySo));
        // The learner loses its disk. A delayed swap must not give the lost directory a vote.
        let again = learning.after(&Change::Learn(Member { node: learner, ..member(4, 8) }));
        let again = again.unwrap();
        assert_eq!(again.learners, [NodeId(4).in_generation(2)].into());
        assert!(matches!(again.after(&swap), Err(ChangeError::Impossible(_))));
    }

    #[test]
    fn quorum_is_a_majority_of_each_voter_set_in_a_joint_configuration() {
        let one = Configuration::of(nodes(&[1, 2, 3]));
        assert!(one.has_quorum(|node| node.0 <= 2));
        assert!(!one.has_quorum(|node| node.0 == 1));
        let joint = Configuration { outgoing: nodes(&[3, 4, 5]), ..one };
        assert!(!joint.has_quorum(|node| node.0 <= 3), "one of three old voters");
        assert!(joint.has_quorum(|node| node.0 >= 2 && node.0 <= 4));
        assert!(!Configuration::default().has_quorum(|_| true));
    }
}
