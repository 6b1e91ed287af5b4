//! The registry of local actors that other nodes may send to.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use quorate_protocol::{GroupId, Name};
use quorate_runtime::{Inbox, lock};

/// The local actors that other nodes may send to. The set grows when the node joins a group.
#[derive(Clone, Default)]
pub struct Inboxes(Arc<Mutex<BTreeMap<Name, Arc<dyn Inbox>>>>);

impl Inboxes {
    /// Registers more inboxes.
    pub fn open(&self, inboxes: impl IntoIterator<Item = (Name, Arc<dyn Inbox>)>) {
        lock(&self.0).extend(inboxes);
    }

    /// Removes the inboxes of a group, whose replica has left the node.
    pub fn close(&self, group: GroupId) {
        lock(&self.0).retain(|name, _| name.group != group);
    }

    pub(crate) fn get(&self, name: &Name) -> Option<Arc<dyn Inbox>> {
        lock(&self.0).get(name).cloned()
    }

    pub(crate) fn names(&self) -> Vec<Name> {
        lock(&self.0).keys().copied().collect()
    }
}
