//! Tests that the command bugs of the first releases are preserved until no node of those releases
//! can be in the group.

use bytes::Bytes;
use quorate_kvserver::{Op, RedisCall, Reply, Value};
use quorate_protocol::FeatureLevel;

use super::log::{BEGAN, Log};

/// Formats a reply on one line.
fn text(value: &Value) -> String {
    match value {
        Value::Simple(text) | Value::Error(text) | Value::Bulk(text) => {
            String::from_utf8_lossy(text).into_owned()
        }
        Value::Integer(number) => number.to_string(),
        Value::Double(number) => number.to_string(),
        Value::Boolean(truth) => truth.to_string(),
        Value::Null | Value::NullArray => "nil".into(),
        Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(" "),
        other => panic!("{other:?}"),
    }
}

#[test]
fn command_fixes_take_effect_at_feature_level_2() {
    let not_a_float = "ERR value is not a valid float";
    let refused = "ERR This Redis command is not allowed from script";
    let script = |call: &str| format!("eval return(redis.pcall({call})) 0");
    for (line, before, after) in [
        // Numbers outside the `f64` range are valid only as range bounds.
        ("zadd z 1e400 m", "1", not_a_float),
        ("zadd z 1e-400 m", "1", not_a_float),
        ("zadd z -inf m", "1", "1"),
        ("zadd z -0e9 m", "1", "1"),
        ("zincrby board -1e400 a", "-inf", not_a_float),
        ("zinter 1 board weights 1e400", "a b c", "ERR weight value is not a float"),
        ("zcount board -1e400 1e400", "3", "3"),
        ("geoadd g 1e-400 1 m", "1", not_a_float),
        ("geosearch g frommember m byradius 1e400 m", "", "ERR need numeric radius"),
        ("sort tiny", "1e-400", "ERR One or more scores can't be converted into double"),
        // The members are a 1, c 2, b 3, which is not lexicographic order.
        ("zrangebylex board [b [c", "", "c b"),
        ("zrange board [c [a bylex rev", "a", "b c a"),
        ("zlexcount board [a [c", "1", "3"),
        ("zremrangebylex board [a [c", "1", "3"),
        ("getbit s 4294967295", "ERR bit offset is not an integer or out of range", "0"),
        ("bitfield s get u8 4294967295", "ERR bit offset is not an integer or out of range", "0"),
        (
            "getbit s 4294967296",
            "ERR bit offset is not an integer or out of range",
            "ERR bit offset is not an integer or out of range",
        ),
        (
            "lcs board s len idx",
            "ERR If you want both the length and indexes, please just use IDX.",
            "ERR The specified keys must contain string values",
        ),
        (&script("'blpop','none',0"), refused, "nil"),
        (&script("'bzpopmin','board',0"), refused, "board a 1"),
        (
            &script("'xread','BLOCK',0,'streams','none','0'"),
            "nil",
            "ERR xread command is not allowed with BLOCK option from scripts",
        ),
        (&script("'xread','streams','none','0'"), "nil", "nil"),
    ] {
        for (level, answer) in [(1, before), (2, after)] {
            let mut log = Log::new();
            log.machine.on_feature_level(FeatureLevel(level));
            for line in ["zadd board 1 a 2 c 3 b", "rpush tiny 1e-400", "set s text"] {
                log.entry(1, line);
            }
            assert_eq!(text(&log.entry(2, line)), answer, "{line} at level {level}");
        }
    }
}

fn restore(log: &mut Log, key: &str, dumped: &[u8]) -> String {
    let args = [b"restore", key.as_bytes(), b"0", dumped].map(Bytes::copy_from_slice).to_vec();
    let call = RedisCall { args, unix_us: (BEGAN + log.at.time_ms) * 1000, ..RedisCall::default() };
    match log.machine.execute_alone(log.at, Op::Redis(call).into()) {
        Reply::Redis(answer) => text(&answer),
        other => panic!("{other:?}"),
    }
}

#[test]
fn valkey_9_dump_payloads_are_restored() {
    let mut log = Log::new();
    let sealed = |bytes: &[u8], version: u8| [bytes, &[version, 0], &[0; 8]].concat();
    let string = sealed(b"\x00\x04text", 80);
    let damaged = "ERR DUMP payload version or checksum are wrong";
    log.entry(1, "set other 1");
    assert_eq!(restore(&mut log, "s", &string), damaged);
    log.machine.on_feature_level(FeatureLevel(2));
    assert_eq!(restore(&mut log, "s", &string), "OK");
    assert_eq!(text(&log.entry(1, "get s")), "text");
    // Two fields, of which one has a deadline.
    let at = BEGAN + 500;
    let hash = [&b"\x16\x02\x01a\x011"[..], &[0xff; 8], b"\x01b\x012", &at.to_le_bytes()].concat();
    assert_eq!(restore(&mut log, "h", &sealed(&hash, 80)), "OK");
    assert_eq!(text(&log.entry(1, "hmget h a b")), "1 2");
    assert_eq!(text(&log.entry(1, "hpttl h fields 2 a b")), "-1 499");
    for cut in 1..hash.len() {
        assert!(restore(&mut log, "cut", &sealed(&hash[..cut], 80)).starts_with("ERR"), "{cut}");
    }
    // Valkey's other types differ from the Redis types with the same numbers.
    let other = [&[24][..], &hash[1..]].concat();
    assert!(restore(&mut log, "cut", &sealed(&other, 82)).starts_with("ERR Bad data format"));
    assert_eq!(restore(&mut log, "cut", &sealed(&string[..6], 79)), damaged);
}

#[test]
fn hash_with_field_ttls_is_dumped_as_rdb_12_from_feature_level_2() {
    for (level, version) in [(1, 10), (2, 12)] {
        let mut log = Log::new();
        log.machine.on_feature_level(FeatureLevel(level));
        log.entry(1, "hset h a 1");
        let version_of = |log: &mut Log| match log.entry(1, "dump h") {
            Value::Bulk(dumped) => dumped[dumped.len() - 10],
            other => panic!("{other:?}"),
        };
        assert_eq!(version_of(&mut log), 10, "every version reads it");
        log.entry(1, "hpexpire h 100 fields 1 a");
        assert_eq!(version_of(&mut log), version);
    }
}

#[test]
fn stream_metadata_changes_do_not_trigger_watch_from_feature_level_2() {
    for (level, changes) in [(1, 1), (2, 0)] {
        let mut log = Log::new();
        log.machine.on_feature_level(FeatureLevel(level));
        log.entry(1, "xadd s 1-1 a b");
        for line in [
            "xgroup create s g 0",
            "xgroup createconsumer s g one",
            "xreadgroup group g one streams s >",
            "xclaim s g two 0 1-1",
            "xack s g 1-1",
            "xgroup destroy s g",
            "xsetid s 1-1",
        ] {
            let before = log.version("s");
            log.entry(1, line);
            assert_eq!(log.version("s") - before, changes, "{line} at level {level}");
        }
        let before = log.version("s");
        log.entry(1, "xadd s 1-2 a b");
        assert_eq!(log.version("s") - before, 1);
    }
}
