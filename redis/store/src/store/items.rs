//! An indexable sequence of byte strings.
//!
//! Items are packed into the leaves of a tree, and each branch counts the items below its children.
//! So finding, inserting or removing one of a million reads a few hundred bytes, at any position. A
//! clone is a few pointers. A change to a clone copies only the path to the item. Leaves may be on disk: see [`pages`].

mod difference;
mod leaf;
mod pages;
mod scan;

use std::{
    cmp::Ordering,
    mem,
    ops::{Bound, Range, RangeBounds},
    sync::Arc,
};

pub(crate) use difference::Splice;
pub(crate) use leaf::Key;
use leaf::{LEAF_BYTES_MAX, LEAF_ITEMS_MAX, Leaf, compare, prefix, search};
pub(crate) use pages::Wanted;
use pages::{Page, Paging};
pub(crate) use scan::Item;

/// Maximum children per branch.
const CHILDREN_MAX: usize = 64;
/// Overhead per item: its end offset.
const ITEM_BYTES: u64 = 4;

/// Byte strings in order.
#[derive(Clone, Debug)]
pub(crate) struct Items {
    root: Node,
    len: usize,
    bytes: u64,
    /// `Some` once a leaf may have become a page.
    paging: Option<Box<Paging>>,
}

#[derive(Clone, Debug)]
enum Node {
    Leaf(Leaf),
    Page(Page),
    Branch(Vec<Child>),
}

impl Default for Node {
    fn default() -> Node {
        Items::new().root
    }
}

impl Default for Items {
    fn default() -> Items {
        Items::new()
    }
}

#[derive(Clone, Debug)]
struct Child {
    /// Number of items in the subtree.
    items: u32,
    /// Whether the subtree is known to have only pages.
    is_cold: bool,
    /// Prefix of the subtree's first item, which decides most comparisons.
    prefix: u64,
    node: Arc<Node>,
}

/// The position of an insertion, replacement or removal.
#[derive(Clone, Copy, Debug)]
enum Place<'a> {
    /// Before the item at this index.
    Before(usize),
    /// The item at this index.
    At(usize),
    /// The last item for a removal; after it for an insertion.
    End,
    /// The position of this key's item, or its insertion point.
    Of(Key<'a>),
}

/// The result of [`Node::put`].
struct Put {
    /// Length of the replaced item.
    former: Option<usize>,
    /// Whether the first item has changed.
    is_first: bool,
    /// The new right sibling, if the node split.
    upper: Option<Node>,
}

impl Node {
    fn len(&self) -> usize {
        match self {
            Node::Leaf(leaf) => leaf.len(),
            Node::Page(page) => page.len(),
            Node::Branch(children) => children.iter().map(Child::len).sum(),
        }
    }

    /// Whether the node is small enough to merge with a neighbour.
    fn is_small(&self) -> bool {
        match self {
            Node::Leaf(leaf) => {
                leaf.len() <= LEAF_ITEMS_MAX / 2 && leaf.bytes.len() <= LEAF_BYTES_MAX / 2
            }
            Node::Page(_) => false,
            Node::Branch(children) => children.len() <= CHILDREN_MAX / 2,
        }
    }

    /// The first item, or its head if it is in a page.
    fn first(&self) -> &[u8] {
        match self {
            Node::Page(page) => page.head(),
            Node::Leaf(leaf) if leaf.len() == 0 => &[],
            Node::Leaf(leaf) => leaf.get(0),
            // The parent is about to remove an empty branch.
            Node::Branch(children) => children.first().map_or(&[], |child| child.node.first()),
        }
    }

    /// Compares the first item with a key.
    fn cmp_first(&self, key: Key<'_>) -> Ordering {
        match self {
            Node::Leaf(_) => compare(key.of(self.first()), key.bytes()),
            Node::Page(page) => page.cmp_first(key),
            Node::Branch(children) => children[0].node.cmp_first(key),
        }
    }

