//! Tests the Rust client library and its examples against real nodes.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    thread,
    time::Duration,
};

use quorate_client::{Client, Error, Only, Result, SetOptions, Ttl, Value, Versioned};
use quorate_node::config::{Engine, Redirect};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

use crate::{
    common::{Cluster, PATIENCE, on_either_engine, wait_until},
    encryption::encrypted_node,
    redis_cluster::started,
};

#[expect(dead_code, reason = "the example's own main")]
#[path = "../../client/examples/count.rs"]
mod counter;
#[expect(dead_code, reason = "the example's own main")]
#[path = "../../client/examples/job.rs"]
mod job;
#[expect(dead_code, reason = "the example's own main")]
#[path = "../../client/examples/lock.rs"]
mod lock;

fn run<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(test)
}

async fn connected(nodes: &[SocketAddr]) -> Client {
    let nodes: Vec<String> = nodes.iter().map(SocketAddr::to_string).collect();
    Client::builder(&nodes.join(",")).deadline(PATIENCE).connect().await.expect("a node answers")
}

fn nodes(cluster: &Cluster) -> Vec<SocketAddr> {
    (0..cluster.configs.len()).map(|i| cluster.resp(i)).collect()
}

fn bytes(text: &str) -> Option<Vec<u8>> {
    Some(text.into())
}

#[test]
fn every_client_library_command_works() {
    let cluster = Cluster::started(1);
    run(async {
        let client = connected(&nodes(&cluster)).await;
        values(&client).await.unwrap();
        conditions(&client).await.unwrap();
        scripts_and_errors(&client).await.unwrap();
        transactions(&client).await.unwrap();
    });
}

/// Each group has one shard, and the two accounts are in different ones.
#[test]
fn client_library_transactions_span_groups() {
    on_either_engine(|engine| {
        let mut cluster = Cluster::of(engine, 3).sharded(3, 3);
        cluster.start_all();
        run(async { transactions(&connected(&nodes(&cluster)).await).await.unwrap() });
    });
}

async fn values(client: &Client) -> Result<()> {
    assert_eq!(client.get("a").await?, None);
    client.set("a", [0_u8, 255]).await?;
    assert_eq!(client.get(b"a").await?, Some(vec![0, 255]));
    assert_eq!((client.append("a", "x").await?, client.incr("n", -3).await?), (3, -3));
    client.mset(&[("b", "1"), ("c", "2")]).await?;
    assert_eq!(client.mget(&["b", "none", "c"]).await?, [bytes("1"), None, bytes("2")]);
    assert_eq!((client.ttl("b").await?, client.ttl("none").await?), (Ttl::Forever, Ttl::Absent));
    assert!(client.expire("b", Duration::from_secs(1000)).await?);
    assert!(matches!(client.ttl("b").await?, Ttl::Left(left) if left > Duration::from_secs(900)));
    assert!(client.delete("b").await? && !client.delete("b").await?);
    assert!(client.exists("c").await? && !client.exists("b").await?);
    let pairs: Vec<_> = (0..2500).map(|number| (format!("many:{number}"), "")).collect();
    client.mset(&pairs).await?;
    let (mut scan, mut found) = (client.scan("many:*"), std::collections::BTreeSet::new());
    while let Some(key) = scan.next().await? {
        found.insert(key);
    }
    assert_eq!(found.len(), pairs.len());
    Ok(())
}

