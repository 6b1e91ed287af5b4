//! A leaf of the item tree: adjacent items packed into one buffer.

use std::{cmp::Ordering, iter::zip, mem, ops::Range};

use smallvec::SmallVec;

use super::{Node, Place, Put};

/// Maximum bytes per leaf, excluding its longest item. One that was a page has more until it splits.
pub(super) const LEAF_BYTES_MAX: usize = 2048;
/// Maximum items per leaf.
pub(super) const LEAF_ITEMS_MAX: usize = 128;
/// Ranges up to this length are scanned linearly. Their cache misses overlap, unlike those of a
/// binary search.
const NEAR: usize = 16;
/// Number of end offsets stored inline.
const FEW_ENDS: usize = 8;

/// Items packed into one buffer.
#[derive(Clone, Debug, Default)]
pub(super) struct Leaf {
    /// The end offset of each item.
    pub(super) ends: SmallVec<u32, FEW_ENDS>,
    pub(super) bytes: Vec<u8>,
}

/// A search key for sorted items.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Key<'a> {
    /// The whole item.
    Whole(&'a [u8]),
    /// A prefix that only one item has.
    Beginning(&'a [u8]),
}

impl<'a> Key<'a> {
    pub(super) fn bytes(self) -> &'a [u8] {
        let (Key::Whole(bytes) | Key::Beginning(bytes)) = self;
        bytes
    }

    /// Returns the part of `item` to compare with the key.
    pub(super) fn of(self, item: &[u8]) -> &[u8] {
        match self {
            Key::Whole(_) => item,
            Key::Beginning(key) => &item[..item.len().min(key.len())],
        }
    }
}

/// Returns the first eight bytes as a number that preserves the item order.
pub(super) fn prefix(item: &[u8]) -> u64 {
    if let Some(first) = item.first_chunk() {
        return u64::from_be_bytes(*first);
    }
    zip(item, (0..8).rev()).fold(0, |all, (byte, at)| all | u64::from(*byte) << (8 * at))
}

/// Compares two items. Most are so short that calling the system's function would take longer.
#[inline]
pub(super) fn compare(one: &[u8], other: &[u8]) -> Ordering {
    let words = zip(one.as_chunks::<8>().0, other.as_chunks::<8>().0);
    let alike = 8 * words.take_while(|(one, other)| one == other).count();
    (prefix(&one[alike..]), one.len()).cmp(&(prefix(&other[alike..]), other.len()))
}

/// Returns how many of `len` sorted items precede the target. `is_before` breaks ties between equal
/// prefixes.
pub(super) fn search(
    len: usize,
    wanted: u64,
    prefix: impl Fn(usize) -> u64,
    is_before: impl Fn(usize) -> bool,
) -> usize {
    let divide = |(low, high): (usize, usize)| {
        let middle = (low + high) / 2;
        if is_before(middle) { (middle + 1, high) } else { (low, middle) }
    };
    let (mut low, mut high) = (0, len);
    while high - low > NEAR {
        (low, high) = divide((low, high));
    }
    // The items of a stream mostly begin alike.
    if low < high && prefix((low + high) / 2) != wanted {
        let (mut before, mut alike) = (0, 0);
        for prefix in (low..high).map(prefix) {
            before += usize::from(prefix < wanted);
            alike += usize::from(prefix == wanted);
        }
        (low, high) = (low + before, low + before + alike);
    }
    while low < high {
        (low, high) = divide((low, high));
    }
    low
}

impl Leaf {
    pub(super) const fn new() -> Leaf {
        Leaf { ends: SmallVec::new(), bytes: Vec::new() }
    }

    /// Creates a leaf with room for these items, and for one more like them.
    pub(super) fn with_capacity(items: usize, bytes: usize) -> Leaf {
        let bytes = Vec::with_capacity(room(bytes + bytes / items.max(1)));
        Leaf { ends: SmallVec::with_capacity(room(4 * (items + 1)) / 4), bytes }
    }

    /// Creates a leaf with one item and capacity for more of the same length.
    fn with_room(item: &[&[u8]], length: usize) -> Leaf {
        let items = (LEAF_BYTES_MAX / length.max(1)).clamp(1, LEAF_ITEMS_MAX);
        let (ends, bytes) = (SmallVec::with_capacity(items), Vec::with_capacity(items * length));
        let mut leaf = Leaf { ends, bytes };
        leaf.insert(0, item);
        leaf
    }

    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    fn start(&self, at: usize) -> usize {
        at.checked_sub(1).map_or(0, |before| self.ends[before] as usize)
    }

    pub(super) fn get(&self, at: usize) -> &[u8] {
        &self.bytes[self.start(at)..self.ends[at] as usize]
    }

    /// Returns the number of items less than `bytes`. The items must be sorted.
    pub(super) fn search(&self, bytes: &[u8]) -> usize {
        let is_before = |at| compare(self.get(at), bytes).is_lt();
        search(self.len(), prefix(bytes), |at| prefix(self.get(at)), is_before)
    }

    /// Returns the index for `key`, or its insertion point as `Err`.
    pub(super) fn find(&self, key: Key<'_>) -> Result<usize, usize> {
        let at = self.search(key.bytes());
        let is_there = at < self.len() && key.of(self.get(at)) == key.bytes();
        if is_there { Ok(at) } else { Err(at) }
    }

    /// Whether the given items and bytes fit one leaf.
    fn fits(items: usize, bytes: usize) -> bool {
        items <= 1 || (items <= LEAF_ITEMS_MAX && bytes <= LEAF_BYTES_MAX)
    }

