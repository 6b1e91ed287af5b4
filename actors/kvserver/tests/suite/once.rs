//! Tests retries by clients that manage their own session.

use bytes::Bytes;
use quorate_kvserver::{
    KEPT_ANSWER_BYTES_MAX, KvError, Machine, Op, Reply, Value, client_id,
    commands::errors::NOT_AN_INTEGER,
};
use quorate_protocol::{FeatureLevel, log::Index};
use quorate_rsm::{At, Caller, EXPIRY_MS, Scopes};

struct Group {
    machine: Machine,
    scopes: Scopes<Reply>,
    time_ms: u64,
}

impl Group {
    fn new() -> Group {
        let mut machine = Machine::whole();
        machine.on_feature_level(FeatureLevel::NEWEST);
        Group { machine, scopes: Scopes::default(), time_ms: 0 }
    }

    fn once(&mut self, client_id: u64, serial: u64, op: Op) -> Reply {
        let at = At { index: Index(1), time_ms: self.time_ms };
        let op = Op::Once { client_id, serial, op: Box::new(op) };
        let command = op.into();
        let caller = Caller { scope: self.machine.scope(&command), ..Caller::default() };
        self.machine.execute(at, caller, command, &mut self.scopes)
    }
}

fn add(delta: i64) -> Op {
    Op::command(["incrby", "n", &delta.to_string()].map(|arg| arg.to_string()))
}

fn sum(sum: i64) -> Reply {
    Reply::Redis(Value::Integer(sum))
}

#[test]
fn retried_serial_executes_once_and_gets_the_same_reply() {
    let mut group = Group::new();
    for _ in 0..3 {
        assert_eq!(group.once(7, 1, add(1)), sum(1));
    }
    assert_eq!(group.once(8, 1, add(1)), sum(2), "another client");
    assert_eq!(group.once(7, 2, add(1)), sum(3));
    assert_eq!(group.once(7, 1, add(1)), Reply::Error(KvError::AnswerNotKept), "it has gone on");
    assert_eq!(group.once(7, 3, add(0)), sum(3));
}

#[test]
fn serial_older_than_the_latest_is_never_executed() {
    let mut group = Group::new();
    assert_eq!(group.once(7, 9, add(1)), sum(1));
    assert_eq!(group.once(7, 8, add(1)), Reply::Error(KvError::AnswerNotKept));
    assert_eq!(group.once(7, 10, add(0)), sum(1));
}

#[test]
fn extreme_serials_are_handled_safely() {
    let (mut group, highest) = (Group::new(), i64::MAX.unsigned_abs());
    for serial in [0, 1, highest - 1, highest, highest] {
        group.once(7, serial, add(1));
    }
    assert_eq!(group.once(7, highest, add(1)), sum(4));
    assert_eq!(group.once(7, 0, add(1)), Reply::Error(KvError::AnswerNotKept));
}

/// Stores a value, and takes it in a session.
fn take(group: &mut Group, (client_id, serial): (u64, u64), value: &Bytes) -> Reply {
    let set = Op::command(["set".into(), "long".into(), value.clone()]);
    group.machine.execute_alone(At { index: Index(1), time_ms: group.time_ms }, set.into());
    group.once(client_id, serial, Op::command(["getdel", "long"]))
}

#[test]
fn long_reply_is_kept_for_retries_from_its_feature_level_on() {
    let value = Bytes::from(vec![b'x'; KEPT_ANSWER_BYTES_MAX + 1]);
    let (first, forgotten) = (Value::bulk(value.clone()), Reply::Error(KvError::AnswerNotKept));
    for (level, again) in [(13, forgotten), (14, Reply::Redis(first.clone()))] {
        let mut group = Group::new();
        group.machine = Machine::whole();
        group.machine.on_feature_level(FeatureLevel(level));
        assert_eq!(take(&mut group, (7, 1), &value), Reply::Redis(first.clone()));
        assert_eq!(group.once(7, 1, Op::command(["getdel", "long"])), again);
    }
}

#[test]
fn command_whose_reply_might_not_be_kept_is_refused_beforehand() {
    let (mut group, value) = (Group::new(), Bytes::from(vec![b'x'; 15 << 20]));
    let is_taken = |reply| reply == Reply::Redis(Value::bulk(value.clone()));
    assert!((1..20).all(|serial| is_taken(take(&mut group, (1, serial), &value))), "one session");
    assert!((2..=5).all(|client_id| is_taken(take(&mut group, (client_id, 1), &value))));
    let refusal = take(&mut group, (6, 1), &value);
    assert!(matches!(refusal, Reply::Redis(Value::Error(text)) if text.starts_with(b"OOM")));
    assert!(group.machine.store().get(b"long").is_some());
    assert_eq!(group.once(6, 1, add(1)), sum(1), "a short reply needs no room");
    assert!(is_taken(take(&mut group, (5, 2), &value)), "it replaces its own reply");
    group.time_ms = 2 * EXPIRY_MS;
    assert!(is_taken(take(&mut group, (6, 2), &value)));
}

#[test]
fn other_command_under_a_used_serial_is_an_error() {
    let mut group = Group::new();
    assert_eq!(group.once(7, 1, add(1)), sum(1));
    for other in [add(2), Op::command(["decrby", "n", "1"]), Op::command(["incrby", "m", "1"])] {
        let reply = group.once(7, 1, other);
        assert!(
            matches!(reply, Reply::Redis(Value::Error(text)) if text.starts_with(b"ERR not ex"))
        );
    }
    assert_eq!(group.once(7, 1, Op::command(["INCRBY", "n", "1"])), sum(1));
    assert_eq!(group.once(7, 2, add(0)), sum(1));
}

#[test]
fn client_session_expires_an_hour_after_its_last_operation() {
    let mut group = Group::new();
    group.once(7, 1, add(1));
    group.time_ms = EXPIRY_MS - 1;
    group.once(8, 1, add(1));
    assert_eq!(group.once(7, 1, add(1)), sum(1));
    group.time_ms += 2 * EXPIRY_MS;
    group.once(9, 1, add(1));
    assert_eq!(group.once(7, 1, add(1)), sum(4));
}

#[test]
fn error_reply_is_cached_for_retries() {
    let mut group = Group::new();
    group.once(7, 1, Op::command(["set", "n", "text"]));
    assert_eq!(group.once(7, 2, add(1)), Reply::Redis(Value::error(NOT_AN_INTEGER)));
    group.once(8, 1, Op::command(["del", "n"]));
    assert_eq!(group.once(7, 2, add(1)), Reply::Redis(Value::error(NOT_AN_INTEGER)));
    assert_eq!(group.machine.store().get(b"n"), None);
}

#[test]
fn sessions_of_different_users_get_distinct_client_ids() {
    let ids = [("ann", "1"), ("bob", "1"), ("ann", "2"), ("an", "n1"), ("", "ann1")];
    let ids = ids.map(|(user, session)| client_id(user.as_bytes(), session.as_bytes()));
    let different: std::collections::BTreeSet<u64> = ids.into_iter().collect();
    assert_eq!(different.len(), ids.len());
    assert_eq!(ids[0], client_id(b"ann", b"1"));
}
