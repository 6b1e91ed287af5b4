//! Invalidation of client-side caches.

use quorate_gateway::Message;
use quorate_kvserver::{Changes, Database, KeyEvent};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use crate::{
    actor::{Scene, scene},
    common::{request, status},
};

/// Runs a test in which this node has the only replica of all keys.
fn with_replica(test: impl AsyncFnOnce(Scene)) {
    scene(&[(1, 1)], async |mut scene| {
        assert_eq!(scene.command("SHARDS JOIN g1").await, ":1\r\n");
        // The gateway has polled the leaders by now.
        assert_eq!(scene.command("SET a 1").await, "+OK\r\n");
        test(scene).await;
    });
}

fn changed(keys: &[&'static str]) -> Message {
    let event = |key: &&'static str| KeyEvent {
        database: Database::FIRST,
        key: (*key).into(),
        name: "set",
    };
    Message::Changed(Some(Changes { events: keys.iter().map(event).collect(), has_more: false }))
}

async fn reads(scene: &mut Scene, expected: &str) {
    let mut found = vec![0; expected.len()];
    scene.stream.read_exact(&mut found).await.unwrap();
    assert_eq!(String::from_utf8_lossy(&found), expected);
}

async fn another(scene: &Scene) -> Scene {
    let stream = TcpStream::connect(scene.stream.peer_addr().unwrap()).await.unwrap();
    Scene { gateway: scene.gateway.clone(), stream }
}

fn invalid(key: &str) -> String {
    format!(">2\r\n$10\r\ninvalidate\r\n*1\r\n${}\r\n{key}\r\n", key.len())
}

#[test]
fn tracking_client_gets_one_invalidation_per_key_read() {
    with_replica(async |mut scene| {
        scene.command("HELLO 3").await;
        assert_eq!(scene.command("CLIENT TRACKING ON").await, "+OK\r\n");
        assert_eq!(scene.command("GET a").await, "$1\r\n1\r\n");
        scene.tell(changed(&["b", "a", "a"]));
        reads(&mut scene, &invalid("a")).await;
        scene.tell(changed(&["a"]));
        assert_eq!(scene.command("GET a").await, "$1\r\n1\r\n", "it was told before");
        // Anything may have changed.
        scene.tell(Message::Changed(None));
        reads(&mut scene, ">2\r\n$10\r\ninvalidate\r\n_\r\n").await;
        assert_eq!(scene.command("CLIENT TRACKING OFF").await, "+OK\r\n");
        scene.command("GET a").await;
        scene.tell(changed(&["a"]));
        assert_eq!(scene.command("PING").await, "+PONG\r\n");
    });
}

/// The reply may hold the old or the new value, so the client must not cache it.
#[test]
fn key_changed_during_a_read_is_invalidated_again_after_the_reply() {
    with_replica(async |mut scene| {
        scene.command("HELLO 3").await;
        scene.command("CLIENT TRACKING ON").await;
        scene.stream.write_all(&request(&["GET", "changes-now"])).await.unwrap();
        let told = invalid("changes-now");
        reads(&mut scene, &format!("{told}_\r\n{told}")).await;
    });
}

#[test]
fn key_without_a_local_replica_is_invalidated_right_after_the_read() {
    scene(&[(1, 1), (2, 1)], async |mut scene| {
        assert_eq!(scene.command("SET b 1").await, "+OK\r\n");
        scene.command("HELLO 3").await;
        scene.command("CLIENT TRACKING ON").await;
        // The key's owner is unknown.
        scene.stream.write_all(&request(&["GET", "b"])).await.unwrap();
        reads(&mut scene, &format!("$1\r\n1\r\n{}", invalid("b"))).await;
    });
}

#[test]
fn client_tracking_honors_optin_redirect_and_bcast() {
    with_replica(async |mut scene| {
        let mut other = another(&scene).await;
        let id = other.command("CLIENT ID").await;
        let id = id.trim_start_matches(':').trim_end();
        other.command("SUBSCRIBE __redis__:invalidate").await;
        let on = format!("CLIENT TRACKING ON OPTIN REDIRECT {id}");
        assert_eq!(scene.command(&on).await, "+OK\r\n");
        assert_eq!(scene.command("CLIENT GETREDIR").await, format!(":{id}\r\n"));
        scene.command("GET a").await;
        assert_eq!(scene.command("CLIENT CACHING YES").await, "+OK\r\n");
        scene.command("GET b").await;
        scene.command("GET c").await;
        scene.tell(changed(&["a", "b", "c"]));
        let told = "*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n*1\r\n$1\r\nb\r\n";
        reads(&mut other, told).await;
        let refused = scene.command("CLIENT TRACKING ON OPTIN REDIRECT 99999").await;
        assert_eq!(refused, "-ERR The client ID you want redirect to does not exist\r\n");
        scene.command("CLIENT TRACKING OFF").await;
        scene.command("HELLO 3").await;
        let on = "CLIENT TRACKING ON BCAST PREFIX user: PREFIX item:";
        assert_eq!(scene.command(on).await, "+OK\r\n");
        scene.tell(changed(&["user:2", "x", "user:1", "user:2"]));
        let told = ">2\r\n$10\r\ninvalidate\r\n*2\r\n$6\r\nuser:1\r\n$6\r\nuser:2\r\n";
        reads(&mut scene, told).await;
        let overlapping = scene.command("CLIENT TRACKING ON BCAST PREFIX use").await;
        assert!(overlapping.starts_with("-ERR Prefix 'use' overlaps"), "{overlapping}");
    });
}

