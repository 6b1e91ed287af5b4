//! Tests CLERK-1 to CLERK-8 against scripted servers.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use quorate_clerk::{Clerk, Config, Layout, Message, Order, Outcome, Outcomes, Refusal, Servers};
use quorate_kvserver::{
    KvError, Message as ToServer, Op, Reply, Served, Value, Version, commands::errors,
};
use quorate_protocol::{GroupId, Name, NodeId, Role};
use quorate_rsm::{Outcome as Answer, REPLIES_MAX, Request};
use quorate_runtime::{
    CrashMode, Directory, Envelope, Limits, Mailbox, Node, PendingActor, Sender, Transport,
    ledger::{Charge, Kind},
};

/// A copy of a request, and which server it went to.
#[derive(Clone)]
struct Attempt {
    node: NodeId,
    copy: u64,
    request: Request<Op>,
}

/// What the clerk has sent.
#[derive(Clone, Default)]
struct Wire(Arc<Mutex<Vec<Attempt>>>);

impl Transport for Wire {
    fn send(&self, envelope: Envelope) {
        let message: ToServer = quorate_protocol::decode(&envelope.body).unwrap();
        let requests = match message {
            ToServer::Serve { requests, .. } => requests,
            ToServer::ServeSessionless { client_id, ops } => {
                // This request has no serial.
                let request = |(copy, command)| {
                    (copy, Request { client_id, serial: 0, acked_below: 0, after: 0, command })
                };
                ops.into_iter().map(request).collect()
            }
            other => panic!("{other}"),
        };
        let mut sent = self.0.lock().unwrap();
        let node = envelope.to.node;
        sent.extend(requests.into_iter().map(|(copy, request)| Attempt { node, copy, request }));
    }
}

struct Scene {
    node: Node,
    clerk: Mailbox<Message>,
    wire: Wire,
    outcomes: Arc<Mutex<Outcomes>>,
    unread: Charge,
    /// How often the clerk has told its users that it has started.
    starts: Arc<Mutex<u32>>,
}

impl Scene {
    fn submit(&self, ops: Vec<(u64, Op)>) {
        let ops = ops.into_iter().map(|(token, op)| (token, Order::NONE, op)).collect();
        let outcomes = self.outcomes.clone();
        let reply =
            Sender::from_fn(move |_, reported: Outcomes| outcomes.lock().unwrap().extend(reported));
        self.clerk.send(self.clerk.name(), Message::Submit { ops, reply });
    }

    fn answer(&self, sent: &Attempt, answer: Answer<Reply>) {
        let Attempt { copy, request: Request { client_id, .. }, .. } = *sent;
        let served = Served { client_id, answers: vec![(copy, answer)] };
        self.clerk.send(Name::of_node(sent.node, Role::KvServer), Message::Served(served));
    }

    fn sent(&self) -> Vec<Attempt> {
        std::mem::take(&mut self.wire.0.lock().unwrap())
    }

    fn reported(&self) -> Outcomes {
        std::mem::take(&mut self.outcomes.lock().unwrap())
    }

    async fn after(&self, ms: u64) {
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }
}

fn put(value: &str) -> Op {
    Op::command(["set", "k", value].map(str::to_owned))
}

fn get() -> Op {
    Op::command(["get", "k"])
}

fn stored(version: u64) -> Reply {
    Reply::Redis(Value::count(version))
}

fn scene(deadline: Option<Duration>, test: impl AsyncFnOnce(Scene)) {
    scene_with(true, deadline, test);
}

fn scene_with(sessions: bool, deadline: Option<Duration>, test: impl AsyncFnOnce(Scene)) {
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
        let retry = Duration::from_millis(100);
        let config = Config { retry, deadline, under_way_max: 4, sessions };
        node.ledger().limit(Kind::Replies, 1);
        let unread = Charge::new(&node, Kind::Replies);
        let starts = Arc::new(Mutex::new(0));
        let counted = starts.clone();
        let started = Some(Sender::from_fn(move |_, ()| *counted.lock().unwrap() += 1));
        pending.spawn(move |ctx| {
            let servers = Directory::new(NodeId(9), Role::KvServer, transport.clone());
            let layout = Layout::Whole { group: GroupId(1), nodes: vec![NodeId(1), NodeId(2)] };
            let servers = Servers { layout, servers, started: started.clone(), configured: None };
            Clerk::new(config, servers, ctx)
        });
        test(Scene { node, clerk, wire, outcomes: Arc::default(), unread, starts }).await;
    });
}

