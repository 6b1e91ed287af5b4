//! The name of an actor: node, group, role.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use crate::{GroupId, NodeId};

/// An actor's role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Role {
    /// Paxos: promises and votes.
    Acceptor,
    /// Paxos: ballots, phases 1 and 2.
    Proposer,
    /// Paxos: what is chosen, in order.
    Learner,
    /// Raft: one peer.
    Raft,
    /// The replicated state machine: orders and applies commands, and replies.
    Rsm,
    /// The key/value server.
    KvServer,
    /// Moves shards between groups.
    #[serde(rename = "Mover")]
    Migrator,
    /// Assigns shards to groups.
    ShardMaster,
    /// A client of the store.
    Clerk,
    /// The Redis protocol.
    Gateway,
    /// The write-ahead journal of the node.
    Journal,
    /// Atomic files of the node.
    Files,
    /// Transfers snapshots between nodes.
    #[serde(rename = "Courier")]
    Snapshots,
    /// Adds nodes to its group and removes them.
    #[serde(rename = "Steward")]
    Membership,
    /// Links to the other nodes.
    Cluster,
    /// Reports the status of all nodes.
    Monitor,
    /// Spreads groups, replicas and shards over the nodes.
    Placement,
    /// A sender that is not an actor, such as a test or a debug endpoint.
    Outside,
}

/// The names that releases have used for three roles. Metrics and `/debug/actors` keep them.
const RELEASED: [(Role, &str); 3] =
    [(Role::Migrator, "mover"), (Role::Snapshots, "courier"), (Role::Membership, "steward")];

const ROLES: [(Role, &str); 18] = [
    (Role::Acceptor, "acceptor"),
    (Role::Proposer, "proposer"),
    (Role::Learner, "learner"),
    (Role::Raft, "raft"),
    (Role::Rsm, "rsm"),
    (Role::KvServer, "kvserver"),
    (Role::Migrator, "migrator"),
    (Role::ShardMaster, "shardmaster"),
    (Role::Clerk, "clerk"),
    (Role::Gateway, "gateway"),
    (Role::Journal, "journal"),
    (Role::Files, "files"),
    (Role::Snapshots, "snapshots"),
    (Role::Membership, "membership"),
    (Role::Cluster, "cluster"),
    (Role::Monitor, "monitor"),
    (Role::Placement, "placement"),
    (Role::Outside, "outside"),
];

impl Role {
    /// The role with this name, or with this former name.
    pub fn named(text: &str) -> Option<Role> {
        ROLES.iter().chain(&RELEASED).find(|(_, name)| *name == text).map(|(role, _)| *role)
    }

    /// Whether this role is part of a consensus engine. The names of such actors include the node's
    /// generation.
    pub fn is_of_engine(self) -> bool {
        matches!(self, Role::Acceptor | Role::Proposer | Role::Learner | Role::Raft)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = ROLES.iter().find(|(role, _)| role == self).map_or("?", |(_, text)| text);
        f.write_str(text)
    }
}

const ARCHIVER: &str = "archiver";
const FETCHER: &str = "fetcher";
const SCANNER: &str = "scanner";

/// An actor's name, such as `n2/g1/acceptor`, or `n2/gateway` for an actor without a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Name {
    /// The node that runs the actor.
    pub node: NodeId,
    /// The actor's group; group 0 for none.
    pub group: GroupId,
    /// The actor's role.
    pub role: Role,
}

impl Name {
    /// The name of a group's actor.
    pub fn new(node: NodeId, group: GroupId, role: Role) -> Self {
        Name { node, group, role }
    }

    /// The name of an actor that serves the whole node.
    pub fn of_node(node: NodeId, role: Role) -> Self {
        Name { node, group: GroupId(0), role }
    }

    /// The name of a node's archiver. Programs match on all of [`Role`], so it is a monitor in a group that never exists.
    pub fn archiver(node: NodeId) -> Self {
        Name { node, group: GroupId(u32::MAX), role: Role::Monitor }
    }

