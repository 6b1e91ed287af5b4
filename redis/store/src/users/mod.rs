//! Redis ACL users, their passwords and their permissions.
//!
//! Users are replicated through the log. They are serialized only as `ACL LIST` lines, each of
//! which recreates a user. As in Redis, only a password's SHA-256 digest is stored. The client's
//! node computes it before anything is written.

mod categories;
mod selector;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use derive_more::Display;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use self::selector::{Selector, has_space};
pub use self::{
    categories::{CATEGORIES, CommandTraits},
    selector::Denied,
};
use crate::Value;
use crate::{
    Database, Numbering,
    catalog::Catalog,
    event_classes::EventClasses,
    settings::{NUMBERS, Settings, TIMEOUT},
};

/// The user of a connection that has not logged in.
pub const DEFAULT: &[u8] = b"default";

/// Maximum total size of all users. They must fit the first chunk of a shard.
const USERS_BYTES_MAX: usize = 4 * 1024 * 1024;

/// A key that a request names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyUse<'a> {
    /// The key.
    pub key: &'a Bytes,
    /// The Redis key specification flags.
    pub uses: &'static str,
    /// Whether the request reveals stored data.
    pub reads: bool,
    /// Whether the request may modify the key.
    pub writes: bool,
}

/// Why an ACL rule is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Display)]
pub enum Problem {
    /// The command or category is unknown.
    #[display("Unknown command or category name in ACL")]
    NoCommand,
    /// The rule is malformed.
    #[display("Syntax error")]
    Syntax,
    /// A key pattern follows `allkeys`.
    #[display(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any \
        effect. Try 'resetkeys' to start with an empty list of patterns"
    )]
    AfterAllKeys,
    /// A channel pattern follows `allchannels`.
    #[display(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any \
        effect. Try 'resetchannels' to start with an empty list of channels"
    )]
    AfterAllChannels,
    /// A password that the user does not have.
    #[display("The password you are trying to remove from the user does not exist")]
    NoPassword,
    /// The password digest is malformed.
    #[display(
        "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
    )]
    NoSum,
}

/// Returns a password's SHA-256 digest in hexadecimal.
pub fn sum_of(password: &[u8]) -> String {
    Sha256::digest(password).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A user's rights and passwords.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    is_on: bool,
    /// Whether any password is accepted.
    needs_none: bool,
    /// The `sanitize-payload` setting. Payloads are always validated regardless.
    sanitizes: Option<bool>,
    passwords: Vec<String>,
    root: Selector,
    others: Vec<Selector>,
}

impl User {
    fn unlimited() -> User {
        let root = Selector::of_everything();
        User { is_on: true, needs_none: true, root, ..User::default() }
    }

    /// Whether the user can log in without a password.
    pub fn is_open(&self) -> bool {
        self.is_on && self.needs_none
    }

    /// Whether the user may run all commands on all keys and channels. The gateway skips every
    /// check for such a user, and sends its scripts to the store without a user name.
    pub fn is_free(&self) -> bool {
        self.root.is_free()
    }

    /// Whether the user can log in with `password`.
    pub fn knows(&self, password: &[u8]) -> bool {
        self.is_on && (self.needs_none || self.passwords.contains(&sum_of(password)))
    }

