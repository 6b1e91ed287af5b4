//! The tables and functions of a machine.

use std::{cell::OnceCell, fmt, rc::Rc, sync::Arc};

use super::{Args, Machine, Stop, Values};
use super::{collector::Arena, image::Base};
use crate::{
    FunctionId, Str, TableId, Value,
    code::{Constant, Prototype},
    table::Table,
    value::Memory,
};

/// A library function implemented in Rust.
pub(crate) type Native = fn(&mut Machine<'_>, Args) -> Result<Values, Stop>;

/// A metamethod event.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Event {
    Index,
    NewIndex,
    Call,
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
    Power,
    Negate,
    Concat,
    Equal,
    Less,
    LessOrEqual,
    ToString,
    Metatable,
}

impl Event {
    /// The metamethod names, in variant order.
    pub(crate) const NAMES: [&'static str; 16] = [
        "__index",
        "__newindex",
        "__call",
        "__add",
        "__sub",
        "__mul",
        "__div",
        "__mod",
        "__pow",
        "__unm",
        "__concat",
        "__eq",
        "__lt",
        "__le",
        "__tostring",
        "__metatable",
    ];
}

/// A function prototype with its constants converted to values.
#[derive(Debug)]
pub(crate) struct Body {
    pub(crate) prototype: Arc<Prototype>,
    pub(crate) constants: Box<[Value]>,
    inner: Box<[OnceCell<Rc<Body>>]>,
}

impl Body {
    pub(crate) fn new(prototype: &Arc<Prototype>, memory: &Memory) -> Rc<Body> {
        let value = |constant: &Constant| match constant {
            Constant::Number(number) => Value::Number(*number),
            Constant::Text(text) => Value::String(Str::new(text.clone(), memory)),
        };
        Rc::new(Body {
            prototype: Arc::clone(prototype),
            constants: prototype.constants.iter().map(value).collect(),
            inner: prototype.functions.iter().map(|_| OnceCell::new()).collect(),
        })
    }

    /// Like `new`, with all nested functions at once.
    pub(crate) fn whole(prototype: &Arc<Prototype>, memory: &Memory) -> Rc<Body> {
        let body = Body::new(prototype, memory);
        for (inner, prototype) in body.inner.iter().zip(&prototype.functions) {
            inner.get_or_init(|| Body::whole(prototype, memory));
        }
        body
    }

    /// Returns the body of a nested function.
    pub(crate) fn inner(&self, number: usize, memory: &Memory) -> Rc<Body> {
        let made = || Body::new(&self.prototype.functions[number], memory);
        Rc::clone(self.inner[number].get_or_init(made))
    }
}

/// A Lua function and its upvalues.
#[derive(Debug)]
pub(crate) struct Closure {
    pub(crate) body: Rc<Body>,
    pub(crate) upvalues: Vec<Value>,
}

/// Memory charged per function.
pub(super) const FUNCTION_BYTES: usize = 96;

#[derive(Clone)]
pub(crate) enum Function {
    Lua(Rc<Closure>),
    /// A library function and the state that it keeps between calls.
    Native(Native, Rc<[Value]>),
    /// A function that the host implements.
    Host(&'static str),
}

impl fmt::Debug for Function {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Function::Lua(_) => "a function of a script",
            Function::Native(..) => "a function of a library",
            Function::Host(name) => name,
        })
    }
}

/// The table of the globals.
pub(crate) const GLOBALS: TableId = TableId(0);

/// Read-only functions and tables, shared by the machines of a thread.
pub struct Libraries {
    /// The first table holds the globals.
    pub(crate) tables: Vec<Table>,
    pub(crate) functions: Vec<Function>,
    /// Number of private tables that each machine starts with.
    pub(crate) own_tables: usize,
    /// The metatable of all strings.
    pub(crate) of_strings: TableId,
    /// The metamethod names, as Lua strings.
    pub(crate) events: Vec<Value>,
    pub(crate) memory: Memory,
}

impl fmt::Debug for Libraries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "libraries with {} functions", self.functions.len())
    }
}

/// Tables and functions. The first ones are those of the libraries, which many machines share.
pub(crate) struct Heap {
    pub(crate) libraries: Rc<Libraries>,
    pub(crate) memory: Memory,
    pub(super) tables: Arena<Table>,
    pub(super) functions: Arena<Function>,
    /// The number of calls from Rust into Lua so far.
    pub(super) calls: u64,
    /// `Some` if it is that of an [`Image`](super::Image).
    pub(super) base: Option<Box<Base>>,
}

impl Heap {
    pub(crate) fn new(libraries: &Rc<Libraries>) -> Heap {
        let memory = Memory::default();
        let (tables, functions) = Default::default();
        let mut heap = Heap {
            libraries: Rc::clone(libraries),
            tables,
            functions,
            memory,
            calls: 0,
            base: None,
        };
        (0..libraries.own_tables).for_each(|_| _ = heap.add_table(0, 0));
        heap
    }

    pub(crate) fn add_table(&mut self, array: usize, others: usize) -> TableId {
        let at = self.tables.add(Table::new(array, others, &self.memory), self.calls);
        TableId((self.libraries.tables.len() + at) as u32)
    }

    pub(crate) fn table(&self, TableId(number): TableId) -> &Table {
        let shared = &self.libraries.tables;
        match (number as usize).checked_sub(shared.len()) {
            Some(own) => &self.tables.objects[own],
            None => &shared[number as usize],
        }
    }

    /// Returns a mutable table. Fails for the read-only library tables.
    pub(crate) fn table_mut(&mut self, TableId(number): TableId) -> Result<&mut Table, Stop> {
        let own = (number as usize).checked_sub(self.libraries.tables.len());
        let own = own.ok_or_else(|| Stop::Plain("Attempt to modify a readonly table".into()))?;
        let table = &mut self.tables.objects[own];
        self.base.iter_mut().for_each(|base| base.save_table(own, table));
        Ok(table)
    }

    pub(crate) fn add_function(&mut self, function: Function) -> FunctionId {
        self.memory.take(FUNCTION_BYTES);
        FunctionId(
            (self.libraries.functions.len() + self.functions.add(function, self.calls)) as u32,
        )
    }

    pub(crate) fn function(&self, FunctionId(number): FunctionId) -> &Function {
        let shared = &self.libraries.functions;
        match (number as usize).checked_sub(shared.len()) {
            Some(own) => &self.functions.objects[own],
            None => &shared[number as usize],
        }
    }

    /// Returns the state that a library function keeps between calls.
    pub(crate) fn kept(&self, function: FunctionId) -> &[Value] {
        match self.function(function) {
            Function::Native(_, kept) => kept,
            _ => &[],
        }
    }

    pub(crate) fn keep(&mut self, FunctionId(number): FunctionId, values: Rc<[Value]>) {
        let own = number as usize - self.libraries.functions.len();
        let function = &mut self.functions.objects[own];
        self.base.iter_mut().for_each(|base| base.save_function(own, function));
        if let Function::Native(_, kept) = function {
            *kept = values;
        }
    }

    pub(crate) fn metatable(&self, value: &Value) -> Option<TableId> {
        match value {
            Value::Table(table) => self.table(*table).metatable,
            Value::String(_) => Some(self.libraries.of_strings),
            _ => None,
        }
    }

    /// Returns a value's metamethod for `event`, or nil.
    pub(crate) fn handler(&self, value: &Value, event: Event) -> Value {
        self.metatable(value).map_or(Value::Nil, |table| {
            self.table(table).get(&self.libraries.events[event as usize]).clone()
        })
    }
}
