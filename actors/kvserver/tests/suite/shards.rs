//! Shard migration. The resulting state must not depend on the sending replica, the chunk size or
//! restarts.

use std::sync::Arc;

use bytes::Bytes;
use quorate_kvserver::{
    Chunk, Command, Cursor, HashSlot, KvError, Load, Machine, Moving, Op, Phase, RedisCall, Reply,
    Value, View,
};
use quorate_protocol::{FeatureLevel, GroupId, NodeId, log::Index};
use quorate_rsm::{
    At, Caller, ReplicatedMachine, Scopes, SessionImage, Verdict,
    machine::{Effects, Input, Section},
};
use quorate_shardmaster::{Configuration, ShardId};
use quorate_test_support::size::sized;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

const A: GroupId = GroupId(100);
const B: GroupId = GroupId(101);
const C: GroupId = GroupId(102);
const NOBODY: GroupId = GroupId(0);
const S0: ShardId = ShardId(0);
const S1: ShardId = ShardId(1);
const S2: ShardId = ShardId(2);
const S3: ShardId = ShardId(3);
const WHOLE: u32 = u32::MAX;

fn configuration(number: u64, owners: [GroupId; 4]) -> Arc<Configuration> {
    let groups = [A, B, C].map(|group| (group, vec![NodeId(group.0), NodeId(group.0 + 10)]));
    Arc::new(Configuration { splits: 0, number, owners: owners.into(), groups: groups.into() })
}

/// A replica: the machine and its rsm's client sessions.
#[derive(Clone)]
struct Replica {
    machine: Machine,
    scopes: Scopes<Reply>,
    index: u64,
}

/// A key of a shard.
fn key(shard: ShardId, name: &str) -> Bytes {
    let tags = (0..).map(|n: u32| format!("{{{n}}}{name}"));
    let of = |tag: &String| ShardId::of_slot(HashSlot::of(tag.as_bytes()).number(), 4);
    tags.into_iter().find(|tag| of(tag) == shard).expect("every shard has a tag").into()
}

fn put(key: &Bytes, value: impl Into<Bytes>) -> Command {
    Command::Op(Op::command([Bytes::from("set"), key.clone(), value.into()]))
}

fn number(number: i64) -> Reply {
    Reply::Redis(Value::Integer(number))
}

fn get(key: &Bytes) -> Command {
    Command::Op(Op::command([Bytes::from("get"), key.clone()]))
}

impl Replica {
    fn new(group: GroupId) -> Self {
        Replica { machine: Machine::of_group(group), scopes: Scopes::default(), index: 0 }
    }

    /// Applies a command, as an rsm does.
    fn apply(&mut self, command: Command) -> Reply {
        self.index += 1;
        let at = At { index: Index(self.index), time_ms: self.index * 10 };
        if let Some(refusal) = self.machine.refusal(&command) {
            return refusal;
        }
        let caller = Caller { scope: self.machine.scope(&command), ..Caller::default() };
        self.machine.execute(at, caller, command, &mut self.scopes)
    }

    /// Applies a client's command and caches the reply.
    fn serve(&mut self, client_id: u64, serial: u64, command: Command) -> Reply {
        if let Some(refusal) = self.machine.refusal(&command) {
            return refusal;
        }
        let scope = self.machine.scope(&command);
        let mut sessions = self.scopes.take(scope);
        if let Verdict::Replay(reply) = sessions.check(client_id, serial) {
            self.scopes.put(scope, sessions);
            return reply;
        }
        let reply = self.apply(command);
        sessions.applied(client_id, serial, serial, reply.clone(), self.index * 10);
        self.scopes.put(scope, sessions);
        reply
    }

    fn count(&mut self, command: Command) -> u64 {
        match self.apply(command) {
            Reply::Count(count) => count,
            reply => panic!("{reply:?}"),
        }
    }

    fn configure(&mut self, number: u64, owners: [GroupId; 4]) -> u64 {
        self.count(Command::Configure(configuration(number, owners)))
    }

    fn give_up(&mut self, shard: ShardId, number: u64) -> u64 {
        self.count(Command::GiveUp { shard, number })
    }

    fn delete(&mut self, shard: ShardId, number: u64) -> u64 {
        self.count(Command::Delete { shard, number })
    }

    fn receive(&mut self, shard: ShardId, number: u64, chunk: &Chunk) -> u64 {
        self.count(Command::Receive { shard, number, piece: chunk.encode() })
    }

    fn chunk(&self, shard: ShardId, number: u64, after: &Cursor, bytes_max: u32) -> Option<Chunk> {
        let command = Command::Piece { shard, number, after: after.clone(), bytes_max };
        match self.machine.query(&command) {
            Reply::Piece(chunk) => chunk.map(|chunk| Chunk::parse(&chunk).expect("our own")),
            reply => panic!("{reply:?}"),
        }
    }

    fn view(&self) -> View {
        self.machine.view()
    }

    fn moving(&self, shard: ShardId) -> Option<Moving> {
        self.view().moving.into_iter().find(|moving| moving.shard == shard)
    }

    fn phase(&self, shard: ShardId) -> Option<Phase> {
        self.moving(shard).map(|moving| moving.phase)
    }

