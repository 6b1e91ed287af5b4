//! A core whose records are kept in the journal.

use bytes::Bytes;
use derive_more::Display;
use serde::{Serialize, de::DeserializeOwned};

use crate::{Core, Message, Out};

/// A notification from the journal to a core's actor.
#[derive(Clone, Debug, PartialEq, Eq, Display)]
pub enum Durability {
    /// All durable, untrimmed records, encoded and in order.
    #[display("Recovered {} records", _0.len())]
    Recovered(Vec<Bytes>),
    /// All appends through this number are durable.
    #[display("Durable {_0}")]
    Durable(u64),
    /// The journal restarted. Appends that were not reported durable are lost.
    Lost,
}

/// A core whose records are kept in a journal.
pub trait DurableCore:
    Core<Inbound: Message, Outbound: 'static, Record: Serialize + DeserializeOwned> + 'static
{
    /// The core's fixed settings.
    type Config: Unpin + 'static;

    /// Recovers the core from `records`, given in the order in which they became durable.
    ///
    /// # Errors
    /// The records are inconsistent.
    fn recover(config: &Self::Config, records: Vec<Self::Record>) -> Result<Self, String>;

    /// Sends the initial messages after a start.
    fn start(&mut self, _out: &mut Out<Self>) {}

    /// The first record of a new journal segment. It supersedes all records with mark 0.
    fn hard_state(&self) -> Self::Record;

    /// The highest log position that a record refers to, or 0 if none.
    fn mark(record: &Self::Record) -> u64;

    /// The first log position whose records are kept. It never decreases. A step that raises it
    /// must also persist the new value.
    fn kept_from(&self) -> u64;

    /// Extracts a journal notification from a message.
    ///
    /// # Errors
    /// Returns the message unchanged if it is for the core.
    fn from_journal(message: Self::Inbound) -> Result<Durability, Self::Inbound>;

    /// The timer that is set while the journal has not answered.
    fn open_timer() -> Self::Timer;
}
