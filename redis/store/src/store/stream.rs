//! Streams: entries ordered by id, and their consumer groups.
//!
//! A stream is a single sequence of items, so it is transferred like any other collection. Each
//! item starts with its key:
//!
//! ```text
//! 0                            last id | highest removed id | entries ever added u64     once, and always
//! 1 | group                    last id that was given | entries read u64                 u64::MAX: unknown
//! 2 | group | consumer         seen u64 | active u64                                     u64::MAX: never
//! 3 | group | id               given u64 | times u64 | consumer                          for each entry that is pending
//! 4 | group | consumer | id                                                              the same once more
//! 5 | id                       fields and values, each length u32 | bytes
//!
//! id       milliseconds u64 | number u64
//! group, consumer              bytes | 0 0, with 0 255 for a 0 among them: so they are in the order of the bytes
//! ```
//! Numbers are big-endian, and times are Unix milliseconds. A reserved group holds [`notes`].

mod idle;
mod needs;
mod notes;
mod producers;

use std::{ops::Range, sync::OnceLock};

use bytes::{Buf, BufMut};
use derive_more::Display;
use smallvec::SmallVec;

pub(crate) use self::producers::{Idempotence, Message};
use super::items::{Items, Key};

const HEAD: u8 = 0;
const GROUP: u8 = 1;
const CONSUMER: u8 = 2;
const PENDING: u8 = 3;
const OWNED: u8 = 4;
const ENTRY: u8 = 5;

/// Encodes an unknown number.
const UNKNOWN: u64 = u64::MAX;

/// An entry id: Unix milliseconds in the upper half, a sequence number in the lower half.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Display)]
#[display("{}-{}", self.ms(), self.number())]
pub(crate) struct Id(pub(crate) u128);

impl Id {
    pub(crate) const MIN: Id = Id(0);
    pub(crate) const MAX: Id = Id(u128::MAX);

    pub(crate) fn new(ms: u64, number: u64) -> Id {
        Id(u128::from(ms) << 64 | u128::from(number))
    }

    pub(crate) fn ms(self) -> u64 {
        (self.0 >> 64) as u64
    }

    pub(crate) fn number(self) -> u64 {
        self.0 as u64
    }

    pub(crate) fn next(self) -> Option<Id> {
        self.0.checked_add(1).map(Id)
    }

    pub(crate) fn former(self) -> Option<Id> {
        self.0.checked_sub(1).map(Id)
    }
}

/// Stream metadata, which also covers removed entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) last: Id,
    /// The highest id deleted individually rather than by trimming.
    pub(crate) removed: Id,
    pub(crate) added: u64,
}

/// A consumer group. Each entry goes to one of its consumers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Group {
    /// The last delivered id.
    pub(crate) last: Id,
    /// Number of entries delivered or skipped, if known.
    pub(crate) read: Option<u64>,
}

/// A member of a consumer group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Consumer {
    /// Time of the last request.
    pub(crate) seen: u64,
    /// Time of the last delivery.
    pub(crate) active: Option<u64>,
}

/// A delivered but unacknowledged entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pending {
    pub(crate) consumer: Vec<u8>,
    /// Time of the last delivery.
    pub(crate) given: u64,
    /// Number of deliveries.
    pub(crate) times: u64,
}

/// A stream. The module documentation describes its layout.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stream(Items, needs::Needs);

fn put_name(key: &mut Vec<u8>, name: &[u8]) {
    for part in name.split_inclusive(|byte| *byte == 0) {
        key.extend_from_slice(part);
        key.extend(part.ends_with(&[0]).then_some(u8::MAX));
    }
    key.extend([0, 0]);
}

fn take_name(rest: &mut &[u8]) -> Option<Vec<u8>> {
    let mut name = Vec::with_capacity(rest.len().min(64));
    loop {
        match rest.try_get_u8().ok()? {
            0 => match rest.try_get_u8().ok()? {
                0 => return Some(name),
                u8::MAX => name.push(0),
                _ => return None,
            },
            byte => name.push(byte),
        }
    }
}

