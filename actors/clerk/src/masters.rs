//! The choice of a shardmaster, and the open request for a newer configuration.

use quorate_protocol::NodeId;
use quorate_shardmaster::Message as ToMaster;

use crate::messages::Outbound;

/// The shardmaster's nodes. An unsharded store has none.
pub(crate) struct Masters {
    nodes: Vec<NodeId>,
    current: usize,
    local: Option<usize>,
    has_open_request: bool,
}

impl Masters {
    pub(crate) fn new(me: NodeId, nodes: Vec<NodeId>) -> Self {
        let local = nodes.iter().position(|node| *node == me);
        Masters { nodes, current: local.unwrap_or_default(), local, has_open_request: false }
    }

    /// Whether these are the shardmaster's nodes.
    pub(crate) fn are(&self, nodes: &[NodeId]) -> bool {
        self.nodes == nodes
    }

    /// Switches back to the shardmaster on the clerk's node, if there is one.
    pub(crate) fn prefer_local(&mut self) {
        self.current = self.local.unwrap_or(self.current);
    }

    /// Whether the clerk's node has a shardmaster replica. If so, tracking every configuration
    /// needs no network traffic.
    pub(crate) fn has_local(&self) -> bool {
        self.local.is_some()
    }

    pub(crate) fn current(&self) -> Option<NodeId> {
        self.nodes.get(self.current).copied()
    }

    /// Switches to the next shardmaster replica.
    pub(crate) fn turn(&mut self) {
        self.current = (self.current + 1) % self.nodes.len().max(1);
    }

    /// Requests a configuration above this number, unless a request is pending. The shardmaster
    /// answers once it has one.
    pub(crate) fn request<U, A>(&mut self, above: u64) -> Option<Outbound<U, A>> {
        let node = self.current().filter(|_| !self.has_open_request)?;
        self.has_open_request = true;
        Some(Outbound::Master(node, ToMaster::Await { above, next: false }))
    }

    /// Requests the configuration with this number. That replaces any pending request.
    pub(crate) fn request_older<U, A>(&mut self, number: u64) -> Option<Outbound<U, A>> {
        self.has_open_request = false;
        Some(Outbound::Master(self.current()?, ToMaster::Await { above: number - 1, next: true }))
    }

    /// Notes that the request was answered, or may be lost.
    pub(crate) fn close_request(&mut self) {
        self.has_open_request = false;
    }
}
