//! Snapshot transfers with real files actors on simulated disks. The network drops, duplicates and
//! corrupts messages. The application only requests files.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    path::Path,
    rc::Rc,
    sync::{Arc, Mutex},
    time::Duration,
};

use quorate_persistence::{
    Disk, FileEvent, FilesActor, Head, Image, Numbered, SimDisk, Stamp, manifest_head, read_atomic,
    remove_leftovers, stamp, write_atomic,
};
use quorate_protocol::{Core, GroupId, Name, NodeId, Out, Role, log::Index};
use quorate_runtime::{
    CrashMode, Envelope, Inbox, Limits, Mailbox, Node, Peers, PendingActor, Rng, Sender, Transport,
};
use quorate_sim::for_each_seed;
use quorate_snapshots::{
    Config, Event, Message, Outbound, Part, SnapshotTransfer, SnapshotTransferActor, Task, Timer,
    Wiring,
};
use tokio::task::{AbortHandle, LocalSet};

const DIR: &str = "/checkpoints";
const GROUP: GroupId = GroupId(1);
/// Size of one file I/O step and of one transferred part.
const BYTES: usize = 8 * 1024;

/// Network fault rates, per thousand messages.
#[derive(Clone, Copy, Default)]
struct Trouble {
    lose: u64,
    repeat: u64,
    damage: u64,
}

struct State {
    rng: Rng,
    inboxes: BTreeMap<Name, Arc<dyn Inbox>>,
    trouble: Trouble,
    deaf: Vec<NodeId>,
    sent: BTreeMap<&'static str, u64>,
    /// Duplicates, delivered with the next message.
    late: Vec<Envelope>,
}

#[derive(Clone)]
struct Network(Arc<Mutex<State>>);

impl Network {
    fn deliver(&self, envelope: Envelope) {
        let state = self.0.lock().unwrap();
        let deaf = |node| state.deaf.contains(&node);
        if let Some(inbox) = state.inboxes.get(&envelope.to)
            && !deaf(envelope.to.node)
            && !deaf(envelope.from.node)
        {
            inbox.deliver(envelope.from, &envelope.body).expect("its head is whole");
        }
    }

    fn sent(&self, kind: &str) -> u64 {
        self.0.lock().unwrap().sent.get(kind).copied().unwrap_or(0)
    }
}

impl Transport for Network {
    fn send(&self, mut envelope: Envelope) {
        let mut state = self.0.lock().unwrap();
        *state.sent.entry(envelope.kind).or_default() += 1;
        let trouble = state.trouble;
        let mut all = std::mem::take(&mut state.late);
        if state.rng.permille(trouble.repeat) {
            state.late.push(envelope.clone());
        }
        if envelope.kind == "Part" && state.rng.permille(trouble.damage) {
            // Flip a bit in the payload, so that the message still decodes.
            let mut body = envelope.body.to_vec();
            let at = body.len() - 1 - state.rng.below(16) as usize;
            body[at] ^= 1;
            envelope.body = body.into();
        }
        if !state.rng.permille(trouble.lose) {
            all.push(envelope);
        }
        for envelope in all {
            let network = self.clone();
            tokio::task::spawn_local(async move {
                tokio::time::sleep(Duration::from_millis(1)).await;
                network.deliver(envelope);
            });
        }
    }
}

struct Running {
    ctx: Node,
    mailbox: Mailbox<Message>,
    aborts: Vec<AbortHandle>,
}

/// A cluster whose nodes run only the snapshots and files actors.
#[derive(Clone)]
struct World {
    seed: u64,
    network: Network,
    disks: BTreeMap<NodeId, SimDisk>,
    running: Rc<RefCell<BTreeMap<NodeId, Running>>>,
    events: Arc<Mutex<Vec<(NodeId, Event)>>>,
    fatals: Arc<Mutex<Vec<String>>>,
}

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

