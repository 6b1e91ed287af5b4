//! Lua values.

use std::{
    cell::{Cell, RefCell},
    fmt,
    rc::Rc,
};

use bytes::Bytes;

/// A Lua value. The machine owns tables and functions, and values refer to them by id.
#[derive(Clone, Debug, Default)]
pub enum Value {
    /// Lua's `nil`.
    #[default]
    Nil,
    /// True or false.
    Boolean(bool),
    /// A number. There is no separate integer type.
    Number(f64),
    /// A byte string.
    String(Str),
    /// A table of the machine.
    Table(TableId),
    /// A function of the machine.
    Function(FunctionId),
    /// A coroutine of the machine.
    Thread(ThreadId),
    /// `cjson.null`: a null that a table can store.
    Null,
    /// A local captured by closures. Scripts never see this variant.
    Shared(Rc<RefCell<Value>>),
}

/// Identifies a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableId(pub(crate) u32);

/// Identifies a function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FunctionId(pub(crate) u32);

/// Identifies a coroutine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ThreadId(pub(crate) u32);

impl Value {
    /// Whether the value is truthy, meaning neither nil nor false.
    pub fn is_true(&self) -> bool {
        !matches!(self, Value::Nil | Value::Boolean(false))
    }

    /// Whether the value is nil.
    pub fn is_nil(&self) -> bool {
        matches!(self, Value::Nil)
    }

    /// The name of its type.
    pub fn kind(&self) -> &'static str {
        match self {
            Value::Nil => "nil",
            Value::Boolean(_) => "boolean",
            Value::Number(_) => "number",
            Value::String(_) => "string",
            Value::Table(_) => "table",
            Value::Function(_) => "function",
            Value::Thread(_) => "thread",
            Value::Null | Value::Shared(_) => "userdata",
        }
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Value) -> bool {
        match (self, other) {
            (Value::Nil, Value::Nil) | (Value::Null, Value::Null) => true,
            (Value::Boolean(one), Value::Boolean(other)) => one == other,
            (Value::Number(one), Value::Number(other)) => one == other,
            (Value::String(one), Value::String(other)) => one == other,
            (Value::Table(one), Value::Table(other)) => one == other,
            (Value::Function(one), Value::Function(other)) => one == other,
            (Value::Thread(one), Value::Thread(other)) => one == other,
            _ => false,
        }
    }
}

/// Counts the bytes that the values of a machine hold.
#[derive(Clone, Debug, Default)]
pub(crate) struct Memory(Rc<Cell<usize>>);

impl Memory {
    pub(crate) fn held(&self) -> usize {
        self.0.get()
    }

    pub(crate) fn take(&self, bytes: usize) {
        self.0.set(self.0.get() + bytes);
    }

    pub(crate) fn give_back(&self, bytes: usize) {
        self.0.set(self.0.get() - bytes);
    }
}

/// A string of arbitrary bytes.
#[derive(Clone)]
pub struct Str(Rc<Text>);

struct Text {
    bytes: Bytes,
    hash: u32,
    memory: Memory,
}

/// Overhead charged per string.
const TEXT_BYTES: usize = 72;

impl Str {
    pub(crate) fn new(bytes: Bytes, memory: &Memory) -> Str {
        memory.take(TEXT_BYTES + bytes.len());
        Str(Rc::new(Text { hash: hash(&bytes), bytes, memory: memory.clone() }))
    }

    /// Its bytes, shared.
    pub fn bytes(&self) -> &Bytes {
        &self.0.bytes
    }

    pub(crate) fn hash(&self) -> u32 {
        self.0.hash
    }
}

impl Drop for Text {
    fn drop(&mut self) {
        self.memory.give_back(TEXT_BYTES + self.bytes.len());
    }
}

impl std::ops::Deref for Str {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0.bytes
    }
}

impl PartialEq for Str {
    fn eq(&self, other: &Str) -> bool {
        Rc::ptr_eq(&self.0, &other.0) || self.0.hash == other.0.hash && self[..] == other[..]
    }
}

impl fmt::Debug for Str {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.escape_ascii())
    }
}

/// The string hash of Redis' Lua, which determines the order of table keys.
fn hash(bytes: &[u8]) -> u32 {
    bytes.iter().rev().fold(bytes.len() as u32, |hash, byte| {
        hash ^ (hash << 5).wrapping_add(hash >> 2).wrapping_add((*byte).into())
    })
}
