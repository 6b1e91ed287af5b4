//! What a call says about its connection, besides its arguments. A role that ignores it executes the plain command.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// One life of a node's gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Owner {
    /// The node's number.
    pub node: u32,
    /// A random number.
    pub life: u64,
}

/// Names one blocking command in the whole store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ticket {
    /// Its gateway.
    pub owner: Owner,
    /// Its connection there.
    pub client: u64,
    /// It differs for each command of the connection.
    pub number: u64,
}

/// Names the waiters that one gateway has in one group. The name changes when the group drops any of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RosterId(pub u32, pub u64);

/// A gateway's request about its waiters. The first three come with the blocking command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Waiting {
    /// Executes the command, and queues it if it finds nothing.
    Join(Ticket),
    /// Queues the command at this rank, unless it is known.
    Stay(Ticket, u64),
    /// Executes a command that was woken. If it finds nothing, this is like `Stay`.
    Take(Ticket, u64),
    /// Ends the wait, unless the command has been served.
    Leave(Ticket),
    /// Ends the wait of a client that is gone.
    GiveBack(Ticket),
    /// The gateway is alive.
    Renew(Owner),
    /// The gateway seems to be dead.
    Silent(Owner),
    /// A read that waits for woken commands with a higher number than this.
    Poll(Owner, RosterId, u64),
}

/// A connection that has sent `CLIENT TRACKING`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tracker {
    /// Its gateway.
    pub owner: Owner,
    /// Its number there.
    pub client: u64,
    /// Its requests below this number have come before the write.
    pub seq: u64,
    /// Whether it hears of this write, unless the request changes the key again.
    pub hears: bool,
}

/// The subscribers that a script may count: names, each with its number of clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscribers {
    /// Those of channels.
    pub channels: Vec<(Bytes, u64)>,
    /// Those of patterns.
    pub patterns: Vec<(Bytes, u64)>,
    /// Those of shard channels.
    pub shard_channels: Vec<(Bytes, u64)>,
}

/// What a call says about its connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Attachment {
    /// For a blocking command.
    pub waiting: Option<Waiting>,
    /// The changes of this write are marked as those of a connection with `NOLOOP`.
    pub author: Option<Tracker>,
    /// Whether a script's reply names the keys that it has read.
    pub tells_reads: bool,
    /// For a script.
    pub subscribers: Subscribers,
    /// For a command on JSON or indexes.
    #[serde(default)]
    pub module: ForModule,
    /// For a command with a session, of which each group may get only a part: the checksum of all its arguments.
    #[serde(default)]
    pub checksum: Option<u32>,
}

/// Fields are encoded by position, so only the last ones can be left out.
impl Serialize for Attachment {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Attachment { waiting, author, tells_reads, subscribers, module, checksum } = self;
        if checksum.is_some() {
            (waiting, author, tells_reads, subscribers, module, checksum).serialize(serializer)
        } else if !module.is_unused() {
            (waiting, author, tells_reads, subscribers, module).serialize(serializer)
        } else {
            (waiting, author, tells_reads, subscribers).serialize(serializer)
        }
    }
}

/// What the commands need that Redis has in modules.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ForModule {
    /// Some of their replies have another shape in RESP3.
    pub is_resp3: bool,
    pub(crate) probe: Option<crate::probing::Probe>,
}

impl ForModule {
    fn is_unused(&self) -> bool {
        *self == ForModule::default()
    }
}
