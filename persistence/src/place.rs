//! Notices that a data directory was copied, or moved to another file system.
//!
//! The file `place` holds its own inode number and time of birth, which no copy of it has. Each start makes a new one, so a
//! copy that is written over the directory shows too.

use std::{
    fs::{self, File, Metadata},
    io::{self, Write},
    os::unix::fs::MetadataExt,
    path::Path,
    time::UNIX_EPOCH,
};

use crate::{DataDir, layout::PLACE_FILE, write_file};

/// The content of the file until the peers have confirmed the directory.
const COPIED: &str = "This directory was copied or moved: see docs/operate/copies.md\n";

/// The time of birth in nanoseconds, if the file system keeps it.
fn birth(file: &Metadata) -> Option<u128> {
    Some(file.created().ok()?.duration_since(UNIX_EPOCH).ok()?.as_nanos())
}

/// Whether the file describes itself. An older release has made none, and a crash may leave an empty one.
fn is_in_place(path: &Path) -> io::Result<Option<bool>> {
    let text = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => String::from_utf8_lossy(&read?).into_owned(),
    };
    let (file, mut numbers) =
        (fs::metadata(path)?, text.split_whitespace().map(str::parse::<u128>));
    // Some file systems number their inodes anew when they are mounted.
    Ok(numbers.next().map(|inode| match numbers.next().zip(birth(&file)) {
        Some((saved, born)) => saved == Ok(born),
        None => inode == Ok(file.ino().into()),
    }))
}

/// Whether the directory was copied since its node ran, or still waits because of that. Call it before the lineage is saved.
pub fn is_copy(dir: &DataDir) -> io::Result<bool> {
    let path = dir.path().join(PLACE_FILE);
    // A copy of a running node has the same `place`. A tool that puts back only what differs gives the lineage its former time.
    let is_put_back = fs::metadata(dir.lineage())
        .and_then(|file| Ok(file.created()? > file.modified()?))
        .unwrap_or(false);
    let is_copy = is_in_place(&path)?.is_some_and(|is_in_place| !is_in_place || is_put_back);
    let saved = if is_copy {
        write_file(&path, COPIED.as_bytes(), 0o644, None)
    } else {
        settle(dir.path())
    };
    match saved {
        // A node with a full disk still answers reads.
        Err(error) if error.kind() != io::ErrorKind::StorageFull => Err(error),
        _ => Ok(is_copy),
    }
}

/// Makes this the directory's place.
pub fn settle(dir: &Path) -> io::Result<()> {
    let path = dir.join(PLACE_FILE);
    // If it stays, the next call fails.
    let _ = fs::remove_file(&path);
    let mut file = File::create_new(path)?;
    let own = file.metadata()?;
    let born = birth(&own).map(|born| born.to_string()).unwrap_or_default();
    file.write_all(format!("{} {born}\n", own.ino()).as_bytes())?;
    file.sync_all()
}

/// Accepts a copy, whose next start makes this its place. If the file stays, the node only waits for its peers.
pub fn forget(dir: &Path) {
    let _ = fs::remove_file(dir.join(PLACE_FILE));
}

/// Whether the directory is a copy that the peers have not confirmed yet.
pub fn is_unconfirmed(dir: &Path) -> bool {
    fs::read(dir.join(PLACE_FILE)).is_ok_and(|text| text == COPIED.as_bytes())
}
