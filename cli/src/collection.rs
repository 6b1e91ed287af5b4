//! Formats collection values as text, one line per element, or as JSON.

use std::fmt::Write;

use quorate_client::Value;
use serde_json::{Value as Json, json};

use crate::output::bytes;

/// Returns the command that reads a whole collection. `kind` is the Redis type name.
pub(crate) fn request<'a>(kind: &str, key: &'a [u8]) -> Option<Vec<&'a [u8]>> {
    Some(match kind {
        "hash" => vec![b"HGETALL", key],
        "list" => vec![b"LRANGE", key, b"0", b"-1"],
        "set" => vec![b"SMEMBERS", key],
        "zset" => vec![b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"],
        "stream" => vec![b"XRANGE", key, b"-", b"+"],
        _ => return None,
    })
}

/// Returns each element as JSON and as a line of text, or `None` if the reply has the wrong shape.
pub(crate) fn parts(kind: &str, answer: &Value) -> Option<Vec<(Json, String)>> {
    let Value::Array(items) = answer else { return None };
    match kind {
        "list" | "set" => {
            items.iter().map(|item| bulk(item).map(|item| (bytes(item), text(item)))).collect()
        }
        "hash" | "zset" => {
            let part = |(name, value)| match kind {
                "hash" => (
                    json!({ "field": bytes(name), "value": bytes(value) }),
                    format!("{}: {}", text(name), text(value)),
                ),
                _ => (
                    json!({ "member": bytes(name), "score": bytes(value) }),
                    format!("{} {}", text(value), text(name)),
                ),
            };
            Some(hash(items)?.into_iter().map(part).collect())
        }
        "stream" => {
            let entry = |entry: &Value| {
                let Value::Array(parts) = entry else { return None };
                let [id, Value::Array(fields)] = &parts[..] else { return None };
                let (fields, id) = (hash(fields)?, text(bulk(id)?));
                let shown =
                    fields.iter().map(|(name, value)| format!(" {}={}", text(name), text(value)));
                let line = format!("{id}{}", shown.collect::<String>());
                let fields = fields
                    .into_iter()
                    .map(|(name, value)| json!({ "field": bytes(name), "value": bytes(value) }));
                Some((json!({ "id": id, "fields": fields.collect::<Vec<_>>() }), line))
            };
            items.iter().map(entry).collect()
        }
        _ => None,
    }
}

fn bulk(value: &Value) -> Option<&[u8]> {
    match value {
        Value::Bytes(bytes) => Some(bytes),
        _ => None,
    }
}

fn hash(items: &[Value]) -> Option<Vec<(&[u8], &[u8])>> {
    items.chunks(2).map(|pair| Some((bulk(pair.first()?)?, bulk(pair.get(1)?)?))).collect()
}

/// Formats bytes on one line, escaping control characters and invalid UTF-8.
fn text(bytes: &[u8]) -> String {
    let mut shown = String::new();
    for chunk in bytes.utf8_chunks() {
        for letter in chunk.valid().chars() {
            match letter.is_control() {
                true => shown.extend(letter.escape_default()),
                false => shown.push(letter),
            }
        }
        // Writing into a String cannot fail.
        chunk.invalid().iter().for_each(|byte| _ = write!(shown, "\\x{byte:02x}"));
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    fn array(items: &[&[u8]]) -> Value {
        Value::Array(items.iter().map(|item| Value::Bytes(item.to_vec())).collect())
    }

    #[test]
    fn every_collection_type_is_formatted_as_text_and_as_json() {
        let entry =
            Value::Array(vec![Value::Bytes("5-1".into()), array(&[b"a", b"1", b"b", b"2"])]);
        for (kind, answer, line, json) in [
            ("list", array(&[b"one\ntwo"]), r"one\ntwo", r#""one\ntwo""#),
            ("set", array(&[&[b'x', 0xff]]), r"x\xff", r#"{"hex":"78ff"}"#),
            (
                "hash",
                array(&[b"f", "größe".as_bytes()]),
                "f: größe",
                r#"{"field":"f","value":"größe"}"#,
            ),
            ("zset", array(&[b"m", b"1.5"]), "1.5 m", r#"{"member":"m","score":"1.5"}"#),
            (
                "stream",
                Value::Array(vec![entry]),
                "5-1 a=1 b=2",
                r#"{"fields":[{"field":"a","value":"1"},{"field":"b","value":"2"}],"id":"5-1"}"#,
            ),
        ] {
            let parts = parts(kind, &answer).expect("an answer");
            assert_eq!(parts.len(), 1);
            assert_eq!((parts[0].1.as_str(), parts[0].0.to_string().as_str()), (line, json));
            assert!(request(kind, b"key").is_some_and(|request| request[1] == b"key"));
        }
        assert!(
            parts("list", &Value::Bytes("OK".into())).is_none()
                && request("string", b"key").is_none()
        );
    }
}
