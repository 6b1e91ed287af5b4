//! Tests each reconfiguration rule, and the scenarios that motivate it.

use std::collections::{BTreeMap, BTreeSet};

use crate::by_hand::{
    N1, N2, N3, N4, accepted, at, command, fresh_learner, knows, leader, learner, member, name, of,
    pending, promise, proposer, recalled, say, wake,
};
use quorate_acceptor::{
    ALPHA, Acceptor, Answer, Ballot, Entry, Message as ToAcceptor, Outbound as AcceptorSays,
    Progress, Round, Slot, Value, Vote, configuration_of, configuration_proposal,
};
use quorate_learner::{
    Learner, Message as ToLearner, Notice, Outbound as LearnerSays, Timer as LearnerTimer,
};
use quorate_proposer::{Message, Outbound, PendingProposal, Proposer, Timer};
use quorate_protocol::{
    Change, Configuration, Core, Incarnation, Member, NodeId, Out,
    log::{Chosen, Event, Index, Position, ProposalId, Request},
};

/// Notifies the proposer that n1's first proposal is chosen.
fn first_is_chosen(proposer: &mut Proposer) {
    let slots = vec![(Slot(1), Some(command(N1, 1).id))];
    let decided = Notice::Decided { slots, below: Slot(2), known: Slot(2) };
    say(proposer, N1, Message::Notice(decided));
}

/// Returns every Accept in the output.
fn accepts(said: &[Outbound]) -> Vec<(Vec<NodeId>, Round, Vec<Entry>)> {
    let accept = |said: &Outbound| match said {
        Outbound::Acceptors(to, ToAcceptor::Accept { round, entries, .. }) => {
            Some((to.clone(), *round, entries.clone()))
        }
        _ => None,
    };
    said.iter().filter_map(accept).collect()
}

fn prepares(said: &[Outbound]) -> Vec<NodeId> {
    let to = said.iter().filter_map(|said| match said {
        Outbound::Acceptors(to, ToAcceptor::Prepare { .. }) => Some(to.clone()),
        _ => None,
    });
    to.flatten().collect()
}

fn forwards(said: &[Outbound]) -> Vec<(NodeId, usize, bool)> {
    let forward = |said: &Outbound| match said {
        Outbound::Proposer(to, Message::Forward { proposals, appeal, .. }) => {
            Some((*to, proposals.len(), appeal.is_some()))
        }
        _ => None,
    };
    said.iter().filter_map(forward).collect()
}

fn is_barrier(said: &Outbound) -> bool {
    matches!(said, Outbound::Log(Event::Barrier { .. }))
}

fn confirms(said: &[Outbound]) -> Vec<u64> {
    let id = |said: &Outbound| match said {
        Outbound::Acceptors(_, ToAcceptor::Confirm { id, .. }) => Some(*id),
        _ => None,
    };
    said.iter().filter_map(id).collect()
}

fn read(node: NodeId, seq: u64) -> Message {
    Message::Log(Request::ReadBarrier { id: ProposalId { node, life: 9, seq } })
}

#[test]
fn quorum_counts_only_voters_of_the_current_configuration() {
    let replaced = of(&[1, 2, 3]).after(&Change::Replace(member(N3, 7))).unwrap();
    let third = N3.in_generation(1);
    let mut leader = proposer(N1, at(600, replaced));
    let said = say(&mut leader, N1, Message::Log(Request::Propose(command(N1, 1))));
    assert_eq!(prepares(&said), [N1]);
    let ballot = leader.highest();
    let said = say(&mut leader, N1, promise(ballot, vec![]));
    assert_eq!(prepares(&said), [N2, third], "the other voters, in their current generations");
    say(&mut leader, N3, promise(ballot, vec![]));
    say(&mut leader, N4, promise(ballot, vec![]));
    assert!(!leader.leads(), "neither a dead generation nor a stranger makes a majority");
    let said = say(&mut leader, third, promise(ballot, vec![]));
    assert!(leader.leads());
    let sent = accepts(&said);
    assert_eq!(sent.len(), 1);
    assert_eq!(BTreeSet::from_iter(sent[0].0.clone()), [N1, N2, third].into());
    assert_eq!(sent[0].2[0].0, Slot(601));
    let decides = |said: &[Outbound]| {
        said.iter().any(|said| matches!(said, Outbound::Learner(_, ToLearner::Decided { .. })))
    };
    assert!(!decides(&say(&mut leader, N1, accepted(ballot, 1))));
    let mut out = Out::default();
    leader.on_message(name(N3), accepted(ballot, 1), &mut out);
    assert!(out.sends.is_empty() && !out.alarms.is_empty(), "it was not even asked");
    assert!(decides(&say(&mut leader, third, accepted(ballot, 1))));
}

