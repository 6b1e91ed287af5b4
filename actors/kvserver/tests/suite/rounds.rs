//! Tests copying a shard in rounds while it is served. The copy must equal the shard's state at
//! handover (KV-5).

use std::sync::Arc;

use bytes::Bytes;
use quorate_kvserver::{
    Chunk, Command, Cursor, Database, HashSlot, LARGE_KEY_BYTES, Machine, Moving, Op, Phase,
    ROUNDS_MAX, RedisCall, Reply, VALUE_BYTES_MAX, Value,
};
use quorate_persistence::Scratch;
use quorate_protocol::{
    FeatureLevel, GroupId, encode,
    planted_bugs::{Bug, plant},
};
use quorate_rsm::{
    ReplicatedMachine, Sessions,
    machine::{ColdValues, Section},
};
use quorate_shardmaster::ShardId;
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

use crate::{
    deltas::Saved,
    groups::{Group, Groups, configuration},
};

/// The only shard of group 1 moves to group 2 in this configuration. Group 3 has all others.
const NUMBER: u64 = 2;
const SHARD: ShardId = ShardId(0);
const SHARDS: u16 = 64;
const OLD: u32 = 1;
const NEW: u32 = 2;
/// The request id of commands from a group's own actors.
const OWN: (u64, u64, u64) = (0, 0, 0);

/// The nth hash tag of the shard.
fn tag(nth: usize) -> String {
    let is_in_shard =
        |tag: &String| ShardId::of_slot(HashSlot::of(tag.as_bytes()).number(), SHARDS) == SHARD;
    (0..).map(|number| format!("{{{number}}}")).filter(is_in_shard).nth(nth).unwrap()
}

