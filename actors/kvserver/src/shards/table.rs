//! The state of each shard in a group, and its transitions.
//!
//! ```text
//!              Configure: comes                          Configure: goes
//!   absent ────────────────────▶ awaited        serving ────────────────▶ leaving   (served, and copied)
//!     ▲                            │ Receive ...    ▲                        │ the last Round, or GiveUp
//!     │ Delete                     └────────────────┘                        ▼
//!     └─────────────────────────────────────────────────────────────────  given up
//! ```
//! A shard without a previous owner is served immediately. A shard without a next owner is dropped
//! immediately.

use std::{collections::BTreeMap, sync::Arc};

use quorate_protocol::{
    GroupId, NodeId,
    families::Families,
    log::Index,
    planted_bugs::{Bug, is_planted},
};
use quorate_redis::Share;
use quorate_rsm::Sessions;
use quorate_shardmaster::{Configuration, SHARDS_MAX, ShardId};
use serde::{Deserialize, Serialize};

use super::{
    fragments::Fragments,
    view::{Cursor, Load, Moving, Phase, View},
};
use crate::{
    HashSlot, Key, Neighbours, Op, Peer, Store,
    backup::{Capture, Held, HeldAs},
    messages::Reply,
};

/// The other side of a move.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Way {
    /// The configuration by which the shard moves.
    pub(crate) number: u64,
    /// The other group, and its nodes.
    pub(crate) other: GroupId,
    pub(crate) nodes: Vec<NodeId>,
}

impl Way {
    fn peer(&self) -> Peer {
        Peer { group: self.other, nodes: self.nodes.clone() }
    }
}

/// An incoming shard.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Arrival {
    pub(crate) way: Way,
    /// The transfer's progress. Received pairs are in the store, but not served yet.
    pub(crate) cursor: Cursor,
    pub(crate) here: Load,
    pub(crate) total: Option<Load>,
    pub(crate) sessions: Sessions<Reply>,
    /// Set if the shard comes in rounds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lead: Option<ClockLead>,
    /// Fields are encoded by position, so there are none without `lead`.
    #[serde(default, skip_serializing_if = "Fragments::is_empty")]
    pub(crate) fragments: Fragments,
}

/// How far this group's log time is ahead of the sender's, in milliseconds.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ClockLead {
    /// When the current round began.
    pub(crate) round_ms: i64,
    /// The greatest of all rounds.
    pub(crate) greatest_ms: i64,
}

impl Arrival {
    /// Nothing has arrived yet.
    pub(crate) fn new(way: Way) -> Self {
        let (cursor, here, total, sessions, lead, fragments) = Default::default();
        Arrival { way, cursor, here, total, sessions, lead, fragments }
    }
}

/// Where a shard is, seen from one group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) enum ShardState {
    #[default]
    Absent,
    Serving,
    Leaving(Box<Way>),
    /// Includes the client sessions, which migrate with the shard.
    GivenUp(Box<(Way, Load, Sessions<Reply>)>),
    Awaited(Box<Arrival>),
}

impl ShardState {
    fn way(&self) -> Option<&Way> {
        match self {
            ShardState::Absent | ShardState::Serving => None,
            ShardState::Leaving(way) => Some(way),
            ShardState::GivenUp(given) => Some(&given.0),
            ShardState::Awaited(arrival) => Some(&arrival.way),
        }
    }
}

/// The shards of one group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Table {
    pub(crate) group: GroupId,
    /// The latest adopted configuration.
    pub(crate) configuration: Arc<Configuration>,
    /// Indexed by shard.
    pub(crate) states: Vec<ShardState>,
    /// Number of changes to this table.
    pub(crate) changes: u64,
    /// The memory of the other groups, once the placement reports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) neighbours: Option<Neighbours>,
    /// The store's families. A checkpoint has them with the loans.
    #[serde(skip)]
    pub(crate) families: Arc<Families>,
}

/// The work that follows from adopting a configuration.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ConfigurationChange {
    /// Shards without a new owner. Their data is deleted.
    pub(crate) dropped: Vec<ShardId>,
}

impl Table {
    /// Creates a table without a configuration.
    pub(crate) fn new(group: GroupId) -> Self {
        let (configuration, families) = Default::default();
        Table { group, configuration, states: vec![], changes: 0, neighbours: None, families }
    }

    /// Whether a decoded table has a consistent shard count that is not too large.
    pub(crate) fn is_valid(&self) -> bool {
        let shards = self.configuration.owners.len();
        self.states.len() == shards && shards <= usize::from(SHARDS_MAX)
    }

    /// Returns the shard count; 0 before the first configuration.
    pub(crate) fn shards(&self) -> u16 {
        self.states.len() as u16
    }

    /// Returns the group's part of the memory limit.
    pub(crate) fn share(&self) -> Share {
        if let Some(neighbours) = self.neighbours.filter(|_| !is_planted(Bug::MemoryInEqualParts)) {
            return Share::Rest { neighbours, owed: 0 };
        }
        let groups = &self.configuration.groups;
        let nodes = groups.get(&self.group).into_iter().flatten();
        let on = |node| groups.values().filter(|nodes| nodes.contains(node)).count() as u64;
        Share::OneOf(nodes.map(on).max().unwrap_or(1))
    }

