//! Network fault injection, per link and direction.
//!
//! The rules are pure, and both the cluster actor and the simulator use them. Any code that handles
//! an envelope from a to b applies the faults of a → b. In a real cluster both ends do so, and a
//! fault set at both ends therefore applies twice.

use std::time::Duration;

use quorate_protocol::NodeId;
use quorate_runtime::{Class, Rng};
use serde::{Deserialize, Serialize};

/// A probability of 1.
pub const PERMILLE_MAX: u64 = 1000;

/// The faults for one direction of one link. The default injects none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Switches {
    /// Drops all envelopes.
    pub cut: bool,
    /// Drops requests but delivers replies. The labs call such a receiver deaf.
    pub deaf: bool,
    /// Probability of dropping an envelope, per mille.
    pub drop_permille: u64,
    /// Probability of dropping a reply, per mille. The request still takes effect.
    pub reply_loss_permille: u64,
    /// Probability of duplicating an envelope, per mille.
    pub duplicate_permille: u64,
    /// Minimum delay in microseconds. Varying delays reorder envelopes.
    pub delay_us_min: u64,
    /// Maximum delay in microseconds.
    pub delay_us_max: u64,
}

impl Switches {
    /// Drops all envelopes.
    pub const CUT: Switches = Switches { cut: true, ..Switches::NONE };
    /// Delivers every envelope once, without delay.
    pub const NONE: Switches = Switches {
        cut: false,
        deaf: false,
        drop_permille: 0,
        reply_loss_permille: 0,
        duplicate_permille: 0,
        delay_us_min: 0,
        delay_us_max: 0,
    };

    fn check(&self) -> Result<(), FaultsError> {
        for (what, permille) in [
            ("drop_permille", self.drop_permille),
            ("reply_loss_permille", self.reply_loss_permille),
            ("duplicate_permille", self.duplicate_permille),
        ] {
            if permille > PERMILLE_MAX {
                return Err(FaultsError::Permille { what, permille });
            }
        }
        let (min, max) = (self.delay_us_min, self.delay_us_max);
        if min > max { Err(FaultsError::Delay { min, max }) } else { Ok(()) }
    }

    fn delay(&self, rng: &mut Rng) -> Duration {
        if self.delay_us_max == 0 {
            return Duration::ZERO;
        }
        let us = Duration::from_micros;
        rng.within(us(self.delay_us_min), us(self.delay_us_max))
    }
}

/// One direction of one link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LinkFaults {
    /// The sender's node.
    pub from: NodeId,
    /// The receiver's node.
    pub to: NodeId,
    /// The faults for this direction. They override the network-wide ones.
    pub switches: Switches,
}

/// An invalid fault configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FaultsError {
    /// A probability exceeds 1000 per mille.
    #[error("{what} is {permille}, but must be from 0 to {PERMILLE_MAX}")]
    Permille {
        /// The switch.
        what: &'static str,
        /// Its value.
        permille: u64,
    },
    /// The minimum delay exceeds the maximum.
    #[error("delay_us_min is {min}, above delay_us_max, which is {max}")]
    Delay {
        /// `delay_us_min`.
        min: u64,
        /// `delay_us_max`.
        max: u64,
    },
    /// One direction is named twice.
    #[error("the link {from} to {to} is listed twice")]
    Twice {
        /// The sender's node.
        from: NodeId,
        /// The receiver's node.
        to: NodeId,
    },
}

/// Why an envelope is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The link is cut.
    Cut,
    /// The receiver is deaf to requests.
    Deaf,
    /// The envelope was dropped at random.
    DropReason,
    /// A reply was dropped at random.
    ReplyLost,
}

/// The outcome for an envelope: zero, one or two deliveries, each with a delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The envelope is dropped.
    Lost(Loss),
    /// The envelope is delivered after this delay.
    Once(Duration),
    /// The envelope is delivered twice, after these delays.
    Twice(Duration, Duration),
}

