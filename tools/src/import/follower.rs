//! Keeps the store equal to the source, for as long as the connections last.

use std::{
    collections::BTreeSet,
    fs::File,
    sync::{
        Arc,
        mpsc::{Receiver, sync_channel},
    },
};

use bytes::Bytes;
use quorate_client::Value;
use quorate_kvserver::Database;
use quorate_rdb::{Item, Unsupported};
use serde_json::json;

use super::{
    batch::{BYTES_MAX, Batch, Key, Mode},
    changes::{Changes, Exception, Position, Replay, Work},
    compare::{SKEW_MS, differences, length_query},
    error::{Done, Fatal, Interruption, Stop},
    info::Info,
    load::{Loader, read},
    login::Login,
    loss::{self, Evictions},
    replication::{self, Event},
    replies::{array, bytes},
    report::{Report, show},
    source::{Query, Source},
    target::Target,
    users,
};
use crate::{clock, output::thousands};

/// The bound on queued commands, on pending work, and on keys that await a comparison.
const QUEUE_MAX: usize = 4096;
/// The number of keys that are read together.
const PAGE: usize = 1000;

pub(super) struct Follower<'a> {
    source: Source,
    target: &'a mut Target,
    report: &'a mut Report,
    changes: Changes,
    evictions: Evictions,
    events: Receiver<(usize, Event)>,
    /// The keys that `--skip` leaves out.
    omitted: BTreeSet<Key>,
    /// The replication threads end when this is dropped.
    _owner: Arc<()>,
}

impl<'a> Follower<'a> {
    /// Resumes at the store's positions if the source can. Loads new snapshots otherwise.
    pub(super) fn start(
        login: &Login,
        mut source: Source,
        target: &'a mut Target,
        report: &'a mut Report,
    ) -> Result<Self, Stop> {
        let resumes = source.can_resume(target.positions())?;
        let positions = if resumes {
            target.positions().to_vec()
        } else {
            let masters = source.describe("default")?;
            loss::check_history(&masters, target.positions(), &source, report)?;
            loss::check_room(&masters)?;
            vec![Position::default(); source.masters().len()]
        };
        let evictions = Evictions::new(&mut source)?;
        let ((send, events), owner) = (sync_channel(QUEUE_MAX), Arc::new(()));
        for (master, address) in source.addresses().iter().enumerate() {
            let position = resumes.then(|| positions[master].clone());
            let mut link = login.connect(address)?;
            if source.is_redis_7() {
                replication::leave_at_shutdown(
                    &mut link,
                    login.connect(address)?,
                    Arc::downgrade(&owner),
                )?;
            }
            replication::spawn(link, master, position, send.clone(), Arc::downgrade(&owner));
        }
        drop(send);
        let (event, text) = if resumes {
            ("resumed", "Resuming the replication from")
        } else {
            ("snapshot", "Waiting for a snapshot from")
        };
        report.event(
            event,
            &format!("{text} {}", source.addresses().join(", ")),
            json!({ "masters": source.addresses() }),
        );
        let mut follower = Follower {
            source,
            target,
            report,
            changes: Changes::new(positions),
            evictions,
            events,
            omitted: BTreeSet::new(),
            _owner: owner,
        };
        if !resumes {
            follower.load()?;
        }
        follower.catch_up().map(|()| follower)
    }

    pub(super) fn source(&mut self) -> &mut Source {
        &mut self.source
    }

    pub(super) fn report(&mut self) -> &mut Report {
        self.report
    }

    pub(super) fn evicted_keys(&self) -> u64 {
        self.evictions.total()
    }

    fn download(&mut self) -> Result<(Vec<File>, Vec<Position>), Stop> {
        let (mut files, mut positions, mut total) = (vec![], self.changes.positions().to_vec(), 0);
        while files.len() < positions.len() {
            match self.receive()? {
                (_, Event::Download(bytes)) => {
                    total += bytes;
                    self.report.status(
                        "downloading",
                        &format!("Received {} bytes", thousands(total)),
                        json!({ "bytes": total }),
                    );
                }
                (master, Event::Snapshot(file, mut position)) => {
                    // This connection was opened before the replication link, so both reach the
                    // same process.
                    let server = Info::of(&self.source.ask(master, &[b"INFO", b"server"])?);
                    position.run_id = server.get("run_id").into();
                    files.push(file);
                    positions[master] = position.clone();
                    self.changes.on_snapshot(master, position);
                }
                event => self.on_event(event)?,
            }
        }
        self.report.event(
            "downloaded",
            &format!("Received the snapshot, {} bytes", thousands(total)),
            json!({ "bytes": total }),
        );
        Ok((files, positions))
    }