#[test]
fn retry_keeps_its_serial_and_goes_to_the_next_server() {
    scene(None, async |scene| {
        scene.submit(vec![(7, put("a"))]);
        scene.after(1).await;
        let first = scene.sent();
        scene.after(200).await;
        let again = scene.sent();
        let (first, again) = (&first[0], &again[0]);
        assert_eq!((first.node, again.node), (NodeId(1), NodeId(2)));
        let identity = |sent: &Attempt| (sent.request.client_id, sent.request.serial);
        assert_eq!(identity(first), identity(again));
        // Both attempts are answered, and the user gets one outcome.
        scene.answer(first, Answer::Done(stored(1)));
        scene.answer(again, Answer::Done(stored(1)));
        scene.after(1).await;
        assert_eq!(scene.reported(), [(7, Outcome::Done(stored(1)))]);
        scene.after(1000).await;
        assert!(scene.sent().is_empty(), "an answered operation is not sent again");
    });
}

#[test]
fn operation_that_was_put_off_waits_for_readers_beyond_its_deadline_and_holds_up_no_other() {
    scene(Some(Duration::from_secs(1)), async |scene| {
        scene.unread.set(1);
        scene.submit(vec![(7, get())]);
        scene.after(1).await;
        scene.answer(&scene.sent()[0], Answer::Early);
        scene.after(5000).await;
        assert!(scene.sent().is_empty() && scene.reported().is_empty());
        scene.submit(vec![(8, put("a"))]);
        scene.after(1).await;
        scene.answer(&scene.sent()[0], Answer::Done(stored(1)));
        scene.unread.set(0);
        scene.after(60).await;
        scene.answer(&scene.sent()[0], Answer::Done(stored(2)));
        scene.after(1).await;
        assert_eq!(
            scene.reported(),
            [(8, Outcome::Done(stored(1))), (7, Outcome::Done(stored(2)))]
        );
    });
}

#[test]
fn scripts_wait_for_older_operations_while_the_replicas_keep_long_replies() {
    scene(None, async |scene| {
        let script = || Op::command(["eval", "return 1", "0"]);
        let ops = vec![
            (1, Order::of(1), put("slow")),
            (2, Order::of(2), script()),
            (3, Order::of(3), script()),
        ];
        let reply = Sender::from_fn(|_, _| {});
        scene.clerk.send(scene.clerk.name(), Message::Submit { ops, reply });
        scene.after(1).await;
        let sent = scene.sent();
        scene.unread.set(1);
        scene.answer(&sent[2], Answer::Early);
        scene.answer(&sent[1], Answer::Done(Reply::Redis(Value::bulk(vec![0; 9 << 20]))));
        scene.after(1).await;
        scene.unread.set(0);
        scene.after(60).await;
        assert!(scene.sent().is_empty());
        scene.answer(&sent[0], Answer::Done(stored(1)));
        scene.after(1).await;
        let again = scene.sent().into_iter().map(|it| (it.request.serial, it.request.acked_below));
        // The last one is a receipt for the long reply.
        assert_eq!(Vec::from_iter(again), [(3, 3), (4, 3)]);
    });
}

#[test]
fn write_that_was_put_off_is_repeated_before_its_session_forgets_it() {
    scene(None, async |scene| {
        let submit = |stream, op| {
            let (ops, reply) = (vec![(stream, Order::of(stream), op)], Sender::from_fn(|_, _| {}));
            scene.clerk.send(scene.clerk.name(), Message::Submit { ops, reply });
        };
        scene.unread.set(1);
        submit(1, put("first"));
        scene.after(1).await;
        scene.answer(&scene.sent()[0], Answer::Early);
        let mut overtakers = 0;
        loop {
            submit(2, put("other"));
            scene.after(1).await;
            let sent = scene.sent();
            let Some(other) = sent.iter().find(|it| it.request.serial > 1) else { break };
            scene.answer(other, Answer::Done(stored(1)));
            overtakers += 1;
            assert!(overtakers < REPLIES_MAX && sent.len() == 1);
        }
        scene.after(200).await;
        let first = scene.sent().pop().expect("it is repeated");
        assert!(first.request.serial == 1 && overtakers > REPLIES_MAX / 4);
        scene.answer(&first, Answer::Done(stored(1)));
        scene.after(110).await;
        assert!(scene.sent().iter().any(|it| it.request.serial > 1));
    });
}

