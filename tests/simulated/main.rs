//! Suites on virtual time: whole clusters on one thread each, run by `quorate-sim`.
//!
//! One program for all of them: what they call is compiled and linked once.

mod actors;
mod chaos;
mod conformance;
mod determinism;
mod disks;
mod diskv_sim;
mod expiry;
mod full_store;
mod kvpaxos;
mod kvraft;
mod kvraft1;
mod labs;
mod levels;
mod members_sim;
mod paxos;
mod planted;
mod quiet;
mod raft;
mod register;
mod rsm;
mod shard_faults;
mod shardkv;
mod shardkv_raft;
mod shardmaster;
mod shards;
mod slow_disks;
mod snapshots;
mod stalls;
