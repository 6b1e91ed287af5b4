//! Keeps what a script has built, so that each of many calls begins with it. A call's changes are undone after it.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use super::{Function, Heap, Host, Limits, Machine};
use crate::{json_settings::Settings, table::Table, value::Value};

/// The tables and functions of a machine that is not running.
pub struct Image(Heap);

impl Image {
    /// The memory that its values hold.
    pub fn bytes(&self) -> usize {
        self.0.memory.held()
    }
}

/// What an image had, and the originals of what a call has changed.
pub(super) struct Base {
    tables: usize,
    functions: usize,
    calls: u64,
    json: Settings,
    /// The addresses of its captured locals.
    cells: BTreeSet<*const RefCell<Value>>,
    former_tables: BTreeMap<usize, Table>,
    former_functions: BTreeMap<usize, Function>,
    former_cells: BTreeMap<*const RefCell<Value>, (Rc<RefCell<Value>>, Value)>,
}

impl Base {
    pub(super) fn save_table(&mut self, at: usize, table: &Table) {
        if at < self.tables {
            self.former_tables.entry(at).or_insert_with(|| table.clone());
        }
    }

    pub(super) fn save_function(&mut self, at: usize, function: &Function) {
        if at < self.functions {
            self.former_functions.entry(at).or_insert_with(|| function.clone());
        }
    }

    pub(super) fn save_cell(&mut self, cell: &Value) {
        if let Value::Shared(cell) = cell
            && self.cells.contains(&Rc::as_ptr(cell))
        {
            self.former_cells
                .entry(Rc::as_ptr(cell))
                .or_insert_with(|| (cell.clone(), cell.borrow().clone()));
        }
    }
}

impl<'h> Machine<'h> {
    /// Returns what the machine has built. If it began with an image, it returns that one as it was. It returns `None` for a
    /// machine that has made coroutines or has collected, since those are not undone.
    pub fn into_image(self) -> Option<Image> {
        let mut heap = self.heap;
        let Some(base) = &mut heap.base else {
            if !self.threads.objects.is_empty() || self.step_scale > 1 {
                return None;
            }
            let closures = heap.functions.objects.iter().flat_map(|function| match function {
                Function::Lua(closure) => &closure.upvalues[..],
                _ => &[],
            });
            let cell = |value: &Value| {
                if let Value::Shared(it) = value { Some(Rc::as_ptr(it)) } else { None }
            };
            heap.base = Some(Box::new(Base {
                tables: heap.tables.objects.len(),
                functions: heap.functions.objects.len(),
                calls: heap.calls,
                json: self.json,
                cells: closures.filter_map(cell).collect(),
                former_tables: BTreeMap::new(),
                former_functions: BTreeMap::new(),
                former_cells: BTreeMap::new(),
            }));
            return Some(Image(heap));
        };
        let functions = heap.functions.len() - base.functions;
        heap.memory.give_back(
            functions * super::heap::FUNCTION_BYTES
                + self.threads.len() * super::threads::THREAD_BYTES,
        );
        heap.tables.truncate(base.tables);
        heap.functions.truncate(base.functions);
        for (at, table) in std::mem::take(&mut base.former_tables) {
            heap.tables.objects[at] = table;
        }
        for (at, function) in std::mem::take(&mut base.former_functions) {
            heap.functions.objects[at] = function;
        }
        for (cell, value) in std::mem::take(&mut base.former_cells).into_values() {
            cell.replace(value);
        }
        heap.calls = base.calls;
        Some(Image(heap))
    }

    /// A machine that begins with an image. The limits count from there.
    pub fn from_image(Image(heap): Image, limits: Limits, host: &'h mut dyn Host) -> Machine<'h> {
        let json = heap.base.as_ref().map(|base| base.json.clone()).unwrap_or_default();
        Machine { json, ..Machine::with_heap(heap, limits, host) }
    }
}
