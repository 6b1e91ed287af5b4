//! Unix-time deadlines expire even while log time is paused.

use quorate_kvserver::{Machine, Value};
use quorate_protocol::FeatureLevel;
use quorate_rsm::{ReplicatedMachine, machine::Section};

use super::log::{BEGAN, Log};

const HOUR: u64 = 3_600_000;
const END: u64 = BEGAN + HOUR;

fn log() -> Log {
    let mut log = Log::new();
    log.machine.on_feature_level(FeatureLevel::NEWEST);
    log
}

/// Simulates a full outage of `ms`, followed by a restart from a snapshot.
fn switch_off(log: &mut Log, ms: u64) {
    let mut restore = Machine::restore();
    log.machine.snapshot(Section::Whole).for_each(|bytes| restore.feed(&bytes).unwrap());
    log.machine = restore.finish().unwrap();
    log.machine.on_feature_level(FeatureLevel::NEWEST);
    log.began += ms;
}

#[test]
fn absolute_deadlines_expire_during_downtime_but_relative_ttls_do_not() {
    let seconds = END / 1000;
    for lines in [
        format!("set k v EXAT {seconds}"),
        format!("set k v PXAT {END};append k w;setbit k 1 1;set k 1 KEEPTTL;incr k"),
        format!("set k v;getex k PXAT {END}"),
        format!("rpush k v;expireat k {seconds};rpush k w"),
        format!("sadd j v;pexpireat j {END};rename j k"),
        format!("hset k f v;hpexpireat k {END} FIELDS 1 f"),
        format!("vrestore k v 1 CALENDAR 1 PXAT {END}"),
    ] {
        for (read, expected) in [("exists k", 0), ("dbsize", 1), ("del k", 0)] {
            let mut log = log();
            log.entry(0, "set lock v PX 5000");
            lines.split(';').for_each(|line| _ = log.entry(0, line));
            switch_off(&mut log, HOUR - 1000);
            assert_eq!(log.read(0, "exists k"), Some(Value::Integer(1)), "{lines}");
            switch_off(&mut log, 1000);
            assert_eq!(log.read(0, read), None, "{lines}: the log decides");
            assert_eq!(log.entry(0, read), Value::Integer(expected), "{lines}: {read}");
            assert_eq!(log.entry(0, "pttl lock"), Value::Integer(5000));
        }
    }
}

#[test]
fn absolute_deadline_is_unchanged_by_downtime_while_its_ttl_shrinks() {
    let mut log = log();
    log.entry(0, &format!("set k v PXAT {END}"));
    switch_off(&mut log, HOUR - 1000);
    assert_eq!(log.read(0, "pttl k"), Some(Value::Integer(1000)));
    log.entry(0, "set other v");
    assert_eq!(log.read(0, "pexpiretime k"), Some(Value::Integer(END as i64)));
    assert_eq!(log.machine.signals().due, Some(1000));
}

#[test]
fn fields_of_one_hash_expire_by_unix_time_and_by_log_time() {
    let mut log = log();
    log.entry(0, "hset h day v span v never v");
    log.entry(0, &format!("hpexpireat h {END} FIELDS 1 day"));
    log.entry(0, "hpexpire h 500 FIELDS 1 span");
    switch_off(&mut log, HOUR);
    let fields =
        |names: &[&'static str]| Value::Array(names.iter().copied().map(Value::bulk).collect());
    assert_eq!(log.entry(499, "hkeys h"), fields(&["span", "never"]));
    assert_eq!(log.entry(500, "hkeys h"), fields(&["never"]));
}

#[test]
fn setting_the_clock_back_revives_no_expired_key() {
    let mut log = log();
    (0..5000).for_each(|key| _ = log.entry(0, &format!("set {key} v PXAT {END}")));
    log.began += HOUR;
    log.entry(0, "set other v");
    log.began -= HOUR;
    log.entry(0, "set other v");
    assert_eq!(log.machine.statistics().size.0, 1);
}

/// Below level 2, the group may include replicas built from commit `008dd5c`, and all replicas must
/// behave the same.
#[test]
fn absolute_deadlines_use_log_time_below_feature_level_2() {
    let mut log = Log::new();
    log.entry(0, &format!("set k v PXAT {END}"));
    log.began += HOUR;
    log.entry(0, "set other v");
    assert_eq!(log.entry(0, "pttl k"), Value::Integer(HOUR as i64));
}