impl Verdict {
    /// The delay of each delivery.
    pub fn delays(self) -> impl Iterator<Item = Duration> {
        let (first, second) = match self {
            Verdict::Lost(_) => (None, None),
            Verdict::Once(delay) => (Some(delay), None),
            Verdict::Twice(first, second) => (Some(first), Some(second)),
        };
        first.into_iter().chain(second)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Plain {
    #[serde(default)]
    everywhere: Switches,
    #[serde(default)]
    links: Vec<LinkFaults>,
}

/// The faults of a network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Plain", into = "Plain")]
pub struct Faults {
    everywhere: Switches,
    /// Ordered by direction.
    links: Vec<LinkFaults>,
}

impl TryFrom<Plain> for Faults {
    type Error = FaultsError;

    fn try_from(plain: Plain) -> Result<Self, FaultsError> {
        Faults::new(plain.everywhere, plain.links)
    }
}

impl From<Faults> for Plain {
    fn from(faults: Faults) -> Plain {
        Plain { everywhere: faults.everywhere, links: faults.links }
    }
}

impl Faults {
    /// No faults.
    pub fn none() -> Self {
        Faults::default()
    }

    /// Applies `everywhere` to all links that `links` does not override.
    pub fn new(everywhere: Switches, mut links: Vec<LinkFaults>) -> Result<Self, FaultsError> {
        everywhere.check()?;
        links.sort_by_key(|link| (link.from, link.to));
        for link in &links {
            link.switches.check()?;
        }
        for pair in links.windows(2) {
            let (from, to) = (pair[1].from, pair[1].to);
            if (pair[0].from, pair[0].to) == (from, to) {
                return Err(FaultsError::Twice { from, to });
            }
        }
        Ok(Faults { everywhere, links })
    }

    /// Sets the switches of the direction `from` → `to`.
    pub fn set(&mut self, from: NodeId, to: NodeId, switches: Switches) -> Result<(), FaultsError> {
        switches.check()?;
        match self.find(from, to) {
            Ok(at) => self.links[at].switches = switches,
            Err(at) => self.links.insert(at, LinkFaults { from, to, switches }),
        }
        Ok(())
    }

    /// Cuts both directions between two nodes.
    pub fn cut(&mut self, one: NodeId, other: NodeId) {
        for (from, to) in [(one, other), (other, one)] {
            let switches = Switches { cut: true, ..*self.switches(from, to) };
            self.set(from, to, switches).expect("they were checked when they were set");
        }
    }

    /// Removes the override for the direction `from` → `to`.
    pub fn heal(&mut self, from: NodeId, to: NodeId) {
        if let Ok(at) = self.find(from, to) {
            self.links.remove(at);
        }
    }

    /// Returns the switches in effect from `from` to `to`.
    pub fn switches(&self, from: NodeId, to: NodeId) -> &Switches {
        self.find(from, to).map_or(&self.everywhere, |at| &self.links[at].switches)
    }

    /// Returns whether the direction `from` → `to` is cut.
    pub fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.switches(from, to).cut
    }

    /// Returns whether no faults are set.
    pub fn is_none(&self) -> bool {
        self.links.is_empty() && self.everywhere == Switches::NONE
    }

    /// Decides the outcome for one envelope. A link without faults consumes no random numbers.
    pub fn decide(&self, from: NodeId, to: NodeId, class: Class, rng: &mut Rng) -> Verdict {
        let switches = self.switches(from, to);
        let mut strikes = |permille: u64| permille > 0 && rng.permille(permille);
        if switches.cut {
            return Verdict::Lost(Loss::Cut);
        }
        if switches.deaf && class == Class::Request {
            return Verdict::Lost(Loss::Deaf);
        }
        if strikes(switches.drop_permille) {
            return Verdict::Lost(Loss::DropReason);
        }
        if class == Class::Answer && strikes(switches.reply_loss_permille) {
            return Verdict::Lost(Loss::ReplyLost);
        }
        let twice = strikes(switches.duplicate_permille);
        let first = switches.delay(rng);
        if twice { Verdict::Twice(first, switches.delay(rng)) } else { Verdict::Once(first) }
    }

    fn find(&self, from: NodeId, to: NodeId) -> Result<usize, usize> {
        self.links.binary_search_by_key(&(from, to), |link| (link.from, link.to))
    }
}
