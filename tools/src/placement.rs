//! Where a sharded store has placed its groups.

use std::time::Duration;

use quorate_client::Value;
use quorate_placement::Progress;

use crate::remote::{RequestError, ask};

/// The reply timeout. The node's own deadline expires first.
pub const LIMIT: Duration = Duration::from_secs(12);

/// Asks a node for the placement; `None` if the store does not place its groups.
pub fn progress(node: &str) -> Result<Option<Progress>, RequestError> {
    match ask(node, LIMIT, &["SHARDS", "STATUS"])? {
        Value::Bytes(json) => Ok(serde_json::from_slice(&json)?),
        _ => Ok(None),
    }
}
