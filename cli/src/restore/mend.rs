//! Restores chosen keys into a store that is in use.
//!
//! Each key appears in one step, at a new version. A collection is built under a name of its own, and then renamed. A key that
//! equals the backup is not written, so running the command again completes it.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    path::Path,
};

use bytes::Bytes;
use quorate_client::Value;
use quorate_kvserver::{Database, HashSlot, KeyRecord, Pair};
use quorate_rdb::{Item, decode_dump};
use quorate_tools::records::{storing, storing_part};
use serde_json::{Value as Json, json};

use super::{
    BYTES, NAMED, PAIRS,
    choice::Choice,
    link::{InDoubt, Job, Link},
    settings::warn_of_index,
};
use crate::{
    clock,
    exit::{Done, Failure, Kind, print},
    output::{bytes as shown, say, thousands},
    progress::Progress,
    records::{Backup, Found, Part, each_record},
};

/// A larger key of the store counts as different, because reading it would hold up other clients.
const COMPARED_BYTES_MAX: i64 = 8 << 20;
/// Deadlines that differ by less are equal. A backup's own time is not exact.
const DEADLINE_TOLERANCE_MS: u64 = 1000;

/// What happens to a key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fate {
    Created,
    Overwritten,
    /// It differs from the backup, and stays.
    Kept,
    Equal,
    /// Its time to live has ended since the backup.
    Expired,
}

impl Fate {
    const ALL: [Fate; 5] =
        [Fate::Created, Fate::Overwritten, Fate::Kept, Fate::Equal, Fate::Expired];

    fn name(self) -> &'static str {
        match self {
            Fate::Created => "created",
            Fate::Overwritten => "overwritten",
            Fate::Kept => "kept",
            Fate::Equal => "equal",
            Fate::Expired => "expired",
        }
    }
}

struct Mender<'a> {
    choice: &'a Choice,
    link: Link,
    json: bool,
    counts: BTreeMap<Fate, u64>,
    /// The first keys that were kept.
    kept: Vec<String>,
    /// What a dry run reports as JSON.
    changes: Vec<Json>,
    /// The fate of each group's large collection.
    large: BTreeMap<u32, Fate>,
}

/// Restores the chosen keys of a backup, and reports the result.
pub(super) fn run(
    (backup, path): (&Backup, &Path),
    choice: &Choice,
    link: Link,
    json: bool,
) -> Done {
    let begun = clock::now();
    let total = count((backup, path), choice, json)?;
    let mut mender = Mender {
        choice,
        link,
        json,
        counts: BTreeMap::new(),
        kept: vec![],
        changes: vec![],
        large: BTreeMap::new(),
    };
    let mut batches: BTreeMap<Database, (Vec<KeyRecord>, usize)> = BTreeMap::new();
    let progress = Progress::new(if choice.is_dry { "compared" } else { "restored" }, total, json);
    let takes = |database, key: &[u8]| choice.takes(database, key);
    each_record((backup, path), (takes, |_, _: &[u8]| false), progress, |found| {
        let record = match found {
            Found::Key(record) => record,
            Found::Part(part) => return mender.mend_part(&part),
        };
        let database = choice.into.unwrap_or(record.database);
        let (records, bytes) = batches.entry(database).or_default();
        *bytes += record.key.len() + record.object.bytes();
        records.push(record);
        if records.len() < PAIRS && *bytes < BYTES {
            return Ok(());
        }
        mender.mend(database, batches.remove(&database).unwrap_or_default().0)
    })
    .and_then(|_| batches.into_iter().try_for_each(|(at, (records, _))| mender.mend(at, records)))
    .map_err(|failure| mender.stopped(failure))?;
    if choice.takes_indexes() && !choice.is_dry {
        let saved = backup.decode(path)?.0;
        let mut jobs = Vec::from_iter(saved.settings().users.index_commands().map(|it| vec![it]));
        // An alias that is in use keeps its index.
        for name in jobs.iter_mut().map(|job| &mut job[0][0]).filter(|it| *it != "FT.CREATE") {
            *name = "FT.ALIASADD".into();
        }
        let replies = mender.link.run(Database::FIRST, &jobs, InDoubt::Repeat)?;
        jobs.iter().zip(replies).for_each(|(job, reply)| warn_of_index(&job[0], reply));
    }
    mender.report(path, begun.elapsed().as_secs_f64())
}

