//! All integration tests of this crate, in one binary so that dependencies are compiled and linked
//! once.

mod alone;
mod beats;
mod common;
mod groups;
mod half_links;
mod log;
mod paper;
mod random;
