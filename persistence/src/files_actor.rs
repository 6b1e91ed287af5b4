//! The files actor. It runs long requests in steps and serves short ones in between.

use std::{
    collections::{BTreeSet, VecDeque},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use quorate_protocol::{
    Name,
    planted_bugs::{Bug, is_planted},
};
use quorate_runtime::{Actor, Context, Sender};

use crate::{
    cold::ColdTier,
    disk::{Disk, list_or_empty},
    files::{Cursor, FileError, Sink, Stamp, dir_of, stamp},
    images::{self, CheckpointWriter, Image},
    layout::Numbered,
    messages::{FileEvent, FilesMessage, Writer},
    parts,
    reading::{Progress, Reading},
    scrub::Scrub,
    subscribers::JournalSubscribers,
};

/// Bytes that a long request processes and syncs per step: 1 MiB. Short requests and journal syncs
/// on the same disk run between steps.
pub const STEP_BYTES: u64 = 1024 * 1024;
/// The pause after each step of a Save. It limits a checkpoint to 64 MiB a second, so other work gets the disk and the
/// processor first. [`FilesMessage::Hurry`] removes the pause, and lengthens the steps.
pub const SAVE_PAUSE: Duration = Duration::from_millis(16);
/// A transfer has one part under way, so steps that read cold values would starve it. After each slow one, it gets as
/// much time, up to this.
const YIELD_MAX: Duration = Duration::from_secs(1);
/// A checkpoint's steps are this much longer while short ones would help no write.
const LONG_STEP: u64 = 8;
/// Maximum number of concurrent long requests. Each requester has only a few, for its own files. A
/// new request for a file replaces the previous one.
const JOBS_MAX: usize = 64;

/// A request that may take many steps.
struct Job {
    path: PathBuf,
    id: u64,
    reply: Sender<FileEvent>,
    work: Work,
}

enum Work {
    /// `sink` is `None` until the first step.
    Save {
        sink: Option<Sink>,
        writer: Writer,
    },
    Checkpoint(Box<CheckpointWriter>),
    Read(Box<Reading>),
    Resume {
        cursor: Option<Cursor>,
    },
    Lacking {
        cursor: Option<Cursor>,
    },
    Adopt {
        cursor: Option<Cursor>,
        to: PathBuf,
        stamp: Option<Stamp>,
    },
    /// Sweeps the directory at the job's path.
    Sweep,
    Checksum {
        writer: Writer,
        sum: crc32fast::Hasher,
        reply: Sender<u32>,
    },
}

impl Job {
    fn is_of_transfer(&self) -> bool {
        matches!(self.work, Work::Resume { .. } | Work::Lacking { .. } | Work::Adopt { .. })
    }
}

/// The result of a step.
enum Step {
    /// There is more to do.
    More(Work),
    /// The job is complete, and this is its reply.
    Done(Option<FileEvent>),
}

/// What a step of verifying a file has found.
enum Verified {
    /// There is more to read.
    Partly(Cursor),
    Missing,
    /// The file is valid, and has this length.
    Intact(u64),
    /// The file is valid only up to this offset.
    Damaged(u64),
}

/// Reads and replaces whole files.
pub struct FilesActor {
    disk: Arc<dyn Disk>,
    step_bytes: u64,
    save_pause: Duration,
    jobs: VecDeque<Job>,
    /// Files of background jobs that a requester is now waiting for.
    awaited: BTreeSet<PathBuf>,
    /// Files that this actor has written from their first byte on, part by part.
    written: BTreeSet<PathBuf>,
    scrub: Option<Scrub>,
    /// The journal on the same disk, and its sync count at the previous step.
    journal: Option<(JournalSubscribers, u64)>,
    cold: Option<ColdTier>,
    /// Node uptime until which transfers may go first, and until which they do because a part has come.
    owed_until: Duration,
    yields_until: Duration,
}

/// The files actor's timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FilesTimer {
    /// The next step of a long request.
    Step,
    /// The next step of the scrub.
    Scrub,
}

