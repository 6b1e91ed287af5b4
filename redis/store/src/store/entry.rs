//! A key and its value in a single allocation.
//!
//! ```text
//! flags u8 | version u32 or u64 | [deadline u64] | [database u8] | key length u8 or u32 | key | value
//! ```
//! A lookup touches only that allocation. The overhead is usually 22 bytes, including the reference count.
//! A small [`Collection`] is [`Packed`] there. A larger one has a separate allocation, and so has a long string, so that a new
//! deadline or name copies neither. A cold value has a [`Stub`] in its place.

use std::{fmt, hint::black_box, iter::repeat_n};

use bytes::Bytes;
use quorate_protocol::{FeatureLevel, cold::ColdImage};
use triomphe::{Arc, ArcUnion, ThinArc};

use super::{
    CollectionPart, Deadline, Earliest, Loaded, Now, Text,
    cold::{ColdFile, Stub},
    collection::{Collection, JSON_FORM, Kind, ROPE_FORM},
    hash,
    packing::{self, Packed},
};
use crate::{Database, Version};

const HAS_DEADLINE: u8 = 1;
const IS_PACKED: u8 = 2;
const HAS_LONG_KEY: u8 = 4;
const HAS_LONG_VERSION: u8 = 8;
const HAS_DATABASE: u8 = 16;
/// A longer string has its own allocation.
const INLINE_BYTES_MAX: usize = 4096;
/// The size of an entry without its key, value and deadline, and without a pointer to a value.
const OVERHEAD_BYTES: u64 = 22;
/// The average size of an entry's row in its hash slot, and the size of a collection without its items.
const ROW_BYTES: u64 = 24;
const COLLECTION_BYTES: u64 = 208;
/// The size of a line in the processor's cache.
pub(super) const LINE_BYTES: usize = 64;

/// A database and a key. Addresses are ordered by database, then by key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Address<'a> {
    /// The database.
    pub database: Database,
    /// The key.
    pub key: &'a [u8],
}

impl<'a> Address<'a> {
    /// The address of a key in a database.
    pub fn new(database: Database, key: &'a [u8]) -> Self {
        Address { database, key }
    }
}

/// A stored key and value. It is a pointer, shared with snapshots, and the hash of its key.
#[derive(Clone)]
pub struct Entry(Block);

/// The hash fills the space beside the tag, so only the entries that point to their values pay for that word.
#[derive(Clone)]
enum Block {
    Whole(u32, ThinArc<(), u8>),
    /// The option is empty only during a change.
    Pointing(u32, ThinArc<Option<Outside>, u8>),
}

fn allocate<H>(header: H, parts: [&[u8]; 3]) -> ThinArc<H, u8> {
    let length = parts.iter().map(|part| part.len()).sum();
    let mut block = ThinArc::from_header_and_iter(header, repeat_n(0, length));
    block.with_arc_mut(|block| {
        let mut block = Arc::get_mut(block).expect("a new entry is not shared").slice_mut();
        for part in parts {
            let (here, later) = block.split_at_mut(part.len());
            here.copy_from_slice(part);
            block = later;
        }
    });
    block
}

/// Where a value is that the entry does not hold itself.
type Outside = ArcUnion<Collection, Apart>;

/// Such a place, for a value that is not a collection in memory.
#[derive(Debug)]
pub(super) enum Apart {
    String(Box<[u8]>),
    File(std::sync::Arc<dyn ColdImage>),
}

/// Compares the values, wherever they are.
impl PartialEq for Entry {
    fn eq(&self, other: &Entry) -> bool {
        let head = |entry: &Entry| (entry.version(), entry.deadline());
        self.is(other)
            || (self.address(), head(self)) == (other.address(), head(other))
                && self.holds(other.content())
    }
}

impl Eq for Entry {}

