//! The clerk in a sharded store. Each part of an operation goes to its shard's group and keeps its
//! serial. Writes keep their order.

mod lockstep;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use quorate_clerk::{Clerk, Config, Layout, Message, Order, Outcome, Outcomes, Refusal, Servers};
use quorate_kvserver::{
    ANSWER_BYTES_MAX, Form, HASH_SLOT_COUNT, HashSlot, KvError, Message as ToServer, Op, RedisCall,
    Reply, Served, Value, has_anchor, undivided,
};
use quorate_protocol::{FeatureLevel, GroupId, Name, NodeId, Role};
use quorate_rsm::{ASKS_SIZE, Outcome as Answer, Request};
use quorate_runtime::{
    Directory, Envelope, Limits, Mailbox, Node, PendingActor, Sender, Transport,
};
use quorate_shardmaster::{Configuration, Message as ToMaster, Notice, ShardId};

pub(crate) const A: GroupId = GroupId(100);
pub(crate) const B: GroupId = GroupId(101);
const RETRY_MS: u64 = 100;
/// The deadline of an operation.
const DEADLINE: Duration = Duration::from_secs(5);

/// An attempt of a request, and its receiver.
#[derive(Clone, Debug)]
struct Attempt {
    group: GroupId,
    node: NodeId,
    copy: u64,
    request: Request<Op>,
}

/// What the clerk has sent: to the groups, and to the shardmasters.
#[derive(Clone, Default)]
struct Wire(Arc<Mutex<Traffic>>);

/// The requests to kvservers, and the configuration requests to shardmasters.
type Traffic = (Vec<Attempt>, Vec<(NodeId, u64)>);

impl Transport for Wire {
    fn send(&self, envelope: Envelope) {
        let (sent, asked) = &mut *self.0.lock().unwrap();
        let (group, node) = (envelope.to.group, envelope.to.node);
        if envelope.to.role == Role::ShardMaster {
            match quorate_protocol::decode(&envelope.body).unwrap() {
                ToMaster::Await { above, .. } => asked.push((node, above)),
                other => panic!("{other}"),
            }
            return;
        }
        match quorate_protocol::decode(&envelope.body).unwrap() {
            ToServer::Serve { requests, .. } => {
                let requests = requests.into_iter();
                sent.extend(requests.map(|(copy, mut request)| {
                    if let Op::Redis(call) = &mut request.command {
                        // The comparison ignores the encoding.
                        call.form = Form::default();
                    }
                    Attempt { group, node, copy, request }
                }));
            }
            other => panic!("{other}"),
        }
    }
}

struct Scene {
    clerk: Mailbox<Message>,
    wire: Wire,
    outcomes: Arc<Mutex<Outcomes>>,
    /// Lives as long as the test.
    _node: Node,
}

impl Scene {
    async fn submit(&self, ops: Vec<(u64, Op)>) {
        self.submit_in(Order::of(0), ops).await;
    }

    async fn submit_in(&self, stream: Order, ops: impl IntoIterator<Item = (u64, Op)>) {
        self.submit_streams(ops.into_iter().map(|(token, op)| (token, stream, op)).collect()).await;
    }

    async fn submit_streams(&self, ops: Vec<(u64, Order, Op)>) {
        self.post(ops);
        self.after(1).await;
    }

    fn post(&self, ops: Vec<(u64, Order, Op)>) {
        let outcomes = self.outcomes.clone();
        let reply =
            Sender::from_fn(move |_, reported: Outcomes| outcomes.lock().unwrap().extend(reported));
        self.clerk.send(self.clerk.name(), Message::Submit { ops, reply });
    }

    async fn answer(&self, sent: &Attempt, answer: Answer<Reply>) {
        self.post_answer(sent, answer);
        self.after(1).await;
    }

    fn post_answer(&self, sent: &Attempt, answer: Answer<Reply>) {
        let Attempt { copy, request: Request { client_id, .. }, .. } = *sent;
        let served = Served { client_id, answers: vec![(copy, answer)] };
        let from = Name::new(sent.node, sent.group, Role::KvServer);
        self.clerk.send(from, Message::Served(served));
    }

    async fn configure(&self, number: u64, owners: [GroupId; 4]) {
        let groups = [A, B].into_iter().chain(owners).map(|group| (group, nodes(group)));
        let owners = owners.to_vec();
        let reported = Configuration { splits: 0, number, owners, groups: groups.collect() };
        let from = Name::new(NodeId(1), GroupId(0), Role::ShardMaster);
        self.clerk.send(from, Message::Notice(Notice::Told(Arc::new(reported))));
        self.after(1).await;
    }

