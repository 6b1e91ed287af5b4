//! Keys, their versions and their databases.

use bytes::Bytes;
use derive_more::Display;
use serde::{Deserialize, Serialize};

/// A key: any bytes, at most [`KEY_BYTES_MAX`](crate::KEY_BYTES_MAX).
pub type Key = Bytes;

/// A key's version: 1 on creation, incremented by every change (6.5840 2026, Lab 2). An absent key
/// has version 0. Versions are never reused: new keys start above the versions of all deleted keys
/// in their hash slot. (Below feature level 1 they restart at 1.)
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display,
)]
#[display("v{_0}")]
pub struct Version(pub u64);

/// No key has a version with this bit, because replies hold versions as signed numbers.
const ABSENT_SINCE: u64 = 1 << 63;

impl Version {
    /// The version after this one.
    pub fn next(self) -> Version {
        Version(self.0.saturating_add(1))
    }

    /// Encodes the WATCH condition "the key has stayed absent". `lost` is the highest deleted
    /// version of the key's hash slot when the key was read.
    pub(crate) fn absent_since(lost: Version) -> Version {
        Version(ABSENT_SINCE | lost.0)
    }

    /// Returns the `lost` of an `absent_since` condition, or `None` for an ordinary version.
    pub fn as_absent_since(self) -> Option<Version> {
        self.0.checked_sub(ABSENT_SINCE).map(Version)
    }
}

/// One of the databases that a client can select. Each has keys of its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Database(pub(crate) u8);

impl Database {
    /// The number of databases, unless the setting `databases` allows more.
    pub const COUNT: u8 = 16;
    /// The default database of a new connection.
    pub const FIRST: Database = Database(0);

    /// The first sixteen databases, in order.
    pub fn all() -> impl Iterator<Item = Database> {
        (0..Database::COUNT).map(Database)
    }

    /// Returns the database with this zero-based number, if it is one of the first sixteen.
    pub fn numbered(number: u64) -> Option<Database> {
        u8::try_from(number).ok().filter(|number| *number < Database::COUNT).map(Database)
    }

    /// Like [`Database::numbered`], for all that a store can be given.
    pub fn among_all(number: u64) -> Option<Database> {
        u8::try_from(number).ok().map(Database)
    }

    /// Whether every store and every format has it.
    pub fn is_of_first_sixteen(self) -> bool {
        self.0 < Database::COUNT
    }

    /// Its number.
    pub fn number(self) -> u8 {
        self.0
    }
}

/// A key at a version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watched {
    /// The key's database.
    pub database: Database,
    /// The key.
    pub key: Key,
    /// The expected version; 0 means absent. For an absent key, [`Copies::conditions`](crate::Copies::conditions) gives a
    /// stricter value, which also fails if the key has existed in between.
    pub version: Version,
}

/// A present key's value and version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versioned {
    /// The stored value.
    pub value: Bytes,
    /// Its version, from 1.
    pub version: Version,
}