#[test]
fn leader_proposes_at_most_alpha_slots_beyond_the_learned_prefix() {
    let mut leader = leader(N1, at(0, of(&[1, 2, 3])), &[N1, N2]);
    let ballot = leader.highest();
    let mut highest = Slot(1);
    let mut settle = |leader: &mut Proposer, mut round: u64, mut said: Vec<Outbound>| {
        loop {
            let sent = accepts(&said);
            let slots = sent.iter().flat_map(|(_, _, entries)| entries.iter().map(|(s, _)| *s));
            highest = slots.max().unwrap_or(highest).max(highest);
            let last = sent.iter().map(|(_, round, _)| round.0).max().unwrap_or(round);
            if last == round && sent.is_empty() {
                return (round, highest);
            }
            round = last;
            said = vec![];
            for r in 1..=round {
                for node in [N1, N2] {
                    said.extend(say(leader, node, accepted(ballot, r)));
                }
            }
        }
    };
    let mut said = vec![];
    for seq in 2..=2 * ALPHA {
        said.extend(say(&mut leader, N1, Message::Log(Request::Propose(command(N1, seq)))));
    }
    let (round, highest) = settle(&mut leader, 0, said);
    assert_eq!(highest, Slot(ALPHA), "all of it is chosen, and our learner has not said so");
    let said = knows(&mut leader, N1, at(10, of(&[1, 2, 3])));
    let (_, highest) = settle(&mut leader, round, said);
    assert_eq!(highest, Slot(ALPHA + 10));
}

/// n1 leads {n1, n2, n3}, and has n3 replaced.
#[test]
fn leader_fills_the_alpha_window_and_leads_the_new_configuration() {
    let formed = of(&[1, 2, 3]);
    let mut leader = leader(N1, at(0, formed.clone()), &[N1, N2]);
    let ballot = leader.highest();
    for node in [N1, N2] {
        say(&mut leader, node, accepted(ballot, 1));
    }
    first_is_chosen(&mut leader);
    let change = Change::Replace(member(N3, 7));
    let said = say(&mut leader, N1, Message::Log(Request::Reconfigure(change.clone())));
    let next = formed.after(&change).unwrap();
    let sent = accepts(&said);
    let [(slot, value)] = &sent[0].2[..] else { panic!("{sent:?}") };
    assert_eq!((*slot, configuration_of(value)), (Slot(2), Some(Ok(next.clone()))));
    // While the change is in flight, the leader starts no second change and answers no read.
    let other = Change::Remove(N2);
    let said = say(&mut leader, N1, Message::Log(Request::Reconfigure(other.clone())));
    assert_eq!(accepts(&said), []);
    assert!(confirms(&say(&mut leader, N1, read(N1, 1))).is_empty());
    for node in [N1, N2] {
        say(&mut leader, node, accepted(ballot, 2));
    }
    let said = knows(&mut leader, N1, pending(2, 2, next.clone(), &[1, 2, 3]));
    let sent = accepts(&said);
    let filled: Vec<Slot> = sent.iter().flat_map(|(_, _, all)| all.iter().map(|e| e.0)).collect();
    let until = 2 + ALPHA;
    assert_eq!(filled, (3..until).map(Slot).collect::<Vec<_>>());
    assert!(sent.iter().all(|(_, _, all)| all.iter().all(|(_, value)| value.is_none())));
    assert!(sent[0].0.contains(&N3.in_generation(1)), "the newcomer gets the log");
    // This configuration has no slots left for new requests. Offers are rejected.
    let offer = Request::Offer(command(N1, 2));
    let said = say(&mut leader, N1, Message::Log(offer));
    assert!(
        said.iter().any(|said| { matches!(said, Outbound::Log(Event::Offered { at: None, .. })) })
    );
    let said = say(&mut leader, N1, Message::Log(Request::Propose(command(N1, 3))));
    assert_eq!(accepts(&said), []);
    let said = say(&mut leader, N1, Message::Log(Request::Reconfigure(other)));
    assert_eq!(accepts(&said), [], "one is pending");
    assert!(confirms(&said).is_empty(), "and the read still waits");
    for node in [N1, N2] {
        say(&mut leader, node, accepted(ballot, 3));
    }
    let said = knows(&mut leader, N1, at(until - 1, next));
    assert_eq!(prepares(&said), [N1], "it campaigns anew");
    assert!(leader.highest() > ballot && !leader.leads());
    let ballot = leader.highest();
    let said = say(&mut leader, N1, promise(ballot, vec![]));
    assert_eq!(prepares(&said), [N2, N3.in_generation(1)]);
    let said = say(&mut leader, N3.in_generation(1), promise(ballot, vec![]));
    let sent = accepts(&said);
    assert_eq!(sent[0].2, [(Slot(until), Some(command(N1, 3)))]);
    assert!(!confirms(&said).is_empty(), "the read is asked for under the new configuration");
}