impl World {
    fn run(seed: u64, test: impl AsyncFnOnce(World)) {
        let runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = { runtime }.enable_time().start_paused(true).build().unwrap();
        LocalSet::new().block_on(&runtime, async {
            let state = State {
                rng: Rng::new(seed),
                inboxes: BTreeMap::new(),
                trouble: Trouble::default(),
                deaf: vec![],
                sent: BTreeMap::new(),
                late: vec![],
            };
            let disk = |node: NodeId| {
                let disk = SimDisk::new(seed ^ u64::from(node.0) << 32);
                disk.set_sync_delay(Duration::ZERO..=Duration::from_millis(3));
                disk.create_dir_all(Path::new(DIR)).unwrap();
                (node, disk)
            };
            let world = World {
                seed,
                network: Network(Arc::new(Mutex::new(state))),
                disks: [N1, N2, N3].into_iter().map(disk).collect(),
                running: Rc::default(),
                events: Arc::default(),
                fatals: Arc::default(),
            };
            for node in [N1, N2, N3] {
                world.start(node);
            }
            test(world.clone()).await;
            assert_eq!(*world.fatals.lock().unwrap(), Vec::<String>::new());
        });
    }

    fn start(&self, node: NodeId) {
        let fatals = self.fatals.clone();
        let on_fatal =
            move |fatal: quorate_runtime::Fatal| fatals.lock().unwrap().push(fatal.to_string());
        let ctx = Node::new(node, 0, self.seed, Limits::default(), on_fatal, None);
        let disk = self.disks[&node].clone();
        remove_leftovers(&disk, Path::new(DIR)).unwrap();
        let disk: Arc<dyn Disk> = Arc::new(disk);
        let pending = PendingActor::<FilesActor>::new(&ctx, Name::of_node(node, Role::Files));
        let files = pending.mailbox();
        let mut aborts = vec![
            pending.spawn(move |_| FilesActor::new(disk.clone(), BYTES as u64, Duration::ZERO)),
        ];
        let pending = PendingActor::<SnapshotTransferActor>::new(
            &ctx,
            Name::new(node, GROUP, Role::Snapshots),
        );
        let mailbox = pending.mailbox();
        let events = self.events.clone();
        let transport: Arc<dyn Transport> = Arc::new(self.network.clone());
        let wiring = Wiring {
            dir: DIR.into(),
            files: files.sender(),
            peers: Peers::new(mailbox.clone(), transport),
            application: Sender::from_fn(move |_, event| {
                events.lock().unwrap().push((node, event))
            }),
            events: mailbox.sender(),
        };
        let config = Config {
            patience: Duration::from_millis(50),
            pin: Duration::from_secs(30),
            part_bytes: BYTES,
        };
        aborts.push(pending.spawn(move |ctx| {
            let core = SnapshotTransfer::new(node, vec![N1, N2, N3], config, ctx.rng().number());
            SnapshotTransferActor::new(core, wiring.clone())
        }));
        self.network.0.lock().unwrap().inboxes.insert(mailbox.name(), mailbox.inbox());
        self.running.borrow_mut().insert(node, Running { ctx, mailbox, aborts });
    }

    /// Kills a node's process. With `power`, the machine also loses power.
    fn kill(&self, node: NodeId, power: bool) {
        let gone = self.running.borrow_mut().remove(&node).expect("it runs");
        self.network.0.lock().unwrap().inboxes.remove(&gone.mailbox.name());
        gone.aborts.iter().for_each(AbortHandle::abort);
        if power {
            self.disks[&node].crash();
            self.disks[&node].restart();
        } else {
            self.disks[&node].kill();
        }
    }

    fn crash(&self, node: NodeId, role: Role) {
        let name = match role {
            Role::Files => Name::of_node(node, role),
            _ => Name::new(node, GROUP, role),
        };
        self.running.borrow()[&node].ctx.crash(name, CrashMode::BeforeNext).unwrap();
    }

    fn trouble(&self, trouble: Trouble) {
        self.network.0.lock().unwrap().trouble = trouble;
    }