/// Checks the whole backup. Returns the number of chosen keys, and fails if one is missing.
fn count((backup, path): (&Backup, &Path), choice: &Choice, json: bool) -> Result<u64, Failure> {
    let (mut missing, progress) = (choice.keys.clone(), Progress::new("checked", 0, json));
    let takes = |database, key: &[u8]| choice.takes(database, key);
    let (_, total) =
        each_record((backup, path), (takes, |_, _: &[u8]| false), progress, |found| {
            let (Found::Key(KeyRecord { key, .. })
            | Found::Part(Part { pair: Pair { key, .. }, .. })) = found;
            missing.remove(&key[..]);
            Ok(())
        })?;
    let lack = match missing.first() {
        Some(key) => format!("no key {}", shown(key)),
        None if total == 0 => "none of the chosen keys".into(),
        None => return Ok(total),
    };
    Err(Failure::refused(format!("{} has {lack}, so nothing was changed", path.display())))
}

impl Mender<'_> {
    fn mend(&mut self, database: Database, records: Vec<KeyRecord>) -> Done {
        let mut writes = vec![];
        for (record, fate) in records.iter().zip(self.compare(database, &records)?) {
            match fate {
                Fate::Created | Fate::Overwritten if !self.choice.is_dry => {
                    writes.push((record, fate))
                }
                _ => self.note(database, record, fate)?,
            }
        }
        let collections = writes.iter().filter(|(record, _)| record.object.as_string().is_none());
        let drafts: Vec<&KeyRecord> = collections.map(|(record, _)| *record).collect();
        let build = |record: &&KeyRecord| -> Job {
            let name = draft_name(&record.key);
            [vec!["DEL".into(), name.clone()]].into_iter().chain(storing(&name, record)).collect()
        };
        // A late copy of these commands could cut a finished draft short, so they are not repeated in doubt.
        let result = self
            .send(database, drafts.iter().map(build), InDoubt::Stop)
            .and_then(|_| self.install(database, &writes));
        self.remove_drafts(database, &drafts, result)
    }

    /// Sends a part of a large collection to its draft, and installs that after the last one.
    fn mend_part(&mut self, part: &Part<'_>) -> Done {
        let Part { group, head, pair, is_first, is_last, taken_ms } = part;
        let (database, name) = (self.choice.into.unwrap_or(head.database), draft_name(&head.key));
        if *is_first {
            let fate = match self.compare(database, std::slice::from_ref(head))?[0] {
                // Only the first part was compared.
                Fate::Equal => self.fate_if_different(),
                fate => fate,
            };
            self.large.insert(*group, fate);
        }
        let fate = self.large[group];
        if self.choice.is_dry || fate > Fate::Overwritten {
            return if *is_last { self.note(database, head, fate) } else { Ok(()) };
        }
        let mut commands = if *is_first { job("UNLINK", &name) } else { vec![] };
        commands.extend(pair.extras.part.map(|part| {
            storing_part(&name, (part, pair.value.clone()), head.deadline_ms, Some(*taken_ms))
        }));
        match self.send(database, [commands].into_iter(), InDoubt::Stop) {
            Ok(_) if !is_last => Ok(()),
            result => {
                let result = result.and_then(|_| self.install(database, &[(head, fate)]));
                self.remove_drafts(database, &[head], result)
            }
        }
    }

    /// A draft remains if its key has appeared meanwhile, or after an error.
    fn remove_drafts(&mut self, database: Database, drafts: &[&KeyRecord], result: Done) -> Done {
        let removals = drafts.iter().map(|record| job("UNLINK", &draft_name(&record.key)));
        match result {
            Err(failure) if failure.kind != Kind::Refused => Err(failure),
            result => result.and(self.ask(database, removals).map(drop)),
        }
    }

    fn fate_if_different(&self) -> Fate {
        if self.choice.overwrites { Fate::Overwritten } else { Fate::Kept }
    }

    /// Runs jobs that may be repeated.
    fn ask(
        &mut self,
        database: Database,
        jobs: impl Iterator<Item = Job>,
    ) -> Result<Vec<Value>, Failure> {
        self.send(database, jobs, InDoubt::Repeat)
    }

    /// Runs jobs. An error reply is a failure.
    fn send(
        &mut self,
        database: Database,
        jobs: impl Iterator<Item = Job>,
        in_doubt: InDoubt,
    ) -> Result<Vec<Value>, Failure> {
        let checked = |reply| match reply {
            Value::Error(text) => Err(Failure::refused(text)),
            reply => Ok(reply),
        };
        let replies = self.link.run(database, &jobs.collect::<Vec<_>>(), in_doubt)?;
        replies.into_iter().map(checked).collect()
    }

    fn compare(&mut self, database: Database, records: &[KeyRecord]) -> Result<Vec<Fate>, Failure> {
        let usage =
            |record: &KeyRecord| vec![vec!["MEMORY".into(), "USAGE".into(), record.key.clone()]];
        let different = self.fate_if_different();
        let (mut fates, mut page, mut bytes) = (vec![], vec![], 0);
        let (sizes, now_ms) = (self.ask(database, records.iter().map(usage))?, clock::wall_ms());
        for (at, (record, size)) in records.iter().zip(sizes).enumerate() {
            fates.push(match size {
                _ if record.deadline_ms.is_some_and(|ms| ms <= now_ms) => Fate::Expired,
                _ if record.object.has_expired(now_ms) => Fate::Expired,
                Value::Integer(size @ ..=COMPARED_BYTES_MAX) => {
                    bytes += size;
                    page.push(at);
                    different
                }
                Value::Integer(_) => different,
                _ => Fate::Created,
            });
            if bytes >= COMPARED_BYTES_MAX || at + 1 == records.len() {
                let reads = page.iter().flat_map(|at| {
                    ["DUMP", "PEXPIRETIME"].map(|name| job(name, &records[*at].key))
                });
                let replies = self.ask(database, reads)?;
                for (at, replies) in page.drain(..).zip(replies.chunks(2)) {
                    if is_equal(&records[at], replies) {
                        fates[at] = Fate::Equal;
                    }
                }
                bytes = 0;
            }
        }
        Ok(fates)
    }

    /// Gives each key its value in one command.
    fn install(&mut self, database: Database, writes: &[(&KeyRecord, Fate)]) -> Done {
        let overwrites = self.choice.overwrites;
        let install = |(record, _): &(&KeyRecord, Fate)| -> Job {
            if record.object.as_string().is_none() {
                let name = if overwrites { "RENAME" } else { "RENAMENX" };
                return vec![vec![name.into(), draft_name(&record.key), record.key.clone()]];
            }
            let condition = (!overwrites).then(|| Bytes::from("NX"));
            storing(&record.key, record)
                .map(|set| set.into_iter().chain(condition.clone()).collect())
                .collect()
        };
        let jobs: Vec<Job> = writes.iter().map(install).collect();
        // Whatever stops the jobs, some of them may have taken effect.
        let replies = self
            .link
            .run(database, &jobs, InDoubt::Stop)
            .map_err(|failure| Failure::new(Kind::Unknown, failure.text))?;
        let mut result = Ok(());
        for ((record, fate), reply) in writes.iter().zip(replies) {
            let expires = record.deadline_ms.or(record.object.first_field_deadline()).is_some();
            match reply {
                Value::Null | Value::Integer(0) => self.note(database, record, Fate::Kept)?,
                Value::Error(text) if expires && text == "ERR no such key" => {
                    self.note(database, record, Fate::Expired)?
                }
                Value::Error(text) => {
                    result =
                        result.and(Err(Failure::refused(format!("{}: {text}", shown(&record.key)))))
                }
                _ => self.note(database, record, *fate)?,
            }
        }
        result
    }

    fn note(&mut self, database: Database, record: &KeyRecord, fate: Fate) -> Done {
        *self.counts.entry(fate).or_default() += 1;
        let (database, key) = (database.number(), shown(&record.key));
        if fate == Fate::Kept && self.kept.len() < NAMED {
            self.kept.push(key.to_string());
        }
        match (self.choice.is_dry && fate <= Fate::Kept, self.json) {
            (false, _) => {}
            (true, true) => self
                .changes
                .push(json!({ "database": database, "key": key, "change": fate.name() })),
            (true, false) => {
                say(&format!("{:11} {database:2} {key}", fate.name())).map_err(Failure::refused)?
            }
        }
        Ok(())
    }

    fn count(&self, fate: Fate) -> u64 {
        self.counts.get(&fate).copied().unwrap_or(0)
    }

    fn summary(&self) -> String {
        let parts = self
            .counts
            .iter()
            .map(|(fate, count)| format!("{} {}", thousands(*count), fate.name()));
        parts.collect::<Vec<_>>().join(", ")
    }

    fn stopped(&self, failure: Failure) -> Failure {
        let written = self.count(Fate::Created) + self.count(Fate::Overwritten);
        if self.choice.is_dry || written == 0 && failure.kind != Kind::Unknown {
            return failure;
        }
        let text = format!(
            "the restore is incomplete: {} keys are stored for certain, some more may be: {}. Run the same command again",
            thousands(written),
            failure.text
        );
        Failure::new(Kind::Unknown, text)
    }

    fn report(self, path: &Path, seconds: f64) -> Done {
        let (file, is_dry) = (path.display().to_string(), self.choice.is_dry);
        if self.count(Fate::Kept) > 0 && !is_dry {
            let text = format!(
                "keys of {file}: {}. Those that were kept differ from the backup ({}). Replace them with --overwrite, \
                 or restore them beside the present ones with --into-db",
                self.summary(),
                self.kept.join(", ")
            );
            return Err(Failure::refused(text));
        }
        let mut answer = json!({ "file": file, "dry_run": is_dry, "seconds": seconds });
        Fate::ALL.into_iter().for_each(|fate| answer[fate.name()] = json!(self.count(fate)));
        let mut text = format!("keys of {file}: {}", self.summary());
        if is_dry {
            answer["changes"] = Json::Array(self.changes);
            text += ". This was a dry run, so nothing was changed";
        } else {
            text += &format!(", in {seconds:.1} s");
        }
        print(self.json, &answer, &text)
    }
}

