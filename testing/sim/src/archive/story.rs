//! One run: a store grows and shrinks while its servers and its archive fail, and is then destroyed.

use std::{path::Path, sync::Arc, time::Duration};

use quorate_archive::{Archive, ArchiveError, Directory, Key, Location, Setting, Span, State};
use quorate_archiver::{Decided, Message};
use quorate_node::config::Engine;
use quorate_persistence::SimDisk;
use quorate_protocol::{FeatureLevel, NodeId, Role};
use quorate_runtime::CrashMode;
use tokio::time::timeout;

use super::{Archiving, ledger::Ledger};
use crate::{
    chaos::{Resize, resize},
    checkers::Violation,
    clients::Client,
    layout::{FOUNDERS, Growth},
    options::Options,
    world::{World, ask, judge, lock},
};

const PLACE: &str = "/archive";
const SERVERS: u32 = 5;
const TELLERS: usize = 3;
const FAULTS: u64 = 8;
const HOUR_MS: i64 = 3_600_000;
/// The moments that a run restores.
const MOMENTS: usize = 40;
/// The time to keep moments, in the runs in which they expire.
const SHORT_KEEP_MS: u64 = 12_000;
/// A destroyed store's archive lacks at most this much.
const LOST_MS_MAX: u64 = 5000;
/// No group fills a log of this size in one run.
const LONG_LOG_BYTES: u64 = 1 << 20;
/// How long a healed store may take to catch up with its archive.
const CATCH_UP: Duration = Duration::from_secs(90);

/// What a run without a violation has covered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Summary {
    /// Acknowledged transfers.
    pub transfers: usize,
    /// Moments that were restored.
    pub moments: usize,
    /// Gaps in the archive.
    pub gaps: usize,
    /// Timelines that continue another without a gap.
    pub bridges: usize,
}

/// What a seed varies.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Variant {
    /// The archive must have every moment.
    Plain,
    /// Old moments expire.
    Expiring,
    /// An outage of the archive leaves a gap.
    Cramped,
    /// All servers restart at once. That leaves a gap if their snapshots are ahead of the archive, or a group has just ended.
    Restarting,
    /// They restart once the archive has the last change of the groups.
    RestartingAfterChanges,
}

/// Plays one run.
///
/// # Errors
/// The first rule that was broken.
pub fn play(engine: Engine, seed: u64) -> Result<Summary, Violation> {
    let variant = [Variant::Plain, Variant::Expiring, Variant::Cramped, Variant::Restarting]
        [seed as usize % 4];
    play_variant(engine, seed, variant, if seed % 8 == 3 { LONG_LOG_BYTES } else { 32 << 10 })
}

/// Plays a run that ends with a restart of all servers, for which the manual promises no gap.
///
/// # Errors
/// The first rule that was broken.
pub fn play_restart(engine: Engine, seed: u64) -> Result<Summary, Violation> {
    play_variant(engine, seed, Variant::RestartingAfterChanges, LONG_LOG_BYTES)
}

fn play_variant(
    engine: Engine,
    seed: u64,
    variant: Variant,
    log_bytes_max: u64,
) -> Result<Summary, Violation> {
    let growth = Some(Growth { shards: 16 });
    let options =
        Options { engine, growth, log_bytes_max, piece_bytes: 2048, ..Options::servers(SERVERS) };
    let (summary, violation) =
        judge(seed, options, async |world| Story::begin(world, variant).tell().await);
    violation.map_or(summary, Err)
}

struct Story {
    world: World,
    variant: Variant,
    archiving: Archiving,
    key: Option<Key>,
    ledger: Ledger,
}

fn broken(rule: &'static str) -> impl Fn(ArchiveError) -> Violation {
    move |error| Violation::new(rule, format!("{error:?}"))
}

impl Story {
    fn begin(world: World, variant: Variant) -> Story {
        let (disk, is_cramped) = (SimDisk::new(world.seed), variant == Variant::Cramped);
        let archiving =
            Archiving { disk, is_cramped, mailboxes: Default::default(), status: Arc::default() };
        world.archiving.replace(Some(archiving.clone()));
        world.servers().into_iter().for_each(|node| world.install(node, FeatureLevel::NEWEST));
        world.servers().into_iter().skip(FOUNDERS as usize).for_each(|node| world.wipe(node));
        world.start_all(false);
        let key = Key::of(&[7; 32]).ok().filter(|_| world.permille(500));
        Story { world, variant, archiving, key, ledger: Ledger::default() }
    }

