//! A group with values on disk bounds the replies that its replicas build and keep.

use quorate_kvserver::{KvError, Op, Reply, Value};
use quorate_protocol::FeatureLevel;

use crate::loans::{Store, atomic, on_disk, op};

/// Makes a value of 10 MB.
const FILL: &str = "setrange a:big 9999999 x";
const READS: [&str; 7] = ["get a:big"; 7];

fn is_refused(reply: &Reply) -> bool {
    matches!(reply, Reply::Redis(Value::Error(text)) if text.starts_with(b"ERR not executed"))
}

#[test]
fn transaction_with_too_long_replies_has_no_effect() {
    let mut store = on_disk(None);
    store.ask(FILL);
    store.ask("rpush a:jobs one");
    // The second one spans groups.
    for write in ["incr a:count", "incr b:count"] {
        let lines = [&["lpop a:jobs", write], &READS[..], &["del a:big"]].concat();
        assert!(is_refused(&store.run(atomic(&lines))));
        assert_eq!(
            [write, "llen a:jobs", "exists a:big"].map(|line| store.ask(line)),
            [1; 3].map(Value::Integer)
        );
    }
    assert!(store.run(atomic(&READS[1..])).weight() > 60_000_000);
    assert!(store.run(Op::bundle(READS.map(op).into())) == Reply::Error(KvError::TooMuchToBorrow));
}

#[test]
fn refused_transaction_leaves_users_settings_and_flushed_keys() {
    let mut store = quorate_kvserver::Store::new();
    store.set_level(FeatureLevel::NEWEST);
    store.set_on_disk(true);
    store.apply(&op("set kept 1"));
    let state = |store: &quorate_kvserver::Store| {
        (store.get(b"kept"), store.len(), store.users().clone(), store.limit())
    };
    for write in ["acl setuser ann on", "config set maxmemory 1000000000", "swapdb 0 1", "flushall"]
    {
        let before = state(&store);
        assert!(is_refused(&store.apply(&atomic(&[&[write, FILL], &READS[..]].concat()))));
        assert!(state(&store) == before, "{write}");
        assert_eq!(store.apply(&op(write)), Reply::Redis(Value::OK));
        assert!(state(&store) != before, "{write}");
    }
}

#[test]
fn transaction_with_too_many_elements_is_refused() {
    let mut store = on_disk(None);
    store.ask(&format!("rpush a:list{}", " x".repeat(10_000)));
    let is_refused = |reads| is_refused(&store.run(atomic(&vec!["lrange a:list 0 -1"; reads])));
    assert_eq!([104, 105].map(is_refused), [false, true]);
}

#[test]
fn transaction_on_values_in_memory_has_no_such_limit() {
    let mut store = Store::new();
    store.ask(FILL);
    assert!(store.run(atomic(&READS)).weight() > 70_000_000);
}

#[test]
fn idle_clients_lose_their_oldest_huge_replies_and_nothing_runs_twice() {
    let mut store = on_disk(None);
    store.ask(FILL);
    let transaction = atomic(&["incr a:count", "get a:big", "get a:big"]);
    let mut is_kept = |client| {
        store.groups.run(1, (client, 1, 0), transaction.clone().into())
            != Reply::Error(KvError::AnswerNotKept)
    };
    let clients = [11, 12, 13, 14, 15];
    assert_eq!(clients.map(&mut is_kept), [true; 5]);
    assert_eq!(clients.map(&mut is_kept), [false, false, true, true, true]);
    assert_eq!(store.ask("get a:count"), Value::bulk("5"));
}

#[test]
fn command_with_too_many_elements_is_refused_only_with_values_on_disk() {
    let is_refused = |(mut store, count): (Store, u32)| {
        store.ask("hset a:hash field value");
        let reply = store.ask(&format!("hrandfield a:hash -{count} withvalues"));
        reply == Value::error("ERR the reply exceeds 2097152 elements: ask for fewer")
    };
    let most = 1 << 20;
    let cases = [(on_disk(None), most), (on_disk(None), most + 1), (Store::new(), most + 1)];
    assert_eq!(cases.map(is_refused), [false, true, false]);
}

#[test]
fn small_node_lends_no_replies_or_small_values_beyond_its_limit() {
    for (count, bytes) in [(4, 1 << 20), (400, 10_000)] {
        let mut store = on_disk(Some(3 << 20));
        let mut lines = vec!["incr a:count".to_string()];
        for key in (0..count).flat_map(|n| [format!("b:{n}"), format!("c:{n}")]) {
            store.ask(&format!("setrange {key} {bytes} x"));
            lines.push(format!("get {key}"));
        }
        let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
        assert!(store.run(atomic(&lines)) == Reply::Error(KvError::TooMuchToBorrow));
        assert!(store.groups.bytes < 1 << 20, "{} bytes have moved", store.groups.bytes);
        assert!(store.run(atomic(&lines[..3])).weight() > 2 * bytes);
        assert_eq!(store.ask("get a:count"), Value::bulk("1"));
    }
}
