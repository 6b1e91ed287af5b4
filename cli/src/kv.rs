//! `quorate get|put|append|delete|cas`: runs a single operation.
//!
//! An unknown outcome is reported as unknown. No command is sent twice.

use std::ffi::OsString;
use std::io::{self, IsTerminal, Read, Write};
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use clap::Args;
use quorate_client::{ErrorCode, Value};
use serde_json::{Value as Json, json};

use crate::exit::{Done, Failure, Kind, print};
use crate::node_url;
use crate::remote::{Client, RequestError};
use crate::{collection, output};

/// Connection and output options.
#[derive(Debug, Args)]
pub(crate) struct Target {
    /// Client address of a node; any node serves any key
    #[arg(long, value_name = "HOST:PORT")]
    #[arg(default_value = node_url::default_address(), value_parser = node_url::address)]
    pub(crate) node: String,
    /// Milliseconds to wait for the answer
    #[arg(long, value_name = "N", default_value_t = 12_000, value_parser = limit)]
    timeout_ms: u64,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

fn limit(text: &str) -> Result<u64, Failure> {
    match text.parse() {
        Ok(0) | Err(_) => Err(Failure::usage("a number of milliseconds above 0")),
        Ok(limit) => Ok(limit),
    }
}

/// `quorate get`.
#[derive(Debug, Args)]
pub(crate) struct Get {
    /// The key
    key: OsString,
    /// Also show the version, for use with `quorate cas`
    #[arg(long)]
    version: bool,
    #[command(flatten)]
    target: Target,
}

/// `quorate put` and `quorate append`.
#[derive(Debug, Args)]
pub(crate) struct Put {
    /// The key
    key: OsString,
    /// The value, any bytes; `-` reads it from standard input
    #[arg(allow_negative_numbers = true)]
    value: OsString,
    #[command(flatten)]
    target: Target,
}

/// `quorate delete`.
#[derive(Debug, Args)]
pub(crate) struct Delete {
    /// The key
    key: OsString,
    #[command(flatten)]
    target: Target,
}

/// `quorate cas`.
#[derive(Debug, Args)]
pub(crate) struct Cas {
    /// The key
    key: OsString,
    /// The value, any bytes; `-` reads it from standard input
    #[arg(allow_negative_numbers = true)]
    value: OsString,
    /// The expected version, from `quorate get --version`; 0 means absent
    version: u64,
    #[command(flatten)]
    target: Target,
}

/// Runs `quorate get`.
pub(crate) fn get(args: Get) -> Done {
    let Get { key, version, target } = args;
    let key = key.into_vec();
    let name: &[u8] = if version { b"VGET" } else { b"GET" };
    let answer = target.exchange(&[name, &key], Effect::Read)?;
    if answer.error_code() == Some(ErrorCode::WrongType) {
        return get_collection(&key, version, &target);
    }
    let found = match target.check(answer, Effect::Read)? {
        Value::Null => None,
        Value::Bytes(value) if !version => Some((value, None)),
        Value::Array(items) if version => match &items[..] {
            [Value::Bytes(value), Value::Integer(version)] => Some((value.clone(), Some(*version))),
            _ => return Err(target.unexpected(&Value::Array(items), Effect::Read)),
        },
        other => return Err(target.unexpected(&other, Effect::Read)),
    };
    let Some((value, version)) = found else {
        if !target.json {
            return Err(Failure::refused("the key is absent"));
        }
        target.say(&json!({ "key": output::bytes(&key), "found": false }), "")?;
        return Err(Failure::refused("").silent());
    };
    if target.json {
        let mut answer = json!({
            "key": output::bytes(&key), "found": true, "value": output::bytes(&value)
        });
        if let Some(version) = version {
            answer["version"] = json!(version);
        }
        return target.say(&answer, "");
    }
    if let Some(version) = version {
        target.say(&Json::Null, &format!("version {version}"))?;
    }
    let mut out = io::stdout().lock();
    let end: &[u8] = if out.is_terminal() { b"\n" } else { b"" };
    out.write_all(&value)
        .and_then(|()| out.write_all(end))
        .and_then(|()| out.flush())
        .map_err(|error| Failure::refused(format!("the value cannot be written: {error}")))
}

/// Prints a collection, one line per element.
fn get_collection(key: &[u8], with_version: bool, target: &Target) -> Done {
    let kind = match target.ask(&[b"TYPE", key], Effect::Read)? {
        Value::Bytes(kind) => String::from_utf8_lossy(&kind).into_owned(),
        other => return Err(target.unexpected(&other, Effect::Read)),
    };
    let Some(request) = collection::request(&kind, key) else {
        let text = format!("the key has just changed, and is of type {kind} now: try again");
        return Err(Failure::refused(text).in_json(target.json));
    };
    let version = match with_version {
        false => None,
        true => match target.ask(&[b"VERSION", key], Effect::Read)? {
            Value::Array(versions) => match versions[..] {
                [Value::Integer(version)] => Some(version),
                _ => return Err(target.unexpected(&Value::Array(versions), Effect::Read)),
            },
            other => return Err(target.unexpected(&other, Effect::Read)),
        },
    };
    let answer = target.ask(&request, Effect::Read)?;
    let Some(parts) = collection::parts(&kind, &answer) else {
        return Err(target.unexpected(&answer, Effect::Read));
    };
    if target.json {
        let parts: Vec<Json> = parts.into_iter().map(|(part, _)| part).collect();
        let (key, found) = (output::bytes(key), true);
        let mut answer = json!({ "key": key, "found": found, "type": kind, "value": parts });
        if let Some(version) = version {
            answer["version"] = json!(version);
        }
        return target.say(&answer, "");
    }
    if let Some(version) = version {
        target.say(&Json::Null, &format!("version {version}"))?;
    }
    let lines: Vec<String> = parts.into_iter().map(|(_, line)| line).collect();
    target.say(&Json::Null, &lines.join("\n"))
}

/// Runs `quorate put`.
pub(crate) fn put(args: Put) -> Done {
    let Put { key, value, target } = args;
    let (key, value) = (key.into_vec(), input(value)?);
    match target.ask(&[b"SET", &key, &value], Effect::Write)? {
        Value::Bytes(text) if text == b"OK" => {
            target.say(&json!({ "key": output::bytes(&key), "ok": true }), "OK")
        }
        other => Err(target.unexpected(&other, Effect::Write)),
    }
}

/// Runs `quorate append`.
pub(crate) fn append(args: Put) -> Done {
    let Put { key, value, target } = args;
    let (key, value) = (key.into_vec(), input(value)?);
    match target.ask(&[b"APPEND", &key, &value], Effect::Write)? {
        Value::Integer(length) => {
            let text = format!("OK, {length} bytes now");
            target.say(&json!({ "key": output::bytes(&key), "ok": true, "length": length }), &text)
        }
        other => Err(target.unexpected(&other, Effect::Write)),
    }
}

/// Runs `quorate delete`.
pub(crate) fn delete(args: Delete) -> Done {
    let Delete { key, target } = args;
    let key = key.into_vec();
    match target.ask(&[b"DEL", &key], Effect::Write)? {
        Value::Integer(removed) => {
            let text = if removed > 0 { "OK" } else { "OK, the key was absent already" };
            let found = removed > 0;
            target.say(&json!({ "key": output::bytes(&key), "ok": true, "found": found }), text)
        }
        other => Err(target.unexpected(&other, Effect::Write)),
    }
}

/// Runs `quorate cas`.
pub(crate) fn cas(args: Cas) -> Done {
    let Cas { key, value, version, target } = args;
    let (key, value) = (key.into_vec(), input(value)?);
    let expected = version.to_string();
    match target.ask(&[b"VPUT", &key, &value, expected.as_bytes()], Effect::Write)? {
        Value::Integer(version) => {
            let answer = json!({ "key": output::bytes(&key), "ok": true, "version": version });
            target.say(&answer, &format!("OK, version {version}"))
        }
        other => Err(target.unexpected(&other, Effect::Write)),
    }
}

/// A value from the command line, or from standard input.
pub(crate) fn input(value: OsString) -> Result<Vec<u8>, Failure> {
    let value = value.into_vec();
    if value != b"-" {
        return Ok(value);
    }
    let mut bytes = Vec::new();
    io::stdin().lock().read_to_end(&mut bytes).map_err(|error| {
        Failure::usage(format!("the value cannot be read from standard input: {error}"))
    })?;
    Ok(bytes)
}

/// Whether an operation can change data, which matters if its reply is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    Read,
    Write,
}

