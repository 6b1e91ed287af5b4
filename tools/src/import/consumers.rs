//! Makes the consumer groups of streams equal, while the source takes no writes.
//!
//! Redis tells no replica when a consumer reads its pending entries again, when one is created and gets nothing, or when
//! `XDELEX` clears a pending entry that was already deleted. Redis 7.0 also omits how many entries a group has read. The
//! cost follows the pending entries, not the length of the streams.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_client::Value;

use super::{
    batch::{Batch, Key, Mode},
    error::Stop,
    replies::{array, bytes},
    source::Source,
    target::Target,
};
use crate::{clock, progress::Progress};

/// The number of streams, and of pending entries, that are read together.
const PAGE: usize = 5000;

/// A command about a stream.
type Command = (Key, Vec<Bytes>);

/// What `XINFO GROUPS` says about a group.
struct Group {
    consumers: Bytes,
    pending: usize,
    last: Bytes,
    read: Bytes,
}

/// The pending entries of a group that are yet to be compared.
struct Rest {
    key: Key,
    group: Bytes,
    /// The start of the next page.
    from: Bytes,
    /// The size of a page. It is above the number of entries if one page has them all.
    count: usize,
}

struct Mender<'a> {
    source: &'a mut Source,
    target: &'a mut Target,
    repairs: Vec<Command>,
    /// The streams that commands cannot mend.
    unmended: BTreeSet<Key>,
}

/// Mends the groups of these streams in the store. Returns the streams that have to be copied instead.
pub(super) fn mend(
    source: &mut Source,
    target: &mut Target,
    streams: &[Key],
    mut progress: Progress,
) -> Result<BTreeSet<Key>, Stop> {
    let mut mender = Mender { source, target, repairs: vec![], unmended: BTreeSet::new() };
    for (done, keys) in (0..).step_by(PAGE).zip(streams.chunks(PAGE)) {
        progress.at(done);
        let mut rests = mender.compare_groups(keys)?;
        while !rests.is_empty() {
            let (mut page, mut entries) = (vec![], 0);
            while let Some(rest) = rests.pop_if(|_| entries < PAGE) {
                entries += rest.count;
                page.push(rest);
            }
            rests.extend(mender.compare_pending(page)?);
            mender.repair();
        }
        mender.repair();
    }
    Ok(mender.unmended)
}