    /// Returns the leaf or page that contains a position.
    fn bottom(&self, mut place: Place<'_>) -> &Node {
        let mut node = self;
        while let Node::Branch(children) = node {
            let (child, within) = place.below(children);
            (node, place) = (&children[child].node, within);
        }
        node
    }

    /// Returns the leaf or page that contains index `at`, and the index of its first item.
    fn bottom_at(&self, at: usize) -> (&Node, usize) {
        let (mut node, mut first) = (self, 0);
        loop {
            match node {
                Node::Leaf(_) | Node::Page(_) => return (node, first),
                Node::Branch(children) => {
                    let (child, within) = child_at(children, at - first);
                    (node, first) = (&children[child].node, at - within);
                }
            }
        }
    }

    /// Inserts or replaces an item. Returns `None` if in-place replacement fails; see
    /// [`Leaf::replace`].
    fn put(&mut self, place: Place<'_>, item: &[&[u8]]) -> Option<Put> {
        let children = match self {
            Node::Leaf(leaf) => return leaf.put(place, item),
            Node::Page(_) => return self.paged_in().put(place, item),
            Node::Branch(children) => children,
        };
        let (child, within) = place.below(children);
        let Put { former, is_first, upper } =
            Arc::make_mut(&mut children[child].node).put(within, item)?;
        let Some(upper) = upper else {
            children[child].count(is_first, i32::from(former.is_none()));
            return Some(Put { former, is_first: is_first && child == 0, upper: None });
        };
        children[child].refresh();
        children.insert(child + 1, Child::new(upper));
        let is_full = children.len() > CHILDREN_MAX;
        let upper = is_full.then(|| {
            // Appending at an end leaves full branches behind.
            let cut = match child + 2 == children.len() {
                true => CHILDREN_MAX,
                false => CHILDREN_MAX / 2,
            };
            Node::Branch(children.split_off(cut))
        });
        Some(Put { former, is_first: is_first && child == 0, upper })
    }

    /// The size of the items, which must be in memory.
    fn bytes(&self) -> u64 {
        match self {
            Node::Leaf(leaf) => leaf.bytes.len() as u64 + ITEM_BYTES * leaf.len() as u64,
            Node::Page(_) => panic!("STORE-4: a sequence without paging has a page"),
            Node::Branch(children) => children.iter().map(|child| child.node.bytes()).sum(),
        }
    }

    /// Removes a range of items that are in memory, and returns their size. It copies only the nodes at its ends.
    fn remove_range(&mut self, range: Range<usize>) -> u64 {
        let children = match self {
            Node::Branch(children) => children,
            Node::Leaf(leaf) => {
                return leaf.remove_range(range.clone()) + ITEM_BYTES * range.len() as u64;
            }
            Node::Page(_) => return self.bytes(),
        };
        let (mut first, mut bytes, (edge, _)) = (0, 0, child_at(children, range.start));
        children.retain_mut(|child| {
            let own = first..first + child.len();
            let within =
                range.start.max(own.start) - first..range.end.clamp(own.start, own.end) - first;
            first = own.end;
            if within.len() == own.len() {
                bytes += child.node.bytes();
                return false;
            }
            if !within.is_empty() {
                bytes += Arc::make_mut(&mut child.node).remove_range(within);
                child.refresh();
            }
            true
        });
        let _ = join(children, edge) || edge > 0 && join(children, edge - 1);
        bytes
    }

    /// Removes an item. Returns it and whether it was the first.
    fn remove(&mut self, place: Place<'_>) -> (Vec<u8>, bool) {
        let children = match self {
            Node::Leaf(leaf) => return leaf.take(place),
            Node::Page(_) => return self.paged_in().remove(place),
            Node::Branch(children) => children,
        };
        let (child, within) = place.below(children);
        let (removed, is_first) = Arc::make_mut(&mut children[child].node).remove(within);
        children[child].count(is_first, -1);
        if children[child].len() == 0 {
            children.remove(child);
        } else if children[child].node.is_small() {
            // Try the right neighbour, then the left.
            let _ = join(children, child) || child > 0 && join(children, child - 1);
        }
        (removed, is_first && child == 0)
    }
}

