//! Step-by-step tests of the migrator's inputs and outputs (MIGRATOR-1 to MIGRATOR-6).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_kvserver::{
    Chunk, ChunkExtras, ChunkRound, Command, Cursor, LargeKey, Load, Moving, Pair, Phase, Reply,
    Version, View,
};
use quorate_migrator::{Config, Message, Migrator, Outbound, TAKES_ROUNDS, Timer};
use quorate_protocol::{
    Core, FeatureLevel, GroupId, Name, NodeId, Out, Role, TimerRequest,
    planted_bugs::{Bug, plant},
};
use quorate_rsm::{Outcome, StateChanged};
use quorate_shardmaster::{Configuration, Message as ToMaster, ShardId};

const US: GroupId = GroupId(101);
const THEY: GroupId = GroupId(100);
const OTHERS: GroupId = GroupId(102);
const ME: NodeId = NodeId(4);
/// The number of the configuration that moves shards in these tests.
const NUMBER: u64 = 7;

fn config() -> Config {
    let ms = Duration::from_millis;
    Config {
        me: ME,
        group: US,
        masters: vec![NodeId(1), NodeId(2)],
        retry: ms(100),
        poll: ms(250),
        nodes: vec![ME, NodeId(5), NodeId(6)],
        transfers: 2,
        transfer_bytes: 1024 * 1024,
        pieces: 2,
        piece_bytes: 1000,
    }
}

/// A migrator driven directly by the test.
struct Scene {
    migrator: Migrator,
    /// Sent messages that the test has not consumed yet.
    outbox: Vec<Outbound>,
    timers: BTreeMap<Timer, TimerRequest>,
    now: Duration,
}

fn migrator_of(group: GroupId, node: u32) -> Name {
    Name::new(NodeId(node), group, Role::Migrator)
}

fn rsm() -> Name {
    Name::new(ME, US, Role::Rsm)
}

/// Returns an incoming shard with no chunks received yet.
fn awaited(shard: u16, other: GroupId) -> Moving {
    let phase = Phase::Awaited { cursor: Cursor::Start, here: Load::default(), total: None };
    let (shard, nodes) = (ShardId(shard), nodes(other));
    Moving { shard, number: NUMBER, other, nodes, phase, round: 0, large_keys: vec![] }
}

fn going(shard: u16, phase: Phase) -> Moving {
    Moving { phase, ..awaited(shard, THEY) }
}

fn nodes(group: GroupId) -> Vec<NodeId> {
    [1, 2, 3].map(|node| NodeId(10 * group.0 + node)).into()
}

fn view(moving: Vec<Moving>) -> View {
    View { group: US, number: NUMBER, serving: 0, moving, level: FeatureLevel::OLDEST }
}

fn chunk(shard: u16, after: Cursor, next: Option<Cursor>) -> Chunk {
    let pair = Pair {
        key: "k".into(),
        value: "v".into(),
        version: Version(1),
        extras: Default::default(),
    };
    let total = Load { keys: 9, bytes: 99 };
    let (sessions, pairs) = (vec![], vec![pair]);
    Chunk {
        shard: ShardId(shard),
        number: NUMBER,
        after,
        sessions,
        pairs,
        next,
        total,
        extras: ChunkExtras::default(),
        round: None,
    }
}

fn pulled(question: u64, chunk: &Chunk) -> Message {
    let chunk = chunk.encode();
    let crc = crc32fast::hash(&chunk);
    Message::Pulled { question, piece: Some(chunk), crc }
}

fn at(key: &str) -> Cursor {
    Cursor::Key(Bytes::copy_from_slice(key.as_bytes()))
}

impl Scene {
    /// Creates a migrator on a leader replica that has applied `view`.
    fn new(view: View) -> Scene {
        Scene::with(config(), view)
    }

    fn with(config: Config, view: View) -> Scene {
        let migrator = Migrator::new(config, (6, 1000));
        let mut scene =
            Scene { migrator, outbox: vec![], timers: BTreeMap::new(), now: Duration::ZERO };
        let mut out = Out::default();
        scene.migrator.start(&mut out);
        scene.take(out);
        scene.tell(rsm(), Message::Stirred(StateChanged { leader: Some(ME) }));
        // Answer two view queries: one from startup and one triggered by the rsm's notification.
        scene.applied(view.clone());
        scene.applied(view);
        scene
    }

    fn take(&mut self, out: Out<Migrator>) {
        assert!(out.alarms.is_empty(), "{:?}", out.alarms);
        self.outbox.extend(out.sends);
        self.timers.extend(out.timers);
        self.timers.retain(|_, request| *request != TimerRequest::Cancel);
        self.migrator.invariants();
    }

