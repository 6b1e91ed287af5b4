//! Reads the values in a reply.

use bytes::Bytes;
use quorate_client::Value;
use quorate_kvserver::Database;

use super::{batch::Key, error::Fatal};

/// The elements of a reply; none unless it is an array.
pub(super) fn array(reply: &Value) -> &[Value] {
    if let Value::Array(items) = reply { items } else { &[] }
}

/// A string or an integer as an argument for a command.
pub(super) fn bytes(reply: &Value) -> Bytes {
    match reply {
        Value::Bytes(bytes) => Bytes::copy_from_slice(bytes),
        Value::Integer(number) => number.to_string().into(),
        _ => Bytes::new(),
    }
}

pub(super) fn text(reply: &Value) -> String {
    String::from_utf8_lossy(&bytes(reply)).into_owned()
}

/// Whether an error only says that the key, or its consumer group, is gone or has another type. That may happen at any time.
pub(super) fn is_gone(error: &str) -> bool {
    ["WRONGTYPE", "NOGROUP", "ERR no such key"].iter().any(|start| error.starts_with(start))
}

/// Parses a reply to SCAN. Returns the next cursor, unless the scan has ended, and the keys.
pub(super) fn scanned(
    reply: &Value,
    database: Database,
) -> Result<(Option<Bytes>, Vec<Key>), Fatal> {
    let [next, keys] = array(reply) else { return Err(Fatal::ScanReply) };
    let keys = array(keys).iter().map(|key| (database, bytes(key)));
    Ok((Some(bytes(next)).filter(|next| next != "0"), keys.collect()))
}
