//! ACL LOG: denied requests and failed logins.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::resp::Value;

/// Maximum number of entries.
const ENTRIES_MAX: usize = 128;
/// A repeat within this time increments the existing entry.
const SAME_US: u64 = 60_000_000;

/// An ACL LOG request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessLogCall {
    /// Returns up to this many of the newest entries.
    Get(usize),
    /// Clears the log.
    Reset,
}

/// A denied request or failed login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Denial {
    /// `auth`, `command` or `key`.
    pub(crate) reason: &'static str,
    /// `toplevel` or `multi`.
    pub(crate) context: &'static str,
    /// The name of the denied object, such as a command or key.
    pub(crate) object: Bytes,
    pub(crate) user: Bytes,
}

struct Entry {
    refused: Denial,
    count: u64,
    id: u64,
    /// In microseconds since 1970.
    first_us: u64,
    last_us: u64,
    /// The line of CLIENT INFO.
    client: String,
}

/// The recent entries, newest first.
#[derive(Default)]
pub(crate) struct AccessLog {
    entries: VecDeque<Entry>,
    next: u64,
}

impl AccessLog {
    pub(crate) fn add(&mut self, refused: Denial, client: String, now_us: u64) {
        let is_same = |entry: &Entry| entry.refused == refused && now_us - entry.last_us < SAME_US;
        let mut entry = match self.entries.iter().position(is_same) {
            Some(place) => self.entries.remove(place).expect("it is there"),
            None => {
                let id = self.next;
                self.next += 1;
                Entry {
                    refused,
                    count: 0,
                    id,
                    first_us: now_us,
                    last_us: now_us,
                    client: String::new(),
                }
            }
        };
        (entry.count, entry.last_us, entry.client) = (entry.count + 1, now_us, client);
        self.entries.push_front(entry);
        self.entries.truncate(ENTRIES_MAX);
    }

    pub(crate) fn answer(&mut self, call: AccessLogCall, now_us: u64) -> Value {
        let AccessLogCall::Get(most) = call else {
            self.entries.clear();
            return Value::OK;
        };
        let shown = |entry: &Entry| {
            let Denial { reason, context, object, user } = entry.refused.clone();
            let age = (now_us - entry.last_us) as f64 / 1e6;
            let pairs = [
                ("count", Value::count(entry.count)),
                ("reason", Value::bulk(reason)),
                ("context", Value::bulk(context)),
                ("object", Value::Bulk(object)),
                ("username", Value::Bulk(user)),
                ("age-seconds", Value::Double(age)),
                ("client-info", Value::bulk(entry.client.trim_end().to_owned())),
                ("entry-id", Value::count(entry.id)),
                ("timestamp-created", Value::count(entry.first_us / 1000)),
                ("timestamp-last-updated", Value::count(entry.last_us / 1000)),
            ];
            Value::Map(pairs.map(|(name, value)| (Value::bulk(name), value)).into())
        };
        Value::Array(self.entries.iter().take(most).map(shown).collect())
    }
}
