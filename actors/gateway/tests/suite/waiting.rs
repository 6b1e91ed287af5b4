//! Blocked clients, with key type changes and CLIENT UNBLOCK.

use quorate_kvserver::Op;
use tokio::{io::AsyncWriteExt, net::TcpStream};

use crate::{
    actor::{OVERTAKING, Scene, scene},
    common::request,
    differential::words::{bytes, split},
};

async fn connected(scene: &Scene) -> Scene {
    let stream = TcpStream::connect(scene.stream.peer_addr().unwrap()).await.unwrap();
    Scene { gateway: scene.gateway.clone(), stream }
}

impl Scene {
    /// Sends a command, and does not wait for its answer.
    async fn send(&mut self, line: &str) {
        let words: Vec<&str> = line.split(' ').collect();
        self.stream.write_all(&request(&words)).await.unwrap();
    }
}

/// Waits until `count` clients are blocked.
async fn wait_for(scene: &mut Scene, count: u32) {
    for _ in 0..100_000 {
        if scene.command("INFO clients").await.contains(&format!("blocked_clients:{count}\r\n")) {
            return;
        }
    }
    panic!("{count} clients should be blocked");
}

/// Waits until `CLIENT LIST` shows a command.
async fn wait_for_command(scene: &mut Scene, field: &str) {
    for _ in 0..10_000 {
        if scene.command("CLIENT LIST").await.contains(field) {
            return;
        }
    }
    panic!("no {field} in {}", scene.command("CLIENT LIST").await);
}

#[test]
fn blocked_client_keeps_waiting_when_its_key_changes_type() {
    for (waits, steps, told) in [
        (
            "XREAD BLOCK 0 STREAMS {t}s $",
            &["SET {t}s x", "DEL {t}s", "XADD {t}s 1-1 a b"][..],
            "*1\r\n*2\r\n$4\r\n{t}s\r\n*1\r\n*2\r\n$3\r\n1-1\r\n*2\r\n$1\r\na\r\n$1\r\nb\r\n",
        ),
        (
            "XREAD BLOCK 0 STREAMS {t}a {t}b $ $",
            &["SET {t}a x", "XADD {t}b 1-1 a b"],
            "*1\r\n*2\r\n$4\r\n{t}b\r\n*1\r\n*2\r\n$3\r\n1-1\r\n*2\r\n$1\r\na\r\n$1\r\nb\r\n",
        ),
        (
            "BLPOP {t}a {t}b 0",
            &["SET {t}a x", "DEL {t}a", "RPUSH {t}b e"],
            "*2\r\n$4\r\n{t}b\r\n$1\r\ne\r\n",
        ),
        // Redis 8 runs the whole command again once a key has something.
        (
            "BZPOPMIN {t}a {t}b 0",
            &["RPUSH {t}a x", "ZADD {t}b 1 e"],
            "-WRONGTYPE Operation against a key holding the wrong kind of value\r\n",
        ),
    ] {
        scene(&[(1, 1)], async |mut scene| {
            let mut waiting = connected(&scene).await;
            waiting.send(waits).await;
            wait_for(&mut scene, 1).await;
            for step in steps {
                scene.command(step).await;
            }
            assert_eq!(waiting.heard().await, told, "{waits}");
        });
    }
}

#[test]
fn blocked_client_keeps_waiting_when_its_key_changes_type_just_before_its_retry() {
    scene(&[(1, 1)], async |mut scene| {
        let mut waiting = connected(&scene).await;
        // No group queues a command that consumes nothing.
        waiting.send("XREAD BLOCK 0 STREAMS q $").await;
        wait_for(&mut scene, 1).await;
        OVERTAKING.set(Some(Op::command(["set", "q", "text"])));
        scene.command("XADD q 1-1 field first").await;
        while scene.command("TYPE q").await != "+string\r\n" {}
        scene.command("DEL q").await;
        scene.command("XADD q 1-1 field second").await;
        let reply = waiting.heard().await;
        assert!(reply.contains("second"), "{reply}");
    });
}

