//! `quorate restore`: loads a backup, or a moment of an archive, into a new cluster.
//! [`mend`] restores chosen keys into one that is in use.
//!
//! The whole file is verified first. Function libraries are loaded before the keys. A pair is
//! stored if its key is absent, and ignored if the same pair exists. Retries are therefore safe.
//!
//! The lost store may have issued versions after the backup. So all versions in the new store start
//! above a floor: the time of the restore in microseconds. Versions rise by one per write, so they
//! never overtake that clock.

mod choice;
mod link;
mod mend;
mod settings;

use std::collections::{BTreeMap, VecDeque};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args as ClapArgs;
use quorate_client::{ErrorCode, Value, encode};
use quorate_kvserver::{Database, HASH_SLOT_COUNT, HashSlot, Pair};
use serde_json::json;

use self::{
    choice::Choice,
    link::{InDoubt, Job, Link},
};
use crate::archive::{
    source::{Access, When, is_archive, replay},
    time,
};
use crate::backup::{described, groups_of};
use crate::exit::{Done, Failure, Kind, print};
use crate::node_url;
use crate::output::{bytes as shown, thousands};
use crate::progress::Progress;
use crate::records::Backup;
use crate::remote::{Client, RequestError};
use crate::{clock, pipe, verify};

/// The maximum pairs and bytes per batch. The last pair may exceed the byte limit.
const PAIRS: usize = 512;
const BYTES: usize = 1 << 20;
/// The batches that stay in flight while the next one is read.
const AHEAD: usize = 3;
/// The reply timeout for a batch. The node's own deadline expires first.
const LIMIT: Duration = Duration::from_secs(15);
/// The delay before a retry.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The maximum number of conflicting keys listed in the error.
const NAMED: usize = 5;
/// A version floor is a multiple of this, and all restored versions are below the next multiple.
/// `--continue` can thus recover the floor even after keys were deleted.
const FLOOR_STEP: u64 = 10_000;

/// `quorate restore`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    /// The backup (- is standard input), or an archive: a directory, or s3://BUCKET/PREFIX
    file: PathBuf,
    /// Client address of any node of the cluster
    #[arg(long, value_name = "HOST:PORT")]
    #[arg(default_value = node_url::default_address(), value_parser = node_url::address)]
    node: String,
    /// Resume an interrupted restore; existing keys are kept and must match the backup
    #[arg(long = "continue")]
    go_on: bool,
    /// Give up after this many milliseconds without progress
    #[arg(long, value_name = "N", default_value_t = 60_000)]
    wait_ms: u64,
    /// Leave out the users, so that the cluster keeps its passwords
    #[arg(long)]
    without_users: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    choice: choice::Args,
    #[command(flatten)]
    when: When,
    #[command(flatten)]
    access: Access,
}

/// Opens the backup, or replays the archive.
fn open(source: (&Path, &Access, &When), node: &str, json: bool) -> Result<Backup, Failure> {
    let (path, _, when) = source;
    if !is_archive(path) && !path.is_dir() {
        return match when.at.is_some() || when.timeline.is_some() || when.salvage {
            true => Err(Failure::usage(format!(
                "{} is no archive, so it has no moments to choose from",
                path.display()
            ))),
            false => pipe::open_seekable(path)
                .map(Backup::File)
                .map_err(|error| Failure::of_file(path, error)),
        };
    }
    // A wrong address must not cost a replay.
    Client::connect(node, LIMIT).map_err(Failure::unreachable)?;
    let moment = replay(source, json)?;
    if !json {
        let _ = writeln!(std::io::stderr(), "the moment is {}", time::show(moment.at_ms()));
    }
    Ok(Backup::Moment(Box::new(moment)))
}