impl<'a> Place<'a> {
    /// Returns the child that contains this position, and the position within it.
    fn below(self, children: &[Child]) -> (usize, Place<'a>) {
        match self {
            Place::Before(0) => (0, self),
            // An insertion between two children goes to the left one.
            Place::Before(at) => {
                let (child, within) = child_at(children, at - 1);
                (child, Place::Before(within + 1))
            }
            Place::At(at) => {
                let (child, within) = child_at(children, at);
                (child, Place::At(within))
            }
            Place::End => (children.len() - 1, self),
            Place::Of(key) => (child_of(children, key), self),
        }
    }
}

/// Returns the child that contains index `at`, and the index within it.
fn child_at(children: &[Child], at: usize) -> (usize, usize) {
    let mut within = at;
    for (place, child) in children.iter().enumerate() {
        if within < child.len() {
            return (place, within);
        }
        within -= child.len();
    }
    panic!("STORE-4: there is no item {at}");
}

/// Returns the child that contains or would contain `key`.
fn child_of(children: &[Child], key: Key<'_>) -> usize {
    let wanted = prefix(key.bytes());
    let first = |at: usize| key.of(children[at].node.first());
    let prefix = |at: usize| match key {
        Key::Beginning(key) if key.len() < 8 => prefix(first(at)),
        _ => children[at].prefix,
    };
    let is_before = |at: usize| match prefix(at).cmp(&wanted) {
        Ordering::Equal => children[at].node.cmp_first(key).is_le(),
        order => order.is_lt(),
    };
    search(children.len(), wanted, prefix, is_before).max(1) - 1
}

/// Merges two neighbours if their combined size is small. Returns whether they merged.
fn join(children: &mut Vec<Child>, at: usize) -> bool {
    let [one, two] = match children.get(at..at + 2) {
        Some([one, two]) => [&*one.node, &*two.node],
        _ => return false,
    };
    let is_small = match (one, two) {
        (Node::Leaf(one), Node::Leaf(two)) => {
            // Leave spare room, so that the next insertion does not split them again.
            let bytes = one.bytes.len() + two.bytes.len();
            one.len() + two.len() <= LEAF_ITEMS_MAX / 2 && bytes <= LEAF_BYTES_MAX / 2
        }
        (Node::Branch(one), Node::Branch(two)) => one.len() + two.len() <= CHILDREN_MAX / 2,
        _ => false,
    };
    if is_small {
        let two = children.remove(at + 1).node;
        match (Arc::make_mut(&mut children[at].node), &*two) {
            (Node::Leaf(one), Node::Leaf(two)) => one.append(two),
            (Node::Branch(one), Node::Branch(two)) => one.extend_from_slice(two),
            _ => {}
        }
        children[at].refresh();
    }
    is_small
}

impl Child {
    fn new(node: Node) -> Child {
        let (items, is_cold) = (node.len() as u32, matches!(node, Node::Page(_)));
        Child { items, is_cold, prefix: prefix(node.first()), node: Arc::new(node) }
    }

    fn len(&self) -> usize {
        self.items as usize
    }

    /// Adjusts the item count by `more`, and updates the prefix if the first item changed.
    fn count(&mut self, is_first: bool, more: i32) {
        self.items = self.items.checked_add_signed(more).expect("STORE-4: there are fewer items");
        self.is_cold = false;
        if is_first {
            self.prefix = prefix(self.node.first());
        }
    }

    /// Recomputes the count and the prefix.
    fn refresh(&mut self) {
        (self.items, self.prefix) = (self.node.len() as u32, prefix(self.node.first()));
        self.is_cold = false;
    }
}

