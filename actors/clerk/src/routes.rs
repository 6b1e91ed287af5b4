//! Routes: the group of each shard, and the nodes of each group.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use quorate_kvserver::{HashSlot, gatherer};
use quorate_protocol::{GroupId, NodeId, families::Families};
use quorate_shardmaster::{Configuration, ShardId};

/// How long a clerk avoids its local server after a timeout there. Repeated timeouts double this
/// time, up to the maximum.
const AWAY: Duration = Duration::from_secs(1);
const AWAY_MAX: Duration = Duration::from_secs(30);

/// How long an unused redirection stays valid. It must expire before the hinted group can be
/// dissolved, which takes three seconds; a request to a dissolved group would time out.
const HINT: Duration = Duration::from_secs(1);

/// The hash tag whose group is the sequencer, as long as it answers.
pub(crate) const SEQUENCER_TAG: [u8; 1] = *b"0";

/// A class of requests with its own choice of server.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    Operations,
    Waits,
    /// Operations with an anchor.
    Sequencer,
}

/// A group's nodes, and the one that currently gets the requests.
struct Turn {
    nodes: Vec<NodeId>,
    now: usize,
    /// The clerk's own node, which needs no network hop.
    local: Option<usize>,
    /// When the clerk last switched away from or back to the local server, and its current backoff.
    since: Option<Duration>,
    away: Duration,
}

impl Turn {
    fn of(nodes: &[NodeId], me: NodeId) -> Turn {
        let local = nodes.iter().position(|node| *node == me);
        // The clerks without a replica spread over all.
        let now = local.unwrap_or(me.0.saturating_sub(1) as usize % nodes.len().max(1));
        Turn { nodes: nodes.to_vec(), now, local, since: None, away: AWAY }
    }

    fn node(&mut self, now: Duration) -> Option<NodeId> {
        let is_over = |since: Duration| now - since >= self.away;
        if let Some(local) = self.local.filter(|local| *local != self.now)
            && self.since.is_none_or(is_over)
        {
            (self.now, self.since) = (local, Some(now));
        }
        self.nodes.get(self.now).copied()
    }

    fn turn(&mut self, now: Duration) {
        if self.local == Some(self.now) {
            // A timeout soon after switching back means that the backoff was too short.
            let early = self.since.is_some_and(|since| now - since < self.away);
            self.away = if early { (self.away * 2).min(AWAY_MAX) } else { AWAY };
            self.since = Some(now);
        }
        self.now = (self.now + 1) % self.nodes.len().max(1);
    }
}

/// A clerk's view of groups and shards.
pub(crate) struct Routes {
    me: NodeId,
    configuration: Option<Arc<Configuration>>,
    /// They may be stale or missing. Groups then redirect the operations on their keys.
    pub(crate) families: Arc<Families>,
    /// The only group of an unsharded store.
    whole: Option<GroupId>,
    /// The nodes of every known group, for each lane.
    groups: BTreeMap<GroupId, [Turn; 3]>,
    /// Nodes whose link is down.
    down: BTreeSet<NodeId>,
    /// Groups that have left an operation unanswered, and have not been heard of since.
    silent: BTreeSet<GroupId>,
    /// The search for a group that has left goes on below this configuration.
    searched_below: u64,
    /// Redirections that override the configuration, each with the time at which it expires.
    hints: BTreeMap<ShardId, (GroupId, Duration)>,
}

impl Routes {
    /// `whole` is the only group of an unsharded store.
    pub(crate) fn new(me: NodeId, whole: Option<GroupId>) -> Self {
        let (families, groups, down, silent, hints) = Default::default();
        Routes {
            me,
            configuration: None,
            families,
            whole,
            groups,
            down,
            silent,
            searched_below: u64::MAX,
            hints,
        }
    }

    /// Records the nodes of a group.
    pub(crate) fn learn_group(&mut self, group: GroupId, nodes: &[NodeId]) {
        if self.groups.get(&group).is_none_or(|[turn, ..]| turn.nodes != nodes) {
            let gatherer = gatherer(nodes).map_or(self.me, |at| nodes[at]);
            self.groups.insert(group, [self.me, self.me, gatherer].map(|it| Turn::of(nodes, it)));
        }
    }

    /// Records the state of a link. The clerk skips nodes whose link is down.
    pub(crate) fn set_link(&mut self, node: NodeId, is_up: bool) {
        if is_up {
            self.down.remove(&node);
        } else {
            self.down.insert(node);
        }
    }

    /// The clerk's own node.
    pub(crate) fn me(&self) -> NodeId {
        self.me
    }

    /// The number of the configuration that is known; 0 for none.
    pub(crate) fn number(&self) -> u64 {
        self.configuration.as_ref().map_or(0, |configuration| configuration.number)
    }

