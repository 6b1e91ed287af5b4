//! CONFIG: the Redis parameters that clients use and that apply to Quorate.

use std::ops::RangeInclusive;

use quorate_kvserver::{
    EventClasses, Op, VALUE_BYTES_MAX,
    commands::{
        config::{PARAMETERS, failed},
        glob,
    },
    users::{CA_HOLDERS, CLUSTER_COMMANDS, DEFAULT, Users},
};

use super::{
    Action, GatewayCall, Shape,
    action::ParseResult,
    error,
    spec::{Call, Spec},
    store, users,
};
use crate::{Settings, resp::Value};

pub(super) const COMMANDS: &[Spec] = &[Spec::container("config", "server", SUBCOMMANDS)
    .since("2.0.0")
    .says("", "The parameters of this node")];

const SUBCOMMANDS: &[Spec] = &[
    sub("config|get", -3, get)
        .says("pattern...", "Returns the parameters whose names match a pattern"),
    Spec::help("config|help", "server").since("5.0.0"),
    sub("config|resetstat", 2, resetstat).says("", "Resets the INFO counters to 0"),
    sub("config|rewrite", 2, rewrite).since("2.8.0").says(
        "",
        "Has no effect: the memory limit is saved when set, and other settings are never saved",
    ),
    sub("config|set", -4, set).says(
        "parameter value...",
        "Sets a parameter of all nodes, such as the memory limit, or this node's slow log",
    ),
];

const fn sub(name: &'static str, arity: i32, run: fn(&mut Call<'_>) -> ParseResult) -> Spec {
    Spec::new(name, arity, "server", run).flags("admin noscript loading stale").since("2.0.0")
}

const PASSWORD: &str = "requirepass";
const EVENTS: &str = EventClasses::SETTING;
const LATENCY: &str = "latency-monitor-threshold";
const SLOWER_THAN: &str = "slowlog-log-slower-than";
const SLOWLOG_LEN: &str = "slowlog-max-len";
const TIMEOUT: &str = "timeout";

/// Returns the node's values for Redis' parameters, excluding the store's parameters. Every write
/// is on disk before its reply, so `appendonly` is `yes`.
fn parameters(call: &Call<'_>) -> Vec<(&'static str, String)> {
    let fixed = [
        ("appendfsync", "always"),
        ("appendonly", "yes"),
        (CLUSTER_COMMANDS, if call.node.access.users().hides_cluster() { "no" } else { "yes" }),
        ("cluster-enabled", if call.node.redirects() { "yes" } else { "no" }),
        (CA_HOLDERS, call.node.access.users().ca_holders()),
        // Only the password's hash is stored.
        (PASSWORD, ""),
        ("save", ""),
    ];
    let settings = call.node.settings;
    let varying = [
        (LATENCY, settings.latency_ms.to_string()),
        (SLOWER_THAN, settings.slower_than_us.to_string()),
        (SLOWLOG_LEN, settings.slow_log_len_max.to_string()),
        (TIMEOUT, call.node.idle_s_max().to_string()),
        (
            EVENTS,
            call.node.access.users().event_classes().map_or("AKE".into(), EventClasses::shown),
        ),
        ("maxclients", call.node.clients_max.to_string()),
        ("port", call.node.topology.own().port.to_string()),
        ("proto-max-bulk-len", VALUE_BYTES_MAX.to_string()),
    ];
    let fixed = fixed.into_iter().map(|(name, value)| (name, value.to_owned()));
    let mut all: Vec<_> = fixed
        .chain(varying)
        .chain(call.node.access.users().numbers().map(|(name, value, _)| (name, value.to_string())))
        .collect();
    all.sort();
    all
}

/// Whether the store keeps a parameter for all nodes.
fn is_shared(name: &[u8]) -> bool {
    let is = |known: &&str| name.eq_ignore_ascii_case(known.as_bytes());
    [EVENTS, TIMEOUT].iter().chain(&PARAMETERS).any(is) || Users::has_setting(name)
}

/// Redis refuses to set this, even to its current value.
const IMMUTABLE: &str = "cluster-enabled";

fn get(call: &mut Call<'_>) -> ParseResult {
    // Nodes set this one without a gateway, so none announces its change.
    if call.arg(2) == CA_HOLDERS.as_bytes()
        && let Some(first @ Ok(_)) = users::ask_first(call)
    {
        return first;
    }
    let fits =
        |name: &str| (2..call.len()).any(|at| glob::fits(call.arg(at), name.as_bytes(), true));
    let mut own = parameters(call);
    own.retain(|(name, _)| fits(name));
    own.sort();
    let asks_store = PARAMETERS.into_iter().any(fits);
    let pair = |(name, value): (&str, String)| (Value::bulk(name.to_owned()), Value::bulk(value));
    let own: Vec<_> = own.into_iter().map(pair).collect();
    if !asks_store {
        return Ok(Action::Answer(Value::Map(own)));
    }
    match store::forward(call)? {
        Action::Operate { op: Op::Redis(mut asked), .. } => {
            // All groups have the same parameters, so query only one.
            asked.slots.truncate(1);
            asked.slots.iter_mut().for_each(|slots| *slots = (0, 0));
            let shape = Shape::Parameters(own);
            Ok(Action::Operate { op: Op::Redis(asked), shape })
        }
        action => Ok(action),
    }
}