impl FilesActor {
    /// Creates a node's files actor. `step_bytes` is [`STEP_BYTES`], or less to test stepping.
    /// `save_pause` is [`SAVE_PAUSE`], or zero in simulated time.
    pub fn new(disk: Arc<dyn Disk>, step_bytes: u64, save_pause: Duration) -> Self {
        let (jobs, awaited, written) = (VecDeque::new(), BTreeSet::new(), BTreeSet::new());
        let (scrub, journal, cold) = (None, None, None);
        let (owed_until, yields_until) = (Duration::ZERO, Duration::ZERO);
        FilesActor {
            disk,
            step_bytes,
            save_pause,
            jobs,
            awaited,
            written,
            scrub,
            journal,
            cold,
            owed_until,
            yields_until,
        }
    }

    /// Makes the actor write checkpoints faster while `journal` is idle.
    pub fn beside(self, journal: JournalSubscribers) -> Self {
        FilesActor { journal: Some((journal, 0)), ..self }
    }

    /// Enables background scrubbing. The actor only reports damage, since the receiver knows
    /// whether other nodes have the data.
    pub fn scrubbing(self, scrub: Scrub) -> Self {
        FilesActor { scrub: Some(scrub), ..self }
    }

    /// Makes sweeps keep the images that hold cold values.
    pub fn keeping(self, cold: Option<ColdTier>) -> Self {
        FilesActor { cold, ..self }
    }

    fn wake_for_scrub(&self, ctx: &mut Context<Self>) {
        if let Some(scrub) = &self.scrub {
            ctx.set_timer(FilesTimer::Scrub, scrub.pause);
        }
    }

    /// Starts a long request. A single-step request completes before this returns.
    fn begin(&mut self, job: Job, ctx: &mut Context<Self>) -> Result<(), FileError> {
        if let Some(former) = self.jobs.iter_mut().find(|former| former.path == job.path) {
            // The requester has restarted.
            *former = job;
            return Ok(());
        }
        if let Some(job) = self.step(job, ctx.name())? {
            assert!(self.jobs.len() < JOBS_MAX, "{JOBS_MAX} long requests for files are under way");
            if job.is_of_transfer() && ctx.uptime() < self.yields_until {
                ctx.cancel_timer(&FilesTimer::Step);
            }
            self.jobs.push_back(job);
            self.go_on(ctx);
        }
        Ok(())
    }

    /// Returns how many bytes of this checkpoint to write in the next step. Each step costs a sync, which is wasted while the
    /// journal is idle, or while the writes wait for the checkpoint itself.
    fn checkpoint_step_bytes(&mut self, path: &Path) -> u64 {
        let is_idle = self.journal.as_mut().is_some_and(|(journal, before)| {
            let syncs = journal.syncs();
            std::mem::replace(before, syncs) == syncs
        });
        match is_idle || self.awaited.contains(path) {
            true => LONG_STEP * self.step_bytes,
            false => self.step_bytes,
        }
    }

    fn go_on(&self, ctx: &mut Context<Self>) {
        if !self.jobs.is_empty() && !ctx.timer_is_set(&FilesTimer::Step) {
            // Pause only for background jobs. All other jobs have a waiting requester.
            let only_saves = self.jobs.iter().all(|job| {
                matches!(job.work, Work::Save { .. } | Work::Checkpoint(_) | Work::Sweep)
                    && !self.awaited.contains(&job.path)
            });
            let pause = if only_saves { self.save_pause } else { Duration::ZERO };
            match self.disk.sync_delay().max(pause) {
                // Continue after the queued messages. Even the shortest timer takes at least a
                // millisecond.
                Duration::ZERO => ctx.request_flush(),
                pause => ctx.set_timer(FilesTimer::Step, pause),
            }
        }
    }

