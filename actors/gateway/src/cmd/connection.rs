//! Connection commands, such as HELLO, AUTH, PING and QUIT.

use bytes::Bytes;
use quorate_kvserver::{canonical_i64, users::DEFAULT};

use super::action::{ParseResult, map};
use super::spec::{Call, Spec};
use super::{Action, error, users};
use crate::identity::AuthStatus;
use crate::resp::{Protocol, Value};

pub(super) const COMMANDS: &[Spec] = &[
    connection("auth", -2, auth)
        .flags("noscript loading stale fast no_auth")
        .says("[username] password", "Logs the connection in"),
    connection("echo", 2, echo).flags("loading stale fast").says("message", "Returns the message"),
    connection("hello", -1, hello)
        .flags("noscript loading stale fast no_auth")
        .since("6.0.0")
        .says(
            "[protover] [AUTH username password] [SETNAME name]",
            "Chooses the protocol and describes the node",
        ),
    connection("ping", -1, ping).flags("fast").says("[message]", "Answers PONG, or the message"),
    connection("quit", -1, quit)
        .flags("noscript loading stale fast no_auth allow_busy")
        .says("", "Ends the connection"),
    connection("quorate.order", 2, order).flags("noscript loading stale fast").since("0.1.1").says(
        "ON|OFF",
        "With OFF, the connection's pipelined commands may run in any order, which is faster on several groups",
    ),
    connection("reset", 1, reset)
        .flags("noscript loading stale fast no_auth allow_busy")
        .since("6.2.0")
        .says("", "Restores the connection's initial state"),
    connection("select", 2, select)
        .flags("loading stale fast")
        .says("index", "Chooses a database, from 0 to 15"),
];

const fn connection(name: &'static str, arity: i32, run: fn(&mut Call<'_>) -> ParseResult) -> Spec {
    Spec::new(name, arity, "connection", run)
}

fn ping(call: &mut Call<'_>) -> ParseResult {
    if call.session.protocol == Protocol::Resp2 && !call.session.subscriptions.is_empty() {
        // A subscribed client parses every reply as a message.
        let message = if call.len() > 1 { call.take(1) } else { Bytes::new() };
        return Ok(Action::Answer(Value::Array(vec![Value::bulk("pong"), Value::Bulk(message)])));
    }
    match call.len() {
        1 => Ok(Action::Answer(Value::simple("PONG"))),
        2 => echo(call),
        _ => Err(error::wrong_arity("ping")),
    }
}

fn echo(call: &mut Call<'_>) -> ParseResult {
    Ok(Action::Answer(Value::Bulk(call.take(1))))
}

fn quit(_: &mut Call<'_>) -> ParseResult {
    Ok(Action::Quit)
}

fn reset(call: &mut Call<'_>) -> ParseResult {
    call.session.reset();
    Ok(Action::Answer(Value::simple("RESET")))
}

fn order(call: &mut Call<'_>) -> ParseResult {
    if !call.is(1, "ON") && !call.is(1, "OFF") {
        return Err(error::fixed(error::SYNTAX));
    }
    // Earlier commands keep the setting that they were sent with, and no later one overtakes them.
    if call.session.has_outstanding && !(call.session.is_ordered && call.is(1, "ON")) {
        return Ok(Action::Hold(std::mem::take(&mut call.args)));
    }
    call.session.is_ordered = call.is(1, "ON");
    Ok(Action::Answer(Value::OK))
}

fn auth(call: &mut Call<'_>) -> ParseResult {
    let is_open = call.node.access.users().get(DEFAULT).is_some_and(|user| user.is_open());
    let name = match call.len() {
        2 if is_open => {
            // A password may just have been set through another node.
            if let Some(first) = users::ask_first(call) {
                return first;
            }
            return Err(error::fixed(
                "ERR AUTH <password> called without any password configured for the default user. Are \
                 you sure your configuration is correct?",
            ));
        }
        2 => Bytes::from_static(DEFAULT),
        3 => call.args[1].clone(),
        _ => return Err(error::fixed(error::SYNTAX)),
    };
    let password = call.args[call.len() - 1].clone();
    users::log_in(call, &name, &password).unwrap_or(Ok(Action::Answer(Value::OK)))
}

fn select(call: &mut Call<'_>) -> ParseResult {
    let number = call.integer(1)?;
    let database =
        u64::try_from(number).ok().and_then(|number| call.node.access.users().database(number));
    call.session.database = database.ok_or(error::fixed("ERR DB index is out of range"))?;
    Ok(Action::Answer(Value::OK))
}

/// Whether a name is safe to print in a line of CLIENT LIST.
pub(super) fn is_plain(name: &[u8]) -> bool {
    name.iter().all(|byte| byte.is_ascii_graphic())
}

pub(super) const BAD_NAME: &str =
    "ERR Client names cannot contain spaces, newlines or special characters.";

/// Executes HELLO. The session changes only if all options are valid.
fn hello(call: &mut Call<'_>) -> ParseResult {
    let protocol = match call.args.get(1).map(|version| canonical_i64(version)) {
        None => call.session.protocol,
        Some(Some(2)) => Protocol::Resp2,
        Some(Some(3)) => Protocol::Resp3,
        Some(Some(_)) => return Err(error::fixed("NOPROTO unsupported protocol version")),
        Some(None) => {
            return Err(error::fixed("ERR Protocol version is not an integer or out of range"));
        }
    };
    let (mut name, mut login) = (None, None);
    let mut at = 2;
    while at < call.len() {
        let rest = call.len() - at - 1;
        if call.is(at, "AUTH") && rest >= 2 {
            login = Some(at + 1);
            at += 3;
        } else if call.is(at, "SETNAME") && rest >= 1 {
            if !is_plain(call.arg(at + 1)) {
                return Err(error::fixed(BAD_NAME));
            }
            name = Some(call.args[at + 1].clone());
            at += 2;
        } else {
            let start = b"ERR Syntax error in HELLO option '";
            return Err(Value::error([&start[..], call.arg(at), b"'"].concat()));
        }
    }
    if let Some(at) = login {
        let (user, password) = (call.args[at].clone(), call.args[at + 1].clone());
        if let Some(answer) = users::log_in(call, &user, &password) {
            return answer;
        }
    } else if let AuthStatus::Unknown = call.session.identity.auth_status(call.node) {
        return Err(error::fixed(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH \
             <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the \
             same time",
        ));
    }
    call.session.protocol = protocol;
    if let Some(name) = name {
        call.session.name = name;
    }
    let pairs = [
        ("server", Value::bulk("redis")),
        ("version", Value::bulk(crate::node::REDIS_VERSION)),
        ("proto", Value::Integer(protocol.number())),
        ("id", Value::count(call.session.id)),
        ("mode", Value::bulk(call.session.mode(call.node))),
        ("role", Value::bulk("master")),
        ("modules", super::server::modules()),
    ];
    // A sentinel has no role.
    let pairs = pairs.into_iter().filter(|(key, _)| *key != "role" || !call.session.is_at_sentinel);
    let zone = call.node.topology.zone.clone().map(|zone| ("availability_zone", Value::bulk(zone)));
    Ok(Action::Answer(map(pairs.chain(zone))))
}