    fn sent(&self) -> Vec<Attempt> {
        std::mem::take(&mut self.wire.0.lock().unwrap().0)
    }

    async fn await_attempt(&self) {
        for _ in 0..2 * RETRY_MS {
            self.after(1).await;
            if !self.wire.0.lock().unwrap().0.is_empty() {
                return;
            }
        }
        panic!("the clerk sends nothing");
    }

    /// The one request that was sent.
    fn one(&self) -> Attempt {
        let sent = self.sent();
        let [one] = &sent[..] else { panic!("{sent:?}") };
        one.clone()
    }

    /// The configuration requests: each shardmaster, and the number that the clerk had.
    fn asked(&self) -> Vec<(NodeId, u64)> {
        std::mem::take(&mut self.wire.0.lock().unwrap().1)
    }

    fn reported(&self) -> Outcomes {
        std::mem::take(&mut self.outcomes.lock().unwrap())
    }

    async fn after(&self, ms: u64) {
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }
}

fn nodes(group: GroupId) -> Vec<NodeId> {
    (1..=3).map(|node| NodeId(10 * group.0 + node)).collect()
}

/// Runs `test` with a clerk that has no configuration, on a node without replicas.
fn unplaced(test: impl AsyncFnOnce(Scene)) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let node = Node::new(NodeId(9), 0, 1, Limits::default(), |fatal| panic!("{fatal}"), None);
        let pending = PendingActor::<Clerk>::new(&node, Name::of_node(NodeId(9), Role::Clerk));
        let clerk = pending.mailbox();
        let wire = Wire::default();
        let transport: Arc<dyn Transport> = Arc::new(wire.clone());
        let retry = Duration::from_millis(RETRY_MS);
        let config = Config { retry, deadline: Some(DEADLINE), under_way_max: 64, sessions: true };
        pending.spawn(move |ctx| {
            let to = |role| (NodeId(9), role, transport.clone());
            let (me, role, transport) = to(Role::ShardMaster);
            let masters = Directory::new(me, role, transport);
            let layout = Layout::Sharded { nodes: vec![NodeId(1), NodeId(2)], masters };
            let (me, role, transport) = to(Role::KvServer);
            let servers = Directory::new(me, role, transport);
            let servers = Servers { layout, servers, started: None, configured: None };
            Clerk::new(config, servers, ctx)
        });
        test(Scene { clerk, wire, outcomes: Arc::default(), _node: node }).await;
    });
}

/// Runs `test` with a clerk that knows four shards: A has 0 and 1, and B has 2 and 3.
fn scene(test: impl AsyncFnOnce(Scene)) {
    unplaced(async |scene| {
        scene.configure(1, [A, A, B, B]).await;
        test(scene).await;
    });
}

/// A key of a shard.
pub(crate) fn key(shard: u16) -> Bytes {
    named(shard, "")
}

fn named(shard: u16, name: &str) -> Bytes {
    let of = |tag: &String| ShardId::of_slot(HashSlot::of(tag.as_bytes()).number(), 4);
    let tags = (0..).map(|n: u32| format!("{{{n}}}{name}"));
    tags.into_iter().find(|tag| of(tag) == ShardId(shard)).expect("every shard has a tag").into()
}

fn put(shard: u16, value: &str) -> Op {
    Op::command([Bytes::from("set"), key(shard), value.to_owned().into()])
}

fn of_keys(name: &'static str, keys: &[Bytes]) -> Op {
    Op::command(std::iter::once(Bytes::from(name)).chain(keys.iter().cloned()))
}

fn get(shard: u16) -> Op {
    of_keys("get", &[key(shard)])
}

fn stored(version: u64) -> Reply {
    Reply::Redis(Value::count(version))
}

fn wrong_group(ask: GroupId, number: u64) -> Answer<Reply> {
    Answer::Done(Reply::Error(KvError::WrongGroup { ask, number }))
}

/// The parts of the one operation that was submitted, by the shard of their first key.
fn by_shard(sent: Vec<Attempt>) -> BTreeMap<u16, Attempt> {
    let shard = |sent: &Attempt| {
        let slot = sent.request.command.hash_slots().next().expect("a key, or a range");
        ShardId::of_slot(slot.number(), 4).0
    };
    sent.into_iter().map(|sent| (shard(&sent), sent)).collect()
}