/// Changes a node setting. Returns `None` if `name` is not a node setting.
fn set_own(settings: &mut Settings, name: &str, value: &[u8]) -> Option<Result<(), Value>> {
    let number = std::str::from_utf8(value).ok().and_then(|text| text.parse::<i64>().ok());
    let (bounds, set): (RangeInclusive<i64>, fn(&mut Settings, i64)) = match name {
        LATENCY => (0..=i64::MAX, |settings, ms| settings.latency_ms = ms as u64),
        SLOWER_THAN => (-1..=i64::MAX, |settings, us| settings.slower_than_us = us),
        SLOWLOG_LEN => (0..=i64::MAX, |settings, len| settings.slow_log_len_max = len as u64),
        TIMEOUT => (0..=i32::MAX.into(), |settings, s| settings.idle_s_max = s as u64),
        _ => return None,
    };
    Some(match number {
        Some(number) if bounds.contains(&number) => {
            set(settings, number);
            Ok(())
        }
        Some(_) => {
            let (least, most) = (bounds.start(), bounds.end());
            let why = format!("argument must be between {least} and {most} inclusive");
            Err(failed(name, &why))
        }
        None => Err(failed(name, "argument couldn't be parsed into an integer")),
    })
}

/// Executes CONFIG SET. The store validates and changes its own parameters. Most others are fixed,
/// but setting one to its current value succeeds.
fn set(call: &mut Call<'_>) -> ParseResult {
    if !call.len().is_multiple_of(2) {
        return Err(error::fixed(error::SYNTAX));
    }
    let is_open = call.node.access.users().get(DEFAULT).is_some_and(|user| user.is_open());
    if call.len() == 4 && call.is(2, PASSWORD) && !(is_open && call.arg(3).is_empty()) {
        let password = call.take(3);
        return users::set_default_password(call, &password);
    }
    let own = parameters(call);
    let (mut named, mut settings) = (vec![], call.node.settings);
    for at in (2..call.len()).step_by(2) {
        let name = String::from_utf8_lossy(call.arg(at)).to_lowercase();
        if named.contains(&name) {
            return Err(failed(&name, "duplicate parameter"));
        }
        if let Some(set) = set_own(&mut settings, &name, call.arg(at + 1)) {
            set?;
            if is_shared(name.as_bytes()) {
                settings.idle_s_max = 0;
            }
            named.push(name);
            continue;
        }
        if name == EVENTS {
            EventClasses::parse(call.arg(at + 1)).map_err(|why| failed(&name, &why.to_string()))?;
            named.push(name);
            continue;
        }
        match own.iter().find(|(own, _)| *own == name) {
            _ if is_shared(name.as_bytes()) => {}
            Some((name, value))
                if call.arg(at + 1).eq_ignore_ascii_case(value.as_bytes())
                    && *name != IMMUTABLE => {}
            Some(_) => return Err(failed(&name, "can't set immutable config")),
            None => {
                let start = b"ERR Unknown option or number of arguments for CONFIG SET - '";
                return Err(Value::error([&start[..], call.arg(at), b"'"].concat()));
            }
        }
        named.push(name);
    }
    if settings != call.node.settings {
        named.retain(|name| is_shared(name.as_bytes()));
        if named.is_empty() {
            return Ok(Action::Gateway(GatewayCall::Configure(settings)));
        }
        // The store cannot refuse these two any more.
        if named.iter().any(|name| name != EVENTS && name != TIMEOUT) {
            let error =
                "ERR CONFIG SET changes parameters of this node or of all nodes, not both at once";
            return Err(error::fixed(error));
        }
        call.session.outbox.own_calls.push(GatewayCall::Configure(settings));
    }
    let mut at = 2;
    while at < call.len() {
        match is_shared(call.arg(at)) {
            true => at += 2,
            false => drop(call.args.drain(at..at + 2)),
        }
    }
    if call.len() == 2 { Ok(Action::Answer(Value::OK)) } else { store::forward(call) }
}

fn rewrite(_: &mut Call<'_>) -> ParseResult {
    Ok(Action::Answer(Value::OK))
}

fn resetstat(_: &mut Call<'_>) -> ParseResult {
    Ok(Action::Gateway(GatewayCall::ResetCounters))
}