    fn cursor(&self, shard: ShardId) -> Option<Cursor> {
        match self.phase(shard)? {
            Phase::Awaited { cursor, .. } => Some(cursor),
            _ => None,
        }
    }

    fn ask(&self, key: &Bytes) -> Option<GroupId> {
        match self.machine.query(&get(key)) {
            Reply::Error(KvError::WrongGroup { ask, number }) => {
                assert_eq!(number, self.view().number);
                Some(ask)
            }
            _ => None,
        }
    }

    fn value(&self, key: &Bytes) -> Option<Bytes> {
        match self.machine.query(&get(key)) {
            Reply::Redis(Value::Null) => None,
            Reply::Redis(Value::Bulk(value)) => Some(value),
            reply => panic!("{reply:?}"),
        }
    }

    fn bytes(&self) -> Vec<u8> {
        self.machine.snapshot(Section::Whole).flatten().collect()
    }

    /// Returns a shard's encoded client sessions.
    fn sessions(&self, shard: ShardId) -> Vec<u8> {
        let sessions = self.scopes.get(shard.0);
        let images: Vec<(u64, SessionImage<Reply>)> =
            sessions.into_iter().flat_map(|sessions| sessions.after(None)).collect();
        rmp_serde::to_vec(&images).expect("plain data")
    }

    /// Simulates a restart from a snapshot, fed in chunks of `cut` bytes.
    fn restarted(&self, cut: usize) -> Replica {
        let mut restore = Machine::restore();
        for bytes in self.bytes().chunks(cut) {
            restore.feed(bytes).expect("our own bytes");
        }
        let machine = restore.finish().expect("all of them");
        Replica { machine, scopes: self.scopes.clone(), index: self.index }
    }

    /// Fetches a shard from `giver` in chunks of `bytes_max` bytes.
    fn fetch(&mut self, giver: &Replica, shard: ShardId, number: u64, bytes_max: u32) {
        while let Some(cursor) = self.cursor(shard) {
            let chunk = giver.chunk(shard, number, &cursor, bytes_max).expect("it is given up");
            assert_eq!(self.receive(shard, number, &chunk), 1);
        }
    }
}

/// Returns groups A and B after two configurations. In the first, A owns all shards. In the second,
/// B gets shards 2 and 3.
fn pair() -> (Replica, Replica) {
    let (mut a, mut b) = (Replica::new(A), Replica::new(B));
    for group in [&mut a, &mut b] {
        assert_eq!(group.configure(1, [A; 4]), 1);
    }
    for shard in [S0, S1, S2, S3] {
        for n in 0..20 {
            let key = key(shard, &format!(":{n}"));
            let reply = a.serve(n % 7, n + 1, put(&key, vec![n as u8; 10 * n as usize]));
            assert_eq!(reply, Reply::Redis(Value::OK));
        }
    }
    for group in [&mut a, &mut b] {
        assert_eq!(group.configure(2, [A, A, B, B]), 2);
    }
    (a, b)
}

#[test]
fn a_group_that_knows_no_configuration_serves_nothing() {
    let mut group = Replica::new(A);
    let reply = group.apply(put(&"k".into(), "v"));
    assert_eq!(reply, Reply::Error(KvError::WrongGroup { ask: NOBODY, number: 0 }));
    assert_eq!(group.view(), View { group: A, ..View::default() });
    for command in [
        Command::GiveUp { shard: S0, number: 0 },
        Command::Delete { shard: S0, number: 0 },
        Command::Receive { shard: S0, number: 0, piece: Bytes::new() },
    ] {
        assert_eq!(group.count(command), 0);
    }
}

#[test]
fn shard_configurations_are_adopted_one_by_one() {
    let mut group = Replica::new(A);
    assert_eq!(group.configure(2, [A; 4]), 0, "one from the future");
    assert_eq!(group.configure(0, [A; 4]), 0, "an old one");
    assert_eq!(group.configure(1, [NOBODY; 4]), 1);
    let change_count = group.machine.signals().changes;
    assert_eq!(group.configure(3, [A; 4]), 1);
    assert_eq!(group.configure(1, [A; 4]), 1, "the same again, or another by its number");
    assert_eq!(group.machine.signals().changes, change_count, "nothing of it is worth telling");
    assert_eq!(group.view().serving, 0);
    assert_eq!(group.configure(2, [A, B, A, NOBODY]), 2);
    assert_eq!(group.machine.served().collect::<Vec<_>>(), [S0, S2], "what nobody had, at once");
    assert!(group.view().moving.is_empty());
    let other =
        Configuration { splits: 0, number: 3, owners: vec![A; 5], ..Configuration::default() };
    assert_eq!(group.count(Command::Configure(other.into())), 2, "another number of shards");
    let none = Configuration { splits: 0, number: 3, ..Configuration::default() };
    assert_eq!(group.count(Command::Configure(none.into())), 2);
    let many =
        Configuration { splits: 0, number: 1, owners: vec![A; 16_385], ..Configuration::default() };
    assert_eq!(Replica::new(A).count(Command::Configure(many.into())), 0);
}