    fn tell(&mut self, from: Name, message: Message) {
        let mut out = Out { now: self.now, ..Out::default() };
        self.migrator.on_message(from, message, &mut out);
        self.take(out);
    }

    /// Fires a timer, which must be set.
    fn run_out(&mut self, timer: Timer) {
        assert!(self.timers.remove(&timer).is_some(), "{timer:?} is not set: {:?}", self.timers);
        let mut out = Out::default();
        self.migrator.on_timer(timer, &mut out);
        self.take(out);
    }

    /// Removes and returns the sent messages that `of` selects.
    fn take_sent<T>(&mut self, of: impl Fn(&Outbound) -> Option<T>) -> Vec<T> {
        let sent = self.outbox.iter().filter_map(&of).collect();
        self.outbox.retain(|outbound| of(outbound).is_none());
        sent
    }

    /// Replies to a view query, which must be pending.
    fn applied(&mut self, view: View) {
        let looks = self.take_sent(|outbound| match outbound {
            Outbound::Peek { token, command: Command::View } => Some(*token),
            _ => None,
        });
        let token = looks.last().expect("it looks");
        let answers = vec![(*token, Outcome::Done(Reply::View(view)))];
        self.tell(rsm(), Message::Peeked(answers));
    }

    /// Takes the sent pull requests as (group, node, request id, shard, cursor).
    fn pulls(&mut self) -> Vec<(GroupId, NodeId, u64, u16, Cursor)> {
        self.take_sent(|outbound| match outbound {
            Outbound::Migrator(group, node, Message::Pull { question, shard, number, after }) => {
                assert_eq!(*number, NUMBER);
                Some((*group, *node, *question, shard.0, after.clone()))
            }
            _ => None,
        })
    }

    /// Takes the submitted commands with their tokens.
    fn submitted(&mut self) -> Vec<(u64, Command)> {
        self.take_sent(|outbound| match outbound {
            Outbound::Submit { serial, command, .. } => Some((*serial, command.clone())),
            _ => None,
        })
    }

    /// Takes the messages sent to other migrators, except pull requests.
    fn peer_messages(&mut self) -> Vec<(GroupId, NodeId, Message)> {
        self.take_sent(|outbound| match outbound {
            Outbound::Migrator(group, node, message)
                if !matches!(message, Message::Pull { .. }) =>
            {
                Some((*group, *node, message.clone()))
            }
            _ => None,
        })
    }

    fn count(&mut self, token: u64, count: u64) {
        let answers = vec![(token, Outcome::Done(Reply::Count(count)))];
        self.tell(rsm(), Message::Answered(answers));
    }

    fn asked_masters(&mut self) -> Vec<(NodeId, u64)> {
        self.take_sent(|outbound| match outbound {
            Outbound::Master(node, ToMaster::Await { above, next: true }) => Some((*node, *above)),
            _ => None,
        })
    }
}

fn configuration(number: u64) -> Arc<Configuration> {
    Arc::new(Configuration { number, ..Configuration::default() })
}

#[test]
fn idle_migrator_is_quiet() {
    let mut scene = Scene::new(view(vec![]));
    assert_eq!(scene.asked_masters(), [(NodeId(1), NUMBER)]);
    assert!(scene.outbox.is_empty(), "{:?}", scene.outbox);
    scene.run_out(Timer::Again);
    assert!(scene.outbox.is_empty(), "{:?}", scene.outbox);
    assert_eq!(scene.timers.keys().collect::<Vec<_>>(), [&Timer::Poll], "but for the shardmaster");
    scene.run_out(Timer::Poll);
    assert_eq!(scene.asked_masters(), [(NodeId(2), NUMBER)], "another one, after a while");
}

#[test]
fn migrator_adopts_the_next_configuration_after_finishing_the_current() {
    let mut scene = Scene::new(view(vec![awaited(3, THEY)]));
    let master = Name::new(NodeId(1), GroupId(0), Role::ShardMaster);
    for number in [NUMBER - 1, NUMBER, NUMBER + 2] {
        scene.tell(master, Message::Told(configuration(number)));
        assert!(scene.submitted().is_empty(), "{number} is not the next one");
    }
    scene.tell(master, Message::Told(configuration(NUMBER + 1)));
    assert!(scene.submitted().is_empty(), "a shard is on its way here");
    scene.tell(rsm(), Message::Stirred(StateChanged { leader: Some(ME) }));
    scene.applied(view(vec![going(4, Phase::Leaving)]));
    let submitted = scene.submitted();
    let [(token, Command::Configure(next))] = &submitted[..] else { panic!("{submitted:?}") };
    assert_eq!(next.number, NUMBER + 1);
    scene.tell(rsm(), Message::Stirred(StateChanged { leader: Some(ME) }));
    scene.applied(view(vec![going(4, Phase::Leaving)]));
    assert!(scene.submitted().is_empty(), "it is under way");
    scene.count(*token, NUMBER + 1);
    scene.applied(View { number: NUMBER + 1, ..view(vec![]) });
    assert_eq!(scene.asked_masters().last(), Some(&(NodeId(1), NUMBER + 1)), "and the one after");
}

