//! Programs that use the store through libraries with default settings, while its nodes stop, freeze, are cut off, and have
//! wrong clocks. Each program judges what it sees itself.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    rc::Rc,
    time::Duration,
};

use bytes::Bytes;
use quorate_protocol::NodeId;
use quorate_sim::{Connection, ENGINES, Options, World, for_each_seed, run};
use tokio::time::timeout;

use super::{
    Task, all,
    clocks::{EPOCH_MS, HOUR_MS, unix_ms},
    form, freeze, grown, pipeline, text,
};

const FAULTS: usize = 8;
/// Longer than any lease.
const OUTAGE_MS: u64 = 12_000;
/// A key may live this much too long.
const LATE_MS: i64 = 1500;

/// The promises that a program can see broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Promise {
    WriteCountsOnce,
    UnknownOutcomeEnds,
    JobIsDoneOnce,
    RemovedElementStaysAway,
    KeyLivesUntilItsDeadline,
    KeyEndsAtItsDeadline,
    SizeIsAtomic,
}

/// What may happen to a node.
#[derive(Clone, Copy)]
enum Fault {
    PlannedStop,
    OthersFreeze,
    Freeze,
    OneWayCut,
    WrongClock,
}

impl Fault {
    const ALL: [Fault; 5] = [
        Fault::PlannedStop,
        Fault::OthersFreeze,
        Fault::Freeze,
        Fault::OneWayCut,
        Fault::WrongClock,
    ];
}

/// What the programs of a run share.
#[derive(Clone)]
struct Scene {
    world: World,
    is_over: Rc<Cell<bool>>,
    broken: Rc<RefCell<BTreeSet<Promise>>>,
}

impl Scene {
    fn check(&self, holds: bool, promise: Promise, seen: impl std::fmt::Display) {
        if !holds && self.broken.borrow_mut().insert(promise) {
            println!("{promise:?} is broken at {:?}: {seen}", self.world.elapsed());
        }
    }

    /// Pauses, and returns whether the faults go on.
    async fn goes_on(&self, pause_ms_max: u64) -> bool {
        self.world.sleep_ms(1 + self.world.below(pause_ms_max)).await;
        !self.is_over.get()
    }

    fn library(&self, node: u32) -> Library {
        Library { world: self.world.clone(), node, connection: None }
    }

    fn any_library(&self) -> Library {
        self.library(self.world.shuffled()[0].0)
    }
}

/// Sends a whole pipeline again after a close, or if its first reply asks for a retry. It then turns to the next node.
struct Library {
    world: World,
    node: u32,
    connection: Option<Connection>,
}

impl Library {
    async fn ask(&mut self, commands: &str) -> Vec<String> {
        let words = |line: &str| line.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
        let commands = Vec::from_iter(commands.split("; ").map(words));
        let is_retried = |replies: &Vec<String>| {
            ["(error) CLUSTERDOWN", "(error) TRYAGAIN"].iter().any(|it| replies[0].starts_with(it))
        };
        loop {
            if let Some(replies) = self.attempt(&commands).await.filter(|it| !is_retried(it)) {
                return replies;
            }
            (self.connection, self.node) =
                (None, self.node % self.world.servers().len() as u32 + 1);
            self.world.sleep_ms(8 + self.world.below(500)).await;
        }
    }

    async fn attempt(&mut self, commands: &[Vec<Bytes>]) -> Option<Vec<String>> {
        if self.connection.is_none() {
            self.connection = Connection::open(&self.world, NodeId(self.node));
        }
        let (connection, mut replies) = (self.connection.as_mut()?, vec![]);
        connection.send(commands).await?;
        for _ in commands {
            replies.push(text(&connection.receive().await?));
        }
        Some(replies)
    }

    /// Repeats a command that may run twice, until it succeeds.
    async fn get(&mut self, command: &str) -> String {
        loop {
            let reply = self.ask(command).await.pop().unwrap();
            if !reply.starts_with("(error)") {
                return reply;
            }
            self.world.sleep_ms(1000).await;
        }
    }
}

fn is_unknown(reply: &str) -> bool {
    reply.starts_with("(error) INDETERMINATE")
}

