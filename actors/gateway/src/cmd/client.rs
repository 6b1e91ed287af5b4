//! CLIENT: reads and changes the state of a connection.

use super::action::{ParseResult, answer};
use super::connection::{BAD_NAME, is_plain};
use super::spec::{Call, Spec};
use super::{Action, Connections, GatewayCall, Pause, connections, error, tracking};
use crate::resp::Value;
use crate::session::Replies;

pub(super) const COMMANDS: &[Spec] = &[Spec::container("client", "connection", SUBCOMMANDS)
    .since("2.4.0")
    .says("", "Inspects and manages connections")];

const SUBCOMMANDS: &[Spec] = &[
    sub("client|caching", 3, tracking::caching)
        .since("6.0.0")
        .says("YES|NO", "Turns tracking on or off for the next command's reads"),
    sub("client|capa", -3, capa)
        .since("8.0.0")
        .says("capability...", "Declares what the client understands; only the filter CAPA uses it"),
    sub("client|getname", 2, getname).since("2.6.9").says("", "Returns the name of this connection"),
    sub("client|getredir", 2, tracking::getredir)
        .since("6.0.0")
        .says("", "Returns the connection that receives this one's invalidations"),
    Spec::help("client|help", "connection").since("5.0.0"),
    sub("client|id", 2, id).since("5.0.0").says("", "Returns the id of this connection"),
    sub("client|info", 2, info).since("6.2.0").says("", "Describes this connection"),
    sub("client|kill", -3, connections::kill)
        .flags("admin noscript loading stale")
        .says(
            "ip:port|<filter value...>",
            "Closes connections to any node; it has the filters of CLIENT LIST",
        ),
    sub("client|list", -2, connections::list)
        .flags("admin noscript loading stale")
        .says(
            "[filter value...]",
            "Describes the connections to all nodes. The filters are SKIPME, MAXAGE, IDLE, and with an optional NOT- before \
             them ID, TYPE, USER, ADDR, LADDR, IP, NAME, FLAGS, LIB-NAME, LIB-VER, DB and CAPA",
        ),
    sub("client|no-evict", 3, on_or_off)
        .flags("admin noscript loading stale")
        .since("7.0.0")
        .says("ON|OFF", "Has no effect: connections are not evicted"),
    sub("client|no-touch", 3, on_or_off)
        .since("7.2.0")
        .says("ON|OFF", "Has no effect: reads do not update access times"),
    sub("client|pause", -3, pause)
        .flags("admin noscript loading stale")
        .since("3.0.0")
        .says("timeout [WRITE|ALL]", "Delays commands for the given number of milliseconds"),
    sub("client|reply", 3, reply)
        .since("3.2.0")
        .says("ON|OFF|SKIP", "Chooses whether requests are answered"),
    sub("client|setinfo", 4, setinfo)
        .since("7.2.0")
        .says("LIB-NAME|LIB-VER value", "Names the client library"),
    sub("client|setname", 3, setname).since("2.6.9").says("name", "Names this connection"),
    sub("client|tracking", -3, tracking::tracking)
        .since("6.0.0")
        .says(
            "ON|OFF [REDIRECT client-id] [PREFIX prefix...] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]",
            "Notifies this connection when keys that it has read change",
        ),
    sub("client|trackinginfo", 2, tracking::trackinginfo)
        .since("6.2.0")
        .says("", "Returns the tracking options of this connection"),
    sub("client|unblock", -3, unblock)
        .flags("admin noscript loading stale")
        .since("5.0.0")
        .says("client-id [TIMEOUT|ERROR]", "Unblocks a blocked connection at any node"),
    sub("client|unpause", 2, |_| Ok(Action::Gateway(GatewayCall::Pause(None))))
        .flags("admin noscript loading stale")
        .since("6.2.0")
        .says("", "Ends CLIENT PAUSE"),
];

const fn sub(name: &'static str, arity: i32, run: fn(&mut Call<'_>) -> ParseResult) -> Spec {
    Spec::new(name, arity, "connection", run).flags("noscript loading stale")
}

fn id(call: &mut Call<'_>) -> ParseResult {
    answer(Value::count(call.session.id))
}

fn info(call: &mut Call<'_>) -> ParseResult {
    answer(Value::Verbatim(call.session.describe(call.node).into()))
}

fn setname(call: &mut Call<'_>) -> ParseResult {
    if !is_plain(call.arg(2)) {
        return Err(error::fixed(BAD_NAME));
    }
    call.session.name = call.take(2);
    answer(Value::OK)
}

fn capa(call: &mut Call<'_>) -> ParseResult {
    call.session.takes_redirects |= (2..call.len()).any(|at| call.is(at, "redirect"));
    answer(Value::OK)
}

fn getname(call: &mut Call<'_>) -> ParseResult {
    let name = &call.session.name;
    answer(if name.is_empty() { Value::Null } else { Value::Bulk(name.clone()) })
}

fn setinfo(call: &mut Call<'_>) -> ParseResult {
    let (is_name, is_version) = (call.is(2, "LIB-NAME"), call.is(2, "LIB-VER"));
    if !is_name && !is_version {
        return Err(Value::error([b"ERR Unrecognized option '", call.arg(2), b"'"].concat()));
    }
    if !is_plain(call.arg(3)) {
        let end = b" cannot contain spaces, newlines or special characters.";
        return Err(Value::error([b"ERR ", call.arg(2), end].concat()));
    }
    let value = call.take(3);
    if is_name {
        call.session.lib_name = value;
    } else {
        call.session.lib_version = value;
    }
    answer(Value::OK)
}

fn on_or_off(call: &mut Call<'_>) -> ParseResult {
    if call.is(2, "ON") || call.is(2, "OFF") {
        return answer(Value::OK);
    }
    Err(error::fixed(error::SYNTAX))
}

fn reply(call: &mut Call<'_>) -> ParseResult {
    if call.is(2, "ON") {
        call.session.replies = Replies::On;
        return answer(Value::OK);
    }
    if call.is(2, "OFF") {
        call.session.replies = Replies::Off;
    } else if !call.is(2, "SKIP") {
        return Err(error::fixed(error::SYNTAX));
    } else if call.session.replies != Replies::Off {
        call.session.replies = Replies::SkipNext;
    }
    Ok(Action::Silence)
}

fn pause(call: &mut Call<'_>) -> ParseResult {
    let is_for_all = match call.len() {
        3 => true,
        4 if call.is(3, "ALL") => true,
        4 if call.is(3, "WRITE") => false,
        _ => return Err(error::fixed("ERR CLIENT PAUSE mode must be WRITE or ALL")),
    };
    let wrong = "ERR timeout is not an integer or out of range";
    let timeout_ms = match u64::try_from(call.integer(2).map_err(|_| error::fixed(wrong))?) {
        Ok(timeout_ms) => timeout_ms,
        Err(_) => return Err(error::fixed("ERR timeout is negative")),
    };
    let until_us = call.node.now_us.saturating_add(timeout_ms.saturating_mul(1000));
    Ok(Action::Gateway(GatewayCall::Pause(Some(Pause { until_us, is_for_all }))))
}

fn unblock(call: &mut Call<'_>) -> ParseResult {
    let with_error = match call.len() {
        3 => false,
        4 if call.is(3, "TIMEOUT") => false,
        4 if call.is(3, "ERROR") => true,
        4 => {
            return Err(error::fixed("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"));
        }
        _ => return Err(error::wrong_subcommand("client", call.arg(1))),
    };
    let client = u64::try_from(call.integer(2)?).unwrap_or(0);
    Ok(Action::Gateway(GatewayCall::Connections(Connections::Unblock { client, with_error })))
}