#[test]
fn operations_wait_for_the_first_shard_configuration() {
    unplaced(async |scene| {
        scene.submit(vec![(1, put(0, "a")), (2, get(3))]).await;
        assert!(scene.sent().is_empty());
        assert_eq!(scene.asked(), [(NodeId(1), 0)]);
        scene.after(RETRY_MS).await;
        assert!(scene.asked().contains(&(NodeId(2), 0)), "another shardmaster");
        scene.configure(4, [A, A, B, B]).await;
        let sent = scene.sent();
        let to: Vec<GroupId> = sent.iter().map(|sent| sent.group).collect();
        assert_eq!(to, [A, B]);
        scene.answer(&sent[0], Answer::Done(stored(1))).await;
        assert_eq!(scene.reported(), [(1, Outcome::Done(stored(1)))]);
    });
    unplaced(async |scene| {
        scene.submit(vec![(1, put(0, "a"))]).await;
        scene.after(DEADLINE.as_millis() as u64 + RETRY_MS).await;
        assert_eq!(
            scene.reported(),
            [(1, Outcome::Refused(Refusal::NoQuorum))],
            "no effect, for sure"
        );
    });
}

fn count(count: u64) -> Reply {
    Reply::Redis(Value::count(count))
}

#[test]
fn multi_shard_counts_are_summed() {
    scene(async |scene| {
        scene.submit(vec![(2, Op::count((1, HASH_SLOT_COUNT - 1)))]).await;
        let sent = by_shard(scene.sent());
        let mut next = 1;
        for (shard, sent) in &sent {
            let slots: Vec<(u16, u16)> = sent.request.command.slots().collect();
            let [(first, last)] = slots[..] else { panic!("{sent:?}") };
            assert_eq!(first, next, "shard {shard}");
            next = last + 1;
            scene.answer(sent, Answer::Done(count(10))).await;
        }
        assert_eq!((sent.len(), next), (4, HASH_SLOT_COUNT), "every slot, once");
        assert_eq!(scene.reported(), [(2, Outcome::Done(count(40)))]);
    });
}

#[test]
fn count_of_the_whole_store_is_one_operation() {
    scene(async |scene| {
        let whole = Op::count((0, HASH_SLOT_COUNT - 1));
        scene.submit(vec![(2, whole.clone())]).await;
        let sent = Vec::from_iter(scene.sent().into_iter().map(|sent| sent.request.command));
        assert_eq!(sent, [whole]);
    });
}

#[test]
fn command_on_the_keys_of_some_hash_slots_is_sent_to_each_of_their_shards() {
    let call = |name: &'static str, unix_us| {
        let (args, slots) = (vec![Bytes::from(name)], vec![(1, HASH_SLOT_COUNT - 1)]);
        Op::Redis(RedisCall { args, is_read: true, unix_us, slots, ..RedisCall::default() })
    };
    let keys =
        |names: &[&'static str]| Value::Array(names.iter().map(|k| Value::bulk(*k)).collect());
    let error = || Value::error("ERR no");
    let null = || Value::Null;
    scene(async |scene| {
        for (name, unix_us, answers, whole) in [
            ("dbsize", 0, [1, 2, 0, 4].map(Value::Integer), Value::Integer(7)),
            (
                "keys",
                0,
                [keys(&["a"]), keys(&[]), keys(&["b", "c"]), keys(&[])],
                keys(&["a", "b", "c"]),
            ),
            ("flushall", 0, [(); 4].map(|()| Value::OK), Value::OK),
            ("flushall", 0, [Value::OK, error(), Value::OK, Value::OK], error()),
            (
                "randomkey",
                1,
                [Value::bulk("a"), null(), null(), Value::bulk("d")],
                Value::bulk("d"),
            ),
            (
                "randomkey",
                4,
                [Value::bulk("a"), null(), null(), Value::bulk("d")],
                Value::bulk("a"),
            ),
            ("randomkey", 2, [(); 4].map(|()| null()), null()),
        ] {
            scene.submit(vec![(1, call(name, unix_us))]).await;
            let sent = by_shard(scene.sent());
            assert_eq!(sent.len(), 4, "{name}");
            for (sent, answer) in sent.values().zip(answers) {
                scene.answer(sent, Answer::Done(Reply::Redis(answer))).await;
            }
            assert_eq!(scene.reported(), [(1, Outcome::Done(Reply::Redis(whole)))], "{name}");
        }
    });
}

