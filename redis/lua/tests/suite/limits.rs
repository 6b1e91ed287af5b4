//! Scripts cannot run forever, exhaust memory or crash the process.

use std::{
    rc::Rc,
    thread,
    time::{Duration, Instant},
};

use quorate_lua::{Args, Failure, Host, Libraries, Limits, Machine, Program, Stop, Values};
use quorate_test_support::size::sized;

const LIMITS: Limits = Limits { steps: 20_000_000, memory: 128 << 20 };

struct Alone;

impl Host for Alone {
    fn call(&mut self, _: &mut Machine<'_>, _: &str, _: Args) -> Result<Values, Stop> {
        Ok(vec![])
    }
}

/// How a script ends.
#[derive(Debug)]
enum Outcome {
    /// It returned these values, or failed with this message.
    Text(String),
    TooManySteps,
    TooMuchMemory,
}

/// Runs a script on a thread with Rust's default stack size.
fn outcome(script: impl Into<String>) -> Outcome {
    outcome_within(LIMITS, script)
}

fn outcome_within(limits: Limits, script: impl Into<String>) -> Outcome {
    let script = script.into();
    let thread = thread::Builder::new().stack_size(2 << 20).spawn(move || {
        let program = match Program::from_source(script.as_bytes(), "script") {
            Ok(program) => program,
            Err(error) => return Outcome::Text(error.to_string()),
        };
        let libraries = Rc::new(Libraries::new());
        let mut host = Alone;
        let mut machine = Machine::new(&libraries, limits, &mut host);
        match machine.run(&program) {
            Ok(values) => Outcome::Text(values.iter().map(|value| machine.shown(value)).collect()),
            Err(Failure::Thrown(thrown)) => Outcome::Text(machine.shown(&thrown.value)),
            Err(Failure::TooManySteps) => Outcome::TooManySteps,
            Err(Failure::TooMuchMemory) => Outcome::TooMuchMemory,
        }
    });
    thread.unwrap().join().expect("a script does not panic")
}

#[expect(clippy::disallowed_methods, reason = "no actor lives here")]
fn now() -> Instant {
    Instant::now()
}

/// A generous timeout for a script to reach its limits.
const LONGEST: Duration = Duration::from_secs(20);

#[test]
#[ignore = "long"]
fn scripts_that_never_end_are_stopped() {
    let divisor = sized(5, 1);
    let limits = Limits { steps: LIMITS.steps / u64::from(divisor), ..LIMITS };
    for script in [
        "while true do end",
        "repeat until false",
        "for i = 1, math.huge do end",
        "while true do pcall(error) end",
        "while true do pcall(function() while true do end end) end",
        "local function f() return f() end return f()",
        "local co = coroutine.wrap(function() while true do coroutine.yield() end end) while true do co() end",
        "return string.find(string.rep('a', 1e5), string.rep('a-', 50) .. 'b')",
        "return string.find(string.rep('a', 1e5), '.-.-.-.-b')",
        "local t = {} for i = 1, 1e5 do t[i] = i end while true do table.insert(t, 1, 0) end",
        "local t = {} for i = 1, 1e5 do t[i] = 1e5 - i end while true do table.sort(t, function(a, b) return a > b end) \
         end",
        "local t = {} for i = 1, 1e5 do t[i] = 'a' end while true do local s = table.concat(t) end",
        "local s, p = string.rep('a', 1e6), string.rep('a', 5e5) .. 'b' while true do string.find(s, p, 1, true) end",
        "local s = string.rep('a', 1e6) while true do s = string.reverse(s) end",
        "local s = string.rep('a', 1e6) while true do local t = s .. 'b' end",
        "local t = {} for i = 1, 30 do t = {t, t} end return cjson.encode(t)",
        "local t = {} for i = 1, 1e5 do t[i] = i end while true do cmsgpack.pack(t) end",
        "local t = {} for i = 1, 7000 do t[i] = i end while true do select('#', unpack(t)) end",
        "local t = setmetatable({}, {}) getmetatable(t).__index = function(t, k) return t[k] end while true do \
         pcall(function() return t.a end) end",
        "while true do string.format('%99.99f', 1e308) end",
    ] {
        let start = now();
        let outcome = outcome_within(limits, script);
        assert!(matches!(outcome, Outcome::TooManySteps), "{script}: {outcome:?}");
        assert!(start.elapsed() < LONGEST / divisor, "{script} took {:?}", start.elapsed());
    }
}