    fn insert(&mut self, at: usize, item: &[&[u8]]) {
        let (start, length) = (self.start(at), item.iter().map(|part| part.len()).sum::<usize>());
        let end = self.bytes.len();
        self.bytes.reserve_exact(room(end + length) - end);
        if start == end {
            item.iter().for_each(|part| self.bytes.extend_from_slice(part));
        } else {
            self.bytes.resize(end + length, 0);
            self.bytes.copy_within(start..end, start + length);
            let mut to = start;
            for part in item {
                self.bytes[to..to + part.len()].copy_from_slice(part);
                to += part.len();
            }
        }
        self.ends.reserve_exact(room(4 * (self.ends.len() + 1)) / 4 - self.ends.len());
        self.ends.insert(at, start as u32);
        self.ends[at..].iter_mut().for_each(|end| *end += length as u32);
    }

    /// See [`Node::put`].
    pub(super) fn put(&mut self, place: Place<'_>, item: &[&[u8]]) -> Option<Put> {
        let place = match place {
            Place::Before(at) => Err(at),
            Place::At(at) => Ok(at),
            Place::End => Err(self.len()),
            Place::Of(key) => self.find(key),
        };
        let (Ok(at) | Err(at)) = place;
        let (former, upper) = match place {
            Ok(at) => (Some(self.replace(at, item)?), None),
            Err(at) => (None, self.insert_or_split(at, item).map(Node::Leaf)),
        };
        Some(Put { former, is_first: at == 0, upper })
    }

    /// See [`Node::remove`].
    pub(super) fn take(&mut self, place: Place<'_>) -> (Vec<u8>, bool) {
        let at = match place {
            Place::Before(at) | Place::At(at) => at,
            Place::End => self.len() - 1,
            Place::Of(key) => self.find(key).expect("STORE-4: there is no such item"),
        };
        (self.remove(at), at == 0)
    }

    fn remove(&mut self, at: usize) -> Vec<u8> {
        let removed = self.get(at).to_vec();
        self.remove_range(at..at + 1);
        removed
    }

    /// Removes some items, and returns their bytes.
    pub(super) fn remove_range(&mut self, range: Range<usize>) -> u64 {
        let bytes = self.start(range.start)..self.start(range.end);
        self.bytes.drain(bytes.clone());
        self.ends.drain(range.clone());
        self.ends[range.start..].iter_mut().for_each(|end| *end -= bytes.len() as u32);
        bytes.len() as u64
    }

    /// Replaces an item in place and returns its old length. Returns `None` if the leaf would
    /// overflow, or shrink enough to allow a merge.
    fn replace(&mut self, at: usize, item: &[&[u8]]) -> Option<usize> {
        let (start, end, all) = (self.start(at), self.ends[at] as usize, self.bytes.len());
        let (former, length) = (end - start, item.iter().map(|part| part.len()).sum::<usize>());
        if length < former / 2 || length > former && !Leaf::fits(self.len(), all - former + length)
        {
            return None;
        }
        if length != former {
            if length > former {
                self.bytes.reserve_exact(room(all - former + length) - all);
                self.bytes.resize(all - former + length, 0);
            }
            self.bytes.copy_within(end..all, start + length);
            self.bytes.truncate(all - former + length);
            let moved = |end: &mut u32| *end = (*end as usize - former + length) as u32;
            self.ends[at..].iter_mut().for_each(moved);
        }
        let mut to = start;
        for part in item {
            self.bytes[to..to + part.len()].copy_from_slice(part);
            to += part.len();
        }
        Some(former)
    }

    fn split_off(&mut self, at: usize) -> Leaf {
        let start = self.start(at);
        let mut upper =
            Leaf { ends: self.ends.drain(at..).collect(), bytes: self.bytes.split_off(start) };
        upper.ends.iter_mut().for_each(|end| *end -= start as u32);
        // A leaf that was a page is several times the usual size.
        self.bytes.shrink_to(LEAF_BYTES_MAX);
        upper
    }

    pub(super) fn append(&mut self, upper: &Leaf) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&upper.bytes);
        self.ends.extend(upper.ends.iter().map(|end| end + start as u32));
    }

    /// Returns the index that splits the bytes in half.
    fn middle(&self) -> usize {
        let half = self.bytes.len() / 2;
        self.ends.partition_point(|end| (*end as usize) < half).clamp(1, self.len() - 1)
    }

    /// Inserts an item. Returns a new right sibling if the leaf splits.
    fn insert_or_split(&mut self, at: usize, item: &[&[u8]]) -> Option<Leaf> {
        let length = item.iter().map(|part| part.len()).sum::<usize>();
        if Leaf::fits(self.len() + 1, self.bytes.len() + length) {
            self.insert(at, item);
            return None;
        }
        // More insertions at this end are likely, so keep the full leaf and start a new one.
        if at == self.len() {
            return Some(Leaf::with_room(item, length));
        }
        if at == 0 {
            return Some(mem::replace(self, Leaf::with_room(item, length)));
        }
        let is_long = length > LEAF_BYTES_MAX / 2;
        let cut = if is_long { at } else { self.middle() };
        let mut upper = self.split_off(cut);
        match at.cmp(&cut) {
            Ordering::Greater => upper.insert(at - cut, item),
            // The item falls on the split point. Add it to the shorter half to avoid a third leaf.
            Ordering::Equal if upper.bytes.len() < self.bytes.len() => upper.insert(0, item),
            _ => self.insert(at, item),
        }
        Some(upper)
    }
}

/// Rounds a length up to one of a few size classes, so that freed buffers can be reused.
fn room(length: usize) -> usize {
    match length {
        0..=64 => length.next_multiple_of(16),
        _ => {
            let step = length.next_power_of_two() / 8;
            length.next_multiple_of(step)
        }
    }
}
