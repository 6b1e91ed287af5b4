//! Replicas of two builds must get the same results from Unicode tables and floating point.
//!
//! If a test here fails after an update of a library or of Rust, old log entries would replay with other results. Keep the former
//! version, or use the new one only from a new feature level on.

use quorate_kvserver::{Reply, Value};
use quorate_protocol::FeatureLevel;

use crate::log::Log;

fn store() -> Log {
    let mut log = Log::new();
    log.machine.on_feature_level(FeatureLevel::NEWEST);
    log
}

fn run(log: &mut Log, args: &[&str]) -> Value {
    log.at.index = log.at.index.next();
    let op = log.call_of(args.iter().copied());
    match log.machine.execute_alone(log.at, op.into()) {
        Reply::Redis(value) if !matches!(value, Value::Error(_)) => value,
        other => panic!("{}: {other:?}", args[0]),
    }
}

/// The checksum of a script's reply, which is one text.
fn checksum(log: &mut Log, script: &str, argument: &str) -> u32 {
    let Value::Bulk(text) = run(log, &["eval", script, "0", argument]) else { panic!("{script}") };
    crc32fast::hash(&text)
}

/// The first two planes have all letters with case, and all digits.
fn characters() -> impl Iterator<Item = char> {
    '\u{80}'..'\u{20000}'
}

#[test]
fn upper_and_lower_case_are_pinned() {
    let mut log = store();
    run(&mut log, &["ft.create", "index", "schema", "n", "numeric"]);
    run(&mut log, &["hset", "key", "n", "1", "text", &String::from_iter(characters())]);
    let script = "return redis.call('ft.aggregate', 'index', '*', 'load', 1, '@text', \
                  'apply', ARGV[1] .. '(@text)', 'as', 'changed')[2][4]";
    assert_eq!(
        ["lower", "upper"].map(|name| checksum(&mut log, script, name)),
        [1820598754, 955461758]
    );
}

#[test]
fn character_classes_of_json_paths_are_pinned() {
    let mut log = store();
    let quoted = Vec::from_iter(characters().map(|letter| format!("\"{letter}\"")));
    run(&mut log, &["json.set", "key", "$", &format!("[{}]", quoted.join(","))]);
    let script = r#"return redis.call('json.get', 'key', '$[?(@ =~ "' .. ARGV[1] .. '")]')"#;
    let patterns = [r"\\w", r"\\d", r"\\s", r"(?i)\\p{Lu}"];
    assert_eq!(
        patterns.map(|pattern| checksum(&mut log, script, pattern)),
        [320893389, 1191833707, 3915099210, 2792636748]
    );
}

/// Scripts and functions are split at it, by the compiler's own table.
#[test]
fn white_space_is_pinned() {
    let spaces = String::from_iter(characters().filter(|it| it.is_whitespace()));
    let mut expected = String::from("\u{85}\u{a0}\u{1680}");
    expected.extend(
        ('\u{2000}'..='\u{200a}').chain("\u{2028}\u{2029}\u{202f}\u{205f}\u{3000}".chars()),
    );
    assert_eq!(spaces, expected);
}

#[test]
fn floating_point_results_are_pinned() {
    let mut log = store();
    let mut over_many = |expression: &str| {
        let script = format!(
            "local all = {{}} for n = 1, 500 do local x = n / 501 for _, it in ipairs({{{expression}}}) do \
             all[#all + 1] = type(it) == 'number' and string.format('%.17g', it) or it end end \
             return table.concat(all, ' ')"
        );
        checksum(&mut log, &script, "")
    };
    let found = [
        "math.sin(n * x), math.cos(n * x), math.tan(n * x), math.asin(x), math.acos(x), math.atan2(x, n)",
        "math.exp(n * x), math.log(n * x), math.log10(x), x ^ (n / 7), math.fmod(n, x), math.tanh(x)",
        "redis.call('incrbyfloat', 'sum', x / n), redis.call('zincrby', 'scores', x, 'one')",
        "redis.call('geoadd', 'places', 179 * x, 80 * x * x, n), redis.call('geodist', 'places', 1, n)",
        "redis.call('json.set', 'json', '$', x).ok, redis.call('json.numincrby', 'json', '$', n * 1e-9)",
    ]
    .map(&mut over_many);
    assert_eq!(found, [2486273946, 2661263701, 3227205521, 3049136790, 1533730970]);
}