    fn load(&mut self) -> Result<(), Stop> {
        let (files, positions) = self.download()?;
        let (mut keys, mut progress) = (0, self.report.progress("checked", 0));
        let mut stream = Ok(());
        self.each_item(&files, &mut stream, |follower, item| {
            match item {
                Item::Key(_) => keys += 1,
                Item::Unsupported(why, key) => follower.report.omit(why, key),
                Item::Library(_) => {}
            }
            progress.at(keys);
            Ok(())
        })?;
        drop(progress);
        self.report.check_omissions()?;
        let present: u64 = self.target.counts()?.iter().sum();
        if keys < present / 2 {
            return Err(Fatal::Shrunk { keys, present }.into());
        }
        let mut loader = Loader::begin(self.target, self.report.progress("loaded", keys))?;
        self.each_item(&files, &mut stream, |follower, item| {
            if let Item::Key(record) = &item {
                follower.changes.on_copy(
                    &(record.database, record.key.clone()),
                    Some(record),
                    None,
                );
            }
            loader.push(&item, follower.target)
        })?;
        let keys = loader.finish(self.target)?;
        self.target.save(positions)?;
        self.report.event(
            "loaded",
            &format!("Loaded {} keys", thousands(keys)),
            json!({ "keys": keys }),
        );
        stream
    }

    /// Reads the snapshots, and drains the replication streams meanwhile. A stream failure is
    /// stored in `stream` and does not stop the reading, because streams can be resumed later.
    fn each_item(
        &mut self,
        files: &[File],
        stream: &mut Result<(), Stop>,
        mut visit: impl FnMut(&mut Self, Item) -> Done,
    ) -> Result<(), Stop> {
        for file in files {
            for item in read(file).map_err(Fatal::SnapshotUnreadable)? {
                visit(self, item.map_err(Fatal::SnapshotUnreadable)?)?;
                while stream.is_ok()
                    && let Ok(event) = self.events.try_recv()
                {
                    *stream = self.on_event(event);
                }
            }
        }
        Ok(())
    }

    fn receive(&self) -> Result<(usize, Event), Stop> {
        self.events.recv().map_err(|_| Interruption::ReplicationEnded.into())
    }

    fn on_event(&mut self, (master, event): (usize, Event)) -> Result<(), Stop> {
        let (args, offset) = match event {
            Event::Command(args, offset) => (args, offset),
            Event::End(stop) => return Err(stop),
            Event::Download(_) | Event::Snapshot(..) => return Ok(()),
        };
        self.source.servers().on_command(&args);
        match self.changes.on_command(master, &args, offset) {
            Ok(()) => {}
            Err(Exception::Database(number)) => {
                self.report.omit(Unsupported::Database(number), args.get(1).cloned())
            }
            Err(Exception::UnknownKeys(database)) => {
                let question: Vec<&[u8]> = [&b"COMMAND"[..], b"GETKEYS"]
                    .into_iter()
                    .chain(args.iter().map(|arg| &arg[..]))
                    .collect();
                match self.source.ask(master, &question) {
                    Ok(keys) => array(&keys)
                        .iter()
                        .for_each(|key| self.changes.copy((database, bytes(key)))),
                    Err(Stop::Fatal(_)) => self
                        .report
                        .omit(Unsupported::Command(args[0].escape_ascii().to_string()), None),
                    Err(stop) => return Err(stop),
                }
            }
            Err(Exception::NeedsSnapshot) => {
                self.target.invalidate()?;
                return Err(Interruption::NeedsSnapshot(args[0].clone()).into());
            }
        }
        Ok(())
    }

    /// Copies to the store every write that the source acknowledged before this call.
    pub(super) fn catch_up(&mut self) -> Result<(), Stop> {
        let goals = self.source.offsets()?;
        self.evictions.check(&mut self.source, self.report)?;
        while self
            .changes
            .positions()
            .iter()
            .zip(&goals)
            .any(|(position, goal)| position.offset < *goal)
        {
            self.on_event(self.receive()?)?;
            if self.changes.pending() >= QUEUE_MAX {
                self.write()?;
            }
        }
        self.write()
    }