    /// Runs the next step of one long request.
    fn go_a_step(&mut self, ctx: &mut Context<Self>) {
        let began = ctx.node().uptime();
        let place =
            self.jobs.iter().position(|job| began >= self.yields_until || job.is_of_transfer());
        let Some(job) = place.and_then(|place| self.jobs.remove(place)) else {
            if !self.jobs.is_empty() {
                ctx.set_timer(FilesTimer::Step, self.yields_until - began);
            }
            return;
        };
        let is_of_transfer = job.is_of_transfer();
        match self.step(job, ctx.name()) {
            Ok(job) => self.jobs.extend(job),
            Err(error) => ctx.fatal(error.to_string()),
        }
        let took = ctx.node().uptime() - began;
        if self.cold.is_some() && !is_of_transfer && took > SAVE_PAUSE {
            self.owed_until = began + took + took.min(YIELD_MAX);
        }
        self.awaited.retain(|path| self.jobs.iter().any(|job| job.path == *path));
        self.go_on(ctx);
    }

    /// Returns the job if it has more to do.
    fn step(&mut self, job: Job, me: Name) -> Result<Option<Job>, FileError> {
        let Job { path, id, reply, mut work } = job;
        // The requester may remove a received file between two steps of its check.
        if let Work::Lacking { cursor } | Work::Adopt { cursor, .. } = &mut work
            && cursor.is_some()
            && !self.disk.exists(&path)?
        {
            *cursor = None;
        }
        let failed = |why: String| Step::Done(Some(FileEvent::Failed { id, why }));
        let step = match work {
            Work::Save { sink, writer } => match self.save(&path, sink, writer, id) {
                // Dropping the sink has removed the temporary file and freed its space.
                Err(FileError::Disk(error)) if error.is_full() => {
                    tracing::warn!(actor = %me, "cannot write a file: {error}");
                    failed(error.to_string())
                }
                saved => saved?,
            },
            Work::Checkpoint(mut saving) => {
                let step_bytes = self.checkpoint_step_bytes(&path);
                match saving.step(self.disk.as_ref(), step_bytes) {
                    Ok(None) => Step::More(Work::Checkpoint(saving)),
                    Ok(Some((images, bytes))) => {
                        Step::Done(Some(FileEvent::Checkpointed { id, bytes, images }))
                    }
                    Err(FileError::Disk(error)) if error.is_full() => {
                        tracing::warn!(actor = %me, "cannot write a snapshot, trying again later: {error}");
                        reply.send(me, FileEvent::Failed { id, why: error.to_string() });
                        // Also free the space of the completed images.
                        let (path, reply) = (dir_of(&path).into(), Sender::from_fn(|_, _| {}));
                        return Ok(Some(Job { path, id: 0, reply, work: Work::Sweep }));
                    }
                    Err(error) => return Err(error),
                }
            }
            Work::Read(reading) => {
                match reading.step(self.disk.as_ref(), (&path, id), self.step_bytes, me)? {
                    Progress::More(reading) => Step::More(Work::Read(reading)),
                    Progress::Done(event) => Step::Done(Some(event)),
                }
            }
            Work::Lacking { cursor } => self.lacking(&path, cursor, id)?,
            Work::Checksum { writer, sum, reply } => self.checksum(writer, sum, reply, me),
            Work::Sweep => {
                let more = images::sweep_some(self.disk.as_ref(), &path, &self.busy(&path))?;
                if more { Step::More(Work::Sweep) } else { Step::Done(None) }
            }
            Work::Resume { cursor } => {
                self.resume(&path, cursor, id).unwrap_or_else(|error| failed(error.to_string()))
            }
            Work::Adopt { cursor, to, stamp } => self.adopt(&path, (cursor, to, stamp), id)?,
        };
        match step {
            Step::More(work) => return Ok(Some(Job { path, id, reply, work })),
            Step::Done(event) => event.into_iter().for_each(|event| reply.send(me, event)),
        }
        Ok(None)
    }

    fn save(
        &self,
        path: &Path,
        sink: Option<Sink>,
        mut writer: Writer,
        id: u64,
    ) -> Result<Step, FileError> {
        let disk = self.disk.as_ref();
        let mut sink = match sink {
            Some(sink) => sink,
            None => {
                if let Some(dir) = path.parent() {
                    disk.create_dir_all(dir)?;
                }
                Sink::create(disk, path)?
            }
        };
        let end = sink.len() + self.step_bytes;
        while sink.len() < end {
            let Some(piece) = writer.next() else {
                return Ok(Step::Done(Some(FileEvent::Saved { id, bytes: sink.finish(disk)? })));
            };
            sink.write(&piece)?;
        }
        sink.sync()?;
        Ok(Step::More(Work::Save { sink: Some(sink), writer }))
    }

