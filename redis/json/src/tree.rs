//! A long document as a sorted sequence of items, so that a command reads and writes only those on its path.
//!
//! A *branch* is a long array, object or string. It has a number, which is higher than its parent's. An item has a short value
//! as its compact text, and a link in place of a long one.
//!
//! ```text
//! summary   number | 0 | kind | parent u64 | content u64 | count u64        little-endian
//! element   number | 1 | value, or a piece of a string
//! member    number | 2 | "name": | value | rank, and then its length u8
//! link      1 | kind | number
//! number    length u8 | that many bytes, big-endian
//! ```
//! A kind is the first byte of the branch's text. The root is the only element of branch 0. Members are sorted by their names,
//! and their ranks give the order of their arrival. No items, however damaged, make these functions panic or loop.

use std::{borrow::Cow, ops::Range};

use crate::{Node, text::string_end};

/// A longer value becomes a branch. Scanning this much takes about as long as the lookups that a branch needs.
pub(crate) const TEXT_BYTES_MAX: usize = 2048;

pub(crate) const SUMMARY: u8 = 0;
pub(crate) const ELEMENT: u8 = 1;
pub(crate) const MEMBER: u8 = 2;
/// No JSON text begins with this byte.
const LINK: u8 = 1;

/// The byte strings that hold a document.
pub trait Items {
    /// Their number.
    fn count(&self) -> usize;

    /// The item at an index, or no bytes.
    fn get(&self, at: usize) -> &[u8];

    /// The items in a range of indexes.
    fn range(&self, range: Range<usize>) -> Box<dyn Iterator<Item = &[u8]> + '_>;

    /// The number of items that sort before `key`. If they are not sorted, the result must still depend only on them.
    fn search(&self, key: &[u8]) -> usize;

    /// Replaces a range of existing items.
    fn splice(&mut self, range: Range<usize>, items: &[&[u8]]);
}