    fn write(&mut self) -> Result<(), Stop> {
        if self.changes.pending() == 0 && self.target.positions() == self.changes.positions() {
            return Ok(());
        }
        self.target.check_owner()?;
        let Work { flushes, functions, replays, mut copies } = self.changes.take_work();
        flushes.into_iter().try_for_each(|database| self.target.flush(database))?;
        if functions {
            let payload = bytes(&self.source.ask(0, &[b"FUNCTION", b"DUMP"])?);
            self.target
                .run(&Batch::of(Mode::Plain, &[b"FUNCTION", b"RESTORE", &payload, b"FLUSH"]))?;
        }
        copies.extend(self.replay(replays));
        self.copy(copies)?;
        self.report.check_omissions()?;
        Ok(self.target.save(self.changes.positions().to_vec())?)
    }

    /// Sends commands once. Returns the keys whose result is in doubt.
    fn replay(&mut self, replays: Vec<Replay>) -> Vec<Key> {
        let mut batch = Batch::default();
        replays
            .iter()
            .for_each(|replay| batch.push(Mode::Write, replay.key.0, replay.args.clone()));
        let mut replies = self.target.attempt(&batch, false).unwrap_or_default().into_iter();
        let horizon_ms = clock::wall_ms() + SKEW_MS;
        let is_doubtful = |replay: &Replay| {
            matches!(replies.next(), None | Some(Value::Error(_)))
                || replay.valid_until_ms < horizon_ms
        };
        replays.into_iter().filter(is_doubtful).map(|replay| replay.key).collect()
    }

    fn copy(&mut self, keys: BTreeSet<Key>) -> Result<(), Stop> {
        for page in
            self.pages(keys, |changes, key| changes.is_large(key).then_some(Query::ValueAtOffset))?
        {
            let mut batch = Batch::default();
            for ((key, _), reading) in page.iter().zip(self.source.read(&page)?) {
                match reading.item(key)? {
                    Some(Item::Key(record)) => {
                        batch.put(&record, Mode::Write);
                        self.changes.on_copy(key, Some(&record), reading.offset);
                        continue;
                    }
                    Some(Item::Unsupported(why, name)) => self.report.omit(why, name),
                    _ => {}
                }
                self.changes.on_copy(key, None, None);
                if key.1.len() <= quorate_kvserver::KEY_BYTES_MAX {
                    batch.push_key(Mode::Write, "DEL", key);
                }
            }
            self.target.run(&batch)?;
        }
        Ok(())
    }

    /// Groups keys so that the replies for a group are of bounded size.
    fn pages(
        &mut self,
        keys: BTreeSet<Key>,
        special: fn(&Changes, &Key) -> Option<Query>,
    ) -> Result<Vec<Vec<(Key, Query)>>, Stop> {
        let queries: Vec<_> = keys.into_iter().map(|key| (key, Query::Size)).collect();
        let (mut pages, mut bytes): (Vec<Vec<_>>, _) = (vec![], 0);
        for chunk in queries.chunks(PAGE) {
            for ((key, _), reading) in chunk.iter().zip(self.source.read(chunk)?) {
                let size = if let Value::Integer(size) = reading.reply { size as usize } else { 0 };
                let query = (key.clone(), special(&self.changes, key).unwrap_or(Query::Value));
                bytes += size;
                match pages.last_mut() {
                    Some(page) if page.len() < PAGE && bytes <= BYTES_MAX => page.push(query),
                    _ => {
                        pages.push(vec![query]);
                        bytes = size;
                    }
                }
            }
        }
        Ok(pages)
    }

    fn differences(&mut self, keys: BTreeSet<Key>) -> Result<Vec<Key>, Stop> {
        let mut all = vec![];
        for page in
            self.pages(keys, |changes, key| changes.too_large_to_compare(key).map(length_query))?
        {
            all.extend(differences(&mut self.source, self.target, &page, |key, item| {
                if let Item::Unsupported(why, name) = item
                    && self.omitted.insert(key.clone())
                {
                    self.report.omit(why.clone(), name.clone());
                }
            })?);
        }
        Ok(all)
    }

    /// Compares keys while the source takes writes. A key that changes meanwhile stays unverified.
    fn verify(&mut self, keys: BTreeSet<Key>) -> Result<(), Stop> {
        let differences = self.differences(keys)?;
        self.catch_up()?;
        for key in differences {
            // Checking again rules out a concurrent FLUSHDB, which names no keys.
            if !self.changes.unverified().contains(&key) && self.differs_at_rest(&key)? {
                let text = format!(
                    "Key {} differs and is copied again. Does a program already write to Quorate?",
                    show(&key.1)
                );
                self.report.event(
                    "difference",
                    &text,
                    json!({ "database": key.0.number(), "key": show(&key.1) }),
                );
                self.changes.copy(key);
            }
        }
        self.write()
    }

