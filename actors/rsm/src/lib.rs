//! The replicated state machine: orders a service's commands, applies each once, and replies.
//!
//! Any [`ReplicatedMachine`] can be hosted, on any engine that offers
//! the log interface of [`quorate_protocol::log`]. A complete example is at the end of this page.
//!
//! ```text
//!   service        rsm                          engine            files     snapshots
//!      | -- Submit --> | -- Propose -------------> |                 |          |   a batch
//!      |               | -- ReadBarrier ---------> |                 |          |   for all reads
//!      |               | <- Chosen, Barrier ------ |                 |          |
//!      | <- Answers -- |   applied, once           |                 |          |
//!      |               | -- Checkpoint --------------------------->  |          |   changed parts
//!      |               | -- Forget --------------> |  <- Checkpointed |         |
//!      |               | <- Behind --------------- |                 |          |   log is compacted
//!      |               | -- Fetch ---------------------------------------------> |
//!      |               | <- Restored ------------------------------- | <- Fetched
//! ```
//!
//! # Invariants
//! RSM-1. Commands are applied in the order of the log, each index once. Held by `core::invariants` and
//!     `replicas-are-the-same`.
//! RSM-2. A write is applied at most once, however often it is retried. [`Sessions`] checks this when the write is
//!     applied. Held by `histories-are-linearizable`.
//! RSM-3. A read is answered from a state that holds every write that was acknowledged before the read arrived. It
//!     waits for a barrier requested after its arrival. Held by `histories-are-linearizable`.
//! RSM-4. The batches of one epoch of an rsm are applied in their order, each once. So a client's pipeline takes effect
//!     in its order. Batches that are placed once ([`Placing::Once`]) have a separate epoch, which may have gaps: none
//!     waits for a predecessor, and none is applied after a successor. So each is applied at most once. Held by
//!     `batches_of_one_origin_are_applied_once_and_in_order` and
//!     `offered_batches_may_leave_gaps_but_never_apply_out_of_order`.
//! RSM-5. The log is compacted only below a durable checkpoint. One generation, the entries between the last two
//!     checkpoints, is kept for replicas that lag slightly. It is also discarded when the group is idle, or when the
//!     log would exceed `log_bytes_max`. While another replica fetches and loads a large checkpoint, the log may grow
//!     to 16 times that limit. A replica takes no entries while those that wait for it have spent their room in the
//!     node's ledger. Held by `what-is-forgotten-is-saved`, `logs-are-bounded`, `idle_group_drops_its_retained_log`,
//!     `each_further_fetch_doubles_the_kept_log_up_to_a_bound` and
//!     `log_stays_bounded_while_a_replica_loads_under_writes`.
//! RSM-6. The state in a checkpoint is a function of its index. An image is named by its part and the last entry that
//!     changed it, and the name determines its bytes. So a replica never writes or fetches an image twice. A delta has
//!     a name that no other replica gives, and is added only to the checkpoint at which its changes began. An installed
//!     checkpoint is ahead of the applied state, which never goes back. Held by `installing::on_install` and
//!     `replicas-are-the-same`.
//! RSM-7. A command that depends on an earlier command of its client is never applied before it. A machine that defers
//!     the earlier one ([`machine::Policy::is_deferred`]) must defer both. Held by
//!     `a_pipeline_keeps_its_order_while_one_of_its_keys_is_lent`.
//! RSM-8. Nothing enters the log, or a checkpoint, that needs a higher feature level than the group has
//!     ([`machine::Policy::needs`]). A batch raises the level, and it never decreases. No request runs below
//!     the oldest level. Held by `group_raises_its_level_before_it_serves`,
//!     `batch_raises_the_level_as_far_as_it_is_supported_and_never_lowers_it` and
//!     `no_delta_is_written_while_older_versions_may_read_it`.
//! RSM-9. Log time never runs ahead of real time, measured from when a request was sent. A replica measures elapsed
//!     time from the last entry with requests that it applied. Its measurement enters the log only if no other entry
//!     was committed in between, or as far as the wall clock confirms it. Held by `lease_never_expires_early_or_reappears`.
//! RSM-10. A spool has only applied entries, without gaps. A replica that replays one stops only at a position, and its
//!     engine learns of those entries only by a durable checkpoint. So a spool takes no part in consensus, and need not
//!     be durable. Held by `crash_during_a_replay_loses_and_repeats_no_write` and
//!     `entries_are_applied_once_and_only_up_to_a_position`.
//! RSM-11. Once the replies of an entry, or of the reads that are answered together, are long, the further commands are
//!     [`Outcome::Early`] and have no effect. The first is always executed. Every replica puts off the same writes, and
//!     none below feature level 6. Held by
//!     `entry_puts_commands_off_behind_long_replies_on_every_replica_but_only_from_its_level`.
//! RSM-12. From feature level 14 on, a machine may follow the wall clock on which most nodes agree. Log time then counts a
//!     downtime by that clock, before a restarted replica serves. Any other step of it leaves log time alone. Held by
//!     `downtime_counts_as_log_time_and_a_step_of_the_clocks_does_not` and `key_that_has_ended_during_a_downtime_is_not_served`.
//! RSM-13. A request that has expired by that clock is [`Outcome::Early`], and so is one whose proposer does not know the time.
//!     Every batch brings the clock up to the time at which it was made. So no write follows one that was sent after its
//!     expiry. Held by `write_with_an_unknown_outcome_never_overwrites_a_later_one`.
//!
//! # Deviations
//! - Every replica takes commands and proposes them (2015 Lab 3B); the engine deals with leaders. A
//!   batch is proposed again until it is seen in the log.
//! - [`Placing::Once`] gives the labs' `submit`. The command is offered to the engine once, and its
//!   waiter is released if the engine drops it.
//! - A waiter is keyed by its batch's id, not by an index. A leader change releases no waiters,
//!   because the batch is chosen under the new leader. All waiters are released when the node
//!   stops.
//!
//! - A replica that has fallen behind fetches a checkpoint itself; in Raft, section 7, the leader
//!   sends it. The file I/O thread reads it and frees the old state. The replica's own proposals in
//!   it are answered from its sessions.
//!
//! # A whole replicated service
//! `cargo run -p quorate-rsm --example counter`:
//! ```
#![doc = include_str!("../examples/counter.rs")]
//! ```

