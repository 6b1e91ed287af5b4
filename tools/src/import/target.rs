//! The store that an import writes to, and the marker key that holds its progress.
//!
//! All writes share one `QUORATE.ONCE` session, and a retry uses new serials. So a delayed write
//! from a frozen node or a killed import can never overwrite a newer one. Nor can a write that was overtaken, so the import
//! lets the groups work side by side (`QUORATE.ORDER OFF`).

use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_client::{ErrorCode, Value, encode};
use quorate_kvserver::Database;
use serde::{Deserialize, Serialize};

use super::{
    batch::{BYTES_MAX, Batch, Command, Key, Mode},
    changes::Position,
    error::{Done, Fatal, TargetError},
    info::Info,
    replies::{array, bytes, is_gone, scanned, text},
    report::show,
};
use crate::{
    clock,
    remote::{Client, RequestError},
};

/// This key exists in the first database while an import is unfinished.
pub const MARKER: &[u8] = b"quorate:import";

/// How much of a batch is encoded before it is sent.
const PIECE_BYTES: usize = 128 << 10;
const TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Each run of an import has this many serials.
const SERIALS_PER_RUN: u64 = 1 << 40;

#[derive(Serialize, Deserialize)]
struct Marker {
    session: String,
    run: u16,
    /// The store has all changes up to these positions. Empty until the snapshots are loaded.
    positions: Vec<Position>,
}

pub(super) struct Target {
    /// The store's addresses. The first one is in use.
    nodes: Vec<String>,
    client: Option<Client>,
    /// The connection's last `QUORATE.ORDER`.
    is_ordered: bool,
    patience: Duration,
    marker: Marker,
    writes: u64,
    /// A batch whose replies have not been read, and their number.
    ahead: Option<(Batch, usize)>,
    is_unfinished: bool,
}

impl Target {
    /// Connects, and writes nothing.
    pub(super) fn open(nodes: Vec<String>, patience: Duration) -> Result<Target, Fatal> {
        let marker = Marker {
            session: format!("import-{}-{}", clock::wall_ms(), std::process::id()),
            run: 0,
            positions: vec![],
        };
        let mut target = Target {
            nodes,
            client: None,
            is_ordered: true,
            patience,
            marker,
            writes: 0,
            ahead: None,
            is_unfinished: false,
        };
        target.check_node()?;
        Ok(target)
    }

    /// Fails unless the store is empty or has an import to resume. Returns whether it has one.
    pub(super) fn check_usable(&mut self, resumes: bool) -> Result<bool, Fatal> {
        match self.stored_marker()? {
            Some(marker) if resumes => self.marker = marker,
            Some(_) => return Err(Fatal::HoldsImport),
            None => return self.check_empty().map(|()| false),
        }
        Ok(true)
    }

    /// Like [`Target::check_usable`], and takes over the unfinished import.
    pub(super) fn claim(&mut self, resumes: bool) -> Done {
        if !self.check_usable(resumes)? {
            return Ok(());
        }
        self.marker.run = self.marker.run.saturating_add(1);
        self.save(self.marker.positions.clone())
    }

    pub(super) fn info(&mut self) -> Result<Info, Fatal> {
        Ok(Info::of(&self.run(&Batch::of(Mode::Plain, &[b"INFO"]))?.remove(0)))
    }

    /// The number of nodes, or 0 if the user may not ask.
    pub(super) fn node_count(&mut self) -> u64 {
        let reply = self.client.as_mut().and_then(|client| client.ask_cluster("NODES").ok());
        reply.map_or(0, |nodes| text(&nodes).lines().count() as u64)
    }

    /// The keys of these hash slots in the first database, without the marker.
    pub(super) fn keys_in_slots(&mut self, slots: &[u16]) -> Result<Vec<Key>, Fatal> {
        let mut batch = Batch::of(Mode::Plain, &[b"CLIENT", b"SETINFO", b"LIB-NAME", b"quorate"]);
        for slot in slots {
            let words = ["CLUSTER", "GETKEYSINSLOT", &slot.to_string(), &u32::MAX.to_string()];
            batch.push(
                Mode::Plain,
                Database::FIRST,
                words.map(|word| word.to_owned().into()).into(),
            );
        }
        let replies = self.run(&batch)?;
        let keys = replies.iter().flat_map(array).map(bytes).filter(|key| key != MARKER);
        Ok(keys.map(|key| (Database::FIRST, key)).collect())
    }

