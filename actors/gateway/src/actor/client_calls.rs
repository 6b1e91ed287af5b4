//! CLIENT LIST, KILL and UNBLOCK, which every node executes for its own connections.
//!
//! The caller waits for the nodes that are linked, but not for long. A KILL is repeated until each node has answered, so a
//! revoked user cannot outlast it at a node that was cut off.

use std::collections::{BTreeMap, BTreeSet};

use quorate_protocol::NodeId;
use serde::{Deserialize, Serialize};

use crate::{ConnectionId, Connections, Seq, resp::Value};

/// Stands for a caller at any node. Its [`Seq`] is a key of [`ClientCalls::running`].
const OWN: ConnectionId = ConnectionId(u64::MAX - 3);
/// A caller waits this long for a node.
const ANSWER_US: u64 = 1_000_000;
/// The most calls that are repeated for silent nodes.
const REPEATED_MAX: usize = 1024;

/// A call, as a node gets it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Question {
    pub(super) id: u64,
    pub(super) caller: u64,
    pub(super) call: Connections,
    /// How long ago it was made. A younger connection is not meant.
    pub(super) age_us: u64,
}

/// The result at one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Answer {
    pub(super) id: u64,
    pub(super) count: u64,
    pub(super) lines: String,
}

/// The reply to a caller, and whether the call has selected that caller for closing.
pub(super) struct Reply {
    pub(super) to: (ConnectionId, Seq),
    pub(super) value: Value,
    pub(super) ends_caller: bool,
}

struct Call {
    question: Question,
    since_us: u64,
    /// Until the caller has its reply: its request, and whether it closes itself.
    request: Option<(Seq, bool)>,
    silent: BTreeSet<NodeId>,
    answers: BTreeMap<NodeId, Answer>,
}

/// The calls of this node's clients, and the questions that this node is answering.
#[derive(Default)]
pub(super) struct ClientCalls {
    calls: Vec<Call>,
    /// How many of them have a caller that waits.
    callers: usize,
    /// The node and id of each question whose blocked client has not left yet.
    running: BTreeMap<u64, (NodeId, u64)>,
    last_key: u64,
}

impl ClientCalls {
    pub(super) fn begin(
        &mut self,
        question: Question,
        request: (Seq, bool),
        nodes: BTreeSet<NodeId>,
        now_us: u64,
    ) {
        let (request, answers) = (Some(request), BTreeMap::new());
        self.callers += 1;
        self.calls.push(Call { question, since_us: now_us, request, silent: nodes, answers });
    }

    pub(super) fn on_answer(&mut self, node: NodeId, answer: Answer) {
        if let Some(call) = self.calls.iter_mut().find(|call| call.question.id == answer.id)
            && call.silent.remove(&node)
            && call.request.is_some()
        {
            call.answers.insert(node, answer);
        }
    }

    /// Takes the replies that are due. This node always answers, and another one may if it `is_linked`.
    pub(super) fn take_replies(
        &mut self,
        me: NodeId,
        is_linked: impl Fn(NodeId) -> bool,
        now_us: u64,
    ) -> Vec<Reply> {
        let mut replies = vec![];
        if self.callers == 0 {
            return replies;
        }
        for call in &mut self.calls {
            let is_in_time = now_us < call.since_us + ANSWER_US;
            let waits =
                call.silent.iter().any(|node| *node == me || is_in_time && is_linked(*node));
            if let Some((seq, ends_caller)) = call.request.take_if(|_| !waits) {
                let answers = std::mem::take(&mut call.answers);
                let count = answers.values().map(|answer| answer.count).sum();
                let value = call
                    .question
                    .call
                    .reply(count, answers.into_values().map(|it| it.lines).collect());
                replies.push(Reply {
                    to: (ConnectionId(call.question.caller), seq),
                    value,
                    ends_caller,
                });
            }
        }
        self.callers -= replies.len();
        self.calls.retain(|it| {
            it.request.is_some() || it.question.call.closes() && !it.silent.is_empty()
        });
        if self.calls.len() > REPEATED_MAX
            && let Some(oldest) = self.calls.iter().position(|call| call.request.is_none())
        {
            self.calls.remove(oldest);
        }
        replies
    }

    /// The calls that close connections, and that this node has not answered.
    pub(super) fn repeated(&self, node: NodeId, now_us: u64) -> Vec<Question> {
        let open =
            self.calls.iter().filter(|it| it.question.call.closes() && it.silent.contains(&node));
        open.map(|it| Question { age_us: now_us - it.since_us, ..it.question.clone() }).collect()
    }

    /// Returns the caller under which a question of this node runs.
    pub(super) fn run(&mut self, node: NodeId, id: u64) -> (ConnectionId, Seq) {
        self.last_key += 1;
        self.running.insert(self.last_key, (node, id));
        (OWN, Seq(self.last_key))
    }

    /// Ends such a question, and returns its node and id.
    pub(super) fn end(&mut self, Seq(key): Seq) -> Option<(NodeId, u64)> {
        self.running.remove(&key)
    }
}
