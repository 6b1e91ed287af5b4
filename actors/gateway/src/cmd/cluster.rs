//! CLUSTER: tells cluster-aware clients which node to ask.
//!
//! The map names the node that answers a hash slot in the fewest steps: its group's leader if known, otherwise any
//! replica. Nodes that lead no slots are listed as replicas, and their reads are just as current. Unless clients are
//! redirected, any node answers for any key.

use std::{collections::BTreeSet, fmt::Write, ops::RangeInclusive};

use bytes::Bytes;
use quorate_kvserver::{HASH_SLOT_COUNT, HashSlot, Op, RedisCall};

use super::action::{ParseResult, map};
use super::spec::{Call, Spec};
use super::{Action, Shape, error};
use crate::node::{Member, NodeInfo};
use crate::{Session, resp::Value};

pub(super) const COMMANDS: &[Spec] = &[
    Spec::new("asking", 1, "cluster", accepted)
        .flags("fast")
        .since("3.0.0")
        .says("", "Has no effect: ASK redirects are never sent"),
    Spec::container("cluster", "cluster", SUBCOMMANDS)
        .since("3.0.0")
        .says("", "Reports which nodes serve which keys"),
    Spec::new("readonly", 1, "cluster", readonly)
        .flags("loading stale fast")
        .since("3.0.0")
        .says("", "Lets replicas serve linearizable reads instead of redirecting"),
    Spec::new("readwrite", 1, "cluster", readwrite)
        .flags("loading stale fast")
        .since("3.0.0")
        .says("", "Ends READONLY"),
];

const SUBCOMMANDS: &[Spec] = &[
    sub("cluster|countkeysinslot", 3, count_keys_in_slot)
        .flags("stale")
        .says("slot", "Counts the keys of a hash slot, wherever they are"),
    sub("cluster|getkeysinslot", 4, keys_in_slot)
        .flags("stale")
        .says("slot count", "Returns keys of a hash slot, wherever they are"),
    Spec::help("cluster|help", "cluster").since("5.0.0"),
    sub("cluster|info", 2, info).says("", "Reports the state of the cluster"),
    sub("cluster|keyslot", 3, keyslot).says("key", "Returns the hash slot of a key"),
    sub("cluster|myid", 2, myid).says("", "Returns the id of this node"),
    sub("cluster|nodes", 2, nodes).says("", "Describes the nodes, one in each line"),
    sub("cluster|replicas", 3, replicas)
        .since("5.0.0")
        .says("node-id", "Describes the nodes that follow this one, as CLUSTER NODES does"),
    sub("cluster|shards", 2, shards)
        .since("7.0.0")
        .says("", "Returns the hash slots of each leader, and the nodes that hold them"),
    sub("cluster|slaves", 3, replicas).says("node-id", "Does the same as CLUSTER REPLICAS"),
    sub("cluster|slots", 2, slots).says("", "Lists the nodes of each range of hash slots"),
];

const fn sub(name: &'static str, arity: i32, run: fn(&mut Call<'_>) -> ParseResult) -> Spec {
    Spec::new(name, arity, "cluster", run).flags("loading stale").since("3.0.0")
}

fn accepted(_: &mut Call<'_>) -> ParseResult {
    Ok(Action::Answer(Value::OK))
}

fn readonly(call: &mut Call<'_>) -> ParseResult {
    call.session.reads_replicas = true;
    accepted(call)
}

fn readwrite(call: &mut Call<'_>) -> ParseResult {
    call.session.reads_replicas = false;
    accepted(call)
}

fn count_keys_in_slot(call: &mut Call<'_>) -> ParseResult {
    let slot = u16::try_from(call.integer(2)?).ok().filter(|slot| *slot < HASH_SLOT_COUNT);
    let slot = slot.ok_or(error::fixed("ERR Invalid slot"))?;
    Ok(Action::Operate { op: Op::count((slot, slot)), shape: Shape::Whole })
}