#[test]
fn leader_that_removes_itself_steps_down() {
    let formed = of(&[1, 2, 3]);
    let mut leader = leader(N1, at(0, formed.clone()), &[N1, N2]);
    let ballot = leader.highest();
    for node in [N1, N2] {
        say(&mut leader, node, accepted(ballot, 1));
    }
    first_is_chosen(&mut leader);
    say(&mut leader, N1, Message::Log(Request::Reconfigure(Change::Remove(N1))));
    for node in [N1, N2] {
        say(&mut leader, node, accepted(ballot, 2));
    }
    let next = formed.after(&Change::Remove(N1)).unwrap();
    knows(&mut leader, N1, pending(2, 2, next.clone(), &[1, 2, 3]));
    assert!(leader.leads(), "it rules so far");
    say(
        &mut leader,
        N2,
        Message::Forward {
            proposals: vec![PendingProposal { slot: None, proposal: command(N2, 1) }],
            barrier: None,
            change: None,
            appeal: None,
        },
    );
    let said = knows(&mut leader, N1, at(1 + ALPHA, next));
    assert!(!leader.leads());
    assert!(prepares(&said).is_empty(), "it has no vote");
    let asked = forwards(&said);
    assert!(matches!(asked[..], [(N2 | N3, 0, true)]), "somebody else is to begin: {asked:?}");
    // It does not campaign for its own requests either.
    let said = say(&mut leader, N1, Message::Log(Request::Propose(command(N1, 2))));
    assert!(prepares(&said).is_empty());
    let said = wake(&mut leader, Timer::Retry);
    assert!(prepares(&said).is_empty());
    assert!(
        forwards(&said).iter().any(|(_, proposals, appeal)| *proposals == 1 && *appeal),
        "{said:?}"
    );
    // It redirects forwarded requests.
    let (proposals, barrier, change, appeal) = (vec![], None, None, None);
    let said = say(&mut leader, N3, Message::Forward { proposals, barrier, change, appeal });
    assert!(said.iter().any(|s| matches!(s, Outbound::Proposer(N3, Message::Redirect { .. }))));
}

/// A transaction on several groups ends with an entry that the leader proposes.
#[test]
fn idle_leader_tells_the_last_forwarder_of_the_next_choice_at_once() {
    let mut leader = leader(N1, at(0, of(&[1, 2, 3])), &[N1, N2]);
    let ballot = leader.highest();
    let choose = |leader: &mut Proposer, round| {
        let said = [N1, N2].map(|voter| say(leader, voter, accepted(ballot, round)));
        Vec::from_iter(said.into_iter().flatten().filter_map(|said| match said {
            Outbound::Learner(node, ToLearner::Inform { .. }) if node != N1 => Some(node),
            _ => None,
        }))
    };
    assert_eq!(choose(&mut leader, 1), []);
    let proposals = vec![PendingProposal { slot: None, proposal: command(N3, 1) }];
    say(&mut leader, N3, Message::Forward { proposals, barrier: None, change: None, appeal: None });
    assert_eq!(choose(&mut leader, 2), [N3]);
    say(&mut leader, N1, Message::Log(Request::Propose(command(N1, 2))));
    assert_eq!(choose(&mut leader, 3), [N3]);
}

#[test]
fn voter_campaigns_on_behalf_of_a_non_voter() {
    let mut voter = proposer(N2, at(0, of(&[1, 2, 3])));
    let proposals = vec![PendingProposal { slot: None, proposal: command(N4, 1) }];
    let forward = |appeal| {
        let (proposals, barrier, change) = (proposals.clone(), None, None);
        Message::Forward { proposals, barrier, change, appeal }
    };
    let said = say(&mut voter, N4, forward(None));
    assert!(prepares(&said).is_empty(), "a node that does not appeal may campaign itself");
    let said = say(&mut voter, N4, forward(Some(Ballot::NONE)));
    assert_eq!(prepares(&said), [N2]);
    let ballot = voter.highest();
    say(&mut voter, N2, promise(ballot, vec![]));
    let said = say(&mut voter, N3, promise(ballot, vec![]));
    assert_eq!(accepts(&said)[0].2, [(Slot(1), Some(command(N4, 1)))]);
    say(&mut voter, N2, accepted(ballot, 1));
    let said = say(&mut voter, N3, accepted(ballot, 1));
    let informs = |said: &Outbound| matches!(said, Outbound::Learner(N4, ToLearner::Inform { .. }));
    assert!(said.iter().any(informs), "it hears of it, though it is not a member: {said:?}");
    // A voter that knows a leader redirects the sender to it.
    let mut other = proposer(N3, at(0, of(&[1, 2, 3])));
    let ballot = Ballot::new(7, member(N2, 1));
    say(&mut other, N3, Message::Notice(Notice::Ballot(ballot)));
    let said = say(&mut other, N4, forward(Some(Ballot::NONE)));
    assert!(prepares(&said).is_empty());
    let redirects = |s: &Outbound| matches!(s, Outbound::Proposer(N4, Message::Redirect { ballot: b }) if *b == ballot);
    assert!(said.iter().any(redirects), "{said:?}");
    let said = say(&mut other, N4, forward(Some(ballot)));
    assert_eq!(prepares(&said), [N3], "the node that was asked and is silent");
}

