//! The state that belongs to the whole store: users, functions and settings.
//!
//! Each group has a copy. A change locks the whole store, so that one group executes it exactly
//! once. The other groups receive the resulting state and its version when their keys are returned.
//! No shard is in transit meanwhile, and a moving shard carries the state to its new group
//! (LOANS-6).

use std::{collections::BTreeSet, sync::Arc};

use quorate_protocol::{
    GroupId,
    families::{Families, Wishes},
};
use quorate_redis::Store;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::scripts::LoggedScripts;
use crate::{
    FunctionLibraries, MemoryLimit, Op, Reply, capacity::Capacities, clock::Clock,
    encoding::serialize_used, storage::Storage, users::Users,
};

/// The shared state at one version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SharedState {
    pub(crate) version: u64,
    pub(crate) limit: MemoryLimit,
    pub(crate) functions: Arc<FunctionLibraries>,
    pub(crate) users: Arc<Users>,
}

impl SharedState {
    /// The approximate size in a message.
    pub(super) fn weight(&self) -> usize {
        self.functions.weight() + self.users.lines().map(|line| line.len() + 1).sum::<usize>()
    }

    pub(super) fn write_to(&self, store: &mut Store) {
        *store.limit_mut() = self.limit;
        store.set_functions_and_users(self.functions.clone(), self.users.clone());
    }
}

/// The last change from a cluster client. Such a client sends each change to every leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Broadcast {
    /// The SHA-256 digest of its arguments.
    digest: [u8; 32],
    /// The version of the shared state after the change.
    version: u64,
    /// The nodes that have sent it.
    senders: BTreeSet<u16>,
    reply: Reply,
}

/// Metadata of a group's copy of the shared state. It keeps its default value below feature level
/// 5.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct Sharing {
    /// Whether all groups have reached the level. Until then, each shard executes a change
    /// separately.
    pub(super) is_enabled: bool,
    /// The groups that are known to have the level. It is cleared once all groups have it.
    pub(super) able: BTreeSet<GroupId>,
    version: u64,
    broadcast: Option<Broadcast>,
    #[serde(default)]
    family_state: FamilyState,
    /// It decides what the memory limit counts in this group.
    #[serde(default)]
    pub(crate) storage: Storage,
    /// In a checkpoint: see [`quorate_redis::Store::highest_version`].
    #[serde(default)]
    pub(super) highest: Option<crate::Version>,
    #[serde(default)]
    pub(crate) scripts: LoggedScripts,
    #[serde(default)]
    pub(super) low_costs: Support,
    #[serde(default)]
    pub(crate) capacities: Capacities,
    #[serde(default)]
    pub(crate) clock: Clock,
    /// The bytes of the long replies in clients' sessions at the last count, and of those that were kept since.
    #[serde(default)]
    pub(crate) once_bytes: usize,
}

/// Whether all groups have a feature level, and until then those that are known to have it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Support {
    pub(super) is_common: bool,
    pub(super) able: BTreeSet<GroupId>,
}

serialize_used!(Sharing {
    is_enabled, able, version, broadcast;
    family_state if !family_state.is_unused(),
    storage if *storage != Storage::default(),
    highest if highest.is_some(),
    scripts if highest.is_some(),
    low_costs if highest.is_some(),
    capacities if *capacities != Capacities::default(),
    clock if clock.now_us().is_some(),
    once_bytes if *once_bytes > 0,
});

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct FamilyState {
    families: Arc<Families>,
    wishes: Arc<Wishes>,
}

impl FamilyState {
    fn is_unused(&self) -> bool {
        *self == FamilyState::default()
    }
}

impl Sharing {
    /// Whether queued operations yield to moves, because each holder of a lock may have to read the disk (LOANS-9).
    pub(super) fn has_long_queues(&self) -> bool {
        self.is_enabled && self.storage.is_on_disk()
    }

    /// The committed families. The store follows them at the end of the entry.
    pub(crate) fn families(&self) -> &Arc<Families> {
        &self.family_state.families
    }

    pub(crate) fn set_families(&mut self, families: Arc<Families>) {
        self.family_state.families = families;
    }

    pub(crate) fn wishes(&self) -> &Arc<Wishes> {
        &self.family_state.wishes
    }

    pub(crate) fn merge_wishes(&mut self, other: &Wishes) {
        Arc::make_mut(&mut self.family_state.wishes).merge(other);
    }

    pub(super) fn is_unused(&self) -> bool {
        *self == Sharing::default()
    }

    pub(super) fn enable(&mut self) {
        self.is_enabled = true;
        self.able.clear();
    }

    /// The group's copy.
    pub(crate) fn state(&self, store: &Store) -> SharedState {
        let (functions, users) = (store.functions().clone(), store.users().clone());
        SharedState { version: self.version, limit: store.limit(), functions, users }
    }

    /// Replaces the group's copy with a newer one.
    pub(super) fn adopt(&mut self, state: &SharedState, store: &mut Store) {
        if state.version > self.version {
            state.write_to(store);
            self.version = state.version;
            self.enable();
        }
    }

    /// Stores the state that arrives with a shard. Below feature level 5, a change does not raise
    /// the version, and reaches only the groups that serve a shard.
    pub(crate) fn receive(&mut self, state: &SharedState, serves_any: bool, store: &mut Store) {
        match state.version == self.version && !serves_any {
            true => state.write_to(store),
            false => self.adopt(state, store),
        }
    }

    /// Resets the version, so that the state sent with the next incoming shard is accepted.
    /// Versions restart after all groups have left a store.
    pub(crate) fn forget_version(&mut self) {
        (self.version, self.broadcast) = (0, None);
    }

    /// Returns the state to send to the other groups after an operation has run on `before`, or
    /// `None` if they already have it.
    pub(super) fn changed(&self, before: &SharedState, store: &Store) -> Option<SharedState> {
        let after = self.state(store);
        // Copies without a version may differ.
        // A flush drops the indexes in each group, so the same ones may be defined anew.
        (after != *before || self.version == 0 || after.users.has_touched_indexes(&before.users))
            .then(|| SharedState { version: self.version + 1, ..after })
    }

    /// Returns the reply to the last change, if `op` is the same change arriving through another
    /// leader.
    pub(super) fn repeat(&mut self, op: &Op) -> Option<Reply> {
        let (digest, sender) = broadcast_of(op)?;
        let last = self.broadcast.as_mut()?;
        let is_same = (last.digest, last.version) == (digest, self.version);
        (is_same && last.senders.insert(sender)).then(|| last.reply.clone())
    }

    /// Records a committed change.
    pub(super) fn commit(&mut self, op: &Op, reply: &Reply, state: Option<&SharedState>) {
        self.version = state.map_or(self.version, |state| state.version);
        self.broadcast = broadcast_of(op).map(|(digest, sender)| Broadcast {
            digest,
            version: self.version,
            senders: [sender].into(),
            reply: reply.clone(),
        });
    }
}

/// The digest and the sender of a cluster client's change.
fn broadcast_of(op: &Op) -> Option<([u8; 32], u16)> {
    let call = op.call()?;
    let (sender, _) = call.slots.get(1)?;
    Some((Sha256::digest(quorate_protocol::encode(&call.args)).into(), *sender))
}