    fn checksum(
        &self,
        mut writer: Writer,
        mut sum: crc32fast::Hasher,
        reply: Sender<u32>,
        me: Name,
    ) -> Step {
        let mut bytes = 0;
        while bytes < self.step_bytes {
            let Some(piece) = writer.next() else {
                reply.send(me, sum.finalize());
                return Step::Done(None);
            };
            sum.update(&piece);
            bytes += piece.len() as u64;
        }
        Step::More(Work::Checksum { writer, sum, reply })
    }

    /// Returns the images in `dir` that in-progress checkpoints will reference, or that hold cold values.
    fn busy(&self, dir: &Path) -> BTreeSet<Numbered> {
        let saving = self.jobs.iter().filter(|job| dir_of(&job.path) == dir);
        let saving = saving.filter_map(|job| match &job.work {
            Work::Checkpoint(saving) => Some(saving.as_ref()),
            _ => None,
        });
        let cold = self.cold.iter().flat_map(|cold| cold.in_use(dir));
        saving.flat_map(CheckpointWriter::names).chain(cold).collect()
    }

    /// Verifies one step's part of a file. Only the disk's errors are errors.
    fn verify(&self, path: &Path, cursor: Option<Cursor>) -> Result<Verified, FileError> {
        let disk = self.disk.as_ref();
        let mut cursor = match cursor.map_or_else(|| Cursor::open(disk, path), |it| Ok(Some(it))) {
            Ok(Some(cursor)) => cursor,
            Ok(None) => return Ok(Verified::Missing),
            Err(error @ FileError::Disk(_)) => return Err(error),
            Err(_) => return Ok(Verified::Damaged(0)),
        };
        let step_end = cursor.offset() + self.step_bytes;
        while cursor.offset() < step_end {
            match cursor.next_chunk(disk) {
                Ok(Some(_)) => {}
                Ok(None) => return Ok(Verified::Intact(cursor.offset())),
                Err(error @ FileError::Disk(_)) => return Err(error),
                Err(_) => return Ok(Verified::Damaged(cursor.offset())),
            }
        }
        Ok(Verified::Partly(cursor))
    }

    /// Verifies a received manifest and reports which of its images are missing.
    fn lacking(&self, path: &Path, cursor: Option<Cursor>, id: u64) -> Result<Step, FileError> {
        let images = match self.verify(path, cursor)? {
            Verified::Partly(at) => return Ok(Step::More(Work::Lacking { cursor: Some(at) })),
            Verified::Missing | Verified::Damaged(_) => None,
            Verified::Intact(_) => {
                // Treat an unparsable manifest as having no images.
                let named = images::named(self.disk.as_ref(), path)?.unwrap_or_default();
                Some(images::lacking(self.disk.as_ref(), dir_of(path), named)?)
            }
        };
        Ok(Step::Done(Some(FileEvent::Lacking { id, images })))
    }

    /// Truncates a received file to its valid part.
    fn resume(&self, path: &Path, cursor: Option<Cursor>, id: u64) -> Result<Step, FileError> {
        let end = match self.verify(path, cursor)? {
            Verified::Partly(at) => return Ok(Step::More(Work::Resume { cursor: Some(at) })),
            Verified::Missing => 0,
            Verified::Intact(end) | Verified::Damaged(end) => {
                let mut file = self.disk.open_existing(path)?;
                file.truncate(end)?;
                file.sync_data()?;
                end
            }
        };
        Ok(Step::Done(Some(FileEvent::Resumed { id, end })))
    }