    /// Returns the next cursor, and some keys without the marker.
    pub(super) fn scan(
        &mut self,
        database: Database,
        cursor: &Bytes,
    ) -> Result<(Option<Bytes>, Vec<Key>), Fatal> {
        let batch =
            Batch::in_database(Mode::Plain, database, &[b"SCAN", cursor, b"COUNT", b"1000"]);
        let (next, mut keys) = scanned(&self.run(&batch)?.remove(0), database)?;
        keys.retain(|key| (key.0, &key.1[..]) != (Database::FIRST, MARKER));
        Ok((next, keys))
    }

    fn check_node(&mut self) -> Done {
        let info = Batch::of(Mode::Plain, &[b"INFO", b"cluster"]);
        let mut result = self.attempt(&info, false);
        for _ in 1..self.nodes.len() {
            result = result.or_else(|_| self.attempt(&info, false));
        }
        match &result?[..] {
            [Value::Bytes(text)] if String::from_utf8_lossy(text).contains("cluster_enabled:1") => {
                Err(Fatal::Redirects)
            }
            _ => Ok(()),
        }
    }

    fn stored_marker(&mut self) -> Result<Option<Marker>, Fatal> {
        Ok(match self.run(&Batch::of(Mode::Plain, &[b"GET", MARKER]))?.first() {
            Some(Value::Bytes(text)) => serde_json::from_slice(text).ok(),
            _ => None,
        })
    }

    /// Fails if another import has taken over or finished, for example while this process was
    /// suspended.
    pub(super) fn check_owner(&mut self) -> Done {
        let stored = self.stored_marker()?;
        self.is_unfinished = stored.is_some_and(|stored| {
            (&stored.session, stored.run) == (&self.marker.session, self.marker.run)
        });
        match self.is_unfinished {
            true => Ok(()),
            false => Err(Fatal::TakenOver),
        }
    }

    /// Notes that only a new snapshot can bring the store up to date.
    pub(super) fn invalidate(&mut self) -> Done {
        if self.is_unfinished {
            self.check_owner().and_then(|()| self.save(vec![]))
        } else {
            Ok(())
        }
    }

    fn check_empty(&mut self) -> Done {
        match self.counts()?.iter().sum() {
            0 => Ok(()),
            keys => Err(Fatal::NotEmpty(keys)),
        }
    }

    pub(super) fn is_unfinished(&self) -> bool {
        self.is_unfinished
    }

    pub(super) fn positions(&self) -> &[Position] {
        &self.marker.positions
    }

    /// The number of keys in each database, without the marker.
    pub(super) fn counts(&mut self) -> Result<Vec<u64>, Fatal> {
        let mut batch = Batch::default();
        Database::all()
            .for_each(|database| batch.push(Mode::Plain, database, vec!["DBSIZE".into()]));
        let count = |reply| match reply {
            Value::Integer(count) => Ok(count.unsigned_abs()),
            other => Err(Fatal::NotACount(other)),
        };
        let mut counts = self.run(&batch)?.into_iter().map(count).collect::<Result<Vec<_>, _>>()?;
        counts[0] = counts[0].saturating_sub(self.is_unfinished.into());
        Ok(counts)
    }

    /// Prepares for a snapshot. Only the data of an unfinished import is ever deleted.
    pub(super) fn begin(&mut self) -> Done {
        if self.is_unfinished {
            self.invalidate()?;
            self.run(&Batch::of(Mode::Plain, &[b"FUNCTION", b"FLUSH"]))?;
            self.run(&Batch::of(Mode::Write, &[b"FLUSHALL"]))?;
        } else {
            self.check_empty()?;
        }
        self.save(vec![])
    }

