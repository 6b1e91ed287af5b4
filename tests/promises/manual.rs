//! Checks the manual against the binary's commands and the keys of `node.toml`.
//!
//! The tests build nothing. They read the binary's help.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use quorate_node::config::NodeConfig;

use crate::source::files;

/// Returns the lines in a page's fenced blocks, without comments.
fn commands_of(page: &Path) -> Vec<String> {
    let text =
        fs::read_to_string(page).unwrap_or_else(|error| panic!("{}: {error}", page.display()));
    let blocks = text.split("```").skip(1).step_by(2);
    // The first line of a block is its language.
    let lines = blocks.flat_map(|block| block.lines().skip(1));
    let lines = lines.map(|line| line.split(" #").next().unwrap_or_default().trim());
    lines.filter(|line| !line.is_empty()).map(str::to_string).collect()
}

/// Returns the paths of the README and all pages in `docs/`, relative to the repository root.
fn pages() -> Vec<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let paths = files(&root.join("docs"), ".md");
    let names = paths.iter().map(|path| path.strip_prefix(root).expect("it is below the root"));
    names.map(|name| name.display().to_string()).chain(["README.md".to_string()]).collect()
}

/// Returns the commands of all pages.
fn commands() -> Vec<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    pages().iter().flat_map(|page| commands_of(&root.join(page))).collect()
}

/// Returns the help of a subcommand, which may be nested.
fn help(subcommand: &str) -> String {
    let words = subcommand.split(' ');
    let asked = Command::new(env!("CARGO_BIN_EXE_quorate")).args(words).arg("--help").output();
    let answer = asked.expect("the binary was built with this test");
    let said = String::from_utf8_lossy(&answer.stderr);
    assert!(answer.status.success(), "`quorate {subcommand}` does not exist: {said}");
    String::from_utf8_lossy(&answer.stdout).into_owned()
}

/// Returns whether an option takes a value, or `None` if the help does not list it.
fn option(help: &str, name: &str) -> Option<bool> {
    let lines = help.lines().filter(|line| line.trim_start().starts_with('-'));
    let mut found = lines.filter_map(|line| {
        let (_, rest) = line.split_once(name)?;
        rest.chars().next().is_none_or(|c| c == ' ').then(|| rest.trim_start().starts_with('<'))
    });
    found.next()
}

/// Returns a subcommand's minimum and maximum number of positional arguments.
fn places(help: &str, subcommand: &str) -> (usize, usize) {
    let usage = help.lines().find_map(|line| line.trim().strip_prefix("Usage:"));
    let usage = usage.unwrap_or_else(|| panic!("the help of `{subcommand}` has no usage"));
    let own = 1 + subcommand.split(' ').count();
    let mut words = usage.split_whitespace().skip(own).peekable();
    let (mut least, mut most) = (0, 0);
    while let Some(word) = words.next() {
        if word.starts_with("--") {
            words.next_if(|value| value.starts_with('<'));
        } else if word.starts_with('<') {
            least += 1;
            most += if word.ends_with("...") { usize::MAX / 2 } else { 1 };
        } else if word.starts_with('[') && word != "[OPTIONS]" {
            most += if word.ends_with("...") { usize::MAX / 2 } else { 1 };
        }
    }
    (least, most)
}

fn check(line: &str, arguments: &str) {
    // A quoted text is one word.
    let arguments = Vec::from_iter(arguments.split('\'').step_by(2)).join("text");
    let mut words = arguments.split_whitespace();
    let subcommand = words.next().unwrap_or_else(|| panic!("`{line}` names no subcommand"));
    let mut subcommand = subcommand.to_string();
    let mut help = help(&subcommand);
    if help.contains("\nCommands:") {
        let of_it = words.next().unwrap_or_else(|| panic!("`{line}` names no subcommand of it"));
        subcommand = format!("{subcommand} {of_it}");
        help = self::help(&subcommand);
    }
    let mut given = 0;
    while let Some(word) = words.next() {
        match word.starts_with("--") {
            false => given += 1,
            true => match option(&help, word) {
                None => panic!("`{line}`: `quorate {subcommand}` has no {word}\n{help}"),
                Some(false) => {}
                Some(true) => {
                    assert!(words.next().is_some(), "`{line}`: {word} takes a value");
                }
            },
        }
    }
    let (least, most) = places(&help, &subcommand);
    assert!((least..=most).contains(&given), "`{line}` has {given} arguments\n{help}");
}

