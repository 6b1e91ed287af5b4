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
    /// Copies logs and states to the archive.
    Archiver,
    /// Reads cold values.
    Fetcher,
    /// Executes long reads of cold values.
    Scanner,
}

/// How metrics and `/debug/actors` spell three roles.
const LABELS: [(Role, &str); 3] =
    [(Role::Migrator, "mover"), (Role::Snapshots, "courier"), (Role::Membership, "steward")];

const ROLES: [(Role, &str); 21] = [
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
    (Role::Archiver, "archiver"),
    (Role::Fetcher, "fetcher"),
    (Role::Scanner, "scanner"),
];

impl Role {
    /// The role with this name, or with this label.
    pub fn named(text: &str) -> Option<Role> {
        ROLES.iter().chain(&LABELS).find(|(_, name)| *name == text).map(|(role, _)| *role)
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

/// Links and traces have no code for these roles. They take another role in a group that never exists.
const STAND_INS: [(Role, (Role, GroupId)); 3] = [
    (Role::Archiver, (Role::Monitor, GroupId(u32::MAX))),
    (Role::Fetcher, (Role::Files, GroupId(u32::MAX))),
    (Role::Scanner, (Role::Files, GroupId(u32::MAX - 1))),
];

/// A [`Name`] as links and traces hold it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct EncodedName {
    /// The actor's node.
    pub node: NodeId,
    /// Its group, or that of its stand-in.
    pub group: GroupId,
    /// Its role, or that of its stand-in.
    pub role: Role,
}

impl From<Name> for EncodedName {
    fn from(Name { node, group, role }: Name) -> Self {
        let (role, group) =
            STAND_INS.iter().find(|it| it.0 == role).map_or((role, group), |it| it.1);
        EncodedName { node, group, role }
    }
}

impl From<EncodedName> for Name {
    fn from(EncodedName { node, group, role }: EncodedName) -> Self {
        let found = STAND_INS.iter().find(|it| it.1 == (role, group));
        found.map_or(Name { node, group, role }, |it| Name::of_node(node, it.0))
    }
}

/// An actor's name, such as `n2/g1/acceptor`, or `n2/gateway` for an actor without a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "EncodedName", into = "EncodedName")]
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

    /// The same role in the same group, on another node.
    pub fn on(self, node: NodeId) -> Self {
        Name { node, ..self }
    }

    /// The name as metrics and `/debug/actors` spell it.
    pub fn label(self) -> String {
        let text = self.to_string();
        match LABELS.iter().find(|(role, _)| *role == self.role) {
            Some((role, label)) => text.replace(&role.to_string(), label),
            None => text,
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.group == GroupId(0) {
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
                assert_eq!(name.label().parse(), Ok(name));
            }
        }
        for (role, _) in STAND_INS {
            let name = Name::of_node(NodeId(3), role);
            assert_eq!(crate::decode(&crate::encode(&name)), Ok(name));
        }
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
