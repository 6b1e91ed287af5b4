//! `quorate password`: sets the password for clients.

use std::ffi::OsString;

use clap::Args as ClapArgs;
use quorate_client::Value;
use serde_json::json;

use crate::encryption;
use crate::exit::{Done, Failure};
use crate::kv::{Effect, Target, input};

/// `quorate password`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    /// The new password; `-` reads it from standard input, where no other user can see it [default: generate and print a random
    /// one]
    password: Option<OsString>,
    #[command(flatten)]
    target: Target,
}

/// Runs `quorate password`.
pub(crate) fn run(args: Args) -> Done {
    let Args { password, target } = args;
    encryption::check_private(&target.node).map_err(Failure::usage)?;
    let (password, is_ours) = match password {
        Some(given) => {
            let mut given = input(given)?;
            given.truncate(given.trim_ascii_end().len());
            (given, false)
        }
        None => match target.ask(&[b"ACL", b"GENPASS"], Effect::Read)? {
            Value::Bytes(password) => (password, true),
            other => return Err(target.unexpected(&other, Effect::Read)),
        },
    };
    match target.ask(&[b"CONFIG", b"SET", b"requirepass", &password], Effect::Write)? {
        Value::Bytes(text) if text == b"OK" && is_ours => {
            let password = String::from_utf8_lossy(&password);
            target.say(&json!({ "ok": true, "password": password }), &password)
        }
        Value::Bytes(text) if text == b"OK" => target.say(&json!({ "ok": true }), "OK"),
        other => Err(target.unexpected(&other, Effect::Write)),
    }
}
