//! Keeps the store equal to the source, for as long as the connections last.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    sync::{
        Arc,
        mpsc::{Receiver, sync_channel},
    },
};

use quorate_client::Value;
use quorate_kvserver::Database;
use quorate_rdb::{Item, Unsupported};
use serde_json::json;

use super::{
    batch::{Batch, Key, Mode},
    changes::{Changes, Exception, Position, Replay, Work},
    compare::{SKEW_MS, differences, length_query},
    consumers,
    copies::{copy_functions, copy_keys},
    error::{Done, Fatal, Interruption, Stop},
    indexes::{copy_indexes, define},
    info::Info,
    load::{Loader, read},
    login::Login,
    loss::{self, Evictions},
    pages::Pages,
    replication::{self, Event},
    replies::{array, bytes},
    report::{Report, show},
    source::{Query, Source},
    target::Target,
};
use crate::{clock, output::thousands};

/// The bound on queued commands, on pending work, and on keys that await a comparison.
const QUEUE_MAX: usize = 4096;

pub(super) struct Follower<'a> {
    pub(super) source: Source,
    pub(super) target: &'a mut Target,
    pub(super) report: &'a mut Report,
    changes: Changes,
    pub(super) evictions: Evictions,
    events: Receiver<(usize, Event)>,
    /// The keys that `--skip` leaves out.
    omitted: BTreeSet<Key>,
    /// The streams in which a comparison has seen a consumer group.
    queues: BTreeSet<Key>,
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
        source.survey(login)?;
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
            queues: BTreeSet::new(),
            _owner: owner,
        };
        if !resumes {
            follower.load()?;
        }
        follower.catch_up().map(|()| follower)
    }

    fn download(&mut self) -> Result<(BTreeMap<usize, File>, Vec<Position>), Stop> {
        let (mut files, mut positions, mut total) =
            (BTreeMap::new(), self.changes.positions().to_vec(), 0);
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
                (master, Event::Snapshot(file, position)) => {
                    // This connection was opened before the replication link, so both reach the
                    // same process.
                    let server = Info::of(&self.source.ask(master, &[b"INFO", b"server"])?);
                    let position = Position { run_id: server.get("run_id").into(), ..*position };
                    files.insert(master, file);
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
                // `copy_indexes` needs no knowledge of the module's version.
                Item::Unsupported(quorate_rdb::Unsupported::Module(name), None)
                    if name == "ft_index0" => {}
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
        define(self.target, files.values().take(1).flat_map(super::load::saved_indexes))?;
        copy_indexes(&mut self.source, self.target)?;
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
        files: &BTreeMap<usize, File>,
        stream: &mut Result<(), Stop>,
        mut visit: impl FnMut(&mut Self, Item) -> Done,
    ) -> Result<(), Stop> {
        for (master, file) in files {
            for item in read(file).map_err(Fatal::SnapshotUnreadable)? {
                match item.map_err(Fatal::SnapshotUnreadable)? {
                    // Its hash slot was migrating, so this may be a partial or an outdated copy.
                    Item::Key(record) if self.source.owner(&record.key) != *master => {
                        self.changes.copy((record.database, record.key))
                    }
                    item => visit(self, item)?,
                }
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
            Event::End(stop) => return Err(*stop),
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
            Err(Exception::SlotsFlushed(ranges)) => {
                // After a migration, the new master has the keys. So they are copied, not removed.
                const SLOTS_PER_REQUEST: usize = 64;
                for slots in Vec::from_iter(ranges.into_iter().flatten()).chunks(SLOTS_PER_REQUEST)
                {
                    self.target
                        .keys_in_slots(slots)?
                        .into_iter()
                        .for_each(|key| self.changes.copy(key));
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
        let Work { flushes, functions, indexes, aliases, replays, mut copies } =
            self.changes.take_work();
        flushes.into_iter().try_for_each(|database| self.target.flush(database))?;
        if functions {
            copy_functions(&mut self.source, self.target)?;
        }
        if indexes {
            copy_indexes(&mut self.source, self.target)?;
            // The store refuses those whose index has gone since.
            aliases.into_iter().for_each(|command| _ = define(self.target, [command]));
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
        let mut pages = Pages::new(keys);
        while let Some(page) = pages.next_page(&mut self.source, |key| {
            if self.changes.is_large(key) { Query::ValueAtOffset } else { Query::Value }
        })? {
            copy_keys((&mut self.source, self.target), self.report, &page, |key, record, base| {
                self.changes.on_copy(key, record, base)
            })?;
        }
        Ok(())
    }

    fn differences(&mut self, keys: BTreeSet<Key>) -> Result<Vec<Key>, Stop> {
        let mut all = vec![];
        let query =
            |key: &Key| self.changes.too_large_to_compare(key).map_or(Query::Value, length_query);
        let mut pages = Pages::new(keys);
        while let Some(page) = pages.next_page(&mut self.source, query)? {
            all.extend(differences(&mut self.source, self.target, &page, |key, item| {
                if let Item::Unsupported(why, name) = item
                    && self.omitted.insert(key.clone())
                {
                    self.report.omit(why.clone(), name.clone());
                }
                if matches!(item, Item::Key(record) if record.object.has_consumer_groups()) {
                    self.queues.insert(key.clone());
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
                let cause = match self.queues.contains(&key) {
                    true => "Redis does not replicate every change to a consumer group.",
                    false => "Does a program already write to Quorate?",
                };
                let text = format!("Key {} differs and is copied again. {cause}", show(&key.1));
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
        let (mut scan, mut done) = (self.source.scan()?, 0);
        let mut progress = self.report.progress("compared", scan.keys);
        while let Some(keys) = scan.next_page(&mut self.source)? {
            done += keys.len() as u64;
            self.verify(keys)?;
            progress.at(done);
        }
        self.verify_changes().map(|_| done)
    }

    /// Runs one round of following.
    pub(super) fn follow(&mut self) -> Result<(), Stop> {
        let start = clock::now();
        self.catch_up()?;
        self.report.lag(start.elapsed());
        if self.changes.unverified().len() >= QUEUE_MAX {
            self.verify_changes()?;
        }
        Ok(())
    }

    /// Drains and compares while the source takes no writes. Returns the number of keys.
    pub(super) fn conclude(&mut self) -> Result<u64, Stop> {
        self.source.check_masters()?;
        self.target.check_owner()?;
        let expected = self.source.counts()?;
        self.catch_up()?;
        let keys = self.changes.take_unverified();
        let different = self.differences(keys)?;
        // Redis does not replicate an XDELEX that only removes the references to a deleted entry.
        for key in different.iter().filter(|key| self.queues.contains(key)) {
            self.changes.copy(key.clone());
        }
        self.write()?;
        if let Some((database, key)) = self.differences(different.into_iter().collect())?.first() {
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

    /// The streams that may have consumer groups.
    fn queues(&self) -> Vec<Key> {
        let all: BTreeSet<&Key> = self.changes.large_streams().chain(&self.queues).collect();
        all.into_iter().cloned().collect()
    }

    /// Copies those streams again, since Redis does not replicate when each consumer was last seen.
    pub(super) fn copy_queues(&mut self) -> Result<(), Stop> {
        self.queues().into_iter().for_each(|key| self.changes.copy(key));
        self.catch_up()
    }

    /// Makes their groups equal. The source must take no writes, and the store must have caught up.
    pub(super) fn mend_queues(&mut self) -> Result<(), Stop> {
        let queues = self.queues();
        let progress = self.report.progress("compared", queues.len() as u64);
        let unmended = consumers::mend(&mut self.source, self.target, &queues, progress)?;
        self.copy(unmended)
    }
}
