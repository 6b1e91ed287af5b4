//! Searches give what a scan of the keys gives (STORE-9), however the keys are divided among groups (INDEX-1).

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_kvserver::{
    Database, HASH_SLOT_COUNT, Probing, Progress, RedisCall, Store, Value, commands,
};
use quorate_protocol::{FeatureLevel, log::Index};
use quorate_redis::IndexCapacity;
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

/// Words, each with its stem.
const WORDS: [(&str, &str); 7] = [
    ("run", "run"),
    ("running", "run"),
    ("rung", "rung"),
    ("walk", "walk"),
    ("walked", "walk"),
    ("talk", "talk"),
    ("the", ""),
];
const TAGS: [&str; 4] = ["red", "Red", "green", "grey"];
const FIELDS: &str =
    "t TEXT g TAG n NUMERIC p GEO v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2";

/// A store whose every command is a log entry.
struct Scene {
    store: Store,
    time_ms: u64,
}

fn call(words: &[&[u8]], time_ms: u64) -> RedisCall {
    RedisCall {
        unix_us: 1000 * (time_ms + 1_000_000),
        ..RedisCall::new(words.iter().copied().map(Bytes::copy_from_slice).collect())
    }
}

fn text(value: &Value) -> String {
    match value {
        Value::Bulk(text) | Value::Simple(text) | Value::Error(text) => {
            String::from_utf8_lossy(text).into()
        }
        Value::Integer(number) => number.to_string(),
        Value::Array(all) => Vec::from_iter(all.iter().map(text)).join(" "),
        Value::Map(all) => Vec::from_iter(
            all.iter().map(|(name, value)| format!("{} {}", text(name), text(value))),
        )
        .join(" "),
        Value::Null => String::new(),
        other => format!("{other:?}"),
    }
}

impl Scene {
    fn new() -> Scene {
        let mut store = Store::new();
        store.set_level(FeatureLevel::NEWEST);
        Scene { store, time_ms: 0 }
    }

    fn apply(&mut self, words: &[&[u8]]) -> Value {
        let index = Index(self.store.index().0 + 1);
        self.store.at(index, self.time_ms);
        let reply = commands::apply(&mut self.store, &call(words, self.time_ms));
        self.store.end_entry();
        reply
    }

    fn run(&mut self, line: &str) -> String {
        text(&self.apply(&Vec::from_iter(line.split(' ').map(str::as_bytes))))
    }

    /// Runs a search as a clerk does, on this many groups. `between` runs after the first round.
    fn probe(
        &mut self,
        words: &[&[u8]],
        groups: u16,
        mut between: impl FnMut(&mut Scene),
    ) -> (Option<Value>, u32) {
        let (whole, width) = (call(words, self.time_ms), HASH_SLOT_COUNT / groups);
        let (mut probing, mut probes) =
            Probing::new(&whole, (0..groups).map(|it| it * width).collect());
        for round in 1.. {
            let sight = |(probe, group): (&RedisCall, u16)| {
                self.store.sight(
                    probe,
                    (group.into(), vec![(group * width, (group + 1) * width - 1)]),
                    false,
                )
            };
            match probing.take(&whole, probes.iter().zip(0..).map(sight).collect()) {
                Progress::Probe(next) => probes = next,
                Progress::Reply(reply) => return (Some(reply), round),
                _ => break,
            }
            between(self);
        }
        (None, 0)
    }

    /// Reads the documents of an index with plain commands.
    fn scan(&mut self, is_json: bool) -> BTreeMap<String, Document> {
        let keys = self.run("KEYS d*");
        let document = |key: &str| {
            (self.run(&format!("TYPE {key}")) == if is_json { "ReJSON-RL" } else { "hash" })
                .then_some(())?;
            let [words, tags, number, place, vector] =
                ["t", "g", "n", "p", "w"].map(|field| match is_json {
                    true => {
                        self.run(&format!("JSON.GET {key} $.{field}")).replace(['[', ']', '"'], "")
                    }
                    false => self.run(&format!("HGET {key} {field}")),
                });
            let split = |text: &str, by| {
                Vec::from_iter(
                    text.split(by).filter(|it| !["", "the"].contains(it)).map(str::to_lowercase),
                )
            };
            let number =
                Some(number).filter(|it| !it.is_empty()).map(|it| it.parse()).transpose().ok()?;
            let latitude = place.split_once(',').map(|it| it.1.parse().unwrap());
            Some((
                key.to_owned(),
                Document {
                    words: split(&words, '-'),
                    tags: split(&tags, ','),
                    number,
                    latitude,
                    vector: vector.parse().ok(),
                },
            ))
        };
        keys.split(' ').filter_map(document).collect()
    }
}

