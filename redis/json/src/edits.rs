//! The changes of one command to a document.

use std::{collections::BTreeMap, ops::Range};

use crate::{DEPTH_MAX, DOCUMENT_BYTES_MAX, Elements, Error, Items, Node, Type, writer::Writer};

/// Replaces a range of a text or an item. An empty text removes an element or a member, and one comma.
pub(crate) type Splice = (Range<usize>, Vec<u8>);

/// The changes of one command to one document. A change within a replaced or removed value is dropped.
#[derive(Debug, Default)]
pub struct Edits {
    /// Each with the index of its item.
    splices: Vec<(usize, Splice)>,
    /// The items that a branch loses, and the text of an array whose elements take their place.
    exchanges: Vec<(u64, Splice)>,
    /// What a branch gets at its end: a string, or a member whose head has this length.
    additions: Vec<(u64, usize, Vec<u8>)>,
    added_bytes: usize,
    is_too_deep: bool,
}

impl Edits {
    /// Whether nothing changes.
    pub fn is_empty(&self) -> bool {
        self.splices.is_empty() && self.exchanges.is_empty() && self.additions.is_empty()
    }

    /// Whether the changes are too large already.
    pub fn is_full(&self) -> bool {
        self.added_bytes > 2 * DOCUMENT_BYTES_MAX
    }

    fn text_of(&mut self, parts: &[&[u8]]) -> Vec<u8> {
        // A path may select millions of places for one large value.
        self.added_bytes = self.added_bytes.saturating_add(parts.iter().map(|it| it.len()).sum());
        if self.is_full() { vec![] } else { parts.concat() }
    }

    fn splice(&mut self, node: Node<'_>, range: Range<usize>, parts: &[&[u8]]) {
        let text = self.text_of(parts);
        self.splices.push((node.place().0, (range, text)));
    }

    fn check_depth(&mut self, depth: usize, value: &[u8]) {
        let may_be_deep = depth + value.len() / 2 > DEPTH_MAX && !self.is_full();
        self.is_too_deep |= may_be_deep && depth + Node::of(value).height() > DEPTH_MAX;
    }

    /// Replaces a value with a compact text.
    pub fn replace(&mut self, node: Node<'_>, value: &[u8]) {
        self.check_depth(node.depth(), value);
        self.splice(node, node.range(), &[value]);
    }

    /// Removes an element or a member.
    pub fn remove(&mut self, node: Node<'_>) {
        let (at, start) = node.place();
        match node.owner() {
            Some(branch) => self.exchanges.push((branch, (at..at + 1, vec![]))),
            None => self.splice(node, start - node.head().len()..node.range().end, &[]),
        }
    }

    /// Removes a range of elements, as far as they exist.
    pub fn remove_range(&mut self, elements: &Elements<'_>, range: Range<usize>) {
        match (elements.array().branch(), elements.within(range.clone())) {
            (_, indexes) if indexes.is_empty() => {}
            (Some((_, branch)), indexes) => self.exchanges.push((branch, (indexes, vec![]))),
            (None, _) => elements.range(range).for_each(|element| self.remove(element)),
        }
    }

    /// Adds the elements of the array `values` before the element at an index, or at the end.
    pub fn insert(&mut self, elements: &Elements<'_>, at: usize, values: &[u8]) {
        let (array, new) = (elements.array(), &values[1..values.len() - 1]);
        self.check_depth(array.depth(), values);
        if let Some((_, branch)) = array.branch() {
            let text = self.text_of(&[values]);
            return self.exchanges.push((branch, (elements.within(at..at), text)));
        }
        match elements.get(at).map(|it| it.range().start) {
            Some(at) => self.splice(array, at..at, &[new, b","]),
            None => self.append(array, &[], new),
        }
    }

    /// Adds a member to an object that lacks it. `head` comes from [`Path::parent`](crate::Path::parent).
    pub fn add(&mut self, object: Node<'_>, head: &[u8], value: &[u8]) {
        self.check_depth(object.depth() + 1, value);
        self.append(object, head, value);
    }

    /// Adds a compact string to the end of another.
    pub fn extend(&mut self, string: Node<'_>, more: &[u8]) {
        match string.branch() {
            Some(_) => self.append(string, &[], more),
            None => self.splice(string, string.range().end - 1..string.range().end, &[&more[1..]]),
        }
    }

