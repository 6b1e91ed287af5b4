//! A replicated service of your own: a [`ReplicatedMachine`] on real nodes.
//!
//! Each machine runs one node of the service, embedded in your program. The nodes use the same
//! actors as the key/value store to agree on each command, persist it, and apply it to their state
//! machines.
//!
//! ```text
//!   your program      thread of the node
//!   Service --Order--> calls --Submit--> rsm --> engine --> journal
//!                                         |        `--links--> the other nodes
//!                                   your machine
//! ```
//!
//! This example runs a counter on a single node:
//!
//! ```
//! use quorate_node::service::machine::{Context, Decoder, ReplicatedMachine, Section, Writer, decode_whole};
//! use quorate_node::service::{Config, Service};
//!
//! #[derive(Default)]
//! struct Counter(u64);
//!
//! impl ReplicatedMachine for Counter {
//!     /// Adds a number. Adding zero is a read.
//!     type Command = u64;
//!     type Reply = u64;
//!     type Outbox = ();
//!     type Changes = ();
//!     type Policy = ();
//!
//!     fn is_read(number: &u64) -> bool {
//!         *number == 0
//!     }
//!     fn apply(&mut self, number: u64, _: Context<'_, Self>) -> u64 {
//!         self.0 += number;
//!         self.0
//!     }
//!     fn query(&self, _: &u64) -> u64 {
//!         self.0
//!     }
//!     fn snapshot(&self, _: Section) -> Writer {
//!         Writer::of(self.0.to_le_bytes().to_vec())
//!     }
//!     fn restore() -> Box<dyn Decoder<Self>> {
//!         decode_whole(|bytes| Ok(Counter(u64::from_le_bytes(bytes.try_into()?))))
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! # let address = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?;
//! let mut config = Config::new("counter", 1, &[(1, address)], dir.path());
//! config.bootstrap = true;
//! let counter = Service::start(config, Counter::default).await?;
//! counter.submit(2).await?;
//! assert_eq!(counter.read(0).await?, 2);
//! counter.stop().await;
//! # Ok(())
//! # }
//! ```
//!
//! `docs/use/own-service.md` is the manual, and `node/examples/service.rs` is a complete example.

mod calls;
mod config;
mod run;

use std::{
    sync::{Arc, OnceLock},
    thread,
};

pub use config::Config;
use quorate_rsm::machine::ReplicatedMachine;
pub use quorate_rsm::{At, Writer, machine};
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::{
    mpsc::{UnboundedSender, unbounded_channel},
    oneshot,
};

pub use crate::config::{Engine, TlsConfig, TlsMode};
use calls::Order;

/// The maximum size of an encoded command: 16 MiB.
pub const COMMAND_BYTES_MAX: usize = 16 << 20;

/// Why a service call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The command had no effect, and will have none. The text says why, and what to do.
    #[error("not executed: {0}")]
    Refused(String),
    /// The command may have taken effect, or may still do so, once. Read the state to find out.
    #[error("it is not known whether the command was executed: {0}")]
    Unknown(String),
    /// The node does not run, and the command had no effect. The text says why, and what to do.
    #[error("the node does not run: {0}")]
    Stopped(String),
}

/// A handle to a running service node. Clones share the node, which stops when the last clone is
/// dropped.
pub struct Service<M: ReplicatedMachine> {
    orders: UnboundedSender<Order<M>>,
    /// Why the node stopped.
    ended: Arc<OnceLock<String>>,
}

impl<M: ReplicatedMachine> Clone for Service<M> {
    fn clone(&self) -> Self {
        Service { orders: self.orders.clone(), ended: self.ended.clone() }
    }
}

impl<M: ReplicatedMachine> Service<M> {
    /// Starts a node on its own threads, and waits until it has recovered its state from disk. The
    /// other nodes need not be running, unless this node has lost its disk and needs their state.
    /// `empty` creates a state machine in its initial state.
    ///
    /// # Errors
    /// [`Error::Stopped`], if the node cannot start.
    pub async fn start(
        config: Config,
        empty: impl Fn() -> M + Send + Sync + 'static,
    ) -> Result<Service<M>, Error> {
        let (orders, received) = unbounded_channel();
        let service = Service { orders, ended: Arc::default() };
        let (started, outcome) = oneshot::channel();
        let ended = service.ended.clone();
        let run = move || run::run(&config, Arc::new(empty), received, started, &ended);
        let thread = thread::Builder::new().name("quorate".into()).spawn(run);
        thread.map_err(|error| Error::Stopped(format!("no thread can be started: {error}")))?;
        match outcome.await {
            Ok(()) => Ok(service),
            Err(_) => Err(service.stopped()),
        }
    }

    /// Applies a command once on every node, and returns the state machine's reply. Commands from
    /// one handle are applied in submission order, even when several are in flight.
    ///
    /// # Errors
    /// Any [`Error`]. The command may have taken effect only after [`Error::Unknown`].
    pub async fn submit(&self, command: M::Command) -> Result<M::Reply, Error> {
        check(&command)?;
        let (reply, outcome) = oneshot::channel();
        let is_read = M::is_read(&command);
        if self.orders.send(Order::Call { command, reply }).is_err() {
            return Err(self.stopped());
        }
        match outcome.await {
            Ok(outcome) => outcome,
            Err(_) if is_read => Err(self.stopped()),
            Err(_) => Err(Error::Unknown("the node has stopped meanwhile".into())),
        }
    }

    /// Executes a read-only command ([`ReplicatedMachine::is_read`]). The read sees every command that
    /// completed on any node before this call.
    ///
    /// # Errors
    /// [`Error::Refused`] or [`Error::Stopped`]. A command that is not read-only is refused.
    pub async fn read(&self, query: M::Command) -> Result<M::Reply, Error> {
        match M::is_read(&query) {
            true => self.submit(query).await,
            false => Err(Error::Refused("this command is not read-only: submit it".into())),
        }
    }

    /// Stops the node, and waits until its directory and port are free. Commands in flight fail
    /// with [`Error::Unknown`].
    pub async fn stop(&self) {
        let (released, is_released) = oneshot::channel();
        // A failed send means that the node has already stopped. The node signals completion by
        // dropping the sender.
        let _ = self.orders.send(Order::Stop(released));
        let _ = is_released.await;
    }

    fn stopped(&self) -> Error {
        let why = self.ended.get().cloned();
        Error::Stopped(why.unwrap_or_else(|| "it has panicked; the log says more".into()))
    }
}

/// Checks that a command is safe to log. An undecodable command would stop all nodes permanently.
fn check<C: Serialize + DeserializeOwned>(command: &C) -> Result<(), Error> {
    let refuse = |why| Err(Error::Refused(why));
    match rmp_serde::to_vec(command) {
        Err(error) => refuse(format!("the command cannot be encoded: {error}")),
        Ok(bytes) if bytes.len() > COMMAND_BYTES_MAX => {
            let length = bytes.len();
            refuse(format!("the command has {length} bytes; the limit is {COMMAND_BYTES_MAX}"))
        }
        Ok(bytes) => quorate_protocol::decode::<C>(&bytes).map(drop).or_else(|error| {
            refuse(format!(
                "the command cannot be decoded: {error}. Derive Serialize and Deserialize for it"
            ))
        }),
    }
}