#[derive(Debug)]
struct Document {
    words: Vec<String>,
    tags: Vec<String>,
    number: Option<i32>,
    latitude: Option<i32>,
    vector: Option<i32>,
}

type Test = Box<dyn Fn(&Document) -> bool>;

/// A query, and what it means.
fn query(rng: &mut ChaCha8Rng, depth: u32) -> (String, Test) {
    let [(word, stem), (next, _)] = [0; 2].map(|_| *WORDS[..6].choose(rng).unwrap());
    let (tag, low, width) =
        (*TAGS.choose(rng).unwrap(), rng.random_range(-3..9), rng.random_range(0..4));
    let has_word = |test: Box<dyn Fn(&str) -> bool>| -> Test {
        Box::new(move |it| it.words.iter().any(|one| test(one)))
    };
    match rng.random_range(0..if depth == 0 { 9 } else { 16 }) {
        0 => (word.into(), has_word(Box::new(move |it| WORDS.contains(&(it, stem))))),
        1 => (format!("@t:{stem}*"), has_word(Box::new(move |it| it.starts_with(stem)))),
        2 => ("*alk".into(), has_word(Box::new(|it| it.ends_with("alk")))),
        3 => ("%rune%".into(), has_word(Box::new(|it| ["run", "rung"].contains(&it)))),
        4 => (
            format!("\"{word} {next}\""),
            Box::new(move |it| it.words.windows(2).any(|pair| pair == [word, next])),
        ),
        5 => (
            format!("@g:{{{tag} | gree*}}"),
            Box::new(move |it| {
                it.tags.iter().any(|one| *one == tag.to_lowercase() || one == "green")
            }),
        ),
        6 => (
            format!("@n:[({low} {}]", low + width),
            Box::new(move |it| it.number.is_some_and(|it| low < it && it <= low + width)),
        ),
        7 => (
            format!("@p:[5 {low} {} km]", 111 * width + 50),
            Box::new(move |it| it.latitude.is_some_and(|it| (it - low).abs() <= width)),
        ),
        8 => (
            format!("@v:[VECTOR_RANGE {} $v]", width * width),
            Box::new(move |it| it.vector.is_some_and(|it| (it - 4).abs() <= width)),
        ),
        kind => {
            let ((one, first), (other, second)) = (query(rng, depth - 1), query(rng, depth - 1));
            match kind {
                9..12 => (format!("({one} {other})"), Box::new(move |it| first(it) && second(it))),
                12..14 => {
                    (format!("({one} | {other})"), Box::new(move |it| first(it) || second(it)))
                }
                14 => (format!("({one} ~{other})"), first),
                _ => (format!("(-{one})"), Box::new(move |it| !first(it))),
            }
        }
    }
}

