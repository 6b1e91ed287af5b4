//! Step-by-step tests of MEMBERSHIP-1 to MEMBERSHIP-3 in `src/lib.rs`.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use quorate_membership::{
    ChangeOutcome, Config, Membership, MembershipRecord, MembershipState, Message, Outbound,
    Replica, Timer,
};
use quorate_persistence::Room;
use quorate_protocol::{
    Address, Change, Configuration, Core, FeatureLevel, GroupId, Incarnation, Member, Name, NodeId,
    Out, Role, encode,
    log::{Request, Testimony},
};
use quorate_runtime::Sender;

const GROUP: GroupId = GroupId(1);

const RUN_ID: u64 = 11;

fn member(node: u32, incarnation: u64) -> Member {
    Member { node: NodeId(node), incarnation: Incarnation(incarnation) }
}

fn formed() -> Configuration {
    Configuration::of([1, 2, 3].map(NodeId))
}

fn replaced(incarnation: u64) -> Configuration {
    formed().after(&Change::Replace(member(3, incarnation))).unwrap()
}

/// The change that replaces the given generation of n3 with this incarnation.
fn in_place_of(generation: u16, incarnation: u64) -> Change {
    Change::Replace(Member { node: NodeId(3).in_generation(generation), ..member(3, incarnation) })
}

fn membership(me: Member, state: MembershipState) -> Membership {
    let nodes = [1, 2, 3].map(NodeId).to_vec();
    // Most of the tested messages exist at every feature level.
    let (retry, supports) = (Duration::from_millis(100), FeatureLevel::FIRST);
    Membership::new(Config { me, nodes, retry, supports, life: RUN_ID }, state)
}

/// A founder of a version that supports this level, with a replica.
fn supporting(node: u32, level: u32) -> Membership {
    let (me, nodes) = (member(node, 1), [1, 2, 3].map(NodeId).to_vec());
    let (retry, supports) = (Duration::from_millis(100), FeatureLevel(level));
    let mut membership = Membership::new(
        Config { me, nodes, retry, supports, life: RUN_ID },
        MembershipState::Member(NodeId(node)),
    );
    receive(&mut membership, node, Message::Begun(replica()));
    receive(&mut membership, node, Message::Configured(formed()));
    membership
}

fn step(
    membership: &mut Membership,
    run: impl FnOnce(&mut Membership, &mut Out<Membership>),
) -> Vec<Outbound> {
    let mut out = Out::default();
    run(membership, &mut out);
    membership.invariants();
    assert!(out.records.is_empty() && out.alarms.is_empty());
    // Ignore the report that the node gets for every `Members` message.
    out.sends.into_iter().filter(|outbound| !matches!(outbound, Outbound::Reported(_))).collect()
}

fn receive(membership: &mut Membership, from: u32, message: Message) -> Vec<Outbound> {
    let from = Name::new(NodeId(from), GROUP, Role::Membership);
    step(membership, |membership, out| membership.on_message(from, message, out))
}

fn replica() -> Replica {
    let (engine, room) = (Sender::from_fn(|_, _| {}), Sender::from_fn(|_, _| {}));
    Replica { engine, room, raise: Sender::from_fn(|_, _| {}) }
}

fn members_message(configuration: Configuration) -> Message {
    Message::Members { configuration }
}

/// MEMBERSHIP-1, MEMBERSHIP-2. The name is durable before the replica starts under it.
#[test]
fn blank_node_persists_its_assigned_id_before_starting_its_replica() {
    let mut blank = membership(member(3, 7), MembershipState::Blank);
    let outbound = step(&mut blank, Membership::start);
    let [Outbound::Peers(others, Message::JoinRequest { wants: Some(0), .. })] = &outbound[..]
    else {
        panic!("{outbound:?}")
    };
    assert_eq!(*others, [NodeId(1), NodeId(2)]);
    assert!(receive(&mut blank, 1, members_message(formed())).is_empty(), "it is not taken in yet");
    let outbound = receive(&mut blank, 1, members_message(replaced(8)));
    let [Outbound::Peers(_, Message::JoinRequest { wants: Some(1), .. })] = &outbound[..] else {
        panic!("another directory is, which it has to come after: {outbound:?}")
    };
    let third = NodeId(3).in_generation(1);
    let outbound = receive(&mut blank, 2, members_message(replaced(7)));
    assert!(matches!(&outbound[..], [Outbound::Record(node, _)] if *node == third), "{outbound:?}");
    assert!(receive(&mut blank, 1, members_message(replaced(7))).is_empty(), "once");
    // Its disk may have been full.
    let outbound = step(&mut blank, |blank, out| blank.on_timer(Timer::Again, out));
    assert!(matches!(&outbound[0], Outbound::Record(node, _) if *node == third), "{outbound:?}");
    let outbound = receive(&mut blank, 3, Message::Recorded);
    assert!(matches!(&outbound[..], [Outbound::Begin(node, _)] if *node == third), "{outbound:?}");
    assert_eq!(*blank.state(), MembershipState::Member(third));
}

