//! The machine that runs a script.

mod arguments;
mod calls;
mod collector;
mod execute;
mod heap;
mod image;
mod operators;
mod stop;
mod threads;

use std::rc::Rc;

use bytes::Bytes;

pub use self::{
    arguments::Args,
    heap::Libraries,
    image::Image,
    stop::{Failure, Stop, Thrown},
};
pub(crate) use self::{
    arguments::as_number,
    heap::{Closure, Event, Function, GLOBALS, Heap, Native},
    stop::raised,
};
use self::{heap::Body, threads::Thread};
use crate::{
    Program, Str, TableId, ThreadId, Value, json_settings::Settings, number, random::Random,
};

/// A function's return values.
pub type Values = Vec<Value>;

/// Maximum call depth.
const FRAMES_MAX: usize = 20_000;
/// Maximum number of values on the stack.
const STACK_MAX: usize = 1_000_000;
/// Maximum nesting of calls from Rust back into Lua.
const NATIVES_MAX: usize = 200;

/// See [`Machine::meter`].
const OBJECT_STEPS: u64 = 50;

/// A script's resource limits.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum steps. An instruction costs one. Library functions cost about one per value or per
    /// 16 bytes.
    pub steps: u64,
    /// Maximum bytes in use at one time.
    pub memory: usize,
}

/// Implements the functions that the embedding program adds.
pub trait Host {
    /// Executes the named host function.
    fn call(
        &mut self,
        machine: &mut Machine<'_>,
        function: &str,
        args: Args,
    ) -> Result<Values, Stop>;

    /// Hears now and then that a long script goes on.
    fn on_progress(&mut self) {}
}

/// A script whose constants are ready. It serves many machines of one thread, and none is charged for them.
#[derive(Clone, Debug)]
pub struct Prepared(Rc<Body>);

impl Program {
    /// Makes the constants ready.
    pub fn prepare(&self) -> Prepared {
        Prepared(Body::whole(&self.0, &Default::default()))
    }
}

/// A call frame.
#[derive(Debug)]
struct Frame {
    closure: Rc<Closure>,
    /// The next instruction.
    at: usize,
    /// Stack index of the first local. The function itself is just below it.
    base: usize,
    /// Number of results that the caller expects.
    results: u8,
    /// The arguments beyond the declared parameters.
    varargs: Vec<Value>,
    /// Whether this is a tail call.
    is_tail: bool,
    /// Whether Rust code made the call.
    is_entry: bool,
}

/// Runs one script.
pub struct Machine<'h> {
    pub(crate) heap: Heap,
    pub(crate) random: Random,
    pub(crate) json: Settings,
    stack: Vec<Value>,
    frames: Vec<Frame>,
    /// Result count of the last multi-value instruction.
    open: usize,
    /// Current nesting of calls from Rust into Lua.
    natives: usize,
    threads: collector::Arena<Thread>,
    running: Option<ThreadId>,
    /// The value of `natives` when the current coroutine was resumed.
    natives_outside: usize,
    steps_left: u64,
    memory_max: usize,
    /// The steps for one unit of [`Machine::work`]. It is 1 until [`Machine::meter`] is called.
    step_scale: u64,
    /// The memory at which to collect, and the steps left at which to report progress.
    collect_above: usize,
    report_below: u64,
    /// The number of the running call from Rust, and the value of `natives` at the last collection.
    innermost_call: u64,
    collected_within: usize,
    host: Option<&'h mut dyn Host>,
}

