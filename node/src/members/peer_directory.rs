//! The addresses of the cluster's machines, and the file that keeps them.
//!
//! Each node's settings list the founders' addresses. The log holds the addresses of later members
//! and of founders that moved, as part of the configuration. A starting node must reach a peer
//! before it can learn anything, so it saves its latest configuration in a file.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use quorate_cluster::Peer;
use quorate_gateway::Member;
use quorate_persistence::{Disk, FileError, RealDisk, read_atomic};
use quorate_protocol::{Address, Configuration, NodeId};
use serde::{Deserialize, Serialize};

use crate::{
    config::NodeConfig,
    error::{FormatError, StateFileError},
};

/// The format of the file that this version writes, and the newest that it reads.
pub const PEER_DIRECTORY_FORMAT: u32 = 1;

/// The content of the members file.
#[derive(Serialize, Deserialize)]
struct Remembered {
    format: u32,
    configuration: Configuration,
}

/// Encodes the members file.
pub fn encode(configuration: &Configuration) -> Vec<u8> {
    let remembered =
        Remembered { format: PEER_DIRECTORY_FORMAT, configuration: configuration.clone() };
    rmp_serde::to_vec_named(&remembered).expect("numbers and strings can be encoded")
}

/// Decodes the members file.
///
/// # Errors
/// The content is malformed or has a newer format.
pub fn from_bytes(bytes: &[u8]) -> Result<Configuration, FormatError> {
    /// The field common to all formats.
    #[derive(Deserialize)]
    struct Format {
        format: u32,
    }
    let unreadable = |error| FormatError::Malformed { what: "members", error };
    let Format { format } = rmp_serde::from_slice(bytes).map_err(unreadable)?;
    if format > PEER_DIRECTORY_FORMAT {
        return Err(FormatError::Newer { format, newest: PEER_DIRECTORY_FORMAT });
    }
    let found: Remembered = rmp_serde::from_slice(bytes).map_err(unreadable)?;
    Ok(found.configuration)
}

/// Reads the members file. Returns `None` if it is missing or corrupt, since peers resend the
/// configuration.
///
/// # Errors
/// The file cannot be read or decoded.
pub fn load(disk: &dyn Disk, path: &Path) -> Result<Option<Configuration>, StateFileError> {
    let bytes = match read_atomic(disk, path) {
        Err(error @ FileError::Corrupt { .. }) => {
            tracing::warn!("{error}; asking the other nodes for the members");
            None
        }
        read => read?,
    };
    let members = bytes.map(|bytes| from_bytes(&bytes)).transpose();
    members.map_err(|error| StateFileError::Format(path.into(), error))
}

/// The addresses that the members file has for the node itself, if any.
pub fn saved_address(config: &NodeConfig) -> Option<Address> {
    let bytes = read_atomic(&RealDisk, &config.dir.join("members")).ok()??;
    from_bytes(&bytes).ok()?.lives.remove(&NodeId(config.node))?.address
}

/// Whether a group had the `reported` members before the `known` ones. An engine that restarts reports those of its checkpoint
/// until it hears from a leader, and the placement would take the missing nodes for gone.
pub(crate) fn precedes(reported: &Configuration, known: &Configuration) -> bool {
    // A promotion does not count as a change.
    reported.changes() < known.changes() || !reported.learners.is_disjoint(&known.voters)
}

/// The machines of the cluster, as far as this node knows.
#[derive(Clone, Debug)]
pub(crate) struct PeerDirectory {
    me: NodeId,
    /// The addresses from the node's configuration file, and the last ones of removed machines.
    configured: BTreeMap<NodeId, Address>,
    founders: BTreeSet<NodeId>,
    /// The latest known configuration.
    newest: Configuration,
    /// Addresses in the log that belong to the original cluster, if this one is a fork.
    foreign: Vec<String>,
}

impl PeerDirectory {
    /// Builds the directory from the node's settings and the saved configuration.
    pub(crate) fn new(config: &NodeConfig, remembered: Option<Configuration>) -> Self {
        let address = |peer: &crate::config::Peer| Address {
            peer: peer.peer.clone(),
            client: peer.resp.clone(),
        };
        let configured = config.nodes.iter().map(|peer| (NodeId(peer.node), address(peer)));
        let founders = config.nodes.iter().filter(|peer| !peer.joined);
        PeerDirectory {
            me: NodeId(config.node),
            configured: configured.collect(),
            founders: founders.map(|peer| NodeId(peer.node)).collect(),
            newest: remembered.unwrap_or_default(),
            foreign: vec![],
        }
    }