#[test]
fn joining_node_repeats_its_request_until_it_is_a_voter() {
    let mut blank = membership(member(3, 7), MembershipState::Member(NodeId(3).in_generation(1)));
    let asks = |membership: &mut Membership| {
        let outbound = step(membership, |membership, out| membership.on_timer(Timer::Again, out));
        matches!(outbound[..], [Outbound::Peers(_, Message::JoinRequest { wants: Some(_), .. })])
    };
    assert!(asks(&mut blank));
    let target = replaced(7);
    let learners = [NodeId(3).in_generation(1)].into();
    let half_way = Configuration { learners, lives: target.lives.clone(), ..formed() };
    receive(&mut blank, 1, members_message(half_way));
    assert!(asks(&mut blank), "it has no vote yet");
    let joint = Configuration { outgoing: formed().voters, ..target.clone() };
    receive(&mut blank, 3, Message::Configured(joint));
    assert!(asks(&mut blank), "the former configuration rules too");
    receive(&mut blank, 3, Message::Configured(target));
    assert!(!asks(&mut blank));
}

#[test]
fn member_forwards_new_join_requests_and_answers_committed_ones() {
    let mut one = membership(member(1, 1), MembershipState::Member(NodeId(1)));
    let join_request = |wants: bool| {
        let wants = wants.then_some(0);
        Message::JoinRequest { incarnation: Incarnation(7), wants }
    };
    assert!(receive(&mut one, 3, join_request(true)).is_empty(), "it knows nothing for sure");
    receive(&mut one, 1, Message::Configured(Configuration::default()));
    assert!(receive(&mut one, 3, join_request(true)).is_empty(), "a replica that has to catch up");
    receive(&mut one, 1, Message::Configured(formed()));
    let asked: Arc<Mutex<Vec<Request>>> = Arc::default();
    let keep = asked.clone();
    let engine = Sender::from_fn(move |_, request| keep.lock().unwrap().push(request));
    receive(&mut one, 1, Message::Begun(Replica { engine, ..replica() }));
    let outbound = receive(&mut one, 3, join_request(true));
    let replace = Request::Reconfigure(Change::Replace(member(3, 7)));
    let [Outbound::Engine(_, request), Outbound::Peers(to, Message::Members { configuration })] =
        &outbound[..]
    else {
        panic!("{outbound:?}")
    };
    assert_eq!((request, &to[..], configuration), (&replace, &[NodeId(3)][..], &formed()));
    let outbound = receive(&mut one, 3, join_request(false));
    assert!(matches!(&outbound[..], [Outbound::Peers(..)]), "only asked who the members are");
    receive(&mut one, 1, Message::Configured(replaced(7)));
    let outbound = receive(&mut one, 3, join_request(true));
    let [Outbound::Peers(_, Message::Members { configuration })] = &outbound[..] else {
        panic!("nothing is open: {outbound:?}")
    };
    assert_eq!(*configuration, replaced(7));
    // A join request alone does not admit an unknown machine.
    assert!(matches!(&receive(&mut one, 9, join_request(true))[..], [Outbound::Peers(..)]));
}

/// MEMBERSHIP-2. A machine has lost two directories. A delayed join request from the first must not
/// replace a member admitted since, whichever node forwards it.
#[test]
fn delayed_join_request_from_a_lost_disk_replaces_no_member() {
    let mut one = membership(member(1, 1), MembershipState::Member(NodeId(1)));
    receive(&mut one, 1, Message::Begun(replica()));
    receive(&mut one, 1, Message::Configured(replaced(8)));
    let late = Message::JoinRequest { incarnation: Incarnation(7), wants: Some(0) };
    let outbound = receive(&mut one, 3, late);
    assert!(
        matches!(&outbound[..], [Outbound::Peers(..)]),
        "only told who the members are: {outbound:?}"
    );
    assert!(replaced(8).after(&in_place_of(0, 7)).is_err(), "nor is a wish that has passed one");
    // The current directory retries as soon as it learns the latest generation.
    let mut blank = membership(member(3, 9), MembershipState::Blank);
    step(&mut blank, Membership::start);
    let outbound = receive(&mut blank, 1, members_message(replaced(8)));
    let [Outbound::Peers(_, join_request @ Message::JoinRequest { wants: Some(1), .. })] =
        &outbound[..]
    else {
        panic!("{outbound:?}")
    };
    assert!(receive(&mut blank, 2, members_message(replaced(8))).is_empty(), "once");
    let outbound = receive(&mut one, 3, join_request.clone());
    assert!(matches!(&outbound[..], [Outbound::Engine(..), Outbound::Peers(..)]), "{outbound:?}");
}

/// MEMBERSHIP-3.
#[test]
fn replaced_or_removed_member_stops_once_it_is_notified() {
    for state in
        [MembershipState::Member(NodeId(3)), MembershipState::Member(NodeId(3).in_generation(1))]
    {
        let mut dead = membership(member(3, 7), state);
        let next = replaced(7).after(&in_place_of(1, 8)).unwrap();
        let outbound = receive(&mut dead, 1, members_message(next.clone()));
        let [Outbound::Gone(why)] = &outbound[..] else { panic!("{outbound:?}") };
        assert!(why.contains("n3.2 has taken its place") && why.contains("set it aside"), "{why}");
        assert!(receive(&mut dead, 1, members_message(next)).is_empty());
        assert!(step(&mut dead, |dead, out| dead.on_timer(Timer::Again, out)).is_empty());
    }
    let mut removed = membership(member(3, 7), MembershipState::Member(NodeId(3)));
    let without = formed().after(&Change::Remove(NodeId(3))).unwrap();
    assert!(
        receive(&mut removed, 1, members_message(without.clone())).is_empty(),
        "one of two remaining members"
    );
    assert!(receive(&mut removed, 1, members_message(without.clone())).is_empty(), "still one");
    let outbound = receive(&mut removed, 2, members_message(without));
    assert!(
        matches!(&outbound[..], [Outbound::Gone(why)] if why.contains("it was removed")),
        "{outbound:?}"
    );
}

