//! Edits a part of a string. A short string is copied, and a long one becomes a rope.

use std::sync::Arc;

use quorate_protocol::cold::Pager;

use super::{context::Writer, errors};
use crate::{
    STRING_BYTES_MAX, VALUE_BYTES_MAX, Value,
    store::{Content, Deadline, Rope, Text, Typed},
};

/// A string that is being edited.
pub(super) enum Edited<'a> {
    Flat(&'a mut Vec<u8>),
    Rope(&'a mut Rope, Option<&'a Arc<dyn Pager>>),
}

/// Fills a buffer from the parts that `visit` gives. Zeros follow them.
pub(super) fn gather<const N: usize>(visit: impl FnOnce(&mut dyn FnMut(&[u8]) -> bool)) -> [u8; N] {
    let (mut all, mut used) = ([0; N], 0);
    visit(&mut |part| {
        all[used..used + part.len()].copy_from_slice(part);
        used += part.len();
        true
    });
    all
}

impl Edited<'_> {
    fn len(&self) -> usize {
        match self {
            Edited::Flat(value) => value.len(),
            Edited::Rope(rope, _) => rope.len(),
        }
    }

    /// The bytes from `offset` on, with zeros beyond the end.
    pub(super) fn read<const N: usize>(&self, offset: usize) -> [u8; N] {
        let range = offset.min(self.len())..(offset + N).min(self.len());
        gather(|visit| match self {
            Edited::Flat(value) => _ = visit(&value[range]),
            Edited::Rope(rope, _) => rope.visit(range, visit),
        })
    }

    /// Overwrites bytes. Zeros fill a gap before them.
    pub(super) fn write(&mut self, offset: usize, bytes: &[u8]) {
        match self {
            Edited::Flat(value) => {
                value.resize(value.len().max(offset + bytes.len()), 0);
                value[offset..offset + bytes.len()].copy_from_slice(bytes);
            }
            Edited::Rope(rope, pager) => rope.write(offset, bytes, *pager),
        }
    }

    /// Runs an edit, and makes the string at least `len` bytes long.
    fn run<T>(mut self, len: usize, edit: impl FnOnce(&mut Edited<'_>) -> T) -> T {
        let answer = edit(&mut self);
        if self.len() < len {
            self.write(len - 1, &[0]);
        }
        answer
    }
}

/// A new value, which is not stored yet.
pub(super) enum Made {
    Flat(Vec<u8>),
    Rope(Rope),
}

impl Writer<'_> {
    pub(super) fn has_ropes(&self) -> bool {
        self.store.rules().has_ropes()
    }

    /// The length to which an edit may grow a string.
    pub(super) fn string_bytes_max(&self) -> usize {
        if self.has_ropes() { STRING_BYTES_MAX } else { VALUE_BYTES_MAX }
    }

    /// Edits the string of a key, which is `stored` now. The result has at least `len` bytes, and the edit must not write beyond
    /// those and the stored ones.
    pub(super) fn edit_string<T>(
        &mut self,
        (key, stored): (&[u8], Option<Text>),
        len: usize,
        edit: impl FnOnce(&mut Edited<'_>) -> T,
    ) -> Result<T, Value> {
        let len = len.max(stored.as_ref().map_or(0, Text::len));
        if len > self.string_bytes_max() {
            return Err(Value::error(errors::STRING_TOO_LONG));
        }
        // Only a gap can add more than a request has.
        if len > stored.as_ref().map_or(0, Text::len) + VALUE_BYTES_MAX {
            self.room_at(key).check(len as u64).map_err(Value::error)?;
        }
        if stored.as_ref().is_some_and(Text::is_rope) {
            // A shared entry would be copied.
            drop(stored);
            let pager = self.store.pager().cloned();
            return self
                .change(key, |rope: &mut Rope| Edited::Rope(rope, pager.as_ref()).run(len, edit));
        }
        let (made, answer) = self.make_string(len, |string| {
            string.write(0, stored.as_ref().map_or(&[], Text::value));
            edit(string)
        });
        self.keep_string(key, made, stored.and_then(|text| text.deadline()))?;
        Ok(answer)
    }

    /// Makes a string of `len` bytes, in the form that suits that length.
    pub(super) fn make_string<T>(
        &self,
        len: usize,
        fill: impl FnOnce(&mut Edited<'_>) -> T,
    ) -> (Made, T) {
        if len > Rope::FLAT_BYTES_MAX && self.has_ropes() {
            let mut rope = Rope::new();
            let answer = Edited::Rope(&mut rope, self.store.pager()).run(len, fill);
            return (Made::Rope(rope), answer);
        }
        let mut value = Vec::with_capacity(len);
        let answer = Edited::Flat(&mut value).run(len, fill);
        (Made::Flat(value), answer)
    }

    pub(super) fn keep_string(
        &mut self,
        key: &[u8],
        made: Made,
        deadline: Option<Deadline>,
    ) -> Result<(), Value> {
        match made {
            Made::Flat(value) => self.put(key, &value, deadline).map(drop),
            Made::Rope(rope) => {
                let mut rope = rope.into_collection();
                rope.unpin();
                self.keep(key, Content::Collection(&rope.into()), deadline).map(drop)
            }
        }
    }
}
