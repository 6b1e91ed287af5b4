//! Distinguishes a member's directory from copies of it. This module does no I/O.
//!
//! A copy has the cluster id and the incarnation of its original, so pins cannot detect it. Two
//! other properties can:
//!
//! - **Location.** Each process picks a random id. A node accepts only the process that it reaches
//!   at the member's address. A copy that runs elsewhere may dial the original cluster's nodes, but
//!   they never dial it.
//! - **History.** A directory lists its runs, each with the journal commit count at its start. A
//!   node records the last run and commit count that each member reported. A directory whose
//!   history does not include that point has lost votes: it is an older copy, or it has run in
//!   another cluster.
//!
//! # Invariants
//! LINEAGE-1. A node accepts messages only from the process that last answered at a member's address. Held by
//!     `directory_copy_running_at_another_address_is_rejected`.
//! LINEAGE-2. A node exchanges no messages with a directory that lacks a commit which the node recorded for it. Held by
//!     `stale_directory_copy_is_detected_after_any_number_of_restarts` and
//!     `stale_directory_copy_forms_no_majority_and_rejoins_like_a_lost_disk`.
//! LINEAGE-3. Runs and commits are durable before they are reported, so a directory that was never copied is never
//!     refused. Held by `only-copies-are-refused`.
//! LINEAGE-4. Only a node connected to a majority tells another node to give up its directory. A stray copy therefore
//!     cannot expel members of the original cluster. Held by `expelling_a_member_needs_a_majority`.

use std::collections::BTreeMap;

use quorate_protocol::{
    Member, NodeId,
    planted_bugs::{Bug, is_planted},
};
use serde::{Deserialize, Serialize};

/// The format of the file that this version writes, and the newest that it reads.
pub const LINEAGE_FORMAT: u32 = 1;
/// Maximum number of recent runs that a directory lists.
const RUNS_MAX: usize = 32;

/// A point in the history of a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Point {
    /// The run number, starting at 1.
    run: u64,
    /// The id of the process that started the run.
    process: u64,
    /// Durable commits of all journals together.
    commits: u64,
}

/// The process id and directory history that a node sends in a handshake.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    process: u64,
    /// The start points of the directory's recent runs, oldest first.
    starts: Vec<Point>,
}

impl History {
    fn passes_through(&self, point: Point) -> bool {
        let Some(first) = self.starts.first() else { return false };
        let is_its_run = |start: &Point| (start.run, start.process) == (point.run, point.process);
        let next = self.starts.iter().find(|start| start.run > point.run);
        (point.run < first.run || self.starts.iter().any(is_its_run))
            && next.is_none_or(|next| next.commits >= point.commits)
    }
}

/// The reason why a process is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// The process is not the one that answered at the member's address.
    Place,
    /// The process's directory lacks data that the member has confirmed.
    Past,
}

/// Why a lineage file cannot be decoded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LineageError {
    /// The file is damaged.
    #[error("cannot parse the lineage: {0}")]
    Unreadable(rmp_serde::decode::Error),
    /// A newer version wrote the file, in this format.
    #[error(
        "it has format {0}, this version knows formats up to {LINEAGE_FORMAT}: use the newer version"
    )]
    NewerFormat(u32),
}

/// The history of this directory and the last known position of each peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    history: History,
    /// The last point that each peer's directory reported.
    peers: BTreeMap<Member, Point>,
    /// The process that last answered at each node's address, and whether it has connected back
    /// since.
    reached: BTreeMap<NodeId, (u64, bool)>,
}

#[derive(Serialize, Deserialize)]
struct File {
    format: u32,
    starts: Vec<Point>,
    peers: Vec<(Member, Point)>,
}

impl Lineage {
    /// Sets the random id of the process that opens the directory. The last run continues until
    /// [`Lineage::with_run`].
    pub fn opened_by(mut self, process: u64) -> Lineage {
        self.history.process = process;
        self.reached.clear();
        self
    }

