//! Tests which configuration applies to each slot as configurations are chosen.

use quorate_acceptor::{
    ALPHA, Membership, Slot, Value, configuration_of, configuration_proposal, is_former, ruler,
};
use quorate_protocol::{
    Configuration, NodeId,
    log::{Index, Position, Proposal, ProposalId},
};

fn of(voters: &[u32]) -> Configuration {
    Configuration::of(voters.iter().copied().map(NodeId))
}

fn value(epoch: u64, voters: &[u32]) -> Value {
    Some(configuration_proposal(NodeId(1), epoch, &of(voters)))
}

fn through(membership: &mut Membership, slot: u64) {
    while membership.known() <= Slot(slot) {
        membership.learn(&None).unwrap();
    }
}

fn pending(index: u64, entry: u64, voters: &[u32], outgoing: &[u32]) -> Position {
    let outgoing = outgoing.iter().copied().map(NodeId).collect();
    let configuration = Configuration { outgoing, ..of(voters) };
    Position { index: Index(index), log_index: index, term: entry, configuration }
}

fn ruling(index: u64, voters: &[u32]) -> Position {
    pending(index, 0, voters, &[])
}

#[test]
fn configuration_takes_effect_alpha_slots_after_it_is_chosen() {
    let mut membership = Membership::formed(of(&[1, 2, 3]));
    through(&mut membership, 9);
    assert_eq!(membership.newest(), ruling(9, &[1, 2, 3]));
    assert_eq!(membership.learn(&value(1, &[1, 2, 4])), Ok(true));
    let now = membership.newest();
    assert_eq!(now, pending(10, 10, &[1, 2, 4], &[1, 2, 3]));
    let until = Slot(10 + ALPHA);
    assert_eq!(ruler(&now, Slot(until.0 - 1)), (of(&[1, 2, 3]), Some(until)));
    assert_eq!(ruler(&now, until), (of(&[1, 2, 4]), None));
    through(&mut membership, until.0 - 2);
    assert!(membership.newest().configuration.is_joint());
    through(&mut membership, until.0 - 1);
    assert_eq!(membership.newest(), ruling(until.0 - 1, &[1, 2, 4]));
    assert_eq!(membership.at(Index(9)), ruling(9, &[1, 2, 3]), "it stays what it was");
}

#[test]
fn second_configuration_is_ignored_while_one_is_pending() {
    let mut membership = Membership::formed(of(&[1, 2, 3]));
    assert_eq!(membership.learn(&value(1, &[1, 2, 4])), Ok(true));
    through(&mut membership, ALPHA - 1);
    assert_eq!(membership.learn(&value(2, &[1, 2])), Ok(false), "the last void slot");
    assert_eq!(membership.newest(), ruling(ALPHA, &[1, 2, 4]));
    assert_eq!(membership.learn(&value(3, &[1, 4])), Ok(true));
    assert_eq!(membership.newest(), pending(ALPHA + 1, ALPHA + 1, &[1, 4], &[1, 2, 4]));
}

/// A membership that starts at any position agrees with one that processed the whole log.
#[test]
fn membership_resumed_at_any_position_matches_full_replay() {
    let values = |slot: u64| match slot {
        5 => value(1, &[1, 2, 4]),
        100 => value(2, &[7]),
        300 => value(3, &[1, 4]),
        _ => None,
    };
    let mut whole = Membership::formed(of(&[1, 2, 3]));
    for slot in 1..=700 {
        whole.learn(&values(slot)).unwrap();
    }
    for begin in 0..=600 {
        let mut late = Membership::after(whole.at(Index(begin)));
        for slot in begin + 1..=700 {
            late.learn(&values(slot)).unwrap();
            assert_eq!(late.newest(), whole.at(Index(slot)), "from {begin}, at {slot}");
        }
        let mut short = whole.clone();
        short.forget(Slot(begin + 1));
        assert_eq!(short.at(Index(begin)), whole.at(Index(begin)));
        assert_eq!(short.newest(), whole.newest());
    }
}

#[test]
fn invalid_configuration_entry_has_no_effect() {
    let joint = Configuration { outgoing: [NodeId(1)].into(), ..of(&[2]) };
    let bytes = |command: &[u8]| Some(Proposal { command: command.to_vec().into(), ..own() });
    fn own() -> Proposal {
        configuration_proposal(NodeId(1), 1, &Configuration::default())
    }
    let values = [
        Some(own()),
        Some(configuration_proposal(NodeId(1), 1, &joint)),
        bytes(b"\xc1 no encoding"),
        bytes(b""),
    ];
    for value in values {
        let mut membership = Membership::formed(of(&[1, 2, 3]));
        assert!(membership.learn(&value).is_err(), "{value:?}");
        assert_eq!(membership.newest(), ruling(1, &[1, 2, 3]));
    }
    let client = Proposal { id: ProposalId { seq: 1, ..own().id }, ..own() };
    assert_eq!(configuration_of(&Some(client)), None);
}

#[test]
fn replaced_and_removed_generations_count_as_former_members() {
    use quorate_protocol::{Change, Incarnation, Member};
    let member = Member { node: NodeId(3), incarnation: Incarnation(7) };
    let replaced = of(&[1, 2, 3]).after(&Change::Replace(member)).unwrap();
    assert!(is_former(&replaced, NodeId(3)));
    assert!(!is_former(&replaced, NodeId(3).in_generation(1)));
    assert!(!is_former(&replaced, NodeId(3).in_generation(2)), "not heard of yet");
    assert!(is_former(&replaced, NodeId(9)), "removed: generation 0 belongs to the founders");
}
