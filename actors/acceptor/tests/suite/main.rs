//! This crate's test suites, in one binary so that they are compiled and linked once.

mod membership;
mod newcomers;
mod promises;
