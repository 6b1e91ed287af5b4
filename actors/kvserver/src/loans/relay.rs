//! Carries the loan messages of one replica to the logs of other groups.
//!
//! The leader sends each message when its entry is applied. Every replica also polls its state for
//! unanswered messages, and resends those that remain unanswered. The leader resends first. The
//! relay has no durable state.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_protocol::{GroupId, NodeId};
use quorate_rsm::{Answers, Outcome, Request};

use super::messages::{Envelope, LoanMessage, Peer, Step, StepId};
use crate::{Command, Reply, divisible::gatherer};

/// Timeouts grow by one millisecond per this many bytes of a message or operation.
const BYTES_PER_MS: usize = 4 * 1024;
/// A follower waits this many retry intervals longer than the leader.
const FOLLOWER_RETRIES: u32 = 3;
/// The maximum backoff between repetitions, in retry intervals.
const BACKOFF_MAX: u32 = 4;
/// An operation may wait this many times as long for other operations as for a lender, and make further attempts for as long.
const TURN_PATIENCE: u32 = 20;
/// How long the relay avoids the local replica of a group that did not answer.
const AWAY: Duration = Duration::from_secs(1);
/// The maximum number of submitted messages that the relay tracks.
const SUBMITTED_MAX: usize = 64 * 1024;

/// The settings of a relay.
#[derive(Clone, Debug)]
pub struct RelayConfig {
    /// This node.
    pub me: NodeId,
    /// This group.
    pub own: Peer,
    /// How long to wait for an answer before repeating a message.
    pub retry: Duration,
    /// How long an operation may wait for its keys.
    pub patience: Duration,
}

/// A message without an answer.
#[derive(Clone, Copy)]
struct Unanswered {
    first_seen: Duration,
    /// When it was first seen or last repeated, or its operation has last made progress.
    since: Duration,
    /// What [`Relay::excused`] was then.
    excused: Duration,
    repeats: u32,
    awaits_turn: bool,
    progress: Option<u32>,
}

/// The time that a message may take for its size.
fn transfer(envelope: &Envelope) -> Duration {
    Duration::from_millis((envelope.bytes / BYTES_PER_MS) as u64)
}

/// Messages for the kvserver of a group on a node.
pub(crate) type Deliveries = BTreeMap<(GroupId, NodeId), Vec<LoanMessage>>;

/// The relay of one replica, as a pure state machine.
pub(crate) struct Relay {
    config: RelayConfig,
    is_leader: bool,
    /// Whether the replica has become the leader since the last poll.
    has_taken_over: bool,
    /// Whether the last poll found no message, and no entry has produced one since.
    is_idle: bool,
    unanswered: BTreeMap<(GroupId, StepId), Unanswered>,
    /// For each group that did not answer: the index of the node to ask, and when that index last
    /// changed.
    turns: BTreeMap<GroupId, (usize, Duration)>,
    /// The nodes at which to reach a group now. Those that a message names may be long outdated.
    pub(crate) candidates: Box<dyn Fn(Peer) -> Vec<NodeId> + Send + Sync>,
    /// Whether most nodes of a group are reachable.
    pub(crate) has_majority: Box<dyn Fn(&Peer) -> bool + Send + Sync>,
    /// Messages that end a pause. They are sent when the next timer fires.
    delayed: Vec<Envelope>,
    /// No client waits for a confirmation. So it shares the log entry of the next message to its group, or goes with the next poll.
    confirmations: Vec<Envelope>,
    /// The session in which the relay submits the messages that it receives.
    client_id: u64,
    last_serial: u64,
    /// The serials of the submitted messages. A resent message keeps its serial, so the rsm
    /// deduplicates it.
    submitted: BTreeMap<(GroupId, StepId), u64>,
    by_serial: BTreeMap<u64, (GroupId, StepId)>,
    /// The total time during which any node was busy. It does not count towards an operation's patience.
    pub(crate) excused: Duration,
}

impl Relay {
    /// Creates a relay. `client_id` must be random.
    pub(crate) fn new(config: RelayConfig, client_id: u64) -> Relay {
        Relay {
            candidates: Box::new(|peer| peer.nodes),
            has_majority: Box::new(|_| true),
            config,
            is_leader: false,
            has_taken_over: false,
            is_idle: false,
            unanswered: BTreeMap::new(),
            turns: BTreeMap::new(),
            delayed: vec![],
            confirmations: vec![],
            client_id,
            last_serial: 0,
            submitted: BTreeMap::new(),
            by_serial: BTreeMap::new(),
            excused: Duration::ZERO,
        }
    }

