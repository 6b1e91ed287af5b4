//! The table of commands.

use std::sync::LazyLock;

use bytes::Bytes;
use quorate_protocol::FeatureLevel;

use crate::{
    canonical_i64,
    users::{CommandTraits, KeyUse},
};

use super::{
    Run, arguments::is, bits, blocking, by_name::ByName, config, dump, expiry, field_expiry, geo,
    hashes, hyperloglog, keys, lists, numbers, scripts, sets, sort, sorted_sets, stream_groups,
    streams, strings, users, versions,
};

/// A Redis command that the store executes.
#[derive(Clone, Copy)]
pub struct StoreCommand {
    /// The command's number in the log. Set when the table is built.
    pub(crate) number: u16,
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
    pub(super) run: Run,
}

/// The positions of a command's keys among its arguments.
#[derive(Clone, Copy, Debug)]
pub struct Keys {
    /// Index of the first key.
    pub first: usize,
    /// Index of the last key; negative counts from the end. With [`Keys::COUNTED`], the argument
    /// before the first key holds the key count.
    pub last: i64,
    /// Distance between keys.
    pub step: usize,
    /// Index of an extra key before the others, or 0 for none. See also [`Keys::STORED`].
    pub also: usize,
    /// Redis key specification flags for the first key and for the following keys.
    pub uses: &'static [&'static str],
    /// Computes the flags if they depend on the arguments.
    pub varies: Option<fn(&[Bytes]) -> &'static str>,
}

impl Keys {
    /// See [`Keys::last`].
    pub const COUNTED: i64 = i64::MAX;

    /// Value of [`Keys::last`]: the keys are the first half of the arguments after STREAMS.
    /// [`Keys::first`] is the earliest index of that word.
    pub const STREAMS: i64 = i64::MAX - 1;

    /// Value of [`Keys::also`]: the extra key follows the last STORE or STOREDIST, if any.
    pub const STORED: usize = usize::MAX;

    /// Value of [`Keys::also`]: the extra key follows the last STORE option of SORT, if any.
    pub const SORTED: usize = usize::MAX - 1;

    /// Takes `first last step` as COMMAND reports them. The keys default to read-write access.
    pub const fn new(first: usize, last: i64, step: usize) -> Keys {
        Keys { first, last, step, also: 0, uses: &["RW access update"], varies: None }
    }

    /// Returns how a request accesses each key, in order.
    pub fn uses_in(self, args: &[Bytes]) -> Vec<KeyUse<'_>> {
        let (keys, step) = self.row(args);
        let last = self.uses.len() - 1;
        let row = keys.iter().step_by(step).enumerate().map(|(place, key)| match self.varies {
            Some(uses) => (key, uses(args)),
            None if self.also > 0 => (key, self.uses[last]),
            None => (key, self.uses[place.min(last)]),
        });
        let (mut uses, also) = (row.collect::<Vec<_>>(), self.also_of(args));
        let at = if self.also >= Keys::SORTED { uses.len() } else { 0 };
        uses.splice(at..at, also.map(|key| (key, self.uses[0])));
        let use_of = |(key, uses): (_, &'static str)| {
            let does = |wanted: &[&str]| uses.split(' ').any(|word| wanted.contains(&word));
            let (reads, writes) = (does(&["access"]), does(&["insert", "delete", "update"]));
            KeyUse { key, uses, reads, writes }
        };
        uses.into_iter().map(use_of).collect()
    }

    /// Whether the first argument is always the only key.
    pub(crate) fn is_only_first(self) -> bool {
        (self.first, self.last, self.also) == (1, 1, 0)
    }

    /// Whether finding the keys requires parsing the arguments.
    pub fn is_movable(self) -> bool {
        self.last >= Keys::STREAMS
    }

    /// Returns the keys in `args`.
    pub fn of(self, args: &[Bytes]) -> impl Iterator<Item = &Bytes> + Clone {
        let (keys, step) = self.row(args);
        self.also_of(args).into_iter().chain(keys.iter().step_by(step))
    }

    fn also_of(self, args: &[Bytes]) -> Option<&Bytes> {
        match self.also {
            0 => None,
            Keys::STORED => stored(args),
            Keys::SORTED => sort::destination(args),
            at => args.get(at),
        }
    }

    /// Returns the arguments from the first key through the last, and the step.
    fn row(self, args: &[Bytes]) -> (&[Bytes], usize) {
        let Keys { first, last, step, .. } = self;
        if first == 0 {
            return (&[], 1);
        }
        if last == Keys::STREAMS {
            let is_word = |arg: &Bytes| arg.eq_ignore_ascii_case(b"STREAMS");
            let behind = args.iter().skip(first).position(is_word).map(|at| first + at + 1);
            let behind = behind.and_then(|at| args.get(at..)).unwrap_or(&[]);
            return (&behind[..behind.len() / 2], 1);
        }
        let from_end = args.len().saturating_sub(last.unsigned_abs() as usize);
        let end = match last {
            Keys::COUNTED => {
                let count = args.get(first - 1).and_then(|count| canonical_i64(count));
                first + count.and_then(|count| usize::try_from(count).ok()).unwrap_or(0)
            }
            last => usize::try_from(last).unwrap_or(from_end) + 1,
        };
        (args.get(first..end).unwrap_or(&[]), step)
    }
}