    fn now_ms(&self) -> u64 {
        self.world.elapsed().as_millis() as u64
    }

    async fn tell(self) -> Result<Summary, Violation> {
        let world = &self.world;
        let teller =
            |_| world.spawn(self.ledger.clone().tell(world.clone(), Client::new(world, vec![])));
        let tellers = Vec::from_iter((0..TELLERS).map(teller));
        self.start().await?;
        let begun_ms = self.now_ms();
        let resizing = async {
            resize(world, &[Resize::Add(NodeId(4)), Resize::Add(NodeId(5))]).await?;
            resize(world, &[Resize::Groups(2)]).await
        };
        let (resized, ()) = tokio::join!(biased; resizing, self.strike());
        resized?;
        self.catch_up().await?;
        if self.variant == Variant::RestartingAfterChanges {
            self.restart_after_changes().await?;
        }
        world.sleep_ms(world.below(3000)).await;
        tellers.iter().for_each(|teller| teller.abort());
        world
            .servers()
            .into_iter()
            .filter(|node| world.runs(*node))
            .for_each(|node| world.kill(node));
        self.judge(begun_ms)
    }

    async fn start(&self) -> Result<(), Violation> {
        let keep_ms = if self.variant == Variant::Expiring { SHORT_KEEP_MS } else { 86_400_000 };
        let setting =
            Box::new(Setting::new(Location::Directory(PLACE.into()), self.key.clone(), keep_ms));
        let archiver = self.archiving.mailboxes.borrow()[&NodeId(1)].clone();
        match ask(|reply| archiver.send(archiver.name(), Message::Decide(Some(setting), reply)))
            .await
        {
            Some(Decided::Done) => self.catch_up().await,
            answer => Err(Violation::new("archive-starts", format!("{answer:?}"))),
        }
    }

    /// Waits until the archive has the present moment.
    async fn catch_up(&self) -> Result<(), Violation> {
        let (now_ms, status) = (self.now_ms(), || lock(&self.archiving.status).clone());
        let caught_up = async {
            while status().state != State::Running || status().newest_ms < Some(now_ms) {
                self.world.sleep_ms(100).await;
            }
        };
        timeout(CATCH_UP, caught_up)
            .await
            .map_err(|_| Violation::new("archive-catches-up", format!("{:?}", status())))
    }

    async fn restart_after_changes(&self) -> Result<(), Violation> {
        let (world, now_ms) = (&self.world, self.now_ms());
        // The status knows of a group's end before the other groups' files do.
        let archived = async {
            while self.open()?.spans()?.last().is_none_or(|span| span.newest_ms < now_ms) {
                world.sleep_ms(100).await;
            }
            Ok(())
        };
        let archived = timeout(CATCH_UP, archived).await;
        let late = |_| Violation::new("archive-catches-up", format!("no file has {now_ms} ms"));
        archived.map_err(late)?.map_err(broken("archive-is-whole"))?;
        // The outage leaves entries that only the logs and the spools have.
        self.archiving.disk.crash();
        world.sleep_ms(world.below(6000)).await;
        self.archiving.disk.restart();
        world.restart_all().await;
        self.catch_up().await
    }

    fn open(&self) -> Result<Archive, ArchiveError> {
        let place = Directory::new(Arc::new(self.archiving.disk.clone()), Path::new(PLACE));
        Archive::open(Arc::new(place), self.key.clone())
    }