fn op(database: u8, words: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Op {
    let args = words.into_iter().map(|word| Bytes::copy_from_slice(word.as_ref())).collect();
    let database = Database::all().nth(database.into()).unwrap();
    Op::Redis(RedisCall { database, ..RedisCall::new(args) })
}

fn restarted(group: &Group) -> Group {
    let (mut restore, bytes) = (Machine::restore(), snapshot(group));
    bytes.chunks(1000).for_each(|chunk| restore.feed(chunk).unwrap());
    let mut machine = restore.finish().unwrap();
    machine.on_feature_level(FeatureLevel::NEWEST);
    machine.on_time(group.at);
    Group { machine, ..group.clone() }
}

fn snapshot(group: &Group) -> Vec<u8> {
    group.machine.snapshot(Section::Whole).flatten().collect()
}

fn moving(group: &Group) -> Option<Moving> {
    group.machine.view().moving.pop()
}

fn chunk_of(group: &Group, after: &Cursor, bytes_max: u32) -> Option<Chunk> {
    let command = Command::Piece { shard: SHARD, number: NUMBER, after: after.clone(), bytes_max };
    let Reply::Piece(chunk) = group.machine.query(&command) else { panic!("no chunk") };
    chunk.map(|chunk| Chunk::parse(&chunk).unwrap())
}

/// The sessions' replies. A session's time is that of its group.
fn replies(sessions: Option<&Sessions<Reply>>) -> Vec<(u64, Vec<Reply>)> {
    let images = sessions.into_iter().flat_map(|sessions| sessions.after(None));
    images.map(|(client_id, image)| (client_id, image.replies().cloned().collect())).collect()
}

struct Move {
    groups: Groups,
    serial: u64,
    /// The most that the last round may carry.
    left_max: u32,
}

impl Move {
    fn new(left_max: u32) -> Move {
        let mut owners = [3; SHARDS as usize];
        owners[0] = OLD;
        let mut groups = Groups::new(&owners);
        owners[0] = NEW;
        for id in 1..=3 {
            groups.run(id, OWN, Command::Configure(configuration(NUMBER, &owners)));
        }
        Move { groups, serial: 0, left_max }
    }

    /// Runs a command. A `#` stands for the shard's first hash tag.
    fn ask(&mut self, id: u32, line: &str) -> Reply {
        self.serial += 1;
        let op = op(0, line.replace('#', &tag(0)).split(' '));
        self.groups.run(id, (1, self.serial, 0), op.into())
    }

    fn fill(&mut self, keys: usize) {
        let pairs: String = (0..keys).map(|number| format!(" #{number} value")).collect();
        assert_eq!(self.ask(OLD, &format!("mset{pairs}")), Reply::Redis(Value::OK));
    }

    fn is_served(&mut self, id: u32) -> bool {
        self.groups.group(id).machine.served().any(|shard| shard == SHARD)
    }

    fn cursor(&mut self) -> Option<Cursor> {
        match moving(self.groups.group(NEW))?.phase {
            Phase::Awaited { cursor, .. } => Some(cursor),
            _ => None,
        }
    }

    /// Makes the old owner begin the round that the new owner needs next.
    fn begin_round(&mut self) -> Reply {
        let (round, bytes_max) = (self.cursor().unwrap().round(), self.left_max);
        self.groups.apply(
            OLD,
            OWN,
            Command::Round { shard: SHARD, number: NUMBER, round, bytes_max },
        )
    }

    fn receive(&mut self, chunk: &Chunk) -> bool {
        let receive = Command::Receive { shard: SHARD, number: NUMBER, piece: chunk.encode() };
        self.groups.apply(NEW, OWN, receive) == Reply::Count(1)
    }

    fn next_chunk(&mut self, bytes_max: u32) -> Chunk {
        assert_eq!(self.begin_round(), Reply::Count(1));
        let cursor = self.cursor().unwrap();
        chunk_of(self.groups.group(OLD), &cursor, bytes_max).unwrap()
    }

    /// Transfers the rest of a round, and returns its chunks.
    fn round(&mut self, bytes_max: u32) -> Vec<Chunk> {
        let mut chunks = vec![];
        while chunks.is_empty() || self.cursor().is_some_and(|next| !next.is_between_rounds()) {
            let chunk = self.next_chunk(bytes_max);
            assert!(self.receive(&chunk));
            chunks.push(chunk);
        }
        chunks
    }

    fn finish(&mut self) {
        while self.cursor().is_some() {
            self.round(1000);
        }
    }

    fn has_arrived_intact(&self) -> bool {
        let [old, new, _] = &self.groups.groups[..] else { panic!("three groups") };
        new.machine.served().eq([SHARD]) && old.machine.store() == new.machine.store()
    }
}

/// Commands of every kind that changes keys. `K` is a key of the shard, `F` one of another group,
/// and `N` a number. `Q` is one of a few collections that are large enough for an edit list, and `L` a long item.
const WRITES: [&str; 41] = [
    "rpush Qlist L L L L",
    "lmove Qlist Qlist left right",
    "lmove Qlist K right left",
    "lpop Qlist",
    "sadd Qset L L L L",
    "spop Qset",
    "zadd Qranks N L N L N L",
    "hset Qhash N L N L N L",
    "xadd Qstream * N L N L N L",
    "xgroup create Qstream readers 0",
    "xreadgroup group readers N count 1 streams Qstream >",
    "pexpire Qlist N",
    "eval redis.call('rpush',KEYS[1],'x')redis.call('del',ARGV[1]) 1 Qlist F",
    "hpexpire Qhash N fields 1 N",
    "set K N",
    "set K N px N",
    "append K N",
    "del K",
    "pexpire K N",
    "persist K",
    "rename K K",
    "move K 1",
    "rpush K N N N N N N N N N N N N",
    "lpop K",
    "lset K 0 N",
    "sadd K N N N N N N",
    "zadd K N N N N N N",
    "hset K 1 N 2 N 3 N N N",
    "hpexpire K N fields 2 1 2",
    "xadd K * N N",
    "xgroup create K N 0 mkstream",
    "mset K N F N",
    "mset F N K N",
    "rename F K",
    "rename K F",
    "del F K",
    "eval redis.call('set',KEYS[1],'x')redis.call('del',ARGV[1]) 1 K F",
    "eval redis.call('del',KEYS[1])redis.call('set',ARGV[1],'y') 1 F K",
    "swapdb 0 1",
    "flushdb",
    "flushall",
];

/// Applies a random write, which may stay deferred, and lets some time pass.
fn write(scene: &mut Move, tags: &[String], rng: &mut ChaCha8Rng) {
    // Keep keyspace-wide commands rare, or no shard would ever grow large.
    let kinds = if rng.random_ratio(1, 8) { WRITES.len() } else { WRITES.len() - 3 };
    let words = WRITES[rng.random_range(0..kinds)].split(' ').map(|word| match word {
        "K" => format!("{}{}", tags.choose(rng).unwrap(), rng.random_range(0..8)),
        "F" => format!("foreign{}", rng.random_range(0..3)),
        "N" => rng.random_range(1..300).to_string(),
        "L" => format!("{:0200}", rng.random_range(1..300)),
        word => word.replacen('Q', &tags[0], 1),
    });
    let words: Vec<String> = words.collect();
    let mut op = op(rng.random_range(0..2), &words);
    if let (Op::Redis(call), true) = (&mut op, words.len() == 1 || words[0] == "swapdb") {
        call.slots = vec![(0, 16_383)];
    }
    let coordinator =
        if op.keys().next().is_some_and(|key| key.starts_with(b"foreign")) { 3 } else { OLD };
    scene.serial += 1;
    scene.groups.group(OLD).at.time_ms += rng.random_range(0..5);
    scene.groups.apply(coordinator, (rng.random_range(1..20), scene.serial, 0), op.into());
    (0..rng.random_range(0..8)).for_each(|_| _ = scene.groups.deliver());
}

/// Moves the shard under random writes, from lagging and restarted replicas. Returns the number of
/// rounds, or what has gone wrong.
fn move_under_writes(seed: u64) -> Result<u32, &'static str> {
    let rng = &mut ChaCha8Rng::seed_from_u64(seed);
    let (mut scene, tags) = (Move::new(rng.random_range(0..6000)), [0, 1, 2].map(tag));
    (0..80).for_each(|_| write(&mut scene, &tags, rng));
    let (mut lagging, mut sessions) = (scene.groups.group(OLD).clone(), None);
    let mut has_restarted = false;
    let load = [0.05, 0.5, 1.0][seed as usize % 3];
    while let Some(cursor) = scene.cursor() {
        if scene.is_served(OLD) && rng.random_bool(load) {
            (0..rng.random_range(0..3)).for_each(|_| write(&mut scene, &tags, rng));
        }
        // Lent keys delay the last round, in which case its sessions are not known here.
        if scene.is_served(OLD) && rng.random_bool(0.7) {
            scene.groups.deliver_all();
        }
        let is_settled = scene.is_served(OLD) && scene.groups.in_flight.is_empty();
        let before = replies(scene.groups.group(OLD).scopes.get(SHARD.0));
        let mut twin = rng.random_ratio(1, 10).then(|| restarted(scene.groups.group(OLD)));
        // In the other runs, the transfer must never start over.
        let may_restart = seed.is_multiple_of(4) || !scene.is_served(OLD);
        if let Some(twin) = twin.as_mut().filter(|_| may_restart) {
            std::mem::swap(twin, scene.groups.group(OLD));
            has_restarted = true;
        }
        let has_begun = scene.begin_round() == Reply::Count(1);
        if let Some(mut twin) = twin {
            let (round, bytes_max) = (cursor.round(), scene.left_max);
            twin.apply(OWN, Command::Round { shard: SHARD, number: NUMBER, round, bytes_max });
            assert!(snapshot(&twin) == snapshot(scene.groups.group(OLD)), "seed {seed}: KV-1");
        }
        if is_settled && !scene.is_served(OLD) {
            sessions = Some(before);
        }
        if !has_begun {
            (0..50).for_each(|_| _ = scene.groups.deliver());
            continue;
        }
        let bytes_max = rng.random_range(0..700) * [1, 4][seed as usize % 2];
        let giver = if rng.random_bool(0.3) { &lagging } else { scene.groups.group(OLD) };
        let Some(chunk) = chunk_of(giver, &cursor, bytes_max) else { continue };
        // The stores are equal only if the clocks are.
        let time_ms = chunk.round.as_ref().map_or(giver.at.time_ms, |round| round.time_ms);
        scene.groups.group(NEW).at.time_ms = time_ms;
        match scene.receive(&chunk) {
            true => {}
            // A restarted replica cannot supply the originals of edited collections.
            false if has_restarted && seed.is_multiple_of(4) => continue,
            false => return Err("the transfer starts over"),
        }
        assert!(scene.cursor().is_none() || !scene.receive(&chunk), "seed {seed}: twice");
        if scene.is_served(OLD) && scene.is_served(NEW) {
            return Err("two groups serve the shard");
        }
        if rng.random_bool(0.3) {
            lagging = scene.groups.group(OLD).clone();
        }
        if scene.cursor().is_some() && rng.random_ratio(1, 10) {
            *scene.groups.group(NEW) = restarted(scene.groups.group(NEW));
        }
    }
    let arrived = replies(scene.groups.group(NEW).scopes.get(SHARD.0));
    match (scene.has_arrived_intact(), sessions.is_none_or(|sessions| sessions == arrived)) {
        (false, _) => Err("the keys differ"),
        (_, false) => Err("the sessions differ"),
        _ => Ok(moving(scene.groups.group(OLD)).unwrap().round),
    }
}

