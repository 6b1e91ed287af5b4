//! Tests of the rules in ARCHITECTURE.md. Each failure message explains the fix.
//!
//! They also check the documentation against the code, including the folder list and the
//! walkthroughs of a Put and a Get.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use crate::source::{code, files, function_lines, has_function, words};
use toml::{Table, Value};

/// A crate of the workspace.
struct Crate {
    /// Without `quorate-`.
    name: String,
    /// The path from the repository root. For the binary, the directory of its sources.
    dir: String,
    manifest: Table,
}

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn text(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn manifest(dir: &str) -> Table {
    let path = Path::new(dir).join("Cargo.toml");
    text(&path.to_string_lossy()).parse().unwrap_or_else(|error| panic!("{dir}: {error}"))
}

fn workspace() -> Vec<Crate> {
    let own = manifest("");
    let members = own["workspace"]["members"].as_array().expect("members is a list");
    let mut dirs = BTreeSet::new();
    for member in members.iter().filter_map(Value::as_str) {
        match member.strip_suffix("/*") {
            None => dirs.extend([member.to_string()]),
            Some(above) => {
                let inside = fs::read_dir(root().join(above)).expect("its members are there");
                let names = inside.map(|entry| entry.expect("it can be read").file_name());
                dirs.extend(names.map(|name| format!("{above}/{}", name.to_string_lossy())));
            }
        }
    }
    let mut crates: Vec<Crate> = vec![];
    for dir in dirs {
        let manifest = manifest(&dir);
        let name = manifest["package"]["name"].as_str().expect("a name is text");
        let name = name.trim_start_matches("quorate-").to_string();
        crates.push(Crate { name, dir, manifest });
    }
    crates.push(Crate { name: "cli".into(), dir: "cli".into(), manifest: own });
    crates
}

impl Crate {
    /// Returns the dependencies, excluding dev-dependencies.
    fn dependencies(&self) -> Vec<&str> {
        let table = self.manifest.get("dependencies").and_then(Value::as_table);
        table.into_iter().flat_map(|table| table.keys().map(String::as_str)).collect()
    }

    /// Returns the dependencies within the workspace.
    fn workspace_dependencies(&self) -> Vec<&str> {
        self.dependencies().iter().filter_map(|name| name.strip_prefix("quorate-")).collect()
    }

    /// Returns each source file's path from the repository root, and its code.
    fn sources(&self) -> Vec<(String, String)> {
        let all = files(&root().join(&self.dir).join("src"), ".rs");
        all.iter().map(|path| (short(path), code(path))).collect()
    }
}

fn short(path: &Path) -> String {
    let short = path.strip_prefix(root()).unwrap_or(path);
    short.to_string_lossy().replace('\\', "/")
}

/// The sources of all crates.
fn sources() -> Vec<(String, String)> {
    workspace().iter().flat_map(Crate::sources).collect()
}

/// Fails with one line for each offence.
fn none(offences: Vec<String>, what_to_do: &str) {
    assert!(offences.is_empty(), "\n  {}\n\n{what_to_do}\n", offences.join("\n  "));
}

/// Finds all uses of the `banned` words outside the `excused` paths.
fn uses(sources: &[(String, String)], banned: &[&str], excused: &[&str]) -> Vec<String> {
    let mut found = vec![];
    for (path, code) in sources {
        if excused.iter().any(|excused| path.starts_with(excused)) {
            continue;
        }
        for (line, word) in words(code) {
            if banned.contains(&word) {
                found.push(format!("{path}:{line}: {word}"));
            }
        }
    }
    found
}

/// A section of a document, by its heading.
fn section(document: &str, heading: &str) -> String {
    let all = text(document);
    let start = all.find(&format!("\n## {heading}\n"));
    let start = start.unwrap_or_else(|| panic!("{document} has no section `{heading}`"));
    let rest = &all[start + 1..];
    rest[..rest[1..].find("\n## ").map_or(rest.len(), |end| end + 1)].to_string()
}

/// The folders in the order in which ARCHITECTURE.md has them.
fn folders() -> Vec<String> {
    let all = text("ARCHITECTURE.md");
    let list = all.split("### The folders").nth(1).and_then(|rest| rest.split("```").nth(1));
    let list = list.expect("ARCHITECTURE.md lists the folders between two fences");
    let lines = list.lines().skip(1).filter_map(|line| line.split_whitespace().next());
    lines.map(str::to_string).collect()
}

#[test]
fn crates_depend_only_on_crates_listed_above_them() {
    let order = folders();
    let crates = workspace();
    let place = |dir: &str| order.iter().position(|listed| listed == dir);
    let dirs: BTreeMap<&str, &str> =
        crates.iter().map(|c| (c.name.as_str(), c.dir.as_str())).collect();
    let mut offences = vec![];
    for c in &crates {
        let Some(own) = place(&c.dir) else {
            offences.push(format!("{} is not in the list", c.dir));
            continue;
        };
        for name in c.workspace_dependencies() {
            if dirs.get(name).and_then(|dir| place(dir)).is_none_or(|theirs| theirs >= own) {
                offences.push(format!("{} depends on {name}, which is not above it", c.dir));
            }
        }
    }
    for dir in order.iter().filter(|dir| !dirs.values().any(|known| known == dir)) {
        offences.push(format!("{dir} is in the list and is no crate"));
    }
    none(
        offences,
        "The list is in ARCHITECTURE.md, The folders. Turn the arrow round (a type lives with\nthe role that is authoritative for it), or add a new crate to the list.",
    );
}

#[test]
fn services_depend_on_the_rsm_and_never_on_an_engine() {
    let engines = ["acceptor", "learner", "proposer", "raft"];
    let services = ["rsm", "kvserver", "clerk", "gateway", "dashboard"];
    let mut offences = vec![];
    for c in workspace() {
        for name in c.workspace_dependencies() {
            let is = |list: &[&str], name: &str| list.contains(&name);
            let service_to_engine = is(&services, &c.name) && is(&engines, name);
            let engine_to_service = is(&engines, &c.name) && is(&services, name);
            let far = matches!((c.name.as_str(), name), ("gateway" | "clerk", "cluster"));
            if service_to_engine || engine_to_service || far {
                offences.push(format!("{} depends on {name}", c.name));
            }
        }
    }
    none(
        offences,
        "Services and engines meet in protocol::log only: an engine never looks inside a command, and\na service runs on any engine. Put what both need into protocol.",
    );
}

#[test]
fn redis_crates_depend_on_no_actor() {
    let crates = workspace();
    let is_redis = |c: &&Crate| c.dir.starts_with("redis/");
    let is_allowed = |name: &&str| {
        *name == "protocol" || crates.iter().filter(is_redis).any(|c| c.name == *name)
    };
    let mut offences = vec![];
    for c in crates.iter().filter(is_redis) {
        let own = c.workspace_dependencies().into_iter().filter(|name| !is_allowed(name));
        let runtimes =
            c.dependencies().into_iter().filter(|name| ["actix", "tokio"].contains(name));
        offences.extend(own.chain(runtimes).map(|name| format!("{} depends on {name}", c.dir)));
    }
    none(
        offences,
        "What a Redis is needs no actor. Replication and sharding belong in actors/kvserver.",
    );
}

#[test]
fn no_dependency_is_unused() {
    let mut offences = vec![];
    for c in workspace() {
        let sources = c.sources();
        for name in c.dependencies() {
            let word = name.replace('-', "_");
            // A path (`serde::`), a `use` or a derive attribute all count as a use.
            if !sources.iter().any(|(_, code)| words(code).iter().any(|(_, w)| *w == word)) {
                offences.push(format!("{} does not use {name}", c.dir));
            }
        }
    }
    none(offences, "Take it out of the crate's [dependencies] (tests have [dev-dependencies]).");
}

#[test]
fn every_crate_inherits_the_lints_and_the_versions() {
    let mut offences = vec![];
    for c in workspace() {
        let lints = c.manifest.get("lints").and_then(|lints| lints.get("workspace"));
        if lints.and_then(Value::as_bool) != Some(true) {
            offences.push(format!("{}: add [lints] workspace = true", c.dir));
        }
        for table in ["dependencies", "dev-dependencies", "build-dependencies"] {
            let Some(table) = c.manifest.get(table).and_then(Value::as_table) else { continue };
            for (name, value) in table {
                if value.get("workspace").and_then(Value::as_bool) != Some(true) {
                    offences.push(format!("{}: write {name}.workspace = true", c.dir));
                }
            }
        }
    }
    none(offences, "Lints and versions stand once, in the Cargo.toml of the workspace.");
}

/// Whether the source has a doctest: a fenced block that is untagged or tagged as Rust.
fn has_example(source: &str) -> bool {
    let docs = source.lines().map(str::trim_start);
    let docs = docs.filter(|line| line.starts_with("///") || line.starts_with("//!"));
    let fences = docs.filter_map(|line| line[3..].trim().strip_prefix("```"));
    // Every second fence closes a block.
    fences.step_by(2).any(|language| !["text", "sh", "toml", "json", "ignore"].contains(&language))
}

/// Building an empty test binary takes as long as building the crate.
#[test]
fn only_crates_without_tests_disable_their_test_targets() {
    let mut offences = vec![];
    for c in workspace() {
        let says_no = |what: &str| {
            let lib = c.manifest.get("lib").and_then(|lib| lib.get(what));
            lib.and_then(Value::as_bool) == Some(false)
        };
        let sources = files(&root().join(&c.dir).join("src"), ".rs");
        let read = |path: &PathBuf| fs::read_to_string(path).expect("a source can be read");
        let sources: Vec<String> = sources.iter().map(read).collect();
        let has_test = |source: &String| source.lines().any(|line| line.trim() == "#[test]");
        if says_no("test") && sources.iter().any(has_test) {
            offences.push(format!("{}: it has unit tests; take `test = false` away", c.dir));
        }
        if says_no("doctest") && sources.iter().any(|source| has_example(source)) {
            offences.push(format!("{}: it has examples; take `doctest = false` away", c.dir));
        }
    }
    none(offences, "Tests that are written are run.");
}

/// `.ci/long-tests` runs the ignored tests of the quick tier's programs, and the other tests of the remaining programs.
#[test]
fn every_ignored_test_is_long_or_manual() {
    let (script, mut offences) = (text(".ci/long-tests"), vec![]);
    for c in workspace() {
        for program in c.manifest.get("test").and_then(Value::as_array).into_iter().flatten() {
            let name = program["name"].as_str().expect("a name is text");
            if !script.contains(&format!("--test={name} ")) {
                offences.push(format!("{}: .ci/long-tests does not run {name}", c.dir));
            }
        }
    }
    for name in files(&root(), ".rs").iter().map(|path| short(path)) {
        let is_right = |line: &str| match name.starts_with("tests/processes/") {
            true => ["manual", "soak"]
                .iter()
                .any(|tier| line.starts_with(&format!("#[ignore = \"{tier}: "))),
            false => line == "#[ignore = \"long\"]" && !name.starts_with("testing/sim/tests/"),
        };
        let source = text(&name);
        let marks = source.lines().map(str::trim).filter(|line| line.starts_with("#[ignore"));
        offences.extend(marks.filter(|line| !is_right(line)).map(|line| format!("{name}: {line}")));
    }
    none(
        offences,
        "A long test has the reason \"long\". The process tests and the models are all long, and need no mark. A process\ntest with the reason \"manual: ..\" or \"soak: ..\" runs only in .ci/soak.",
    );
}

#[test]
fn every_dependency_has_a_comment_that_gives_its_purpose() {
    let all = text("Cargo.toml");
    let list = all.split("[workspace.dependencies]").nth(1).unwrap_or_default();
    let list = list.split("\n[").next().unwrap_or_default();
    let foreign = list.lines().filter(|line| line.contains('=') && !line.starts_with("quorate-"));
    let silent = foreign.filter(|line| {
        line.rsplit_once(" # ").is_none_or(|(_, why)| why.trim().is_empty() || why.contains('"'))
    });
    let silent = silent.map(str::to_string).collect();
    none(silent, "Say behind a # what the crate is for: few dependencies, each with a reason.");
}

#[test]
fn only_the_gateway_knows_resp() {
    let mut offences = vec![];
    let mut all = sources();
    for folder in ["tests", "benches"] {
        let more = files(&root().join(folder), ".rs");
        all.extend(more.iter().map(|path| (short(path), code(path))));
    }
    for (path, code) in all {
        let client = ["cli/", "tools/", "tests/", "benches/", "testing/sim/src/connection.rs"]
            .iter()
            .any(|dir| path.starts_with(dir));
        for (at, _) in code.match_indices("resp::") {
            let whole =
                code[..at].chars().next_back().is_none_or(|c| !c.is_alphanumeric() && c != '_');
            let statement = code[..at].rsplit(';').next().unwrap_or_default();
            let through = ["quorate_gateway::", "quorate_redis::", "crate::"].iter().any(|path| {
                statement.ends_with(path) || statement.contains(&format!("use {path}"))
            });
            let own = ["actors/gateway/", "redis/store/"].iter().any(|dir| path.starts_with(dir));
            if whole && !own && !(client && through) {
                offences.push(format!("{path}:{}", code[..at].matches('\n').count() + 1));
            }
        }
    }
    none(
        offences,
        "Only actors/gateway speaks the Redis protocol, which redis/store encodes. Clients of a node (the binary, its\nbench, tests) use their `resp`; everybody else speaks in operations, to the clerk.",
    );
}

#[test]
fn only_the_cluster_connects_nodes() {
    let sockets = [
        "TcpStream",
        "TcpListener",
        "TcpSocket",
        "UdpSocket",
        "UnixStream",
        "UnixListener",
        "socket2",
    ];
    let excused = [
        "cluster/src/",
        // These serve clients on listeners that `node` has bound.
        "actors/gateway/src/actor/config.rs",
        "actors/gateway/src/actor/listeners.rs",
        "actors/gateway/src/encrypted.rs",
        "actors/gateway/src/stream.rs",
        "actors/gateway/src/socket_threads.rs",
        "actors/dashboard/src/",
        "node/src/process.rs",
        "node/src/host/resources.rs",
        "node/src/startup.rs",
        // External clients.
        "cli/src/",
        "client/src/",
        "tools/src/",
    ];
    let mut offences = uses(&sources(), &sockets, &excused);
    for (path, code) in sources() {
        let connects = code.contains("TcpStream::connect") || code.contains("TcpSocket");
        let may = ["cluster/src/", "client/src/", "tools/src/"];
        if connects && !may.iter().any(|dir| path.starts_with(dir)) {
            offences.push(format!("{path} opens a connection"));
        }
    }
    none(
        offences,
        "Messages between nodes go through runtime's Peers and Link to the cluster actor, which knows\nincarnations, bounds and faults. If this is another kind of socket, excuse its file by name here\nand in ARCHITECTURE.md, What always holds.",
    );
}

#[test]
fn only_persistence_touches_files() {
    let excused = [
        "persistence/src/",
        // The configuration, including certificates, is read before the node exists.
        "node/src/config/file.rs",
        "node/src/host/encryption.rs",
        // It replaces those certificates.
        "node/src/host/authority.rs",
        // It is read before the node exists, and written as the node ends.
        "node/src/host/halt.rs",
        // Process statistics from the OS are not node data.
        "node/src/host/usage.rs",
        // Configurations of a local cluster, values from files.
        "cli/src/",
        // Files to import, histories, and what the doctor examines.
        "tools/src/",
        // The servers that tests install.
        "testing/support/src/servers.rs",
        // The optional trace of a failed run.
        "testing/sim/src/world.rs",
    ];
    let offences = uses(&sources(), &["fs", "OpenOptions", "tempfile"], &excused);
    none(
        offences,
        "Ask the files actor (quorate_persistence::FilesMessage) or go through the Disk trait: only so is\nit atomic, durable before it is said, and part of the simulation.",
    );
}

#[test]
fn cores_and_messages_use_no_io_clock_or_randomness() {
    // Cargo keeps the runtime out of these crates' cores. This test keeps the standard library's IO out.
    let has_core = |c: &Crate| {
        c.manifest.get("features").is_some_and(|features| features.get("actor").is_some())
    };
    let cores: Vec<String> =
        workspace().into_iter().filter(has_core).map(|c| c.dir + "/src/").collect();
    let others = [
        "protocol/src/",
        "actors/archiver/src/core/",
        "actors/archiver/src/tail.rs",
        "actors/gateway/src/cmd/",
        "redis/store/src/resp/",
        "actors/gateway/src/connection.rs",
        "actors/gateway/src/connection/",
        "actors/gateway/src/counters.rs",
        "actors/gateway/src/node.rs",
        "actors/gateway/src/node/",
        "actors/gateway/src/order.rs",
        "actors/gateway/src/session.rs",
        "actors/gateway/src/slots.rs",
        "actors/kvserver/src/op.rs",
        "actors/kvserver/src/shards/view.rs",
        "cluster/src/frame.rs",
        "cluster/src/handshake.rs",
        "cluster/src/lineage.rs",
        "cluster/src/faults.rs",
    ];
    let pure = |path: &str| {
        let is_core = cores
            .iter()
            .any(|dir| path.strip_prefix(dir).is_some_and(|file| !file.starts_with("actor")));
        let is_actor = path.starts_with("actors/") || path.starts_with("cluster/");
        let is_data = ["/core.rs", "/messages.rs", "/machine.rs", "/request.rs"]
            .iter()
            .any(|name| path.ends_with(name));
        is_core || (is_actor && is_data) || others.iter().any(|start| path.starts_with(start))
    };
    // The planted bug and the watchdog's pulse are the only state that is not passed in messages.
    let apart = ["protocol/src/planted_bugs.rs", "protocol/src/pulse.rs"];
    let pure = |path: &str| pure(path) && !apart.contains(&path);
    let sources: Vec<_> = sources().into_iter().filter(|(path, _)| pure(path)).collect();
    let cores = sources.iter().filter(|(path, _)| path.ends_with("/core.rs")).count();
    assert!(cores >= 6, "the cores have moved: {cores} are left; tell this test where they are");
    let world = [
        "actix",
        "actix_rt",
        "actix_web",
        "tokio",
        "rand",
        "rand_chacha",
        "Instant",
        "SystemTime",
        "fs",
        "thread",
        "thread_local",
        "Mutex",
        "RwLock",
        "OnceLock",
        "HashMap",
        "HashSet",
        "static_mut",
    ];
    none(
        uses(&sources, &world, &[]),
        "A core decides from messages and timers alone: no actor, clock, disk, thread, lock or chance.\nAsk for a timer range or a record through Out; let the actor in actor.rs do the rest.",
    );
}

#[test]
fn unwrap_is_used_only_in_tests() {
    let mut offences = vec![];
    for (path, code) in sources() {
        for (number, line) in code.lines().enumerate() {
            if line.contains(".unwrap()") {
                offences.push(format!("{path}:{}", number + 1));
            }
        }
    }
    none(offences, "Handle it, or say why it cannot fail: expect(\"..\").");
}

/// Resolves the module prefix of `path` to a file. Also returns where the rest of the path starts.
fn module(c: &Crate, path: &[&str]) -> Option<(String, usize)> {
    let depth = path.iter().take_while(|part| part.starts_with(char::is_lowercase)).count();
    for depth in (1..=depth).rev() {
        let inside = path[..depth].join("/");
        for end in [format!("{inside}.rs"), format!("{inside}/mod.rs")] {
            let file = format!("{}/src/{end}", c.dir);
            if root().join(&file).is_file() {
                return Some((file, depth));
            }
        }
    }
    None
}

#[test]
fn every_function_named_in_the_architecture_walkthroughs_exists() {
    let crates = workspace();
    let mut offences = vec![];
    let mut found = 0;
    for heading in ["Life of a Put", "Life of a Get"] {
        let section = section("ARCHITECTURE.md", heading);
        for name in section.split('`').skip(1).step_by(2).filter(|span| span.contains("::")) {
            let parts: Vec<&str> = name.split("::").collect();
            let at = crates.iter().find(|c| c.name == parts[0]);
            let at = at.and_then(|c| module(c, &parts[1..]));
            let exists = at.is_some_and(|(file, depth)| {
                let code = code(&root().join(file));
                match &parts[1 + depth..] {
                    [function] => has_function(&code, None, function),
                    [of, function] => has_function(&code, Some(of), function),
                    _ => false,
                }
            });
            match exists {
                true => found += 1,
                false => offences.push(format!("{heading}: {name}")),
            }
        }
    }
    none(
        offences,
        "ARCHITECTURE.md names a function that is not in the code, as crate::module::[Type::]function.\nFollow the code from the step before, and tell the way it goes now.",
    );
    assert!(found >= 40, "only {found} functions are named: the lives have lost their steps");
}

/// Finds invariant ids, such as `RSM-4`, between `before` and `after`.
fn invariants<'a>(text: &'a str, before: &str, after: char) -> BTreeSet<&'a str> {
    let behind = text.match_indices(before).map(|(at, found)| &text[at + found.len()..]);
    let named = behind.filter_map(|rest| Some(rest.split_once(after)?.0)).filter(|name| {
        name.split_once('-').is_some_and(|(prefix, number)| {
            !prefix.is_empty()
                && prefix.chars().all(|c| c.is_ascii_uppercase())
                && number.parse::<u32>().is_ok()
        })
    });
    named.collect()
}

