//! What every actor stands on: a supervised context, a mailbox that can be looked into, timers,
//! seeded chance, and the injection of crashes.
//!
//! ```text
//!   Mailbox<M> --Delivery--> [ actix mailbox ] --> Supervised<R> --> R: Actor   (the actor)
//!        \__ Stats: depth, per kind, oldest waiting, last 64 __/
//! ```
//!
//! # What always holds
//! RUNTIME-1. A panic, real or injected, restarts the actor in place: its address and what waits in its mailbox
//!     survive, its memory and the message under way do not. An actor keeps state across a restart only on the disk.
//! RUNTIME-2. More than [`Limits::restarts_max`] real panics within [`Limits::restarts_within`] end the
//!     node with a clear error: a poison message must not spin for ever.
//! RUNTIME-3. A mailbox keeps the order of its senders, and never blocks one: it is unbounded, and flow
//!     is controlled by the roles' own windows and admission limits.
//! RUNTIME-4. A mailbox's statistics can be read while its actor is stuck.
//! RUNTIME-5. Nothing happens in `stopping` or `stopped`: actix runs them while unwinding.
//!
//! # Deviations
//! - actix's own `Supervisor` does not survive a panic, so [`PendingActor::spawn`] drives the context's
//!   future itself and catches what it throws.
//! - Timers are kept here, not in the context: actix polls every timer at every wake-up.
//! - `Stats` and `Timings` are memory shared between threads. They are the one exception, made so that an
//!   actor can be looked at while it does not answer.

#[macro_use]
mod kinds;
mod context;
mod driver;
mod durable_actor;
mod gate;
mod mailbox;
mod plain_actor;
mod registry;
mod rng;
mod stats;
mod supervisor;
mod timings;
mod wire;

pub use context::{Actor, Context, InjectedCrash};
pub use driver::{Driver, Effects, Ledger};
pub use durable_actor::{Durability, DurableActor, DurableCore, JournalLink};
pub use gate::Gate;
pub use mailbox::{Delivery, Mailbox, Message, Sender};
pub use plain_actor::{PlainActor, PlainCore};
pub use registry::{CrashError, CrashMode, Fatal, Limits, Node, Observer};
pub use rng::Rng;
pub use stats::{ActorView, Handled, KindView, MailboxView, PanicView, Stats, Waiting};
pub use supervisor::PendingActor;
pub use timings::{Timings, TimingsView};
pub use wire::{
    Class, DecodeError, Directory, Envelope, Inbox, Link, PeerSender, Peers, Transport, WireMessage,
};
