//! Identities: nodes, groups, incarnations.

use std::{collections::BTreeSet, fmt};

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// A node's number and generation. The lower 16 bits hold the number, from 1 to 65535; 0 means no
/// node. The upper 16 bits hold the generation: 0 for a founder, and higher each time the group
/// admits the node.
///
/// Each generation is a distinct group member, and messages from an earlier generation never count
/// for a later one. [`machine`] identifies the machine itself, with its address, disk and clients.
///
/// [`machine`]: NodeId::machine
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct NodeId(pub u32);

impl NodeId {
    /// The highest number of a node.
    pub const NUMBER_MAX: u32 = 0xffff;

    /// Returns the machine's id, without the generation.
    pub fn machine(self) -> NodeId {
        NodeId(self.0 & NodeId::NUMBER_MAX)
    }

    /// Returns the generation.
    pub fn generation(self) -> u16 {
        (self.0 >> 16) as u16
    }

    /// Returns the id of the same machine in the given generation.
    pub fn in_generation(self, generation: u16) -> NodeId {
        NodeId(self.machine().0 | (u32::from(generation) << 16))
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.machine().0)?;
        match self.generation() {
            0 => Ok(()),
            generation => write!(f, ".{generation}"),
        }
    }
}

/// Permanently lost members, which a configuration may still list. It stores the latest fenced
/// generation of each machine. All earlier generations are fenced too.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Fenced(BTreeSet<NodeId>);

impl Fenced {
    /// Fences `node` and its earlier generations.
    pub fn fence(&mut self, node: NodeId) {
        if !self.holds(node) {
            self.0.retain(|other| other.machine() != node.machine());
            self.0.insert(node);
        }
    }

    /// Fences every member in `others`.
    pub fn fence_all(&mut self, others: &Fenced) {
        others.0.iter().for_each(|node| self.fence(*node));
    }

    /// Whether `node` is fenced.
    pub fn holds(&self, node: NodeId) -> bool {
        self.0.iter().any(|last| last.machine() == node.machine() && node <= *last)
    }

    /// Whether no member is fenced.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// A replica group's number, from 1. Group 0 is the shardmaster's and owns no shards. In an actor's
/// name, 0 marks a node-wide actor. As a shard's owner, it means unassigned.
#[derive(Display)]
#[display("g{_0}")]
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct GroupId(pub u32);

/// A random id that is generated when a data directory is first used, and stored in it. A node that
/// loses its disk returns with a new incarnation (docs/internals/decisions.md, members).
#[derive(Display)]
#[display("{_0:016x}")]
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Incarnation(pub u64);

/// A group member: one incarnation of a node. Promises and votes belong to a member, never to a
/// node.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display,
)]
#[display("{node}@{incarnation}")]
pub struct Member {
    /// The node.
    pub node: NodeId,
    /// The id of the node's data directory.
    pub incarnation: Incarnation,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fencing_a_member_also_fences_its_earlier_generations() {
        let mut fenced = Fenced::default();
        let node = NodeId(3);
        fenced.fence(node.in_generation(2));
        fenced.fence(node.in_generation(1));
        fenced.fence(NodeId(1));
        assert!(
            fenced.holds(node) && fenced.holds(node.in_generation(2)) && fenced.holds(NodeId(1))
        );
        assert!(!fenced.holds(node.in_generation(3)) && !fenced.holds(NodeId(2)));
        let mut others = Fenced::default();
        others.fence(node.in_generation(3));
        fenced.fence_all(&others);
        assert!(fenced.holds(node.in_generation(3)));
        assert_eq!(fenced.0.len(), 2, "one of each machine");
    }
}
