//! Imports from servers whose writer uses all their commands. The generator of the differential test draws them.
//!
//! `QUORATE_RANDOM=n` sets the number of steps, `QUORATE_SEED=n` the first seed, and `QUORATE_VERSION=9.1` one server.

use std::{collections::BTreeSet, ops::Range};

use quorate_test_support::servers::Version;
use quorate_test_support::size::sized;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use redis::{Connection, FromRedisValue, Value};

use super::{Import, LIBRARY, assert_equal, assert_sound, call, command, ends, import, url};
use crate::{
    common::{Cluster, ask, quorate, redis_server::Redis, wait_until},
    differential::{
        Sockets,
        shared::{
            Server, beginning,
            generator::{Generator, names},
            setting,
            words::{KEYS, Words, bytes, split},
        },
    },
    growth::await_level,
};

/// The steps of one seed. Each seed has keys of its own, so that many results remain to be compared.
const STEPS: u64 = 40;

/// These commands undo or copy the work of all seeds, so they are not drawn.
const SWEEPING: [&[u8]; 3] = [b"flushall", b"flushdb", b"swapdb"];

/// Gives the streams pending entries.
const DELIVERIES: [&str; 6] = [
    "XADD {t}group 1-1 f v",
    "XADD {t}group 2-1 f v",
    "XADD {t}group 3-1 f v",
    "XREADGROUP GROUP g a COUNT 2 STREAMS {t}group >",
    "XGROUP CREATE {t}stream h 0",
    "XREADGROUP GROUP h b STREAMS {t}stream >",
];

/// Makes the keys so large that a live import replays their commands. `#` stands for a long word.
const PADDING: [&str; 8] = [
    "APPEND {t}text #",
    "LINSERT {t}list AFTER a #",
    "SADD {t}set #",
    "HSET {t}hash long #",
    "ZADD {t}board 0 #",
    "GEOADD {t}places 1 1 #",
    "XADD {t}stream 5-2 f #",
    "XADD {t}group 3-2 f #",
];

struct Writer {
    source: Sockets,
    generator: Generator,
}

impl Writer {
    fn new(redis: &Redis, version: Version) -> Writer {
        let mut source = Sockets::to([redis.address; 2]);
        let generator = Generator::new(&mut source, version.name == "valkey", None);
        source.ask(0, &bytes(&beginning()), beginning().len());
        Writer { source, generator }
    }

    /// Sends requests on the keys of a seed.
    fn send(&mut self, seed: u64, mut requests: Vec<Words>) {
        for word in requests.iter_mut().flatten().filter(|word| word.starts_with(b"{t}")) {
            word.splice(..3, format!("{seed}:").into_bytes());
        }
        // Valkey 9.0 gives malformed replies to some wrong commands.
        let [off, on] = ["CLIENT REPLY OFF", "CLIENT REPLY ON"].map(|line| vec![split(line)]);
        self.source.ask(0, &bytes(&[off, requests, on].concat()), 1);
    }

    /// Runs the steps of some seeds. Beside a live import, each seed begins once its keys have arrived.
    fn write(&mut self, seeds: Range<u64>, live: Option<(&Import, &Cluster)>) {
        let long = "y".repeat(5000);
        for seed in seeds {
            let padding = PADDING.iter().filter(|_| seed % 2 == 1);
            let lines = KEYS.iter().map(|(_, make)| make).chain(&DELIVERIES).chain(padding);
            let keys = Vec::from_iter(lines.map(|line| split(&line.replace('#', &long))));
            for place in ["SELECT 1", "SELECT 0"] {
                let place = [split("HELLO 2 AUTH default x"), split(place)];
                self.send(seed, [&place[..], &keys].concat());
            }
            self.send(seed, vec![split(&format!("SET seed {seed}"))]);
            if let Some((import, store)) = live {
                wait_until("the import follows", || {
                    import.events.try_iter().for_each(|event| assert_sound(&event));
                    ask::<Option<u64>>(store, 0, &["GET", "seed"]).filter(|it| *it == seed)
                });
            }
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            for _ in 0..STEPS {
                let step = self.generator.step(&mut rng);
                let requests = [&step.place()[..], &step.requests()].concat();
                if !requests.iter().flatten().any(|word| SWEEPING.contains(&&word[..])) {
                    self.send(seed, requests);
                }
            }
        }
    }
}