#[test]
fn partly_executed_multi_shard_operation_has_an_unknown_outcome() {
    let slots = vec![(0, HASH_SLOT_COUNT / 2 - 1)];
    let flush = Op::Redis(RedisCall { slots, ..RedisCall::new(vec!["flushall".into()]) });
    scene(async |scene| {
        let done = || Answer::Done(Reply::Redis(Value::OK));
        for (first, second, outcome) in [
            (done(), done(), Outcome::Done(Reply::Redis(Value::OK))),
            (done(), Answer::Busy, Outcome::Unknown),
            (Answer::Busy, done(), Outcome::Unknown),
            (Answer::Busy, Answer::Busy, Outcome::Refused(Refusal::Busy)),
            (Answer::Forgotten, done(), Outcome::Unknown),
            (Answer::Forgotten, Answer::Busy, Outcome::Unknown),
            (Answer::Done(Reply::Error(KvError::AnswerNotKept)), Answer::Busy, Outcome::Unknown),
        ] {
            scene.submit(vec![(2, flush.clone())]).await;
            let sent = by_shard(scene.sent());
            scene.answer(&sent[&0], first).await;
            scene.answer(&sent[&1], second).await;
            assert_eq!(scene.reported(), [(2, outcome)]);
        }
    });
}

/// CLERK-1. ErrWrongGroup had no effect, so the operation goes to another group under the same
/// serial.
#[test]
fn redirected_operation_keeps_its_serial() {
    scene(async |scene| {
        scene.submit(vec![(1, put(0, "a"))]).await;
        let first = scene.one();
        assert_eq!(first.group, A);
        scene.answer(&first, wrong_group(B, 1)).await;
        let second = scene.one();
        assert_eq!(second.group, B, "the named owner is asked at once");
        assert!(scene.asked().is_empty(), "nobody knows of a newer configuration");
        // B has a newer configuration, and names no other group.
        scene.answer(&second, wrong_group(GroupId(0), 2)).await;
        assert_eq!(scene.asked(), [(NodeId(1), 1)]);
        scene.after(RETRY_MS).await;
        let third = scene.sent().pop().expect("it is looked for again");
        assert_eq!(third.group, A, "by the configuration");
        scene.answer(&third, wrong_group(GroupId(0), 2)).await;
        scene.configure(2, [B, A, B, B]).await;
        let fourth = scene.sent().pop().expect("now there is somebody to ask");
        assert_eq!(fourth.group, B);
        for sent in [&second, &third, &fourth] {
            let (one, other) = (&first.request, &sent.request);
            assert_eq!((one.client_id, one.serial), (other.client_id, other.serial), "C1");
            assert_eq!(one.command, other.command);
        }
        scene.answer(&fourth, Answer::Done(stored(1))).await;
        assert_eq!(scene.reported(), [(1, Outcome::Done(stored(1)))]);
        scene.after(1000).await;
        assert!(scene.sent().is_empty());
    });
}

/// An operation that all servers refused is reported as refused. If one may have accepted it, its
/// outcome is unknown.
#[test]
fn operation_that_every_group_rejects_is_reported_as_refused() {
    scene(async |scene| {
        scene.submit(vec![(1, put(0, "a"))]).await;
        let (mut asked, mut reported) = (0, vec![]);
        while reported.is_empty() && asked < 10_000 {
            let sent = scene.sent();
            asked += sent.len();
            for sent in sent {
                let other = if sent.group == A { B } else { A };
                scene.answer(&sent, wrong_group(other, 1)).await;
            }
            scene.after(1).await;
            reported = scene.reported();
        }
        assert_eq!(reported, [(1, Outcome::Refused(Refusal::Moving))]);
        assert!((20..1000).contains(&asked), "asked {asked} times in {DEADLINE:?}");
    });
    scene(async |scene| {
        scene.submit(vec![(1, put(0, "a")), (2, put(2, "b"))]).await;
        let sent = scene.sent();
        scene.answer(&sent[0], wrong_group(GroupId(0), 1)).await;
        // No server answers from here on.
        scene.after(DEADLINE.as_millis() as u64 + RETRY_MS).await;
        let reported: BTreeMap<u64, Outcome> = scene.reported().into_iter().collect();
        assert_eq!(reported[&1], Outcome::Unknown, "its later copies may have been taken in");
        assert_eq!(reported[&2], Outcome::Unknown);
    });
}

/// The network may duplicate an answer. The refusal of one attempt proves nothing about a later
/// one.
#[test]
fn duplicate_refusal_does_not_apply_to_a_later_attempt() {
    scene(async |scene| {
        scene.submit(vec![(1, put(0, "a"))]).await;
        let first = scene.one();
        scene.answer(&first, wrong_group(B, 1)).await;
        let second = scene.one();
        assert_ne!(second.copy, first.copy);
        // B executes the operation, and its answer is lost.
        scene.answer(&first, wrong_group(B, 1)).await;
        scene.after(50).await;
        assert!(scene.sent().is_empty(), "it is news of nothing");
        scene.after(DEADLINE.as_millis() as u64).await;
        assert_eq!(scene.reported(), [(1, Outcome::Unknown)]);
    });
}

