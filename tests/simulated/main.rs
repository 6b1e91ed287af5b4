//! Test suites in virtual time. `quorate-sim` runs each cluster on one thread.
//!
//! The suites share one binary, so their dependencies are compiled and linked once.

mod actors;
mod archive;
mod catch_up;
mod chaos;
mod cold;
mod conformance;
mod determinism;
mod disks;
mod diskv_sim;
mod expiry;
mod full_store;
mod gateway;
mod growth;
mod health;
mod kvpaxos;
mod kvraft;
mod kvraft1;
mod labs;
mod large_keys;
mod levels;
mod members_sim;
mod order;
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