#[test]
fn shard_arrives_intact_despite_writes_during_the_copy() {
    let seeds = std::env::var("QUORATE_SEEDS").map_or(60, |seeds| seeds.parse().unwrap());
    let rounds = |seed| move_under_writes(seed).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    let rounds: Vec<u32> = (0..seeds).map(rounds).collect();
    assert!([2, 3, 4, ROUNDS_MAX].iter().all(|count| rounds.contains(count)), "{rounds:?}");
}

#[test]
#[cfg(debug_assertions)]
fn planted_shard_handover_bugs_are_detected() {
    for (bug, expected) in [
        (Bug::CopyServed, "two groups serve the shard"),
        (Bug::WriteNotHandedOver, "the keys differ"),
        (Bug::DeletionNotHandedOver, "the keys differ"),
        (Bug::SessionNotHandedOver, "the sessions differ"),
    ] {
        plant(Some(bug));
        let is_found = (0..60).any(|seed| move_under_writes(seed) == Err(expected));
        plant(None);
        assert!(is_found, "{bug:?}");
    }
}

#[test]
fn last_round_of_a_shard_copy_carries_only_changed_keys() {
    let mut scene = Move::new(2000);
    scene.fill(500);
    (2..100).for_each(|id| _ = scene.groups.run(OLD, (id, 1, 0), op(0, ["del", &tag(1)]).into()));
    let first = scene.round(1000);
    assert!(first.len() > 50 && scene.is_served(OLD) && !scene.is_served(NEW));
    let Phase::Awaited { here, total, .. } = moving(scene.groups.group(NEW)).unwrap().phase else {
        panic!("it is awaited")
    };
    assert_eq!((here.keys, Some(here)), (500, total));
    scene.ask(OLD, "set #7 other");
    scene.ask(OLD, "del #8");
    let [last] = &scene.round(1000)[..] else { panic!("one chunk") };
    assert_eq!((last.pairs.len(), last.sessions.len()), (1, 1));
    assert!(!scene.is_served(OLD) && scene.has_arrived_intact());
    scene.groups.run(OLD, OWN, Command::Delete { shard: SHARD, number: NUMBER });
    assert!(snapshot(scene.groups.group(OLD)).len() < 2000, "the round is gone too");
}

