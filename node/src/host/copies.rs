//! Records a data directory's lineage: its history of starts, which peers use to detect copies.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_cluster::{AskGroups, CopyCheck, lineage::Lineage};
use quorate_persistence::{
    DataDir, Disk, FileError, FileEvent, FilesMessage, JournalError, Writer, place, read_atomic,
    write_atomic,
};
use quorate_protocol::{Name, Role};
use quorate_runtime::Sender;

use crate::{
    error::NodeError,
    host::{
        halt,
        resources::{Resources, random},
        threads::Host,
    },
};

/// The retry delay after a lineage save fails or gets no reply.
const SAVE_AGAIN: Duration = Duration::from_secs(30);

/// Reads a directory's lineage, and appends the current start.
pub(crate) fn begin_run(disk: &dyn Disk, dir: &DataDir) -> Result<Lineage, NodeError> {
    let path = dir.lineage();
    let bytes = read_atomic(disk, &path)?;
    let lineage = bytes.map(|bytes| Lineage::from_bytes(&bytes)).transpose();
    let lineage = lineage.map_err(|why| NodeError::content(&path, why))?;
    let lineage = lineage.unwrap_or_default().opened_by(random()?);
    let lineage = if place::is_copy(dir)? { lineage.copied() } else { lineage };
    let next = match dir.commits(disk) {
        Ok(commits) => lineage.clone().with_run(commits),
        // The journal actor hits the same error and stops the node before it votes.
        Err(JournalError::Corrupt { .. } | JournalError::NewerFormat { .. }) => return Ok(lineage),
        Err(error) => return Err(error.into()),
    };
    match write_atomic(disk, &path, &next.encode()) {
        Ok(_) => Ok(next),
        // A node with a full disk still answers reads.
        Err(FileError::Disk(error)) if error.is_full() => Ok(lineage),
        Err(error) => Err(error.into()),
    }
}

/// Connects the links' detection of copied directories to the journal and files actors.
pub(crate) fn check(resources: &Resources, host: &Host, groups: AskGroups) -> CopyCheck {
    let (path, files, node) = (resources.dir.lineage(), host.files.clone(), host.node.clone());
    let me = Name::of_node(node.id(), Role::Cluster);
    // One save at a time: on a slow disk they would pile up.
    let busy_until = Arc::new(Mutex::new(Duration::ZERO));
    let save = Arc::new(move |bytes: Vec<u8>| {
        let mut until = busy_until.lock().unwrap_or_else(PoisonError::into_inner);
        if node.uptime() < *until {
            return false;
        }
        *until = node.uptime() + SAVE_AGAIN;
        let busy_until = busy_until.clone();
        let reply = Sender::from_fn(move |_, event| {
            if let FileEvent::Saved { .. } = event {
                *busy_until.lock().unwrap_or_else(PoisonError::into_inner) = Duration::ZERO;
            }
        });
        let (path, writer) = (path.clone(), Writer::of(bytes));
        files.send(me, FilesMessage::Save { path, id: 0, writer, reply });
        true
    });
    let (node, expulsion) = (host.node.clone(), resources.expulsion.clone());
    let expelled = Sender::from_fn(move |from, why: String| {
        if expulsion.set(why).is_ok() {
            node.fatal(from, "the other nodes refuse its directory".to_string());
        }
    });
    let dir = resources.config.dir.clone();
    let confirmed = Sender::from_fn(move |_, ()| match place::settle(&dir) {
        Ok(()) => tracing::info!("the other nodes have confirmed the copied directory"),
        Err(error) => tracing::warn!("the directory is confirmed, but only for this run: {error}"),
    });
    let (node, config) = (host.node.clone(), resources.config.clone());
    let halted = Sender::from_fn(move |from, why| {
        if let Some(text) = halt::record(&config, why) {
            node.fatal(from, text);
        }
    });
    let journals = host.subscribers.clone();
    let commits = Arc::new(move || journals.commits());
    CopyCheck {
        lineage: resources.lineage.clone(),
        commits,
        save,
        expelled,
        groups,
        confirmed,
        halted,
    }
}