    fn tell(&self, node: NodeId, message: Message) {
        let from = Name::of_node(node, Role::Outside);
        self.running.borrow()[&node].mailbox.send(from, message);
    }

    fn fetch(&self, from: NodeId, index: u64) {
        self.tell(N3, Message::Fetch { from, index: Index(index) });
    }

    /// Writes a checkpoint to a node's disk, and notifies the node's snapshots actor.
    fn keep(&self, node: NodeId, index: u64, content: &[u8]) {
        write_atomic(&self.disks[&node], &path(index), content).unwrap();
        self.tell(node, Message::Kept { index: Index(index) });
    }

    fn fetched(&self, node: NodeId) -> Option<u64> {
        let events = self.events.lock().unwrap();
        events.iter().find_map(|(at, event)| match event {
            Event::Fetched { index } if *at == node => Some(index.0),
            _ => None,
        })
    }

    fn carried(&self) -> u64 {
        let events = self.events.lock().unwrap();
        let done = events.iter().filter_map(|(_, event)| match event {
            Event::Carried { done, .. } => Some(*done),
            _ => None,
        });
        done.max().unwrap_or(0)
    }

    async fn sleep_ms(&self, ms: u64) {
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }

    /// Repeats the request, as an application would, until n3 has a checkpoint.
    async fn until_fetched(&self, from: NodeId, index: u64) -> u64 {
        for _ in 0..3000 {
            if let Some(index) = self.fetched(N3) {
                return index;
            }
            self.fetch(from, index);
            self.sleep_ms(20).await;
        }
        panic!("nothing comes: {:?}", self.events.lock().unwrap().last());
    }

    fn content(&self, node: NodeId, index: u64) -> Option<Vec<u8>> {
        read_atomic(&self.disks[&node], &path(index)).unwrap()
    }

    fn files(&self, node: NodeId) -> Vec<String> {
        self.disks[&node].list(Path::new(DIR)).unwrap()
    }
}

/// The parts of a checkpoint, each with the index of its last change. The default is 5.
type Parts = BTreeMap<u32, u64>;

fn parts(changed: &[(u32, u64)]) -> Parts {
    (1..=12).map(|part| (part, 5)).chain(changed.iter().copied()).collect()
}

/// Image sizes range from one byte to several transfer parts.
fn image_content(part: u32, index: u64) -> Vec<u8> {
    let mut rng = Rng::new(u64::from(part) << 32 | index);
    let bytes = [1, 700, 30_000, 9000][part as usize % 4];
    (0..bytes).map(|_| rng.below(256) as u8).collect()
}

fn image_file(part: u32, index: u64) -> std::path::PathBuf {
    Numbered::Image { part, index }.path(Path::new(DIR))
}

const REST: &[u8] = b"what is in no part";

impl World {
    /// Writes a checkpoint made of images to a node's disk, and notifies the node's snapshots
    /// actor.
    fn keep_parts(&self, node: NodeId, index: u64, parts: &Parts) {
        let disk = &self.disks[&node];
        let mut images = vec![];
        for (part, changed) in parts {
            let file = image_file(*part, *changed);
            write_atomic(disk, &file, &image_content(*part, *changed)).unwrap();
            let Stamp { bytes, sum } = stamp(disk, &file).unwrap().unwrap();
            images.push(Image { part: *part, index: *changed, bytes, sum });
        }
        self.keep(node, index, &[&manifest_head(&images)[..], REST].concat());
    }

    /// Asserts that the node has the checkpoint with exactly these images.
    fn has_parts(&self, node: NodeId, index: u64, parts: &Parts) {
        let content = self.content(node, index).expect("its manifest");
        let Ok(Head::Manifest(images, used)) = Head::parse(&content) else { panic!("no manifest") };
        assert_eq!(&content[used..], REST);
        assert_eq!(images.iter().map(|image| (image.part, image.index)).collect::<Parts>(), *parts);
        for (part, changed) in parts {
            let image = read_atomic(&self.disks[&node], &image_file(*part, *changed)).unwrap();
            assert!(image == Some(image_content(*part, *changed)), "image {part}-{changed}");
        }
    }

