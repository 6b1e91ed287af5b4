//! Recovers data from the survivors' directories after a majority is permanently lost.
//!
//! Recovery applies each group's newest checkpoint and the log after it, including entries that are
//! not known to be chosen. So it keeps every acknowledged write that reached one of these disks,
//! and may include unacknowledged ones. It changes nothing in the directories.
//!
//! The longest log is not always the best, since a partitioned leader keeps appending. On Paxos the
//! vote with the highest ballot wins each slot, as in phase 1 (Paxos Made Simple, 2.2). On Raft the
//! log with the latest last term wins, then the longest (Raft 5.4.1). Both rules are wrong only if
//! the lost nodes later agreed on another value among themselves.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use quorate_acceptor::{Acceptor, Record as Voted, Slot, Vote, is_own};
use quorate_kvserver::Machine;
use quorate_persistence::{
    AtomicReader, DataDir, Disk, DiskError, Identity, LayoutError, Numbered, Peek, look_group, peek,
};
use quorate_protocol::{
    Configuration, GroupId, Incarnation, Member, Name, NodeId, Role, log::Index,
};
use quorate_raft::{Config as RaftConfig, LogIndex, Payload, Peer, Record as Entry, Term};
use quorate_rsm::{Replay, Restored};
use quorate_runtime::Sender;
use serde::de::DeserializeOwned;

use crate::{
    config::Engine,
    error::NodeError,
    group::{config::GroupConfig, settings::MASTERS},
    replicas::list::ReplicaList,
};

/// The data directory of a stopped node. No node can open it while this value exists.
pub struct Survivor {
    identity: Identity,
    _peek: Peek,
    dir: PathBuf,
    groups: Vec<GroupId>,
}

/// The recovered state of a group.
pub struct Remains {
    /// The group's id.
    pub group: GroupId,
    /// The engine that wrote the log; `None` if there is no log.
    pub engine: Option<Engine>,
    /// The last index in the checkpoint, or 0 without a checkpoint.
    pub checkpoint: Index,
    /// The last recovered log index.
    pub through: Index,
    /// The number of lost entries before `through`.
    pub holes: u64,
    /// The file and offset of a torn write at the end of the log. It was never acknowledged as
    /// durable.
    pub torn: Option<(PathBuf, u64)>,
    /// The recovered state machine.
    pub machine: Machine,
}

impl Survivor {
    /// Opens a survivor's directory.
    ///
    /// # Errors
    /// The directory is in use or is not a data directory. The message explains the fix.
    pub fn open(disk: &dyn Disk, dir: &Path) -> Result<Survivor, String> {
        let peek = peek(disk, dir).map_err(|error| match error {
            LayoutError::NoIdentity { path, .. } | LayoutError::NotADirectory { path } => format!(
                "{} is not a node's data directory: it has no identity. With `quorate local --dir DIR`, \
                 the first node uses DIR/n1/data",
                path.display()
            ),
            LayoutError::InUse { path } => format!(
                "{} is in use by a node: stop it first. As long as its group has a majority there is nothing \
                 to recover",
                path.display()
            ),
            error => error.to_string(),
        })?;
        let identity = peek.identity.clone().map_err(|error| error.to_string())?;
        let names = match disk.list(&dir.join("groups")) {
            Err(error) if error.is_not_found() => vec![],
            names => names.map_err(|error| error.to_string())?,
        };
        let numbers = names.iter().filter_map(|name| name.strip_prefix('g')?.parse().ok());
        // Skip the shardmaster. It has no keys, and the other groups have adopted its
        // configuration.
        let mut groups: Vec<GroupId> =
            numbers.map(GroupId).filter(|group| *group != MASTERS).collect();
        // The directory of a replica that has moved away stays, empty. A damaged list hides nothing.
        if let Ok(Some(list)) = ReplicaList::read(disk, dir) {
            groups.retain(|group| list.groups.contains_key(group));
        }
        groups.sort_unstable();
        if groups.is_empty() {
            return Err(format!("{}: there is no group in it", dir.display()));
        }
        Ok(Survivor { identity, _peek: peek, dir: dir.into(), groups })
    }

    /// Returns the directory's identity.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns the groups that the node replicated, except the shardmaster.
    pub fn groups(&self) -> &[GroupId] {
        &self.groups
    }