fn write(scene: &mut Scene, rng: &mut ChaCha8Rng) {
    let [key, other] = [0; 2].map(|_| {
        format!("{}{}", ["d", "d", "d{x}", "e"].choose(rng).unwrap(), rng.random_range(0..25))
    });
    let words =
        Vec::from_iter((0..rng.random_range(0..5)).map(|_| WORDS.choose(rng).unwrap().0)).join("-");
    let ([tag, second], [number, latitude, vector]) =
        ([0; 2].map(|_| TAGS.choose(rng).unwrap()), [0; 3].map(|_| rng.random_range(0..9_u8)));
    let line = match rng.random_range(0..40) {
        0..9 => {
            // The model reads `w`, which says what `v` holds.
            let line = format!(
                "HSET {key} t {words} g {tag},{second} n {number} p 5,{latitude} w {vector} v"
            );
            let blob = f32::from(vector).to_le_bytes();
            scene.apply(&Vec::from_iter(line.split(' ').map(str::as_bytes).chain([&blob[..]])));
            return;
        }
        9..18 => format!(
            r#"JSON.SET {key} $ {{"t":"{words}","g":["{tag}","{second}"],"n":{number},"p":"5,{latitude}","w":{vector},"v":[{vector}]}}"#
        ),
        18 => format!("HSET {key} n wrong"),
        19 => format!("HDEL {key} t n"),
        20 => format!("JSON.NUMINCRBY {key} $.n 1"),
        21 => format!("JSON.DEL {key} $.g[0]"),
        22 => format!(r#"JSON.MERGE {key} $ {{"t":"{words}","p":null}}"#),
        23 | 24 => format!("DEL {key} {other}"),
        25 => format!("SET {key} text"),
        26 => format!("RENAME {key} {other}"),
        27 => format!("COPY {key} {other} REPLACE"),
        28 => format!("MOVE {key} 1"),
        29 | 30 => format!("PEXPIRE {key} {}", 1 + 10 * number),
        31 => format!("PEXPIREAT {key} {}", scene.time_ms + 1_000_050),
        32 | 33 => format!("HPEXPIRE {key} {} FIELDS 2 g n", 1 + 10 * number),
        34 if number == 0 => "SWAPDB 0 1".into(),
        35 => {
            // A transaction that searches its own writes, and is undone.
            let lines = [
                &format!("DEL {key}")[..],
                &format!("HSET {other} g red"),
                "FT.SEARCH h *",
                "FT.SEARCH j *",
                "FLUSHALL",
            ];
            let time_ms = scene.time_ms;
            scene.store.all_or_nothing(|store| {
                let calls = lines
                    .map(|line| call(&Vec::from_iter(line.split(' ').map(str::as_bytes)), time_ms));
                calls[..4 + usize::from(number == 0)]
                    .iter()
                    .for_each(|call| _ = commands::apply(store, call));
                None::<()>
            });
            "PING".into()
        }
        36 => {
            // Half of the hash slots leave, and the keys of a part of those come back.
            let first = rng.random_range(0..HASH_SLOT_COUNT / 2);
            let back = Vec::from_iter(
                scene.store.entries_from(first + 500..=first + 8191, (0, 0)).map(|it| it.1.clone()),
            );
            scene.store.cut(first..=first + 8191);
            scene.store.build_indexes_further();
            back.into_iter().for_each(|entry| scene.store.restore(entry));
            "PING".into()
        }
        37 => {
            let (old, mut new) =
                (&scene.store, Store::decode(scene.store.snapshot().encode_chunks()).unwrap());
            new.set_level(FeatureLevel::NEWEST);
            new.at(old.index(), old.time_ms());
            new.set_unix(old.unix_origin_ms());
            new.set_functions_and_users(
                old.functions().clone(),
                std::sync::Arc::new(Bytes::from((**old.users()).clone()).try_into().unwrap()),
            );
            scene.store = new;
            "PING".into()
        }
        38 => return scene.store.remove_expired(2),
        _ => return scene.time_ms += 20,
    };
    scene.run(&line);
}

#[test]
fn random_queries_equal_a_plain_scan() {
    let mut matches = 0;
    for seed in 0..6 {
        let (mut rng, mut scene) = (ChaCha8Rng::seed_from_u64(seed), Scene::new());
        (0..50).for_each(|_| write(&mut scene, &mut rng));
        let paths = FIELDS.split(' ').map(|it| {
            if it.len() == 1 && it.chars().all(char::is_alphabetic) {
                format!("$.{it} AS {it}")
            } else {
                it.into()
            }
        });
        assert_eq!(scene.run(&format!("FT.CREATE h PREFIX 1 d SCHEMA {FIELDS}")), "OK");
        assert_eq!(
            scene.run(&format!(
                "FT.CREATE j ON JSON PREFIX 1 d SCHEMA {}",
                Vec::from_iter(paths).join(" ")
            )),
            "OK"
        );
        for round in 0..250 {
            (0..rng.random_range(0..12)).for_each(|_| write(&mut scene, &mut rng));
            let (is_json, (filter, test)) = (rng.random(), query(&mut rng, 3));
            let mut expected =
                Vec::from_iter(scene.scan(is_json).into_iter().filter(|it| test(&it.1)));
            let (mut query, blob) = (filter, 4_f32.to_le_bytes());
            if round % 4 == 0 {
                query = format!("({query})=>[KNN 3 @v $v]");
                expected.retain(|it| it.1.vector.is_some());
                expected.sort_by_key(|it| it.1.vector.map(|vector| (vector - 4).abs()));
                expected.truncate(3);
            }
            expected.sort_by_key(|it| it.1.number.map_or(i32::MAX, |number| -number));
            let search = |options: &'static str| {
                let head = [
                    &b"FT.SEARCH"[..],
                    if is_json { b"j" } else { b"h" },
                    query.as_bytes(),
                    b"PARAMS",
                    b"2",
                    b"v",
                    &blob,
                ];
                Vec::from_iter(head.into_iter().chain(options.split(' ').map(str::as_bytes)))
            };
            let keys = expected.iter().skip(1).take(20).map(|it| it.0.clone());
            let found = text(&scene.apply(&search("DIALECT 2 NOCONTENT SORTBY n DESC LIMIT 1 20")));
            assert_eq!(
                found,
                Vec::from_iter([expected.len().to_string()].into_iter().chain(keys)).join(" "),
                "seed {seed}: {query}"
            );
            let ranked = search("DIALECT 2 WITHSCORES LIMIT 0 5");
            let whole = scene.apply(&ranked);
            assert_eq!(scene.probe(&ranked, 4, |_| {}), (Some(whole), 2), "seed {seed}: {query}");
            matches += expected.len();
        }
    }
    assert!(matches > 3000, "{matches}");
}

