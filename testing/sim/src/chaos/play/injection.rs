//! Injects the faults of a schedule, ends them, and restarts the servers that they have stopped.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use quorate_protocol::{Name, NodeId};
use quorate_rsm::Message as ToRsm;
use quorate_runtime::Sender;
use tokio::task::AbortHandle;

use super::{Player, RESTART};
use crate::chaos::{copies::Image, fault::Fault, groups};

/// How often servers tell each other their commits, in runs with copies.
const HANDSHAKE_MS: u64 = 300;
/// How often a run checks whether the store has recovered from a lost disk.
const RECOVERY_LOOK_MS: u64 = 100;

impl Player {
    /// Kills and restarts servers that have exited or whose disk has stopped.
    pub(super) async fn reap(self: Rc<Self>) {
        loop {
            for node in self.world.struck().await {
                if !self.world.runs(node) {
                    continue;
                }
                if self.world.disk(node).is_stopped() {
                    self.world.kill(node);
                } else {
                    self.world.kill_process(node);
                }
                let down_for = self.down_for.borrow_mut().remove(&node).unwrap_or(RESTART);
                self.clone().start_after(node, down_for);
            }
        }
    }

    fn start_after(self: Rc<Self>, node: NodeId, after: Duration) {
        self.down.borrow_mut().insert(node);
        let world = self.world.clone();
        world.spawn(async move {
            tokio::time::sleep(after).await;
            self.start(node);
        });
    }

    fn start(&self, node: NodeId) {
        if !self.down.borrow_mut().remove(&node) || self.world.runs(node) {
            return;
        }
        let is_full =
            |fault: &Fault| matches!(fault, Fault::DiskFull { node: on, .. } if *on == node);
        let full = self.active.borrow().values().any(is_full);
        self.repair_images(node);
        self.world.start(node, false);
        if let Some(copies) = &self.copies {
            copies.borrow_mut().on_start(&[node]);
        }
        if full {
            self.world.excuse(node);
        }
    }

