//! The libraries that Redis gives scripts.

mod base;
mod bits;
mod coroutines;
mod format;
mod json;
mod math;
mod messagepack;
mod pattern;
mod results;
mod strings;
mod structs;
mod tables;

use std::rc::Rc;

use bytes::Bytes;

use self::results::Constant;
use crate::{
    FunctionId, Str, TableId, Value,
    machine::{Event, Function, GLOBALS, Libraries, Native},
    table::Table,
    value::Memory,
};

/// A library's name, functions and constants.
type Library =
    (&'static str, &'static [(&'static str, Native)], fn() -> Vec<(&'static str, Constant)>);

const LIBRARIES: &[Library] = &[
    ("string", strings::FUNCTIONS, Vec::new),
    ("table", tables::FUNCTIONS, Vec::new),
    ("math", math::FUNCTIONS, math::constants),
    ("coroutine", coroutines::FUNCTIONS, Vec::new),
    ("bit", bits::FUNCTIONS, Vec::new),
    ("cjson", json::FUNCTIONS, json::constants),
    ("cmsgpack", messagepack::FUNCTIONS, messagepack::constants),
    ("struct", structs::FUNCTIONS, Vec::new),
];

impl Default for Libraries {
    fn default() -> Libraries {
        Libraries::new()
    }
}

impl Libraries {
    /// Creates the standard libraries, without host functions.
    pub fn new() -> Libraries {
        let memory = Memory::default();
        let text = |text: &'static str| Str::new(Bytes::from_static(text.as_bytes()), &memory);
        let mut libraries = Libraries {
            tables: vec![Table::new(0, 64, &memory)],
            functions: vec![],
            own_tables: 0,
            of_strings: TableId(0),
            events: Event::NAMES.into_iter().map(|name| Value::String(text(name))).collect(),
            memory: memory.clone(),
        };
        for (name, function) in base::FUNCTIONS {
            let function = libraries.add(Function::Native(*function, Rc::new([])));
            libraries.set_global(name, function);
        }
        let version = libraries.key("Lua 5.1");
        libraries.set_global("_VERSION", version);
        libraries.set_global("_G", Value::Table(GLOBALS));
        for (name, functions, constants) in LIBRARIES {
            let functions = functions.iter();
            let functions =
                functions.map(|(name, run)| (*name, Function::Native(*run, Rc::new([]))));
            libraries.add_library(name, functions.collect(), constants());
        }
        let strings = libraries.tables[0].get(&libraries.key("string")).clone();
        libraries.of_strings = libraries.add_metatable(strings);
        let missing = libraries.add(Function::Native(base::missing, Rc::new([])));
        libraries.tables[0].metatable = Some(libraries.add_metatable(missing));
        libraries
    }

    /// Adds a library of host functions, with number and string constants.
    pub fn add_host(
        &mut self,
        name: &'static str,
        functions: &[&'static str],
        numbers: &[(&'static str, f64)],
        texts: &[(&'static str, &'static str)],
    ) {
        let functions = functions.iter().map(|name| (*name, Function::Host(name))).collect();
        let numbers = numbers.iter().map(|(name, number)| (*name, Constant::Number(*number)));
        let texts = texts.iter().map(|(name, text)| (*name, Constant::Text(text)));
        self.add_library(name, functions, numbers.chain(texts).collect());
    }

    /// Removes all globals but these libraries. A name that they lack is then an error, like a missing global.
    pub fn keep_only(&mut self, names: &[&'static str]) {
        let old = std::mem::replace(&mut self.tables[0], Table::new(0, names.len(), &self.memory));
        self.tables[0].metatable = old.metatable;
        for name in names {
            let library = old.get(&self.key(name)).clone();
            if let Value::Table(TableId(number)) = library {
                self.tables[number as usize].metatable = old.metatable;
            }
            self.set_global(name, library);
        }
    }

    /// Declares global tables that are private to each machine and start empty ([`crate::Machine::fill`]).
    /// Call this last.
    pub fn add_own_tables(&mut self, names: &[&'static str]) {
        for (name, number) in names.iter().zip(self.tables.len() as u32..) {
            self.set_global(name, Value::Table(TableId(number)));
        }
        self.own_tables = names.len();
    }

    fn set_global(&mut self, name: &'static str, value: Value) {
        let name = self.key(name);
        self.tables[0].set(name, value);
    }

    fn key(&self, text: &'static str) -> Value {
        Value::String(Str::new(Bytes::from_static(text.as_bytes()), &self.memory))
    }

    fn add(&mut self, function: Function) -> Value {
        self.functions.push(function);
        Value::Function(FunctionId(self.functions.len() as u32 - 1))
    }

    fn add_table(&mut self, table: Table) -> TableId {
        self.tables.push(table);
        TableId(self.tables.len() as u32 - 1)
    }

    fn add_metatable(&mut self, index: Value) -> TableId {
        let mut table = Table::new(0, 1, &self.memory);
        table.set(self.events[Event::Index as usize].clone(), index);
        self.add_table(table)
    }

    fn add_library(
        &mut self,
        name: &'static str,
        functions: Vec<(&'static str, Function)>,
        constants: Vec<(&'static str, Constant)>,
    ) {
        let mut table = Table::new(0, functions.len() + constants.len(), &self.memory);
        for (name, function) in functions {
            let function = self.add(function);
            table.set(self.key(name), function);
        }
        for (name, constant) in constants {
            let value = match constant {
                Constant::Number(number) => Value::Number(number),
                Constant::Text(text) => self.key(text),
                Constant::Null => Value::Null,
            };
            table.set(self.key(name), value);
        }
        let table = self.add_table(table);
        self.set_global(name, Value::Table(table));
    }
}
