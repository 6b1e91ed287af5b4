//! Messages that a migrator receives. They are plain data.

use std::sync::Arc;

use bytes::Bytes;
use derive_more::{Display, From};
use quorate_kvserver::{Cursor, Reply};
use quorate_protocol::abridged;
use quorate_rsm::{Answers, StateChanged};
use quorate_shardmaster::{Configuration, Notice, ShardId};
use serde::{Deserialize, Serialize};

/// A flag that every request id has. Without it, a node of release `703eccf6` would not send a shard in rounds.
pub const TAKES_ROUNDS: u64 = 1 << 63;

/// A message to a migrator.
#[derive(Clone, Debug, Serialize, Deserialize, From, Display)]
pub enum Message {
    /// From the rsm: the applied state or the leader has changed.
    #[serde(skip)]
    #[from]
    #[display("Stirred")]
    Stirred(StateChanged),
    /// From the rsm: replies to queries on the locally applied state.
    #[serde(skip)]
    #[display("Peeked {}", _0.len())]
    Peeked(Answers<Reply>),
    /// From the rsm: results of submitted commands.
    #[serde(skip)]
    #[display("Answered {}", _0.len())]
    Answered(Answers<Reply>),
    /// From the node: its shardmaster has restarted and lost its waiters.
    #[serde(skip)]
    MasterStarted,
    /// From a shardmaster: the next configuration.
    #[display("Told {}", _0.number)]
    Told(Arc<Configuration>),
    /// From the destination group's migrator: requests a chunk of a shard. The reply is `Pulled`.
    #[display("Pull #{} {shard}@{number}", question & 0xffff)]
    Pull {
        /// The request id, echoed in the reply. It may include [`TAKES_ROUNDS`].
        question: u64,
        /// The requested shard.
        shard: ShardId,
        /// The number of the configuration that moves the shard.
        number: u64,
        /// The position up to which the shard has been received.
        after: Cursor,
    },
    /// The reply to `Pull`.
    #[display("Pulled #{} bytes={}", question & 0xffff, piece.as_ref().map_or(0, Bytes::len))]
    Pulled {
        /// The request id.
        question: u64,
        /// The encoded chunk, or `None` if the replica has none ready.
        piece: Option<Bytes>,
        /// Checksum of the chunk.
        crc: u32,
    },
    /// From the source group's migrator: asks whether these shards have arrived. The reply is
    /// `Received`.
    #[display("Ask{}", listed(shards))]
    Ask {
        /// The shards, each with the number of the configuration that moves it.
        shards: Vec<(ShardId, u64)>,
    },
    /// From the destination group's migrator: these shards have arrived and are committed.
    #[display("Received{}", listed(shards))]
    Received {
        /// The shards, each with the number of the configuration that moved it.
        shards: Vec<(ShardId, u64)>,
    },
}

quorate_protocol::kinds!(Message {
    Stirred,
    Peeked,
    Answered,
    MasterStarted,
    Told,
    Pull,
    Pulled,
    Ask,
    Received
});

impl quorate_protocol::WireMessage for Message {
    fn class(&self) -> quorate_protocol::Class {
        match self {
            Message::Told(_) | Message::Pulled { .. } | Message::Received { .. } => {
                quorate_protocol::Class::Answer
            }
            _ => quorate_protocol::Class::Request,
        }
    }
}

impl Message {
    /// Converts a shardmaster notice. Returns `None` if it does not concern a migrator.
    pub fn of_notice(notice: Notice) -> Option<Message> {
        match notice {
            Notice::Told(configuration) => Some(Message::Told(configuration)),
            Notice::Called { .. } => None,
        }
    }
}

fn listed(shards: &[(ShardId, u64)]) -> String {
    abridged(shards.iter().map(|(shard, number)| format!("{shard}@{number}")))
}