#[test]
fn unknown_node_warns_once_that_it_is_not_a_member() {
    let mut stranger = membership(member(9, 7), MembershipState::Blank);
    let outbound = receive(&mut stranger, 1, members_message(formed()));
    assert!(matches!(&outbound[..], [Outbound::Warn(text)] if text.contains("n9 is not a member")));
    assert!(receive(&mut stranger, 2, members_message(formed())).is_empty(), "once");
}

/// A founder does not ask to join. It only checks that it is still a member.
#[test]
fn founder_checks_its_membership_a_limited_number_of_times() {
    let mut founder = membership(member(1, 1), MembershipState::Member(NodeId(1)));
    let mut asked = 0;
    let mut outbound = step(&mut founder, Membership::start);
    while let [Outbound::Peers(_, Message::JoinRequest { wants, .. })] = &outbound[..] {
        assert_eq!(*wants, None);
        asked += 1;
        outbound = step(&mut founder, |founder, out| founder.on_timer(Timer::Again, out));
    }
    assert!((2..20).contains(&asked), "an idle group is left alone: {asked}");
    let mut answered = membership(member(1, 1), MembershipState::Member(NodeId(1)));
    step(&mut answered, Membership::start);
    receive(&mut answered, 2, members_message(formed()));
    assert!(step(&mut answered, |one, out| one.on_timer(Timer::Again, out)).is_empty());
}

/// A member that knows the group, and whose engine runs.
fn knowing(node: u32, configuration: &Configuration) -> Membership {
    let mut membership =
        membership(member(node, u64::from(node)), MembershipState::Member(NodeId(node)));
    receive(&mut membership, node, Message::Begun(replica()));
    receive(&mut membership, node, Message::Configured(configuration.clone()));
    for other in [1, 2, 3, 4, 5] {
        receive(&mut membership, node, Message::Reached(NodeId(other), true));
    }
    membership
}

fn manage(membership: &mut Membership, change: Change) -> Vec<Outbound> {
    receive(membership, 1, Message::Manage { change, reply: Sender::from_fn(|_, _| {}) })
}

fn address(port: u16) -> Address {
    Address { peer: format!("127.0.0.1:{port}"), client: format!("127.0.0.1:{}", port + 1) }
}

fn join(ticket: u64) -> Change {
    Change::Join { ticket: Incarnation(ticket), address: address(4) }
}

/// MEMBERSHIP-4. The log must expect a machine before it can request admission.
#[test]
fn expected_machine_is_admitted_when_it_asks_to_join() {
    let expecting = formed().after(&join(7)).unwrap();
    let join_request = |incarnation| Message::JoinRequest {
        incarnation: Incarnation(incarnation),
        wants: Some(0),
    };
    let mut one = knowing(1, &expecting);
    let outbound = receive(&mut one, 4, join_request(7));
    let add = Request::Reconfigure(Change::Learn(member(4, 7)));
    assert!(
        matches!(&outbound[..], [Outbound::Engine(_, request), Outbound::Peers(..)] if *request == add),
        "{outbound:?}"
    );
    let outbound = receive(&mut one, 5, join_request(7));
    assert!(matches!(&outbound[..], [Outbound::Peers(..)]), "another number: {outbound:?}");
    // A stale request from before the removal.
    let removed = expecting.after(&Change::Add(member(4, 7))).unwrap();
    let removed = removed.after(&Change::Remove(NodeId(4))).unwrap();
    receive(&mut one, 1, Message::Configured(removed.clone()));
    let outbound = receive(&mut one, 4, join_request(7));
    assert!(matches!(&outbound[..], [Outbound::Peers(..)]), "{outbound:?}");
    // When it is added again, it is expected in its next generation.
    let back = removed.after(&Change::Locate(NodeId(4), address(9))).unwrap();
    receive(&mut one, 1, Message::Configured(back.clone()));
    let mut blank = membership(member(4, 70), MembershipState::Blank);
    step(&mut blank, Membership::start);
    let outbound = receive(&mut blank, 1, members_message(back));
    let [Outbound::Peers(_, join_request)] = &outbound[..] else { panic!("{outbound:?}") };
    let outbound = receive(&mut one, 4, join_request.clone());
    assert!(matches!(&outbound[..], [Outbound::Engine(..), Outbound::Peers(..)]), "{outbound:?}");
}

#[test]
fn added_member_begins_as_a_learner() {
    let mut one = knowing(1, &formed().after(&join(7)).unwrap());
    receive(&mut one, 1, Message::Level(FeatureLevel(5)));
    let request = Message::JoinRequest { incarnation: Incarnation(7), wants: Some(0) };
    let outbound = receive(&mut one, 4, request);
    let Outbound::Engine(_, request) = &outbound[0] else { panic!("{outbound:?}") };
    assert_eq!(*request, Request::Reconfigure(Change::Learn(member(4, 7))));
}

