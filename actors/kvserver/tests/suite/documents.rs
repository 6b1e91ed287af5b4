//! A long JSON document is a tree. It answers like the flat text of feature level 10, wherever it goes.

use quorate_kvserver::{Reply, Value};
use quorate_protocol::FeatureLevel;
use quorate_test_support::size::sized;
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

use super::{
    deltas::Saved,
    loans::{Store, atomic},
};

fn document(size: usize) -> String {
    let list = Vec::from_iter((0..size).map(|n| n.to_string())).join(",");
    let members =
        Vec::from_iter((0..size).rev().map(|n| format!(r#""m{n}":{{"n":{n},"b":true}}"#)));
    let (members, text) = (members.join(","), "a\\n".repeat(size));
    format!(r#"{{"list":[{list}],"all":{{{members}}},"text":"{text}","n":1,"b":false}}"#)
}

/// Draws a command on a key.
fn step(key: &str, rng: &mut ChaCha8Rng) -> String {
    let [at, other] = [(); 2].map(|()| rng.random_range(-900..900));
    let member = format!("all.m{}", rng.random_range(0..30));
    let paths = [
        "list",
        "all",
        "text",
        "n",
        "b",
        &member,
        &format!("{member}.n"),
        &format!("list[{at}]"),
        "list[-1].list",
        "list[-3:]",
        "*",
        ".list",
        ".text",
        "all[?(@.n<3)]",
    ];
    let path = format!("{}.{}", ["", "$", "$"].choose(rng).unwrap(), paths.choose(rng).unwrap());
    let size = *[3, 800].choose(rng).unwrap();
    let values =
        ["7", "null", r#""x\"""#, "[]", r#"{"n":null,"m1":{"z":1},"new":2}"#, &document(size)];
    let value = values.choose(rng).unwrap();
    let (name, rest) = match rng.random_range(0..100) {
        0..3 => return format!("json.merge {key} $ {}", document(800)),
        3..6 => (*["del", "clear"].choose(rng).unwrap(), String::new()),
        6..14 => (*["set", "merge"].choose(rng).unwrap(), format!(" {value}")),
        14..30 => ("arrappend", format!(" {value} 1")),
        30..38 => ("arrinsert", format!(" {at} {value}")),
        38..46 => ("arrpop", format!(" {at}")),
        46..50 => ("arrtrim", format!(" {} {}", at / 300, other)),
        50..58 => (
            "arrindex",
            format!(
                " {} {at} {}",
                [value, &*other.to_string()].choose(rng).unwrap(),
                other % 3 * other
            ),
        ),
        58..66 => ("strappend", format!(r#" "{}""#, "é\\t".repeat(size))),
        66..74 => ("numincrby", format!(" {at}")),
        _ => (
            *[
                "get",
                "toggle",
                "type",
                "strlen",
                "arrlen",
                "objlen",
                "objkeys",
                "resp",
                "debug memory",
            ]
            .choose(rng)
            .unwrap(),
            String::new(),
        ),
    };
    format!("json.{name} {key} {path}{rest}")
}

/// Two stores with the same document: flat at level 10, and as a tree.
fn both() -> [Saved; 2] {
    [FeatureLevel(10), FeatureLevel::NEWEST].map(|level| {
        let mut saved = Saved::new(level, 8192);
        assert_eq!(saved.run(&format!("json.set k $ {}", document(800))), Value::OK);
        saved
    })
}

#[test]
fn tree_gives_the_replies_of_a_flat_document_across_checkpoints() {
    for seed in 0..sized(3, 40) {
        let (rng, [mut flat, mut tree]) = (&mut ChaCha8Rng::seed_from_u64(seed), both());
        for _ in 0..500 {
            let line = step("k", rng);
            assert!(flat.run(&line) == tree.run(&line), "seed {seed}: {line:.80}");
            if rng.random_ratio(1, 40) {
                tree.save();
                tree.log.machine = tree.restored(rng.random_range(100..3000));
            }
        }
        for line in ["json.get k", "json.debug memory k", "version k", "dump k"] {
            assert!(flat.run(line) == tree.run(line), "seed {seed}: {line}");
        }
    }
}

#[test]
fn flat_document_becomes_a_tree_once_the_level_has_risen() {
    let [mut flat, mut tree] = both();
    flat.log.machine.on_feature_level(FeatureLevel::NEWEST);
    assert_ne!(flat.run("memory usage k"), tree.run("memory usage k"));
    for line in ["json.get k", "json.numincrby k $.n 1", "json.get k", "memory usage k"] {
        assert!(flat.run(line) == tree.run(line), "{line}");
    }
}

#[test]
fn checkpoint_of_a_long_document_writes_only_what_was_edited() {
    let mut saved = Saved::new(FeatureLevel::NEWEST, 8192);
    saved.run(&format!("json.set k $ {}", document(50_000)));
    assert!(saved.save() > 2_000_000);
    for n in 0..10 {
        saved.run(&format!("json.arrinsert k $.list {} 1", n * 5000));
        saved.run(&format!("json.del k $.all.m{}", n * 5000));
    }
    let written = saved.save();
    assert!(written < 100_000, "{written} bytes");
    saved.restored(5000);
}

#[test]
fn long_document_is_edited_in_transactions_of_other_groups() {
    let (mut store, [mut flat, _], rng) = (Store::new(), both(), &mut ChaCha8Rng::seed_from_u64(1));
    store.ask(&format!("set a:large {}", "x".repeat(900_000)));
    store.ask(&format!("json.set b:k $ {}", document(800)));
    for _ in 0..150 {
        let line = step("b:k", rng);
        let (replies, expected) = (
            store.run(atomic(&["append a:large x", &line])),
            flat.run(&line.replacen("b:k", "k", 1)),
        );
        assert!(
            matches!(replies, Reply::Each(each) if each[1] == Reply::Redis(expected)),
            "{line:.80}"
        );
    }
    assert!(store.ask("json.get b:k") == flat.run("json.get k"));
}