#[test]
fn source_serves_a_shard_until_handover_and_keeps_it_until_confirmation() {
    let (mut a, mut b) = pair();
    let k = key(S2, ":5");
    assert_eq!((a.view().serving, a.phase(S2)), (4, Some(Phase::Leaving)));
    assert_eq!(
        (a.ask(&k), b.ask(&k)),
        (None, Some(A)),
        "until it is asked for, it is served there"
    );
    assert_eq!(a.apply(put(&k, "later")), Reply::Redis(Value::OK));
    assert!(a.chunk(S2, 2, &Cursor::Start, WHOLE).is_none(), "what is served does not travel");
    assert_eq!(a.delete(S2, 2), 0, "nor is it deleted");

    assert_eq!(a.give_up(S2, 1), 0, "by another configuration");
    assert_eq!(a.give_up(S2, 3), 0);
    assert_eq!(a.give_up(S0, 2), 0, "it stays");
    assert_eq!(b.give_up(S2, 2), 0, "it is not there");
    assert_eq!(a.give_up(S2, 2), 1);
    assert_eq!(a.give_up(S2, 2), 1, "given up, and given up still");
    assert!(a.scopes.get(S2.0).is_none(), "the sessions go with it");
    assert_eq!((a.ask(&k), b.ask(&k)), (Some(B), Some(A)));
    let refused = Reply::Error(KvError::WrongGroup { ask: B, number: 2 });
    assert_eq!(a.apply(put(&k, "too late")), refused);

    let (keys, total) = (20, a.chunk(S2, 2, &Cursor::Start, 1).expect("given up").total);
    assert_eq!(a.phase(S2), Some(Phase::GivenUp(total)));
    assert_eq!(total.keys, keys);
    assert_eq!(a.delete(S2, 1), 0, "by another configuration");
    assert_eq!(a.delete(S3, 2), 0, "it is served");
    b.fetch(&a, S2, 2, WHOLE);
    assert_eq!((b.ask(&k), b.value(&k)), (None, Some("later".into())));
    assert_eq!(a.delete(S2, 2), 1);
    assert_eq!(a.delete(S2, 2), 0, "it is gone");
    assert!(a.chunk(S2, 2, &Cursor::Start, WHOLE).is_none());
    assert_eq!((a.phase(S2), a.ask(&k)), (None, Some(B)));
    assert_eq!(a.machine.store().len(), 60, "nothing is left of it");
    let garbage = a.machine.take_garbage().expect("it is to be freed");
    assert_eq!(garbage.bytes, total.bytes, "as many bytes as a checkpoint without it is shorter");
    assert!(a.machine.take_garbage().is_none());
}

#[test]
fn next_configuration_waits_until_the_current_migration_is_complete() {
    let (mut a, mut b) = pair();
    assert_eq!(b.configure(3, [A, A, B, B]), 2, "B waits for two shards");
    assert_eq!(a.configure(3, [A, A, A, B]), 2, "A still has what would come back");
    assert_eq!(a.give_up(S2, 2), 1);
    assert_eq!(a.configure(3, [A, A, A, B]), 2, "and it still has");
    // A need not wait for an outgoing shard unless the shard returns to A.
    for owners in [[A, A, B, B], [A, A, C, B], [A, A, NOBODY, B]] {
        assert_eq!(a.clone().configure(3, owners), 3, "{owners:?}");
    }
    b.fetch(&a, S2, 2, WHOLE);
    assert_eq!(b.configure(3, [A, A, B, B]), 2, "one is missing");
    assert_eq!(a.give_up(S3, 2), 1);
    b.fetch(&a, S3, 2, WHOLE);
    assert_eq!(b.configure(3, [A, A, A, B]), 3);
    assert_eq!(b.phase(S2), Some(Phase::Leaving), "and back again");
    assert_eq!(a.delete(S2, 2), 1);
    assert_eq!(a.configure(3, [A, A, A, B]), 3, "now it can be awaited");
    assert_eq!(b.give_up(S2, 3), 1);
    a.fetch(&b, S2, 3, 100);
    assert_eq!(a.view().serving, 3);
    assert_eq!(a.delete(S3, 2), 1, "late, but it is that of configuration 2");
    assert!(a.view().moving.is_empty());
}

#[test]
fn groups_that_exchange_shards_do_not_wait_for_each_other() {
    let (mut a, mut b) = (Replica::new(A), Replica::new(B));
    for group in [&mut a, &mut b] {
        group.configure(1, [A, A, B, B]);
        group.configure(2, [B, A, A, B]);
    }
    assert_eq!((a.phase(S0), b.phase(S2)), (Some(Phase::Leaving), Some(Phase::Leaving)));
    // Each group gives up one shard while it waits for another.
    assert_eq!((a.give_up(S0, 2), b.give_up(S2, 2)), (1, 1));
    a.fetch(&b, S2, 2, WHOLE);
    b.fetch(&a, S0, 2, WHOLE);
    assert_eq!((a.delete(S0, 2), b.delete(S2, 2)), (1, 1));
    assert_eq!(a.machine.served().collect::<Vec<_>>(), [S1, S2]);
    assert_eq!(b.machine.served().collect::<Vec<_>>(), [S0, S3]);
}

