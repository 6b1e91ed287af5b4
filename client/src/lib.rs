//! A client for Quorate, a replicated, linearizable key/value store.
//!
//! ```no_run
//! # async fn example() -> quorate_client::Result<()> {
//! let client = quorate_client::Client::connect("10.0.0.1:7001,10.0.0.2:7001").await?;
//! client.set("colour", "green").await?;
//! assert_eq!(client.get("colour").await?.as_deref(), Some(&b"green"[..]));
//! # Ok(())
//! # }
//! ```
//!
//! A [`Client`] and its clones share one pipelined connection to a node. If the node fails, the
//! client switches to another one.
//!
//! **A retried command takes effect once.** If a reply is lost, the client resends the command with
//! the same id, and the cluster returns the original reply. Only [`Client::command`] and
//! [`Client::transaction`] are not retried once they may have taken effect. [`Error`] says whether
//! a failed command may have taken effect.
//!
//! A [`DirectConnection`] sends raw commands to one node, without retries.
//!
//! All futures are `Send` and run on any tokio runtime.

mod builder;
mod client;
mod code;
mod connection;
mod decoder;
mod direct;
mod error;
mod lock;
mod nodes;
mod protocol;
mod scan;
mod session;
mod spares;
mod transaction;

pub use builder::Builder;
pub use client::{Client, Only, SetOptions, Ttl, Versioned};
pub use code::ErrorCode;
pub use decoder::{Decoder, Reply};
pub use direct::DirectConnection;
pub use error::{Error, Result};
pub use lock::Lock;
pub use protocol::{Value, encode};
pub use scan::Scan;
pub use transaction::Commands;
