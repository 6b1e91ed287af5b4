//! Intentional differences from Redis, each with its reason. None of them loses data.

use quorate_kvserver::{Value, commands};

use super::{Step, Way, has_error, is_one_number, words::Words};

/// Whether Quorate's reply (first) and Redis' reply (second) differ in this way.
type Differ = fn(&Value, &Value) -> bool;
/// Like `Differ`, with the command name.
type Part = fn(&str, &Value, &Value) -> bool;
type Avoid = fn(&mut Step);

/// The replies that may differ from Redis'.
pub(super) const ANSWERS: [(&str, Differ); 4] = [
    ("Of two reasons to discard a transaction, either may be told", |ours, theirs| {
        has_error(ours, "EXECABORT") && has_error(theirs, "EXECABORT")
    }),
    ("Of a command that is wrong, and not for this user, either may be told", |ours, theirs| {
        let is_refused = |answer| {
            has_error(answer, "NOPERM")
                || has_error(answer, "ERR The user executing the script")
                || has_error(answer, "ERR ACL failure")
        };
        has_error(ours, "") && has_error(theirs, "") && (is_refused(ours) || is_refused(theirs))
    }),
    ("In scripts we do not count the words of what they must not call", |ours, theirs| {
        has_error(ours, "ERR This Redis command is not allowed from script")
            && has_error(theirs, "ERR Wrong number of args")
    }),
    ("Redis also names the range of a count", |ours, theirs| {
        [ours, theirs].iter().all(|answer| has_error(answer, "ERR value is out of range"))
    }),
];

/// Allowed differences after which the keys diverge, so both sides are reset.
pub(super) const PARTING: [(&str, Part); 4] = [
    ("Unlike older versions, Redis 8.8 cannot sort an empty string as 0", |name, ours, theirs| {
        name.starts_with("sort")
            && has_error(theirs, "ERR One or more scores")
            && !has_error(ours, "")
    }),
    ("Redis does not check the rights to keys again at EXEC", |_, ours, theirs| {
        has_error(ours, "NOPERM the rules of this user have changed") && !has_error(theirs, "")
    }),
    ("Redis adds with 64 binary digits, we exactly", |name, ours, theirs| {
        (name.ends_with("incrbyfloat") || name == "increx")
            && ours != theirs
            && is_one_number(ours, theirs)
    }),
    ("Redis reads only a part of a HyperLogLog, and may not see its damage", |_, ours, theirs| {
        has_error(ours, "INVALIDOBJ") && !has_error(theirs, "")
    }),
];

/// Steps are rewritten to avoid these differences.
pub(super) const AVOIDED: [(&str, Avoid); 18] = [
    ("Redis leaves a client waiting if STORE puts its data over a key of another type", |step| {
        let stores = |other: &Step| {
            other
                .commands
                .iter()
                .flatten()
                .any(|word| word.to_ascii_uppercase().ends_with(b"STORE"))
        };
        let mut is_first = true;
        step.meanwhile.retain(|other| {
            std::mem::take(&mut is_first) || step.way != Way::Blocking || !stores(other)
        });
    }),
    ("Redis' LSET reads only 32 bits of its index", |step| {
        for index in named(step, "lset").filter_map(|words| words.get_mut(2)) {
            if number(index).is_some_and(|it| it.abs() > i32::MAX.into()) {
                index.truncate(9);
            }
        }
    }),
    ("Valkey's HSETEX checks NX and XX before its deadline", |step| {
        let has =
            |words: &Words, all: &[&[u8]]| words.iter().position(|word| all.contains(&&word[..]));
        for words in named(step, "hsetex").filter(|words| has(words, &[b"NX", b"XX"]).is_some()) {
            let time =
                has(words, &[b"EX", b"PX", b"EXAT", b"PXAT"]).and_then(|at| words.get_mut(at + 1));
            if let Some(time) = time.filter(|time| {
                !number(time).is_some_and(|it| (0.0..1e13).contains(&it) && it.fract() == 0.0)
            }) {
                *time = b"0".into();
            }
        }
    }),
    ("Valkey misses places in a polygon that spans half of the earth", |step| {
        for words in named(step, "geo").filter(|words| words.contains(&b"BYPOLYGON".to_vec())) {
            for word in words {
                if let Some(far) = number(word).filter(|it| (60.0..=180.0).contains(&it.abs())) {
                    *word = (far / 4.0).to_string().into();
                }
            }
        }
    }),
    ("Like Valkey, we take a BITCOUNT without an end", |step| {
        named(step, "bitcount")
            .filter(|words| words.len() == 3)
            .for_each(|words| words.push(b"-1".into()));
    }),
    ("Redis refuses a timeout that would overflow its clock, and we wait", |step| {
        for words in named(step, "xread") {
            words
                .iter_mut()
                .filter(|word| *word == b"9223372036854775807")
                .for_each(|word| word.truncate(18));
        }
    }),
    ("A flush of over 16 keys of one hash slot fails the watch of an absent key", |step| {
        let is_flush = |words: &Words| words[0] == b"flushall";
        if matches!(step.way, Way::Watched(_)) && step.commands.first().is_some_and(is_flush) {
            step.way = Way::Transaction;
        }
    }),
    ("Of entries that were delivered within one millisecond, CLAIM may take any first", |step| {
        for words in named(step, "xreadgroup").filter(|words| words.contains(&b"CLAIM".to_vec())) {
            if let Some(at) = words.iter().position(|word| word == b"COUNT") {
                words.drain(at..(at + 2).min(words.len()));
            }
        }
    }),
    ("In RESP3, a sum that Redis has rounded looks the same", |step| {
        if named(step, "increx").any(|words| words.contains(&b"BYFLOAT".to_vec())) {
            step.protocol = 2;
        }
    }),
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
        let is_none = |words: &Words| {
            words[0] == b"ltrim"
                || words.iter().any(|word| word.ends_with(b"XAT"))
                || words[0] == b"hsetex" && words.contains(&b"0".to_vec())
        };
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

fn number(word: &[u8]) -> Option<f64> {
    std::str::from_utf8(word).ok()?.parse().ok()
}

/// Whether Redis has refused a waiting command because one of its keys got another type meanwhile. We ignore that key.
pub(super) fn is_refused_only_there(command: &Words, theirs: &Value) -> bool {
    let has_destination = command[0] == b"BLMOVE" || command[0] == b"BRPOPLPUSH";
    !has_destination && has_error(theirs, "WRONGTYPE")
}
