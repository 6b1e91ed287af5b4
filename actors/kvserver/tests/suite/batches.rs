//! Tests the batches of a sequencer: their replies, their cost and their limits.

use quorate_kvserver::{
    Division, HashSlot, JoinError, KvError, Machine, Op, Reply, Value, anchor, divide,
};
use quorate_protocol::{GroupId, families::Families};
use quorate_rsm::{Request, machine::Policy};
use quorate_shardmaster::ShardId;
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

use crate::loans::{Store, atomic, key, op};

/// Makes a transaction for the group of shard `sequencer`. Its last command names so many keys that it does not borrow them.
pub(crate) fn anchored(mut ops: Vec<Op>, sequencer: usize, id: u64) -> Op {
    let own = key(sequencer, "none");
    ops.push(op(&format!("exists{}", format!(" {own}").repeat(17))));
    Op::Atomic { conditions: vec![anchor(HashSlot::name(own.as_bytes()), id)], ops }
}

/// Divides an anchored transaction as a clerk would. One whose routes are stale mixes the keys of several groups.
fn divided(transaction: &Op, is_stale: bool) -> (Op, Division) {
    let Op::Atomic { conditions, .. } = transaction else { panic!("{transaction:?}") };
    let group = |slot| GroupId(1 + u32::from(ShardId::of_slot(slot, 3 - u16::from(is_stale)).0));
    divide((transaction, conditions[0].clone()), &Families::default(), group)
}

/// Gives transactions to group 1, the first as client 10. All but that one share a batch. Every third has stale routes.
fn begin_all(store: &mut Store, transactions: &[&[&str]]) -> Vec<Division> {
    let begin = |(client, lines): (u64, &&[&str])| {
        let ops = lines.iter().map(|line| op(line)).collect();
        store.serial += 1;
        let (transaction, division) = divided(&anchored(ops, 0, store.serial), client % 3 == 0);
        let reply = store.groups.apply(1, (client, store.serial, 0), transaction.into());
        if reply != Reply::Deferred {
            store.groups.completed.insert((client, store.serial), reply);
        }
        division
    };
    (10..).zip(transactions).map(begin).collect()
}

/// Runs transactions side by side, and returns their replies.
fn run_all(store: &mut Store, transactions: &[&[&str]]) -> Vec<Reply> {
    let divisions = begin_all(store, transactions);
    store.groups.deliver_all();
    assert!(store.groups.groups.iter().all(|group| group.is_at_rest()));
    let own = |(reply, division): (Reply, Division)| match reply {
        Reply::Each(replies) => {
            let mut replies = division.join(replies).unwrap();
            replies.pop();
            Reply::Each(replies)
        }
        error => error,
    };
    std::mem::take(&mut store.groups.completed).into_values().zip(divisions).map(own).collect()
}

fn random_line(rng: &mut ChaCha8Rng) -> String {
    let lines = [
        "mset # 1 # 2 # x",
        "mget # # # #",
        "del # # #",
        "unlink # #",
        "exists # # #",
        "touch # #",
        "incr #",
        "append # 7",
        "getdel #",
        "rpush # a b",
        "lrange # 0 -1",
        "set # 5 px 50",
        "pttl #",
    ];
    let line = lines.choose(rng).unwrap();
    let word = |word: &str| match word {
        "#" => format!("{}:{}", ["a", "b", "c"].choose(rng).unwrap(), rng.random_range(0..3)),
        word => word.into(),
    };
    Vec::from_iter(line.split(' ').map(word)).join(" ")
}

#[test]
fn batches_give_the_replies_of_transactions_that_run_one_by_one() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let (mut batched, mut serial) = (Store::new(), Store::new());
    for _ in 0..100 {
        let lines = Vec::from_iter((0..24).map(|_| random_line(&mut rng)));
        let lines = Vec::from_iter(lines.iter().map(String::as_str));
        let transactions = Vec::from_iter(lines.chunks(rng.random_range(1..5)));
        let expected = Vec::from_iter(transactions.iter().map(|lines| serial.run(atomic(lines))));
        assert_eq!(run_all(&mut batched, &transactions), expected, "{transactions:?}");
        [&mut batched, &mut serial].into_iter().for_each(|store| store.pass(20));
    }
}

#[test]
fn transactions_on_a_hot_key_share_their_messages() {
    let messages = |count| {
        let mut store = Store::new();
        begin_all(&mut store, &vec![&["incr b:total", "incr c:total"][..]; count]);
        let messages = std::iter::from_fn(|| store.groups.deliver().then_some(())).count();
        assert_eq!(store.ask("get c:total"), Value::bulk(count.to_string()));
        messages
    };
    // A batch has at most 4,096 keys, and each transaction here names 19.
    assert_eq!([2, 200, 1000].map(messages), [12, 12, 28]);
}

