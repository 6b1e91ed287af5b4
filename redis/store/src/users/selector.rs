//! Rules about commands, keys and channels.

use bytes::Bytes;

use super::{CommandTraits, KeyUse, Problem};
use crate::commands::{glob, sort_options::reads_others};

/// A pattern of the keys that a selector allows.
#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyPattern {
    pattern: Bytes,
    reads: bool,
    writes: bool,
}

impl KeyPattern {
    fn is_all(&self) -> bool {
        self.reads && self.writes && &*self.pattern == b"*"
    }

    fn reads_all(&self) -> bool {
        self.reads && &*self.pattern == b"*"
    }

    fn write(&self, text: &mut Vec<u8>) {
        text.extend_from_slice(match (self.reads, self.writes) {
            (true, true) => b"~",
            (true, false) => b"%R~",
            _ => b"%W~",
        });
        text.extend_from_slice(&self.pattern);
    }
}

/// One set of ACL rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Selector {
    /// Whether commands that match no rule are allowed.
    allows_others: bool,
    /// Later rules take precedence. Categories begin with `@`.
    commands: Vec<(bool, String)>,
    keys: Vec<KeyPattern>,
    channels: Vec<Bytes>,
}

/// Why a selector denies a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Denied {
    /// The command may not be called.
    Command,
    /// The requested access to this key is not allowed.
    Key(Bytes),
    /// This channel may not be used.
    Channel(Bytes),
}

const ALL: &[u8] = b"*";

impl Selector {
    pub(super) fn of_everything() -> Selector {
        let keys = KeyPattern { pattern: ALL.into(), reads: true, writes: true };
        let (keys, channels) = (vec![keys], vec![ALL.into()]);
        Selector { allows_others: true, commands: vec![], keys, channels }
    }

    /// Whether all commands, keys and channels are allowed.
    pub(super) fn is_free(&self) -> bool {
        self.allows_others
            && self.commands.is_empty()
            && self.has_all_keys()
            && self.has_all_channels()
    }

    fn has_all_channels(&self) -> bool {
        self.channels.iter().any(|known| known == ALL)
    }

    fn has_all_keys(&self) -> bool {
        self.keys.iter().any(KeyPattern::is_all)
    }

    /// Adds a rule. Returns `None` if it is not a selector rule.
    pub(super) fn apply(&mut self, rule: &Bytes) -> Option<Result<(), Problem>> {
        let word = String::from_utf8_lossy(rule).to_lowercase();
        match (&*word, rule.first()?) {
            ("allkeys" | "~*", _) => self.keys = Selector::of_everything().keys,
            ("resetkeys", _) => self.keys.clear(),
            ("allchannels" | "&*", _) => self.channels = vec![ALL.into()],
            ("resetchannels", _) => self.channels.clear(),
            ("allcommands" | "+@all", _) => (self.allows_others, self.commands) = (true, vec![]),
            ("nocommands" | "-@all", _) => (self.allows_others, self.commands) = (false, vec![]),
            (_, b'~' | b'%') => return Some(self.add_keys(rule)),
            (_, b'&') => return Some(self.add_channels(Bytes::copy_from_slice(&rule[1..]))),
            (_, b'+' | b'-') if has_space(rule) => return Some(Err(Problem::NoCommand)),
            (_, sign @ (b'+' | b'-')) => self.add_command(*sign == b'+', &word[1..]),
            _ => return None,
        }
        Some(Ok(()))
    }

    fn add_keys(&mut self, rule: &Bytes) -> Result<(), Problem> {
        let tilde = rule.iter().position(|byte| *byte == b'~').ok_or(Problem::Syntax)?;
        let (mut reads, mut writes) = (tilde == 0, tilde == 0);
        for letter in rule[..tilde].iter().skip(1) {
            match letter.to_ascii_uppercase() {
                b'R' if !reads => reads = true,
                b'W' if !writes => writes = true,
                _ => return Err(Problem::Syntax),
            }
        }
        let pattern = Bytes::copy_from_slice(&rule[tilde + 1..]);
        if !(reads || writes) || has_space(&pattern) {
            return Err(Problem::Syntax);
        }
        if self.has_all_keys() {
            return Err(Problem::AfterAllKeys);
        }
        match self.keys.iter_mut().find(|known| known.pattern == pattern) {
            Some(known) => {
                (known.reads, known.writes) = (known.reads || reads, known.writes || writes)
            }
            None => self.keys.push(KeyPattern { pattern, reads, writes }),
        }
        Ok(())
    }

    fn add_channels(&mut self, pattern: Bytes) -> Result<(), Problem> {
        if has_space(&pattern) {
            return Err(Problem::Syntax);
        }
        if self.has_all_channels() {
            return Err(Problem::AfterAllChannels);
        }
        if !self.channels.contains(&pattern) {
            self.channels.push(pattern);
        }
        Ok(())
    }