#[test]
fn small_shard_moves_without_copy_rounds_as_in_older_versions() {
    let mut scene = Move::new(2000);
    scene.fill(3);
    let chunk = scene.next_chunk(1000);
    assert!(!scene.is_served(OLD) && chunk.round.is_none());
    assert_eq!(chunk.encode(), encode(&chunk));
}

#[test]
fn log_of_an_old_level_still_refuses_a_copy_round() {
    let mut scene = Move::new(0);
    scene.fill(3);
    let chunk = scene.next_chunk(1000);
    scene.groups.group(NEW).machine.on_feature_level(FeatureLevel(3));
    assert!(!scene.receive(&chunk), "an older replica could not read it");
    assert!(quorate_protocol::decode::<Chunk>(&chunk.encode()).is_err());
}

#[test]
fn out_of_order_copy_round_has_no_effect() {
    let mut scene = Move::new(0);
    scene.fill(20);
    scene.round(1000);
    for (id, shard, number, round, count) in [
        (OLD, SHARD, NUMBER, 1, 1),
        (OLD, SHARD, NUMBER, 3, 0),
        (OLD, SHARD, NUMBER + 1, 2, 0),
        (OLD, ShardId(u16::MAX), NUMBER, 1, 0),
        (NEW, SHARD, NUMBER, 1, 0),
        (3, ShardId(1), NUMBER, 1, 0),
    ] {
        let before = snapshot(scene.groups.group(id));
        let command = Command::Round { shard, number, round, bytes_max: u32::MAX };
        assert_eq!(scene.groups.run(id, OWN, command), Reply::Count(count));
        assert!(snapshot(scene.groups.group(id)) == before, "round {round} at g{id}");
    }
}

