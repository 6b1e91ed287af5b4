//! Encoders and decoders for the Redis protocol, RESP2 and RESP3.
//!
//! ```text
//!   client          gateway
//!      | -- *2 $3 GET $1 k --> |   request::Decoder   a list of byte strings
//!      | <------ $5 value ---- |   encode             a Value, in the connection's protocol
//! ```
//!
//! Decoding is zero-copy: an argument is a slice of the read buffer. Memory usage is proportional
//! to the bytes that a peer has sent, never to the lengths that it declares.

mod encode;
mod inline;
mod line;
pub mod request;
mod value;

pub use crate::Value;
pub use encode::{encode, encode_command};
pub use request::{Decoder, ProtocolError};
pub use value::Protocol;