/// Runs `quorate restore`.
pub(crate) fn run(args: Args) -> Done {
    let Args { file, node, go_on, wait_ms, without_users, json, choice, when, access } = args;
    let begun = clock::now();
    if go_on && when.at.is_some_and(|at| at.is_relative) {
        return Err(Failure::usage(
            "--continue needs the exact moment of the first attempt in --at",
        ));
    }
    let input = open((&file, &access, &when), &node, json)?;
    let patience = Duration::from_millis(wait_ms);
    if let Some(choice) = Choice::of(choice) {
        return mend::run((&input, &file), &choice, Link::open(node, patience)?, json);
    }
    let checked = match &input {
        Backup::File(input) => {
            Some(verify::backup(input, &file, &mut Progress::new("checked", 0, json))?.1)
        }
        // The replay has checked each of its files.
        Backup::Moment(_) => None,
    };
    let (mut decoder, heading) = input.decode(&file)?;
    let keys = checked.map_or(heading.groups.iter().map(|it| it.keys).sum(), |end| end.keys);
    let (taken_ms, has_calendar) = (heading.taken_ms, decoder.has_calendar());

    let mut sender = Sender {
        node: node.clone(),
        client: None,
        patience,
        taken_ms,
        has_calendar,
        floor: None,
        restored: 0,
        expired: 0,
        expiring_hashes: BTreeMap::new(),
        ahead_ms: 0,
        ahead: VecDeque::new(),
    };
    let there = sender.count()?;
    if there > 0 && !go_on {
        let text = format!(
            "the cluster of {node} holds {} keys already, and nothing was stored: a backup is restored into a \
             new cluster, or with --continue into one in which its restore was interrupted. To mend a store that is \
             in use, choose keys with --key, --pattern or --db",
            thousands(there)
        );
        return Err(Failure::refused(text));
    }
    sender.read_clock()?;
    sender.restore_databases(decoder.settings())?;
    sender.floor = Some(sender.set_floor(there > 0)?);
    for library in &heading.libraries {
        sender.load(library)?;
    }
    let mut progress = Progress::new("restored", keys, json);
    let mut batch = Batch::default();
    let mut conflicts = Conflicts::default();
    loop {
        let block = decoder.next_block().map_err(|error| {
            // The file passed verification a moment ago.
            let text = format!("{} has changed meanwhile: {error}", file.display());
            Failure::new(if sender.restored > 0 { Kind::Unknown } else { Kind::Refused }, text)
        })?;
        let is_last = block.is_none();
        for pair in block.into_iter().flat_map(|block| block.pairs) {
            batch.bytes += pair.key.len() + pair.value.len();
            batch.pairs.push(pair);
            if batch.pairs.len() >= PAIRS || batch.bytes >= BYTES {
                sender.send_ahead(std::mem::take(&mut batch), AHEAD, &mut conflicts)?;
                progress.at(sender.restored + sender.expired);
            }
        }
        if is_last {
            break;
        }
    }
    sender.send_ahead(batch, 0, &mut conflicts)?;
    drop(progress);
    sender.count_expired_hashes()?;
    sender.restore_indexes(&decoder.settings().users)?;
    // A memory limit could evict keys, and a password could end the restore, so they come last.
    sender.restore_settings(decoder.settings())?;
    let users =
        if without_users { vec![] } else { sender.restore_users(&decoder.settings().users)? };
    let (restored, took) = (sender.restored, begun.elapsed());
    if conflicts.count > 0 {
        let text = format!(
            "{} keys differ from the backup and were left as they are ({}); the other {} are \
             restored. Check whether another client writes to this cluster",
            thousands(conflicts.count),
            conflicts.named.join(", "),
            thousands(restored)
        );
        return Err(Failure::refused(text));
    }

    let mut answer = described(&heading, &decoder.read());
    answer["file"] = json!(file.display().to_string());
    (answer["restored"], answer["expired"]) = (json!(restored), json!(sender.expired));
    answer["users"] = users.iter().map(|name| shown(name)).collect();
    answer["seconds"] = json!(took.as_secs_f64());
    let (file, keys, groups) = (file.display(), thousands(restored), groups_of(&heading));
    let mut text =
        format!("{file}: {keys} keys of {groups} restored in {:.1} s", took.as_secs_f64());
    if sender.expired > 0 {
        text += &format!("; {} more have expired since the backup", thousands(sender.expired));
    }
    if !users.is_empty() {
        let names = Vec::from_iter(users.iter().map(|name| shown(name).to_string())).join(", ");
        text += &format!(". These users have their former passwords and rights: {names}");
    }

    print(json, &answer, &text)
}

/// Pairs that are sent together.
#[derive(Default)]
struct Batch {
    pairs: Vec<Pair>,
    bytes: usize,
}

/// Keys whose stored value differs from the backup.
#[derive(Default)]
struct Conflicts {
    count: u64,
    named: Vec<String>,
}

/// Sends batches and retries failed pairs.
struct Sender {
    node: String,
    client: Option<Client>,
    patience: Duration,
    /// When the backup started.
    taken_ms: u64,
    /// Whether the backup may contain wall-clock deadlines.
    has_calendar: bool,
    /// All versions start above this. `None` if the store is too old for that.
    floor: Option<u64>,
    restored: u64,
    /// Keys whose time to live has ended. The store leaves them out.
    expired: u64,
    /// An EXISTS for each restored hash whose fields have deadlines.
    expiring_hashes: BTreeMap<Database, Vec<Job>>,
    /// How far the store's clock is ahead of this machine's.
    ahead_ms: i64,
    /// The batches whose replies have not been read, oldest first.
    ahead: VecDeque<Batch>,
}

