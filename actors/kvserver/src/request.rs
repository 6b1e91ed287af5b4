//! Messages between clerks and the kvserver.

use std::fmt;

use quorate_protocol::{NodeId, Protocol};
use quorate_rsm::{Answers, Outbox, Outcome, Request};
use serde::{Deserialize, Serialize};

use crate::{Envelope, LoanMessage, Op, Peer, Reply};

/// A message to the kvserver.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Message {
    /// From a clerk: execute these operations. Each gets its own reply in a [`Served`].
    Serve {
        /// The message's sequence number, from 1 at each start of the clerk. Duplicates are
        /// ignored.
        number: u64,
        /// The operations, each with a transmission number. A retry keeps its client and serial but
        /// gets a new transmission number.
        requests: Vec<(u64, Request<Op>)>,
        /// The agreed wall time after which they must not take effect, in Unix milliseconds; 0 for never.
        #[serde(default, skip_serializing_if = "is_never")]
        expires_ms: u64,
    },
    /// From a sessionless clerk: execute each operation at most once for this message. A retry
    /// counts as a new operation. Each gets its own reply in a [`Served`].
    ServeSessionless {
        /// Identifies this run of the clerk. Replies echo it.
        client_id: u64,
        /// Reads and versioned Puts, each with a transmission number.
        ops: Vec<(u64, Op)>,
    },
    /// From the rsm: outcomes of operations submitted under the server's own session.
    #[serde(skip)]
    AnsweredOwn {
        /// The server's session. Serials are unique only within it.
        session: u64,
        /// Outcomes by the server's serial.
        answers: Answers<Reply>,
    },
    /// From the rsm: outcomes of a clerk's operations.
    #[serde(skip)]
    Answered {
        /// The clerk's node.
        to: NodeId,
        /// Identifies the run of the clerk. Serials are unique only within it.
        client_id: u64,
        /// Outcomes by transmission number.
        answers: Answers<Reply>,
    },
    /// From a kvserver of any group: put these messages into the log.
    Loans {
        /// The sender's group.
        from: Peer,
        /// The messages.
        messages: Vec<LoanMessage>,
    },
    /// From the rsm: the loan messages of newly applied entries.
    #[serde(skip)]
    Outbox {
        /// The messages.
        envelopes: Vec<Envelope>,
        /// Whether this node leads the group.
        is_leader: bool,
    },
    /// From the rsm: outcomes of loan messages, or the result of a poll.
    #[serde(skip)]
    Relayed(Answers<Reply>),
}

fn is_never(expires_ms: &u64) -> bool {
    *expires_ms == 0
}

impl From<Outbox<Vec<Envelope>>> for Message {
    fn from(Outbox { messages, is_leader }: Outbox<Vec<Envelope>>) -> Message {
        Message::Outbox { envelopes: messages.unwrap_or_default(), is_leader }
    }
}

quorate_runtime::kinds!(Message {
    Serve,
    ServeSessionless,
    AnsweredOwn,
    Answered,
    Loans,
    Outbox,
    Relayed
});

impl quorate_runtime::WireMessage for Message {
    fn class(&self) -> quorate_runtime::Class {
        quorate_runtime::Class::Request
    }

    fn protocol(&self) -> Protocol {
        match self {
            Message::Serve { expires_ms: 1.., .. } => Protocol::WALL_CLOCKS,
            Message::Loans { messages, .. } if messages.iter().any(LoanMessage::is_newest) => {
                Protocol::LOANS_OF_LEVEL_14
            }
            _ => Protocol::OLDEST,
        }
    }

    fn lower_to(&mut self, protocol: Protocol) {
        match self {
            Message::Serve { expires_ms, .. } if protocol < Protocol::WALL_CLOCKS => {
                *expires_ms = 0
            }
            Message::Loans { messages, .. } if protocol < Protocol::LOANS_OF_LEVEL_14 => {
                messages.iter_mut().for_each(LoanMessage::omit_newest)
            }
            _ => {}
        }
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Message::Serve { requests, .. } => {
                write!(f, "Serve")?;
                for (_, request) in requests.iter().take(4) {
                    let (client, op) = (request.client_id & 0xffff, request.command.kind());
                    write!(f, " {client:04x}.{} {op}", request.serial)?;
                }
                match requests.len() {
                    0..=4 => Ok(()),
                    n => write!(f, " and {} more", n - 4),
                }
            }
            Message::ServeSessionless { client_id, ops } => {
                write!(f, "ServeSessionless")?;
                for (copy, op) in ops.iter().take(4) {
                    write!(f, " {:04x}.{copy} {}", client_id & 0xffff, op.kind())?;
                }
                match ops.len() {
                    0..=4 => Ok(()),
                    n => write!(f, " and {} more", n - 4),
                }
            }
            Message::AnsweredOwn { answers, .. } => write!(f, "AnsweredOwn {}", answers.len()),
            Message::Answered { to, answers, .. } => write!(f, "Answered {to} {}", answers.len()),
            Message::Loans { from, messages } => {
                write!(f, "Loans {}", from.group)?;
                messages.iter().take(4).try_for_each(|message| write!(f, " {message}"))?;
                match messages.len() {
                    0..=4 => Ok(()),
                    n => write!(f, " and {} more", n - 4),
                }
            }
            Message::Outbox { envelopes, .. } => write!(f, "Outbox {}", envelopes.len()),
            Message::Relayed(answers) => write!(f, "Relayed {}", answers.len()),
        }
    }
}

/// The kvserver's reply to a clerk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Served {
    /// The clerk's id, which changes when the clerk restarts.
    pub client_id: u64,
    /// Outcomes by transmission number. A rejection applies only to that transmission, not to other
    /// attempts.
    pub answers: Vec<(u64, Outcome<Reply>)>,
}
