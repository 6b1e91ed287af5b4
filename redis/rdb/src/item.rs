//! The results of reading a file.

use std::{fmt, io};

use bytes::Bytes;
use quorate_redis::KeyRecord;

/// Stands in [`Unsupported::Module`] for Redis' arrays. The names of modules are longer.
pub(crate) const ARRAY: &str = "array";

/// One part of a file's content.
pub enum Item {
    /// A key.
    Key(KeyRecord),
    /// The source of a function library.
    Library(Bytes),
    /// Data that Quorate cannot store, with its key if it has one.
    Unsupported(Unsupported, Option<Bytes>),
}

/// Why Quorate cannot store some valid data.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Unsupported {
    /// The value has the named module data type, or is an `array`.
    Module(String),
    /// The key is in this unsupported database.
    Database(u64),
    /// The data exceeds a size limit.
    Size,
    /// This command of an append-only file is unknown, or fails.
    Command(String),
}

impl fmt::Display for Unsupported {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Unsupported::Module(name) if name == ARRAY => f.write_str("arrays"),
            Unsupported::Module(name) => write!(f, "data of the module {name}"),
            Unsupported::Database(number) => write!(f, "database {number} (the last one is 15)"),
            Unsupported::Size => f.write_str("too large (the limits are 64 KiB for a key, 16 MiB for a string or element, and 16,777,216 elements or 2 GiB for a collection)"),
            Unsupported::Command(name) => write!(f, "the command {name}"),
        }
    }
}

/// Why and where reading stopped.
#[derive(Debug)]
pub struct Error {
    /// The first byte of the record that cannot be read.
    pub offset: u64,
    /// The cause.
    pub problem: Problem,
}

/// Why a record cannot be read.
#[derive(Debug)]
pub enum Problem {
    /// The input ends too early.
    Truncated,
    /// The named part is invalid.
    Invalid(&'static str),
    /// The checksum of the whole file is wrong.
    Checksum,
    /// The input is in another format.
    Foreign,
    /// The RDB version is unknown.
    Version(u16),
    /// The value belongs to the named module, and only that module can find its end.
    OpaqueModule(String),
    /// The input cannot be read.
    Io(io::Error),
}

impl Problem {
    /// Whether the position of the damage is known. The records before it are then usable.
    pub fn is_located(&self) -> bool {
        matches!(self, Problem::Truncated | Problem::Invalid(_) | Problem::OpaqueModule(_))
    }
}

impl From<io::Error> for Problem {
    fn from(error: io::Error) -> Problem {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Problem::Truncated,
            _ => Problem::Io(error),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let offset = self.offset;
        match &self.problem {
            Problem::Truncated => write!(f, "the record at byte {offset} is cut short"),
            Problem::Invalid(part) => {
                write!(f, "the record at byte {offset} has an invalid {part}")
            }
            Problem::Checksum => write!(
                f,
                "the checksum after byte {offset} is wrong, so any value may be damaged; use another copy"
            ),
            Problem::Foreign => {
                f.write_str("it is neither an RDB nor an AOF file; unpack it if it is an archive")
            }
            Problem::Version(version) => write!(
                f,
                "RDB version {version} is unknown; Quorate reads up to Redis 8.8 and Valkey 9"
            ),
            Problem::OpaqueModule(name) => {
                write!(f, "only the module {name} can read the record at byte {offset}")
            }
            Problem::Io(error) => write!(f, "reading failed after byte {offset}: {error}"),
        }
    }
}

impl std::error::Error for Error {}
