//! Finds when keys changed, and when databases were emptied.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use quorate_kvserver::{Changes, Command, Database, HASH_SLOT_COUNT, Key, KeyEvent, RedisCall};
use quorate_protocol::{GroupId, decode};
use quorate_rsm::core::Batch;

use crate::{Archive, ArchiveError, Entry, replay::ANY_INDEX};

/// The commands that change whole databases.
const FLUSHES: [&str; 3] = ["flushall", "flushdb", "swapdb"];
/// Several groups may log one such command within this time, if they are busy or elect a leader.
const SAME_FLUSH_MS: u64 = 10_000;
/// A group hears of a transaction of another group within this time.
const LOAN_MS: u64 = 1000;

const LAST_SLOT: u16 = HASH_SLOT_COUNT - 1;

/// A change in the archive.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Change {
    /// The first moment that has all of it.
    pub stamp_ms: u64,
    /// The command, or the name of the keyspace event.
    pub what: &'static str,
    /// The database of the key or of the command.
    pub database: Database,
    /// `None` for a command on whole databases.
    pub key: Option<Key>,
    /// The last moment that has none of it.
    pub before_ms: u64,
    origin: Origin,
}

/// What tells the entries of one command from those of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    /// A request that is repeated has the same client and serial.
    Request((u64, u64)),
    /// A command for the hash slots of one group.
    Part(GroupId),
    Other,
}

/// Chooses the keys whose changes are wanted.
pub type KeyFilter<'a> = &'a dyn Fn(Database, &[u8]) -> bool;

impl Archive {
    /// Lists the changes within a time, oldest first: all commands on whole databases, and the changes of the chosen keys.
    /// It keeps the newest `count_max` of them, and also returns how many there are. `on_bytes` is as for [`Archive::restore`].
    ///
    /// # Errors
    /// A file is missing or damaged.
    pub fn changes(
        &self,
        within: RangeInclusive<u64>,
        (chosen, count_max): (Option<KeyFilter<'_>>, usize),
        on_bytes: &mut dyn FnMut(u64),
    ) -> Result<(Vec<Change>, u64), ArchiveError> {
        let (mut all, mut dropped) = (vec![], 0);
        let mut trim = |all: &mut Vec<Change>| {
            all.sort_by_key(|change| change.stamp_ms);
            dropped += all.drain(..all.len().saturating_sub(count_max)).count() as u64;
        };
        let mut flushes = vec![];
        for timeline in self.timelines()?.into_iter().filter(|it| it.since_ms <= *within.end()) {
            let catalog = self.catalog(timeline)?;
            for (group, chain) in
                catalog.chains.iter().filter(|(_, it)| it.end_ms >= *within.start())
            {
                let before = chain.bases.iter().rfind(|base| base.stamp_ms < *within.start());
                let Some(base) = before.or(chain.bases.first()) else { continue };
                let place = (timeline, *group);
                // Only a replay tells what scripts and deadlines have done.
                let mut cursor = self.load(place, (*base, *within.end()), on_bytes)?;
                cursor.replay.take_changes();
                self.advance(place, &mut cursor, (*within.end(), ANY_INDEX), |cursor, entry| {
                    let (replay, stamp_ms) = (&mut cursor.replay, cursor.stamp_ms);
                    on_bytes(entry.bytes());
                    let changes = replay.take_changes();
                    if within.contains(&stamp_ms) {
                        for change in changes_of(
                            (*group, entry),
                            stamp_ms,
                            changes.unwrap_or_default(),
                            chosen,
                        ) {
                            if change.key.is_some() {
                                all.push(change)
                            } else {
                                flushes.push(change)
                            }
                        }
                    }
                    if all.len() / 2 > count_max {
                        trim(&mut all);
                    }
                })?;
            }
        }
        all.extend(first_parts(flushes));
        trim(&mut all);
        let count = dropped + all.len() as u64;
        Ok((all, count))
    }
}

/// Keeps the first entry of each command.
fn first_parts(mut flushes: Vec<Change>) -> impl Iterator<Item = Change> {
    flushes.sort_by_key(|flush| flush.stamp_ms);
    let (mut requests, mut parts) =
        (BTreeSet::new(), BTreeMap::<_, (u64, BTreeSet<GroupId>)>::new());
    flushes.into_iter().filter(move |flush| match flush.origin {
        Origin::Request(id) => requests.insert((id, flush.what, flush.database)),
        Origin::Part(group) => {
            let (until_ms, groups) = parts.entry((flush.what, flush.database)).or_default();
            let is_first = flush.stamp_ms >= *until_ms || !groups.insert(group);
            if is_first {
                (*until_ms, *groups) = (flush.stamp_ms + SAME_FLUSH_MS, [group].into());
            }
            is_first
        }
        Origin::Other => true,
    })
}

fn changes_of(
    (group, entry): (GroupId, &Entry),
    stamp_ms: u64,
    changes: Changes,
    chosen: Option<KeyFilter<'_>>,
) -> Vec<Change> {
    let batch = entry.proposal.as_ref().and_then(|it| decode::<Batch<Command>>(&it.command).ok());
    let requests = batch.iter().flat_map(|batch| batch.ids().zip(batch.commands()));
    let ops = requests.filter_map(|(id, command)| match command {
        Command::Op(op) => Some((id, op)),
        _ => None,
    });
    let origin = |id: (u64, u64), call: &RedisCall| match &call.slots[..] {
        [] | [(0, LAST_SLOT)] if id.0 > 0 => Origin::Request(id),
        [] | [(0, LAST_SLOT)] => Origin::Other,
        _ => Origin::Part(group),
    };
    let calls = Vec::from_iter(
        ops.flat_map(|(id, op)| op.calls().map(move |call| (origin(id, call), call))),
    );
    // A key that moves, or returns from another group, has an event without a name. No command of this entry has caused it.
    let keys =
        LazyCell::new(|| BTreeSet::from_iter(calls.iter().flat_map(|(_, call)| call.keys())));
    let is_chosen = |KeyEvent { database, key, name }: &KeyEvent| {
        chosen.is_some_and(|chosen| chosen(*database, key))
            && (!name.is_empty() || keys.contains(key))
    };
    let is_loan = |command: &Command| matches!(command, Command::Loan { .. });
    let has_loans = batch.iter().flat_map(Batch::commands).any(is_loan);
    let of_key = |KeyEvent { database, key, name }| Change {
        stamp_ms,
        what: if name.is_empty() { "changed" } else { name },
        database,
        key: Some(key),
        before_ms: stamp_ms.saturating_sub(if has_loans { LOAN_MS } else { 1 }),
        origin: Origin::Other,
    };
    let mut all = Vec::from_iter(changes.events.into_iter().filter(is_chosen).map(of_key));
    let named = calls.iter().filter_map(|&(origin, call)| match call.command()?.name {
        _ if call.is_renumber() => Some(("swapdb", call.database, origin)),
        name => Some((name, call.database, origin)),
    });
    let named = Vec::from_iter(named);
    let mut flushes = Vec::from_iter(named.iter().filter(|(name, ..)| FLUSHES.contains(name)));
    if flushes.is_empty() && changes.has_more {
        // A script has emptied a database, or has changed more keys than the store notes.
        flushes
            .extend(named.iter().find(|(name, ..)| name.starts_with("eval") || *name == "fcall"));
    }
    all.extend(flushes.into_iter().map(|&(what, database, origin)| Change {
        stamp_ms,
        what,
        database,
        key: None,
        before_ms: stamp_ms.saturating_sub(1),
        origin,
    }));
    all
}