    /// Starts a new run at the given commit count. Save the result before using it (LINEAGE-3).
    pub fn with_run(mut self, commits: u64) -> Lineage {
        let History { process, starts } = &mut self.history;
        let run = starts.last().map_or(1, |last| last.run.saturating_add(1));
        starts.push(Point { run, process: *process, commits });
        starts.drain(..starts.len().saturating_sub(RUNS_MAX));
        self
    }

    /// Returns the history that this process sends in handshakes.
    pub fn history(&self) -> &History {
        &self.history
    }

    /// Records the process that answered at a member's address. A node that detects no copies sends no history.
    ///
    /// # Errors
    /// Returns the mismatch that forbids sending to the process.
    pub fn on_reached(
        &mut self,
        member: Member,
        history: Option<&History>,
    ) -> Result<(), Mismatch> {
        let Some(history) = history else {
            self.reached.remove(&member.node);
            return Ok(());
        };
        if self.reached.get(&member.node).is_none_or(|(process, _)| *process != history.process) {
            self.reached.insert(member.node, (history.process, false));
        }
        self.check_past(member, history)
    }

    /// Checks a process that connects as `member`, and records its run if it is accepted.
    ///
    /// # Errors
    /// Returns the reason for rejecting the process.
    pub fn on_called(&mut self, member: Member, history: Option<&History>) -> Result<(), Mismatch> {
        let reached = self.reached.get(&member.node).map(|(process, _)| *process);
        if reached != history.map(|history| history.process) {
            return if is_planted(Bug::CopyElsewhereHeard) { Ok(()) } else { Err(Mismatch::Place) };
        }
        let Some(history) = history else { return Ok(()) };
        self.check_past(member, history)?;
        self.reached.insert(member.node, (history.process, true));
        if let Some(start) = history.starts.last() {
            // The commits that a process read at startup may not be durable yet.
            let commits = self.peers.get(&member).map_or(0, |point| point.commits);
            self.peers.insert(member, Point { commits, ..*start });
        }
        Ok(())
    }

    /// Records the durable commit count of an accepted member.
    pub fn on_commits(&mut self, member: Member, commits: u64) {
        if let Some(point) = self.peers.get_mut(&member) {
            point.commits = point.commits.max(commits);
        }
    }

    /// Returns whether the process at a node's address has never connected back. It may belong to
    /// another cluster.
    pub fn is_one_sided(&self, node: NodeId) -> bool {
        self.reached.get(&node).is_some_and(|(_, has_called)| !has_called)
    }

    fn check_past(&self, member: Member, history: &History) -> Result<(), Mismatch> {
        let is_whole = self.peers.get(&member).is_none_or(|point| history.passes_through(*point));
        if is_whole || is_planted(Bug::OlderCopyHeard) { Ok(()) } else { Err(Mismatch::Past) }
    }

    /// Encodes the lineage file.
    pub fn encode(&self) -> Vec<u8> {
        let peers = self.peers.iter().map(|(member, point)| (*member, *point)).collect();
        let file = File { format: LINEAGE_FORMAT, starts: self.history.starts.clone(), peers };
        rmp_serde::to_vec_named(&file).expect("numbers can be encoded")
    }

    /// Decodes the lineage file.
    ///
    /// # Errors
    /// The file is damaged, or has a newer format.
    pub fn from_bytes(bytes: &[u8]) -> Result<Lineage, LineageError> {
        /// The prefix common to all formats.
        #[derive(Deserialize)]
        struct Format {
            format: u32,
        }
        let Format { format } = rmp_serde::from_slice(bytes).map_err(LineageError::Unreadable)?;
        if format > LINEAGE_FORMAT {
            return Err(LineageError::NewerFormat(format));
        }
        let File { starts, peers, .. } =
            rmp_serde::from_slice(bytes).map_err(LineageError::Unreadable)?;
        let (history, peers) = (History { process: 0, starts }, peers.into_iter().collect());
        Ok(Lineage { history, peers, reached: BTreeMap::new() })
    }
}

/// LINEAGE-4: returns whether a node with `linked` connected peers, in a cluster of `nodes`, may
/// expel a directory.
pub fn may_expel(linked: usize, nodes: usize) -> bool {
    2 * (linked + 1) > nodes
}
