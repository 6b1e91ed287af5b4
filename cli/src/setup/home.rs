//! The directory of a node that `init` or `join` has set up.
//!
//! ```text
//!   DIR/lock             held while the node runs
//!   DIR/joining.json     until the node has joined: the ticket and addresses with which it asks for a number
//!   DIR/founding.toml    until the cluster is founded: the configuration of its first run
//!   DIR/node.toml        the node number and cluster settings, used for all later starts
//!   DIR/node.toml.peers  the nodes that have joined later
//!   DIR/url              on the first node: the URL with the password
//!   DIR/token            on the first node: the URL of the first token
//!   DIR/certs            the CA
//!   DIR/data             the node's durable state
//! ```
//! The package's service has all these files in `/etc/quorate`, and its data elsewhere.

use std::fs::{self, File, TryLockError};
use std::io;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_node::config::NodeConfig;
use quorate_persistence::write_file;

use super::{Place, PreparedNode};
use crate::clock;
use crate::exit::{Done, Failure};

const LOCK: &str = "lock";
pub(super) const JOINING: &str = "joining.json";
pub(super) const FOUNDING: &str = "founding.toml";
pub(super) const CONFIG: &str = "node.toml";
pub(super) const URL: &str = "url";
pub(super) const TOKEN: &str = "token";
const DATA: &str = "data";
const CERTS: &str = "certs";

/// The directory without --dir.
pub(super) const DEFAULT: &str = "quorate-node";
/// A stopping node hands over its groups and answers its clients within this time, by default.
const STOPS_WITHIN: Duration = Duration::from_secs(5);
const LOOK: Duration = Duration::from_millis(20);
/// The number of default directories to try without --dir.
const DIRECTORIES_MAX: u32 = 64;

/// A node's files.
pub(super) struct Home {
    /// The directory as the operator knows it.
    pub(super) dir: PathBuf,
    /// The absolute paths of the certificates and of the data.
    pub(super) certs: PathBuf,
    pub(super) data: PathBuf,
    /// The user and group that run the node, unless they are those of this process.
    pub(super) owner: Option<(u32, u32)>,
    pub(super) lock: Option<File>,
}

pub(crate) fn disk(path: &Path, error: &io::Error) -> Failure {
    Failure::refused(format!("{} cannot be used: {error}", path.display()))
}

fn in_use(dir: &Path) -> Failure {
    Failure::refused(format!("a node runs in {}: stop it, or name another --dir", dir.display()))
}

pub(super) fn absolute(path: &Path) -> Result<PathBuf, Failure> {
    fs::canonicalize(path)
        .or_else(|_| std::path::absolute(path))
        .map_err(|error| disk(path, &error))
}

impl Home {
    /// Locks the named directory, or the default one. A node that is stopping gets the time to release it.
    pub(super) fn take(place: &Place) -> Result<Home, Failure> {
        let (dir, begun) = (place.dir.clone().unwrap_or(DEFAULT.into()), clock::now());
        loop {
            match take(&dir)? {
                Some(lock) => return Home::of(place, dir, lock),
                None if begun.elapsed() > STOPS_WITHIN => return Err(in_use(&dir)),
                None => clock::pause(LOOK),
            }
        }
    }

    /// Locks the named directory, or the first default one that is free.
    pub(super) fn take_any(place: &Place) -> Result<Home, Failure> {
        let (dir, lock) = match &place.dir {
            Some(dir) => (dir.clone(), take(dir)?.ok_or_else(|| in_use(dir))?),
            None => take_any()?,
        };
        Home::of(place, dir, lock)
    }

    fn of(place: &Place, dir: PathBuf, lock: File) -> Result<Home, Failure> {
        let whole = absolute(&dir)?;
        let certs = absolute(&place.certs.clone().unwrap_or(whole.join(CERTS)))?;
        Ok(Home { dir, certs, data: whole.join(DATA), owner: None, lock: Some(lock) })
    }

    /// Reads the configuration, if there is one.
    pub(super) fn read(&self) -> Result<Option<NodeConfig>, Failure> {
        let path = self.dir.join(CONFIG);
        path.exists().then(|| NodeConfig::read(&path)).transpose().map_err(Failure::usage)
    }

