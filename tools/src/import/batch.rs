//! Commands for the store that are sent, and retried, together.

use bytes::Bytes;
use quorate_kvserver::{Database, KeyRecord};

use crate::records::storing;

/// A key with its database.
pub(super) type Key = (Database, Bytes);

const COMMANDS_MAX: usize = 2048;
/// The size at which a batch is full.
pub(super) const BYTES_MAX: usize = 4 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// A read, or a command that is not about keys.
    Plain,
    Write,
    /// A write that is needed only when the batch is retried.
    Cleanup,
}

pub(super) struct Command {
    pub(super) mode: Mode,
    pub(super) database: Database,
    pub(super) args: Vec<Bytes>,
}

#[derive(Default)]
pub(super) struct Batch {
    commands: Vec<Command>,
    bytes: usize,
}

impl Batch {
    /// One command in the first database.
    pub(super) fn of(mode: Mode, args: &[&[u8]]) -> Batch {
        Batch::in_database(mode, Database::FIRST, args)
    }

    /// Like `of`, in any database.
    pub(super) fn in_database(mode: Mode, database: Database, args: &[&[u8]]) -> Batch {
        let mut batch = Batch::default();
        batch.push(mode, database, args.iter().copied().map(Bytes::copy_from_slice).collect());
        batch
    }

    pub(super) fn commands(&self) -> &[Command] {
        &self.commands
    }

    /// Whether commands on different keys depend on each other.
    pub(super) fn needs_order(&self) -> bool {
        self.commands.iter().any(|command| command.args[0].starts_with(b"FLUSH"))
    }

    pub(super) fn is_full(&self) -> bool {
        self.commands.len() >= COMMANDS_MAX || self.bytes >= BYTES_MAX
    }

    /// Whether it is large enough for a load, which keeps two batches at once.
    pub(super) fn is_full_for_load(&self) -> bool {
        self.is_full() || self.bytes >= BYTES_MAX / 4
    }

    /// Whether a large key makes it too long to send at once.
    pub(super) fn is_oversized(&self) -> bool {
        self.bytes > 2 * BYTES_MAX
    }

    pub(super) fn push(&mut self, mode: Mode, database: Database, args: Vec<Bytes>) {
        self.bytes += args.iter().map(Bytes::len).sum::<usize>();
        self.commands.push(Command { mode, database, args });
    }

    /// Adds a command whose only argument is a key.
    pub(super) fn push_key(&mut self, mode: Mode, name: &'static str, (database, key): &Key) {
        self.push(mode, *database, vec![name.into(), key.clone()]);
    }

    /// Adds the commands that store a key. `removal` is the mode for deleting its old value.
    pub(super) fn put(&mut self, record: &KeyRecord, removal: Mode) {
        let KeyRecord { database, key, object, .. } = record;
        if object.as_string().is_none() {
            self.push(removal, *database, vec!["DEL".into(), key.clone()]);
        }
        storing(key, record).for_each(|args| self.push(Mode::Write, *database, args));
    }
}
