//! A key and its value in a single allocation.
//!
//! ```text
//! flags u8 | version u64 | [deadline u64] | key length u24 | key | value
//! ```
//! A lookup touches only that allocation. The overhead is 36 bytes, including the reference count.
//! A [`Collection`] has a separate allocation. A cold value has a [`Stub`] in its place.

use std::{fmt, hint::black_box, iter::repeat_n};

use bytes::Bytes;
use quorate_protocol::cold::ColdImage;
use triomphe::{Arc, ArcUnion, ThinArc};

use super::{
    CollectionPart, Deadline, Earliest, Loaded, Now, Text,
    cold::{ColdFile, Stub},
    collection::{Collection, Kind},
};
use crate::{Database, Version};

/// Flags: the database, and whether there is a deadline.
const DATABASE: u8 = 0x0f;
const HAS_DEADLINE: u8 = 0x10;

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

/// A stored key and value. It is a one-word pointer, shared with snapshots.
#[derive(Clone)]
pub struct Entry(ThinArc<Option<Outside>, u8>);

/// Where a value is that the entry does not hold itself.
type Outside = ArcUnion<Collection, ColdFile>;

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
    /// A string, given in parts.
    Parts(&'a [&'a [u8]]),
    /// A shared, copy-on-write collection.
    Collection(&'a Arc<Collection>),
    /// The collection or the cold value of an entry. It stays where it is.
    Shared(&'a Entry),
}

impl Content<'_> {
    /// Calls `take` with the parts of the bytes that follow the key in an entry.
    fn with_parts<T>(self, take: impl FnOnce(&[&[u8]]) -> T) -> T {
        match self {
            Content::String(value) => take(&[value]),
            Content::Parts(parts) => take(parts),
            Content::Collection(_) => take(&[]),
            Content::Shared(entry) => take(&[entry.tail()]),
        }
    }

    pub(super) fn is_collection(self) -> bool {
        match self {
            Content::String(_) | Content::Parts(_) => false,
            Content::Collection(_) => true,
            Content::Shared(entry) => entry.kind() != Kind::String,
        }
    }

    /// The number of those bytes.
    pub(crate) fn len(self) -> usize {
        self.with_parts(|parts| parts.iter().map(|part| part.len()).sum())
    }
}

