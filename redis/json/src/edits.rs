//! Changes to a compact text.

use std::{collections::BTreeMap, ops::Range};

use crate::{DEPTH_MAX, DOCUMENT_BYTES_MAX, Error, Node, Type};

/// The changes of one command to one document. A change within a replaced or removed value is dropped.
#[derive(Debug, Default)]
pub struct Edits {
    /// An empty text removes an element or a member, and one comma.
    splices: Vec<(Range<usize>, Vec<u8>)>,
    added_bytes: usize,
    is_too_deep: bool,
}

impl Edits {
    /// Whether nothing changes.
    pub fn is_empty(&self) -> bool {
        self.splices.is_empty()
    }

    /// Whether the changes are too large already.
    pub fn is_full(&self) -> bool {
        self.added_bytes > 2 * DOCUMENT_BYTES_MAX
    }

    fn splice(&mut self, range: Range<usize>, parts: &[&[u8]]) {
        // A path may select millions of places for one large value.
        self.added_bytes = self.added_bytes.saturating_add(parts.iter().map(|it| it.len()).sum());
        self.splices.push((range, if self.is_full() { vec![] } else { parts.concat() }));
    }

    fn check_depth(&mut self, depth: usize, value: &[u8]) {
        let may_be_deep = depth + value.len() / 2 > DEPTH_MAX && !self.is_full();
        self.is_too_deep |= may_be_deep && depth + Node::of(value).height() > DEPTH_MAX;
    }

    /// Replaces a value with a compact text.
    pub fn replace(&mut self, node: Node<'_>, value: &[u8]) {
        self.check_depth(node.depth(), value);
        self.splice(node.range(), &[value]);
    }

    /// Removes an element or a member.
    pub fn remove(&mut self, node: Node<'_>) {
        self.splice(node.range().start - node.head().len()..node.range().end, &[]);
    }

    /// Adds the elements of the array `values` to an array, before one of its elements or at its end.
    pub fn insert(&mut self, array: Node<'_>, before: Option<Node<'_>>, values: &[u8]) {
        self.check_depth(array.depth(), values);
        let elements = &values[1..values.len() - 1];
        match before.map(|it| it.range().start) {
            Some(at) => self.splice(at..at, &[elements, b","]),
            None => self.append(array, &[], elements),
        }
    }

    /// Adds a member to an object that lacks it. `head` comes from [`Path::parent`](crate::Path::parent).
    pub fn add(&mut self, object: Node<'_>, head: &[u8], value: &[u8]) {
        self.check_depth(object.depth() + 1, value);
        self.append(object, head, value);
    }

    fn append(&mut self, node: Node<'_>, head: &[u8], value: &[u8]) {
        let (at, comma) =
            (node.range().end - 1, if node.text().len() > 2 { &b","[..] } else { &[] });
        self.splice(at..at, &[comma, head, value]);
    }

    /// Adds a compact string to the end of another.
    pub fn extend(&mut self, string: Node<'_>, more: &[u8]) {
        self.splice(string.range().end - 1..string.range().end, &[&more[1..]]);
    }

    /// Returns the changed document.
    ///
    /// # Errors
    /// It would exceed a limit.
    pub fn apply(mut self, document: &[u8]) -> Result<Vec<u8>, Error> {
        if self.is_too_deep || self.is_full() {
            return Err(if self.is_too_deep { Error::TooDeep } else { Error::TooLarge });
        }
        self.splices.sort_by_key(|(range, _)| (range.start, !range.is_empty()));
        let (mut text, mut at) = (Vec::with_capacity(document.len() + self.added_bytes), 0);
        for (range, new) in self.splices {
            let Some(kept) = document.get(at..range.start) else { continue };
            text.extend_from_slice(kept);
            text.extend_from_slice(&new);
            at = range.end;
            if new.is_empty() && document.get(at) == Some(&b',') {
                at += 1;
            } else if new.is_empty() {
                text.pop_if(|last| *last == b',');
            }
        }
        text.extend_from_slice(&document[at..]);
        (text.len() <= DOCUMENT_BYTES_MAX).then_some(text).ok_or(Error::TooLarge)
    }
}

/// Applies a merge patch of RFC 7396 to a value.
pub fn merged(target: Option<Node<'_>>, patch: Node<'_>) -> Vec<u8> {
    if patch.kind() != Type::Object {
        return patch.text().to_vec();
    }
    let mut changes = BTreeMap::from_iter(patch.children().map(|it| (it.head(), it)));
    let mut text = vec![b'{'];
    let mut put = |old: Option<Node<'_>>, change: Option<Node<'_>>| {
        match (old, change) {
            (Some(old), None) => text.extend([old.head(), old.text()].concat()),
            (_, Some(new)) if new.kind() != Type::Null => {
                text.extend([new.head(), &merged(old, new)].concat())
            }
            _ => return,
        }
        text.push(b',');
    };
    let members =
        target.filter(|it| it.kind() == Type::Object).into_iter().flat_map(Node::children);
    members.for_each(|old| put(Some(old), changes.remove(old.head())));
    patch.children().for_each(|new| put(None, changes.remove(new.head())));
    text.pop_if(|last| *last == b',');
    text.push(b'}');
    text
}
