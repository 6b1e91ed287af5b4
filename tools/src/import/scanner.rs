//! Imports a server that allows only ordinary commands, as hosted services do.
//!
//! It scans all keys, and copies again those that the server reports as changed. Those reports may be incomplete, and nothing
//! can stop the server's writes. So the switch compares everything, and checks that nobody writes meanwhile.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::mpsc::Receiver,
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate_client::Value;
use quorate_kvserver::{Database, Kind};
use quorate_rdb::Item;
use serde_json::json;

use super::{
    Args, Order, ROUND,
    batch::Key,
    compare::{all_differences, differences},
    copies::{copy_functions, copy_keys},
    error::{Fatal, Stop},
    login::Login,
    loss::Evictions,
    notices::{Changed, Notices, Way},
    pages::Pages,
    prepare_for_programs,
    report::{Report, show},
    source::{Query, Source},
    target::Target,
};
use crate::{clock, output::thousands};

/// DUMP blocks the server, so a key is read again at no more than this rate.
const BYTES_PER_MS: usize = 2000;
/// How long the switch listens for writers before it compares.
const QUIET: Duration = Duration::from_secs(1);

struct Scanner<'a> {
    source: Source,
    target: &'a mut Target,
    report: &'a mut Report,
    notices: Vec<Notices>,
    evictions: Evictions,
    /// The databases that have had keys.
    databases: BTreeSet<Database>,
    /// The keys to copy again.
    pending: BTreeSet<Key>,
    /// When each large key may be read again.
    resting: BTreeMap<Key, Instant>,
}

/// Copies and follows until the switch.
pub(super) fn import(
    (args, login): (&Args, &Login),
    source: Source,
    (target, report): (&mut Target, &mut Report),
    orders: Option<&Receiver<Order>>,
) -> Result<(), Stop> {
    let mut scanner = Scanner::start(login, source, target, report)?;
    let keys = scanner.load()?;
    prepare_for_programs(args, &mut scanner.source, scanner.target, scanner.report)?;
    let next =
        if orders.is_some() { " Stop all writers, then type `switch` and Enter." } else { "" };
    let aliases = match super::indexes::indexes_of(&mut scanner.source)? {
        Some(names) if !names.is_empty() => {
            " Redis does not list the aliases of its indexes: add any with FT.ALIASADD."
        }
        _ => "",
    };
    let text = format!("Copied {} keys.{aliases} Quorate follows Redis.{next}", thousands(keys));
    scanner.report.event("ready", &text, json!({ "keys": keys }));
    let Some(orders) = orders else {
        return scanner.switch(Order::Switch).map_err(|stop| Stop::Fatal(stop.into()));
    };
    loop {
        match orders.try_recv().map(|order| scanner.switch(order)) {
            Ok(Err(Stop::Fatal(why @ Fatal::Writers(_)))) => {
                let text = format!(
                    "The switch is cancelled: {why}, and type `switch` again. `switch anyway` accepts that such writes are lost."
                );
                scanner.report.event("cancelled", &text, json!({ "reason": why.to_string() }));
            }
            // A switch request applies only to this moment, so a failed switch is not retried.
            Ok(result) => return result.map_err(|stop| Stop::Fatal(stop.into())),
            Err(_) => scanner.follow()?,
        }
    }
}

impl<'a> Scanner<'a> {
    /// Listens before it scans, so that no change falls between the two.
    fn start(
        login: &Login,
        mut source: Source,
        target: &'a mut Target,
        report: &'a mut Report,
    ) -> Result<Self, Stop> {
        let listen = |address: &String| Notices::start(login.connect(address)?);
        let notices: Vec<Notices> =
            source.addresses().iter().map(listen).collect::<Result<_, _>>()?;
        let way = notices.iter().map(|notices| notices.way).min().unwrap_or(Way::None);
        let text = format!("Scanning {}. {}", source.addresses().join(", "), way.explanation());
        report.event("scanning", &text, json!({ "masters": source.addresses(), "follows": way }));
        let evictions = Evictions::new(&mut source)?;
        let (databases, pending, resting) = Default::default();
        Ok(Scanner { source, target, report, notices, evictions, databases, pending, resting })
    }

    /// Copies all keys over what an earlier run has left. Returns their number.
    fn load(&mut self) -> Result<u64, Stop> {
        let (keys, present) = (self.source.key_count()?, self.target.counts()?.iter().sum::<u64>());
        if keys < present / 2 {
            return Err(Fatal::Shrunk { keys, present }.into());
        }
        match self.target.is_unfinished() {
            true => self.target.invalidate()?,
            false => self.target.begin()?,
        }
        self.remove_surplus()?;
        self.copy_functions()?;
        self.each_page("copied", |scanner, keys| {
            scanner.copy(keys)?;
            scanner.catch_up()
        })
    }