    /// Adds a rule that replaces earlier rules for the command and its subcommands.
    fn add_command(&mut self, allows: bool, name: &str) {
        let is_meant = |known: &str| {
            known.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
        };
        self.commands.retain(|(_, known)| !is_meant(known));
        self.commands.push((allows, name.to_owned()));
    }

    pub(super) fn allows(&self, command: CommandTraits<'_>, args: &[Bytes]) -> bool {
        let is_meant = |rule: &str| match rule.strip_prefix('@') {
            Some(category) => command.is_in(category),
            None => match rule.strip_prefix(command.name) {
                Some("") => true,
                // For a command without subcommands, `name|word` matches on the first argument.
                Some(rest) => rest.strip_prefix('|').is_some_and(|first| {
                    args.get(1).is_some_and(|arg| arg.eq_ignore_ascii_case(first.as_bytes()))
                }),
                None => command.name.strip_prefix(rule).is_some_and(|rest| rest.starts_with('|')),
            },
        };
        let named = self.commands.iter().rev().find(|(_, rule)| is_meant(rule));
        named.map_or(self.allows_others, |(allows, _)| *allows)
    }

    pub(super) fn reads_all(&self) -> bool {
        self.keys.iter().any(KeyPattern::reads_all)
    }

    pub(super) fn names(&self, key: &[u8]) -> bool {
        self.keys.iter().any(|known| glob::fits(&known.pattern, key, false))
    }

    pub(super) fn names_all(&self) -> bool {
        self.keys.iter().any(|known| known.pattern == ALL)
    }

    /// A pattern that ends with a star, and matches a prefix, matches all that begins with it.
    pub(super) fn allows_prefix(&self, prefix: &[u8], writes: bool) -> bool {
        let is_open = |pattern: &[u8]| {
            let rest = pattern.strip_suffix(b"*").filter(|rest| !rest.ends_with(b"\\"));
            rest.is_some_and(|rest| {
                !rest.contains(&b'[') && (rest.is_empty() || glob::fits(pattern, prefix, false))
            })
        };
        self.keys.iter().any(|it| it.reads && (it.writes || !writes) && is_open(&it.pattern))
    }

    /// Checks whether a request is allowed.
    pub(super) fn check(
        &self,
        command: CommandTraits<'_>,
        args: &[Bytes],
        keys: &[KeyUse<'_>],
    ) -> Result<(), Denied> {
        if !command.has_flag("no_auth") && !self.allows(command, args) {
            return Err(Denied::Command);
        }
        let fits = |wanted: &KeyUse<'_>| {
            self.keys.iter().any(|known| {
                (known.reads || !wanted.reads)
                    && (known.writes || !wanted.writes)
                    && glob::fits(&known.pattern, wanted.key, false)
            })
        };
        match keys.iter().find(|wanted| !fits(wanted)) {
            Some(wanted) if !self.has_all_keys() => Err(Denied::Key(wanted.key.clone())),
            _ if reads_others(command.name, args) && !self.reads_all() => {
                Err(Denied::Key(Bytes::from_static(b"*")))
            }
            _ => Ok(()),
        }
    }

    /// Whether a channel or a channel pattern is allowed.
    pub(super) fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let fits = |known: &Bytes| match is_pattern {
            true => known == ALL || known == name,
            false => glob::fits(known, name, false),
        };
        self.channels.iter().any(fits)
    }

    /// Formats the command rules.
    pub(super) fn commands_text(&self) -> String {
        let mut text = String::from(if self.allows_others { "+@all" } else { "-@all" });
        for (allows, name) in &self.commands {
            text += if *allows { " +" } else { " -" };
            text += name;
        }
        text
    }

    /// Formats the key rules.
    pub(super) fn keys_text(&self) -> Vec<u8> {
        let mut text = vec![];
        for (place, pattern) in self.keys.iter().enumerate() {
            if place > 0 {
                text.push(b' ');
            }
            pattern.write(&mut text);
        }
        text
    }

    /// Formats the channel rules.
    pub(super) fn channels_text(&self) -> Vec<u8> {
        let patterns: Vec<Vec<u8>> =
            self.channels.iter().map(|pattern| [b"&", &**pattern].concat()).collect();
        patterns.join(&b' ')
    }

    /// Returns the rules that recreate the selector.
    pub(super) fn text(&self) -> Vec<u8> {
        let mut text = self.keys_text();
        if !text.is_empty() {
            text.push(b' ');
        }
        if !self.has_all_channels() {
            text.extend_from_slice(b"resetchannels ");
        }
        if !self.channels.is_empty() {
            text.extend(self.channels_text());
            text.push(b' ');
        }
        text.extend_from_slice(self.commands_text().as_bytes());
        text
    }
}

pub(super) fn has_space(text: &[u8]) -> bool {
    text.iter().any(|byte| byte.is_ascii_whitespace() || *byte == 0)
}
