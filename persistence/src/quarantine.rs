//! Quarantines a damaged directory. It is set aside unchanged and never used again. The node starts
//! with an empty directory and rejoins its groups.
//!
//! ```text
//! <dir>.damaged-<N>    a sibling, if the directory can be renamed
//! <dir>/damaged-<N>/   a child otherwise: <dir> is a mount point, or another user owns its parent
//! ```

use std::path::{Path, PathBuf};

use crate::files::dir_of;
use crate::{
    disk::{Disk, DiskError, TEMP_PREFIX},
    layout::IDENTITY_FILE,
    real::LOCK_FILE,
};

/// The suffix appended to a quarantined directory's name.
const SUFFIX: &str = ".damaged-";
/// The name prefix of a quarantine directory inside the data directory.
const WITHIN: &str = "damaged-";

fn parts(dir: &Path) -> Option<(&Path, String)> {
    let name = dir.file_name()?.to_string_lossy();
    Some((dir_of(dir), format!("{name}{SUFFIX}")))
}

fn free_name(disk: &dyn Disk, parent: &Path, prefix: &str) -> Result<PathBuf, DiskError> {
    let mut number = 1_u32;
    loop {
        let path = parent.join(format!("{prefix}{number}"));
        if !disk.exists(&path)? {
            return Ok(path);
        }
        number += 1;
    }
}

/// Quarantines a directory's content and returns its new location.
///
/// # Errors
/// Fails if the content cannot be renamed.
pub fn set_aside(disk: &dyn Disk, dir: &Path) -> Result<PathBuf, DiskError> {
    match beside(disk, dir) {
        Err(error) if !error.is_passing() => within(disk, dir),
        done => done,
    }
}

/// Atomically renames a directory to a sibling path.
fn beside(disk: &dyn Disk, dir: &Path) -> Result<PathBuf, DiskError> {
    let no_name = std::io::Error::from(std::io::ErrorKind::InvalidInput);
    let (parent, prefix) = parts(dir).ok_or_else(|| DiskError::of("set aside", dir, &no_name))?;
    let aside = free_name(disk, parent, &prefix)?;
    disk.rename(dir, &aside)?;
    disk.sync_dir(parent)?;
    Ok(aside)
}

/// Moves a directory's content into a new subdirectory.
fn within(disk: &dyn Disk, dir: &Path) -> Result<PathBuf, DiskError> {
    let aside = free_name(disk, dir, WITHIN)?;
    disk.create_dir_all(&aside)?;
    empty_into(disk, dir, &aside)?;
    Ok(aside)
}

/// Moves the data into `aside`. The identity moves first, because a directory with an identity is
/// assumed complete.
fn empty_into(disk: &dyn Disk, dir: &Path, aside: &Path) -> Result<(), DiskError> {
    let mut names = disk.list(dir)?;
    names.retain(|name| !is_no_data(name));
    names.sort_by_key(|name| name != IDENTITY_FILE);
    for name in names {
        disk.rename(&dir.join(&name), &aside.join(&name))?;
        disk.sync_dir(aside)?;
        disk.sync_dir(dir)?;
    }
    Ok(())
}

/// An empty marker file, written before the identity, for a node that must be protected from other
/// machines.
pub const PROTECTED: &str = "protected";

/// Returns whether an entry with this name is allowed in a blank directory.
pub(crate) fn is_no_data(name: &str) -> bool {
    name == LOCK_FILE
        || name == PROTECTED
        || name == "lost+found"
        || name.starts_with(TEMP_PREFIX)
        || name.starts_with(WITHIN)
}

/// Completes a quarantine that a crash interrupted after the identity was moved.
pub(crate) fn finish(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
    let names = disk.list(dir)?;
    let number = |name: &String| name.strip_prefix(WITHIN)?.parse::<u32>().ok();
    match names.iter().filter_map(number).max() {
        Some(last) => empty_into(disk, dir, &dir.join(format!("{WITHIN}{last}"))),
        None => Ok(()),
    }
}

/// Returns whether a directory at this path was ever quarantined. If so, its empty replacement is
/// never a founder, regardless of the configuration, because it has lost the member's promises and
/// votes.
///
/// # Errors
/// Returns disk errors.
pub fn was_set_aside(disk: &dyn Disk, dir: &Path) -> Result<bool, DiskError> {
    let Some((parent, prefix)) = parts(dir) else { return Ok(false) };
    let has = |dir: &Path, prefix: &str| match disk.list(dir) {
        Ok(names) => Ok(names.iter().any(|name| name.starts_with(prefix))),
        Err(error) if error.is_not_found() => Ok(false),
        Err(error) if error.kind() == Some(std::io::ErrorKind::NotADirectory) => Ok(false),
        Err(error) => Err(error),
    };
    Ok(has(parent, &prefix)? || has(dir, WITHIN)?)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{DataDir, Expected, RealDisk};

    #[test]
    fn quarantine_preserves_the_directory_and_is_remembered() {
        let home = tempfile::tempdir().expect("a directory");
        let dir = home.path().join("n1");
        for number in 1..3 {
            RealDisk.create_dir_all(&dir).expect("it is made");
            std::fs::write(dir.join("f"), format!("{number}")).expect("it is written");
            assert_eq!(was_set_aside(&RealDisk, &dir), Ok(number > 1));
            let aside = set_aside(&RealDisk, &dir).expect("it is set aside");
            assert_eq!(aside, home.path().join(format!("n1.damaged-{number}")));
            assert_eq!(
                std::fs::read_to_string(aside.join("f")).expect("it is there"),
                format!("{number}")
            );
            assert!(!dir.exists());
        }
        assert_eq!(was_set_aside(&RealDisk, &home.path().join("n2")), Ok(false));
        assert_eq!(was_set_aside(&RealDisk, &home.path().join("no/n1")), Ok(false));
    }
    #[test]
    fn data_directory_at_a_mount_point_is_quarantined_in_a_subdirectory() {
        let home = tempfile::tempdir().expect("a directory");
        let dir = home.path().join("disk");
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let open = |incarnation: u64| {
            let expected =
                Expected { cluster_id: "c".into(), node: 1, incarnation, initial: false };
            DataDir::open(&disk, &dir, &expected).expect("a data directory")
        };
        assert_eq!(open(1).identity().incarnation, 1);
        std::fs::create_dir_all(dir.join("groups/g1")).expect("it is made");
        let aside = within(&RealDisk, &dir).expect("it is set aside");
        assert_eq!(aside, dir.join("damaged-1"));
        assert!(aside.join("identity").exists() && aside.join("groups/g1").exists());
        assert_eq!(was_set_aside(&RealDisk, &dir), Ok(true));
        assert_eq!(open(2).identity().incarnation, 2, "it is another directory");

        // Simulate a crash after only the identity was moved.
        std::fs::create_dir_all(dir.join("groups/g1")).expect("it is made");
        std::fs::create_dir_all(dir.join("damaged-2")).expect("it is made");
        std::fs::rename(dir.join("identity"), dir.join("damaged-2/identity")).expect("it is moved");
        assert_eq!(open(3).identity().incarnation, 3);
        assert!(dir.join("damaged-2/groups/g1").exists() && !dir.join("groups").exists());
    }
}
