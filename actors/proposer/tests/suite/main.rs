//! This crate's test suites, in one binary so that they are compiled and linked once.

mod alone;
mod by_hand;
mod common;
mod forgetting;
mod gaps;
mod members;
mod progress;
mod random;
mod reads;
mod slow_links;
