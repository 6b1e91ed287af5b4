//! Reads old files in the background, to find damage while other nodes still have the data.
//!
//! The scrub reads complete checkpoints and their images chunk by chunk, and closed journal
//! segments one at a time. It skips a journal's last segment, which is still being written and is
//! checked whenever the journal is opened.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::time::Duration;

use derive_more::Display;
use quorate_protocol::planted_bugs::{Bug, is_planted};
use quorate_runtime::Sender;

use crate::disk::{Disk, DiskError, list_or_empty};
use crate::files::{Cursor, FileError};
use crate::images;
use crate::journal::{self, JournalError};
use crate::layout::{DataDir, Numbered};

/// The pause between scrub steps. It limits the scrub to 1 MiB or one file per second.
pub const SCRUB_PAUSE: Duration = Duration::from_secs(1);

/// A report of a damaged file.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
#[display("{} is damaged at offset {offset}: {what}", path.display())]
pub struct Damage {
    /// The file.
    pub path: PathBuf,
    /// The byte offset where the damage starts.
    pub offset: u64,
    /// A description of the damage.
    pub what: String,
}

/// What to scrub, how fast, and where to report damage.
pub struct Scrub {
    groups: PathBuf,
    shared_journal: PathBuf,
    pub(crate) pause: Duration,
    pub(crate) report: Sender<Damage>,
    /// The files remaining in this round.
    files: VecDeque<Target>,
    /// The position in the checkpoint being read.
    cursor: Option<Cursor>,
    /// The number of steps to skip, to make up for a segment that was larger than one step.
    steps_ahead: u64,
}

enum Target {
    /// A checkpoint whose images must exist.
    Manifest(PathBuf),
    /// A checkpoint or an image.
    Checkpoint(PathBuf),
    /// A segment, with the first sequence number of its successor.
    Segment(PathBuf, u64),
}

impl Scrub {
    /// Creates an endless scrub of all groups in the data directory `dir`, with `pause` between
    /// steps.
    pub fn new(dir: &Path, pause: Duration, report: Sender<Damage>) -> Self {
        let (groups, files) = (dir.join("groups"), VecDeque::new());
        let shared_journal = DataDir::shared_journal_in(dir);
        Scrub { groups, shared_journal, pause, report, files, cursor: None, steps_ahead: 0 }
    }

    /// Reads the next `step_bytes` of a checkpoint, or the next segment. Returns any damage found.
    pub(crate) fn step(&mut self, disk: &dyn Disk, step_bytes: u64) -> Option<Damage> {
        if self.steps_ahead > 0 {
            self.steps_ahead -= 1;
            return None;
        }
        let done = match self.cursor.take() {
            Some(cursor) => self.read_on(disk, cursor, step_bytes),
            None => self.begin(disk, step_bytes),
        };
        done.err().flatten()
    }

    fn begin(&mut self, disk: &dyn Disk, step_bytes: u64) -> Result<(), Option<Damage>> {
        if self.files.is_empty() {
            let groups = self.groups.clone();
            self.list(disk).map_err(|error| of_disk(&groups, 0, &error))?;
        }
        match self.files.pop_front() {
            None => Ok(()),
            Some(Target::Segment(path, below)) => {
                let damage = |error| match error {
                    JournalError::Corrupt { file, offset, what } => {
                        Some(Damage { path: file, offset, what: what.into() })
                    }
                    JournalError::Disk(error) => of_disk(&path, 0, &error),
                    other => {
                        Some(Damage { path: path.clone(), offset: 0, what: other.to_string() })
                    }
                };
                let bytes =
                    journal::verify(disk, &path, below).map_err(damage).map_err(|damage| {
                        // A large file is unlinked first and then truncated in steps, even while it is open here.
                        let is_there = || disk.exists(&path).unwrap_or(false);
                        damage.filter(|_| is_there() || is_planted(Bug::RemovalTakenForDamage))
                    })?;
                self.steps_ahead = bytes.saturating_sub(1) / step_bytes.max(1);
                Ok(())
            }
            Some(Target::Manifest(path)) => {
                let named =
                    images::named(disk, &path).map_err(|error| of_disk(&path, 0, &error))?;
                for image in named.unwrap_or_default() {
                    let file = image.file().path(path.parent().unwrap_or(&path));
                    let right = images::check_named(disk, &path, &image);
                    right.map_err(|error| of_file(&file, 0, error))?;
                }
                Ok(())
            }
            Some(Target::Checkpoint(path)) => match Cursor::open(disk, &path) {
                Ok(Some(cursor)) => self.read_on(disk, cursor, step_bytes),
                Ok(None) => Ok(()),
                Err(error) => Err(of_file(&path, 0, error)),
            },
        }
    }

    fn read_on(
        &mut self,
        disk: &dyn Disk,
        mut cursor: Cursor,
        step_bytes: u64,
    ) -> Result<(), Option<Damage>> {
        let end = cursor.offset() + step_bytes;
        while cursor.offset() < end {
            let (path, offset) = (cursor.path().to_path_buf(), cursor.offset());
            match cursor.next_chunk(disk) {
                Ok(Some(_)) => {}
                Ok(None) => return Ok(()),
                Err(error) => {
                    let damage = of_file(&path, offset, error);
                    return Err(damage.filter(|_| disk.exists(&path).unwrap_or(false)));
                }
            }
        }
        self.cursor = Some(cursor);
        Ok(())
    }

    fn list(&mut self, disk: &dyn Disk) -> Result<(), DiskError> {
        let names = |dir: &Path| list_or_empty(disk, dir);
        let closed_segments = |journal: &Path| -> Result<Vec<Target>, DiskError> {
            let firsts = names(journal)?;
            let firsts: Vec<u64> =
                firsts.iter().filter_map(|name| journal::sequence_of(name)).collect();
            let path = |first| journal.join(journal::segment_name(first));
            Ok(firsts.windows(2).map(|pair| Target::Segment(path(pair[0]), pair[1])).collect())
        };
        self.files.extend(closed_segments(&self.shared_journal)?);
        for group in names(&self.groups)? {
            let group = self.groups.join(group);
            let checkpoints = group.join("checkpoint");
            self.files.extend(closed_segments(&group.join("journal"))?);
            for name in names(&checkpoints)? {
                let path = checkpoints.join(&name);
                match Numbered::of(&name) {
                    Some(Numbered::Checkpoint(_)) => {
                        self.files.push_back(Target::Manifest(path.clone()));
                        self.files.push_back(Target::Checkpoint(path));
                    }
                    Some(Numbered::Image { .. }) => self.files.push_back(Target::Checkpoint(path)),
                    _ => {}
                }
            }
        }
        Ok(())
    }
}

/// Converts a disk error into damage, with two exceptions. A missing file is no longer needed, and
/// a transient error is retried in the next round.
fn of_disk(path: &Path, offset: u64, error: &DiskError) -> Option<Damage> {
    let what = error.to_string();
    let passes = error.is_passing() && !is_planted(Bug::ExhaustionTakenForDamage);
    let is_damage = !error.is_not_found() && !passes;
    is_damage.then(|| Damage { path: path.into(), offset, what })
}

fn of_file(path: &Path, offset: u64, error: FileError) -> Option<Damage> {
    match error {
        FileError::Disk(error) => of_disk(path, offset, &error),
        FileError::Corrupt { file, offset, what } => {
            Some(Damage { path: file, offset, what: what.into() })
        }
        other => Some(Damage { path: path.into(), offset, what: other.to_string() }),
    }
}
