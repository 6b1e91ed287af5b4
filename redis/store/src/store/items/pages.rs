//! Pages: leaves that are on disk. The branches stay in memory.
//!
//! ```text
//! page     the end of each item u32 (little-endian) | items
//! ```
//! A change turns its page into a leaf again. A read leaves the tree as it is. It pins the page, so that items can be borrowed,
//! until this copy of the sequence changes or is dropped. Readers therefore take a copy of their own (`Entry::collection`).

use std::{borrow::Cow, cmp::Ordering, fmt, iter, mem, ops::Range, ptr, sync::Arc};

use elsa::sync::FrozenBTreeMap;
use quorate_protocol::cold::{Block, BlockFile, MissingBlock, Pager, Transit};

use super::{Child, ITEM_BYTES, Items, Key, Leaf, Node, Place, child_at};

/// The memory that a page takes in its tree and in the pager.
const PAGE_MEMORY_BYTES: u64 = 200;
/// A head has the bytes that all items of its page share, up to the maximum, and then this many.
const HEAD_BYTES: usize = 24;
const SHARED_BYTES_MAX: usize = 104;
/// The number of pages that are made in one step.
const STEP_PAGES: u64 = 32;
/// Lookups pin this many pages. Further ones pin only the items that they find.
const PINS_MAX: usize = 256;
/// They pin fewer if the pages are larger than this, as those of long items are.
const PINNED_PAGE_BYTES: usize = 8 << 10;
/// What an item adds to each copy of a reply, on average.
const REPLY_ITEM_BYTES: u64 = 16;
/// An estimate takes the average for the items beyond this many leaves.
const MEASURED_MAX: usize = 64;
/// One command has at most this many leaves of a range looked at. More would push each other out of the cache.
const WANTED_MAX: usize = 1024;

/// What a tree keeps of a page.
#[derive(Clone, Debug)]
pub(super) struct Page {
    file: Arc<dyn BlockFile>,
    block: Block,
    items: u32,
    /// The beginning of the first item, and whether that item is longer.
    head: Box<[u8]>,
    is_cut: bool,
}

impl Page {
    fn write(items: &[&[u8]], pager: &dyn Pager) -> Page {
        let (mut bytes, mut end) = (Vec::with_capacity(items.iter().map(size).sum()), 0);
        for item in items {
            end += item.len() as u32;
            bytes.extend_from_slice(&end.to_le_bytes());
        }
        items.iter().for_each(|item| bytes.extend_from_slice(item));
        let (first, last) = (items[0], items[items.len() - 1]);
        let shared = iter::zip(first, last).take(SHARED_BYTES_MAX).take_while(|(a, b)| a == b);
        let head = &first[..first.len().min(shared.count() + HEAD_BYTES)];
        let ((file, block), is_cut) = (pager.write(bytes.into()), head.len() < first.len());
        Page { file, block, items: items.len() as u32, head: head.into(), is_cut }
    }

    pub(super) fn read(&self) -> Leaf {
        let page = self.file.read(self.block);
        let (ends, bytes) = page.split_at(self.len() * ITEM_BYTES as usize);
        let ends = ends.as_chunks().0.iter().map(|end| u32::from_le_bytes(*end));
        Leaf { ends: ends.collect(), bytes: bytes.to_vec() }
    }

    fn address(&self) -> usize {
        ptr::from_ref(&*self.file).addr()
    }

    pub(super) fn read_ahead(&self) {
        self.file.read_ahead(self.block);
    }

    pub(super) fn len(&self) -> usize {
        self.items as usize
    }

    pub(super) fn head(&self) -> &[u8] {
        &self.head
    }

    /// Compares the first item with a key. It reads the page only if the key begins with the head.
    pub(super) fn cmp_first(&self, key: Key<'_>) -> Ordering {
        match self.is_cut && key.bytes().starts_with(&self.head) {
            true => key.of(self.read().get(0)).cmp(key.bytes()),
            false => key.of(&self.head).cmp(key.bytes()),
        }
    }
}

fn size(item: &&[u8]) -> usize {
    ITEM_BYTES as usize + item.len()
}

