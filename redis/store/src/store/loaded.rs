//! Access to values that may be cold.

use bytes::Bytes;
use elsa::FrozenBTreeMap;
use triomphe::Arc;

use super::{Collection, Content, Deadline, Entry};
use crate::Version;

/// Replies copy values up to this size, and share the entry for longer ones.
const COPIED_BYTES_MAX: usize = 512;

/// An entry that holds a string. Only this type gives access to the bytes, so no command can skip the type check.
#[derive(Clone)]
pub struct Text {
    pub(super) entry: Entry,
    /// The string, if the entry has only its stub.
    pub(super) block: Option<Bytes>,
}

impl Text {
    pub(crate) fn value(&self) -> &[u8] {
        self.block.as_deref().unwrap_or_else(|| self.entry.tail())
    }

    /// The value, for an answer.
    pub fn into_bytes(self) -> Bytes {
        match (self.block, self.entry) {
            (Some(block), _) => block,
            (None, entry) if entry.tail().len() <= COPIED_BYTES_MAX => {
                Bytes::copy_from_slice(entry.tail())
            }
            (None, entry) => Bytes::from_owner(Text { entry, block: None }),
        }
    }

    pub(crate) fn version(&self) -> Version {
        self.entry.version()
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
    String(&'a [u8]),
    Collection(&'a Collection),
}

/// Keeps the cold values that a command has read until it ends, so that it can borrow them like the others. Each is
/// kept once, with its entry.
#[derive(Default)]
pub(crate) struct Loads(FrozenBTreeMap<usize, Box<(Entry, Loaded)>>);

impl Loads {
    fn load(&self, entry: &Entry) -> &Loaded {
        let load = || self.0.insert(entry.identity(), Box::new((entry.clone(), entry.load())));
        &self.0.get(&entry.identity()).unwrap_or_else(load).1
    }

    #[inline]
    pub(crate) fn view<'a>(&'a self, entry: &'a Entry) -> View<'a> {
        match entry.resident() {
            Some(collection) if !collection.is_paged() => View::Collection(collection),
            None if entry.stub().is_none() => View::String(entry.tail()),
            _ => match self.load(entry) {
                Loaded::String(text) => View::String(text.value()),
                Loaded::Collection(collection) => View::Collection(collection),
            },
        }
    }
}