/// The outcome of restoring one pair.
enum PairResult {
    Stored,
    /// A transient failure or an unknown outcome. A retry is safe.
    Again(String),
    Conflict,
    Never(String),
}

/// Returns a key of each hash slot.
fn key_of_each_slot() -> Vec<String> {
    let (mut keys, mut missing) = (vec![String::new(); HASH_SLOT_COUNT.into()], HASH_SLOT_COUNT);
    for key in (0_u32..).map(|number| number.to_string()) {
        let slot = usize::from(HashSlot::of(key.as_bytes()).number());
        missing -= u16::from(std::mem::replace(&mut keys[slot], key).is_empty());
        if missing == 0 {
            break;
        }
    }
    keys
}

/// The version at which a key is restored. The mapping preserves the order of versions, because a
/// deleted version makes VRESTORE raise the lower versions in its hash slot.
fn restored_version(saved: u64, floor: Option<u64>) -> u64 {
    floor.map_or(saved, |floor| saved.max(floor + (saved % FLOOR_STEP).max(1)))
}

fn ends_key(pair: &Pair) -> bool {
    pair.extras.part.is_none_or(|part| part.is_last)
}

fn classify(answer: &Value) -> PairResult {
    match answer {
        Value::Integer(_) => PairResult::Stored,
        Value::Error(text) => {
            match ErrorCode::of(text) {
                ErrorCode::Version => PairResult::Conflict,
                ErrorCode::TryAgain
                | ErrorCode::ClusterDown
                | ErrorCode::Loading
                | ErrorCode::Busy
                | ErrorCode::Indeterminate => PairResult::Again(text.clone()),
                // A new cluster reaches the feature level shortly after it is ready.
                ErrorCode::FeatureLevel => PairResult::Again(text.clone()),
                _ => PairResult::Never(text.clone()),
            }
        }
        other => PairResult::Never(format!("the node replied {other:?}; is it a node of Quorate?")),
    }
}

impl Sender {
    fn client(&mut self) -> Result<&mut Client, RequestError> {
        let client = self.client.take().map_or_else(|| Client::connect(&self.node, LIMIT), Ok)?;
        Ok(self.client.insert(client))
    }

    fn read_clock(&mut self) -> Done {
        if let Value::Array(time) = self.ask(&[b"TIME"])?
            && let [Value::Bytes(seconds), Value::Bytes(micros)] = &time[..]
            && let [Ok(seconds), Ok(micros)] =
                [seconds, micros].map(|it| String::from_utf8_lossy(it).parse::<i64>())
        {
            self.ahead_ms = seconds * 1000 + micros / 1000 - clock::wall_ms() as i64;
        }
        Ok(())
    }

    /// The Unix time at which a key ends.
    fn end_ms(&self, pair: &Pair) -> Option<u64> {
        pair.extras.deadline.map(|at| at.shifted(self.taken_ms as i64).ms())
    }

    /// Counts a pair that the store has accepted.
    fn on_stored(&mut self, pair: &Pair) {
        let now_ms = || clock::wall_ms().saturating_add_signed(self.ahead_ms);
        let has_ended = self.end_ms(pair).is_some_and(|end_ms| end_ms <= now_ms());
        *(if has_ended { &mut self.expired } else { &mut self.restored }) +=
            u64::from(ends_key(pair));
        let part = pair.extras.part.filter(|part| part.is_last && !has_ended);
        if part.is_some_and(|part| part.has_deadlines(&pair.value)) {
            let jobs = self.expiring_hashes.entry(pair.extras.database).or_default();
            jobs.push(vec![vec!["EXISTS".into(), pair.key.clone()]]);
        }
    }

    /// A hash ends with its last field, which only the store sees.
    fn count_expired_hashes(&mut self) -> Done {
        for (database, jobs) in std::mem::take(&mut self.expiring_hashes) {
            let mut link = Link::open(self.node.clone(), self.patience)?;
            for jobs in jobs.chunks(PAIRS) {
                let replies = link.run(database, jobs, InDoubt::Repeat)?;
                let gone = replies.iter().filter(|it| **it == Value::Integer(0)).count() as u64;
                (self.restored, self.expired) = (self.restored - gone, self.expired + gone);
            }
        }
        Ok(())
    }

    /// How many keys there are, in all groups.
    fn count(&mut self) -> Result<u64, Failure> {
        match self.ask(&[b"DBSIZE"])? {
            Value::Integer(count) => Ok(count.unsigned_abs()),
            Value::Error(text) => Err(Failure::refused(text)),
            answer => Err(Failure::refused(format!("{answer:?} is not a key count"))),
        }
    }

