//! SENTINEL and ROLE, for clients that discover the master through a sentinel.
//!
//! Every node accepts reads and writes. Sentinel clients expect all sentinels to name one master,
//! so all nodes name the leader. Subscribers are notified when it changes (`actor/masters.rs`).
//!
//! Some clients verify that they are connected to a sentinel. They use a separate port, on which
//! the node identifies as one.

use super::action::{ParseResult, answer};
use super::spec::{Call, Spec};
use crate::{node::Member, resp::Value};

/// Sentinel's default master name.
pub(crate) const NAME: &str = "mymaster";

pub(super) const COMMANDS: &[Spec] = &[
    Spec::new("role", 1, "server", role)
        .flags("noscript loading stale fast")
        .since("2.8.12")
        .says("", "Reports this node as a master, or as a sentinel on `listen_sentinel`"),
    Spec::container("sentinel", "server", SUBCOMMANDS)
        .since("2.8.4")
        .says("", "Reports the leader as the master to Sentinel clients"),
];

const SUBCOMMANDS: &[Spec] = &[
    named("sentinel|ckquorum", |call| {
        let nodes = call.node.members().filter(|member| member.alive).count();
        answer(Value::Simple(format!("OK {nodes} usable Sentinels.").into()))
    })
    .says("name", "Counts the reachable nodes"),
    named("sentinel|get-master-addr-by-name", get_address)
        .says("name", "Returns the address of the leader"),
    Spec::help("sentinel|help", "server").since("2.8.4"),
    named("sentinel|master", |call| {
        let name = String::from_utf8_lossy(call.arg(2)).into_owned();
        answer(master(call, &name))
    })
    .says("name", "Describes the leader"),
    sub("sentinel|masters", 2, |call| answer(Value::Array(vec![master(call, NAME)])))
        .says("", "Describes the leader, under the name `mymaster`"),
    sub("sentinel|myid", 2, |call| answer(Value::bulk(call.node.topology.own().id.clone())))
        .says("", "Returns the identity of this node"),
    named("sentinel|replicas", none).says("name", "Returns nothing: every node is a master"),
    named("sentinel|sentinels", |call| {
        let peers = call.node.topology.peers().iter().filter(|peer| peer.alive);
        answer(Value::Array(
            peers.map(|peer| described(peer, &peer.id, "sentinel", call)).collect(),
        ))
    })
    .says("name", "Describes the other nodes, which also act as sentinels"),
    named("sentinel|slaves", none).says("name", "Returns nothing: every node is a master"),
];

const fn sub(name: &'static str, arity: i32, run: fn(&mut Call<'_>) -> ParseResult) -> Spec {
    Spec::new(name, arity, "server", run).flags("admin loading stale").since("2.8.4")
}

/// A subcommand that takes a master name.
const fn named(name: &'static str, run: fn(&mut Call<'_>) -> ParseResult) -> Spec {
    sub(name, 3, run)
}

/// A client that asks for a master by name may subscribe to its changes.
fn get_address(call: &mut Call<'_>) -> ParseResult {
    let name = call.take(2);
    call.session.outbox.masters.push(name);
    let master = call.node.topology.master();
    let (host, port) = (call.session.host_of(master).to_string(), master.port.to_string());
    answer(Value::Array([host, port].map(Value::bulk).into()))
}

fn none(_: &mut Call<'_>) -> ParseResult {
    answer(Value::Array(vec![]))
}

fn described(member: &Member, name: &str, flags: &str, call: &Call<'_>) -> Value {
    let peers = call.node.topology.peers();
    let others = peers.iter().filter(|peer| peer.alive).count();
    let fields = [
        ("name", name.to_string()),
        ("ip", call.session.host_of(member).to_string()),
        ("port", member.port.to_string()),
        ("runid", member.id.clone()),
        ("flags", flags.to_string()),
        ("num-slaves", "0".to_string()),
        ("num-other-sentinels", others.to_string()),
        ("quorum", (peers.len().div_ceil(2) + 1).to_string()),
    ];
    Value::Map(fields.map(|(name, value)| (Value::bulk(name), Value::bulk(value))).into())
}

fn master(call: &Call<'_>, name: &str) -> Value {
    described(call.node.topology.master(), name, "master", call)
}

fn role(call: &mut Call<'_>) -> ParseResult {
    let parts = match call.session.is_at_sentinel {
        true => vec![Value::bulk("sentinel"), Value::Array(vec![Value::bulk(NAME)])],
        false => vec![Value::bulk("master"), Value::Integer(0), Value::Array(vec![])],
    };
    answer(Value::Array(parts))
}