/// The pages of one sequence.
pub(super) struct Paging {
    pager: Arc<dyn Pager>,
    pages: u64,
    bytes: u64,
    /// The pages and single items that were read, by the addresses of their handles. Those may be reused after a change.
    pins: FrozenBTreeMap<(usize, Option<usize>), Box<Leaf>>,
}

impl Clone for Paging {
    fn clone(&self) -> Paging {
        Paging { pager: self.pager.clone(), pins: FrozenBTreeMap::new(), ..*self }
    }
}

impl fmt::Debug for Paging {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes in {} pages", self.bytes, self.pages)
    }
}

impl Paging {
    /// Writes adjacent leaves as pages of even sizes, and adds those to `children`.
    fn write(&mut self, leaves: &mut Vec<Child>, children: &mut Vec<Child>) {
        if leaves.is_empty() {
            return;
        }
        let leaves = mem::take(leaves);
        let leaves = leaves.iter().map(|child| match &*child.node {
            Node::Leaf(leaf) => leaf,
            _ => panic!("STORE-4: a page is not marked as cold"),
        });
        let items = leaves.flat_map(|leaf| (0..leaf.len()).map(|at| leaf.get(at)));
        let (items, full) = (Vec::from_iter(items), self.pager.page_bytes());
        let (mut rest, mut left) = (&items[..], items.iter().map(size).sum::<usize>());
        while !rest.is_empty() {
            let (even, mut bytes, mut count) = (left.div_ceil(left.div_ceil(full)), 0, 0);
            while count == 0 || bytes < even && bytes + size(&rest[count]) <= full {
                (bytes, count) = (bytes + size(&rest[count]), count + 1);
            }
            children.push(Child::new(Node::Page(Page::write(&rest[..count], &*self.pager))));
            (self.pages, self.bytes) = (self.pages + 1, self.bytes + bytes as u64);
            (rest, left) = (&rest[count..], left - bytes);
        }
    }

    /// Writes the first leaves below a branch, until the pages have `goal` bytes.
    fn write_below(&mut self, children: &mut Vec<Child>, goal: u64) {
        if matches!(*children[0].node, Node::Branch(_)) {
            for child in children.iter_mut().filter(|child| !child.is_cold) {
                if self.bytes < goal
                    && let Node::Branch(below) = Arc::make_mut(&mut child.node)
                {
                    self.write_below(below, goal);
                    child.is_cold = below.iter().all(|child| child.is_cold);
                }
            }
            return;
        }
        let mut leaves = vec![];
        for child in mem::replace(children, Vec::with_capacity(children.len())) {
            if child.is_cold {
                self.write(&mut leaves, children);
                children.push(child);
            } else {
                leaves.push(child);
            }
        }
        self.write(&mut leaves, children);
        children.shrink_to_fit();
    }

    fn may_pin(&self, page: &Page) -> bool {
        self.pins.len() * (page.block.bytes as usize).div_ceil(PINNED_PAGE_BYTES) < PINS_MAX
    }

    fn forget(&mut self, block: Block) {
        (self.pages, self.bytes) = (self.pages - 1, self.bytes - u64::from(block.bytes));
    }
}

impl Node {
    /// Turns a page into a leaf. [`Items::before_change`] has counted that.
    #[cold]
    pub(super) fn paged_in(&mut self) -> &mut Node {
        if let Node::Page(page) = self {
            *self = Node::Leaf(page.read());
        }
        self
    }

    /// Removes the page that has index `at` from a branch.
    fn remove_page(&mut self, at: usize) {
        let Node::Branch(children) = self else { return *self = Node::default() };
        let (child, within) = child_at(children, at);
        Arc::make_mut(&mut children[child].node).remove_page(within);
        children[child].refresh();
        if children[child].len() == 0 {
            children.remove(child);
        }
    }
}

/// The pages that a command will read.
#[derive(Default)]
pub(crate) struct Wanted {
    pub(crate) missing: Vec<MissingBlock>,
    /// Whether some are in the cache.
    pub(crate) has_cached: bool,
    /// Whether they are too many for the cache.
    pub(crate) is_long: bool,
    /// If set, it only adds up the sizes of the items, and no page is looked at.
    pub(crate) bytes: Option<u64>,
}

impl Items {
    /// Whether some items may be in pages.
    #[inline]
    pub(crate) fn is_paged(&self) -> bool {
        self.paging.is_some()
    }

