//! A marker outside the data directory. It records that the directory was created when the cluster
//! was formed, and on which disk.
//!
//! ```text
//!   node.toml           `bootstrap = true`: initialize an empty directory as a founder
//!   node.toml.formed    the directory and disk that were initialized
//! ```
//! Three unmounted disks look like three empty directories. Without the marker, `bootstrap = true`
//! would turn them into a new cluster that accepts writes and has none of the old data.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use quorate_node::config::NodeConfig;
use serde::{Deserialize, Serialize};

use quorate_persistence::write_file;

/// The marker's content, stored as JSON.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Formed {
    format: u32,
    dir: PathBuf,
    /// The device number, which format 1 has in place of the volume. It may belong to another disk after a reboot.
    device: u64,
    /// Present since format 2.
    #[serde(default)]
    volume: Option<Volume>,
}

/// Identifies a file system across reboots.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Volume {
    mount_point: PathBuf,
    /// Most file systems derive it from their UUID.
    id: u64,
}

/// The format of the file that this version writes.
const FORMAT: u32 = 2;

impl Formed {
    /// Builds a marker for the disk that holds `dir`, or would hold it once created.
    fn now(dir: &Path) -> io::Result<Formed> {
        let nearest = std::path::absolute(dir)?.ancestors().find_map(|dir| dir.canonicalize().ok());
        let nearest = nearest.ok_or(io::ErrorKind::NotFound)?;
        let device = fs::metadata(&nearest)?.dev();
        let is_on_it = |dir: &&Path| fs::metadata(dir).is_ok_and(|found| found.dev() == device);
        let mount_point =
            nearest.ancestors().take_while(is_on_it).last().unwrap_or(&nearest).into();
        let volume = Some(Volume { mount_point, id: rustix::fs::statvfs(&nearest)?.f_fsid });
        Ok(Formed { format: FORMAT, dir: dir.into(), device, volume })
    }
}

fn path(config_file: &Path) -> PathBuf {
    let mut name = config_file.as_os_str().to_owned();
    name.push(".formed");
    name.into()
}

fn is_empty(dir: &Path) -> bool {
    let names = fs::read_dir(dir).into_iter().flatten().flatten();
    !names.into_iter().any(|entry| entry.file_name() == "identity")
}

/// Whether a directory is known to be on the disk where the cluster was formed; `None` if the
/// marker file is missing.
pub(crate) fn is_on_its_disk(config_file: &Path, config: &NodeConfig) -> Option<bool> {
    let text = fs::read(path(config_file)).ok()?;
    let formed: Formed = serde_json::from_slice(&text).ok()?;
    let found = Formed::now(&config.dir).ok()?;
    (formed.dir == config.dir).then_some(formed.volume == found.volume)
}

/// A node would bootstrap an empty directory, although its data was on another disk.
#[derive(Debug, thiserror::Error)]
#[error(
    "{dir} holds no data, and may be on another disk than this node's earlier data. Is its disk mounted? Mount it, then \
     start the node again. If the data is lost, take `bootstrap = true` (or `initial = true`) out of {config_file}, and the other nodes readmit \
     this node. To form a new and empty cluster, remove {}",
    path(.config_file).display()
)]
pub struct WrongDisk {
    dir: PathBuf,
    config_file: PathBuf,
}

/// Refuses to bootstrap an empty directory if the node's data was on another disk.
///
/// # Errors
/// The node must not start. The message explains the fix.
pub fn check(config_file: &Path, config: &NodeConfig) -> Result<(), WrongDisk> {
    let is_elsewhere = is_on_its_disk(config_file, config) == Some(false);
    if !config.bootstrap || !is_elsewhere || !is_empty(&config.dir) {
        return Ok(());
    }
    Err(WrongDisk { dir: config.dir.clone(), config_file: config_file.into() })
}

/// Records where a founder's data is. Returns advice for the operator if the marker cannot be
/// written.
pub fn remember(config_file: &Path, config: &NodeConfig) -> Option<String> {
    let written = || -> io::Result<()> {
        let formed = Formed::now(&config.dir)?;
        let (file, text) = (path(config_file), serde_json::to_vec(&formed)?);
        if fs::read(&file).is_ok_and(|found| found == text) {
            return Ok(());
        }
        write_file(&file, &text, 0o600, None)
    };
    let error = written().err()?;
    Some(format!(
        "the cluster is formed: take `bootstrap = true` (or `initial = true`) out of {}. While it is set, an unmounted disk is \
         mistaken for a new one, since {} cannot be written: {error}",
        config_file.display(),
        path(config_file).display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn founder_refuses_to_bootstrap_again_on_another_disk() {
        let home = tempfile::tempdir().unwrap();
        let (file, dir) = (home.path().join("node.toml"), home.path().join("data"));
        let text = format!(
            "cluster_id = 'c'\nnode = 1\ninitial = true\ndir = '{}'\nlisten_peer = '127.0.0.1:1'\n\
             listen_resp = '127.0.0.1:2'\nlisten_debug = '127.0.0.1:3'\nnodes = []",
            dir.display()
        );
        let config = NodeConfig::of_toml(&text).unwrap();
        assert!(check(&file, &config).is_ok(), "nothing was formed yet");
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join("identity"), "x").unwrap();
        assert_eq!(remember(&file, &config), None);
        assert!(check(&file, &config).is_ok(), "its data is there");
        fs::remove_dir_all(&dir).unwrap();
        assert!(check(&file, &config).is_ok(), "somebody has removed it, and wants a new one");
        // After a reboot, this disk has the device number that the data disk had before.
        let Volume { mount_point, id } = Formed::now(&dir).unwrap().volume.unwrap();
        let (unmounted, other) =
            (Volume { mount_point: dir.clone(), id }, Volume { mount_point, id: !id });
        for volume in [Some(unmounted), Some(other), None] {
            let elsewhere = Formed { volume, ..Formed::now(&dir).unwrap() };
            fs::write(path(&file), serde_json::to_vec(&elsewhere).unwrap()).unwrap();
            let text = check(&file, &config).unwrap_err().to_string();
            assert!(text.contains("Is its disk mounted?"), "{text}");
        }
        assert!(check(&file, &NodeConfig { bootstrap: false, ..config.clone() }).is_ok());
        let nowhere = path(&file).join("node.toml");
        assert!(
            remember(&nowhere, &config)
                .unwrap()
                .contains("take `bootstrap = true` (or `initial = true`) out")
        );
    }
}
