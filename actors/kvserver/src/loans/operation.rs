//! One deferred operation at its coordinator: which group lends which keys, and which one executes it.

mod legacy;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quorate_protocol::GroupId;
use quorate_rsm::Caller;
use quorate_shardmaster::ShardId;
use serde::{Deserialize, Serialize};

use super::{
    claim::{Claim, Job, Span},
    messages::{Grant, Needs, Order, Peer},
    shared::Sharing,
};
use crate::{
    Copies, Key, Need, OPERATION_BYTES_MAX, Op, limits::READ_LOAN_MS, shards::table::Table,
};

/// After this many attempts, an operation makes no more remote calls, and has its values copied.
const REMOTE_ATTEMPTS_MAX: u32 = 64;
/// From this attempt on, each one renews the time limit of its operation.
const MANY_ATTEMPTS: u32 = 8;
/// Each attempt may copy this many times as much in advance as the one before.
const AHEAD_GROWTH: u64 = 8;
/// An operation with a turn shares the logs with those of other coordinators, so it gets the time for this much more.
const OTHERS_BYTES: usize = 4 << 20;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Operation {
    pub(super) caller: Caller,
    pub(super) job: Job,
    pub(super) phase: Phase,
    /// The operations that wait for this one.
    pub(super) successors: Vec<u64>,
    /// Whether the operation has timed out. It is aborted as soon as that is safe.
    pub(super) is_overdue: bool,
    /// The number of redirections to other groups. `attempts` counts the executions.
    pub(super) detours: u32,
    pub(super) attempts: u32,
    pub(super) loans: BTreeMap<GroupId, Loan>,
    pub(super) executor: GroupId,
    claim: Claim,
    /// The keys whose values the executor must have.
    values: BTreeSet<Key>,
    /// The group to ask for each shard.
    routes: BTreeMap<ShardId, Peer>,
    /// Groups that may serve shards although the configuration gives them none.
    others: BTreeMap<GroupId, Peer>,
    /// The bytes that it is expected to move, if it needs a turn.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) reserved_bytes: Option<usize>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Phase {
    /// The operation waits for this number of earlier operations from the same client.
    Behind(u8),
    Borrowing,
    /// A shard is moving. [`Step::Resume`](super::messages::Step) ends the pause.
    Paused,
    /// The executor may have committed the operation, so it cannot be aborted.
    Executing(Arc<Order>),
    /// Other operations move too much at the moment. This one holds no keys.
    AwaitingTurn,
}

/// A loan as its coordinator sees it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Loan {
    pub(super) number: u64,
    pub(super) lender: Peer,
    pub(super) round: u32,
    pub(super) claim: Arc<Claim>,
    pub(super) state: LoanState,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum LoanState {
    Requested,
    Queued,
    Held(Grant),
    /// The lender holds the keys, but must be asked again which shards it has.
    Outdated,
}

impl Loan {
    pub(super) fn grant(&self) -> Option<&Grant> {
        match &self.state {
            LoanState::Held(grant) => Some(grant),
            _ => None,
        }
    }

    fn copies(&self) -> Option<&Arc<Copies>> {
        self.grant()?.copies.as_ref()
    }

    /// Whether `wanted` was already requested from the lender, or was received anyway.
    pub(super) fn covers(&self, wanted: &Claim) -> bool {
        let has_each = || {
            let sizes = self.copies().into_iter().flat_map(|copies| copies.sizes());
            let omitted: BTreeSet<&Key> =
                sizes.filter(|size| size.2).map(|(key, ..)| key).collect();
            let is_sent = |key| self.copies().is_some() && !omitted.contains(key);
            let has = |(key, need)| {
                self.claim.keys.get(key).is_some_and(|own| own >= need || is_sent(key))
            };
            wanted.keys.iter().all(has)
        };
        !matches!(self.state, LoanState::Outdated)
            && self.claim.span >= wanted.span
            && (self.claim.has_shared_state || !wanted.has_shared_state)
            && self.claim.stretches == wanted.stretches
            && (self.claim.keys == wanted.keys || has_each())
            && self.claim.calls.cover(&wanted.calls)
    }
}

/// The values of one group that an operation uses.
#[derive(Default)]
struct Usage<'a> {
    bytes: u64,
    /// The bytes of those that the executor must have.
    whole_bytes: u64,
    has_omitted: bool,
    /// What is copied unless this group executes the operation: the bytes, and the keys whose values are still missing.
    copied_bytes: u64,
    to_copy: Vec<&'a Key>,
}