    pub(crate) fn state(&self, shard: ShardId) -> &ShardState {
        self.states.get(usize::from(shard.0)).unwrap_or(&ShardState::Absent)
    }

    pub(crate) fn set(&mut self, shard: ShardId, state: ShardState) {
        if let Some(at) = self.states.get_mut(usize::from(shard.0)) {
            *at = state;
        }
    }

    /// Whether this group serves a shard; if not, the group that may.
    pub(crate) fn serves(&self, shard: ShardId) -> Result<(), GroupId> {
        match self.state(shard) {
            ShardState::Serving | ShardState::Leaving(_) => Ok(()),
            ShardState::GivenUp(_) if is_planted(Bug::GivenUpShardServed) => Ok(()),
            ShardState::GivenUp(given) => Err(given.0.other),
            // The old owner serves the shard until this group has nearly all of it.
            ShardState::Awaited(_) if is_planted(Bug::AwaitedShardServed) => Ok(()),
            ShardState::Awaited(arrival) => Err(arrival.way.other),
            ShardState::Absent => {
                let owner = self.configuration.owner(shard);
                Err(owner.filter(|owner| *owner != self.group).unwrap_or_default())
            }
        }
    }

    /// Whether no shard is on its way from or to this group.
    pub(crate) fn is_settled(&self) -> bool {
        self.states.iter().all(|state| state.way().is_none())
    }

    /// Whether the group is at this configuration, and its moves have ended.
    pub(crate) fn rests_at(&self, number: u64) -> bool {
        self.configuration.number == number && self.is_settled()
            || is_planted(Bug::FamilyGathersMovingKeys)
    }

