//! The servers that an export can be for, and how their files differ.

use crate::{commands::dump::Flavor, store::Stream};

/// A version of Redis or Valkey that loads an export.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Server {
    /// Redis 7.0 or 7.2. It has no deadlines for hash fields.
    Redis70,
    /// Redis 7.4 to 8.4.
    Redis74,
    /// Redis 8.6. It also keeps the messages of idempotent producers.
    Redis86,
    /// Redis 8.8. It also keeps released entries. Other servers get them as pending for a consumer with an empty name.
    Redis88,
    /// Valkey 9.0.
    Valkey90,
    /// Valkey 9.1.
    Valkey91,
}

impl Server {
    /// Whether it is a Valkey.
    pub fn is_valkey(self) -> bool {
        matches!(self, Server::Valkey90 | Server::Valkey91)
    }

    /// Whether it pads the listpack elements of two lengths. A server that reads the other layout may abort.
    pub fn pads(self) -> bool {
        !matches!(self, Server::Redis88 | Server::Valkey91)
    }

    /// The oldest Redis that keeps all of a stream.
    pub(crate) fn keeping(stream: &Stream) -> Server {
        match stream.idempotence() {
            _ if stream.has_released() => Server::Redis88,
            crate::store::Idempotence::DEFAULT => Server::Redis70,
            _ => Server::Redis86,
        }
    }
}

impl From<Flavor> for Server {
    fn from(flavor: Flavor) -> Server {
        match flavor {
            Flavor::Redis70 => Server::Redis70,
            Flavor::Redis74 => Server::Redis74,
            Flavor::Valkey9 => Server::Valkey91,
        }
    }
}