async fn conditions(client: &Client) -> Result<()> {
    let only = |only| SetOptions { only: Some(only), ttl: Some(Duration::from_secs(1000)) };
    assert!(!client.set_with("k", "1", only(Only::IfPresent)).await?);
    assert!(client.set_with("k", "1", only(Only::IfAbsent)).await?);
    assert!(!client.set_with("k", "2", only(Only::IfAbsent)).await?);
    assert!(
        client.set_if_value("k", "1", "2").await? && !client.set_if_value("k", "1", "3").await?
    );
    assert!(matches!(client.ttl("k").await?, Ttl::Left(_)), "it is kept");
    let Some(Versioned { value, version }) = client.get_versioned("k").await? else {
        panic!("it is there")
    };
    assert_eq!(value, b"2");
    assert_eq!(client.set_if_version("k", "3", version).await?, Some(version + 1));
    assert_eq!(client.set_if_version("k", "4", version).await?, None);
    assert!(!client.delete_if_version("k", version).await?);
    assert!(client.delete_if_version("k", version + 1).await?);
    assert_eq!(client.set_if_version("k", "4", version).await?, None, "it is absent");
    assert!(client.set_if_version("k", "4", 0).await? > Some(version + 1), "no version comes back");
    assert!(!client.delete_if_value("k", "5").await? && client.delete_if_value("k", "4").await?);
    Ok(())
}

async fn scripts_and_errors(client: &Client) -> Result<()> {
    let answer = client.eval("return {KEYS[1], ARGV[1], 3, false}", &[b"k"], &[b"v"]).await?;
    let text = |text: &str| Value::Bytes(text.into());
    assert_eq!(answer, Value::Array(vec![text("k"), text("v"), Value::Integer(3), Value::Null]));
    client.set("text", "x").await?;
    let wrong = client.incr("text", 1).await;
    assert!(
        matches!(&wrong, Err(Error::Wrong(why)) if why.contains("not an integer")),
        "{wrong:?}"
    );
    assert!(matches!(client.command(&["NONE"]).await, Err(Error::Wrong(_))));
    assert!(matches!(client.once(&["MULTI"]).await, Err(Error::Wrong(_))));
    assert_eq!(client.command(&["STRLEN", "text"]).await?, Value::Integer(1));
    assert!(matches!(Client::connect("no port").await, Err(Error::Wrong(_))));
    Ok(())
}

/// Concurrent transfers between two accounts preserve the total.
async fn transactions(client: &Client) -> Result<()> {
    client.mset(&[("one", "1000"), ("other", "0")]).await?;
    let pay = |_| {
        let client = client.clone();
        tokio::spawn(async move {
            client
                .transaction(&["one", "other"], |values, commands| {
                    let held = |at: usize| -> i64 {
                        let text =
                            values[at].as_deref().and_then(|text| std::str::from_utf8(text).ok());
                        text.and_then(|text| text.parse().ok()).expect("a number")
                    };
                    commands.add(&["SET", "one", &(held(0) - 10).to_string()]);
                    commands.add(&["SET", "other", &(held(1) + 10).to_string()]);
                })
                .await
        })
    };
    let payments: Vec<_> = (0..20).map(pay).collect();
    for payment in payments {
        assert_eq!(payment.await.unwrap()?.len(), 2);
    }
    assert_eq!(client.mget(&["one", "other"]).await?, [bytes("800"), bytes("200")]);
    let refused = client.transaction(&["one"], |_, commands| commands.add(&["NONE"])).await;
    assert!(matches!(&refused, Err(Error::Wrong(why)) if why.contains("NONE")), "{refused:?}");
    let nothing = client.transaction(&["one"], |_, _| {}).await?;
    assert!(nothing.is_empty());
    Ok(())
}

/// A command on several shards executes once. The library follows redirects.
#[test]
fn client_library_works_unchanged_on_a_sharded_store() {
    for redirect in [Redirect::Never, Redirect::Always] {
        let cluster = started(Engine::Paxos, (redirect, 3));
        run(async {
            let client = connected(&nodes(&cluster)).await;
            if redirect == Redirect::Never {
                values(&client).await.unwrap();
            }
            for number in 0..50 {
                let key = format!("number:{number}");
                assert_eq!(client.incr(&key, 1).await, Ok(1));
                assert_eq!(client.get(&key).await, Ok(bytes("1")));
                assert_eq!(client.command(&["INCR", &key]).await, Ok(Value::Integer(2)));
            }
        });
    }
}

