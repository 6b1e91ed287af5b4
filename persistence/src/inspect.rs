//! Read-only verification of a whole data directory that is not in use.

use std::path::Path;

use crate::cold;
use crate::disk::{DirLock, Disk, DiskError, Kind, TEMP_PREFIX};
use crate::extent::{self, Owner};
use crate::files::{AtomicReader, FileError, read_atomic};
use crate::images;
use crate::journal::{self, JournalError};
use crate::layout::{
    ARCHIVE_FILE, DataDir, Identity, LayoutError, Numbered, REPLICAS_FILE, SPOOL_DIR,
};
use crate::pins::read_pins;
use crate::quarantine::PROTECTED;
use crate::real::LOCK_FILE;
use crate::scrub::Damage;
use crate::shared;

/// A read-only handle to a data directory. No node can open the directory while it exists.
#[derive(Debug)]
pub struct Peek {
    /// The directory's identity, if it is readable.
    pub identity: Result<Identity, FileError>,
    /// `None` if the directory was never locked or is not writable, as with some copies.
    _lock: Option<DirLock>,
}

/// Opens a data directory read-only and reads its identity.
///
/// # Errors
/// Fails if the directory is in use ([`LayoutError::InUse`]) or is not a data directory.
pub fn peek(disk: &dyn Disk, dir: &Path) -> Result<Peek, LayoutError> {
    let failed = |error| LayoutError::File(FileError::Disk(error));
    if disk.kind(dir).map_err(failed)? != Some(Kind::Dir) {
        return Err(LayoutError::NotADirectory { path: dir.into() });
    }
    // Without a lock file, no node has used the directory. Creating one would modify it.
    let lock = match disk.exists(&dir.join(LOCK_FILE)).map_err(failed)? {
        false => None,
        true => match disk.lock(dir) {
            Ok(lock) => Some(lock),
            Err(DiskError::InUse { path }) => return Err(LayoutError::InUse { path }),
            Err(_) => None,
        },
    };
    match Identity::read(disk, dir).transpose() {
        Some(identity) => Ok(Peek { identity, _lock: lock }),
        None => {
            let found = disk.list(dir).map_err(failed)?.into_iter().next().unwrap_or_default();
            Err(LayoutError::NoIdentity { path: dir.into(), found })
        }
    }
}

/// The result of inspecting a data directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Inspection {
    /// Number of files read.
    pub files: u64,
    /// Bytes of their content.
    pub bytes: u64,
    /// Corrupt or unreadable files.
    pub damage: Vec<Damage>,
    /// Whether a checksum is wrong. Unlike a disk error or a version mismatch, this is permanent.
    pub is_corrupt: bool,
    /// Informational findings that are not damage.
    pub notes: Vec<String>,
}

impl Inspection {
    fn file(&mut self, bytes: u64) {
        self.files += 1;
        self.bytes += bytes;
    }

    fn note(&mut self, path: &Path, what: &str) {
        self.notes.push(format!("{}: {what}", path.display()));
    }

    fn damaged(&mut self, path: &Path, error: FileError) {
        let damage = match error {
            FileError::Corrupt { file, offset, what } => {
                self.is_corrupt = true;
                Damage { path: file, offset, what: what.into() }
            }
            other => Damage { path: path.into(), offset: 0, what: other.to_string() },
        };
        self.damage.push(damage);
    }

    /// Records the error, if any, from reading the journal in `dir`.
    fn of_journal(&mut self, dir: &Path, looked: Result<(), JournalError>) {
        let damage = match looked {
            Ok(()) => return,
            Err(JournalError::Corrupt { file, offset, what }) => {
                self.is_corrupt = true;
                Damage { path: file, offset, what: what.into() }
            }
            Err(other) => Damage { path: dir.into(), offset: 0, what: other.to_string() },
        };
        // The shared journal's check reads journals that are also checked alone.
        if !self.damage.contains(&damage) {
            self.damage.push(damage);
        }
    }
}

/// Reads every file of a data directory. Calls `read` with the number of bytes read so far.
///
/// # Errors
/// Fails if a directory cannot be listed.
pub fn inspect(
    disk: &dyn Disk,
    dir: &Path,
    read: &mut dyn FnMut(u64),
) -> Result<Inspection, DiskError> {
    let mut found = Inspection::default();
    if let Err(error) = Identity::read(disk, dir) {
        found.damaged(&dir.join("identity"), error);
    }
    let peers = dir.join("peers");
    if let Err(error) = read_pins(disk, &peers) {
        found.damaged(&peers, error);
    }
    directory(disk, dir, &mut found, read)?;
    Ok(found)
}

