//! Error messages, identical to Redis' where Redis has one.

use bytes::Bytes;
pub(super) use quorate_kvserver::commands::errors::{
    NOT_AN_INTEGER, OUT_OF_MEMORY, STRING_TOO_LONG, SYNTAX, wrong_arity,
};

use super::absent;
use crate::resp::Value;

/// An error with a constant message.
pub(super) fn fixed(text: &'static str) -> Value {
    Value::error(text)
}

/// Like Redis, shows up to 128 bytes of the name and the arguments that start within 128 bytes. The
/// last argument is truncated.
pub(super) fn unknown_command(args: &[Bytes]) -> Value {
    let (name, rest) = args.split_first().map_or((&[][..], &[][..]), |(name, rest)| (name, rest));
    if let Some(why) = absent::reason(name) {
        return Value::error(
            [b"ERR unknown command '", text(name, 128), b"': ", why.as_bytes()].concat(),
        );
    }
    let mut shown = Vec::new();
    for arg in rest {
        if shown.len() >= 128 {
            break;
        }
        let most = 128 - shown.len();
        shown.push(b'\'');
        shown.extend_from_slice(text(arg, most));
        shown.extend_from_slice(b"' ");
    }
    let parts =
        [b"ERR unknown command '", text(name, 128), b"', with args beginning with: ", &shown];
    Value::error(parts.concat())
}

pub(super) fn unknown_subcommand(command: &str, subcommand: &[u8]) -> Value {
    let help = match absent::reason(&[command.as_bytes(), b"|", text(subcommand, 128)].concat()) {
        Some(why) => format!("': {why}"),
        None => format!("'. Try {} HELP.", command.to_uppercase()),
    };
    Value::error([b"ERR unknown subcommand '", text(subcommand, 128), help.as_bytes()].concat())
}

/// The error for a subcommand with too many arguments.
pub(super) fn wrong_subcommand(command: &str, subcommand: &[u8]) -> Value {
    let start = b"ERR unknown subcommand or wrong number of arguments for '";
    let help = format!("'. Try {} HELP.", command.to_uppercase());
    Value::error([start, text(subcommand, 128), help.as_bytes()].concat())
}

/// Truncates an argument at its first zero byte, as C does, and to `most` bytes.
fn text(arg: &[u8], most: usize) -> &[u8] {
    let arg = arg.split(|&byte| byte == 0).next().unwrap_or_default();
    &arg[..arg.len().min(most)]
}