    pub(super) fn flush(&mut self, database: Database) -> Done {
        self.run_with_marker(Batch::in_database(Mode::Write, database, &[b"FLUSHDB"]))
    }

    pub(super) fn save(&mut self, positions: Vec<Position>) -> Done {
        (self.marker.positions, self.is_unfinished) = (positions, true);
        self.run_with_marker(Batch::default())
    }

    fn run_with_marker(&mut self, mut batch: Batch) -> Done {
        let text = serde_json::to_vec(&self.marker).expect("the marker is plain data");
        batch.push(Mode::Write, Database::FIRST, vec!["SET".into(), MARKER.into(), text.into()]);
        self.run(&batch).map(drop)
    }

    /// Removes the marker. No later import touches the store.
    pub(super) fn finish(&mut self) -> Done {
        self.run(&Batch::of(Mode::Write, &[b"DEL", MARKER]))?;
        self.is_unfinished = false;
        Ok(())
    }

    /// Sends a batch until all of it succeeds. The batch must be idempotent as a whole.
    pub(super) fn run(&mut self, batch: &Batch) -> Result<Vec<Value>, Fatal> {
        self.wait()?;
        self.retry(batch, None)
    }

    /// Like [`Target::run`] for a batch of writes, but returns while the store works on it. The next call completes it.
    pub(super) fn run_ahead(&mut self, batch: Batch) -> Done {
        if batch.is_oversized() || self.is_ordered {
            return self.run(&batch).map(drop);
        }
        let (mut requests, mut selected, mut count) = (vec![], None, 0);
        for command in batch.commands().iter().filter(|command| command.mode != Mode::Cleanup) {
            count += 1 + usize::from(self.encode(command, &mut selected, &mut requests));
            // Two batches are kept for a retry, so their encoding must not be a third copy.
            if requests.len() >= PIECE_BYTES {
                self.client.take_if(|client| client.send_all(&requests).is_err());
                requests.clear();
            }
        }
        self.client.take_if(|client| client.send_all(&requests).is_err());
        self.settle(Some((batch, count)))
    }

    /// Completes the batch that was sent ahead.
    pub(super) fn wait(&mut self) -> Done {
        self.settle(None)
    }

    /// Waits for the batch that was sent ahead. If any of it failed, repeats it and `next`, which was sent after it.
    fn settle(&mut self, next: Option<(Batch, usize)>) -> Done {
        let Some((batch, count)) = std::mem::replace(&mut self.ahead, next) else { return Ok(()) };
        let replies = self.client.as_mut().and_then(|client| client.receive_all(count).ok());
        if replies.is_some_and(|replies| !replies.iter().any(|one| matches!(one, Value::Error(_))))
        {
            return Ok(());
        }
        let mut both = [batch].into_iter().chain(self.ahead.take().map(|(next, _)| next));
        self.turn();
        self.check_owner()?;
        both.try_for_each(|batch| self.retry(&batch, Some(clock::now())).map(drop))
    }

    fn retry(
        &mut self,
        batch: &Batch,
        mut first_failure: Option<Instant>,
    ) -> Result<Vec<Value>, Fatal> {
        loop {
            let is_retry = first_failure.is_some();
            let why = match self.attempt(batch, is_retry) {
                Err(error) => error,
                Ok(replies) => match passing_error(batch, &replies, is_retry)? {
                    None => return Ok(replies),
                    Some(why) => {
                        self.turn();
                        if replies
                            .iter()
                            .any(|reply| reply.error_code() == Some(ErrorCode::Forgotten))
                        {
                            self.check_owner()?;
                        }
                        why
                    }
                },
            };
            if first_failure.get_or_insert_with(clock::now).elapsed() >= self.patience {
                return Err(Fatal::GaveUp(why, self.patience));
            }
            clock::pause(RETRY_DELAY);
        }
    }

