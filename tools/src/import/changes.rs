//! Turns the commands of replication streams into work for the store. This module does no IO.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use bytes::Bytes;
use quorate_kvserver::{Database, KeyRecord, Kind, canonical_i64, commands};
use quorate_rdb::aof;
use serde::{Deserialize, Serialize};

use super::batch::Key;

/// The minimum value size at which replaying a command is cheaper than copying the key.
const LARGE_BYTES: usize = 4096;
/// Values above these sizes are compared only by length. The first limit is for values that keep
/// changing, and the second for all others.
const COMPARED_BYTES_MAX: [usize; 2] = [64 << 10, 16 << 20];
/// Commands whose effect depends only on their arguments and on the value of their single key.
const REPLAYED: &str = "append setrange setbit hset hmset hsetnx hdel hincrby lpush rpush lpushx rpushx lpop rpop \
    lset ltrim lrem linsert sadd srem zadd zincrby zrem zpopmin zpopmax zremrangebyrank \
    zremrangebyscore geoadd xadd xdel xtrim xack xclaim xgroup pexpireat \
    hsetex hgetdel hpexpireat hpersist xackdel xcfgset xdelex xidmprecord xnack";

/// A place in one master's replication stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) id: String,
    pub(super) offset: u64,
    /// The selected database.
    pub(super) database: u64,
    /// The id of the master's process. The same process may change `id` without losing data.
    #[serde(default)]
    pub(super) run_id: String,
}

/// A command to execute once in the store.
pub(super) struct Replay {
    pub(super) key: Key,
    pub(super) args: Vec<Bytes>,
    /// The Unix time at which the store expires the key or a field. Replaying after that would be
    /// wrong.
    pub(super) valid_until_ms: u64,
}

/// Pending work for the store. It is done in the order of the fields.
#[derive(Default)]
pub(super) struct Work {
    pub(super) flushes: BTreeSet<Database>,
    pub(super) functions: bool,
    pub(super) indexes: bool,
    /// The commands that change aliases of indexes.
    pub(super) aliases: Vec<Vec<Bytes>>,
    pub(super) replays: Vec<Replay>,
    pub(super) copies: BTreeSet<Key>,
}

/// A command that the caller must handle.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Exception {
    /// Only the source can tell the command's keys.
    UnknownKeys(Database),
    /// The command writes to a database that Quorate lacks.
    Database(u64),
    /// A master has dropped its keys of these hash slots.
    SlotsFlushed(Vec<RangeInclusive<u16>>),
    /// The command cannot be repeated, or changes keys that the import cannot list.
    NeedsSnapshot,
}

struct Large {
    kind: Kind,
    /// An upper bound of the size.
    bytes: usize,
    /// The master and offset of the last copy. Without it, the next change needs a copy.
    base: Option<(usize, u64)>,
    has_replays: bool,
    key_deadline_ms: u64,
    field_deadline_ms: u64,
}

#[derive(Default)]
pub(super) struct Changes {
    positions: Vec<Position>,
    large: BTreeMap<Key, Large>,
    work: Work,
    /// Keys that have changed since they were compared.
    unverified: BTreeSet<Key>,
}

impl Changes {
    pub(super) fn new(positions: Vec<Position>) -> Changes {
        Changes { positions, ..Changes::default() }
    }

    pub(super) fn positions(&self) -> &[Position] {
        &self.positions
    }

    pub(super) fn on_snapshot(&mut self, master: usize, position: Position) {
        self.positions[master] = position;
    }

    pub(super) fn on_command(
        &mut self,
        master: usize,
        args: &[Bytes],
        offset: u64,
    ) -> Result<(), Exception> {
        let (name, is_cluster) = (args[0].to_ascii_lowercase(), self.positions.len() > 1);
        let position = &mut self.positions[master];
        position.offset = offset;
        if let Some(ranges) = aof::flushed_slots(args) {
            return Err(Exception::SlotsFlushed(ranges));
        }
        if let Some(parts) = aof::split_idempotent(args) {
            return parts.iter().try_for_each(|args| self.on_command(master, args, offset));
        }
        match &name[..] {
            // Its subcommands only tell replicas how far a migration of hash slots is.
            b"cluster" => {}
            b"ping" | b"replconf" | b"multi" | b"exec" | b"publish" | b"spublish" | b"script" => {}
            b"select" => position.database = number(args.get(1)).ok_or(Exception::NeedsSnapshot)?,
            b"function" => self.work.functions = true,
            [b'f', b't', b'.', ..] => {
                let command = aof::plain_index_command(args.to_vec());
                self.work.aliases.extend(
                    command[0].to_ascii_lowercase().starts_with(b"ft.alias").then_some(command),
                );
                self.work.indexes = true;
            }
            b"swapdb" => return Err(Exception::NeedsSnapshot),
            b"flushall" | b"flushdb" if is_cluster => return Err(Exception::NeedsSnapshot),
            b"flushall" => Database::all().for_each(|database| self.flush(database)),
            b"flushdb" => Database::numbered(position.database)
                .into_iter()
                .for_each(|database| self.flush(database)),
            _ => return self.on_write(master, &name, args),
        }
        Ok(())
    }

