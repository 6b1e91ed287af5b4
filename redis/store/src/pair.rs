//! A key/value pair in transit between stores.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{CollectionPart, Database, Deadline, Key, Version};

/// A key/value pair in a shard transfer or backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pair {
    /// Its key.
    pub key: Key,
    /// Its value.
    pub value: Bytes,
    /// Its version.
    pub version: Version,
    /// Optional attributes.
    #[serde(default, skip_serializing_if = "PairExtras::is_none")]
    pub extras: PairExtras,
}

/// The optional attributes of a pair.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PairExtras {
    /// The database that the key is in.
    pub database: Database,
    /// The expiry time. A deadline in log time is relative to when the pair was read, because each
    /// log has its own clock. In the copy rounds of a moving shard, it is absolute in the sender's
    /// log time.
    pub deadline: Option<Deadline>,
    /// For a collection, the part that the value holds.
    #[serde(default)]
    pub part: Option<CollectionPart>,
}

impl PairExtras {
    fn is_none(&self) -> bool {
        *self == PairExtras::default()
    }
}
