//! Recovers data from the survivors' directories after a majority is permanently lost.
//!
//! Recovery applies each group's newest checkpoint and the log after it, including entries that are
//! not known to be chosen. So it keeps every acknowledged write that reached one of these disks,
//! and may include unacknowledged ones. It changes nothing in the directories.
//!
//! The longest log is not always the best, since a partitioned leader keeps appending. On Paxos the
//! value that a survivor learned from a peer wins each slot, or else the vote with the highest ballot, as in phase 1
//! (Paxos Made Simple, 2.2). On Raft the log with the latest last term wins, then the longest (Raft 5.4.1). Both rules are
//! wrong only if the lost nodes later agreed on another value among themselves, and told no survivor.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::mpsc,
};

use bytes::Bytes;
use quorate_acceptor::{Acceptor, Ballot, Record as Voted, Slot, Value, Vote, is_own};
use quorate_kvserver::Machine;
use quorate_persistence::{
    AtomicReader, DataDir, Disk, DiskError, FileError, Identity, JournalError, LayoutError,
    Numbered, Peek, look_group, peek,
};
use quorate_protocol::{
    Configuration, GroupId, Incarnation, Member, Name, NodeId, Role, ShardingStage, Unreadable,
    log::Index,
};
use quorate_raft::{Config as RaftConfig, LogIndex, Payload, Peer, Record as Entry, Term};
use quorate_rsm::{Replay, Restored, core::ApplyError};
use quorate_runtime::Sender;
use serde::de::DeserializeOwned;

use crate::{
    config::Engine,
    group::{config::GroupConfig, settings::MASTERS},
    replicas::list::ReplicaList,
};

