//! Simulates operators who copy disks, restore old copies, and start copies elsewhere.
//!
//! The simulated network has no connections. This module therefore performs the handshakes, using
//! the rules of the real links and the commits of the real journals.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_cluster::lineage::{Lineage, may_expel};
use quorate_persistence::{DataDir, SimDisk};
use quorate_protocol::{Member, NodeId};
use quorate_runtime::Transport;
use tokio::time::timeout;

use crate::{
    checkers::Violation,
    clients::Client,
    layout::{DATA, group_dir},
    options::Options,
    world::World,
};

/// The pause between the writes to a copy that runs elsewhere.
const WRITE_PAUSE_MS: u64 = 50;

/// A copy of a server's disk.
pub(super) struct Image {
    member: Member,
    disk: SimDisk,
    lineage: Lineage,
    /// The number of commits that the copy shares with its original.
    commits: u64,
}

/// The handshake state of all servers.
pub(super) struct Copies {
    world: World,
    lineages: BTreeMap<Member, Lineage>,
    /// For each (observer, peer), the commit count that the peer has reported, independent of the
    /// observer's lineage.
    heard: BTreeMap<(Member, Member), u64>,
    /// The directory most recently replaced by an older copy.
    outdated: Option<Member>,
    processes: u64,
}

/// A disk's content, without its faults.
fn copy_of(disk: &SimDisk) -> SimDisk {
    let copy = disk.fork();
    copy.disarm();
    copy.set_bytes_max(None);
    if copy.is_stopped() {
        copy.crash();
        copy.restart();
    }
    copy
}

impl Copies {
    pub(super) fn new(world: &World) -> Copies {
        let (lineages, heard) = Default::default();
        Copies { world: world.clone(), lineages, heard, outdated: None, processes: 0 }
    }

    fn member(&self, node: NodeId) -> Member {
        Member { node, incarnation: self.world.incarnation(node) }
    }

    /// The server that has an older copy of its disk.
    pub(super) fn outdated(&self) -> Option<NodeId> {
        self.outdated.filter(|member| *member == self.member(member.node)).map(|member| member.node)
    }

    pub(super) fn image(&self, node: NodeId) -> Image {
        let (member, disk) = (self.member(node), copy_of(&self.world.disk(node)));
        let commits = DataDir::commits_in(&disk, DATA.as_ref(), group_dir);
        let commits = commits.expect("no fault damages a journal");
        let lineage = self.lineages.get(&member).cloned().unwrap_or_default();
        Image { member, disk, lineage, commits }
    }

    /// Returns an image of the disk whose lineage records a new process start.
    fn opened(&mut self, node: NodeId) -> Image {
        let image = self.image(node);
        self.processes += 1;
        Image { lineage: image.lineage.opened_by(self.processes).with_run(image.commits), ..image }
    }

    /// Registers servers that have just started and have sent nothing yet.
    pub(super) fn on_start(&mut self, nodes: &[NodeId]) {
        for node in nodes {
            let Image { member, lineage, .. } = self.opened(*node);
            self.lineages.insert(member, lineage);
        }
        self.shake_hands();
    }

    /// Runs handshakes between all running servers, which report their commit counts. Returns the
    /// server that a majority expels, if any.
    pub(super) fn shake_hands(&mut self) -> Option<NodeId> {
        let servers = self.world.servers();
        let running = servers.iter().filter(|node| self.world.runs(**node));
        let running: Vec<Member> = running.map(|node| self.member(*node)).collect();
        let (mut refused, mut expelled) = (BTreeSet::new(), None);
        for &caller in &running {
            let history = self.lineages[&caller].history();
            let commits = self.world.node(caller.node).owners.commits();
            for &own in running.iter().filter(|own| **own != caller) {
                let lineage = self.lineages.entry(own).or_default();
                let reached = lineage.on_reached(caller, Some(&history));
                if reached.and(lineage.on_called(caller, Some(&history))).is_ok() {
                    lineage.on_commits(caller, commits);
                    self.heard.insert((own, caller), commits);
                } else if self.outdated == Some(caller) {
                    refused.extend([(own.node, caller.node), (caller.node, own.node)]);
                    expelled = may_expel(running.len() - 2, servers.len()).then_some(caller.node);
                } else {
                    let text = format!("{own} refuses {caller}, whose disk is not a copy");
                    self.world.trace.accuse(Violation::new("only-copies-are-refused", text));
                }
            }
        }
        self.world.net.set_refused(refused);
        expelled
    }

    /// Whether all other servers can detect that the image is stale, and can continue without its
    /// server.
    pub(super) fn may_put_back(&self, image: &Image) -> bool {
        let node = image.member.node;
        let knows = |other: NodeId| {
            let heard = self.heard.get(&(self.member(other), image.member));
            other == node || heard.is_some_and(|commits| *commits > image.commits)
        };
        self.outdated().is_none()
            && self.member(node) == image.member
            && self.world.can_lose(node)
            && self.world.servers().into_iter().all(knows)
    }

    /// Replaces the disk of a stopped server with an image.
    pub(super) fn put_back(&mut self, image: Image) {
        let (world, node) = (&self.world, image.member.node);
        world.trace.note(format_args!("put back {node}"));
        world.trace.checkers(|checkers| checkers.on_outdated(node));
        world.disks.borrow_mut().insert(node, world.mount(node, image.disk));
        self.lineages.insert(image.member, image.lineage);
        self.outdated = Some(image.member);
    }

    /// Runs copies of all disks in a separate world, with a client that writes. The copies also
    /// contact the original server `called`, whose address is in their log. Returns the final state
    /// of that server's copy.
    pub(super) fn run_elsewhere(
        &mut self,
        called: NodeId,
        lasts: Duration,
    ) -> impl Future<Output = Image> + use<> {
        let world = self.world.clone();
        let options = Options { keep_trace: false, hash_trace: false, ..world.options };
        let elsewhere = World::new(!world.seed ^ self.processes, options);
        elsewhere.lost.replace(world.lost.borrow().clone());
        let mut listener = self.image(called).lineage;
        let (image, mut heard) = (self.opened(called), BTreeSet::new());
        for node in world.servers() {
            let Image { member, disk, lineage, .. } = self.opened(node);
            if listener.on_called(member, Some(&lineage.history())).is_ok() {
                heard.insert(node);
            }
            elsewhere.disks.borrow_mut().insert(node, disk);
            elsewhere.install(node, world.supports(node));
        }
        let net = world.net.clone();
        elsewhere.net.set_tamper(move |envelope| {
            if envelope.to.node.machine() == called && heard.contains(&envelope.from.node.machine())
            {
                net.send(envelope.clone());
            }
        });
        async move {
            let carrier = elsewhere.spawn(elsewhere.net.clone().run());
            elsewhere.start_all(false);
            let client = Client::new(&elsewhere, elsewhere.servers());
            let write = async {
                loop {
                    client.put("k0", "written to a copy;").await;
                    elsewhere.sleep_ms(WRITE_PAUSE_MS).await;
                }
            };
            // Only the timeout ends the writer.
            let _ = timeout(lasts, write).await;
            client.end(&elsewhere);
            elsewhere.servers().into_iter().for_each(|node| elsewhere.kill_process(node));
            carrier.abort();
            Image { disk: copy_of(&elsewhere.disk(called)), ..image }
        }
    }
}
