//! The effects of a snapshot transfer.

use bytes::Bytes;
use quorate_persistence::{Numbered, Stamp};
use quorate_protocol::NodeId;

use crate::messages::{Event, Message};

/// A request to the node's files actor. All but the last two get a reply, which echoes the task
/// number if there is one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Task {
    /// List the checkpoints.
    List,
    /// Find the length of the incoming file's valid prefix.
    Resume {
        /// Number of the task.
        task: u64,
        /// The incoming file.
        file: Numbered,
    },
    /// Write a part of the incoming file.
    Write {
        /// Number of the task.
        task: u64,
        /// The incoming file.
        file: Numbered,
        /// The byte offset.
        offset: u64,
        /// The data to write.
        bytes: Bytes,
        /// Whether to sync the file.
        sync: bool,
    },
    /// Verify the complete incoming manifest and list its missing images.
    Look {
        /// Number of the task.
        task: u64,
        /// The incoming manifest.
        file: Numbered,
    },
    /// Rename the complete incoming file to its final name.
    Adopt {
        /// Number of the task.
        task: u64,
        /// The incoming file.
        file: Numbered,
        /// The expected length and checksum.
        stamp: Option<Stamp>,
        /// The final name.
        to: Numbered,
    },
    /// Check whether a task on an incoming file is still running.
    Check {
        /// Number of the task.
        task: u64,
        /// The incoming file.
        file: Numbered,
    },
    /// Read a part of a checkpoint.
    Read {
        /// Number of the task.
        task: u64,
        /// The file to read.
        file: Numbered,
        /// The byte offset.
        offset: u64,
        /// Maximum number of bytes to read.
        bytes_max: usize,
    },
    /// Remove these files.
    Remove(Vec<Numbered>),
    /// Remove the images that no checkpoint lists.
    Sweep,
}

/// An outgoing message, and its receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outbound {
    /// To the same actor on that node.
    Peer(NodeId, Message),
    /// To this node's files actor.
    Files(Task),
    /// To the application.
    Application(Event),
}