/// A redirection is temporary. If its group is silent, the clerk asks the configured owner again.
/// Otherwise it would keep asking a group that has left.
#[test]
fn clerk_returns_to_the_configured_owner_if_a_redirect_target_is_silent() {
    scene(async |scene| {
        scene.configure(2, [B, B, B, B]).await;
        scene.submit(vec![(1, put(0, "a"))]).await;
        let first = scene.one();
        assert_eq!(first.group, B);
        scene.answer(&first, wrong_group(A, 2)).await;
        let second = scene.one();
        assert_eq!(second.group, A, "it is on its way from there");
        scene.answer(&second, Answer::Done(stored(1))).await;
        assert_eq!(scene.reported().len(), 1);
        // The shard has arrived at B, and A has stopped.
        scene.submit(vec![(2, put(0, "b"))]).await;
        assert_eq!(scene.one().group, A, "where it was last");
        scene.after(3 * RETRY_MS).await;
        let groups: Vec<GroupId> = scene.sent().iter().map(|sent| sent.group).collect();
        assert!(groups.contains(&B), "{groups:?}");
    });
}

/// The former group may be dissolved by then, and would never answer.
#[test]
fn clerk_forgets_a_redirection_after_a_second() {
    scene(async |scene| {
        scene.configure(2, [B, B, B, B]).await;
        scene.submit(vec![(1, put(0, "a"))]).await;
        scene.answer(&scene.one(), wrong_group(A, 2)).await;
        scene.answer(&scene.one(), Answer::Done(stored(1))).await;
        scene.after(1000).await;
        scene.submit(vec![(2, put(0, "b"))]).await;
        assert_eq!(scene.one().group, B);
    });
}

#[test]
fn clerk_retries_an_unresponsive_group_at_another_node() {
    scene(async |scene| {
        scene.submit(vec![(1, put(0, "a"))]).await;
        let first = scene.one();
        scene.after(2 * RETRY_MS).await;
        let again = scene.sent();
        let again = again.first().expect("it is sent again");
        assert_eq!((again.group, again.request.serial), (A, first.request.serial));
        assert_ne!(again.node, first.node);
        assert!(!scene.asked().is_empty(), "the group may have nothing to do with it any more");
    });
}

/// Pipelined writes keep their order across retries. Each names the preceding pending write of its
/// shard.
#[test]
fn pipelined_writes_to_a_shard_keep_their_order_across_retries() {
    scene(async |scene| {
        let ops = [put(0, "a"), put(2, "b"), get(0), put(0, "c"), put(0, "d"), put(2, "e")];
        scene.submit((0..).zip(ops).collect()).await;
        let mut sent = scene.sent();
        sent.sort_by_key(|sent| sent.request.serial);
        let serial = |at: usize| sent[at].request.serial;
        let after: Vec<u64> = sent.iter().map(|sent| sent.request.after).collect();
        assert_eq!(after, [0, 0, 0, serial(0), serial(3), serial(1)]);
        // The clerk acknowledges no pending serial of any shard (CLERK-4).
        let acked: Vec<u64> = sent.iter().map(|sent| sent.request.acked_below).collect();
        assert_eq!(acked, [serial(0); 6]);
        // The first write is answered. The retries no longer depend on it, and keep their order.
        scene.answer(&sent[0], Answer::Done(stored(1))).await;
        scene.answer(&sent[4], Answer::Early).await;
        scene.after(10).await;
        assert!(scene.sent().is_empty(), "it waits for the write before it");
        scene.answer(&sent[3], wrong_group(B, 1)).await;
        let again = scene.one();
        assert_eq!((again.group, again.request.serial), (B, serial(3)));
        assert_eq!(again.request.after, 0, "nobody waits for one before it");
        scene.answer(&again, Answer::Done(stored(2))).await;
        let last = scene.one();
        assert_eq!((last.group, last.request.serial, last.request.after), (B, serial(4), 0));
        assert_eq!(scene.reported().len(), 2, "each is told once");
    });
}

#[test]
fn write_gets_a_fresh_deadline_when_its_predecessor_completes() {
    scene(async |scene| {
        scene.submit_in(Order::of(1), (0..).zip([put(0, "a"), put(1, "b"), put(0, "c")])).await;
        let sent = scene.sent();
        assert_eq!([sent[1].request.after, sent[2].request.after], [1, 2]);
        scene.answer(&sent[1], Answer::Early).await;
        scene.answer(&sent[2], Answer::Early).await;
        for serial in 1..=3 {
            scene.after(DEADLINE.as_millis() as u64 * 2 / 3).await;
            let last = scene.sent().into_iter().rfind(|sent| sent.request.serial == serial);
            scene.answer(&last.unwrap(), Answer::Done(stored(serial))).await;
            assert_eq!(scene.reported(), [(serial - 1, Outcome::Done(stored(serial)))]);
            for later in scene.sent().iter().filter(|sent| sent.request.after > 0) {
                scene.answer(later, Answer::Early).await;
            }
        }
    });
}

