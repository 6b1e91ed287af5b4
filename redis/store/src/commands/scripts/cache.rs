//! Keeps scripts compiled. It never affects a result.

use std::{
    cell::RefCell,
    cmp::Ordering,
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use bytes::Bytes;
use quorate_lua::{CompileError, Prepared, Program};

use super::name_of;

/// The capacity of a cache, in bytes of source.
const BYTES_MAX: usize = 8 * 1024 * 1024;
/// This many bytes of a loaded library's data count as one of source.
const HEAP_PER_SOURCE_BYTE: usize = 8;
/// Fixed overhead charged per script.
const SCRIPT_BYTES: usize = 1024;

/// A script that compiles. All threads get the same copy of its text, which is then recognized by its address.
#[derive(Clone, Debug)]
pub struct Script {
    /// Its SHA-1 sum, in hexadecimal digits.
    pub digest: Bytes,
    /// Its source.
    pub text: Bytes,
    pub(super) program: Program,
}

/// A text that is compared without reading it, if it is the same copy or has another length.
#[derive(Clone, Eq)]
pub(super) struct Text(pub(super) Bytes);

impl Ord for Text {
    fn cmp(&self, Text(other): &Text) -> Ordering {
        let is_same = self.0.as_ptr() == other.as_ptr();
        self.0
            .len()
            .cmp(&other.len())
            .then_with(|| if is_same { Ordering::Equal } else { self.0.cmp(other) })
    }
}

impl PartialOrd for Text {
    fn partial_cmp(&self, other: &Text) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Text {
    fn eq(&self, other: &Text) -> bool {
        self.cmp(other).is_eq()
    }
}

/// Values by the texts of their scripts. It starts over when it is full.
pub(super) struct Cache<T> {
    /// Each value has its charge.
    by_text: BTreeMap<Text, (T, usize)>,
    bytes: usize,
}

impl<T> Cache<T> {
    pub(super) const fn new() -> Cache<T> {
        Cache { by_text: BTreeMap::new(), bytes: 0 }
    }

    fn get(&self, text: &Bytes) -> Option<&T> {
        self.by_text.get(&Text(text.clone())).map(|(value, _)| value)
    }

    pub(super) fn take(&mut self, text: &Bytes) -> Option<T> {
        let (value, charge) = self.by_text.remove(&Text(text.clone()))?;
        self.bytes -= charge;
        Some(value)
    }

    /// The text must have its own allocation. A slice would keep its whole batch alive. `heap_bytes` is what the value holds
    /// beside its code.
    pub(super) fn put(&mut self, text: &Bytes, value: T, heap_bytes: usize) {
        if self.bytes > BYTES_MAX {
            *self = Cache::new();
        }
        let charge = SCRIPT_BYTES + text.len() + heap_bytes / HEAP_PER_SOURCE_BYTE;
        self.bytes += charge;
        self.by_text.insert(Text(text.clone()), (value, charge));
    }
}

static SCRIPTS: Mutex<Cache<Script>> = Mutex::new(Cache::new());

thread_local! {
    static PREPARED: RefCell<Cache<Prepared>> = const { RefCell::new(Cache::new()) };
}

/// Returns the script with this text. A new one is compiled from `code`, which is a part of it.
pub(super) fn script_of(text: &Bytes, code: &[u8], chunk: &str) -> Result<Script, CompileError> {
    let scripts = || SCRIPTS.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(script) = scripts().get(text) {
        return Ok(script.clone());
    }
    let program = Program::from_source(code, chunk)?;
    let script =
        Script { digest: name_of(text).into(), text: Bytes::copy_from_slice(text), program };
    scripts().put(&script.text, script.clone(), 0);
    Ok(script)
}

impl Script {
    pub(super) fn prepared(&self) -> Prepared {
        PREPARED.with_borrow_mut(|cache| {
            cache.get(&self.text).cloned().unwrap_or_else(|| {
                let prepared = self.program.prepare();
                cache.put(&self.text, prepared.clone(), 0);
                prepared
            })
        })
    }
}
