//! Tests of refused handshakes and of protocol violations after a handshake.

use std::time::Duration;

use crate::common::{
    Plan, Subject, Wire, actor, bind, cluster, envelope, member, on_loopback, plans, soon, until,
};
use quorate_cluster::{
    Bounds, DropReason, Message, PeerEvent,
    counters::NOBODY,
    frame::{FRAME_BYTES_MAX, HELLO_BYTES_MAX, MAGIC},
};
use quorate_protocol::{Incarnation, Member, NodeId, Protocol};
use quorate_runtime::{Envelope, Transport};
use tokio::io::AsyncReadExt;

/// Starts n1 with unreachable peers n2 and n3. Returns the node and its address.
fn lonely(change: impl FnOnce(&mut Plan)) -> (Subject, std::net::SocketAddr) {
    let (listen, address) = bind();
    let nobody = "127.0.0.1:1".parse().unwrap();
    let mut plan = Plan::new(1, &[(2, nobody), (3, nobody)]);
    change(&mut plan);
    (plan.start(listen), address)
}

/// Asserts that n1 still serves its peers.
async fn serves_on(a: &mut Subject, address: std::net::SocketAddr) {
    let mut wire = Wire::shake(address, 3, 1).await;
    wire.envelope(envelope(3, 1, "still there?")).await;
    assert_eq!(a.receive().await, (actor(3), "still there?".into()));
}

#[test]
fn handshake_mismatches_get_specific_refusals_and_the_node_keeps_serving() {
    on_loopback(async |logs| {
        let (mut a, address) = lonely(|plan| {
            plan.pins.insert(NodeId(2), member(2).incarnation);
        });
        let other_incarnation = Member { incarnation: Incarnation(0xbad), ..member(2) };
        for (cluster, from, to, parts) in [
            ("beta", member(2), 1, ["`alpha`", "`beta`"]),
            ("alpha", member(2), 3, ["n1 is at this address", "n3 was meant"]),
            ("alpha", member(9), 1, ["n9@", "not in the list of peers of n1"]),
            ("alpha", other_incarnation, 1, ["0000000000000200", "0000000000000bad"]),
        ] {
            let mut wire = Wire::connect(address).await;
            wire.hello(cluster, from, to).await;
            let refusal = wire.next().await.unwrap();
            assert!(refusal.starts_with("Refuse"), "{refusal}");
            for part in parts {
                assert!(refusal.contains(part), "`{part}` is not in `{refusal}`");
            }
            assert_eq!(wire.next().await, None, "closed after a refusal");
            logs.wait_for(parts[1]).await;
        }
        assert_eq!(a.counters(2).refusals(), 3);
        assert_eq!(a.counters(9).refusals(), 1);
        // A newer protocol version: the rest of its Hello may be anything.
        let mut wire = Wire::connect(address).await;
        let mut body = vec![1];
        body.extend(MAGIC);
        let theirs = Protocol::NEWEST.0 + 1;
        body.extend(theirs.to_le_bytes());
        body.extend(b"from the future");
        let mut bytes = (body.len() as u32).to_le_bytes().to_vec();
        bytes.extend(body);
        wire.write(&bytes).await;
        let refusal = wire.next().await.unwrap();
        let text = format!("the other side speaks {theirs}: upgrade");
        assert!(refusal.contains(&text), "{refusal}");
        serves_on(&mut a, address).await;
    });
}

#[test]
fn refused_dialler_logs_the_reason_once_and_keeps_retrying() {
    on_loopback(async |logs| {
        let [(a, listen_a, at_a), (mut b, listen_b, at_b)] = plans();
        b.cluster_id = "beta".into();
        let (mut a, b) = (a.start(listen_a), b.start(listen_b));
        let both = || a.counters(2).refusals_by_it() >= 4 && b.counters(1).refusals_by_it() >= 4;
        until("four attempts each", both).await;
        for line in [
            format!("no link to n2 at {at_b}, retrying: it refuses: n2 belongs to cluster `beta`"),
            format!("no link to n1 at {at_a}, retrying: it refuses: n1 belongs to cluster `alpha`"),
        ] {
            assert_eq!(logs.count(&line), 1, "{line}");
        }
        assert!(a.events.try_recv().is_err());
        // The right node replaces the wrong one, without a restart.
        b.handle.kill();
        drop(b);
        let listen = crate::common::bind_again(at_b).await;
        let _b = Plan::new(2, &[(1, at_a)]).start(listen);
        a.up(2).await;
    });
}

