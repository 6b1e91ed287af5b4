//! Forwards local proposals and read barriers to the leader (section 8). They are retried, and
//! rerouted if they do not reach the leader.
//!
//! ```text
//!   rsm        follower                          leader           another follower
//!    | Propose -> | -- Forward ---------------X    |                     |    Direct
//!    |            | <- AppendEntries ------------- |                     |
//!    |            | -- Appeal -------------------> |                     |    InAnswers
//!    |            | <- AppendEntries ------------- |                     |
//!    |            | -- PassOn -----------------------------------------> |    Through
//!    |            |                                | <- PassOn --------- |
//! ```
//!
//! A leader that can send requests but receives none keeps leading: followers receive its
//! heartbeats, and it receives their replies. Followers therefore attach their requests to those
//! replies. If a follower's replies are lost too, another follower relays them.

use std::{
    collections::BTreeSet,
    ops::Bound::{Excluded, Unbounded},
};

use quorate_protocol::{
    NodeId, Out,
    log::{Event, Index, Proposal, ProposalId},
    pending::{Overdue, PendingRequests},
};

use crate::{
    messages::{Match, Message, ReplyWithRequests},
    outputs::{Outbound, RaftCore, Timer, to},
    shared::Shared,
};

/// Number of consecutive retries without progress, while the leader's messages arrive, before the
/// next route is tried.
const FAILURES_MAX: u32 = 3;
/// Number of retries on a detour before the direct route is tried again. One failure then ends that
/// attempt.
const DETOUR_RETRIES_MAX: u32 = 16;

/// How local requests reach the leader, in addition to the first Forward.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Route {
    /// Send Forward again.
    #[default]
    Direct,
    /// Attach them to the next reply to the leader.
    InAnswers,
    /// Attach them to the next reply, and relay both through this node.
    Through(NodeId),
}

/// Local requests and their forwarding state.
#[derive(Clone, Debug)]
pub(crate) struct Forwarding {
    /// Local requests that are not known to be committed.
    pub(crate) pending: PendingRequests<Proposal>,
    route: Route,
    /// The route to use when the direct route next fails. `None` means the first detour.
    detour: Option<Route>,
    /// Consecutive retries without progress.
    failures: u32,
    /// Retries since the direct route was left.
    detour_retries: u32,
    /// Proposals that have not yet been sent over the detour.
    detour_queue: BTreeSet<ProposalId>,
    barrier_is_queued: bool,
}

impl Forwarding {
    pub(crate) fn new(me: NodeId) -> Self {
        Forwarding {
            pending: PendingRequests::new(me),
            route: Route::Direct,
            detour: None,
            failures: 0,
            detour_retries: 0,
            detour_queue: BTreeSet::new(),
            barrier_is_queued: false,
        }
    }

    /// Switches routes if the current one has failed too often. `others` are the possible relays.
    fn reroute(&mut self, others: &BTreeSet<NodeId>) {
        if self.failures >= FAILURES_MAX {
            let next = match self.route {
                Route::Direct => self.detour.or(Some(Route::InAnswers)),
                Route::InAnswers => others.first().copied().map(Route::Through),
                Route::Through(node) => {
                    let after = others.range((Excluded(node), Unbounded)).next();
                    after.copied().map(Route::Through)
                }
            };
            self.take(next.unwrap_or(Route::Direct));
        } else if self.route != Route::Direct {
            self.detour_retries += 1;
            if self.detour_retries >= DETOUR_RETRIES_MAX {
                let detour = self.route;
                self.take(Route::Direct);
                self.detour = Some(detour);
                self.failures = FAILURES_MAX - 1;
            }
        }
    }

    fn take(&mut self, route: Route) {
        self.route = route;
        (self.detour, self.failures, self.detour_retries) = (None, 0, 0);
        self.detour_queue.clear();
        self.barrier_is_queued = false;
    }

    /// Queues requests for the detour, if one is in use.
    fn queue_for_detour(&mut self, ids: &[ProposalId], barrier: Option<ProposalId>) {
        if self.route != Route::Direct {
            self.detour_queue.extend(ids);
            self.barrier_is_queued |= barrier.is_some();
        }
    }

    /// Takes as many queued requests as fit in one message.
    fn take_detour_batch(&mut self) -> (Vec<Proposal>, Option<ProposalId>) {
        let detour_queue: Vec<ProposalId> =
            std::mem::take(&mut self.detour_queue).into_iter().collect();
        let mut messages = self.pending.messages(&detour_queue).into_iter();
        let first = messages.next().unwrap_or_default();
        self.detour_queue.extend(messages.flatten().map(|proposal| proposal.id));
        (first, self.pending.barrier().filter(|_| std::mem::take(&mut self.barrier_is_queued)))
    }
}