#[test]
fn every_asserted_invariant_is_documented() {
    let (mut offences, mut found) = (vec![], 0);
    for c in workspace() {
        let paths = files(&root().join(&c.dir).join("src"), ".rs");
        let texts: Vec<String> = paths.iter().map(|path| text(&short(path))).collect();
        let stated: BTreeSet<&str> =
            texts.iter().flat_map(|text| invariants(text, "//! ", '.')).collect();
        for name in texts.iter().flat_map(|text| invariants(text, "\"", ':')) {
            found += 1;
            if !stated.contains(name) {
                offences.push(format!("{} asserts {name}", c.dir));
            }
        }
    }
    none(offences, "State it in the crate's documentation, as a line that begins with its name.");
    assert!(found >= 10, "only {found} assertions name an invariant");
}

/// The id and the whole text of each invariant that a source states.
fn statements(source: &str) -> Vec<(&str, String)> {
    let (mut all, mut is_open) = (Vec::<(&str, String)>::new(), false);
    for line in source.lines() {
        if let Some(id) =
            invariants(line, "//! ", '.').pop_first().filter(|_| line.starts_with("//! "))
        {
            all.push((id, line.into()));
            is_open = true;
        } else if let Some(((_, text), more)) =
            all.last_mut().zip(line.strip_prefix("//!     ")).filter(|_| is_open)
        {
            text.extend([" ", more]);
        } else {
            is_open = false;
        }
    }
    all
}

