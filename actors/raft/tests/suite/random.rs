//! Random schedules with lost, duplicated, delayed and reordered messages, crashes and recoveries,
//! partitions and membership changes. Every step checks Figure 3. After all faults heal, the peers
//! must converge.

use crate::common::{World, node};
use quorate_protocol::{Change, NodeId};
use quorate_raft::Payload;
use quorate_test_support::size::sized;
use quorate_test_support::world::Simulation;

const SECONDS: u64 = 8;

struct Run {
    world: World,
    servers: u32,
    seq: u64,
}

impl Run {
    fn new(seed: u64, servers: u32) -> Run {
        let numbers: Vec<u32> = (1..=servers).collect();
        let mut world = World::new(seed, &numbers);
        world.rules.loss_permille = world.below(250);
        world.rules.duplicates_permille = world.below(100);
        world.rules.delay_us = (0, 1000 + world.below(27_000));
        world.rules.late_permille = if world.below(3) == 0 { world.below(300) } else { 0 };
        world.sync_us_max = world.below(20_000);
        world.save_every = 3 + world.below(40);
        Run { world, servers, seq: 0 }
    }

    fn anybody(&mut self) -> u32 {
        1 + self.world.below(u64::from(self.servers)) as u32
    }

    /// Submits a random client request to one node.
    fn work(&mut self) {
        let number = self.anybody();
        self.seq += 1;
        match self.world.below(4) {
            0 => self.world.offer(number, self.seq),
            1 => self.world.read(number),
            _ => self.world.propose(number, self.seq),
        }
    }

    fn harm(&mut self, changes_members: bool) {
        let number = self.anybody();
        let id = node(number);
        match self.world.below(10) {
            0 | 1 if self.world.runs(id) => self.world.kill(id),
            0..=3 => {
                let down = (1..=self.servers).find(|n| !self.world.runs(node(*n)));
                if let Some(down) = down {
                    self.world.start(node(down));
                }
            }
            4 | 5 => {
                let (mut left, mut right) = (vec![], vec![]);
                for number in 1..=self.servers {
                    if self.world.below(2) == 0 { &mut left } else { &mut right }.push(number);
                }
                self.world.partition(&[&left, &right]);
            }
            6 => {
                let (from, to) = (id, node(self.anybody()));
                match self.world.below(2) {
                    0 => self.world.rules.cut.insert((from, to)),
                    _ => self.world.rules.deaf.insert(id),
                };
            }
            7 => self.world.heal(),
            8 => {
                let to = node(self.anybody());
                let message = quorate_raft::Message::Transfer { to };
                self.world.receive(id, id, message);
            }
            _ if changes_members => {
                let incarnation = 1 + self.world.below(3);
                if self.world.leader().is_some() {
                    let member = self.world.member(number, incarnation);
                    let change = match self.world.below(3) {
                        0 => Change::Remove(id),
                        1 => Change::Add(member),
                        _ => Change::Replace(member),
                    };
                    self.world.change(change);
                }
            }
            _ => {
                let up = quorate_raft::Message::LinkUp(id);
                let hearer = node(self.anybody());
                self.world.receive(hearer, id, up);
            }
        }
    }

    fn run(&mut self, changes_members: bool) {
        let until = self.world.now_us + SECONDS * 1_000_000;
        while self.world.now_us < until {
            for _ in 0..self.world.below(4) {
                self.work();
            }
            if self.world.below(12) == 0 {
                self.harm(changes_members);
            }
            let pause = 1 + self.world.below(40);
            self.world.run_ms(pause);
        }
    }