/// Returns the server's writing commands that have never succeeded. Another test covers those that the store leaves out.
fn unused(source: &mut Connection, built: &BTreeSet<String>) -> Vec<String> {
    let statistics: String = call(source, "INFO commandstats");
    let has_succeeded = |name: &str| {
        let Some((_, rest)) = statistics.split_once(&format!("cmdstat_{name}:calls=")) else {
            return false;
        };
        let fields = Vec::from_iter(rest.lines().next().unwrap().split(','));
        let failed = fields.iter().find_map(|field| field.strip_prefix("failed_calls=")).unwrap();
        fields[0] != failed
    };
    let writing: Value = call(source, "COMMAND LIST FILTERBY ACLCAT write");
    let writing = Vec::<String>::from_redis_value(writing).unwrap();
    assert!(writing.len() > 100, "{writing:?}");
    writing.into_iter().filter(|name| built.contains(name) && !has_succeeded(name)).collect()
}

fn is_imported_and_exported(version: Version) {
    let options =
        ["--appendonly", "yes", "--appendfsync", "no", "--auto-aof-rewrite-percentage", "0"];
    let Some((mut redis, mut back)) = Redis::of(version, &options).zip(Redis::of(version, &[]))
    else {
        return;
    };
    let cluster = Cluster::started(1);
    await_level(cluster.debug(0));
    let built = names(&mut Sockets::to([cluster.resp(0); 2]));
    let clear =
        || ["FLUSHALL", "FUNCTION FLUSH"].map(|line| call::<()>(&mut cluster.connect(0), line));
    let first = setting("QUORATE_SEED").unwrap_or(0);
    let end = first + 20 + setting("QUORATE_RANDOM").unwrap_or(sized(200, 1000)) / STEPS;

    let mut writer = Writer::new(&redis, version);
    writer.write(first..first + 5, None);
    let running = Import::start(&mut import(url(redis.address), &cluster));
    running.expect("ready");
    let (source, live) = (&mut redis.connect(), Some((&running, &cluster)));
    call::<()>(source, "CONFIG RESETSTAT");
    for (line, from) in ["FLUSHALL", "FLUSHDB", "SWAPDB 0 1"].into_iter().zip([5, 10, 15]) {
        writer.write(first + from..first + from + 5, live);
        call::<()>(source, line);
    }
    let functions: Vec<u8> = call(source, "FUNCTION DUMP");
    for line in ["FUNCTION DELETE random", "FUNCTION FLUSH"] {
        call::<()>(source, line);
        command("FUNCTION RESTORE").arg(&functions).exec(source).unwrap();
    }
    command("FUNCTION LOAD").arg(LIBRARY).exec(source).unwrap();
    writer.write(first + 20..end, live);
    // Random arguments seldom suit some commands. A soak goes on until each has succeeded.
    for seed in end..sized(end, u64::MAX) {
        let unused = unused(source, &built);
        if unused.is_empty() {
            break;
        }
        assert!(seed < end + 1000, "{unused:?} never succeed");
        writer.write(seed..seed + 1, live);
    }
    running.switch();
    println!("live");
    assert_equal(&[&redis], cluster.connect(0));

    println!("export");
    let mut export = quorate();
    export.args(["export", "--node", &cluster.resp(0).to_string()]).current_dir(back.dir.path());
    ends(export.arg(format!("--for={}-{}", version.name, version.number)), 0, "keys");
    back.restart();
    assert_equal(&[&redis], back.connect());

    println!("RDB");
    call::<()>(source, "SAVE");
    clear();
    ends(&mut import(redis.dir.path().join("dump.rdb"), &cluster), 0, "keys imported");
    assert_equal(&[&redis], cluster.connect(0));

    // What the server loads from its AOF is the right result.
    println!("AOF");
    redis.restart();
    redis.connect();
    clear();
    ends(&mut import(redis.dir.path().join("appendonlydir"), &cluster), 0, "keys imported");
    assert_equal(&[&redis], cluster.connect(0));
}

#[test]
fn results_of_all_commands_of_each_version_are_imported_and_exported() {
    let only = std::env::var("QUORATE_VERSION").ok();
    let usual = sized(&[Version::REDIS, Version::VALKEY][..], &Version::ALL);
    let is_wanted = |version: &Version| {
        only.as_ref().map_or(usual.contains(version), |only| only == version.number)
    };
    assert!(Version::ALL.iter().any(is_wanted), "no server has the version {only:?}");
    for version in Version::ALL.into_iter().filter(is_wanted) {
        println!("{version:?}");
        is_imported_and_exported(version);
    }
}