    /// Whether `next` may follow the families: it must move keys only within a group (KV-9).
    pub(crate) fn may_regroup(&self, next: &Families) -> bool {
        let owner = |slot| self.configuration.owner(ShardId::of_slot(slot, self.shards()));
        self.served().next().is_some()
            && next.epoch().checked_sub(1) == Some(self.families.epoch())
            && next.is_valid()
            && self.families.transfers(next).iter().all(|way| owner(way.from) == owner(way.to))
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..self.shards()).map(ShardId)
    }

    pub(crate) fn served(&self) -> impl Iterator<Item = ShardId> {
        self.all().filter(|shard| self.serves(*shard).is_ok())
    }

    pub(crate) fn shard_of(&self, key: &[u8]) -> ShardId {
        ShardId::of_slot(HashSlot::among(&self.families, key).number(), self.shards())
    }

    pub(crate) fn serves_key(&self, key: &Key) -> bool {
        // One shard spares the hash.
        self.serves(if self.shards() == 1 { ShardId(0) } else { self.shard_of(key) }).is_ok()
    }

    /// Whether all keys and hash slots that an operation names are in one shard.
    pub(crate) fn is_in_one_shard(&self, op: &Op) -> bool {
        if self.shards() == 1 {
            return true;
        }
        let mut shards = op
            .hash_slots_among(&self.families)
            .map(|slot| ShardId::of_slot(slot.number(), self.shards()));
        let first = shards.next();
        shards.all(|shard| Some(shard) == first)
    }

    /// This group. A message to it needs no nodes.
    pub(crate) fn own(&self) -> Peer {
        Peer { group: self.group, nodes: vec![] }
    }

    /// The group that may serve a shard; group 0 if none is known.
    pub(crate) fn server_of(&self, shard: ShardId) -> Peer {
        match (self.serves(shard), self.state(shard).way()) {
            (Ok(()), _) => self.peer(self.group),
            (Err(_), Some(way)) => way.peer(),
            (Err(group), None) => self.peer(group),
        }
    }

    /// The groups of the configuration.
    pub(crate) fn groups(&self) -> impl Iterator<Item = Peer> {
        self.configuration.groups.keys().map(|group| self.peer(*group))
    }

    /// Those of them that have shards.
    pub(crate) fn owners(&self) -> impl Iterator<Item = Peer> {
        self.groups().filter(|peer| self.configuration.owners.contains(&peer.group))
    }

    /// The owners, and the groups that this group exchanges shards with.
    pub(crate) fn partners(&self) -> Vec<Peer> {
        let others = self.states.iter().filter_map(ShardState::way).map(Way::peer);
        let all = self.owners().chain(others).map(|peer| (peer.group, peer));
        all.collect::<BTreeMap<GroupId, Peer>>().into_values().collect()
    }

    fn peer(&self, group: GroupId) -> Peer {
        Peer { group, nodes: self.configuration.groups.get(&group).cloned().unwrap_or_default() }
    }

    /// Whether the group can adopt `next`. It must be the next configuration, all incoming shards
    /// must have arrived, and it must not return a shard whose handover is incomplete. Two groups
    /// that swap shards cannot deadlock, because a waiting group still sends the shards that it
    /// gave up.
    pub(crate) fn may_adopt(&self, next: &Configuration) -> bool {
        let due = next.number == self.configuration.number + 1;
        let same = self.states.is_empty() || self.shards() == next.shards();
        let free = |(shard, state): (usize, &ShardState)| match state {
            ShardState::Absent | ShardState::Serving => true,
            ShardState::Leaving(_) | ShardState::GivenUp(_) => {
                next.owner(ShardId(shard as u16)) != Some(self.group)
            }
            ShardState::Awaited(_) => is_planted(Bug::ConfigurationTooEarly),
        };
        let many = next.owners.len() > usize::from(SHARDS_MAX);
        due && same && !many && next.shards() > 0 && self.states.iter().enumerate().all(free)
    }

    /// Adopts the next configuration. [`Table::may_adopt`] must allow it.
    pub(crate) fn take_over(&mut self, next: Arc<Configuration>) -> ConfigurationChange {
        let former = std::mem::replace(&mut self.configuration, next);
        let next = self.configuration.clone();
        self.states.resize(usize::from(next.shards()), ShardState::Absent);
        self.changes += 1;
        let mut turn = ConfigurationChange::default();
        for shard in (0..next.shards()).map(ShardId) {
            let (old, new) = (former.owner(shard), next.owner(shard));
            let way = |other: GroupId, groups: &Configuration| {
                let nodes = groups.groups.get(&other).cloned().unwrap_or_default();
                Way { number: next.number, other, nodes }
            };
            let state = match (old, new) {
                _ if old == new => continue,
                (Some(old), Some(new)) if old == self.group => {
                    ShardState::Leaving(way(new, &next).into())
                }
                (Some(old), None) if old == self.group => {
                    turn.dropped.push(shard);
                    ShardState::Absent
                }
                (None, Some(new)) if new == self.group => ShardState::Serving,
                (Some(old), Some(new)) if new == self.group => {
                    // The neighbours' bytes include this shard, which must not count twice.
                    self.neighbours = self.neighbours.map(|_| Neighbours::default());
                    ShardState::Awaited(Arrival::new(way(old, &former)).into())
                }
                _ => continue,
            };
            self.states[usize::from(shard.0)] = state;
        }
        turn
    }

    /// Adopts a later configuration if neither it nor the present one gives the group a shard. The
    /// caller knows that those from `from` on give it none. Returns whether it has adopted it.
    pub(crate) fn skip(&mut self, from: u64, to: Arc<Configuration>) -> bool {
        let may_skip = (from..to.number).contains(&self.configuration.number)
            && (1..=usize::from(SHARDS_MAX)).contains(&to.owners.len())
            && !to.owners.contains(&self.group)
            && self.states.iter().all(|state| matches!(state, ShardState::Absent));
        if may_skip {
            self.states.resize(to.owners.len(), ShardState::Absent);
            self.configuration = to;
            self.changes += 1;
        }
        may_skip
    }

    /// Captures a store with its shards. Copies one pointer per hash slot, and a word per shard.
    pub(crate) fn capture(&self, store: &Store, index: Index) -> Capture {
        Capture {
            configuration: self.configuration.number,
            owners: self.configuration.owners.iter().map(|owner| owner.0).collect(),
            places: self.held(),
            ..Capture::of(store, index)
        }
    }

    /// Lists the stored and awaited shards for a backup.
    fn held(&self) -> Vec<Held> {
        let held = |(state, shard): (&ShardState, u16)| {
            let (state, number) = match state {
                ShardState::Absent => return None,
                ShardState::Serving => (HeldAs::Served, self.configuration.number),
                ShardState::Leaving(way) => (HeldAs::Leaving, way.number),
                ShardState::GivenUp(given) => (HeldAs::GivenUp, given.0.number),
                ShardState::Awaited(arrival) => (HeldAs::Awaited, arrival.way.number),
            };
            Some(Held { shard: ShardId(shard), state, number })
        };
        self.states.iter().zip(0..).filter_map(held).collect()
    }

    pub(crate) fn view(&self) -> View {
        let mut serving = 0;
        let mut moving = vec![];
        for (state, shard) in self.states.iter().zip(0..) {
            let (way, phase) = match state {
                ShardState::Absent => continue,
                ShardState::Serving => {
                    serving += 1;
                    continue;
                }
                ShardState::Leaving(way) => {
                    serving += 1;
                    (&**way, Phase::Leaving)
                }
                ShardState::GivenUp(given) => (&given.0, Phase::GivenUp(given.1)),
                ShardState::Awaited(arrival) => {
                    let Arrival { cursor, here, total, .. } = &**arrival;
                    let (cursor, here, total) = (cursor.clone(), *here, *total);
                    (&arrival.way, Phase::Awaited { cursor, here, total })
                }
            };
            let Way { number, other, nodes } = way.clone();
            let round = match &phase {
                Phase::Awaited { cursor: Cursor::Round { round, .. }, .. } => *round,
                _ => 0,
            };
            let shard = ShardId(shard);
            moving.push(Moving { shard, number, other, nodes, phase, round, large_keys: vec![] });
        }
        let (group, number) = (self.group, self.configuration.number);
        View { group, number, serving, moving, ..View::default() }
    }
}