    fn on_write(&mut self, master: usize, name: &[u8], args: &[Bytes]) -> Result<(), Exception> {
        let database = |number| Database::numbered(number).ok_or(Exception::Database(number));
        let elsewhere = match (name, args) {
            (b"move", [_, key, to]) => number(Some(to)).map(|to| (to, key)),
            (b"copy", [_, _, key, options @ ..]) => {
                options.iter().rev().find_map(|to| number(Some(to))).map(|to| (to, key))
            }
            _ => None,
        };
        let result = elsewhere
            .map_or(Ok(()), |(to, key)| database(to).map(|to| self.copy((to, key.clone()))));
        let database = database(self.positions[master].database)?;
        match (name, args) {
            (b"rpoplpush", [_, from, to]) if from != to => {
                self.on_move(master, database, "rpop", from, to)
            }
            (b"lmove", [_, from, to, side, _]) if from != to => {
                let pop = if side.eq_ignore_ascii_case(b"left") { "lpop" } else { "rpop" };
                self.on_move(master, database, pop, from, to);
            }
            _ => {
                let command = commands::find(name).ok_or(Exception::UnknownKeys(database))?;
                let is_replayed = REPLAYED.split(' ').any(|other| other.as_bytes() == name);
                for key in command
                    .part(args)
                    .keys
                    .uses_in(args)
                    .iter()
                    .filter(|key| !key.uses.starts_with("RO") || name == b"xreadgroup")
                {
                    self.change(
                        master,
                        (database, Bytes::copy_from_slice(key.key)),
                        is_replayed.then_some(args),
                    );
                }
            }
        }
        result
    }

    /// Replays the pop on the source list, and copies the destination list. In a job queue, the
    /// source is long and the destination is short.
    fn on_move(
        &mut self,
        master: usize,
        database: Database,
        pop: &'static str,
        from: &Bytes,
        to: &Bytes,
    ) {
        self.change(master, (database, from.clone()), Some(&[pop.into(), from.clone()]));
        self.change(master, (database, to.clone()), None);
    }

    fn change(&mut self, master: usize, key: Key, replay: Option<&[Bytes]>) {
        self.unverified.insert(key.clone());
        let Some(large) = self.large.get_mut(&key) else { return self.copy(key) };
        match (large.base.filter(|(owner, _)| *owner == master), replay) {
            // The last copy already has this change.
            (Some((_, offset)), _) if self.positions[master].offset <= offset => {}
            (Some(_), Some(args)) => {
                large.field_deadline_ms = large.field_deadline_ms.min(field_deadline_of(args));
                let valid_until_ms = large.key_deadline_ms.min(large.field_deadline_ms);
                if args[0].eq_ignore_ascii_case(b"pexpireat") {
                    large.key_deadline_ms = number(args.get(2)).unwrap_or(0);
                }
                large.bytes += args.iter().map(Bytes::len).sum::<usize>();
                large.has_replays = true;
                self.work.replays.push(Replay { key, args: args.to_vec(), valid_until_ms });
            }
            _ => self.copy(key),
        }
    }

    /// Schedules a copy of a key.
    pub(super) fn copy(&mut self, key: Key) {
        if let Some(large) = self.large.get_mut(&key) {
            large.base = None;
        }
        self.unverified.insert(key.clone());
        self.work.copies.insert(key);
    }

    fn flush(&mut self, database: Database) {
        self.large.retain(|key, _| key.0 != database);
        self.work.replays.retain(|replay| replay.key.0 != database);
        self.work.flushes.insert(database);
    }

    /// Records the value that is copied for a key, with the master and offset that it comes from.
    pub(super) fn on_copy(
        &mut self,
        key: &Key,
        record: Option<&KeyRecord>,
        base: Option<(usize, u64)>,
    ) {
        match record
            .filter(|record| record.object.bytes() >= LARGE_BYTES && !record.object.is_json())
        {
            None => self.large.remove(key),
            Some(KeyRecord { object, deadline_ms, .. }) => self.large.insert(
                key.clone(),
                Large {
                    kind: object.kind(),
                    bytes: object.bytes(),
                    base,
                    has_replays: false,
                    key_deadline_ms: deadline_ms.unwrap_or(u64::MAX),
                    field_deadline_ms: object.first_field_deadline().unwrap_or(u64::MAX),
                },
            ),
        };
    }