    fn differs_at_rest(&mut self, key: &Key) -> Result<bool, Stop> {
        let differs = !self.differences([key.clone()].into())?.is_empty();
        self.catch_up().map(|()| differs && !self.changes.unverified().contains(key))
    }

    /// Compares the keys that have changed. Returns the number of keys that changed during the
    /// comparison.
    pub(super) fn verify_changes(&mut self) -> Result<usize, Stop> {
        let keys = self.changes.take_unverified();
        self.verify(keys).map(|()| self.changes.unverified().len())
    }

    /// Compares all keys of the source, and returns their number.
    pub(super) fn compare_all(&mut self) -> Result<u64, Stop> {
        let counts = self.source.counts()?;
        let (mut done, mut progress) =
            (0, self.report.progress("compared", counts.values().map(|(keys, _)| keys).sum()));
        for (master, database) in self
            .source
            .masters()
            .flat_map(|master| counts.keys().map(move |database| (master, *database)))
        {
            let mut cursor = Some(Bytes::from("0"));
            while let Some(at) = cursor {
                let reply = self.source.ask_in(
                    master,
                    database,
                    &[b"SCAN", &at, b"COUNT", PAGE.to_string().as_bytes()],
                )?;
                let [next, keys] = array(&reply) else {
                    return Err(Fatal::ScanReply.into());
                };
                cursor = Some(bytes(next)).filter(|next| next != "0");
                self.verify(array(keys).iter().map(|key| (database, bytes(key))).collect())?;
                done += array(keys).len() as u64;
                progress.at(done);
            }
        }
        self.verify_changes().map(|_| done)
    }

    /// Runs one round of following.
    pub(super) fn follow(&mut self) -> Result<(), Stop> {
        let start = clock::now();
        self.catch_up()?;
        let lag_ms = start.elapsed().as_millis() as u64;
        self.report.status(
            "following",
            &format!("Following; catching up takes {lag_ms} ms"),
            json!({ "lag_ms": lag_ms }),
        );
        if self.changes.unverified().len() >= QUEUE_MAX {
            self.verify_changes()?;
        }
        Ok(())
    }

    pub(super) fn copy_users(&mut self) -> Result<(), Stop> {
        users::copy(&mut self.source, self.target)
    }

    /// Drains and compares while the source takes no writes. Returns the number of keys.
    pub(super) fn conclude(&mut self) -> Result<u64, Stop> {
        self.source.check_masters()?;
        self.target.check_owner()?;
        let expected = self.source.counts()?;
        self.catch_up()?;
        self.copy_group_counters()?;
        let keys = self.changes.take_unverified();
        if let Some((database, key)) = self.differences(keys)?.first() {
            return Err(Fatal::KeyDiffers { database: *database, key: key.clone() }.into());
        }
        let counts = self.target.counts()?;
        for (database, count) in Database::all().zip(&counts) {
            // Redis counts expired keys until it deletes them.
            let (keys, expiring) = expected.get(&database).copied().unwrap_or_default();
            let omitted = self.omitted.iter().filter(|key| key.0 == database).count() as u64;
            if !(keys.saturating_sub(expiring + omitted)..=keys).contains(count) {
                return Err(Fatal::CountDiffers { database, keys, count: *count }.into());
            }
        }
        Ok(counts.iter().sum())
    }

    /// Redis 7.0 does not replicate how many entries a consumer group has read.
    fn copy_group_counters(&mut self) -> Result<(), Stop> {
        let mut batch = Batch::default();
        for (database, key) in self.changes.replayed_streams() {
            let groups = match self.source.ask_in(
                self.source.owner(&key),
                database,
                &[b"XINFO", b"GROUPS", &key],
            ) {
                // The stream has just expired.
                Err(Stop::Fatal(_)) => continue,
                result => result?,
            };
            for group in array(&groups) {
                if let [_, name, _, _, _, _, _, last, _, read @ Value::Integer(_), ..] =
                    array(group)
                {
                    batch.push(
                        Mode::Write,
                        database,
                        vec![
                            "XGROUP".into(),
                            "SETID".into(),
                            key.clone(),
                            bytes(name),
                            bytes(last),
                            "ENTRIESREAD".into(),
                            bytes(read),
                        ],
                    );
                }
            }
        }
        Ok(self.target.run(&batch).map(drop)?)
    }

    pub(super) fn finish(&mut self) -> Done {
        self.target.finish()
    }
}
