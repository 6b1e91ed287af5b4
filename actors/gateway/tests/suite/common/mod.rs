//! A gateway and a store without sockets. Every operation completes immediately.
#![allow(dead_code, reason = "each suite uses a part of it")]

use std::{collections::BTreeMap, sync::Arc};

use bytes::{Bytes, BytesMut};
use quorate_clerk::{Outcome, Refusal};
use quorate_gateway::{
    ClusterStatus, Connection, Counters, GatewayCall, GroupSummary, KeyspaceStats, Member,
    MembershipOutcome, NodeInfo, Program, Session, Submission, Topology, Work,
};
use quorate_kvserver::{Op, RedisCall, Reply as StoreReply, Store, Value, users::Users};
use quorate_protocol::{FeatureLevel, GroupId, NodeId};
use quorate_shardmaster::{Command, Reply, ShardMaster};

pub(crate) mod redis;
mod sharded;

pub(crate) fn member(n: u8) -> Member {
    Member {
        node: NodeId(n.into()),
        id: format!("{n:040x}"),
        host: "192.0.2.7".into(),
        port: 7000 + u16::from(n),
        peer_port: 17000 + u16::from(n),
        alive: true,
    }
}

/// Groups with their leaders; 0 where none is known.
pub(crate) fn status(leaders: &[(u32, u32)]) -> ClusterStatus {
    let mut held = KeyspaceStats::default();
    held.databases[0].count = 7;
    let groups = leaders.iter().map(|(group, leader)| {
        let leader = Some(NodeId(*leader)).filter(|leader| leader.0 != 0);
        (
            GroupId(*group),
            GroupSummary { leader, bytes: 99, ready: true, held, ..GroupSummary::default() },
        )
    });
    ClusterStatus { groups: groups.collect() }
}

/// Groups with their nodes.
pub(crate) fn groups(groups: &[(u32, &[u32])]) -> BTreeMap<GroupId, Vec<NodeId>> {
    let group = |(id, nodes): &(u32, &[u32])| {
        (GroupId(*id), nodes.iter().map(|node| NodeId(*node)).collect())
    };
    groups.iter().map(group).collect()
}

/// Node 1 of three. Node 2 leads the only group.
pub(crate) fn node() -> NodeInfo {
    let mut node = unsharded();
    node.on_status(&status(&[(1, 2)]));
    node
}

/// Node 1 of four. g1 runs on n1, n2, n3; g2 on n2, n3, n4; g3 on n4. No shard is assigned yet.
pub(crate) fn sharded() -> NodeInfo {
    let mut node = unsharded();
    node.topology = Topology::new(member(1), (2..=4).map(member).collect());
    node.topology.on_groups(groups(&[(1, &[1, 2, 3]), (2, &[2, 3, 4]), (3, &[4])]));
    node
}

fn unsharded() -> NodeInfo {
    NodeInfo {
        topology: Topology::new(member(1), vec![member(2), member(3)]),
        program: Program { version: "0.1.0".into(), process_id: 42, ..Program::default() },
        now_us: 1_700_000_012_345_678,
        clock_us: 1_700_000_012_345_678,
        uptime_s: 100_000,
        counters: Counters { clients: 2, connections: 5, commands: 40, ..Counters::default() },
        ..NodeInfo::default()
    }
}

pub(crate) fn connection() -> Connection {
    let since = 1_700_000_002_000_000;
    Connection::new(Session::new(9, "10.0.0.5:1234".into(), "10.0.0.1:7001".into(), since))
}

/// Delivers the current users to a waiting connection, as the gateway does. Returns `false` if it
/// is not waiting.
pub(crate) fn deliver_users(
    connection: &mut Connection,
    node: &mut NodeInfo,
    ask: impl FnOnce(Op) -> StoreReply,
) -> bool {
    if !connection.wants_users() {
        return false;
    }
    let args = ["acl", "list"].map(Bytes::from).into();
    let lines = match ask(Op::Redis(RedisCall { args, is_read: true, ..RedisCall::default() })) {
        StoreReply::Redis(Value::Array(lines)) => lines,
        other => panic!("{other:?}"),
    };
    let line = |line| if let Value::Bulk(line) = line { line } else { panic!("{line:?}") };
    node.access.adopt(Users::from_lines(lines.into_iter().map(line)).expect("the store says so"));
    connection.learned_users(true);
    true
}

