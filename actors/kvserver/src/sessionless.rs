//! Operations of clerks without sessions, which the server submits as its own.

use std::collections::BTreeMap;

use quorate_protocol::NodeId;
use quorate_rsm::{Answers, Outcome, Request};

use crate::{limits::SESSIONLESS_MAX, messages::Reply, op::Op, request::Served};

/// The receiver of an answer: the clerk's node, its client id, and its number.
type Clerk = (NodeId, u64, u64);

/// The in-flight operations of sessionless clerks.
pub(crate) struct SessionlessOps {
    /// The random client id that all these operations share.
    session: u64,
    last_serial: u64,
    pending: BTreeMap<u64, Clerk>,
    /// The last serial assigned before the previous sweep.
    old: u64,
}

impl SessionlessOps {
    pub(crate) fn new(session: u64) -> Self {
        SessionlessOps { session, last_serial: 0, pending: BTreeMap::new(), old: 0 }
    }

    pub(crate) fn session(&self) -> u64 {
        self.session
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Assigns a server serial to each operation. Also returns the replies for rejected operations.
    pub(crate) fn admit(
        &mut self,
        clerk: NodeId,
        client_id: u64,
        ops: Vec<(u64, Op)>,
    ) -> (Vec<(u64, Request<Op>)>, Served) {
        let (mut named, mut refused) = (vec![], vec![]);
        for (copy, command) in ops {
            if self.pending.len() >= SESSIONLESS_MAX || !command.is_sessionless() {
                refused.push((copy, Outcome::Busy));
                continue;
            }
            self.last_serial += 1;
            let former = self.pending.insert(self.last_serial, (clerk, client_id, copy));
            debug_assert!(former.is_none() && self.last_serial > self.old, "KV-6: a used serial");
            named.push((self.last_serial, command));
        }
        let acked_below = self.acked_below();
        let client_id_own = self.session;
        let request = |(serial, command)| {
            (serial, Request { client_id: client_id_own, serial, acked_below, after: 0, command })
        };
        (named.into_iter().map(request).collect(), Served { client_id, answers: refused })
    }

    fn acked_below(&self) -> u64 {
        self.pending.first_key_value().map_or(self.last_serial + 1, |(serial, _)| *serial)
    }

    /// Groups replies by clerk.
    pub(crate) fn settle(&mut self, answers: Answers<Reply>) -> Vec<(NodeId, Served)> {
        let mut served: BTreeMap<(NodeId, u64), Answers<Reply>> = BTreeMap::new();
        for (own, answer) in answers {
            let asker = match &answer {
                quorate_rsm::Outcome::Done(reply) if *reply == Reply::UnderWay => {
                    self.pending.get(&own).copied()
                }
                _ => self.pending.remove(&own),
            };
            if let Some((clerk, client_id, copy)) = asker {
                served.entry((clerk, client_id)).or_default().push((copy, answer));
            }
        }
        let served = served.into_iter();
        served.map(|((node, client_id), answers)| (node, Served { client_id, answers })).collect()
    }

    /// Drops operations that were already pending at the previous sweep. Either an actor crashed
    /// and lost the reply, or the clerk has retried elsewhere. If such an operation commits after a
    /// later one, it counts as already answered.
    pub(crate) fn sweep(&mut self) {
        self.pending = self.pending.split_off(&(self.old + 1));
        self.old = self.last_serial;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn get() -> Op {
        Op::command(["get", "k"])
    }

    #[test]
    fn sessionless_replies_reach_their_clerks_and_leave_no_state() {
        let mut sessionless = SessionlessOps::new(7);
        let (one, _) = sessionless.admit(NodeId(1001), 41, vec![(5, get()), (6, get())]);
        let (two, _) = sessionless.admit(NodeId(1002), 42, vec![(5, get())]);
        assert_eq!(two[0].1.acked_below, 1, "the first is still open");
        let answers = [&one[1], &two[0], &one[0]].map(|(own, _)| (*own, Outcome::Stopped));
        let served = sessionless.settle(answers.to_vec());
        let to = |node, client_id, serials: &[u64]| {
            let answers = serials.iter().map(|serial| (*serial, Outcome::Stopped)).collect();
            (NodeId(node), Served { client_id, answers })
        };
        assert_eq!(served, [to(1001, 41, &[6, 5]), to(1002, 42, &[5])]);
        assert!(sessionless.is_idle());
        let (next, _) = sessionless.admit(NodeId(1001), 41, vec![(7, get())]);
        assert_eq!((next[0].1.serial, next[0].1.acked_below), (4, 4));
    }

    #[test]
    fn sessionless_server_refuses_unsafe_and_excess_operations() {
        let mut sessionless = SessionlessOps::new(7);
        let append = Op::command(["append", "k", "v"]);
        let (named, refused) = sessionless.admit(NodeId(1001), 41, vec![(1, append), (2, get())]);
        assert_eq!(named.len(), 1);
        assert_eq!(refused.answers, [(1, Outcome::Busy)]);
        let many = (3..3 + SESSIONLESS_MAX as u64).map(|serial| (serial, get())).collect();
        let (_, refused) = sessionless.admit(NodeId(1001), 41, many);
        assert_eq!(refused.answers, [(2 + SESSIONLESS_MAX as u64, Outcome::Busy)]);
    }

    #[test]
    fn unanswered_sessionless_operation_expires_after_two_sweeps() {
        let mut sessionless = SessionlessOps::new(7);
        sessionless.admit(NodeId(1001), 41, vec![(1, get())]);
        sessionless.sweep();
        assert!(!sessionless.is_idle(), "it may just have come");
        sessionless.admit(NodeId(1001), 41, vec![(2, get())]);
        sessionless.sweep();
        assert!(!sessionless.is_idle());
        sessionless.sweep();
        assert!(sessionless.is_idle());
        sessionless.admit(NodeId(1002), 42, vec![(1, get())]);
        assert_eq!(sessionless.settle(vec![(1, Outcome::Stopped)]), [], "a late reply counts");
    }
}