/// A value to store.
#[derive(Clone, Copy)]
pub(crate) enum Content<'a> {
    String(&'a [u8]),
    /// A shared, copy-on-write collection.
    Collection(&'a Arc<Collection>),
    /// The value of an entry, other than a short string. It stays where it is.
    Shared(&'a Entry),
}

impl Content<'_> {
    pub(super) fn is_collection(self) -> bool {
        match self {
            Content::String(_) => false,
            Content::Collection(_) => true,
            Content::Shared(entry) => entry.is_collection(),
        }
    }

    /// The length of a new string, or else 0.
    pub(crate) fn len(self) -> usize {
        if let Content::String(value) = self { value.len() } else { 0 }
    }
}

/// Rounds a size up as allocators do: there are four sizes for each power of two.
fn allocated(bytes: u64) -> u64 {
    bytes.next_multiple_of((bytes.next_power_of_two() / 8).max(16))
}

impl Entry {
    /// An entry that holds a string.
    pub fn of_string(
        address: Address<'_>,
        value: &[u8],
        version: Version,
        deadline: Option<Deadline>,
    ) -> Entry {
        Entry::new(address, Content::String(value), version, deadline)
    }

    pub(crate) fn new(
        address: Address<'_>,
        content: Content<'_>,
        version: Version,
        deadline: Option<Deadline>,
    ) -> Entry {
        let of = |flags, tail: &[u8], outside| {
            Entry::of_parts(address, (flags, tail, outside), version, deadline)
        };
        match content {
            Content::String(value) if value.len() <= INLINE_BYTES_MAX => of(0, value, None),
            Content::String(value) => {
                of(0, &[], Some(Outside::from_second(Arc::new(Apart::String(value.into())))))
            }
            Content::Collection(collection) => match packing::pack(collection) {
                Some(packed) => of(IS_PACKED, &packed, None),
                None => of(0, &[], Some(Outside::from_first(collection.clone()))),
            },
            Content::Shared(entry) => {
                of(entry.bytes()[0] & IS_PACKED, entry.tail(), entry.outside().cloned())
            }
        }
    }

    /// Returns this entry with a stub in place of its value.
    pub(super) fn with_stub(&self, file: &ColdFile, stub: Stub) -> Entry {
        let file = Some(Outside::from_second(file.place.clone()));
        let (stub, len) = stub.to_bytes();
        Entry::of_parts(self.address(), (0, &stub[..len], file), self.version(), self.deadline())
    }

    fn of_parts(
        Address { database, key }: Address<'_>,
        (flags, tail, outside): (u8, &[u8], Option<Outside>),
        version: Version,
        deadline: Option<Deadline>,
    ) -> Entry {
        let (mut head, mut used) = ([0; 32], 1);
        head[0] = flags;
        // A field takes its short length, unless it sets its flag.
        for (number, flag, is_set, [short, long]) in [
            (version.0, HAS_LONG_VERSION, version.0 > u32::MAX.into(), [4, 8]),
            (deadline.map_or(0, |at| at.0), HAS_DEADLINE, deadline.is_some(), [0, 8]),
            (database.0.into(), HAS_DATABASE, database.0 > 0, [0, 1]),
            (key.len() as u64, HAS_LONG_KEY, key.len() > u8::MAX.into(), [1, 4]),
        ] {
            head[used..used + 8].copy_from_slice(&number.to_le_bytes());
            head[0] |= if is_set { flag } else { 0 };
            used += if is_set { long } else { short };
        }
        let parts = [&head[..used], key, tail];
        Entry(match outside {
            None => Block::Whole(hash(key), allocate((), parts)),
            outside => Block::Pointing(hash(key), allocate(outside, parts)),
        })
    }

    #[inline]
    fn bytes(&self) -> &[u8] {
        match &self.0 {
            Block::Whole(_, block) => &block.slice,
            Block::Pointing(_, block) => &block.slice,
        }
    }

    /// The hash of its key. It does not read the allocation.
    #[inline]
    pub(super) fn hash(&self) -> u32 {
        let (Block::Whole(hash, _) | Block::Pointing(hash, _)) = self.0;
        hash
    }

    /// Whether both are the same allocation.
    pub(crate) fn is(&self, other: &Entry) -> bool {
        std::ptr::eq(self.bytes(), other.bytes())
    }

    /// A number that no other entry has while this one exists.
    pub(super) fn identity(&self) -> usize {
        self.bytes().as_ptr().addr()
    }

    /// Like `is`, for a lent key, whose every change raises its version. It still holds after the value has become cold.
    pub(super) fn is_still(&self, former: &Entry) -> bool {
        let is_cold = self.stub().is_some() || self.is_paged();
        self.is(former) || is_cold && self.version() == former.version()
    }

    /// Loads the first bytes into the processor's cache.
    pub(super) fn touch(&self, bytes: usize) {
        let lines = self.bytes().iter().take(bytes).step_by(LINE_BYTES);
        black_box(lines.fold(0, |all, byte| all ^ byte));
    }

    /// Overwrites the string in place, without allocating, and returns whether that succeeded. The
    /// entry must be unshared, the lengths must match, and both or neither must have a deadline.
    pub(crate) fn renew(
        &mut self,
        content: Content<'_>,
        version: Version,
        deadline: Option<Deadline>,
    ) -> bool {
        let ((_, from), Content::String(value)) = (self.key_range(), content) else { return false };
        let is_inline = self.outside().is_none() && self.packed().is_none();
        let (is_alike, at) = (
            self.has_deadline() == deadline.is_some() && self.can_take(version),
            self.deadline_at(),
        );
        if !is_inline || !is_alike || self.bytes().len() - from != value.len() {
            return false;
        }
        let Block::Whole(_, block) = &mut self.0 else { return false };
        block.with_arc_mut(|block| {
            let Some(block) = Arc::get_mut(block) else { return false };
            let block = block.slice_mut();
            put_version(block, version);
            if let Some(deadline) = deadline {
                block[at..at + 8].copy_from_slice(&deadline.0.to_le_bytes());
            }
            block[from..].copy_from_slice(value);
            true
        })
    }

    /// Encodes a collection's items from index `from` until they reach `bytes_max`, and also returns the next index. Field
    /// deadlines are relative to log time `since`. Returns `None` for a string that is stored in one piece.
    pub fn part(
        &self,
        from: usize,
        bytes_max: usize,
        since: u64,
    ) -> Option<(CollectionPart, Bytes, usize)> {
        Some(self.collection()?.part(from, bytes_max, since))
    }

    #[inline]
    fn outside(&self) -> Option<&Outside> {
        let Block::Pointing(_, block) = &self.0 else { return None };
        block.header.header.as_ref()
    }

    /// Returns the collection, unless it is packed or has a stub. Read its items through [`Entry::collection`].
    #[inline]
    pub(super) fn resident(&self) -> Option<&Collection> {
        Some(self.outside()?.as_first()?.get())
    }

    #[inline]
    fn packed(&self) -> Option<Packed<'_>> {
        (self.bytes()[0] & IS_PACKED != 0).then(|| Packed(self.tail()))
    }

    /// Returns where the value is, if it is cold.
    #[inline]
    pub(super) fn stub(&self) -> Option<(&std::sync::Arc<dyn ColdImage>, Stub)> {
        let Apart::File(file) = self.outside()?.as_second()?.get() else { return None };
        Some((file, Stub::from_bytes(self.tail())))
    }

    /// Returns the string, if it is in memory in one piece.
    #[inline]
    pub(crate) fn flat(&self) -> Option<&[u8]> {
        match self.outside().map(|outside| outside.as_second().map(|apart| apart.get())) {
            None if self.packed().is_none() => Some(self.tail()),
            Some(Some(Apart::String(value))) => Some(value),
            _ => None,
        }
    }

    /// Returns the collection, or `None` for a flat string. A cold one is read from its file.
    pub(crate) fn collection(&self) -> Option<Arc<Collection>> {
        if let Some(packed) = self.packed() {
            return Some(Arc::new(packed.unpack()));
        }
        if let Some(collection) = self.outside()?.as_first() {
            // The pages that the caller reads are freed with its copy.
            return Some(match collection.is_paged() {
                true => Arc::new(collection.get().clone()),
                false => collection.clone_arc(),
            });
        }
        let (file, stub) = self.stub().filter(|(_, stub)| stub.kind() != Kind::String)?;
        let collection = stub.collection(&file.read(stub.block));
        Some(Arc::new(collection.expect("STORE-7: a block has the items of its collection")))
    }

    /// Whether it is a large collection with items on disk. Replicas differ in that.
    pub fn is_paged(&self) -> bool {
        self.resident().is_some_and(Collection::is_paged)
    }

    /// Tells the disk that the value will be read soon, if it has a stub.
    pub(crate) fn read_ahead(&self) {
        self.stub().into_iter().for_each(|(file, stub)| file.read_ahead(stub.block));
    }

    /// Returns the value. A cold one is read from its file.
    pub(crate) fn load(&self) -> Loaded {
        self.collection().map_or_else(|| Loaded::String(self.taken_for_text()), Loaded::Collection)
    }

    /// The type of its value.
    #[inline]
    pub fn kind(&self) -> Kind {
        Kind::of_form(self.form())
    }

    /// The form of a collection, or 0 for a flat string.
    #[inline]
    pub(super) fn form(&self) -> u8 {
        match (self.resident(), self.packed()) {
            (Some(collection), _) => collection.form(),
            (_, Some(packed)) => packed.form(),
            _ => self.stub().map_or(0, |(_, stub)| stub.form),
        }
    }

    /// Whether the value consists of items.
    pub(crate) fn is_collection(&self) -> bool {
        self.form() != 0
    }

    pub(crate) fn is_rope(&self) -> bool {
        self.form() == ROPE_FORM
    }

    pub(crate) fn is_json(&self) -> bool {
        self.form() == JSON_FORM
    }

    /// The name that TYPE reports.
    pub(crate) fn type_name(&self) -> &'static str {
        if self.is_json() { "ReJSON-RL" } else { self.kind().name() }
    }

    /// The number of items of a collection; 1 for a string that is stored in one piece.
    pub fn item_count(&self) -> usize {
        match (self.resident(), self.packed()) {
            (Some(collection), _) => collection.items().len(),
            (_, Some(packed)) => packed.len(),
            _ => self.stub().map_or(1, |(_, stub)| stub.items.into()),
        }
    }

    /// Whether the value equals `content`.
    pub(crate) fn holds(&self, content: Content<'_>) -> bool {
        match content {
            Content::Collection(other) => self.collection().as_ref() == Some(other),
            Content::Shared(other) => self.holds(other.load().content()),
            Content::String(value) => self.text().is_some_and(|text| text.is(value)),
        }
    }

    /// The value, for another entry. A cold one is not read.
    pub(crate) fn content(&self) -> Content<'_> {
        let inline = self.flat().filter(|_| self.outside().is_none());
        inline.map_or(Content::Shared(self), Content::String)
    }

    /// Modifies the collection and sets the version. Copies shared data first, and loads cold data.
    pub(crate) fn change<T>(
        &mut self,
        version: Version,
        change: impl FnOnce(&mut Collection) -> T,
    ) -> T {
        let may_stay = self.resident().is_some() && self.can_take(version);
        let block = match &mut self.0 {
            Block::Pointing(_, block) if may_stay && ThinArc::strong_count(block) == 1 => {
                Some(block)
            }
            _ => None,
        };
        let Some(block) = block else {
            let mut collection = self.collection().expect("STORE-5: it is a string");
            let own = Arc::make_mut(&mut collection);
            let answer = change(own);
            own.unpin();
            *self = Entry::new(
                self.address(),
                Content::Collection(&collection),
                version,
                self.deadline(),
            );
            return answer;
        };
        let answer = block.with_arc_mut(|block| {
            let block = Arc::get_mut(block).expect("the entry is not shared");
            put_version(block.slice_mut(), version);
            let outside = block.header_mut();
            let taken = outside.take().and_then(|taken| Some(taken.as_first()?.clone_arc()));
            let mut collection = taken.expect("STORE-5: it is a string");
            let own = Arc::make_mut(&mut collection);
            let answer = change(own);
            own.unpin();
            *outside = Some(Outside::from_first(collection));
            answer
        });
        if let Some(packed) = self.resident().and_then(packing::pack) {
            *self = Entry::of_parts(
                self.address(),
                (IS_PACKED, &packed, None),
                version,
                self.deadline(),
            );
        }
        answer
    }

    #[inline]
    fn field<const N: usize>(&self, at: usize) -> [u8; N] {
        *self.bytes()[at..].first_chunk().expect("an entry has the fields that its flags name")
    }

    #[inline]
    fn has(&self, flag: u8) -> bool {
        self.bytes()[0] & flag != 0
    }

    /// Whether a version fits the place of its own.
    fn can_take(&self, version: Version) -> bool {
        self.has(HAS_LONG_VERSION) || version.0 <= u32::MAX.into()
    }

    #[inline]
    fn deadline_at(&self) -> usize {
        5 + 4 * usize::from(self.has(HAS_LONG_VERSION))
    }

    #[inline]
    fn database_at(&self) -> usize {
        self.deadline_at() + 8 * usize::from(self.has_deadline())
    }

    fn has_deadline(&self) -> bool {
        self.bytes()[0] & HAS_DEADLINE != 0
    }

    /// Where the key begins, and where it ends.
    #[inline]
    fn key_range(&self) -> (usize, usize) {
        let at = self.database_at() + usize::from(self.has(HAS_DATABASE));
        match self.has(HAS_LONG_KEY) {
            true => (at + 4, at + 4 + u32::from_le_bytes(self.field(at)) as usize),
            false => (at + 1, at + 1 + usize::from(self.bytes()[at])),
        }
    }

    #[inline]
    /// Its database and key.
    pub fn address(&self) -> Address<'_> {
        let (from, to) = self.key_range();
        Address { database: self.database(), key: &self.bytes()[from..to] }
    }

    /// The database that it is stored in. After a `SWAPDB`, clients may know it by another number: see [`Numbering`](crate::Numbering).
    pub fn database(&self) -> Database {
        Database(if self.has(HAS_DATABASE) { self.bytes()[self.database_at()] } else { 0 })
    }

    /// Its key.
    pub fn key(&self) -> &[u8] {
        self.address().key
    }

    /// Its version.
    pub fn version(&self) -> Version {
        match self.has(HAS_LONG_VERSION) {
            true => Version(u64::from_le_bytes(self.field(1))),
            false => Version(u32::from_le_bytes(self.field(1)).into()),
        }
    }

    /// When it expires.
    pub fn deadline(&self) -> Option<Deadline> {
        self.has_deadline().then(|| Deadline(u64::from_le_bytes(self.field(self.deadline_at()))))
    }

    /// Returns the earliest deadline of the key and its hash fields.
    pub(crate) fn due(&self) -> Earliest {
        Earliest::of(self.deadline()).min(self.fields_due())
    }

    /// Returns the earliest deadline of its hash fields.
    pub(super) fn fields_due(&self) -> Earliest {
        let due = self.resident().map(Collection::due).or_else(|| self.packed().map(Packed::due));
        due.unwrap_or(Earliest::NEVER)
    }

    /// Whether the deadline has passed. An expired entry counts as absent even before it is
    /// removed.
    pub(crate) fn has_expired(&self, now: Now) -> bool {
        self.deadline().is_some_and(|deadline| deadline.has_passed(now))
    }

    /// The bytes behind the key: a short string, a packed collection, a stub, or none.
    fn tail(&self) -> &[u8] {
        &self.bytes()[self.key_range().1..]
    }

    /// Returns the string, or `None` for other types. A cold one is read from its file when its bytes are needed.
    pub fn text(&self) -> Option<Text> {
        (self.kind() == Kind::String).then(|| self.taken_for_text())
    }

    /// Like `text`, but treats other types as an empty string, as some commands do below
    /// feature level 2.
    pub(crate) fn taken_for_text(&self) -> Text {
        Text::of(self.clone())
    }

    /// Bytes of key and value.
    pub fn weight(&self) -> u64 {
        self.key().len() as u64 + self.value_bytes()
    }

    /// The bytes of a string, or those of a collection's items.
    pub(super) fn value_bytes(&self) -> u64 {
        match (self.flat(), self.resident(), self.packed()) {
            (Some(value), ..) => value.len() as u64,
            (_, Some(collection), _) => collection.bytes(),
            (.., Some(packed)) => packed.bytes(),
            _ => self.stub().map_or(0, |(_, stub)| stub.block.bytes.into()),
        }
    }

    /// Estimates the memory that it takes while its value is in memory. All replicas estimate the same.
    pub(crate) fn memory_bytes(&self, level: FeatureLevel) -> u64 {
        let stored = self.resident().filter(|_| self.is_rope()).map(|rope| rope.items().bytes());
        let (bytes, items) = (stored.unwrap_or_else(|| self.value_bytes()), self.item_count());
        let (inline, outside) = match packing::estimate(self.form(), items, bytes) {
            Some(packed) => (packed, 0),
            // Leaves have spare room, and branches lead to them.
            None if self.is_collection() => (0, COLLECTION_BYTES + bytes + bytes / 5),
            None if bytes <= INLINE_BYTES_MAX as u64 => (bytes, 0),
            None => (0, allocated(bytes)),
        };
        // Below that level, older replicas count the pointer for every entry.
        let words = u64::from(self.has_deadline())
            + u64::from(outside > 0 || !level.rules().counts_small_entries());
        let head = OVERHEAD_BYTES + 8 * words + self.key().len() as u64;
        ROW_BYTES + allocated(head + inline) + outside
    }
}

