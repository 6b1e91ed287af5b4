//! The idle connections that transactions reuse.

use std::sync::{Mutex, PoisonError};

use crate::connection::Connection;

/// The maximum number of idle connections kept for transactions.
const SPARES_MAX: usize = 8;

/// A pool of idle transaction connections, each with its node's index.
#[derive(Default)]
pub(crate) struct Spares(Mutex<Vec<(usize, Connection)>>);

impl Spares {
    pub(crate) fn take(&self, at: usize) -> Option<Connection> {
        let mut spares = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        spares.retain(|(_, connection)| connection.is_open());
        let place = spares.iter().position(|(node, _)| *node == at)?;
        Some(spares.swap_remove(place).1)
    }

    pub(crate) fn put(&self, at: usize, connection: Connection) {
        let mut spares = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if spares.len() < SPARES_MAX {
            spares.push((at, connection));
        }
    }
}