#[test]
fn receiver_that_missed_a_copy_round_gets_the_whole_shard() {
    let mut scene = Move::new(0);
    scene.fill(50);
    let first = scene.next_chunk(1000);
    assert!(scene.receive(&first));
    scene.ask(OLD, &format!("del {}", first.pairs[0].key.escape_ascii()));
    scene.groups.run(OLD, OWN, Command::GiveUp { shard: SHARD, number: NUMBER });
    scene.finish();
    assert!(scene.has_arrived_intact());
}

#[test]
fn change_tracking_stays_bounded_under_many_short_lived_keys() {
    let mut scene = Move::new(0);
    scene.fill(5);
    scene.round(1000);
    for number in 0..3000 {
        scene.ask(OLD, &format!("set #brief{number} 1"));
        scene.ask(OLD, &format!("del #brief{number}"));
    }
    scene.ask(OLD, "del #3");
    let replaced = scene.round(u32::MAX).remove(0).round.unwrap().replaced;
    assert!(matches!(replaced[..], [(_, None)]), "{} places", replaced.len());
    scene.finish();
    assert!(scene.has_arrived_intact());
}

#[test]
fn edits_beyond_the_memory_of_a_small_node_are_dropped_alike_on_all_replicas() {
    let mut scene = Move::new(2000);
    let (node, gone, loan_bytes_max) = (quorate_protocol::NodeId(1), vec![], Some(10_000));
    scene.groups.run(
        OLD,
        OWN,
        Command::Storage { node, is_on_disk: true, gone, is_unanimous: true, loan_bytes_max },
    );
    let items = format!(" {:01000}", 0).repeat(50);
    ["a", "b"].into_iter().for_each(|name| _ = scene.ask(OLD, &format!("rpush #{name}{items}")));
    scene.round(100_000);
    let (before, mut most) = (snapshot(scene.groups.group(OLD)).len(), 0);
    for (at, name) in (0..60).zip(["a", "b"].iter().cycle()) {
        let write = op(0, format!("lset {}{name} 7 {at:01000}", tag(0)).split(' '));
        let group = scene.groups.group(OLD);
        let mut twin = restarted(group);
        twin.apply((2, at + 1, 0), write.clone().into());
        group.apply((2, at + 1, 0), write.into());
        assert!(snapshot(&twin) == snapshot(group));
        most = most.max(snapshot(group).len().saturating_sub(before));
    }
    assert!((15_000..25_000).contains(&most), "{most}");
    scene.finish();
    assert!(scene.has_arrived_intact());
}