#[test]
fn batch_copies_no_value() {
    let mut store = Store::new();
    store.fill("b:queue", 2);
    store.fill("c:queue", 2);
    let before = store.groups.bytes;
    let replies = run_all(&mut store, &[&["rpush b:queue x", "llen c:queue"][..]; 2]);
    let lengths =
        |first| Reply::Each([first, 128].map(|it| Reply::Redis(Value::Integer(it))).into());
    assert_eq!(replies, [129, 130].map(lengths));
    assert!(store.groups.bytes - before < 4096, "{} bytes", store.groups.bytes - before);
}

#[test]
fn transaction_with_too_long_a_reply_is_refused_alone_and_without_effect() {
    let mut store = Store::new();
    store.ask("setrange b:large 16000000 x");
    let (short, long) = (["incr c:count"], [vec!["get b:large"; 5], vec!["incr c:count"]].concat());
    let replies = run_all(&mut store, &[&short, &long, &short]);
    assert_eq!(replies[1], Reply::Error(KvError::TooMuchToBorrow));
    assert_eq!(store.ask("get c:count"), Value::bulk("2"));
}

#[test]
fn full_group_refuses_whole_transactions_that_may_grow() {
    let mut store = Store::new();
    store.fill("b:large", 2);
    store.ask("config set maxmemory 1000000");
    let transactions: [&[&str]; 3] =
        [&["set c:new 1", "set b:new 1"], &["exists c:new b:new"], &["del c:new b:large"]];
    let count = |count| Reply::Each(vec![Reply::Redis(Value::Integer(count))]);
    assert_eq!(
        run_all(&mut store, &transactions),
        [Reply::Error(KvError::OutOfMemory), count(0), count(1)]
    );
}

#[test]
fn read_waits_for_the_part_of_a_committed_transaction() {
    let mut store = Store::new();
    begin_all(&mut store, &[&["set a:key 1", "set b:key 1"]]);
    assert!((0..2).all(|_| store.groups.deliver()));
    assert_eq!(store.begin(2, op("get a:key")), Reply::Redis(Value::bulk("1")));
    assert_eq!(store.begin(3, op("get b:key")), Reply::Deferred);
    assert_eq!(store.begin(4, op("get b:other")), Reply::Redis(Value::Null));
    store.groups.deliver_all();
    assert_eq!(store.groups.completed[&(3, 1)], Reply::Redis(Value::bulk("1")));
}

#[test]
fn reports_stay_short_however_much_a_crowd_reads() {
    for (bytes, reads, clients) in [(900, 200, 50), (300_000, 3, 20)] {
        let mut store = Store::new();
        store.ask(&format!("set b:key {}", "x".repeat(bytes)));
        begin_all(&mut store, &vec![&vec!["get b:key"; reads][..]; clients]);
        while let Some((_, message)) = store.groups.in_flight.front() {
            assert!(Machine::weight(message) < 1100 << 10, "{}", Machine::weight(message));
            store.groups.deliver();
        }
        let is_done = |reply: &&Reply| matches!(reply, Reply::Each(_));
        assert_eq!(store.groups.completed.values().filter(is_done).count(), clients);
    }
}

#[test]
fn retry_of_a_write_gets_its_stored_reply_and_a_read_runs_again() {
    for (line, is_stored) in [("incr b:key", true), ("get b:key", false)] {
        let mut store = Store::new();
        let transaction = anchored(vec![op(line)], 0, 1);
        let first = store.groups.run(1, (10, 1, 0), transaction.clone().into());
        let expected = if is_stored { first } else { Reply::Deferred };
        assert_eq!(store.groups.apply(1, (10, 1, 0), transaction.into()), expected, "{line}");
    }
}

/// The copies come in batches and as loans, with any number of messages between them. Another client overwrites the first one.
#[test]
fn command_with_a_session_runs_once_in_batches_and_loans() {
    let cases =
        [("append b:key 1", Value::Integer(1)), ("mset b:key 1 c:key 1 a:key 1", Value::OK)];
    for ((line, reply), kinds) in cases.iter().flat_map(|it| (0..4).map(move |at| (it, at))) {
        for (gap, is_stale) in (0..16).flat_map(|gap| [(gap, false), (gap, true)]) {
            let mut store = Store::new();
            let once = Op::Once { client_id: 99, serial: 1, op: op(line).into() };
            let copy = |client: u64| match kinds >> (client - 10) & 1 {
                0 => once.clone(),
                _ => {
                    let mark = op("append c:runs x");
                    divided(&anchored(vec![once.clone(), mark], 0, client), is_stale).0
                }
            };
            let mut replies = vec![store.begin(10, copy(10))];
            (0..gap).for_each(|_| _ = store.groups.deliver());
            replies.push(store.begin(11, copy(11)));
            store.groups.deliver_all();
            replies.extend(std::mem::take(&mut store.groups.completed).into_values());
            let case = format!("{line}, {kinds}, {gap}: {replies:?}");
            let batches = replies.iter().filter(|it| matches!(it, Reply::Each(_))).count();
            assert_eq!(store.ask("strlen c:runs"), Value::count(batches as u64), "{case}");
            assert!(batches <= 1, "{case}");
            // A refused copy comes again by itself.
            assert_eq!(store.run(once.clone()), Reply::Redis(reply.clone()), "{case}");
            assert_eq!(store.ask("getset b:key 2"), Value::bulk("1"), "{case}");
            let late = divided(&anchored(vec![once], 0, 12), is_stale).0;
            assert_eq!(store.run(late), Reply::Error(KvError::Unavailable), "{case}");
            assert_eq!(store.ask("get b:key"), Value::bulk("2"), "{case}");
        }
    }
}

