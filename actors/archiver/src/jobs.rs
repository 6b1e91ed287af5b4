//! Does the archiver's work that blocks. Each job runs on a thread of its own (ARCHIVER-1).

use std::{
    path::PathBuf,
    sync::{Arc, Mutex},
};

use quorate_archive::{
    Archive, ArchiveError, BaseName, BaseWriter, Directory, Entry, Location, Mention, Place,
    Sealer, Segment, SegmentName, Timeline,
};
use quorate_persistence::{
    Disk, Writer,
    layout::{ARCHIVE_FILE, SPOOL_DIR},
    remove_leftovers, write_atomic,
};
use quorate_protocol::{
    GroupId, decode, encode,
    log::Index,
    planted_bugs::{Bug, is_planted},
};

use crate::{
    Config,
    core::tasks::{Look, Outcome, Target, Work},
    limits::ATTEMPTS,
    messages::{Progress, Run},
    tail::Source,
};

/// What a file costs besides its bytes, so that many small segments lead to a new base too.
const FILE_BYTES: u64 = 4096;
/// Directories whose free space differs by no more are taken to share it. That also holds for two volumes of one pool.
const SAME_ROOM_BYTES: u64 = 16 << 20;

/// The writer of a base, which its jobs share.
#[derive(Clone)]
pub(crate) struct Upload(Arc<Mutex<BaseWriter>>);

impl Upload {
    pub(crate) fn new(writer: BaseWriter) -> Upload {
        Upload(Arc::new(writer.into()))
    }
}

/// Does a job. `chance` gives the random names.
pub(crate) fn run(work: Work, config: &Config, chance: [u64; 4]) -> Result<Outcome, ArchiveError> {
    let open = |location: &Location| location.open(config.shared_disk.clone(), ATTEMPTS);
    match work {
        Work::Save(saved) => {
            write_atomic(config.disk.as_ref(), &config.dir.join(ARCHIVE_FILE), &saved.encode())?;
            Ok(Outcome::Saved(Box::new(saved)))
        }
        Work::Claim(setting, owner) => {
            let [name, id] = [0, 2].map(|at| format!("{:016x}{:016x}", chance[at], chance[at + 1]));
            let (place, owner) =
                (open(&setting.location)?, if owner.is_empty() { name } else { owner });
            let cluster = (config.cluster.as_str(), config.engine.as_str());
            let archive = Archive::claim(place, setting.key.clone(), (&owner, &id), cluster)?;
            Ok(Outcome::Claimed(Box::new((setting, owner, archive))))
        }
        Work::Open(setting, id) => {
            let archive = Archive::open(open(&setting.location)?, setting.key)?;
            (archive.id() == id)
                .then(|| Outcome::Opened(Box::new(archive)))
                .ok_or(ArchiveError::OtherStore)
        }
        Work::Look { archive, has_restarted } => {
            archive.check()?;
            archive.probe(&chance[0].to_string())?;
            let look = |newest| {
                let (heads, latest_ms) = archive.heads(newest)?;
                let ending = if has_restarted { archive.ending()? } else { None };
                Ok(Look { newest, heads, latest_ms, ending })
            };
            archive.timelines()?.pop().map(look).transpose().map(Outcome::Looked)
        }
        Work::Log(target, place, progress, source, groups) => {
            let archive = check_room(target, config)?;
            let segment = match source {
                Source::Memory(entries) => Segment::of(entries),
                Source::Spool(names) => match Spool::new(config).read(place.1, &names) {
                    Ok(segment) => segment,
                    Err(name) => return Ok(Outcome::Unreadable(name)),
                },
            };
            write_log(&archive, place, progress, segment, groups)
        }
        Work::Base(target, Upload(writer)) => {
            let archive = check_room(target, config)?;
            // A step that has unwound, for want of a cold value, has skipped that value.
            let mut writer = writer.lock().map_err(|_| ArchiveError::Unsealable)?;
            let (bytes, is_complete) = writer.step(&archive)?;
            Ok(Outcome::Part(bytes, is_complete))
        }
        Work::Expire { archive, horizon_ms, run, whole } => {
            let expire = |Run { timeline, seen_ms, .. }| {
                let last_ms = seen_ms.into_iter().map(|(group, (_, last))| (group, last)).collect();
                archive.expire(horizon_ms, (timeline, &last_ms))
            };
            let spans = run.map_or_else(|| archive.spans(), expire)?;
            let lost = whole.map(|timeline| archive.lost(timeline)).transpose()?;
            let file = lost.into_iter().flatten().next().map(|(file, _)| file);
            Ok(Outcome::Expired(spans, whole.zip(file)))
        }
        Work::Spool(garbage, used, entries) => {
            let spool = Spool::new(config);
            garbage.into_iter().try_for_each(|(group, name)| spool.remove(group, name))?;
            let Some((group, entries)) = entries else { return Ok(Outcome::Spooled(None)) };
            let segment = Segment::of(entries);
            let bytes = spool.write((group, &segment), (used, config.limits.spool_bytes))?;
            Ok(Outcome::Spooled(bytes.map(|bytes| (group, segment.name(), bytes))))
        }
    }
}