    /// Sends a batch once.
    pub(super) fn attempt(
        &mut self,
        batch: &Batch,
        is_retry: bool,
    ) -> Result<Vec<Value>, TargetError> {
        self.set_order(batch.needs_order()).inspect_err(|_| self.turn())?;
        let (mut replies, mut requests, mut is_select, mut selected) =
            (vec![], vec![], vec![], None);
        let mut commands = batch
            .commands()
            .iter()
            .filter(|command| is_retry || command.mode != Mode::Cleanup)
            .peekable();
        while let Some(command) = commands.next() {
            if self.encode(command, &mut selected, &mut requests) {
                is_select.push(true);
            }
            is_select.push(false);
            if requests.len() >= BYTES_MAX || commands.peek().is_none() {
                let all = self.exchange(&requests, is_select.len()).inspect_err(|_| self.turn())?;
                for (reply, is_select) in all.into_iter().zip(is_select.drain(..)) {
                    match reply {
                        Value::Error(why) if is_select => {
                            return Err(TargetError::Select(why));
                        }
                        _ if is_select => {}
                        reply => replies.push(reply),
                    }
                }
                requests.clear();
            }
        }
        Ok(replies)
    }

    /// Appends a command. Returns whether a `SELECT` precedes it.
    fn encode(
        &mut self,
        command: &Command,
        selected: &mut Option<Database>,
        out: &mut Vec<u8>,
    ) -> bool {
        let selects = selected.replace(command.database) != Some(command.database);
        if selects {
            encode(&[b"SELECT", command.database.number().to_string().as_bytes()], out);
        }
        self.writes += 1;
        let serial = (u64::from(self.marker.run) * SERIALS_PER_RUN + self.writes).to_string();
        let once = [b"QUORATE.ONCE", self.marker.session.as_bytes(), serial.as_bytes()];
        let once = once.into_iter().filter(|_| command.mode != Mode::Plain);
        encode(&once.chain(command.args.iter().map(|arg| &arg[..])).collect::<Vec<_>>(), out);
        selects
    }

    fn set_order(&mut self, is_ordered: bool) -> Result<(), RequestError> {
        if std::mem::replace(&mut self.is_ordered, is_ordered) == is_ordered {
            return Ok(());
        }
        let mut request = vec![];
        encode(&[b"QUORATE.ORDER", if is_ordered { b"ON" } else { b"OFF" }], &mut request);
        // A node that refuses this is only slower.
        self.exchange(&request, 1).map(drop)
    }

    fn exchange(&mut self, requests: &[u8], count: usize) -> Result<Vec<Value>, RequestError> {
        let client =
            self.client.take().map_or_else(|| Client::connect(&self.nodes[0], TIMEOUT), Ok)?;
        self.client.insert(client).ask_all(requests, count)
    }

    fn turn(&mut self) {
        (self.client, self.is_ordered) = (None, true);
        self.nodes.rotate_left(1);
    }
}

/// Returns the first error if it is transient. Fails on a permanent error.
fn passing_error(
    batch: &Batch,
    replies: &[Value],
    is_retry: bool,
) -> Result<Option<TargetError>, Fatal> {
    let commands =
        batch.commands().iter().filter(|command| is_retry || command.mode != Mode::Cleanup);
    for (command, reply) in commands.zip(replies) {
        let Value::Error(error) = reply else { continue };
        if command.mode == Mode::Plain && is_gone(error) {
            continue;
        }
        let subject = command.args.get(1).map(|key| format!(" {}", show(key))).unwrap_or_default();
        let command = format!("{}{subject}", command.args[0].escape_ascii());
        let why = TargetError::Reply { command, error: error.clone() };
        return match ErrorCode::of(error) {
            // VERSION means that the key changed while it was written in parts, or that two masters
            // of a cluster both had it.
            ErrorCode::TryAgain
            | ErrorCode::ClusterDown
            | ErrorCode::Loading
            | ErrorCode::Busy
            | ErrorCode::Indeterminate
            | ErrorCode::FeatureLevel
            | ErrorCode::Forgotten
            | ErrorCode::Version => Ok(Some(why)),
            _ => Err(why.into()),
        };
    }
    Ok(None)
}