    /// Checks the user's permissions for a request.
    ///
    /// # Errors
    /// Returns the reason for the denial.
    pub fn check(
        &self,
        command: CommandTraits<'_>,
        args: &[Bytes],
        keys: &[KeyUse<'_>],
    ) -> Result<(), Denied> {
        let mut why = Denied::Command;
        for selector in std::iter::once(&self.root).chain(&self.others) {
            match selector.check(command, args, keys) {
                Ok(()) => return Ok(()),
                Err(Denied::Command) => {}
                Err(key) => why = key,
            }
        }
        Err(why)
    }

    /// Whether the user may run a command that reads, on any key.
    pub fn may_read_all(&self, command: CommandTraits<'_>) -> bool {
        let mut selectors = std::iter::once(&self.root).chain(&self.others);
        selectors.any(|selector| selector.reads_all() && selector.check(command, &[], &[]).is_ok())
    }

    /// Whether the user may learn that a key exists. Any pattern for it is enough.
    pub fn may_know(&self, key: &[u8]) -> bool {
        self.may_know_all()
            || std::iter::once(&self.root).chain(&self.others).any(|it| it.names(key))
    }

    /// Whether [`User::may_know`] holds for every key.
    pub fn may_know_all(&self) -> bool {
        std::iter::once(&self.root).chain(&self.others).any(Selector::names_all)
    }

    /// Whether the user may read all keys with a prefix, and if `writes` change them too, by a selector that allows the request.
    pub(crate) fn may_use_prefix(
        &self,
        prefix: &[u8],
        writes: bool,
        request: Option<(CommandTraits<'_>, &[Bytes])>,
    ) -> bool {
        std::iter::once(&self.root)
            .chain(&self.others)
            .filter(|it| request.is_none_or(|(command, args)| it.allows(command, args)))
            .any(|selector| selector.allows_prefix(prefix, writes))
    }

    /// Whether the user may access a channel or a channel pattern.
    pub fn may_use_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let mut selectors = std::iter::once(&self.root).chain(&self.others);
        selectors.any(|selector| selector.allows_channel(name, is_pattern))
    }

    /// Returns a denied channel, unless one selector allows both the command and all its channels.
    pub fn denied_channel<'a>(
        &self,
        command: CommandTraits<'_>,
        args: &[Bytes],
        channels: &[&'a Bytes],
    ) -> Option<&'a Bytes> {
        let mut denied = *channels.first()?;
        let selectors = std::iter::once(&self.root).chain(&self.others);
        for selector in selectors.filter(|selector| selector.check(command, args, &[]).is_ok()) {
            denied = channels
                .iter()
                .find(|name| !selector.allows_channel(name, command.name == "psubscribe"))?;
        }
        Some(denied)
    }

    fn apply(&mut self, rule: &Bytes) -> Result<(), Problem> {
        if let Some(result) = self.root.apply(rule) {
            return result;
        }
        let sum = || {
            let is_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
            match rule.len() == 65 && rule[1..].iter().all(is_digit) {
                true => Ok(String::from_utf8_lossy(&rule[1..]).into_owned()),
                false => Err(Problem::NoSum),
            }
        };
        match (&*String::from_utf8_lossy(rule).to_lowercase(), rule.first()) {
            ("on", _) => self.is_on = true,
            ("off", _) => self.is_on = false,
            ("nopass", _) => (self.needs_none, self.passwords) = (true, vec![]),
            ("resetpass", _) => (self.needs_none, self.passwords) = (false, vec![]),
            ("sanitize-payload", _) => self.sanitizes = Some(true),
            ("skip-sanitize-payload", _) => self.sanitizes = Some(false),
            ("clearselectors", _) => self.others.clear(),
            ("reset", _) => *self = User { sanitizes: Some(true), ..User::default() },
            (_, Some(b'>' | b'#')) => {
                let sum = if rule[0] == b'>' { sum_of(&rule[1..]) } else { sum()? };
                if !self.passwords.contains(&sum) {
                    self.passwords.push(sum);
                }
                self.needs_none = false;
            }
            (_, Some(b'<' | b'!')) => {
                let sum = if rule[0] == b'<' { sum_of(&rule[1..]) } else { sum()? };
                let known = self.passwords.iter().position(|known| *known == sum);
                self.passwords.remove(known.ok_or(Problem::NoPassword)?);
            }
            (_, Some(b'(')) if rule.ends_with(b")") => {
                let mut selector = Selector::default();
                let rules = rule.slice(1..rule.len() - 1);
                if rules.contains(&b')') {
                    return Err(Problem::Syntax);
                }
                for rule in words(&rules) {
                    selector.apply(&rule).unwrap_or(Err(Problem::Syntax))?;
                }
                self.others.push(selector);
            }
            _ => return Err(Problem::Syntax),
        }
        Ok(())
    }