pub(crate) fn output(connection: &mut Connection) -> Vec<u8> {
    let mut out = BytesMut::new();
    connection.drain_output(&mut out);
    out.to_vec()
}

pub(crate) struct Server {
    pub(crate) store: Store,
    pub(crate) master: ShardMaster,
    pub(crate) connection: Connection,
    pub(crate) node: NodeInfo,
}

impl Server {
    pub(crate) fn new() -> Server {
        Server::of(node())
    }

    pub(crate) fn of(node: NodeInfo) -> Server {
        let (mut store, master) = (Store::new(), ShardMaster::default());
        store.set_level(FeatureLevel::NEWEST);
        Server { store, master, connection: connection(), node }
    }

    /// A sharded cluster in which g1 owns all shards.
    pub(crate) fn sharded(shards: u16) -> Server {
        let mut server = Server::of(sharded());
        server.administer(Command::Form { shards });
        assert_eq!(server.command("SHARDS JOIN g1"), ":1\\r\\n");
        server.configure();
        server
    }

    /// Asks the shardmaster.
    pub(crate) fn administer(&mut self, call: Command) -> Reply {
        self.master.execute(call)
    }

    /// The node learns the newest configuration.
    pub(crate) fn configure(&mut self) {
        self.node.on_configured(Arc::clone(self.master.newest()));
    }

    /// Sends bytes and returns all replies.
    pub(crate) fn send(&mut self, bytes: &[u8]) -> Vec<u8> {
        self.connection.feed(bytes);
        let mut out = Vec::new();
        loop {
            let submissions = self.connection.advance(&self.node);
            let done = submissions.is_empty();
            for Submission { seq, work } in submissions {
                match work {
                    Work::Operate(op) if self.node.reaches(&op) => {
                        self.connection.complete(seq, Outcome::Done(self.store.apply(&op)));
                    }
                    Work::Operate(_) => {
                        self.connection.complete(seq, Outcome::Refused(Refusal::NoQuorum));
                    }
                    Work::Manage(_) => self.connection.managed(seq, MembershipOutcome::Unknown),
                    Work::Gateway(GatewayCall::Connections(call)) => {
                        let own = self.connection.session();
                        let is_selected = call.selects(own, own.id, &self.node);
                        let lines =
                            if is_selected { own.describe(&self.node) } else { String::new() };
                        let answer = call.reply(is_selected.into(), lines);
                        self.connection.complete_call(seq, answer);
                    }
                    // Only the actor handles these calls.
                    Work::Gateway(call) => panic!("{call:?}"),
                    Work::Administer(call) => {
                        let reply = self.administer(call);
                        self.connection.administered(seq, Outcome::Done(reply));
                    }
                }
            }
            out.extend(output(&mut self.connection));
            let (connection, node) = (&mut self.connection, &mut self.node);
            let goes_on = deliver_users(connection, node, |op| self.store.apply(&op));
            if done && !goes_on && !self.connection.has_output() {
                return out;
            }
        }
    }

    /// Sends a command, its words separated by spaces, as clients do.
    pub(crate) fn command(&mut self, line: &str) -> String {
        let words: Vec<&str> = line.split(' ').collect();
        self.send(&request(&words)).escape_ascii().to_string()
    }

    /// Sends commands one by one and compares each answer, byte for byte, with escapes as in Rust.
    pub(crate) fn transcript(&mut self, lines: &[(&str, &str)]) {
        for (line, answer) in lines {
            let expected: String = answer.replace('\n', "\\r\\n");
            let quoted = expected.replace('\'', "\\'").replace('"', "\\\"");
            assert_eq!(self.command(line), quoted, "{line}");
        }
    }
}

pub(crate) fn request<A: AsRef<[u8]>>(args: &[A]) -> Vec<u8> {
    let mut out = BytesMut::new();
    quorate_gateway::resp::encode_command(args, &mut out);
    out.to_vec()
}

/// Formats an operation as its command. The commands of an atomic operation are in parentheses.
pub(crate) fn words_of(op: &Op) -> String {
    match op {
        Op::Redis(call) | Op::Fetch { call, .. } => {
            String::from_utf8_lossy(&call.args.join(&b' ')).into_owned()
        }
        Op::Once { op, .. } => words_of(op),
        Op::Atomic { ops, .. } | Op::Bundle { ops, .. } | Op::Chain { ops, .. } => {
            format!("({})", ops.iter().map(words_of).collect::<Vec<_>>().join("; "))
        }
    }
}
