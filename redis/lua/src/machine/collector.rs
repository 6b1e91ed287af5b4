//! Frees the tables, functions and coroutines that a script can no longer reach. Strings are counted, and go with them.
//!
//! A library function that calls back into Lua may hold any object that existed before that call. So those count as reachable
//! until it returns. When to collect follows from the counted memory alone, which is the same on all replicas.

use std::iter;

use super::{Frame, Function, Machine, Stop};
use crate::value::{FunctionId, TableId, ThreadId, Value};

/// A script may take this much more memory before a collection, however little it holds.
pub(super) const SLACK_BYTES: usize = 4 << 20;
/// The host hears of progress after this many steps.
const PROGRESS_STEPS: u64 = 1 << 24;

/// Objects that are known by their indexes, which are used again.
pub(crate) struct Arena<T> {
    pub(super) objects: Vec<T>,
    /// For each object, the number of calls from Rust that began before it was made. [`VACANT`] if it is freed.
    births: Vec<u64>,
    vacant: Vec<usize>,
}

const VACANT: u64 = u64::MAX;

impl<T> Default for Arena<T> {
    fn default() -> Self {
        Arena { objects: vec![], births: vec![], vacant: vec![] }
    }
}

impl<T> Arena<T> {
    pub(super) fn add(&mut self, object: T, birth: u64) -> usize {
        let Some(at) = self.vacant.pop() else {
            self.objects.push(object);
            self.births.push(birth);
            return self.objects.len() - 1;
        };
        (self.objects[at], self.births[at]) = (object, birth);
        at
    }

    /// The number of objects that are not freed.
    pub(super) fn len(&self) -> usize {
        self.objects.len() - self.vacant.len()
    }

    /// Drops the objects from `len` on. None before it may be vacant.
    pub(super) fn truncate(&mut self, len: usize) {
        self.objects.truncate(len);
        self.births.truncate(len);
        self.vacant.clear();
    }

    fn born_before(&self, call: u64) -> impl Iterator<Item = u32> {
        self.births.iter().zip(0..).filter(move |(birth, _)| **birth < call).map(|(_, at)| at)
    }

    /// Replaces the unmarked objects with empty ones, and returns their number.
    fn sweep(&mut self, marks: &[bool], empty: impl Fn() -> T) -> usize {
        let before = self.vacant.len();
        for at in (0..marks.len()).rev() {
            if !marks[at] && self.births[at] != VACANT {
                (self.objects[at], self.births[at]) = (empty(), VACANT);
                self.vacant.push(at);
            }
        }
        self.vacant.len() - before
    }
}

/// Which tables, functions and coroutines were reached, and those that are still to be looked into.
struct Marks {
    reached: [Vec<bool>; 3],
    /// The number of each kind in the libraries, which have nothing of a script.
    shared: [usize; 3],
    open: Vec<Value>,
    values: usize,
}

impl Marks {
    fn reach(&mut self, value: &Value) {
        self.values += 1;
        let (kind, number) = match value {
            Value::Table(TableId(number)) => (0, number),
            Value::Function(FunctionId(number)) => (1, number),
            Value::Thread(ThreadId(number)) => (2, number),
            Value::Shared(cell) => return self.reach(&cell.borrow()),
            _ => return,
        };
        if let Some(at) = (*number as usize).checked_sub(self.shared[kind])
            && !std::mem::replace(&mut self.reached[kind][at], true)
        {
            self.open.push(value.clone());
        }
    }

    fn reach_stack(&mut self, stack: &[Value], frames: &[Frame]) {
        let held = frames.iter().flat_map(|it| it.closure.upvalues.iter().chain(&it.varargs));
        stack.iter().chain(held).for_each(|value| self.reach(value));
    }
}

impl Machine<'_> {
    /// Collects and reports progress, if that is due. All values of the running function must be on the stack.
    #[inline]
    pub(super) fn attend(&mut self) -> Result<(), Stop> {
        let is_due =
            self.heap.memory.held() > self.collect_above || self.steps_left < self.report_below;
        if is_due { self.attend_now() } else { Ok(()) }
    }

    #[cold]
    fn attend_now(&mut self) -> Result<(), Stop> {
        self.report_below = self.steps_left.saturating_sub(PROGRESS_STEPS);
        self.host.iter_mut().for_each(|host| host.on_progress());
        if self.heap.memory.held() <= self.collect_above {
            return Ok(());
        }
        let values = self.collect();
        let held = self.heap.memory.held();
        let slack = held.max(SLACK_BYTES).min(self.memory_max.saturating_sub(held) / 2);
        (self.collect_above, self.collected_within) =
            (held + slack.max(self.memory_max / 32), self.natives);
        self.work(values)
    }

    /// Returns the number of values that it has looked at.
    fn collect(&mut self) -> usize {
        let (heap, floor) = (&self.heap, self.innermost_call);
        let shared = [heap.libraries.tables.len(), heap.libraries.functions.len(), 0];
        let lengths =
            [heap.tables.births.len(), heap.functions.births.len(), self.threads.births.len()];
        let mut marks =
            Marks { reached: lengths.map(|len| vec![false; len]), shared, open: vec![], values: 0 };
        let tables =
            heap.tables.born_before(floor).map(|at| Value::Table(TableId(at + shared[0] as u32)));
        let functions = heap
            .functions
            .born_before(floor)
            .map(|at| Value::Function(FunctionId(at + shared[1] as u32)));
        let threads = self.threads.born_before(floor).map(|at| Value::Thread(ThreadId(at)));
        tables.chain(functions).chain(threads).for_each(|root| marks.reach(&root));
        marks.reach_stack(&self.stack, &self.frames);
        while let Some(value) = marks.open.pop() {
            match value {
                Value::Table(id) => {
                    let table = heap.table(id);
                    let metatable = table.metatable.map_or(Value::Nil, Value::Table);
                    table.values().chain(iter::once(&metatable)).for_each(|it| marks.reach(it));
                }
                Value::Function(id) => match heap.function(id) {
                    Function::Lua(closure) => marks.reach_stack(&closure.upvalues, &[]),
                    Function::Native(_, kept) => marks.reach_stack(kept, &[]),
                    Function::Host(_) => {}
                },
                Value::Thread(ThreadId(at)) => {
                    let thread = &self.threads.objects[at as usize];
                    thread.function.iter().for_each(|function| marks.reach(function));
                    marks.reach_stack(&thread.stack, &thread.frames);
                }
                _ => {}
            }
        }
        let ([tables, functions, threads], uncounted) = (&marks.reached, Default::default());
        self.heap.tables.sweep(tables, || crate::table::Table::new(0, 0, &uncounted));
        let functions = self.heap.functions.sweep(functions, || Function::Host(""));
        let threads = self.threads.sweep(threads, super::Thread::dead);
        self.heap.memory.give_back(
            functions * super::heap::FUNCTION_BYTES + threads * super::threads::THREAD_BYTES,
        );
        marks.values
    }

    /// Runs a call from Rust into Lua.
    pub(super) fn nested<T>(&mut self, call: impl FnOnce(&mut Self) -> T) -> T {
        (self.natives, self.heap.calls) = (self.natives + 1, self.heap.calls + 1);
        let outer = std::mem::replace(&mut self.innermost_call, self.heap.calls);
        let result = call(self);
        (self.natives, self.innermost_call) = (self.natives - 1, outer);
        if self.natives < self.collected_within {
            // The last collection has spared all that was older than this call.
            self.collect_above = 0;
        }
        result
    }
}
