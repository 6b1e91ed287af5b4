//! Parsers of user input: configurations, histories, scripts and debug requests.

use std::rc::Rc;

use bytes::Bytes;
use quorate_cluster::Faults;
use quorate_history::{Budget, Input, Output, Recorder, check_within};
use quorate_kvserver::users::Users;
use quorate_lua::{Args, Failure, Host, Libraries, Limits, Machine, Program, Stop, Values};
use quorate_node::config::{
    Engine, GroupSpec, LogFormat, NodeConfig, Peer, Reads, Redirect, Sharding,
};
use quorate_protocol::Name;

use crate::damage::{Bound, Target};

pub(super) fn configurations() -> Target {
    let peer = |node| Peer {
        node,
        peer: format!("127.0.0.1:{}", 7200 + node),
        joined: false,
        resp: format!("127.0.0.1:{}", 7000 + node),
    };
    let address = |port: u16| ([127, 0, 0, 1], port).into();
    let config = NodeConfig {
        cluster_id: "test".into(),
        node: 1,
        dir: "data/n1".into(),
        bootstrap: true,
        engine: Engine::Paxos,
        listen_peer: address(7201),
        listen_resp: address(7001),
        listen_debug: address(7101),
        listen_sentinel: None,
        tls: None,
        debug_token: None,
        protected_mode: Some(false),
        log: Some("info".into()),
        log_format: Some(LogFormat::Json),
        log_file: Some("node.log".into()),
        allow_fault_injection: false,
        reads: Reads::Barrier,
        log_bytes_max: 1 << 20,
        clients_max: 100,
        request_deadline_ms: 1000,
        login_deadline_ms: 2000,
        group_threads: 2,
        feature_level_max: None,
        lossy_network: true,
        redirect: Redirect::Always,
        zone: Some("a".into()),
        memory_bytes: Some(1 << 30),
        values_on_disk: true,
        authority: None,
        archive: None,
        nodes: (1..=3).map(peer).collect(),
        sharding: Some(Sharding {
            shards: 64,
            shardmaster: vec![1, 2, 3],
            groups: vec![GroupSpec { group: 1, nodes: vec![1, 2, 3] }],
        }),
    };
    let sample = config.to_toml().unwrap().into_bytes();
    let words: &[&[u8]] = &[b"[[nodes]]\n", b"\"", b"'''", b"= [", b"{", b"\n"];
    // The TOML parser first builds a tree that includes the document's formatting.
    let bound = Bound { base: 1 << 20, per_byte: 1000 };
    Target::new(vec![sample], words, bound, |input, _| {
        let text = String::from_utf8_lossy(input);
        let Ok(config) = toml::from_str::<NodeConfig>(&text) else { return false };
        if config.check().is_err() {
            return false;
        }
        let again: NodeConfig = toml::from_str(&config.to_toml().unwrap()).unwrap();
        assert_eq!(again, config);
        true
    })
}

fn history() -> Vec<u8> {
    let mut recorder = Recorder::new(vec![]);
    let (key, value) = (b"k\xff".as_slice().into(), b"v".as_slice().into());
    let inputs = [
        (Input::Put { value }, Some(Output::Done)),
        (Input::Get, Some(Output::Value { value: b"v".as_slice().into(), version: Some(1) })),
        (Input::Append { value: b"\x00\xfe".as_slice().into() }, Some(Output::Length(3))),
        (Input::Cas { value: b"w".as_slice().into(), version: 2 }, Some(Output::ErrVersion)),
        (Input::Delete, Some(Output::Deleted { present: true })),
        (Input::Get, Some(Output::Absent)),
        (Input::Put { value: b"lost".as_slice().into() }, None),
    ];
    for (at, (input, output)) in inputs.into_iter().enumerate() {
        let (t, op) = (at as u64 * 20, at as u64);
        recorder.invoke(t, 1, op, &key, &input).unwrap();
        match output {
            Some(output) => recorder.ok(t + 10, 1, op, &output).unwrap(),
            None => recorder.unknown(t + 10, 1, op).unwrap(),
        }
    }
    recorder.into_inner()
}

pub(super) fn histories() -> Target {
    let words: &[&[u8]] =
        &[b"null", b"\"ok\"", b"\"fail\"", b"{\"hex\":\"0g\"}", b"\n", b"18446744073709551616"];
    let bound = Bound { base: 4 << 20, per_byte: 300 };
    Target::new(vec![history()], words, bound, |input, _| {
        let Ok(found) = quorate_history::read(input) else { return false };
        let mut again = vec![];
        quorate_history::write(&found, &mut again).unwrap();
        let again = quorate_history::read(&again[..]).expect("what was accepted");
        assert_eq!(again.ops.len(), found.ops.len());
        // The checker must handle the history. The verdict does not matter.
        check_within(&found, Budget { steps: 10_000, configurations: 1_000 });
        true
    })
}

/// ACL LIST lines, which checkpoints also store.
pub(super) fn users() -> Target {
    let sample = format!(
        "user default on nopass ~* &* +@all\nuser al on #{} ~a* %R~b resetchannels &n.* -@all +@read -get +select|0 (~x \
         resetchannels -@all +config|get)\n",
        quorate_kvserver::users::sum_of(b"p")
    );
    let words: &[&[u8]] =
        &[b"user ", b" (", b")", b" ~", b" %W~", b" +", b" -@", b"off", b"reset", b" &*", b"\n"];
    Target::new(vec![sample.into_bytes()], words, Bound::SERDE, |input, _| {
        let read = |text: Bytes| Users::try_from(text);
        let Ok(users) = read(Bytes::copy_from_slice(input)) else { return false };
        let again = read(users.clone().into()).expect("what was accepted");
        assert_eq!(again, users);
        assert_eq!(again.fingerprint(), users.fingerprint());
        true
    })
}

