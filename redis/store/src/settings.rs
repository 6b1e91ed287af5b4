//! The settings of the whole store, other than its memory limit. They travel with the users, as lines of text.

use std::{collections::BTreeSet, sync::Arc};

use crate::{
    Database, Numbering,
    catalog::Catalog,
    event_classes::EventClasses,
    users::{CA_HOLDERS, CLUSTER_COMMANDS},
};

/// Enough for thousands of nodes that come and go under one CA.
const CA_HOLDERS_BYTES_MAX: usize = 32 * 1024;

/// The name of the line that has the [`Numbering`].
const SWAPPED: &str = "swapped";

/// The name of the seconds after which an idle connection is closed.
pub(crate) const TIMEOUT: &str = "timeout";

/// A setting that is a number. Another value than its default requires feature level 7.
pub(crate) struct Number {
    pub(crate) name: &'static str,
    pub(crate) default: u64,
    pub(crate) least: u64,
    pub(crate) most: u64,
}

/// The number of databases, the steps of a script, and its memory. A step takes Redis at least half a nanosecond.
pub(crate) const NUMBERS: [Number; 3] = [
    Number {
        name: "databases",
        default: Database::COUNT as u64,
        least: Database::COUNT as u64,
        most: 256,
    },
    Number {
        name: "script-max-steps",
        default: 10_000_000_000,
        least: 1_000_000,
        most: i64::MAX as u64,
    },
    Number { name: "script-max-memory", default: 256 << 20, least: 1 << 20, most: 1 << 40 },
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Settings {
    pub(crate) hides_cluster: bool,
    /// In the order of [`NUMBERS`].
    pub(crate) numbers: [u64; NUMBERS.len()],
    pub(crate) numbering: Numbering,
    /// `None` until a client sets them.
    pub(crate) event_classes: Option<EventClasses>,
    pub(crate) idle_s_max: u64,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) ca_holders: String,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            hides_cluster: false,
            numbers: NUMBERS.map(|it| it.default),
            numbering: Numbering::default(),
            event_classes: None,
            idle_s_max: 0,
            catalog: Arc::default(),
            ca_holders: String::new(),
        }
    }
}

impl Settings {
    /// Adds to the list of [`CA_HOLDERS`]. Another fingerprint begins a new list. Returns `None` if the text is invalid.
    pub(crate) fn add_ca_holders(&mut self, text: &[u8]) -> Option<()> {
        let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b" -".contains(byte);
        let text = str::from_utf8(text).ok().filter(|_| text.iter().all(is_plain))?;
        let mut added = text.split_whitespace().peekable();
        let mut known = self.ca_holders.split_whitespace();
        let former = known.next();
        let fingerprint = added.next_if(|word| !word.starts_with('-')).or(former)?;
        let nodes = BTreeSet::from_iter(known.filter(|_| former == Some(fingerprint)).chain(added));
        let list = Vec::from_iter([fingerprint].into_iter().chain(nodes)).join(" ");
        (list.len() <= CA_HOLDERS_BYTES_MAX).then(|| self.ca_holders = list)
    }

    /// The value of `script-max-memory`.
    pub(crate) fn script_bytes_max(&self) -> u64 {
        let [_, _, bytes] = self.numbers;
        bytes
    }

    /// A line for each setting that has been changed.
    pub(crate) fn lines(&self) -> impl Iterator<Item = String> {
        let changed = NUMBERS.iter().zip(self.numbers).filter(|(it, value)| *value != it.default);
        let numbers = changed.map(|(it, value)| format!("{} {value}", it.name));
        let events =
            self.event_classes.map(|it| format!("{} {}", EventClasses::SETTING, it.letters()));
        let timeout = (self.idle_s_max > 0).then(|| format!("{TIMEOUT} {}", self.idle_s_max));
        let cluster = self.hides_cluster.then(|| format!("{CLUSTER_COMMANDS} no"));
        let exposed =
            (!self.ca_holders.is_empty()).then(|| format!("{CA_HOLDERS} {}", self.ca_holders));
        cluster.into_iter().chain(numbers).chain(events).chain(timeout).chain(exposed)
    }

    /// The line of the numbering, if there has been a swap.
    pub(crate) fn numbering_line(&self) -> Option<String> {
        Some(self.numbering.to_text())
            .filter(|text| !text.is_empty())
            .map(|text| format!("{SWAPPED} {text}"))
    }

    /// Takes a line. Returns `None` if it is not a valid one of these.
    pub(crate) fn read(&mut self, line: &[u8]) -> Option<()> {
        match std::str::from_utf8(line).ok()?.split_once(' ')? {
            (CLUSTER_COMMANDS, "no") => self.hides_cluster = true,
            (SWAPPED, text) => self.numbering = Numbering::from_text(text)?,
            (kind @ ("index" | "alias"), rest) => {
                Arc::make_mut(&mut self.catalog).read(kind, rest)?
            }
            (CA_HOLDERS, text) => self.ca_holders = text.into(),
            (TIMEOUT, text) => self.idle_s_max = text.parse().ok()?,
            (EventClasses::SETTING, text) => {
                self.event_classes = Some(EventClasses::parse(text.as_bytes()).ok()?)
            }
            (name, text) => {
                let at = NUMBERS.iter().position(|it| it.name == name)?;
                let is_valid = |value: &u64| (NUMBERS[at].least..=NUMBERS[at].most).contains(value);
                self.numbers[at] = text.parse().ok().filter(is_valid)?;
            }
        }
        Some(())
    }
}
