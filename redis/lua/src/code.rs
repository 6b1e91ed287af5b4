//! The bytecode of the stack machine.

use std::sync::Arc;

use bytes::Bytes;

/// A result count that means "all values".
pub(crate) const ALL: u8 = u8::MAX;

/// An instruction. Stack indexes are relative to the function's first local.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Op {
    Nil,
    True,
    False,
    Constant(u32),
    /// Pushes a local, or stores into it.
    Local(u16),
    SetLocal(u16),
    /// Marks the start of a local's scope. A no-op.
    Declare(u16),
    /// The corresponding instructions for locals that closures capture.
    DeclareShared(u16),
    Shared(u16),
    SetShared(u16),
    Upvalue(u16),
    SetUpvalue(u16),
    Global(u32),
    SetGlobal(u32),
    /// Pops a table and a key, and pushes the value.
    Index,
    /// Pops a table and pushes the value of a constant key.
    Field(u32),
    /// Replaces an object with its method and the object as first argument.
    Method(u32),
    /// Pops a table, a key and a value, and stores the value.
    Store,
    /// Pops a table and a value, and stores the value under a constant key.
    StoreField(u32),
    /// Pops a value and stores it using the table and key at this index.
    StoreAt(u16),
    /// Pops a key and a value, and stores them in the table at this index.
    StoreInto(u16),
    /// Pushes a table with the given array and hash capacities.
    NewTable {
        array: u16,
        others: u16,
    },
    /// Stores the values above the table at `place` in it, under consecutive keys from `first`.
    StoreList {
        place: u16,
        first: u32,
    },
    Closure(u32),
    /// Pushes the function's variable arguments.
    Varargs {
        results: u8,
    },
    /// Calls a function. An open call also passes all results of the previous instruction.
    Call {
        args: u8,
        is_open: bool,
        results: u8,
    },
    TailCall {
        args: u8,
        is_open: bool,
    },
    Return {
        count: u8,
        is_open: bool,
    },
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
    Power,
    Negate,
    Not,
    Length,
    Concat(u16),
    Equal,
    Unequal,
    Less,
    LessOrEqual,
    /// The less-than comparisons with swapped operands.
    Greater,
    GreaterOrEqual,
    Jump(u32),
    JumpIfFalse(u32),
    /// Jumps and keeps the value if it is false. Otherwise pops it.
    And(u32),
    Or(u32),
    /// Starts a numeric loop. Counter, limit and step are at this index, with the loop variable
    /// above them.
    ForPrepare(u16),
    /// Exits the loop or falls through to its body.
    ForNext {
        place: u16,
        exit: u32,
    },
    /// Exits a generic loop if its first variable is nil. Function, state and control are at
    /// `place`, with the variables above them.
    ForEach {
        place: u16,
        exit: u32,
    },
    /// Truncates the stack to this height.
    Truncate(u16),
}

impl Op {
    /// Returns the instruction's net effect on the stack height.
    pub(crate) fn growth(self) -> isize {
        match self {
            Op::Nil | Op::True | Op::False | Op::Constant(_) | Op::Local(_) | Op::Shared(_) => 1,
            Op::Upvalue(_) | Op::Global(_) | Op::Method(_) | Op::NewTable { .. } => 1,
            Op::Closure(_) | Op::Varargs { .. } | Op::ForNext { .. } => 1,
            Op::SetLocal(_) | Op::SetShared(_) | Op::SetUpvalue(_) | Op::SetGlobal(_) => -1,
            Op::Index | Op::StoreAt(_) | Op::JumpIfFalse(_) | Op::And(_) | Op::Or(_) => -1,
            Op::Add | Op::Subtract | Op::Multiply | Op::Divide | Op::Modulo | Op::Power => -1,
            Op::Equal | Op::Unequal | Op::Less | Op::LessOrEqual => -1,
            Op::Greater | Op::GreaterOrEqual => -1,
            Op::Store => -3,
            Op::StoreField(_) | Op::StoreInto(_) => -2,
            Op::Concat(count) => 1 - count as isize,
            Op::Call { args, is_open, .. } => -(args as isize) - isize::from(is_open),
            _ => 0,
        }
    }
}

/// A constant.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Constant {
    Number(f64),
    Text(Bytes),
}

/// The source of a new closure's upvalue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Capture {
    Local(u16),
    Upvalue(u16),
}

/// The source name of an instruction's operand, for error messages.
#[derive(Clone, Debug)]
pub(crate) struct OperandName {
    pub(crate) at: u32,
    /// Counted from the top of the stack.
    pub(crate) operand: u16,
    pub(crate) name: Name,
}

/// A variable's name and kind.
#[derive(Clone, Debug)]
pub(crate) struct Name {
    pub(crate) kind: &'static str,
    pub(crate) text: Bytes,
}

/// A compiled function.
#[derive(Debug, Default)]
pub(crate) struct Prototype {
    pub(crate) code: Vec<Op>,
    /// The line of each instruction.
    pub(crate) lines: Vec<u32>,
    pub(crate) constants: Vec<Constant>,
    pub(crate) functions: Vec<Arc<Prototype>>,
    pub(crate) captures: Vec<Capture>,
    pub(crate) names: Vec<OperandName>,
    pub(crate) parameters: u16,
    /// The parameters that closures capture.
    pub(crate) shared: Vec<u16>,
    pub(crate) is_variadic: bool,
    /// Whether to fill the implicit `arg` local with a table of the varargs. `None` if there is no
    /// such local.
    pub(crate) arg: Option<bool>,
    /// The script's name in error messages.
    pub(crate) script: Arc<str>,
}

impl Prototype {
    /// Returns the source name of an operand of instruction `at`.
    pub(crate) fn name_of(&self, at: usize, operand: usize) -> Option<&Name> {
        let is_it =
            |named: &&OperandName| (named.at as usize, named.operand as usize) == (at, operand);
        self.names.iter().find(is_it).map(|named| &named.name)
    }
}
