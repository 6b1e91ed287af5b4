//! Users, their passwords, and what each may do, as Redis has them (ACL).
//!
//! They are in the log, so all nodes have the same. Their only form is the lines of `ACL LIST`, each of which recreates
//! a user. As in Redis, a password is kept only as its SHA-256 sum. The client's node computes it before anything is
//! written.

mod categories;
mod selector;

use std::{collections::BTreeMap, fmt, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use self::selector::{Selector, has_space};
pub use self::{
    categories::{CATEGORIES, CommandTraits},
    selector::Denied,
};
use crate::Value;

/// The user of a connection that has not logged in.
pub const DEFAULT: &[u8] = b"default";

/// Bytes of all users together: they travel with the first piece of a shard.
const USERS_BYTES_MAX: usize = 4 * 1024 * 1024;

/// A key that a request names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyUse<'a> {
    /// The key.
    pub key: &'a Bytes,
    /// What becomes of it, in the words of Redis' key specifications.
    pub uses: &'static str,
    /// Whether the client learns something of what is stored.
    pub reads: bool,
    /// Whether that may change.
    pub writes: bool,
}

/// What is wrong with a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Problem {
    /// Nothing is named so.
    NoCommand,
    /// It is no rule.
    Syntax,
    /// Keys, after all keys.
    AfterAllKeys,
    /// Channels, after all channels.
    AfterAllChannels,
    /// A password that the user does not have.
    NoPassword,
    /// It is no sum of a password.
    NoSum,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Problem::NoCommand => "Unknown command or category name in ACL",
            Problem::Syntax => "Syntax error",
            Problem::AfterAllKeys => {
                "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any \
                 effect. Try 'resetkeys' to start with an empty list of patterns"
            }
            Problem::AfterAllChannels => {
                "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any \
                 effect. Try 'resetchannels' to start with an empty list of channels"
            }
            Problem::NoPassword => {
                "The password you are trying to remove from the user does not exist"
            }
            Problem::NoSum => {
                "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
            }
        })
    }
}

/// The sum of a password, in hexadecimal digits.
pub fn sum_of(password: &[u8]) -> String {
    Sha256::digest(password).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A user's rights and passwords.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    is_on: bool,
    /// Any password will do.
    needs_none: bool,
    /// What was said of payloads, which are always checked here.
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

    /// Whether it may come without a password.
    pub fn is_open(&self) -> bool {
        self.is_on && self.needs_none
    }

    /// Whether nothing is forbidden to it.
    pub fn is_free(&self) -> bool {
        self.root.is_free()
    }

    /// Whether this password is one of its own.
    pub fn knows(&self, password: &[u8]) -> bool {
        self.is_on && (self.needs_none || self.passwords.contains(&sum_of(password)))
    }

    /// Whether it may do what a request asks for.
    ///
    /// # Errors
    /// What it may not.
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

    /// Whether it may use a channel, or all whose names fit a pattern.
    pub fn may_use_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let mut selectors = std::iter::once(&self.root).chain(&self.others);
        selectors.any(|selector| selector.allows_channel(name, is_pattern))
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

    /// The rules that make it again.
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

    /// What ACL GETUSER tells.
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

/// The rules in a line, each with what stands in its brackets.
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

/// Puts rules together that stand in brackets and were divided by spaces.
///
/// # Errors
/// The bracket that does not end.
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

/// All users, by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "Bytes", try_from = "Bytes")]
pub struct Users(BTreeMap<Bytes, Arc<User>>);

impl Default for Users {
    fn default() -> Users {
        Users([(Bytes::from_static(DEFAULT), Arc::new(User::unlimited()))].into())
    }
}

/// Why users are not changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UserError {
    /// The name cannot stand in a line.
    Name,
    /// A rule, and what is wrong with it.
    Rule(Bytes, Problem),
    /// All together would be too long.
    TooLong,
}

impl fmt::Display for UserError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            UserError::Name => f.write_str("Usernames can't contain spaces or null characters"),
            UserError::Rule(rule, problem) => {
                let rule = String::from_utf8_lossy(rule);
                write!(f, "Error in ACL SETUSER modifier '{rule}': {problem}")
            }
            UserError::TooLong => write!(f, "the users exceed {USERS_BYTES_MAX} bytes together"),
        }
    }
}

impl Users {
    /// Whether there is nothing to be known of them: anybody may do anything.
    pub fn is_none(&self) -> bool {
        *self == Users::default()
    }

    /// The user of this name.
    pub fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.0.get(name)
    }

    /// Their names.
    pub fn names(&self) -> impl ExactSizeIterator<Item = &Bytes> {
        self.0.keys()
    }

    /// Changes a user, or makes one.
    ///
    /// # Errors
    /// Why nothing is changed.
    pub fn set(&mut self, name: &Bytes, rules: &[Bytes]) -> Result<(), UserError> {
        if has_space(name) {
            return Err(UserError::Name);
        }
        let mut user = self.0.get(name).map_or_else(User::default, |user| User::clone(user));
        for rule in rules {
            user.apply(rule).map_err(|problem| UserError::Rule(rule.clone(), problem))?;
        }
        let own = name.len() + user.text().len();
        let others = self.0.iter().filter(|(other, _)| *other != name);
        if own + others.map(|(name, user)| name.len() + user.text().len()).sum::<usize>()
            > USERS_BYTES_MAX
        {
            return Err(UserError::TooLong);
        }
        // What arrives is a slice of a whole batch, which must not live as long.
        self.0.insert(Bytes::copy_from_slice(name), Arc::new(user));
        Ok(())
    }

    /// Removes a user. Tells whether there was one.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        name != DEFAULT && self.0.remove(name).is_some()
    }

    /// A line for each, which makes it again.
    pub fn lines(&self) -> impl Iterator<Item = Bytes> {
        self.0.iter().map(|(name, user)| [b"user ", &**name, b" ", &*user.text()].concat().into())
    }

    /// Reads such lines. Of a user that is not among them nothing is known, but for `default`.
    ///
    /// # Errors
    /// What is wrong with them.
    pub fn of_lines(lines: impl IntoIterator<Item = Bytes>) -> Result<Users, String> {
        let mut users = Users::default();
        for line in lines.into_iter().filter(|line| !line.is_empty()) {
            let rest = line.strip_prefix(b"user ").ok_or("a line does not begin with `user`")?;
            let end = rest.iter().position(|byte| *byte == b' ').unwrap_or(rest.len());
            let (name, rules) = (line.slice_ref(&rest[..end]), line.slice_ref(&rest[end..]));
            users.0.remove(&name);
            users.set(&name, &words(&rules)).map_err(|error| error.to_string())?;
        }
        Ok(users)
    }

    /// A number that differs where they do; 0: there is nothing to be known of them.
    pub fn fingerprint(&self) -> u64 {
        if self.is_none() {
            return 0;
        }
        let text = Bytes::from(self.clone());
        1 << 32 | u64::from(crc32fast::hash(&text))
    }
}

impl From<Users> for Bytes {
    fn from(users: Users) -> Bytes {
        users.lines().flat_map(|line| [line, Bytes::from_static(b"\n")]).flatten().collect()
    }
}

impl TryFrom<Bytes> for Users {
    type Error = String;

    fn try_from(text: Bytes) -> Result<Users, String> {
        Users::of_lines(text.split(|byte| *byte == b'\n').map(|line| text.slice_ref(line)))
    }
}
