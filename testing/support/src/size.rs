//! The two sizes of a repeated test: a small one by default, and the full one with `QUORATE_SOAK=1`, as in `.ci/soak`.

use std::{env, thread};

/// Returns `full` in a soak, and `small` otherwise.
pub fn sized<T>(small: T, full: T) -> T {
    if env::var_os("QUORATE_SOAK").is_some() { full } else { small }
}

/// Returns all variants in a soak, and otherwise one. The test's name selects it, so a test always gets the same, and a
/// suite gets all.
pub fn sample<T>(variants: &[T]) -> &[T] {
    sample_in_turn(variants, 0)
}

/// Like [`sample`], for a test that has several runs. Each `turn` gets the next variant.
pub fn sample_in_turn<T>(variants: &[T], turn: usize) -> &[T] {
    let first: usize = thread::current().name().unwrap_or_default().bytes().map(usize::from).sum();
    sized(&variants[(first + turn % variants.len()) % variants.len()..][..1], variants)
}
