//! Replaces a small file outside a data directory, such as a configuration or a key, durably and in one step.

use std::{
    fs::{self, File, Permissions},
    io::{self, Write},
    os::unix::fs::{PermissionsExt, fchown},
    path::Path,
};

use tempfile::NamedTempFile;

/// Writes a file atomically and durably.
pub fn write_file(path: &Path, bytes: &[u8], mode: u32, group: Option<u32>) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new("."));
    fs::create_dir_all(parent)?;
    let mut file = NamedTempFile::new_in(parent)?;
    if group.is_some() {
        fchown(file.as_file(), None, group)?;
    }
    file.as_file().set_permissions(Permissions::from_mode(mode))?;
    file.write_all(bytes)?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    File::open(parent)?.sync_all()
}
