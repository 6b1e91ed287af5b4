//! Subscriptions to channels and patterns.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Included, Unbounded},
};

use bytes::Bytes;
use quorate_kvserver::{Publication, commands::glob, users::User};
use quorate_protocol::NodeId;
use serde::{Deserialize, Serialize};

/// The kind of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    /// A channel.
    Channel,
    /// All channels that match a pattern.
    Pattern,
    /// A shard channel. In Quorate its messages also reach all nodes.
    Shard,
}

impl Kind {
    pub(crate) const ALL: [Kind; 3] = [Kind::Channel, Kind::Pattern, Kind::Shard];
}

/// The prefix of keyspace event channels.
pub(crate) const KEY_EVENTS: &[u8] = b"__key";

/// The key in the name of a keyspace channel.
pub(crate) fn key_of(channel: &[u8]) -> Option<&[u8]> {
    channel.strip_prefix(b"__keyspace@")?.splitn(2, |byte| *byte == b':').nth(1)
}

/// A subscription's kind and name.
pub(crate) type Subject = (Kind, Bytes);

/// Values by channel or pattern.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Index<T>(BTreeMap<Kind, BTreeMap<Bytes, T>>);

impl<T> Index<T> {
    fn get(&self, kind: Kind, name: &Bytes) -> Option<&T> {
        self.0.get(&kind)?.get(name)
    }

    fn len(&self, kind: Kind) -> usize {
        self.0.get(&kind).map_or(0, BTreeMap::len)
    }

    fn names(&self, kind: Kind) -> impl Iterator<Item = (&Bytes, &T)> {
        self.0.get(&kind).into_iter().flatten()
    }

    /// Changes a value, and removes it unless `change` returns true.
    fn change(&mut self, (kind, name): &Subject, change: impl FnOnce(&mut T) -> bool)
    where
        T: Default,
    {
        let names = self.0.entry(*kind).or_default();
        if !change(names.entry(name.clone()).or_default()) {
            names.remove(name);
        }
    }

    /// The names of a kind that begin with a prefix.
    fn names_with<'a>(
        &'a self,
        kind: Kind,
        prefix: &[u8],
    ) -> impl Iterator<Item = (&'a Bytes, &'a T)> {
        let names = self
            .0
            .get(&kind)
            .into_iter()
            .flat_map(move |names| names.range::<[u8], _>((Included(prefix), Unbounded)));
        names.take_while(move |(name, _)| name.starts_with(prefix))
    }

    /// The patterns that may match a channel, in order. Up to its first special character, each is a prefix of the channel.
    fn candidates<'a>(&'a self, channel: &[u8], least: usize) -> BTreeMap<&'a Bytes, &'a T> {
        let (mut found, mut prefix) = (BTreeMap::new(), channel[..least].to_vec());
        while let Some((first, clients)) = self.names_with(Kind::Pattern, &prefix.clone()).next() {
            if *first == channel {
                found.insert(first, clients);
            }
            for special in b"*?[\\" {
                found.extend(self.names_with(Kind::Pattern, &[&prefix, &[*special][..]].concat()));
            }
            let Some(next) = channel.get(prefix.len()) else { break };
            prefix.push(*next);
        }
        found
    }

    /// The value of a message's channel, then those of its patterns. These begin with the channel's first `least` bytes.
    fn matching(&self, message: &Publication, least: usize) -> Vec<(Option<&Bytes>, &T)> {
        let kind = if message.is_of_shard { Kind::Shard } else { Kind::Channel };
        let has_patterns = !message.is_of_shard && self.len(Kind::Pattern) > 0;
        let patterns = has_patterns.then(|| self.candidates(&message.channel, least));
        let patterns = patterns
            .into_iter()
            .flatten()
            .filter(|(pattern, _)| glob::fits(pattern, &message.channel, false));
        let direct = self.get(kind, &message.channel).into_iter().map(|value| (None, value));
        direct.chain(patterns.map(|(pattern, value)| (Some(pattern), value))).collect()
    }
}

/// The number of subscribers at each node. `None` is this one.
type Counts = BTreeMap<Option<NodeId>, u64>;