    /// The name of the actor that reads a node's cold values. It is formed like [`Name::archiver`].
    pub fn fetcher(node: NodeId) -> Self {
        Name { role: Role::Files, ..Name::archiver(node) }
    }

    /// The name of the actor that executes a node's long reads of cold values. It is formed like [`Name::archiver`].
    pub fn scanner(node: NodeId) -> Self {
        Name { group: GroupId(u32::MAX - 1), ..Name::fetcher(node) }
    }

    /// The same role in the same group, on another node.
    pub fn on(self, node: NodeId) -> Self {
        Name { node, ..self }
    }

    /// The name in the spelling of earlier releases. Metric labels use it, because they must not
    /// change.
    pub fn released(self) -> String {
        let text = self.to_string();
        match RELEASED.iter().find(|(role, _)| *role == self.role) {
            Some((role, former)) => text.replace(&role.to_string(), former),
            None => text,
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Name::archiver(self.node) {
            write!(f, "{}/{ARCHIVER}", self.node)
        } else if *self == Name::fetcher(self.node) {
            write!(f, "{}/{FETCHER}", self.node)
        } else if *self == Name::scanner(self.node) {
            write!(f, "{}/{SCANNER}", self.node)
        } else if self.group == GroupId(0) {
            write!(f, "{}/{}", self.node, self.role)
        } else {
            write!(f, "{}/{}/{}", self.node, self.group, self.role)
        }
    }
}

/// The error for a string that is not a valid [`Name`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not an actor's name; write n2/g1/acceptor or n2/gateway")]
pub struct ParseNameError(String);

impl FromStr for Name {
    type Err = ParseNameError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bad = || ParseNameError(text.chars().take(64).collect());
        let number = |part: &str, letter: char| -> Option<u32> {
            part.strip_prefix(letter).and_then(|digits| digits.parse().ok())
        };
        let node_of = |part: &str| {
            let (machine, generation) = part.split_once('.').unwrap_or((part, "0"));
            let machine = number(machine, 'n').filter(|number| *number <= NodeId::NUMBER_MAX)?;
            Some(NodeId(machine).in_generation(generation.parse().ok()?))
        };
        let parts: Vec<&str> = text.split('/').collect();
        let (node, group, role_text) = match parts[..] {
            [node, ARCHIVER] => return node_of(node).map(Name::archiver).ok_or_else(bad),
            [node, FETCHER] => return node_of(node).map(Name::fetcher).ok_or_else(bad),
            [node, SCANNER] => return node_of(node).map(Name::scanner).ok_or_else(bad),
            [node, role] => (node, "g0", role),
            [node, group, role] => (node, group, role),
            _ => return Err(bad()),
        };
        Ok(Name {
            node: node_of(node).ok_or_else(bad)?,
            group: GroupId(number(group, 'g').ok_or_else(bad)?),
            role: Role::named(role_text).ok_or_else(bad)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn actor_name_round_trips_through_its_string_form() {
        for (role, _) in ROLES {
            for (group, generation) in [(0, 0), (7, 0), (7, 2)] {
                let name = Name::new(NodeId(3).in_generation(generation), GroupId(group), role);
                assert_eq!(name.to_string().parse(), Ok(name));
                assert_eq!(name.released().parse(), Ok(name));
            }
        }
        let archiver = Name::archiver(NodeId(3));
        assert_eq!(("n3/archiver".parse(), &*archiver.to_string()), (Ok(archiver), "n3/archiver"));
        for bad in [
            "",
            "n1",
            "n1/g1/nobody",
            "x1/g1/rsm",
            "n1/g1/rsm/more",
            "n99999999999/rsm",
            "n65536/rsm",
        ] {
            assert!(bad.parse::<Name>().is_err(), "{bad}");
        }
    }
}
