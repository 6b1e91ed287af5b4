//! Checks member ids. Each generation is assigned once, to one directory, before any actor uses it.
//! A node that has lost its disk never reuses an earlier generation.

use std::collections::{BTreeMap, BTreeSet};

use quorate_node::hosting::REPLICA_EPOCH_SHIFT;
use quorate_protocol::{Configuration, Incarnation, NodeId};
use quorate_raft::{LogIndex, Term};

use super::violation::{Checked, broken};

/// Whether a majority of the voters agrees, and a majority of the outgoing voters too.
pub(super) fn has_majority(of: &Configuration, agrees: impl Fn(NodeId) -> bool) -> bool {
    has_majority_or(of, agrees, |_| false)
}

/// Like `has_majority`, but a set of voters also passes if `may` accepts it.
pub(super) fn has_majority_or(
    of: &Configuration,
    agrees: impl Fn(NodeId) -> bool,
    may: impl Fn(&BTreeSet<NodeId>) -> bool,
) -> bool {
    let decide = |voters: &BTreeSet<NodeId>| {
        2 * voters.iter().filter(|node| agrees(**node)).count() > voters.len() || may(voters)
    };
    decide(&of.voters) && (!of.is_joint() || decide(&of.outgoing))
}

/// For each testimony: its author, the lost voter, and the ballot or term above which the third
/// voter may decide alone.
#[derive(Default)]
pub(super) struct Testimonies<T>(Vec<(NodeId, NodeId, T)>);

impl<T: Ord> Testimonies<T> {
    pub(super) fn on_testified(&mut self, by: NodeId, lost: NodeId, above: T) {
        self.0.push((by, lost, above));
    }

    /// Whether a voter may decide alone, in this ballot or term.
    pub(super) fn may_decide_alone(&self, node: NodeId, voters: &BTreeSet<NodeId>, at: &T) -> bool {
        self.0.iter().enumerate().any(|(index, (by, lost, above))| {
            // A voter that testifies gives up its own right to decide alone, and nobody else's.
            let gives_up = |(other, about, later): &(NodeId, NodeId, T)| {
                *other == node && about == lost && later >= above
            };
            at > above
                && *voters == [*by, *lost, node].into()
                && !self.0[index..].iter().any(gives_up)
        })
    }
}

/// The members of a group according to its log.
pub(super) struct Members {
    /// The newest configuration that is chosen.
    newest: Configuration,
    /// The directory that got each generation.
    given: BTreeMap<NodeId, Incarnation>,
    /// For each former member, the log index and leader's term of the first chosen configuration
    /// without it.
    ended: BTreeMap<NodeId, (LogIndex, Term)>,
}

impl Members {
    /// Creates the checker for a group with these first members.
    pub(super) fn new(formation: &Configuration) -> Self {
        let given = formation.lives.iter().map(|(machine, generation)| {
            (machine.in_generation(generation.number), generation.incarnation)
        });
        Members { newest: formation.clone(), given: given.collect(), ended: BTreeMap::new() }
    }

    /// Whether a member id belongs to a directory, in any of its replica epochs. `incarnation` is
    /// `None` for a founder's directory.
    pub(super) fn is_of(&self, node: NodeId, incarnation: Option<Incarnation>) -> bool {
        let directory = incarnation.map_or(node.machine().0.into(), |incarnation| incarnation.0);
        match node.generation() {
            0 => incarnation.is_none(),
            _ => self
                .given
                .get(&node)
                .is_some_and(|given| given.0 % (1 << REPLICA_EPOCH_SHIFT) == directory),
        }
    }

    /// The newest configuration that is chosen.
    pub(super) fn newest(&self) -> &Configuration {
        &self.newest
    }

