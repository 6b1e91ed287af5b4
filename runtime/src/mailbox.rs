//! The sending side of a mailbox.

use std::{any::Any, fmt, sync::Arc};

use actix::Recipient;
use quorate_protocol::{Core, Message, Name};

use crate::{
    stats::Stats,
    trace::{self, Cause},
};

/// A queued message.
pub struct Delivery<M> {
    pub(crate) from: Name,
    pub(crate) enqueued_at: u64,
    pub(crate) cause: Cause,
    pub(crate) message: M,
}

impl<M: Send + 'static> actix::Message for Delivery<M> {
    type Result = ();
}

/// A read-only query on an actor's core. See [`Mailbox::inspect`].
pub struct Inspection(Box<Inspector>);

type Inspector = dyn FnOnce(&dyn Any) + Send;

impl Inspection {
    /// Creates an inspection that replies only if the core is a `C`.
    pub(crate) fn new<C: 'static, T: 'static>(
        name: Name,
        read: impl FnOnce(&C) -> T + Send + 'static,
        reply: Sender<T>,
    ) -> Self {
        Inspection(Box::new(move |core: &dyn Any| {
            if let Some(core) = core.downcast_ref() {
                reply.send(name, read(core));
            }
        }))
    }

    /// Shows the core to the caller.
    pub fn run(self, core: &dyn Any) {
        (self.0)(core);
    }
}

impl actix::Message for Inspection {
    type Result = ();
}

/// An actor's address. It stays valid across restarts.
pub struct Mailbox<M: Message> {
    pub(crate) deliver: Arc<dyn Fn(Name, M, Cause) + Send + Sync>,
    pub(crate) inspections: Recipient<Inspection>,
    pub(crate) stats: Arc<Stats>,
}

impl<M: Message> Clone for Mailbox<M> {
    fn clone(&self) -> Self {
        Mailbox {
            deliver: self.deliver.clone(),
            inspections: self.inspections.clone(),
            stats: self.stats.clone(),
        }
    }
}

impl<M: Message> Mailbox<M> {
    /// Enqueues a message. Never blocks, and preserves each sender's order. A message to a
    /// terminated actor is dropped, as on a network.
    pub fn send(&self, from: Name, message: M) {
        (self.deliver)(from, message, trace::cause());
    }

    /// Reads from the actor's core after all earlier messages are handled. The query bypasses the
    /// core's handlers, so it needs no message type of its own. The result may not be durable yet.
    pub fn inspect<C: Core<Inbound = M> + 'static, T: 'static>(
        &self,
        read: impl FnOnce(&C) -> T + Send + 'static,
        reply: Sender<T>,
    ) {
        #[expect(clippy::disallowed_methods, reason = "the runtime's own signal")]
        self.inspections.do_send(Inspection::new(self.name(), read, reply));
    }

    /// The actor's name.
    pub fn name(&self) -> Name {
        self.stats.name()
    }

    /// The mailbox's statistics.
    pub fn stats(&self) -> &Arc<Stats> {
        &self.stats
    }

    /// Returns a sender for a type that converts into the actor's message type.
    pub fn sender<T: Send + 'static>(&self) -> Sender<T>
    where
        M: From<T>,
    {
        let mailbox = self.clone();
        Sender(Arc::new(move |from, message| mailbox.send(from, M::from(message))))
    }
}

/// Sends messages of type `T` without exposing the receiving actor's type.
pub struct Sender<T>(Arc<dyn Fn(Name, T) + Send + Sync>);

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Sender(self.0.clone())
    }
}

impl<T> Sender<T> {
    /// A sender that hands every message to a function: for tests and for the edges of a node.
    pub fn from_fn(deliver: impl Fn(Name, T) + Send + Sync + 'static) -> Self {
        Sender(Arc::new(deliver))
    }

    /// Enqueues a message; see [`Mailbox::send`].
    pub fn send(&self, from: Name, message: T) {
        (self.0)(from, message);
    }
}

impl<T> fmt::Debug for Sender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sender")
    }
}

impl<T> Eq for Sender<T> {}

impl<T> PartialEq for Sender<T> {
    /// Compares by identity. Separately created senders to one mailbox are not equal.
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}