impl Target {
    /// Sends a command once. An error reply becomes a failure.
    pub(crate) fn ask(&self, args: &[&[u8]], effect: Effect) -> Result<Value, Failure> {
        self.check(self.exchange(args, effect)?, effect)
    }

    /// Sends a command once and returns the reply, even if it is an error.
    fn exchange(&self, args: &[&[u8]], effect: Effect) -> Result<Value, Failure> {
        let timeout = Duration::from_millis(self.timeout_ms);
        let answer = Client::connect(&self.node, timeout).and_then(|mut client| client.ask(args));
        answer.map_err(|trouble| troubled(&trouble, effect).in_json(self.json))
    }

    fn check(&self, answer: Value, effect: Effect) -> Result<Value, Failure> {
        match answer {
            Value::Error(text) => Err(refused(&text, effect).in_json(self.json)),
            value => Ok(value),
        }
    }

    /// Returns the failure for a reply of an unexpected type.
    pub(crate) fn unexpected(&self, value: &Value, effect: Effect) -> Failure {
        let kind = if effect == Effect::Write { Kind::Unknown } else { Kind::Refused };
        let text = format!("{} may not be a Quorate node: it replied {value:?}", self.node);
        Failure::new(kind, text).in_json(self.json)
    }

    pub(crate) fn say(&self, answer: &Json, text: &str) -> Done {
        print(self.json, answer, text)
    }
}