fn take_id(rest: &mut &[u8]) -> Option<Id> {
    rest.try_get_u128().ok().map(Id)
}

fn take_known(rest: &mut &[u8]) -> Option<Option<u64>> {
    rest.try_get_u64().ok().map(|number| Some(number).filter(|number| *number != UNKNOWN))
}

/// Builds an item's key prefix.
fn key(tag: u8, names: &[&[u8]], id: Option<Id>) -> Vec<u8> {
    // The tag, the terminated names, an id, and room for some escaped zeros.
    let length = 1 + names.iter().map(|name| name.len() + 2).sum::<usize>() + 32;
    let mut key = Vec::with_capacity(length);
    key.push(tag);
    names.iter().for_each(|name| put_name(&mut key, name));
    if let Some(id) = id {
        key.put_u128(id.0);
    }
    key
}

/// Returns the smallest byte string above all strings with this prefix.
fn behind(mut start: Vec<u8>) -> Vec<u8> {
    while start.pop_if(|last| *last == u8::MAX).is_some() {}
    if let Some(last) = start.last_mut() {
        *last += 1;
    }
    start
}

impl Head {
    fn read(mut value: &[u8]) -> Option<Head> {
        let (last, removed) = (take_id(&mut value)?, take_id(&mut value)?);
        let added = value.try_get_u64().ok()?;
        value.is_empty().then_some(Head { last, removed, added })
    }
}

impl Group {
    fn read(mut value: &[u8]) -> Option<Group> {
        let group = Group { last: take_id(&mut value)?, read: take_known(&mut value)? };
        value.is_empty().then_some(group)
    }
}

impl Consumer {
    fn read(mut value: &[u8]) -> Option<Consumer> {
        let seen = value.try_get_u64().ok()?;
        let consumer = Consumer { seen, active: take_known(&mut value)? };
        value.is_empty().then_some(consumer)
    }
}

impl Pending {
    fn read(mut value: &[u8]) -> Option<Pending> {
        let (given, times) = (value.try_get_u64().ok()?, value.try_get_u64().ok()?);
        Some(Pending { consumer: value.to_vec(), given, times })
    }
}

/// Iterates over an entry's alternating fields and values.
pub(crate) fn fields(mut packed: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let length = packed.try_get_u32().ok()?;
        packed.split_off(..length as usize)
    })
}

/// Decodes an entry item.
fn entry(item: &[u8]) -> Option<(Id, &[u8])> {
    let (_, mut rest) = item.split_first()?;
    Some((take_id(&mut rest)?, rest))
}

/// Whether `item` is a valid stream item.
fn is_item(item: &[u8]) -> bool {
    let check = || {
        let (tag, mut rest) = item.split_first()?;
        let rest = &mut rest;
        match *tag {
            HEAD => Head::read(rest).map(drop),
            GROUP => take_name(rest).and_then(|_| Group::read(rest)).map(drop),
            CONSUMER => {
                take_name(rest)?;
                take_name(rest)?;
                Consumer::read(rest).map(drop)
            }
            PENDING => {
                take_name(rest)?;
                take_id(rest)?;
                Pending::read(rest).map(drop)
            }
            OWNED => {
                take_name(rest)?;
                take_name(rest)?;
                take_id(rest)?;
                rest.is_empty().then_some(())
            }
            ENTRY => {
                take_id(rest)?;
                let (count, bytes) = fields(rest)
                    .fold((0, 0), |(count, sum), part| (count + 1, sum + 4 + part.len()));
                (count % 2 == 0 && bytes == rest.len()).then_some(())
            }
            _ => None,
        }
    };
    check().is_some()
}

impl Stream {
    pub(crate) const fn new() -> Stream {
        Stream(Items::new(), needs::Needs(OnceLock::new()))
    }

