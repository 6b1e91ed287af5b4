//! Tracks which nodes are reachable.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
};

use quorate_protocol::NodeId;

/// The set of reachable nodes. The links report only changes, but a restarted gateway needs the
/// whole set.
#[derive(Clone, Default)]
pub(crate) struct Reachable(Arc<Mutex<BTreeSet<NodeId>>>);

impl Reachable {
    pub(crate) fn set(&self, node: NodeId, up: bool) {
        let mut nodes = self.0.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        if up {
            nodes.insert(node);
        } else {
            nodes.remove(&node);
        }
    }

    pub(crate) fn all(&self) -> BTreeSet<NodeId> {
        self.0.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).clone()
    }
}