    /// Excludes these addresses, so that neither nodes nor clients are directed to them.
    pub(crate) fn without(self, foreign: Vec<String>) -> Self {
        PeerDirectory { foreign, ..self }
    }

    /// Records a chosen configuration. Returns false if it is not newer. A starting engine replays
    /// old configurations, and peers may lag on the latest change.
    pub(crate) fn learn(&mut self, configuration: &Configuration) -> bool {
        let (known, incoming) = (self.newest.changes(), configuration.changes());
        let is_under_way = configuration.is_joint() && !self.newest.is_joint();
        let is_news = (incoming > known || !precedes(configuration, &self.newest) && !is_under_way)
            && !configuration.voters.is_empty()
            && *configuration != self.newest;
        if is_news {
            // The new configuration may differ only in an address.
            if configuration.to_string() != self.newest.to_string() {
                tracing::info!("the members are {configuration}");
            }
            // The log forgets a machine's address when its removal begins, but the links must still
            // hear of the removal.
            for machine in self.machines() {
                if configuration.lives.get(&machine).is_some_and(|next| next.address.is_none()) {
                    let address = self.address(machine);
                    self.configured.entry(machine).or_insert(address);
                }
            }
            self.newest = configuration.clone();
        }
        is_news
    }

    /// Returns a configuration that a peer has reported, with the known addresses unless it is
    /// certainly newer. A new address does not count as a change, so the peer may lag on one.
    pub(crate) fn with_known_addresses(&self, mut reported: Configuration) -> Configuration {
        if reported.changes() == self.newest.changes() {
            for (machine, generation) in &mut reported.lives {
                if let Some(known) = self.newest.lives.get(machine) {
                    generation.address.clone_from(&known.address);
                }
            }
        }
        reported
    }

    /// Returns the latest known configuration. It has no voters until one is learned.
    pub(crate) fn newest(&self) -> &Configuration {
        &self.newest
    }

    /// Whether the directory holds information that the node's settings lack.
    pub(crate) fn is_worth_a_file(&self) -> bool {
        !self.newest.lives.is_empty()
    }

    /// The nodes that formed the cluster.
    pub(crate) fn founders(&self) -> Vec<NodeId> {
        self.founders.iter().copied().collect()
    }

    /// Returns a machine's addresses.
    pub(crate) fn address(&self, machine: NodeId) -> Address {
        let configured = self.configured.get(&machine).cloned().unwrap_or_default();
        let generation = self.newest.lives.get(&machine);
        let address = generation.and_then(|generation| generation.address.clone());
        match address.filter(|address| !self.foreign.contains(&address.peer)) {
            // The client address may be known only to the machine itself.
            Some(Address { peer, client }) if client.is_empty() => {
                Address { peer, client: configured.client }
            }
            Some(address) => address,
            None => configured,
        }
    }

    /// Returns all known machines, including removed ones.
    fn all(&self) -> BTreeSet<NodeId> {
        let located =
            self.newest.lives.iter().filter(|(_, generation)| generation.address.is_some());
        let members = self.newest.members().into_iter().map(NodeId::machine);
        self.configured
            .keys()
            .copied()
            .chain(located.map(|(node, _)| *node))
            .chain(members)
            .collect()
    }

    /// Whether a machine is a member or is expected to join.
    pub(crate) fn is_current(&self, machine: NodeId) -> bool {
        self.newest.voters.is_empty()
            || self.newest.member_at(machine).is_some()
            || self.newest.is_expected(machine)
    }

    /// Returns the members and expected machines, excluding removed ones.
    pub(crate) fn machines(&self) -> Vec<NodeId> {
        self.all().into_iter().filter(|machine| self.is_current(*machine)).collect()
    }

    /// The node with this peer address.
    pub(crate) fn at(&self, peer: &str) -> Option<NodeId> {
        self.machines().into_iter().find(|machine| self.address(*machine).peer == peer)
    }

    /// Returns the peers for the links. The locally configured addresses are a fallback: if all
    /// nodes move at once, no majority can agree on the new addresses.
    pub(crate) fn peers(&self) -> Vec<Peer> {
        let others = self.all().into_iter().filter(|node| *node != self.me);
        let peer = |node| {
            let configured = self.configured.get(&node).map(|address| address.peer.clone());
            let mut addresses = vec![self.address(node).peer];
            addresses.extend(configured);
            addresses.retain(|address| !address.is_empty());
            addresses.dedup();
            Peer { node, addresses, removed: !self.is_current(node) }
        };
        others.map(peer).filter(|peer| !peer.addresses.is_empty()).collect()
    }

