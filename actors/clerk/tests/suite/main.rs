//! All suites of this crate share one binary, which saves compiling and linking.

mod clerk;
mod order_model;
mod shards;