#[test]
fn dialler_rejects_a_mismatched_welcome() {
    on_loopback(async |logs| {
        let (listen_b, at_b) = bind();
        listen_b.set_nonblocking(true).unwrap();
        let listen_b = tokio::net::TcpListener::from_std(listen_b).unwrap();
        let (listen_a, _) = bind();
        let a = Plan::new(1, &[(2, at_b)]).start(listen_a);
        let mut told = 0;
        for (cluster, from, part) in [
            ("beta", member(2), "`alpha`"),
            ("alpha", member(7), "n7 is at this address, n2 was meant"),
        ] {
            for _ in 0..2 {
                let mut wire = Wire::new(soon(listen_b.accept()).await.unwrap().0);
                assert!(wire.next().await.unwrap().contains("to: NodeId(2)"));
                wire.welcome(cluster, from).await;
                assert_eq!(wire.next().await, None);
                told += 1;
                until("counted", || a.counters(2).refusals() == told).await;
            }
            assert_eq!(logs.count(part), 1, "{part}");
        }
        assert_eq!(a.counters(2).connects(), 0);
    });
}

#[test]
fn node_at_a_swapped_address_is_not_mistaken_for_another() {
    on_loopback(async |logs| {
        // n1 has the addresses of n2 and n3 swapped.
        let [(_, listen_a, at_a), (_, listen_b, at_b), (c, listen_c, at_c)] = plans();
        let a = Plan::new(1, &[(2, at_c), (3, at_b)]).start(listen_a);
        let b = Plan::new(2, &[(1, at_a), (3, at_c)]).start(listen_b);
        let c = c.start(listen_c);
        logs.wait_for("n3 is at this address, n2 was meant").await;
        logs.wait_for("n2 is at this address, n3 was meant").await;
        assert_eq!(a.counters(2).connects() + a.counters(3).connects(), 0);
        until("the others find all", || {
            b.counters(1).connects() > 0 && c.counters(1).connects() > 0
        })
        .await;
    });
}

#[test]
fn incarnation_pin_is_durable_before_the_handshake_completes() {
    on_loopback(async |_| {
        let [(mut a, listen_a, at_a), (b, listen_b, _)] = plans();
        a.saves = false;
        let (mut a, b) = (a.start(listen_a), b.start(listen_b));
        // Both directions wait: n1 neither sends a Welcome to n2 nor accepts one.
        for _ in 0..2 {
            assert_eq!(soon(a.saves.recv()).await.unwrap(), [member(2)]);
        }
        let mut wire = Wire::connect(at_a).await;
        wire.hello("alpha", member(2), 1).await;
        assert_eq!(soon(a.saves.recv()).await.unwrap(), [member(2)]);
        let waits = tokio::time::timeout(Duration::from_millis(50), wire.next()).await;
        assert!(waits.is_err(), "{waits:?}");
        assert_eq!(a.counters(2).connects() + b.counters(1).connects(), 0);
        // Another incarnation of the node is refused even while the pin is pending.
        let mut twin = Wire::connect(at_a).await;
        twin.hello("alpha", Member { incarnation: Incarnation(5), ..member(2) }, 1).await;
        assert!(twin.next().await.unwrap().contains("knows n2 as incarnation 0000000000000200"));
        drop(wire);
        // An actor crash loses the handshakes but not the pins. New handshakes request the save
        // again.
        a.crash();
        assert_eq!(soon(a.saves.recv()).await.unwrap(), [member(2)]);
        let mailbox = a.handle.mailbox();
        mailbox.send(mailbox.name(), Message::PinsSaved(vec![member(2)]));
        a.up(2).await;
        while a.saves.try_recv().is_ok() {}
        // From now on nothing needs to be saved.
        a.crash();
        a.up(2).await;
        assert!(a.saves.is_empty());
    });
}

#[test]
fn half_open_handshake_times_out_without_affecting_other_peers() {
    on_loopback(async |logs| {
        // Short enough for a test, but long enough for the valid handshakes in it.
        let short = Duration::from_secs(1);
        let (mut a, address) = lonely(|plan| plan.bounds.handshake_timeout = short);
        let mut silent = Wire::connect(address).await;
        let mut halting = Wire::connect(address).await;
        halting.write(&[60, 0, 0, 0, 1, b'Q']).await;
        serves_on(&mut a, address).await;
        assert_eq!(silent.next().await, None);
        assert_eq!(halting.next().await, None);
        logs.wait_for("completed no handshake in 1s").await;
        serves_on(&mut a, address).await;
    });
}