/// Whether `module::function` of a crate has a message that begins with the invariant's id.
fn asserts(c: &Crate, name: &str, id: &str) -> bool {
    let Some((module, function)) = name.split_once("::") else { return false };
    let ends = [format!("/{module}.rs"), format!("/{module}/mod.rs")];
    let paths = files(&root().join(&c.dir).join("src"), ".rs");
    paths.iter().filter(|path| ends.iter().any(|end| short(path).ends_with(end))).any(|path| {
        let (source, message) = (text(&short(path)), format!("\"{id}:"));
        let lines = Vec::from_iter(source.lines());
        function_lines(&code(path), function)
            .into_iter()
            .flatten()
            .any(|at| lines[at].contains(&message))
    })
}

#[test]
fn every_invariant_names_what_holds_it() {
    let (mut tests, mut simulator) = (BTreeSet::new(), String::new());
    for path in files(&root(), ".rs").iter().map(|path| short(path)) {
        let source = text(&path);
        for test in ["#[test]", "#[tokio::test"].iter().flat_map(|mark| source.split(mark).skip(1))
        {
            let name = test.split_once("fn ").and_then(|(_, rest)| rest.split_once('('));
            tests.extend(name.map(|(name, _)| name.to_string()));
        }
        if path.starts_with("testing/sim/src/") {
            simulator += &source;
        }
    }
    let (mut offences, mut found) = (vec![], 0);
    for c in workspace() {
        for path in files(&root().join(&c.dir).join("src"), ".rs") {
            for (id, statement) in statements(&text(&short(&path))) {
                found += 1;
                let holders = statement.split_once("Held by ").map_or("", |(_, names)| names);
                let names = Vec::from_iter(holders.split('`').skip(1).step_by(2));
                offences.extend(names.is_empty().then(|| format!("{id} names nothing")));
                let exists = |name: &str| match name {
                    _ if name.contains("::") => asserts(&c, name, id),
                    _ if name.contains('-') => simulator.contains(&format!("\"{name}\"")),
                    _ => tests.contains(name),
                };
                let wrong = names.into_iter().filter(|name| !exists(name));
                offences.extend(wrong.map(|name| format!("{id} names {name}")));
            }
        }
    }
    none(
        offences,
        "End the invariant with \"Held by\" and a `module::function` that asserts it with its number, a\n`rule-of-the-simulator` or the `name_of_a_test`. Indent its further lines by four spaces.",
    );
    assert!(found >= 200, "only {found} invariants are stated");
}