    /// Like `has_parts`, and asserts that the node has no other files.
    fn has_only_parts(&self, node: NodeId, index: u64, parts: &Parts) {
        self.has_parts(node, index, parts);
        assert_eq!(self.files(node).len(), parts.len() + 1, "{:?}", self.files(node));
    }
}

#[test]
fn images_arrive_intact_despite_network_faults_and_restarts() {
    for_each_seed("courier/images", 24, |seed| {
        World::run(seed, async |world| {
            world.trouble(some_trouble(seed));
            let parts = parts(&[(3, 66), (10, 70)]);
            world.keep_parts(N1, 70, &parts);
            if seed % 3 == 0 {
                world.keep_parts(N2, 70, &parts);
            }
            let mut rng = Rng::new(seed);
            for _ in 0..rng.below(12) {
                world.fetch(N1, 61);
                world.sleep_ms(rng.below(40)).await;
                if world.fetched(N3).is_some() {
                    break;
                }
                let node = if rng.permille(400) { N1 } else { N3 };
                match rng.below(4) {
                    0 => world.crash(node, Role::Snapshots),
                    1 => world.crash(node, Role::Files),
                    power => {
                        world.kill(node, power == 2);
                        world.start(node);
                    }
                }
            }
            assert_eq!(world.until_fetched(N1, 61).await, 70);
            world.has_parts(N3, 70, &parts);
            world.kill(N3, true);
            world.has_parts(N3, 70, &parts);
            // Once the application keeps the checkpoint, all other files are removed.
            world.start(N3);
            world.tell(N3, Message::Kept { index: Index(70) });
            world.sleep_ms(1000).await;
            world.has_only_parts(N3, 70, &parts);
        });
    });
}

#[test]
fn only_missing_images_are_fetched() {
    World::run(9, async |world| {
        let (old, new) = (parts(&[]), parts(&[(4, 66), (6, 70)]));
        world.keep_parts(N3, 50, &old);
        world.keep_parts(N1, 70, &new);
        assert_eq!(world.until_fetched(N1, 61).await, 70);
        world.has_parts(N3, 70, &new);
        world.has_parts(N3, 50, &old);
        let needed = [(4, 66), (6, 70)].map(|(part, index)| image_content(part, index).len());
        let needed = needed.iter().map(|bytes| 1 + *bytes as u64 / BYTES as u64).sum::<u64>() + 1;
        let parts = world.network.sent("Part");
        assert!(parts <= needed + 3, "{parts} parts, {needed} are needed");
        // The older checkpoint is removed, with the images that only it lists.
        world.tell(N3, Message::Kept { index: Index(70) });
        world.sleep_ms(1000).await;
        world.has_only_parts(N3, 70, &new);
    });
}

#[test]
fn images_fetched_for_a_superseded_checkpoint_are_reused() {
    for_each_seed("courier/moved-on", 8, |seed| {
        World::run(seed, async |world| {
            let (old, new) = (parts(&[(3, 66)]), parts(&[(3, 66), (12, 90)]));
            world.keep_parts(N1, 70, &old);
            world.fetch(N1, 61);
            let before = world.network.sent("Part");
            while world.network.sent("Part") < before + 3 + 2 * seed {
                world.sleep_ms(1).await;
            }
            // The source replaces its checkpoint while n3 is unreachable.
            world.network.0.lock().unwrap().deaf.push(N3);
            world.keep_parts(N1, 90, &new);
            world.sleep_ms(70_000).await;
            world.has_only_parts(N1, 90, &new);
            world.network.0.lock().unwrap().deaf.clear();
            assert_eq!(world.until_fetched(N1, 61).await, 90);
            world.has_parts(N3, 90, &new);
            world.tell(N3, Message::Kept { index: Index(90) });
            world.sleep_ms(1000).await;
            world.has_only_parts(N3, 90, &new);
            // Received images are not resent. Each image is sent once, with a small overhead.
            let each = |(part, index): (&u32, &u64)| {
                1 + (image_content(*part, *index).len() / BYTES) as u64
            };
            let all: u64 = new.iter().map(each).sum();
            let sent = world.network.sent("Part") - before;
            assert!(sent <= all + 8, "{sent} parts, of {all}");
        });
    });
}