#[test]
fn client_library_connects_with_tls_and_a_password() {
    let (cluster, certificates) = encrypted_node();
    run(async {
        let address = cluster.resp(0).to_string();
        let builder = || Client::builder(&address).deadline(Duration::from_secs(3));
        assert!(matches!(builder().connect().await, Err(Error::Refused(_))), "it does not encrypt");
        let key = certificates.join("n1.key");
        assert!(matches!(builder().authority_file(key), Err(Error::Wrong(_))), "not a certificate");
        let builder = || {
            builder()
                .deadline(crate::common::PATIENCE)
                .authority_file(certificates.join("ca.crt"))
                .unwrap()
        };
        let client = builder().connect().await.unwrap();
        let rules = ["ACL", "SETUSER", "ann", "on", ">pw", "~a*", "+@read", "+@write"];
        client.command(&rules).await.unwrap();
        assert!(matches!(builder().login("ann", "no").connect().await, Err(Error::Wrong(_))));
        let ann = builder().login("ann", "pw").connect().await.unwrap();
        ann.set("a", "1").await.unwrap();
        assert!(
            matches!(ann.set("b", "1").await, Err(Error::Wrong(why)) if why.contains("NOPERM"))
        );
        client.command(&["CONFIG", "SET", "requirepass", "secret"]).await.unwrap();
        assert!(
            matches!(builder().connect().await, Err(Error::Wrong(why)) if why.contains("NOAUTH"))
        );
    });
}

#[test]
fn client_examples_run_as_documented() {
    let cluster = Cluster::started(3);
    run(async {
        let client = connected(&nodes(&cluster)).await;
        assert_eq!(counter::count(&client, 5, 20).await, Ok(100));
        let tokens = [
            lock::add_line(&client, "one").await.unwrap(),
            lock::add_line(&client, "two").await.unwrap(),
        ];
        assert!(tokens[0] < tokens[1], "{tokens:?}");
        assert_eq!(client.get("{report}").await, Ok(bytes("one\ntwo\n")));
        let mut runs = 0;
        for _ in 0..3 {
            job::run_once(&client, "nightly", || runs += 1).await.unwrap();
        }
        assert_eq!(runs, 1);
    });
}

/// Starts a proxy that ends each connection by dropping a reply. `cut` counts the dropped replies.
async fn cutting_proxy(node: SocketAddr, cut: Arc<AtomicU64>) -> SocketAddr {
    const ANSWERS: usize = 4;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let cut = cut.clone();
            tokio::spawn(async move {
                let mut node = TcpStream::connect(node).await.unwrap();
                let (mut from_client, mut to_client) = client.split();
                let (mut from_node, mut to_node) = node.split();
                let answers = async {
                    let mut bytes = vec![0; 64 * 1024];
                    for left in (0..ANSWERS).rev() {
                        let length = from_node.read(&mut bytes).await.unwrap_or(0);
                        if length == 0 {
                            return;
                        }
                        match left {
                            0 => _ = cut.fetch_add(1, SeqCst),
                            _ => to_client.write_all(&bytes[..length]).await.unwrap_or(()),
                        }
                    }
                };
                tokio::select! {
                    _ = tokio::io::copy(&mut from_client, &mut to_node) => {}
                    () = answers => {}
                }
            });
        }
    });
    address
}

