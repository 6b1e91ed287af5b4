//! Queries between the debug endpoints of nodes. They are encoded as JSON, so that versions may
//! differ in their fields.

use std::{collections::BTreeMap, sync::Mutex};

use bytes::Bytes;
use derive_more::Display;
use quorate_protocol::{Name, NodeId, decode};
use quorate_runtime::{Class, DecodeError, Inbox, WireMessage, lock};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};

/// The maximum number of queued queries from other nodes. Further ones are dropped.
const QUERIES_MAX: usize = 64;

/// A message between the debug endpoints of two nodes.
#[derive(Serialize, Deserialize, Display)]
pub(super) enum Message {
    /// A [`Query`](super::local::Query) as JSON.
    #[display("Query {id}")]
    Query { id: u64, json: Bytes },
    /// The answer or an error text, as JSON.
    #[display("Reply {id}")]
    Reply { id: u64, json: Bytes },
}

quorate_runtime::kinds!(Message { Query, Reply });

impl WireMessage for Message {
    fn class(&self) -> Class {
        match self {
            Message::Query { .. } => Class::Request,
            Message::Reply { .. } => Class::Answer,
        }
    }
}

pub(super) type Incoming = (NodeId, u64, Bytes);

/// When a node stopped replying, and when it was last asked.
pub(super) struct Silence {
    pub(super) since: Instant,
    pub(super) asked: Instant,
}

#[derive(Default)]
pub(super) struct Outgoing {
    pub(super) last_id: u64,
    pub(super) pending: BTreeMap<(NodeId, u64), oneshot::Sender<Bytes>>,
    pub(super) silent: BTreeMap<NodeId, Silence>,
}

/// The inbox of a node's debug endpoints. Open it under the node's name with
/// [`Role::Outside`](quorate_protocol::Role::Outside).
pub struct Exchange {
    queries: mpsc::Sender<Incoming>,
    /// The other end of `queries`, until the server takes it.
    pub(super) receiver: Mutex<Option<mpsc::Receiver<Incoming>>>,
    pub(super) outgoing: Mutex<Outgoing>,
}

impl Exchange {
    /// Creates an exchange. Its ids follow `last_id`, which should differ between the runs of a node.
    pub fn new(last_id: u64) -> Self {
        let (queries, receiver) = mpsc::channel(QUERIES_MAX);
        let outgoing = Mutex::new(Outgoing { last_id, ..Outgoing::default() });
        Exchange { queries, receiver: Mutex::new(Some(receiver)), outgoing }
    }

    /// Returns a new id for a query or a relayed backup.
    pub(super) fn next_id(&self) -> u64 {
        let mut outgoing = lock(&self.outgoing);
        outgoing.last_id += 1;
        outgoing.last_id
    }
}

impl Inbox for Exchange {
    fn deliver(&self, from: Name, body: &[u8]) -> Result<(), DecodeError> {
        let node = from.node.machine();
        // A query is dropped if the queue is full, and a reply if nothing awaits it.
        match decode(body).map_err(|error| DecodeError(error.to_string()))? {
            Message::Query { id, json } => _ = self.queries.try_send((node, id, json)),
            Message::Reply { id, json } => {
                let mut outgoing = lock(&self.outgoing);
                outgoing.silent.remove(&node);
                _ = outgoing.pending.remove(&(node, id)).map(|reply| reply.send(json));
            }
        }
        Ok(())
    }
}
