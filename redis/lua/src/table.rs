//! Lua tables.
//!
//! Scripts can observe key order, through `pairs` and `cjson.encode`, and the length of a table
//! with holes. So tables use the layout of reference Lua: an array part for integer keys from 1,
//! and a hash part whose size is a power of two. A key's hash selects its main node. On a
//! collision, the key that does not own that node moves to the last free one. If no node is free,
//! the table is rehashed so that the array part is more than half full.

use crate::value::{Memory, TableId, Value};

/// The end of a chain of nodes.
const NONE: u32 = u32::MAX;
/// Base-2 logarithm of the maximum array size.
const ARRAY_BITS_MAX: usize = 26;

/// Memory charged per node, array value and empty table. These are fixed, because actual sizes can
/// differ between compilers.
const NODE_BYTES: usize = 40;
const VALUE_BYTES: usize = 16;
const TABLE_BYTES: usize = 80;

#[derive(Clone, Debug)]
struct Node {
    key: Value,
    value: Value,
    /// The next node in the collision chain.
    next: u32,
}

const EMPTY: Node = Node { key: Value::Nil, value: Value::Nil, next: NONE };

/// A table.
#[derive(Debug)]
pub(crate) struct Table {
    array: Vec<Value>,
    nodes: Vec<Node>,
    /// All nodes at or above this index are in use.
    free_before: usize,
    pub(crate) metatable: Option<TableId>,
    memory: Memory,
}

impl Drop for Table {
    fn drop(&mut self) {
        self.memory.give_back(self.size());
    }
}

impl Clone for Table {
    fn clone(&self) -> Table {
        self.memory.take(self.size());
        let (array, nodes, memory) = (self.array.clone(), self.nodes.clone(), self.memory.clone());
        Table { array, nodes, memory, ..*self }
    }
}

impl Table {
    /// Creates an empty table with the given array and hash capacities.
    pub(crate) fn new(array: usize, others: usize, memory: &Memory) -> Table {
        let (metatable, memory) = (None, memory.clone());
        let (array, nodes) = (vec![Value::Nil; array], vec![EMPTY; node_count(others)]);
        let free_before = nodes.len();
        let table = Table { array, nodes, free_before, metatable, memory };
        table.memory.take(table.size());
        table
    }

    fn size(&self) -> usize {
        TABLE_BYTES + VALUE_BYTES * self.array.len() + NODE_BYTES * self.nodes.len()
    }

    /// All keys and values, and the keys of removed values.
    pub(crate) fn values(&self) -> impl Iterator<Item = &Value> {
        self.array.iter().chain(self.nodes.iter().flat_map(|node| [&node.key, &node.value]))
    }

    pub(crate) fn get(&self, key: &Value) -> &Value {
        if let Value::Number(number) = key
            && let Some(at) = self.array_place(*number)
        {
            return &self.array[at];
        }
        self.find(key).map_or(&Value::Nil, |at| &self.nodes[at].value)
    }

    /// Returns the value at a 1-based index.
    pub(crate) fn at(&self, number: usize) -> &Value {
        match self.array.get(number.wrapping_sub(1)) {
            Some(value) => value,
            None => self.get(&Value::Number(number as f64)),
        }
    }

    /// Stores a value, which may be nil. The key must not be nil or NaN.
    pub(crate) fn set(&mut self, key: Value, value: Value) {
        if let Value::Number(number) = key
            && let Some(at) = self.array_place(number)
        {
            self.array[at] = value;
        } else if let Some(at) = self.find(&key) {
            self.nodes[at].value = value;
        } else {
            self.insert(key, value);
        }
    }

    fn array_place(&self, number: f64) -> Option<usize> {
        let place = number as usize;
        (place as f64 == number && place.wrapping_sub(1) < self.array.len()).then(|| place - 1)
    }

    /// Returns the node that a key hashes to.
    fn main_place(&self, key: &Value) -> usize {
        let last = self.nodes.len() - 1;
        let remainder = |hash: u32| hash as usize % (last | 1);
        match key {
            Value::Number(0.0) => 0,
            Value::Number(number) => {
                let bits = number.to_bits();
                remainder((bits as u32).wrapping_add((bits >> 32) as u32))
            }
            Value::String(text) => text.hash() as usize & last,
            Value::Boolean(truth) => usize::from(*truth) & last,
            // Reference Lua hashes addresses, which would differ between replicas.
            Value::Table(TableId(number)) => remainder(*number),
            Value::Function(function) => remainder(function.0),
            Value::Thread(thread) => remainder(thread.0),
            Value::Nil | Value::Null | Value::Shared(_) => 0,
        }
    }

    fn find(&self, key: &Value) -> Option<usize> {
        if self.nodes.is_empty() {
            return None;
        }
        let mut at = self.main_place(key);
        loop {
            let node = &self.nodes[at];
            if node.key == *key {
                return Some(at);
            }
            if node.next == NONE {
                return None;
            }
            at = node.next as usize;
        }
    }