    /// Injects a fault.
    pub(super) fn strike(self: Rc<Self>, fault: &Fault) {
        let world = &self.world;
        let ms = Duration::from_millis;
        let strikes = match fault {
            Fault::Loss { ms: lasts, .. }
            | Fault::Duplicates { ms: lasts, .. }
            | Fault::Delays { ms: lasts, .. }
            | Fault::SlowLink { ms: lasts, .. }
            | Fault::Partition { ms: lasts, .. }
            | Fault::Cut { ms: lasts, .. }
            | Fault::SlowDisk { ms: lasts, .. }
            | Fault::PauseClient { ms: lasts, .. }
            | Fault::Pause { ms: lasts, .. } => {
                self.clone().last(fault, ms(*lasts));
                true
            }
            Fault::DiskFull { node, room, ms: lasts } => {
                let disk = world.disk(*node);
                if world.runs(*node) {
                    world.excuse(*node);
                }
                disk.set_bytes_max(Some(disk.counters().bytes_stored + room));
                self.clone().last(fault, ms(*lasts));
                true
            }
            Fault::Kill { nodes, down_ms } | Fault::Power { nodes, down_ms } => {
                let is_power = matches!(fault, Fault::Power { .. });
                let mut struck = false;
                for node in nodes.iter().filter(|node| world.runs(**node)) {
                    match is_power {
                        true => world.kill(*node),
                        false => world.kill_process(*node),
                    }
                    self.clone().start_after(*node, ms(*down_ms));
                    struck = true;
                }
                struck
            }
            Fault::Wipe { node, .. } if !world.can_lose(*node) || self.outdated().is_some() => {
                false
            }
            Fault::Wipe { node, down_ms } => {
                self.change_disk(*node, ms(*down_ms), || world.wipe(*node));
                if world.options.growth.is_some() {
                    world.begin_recovery();
                    let player = self.clone();
                    world.spawn(async move {
                        while !player.world.has_recovered() {
                            player.world.sleep_ms(RECOVERY_LOOK_MS).await;
                        }
                    });
                }
                true
            }
            Fault::OldCopy { node, ms: age } => self.copies.as_ref().is_some_and(|copies| {
                let (image, later) = (copies.borrow().image(*node), tokio::time::sleep(ms(*age)));
                world.spawn(self.clone().put_back(*node, async {
                    later.await;
                    image
                }));
                true
            }),
            Fault::CopyElsewhere { .. } if self.outdated().is_some() => false,
            Fault::CopyElsewhere { node, ms: lasts } => {
                self.copies.as_ref().is_some_and(|copies| {
                    let image = copies.borrow_mut().run_elsewhere(*node, ms(*lasts));
                    world.spawn(self.clone().put_back(*node, image));
                    true
                })
            }
            Fault::Subscribe { node, ms: lasts } => {
                world.runs(*node) && self.subscribe(*node, ms(*lasts))
            }
            Fault::Upgrade { node, level, .. } if !world.may_run(*node, *level) => false,
            Fault::Upgrade { node, level, down_ms } => {
                if world.runs(*node) {
                    world.kill_process(*node);
                    self.clone().start_after(*node, ms(*down_ms));
                }
                world.install(*node, *level);
                true
            }
            Fault::PowerAt { node, .. }
            | Fault::DiskError { node, .. }
            | Fault::SyncError { node, .. }
            | Fault::Crash { node, .. }
            | Fault::Clock { node, .. }
            | Fault::Checkpoint { node }
                if !world.runs(*node) =>
            {
                false
            }
            Fault::PowerAt { node, operations, down_ms } => {
                self.down_for.borrow_mut().insert(*node, ms(*down_ms));
                world.disk(*node).crash_after(*operations);
                true
            }
            Fault::DiskError { node, operations } => {
                world.excuse(*node);
                world.disk(*node).fail_after(*operations, std::io::ErrorKind::Other);
                true
            }
            Fault::SyncError { node, syncs } => {
                world.excuse(*node);
                world.disk(*node).fail_sync_after(*syncs);
                true
            }
            Fault::Crash { node, role, mode } => {
                let ctx = world.node(*node).ctx.clone();
                let names = ctx.mailboxes().into_iter().map(|mailbox| mailbox.name());
                let names = names.filter(|name| name.role == *role);
                let names: BTreeSet<Name> = names.collect();
                names.into_iter().filter(|name| ctx.crash(*name, *mode).is_ok()).count() > 0
            }
            Fault::Clock { node, by_ms } => {
                world.jump_clock(*node, *by_ms);
                true
            }
            Fault::Checkpoint { node } => {
                self.damage_cold_files(*node);
                groups::take_checkpoints(world, *node);
                true
            }
            Fault::Vanish { client } => {
                let mut workers = self.workers.borrow_mut();
                if let Some(worker) = workers.get_mut(*client) {
                    worker.tasks.iter().for_each(AbortHandle::abort);
                    worker.client.clone().end(world);
                    self.unanswered.set(self.unanswered.get() + worker.busy.get());
                    let queue = worker.queue.clone();
                    *worker = self.worker(*client, queue);
                }
                true
            }
        };
        self.faults.set(self.faults.get() + u64::from(strikes));
    }

    /// Stops a server for a while, and changes its disk.
    pub(super) fn change_disk(
        self: &Rc<Self>,
        node: NodeId,
        down: Duration,
        change: impl FnOnce(),
    ) {
        if self.world.runs(node) {
            self.world.kill(node);
            self.clone().start_after(node, down);
        }
        change();
        self.set_conditions();
    }

    pub(super) fn outdated(&self) -> Option<NodeId> {
        self.copies.as_ref()?.borrow().outdated()
    }

    async fn put_back(self: Rc<Self>, node: NodeId, image: impl Future<Output = Image>) {
        let (image, Some(copies)) = (image.await, &self.copies) else { return };
        if !self.healed.get() && copies.borrow().may_put_back(&image) {
            self.change_disk(node, RESTART, || copies.borrow_mut().put_back(image));
        }
    }

    /// A server that the others expel quarantines its directory and restarts.
    pub(super) async fn expel_copies(self: Rc<Self>) {
        loop {
            self.world.sleep_ms(HANDSHAKE_MS).await;
            let expelled =
                self.copies.as_ref().and_then(|copies| copies.borrow_mut().shake_hands());
            if let Some(node) = expelled {
                self.change_disk(node, RESTART, || self.world.wipe(node));
            }
        }
    }

    /// Subscribes to changes on a server's replicas for a while. Returns false if it has no
    /// replicas.
    fn subscribe(&self, node: NodeId, lasts: Duration) -> bool {
        let groups = self.world.node(node).groups();
        for rsm in groups.values().map(|replica| replica.group.rsm.clone()) {
            rsm.send(rsm.name(), ToRsm::Listen(Some(Sender::from_fn(|_, _| {}))));
            self.world.spawn(async move {
                tokio::time::sleep(lasts).await;
                rsm.send(rsm.name(), ToRsm::Listen(None));
            });
        }
        !groups.is_empty()
    }

