//! Compares scripts with Redis, byte for byte. Redis runs the reference Lua implementation.

use quorate_test_support::size::sized;
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

use crate::common::{
    redis::{Ours, Redis},
    request,
};

/// Formats the types and values of its arguments, without memory addresses.
const SHOW: &str = "local function show(...) local out = {} for i = 1, select('#', ...) do \
     local v = select(i, ...) local t = type(v) local plain = t == 'string' or t == 'number' or t == 'boolean' \
     out[i] = t .. ':' .. (plain and tostring(v) or '') end return table.concat(out, ' ') end ";

/// Runs scripts on both sides and returns the differences.
fn differences(
    scripts: impl Iterator<Item = String>,
    keys: &[&str],
) -> Option<(usize, Vec<String>)> {
    let mut redis = Redis::start()?;
    let (mut ours, mut count, mut differences) = (Ours::as_redis_7(), 0, vec![]);
    let count_of_keys = keys.len().to_string();
    for (number, script) in scripts.enumerate() {
        count += 1;
        let protocol = request(&["hello", if number % 50 < 25 { "2" } else { "3" }]);
        redis.send(&protocol, 1);
        ours.send(&protocol);
        let words = [&["eval", &script, &count_of_keys], keys, &["an argument"]].concat();
        let (theirs, answer) = (redis.send(&request(&words), 1), ours.send(&request(&words)));
        if theirs != answer {
            let (answer, theirs) = (answer.escape_ascii(), theirs.escape_ascii());
            let script = script.trim_start_matches(SHOW);
            differences.push(format!("{script}\nours:   {answer}\ntheirs: {theirs}\n"));
        }
    }
    Some((count, differences))
}

fn check(found: Option<(usize, Vec<String>)>, least: usize) {
    let Some((count, differences)) = found else { return };
    assert!(count >= least, "{count} scripts");
    let shown = &differences[..differences.len().min(25)];
    assert!(shown.is_empty(), "{} of {count} differ:\n{}", differences.len(), shown.join("\n"));
}

#[test]
fn script_replies_match_redis() {
    let lines = include_str!("../scripts.txt").lines().map(|line| line.replace('¶', "\n"));
    let lines = lines.filter(|line| !line.is_empty() && !line.starts_with("-- "));
    let scripts = lines.map(|line| match line.strip_prefix("! ") {
        Some(statements) => format!("{SHOW}{statements}"),
        None => format!("{SHOW}return show({line})"),
    });
    check(differences(scripts, &["a key"]), 400);
}

fn any<'a>(choices: &[&'a str], rng: &mut ChaCha8Rng) -> &'a str {
    choices.choose(rng).expect("there are choices")
}

/// A key of a table.
fn key(rng: &mut ChaCha8Rng) -> String {
    let long = "a key that is longer than thirty-two bytes, of which a hash might leave some out";
    match rng.random_range(0..20) {
        0..6 => format!("'{}'", any(&["a", "b", "foo", "bar", "id", "name", "", long], rng)),
        6..9 => format!("'key'..{}", rng.random_range(0..30)),
        9..18 => {
            let most = [5, 20, 70][rng.random_range(0..3)];
            rng.random_range(-2..most).to_string()
        }
        18 => any(&["true", "false"], rng).into(),
        _ => format!("{}", f64::from(rng.random_range(0..200)) / 4.0),
    }
}

/// Generates a program that mutates a table and prints its observable state.
fn table_program(rng: &mut ChaCha8Rng) -> String {
    let items = (0..rng.random_range(0..30)).map(|number| match rng.random_range(0..4) {
        0 => format!("[{}]={number}", key(rng)),
        1 => format!("{}={number}", any(&["a", "b", "zz"], rng)),
        2 => "nil".into(),
        _ => number.to_string(),
    });
    let items: Vec<String> = items.collect();
    let mut program = format!("local t={{{}}} ", items.join(","));
    for number in 0..rng.random_range(0..60) {
        program += &match rng.random_range(0..10) {
            0..6 => format!("t[{}]={number} ", key(rng)),
            6..8 => format!("t[{}]=nil ", key(rng)),
            8 => format!("t[#t+1]={number} "),
            _ => "table.remove(t) ".into(),
        };
    }
    program
        + "local o={} for k,v in pairs(t) do o[#o+1]=tostring(k)..':'..v end \
         return #t..' '..table.concat(o,' ')"
}

/// Looks for a random pattern in a random text.
fn pattern_program(rng: &mut ChaCha8Rng) -> String {
    let text: String = (0..rng.random_range(0..12))
        .map(|_| any(&["a", "b", "1", " ", "(", ")", "-"], rng))
        .collect();
    let items = [
        "a", "b", ".", "%a", "%d", "%s", "%w", "%p", "%A", "[ab]", "[^a]", "[%d%s]", "[a-z]", "(",
        ")", "()", "%1", "%b()", "%f[%w]", "$", "^", "%", "[", "]", "%%", "-",
    ];
    let pattern: String = (0..rng.random_range(1..6))
        .map(|_| format!("{}{}", any(&items, rng), any(&["", "", "", "*", "+", "-", "?"], rng)))
        .collect();
    let by =
        any(&["'<%0>'", "'%1'", "'x'", "{a=1,b='y'}", "function(c) return #c end", "'%2'"], rng);
    format!(
        "{SHOW}return {{show(pcall(string.find,'{text}','{pattern}')), show(pcall(string.match,'{text}','{pattern}',2)), \
         show(pcall(string.gsub,'{text}','{pattern}',{by}))}}"
    )
}

/// Shows a random number in a random form.
fn format_program(rng: &mut ChaCha8Rng) -> String {
    let number = match rng.random_range(0..4) {
        0 => rng.random_range(-1000..1000).to_string(),
        1 => format!("{}e{}", rng.random_range(-9999..9999), rng.random_range(-20..20)),
        2 => format!("{}/7", rng.random_range(-9999..9999)),
        _ => any(&["0", "1e15", "2^53", "0.5", "1/0", "123456789012345"], rng).into(),
    };
    let flags: String =
        (0..rng.random_range(0..3)).map(|_| any(&["-", "+", " ", "#", "0"], rng)).collect();
    let width = any(&["", "", "5", "12", "1"], rng);
    let precision = any(&["", "", ".0", ".3", ".10", "."], rng);
    let kind = any(&["d", "i", "x", "X", "o", "e", "E", "f", "g", "G", "s", "c", "u"], rng);
    format!(
        "{SHOW}local n={number} return {{show(pcall(string.format,'%{flags}{width}{precision}{kind}',n)), tostring(n), \
         cjson.encode(n), cmsgpack.pack(n)}}"
    )
}

#[test]
fn random_lua_programs_match_redis() {
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let count = sized(1500, 9000);
    let scripts = (0..count).map(|number| match number % 3 {
        0 => table_program(&mut rng),
        1 => pattern_program(&mut rng),
        _ => format_program(&mut rng),
    });
    check(differences(scripts, &[]), count);
}