#[test]
fn parameters_are_never_syntax() {
    let mut scene = Scene::new();
    scene.run(&format!("FT.CREATE h SCHEMA {FIELDS}"));
    scene.run("HSET plain t walk g red n 1");
    for value in
        ["walk|talk", "*", "re*", "red}|@n:[1 1]", "-talk", "$other", "(0", "\"walk\"", "w'*'"]
    {
        scene.apply(&[b"HSET", b"odd", b"g", value.as_bytes()]);
        let mut search = |query: &str| {
            let options = "NOCONTENT DIALECT 2 PARAMS 4 other walk p".split(' ').chain([value]);
            text(&scene.apply(&Vec::from_iter(
                ["FT.SEARCH", "h", query].into_iter().chain(options).map(str::as_bytes),
            )))
        };
        assert_eq!(
            [search("@g:{$p}"), search("@t:$p"), search("$p")],
            ["1 odd", "0", "0"],
            "{value}"
        );
        assert!(search("@n:[$p 5]").starts_with("Syntax error"), "{value}");
    }
}

#[test]
fn search_on_several_groups_runs_again_only_if_a_match_has_changed() {
    let mut scene = Scene::new();
    ["FT.CREATE h SCHEMA g TAG", "HSET a g red", "HSET b g blue"]
        .into_iter()
        .for_each(|line| _ = scene.run(line));
    let mut rounds = |lines: &[&str], times: usize| {
        let mut left = 0..times;
        let between = |scene: &mut Scene| {
            left.next().into_iter().for_each(|_| lines.iter().for_each(|it| _ = scene.run(it)))
        };
        scene.probe(&[b"FT.SEARCH", b"h", b"@g:{red}"], 2, between).1
    };
    assert_eq!(rounds(&["HSET b g green", "HSET c g blue", "DEL c"], 9), 2);
    assert_eq!(rounds(&["HSET b g red", "HSET b g blue"], 1), 3, "it has matched in between");
    assert_eq!(rounds(&["HINCRBY a other 1"], 9), 0, "it locks the store");
}

