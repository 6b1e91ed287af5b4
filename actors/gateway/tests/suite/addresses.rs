//! The node addresses reported by CLUSTER, MOVED and SENTINEL.

use quorate_gateway::{Connection, Member, Message, NodeInfo, Redirect, Session};
use quorate_protocol::NodeId;
use tokio::net::TcpStream;

use crate::{
    actor::{Scene, scene},
    common::{Server, node, status},
};

/// A loopback address points a remote client at its own machine. `node.toml` has one for a single
/// node and in a container.
#[test]
fn remote_clients_are_never_given_a_loopback_address() {
    for (host, client, expected) in [
        ("127.0.0.1", "127.0.0.1:9", "127.0.0.1"),
        ("127.0.0.1", "10.0.0.5:9", "10.0.0.1"),
        ("localhost", "10.0.0.5:9", "10.0.0.1"),
        ("::1", "[fd00::5]:9", "10.0.0.1"),
        ("", "127.0.0.1:9", "10.0.0.1"),
        ("db.example", "10.0.0.5:9", "db.example"),
        ("10.0.0.7", "10.0.0.5:9", "10.0.0.7"),
    ] {
        let mut server = Server::of(NodeInfo { redirect: Redirect::Always, ..node() });
        server.connection =
            Connection::new(Session::new(9, client.into(), "10.0.0.1:7001".into(), 0));
        let at_host = |member: &Member| Member { host: host.into(), ..member.clone() };
        let own = at_host(server.node.topology.own());
        let peers = server.node.topology.peers().iter().map(at_host).collect();
        server.node.on_members(own, peers);
        let bulk = format!("${}\n{expected}\n", expected.len());
        let moved = format!("-MOVED 15495 {expected}:7002\n");
        server.transcript(&[
            ("GET a", &moved),
            ("SENTINEL GET-MASTER-ADDR-BY-NAME x", &format!("*2\n{bulk}$4\n7002\n")),
        ]);
        let slots = server.command("CLUSTER SLOTS");
        let bulk = bulk.replace('\n', "\\r\\n");
        assert_eq!(slots.matches(&format!("*4\\r\\n{bulk}:700")).count(), 3, "{slots}");
        assert_eq!(server.command("CLUSTER SHARDS").matches(&bulk).count(), 6);
        assert_eq!(server.command("CLUSTER NODES").matches(&format!(" {expected}:700")).count(), 3);
    }
}

#[test]
fn sentinel_reports_the_last_known_leader_until_it_is_unreachable() {
    let mut server = Server::new();
    let master = |server: &mut Server| {
        let answer = server.command("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
        answer.trim_end_matches("\\r\\n")[answer.len() - 8..].to_string()
    };
    assert_eq!(master(&mut server), "7002");
    server.node.on_status(&status(&[(1, 0)]));
    assert_eq!(master(&mut server), "7002", "it is there, and nobody else is known to lead");
    server.node.on_peer(NodeId(2), false);
    assert_eq!(master(&mut server), "7001");
    server.node.on_status(&status(&[(1, 3)]));
    assert_eq!(master(&mut server), "7003");
}

#[test]
fn subscribers_receive_switch_master_when_the_leader_changes() {
    scene(&[(1, 1)], async |mut scene| {
        assert_eq!(scene.command("SHARDS JOIN g1").await, ":1\r\n");
        let address = scene.stream.peer_addr().unwrap();
        let stream = TcpStream::connect(address).await.unwrap();
        let mut other = Scene { gateway: scene.gateway.clone(), stream };
        other.command("SENTINEL GET-MASTER-ADDR-BY-NAME cache").await;
        scene.command("SUBSCRIBE +switch-master").await;
        scene.tell(Message::Status(status(&[(1, 2)])));
        let heard = scene.heard().await;
        let message = |name: &str| {
            let text = format!("{name} 192.0.2.7 7001 192.0.2.7 7002");
            format!("*3\r\n$7\r\nmessage\r\n$14\r\n+switch-master\r\n${}\r\n{text}\r\n", text.len())
        };
        assert_eq!(heard, message("cache") + &message("mymaster"));
    });
}