/// The groups have different round-trip times, so the clerk always has an attempt in doubt.
#[test]
fn unordered_pipeline_takes_a_few_round_trips_when_one_of_its_shards_has_moved() {
    const WRITES: u64 = 200;
    scene(async |scene| {
        let ops = (0..WRITES).map(|token| (token, put(token as u16 % 2, "v")));
        scene.submit(ops.collect()).await;
        let owner = |op: &Op| if op.key() == Some(&key(0)) { A } else { B };
        let mut due: BTreeMap<u64, Vec<Attempt>> = BTreeMap::new();
        let mut applied: Vec<(GroupId, u64)> = vec![];
        for now_ms in 0..20 * 13 {
            for sent in scene.sent() {
                due.entry(now_ms + if sent.group == A { 10 } else { 13 }).or_default().push(sent);
            }
            for Attempt { group, node, copy, request } in due.remove(&now_ms).unwrap_or_default() {
                let answer = if owner(&request.command) != group {
                    wrong_group(B, 1)
                } else if request.after == 0 || applied.contains(&(group, request.after)) {
                    applied.push((group, request.serial));
                    Answer::Done(stored(1))
                } else {
                    Answer::Early
                };
                let served = Served { client_id: request.client_id, answers: vec![(copy, answer)] };
                scene.clerk.send(Name::new(node, group, Role::KvServer), Message::Served(served));
            }
            scene.after(1).await;
        }
        assert_eq!(scene.reported().len() as u64, WRITES);
        for group in [A, B] {
            assert!(applied.iter().filter(|(at, _)| *at == group).is_sorted(), "{applied:?}");
        }
    });
}

#[test]
fn stream_behind_a_silent_group_is_refused_and_other_streams_go_on() {
    scene(async |scene| {
        scene.submit_in(Order::of(1), [(1, put(0, "data")), (2, put(2, "announcement"))]).await;
        assert_eq!(scene.one().group, A);
        scene.submit_in(Order::of(2), [(3, put(2, "other"))]).await;
        scene.answer(&scene.one(), Answer::Done(stored(1))).await;
        assert_eq!(scene.reported(), [(3, Outcome::Done(stored(1)))]);
        scene.after(DEADLINE.as_millis() as u64 + RETRY_MS).await;
        assert_eq!(
            scene.reported(),
            [(1, Outcome::Unknown), (2, Outcome::Refused(Refusal::NoQuorum))]
        );
        assert!(scene.sent().iter().all(|sent| sent.group == A));
    });
}

#[test]
fn clerk_finds_a_group_that_has_left_in_older_configurations() {
    scene(async |scene| {
        let left = GroupId(7);
        scene.configure(9, [A, A, B, B]).await;
        scene.submit(vec![(1, put(0, "v"))]).await;
        let refuse = async || {
            let attempt = scene.one();
            assert_eq!(attempt.group, A);
            let error = KvError::WrongGroup { ask: left, number: 5 };
            scene.answer(&attempt, Answer::Done(Reply::Error(error))).await;
        };
        for (number, group) in [(5, B), (4, left)] {
            scene.asked();
            refuse().await;
            assert_eq!(scene.asked().first().map(|(_, above)| above + 1), Some(number));
            let (owners, groups) = (vec![group; 4], [(group, nodes(group))].into());
            let older = Arc::new(Configuration { splits: 0, number, owners, groups });
            scene.clerk.send(scene.clerk.name(), Message::Notice(Notice::Told(older)));
            scene.await_attempt().await;
        }
        refuse().await;
        scene.await_attempt().await;
        assert_eq!(scene.one().group, left);
    });
}

fn alternating() -> impl Iterator<Item = (u64, Op)> {
    let transaction = Op::Atomic { conditions: vec![], ops: vec![put(3, "c"), get(3)] };
    (0..).zip([put(0, "a"), get(2), put(1, "b"), transaction])
}

