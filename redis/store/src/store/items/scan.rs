//! Iterates over any number of items with at most one page in memory.

use std::{
    cmp::{Ordering, Reverse},
    collections::BinaryHeap,
    ops::{Deref, Range, RangeBounds},
    rc::Rc,
};

use super::{Items, Iter, Leaf, Node};

#[derive(Clone, Debug)]
enum Source<'a> {
    Leaf(&'a Leaf),
    Page(Rc<Leaf>),
}

/// An item, or the end of one, that keeps its page in memory.
#[derive(Clone, Debug)]
pub(crate) struct Item<'a> {
    source: Source<'a>,
    at: usize,
    skipped: usize,
}

impl Item<'_> {
    /// Leaves out the first bytes.
    pub(crate) fn behind(self, skipped: usize) -> Self {
        Item { skipped, ..self }
    }
}

impl Deref for Item<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        let leaf: &Leaf = match &self.source {
            Source::Leaf(leaf) => leaf,
            Source::Page(leaf) => leaf,
        };
        &leaf.get(self.at)[self.skipped..]
    }
}

impl Ord for Item<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        (**self).cmp(other)
    }
}

impl PartialOrd for Item<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Item<'_> {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Item<'_> {}

/// The number of pages that a long scan lets the disk read in parallel.
const PAGES_AHEAD: usize = 32;

/// See [`Items::scan`].
#[derive(Clone, Debug)]
pub(crate) struct Scan<'a> {
    items: &'a Items,
    rest: Range<usize>,
    /// The last leaf read, and the indexes of its items.
    current: Option<(Source<'a>, Range<usize>)>,
    /// The number of pages read.
    pages: usize,
}

impl Items {
    /// Like [`Items::range`], which keeps every page that it has passed.
    pub(crate) fn scan(&self, places: impl RangeBounds<usize>) -> Scan<'_> {
        let Iter { from, to, .. } = self.range(places);
        Scan { items: self, rest: from..to, current: None, pages: 0 }
    }

    /// Scans sorted sequences together, in order.
    pub(crate) fn merge<'a>(
        all: impl Iterator<Item = &'a Items>,
    ) -> impl Iterator<Item = Item<'a>> {
        let mut scans = Vec::from_iter(all.map(|items| items.scan(..)));
        let count = scans.len();
        let mut next_of = move |at: usize| scans[at].next().map(|item| Reverse((item, at)));
        let mut firsts: BinaryHeap<_> = (0..count).filter_map(&mut next_of).collect();
        std::iter::from_fn(move || {
            let Reverse((item, at)) = firsts.pop()?;
            firsts.extend(next_of(at));
            Some(item)
        })
    }
}

impl<'a> Scan<'a> {
    #[inline]
    fn at(&mut self, at: usize) -> Item<'a> {
        match &self.current {
            Some((source, range)) if range.contains(&at) => {
                Item { source: source.clone(), at: at - range.start, skipped: 0 }
            }
            _ => self.enter(at),
        }
    }

    fn enter(&mut self, at: usize) -> Item<'a> {
        let (node, first) = self.items.root.bottom_at(at);
        let range = first..first + node.len();
        let source = match node {
            Node::Page(page) => {
                if self.pages % PAGES_AHEAD == 2 {
                    let next = self.items.pages(range.end..self.rest.end).take(PAGES_AHEAD);
                    next.for_each(|page| page.read_ahead());
                }
                self.pages += 1;
                let read = || Source::Page(Rc::new(page.read()));
                self.items.pinned(page).map_or_else(read, Source::Leaf)
            }
            leaf => Source::Leaf(self.items.leaf(leaf)),
        };
        self.current = Some((source.clone(), range));
        Item { source, at: at - first, skipped: 0 }
    }
}

impl<'a> Iterator for Scan<'a> {
    type Item = Item<'a>;

    fn next(&mut self) -> Option<Item<'a>> {
        self.rest.next().map(|at| self.at(at))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.rest.size_hint()
    }
}

impl DoubleEndedIterator for Scan<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.rest.next_back().map(|at| self.at(at))
    }
}

impl ExactSizeIterator for Scan<'_> {}
