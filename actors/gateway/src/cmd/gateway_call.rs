//! Calls that the gateway executes itself, and their options.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{AccessLogCall, Pause, Settings, SlowLogCall};

/// A call that the gateway executes itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GatewayCall {
    /// CLIENT LIST, KILL or UNBLOCK.
    Connections(Connections),
    /// SLOWLOG or LATENCY.
    SlowLog(SlowLogCall),
    /// New node settings from CONFIG SET.
    Configure(Settings),
    /// CLIENT PAUSE; `None` ends the pause.
    Pause(Option<Pause>),
    /// CLIENT TRACKING; `None` turns it off.
    Track(Option<Tracking>),
    /// Resets the counters to 0.
    ResetCounters,
    /// Generates a random password.
    Password {
        /// Its length in hexadecimal digits.
        digits: usize,
    },
    /// ACL LOG.
    AccessLog(AccessLogCall),
}

/// A request about the connections of all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Connections {
    /// CLIENT LIST.
    List(Selection),
    /// CLIENT KILL with filters. Returns the number of closed connections.
    Kill(Selection),
    /// CLIENT KILL with only an address. Fails if no client has it.
    KillAt(Bytes),
    /// CLIENT UNBLOCK.
    Unblock {
        /// The blocked connection.
        client: u64,
        /// Whether the client gets an error instead of the timeout reply.
        with_error: bool,
    },
}

/// A connection filter. All given conditions must match.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    /// Each condition, and whether it must hold or fail.
    pub(super) filters: Vec<(Filter, bool)>,
    /// Excludes the calling connection.
    pub(super) others_only: bool,
}

/// One condition on a connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Filter {
    Ids(Vec<u64>),
    /// Whether the client has subscriptions. `None` is a type of client that does not exist here.
    Listens(Option<bool>),
    User(Bytes),
    Peer(Bytes),
    Ip(Bytes),
    Local(Bytes),
    Name(Bytes),
    Library(Bytes),
    LibraryVersion(Bytes),
    Database(u64),
    Flags(Bytes),
    Capabilities(Bytes),
    /// At least this many seconds since it connected, and since its last command.
    Age(u64),
    Idle(u64),
}

/// A client's tracking options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tracking {
    /// The connection that receives the invalidations instead.
    pub redirect: Option<u64>,
    /// The redirect target has disconnected.
    pub is_redirect_broken: bool,
    /// The key prefixes to track (BCAST). `None` tracks the keys that the client has read.
    pub prefixes: Option<Vec<Bytes>>,
    /// Which reads are tracked.
    pub counted: TrackingMode,
    /// CLIENT CACHING has made an exception for the next command.
    pub is_exception: bool,
    /// The client passed NOLOOP. It is still notified of its own writes.
    pub without_own: bool,
}

/// Which of a client's reads are tracked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TrackingMode {
    /// All reads.
    #[default]
    All,
    /// Only reads after CLIENT CACHING YES.
    OptIn,
    /// All reads except after CLIENT CACHING NO.
    OptOut,
}

impl Tracking {
    /// Whether to track the keys that the current command reads.
    pub(crate) fn counts_reads(&self) -> bool {
        self.prefixes.is_none()
            && match self.counted {
                TrackingMode::All => true,
                TrackingMode::OptIn => self.is_exception,
                TrackingMode::OptOut => !self.is_exception,
            }
    }
}