impl Operation {
    pub(super) fn new(caller: Caller, job: Job, claim: Claim, coordinator: GroupId) -> Operation {
        Operation {
            caller,
            job,
            phase: Phase::Borrowing,
            successors: vec![],
            is_overdue: false,
            detours: 0,
            attempts: 0,
            loans: BTreeMap::new(),
            executor: coordinator,
            claim,
            values: BTreeSet::new(),
            routes: BTreeMap::new(),
            others: BTreeMap::new(),
            reserved_bytes: None,
        }
    }

    /// The bytes that the operation and its wanted values or replies take.
    pub(super) fn weight(&self) -> usize {
        let sizes = self.loans.values().filter_map(Loan::copies).flat_map(|copies| copies.sizes());
        let wanted = sizes.filter(|(key, ..)| self.claim.keys.get(*key) == Some(&Need::Whole));
        let bytes: usize = wanted.map(|(_, bytes, _)| bytes as usize).sum();
        self.job.weight() + bytes.max(self.reserved_bytes.map_or(0, |own| own + OTHERS_BYTES))
    }

    pub(super) fn awaits_turn(&self) -> bool {
        matches!(self.phase, Phase::AwaitingTurn)
    }

    /// Whether it is a client's operation that waits for others or for a moving shard, and locks no range meanwhile.
    pub(super) fn is_queued(&self) -> bool {
        let is_queued = |loan: &Loan| matches!(loan.state, LoanState::Queued);
        match self.phase {
            Phase::Borrowing => self.claim.span == Span::None && self.loans.values().any(is_queued),
            Phase::Paused => self.claim.span == Span::None,
            Phase::Behind(_) => self.job.op().is_some(),
            _ => false,
        }
    }

    /// The number of attempts, once they are many. A script takes one for each key that it learns from another.
    pub(super) fn progress(&self) -> Option<u32> {
        Some(self.attempts).filter(|attempts| *attempts >= MANY_ATTEMPTS)
    }

    /// The grants of the groups to which it moves a value, or an element, of another group.
    pub(super) fn destinations(&self) -> impl Iterator<Item = &Grant> {
        const MOVES: [&str; 7] =
            ["blmove", "brpoplpush", "lmove", "rename", "renamenx", "rpoplpush", "smove"];
        let calls = self.job.op().into_iter().flat_map(Op::calls);
        let moves = calls.filter(|call| call.command().is_some_and(|it| MOVES.contains(&it.name)));
        moves.filter_map(|call| {
            let (from, to) = (call.args.get(1)?, call.args.get(2)?);
            let loan = self.loans.values().find(|loan| loan.claim.keys.contains_key(to))?;
            loan.grant().filter(|_| !loan.claim.keys.contains_key(from))
        })
    }

    /// LOANS-12. Whether a lender may have ended its loan before the last one has granted its own. A later round has asked
    /// them all again.
    pub(super) fn may_have_lapsed(&self, coordinator: GroupId, now_us: Option<u64>) -> bool {
        let age_ms = now_us.map_or(0, |now_us| now_us.saturating_sub(self.claim.unix_us) / 1000);
        self.claim.lapses
            && age_ms > READ_LOAN_MS * 3 / 4
            && self.loans.iter().any(|(group, loan)| *group != coordinator && loan.round == 0)
    }

    /// Lets the next attempt read the present time, since other operations may use the keys before it.
    pub(super) fn release_clock(&mut self) {
        self.claim.calls.release_clock();
    }

    /// Makes the lenders that try remote calls withhold more than this. 0 means no limit.
    pub(super) fn limit_grants(&mut self, bytes: usize) {
        self.claim.grant_bytes_max = bytes as u64;
    }

    /// If any lender has withheld its copies, allows them and returns the size of all.
    pub(super) fn ask_for_withheld(&mut self) -> Option<usize> {
        let grants = || self.loans.values().filter_map(Loan::grant);
        let withheld = grants().map(|it| it.withheld_bytes as usize).sum::<usize>();
        let sent = || grants().flat_map(|it| &it.copies).map(|it| it.weight()).sum::<usize>();
        let bytes = (withheld > 0).then(|| withheld + sent())?;
        let lacks = |loan: &&mut Loan| loan.grant().is_some_and(|it| it.withheld_bytes > 0);
        self.loans.values_mut().filter(lacks).for_each(|loan| loan.state = LoanState::Outdated);
        self.limit_grants(bytes);
        Some(bytes)
    }