#[test]
fn corrupt_or_missing_image_is_fetched_from_another_source() {
    for damaged in [true, false] {
        World::run(10, async |world| {
            let parts = parts(&[(2, 66)]);
            world.keep_parts(N1, 70, &parts);
            world.keep_parts(N2, 90, &parts);
            let file = image_file(2, 66);
            match damaged {
                true => world.disks[&N1].flip_bit(&file, 20_000, 3).unwrap(),
                false => world.disks[&N1].remove(&file).unwrap(),
            }
            world.fetch(N1, 61);
            // n3 gets either n1's checkpoint with an image from n2, or n2's later checkpoint.
            let index = world.until_fetched(N1, 61).await;
            world.has_parts(N3, index, &parts);
        });
    }
}

#[test]
fn image_transfer_reports_a_full_disk_and_completes_once_space_is_free() {
    World::run(11, async |world| {
        let parts = parts(&[]);
        world.keep_parts(N1, 70, &parts);
        world.disks[&N3].set_bytes_max(Some(50_000));
        for _ in 0..100 {
            world.fetch(N1, 61);
            world.sleep_ms(20).await;
        }
        let failed = |(_, event): &(NodeId, Event)| matches!(event, Event::Failed { .. });
        assert!(world.events.lock().unwrap().iter().any(failed), "nobody says so");
        assert_eq!(world.fetched(N3), None);
        world.disks[&N3].set_bytes_max(None);
        assert_eq!(world.until_fetched(N1, 61).await, 70);
        world.has_parts(N3, 70, &parts);
    });
}

fn path(index: u64) -> std::path::PathBuf {
    Numbered::Checkpoint(index).path(Path::new(DIR))
}

/// Random content that spans several chunks.
fn content(seed: u64) -> Vec<u8> {
    let mut rng = Rng::new(seed);
    (0..100_000).flat_map(|_| rng.number().to_le_bytes()).collect()
}

fn some_trouble(seed: u64) -> Trouble {
    match seed % 2 {
        0 => Trouble { lose: 100, repeat: 100, damage: 50 },
        _ => Trouble::default(),
    }
}

#[test]
fn checkpoint_arrives_intact_despite_network_faults() {
    for_each_seed("courier/network", 6, |seed| {
        World::run(seed, async |world| {
            world.trouble(some_trouble(seed));
            let content = content(seed);
            world.keep(N1, 70, &content);
            assert_eq!(world.until_fetched(N1, 61).await, 70);
            assert_eq!(world.content(N3, 70).unwrap(), content);
            assert_eq!(world.disks[&N3].peek(&path(70)), world.disks[&N1].peek(&path(70)));
            let needed = (content.len() / BYTES) as u64;
            let parts = world.network.sent("Part");
            assert!(parts >= needed && parts < 2 * needed + 10, "{parts} parts for {needed}");
            // The fetched checkpoint survives a power loss, and no other file remains.
            world.kill(N3, true);
            assert_eq!(world.content(N3, 70).unwrap(), content);
            assert_eq!(world.files(N3), ["checkpoint-70"]);
        });
    });
}