#[test]
fn readme_has_one_cargo_command_to_run_and_one_to_test() {
    let readme = Path::new(env!("CARGO_MANIFEST_DIR")).join("README.md");
    let cargo = commands_of(&readme).into_iter().filter(|line| line.contains("cargo "));
    let cargo: Vec<String> = cargo.collect();
    assert_eq!(cargo, ["cargo run -- local", "cargo test --workspace"]);
}

#[test]
fn binary_accepts_every_command_of_the_manual() {
    let mut checked = 0;
    for line in commands() {
        let own = line.strip_prefix("cargo run -- ").or(line.strip_prefix("quorate "));
        if let Some(arguments) = own {
            check(&line, arguments.split(" | ").next().unwrap_or_default());
            checked += 1;
        }
    }
    assert!(checked >= 30, "the manual shows how to use the binary; {checked} commands are left");
}

/// Returns a page's fenced lines and inline code in order, each with whether it is in a shell
/// block. `told` in packaging/pages.sh parses pages the same way.
fn snippets(name: &str) -> Vec<(String, bool)> {
    let (mut snippets, mut fence) = (vec![], None);
    for line in page(name).lines() {
        match (line.trim_start().strip_prefix("```"), fence.is_some()) {
            (Some(language), false) => fence = Some(language == "sh"),
            (Some(_), true) => fence = None,
            (None, true) => {
                match snippets
                    .last_mut()
                    .filter(|(last, _): &&mut (String, _)| last.ends_with('\\'))
                {
                    Some((last, _)) => {
                        *last = format!("{}{}", last.trim_end_matches('\\'), line.trim())
                    }
                    None => snippets.push((line.trim().to_string(), fence == Some(true))),
                }
            }
            (None, false) => {
                snippets
                    .extend(line.split('`').skip(1).step_by(2).map(|code| (code.into(), false)));
            }
        }
    }
    snippets
}

/// Commands that no script runs verbatim: page, command prefix, and the test that covers it
/// instead.
const OTHERWISE: &[(&str, &str, &str)] = &[
    ("docs/operate/encryption.md", "quorate rotate-ca", "tests/processes/rotation.rs"),
    ("README.md", "cargo test", "this test is a part of it"),
    ("docs/operate/archive.md", "", "tests/processes/archive.rs"),
    ("docs/operate/copies.md", "quorate fork", "tests/processes/copies.rs"),
    (
        "docs/operate/growing.md",
        "quorate ",
        "tests/processes/growing.rs and tests/processes/steering.rs",
    ),
    ("docs/operate/growing.md", "echo quorate://", "`joining` of packaging/namespaces.sh"),
    ("docs/operate/machines.md", "echo quorate://", "`joining` of packaging/namespaces.sh"),
    ("docs/start/import.md", "quorate ", "tests/processes/import.rs"),
    ("docs/operate/inspecting.md", "", "tests/processes/inspect.rs and page.rs"),
    (
        "docs/operate/machines.md",
        "export QUORATE_URL",
        "packaging/zones.sh takes the line of `init`",
    ),
    ("docs/operate/load.md", "quorate bench", "tests/processes/overload.rs"),
    ("docs/operate/by-hand.md", "cd ", "packaging/three-machines.sh is there"),
    ("docs/operate/packages.md", "cargo build", "cargo"),
    ("docs/operate/packages.md", "packaging/debian.sh", "packaging/test.sh and .ci/run"),
    ("docs/operate/packages.md", "sudo apt install", "packaging/test.sh"),
    ("docs/operate/operating.md", "sudo quorate doctor", "tests/processes/doctor.rs"),
    ("docs/use/families.md", "quorate shards family", "tests/processes/families.rs"),
    ("docs/use/own-service.md", "cargo run", "tests/processes/service.rs"),
    ("docs/internals/testing.md", "cargo ", "it runs tests"),
    ("docs/internals/testing.md", "QUORATE_", "it runs tests"),
    ("docs/internals/testing.md", "mkdir ", "mkdir"),
    (
        "docs/internals/testing.md",
        "quorate sim --soak",
        "packaging/one-machine.sh, from docs/start/tour.md",
    ),
];