#[test]
fn link_events_apply_to_the_current_generation_of_a_machine() {
    let replaced = of(&[1, 2, 3]).after(&Change::Replace(member(N3, 7))).unwrap();
    let third = N3.in_generation(1);
    let mut follower = proposer(N1, at(600, replaced));
    let ballot = Ballot::new(7, Member { node: third, incarnation: Incarnation(7) });
    say(&mut follower, N1, Message::Notice(Notice::Ballot(ballot)));
    let said = say(&mut follower, N1, Message::Log(Request::Propose(command(N1, 1))));
    assert_eq!(forwards(&said), [(third, 1, false)]);
    say(&mut follower, N1, Message::LinkDown(N3));
    let said = wake(&mut follower, Timer::Retry);
    assert_eq!(prepares(&said), [N1], "the leader's machine cannot be reached");
    let ballot = follower.highest();
    say(&mut follower, N1, promise(ballot, vec![]));
    let said = say(&mut follower, N1, Message::LinkUp(N3));
    assert_eq!(prepares(&said), [third]);
}

/// n3 leads {n1, n2, n3} in the highest ballot, with a promise from n2, and receives no further
/// updates. In lower ballots, n1 replaces members until none of the nodes that n3 asks remain. n2
/// and n3 keep confirming n3's ballot, unaware of the values that the new members choose.
#[test]
fn a_stale_leader_with_a_higher_ballot_answers_no_read() {
    let formed = of(&[1, 2, 3]);
    let next = of(&[1, 4, 5]);
    let stale = |entry: Value| {
        let mut stale = proposer(N3, at(4, formed.clone()));
        say(&mut stale, N3, Message::Notice(Notice::Ballot(Ballot::new(8, member(N1, 1)))));
        say(&mut stale, N3, Message::LinkDown(N1));
        let said = say(&mut stale, N3, read(N3, 1));
        let mut ballot = stale.highest();
        assert_eq!((prepares(&said), ballot.round), (vec![N3], 9));
        // n2's vote in n1's ballot completed the majority for slot 5.
        let vote = Vote { ballot: Ballot::new(1, member(N1, 1)), round: Round(1), value: entry };
        say(&mut stale, N3, promise(ballot, vec![]));
        let mut said = say(&mut stale, N2, promise(ballot, vec![(Slot(5), vote)]));
        assert!(stale.leads());
        for node in [N2, N3] {
            said.extend(say(&mut stale, node, accepted(ballot, 1)));
        }
        let mut answered = false;
        for _ in 0..3 {
            for id in confirms(&said) {
                for node in [N2, N3] {
                    let confirmed = Answer::Confirmed { ballot, id };
                    let said = say(&mut stale, node, Message::Answer(confirmed));
                    answered |= said.iter().any(is_barrier);
                }
            }
            said = wake(&mut stale, Timer::Resend);
            ballot = stale.highest();
        }
        (stale, answered)
    };
    // An ordinary command in that slot does not block the read.
    let (_, answered) = stale(Some(command(N1, 1)));
    assert!(answered);
    let configuration = configuration_proposal(N1, 1, &next);
    let (mut stale, answered) = stale(Some(configuration));
    assert!(!answered, "what rules may be chosen, and others lead under it");
    // n3 gets the configuration chosen again, and learns where its own configuration ends.
    let said = knows(&mut stale, N3, pending(5, 5, next.clone(), &[1, 2, 3]));
    assert!(confirms(&said).is_empty(), "one is pending");
    let said = knows(&mut stale, N3, at(4 + ALPHA, next));
    assert!(!stale.leads() && confirms(&said).is_empty());
    assert!(forwards(&said).iter().all(|(to, ..)| [1, 4, 5].contains(&to.0)), "{said:?}");
}

/// The forgotten slots that a lagging proposer has not learned may contain a configuration.
#[test]
fn leader_behind_the_trimmed_log_prefix_neither_reads_nor_proposes() {
    let mut leader = proposer(N1, at(0, of(&[1, 2, 3])));
    say(&mut leader, N1, read(N1, 1));
    say(&mut leader, N1, Message::Log(Request::Propose(command(N1, 1))));
    let ballot = leader.highest();
    say(&mut leader, N1, promise(ballot, vec![]));
    let (from, below, votes, forgotten) = (Slot(1), None, vec![], Slot(5000));
    let answer = Answer::Promise { ballot, from, below, votes, forgotten };
    let said = say(&mut leader, N2, Message::Answer(answer));
    assert!(leader.leads() && accepts(&said).is_empty() && confirms(&said).is_empty());
    // Its learner installs a checkpoint with different voters.
    let said = knows(&mut leader, N1, at(5100, of(&[2, 3, 4])));
    assert!(!leader.leads());
    assert!(accepts(&said).is_empty() && prepares(&said).is_empty(), "{said:?}");
}

// The lost-disk scenario.

/// Five acceptors, of which the last loses its disk. The test controls message delivery.
struct Five {
    acceptors: BTreeMap<NodeId, Acceptor>,
}

const N5: NodeId = NodeId(5);