    /// Makes all versions start above those of the lost store, and returns the floor. A restore that `resumes` keeps the
    /// floor of its first attempt.
    fn set_floor(&mut self, resumes: bool) -> Result<u64, Failure> {
        let (keys, taken_us) = (key_of_each_slot(), self.taken_ms.saturating_mul(1000));
        let former = resumes.then(|| self.raise_floor(&keys, 1)).transpose()?;
        let floor = match former.filter(|former| *former >= taken_us.max(FLOOR_STEP)) {
            Some(former) => former - former % FLOOR_STEP,
            None => taken_us
                .max(clock::wall_ms() * 1000)
                .div_ceil(FLOOR_STEP)
                .saturating_mul(FLOOR_STEP),
        };
        self.raise_floor(&keys, floor).map(|_| floor)
    }

    /// Raises the floor of each shard. Returns the lowest previous floor.
    fn raise_floor(&mut self, keys: &[String], floor: u64) -> Result<u64, Failure> {
        let (mut slot, mut lowest, floor) = (0, u64::MAX, floor.to_string());
        while let Some(key) = keys.get(slot) {
            let answer =
                self.ask(&[b"VRESTORE", key.as_bytes(), b"", floor.as_bytes(), b"FLOOR"])?;
            let both = match answer {
                Value::Array(both) => both,
                Value::Error(text) => return Err(Failure::refused(text)),
                answer => vec![answer],
            };
            let [Value::Integer(last), Value::Integer(before)] = both[..] else {
                return Err(Failure::refused(format!("{both:?} is not a floor")));
            };
            slot = slot.max(last.unsigned_abs() as usize) + 1;
            lowest = lowest.min(before.unsigned_abs());
        }
        Ok(lowest)
    }

    /// Loads a function library, unless one with the same name exists.
    fn load(&mut self, text: &[u8]) -> Done {
        match self.ask(&[b"FUNCTION", b"LOAD", text])? {
            Value::Error(text) if ErrorCode::of(&text) != ErrorCode::AlreadyExists => {
                Err(Failure::refused(text))
            }
            _ => Ok(()),
        }
    }

    /// Sends a command, retrying transient failures. A permanent error is returned as the reply.
    fn ask(&mut self, command: &[&[u8]]) -> Result<Value, Failure> {
        let begun = clock::now();
        loop {
            let answer = self.client().and_then(|client| client.ask(command));
            let (why, kind) = match answer {
                Ok(answer @ Value::Error(_)) => match classify(&answer) {
                    PairResult::Again(text) => (text, Kind::Refused),
                    PairResult::Never(_) => return Ok(answer),
                    PairResult::Stored | PairResult::Conflict => {
                        (format!("{answer:?}"), Kind::Refused)
                    }
                },
                Ok(answer) => return Ok(answer),
                Err(trouble) => {
                    self.client = None;
                    (trouble.to_string(), Kind::Unreachable)
                }
            };
            if begun.elapsed() >= self.patience || kind == Kind::Unreachable {
                return Err(Failure::new(kind, why));
            }
            clock::pause(RETRY_DELAY);
        }
    }

    /// Sends a batch, and waits until at most `ahead` are in flight. After any failure, repeats all of them one by one.
    fn send_ahead(&mut self, batch: Batch, ahead: usize, conflicts: &mut Conflicts) -> Done {
        let mut requests = Vec::new();
        batch.pairs.iter().for_each(|pair| self.encode_pair(pair, &mut requests));
        let mut is_well = self.client().and_then(|client| client.send_all(&requests)).is_ok();
        self.ahead.push_back(batch);
        while is_well && self.ahead.len() > ahead {
            let count = self.ahead[0].pairs.len();
            let answers = self.client().and_then(|client| client.receive_all(count));
            is_well =
                answers.is_ok_and(|all| all.iter().all(|one| matches!(one, Value::Integer(_))));
            if is_well && let Some(stored) = self.ahead.pop_front() {
                stored.pairs.iter().for_each(|pair| self.on_stored(pair));
            }
        }
        if is_well {
            return Ok(());
        }
        self.client = None;
        std::mem::take(&mut self.ahead)
            .into_iter()
            .try_for_each(|batch| self.send(batch, conflicts))
    }