    fn adopt(
        &mut self,
        path: &Path,
        (cursor, to, expected): (Option<Cursor>, PathBuf, Option<Stamp>),
        id: u64,
    ) -> Result<Step, FileError> {
        let disk = self.disk.as_ref();
        let right = match self.verify(path, cursor)? {
            Verified::Partly(at) => {
                return Ok(Step::More(Work::Adopt { cursor: Some(at), to, stamp: expected }));
            }
            // The actor may have adopted the file before a restart.
            Verified::Missing => disk.exists(&to)?,
            Verified::Intact(_) if expected.is_none() || stamp(disk, path)? == expected => {
                let mut file = disk.open_existing(path)?;
                // A sync failure is reported only once. Data from a previous process may exist
                // only in the page cache, where another sync would skip it, so rewrite it.
                if !self.written.contains(path) {
                    for at in (0..file.len()?).step_by(STEP_BYTES as usize) {
                        file.write_at(at, &disk.read_at(path, at, STEP_BYTES as usize)?)?;
                    }
                }
                if !is_planted(Bug::FetchedFileNotSynced) {
                    file.sync_data()?;
                }
                let name = to.file_name().and_then(|name| name.to_str()).unwrap_or_default();
                if matches!(Numbered::of(name), Some(Numbered::Image { .. })) {
                    // The image's name becomes durable when the manifest is adopted, which
                    // happens last.
                    disk.rename(path, &to)?;
                } else {
                    // The images must be durable before the manifest appears.
                    disk.sync_dir(dir_of(&to))?;
                    disk.rename(path, &to)?;
                    disk.sync_dir(dir_of(&to))?;
                }
                true
            }
            Verified::Intact(_) | Verified::Damaged(_) => {
                self.remove(&[path.to_path_buf()])?;
                false
            }
        };
        self.written.remove(path);
        Ok(Step::Done(Some(FileEvent::Adopted { id, right })))
    }

    /// Returns the images that `dir` does not list.
    fn absent(&self, dir: &Path, images: &[Image]) -> Result<Vec<Image>, FileError> {
        let names =
            if images.is_empty() { vec![] } else { list_or_empty(self.disk.as_ref(), dir)? };
        let here: BTreeSet<Numbered> = names.iter().filter_map(|name| Numbered::of(name)).collect();
        Ok(images.iter().filter(|image| !here.contains(&image.file())).copied().collect())
    }

    fn clear(&mut self, dir: &Path) -> Result<(), FileError> {
        self.jobs.retain(|job| !job.path.starts_with(dir));
        self.written.retain(|path| !path.starts_with(dir));
        self.cold.iter().for_each(|cold| cold.close(dir));
        let names = match self.disk.list(dir) {
            Err(error) if error.is_not_found() => return Ok(()),
            names => names?,
        };
        for path in names.iter().map(|name| dir.join(name)) {
            if self.disk.kind(&path)? == Some(crate::Kind::File) {
                self.disk.remove(&path)?;
            }
        }
        // An earlier attempt may have removed files without a sync.
        Ok(self.disk.sync_dir(dir)?)
    }

    fn remove(&self, paths: &[PathBuf]) -> Result<(), FileError> {
        let mut dir = None;
        for path in paths {
            match self.disk.remove(path) {
                Err(error) if error.is_not_found() => {}
                removed => {
                    removed?;
                    dir = path.parent();
                }
            }
        }
        Ok(dir.map_or(Ok(()), |dir| self.disk.sync_dir(dir))?)
    }
}

