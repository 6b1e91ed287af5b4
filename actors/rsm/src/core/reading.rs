//! Executes the reads that need no log entry.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use quorate_protocol::{
    Out,
    log::Index,
    planted_bugs::{Bug, is_planted},
};

use super::{AWAITED_FOR, RsmCore, Timer};
use crate::{
    batch::Read,
    cold_reads::DiskWork,
    machine::{Admission, Answer, At, Policy, ReplicatedMachine},
    messages::{ASKS_SIZE, Outcome},
    reply_budget::ReplyBudget,
};

impl<M: ReplicatedMachine, A: Clone + PartialEq> RsmCore<M, A> {
    /// Answers the reads that are ready. With `all`, also rechecks blocking reads, which may have
    /// timed out, and tells the clients of long reads to keep waiting.
    pub(super) fn answer_reads(&mut self, all: bool, out: &mut Out<Self>) {
        let machine = self.replica.machine();
        let reached = match is_planted(Bug::ReadNotAwaited) {
            true => Index(u64::MAX),
            false => self.next(),
        };
        let awaiting = self.reads.take_awaiting(machine.signals().fulfilled, all);
        let mut reads = self.reads.take_passed(reached);
        M::Policy::prefetch(machine, reads.iter().map(|read| &read.request.command));
        // Before its barrier, a replica that lags would not know the sizes.
        reads.retain(|Read { request, waiter }| {
            let values = self.replica.cold_values().filter(|_| waiter.token & ASKS_SIZE != 0);
            let Some(notice) = values.and_then(|it| it.size_notice(&request.command)) else {
                return true;
            };
            Self::answer_all([waiter.clone()], &Outcome::Done(notice), out);
            false
        });
        reads.extend(awaiting);
        let at = self.at(out.now);
        if let Some(values) = self.replica.cold_values().filter(|_| self.memory.is_on_disk) {
            let scans = self.reads.cold.scanning(out.now).count();
            Self::answer_all(
                self.reads.cold.put_aside(&mut reads, values, at),
                &Outcome::Early,
                out,
            );
            if all || self.reads.cold.scanning(out.now).count() > scans {
                let notice = Outcome::Done(values.progress_notice());
                Self::answer_all(self.reads.cold.scanning(out.now).cloned(), &notice, out);
            }
        }
        self.execute_reads(reads, out);
    }

    fn execute_reads(&mut self, reads: Vec<Read<M, A>>, out: &mut Out<Self>) {
        let machine = self.replica.machine();
        let at = self.at(out.now);
        let (mut answered, mut undecided) = (Vec::with_capacity(reads.len()), vec![]);
        let mut budget = ReplyBudget::default();
        // RSM-12. Only an entry can tell which deadlines have passed.
        let awaits_time = !self.wall.has_counted_downtime
            && self.replica.origin().is_some()
            && machine.signals().due.is_some();
        for Read { request, waiter } in reads {
            if budget.puts_off::<M>(&request.command) {
                answered.push((waiter, Outcome::Early));
                continue;
            }
            self.executed.fetch_add(1, Relaxed);
            // RSM-8. Below the oldest level, it goes into the entry that raises the group.
            let answer = match M::is_read(&request.command)
                && self.level().is_served()
                && !(awaits_time && M::Policy::may_expire(&request.command))
            {
                true => M::Policy::read(machine, at, &request.command),
                false => Answer::Undecided,
            };
            let reply = match answer {
                Answer::Blocked(_) if out.now.saturating_sub(waiter.since) < AWAITED_FOR => {
                    self.reads.keep(Read { request, waiter });
                    continue;
                }
                Answer::Ready(reply) | Answer::Blocked(reply) => Some(reply),
                Answer::Undecided => match M::Policy::admit(machine, &request.command) {
                    Admission::Provisional(refusal) => Some(refusal),
                    _ => self.lacks_level(&request.command),
                },
            };
            match reply {
                Some(reply) => {
                    budget.count(M::Policy::reply_weigher(&request.command), &reply);
                    answered.push((waiter, Outcome::Done(reply)));
                }
                None => undecided.push((request, waiter)),
            }
        }
        if self.reads.is_awaiting() || self.reads.cold.scanning(out.now).next().is_some() {
            self.arm(Timer::Awaited, AWAITED_FOR, out);
        }
        Self::answer(answered.into_iter(), out);
        undecided.into_iter().for_each(|(request, waiter)| self.own.push(request, waiter));
    }

    /// Takes the work that reads wait for, with its numbers.
    pub(crate) fn take_disk_work(&mut self) -> Vec<(u64, DiskWork<M::Reply>)> {
        self.reads.cold.take_work()
    }

    /// Answers the reads that have waited for the work with this number. A long read without a reply was lost in a
    /// crash of the scanner, and runs again.
    pub(crate) fn on_fetched(&mut self, number: u64, reply: Option<M::Reply>, out: &mut Out<Self>) {
        let at = self.at(out.now);
        if let Some(values) = self.replica.cold_values().filter(|_| reply.is_none()) {
            self.reads.cold.retry_scan(number, |command| values.detach(at, command));
        }
        let outcome = reply.map_or(Outcome::Busy, Outcome::Done);
        Self::answer(self.reads.cold.take_scanned(number).into_iter().zip([outcome]), out);
        let reads = self.reads.cold.take_fetched(number);
        self.execute_reads(reads, out);
        self.pump(out);
    }

    /// Answers a read from the local state, which may be stale.
    pub(crate) fn peek(&self, command: &M::Command, now: Duration) -> M::Reply {
        match M::Policy::read(self.machine(), self.at(now), command) {
            Answer::Ready(reply) | Answer::Blocked(reply) => reply,
            Answer::Undecided => self.machine().query(command),
        }
    }

    /// The last applied entry, and this replica's estimate of log time.
    fn at(&self, now: Duration) -> At {
        At { index: Index(self.next().0.saturating_sub(1)), time_ms: self.time.now_ms(now) }
    }
}