#[test]
fn long_read_outlasts_its_deadline_only_while_its_server_reports_progress() {
    scene(Some(Duration::from_secs(1)), async |scene| {
        scene.submit(vec![(7, get()), (8, get())]);
        scene.after(1).await;
        let sent = scene.sent();
        for _ in 0..10 {
            sent.iter().for_each(|read| scene.answer(read, Answer::Done(Reply::UnderWay)));
            scene.after(400).await;
        }
        assert!(scene.sent().is_empty() && scene.reported().is_empty());
        scene.answer(&sent[0], Answer::Done(Reply::Each(vec![stored(1)])));
        // That answer is the last progress of the second read.
        scene.after(1010).await;
        assert_eq!(
            scene.reported(),
            [(7, Outcome::Done(stored(1))), (8, Outcome::Refused(Refusal::NoQuorum))]
        );
    });
}

#[test]
fn write_outlasts_its_deadline_while_it_takes_a_turn_but_not_for_ever() {
    scene(Some(Duration::from_secs(1)), async |scene| {
        scene.submit(vec![(7, Op::command(["incr", "count"]))]);
        scene.after(1).await;
        let sent = scene.sent();
        for outcomes in [vec![], vec![(7, Outcome::Unknown)]] {
            for _ in 0..35 {
                scene.answer(&sent[0], Answer::Done(Reply::UnderWay));
                scene.after(1000).await;
            }
            let renewals = scene.sent();
            assert!(renewals.len() <= 35 / 3, "{} renewals", renewals.len());
            assert!(renewals.iter().all(|renewal| renewal.node == sent[0].node));
            assert_eq!(scene.reported(), outcomes);
        }
    });
}

#[test]
fn read_at_a_stopping_server_goes_to_the_next_one() {
    scene(None, async |scene| {
        scene.submit(vec![(7, get())]);
        scene.after(1).await;
        scene.answer(&scene.sent()[0], Answer::Stopped);
        scene.after(30).await;
        assert_eq!(Vec::from_iter(scene.sent().iter().map(|sent| sent.node)), [NodeId(2)]);
        assert_eq!(scene.reported(), []);
    });
}

/// A restarted node's own server does not answer while it loads, so several requests time out
/// there.
#[test]
fn timeout_at_the_previous_server_does_not_switch_servers_again() {
    scene(None, async |scene| {
        scene.submit(vec![(1, get())]);
        scene.after(60).await;
        scene.submit(vec![(2, get())]);
        scene.after(45).await;
        let retry = scene.sent().pop().expect("the first read is sent again");
        assert_eq!(retry.node, NodeId(2));
        scene.answer(&retry, Answer::Done(stored(1)));
        scene.after(100).await;
        assert_eq!(scene.sent().iter().map(|sent| sent.node).collect::<Vec<_>>(), [NodeId(2)]);
    });
}

#[test]
fn clerk_acknowledges_replies_only_below_its_oldest_pending_serial() {
    scene(None, async |scene| {
        scene.submit(vec![(1, put("a")), (2, put("b"))]);
        scene.after(1).await;
        let sent = scene.sent();
        let serial = sent[0].request.serial;
        scene.answer(&sent[1], Answer::Done(stored(2)));
        scene.submit(vec![(3, put("c"))]);
        scene.after(1).await;
        assert_eq!(scene.sent()[0].request.acked_below, serial, "the first is still open");
        scene.answer(&sent[0], Answer::Done(stored(1)));
        scene.submit(vec![(4, put("d"))]);
        scene.after(1).await;
        assert_eq!(scene.sent()[0].request.acked_below, serial + 2);
    });
}

#[test]
fn clerk_reports_writes_in_doubt_as_unknown() {
    scene(Some(Duration::from_secs(1)), async |scene| {
        scene.submit(vec![(1, put("a")), (2, at(3)), (3, get())]);
        scene.after(1).await;
        let sent = scene.sent();
        scene.answer(&sent[0], Answer::Forgotten);
        scene.answer(&sent[1], Answer::Forgotten);
        scene.after(1).await;
        assert_eq!(scene.reported(), [(1, Outcome::Unknown), (2, Outcome::Maybe)]);
        scene.submit(vec![(4, put("c"))]);
        scene.after(1500).await;
        // At the deadline, a read is refused, but a write has an unknown outcome.
        let no_quorum = Outcome::Refused(Refusal::NoQuorum);
        assert_eq!(scene.reported(), [(3, no_quorum), (4, Outcome::Unknown)]);
    });
}

#[test]
fn operation_queued_behind_large_values_gets_a_longer_deadline() {
    scene(Some(Duration::from_millis(1800)), async |scene| {
        let large = "x".repeat(15_000_000);
        scene.submit(vec![(1, put(&large)), (2, put(&large)), (3, put(&large)), (4, put("small"))]);
        scene.after(1).await;
        let sent = scene.sent();
        // 20 MB a second is slower than most disks, but fast enough not to time out.
        for large in &sent[..3] {
            scene.after(750).await;
            scene.answer(large, Answer::Done(stored(1)));
        }
        // No large operation is pending now, and the limit for a small one has passed.
        scene.after(300).await;
        scene.answer(&sent[3], Answer::Done(stored(4)));
        scene.after(1).await;
        let reported = scene.reported();
        let last = reported.iter().find(|(token, _)| *token == 4);
        assert_eq!(last, Some(&(4, Outcome::Done(stored(4)))));
        assert_eq!(reported.len(), 4);
    });
}