/// A stored document, ready to be read.
#[non_exhaustive]
pub enum Document<'a> {
    /// Its items are the pieces of its compact text.
    Text(Cow<'a, [u8]>),
    /// Its items form a tree.
    Tree(&'a dyn Items),
}

impl<'a> Document<'a> {
    /// Opens the document that these items hold.
    pub fn of(items: &'a dyn Items) -> Document<'a> {
        match (items.get(0), items.count()) {
            (first, _) if begins_tree(first) => Document::Tree(items),
            (only, 1) => Document::Text(only.into()),
            (_, count) => Document::Text(Vec::from_iter(items.range(0..count)).concat().into()),
        }
    }

    /// Its outermost value.
    pub fn root(&self) -> Node<'_> {
        match self {
            Document::Text(text) => Node::of(text),
            Document::Tree(items) => Node::of_item(*items, 0, items.get(0), 0),
        }
    }
}

/// Whether a document whose first item begins like this is a tree.
pub fn begins_tree(item: &[u8]) -> bool {
    item.starts_with(&[0, ELEMENT])
}

/// The beginning of an item or of a link, without an allocation.
pub(crate) struct Prefix([u8; 11], usize);

impl Prefix {
    fn new(before: &[u8], number: u64, behind: &[u8]) -> Prefix {
        let (all, mut prefix) = (number.to_be_bytes(), Prefix([0; 11], 0));
        let digits = &all[number.leading_zeros() as usize / 8..];
        for byte in [before, &[digits.len() as u8], digits, behind].into_iter().flatten() {
            prefix.0[prefix.1] = *byte;
            prefix.1 += 1;
        }
        prefix
    }

    /// What the items of one sort begin with in a branch.
    pub(crate) fn of(branch: u64, sort: u8) -> Prefix {
        Prefix::new(&[], branch, &[sort])
    }

    pub(crate) fn link(branch: u64, kind: u8) -> Prefix {
        Prefix::new(&[LINK, kind], branch, &[])
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0[..self.1]
    }
}

fn big_endian(digits: &[u8]) -> u64 {
    digits.iter().fold(0, |all, digit| all << 8 | u64::from(*digit))
}

/// The kind and the number of the branch that a value links to.
#[inline]
pub(crate) fn linked(value: &[u8]) -> Option<(u8, u64)> {
    let [LINK, kind, _, digits @ ..] = value else { return None };
    Some((*kind, big_endian(digits)))
}

/// Appends a member's rank.
pub(crate) fn put_rank(item: &mut Vec<u8>, rank: u64) {
    let digits = &rank.to_be_bytes()[rank.leading_zeros() as usize / 8..];
    item.extend_from_slice(digits);
    item.push(digits.len() as u8);
}

/// The parts of an item.
pub(crate) struct Item {
    pub(crate) branch: u64,
    /// Where its name begins. Without one, that is the start of its value.
    pub(crate) head: usize,
    pub(crate) value: Range<usize>,
    pub(crate) rank: u64,
}

impl Item {
    #[inline]
    pub(crate) fn parse(item: &[u8]) -> Item {
        let head = item.first().map_or(0, |digits| usize::from(*digits) + 2);
        let ([_, digits @ .., sort], rest) = item.split_at_checked(head).unwrap_or_default() else {
            return Item { branch: 0, head: 0, value: 0..0, rank: 0 };
        };
        let (branch, last) = (big_endian(digits), item.len() - 1);
        if *sort != MEMBER || rest.is_empty() {
            return Item { branch, head, value: head..item.len(), rank: 0 };
        }
        let end = last.saturating_sub(item[last].into()).max(head);
        let start = end.min(string_end(item, head) + 1);
        Item { branch, head, value: start..end, rank: big_endian(&item[end..last]) }
    }
}

/// The first item of a branch.
#[derive(Clone, Copy)]
pub(crate) struct Summary {
    pub(crate) kind: u8,
    pub(crate) parent: u64,
    /// The text of a string without its quotes, or that of all children with a comma for each.
    pub(crate) content: u64,
    /// The length of a string without its escapes, or the rank of the next member.
    pub(crate) count: u64,
}

impl Summary {
    /// Finds that of a branch, and its index.
    pub(crate) fn find(items: &dyn Items, branch: u64) -> Option<(usize, Summary)> {
        let prefix = Prefix::of(branch, SUMMARY);
        let at = items.search(prefix.bytes());
        let (kind, rest) = items.get(at).strip_prefix(prefix.bytes())?.split_first()?;
        let ([parent, content, count], []) = rest.as_chunks() else { return None };
        let [parent, content, count] = [parent, content, count].map(|it| u64::from_le_bytes(*it));
        Some((at, Summary { kind: *kind, parent, content, count }))
    }

    pub(crate) fn to_item(self, branch: u64) -> Vec<u8> {
        let numbers = [self.parent, self.content, self.count].map(u64::to_le_bytes);
        [Prefix::of(branch, SUMMARY).bytes(), &[self.kind], numbers.as_flattened()].concat()
    }

    /// The length of the branch's compact text.
    pub(crate) fn bytes(self) -> usize {
        let content = self.content as u32 as usize;
        if self.kind == b'"' { content + 2 } else { content.max(1) + 1 }
    }
}

/// The length of the compact text of an item's value.
pub(crate) fn value_bytes(items: &dyn Items, value: &[u8]) -> usize {
    match linked(value) {
        Some((_, branch)) => Summary::find(items, branch).map_or(2, |(_, it)| it.bytes()),
        None => value.len(),
    }
}

/// The indexes of a branch's items, from the first one of some sort on.
pub(crate) fn indexes(items: &dyn Items, branch: u64, sort: u8) -> Range<usize> {
    let [start, end] = [sort, u8::MAX].map(|it| items.search(Prefix::of(branch, it).bytes()));
    start..end.max(start)
}