#[test]
fn follower_migrator_acts_only_when_the_migration_stalls() {
    let mut scene = Scene::new(view(vec![]));
    scene.tell(rsm(), Message::Stirred(StateChanged { leader: Some(NodeId(5)) }));
    scene.applied(view(vec![awaited(3, THEY)]));
    assert!(scene.pulls().is_empty());
    let mut rounds = 0;
    while scene.pulls().is_empty() {
        scene.run_out(Timer::Again);
        scene.applied(view(vec![awaited(3, THEY)]));
        rounds += 1;
        assert!(rounds < 10, "it never acts");
    }
    assert!(rounds > 1, "at once");
    // This migrator leaves all further transfers to the leader's migrator.
    scene.tell(rsm(), Message::Stirred(StateChanged { leader: Some(NodeId(5)) }));
    scene.applied(view(vec![awaited(3, THEY), awaited(4, THEY)]));
    assert!(scene.pulls().is_empty());
}

#[test]
fn first_node_drives_the_migration_while_there_is_no_leader() {
    for (nodes, rounds) in [([ME, NodeId(5)], 0), ([NodeId(5), ME], 1)] {
        let config = Config { nodes: nodes.into(), ..config() };
        let mut scene = Scene::with(config, view(vec![]));
        scene.tell(rsm(), Message::Stirred(StateChanged { leader: None }));
        scene.applied(view(vec![awaited(3, THEY)]));
        for round in 0..rounds {
            assert!(scene.pulls().is_empty(), "round {round}");
            scene.run_out(Timer::Again);
            scene.applied(view(vec![awaited(3, THEY)]));
        }
        assert_eq!(scene.pulls().len(), 1, "{nodes:?}");
    }
}

/// MIGRATOR-3.
#[test]
fn migrator_limits_concurrent_shards_and_chunks_in_flight() {
    let all = vec![awaited(1, THEY), awaited(3, OTHERS), awaited(5, THEY)];
    let mut scene = Scene::new(view(all.clone()));
    let pulls = scene.pulls();
    let shards: Vec<u16> = pulls.iter().map(|(_, _, _, shard, _)| *shard).collect();
    assert_eq!(shards, [1, 3], "two at one time");
    assert_eq!((pulls[0].0, pulls[1].0), (THEY, OTHERS));
    let (from, node, question, ..) = pulls[0].clone();
    scene
        .tell(migrator_of(from, node.0), pulled(question, &chunk(1, Cursor::Start, Some(at("a")))));
    let [(first, Command::Receive { shard, number, .. })] = scene.submitted()[..] else { panic!() };
    assert_eq!((shard, number), (ShardId(1), NUMBER));
    let [(.., question, 1, Cursor::Key(_))] = scene.pulls()[..] else { panic!("the next chunk") };
    let next = pulled(question, &chunk(1, at("a"), Some(at("b"))));
    scene.tell(migrator_of(from, node.0), next);
    let second = scene.submitted()[0].0;
    assert!(scene.pulls().is_empty(), "two chunks are on their way into the log");
    scene.count(first, 1);
    let [(.., question, 1, _)] = scene.pulls()[..] else { panic!("one of them is there") };
    scene.tell(migrator_of(from, node.0), pulled(question, &chunk(1, at("b"), None)));
    let last = scene.submitted()[0].0;
    scene.count(second, 1);
    assert!(scene.peer_messages().is_empty(), "MIGRATOR-2: not before it is applied");
    assert!(scene.pulls().is_empty());
    scene.count(last, 1);
    let peer_messages = scene.peer_messages();
    let [(THEY, _, Message::Received { shards })] = &peer_messages[..] else {
        panic!("{peer_messages:?}")
    };
    assert_eq!(shards, &[(ShardId(1), NUMBER)]);
    scene.applied(view(all[1..].to_vec()));
    assert_eq!(scene.pulls()[0].3, 5, "the third one's turn");
}