    /// Activates a fault for the given duration.
    fn last(self: Rc<Self>, fault: &Fault, lasts: Duration) {
        let number = self.numbers.get();
        self.numbers.set(number + 1);
        self.active.borrow_mut().insert(number, fault.clone());
        self.set_conditions();
        let world = self.world.clone();
        world.spawn(async move {
            tokio::time::sleep(lasts).await;
            if self.active.borrow_mut().remove(&number).is_some() {
                self.set_conditions();
            }
        });
    }

    /// Applies the combined effect of all active faults to the network, disks and processes.
    fn set_conditions(&self) {
        let (world, active) = (&self.world, self.active.borrow());
        let servers = world.servers();
        let (mut loss, mut twice, mut delay_ms) = (0, 0, 1);
        let (mut cuts, mut slow) = (BTreeSet::new(), BTreeMap::new());
        let (mut paused, mut full) = (BTreeSet::new(), BTreeSet::new());
        let mut syncs = BTreeMap::new();
        for fault in active.values() {
            match fault {
                Fault::Loss { permille, .. } => loss = loss.max(*permille),
                Fault::Duplicates { permille, .. } => twice = twice.max(*permille),
                Fault::Delays { up_to_ms, .. } => delay_ms = delay_ms.max(*up_to_ms),
                Fault::SlowLink { from, to, by_ms, .. } => {
                    slow.insert((*from, *to), Duration::from_millis(*by_ms));
                }
                Fault::Partition { sets, .. } => {
                    let hears = |one, other| {
                        sets.iter().any(|set| set.contains(&one) && set.contains(&other))
                    };
                    for one in &servers {
                        let others = servers.iter().filter(|other| *other != one);
                        cuts.extend(
                            others.filter(|other| !hears(*one, **other)).map(|o| (*one, *o)),
                        );
                    }
                }
                Fault::Cut { from, to, both, .. } => {
                    cuts.insert((*from, *to));
                    cuts.extend(both.then_some((*to, *from)));
                }
                Fault::SlowDisk { node, sync_ms, .. } => {
                    syncs.insert(*node, Duration::from_millis(*sync_ms));
                }
                Fault::Pause { node, .. } => {
                    paused.insert(*node);
                }
                Fault::DiskFull { node, .. } => {
                    full.insert(*node);
                }
                _ => {}
            }
        }
        for (number, worker) in self.workers.borrow().iter().enumerate() {
            let pauses = |fault: &Fault| matches!(fault, Fault::PauseClient { client, .. } if *client == number);
            let gate = worker.client.ctx().gate();
            match (active.values().any(pauses), gate.is_closed()) {
                (true, false) => gate.close(),
                (false, true) => gate.open(),
                _ => {}
            }
        }
        world.net.set_loss(loss);
        world.net.set_duplicates(twice);
        world.net.set_delay(Duration::ZERO, Duration::from_millis(delay_ms));
        world.net.set_cuts(cuts);
        world.net.set_slow(slow);
        for node in servers {
            let disk = world.disk(node);
            let most = syncs.get(&node).copied().unwrap_or(self.sync_delay_max);
            disk.set_sync_delay(Duration::ZERO..=most);
            if !full.contains(&node) {
                disk.set_bytes_max(None);
            }
            if world.runs(node) {
                let running = world.node(node);
                let gate = running.ctx.gate();
                match (paused.contains(&node), gate.is_closed()) {
                    (true, false) => gate.close(),
                    // A server that has exited must not resume.
                    (false, true) if !world.is_struck(node) => gate.open(),
                    _ => {}
                }
            }
        }
    }

    /// Ends every fault.
    pub(super) fn heal(&self) {
        self.world.trace.note(format_args!("heal"));
        self.active.borrow_mut().clear();
        self.set_conditions();
        for node in self.world.servers() {
            self.world.disk(node).disarm();
        }
        self.stop_damaged();
        self.healed.set(true);
        self.world.trace.checkers(|checkers| checkers.on_healed());
        let down: Vec<NodeId> = self.down.borrow().iter().copied().collect();
        for node in down {
            self.start(node);
        }
    }
}
