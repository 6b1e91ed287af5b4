//! A value within a document. No document, however damaged, makes these functions panic.

use std::{borrow::Cow, cmp::Ordering, collections::BTreeSet, iter, ops::Range};

use crate::{
    DEPTH_MAX, DOCUMENT_BYTES_MAX, Items,
    text::{string_end, unescaped, unquoted, value_end},
    tree::{self, ELEMENT, Item, MEMBER, Prefix, Summary},
};

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Type {
    /// `null`.
    Null,
    /// `true` or `false`.
    Boolean,
    /// An integer or a float.
    Number,
    /// Text.
    String,
    /// Values in order.
    Array,
    /// Values with names.
    Object,
}

/// A JSON number.
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub enum Number {
    /// It was written without a point or an exponent, and fits.
    Integer(i64),
    /// Any other.
    Float(f64),
}

impl Number {
    /// The nearest float.
    pub fn to_f64(self) -> f64 {
        match self {
            Number::Integer(number) => number as f64,
            Number::Float(number) => number,
        }
    }
}

/// A value in a document.
#[derive(Clone, Copy)]
pub struct Node<'a> {
    /// The text or the item that has it.
    source: &'a [u8],
    /// The tree, and the index of that item.
    tree: Option<(&'a dyn Items, usize)>,
    /// Where its name begins. Without one, that is `start`.
    head: usize,
    start: usize,
    end: usize,
    depth: usize,
}

/// The children of a branch, or else those in a text.
enum Children<B, T> {
    Branch(B),
    Text(T),
}

impl<B: Iterator, T: Iterator<Item = B::Item>> Iterator for Children<B, T> {
    type Item = B::Item;

    #[inline]
    fn next(&mut self) -> Option<B::Item> {
        match self {
            Children::Branch(children) => children.next(),
            Children::Text(children) => children.next(),
        }
    }
}

/// The elements of an array, by their indexes.
pub struct Elements<'a> {
    array: Node<'a>,
    all: Children<(&'a dyn Items, Range<usize>), Vec<Node<'a>>>,
}

impl<'a> Elements<'a> {
    /// Their number.
    pub fn count(&self) -> usize {
        match &self.all {
            Children::Branch((_, indexes)) => indexes.len(),
            Children::Text(all) => all.len(),
        }
    }

    /// The one at an index.
    pub fn get(&self, at: usize) -> Option<Node<'a>> {
        match &self.all {
            Children::Branch((items, indexes)) => {
                let at = indexes.clone().nth(at)?;
                Some(Node::of_item(*items, at, items.get(at), self.array.depth + 1))
            }
            Children::Text(all) => all.get(at).copied(),
        }
    }

    /// Those in a range, as far as they exist.
    pub fn range(&self, range: Range<usize>) -> impl Iterator<Item = Node<'a>> {
        match (&self.all, self.within(range)) {
            (Children::Branch((items, _)), range) => {
                Children::Branch(self.array.stored_children(*items, range))
            }
            (Children::Text(all), range) => Children::Text(all[range].iter().copied()),
        }
    }

    /// The existing part of a range. For a branch, it has the indexes of items.
    pub(crate) fn within(&self, range: Range<usize>) -> Range<usize> {
        let first = if let Children::Branch((_, indexes)) = &self.all { indexes.start } else { 0 };
        let end = range.end.min(self.count());
        first + range.start.min(end)..first + end
    }

    pub(crate) fn array(&self) -> Node<'a> {
        self.array
    }
}

impl<'a> Node<'a> {
    /// The root of a compact text.
    pub fn of(text: &'a [u8]) -> Node<'a> {
        Node { source: text, tree: None, head: 0, start: 0, end: text.len(), depth: 0 }
    }

    /// The value of the item at an index.
    #[inline]
    pub(crate) fn of_item(
        items: &'a dyn Items,
        at: usize,
        item: &'a [u8],
        depth: usize,
    ) -> Node<'a> {
        let Item { head, value: Range { start, end }, .. } = Item::parse(item);
        Node { source: item, tree: Some((items, at)), head, start, end, depth }
    }

