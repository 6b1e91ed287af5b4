//! Builds and changes a [tree](crate::tree).

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

use crate::{
    Items, Node,
    text::{long_values, string_end, unquoted, value_end},
    tree::{self, ELEMENT, Item, MEMBER, Prefix, SUMMARY, Summary, TEXT_BYTES_MAX, put_rank},
};

/// Stores a compact text in empty items. A short one becomes the only item, and a long one a tree.
pub fn store(text: &[u8], items: &mut dyn Items) {
    if text.len() <= TEXT_BYTES_MAX {
        return items.splice(0..0, &[text]);
    }
    let root = Prefix::of(0, ELEMENT);
    items.splice(0..0, &[root.bytes()]);
    Writer::new(items).rewrite(0, |_, _| text.to_vec());
}

/// Changes the items of a tree, and then what depends on them.
pub(crate) struct Writer<'a> {
    items: &'a mut dyn Items,
    /// How much the content of each branch has grown. The summaries have their former sizes until the end.
    growth: BTreeMap<u64, i64>,
    /// The branches that have lost their links.
    unlinked: Vec<u64>,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(items: &'a mut dyn Items) -> Writer<'a> {
        Writer { items, growth: BTreeMap::new(), unlinked: vec![] }
    }

    fn grow(&mut self, branch: u64, bytes: i64) {
        *self.growth.entry(branch).or_default() += bytes;
    }

    /// Replaces the value of an item. `new` gets the item up to the end of its value, and the start of that.
    pub(crate) fn rewrite(&mut self, at: usize, new: impl FnOnce(&[u8], usize) -> Vec<u8>) {
        let old = self.items.get(at);
        let Item { branch, value, .. } = Item::parse(old);
        let (mut item, rank) = (old[..value.start].to_vec(), old[value.end..].to_vec());
        let (new, old) = (new(&old[..value.end], value.start), &old[value]);
        let growth = new.len() as i64 - tree::value_bytes(self.items, old) as i64;
        self.unlinked.extend(tree::linked(old).map(|(_, branch)| branch));
        self.grow(branch, growth);
        self.put_value(&mut item, branch, &new);
        item.extend(rank);
        self.items.splice(at..at + 1, &[&item]);
    }

    /// Removes some items of a branch, and puts the elements of an array in their place.
    pub(crate) fn exchange(&mut self, branch: u64, indexes: Range<usize>, array: Node<'_>) {
        let count = self.items.count();
        let (indexes, mut growth) = (indexes.start.min(count)..indexes.end.min(count), 0);
        for item in self.items.range(indexes.clone()) {
            let Item { head, value, .. } = Item::parse(item);
            growth -= (value.start - head + tree::value_bytes(self.items, &item[value.clone()]) + 1)
                as i64;
            self.unlinked.extend(tree::linked(&item[value]).map(|(_, branch)| branch));
        }
        let mut new = vec![];
        for element in array.children() {
            let mut item = Prefix::of(branch, ELEMENT).bytes().to_vec();
            self.put_value(&mut item, branch, element.stored());
            growth += element.bytes() as i64 + 1;
            new.push(item);
        }
        self.grow(branch, growth);
        self.items.splice(indexes, &Vec::from_iter(new.iter().map(Vec::as_slice)));
    }

    /// Adds to the count of a branch, and returns the former one.
    fn count(&mut self, branch: u64, more: usize) -> u64 {
        let Some((at, summary)) = Summary::find(self.items, branch) else { return 0 };
        let count = summary.count.wrapping_add(more as u64);
        self.items.splice(at..at + 1, &[&Summary { count, ..summary }.to_item(branch)]);
        summary.count
    }

    /// Adds a member to an object that lacks it.
    pub(crate) fn add(&mut self, branch: u64, head: &[u8], value: &[u8]) {
        let mut item = [Prefix::of(branch, MEMBER).bytes(), head].concat();
        let at = self.items.search(&item);
        self.put_value(&mut item, branch, value);
        put_rank(&mut item, self.count(branch, 1));
        self.grow(branch, (head.len() + value.len() + 1) as i64);
        self.items.splice(at..at, &[&item]);
    }

    /// Adds a compact string to a long one.
    pub(crate) fn extend(&mut self, branch: u64, string: &[u8]) {
        let (indexes, more) =
            (tree::indexes(self.items, branch, ELEMENT), &string[1..string.len() - 1]);
        let last = indexes.end - indexes.len().min(1)..indexes.end;
        let kept = self.items.range(last.clone()).next().unwrap_or_default();
        let pieces = pieces(branch, &[&kept[Item::parse(kept).value], more].concat());
        self.items.splice(last, &Vec::from_iter(pieces.iter().map(Vec::as_slice)));
        self.count(branch, unquoted(string).len());
        self.grow(branch, more.len() as i64);
    }

    /// Removes the branches without a link, and corrects the sizes. Returns that of the document.
    pub(crate) fn finish(mut self) -> usize {
        while let Some(branch) = self.unlinked.pop() {
            let indexes = tree::indexes(self.items, branch, SUMMARY);
            let is_string =
                Summary::find(self.items, branch).is_some_and(|(_, it)| it.kind == b'"');
            let children = self.items.range(indexes.clone()).skip(1).take_while(|_| !is_string);
            let links = children.filter_map(|it| tree::linked(&it[Item::parse(it).value]));
            self.unlinked.extend(links.map(|(_, branch)| branch));
            self.items.splice(indexes, &[]);
        }
        // A child has a higher number than its parent, so it comes first.
        while let Some((branch, growth)) = self.growth.pop_last() {
            let found = (growth != 0 && branch > 0).then(|| Summary::find(self.items, branch));
            let Some((at, old)) = found.flatten().filter(|(_, it)| it.parent < branch) else {
                continue;
            };
            let new = Summary { content: old.content.wrapping_add_signed(growth), ..old };
            self.items.splice(at..at + 1, &[&new.to_item(branch)]);
            self.grow(old.parent, new.bytes() as i64 - old.bytes() as i64);
        }
        Node::of_item(self.items, 0, self.items.get(0), 0).bytes()
    }

    fn push(&mut self, item: &[u8]) {
        let end = self.items.count();
        self.items.splice(end..end, &[item]);
    }

    /// Appends a short value to an item of `parent`. A long one becomes new branches behind all items, and leaves a link.
    fn put_value(&mut self, item: &mut Vec<u8>, parent: u64, text: &[u8]) {
        if text.len() <= TEXT_BYTES_MAX {
            return item.extend_from_slice(text);
        }
        let last = Item::parse(self.items.get(self.items.count().saturating_sub(1))).branch;
        let (ends, mut new) =
            (long_values(text, TEXT_BYTES_MAX), NewBranches { text, last, open: VecDeque::new() });
        new.put_value(item, parent, 0..text.len());
        while let Some((branch, parent, range)) = new.open.pop_front() {
            let (kind, bytes, mut item) = (text[range.start], range.len() as u64, vec![]);
            let summary = |content, count: usize| {
                Summary { kind, parent, content, count: count as u64 }.to_item(branch)
            };
            let mut child = |sort,
                             (head, value): (usize, Range<usize>),
                             rank: Option<u64>,
                             writer: &mut Writer<'_>| {
                item.clear();
                item.extend_from_slice(Prefix::of(branch, sort).bytes());
                item.extend_from_slice(&text[head..value.start]);
                new.put_value(&mut item, branch, value);
                rank.into_iter().for_each(|rank| put_rank(&mut item, rank));
                writer.push(&item);
            };
            match kind {
                b'"' => {
                    self.push(&summary(bytes - 2, unquoted(&text[range.clone()]).len()));
                    pieces(branch, &text[range.start + 1..range.end - 1])
                        .iter()
                        .for_each(|it| self.push(it));
                }
                b'{' => {
                    let mut members = Vec::from_iter(children(text, range, &ends).zip(0..));
                    members.sort_unstable_by_key(|((head, value), rank)| {
                        (&text[*head..value.start], *rank)
                    });
                    self.push(&summary(bytes - 1, members.len()));
                    members
                        .into_iter()
                        .for_each(|(member, rank)| child(MEMBER, member, Some(rank), self));
                }
                _ => {
                    self.push(&summary(bytes - 1, 0));
                    children(text, range, &ends)
                        .for_each(|element| child(ELEMENT, element, None, self));
                }
            }
        }
    }
}