#[test]
fn scripts_that_take_all_memory_are_stopped() {
    let limits = Limits { memory: LIMITS.memory / sized(8, 1), ..LIMITS };
    for script in [
        "local s = 'a' while true do s = s .. s end",
        "return string.rep('a', 1e12)",
        "return string.rep('', 1e12), string.rep('ab', 2 ^ 62)",
        "local t = {} while true do t[#t + 1] = {} end",
        "local t = {} while true do t[#t + 1] = function() return t end end",
        "local t = {} while true do t[#t + 1] = string.rep('a', 1e5) end",
        "local t = {} while true do t[#t + 1] = coroutine.create(function() end) end",
        "local t = {} for i = 1, 1e7 do t['k' .. i] = i end",
        "return string.gsub(string.rep('a', 1e6), 'a', string.rep('b', 1e6))",
        "local t = {} for i = 1, 100 do t[i] = string.rep('a', 1e6) end return table.concat(t, string.rep('b', 1e6))",
        "local s = '[' .. string.rep('1,', 1e5) .. '1]' while true do cjson.decode(s) end",
    ] {
        let start = now();
        let outcome = outcome_within(limits, script);
        assert!(matches!(outcome, Outcome::TooMuchMemory), "{script}: {outcome:?}");
        assert!(start.elapsed() < LONGEST, "{script} took {:?}", start.elapsed());
    }
}

/// Deep nesting must not overflow the native stack.
#[test]
fn deep_nesting_is_an_error_instead_of_a_stack_overflow() {
    let deep = |open: &str, middle: &str, close: &str| {
        format!("return {}{middle}{}", open.repeat(100_000), close.repeat(100_000))
    };
    for (script, error) in [
        (deep("(", "1", ")"), "script:1: chunk has too many syntax levels"),
        (deep("{", "1", "}"), "script:1: chunk has too many syntax levels"),
        (deep("- ", "1", ""), "script:1: chunk has too many syntax levels"),
        (deep("1 .. ", "1", ""), "script:1: chunk has too many syntax levels"),
        (deep("2 ^ ", "1", ""), "script:1: chunk has too many syntax levels"),
        (deep("function() return ", "1", " end"), "script:1: chunk has too many syntax levels"),
        ("do ".repeat(100_000) + &"end ".repeat(100_000), "script:1: chunk has too many syntax levels"),
        ("local function f() return 1 + f() end return f()".into(), "stack overflow"),
        ("local function f() return select(2, pcall(f)) end return f()".into(), "C stack overflow"),
        ("local function f() return (string.gsub('a', 'a', f)) end return f()".into(), "C stack overflow"),
        ("local function f() table.sort({1, 2}, f) end return f()".into(), "C stack overflow"),
        ("local function f() return coroutine.wrap(f)() end return f()".into(), "C stack overflow"),
        (
            "local t = {} setmetatable(t, {__tostring = function() return tostring(t) end}) return tostring(t)".into(),
            "C stack overflow",
        ),
        (
            "local t = {} setmetatable(t, {__index = function(t, k) return t[k] end}) return t.a".into(),
            "C stack overflow",
        ),
        (
            "local t = {} setmetatable(t, {__eq = function(a, b) return a == b end}) return t == setmetatable({}, \
             getmetatable(t))"
                .into(),
            "C stack overflow",
        ),
        ("return cjson.decode(string.rep('[', 1e5))".into(), "too many nested"),
        ("local t = {} t[1] = t return cjson.encode(t)".into(), "excessive nesting"),
        ("return cmsgpack.unpack(string.rep('\\145', 1e5))".into(), "nested"),
        ("return string.find(string.rep('a', 1e5), string.rep('(', 40))".into(), "too many captures"),
    ] {
        let shown: String = script.chars().take(80).collect();
        match outcome(script) {
            Outcome::Text(text) => assert!(text.contains(error), "{shown}: {text}"),
            limit => panic!("{shown}: {limit:?}"),
        }
    }
}
