//! The durable identity of a directory that joined after its group was formed.

use quorate_protocol::{Configuration, NodeId};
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

impl MembershipRecord {
    /// Creates the record for a directory that holds `node`.
    pub fn new(node: NodeId, configuration: Configuration) -> Self {
        MembershipRecord { format: FORMAT, node, configuration }
    }

    /// Decodes a record from the contents of its file.
    ///
    /// # Errors
    /// Returns a message that describes the problem and what to do.
    pub fn decode(bytes: &[u8]) -> Result<MembershipRecord, String> {
        let found: MembershipRecord = quorate_protocol::decode(bytes)
            .map_err(|error| format!("cannot decode the membership record: {error}"))?;
        match found.format {
            FORMAT if found.node.life() > 0 => Ok(found),
            FORMAT => Err("the membership record has the invalid generation 0".into()),
            newer => Err(format!(
                "it has format {newer}, this version knows formats up to {FORMAT}: use the newer version"
            )),
        }
    }

    /// Encodes the record for its file.
    pub fn encode(&self) -> Vec<u8> {
        quorate_protocol::encode(self).into()
    }
}