fn keys_in_slot(call: &mut Call<'_>) -> ParseResult {
    let slot = u16::try_from(call.integer(2)?).ok().filter(|slot| *slot < HASH_SLOT_COUNT);
    let most = usize::try_from(call.integer(3)?).ok();
    let (Some(slot), Some(most)) = (slot, most) else {
        return Err(error::fixed("ERR Invalid slot or number of keys"));
    };
    if most == 0 {
        return Ok(Action::Answer(Value::Array(vec![])));
    }
    let args = ["scan", "0", "count", &most.to_string()];
    let op = Op::Redis(RedisCall {
        args: args.map(|arg| Bytes::copy_from_slice(arg.as_bytes())).into(),
        is_read: true,
        database: call.session.database,
        unix_us: call.node.clock_us,
        slots: vec![(slot, slot)],
        user: call.session.identity.limited(),
        ..RedisCall::default()
    });
    Ok(Action::Operate { op, shape: Shape::Found(most) })
}

fn myid(call: &mut Call<'_>) -> ParseResult {
    Ok(Action::Answer(Value::bulk(call.node.topology.own().id.clone())))
}

fn keyslot(call: &mut Call<'_>) -> ParseResult {
    Ok(Action::Answer(Value::Integer(HashSlot::of(call.arg(2)).number().into())))
}

fn info(call: &mut Call<'_>) -> ParseResult {
    let map = call.node.topology.map();
    let assigned = map.count(|row| row.owned);
    let ok = map.count(|row| row.owned && row.reachable);
    let ok = ok.min(assigned.saturating_sub(call.node.topology.slots_without_majority()));
    let state = if ok == HASH_SLOT_COUNT { "ok" } else { "fail" };
    let configuration = call.node.topology.configuration();
    let groups = if call.node.is_sharded() { configuration.groups.len() } else { 1 };
    let fields = [
        ("cluster_state", state.into()),
        ("cluster_slots_assigned", assigned.to_string()),
        ("cluster_slots_ok", ok.to_string()),
        ("cluster_slots_pfail", "0".into()),
        ("cluster_slots_fail", (assigned - ok).to_string()),
        ("cluster_known_nodes", (call.node.topology.peers().len() + 1).to_string()),
        ("cluster_size", groups.to_string()),
        ("cluster_current_epoch", configuration.number.max(1).to_string()),
        ("cluster_my_epoch", "1".into()),
        ("cluster_stats_messages_sent", "0".into()),
        ("cluster_stats_messages_received", "0".into()),
    ];
    let text: String =
        fields.map(|(name, value): (_, String)| format!("{name}:{value}\r\n")).concat();
    Ok(Action::Answer(Value::Verbatim(text.into())))
}

fn nodes(call: &mut Call<'_>) -> ParseResult {
    let lines = described(call.node, call.session).map(|(_, line)| line + "\n");
    Ok(Action::Answer(Value::Verbatim(lines.collect::<String>().into())))
}

fn replicas(call: &mut Call<'_>) -> ParseResult {
    let is_meant = |id: &str| id.as_bytes() == call.arg(2);
    let mut members = call.node.members().enumerate();
    let Some((place, member)) = members.find(|(_, member)| is_meant(&member.id)) else {
        return Err(Value::error([b"ERR Unknown node ", call.arg(2)].concat()));
    };
    if master_of(call.node, place, member.alive).is_some() {
        return Err(error::fixed("ERR The specified node is not a master"));
    }
    let follow =
        described(call.node, call.session).filter(|(master, _)| master.is_some_and(is_meant));
    let lines = follow.map(|(_, line)| Value::bulk(line));
    Ok(Action::Answer(Value::Array(lines.collect())))
}

/// Returns each node's master id and its line of CLUSTER NODES.
fn described<'a>(
    node: &'a NodeInfo,
    session: &'a Session,
) -> impl Iterator<Item = (Option<&'a str>, String)> {
    let runs = node.topology.map().runs(|row| row.first);
    node.members().enumerate().map(move |(place, member)| {
        let own = place == 0;
        let master = master_of(node, place, member.alive);
        let role = if master.is_some() { "slave" } else { "master" };
        let flags = match (own, member.alive) {
            (true, _) => format!("myself,{role}"),
            (false, true) => role.to_string(),
            (false, false) => format!("{role},fail"),
        };
        let link = if own || member.alive { "connected" } else { "disconnected" };
        let mut line = format!(
            "{} {}:{}@{} {flags} {} 0 {} 1 {link}",
            member.id,
            session.host_of(member),
            member.port,
            member.peer_port,
            master.unwrap_or("-"),
            if own || !member.alive { 0 } else { node.now_us / 1000 },
        );
        for (slots, _) in runs.iter().filter(|(_, first)| *first == place) {
            // Writing into a String cannot fail.
            let _ = match slots.start() == slots.end() {
                true => write!(line, " {}", slots.start()),
                false => write!(line, " {}-{}", slots.start(), slots.end()),
            };
        }
        (master, line)
    })
}

