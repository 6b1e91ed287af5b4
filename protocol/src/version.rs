//! What two versions of the program have in common: the protocol of a link, and the feature level of a
//! log.
//!
//! Nodes of neighbouring versions form one cluster, so that it is upgraded one node after another. A link
//! speaks the newest protocol that both its ends know. What the log may hold is agreed on by each group for
//! itself: see [`FeatureLevel`].

use std::fmt;

use serde::{Deserialize, Serialize};

/// The version of what nodes say to each other.
///
/// | protocol | first spoken by | new in it |
/// |--:|---|---|
/// | 6 | 01e41cb | |
/// | 7 | 99b384f | `AskSupport` and `Supports` between membership actors; proposals with a time; operations of feature level 1 |
/// | 8 | 0a50b4f | `Ask` and `Told` between monitors |
/// | 9 | `5fba000` | `Published` between gateways |
/// | 10 | 121db9b | `UsersChanged` and `UsersKnown` between gateways |
/// | 11 | d5019e8 | histories in handshakes; the frames `Commits` and `Outdated` |
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Protocol(pub u16);

impl Protocol {
    /// The oldest that is understood here.
    pub const OLDEST: Protocol = Protocol(6);
    /// The newest that is spoken here. A new message, or a new field of one, raises it.
    pub const NEWEST: Protocol = Protocol(11);
    /// The oldest in which clients of different nodes hear each other.
    pub const MESSAGES: Protocol = Protocol(9);
    /// The oldest in which nodes tell each other that the users have changed.
    pub const USERS: Protocol = Protocol(10);
    /// The oldest in which nodes tell each other how many commits their journals have.
    pub const LINEAGE: Protocol = Protocol(11);
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Which commands the log of a group may hold, and how they are applied.
///
/// A group begins at level 0. It goes to a higher one by an entry of its log, once all its members support
/// that; an older version cannot take part from there on. What needs a level is refused before.
///
/// | level | first supported by | new in it |
/// |--:|---|---|
/// | 0 | 01e41cb | |
/// | 1 | 99b384f | times to live, transactions, databases, scripts, and versions that never come back |
/// | 2 | 1281da0 | commands by their numbers; commands that do what Redis does where they did not; scripts have the rights that Redis gives them |
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct FeatureLevel(pub u32);

impl FeatureLevel {
    /// The level of a new group.
    pub const FIRST: FeatureLevel = FeatureLevel(0);
    /// The highest that is supported here.
    pub const NEWEST: FeatureLevel = FeatureLevel(2);

    /// Whether this is the level of a new group: then it is written nowhere.
    pub fn is_first(&self) -> bool {
        *self == FeatureLevel::FIRST
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}