#[test]
fn unassigned_shard_is_dropped() {
    let (mut a, _) = pair();
    let before = a.machine.store().bytes();
    assert_eq!(a.configure(3, [NOBODY, A, B, B]), 3);
    assert_eq!(a.machine.store().len(), 60);
    assert!(a.scopes.get(S0.0).is_none() && a.scopes.get(S1.0).is_some());
    let garbage = a.machine.take_garbage().expect("to be freed");
    assert_eq!(garbage.bytes, before - a.machine.store().bytes());
    assert_eq!(a.ask(&key(S0, ":5")), Some(NOBODY));
    assert_eq!(a.configure(4, [A, A, B, B]), 4);
    assert_eq!(a.value(&key(S0, ":5")), None, "it begins empty");
}

/// A command for a nonexistent shard must not crash the replicas.
#[test]
fn commands_for_nonexistent_shards_have_no_effect() {
    let (mut a, _) = pair();
    let before = a.bytes();
    for shard in [4, 5, 20, 16_383, 16_384, u16::MAX].map(ShardId) {
        assert_eq!(a.give_up(shard, 2), 0, "{shard}");
        assert_eq!(a.delete(shard, 2), 0, "{shard}");
        assert_eq!(a.count(Command::Receive { shard, number: 2, piece: Bytes::new() }), 0);
        assert!(a.chunk(shard, 2, &Cursor::Start, WHOLE).is_none());
    }
    assert_eq!(a.bytes(), before);
    // An unsharded machine also ignores shard commands.
    let mut whole = Replica { machine: Machine::whole(), ..Replica::new(A) };
    assert_eq!(whole.configure(1, [A; 4]), 0);
    assert_eq!((whole.give_up(S0, 0), whole.delete(S0, 0)), (0, 0));
    assert!(whole.chunk(S0, 0, &Cursor::Start, WHOLE).is_none());
    assert_eq!(whole.apply(put(&"k".into(), "v")), Reply::Redis(Value::OK));
}

#[test]
fn an_operation_on_several_shards_is_refused() {
    let (mut a, _) = pair();
    let delete =
        |keys: [Bytes; 2]| Command::Op(Op::command([Bytes::from("del")].into_iter().chain(keys)));
    let both = delete([key(S0, ":1"), key(S1, ":1")]);
    assert_eq!(a.apply(both), Reply::Error(KvError::CrossShard));
    let both = delete([key(S0, ":1"), key(S0, ":2")]);
    assert_eq!(a.apply(both), Reply::Redis(Value::Integer(2)));
}

#[test]
fn out_of_order_chunk_has_no_effect() {
    let (mut a, mut b) = pair();
    assert_eq!((a.give_up(S2, 2), a.give_up(S3, 2)), (1, 1));
    let first = a.chunk(S2, 2, &Cursor::Start, 300).expect("given up");
    let next = first.next.clone().expect("there is more");
    let second = a.chunk(S2, 2, &next, 300).expect("given up");
    let before = b.bytes();
    let nothing = |b: &mut Replica, chunk: Bytes, shard, number, why: &str| {
        assert_eq!(b.count(Command::Receive { shard, number, piece: chunk }), 0, "{why}");
    };
    for garbage in [&b""[..], b"garbage", &[0xc1; 50], &first.encode()[..20]] {
        nothing(&mut b, Bytes::copy_from_slice(garbage), S2, 2, "garbage");
    }
    nothing(&mut b, second.encode(), S2, 2, "the second before the first");
    nothing(&mut b, first.encode(), S3, 2, "a chunk of another shard");
    nothing(&mut b, first.encode(), S2, 1, "by another configuration");
    nothing(&mut b, first.encode(), S0, 2, "a shard that does not come");
    // Empty chunks differ only in their shard and configuration number.
    let empty = Chunk { sessions: vec![], pairs: vec![], next: None, ..first.clone() };
    let empty = Chunk { total: Load::default(), ..empty };
    nothing(&mut b, empty.encode(), S3, 2, "an empty chunk of another shard");
    nothing(&mut b, Chunk { number: 3, ..empty }.encode(), S2, 2, "of another configuration");
    let pair = &a.chunk(S3, 2, &Cursor::Start, WHOLE).expect("given up").pairs[0];
    let foreign = Chunk { pairs: vec![pair.clone()], ..first.clone() };
    nothing(&mut b, foreign.encode(), S2, 2, "a pair of another shard");
    let still = Chunk { next: Some(Cursor::Start), ..first.clone() };
    nothing(&mut b, still.encode(), S2, 2, "one that leads nowhere");
    assert_eq!(b.bytes(), before);

    assert_eq!(b.receive(S2, 2, &first), 1);
    let after_first = b.bytes();
    assert_eq!(b.receive(S2, 2, &first), 0, "twice");
    let other_total = Chunk { total: Load { keys: 1, bytes: 1 }, ..second.clone() };
    assert_eq!(b.receive(S2, 2, &other_total), 0, "of a shard with other contents");
    assert_eq!(b.bytes(), after_first);
    b.fetch(&a, S2, 2, 300);
    assert_eq!(b.receive(S2, 2, &first), 0, "when all is here");
    assert_eq!(b.receive(S2, 2, &second), 0);
    assert_eq!(b.machine.store().len(), 20);
}

