//! The engine actors' interface to the node's journal.

use bytes::Bytes;
use quorate_persistence::{JournalEvent, JournalMessage};
use quorate_protocol::{FeatureLevel, GroupId, Name};
use quorate_runtime::{Durability, JournalLink, Mailbox, Sender};

/// A group's part of the node's journal.
pub(crate) struct GroupJournal {
    group: GroupId,
    journal: Mailbox<JournalMessage>,
    events: Sender<JournalEvent>,
}

impl GroupJournal {
    /// Creates the journal handle of `group`. It sends durability events to `to`.
    pub(crate) fn new(
        group: GroupId,
        journal: Mailbox<JournalMessage>,
        to: Sender<Durability>,
    ) -> Self {
        let events = Sender::from_fn(move |from, event| {
            let event = match event {
                JournalEvent::Recovered(records) => Durability::Recovered(records),
                JournalEvent::Durable(number) => Durability::Durable(number),
                JournalEvent::Lost => Durability::Lost,
            };
            to.send(from, event);
        });
        GroupJournal { group, journal, events }
    }
}

impl JournalLink for GroupJournal {
    fn open(&mut self, me: Name) {
        let (group, reply) = (self.group, self.events.clone());
        self.journal.send(me, JournalMessage::Open { group, reply });
    }

    fn append(&mut self, me: Name, number: u64, records: Vec<(Bytes, u64)>, hard_state: Bytes) {
        let group = self.group;
        self.journal.send(me, JournalMessage::Append { group, number, records, hard_state });
    }

    fn trim(&mut self, me: Name, below: u64) {
        self.journal.send(me, JournalMessage::Trim { group: self.group, below });
    }
}

/// Forwards a group's feature level reports to `to`. The journal changes its format only when the level
/// has risen, so an older release can open the directory until then.
pub(crate) fn follow_level(
    journal: Mailbox<JournalMessage>,
    to: Sender<FeatureLevel>,
) -> Sender<FeatureLevel> {
    Sender::from_fn(move |from, level: FeatureLevel| {
        if level.is_served() {
            journal.send(from, JournalMessage::Share);
        }
        if level.rules().aligns_journals() {
            journal.send(from, JournalMessage::Align);
        }
        to.send(from, level);
    })
}
