//! The traits that messages implement.

use std::fmt;

use serde::{Serialize, de::DeserializeOwned};

use crate::Protocol;

/// An actor's message type. Each actor has one enum.
pub trait Message: fmt::Display + Send + 'static {
    /// The names of the message kinds, as used in metrics.
    const KINDS: &'static [&'static str];
    /// The names of the variants, for traces. Metrics spell a few of them differently.
    const NAMES: &'static [&'static str] = Self::KINDS;
    /// This message's index in [`Message::KINDS`].
    fn kind(&self) -> usize;
}

/// Whether a message is a request or a reply. The labs' networks treat them differently: a deaf
/// server still receives replies, and a request can arrive while its reply is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Starts an exchange.
    Request,
    /// Replies to a request.
    Answer,
}

/// A message that may cross to another node.
pub trait WireMessage: Message + Serialize + DeserializeOwned {
    /// Whether this is a request or a reply.
    fn class(&self) -> Class;

    /// Whether the message may overtake earlier ones. Meant for short messages that keep a group
    /// live, such as heartbeats and votes.
    fn is_urgent(&self) -> bool {
        false
    }

    /// The oldest protocol version that supports the message. It is not sent to nodes with only
    /// older versions.
    fn protocol(&self) -> Protocol {
        Protocol::OLDEST
    }

    /// Leaves out what a node with this protocol cannot decode.
    fn lower_to(&mut self, _protocol: Protocol) {}
}

/// Names the kinds of a message enum: `kinds!(Message { Prepare, Accept })`. The match is
/// exhaustive, so no variant can be forgotten. `JoinRequest as "Petition"` gives a variant another
/// name in metrics.
#[macro_export]
macro_rules! kinds {
    ($message:ty { $($kind:ident $(as $name:literal)?),+ $(,)? }) => {
        impl $crate::Message for $message {
            const KINDS: &'static [&'static str] = &[$($crate::kind_name!($kind $($name)?)),+];
            const NAMES: &'static [&'static str] = &[$(stringify!($kind)),+];

            fn kind(&self) -> usize {
                #[derive(Clone, Copy)]
                enum Kind { $($kind),+ }
                let kind = match self { $(Self::$kind { .. } => Kind::$kind),+ };
                kind as usize
            }
        }
    };
}

/// The name of one kind, see [`kinds!`].
#[macro_export]
macro_rules! kind_name {
    ($kind:ident) => {
        stringify!($kind)
    };
    ($kind:ident $name:literal) => {
        $name
    };
}
