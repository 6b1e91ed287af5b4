//! What the source tells about its keys and commands. Hosted services leave out parts of INFO, and what they leave out is
//! unknown, never zero.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_client::{Value, encode};
use quorate_kvserver::{Database, commands};

use super::Source;
use crate::import::{
    error::{Fatal, Stop},
    info::Info,
};

/// The search for databases ends here.
const DATABASES_MAX: u64 = 1024;

/// Two counts for each database with keys: all keys, and those that are known to expire.
type Counts<D> = BTreeMap<D, (u64, u64)>;

impl Source {
    /// Reads a section of INFO. It is empty if the master refuses it.
    fn section(&mut self, master: usize, name: &str) -> Result<Info, Stop> {
        match self.info(master, name) {
            Err(Stop::Fatal(Fatal::Reply { .. })) => Ok(Info::default()),
            info => info,
        }
    }

    /// The keys that the masters have evicted since they started, if all of them tell.
    pub(in crate::import) fn evicted_keys(&mut self) -> Result<Option<u64>, Stop> {
        let masters = self.masters();
        masters.map(|master| Ok(self.section(master, "stats")?.number("evicted_keys").ok())).sum()
    }

    pub(in crate::import) fn key_count(&mut self) -> Result<u64, Stop> {
        Ok(self.counts()?.values().map(|(keys, _)| keys).sum())
    }

    /// Counts the keys of the databases that Quorate has too.
    pub(in crate::import) fn counts(&mut self) -> Result<Counts<Database>, Stop> {
        let all = self.counts_by_number()?.into_iter();
        Ok(all.filter_map(|(number, counts)| Some((Database::numbered(number)?, counts))).collect())
    }

    /// Counts the keys of all databases.
    pub(in crate::import) fn counts_by_number(&mut self) -> Result<Counts<u64>, Stop> {
        let mut all = Counts::new();
        for master in self.masters() {
            let mut counts = listed(&self.section(master, "keyspace")?);
            // A server that hides its databases looks like an empty one.
            if counts.is_empty() {
                counts = self.ask_sizes(master).map_err(|stop| match stop {
                    Stop::Fatal(why) => Fatal::Uncounted(Box::new(why)).into(),
                    stop => stop,
                })?;
            }
            for (number, (keys, expiring)) in counts {
                let total = all.entry(number).or_default();
                *total = (total.0 + keys, total.1 + expiring);
            }
        }
        Ok(all)
    }

    /// The databases in which DBSIZE finds keys, as far as the masters allow that. INFO may list only some of them.
    pub(super) fn selectable_with_keys(&mut self) -> Result<Vec<Database>, Stop> {
        let mut found = vec![];
        for master in self.masters() {
            match self.ask_sizes(master) {
                Err(Stop::Fatal(Fatal::Reply { .. })) => {}
                sizes => found.extend(sizes?.into_keys().filter_map(Database::numbered)),
            }
        }
        Ok(found)
    }

    /// Sends DBSIZE in each database.
    fn ask_sizes(&mut self, master: usize) -> Result<Counts<u64>, Stop> {
        let (databases, mut requests) = (self.database_count()?, vec![]);
        for number in 0..databases {
            encode(&[b"SELECT", number.to_string().as_bytes()], &mut requests);
            encode(&[b"DBSIZE"], &mut requests);
        }
        let replies = self.exchange(master, &requests, 2 * databases as usize)?;
        let count = |(number, replies): (u64, &[Value; 2])| match replies[1] {
            Value::Integer(0) => None,
            Value::Integer(keys @ 1..) => Some(Ok((number, (keys.unsigned_abs(), 0)))),
            _ => Some(Err(Fatal::KeyReply.into())),
        };
        (0..).zip(replies.as_chunks().0).filter_map(count).collect()
    }

    fn database_count(&mut self) -> Result<u64, Stop> {
        if let Some(count) = self.databases {
            return Ok(count);
        }
        // A server that accepts any number ignores it, and has one database.
        let is_single = self.ask(0, &[b"SELECT", i32::MAX.to_string().as_bytes()]).is_ok();
        let mut count = 1;
        while !is_single && count < DATABASES_MAX {
            match self.ask(0, &[b"SELECT", count.to_string().as_bytes()]) {
                Ok(_) => count += 1,
                // A database that the user may not select can still have keys.
                Err(Stop::Fatal(Fatal::Reply { error, .. })) if !error.starts_with("NOPERM") => {
                    break;
                }
                Err(stop) => return Err(stop),
            }
        }
        Ok(*self.databases.insert(count))
    }

    fn calls_at(&mut self, master: usize) -> Result<BTreeMap<String, u64>, Stop> {
        let info = self.section(master, "commandstats")?;
        let calls = info.fields().filter_map(|(name, numbers)| {
            Some((name.strip_prefix("cmdstat_")?.to_lowercase(), part(numbers, "calls")?))
        });
        Ok(calls.filter(|(_, calls)| *calls > 0).collect())
    }

    /// How often programs have called each command, as far as the masters tell.
    pub(in crate::import) fn calls(&mut self) -> Result<BTreeMap<String, u64>, Stop> {
        let mut all = BTreeMap::new();
        for master in self.masters() {
            for (name, calls) in self.calls_at(master)? {
                *all.entry(name).or_default() += calls;
            }
        }
        Ok(all)
    }

    /// Like [`Source::calls`], for the commands that write. Those of scripts count too.
    pub(in crate::import) fn write_counts(&mut self) -> Result<BTreeMap<String, u64>, Stop> {
        let writes = |name: &String| {
            let words: Vec<Bytes> = name.split('|').map(|word| word.to_owned().into()).collect();
            let command = commands::find(&words[0]).map(|command| command.part(&words));
            command.is_some_and(|command| command.flags.split(' ').any(|flag| flag == "write"))
        };
        Ok(self.calls()?.into_iter().filter(|(name, _)| writes(name)).collect())
    }

    /// Whether the statistics of each master show a command at once. Only then do they prove that nobody writes.
    pub(in crate::import) fn has_live_statistics(&mut self) -> Result<bool, Stop> {
        for master in self.masters() {
            let before = self.calls_at(master)?;
            self.ask(master, &[b"SCAN", b"0", b"COUNT", b"1"])?;
            if self.calls_at(master)?.get("scan") <= before.get("scan") {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// The databases with keys that INFO lists.
fn listed(keyspace: &Info) -> Counts<u64> {
    let counts = keyspace.fields().filter_map(|(name, numbers)| {
        let keys = part(numbers, "keys").filter(|keys| *keys > 0)?;
        // The last two count the hashes with field deadlines, in Redis and in Valkey.
        let expiring = ["expires", "subexpiry", "keys_with_volatile_items"].into_iter();
        let expiring = expiring.filter_map(|name| part(numbers, name)).sum();
        Some((name.strip_prefix("db")?.parse().ok()?, (keys, expiring)))
    });
    counts.collect()
}

/// Reads a number from a value such as `keys=5,expires=0`.
fn part(numbers: &str, name: &str) -> Option<u64> {
    numbers.split(',').find_map(|part| part.strip_prefix(name)?.strip_prefix('=')?.parse().ok())
}