/// MEMBERSHIP-2. If it were admitted, it would be a voter that never runs.
#[test]
fn re_added_node_cannot_rejoin_with_its_old_data_directory() {
    let joined = formed().after(&join(7)).unwrap().after(&Change::Add(member(4, 7))).unwrap();
    let removed = joined.after(&Change::Remove(NodeId(4))).unwrap();
    let expecting = removed.after(&removed.locate(NodeId(4), address(4))).unwrap();
    let mut old = membership(member(4, 7), MembershipState::Member(NodeId(4).in_generation(1)));
    step(&mut old, Membership::start);
    // One report is not a majority, so the node does not stop yet.
    assert!(receive(&mut old, 1, members_message(expecting.clone())).is_empty());
    let outbound = step(&mut old, |old, out| old.on_timer(Timer::Again, out));
    let [Outbound::Peers(_, join_request), ..] = &outbound[..] else { panic!("{outbound:?}") };
    let outbound = receive(&mut knowing(1, &expecting), 4, join_request.clone());
    assert!(matches!(&outbound[..], [Outbound::Peers(_, Message::Members { .. })]), "{outbound:?}");
}

/// MEMBERSHIP-5.
#[test]
fn membership_change_is_reported_as_done_once_chosen_or_else_as_unknown() {
    let mut one = knowing(1, &formed());
    let outbound = manage(&mut one, join(7));
    let [Outbound::Engine(_, request), Outbound::Peers(others, pending)] = &outbound[..] else {
        panic!("{outbound:?}")
    };
    assert_eq!(
        (request, &others[..]),
        (&Request::Reconfigure(join(7)), &[NodeId(2), NodeId(3)][..])
    );
    let mut leader = knowing(2, &formed());
    let outbound = receive(&mut leader, 1, pending.clone());
    assert!(matches!(&outbound[..], [Outbound::Engine(..)]), "{outbound:?}");
    assert!(receive(&mut one, 1, Message::Configured(formed())).is_empty());
    let expecting = formed().after(&join(7)).unwrap();
    let outbound = receive(&mut one, 1, Message::Configured(expecting.clone()));
    let done = ChangeOutcome::Done(expecting.clone());
    assert!(
        matches!(&outbound[..], [Outbound::ChangeOutcome(_, outcome)] if *outcome == done),
        "{outbound:?}"
    );
    let outbound = manage(&mut one, join(7));
    let so = ChangeOutcome::AlreadySo(expecting);
    assert!(
        matches!(&outbound[..], [Outbound::ChangeOutcome(_, outcome)] if *outcome == so),
        "{outbound:?}"
    );
    // There is no leader.
    manage(&mut one, Change::Remove(NodeId(3)));
    let mut asked = 0;
    let unknown = loop {
        let outbound = step(&mut one, |one, out| one.on_timer(Timer::PendingChanges, out));
        if let [Outbound::ChangeOutcome(_, outcome)] = &outbound[..] {
            break outcome.clone();
        }
        assert!(
            matches!(&outbound[..], [Outbound::Engine(..), Outbound::Peers(..)]),
            "{outbound:?}"
        );
        asked += 1;
    };
    assert!(unknown == ChangeOutcome::Unknown && asked > 10, "{unknown:?} after {asked}");
    assert!(step(&mut one, |one, out| one.on_timer(Timer::PendingChanges, out)).is_empty());
}

#[test]
fn removal_of_an_unknown_last_or_quorum_critical_member_is_refused() {
    let refused = |outbound: Vec<Outbound>, part: &str| {
        let [Outbound::ChangeOutcome(_, ChangeOutcome::Refused(why))] = &outbound[..] else {
            panic!("{outbound:?}")
        };
        assert!(why.contains(part), "{why}");
    };
    let mut one = knowing(1, &formed());
    refused(manage(&mut one, Change::Remove(NodeId(9))), "n9 is not a member");
    receive(&mut one, 1, Message::Reached(NodeId(3), false));
    refused(manage(&mut one, Change::Remove(NodeId(2))), "n3 cannot be reached");
    let outbound = manage(&mut one, Change::Remove(NodeId(3)));
    assert!(matches!(&outbound[..], [Outbound::Engine(..), Outbound::Peers(..)]), "{outbound:?}");
    let mut last = knowing(1, &Configuration::of([NodeId(1)]));
    refused(manage(&mut last, Change::Remove(NodeId(1))), "it is the last member");
    let mut blank = membership(member(3, 7), MembershipState::Blank);
    refused(manage(&mut blank, join(8)), "ask another one");
}