#[test]
fn late_and_duplicate_replies_have_no_effect() {
    let period = Duration::from_secs(1);
    let config = Config { patience: period, pin: period, part_bytes: BYTES };
    let mut core = SnapshotTransfer::new(N3, vec![N1, N2, N3], config, 0);
    let tell = |core: &mut SnapshotTransfer, message| {
        let mut out = Out::default();
        core.on_message(Name::new(N1, GROUP, Role::Snapshots), message, &mut out);
        out.sends
    };
    let part = |number| {
        let (bytes, crc) = (vec![7].into(), crc32fast::hash(&[7]));
        Message::Part(Part { number, index: Index(70), offset: 0, total: 9, sum: 0, crc, bytes })
    };
    tell(&mut core, Message::File(FileEvent::Listed(vec![])));
    tell(&mut core, Message::Fetch { from: N1, index: Index(70) });
    // Request 1 times out, and request 2 repeats it.
    (0..2).for_each(|_| core.on_timer(Timer::Again, &mut Out::default()));
    assert_eq!(tell(&mut core, part(1)), []);
    assert_eq!(tell(&mut core, Message::Gone { number: 1 }), []);
    let sends = tell(&mut core, part(2));
    assert!(
        matches!(sends[..], [Outbound::Files(Task::Write { .. }), Outbound::Peer(N1, _)]),
        "{sends:?}"
    );
    assert_eq!(tell(&mut core, part(2)), []);
}

#[test]
fn checkpoint_transfer_resumes_after_either_side_restarts() {
    for_each_seed("courier/restart", 8, |seed| {
        World::run(seed, async |world| {
            world.trouble(some_trouble(seed));
            let content = content(seed);
            world.keep(N1, 70, &content);
            let mut rng = Rng::new(seed);
            for _ in 0..12 {
                world.fetch(N1, 70);
                world.sleep_ms(rng.below(25)).await;
                if world.fetched(N3).is_some() {
                    break;
                }
                let node = if rng.permille(500) { N1 } else { N3 };
                match rng.below(4) {
                    0 => world.crash(node, Role::Snapshots),
                    1 => world.crash(node, Role::Files),
                    power => {
                        world.kill(node, power == 2);
                        world.start(node);
                    }
                }
            }
            world.until_fetched(N1, 70).await;
            assert_eq!(world.content(N3, 70).unwrap(), content);
        });
    });
}

#[test]
fn restarted_receiver_fetches_only_the_incomplete_chunk_again() {
    World::run(1, async |world| {
        let content = content(1);
        world.keep(N1, 70, &content);
        world.fetch(N1, 70);
        while world.carried() < 400_000 {
            world.sleep_ms(1).await;
        }
        world.kill(N3, false);
        let before = world.network.sent("Part");
        world.start(N3);
        assert_eq!(world.until_fetched(N1, 70).await, 70);
        assert_eq!(world.content(N3, 70).unwrap(), content);
        // Only the incomplete last chunk is fetched again: less than 256 KiB.
        let again = world.network.sent("Part") - before;
        let most = ((content.len() - 400_000 + 256 * 1024) / BYTES) as u64 + 4;
        assert!(again <= most, "{again} parts, {most} are allowed");
    });
}

#[test]
fn checkpoint_transfer_resumes_from_another_source() {
    World::run(2, async |world| {
        let content = content(2);
        world.keep(N1, 70, &content);
        world.keep(N2, 70, &content);
        world.fetch(N1, 70);
        while world.carried() < 300_000 {
            world.sleep_ms(1).await;
        }
        world.network.0.lock().unwrap().deaf.push(N1);
        let before = world.network.sent("Part");
        assert_eq!(world.until_fetched(N1, 70).await, 70);
        assert_eq!(world.content(N3, 70).unwrap(), content);
        let parts = world.network.sent("Part") - before;
        let most = ((content.len() - 300_000) / BYTES) as u64 + 4;
        assert!(parts <= most, "{parts} parts, {most} are allowed");
    });
}