    /// Sends a batch until every pair is stored or known to conflict.
    fn send(&mut self, batch: Batch, conflicts: &mut Conflicts) -> Done {
        let mut pairs = batch.pairs;
        let mut moved = clock::now();
        while !pairs.is_empty() {
            let mut requests = Vec::new();
            for pair in &pairs {
                self.encode_pair(pair, &mut requests);
            }
            let (count, mut elsewhere) = (pairs.len(), None);
            let answers = self.client().and_then(|client| client.ask_all(&requests, count));
            let why = match answers {
                Err(trouble) => {
                    self.client = None;
                    trouble.to_string()
                }
                Ok(answers) => {
                    let mut open = vec![];
                    let mut why = String::new();
                    for (pair, answer) in pairs.into_iter().zip(answers) {
                        if let Some(ErrorCode::Moved(Some(node))) = answer.error_code() {
                            why = format!("its keys are at {node}");
                            elsewhere = Some(node.to_string());
                            open.push(pair);
                            continue;
                        }
                        match classify(&answer) {
                            PairResult::Stored => self.on_stored(&pair),
                            PairResult::Conflict => {
                                conflicts.count += 1;
                                if conflicts.named.len() < NAMED {
                                    conflicts.named.push(shown(&pair.key).to_string());
                                }
                            }
                            PairResult::Again(text) => {
                                why = text;
                                open.push(pair);
                            }
                            PairResult::Never(text) => return Err(self.stopped(&text)),
                        }
                    }
                    pairs = open;
                    if pairs.len() < count {
                        moved = clock::now();
                    }
                    why
                }
            };
            if pairs.is_empty() {
                break;
            }
            if moved.elapsed() >= self.patience {
                return Err(self.stopped(&why));
            }
            if let Some(node) = elsewhere {
                self.client = Client::connect(&node, LIMIT).ok();
                if pairs.len() < count {
                    continue;
                }
            }
            clock::pause(RETRY_DELAY);
        }
        Ok(())
    }

    /// Appends the VRESTORE command for a pair.
    fn encode_pair(&self, pair: &Pair, out: &mut Vec<u8>) {
        let version = restored_version(pair.version.0, self.floor).to_string();
        let deadline = pair.extras.deadline;
        let end = self.end_ms(pair).map(|ms| ms.to_string());
        let mut command: Vec<&[u8]> = vec![b"VRESTORE", &pair.key, &pair.value, version.as_bytes()];
        if self.has_calendar {
            // A field may have a deadline, so this goes with every pair.
            let is_calendar = deadline.is_some_and(|at| at.is_calendar());
            command.extend([&b"CALENDAR"[..], if is_calendar { b"1" } else { b"0" }]);
        }
        command.extend(end.iter().flat_map(|end| [&b"PXAT"[..], end.as_bytes()]));
        let database = pair.extras.database;
        let number = (database != Database::FIRST).then(|| database.number().to_string());
        command.extend(number.iter().flat_map(|number| [&b"DB"[..], number.as_bytes()]));
        let part = pair.extras.part.map(|part| {
            [part.form.into(), part.from, part.is_last.into()].map(|number: u64| number.to_string())
        });
        let part = part.iter().flatten().map(String::as_bytes);
        command.extend(pair.extras.part.map(|_| &b"PART"[..]).into_iter().chain(part));
        // A part of a collection needs the backup time for its field deadlines.
        let taken = pair.extras.part.map(|_| self.taken_ms.to_string());
        command.extend(taken.iter().flat_map(|taken| [&b"SINCE"[..], taken.as_bytes()]));
        encode(&command, out);
    }

    fn stopped(&self, why: &str) -> Failure {
        let text = format!(
            "the restore is incomplete: {} keys are stored for certain, some more may be: {why}. When the cluster is \
             healthy, run the same command with --continue",
            thousands(self.restored)
        );
        Failure::new(Kind::Unknown, text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_retries_only_transient_errors() {
        let error = |text: &str| Value::Error(text.into());
        assert!(matches!(classify(&Value::Integer(3)), PairResult::Stored));
        assert!(matches!(classify(&error("VERSION stored version is 2")), PairResult::Conflict));
        let early = "ERR the command needs feature level 1, which is reached once all nodes run it";
        assert!(matches!(classify(&error(early)), PairResult::Again(_)));
        for text in ["TRYAGAIN busy", "CLUSTERDOWN none", "LOADING", "INDETERMINATE who knows"] {
            assert!(matches!(classify(&error(text)), PairResult::Again(_)), "{text}");
        }
        for text in ["ERR unknown command", "MOVED 7 127.0.0.1:1", ""] {
            assert!(matches!(classify(&error(text)), PairResult::Never(_)), "{text}");
        }
        assert!(matches!(classify(&Value::Null), PairResult::Never(_)));
    }
}