#[test]
fn every_command_of_the_manual_is_covered_by_a_test() {
    let scripts = [
        "one-machine",
        "three-machines",
        "three-packages",
        "container",
        "zones",
        "kubernetes/test",
    ];
    let scripts = scripts.map(|name| page(&format!("packaging/{name}.sh"))).concat();
    // The scripts name a page, followed by a quoted command prefix.
    let followed = scripts.match_indices(".md ").filter_map(|(at, dot)| {
        let name = scripts[..at].rsplit([' ', '/']).next()?;
        let rest = &scripts[at + dot.len()..];
        let quote = rest.chars().next().filter(|first| ['\'', '"'].contains(first))?;
        Some((format!("{name}.md"), rest[1..].split(quote).next()?))
    });
    let followed: Vec<(String, &str)> = followed.collect();
    let (mut untried, mut tried) = (vec![], 0);
    for name in pages() {
        let snippets = snippets(&name);
        let first =
            |start: &str| snippets.iter().position(|(command, _)| command.starts_with(start));
        let own = followed.iter().filter(|(page, _)| name.ends_with(page.as_str()));
        let scripted: BTreeSet<usize> = own.filter_map(|(_, start)| first(start)).collect();
        for (place, (command, _)) in
            snippets.iter().enumerate().filter(|(_, (_, is_shell))| *is_shell)
        {
            let is = |page: &str, start: &str| page == name && command.starts_with(start);
            let is_listed = OTHERWISE.iter().any(|(page, start, _)| is(page, start));
            match scripted.contains(&place) || is_listed {
                true => tried += 1,
                false => untried.push(format!("{name}: {command}")),
            }
        }
    }
    assert!(
        untried.is_empty(),
        "\n  {}\n\nHave packaging/one-machine.sh follow it, or name here what tries it.\n",
        untried.join("\n  ")
    );
    assert!(tried >= 70, "the manual shows what to do; {tried} commands are left");
}

/// Returns the targets of a page's links within the repository, each as a path and an anchor.
fn links(name: &str) -> Vec<(PathBuf, String)> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(name);
    let text = page(name);
    let targets = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    let resolve = |target: &str| {
        let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
        let file = if file.is_empty() { path.clone() } else { path.with_file_name(file) };
        (file, anchor.to_string())
    };
    targets.filter(|target| !target.contains("://")).map(resolve).collect()
}

/// Returns the anchors of a page's headings, as GitHub derives them.
fn anchors(text: &str) -> Vec<String> {
    let headings = text.lines().filter(|line| line.starts_with('#'));
    let titles = headings.map(|line| line.trim_start_matches('#').trim().to_lowercase());
    let is_dropped = |c: char| !c.is_alphanumeric() && !"-_".contains(c);
    titles.map(|title| title.replace(' ', "-").replace(is_dropped, "")).collect()
}

#[test]
fn every_link_has_a_target() {
    let others = ["ARCHITECTURE.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md"];
    for name in pages().into_iter().chain(others.map(String::from)) {
        for (file, anchor) in links(&name) {
            assert!(file.exists(), "{name} links to {file:?}, which does not exist");
            if !anchor.is_empty() {
                let text = fs::read_to_string(&file).expect("it is a page");
                assert!(anchors(&text).contains(&anchor), "{name}: {file:?} has no #{anchor}");
            }
        }
    }
}

#[test]
fn the_index_lists_every_page() {
    let listed: BTreeSet<PathBuf> =
        links("docs/README.md").into_iter().map(|(file, _)| file).collect();
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs");
    for part in ["start", "use", "operate", "reference", "internals"] {
        for page in entries(&docs.join(part)) {
            let is_page = page.extension().is_some_and(|end| end == "md");
            assert!(!is_page || listed.contains(&page), "docs/README.md does not list {page:?}");
        }
    }
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).unwrap_or_else(|error| panic!("{folder:?}: {error}"));
    entries.map(|entry| entry.expect("it can be listed").path()).collect()
}

