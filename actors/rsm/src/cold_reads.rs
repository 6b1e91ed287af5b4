//! Reads that wait for the disk.
//!
//! Most are put aside until their blocks are fetched, and execute then. A long one executes on a copy of the present state, on
//! another thread. Other reads may overtake both kinds.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    time::Duration,
};

use quorate_protocol::cold::MissingBlock;

use crate::{
    batch::{Read, Waiter},
    machine::{At, ColdValues, DetachedRead, ReplicatedMachine},
    reply_budget::REPLY_BYTES_MAX,
};

/// Reads share a fetch up to this size. A larger one could push its own blocks out of the cache.
const FETCH_BYTES: u64 = 1 << 20;
/// Each long read keeps an old state in memory, and then its reply.
const DETACHED_MAX: usize = 2;
/// A long read that has failed so often may be the cause of the crashes.
const ATTEMPTS_MAX: u8 = 4;
/// After this time the disk may hang, so the client should try another replica.
const PROGRESS_MAX: Duration = Duration::from_secs(60);

/// Work for the cold tier.
pub(crate) enum DiskWork<R> {
    Fetch(Vec<MissingBlock>),
    Scan(DetachedRead<R>),
}

/// An rsm's reads, by the number of the work that they wait for.
pub(crate) struct ColdReads<M: ReplicatedMachine, A> {
    /// With the bytes that are fetched for them.
    by_fetch: BTreeMap<u64, (Vec<Read<M, A>>, u64)>,
    fetched_bytes: u64,
    /// The long reads, each with the count of its attempts.
    detached: BTreeMap<u64, (Read<M, A>, u8)>,
    last_number: u64,
    /// The work that is not requested yet.
    work: Vec<(u64, DiskWork<M::Reply>)>,
}

impl<M: ReplicatedMachine, A> Default for ColdReads<M, A> {
    fn default() -> Self {
        let (by_fetch, detached, work) = Default::default();
        ColdReads { by_fetch, fetched_bytes: 0, detached, last_number: 0, work }
    }
}

impl<M: ReplicatedMachine, A> ColdReads<M, A> {
    pub(crate) fn len(&self) -> usize {
        self.by_fetch.values().map(|(reads, _)| reads.len()).sum::<usize>() + self.detached.len()
    }

    /// Takes those of `reads` that would wait for the disk. Returns the waiters to put off, because the disk has enough to do (RSM-11).
    pub(crate) fn put_aside(
        &mut self,
        reads: &mut Vec<Read<M, A>>,
        values: &mut dyn ColdValues<M::Command, M::Reply>,
        at: At,
    ) -> Vec<Waiter<A>> {
        let mut refused = vec![];
        let (mut cold, mut blocks, mut missing, mut bytes) = (vec![], vec![], vec![], 0);
        for read in std::mem::replace(reads, Vec::with_capacity(reads.len())) {
            let command = &read.request.command;
            missing.clear();
            let is_long = M::is_read(command) && values.find_missing(command, &mut missing);
            match is_long.then(|| values.detach(at, command)).flatten() {
                Some(run) => refused.extend(self.detach(read, run)),
                None if missing.is_empty() => reads.push(read),
                None if self.fetched_bytes > REPLY_BYTES_MAX as u64 => refused.push(read.waiter),
                None => {
                    bytes += missing.iter().map(|it| u64::from(it.block.bytes)).sum::<u64>();
                    blocks.append(&mut missing);
                    cold.push(read);
                }
            }
            if bytes >= FETCH_BYTES {
                self.fetch(std::mem::take(&mut cold), std::mem::take(&mut blocks));
                bytes = 0;
            }
        }
        if !cold.is_empty() {
            self.fetch(cold, blocks);
        }
        refused
    }

    fn request(&mut self, work: DiskWork<M::Reply>) -> u64 {
        self.last_number += 1;
        self.work.push((self.last_number, work));
        self.last_number
    }

    fn fetch(&mut self, reads: Vec<Read<M, A>>, blocks: Vec<MissingBlock>) {
        let bytes = blocks.iter().map(|it| u64::from(it.block.bytes)).sum();
        let number = self.request(DiskWork::Fetch(blocks));
        self.by_fetch.insert(number, (reads, bytes));
        self.fetched_bytes += bytes;
    }