    pub(crate) fn own(&self) -> &Peer {
        &self.config.own
    }

    /// The interval of the polls.
    pub(crate) fn poll_interval(&self) -> Duration {
        self.config.retry / 3
    }

    /// Whether the replica has just become the leader, and should poll at once.
    pub(crate) fn has_taken_over(&self) -> bool {
        self.has_taken_over
    }

    pub(crate) fn has_delayed(&self) -> bool {
        !self.delayed.is_empty()
    }

    /// Handles the messages of newly applied entries.
    pub(crate) fn on_outbox(
        &mut self,
        mut envelopes: Vec<Envelope>,
        is_leader: bool,
        now: Duration,
    ) -> Deliveries {
        self.has_taken_over = is_leader && (self.has_taken_over || !self.is_leader);
        (self.is_leader, self.is_idle) = (is_leader, false);
        if !is_leader {
            return Deliveries::new();
        }
        let ends_pause = |one: &mut Envelope| matches!(one.message.0, Step::Resume { .. });
        self.delayed.extend(envelopes.extract_if(.., ends_pause));
        let confirms = |one: &mut Envelope| matches!(one.message.0, Step::Returned { .. });
        self.confirmations.extend(envelopes.extract_if(.., confirms));
        let receivers: BTreeSet<GroupId> = envelopes.iter().map(|one| one.to.group).collect();
        let goes_along = |one: &mut Envelope| receivers.contains(&one.to.group);
        envelopes.extend(self.confirmations.extract_if(.., goes_along));
        self.route(envelopes, now)
    }

    /// Sends the delayed messages.
    pub(crate) fn on_pause_over(&mut self, now: Duration) -> Deliveries {
        let delayed = std::mem::take(&mut self.delayed);
        self.route(delayed, now)
    }

    /// Sends the waiting confirmations.
    pub(crate) fn on_poll(&mut self, now: Duration) -> Deliveries {
        let confirmations = std::mem::take(&mut self.confirmations);
        self.route(confirmations, now)
    }

    /// Handles the rsm's answers to polls and to submitted messages.
    pub(crate) fn on_answers(&mut self, answers: Answers<Reply>, now: Duration) -> Deliveries {
        let mut deliveries = Deliveries::new();
        for (serial, outcome) in answers {
            if let Outcome::Done(Reply::Unsettled(envelopes)) = outcome {
                deliveries = self.on_unsettled(envelopes, now);
            } else if let Some(id) = self.by_serial.remove(&serial) {
                self.submitted.remove(&id);
            }
        }
        deliveries
    }

    /// Repeats the messages that are due.
    fn on_unsettled(&mut self, envelopes: Vec<Envelope>, now: Duration) -> Deliveries {
        let RelayConfig { retry, patience, .. } = self.config;
        let follower = if self.is_leader { Duration::ZERO } else { retry * FOLLOWER_RETRIES };
        let (former, mut due) = (std::mem::take(&mut self.unanswered), vec![]);
        let has_taken_over = std::mem::take(&mut self.has_taken_over);
        // All operations name the same groups. Without one of them, a queue may never move.
        let awaited = envelopes.iter().find_map(|it| it.awaited_groups.as_deref());
        // A frozen group keeps its links, but confirms no return.
        let is_ignored = |it: &Envelope| {
            let known = former.get(&(it.to.group, it.message.0.id()));
            matches!(it.message.0, Step::Return { .. })
                && known.is_some_and(|known| now >= known.first_seen + patience / 2 + transfer(it))
        };
        let queues_move = awaited.is_some_and(|groups| groups.iter().all(&self.has_majority))
            && !envelopes.iter().any(is_ignored);
        for envelope in envelopes {
            let id = (envelope.to.group, envelope.message.0.id());
            let Envelope { awaits_turn, progress, .. } = envelope;
            let is_abort = envelope.message.is_abort();
            let now = if is_abort { now.saturating_sub(self.excused) } else { now };
            // The time limit begins anew with the operation's turn.
            let known = former.get(&id).copied().filter(|it| it.awaits_turn == awaits_turn);
            let mut state = known.unwrap_or(Unanswered {
                first_seen: now,
                since: now,
                excused: self.excused,
                repeats: 0,
                awaits_turn,
                progress,
            });
            let advances =
                progress != state.progress || queues_move && envelope.awaited_groups.is_some();
            if advances && now < state.first_seen + patience * TURN_PATIENCE {
                (state.since, state.progress) = (now, progress);
            }
            let busy = self.excused - state.excused;
            let wait = match state.repeats {
                0 if awaits_turn => patience * TURN_PATIENCE,
                0 if is_abort => patience,
                // The answer may wait for a busy log, where each repetition would add a copy.
                repeats => retry * (repeats + 1).min(BACKOFF_MAX) + busy.min(patience / 2),
            };
            if now >= state.since + wait + transfer(&envelope) + follower {
                let repeats = state.repeats.saturating_add(1);
                state = Unanswered { since: now, excused: self.excused, repeats, ..state };
                due.push(Envelope { is_repeated: true, ..envelope });
            } else if has_taken_over && !is_abort {
                // Entries that were applied while the group had no leader still have unsent
                // messages.
                state.since = now;
                due.push(envelope);
            }
            self.unanswered.insert(id, state);
        }
        self.is_idle = self.unanswered.is_empty();
        self.route(due, now)
    }