impl Items {
    pub(crate) const fn new() -> Items {
        Items { root: Node::Leaf(Leaf::new()), len: 0, bytes: 0, paging: None }
    }

    /// Whether this many items, of this size with their overhead, fit one leaf.
    pub(super) fn fit_a_leaf(len: usize, bytes: u64) -> bool {
        len <= LEAF_ITEMS_MAX && bytes <= LEAF_BYTES_MAX as u64 + ITEM_BYTES * len as u64
    }

    /// Makes such items, of at most this size. Each call of `append` adds the bytes of one.
    pub(super) fn of_one_leaf(
        len: usize,
        bytes: u64,
        mut append: impl FnMut(&mut Vec<u8>),
    ) -> Items {
        let mut leaf = Leaf::with_capacity(len, (bytes - ITEM_BYTES * len as u64) as usize);
        for _ in 0..len {
            append(&mut leaf.bytes);
            leaf.ends.push(leaf.bytes.len() as u32);
        }
        let root = Node::Leaf(leaf);
        Items { bytes: root.bytes(), root, len, paging: None }
    }

    /// Returns a shared empty sequence.
    pub(crate) fn none() -> &'static Items {
        static NONE: Items = Items::new();
        &NONE
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the total size, including per-item overhead.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the leaf that contains index `at`, and the index of its first item.
    fn leaf_at(&self, at: usize) -> (&Leaf, usize) {
        let (node, first) = self.root.bottom_at(at);
        (self.leaf(node), first)
    }

    pub(crate) fn get(&self, at: usize) -> Option<&[u8]> {
        let (node, first) = (at < self.len).then(|| self.root.bottom_at(at))?;
        self.pick(node, |_| Some(at - first))
    }

    /// Like `get`, for a caller that keeps only what `take` makes of the item.
    pub(crate) fn look_at<T>(&self, at: usize, take: impl FnOnce(&[u8]) -> T) -> T {
        let (node, first) = self.root.bottom_at(at);
        take(self.peek(node).get(at - first))
    }

    /// Returns the number of items less than `bytes`. The items must be sorted.
    pub(crate) fn search(&self, bytes: &[u8]) -> usize {
        let (node, before) = self.descend(bytes, |node| node.cmp_first(Key::Whole(bytes)).is_lt());
        before + self.peek(node).search(bytes)
    }

    /// Like `search`, for items that a client may have left unsorted. The result does not depend on the shape of the tree.
    pub(crate) fn bisect(&self, bytes: &[u8]) -> usize {
        let (mut items, mut low, mut high) = (self.iter(), 0, self.len);
        while low < high {
            let middle = (low + high) / 2;
            (low, high) = if compare(items.at(middle), bytes).is_lt() {
                (middle + 1, high)
            } else {
                (low, middle)
            };
        }
        low
    }

    /// Returns the last leaf or page that begins before `bytes`, and the index of its first item.
    fn descend(&self, bytes: &[u8], begins_before: impl Fn(&Node) -> bool) -> (&Node, usize) {
        let (mut node, mut before, wanted) = (&self.root, 0, prefix(bytes));
        loop {
            match node {
                Node::Leaf(_) | Node::Page(_) => return (node, before),
                Node::Branch(children) => {
                    let prefix = |at: usize| children[at].prefix;
                    let is_before = |at: usize| match prefix(at).cmp(&wanted) {
                        Ordering::Equal => begins_before(&children[at].node),
                        order => order.is_lt(),
                    };
                    let behind = search(children.len(), wanted, prefix, is_before).max(1);
                    before += children[..behind - 1].iter().map(Child::len).sum::<usize>();
                    node = &children[behind - 1].node;
                }
            }
        }
    }

    /// The item of a key.
    pub(crate) fn of(&self, key: Key<'_>) -> Option<&[u8]> {
        self.pick(self.root.bottom(Place::Of(key)), |leaf| leaf.find(key).ok())
    }

