//! Names some keys: one key, or all with a prefix.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The maximum length of a pattern.
pub const PATTERN_BYTES_MAX: usize = 128;

/// One key, or all keys with a prefix. A key with a hash tag counts as its tag.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Pattern {
    text: Bytes,
    is_prefix: bool,
}

impl Pattern {
    /// Matches one key.
    pub fn key(name: &[u8]) -> Pattern {
        Pattern { text: Bytes::copy_from_slice(name), is_prefix: false }
    }

    /// Matches all keys that begin with `text`.
    pub fn prefix(text: &[u8]) -> Pattern {
        Pattern { is_prefix: true, ..Pattern::key(text) }
    }

    /// Parses a key, or a prefix followed by `*`. Returns `None` if the text is empty or too long, has another `*`, or
    /// has a `{`.
    pub fn parse(text: &[u8]) -> Option<Pattern> {
        let pattern = text.strip_suffix(b"*").map_or_else(|| Pattern::key(text), Pattern::prefix);
        let is_plain = !pattern.text.iter().any(|byte| b"*{".contains(byte));
        (is_plain && (1..=PATTERN_BYTES_MAX).contains(&text.len())).then_some(pattern)
    }

    pub(super) fn text(&self) -> &[u8] {
        &self.text
    }

    pub(super) fn is_prefix(&self) -> bool {
        self.is_prefix
    }

    /// Whether it matches a key.
    pub fn matches(&self, name: &[u8]) -> bool {
        if self.is_prefix { name.starts_with(&self.text) } else { name == self.text }
    }

    /// Whether it matches every key that `other` matches.
    pub fn covers(&self, other: &Pattern) -> bool {
        self.matches(&other.text) && (self.is_prefix || !other.is_prefix)
    }

    /// Whether some key matches both.
    pub fn overlaps(&self, other: &Pattern) -> bool {
        self.covers(other) || other.covers(self)
    }
}

/// Control characters and invalid UTF-8 are escaped.
impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match std::str::from_utf8(&self.text) {
            Ok(text) if !text.contains(char::is_control) => f.write_str(text)?,
            _ => write!(f, "{}", self.text.escape_ascii())?,
        }
        f.write_str(if self.is_prefix { "*" } else { "" })
    }
}
