//! Reads and writes the parts of files that travel between nodes.

use std::path::Path;

use quorate_protocol::Name;

use crate::{
    disk::{Disk, DiskError},
    files::{dir_of, stamp},
    messages::FileEvent,
};

/// Answers [`FilesMessage::ReadPart`](crate::FilesMessage::ReadPart).
pub(crate) fn read(
    disk: &dyn Disk,
    path: &Path,
    (offset, bytes_max): (u64, usize),
    id: u64,
    me: Name,
) -> FileEvent {
    let part = stamp(disk, path).and_then(|stamp| {
        let Some(stamp) = stamp else { return Ok(None) };
        Ok(Some((disk.read_at(path, offset, bytes_max)?.into(), stamp)))
    });
    let part = part.unwrap_or_else(|error| {
        // The requester can ask another node. This node reads the file when it needs it.
        tracing::warn!(actor = %me, "cannot read a part of a file: {error}");
        None
    });
    FileEvent::Part { id, part }
}

/// Writes a part, and returns where the file ends.
pub(crate) fn write(
    disk: &dyn Disk,
    path: &Path,
    offset: u64,
    bytes: &[u8],
    sync: bool,
) -> Result<u64, DiskError> {
    let mut file = match disk.open_existing(path) {
        Err(error) if error.is_not_found() => {
            let dir = path.parent().unwrap_or(path);
            disk.create_dir_all(dir)?;
            disk.create_temp(dir)?.persist(path)?
        }
        file => file?,
    };
    let end = offset + bytes.len() as u64;
    // Leave no gap. The requester refetches any data lost in a crash.
    let had = file.len()?;
    if had < offset {
        return Ok(had);
    }
    if had > end {
        file.truncate(end)?;
    }
    file.write_at(offset, bytes)?;
    if sync {
        file.sync_data()?;
        // Sync the directory too, because the file may be new.
        disk.sync_dir(dir_of(path))?;
    } else {
        // Start writeback now. The file is synced once it is complete.
        file.begin_sync(offset, bytes.len());
    }
    Ok(end)
}