    /// Recovers a group from this survivor alone.
    ///
    /// # Errors
    /// A file is unusable. The message names it.
    pub fn read(&self, disk: &dyn Disk, group: GroupId) -> Result<Remains, String> {
        gather(disk, std::slice::from_ref(self), group)
    }

    /// Reads this survivor's log for a group.
    fn part(&self, disk: &dyn Disk, group: GroupId) -> Result<Part<'_>, NodeError> {
        let checkpoint = newest_checkpoint(disk, &self.checkpoints(group))?;
        let mut records = vec![];
        let journal = DataDir::journal_in(&self.dir, group.0);
        let looked = look_group(disk, &self.dir, group, |record| records.push(record))?;
        let log = read_log(&records, self.me().node, group);
        let log = log.map_err(|error| NodeError::content(&journal, error))?;
        let torn = looked.torn.map(|torn| (torn.file, torn.offset));
        Ok(Part { survivor: self, checkpoint, log, torn })
    }

    fn checkpoints(&self, group: GroupId) -> PathBuf {
        self.dir.join("groups").join(group.to_string()).join("checkpoint")
    }

    fn me(&self) -> Name {
        Name::of_node(NodeId(self.identity().node), Role::Outside)
    }
}

/// One survivor's checkpoint and log for a group.
struct Part<'a> {
    survivor: &'a Survivor,
    checkpoint: Option<Index>,
    log: Log,
    torn: Option<(PathBuf, u64)>,
}

enum Log {
    /// The journal has no records.
    Nothing,
    Paxos(Acceptor),
    Raft(Box<Peer>),
}

impl Part<'_> {
    /// Returns a sort key: how up to date the log is (Raft 5.4.1), then the checkpoint. Higher is
    /// better.
    fn reach(&self) -> (Term, LogIndex, Option<Index>) {
        let (term, last) = match &self.log {
            Log::Raft(peer) => (peer.log().last_term(), peer.log().last()),
            Log::Nothing | Log::Paxos(_) => (Term(0), LogIndex(0)),
        };
        (term, last, self.checkpoint)
    }
}

/// Recovers a group by merging the survivors' data.
///
/// # Errors
/// A file is unusable. The message names it.
pub fn gather(disk: &dyn Disk, survivors: &[Survivor], group: GroupId) -> Result<Remains, String> {
    let having = survivors.iter().filter(|survivor| survivor.groups.contains(&group));
    let parts: Vec<Part<'_>> =
        having.map(|survivor| survivor.part(disk, group)).collect::<Result<_, _>>()?;
    let best = parts.iter().max_by_key(|part| part.reach());
    let best = best.ok_or_else(|| format!("no survivor had a replica of {group}"))?;
    let votes = votes(&parts);
    let engine = match &best.log {
        _ if !votes.is_empty() => Some(Engine::Paxos),
        Log::Nothing => None,
        Log::Paxos(_) => Some(Engine::Paxos),
        Log::Raft(_) => Some(Engine::Raft),
    };
    let replayed = |mut replay: Replay<Machine>| -> Result<Replay<Machine>, NodeError> {
        if let Log::Raft(peer) = &best.log {
            replay_raft(&mut replay, peer)?;
            return Ok(replay);
        }
        for part in &parts {
            if let Log::Paxos(acceptor) = &part.log {
                reaches(replay.next(), Index(acceptor.forgotten().0))?;
            }
        }
        for (slot, vote) in &votes {
            let value = vote.value.as_ref().filter(|proposal| !is_own(proposal.id));
            replay.apply_entry(Index(slot.0), value)?;
        }
        Ok(replay)
    };
    let replay = match best.checkpoint {
        Some(index) => {
            let dir = best.survivor.checkpoints(group);
            replayed(Replay::of(restore(disk, &dir, index, best.survivor.me())?))?
        }
        None => {
            // Only the log shows whether the group began with all keys. If not, it starts with a configuration.
            let whole = replayed(Replay::new(Machine::whole()))?;
            match whole.machine().view().group == group {
                true => whole,
                false => {
                    let divided = replayed(Replay::new(Machine::of_group(group)))?;
                    if divided.machine().view().number > 0 { divided } else { whole }
                }
            }
        }
    };
    let (through, holes) = (Index(replay.next().0 - 1), replay.holes());
    let (checkpoint, machine) = (best.checkpoint.unwrap_or(Index(0)), replay.machine().clone());
    let torn = parts.iter().find_map(|part| part.torn.clone());
    Ok(Remains { group, engine, checkpoint, through, holes, torn, machine })
}

