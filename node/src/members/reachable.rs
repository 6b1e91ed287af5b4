//! Publishes the set of reachable nodes.

use std::collections::BTreeSet;

use quorate_protocol::NodeId;
use quorate_runtime::Sender;

use crate::published::{Published, Publisher};

/// The reachable nodes. The links report only changes, but an actor that starts needs the whole set.
pub(crate) type Reachable = Published<BTreeSet<NodeId>>;

/// Returns a sender for link events, and the set that those events update.
pub(crate) fn track() -> (Sender<(NodeId, bool)>, Reachable) {
    let nodes = Publisher::<BTreeSet<NodeId>>::default();
    let reachable = nodes.reader();
    let events = Sender::from_fn(move |_, (node, is_up): (NodeId, bool)| {
        nodes.update(|nodes| _ = if is_up { nodes.insert(node) } else { nodes.remove(&node) });
    });
    (events, reachable)
}
