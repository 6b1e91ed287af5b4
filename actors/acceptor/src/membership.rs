//! Maps the slots of a log to their configurations.
//!
//! The configuration is part of the replicated state (PMS, section 3; *Reconfiguring a State Machine*, Lamport, Malkhi
//! and Zhou, 2010, R-alpha): one that is chosen in slot i rules from slot i + [`ALPHA`] on. So the log below a slot
//! determines the configurations of the next [`ALPHA`] slots.
//!
//! At most one configuration is pending, chosen and not ruling yet: an entry that stands less than [`ALPHA`] above the
//! last one that had an effect is void. So each configuration that has an effect was made out of the one before it,
//! whichever node proposed it.

use std::{collections::BTreeMap, fmt};

use quorate_protocol::{
    Configuration, NodeId, decode, encode,
    log::{Index, Position, Proposal, ProposalId},
};

use crate::messages::{Slot, Value};

/// How many slots above its own a configuration begins to rule.
pub const ALPHA: u64 = 256;

/// Bytes that are no configuration, in the place of one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NoConfiguration(pub String);

impl fmt::Display for NoConfiguration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a configuration cannot be read: {}", self.0)
    }
}

impl std::error::Error for NoConfiguration {}

/// A configuration as a proposal of the engine's own: the seqs of all others count from 1.
/// `proposer` and `life` name it, and must do so for good.
pub fn configuration_proposal(
    proposer: NodeId,
    life: u64,
    configuration: &Configuration,
) -> Proposal {
    Proposal::new(ProposalId { node: proposer, life, seq: 0 }, encode(configuration))
}

/// Whether this is the engine's own, and not for the machine.
pub fn is_own(id: ProposalId) -> bool {
    id.seq == 0
}

/// The configuration that a value is, if it is one.
///
/// # Errors
/// What stands there is none, or one that cannot rule. It has no effect, on any replica.
pub fn configuration_of(value: &Value) -> Option<Result<Configuration, NoConfiguration>> {
    let proposal = value.as_ref().filter(|proposal| is_own(proposal.id))?;
    let configuration: Configuration = match decode(&proposal.command) {
        Ok(configuration) => configuration,
        Err(error) => return Some(Err(NoConfiguration(error.to_string()))),
    };
    let refuse = |why: &str| Some(Err(NoConfiguration(why.into())));
    if configuration.voters.is_empty() {
        return refuse("nobody has a vote");
    }
    if configuration.is_joint() {
        return refuse("two of them would rule together");
    }
    Some(Ok(configuration))
}

/// The first slot that the newest configuration of a position rules, if that is above the position.
pub fn pending_until(position: &Position) -> Option<Slot> {
    position.configuration.is_joint().then_some(Slot(position.term.saturating_add(ALPHA)))
}

/// The first slot about whose ruler a position says nothing.
pub fn foreseen(position: &Position) -> Slot {
    Slot(position.index.0.saturating_add(1).saturating_add(ALPHA))
}

/// The configuration of a slot between a position and what it [foresees](foreseen), and the first slot known to have
/// another one.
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

/// Whether this life of a machine was a member before, and is none any more.
pub fn is_former(configuration: &Configuration, node: NodeId) -> bool {
    let last = configuration.lives.get(&node.home()).map_or(0, |life| life.number);
    node.life() <= last && !configuration.members().contains(&node)
}

/// The configurations of a log, from some place on, as far as everything is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    /// Where knowledge begins.
    base: Position,
    /// Those that stand above and have an effect.
    entries: BTreeMap<Slot, Configuration>,
    /// Every entry below has been seen, or is covered by `base`.
    known: Slot,
}

impl Membership {
    /// Of a group that was formed so: this rules from slot 1 on.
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

    /// Where knowledge begins.
    pub fn base(&self) -> &Position {
        &self.base
    }

    /// The configurations that stand above an index, as far as they are known, and the one with which
    /// knowledge begins if that is above it too.
    pub fn since(&self, index: Index) -> impl Iterator<Item = &Configuration> {
        let base = (self.base.index > index).then_some(&self.base.configuration);
        self.entries.range(Slot(index.0 + 1)..).map(|(_, configuration)| configuration).chain(base)
    }

    /// Where the log stands after everything that is known.
    pub fn newest(&self) -> Position {
        self.at(Index(self.known.0 - 1))
    }

    /// Where the log stands at an index, from the base on and below [`Membership::known`]. It depends on
    /// the index alone: the newest configuration that stands there and has an effect; while it does not
    /// rule the next slot, with the voters that do as `outgoing`, and the slot where it stands as `term`.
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

    /// Takes what was chosen in the slot [`Membership::known`]. Answers whether there is a newer
    /// configuration now.
    ///
    /// # Errors
    /// What stands there is none, though it should be. It has no effect.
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

    /// Nobody will ask for a position below the one before `slot`.
    pub fn forget(&mut self, slot: Slot) {
        let last = slot.0.min(self.known.0).saturating_sub(1);
        if last > self.base.index.0 {
            self.base = self.at(Index(last));
            self.entries = self.entries.split_off(&Slot(last + 1));
        }
    }
}
