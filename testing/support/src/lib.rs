//! Test helpers that several crates share. Use this crate only as a dev-dependency.

pub mod servers;
pub mod size;
pub mod tools;
pub mod world;