    fn flags(&self) -> impl Iterator<Item = &'static str> + use<> {
        let sanitizes = self.sanitizes.map(|sanitizes| match sanitizes {
            true => "sanitize-payload",
            false => "skip-sanitize-payload",
        });
        let flags =
            [Some(if self.is_on { "on" } else { "off" }), self.needs_none.then_some("nopass")];
        flags.into_iter().chain([sanitizes]).flatten()
    }

    /// Returns the rules that recreate the user.
    fn text(&self) -> Vec<u8> {
        let mut text = vec![];
        for flag in self.flags() {
            text.extend_from_slice(flag.as_bytes());
            text.push(b' ');
        }
        for sum in &self.passwords {
            text.extend_from_slice(format!("#{sum} ").as_bytes());
        }
        text.extend(self.root.text());
        for selector in &self.others {
            text.extend([b" (", &*selector.text(), b")"].concat());
        }
        text
    }

    /// Returns the reply to ACL GETUSER.
    pub fn description(&self) -> Value {
        let rules = |selector: &Selector| {
            [
                ("commands", Value::bulk(selector.commands_text())),
                ("keys", Value::bulk(selector.keys_text())),
                ("channels", Value::bulk(selector.channels_text())),
            ]
            .map(|(name, value)| (Value::bulk(name), value))
        };
        let selector = |selector: &Selector| Value::Map(rules(selector).into());
        let passwords = self.passwords.iter().map(|sum| Value::bulk(sum.clone())).collect();
        let first = [
            (Value::bulk("flags"), Value::Set(self.flags().map(Value::bulk).collect())),
            (Value::bulk("passwords"), Value::Array(passwords)),
        ];
        let selectors = Value::Array(self.others.iter().map(selector).collect());
        let last = [(Value::bulk("selectors"), selectors)];
        Value::Map(first.into_iter().chain(rules(&self.root)).chain(last).collect())
    }
}

/// Splits a line into rules. A parenthesized selector counts as one rule.
fn words(line: &Bytes) -> Vec<Bytes> {
    let (mut words, mut from, mut depth) = (vec![], 0, 0_usize);
    for (at, byte) in line.iter().chain(b" ").enumerate() {
        match byte {
            b'(' if at == from => depth += 1,
            b')' => depth = depth.saturating_sub(1),
            b' ' if depth == 0 => {
                if at > from {
                    words.push(line.slice(from..at));
                }
                from = at + 1;
            }
            _ => {}
        }
    }
    words
}

/// Rejoins parenthesized selectors that were split at spaces.
///
/// # Errors
/// Returns the selector that lacks a closing parenthesis.
pub fn joined(rules: &[Bytes]) -> Result<Vec<Bytes>, Bytes> {
    let mut joined: Vec<Bytes> = vec![];
    let mut open = false;
    for rule in rules {
        match joined.last_mut().filter(|_| open) {
            Some(last) => *last = [&**last, b" ", &**rule].concat().into(),
            None => joined.push(rule.clone()),
        }
        open = joined.last().is_some_and(|last| last.starts_with(b"(") && !last.ends_with(b")"));
    }
    match joined.pop() {
        Some(last) if open => Err(last),
        last => Ok(joined.into_iter().chain(last).collect()),
    }
}

/// The parameter of CONFIG that says whether the store answers CLUSTER.
pub const CLUSTER_COMMANDS: &str = "cluster-commands";

/// The parameter of CONFIG with the fingerprint of the CA, and the nodes that have got its key. `-n3` says that n3 has deleted it.
pub const CA_HOLDERS: &str = "ca-holders";

/// All users, and the settings that apply to all of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "Bytes", try_from = "Bytes")]
pub struct Users {
    by_name: BTreeMap<Bytes, Arc<User>>,
    pub(crate) settings: Settings,
}