    fn append(&mut self, node: Node<'_>, head: &[u8], value: &[u8]) {
        if let Some((_, branch)) = node.branch() {
            let text = self.text_of(&[head, value]);
            return self.additions.push((branch, head.len(), text));
        }
        let (at, comma) = (node.range().end - 1, if node.bytes() > 2 { &b","[..] } else { &[] });
        self.splice(node, at..at, &[comma, head, value]);
    }

    /// Applies a merge patch of RFC 7396 to a value. No other change may be within that value.
    pub fn merge(&mut self, target: Node<'_>, patch: Node<'_>) {
        let are_objects = [target, patch].iter().all(|it| it.kind() == Type::Object);
        if !are_objects || target.branch().is_none() {
            return self.replace(target, &merged(Some(target), patch));
        }
        for new in patch.children() {
            match (target.member(new.head()), new.kind()) {
                (Some(old), Type::Null) => self.remove(old),
                (Some(old), _) => self.merge(old, new),
                (None, Type::Null) => {}
                (None, _) => self.add(target, new.head(), &merged(None, new)),
            }
        }
        // Even a patch without effect counts as a write.
        self.exchanges.push((0, (0..0, vec![])));
    }

    fn check(&self) -> Result<(), Error> {
        match (self.is_too_deep, self.is_full()) {
            (true, _) => Err(Error::TooDeep),
            (_, true) => Err(Error::TooLarge),
            _ => Ok(()),
        }
    }

    /// Returns the changed text of a document that is no tree.
    ///
    /// # Errors
    /// It would exceed a limit.
    pub fn apply(self, text: &[u8]) -> Result<Vec<u8>, Error> {
        self.check()?;
        let text = spliced(text, 0, self.splices.into_iter().map(|(_, it)| it).collect());
        (text.len() <= DOCUMENT_BYTES_MAX).then_some(text).ok_or(Error::TooLarge)
    }

    /// Changes a tree.
    ///
    /// # Errors
    /// It exceeds a limit now, and must be dropped.
    pub fn apply_to_tree(self, items: &mut dyn Items) -> Result<(), Error> {
        self.check()?;
        let Edits { mut splices, mut exchanges, additions, .. } = self;
        let mut writer = Writer::new(items);
        splices.sort_by_key(|(at, _)| *at);
        let mut splices = splices.into_iter().peekable();
        while let Some((at, first)) = splices.next() {
            let further = std::iter::from_fn(|| splices.next_if(|(next, _)| *next == at));
            let own = [first].into_iter().chain(further.map(|(_, it)| it)).collect();
            writer.rewrite(at, |item, start| spliced(item, start, own));
        }
        // The last ones go first, so that the indexes of the others stay valid.
        exchanges.sort_by_key(|(_, (indexes, _))| std::cmp::Reverse(indexes.start));
        exchanges.dedup();
        for (branch, (indexes, array)) in exchanges {
            writer.exchange(branch, indexes, Node::of(&array));
        }
        for (branch, head, text) in additions {
            match text.split_at(head) {
                ([], string) => writer.extend(branch, string),
                (head, value) => writer.add(branch, head, value),
            }
        }
        (writer.finish() <= DOCUMENT_BYTES_MAX).then_some(()).ok_or(Error::TooLarge)
    }
}

/// Returns a text from the offset `at` on, with these changes.
fn spliced(old: &[u8], mut at: usize, mut splices: Vec<Splice>) -> Vec<u8> {
    splices.sort_by_key(|(range, _)| (range.start, !range.is_empty()));
    let added = splices.iter().map(|(_, new)| new.len()).sum::<usize>();
    let mut text = Vec::with_capacity(old.len() + added);
    for (range, new) in splices {
        let Some(kept) = old.get(at..range.start) else { continue };
        text.extend_from_slice(kept);
        text.extend_from_slice(&new);
        at = range.end;
        if new.is_empty() && old.get(at) == Some(&b',') {
            at += 1;
        } else if new.is_empty() {
            text.pop_if(|last| *last == b',');
        }
    }
    text.extend_from_slice(old.get(at..).unwrap_or_default());
    text
}

/// Returns the text of a value with a merge patch.
fn merged(target: Option<Node<'_>>, patch: Node<'_>) -> Vec<u8> {
    if patch.kind() != Type::Object {
        return patch.text().into_owned();
    }
    let mut changes = BTreeMap::from_iter(patch.children().map(|it| (it.head(), it)));
    let mut text = vec![b'{'];
    let mut put = |old: Option<Node<'_>>, change: Option<Node<'_>>| {
        match (old, change) {
            (Some(old), None) => text.extend([old.head(), &old.text()].concat()),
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