#[test]
fn pop_that_is_refused_for_its_reply_takes_nothing_from_a_moving_list() {
    let mut scene = Move::new(2000);
    let (node, gone, loan_bytes_max) = (quorate_protocol::NodeId(1), vec![], None);
    let news =
        Command::Storage { node, is_on_disk: true, gone, is_unanimous: true, loan_bytes_max };
    scene.groups.run(OLD, OWN, news);
    (0..22).for_each(|_| _ = scene.ask(OLD, &format!("rpush #list{}", " x".repeat(100_000))));
    scene.round(1_000_000);
    scene.ask(OLD, "lpop #list 2100000");
    scene.finish();
    assert_eq!(scene.ask(NEW, "llen #list"), Reply::Redis(Value::Integer(2_200_000)));
}

#[test]
fn moving_stream_keeps_the_id_from_an_earlier_attempt_of_a_script() {
    let (mut scene, stream) = (Move::new(2000), format!("{}log", tag(0)));
    scene.ask(OLD, &format!("xadd #log 0-1 f {}", "x".repeat(10_000)));
    scene.round(1_000_000);
    let text = "local id = redis.call('xadd', KEYS[1], '*', 'f', 1) \
                redis.call('mset', id..'a', 1, id..'b', 1) return id";
    scene.groups.apply(OLD, (2, 1, 0), op(0, ["eval", text, "1", &stream]).into());
    for _ in 0..20 {
        scene.groups.groups.iter_mut().for_each(|group| group.at.time_ms += 10);
        scene.groups.deliver();
    }
    scene.finish();
    let Reply::Redis(Value::Bulk(id)) = scene.groups.completed[&(2, 1)].clone() else {
        panic!("no id")
    };
    assert_eq!(
        scene.ask(NEW, &format!("xdel #log {}", id.escape_ascii())),
        Reply::Redis(Value::Integer(1))
    );
}

#[test]
fn large_hot_collections_move_once_and_then_only_their_edits() {
    let mut scene = Move::new(2000);
    let items = |item: fn(u32) -> String| (0..5000).map(item).collect::<String>();
    scene.ask(OLD, &format!("rpush #list{}", items(|at| format!(" {at}"))));
    scene.ask(OLD, &format!("hset #hash{}", items(|at| format!(" {at} {at}"))));
    scene.ask(OLD, &format!("zadd #ranks{}", items(|at| format!(" {at} {at}"))));
    (0..2000).for_each(|at| _ = scene.ask(OLD, &format!("xadd #stream * job {at}")));
    scene.ask(OLD, "xgroup create #stream workers 0");
    scene.ask(OLD, &format!("json.set #document $ [0{}]", items(|at| format!(",{at}"))));
    scene.ask(3, &format!("rpush foreign0{}", items(|at| format!(" item{at}"))));
    let writes = [
        (OLD, "lmove #list #taken left left"),
        (3, "lmove foreign0 #list left right"),
        (OLD, "pexpire #list 60000"),
        (OLD, "hincrby #hash 7 1"),
        (OLD, "json.arrinsert #document $ 9 {}"),
        (OLD, "bzpopmin #none #ranks 0"),
        (OLD, "xadd #stream * job new"),
        (OLD, "xreadgroup group workers one count 1 streams #stream >"),
    ];
    let mut bytes = vec![0];
    while let Some(cursor) = scene.cursor() {
        bytes.extend(cursor.is_between_rounds().then_some(0));
        let chunk = scene.next_chunk(4000);
        assert!(scene.receive(&chunk));
        *bytes.last_mut().unwrap() += chunk.pairs.iter().map(|it| it.value.len()).sum::<usize>();
        if scene.is_served(OLD) && bytes.len() < 3 && !cursor.is_between_rounds() {
            writes.iter().for_each(|(group, line)| _ = scene.ask(*group, line));
        }
    }
    assert!(scene.has_arrived_intact());
    assert!(
        bytes.len() > 2 && bytes[1] < bytes[0] / 2 && bytes[bytes.len() - 1] < 2000,
        "{bytes:?}"
    );
}