/// Counts in pipelines that begin with a read, in the counter's group or in any.
async fn counter(scene: Scene, node: u32) {
    let (key, mut known) = (format!("count{node}"), 0);
    while scene.goes_on(300).await {
        // A balancer sends it back to its node.
        let mut library = scene.library(node);
        let read = [format!("{{{key}}}cfg"), "cfg".into()][scene.world.below(2) as usize].clone();
        let increments = vec![format!("INCR {key}"); [1, 3, 200][scene.world.below(3) as usize]];
        let replies = library.ask(&format!("GET {read}; {}", pipeline(increments))).await;
        let counts = Vec::from_iter(replies[1..].iter().filter_map(|it| it.parse::<u64>().ok()));
        let unknown = replies[1..].iter().filter(|it| is_unknown(it)).count() as u64;
        let least = known + counts.len() as u64;
        known = match counts.last() {
            Some(last) if unknown == 0 => *last,
            _ => {
                scene.world.sleep_ms(1000).await;
                library.get(&format!("INCRBY {key} 0")).await.parse().unwrap()
            }
        };
        let seen = format!("{key} is {known} after {least} increments and {unknown} unknown ones");
        scene.check((least..=least + unknown).contains(&known), Promise::WriteCountsOnce, seen);
    }
}

/// Writes rising numbers at its node. A second after an unknown outcome, it writes elsewhere, and watches the key.
async fn register(scene: Scene, node: u32) {
    let (key, mut number) = (format!("register{node}"), 0);
    while scene.goes_on(300).await {
        let mut set = |others: &str| {
            number += 1;
            (format!("MSET {key} {number}{others}"), number.to_string())
        };
        let others =
            ["", &format!(" a{node} v b{node} v")][scene.world.below(2) as usize].to_owned();
        if !is_unknown(&scene.library(node).ask(&set(&others).0).await[0]) {
            continue;
        }
        scene.world.sleep_ms(1000).await;
        let ((write, written), mut library) = (set(""), scene.library(node % 3 + 1));
        library.get(&write).await;
        scene.world.sleep_ms(OUTAGE_MS).await;
        let read = library.get(&format!("GET {key}")).await;
        scene.check(read == written, Promise::UnknownOutcomeEnds, format!("{read} for {written}"));
    }
}

/// Takes jobs, and now and then closes its connection while it is blocked.
async fn worker(scene: Scene, node: u32, done: Rc<RefCell<BTreeSet<String>>>) {
    while scene.goes_on(100).await {
        let (mut library, patience) = (scene.library(node), 50 + scene.world.below(20_000));
        let wait = format!("BLPOP {{q}}jobs {{q}}own{node} 0");
        if let Ok(replies) = timeout(Duration::from_millis(patience), library.ask(&wait)).await
            && replies[0].contains("job-")
        {
            let is_new = done.borrow_mut().insert(replies[0].clone());
            scene.check(is_new, Promise::JobIsDoneOnce, &replies[0]);
        }
    }
}

async fn producer(scene: Scene) {
    let mut library = scene.any_library();
    for number in 0.. {
        if !scene.goes_on(2000).await {
            return;
        }
        library.ask(&format!("RPUSH {{q}}jobs job-{number}")).await;
    }
}

/// Cancels the jobs of one node's worker.
async fn canceller(scene: Scene, node: u32) {
    let (mut library, key) = (scene.library(node % 3 + 1), format!("{{q}}own{node}"));
    for number in 0.. {
        if !scene.goes_on(3000).await {
            return;
        }
        if is_unknown(&library.ask(&format!("RPUSH {key} job-{node}.{number}")).await[0]) {
            scene.world.sleep_ms(1000).await;
        }
        library.get(&format!("DEL {key}")).await;
        for _ in 0..10 {
            scene.world.sleep_ms(800).await;
            let left = library.get(&format!("LRANGE {key} 0 -1")).await;
            scene.check(left.is_empty(), Promise::RemovedElementStaysAway, left);
        }
    }
}

/// Sets keys with both kinds of deadlines, and reads them at any node.
async fn keeper(scene: Scene) {
    let world = &scene.world;
    for number in 0.. {
        if !scene.goes_on(100).await {
            return;
        }
        let (mut library, key) = (scene.any_library(), format!("session{number}"));
        let ttl_ms = 1000 + world.below(8000) as i64;
        let earliest_ms = unix_ms(world) + ttl_ms;
        let (deadline, is_absolute) = match number % 2 {
            0 => (format!("PXAT {earliest_ms}"), true),
            _ => (format!("PX {ttl_ms}"), false),
        };
        library.get(&format!("SET {key} v {deadline}")).await;
        let latest_ms = LATE_MS + if is_absolute { earliest_ms } else { unix_ms(world) + ttl_ms };
        while unix_ms(world) < latest_ms + 1000 {
            let asked_ms = unix_ms(world);
            match &scene.any_library().get(&format!("EXISTS {key}")).await[..] {
                "0" => scene.check(
                    unix_ms(world) >= earliest_ms,
                    Promise::KeyLivesUntilItsDeadline,
                    &key,
                ),
                _ => scene.check(asked_ms <= latest_ms, Promise::KeyEndsAtItsDeadline, &key),
            }
            world.sleep_ms(300).await;
        }
    }
}