impl<'h> Machine<'h> {
    /// A machine with these libraries.
    pub fn new(libraries: &Rc<Libraries>, limits: Limits, host: &'h mut dyn Host) -> Machine<'h> {
        Machine::with_heap(Heap::new(libraries), limits, host)
    }

    fn with_heap(heap: Heap, limits: Limits, host: &'h mut dyn Host) -> Machine<'h> {
        Machine {
            memory_max: heap.memory.held() + limits.memory,
            heap,
            random: Random::new(0),
            json: Settings::default(),
            stack: vec![],
            frames: vec![],
            open: 0,
            natives: 0,
            threads: Default::default(),
            running: None,
            natives_outside: 0,
            steps_left: limits.steps,
            step_scale: 1,
            collect_above: usize::MAX,
            report_below: 0,
            innermost_call: 0,
            collected_within: 0,
            host: Some(host),
        }
    }

    /// Runs a script to completion and returns its results.
    pub fn run(&mut self, program: &Program) -> Result<Values, Failure> {
        let function = self.function_of(program);
        self.call(&function, vec![]).map_err(Failure::from)
    }

    /// Like [`Machine::run`].
    pub fn run_prepared(&mut self, Prepared(body): &Prepared) -> Result<Values, Failure> {
        let closure = Function::Lua(Rc::new(Closure { body: body.clone(), upvalues: vec![] }));
        let function = Value::Function(self.heap.add_function(closure));
        self.call(&function, vec![]).map_err(Failure::from)
    }

    /// Fits the machine for long scripts. It then frees what a script cannot reach, and reports progress. And it charges steps
    /// for new objects and for calls of libraries, so that any step takes about as long as an instruction.
    pub fn meter(&mut self) {
        self.step_scale = 4;
        self.collect_above =
            self.heap.memory.held() + collector::SLACK_BYTES.min(self.memory_max / 2);
        self.report_below = self.steps_left / 1024 * 1023;
    }

    pub(crate) fn is_metered(&self) -> bool {
        self.step_scale > 1
    }

    /// Charges steps if the machine is metered.
    #[inline]
    pub(crate) fn charge(&mut self, steps: u64) -> Result<(), Stop> {
        let steps = if self.is_metered() { steps } else { 0 };
        let has_enough = self.steps_left >= steps;
        self.steps_left = self.steps_left.saturating_sub(steps);
        if has_enough { Ok(()) } else { Err(Stop::TooManySteps) }
    }

    /// Wraps a script in a function value.
    pub fn function_of(&mut self, program: &Program) -> Value {
        let body = Body::new(&program.0, &self.heap.memory);
        let closure = Function::Lua(Rc::new(Closure { body, upvalues: vec![] }));
        Value::Function(self.heap.add_function(closure))
    }

    /// Seeds `math.random`.
    pub fn seed(&mut self, seed: u64) {
        self.random = Random::new(seed as u32);
    }

    /// All pairs of a table, in their order.
    pub fn pairs(&mut self, table: TableId) -> Result<Vec<(Value, Value)>, Stop> {
        let (mut pairs, mut key) = (vec![], Value::Nil);
        while let Some(Some((next, value))) = self.heap.table(table).next(&key) {
            self.work(1)?;
            pairs.push((next.clone(), value));
            key = next;
        }
        Ok(pairs)
    }

    /// Formats a value for display.
    pub fn shown(&mut self, value: &Value) -> String {
        let shown = self.show(value).ok().and_then(|shown| Machine::as_text(&shown));
        shown.map_or(String::new(), |shown| String::from_utf8_lossy(&shown).into_owned())
    }

    /// How many steps are left.
    pub fn steps_left(&self) -> u64 {
        self.steps_left
    }

    /// Charges steps for work that a library or the host does for the script.
    pub fn work(&mut self, steps: usize) -> Result<(), Stop> {
        match self.steps_left.checked_sub((steps as u64).saturating_mul(self.step_scale)) {
            Some(left) => {
                self.steps_left = left;
                self.check_memory(0)
            }
            None => {
                self.steps_left = 0;
                Err(Stop::TooManySteps)
            }
        }
    }

    /// Fails if `bytes` more would exceed the memory limit.
    pub(crate) fn check_memory(&self, bytes: usize) -> Result<(), Stop> {
        match self.heap.memory.held().saturating_add(bytes) > self.memory_max {
            true => Err(Stop::TooMuchMemory),
            false => Ok(()),
        }
    }

    /// Creates a string.
    pub fn text(&mut self, bytes: impl Into<Bytes>) -> Result<Value, Stop> {
        let bytes = bytes.into();
        self.charge(OBJECT_STEPS)?;
        self.work(bytes.len() / 16)?;
        self.check_memory(bytes.len())?;
        Ok(Value::String(Str::new(bytes, &self.heap.memory)))
    }

    /// Creates an empty table.
    pub fn new_table(&mut self) -> TableId {
        self.heap.add_table(0, 0)
    }

    /// Looks up a key, ignoring the metatable.
    pub fn get(&self, table: TableId, key: &Value) -> &Value {
        self.heap.table(table).get(key)
    }

    /// Looks up a string key, ignoring the metatable.
    pub fn field(&self, table: TableId, key: &str) -> Value {
        let key = Str::new(Bytes::copy_from_slice(key.as_bytes()), &self.heap.memory);
        self.get(table, &Value::String(key)).clone()
    }

    /// Stores a value in a table, ignoring the metatable.
    pub fn set(&mut self, table: TableId, key: Value, value: Value) -> Result<(), Stop> {
        match &key {
            Value::Nil => return Err(Stop::Plain("table index is nil".into())),
            Value::Number(number) if number.is_nan() => {
                return Err(Stop::Plain("table index is NaN".into()));
            }
            _ => {}
        }
        self.heap.table_mut(table)?.set(key, value);
        Ok(())
    }

    /// Creates a table with these values at indexes from 1.
    pub fn list(&mut self, values: impl IntoIterator<Item = Value>) -> Result<TableId, Stop> {
        let table = self.new_table();
        for (value, number) in values.into_iter().zip(1_u32..) {
            self.work(1)?;
            self.set(table, Value::Number(number.into()), value)?;
        }
        Ok(table)
    }

    /// Fills a private global table with `texts`, from index 1. `own_table` is its position in
    /// declaration order.
    pub fn fill(&mut self, own_table: usize, texts: &[Bytes]) -> Result<(), Stop> {
        let table = TableId((self.heap.libraries.tables.len() + own_table) as u32);
        if !texts.is_empty() {
            self.check_memory(0)?;
            self.heap.table_mut(table)?.reserve(texts.len().next_power_of_two());
        }
        for (text, number) in texts.iter().zip(1_u32..) {
            self.work(1)?;
            let text = self.text(text.clone())?;
            self.set(table, Value::Number(number.into()), text)?;
        }
        Ok(())
    }

    /// Coerces a string or number to bytes.
    pub fn as_text(value: &Value) -> Option<Bytes> {
        match value {
            Value::String(text) => Some(text.bytes().clone()),
            Value::Number(number) => Some(number::show(*number).into()),
            _ => None,
        }
    }
}