/// A shard is unavailable in transit, so few large shards or many small ones move at once.
#[test]
fn concurrent_shard_transfers_are_limited_by_their_total_size() {
    let all: Vec<Moving> = (0..20).map(|shard| awaited(shard, THEY)).collect();
    let config = || Config { transfers: 12, transfer_bytes: 1000, ..config() };
    for (keys, bytes, more) in
        [(0, 100, 8), (0, 1, 10), (0, 0, 10), (0, 400, 1), (0, 600, 0), (1, 1, 0)]
    {
        let mut scene = Scene::with(config(), view(all.clone()));
        let pulls = scene.pulls();
        assert_eq!(pulls.len(), 2, "two, whatever they hold");
        let (from, node, question, ..) = pulls[0].clone();
        let total = Load { keys, bytes };
        let first = Chunk { total, ..chunk(0, Cursor::Start, Some(at("a"))) };
        scene.tell(migrator_of(from, node.0), pulled(question, &first));
        let pulls: Vec<u16> = scene.pulls().iter().map(|(.., shard, _)| *shard).collect();
        assert_eq!(pulls[0], 0, "the next chunk");
        assert_eq!(pulls.len() - 1, more, "of {bytes} bytes each");
    }
}

/// MIGRATOR-1 and MIGRATOR-4: a reply that does not match the request only causes a retry.
#[test]
fn mismatched_pull_reply_is_retried_at_another_node() {
    let right = chunk(1, Cursor::Start, None);
    let crc = |chunk: &Bytes| crc32fast::hash(chunk);
    type Wrong = Box<dyn Fn(u64) -> Message>;
    let wrong: [(&str, Wrong); 7] = [
        ("there is none", Box::new(|question| Message::Pulled { question, piece: None, crc: 0 })),
        ("a wrong checksum", {
            let chunk = right.encode();
            Box::new(move |question| {
                let crc = crc(&chunk) ^ 1;
                Message::Pulled { question, piece: Some(chunk.clone()), crc }
            })
        }),
        (
            "garbage",
            Box::new(move |question| {
                let chunk = Bytes::from_static(b"garbage");
                Message::Pulled { question, crc: crc(&chunk), piece: Some(chunk) }
            }),
        ),
        ("of another shard", Box::new(|q| pulled(q, &chunk(2, Cursor::Start, None)))),
        ("of another place", Box::new(|q| pulled(q, &chunk(1, at("x"), None)))),
        ("that leads nowhere", {
            Box::new(|q| pulled(q, &chunk(1, Cursor::Start, Some(Cursor::Start))))
        }),
        ("by another configuration", {
            Box::new(|q| pulled(q, &Chunk { number: 8, ..chunk(1, Cursor::Start, None) }))
        }),
    ];
    let mut scene = Scene::new(view(vec![awaited(1, THEY)]));
    let mut pulls = scene.pulls();
    for (why, message) in wrong {
        let (from, node, question, ..) = pulls[0].clone();
        // MIGRATOR-4. A late or bogus reply with another request id.
        scene.tell(migrator_of(from, node.0), pulled(question + 1, &right));
        scene.tell(migrator_of(from, node.0), pulled(question - 1, &right));
        assert!(scene.submitted().is_empty(), "V4");
        scene.tell(migrator_of(from, node.0), message(question));
        assert!(scene.submitted().is_empty(), "{why}");
        assert!(scene.pulls().is_empty(), "{why}: after a pause");
        scene.tell(migrator_of(from, node.0), pulled(question, &right));
        assert!(scene.submitted().is_empty(), "that question is closed");
        scene.run_out(Timer::Soon);
        pulls = scene.pulls();
        assert_eq!((pulls[0].0, pulls[0].3), (from, 1), "{why}: asked again");
        assert_ne!(pulls[0].1, node, "{why}: of another node");
    }
    scene.tell(migrator_of(THEY, 1), pulled(pulls[0].2, &right));
    let submitted = scene.submitted();
    assert!(matches!(submitted[..], [(_, Command::Receive { .. })]), "{submitted:?}");
}

/// MIGRATOR-2. The source group deletes a shard as soon as the destination confirms it.
#[test]
fn shard_is_not_confirmed_before_its_last_chunk_is_applied() {
    let is_told = |bug| {
        plant(bug);
        let mut scene = Scene::new(view(vec![awaited(1, THEY)]));
        let (from, node, question, ..) = scene.pulls()[0].clone();
        scene.tell(migrator_of(from, node.0), pulled(question, &chunk(1, Cursor::Start, None)));
        plant(None);
        scene
            .peer_messages()
            .iter()
            .any(|(.., message)| matches!(message, Message::Received { .. }))
    };
    assert!(!is_told(None));
    if cfg!(debug_assertions) {
        assert!(is_told(Some(Bug::DeletedWhenFetched)));
    }
}