/// MEMBERSHIP-3. A removed member's vote may be needed until the joint configuration ends. Then the
/// remaining members notify it.
#[test]
fn removed_member_runs_until_the_others_confirm_its_removal() {
    let without = formed().after(&Change::Remove(NodeId(3))).unwrap();
    let joint = Configuration { outgoing: formed().voters, ..without.clone() };
    let (mut one, mut three) = (knowing(1, &formed()), knowing(3, &formed()));
    for membership in [&mut one, &mut three] {
        let outbound = receive(membership, 1, Message::Configured(joint.clone()));
        assert!(outbound.is_empty(), "{outbound:?}");
    }
    assert!(receive(&mut three, 1, members_message(joint)).is_empty());
    let outbound = receive(&mut one, 1, Message::Configured(without.clone()));
    let [Outbound::Peers(to, notice)] = &outbound[..] else { panic!("{outbound:?}") };
    assert_eq!(to[..], [NodeId(3)]);
    assert!(
        receive(&mut three, 3, Message::Configured(without)).is_empty(),
        "it has no say in that"
    );
    assert!(receive(&mut three, 1, notice.clone()).is_empty(), "the other one may still need it");
    let outbound = receive(&mut three, 2, notice.clone());
    assert!(
        matches!(&outbound[..], [Outbound::Gone(why)] if why.contains("was removed")),
        "{outbound:?}"
    );
    // The notice may be lost, so it is repeated while the node is reachable.
    let outbound = step(&mut one, |one, out| one.on_timer(Timer::RemovalNotices, out));
    assert!(matches!(&outbound[..], [Outbound::Peers(..)]), "{outbound:?}");
    receive(&mut one, 1, Message::Reached(NodeId(3), false));
    assert!(step(&mut one, |one, out| one.on_timer(Timer::RemovalNotices, out)).is_empty());
    // It is also sent when the node reconnects.
    let outbound = receive(&mut one, 1, Message::Reached(NodeId(3), true));
    assert!(
        matches!(&outbound[..], [Outbound::Peers(to, _)] if to[..] == [NodeId(3)]),
        "{outbound:?}"
    );
    let outbound = receive(&mut knowing(1, &formed()), 1, Message::Reached(NodeId(2), true));
    assert!(outbound.is_empty(), "there is nothing that it was not told at first: {outbound:?}");
}

/// A node that knows only one of the remaining members learns the others from it.
#[test]
fn node_learns_further_members_from_a_peer_and_contacts_them() {
    let expecting = formed().after(&join(7)).unwrap();
    let four = expecting.after(&Change::Add(member(4, 7))).unwrap();
    let left = four.after(&Change::Remove(NodeId(1))).unwrap();
    let mut two = knowing(2, &left);
    let outbound = receive(&mut two, 2, Message::Reached(NodeId(3), true));
    let [Outbound::Peers(to, notice)] = &outbound[..] else { panic!("{outbound:?}") };
    assert_eq!(to[..], [NodeId(3)]);
    let mut three = membership(member(3, 70), MembershipState::Blank);
    let mut out = Out::default();
    three.on_message(Name::new(NodeId(2), GROUP, Role::Membership), notice.clone(), &mut out);
    assert!(matches!(&out.sends[..], [Outbound::Reported(members)] if *members == left));
    let outbound = step(&mut three, |three, out| three.on_timer(Timer::Again, out));
    let [Outbound::Peers(to, Message::JoinRequest { .. })] = &outbound[..] else {
        panic!("{outbound:?}")
    };
    assert!(to.contains(&NodeId(4)), "a possible leader: {to:?}");
}

/// A node that removes itself still replies to its operator.
#[test]
fn node_that_removes_itself_replies_before_it_stops() {
    let mut three = knowing(3, &formed());
    manage(&mut three, Change::Remove(NodeId(3)));
    let without = formed().after(&Change::Remove(NodeId(3))).unwrap();
    assert!(receive(&mut three, 1, members_message(without.clone())).is_empty());
    let outbound = receive(&mut three, 2, members_message(without.clone()));
    let [Outbound::ChangeOutcome(_, outcome), Outbound::Gone(_)] = &outbound[..] else {
        panic!("{outbound:?}")
    };
    assert_eq!(*outcome, ChangeOutcome::Done(without));
}

/// MEMBERSHIP-3. The operator may shut the machine down as soon as the removal is reported.
#[test]
fn removal_completes_when_a_majority_of_remaining_members_confirms_it() {
    let (mut one, mut two) = (knowing(1, &formed()), knowing(2, &formed()));
    let outbound = manage(&mut one, Change::Remove(NodeId(3)));
    let [Outbound::Engine(..), Outbound::Peers(_, pending)] = &outbound[..] else {
        panic!("{outbound:?}")
    };
    let without = formed().after(&Change::Remove(NodeId(3))).unwrap();
    let outbound = receive(&mut one, 1, Message::Configured(without.clone()));
    assert!(
        matches!(&outbound[..], [Outbound::Peers(..)]),
        "a farewell, and no more: {outbound:?}"
    );
    let joint = Configuration { outgoing: formed().voters, ..without.clone() };
    receive(&mut two, 2, Message::Configured(joint.clone()));
    let outbound = receive(&mut two, 1, pending.clone());
    assert!(matches!(&outbound[..], [Outbound::Engine(..)]), "it is under way there: {outbound:?}");
    assert!(receive(&mut one, 2, members_message(joint)).is_empty());
    receive(&mut two, 2, Message::Configured(without.clone()));
    let outbound = receive(&mut two, 1, pending.clone());
    let [Outbound::Peers(to, answer)] = &outbound[..] else { panic!("{outbound:?}") };
    assert_eq!(to[..], [NodeId(1)]);
    let outbound = receive(&mut one, 2, answer.clone());
    let done = ChangeOutcome::Done(without);
    assert!(
        matches!(&outbound[..], [Outbound::ChangeOutcome(_, outcome)] if *outcome == done),
        "{outbound:?}"
    );
}

