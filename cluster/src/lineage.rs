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
//! A peer that was down has no such record. So a directory that knows that it was copied first asks its peers, and waits for those
//! that can vouch for it. A copy of a whole disk does not know. If it forms a majority with such a peer, that peer halts when it
//! learns of it.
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
//! LINEAGE-5. A directory that knows that it was copied exchanges no messages until its groups have gone on without it, or all
//!     members have accepted its history. Held by `copy_waits_for_its_groups_or_for_all_members`.
//! LINEAGE-6. A node that has needed an older copy for its majority exchanges no messages with a node that knows better. Held by
//!     `node_that_has_voted_with_an_older_copy_learns_that_from_a_witness`.

use std::collections::{BTreeMap, BTreeSet};

use quorate_protocol::{
    GroupId, Member, NodeId,
    planted_bugs::{Bug, is_planted},
};
use serde::{Deserialize, Serialize};

/// The format of the file that this version writes, and the newest that it reads.
pub const LINEAGE_FORMAT: u32 = 1;
/// Maximum number of recent runs that a directory lists.
const RUNS_MAX: usize = 32;
/// The most peers and groups that a handshake has room for.
const SEEN_MAX: usize = 16;
const GROUPS_MAX: usize = 128;

/// Groups of three or more voters, each with whether a replica has caught up with a leader.
pub type Groups = Vec<(GroupId, bool)>;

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
    /// The last point that each peer has reported to this directory.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    seen: Vec<(Member, Point)>,
    /// Whether the directory was copied, and waits for its peers. Its Hello is only a question.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_copy: bool,
    /// In the answer to that question: the node's groups.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    groups: Groups,
}

impl History {
    /// Whether the directory waits for its peers (LINEAGE-5).
    pub fn is_copy(&self) -> bool {
        self.is_copy
    }

    /// Makes it the answer to a copy.
    pub fn with_groups(self, mut groups: Groups) -> History {
        groups.sort_by_key(|(_, is_led)| *is_led);
        groups.truncate(GROUPS_MAX);
        History { groups, ..self }
    }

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
    /// While this directory waits as a copy: the last answer of each peer that has not objected.
    answers: BTreeMap<NodeId, History>,
    /// The histories of the peers without which this process has had no majority.
    needed: BTreeMap<Member, History>,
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
        self.needed.clear();
        self
    }

    /// Starts a new run at the given commit count. Save the result before using it (LINEAGE-3).
    pub fn with_run(mut self, commits: u64) -> Lineage {
        let History { process, starts, .. } = &mut self.history;
        let run = starts.last().map_or(1, |last| last.run.saturating_add(1));
        starts.push(Point { run, process: *process, commits });
        starts.drain(..starts.len().saturating_sub(RUNS_MAX));
        self
    }

    /// Makes the directory wait for its peers (LINEAGE-5).
    pub fn copied(mut self) -> Lineage {
        self.history.is_copy = true;
        self
    }

    /// Whether the directory still waits.
    pub fn is_copy(&self) -> bool {
        self.history.is_copy
    }

    /// Returns the history that this process sends in handshakes.
    pub fn history(&self) -> History {
        let seen = self.peers.iter().map(|(member, point)| (*member, *point));
        History { seen: seen.take(SEEN_MAX).collect(), ..self.history.clone() }
    }

    /// Records that a peer accepts this copy's history, or with `None` that it does not.
    pub fn on_answered(&mut self, peer: NodeId, answer: Option<History>) {
        match answer {
            Some(answer) => self.answers.insert(peer, answer),
            None => self.answers.remove(&peer),
        };
    }

    /// Ends the wait if the answers suffice, and returns whether they do. `own` are the directory's groups.
    ///
    /// A peer's record may lack the last second before a crash. A group that has gone on has every write all the same.
    pub fn confirm(&mut self, own: &[GroupId], peers: &BTreeSet<NodeId>) -> bool {
        let mut groups = self.answers.values().flat_map(|answer| &answer.groups);
        let led = BTreeSet::from_iter(groups.clone().filter(|it| it.1).map(|it| it.0));
        let have_gone_on = !own.is_empty() && own.iter().all(|group| led.contains(group));
        let have_all_answered = peers.iter().all(|peer| self.answers.contains_key(peer));
        // Beside other copies, a group may be unable to go on.
        let is_alone = !self.answers.values().any(History::is_copy);
        let may_go_on = is_alone && groups.any(|(group, _)| !led.contains(group));
        self.history.is_copy &= !(have_gone_on || have_all_answered && !may_go_on);
        !self.history.is_copy
    }

    /// Records that an accepted peer is needed for a majority.
    pub fn on_needed(&mut self, member: Member, history: &History) {
        self.needed.insert(member, History { seen: vec![], ..history.clone() });
    }

    /// Returns a needed peer that lacks what it has reported to the `witness` (LINEAGE-6). A witness counts only if it is not outdated itself.
    pub fn outdated_by(&self, me: Member, (witness, told): (Member, &History)) -> Option<NodeId> {
        let of_me = told.seen.iter().find(|(member, _)| *member == me);
        let is_outdated = of_me.is_some_and(|(_, point)| !self.history.passes_through(*point));
        let lacks = |(member, point): &&(Member, Point)| {
            // The peer may have started again since this process heard of it, unless both lack the same time.
            let has_run = |it: &History| it.starts.last().is_some_and(|last| point.run <= last.run);
            self.needed
                .get(member)
                .is_some_and(|it| (is_outdated || has_run(it)) && !it.passes_through(*point))
        };
        let found = told.seen.iter().find(lacks).map(|(member, _)| member.node);
        found.filter(|_| self.check_past(witness, told).is_ok())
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

    /// Checks a directory's history against the record of it.
    ///
    /// # Errors
    /// [`Mismatch::Past`].
    pub fn check_past(&self, member: Member, history: &History) -> Result<(), Mismatch> {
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
        let (history, peers) =
            (History { starts, ..History::default() }, peers.into_iter().collect());
        Ok(Lineage { history, peers, ..Lineage::default() })
    }
}

/// LINEAGE-4: returns whether a node with `linked` connected peers, in a cluster of `nodes`, may
/// expel a directory.
pub fn may_expel(linked: usize, nodes: usize) -> bool {
    2 * (linked + 1) > nodes
}
