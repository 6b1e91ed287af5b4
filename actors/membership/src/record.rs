//! What a directory that was not there when its group was formed knows of itself.

use quorate_protocol::{Configuration, NodeId};
use serde::{Deserialize, Serialize};

/// The format that this version writes, and the newest that it reads.
const FORMAT: u32 = 1;

/// Which member a directory holds, by what its group has said.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipRecord {
    format: u32,
    /// The member: this machine, in the life that was given to this directory.
    pub node: NodeId,
    /// The members when it joined, itself included.
    pub configuration: Configuration,
}

impl MembershipRecord {
    /// The directory holds `node`.
    pub fn new(node: NodeId, configuration: Configuration) -> Self {
        MembershipRecord { format: FORMAT, node, configuration }
    }

    /// From the bytes of its file.
    ///
    /// # Errors
    /// What is wrong with them, and what to do.
    pub fn decode(bytes: &[u8]) -> Result<MembershipRecord, String> {
        let found: MembershipRecord = quorate_protocol::decode(bytes)
            .map_err(|error| format!("no membership can be read from it: {error}"))?;
        match found.format {
            FORMAT if found.node.life() > 0 => Ok(found),
            FORMAT => Err("it names no life of the node".into()),
            newer => Err(format!(
                "it has format {newer}, this version knows formats up to {FORMAT}: use the newer version"
            )),
        }
    }

    /// Its bytes.
    pub fn encode(&self) -> Vec<u8> {
        quorate_protocol::encode(self).into()
    }
}
