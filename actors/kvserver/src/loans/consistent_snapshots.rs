//! Consistent snapshots: a backup captures all groups at one moment, so it never holds half of an operation.
//!
//! A consistent snapshot locks the whole store. Each group captures its state before it unlocks its keys, and keeps the
//! capture until the backup asks for it.

use std::{collections::VecDeque, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{Store, backup::Capture, shards::table::Table};

/// How many consistent snapshots a group remembers.
const SNAPSHOTS_MAX: usize = 16;
/// How long a replica keeps a capture. It costs memory, since later writes copy what they change.
const KEPT_MS: u64 = 10_000;

/// The latest consistent snapshots of a group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ConsistentSnapshots {
    /// A backup sends its id to every group. Only the first request with an id takes a snapshot.
    ids: VecDeque<u64>,
    /// A replica that restores a checkpoint loses the captures. The backup then starts over.
    #[serde(skip)]
    captures: Vec<(u64, Arc<Capture>)>,
}

impl ConsistentSnapshots {
    pub(super) fn has(&self, id: u64) -> bool {
        self.ids.contains(&id)
    }

    pub(super) fn take(&mut self, id: u64, store: &Store, table: &Table) {
        if !self.has(id) {
            self.ids.push_front(id);
            self.ids.truncate(SNAPSHOTS_MAX);
            self.captures.retain(|(id, _)| self.ids.contains(id));
            self.captures.push((id, Arc::new(table.capture(store, store.index()))));
        }
    }

    pub(crate) fn capture(&self, id: u64) -> Option<Arc<Capture>> {
        self.captures.iter().find(|(other, _)| *other == id).map(|(_, capture)| capture.clone())
    }

    /// Drops the captures that are too old at this log time.
    pub(crate) fn expire(&mut self, time_ms: u64) {
        self.captures.retain(|(_, capture)| time_ms < capture.time_ms + KEPT_MS);
    }
}
