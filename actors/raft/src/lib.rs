//! Raft: one peer of a group, which follows, campaigns or leads.
//!
//! Section numbers refer to Ongaro and Ousterhout, *In Search of an Understandable Consensus
//! Algorithm*, extended version. *Thesis* refers to Ongaro, *Consensus: Bridging Theory and
//! Practice*.
//!
//! ```text
//!   rsm        follower                    leader                     follower
//!    | Propose -> | -- Forward ------------> |                            |    section 8
//!    |            | <- AppendEntries ------- | -- AppendEntries --------> |    section 5.3
//!    |            |    [disk]         [disk] |                     [disk] |    at the same time
//!    |            | -- Appended -----------> | <- Appended -------------- |
//!    |            | <- AppendEntries ------- |    a majority has it: committed
//!    | <- Chosen  |
//!
//!   candidate                 voter
//!      | -- RequestVote pre --> |     would you vote for me?               thesis, 9.6
//!      | <- Vote -------------- |     my leader is silent, and your log is as good as mine
//!      | -- RequestVote ------> |     section 5.2
//!      | <- Vote -------------- |     [disk]
//!
//!   rsm        follower                    leader
//!    | Barrier -> | -- Forward ------------> |     records its commit index, sends a round
//!    |            | -- Appended -----------> |     a majority still follows it     section 8
//!    | <--------- | <- Barrier ------------- |     read, once that commit is applied
//!
//!   rsm        follower                    leader
//!    |            | <- InstallSnapshot ----- |     next entries are compacted      section 7
//!    | <- Behind  |
//!    | Forget --> | -- Appended -----------> |     the snapshot is durable
//!
//!   follower                  leader                 another follower
//!      | -- Forward ---------X  |                            |    the leader receives no requests
//!      | <- AppendEntries ----- |                            |    but remains leader
//!      | -- Appeal -----------> |                            |    replies still arrive
//!      | -- PassOn --------------------------------------->  |    relayed if replies are lost too
//!      |                        | <- PassOn ---------------  |
//!
//!   follower                  leader
//!      | X-- AppendEntries ---- |     the follower receives no requests
//!      | -- RequestVote pre --> |
//!      | <- AppendEntries ----- |     round 0: sent as a reply
//! ```
//!
//! `core.rs` holds the common logic and role transitions. `follower.rs`, `candidate.rs` and
//! `leader.rs` implement the roles. `forwarding.rs` sends local requests to the leader. `log.rs`
//! stores the entries. `outputs.rs` lists the messages and timers of a step, and `invariants.rs`
//! checks each step.
//!
//! # Invariants
//! RAFT-1. The term never decreases, and a peer votes at most once per term, even across crashes (section 5.2). Held by
//!     `invariants::check` and `one-vote-per-term`.
//! RAFT-2. Terms of entries never decrease along the log, and none is above the peer's term. Held by `shared::append`.
//! RAFT-3. base <= commit <= last entry, and neither base nor commit ever decreases. Held by `invariants::check` and
//!     `invariants::invariants`.
//! RAFT-4. A leader only appends to its log (section 5.3). Held by `invariants::check`.
//! RAFT-5. A committed entry is never removed or replaced. Held by `shared::cut_off`.
//! RAFT-6. A leader commits only entries of its own term by counting replicas. Earlier entries commit with them
//!     (section 5.4.2). Held by `leader::advance`.
//! RAFT-7. Only committed commands are delivered, in index order and without gaps. Held by `shared::hand_over`.
//! RAFT-8. A leader has the durable votes of a majority, including its own if that is counted. Held by
//!     `candidate::lead`.
//! RAFT-9. A follower's match index is below its next index, and within the leader's log. Held by
//!     `progress::invariants`.
//! RAFT-10. If one of three voters is permanently lost, a survivor whose log is as up to date as the other's may
//!     continue alone: see `sole_survivor.rs`. Held by `invariants::invariants`.
//! RAFT-11. A step that changes the term, the vote or the log also persists a record. Held by `invariants::check`.
//! RAFT-12. A leader sends only entries of its log, with the true term of the entry before them. A follower
//!     acknowledges only entries of its log (section 5.3). Held by `progress::append_entries` and
//!     `follower::invariants`.
//! RAFT-13. A leader changes the voters only through a joint configuration. It appends a configuration only after the
//!     previous one and an entry of its term are committed (section 6). Held by `membership_change::check_change`.
//! RAFT-14. A read barrier waits for a round that the leader sends after it arrived. It names only committed entries
//!     (section 8). Held by `leader::confirm`.
//!
//! # Log indexes and command indexes
//! A [`LogIndex`] counts all entries; the log interface's index counts commands. So the first
//! command has index 1 regardless of Raft's own entries. A [`Position`] holds both.
//!
//! # Deviations
//! - *InstallSnapshot carries no state.* The follower's rsm fetches the snapshot as a file, in
//!   resumable parts, and reports it with Forget. One mechanism serves both engines, the receiver
//!   sets the pace, and the leader keeps no state for each transfer.
//! - *A leader sends entries before they are durable locally*, as the thesis allows (10.2.1): its
//!   own log counts towards a majority only when it is durable. Terms and votes are always durable
//!   before a message depends on them.
//! - *Committed entries are delivered immediately*, even before they are durable locally, because a
//!   majority has them.
//! - *Vote and log are records of one journal*, not a file that is replaced. A segment begins with
//!   the hard state.
//! - *A follower that has heard from a leader ignores campaigns for the shortest election timeout*
//!   (section 6) unless the leader itself has asked for one (thesis, 3.10).
//! - *A leader that loses its quorum steps down* (thesis, 6.2), without changing its term. Its
//!   offers stay pending until another term begins, since they may still be committed.
//! - *A new voter is a learner first*, until it has nearly all of the log (section 6 leaves open
//!   for how long).
//! - *A node that receives only answers is neither deposed nor left behind.* The paper assumes that
//!   a leader receives requests. Here a request whose Forward is lost travels with an answer to
//!   AppendEntries (Appeal), or through another follower (PassOn). A leader answers a pre-vote in
//!   its own term with the entries that the follower lacks. This needs no campaign and no new term,
//!   and healthy links send no extra messages. A learner asks for no votes, so it gets no entries
//!   while it receives no requests.
//! - *A forwarded proposal may be committed twice*, if it was forwarded twice: the rsm recognizes
//!   it by its id.
//!
//! [`Position`]: quorate_protocol::log::Position

#[cfg(feature = "actor")]
mod actor;
mod candidate;
mod config;
mod core;
mod follower;
mod forwarding;
mod invariants;
mod leader;
mod log;
mod membership_change;
mod messages;
mod outputs;
mod progress;
mod reads;
mod shared;
mod sole_survivor;

pub use crate::core::{BrokenLog, Peer};
#[cfg(feature = "actor")]
pub use actor::{RaftActor, Wiring};
pub use config::{Config, Limits, Timing};
pub use log::Log;
pub use messages::*;
pub use outputs::{Outbound, Timer};