    fn free_node(&mut self) -> Option<usize> {
        let free = self.nodes[..self.free_before].iter().rposition(|node| node.key.is_nil());
        self.free_before = free.unwrap_or(0);
        free
    }

    fn insert(&mut self, key: Value, value: Value) {
        if self.nodes.is_empty() {
            self.lay_out(&key);
            return self.set(key, value);
        }
        let mut at = self.main_place(&key);
        if !self.nodes[at].value.is_nil() {
            let Some(free) = self.free_node() else {
                self.lay_out(&key);
                return self.set(key, value);
            };
            let mut before = self.main_place(&self.nodes[at].key);
            if before == at {
                self.nodes[free].next = std::mem::replace(&mut self.nodes[at].next, free as u32);
                at = free;
            } else {
                while self.nodes[before].next as usize != at {
                    before = self.nodes[before].next as usize;
                }
                self.nodes[before].next = free as u32;
                self.nodes[free] = std::mem::replace(&mut self.nodes[at], EMPTY);
            }
        }
        (self.nodes[at].key, self.nodes[at].value) = (key, value);
    }

    /// Rehashes the table to make room for one more key.
    fn lay_out(&mut self, one_more: &Value) {
        // Count the integer keys between consecutive powers of two.
        let mut numbers = [0_usize; ARRAY_BITS_MAX + 1];
        let mut count = |key: &Value| {
            let Value::Number(number) = key else { return };
            let whole = *number as usize;
            if whole as f64 == *number && (1..=1 << ARRAY_BITS_MAX).contains(&whole) {
                numbers[whole.next_power_of_two().ilog2() as usize] += 1;
            }
        };
        let mut total = 1;
        count(one_more);
        for (at, _) in self.array.iter().enumerate().filter(|(_, value)| !value.is_nil()) {
            total += 1;
            count(&Value::Number((at + 1) as f64));
        }
        for node in self.nodes.iter().filter(|node| !node.value.is_nil()) {
            total += 1;
            count(&node.key);
        }
        let (mut length, mut within, mut seen) = (0, 0, 0);
        for (bits, count) in numbers.into_iter().enumerate().filter(|(_, count)| *count > 0) {
            seen += count;
            if seen > (1 << bits) / 2 {
                (length, within) = (1 << bits, seen);
            }
        }
        self.resize(length, total - within);
    }

    /// Resizes the array part and the hash part.
    fn resize(&mut self, array: usize, others: usize) {
        let former = self.size();
        let beyond = self.array.split_off(array.min(self.array.len()));
        self.array.resize(array, Value::Nil);
        let nodes = std::mem::replace(&mut self.nodes, vec![EMPTY; node_count(others)]);
        self.free_before = self.nodes.len();
        self.memory.take(self.size());
        self.memory.give_back(former);
        let beyond = beyond.into_iter().zip(array + 1..);
        for (value, number) in beyond.filter(|(value, _)| !value.is_nil()) {
            self.set(Value::Number(number as f64), value);
        }
        for node in nodes.into_iter().rev().filter(|node| !node.value.is_nil()) {
            self.set(node.key, node.value);
        }
    }

    /// Grows the array part to at least `array` elements.
    pub(crate) fn reserve(&mut self, array: usize) {
        if array > self.array.len() {
            let others = self.nodes.len();
            self.resize(array, others);
        }
    }

    /// Returns the pair after `key`, or the first pair for nil. The outer `None` means that the key
    /// does not exist.
    pub(crate) fn next(&self, key: &Value) -> Option<Option<(Value, Value)>> {
        let from = match key {
            Value::Nil => 0,
            Value::Number(number) if self.array_place(*number).is_some() => *number as usize,
            key => self.array.len() + self.find(key)? + 1,
        };
        for (at, value) in self.array.iter().enumerate().skip(from) {
            if !value.is_nil() {
                return Some(Some((Value::Number((at + 1) as f64), value.clone())));
            }
        }
        let nodes = &self.nodes[from.saturating_sub(self.array.len())..];
        let next = nodes.iter().find(|node| !node.value.is_nil());
        Some(next.map(|node| (node.key.clone(), node.value.clone())))
    }

    /// Returns a border: an index with a value whose successor is nil, or 0 if index 1 is nil.
    pub(crate) fn len(&self) -> usize {
        let (mut present, mut absent) = match self.array.len() {
            length if length > 0 && self.array[length - 1].is_nil() => (0, length),
            length if self.nodes.is_empty() => return length,
            length => {
                let (mut present, mut next) = (length, length + 1);
                while !self.at(next).is_nil() {
                    (present, next) = (next, next * 2);
                }
                (present, next)
            }
        };
        while absent - present > 1 {
            let middle = present.midpoint(absent);
            match self.at(middle).is_nil() {
                true => absent = middle,
                false => present = middle,
            }
        }
        present
    }
}

fn node_count(keys: usize) -> usize {
    if keys == 0 { 0 } else { keys.next_power_of_two() }
}
