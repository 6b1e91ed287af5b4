//! Intentional differences from Redis, each with its reason. None of them loses data.

use quorate_kvserver::{Value, commands};

use super::{Step, Way, has_error, is_one_number, words::Words};

/// Whether Quorate's reply (first) and Redis' reply (second) differ in this way.
type Differ = fn(&Value, &Value) -> bool;
/// Like `Differ`, with the command name.
type Part = fn(&str, &Value, &Value) -> bool;
type Avoid = fn(&mut Step);

/// The replies that may differ from Redis'.
pub(super) const ANSWERS: [(&str, Differ); 3] = [
    ("Of a command that is wrong, and not for this user, either may be told", |ours, theirs| {
        let is_refused = |answer| {
            has_error(answer, "NOPERM") || has_error(answer, "ERR The user executing the script")
        };
        has_error(ours, "") && has_error(theirs, "") && (is_refused(ours) || is_refused(theirs))
    }),
    ("In scripts we do not count the words of what they must not call", |ours, theirs| {
        has_error(ours, "ERR This Redis command is not allowed from script")
            && has_error(theirs, "ERR Wrong number of args")
    }),
    ("Redis 7.0 takes the least integer for a rank, 7.2 does not", |ours, _| {
        has_error(ours, "ERR value is out of range, value must between")
    }),
];

/// Allowed differences after which the keys diverge, so both sides are reset.
pub(super) const PARTING: [(&str, Part); 2] = [
    ("Redis adds with 64 binary digits, we exactly", |name, ours, theirs| {
        name.ends_with("incrbyfloat") && ours != theirs && is_one_number(ours, theirs)
    }),
    ("Redis reads only a part of a HyperLogLog, and may not see its damage", |_, ours, theirs| {
        has_error(ours, "INVALIDOBJ") && !has_error(theirs, "")
    }),
];

/// Steps are rewritten to avoid these differences.
pub(super) const AVOIDED: [(&str, Avoid); 9] = [
    ("SPOP takes any members, so it takes all", |step| {
        for words in named(step, "spop").filter(|words| words.len() > 1) {
            words.truncate(2);
            words.push(b"1000".into());
        }
    }),
    ("Redis notes in a HyperLogLog what PFCOUNT finds, but not of several", |step| {
        for words in named(step, "pfcount").filter(|words| words.len() == 2) {
            let key = words[1].clone();
            words.push(key);
        }
        // That makes PFCOUNT a write, which read-only scripts must not call.
        if named(step, "pfcount").next().is_some() && matches!(step.way, Way::Script(..)) {
            step.way = Way::Transaction;
        }
    }),
    ("Of the places that are near, ANY finds any", |step| {
        named(step, "geo").for_each(|words| words.retain(|word| word != b"ANY"));
    }),
    (
        "The last digit of a distance is that of the machine in Redis, and one for all here",
        |step| {
            for words in named(step, "geo") {
                let at = words.iter().position(|word| word == b"STOREDIST");
                words.truncate(at.unwrap_or(usize::MAX));
            }
        },
    ),
    ("Of equal texts SORT BY may give any first", |step| {
        for words in named(step, "sort").filter(|words| words.contains(&b"BY".to_vec())) {
            words.retain(|word| word != b"ALPHA");
        }
    }),
    ("To Redis LTRIM is a change, and so is a key whose time is over when it is stored", |step| {
        let first = step.commands.first();
        let is_none =
            |words: &Words| words[0] == b"ltrim" || words.iter().any(|word| word.ends_with(b"XAT"));
        if matches!(step.way, Way::Watched(_)) && first.is_some_and(is_none) {
            step.way = Way::Pipeline;
        }
        step.meanwhile.retain(|other| !other.commands.iter().any(is_none));
    }),
    ("We ask for rights to the keys of a SORT BY and of a PFMERGE of one key sooner", |step| {
        let has = |step: &mut Step, name| named(step, name).next().is_some();
        step.is_limited &= !has(step, "sort") && !has(step, "pfmerge");
    }),
    ("Redis queues a command for anybody if it cannot count its keys", |step| {
        let is_counted = |words: &Words| {
            commands::find(&words[0]).is_some_and(|command| command.keys.is_movable())
        };
        step.is_limited &= step.way == Way::Pipeline || !step.commands.iter().any(is_counted);
    }),
    ("A full Redis refuses to queue any command, and we refuse the EXEC of a write", |step| {
        step.is_full &= matches!(step.way, Way::Pipeline | Way::Script(..));
    }),
];

/// The commands of a step whose names have this prefix.
fn named<'a>(step: &'a mut Step, beginning: &'a str) -> impl Iterator<Item = &'a mut Words> {
    let is_named = move |words: &&mut Words| words[0].starts_with(beginning.as_bytes());
    step.commands.iter_mut().filter(is_named)
}