#[test]
fn different_checkpoints_with_the_same_name_are_never_mixed() {
    for_each_seed("courier/mixture", 6, |seed| {
        World::run(seed, async |world| {
            world.keep(N1, 70, &content(seed));
            world.keep(N2, 70, &content(seed + 1000));
            world.fetch(N1, 70);
            let part = 100_000 + seed % 12 * 50_000;
            while world.carried() < part {
                world.sleep_ms(1).await;
            }
            // In odd runs, n3 restarts and forgets which file it was fetching. Only the checksum
            // reveals the mismatch.
            world.network.0.lock().unwrap().deaf.push(N1);
            if seed % 2 == 1 {
                world.kill(N3, false);
                world.start(N3);
            }
            assert_eq!(world.until_fetched(N2, 70).await, 70);
            assert_eq!(world.content(N3, 70).unwrap(), content(seed + 1000));
        });
    });
}

#[test]
fn receiver_switches_to_a_newer_checkpoint_when_the_old_one_is_deleted() {
    World::run(3, async |world| {
        world.keep(N1, 70, &content(3));
        world.fetch(N1, 70);
        while world.carried() < 300_000 {
            world.sleep_ms(1).await;
        }
        // The old checkpoint is kept while n3 fetches it, although a newer one exists.
        world.keep(N1, 90, &content(4));
        world.sleep_ms(10).await;
        assert_eq!(world.files(N1), ["checkpoint-70", "checkpoint-90"]);
        // The pin expires eventually.
        world.network.0.lock().unwrap().deaf.push(N3);
        world.sleep_ms(61_000).await;
        assert_eq!(world.files(N1), ["checkpoint-90"]);
        world.network.0.lock().unwrap().deaf.clear();
        assert_eq!(world.until_fetched(N1, 70).await, 90);
        assert_eq!(world.content(N3, 90).unwrap(), content(4));
        assert_eq!(world.files(N3), ["checkpoint-90"], "what was half there is gone");
    });
}

#[test]
fn corrupt_checkpoint_is_fetched_from_another_source() {
    World::run(4, async |world| {
        let content = content(4);
        world.keep(N1, 70, &content);
        world.keep(N2, 70, &content);
        world.disks[&N1].flip_bit(&path(70), 500_000, 3).unwrap();
        assert_eq!(world.until_fetched(N1, 70).await, 70);
        assert_eq!(world.content(N3, 70).unwrap(), content);
    });
}

#[test]
fn checkpoint_transfer_is_retried_after_a_full_disk() {
    World::run(5, async |world| {
        let content = content(5);
        world.keep(N1, 70, &content);
        world.disks[&N3].set_bytes_max(Some(300_000));
        for _ in 0..100 {
            world.fetch(N1, 70);
            world.sleep_ms(20).await;
        }
        let failed = |(_, event): &(NodeId, Event)| matches!(event, Event::Failed { .. });
        assert!(world.events.lock().unwrap().iter().any(failed), "nobody says so");
        assert_eq!(world.fetched(N3), None);
        world.disks[&N3].set_bytes_max(None);
        assert_eq!(world.until_fetched(N1, 70).await, 70);
        assert_eq!(world.content(N3, 70).unwrap(), content);
    });
}

#[test]
fn failed_sync_restarts_the_checkpoint_transfer() {
    World::run(6, async |world| {
        let content: Vec<u8> = (0..7).flat_map(content).collect();
        world.keep(N1, 70, &content);
        world.disks[&N3].fail_sync_after(0);
        assert_eq!(world.until_fetched(N1, 70).await, 70);
        let failed = |(_, event): &(NodeId, Event)| matches!(event, Event::Failed { .. });
        assert!(world.events.lock().unwrap().iter().any(failed), "a sync of parts has failed");
        assert_eq!(world.content(N3, 70).unwrap(), content);
    });
}

#[test]
fn checkpoint_transfer_survives_a_transient_read_error_at_the_source() {
    for operation in 0..3 {
        World::run(10, async |world| {
            world.keep(N1, 70, &content(10));
            world.sleep_ms(100).await;
            world.disks[&N1].fail_after(operation, std::io::ErrorKind::Other);
            assert_eq!(world.until_fetched(N1, 70).await, 70);
            assert!(world.network.sent("Gone") > 0, "n1, which is asked first, has not failed");
            assert_eq!(world.content(N3, 70).unwrap(), content(10));
        });
    }
}

