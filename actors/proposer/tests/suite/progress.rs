//! Tests when a leader tells the other nodes what is chosen.

use std::time::Duration;

use quorate_acceptor::Message as ToAcceptor;
use quorate_proposer::{Message, Outbound};
use quorate_protocol::{Core, Out, log::Request};

use crate::by_hand::{N1, N2, accepted, at, command, drained, leader, name, of, say};

#[test]
fn steady_writes_at_the_leader_carry_new_progress_every_5_ms() {
    let mut leader = leader(N1, at(0, of(&[1, 2, 3])), &[N1, N2]);
    let ballot = leader.highest();
    let carried = (1..=6).map(|round| {
        for node in [N1, N2] {
            say(&mut leader, node, accepted(ballot, round));
        }
        let mut out = Out { now: Duration::from_millis(2 * round), ..Out::default() };
        let write = Request::Propose(command(N1, round + 1));
        leader.on_message(name(N1), Message::Log(write), &mut out);
        drained(&mut leader, out).iter().find_map(|said| match said {
            Outbound::Acceptors(_, ToAcceptor::Accept { progress, .. }) => Some(progress.through.0),
            _ => None,
        })
    });
    assert_eq!(Vec::from_iter(carried), [0, 0, 3, 3, 3, 6].map(Some));
}
