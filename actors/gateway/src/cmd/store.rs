//! Commands that the store executes. The store's own table defines them.

use bytes::Bytes;
use quorate_kvserver::{
    CURSOR_CARRY, CURSOR_POSITION, HASH_SLOT_COUNT, Op, RedisCall, Row,
    commands::{self, StoreCommand},
};
use quorate_shardmaster::ShardId;

use super::{
    Action, Shape,
    action::ParseResult,
    spec::{Call, Spec},
};
use crate::{NodeInfo, Redirect, resp::Value};

const ALL_SLOTS: (u16, u16) = (0, HASH_SLOT_COUNT - 1);

/// The table entries of these commands.
pub(super) fn specs() -> impl Iterator<Item = Spec> {
    commands::all().map(spec_of)
}

fn spec_of(command: &StoreCommand) -> Spec {
    let row = Spec::new(command.name, command.arity, command.group, forward);
    let row = row.flags(command.flags).since(command.since).says(command.syntax, command.summary);
    if command.subcommands.is_empty() {
        return Spec { keys: Some(command.keys).filter(|keys| keys.first > 0), ..row };
    }
    // The table lives as long as the process.
    let help = Spec::help(format!("{}|help", command.name).leak(), command.group).since("6.2.0");
    let subcommands: Vec<Spec> = command.subcommands.iter().map(spec_of).chain([help]).collect();
    row.subcommands(subcommands.leak())
}

/// Returns the hash slots that whole-keyspace commands cover in a sharded store. With redirects,
/// each leader covers the slots that it leads, and clients combine the results. A node that leads
/// no slots covers all of them.
///
/// A node that knows no leader of a local group names itself for that group's slots, and may just
/// have become the leader. If it leads no other slots, a read covers only these. Covering all slots
/// would make a client count the other groups' keys twice.
fn own_slots(node: &NodeInfo, is_read: bool) -> Vec<(u16, u16)> {
    if !node.is_sharded() {
        return vec![];
    }
    let named = |leads: bool| {
        let map = node.topology.map();
        let runs = map.runs(|row| row.first == 0 && row.leads == leads && (leads || row.reachable));
        let own = runs.into_iter().filter(|(_, is_own)| *is_own);
        let own: Vec<(u16, u16)> = own.map(|(slots, _)| (*slots.start(), *slots.end())).collect();
        (!own.is_empty()).then_some(own)
    };
    let own = match node.redirect {
        Redirect::Always => named(true).or_else(|| named(false).filter(|_| is_read)),
        Redirect::Never => None,
    };
    own.unwrap_or_else(|| vec![ALL_SLOTS])
}

/// Returns the next slots for SCAN, or `None` at the end. They belong to one shard, because a
/// cursor is a single position. The cursor's high bits hold the slot, and its low bits the position
/// within the slot.
fn scanned(call: &mut Call<'_>, slots: &[(u16, u16)]) -> Option<(u16, u16)> {
    let cursor = std::str::from_utf8(call.arg(1)).ok().and_then(|text| text.parse::<u64>().ok());
    // The store reports an invalid cursor.
    let marked = cursor.filter(|cursor| (CURSOR_POSITION + 1..1 << 53).contains(cursor));
    let mark = marked.unwrap_or_default() & (!CURSOR_POSITION | CURSOR_CARRY);
    let at = (cursor.unwrap_or_default() & !mark) >> 32;
    let next = slots.iter().find(|(_, last)| at <= u64::from(*last))?;
    let first = next.0.max(at as u16);
    if cursor.is_some() && u64::from(first) != at {
        call.args[1] = (mark | u64::from(first) << 32).to_string().into();
    }
    let shards = call.node.topology.configuration().shards().max(1);
    let end = *ShardId::of_slot(first, shards).slots(shards).end();
    Some((first, end.min(next.1)))
}

/// Forwards a command to the store unchanged.
pub(super) fn forward(call: &mut Call<'_>) -> ParseResult {
    call.check_lengths()?;
    let mut row = Row::of(&call.args);
    if let ("swapdb", [_, one, other], true) =
        (call.spec.name, &call.args[..], call.node.is_sharded())
    {
        RedisCall { args: call.args, row, .. } = RedisCall::renumber(one.clone(), other.clone());
    }
    let command = row.command(&call.args);
    let is_read = command.is_some_and(|command| command.only_reads(&call.args));
    let is_whole = command.is_some_and(|command| command.keys.first == 0);
    // All groups share this data, so any group can answer.
    let is_alike = command.is_some_and(|command| {
        is_read
            && (command.group == "scripting" || ["ft._list", "ft.cursor"].contains(&command.name))
    });
    let mut slots = match (is_whole, is_alike && call.node.is_sharded()) {
        (true, false) => own_slots(call.node, is_read),
        (true, true) => vec![(0, 0)],
        (false, _) => vec![],
    };
    // Users, functions and settings belong to the whole store, whichever slots this node leads.
    let is_shared = !is_read && command.is_some_and(|command| command.group != "generic");
    if is_shared && !slots.is_empty() && call.node.redirects() {
        let sender = (call.node.topology.own().node.0 % u32::from(HASH_SLOT_COUNT)) as u16;
        slots.splice(..0, [ALL_SLOTS, (sender, sender)]);
    }
    if !slots.is_empty() && call.spec.name == "scan" {
        match scanned(call, &slots) {
            Some(scanned) => slots = vec![scanned],
            None => {
                return Ok(Action::Answer(Value::Array(vec![
                    Value::bulk("0"),
                    Value::Array(vec![]),
                ])));
            }
        }
    }
    let database = call.session.database;
    // Each command needs a distinct timestamp, which seeds its randomness. A timestamp far ahead of
    // the clock means that the clock was set back.
    let (clock_us, next_us) = (call.node.clock_us, call.session.asked_us + 1);
    let unix_us = if next_us > clock_us + 1_000_000 { clock_us } else { clock_us.max(next_us) };
    call.session.asked_us = unix_us;
    let args = std::mem::take(&mut call.args);
    // The store checks a script's permissions, because its commands are known only at run time.
    let is_script = !is_read && call.spec.group == "scripting";
    let user = if is_script || command.is_some_and(StoreCommand::finds_keys) {
        call.session.identity.limited()
    } else {
        Bytes::new()
    };
    let mut forwarded =
        RedisCall { args, is_read, database, unix_us, slots, user, row, ..RedisCall::default() };
    if is_script {
        crate::attachments::add_subscribers(&mut forwarded, &call.session.identity, call.node);
    }
    if call.spec.group == "search" && call.node.is_sharded() && forwarded.is_about_keyspace() {
        forwarded.slots = vec![ALL_SLOTS];
    }
    let has_two_shapes = || {
        forwarded.is_search()
            || call.spec.name == "json.type"
            || call.spec.name.starts_with("json.num")
    };
    if matches!(call.spec.group, "json" | "search")
        && call.session.protocol.number() == 3
        && has_two_shapes()
    {
        forwarded.attach(|it| it.module.is_resp3 = true);
    }
    Ok(Action::Operate { op: Op::Redis(forwarded), shape: Shape::Whole })
}
