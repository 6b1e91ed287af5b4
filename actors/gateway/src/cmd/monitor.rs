//! MONITOR: formats this node's requests as human-readable lines.

use std::fmt::Write;

use bytes::Bytes;

use super::{
    Action,
    action::ParseResult,
    spec::{Call, Spec},
};
use crate::{NodeInfo, Session, resp::Value};

pub(super) const COMMANDS: &[Spec] = &[Spec::new("monitor", 1, "server", monitor)
    .flags("admin noscript loading stale")
    .says("", "Streams the commands that this node receives, until RESET")];

fn monitor(call: &mut Call<'_>) -> ParseResult {
    call.session.monitors = true;
    Ok(Action::Answer(Value::OK))
}

/// A request of this client, as Redis shows it. Passwords are left out.
pub(super) fn line(args: &[Bytes], session: &Session, node: &NodeInfo) -> String {
    let (seconds, rest) = (node.clock_us / 1_000_000, node.clock_us % 1_000_000);
    let (database, peer) = (session.database.number(), &session.peer);
    let mut line = format!("+{seconds}.{rest:06} [{database} {peer}]");
    let is = |at: usize, word: &str| args[at].eq_ignore_ascii_case(word.as_bytes());
    let secrets = match () {
        () if is(0, "AUTH") => 1..args.len(),
        () if is(0, "HELLO") => {
            let at = (1..args.len()).find(|at| is(*at, "AUTH")).unwrap_or(args.len());
            at + 1..at + 3
        }
        () => 0..0,
    };
    for (at, arg) in args.iter().enumerate() {
        line.push(' ');
        match secrets.contains(&at) {
            true => line.push_str("\"(redacted)\""),
            false => quote(arg, &mut line),
        }
    }
    line + "\r\n"
}

fn quote(arg: &[u8], line: &mut String) {
    line.push('"');
    for byte in arg {
        match byte {
            b'\\' | b'"' => line.extend(['\\', char::from(*byte)]),
            b'\n' => line.push_str("\\n"),
            b'\r' => line.push_str("\\r"),
            b'\t' => line.push_str("\\t"),
            0x07 => line.push_str("\\a"),
            0x08 => line.push_str("\\b"),
            b' '..=b'~' => line.push(char::from(*byte)),
            // Writing into a String cannot fail.
            _ => _ = write!(line, "\\x{byte:02x}"),
        }
    }
    line.push('"');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn monitor_formats_a_request_as_one_line_without_passwords() {
        let session = Session::new(1, "1.2.3.4:5".into(), String::new(), 0);
        let node = NodeInfo { clock_us: 12_000_034, ..NodeInfo::default() };
        for (args, shown) in [
            (&["GET", "a\r\n\"b\"\\\u{7f}"][..], r#""GET" "a\r\n\"b\"\\\x7f""#),
            (&["auth", "name", "secret"], r#""auth" "(redacted)" "(redacted)""#),
            (
                &["HELLO", "3", "AUTH", "name", "secret", "SETNAME", "x"],
                r#""HELLO" "3" "AUTH" "(redacted)" "(redacted)" "SETNAME" "x""#,
            ),
        ] {
            let args: Vec<Bytes> = args.iter().map(|arg| Bytes::from(arg.to_string())).collect();
            let expected = format!("+12.000034 [0 1.2.3.4:5] {shown}\r\n");
            assert_eq!(line(&args, &session, &node), expected);
        }
    }
}