    pub(crate) fn items(&self) -> &Items {
        &self.0
    }

    /// The items, for a change that keeps their content.
    pub(super) fn tree_mut(&mut self) -> &mut Items {
        &mut self.0
    }

    /// The indexes around an entry; see [`Items::around`].
    pub(crate) fn around(&self, id: Id) -> Range<usize> {
        self.0.around(&key(ENTRY, &[], Some(id)))
    }

    /// The indexes around a group's pending entry.
    pub(crate) fn around_pending(&self, group: &[u8], id: Id) -> Range<usize> {
        self.0.around(&key(PENDING, &[group], Some(id)))
    }

    /// Appends an encoded item. Returns `false` if it is invalid or out of order.
    pub(crate) fn push_item(&mut self, item: &[u8]) -> bool {
        let is_next = is_item(item) && self.0.search(item) == self.0.len();
        if is_next {
            self.0.push(&[item]);
            self.1.0.take();
        }
        is_next
    }

    /// Like [`Items::splice`], but also checks the items.
    pub(crate) fn splice(&mut self, range: Range<usize>, items: &[&[u8]]) -> bool {
        self.1.0.take();
        items.iter().all(|item| is_item(item)) && self.0.splice(range, items, true)
    }

    /// Whether the restored items form a valid stream.
    pub(crate) fn complete(&self) -> bool {
        self.value(&[HEAD]).is_some()
    }

    /// Returns the index range of the items with this prefix.
    fn row(&self, start: Vec<u8>) -> Range<usize> {
        self.0.search(&start)..self.0.search(&behind(start))
    }

    /// Returns the rest of the item that starts with `key`.
    fn value(&self, key: &[u8]) -> Option<&[u8]> {
        self.0.of(Key::Beginning(key))?.strip_prefix(key)
    }

    fn set(&mut self, key: &[u8], value: &[&[u8]]) {
        let item: SmallVec<&[u8], 4> = [key].iter().chain(value).copied().collect();
        self.0.put(Key::Beginning(key), &item);
    }

    fn unset(&mut self, key: &[u8]) -> bool {
        self.0.take(Key::Beginning(key)).is_some()
    }

    pub(crate) fn head(&self) -> Head {
        // The head is always the first item.
        let head = self.0.get(0).and_then(|item| item.strip_prefix(&[HEAD]));
        head.and_then(Head::read).unwrap_or_default()
    }

    pub(crate) fn set_head(&mut self, head: Head) {
        let (last, removed) = (head.last.0.to_be_bytes(), head.removed.0.to_be_bytes());
        let item: [&[u8]; 4] = [&[HEAD], &last, &removed, &head.added.to_be_bytes()];
        match self.0.get(0).is_some_and(|first| first.starts_with(&[HEAD])) {
            true => self.0.replace(0, &item),
            false => self.0.insert(0, &item),
        }
    }

    /// How many entries there are.
    pub(crate) fn len(&self) -> usize {
        self.0.len() - self.0.search(&[ENTRY])
    }

    /// How many entries come before an id.
    pub(crate) fn count_before(&self, id: Id) -> usize {
        self.0.search(&key(ENTRY, &[], Some(id))) - self.0.search(&[ENTRY])
    }

    /// Returns the index range of the entries from `from` through `to`.
    fn places(&self, from: Id, to: Id) -> Range<usize> {
        let from = self.0.search(&key(ENTRY, &[], Some(from)));
        let to = to.next().map(|next| self.0.search(&key(ENTRY, &[], Some(next))));
        from..to.unwrap_or(self.0.len()).max(from)
    }

    /// The entries from one id through another, each with its packed [`fields`].
    pub(crate) fn entries(
        &self,
        from: Id,
        to: Id,
    ) -> impl DoubleEndedIterator<Item = (Id, &[u8])> + Clone {
        self.0.range(self.places(from, to)).filter_map(entry)
    }

