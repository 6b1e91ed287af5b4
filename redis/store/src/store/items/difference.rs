//! Compares two versions of a sequence. Subtrees that they share are skipped, so the cost follows the changes.

use std::{cmp::Ordering, collections::BTreeMap, ops::Range, ptr};

use super::{Item, Items, Node};

/// Replaces `removed` items at the start of `inserted` with that range of the new sequence. Splices apply in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Splice {
    pub(crate) removed: usize,
    pub(crate) inserted: Range<usize>,
}

/// A subtree and the number of its items.
type Subtree<'a> = (&'a Node, usize);

fn height(node: &Node) -> usize {
    match node {
        Node::Leaf(_) | Node::Page(_) => 0,
        Node::Branch(children) => 1 + children.first().map_or(0, |child| height(&child.node)),
    }
}

/// Replaces subtrees of this height with their children. Lower ones stay.
fn descend<'a>(row: &[Subtree<'a>], from: usize) -> Vec<Subtree<'a>> {
    if height(row[0].0) < from {
        return row.to_vec();
    }
    let children = row.iter().flat_map(|(node, _)| match node {
        Node::Branch(children) => &children[..],
        Node::Leaf(_) | Node::Page(_) => &[],
    });
    children.map(|child| (&*child.node, child.len())).collect()
}

struct Comparison<'a> {
    old: &'a Items,
    new: &'a Items,
    is_sorted: bool,
    /// The number of old and of new items that are done.
    done: (usize, usize),
    splices: Vec<Splice>,
}

impl Comparison<'_> {
    fn keep(&mut self, count: usize) {
        self.done = (self.done.0 + count, self.done.1 + count);
    }

    fn replace(&mut self, removed: usize, inserted: usize) {
        let inserted = self.done.1..self.done.1 + inserted;
        self.done = (self.done.0 + removed, inserted.end);
        match self.splices.last_mut() {
            Some(last) if last.inserted.end == inserted.start => {
                (last.removed, last.inserted.end) = (last.removed + removed, inserted.end);
            }
            _ if removed == 0 && inserted.is_empty() => {}
            _ => self.splices.push(Splice { removed, inserted }),
        }
    }

    /// Compares two rows that have no subtree in common.
    fn subtrees(&mut self, old: &[Subtree<'_>], new: &[Subtree<'_>]) {
        let top = old.first().zip(new.first()).map_or(0, |(a, b)| height(a.0).max(height(b.0)));
        if top == 0 {
            let len = |row: &[Subtree<'_>]| row.iter().map(|(_, len)| len).sum();
            return self.items(len(old), len(new));
        }
        let (old, new) = (descend(old, top), descend(new, top));
        let places: BTreeMap<_, usize> =
            old.iter().map(|(node, _)| ptr::from_ref(*node)).zip(0..).collect();
        let mut from = (0, 0);
        for (at, (node, len)) in new.iter().enumerate() {
            if let Some(&was) = places.get(&ptr::from_ref(*node)).filter(|was| **was >= from.0) {
                self.subtrees(&old[from.0..was], &new[from.1..at]);
                self.keep(*len);
                from = (was + 1, at + 1);
            }
        }
        self.subtrees(&old[from.0..], &new[from.1..]);
    }

    fn items(&mut self, old: usize, new: usize) {
        let end = (self.done.0 + old, self.done.1 + new);
        let (old, new) = (self.old.scan(self.done.0..end.0), self.new.scan(self.done.1..end.1));
        let mut tail = 0;
        if self.is_sorted || old.len() == new.len() {
            let (mut old, mut new) = (old.peekable(), new.peekable());
            while let (Some(one), Some(other)) = (old.peek(), new.peek()) {
                let order = one.cmp(other);
                let removes = !self.is_sorted || order.is_le();
                let inserts = !self.is_sorted || order.is_ge();
                match order {
                    Ordering::Equal => self.keep(1),
                    _ => self.replace(removes.into(), inserts.into()),
                }
                old.next_if(|_| removes);
                new.next_if(|_| inserts);
            }
        } else {
            let is_same = |(one, other): &(Item<'_>, Item<'_>)| one == other;
            let head = old.clone().zip(new.clone()).take_while(is_same).count();
            let rest = old.len().min(new.len()) - head;
            tail = old.rev().zip(new.rev()).take(rest).take_while(is_same).count();
            self.keep(head);
        }
        self.replace(end.0 - tail - self.done.0, end.1 - tail - self.done.1);
        self.keep(tail);
    }
}

impl Items {
    /// Returns the splices that turn `old` into this sequence. If both are sorted, no item is both removed and inserted.
    pub(crate) fn splices_since(&self, old: &Items, is_sorted: bool) -> Vec<Splice> {
        let mut comparison =
            Comparison { old, new: self, is_sorted, done: (0, 0), splices: vec![] };
        comparison.subtrees(&[(&old.root, old.len)], &[(&self.root, self.len)]);
        comparison.splices
    }

    /// Replaces a range with other items. Returns `false` if the range does not exist, or if they break a required order.
    pub(crate) fn splice(&mut self, range: Range<usize>, items: &[&[u8]], is_sorted: bool) -> bool {
        if range.end > self.len {
            return false;
        }
        for (at, item) in (range.start..).zip(items) {
            if at < range.end { self.replace(at, &[item]) } else { self.insert(at, &[item]) }
        }
        let end = range.start + items.len();
        self.remove_range(end..range.end);
        !is_sorted
            || items.is_empty()
            || self.scan(range.start.saturating_sub(1)..=end).is_sorted_by(|a, b| a < b)
    }
}