/// CLERK-6. The clerk's process is stopped for hours, as by SIGSTOP, and goes on.
#[test]
fn write_is_not_retried_after_its_session_may_have_expired() {
    scene(None, async |scene| {
        scene.submit(vec![(1, put("a"))]);
        scene.after(1).await;
        assert_eq!(scene.sent().len(), 1);
        scene.node.gate().close();
        scene.after(2 * 60 * 60 * 1000).await;
        scene.node.gate().open();
        scene.after(1000).await;
        assert!(scene.sent().is_empty());
        assert_eq!(scene.reported(), [(1, Outcome::Unknown)]);
    });
}

#[test]
fn operation_is_refused_only_if_no_attempt_can_take_effect() {
    scene(None, async |scene| {
        scene.submit((0..5).map(|token| (token, put("a"))).collect());
        scene.after(1).await;
        assert_eq!(scene.reported(), [(4, Outcome::Refused(Refusal::Busy))], "four is the bound");
        let sent = scene.sent();
        scene.answer(&sent[0], Answer::Busy);
        scene.after(1).await;
        assert_eq!(scene.reported(), [(0, Outcome::Refused(Refusal::Busy))], "the only copy");
        scene.after(200).await;
        // A second attempt is in flight. The refusal of the first proves nothing about it.
        scene.answer(&sent[1], Answer::Busy);
        scene.after(1).await;
        assert!(scene.reported().is_empty());
        let long = put(&"x".repeat(quorate_kvserver::VALUE_BYTES_MAX + 1));
        scene.submit(vec![(9, long)]);
        scene.after(1).await;
        assert_eq!(scene.reported(), [(9, Outcome::Refused(Refusal::TooLong))]);
    });
}

#[test]
fn restarted_clerk_ignores_replies_to_its_previous_client_id() {
    scene(None, async |scene| {
        scene.submit(vec![(1, put("a"))]);
        scene.after(1).await;
        let former = scene.sent()[0].clone();
        scene.node.crash(scene.clerk.name(), CrashMode::Now).unwrap();
        scene.submit(vec![(2, put("b"))]);
        scene.after(1).await;
        assert_eq!(*scene.starts.lock().unwrap(), 2, "its users learn of the restart");
        let present = scene.sent()[0].clone();
        assert_eq!(present.request.serial, former.request.serial, "serials begin anew");
        assert_ne!(present.request.client_id, former.request.client_id);
        scene.answer(&former, Answer::Done(stored(1)));
        scene.after(1).await;
        assert!(scene.reported().is_empty(), "that was for the former epoch");
        scene.answer(&present, Answer::Done(stored(2)));
        scene.after(1).await;
        assert_eq!(scene.reported(), [(2, Outcome::Done(stored(2)))]);
    });
}

fn at(version: u64) -> Op {
    Op::command(["vput", "k", "v", &version.to_string()].map(str::to_owned))
}

/// The reply of a server from an earlier release.
fn other_version() -> Answer<Reply> {
    Answer::Done(Reply::Error(KvError::Version { stored: Version(9) }))
}

#[test]
fn sessionless_version_error_is_definite_only_without_a_retry() {
    scene_with(false, None, async |scene| {
        scene.submit(vec![(1, at(3)), (2, at(3)), (3, at(3)), (4, at(3))]);
        scene.after(1).await;
        let sent = scene.sent();
        scene.answer(&sent[0], other_version());
        scene.after(1).await;
        let certain = Reply::Redis(errors::other_version(Version(9)));
        assert_eq!(scene.reported(), [(1, Outcome::Done(certain))]);
        scene.after(1000).await;
        assert!(scene.reported().is_empty(), "time alone says nothing");
        assert!(scene.sent().len() > 3, "it is sent again for ever");
        let no_key = Reply::Redis(Value::error(errors::NO_KEY));
        scene.answer(&sent[1], other_version());
        scene.answer(&sent[2], Answer::Done(Reply::Error(KvError::NoKey)));
        scene.answer(&sent[3], Answer::Done(stored(4)));
        scene.after(1).await;
        let reported =
            [(2, Outcome::Maybe), (3, Outcome::Done(no_key)), (4, Outcome::Done(stored(4)))];
        assert_eq!(scene.reported(), reported);
    });
}

