//! The durable identity of a directory that joined after its group was formed.

use quorate_protocol::{Configuration, NodeId, Unreadable};
use serde::{Deserialize, Serialize};

/// The format that this version writes, and the newest that it reads.
const FORMAT: u32 = 1;

/// The member identity that the group has assigned to a directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipRecord {
    format: u32,
    /// The member id: this machine, in the generation assigned to this directory.
    pub node: NodeId,
    /// The members when it joined, itself included.
    pub configuration: Configuration,
}

/// Why a membership record cannot be decoded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecordError {
    /// The content is malformed.
    #[error("cannot decode the membership record: {0}")]
    Malformed(Unreadable),
    /// The record names generation 0. Only a founder has that, and a founder has no record.
    #[error("the membership record has the invalid generation 0")]
    FirstGeneration,
    /// A newer version wrote the record, in this format.
    #[error("it has format {0}, this version knows formats up to {newest}: use the newer version", newest = FORMAT)]
    Newer(u32),
}

impl MembershipRecord {
    /// Creates the record for a directory that holds `node`.
    pub fn new(node: NodeId, configuration: Configuration) -> Self {
        MembershipRecord { format: FORMAT, node, configuration }
    }

    /// Decodes a record from the contents of its file.
    ///
    /// # Errors
    /// The content is malformed or has a newer format.
    pub fn from_bytes(bytes: &[u8]) -> Result<MembershipRecord, RecordError> {
        let found: MembershipRecord =
            quorate_protocol::decode(bytes).map_err(RecordError::Malformed)?;
        match found.format {
            FORMAT if found.node.generation() > 0 => Ok(found),
            FORMAT => Err(RecordError::FirstGeneration),
            newer => Err(RecordError::Newer(newer)),
        }
    }

    /// Encodes the record for its file.
    pub fn encode(&self) -> Vec<u8> {
        quorate_protocol::encode(self).into()
    }
}