/// The subscribers on this node, and the numbers of those on all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Channels {
    own: Index<BTreeSet<u64>>,
    all: Index<Counts>,
}

impl Channels {
    /// Subscribes or unsubscribes a client.
    pub fn set(&mut self, client: u64, subject: &Subject, listens: bool) {
        self.own.change(subject, |clients| {
            _ = if listens { clients.insert(client) } else { clients.remove(&client) };
            !clients.is_empty()
        });
        self.set_count(None, subject, self.count(subject.0, &subject.1));
    }

    /// Sets the number of a node's subscribers.
    pub(crate) fn set_count(&mut self, node: Option<NodeId>, subject: &Subject, count: u64) {
        self.all.change(subject, |counts| {
            _ = if count > 0 { counts.insert(node, count) } else { counts.remove(&node) };
            !counts.is_empty()
        });
    }

    /// Forgets the subscribers of another node.
    pub(crate) fn forget(&mut self, node: NodeId) {
        for names in self.all.0.values_mut() {
            names.retain(|_, counts| counts.remove(&Some(node)).is_none() || !counts.is_empty());
        }
    }

    /// Whether any subscribed channel or pattern starts with the keyspace event prefix.
    pub fn hear_key_events(&self) -> bool {
        [Kind::Channel, Kind::Pattern]
            .iter()
            .any(|kind| self.own.names_with(*kind, KEY_EVENTS).next().is_some())
    }

    /// Like [`Channels::hear_key_events`], and also counts patterns such as `*`.
    pub(crate) fn may_match_key_events(&self) -> bool {
        self.hear_key_events() || !self.own.candidates(KEY_EVENTS, 0).is_empty()
    }

    /// The subscribers of a message, each with its matching pattern. A client gets the message once for each
    /// subscription that matches. With `is_key_event`, only those count that have asked for such events: a subscriber of all
    /// channels does not expect a message for each write.
    pub fn listeners(
        &self,
        message: &Publication,
        is_key_event: bool,
    ) -> Vec<(Option<&Bytes>, &BTreeSet<u64>)> {
        self.own.matching(
            message,
            if is_key_event { KEY_EVENTS.len().min(message.channel.len()) } else { 0 },
        )
    }

    /// The other nodes that have a subscriber of a message.
    pub(crate) fn nodes_for(&self, message: &Publication) -> BTreeSet<NodeId> {
        let counts = self.all.matching(message, 0).into_iter();
        counts.flat_map(|(_, counts)| counts.keys().flatten().copied()).collect()
    }

    /// The channels that have subscribers, with their subscriber counts.
    pub fn active(&self, kind: Kind) -> impl Iterator<Item = (&Bytes, u64)> {
        self.own.names(kind).map(|(name, clients)| (name, clients.len() as u64))
    }

    /// The number of channels or patterns that have subscribers.
    pub(crate) fn len(&self, kind: Kind) -> usize {
        self.own.len(kind)
    }

    /// The number of subscribers of a channel.
    pub fn count(&self, kind: Kind, name: &Bytes) -> u64 {
        self.own.get(kind, name).map_or(0, |clients| clients.len() as u64)
    }

    /// The subscribers that clients count: those of all nodes, or else of this one.
    pub(crate) fn census(&self, is_of_all: bool) -> Census<'_> {
        Census { channels: self, is_of_all }
    }
}

/// See [`Channels::census`].
#[derive(Clone, Copy)]
pub(crate) struct Census<'a> {
    channels: &'a Channels,
    is_of_all: bool,
}

impl<'a> Census<'a> {
    fn sum(self, counts: &Counts) -> u64 {
        let counted = counts.iter().filter(|(node, _)| self.is_of_all || node.is_none());
        counted.map(|(_, count)| *count).fold(0, u64::saturating_add)
    }