#[test]
fn fetch_keeps_polling_peers_until_one_has_a_checkpoint() {
    World::run(7, async |world| {
        world.fetch(N1, 70);
        world.sleep_ms(2000).await;
        assert_eq!(world.fetched(N3), None);
        world.keep(N2, 71, b"small");
        world.sleep_ms(2000).await;
        assert_eq!(world.fetched(N3), Some(71), "others than the first are asked too");
        assert_eq!(world.content(N3, 71).unwrap(), b"small");
    });
}

/// Only the former leader had the newer checkpoint, and it is unreachable.
#[test]
fn fetch_accepts_an_older_checkpoint_from_the_new_leader() {
    World::run(11, async |world| {
        world.keep(N2, 70, b"older");
        world.fetch(N1, 90);
        world.sleep_ms(1000).await;
        assert_eq!(world.fetched(N3), None, "nobody has that one");
        assert_eq!(world.until_fetched(N2, 70).await, 70);
    });
}

#[test]
fn source_deletes_a_superseded_checkpoint_once_its_transfer_ends() {
    World::run(9, async |world| {
        world.keep(N1, 70, &content(9));
        world.fetch(N1, 70);
        while world.carried() < 300_000 {
            world.sleep_ms(1).await;
        }
        world.keep(N1, 80, b"newer");
        world.sleep_ms(5).await;
        assert_eq!(world.files(N1), ["checkpoint-70", "checkpoint-80"], "n3 carries the former");
        assert_eq!(world.until_fetched(N1, 70).await, 70);
        world.sleep_ms(100).await;
        assert_eq!(world.files(N1), ["checkpoint-80"], "nobody needs the former");
    });
}

#[test]
fn second_newest_checkpoint_is_kept_for_one_period_after_a_start() {
    World::run(1, async |world| {
        world.kill(N1, false);
        for index in [60, 70, 80] {
            write_atomic(&world.disks[&N1], &path(index), b"state").unwrap();
        }
        world.start(N1);
        world.tell(N1, Message::Kept { index: Index(80) });
        world.sleep_ms(29_000).await;
        assert_eq!(world.files(N1), ["checkpoint-70", "checkpoint-80"]);
        world.sleep_ms(2000).await;
        assert_eq!(world.files(N1), ["checkpoint-80"]);
    });
}

#[test]
fn cancelled_fetch_stops_and_releases_its_files() {
    World::run(8, async |world| {
        world.keep(N1, 70, &content(8));
        world.fetch(N1, 70);
        while world.carried() < 300_000 {
            world.sleep_ms(1).await;
        }
        world.tell(N3, Message::Enough);
        world.sleep_ms(100).await;
        let asked = world.network.sent("Ask");
        world.sleep_ms(5000).await;
        assert_eq!(world.network.sent("Ask"), asked, "it still asks");
        world.keep(N1, 75, b"newer");
        world.sleep_ms(100).await;
        assert_eq!(world.files(N1), ["checkpoint-75"], "n1 has heard that it is not needed");
        assert_eq!(world.fetched(N3), None);
        world.keep(N3, 80, b"our own");
        world.sleep_ms(10).await;
        assert_eq!(world.files(N3), ["checkpoint-80"], "what was half there is older");
    });
}

#[test]
fn source_reports_each_fetch_of_a_newer_checkpoint_once() {
    World::run(9, async |world| {
        for index in [70, 80, 90] {
            world.keep(N1, index, &content(index));
            assert_eq!(world.until_fetched(N1, index).await, index);
            let events = std::mem::take(&mut *world.events.lock().unwrap());
            let reports = events.iter().filter(|event| matches!(event, (N1, Event::Served(true))));
            assert_eq!(reports.count(), 1, "checkpoint {index}");
            world.tell(N3, Message::Kept { index: Index(index) });
            world.sleep_ms(20).await;
            world.events.lock().unwrap().clear();
        }
    });
}
