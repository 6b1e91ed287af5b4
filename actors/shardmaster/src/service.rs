//! The shardmaster's requests and answers. Plain data.

use std::{fmt, sync::Arc};

use derive_more::{Display, From};
use quorate_protocol::Name;
use quorate_rsm::{Answers, Outcome, Request, StateChanged};
use serde::{Deserialize, Serialize};

use crate::messages::{Command, Configuration, Reply};

/// A message to the shardmaster's actor.
#[derive(Clone, Debug, Serialize, Deserialize, From)]
pub enum Message {
    /// From a migrator or a clerk: requests a configuration above this number, once one exists. The
    /// reply is [`Notice::Told`]. Configurations are immutable, so a late reply is still valid. A
    /// new request replaces the sender's previous one.
    Await {
        /// The configuration's number must exceed this.
        above: u64,
        /// Whether to return the immediate successor instead of the newest configuration.
        next: bool,
    },
    /// From a clerk: execute each of these commands once. The reply is [`Notice::Called`].
    Call {
        /// The commands, with their clients and serials.
        requests: Vec<Request<Command>>,
    },
    /// From the rsm: a new configuration was applied.
    #[serde(skip)]
    #[from]
    Stirred(StateChanged),
    /// From the rsm: a linearizable read completed, so the local state is current.
    #[serde(skip)]
    HasRead,
    /// From the rsm: configurations, keyed by the number of the waiting request.
    #[serde(skip)]
    Peeked(Answers<Reply>),
    /// From the rsm: the outcomes of a call.
    #[serde(skip)]
    Answered {
        /// The clerk.
        to: Name,
        /// The clerk's client id. Serials are unique only within one client id.
        client_id: u64,
        /// The outcomes, by serial.
        answers: Answers<Reply>,
    },
}

quorate_runtime::kinds!(Message { Await, Call, Stirred, HasRead, Peeked, Answered });

impl quorate_runtime::WireMessage for Message {
    fn class(&self) -> quorate_runtime::Class {
        quorate_runtime::Class::Request
    }
}

/// The shardmaster's answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
pub enum Notice {
    /// The reply to Await.
    #[display("Told {}", _0.number)]
    Told(Arc<Configuration>),
    /// The reply to Call.
    #[display("Called {}", answers.len())]
    Called {
        /// The client that the serials belong to.
        client_id: u64,
        /// The outcomes, by serial.
        answers: Vec<(u64, Outcome<Reply>)>,
    },
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Message::Await { above, next: true } => write!(f, "Await the one after {above}"),
            Message::Await { above, next: false } => write!(f, "Await one above {above}"),
            Message::Call { requests } => write!(f, "Call {}", requests.len()),
            Message::Stirred(_) => f.write_str("Stirred"),
            Message::HasRead => f.write_str("HasRead"),
            Message::Peeked(answers) => write!(f, "Peeked {}", answers.len()),
            Message::Answered { to, answers, .. } => write!(f, "Answered {to} {}", answers.len()),
        }
    }
}