/// Keeps renaming the only key of a database, or counts it.
async fn in_database(scene: Scene, renames: bool) {
    let mut library = scene.any_library();
    while scene.goes_on(200).await {
        if renames {
            let name = library.get("SELECT 1; KEYS *").await;
            library.ask(&format!("SELECT 1; RENAME {name} name{}", scene.world.below(100))).await;
        } else {
            let size = library.get("SELECT 1; DBSIZE").await;
            scene.check(size == "1", Promise::SizeIsAtomic, size);
        }
    }
}

async fn harm(scene: Scene, faults: &[Fault]) {
    let world = &scene.world;
    for _ in (0..FAULTS).take_while(|_| scene.broken.borrow().is_empty()) {
        world.sleep_ms(2000 + world.below(3000)).await;
        let node = NodeId(1 + world.below(3) as u32);
        let others = Vec::from_iter(world.servers().into_iter().filter(|it| *it != node));
        match faults[world.below(faults.len() as u64) as usize] {
            Fault::PlannedStop => {
                Connection::stop_all(world, node);
                world.sleep_ms(5000).await;
                world.kill_process(node);
                world.start(node, false);
            }
            Fault::OthersFreeze => {
                others.iter().for_each(|it| freeze(world, it.0, true));
                world.sleep_ms(1900 + world.below(1000)).await;
                others.iter().for_each(|it| freeze(world, it.0, false));
            }
            Fault::Freeze => {
                freeze(world, node.0, true);
                world.sleep_ms(OUTAGE_MS).await;
                freeze(world, node.0, false);
            }
            Fault::OneWayCut => {
                world.net.set_cuts(others.iter().map(|to| (node, *to)).collect());
                world.sleep_ms(4000 + world.below(OUTAGE_MS / 2)).await;
                world.net.set_cuts([].into());
            }
            Fault::WrongClock => {
                let by_ms = [-24, 24][world.below(2) as usize] * HOUR_MS;
                world.jump_clock(node, by_ms);
                world.sleep_ms(5000).await;
                world.jump_clock(node, -by_ms);
            }
        }
    }
    scene.is_over.set(true);
}

/// Returns the promises that a seed breaks.
fn play(seed: u64, faults: &'static [Fault]) -> BTreeSet<Promise> {
    let layout = if seed % 4 < 2 { Options::servers(3) } else { grown() };
    let options = Options { engine: ENGINES[seed as usize % 2], expects_loss: false, ..layout };
    run(seed, options, async |world| {
        world.servers().into_iter().for_each(|node| world.jump_clock(node, EPOCH_MS));
        form(&world).await;
        let scene = Scene { world: world.clone(), is_over: Rc::default(), broken: Rc::default() };
        scene.any_library().get("SELECT 1; SET name v").await;
        let (own, done) = (|| scene.clone(), Rc::default());
        let mut programs: Vec<Task> = vec![
            Box::pin(harm(own(), faults)),
            Box::pin(producer(own())),
            Box::pin(keeper(own())),
            Box::pin(in_database(own(), true)),
            Box::pin(in_database(own(), false)),
        ];
        for node in 1..=3 {
            programs.push(Box::pin(counter(own(), node)));
            programs.push(Box::pin(register(own(), node)));
            programs.push(Box::pin(worker(own(), node, Rc::clone(&done))));
            programs.push(Box::pin(canceller(own(), node)));
        }
        all(&world, programs).await;
        scene.broken.take()
    })
}

#[test]
#[ignore = "long"]
fn programs_with_default_libraries_see_every_promise_kept() {
    for_each_seed("programs", 4, |seed| assert_eq!(play(seed, &Fault::ALL), [].into()));
}

#[cfg(debug_assertions)]
#[test]
#[ignore = "long"]
fn programs_find_the_errors_that_are_planted_on_their_way() {
    use quorate_protocol::planted_bugs::{Bug, plant};

    for (bug, fault, promise) in [
        (Bug::PipelineRefusedInPart, &[Fault::OthersFreeze], Promise::WriteCountsOnce),
        (Bug::ExpiredWriteApplied, &[Fault::OneWayCut], Promise::UnknownOutcomeEnds),
        (Bug::ElementPutBack, &[Fault::Freeze], Promise::RemovedElementStaysAway),
        (Bug::OwnClockTrusted, &[Fault::WrongClock], Promise::KeyLivesUntilItsDeadline),
    ] {
        // Each engine, on one group and on several.
        for kind in 0..quorate_test_support::size::sized(1, 4) {
            plant(Some(bug));
            let is_found = (0..10).any(|round| play(4 * round + kind, fault).contains(&promise));
            plant(None);
            assert!(is_found, "{bug:?} was not found with the seeds {kind}, {}, ...", kind + 4);
        }
    }
}