/// A RESP2 client would mistake the push for a reply.
#[test]
fn tracking_redir_broken_is_pushed_only_to_resp3_clients() {
    with_replica(async |mut scene| {
        for (protocol, broken) in [(2, ""), (3, ">2\r\n$21\r\ntracking-redir-broken\r\n:")] {
            let mut other = another(&scene).await;
            let id = other.command("CLIENT ID").await;
            let id = id.trim_start_matches(':').trim_end().to_string();
            scene.command(&format!("HELLO {protocol}")).await;
            let on = format!("CLIENT TRACKING ON REDIRECT {id}");
            assert_eq!(scene.command(&on).await, "+OK\r\n");
            assert_eq!(scene.command("GET a").await, "$1\r\n1\r\n");
            other.command("QUIT").await;
            scene.tell(changed(&["a"]));
            if !broken.is_empty() {
                reads(&mut scene, &format!("{broken}{id}\r\n")).await;
            }
            assert_eq!(scene.command("GET a").await, "$1\r\n1\r\n");
            let info = scene.command("CLIENT TRACKINGINFO").await;
            assert!(info.contains("broken_redirect"), "{info}");
        }
    });
}

/// The mock clerk publishes a message while it reads this key.
#[test]
fn resp2_pubsub_message_follows_the_pending_replies() {
    with_replica(async |mut scene| {
        let requests = [&["GET", "publishes-now"][..], &["SUBSCRIBE", "now"]];
        let requests: Vec<u8> = requests.iter().flat_map(|words| request(words)).collect();
        scene.stream.write_all(&requests).await.unwrap();
        let expected = "$-1\r\n*3\r\n$9\r\nsubscribe\r\n$3\r\nnow\r\n:1\r\n\
            *3\r\n$7\r\nmessage\r\n$3\r\nnow\r\n$5\r\nhello\r\n";
        reads(&mut scene, expected).await;
    });
}

#[test]
fn keyspace_events_reach_only_keyspace_subscribers() {
    with_replica(async |mut scene| {
        let mut all = another(&scene).await;
        all.command("PSUBSCRIBE *").await;
        scene.command("PSUBSCRIBE __key*__:*").await;
        scene.tell(changed(&["a"]));
        let message = |channel: &str, text: &str| {
            let (pattern, length) = ("__key*__:*", channel.len());
            format!(
                "*4\r\n$8\r\npmessage\r\n$10\r\n{pattern}\r\n${length}\r\n{channel}\r\n${}\r\n{text}\r\n",
                text.len()
            )
        };
        reads(&mut scene, &message("__keyspace@0__:a", "set")).await;
        reads(&mut scene, &message("__keyevent@0__:set", "a")).await;
        assert!(all.command("PING").await.contains("pong"), "it has heard nothing");
    });
}

#[test]
fn monitor_shows_the_commands_of_other_clients() {
    with_replica(async |mut scene| {
        let mut monitor = another(&scene).await;
        assert_eq!(monitor.command("MONITOR").await, "+OK\r\n");
        scene.command("GET a").await;
        let mut line = vec![0; 4096];
        let length = monitor.stream.read(&mut line).await.unwrap();
        let line = String::from_utf8_lossy(&line[..length]);
        assert!(line.starts_with('+') && line.ends_with("] \"GET\" \"a\"\r\n"), "{line}");
        assert_eq!(monitor.command("RESET").await, "+RESET\r\n");
        scene.command("GET a").await;
        assert_eq!(monitor.command("PING").await, "+PONG\r\n");
    });
}

/// A new replica has no leader for a while. That must not hide that another group has lost its
/// leader.
#[test]
fn leader_loss_in_any_group_invalidates_all_tracked_keys() {
    with_replica(async |mut scene| {
        scene.command("HELLO 3").await;
        scene.command("CLIENT TRACKING ON").await;
        for leaders in [[(1, 1), (2, 0)], [(1, 1), (2, 0)], [(1, 0), (2, 0)]] {
            scene.tell(Message::Status(status(&leaders)));
        }
        scene.stream.write_all(b"PING\r\n").await.unwrap();
        reads(&mut scene, &(">2\r\n$10\r\ninvalidate\r\n_\r\n".repeat(2) + "+PONG\r\n")).await;
    });
}