    pub(crate) fn all(&self) -> impl DoubleEndedIterator<Item = (Id, &[u8])> + Clone {
        self.entries(Id::MIN, Id::MAX)
    }

    pub(crate) fn entry(&self, id: Id) -> Option<&[u8]> {
        self.value(&key(ENTRY, &[], Some(id)))
    }

    /// Whether an entry exists. Unlike `entry`, it does not keep it in memory.
    pub(crate) fn has(&self, id: Id) -> bool {
        self.0.look_up(Key::Beginning(&key(ENTRY, &[], Some(id))), |_| ()).is_some()
    }

    /// The ids of all entries; see [`Items::scan`].
    pub(crate) fn ids(&self) -> impl Iterator<Item = Id> {
        self.0.scan(self.places(Id::MIN, Id::MAX)).filter_map(|item| Some(entry(&item)?.0))
    }

    /// Returns the first id, or the minimum id if the stream is empty.
    pub(crate) fn first(&self) -> Id {
        self.all().next().map_or(Id::MIN, |(id, _)| id)
    }

    /// Appends an entry. Its id must be the highest so far.
    pub(crate) fn add<'a>(&mut self, id: Id, parts: impl Iterator<Item = &'a [u8]> + Clone) {
        let length: usize = parts.clone().map(|part| 4 + part.len()).sum();
        let mut packed = Vec::with_capacity(length);
        for part in parts {
            packed.put_u32(part.len() as u32);
            packed.put_slice(part);
        }
        let (key, head) = (key(ENTRY, &[], Some(id)), self.head());
        match id > head.last {
            // The entry sorts last.
            true => self.0.push(&[&key, &packed]),
            false => self.set(&key, &[&packed]),
        }
        self.set_head(Head { last: id, added: head.added.saturating_add(1), ..head });
    }

    /// Deletes a single entry. Returns whether it existed.
    pub(crate) fn remove(&mut self, id: Id) -> bool {
        let was_there = self.unset(&key(ENTRY, &[], Some(id)));
        let head = self.head();
        if was_there && id > head.removed {
            self.set_head(Head { removed: id, ..head });
        }
        was_there
    }

    /// Removes the entries at these places among the entries, without marking a gap.
    pub(crate) fn trim(&mut self, places: Range<usize>) {
        let first = self.0.search(&[ENTRY]);
        self.0.remove_range(first + places.start..first + places.end);
    }

    pub(crate) fn group(&self, name: &[u8]) -> Option<Group> {
        self.value(&key(GROUP, &[name], None)).and_then(Group::read)
    }

    pub(crate) fn set_group(&mut self, name: &[u8], group: Group) {
        let former = self.1.0.get().and_then(|_| self.group(name));
        self.remark(GROUP, name, [former.map(|it| it.last), Some(group.last)]);
        let read = group.read.unwrap_or(UNKNOWN).to_be_bytes();
        self.set(&key(GROUP, &[name], None), &[&group.last.0.to_be_bytes(), &read]);
    }

    /// Removes a group with its consumers and pending entries.
    pub(crate) fn remove_group(&mut self, name: &[u8]) -> bool {
        let former = self.group(name);
        self.remark(GROUP, name, [former.map(|it| it.last), None]);
        let marked = self.1.0.get().into_iter().flat_map(|_| self.pending_from(name, Id::MIN));
        for id in Vec::from_iter(marked.map(|(id, _)| id)) {
            self.remark(PENDING, name, [Some(id), None]);
        }
        for tag in [GROUP, CONSUMER, PENDING, OWNED] {
            self.0.remove_range(self.row(key(tag, &[name], None)));
        }
        former.is_some()
    }

    /// All groups with their names.
    pub(crate) fn groups(&self) -> impl ExactSizeIterator<Item = (Vec<u8>, Group)> {
        self.0.range(self.row(vec![GROUP])).map(|item| {
            let mut rest = &item[1..];
            take_name(&mut rest).zip(Group::read(rest)).expect("stored items are well-formed")
        })
    }

    pub(crate) fn consumer(&self, group: &[u8], name: &[u8]) -> Option<Consumer> {
        self.value(&key(CONSUMER, &[group, name], None)).and_then(Consumer::read)
    }

    pub(crate) fn set_consumer(&mut self, group: &[u8], name: &[u8], consumer: Consumer) {
        let active = consumer.active.unwrap_or(UNKNOWN).to_be_bytes();
        self.set(&key(CONSUMER, &[group, name], None), &[&consumer.seen.to_be_bytes(), &active]);
    }

    pub(crate) fn consumer_count(&self, group: &[u8]) -> usize {
        self.row(key(CONSUMER, &[group], None)).len()
    }

    /// The consumers of a group with their names.
    pub(crate) fn consumers<'a>(
        &'a self,
        group: &[u8],
    ) -> impl Iterator<Item = (Vec<u8>, Consumer)> + use<'a> {
        self.0.range(self.row(key(CONSUMER, &[group], None))).filter_map(|item| {
            let mut rest = &item[1..];
            take_name(&mut rest)?;
            Some((take_name(&mut rest)?, Consumer::read(rest)?))
        })
    }

    /// Removes a consumer and its pending entries. Returns the number of those entries.
    pub(crate) fn remove_consumer(&mut self, group: &[u8], name: &[u8]) -> usize {
        let owned: Vec<Id> = self.owned(group, name, Id::MIN).collect();
        owned.iter().for_each(|id| _ = self.settle(group, *id));
        self.unset(&key(CONSUMER, &[group, name], None));
        owned.len()
    }

    /// Returns the number of pending entries of a group or of one consumer.
    pub(crate) fn pending_count(&self, group: &[u8], consumer: Option<&[u8]>) -> usize {
        self.row(match consumer {
            None => key(PENDING, &[group], None),
            Some(consumer) => key(OWNED, &[group, consumer], None),
        })
        .len()
    }

    pub(crate) fn pending(&self, group: &[u8], id: Id) -> Option<Pending> {
        let key = key(PENDING, &[group], Some(id));
        self.0.look_up(Key::Beginning(&key), |item| Pending::read(item.strip_prefix(&*key)?))?
    }

    /// Iterates over a group's pending entries, starting at `from`.
    pub(crate) fn pending_from<'a>(
        &'a self,
        group: &[u8],
        from: Id,
    ) -> impl DoubleEndedIterator<Item = (Id, Pending)> + use<'a> {
        let behind = behind(key(PENDING, &[group], None));
        let from = self.0.search(&key(PENDING, &[group], Some(from)));
        self.0.scan(from..self.0.search(&behind)).filter_map(|item| {
            let mut rest = &item[1..];
            take_name(&mut rest)?;
            Some((take_id(&mut rest)?, Pending::read(rest)?))
        })
    }

    /// Iterates over a consumer's pending ids, starting at `from`.
    pub(crate) fn owned<'a>(
        &'a self,
        group: &[u8],
        consumer: &[u8],
        from: Id,
    ) -> impl Iterator<Item = Id> + use<'a> {
        let first = key(OWNED, &[group, consumer], Some(from));
        self.0.scan(self.0.search(&first)..).map_while(move |item| {
            take_id(&mut item.strip_prefix(&first[..first.len() - size_of::<Id>()])?)
        })
    }

    /// Assigns an entry to a consumer, in place of any former one.
    pub(crate) fn give(&mut self, group: &[u8], id: Id, pending: &Pending) {
        self.give_after(group, id, &pending.consumer, |_| Some((pending.given, pending.times)));
    }

    /// Like `give`. `next` turns the former number of deliveries into the time and the new number, or declines.
    pub(crate) fn give_after(
        &mut self,
        group: &[u8],
        id: Id,
        consumer: &[u8],
        next: impl FnOnce(Option<u64>) -> Option<(u64, u64)>,
    ) {
        let former = self.pending(group, id);
        let Some((given, times)) = next(former.as_ref().map(|it| it.times)) else { return };
        if former.as_ref().is_none_or(|former| former.consumer != consumer) {
            match former {
                Some(former) => _ = self.unset(&key(OWNED, &[group, &former.consumer], Some(id))),
                None => self.remark(PENDING, group, [None, Some(id)]),
            }
            self.set(&key(OWNED, &[group, consumer], Some(id)), &[]);
        }
        let (given, times) = (given.to_be_bytes(), times.to_be_bytes());
        self.set(&key(PENDING, &[group], Some(id)), &[&given, &times, consumer]);
    }

    /// Removes an entry from the pending list. Returns whether it was pending.
    pub(crate) fn settle(&mut self, group: &[u8], id: Id) -> bool {
        let Some(Pending { consumer, .. }) = self.pending(group, id) else { return false };
        self.remark(PENDING, group, [Some(id), None]);
        self.unset(&key(OWNED, &[group, &consumer], Some(id)));
        self.unset(&key(PENDING, &[group], Some(id)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    #[test]
    fn encoded_group_names_are_prefix_free_and_keep_their_order() {
        let names: [&[u8]; 7] = [b"", b"\0", b"\0\0", b"a", b"a\0", b"a\0b", b"a\xff"];
        let keys = names.map(|name| key(GROUP, &[name], None));
        assert!(keys.is_sorted_by(|one, two| one < two));
        for (name, key) in names.iter().zip(&keys) {
            assert_eq!(take_name(&mut &key[1..]).as_deref(), Some(*name));
            assert_eq!(keys.iter().filter(|other| other.starts_with(key)).count(), 1);
        }
        assert_eq!(behind(vec![3, 255, 255]), [4]);
    }

    #[test]
    fn pending_entries_are_indexed_by_group_and_by_consumer() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let (mut stream, mut model) = (Stream::new(), BTreeMap::<(u8, u128), u8>::new());
        stream.set_head(Head::default());
        for _ in 0..5000 {
            let (group, id) = (rng.random_range(0..3), rng.random_range(0..300));
            let consumer = rng.random_range(0..4);
            match rng.random_range(0..3) {
                0 => {
                    let was_there = model.remove(&(group, id)).is_some();
                    assert_eq!(stream.settle(&[group], Id(id)), was_there);
                }
                _ => {
                    let pending = Pending { consumer: vec![consumer], given: 1, times: 2 };
                    stream.give(&[group], Id(id), &pending);
                    model.insert((group, id), consumer);
                }
            }
        }
        for group in 0..3 {
            let all = model.range((group, 0)..=(group, u128::MAX));
            let found = stream.pending_from(&[group], Id(0)).map(|(id, p)| (id.0, p.consumer[0]));
            assert!(found.eq(all.clone().map(|((_, id), consumer)| (*id, *consumer))));
            for consumer in 0..4 {
                let own = all.clone().filter(|(_, owner)| **owner == consumer);
                let own: Vec<Id> = own.map(|((_, id), _)| Id(*id)).collect();
                assert_eq!(stream.pending_count(&[group], Some(&[consumer])), own.len());
                assert!(stream.owned(&[group], &[consumer], Id(0)).eq(own));
            }
        }
        assert_eq!(stream.remove_consumer(&[1], &[2]), {
            let own = model.iter().filter(|((group, _), owner)| (*group, **owner) == (1, 2));
            own.count()
        });
        let mut copy = Stream::new();
        assert!(stream.items().iter().all(|item| copy.push_item(item)) && copy.complete());
        assert_eq!(copy, stream);
        (0..3).for_each(|group| _ = stream.remove_group(&[group]));
        assert_eq!(stream.items().len(), 1);
    }
}
