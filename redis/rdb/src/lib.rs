//! Redis' files: snapshots (RDB) and append-only files (AOF).
//!
//! ```text
//! RDB     "REDIS" and 4 digits, or "VALKEY" and 3 | records | 0xff | CRC-64, from version 5
//! record  an opcode and its operands, or: type | key | value
//! AOF     an optional RDB, then commands as a client sends them
//! ```
//! The reader takes RDB versions 1 to 14 (up to Redis 8.8) and 80 (Valkey 9). It holds one value at
//! a time, allocates only for bytes that it has read, and does not recurse. The store decodes the
//! values, as it does for RESTORE.

pub mod aof;
mod format;
mod input;
mod item;
mod old_encodings;
mod reader;
mod writer;

pub use item::{Error, Item, Problem, Unsupported};
pub use reader::{Reader, decode_dump};
pub use writer::{Survey, Writer, version_for};