    /// The bytes of the items in memory.
    pub(crate) fn warm_bytes(&self) -> u64 {
        self.bytes - self.paging.as_ref().map_or(0, |paging| paging.bytes)
    }

    /// The memory that it takes to find the pages.
    pub(crate) fn directory_bytes(&self) -> u64 {
        self.paging.as_ref().map_or(0, |paging| paging.pages * PAGE_MEMORY_BYTES)
    }

    /// Returns the items of a leaf or page of this tree.
    #[inline]
    pub(super) fn leaf<'a>(&'a self, node: &'a Node) -> &'a Leaf {
        match node {
            Node::Leaf(leaf) => leaf,
            page => self.pin(page, None, Page::read),
        }
    }

    /// Like `leaf`, for a lookup. A command may look into every page.
    #[inline]
    pub(super) fn peek<'a>(&'a self, node: &'a Node) -> Cow<'a, Leaf> {
        match (node, &self.paging) {
            (Node::Page(page), Some(paging)) if !paging.may_pin(page) => {
                self.pinned(page).map_or_else(|| Cow::Owned(page.read()), Cow::Borrowed)
            }
            _ => Cow::Borrowed(self.leaf(node)),
        }
    }

    /// Returns the item of a leaf or page whose index `find` gives.
    #[inline]
    pub(super) fn pick<'a>(
        &'a self,
        node: &'a Node,
        find: impl FnOnce(&Leaf) -> Option<usize>,
    ) -> Option<&'a [u8]> {
        let leaf = self.peek(node);
        let at = find(&leaf)?;
        Some(match leaf {
            Cow::Borrowed(leaf) => leaf.get(at),
            Cow::Owned(leaf) => {
                &self
                    .pin(node, Some(at), |_| Leaf { bytes: leaf.get(at).into(), ..Leaf::new() })
                    .bytes
            }
        })
    }

    pub(super) fn pinned(&self, page: &Page) -> Option<&Leaf> {
        self.paging.as_ref()?.pins.get(&(page.address(), None))
    }

    fn pin(&self, node: &Node, item: Option<usize>, read: impl FnOnce(&Page) -> Leaf) -> &Leaf {
        let (Node::Page(page), Some(paging)) = (node, &self.paging) else {
            panic!("STORE-4: a branch has no items");
        };
        let key = (page.address(), item);
        paging.pins.get(&key).unwrap_or_else(|| {
            let pins = paging.pins.len() + 1;
            if item.is_none() && pins.is_multiple_of(PINS_MAX) {
                paging.pager.make_room(Transit::COPIES * pins as u64 * u64::from(page.block.bytes));
            }
            paging.pins.insert(key, Box::new(read(page)))
        })
    }

    /// Frees the pages that were read.
    pub(crate) fn unpin(&mut self) {
        self.paging.iter_mut().for_each(|paging| paging.pins = FrozenBTreeMap::new());
    }

    /// Writes some leaves as pages, the first ones first.
    pub(crate) fn page_out(&mut self, pager: &Arc<dyn Pager>) {
        if self.warm_bytes() == 0 {
            return;
        }
        let paging = self.paging.get_or_insert_with(|| {
            Paging { pager: pager.clone(), pages: 0, bytes: 0, pins: FrozenBTreeMap::new() }.into()
        });
        let mut children = match mem::take(&mut self.root) {
            Node::Branch(children) => children,
            leaf => vec![Child::new(leaf)],
        };
        paging.write_below(&mut children, paging.bytes + STEP_PAGES * pager.page_bytes() as u64);
        self.root = Node::Branch(children);
        self.unpin();
    }

    /// Writes leaves as pages until at most `bytes_max` are in memory.
    pub(crate) fn page_out_above(&mut self, bytes_max: u64, pager: &Arc<dyn Pager>) {
        while self.warm_bytes() > bytes_max {
            self.page_out(pager);
        }
    }

    /// Keeps a sequence that a command builds within the pager's memory.
    pub(crate) fn fit(&mut self, pager: Option<&Arc<dyn Pager>>) {
        pager.into_iter().for_each(|pager| self.page_out_above(pager.warm_bytes_max(), pager));
    }

    /// Must precede a change at this position.
    #[inline]
    pub(super) fn before_change(&mut self, place: Place<'_>) {
        if self.is_paged() {
            self.make_room(place);
        }
    }

    fn make_room(&mut self, place: Place<'_>) {
        self.unpin();
        if let (Node::Page(page), Some(paging)) = (self.root.bottom(place), &self.paging) {
            // One command may change all pages.
            let (block, pager) = (page.block, paging.pager.clone());
            self.page_out_above(pager.warm_bytes_max(), &pager);
            self.paging.iter_mut().for_each(|paging| paging.forget(block));
        }
    }

    /// Removes the page that a range begins with, if it has all of it. Returns the number of its items.
    pub(super) fn remove_page(&mut self, range: Range<usize>) -> Option<usize> {
        let paging = self.paging.as_mut()?;
        let (Node::Page(page), first) = self.root.bottom_at(range.start) else { return None };
        let len = Some(page.len()).filter(|len| first == range.start && *len <= range.len())?;
        paging.forget(page.block);
        (self.len, self.bytes) = (self.len - len, self.bytes - u64::from(page.block.bytes));
        self.root.remove_page(first);
        self.shorten();
        self.unpin();
        Some(len)
    }

    /// The first pages that have items of a range.
    pub(super) fn pages(&self, mut range: Range<usize>) -> impl Iterator<Item = &Page> {
        let next = move || {
            (self.is_paged() && range.start < range.end.min(self.len)).then(|| {
                let (node, first) = self.root.bottom_at(range.start);
                range.start = first + node.len();
                if let Node::Page(page) = node { Some(page) } else { None }
            })
        };
        iter::from_fn(next).take(WANTED_MAX).flatten()
    }

    /// Estimates the size of a range in a reply. One item may be far larger than the others, so the first leaves are measured.
    fn reply_bytes(&self, range: Range<usize>) -> u64 {
        let mut rest = range.start..range.end.min(self.len);
        let mut bytes = rest.len() as u64 * REPLY_ITEM_BYTES;
        for _ in 0..MEASURED_MAX {
            if rest.is_empty() {
                return bytes;
            }
            let (node, first) = self.root.bottom_at(rest.start);
            let whole = match node {
                Node::Page(page) => page.block.bytes as usize,
                leaf => self.leaf(leaf).bytes.len(),
            };
            let end = rest.end.min(first + node.len());
            bytes += (whole * (end - rest.start) / node.len()) as u64;
            rest.start = end;
        }
        bytes + rest.len() as u64 * (self.bytes / self.len as u64)
    }

    /// Whether this many lookups at random places would read too many pages for the cache.
    pub(crate) fn are_many_lookups(&self, count: usize) -> bool {
        self.paging.as_ref().is_some_and(|paging| count.min(paging.pages as usize) > WANTED_MAX)
    }

    /// Adds the pages of a range. Returns whether it can be read without the disk.
    pub(crate) fn want(&self, range: Range<usize>, wanted: &mut Wanted) -> bool {
        if let Some(bytes) = &mut wanted.bytes {
            *bytes += self.reply_bytes(range);
            return false;
        }
        let before = wanted.missing.len();
        if let Some(paging) = self.paging.as_ref().filter(|_| self.len > 0) {
            let items = range.end.min(self.len).saturating_sub(range.start) as u64;
            let most =
                paging.pager.warm_bytes_max().min((WANTED_MAX * paging.pager.page_bytes()) as u64);
            wanted.is_long |= items as f64 * paging.bytes as f64 / self.len as f64 > most as f64;
        }
        for Page { file, block, .. } in self.pages(range) {
            match file.is_cached(*block) {
                true => wanted.has_cached = true,
                false => wanted.missing.push(MissingBlock::new(file.clone(), *block)),
            }
        }
        wanted.missing.len() == before
    }

    /// The indexes of the leaf or page that is likely to have the sorted item which begins with `bytes`. It reads nothing.
    pub(crate) fn around(&self, bytes: &[u8]) -> Range<usize> {
        let key = Key::Beginning(bytes);
        let (node, first) = self.descend(bytes, |node| key.of(node.first()) <= bytes);
        first..first + node.len()
    }
}