/// Returns the last disk space report to the rsm, and the report to the peers.
fn rooms(outbound: &[Outbound]) -> (Option<Room>, Option<bool>) {
    let room = outbound.iter().rev().find_map(|outbound| match outbound {
        Outbound::Room { is_full, .. } => Some(if *is_full { Room::Full } else { Room::Free }),
        _ => None,
    });
    let short = outbound.iter().find_map(|outbound| match outbound {
        Outbound::Peers(_, Message::Short { short }) => Some(*short),
        _ => None,
    });
    (room, short)
}

#[test]
fn writes_are_refused_when_no_majority_has_disk_space() {
    let mut one = knowing(1, &formed());
    let short = |short| Message::Short { short };
    let outbound = receive(&mut one, 1, Message::from(Room::Full));
    assert_eq!(rooms(&outbound), (Some(Room::Free), Some(true)), "the others have room");
    assert_eq!(rooms(&receive(&mut one, 2, short(true))).0, Some(Room::Full));
    assert_eq!(rooms(&receive(&mut one, 2, short(false))).0, Some(Room::Free));
    // A node with free space refuses writes too. A report expires unless it is repeated.
    let mut three = knowing(3, &formed());
    receive(&mut three, 1, short(true));
    assert_eq!(rooms(&receive(&mut three, 2, short(true))).0, Some(Room::Full));
    let look = |membership: &mut Membership| {
        rooms(&step(membership, |membership, out| membership.on_timer(Timer::Room, out))).0
    };
    assert_eq!(look(&mut three), Some(Room::Full));
    receive(&mut three, 1, short(true));
    assert_eq!(look(&mut three), Some(Room::Free));
    let outbound = receive(&mut one, 1, Message::from(Room::Free));
    assert_eq!(rooms(&outbound), (Some(Room::Free), Some(false)));
    // With one node down, a majority needs both others.
    receive(&mut one, 2, short(true));
    assert_eq!(
        rooms(&receive(&mut one, 1, Message::Reached(NodeId(3), false))).0,
        Some(Room::Full)
    );
    assert_eq!(rooms(&receive(&mut one, 1, Message::Reached(NodeId(3), true))).0, Some(Room::Free));
    // A restarted node may have free space again.
    receive(&mut one, 3, short(true));
    assert_eq!(rooms(&receive(&mut one, 2, short(true))).0, Some(Room::Full));
    assert_eq!(rooms(&receive(&mut one, 1, Message::Reached(NodeId(2), true))).0, Some(Room::Free));
}

/// MEMBERSHIP-3. A repeated request also waits until the removal is confirmed.
#[test]
fn repeated_removal_request_also_waits_for_confirmation() {
    let without = formed().after(&Change::Remove(NodeId(3))).unwrap();
    let mut one = knowing(1, &without);
    let outbound = manage(&mut one, Change::Remove(NodeId(3)));
    assert!(
        matches!(&outbound[..], [Outbound::Peers(_, Message::ChangeRequest { .. })]),
        "{outbound:?}"
    );
    let outbound = receive(&mut one, 2, members_message(without.clone()));
    let done = ChangeOutcome::Done(without.clone());
    assert!(
        matches!(&outbound[..], [Outbound::ChangeOutcome(_, outcome)] if *outcome == done),
        "{outbound:?}"
    );
    let outbound = manage(&mut one, Change::Remove(NodeId(3)));
    let so = ChangeOutcome::AlreadySo(without);
    assert!(
        matches!(&outbound[..], [Outbound::ChangeOutcome(_, outcome)] if *outcome == so),
        "{outbound:?}"
    );
}

/// MEMBERSHIP-3. A node that was removed while down needs a notice from both remaining members,
/// including one that starts later.
#[test]
fn removal_notice_is_sent_as_soon_as_the_membership_is_known() {
    let without = formed().after(&Change::Remove(NodeId(3))).unwrap();
    let mut two = membership(member(2, 2), MembershipState::Member(NodeId(2)));
    assert!(receive(&mut two, 2, Message::Reached(NodeId(3), true)).is_empty(), "it knows nothing");
    let outbound = receive(&mut two, 2, Message::Configured(without));
    let [Outbound::Peers(to, Message::Members { .. })] = &outbound[..] else {
        panic!("{outbound:?}")
    };
    assert_eq!(to[..], [NodeId(3)]);
}

/// Returns the requests to the engine, except for membership changes.
fn asked(outbound: &[Outbound]) -> Vec<Request> {
    let requests = outbound.iter().filter_map(|outbound| match outbound {
        Outbound::Engine(_, request @ (Request::Testify { .. } | Request::TakeTestimony(_))) => {
            Some(request.clone())
        }
        _ => None,
    });
    requests.collect()
}

#[test]
fn newcomer_asks_only_running_voters_for_a_testimony() {
    let mut blank = membership(member(3, 7), MembershipState::Blank);
    step(&mut blank, Membership::start);
    receive(&mut blank, 2, members_message(formed()));
    let outbound = (0..10).flat_map(|_| {
        receive(&mut blank, 1, members_message(formed()));
        step(&mut blank, |blank, out| blank.on_timer(Timer::Again, out))
    });
    let asked = outbound.flat_map(|outbound| match outbound {
        Outbound::Peers(to, Message::Testify { .. }) => to,
        _ => vec![],
    });
    assert_eq!(asked.collect::<Vec<_>>(), [NodeId(1)]);
}