    /// The nodes that serve the group, for clerks: the voters.
    pub(crate) fn servers(&self) -> Vec<NodeId> {
        self.newest.voters.iter().map(|node| node.machine()).collect()
    }

    /// Describes this node and the others for clients. `member` builds a description from a node's
    /// addresses.
    pub(crate) fn clients(
        &self,
        member: impl Fn(NodeId, &Address) -> Member,
    ) -> (Member, Vec<Member>) {
        let own = member(self.me, &self.address(self.me));
        let is_served =
            |node: &NodeId| self.newest.voters.is_empty() || self.newest.member_at(*node).is_some();
        let others = self.all().into_iter().filter(|node| *node != self.me).filter(is_served);
        let others = others.map(|node| (node, self.address(node)));
        let others = others.filter(|(_, address)| !address.client.is_empty());
        (own, others.map(|(node, address)| member(node, &address)).collect())
    }

    /// Returns the initial settings for joining node `number`: this node's settings with the
    /// current node list.
    pub(crate) fn settings(&self, config: &NodeConfig, number: NodeId) -> NodeConfig {
        let machines = self.founders.iter().copied().chain(self.machines()).chain([number]);
        let machines: BTreeSet<NodeId> = machines.collect();
        let peer = |node: NodeId| {
            let Address { peer, client: resp } = self.address(node);
            let joined = !self.founders.contains(&node);
            crate::config::Peer { node: node.0, peer, resp, joined }
        };
        let nodes = machines.into_iter().map(peer).filter(|peer| !peer.peer.is_empty());
        let nodes = nodes.collect();
        NodeConfig {
            node: number.0,
            bootstrap: false,
            nodes,
            // Each machine has ports of its own.
            listen_sentinel: None,
            // A node that asks to join gets no secrets.
            debug_token: None,
            // Logging is configured per machine.
            log: None,
            log_format: None,
            log_file: None,
            // These describe a machine, or are not for every node. `values_on_disk` stays: its share may not fit either.
            zone: None,
            memory_bytes: None,
            authority: None,
            archive: None,
            ..config.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::{Change, Incarnation, Member as OfGroup};

    use super::*;
    use crate::config::Peer as Entry;

    fn address(port: u32) -> Address {
        Address { peer: format!("h:{port}"), client: format!("h:{}", port + 100) }
    }

    fn config(node: u32, numbers: &[u32]) -> NodeConfig {
        let text = format!(
            "cluster_id = 'c'\nnode = {node}\ndir = '/d'\nlisten_peer = '127.0.0.1:1'\n\
             listen_resp = '127.0.0.1:2'\nlisten_debug = '127.0.0.1:3'\nnodes = []"
        );
        let entry = |node: &u32| {
            let Address { peer, client: resp } = address(*node);
            Entry { node: *node, peer, resp, joined: *node > 3 }
        };
        let nodes = numbers.iter().map(entry).collect();
        NodeConfig { nodes, ..NodeConfig::of_toml(&text).unwrap() }
    }

    fn taken_in(known: &Configuration, node: u32) -> Configuration {
        let last = known.last_generation(NodeId(node));
        let member =
            OfGroup { node: NodeId(node).in_generation(last), incarnation: Incarnation(7) };
        known.after(&Change::Add(member)).unwrap()
    }

    fn joined(known: &Configuration, ticket: u64, port: u32) -> Configuration {
        let ticket = Incarnation(ticket);
        known.after(&Change::Join { ticket, address: address(port) }).unwrap()
    }

    fn described(node: NodeId, address: &Address) -> Member {
        Member { node, host: address.client.clone(), ..Member::default() }
    }

    #[test]
    fn links_hear_of_the_removal_of_a_node_that_had_joined() {
        let four = taken_in(&joined(&Configuration::of([1, 2, 3].map(NodeId)), 9, 40), 4);
        let mut peer_directory = PeerDirectory::new(&config(1, &[1, 2, 3]), Some(four.clone()));
        let without = four.after(&Change::Remove(NodeId(4))).unwrap();
        let mut joint = without.clone();
        joint.outgoing = four.voters;
        assert!(peer_directory.learn(&joint) && peer_directory.learn(&without));
        let removed = peer_directory.peers().into_iter().filter(|peer| peer.removed);
        assert_eq!(removed.map(|peer| peer.node).collect::<Vec<_>>(), [NodeId(4)]);
        assert_eq!(peer_directory.machines(), [1, 2, 3].map(NodeId));
    }

    #[test]
    fn each_stage_of_a_replacement_precedes_only_the_later_ones() {
        let formed = Configuration::of([1, 2, 3].map(NodeId));
        let successor = OfGroup { node: NodeId(3), incarnation: Incarnation(7) };
        let replaced = formed.after(&Change::Replace(successor)).unwrap();
        let learners = [NodeId(3).in_generation(1)].into();
        let learning = Configuration { learners, lives: replaced.lives.clone(), ..formed.clone() };
        let stages = [formed, learning, replaced];
        for (one, reported) in stages.iter().enumerate() {
            for (other, known) in stages.iter().enumerate() {
                assert_eq!(precedes(reported, known), one < other, "{reported} and {known}");
            }
        }
    }

    #[test]
    fn lagging_peer_does_not_turn_a_voter_back_into_a_learner() {
        let formed = Configuration::of([1, 2, 3].map(NodeId));
        let voting = taken_in(&joined(&formed, 9, 40), 4);
        let learners = &voting.voters - &formed.voters;
        let learning = Configuration { learners, voters: formed.voters, ..voting.clone() };
        let mut known = PeerDirectory::new(&config(4, &[1, 2, 3, 4]), None);
        assert_eq!([&learning, &voting, &learning].map(|it| known.learn(it)), [true, true, false]);
        assert_eq!(known.servers(), [1, 2, 3, 4].map(NodeId));
    }

    #[test]
    fn lagging_peer_does_not_bring_back_a_former_address() {
        let before = taken_in(&joined(&Configuration::of([1, 2, 3].map(NodeId)), 9, 40), 4);
        let moved = before.after(&before.locate(NodeId(4), address(41))).unwrap();
        let known = PeerDirectory::new(&config(1, &[1, 2, 3]), Some(moved.clone()));
        assert_eq!(known.with_known_addresses(before.clone()), moved);
        let later = before.after(&Change::Remove(NodeId(2))).unwrap();
        assert_eq!(known.with_known_addresses(later.clone()), later);
    }

    #[test]
    fn peer_directory_follows_the_log_and_ignores_stale_configurations() {
        let formed = Configuration::of([1, 2, 3].map(NodeId));
        let mut peer_directory = PeerDirectory::new(&config(1, &[1, 2, 3]), None);
        assert_eq!(peer_directory.machines(), [1, 2, 3].map(NodeId));
        assert!(
            peer_directory.learn(&formed) && !peer_directory.is_worth_a_file(),
            "it says what was told"
        );
        let expecting = joined(&formed, 9, 40);
        assert!(peer_directory.learn(&expecting));
        assert!(
            peer_directory
                .peers()
                .iter()
                .any(|peer| peer.node == NodeId(4) && peer.addresses == ["h:40"])
        );
        assert_eq!(peer_directory.clients(described).1.len(), 2, "clients do not hear of it yet");
        assert_eq!(peer_directory.servers(), [1, 2, 3].map(NodeId));
        let four = taken_in(&expecting, 4);
        assert!(peer_directory.learn(&four) && peer_directory.is_worth_a_file());
        assert_eq!(peer_directory.clients(described).1[2].host, "h:140");
        assert_eq!(
            (peer_directory.servers().len(), peer_directory.at("h:40")),
            (4, Some(NodeId(4)))
        );
        let without = four.after(&Change::Remove(NodeId(2))).unwrap();
        assert!(peer_directory.learn(&without));
        assert!(!peer_directory.learn(&four) && !peer_directory.learn(&formed), "from before");
        let removed = peer_directory.peers().into_iter().find(|peer| peer.removed);
        assert_eq!(removed.map(|peer| peer.node), Some(NodeId(2)), "it can be told");
        assert_eq!(peer_directory.machines(), [1, 3, 4].map(NodeId));
        // The next node gets all that it needs: the founders, removed or not, and the other members.
        let settings = peer_directory.settings(&config(1, &[1, 2, 3]), NodeId(5));
        let numbers: Vec<(u32, bool)> =
            settings.nodes.iter().map(|peer| (peer.node, peer.joined)).collect();
        assert_eq!(numbers, [(1, false), (2, false), (3, false), (4, true)]);
        // The saved configuration survives a restart.
        let remembered = from_bytes(&encode(peer_directory.newest())).unwrap();
        let again = PeerDirectory::new(&config(1, &[1, 2, 3]), Some(remembered));
        assert_eq!(
            (again.peers(), again.machines()),
            (peer_directory.peers(), peer_directory.machines())
        );
        assert!(from_bytes(b"garbage").is_err());
        let newer = Remembered { format: 2, configuration: without };
        let newer = rmp_serde::to_vec_named(&newer).unwrap();
        assert!(from_bytes(&newer).unwrap_err().to_string().contains("format 2"));
    }
}