fn directory(
    disk: &dyn Disk,
    dir: &Path,
    found: &mut Inspection,
    read: &mut dyn FnMut(u64),
) -> Result<(), DiskError> {
    let names = disk.list(dir)?;
    let is_journal = dir.file_name().is_some_and(|name| name == "journal");
    if is_journal {
        journal(disk, dir, found);
        read(found.bytes);
    }
    for name in names {
        let path = dir.join(&name);
        if disk.kind(&path)? == Some(Kind::Dir) {
            // The file system creates this directory at its root. The spool holds only copies.
            if name == "lost+found" || name == SPOOL_DIR {
                continue;
            }
            directory(disk, &path, found, read)?;
        } else if journal::is_kept(&name) {
            found.note(&path, "kept for a later segment of the journal; the node removes it");
        } else if cold::is_cache(&name) {
            // The node makes these again from its images.
        } else if name.starts_with(TEMP_PREFIX) {
            found.note(&path, "left over from a write that was interrupted; the node removes it");
        } else if matches!(
            Numbered::of(&name),
            Some(Numbered::Incoming(_) | Numbered::IncomingImage { .. })
        ) {
            found.note(&path, "incomplete transfer from another node; not checked");
        } else if [LOCK_FILE, PROTECTED].contains(&name.as_str())
            || (is_journal && journal::sequence_of(&name).is_some())
        {
            // These two files have no content, and segments were read with their journal.
        } else if name == "members" {
            if let Err(error) = read_atomic(disk, &path) {
                found.note(
                    &path,
                    &format!("{error}; the node learns the members again from its peers"),
                );
            }
        } else if let Some((owner, segments)) = extent::parse(&name) {
            let missing = match owner {
                Owner::Group(group) => {
                    extent::check(disk, &DataDir::journal_in(dir, group.0), segments)
                }
                Owner::Shared => extent::check(disk, &DataDir::shared_journal_in(dir), segments)
                    .and_then(|()| shared::check(disk, dir)),
            };
            found.of_journal(dir, missing);
        } else if !is_atomic(&name) {
            found.note(&path, "not written by a node; skipped");
        } else {
            if let Some(Numbered::Checkpoint(_)) = Numbered::of(&name) {
                images(disk, &path, found)?;
            }
            atomic(disk, &path, found, read);
        }
    }
    Ok(())
}

/// Returns whether a node writes atomic files with this name. Other files never count as damage.
fn is_atomic(name: &str) -> bool {
    matches!(
        name,
        "identity" | "peers" | "lineage" | "member" | "users" | REPLICAS_FILE | ARCHIVE_FILE
    ) || Numbered::of(name).is_some()
}

/// Checks that a checkpoint's images exist. Their content is verified separately.
fn images(disk: &dyn Disk, manifest: &Path, found: &mut Inspection) -> Result<(), DiskError> {
    for image in images::named(disk, manifest)?.unwrap_or_default() {
        match images::check_named(disk, manifest, &image) {
            Ok(_) => {}
            Err(FileError::Disk(error)) => return Err(error),
            Err(error) => found.damaged(manifest, error),
        }
    }
    Ok(())
}

fn atomic(disk: &dyn Disk, path: &Path, found: &mut Inspection, read: &mut dyn FnMut(u64)) {
    let mut bytes = 0;
    let mut whole = || -> Result<(), FileError> {
        let Some(mut reader) = AtomicReader::open(disk, path)? else { return Ok(()) };
        while let Some(chunk) = reader.next_chunk()? {
            bytes += chunk.len() as u64;
            read(found.bytes + bytes);
        }
        Ok(())
    };
    let done = whole();
    found.file(bytes);
    if let Err(error) = done {
        // The identity and the pins were already checked.
        let known = |damage: &Damage| damage.path == path;
        if !found.damage.iter().any(known) {
            found.damaged(path, error);
        }
    }
}

fn journal(disk: &dyn Disk, dir: &Path, found: &mut Inspection) {
    match journal::look(disk, dir, |_| {}) {
        Ok(looked) => {
            found.files += looked.segments;
            found.bytes += looked.bytes;
            if let Some(journal::Torn { file, offset }) = looked.torn {
                let what = format!(
                    "the block at offset {offset} was being written when the node went down; it \
                     was never acknowledged, and the node truncates it"
                );
                found.note(&file, &what);
            }
        }
        Err(error) => found.of_journal(dir, Err(error)),
    }
}