impl Default for Users {
    fn default() -> Users {
        let by_name = [(Bytes::from_static(DEFAULT), Arc::new(User::unlimited()))].into();
        Users { by_name, settings: Settings::default() }
    }
}

/// Why a change to a user failed.
#[derive(Clone, Debug, PartialEq, Eq, Display)]
pub enum UserError {
    /// The name contains a space or a null character.
    #[display("Usernames can't contain spaces or null characters")]
    Name,
    /// A rule, and what is wrong with it.
    #[display("Error in ACL SETUSER modifier '{}': {_1}", String::from_utf8_lossy(_0))]
    Rule(Bytes, Problem),
    /// The users would exceed the size limit.
    #[display("the users exceed {USERS_BYTES_MAX} bytes together")]
    TooLong,
}

/// Why a line of `ACL LIST` is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LineError {
    /// The line does not describe a user.
    #[error("a line does not begin with `user`")]
    NoUser,
    /// The user that the line describes is invalid.
    #[error("{0}")]
    User(UserError),
}

impl Users {
    /// Whether only the unrestricted default user exists.
    pub fn is_none(&self) -> bool {
        *self == Users::default()
    }

    /// The user of this name.
    pub fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.by_name.get(name)
    }

    /// Returns all user names.
    pub fn names(&self) -> impl ExactSizeIterator<Item = &Bytes> {
        self.by_name.keys()
    }

    /// Creates or modifies a user.
    ///
    /// # Errors
    /// Fails without effect if the name or a rule is invalid, or the size limit is exceeded.
    pub fn set(&mut self, name: &Bytes, rules: &[Bytes]) -> Result<(), UserError> {
        if has_space(name) {
            return Err(UserError::Name);
        }
        let mut user = self.by_name.get(name).map_or_else(User::default, |user| User::clone(user));
        for rule in rules {
            user.apply(rule).map_err(|problem| UserError::Rule(rule.clone(), problem))?;
        }
        let own = name.len() + user.text().len();
        let others = self.by_name.iter().filter(|(other, _)| *other != name);
        if own + others.map(|(name, user)| name.len() + user.text().len()).sum::<usize>()
            > USERS_BYTES_MAX
        {
            return Err(UserError::TooLong);
        }
        // Copy the name, because a slice would keep its whole batch alive.
        self.by_name.insert(Bytes::copy_from_slice(name), Arc::new(user));
        Ok(())
    }

    /// Removes a user other than `default`. Returns whether one was removed.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        name != DEFAULT && self.by_name.remove(name).is_some()
    }

    /// Returns one `ACL LIST` line per user.
    pub fn lines(&self) -> impl Iterator<Item = Bytes> {
        self.by_name
            .iter()
            .map(|(name, user)| [b"user ", &**name, b" ", &*user.text()].concat().into())
    }

    /// Returns all that [`Users::from_lines`] needs, except the numbering and the indexes, which only the store uses.
    pub(crate) fn all_lines(&self) -> impl Iterator<Item = Bytes> {
        self.lines().chain(self.settings.lines().map(Bytes::from))
    }

    /// Whether CLUSTER is refused, as by a standalone Redis.
    pub fn hides_cluster(&self) -> bool {
        self.settings.hides_cluster
    }

    /// Whether a parameter of CONFIG is among the settings that the users come with.
    pub fn has_setting(name: &[u8]) -> bool {
        let mut names = NUMBERS.iter().map(|it| it.name).chain([
            CLUSTER_COMMANDS,
            CA_HOLDERS,
            TIMEOUT,
            EventClasses::SETTING,
        ]);
        names.any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
    }

    /// The keyspace events that a client has chosen, if any has.
    pub fn event_classes(&self) -> Option<EventClasses> {
        self.settings.event_classes
    }

    /// The value of [`CA_HOLDERS`]; empty if there is none.
    pub fn ca_holders(&self) -> &str {
        &self.settings.ca_holders
    }

    /// The seconds after which all nodes close an idle connection, or 0.
    pub fn idle_s_max(&self) -> u64 {
        self.settings.idle_s_max
    }

    /// The settings that are numbers: their names, values and defaults.
    pub fn numbers(&self) -> impl Iterator<Item = (&'static str, u64, u64)> {
        NUMBERS.iter().zip(self.settings.numbers).map(|(it, value)| (it.name, value, it.default))
    }

    /// The database with this number, if the store has that many.
    pub fn database(&self, number: u64) -> Option<Database> {
        let [count, ..] = self.settings.numbers;
        Database::among_all(number).filter(|_| number < count)
    }

    pub(crate) fn numbering(&self) -> &Numbering {
        &self.settings.numbering
    }

    /// A copy for a backup, whose keys have the databases that clients see. The CA is not the store's.
    #[must_use]
    pub fn without_numbering(&self) -> Users {
        let (numbering, ca_holders) = Default::default();
        let settings = Settings { numbering, ca_holders, ..self.settings.clone() };
        Users { by_name: self.by_name.clone(), settings }
    }

    /// Whether only a group at feature level 7 can read the settings.
    pub fn need_level_7(&self) -> bool {
        self.settings != Settings { hides_cluster: self.hides_cluster(), ..Settings::default() }
    }

    pub(crate) fn catalog(&self) -> &Arc<Catalog> {
        &self.settings.catalog
    }

    /// The commands that define the store's indexes and their aliases. Only a group at feature level 10 can read any.
    pub fn index_commands(&self) -> impl Iterator<Item = Vec<Bytes>> {
        self.catalog().commands()
    }

    /// Whether the indexes were defined or dropped since `earlier` was copied, even if they are the same again.
    pub fn has_touched_indexes(&self, earlier: &Users) -> bool {
        !Arc::ptr_eq(self.catalog(), earlier.catalog())
    }

    /// A copy with only the indexes.
    #[must_use]
    pub fn only_indexes(&self) -> Users {
        Users {
            settings: Settings { catalog: self.catalog().clone(), ..Settings::default() },
            ..Users::default()
        }
    }

    /// Parses `ACL LIST` lines. The `default` user exists even if no line names it.
    ///
    /// # Errors
    /// Fails if a line is invalid.
    pub fn from_lines(lines: impl IntoIterator<Item = Bytes>) -> Result<Users, LineError> {
        let mut users = Users::default();
        for line in lines.into_iter().filter(|line| !line.is_empty()) {
            if users.settings.read(&line).is_some() {
                continue;
            }
            let rest = line.strip_prefix(b"user ").ok_or(LineError::NoUser)?;
            let end = rest.iter().position(|byte| *byte == b' ').unwrap_or(rest.len());
            let (name, rules) = (line.slice_ref(&rest[..end]), line.slice_ref(&rest[end..]));
            users.by_name.remove(&name);
            users.set(&name, &words(&rules)).map_err(LineError::User)?;
        }
        Ok(users)
    }

    /// Returns a checksum of all users, or 0 for the default state.
    pub fn fingerprint(&self) -> u64 {
        let mut users = self.without_numbering();
        users.settings.catalog = Arc::default();
        if users.is_none() {
            return 0;
        }
        let text = Bytes::from(users);
        1 << 32 | u64::from(crc32fast::hash(&text))
    }
}

impl From<Users> for Bytes {
    fn from(users: Users) -> Bytes {
        let lines = users.all_lines().chain(users.settings.numbering_line().map(Bytes::from));
        let lines = lines.chain(users.catalog().lines());
        lines.flat_map(|line| [line, Bytes::from_static(b"\n")]).flatten().collect()
    }
}

impl TryFrom<Bytes> for Users {
    type Error = String;

    fn try_from(text: Bytes) -> Result<Users, String> {
        Users::from_lines(text.split(|byte| *byte == b'\n').map(|line| text.slice_ref(line)))
            .map_err(|error| error.to_string())
    }
}
