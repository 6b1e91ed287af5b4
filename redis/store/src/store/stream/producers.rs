//! The messages that producers have added lately. A producer that repeats one gets the id of its first entry.
//!
//! ```text
//! note     Settings | seconds u64 | messages u64          added u64 | duplicates u64
//!          ByMessage | producer | message                 id
//!          ByProducer | producer | id | message           id
//!          ByAge | id | producer | message                id
//! ```

use super::{
    Id, Stream,
    notes::{Name, Note, Topic, take_text},
};

/// How long a stream remembers messages, and what it has counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Idempotence {
    pub(crate) seconds: u64,
    /// The number of messages that are remembered for each producer.
    pub(crate) messages_max: u64,
    pub(crate) added: u64,
    pub(crate) duplicates: u64,
}

impl Idempotence {
    /// Redis' defaults and limits.
    pub(crate) const DEFAULT: Idempotence =
        Idempotence { seconds: 100, messages_max: 100, added: 0, duplicates: 0 };
    pub(crate) const SECONDS_MAX: u64 = 86_400;
    pub(crate) const MESSAGES_MAX: u64 = 10_000;

    /// The first id that is still remembered at `now`.
    fn horizon(self, now: u64) -> Id {
        Id::new(now.saturating_add(1).saturating_sub(self.seconds.saturating_mul(1000)), 0)
    }
}

/// A remembered message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) producer: Vec<u8>,
    pub(crate) name: Vec<u8>,
    pub(crate) id: Id,
}

/// Each new message removes up to this many expired ones, so no command pays for all of them.
const EXPIRED_PER_MESSAGE: usize = 4;

fn by_message(producer: &[u8], name: &[u8]) -> Name {
    Name::of(Topic::ByMessage).and_text(producer).and_text(name)
}

fn by_producer(producer: &[u8]) -> Name {
    Name::of(Topic::ByProducer).and_text(producer)
}

impl Message {
    fn names(&self) -> [Name; 3] {
        let (Message { producer, name, .. }, id) = (self, self.id.0.to_be_bytes());
        [
            by_message(producer, name),
            by_producer(producer).and(&id).and(name),
            Name::of(Topic::ByAge).and(&id).and_text(producer).and(name),
        ]
    }

    fn of_producer_note((name, id): Note) -> Option<Message> {
        let mut rest = &name[..];
        let producer = take_text(&mut rest)?.to_vec();
        Some(Message { producer, name: rest.get(16..)?.to_vec(), id })
    }

    fn of_age_note((name, id): Note) -> Option<Message> {
        let mut rest = name.get(16..)?;
        Some(Message { producer: take_text(&mut rest)?.to_vec(), name: rest.to_vec(), id })
    }
}

impl Stream {
    pub(crate) fn idempotence(&self) -> Idempotence {
        let read = |(name, counts): Note| {
            let settings = Id(u128::from_be_bytes(name.try_into().ok()?));
            let (seconds, messages_max) = (settings.ms(), settings.number());
            let (added, duplicates) = (counts.ms(), counts.number());
            Some(Idempotence { seconds, messages_max, added, duplicates })
        };
        self.only_note(&Name::of(Topic::Settings)).and_then(read).unwrap_or(Idempotence::DEFAULT)
    }

    pub(crate) fn set_idempotence(&mut self, new: Idempotence) {
        let start = Name::of(Topic::Settings);
        if new == Idempotence::DEFAULT {
            return self.clear_notes(&start);
        }
        let name = start.clone().and(&Id::new(new.seconds, new.messages_max).0.to_be_bytes());
        self.set_only_note(&start, &name, Id::new(new.added, new.duplicates));
    }

    /// The id under which a message was added, if it is still remembered.
    pub(crate) fn id_of_message(&self, producer: &[u8], name: &[u8], now: u64) -> Option<Id> {
        let (_, id) = self.only_note(&by_message(producer, name))?;
        (id >= self.idempotence().horizon(now)).then_some(id)
    }

