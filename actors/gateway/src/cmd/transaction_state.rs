//! A connection's queued commands and watched keys.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_kvserver::{OPERATION_BYTES_MAX, Watched};

use crate::resp::Value;

/// The commands queued between MULTI and EXEC.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transaction {
    /// The commands, each with its name and arguments.
    commands: Vec<Vec<Bytes>>,
    /// The total size of the commands.
    bytes: usize,
    /// A command was rejected, so none will be executed.
    is_aborted: bool,
}

impl Transaction {
    /// How many commands it has.
    pub(crate) fn len(&self) -> i64 {
        self.commands.len() as i64
    }

    /// Bytes of its commands.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn commands(&self) -> &[Vec<Bytes>] {
        &self.commands
    }

    /// The commands to execute, or `None` if the transaction was aborted.
    pub(super) fn into_commands(self) -> Option<Vec<Vec<Bytes>>> {
        (!self.is_aborted).then_some(self.commands)
    }

    /// Aborts the transaction after a rejected command.
    pub(crate) fn abort(&mut self) {
        *self = Transaction { is_aborted: true, ..Transaction::default() };
    }

    /// Queues a command for EXEC.
    pub(super) fn queue(&mut self, args: Vec<Bytes>) -> Value {
        let bytes = args.iter().map(|arg| 8 + arg.len()).sum::<usize>();
        if self.bytes + bytes > OPERATION_BYTES_MAX {
            self.abort();
            return Value::error(format!(
                "ERR the commands of a transaction exceed {OPERATION_BYTES_MAX} bytes together"
            ));
        }
        if !self.is_aborted {
            self.bytes += bytes;
            self.commands.push(args);
        }
        Value::simple("QUEUED")
    }
}

/// The keys that a connection watches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchList {
    /// The keys with their versions. `None` if a version is unknown, so the transaction must fail.
    keys: Option<Vec<Watched>>,
    /// The requests whose versions are on their way.
    awaited: BTreeSet<u64>,
}

impl Default for WatchList {
    fn default() -> Self {
        WatchList { keys: Some(vec![]), awaited: BTreeSet::new() }
    }
}

impl WatchList {
    /// The conditions for EXEC, or `None` if it must fail.
    pub(super) fn into_conditions(self) -> Option<Vec<Watched>> {
        self.keys
    }

    /// Adds keys to watch.
    pub(crate) fn add(&mut self, found: Option<Vec<Watched>>) {
        self.keys = self.keys.take().zip(found).map(|(mut keys, found)| {
            keys.extend(found);
            keys
        });
    }

    pub(crate) fn await_versions(&mut self, token: u64) {
        self.awaited.insert(token);
    }

    /// Whether EXEC must wait for a WATCH.
    pub(crate) fn is_awaited(&self) -> bool {
        !self.awaited.is_empty()
    }

    /// Adds the keys of a WATCH, unless the client has stopped watching since.
    pub(crate) fn arrived(&mut self, token: u64, found: Option<Vec<Watched>>) {
        if self.awaited.remove(&token) {
            self.add(found);
        }
    }
}
