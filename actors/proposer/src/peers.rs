//! The other members, as a leader sees them: their announcements, acknowledgements and resend pauses.

use std::collections::{BTreeMap, BTreeSet};

use quorate_acceptor::Round;
use quorate_protocol::NodeId;

/// The leader's state for another member.
#[derive(Clone, Debug, Default)]
struct Peer {
    /// The last chosen round that was announced to this peer.
    announced: Round,
    /// The last announced round that the peer has acknowledged.
    acked: Round,
    down: bool,
    /// The number of resend timeouts to skip before the next resend. `last_pause` is the value that
    /// this countdown started from.
    pause: u32,
    last_pause: u32,
    /// Whether the peer has sent a request since the last resend, which shows that it is alive.
    has_sent_request: bool,
}

/// All members except the leader.
#[derive(Clone, Debug, Default)]
pub(crate) struct Peers {
    peers: BTreeMap<NodeId, Peer>,
    /// The learners that were removed during this ballot.
    retired: BTreeSet<NodeId>,
}

impl Peers {
    /// Adds `node` unless it is a peer already. `down` holds the machines whose link is down.
    pub(crate) fn add(&mut self, node: NodeId, down: &BTreeSet<NodeId>) {
        let new = || Peer { down: down.contains(&node.machine()), ..Peer::default() };
        self.peers.entry(node).or_insert_with(new);
    }

    /// Sends nothing more to `node`.
    pub(crate) fn retire(&mut self, node: NodeId) {
        self.peers.remove(&node);
        self.retired.insert(node);
    }

    pub(crate) fn is_retired(&self, node: NodeId) -> bool {
        self.retired.contains(&node)
    }

    pub(crate) fn len(&self) -> usize {
        self.peers.len()
    }

    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.peers.contains_key(&node)
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.peers.keys().copied()
    }

    /// Returns each reachable peer, and the last announced round that it has acknowledged.
    pub(crate) fn reachable(&self) -> impl Iterator<Item = (NodeId, Round)> {
        self.peers.iter().filter(|(_, peer)| !peer.down).map(|(node, peer)| (*node, peer.acked))
    }

    /// Whether some peer has not been sent the announcement of `through`.
    pub(crate) fn need_announcement(&self, through: Round) -> bool {
        self.peers.values().any(|peer| peer.announced < through)
    }

    /// Whether `node` is a peer that has not acknowledged the announcement of `through`.
    pub(crate) fn owes_ack(&self, node: NodeId, through: Round) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.acked < through)
    }

    /// Records an announcement to `node`, and returns whether it may be new to that node.
    pub(crate) fn announce_to(&mut self, node: NodeId, through: Round) -> bool {
        // Always inform a node outside the group, because it gets no announcements.
        let Some(peer) = self.peers.get_mut(&node) else { return true };
        let is_new = peer.announced < through;
        peer.announced = peer.announced.max(through);
        is_new
    }

    /// Records an announcement to all peers.
    pub(crate) fn announce_to_all(&mut self, through: Round) {
        for peer in self.peers.values_mut() {
            peer.announced = peer.announced.max(through);
        }
    }

    /// Records an announcement to the reachable peers that lack it, and calls `send` for each.
    pub(crate) fn announce_to_reachable(&mut self, through: Round, mut send: impl FnMut(NodeId)) {
        for (node, peer) in &mut self.peers {
            if peer.announced < through && !peer.down {
                peer.announced = through;
                send(*node);
            }
        }
    }

    /// Records that `node` has acknowledged the announcement of `through`.
    pub(crate) fn on_ack(&mut self, node: NodeId, through: Round) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.acked = peer.acked.max(through);
            (peer.pause, peer.last_pause) = (0, 0);
        }
    }

    /// Records that a member sent a request and is therefore alive.
    pub(crate) fn on_request(&mut self, from: NodeId) {
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.has_sent_request = true;
        }
    }

    pub(crate) fn on_link(&mut self, node: NodeId, up: bool) {
        for (_, peer) in self.peers.iter_mut().filter(|(peer, _)| peer.machine() == node.machine())
        {
            peer.down = !up;
            (peer.pause, peer.last_pause) = (0, 0);
        }
    }

    /// Counts a resend timeout for `node`, and returns whether to resend now. Each resend lengthens the
    /// pause. `is_stuck` is whether a majority is missing.
    pub(crate) fn on_resend_timeout(
        &mut self,
        node: NodeId,
        is_stuck: bool,
        pause_max: u32,
    ) -> bool {
        let Some(peer) = self.peers.get_mut(&node) else { return false };
        let has_sent_request = std::mem::take(&mut peer.has_sent_request);
        // While a majority is missing, keep sending to a live node whose answers were lost.
        if peer.pause > 0 && !(is_stuck && has_sent_request) {
            peer.pause -= 1;
            return false;
        }
        peer.last_pause = (peer.last_pause * 2 + 1).min(pause_max);
        peer.pause = peer.last_pause;
        true
    }
}