/// See [`Keys::STORED`]. A key may have the same name as an option.
fn stored(args: &[Bytes]) -> Option<&Bytes> {
    // Skip the source key and the search area.
    let (mut rest, mut found) = (args.get(5..)?, None);
    while let [word, next, ..] = rest {
        let is_word = is(word, "STORE") || is(word, "STOREDIST");
        if is_word {
            found = Some(next);
        }
        rest = &rest[if is_word { 2 } else { 1 }..];
    }
    found
}

impl StoreCommand {
    /// The first feature level that supports commands.
    pub(crate) const FIRST: FeatureLevel = FeatureLevel(1);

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

    /// Adds an extra key before the others.
    pub(super) const fn also(self, also: usize) -> Self {
        StoreCommand { keys: Keys { also, ..self.keys }, ..self }
    }

    pub(super) const fn subcommands(self, subcommands: &'static [StoreCommand]) -> Self {
        StoreCommand { subcommands, ..self }
    }

    /// The subcommand that a request names, or the command itself.
    pub fn part(&'static self, args: &[Bytes]) -> &'static StoreCommand {
        let is_named = |sub: &&StoreCommand| {
            let name = sub.name.rsplit('|').next().unwrap_or_default();
            args.get(1).is_some_and(|arg| arg.eq_ignore_ascii_case(name.as_bytes()))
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

    /// Whether this call is read-only and does not block.
    pub fn only_reads(&self, args: &[Bytes]) -> bool {
        match self.run {
            // Reads of unnamed keys go through the log, which decides whether they have expired.
            Run::Read(_) => !sort::reads_others(self.name, args),
            Run::ReadOrWait(_) => blocking::waits_us(args).is_none(),
            Run::Write(_) => false,
        }
    }

    /// Returns the properties that ACL rules match on.
    pub(super) fn traits(&self) -> CommandTraits<'static> {
        let StoreCommand { name, flags, group, .. } = *self;
        CommandTraits { name, flags, group, is_container: false }
    }

    /// Whether it may take more memory.
    pub(crate) fn may_grow(&self) -> bool {
        self.flags.split(' ').any(|flag| flag == "denyoom")
    }

    /// Returns the key arguments.
    pub(crate) fn keys_of<'a>(&self, args: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> + Clone {
        self.keys.of(args)
    }
}

static TABLE: LazyLock<ByName<StoreCommand>> = LazyLock::new(|| {
    let families = [
        expiry::COMMANDS,
        strings::COMMANDS,
        versions::COMMANDS,
        hashes::COMMANDS,
        field_expiry::COMMANDS,
        lists::COMMANDS,
        sets::COMMANDS,
        sort::COMMANDS,
        sorted_sets::COMMANDS,
        streams::COMMANDS,
        stream_groups::COMMANDS,
        blocking::COMMANDS,
        bits::COMMANDS,
        hyperloglog::COMMANDS,
        geo::COMMANDS,
        keys::COMMANDS,
        scripts::COMMANDS,
        scripts::functions::COMMANDS,
        config::COMMANDS,
        dump::COMMANDS,
        users::COMMANDS,
    ];
    let rows = families.into_iter().flatten().map(|command| {
        let (number, may_wait) = (numbers::of(command.name), command.flags.contains("blocking"));
        let row = StoreCommand { number, may_wait, ..*command };
        // The table lives as long as the process.
        (command.name, &*Box::leak(Box::new(row)))
    });
    ByName::new(rows)
});

/// Every command, in the order of their names.
pub fn all() -> impl ExactSizeIterator<Item = &'static StoreCommand> {
    TABLE.all()
}

/// Looks up a command by name, ignoring case.
pub fn find(name: &[u8]) -> Option<&'static StoreCommand> {
    TABLE.find(name)
}
