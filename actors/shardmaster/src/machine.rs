//! The shardmaster's state machine.

use std::{collections::BTreeMap, sync::Arc};

use quorate_protocol::{GroupId, NodeId};
use quorate_rsm::{Writer, machine::RestoreError};

use crate::{
    balance::rebalance,
    messages::{Command, Configuration, Refusal, Reply, SHARDS_MAX, ShardId},
    plan::{Plan, Stage},
};

/// The full history of configurations, and the present plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardMaster {
    /// Indexed by configuration number; never empty.
    configurations: Vec<Arc<Configuration>>,
    plan: Arc<Plan>,
}

/// The first byte of a snapshot with a plan. MessagePack never uses it, so no snapshot without one starts with it.
const HAS_PLAN: u8 = 0xc1;

impl Default for ShardMaster {
    fn default() -> Self {
        ShardMaster { configurations: vec![Arc::default()], plan: Arc::default() }
    }
}

impl ShardMaster {
    /// The newest configuration.
    pub fn newest(&self) -> &Arc<Configuration> {
        self.configurations.last().expect("configuration 0 always exists")
    }

    /// The plan. Its number is 0 if there is none.
    pub fn plan(&self) -> &Arc<Plan> {
        &self.plan
    }

    fn revise(&mut self, plan: Arc<Plan>, next: Arc<Configuration>) -> Result<(), Refusal> {
        let newest = self.newest();
        let is_new = next.number == newest.number + 1;
        if plan.number != self.plan.number + 1 || !is_new && next != *newest {
            return Err(Refusal::Outdated);
        }
        if let Some(group) = next.groups.keys().find(|group| !plan.groups.contains_key(group)) {
            return Err(Refusal::UnknownGroup(*group));
        }
        let is_known = |owner: &&GroupId| **owner == GroupId(0) || next.groups.contains_key(owner);
        if let Some(group) = next.owners.iter().find(|owner| !is_known(owner)) {
            return Err(Refusal::UnknownGroup(*group));
        }
        let (before, after) = (newest.owners.len(), next.owners.len());
        let is_split = after > before && after % before.max(1) == 0 && plan.is_splitting;
        if after > SHARDS_MAX.into() || after != before && !is_split {
            return Err(Refusal::ShardCount(next.shards()));
        }
        self.configurations.extend(is_new.then_some(next));
        self.plan = plan;
        Ok(())
    }

    /// Applies an operator's change of the shard assignment. `pins` turns off automatic shard
    /// balancing.
    fn by_hand(
        &mut self,
        pins: bool,
        change: impl FnOnce(&mut Self) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        if self.plan.is_splitting {
            return Err(Refusal::Splitting);
        }
        change(self)?;
        if self.plan.number > 0 {
            let plan = Arc::make_mut(&mut self.plan);
            plan.number += 1;
            plan.is_manual |= pins;
            plan.reason = "an operator has assigned them".into();
        }
        Ok(())
    }

    /// Whether the plan lets a group take shards. Every group may, while there is no plan.
    fn may_own(&self, group: GroupId) -> bool {
        let stage = self.plan.groups.get(&group).map(|placement| placement.stage);
        self.plan.number == 0 || stage == Some(Stage::Serving)
    }

    fn form(&mut self, shards: u16) -> Result<(), Refusal> {
        let has = self.newest().owners.len() as u16;
        if has != 0 {
            return if has == shards { Ok(()) } else { Err(Refusal::FormedWith(has)) };
        }
        if !(1..=SHARDS_MAX).contains(&shards) {
            return Err(Refusal::ShardCount(shards));
        }
        // This is still configuration 0, in which no group owns a shard.
        let owners = vec![GroupId(0); usize::from(shards)];
        self.configurations = vec![Arc::new(Configuration { owners, ..Configuration::default() })];
        Ok(())
    }

    fn join(&mut self, mut joining: BTreeMap<GroupId, Vec<NodeId>>) -> Result<(), Refusal> {
        let newest = self.newest();
        if newest.owners.is_empty() {
            return Err(Refusal::NotFormed);
        }
        if joining.is_empty() {
            return Err(Refusal::NoGroup);
        }
        for (group, nodes) in &mut joining {
            if *group == GroupId(0) {
                return Err(Refusal::GroupZero);
            }
            if newest.groups.contains_key(group) {
                return Err(Refusal::Member(*group));
            }
            if !self.may_own(*group) {
                return Err(Refusal::UnknownGroup(*group));
            }
            if let Some(placement) = self.plan.groups.get(group) {
                nodes.clone_from(&placement.nodes);
            }
            if nodes.is_empty() {
                return Err(Refusal::NoNodes(*group));
            }
        }
        self.change(|next| {
            next.groups.extend(joining);
            rebalance(next);
        });
        Ok(())
    }