    /// Heals all faults, then checks that the peers converge and make progress.
    fn converge(&mut self) {
        self.world.heal();
        self.world.rules.loss_permille = 0;
        self.world.rules.late_permille = 0;
        for number in 1..=self.servers {
            if !self.world.runs(node(number)) {
                self.world.start(node(number));
            }
        }
        self.world.run_ms(3000);
        self.world.elect();
        let leader = self.world.leader().unwrap();
        let members: Vec<NodeId> =
            self.world.peer(leader).status().configuration.members().into_iter().collect();
        let before = self.world.chosen.len();
        for member in &members {
            self.seq += 1;
            self.world.propose(member.0, self.seq);
            self.world.read(member.0);
        }
        let count = members.len();
        self.world.run_until(20_000, "everybody has everything", |world| {
            let last = world.chosen.last_key_value().map_or(0, |(index, _)| index.0);
            world.chosen.len() >= before + count
                && members.iter().all(|member| world.nodes[member].applied == last)
        });
        let all: Vec<u64> = self.world.chosen.keys().map(|index| index.0).collect();
        assert!(all.iter().zip(1..).all(|(index, i)| *index == i), "indexes are dense: {all:?}");
        assert!(self.world.alarms.is_empty(), "{:?}", self.world.alarms);
    }
}

fn seeds() -> std::ops::Range<u64> {
    let number = |name| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    match number("QUORATE_SEED") {
        Some(seed) => seed..seed + 1,
        None => 1..1 + number("QUORATE_SEEDS").unwrap_or(sized(30, 150)),
    }
}

fn with_seeds(what: &str, test: impl Fn(u64)) {
    for seed in seeds() {
        let run = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| test(seed)));
        if let Err(panic) = run {
            eprintln!("{what}: failed with seed {seed}; replay with QUORATE_SEED={seed}");
            std::panic::resume_unwind(panic);
        }
    }
}

#[test]
fn figure_3_invariants_hold_for_three_peers_under_random_faults() {
    with_seeds("three peers", |seed| {
        let mut run = Run::new(seed, 3);
        run.run(false);
        run.converge();
        assert!(run.world.chosen.len() > 3, "too little is chosen: {}", run.world.chosen.len());
    });
}

#[test]
fn figure_3_invariants_hold_for_five_peers_under_random_faults() {
    with_seeds("five peers", |seed| {
        let mut run = Run::new(seed ^ 0x5000, 5);
        run.run(false);
        run.converge();
    });
}

#[test]
fn figure_3_invariants_hold_for_five_peers_under_membership_changes() {
    with_seeds("members", |seed| {
        let mut run = Run::new(seed ^ 0x7000, 5);
        run.run(true);
        run.converge();
    });
}

/// The schedules cover leader changes, log truncation, reads, membership changes, snapshot installs
/// and detours.
#[test]
fn random_schedules_cover_the_required_scenarios() {
    let (mut leaders, mut installed, mut reads, mut changes) = (0, 0, 0, 0);
    let (mut appeals, mut passed_on) = (0, 0);
    let play = |seed: u64| {
        let mut run = Run::new(seed ^ 0x9000, 5);
        run.run(true);
        run.converge();
        run
    };
    for run in (1..=30).map(play) {
        leaders += run.world.terms_led();
        reads += run.world.nodes.values().map(|on| on.reads.answered).sum::<u64>();
        let delivered = |kind| run.world.delivered.get(kind).copied().unwrap_or_default();
        installed += delivered("InstallSnapshot");
        appeals += delivered("Appeal");
        passed_on += delivered("PassOn");
        let payloads = run.world.committed.values().map(|entry| &entry.payload);
        changes += payloads.filter(|payload| matches!(payload, Payload::Configuration(_))).count();
    }
    assert!(
        leaders > 100 && installed > 50 && reads > 500 && changes > 20,
        "{leaders} leaders, {installed} snapshots offered, {reads} reads, {changes} changes"
    );
    // Relaying is rare, so check as many runs as each of the tests above does in a soak.
    let passes_on = |run: Run| run.world.delivered.contains_key("PassOn");
    assert!(appeals > 0, "no run appeals");
    assert!(passed_on > 0 || (31..=150).map(play).any(passes_on), "no run passes a message on");
}
