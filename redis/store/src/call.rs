//! A command and its client context.

use std::{fmt, sync::Arc};

use bytes::Bytes;
use quorate_protocol::FeatureLevel;

use crate::{
    Attachment, Database, Key,
    commands::{self, StoreCommand},
};

/// A Redis command and its client context.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RedisCall {
    /// The command's name and its arguments.
    pub args: Vec<Bytes>,
    /// Whether the call is read-only.
    pub is_read: bool,
    /// The database that the client has selected.
    pub database: Database,
    /// Unix time in microseconds on the client's node. It differs for each command.
    pub unix_us: u64,
    /// Inclusive hash slot ranges that restrict a keyspace-wide command. Empty means all slots.
    ///
    /// A cluster client's change to functions, users or settings uses this field differently: the
    /// first range is all slots, the second holds the node's number, and the rest are the slots
    /// that the node leads.
    pub slots: Vec<(u16, u16)>,
    /// For a script or a blocking command: the user whose rules apply. Empty means no limits.
    pub user: Bytes,
    /// What it says about its connection.
    pub attachment: Option<Arc<Attachment>>,
    /// The encoding of the call and its reply.
    pub form: Form,
    /// The cached command table row.
    pub row: Row,
}

/// A cached command table lookup, which a call needs often. The row follows from the command name,
/// so it does not affect equality.
#[derive(Clone, Copy, Default)]
pub struct Row(Option<&'static StoreCommand>);

impl Row {
    /// Looks up the command named by the first argument.
    pub fn of(args: &[Bytes]) -> Row {
        Row(args.first().and_then(|name| commands::find(name)))
    }

    /// Returns this row, or the subcommand's row if the arguments name one.
    pub fn command(self, args: &[Bytes]) -> Option<&'static StoreCommand> {
        self.0.map(|command| command.part(args))
    }
}

impl From<&'static StoreCommand> for Row {
    fn from(command: &'static StoreCommand) -> Row {
        Row(Some(command))
    }
}

impl PartialEq for Row {
    fn eq(&self, _: &Row) -> bool {
        true
    }
}

impl Eq for Row {}

impl fmt::Debug for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.map_or("", |command| command.name))
    }
}

/// The encoding of a command in the log or on the wire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Form {
    /// Encoded by number.
    #[default]
    Numbered,
    /// Encoded by name.
    Named,
    /// Encoded as a legacy operation, with a legacy reply.
    Old,
}

impl RedisCall {
    /// Creates a call in database 0 without a timestamp.
    pub fn new(args: Vec<Bytes>) -> RedisCall {
        let mut call = RedisCall { row: Row::of(&args), args, ..RedisCall::default() };
        call.is_read = call.command().is_some_and(|command| command.only_reads(&call.args));
        call
    }

    /// Creates the call with which all groups of a sharded store swap the numbers of two databases.
    pub fn renumber(one: Bytes, other: Bytes) -> RedisCall {
        let command = &commands::config::RENUMBER;
        let args = vec![Bytes::from_static(command.name.as_bytes()), one, other];
        RedisCall { args, row: command.into(), ..RedisCall::default() }
    }

    /// Whether it was made by [`RedisCall::renumber`].
    pub fn is_renumber(&self) -> bool {
        self.row.0.is_some_and(|row| std::ptr::eq(row, &commands::config::RENUMBER))
    }

    /// Changes its attachment. An empty one is dropped.
    pub fn attach(&mut self, change: impl FnOnce(&mut Attachment)) {
        let mut attachment = self.attachment.take().map(Arc::unwrap_or_clone).unwrap_or_default();
        change(&mut attachment);
        self.attachment = (attachment != Attachment::default()).then(|| attachment.into());
    }

    /// Returns the table row of the top-level command.
    pub fn whole(&self) -> Option<&'static StoreCommand> {
        self.row.0.or_else(|| Row::of(&self.args).0)
    }

    /// Returns the table row of the subcommand, if any, or else of the command.
    pub fn command(&self) -> Option<&'static StoreCommand> {
        Row(self.whole()).command(&self.args)
    }

    /// Whether the call may use more memory. A script's commands are checked individually.
    pub fn may_grow(&self) -> bool {
        self.may_grow_at(FeatureLevel::NEWEST)
    }

    /// Like [`RedisCall::may_grow`], in a store of this feature level.
    pub fn may_grow_at(&self, level: FeatureLevel) -> bool {
        self.command().is_some_and(|command| command.may_grow(level))
    }

    /// Returns the size of the arguments in bytes, plus a fixed overhead for each.
    pub fn weight(&self) -> usize {
        self.args.iter().map(|arg| 8 + arg.len()).sum()
    }

    /// Returns the key arguments.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.whole().into_iter().flat_map(|command| command.keys_of(&self.args))
    }

    /// Returns the key of a single-key command.
    pub fn only_key(&self) -> Option<&Key> {
        self.whole()?.keys.is_only_first().then(|| self.args.get(1))?
    }

    /// Whether the command is a read, or a script, which may read its keys.
    pub fn reads_keys(&self) -> bool {
        self.command().is_some_and(|command| command.is_read() || command.group == "scripting")
    }

    /// Whether this is a versioned put, whose condition can hold only once.
    pub fn is_versioned(&self) -> bool {
        self.whole().is_some_and(|command| command.name == "vput")
    }
}
