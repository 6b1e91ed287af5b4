//! Tracks the groups whose changes other nodes relay to this one without a gap. Clients may cache only the keys of those
//! groups, and of the local ones.

use std::collections::BTreeMap;

use quorate_protocol::{GroupId, NodeId};

use crate::messages::Feed;

/// How long a report stays valid. The other node repeats it every second.
const VALID_US: u64 = 3_000_000;

/// The last report of each relaying node, and its expiry time. Its count includes the messages that have arrived since.
#[derive(Default)]
pub(super) struct Feeds(BTreeMap<NodeId, (Feed, u64)>);

impl Feeds {
    pub(super) fn on_relayed(&mut self, node: NodeId) {
        self.0.entry(node).and_modify(|(feed, _)| feed.messages += 1);
    }

    /// Records a report. Returns whether a change may have been missed.
    pub(super) fn on_report(&mut self, node: NodeId, feed: Feed, now_us: u64) -> bool {
        let is_broken = self.0.get(&node).is_some_and(|(former, _)| {
            let has_gap = (former.since_us, former.messages) != (feed.since_us, feed.messages);
            former.groups.iter().any(|group| has_gap || !feed.groups.contains(group))
        });
        self.0.insert(node, (feed, now_us + VALID_US));
        is_broken
    }

    /// Forgets the reports that were not repeated. Returns whether a change may have been missed.
    pub(super) fn expire(&mut self, now_us: u64) -> bool {
        let is_lost = |(feed, end): &(Feed, u64)| *end <= now_us && !feed.groups.is_empty();
        let is_broken = self.0.values().any(is_lost);
        self.0.retain(|_, (_, end)| *end > now_us);
        is_broken
    }

    /// Whether a node has confirmed that it relays changes to this one.
    pub(super) fn has_node(&self, node: NodeId) -> bool {
        self.0.contains_key(&node)
    }

    /// Whether some node relays all changes of a group.
    pub(super) fn has(&self, group: GroupId) -> bool {
        self.0.values().any(|(feed, _)| feed.groups.contains(&group))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(2);

    fn feed(since_us: u64, messages: u64, groups: &[u32]) -> Feed {
        Feed {
            since_us,
            messages,
            groups: groups.iter().copied().map(GroupId).collect(),
            news: None,
        }
    }

    /// Returns feeds that have had one report, and one message since.
    fn fed() -> Feeds {
        let mut feeds = Feeds::default();
        assert!(!feeds.on_report(NODE, feed(7, 10, &[1, 2]), 0));
        feeds.on_relayed(NODE);
        feeds
    }

    #[test]
    fn feed_stays_whole_while_all_its_messages_arrive() {
        let mut feeds = fed();
        assert!(!feeds.on_report(NODE, feed(7, 11, &[1, 2, 3]), VALID_US - 1));
        assert!(!feeds.expire(VALID_US));
        assert!(feeds.has(GroupId(3)) && !feeds.has(GroupId(4)));
    }

    #[test]
    fn lost_message_restart_dropped_group_or_silence_breaks_a_feed() {
        for report in [feed(7, 12, &[1, 2]), feed(8, 11, &[1, 2]), feed(7, 11, &[1])] {
            assert!(fed().on_report(NODE, report, 1));
        }
        let mut feeds = fed();
        assert!(feeds.expire(VALID_US) && !feeds.has(GroupId(1)));
    }
}