#[test]
fn copy_starts_over_if_a_restarted_replica_lacks_an_edited_original() {
    let mut scene = Move::new(0);
    scene.ask(OLD, &format!("rpush #list{}", " item".repeat(2000)));
    let first = scene.next_chunk(1000);
    assert!(scene.receive(&first));
    scene.ask(OLD, "lpop #list");
    *scene.groups.group(OLD) = restarted(scene.groups.group(OLD));
    scene.round(1000);
    let edits = scene.next_chunk(1000);
    assert!(!scene.receive(&edits) && scene.cursor() == Some(Cursor::Start));
    scene.finish();
    assert!(scene.has_arrived_intact());
}

#[test]
fn large_hot_string_is_reported_and_moves_in_the_last_round() {
    let mut scene = Move::new(2000);
    let item = "x".repeat(LARGE_KEY_BYTES as usize / 2);
    scene.ask(OLD, &format!("set #queue\n {item}{item}{item}"));
    scene.ask(OLD, &format!("rpush #still {item} {item} {item}"));
    while scene.begin_round() == Reply::Count(1) && scene.is_served(OLD) {
        scene.ask(OLD, &format!("set #queue\n {item}{item}{item}job"));
        let mut pairs = scene.round(1000).into_iter().flat_map(|chunk| chunk.pairs);
        assert!(pairs.all(|pair| pair.key.ends_with(b"still")), "the queue would travel in vain");
    }
    let Moving { round, large_keys, .. } = moving(scene.groups.group(OLD)).unwrap();
    let [key] = &large_keys[..] else { panic!("{large_keys:?}") };
    assert_eq!(round, ROUNDS_MAX);
    assert!(key.to_string().starts_with(&format!("\"{}queue\\n\" (database 0, 157", tag(0))));
    scene.finish();
    assert!(scene.has_arrived_intact());
}

#[test]
fn values_of_the_maximum_size_move_in_fragments() {
    let (mut scene, key) = (Move::new(2000), tag(0));
    let value = Vec::from_iter((0..251).cycle().take(VALUE_BYTES_MAX));
    let push = op(0, [b"rpush", key.as_bytes(), &value[..900], &value[200..]]);
    for write in
        [push, op(1, [b"set", key.as_bytes(), &value]), op(2, [b"set", key.as_bytes(), &value])]
    {
        scene.groups.run(OLD, OWN, write.into());
    }
    let sizes = Vec::from_iter(scene.round(1000).iter().map(|chunk| chunk.encode().len()));
    assert!(sizes.len() <= 50 && sizes.iter().all(|it| *it < 1_100_000), "{sizes:?}");
    scene.finish();
    assert!(scene.has_arrived_intact());
}

#[test]
fn fragments_survive_a_restart_and_never_join_another_value() {
    let text = |from: u32| String::from_iter((from..from + 2000).map(|it| it.to_string()));
    for (change, is_given_up) in
        ["get #a".into(), "del #a #b".into(), format!("mset #a {0} #b {0}", text(7))]
            .iter()
            .flat_map(|it| [(it, false), (it, true)])
    {
        let mut scene = Move::new(0);
        scene.ask(OLD, &format!("mset #a {} #b {}", text(0), text(1)));
        let first = scene.next_chunk(1000);
        assert!(scene.receive(&first) && first.pairs[0].value.len() == 2000);
        *scene.groups.group(NEW) = restarted(scene.groups.group(NEW));
        scene.ask(OLD, change);
        if is_given_up {
            scene.groups.run(OLD, OWN, Command::GiveUp { shard: SHARD, number: NUMBER });
        }
        scene.finish();
        assert!(scene.has_arrived_intact(), "{change:.9}, {is_given_up}");
    }
}

#[test]
fn chunks_of_a_large_set_are_smaller_only_if_its_members_are_short() {
    let first_chunk_kib = |member_bytes: usize| {
        let (mut scene, key) = (Move::new(2000), tag(0));
        let members =
            Vec::from_iter((0..9_000_000 / member_bytes).map(|it| format!("{it:0member_bytes$}")));
        for members in members.chunks(500) {
            let words = ["sadd", &key].into_iter().chain(members.iter().map(String::as_str));
            scene.groups.run(OLD, OWN, op(0, words).into());
        }
        scene.next_chunk(256 * 1024).pairs[0].value.len() / 1024
    };
    assert!((40..50).contains(&first_chunk_kib(100)));
    assert!((250..260).contains(&first_chunk_kib(1000)));
}