impl Five {
    /// Sends a message to an acceptor and returns its reply.
    fn ask(&mut self, node: NodeId, from: NodeId, message: ToAcceptor) -> Option<Answer> {
        let acceptor = self.acceptors.get_mut(&node)?;
        say(acceptor, from, message).into_iter().find_map(|said| match said {
            AcceptorSays::Answer(_, answer) => Some(answer),
            _ => None,
        })
    }

    /// Delivers a proposer's messages to the acceptors in `with`, and their replies back. Drops all
    /// other messages.
    fn exchange(&mut self, proposer: &mut Proposer, said: Vec<Outbound>, with: &[NodeId]) {
        let me = proposer.highest().proposer.expect("it campaigns").node;
        let mut queue = std::collections::VecDeque::from(said);
        while let Some(said) = queue.pop_front() {
            let Outbound::Acceptors(to, message) = said else { continue };
            for node in with.iter().filter(|node| to.contains(node)) {
                if let Some(answer) = self.ask(*node, me, message.clone()) {
                    queue.extend(say(proposer, *node, Message::Answer(answer)));
                }
            }
        }
    }

    /// Counts the values that a majority of the five machines voted for in slot 1, within one
    /// ballot. `fifth` is the id of the last machine.
    fn chosen(&self, fifth: NodeId, history: &BTreeMap<NodeId, BTreeSet<(Ballot, u64)>>) -> usize {
        let mut votes: BTreeMap<(Ballot, u64), usize> = BTreeMap::new();
        for (node, voted) in history {
            if node.machine() != N5 || *node == fifth {
                voted.iter().for_each(|vote| *votes.entry(*vote).or_default() += 1);
            }
        }
        let chosen = votes.into_iter().filter(|(_, count)| *count >= 3);
        chosen.map(|((_, value), _)| value).collect::<BTreeSet<_>>().len()
    }
}

/// n2 and n5 have promised n2's higher ballot, while n1 leads in a lower one. Then n5 loses its
/// disk and asks a majority (n1, n3 and n4) for their promises. None of them knows n2's ballot. n3
/// then promises that ballot, which completes a majority that includes n5's lost promise.
///
/// Returns the number of values chosen in slot 1, both proposers and the acceptors.
fn a_disk_is_lost(naive: bool) -> (usize, Proposer, Proposer, Five) {
    let five = of(&[1, 2, 3, 4, 5]);
    let acceptors = (1..=5).map(|node| (NodeId(node), Acceptor::recover([]))).collect();
    let mut group = Five { acceptors };
    let mut low = proposer(N1, at(0, five.clone()));
    let said = say(&mut low, N1, Message::Log(Request::Propose(command(N1, 1))));
    group.exchange(&mut low, said, &[N1]);
    // The first timeout sends Prepare to the other nodes. The Accepts are delivered later.
    let said = wake(&mut low, Timer::Campaign);
    let prepare =
        |said: &Outbound| matches!(said, Outbound::Acceptors(_, ToAcceptor::Prepare { .. }));
    let mut promises = vec![];
    for said in said.iter().filter(|said| prepare(said)) {
        let Outbound::Acceptors(_, message) = said else { continue };
        for node in [N3, N4] {
            promises.extend(group.ask(node, N1, message.clone()).map(|answer| (node, answer)));
        }
    }
    let mut late = vec![];
    for (node, answer) in promises {
        late.extend(say(&mut low, node, Message::Answer(answer)));
    }
    assert!(low.leads());

    let mut high = proposer(N2, at(0, five));
    say(&mut high, N2, Message::Notice(Notice::Ballot(Ballot::new(8, member(N4, 1)))));
    say(&mut high, N2, Message::LinkDown(N4));
    let said = say(&mut high, N2, Message::Log(Request::Propose(command(N2, 1))));
    group.exchange(&mut high, said, &[N2]);
    let said = wake(&mut high, Timer::Campaign);
    group.exchange(&mut high, said, &[N5]);
    assert!(!high.leads() && high.highest() > low.highest());

    // The disk is lost.
    group.acceptors.remove(&N5);
    let fifth = if naive { N5 } else { N5.in_generation(1) };
    let reported = [N1, N3, N4].map(|node| group.acceptors[&node].promised());
    let promised = reported.into_iter().max().expect("three have answered");
    assert!(promised < high.highest());
    let recovered = match naive {
        // Rejoin under the old id, as if no state were lost.
        true => Acceptor::recover([quorate_acceptor::Record::Promised(promised)]),
        false => Acceptor::recover([]),
    };
    group.acceptors.insert(fifth, recovered);

    // The lower ballot's Accepts reach n1, n4 and the fifth machine, under either id.
    let mut history: BTreeMap<NodeId, BTreeSet<(Ballot, u64)>> = BTreeMap::new();
    let mut deliver =
        |group: &mut Five, proposer: &mut Proposer, said: Vec<Outbound>, to: &[NodeId]| {
            let me = proposer.highest().proposer.expect("it leads").node;
            for (_, round, entries) in accepts(&said) {
                let (ballot, progress) = (proposer.highest(), Progress::default());
                let seqs = entries.iter().filter_map(|(_, value)| value.as_ref());
                let voted = seqs.map(|proposal| u64::from(proposal.id.node.0)).next();
                for node in to {
                    let entries = entries.clone();
                    let message = ToAcceptor::Accept { ballot, round, entries, progress };
                    if let (Some(answer @ Answer::Accepted { .. }), Some(voted)) =
                        (group.ask(*node, me, message), voted)
                    {
                        history.entry(*node).or_default().insert((ballot, voted));
                        // An alarm is expected if the sender is not one of the proposer's peers.
                        let mut out = Out::default();
                        proposer.on_message(name(*node), Message::Answer(answer), &mut out);
                        proposer.invariants();
                    }
                }
            }
        };
    deliver(&mut group, &mut low, late, &[N1, N4, fifth]);

    // The higher ballot finishes its majority.
    let said = wake(&mut high, Timer::Campaign);
    let mut late = vec![];
    for said in &said {
        let Outbound::Acceptors(_, message @ ToAcceptor::Prepare { .. }) = said else { continue };
        if let Some(answer) = group.ask(N3, N2, message.clone()) {
            late.extend(say(&mut high, N3, Message::Answer(answer)));
        }
    }
    assert!(high.leads(), "n2, n3 and the dead generation of n5 have promised");
    deliver(&mut group, &mut high, late, &[N2, N3, fifth]);
    // A new generation's votes do not count in slots where the old generation is the voter.
    (group.chosen(N5, &history), low, high, group)
}

