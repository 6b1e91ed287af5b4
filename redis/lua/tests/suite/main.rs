//! All test suites of this crate, in one binary to save compile and link time.

mod limits;
mod numbers;