    /// Remembers a message, and forgets those that have become too old or too many.
    pub(crate) fn remember(&mut self, message: &Message, now: u64) {
        let Message { producer, name, id } = message;
        let former = self.only_note(&by_message(producer, name)).map(|(_, id)| id);
        let is_stored = former == Some(*id);
        if let Some(id) = former.filter(|_| !is_stored) {
            self.forget(&Message { id, ..message.clone() });
        }
        let settings = self.idempotence();
        let (horizon, is_other) = (settings.horizon(now), |other: &Message| other != message);
        let old = self.notes(&Name::of(Topic::ByAge)).take_while(|(_, id)| *id < horizon);
        let old = old.filter_map(Message::of_age_note).filter(is_other).take(EXPIRED_PER_MESSAGE);
        Vec::from_iter(old).iter().for_each(|message| self.forget(message));
        let own = self.note_places(&by_producer(producer));
        if own.len() as u64 >= settings.messages_max + u64::from(is_stored) {
            let oldest = self.notes_at(own).filter_map(Message::of_producer_note).find(is_other);
            oldest.iter().for_each(|message| self.forget(message));
        }
        if !is_stored {
            message.names().iter().for_each(|name| self.add_note(name, *id));
        }
        self.set_idempotence(Idempotence { added: settings.added.saturating_add(1), ..settings });
    }

    fn forget(&mut self, message: &Message) {
        message.names().iter().for_each(|name| self.remove_note(name, message.id));
    }

    pub(crate) fn forget_messages(&mut self) {
        for topic in [Topic::ByMessage, Topic::ByProducer, Topic::ByAge] {
            self.clear_notes(&Name::of(topic));
        }
    }

    /// All stored messages by producer, each producer's oldest first. Some may have expired.
    pub(crate) fn messages(&self) -> impl Iterator<Item = Message> {
        self.notes(&Name::of(Topic::ByProducer)).filter_map(Message::of_producer_note)
    }

    /// The numbers of producers and of messages that are remembered at `now`.
    pub(crate) fn count_messages(&self, now: u64) -> (usize, usize) {
        let horizon = self.idempotence().horizon(now).0.to_be_bytes();
        let (mut left, mut counts) = (self.note_places(&Name::of(Topic::ByProducer)), (0, 0));
        while let Some(first) = self.notes_at(left.clone()).find_map(Message::of_producer_note) {
            let own = by_producer(&first.producer);
            let end = self.note_places(&own).end;
            let kept = end - self.note_places(&own.and(&horizon)).start;
            (left.start, counts) = (end, (counts.0 + usize::from(kept > 0), counts.1 + kept));
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::{super::Head, *};

    fn stream_with(messages: &[(&str, &str, u64)]) -> Stream {
        let mut stream = Stream::new();
        stream.set_head(Head::default());
        stream.set_idempotence(Idempotence { seconds: 1, messages_max: 2, ..Idempotence::DEFAULT });
        for (producer, name, ms) in messages.iter().copied() {
            let id = Id::new(ms, 0);
            stream.remember(&Message { producer: producer.into(), name: name.into(), id }, ms);
        }
        stream
    }

    #[test]
    fn stream_remembers_the_newest_messages_of_each_producer() {
        let stream = stream_with(&[("p", "a", 1), ("p\0", "a", 2), ("p", "ab", 3), ("p", "c", 4)]);
        let found = [("p", "a"), ("p\0", "a"), ("p", "ab")].map(|(producer, name)| {
            stream.id_of_message(producer.as_bytes(), name.as_bytes(), 5).map(Id::ms)
        });
        assert_eq!(found, [None, Some(2), Some(3)]);
        assert_eq!((stream.count_messages(5), stream.idempotence().added), ((2, 3), 4));
    }

    #[test]
    fn expired_messages_are_hidden_at_once_and_removed_by_later_ones() {
        let stream = stream_with(&[("p", "a", 1), ("q", "a", 2)]);
        assert_eq!(stream.id_of_message(b"p", b"a", 1001), None);
        assert_eq!(stream.count_messages(1001), (1, 1));
        let stream = stream_with(&[("p", "a", 1), ("q", "a", 2), ("r", "a", 2000)]);
        assert_eq!((stream.messages().count(), stream.items().len()), (1, 5));
    }
}