#[test]
fn dialler_retries_a_silent_peer() {
    on_loopback(async |logs| {
        let (listen_b, at_b) = bind();
        listen_b.set_nonblocking(true).unwrap();
        let listen_b = tokio::net::TcpListener::from_std(listen_b).unwrap();
        let (listen_a, _) = bind();
        let handshake_timeout = Duration::from_secs(1);
        let bounds = Bounds { handshake_timeout, ..Bounds::default() };
        let a = Plan { bounds, ..Plan::new(1, &[(2, at_b)]) }.start(listen_a);
        let mut silent = vec![];
        for _ in 0..3 {
            silent.push(soon(listen_b.accept()).await.unwrap().0);
        }
        logs.wait_for("no handshake within 1s").await;
        assert_eq!(logs.count("no handshake within"), 1);
        let mut wire = Wire::new(soon(listen_b.accept()).await.unwrap().0);
        assert!(wire.next().await.unwrap().starts_with("Hello"));
        wire.welcome("alpha", member(2)).await;
        until("linked", || a.counters(2).connects() == 1).await;
    });
}

#[test]
fn excess_pending_handshakes_evict_the_longest_idle_one() {
    on_loopback(async |_| {
        let (mut a, address) = lonely(|plan| plan.bounds.strangers_max = 3);
        let mut strangers = vec![];
        for _ in 0..10 {
            strangers.push(Wire::connect(address).await);
        }
        for stranger in &mut strangers[..7] {
            assert_eq!(stranger.next().await, None);
        }
        serves_on(&mut a, address).await;
    });
}

#[test]
fn garbage_and_oversized_frames_close_the_connection_with_a_reason() {
    on_loopback(async |logs| {
        let (mut a, address) = lonely(|_| {});
        let long = (HELLO_BYTES_MAX as u32 + 1).to_le_bytes();
        for (bytes, word) in [
            (&b"GET / HTTP/1.1\r\nHost: quorate\r\n\r\n"[..], "bytes exceeds the maximum"),
            (b"\xff\xff\xff\xff", "a frame of 4294967295 bytes exceeds the maximum of 4096"),
            (&long, "a frame of 4097 bytes exceeds the maximum of 4096"),
            (b"\x00\x00\x00\x00", "a frame ends too early"),
            (b"\x01\x00\x00\x00\x63", "unknown frame kind 99"),
            (b"\x08\x00\x00\x00\x01HTTP\x01\x00x", "it begins with HTTP"),
            (b"\x08\x00\x00\x00\x01QRT1\x06\x00\xc1", "an unreadable handshake"),
        ] {
            let before = a.counters(NOBODY.0).refusals();
            let mut wire = Wire::connect(address).await;
            wire.write(bytes).await;
            // The refusal frame is optional, but the connection must close.
            while wire.next().await.is_some() {}
            until("counted", || a.counters(NOBODY.0).refusals() == before + 1).await;
            logs.wait_for(word).await;
        }
        // A connection must not start with an envelope or a Welcome.
        let mut wire = Wire::connect(address).await;
        wire.envelope(envelope(2, 1, "hello?")).await;
        while wire.next().await.is_some() {}
        let mut wire = Wire::connect(address).await;
        wire.welcome("alpha", member(2)).await;
        while wire.next().await.is_some() {}
        logs.wait_for("the first frame is not a Hello").await;
        assert!(a.inbox.try_recv().is_err());
        serves_on(&mut a, address).await;
    });
}