#[test]
fn replies_that_cannot_be_read_are_not_taken_for_a_refusal() {
    let (_, division) = divided(&anchored(vec![op("set a:key 1")], 0, 1), false);
    for piece in [&b"\xc1"[..], b"\x90"] {
        let replies = vec![Reply::Piece(Some(piece.into()))];
        assert_eq!(division.join(replies), Err(JoinError::Unreadable));
    }
}

#[test]
fn reply_is_foreseen_once_all_groups_have_run_their_shares() {
    let mut store = Store::new();
    begin_all(&mut store, &[&["incr b:key", "incr c:key"]]);
    // The reservations, their reports, and the shares.
    assert!((0..6).all(|_| store.groups.deliver()));
    let reports = Vec::from_iter(store.groups.in_flight.iter().map(|(_, it)| it.clone()));
    let machine = store.groups.groups[0].machine.clone();
    let foresee = |chosen: [usize; 2]| {
        let foreseen = Machine::foresee(&machine, chosen.iter().map(|at| &reports[*at]));
        Vec::from_iter(foreseen.into_iter().map(|(caller, reply)| (caller.client_id, reply)))
    };
    assert!(store.groups.completed.is_empty());
    store.groups.deliver_all();
    assert_eq!([foresee([0, 0]), foresee([1, 1])], [[], []]);
    assert_eq!(foresee([0, 1]), [(10, store.groups.completed[&(10, 1)].clone())]);
}

#[test]
fn report_enters_the_log_without_the_replies_that_its_entry_acknowledges() {
    let mut store = Store::new();
    let long = "v".repeat(500);
    store.ask(&format!("set b:key {long}"));
    let first = store.serial + 1;
    // The first three batches have clients 10, 11 and 12, and 13.
    let mut divisions = begin_all(&mut store, &[&["get b:key", "incr a:key"][..]; 3]);
    assert!((0..3).all(|_| store.groups.deliver()));
    let (next, _) = divided(&anchored(vec![op("incr b:count")], 0, 99), false);
    store.groups.apply(1, (13, 99, 0), next.into());
    assert!((0..2).all(|_| store.groups.deliver()));
    let (_, report) = store.groups.in_flight.pop_front().expect("the group has reported");
    let request = |client_id, acked_below, command| Request {
        client_id,
        serial: 100,
        acked_below,
        after: 0,
        command,
    };
    let mut batch = [
        request(11, first + 2, op("get a:key").into()),
        request(12, first + 2, op("get a:key").into()),
        request(0, 100, report),
    ];
    let before = quorate_protocol::encode(&batch[2].command).len();
    Machine::omit_acknowledged(&store.groups.groups[0].machine, &mut batch);
    let [.., Request { command: report, .. }] = batch;
    assert!((500..550).contains(&(before - quorate_protocol::encode(&report).len())));
    store.groups.run(1, (0, 0, 0), report);
    let Reply::Each(kept) = store.groups.completed[&(12, first + 2)].clone() else { panic!() };
    let kept = divisions.remove(2).join(kept).expect("its client may still ask");
    assert_eq!(kept[0], Reply::Redis(Value::bulk(long)));
    assert_eq!([store.ask("get a:key"), store.ask("get b:count")], ["3", "1"].map(Value::bulk));
}

#[test]
fn store_without_a_sequencer_runs_no_share() {
    let (transaction, division) = divided(&anchored(vec![op("set a:key 1")], 0, 1), false);
    let mut store = quorate_kvserver::Store::new();
    let Reply::Each(replies) = store.apply(&transaction) else { panic!("it is a transaction") };
    assert_eq!((division.join(replies), store.len()), (Err(JoinError::NoSequencer), 0));
}

#[test]
fn full_disk_takes_only_shares_that_add_no_data() {
    let frees_room = |line| {
        let (transaction, _) = divided(&anchored(vec![op(line)], 0, 1), false);
        Machine::frees_room(&transaction.into())
    };
    assert_eq!(["set b:key 1", "del b:key"].map(frees_room), [false, true]);
}