impl Mender<'_> {
    /// Returns the replies of the source and of the store. Both may be errors, since a stream may have expired.
    fn ask_both(&mut self, commands: &[Command]) -> Result<Vec<(Value, Value)>, Stop> {
        let ours = self.target.run(&batch_of(Mode::Plain, commands))?;
        Ok(self.source.ask_each(commands)?.into_iter().zip(ours).collect())
    }

    /// Returns the groups that have pending entries.
    fn compare_groups(&mut self, keys: &[Key]) -> Result<Vec<Rest>, Stop> {
        let commands: Vec<_> = keys.iter().map(|key| command(key, "XINFO GROUPS", [])).collect();
        let (mut rests, mut listings) = (vec![], vec![]);
        for (key, (theirs, ours)) in keys.iter().zip(self.ask_both(&commands)?) {
            let mut ours = groups(&ours);
            for (name, group) in groups(&theirs) {
                let Some(own) = ours.remove(&name) else {
                    self.unmended.insert(key.clone());
                    continue;
                };
                // Redis 6.2 has no such counter.
                if self.source.is_redis_7() && group.read != own.read {
                    let args = [name.clone(), group.last, "ENTRIESREAD".into(), group.read];
                    self.repairs.push(command(key, "XGROUP SETID", args));
                }
                if group.consumers != own.consumers {
                    listings.push(command(key, "XINFO CONSUMERS", [name.clone()]));
                }
                if let pending @ 1.. = group.pending.max(own.pending) {
                    let count = PAGE.min(pending + 1);
                    rests.push(Rest { key: key.clone(), group: name, from: "-".into(), count });
                }
            }
        }
        for ((key, args), reply) in listings.iter().zip(self.source.ask_each(&listings)?) {
            for name in array(&reply).iter().filter_map(|consumer| array(consumer).get(1)) {
                let args = [args[3].clone(), bytes(name)];
                self.repairs.push(command(key, "XGROUP CREATECONSUMER", args));
            }
        }
        Ok(rests)
    }

    /// Compares a page of each group. Returns what is left.
    fn compare_pending(&mut self, rests: Vec<Rest>) -> Result<Vec<Rest>, Stop> {
        let page = |Rest { key, group, from, count }: &Rest| {
            let args = [group.clone(), from.clone(), "+".into(), count.to_string().into()];
            command(key, "XPENDING", args)
        };
        let (commands, mut left): (Vec<_>, _) = (rests.iter().map(page).collect(), vec![]);
        for (rest, (theirs, ours)) in rests.into_iter().zip(self.ask_both(&commands)?) {
            let (theirs, mut ours) = (pending(&theirs), pending(&ours));
            // After the end of a full page, the other side's entries have nothing to be compared with.
            let full = [&theirs, &ours].into_iter().filter(|page| page.len() == rest.count);
            let end = full.filter_map(|page| page.keys().last().copied()).min();
            let is_compared = |id: &Id| end.is_none_or(|end| *id <= end);
            for (id, entry) in theirs.into_iter().filter(|(id, _)| is_compared(id)) {
                match ours.remove(&id).filter(|own| own.consumer == entry.consumer) {
                    Some(own) if own.deliveries == entry.deliveries => {}
                    Some(_) => self.repairs.push(entry.claim(&rest, id)),
                    None => _ = self.unmended.insert(rest.key.clone()),
                }
            }
            for id in ours.into_keys().filter(is_compared) {
                self.repairs.push(command(&rest.key, "XACK", [rest.group.clone(), id.arg("")]));
            }
            left.extend(end.map(|end| Rest { from: end.arg("("), ..rest }));
        }
        Ok(left)
    }

    /// Sends the repairs once. A stream whose repair is in doubt stays unmended.
    fn repair(&mut self) {
        let repairs = std::mem::take(&mut self.repairs);
        let replies = self.target.attempt(&batch_of(Mode::Write, &repairs), false);
        let mut replies = replies.unwrap_or_default().into_iter();
        for (key, _) in repairs {
            // XCLAIM answers with nothing if the entry is deleted, and then drops it from the pending entries.
            let is_done = match replies.next() {
                None | Some(Value::Error(_)) => false,
                Some(Value::Array(claimed)) => !claimed.is_empty(),
                Some(_) => true,
            };
            if !is_done {
                self.unmended.insert(key);
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Id(u64, u64);

impl Id {
    fn of(reply: &Value) -> Option<Id> {
        let Value::Bytes(id) = reply else { return None };
        let (time, number) = str::from_utf8(id).ok()?.split_once('-')?;
        Some(Id(time.parse().ok()?, number.parse().ok()?))
    }

    fn arg(self, prefix: &str) -> Bytes {
        format!("{prefix}{}-{}", self.0, self.1).into()
    }
}

/// What `XPENDING` says about an entry.
struct Entry<'a> {
    consumer: &'a Value,
    idle_ms: i64,
    deliveries: &'a Value,
}

impl Entry<'_> {
    /// The command that gives the store's entry this one's time and count. It names the time, so that it can be repeated.
    fn claim(&self, rest: &Rest, id: Id) -> Command {
        let time = clock::wall_ms().saturating_add_signed(-self.idle_ms).to_string();
        let entry = [rest.group.clone(), bytes(self.consumer), "0".into(), id.arg("")];
        let options = ["TIME".into(), time.into(), "RETRYCOUNT".into(), bytes(self.deliveries)];
        command(&rest.key, "XCLAIM", entry.into_iter().chain(options).chain(["JUSTID".into()]))
    }
}

fn pending(reply: &Value) -> BTreeMap<Id, Entry<'_>> {
    let entry = |entry| match array(entry) {
        [id, consumer, Value::Integer(idle_ms), deliveries] => {
            Some((Id::of(id)?, Entry { consumer, idle_ms: *idle_ms, deliveries }))
        }
        _ => None,
    };
    array(reply).iter().filter_map(entry).collect()
}

fn groups(reply: &Value) -> BTreeMap<Bytes, Group> {
    let group = |group| match array(group) {
        [_, name, _, consumers, _, Value::Integer(pending), _, last, rest @ ..] => {
            let read = rest.get(1).filter(|read| **read != Value::Null).map_or("-1".into(), bytes);
            let (consumers, pending) = (bytes(consumers), *pending as usize);
            Some((bytes(name), Group { consumers, pending, last: bytes(last), read }))
        }
        _ => None,
    };
    array(reply).iter().filter_map(group).collect()
}

fn command(key: &Key, name: &'static str, args: impl IntoIterator<Item = Bytes>) -> Command {
    let words = name.split(' ').map(Bytes::from);
    (key.clone(), words.chain([key.1.clone()]).chain(args).collect())
}

fn batch_of(mode: Mode, commands: &[Command]) -> Batch {
    let mut batch = Batch::default();
    commands.iter().for_each(|((database, _), args)| batch.push(mode, *database, args.clone()));
    batch
}
