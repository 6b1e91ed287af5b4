//! Plans the steps from the families that there are to those that are wished for.
//!
//! Keys enter and leave a home only within its group. So the home's shard visits each group that has some.
//! Families that gather at the same time travel together, so that none waits for the others.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quorate_protocol::{
    GroupId,
    families::{Families, FamilyReport, Pattern, Rule, Usage, Wish, Wishes},
};
use quorate_shardmaster::{SHARDS_MAX as SLOTS, ShardId, Stage};

use crate::{memory::Memory, messages::ShardsReport, overview::Overview};

/// About how many keys a group examines in one change. The whole store waits meanwhile.
const STEP_KEYS: u64 = 64 * 1024;
/// The size at which a family outgrows its group, if nodes have no memory limit.
const BYTES_MAX: u64 = 4 << 30;
/// The most families that travel together. Each makes a change take longer.
const CONVOY_MAX: usize = 8;
/// No further family joins those that travel together beyond this size.
const CONVOY_BYTES_MAX: u64 = 1 << 30;

/// A family whose keys have yet to move.
struct Unfinished<'a> {
    is_gathering: bool,
    home: u16,
    patterns: Vec<&'a Pattern>,
    /// The present rule of each pattern.
    rules: Vec<Option<&'a Rule>>,
}

impl Unfinished<'_> {
    /// The hash slots that are left.
    fn open(&self) -> impl Iterator<Item = u16> {
        let mut is_open = vec![false; SLOTS.into()];
        for rule in &self.rules {
            let slots = is_open.iter_mut().zip(gathered(*rule));
            slots.for_each(|(is_open, has)| *is_open |= has != self.is_gathering);
        }
        (0..SLOTS).filter(move |slot| is_open[usize::from(*slot)])
    }
}

/// The next step for the families.
#[derive(Clone, Debug)]
pub(crate) enum Task {
    /// This group has the store adopt these families.
    Regroup(GroupId, Families),
    /// Shards move, for this reason.
    Move(BTreeSet<ShardId>, GroupId, &'static str),
    /// The groups have yet to report the last step.
    Wait,
}

/// The families of the store, as the reports show them.
#[derive(Clone, Debug, Default)]
pub(crate) struct FamilyView {
    pub(crate) families: Arc<Families>,
    /// The wishes of all groups, and those that follow from the reports.
    pub(crate) wishes: Wishes,
    pub(crate) wanted: BTreeMap<Pattern, Wish>,
    /// The keys and bytes of each home.
    pub(crate) sizes: BTreeMap<u16, (u64, u64)>,
    /// Whether every group with shards has reported `families`.
    is_agreed: bool,
}

impl<'a> Overview<'a> {
    fn shards_report(self, group: GroupId) -> Option<&'a ShardsReport> {
        self.furthest(group)?.shards.as_ref()
    }

    fn family_reports(self) -> impl Iterator<Item = &'a FamilyReport> {
        let live = self.nodes.iter().filter(move |(node, _)| self.is_live(**node));
        let replicas = live.flat_map(|(_, heard)| heard.report.replicas.values());
        replicas.filter_map(|replica| replica.shards.as_ref()?.families.as_ref())
    }

    /// What the live nodes have seen of their clients' commands.
    pub(crate) fn usages(self) -> impl Iterator<Item = &'a Usage> {
        self.family_reports().map(|report| &report.usage)
    }

    /// Whether every group with shards stays and has a majority. A change of the families needs them all.
    pub(crate) fn do_all_owners_serve(self) -> bool {
        let is_ready = |group: &GroupId| {
            self.plan.groups.get(group).is_some_and(|at| {
                let live = at.nodes.iter().filter(|node| self.is_live(**node)).count();
                at.stage == Stage::Serving && 2 * live > at.nodes.len()
            })
        };
        BTreeSet::from_iter(&self.configuration.owners).into_iter().all(is_ready)
    }

    pub(crate) fn shard_of(self, slot: u16) -> ShardId {
        ShardId::of_slot(slot, self.configuration.shards())
    }

    pub(crate) fn owner_of(self, slot: u16) -> Option<GroupId> {
        self.configuration.owner(self.shard_of(slot))
    }
}

fn gathered(rule: Option<&Rule>) -> Vec<bool> {
    rule.map_or_else(|| vec![false; SLOTS.into()], Rule::gathered)
}

