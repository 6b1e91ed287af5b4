//! All integration tests of this crate, in one binary so that dependencies are compiled and linked
//! once.

mod directory;
mod gate;
mod supervision;
mod timings;