    pub(crate) fn is_unsharded(&self) -> bool {
        self.whole.is_some()
    }

    /// Whether there are shards, and how many; `None` while that is not known.
    pub(crate) fn shards(&self) -> Option<u16> {
        match (&self.whole, &self.configuration) {
            (Some(_), _) => Some(1),
            (None, Some(configuration)) => {
                Some(configuration.shards()).filter(|shards| *shards > 0)
            }
            (None, None) => None,
        }
    }

    /// Adopts a configuration; false if it is not newer.
    pub(crate) fn learn(&mut self, configuration: Arc<Configuration>) -> bool {
        if self.configuration.as_ref().is_some_and(|known| known.number >= configuration.number) {
            for (group, nodes) in &configuration.groups {
                if !self.groups.contains_key(group) {
                    self.learn_group(*group, nodes);
                }
            }
            self.searched_below = configuration.number;
            return false;
        }
        for (group, nodes) in &configuration.groups {
            self.learn_group(*group, nodes);
        }
        self.hints.clear();
        self.whole = self.whole.filter(|_| configuration.shards() == 0);
        self.configuration = Some(configuration);
        true
    }

    /// Records a redirection: a group has reported that another group may have the shard.
    pub(crate) fn hint(&mut self, shard: ShardId, ask: GroupId, now: Duration) {
        match self.groups.contains_key(&ask) {
            true => self.hints.insert(shard, (ask, now + HINT)),
            false => self.hints.remove(&shard),
        };
    }

    /// The configuration in which to look for a group that is unknown, although a server at configuration `number` names it.
    /// Such a group has left, but still has shards.
    pub(crate) fn search_for(&self, group: GroupId, number: u64) -> Option<u64> {
        let is_missing = group != GroupId(0) && !self.groups.contains_key(&group);
        let next =
            if self.searched_below > 1 { number.min(self.searched_below - 1) } else { number };
        (is_missing && next > 0).then_some(next)
    }

    /// Renews a hint if its group has just served the shard.
    pub(crate) fn confirm_hint(
        &mut self,
        shard: ShardId,
        server: Option<(GroupId, NodeId)>,
        now: Duration,
    ) {
        if let Some((group, until)) = self.hints.get_mut(&shard)
            && server.is_some_and(|(serving, _)| serving == *group)
        {
            *until = now + HINT;
        }
    }

    /// Drops the hints that are too old for a new request.
    pub(crate) fn expire_hints(&mut self, now: Duration) {
        self.hints.retain(|_, (_, until)| now < *until);
    }

    /// Drops a hint whose group does not reply. The configured group may have the shard by now.
    pub(crate) fn drop_hint(&mut self, shard: ShardId) {
        self.hints.remove(&shard);
    }

    /// The group that the configuration names for a shard.
    pub(crate) fn owner(&self, shard: ShardId) -> Option<GroupId> {
        self.whole.or_else(|| self.configuration.as_ref()?.owner(shard))
    }

    /// The group to ask for a shard.
    pub(crate) fn group(&self, shard: ShardId) -> Option<GroupId> {
        let hinted = || self.hints.get(&shard).map(|(group, _)| *group);
        self.whole.or_else(hinted).or_else(|| self.owner(shard))
    }

    /// Notes that a group has not answered.
    pub(crate) fn suspect(&mut self, group: GroupId) {
        self.silent.insert(group);
    }

    /// Whether any group may be down.
    pub(crate) fn has_doubts(&self) -> bool {
        !self.silent.is_empty() || !self.down.is_empty()
    }

    /// Notes that the groups of these shards have answered.
    pub(crate) fn hear_of(&mut self, shards: impl Iterator<Item = ShardId>) {
        if !self.silent.is_empty() {
            let groups = BTreeSet::from_iter(shards.filter_map(|shard| self.group(shard)));
            self.silent.retain(|group| !groups.contains(group));
        }
    }

    /// The hash tag whose group is to be the sequencer of an operation on the shards `own`. All clerks choose the same one while
    /// it answers. Its substitute is a group that the operation needs anyway, so a wrong suspicion only costs speed.
    pub(crate) fn sequencer_tag(
        &self,
        own: impl Iterator<Item = ShardId>,
        shards: u16,
    ) -> Option<[u8; 1]> {
        if self.answers(self.group_of_tag(SEQUENCER_TAG, shards)) {
            return Some(SEQUENCER_TAG);
        }
        let mut own = BTreeSet::from_iter(own.map(|shard| self.group(shard)));
        // A group with a majority can refuse the operation. Any other would leave its outcome unknown.
        if own.iter().any(|group| self.has_majority(*group)) {
            own.retain(|group| self.has_majority(*group));
        }
        self.find_tag(shards, |group| own.contains(&group))
    }