    /// The subscriptions that match a message, each with its pattern and its number of clients.
    pub(crate) fn matching(
        self,
        message: &Publication,
    ) -> impl Iterator<Item = (Option<&'a Bytes>, u64)> + use<'a> {
        self.channels
            .all
            .matching(message, 0)
            .into_iter()
            .map(move |(pattern, counts)| (pattern, self.sum(counts)))
    }

    pub(crate) fn active(self, kind: Kind) -> impl Iterator<Item = (&'a Bytes, u64)> {
        let all = self.channels.all.names(kind).map(move |(name, counts)| (name, self.sum(counts)));
        all.filter(|(_, count)| *count > 0)
    }

    pub(crate) fn len(self, kind: Kind) -> usize {
        if self.is_of_all { self.channels.all.len(kind) } else { self.channels.len(kind) }
    }

    pub(crate) fn count(self, kind: Kind, name: &Bytes) -> u64 {
        self.channels.all.get(kind, name).map_or(0, |counts| self.sum(counts))
    }
}

/// One client's subscriptions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Subscriptions {
    names: BTreeSet<Subject>,
    /// Their number by kind.
    counts: [usize; 3],
    /// Changes that the gateway has not taken yet.
    changes: Vec<(Subject, bool)>,
}

impl Subscriptions {
    /// Whether the client has no subscriptions.
    pub(crate) fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    /// The subscription count for this kind. Channels and patterns count together, shard channels
    /// separately.
    pub(crate) fn count(&self, kind: Kind) -> i64 {
        let of_shards = self.len(Kind::Shard);
        (if kind == Kind::Shard { of_shards } else { self.names.len() - of_shards }) as i64
    }

    pub(crate) fn len(&self, kind: Kind) -> usize {
        self.counts[kind as usize]
    }

    /// Whether `user` is permitted all of these subscriptions.
    pub(crate) fn are_allowed_to(&self, user: &User) -> bool {
        self.names.iter().all(|(kind, name)| user.may_use_channel(name, *kind == Kind::Pattern))
    }

    /// The names of a kind.
    pub(crate) fn of(&self, kind: Kind) -> Vec<Bytes> {
        let names =
            self.names.range((kind, Bytes::new())..).take_while(|(other, _)| *other == kind);
        names.map(|(_, name)| name.clone()).collect()
    }

    /// Subscribes or unsubscribes.
    pub(crate) fn set(&mut self, subject: Subject, listens: bool) {
        let has_changed = match listens {
            true => self.names.insert(subject.clone()),
            false => self.names.remove(&subject),
        };
        if has_changed {
            let count = &mut self.counts[subject.0 as usize];
            *count = if listens { *count + 1 } else { *count - 1 };
            self.changes.push((subject, listens));
        }
    }

    /// Removes all subscriptions.
    pub(crate) fn clear(&mut self) {
        let names = std::mem::take(&mut self.names);
        self.counts = [0; 3];
        self.changes.extend(names.into_iter().map(|subject| (subject, false)));
    }

    /// Takes the changes since the last call.
    pub(crate) fn take_changes(&mut self) -> Vec<(Subject, bool)> {
        std::mem::take(&mut self.changes)
    }

    /// Drops the oldest changes, which a copy has given to the gateway.
    pub(crate) fn skip_changes(&mut self, count: usize) {
        self.changes.drain(..count);
    }

    /// The changes that the gateway has not taken yet.
    pub(crate) fn changes(&self) -> &[(Subject, bool)] {
        &self.changes
    }

    pub(crate) fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_of_patterns_finds_what_a_scan_finds() {
        let words = |letters: &'static [u8]| {
            let longer = |words: &Vec<Vec<u8>>| {
                Some(
                    words
                        .iter()
                        .flat_map(|word| letters.iter().map(move |it| [word, &[*it][..]].concat()))
                        .collect(),
                )
            };
            std::iter::successors(Some(vec![vec![]]), longer).take(5).flatten().map(Bytes::from)
        };
        let mut channels = Channels::default();
        words(b"ab*?[]\\").for_each(|pattern| channels.set(1, &(Kind::Pattern, pattern), true));
        for channel in words(b"ab*") {
            let all = channels.active(Kind::Pattern).map(|(pattern, _)| pattern);
            let expected =
                Vec::from_iter(all.filter(|it| glob::fits(it, &channel, false)).map(Some));
            let message = Publication { channel, message: Bytes::new(), is_of_shard: false };
            let found = channels.listeners(&message, false).into_iter().map(|(pattern, _)| pattern);
            assert_eq!(Vec::from_iter(found), expected, "{message:?}");
        }
    }
}