#[test]
fn blocked_move_fails_when_its_destination_has_another_type() {
    scene(&[(1, 1)], async |mut scene| {
        let mut waiting = connected(&scene).await;
        waiting.send("BLMOVE q {q}to LEFT LEFT 0").await;
        wait_for(&mut scene, 1).await;
        scene.command("SET {q}to text").await;
        scene.command("RPUSH q e").await;
        assert!(waiting.heard().await.starts_with("-WRONGTYPE"));
        assert_eq!(scene.command("LLEN q").await, ":1\r\n");
    });
}

#[test]
fn blocking_command_still_blocks_when_it_follows_others_in_a_pipeline() {
    let popped = "*2\r\n$1\r\nq\r\n$1\r\ne\r\n";
    let read = "*1\r\n*2\r\n$1\r\nq\r\n*1\r\n*2\r\n$3\r\n1-1\r\n*2\r\n$1\r\na\r\n$1\r\nb\r\n";
    for (first, reply) in [("SET k v", "+OK\r\n"), ("GET k", "$-1\r\n"), ("LPOP k", "$-1\r\n")] {
        for (blocking, serving, served) in [
            ("BLPOP q 0", "RPUSH q e", popped),
            ("XREAD BLOCK 0 STREAMS q $", "XADD q 1-1 a b", read),
        ] {
            scene(&[(1, 1)], async |mut scene| {
                let mut waiting = connected(&scene).await;
                let pipeline = bytes(&[first, blocking].map(split));
                waiting.stream.write_all(&pipeline).await.unwrap();
                assert_eq!(waiting.heard().await, reply, "{first}, {blocking}");
                wait_for(&mut scene, 1).await;
                scene.command(serving).await;
                assert_eq!(waiting.heard().await, served, "{first}, {blocking}");
            });
        }
    }
}

#[test]
fn client_unblock_ends_a_command_that_is_about_to_block() {
    scene(&[(1, 1)], async |mut scene| {
        let (mut waiting, mut other) = (connected(&scene).await, connected(&scene).await);
        let id = waiting.command("CLIENT ID").await;
        let id = id.trim_matches([':', '\r', '\n']);
        waiting.send("BLPOP late 0").await;
        // The mock clerk holds this command until the next one arrives.
        wait_for_command(&mut scene, "cmd=blpop").await;
        other.send(&format!("CLIENT UNBLOCK {id} ERROR")).await;
        wait_for_command(&mut scene, "cmd=client|unblock").await;
        scene.command("GET x").await;
        // It holds the command's request to leave its queue too.
        scene.command("GET x").await;
        let told = "-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n";
        assert_eq!(waiting.heard().await, told);
        assert_eq!(other.heard().await, ":1\r\n");
    });
}

#[test]
fn subscribe_is_confirmed_despite_client_reply_off() {
    scene(&[(1, 1)], async |mut scene| {
        scene.send("CLIENT REPLY OFF").await;
        let told = "*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n";
        assert_eq!(scene.command("SUBSCRIBE c").await, told);
    });
}

#[test]
fn blocking_commands_of_one_pipeline_each_wait_for_their_own_keys() {
    let popped = |value| format!("*2\r\n$1\r\nk\r\n$1\r\n{value}\r\n");
    let nothing = || "*-1\r\n".to_string();
    let push = || ":2\r\n".to_string();
    for (lines, replies) in [
        (
            ["BLPOP k 0.1", "RPUSH k 1 2", "BLPOP k 0.1", "BLPOP k 0.1"],
            [nothing(), push(), popped(1), popped(2)],
        ),
        (
            ["BLPOP k 0.1", "RPUSH k 1 2", "BLPOP other 0.1", "BLPOP k 0"],
            [nothing(), push(), nothing(), popped(1)],
        ),
    ] {
        scene(&[(1, 1)], async |mut scene| {
            scene.stream.write_all(&bytes(&lines.map(split))).await.unwrap();
            let (mut found, expected) = (String::new(), replies.concat());
            while found.len() < expected.len() {
                found += &scene.heard().await;
            }
            assert_eq!(found, expected, "{lines:?}");
        });
    }
}