// Only the actor reads and writes checkpoints.
#![cfg_attr(not(feature = "actor"), allow(dead_code))]

#[cfg(feature = "actor")]
mod actor;
mod agenda;
mod batch;
mod batch_sources;
#[cfg(feature = "actor")]
mod checkpoint;
mod cold_reads;
pub mod core;
mod credit;
mod deferred;
mod io;
mod limits;
mod log_time;
pub mod machine;
mod messages;
mod offers;
mod own_batches;
mod reads;
mod replay;
mod replica;
mod reply_budget;
mod sessions;
#[cfg(test)]
mod text_machine;
mod wall_clock;

pub use crate::core::{AWAITED_FOR, Timer};
pub use crate::reply_budget::REPLY_BYTES_MAX;
#[cfg(feature = "actor")]
pub use actor::{
    RsmActor,
    archiving::{Archiving, Base},
    catch_up::FromPeer,
    config::{Config, Empty, Wiring},
    fetching::Fetched,
    mailbox::{Message, Submit},
    stages::Stages,
};
pub use machine::{At, Caller, Garbage, Part, ReplicatedMachine};
pub use messages::*;
pub use quorate_persistence::Writer;
pub use replay::Replay;
pub use replica::Restored;
pub use sessions::{EXPIRY_MS, REPLIES_MAX, STALE_MS, Scopes, SessionImage, Sessions, Verdict};