/// Each group has its own log time, which pauses while the group has no leader.
#[test]
fn ttl_keeps_running_during_a_shard_copy_if_either_log_clock_pauses() {
    for (old_ms, new_ms) in [(20_000, 20_000), (0, 20_000), (20_000, 0)] {
        let mut scene = Move::new(2000);
        scene.groups.group(NEW).at.time_ms = 7_000_000;
        scene.fill(50);
        scene.ask(OLD, "set #early 1 px 100000");
        scene.round(1000);
        scene.groups.group(OLD).at.time_ms += old_ms;
        scene.groups.group(NEW).at.time_ms += new_ms;
        scene.fill(50);
        scene.ask(OLD, "set #late 1 px 3000");
        let chunk = scene.next_chunk(1000);
        assert_eq!(scene.receive(&chunk), new_ms >= old_ms, "a copy that has stalled starts over");
        scene.finish();
        assert_eq!(scene.ask(NEW, "pttl #early"), Reply::Redis(Value::Integer(80_000)));
        assert_eq!(scene.ask(NEW, "pttl #late"), Reply::Redis(Value::Integer(3000)));
    }
}

#[test]
fn only_a_group_without_shards_skips_configurations() {
    let mut groups = Groups::new(&[1, 1]);
    let mut skip = |id, from, number, owners: &[u32]| {
        groups.run(id, OWN, Command::Skip { from, to: configuration(number, owners) })
    };
    assert_eq!(skip(1, 1, 9, &[2, 2]), Reply::Count(1), "it has shards");
    assert_eq!(skip(3, 1, 9, &[2, 3]), Reply::Count(1), "it gets one");
    assert_eq!(skip(3, 2, 9, &[2, 2]), Reply::Count(1), "it is not known to have none in between");
    assert_eq!(skip(3, 0, 9, &[2, 2, 2, 2]), Reply::Count(9));
    assert_eq!(skip(3, 0, 5, &[1, 1]), Reply::Count(9), "an older one");
    groups.run(3, OWN, Command::Configure(configuration(10, &[2, 2, 2, 3])));
    assert_eq!(moving(groups.group(3)).map(|moving| moving.other), Some(GroupId(2)));
}

#[test]
fn sorted_set_on_disk_moves_in_chunks_of_few_members() {
    let mut moving = Move::new(1000);
    let pager = Scratch::new(std::env::temp_dir(), 4 << 20);
    moving.groups.group(OLD).machine.use_pager(Arc::new(pager));
    for first in (0..10_000).step_by(100) {
        let members = String::from_iter((first..first + 100).map(|n| format!(" {n} {n:0500}")));
        moving.ask(OLD, &format!("zadd #{members}"));
    }
    let chunks = moving.round(256 * 1024).len();
    assert!((75..85).contains(&chunks), "{chunks} chunks");
    moving.finish();
    assert!(moving.has_arrived_intact());
}

#[test]
fn checkpoints_write_only_the_new_parts_of_an_arriving_collection() {
    for line in ["rpush # @", "sadd # @", "hset # @ v", "zadd # 1 @", "xadd # * f @"] {
        let (mut moving, mut saved) = (Move::new(1000), Saved::new(FeatureLevel::NEWEST, 1000));
        (0..1000).for_each(|n| _ = moving.ask(OLD, &line.replace('@', &format!("{n:0200}"))));
        let mut written = 0;
        while moving.cursor().is_some() {
            let chunk = moving.next_chunk(5000);
            moving.groups.group(NEW).at.index.0 += 1;
            assert!(moving.receive(&chunk));
            let machine = &mut moving.groups.group(NEW).machine;
            std::mem::swap(machine, &mut saved.log.machine);
            written += saved.save();
            saved.restored(5000);
            std::mem::swap(machine, &mut saved.log.machine);
        }
        assert!(moving.has_arrived_intact());
        assert!(written < 3 * 200_000, "{line}: {written} bytes");
    }
}
