//! Records client histories and checks them for linearizability.
//!
//! Quorate promises linearizability: every operation seems to take effect at one moment between its
//! invocation and its answer (Herlihy & Wing, *Linearizability: A Correctness Condition for
//! Concurrent Objects*, 1990). This crate checks that promise against the replies that clients
//! received. It knows nothing of the cluster, of Paxos or of Raft; a violation shows here, whatever
//! its cause.
//!
//! ```text
//!   clients ──▶ Recorder ──▶ file, one JSON line per event ──▶ read ──▶ History
//!                                                                         │ check
//!                     Linearizable  │  Violation(Window)  │  Unknown  ◀───┘
//! ```
//!
//! - [`record`]: the format of the file, its writer and its reader.
//! - [`operation`]: the in-memory form of a history, which tests build directly.
//! - [`check`](mod@check): the checker. It checks each key separately, which locality allows
//!   (Herlihy & Wing, theorem 1). The search is that of Wing & Gong (*Testing and Verifying
//!   Concurrent Objects*, 1993) with Lowe's just-in-time order and memoization of configurations
//!   (*Testing for Linearizability*, 2017).
//! - [`collections`]: a separate checker for queues and sorted sets.
//! - [`transfers`]: a separate checker for operations on several keys.
//! - [`window`]: the smallest part of a history that still shows a violation, rendered as text and
//!   as SVG.
//!
//! ```
//! use quorate_history::{History, Input, Operation, Outcome, Output, Verdict, check};
//!
//! let op = |client, input, invoked, at, output| Operation {
//!     client,
//!     key: b"x".as_slice().into(),
//!     input,
//!     invoked,
//!     outcome: Outcome::Returned { at, output },
//! };
//! let put = Input::Put { value: b"1".as_slice().into() };
//! // The Get begins after the Put has returned, and misses it.
//! let ops = vec![op(1, put, 0, 10, Output::Done), op(2, Input::Get, 20, 30, Output::Absent)];
//! assert!(matches!(check(&History { ops }), Verdict::Violation(_)));
//! ```
//!
//! # The object
//!
//! A key is absent, or holds a value and a version. Put, Append, and a versioned Put that finds its
//! version store a value and add 1 to the version; creation gives version 1. Delete removes the key
//! and forgets the version. A versioned Put at version 0 creates the key; above 0 it returns
//! ErrNoKey when the key is absent; otherwise a wrong version is ErrVersion.
//!
//! # Invariants
//! HISTORY-1. The verdict *linearizable* needs an order that was replayed on the actual bytes. Held by
//!     `equal_fingerprints_of_different_values_make_no_history_linearizable`.
//! HISTORY-2. The verdict *violation* means that no order exists. Every operation of its window is from the history,
//!     and each omission could only make an order easier to find. Held by
//!     `checker_agrees_with_brute_force_on_ten_thousand_small_histories` and
//!     `no_shrinking_step_makes_a_violation_of_a_linearizable_history`.
//! HISTORY-3. An operation of unknown outcome may take effect at any time after its invocation, or never. Held by
//!     `checker_agrees_with_brute_force_on_ten_thousand_small_histories`.
//! HISTORY-4. The verdict depends on the history and the budget alone: no clock, no randomness. Held by
//!     `same_history_and_budget_give_the_same_verdict`.
//! HISTORY-5. Steps and memory are bounded by the budget. Beyond the budget the verdict is *unknown*, never a guess.
//!     Held by `exhausted_step_budget_gives_an_unknown_verdict` and
//!     `exhausted_configuration_budget_gives_an_unknown_verdict`.
//!
//! # Complexity
//! In general the question is NP-complete. It is easy if values and appended tokens are unique and
//! appends return no lengths: with 64 clients on one key, a thousand operations take milliseconds.
//! Ambiguity makes it hard: repeated values, deletes next to many unknown outcomes, and lengths or
//! versions where most writes are never read. Suites should write unique values.
//! `examples/million.rs` measures the cost.
//!
//! # Deviations
//! - Configurations are remembered as 128-bit fingerprints rather than as bit sets with a state
//!   (Lowe keeps both whole): a key with a million operations would need a million bits for each.
//! - The search follows rules that the answers imply (SEARCH-1 to SEARCH-7 in `search`). The
//!   papers' algorithms know nothing of registers and appends; without the rules a hot key of 64
//!   clients is intractable.
//!
//! # Deliberately missing
//! - Arbitrary operations on several keys (MSET, a transaction): locality would be lost.
//! - Weaker conditions (sequential consistency, session guarantees) and other objects (hashes,
//!   streams).
//! - Clocks and threads: the caller passes timestamps in, and may stop a check that takes too long.

#[cfg(test)]
extern crate self as quorate_history;

pub mod check;
pub mod collections;
mod draw;
mod fingerprint;
mod lineage;
mod memo;
pub mod operation;
mod plan;
pub mod record;
mod search;
pub mod transfers;
pub mod window;

pub use check::{
    Budget, Progress, Reason, Verdict, check, check_watched, check_while, check_within,
};
pub use operation::{Blob, History, Input, Operation, Outcome, Output};
pub use record::{Moments, ReadError, Recorder, read, write};
pub use window::Window;