    pub(super) fn is_large(&self, key: &Key) -> bool {
        self.large.contains_key(key)
    }

    /// Returns the value's type if it is so large that only its length is compared. Returns `None`
    /// if a field has a deadline, because expiry changes the length.
    pub(super) fn too_large_to_compare(&self, key: &Key) -> Option<Kind> {
        self.large
            .get(key)
            .filter(|large| large.field_deadline_ms == u64::MAX)
            .filter(|large| large.bytes > COMPARED_BYTES_MAX[usize::from(!large.has_replays)])
            .map(|large| large.kind)
    }

    pub(super) fn large_streams(&self) -> impl Iterator<Item = &Key> {
        self.large.iter().filter(|(_, large)| large.kind == Kind::Stream).map(|(key, _)| key)
    }

    pub(super) fn pending(&self) -> usize {
        self.work.replays.len() + self.work.copies.len()
    }

    pub(super) fn take_work(&mut self) -> Work {
        std::mem::take(&mut self.work)
    }

    pub(super) fn unverified(&self) -> &BTreeSet<Key> {
        &self.unverified
    }

    pub(super) fn take_unverified(&mut self) -> BTreeSet<Key> {
        std::mem::take(&mut self.unverified)
    }
}

/// The deadline that a command gives to hash fields, if any. Servers replicate it as a Unix time in milliseconds.
fn field_deadline_of(args: &[Bytes]) -> u64 {
    let is = |arg: &Bytes, word: &str| arg.eq_ignore_ascii_case(word.as_bytes());
    let times =
        args.windows(2).skip(2).filter(|pair| is(&args[0], "hsetex") && is(&pair[0], "pxat"));
    let times =
        times.map(|pair| &pair[1]).chain(args.get(2).filter(|_| is(&args[0], "hpexpireat")));
    times.filter_map(|time| number(Some(time))).min().unwrap_or(u64::MAX)
}

fn number(arg: Option<&Bytes>) -> Option<u64> {
    canonical_i64(arg?)?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use quorate_kvserver::OfflineStore;

    use super::*;

    /// The work for commands at the offsets 1, 2 and so on, after `big` was copied at offset 2.
    fn work(commands: &[&'static str]) -> (Vec<(String, u64)>, Vec<String>) {
        let mut store = OfflineStore::new(0);
        store.execute(
            Database::FIRST,
            vec!["rpush".into(), "big".into(), vec![7; LARGE_BYTES].into()],
        );
        let record = KeyRecord { deadline_ms: Some(50), ..store.records().next().unwrap() };
        let mut changes = Changes::new(vec![Position::default()]);
        changes.on_copy(&(Database::FIRST, "big".into()), Some(&record), Some((0, 2)));
        for (offset, command) in (1..).zip(commands) {
            changes
                .on_command(0, &command.split(' ').map(Bytes::from).collect::<Vec<_>>(), offset)
                .unwrap();
        }
        let Work { replays, copies, .. } = changes.take_work();
        let replays = replays.iter().map(|replay| {
            (replay.args.join(&b' ').escape_ascii().to_string(), replay.valid_until_ms)
        });
        (
            replays.collect(),
            copies
                .iter()
                .map(|(database, key)| format!("{}/{}", database.number(), key.escape_ascii()))
                .collect(),
        )
    }

    #[test]
    fn import_replays_only_commands_after_the_copy_and_keeps_their_deadlines() {
        let (replays, copies) =
            work(&["DEL big", "RPUSH big a", "PEXPIREAT big 90", "LMOVE big small LEFT RIGHT"]);
        assert_eq!(replays, [("PEXPIREAT big 90".into(), 50), ("lpop big".into(), 90)]);
        assert_eq!(copies, ["0/small"]);
    }

    #[test]
    fn import_copies_a_replaced_value_instead_of_replaying_commands() {
        for replace in ["DEL big", "FLUSHDB", "SORT other STORE big"] {
            assert_eq!(
                work(&["PING", "PING", replace, "RPUSH big a"]),
                (vec![], vec!["0/big".into()])
            );
        }
    }

    #[test]
    fn import_copies_written_keys_into_their_own_databases() {
        let commands = [
            "SELECT 1",
            "MOVE a 2",
            "COPY b c DB 3",
            "SUNIONSTORE d e",
            "RENAME f g",
            "XGROUP DESTROY h i",
        ];
        assert_eq!(work(&commands).1, ["1/a", "1/c", "1/d", "1/f", "1/g", "1/h", "2/a", "3/c"]);
    }
}
