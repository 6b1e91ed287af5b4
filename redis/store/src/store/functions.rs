//! The functions that clients have loaded (FUNCTION LOAD).
//!
//! They are in the log, so every replica has them. Each call begins with its library as it was loaded, so its
//! variables do not survive between calls.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::Value;

/// Maximum total size of all libraries and their functions. They must fit the first chunk of a
/// shard.
pub const LIBRARIES_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Number of recent changes kept for deduplication.
const CHANGES_MAX: usize = 16;

/// Libraries of functions, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FunctionLibraries {
    /// Source code by library name.
    texts: BTreeMap<String, Bytes>,
    /// All functions, by their names in lower case.
    functions: BTreeMap<String, Function>,
    /// Recent changes and their replies. Below feature level 5, each shard receives a change.
    changes: VecDeque<(u64, Value)>,
}

/// A function of a library.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Function {
    /// Its name.
    pub name: String,
    /// Its library's name.
    pub library: String,
    /// Its optional description.
    pub description: Option<Bytes>,
    /// Its Redis function flags.
    pub flags: Vec<String>,
}

impl Function {
    fn weight(&self) -> usize {
        let description = self.description.as_ref().map_or(0, Bytes::len);
        100 + 2 * self.name.len() + self.library.len() + description
    }

    /// Whether the function declares `flag`.
    pub fn has(&self, flag: &str) -> bool {
        self.flags.iter().any(|own| own == flag)
    }
}

/// Returns the size charged for a library. Its name may also appear in each recent change.
fn weight(name: &str, text: &Bytes) -> usize {
    2 * CHANGES_MAX * name.len() + text.len()
}

/// Why a library cannot be added.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Collision {
    /// There is a library of this name.
    Library(String),
    /// Another library has a function of this name.
    Function(String),
    /// The libraries would exceed the size limit.
    TooLong,
}

impl FunctionLibraries {
    /// Whether there are no libraries and no recorded changes.
    pub fn is_none(&self) -> bool {
        *self == FunctionLibraries::default()
    }

    /// The approximate size in a message.
    pub fn weight(&self) -> usize {
        let texts = self.texts.iter().map(|(name, text)| weight(name, text));
        texts.chain(self.functions.values().map(Function::weight)).sum()
    }

    /// Looks up a function, ignoring case. Also returns its library's source.
    pub(crate) fn find(&self, name: &[u8]) -> Option<(&Function, &Bytes)> {
        let name = std::str::from_utf8(name).ok()?.to_lowercase();
        let function = self.functions.get(&name)?;
        Some((function, self.texts.get(&function.library)?))
    }

    /// All libraries with their texts, in the order of their names.
    pub fn texts(&self) -> impl ExactSizeIterator<Item = (&str, &Bytes)> {
        self.texts.iter().map(|(name, text)| (name.as_str(), text))
    }

    /// All functions, in the order of their names.
    pub(crate) fn functions(&self) -> impl ExactSizeIterator<Item = &Function> {
        self.functions.values()
    }

    pub(crate) fn has(&self, library: &str) -> bool {
        self.texts.contains_key(library)
    }

    /// Adds a library. It may overwrite one of the same name if `replaces` is set.
    pub(crate) fn put(
        &mut self,
        library: &str,
        text: &Bytes,
        functions: Vec<Function>,
        replaces: bool,
    ) -> Result<(), Collision> {
        if !replaces && self.has(library) {
            return Err(Collision::Library(library.to_owned()));
        }
        let others = |function: &&Function| {
            let known = self.functions.get(&function.name.to_lowercase());
            known.is_some_and(|known| known.library != library)
        };
        if let Some(function) = functions.iter().find(others) {
            return Err(Collision::Function(function.name.clone()));
        }
        let texts = self.texts.iter().filter(|(name, _)| *name != library);
        let texts = texts.map(|(name, text)| weight(name, text)).sum::<usize>();
        let others = self.functions.values().filter(|function| function.library != library);
        let functions_bytes = others.chain(&functions).map(Function::weight).sum::<usize>();
        if texts + weight(library, text) + functions_bytes > LIBRARIES_BYTES_MAX {
            return Err(Collision::TooLong);
        }
        self.remove(library);
        self.texts.insert(library.to_owned(), Bytes::copy_from_slice(text));
        let named = |function: Function| (function.name.to_lowercase(), function);
        self.functions.extend(functions.into_iter().map(named));
        Ok(())
    }

    /// Removes a library. Returns whether it existed.
    pub(crate) fn remove(&mut self, library: &str) -> bool {
        let was_known = self.texts.remove(library).is_some();
        if was_known {
            self.functions.retain(|_, function| function.library != library);
        }
        was_known
    }

    pub(crate) fn clear(&mut self) {
        (self.texts, self.functions) = Default::default();
    }

    /// Returns the cached reply to a repeated change.
    pub(crate) fn answer_to(&self, change: u64) -> Option<&Value> {
        let mut known = self.changes.iter();
        known.find(|(known, _)| *known == change).map(|(_, answer)| answer)
    }

    pub(crate) fn note(&mut self, change: u64, answer: Value) {
        self.changes.push_back((change, answer));
        if self.changes.len() > CHANGES_MAX {
            self.changes.pop_front();
        }
    }
}
