//! Compatibility between versions: the protocol of a link, and the feature level of a log.
//!
//! Nodes of adjacent versions can form one cluster, which allows rolling upgrades. A link uses the
//! newest protocol that both ends support. Each group separately agrees on the commands that its
//! log may hold: see [`FeatureLevel`].

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::Rules;

/// The version of the protocol between nodes.
///
/// | protocol | release | new in it |
/// |--:|---|---|
/// | 25 | 703eccf6 | |
/// | 26 | unreleased | queries of debug endpoints for a caller without a login; readings of clocks, requests that expire, full disks in loans, and loans that end by themselves |
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[serde(transparent)]
pub struct Protocol(pub u16);

impl Protocol {
    /// The oldest protocol that this build supports: that of the last release.
    pub const OLDEST: Protocol = Protocol(25);
    /// The newest protocol that this build supports. All changes between two releases share one.
    pub const NEWEST: Protocol = Protocol(26);
    /// The first protocol in which debug endpoints tell each other that a caller has no login.
    pub const ANONYMOUS_QUERIES: Protocol = Protocol(26);
    /// The first protocol in which nodes compare their wall clocks, and requests expire.
    pub const WALL_CLOCKS: Protocol = Protocol(26);
    /// The first protocol in which a lender says that its disks are full, and a loan may end by itself.
    pub const LOANS_OF_LEVEL_14: Protocol = Protocol(26);
}

/// Determines which commands a group's log may hold, and how they are applied.
///
/// A log starts at level 0. A group's next entry raises it to [`FeatureLevel::OLDEST`], so nothing is served below that. A further
/// entry raises it once all members support a higher level. Older versions cannot participate after that. A command is refused
/// until the group reaches its level. [`Rules`] says what each level changes.
#[derive(Display)]
#[display("{_0}")]
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct FeatureLevel(pub u32);

impl FeatureLevel {
    /// The level of an empty log.
    pub const FIRST: FeatureLevel = FeatureLevel(0);
    /// The lowest level at which this build serves: that of the last release.
    pub const OLDEST: FeatureLevel = FeatureLevel(13);
    /// The highest level that this build supports. All changes between two releases share one.
    pub const NEWEST: FeatureLevel = FeatureLevel(14);

    /// Whether this is the level of an empty log, which is never serialized.
    pub fn is_first(&self) -> bool {
        *self == FeatureLevel::FIRST
    }

    /// Whether a group may serve at this level.
    pub fn is_served(self) -> bool {
        self >= FeatureLevel::OLDEST
    }

    /// How entries are applied at this level.
    #[inline]
    pub fn rules(self) -> Rules {
        Rules(self)
    }
}
