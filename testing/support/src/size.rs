//! The two sizes of a repeated test: a small one by default, and the full one with `QUORATE_SOAK=1`, as in `.ci/soak`.

use std::env;

/// Returns `full` in a soak, and `small` otherwise.
pub fn sized<T>(small: T, full: T) -> T {
    if env::var_os("QUORATE_SOAK").is_some() { full } else { small }
}