fn job(name: &'static str, key: &Bytes) -> Job {
    vec![vec![name.into(), key.clone()]]
}

/// Whether the replies to `DUMP` and `PEXPIRETIME` describe this record.
fn is_equal(record: &KeyRecord, replies: &[Value]) -> bool {
    let [Value::Bytes(payload), Value::Integer(deadline_ms)] = replies else { return false };
    let Ok(Some(Item::Key(stored))) = decode_dump(0, record.key.clone(), payload, None) else {
        return false;
    };
    let deadlines =
        [u64::try_from(*deadline_ms).ok(), record.deadline_ms].map(|ms| ms.unwrap_or(u64::MAX));
    deadlines[0].abs_diff(deadlines[1]) <= DEADLINE_TOLERANCE_MS
        && stored.object.is_like(&record.object, clock::wall_ms(), DEADLINE_TOLERANCE_MS)
}

/// The name under which a collection is built. Its tag keeps it in the key's hash slot, so that renaming copies nothing.
fn draft_name(key: &[u8]) -> Bytes {
    const TAG_BYTES_MAX: usize = 1024;
    let (tag, mut hasher) = (HashSlot::name(key), DefaultHasher::new());
    key.hash(&mut hasher);
    let end = format!("}}:{:x}", hasher.finish());
    [b"quorate:restoring:{", &tag[..tag.len().min(TAG_BYTES_MAX)], end.as_bytes()].concat().into()
}
