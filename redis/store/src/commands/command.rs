//! The description of one command: a row of the table.

use bytes::Bytes;
use quorate_protocol::FeatureLevel;

use super::{
    context::{Answer, Reader, Writer},
    key_positions::Keys,
};
use crate::users::CommandTraits;

pub(crate) type ReadFn = fn(&Reader<'_>, &[Bytes]) -> Answer;
pub(crate) type WriteFn = fn(&mut Writer<'_>, &[Bytes]) -> Answer;

/// A command's handler.
#[derive(Clone, Copy)]
pub(crate) enum Run {
    /// Only reads the store.
    Read(ReadFn),
    /// Only reads the store, but the client may block if there is no data.
    ReadOrWait(ReadFn),
    /// May modify the store.
    Write(WriteFn),
}

/// A Redis command that the store executes.
#[derive(Clone, Copy)]
pub struct StoreCommand {
    /// The command's number in the log. Set when the table is built.
    pub number: u16,
    /// Whether the command may block. Set when the table is built.
    pub may_wait: bool,
    /// The lowercase name.
    pub name: &'static str,
    /// Number of arguments, including the name. A negative value is a minimum.
    pub arity: i32,
    /// Redis command flags, separated by spaces.
    pub flags: &'static str,
    /// Key positions. A first position of 0 means no keys.
    pub keys: Keys,
    /// The command group, such as `bitmap`.
    pub group: &'static str,
    /// The Redis version that introduced the command.
    pub since: &'static str,
    /// A one-line description.
    pub summary: &'static str,
    /// Argument syntax: `[]` marks optional arguments, `<>` groups arguments, and `...` marks
    /// repetition.
    pub syntax: &'static str,
    /// Subcommands, named like `object|freq`.
    pub subcommands: &'static [StoreCommand],
    /// The minimum feature level.
    pub level: FeatureLevel,
    /// Whether the command handles each key independently, so that its keys may span shards.
    pub is_by_key: bool,
    /// Whether its name says that it returns stored values.
    pub hands_out_values: bool,
    pub(super) run: Run,
}

/// Whether a name contains one of the words.
const fn has_any(name: &str, mut words: &[&str]) -> bool {
    while let [word, further @ ..] = words {
        let (word, name, mut start, mut same) = (word.as_bytes(), name.as_bytes(), 0, 0);
        while same < word.len() && start + same < name.len() {
            (start, same) =
                if name[start + same] == word[same] { (start, same + 1) } else { (start + 1, 0) };
        }
        if same == word.len() {
            return true;
        }
        words = further;
    }
    false
}

impl StoreCommand {
    /// The first feature level that supports commands.
    pub const FIRST: FeatureLevel = FeatureLevel(1);

    /// A command with one key, which is its first argument.
    pub(super) const fn new(name: &'static str, arity: i32, group: &'static str, run: Run) -> Self {
        let uses: &[&str] = match run {
            Run::Read(_) | Run::ReadOrWait(_) => &["RO access"],
            Run::Write(_) => &["RW update"],
        };
        let keys = Keys { uses, ..Keys::new(1, 1, 1) };
        let (flags, since, summary, syntax) = ("", "1.0.0", "", "");
        let (level, is_by_key) = (StoreCommand::FIRST, false);
        StoreCommand {
            number: u16::MAX,
            may_wait: false,
            name,
            arity,
            flags,
            keys,
            group,
            since,
            summary,
            syntax,
            subcommands: &[],
            level,
            is_by_key,
            hands_out_values: has_any(name, &["claim", "get", "lmove", "pop", "radius"]),
            run,
        }
    }

    /// See [`StoreCommand::level`].
    pub(super) const fn level(self, level: u32) -> Self {
        StoreCommand { level: FeatureLevel(level), ..self }
    }

    /// See [`StoreCommand::is_by_key`].
    pub(super) const fn by_key(self) -> Self {
        StoreCommand { is_by_key: true, ..self }
    }

    pub(super) const fn flags(self, flags: &'static str) -> Self {
        StoreCommand { flags, ..self }
    }

    /// Sets the key positions, like `first last step` of COMMAND.
    pub(super) const fn keys(self, first: usize, last: i64, step: usize) -> Self {
        StoreCommand { keys: Keys { first, last, step, also: 0, ..self.keys }, ..self }
    }

    /// See [`Keys::uses`]. The default depends on whether the command writes.
    pub(super) const fn uses(self, uses: &'static [&'static str]) -> Self {
        StoreCommand { keys: Keys { uses, ..self.keys }, ..self }
    }

    /// See [`Keys::varies`].
    pub(super) const fn varies(self, varies: fn(&[Bytes]) -> &'static str) -> Self {
        let uses = &["RW access update"];
        StoreCommand { keys: Keys { uses, varies: Some(varies), ..self.keys }, ..self }
    }

    /// Sets the index of an extra key that precedes the others.
    pub(super) const fn also(self, also: usize) -> Self {
        StoreCommand { keys: Keys { also, ..self.keys }, ..self }
    }

    pub(super) const fn subcommands(self, subcommands: &'static [StoreCommand]) -> Self {
        StoreCommand { subcommands, ..self }
    }

    /// The subcommand that a request names, or the command itself.
    pub fn part(&'static self, args: &[Bytes]) -> &'static StoreCommand {
        let is_named = |sub: &&StoreCommand| {
            let name = &sub.name.as_bytes()[self.name.len() + 1..];
            args.get(1).is_some_and(|arg| arg.eq_ignore_ascii_case(name))
        };
        self.subcommands.iter().find(is_named).unwrap_or(self)
    }

    pub(super) const fn since(self, since: &'static str) -> Self {
        StoreCommand { since, ..self }
    }

    /// Sets the syntax and the summary.
    pub(super) const fn says(self, syntax: &'static str, summary: &'static str) -> Self {
        StoreCommand { syntax, summary, ..self }
    }

    /// Whether the command is available at `level`.
    pub(crate) fn is_known_at(&self, level: FeatureLevel) -> bool {
        self.level <= level.max(StoreCommand::FIRST)
    }

    /// Whether the command accepts `args` arguments, including its name.
    pub fn takes(&self, args: usize) -> bool {
        let wanted = self.arity.unsigned_abs() as usize;
        if self.arity < 0 { args >= wanted } else { args == wanted }
    }

    /// Whether the command is read-only.
    pub fn is_read(&self) -> bool {
        matches!(self.run, Run::Read(_) | Run::ReadOrWait(_))
    }

    /// Whether it may return keys that it does not name. The store then checks its user's rights.
    pub fn finds_keys(&self) -> bool {
        self.group == "search"
            || self.keys.first == 0 && matches!(self.name, "keys" | "randomkey" | "scan")
    }

    /// Returns the properties that ACL rules match on.
    pub(super) fn traits(&self) -> CommandTraits<'static> {
        let StoreCommand { name, flags, group, .. } = *self;
        CommandTraits { name, flags, group, is_container: false }
    }

    /// Whether a full store refuses the command. Redis 7.4 also refuses to give hash fields a deadline.
    pub(crate) fn may_grow(&self, level: FeatureLevel) -> bool {
        self.flags.split(' ').any(|flag| flag == "denyoom")
            || !level.rules().is_redis_8()
                && ["hexpire", "hexpireat", "hpexpire", "hpexpireat"].contains(&self.name)
    }

    /// Returns the key arguments.
    pub(crate) fn keys_of<'a>(&self, args: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> + Clone {
        self.keys.of(args)
    }
}