#[test]
fn actors_do_nothing_while_they_stop() {
    let runtime = sources().into_iter().filter(|(path, _)| path.starts_with("runtime/"));
    let has_hook =
        |code: &str| ["stopping", "stopped"].iter().any(|hook| has_function(code, None, hook));
    let offences = runtime.filter(|(_, code)| has_hook(code)).map(|(path, _)| path).collect();
    none(offences, "actix runs these hooks while it unwinds (RUNTIME-5). Use `started`.");
}

#[test]
fn the_table_of_invariants_is_complete() {
    let mut listed = BTreeSet::new();
    for row in text("docs/internals/invariants.md").lines().filter(|row| row.starts_with("| ")) {
        let cells: Vec<&str> = row.trim_matches('|').split(" | ").map(str::trim).collect();
        let Ok(last) = cells[1].parse::<u32>() else { continue };
        let file = cells[2].trim_matches('`');
        listed
            .extend((1..=last).map(|number| (file.to_string(), format!("{}-{number}", cells[0]))));
    }
    let mut stated = BTreeSet::new();
    for c in workspace() {
        for path in files(&root().join(&c.dir).join("src"), ".rs") {
            let (file, text) = (short(&path), text(&short(&path)));
            let invariants = invariants(&text, "\n//! ", '.');
            stated.extend(invariants.into_iter().map(|name| (file.clone(), name.to_string())));
        }
    }
    let show = |(file, name): &(String, String)| format!("{name} of {file}");
    let offences = listed.symmetric_difference(&stated).map(show).collect();
    none(offences, "Bring the table in docs/internals/invariants.md up to date.");
}