/// If the received data falls short of the sender's total, the receiver discards it and does not
/// confirm the transfer.
#[test]
fn incomplete_shard_is_discarded_and_fetched_again() {
    let (mut a, mut b) = pair();
    assert_eq!(a.give_up(S2, 2), 1);
    let whole = a.chunk(S2, 2, &Cursor::Start, WHOLE).expect("given up");
    let cut = Chunk { pairs: whole.pairs[1..].to_vec(), ..whole.clone() };
    assert_eq!(b.receive(S2, 2, &cut), 0);
    let begins = Phase::Awaited { cursor: Cursor::Start, here: Load::default(), total: None };
    assert_eq!(b.phase(S2), Some(begins), "from the start");
    assert_eq!((b.machine.store().len(), b.view().serving), (0, 0));
    assert!(b.machine.take_garbage().is_some_and(|garbage| garbage.bytes > 0));
    b.fetch(&a, S2, 2, 100);
    assert_eq!(b.machine.store().len(), 20);
}

/// The store and sessions are the same for any chunk size, sending replica and restart, and with
/// duplicate or late chunks.
#[test]
fn shard_content_is_independent_of_its_transfer() {
    let (mut a, b) = pair();
    assert_eq!(a.give_up(S2, 2), 1);
    let lagging = pair().0;
    let givers = [a.clone(), a.restarted(7), a.restarted(100_000)];
    let mut reference = b.clone();
    reference.fetch(&a, S2, 2, WHOLE);
    for seed in 0..200 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut to = b.clone();
        let mut seen: Vec<Chunk> = vec![];
        while let Some(cursor) = to.cursor(S2) {
            assert!(lagging.chunk(S2, 2, &cursor, WHOLE).is_none(), "it has not given it up yet");
            let giver = &givers[rng.random_range(0..givers.len())];
            let bytes_max = rng.random_range(0..600);
            let chunk = giver.chunk(S2, 2, &cursor, bytes_max).expect("it is given up");
            for old in &seen {
                assert_eq!(to.receive(S2, 2, old), 0, "seed {seed}: twice");
            }
            assert_eq!(to.receive(S2, 2, &chunk), 1, "seed {seed}");
            seen.push(chunk);
            if rng.random_ratio(1, 4) {
                to = to.restarted(rng.random_range(1..500));
            }
        }
        assert_eq!(to.machine.store(), reference.machine.store(), "seed {seed}");
        assert_eq!(to.view(), reference.view(), "seed {seed}");
        let sessions = |to: &Replica| to.scopes.get(S2.0).map(|sessions| sessions.len());
        assert_eq!(sessions(&to), Some(7), "seed {seed}");
        assert_eq!(sessions(&reference), Some(7));
    }
}

/// The new owner returns the original reply for an operation that the old owner applied.
#[test]
fn cached_replies_migrate_with_the_shard() {
    let (mut a, mut b) = pair();
    let k = key(S2, "list");
    let append = || Command::Op(Op::command([Bytes::from("append"), k.clone(), "x".into()]));
    assert_eq!(a.serve(77, 5, append()), number(1));
    assert_eq!(a.serve(77, 5, append()), number(1), "again, at the same group");
    let before = a.sessions(S2);
    assert_eq!(a.give_up(S2, 2), 1);
    b.fetch(&a, S2, 2, 64);
    assert_eq!(a.sessions(S2), Replica::new(A).sessions(S2), "they are not here any more");
    assert_ne!(before, a.sessions(S2));
    assert_eq!(b.serve(77, 5, append()), number(1), "again, at the new one");
    assert_eq!(b.serve(77, 6, append()), number(2));
    assert_eq!(b.value(&k), Some("xx".into()));
}

/// Client sessions (KV-4) migrate with the shard.
#[test]
fn client_retry_at_the_new_owner_executes_once() {
    let (mut a, mut b) = pair();
    let counter = key(S2, "counter");
    let once = |serial| {
        let op = Box::new(Op::command([Bytes::from("incr"), counter.clone()]));
        Command::Op(Op::Once { client_id: 99, serial, op })
    };
    assert_eq!((a.apply(once(1)), a.apply(once(2))), (number(1), number(2)));
    assert_eq!(a.give_up(S2, 2), 1);
    assert!(matches!(a.apply(once(2)), Reply::Error(KvError::WrongGroup { ask: B, .. })));
    b.fetch(&a, S2, 2, WHOLE);
    assert_eq!((b.apply(once(2)), b.apply(once(3))), (number(2), number(3)));
}

