//! Compares the operations on compact texts with the same operations on a tree.

use quorate_json::{DEPTH_MAX, Edits, Error, Layout, Node, Path, compact, merged};
use rand::{Rng, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};

const NAMES: [&str; 5] = ["a", "b", "c", "q\"]", "é,\n"];

fn random(rng: &mut ChaCha8Rng, depth: u32) -> Value {
    let len = rng.random_range(0..4);
    match rng.random_range(0..if depth == 0 { 5 } else { 10 }) {
        0 => Value::Null,
        1 => json!(rng.random::<bool>()),
        2 => json!(rng.random::<i64>() >> rng.random_range(0..64)),
        3 => json!(f64::from_bits(rng.random())),
        4 => json!(["", "\\", "}\u{1}", &"[\"".repeat(20)].choose(rng)),
        5 | 6 => (0..len).map(|_| random(rng, depth - 1)).collect(),
        _ => (0..len).map(|_| (*NAMES.choose(rng).unwrap(), random(rng, depth - 1))).collect(),
    }
}

fn tree(text: &[u8]) -> Value {
    serde_json::from_slice(text).unwrap_or_else(|error| panic!("{error}: {}", text.escape_ascii()))
}

fn text(value: &Value) -> Vec<u8> {
    compact(&serde_json::to_vec_pretty(value).unwrap()).unwrap()
}

/// The places that one step selects in a tree, as JSON pointers.
fn step(root: &Value, from: &str, step: &str) -> Vec<String> {
    let children: Vec<String> = match root.pointer(from).unwrap() {
        Value::Array(all) => (0..all.len()).map(|at| format!("{from}/{at}")).collect(),
        Value::Object(all) => all.keys().map(|name| format!("{from}/{name}")).collect(),
        _ => vec![],
    };
    let is_array = root.pointer(from).unwrap().is_array();
    let named = |name: &str| {
        Vec::from_iter(children.iter().filter(|it| **it == format!("{from}/{name}")).cloned())
    };
    match step {
        "[*]" => children,
        "[-1]" => children.into_iter().next_back().filter(|_| is_array).into_iter().collect(),
        "[1:]" => children.into_iter().skip(1).filter(|_| is_array).collect(),
        "[?(@>0)]" => children
            .into_iter()
            .filter(|it| root.pointer(it).unwrap().as_f64() > Some(0.0))
            .collect(),
        "..a" => [named("a"), children.iter().flat_map(|it| self::step(root, it, step)).collect()]
            .concat(),
        ".b" => named("b"),
        _ => named(NAMES[3]),
    }
}

#[test]
fn paths_select_and_edit_what_they_do_in_a_tree() {
    let (mut rng, mut selected) = (ChaCha8Rng::seed_from_u64(1), 0);
    for _ in 0..20_000 {
        let (root, new) = (random(&mut rng, 4), random(&mut rng, 1));
        let all = ["[*]", "[-1]", "[1:]", "[?(@>0)]", "..a", ".b", r#"["q\"]"]"#];
        let steps =
            Vec::from_iter((0..rng.random_range(1..3)).map(|_| *all.choose(&mut rng).unwrap()));
        let mut places = steps.iter().fold(vec![String::new()], |from, it| {
            from.iter().flat_map(|one| step(&root, one, it)).collect()
        });
        let (document, path) = (text(&root), format!("${}", steps.concat()));
        assert_eq!(tree(&document), root);
        let nodes = Path::parse(path.as_bytes())
            .unwrap()
            .select(Node::of(&document), &Default::default())
            .unwrap();
        let expected = places.iter().map(|it| root.pointer(it).unwrap().clone());
        assert_eq!(
            Vec::from_iter(nodes.iter().map(|it| tree(it.text()))),
            Vec::from_iter(expected),
            "{path} in {root}"
        );
        selected += nodes.len();

        let (mut replacing, mut removing, mut replaced, mut removed) =
            (Edits::default(), Edits::default(), root.clone(), root.clone());
        for node in nodes {
            replacing.replace(node, &text(&new));
            removing.remove(node);
        }
        // Inner and later values go first, so that the places of the others stay valid.
        places.sort_by(|one, other| other.cmp(one));
        places.dedup();
        for place in places {
            *replaced.pointer_mut(&place).unwrap() = new.clone();
            let (parent, last) = place.rsplit_once('/').unwrap();
            match removed.pointer_mut(parent).unwrap() {
                Value::Array(all) => _ = all.remove(last.parse().unwrap()),
                object => _ = object.as_object_mut().unwrap().remove(last),
            }
        }
        assert_eq!(tree(&replacing.apply(&document).unwrap()), replaced, "{path} in {root}");
        assert_eq!(tree(&removing.apply(&document).unwrap()), removed, "{path} in {root}");
    }
    assert!(selected > 2000, "{selected}");
}

#[test]
fn merge_follows_the_rules_of_a_merge_patch() {
    fn merge(target: &mut Value, patch: &Value) {
        let Value::Object(changes) = patch else { return target.clone_from(patch) };
        let mut members = target.as_object().cloned().unwrap_or_default();
        for (name, change) in changes {
            match change {
                Value::Null => _ = members.remove(name),
                _ => merge(members.entry(name).or_insert(Value::Null), change),
            }
        }
        *target = members.into();
    }
    let mut rng = ChaCha8Rng::seed_from_u64(2);
    for _ in 0..5000 {
        let (mut target, patch) = (random(&mut rng, 3), random(&mut rng, 3));
        let found = merged(Some(Node::of(&text(&target))), Node::of(&text(&patch)));
        merge(&mut target, &patch);
        let mut layout = Layout::default();
        (layout.indent, layout.newline, layout.space) = (b"  ", b"\n", b" ");
        assert_eq!(tree(&layout.apply(found, usize::MAX).unwrap()), target);
    }
}

#[test]
fn repeated_name_keeps_its_first_place_and_its_last_value() {
    assert_eq!(
        compact(br#"{"b":1, "a":{"x":1,"x":2}, "\u0062":[3], "c":0}"#).unwrap(),
        br#"{"b":[3],"a":{"x":2},"c":0}"#
    );
}

#[test]
fn limits_are_refused() {
    let nested = |depth: usize| ["[".repeat(depth), "]".repeat(depth)].concat().into_bytes();
    let deepest = compact(&nested(DEPTH_MAX)).unwrap();
    assert_eq!(compact(&nested(DEPTH_MAX + 1)), Err(Error::TooDeep));
    let select = |path: &str, text| {
        Path::parse(path.as_bytes())?.select(Node::of(text), &Default::default())
    };
    let mut edits = Edits::default();
    edits.replace(select("$[0]", &deepest).unwrap()[0], &deepest);
    assert_eq!(edits.apply(&deepest), Err(Error::TooDeep));
    assert_eq!(
        select(&format!("${}", "..*".repeat(40)), &deepest).err(),
        Some(Error::TooManySteps)
    );
    assert_eq!(select(&format!("$[?{}", "(".repeat(5000)), &deepest).err(), Some(Error::TooDeep));
    let (many, mut edits) =
        (compact(format!("[{}0]", "0,".repeat(100_000)).as_bytes()).unwrap(), Edits::default());
    select("$[*]", &many).unwrap().into_iter().for_each(|node| edits.replace(node, &many));
    assert_eq!(edits.apply(&many), Err(Error::TooLarge));
}