#[test]
fn unadmitted_node_relays_testimonies_between_the_voters() {
    let mut blank = membership(member(3, 7), MembershipState::Blank);
    step(&mut blank, Membership::start);
    let again = |blank: &mut Membership| {
        [1, 2].into_iter().for_each(|voter| _ = receive(blank, voter, members_message(formed())));
        let outbound = step(blank, |blank, out| blank.on_timer(Timer::Again, out));
        let other = outbound.into_iter().filter_map(|outbound| match outbound {
            Outbound::Peers(_, Message::JoinRequest { .. }) => None,
            Outbound::Peers(to, message) => Some((to, message)),
            _ => None,
        });
        other.collect::<Vec<_>>()
    };
    let asks = (0..20).map(|_| again(&mut blank)).find(|outbound| !outbound.is_empty());
    let [(to, Message::Testify { incarnation, life: 0 })] = &asks.expect("it asks")[..] else {
        panic!("it asks for something else")
    };
    assert_eq!((&to[..], *incarnation), (&[NodeId(1), NodeId(2)][..], Incarnation(7)));
    let (by, lost, known) = (NodeId(1), NodeId(3), vec![1].into());
    let testimony = Testimony { by, lost, known };
    receive(&mut blank, 1, Message::Testimony(testimony.clone()));
    let outbound = again(&mut blank);
    let [(to, Message::Testimony(carried))] = &outbound[..] else { panic!("{outbound:?}") };
    assert_eq!((&to[..], carried), (&[NodeId(2)][..], &testimony));
    // The other voter passes it to its engine.
    let mut two = knowing(2, &formed());
    let outbound = receive(&mut two, 3, Message::Testimony(testimony.clone()));
    assert_eq!(asked(&outbound), [Request::TakeTestimony(testimony)]);
    // The newcomer stops relaying once it is a voter.
    receive(&mut blank, 1, members_message(replaced(7)));
    receive(&mut blank, 3, Message::Recorded);
    receive(&mut blank, 3, Message::Configured(replaced(7)));
    assert!(again(&mut blank).is_empty());
}

#[test]
fn voter_does_not_testify_that_a_live_member_is_lost() {
    let testify = |incarnation, life| {
        let incarnation = Incarnation(incarnation);
        Message::Testify { incarnation, life }
    };
    let lost = |generation| [Request::Testify { lost: NodeId(3).in_generation(generation) }];
    let mut one = knowing(1, &formed());
    assert_eq!(asked(&receive(&mut one, 3, testify(7, 0))), lost(0));
    assert!(asked(&receive(&mut one, 4, testify(7, 0))).is_empty(), "it never was a member");
    let join_request = |wants| Message::JoinRequest { incarnation: Incarnation(5), wants };
    receive(&mut one, 2, join_request(Some(0)));
    assert!(asked(&receive(&mut one, 3, testify(7, 0))).is_empty(), "n2 has lost its disk too");
    receive(&mut one, 2, join_request(None));
    assert_eq!(asked(&receive(&mut one, 3, testify(7, 0))), lost(0), "it is found again");
    receive(&mut one, 2, join_request(Some(0)));
    let removed = formed().after(&Change::Remove(NodeId(2))).unwrap();
    receive(&mut one, 1, Message::Configured(removed));
    assert_eq!(asked(&receive(&mut one, 3, testify(7, 0))), lost(0), "nobody misses it");
    // The newcomer is admitted, but the configuration is still joint.
    let joint = Configuration { outgoing: formed().voters, ..replaced(7) };
    let mut one = knowing(1, &joint);
    assert_eq!(asked(&receive(&mut one, 3, testify(7, 1))), lost(0));
    let mut one = knowing(1, &replaced(7));
    assert!(asked(&receive(&mut one, 3, testify(7, 1))).is_empty(), "it is a member");
    assert!(asked(&receive(&mut one, 3, testify(8, 0))).is_empty(), "it comes too late");
    assert_eq!(asked(&receive(&mut one, 3, testify(8, 1))), lost(1));
    // This state occurs while the configuration after the next one is pending.
    let next = replaced(7).after(&Change::Replace(member(2, 9))).unwrap();
    let mut one = knowing(1, &Configuration { outgoing: replaced(7).voters, ..next });
    assert!(asked(&receive(&mut one, 3, testify(7, 1))).is_empty(), "it is a member of both");
}

#[test]
fn member_that_returns_after_being_declared_lost_triggers_one_warning() {
    let mut one = knowing(1, &formed());
    let (by, lost, known) = (NodeId(1), NodeId(3), vec![1].into());
    let outbound = receive(&mut one, 1, Message::Testified(Testimony { by, lost, known }));
    assert!(matches!(&outbound[..], [Outbound::Peers(to, Message::Testimony(_))] if *to == [lost]));
    let join_request = || Message::JoinRequest { incarnation: Incarnation(3), wants: None };
    let warned = |outbound: &[Outbound]| {
        outbound.iter().any(|outbound| matches!(outbound, Outbound::Warn(_)))
    };
    assert!(!warned(&receive(&mut one, 2, join_request())));
    let newcomer = Message::JoinRequest { incarnation: Incarnation(7), wants: Some(0) };
    assert!(!warned(&receive(&mut one, 3, newcomer)), "its directory is another one");
    assert!(warned(&receive(&mut one, 3, join_request())));
    assert!(!warned(&receive(&mut one, 3, join_request())), "once");
}

