//! Raft: one peer of a group, which follows, campaigns or leads.
//!
//! Ongaro and Ousterhout, *In Search of an Understandable Consensus Algorithm*, extended version: the
//! sections that are named here. Where it says *thesis*: Ongaro, *Consensus: Bridging Theory and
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
//!    | Barrier -> | -- Forward ------------> |     notes its commit; everybody gets a round
//!    |            | -- Appended -----------> |     a majority follows it still     section 8
//!    | <--------- | <- Barrier ------------- |     read, once that commit is applied
//!
//!   rsm        follower                    leader
//!    |            | <- InstallSnapshot ----- |     what you need is forgotten      section 7
//!    | <- Behind  |
//!    | Forget --> | -- Appended -----------> |     it is here, and durable
//!
//!   follower                  leader                 another follower
//!      | -- Forward ---------X  |                            |    no request comes to it
//!      | <- AppendEntries ----- |                            |    but it goes on leading
//!      | -- Appeal -----------> |                            |    answers do come
//!      | -- PassOn --------------------------------------->  |    or not even these do
//!      |                        | <- PassOn ---------------  |
//!
//!   follower                  leader
//!      | X-- AppendEntries ---- |     requests do not come here
//!      | -- RequestVote pre --> |
//!      | <- AppendEntries ----- |     round 0: in an answer
//! ```
//!
//! `core.rs` has what all roles share and how one becomes another; `follower.rs`, `candidate.rs` and
//! `leader.rs` have what belongs to one of them; `forwarding.rs` has what the node wants and how it comes
//! to the leader; `log.rs` has the entries.
//!
//! # Invariants
//! RAFT-1. The term never decreases, and there is one vote in each, across crashes too (section 5.2).
//! RAFT-2. Terms of entries never fall along the log, and none is above the peer's term.
//! RAFT-3. base <= commit <= last entry, and neither base nor commit ever decreases.
//! RAFT-4. A leader only appends to its log (section 5.3).
//! RAFT-5. A committed entry is never removed or replaced.
//! RAFT-6. A leader commits by counting only what is of its own term; all before goes with it
//!     (section 5.4.2).
//! RAFT-7. Commands are handed over in the order of their indexes, without gaps, and committed.
//! RAFT-8. A leader has the durable votes of a majority, its own too if it counts.
//! RAFT-9. A follower's match index is below its next index, and within the leader's log.
//! RAFT-10. If one of three voters is lost for good, a survivor that has what the other one had may continue alone: see
//!     `sole_survivor.rs`.
//!
//! # Places and indexes
//! A [`LogIndex`] counts all entries; the log interface's index counts commands. So the first command
//! has index 1 whatever Raft itself has put into the log, and a [`Position`] names both.
//!
//! # Deviations
//! - *InstallSnapshot carries no state.* The follower asks its rsm for a snapshot, which fetches it as a
//!   file, in parts that can be resumed; the peer hears of it by Forget. One mechanism serves both
//!   engines, the receiver sets the pace, and the leader keeps no state for each transfer.
//! - *A leader's entries leave before they are durable here*, as the thesis allows (10.2.1): its own log counts towards
//!   a majority only when it is durable. Terms and votes are always durable before a message depends on them.
//! - *What is committed is handed over at once*, also where this peer's disk does not have it yet: a
//!   majority has.
//! - *Vote and log are records of one journal*, not a file that is replaced. A segment begins with all
//!   that is not an entry.
//! - *A follower that has heard a leader ignores campaigns for the shortest election timeout* (section 6)
//!   unless the leader itself has asked for one (thesis, 3.10).
//! - *A leader that hears of no majority steps down* (thesis, 6.2), in its term. Its offers stay open until another
//!   term begins, since they may still be committed.
//! - *A new voter is a learner first*, until it has nearly all of the log (section 6 leaves open for how
//!   long).
//! - *A node that receives only answers is neither deposed nor left behind.* The paper assumes that a leader receives
//!   requests. Here a request that was forwarded in vain travels with an answer to AppendEntries (Appeal), or through
//!   another follower (PassOn). A leader answers a pre-vote in its own term with the entries that the follower lacks.
//!   This needs no campaign and no new term, and healthy links send no extra messages. A learner asks for no votes, so
//!   a deaf learner gets nothing.
//! - *A forwarded proposal may be committed twice*, if it was forwarded twice: the rsm recognizes it by its id.
//!
//! [`Position`]: quorate_protocol::log::Position

mod actor;
mod candidate;
mod config;
mod core;
mod follower;
mod forwarding;
mod leader;
mod log;
mod membership_change;
mod messages;
mod progress;
mod reads;
mod shared;
mod sole_survivor;

pub use crate::core::{Outbound, Peer, Timer};
pub use actor::{RaftActor, Wiring};
pub use config::{Config, Limits, Timing};
pub use log::Log;
pub use messages::*;