#[test]
fn peer_that_violates_the_protocol_is_disconnected_and_others_are_served() {
    on_loopback(async |logs| {
        let (mut a, address) = lonely(|_| {});
        let foreign = Envelope { from: actor(3), ..envelope(2, 1, "in n3's name") };
        let mut alarms = 0;
        for (breach, word) in [
            (
                Breach::Envelope(foreign),
                "n2 sends in the name of n3/g1/learner, which is not its own",
            ),
            (Breach::Bytes(vec![0xff; 4]), "bytes exceeds the maximum"),
            (Breach::Bytes((FRAME_BYTES_MAX as u32 + 1).to_le_bytes().into()), "67108865"),
            (Breach::Bytes(vec![1, 0, 0, 0, 77]), "unknown frame kind 77"),
            (Breach::Hello, "n2 sent an unexpected Hello frame"),
        ] {
            let mut wire = Wire::shake(address, 2, 1).await;
            wire.envelope(envelope(2, 1, "good")).await;
            match breach {
                Breach::Envelope(envelope) => wire.envelope(envelope).await,
                Breach::Bytes(bytes) => wire.write(&bytes).await,
                Breach::Hello => wire.hello("alpha", member(2), 1).await,
            }
            assert_eq!(wire.next().await, None);
            alarms += 1;
            assert_eq!(a.counters(2).alarms(), alarms);
            logs.wait_for(word).await;
            assert_eq!(a.receive().await, (actor(2), "good".into()));
            serves_on(&mut a, address).await;
        }
        assert_eq!(a.counters(2).dropped(DropReason::ForeignSender), 1);
        assert!(a.inbox.try_recv().is_err());
    });
}

/// HANDSHAKE-1. Only a founder's engine may send under the plain node number. A directory that
/// joins later has a different member id.
#[test]
fn non_founder_directory_may_send_only_under_its_assigned_id() {
    on_loopback(async |logs| {
        let (mut a, address) = lonely(|_| {});
        let from = Member { incarnation: Incarnation(0xfeed), ..member(2) };
        let hello = quorate_cluster::frame::Hello {
            cluster_id: "alpha".into(),
            from,
            founder: false,
            to: NodeId(1),
            protocol: Protocol::NEWEST,
            history: None,
        };
        let mut wire = Wire::connect(address).await;
        wire.hello_of(hello).await;
        assert!(wire.next().await.unwrap().starts_with("Welcome"));
        let named = actor(2).on(NodeId(2).in_generation(1));
        wire.envelope(Envelope { from: named, ..envelope(2, 1, "as n2.1") }).await;
        assert_eq!(a.receive().await, (named, "as n2.1".into()));
        wire.envelope(envelope(2, 1, "as n2")).await;
        assert_eq!(wire.next().await, None, "it is cut off");
        logs.wait_for("n2 sends in the name of n2/g1/learner, which is not its own").await;
        assert!(a.inbox.try_recv().is_err());
        serves_on(&mut a, address).await;
    });
}

enum Breach {
    Envelope(Envelope),
    Bytes(Vec<u8>),
    Hello,
}

#[test]
fn new_connection_from_a_peer_replaces_its_old_one() {
    on_loopback(async |_| {
        let (mut a, address) = lonely(|_| {});
        let mut old = Wire::shake(address, 2, 1).await;
        old.envelope(envelope(2, 1, "old")).await;
        assert_eq!(a.receive().await.1, "old");
        let mut new = Wire::shake(address, 2, 1).await;
        assert_eq!(old.next().await, None);
        new.envelope(envelope(2, 1, "new")).await;
        assert_eq!(a.receive().await.1, "new");
    });
}

#[test]
fn peer_that_writes_to_a_one_way_connection_is_disconnected() {
    on_loopback(async |logs| {
        let (listen_b, at_b) = bind();
        listen_b.set_nonblocking(true).unwrap();
        let listen_b = tokio::net::TcpListener::from_std(listen_b).unwrap();
        let (listen_a, _) = bind();
        let a = Plan::new(1, &[(2, at_b)]).start(listen_a);
        let mut wire = Wire::new(soon(listen_b.accept()).await.unwrap().0);
        assert!(wire.next().await.unwrap().starts_with("Hello"));
        wire.welcome("alpha", member(2)).await;
        wire.envelope(envelope(2, 1, "wrong way")).await;
        logs.wait_for("n2 sent data on a send-only connection").await;
        let mut rest = vec![];
        let _ = soon(wire.stream.read_to_end(&mut rest)).await;
        until("alarm", || a.counters(2).alarms() == 1).await;
    });
}

#[test]
fn invalid_connections_do_not_disturb_an_established_link() {
    on_loopback(async |_| {
        let [mut a, mut b] = cluster().await;
        let address = b.address;
        for number in 0..200_u32 {
            let mut wire = Wire::connect(address).await;
            wire.write(&number.to_le_bytes().repeat(5)).await;
            a.handle.send(envelope(1, 2, number.to_string()));
            assert_eq!(b.receive().await.1, number.to_string());
        }
        assert!(a.events.try_recv().is_err());
        assert!(b.events.try_recv().is_err());
        b.handle.kill();
        assert_eq!(a.event().await, PeerEvent::Down(NodeId(2)));
    });
}