impl Shared {
    /// Marks all pending requests to be sent to the current leader.
    pub(crate) fn refresh(&mut self, out: &mut Out<impl RaftCore>) {
        let forwarding = &mut self.forwarding;
        forwarding.take(Route::Direct);
        forwarding.pending.begin_anew();
        if !forwarding.pending.is_empty() {
            out.want_drained();
        }
    }

    /// Records the pending requests and sets the retry timer, which checks whether they are still
    /// pending.
    pub(crate) fn arm_retry(&mut self, out: &mut Out<impl RaftCore>) {
        let pending = &mut self.forwarding.pending;
        if !pending.is_watched() && !pending.is_empty() {
            let after = pending.watch(self.config.timing.retry);
            out.set_timer(Timer::Retry, after, after * 2);
        }
    }

    /// Cancels the retry timer, which a leader does not need.
    pub(crate) fn stop_retry(&mut self, out: &mut Out<impl RaftCore>) {
        self.forwarding.pending.unwatch();
        out.cancel_timer(Timer::Retry);
    }

    /// Completes a read barrier and notifies the rsm.
    pub(crate) fn settle_barrier(
        &mut self,
        id: ProposalId,
        from: Index,
        out: &mut Out<impl RaftCore>,
    ) {
        self.forwarding.pending.settle_barrier(id);
        out.send_at_once(Outbound::Log(Event::Barrier { id, from }));
    }

    fn forward(
        &self,
        leader: NodeId,
        ids: &[ProposalId],
        mut barrier: Option<ProposalId>,
        out: &mut Out<impl RaftCore>,
    ) {
        let mut messages = self.forwarding.pending.messages(ids);
        if messages.is_empty() && barrier.is_some() {
            messages.push(vec![]);
        }
        for proposals in messages {
            let barrier = barrier.take();
            out.send_at_once(to(leader, Message::Forward { proposals, barrier }));
        }
    }

    /// Answers the leader once earlier records are durable, and attaches the overdue requests.
    pub(crate) fn answer(
        &mut self,
        leader: NodeId,
        round: u64,
        result: Match,
        out: &mut Out<impl RaftCore>,
    ) {
        let (term, me) = (self.term, self.me());
        let forwarding = &mut self.forwarding;
        let appended = Message::Appended { term, round, result };
        if forwarding.route == Route::Direct || forwarding.pending.is_empty() {
            return out.send(to(leader, appended));
        }
        let (carried, barrier) = forwarding.take_detour_batch();
        let is_empty = carried.is_empty() && barrier.is_none();
        let appeal = ReplyWithRequests { term, round, result, proposals: carried, barrier };
        match forwarding.route {
            Route::Through(node) => {
                // Relay the reply too: lost replies may be the reason why replication has stalled.
                out.send(to(leader, appended));
                out.send(to(node, Message::PassOn { of: me, appeal }));
            }
            _ if is_empty => out.send(to(leader, appended)),
            _ => out.send(to(leader, Message::Appeal(appeal))),
        }
    }

    /// Forwards unsent requests to the leader.
    pub(crate) fn forward_unsent(&mut self, leader: Option<NodeId>, out: &mut Out<impl RaftCore>) {
        let Some(leader) = leader.filter(|node| !self.is_down(*node)) else {
            return;
        };
        let forwarding = &mut self.forwarding;
        let (unsent, barrier) = forwarding.pending.take_unsent();
        forwarding.queue_for_detour(&unsent, barrier);
        self.forward(leader, &unsent, barrier, out);
    }

    /// Resends the overdue requests of a follower or candidate.
    pub(crate) fn retry(
        &mut self,
        leader: Option<NodeId>,
        has_leader_contact: bool,
        out: &mut Out<impl RaftCore>,
    ) {
        match leader.filter(|node| !self.is_down(*node)) {
            Some(leader) => {
                let overdue = self.forwarding.pending.take_overdue();
                self.detour(leader, has_leader_contact, &overdue);
                let Overdue { requests, barrier, .. } = overdue;
                match self.forwarding.route {
                    Route::Direct => self.forward(leader, &requests, barrier, out),
                    Route::InAnswers | Route::Through(_) => {
                        self.forwarding.queue_for_detour(&requests, barrier);
                    }
                }
            }
            // The next leader receives all pending requests.
            None => self.forwarding.pending.unwatch(),
        }
        self.arm_retry(out);
    }

    /// Checks whether the route to the leader still works. Failures count only while the leader's
    /// messages arrive.
    fn detour(&mut self, leader: NodeId, has_leader_contact: bool, overdue: &Overdue) {
        let Shared { forwarding, down, log, config, .. } = self;
        forwarding.failures = match !overdue.is_empty() && !overdue.has_progressed {
            true if has_leader_contact => forwarding.failures + 1,
            true => forwarding.failures,
            false => 0,
        };
        let mut others = log.configuration().0.members();
        others.retain(|node| {
            *node != config.me && *node != leader && !down.contains(&node.machine())
        });
        forwarding.reroute(&others);
    }
}
