//! The actor runtime: supervision, inspectable mailboxes, timers, seeded randomness and crash
//! injection.
//!
//! ```text
//!   Mailbox<M> --Delivery--> [ actix mailbox ] --> Supervised<R> --> R: Actor   (the actor)
//!        \__ Stats: depth, per kind, oldest waiting, last 64 __/
//! ```
//!
//! # What always holds
//! RUNTIME-1. A panic, real or injected, restarts the actor in place. Its address and queued messages survive. Its
//!     memory and the current message are lost. An actor keeps state across a restart only on the disk. Held by
//!     `panic_loses_actor_state_and_one_message_but_keeps_the_mailbox`.
//! RUNTIME-2. More than [`Limits::restarts_max`] real panics within [`Limits::restarts_within`] stop the node with a
//!     clear error: a poison message must not cause an endless restart loop. Held by
//!     `repeated_poison_messages_stop_the_node`.
//! RUNTIME-3. A mailbox preserves each sender's order and never blocks. It is unbounded, so actors control flow with
//!     their own windows and admission limits. Held by
//!     `cluster_actor_keeps_its_address_and_message_order_across_50_crashes`.
//! RUNTIME-4. A mailbox's statistics can be read while its actor is stuck. Held by
//!     `mailbox_of_a_stuck_actor_can_be_inspected`.
//! RUNTIME-5. Nothing happens in `stopping` or `stopped`: actix runs them while unwinding. Held by
//!     `actors_do_nothing_while_they_stop`.
//!
//! # Deviations
//! - actix's own `Supervisor` does not survive a panic, so [`PendingActor::spawn`] drives the
//!   context's future itself and catches its panics.
//! - Timers are kept here, not in the context: actix polls every timer at every wake-up.
//! - actix empties a mailbox before any other task runs. Here a busy actor yields every few milliseconds.
//! - `Stats`, `Timings`, the `Tracer` and the lists of busy links and nodes are memory shared between threads. They are the
//!   one exception, since they describe actors that cannot answer.

mod agreed_clock;
mod busy_links;
mod busy_nodes;
mod clock;
mod context;
mod disk_ledger;
mod driver;
mod durable_actor;
mod gate;
pub mod ledger;
mod lock;
mod mailbox;
mod plain_actor;
mod registry;
mod rng;
mod stats;
mod supervisor;
mod timings;
mod trace;
mod wire;

pub use agreed_clock::{AgreedTime, ClockReading};
pub use busy_links::BusyLinks;
pub use busy_nodes::BusyNodes;
pub use clock::HybridClock;
pub use context::{Actor, Context, InjectedCrash};
pub use disk_ledger::{DiskAccount, DiskLedger, DiskNeeds};
pub use driver::{Driver, Effects, Ledger};
pub use durable_actor::{DurableActor, JournalLink};
pub use gate::Gate;
pub use lock::lock;
pub use mailbox::{Delivery, Inspection, Mailbox, Sender};
pub use plain_actor::{PlainActor, PlainCore};
pub use quorate_protocol::{Class, Durability, DurableCore, Message, WireMessage, kinds};
pub use registry::{CrashError, CrashMode, Fatal, Limits, Node, Observer};
pub use rng::Rng;
pub use stats::{ActorView, HandledMessage, KindView, MailboxView, PanicView, Stats, Waiting};
pub use supervisor::PendingActor;
pub use timings::{Timings, TimingsView};
pub use trace::{Cause, Event, EventView, TraceBatch, Tracer};
pub use wire::{DecodeError, Directory, Envelope, Inbox, Link, PeerSender, Peers, Transport};