#[test]
fn long_session_moves_in_chunks_of_one_long_reply() {
    const LONG: usize = 900_000;
    let (mut a, mut b) = pair();
    let set_level = |group: &mut Replica, level| {
        group.machine.on_input(Input::Level(level), &mut Effects::default())
    };
    set_level(&mut a, FeatureLevel::NEWEST);
    set_level(&mut b, FeatureLevel::OLDEST);
    for (client_id, serial) in [0, 3].into_iter().flat_map(|id| (100..130).map(move |it| (id, it)))
    {
        let bytes = if serial % 10 < 2 { LONG } else { 50_000 };
        let caller = Caller { scope: S2.0, client_id, serial, after: 0 };
        a.scopes.note_key(caller, &key(S2, "long"));
        let reply = Reply::Redis(Value::bulk(vec![serial as u8; bytes]));
        a.scopes.get_mut(S2.0).applied(client_id, serial, 100, reply, 0);
    }
    let replies = |group: &Replica| {
        let sessions = group.scopes.get(S2.0).expect("it has the shard");
        Vec::from_iter((0..7).flat_map(|id| (0..140).map(move |serial| sessions.check(id, serial))))
    };
    let wanted = replies(&a);
    assert_eq!(a.give_up(S2, 2), 1);
    let first = a.chunk(S2, 2, &Cursor::Start, WHOLE).expect("it is given up");
    assert_eq!(b.receive(S2, 2, &first), 0, "a member may run the last release");
    set_level(&mut b, FeatureLevel::NEWEST);
    while let Some(cursor) = b.cursor(S2) {
        let chunk = a.chunk(S2, 2, &cursor, 256 * 1024).expect("it is given up");
        assert!(chunk.encode().len() < LONG + 1000, "{} bytes", chunk.encode().len());
        assert_eq!(b.receive(S2, 2, &chunk), 1);
        b = b.restarted(1 << 20);
        set_level(&mut b, FeatureLevel::NEWEST);
    }
    assert!(replies(&b) == wanted);
}

/// In every phase, a replica restored from its snapshot behaves like one that never stopped.
#[test]
fn snapshot_of_every_migration_phase_restores_exactly() {
    let (a, b) = pair();
    // The migration steps, each applied to the two groups.
    type Step = fn(&mut Replica, &mut Replica);
    let steps: [Step; 9] = [
        |_, _| {},
        |a, _| assert_eq!(a.give_up(S2, 2), 1),
        |a, b| {
            let chunk = a.chunk(S2, 2, &Cursor::Start, 40).expect("given up");
            assert!(matches!(chunk.next, Some(Cursor::Client(_))), "amid the sessions");
            assert_eq!(b.receive(S2, 2, &chunk), 1);
        },
        |a, b| {
            let chunk = a.chunk(S2, 2, &b.cursor(S2).expect("awaited"), 500).expect("given up");
            assert!(matches!(chunk.next, Some(Cursor::Key(_))), "amid the pairs");
            assert_eq!(b.receive(S2, 2, &chunk), 1);
        },
        |a, b| b.fetch(a, S2, 2, 500),
        |a, _| assert_eq!(a.delete(S2, 2), 1),
        |a, b| {
            assert_eq!(a.give_up(S3, 2), 1);
            b.fetch(a, S3, 2, WHOLE);
        },
        |a, b| {
            assert_eq!(a.delete(S3, 2), 1);
            assert_eq!(
                (a.configure(3, [A, NOBODY, A, B]), b.configure(3, [A, NOBODY, A, B])),
                (3, 3)
            );
        },
        |a, b| {
            assert_eq!(b.give_up(S2, 3), 1);
            a.fetch(b, S2, 3, 100);
        },
    ];
    let (mut one, mut other) = ((a.clone(), b.clone()), (a, b));
    for (n, step) in steps.into_iter().enumerate() {
        step(&mut one.0, &mut one.1);
        other = (other.0.restarted(13), other.1.restarted(1000));
        step(&mut other.0, &mut other.1);
        assert_eq!(one.0.bytes(), other.0.bytes(), "A after step {n}");
        assert_eq!(one.1.bytes(), other.1.bytes(), "B after step {n}");
        for group in [&one.0, &one.1] {
            let again = group.restarted(1);
            assert_eq!(again.bytes(), group.bytes(), "step {n}");
            assert_eq!(again.view(), group.view(), "step {n}");
            assert_eq!(
                again.machine.signals().changes,
                group.machine.signals().changes,
                "step {n}"
            );
        }
    }
    assert_eq!(one.0.machine.served().collect::<Vec<_>>(), [S0, S2]);
    assert_eq!(one.1.machine.served().collect::<Vec<_>>(), [S3]);
}

#[test]
fn truncated_or_malformed_snapshots_are_rejected() {
    let bytes = pair().0.bytes();
    for len in [0, 3, 4, 100, bytes.len() - 1] {
        let mut restore = Machine::restore();
        let fed = restore.feed(&bytes[..len]);
        assert!(fed.and_then(|()| restore.finish().map(drop)).is_err(), "{len} bytes");
    }
    let mut table = bytes.clone();
    table[4..8].fill(0xc1);
    let mut restore = Machine::restore();
    assert!(restore.feed(&table).is_err(), "a table that cannot be read");
}

#[test]
fn corrupt_chunks_never_crash_a_replica() {
    let (mut a, b) = pair();
    assert_eq!(a.give_up(S2, 2), 1);
    let bytes = a.chunk(S2, 2, &Cursor::Start, 400).expect("given up").encode();
    let mut refused = 0;
    for seed in 0..sized(400, 2000) {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut damaged = bytes.to_vec();
        for _ in 0..rng.random_range(1..4) {
            let at = rng.random_range(0..damaged.len());
            damaged[at] = rng.random();
        }
        damaged.truncate(rng.random_range(1..=damaged.len() * 4).min(damaged.len()));
        refused += usize::from(Chunk::parse(&damaged).is_err());
        // Checksums keep corrupt chunks out of the log. Even so, they must not crash a replica.
        let mut to = b.clone();
        to.apply(Command::Receive { shard: S2, number: 2, piece: damaged.into() });
        assert_eq!(to.restarted(1000).bytes(), to.bytes(), "seed {seed}");
    }
    assert!(refused > sized(100, 500), "{refused}");
}