impl FamilyView {
    pub(crate) fn of(view: Overview<'_>, memory: &Memory) -> FamilyView {
        let groups = view.plan.groups.keys().filter_map(|group| view.shards_report(*group));
        let serving = groups.filter(|shards| !shards.sizes.is_empty());
        let reports = Vec::from_iter(serving.filter_map(|shards| shards.families.as_ref()));
        let newest = reports.iter().map(|one| &one.families).max_by_key(|one| one.epoch());
        let families = newest.filter(|newest| newest.is_valid()).cloned().unwrap_or_default();
        let mut wishes = Wishes::default();
        view.family_reports().for_each(|report| wishes.merge(&report.wishes));
        let sizes = BTreeMap::from_iter(reports.iter().flat_map(|report| report.sizes.clone()));
        let is_agreed = reports.iter().all(|report| report.families.epoch() == families.epoch());
        if !view.plan.is_manual {
            let pairs = BTreeSet::from_iter(view.usages().flat_map(|usage| &usage.pairs));
            pairs.into_iter().for_each(|pair| wishes.note_usage(pair));
        }
        let bytes_max = if memory.limit > 0 { memory.limit / 2 } else { BYTES_MAX };
        for (home, (_, bytes)) in &sizes {
            if *bytes > bytes_max && view.plan.groups.len() > 1 {
                wishes.note_outgrown(*home);
            }
        }
        FamilyView { families, wanted: wishes.wanted(), wishes, sizes, is_agreed }
    }

    fn is_wanted(&self, rule: &Rule) -> bool {
        self.wanted
            .iter()
            .any(|(pattern, wish)| wish.home == rule.home && pattern.covers(&rule.pattern))
    }

    /// The patterns whose keys have yet to move, by whether they gather and by home. Those that spread come first.
    pub(crate) fn unfinished(&self) -> BTreeMap<(bool, u16), Vec<&Pattern>> {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        let unwanted =
            Vec::from_iter(self.families.rules().iter().filter(|rule| !self.is_wanted(rule)));
        unwanted
            .iter()
            .for_each(|rule| all.entry((false, rule.home)).or_default().push(&rule.pattern));
        for (pattern, wish) in &self.wanted {
            let is_free = !unwanted.iter().any(|rule| rule.pattern.overlaps(pattern));
            if is_free && !self.families.rule(pattern, wish.home).is_some_and(Rule::is_complete) {
                all.entry((true, wish.home)).or_default().push(pattern);
            }
        }
        all
    }

    /// The next step, if one is possible.
    pub(crate) fn task(&self, view: Overview<'_>, memory: &Memory) -> Option<Task> {
        let plan = view.plan;
        let is_allowed = !plan.is_paused && !plan.is_manual;
        if !is_allowed || !view.do_all_owners_serve() {
            return None;
        }
        // Full disks refuse a change of the families, and the shards must not wait for it.
        let unfinished =
            if memory.disks.refuse_writes() { BTreeMap::new() } else { self.unfinished() };
        if !self.is_agreed || plan.is_splitting || !view.have_all_adopted() {
            return (!unfinished.is_empty()).then_some(Task::Wait);
        }
        let memory = &memory.with_reserve();
        let all = Vec::from_iter(unfinished.into_iter().map(|((is_gathering, home), patterns)| {
            let rules = Vec::from_iter(patterns.iter().map(|one| self.families.rule(one, home)));
            Unfinished { is_gathering, home, patterns, rules }
        }));
        let mut tasks = all.iter().enumerate().filter_map(|(at, first)| {
            let convoy = if first.is_gathering { &all[at..] } else { &all[at..=at] };
            let convoy = &convoy[..convoy.len().min(CONVOY_MAX)];
            self.regroup(view, convoy).or_else(|| self.travel(view, memory, convoy))
        });
        tasks.next().or_else(|| self.spread(view, memory).filter(|_| all.is_empty()))
    }

