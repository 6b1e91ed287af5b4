//! Subscriptions to channels and patterns.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Included, Unbounded},
};

use bytes::Bytes;
use quorate_kvserver::{Publication, commands::glob, users::User};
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

/// The prefix of keyspace event channels.
pub(crate) const KEY_EVENTS: &[u8] = b"__key";

/// A subscription's kind and name.
pub(crate) type Subject = (Kind, Bytes);

/// The subscribers on this node, by channel or pattern.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Channels(BTreeMap<Kind, BTreeMap<Bytes, BTreeSet<u64>>>);

impl Channels {
    /// Subscribes or unsubscribes a client.
    pub fn set(&mut self, client: u64, (kind, name): &Subject, listens: bool) {
        let names = self.0.entry(*kind).or_default();
        if listens {
            names.entry(name.clone()).or_default().insert(client);
        } else if let Some(clients) = names.get_mut(name) {
            clients.remove(&client);
            if clients.is_empty() {
                names.remove(name);
            }
        }
    }

    fn names(&self, kind: Kind) -> impl Iterator<Item = (&Bytes, &BTreeSet<u64>)> {
        self.0.get(&kind).into_iter().flatten()
    }

    /// The names of a kind that begin with a prefix.
    fn names_with<'a>(
        &'a self,
        kind: Kind,
        prefix: &[u8],
    ) -> impl Iterator<Item = (&'a Bytes, &'a BTreeSet<u64>)> {
        let names = self
            .0
            .get(&kind)
            .into_iter()
            .flat_map(move |names| names.range::<[u8], _>((Included(prefix), Unbounded)));
        names.take_while(move |(name, _)| name.starts_with(prefix))
    }

    /// The patterns that may match a channel, in order. Up to its first special character, each is a prefix of the channel.
    fn candidates<'a>(
        &'a self,
        channel: &[u8],
        least: usize,
    ) -> BTreeMap<&'a Bytes, &'a BTreeSet<u64>> {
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

    /// Whether any subscribed channel or pattern starts with the keyspace event prefix.
    pub fn hear_key_events(&self) -> bool {
        [Kind::Channel, Kind::Pattern]
            .iter()
            .any(|kind| self.names_with(*kind, KEY_EVENTS).next().is_some())
    }

    /// The subscribers of a message, each with its matching pattern. A client gets the message once for each
    /// subscription that matches. Keyspace events go only to clients that asked for them: a subscriber of all channels
    /// does not expect a message for each write.
    pub fn listeners(
        &self,
        message: &Publication,
        is_key_event: bool,
    ) -> Vec<(Option<&Bytes>, &BTreeSet<u64>)> {
        let kind = if message.is_of_shard { Kind::Shard } else { Kind::Channel };
        let direct = self.0.get(&kind).and_then(|names| names.get(&message.channel));
        let least = if is_key_event { KEY_EVENTS.len().min(message.channel.len()) } else { 0 };
        let patterns = (!message.is_of_shard).then(|| self.candidates(&message.channel, least));
        let patterns = patterns
            .into_iter()
            .flatten()
            .filter(|(pattern, _)| glob::fits(pattern, &message.channel, false));
        let direct = direct.into_iter().map(|clients| (None, clients));
        direct.chain(patterns.map(|(pattern, clients)| (Some(pattern), clients))).collect()
    }

    /// The channels that have subscribers, with their subscriber counts.
    pub fn active(&self, kind: Kind) -> impl Iterator<Item = (&Bytes, u64)> {
        self.names(kind).map(|(name, clients)| (name, clients.len() as u64))
    }

    /// The number of channels or patterns that have subscribers.
    pub(crate) fn len(&self, kind: Kind) -> usize {
        self.0.get(&kind).map_or(0, BTreeMap::len)
    }

    /// The number of subscribers of a channel.
    pub fn count(&self, kind: Kind, name: &Bytes) -> u64 {
        let clients = self.0.get(&kind).and_then(|names| names.get(name));
        clients.map_or(0, |clients| clients.len() as u64)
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
            let all = channels.names(Kind::Pattern).map(|(pattern, _)| pattern);
            let expected =
                Vec::from_iter(all.filter(|it| glob::fits(it, &channel, false)).map(Some));
            let message = Publication { channel, message: Bytes::new(), is_of_shard: false };
            let found = channels.listeners(&message, false).into_iter().map(|(pattern, _)| pattern);
            assert_eq!(Vec::from_iter(found), expected, "{message:?}");
        }
    }
}
