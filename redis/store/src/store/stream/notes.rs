//! Further items of a stream, which its features beyond Redis 7 need.
//!
//! A note has a name and an id. It is stored like a pending entry of a reserved group, with the name in place of the
//! consumer. No command looks there, so versions that know no notes keep and move them unchanged.

use std::ops::Range;

use super::{Id, Key, OWNED, Stream, key, take_id, take_name};

const GROUP: &[u8] = b"\xff\xffnotes";

/// The name of a note without its topic, and its id.
pub(super) type Note = (Vec<u8>, Id);

/// The first byte of a note's name.
#[derive(Clone, Copy)]
pub(super) enum Topic {
    /// See `idle.rs`.
    Idle = 1,
    /// See `producers.rs`, also for the next three.
    Settings = 2,
    ByMessage = 3,
    ByProducer = 4,
    ByAge = 5,
}

/// The name of a note, or its beginning. Names sort by their parts.
#[derive(Clone)]
pub(super) struct Name(Vec<u8>);

impl Name {
    pub(super) fn of(topic: Topic) -> Name {
        Name(Vec::with_capacity(64)).and(&[topic as u8])
    }

    /// Adds a part of fixed length.
    pub(super) fn and(mut self, part: &[u8]) -> Name {
        self.0.extend_from_slice(part);
        self
    }

    /// Adds a part of any length.
    pub(super) fn and_text(self, text: &[u8]) -> Name {
        self.and(&(text.len() as u32).to_be_bytes()).and(text)
    }

    /// The beginning of the items whose names begin with this one.
    fn beginning(&self) -> Vec<u8> {
        let mut start = key(OWNED, &[GROUP, &self.0], None);
        start.truncate(start.len() - 2);
        start
    }
}

/// Splits off a part that [`Name::and_text`] has added.
pub(super) fn take_text<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, behind) = rest.split_first_chunk()?;
    let (text, behind) = behind.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    *rest = behind;
    Some(text)
}

fn read(item: &[u8]) -> Option<Note> {
    // The tag, the group with its terminator, and the topic come first.
    let mut rest = item.get(1 + GROUP.len() + 2 + 1..)?;
    Some((take_name(&mut rest)?, take_id(&mut rest)?))
}

impl Stream {
    /// The places of the notes whose names begin with `start`.
    pub(super) fn note_places(&self, start: &Name) -> Range<usize> {
        self.row(start.beginning())
    }

    pub(super) fn notes_at(&self, places: Range<usize>) -> impl DoubleEndedIterator<Item = Note> {
        self.0.scan(places).filter_map(|item| read(&item))
    }

    /// The only note whose name begins with `start`.
    pub(super) fn only_note(&self, start: &Name) -> Option<Note> {
        self.0.look_up(Key::Beginning(&start.beginning()), read)?
    }

    /// Adds a note in place of the only one whose name begins with `start`.
    pub(super) fn set_only_note(&mut self, start: &Name, name: &Name, id: Id) {
        self.0.put(Key::Beginning(&start.beginning()), &[&key(OWNED, &[GROUP, &name.0], Some(id))]);
    }

    pub(super) fn notes(&self, start: &Name) -> impl DoubleEndedIterator<Item = Note> + use<'_> {
        self.notes_at(self.note_places(start))
    }

    pub(super) fn add_note(&mut self, name: &Name, id: Id) {
        self.set(&key(OWNED, &[GROUP, &name.0], Some(id)), &[]);
    }

    pub(super) fn remove_note(&mut self, name: &Name, id: Id) {
        self.unset(&key(OWNED, &[GROUP, &name.0], Some(id)));
    }

    pub(super) fn clear_notes(&mut self, start: &Name) {
        self.0.remove_range(self.note_places(start));
    }
}