    /// Takes the first family to its next hash slots. The others come along if they have some in that group.
    fn travel(
        &self,
        view: Overview<'_>,
        memory: &Memory,
        convoy: &[Unfinished<'_>],
    ) -> Option<Task> {
        let (first @ Unfinished { is_gathering, home, .. }, others) = convoy.split_first()?;
        let open = Vec::from_iter(first.open());
        let group = view.owner_of(*home)?;
        // If the family fits nowhere else, the other shards come to it.
        let visits =
            open.iter().filter_map(|slot| Some((view.shard_of(*home), view.owner_of(*slot)?)));
        let mut moves = visits.chain(open.iter().map(|slot| (view.shard_of(*slot), group)));
        let (shard, to) = moves.find(|(shard, to)| memory.admits_shard(shard.0.into(), *to))?;
        let size = |home| self.sizes.get(home).map_or(0, |(_, bytes)| *bytes);
        let (mut shards, mut memory, mut bytes) =
            (BTreeSet::from([shard]), memory.clone(), size(home));
        memory.reserve(shard.0.into(), to);
        let is_there = |slot: &u16| view.owner_of(*slot) == Some(to);
        for other in others
            .iter()
            .filter(|one| !is_there(&one.home) && one.open().any(|slot| is_there(&slot)))
        {
            let (shard, total) =
                (view.shard_of(other.home), bytes.saturating_add(size(&other.home)));
            if to != group && total <= CONVOY_BYTES_MAX && memory.admits_shard(shard.0.into(), to) {
                memory.reserve(shard.0.into(), to);
                shards.insert(shard);
                bytes = total;
            }
        }
        let why =
            if *is_gathering { "a family gathers its keys" } else { "a family is spread again" };
        Some(Task::Move(shards, to, why))
    }

    /// Changes the rules of the families in the first one's group, if that group has hash slots left for them.
    fn regroup(&self, view: Overview<'_>, convoy: &[Unfinished<'_>]) -> Option<Task> {
        let group = view.owner_of(convoy.first()?.home)?;
        let is_near = |slot: &u16| view.owner_of(*slot) == Some(group);
        let present = || convoy.iter().filter(|family| is_near(&family.home));
        let near = BTreeSet::from_iter(present().flat_map(Unfinished::open).filter(is_near));
        if near.is_empty() {
            return None;
        }
        let reports = view.plan.groups.keys().filter_map(|group| view.shards_report(*group));
        let keys =
            reports.flat_map(|one| &one.keys).map(|[count, _]| *count).fold(1, u64::saturating_add);
        let near = Vec::from_iter(
            near.into_iter().take((STEP_KEYS * u64::from(SLOTS)).div_ceil(keys) as usize),
        );
        let (mut patterns, mut changed) = (vec![], vec![]);
        for family in present() {
            for (&pattern, &rule) in family.patterns.iter().zip(&family.rules) {
                let mut chosen = gathered(rule);
                near.iter().for_each(|slot| chosen[usize::from(*slot)] = family.is_gathering);
                let is_chosen = |slot| chosen[usize::from(slot)];
                changed.extend(Rule::new(pattern.clone(), family.home, is_chosen));
                patterns.push(pattern);
            }
        }
        // A narrower rule stays until the wider one has all keys.
        let is_replaced = |rule: &Rule| {
            patterns.contains(&&rule.pattern)
                || changed
                    .iter()
                    .any(|wider| wider.is_complete() && wider.pattern.covers(&rule.pattern))
        };
        let others = self.families.rules().iter().filter(|rule| !is_replaced(rule));
        Some(Task::Regroup(group, self.families.next(others.chain(&changed).cloned())))
    }

    /// Moves a family away from a group that has two more than another.
    fn spread(&self, view: Overview<'_>, memory: &Memory) -> Option<Task> {
        let shards = self.shards(view);
        let of = |group: GroupId| {
            shards.iter().filter(move |shard| view.configuration.owner(**shard) == Some(group))
        };
        let from = view.groups_in(Stage::Serving).max_by_key(|group| of(*group).count())?;
        let to = view.groups_in(Stage::Serving).min_by_key(|group| of(*group).count())?;
        let shard = of(from).find(|shard| memory.admits_shard(shard.0.into(), to))?;
        let is_uneven = of(from).count() >= of(to).count() + 2 && view.plan.leaving.is_empty();
        is_uneven.then_some(Task::Move([*shard].into(), to, "the families spread over the groups"))
    }

    /// The shards that have a home.
    pub(crate) fn shards(&self, view: Overview<'_>) -> BTreeSet<ShardId> {
        self.families.homes().into_iter().map(|home| view.shard_of(home)).collect()
    }
}