#[test]
fn retry_after_a_lost_reply_executes_once() {
    let cluster = Cluster::started(3);
    run(async {
        let cut = Arc::new(AtomicU64::new(0));
        let mut proxies = vec![];
        for node in nodes(&cluster) {
            proxies.push(cutting_proxy(node, cut.clone()).await);
        }
        let client = connected(&proxies).await;
        assert_eq!(counter::count(&client, 4, 50).await, Ok(200));
        let before = cut.load(SeqCst);
        assert!(before > 10, "{before} connections were cut");
        // A command without a request id is not retried.
        let (mut answered, mut unknown) = (0, 0);
        while unknown < 5 {
            match client.command(&["INCR", "plain"]).await {
                Ok(_) => answered += 1,
                Err(Error::Unknown(_)) => unknown += 1,
                Err(other) => panic!("{other}"),
            }
        }
        let count = client.incr("plain", 0).await.unwrap();
        assert!((answered..=answered + unknown).contains(&count), "{answered} {unknown} {count}");
    });
}

#[test]
fn client_loses_and_repeats_no_command_while_nodes_restart() {
    on_either_engine(|engine| {
        let mut cluster = Cluster::started_on(engine, 3);
        let nodes = nodes(&cluster);
        let (stop, counted) = (AtomicBool::new(false), AtomicU64::new(0));
        thread::scope(|scope| {
            let client = scope.spawn(|| {
                run(async {
                    let client = connected(&nodes).await;
                    while !stop.load(SeqCst) {
                        let sum = counter::count(&client, 8, 5).await.expect("a majority lives");
                        assert_eq!(sum as u64, counted.fetch_add(40, SeqCst) + 40);
                    }
                });
            });
            let goes_on = || {
                let before = counted.load(SeqCst);
                wait_until("they count", || {
                    (counted.load(SeqCst) > before + 80 || client.is_finished()).then_some(())
                });
            };
            for i in [0, 1, 2, 0] {
                goes_on();
                cluster.kill(i);
                goes_on();
                cluster.start(i);
                cluster.wait_ready();
            }
            stop.store(true, SeqCst);
            client.join().expect("each sum is right");
        });
    });
}

#[test]
fn lock_is_renewed_while_held_and_reports_its_loss() {
    let cluster = Cluster::started(1);
    run(async {
        let client = connected(&nodes(&cluster)).await;
        let lease = Duration::from_secs(5);
        let lock = client.try_lock("lock", lease).await.unwrap().expect("nobody has it");
        assert!(client.try_lock("lock", lease).await.unwrap().is_none());
        tokio::time::sleep(lease * 3 / 2).await;
        assert!(lock.is_held() && lock.left() <= lease);
        let first = lock.token();
        assert_eq!(lock.release().await, Ok(true));

        let lock = client.lock("lock", lease).await.unwrap();
        assert!(lock.token() > first);
        assert!(client.delete("lock").await.unwrap());
        lock.lost().await;
        assert!(!lock.is_held());
        assert_eq!(lock.release().await, Ok(false));

        // Dropping a lock releases it long before its lease expires.
        let long = Duration::from_secs(10_000);
        let dropped = client.lock("lock", long).await.unwrap();
        let before = dropped.token();
        drop(dropped);
        let lock = client.lock("lock", lease).await.unwrap();
        assert!(lock.token() > before);

        // The node answers nothing for longer than the lease.
        cluster.freeze(0, true);
        tokio::time::timeout(lease * 3, lock.lost()).await.expect("it knows by its own clock");
        cluster.freeze(0, false);
    });
}

/// In the order of their connection, these writes would take a round of consensus for each change of group.
#[test]
fn concurrent_writes_of_one_client_share_rounds_on_several_groups() {
    const WRITES: usize = 3000;
    let cluster = Cluster::new(3).sharded(3, 16).ready();
    run(async {
        let client = connected(&nodes(&cluster)).await;
        let mut tasks = tokio::task::JoinSet::new();
        for task in 0..100 {
            let client = client.clone();
            tasks.spawn(async move {
                for key in (task..WRITES).step_by(100) {
                    assert_eq!(client.incr(key.to_string(), 1).await, Ok(1));
                }
            });
        }
        tasks.join_all().await;
    });
    let entries = cluster.entries(0);
    assert!(entries < WRITES / 3, "{entries} entries");
}