    /// Its compact text, or a link if it is a branch.
    #[inline]
    pub(crate) fn stored(self) -> &'a [u8] {
        &self.source[self.start..self.end]
    }

    /// The tree and its number there, if it is a branch.
    #[inline]
    pub(crate) fn branch(self) -> Option<(&'a dyn Items, u64)> {
        tree::linked(self.stored()).zip(self.tree).map(|((_, number), (items, _))| (items, number))
    }

    /// The branch that it belongs to, if it is the whole value of an item.
    pub(crate) fn owner(self) -> Option<u64> {
        let item = self.tree.map(|_| Item::parse(self.source))?;
        (item.value == self.range()).then_some(item.branch)
    }

    /// Its compact text.
    pub fn text(self) -> Cow<'a, [u8]> {
        if self.branch().is_none() {
            return self.stored().into();
        }
        let mut text = Vec::with_capacity(self.bytes().min(DOCUMENT_BYTES_MAX));
        self.put_text(&mut text);
        text.into()
    }

    /// Appends its compact text.
    pub fn put_text(self, text: &mut Vec<u8>) {
        self.put_until(text.len() + DOCUMENT_BYTES_MAX, text);
    }

    /// Only a damaged tree reaches `end`.
    fn put_until(self, end: usize, text: &mut Vec<u8>) {
        let Some((items, number)) = self.branch().filter(|_| self.depth <= DEPTH_MAX) else {
            return text.extend_from_slice(self.stored());
        };
        let [open, close] = match self.kind() {
            Type::Array => *b"[]",
            Type::Object => *b"{}",
            _ => *b"\"\"",
        };
        text.push(open);
        if open == close {
            let pieces = items.range(tree::indexes(items, number, ELEMENT));
            pieces.for_each(|it| text.extend_from_slice(&it[Item::parse(it).value]));
            return text.push(close);
        }
        for child in self.children() {
            if text.len() > end {
                break;
            }
            text.extend_from_slice(child.head());
            child.put_until(end, text);
            text.push(b',');
        }
        text.pop_if(|last| *last == b',');
        text.push(close);
    }

    /// The length of its compact text.
    pub fn bytes(self) -> usize {
        self.tree
            .map_or(self.end - self.start, |(items, _)| tree::value_bytes(items, self.stored()))
    }

    /// Its name in quotes and the colon, if it is a member of an object.
    pub(crate) fn head(self) -> &'a [u8] {
        &self.source[self.head..self.start]
    }

    /// Its name, if it is a member of an object.
    pub fn name(self) -> Cow<'a, [u8]> {
        self.head().strip_suffix(b":").map(unquoted).unwrap_or_default()
    }

    /// Where it stands in its text or item.
    pub(crate) fn range(self) -> Range<usize> {
        self.start..self.end
    }

    /// The index of its item, and its offset there. No other value of its document has the same.
    pub fn place(self) -> (usize, usize) {
        (self.tree.map_or(0, |(_, at)| at), self.start)
    }

    /// The number of arrays and objects around it.
    pub fn depth(self) -> usize {
        self.depth
    }

    /// The deepest nesting within it.
    pub fn height(self) -> usize {
        value_end(&self.text(), 0).1
    }

    /// Its type.
    #[inline]
    pub fn kind(self) -> Type {
        match tree::linked(self.stored()).map(|(kind, _)| kind).or(self.stored().first().copied()) {
            Some(b'{') => Type::Object,
            Some(b'[') => Type::Array,
            Some(b'"') => Type::String,
            Some(b't' | b'f') => Type::Boolean,
            Some(b'-' | b'0'..=b'9') => Type::Number,
            _ => Type::Null,
        }
    }

    /// The name of its type in Redis.
    pub fn type_name(self) -> &'static str {
        match self.kind() {
            Type::Null => "null",
            Type::Boolean => "boolean",
            Type::Number if self.stored().iter().any(|it| matches!(it, b'.' | b'e')) => "number",
            Type::Number => "integer",
            Type::String => "string",
            Type::Array => "array",
            Type::Object => "object",
        }
    }

    /// Whether it is `true`.
    pub fn is_true(self) -> bool {
        self.stored() == b"true"
    }

    /// Its value, if it is a number.
    pub fn number(self) -> Option<Number> {
        let text = str::from_utf8((self.kind() == Type::Number).then(|| self.stored())?).ok()?;
        let float = || text.parse().ok().filter(|it: &f64| it.is_finite()).map(Number::Float);
        text.parse().ok().map(Number::Integer).or_else(float)
    }

    /// Its value, if it is a string.
    pub fn string(self) -> Option<Cow<'a, [u8]>> {
        (self.kind() == Type::String).then(|| match self.text() {
            Cow::Borrowed(text) => unquoted(text),
            Cow::Owned(text) => unquoted(&text).into_owned().into(),
        })
    }

    /// The bytes of a string, or the number of children.
    pub fn length(self) -> usize {
        match (self.kind(), self.branch()) {
            (Type::String, Some((items, number))) => {
                Summary::find(items, number).map_or(0, |(_, it)| it.count as u32 as usize)
            }
            (Type::String, None) => unquoted(self.stored()).len(),
            (_, Some((items, number))) => tree::indexes(items, number, ELEMENT).len(),
            (_, None) => self.text_children().count(),
        }
    }

    /// The elements of an array, or the members of an object.
    pub fn children(self) -> impl Iterator<Item = Node<'a>> + use<'a> {
        let Some((items, number)) = self.branch() else {
            return Children::Text(self.text_children());
        };
        let indexes =
            if self.kind() == Type::String { 0..0 } else { tree::indexes(items, number, ELEMENT) };
        if self.kind() != Type::Object {
            return Children::Branch(Children::Branch(self.stored_children(items, indexes)));
        }
        let ranked = |(item, at)| (Item::parse(item).rank, at, item);
        let mut members = Vec::from_iter(items.range(indexes.clone()).zip(indexes).map(ranked));
        members.sort_by_key(|(rank, ..)| *rank);
        let node = move |(_, at, item)| Node::of_item(items, at, item, self.depth + 1);
        Children::Branch(Children::Text(members.into_iter().map(node)))
    }

    fn stored_children(
        self,
        items: &'a dyn Items,
        indexes: Range<usize>,
    ) -> impl Iterator<Item = Node<'a>> + use<'a> {
        let node = move |(item, at)| Node::of_item(items, at, item, self.depth + 1);
        items.range(indexes.clone()).zip(indexes).map(node)
    }

    fn text_children(self) -> impl Iterator<Item = Node<'a>> + use<'a> {
        let (kind, text) = (self.kind(), &self.source[..self.end.saturating_sub(1)]);
        let mut at =
            if matches!(kind, Type::Array | Type::Object) { self.start + 1 } else { self.end };
        iter::from_fn(move || {
            let head = Some(at).filter(|at| *at < text.len())?;
            let start =
                if kind == Type::Object { text.len().min(string_end(text, at) + 1) } else { at };
            let end = value_end(text, start).0;
            at = end + 1;
            Some(Node { head, start, end, depth: self.depth + 1, ..self })
        })
    }

    /// The elements of an array. Another value has none.
    pub fn elements(self) -> Elements<'a> {
        self.first_elements(usize::MAX)
    }

    /// Like `elements`, but it may omit all behind the first `most`.
    pub(crate) fn first_elements(self, most: usize) -> Elements<'a> {
        let all = match self.branch() {
            _ if self.kind() != Type::Array => Children::Text(vec![]),
            Some((items, number)) => {
                Children::Branch((items, tree::indexes(items, number, ELEMENT)))
            }
            None => Children::Text(self.text_children().take(most).collect()),
        };
        Elements { array: self, all }
    }

    /// The member whose [`Node::head`] this is.
    pub(crate) fn member(self, head: &[u8]) -> Option<Node<'a>> {
        (self.kind() == Type::Object).then_some(())?;
        let Some((items, number)) = self.branch() else {
            return self.text_children().find(|it| it.head() == head);
        };
        let key = [Prefix::of(number, MEMBER).bytes(), head].concat();
        let at = items.search(&key);
        let item = Some(items.get(at)).filter(|item| item.starts_with(&key))?;
        Some(Node::of_item(items, at, item, self.depth + 1))
    }

    /// Orders two numbers or two strings.
    pub(crate) fn compare(self, other: Node<'_>) -> Option<Ordering> {
        match (self.number(), other.number()) {
            (Some(Number::Integer(one)), Some(Number::Integer(other))) => Some(one.cmp(&other)),
            (Some(one), Some(other)) => one.to_f64().partial_cmp(&other.to_f64()),
            _ if self.kind() != Type::String || other.kind() != Type::String => None,
            _ if self.branch().or(other.branch()).is_none() => {
                Some(self.string()?.cmp(&other.string()?))
            }
            _ => Some(self.string_pieces().flatten().cmp(other.string_pieces().flatten())),
        }
    }

    /// The bytes of a string. It reads only the pieces that the caller reaches.
    pub(crate) fn string_pieces(self) -> impl Iterator<Item = &'a [u8]> {
        let whole = self
            .stored()
            .get(1..self.stored().len().saturating_sub(1))
            .filter(|_| self.branch().is_none());
        let pieces = self
            .branch()
            .into_iter()
            .flat_map(|(items, number)| items.range(tree::indexes(items, number, ELEMENT)));
        unescaped(whole.into_iter().chain(pieces.map(|it| &it[Item::parse(it).value])))
    }

    /// Whether both have the same value and the same types. The order of members does not count.
    #[inline]
    pub fn is_same(self, other: Node<'_>) -> bool {
        if self.branch().is_some() || other.branch().is_some() {
            return self.bytes() == other.bytes()
                && Node::of(&self.text()).is_same(Node::of(&other.text()));
        }
        let (one, two) = (self.stored(), other.stored());
        one.len() == two.len() && (one == two || self.has_same_children(other))
    }

    fn has_same_children(self, other: Node<'_>) -> bool {
        if self.kind() != other.kind() || !matches!(self.kind(), Type::Array | Type::Object) {
            return false;
        }
        let [mut ones, mut others] = [self, other].map(|it| Vec::from_iter(it.text_children()));
        ones.sort_by_key(|it| it.head());
        others.sort_by_key(|it| it.head());
        let is_same = |(one, other): (&Node<'_>, &Node<'_>)| {
            one.head() == other.head() && one.is_same(*other)
        };
        self.depth < DEPTH_MAX
            && !ones.is_empty()
            && ones.len() == others.len()
            && ones.iter().zip(&others).all(is_same)
    }

    /// The branches around it, from the innermost on.
    fn ancestors(self) -> impl Iterator<Item = u64> {
        let parent = move |branch: &u64| Some(Summary::find(self.tree?.0, *branch)?.1.parent);
        iter::successors(self.tree.map(|_| Item::parse(self.source).branch), parent).take(DEPTH_MAX)
    }
}

/// Keeps each of some values of one document once, unless it is within another one.
pub fn keep_outermost(nodes: &mut Vec<Node<'_>>) {
    if nodes.len() < 2 {
        return;
    }
    let branches = BTreeSet::from_iter(nodes.iter().filter_map(|it| Some(it.branch()?.1)));
    nodes.sort_by_key(|it| it.place());
    // The values of one branch are neighbours, so its ancestors are looked up once.
    let (mut end, mut last) = ((0, 0), (None, false));
    nodes.retain(|node| {
        let parent = node.ancestors().next().filter(|_| !branches.is_empty());
        if parent != last.0 {
            last = (parent, node.ancestors().any(|it| branches.contains(&it)));
        }
        let is_kept = !last.1 && node.place() >= end && node.start < node.end;
        end = if is_kept { (node.place().0, node.end) } else { end };
        is_kept
    });
}