/// Where the head of each child begins, and where its value is. `ends` spares it a second scan of long values.
fn children<'a>(
    text: &'a [u8],
    parent: Range<usize>,
    ends: &'a BTreeMap<usize, usize>,
) -> impl Iterator<Item = (usize, Range<usize>)> + 'a {
    // A damaged text may have an unmatched bracket.
    let text = if ends.contains_key(&parent.start) { &text[..parent.end - 1] } else { &[] };
    let mut next = parent.start + 1;
    std::iter::from_fn(move || {
        let head = Some(next).filter(|head| *head < text.len())?;
        let is_member = text[parent.start] == b'{';
        let start = if is_member { text.len().min(string_end(text, head) + 1) } else { head };
        let end =
            ends.get(&start).map_or_else(|| value_end(text, start).0, |end| text.len().min(*end));
        next = end + 1;
        Some((head, start..end))
    })
}

/// The items for a part of a string.
fn pieces(branch: u64, text: &[u8]) -> Vec<Vec<u8>> {
    let prefix = Prefix::of(branch, ELEMENT);
    text.chunks(TEXT_BYTES_MAX).map(|piece| [prefix.bytes(), piece].concat()).collect()
}

/// The long values of a text, in the order of their numbers.
struct NewBranches<'a> {
    text: &'a [u8],
    last: u64,
    /// Those that have a link and no items yet: their numbers, their parents, and their texts.
    open: VecDeque<(u64, u64, Range<usize>)>,
}

impl NewBranches<'_> {
    fn put_value(&mut self, item: &mut Vec<u8>, parent: u64, value: Range<usize>) {
        if value.len() <= TEXT_BYTES_MAX {
            return item.extend_from_slice(&self.text[value]);
        }
        self.last = self.last.wrapping_add(1);
        item.extend_from_slice(Prefix::link(self.last, self.text[value.start]).bytes());
        self.open.push_back((self.last, parent, value));
    }
}