#[test]
fn chunk_rejected_by_the_log_is_not_counted_as_received() {
    let mut scene = Scene::new(view(vec![awaited(1, THEY)]));
    let (from, node, question, ..) = scene.pulls()[0].clone();
    scene.tell(migrator_of(from, node.0), pulled(question, &chunk(1, Cursor::Start, None)));
    let token = scene.submitted()[0].0;
    scene.count(token, 0);
    assert!(scene.peer_messages().is_empty(), "MIGRATOR-2: it may not be here");
    let here = Load { keys: 4, bytes: 40 };
    let phase = Phase::Awaited { cursor: at("d"), here, total: None };
    scene.applied(view(vec![Moving { phase, ..awaited(1, THEY) }]));
    let [(.., 1, Cursor::Key(key))] = &scene.pulls()[..] else { panic!("from there on") };
    assert_eq!(key, "d");
}

#[test]
fn source_stops_serving_a_shard_before_sending_it() {
    let mut scene = Scene::new(view(vec![going(2, Phase::Leaving)]));
    let from = migrator_of(THEY, 1);
    let (question, shard, after) = (77, ShardId(2), Cursor::Start);
    let pull = Message::Pull { question, shard, number: NUMBER, after };
    scene.tell(from, pull);
    let submitted = scene.submitted();
    let [(token, Command::Round { shard: ShardId(2), number: NUMBER, .. })] = submitted[..] else {
        panic!("{submitted:?}")
    };
    assert!(scene.peer_messages().is_empty());
    let peeks = |scene: &mut Scene| {
        scene.take_sent(|outbound| match outbound {
            Outbound::Peek { token, command: Command::Piece { bytes_max: 1000, .. } } => {
                Some(*token)
            }
            _ => None,
        })
    };
    assert!(peeks(&mut scene).is_empty(), "not before it is chosen");
    scene.count(token, 1);
    scene.changes_to(view(vec![going(2, Phase::GivenUp(Load::default()))]));
    let [token] = peeks(&mut scene)[..] else { panic!("now it is read") };
    let bytes = chunk(2, Cursor::Start, None).encode();
    let crc = crc32fast::hash(&bytes);
    let answers = vec![(token, Outcome::Done(Reply::Piece(Some(bytes.clone()))))];
    scene.tell(rsm(), Message::Peeked(answers));
    let peer_messages = scene.peer_messages();
    let [(THEY, NodeId(1), Message::Pulled { question: 77, piece: chunk, crc: sum })] =
        &peer_messages[..]
    else {
        panic!("{peer_messages:?}")
    };
    assert_eq!((chunk.as_ref(), *sum), (Some(&bytes), crc));
}

/// MIGRATOR-2 on the source side.
#[test]
fn source_deletes_a_shard_once_the_destination_confirms_it() {
    let given = Phase::GivenUp(Load { keys: 1, bytes: 10 });
    let mut scene = Scene::new(view(vec![going(2, given), going(4, Phase::Leaving)]));
    let shards = vec![(ShardId(2), NUMBER), (ShardId(4), NUMBER), (ShardId(9), NUMBER)];
    scene.tell(migrator_of(OTHERS, 1), Message::Received { shards: shards.clone() });
    assert!(scene.submitted().is_empty(), "a group that it did not go to");
    let old = vec![(ShardId(2), NUMBER - 1)];
    scene.tell(migrator_of(THEY, 1), Message::Received { shards: old });
    assert!(scene.submitted().is_empty(), "by another configuration");
    scene.tell(migrator_of(THEY, 1), Message::Received { shards: shards.clone() });
    let submitted = scene.submitted();
    let delete = Command::Delete { shard: ShardId(2), number: NUMBER };
    assert_eq!(submitted.iter().map(|(_, command)| command).collect::<Vec<_>>(), [&delete]);
    scene.tell(migrator_of(THEY, 2), Message::Received { shards });
    assert!(scene.submitted().is_empty(), "it is under way");
    // If the confirmation is lost, the migrator asks for it.
    scene.run_out(Timer::Again);
    let peer_messages = scene.peer_messages();
    let [(THEY, _, Message::Ask { shards })] = &peer_messages[..] else {
        panic!("{peer_messages:?}")
    };
    assert_eq!(shards, &[(ShardId(2), NUMBER)]);
}