/// A cluster-wide change is sent once per shard, but applied only once.
#[test]
fn functions_users_and_limits_are_transferred_with_the_first_shard() {
    let (mut a, mut b) = pair();
    let call = |shard: ShardId, unix_us: u64, words: &[&str]| {
        let slots = shard.slots(4);
        Command::Op(Op::Redis(RedisCall {
            args: words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect(),
            unix_us,
            slots: vec![(*slots.start(), *slots.end())],
            ..RedisCall::default()
        }))
    };
    let library = "#!lua name=l\nredis.register_function('f', function() return 7 end)";
    for shard in [S0, S1] {
        let limit = call(shard, 1, &["config", "set", "maxmemory", "1gb"]);
        assert_eq!(a.apply(limit), Reply::Redis(Value::OK));
        let load = call(shard, 2, &["function", "load", library]);
        assert_eq!(a.apply(load), Reply::Redis(Value::bulk("l")));
        let user =
            call(shard, 6, &["acl", "setuser", "al", "on", ">p", "~a*", "+@read", "(~b +get)"]);
        assert_eq!(a.apply(user), Reply::Redis(Value::OK));
        let remove = call(shard, 8, &["acl", "deluser", "nobody"]);
        assert_eq!(a.apply(remove), Reply::Redis(Value::Integer(0)));
    }
    let other = library.replace("name=l", "name=m").replace("'f'", "'g'");
    let other = call(S0, 2, &["function", "load", &other]);
    assert_eq!(a.apply(other), Reply::Redis(Value::bulk("m")), "in the same microsecond");
    let many =
        "#!lua name=n\nfor i = 1, 90000 do redis.register_function('n' .. i, function() end) end";
    let many = call(S0, 5, &["function", "load", many]);
    assert!(matches!(a.apply(many), Reply::Redis(Value::Error(_))), "they do not fit into a chunk");
    let again = call(S0, 3, &["function", "load", library]);
    assert!(matches!(a.apply(again), Reply::Redis(Value::Error(_))), "another request");
    a = a.restarted(100);
    for shard in [S2, S3] {
        assert_eq!(a.give_up(shard, 2), 1);
        b.fetch(&a, shard, 2, 100);
        b = b.restarted(1000);
        let call = call(shard, 4, &["fcall", "f", "0"]);
        assert_eq!(b.apply(call), Reply::Redis(Value::Integer(7)));
    }
    let users =
        |group: &Replica| group.machine.figures().into_iter().find(|(name, _)| *name == "users");
    assert!(users(&a).is_some_and(|(_, print)| print > 0));
    assert_eq!(users(&a), users(&b));
    assert!(b.machine.figures().contains(&("maxmemory", 1 << 30)));
}

/// A collection larger than a chunk arrives in parts, from any replica and across restarts.
#[test]
fn large_collections_migrate_in_parts() {
    let (mut a, mut b) = (Replica::new(A), Replica::new(B));
    for group in [&mut a, &mut b] {
        group.machine.on_feature_level(quorate_protocol::FeatureLevel::NEWEST);
        assert_eq!(group.configure(1, [A; 4]), 1);
    }
    let names =
        [key(S2, ":hash"), key(S2, ":list"), key(S2, ":set"), key(S2, ":sorted"), key(S2, ":few")];
    let mut ask = |words: &[&[u8]]| {
        let args = words.iter().map(|word| Bytes::copy_from_slice(word)).collect();
        let reply = a.apply(Command::Op(Op::Redis(RedisCall { args, ..RedisCall::default() })));
        assert!(matches!(reply, Reply::Redis(Value::Integer(_))), "{reply:?}");
    };
    for number in 0..400_u32 {
        let (text, value) = (number.to_string(), vec![b'v'; number as usize % 90]);
        ask(&[b"hset", &names[0], text.as_bytes(), &value]);
        ask(&[b"rpush", &names[1], &value]);
        ask(&[b"sadd", &names[2], text.as_bytes()]);
        ask(&[b"zadd", &names[3], text.as_bytes(), &text.repeat(3).into_bytes()]);
    }
    ask(&[b"sadd", &names[4], b"1", b"x", b"2"]);
    for group in [&mut a, &mut b] {
        assert_eq!(group.configure(2, [A, A, B, B]), 2);
    }
    assert_eq!(a.give_up(S2, 2), 1);
    let mut reference = b.clone();
    reference.fetch(&a, S2, 2, WHOLE);
    assert_eq!(reference.machine.store().len(), 5);
    let givers = [a.clone(), a.restarted(1000)];
    for seed in 0..40 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let (mut to, mut chunks) = (b.clone(), 0);
        while let Some(cursor) = to.cursor(S2) {
            let giver = &givers[rng.random_range(0..givers.len())];
            let chunk =
                giver.chunk(S2, 2, &cursor, rng.random_range(0..9000)).expect("it is given up");
            assert_eq!(to.receive(S2, 2, &chunk), 1, "seed {seed}");
            assert_eq!(to.receive(S2, 2, &chunk), 0, "seed {seed}: twice");
            chunks += 1;
            if rng.random_ratio(1, 4) {
                to = to.restarted(rng.random_range(1..5000));
            }
        }
        assert!(chunks > 5, "{chunks} chunks");
        assert!(to.machine.store() == reference.machine.store(), "seed {seed}");
    }
}