    /// Returns the waiter if there is no room.
    fn detach(&mut self, read: Read<M, A>, run: DetachedRead<M::Reply>) -> Option<Waiter<A>> {
        // The client of a retry will get the answer to its first attempt.
        if self.detached.values().any(|(other, _)| other.request.id() == read.request.id()) {
            return None;
        }
        if self.detached.len() >= DETACHED_MAX {
            return Some(read.waiter);
        }
        let number = self.request(DiskWork::Scan(run));
        self.detached.insert(number, (read, 1));
        None
    }

    /// Runs the long read with this number again under a new one, unless it has failed too often. If it can no longer
    /// be detached, it counts as fetched.
    pub(crate) fn retry_scan(
        &mut self,
        number: u64,
        detach: impl FnOnce(&M::Command) -> Option<DetachedRead<M::Reply>>,
    ) {
        if let Entry::Occupied(failed) = self.detached.entry(number)
            && let (_, ..ATTEMPTS_MAX) = failed.get()
        {
            let (read, attempts) = failed.remove();
            if let Some(run) = detach(&read.request.command) {
                let number = self.request(DiskWork::Scan(run));
                self.detached.insert(number, (read, attempts + 1));
            } else {
                self.by_fetch.insert(number, (vec![read], 0));
            }
        }
    }

    /// The clients of long reads that should keep waiting.
    pub(crate) fn scanning(&self, now: Duration) -> impl Iterator<Item = &Waiter<A>> {
        let waiters = self.detached.values().map(|(read, _)| &read.waiter);
        waiters.filter(move |it| now < it.since + PROGRESS_MAX)
    }

    /// Takes the work to request, with its numbers.
    pub(crate) fn take_work(&mut self) -> Vec<(u64, DiskWork<M::Reply>)> {
        std::mem::take(&mut self.work)
    }

    /// Takes the reads that have waited for a fetch.
    pub(crate) fn take_fetched(&mut self, number: u64) -> Vec<Read<M, A>> {
        let (reads, bytes) = self.by_fetch.remove(&number).unwrap_or_default();
        self.fetched_bytes -= bytes;
        reads
    }

    /// Takes the client of a long read that has ended.
    pub(crate) fn take_scanned(&mut self, number: u64) -> Option<Waiter<A>> {
        self.detached.remove(&number).map(|(read, _)| read.waiter)
    }

    pub(crate) fn into_reads(self) -> impl Iterator<Item = Read<M, A>> {
        let detached = self.detached.into_values().map(|(read, _)| read);
        self.by_fetch.into_values().flat_map(|(reads, _)| reads).chain(detached)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{messages::Request, text_machine::Text};

    type Scan = DetachedRead<<Text as ReplicatedMachine>::Reply>;

    fn crashing() -> Scan {
        Box::new(|| panic!("the scanner crashes"))
    }

    fn with_long_read() -> ColdReads<Text, ()> {
        let request =
            Request { client_id: 7, serial: 1, acked_below: 0, after: 0, command: String::new() };
        let waiter = Waiter { token: 1, reply: None, since: Duration::ZERO, expires_ms: 0 };
        let mut reads = ColdReads::default();
        assert!(reads.detach(Read { request, waiter }, crashing()).is_none());
        reads
    }

    #[test]
    fn long_read_ends_after_its_fourth_failure() {
        let mut reads = with_long_read();
        let has_ended = [(); 4].map(|()| {
            let (number, _) = reads.take_work().pop().expect("the read is requested");
            reads.retry_scan(number, |_| Some(crashing()));
            reads.take_scanned(number).is_some()
        });
        assert_eq!(has_ended, [false, false, false, true]);
        assert_eq!((reads.len(), reads.take_work().len()), (0, 0));
    }

    #[test]
    fn failed_read_runs_as_usual_if_it_can_no_longer_be_detached() {
        let mut reads = with_long_read();
        let (number, _) = reads.take_work().pop().expect("the read is requested");
        reads.retry_scan(number, |_| None);
        assert!(reads.take_scanned(number).is_none());
        assert_eq!(reads.take_fetched(number).len(), 1);
    }
}