    fn each_page(
        &mut self,
        doing: &'static str,
        mut visit: impl FnMut(&mut Self, BTreeSet<Key>) -> Result<(), Stop>,
    ) -> Result<u64, Stop> {
        let (mut scan, mut done) = (self.source.scan()?, 0);
        let mut progress = self.report.progress(doing, scan.keys);
        while let Some(keys) = scan.next_page(&mut self.source)? {
            done += keys.len() as u64;
            visit(self, keys)?;
            progress.at(done);
        }
        Ok(done)
    }

    fn copy(&mut self, keys: BTreeSet<Key>) -> Result<(), Stop> {
        if keys.is_empty() {
            return Ok(());
        }
        self.target.check_owner()?;
        let mut pages = Pages::new(keys);
        while let Some(page) = pages.next_page(&mut self.source, |_| Query::Value)? {
            copy_keys((&mut self.source, self.target), self.report, &page, |key, record, _| {
                let ms = record.map_or(0, |record| record.object.bytes() / BYTES_PER_MS);
                let rest = Duration::from_millis(ms as u64);
                if rest > ROUND {
                    self.resting.insert(key.clone(), clock::now() + rest);
                }
            })?;
        }
        Ok(self.report.check_omissions()?)
    }

    /// The check has warned if the server refuses this.
    fn copy_functions(&mut self) -> Result<(), Stop> {
        super::indexes::copy_indexes(&mut self.source, self.target)?;
        match copy_functions(&mut self.source, self.target) {
            Err(Stop::Fatal(Fatal::Reply { .. })) => Ok(()),
            result => result,
        }
    }

    /// Removes the keys that only the store has. Returns their number.
    fn remove_surplus(&mut self) -> Result<usize, Stop> {
        self.each_surplus(Self::copy)
    }

    /// Visits the keys that only the store has. Returns their number.
    fn each_surplus(
        &mut self,
        visit: fn(&mut Self, BTreeSet<Key>) -> Result<(), Stop>,
    ) -> Result<usize, Stop> {
        let mut found = 0;
        for (database, _) in Database::all().zip(self.target.counts()?).filter(|it| it.1 > 0) {
            self.databases.insert(database);
            let mut cursor = Some(Bytes::from("0"));
            while let Some(at) = cursor {
                let (next, keys) = self.target.scan(database, &at)?;
                let queries: Vec<_> =
                    keys.into_iter().map(|key| (key, Query::Length("EXISTS"))).collect();
                let readings = self.source.read(&queries)?;
                let absent =
                    queries.into_iter().zip(readings).filter(|it| it.1.reply == Value::Integer(0));
                let absent: BTreeSet<Key> = absent.map(|((key, _), _)| key).collect();
                (found, cursor) = (found + absent.len(), next);
                visit(self, absent)?;
            }
        }
        Ok(found)
    }

    /// Adds the reported keys to the pending ones.
    fn listen(&mut self) -> Result<(), Stop> {
        let mut changed = Changed::default();
        self.notices.iter_mut().try_for_each(|notices| notices.drain(&mut changed))?;
        self.evictions.check(&mut self.source, self.report)?;
        self.databases.extend(self.source.counts()?.into_keys());
        for database in &self.databases {
            self.pending.extend(changed.names.iter().map(|name| (*database, name.clone())));
        }
        if changed.has_flushed { self.remove_surplus().map(drop) } else { Ok(()) }
    }

    /// Copies the changed keys, except large ones that were read a short time ago.
    fn catch_up(&mut self) -> Result<(), Stop> {
        self.listen()?;
        let now = clock::now();
        self.resting.retain(|_, until| *until > now);
        let pending = std::mem::take(&mut self.pending).into_iter();
        let (resting, due) = pending.partition(|key| self.resting.contains_key(key));
        self.pending = resting;
        self.copy(due)
    }

    fn follow(&mut self) -> Result<(), Stop> {
        clock::pause(ROUND);
        let start = clock::now();
        self.catch_up()?;
        self.report.lag(start.elapsed());
        Ok(())
    }

    /// Compares all keys, and copies those that differ. Returns the numbers of all keys and of those.
    fn repair(&mut self) -> Result<(u64, usize), Stop> {
        let mut repaired = 0;
        let scanned = self.each_page("compared", |scanner, keys| {
            let Scanner { source, target, .. } = scanner;
            let mut copies = BTreeSet::new();
            let mut pages = Pages::new(keys);
            while let Some(page) = pages.next_page(source, |_| Query::Value)? {
                // The comparison ignores the times and counters of consumers. A copy reports what cannot be stored.
                let different = all_differences(source, target, &page, |key, item| match item {
                    Item::Key(record) if record.object.kind() != Kind::Stream => {}
                    _ => _ = copies.insert(key.clone()),
                })?;
                repaired += different.len();
                copies.extend(different);
            }
            scanner.copy(copies)
        })?;
        Ok((scanned, repaired + self.remove_surplus()?))
    }

