//! All integration tests of this crate, in one binary so that dependencies are compiled and linked
//! once.

mod busy_links;
mod directory;
mod gate;
mod supervision;
mod timings;