pub(super) fn names() -> Target {
    let samples =
        [b"n1/g1/acceptor".to_vec(), b"n65535.65535/gateway".to_vec(), b"n2/archiver".to_vec()];
    Target::new(samples.into(), &[b"/", b"n", b"g0"], Bound::SMALL, |input, _| {
        let text = String::from_utf8_lossy(input);
        let Ok(name) = text.parse::<Name>() else { return false };
        assert_eq!(name.to_string().parse(), Ok(name));
        true
    })
}

/// The body of POST /debug/faults.
pub(super) fn faults() -> Target {
    let sample = br#"{"everywhere": {"drop_permille": 5, "delay_us_min": 10, "delay_us_max": 20},
        "links": [{"from": 1, "to": 2, "switches": {"cut": true}}]}"#;
    let words: &[&[u8]] = &[b"1000", b"\"deaf\":true,", b"null", b"1e9", b"-1"];
    Target::new(vec![sample.to_vec(), b"{}".to_vec()], words, Bound::SERDE, |input, _| {
        let Ok(faults) = serde_json::from_slice::<Faults>(input) else { return false };
        let again = serde_json::to_vec(&faults).expect("plain data always encodes");
        assert_eq!(serde_json::from_slice::<Faults>(&again).expect("what was accepted"), faults);
        true
    })
}

/// A host that returns its arguments.
struct Echo;

impl Host for Echo {
    fn call(&mut self, _: &mut Machine<'_>, _: &str, args: Args) -> Result<Values, Stop> {
        Ok(args.into_values())
    }
}

/// Runs a script. Returns its result as text and its remaining step budget.
fn outcome(program: &Program, libraries: &Rc<Libraries>) -> (String, u64) {
    let limits = Limits { steps: 20_000, memory: 4 << 20 };
    let mut host = Echo;
    let mut machine = Machine::new(libraries, limits, &mut host);
    let words = match machine.run(program) {
        Ok(values) => values.iter().map(|value| machine.shown(value) + "\n").collect(),
        Err(Failure::Thrown(thrown)) => {
            format!("{:?} {}", thrown.line, machine.shown(&thrown.value))
        }
        Err(failure) => format!("{failure:?}"),
    };
    (words, machine.steps_left())
}

/// Scripts terminate within their limits, with the same result on every replica.
pub(super) fn scripts() -> Target {
    let samples: &[&[u8]] = &[
        b"local t = {} for i = 1, 9 do t[i % 4] = i .. 'x' end\nfor k, v in pairs(t) do echo.it(k, v) end return #t",
        b"return (string.gsub('hello world', '(%w+) (%w+)', '%2 %1'))",
        b"local f = function(a, ...) return select('#', ...) + a end return pcall(f, 2 ^ 3, 1, nil)",
        b"local co = coroutine.wrap(function(a) a = coroutine.yield(a) error({a}) end) return co(1), co(2)",
        b"return cjson.encode(cjson.decode('{\"a\":[1,2.5,null]}')), cmsgpack.unpack(cmsgpack.pack(1, 'a', {b = 2}))",
        b"local t = setmetatable({}, {__index = function(t, k) return k .. 1 end}) table.sort({3, 1, 2}) return t.a",
        b"return string.format('%5.2f|%-8s|%x', 1 / 3, 'ab', 255), struct.unpack('>I2', struct.pack('>I2', 7))",
        b"local i = 0 repeat i = i + 1 if i > 5 then break end until false while i < 9 do i = i + 1 end return -i",
    ];
    let words: &[&[u8]] = &[
        b" end ",
        b" do ",
        b" while true do ",
        b" function() ",
        b" return ",
        b" local ",
        b" = ",
        b"(",
        b")",
        b"{",
        b"}",
        b"...",
        b"..",
        b"[[",
        b"]]",
        b"#",
        b"-",
        b"^",
        b"\"",
        b"nil",
        b"1e308",
        b"-1",
        b"0/0",
        b"2^53",
        b" and ",
        b" or ",
        b" not ",
        b"string.rep",
        b"string.find",
        b"string.byte",
        b"string.sub",
        b"table.concat",
        b"unpack",
        b"table.insert",
        b"select",
        b"pcall",
        b"tonumber",
        b"math.random",
        b"bit.lshift",
        b"struct.pack",
        b"%b()",
    ];
    let libraries = || {
        let mut libraries = Libraries::new();
        libraries.add_host("echo", &["it"], &[], &[]);
        Rc::new(libraries)
    };
    let libraries = [libraries(), libraries()];
    // Covers the script's memory limit and the compiler's allocations.
    let bound = Bound { base: 32 << 20, per_byte: 10_000 };
    let samples = samples.iter().map(|sample| sample.to_vec()).collect();
    Target::new(samples, words, bound, move |input, _| {
        let Ok(program) = Program::from_source(input, "script") else { return false };
        assert_eq!(outcome(&program, &libraries[0]), outcome(&program, &libraries[1]));
        true
    })
}
