//! Access to values that may be cold.

use std::{cell::OnceCell, ops::Range, sync::OnceLock};

use bytes::Bytes;
use elsa::FrozenBTreeMap;
use triomphe::Arc;

use super::{Collection, Content, Deadline, Entry};

/// Replies copy values up to this size, and share the entry for longer ones.
const COPIED_BYTES_MAX: usize = 512;

/// An entry that holds a string. Only this type gives access to the bytes, so no command can skip the type check.
#[derive(Clone)]
pub struct Text {
    entry: Entry,
    /// All bytes of a cold string or a rope, once they were needed.
    whole: OnceLock<Bytes>,
}

impl Text {
    /// Another type than a string counts as empty.
    pub(super) fn of(entry: Entry) -> Text {
        Text { entry, whole: OnceLock::new() }
    }

    pub(crate) fn len(&self) -> usize {
        match (self.entry.flat(), self.entry.resident()) {
            (Some(value), _) => value.len(),
            (_, Some(Collection::Rope(rope))) => rope.len(),
            _ if self.entry.is_collection() => 0,
            _ => self.entry.value_bytes() as usize,
        }
    }

    pub(crate) fn is_rope(&self) -> bool {
        self.entry.is_rope()
    }

    /// All bytes. That copies a rope, so most commands use [`Text::visit`].
    pub(crate) fn value(&self) -> &[u8] {
        self.entry.flat().unwrap_or_else(|| self.whole.get_or_init(|| self.load()))
    }

    fn load(&self) -> Bytes {
        match self.entry.stub() {
            Some((file, stub)) if stub.form == 0 => file.read(stub.block),
            _ => self.copy(0..self.len()).into(),
        }
    }

    /// All bytes, unless they are too many for a number.
    pub(crate) fn short(&self) -> Option<&[u8]> {
        (!self.is_rope()).then(|| self.value())
    }

    /// Gives `visit` the bytes of a range in order, for as long as it returns true. The range ends with the string at the latest.
    pub(crate) fn visit(&self, range: Range<usize>, mut visit: impl FnMut(&[u8]) -> bool) {
        let range = range.start..range.end.min(self.len());
        match self.entry.resident() {
            _ if range.is_empty() => {}
            Some(Collection::Rope(rope)) => rope.visit(range, visit),
            _ => _ = visit(&self.value()[range]),
        }
    }

    /// Copies the bytes of a range.
    pub(crate) fn copy(&self, range: Range<usize>) -> Vec<u8> {
        let mut copy = Vec::with_capacity(range.len());
        self.visit(range, |part| {
            copy.extend_from_slice(part);
            true
        });
        copy
    }

    /// Whether it has these bytes.
    pub(crate) fn is(&self, value: &[u8]) -> bool {
        self.len() == value.len() && self.value() == value
    }

    /// The value, for an answer.
    pub fn into_bytes(mut self) -> Bytes {
        match self.entry.flat() {
            Some(value) if value.len() <= COPIED_BYTES_MAX => Bytes::copy_from_slice(value),
            Some(_) => Bytes::from_owner(self),
            None => self.whole.take().unwrap_or_else(|| self.load()),
        }
    }

    /// The entry, for a change that keeps its value.
    pub(crate) fn entry(&self) -> &Entry {
        &self.entry
    }

    pub(crate) fn deadline(&self) -> Option<Deadline> {
        self.entry.deadline()
    }
}

impl AsRef<[u8]> for Text {
    fn as_ref(&self) -> &[u8] {
        self.value()
    }
}

/// An entry's value, in memory.
pub(crate) enum Loaded {
    String(Text),
    Collection(Arc<Collection>),
}

impl Loaded {
    pub(crate) fn content(&self) -> Content<'_> {
        match self {
            Loaded::String(text) => Content::String(text.value()),
            Loaded::Collection(collection) => Content::Collection(collection),
        }
    }
}

/// A borrowed value.
#[derive(Clone, Copy)]
pub(crate) enum View<'a> {
    String(&'a Text),
    Collection(&'a Collection),
}

/// Keeps the cold and packed values that a command has read until it ends, so that it can borrow them like the others. Each is
/// kept once, with its entry. Most commands have one at most.
#[derive(Default)]
pub(crate) struct Loads {
    first: OnceCell<(Entry, Loaded)>,
    others: FrozenBTreeMap<usize, Box<(Entry, Loaded)>>,
}

impl Loads {
    fn load(&self, entry: &Entry) -> &Loaded {
        let load = || (entry.clone(), entry.text().map_or_else(|| entry.load(), Loaded::String));
        let (first, loaded) = self.first.get_or_init(load);
        if first.is(entry) {
            return loaded;
        }
        let insert = || self.others.insert(entry.identity(), Box::new(load()));
        &self.others.get(&entry.identity()).unwrap_or_else(insert).1
    }

    #[inline]
    pub(crate) fn view<'a>(&'a self, entry: &'a Entry) -> View<'a> {
        match entry.resident() {
            Some(collection) if !collection.is_paged() && !entry.is_rope() => {
                View::Collection(collection)
            }
            _ => match self.load(entry) {
                Loaded::String(text) => View::String(text),
                Loaded::Collection(collection) => View::Collection(collection),
            },
        }
    }
}