/// Converts an error reply to a failure.
fn refused(text: &str, effect: Effect) -> Failure {
    let kind = match (ErrorCode::of(text), effect) {
        (ErrorCode::Indeterminate, Effect::Write) => Kind::Unknown,
        _ => Kind::Refused,
    };
    let text = match kind {
        Kind::Unknown => format!("outcome unknown: {text}"),
        _ => text.to_string(),
    };
    Failure::new(kind, text)
}

/// Converts a connection error to a failure.
fn troubled(trouble: &RequestError, effect: Effect) -> Failure {
    match (trouble, effect) {
        (RequestError::Unreachable(_), _) | (RequestError::NoAnswer(_), Effect::Read) => {
            Failure::unreachable(trouble)
        }
        (RequestError::NoAnswer(text), Effect::Write) => {
            let text = format!(
                "outcome unknown: {text}; the write may still take effect for half an hour, even if a read does not show it"
            );
            Failure::new(Kind::Unknown, text)
        }
        _ => Failure::refused(trouble),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remote::LinkError;

    #[test]
    fn write_with_an_unknown_outcome_exits_with_code_3() {
        for (text, effect, kind) in [
            ("INDETERMINATE the outcome is unknown", Effect::Write, Kind::Unknown),
            ("CLUSTERDOWN no majority; the command was not executed", Effect::Write, Kind::Refused),
            ("VERSION stored version is 4", Effect::Write, Kind::Refused),
            ("CLUSTERDOWN no majority", Effect::Read, Kind::Refused),
        ] {
            assert_eq!(refused(text, effect).kind, kind, "{text}");
        }
    }

    #[test]
    fn only_a_write_that_was_sent_has_an_unknown_outcome() {
        let silence = || LinkError::Timeout("h:1".into(), Duration::ZERO);
        let lost = RequestError::NoAnswer(silence());
        let nobody = RequestError::Unreachable(silence());
        assert_eq!(troubled(&lost, Effect::Write).kind, Kind::Unknown);
        assert_eq!(troubled(&lost, Effect::Read).kind, Kind::Unreachable);
        assert_eq!(troubled(&nobody, Effect::Write).kind, Kind::Unreachable);
    }
}
