//! The backups of this node that other nodes are reading.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_protocol::NodeId;
use tokio::time::Instant;

use crate::backup::{self, BACKUP_STALL};

/// The most bytes of a backup in one message.
const PART_BYTES_MAX: usize = 256 << 10;

/// Identifies a relayed backup: the relay's node, and a number that the relay never reuses.
pub(super) type Id = (NodeId, u64);

/// A backup that another node reads.
pub(super) struct Source {
    pub(super) body: backup::Body,
    /// The number and the bytes of the last part.
    pub(super) last: (u64, Bytes),
    /// The unread rest of the current block.
    pub(super) rest: Bytes,
    pub(super) read_at: Instant,
}

/// The backups that other nodes read. Each holds a permit, which bounds their number.
#[derive(Default)]
pub(super) struct Sources(pub(super) BTreeMap<Id, Source>);

impl Sources {
    /// Frees the backups whose relay has gone.
    pub(super) fn expire(&mut self) {
        self.0.retain(|_, source| source.read_at.elapsed() < BACKUP_STALL);
    }

    pub(super) fn read(&mut self, id: Id, number: u64) -> Option<Bytes> {
        let source = self.0.get_mut(&id)?;
        if number == source.last.0 + 1 {
            while source.rest.is_empty()
                && let Some(block) = source.body.next_block()
            {
                source.rest = block.ok()?;
            }
            source.last = (number, source.rest.split_to(source.rest.len().min(PART_BYTES_MAX)));
            source.read_at = Instant::now();
        }
        (number == source.last.0).then(|| source.last.1.clone())
    }
}