/// Why a directory or a group cannot be recovered. The message explains the fix, or names the file.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoverError {
    /// This path is not a node's data directory.
    #[error(
        "{0} is not a node's data directory: it has no identity. With `quorate local --dir DIR`, \
         the first node uses DIR/n1/data"
    )]
    NotADataDirectory(PathBuf),
    /// A node runs on this directory.
    #[error(
        "{0} is in use by a node: stop it first. As long as its group has a majority there is nothing \
         to recover"
    )]
    InUse(PathBuf),
    /// This directory holds no replica of the store.
    #[error("{0}: there is no group in it")]
    NoGroup(PathBuf),
    /// No survivor has a replica of this group.
    #[error("no survivor had a replica of {0}")]
    NoReplica(GroupId),
    /// The entries between the checkpoint and the log are missing.
    #[error(
        "the log begins at {first}, and the newest checkpoint ends before {next}: the entries between are in a \
         checkpoint that is gone. Choose another survivor, or an older copy of this directory"
    )]
    Gap {
        /// The first index after the checkpoint.
        next: Index,
        /// The first index in the log.
        first: Index,
    },
    /// The journal or checkpoint at this path is intact, but its decoder refuses it.
    #[error("{0}: {1}")]
    Content(PathBuf, Cause),
    /// The state machine refuses an entry of the log.
    #[error(transparent)]
    Replay(#[from] ApplyError),
    /// The directory cannot be opened.
    #[error(transparent)]
    Layout(#[from] LayoutError),
    /// The disk reports an error.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A file is unreadable or damaged.
    #[error(transparent)]
    File(#[from] FileError),
    /// The journal is unreadable or damaged.
    #[error(transparent)]
    Journal(#[from] JournalError),
}

/// The error of an engine's or a state machine's decoder.
type Cause = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, thiserror::Error)]
#[error("record {at} cannot be read ({error}); was it written by another version of quorate?")]
struct UnreadableRecord {
    at: usize,
    error: Unreadable,
}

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
    /// Opens and locks a survivor's directory.
    ///
    /// # Errors
    /// The directory is in use or is not a data directory. The message explains the fix.
    pub fn lock(disk: &dyn Disk, dir: &Path) -> Result<Survivor, RecoverError> {
        let peek = peek(disk, dir).map_err(|error| match error {
            LayoutError::NoIdentity { path, .. } | LayoutError::NotADirectory { path } => {
                RecoverError::NotADataDirectory(path)
            }
            LayoutError::InUse { path } => RecoverError::InUse(path),
            error => error.into(),
        })?;
        let identity = peek.identity.clone()?;
        let names = match disk.list(&dir.join("groups")) {
            Err(error) if error.is_not_found() => vec![],
            names => names?,
        };
        let numbers = names.iter().filter_map(|name| name.strip_prefix('g')?.parse().ok());
        // Skip the shardmaster's group. It has no keys, and the other groups store its
        // configuration.
        let mut groups: Vec<GroupId> =
            numbers.map(GroupId).filter(|group| *group != MASTERS).collect();
        // A replica that has moved away leaves an empty directory. If the list is damaged, all directories count.
        if let Ok(Some(list)) = ReplicaList::load(disk, dir) {
            groups.retain(|group| list.groups.contains_key(group));
        }
        groups.sort_unstable();
        if groups.is_empty() {
            return Err(RecoverError::NoGroup(dir.into()));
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
    pub fn recover(&self, disk: &dyn Disk, group: GroupId) -> Result<Remains, RecoverError> {
        recover_group(disk, std::slice::from_ref(self), group)
    }

    /// Reads this survivor's log for a group.
    fn part(&self, disk: &dyn Disk, group: GroupId) -> Result<Part<'_>, RecoverError> {
        let checkpoint = newest_checkpoint(disk, &self.checkpoints(group))?;
        let mut records = vec![];
        let journal = DataDir::journal_in(&self.dir, group.0);
        let looked = look_group(disk, &self.dir, group, |record| records.push(record))?;
        let log = read_log(&records, self.me().node, group);
        let log = log.map_err(|error| RecoverError::Content(journal, error))?;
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
    /// The votes, and the chosen values that were learned without one.
    Paxos(Box<Acceptor>, BTreeMap<Slot, Value>),
    Raft(Box<Peer>),
}

impl Part<'_> {
    /// Returns a sort key: how up to date the log is (Raft 5.4.1), then the checkpoint. Higher is
    /// better.
    fn reach(&self) -> (Term, LogIndex, Option<Index>) {
        let (term, last) = match &self.log {
            Log::Raft(peer) => (peer.log().last_term(), peer.log().last()),
            Log::Nothing | Log::Paxos(..) => (Term(0), LogIndex(0)),
        };
        (term, last, self.checkpoint)
    }
}

/// Recovers all groups that the survivors have, and finishes the operations between them. `on_keys` gets the number of
/// keys after each group.
///
/// # Errors
/// A file is unusable. The message names it.
pub fn recover_store(
    disk: &dyn Disk,
    survivors: &[Survivor],
    mut on_keys: impl FnMut(u64),
) -> Result<Vec<Remains>, RecoverError> {
    let groups: BTreeSet<GroupId> = survivors.iter().flat_map(Survivor::groups).copied().collect();
    let mut all: Vec<Remains> = vec![];
    for group in groups {
        all.push(recover_group(disk, survivors, group)?);
        on_keys(all.iter().map(|remains| remains.machine.store().len()).sum());
    }
    Machine::finish_loans(&mut Vec::from_iter(all.iter_mut().map(|remains| &mut remains.machine)));
    Ok(all)
}

/// Recovers a group by merging the survivors' data. In a sharded store it may lack writes that other groups have
/// acknowledged: [`recover_store`] adds those.
///
/// # Errors
/// A file is unusable. The message names it.
pub fn recover_group(
    disk: &dyn Disk,
    survivors: &[Survivor],
    group: GroupId,
) -> Result<Remains, RecoverError> {
    let having = survivors.iter().filter(|survivor| survivor.groups.contains(&group));
    let parts: Vec<Part<'_>> =
        having.map(|survivor| survivor.part(disk, group)).collect::<Result<_, _>>()?;
    let best = parts.iter().max_by_key(|part| part.reach());
    let best = best.ok_or(RecoverError::NoReplica(group))?;
    let values = paxos_values(&parts);
    let engine = match &best.log {
        _ if !values.is_empty() => Some(Engine::Paxos),
        Log::Nothing => None,
        Log::Paxos(..) => Some(Engine::Paxos),
        Log::Raft(_) => Some(Engine::Raft),
    };
    let replayed = |mut replay: Replay<Machine>| -> Result<Replay<Machine>, RecoverError> {
        if let Log::Raft(peer) = &best.log {
            replay_raft(&mut replay, peer)?;
            return Ok(replay);
        }
        for part in &parts {
            if let Log::Paxos(acceptor, _) = &part.log {
                reaches(replay.next(), Index(acceptor.forgotten().0))?;
            }
        }
        for (slot, value) in &values {
            let value = value.as_ref().filter(|proposal| !is_own(proposal.id));
            replay.apply_entry(Index(slot.0), value)?;
        }
        Ok(replay)
    };
    let replay = match best.checkpoint {
        Some(index) => {
            let dir = best.survivor.checkpoints(group);
            replayed(Replay::of(read_checkpoint(disk, &dir, index, best.survivor.me())?))?
        }
        None => {
            // Only the log shows whether the group started unsharded. The log of a sharded group
            // starts with a shard configuration.
            let whole = replayed(Replay::new(Machine::whole()))?;
            match whole.machine().view().group == group {
                true => whole,
                false => {
                    let sharded = replayed(Replay::new(Machine::of_group(group)))?;
                    let stage = ShardingStage::of_configuration(sharded.machine().view().number);
                    if stage.is_sharded() { sharded } else { whole }
                }
            }
        }
    };
    let (through, holes) = (Index(replay.next().0 - 1), replay.holes());
    let (checkpoint, machine) = (best.checkpoint.unwrap_or(Index(0)), replay.machine().clone());
    let torn = parts.iter().find_map(|part| part.torn.clone());
    Ok(Remains { group, engine, checkpoint, through, holes, torn, machine })
}

/// Returns a value for each slot. It is the chosen one if any survivor learned it or voted for it.
fn paxos_values(parts: &[Part<'_>]) -> BTreeMap<Slot, Value> {
    let mut highest: BTreeMap<Slot, Vote> = BTreeMap::new();
    let mut chosen = vec![];
    for part in parts {
        let Log::Paxos(acceptor, learned) = &part.log else { continue };
        chosen.extend(learned.clone());
        for (slot, vote) in acceptor.votes() {
            if highest.get(slot).is_none_or(|known| known.ballot < vote.ballot) {
                highest.insert(*slot, vote.clone());
            }
        }
    }
    let mut values =
        BTreeMap::from_iter(highest.into_iter().map(|(slot, vote)| (slot, vote.value)));
    values.extend(chosen);
    values
}

/// The index of the newest checkpoint in a directory.
fn newest_checkpoint(disk: &dyn Disk, dir: &Path) -> Result<Option<Index>, RecoverError> {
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

/// Reads a checkpoint in `dir`. No other function here depends on its layout on disk.
///
/// # Errors
/// Fails if one of its files is missing or damaged.
pub fn read_checkpoint(
    disk: &dyn Disk,
    dir: &Path,
    Index(index): Index,
    me: Name,
) -> Result<Restored<Machine>, RecoverError> {
    let path = Numbered::Checkpoint(index).path(dir);
    let named = |why: Cause| RecoverError::Content(path.clone(), why);
    let mut file = AtomicReader::open(disk, &path)?.ok_or_else(|| named("it is gone".into()))?;
    let (place, found) = mpsc::channel();
    let mut reader = Restored::<Machine>::paging_reader(
        Sender::from_fn(move |_, restored| _ = place.send(restored)),
        Some(crate::scratch()),
    );
    loop {
        while let Some(chunk) = file.next_chunk()? {
            reader.feed(&chunk).map_err(|error| named(error.into()))?;
        }
        let Some(image) = reader.next_image().map_err(|error| named(error.into()))? else { break };
        file = AtomicReader::open_image(disk, &path, &image)?;
    }
    reader.finish(me).map_err(|error| named(error.into()))?;
    found.try_recv().map_err(|_| named("reading it produced no result".into()))
}

fn decoded<T: DeserializeOwned>(records: &[Bytes]) -> Result<Vec<T>, UnreadableRecord> {
    let decode = |(at, record): (usize, &Bytes)| {
        quorate_protocol::decode(record).map_err(|error| UnreadableRecord { at, error })
    };
    records.iter().enumerate().map(decode).collect()
}

/// Rebuilds the log from journal records.
fn read_log(records: &[Bytes], me: NodeId, group: GroupId) -> Result<Log, Cause> {
    if records.is_empty() {
        return Ok(Log::Nothing);
    }
    // The engines' record formats are disjoint, so a successful decode identifies the engine.
    if let Ok(votes) = decoded::<Voted>(records) {
        let mut learned = BTreeMap::new();
        for record in &votes {
            if let Voted::Voted { ballot: Ballot::NONE, entries, .. } = record {
                learned.extend(entries.iter().cloned());
            }
        }
        let acceptor = Acceptor::recover(votes);
        let learned = learned.split_off(&acceptor.forgotten());
        return Ok(Log::Paxos(Box::new(acceptor), learned));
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

fn replay_raft(replay: &mut Replay<Machine>, peer: &Peer) -> Result<(), RecoverError> {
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
fn reaches(next: Index, first: Index) -> Result<(), RecoverError> {
    if first <= next { Ok(()) } else { Err(RecoverError::Gap { next, first }) }
}