/// Checks that the archive does not take the free space which the node needs.
fn check_room(target: Target, config: &Config) -> Result<Archive, ArchiveError> {
    let Target(archive, location, spared) = target;
    let Location::Directory(dir) = location else { return Ok(archive) };
    let own = config.disk.available_bytes(&config.dir)?;
    let is_same = |free: u64| free.abs_diff(own) <= SAME_ROOM_BYTES;
    match own < spared && config.shared_disk.available_bytes(&dir).is_ok_and(is_same) {
        true => Err(ArchiveError::OwnDisk(spared >> 20)),
        false => Ok(archive),
    }
}

fn write_log(
    archive: &Archive,
    place: (Timeline, GroupId),
    mut progress: Progress,
    mut segment: Segment,
    groups: Vec<Mention>,
) -> Result<Outcome, ArchiveError> {
    let (name, next) = (segment.name(), progress.next);
    assert!((name.first..=name.last).contains(&next), "ARCHIVER-2: {name} lacks {next}");
    if let Some(earlier) = progress.continues.filter(|_| progress.awaits_bridge()) {
        let Some(base) = archive.put_bridge(place, (earlier, next), &segment)? else {
            return Ok(Outcome::Diverged(next));
        };
        (progress.base, progress.oldest_ms) = (Some((base, 0)), Some(base.stamp_ms));
    } else if progress.origin == Index(0) && progress.base.is_none() {
        let base = BaseName::new(Index(0), 0, 0, true);
        BaseWriter::new(place, base, Writer::new(std::iter::empty()), 1).step(archive)?;
        (progress.base, progress.oldest_ms) = (Some((base, 0)), Some(0));
    }
    (segment.base, segment.groups) = (progress.base.map(|(base, _)| base), groups);
    let bytes = match archive.put_segment(place, &segment) {
        Err(_) if is_planted(Bug::FailedUploadCounted) => 0,
        written => written?,
    };
    progress.log_bytes += FILE_BYTES + segment.entries.iter().map(Entry::bytes).sum::<u64>();
    (progress.next, progress.stamp_ms) = (name.last.next(), name.stamp_ms);
    Ok(Outcome::Logged(progress, bytes))
}

/// The segments on the node's own disk. They are compressed, and never encrypted.
#[derive(Clone)]
pub(crate) struct Spool {
    disk: Arc<dyn Disk>,
    data: PathBuf,
    place: Directory,
}

fn file_name(group: GroupId, name: SegmentName) -> String {
    format!("{group}.{name}")
}

impl Spool {
    pub(crate) fn new(config: &Config) -> Spool {
        let place = Directory::new(config.disk.clone(), &config.dir.join(SPOOL_DIR));
        Spool { disk: config.disk.clone(), data: config.dir.clone(), place }
    }

    /// Lists the files that an earlier process has left, with their sizes. Other nodes have what it cannot read.
    pub(crate) fn recover(&self) -> Vec<(GroupId, SegmentName, u64)> {
        let dir = self.data.join(SPOOL_DIR);
        let _ = remove_leftovers(self.disk.as_ref(), &dir);
        let describe = |file: String| {
            let (group, name) = file.strip_prefix('g')?.split_once('.')?;
            let bytes =
                self.disk.open_existing(&dir.join(&file)).and_then(|file| file.len()).ok()?;
            Some((GroupId(group.parse().ok()?), SegmentName::of(name)?, bytes))
        };
        self.place.list("", "", None).into_iter().flatten().filter_map(describe).collect()
    }

    /// Writes a segment, and returns its size. Returns `None` if the spool, which has `used` bytes, may not grow that much.
    pub(crate) fn write(
        &self,
        (group, segment): (GroupId, &Segment),
        (used, bytes_max): (u64, u64),
    ) -> Result<Option<u64>, ArchiveError> {
        let allowed = bytes_max.min(self.disk.available_bytes(&self.data)? / 4);
        if used >= allowed {
            return Ok(None);
        }
        let name = file_name(group, segment.name());
        let file = Sealer::default().seal(&name, &encode(segment))?;
        self.place.put(&name, &file).map(|()| Some(file.len() as u64))
    }

    /// Joins files that continue each other. The error is the one that is unreadable.
    pub(crate) fn read(
        &self,
        group: GroupId,
        names: &[SegmentName],
    ) -> Result<Segment, SegmentName> {
        let mut joined = Segment::default();
        joined.first = names.first().map_or(Index(0), |name| name.first);
        for name in names {
            let path = file_name(group, *name);
            let content = self
                .place
                .get(&path)
                .ok()
                .flatten()
                .and_then(|it| Sealer::default().open(&path, it).ok());
            joined
                .entries
                .extend(content.and_then(|it| decode::<Segment>(&it).ok()).ok_or(*name)?.entries);
        }
        Ok(joined)
    }

    pub(crate) fn remove(&self, group: GroupId, name: SegmentName) -> Result<(), ArchiveError> {
        self.place.remove(&file_name(group, name))
    }
}
