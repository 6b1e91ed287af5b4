//! The tests of this crate, in one program.

mod counter;
mod liveness;