    /// Like `of`, for a caller that keeps only what `take` makes of the item.
    pub(crate) fn look_up<T>(&self, key: Key<'_>, take: impl FnOnce(&[u8]) -> T) -> Option<T> {
        let leaf = self.peek(self.root.bottom(Place::Of(key)));
        leaf.find(key).ok().map(|at| take(leaf.get(at)))
    }

    /// Inserts an item, given in parts, at index `at`.
    pub(crate) fn insert(&mut self, at: usize, item: &[&[u8]]) {
        assert!(at <= self.len, "STORE-4: there is no place {at}");
        self.put_at(if at == self.len { Place::End } else { Place::Before(at) }, item);
    }

    /// Replaces the item at index `at`.
    pub(crate) fn replace(&mut self, at: usize, item: &[&[u8]]) {
        assert!(at < self.len, "STORE-4: there is no item {at}");
        self.put_at(Place::At(at), item);
    }

    /// Inserts or replaces the item for `key`, given in parts. Returns whether it is new.
    pub(crate) fn put(&mut self, key: Key<'_>, item: &[&[u8]]) -> bool {
        let len = self.len;
        self.put_at(Place::Of(key), item);
        self.len > len
    }

    fn put_at(&mut self, place: Place<'_>, item: &[&[u8]]) {
        self.before_change(place);
        let Some(Put { former, upper, .. }) = self.root.put(place, item) else {
            self.remove_at(place);
            let place = if let Place::At(at) = place { Place::Before(at) } else { place };
            return self.put_at(place, item);
        };
        if let Some(upper) = upper {
            let lower = mem::take(&mut self.root);
            self.root = Node::Branch(vec![Child::new(lower), Child::new(upper)]);
        }
        self.bytes += item.iter().map(|part| part.len() as u64).sum::<u64>();
        match former {
            Some(former) => self.bytes -= former as u64,
            None => (self.len, self.bytes) = (self.len + 1, self.bytes + ITEM_BYTES),
        }
    }

    pub(crate) fn push(&mut self, item: &[&[u8]]) {
        self.put_at(Place::End, item);
    }

    /// Removes and returns the item at index `at`.
    pub(crate) fn remove(&mut self, at: usize) -> Vec<u8> {
        assert!(at < self.len, "STORE-4: there is no item {at}");
        self.remove_at(if at + 1 == self.len { Place::End } else { Place::At(at) })
    }

    /// Removes and returns the item for `key`, if any.
    pub(crate) fn take(&mut self, key: Key<'_>) -> Option<Vec<u8>> {
        self.look_up(key, |_| ())?;
        Some(self.remove_at(Place::Of(key)))
    }

    fn remove_at(&mut self, place: Place<'_>) -> Vec<u8> {
        self.before_change(place);
        let (removed, _) = self.root.remove(place);
        self.len -= 1;
        self.bytes -= ITEM_BYTES + removed.len() as u64;
        self.shorten();
        removed
    }

    /// Removes a range of items. Pages that lie within it stay unread.
    pub(crate) fn remove_range(&mut self, mut range: Range<usize>) {
        if !self.is_paged() && range.len() > 1 {
            self.bytes -= self.root.remove_range(range.clone());
            self.len -= range.len();
            return self.shorten();
        }
        while !range.is_empty() {
            range.end -= self.remove_page(range.clone()).unwrap_or_else(|| {
                self.remove(range.start);
                1
            });
        }
    }

    /// Drops roots that have at most one child.
    fn shorten(&mut self) {
        while let Node::Branch(children) = &mut self.root
            && children.len() <= 1
        {
            self.root =
                children.pop().map_or_else(Node::default, |child| Arc::unwrap_or_clone(child.node));
        }
    }

