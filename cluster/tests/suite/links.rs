//! Links between nodes: envelopes, order, reconnection, bounds, faults, crashes.

use std::{collections::BTreeMap, time::Duration};

use crate::common::{
    Plan, Subject, Wire, actor, bind, bind_again, cluster, envelope, member, on_loopback, plans,
    soon, until,
};
use bytes::Bytes;
use quorate_cluster::{Bounds, DropReason, Faults, PeerEvent, Switches};
use quorate_protocol::{GroupId, Name, NodeId, Protocol, Role};
use quorate_runtime::{Class, Envelope, Transport};

/// Sends numbered envelopes and expects them in order.
async fn exchange(from: &Subject, to: &mut Subject, count: u32) {
    for number in 0..count {
        from.send(to.id, number.to_string());
    }
    for number in 0..count {
        let (sender, body) = to.receive().await;
        assert_eq!((sender, body), (actor(from.id), Bytes::from(number.to_string())));
    }
}

#[test]
fn two_nodes_exchange_envelopes_in_order() {
    on_loopback(async |_| {
        let [mut a, mut b] = cluster().await;
        exchange(&a, &mut b, 5000).await;
        exchange(&b, &mut a, 5000).await;
        assert_eq!(a.counters(2).envelopes_sent(), 5000);
        assert_eq!(a.counters(2).envelopes_received(), 5000);
        let view = a.handle.counters().view();
        let peer = view.iter().find(|peer| peer.node == NodeId(2)).unwrap();
        assert_eq!((peer.sent[0].what.as_str(), peer.sent[0].envelopes), ("Test", 5000));
        assert_eq!(peer.received[0].what, actor(1).to_string());
        assert_eq!((peer.connects, peer.alarms, &peer.dropped), (1, 0, &BTreeMap::new()));
        let json = serde_json::to_string(&view).unwrap();
        assert!(json.contains(r#""sent":[{"what":"Test","parcels":5000"#), "{json}");
    });
}

#[test]
fn three_nodes_exchange_envelopes_pairwise_in_order() {
    on_loopback(async |_| {
        let mut all: [Subject; 3] = cluster().await;
        for number in 0..1000 {
            for (from, to) in [(0, 2), (0, 3), (1, 1), (1, 3), (2, 1), (2, 2)] {
                all[from].send(to, number.to_string());
            }
        }
        for subject in &mut all {
            let mut next: BTreeMap<Name, u32> = BTreeMap::new();
            for _ in 0..2000 {
                let (from, body) = subject.receive().await;
                let next = next.entry(from).or_default();
                assert_eq!(body, next.to_string());
                *next += 1;
            }
            assert_eq!(next.len(), 2);
        }
    });
}

#[test]
fn a_link_speaks_the_newest_protocol_that_both_ends_know() {
    on_loopback(async |_| {
        let mut plans = plans::<3>();
        plans[1].0.protocol = Protocol::OLDEST;
        let [mut old, mut new] = {
            let [(one, listen_one, _), (two, listen_two, _), (three, listen_three, _)] = plans;
            let one = one.start(listen_one);
            let mut others = [two.start(listen_two), three.start(listen_three)];
            for other in &mut others {
                other.up(1).await;
            }
            for (to, protocol, body) in [
                (2, Protocol::NEWEST, "new"),
                (2, Protocol::OLDEST, "old"),
                (3, Protocol::NEWEST, "new"),
            ] {
                one.handle.send(Envelope { protocol, ..envelope(1, to, body) });
            }
            until("a drop", || one.counters(2).dropped(DropReason::TooNew) == 1).await;
            others
        };
        assert_eq!(old.receive().await.1, "old", "the newer one is not sent to it");
        assert_eq!(new.receive().await.1, "new");
    });
}

#[test]
fn large_envelopes_arrive_whole() {
    on_loopback(async |_| {
        let [a, mut b] = cluster().await;
        let body = |n: u8| Bytes::from(vec![n; 3 << 20]);
        for n in 0..5 {
            a.send(2, body(n));
        }
        for n in 0..5 {
            assert!(b.receive().await.1 == body(n));
        }
    });
}

#[test]
fn envelope_to_the_local_node_needs_no_link() {
    on_loopback(async |_| {
        let (listen, _) = bind();
        let mut a = Plan::new(1, &[]).start(listen);
        a.send(1, "self");
        assert_eq!(a.receive().await, (actor(1), Bytes::from("self")));
    });
}

#[test]
fn misaddressed_envelopes_are_dropped_and_counted() {
    on_loopback(async |_| {
        let [a, mut b] = cluster().await;
        a.send(9, "no such node");
        let to = Name::new(NodeId(2), GroupId(77), Role::Rsm);
        a.handle.send(Envelope { to, ..envelope(1, 2, "no such actor") });
        a.handle.send(Envelope { from: actor(2), ..envelope(1, 2, "not from here") });
        exchange(&a, &mut b, 1).await;
        assert_eq!(a.counters(9).dropped(DropReason::UnknownNode), 1);
        assert_eq!(a.counters(2).dropped(DropReason::ForeignSender), 1);
        assert_eq!(b.counters(1).dropped(DropReason::UnknownActor), 1);
    });
}

#[test]
fn undecodable_envelopes_are_dropped_with_one_alarm_and_the_link_stays_up() {
    on_loopback(async |logs| {
        let [a, mut b] = cluster().await;
        for _ in 0..3 {
            a.send(2, "bad");
        }
        exchange(&a, &mut b, 10).await;
        assert_eq!(b.counters(1).dropped(DropReason::Unreadable), 3);
        assert_eq!(b.counters(1).alarms(), 1);
        assert_eq!(logs.count("cannot read"), 1);
        assert_eq!(a.counters(2).connects(), 1);
    });
}

#[test]
fn link_goes_down_when_its_peer_stops_and_up_when_it_returns() {
    on_loopback(async |_| {
        let [(a, listen_a, at_a), (b, listen_b, at_b)] = plans();
        let mut a = a.start(listen_a);
        let mut b = b.start(listen_b);
        a.up(2).await;
        b.up(1).await;
        for round in 0..3 {
            b.handle.kill();
            drop(b);
            assert_eq!(a.event().await, PeerEvent::Down(NodeId(2)));
            let listen = bind_again(at_b).await;
            b = Plan::new(2, &[(1, at_a)]).start(listen);
            assert_eq!(a.event().await, PeerEvent::Up(NodeId(2)));
            b.up(1).await;
            exchange(&a, &mut b, 100).await;
            exchange(&b, &mut a, 100).await;
            assert!(a.counters(2).connects() >= round + 2);
        }
    });
}

#[test]
fn while_a_link_is_down_only_the_newest_few_envelopes_are_kept() {
    on_loopback(async |_| {
        let [(mut a, listen_a, at_a), (b, listen_b, _)] = plans();
        drop(listen_b);
        a.bounds.unlinked_envelopes_max = 5;
        let at_b = b_address(&a);
        let a = a.start(listen_a);
        for number in 0..100 {
            a.send(2, number.to_string());
        }
        until("95 dropped", || a.counters(2).dropped(DropReason::Unlinked) == 95).await;
        let mut b = Plan { peers: [(NodeId(1), at_a.to_string())].into(), ..b }
            .start(bind_again(at_b).await);
        for number in 95..100 {
            assert_eq!(b.receive().await.1, number.to_string());
        }
    });
}

#[test]
fn peers_can_be_added_moved_and_removed_at_runtime() {
    on_loopback(async |_| {
        let [(a, listen_a, at_a), (b, listen_b, at_b)] = plans();
        // The nodes start without peers. Peers added later survive an actor crash.
        let (mut a, b) = (Plan { peers: BTreeMap::new(), ..a }.start(listen_a), b);
        a.send(2, "to nobody");
        until("it is dropped", || a.counters(2).dropped(DropReason::UnknownNode) == 1).await;
        let (elsewhere, at_first) = bind();
        drop(elsewhere);
        a.set_peer(2, at_first, false);
        let mut b = b.start(listen_b);
        a.set_peer(2, at_b, false);
        a.up(2).await;
        b.up(1).await;
        exchange(&a, &mut b, 10).await;
        a.crash();
        a.up(2).await;
        exchange(&b, &mut a, 10).await;
        // A removed peer is not redialled, but may still connect.
        a.set_peer(2, at_b, true);
        exchange(&a, &mut b, 10).await;
        b.handle.kill();
        drop(b);
        while a.event().await != PeerEvent::Down(NodeId(2)) {}
        let listen = bind_again(at_b).await;
        let nobody = tokio::time::timeout(std::time::Duration::from_millis(300), async {
            listen.set_nonblocking(true).unwrap();
            tokio::net::TcpListener::from_std(listen.try_clone().unwrap()).unwrap().accept().await
        });
        assert!(nobody.await.is_err(), "it is dialled");
        let mut b = Plan::new(2, &[(1, at_a)]).start(listen);
        a.up(2).await;
        exchange(&a, &mut b, 10).await;
    });
}

fn b_address(plan: &Plan) -> std::net::SocketAddr {
    plan.peers[&NodeId(2)].parse().unwrap()
}

#[test]
fn queue_to_a_peer_that_does_not_read_is_bounded() {
    on_loopback(async |_| {
        let (listen_b, at_b) = bind();
        listen_b.set_nonblocking(true).unwrap();
        let listen_b = tokio::net::TcpListener::from_std(listen_b).unwrap();
        for (bounds, full_at) in [
            (Bounds { link_envelopes_max: 50, ..Bounds::default() }, u64::MAX),
            (Bounds { link_bytes_max: 1 << 20, ..Bounds::default() }, 1 << 20),
        ] {
            let (listen_a, _) = bind();
            let a = Plan { bounds, ..Plan::new(1, &[(2, at_b)]) }.start(listen_a);
            let mut wire = Wire::new(soon(listen_b.accept()).await.unwrap().0);
            assert!(wire.next().await.unwrap().starts_with("Hello"));
            wire.welcome("alpha", member(2)).await;
            until("linked", || a.counters(2).connects() == 1).await;
            // Fill the socket buffers, then keep sending.
            let mut sent = 0;
            let mut beyond = 0;
            while beyond < 200 {
                let mut body = format!("{sent:08} ").into_bytes();
                body.resize(64 << 10, b'.');
                a.send(2, body);
                sent += 1;
                tokio::task::yield_now().await;
                let full = a.counters(2).dropped(DropReason::Full);
                beyond += u32::from(full > 0);
                let queued = a.counters(2).queued_bytes();
                assert!(queued <= full_at && queued <= 50 * (65 << 10), "{queued}");
            }
            // The remaining envelopes arrive in order, and the link recovers.
            let dropped = || a.counters(2).dropped(DropReason::Full);
            let kept = sent - dropped();
            let mut last = None;
            for _ in 0..kept {
                let frame = wire.next().await.unwrap();
                let number: u64 = frame["Parcel ".len()..][..8].parse().unwrap();
                assert!(last < Some(number));
                last = Some(number);
            }
            a.send(2, "again");
            assert_eq!(wire.next().await.unwrap(), "Parcel again");
            assert_eq!(a.counters(2).connects(), 1);
            a.handle.kill();
        }
    });
}

#[test]
fn an_envelope_too_long_for_a_frame_is_dropped_by_its_sender() {
    on_loopback(async |logs| {
        let [(mut a, listen_a, _), (b, listen_b, _)] = plans();
        a.bounds.frame_bytes_max = 1000;
        let (mut a, mut b) = (a.start(listen_a), b.start(listen_b));
        a.up(2).await;
        a.send(2, vec![1; 1001]);
        exchange(&a, &mut b, 1).await;
        assert_eq!(a.counters(2).dropped(DropReason::TooLong), 1);
        assert_eq!(logs.count("exceeds the maximum frame size"), 1);
    });
}

fn faults(from: u32, to: u32, switches: Switches) -> Faults {
    let mut faults = Faults::none();
    faults.set(NodeId(from), NodeId(to), switches).unwrap();
    faults
}

#[test]
fn cut_link_is_reported_down_at_once_and_recovers_when_healed() {
    on_loopback(async |_| {
        let [mut a, mut b] = cluster().await;
        for (from, to) in [(1, 2), (2, 1)] {
            a.handle.set_faults(faults(from, to, Switches::CUT));
            assert_eq!(a.event().await, PeerEvent::Down(NodeId(2)));
            a.send(2, "there");
            b.send(1, "back");
            let cut = |a: &Subject| a.counters(2).dropped(DropReason::Cut);
            let before = if (from, to) == (1, 2) { 0 } else { 1 };
            until("one lost", || cut(&a) == before + 1).await;
            // The other direction works.
            if (from, to) == (1, 2) {
                assert_eq!(a.receive().await.1, "back");
            } else {
                assert_eq!(b.receive().await.1, "there");
            }
            a.handle.set_faults(Faults::none());
            assert_eq!(a.event().await, PeerEvent::Up(NodeId(2)));
            exchange(&a, &mut b, 3).await;
            exchange(&b, &mut a, 3).await;
        }
        assert_eq!(a.counters(2).connects(), 1);
        assert!(b.events.is_empty());
    });
}

#[test]
fn deaf_and_reply_loss_faults_apply_by_message_class() {
    on_loopback(async |_| {
        let [a, mut b] = cluster().await;
        let both = |tag: &'static str| {
            a.handle
                .send(Envelope { class: Class::Request, ..envelope(1, 2, format!("ask {tag}")) });
            a.handle
                .send(Envelope { class: Class::Answer, ..envelope(1, 2, format!("tell {tag}")) });
        };
        // Receiving side.
        b.handle.set_faults(faults(1, 2, Switches { deaf: true, ..Switches::NONE }));
        until("set", || b.node.mailboxes()[0].handled_of("SetFaults") == 1).await;
        both("deaf");
        assert_eq!(b.receive().await.1, "tell deaf");
        assert_eq!(b.counters(1).dropped(DropReason::Deaf), 1);
        b.handle.set_faults(faults(1, 2, Switches { reply_loss_permille: 1000, ..Switches::NONE }));
        until("set", || b.node.mailboxes()[0].handled_of("SetFaults") == 2).await;
        both("reply");
        assert_eq!(b.receive().await.1, "ask reply");
        until("lost", || b.counters(1).dropped(DropReason::ReplyLost) == 1).await;
        b.handle.set_faults(Faults::none());
        // Sending side.
        a.handle.set_faults(faults(1, 2, Switches { drop_permille: 1000, ..Switches::NONE }));
        both("dropped");
        a.handle.set_faults(Faults::none());
        both("healed");
        assert_eq!(b.receive().await.1, "ask healed");
        assert_eq!(a.counters(2).dropped(DropReason::Random), 2);
    });
}

#[test]
fn duplicate_and_delay_faults_work_on_sender_and_receiver() {
    on_loopback(async |_| {
        let [a, mut b] = cluster().await;
        let slow = Switches {
            duplicate_permille: 1000,
            delay_us_min: 30_000,
            delay_us_max: 60_000,
            ..Switches::NONE
        };
        for at_sender in [true, false] {
            let (here, there) = if at_sender { (&a, &b) } else { (&b, &a) };
            there.handle.set_faults(Faults::none());
            here.handle.set_faults(faults(1, 2, slow));
            let handled = |s: &Subject| s.node.mailboxes()[0].actor().depth == 0;
            until("set", || handled(here) && handled(there)).await;
            let start = tokio::time::Instant::now();
            let mut expected = vec![];
            for number in 0..50 {
                a.send(2, format!("{number:02}"));
                expected.extend([format!("{number:02}"), format!("{number:02}")]);
            }
            let mut came = vec![];
            for _ in 0..100 {
                came.push(String::from_utf8(b.receive().await.1.to_vec()).unwrap());
            }
            assert!(start.elapsed() >= Duration::from_millis(30));
            assert_ne!(came, expected, "unequal delays reorder");
            came.sort();
            assert_eq!(came, expected);
        }
    });
}

#[test]
fn injected_link_faults_survive_an_actor_crash() {
    on_loopback(async |_| {
        let [mut a, mut b] = cluster().await;
        a.handle.set_faults(faults(1, 2, Switches::CUT));
        a.down(2).await;
        a.crash();
        until("linked again", || a.counters(2).connects() == 2).await;
        a.send(2, "lost");
        until("lost", || a.counters(2).dropped(DropReason::Cut) == 1).await;
        a.handle.set_faults(Faults::none());
        a.up(2).await;
        exchange(&a, &mut b, 3).await;
    });
}

#[test]
fn panic_during_delivery_drops_the_connection_but_not_the_actor() {
    on_loopback(async |logs| {
        let [mut a, mut b] = cluster().await;
        a.send(2, "panic");
        a.down(2).await;
        a.up(2).await;
        logs.wait_for("a connection task panicked").await;
        exchange(&a, &mut b, 10).await;
        assert_eq!(b.node.mailboxes()[0].actor().restarts, 0);
    });
}

#[test]
fn panic_in_a_background_task_restarts_the_actor() {
    on_loopback(async |_| {
        let [(a, listen_a, _), (mut b, listen_b, _)] = plans();
        b.panics_max = 1;
        let (mut a, mut b) = (a.start(listen_a), b.start(listen_b));
        a.up(2).await;
        let slow = Switches { delay_us_min: 1, delay_us_max: 1, ..Switches::NONE };
        b.handle.set_faults(faults(1, 2, slow));
        until("set", || b.node.mailboxes()[0].handled_of("SetFaults") == 1).await;
        // The panic hits the task that releases delayed envelopes.
        a.send(2, "panic");
        a.down(2).await;
        a.up(2).await;
        let view = b.node.mailboxes()[0].actor();
        assert!(view.last_panic.unwrap().message.contains("a port that panics"));
        a.send(2, "again");
        assert_eq!(b.receive().await.1, "again");
    });
}

#[test]
fn cluster_actor_keeps_its_address_and_message_order_across_50_crashes() {
    on_loopback(async |_| {
        let [(a, listen_a, at_a), (b, listen_b, _)] = plans();
        let (mut a, mut b) = (a.start(listen_a), b.start(listen_b));
        a.up(2).await;
        b.up(1).await;
        let (mut sent, mut last) = (0_u64, [0, 0]);
        for crash in 1..=50 {
            let first = sent;
            a.crash();
            // Keep sending until both directions recover.
            while last[0] <= first || last[1] <= first {
                sent += 1;
                a.send(2, sent.to_string());
                b.send(1, sent.to_string());
                tokio::time::sleep(Duration::from_micros(200)).await;
                for (subject, last) in [&mut b, &mut a].into_iter().zip(&mut last) {
                    while let Ok((_, body)) = subject.inbox.try_recv() {
                        let number = std::str::from_utf8(&body).unwrap().parse().unwrap();
                        assert!(*last < number, "{number} after {last}");
                        *last = number;
                    }
                }
                assert!(sent < first + 50_000, "crash {crash}: no link");
            }
            a.down(2).await;
            a.up(2).await;
            b.down(1).await;
            b.up(1).await;
        }
        let view = a.node.mailbox(a.handle.mailbox().name()).unwrap().actor();
        assert_eq!(view.restarts, 50);
        // The same port still handles new handshakes.
        let mut wire = Wire::connect(at_a).await;
        wire.hello("beta", member(2), 1).await;
        assert!(wire.next().await.unwrap().starts_with("Refuse n1 belongs to cluster `alpha`"));
        assert_eq!(a.counters(2).alarms() + b.counters(1).alarms(), 0);
    });
}