    /// What to borrow from each group, the coordinator included. `None` if a shard has no known group.
    pub(super) fn plan(
        &mut self,
        table: &Table,
        sharing: &Sharing,
    ) -> Option<BTreeMap<GroupId, (Peer, Claim)>> {
        let is_one_store = sharing.is_enabled;
        if self.claim.span == Span::Listed && sharing.low_costs.is_common {
            self.claim.stretches.get_or_insert_default();
        }
        let empty =
            Claim { unix_us: self.claim.unix_us, epoch: self.claim.epoch, ..Claim::default() };
        let own = Claim { span: self.claim.span, ..empty.clone() };
        let mut plan = BTreeMap::from([(table.group, (table.own(), own))]);
        if self.claim.span >= Span::Store {
            let asked = self.loans.values().map(|loan| loan.lender.clone());
            let all = table.owners().chain(self.others.values().cloned()).chain(asked);
            let all = all.chain([table.own()]).map(|peer| (peer.group, peer));
            for (group, peer) in all.collect::<BTreeMap<GroupId, Peer>>() {
                let narrowed = is_one_store.then(|| self.claim_at(group, table)).flatten();
                plan.insert(group, (peer, narrowed.unwrap_or_else(|| self.claim.clone())));
            }
        } else {
            // A map is built from sorted keys in linear time.
            let mut keys: BTreeMap<GroupId, Vec<(Key, Need)>> = BTreeMap::new();
            for (key, need) in &self.claim.keys {
                let shard = table.shard_of(key);
                let peer = self.routes.entry(shard).or_insert_with(|| table.server_of(shard));
                if peer.group == GroupId(0) {
                    self.routes.remove(&shard);
                    return None;
                }
                plan.entry(peer.group).or_insert_with(|| (peer.clone(), empty.clone()));
                keys.entry(peer.group).or_default().push((key.clone(), *need));
            }
            for (group, (_, claim)) in &mut plan {
                claim.keys = keys.remove(group).into_iter().flatten().collect();
            }
            for (_, (_, claim)) in plan.iter_mut().filter(|(group, _)| **group != self.executor) {
                claim.calls = self.claim.calls.on_keys(|key| claim.keys.contains_key(key));
                claim.grant_bytes_max =
                    if claim.calls.is_empty() { 0 } else { self.claim.grant_bytes_max };
            }
        }
        if is_one_store && !plan.contains_key(&self.executor) {
            // It has lost its shards while the operation held none of its keys.
            self.executor = table.group;
        }
        // The executor accesses its own keys directly, so it copies none.
        if let Some((_, claim)) = plan.get_mut(&self.executor) {
            claim.keys.values_mut().for_each(|need| *need = Need::Version);
            claim.span = claim.span.min(Span::Store);
            claim.stretches.iter_mut().for_each(|it| *it = Default::default());
        }
        Some(plan)
    }

    /// A claim on the whole store with only the keys of one lender. `None` until that lender has named its shards.
    fn claim_at(&self, group: GroupId, table: &Table) -> Option<Claim> {
        let loan = self.loans.get(&group).filter(|loan| loan.claim.span >= Span::Store)?;
        let grant = loan.grant().filter(|grant| grant.splits == table.configuration.splits)?;
        let has =
            |(key, _): &(&Key, &Need)| grant.shards.binary_search(&table.shard_of(key)).is_ok();
        let keys = self.claim.keys.iter().filter(has).map(|(key, need)| (key.clone(), *need));
        Some(Claim {
            keys: keys.collect(),
            calls: self.claim.calls.clone(),
            stretches: self.claim.stretches.clone(),
            ..self.claim
        })
    }

    /// Whether it locks a range of hash slots, which the coordinator must serve.
    pub(super) fn locks_range(&self) -> bool {
        matches!(self.claim.span, Span::Slots(..))
    }

    /// Updates the routes after every shard was split into `parts`.
    pub(super) fn split_routes(&mut self, parts: u16) {
        for (shard, peer) in std::mem::take(&mut self.routes) {
            self.routes
                .extend((0..parts).map(|part| (ShardId(shard.0 * parts + part), peer.clone())));
        }
    }