/// Concatenates `parts` into `block`.
fn fill<'a>(mut block: &mut [u8], parts: impl IntoIterator<Item = &'a &'a [u8]>) {
    for part in parts {
        let (here, later) = block.split_at_mut(part.len());
        here.copy_from_slice(part);
        block = later;
    }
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
        let outside = match content {
            Content::String(_) | Content::Parts(_) => None,
            Content::Collection(collection) => Some(Outside::from_first(collection.clone())),
            Content::Shared(entry) => entry.outside().cloned(),
        };
        content.with_parts(|value| Entry::of_parts(address, value, outside, version, deadline))
    }

    /// Returns this entry with a stub in place of its value.
    pub(super) fn with_stub(&self, file: &Arc<ColdFile>, stub: Stub) -> Entry {
        let file = Some(Outside::from_second(file.clone()));
        let (stub, len) = stub.to_bytes();
        Entry::of_parts(self.address(), &[&stub[..len]], file, self.version(), self.deadline())
    }

    fn of_parts(
        Address { database, key }: Address<'_>,
        value: &[&[u8]],
        outside: Option<Outside>,
        version: Version,
        deadline: Option<Deadline>,
    ) -> Entry {
        let mut head = [0; 20];
        head[0] = database.0 | if deadline.is_some() { HAS_DEADLINE } else { 0 };
        head[1..9].copy_from_slice(&version.0.to_le_bytes());
        head[9..17].copy_from_slice(&deadline.map_or(0, |at| at.0).to_le_bytes());
        let at = if deadline.is_some() { 17 } else { 9 };
        head[at..at + 3].copy_from_slice(&(key.len() as u32).to_le_bytes()[..3]);
        let head = &head[..at + 3];
        let length = head.len() + key.len() + value.iter().map(|part| part.len()).sum::<usize>();
        let mut block = ThinArc::from_header_and_iter(outside, repeat_n(0, length));
        block.with_arc_mut(|block| {
            let block = Arc::get_mut(block).expect("a new entry is not shared").slice_mut();
            fill(block, [head, key].iter().chain(value));
        });
        Entry(block)
    }

    fn bytes(&self) -> &[u8] {
        &self.0.slice
    }

    /// Whether both are the same allocation.
    pub(super) fn is(&self, other: &Entry) -> bool {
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
        let (_, from) = self.key_range();
        let is_string =
            self.outside().is_none() && matches!(content, Content::String(_) | Content::Parts(_));
        let is_alike = self.has_deadline() == deadline.is_some();
        if !is_string || !is_alike || self.bytes().len() - from != content.len() {
            return false;
        }
        self.0.with_arc_mut(|block| {
            let Some(block) = Arc::get_mut(block) else { return false };
            let block = block.slice_mut();
            block[1..9].copy_from_slice(&version.0.to_le_bytes());
            if let Some(deadline) = deadline {
                block[9..17].copy_from_slice(&deadline.0.to_le_bytes());
            }
            content.with_parts(|value| fill(&mut block[from..], value));
            true
        })
    }

    /// Encodes a collection's items from index `from` until they reach `bytes_max`, and also returns the next index. Field
    /// deadlines are relative to log time `since`. Returns `None` for a string.
    pub fn part(
        &self,
        from: usize,
        bytes_max: usize,
        since: u64,
    ) -> Option<(CollectionPart, Bytes, usize)> {
        Some(self.collection()?.part(from, bytes_max, since))
    }

    fn outside(&self) -> Option<&Outside> {
        self.0.header.header.as_ref()
    }

    /// Returns the collection, unless it has a stub. Read its items through [`Entry::collection`].
    #[inline]
    pub(super) fn resident(&self) -> Option<&Collection> {
        Some(self.outside()?.as_first()?.get())
    }

    /// Returns where the value is, if it is cold.
    #[inline]
    pub(super) fn stub(&self) -> Option<(&std::sync::Arc<dyn ColdImage>, Stub)> {
        Some((&self.outside()?.as_second()?.get().0, Stub::from_bytes(self.tail())))
    }

    /// Returns the collection, or `None` for a string. A cold one is read from its file.
    pub(crate) fn collection(&self) -> Option<Arc<Collection>> {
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
        match self.resident() {
            Some(collection) => collection.kind(),
            None => self.stub().map_or(Kind::String, |(_, stub)| stub.kind()),
        }
    }

    /// The form of a collection, or 0 for a string.
    pub(super) fn form(&self) -> u8 {
        match self.resident() {
            Some(collection) => collection.form(),
            None => self.stub().map_or(0, |(_, stub)| stub.form),
        }
    }

    /// The number of items of a collection; 1 for a string.
    pub fn item_count(&self) -> usize {
        match self.resident() {
            Some(collection) => collection.items().len(),
            None => self.stub().map_or(1, |(_, stub)| stub.items.into()),
        }
    }

    /// Whether the value equals `content`.
    pub(crate) fn holds(&self, content: Content<'_>) -> bool {
        match content {
            Content::Collection(other) => self.collection().as_ref() == Some(other),
            Content::Shared(other) => self.holds(other.load().content()),
            string => {
                let is_same =
                    |text: Text| string.with_parts(|parts| text.value() == parts.concat());
                self.text().is_some_and(is_same)
            }
        }
    }

    /// The value, for another entry. A cold one is not read.
    pub(crate) fn content(&self) -> Content<'_> {
        self.outside().map_or(Content::String(self.tail()), |_| Content::Shared(self))
    }

    /// Modifies the collection and sets the version. Copies shared data first, and loads cold data.
    pub(crate) fn change<T>(
        &mut self,
        version: Version,
        change: impl FnOnce(&mut Collection) -> T,
    ) -> T {
        if ThinArc::strong_count(&self.0) > 1 || self.resident().is_none() {
            *self = Entry::new(self.address(), self.load().content(), version, self.deadline());
        }
        self.0.with_arc_mut(|block| {
            let block = Arc::get_mut(block).expect("the entry is not shared");
            block.slice_mut()[1..9].copy_from_slice(&version.0.to_le_bytes());
            let outside = block.header_mut();
            let taken = outside.take().and_then(|taken| Some(taken.as_first()?.clone_arc()));
            let mut collection = taken.expect("STORE-5: it is a string");
            let own = Arc::make_mut(&mut collection);
            let answer = change(own);
            own.unpin();
            *outside = Some(Outside::from_first(collection));
            answer
        })
    }

    fn number(&self, at: usize) -> u64 {
        let bytes = self.bytes()[at..at + 8].try_into().expect("eight bytes");
        u64::from_le_bytes(bytes)
    }

    fn has_deadline(&self) -> bool {
        self.bytes()[0] & HAS_DEADLINE != 0
    }

    /// Where the key begins, and where it ends.
    #[inline]
    fn key_range(&self) -> (usize, usize) {
        let at = if self.has_deadline() { 17 } else { 9 };
        let length = [self.bytes()[at], self.bytes()[at + 1], self.bytes()[at + 2], 0];
        (at + 3, at + 3 + u32::from_le_bytes(length) as usize)
    }

    #[inline]
    /// Its database and key.
    pub fn address(&self) -> Address<'_> {
        let (from, to) = self.key_range();
        Address { database: self.database(), key: &self.bytes()[from..to] }
    }

    /// The database that it is in.
    pub fn database(&self) -> Database {
        Database(self.bytes()[0] & DATABASE)
    }

    /// Its key.
    pub fn key(&self) -> &[u8] {
        self.address().key
    }

    /// Its version.
    pub fn version(&self) -> Version {
        Version(self.number(1))
    }

    /// When it expires.
    pub fn deadline(&self) -> Option<Deadline> {
        self.has_deadline().then(|| Deadline(self.number(9)))
    }

    /// Returns the earliest deadline of the key and its hash fields.
    pub(crate) fn due(&self) -> Earliest {
        let field = self.resident().map_or(Earliest::NEVER, Collection::due);
        Earliest::of(self.deadline()).min(field)
    }

    /// Whether the deadline has passed. An expired entry counts as absent even before it is
    /// removed.
    pub(crate) fn has_expired(&self, now: Now) -> bool {
        self.deadline().is_some_and(|deadline| deadline.has_passed(now))
    }

    /// The bytes behind the key: a string, a stub, or none.
    pub(super) fn tail(&self) -> &[u8] {
        &self.bytes()[self.key_range().1..]
    }

    /// Returns the string, or `None` for other types. A cold one is read from its file.
    pub fn text(&self) -> Option<Text> {
        (self.kind() == Kind::String).then(|| self.taken_for_text())
    }

    /// Like `text`, but treats other types as an empty string, as some commands do below
    /// [`CORRECTIONS`](super::CORRECTIONS).
    pub(crate) fn taken_for_text(&self) -> Text {
        let block = self.stub().map(|(file, stub)| match stub.kind() {
            Kind::String => file.read(stub.block),
            _ => Bytes::new(),
        });
        Text { entry: self.clone(), block }
    }

    /// Bytes of key and value.
    pub fn weight(&self) -> u64 {
        if let Some((_, stub)) = self.stub() {
            return self.key().len() as u64 + u64::from(stub.block.bytes);
        }
        let bytes = (self.bytes().len() - if self.has_deadline() { 20 } else { 12 }) as u64;
        bytes + self.resident().map_or(0, Collection::bytes)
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
            (15, b"k", b"value", u64::MAX, Some(Deadline::in_log(0))),
            (3, &long[..65_536], &long, 5, Some(Deadline::by_calendar(u64::MAX))),
        ] {
            let address = Address { database: Database(database), key };
            let (first, second) = value.split_at(value.len() / 2);
            let content = Content::Parts(&[first, second]);
            let entry = Entry::new(address, content, Version(version), deadline);
            assert_eq!((entry.address(), entry.tail()), (address, value));
            assert_eq!((entry.version(), entry.deadline()), (Version(version), deadline));
            assert_eq!(entry.text().map(Text::into_bytes).as_deref(), Some(value));
            assert_eq!(entry.weight(), (key.len() + value.len()) as u64);
        }
    }
}