/// Returns the level requested from the rsm, and the recipients and id of an `AskSupport`.
fn raised(outbound: &[Outbound]) -> (Option<u32>, Option<(Vec<NodeId>, u64)>) {
    let raise = outbound.iter().find_map(|outbound| match outbound {
        Outbound::Raise(_, level) => Some(level.0),
        _ => None,
    });
    let question = outbound.iter().find_map(|outbound| match outbound {
        Outbound::Peers(to, Message::AskSupport { question }) => Some((to.clone(), *question)),
        _ => None,
    });
    (raise, question)
}

/// Fires the level timer and applies `raised` to the output.
fn turn(membership: &mut Membership) -> (Option<u32>, Option<(Vec<NodeId>, u64)>) {
    raised(&step(membership, |membership, out| membership.on_timer(Timer::Level, out)))
}

fn supports(level: u32, life: u64, question: u64) -> Message {
    Message::Supports { level: FeatureLevel(level), life, question }
}

/// A proposal makes a Paxos node campaign, unless it has heard of the leader.
#[test]
fn starting_node_asks_for_no_level_that_its_log_may_have() {
    let mut one = supporting(1, 16);
    receive(&mut one, 2, supports(16, 20, 0));
    let (_, question) = raised(&receive(&mut one, 3, supports(16, 30, 0)));
    let (_, question) = question.expect("all have reported");
    assert_eq!(raised(&receive(&mut one, 2, supports(16, 20, question))).0, Some(0));
    assert_eq!(turn(&mut one).0, Some(13));
}

#[test]
fn feature_level_rises_only_when_all_members_support_it_at_once() {
    let mut one = supporting(1, 16);
    assert_eq!(turn(&mut one), (Some(13), None), "nobody has said so");
    assert_eq!(
        raised(&receive(&mut one, 2, supports(16, 20, 0))),
        (None, None),
        "n3 has not said so"
    );
    let (_, question) = raised(&receive(&mut one, 3, supports(15, 30, 0)));
    let (others, question) = question.expect("all have said so");
    assert_eq!(others, [NodeId(2), NodeId(3)]);
    assert_eq!(
        raised(&receive(&mut one, 2, supports(16, 20, question))).0,
        Some(13),
        "n3 is missing"
    );
    assert_eq!(raised(&receive(&mut one, 3, supports(15, 30, question))).0, Some(15));
    let (raise, again) = turn(&mut one);
    assert_eq!(raise, Some(13), "answers to former questions are void");
    assert_eq!(again, Some((others, question + 1)));
    receive(&mut one, 1, Message::Level(FeatureLevel(16)));
    assert_eq!(turn(&mut one), (None, None), "there is nothing to be raised");
}

/// A report from before the downgrade may arrive late over a slow link.
#[test]
fn downgraded_node_does_not_count_toward_a_higher_feature_level() {
    let mut one = supporting(1, 14);
    turn(&mut one);
    receive(&mut one, 2, supports(14, 20, 0));
    let (_, question) = raised(&receive(&mut one, 3, supports(14, 30, 0)));
    let (_, question) = question.expect("all have said so");
    // The older version does not reply.
    assert_eq!(raised(&receive(&mut one, 2, supports(14, 20, question))).0, Some(13));
    assert_eq!(raised(&receive(&mut one, 3, supports(14, 30, 0))).0, None, "it says nothing new");
    // After another upgrade, the reply comes from a different process than the earlier report.
    let (raise, anew) = raised(&receive(&mut one, 3, supports(14, 31, question)));
    assert_eq!((raise, anew.map(|(_, question)| question)), (None, Some(question + 1)));
}

#[test]
fn one_member_polls_for_feature_level_support_and_the_others_reply() {
    let mut two = supporting(2, 14);
    for node in [1, 3] {
        let outbound = receive(&mut two, node, supports(14, 7, 0));
        let expected = Outbound::Peers(vec![NodeId(node)], supports(14, RUN_ID, 0));
        assert_eq!(format!("{outbound:?}"), format!("{:?}", [expected]), "once, and n1 asks");
        assert!(receive(&mut two, node, supports(14, 7, 0)).is_empty(), "once");
    }
    assert_eq!(turn(&mut two), (Some(13), None), "n1 does");
    let outbound = receive(&mut two, 1, Message::AskSupport { question: 9 });
    let answer = Outbound::Peers(vec![NodeId(1)], supports(14, RUN_ID, 9));
    assert_eq!(format!("{outbound:?}"), format!("{:?}", [answer]));
}

#[test]
fn membership_record_round_trips_and_a_newer_format_is_rejected() {
    let member = member(3, 7);
    let configuration = formed().after(&Change::Replace(member)).unwrap();
    let node = configuration.admitted(member).unwrap();
    let membership = MembershipRecord::new(node, configuration.clone());
    assert_eq!(MembershipRecord::from_bytes(&membership.encode()).unwrap(), membership);
    let newer = encode(&(2, node, &configuration));
    assert!(MembershipRecord::from_bytes(&newer).unwrap_err().to_string().contains("format 2"));
    let plain = MembershipRecord::new(NodeId(3), configuration).encode();
    assert!(MembershipRecord::from_bytes(&plain).is_err(), "a founder has none");
    assert!(MembershipRecord::from_bytes(b"garbage").is_err());
}