#[test]
fn pipeline_on_alternating_groups_takes_one_request() {
    scene(async |scene| {
        scene.submit_in(Order::bundled(1), alternating()).await;
        // The first group's share comes first.
        let by_share = [0, 2, 1, 3, 4].map(stored).into();
        scene.answer(&scene.one(), Answer::Done(Reply::Each(by_share))).await;
        let replies = [stored(0), stored(1), stored(2), Reply::Each(vec![stored(3), stored(4)])];
        assert_eq!(scene.reported(), Vec::from_iter((0..).zip(replies.map(Outcome::Done))));
    });
}

#[test]
fn bundle_with_an_unknown_outcome_is_not_repeated() {
    scene(async |scene| {
        scene.submit_in(Order::bundled(1), alternating()).await;
        scene.answer(&scene.one(), Answer::Forgotten).await;
        let read = Outcome::Refused(Refusal::NoQuorum);
        let outcomes = [Outcome::Unknown, read, Outcome::Unknown, Outcome::Unknown];
        assert_eq!(scene.reported(), Vec::from_iter((0..).zip(outcomes)));
        assert!(scene.sent().is_empty());
    });
}

#[test]
fn bundle_takes_few_scripts_and_no_command_that_inflates_a_value() {
    scene(async |scene| {
        for (stream, line, length) in
            [(1, "eval return 1 #", Some(16)), (2, "setbit # 8000000 1", None)]
        {
            let op = |at: u64| {
                let word = |word: &'static str| {
                    if word == "#" { key(at as u16 % 2 * 2) } else { word.into() }
                };
                (at, Op::command(line.split(' ').map(word)))
            };
            scene.submit_in(Order::bundled(stream), (0..30).map(op)).await;
            assert_eq!(scene.one().request.command.bundled().map(<[Op]>::len), length, "{line}");
        }
    });
}

/// The reply to a glance at strings with the value `v`. Version 0 is that of a locked key.
fn sights(versions: &[u64]) -> Answer<Reply> {
    let values = versions.iter().map(|version| (*version > 0).then(|| Bytes::from("v")));
    let versions = Bytes::from_iter(versions.iter().flat_map(|version| version.to_le_bytes()));
    Answer::Done(Reply::Values(values.chain([Some(versions)]).collect()))
}

/// Two streams read a key of each group. The groups show these versions, round by round. Returns the streams that get a reply.
async fn read_jointly(scene: &Scene, rounds: &[[[u64; 2]; 2]]) -> Vec<u64> {
    let reads = [(1, [0, 2]), (2, [1, 3])]
        .map(|(stream, keys)| (stream, Order::bundled(stream), of_keys("mget", &keys.map(key))));
    scene.submit_streams(reads.into()).await;
    for round in rounds {
        let glances = scene.sent();
        assert_eq!(Vec::from_iter(glances.iter().map(|sent| sent.group)), [A, B]);
        for (glance, versions) in glances.iter().zip(round) {
            scene.answer(glance, sights(versions)).await;
        }
    }
    let both = Outcome::Done(Reply::Redis(Value::Array(vec![Value::bulk("v"); 2])));
    let reported = scene.reported();
    assert!(reported.iter().all(|(_, outcome)| *outcome == both), "{reported:?}");
    reported.into_iter().map(|(stream, _)| stream).collect()
}

#[test]
fn reads_of_several_streams_share_their_two_rounds() {
    scene(async |scene| {
        assert_eq!(read_jointly(&scene, &[[[1, 2], [3, 4]]; 2]).await, [1, 2]);
        assert!(scene.sent().is_empty());
    });
}

#[test]
fn read_of_a_changed_key_goes_to_the_sequencer_alone() {
    scene(async |scene| {
        assert_eq!(read_jointly(&scene, &[[[1, 2], [3, 4]], [[1, 2], [5, 4]]]).await, [2]);
        assert!(has_anchor(&scene.one().request.command));
    });
}

/// One by one, each read would wait for another batch.
#[test]
fn bundle_of_reads_goes_to_the_sequencer_if_a_key_is_locked() {
    scene(async |scene| {
        scene.submit_in(Order::bundled(1), (0..).zip([0, 2, 1, 3].map(get))).await;
        for (glance, versions) in scene.sent().iter().zip([[1, 2], [0, 4]]) {
            scene.answer(glance, sights(&versions)).await;
        }
        let bundle = undivided(scene.one().request.command, FeatureLevel::NEWEST);
        assert!(has_anchor(&bundle));
        assert_eq!(bundle.bundled().map(<[Op]>::len), Some(4));
    });
}

