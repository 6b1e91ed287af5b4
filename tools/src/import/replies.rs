//! Reads the values in a reply.

use bytes::Bytes;
use quorate_client::Value;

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