    /// The hash tag of a group that can stand in for that of a shard, if that one does not answer.
    pub(crate) fn substitute_tag(&self, shard: ShardId, shards: u16) -> Option<[u8; 1]> {
        let is_needed = !self.answers(self.group(shard));
        is_needed.then(|| self.find_tag(shards, |group| self.answers(group)))?
    }

    fn group_of_tag(&self, tag: [u8; 1], shards: u16) -> Option<GroupId> {
        self.group(ShardId::of_slot(HashSlot::among(&self.families, &tag).number(), shards))
    }

    fn find_tag(&self, shards: u16, fits: impl Fn(Option<GroupId>) -> bool) -> Option<[u8; 1]> {
        (b'0'..=b'z').map(|tag| [tag]).find(|tag| fits(self.group_of_tag(*tag, shards)))
    }

    fn has_majority(&self, group: Option<GroupId>) -> bool {
        group.and_then(|it| self.groups.get(&it)).is_some_and(|[Turn { nodes, .. }, ..]| {
            2 * nodes.iter().filter(|node| self.down.contains(node)).count() < nodes.len()
        })
    }

    /// Whether a group has a majority, and has answered since it was last suspected.
    pub(crate) fn answers(&self, group: Option<GroupId>) -> bool {
        self.has_majority(group.filter(|group| !self.silent.contains(group)))
    }

    /// The group of a shard, and the node to ask there.
    pub(crate) fn find(
        &mut self,
        lane: Lane,
        shard: ShardId,
        now: Duration,
    ) -> Option<(GroupId, NodeId)> {
        let group = self.group(shard)?;
        let turn = &mut self.groups.get_mut(&group)?[lane as usize];
        for _ in 0..self.down.len() {
            if self.down.contains(&turn.node(now)?) {
                turn.turn(now);
            }
        }
        Some((group, turn.node(now)?))
    }

    /// The node of a group that was contacted last.
    pub(crate) fn asks(&self, lane: Lane, group: GroupId) -> Option<NodeId> {
        let turn = &self.groups.get(&group)?[lane as usize];
        turn.nodes.get(turn.now).copied()
    }

    /// Whether the group is in the configuration and has a replica on the given node.
    pub(crate) fn has(&self, (group, node): (GroupId, NodeId)) -> bool {
        let nodes = self.configuration.as_ref().and_then(|known| known.groups.get(&group));
        nodes.is_some_and(|nodes| nodes.contains(&node))
    }

    /// Whether the clerk's own node has a replica of a group.
    pub(crate) fn is_local(&self, group: GroupId) -> bool {
        self.groups.get(&group).is_some_and(|[turn, ..]| turn.local.is_some())
    }

    /// How many nodes a group has.
    pub(crate) fn nodes(&self, group: GroupId) -> usize {
        self.groups.get(&group).map_or(0, |[turn, ..]| turn.nodes.len())
    }

    /// Switches to the next node of a group. Leaving the local node is only temporary.
    pub(crate) fn turn(&mut self, lane: Lane, group: GroupId, now: Duration) {
        if let Some(turns) = self.groups.get_mut(&group) {
            turns[lane as usize].turn(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The server of the clerk's own node needs no network hop.
    #[test]
    fn clerk_retries_its_local_replica_with_exponential_backoff() {
        let (local, next) = (NodeId(2), NodeId(3));
        let mut turn = Turn::of(&[NodeId(1), local, next], local);
        let mut now = Duration::ZERO;
        for away in [1, 2, 4, 8, 16, 30, 30] {
            assert_eq!(turn.node(now), Some(local));
            turn.turn(now);
            now += Duration::from_secs(away) - Duration::from_millis(1);
            assert_eq!(turn.node(now), Some(next));
            now += Duration::from_millis(1);
        }
        assert_eq!(turn.node(now), Some(local));
        // The local server has been responsive for longer than the last backoff.
        now += AWAY_MAX;
        turn.turn(now);
        assert_eq!(turn.node(now), Some(next));
        assert_eq!(turn.node(now + AWAY), Some(local));
    }

    #[test]
    fn clerk_without_a_local_replica_stays_with_the_responding_node() {
        let mut turn = Turn::of(&[NodeId(1), NodeId(2)], NodeId(9));
        let now = Duration::ZERO;
        assert_eq!(turn.node(now), Some(NodeId(1)));
        turn.turn(now);
        assert_eq!(turn.node(now + AWAY_MAX * 9), Some(NodeId(2)));
        turn.turn(now);
        assert_eq!(turn.node(now), Some(NodeId(1)));
    }
}