#[test]
fn new_index_is_built_in_short_steps_beside_writes() {
    let mut scene = Scene::new();
    (0..20_000)
        .for_each(|number| _ = scene.run(&format!("HSET {{{}}}{number} n {number}", number % 2)));
    scene.run("FT.CREATE h SCHEMA n NUMERIC");
    let (search, before, mut steps) =
        (call(&[b"FT.SEARCH", b"h", b"*"], 0), scene.store.resident_bytes(), 0);
    while scene.store.has_unbuilt_indexes() {
        assert!(scene.store.awaits_index(&search));
        scene.store.build_indexes_further();
        scene.run(&format!("DEL {{0}}{}", 2 * steps));
        steps += 1;
    }
    assert!(steps > 50 && !scene.store.awaits_index(&search), "{steps}");
    assert_eq!(scene.run("FT.SEARCH h * LIMIT 0 0"), (20_000 - steps).to_string());
    assert!(scene.store.resident_bytes() > before + 20_000 * 100, "the index counts as memory");
}

/// The room of the indexes of [`Scene::tight`].
const INDEX_BYTES_MAX: u64 = 1 << 17;

impl Scene {
    /// A store that is full, among so many groups that its indexes have little room.
    fn tight() -> Scene {
        let mut scene = Scene::new();
        let groups = (128 << 20) / INDEX_BYTES_MAX;
        scene.store.set_index_capacity(Some(IndexCapacity {
            with_data: Some(0),
            alone: None,
            groups,
            index_bytes: u64::MAX,
        }));
        scene
    }

    fn build(&mut self, steps: usize) {
        for _ in 0..steps {
            if self.store.has_unbuilt_indexes() {
                self.store.build_indexes_further();
            }
        }
    }

    /// Counts the documents of an index outside the log.
    fn count_alone(&self, name: &str) -> String {
        let words = ["FT.SEARCH", name, "*", "LIMIT", "0", "0"].map(str::as_bytes);
        let search = call(&words, self.time_ms);
        assert!(!self.store.awaits_index(&search));
        text(&commands::query(&self.store, &search, self.time_ms))
    }
}

/// Distinct words.
fn words(numbers: std::ops::Range<u32>) -> String {
    Vec::from_iter(numbers.map(|number| format!("w{number}"))).join(",")
}

#[test]
fn index_stalls_at_its_memory_and_goes_on_once_it_fits() {
    let mut scene = Scene::tight();
    (0..200).for_each(|n| _ = scene.run(&format!("HSET k{n} t {}", words(10 * n..10 * n + 10))));
    scene.run("FT.CREATE h SCHEMA t TEXT");
    scene.build(1000);
    assert!(!scene.store.has_unbuilt_indexes() && scene.count_alone("h").starts_with("OOM"));
    assert!((INDEX_BYTES_MAX / 2..=INDEX_BYTES_MAX).contains(&scene.store.index_bytes()));
    let mut dropping = Scene { store: scene.store.clone(), time_ms: 0 };
    dropping.run("SET other type");
    assert_eq!(["FT.DROPINDEX h DD", "KEYS *"].map(|line| dropping.run(line)), ["OK", "other"]);

    (20..200).for_each(|n| _ = scene.run(&format!("DEL k{n}")));
    scene.build(1000);
    assert_eq!(scene.count_alone("h"), "20");

    scene.run(&format!("HSET huge t {}", words(0..100_000)));
    scene.build(1000);
    assert!(!scene.store.has_unbuilt_indexes() && scene.count_alone("h").starts_with("OOM"));
    scene.run("DEL huge");
    scene.build(1000);
    assert_eq!(scene.count_alone("h"), "20");
}

