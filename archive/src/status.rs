//! What an operator tells a store about its archive, and what the store reports.

use serde::{Deserialize, Serialize};

use crate::{Key, Location, Span};

/// How a store archives itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Setting {
    /// Where the files go.
    pub location: Location,
    /// Encrypts the files.
    pub key: Option<Key>,
    /// For how long moments are kept.
    pub keep_ms: u64,
}

impl Setting {
    /// Creates a setting from its fields.
    pub fn new(location: Location, key: Option<Key>, keep_ms: u64) -> Setting {
        Setting { location, key, keep_ms }
    }

    /// Whether it begins an archive in a bucket without a key. `running` is the place of the store's archive, if it has one.
    pub fn exposes_data(&self, running: Option<&str>) -> bool {
        matches!(self.location, Location::S3(_))
            && self.key.is_none()
            && running != Some(&self.location.to_string())
    }
}

/// How well a store archives itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum State {
    /// It has no archive.
    #[default]
    Off,
    /// The first copy of its timeline is not complete yet.
    Starting,
    /// The newest moment is a few seconds old.
    Running,
    /// The newest moment is older.
    Behind,
}

/// A store's archive, as one node knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Status {
    /// The verdict.
    pub state: State,
    /// The place, without credentials.
    pub place: Option<String>,
    /// Whether the files are encrypted.
    pub encrypted: bool,
    /// For how long moments are kept.
    pub keep_ms: u64,
    /// The oldest moment that can be restored, in Unix milliseconds.
    pub oldest_ms: Option<u64>,
    /// The newest one.
    pub newest_ms: Option<u64>,
    /// All moments that can be restored. Between two spans may be a gap.
    pub spans: Vec<Span>,
    /// The node's wall clock, or the other nodes' time if that clock is wrong.
    pub now_ms: u64,
    /// What fails, on which node.
    pub problems: Vec<String>,
    /// The bytes of log that this node keeps until the archive has them.
    pub waiting_bytes: u64,
    /// The bytes that this node has written to the archive since it started.
    pub written_bytes: u64,
}

impl Status {
    /// Sets the spans, and the oldest and newest moment.
    pub fn set_spans(&mut self, spans: Vec<Span>) {
        self.oldest_ms = spans.iter().map(|span| span.oldest_ms).min();
        self.newest_ms = spans.iter().map(|span| span.newest_ms).max();
        self.spans = spans;
    }

    /// The times between the spans, each from one span's newest moment to the next one's oldest.
    pub fn gaps(&self) -> impl Iterator<Item = (u64, u64)> {
        let between = self.spans.windows(2).map(|both| (both[0].newest_ms, both[1].oldest_ms));
        between.filter(|(from, to)| from + 1 < *to)
    }
}
