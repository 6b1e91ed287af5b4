//! Finds when keys changed, and when databases were emptied.

use std::{cell::LazyCell, collections::BTreeSet, ops::RangeInclusive};

use quorate_kvserver::commands::config::SWAP;
use quorate_kvserver::{Changes, Command, Database, Key, KeyEvent, Op};
use quorate_protocol::decode;
use quorate_rsm::core::Batch;

use crate::{Archive, ArchiveError, Entry, replay::ANY_INDEX};

/// The commands that change whole databases.
const FLUSHES: [&str; 3] = ["flushall", "flushdb", "swapdb"];
/// Several groups may log one such command within this time.
const SAME_FLUSH_MS: u64 = 100;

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
            all.dedup_by(|later, first| {
                let is_same = (later.what, later.database) == (first.what, first.database);
                is_same
                    && (&later.key, &first.key) == (&None, &None)
                    && later.stamp_ms - first.stamp_ms < SAME_FLUSH_MS
            });
            dropped += all.drain(..all.len().saturating_sub(count_max)).count() as u64;
        };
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
                    let changes =
                        replay.take_changes().and_then(|it| it.downcast::<Changes>().ok());
                    if within.contains(&stamp_ms) {
                        all.extend(changes_of(
                            entry,
                            stamp_ms,
                            *changes.unwrap_or_default(),
                            chosen,
                        ));
                    }
                    if all.len() / 2 > count_max {
                        trim(&mut all);
                    }
                })?;
            }
        }
        trim(&mut all);
        let count = dropped + all.len() as u64;
        Ok((all, count))
    }
}

fn changes_of(
    entry: &Entry,
    stamp_ms: u64,
    changes: Changes,
    chosen: Option<KeyFilter<'_>>,
) -> Vec<Change> {
    let batch = entry.proposal.as_ref().and_then(|it| decode::<Batch<Command>>(&it.command).ok());
    let ops = batch.iter().flat_map(Batch::commands).filter_map(|command| match command {
        Command::Op(op) => Some(op),
        _ => None,
    });
    let calls = Vec::from_iter(ops.flat_map(Op::calls));
    // A key that moves, or returns from another group, has an event without a name. No command of this entry has caused it.
    let keys = LazyCell::new(|| BTreeSet::from_iter(calls.iter().flat_map(|call| call.keys())));
    let is_chosen = |KeyEvent { database, key, name }: &KeyEvent| {
        chosen.is_some_and(|chosen| chosen(*database, key))
            && (!name.is_empty() || keys.contains(key))
    };
    let of_key = |KeyEvent { database, key, name }| Change {
        stamp_ms,
        what: if name.is_empty() { "changed" } else { name },
        database,
        key: Some(key),
    };
    let mut all = Vec::from_iter(changes.events.into_iter().filter(is_chosen).map(of_key));
    let named = calls.iter().filter_map(|call| match call.command()?.name {
        "config|set" if call.args.get(2).is_some_and(|word| word == SWAP) => {
            Some((SWAP, call.database))
        }
        name => Some((name, call.database)),
    });
    let named = Vec::from_iter(named);
    let mut flushes = Vec::from_iter(named.iter().filter(|(name, _)| FLUSHES.contains(name)));
    if flushes.is_empty() && changes.has_more {
        // A script has emptied a database, or has changed more keys than the store notes.
        flushes.extend(named.iter().find(|(name, _)| name.starts_with("eval") || *name == "fcall"));
    }
    all.extend(flushes.into_iter().map(|&(what, database)| Change {
        stamp_ms,
        what,
        database,
        key: None,
    }));
    all
}
