//! Encoders and decoders for the Redis protocol, RESP2 and RESP3, for servers and clients.
//!
//! ```text
//!   client          gateway
//!      | -- *2 $3 GET $1 k --> |   request::Decoder   a list of byte strings
//!      | <------ $5 value ---- |   encode             a Value, in the connection's protocol
//! ```
//!
//! Decoding is zero-copy: an argument is a slice of the read buffer. Memory usage is proportional
//! to the bytes that a peer has sent, never to the lengths that it declares.

pub mod client;
mod encode;
mod inline;
mod line;
pub mod request;
mod value;

pub use crate::Value;
pub use encode::encode;
pub use request::{Decoder, ProtocolError};
pub use value::Protocol;
