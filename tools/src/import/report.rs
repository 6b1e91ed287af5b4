//! The output of an import, and the list of data that it cannot take.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate_rdb::Unsupported;
use serde_json::{Value as Json, json};

use super::error::{Done, Fatal};
use crate::{
    clock,
    output::{self, say, thousands},
    progress::Progress,
};

const STATUS_EVERY: Duration = Duration::from_secs(5);
/// The maximum number of kinds of unsupported data that are listed.
const KINDS_MAX: usize = 64;

pub(super) struct Report {
    json: bool,
    may_skip: bool,
    start: Instant,
    last_line: Instant,
    /// The count and the first key of each kind.
    omissions: BTreeMap<Unsupported, (u64, Option<Bytes>)>,
    kinds_listed: usize,
    /// How often the import has caught up.
    rounds: u64,
}

impl Report {
    pub(super) fn new(json: bool, may_skip: bool) -> Report {
        let start = clock::now();
        Report {
            json,
            may_skip,
            start,
            last_line: start,
            omissions: BTreeMap::new(),
            kinds_listed: 0,
            rounds: 0,
        }
    }

    pub(super) fn progress(&self, doing: &'static str, keys: u64) -> Progress {
        Progress::new(doing, keys, self.json)
    }

    pub(super) fn event(&mut self, name: &str, text: &str, mut fields: Json) {
        self.last_line = clock::now();
        fields["event"] = name.into();
        fields["seconds"] = self.start.elapsed().as_secs_f64().into();
        // A closed output must not interrupt a switch.
        let _ = say(&if self.json { fields.to_string() } else { text.into() });
    }

    /// Prints an event only if the output has been quiet for a while.
    pub(super) fn status(&mut self, name: &str, text: &str, fields: Json) {
        if self.last_line.elapsed() >= STATUS_EVERY {
            self.event(name, text, fields);
        }
    }

    /// Notes how long a round of following has taken.
    pub(super) fn lag(&mut self, lag: Duration) {
        let lag_ms = lag.as_millis() as u64;
        self.rounds += 1;
        let text = format!("Following; catching up takes {lag_ms} ms");
        self.status("following", &text, json!({ "lag_ms": lag_ms }));
    }

    pub(super) fn rounds(&self) -> u64 {
        self.rounds
    }

    pub(super) fn omit(&mut self, why: Unsupported, key: Option<Bytes>) {
        if self.omissions.len() < KINDS_MAX || self.omissions.contains_key(&why) {
            self.omissions.entry(why).or_insert((0, key)).0 += 1;
        }
    }

    /// Lists the omissions if there is a new kind. Fails without `--skip`.
    pub(super) fn check_omissions(&mut self) -> Done {
        if self.kinds_listed == self.omissions.len() {
            return Ok(());
        }
        self.kinds_listed = self.omissions.len();
        let line = |(why, (count, key)): (_, &(u64, Option<Bytes>))| {
            let example = key.as_ref().map(|key| format!(", first at key {}", show(key)));
            format!("{why}: {}{}", thousands(*count), example.unwrap_or_default())
        };
        let lines: Vec<String> = self.omissions.iter().map(line).collect();
        if !self.may_skip {
            return Err(Fatal::Unsupported(lines));
        }
        let list = lines.join("\n  ");
        self.event("skipped", &format!("Skipped:\n  {list}"), json!({ "skipped": lines }));
        Ok(())
    }
}

/// The start of a key, quoted for a terminal.
pub(super) fn show(key: &[u8]) -> Json {
    output::bytes(&key[..key.len().min(200)])
}
