//! This crate's test suites, in one binary so that their dependencies are compiled and linked once.

mod agreement;
mod brute;
mod fingerprints;
mod handmade;
mod notation;
mod random;
mod record;
mod transfers;
mod verdicts;