/// MIGRATOR-2 on the destination side.
#[test]
fn destination_confirms_only_shards_that_it_has_applied() {
    let mut scene = Scene::new(view(vec![awaited(1, THEY)]));
    let shards = vec![(ShardId(1), NUMBER), (ShardId(2), NUMBER), (ShardId(3), NUMBER + 1)];
    scene.tell(migrator_of(THEY, 1), Message::Ask { shards });
    let peer_messages = scene.peer_messages();
    let [(THEY, NodeId(1), Message::Received { shards })] = &peer_messages[..] else {
        panic!("{peer_messages:?}")
    };
    assert_eq!(shards, &[(ShardId(2), NUMBER)], "1 is on its way, and 3 is still to come");
    scene.tell(migrator_of(THEY, 1), Message::Ask { shards: vec![(ShardId(1), NUMBER)] });
    assert!(scene.peer_messages().is_empty());
}

/// Pulls from a dead group are retried forever, but do not starve other transfers.
#[test]
fn unresponsive_source_does_not_starve_other_transfers() {
    let all = vec![awaited(0, OTHERS), awaited(1, OTHERS), awaited(2, OTHERS), awaited(9, THEY)];
    let mut scene = Scene::new(view(all.clone()));
    let mut asked = BTreeMap::<u16, u32>::new();
    for _ in 0..24 {
        for (.., shard, _) in scene.pulls() {
            *asked.entry(shard).or_default() += 1;
        }
        scene.run_out(Timer::Again);
        scene.applied(view(all.clone()));
    }
    assert!(asked.get(&9).is_some_and(|times| *times > 2), "times asked, by shard: {asked:?}");
    assert_eq!(asked.len(), 4);
    let (least, most) = (asked.values().min().unwrap(), asked.values().max().unwrap());
    assert!(most - least <= 1, "each has its turn: {asked:?}");
}

/// Each pull from a dead node costs two timer rounds.
#[test]
fn shards_are_pulled_from_one_node_until_it_is_silent() {
    let mut scene = Scene::new(view(vec![awaited(0, THEY)]));
    let (_, source, question, ..) = scene.pulls()[0].clone();
    scene.tell(migrator_of(THEY, source.0), pulled(question, &chunk(0, Cursor::Start, None)));
    let token = scene.submitted()[0].0;
    scene.count(token, 1);
    let mut asked = vec![];
    for _ in 0..5 {
        scene.run_out(Timer::Again);
        scene.applied(view(vec![awaited(1, THEY)]));
        asked.extend(scene.pulls().iter().map(|(_, node, ..)| *node));
    }
    assert_eq!((source, asked), (nodes(THEY)[0], nodes(THEY)));
}

/// A lagging source that replies without a chunk does not starve other transfers either.
#[test]
fn lagging_source_does_not_starve_other_transfers() {
    let all = vec![awaited(0, OTHERS), awaited(1, OTHERS), awaited(9, THEY)];
    let mut scene = Scene::new(view(all));
    for _ in 0..3 {
        let pulls = scene.pulls();
        if let Some((.., question, _, _)) = pulls.iter().find(|(.., shard, _)| *shard == 9) {
            scene.tell(migrator_of(THEY, 1), pulled(*question, &chunk(9, Cursor::Start, None)));
            assert_eq!(scene.submitted().len(), 1);
            return;
        }
        let mut nodes = vec![];
        for (group, node, question, ..) in pulls {
            nodes.push(node);
            let nothing = Message::Pulled { question, piece: None, crc: 0 };
            scene.tell(migrator_of(group, node.0), nothing);
        }
        scene.run_out(Timer::Soon);
    }
    panic!("shard 9 has never had its turn");
}

/// MIGRATOR-6.
#[test]
fn chunk_that_takes_many_timeouts_still_arrives() {
    const ROUNDS_FOR_A_CHUNK: usize = 10;
    let moving = || view(vec![awaited(3, THEY)]);
    let (mut scene, mut asked) = (Scene::new(moving()), BTreeMap::new());
    let has_arrived = (0..8 * ROUNDS_FOR_A_CHUNK).any(|round| {
        asked.insert(round + ROUNDS_FOR_A_CHUNK, scene.pulls());
        for (from, node, question, ..) in asked.remove(&round).unwrap_or_default() {
            scene.tell(migrator_of(from, node.0), pulled(question, &chunk(3, Cursor::Start, None)));
        }
        scene.run_out(Timer::Again);
        scene.applied(moving());
        scene.submitted().iter().any(|(_, command)| matches!(command, Command::Receive { .. }))
    });
    assert!(has_arrived);
}

/// MIGRATOR-6.
#[test]
fn stalled_log_gets_few_copies_of_a_chunk() {
    let moving = || view(vec![awaited(3, THEY)]);
    let (mut scene, mut copies) = (Scene::new(moving()), 0);
    for _ in 0..100 {
        for (from, node, question, ..) in scene.pulls() {
            scene.tell(migrator_of(from, node.0), pulled(question, &chunk(3, Cursor::Start, None)));
        }
        copies += scene.submitted().len();
        scene.run_out(Timer::Again);
        scene.applied(moving());
    }
    assert!((2..=7).contains(&copies), "{copies} copies");
}