#[test]
fn document_with_a_wrong_type_is_left_out_although_its_other_values_have_no_room() {
    let mut scene = Scene::tight();
    let (repeated, vector) = ("0,".repeat(999), format!("[{}1]", "1,".repeat(99)));
    let shape = "VECTOR FLAT 6 TYPE FLOAT64 DIM 100 DISTANCE_METRIC L2";
    scene
        .run(&format!("FT.CREATE j ON JSON SCHEMA $.v[{repeated}0] AS v {shape} $.n AS n NUMERIC"));
    for (number, wanted) in [("true", "0"), ("1", "OOM"), ("false", "0")] {
        assert_eq!(scene.run(&format!(r#"JSON.SET k $ {{"v":[{vector}],"n":{number}}}"#)), "OK");
        assert!(scene.run("FT.SEARCH j * LIMIT 0 0").starts_with(wanted), "{number}");
        assert!(scene.store.index_bytes() < 1000);
    }
}

/// STORE-11. The other groups of its node may build theirs at the same time.
#[test]
fn index_takes_its_part_of_the_room_and_its_searches_wait_for_more() {
    let (mut scene, mut renewals) = (Scene::new(), 0);
    let announce = |scene: &mut Scene| {
        let (index_bytes, groups) = (scene.store.index_bytes(), 64);
        let capacity =
            IndexCapacity { with_data: None, alone: Some(128 << 20), groups, index_bytes };
        scene.store.set_index_capacity(Some(capacity));
        index_bytes + (144 << 20) / groups
    };
    let mut bytes_max = announce(&mut scene);
    (0..800).for_each(|n| _ = scene.run(&format!("HSET k{n} t {}", words(100 * n..100 * n + 100))));
    scene.run("FT.CREATE h SCHEMA t TEXT");
    let search = call(&[b"FT.SEARCH", b"h", b"*"], scene.time_ms);
    while scene.store.awaits_index(&search) {
        scene.build(10_000);
        assert!(scene.store.index_bytes() <= bytes_max && renewals < 20);
        if scene.store.needs_new_capacity() {
            (bytes_max, renewals) = (announce(&mut scene), renewals + 1);
        }
    }
    assert_eq!((scene.count_alone("h").as_str(), renewals > 1), ("800", true));
}

/// STORE-11. One replica builds eagerly, one now and then, and one starts anew before each search.
#[test]
fn replicas_refuse_the_same_searches_however_far_they_have_built_their_indexes() {
    let (mut refused, mut answered) = (0, 0);
    for seed in 0..10 {
        let (mut rng, mut replicas) =
            (ChaCha8Rng::seed_from_u64(seed), [(); 3].map(|()| Scene::tight()));
        for line in ["FT.CREATE a SCHEMA t TEXT", "FT.CREATE b SCHEMA t TAG SORTABLE"] {
            replicas.iter_mut().for_each(|it| _ = it.run(line));
        }
        for step in 0..400 {
            let (key, first) = (rng.random_range(0..16), rng.random_range(0..3000));
            let line = match rng.random_range(0..10) {
                0..5 => format!(
                    "HSET {{{}}}{key} t {}",
                    key % 5,
                    words(first..first + rng.random_range(1..220))
                ),
                5..7 => format!("DEL {{{}}}{key}", key % 5),
                _ => format!("FT.SEARCH {} * LIMIT 0 0", ["a", "b"][key % 2]),
            };
            replicas[0].build(1000);
            replicas[1].build(rng.random_range(0..2));
            replicas[2].store = replicas[2].store.clone();
            let replies = replicas.each_mut().map(|it| it.run(&line));
            assert!(
                replies.iter().all(|it| *it == replies[0]),
                "seed {seed}, step {step}: {replies:?}"
            );
            assert!(replicas.iter().all(|it| it.store.index_bytes() <= INDEX_BYTES_MAX));
            match line.starts_with("FT.SEARCH") {
                true if replies[0].starts_with("OOM") => refused += 1,
                true => {
                    assert_eq!(replies[0], replicas[0].run("DBSIZE"));
                    answered += 1;
                }
                false => {}
            }
        }
    }
    assert!(refused > 100 && answered > 100, "{refused} refused, {answered} answered");
}

#[test]
fn user_searches_only_indexes_whose_keys_it_may_read() {
    let mut scene = Scene::new();
    [
        "FT.CREATE own PREFIX 1 app:a SCHEMA g TAG",
        "FT.CREATE all SCHEMA g TAG",
        "ACL SETUSER u on %R~app:* +@all",
    ]
    .into_iter()
    .for_each(|line| _ = scene.run(line));
    let mut run = |line: &str| {
        let call = RedisCall {
            user: "u".into(),
            database: Database::FIRST,
            ..call(&Vec::from_iter(line.split(' ').map(str::as_bytes)), 0)
        };
        text(&commands::apply(&mut scene.store, &call))
    };
    assert_eq!(run("FT.SEARCH own *"), "0");
    let script = "EVAL return(redis.call('ft.search','all','*')) 0";
    for line in [
        "FT.SEARCH all *",
        "FT.AGGREGATE all *",
        "FT.TAGVALS all g",
        "FT.CREATE new SCHEMA g TAG",
        "FT.DROPINDEX own DD",
        script,
    ] {
        assert!(run(line).starts_with("NOPERM"), "{line}: {}", run(line));
    }
}

#[test]
fn search_follows_a_moving_shard_and_takes_no_lock() {
    let mut scene = Scene::new();
    ["FT.CREATE h SCHEMA g TAG", "HSET a g red"].into_iter().for_each(|line| _ = scene.run(line));
    let search = call(&[b"FT.SEARCH", b"h", b"*", b"NOCONTENT"], 0);
    let (mut probing, mut probes) = Probing::new(&search, vec![0]);
    // The first group loses one shard after the other, to a group that the clerk has not known.
    let mut borders = (1..=20).rev().map(|step| step * 800).chain(std::iter::repeat(800));
    let reply = loop {
        let border = borders.next().unwrap();
        let sight = |probe: &RedisCall| match probe.slots[0].0 < border {
            true => scene.store.sight(probe, (1, vec![(0, border - 1)]), false),
            false => scene.store.sight(probe, (2, vec![(border, 16_383)]), false),
        };
        match probing.take(&search, probes.iter().map(sight).collect()) {
            Progress::Probe(next) => probes = next,
            Progress::Reply(reply) => break reply,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(text(&reply), "1 a");
}

#[test]
fn query_whose_clauses_match_too_much_is_refused() {
    let mut scene = Scene::new();
    scene.run("FT.CREATE h SCHEMA t TEXT");
    (0..4096).for_each(|at| _ = scene.run(&format!("HSET {at} t common,w{at}")));
    let mut search = |words: Vec<String>| {
        scene.run(&format!("FT.SEARCH h {} LIMIT 0 0 DIALECT 2", words.join("|")))
    };
    assert_eq!(search((0..4000).map(|at| format!("w{at}")).collect()), "4000");
    for (word, count) in [("common", 4000), ("~common", 4000), ("w1*", 65)] {
        assert!(search(vec![word.into(); count]).contains("exceeds maximum"), "{word}");
    }
}

#[test]
fn paths_of_one_command_share_its_work() {
    let mut scene = Scene::new();
    scene.run(&format!("JSON.SET a $ [\"{}\"]", "x".repeat(1 << 20)));
    let mut get = |count| scene.run(&format!("JSON.MGET {}$[?(@==1)]", "a ".repeat(count)));
    assert_eq!(get(2), "[] []");
    assert!(get(600).starts_with("ERR"));
}

#[test]
fn path_that_takes_too_long_gives_no_wrong_result() {
    let (mut scene, slow) = (Scene::new(), format!("${}", "..*".repeat(9)));
    scene.run(&format!("FT.CREATE slow ON JSON SCHEMA {slow} AS f NUMERIC"));
    scene.run("FT.CREATE quick ON JSON SCHEMA $.n AS n NUMERIC");
    scene.run(&format!(
        "JSON.SET a $ {}\"{}\"{}",
        "[".repeat(99),
        "x".repeat(1 << 16),
        "]".repeat(99)
    ));
    assert_eq!(scene.run("FT.SEARCH slow -@f:[7,7]"), "0");
    assert!(scene.run("FT.INFO slow").contains("hash_indexing_failures 1"));
    assert!(scene.run(&format!("FT.SEARCH quick * RETURN 1 {slow}")).contains("take too long"));
}

#[test]
fn count_of_documents_waits_for_a_transaction_that_other_groups_may_have_applied() {
    let mut scene = Scene::new();
    scene.run("FT.CREATE h SCHEMA g TAG");
    let info = call(&[b"FT.INFO", b"h"], 0);
    let (mut probing, probes) = Probing::new(&info, vec![0]);
    let sight =
        |probe, is_locked| vec![scene.store.sight(probe, (1, vec![(0, 16_383)]), is_locked)];
    let Progress::Probe(next) = probing.take(&info, sight(&probes[0], true)) else { panic!() };
    assert!(matches!(probing.take(&info, sight(&next[0], false)), Progress::Reply(_)));
}
