//! Indexes on hashes and JSON documents, and the queries of Redis on them. This crate has no actor and does no IO. Only
//! Quorate's own crates use it, so it may change in any version.
//!
//! A [`Schema`] says what an [`Index`] takes from a [`Document`]. Each group answers a [`Request`] from its own index with a
//! [`Found`], and [`Request::finish`] merges those into the [`Reply`].
//!
//! # Invariants
//! INDEX-1. A reply depends only on the documents: not on the order in which they were indexed, nor on how they are divided
//!     among groups. Sums have a fixed order, and keys break ties. Held by `random_queries_equal_a_plain_scan`.
//! INDEX-2. The value of a parameter is never read as the syntax of a query. Held by `parameters_are_never_syntax`.

mod aggregation;
mod arguments;
mod cell;
mod columns;
mod document;
mod error;
mod expression;
mod finding;
mod index;
mod limits;
mod plan;
mod query;
mod reply;
mod request;
pub mod saved;
mod schema;
mod scoring;
mod text;
mod vectors;

pub use document::Document;
pub use error::Error;
pub use finding::{Found, Scope};
pub use index::Index;
pub use limits::RESULTS_MAX;
pub use reply::Reply;
pub use request::Request;
pub use schema::Schema;
pub use scoring::Statistics;