#[test]
fn promise_made_before_a_disk_loss_cannot_get_a_second_value_chosen() {
    let (chosen, ..) = a_disk_is_lost(true);
    assert_eq!(chosen, 2, "a blank node that asks around, and votes, breaks agreement");
    let (chosen, _, mut high, mut group) = a_disk_is_lost(false);
    assert_eq!(chosen, 0, "neither has a majority without the dead generation's vote");

    // n2 goes on, with n3 and n4: its value is chosen, and n5 is replaced.
    say(&mut high, N2, Message::LinkUp(N4));
    let mut learner = learner(N2, of(&[1, 2, 3, 4, 5]), 1);
    let change = || Request::Reconfigure(Change::Replace(member(N5, 7)));
    let rules = |learner: &Learner| learner.known() >= Slot(2 + ALPHA);
    go_on(&mut group, &mut high, &mut learner, &[N2, N3, N4], change, rules);
    assert_eq!(learner.chosen()[&Slot(1)], Some(command(N2, 1)));
    let members = learner.members().expect("they are known").configuration;
    let fifth = N5.in_generation(1);
    assert_eq!((members.admitted(member(N5, 7)), members.is_joint()), (Some(fifth), false));
    // The new member's vote now counts. The majority needs it without n1 and n3.
    let put = || Request::Propose(command(N2, 2));
    let wanted = Some(command(N2, 2));
    let is_chosen = |learner: &Learner| learner.chosen().values().any(|value| *value == wanted);
    go_on(&mut group, &mut high, &mut learner, &[N2, N4, fifth], put, is_chosen);
    let (_, _, votes) = high.counted().next().expect("it leads");
    assert!(votes.contains(&fifth) && !votes.contains(&N5), "{votes:?}");
}

/// Runs n2 with the acceptors in `with`, and retries `request` until `done` holds for its learner.
fn go_on(
    group: &mut Five,
    proposer: &mut Proposer,
    learner: &mut Learner,
    with: &[NodeId],
    request: impl Fn() -> Request,
    done: impl Fn(&Learner) -> bool,
) {
    for _ in 0..50 {
        let mut queue: std::collections::VecDeque<_> =
            say(proposer, N2, Message::Log(request())).into();
        for timer in [Timer::Resend, Timer::Campaign] {
            queue.extend(wake(proposer, timer));
        }
        while let Some(said) = queue.pop_front() {
            match said {
                Outbound::Acceptors(to, message) => {
                    for node in with.iter().filter(|node| to.contains(node)) {
                        if let Some(answer) = group.ask(*node, N2, message.clone()) {
                            queue.extend(say(proposer, *node, Message::Answer(answer)));
                        }
                    }
                }
                Outbound::Learner(N2, message) => {
                    for told in say(learner, N2, message) {
                        if let LearnerSays::Proposer(N2, notice) = told {
                            queue.extend(say(proposer, N2, Message::Notice(notice)));
                        }
                    }
                }
                _ => {}
            }
        }
        if done(learner) {
            return;
        }
    }
    panic!("it does not get on: {:?}, below {}", learner.members(), learner.below());
}

// The learner.

fn no_ops(slots: std::ops::Range<u64>) -> Vec<Entry> {
    slots.map(|slot| (Slot(slot), None)).collect()
}

fn configured(said: &[LearnerSays]) -> Vec<Configuration> {
    let told = said.iter().filter_map(|said| match said {
        LearnerSays::Log(Event::Configured { configuration }) => Some(configuration.clone()),
        _ => None,
    });
    told.collect()
}

