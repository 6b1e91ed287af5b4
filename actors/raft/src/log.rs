//! The Raft log: a base position and the entries after it.

use std::collections::{BTreeMap, VecDeque};

use quorate_protocol::{
    Configuration, Generation,
    log::{Index, Position},
    planted_bugs::{Bug, is_planted},
};

use crate::messages::{Entry, LogIndex, Payload, Term};

/// Maximum encoded size of an entry, excluding its command.
const ENTRY_BYTES: u64 = 56;
/// Maximum encoded size of a node id in a configuration.
const NODE_BYTES: u64 = 5;
/// Maximum encoded size of a machine's `Generation` in a configuration, excluding its address.
const GENERATION_BYTES: u64 = 20;

/// An entry, and the index of the last command up to it.
#[derive(Clone, Debug)]
struct IndexedEntry {
    entry: Entry,
    index: Index,
}

/// The log of one peer, from its base on.
#[derive(Clone, Debug)]
pub struct Log {
    base: Position,
    entries: VecDeque<IndexedEntry>,
    /// The configurations among the entries.
    configurations: BTreeMap<LogIndex, Configuration>,
    bytes: u64,
}

fn bytes(entry: &Entry) -> u64 {
    ENTRY_BYTES
        + match &entry.payload {
            Payload::NoOp => 0,
            Payload::Command(proposal) => proposal.command.len() as u64,
            Payload::Configuration(configuration) => {
                let nodes = configuration.voters.len()
                    + configuration.outgoing.len()
                    + configuration.learners.len();
                let address = |generation: &Generation| {
                    generation.address.as_ref().map_or(0, |at| 12 + at.peer.len() + at.client.len())
                };
                let generations = configuration
                    .lives
                    .values()
                    .map(|generation| GENERATION_BYTES + address(generation) as u64);
                nodes as u64 * NODE_BYTES + generations.sum::<u64>()
            }
        }
}

impl Log {
    /// Creates an empty log that starts after `base`.
    pub fn new(base: Position) -> Self {
        let (entries, configurations) = (VecDeque::new(), BTreeMap::new());
        Log { base, entries, configurations, bytes: 0 }
    }

    /// The start of the log. A snapshot covers everything through this position.
    pub fn base(&self) -> &Position {
        &self.base
    }

    /// The log index of the base. The first retained entry follows it.
    pub fn base_place(&self) -> LogIndex {
        LogIndex(self.base.log_index)
    }

    /// The log index of its last entry.
    pub fn last(&self) -> LogIndex {
        LogIndex(self.base.log_index + self.entries.len() as u64)
    }

    /// The term of its last entry.
    pub fn last_term(&self) -> Term {
        self.entries.back().map_or(Term(self.base.term), |indexed| indexed.entry.term)
    }

