//! Compares FUNCTION and FCALL with Redis, byte for byte.

use quorate_gateway::AnswerDecoder;
use quorate_kvserver::{Value, commands};

use crate::common::{
    redis::{Ours, Redis},
    request,
};

const REQUESTS: &str = include_str!("../functions.txt");

fn words(line: &str) -> Vec<String> {
    line.split('|').map(|word| word.replace('¶', "\n")).collect()
}

#[test]
fn function_commands_match_redis() {
    let Some(mut redis) = Redis::start() else { return };
    let mut ours = Ours::new();
    for protocol in ["2", "3"] {
        let begin = request(&["hello", protocol]);
        redis.send(&begin, 1);
        ours.send(&begin);
        for line in REQUESTS.lines().filter(|line| !line.starts_with("-- ")) {
            let request = request(&words(line));
            let (ours, theirs) = (ours.send(&request), redis.send(&request, 1));
            let [ours, theirs] = [ours, theirs].map(|answer| answer.escape_ascii().to_string());
            assert_eq!(ours, theirs, "{line}");
        }
    }
}

#[test]
fn test_requests_cover_every_function_command() {
    let is_about_functions = |name: &str| name.starts_with("function") || name.starts_with("fcall");
    let own = commands::all().filter(|command| is_about_functions(command.name));
    for command in own.flat_map(|command| match command.subcommands {
        [] => std::slice::from_ref(command),
        parts => parts,
    }) {
        let asked = REQUESTS
            .lines()
            .any(|line| line == command.name || line.starts_with(&format!("{}|", command.name)));
        assert!(asked, "functions.txt does not ask {}", command.name);
    }
}

#[test]
fn function_dumps_are_interchangeable_with_redis() {
    let Some(mut redis) = Redis::start() else { return };
    let mut ours = Ours::new();
    let dumped = |answer: Vec<u8>| {
        let mut decoder = AnswerDecoder::default();
        decoder.buffer().extend_from_slice(&answer);
        match decoder.decode() {
            Ok(Some(Value::Bulk(dumped))) => dumped,
            other => panic!("{other:?}"),
        }
    };
    for (number, length) in [0, 10, 100, 20_000].into_iter().enumerate() {
        let library = format!(
            "#!lua name=l{number}\n-- {}\nredis.register_function('f{number}', function(_, a) return {{a[1], {number}}} end)",
            "so it is compressed ".repeat(length)
        );
        redis.send(&request(&["function", "load", &library]), 1);
        let from_redis = dumped(redis.send(&request(&["function", "dump"]), 1));
        let restore = |dumped: &[u8], policy: &str| {
            request(&[&b"function"[..], b"restore", dumped, policy.as_bytes()])
        };
        assert_eq!(ours.send(&restore(&from_redis, "replace")), b"+OK\r\n");
        let from_us = dumped(ours.send(&request(&["function", "dump"])));
        assert_eq!(redis.send(&restore(&from_us, "flush"), 1), b"+OK\r\n");
        for policy in ["append", "foo"] {
            let [ours, theirs] =
                [ours.send(&restore(&from_us, policy)), redis.send(&restore(&from_us, policy), 1)];
            // The error may name any of several existing libraries.
            assert!(ours == theirs || number > 0 && policy == "append", "{policy}");
        }
        let call = request(&["fcall", &format!("f{number}"), "0", "x"]);
        assert_eq!(ours.send(&call), redis.send(&call, 1));
    }
}