fn asked(said: &[LearnerSays]) -> Vec<(NodeId, Slot)> {
    let learn = |said: &LearnerSays| match said {
        LearnerSays::Learner(to, ToLearner::Learn { from, .. }) => Some((*to, *from)),
        _ => None,
    };
    said.iter().filter_map(learn).collect()
}

#[test]
fn learner_reports_each_effective_configuration_to_the_rsm() {
    let formed = of(&[1, 2, 3]);
    let next = formed.after(&Change::Replace(member(N3, 7))).unwrap();
    let mut learner = fresh_learner(N1, formed.clone());
    let said = say(&mut learner, N1, recalled(vec![], 0));
    assert_eq!(configured(&said), std::slice::from_ref(&formed), "at the start");
    say(&mut learner, N1, ToLearner::Log(Request::Subscribe { from: Index(1) }));
    let entry = Some(configuration_proposal(N1, 1, &next));
    // No report until all earlier slots are known, since they may hold another configuration.
    let decided = ToLearner::Decided { entries: vec![(Slot(2), entry.clone())] };
    assert!(configured(&say(&mut learner, N1, decided)).is_empty());
    let said = say(&mut learner, N1, ToLearner::Decided { entries: no_ops(1..2) });
    let joint = Configuration { outgoing: formed.voters.clone(), ..next.clone() };
    assert_eq!(configured(&said), std::slice::from_ref(&joint));
    let chosen = said.iter().find_map(|said| match said {
        LearnerSays::Log(Event::Chosen { entries, position }) => Some((entries, position)),
        _ => None,
    });
    let (entries, position) = chosen.expect("both are handed over");
    let nothing = |index| Chosen { index: Index(index), proposal: None };
    assert_eq!(*entries, [nothing(1), nothing(2)], "it is not for the machine");
    assert_eq!(*position, Position { term: 2, ..at(2, joint) });
    // A second configuration is ignored. The first takes effect once all earlier slots are known.
    let void = Some(configuration_proposal(N2, 2, &of(&[1])));
    let decided = ToLearner::Decided { entries: vec![(Slot(3), void)] };
    assert!(configured(&say(&mut learner, N1, decided)).is_empty());
    let said = say(&mut learner, N1, ToLearner::Decided { entries: no_ops(4..1 + ALPHA) });
    assert!(configured(&said).is_empty());
    let said = say(&mut learner, N1, ToLearner::Decided { entries: no_ops(1 + ALPHA..2 + ALPHA) });
    assert_eq!(configured(&said), [next]);
}

#[test]
fn a_learner_whose_log_is_trimmed_takes_the_members_from_its_checkpoint() {
    let formed = of(&[1, 2, 3]);
    let next = formed.after(&Change::Replace(member(N3, 7))).unwrap();
    let mut learner = fresh_learner(N1, formed);
    let said = say(&mut learner, N1, recalled(vec![], 900));
    assert!(configured(&said).is_empty(), "what it was told once may be long past");
    assert_eq!((learner.below(), learner.known()), (Slot(900), Slot(1)));
    // So its proposer does not know the voters of those slots.
    let known = |said: &[LearnerSays]| {
        said.iter().rev().find_map(|said| match said {
            LearnerSays::Proposer(N1, Notice::Decided { known, .. }) => Some(*known),
            _ => None,
        })
    };
    assert_eq!(known(&said), Some(Slot(1)));
    let saved = at(1000, next.clone());
    let forget = Request::Forget { saved, below: Index(900) };
    say(&mut learner, N1, ToLearner::Log(forget));
    let said = say(&mut learner, N1, ToLearner::Log(Request::Subscribe { from: Index(1001) }));
    assert_eq!(configured(&said), std::slice::from_ref(&next));
    assert_eq!(known(&said), Some(Slot(1001)));
    let said = say(&mut learner, N1, ToLearner::Decided { entries: no_ops(1001..1002) });
    let position = said.iter().find_map(|said| match said {
        LearnerSays::Log(Event::Chosen { position, .. }) => Some(position.clone()),
        _ => None,
    });
    assert_eq!(position, Some(at(1001, next)));
}

/// A leader proposes as far as its learner's progress allows, so it must know those slots'
/// configuration first.
#[test]
fn restarted_learner_reports_the_configuration_before_its_progress() {
    let formed = of(&[1, 2, 3]);
    let next = formed.after(&Change::Replace(member(N3, 7))).unwrap();
    let mut learner = fresh_learner(N1, formed);
    let change = (Slot(2), Some(configuration_proposal(N1, 1, &next)));
    let entries = [no_ops(1..2), vec![change], no_ops(3..257)].concat();
    // The chosen entries arrive before the local acceptor replies to Recall.
    let early = say(&mut learner, N1, ToLearner::Decided { entries });
    let late = say(&mut learner, N1, recalled(vec![], 0));
    let mut told = early.iter().chain(&late).filter_map(|said| match said {
        LearnerSays::Proposer(N1, Notice::Members(position)) => Some((true, position.index.0 + 1)),
        LearnerSays::Proposer(N1, Notice::Decided { known, .. }) => Some((false, known.0)),
        _ => None,
    });
    let first = told.find(|(_, known)| *known > 1);
    assert_eq!(first, Some((true, 257)), "the members come first");
}

