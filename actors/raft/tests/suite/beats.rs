//! All leaders of a node send their heartbeats at the same moments.

use quorate_protocol::{Core, TimerRequest};
use quorate_raft::Timer;

use crate::common::{Solo, appended, ms};

/// Fires a leader's timer at `now_ms` of its node's uptime. Returns when the timer fires next.
fn next_after(timer: Timer, now_ms: u64) -> u128 {
    let mut leader = Solo::new(1, &[1, 2, 3], vec![]);
    leader.elect(&[2]);
    leader.receive(2, appended(1, 1, 1));
    leader.step(|peer, out| {
        out.now = ms(now_ms);
        peer.on_timer(timer, out);
    });
    match &leader.timers[&timer] {
        TimerRequest::Within { at_least, at_most } if at_least == at_most => {
            (ms(now_ms) + *at_least).as_millis()
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn leaders_of_one_node_align_their_heartbeats_without_delaying_them() {
    for now_ms in [1000, 1001, 1027, 1049] {
        assert_eq!(next_after(Timer::Heartbeat, now_ms), 1050);
        assert_eq!(next_after(Timer::Quorum, now_ms), 1300);
    }
}
