//! A command, and what it needs to know of its client.

use std::fmt;

use bytes::Bytes;
use quorate_protocol::FeatureLevel;

use crate::{
    Database, Key,
    commands::{self, StoreCommand},
    legacy,
};

/// A command of Redis, and what it needs to know of the client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RedisCall {
    /// Its name and its arguments.
    pub args: Vec<Bytes>,
    /// Whether it leaves the store as it is.
    pub is_read: bool,
    /// The database that the client has selected.
    pub database: Database,
    /// The time of day where the client is connected, in microseconds since 1970; another one for each command.
    pub unix_us: u64,
    /// For a command about all keys: those of these hash slots, each pair from the first through the last. Without
    /// any: all there are.
    pub slots: Vec<(u16, u16)>,
    /// For a script: the user whose rules apply to its commands. Empty means no limits.
    pub user: Bytes,
    /// How it is written, and answered.
    pub form: Form,
    /// What the table says of it.
    pub row: Row,
}

/// The row of a command, if it was looked up: that takes time, and a call needs it often. It follows from the name of
/// the command, so no two calls differ by it.
#[derive(Clone, Copy, Default)]
pub struct Row(Option<&'static StoreCommand>);

impl Row {
    /// That of the command which these arguments begin with.
    pub fn of(args: &[Bytes]) -> Row {
        Row(args.first().and_then(|name| commands::find(name)))
    }

    /// The row, or that of the subcommand which the arguments name.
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

/// How a command stands in a log or on a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Form {
    /// So that every version can read it that knows it.
    #[default]
    Readable,
    /// By its name.
    Named,
    /// As one of the operations that were there before commands, and it is answered like these.
    Old,
    /// By its number. Needs [`RedisCall::NUMBERED`].
    Numbered,
}

impl RedisCall {
    /// The feature level from which on a log has commands by their numbers.
    pub const NUMBERED: FeatureLevel = FeatureLevel(2);

    /// A command in database 0, of a client whose time of day does not matter.
    pub fn new(args: Vec<Bytes>) -> RedisCall {
        let mut call = RedisCall { row: Row::of(&args), args, ..RedisCall::default() };
        call.is_read = call.command().is_some_and(|command| command.only_reads(&call.args));
        call
    }

    /// Its row in the table.
    pub(crate) fn whole(&self) -> Option<&'static StoreCommand> {
        self.row.0.or_else(|| Row::of(&self.args).0)
    }

    /// The same, or that of its subcommand.
    pub fn command(&self) -> Option<&'static StoreCommand> {
        Row(self.whole()).command(&self.args)
    }

    /// The feature level that a group must have for this.
    pub(crate) fn feature_level(&self) -> FeatureLevel {
        match legacy::level(self) {
            Some(level) if self.form != Form::Named => level,
            _ => self.command().map_or(StoreCommand::FIRST, |command| command.level),
        }
    }

    /// See [`Op::enter_log`](crate::Op).
    pub(crate) fn enter_log(&mut self, level: FeatureLevel) {
        match (self.form, level >= RedisCall::NUMBERED) {
            (Form::Old, false) => self.unix_us = 0,
            (Form::Old, true) | (_, false) => {}
            (_, true) if self.whole().is_some() => self.form = Form::Numbered,
            (_, true) => {}
        }
    }

    /// Whether it may take more memory. Of a script each command is asked by itself.
    pub(crate) fn may_grow(&self) -> bool {
        self.command().is_some_and(StoreCommand::may_grow)
    }

    /// Whether it removes whole keys and does nothing else.
    pub(crate) fn only_removes(&self) -> bool {
        const REMOVE: [&str; 6] = ["del", "delifeq", "flushall", "flushdb", "getdel", "unlink"];
        self.command().is_some_and(|command| REMOVE.contains(&command.name))
    }

    /// Bytes of its arguments, and a little for each of them.
    pub(crate) fn weight(&self) -> usize {
        self.args.iter().map(|arg| 8 + arg.len()).sum()
    }

    /// Which arguments are keys.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.whole().into_iter().flat_map(|command| command.keys_of(&self.args))
    }

    /// Its key, of a command that always has one.
    pub(crate) fn only_key(&self) -> Option<&Key> {
        self.whole()?.keys.is_only_first().then(|| self.args.get(1))?
    }

    /// Whether it tells its client something of its keys without changing them, or is a script, which may.
    pub(crate) fn tells_of_keys(&self) -> bool {
        self.command().is_some_and(|command| command.is_read() || command.group == "scripting")
    }

    /// Whether it puts a value at a version, on a condition that holds once.
    pub fn is_versioned(&self) -> bool {
        self.whole().is_some_and(|command| command.name == "vput")
    }
}