/// Returns the id of a replica's master: the leader of the first slots that it replicates. Returns
/// `None` for a node that leads slots or replicates none. The slots of an unreachable node are
/// unknown.
fn master_of(node: &NodeInfo, place: usize, alive: bool) -> Option<&str> {
    let rows = || node.topology.map().ranges().iter().map(|range| &range.row);
    if rows().any(|row| row.first == place) {
        return None;
    }
    let followed = rows().find(|row| row.replicas.contains(&place) || (row.owned && !alive))?;
    Some(&node.topology.member(followed.first).id)
}

/// The index of the node to ask for some slots, and the indexes of the nodes that also answer
/// reads.
type SlotNodes = (usize, Vec<usize>);

/// Returns the nodes of each slot range. A node that leads any slots is never listed as a replica.
/// Clients assign one role per node, and would skip it for commands sent to all masters, such as
/// SCRIPT LOAD and SCAN.
fn asked(call: &Call<'_>) -> Vec<(RangeInclusive<u16>, SlotNodes)> {
    let map = call.node.topology.map();
    let leads: BTreeSet<usize> = map.ranges().iter().map(|range| range.row.first).collect();
    let replicas =
        |all: &[usize]| all.iter().copied().filter(|place| !leads.contains(place)).collect();
    map.runs(|row| (row.first, replicas(&row.replicas)))
}

fn slots(call: &mut Call<'_>) -> ParseResult {
    let node = |place: &usize| {
        let member = call.node.topology.member(*place);
        Value::Array(vec![
            Value::bulk(call.session.host_of(member).to_string()),
            Value::Integer(member.port.into()),
            Value::bulk(member.id.clone()),
            Value::Map(Vec::new()),
        ])
    };
    let ranges = asked(call).into_iter().map(|(range, (first, replicas))| {
        let ends = [range.start(), range.end()].map(|&slot| Value::Integer(slot.into()));
        let members = std::iter::once(&first).chain(&replicas).map(node);
        Value::Array(ends.into_iter().chain(members).collect())
    });
    Ok(Action::Answer(Value::Array(ranges.collect())))
}

fn shards(call: &mut Call<'_>) -> ParseResult {
    let node = |member: &Member, role: &'static str| {
        let host = call.session.host_of(member).to_string();
        map([
            ("id", Value::bulk(member.id.clone())),
            ("port", Value::Integer(member.port.into())),
            ("ip", Value::bulk(host.clone())),
            ("endpoint", Value::bulk(host)),
            ("role", Value::bulk(role)),
            ("replication-offset", Value::Integer(0)),
            ("health", Value::bulk("online")),
        ])
    };
    // Sorted by their first slots.
    let mut shards: Vec<(SlotNodes, Vec<RangeInclusive<u16>>)> = Vec::new();
    for (range, asked) in asked(call) {
        match shards.iter_mut().find(|(known, _)| *known == asked) {
            Some((_, ranges)) => ranges.push(range),
            None => shards.push((asked, vec![range])),
        }
    }
    let shards = shards.into_iter().map(|((first, replicas), ranges)| {
        let ends = ranges.iter().flat_map(|range| [*range.start(), *range.end()]);
        let replicas =
            replicas.iter().map(|place| node(call.node.topology.member(*place), "replica"));
        let members =
            std::iter::once(node(call.node.topology.member(first), "master")).chain(replicas);
        map([
            ("slots", Value::Array(ends.map(|slot| Value::Integer(slot.into())).collect())),
            ("nodes", Value::Array(members.collect())),
        ])
    });
    Ok(Action::Answer(Value::Array(shards.collect())))
}
