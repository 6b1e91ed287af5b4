//! Tells a member's directory from copies of it. Pure: no socket or file is touched here.
//!
//! A copy has the cluster id and the incarnation of its original, so pins cannot tell the two apart. Two other things can:
//!
//! - **Its place.** Each process draws an id. A node hears only the process that it reaches itself at the member's address.
//!   A copy that runs elsewhere may call the original's nodes, but they never call it.
//! - **Its past.** A directory lists its runs, each with the number of journal commits that it had at its start. A node
//!   remembers in which run it has last heard each member, and after how many commits. A directory whose history does
//!   not pass through that point has forgotten votes: it is an older copy, or it has gone on in another cluster.
//!
//! # Invariants
//! LINEAGE-1. A node hears only the process that has last answered at a member's address.
//! LINEAGE-2. A node neither hears nor speaks to a directory that lacks a commit which the node remembers of it.
//! LINEAGE-3. Runs and commits are durable before they are told, so a directory that was never copied is never refused.
//! LINEAGE-4. Only a node that is linked with a majority tells another one to give up its directory. So a stray copy
//!     cannot drive out the members of the original.

use std::collections::BTreeMap;

use quorate_protocol::{
    Member, NodeId,
    planted_bugs::{Bug, is_planted},
};
use serde::{Deserialize, Serialize};

/// The format of the file that this version writes, and the newest that it reads.
pub const LINEAGE_FORMAT: u32 = 1;
/// A directory lists so many of its last runs.
const RUNS_MAX: usize = 32;

/// A point in the history of a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Point {
    /// Which run, from 1.
    run: u64,
    /// The id of the process that began it.
    process: u64,
    /// Durable commits of all journals together.
    commits: u64,
}

/// What a process tells of itself in a handshake.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    process: u64,
    /// Where the last runs of its directory began, the newest last.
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

/// Why a process is not heard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// It is not the one that has answered at the member's address.
    Place,
    /// Its directory lacks something that the member has confirmed.
    Past,
}

/// The history of this directory, and what it remembers of the others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    history: History,
    /// The last point at which each directory was heard.
    peers: BTreeMap<Member, Point>,
    /// The process that has last answered at each node's address, and whether it has been heard since.
    reached: BTreeMap<NodeId, (u64, bool)>,
}

#[derive(Serialize, Deserialize)]
struct File {
    format: u32,
    starts: Vec<Point>,
    peers: Vec<(Member, Point)>,
}

impl Lineage {
    /// A process with this random id opens the directory. It goes on in the last run until [`Lineage::with_run`].
    pub fn opened_by(mut self, process: u64) -> Lineage {
        self.history.process = process;
        self.reached.clear();
        self
    }

    /// The same in a new run, which begins after so many commits. Save it before it is used (LINEAGE-3).
    pub fn with_run(mut self, commits: u64) -> Lineage {
        let History { process, starts } = &mut self.history;
        let run = starts.last().map_or(1, |last| last.run.saturating_add(1));
        starts.push(Point { run, process: *process, commits });
        starts.drain(..starts.len().saturating_sub(RUNS_MAX));
        self
    }

    /// What this process tells of itself.
    pub fn history(&self) -> &History {
        &self.history
    }

    /// A process has answered at a member's address. An older version tells no history.
    ///
    /// # Errors
    /// Why nothing may be sent to it.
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

    /// A process calls in a member's name. If it is heard, its run is remembered.
    ///
    /// # Errors
    /// Why it is not heard.
    pub fn on_called(&mut self, member: Member, history: Option<&History>) -> Result<(), Mismatch> {
        let reached = self.reached.get(&member.node).map(|(process, _)| *process);
        if reached != history.map(|history| history.process) {
            return if is_planted(Bug::CopyElsewhereHeard) { Ok(()) } else { Err(Mismatch::Place) };
        }
        let Some(history) = history else { return Ok(()) };
        self.check_past(member, history)?;
        self.reached.insert(member.node, (history.process, true));
        if let Some(start) = history.starts.last() {
            // What a process has read at its start need not be durable yet.
            let commits = self.peers.get(&member).map_or(0, |point| point.commits);
            self.peers.insert(member, Point { commits, ..*start });
        }
        Ok(())
    }

    /// A member that is heard has so many durable commits.
    pub fn on_commits(&mut self, member: Member, commits: u64) {
        if let Some(point) = self.peers.get_mut(&member) {
            point.commits = point.commits.max(commits);
        }
    }

    /// Whether the process at a node's address has never called back: it may belong to another cluster.
    pub fn is_one_sided(&self, node: NodeId) -> bool {
        self.reached.get(&node).is_some_and(|(_, is_heard)| !is_heard)
    }

    fn check_past(&self, member: Member, history: &History) -> Result<(), Mismatch> {
        let is_whole = self.peers.get(&member).is_none_or(|point| history.passes_through(*point));
        if is_whole || is_planted(Bug::OlderCopyHeard) { Ok(()) } else { Err(Mismatch::Past) }
    }

    /// The content of its file.
    pub fn encode(&self) -> Vec<u8> {
        let peers = self.peers.iter().map(|(member, point)| (*member, *point)).collect();
        let file = File { format: LINEAGE_FORMAT, starts: self.history.starts.clone(), peers };
        rmp_serde::to_vec_named(&file).expect("numbers can be encoded")
    }

    /// From the content of its file.
    ///
    /// # Errors
    /// What is wrong with it, and what to do.
    pub fn decode(bytes: &[u8]) -> Result<Lineage, String> {
        /// What every format begins with.
        #[derive(Deserialize)]
        struct Format {
            format: u32,
        }
        let unreadable = |error| format!("no lineage can be read from it: {error}");
        let Format { format } = rmp_serde::from_slice(bytes).map_err(unreadable)?;
        if format > LINEAGE_FORMAT {
            return Err(format!(
                "it has format {format}, this version knows formats up to {LINEAGE_FORMAT}: use the newer version"
            ));
        }
        let File { starts, peers, .. } = rmp_serde::from_slice(bytes).map_err(unreadable)?;
        let (history, peers) = (History { process: 0, starts }, peers.into_iter().collect());
        Ok(Lineage { history, peers, reached: BTreeMap::new() })
    }
}

/// LINEAGE-4: whether a node that is linked with so many others, of so many nodes in all, may expel a directory.
pub fn may_expel(linked: usize, nodes: usize) -> bool {
    2 * (linked + 1) > nodes
}
