//! What the tests of several crates share. Crates use it only as a development dependency.

pub mod tools;
pub mod world;
