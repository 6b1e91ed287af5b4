//! Maps the slots of a log to their configurations.
//!
//! The configuration is part of the replicated state (PMS, section 3; *Reconfiguring a State
//! Machine*, Lamport, Malkhi and Zhou, 2010, R-alpha). A configuration chosen in slot i takes
//! effect at slot i + [`ALPHA`]. So the log below a slot determines the configurations of the next
//! [`ALPHA`] slots.
//!
//! At most one configuration is pending, that is, chosen but not yet in effect. A configuration
//! entry is ignored if it is less than [`ALPHA`] slots after the last valid one. So each valid
//! configuration derives from its predecessor, whichever node proposed it.

use std::collections::BTreeMap;

use quorate_protocol::{
    Configuration, NodeId, decode, encode,
    log::{Index, Position, Proposal, ProposalId},
};

use crate::messages::{Slot, Value};

/// A configuration takes effect this many slots after the slot in which it is chosen.
pub const ALPHA: u64 = 256;

/// The error for a configuration entry that holds no valid configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a configuration cannot be read: {0}")]
pub struct NoConfiguration(pub String);

/// Wraps a configuration in an engine-internal proposal. Its `seq` is 0; all other proposals count
/// from 1. The pair of `proposer` and `epoch` identifies it and must never be reused.
pub fn configuration_proposal(
    proposer: NodeId,
    epoch: u64,
    configuration: &Configuration,
) -> Proposal {
    Proposal::new(ProposalId { node: proposer, life: epoch, seq: 0 }, encode(configuration))
}

/// Whether the proposal is internal to the engine, rather than a state machine command.
pub fn is_own(id: ProposalId) -> bool {
    id.seq == 0
}

/// Decodes the configuration in `value`. Returns `None` if it is not a configuration entry.
///
/// # Errors
/// The entry is undecodable, has no voters or is joint. Every replica ignores such an entry.
pub fn configuration_of(value: &Value) -> Option<Result<Configuration, NoConfiguration>> {
    let proposal = value.as_ref().filter(|proposal| is_own(proposal.id))?;
    let configuration: Configuration = match decode(&proposal.command) {
        Ok(configuration) => configuration,
        Err(error) => return Some(Err(NoConfiguration(error.to_string()))),
    };
    let refuse = |why: &str| Some(Err(NoConfiguration(why.into())));
    if configuration.voters.is_empty() {
        return refuse("it has no voters");
    }
    if configuration.is_joint() {
        return refuse("Paxos does not support joint configurations");
    }
    Some(Ok(configuration))
}

/// Returns the slot at which the position's newest configuration takes effect, if it is still
/// pending.
pub fn pending_until(position: &Position) -> Option<Slot> {
    position.configuration.is_joint().then_some(Slot(position.term.saturating_add(ALPHA)))
}

/// Returns the first slot whose configuration `position` does not determine.
pub fn foreseen(position: &Position) -> Slot {
    Slot(position.index.0.saturating_add(1).saturating_add(ALPHA))
}

/// Returns the configuration of `slot`, and the first slot known to have a different one. `slot`
/// must lie between `position` and its [horizon](foreseen).
pub fn ruler(position: &Position, slot: Slot) -> (Configuration, Option<Slot>) {
    let newest = &position.configuration;
    match pending_until(position) {
        Some(until) if slot < until => {
            let former = Configuration {
                voters: newest.outgoing.clone(),
                outgoing: [].into(),
                ..newest.clone()
            };
            (former, Some(until))
        }
        _ => (Configuration { outgoing: [].into(), ..newest.clone() }, None),
    }
}

/// Whether this generation of a node is a former member.
pub fn is_former(configuration: &Configuration, node: NodeId) -> bool {
    let last = configuration.lives.get(&node.machine()).map_or(0, |generation| generation.number);
    node.generation() <= last && !configuration.members().contains(&node)
}

/// The configurations of a log, from a base position up to the first unknown slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    /// The earliest known position.
    base: Position,
    /// The valid configuration entries after `base`.
    entries: BTreeMap<Slot, Configuration>,
    /// Every entry below this slot has been processed or is covered by `base`.
    known: Slot,
}

impl Membership {
    /// The membership of a new group. `configuration` is in effect from slot 1.
    pub fn formed(configuration: Configuration) -> Self {
        Membership::after(Position { configuration, ..Position::default() })
    }

    /// The membership at a position, with no later entries known.
    pub fn after(position: Position) -> Self {
        let known = Slot(position.index.0 + 1);
        Membership { base: position, entries: BTreeMap::new(), known }
    }

    /// All entries below this slot are accounted for. Configurations are known for [`ALPHA`] more slots.
    pub fn known(&self) -> Slot {
        self.known
    }

    /// The earliest known position.
    pub fn base(&self) -> &Position {
        &self.base
    }

    /// Returns the known configurations after `index`, including the base configuration if the base
    /// is after `index`.
    pub fn since(&self, index: Index) -> impl Iterator<Item = &Configuration> {
        let base = (self.base.index > index).then_some(&self.base.configuration);
        self.entries.range(Slot(index.0 + 1)..).map(|(_, configuration)| configuration).chain(base)
    }

    /// Returns the position after the last known entry.
    pub fn newest(&self) -> Position {
        self.at(Index(self.known.0 - 1))
    }

    /// Returns the position at `index`, which must be at or after the base and below
    /// [`Membership::known`].
    ///
    /// The result depends only on `index`, and holds the newest valid configuration up to there. If
    /// that configuration does not yet apply to the next slot, `outgoing` holds the current voters
    /// and `term` holds the slot of the configuration entry.
    pub fn at(&self, index: Index) -> Position {
        let base = &self.base;
        let mut below = self.entries.range(..=Slot(index.0));
        let (entry, newest, former) = match below.next_back() {
            Some((slot, newest)) => {
                let former = below.next_back().map_or(&base.configuration, |(_, former)| former);
                (slot.0, newest, &former.voters)
            }
            None => (base.term, &base.configuration, &base.configuration.outgoing),
        };
        let mut configuration = Configuration { outgoing: [].into(), ..newest.clone() };
        let is_pending = index.0 + 1 < entry.saturating_add(ALPHA) && entry > 0;
        if is_pending {
            configuration.outgoing = former.clone();
        }
        let term = if configuration.is_joint() { entry } else { 0 };
        Position { index, log_index: index.0, term, configuration }
    }

    /// Processes the value chosen in slot [`Membership::known`]. Returns whether it added a
    /// configuration.
    ///
    /// # Errors
    /// The value is an invalid configuration entry. It has no effect.
    pub fn learn(&mut self, value: &Value) -> Result<bool, NoConfiguration> {
        let slot = self.known;
        let is_void =
            value.as_ref().is_some_and(|p| is_own(p.id)) && self.newest().configuration.is_joint();
        self.known = slot.next();
        match configuration_of(value) {
            None => Ok(false),
            Some(Err(error)) => Err(error),
            Some(Ok(_)) if is_void => Ok(false),
            Some(Ok(configuration)) => {
                self.entries.insert(slot, configuration);
                Ok(true)
            }
        }
    }

    /// Discards the history before `slot - 1`. Callers must not ask for earlier positions
    /// afterwards.
    pub fn forget(&mut self, slot: Slot) {
        let last = slot.0.min(self.known.0).saturating_sub(1);
        if last > self.base.index.0 {
            self.base = self.at(Index(last));
            self.entries = self.entries.split_off(&Slot(last + 1));
        }
    }
}