/// Overwrites the version in an entry's bytes; see [`Entry::can_take`].
fn put_version(bytes: &mut [u8], Version(version): Version) {
    match bytes[0] & HAS_LONG_VERSION {
        0 => bytes[1..5].copy_from_slice(&(version as u32).to_le_bytes()),
        _ => bytes[1..9].copy_from_slice(&version.to_le_bytes()),
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (key, value) = (self.key().escape_ascii(), self.weight() - self.key().len() as u64);
        write!(f, "{key}={value} bytes {}", self.version())?;
        self.deadline().map_or(Ok(()), |deadline| write!(f, " until {deadline:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_returns_its_key_value_version_and_deadline() {
        let long = vec![7; 70_000];
        for (database, key, value, version, deadline) in [
            (0, &b""[..], &b""[..], 1, None),
            (255, b"k", b"value", u64::MAX, Some(Deadline::in_log(0))),
            (3, &long[..65_536], &long, 5, Some(Deadline::by_calendar(u64::MAX))),
        ] {
            let address = Address { database: Database(database), key };
            let entry = Entry::of_string(address, value, Version(version), deadline);
            assert_eq!((entry.address(), entry.flat()), (address, Some(value)));
            assert_eq!((entry.version(), entry.deadline()), (Version(version), deadline));
            assert_eq!(entry.text().map(Text::into_bytes).as_deref(), Some(value));
            assert_eq!(entry.weight(), (key.len() + value.len()) as u64);
        }
    }
}