    /// Fails if one of these keys has changed since it was repaired.
    fn check_equal(&mut self, keys: BTreeSet<Key>) -> Result<(), Stop> {
        let mut pages = Pages::new(keys);
        while let Some(page) = pages.next_page(&mut self.source, |_| Query::Value)? {
            let mut with_field_deadlines = BTreeSet::new();
            let different = all_differences(&mut self.source, self.target, &page, |key, item| {
                if matches!(item, Item::Key(it) if it.object.first_field_deadline().is_some()) {
                    with_field_deadlines.insert(key.clone());
                }
            })?;
            for key in different {
                let query = [(key.clone(), Query::Value)];
                let is_lasting =
                    !differences(&mut self.source, self.target, &query, |_, _| {})?.is_empty();
                if is_lasting || !with_field_deadlines.contains(&key) && self.is_live(&key)? {
                    return Err(Fatal::Writers(format!("key {}", show(&key.1))).into());
                }
            }
        }
        Ok(())
    }

    /// Whether a key that is about to expire has not done so on either side, whatever their clocks. A new copy then stays.
    fn is_live(&mut self, key: &Key) -> Result<bool, Stop> {
        self.copy([key.clone()].into())?;
        let (query, mut exists) = ([(key.clone(), Query::Value)], false);
        let left = all_differences(&mut self.source, self.target, &query, |_, _| exists = true)?;
        Ok(exists && left.is_empty())
    }

    /// Fails if a program has written since `counts` were read, and the pending keys were copied.
    fn check_quiet(&mut self, counts: &BTreeMap<String, u64>) -> Result<(), Stop> {
        let mut now = self.source.write_counts()?;
        now.retain(|name, calls| counts.get(name) != Some(calls));
        if !now.is_empty() {
            let names: Vec<String> = now.keys().map(|name| name.to_uppercase()).collect();
            return Err(Fatal::Writers(names.join(", ").replace('|', " ")).into());
        }
        // Some services give no statistics. Keys and fields that expire or are evicted cause notices too.
        self.listen()?;
        let mut pages = Pages::new(self.pending.clone());
        while let Some(page) = pages.next_page(&mut self.source, |_| Query::Value)? {
            for ((key, _), reading) in page.iter().zip(self.source.read(&page)?) {
                if let Some(Item::Key(record)) = reading.item(key)?
                    && counts.is_empty()
                    && record.object.first_field_deadline().is_none()
                {
                    return Err(Fatal::Writers(format!("key {}", show(&key.1))).into());
                }
            }
        }
        Ok(())
    }

    fn switch(&mut self, order: Order) -> Result<(), Stop> {
        let start = clock::now();
        self.report.event(
            "switching",
            "Checking that nobody writes, and comparing all keys.",
            json!({}),
        );
        let has_statistics = self.source.has_live_statistics()?;
        let counts = self.source.write_counts()?;
        let copy_changes = |scanner: &mut Self| {
            scanner.resting.clear();
            scanner.catch_up()
        };
        let check = |scanner: &mut Self| match order {
            Order::Switch => scanner.check_quiet(&counts),
            Order::SwitchAnyway => Ok(()),
        };
        copy_changes(self)?;
        clock::pause(QUIET.saturating_sub(start.elapsed()));
        check(self)?;
        let keys_before = self.source.key_count()?;
        let (scanned, repaired) = self.repair()?;
        // Redis counts expired keys until a scan meets them.
        let keys = keys_before.min(self.source.key_count()?);
        if matches!(order, Order::Switch) && !has_statistics {
            // Notices may be off, so only a comparison without a difference shows that the writers have stopped.
            clock::pause(QUIET);
            self.each_page("compared", Self::check_equal)?;
            self.each_surplus(Self::check_equal)?;
        }
        self.copy_functions()?;
        check(self)?;
        // A scan may miss the keys that writers add meanwhile, but not all keys.
        if scanned < keys && (matches!(order, Order::Switch) || scanned == 0) {
            return Err(Fatal::Unscanned { keys, scanned }.into());
        }
        copy_changes(self)?;
        self.source.check_masters()?;
        self.target.check_owner()?;
        let keys: u64 = self.target.counts()?.iter().sum();
        self.target.finish()?;
        let (ms, evicted) = (start.elapsed().as_millis() as u64, self.evictions.total());
        let mut text = format!(
            "Now: point your programs at Quorate. It has {} keys, of which the comparison corrected {}, and the switch took {ms} ms.\n\
             Redis still takes writes, and they no longer reach Quorate. Change its password, or shut it down.",
            thousands(keys),
            thousands(repaired as u64),
        );
        if !has_statistics {
            text += "\nRedis gives no command statistics, so a rare writer, or one that undoes its changes, may have gone unnoticed.";
        }
        let fields =
            json!({ "keys": keys, "repaired": repaired, "pause_ms": ms, "evicted": evicted });
        self.report.event("switched", &text, fields);
        Ok(())
    }
}
