//! The registry of local actors that other nodes may send to.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use quorate_protocol::{GroupId, Name};
use quorate_runtime::Inbox;

/// The local actors that other nodes may send to. The set grows when the node joins a group.
#[derive(Clone, Default)]
pub struct Inboxes(Arc<Mutex<BTreeMap<Name, Arc<dyn Inbox>>>>);

impl Inboxes {
    /// Registers more inboxes.
    pub fn open(&self, inboxes: impl IntoIterator<Item = (Name, Arc<dyn Inbox>)>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).extend(inboxes);
    }

    /// Removes the inboxes of a group, whose replica has left the node.
    pub fn close(&self, group: GroupId) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).retain(|name, _| name.group != group);
    }

    pub(crate) fn get(&self, name: &Name) -> Option<Arc<dyn Inbox>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(name).cloned()
    }

    pub(crate) fn names(&self) -> Vec<Name> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).keys().copied().collect()
    }
}