    /// Whether there is no need to poll.
    pub(crate) fn is_idle(&self) -> bool {
        self.is_idle && self.confirmations.is_empty()
    }

    /// Makes the request that puts a received message into this group's log.
    pub(crate) fn submit(&mut self, from: &Peer, message: LoanMessage) -> Request<Command> {
        if self.submitted.len() >= SUBMITTED_MAX {
            (self.submitted, self.by_serial) = Default::default();
        }
        let id = (from.group, message.0.id());
        let serial = *self.submitted.entry(id).or_insert_with(|| {
            self.last_serial += 1;
            self.last_serial
        });
        self.by_serial.insert(serial, id);
        // No reply needs to be cached: the coordinator resends lost messages, and duplicates have
        // no effect.
        let command = Command::Loan { from: from.clone(), message };
        Request { client_id: self.client_id, serial, acked_below: serial, after: 0, command }
    }

    /// Chooses a node for each message. A repetition goes to the group's next reachable node.
    fn route(&mut self, envelopes: Vec<Envelope>, now: Duration) -> Deliveries {
        let (me, mut turned, mut deliveries) = (self.config.me, BTreeSet::new(), Deliveries::new());
        for Envelope { to, message, is_repeated, .. } in envelopes {
            let (group, nodes) = (to.group, (self.candidates)(to));
            let own = match message.0 {
                Step::Report(_) => gatherer(&nodes),
                _ => nodes.iter().position(|node| *node == me),
            };
            if is_repeated && turned.insert(group) {
                let turn = self.turns.entry(group).or_insert((own.unwrap_or_default(), now));
                *turn = (turn.0 + 1, now);
            }
            let turn =
                self.turns.get(&group).filter(|(_, since)| own.is_none() || now < *since + AWAY);
            let at = turn.map(|(at, _)| *at).or(own).unwrap_or_default();
            let node = match group == self.config.own.group {
                true => Some(me),
                false => nodes.get(at % nodes.len().max(1)).copied(),
            };
            if let Some(node) = node {
                deliveries.entry((group, node)).or_default().push(message);
            }
        }
        deliveries
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn peer(group: u32) -> Peer {
        Peer { group: GroupId(group), nodes: vec![NodeId(1)] }
    }

    /// The relay of the leader of group 1.
    fn leader(patience: Duration) -> Relay {
        let config = RelayConfig { me: NodeId(1), own: peer(1), retry: SECOND, patience };
        let mut relay = Relay::new(config, 7);
        relay.on_outbox(vec![], true, Duration::ZERO);
        relay.on_unsettled(vec![], Duration::ZERO);
        relay
    }

    fn abort() -> Envelope {
        Envelope::new(&peer(1), Step::Abort { operation: 1 })
    }

    fn queued_abort() -> Envelope {
        Envelope { awaited_groups: Some([1, 2].map(peer).into()), ..abort() }
    }

    fn giving_back(loan: u64) -> Envelope {
        Envelope::new(&peer(2), Step::Return { loan, settled_below: 0, effect: Default::default() })
    }

    /// Each repetition makes both groups turn to their next node, so a dead one would keep getting its turn.
    #[test]
    fn loan_messages_skip_a_node_whose_link_is_down() {
        let lender = Peer { group: GroupId(2), nodes: [2, 3, 4].map(NodeId).into() };
        let mut relay = leader(SECOND);
        relay.candidates = Box::new(|peer| peer.nodes[1..].to_vec());
        let receivers = [false, true, true, true].into_iter().flat_map(|is_repeated| {
            let message = Envelope::new(&lender, Step::Returned { loan: 1 });
            relay.route(vec![Envelope { is_repeated, ..message }], Duration::ZERO).into_keys()
        });
        assert_eq!(receivers.map(|(_, node)| node.0).collect::<Vec<_>>(), [3, 4, 3, 4]);
    }

    #[test]
    fn confirmation_waits_for_another_message_to_its_group_or_for_the_poll() {
        let ([busy, quiet], now, mut relay) = ([2, 3].map(peer), Duration::ZERO, leader(SECOND));
        let counts =
            |all: Deliveries| Vec::from_iter(all.iter().map(|(to, sent)| (to.0, sent.len())));
        let confirmations = [&busy, &quiet].map(|to| Envelope::new(to, Step::Returned { loan: 1 }));
        assert_eq!(counts(relay.on_outbox(confirmations.into(), true, now)), []);
        let report = Envelope::new(&busy, Step::Queued { loan: 2, round: 0 });
        assert_eq!(counts(relay.on_outbox(vec![report], true, now)), [(busy.group, 2)]);
        relay.on_unsettled(vec![], now);
        assert!(!relay.is_idle());
        assert_eq!(counts(relay.on_poll(now)), [(quiet.group, 1)]);
        assert!(relay.is_idle());
    }

    #[test]
    fn operation_waits_longer_for_its_turn_and_then_has_its_full_time() {
        let mut relay = leader(SECOND);
        let polls = [(0, true), (9, true), (10, false), (11, false), (12, true), (32, true)];
        let aborts = polls.map(|(seconds, awaits_turn)| {
            relay.on_unsettled(vec![Envelope { awaits_turn, ..abort() }], SECOND * seconds).len()
        });
        assert_eq!(aborts, [0, 0, 0, 1, 0, 1]);
    }

    #[test]
    fn operation_is_not_aborted_for_the_time_in_which_a_node_was_busy() {
        let mut relay = leader(SECOND);
        let aborts = [(0, 0), (5, 5), (6, 5)].map(|(now, excused)| {
            relay.excused = SECOND * excused;
            relay.on_unsettled(vec![abort()], SECOND * now).len()
        });
        assert_eq!(aborts, [0, 0, 1]);
    }

    #[test]
    fn message_is_repeated_later_while_a_node_is_busy() {
        let firsts = [0, 2, 99].map(|busy| {
            let mut relay = leader(SECOND * 10);
            (0..99).find(|&now| {
                relay.excused = SECOND * now.min(busy);
                !relay.on_unsettled(vec![giving_back(1)], SECOND * now).is_empty()
            })
        });
        assert_eq!(firsts, [1, 3, 6].map(Some));
    }

    #[test]
    fn operation_is_aborted_when_its_attempts_stop_or_never_end() {
        let ends = [5, 99].map(|last| {
            let mut relay = leader(SECOND);
            (0..99).find(|seconds| {
                let abort = Envelope { progress: Some(u32::min(*seconds, last)), ..abort() };
                !relay.on_unsettled(vec![abort], SECOND * *seconds).is_empty()
            })
        });
        assert_eq!(ends, [Some(6), Some(TURN_PATIENCE)]);
    }

    #[test]
    fn queued_operation_waits_only_while_all_groups_have_a_majority() {
        let ends = [0, 5, 99].map(|outage| {
            let mut relay = leader(SECOND);
            (0..99).find(|&seconds| {
                relay.has_majority = Box::new(move |peer| peer.group.0 == 1 || seconds < outage);
                !relay.on_unsettled(vec![queued_abort()], SECOND * seconds).is_empty()
            })
        });
        assert_eq!(ends, [1, 5, TURN_PATIENCE].map(Some));
    }

    #[test]
    fn queued_operation_stops_waiting_when_a_group_confirms_no_return() {
        let ends = [5, 99].map(|last_loan| {
            let mut relay = leader(SECOND);
            (0..99).find(|&seconds| {
                let back = giving_back(u32::min(seconds, last_loan).into());
                let sent = relay.on_unsettled(vec![queued_abort(), back], SECOND * seconds);
                sent.contains_key(&(GroupId(1), NodeId(1)))
            })
        });
        assert_eq!(ends, [6, TURN_PATIENCE].map(Some));
    }

    #[test]
    fn new_leader_resends_unanswered_loan_messages_and_aborts_nothing() {
        let mut relay = leader(SECOND);
        let mut receivers = |is_leader| {
            relay.on_outbox(vec![], is_leader, Duration::ZERO);
            let sent = relay.on_unsettled(vec![abort(), giving_back(2)], Duration::ZERO);
            Vec::from_iter(sent.into_keys().map(|(group, _)| group.0))
        };
        assert_eq!([false, true, true].map(&mut receivers), [vec![], vec![2], vec![]]);
    }
}