    /// The next configuration is chosen.
    pub(super) fn on_chosen(&mut self, next: &Configuration, at: (LogIndex, Term)) -> Checked {
        for (machine, generation) in &next.lives {
            let node = machine.in_generation(generation.number);
            let before = self.newest.lives.get(machine).map_or(0, |generation| generation.number);
            let same = self.given.get(&node).is_none_or(|to| *to == generation.incarnation);
            if generation.number < before || !same {
                let text = format!("{node} was assigned to {}: {next}", generation.incarnation);
                return broken("a-life-is-given-once", text);
            }
            self.given.insert(node, generation.incarnation);
        }
        let former = std::mem::replace(&mut self.newest, next.clone());
        let members = self.newest.members();
        let last = |node: &NodeId| {
            next.lives.get(&node.machine()).map_or(0, |generation| generation.number)
        };
        let former = former.members().into_iter().filter(|node| node.generation() < last(node));
        let ended = former.filter(|node| !members.contains(node));
        ended.for_each(|node| _ = self.ended.entry(node).or_insert(at));
        if let Some(back) = members.iter().find(|node| self.ended.contains_key(node)) {
            return broken("the-dead-stay-dead", format!("{back} is a member again: {next}"));
        }
        Ok(())
    }

    /// Checks a configuration that `node` reports.
    pub(super) fn on_report(&self, node: NodeId, reported: &Configuration) -> Checked {
        for (machine, generation) in &reported.lives {
            let name = machine.in_generation(generation.number);
            if self.given.get(&name) != Some(&generation.incarnation) {
                let text = format!(
                    "{node} reports that {name} is {}, but that was never chosen",
                    generation.incarnation
                );
                return broken("only-the-chosen-are-members", text);
            }
        }
        Ok(())
    }

    /// Checks that a directory may act as `node`. `incarnation` is `None` for a founder's
    /// directory.
    pub(super) fn on_act(&self, node: NodeId, incarnation: Option<Incarnation>) -> Checked {
        if !self.is_of(node, incarnation) {
            let text = match incarnation {
                Some(incarnation) => format!("{incarnation} acts as {node}"),
                None => format!("a founder's directory acts as {node}"),
            };
            return broken("only-the-named-act", text);
        }
        Ok(())
    }

    /// Whether a member counts towards a quorum at this index: it was not removed earlier.
    pub(super) fn counts_at(&self, node: NodeId, at: LogIndex) -> bool {
        self.ended.get(&node).is_none_or(|(end, _)| at <= *end)
    }

    /// Whether a configuration without this member is chosen.
    pub(super) fn is_former(&self, node: NodeId) -> bool {
        self.ended.contains_key(&node)
    }

    /// Whether a member's vote counts in a term.
    pub(super) fn counts_in(&self, node: NodeId, term: Term) -> bool {
        self.ended.get(&node).is_none_or(|(_, end)| term < *end)
    }

    /// Whether a machine with this incarnation is a voter in every configuration that may be in
    /// force.
    pub(super) fn is_intact(&self, machine: NodeId, incarnation: Option<Incarnation>) -> bool {
        let node = self.newest.member_at(machine).filter(|node| self.is_of(*node, incarnation));
        let votes = |node: NodeId| {
            let old = &self.newest.outgoing;
            self.newest.voters.contains(&node) && (old.is_empty() || old.contains(&node))
        };
        node.is_some_and(votes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn testimony_ends_only_its_own_author_s_right_to_decide_alone() {
        let [former, witness, lost, third] = [1, 2, 3, 6].map(NodeId);
        let (mut testimonies, voters) = (Testimonies::default(), [witness, lost, third].into());
        testimonies.on_testified(witness, lost, 5);
        testimonies.on_testified(former, lost, 5);
        assert!(testimonies.may_decide_alone(third, &voters, &6));
        assert!(!testimonies.may_decide_alone(third, &voters, &5));
        testimonies.on_testified(third, lost, 6);
        assert!(!testimonies.may_decide_alone(third, &voters, &7));
        assert!(testimonies.may_decide_alone(witness, &voters, &7));
    }
}