    /// The groups that it may still ask.
    pub(super) fn partners(&self) -> impl Iterator<Item = GroupId> {
        self.routes.values().chain(self.others.values()).map(|peer| peer.group)
    }

    /// Updates the routes with the shard owners that a lender has reported.
    pub(super) fn redirect(&mut self, owners: Vec<(ShardId, Peer)>, table: &Table) {
        let (coordinator, shards) = (table.group, table.shards());
        // If the lender has split its shards earlier than this group, ignore the unknown shard
        // numbers.
        self.routes.extend(owners.into_iter().filter(|(shard, _)| shard.0 < shards));
        self.executor = coordinator;
    }

    /// Whether the lenders together serve all shards that the claim spans. No lender serves a shard
    /// in transit.
    pub(super) fn has_all_shards(&mut self, table: &Table) -> bool {
        if self.claim.span < Span::Store {
            return true;
        }
        self.routes.clear();
        for (loan, grant) in self.loans.values().filter_map(|loan| Some((loan, loan.grant()?))) {
            if grant.splits != table.configuration.splits {
                // Shard numbers are not comparable until both groups have split.
                return false;
            }
            self.routes.extend(grant.shards.iter().map(|shard| (*shard, loan.lender.clone())));
            self.others.extend(grant.neighbours.iter().map(|peer| (peer.group, peer.clone())));
        }
        self.routes.len() == usize::from(table.shards())
    }

    /// The hash slots that a group has lent, after [`Operation::has_all_shards`].
    pub(super) fn slots_at(&self, group: GroupId, table: &Table) -> Vec<(u16, u16)> {
        let shards = self.routes.iter().filter(|(_, peer)| peer.group == group);
        shards.map(|(shard, _)| shard.slots(table.shards()).into_inner()).collect()
    }

    /// The execution request for the executor. `None` if it moves more than `bytes_max`, or is too heavy for a bundle.
    pub(super) fn order(&self, coordinator: GroupId, bytes_max: usize) -> Option<Order> {
        let sizes = self.loans.values().filter_map(Loan::copies).flat_map(|copies| copies.sizes());
        if self
            .job
            .op()
            .is_some_and(|op| op.is_heavy_bundle(sizes.map(|(key, bytes, _)| (key, bytes))))
        {
            return None;
        }
        let lent = self
            .loans
            .iter()
            .filter(|(group, loan)| **group != self.executor && loan.grant().is_some());
        let mut copies: Vec<_> =
            lent.map(|(_, loan)| loan.copies().cloned()).collect::<Option<_>>()?;
        copies.extend(self.claim.calls.clock().map(Arc::new));
        let order =
            Order { job: self.job.clone(), copies, is_listed: self.claim.span == Span::Listed };
        let bytes = match self.executor == coordinator {
            true if order.is_listed || bytes_max == OPERATION_BYTES_MAX => 0,
            // Each lender knows only its own part of what a small node has to hold.
            true => order.copies.iter().map(|copies| copies.weight()).sum(),
            false => order.weight(),
        };
        (bytes <= bytes_max).then_some(order)
    }

