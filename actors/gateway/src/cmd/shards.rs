//! SHARDS: lists and changes the groups of shards. The calls go to the shardmaster.

use std::collections::BTreeMap;

use quorate_clerk::Outcome;
use quorate_kvserver::canonical_i64;
use quorate_protocol::{
    GroupId,
    families::{Choice, PATTERN_BYTES_MAX, Pattern},
};
use quorate_shardmaster::{Command, Configuration, Reply, Setting, ShardId};

use super::action::{ParseResult, map};
use super::spec::{Call, Spec};
use super::{Action, Manage, answers, error};
use crate::resp::Value;

pub(super) const COMMANDS: &[Spec] = &[Spec::container("shards", "cluster", SUBCOMMANDS)
    .since("0.1.0")
    .says("", "Lists and changes the assignment of shards to groups")];

const SUBCOMMANDS: &[Spec] = &[
    Spec::help("shards|help", "cluster").since("0.1.0"),
    sub("shards|join", -3, join)
        .says("group [group...]", "Adds groups, and gives each an even share of the shards"),
    sub("shards|leave", -3, leave).says(
        "group [group...] [EVENTHELAST]",
        "Removes all shards from groups; with EVENTHELAST, drops their data if no group is left",
    ),
    sub("shards|move", 4, move_shard).says(
        "shard group",
        "Moves a shard to a group, where it stays until the next JOIN or LEAVE",
    ),
    sub("shards|rebalance", 2, rebalance)
        .says("", "Assigns each group an even share of the shards"),
    sub("shards|query", -2, query)
        .says("[number]", "Returns the latest configuration, or the one with the given number"),
    sub("shards|status", 2, |_| Ok(Action::Manage(Manage::Placement)))
        .says("", "Returns as JSON what each node carries and what moves, or nil before DIVIDE"),
    sub("shards|divide", 2, |_| Ok(Action::Manage(Manage::Divide)))
        .says("", "Lets the store make and place its groups by itself"),
    sub("shards|pause", 2, |call| administer(call, || Ok(Command::Set(Setting::Pause))))
        .says("", "Lets the moves under way end, and begins no others"),
    sub("shards|resume", 2, |call| administer(call, || Ok(Command::Set(Setting::Resume))))
        .says("", "Ends a pause, and the effect of JOIN, LEAVE and MOVE"),
    sub("shards|family", -4, family).since("0.1.1").says(
        "ADD|FORBID|FORGET pattern [pattern...]",
        "Keeps keys in one group, keeps them spread, or lets the store decide again",
    ),
    sub("shards|set", 4, set).says(
        "REPLICAS|GROUPS|LOSTAFTER number",
        "Sets the replicas of each key, the groups, or the seconds after which a silent node is lost",
    ),
];

const fn sub(name: &'static str, arity: i32, run: fn(&mut Call<'_>) -> ParseResult) -> Spec {
    Spec::new(name, arity, "cluster", run).flags("admin noscript loading stale").since("0.1.0")
}

/// Builds a shardmaster call. Fails if the store is not sharded.
fn administer(call: &Call<'_>, command: impl FnOnce() -> Result<Command, Value>) -> ParseResult {
    if !call.node.is_sharded() {
        return Err(error::fixed("ERR this cluster is not divided into shards"));
    }
    Ok(Action::Administer(command()?))
}

/// Parses a number, optionally prefixed with the first letter of `kind`.
fn number<N: TryFrom<i64>>(call: &Call<'_>, at: usize, kind: &str) -> Result<N, Value> {
    let delivery = kind.as_bytes()[0];
    let text = call.arg(at);
    let digits = match text.split_first() {
        Some((first, digits)) if first.eq_ignore_ascii_case(&delivery) => digits,
        _ => text,
    };
    let number = canonical_i64(digits).and_then(|number| N::try_from(number).ok());
    number.ok_or_else(|| {
        let shown = String::from_utf8_lossy(&text[..text.len().min(128)]);
        let delivery = char::from(delivery);
        Value::error(format!("ERR '{shown}' is not a {kind}: write {delivery}2 or 2"))
    })
}

fn integer<N: TryFrom<i64>>(call: &Call<'_>, at: usize) -> Result<N, Value> {
    N::try_from(call.integer(at)?).map_err(|_| error::fixed(error::NOT_AN_INTEGER))
}

fn group(call: &Call<'_>, at: usize) -> Result<GroupId, Value> {
    number(call, at, "group").map(GroupId)
}

fn join(call: &mut Call<'_>) -> ParseResult {
    administer(call, || {
        let known = call.node.topology.groups();
        let mut groups = BTreeMap::new();
        for at in 2..call.len() {
            let group = group(call, at)?;
            // If no groups are configured, the shardmaster created them and knows their nodes.
            let Some(nodes) = known.get(&group).cloned().or(known.is_empty().then(Vec::new)) else {
                let known: Vec<String> = known.keys().map(GroupId::to_string).collect();
                let known = known.join(", ");
                let text = format!("ERR no node has a replica of {group}; configured are {known}");
                return Err(Value::error(text));
            };
            groups.insert(group, nodes);
        }
        Ok(Command::Join { groups })
    })
}