#[test]
fn every_referenced_document_exists() {
    let mut offences = vec![];
    for ending in [".rs", ".md", ".toml"] {
        for path in files(&root(), ending) {
            let text = fs::read_to_string(&path).unwrap_or_default();
            let name = |c: char| !c.is_alphanumeric() && !"./_-".contains(c);
            let words = text.split(name).map(|word| word.trim_end_matches('.'));
            for word in words.filter(|word| word.ends_with(".md") && word.len() > 3) {
                let beside = path.parent().map(|dir| dir.join(word));
                if !root().join(word).exists() && !beside.is_some_and(|path| path.exists()) {
                    offences.push(format!("{}: {word}", short(&path)));
                }
            }
        }
    }
    none(offences, "Name documents of this repository, by their path from its root.");
}

#[test]
fn no_file_contains_a_machine_specific_path() {
    let homes = ["home", "root", "Users", "work"].map(|name| format!("/{name}/"));
    let mut offences = vec![];
    for path in files(&root(), "") {
        let Ok(text) = fs::read_to_string(&path) else { continue };
        for (number, line) in text.lines().enumerate() {
            if homes.iter().any(|home| line.contains(home)) {
                offences.push(format!("{}:{}: {}", short(&path), number + 1, line.trim()));
            }
        }
    }
    none(
        offences,
        "Take the place from an argument, from the environment or from a temporary directory.",
    );
}

#[test]
fn source_scanner_ignores_comments_and_strings() {
    let dir = root().join("tests/promises/source");
    let own = code(&dir.join("mod.rs"));
    assert!(has_function(&own, None, "literal_end"));
    assert!(!has_function(&own, Some("Path"), "literal_end"));
    assert!(!own.contains("compiled for tests only"), "comments are blank");
    assert!(!own.contains("#[cfg(test)]"), "strings are blank");
}