/// MIGRATOR-6.
#[test]
fn dead_source_does_not_lengthen_the_timeout() {
    let moving = || view(vec![awaited(3, THEY)]);
    let mut scene = Scene::new(moving());
    for _ in 0..100 {
        scene.run_out(Timer::Again);
        scene.applied(moving());
    }
    assert!(scene.pulls().len() >= 50);
}

/// An rsm or a mailbox may crash and lose requests.
#[test]
fn migrator_retries_requests_that_get_no_reply() {
    let mut scene = Scene::new(view(vec![awaited(1, THEY)]));
    let (from, node, question, ..) = scene.pulls()[0].clone();
    scene.tell(migrator_of(from, node.0), pulled(question, &chunk(1, Cursor::Start, None)));
    assert_eq!(scene.submitted().len(), 1);
    for _ in 0..3 {
        scene.run_out(Timer::Again);
        scene.applied(view(vec![awaited(1, THEY)]));
    }
    let [(.., question, 1, Cursor::Start)] = scene.pulls()[..] else { panic!("asked anew") };
    scene.tell(migrator_of(from, node.0), pulled(question, &chunk(1, Cursor::Start, None)));
    let token = scene.submitted()[0].0;
    scene.count(token, 1);
    assert!(matches!(scene.peer_messages()[..], [(THEY, _, Message::Received { .. })]));
    // A view query with no reply for a full round is retried.
    scene.take_sent(|outbound| matches!(outbound, Outbound::Peek { .. }).then_some(()));
    scene.run_out(Timer::Again);
    assert!(
        !scene.outbox.iter().any(|outbox| matches!(outbox, Outbound::Peek { .. })),
        "it may be slow"
    );
    scene.run_out(Timer::Again);
    scene.applied(view(vec![]));
    scene.run_out(Timer::Again);
    assert!(
        scene.outbox.iter().all(|outbox| matches!(outbox, Outbound::Master(..))),
        "{:?}",
        scene.outbox
    );
}

fn in_round(round: u32, within: Cursor) -> Cursor {
    Cursor::Round { round, is_whole: round == 1, within: within.into() }
}

/// A chunk of a large shard that is still served.
fn copied(shard: u16, after: Cursor, next: Cursor) -> Chunk {
    let round = ChunkRound { is_first: false, is_last: false, time_ms: 0, replaced: vec![] };
    let total = Load { keys: 9, bytes: 1 << 30 };
    Chunk { round: Some(round), total, ..chunk(shard, after, Some(next)) }
}

impl Scene {
    /// Has the replica apply a change.
    fn changes_to(&mut self, view: View) {
        self.tell(rsm(), Message::Stirred(StateChanged { leader: Some(ME) }));
        self.applied(view);
    }

    /// Requests shard 2, and returns the commands that this submits.
    fn is_pulled(&mut self, question: u64, after: Cursor) -> Vec<(u64, Command)> {
        let pull = Message::Pull { question, shard: ShardId(2), number: NUMBER, after };
        self.tell(migrator_of(THEY, 1), pull);
        self.submitted()
    }

    fn chunks_read(&mut self) -> usize {
        let is_chunk = |outbound: &Outbound| {
            matches!(outbound, Outbound::Peek { command: Command::Piece { .. }, .. })
        };
        self.take_sent(|outbound| is_chunk(outbound).then_some(())).len()
    }

    fn warnings(&mut self) -> Vec<String> {
        self.take_sent(|outbound| match outbound {
            Outbound::Warning(text) => Some(text.clone()),
            _ => None,
        })
    }
}

/// MIGRATOR-5.
#[test]
fn next_copy_round_is_requested_once_the_previous_one_is_applied() {
    let mut scene = Scene::new(view(vec![awaited(1, THEY)]));
    let (question, second) = (scene.pulls()[0].2, in_round(2, Cursor::Start));
    scene.tell(migrator_of(THEY, 1), pulled(question, &copied(1, Cursor::Start, second.clone())));
    assert!(scene.pulls().is_empty());
    let token = scene.submitted()[0].0;
    scene.count(token, 1);
    assert_eq!(scene.pulls()[0].4, second);
}