fn leave(call: &mut Call<'_>) -> ParseResult {
    administer(call, || {
        let even_the_last = call.is(call.len() - 1, "EVENTHELAST");
        let end = call.len() - usize::from(even_the_last);
        let groups = (2..end).map(|at| group(call, at)).collect::<Result<_, Value>>()?;
        Ok(Command::Leave { groups, even_the_last })
    })
}

fn move_shard(call: &mut Call<'_>) -> ParseResult {
    administer(call, || {
        let shard = ShardId(number(call, 2, "shard")?);
        Ok(Command::Move { shard, group: group(call, 3)? })
    })
}

fn rebalance(call: &mut Call<'_>) -> ParseResult {
    administer(call, || Ok(Command::Rebalance))
}

fn set(call: &mut Call<'_>) -> ParseResult {
    administer(call, || {
        Ok(Command::Set(match () {
            () if call.is(2, "REPLICAS") => Setting::Replicas(integer(call, 3)?),
            () if call.is(2, "GROUPS") => Setting::Groups(integer(call, 3)?),
            () if call.is(2, "LOSTAFTER") => Setting::LostAfter(integer(call, 3)?),
            () => return Err(error::fixed("ERR the settings are REPLICAS, GROUPS and LOSTAFTER")),
        }))
    })
}

fn family(call: &mut Call<'_>) -> ParseResult {
    let choice = match () {
        () if call.is(2, "ADD") && call.node.redirects() => {
            return Err(error::fixed("ERR a store that redirects has no families: use hash tags"));
        }
        () if call.is(2, "ADD") => Choice::Add,
        () if call.is(2, "FORBID") => Choice::Forbid,
        () if call.is(2, "FORGET") => Choice::Forget,
        () => return Err(error::fixed("ERR the choices are ADD, FORBID and FORGET")),
    };
    let patterns: Option<Vec<Pattern>> =
        (3..call.len()).map(|at| Pattern::parse(call.arg(at))).collect();
    let patterns = patterns.ok_or_else(|| {
        Value::error(format!(
            "ERR a pattern is a key, or a prefix and a *, in 1 to {PATTERN_BYTES_MAX} bytes; write a hash tag without its braces"
        ))
    })?;
    if choice == Choice::Add && patterns.contains(&Pattern::prefix(b"")) {
        return Err(error::fixed("ERR to keep all keys in one group, use SHARDS SET GROUPS 1"));
    }
    Ok(Action::Manage(Manage::Family(choice, patterns, call.node.clock_us / 1000)))
}

fn query(call: &mut Call<'_>) -> ParseResult {
    administer(call, || {
        let number = match call.len() {
            2 => None,
            3 => Some(integer(call, 2)?),
            _ => return Err(error::wrong_arity(call.spec.name)),
        };
        Ok(Command::Query { number })
    })
}

/// Converts the outcome of a shardmaster call to a reply.
pub(crate) fn administered(outcome: Outcome<Reply>) -> Value {
    match outcome {
        Outcome::Done(Reply::Done { number }) => Value::count(number),
        Outcome::Done(Reply::Configuration(configuration) | Reply::Plan(_, configuration)) => {
            describe(&configuration)
        }
        Outcome::Done(Reply::Refused(refusal)) => Value::error(format!("ERR {refusal}")),
        Outcome::Refused(refusal) => answers::refused(refusal),
        Outcome::Maybe | Outcome::Unknown => error::fixed(
            "INDETERMINATE the outcome is unknown: the change may have been made, or may still be; \
             SHARDS QUERY shows it once it has taken effect",
        ),
    }
}

/// Describes a configuration: its number, the number of shards, each group with its nodes and shard count, and the
/// group of each range of shards. Group 0 means unassigned.
fn describe(configuration: &Configuration) -> Value {
    let group = |group: GroupId| Value::Integer(group.0.into());
    let groups = configuration.groups.iter().map(|(id, nodes)| {
        let nodes = nodes.iter().map(|node| Value::Integer(node.0.into())).collect();
        let shards = configuration.shards_of(*id).count() as u64;
        Value::Array(vec![group(*id), Value::Array(nodes), Value::count(shards)])
    });
    let mut first = 0;
    let owners = configuration.owners.chunk_by(|one, next| one == next).map(|run| {
        let (start, end) = (first, first + run.len() as u64 - 1);
        first = end + 1;
        Value::Array(vec![Value::count(start), Value::count(end), group(run[0])])
    });
    map([
        ("number", Value::count(configuration.number)),
        ("shards", Value::count(configuration.shards().into())),
        ("groups", Value::Array(groups.collect())),
        ("owners", Value::Array(owners.collect())),
    ])
}
