//! Compares the operations on stored documents with the same operations on the values of `serde_json`.

use std::{cell::Cell, ops::Range};

use quorate_json::{
    DEPTH_MAX, Document, Edits, Error, Items, Layout, Node, Path, Type, compact, keep_outermost,
    store,
};
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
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
        4 => json!(
            ["", "\\", "}\u{1}", &"[\"".repeat(20), &"x\n".repeat(400), &"é]".repeat(1500)]
                .choose(rng)
        ),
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

/// Items in memory, and the bytes that were read or written.
#[derive(Clone, Default)]
struct Stored(Vec<Vec<u8>>, Cell<usize>);

impl Items for Stored {
    fn count(&self) -> usize {
        self.0.len()
    }

    fn get(&self, at: usize) -> &[u8] {
        let item = self.0.get(at).map_or(&[][..], Vec::as_slice);
        self.1.update(|bytes| bytes + item.len());
        item
    }

    fn range(&self, range: Range<usize>) -> Box<dyn Iterator<Item = &[u8]> + '_> {
        Box::new(range.map(|at| self.get(at)))
    }

    fn search(&self, key: &[u8]) -> usize {
        self.0.partition_point(|item| **item < *key)
    }

    fn splice(&mut self, range: Range<usize>, items: &[&[u8]]) {
        self.1.update(|bytes| bytes + range.len() + items.concat().len());
        self.0.splice(range, items.iter().map(|item| item.to_vec()));
    }
}

impl Stored {
    fn of(text: &[u8]) -> Stored {
        let mut stored = Stored::default();
        store(text, &mut stored);
        stored
    }

    fn text(&self) -> Vec<u8> {
        Document::of(self).root().text().into_owned()
    }