    pub(super) fn save(&self, name: &str, file: &NodeConfig) -> Done {
        let text = file.to_toml().map_err(Failure::refused)?;
        let readers = if file.debug_token.is_some() { Readers::Node } else { Readers::All };
        self.write(&self.dir.join(name), text.as_bytes(), readers)
    }

    /// Writes a file, unless it has these bytes.
    pub(super) fn write(&self, path: &Path, bytes: &[u8], readers: Readers) -> Done {
        let mode = match (readers, self.owner) {
            (Readers::All, _) => 0o644,
            (Readers::Node, Some(_)) => 0o640,
            (Readers::Node | Readers::Operator, _) => 0o600,
        };
        if fs::read(path).is_ok_and(|found| found == bytes) {
            return Ok(());
        }
        write_file(path, bytes, mode, self.owner.map(|(_, group)| group))
            .map_err(|error| disk(path, &error))?;
        // The node replaces the files of its CA when that is rotated.
        let user = self
            .owner
            .filter(|_| path == self.dir.join(CERTS).join("ca.key"))
            .map(|(user, _)| user);
        user.map_or(Ok(()), |_| {
            std::os::unix::fs::chown(&self.certs, user, None)
                .map_err(|error| disk(&self.certs, &error))
        })
    }

    /// Removes a file that is never read again, so that a failure is harmless.
    pub(super) fn forget(&self, name: &str) {
        let _ = fs::remove_file(self.dir.join(name));
    }

    /// Empties the data directory, which may be a mount point.
    pub(super) fn delete_data(&self) -> Done {
        let entries = fs::read_dir(&self.data).into_iter().flatten().flatten();
        for entry in entries.filter(|entry| entry.file_name() != "lost+found") {
            let (path, is_dir) = (entry.path(), entry.file_type().is_ok_and(|kind| kind.is_dir()));
            let removed = if is_dir { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
            removed.map_err(|error| disk(&path, &error))?;
        }
        Ok(())
    }

    pub(super) fn prepared(
        self,
        file: NodeConfig,
        note: String,
        ports: Vec<TcpListener>,
    ) -> PreparedNode {
        PreparedNode { file, path: self.dir.join(CONFIG), note: Some(note), lock: self.lock, ports }
    }
}

/// Who may read a file.
#[derive(Clone, Copy)]
pub(super) enum Readers {
    All,
    Node,
    Operator,
}

/// Locks a directory. Returns `None` if another process holds the lock.
fn take(dir: &Path) -> Result<Option<File>, Failure> {
    fs::create_dir_all(dir).map_err(|error| disk(dir, &error))?;
    is_ours(dir)?;
    let path = dir.join(LOCK);
    let lock = File::options().create(true).append(true).open(&path);
    let lock = lock.map_err(|error| disk(&path, &error))?;
    match lock.try_lock() {
        Ok(()) => Ok(Some(lock)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(disk(&path, &error)),
    }
}

/// Locks the first default directory that has no running node and no unrelated files.
fn take_any() -> Result<(PathBuf, File), Failure> {
    let mut last = None;
    for number in 1..=DIRECTORIES_MAX {
        let dir = match number {
            1 => PathBuf::from(DEFAULT),
            number => PathBuf::from(format!("{DEFAULT}-{number}")),
        };
        match take(&dir) {
            Ok(Some(lock)) => return Ok((dir, lock)),
            Ok(None) => {}
            Err(failure) => last = Some(failure),
        }
    }
    Err(last.unwrap_or_else(|| Failure::refused("too many nodes run here: name a --dir")))
}

/// Checks that the directory contains only the files of a node.
fn is_ours(dir: &Path) -> Result<(), Failure> {
    let entries = fs::read_dir(dir).map_err(|error| disk(dir, &error))?;
    let mut names: Vec<String> = entries
        .flatten()
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .filter(|name| name != "lost+found" && !name.starts_with(".tmp"))
        .collect();
    names.sort();
    if names.iter().any(|name| name == CONFIG || name == FOUNDING) {
        return Ok(());
    }
    match names.into_iter().find(|name| ![LOCK, JOINING, CERTS].contains(&&**name)) {
        None => Ok(()),
        Some(found) => Err(Failure::refused(format!(
            "{} holds {found:?} and is not the directory of a joined node: name an empty one with --dir",
            dir.display()
        ))),
    }
}