/// Expired keys stay until the transfer ends, because later parts of a collection need its first
/// part.
#[test]
fn collection_that_expires_in_transit_does_not_stall_its_shard() {
    let (mut a, mut b) = (Replica::new(A), Replica::new(B));
    for group in [&mut a, &mut b] {
        group.machine.on_feature_level(quorate_protocol::FeatureLevel::NEWEST);
        assert_eq!(group.configure(1, [A; 4]), 1);
    }
    let (list, hash) = (key(S2, ":list"), key(S2, ":hash"));
    let mut ask = |words: &[&[u8]]| {
        let args = words.iter().map(|word| Bytes::copy_from_slice(word)).collect();
        a.apply(Command::Op(Op::Redis(RedisCall { args, ..RedisCall::default() })))
    };
    for number in 0..100_u32 {
        ask(&[b"rpush", &list, &[b'v'; 50]]);
        ask(&[b"hset", &hash, number.to_string().as_bytes(), &[b'v'; 50]]);
    }
    let fields: Vec<String> = (1..100).map(|number| number.to_string()).collect();
    let fields = fields.iter().map(|field| field.as_bytes());
    let expire: [&[u8]; 5] = [b"hpexpire", &hash, b"50", b"FIELDS", b"99"];
    ask(&expire.into_iter().chain(fields).collect::<Vec<_>>());
    ask(&[b"pexpire", &list, b"40"]);
    for group in [&mut a, &mut b] {
        assert_eq!(group.configure(2, [A, A, B, B]), 2);
    }
    assert_eq!(a.give_up(S2, 2), 1);
    let mut chunks = 0;
    while let Some(cursor) = b.cursor(S2) {
        let chunk = a.chunk(S2, 2, &cursor, 500).expect("it is given up");
        // As the rsm does before each entry.
        b.machine.on_time(At { index: Index(b.index + 1), time_ms: (b.index + 1) * 10 });
        assert_eq!(b.receive(S2, 2, &chunk), 1, "chunk {chunks}");
        if chunks == 3 {
            b = b.restarted(1000);
        }
        chunks += 1;
    }
    assert!(chunks > 20, "{chunks} chunks");
    b.machine.on_time(At { index: Index(b.index + 1), time_ms: (b.index + 10) * 10 });
    assert_eq!((b.machine.store().len(), b.machine.signals().due), (1, None), "one field stays");
}

/// A new group is briefly at the first feature level, which has no collections.
#[test]
fn newly_formed_group_transfers_collections_at_feature_level_1() {
    let (mut a, mut b, mut c) = (Replica::new(A), Replica::new(B), Replica::new(C));
    a.machine.on_feature_level(quorate_protocol::FeatureLevel::NEWEST);
    for group in [&mut a, &mut b, &mut c] {
        assert_eq!(group.configure(1, [A; 4]), 1);
    }
    let args = vec![Bytes::from_static(b"rpush"), key(S2, ":list"), "1".into(), "2".into()];
    let push = Op::Redis(RedisCall { args, ..RedisCall::default() });
    assert_eq!(a.apply(Command::Op(push)), Reply::Redis(Value::Integer(2)));
    let former = a.machine.store().clone();
    for group in [&mut a, &mut b, &mut c] {
        assert_eq!(group.configure(2, [A, A, B, A]), 2);
    }
    assert_eq!(a.give_up(S2, 2), 1);
    b.fetch(&a, S2, 2, WHOLE);
    for group in [&mut b, &mut c] {
        assert_eq!(group.configure(3, [A, A, C, A]), 3);
    }
    assert_eq!(b.give_up(S2, 3), 1);
    c.fetch(&b, S2, 3, WHOLE);
    assert!(*c.machine.store() == former);
}

#[test]
fn absolute_deadline_migrates_to_a_group_with_the_feature_level() {
    let newest = quorate_protocol::FeatureLevel::NEWEST;
    let (mut a, mut b) = pair();
    a.machine.on_feature_level(newest);
    let (key, end) = (key(S2, "day"), 1_800_000_000_000);
    let set = ["set".into(), key.clone(), "v".into(), "pxat".into(), end.to_string().into()];
    assert_eq!(a.apply(Op::command(set).into()), Reply::Redis(Value::OK));
    assert_eq!(a.give_up(S2, 2), 1);
    let chunk = a.chunk(S2, 2, &Cursor::Start, WHOLE).unwrap();
    assert_eq!(b.receive(S2, 2, &chunk), 0, "an older replica could not read it");
    b.machine.on_feature_level(newest);
    b.fetch(&a, S2, 2, 100);
    assert_eq!(b.machine.query(&Op::command(["pexpiretime".into(), key]).into()), number(end));
}