#[test]
fn batches_of_other_groups_avoid_a_sequencer_while_it_runs_a_long_command() {
    unplaced(async |scene| {
        let sequencer = GroupId(102);
        scene.configure(1, [A, A, B, sequencer]).await;
        let write = async |stream| {
            let op = of_keys("del", &[key(0), key(2)]);
            scene.submit_in(Order::bundled(stream), [(stream, op)]).await;
            scene.one()
        };
        let first = write(1).await;
        let is_busy = Message::Busy;
        scene.clerk.send(Name::new(first.node, sequencer, Role::KvServer), is_busy);
        let second = write(2).await;
        let counts = [1, 1].map(|count| Reply::Redis(Value::Integer(count)));
        scene.answer(&first, Answer::Done(Reply::Each(counts.into()))).await;
        let is_ordered = [first, second, write(3).await].map(|sent| sent.group == sequencer);
        assert_eq!(is_ordered, [true, false, true]);
    });
}

#[test]
fn pipeline_with_sessions_goes_in_waves_at_once_while_the_sequencer_is_down() {
    unplaced(async |scene| {
        let sequencer = GroupId(102);
        scene.configure(1, [A, A, B, sequencer]).await;
        for node in nodes(sequencer) {
            scene.clerk.send(scene.clerk.name(), Message::Peer(node, false));
        }
        let once =
            |at: u64| Op::Once { client_id: at, serial: 1, op: put(at as u16 % 2 * 2, "v").into() };
        scene.submit_in(Order::bundled(1), (0..8).map(|at| (at, once(at)))).await;
        let first = scene.one();
        assert!(matches!(first.request.command, Op::Once { client_id: 0, .. }), "{first:?}");
    });
}

#[test]
fn many_long_pipelines_become_bundles_and_get_no_refusal() {
    scene(async |scene| {
        for stream in 1..=10 {
            let puts = (0..130).map(|at| (at, put(at as u16 % 2 * 2, "v")));
            scene.submit_in(Order::bundled(stream), puts).await;
        }
        let lengths = scene.sent().into_iter().map(|sent| {
            undivided(sent.request.command, FeatureLevel::NEWEST).bundled().map(<[Op]>::len)
        });
        assert_eq!(Vec::from_iter(lengths), [Some(130); 10]);
        assert_eq!(scene.reported(), []);
    });
}

#[test]
fn read_of_several_groups_counts_once_towards_the_limit_of_operations() {
    scene(async |scene| {
        for at in 0..65 {
            let read = of_keys("sinter", &[key(0), key(2)]);
            scene.submit_in(Order::bundled(1 + at), [(at, read)]).await;
        }
        assert_eq!(scene.sent().len(), 128);
        assert_eq!(scene.reported(), [(64, Outcome::Refused(Refusal::Busy))]);
    });
}

#[test]
fn stream_is_refused_beyond_the_limit_of_operations_in_flight() {
    scene(async |scene| {
        scene.submit_in(Order::of(1), (0..65).map(|at| (at, put(0, "v")))).await;
        assert_eq!(scene.sent().len(), 64);
        assert_eq!(scene.reported(), [(64, Outcome::Refused(Refusal::Busy))]);
    });
}

#[test]
fn read_of_several_groups_fetches_no_values_that_exceed_a_reply_together() {
    scene(async |scene| {
        scene.submit_in(Order::bundled(1), [(7, of_keys("sinter", &[key(0), key(2)]))]).await;
        let fetches = scene.sent();
        assert_eq!(fetches.len(), 2);
        for fetch in &fetches {
            assert_ne!(fetch.copy & ASKS_SIZE, 0);
            let notice = Reply::Size((ANSWER_BYTES_MAX / 3 * 2) as u32);
            scene.answer(fetch, Answer::Done(notice)).await;
        }
        scene.await_attempt().await;
        let again = scene.one();
        assert_eq!((again.group, again.copy & ASKS_SIZE), (fetches[0].group, 0));
        scene.answer(&again, Answer::Done(Reply::Copies(Arc::default()))).await;
        let reported = format!("{:?}", scene.reported());
        assert!(reported.contains("ask for fewer keys"), "{reported}");
    });
}

#[test]
fn late_read_blames_the_majority_only_if_no_round_was_answered() {
    for (answered, refusal) in [(1, Refusal::NoQuorum), (2, Refusal::KeysUnavailable)] {
        scene(async |scene| {
            scene.submit_in(Order::bundled(1), [(7, of_keys("sinter", &[key(0), key(2)]))]).await;
            for fetch in &scene.sent()[..answered] {
                scene.answer(fetch, Answer::Done(Reply::Error(KvError::TooMuchToBorrow))).await;
            }
            scene.after(2 * DEADLINE.as_millis() as u64).await;
            assert_eq!(scene.reported(), [(7, Outcome::Refused(refusal))]);
        });
    }
}
