//! The node's clock, its modules, and WAIT.

use super::spec::{Call, Spec};
use super::{Action, action::ParseResult, error};
use crate::resp::Value;

pub(super) const COMMANDS: &[Spec] = &[
    Spec::new("time", 1, "server", time)
        .flags("loading stale fast")
        .since("2.6.0")
        .says("", "Returns the store's clock: seconds and microseconds since 1970"),
    Spec::new("wait", 3, "generic", wait)
        .since("3.0.0")
        .says("numreplicas timeout", "Returns how many other nodes hold each acknowledged write"),
    Spec::new("waitaof", 4, "generic", waitaof).since("7.2.0").says(
        "numlocal numreplicas timeout",
        "Returns how many nodes have each acknowledged write on disk",
    ),
    Spec::new("module", -2, "server", |_| {
        Err(quorate_kvserver::commands::errors::wrong_arity("module"))
    })
    .since("4.0.0")
    .subcommands(&[
        Spec::new("module|list", 2, "server", |_| Ok(Action::Answer(modules())))
            .flags("admin noscript")
            .since("4.0.0")
            .says("", "Returns the modules of Redis whose commands are built in"),
        Spec::help("module|help", "server").since("5.0.0"),
    ])
    .says("", "Shows the modules"),
];

/// The modules whose commands Quorate has, with the versions that they match. Libraries choose their commands by these.
pub(super) const MODULES: [(&str, i64); 2] = [("ReJSON", 20_803), ("search", 21_005)];

pub(super) fn modules() -> Value {
    let module = |(name, version)| {
        let fields = [
            ("name", Value::bulk(name)),
            ("ver", Value::Integer(version)),
            ("path", Value::bulk("")),
            ("args", Value::Array(vec![])),
        ];
        Value::Map(fields.map(|(name, value)| (Value::bulk(name), value)).into())
    };
    Value::Array(MODULES.map(module).into())
}

fn time(call: &mut Call<'_>) -> ParseResult {
    let (seconds, rest) = (call.node.clock_us / 1_000_000, call.node.clock_us % 1_000_000);
    let parts = [seconds, rest].map(|part| Value::bulk(part.to_string()));
    Ok(Action::Answer(Value::Array(parts.into())))
}

/// Like WAIT, for durability. This node's disk may lag, but a majority has synced.
fn waitaof(call: &mut Call<'_>) -> ParseResult {
    if !(0..=1).contains(&call.integer(1)?) {
        return Err(error::fixed("ERR value is out of range, value must between 0 and 1"));
    }
    if call.integer(2)? < 0 {
        return Err(error::fixed("ERR value is out of range, must be positive"));
    }
    check_timeout(call, 3)?;
    let nodes = [1, call.node.topology.copies_elsewhere()];
    Ok(Action::Answer(Value::Array(nodes.map(Value::count).into())))
}

fn check_timeout(call: &Call<'_>, at: usize) -> Result<(), Value> {
    match call.integer(at) {
        Err(_) => Err(error::fixed("ERR timeout is not an integer or out of range")),
        Ok(..=-1) => Err(error::fixed("ERR timeout is negative")),
        Ok(_) => Ok(()),
    }
}

/// WAIT never blocks. Its reply follows those of earlier writes, which are on a majority by then.
fn wait(call: &mut Call<'_>) -> ParseResult {
    call.integer(1)?;
    check_timeout(call, 2)?;
    Ok(Action::Answer(Value::count(call.node.topology.copies_elsewhere())))
}