impl Actor for FilesActor {
    type Message = FilesMessage;
    type Timer = FilesTimer;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.wake_for_scrub(ctx);
    }

    fn receive(&mut self, _: Name, message: FilesMessage, ctx: &mut Context<Self>) {
        let me = ctx.name();
        let done = match message {
            FilesMessage::List { dir, reply } => {
                let names = list_or_empty(self.disk.as_ref(), &dir).map_err(FileError::from);
                names.map(|names| reply.send(me, FileEvent::Listed(names)))
            }
            FilesMessage::Read { path, id, reader, reply } => {
                self.cold.iter().for_each(|cold| cold.begin_loading(dir_of(&path)));
                let work = Work::Read(Reading::new(reader, self.cold.clone()));
                self.begin(Job { path, id, reply, work }, ctx)
            }
            FilesMessage::Checkpoint { path, id, kept, fresh, writer, reply } => {
                self.absent(dir_of(&path), &kept).and_then(|absent| {
                    if !absent.is_empty() {
                        reply.send(me, FileEvent::Lacking { id, images: Some(absent) });
                        return Ok(());
                    }
                    let saving =
                        CheckpointWriter::new(path.clone(), kept, fresh, writer, self.cold.clone());
                    let work = Work::Checkpoint(Box::new(saving));
                    self.begin(Job { path, id, reply, work }, ctx)
                })
            }
            FilesMessage::Save { path, id, writer, reply } => {
                let work = Work::Save { sink: None, writer };
                self.begin(Job { path, id, reply, work }, ctx)
            }
            FilesMessage::Hurry { path } => {
                if self.jobs.iter().any(|job| job.path == path) && self.awaited.insert(path) {
                    ctx.cancel_timer(&FilesTimer::Step);
                    self.go_on(ctx);
                }
                Ok(())
            }
            FilesMessage::Ask { path, id, reply } => {
                let under_way = self.jobs.iter().any(|job| job.path == path && job.id == id);
                reply.send(me, FileEvent::Asked { id, under_way });
                Ok(())
            }
            FilesMessage::Sweep { dir: path } => {
                let (id, reply, work) = (0, Sender::from_fn(|_, _| {}), Work::Sweep);
                self.begin(Job { path, id, reply, work }, ctx)
            }
            FilesMessage::Checksum { path, writer, reply } => {
                let work = Work::Checksum { writer, sum: crc32fast::Hasher::new(), reply };
                self.begin(Job { path, id: 0, reply: Sender::from_fn(|_, _| {}), work }, ctx)
            }
            FilesMessage::Drop(what) => {
                drop(what);
                Ok(())
            }
            FilesMessage::ReadPart { path, id, offset, bytes_max, reply } => {
                self.yields_until = self.owed_until;
                reply.send(me, parts::read(self.disk.as_ref(), &path, (offset, bytes_max), id, me));
                Ok(())
            }
            FilesMessage::WritePart { path, id, offset, bytes, sync, reply } => {
                self.yields_until = self.owed_until;
                let event = match parts::write(self.disk.as_ref(), &path, offset, &bytes, sync) {
                    Ok(end) => {
                        if offset == 0 {
                            self.written.insert(path);
                        }
                        FileEvent::Written { id, end }
                    }
                    Err(error) => FileEvent::Failed { id, why: error.to_string() },
                };
                reply.send(me, event);
                Ok(())
            }
            FilesMessage::Resume { path, id, reply } => {
                self.begin(Job { path, id, reply, work: Work::Resume { cursor: None } }, ctx)
            }
            FilesMessage::Lacking { path, id, reply } => {
                self.begin(Job { path, id, reply, work: Work::Lacking { cursor: None } }, ctx)
            }
            FilesMessage::Clear { dirs, reply } => {
                let cleared = dirs.iter().try_for_each(|dir| self.clear(dir));
                cleared.map(|()| reply.send(ctx.name(), ()))
            }
            FilesMessage::Remove { paths } => {
                self.written.retain(|path| !paths.contains(path));
                self.remove(&paths)
            }
            FilesMessage::Adopt { path, stamp, to, id, reply } => {
                let work = Work::Adopt { cursor: None, to, stamp };
                self.begin(Job { path, id, reply, work }, ctx)
            }
        };
        if let Err(error) = done {
            ctx.fatal(error.to_string());
        }
    }

    fn on_timer(&mut self, due: FilesTimer, ctx: &mut Context<Self>) {
        if due == FilesTimer::Scrub {
            if let Some(scrub) = &mut self.scrub
                && let Some(damage) = scrub.step(self.disk.as_ref(), self.step_bytes)
            {
                tracing::error!(actor = %ctx.name(), "{damage}");
                scrub.report.send(ctx.name(), damage);
            }
            return self.wake_for_scrub(ctx);
        }
        self.go_a_step(ctx);
    }

    fn flush(&mut self, ctx: &mut Context<Self>) {
        self.go_a_step(ctx);
    }
}