    /// Encoded size of the retained entries, slightly overestimated.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    fn indexed(&self, log_index: LogIndex) -> Option<&IndexedEntry> {
        let at = log_index.0.checked_sub(self.base.log_index + 1)?;
        self.entries.get(usize::try_from(at).ok()?)
    }

    /// The entry at a log index.
    pub fn get(&self, log_index: LogIndex) -> Option<&Entry> {
        self.indexed(log_index).map(|indexed| &indexed.entry)
    }

    /// The term at a log index, including the base. Returns `None` outside the log.
    pub fn term_at(&self, log_index: LogIndex) -> Option<Term> {
        if log_index == self.base_place() {
            return Some(Term(self.base.term));
        }
        self.get(log_index).map(|entry| entry.term)
    }

    /// The index of the last command at or before `log_index`, which must not be below the base.
    pub fn index_at(&self, log_index: LogIndex) -> Index {
        let at = log_index.min(self.last());
        self.indexed(at).map_or(self.base.index, |indexed| indexed.index)
    }

    /// Returns the log index of the command with this `index`. If that command is compacted,
    /// returns the first log index after the base. If it is not appended yet, returns the log index
    /// after the last entry.
    pub fn place_of(&self, index: Index) -> LogIndex {
        let before = self.entries.partition_point(|indexed| indexed.index < index);
        LogIndex(self.base.log_index + before as u64).next()
    }

    /// The first retained log index with the same term as `log_index`.
    pub fn first_of_term(&self, log_index: LogIndex) -> LogIndex {
        let Some(term) = self.term_at(log_index) else { return log_index };
        let before = self.entries.partition_point(|indexed| indexed.entry.term < term);
        LogIndex(self.base.log_index + before as u64).next().min(log_index)
    }

    /// The last log index with this term, the base included; `None` if there is none.
    pub fn last_of_term(&self, term: Term) -> Option<LogIndex> {
        let through = self.entries.partition_point(|indexed| indexed.entry.term <= term);
        let log_index = LogIndex(self.base.log_index + through as u64);
        (self.term_at(log_index) == Some(term)).then_some(log_index)
    }

    /// The latest configuration and its log index. It takes effect when it is appended, even if
    /// uncommitted (section 6).
    pub fn configuration(&self) -> (&Configuration, LogIndex) {
        self.configuration_at(self.last())
    }

    /// The configuration in effect after the entry at `log_index`, and its own log index.
    pub fn configuration_at(&self, log_index: LogIndex) -> (&Configuration, LogIndex) {
        match self.configurations.range(..=log_index).next_back() {
            Some((log_index, configuration)) => (configuration, *log_index),
            None => (&self.base.configuration, self.base_place()),
        }
    }

    /// The position of the prefix that ends at `log_index`, clamped to the retained log.
    pub fn position(&self, log_index: LogIndex) -> Position {
        let log_index = log_index.min(self.last()).max(self.base_place());
        let term = match is_planted(Bug::PositionOfALaterTerm) {
            true => self.last_term(),
            false => self.term_at(log_index).unwrap_or_default(),
        };
        Position {
            index: self.index_at(log_index),
            log_index: log_index.0,
            term: term.0,
            configuration: self.configuration_at(log_index).0.clone(),
        }
    }

    /// The last log index of a message that starts at `from` and respects both limits. The message
    /// includes at least one entry, if any exists.
    pub fn batch_end(&self, from: LogIndex, entries_max: usize, bytes_max: u64) -> LogIndex {
        let (mut end, mut size) = (from.before(), 0);
        for _ in 0..entries_max {
            let Some(entry) = self.get(end.next()) else { break };
            size += bytes(entry);
            if size > bytes_max && end >= from {
                break;
            }
            end = end.next();
        }
        end
    }

    /// Bytes of the entries after `after`, through `through`.
    pub fn bytes_of(&self, after: LogIndex, through: LogIndex) -> u64 {
        (after.0 + 1..=through.0)
            .filter_map(|log_index| self.get(LogIndex(log_index)))
            .map(bytes)
            .sum()
    }

    /// The entries after `after`, through `through`.
    pub fn slice(&self, after: LogIndex, through: LogIndex) -> Vec<Entry> {
        (after.0 + 1..=through.0)
            .filter_map(|log_index| self.get(LogIndex(log_index)).cloned())
            .collect()
    }

    /// Appends an entry.
    pub fn append(&mut self, entry: Entry) {
        let command = matches!(entry.payload, Payload::Command(_));
        let index = Index(self.index_at(self.last()).0 + u64::from(command));
        self.bytes += bytes(&entry);
        let log_index = self.last().next();
        if let Payload::Configuration(configuration) = &entry.payload {
            self.configurations.insert(log_index, configuration.clone());
        }
        self.entries.push_back(IndexedEntry { entry, index });
    }

    /// Drops the entries from a log index on.
    pub fn truncate(&mut self, from: LogIndex) {
        while self.last() >= from
            && let Some(indexed) = self.entries.pop_back()
        {
            self.bytes -= bytes(&indexed.entry);
        }
        self.configurations.split_off(&from);
    }

    /// Drops the entries through a log index, which becomes the base.
    pub fn compact(&mut self, through: LogIndex) {
        let base = self.position(through);
        while self.base.log_index < base.log_index
            && let Some(indexed) = self.entries.pop_front()
        {
            self.bytes -= bytes(&indexed.entry);
            self.base.log_index += 1;
        }
        self.base = base;
        self.configurations = self.configurations.split_off(&self.base_place().next());
    }

    pub(crate) fn invariants(&self) {
        let retained = self.base_place().next()..=self.last();
        let ends = [self.configurations.first_key_value(), self.configurations.last_key_value()];
        for (log_index, _) in ends.into_iter().flatten() {
            assert!(
                retained.contains(log_index),
                "RAFT-13: the configuration at {log_index} has no entry"
            );
        }
        if let Some(IndexedEntry { entry, index }) = self.entries.front() {
            let commands = u64::from(matches!(entry.payload, Payload::Command(_)));
            assert!(
                index.0 == self.base.index.0 + commands,
                "RAFT-7: the first entry has index {index}, and the base has {}",
                self.base.index
            );
        }
    }
}