    /// Returns a double-ended iterator over a range of indexes.
    pub(crate) fn range(&self, places: impl RangeBounds<usize>) -> Iter<'_> {
        let from = match places.start_bound() {
            Bound::Included(from) => *from,
            Bound::Excluded(before) => before + 1,
            Bound::Unbounded => 0,
        };
        let to = match places.end_bound() {
            Bound::Included(last) => last + 1,
            Bound::Excluded(to) => *to,
            Bound::Unbounded => self.len,
        };
        let to = to.min(self.len);
        Iter { items: self, from: from.min(to), to, leaf: None }
    }

    pub(crate) fn iter(&self) -> Iter<'_> {
        self.range(..)
    }
}

impl PartialEq for Items {
    /// Compares the items, ignoring the tree's shape.
    fn eq(&self, other: &Items) -> bool {
        (self.len, self.bytes) == (other.len, other.bytes) && self.scan(..).eq(other.scan(..))
    }
}

impl Eq for Items {}

/// An iterator over items.
#[derive(Clone, Debug)]
pub(crate) struct Iter<'a> {
    items: &'a Items,
    from: usize,
    to: usize,
    /// The last leaf read, and the index of its first item.
    leaf: Option<(&'a Leaf, usize)>,
}

impl<'a> Iter<'a> {
    fn at(&mut self, at: usize) -> &'a [u8] {
        let is_there = |(leaf, first): &(&Leaf, usize)| (*first..first + leaf.len()).contains(&at);
        let (leaf, first) = match self.leaf.filter(is_there) {
            Some(leaf) => leaf,
            None => *self.leaf.insert(self.items.leaf_at(at)),
        };
        leaf.get(at - first)
    }
}

impl<'a> Iterator for Iter<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        (self.from < self.to).then(|| {
            self.from += 1;
            self.at(self.from - 1)
        })
    }

    fn nth(&mut self, more: usize) -> Option<&'a [u8]> {
        self.from = self.from.saturating_add(more);
        self.next()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let left = self.to.saturating_sub(self.from);
        (left, Some(left))
    }
}

impl DoubleEndedIterator for Iter<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        (self.from < self.to).then(|| {
            self.to -= 1;
            self.at(self.to)
        })
    }
}