    /// Gives `edit` the outermost values that a path selects.
    fn edited(&self, path: &str, edit: impl Fn(Node<'_>, &mut Edits)) -> Result<Stored, Error> {
        let (document, mut edits) = (Document::of(self), Edits::default());
        let mut nodes =
            Path::parse(path.as_bytes())?.select(document.root(), &Default::default())?;
        keep_outermost(&mut nodes);
        nodes.into_iter().for_each(|node| edit(node, &mut edits));
        self.with(edits)
    }

    fn with(&self, edits: Edits) -> Result<Stored, Error> {
        if let Document::Text(text) = Document::of(self) {
            return Ok(Stored::of(&edits.apply(&text)?));
        }
        let mut changed = self.clone();
        edits.apply_to_tree(&mut changed).map(|()| changed)
    }

    /// Checks the sizes that it keeps, and that every item is part of the document.
    fn checked(&self) -> Value {
        let (document, mut open) = (Document::of(self), vec![]);
        open.push(document.root());
        let whole = document.root().text();
        while let Some(node) = open.pop() {
            assert_eq!(node.bytes(), node.text().len());
            let length = node.string().map_or_else(|| node.children().count(), |it| it.len());
            assert_eq!(node.length(), length);
            open.extend(node.children());
        }
        for at in (0..self.0.len()).filter(|_| self.0.len() < 12) {
            let mut fewer = self.clone();
            let is_summary = fewer.0.remove(at).len() == 28;
            assert!(is_summary || fewer.text() != *whole, "item {at} is garbage");
        }
        tree(&whole)
    }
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
    let (mut rng, mut selected, mut trees) = (ChaCha8Rng::seed_from_u64(1), 0, 0);
    for _ in 0..20_000 {
        let (root, new) = (random(&mut rng, 4), random(&mut rng, 1));
        let all = ["[*]", "[-1]", "[1:]", "[?(@>0)]", "..a", ".b", r#"["q\"]"]"#];
        let steps =
            Vec::from_iter((0..rng.random_range(1..3)).map(|_| *all.choose(&mut rng).unwrap()));
        let mut places = steps.iter().fold(vec![String::new()], |from, it| {
            from.iter().flat_map(|one| step(&root, one, it)).collect()
        });
        let (stored, path) = (Stored::of(&text(&root)), format!("${}", steps.concat()));
        assert_eq!(stored.text(), text(&root));
        let document = Document::of(&stored);
        trees += usize::from(stored.count() > 1);
        let nodes = Path::parse(path.as_bytes())
            .unwrap()
            .select(document.root(), &Default::default())
            .unwrap();
        let expected = places.iter().map(|it| root.pointer(it).unwrap().clone());
        assert_eq!(
            Vec::from_iter(nodes.iter().map(|it| tree(&it.text()))),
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
        assert_eq!(stored.with(replacing).unwrap().checked(), replaced, "{path} in {root}");
        assert_eq!(stored.with(removing).unwrap().checked(), removed, "{path} in {root}");
    }
    assert!(selected > 2000 && trees > 500, "{selected} values, {trees} trees");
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
        let merging =
            |node: Node<'_>, edits: &mut Edits| edits.merge(node, Node::of(&text(&patch)));
        let found = Stored::of(&text(&target)).edited("$", merging).unwrap().text();
        merge(&mut target, &patch);
        let mut layout = Layout::default();
        (layout.indent, layout.newline, layout.space) = (b"  ", b"\n", b" ");
        assert_eq!(tree(&layout.apply(found, usize::MAX).unwrap()), target);
    }
}

/// One of the edits that the commands make, for a value of any type.
fn edit(node: Node<'_>, edits: &mut Edits, (choice, at): (u8, usize), new: &[u8]) {
    let elements = node.elements();
    let at = at % (elements.count() + 1);
    match (node.kind(), choice) {
        (_, 0) if node.depth() > 0 => edits.remove(node),
        (_, 1) if node.depth() > 0 => edits.replace(node, new),
        (Type::Array, 2) => edits.remove_range(&elements, at..at + 2),
        (Type::Array, _) => edits.insert(&elements, at, &[b"[", new, b",7]"].concat()),
        (Type::String, _) => {
            edits.extend(node, &text(&json!("\"é".repeat(50 * usize::from(choice)))))
        }
        (Type::Object, _) => {
            let name = format!("{{\"n{}\":", new.len() % 5);
            edits.merge(node, Node::of(&[name.as_bytes(), new, b"}"].concat()));
        }
        _ => {}
    }
}

#[test]
fn tree_has_the_same_text_as_a_flat_document_after_any_edits() {
    let mut trees = 0;
    for seed in 0..40 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut flat = text(&json!({"a": [], "b": {}, "c": ""}));
        let mut stored = Stored::of(&flat);
        for step in 0..60 {
            let path = *["$", "$.*", "$.a", "$.b", "$.*[0]", "$.*.*", "$.a[-1]..a"]
                .choose(&mut rng)
                .unwrap();
            let (choice, new) =
                ((rng.random_range(0..9), rng.random_range(0..99)), text(&random(&mut rng, 2)));
            stored = stored.edited(path, |node, edits| edit(node, edits, choice, &new)).unwrap();
            let (path, mut edits) = (Path::parse(path.as_bytes()).unwrap(), Edits::default());
            let mut nodes = path.select(Node::of(&flat), &Default::default()).unwrap();
            keep_outermost(&mut nodes);
            nodes.into_iter().for_each(|node| edit(node, &mut edits, choice, &new));
            flat = edits.apply(&flat).unwrap();
            assert!(stored.text() == flat, "seed {seed}, step {step}");
        }
        stored.checked();
        trees += usize::from(stored.count() > 1);
        let emptied = stored.edited("$.*", |node, edits| edits.remove(node)).unwrap();
        assert!(emptied.text() == b"{}" && emptied.count() <= 2, "seed {seed}");
    }
    assert!(trees > 30, "{trees}");
}

#[test]
fn edit_touches_no_more_bytes_in_a_larger_document() {
    let touched = |size: usize| {
        let members = Value::from_iter((0..size).map(|n| (format!("m{n}"), json!({"n": n}))));
        let list = Vec::from_iter(0..size);
        let stored = Stored::of(&text(
            &json!({"in": {"all": members, "list": list, "text": "ab".repeat(8 * size)}}),
        ));
        let paths = ["$.in.all", "$.in.all.m77.n", "$.in.list", "$.in.list[-3]", "$.in.text"];
        let bytes = paths.into_iter().flat_map(|path| [2, 3].map(|choice| (path, choice))).map(
            |(path, choice)| {
                stored.1.set(0);
                stored
                    .edited(path, |node, edits| edit(node, edits, (choice, 500), b"true"))
                    .unwrap()
                    .1
                    .get()
            },
        );
        bytes.max().unwrap()
    };
    let (small, large) = (touched(1024), touched(64 * 1024));
    assert!(large < small + 200, "{small} bytes, and then {large}");
}

#[test]
fn long_strings_compare_like_their_values() {
    let mut rng = ChaCha8Rng::seed_from_u64(4);
    for _ in 0..500 {
        let common = "a\u{1}\"\n".repeat(*[0, 157, 158, 500].choose(&mut rng).unwrap());
        let [one, other] = [(); 2].map(|()| {
            let parts = ["\u{1f}", "\t", "\\", "!", "é", &"z".repeat(3000)].map(str::to_owned);
            common.clone() + &String::from_iter(parts.sample(&mut rng, 2).cloned())
        });
        let stored = Stored::of(&text(&json!([one, other])));
        for (sign, holds) in [("<", one < other), ("==", one == other)] {
            let (document, path) = (
                Document::of(&stored),
                Path::parse(format!("$[?($[0]{sign}$[1])]").as_bytes()).unwrap(),
            );
            assert_eq!(
                !path.select(document.root(), &Default::default()).unwrap().is_empty(),
                holds
            );
        }
    }
}

fn matches(stored: &Stored, pattern: &str) -> bool {
    let path = Path::parse(format!("$[?(@=~{})]", json!(pattern)).as_bytes()).unwrap();
    !path.select(Document::of(stored).root(), &Default::default()).unwrap().is_empty()
}

#[test]
fn pattern_finds_its_match_wherever_the_pieces_of_a_string_end() {
    for before in (2030..2050).chain([0, 1, 4090]) {
        let stored = Stored::of(&text(&json!(["-".repeat(before) + "ab\u{1}\"é cd\nef"])));
        let found =
            ["ab\u{1}\"é", "xy|ab.", "[a-b][b-c]", "(?i)É", r"\bcd\b", "(?m)^ef$", "f$", ""];
        let absent = ["ab\"", "[c-d][a-b]", r"\bd", "^ef", "d$", r#""\B"#];
        for pattern in found.into_iter().chain(absent) {
            assert_eq!(matches(&stored, pattern), found.contains(&pattern), "{before} {pattern}");
        }
    }
}

#[test]
fn anchored_pattern_reads_no_more_of_a_longer_string() {
    let read = |size: usize| {
        let stored = Stored::of(&text(&json!(["ab".repeat(size)])));
        stored.1.set(0);
        assert!(matches(&stored, "^a") && !matches(&stored, "^b"));
        stored.1.get()
    };
    let (small, large) = (read(4096), read(256 * 1024));
    assert!(large < small + 200, "{small} bytes, and then {large}");
}

#[test]
fn damaged_tree_causes_no_panic() {
    let mut rng = ChaCha8Rng::seed_from_u64(3);
    for _ in 0..3000 {
        let long = json!({"b": "x".repeat(5000), "a": ["y".repeat(3000), 1]});
        let mut stored = Stored::of(&text(&json!({"a": [long, random(&mut rng, 2)], "b": long})));
        for _ in 0..rng.random_range(1..4) {
            let [at, other] = [(); 2].map(|()| rng.random_range(0..stored.count()));
            let place = rng.random_range(0..=stored.0[at].len().min(30));
            match rng.random_range(0..4) {
                0 => stored.0.swap(at, other),
                1 => stored.0[at].truncate(place),
                2 => {
                    stored.0[at].insert(place, *b"\0\x01\x02\xff\"[]{},".choose(&mut rng).unwrap())
                }
                _ => stored.0[at]
                    .iter_mut()
                    .skip(place)
                    .take(1)
                    .for_each(|it| *it = rng.random_range(0..6)),
            }
        }
        for path in ["$", "$.*", "$..a", "$..b", "$.a[0:]"] {
            let (choice, new) = ((rng.random_range(0..5), 1), text(&random(&mut rng, 1)));
            stored = stored
                .edited(path, |node, edits| edit(node, edits, choice, &new))
                .unwrap_or(stored);
            assert!(stored.text().len() < 1 << 20 || stored.count() > 1);
        }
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
    let grow = |node: Node<'_>, edits: &mut Edits| edits.replace(node, &many);
    assert_eq!(Stored::of(&many).edited("$[0:90]", grow).err(), Some(Error::TooLarge));
}