/// The folders of all releases.
fn releases() -> Vec<PathBuf> {
    let all = entries(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released"));
    all.into_iter().filter(|path| path.is_dir()).collect()
}

/// Reads the file `name` of each release.
fn released(name: &str) -> Vec<String> {
    let files = releases().into_iter().map(|release| release.join(name));
    files.map(|file| fs::read_to_string(file).expect("each release has one")).collect()
}

/// Each line lists one subcommand with all the options that it had in that release.
#[test]
fn binary_accepts_the_command_lines_of_every_release() {
    let releases = released("commands");
    assert!(!releases.is_empty());
    for line in releases.iter().flat_map(|release| release.lines()) {
        check(line, line.strip_prefix("quorate ").expect("it is a command"));
    }
}

#[test]
fn configuration_files_of_every_release_keep_their_meaning() {
    for file in ["paxos/n1/node.toml", "raft/n2/node.toml", "divided/n3/node.toml"] {
        for text in released(file) {
            let config = NodeConfig::of_toml(&text).unwrap();
            config.check().unwrap();
            let says = |line: &str| text.lines().any(|found| found == line);
            assert_eq!(config.bootstrap, says("initial = true"));
            assert_eq!(config.allow_fault_injection, says("faults = true"));
            assert_eq!(config.lossy_network, says("lossy = true"));
            let written = config.to_toml().unwrap();
            assert_eq!(NodeConfig::of_toml(&written).unwrap(), config);
            for key in ["bootstrap", "allow_fault_injection", "lossy_network"] {
                assert!(written.contains(&format!("\n{key} = ")), "{key}");
            }
        }
    }
}

#[test]
fn debug_endpoints_named_in_the_manual_exist() {
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("actors/dashboard/src");
    let files = ["routes.rs", "inspect/routes.rs"];
    let code = files.map(|file| fs::read_to_string(sources.join(file)).expect(file)).concat();
    for line in commands().iter().filter(|line| line.starts_with("curl ")) {
        let url = line.split("http://").nth(1).unwrap_or_else(|| panic!("`{line}` has no address"));
        let path = url.split_once('/').map_or("", |(_, path)| path);
        let base: Vec<&str> = path.split('/').take(2).collect();
        let known = format!("\"/{}", base.join("/"));
        assert!(code.contains(&known), "`{line}`: no endpoint /{} exists", base.join("/"));
    }
}

fn page(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(name);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

#[test]
fn the_configuration_of_the_manual_is_valid() {
    let page = page("docs/operate/by-hand.md");
    let example = page.split("```toml").nth(1).and_then(|rest| rest.split("```").next());
    let config = NodeConfig::of_toml(example.expect("it shows a configuration")).unwrap();
    config.check().unwrap();
    assert_eq!(config.nodes.len(), 3);
}

#[test]
fn state_machine_in_the_manual_matches_the_example() {
    let page = page("docs/use/own-service.md");
    let machine = page.split("```rust\n").nth(1).and_then(|rest| rest.split("```").next());
    let machine = machine.expect("it shows a machine");
    assert!(self::page("node/examples/service.rs").contains(machine));
}

/// Extracts the valid keys from the error for an unknown key.
fn keys(before: &str) -> Vec<String> {
    let error =
        NodeConfig::of_toml(&format!("{before}\nno_such_key = 1\n")).unwrap_err().to_string();
    let (_, names) = error.split_once("expected one of").unwrap_or_else(|| panic!("{error}"));
    let names = names.lines().next().unwrap_or_default();
    names.split('`').skip(1).step_by(2).map(str::to_string).collect()
}

#[test]
fn every_key_of_the_configuration_is_described() {
    let page = page("docs/reference/configuration.md");
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    let described: BTreeSet<String> = rows.map(str::to_string).collect();
    let tables = ["", "[[nodes]]", "[sharding]", "[tls]", "[authority]", "[archive]"];
    let known: BTreeSet<String> = tables.into_iter().flat_map(keys).collect();
    assert_eq!(described.difference(&known).count(), 0, "of {described:?} there are {known:?}");
    // Old key names appear in the prose, not in the table.
    let missing: Vec<_> = known.iter().filter(|key| !page.contains(&format!("`{key}`"))).collect();
    assert!(missing.is_empty(), "docs/reference/configuration.md does not name {missing:?}");
}