impl ExactSizeIterator for Iter<'_> {}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use quorate_test_support::size::sized;
    use rand::{RngExt, SeedableRng, seq::IndexedRandom};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    /// Checks the invariants of every node. Returns the depth.
    fn check(node: &Node) -> usize {
        match node {
            Node::Page(_) => 1,
            Node::Leaf(leaf) => {
                let longest = (0..leaf.len()).map(|at| leaf.get(at).len()).max().unwrap_or(0);
                assert!(leaf.len() <= LEAF_ITEMS_MAX, "{} items", leaf.len());
                assert!(leaf.bytes.len() - longest <= LEAF_BYTES_MAX, "{longest} of them one");
                assert_eq!(leaf.ends.last().map_or(0, |end| *end as usize), leaf.bytes.len());
                1
            }
            Node::Branch(children) => {
                assert!((1..=CHILDREN_MAX).contains(&children.len()));
                let depths: Vec<usize> = children.iter().map(|child| check(&child.node)).collect();
                for child in children {
                    assert!(child.len() > 0 && child.len() == child.node.len());
                    assert_eq!(child.prefix, prefix(child.node.first()));
                }
                assert!(depths.iter().all(|depth| *depth == depths[0]));
                depths[0] + 1
            }
        }
    }

    #[test]
    fn items_match_a_model_vec_under_random_edits() {
        for seed in 0..sized(3, 12) {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let (mut items, mut model) = (Items::default(), Vec::<Vec<u8>>::new());
            let mut then = (items.clone(), model.clone());
            for step in 0..8000_u32 {
                let grows = (step / 2000) % 2 == 0;
                if !model.is_empty() && rng.random_range(0..3) == 0 {
                    let at = rng.random_range(0..model.len());
                    let length = match rng.random_range(0..100) {
                        0 => rng.random_range(0..5000),
                        1..50 => model[at].len(),
                        _ => rng.random_range(0..60),
                    };
                    model[at] = (0..length).map(|_| rng.random()).collect();
                    items.replace(at, &[&model[at]]);
                }
                if model.is_empty() || rng.random_bool(if grows { 0.8 } else { 0.2 }) {
                    let at = match seed % 4 {
                        0 => 0,
                        1 => model.len(),
                        _ => rng.random_range(0..=model.len()),
                    };
                    let length = match rng.random_range(0..200) {
                        0 => rng.random_range(0..9000),
                        _ => rng.random_range(0..40),
                    };
                    let item: Vec<u8> = (0..length).map(|_| rng.random()).collect();
                    let (one, two) = item.split_at(length / 3);
                    items.insert(at, &[one, two]);
                    model.insert(at, item);
                } else if rng.random_range(0..100) == 0 {
                    let from = rng.random_range(0..model.len());
                    let range = from..rng.random_range(from..=model.len().min(from + 300));
                    items.remove_range(range.clone());
                    model.drain(range);
                } else {
                    let at = rng.random_range(0..model.len());
                    assert_eq!(items.remove(at), model.remove(at));
                }
                if rng.random_range(0..400) == 0 {
                    check(&items.root);
                    assert!(then.0.iter().eq(then.1.iter()), "a clone changes with the other");
                    then = (items.clone(), model.clone());
                }
                assert_eq!(items.len(), model.len());
                let bytes: usize = model.iter().map(|item| item.len() + 4).sum();
                assert_eq!(items.bytes(), bytes as u64);
            }
            assert!(items.iter().eq(model.iter()));
            assert!(items.iter().rev().eq(model.iter().rev()));
            let from = model.len() / 3;
            assert!(items.range(from..2 * from).eq(&model[from..2 * from]));
            assert_eq!(items.get(model.len()), None);
        }
    }

    /// Mimics a stream: each step replaces the first item and trims old items after it.
    #[test]
    fn items_stay_consistent_under_appends_and_front_trims() {
        let item = |number: u32| [&number.to_be_bytes()[..], &[b' '; 40]].concat();
        let (mut items, mut model) = (Items::default(), std::collections::VecDeque::new());
        items.push(&[b"head"]);
        for number in 0..60_000 {
            items.replace(0, &[b"head ", &number.to_string().into_bytes()]);
            items.push(&[&item(number)]);
            model.push_back(item(number));
            // Cycle through long, short and empty.
            let longest = if number % 20_000 < 12_000 { 10_000 } else { number as usize % 3 };
            while model.len() > longest {
                assert_eq!(Some(items.remove(1)), model.pop_front());
            }
            if number % 1000 == 0 {
                check(&items.root);
                assert!(items.range(1..).eq(model.iter()));
            }
        }
    }

    #[test]
    fn search_finds_the_position_of_an_item_in_sorted_items() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let (mut items, mut model) = (Items::default(), Vec::<Vec<u8>>::new());
        for _ in 0..20_000 {
            // Many items share a prefix, and some are prefixes of others.
            let item: Vec<u8> =
                (0..rng.random_range(0..14)).map(|_| rng.random_range(0..3)).collect();
            let place = model.partition_point(|other| *other < item);
            assert_eq!(items.search(&item), place);
            match model.get(place) {
                Some(found) if *found == item => {
                    items.remove(place);
                    model.remove(place);
                }
                _ => {
                    items.insert(place, &[&item]);
                    model.insert(place, item);
                }
            }
        }
        assert!(model.len() > 1000 && items.iter().eq(model.iter()));
    }

    /// Generates keys of varying length that share prefixes or are prefixes of each other.
    fn random_key(rng: &mut ChaCha8Rng) -> Vec<u8> {
        let alike = *[0, 3, 8, 20].choose(rng).unwrap();
        let own = (0..rng.random_range(0..12)).map(|_| rng.random_range(b'0'..=b'2'));
        vec![b'0'; alike].into_iter().chain(own).collect()
    }

    #[test]
    fn items_are_inserted_and_removed_by_key_prefix() {
        for seed in 0..sized(2, 8) {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let (mut items, mut model) = (Items::default(), BTreeMap::<Vec<u8>, Vec<u8>>::new());
            for step in 0..12_000 {
                // The terminator makes the keys prefix-free.
                let key = [random_key(&mut rng), vec![b'=']].concat();
                let found = items.of(Key::Beginning(&key)).map(|item| &item[key.len()..]);
                assert_eq!(found, model.get(&key).map(Vec::as_slice));
                if rng.random_ratio(2, if step / 3000 % 2 == 0 { 3 } else { 5 }) {
                    let length = match rng.random_range(0..100) {
                        0 => 3000,
                        _ => rng.random_range(0..300),
                    };
                    let value = vec![rng.random(); length];
                    let is_new = items.put(Key::Beginning(&key), &[&key, &value]);
                    assert_eq!(is_new, model.insert(key, value).is_none());
                } else {
                    let taken = items.take(Key::Beginning(&key));
                    let value = model.remove(&key);
                    assert_eq!(taken, value.map(|value| [key, value].concat()));
                }
                if step % 500 == 0 {
                    check(&items.root);
                }
            }
            let all = model.iter().map(|(key, value)| [&key[..], value].concat());
            assert!(model.len() > 100 && items.iter().eq(all));
        }
    }

    #[test]
    fn whole_item_lookup_distinguishes_an_item_from_its_prefix() {
        let mut rng = ChaCha8Rng::seed_from_u64(3);
        let (mut items, mut model) = (Items::default(), BTreeSet::<Vec<u8>>::new());
        for _ in 0..40_000 {
            let item = random_key(&mut rng);
            assert_eq!(items.of(Key::Whole(&item)).is_some(), model.contains(&item));
            if rng.random_ratio(3, 5) {
                assert_eq!(items.put(Key::Whole(&item), &[&item]), model.insert(item));
            } else {
                assert_eq!(items.take(Key::Whole(&item)), model.take(&item));
            }
        }
        check(&items.root);
        assert!(model.len() > 1000 && items.iter().eq(model.iter()));
    }

    #[test]
    fn million_items_are_compact_and_copy_only_modified_nodes() {
        let mut items = Items::default();
        for number in 0..1_000_000_u32 {
            items.push(&[&number.to_be_bytes(), b"twenty bytes of text"]);
        }
        // Packing keeps the memory overhead small.
        fn memory(node: &Node) -> usize {
            match node {
                Node::Page(_) => 0,
                Node::Leaf(leaf) => leaf.bytes.capacity() + 4 * leaf.ends.capacity() + 64,
                Node::Branch(children) => {
                    children.iter().map(|child| memory(&child.node) + size_of::<Child>()).sum()
                }
            }
        }
        assert!(memory(&items.root) < 32_000_000, "{}", memory(&items.root));
        let before = items.clone();
        items.remove(500_000);
        items.insert(0, &[b"first"]);
        // Almost all nodes are still shared with the clone.
        fn nodes(node: &Node, found: &mut BTreeSet<*const Node>) {
            if let Node::Branch(children) = node {
                for child in children {
                    found.insert(Arc::as_ptr(&child.node));
                    nodes(&child.node, found);
                }
            }
        }
        let [mut one, mut other] = [BTreeSet::new(), BTreeSet::new()];
        nodes(&before.root, &mut one);
        nodes(&items.root, &mut other);
        let copied = other.difference(&one).count();
        assert!(copied < 16 && other.len() > 10_000, "{copied} of {} nodes", other.len());
        assert_eq!((before.len(), items.len()), (1_000_000, 1_000_000));
    }
}