#[test]
fn new_member_fetches_the_log_from_the_start_until_it_is_a_voter() {
    let formed = of(&[1, 2, 3]);
    let next = formed.after(&Change::Replace(member(N3, 7))).unwrap();
    let third = N3.in_generation(1);
    let mut newcomer = learner(third, next.clone(), 1);
    assert_eq!(newcomer.members(), None, "what it was told does not rule from slot 1 on");
    let said = wake(&mut newcomer, LearnerTimer::Fetch);
    let [(teacher, Slot(1))] = asked(&said)[..] else { panic!("{said:?}") };
    let entry = (Slot(2), Some(configuration_proposal(N1, 1, &next)));
    let entries = [no_ops(1..2), vec![entry]].concat();
    let (from, forgotten, before) = (Slot(1), Slot(0), Some(at(0, formed.clone())));
    let taught = ToLearner::Taught { from, entries, forgotten, before };
    let said = say(&mut newcomer, teacher, taught);
    let outgoing = formed.voters;
    assert_eq!(configured(&said), [Configuration { outgoing, ..next.clone() }]);
    assert_eq!(asked(&said).len(), 1, "it goes on asking");
    let (from, forgotten, before) = (Slot(3), Slot(0), None);
    let entries = no_ops(3..2 + ALPHA);
    let said = say(&mut newcomer, teacher, ToLearner::Taught { from, entries, forgotten, before });
    assert_eq!(configured(&said), [next]);
    assert!(asked(&said).is_empty() && asked(&wake(&mut newcomer, LearnerTimer::Fetch)).is_empty());
}

#[test]
fn new_member_gets_a_checkpoint_if_the_log_is_trimmed() {
    let next = of(&[1, 2, 3]).after(&Change::Replace(member(N3, 7))).unwrap();
    let third = N3.in_generation(1);
    let mut newcomer = learner(third, next.clone(), 1);
    let before = Some(at(899, next.clone()));
    let (from, entries, forgotten) = (Slot(1), vec![], Slot(900));
    let said = say(&mut newcomer, N1, ToLearner::Taught { from, entries, forgotten, before });
    let behind = Event::Behind { ask: N1, index: Index(899) };
    assert!(said.contains(&LearnerSays::Log(behind)), "{said:?}");
    let saved = at(950, next.clone());
    let forget = Request::Forget { saved, below: Index(951) };
    let mut said = say(&mut newcomer, third, ToLearner::Log(forget));
    let from = Index(951);
    said.extend(say(&mut newcomer, third, ToLearner::Log(Request::Subscribe { from })));
    assert_eq!(configured(&said), [next]);
    assert_eq!(newcomer.known(), Slot(951));
}

/// All founders have been replaced. A new member whose log still lists the founders must address
/// their machines, not their obsolete member ids.
#[test]
fn new_member_addresses_peers_by_machine_not_by_obsolete_member_id() {
    let formed = of(&[1, 2, 3]);
    let replace = |members: &Configuration, node| members.after(&Change::Replace(member(node, 7)));
    let one = replace(&formed, N1).unwrap();
    let two = replace(&one, N2).unwrap();
    let now = replace(&two, N3).unwrap();
    let mut newcomer = learner(N3.in_generation(1), now, 1);
    let mut said = wake(&mut newcomer, LearnerTimer::Fetch);
    let (from, forgotten, before) = (Slot(1), Slot(0), Some(at(0, formed)));
    let taught = ToLearner::Taught { from, entries: no_ops(1..10), forgotten, before };
    said.extend(say(&mut newcomer, N1.in_generation(1), taught));
    for _ in 0..20 {
        said.extend(wake(&mut newcomer, LearnerTimer::Fetch));
    }
    let machines: BTreeSet<NodeId> = asked(&said).into_iter().map(|(to, _)| to).collect();
    assert_eq!(machines, [N1, N2].into());
    assert_eq!(asked(&said).last().map(|(_, from)| *from), Some(Slot(10)));
}

/// Only the labs' library chooses its slots. In a log, the slot may already have a value in this ballot.
#[test]
fn multi_paxos_leader_refuses_a_proposal_for_a_specific_slot() {
    let wanted = PendingProposal { slot: Some(Slot(1)), proposal: command(N2, 1) };
    let proposals = vec![wanted.clone()];
    let forward = Message::Forward { proposals, barrier: None, change: None, appeal: None };
    for (from, message) in [(N2, forward), (N1, Message::Start(wanted))] {
        let mut leader = leader(N1, at(0, of(&[1, 2, 3])), &[N1, N2]);
        let mut out = Out::default();
        leader.on_message(name(from), message, &mut out);
        leader.on_drained(&mut out);
        assert_eq!((out.alarms.len(), out.sends), (1, vec![]));
    }
}