    fn leave(&mut self, leaving: &[GroupId], even_the_last: bool) -> Result<(), Refusal> {
        let newest = self.newest();
        if leaving.is_empty() {
            return Err(Refusal::NoGroup);
        }
        if let Some(group) = leaving.iter().find(|group| !newest.groups.contains_key(group)) {
            return Err(Refusal::UnknownGroup(*group));
        }
        if !even_the_last && newest.groups.keys().all(|group| leaving.contains(group)) {
            return Err(Refusal::LastGroup);
        }
        self.change(|next| {
            next.groups.retain(|group, _| !leaving.contains(group));
            rebalance(next);
        });
        Ok(())
    }

    fn move_to(&mut self, shard: ShardId, group: GroupId) -> Result<(), Refusal> {
        let newest = self.newest();
        if newest.owners.get(usize::from(shard.0)).is_none() {
            return Err(Refusal::UnknownShard(shard));
        }
        if !newest.groups.contains_key(&group) || !self.may_own(group) {
            return Err(Refusal::UnknownGroup(group));
        }
        self.change(|next| next.owners[usize::from(shard.0)] = group);
        Ok(())
    }

    fn rebalance(&mut self) -> Result<(), Refusal> {
        if self.newest().groups.is_empty() {
            return Err(Refusal::NoGroup);
        }
        let mut balanced = Configuration::clone(self.newest());
        rebalance(&mut balanced);
        if balanced != **self.newest() {
            self.change(rebalance);
        }
        Ok(())
    }

    fn change(&mut self, change: impl FnOnce(&mut Configuration)) {
        let mut next = Configuration::clone(self.newest());
        next.number += 1;
        change(&mut next);
        self.configurations.push(Arc::new(next));
    }

    /// Executes a command of the log.
    pub fn execute(&mut self, command: Command) -> Reply {
        let done = match command {
            Command::Form { shards } => self.form(shards),
            Command::Join { groups } => self.by_hand(true, |master| master.join(groups)),
            Command::Leave { groups, even_the_last } => {
                self.by_hand(true, |master| master.leave(&groups, even_the_last))
            }
            Command::Move { shard, group } => {
                self.by_hand(true, |master| master.move_to(shard, group))
            }
            Command::Rebalance => self.by_hand(false, ShardMaster::rebalance),
            Command::Revise { plan, configuration } => self.revise(plan, configuration),
            Command::Set(setting) => Arc::make_mut(&mut self.plan).set(setting),
            Command::Query { .. } | Command::Plan => return self.query(&command),
        };
        match done {
            Ok(()) => Reply::Done { number: self.newest().number },
            Err(refusal) => Reply::Refused(refusal),
        }
    }

    pub(crate) fn query(&self, command: &Command) -> Reply {
        let number = match command {
            Command::Query { number: Some(number) } => Some(*number),
            Command::Plan => return Reply::Plan(self.plan.clone(), self.newest().clone()),
            // SHARDMASTER-5.
            _ if self.plan.is_splitting => self.newest().number.checked_sub(1),
            _ => None,
        };
        let place = number.and_then(|number| usize::try_from(number).ok());
        let found = place.and_then(|place| self.configurations.get(place));
        Reply::Configuration(found.unwrap_or(self.newest()).clone())
    }

    pub(crate) fn change_count(&self) -> u64 {
        // Configuration 0 has two states: before and after the shard count is set.
        2 * self.newest().number + u64::from(self.newest().shards() > 0) + self.plan.number
    }

    /// Returns the number of configurations and their approximate size in bytes.
    pub(crate) fn size(&self) -> (u64, u64) {
        let bytes = |configuration: &Arc<Configuration>| {
            4 * configuration.owners.len() as u64 + 64 * configuration.groups.len() as u64
        };
        (self.configurations.len() as u64, self.configurations.iter().map(bytes).sum())
    }

    pub(crate) fn snapshot(&self) -> Writer {
        let plain: Vec<&Configuration> =
            self.configurations.iter().map(|configuration| &**configuration).collect();
        Writer::of(match self.plan.number {
            0 => quorate_protocol::encode(&plain).into(),
            _ => [&[HAS_PLAN], &quorate_protocol::encode(&(plain, &self.plan))[..]].concat(),
        })
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, RestoreError> {
        let (configurations, plan): (Vec<Configuration>, Arc<Plan>) = match bytes {
            [HAS_PLAN, rest @ ..] => quorate_protocol::decode(rest)?,
            _ => (quorate_protocol::decode(bytes)?, Arc::default()),
        };
        let dense = configurations.iter().zip(0..).all(|(one, number)| one.number == number);
        if configurations.is_empty() || !dense {
            return Err("SHARDMASTER-1: the configurations have gaps".into());
        }
        Ok(ShardMaster { configurations: configurations.into_iter().map(Arc::new).collect(), plan })
    }
}