#[test]
fn sessionless_version_error_stays_definite_after_a_refused_attempt() {
    scene_with(false, None, async |scene| {
        scene.submit(vec![(1, at(3)), (2, at(3))]);
        scene.after(1).await;
        let sent = scene.sent();
        scene.answer(&sent[0], Answer::Busy);
        // A stopping server may already have proposed the write.
        scene.answer(&sent[1], Answer::Stopped);
        scene.after(60).await;
        let again = scene.sent();
        assert_eq!(again.len(), 2, "at once, without waiting for the patience to end");
        assert!(again.iter().all(|sent| sent.node == NodeId(2)), "the next server");
        scene.answer(&again[0], other_version());
        scene.answer(&again[1], other_version());
        scene.after(1).await;
        let certain = Reply::Redis(errors::other_version(Version(9)));
        assert_eq!(scene.reported(), [(1, Outcome::Done(certain)), (2, Outcome::Maybe)]);
    });
}

/// The network may duplicate an answer. It applies only to its own attempt, not to a later one.
#[test]
fn duplicate_refusal_does_not_apply_to_a_later_sessionless_attempt() {
    scene_with(false, None, async |scene| {
        scene.submit(vec![(1, at(3))]);
        scene.after(1).await;
        let first = scene.sent();
        scene.answer(&first[0], Answer::Busy);
        scene.after(60).await;
        let second = scene.sent();
        scene.answer(&first[0], Answer::Busy);
        scene.after(200).await;
        let later = scene.sent();
        assert!(second.len() == 1 && !later.is_empty(), "it is sent again");
        // The second attempt may have created that version.
        scene.answer(&later[0], other_version());
        scene.after(1).await;
        assert_eq!(scene.reported(), [(1, Outcome::Maybe)]);
    });
}

#[test]
fn sessionless_clerk_refuses_writes_that_could_execute_twice() {
    scene_with(false, None, async |scene| {
        let append = Op::command(["append", "k", "v"]);
        scene.submit(vec![(1, append), (2, put("a")), (3, get())]);
        scene.after(1).await;
        let refused = Outcome::Refused(Refusal::NeedsSession);
        assert_eq!(scene.reported(), [(1, refused.clone()), (2, refused)]);
        assert_eq!(scene.sent().len(), 1);
    });
}

#[test]
fn blocking_reads_do_not_affect_the_server_or_quota_of_other_operations() {
    scene(None, async |scene| {
        for token in 0..10 {
            let reply = Sender::from_fn(|_, _| {});
            scene.clerk.send(scene.clerk.name(), Message::Wait { token, op: get(), reply });
        }
        let nodes = |sent: Vec<Attempt>| sent.iter().map(|sent| sent.node.0).collect::<Vec<_>>();
        scene.after(850).await;
        assert_eq!(nodes(scene.sent()), [1; 10], "a replica may hold them for so long");
        scene.after(100).await;
        assert_eq!(nodes(scene.sent()), [2; 10]);
        scene.submit(vec![(7, put("a"))]);
        scene.after(1).await;
        assert_eq!(nodes(scene.sent()), [1]);
    });
}

#[test]
fn clerk_skips_a_node_while_its_link_is_down() {
    scene(None, async |scene| {
        scene.clerk.send(scene.clerk.name(), Message::Peer(NodeId(2), false));
        scene.submit(vec![(7, put("a"))]);
        scene.after(350).await;
        let sent = scene.sent();
        assert!(sent.len() > 2 && sent.iter().all(|sent| sent.node == NodeId(1)));
        scene.clerk.send(scene.clerk.name(), Message::Peer(NodeId(2), true));
        scene.after(200).await;
        assert_eq!(scene.sent()[0].node, NodeId(2));
    });
}

#[test]
fn requests_at_a_node_are_retried_at_once_when_its_link_goes_down() {
    scene(None, async |scene| {
        let send = |message| scene.clerk.send(scene.clerk.name(), message);
        let nodes = || scene.sent().iter().map(|sent| sent.node.0).collect::<Vec<_>>();
        scene.submit(vec![(7, put("a"))]);
        send(Message::Wait { token: 8, op: get(), reply: Sender::from_fn(|_, _| {}) });
        scene.after(1).await;
        assert_eq!(nodes(), [1, 1]);
        send(Message::Peer(NodeId(3), false));
        scene.after(1).await;
        assert!(nodes().is_empty(), "the link to another node changes nothing");
        send(Message::Peer(NodeId(1), false));
        scene.after(1).await;
        assert_eq!(nodes(), [2, 2]);
    });
}