/// MIGRATOR-3.
#[test]
fn shared_chunk_limit_applies_only_to_the_first_round_of_a_shard_copy() {
    let config = Config { transfers: 3, transfer_bytes: u64::MAX, pieces: 4, ..config() };
    let mut scene = Scene::with(config, view((0..3).map(|shard| awaited(shard, THEY)).collect()));
    let (mut pulls, mut chunks) = (scene.pulls(), [0; 3]);
    while let Some((.., question, shard, after)) = pulls.pop() {
        chunks[usize::from(shard)] += 1;
        let next = in_round(if shard == 0 { 2 } else { 1 }, Cursor::Client(question));
        scene.tell(migrator_of(THEY, 1), pulled(question, &copied(shard, after, next)));
        pulls.extend(scene.pulls());
    }
    assert_eq!(chunks, [4, 1, 2], "each has a first chunk");
}

#[test]
fn shard_ready_for_handover_does_not_wait_for_other_copies() {
    let phase =
        Phase::Awaited { cursor: in_round(3, Cursor::Start), here: Load::default(), total: None };
    let mut all: Vec<Moving> = (0..4).map(|shard| awaited(shard, THEY)).collect();
    all.push(Moving { phase, ..awaited(9, THEY) });
    let mut scene = Scene::with(Config { transfers: 8, transfer_bytes: 1, ..config() }, view(all));
    assert_eq!(scene.pulls().iter().map(|pull| pull.3).collect::<Vec<_>>(), [0, 1, 9]);
}

#[test]
fn source_starts_each_copy_round_once_and_waits_for_lent_keys() {
    let leaving = Moving { round: 1, ..going(2, Phase::Leaving) };
    let mut scene = Scene::new(view(vec![leaving]));
    assert!(scene.is_pulled(TAKES_ROUNDS, in_round(1, Cursor::Client(1))).is_empty());
    assert_eq!(scene.chunks_read(), 1);
    let submitted = scene.is_pulled(TAKES_ROUNDS, in_round(2, Cursor::Start));
    let [(token, Command::Round { round: 2, .. })] = submitted[..] else { panic!("{submitted:?}") };
    scene.count(token, 0);
    assert!(scene.peer_messages().is_empty() && scene.chunks_read() == 0);
    scene.changes_to(view(vec![going(2, Phase::GivenUp(Load::default()))]));
    assert_eq!(scene.chunks_read(), 1);
}

#[test]
fn large_key_that_blocks_its_shard_is_reported_once() {
    let key = LargeKey { database: Default::default(), key: "jobs\x1b".into(), bytes: 5 << 20 };
    let of = |phase| view(vec![Moving { large_keys: vec![key.clone()], ..going(2, phase) }]);
    let mut scene = Scene::new(of(Phase::Leaving));
    assert!(scene.warnings().is_empty(), "a later round may still copy it");
    (0..2).for_each(|_| scene.changes_to(of(Phase::GivenUp(Load::default()))));
    let [text] = &scene.warnings()[..] else { panic!("one warning") };
    assert!(text.starts_with(r#"the key "jobs\x1b" (database 0, 5242880 bytes)"#), "{text}");

    let mut scene = Scene::new(view(vec![awaited(1, THEY)]));
    let (question, mut chunk) = (scene.pulls()[0].2, chunk(1, Cursor::Start, None));
    chunk.pairs[0].value = vec![0; quorate_kvserver::VALUE_BYTES_MAX + 4].into();
    scene.tell(migrator_of(THEY, 1), pulled(question, &chunk));
    let [text] = &scene.warnings()[..] else { panic!("one warning") };
    assert!(text.starts_with(r#"s1 cannot move from g100: the key "k" "#), "{text}");
}

#[test]
fn empty_group_skips_configurations_that_assign_it_no_shard() {
    for gets_a_shard in [false, true] {
        let mut scene = Scene::new(view(vec![]));
        let master = Name::new(NodeId(1), GroupId(0), Role::ShardMaster);
        let tell = |scene: &mut Scene, number, owner| {
            assert_eq!(scene.asked_masters(), [(NodeId(1), number - 1)]);
            let next = Configuration { number, owners: vec![owner], ..Configuration::default() };
            scene.tell(master, Message::Told(next.into()));
        };
        (NUMBER + 1..=50).for_each(|number| tell(&mut scene, number, THEY));
        assert!(scene.submitted().is_empty());
        match gets_a_shard {
            true => tell(&mut scene, 51, US),
            false => scene.run_out(Timer::Skip),
        }
        let submitted = scene.submitted();
        let [(token, Command::Skip { from: NUMBER, to })] = &submitted[..] else {
            panic!("{submitted:?}")
        };
        assert_eq!(to.number, 50);
        scene.count(*token, 50);
        scene.applied(View { number: 50, ..view(vec![]) });
        assert_eq!(scene.submitted().len(), usize::from(gets_a_shard));
    }
}