/// Returns the highest-ballot vote for each slot. It holds the chosen value if any survivor voted
/// for that value.
fn votes(parts: &[Part<'_>]) -> BTreeMap<Slot, Vote> {
    let mut highest: BTreeMap<Slot, Vote> = BTreeMap::new();
    for part in parts {
        let Log::Paxos(acceptor) = &part.log else { continue };
        for (slot, vote) in acceptor.votes() {
            if highest.get(slot).is_none_or(|known| known.ballot < vote.ballot) {
                highest.insert(*slot, vote.clone());
            }
        }
    }
    highest
}

/// The index of the newest checkpoint in a directory.
fn newest_checkpoint(disk: &dyn Disk, dir: &Path) -> Result<Option<Index>, NodeError> {
    let names = match disk.list(dir) {
        Err(error) if DiskError::is_not_found(&error) => vec![],
        names => names?,
    };
    let indexes = names.iter().filter_map(|name| match Numbered::of(name) {
        Some(Numbered::Checkpoint(index)) => Some(Index(index)),
        _ => None,
    });
    Ok(indexes.max())
}

/// Reads a checkpoint. No other function here depends on its layout on disk.
fn restore(
    disk: &dyn Disk,
    dir: &Path,
    Index(index): Index,
    me: Name,
) -> Result<Restored<Machine>, NodeError> {
    let path = Numbered::Checkpoint(index).path(dir);
    let named = |why: String| NodeError::content(&path, why);
    let mut file = AtomicReader::open(disk, &path)?.ok_or_else(|| named("it is gone".into()))?;
    let found = Arc::new(Mutex::new(None));
    let place = found.clone();
    let mut reader = Restored::<Machine>::reader(Sender::from_fn(move |_, restored| {
        *place.lock().unwrap_or_else(|poisoned| poisoned.into_inner()) = Some(restored);
    }));
    loop {
        while let Some(chunk) = file.next_chunk()? {
            reader.feed(&chunk).map_err(named)?;
        }
        let Some(image) = reader.next_image().map_err(named)? else { break };
        file = AtomicReader::open_image(disk, &path, &image)?;
    }
    reader.finish(me).map_err(named)?;
    let restored = found.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).take();
    restored.ok_or_else(|| named("reading it produced no result".into()))
}

fn decoded<T: DeserializeOwned>(records: &[Bytes]) -> Result<Vec<T>, NodeError> {
    let decode = |(at, record): (usize, &Bytes)| {
        quorate_protocol::decode(record).map_err(|error| NodeError::Record { at, error })
    };
    records.iter().enumerate().map(decode).collect()
}

/// Rebuilds the log from journal records.
fn read_log(records: &[Bytes], me: NodeId, group: GroupId) -> Result<Log, NodeError> {
    if records.is_empty() {
        return Ok(Log::Nothing);
    }
    // The engines' record formats are disjoint, so a successful decode identifies the engine.
    if let Ok(votes) = decoded::<Voted>(records) {
        return Ok(Log::Paxos(Acceptor::recover(votes)));
    }
    let member = Member { node: me, incarnation: Incarnation(0) };
    let usual = GroupConfig::new(Engine::Raft, group, member, vec![me], PathBuf::new(), false);
    let config = RaftConfig {
        me,
        formation: Configuration::of([me]),
        limits: usual.raft_limits,
        timing: usual.raft_timing,
    };
    let peer = Peer::from_records(config, decoded::<Entry>(records)?)?;
    Ok(Log::Raft(Box::new(peer)))
}

fn replay_raft(replay: &mut Replay<Machine>, peer: &Peer) -> Result<(), NodeError> {
    let log = peer.log();
    reaches(replay.next(), log.base().index.next())?;
    for log_index in log.base().log_index + 1..=log.last().0 {
        if let Some(Payload::Command(proposal)) =
            log.get(LogIndex(log_index)).map(|entry| &entry.payload)
        {
            replay.apply_entry(log.index_at(LogIndex(log_index)), Some(proposal))?;
        }
    }
    Ok(())
}

/// Checks that there is no gap between the checkpoint and the log.
fn reaches(next: Index, first: Index) -> Result<(), NodeError> {
    if first <= next { Ok(()) } else { Err(NodeError::Gap { next, first }) }
}