    /// Extends the claim after an incomplete attempt, and chooses the executor so that the largest values stay where they are.
    /// Returns the bytes of the rest, which is to be copied, or `None` if another attempt would end alike.
    pub(super) fn learn(
        &mut self,
        needs: &Needs,
        coordinator: GroupId,
        (small_bytes, bytes_max): (u64, u64),
    ) -> Option<usize> {
        let before = (self.claim.clone(), self.executor);
        self.claim.extend(&needs.keys, needs.is_about_all);
        needs.stretches.iter().for_each(|lacking| self.claim.add_stretches(lacking));
        let may_call = self.attempts < REMOTE_ATTEMPTS_MAX && self.claim.span == Span::None;
        let is_whole = |need: Need| need == Need::Whole || need == Need::Small && !may_call;
        let whole = needs.keys.iter().filter(|(_, need)| is_whole(**need));
        self.values.extend(whole.map(|(key, _)| key.clone()));
        // An attempt costs about as much as copying a small value. So copying this much at most doubles the cost so far.
        let cheap_bytes = small_bytes.saturating_mul(self.attempts.into());
        let mut usages = usages(&self.loans, &self.values, needs, cheap_bytes);
        let has_calls = needs.keys.values().any(|need| *need == Need::Small);
        let rank = |(group, usage): &(&GroupId, &Usage<'_>)| {
            let whole_bytes = Some(usage.whole_bytes).filter(|bytes| *bytes > cheap_bytes);
            // Another executor would have to call this one's keys instead.
            let stays = has_calls && **group == before.1 && usage.bytes > cheap_bytes;
            (whole_bytes, stays, usage.bytes, **group == coordinator)
        };
        self.executor = usages.iter().max_by_key(rank).map_or(coordinator, |(group, _)| *group);
        usages.remove(&self.executor);
        for key in usages.values().flat_map(|usage| &usage.to_copy) {
            self.claim.add(key, Need::Whole);
        }
        let mut bytes: u64 = usages.values().map(|usage| usage.copied_bytes).sum();
        if has_calls && usages.values().any(|usage| !usage.to_copy.is_empty()) {
            let room = small_bytes.saturating_mul(AHEAD_GROWTH.saturating_pow(self.attempts));
            bytes += self.copy_ahead(cheap_bytes, room, bytes_max);
        }
        let is_called = |key: &Key| may_call && self.claim.keys.get(key) != Some(&Need::Whole);
        self.claim.calls = needs.calls.on_keys(is_called).with_clock_of(&needs.calls);
        let has_changed = (&self.claim, self.executor) != (&before.0, before.1);
        has_changed.then(|| bytes as usize + self.claim.weight())
    }

    /// Also claims up to `room` bytes of cheap values that are named, but not used yet. A script may stop at each missing one.
    /// Returns their size.
    fn copy_ahead(&mut self, cheap_bytes: u64, room: u64, bytes_max: u64) -> u64 {
        let lent = self.loans.iter().filter(|(group, _)| **group != self.executor);
        let sizes = lent.filter_map(|(_, loan)| loan.copies()).flat_map(|copies| copies.sizes());
        let (mut cheap, mut claimed_bytes, mut added_bytes) =
            (vec![], self.claim.weight() as u64, 0);
        for (key, bytes, is_omitted) in sizes {
            match (self.claim.keys.get(key), is_omitted) {
                (Some(Need::Whole), _) | (_, false) => claimed_bytes += bytes,
                (Some(Need::Small), _) if bytes <= cheap_bytes => cheap.push((key, bytes)),
                _ => {}
            }
        }
        // A quarter of the limit is left for what the operation turns out to need.
        let room = room.min((bytes_max / 4 * 3).saturating_sub(claimed_bytes));
        for (key, bytes) in cheap {
            if added_bytes + bytes <= room {
                added_bytes += bytes;
                self.claim.add(key, Need::Whole);
            }
        }
        added_bytes
    }

    /// Divides the changes among the lenders.
    pub(super) fn split(
        &self,
        changes: &Copies,
        table: &Table,
    ) -> BTreeMap<Option<GroupId>, Copies> {
        let lender = |slot| self.routes.get(&ShardId::of_slot(slot, table.shards()));
        changes.split(&table.families, |slot| lender(slot).map(|peer| peer.group))
    }
}

/// Returns the usage of each group that has omitted a used value. `whole` are the keys that the executor must have. Others are
/// copied only up to `cheap_bytes`.
fn usages<'a>(
    loans: &'a BTreeMap<GroupId, Loan>,
    whole: &BTreeSet<Key>,
    needs: &Needs,
    cheap_bytes: u64,
) -> BTreeMap<GroupId, Usage<'a>> {
    let is_used = |key: &Key| whole.contains(key) || needs.keys.get(key) == Some(&Need::Small);
    let usage = |(group, loan): (&GroupId, &'a Loan)| {
        let mut usage = Usage::default();
        let sizes = loan.copies().into_iter().flat_map(|copies| copies.sizes());
        for (key, bytes, is_omitted) in sizes.filter(|(key, ..)| is_used(key)) {
            usage.bytes += bytes;
            usage.has_omitted |= is_omitted;
            usage.whole_bytes += if whole.contains(key) { bytes } else { 0 };
            if whole.contains(key) || bytes <= cheap_bytes {
                usage.copied_bytes += bytes;
                usage.to_copy.extend(is_omitted.then_some(key));
            }
        }
        usage.has_omitted.then_some((*group, usage))
    };
    loans.iter().filter_map(usage).collect()
}