    async fn strike(&self) {
        let (world, outage) = (&self.world, self.world.below(FAULTS / 2));
        for fault in 0..FAULTS {
            world.sleep_ms(world.below(3000)).await;
            // The outage spans several other faults.
            match fault.checked_sub(outage) {
                Some(0) => self.archiving.disk.crash(),
                Some(4) => self.archiving.disk.restart(),
                _ => {}
            }
            let node = world.shuffled()[0];
            // A plain run has no jumping clocks, so that its planted bugs stay hard to find.
            match world.below(if self.variant == Variant::Plain { 5 } else { 6 }) {
                _ if self.variant == Variant::Restarting && fault == FAULTS - 1 => {
                    world.restart_all().await
                }
                0 => {
                    _ = world
                        .node(node)
                        .ctx
                        .crash(self.archiving.mailboxes.borrow()[&node].name(), CrashMode::Now)
                }
                1 => {
                    let rsms = world.node(node).ctx.mailboxes().into_iter().map(|it| it.name());
                    for rsm in rsms.filter(|name| name.role == Role::Rsm) {
                        let _ = world.node(node).ctx.crash(rsm, CrashMode::Now);
                    }
                }
                2 => {
                    world.net.disconnect(node);
                    world.sleep_ms(world.below(4000)).await;
                    world.net.connect(node);
                }
                3 if self.variant != Variant::Plain => {
                    let ctx = world.node(node).ctx.clone();
                    ctx.jump_clock(HOUR_MS);
                    world.sleep_ms(world.below(4000)).await;
                    ctx.jump_clock(-HOUR_MS);
                    // The others remember a reading for some seconds, and only a minority of the clocks may be wrong.
                    world.sleep_ms(5000).await;
                }
                _ => {
                    world.kill(node);
                    world.sleep_ms(world.below(4000)).await;
                    world.start(node, false);
                }
            }
        }
    }

    /// Checks the archive of the destroyed store, which has had one since `begun_ms`.
    fn judge(&self, begun_ms: u64) -> Result<Summary, Violation> {
        let archive = self.open().map_err(broken("archive-is-whole"))?;
        let verdict = archive.verify(&mut || {}).map_err(broken("archive-is-whole"))?;
        if let Some((file, damage)) = verdict.damage.first() {
            return Err(Violation::new("archive-is-whole", format!("{file} {damage}")));
        }
        let (now_ms, spans) = (self.now_ms(), verdict.spans);
        let promised_ms = match self.variant {
            Variant::Plain => begun_ms,
            Variant::Expiring => begun_ms.max(now_ms + super::SKEW_MS_MAX - SHORT_KEEP_MS),
            Variant::Cramped | Variant::Restarting | Variant::RestartingAfterChanges => now_ms,
        };
        let Some(last) = spans
            .last()
            .filter(|last| last.oldest_ms <= promised_ms && last.newest_ms + LOST_MS_MAX >= now_ms)
        else {
            return Err(Violation::new(
                "archive-keeps-its-moments",
                format!("{promised_ms} to {now_ms} ms: {spans:?}"),
            ));
        };
        // Transfers are under way around their acknowledgements.
        let acknowledged = self.ledger.acknowledgements();
        let has = |ms: &u64| {
            spans
                .iter()
                .any(|Span { oldest_ms, newest_ms, .. }| (oldest_ms..=newest_ms).contains(&ms))
        };
        let busy =
            Vec::from_iter(acknowledged.iter().map(|ms| ms + self.world.below(20)).filter(has));
        let drawn = (0..MOMENTS.min(busy.len()))
            .map(|_| Some(busy[self.world.below(busy.len() as u64) as usize]));
        // A timeline's first moments may rest on the one before it.
        let firsts = spans.iter().flat_map(|span| {
            (span.oldest_ms..=span.newest_ms).step_by(700).take(if spans[0] == *span {
                1
            } else {
                8
            })
        });
        let moments = Vec::from_iter(drawn.chain(firsts.map(Some)).chain([None]));
        for at_ms in &moments {
            let unrestored =
                |error| Violation::new("moments-are-restored", format!("{at_ms:?}: {error:?}"));
            self.ledger.check(archive.restore(*at_ms, None, &mut |_| {}).map_err(unrestored)?)?;
        }
        // Beyond the newest moment only some groups are archived. A restore may refuse, but never be wrong.
        for at_ms in (last.newest_ms..now_ms).step_by(500) {
            archive
                .replay(last.timeline, at_ms, &mut |_| {})
                .ok()
                .map(|moment| self.ledger.check(moment))
                .transpose()?;
        }
        let bridges = spans.windows(2).filter(|it| it[0].newest_ms + 1 == it[1].oldest_ms).count();
        let gaps = spans.len() - 1 - bridges;
        Ok(Summary { transfers: acknowledged.len(), moments: moments.len(), gaps, bridges })
    }
}
