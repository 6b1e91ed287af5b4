//! Libraries send a whole pipeline again after some errors, and after a close. No write may count twice for that (GATEWAY-11).

use quorate_protocol::NodeId;
use quorate_sim::{Connection, Options, World};

use super::{Redis, Task, all, freeze, grown, on_each_engine, pipeline, text};

/// redis-py writes about this many increments at a time.
const CHUNK: usize = 300;

/// Sends a pipeline in chunks, and then reads. Returns `None` if a library would send it again.
async fn attempt(
    world: &World,
    redis: &mut Redis,
    commands: &[String],
    gap_ms: u64,
) -> Option<Vec<String>> {
    let words = |line: &String| line.split(' ').map(|word| word.to_owned().into()).collect();
    for (number, chunk) in commands.chunks(CHUNK).enumerate() {
        if number > 0 {
            world.sleep_ms(gap_ms).await;
        }
        redis.0.send(&Vec::from_iter(chunk.iter().map(words))).await?;
    }
    let mut replies = vec![];
    for _ in commands {
        replies.push(text(&redis.0.receive().await?));
    }
    // The first rule is that of go-redis, and the second that of redis-py.
    let is_retried =
        ["(error) CLUSTERDOWN", "(error) TRYAGAIN"].iter().any(|it| replies[0].starts_with(it))
            || replies.iter().any(|it| it.starts_with("(error) LOADING"));
    (!is_retried).then_some(replies)
}

fn ends_between_pipelines(options: Options) {
    on_each_engine(options, async |world| {
        let shapes = [(1, 0), (20, 0), (CHUNK, 0), (1000, 0), (1000, 200), (3000, 250)];
        let clients = shapes.into_iter().map(|(length, gap_ms)| {
            let (world, key) = (world.clone(), format!("k{length}:{gap_ms}"));
            Box::pin(async move {
                let (mut redis, mut count) = (Redis::at(&world, 1), 0);
                let (commands, began) = (vec![format!("INCR {key}"); length], world.elapsed());
                while let Some(replies) = attempt(&world, &mut redis, &commands, gap_ms).await {
                    count += length;
                    assert_eq!(replies.last(), Some(&count.to_string()));
                }
                assert!(count > 0 && (world.elapsed() - began).as_secs() < 5, "{key}: {count}");
                assert_eq!(
                    Redis::at(&world, 2).run(&format!("GET {key}")).await,
                    count.to_string()
                );
            }) as Task
        });
        let mut worker = Redis::at(world, 1);
        worker.send("INCR done; BLPOP jobs 0").await;
        let stop = async {
            world.sleep_ms(100).await;
            Connection::stop_all(world, NodeId(1));
        };
        tokio::join!(all(world, clients), stop);
        assert_eq!(worker.receive().await, "1");
        assert!(worker.receive().await.starts_with("(error) UNBLOCKED"));
        assert!(worker.0.receive().await.is_none());
    });
}

#[test]
fn stopping_node_ends_connections_between_pipelines() {
    ends_between_pipelines(Options::servers(3));
}

#[test]
#[ignore = "long"]
fn stopping_node_of_several_groups_ends_connections_between_pipelines() {
    ends_between_pipelines(grown());
}

#[test]
fn stopping_node_answers_a_client_that_is_never_idle_until_it_cuts_it() {
    on_each_engine(Options::servers(3), async |world| {
        let (mut redis, began, mut replies) = (Redis::at(world, 1), world.elapsed(), 0);
        redis.send(&pipeline((0..CHUNK).map(|_| "INCR k".into()))).await;
        world.sleep_ms(1).await;
        Connection::stop_all(world, NodeId(1));
        // An open transaction keeps the connection from being idle.
        redis.send("MULTI").await;
        while redis.0.receive().await.is_some() {
            replies += 1;
            assert!((world.elapsed() - began).as_millis() < 500, "replies wait too long");
        }
        assert_eq!((replies, (world.elapsed() - began).as_secs()), (CHUNK + 1, 23));
    });
}

#[test]
fn stopping_node_refuses_the_rest_of_a_pipeline_that_takes_too_long() {
    on_each_engine(Options::servers(3), async |world| {
        let (mut redis, commands) = (Redis::at(world, 1), vec!["INCR k".to_string(); 52 * CHUNK]);
        let stop = async {
            world.sleep_ms(100).await;
            Connection::stop_all(world, NodeId(1));
        };
        let (replies, ()) = tokio::join!(attempt(world, &mut redis, &commands, 400), stop);
        let replies = replies.expect("each request has a reply");
        let done = replies.iter().take_while(|it| !it.starts_with("(error)")).count();
        assert!(
            done < replies.len()
                && replies[done..].iter().all(|it| it.starts_with("(error) REFUSED"))
        );
        assert_eq!(Redis::at(world, 2).run("GET k").await, done.to_string());
    });
}

#[test]
fn stopping_node_soon_ends_a_connection_that_many_callers_share() {
    on_each_engine(Options::servers(3), async |world| {
        let (mut redis, mut replies) = (Redis::at(world, 1), 0);
        redis.send(&pipeline((0..CHUNK).map(|_| "INCR k".into()))).await;
        world.sleep_ms(1).await;
        Connection::stop_all(world, NodeId(1));
        while redis.0.send(&[vec!["INCR".into(), "k".into()]]).await.is_some() {
            world.sleep_ms(1).await;
        }
        while redis.0.receive().await.is_some() {
            replies += 1;
        }
        assert!((CHUNK + 1..CHUNK + 600).contains(&replies), "{replies}, at one each ms");
        assert_eq!(Redis::at(world, 2).run("GET k").await, replies.to_string());
    });
}

#[test]
fn pipeline_counts_once_through_a_short_loss_of_the_majority() {
    on_each_engine(Options::servers(3), async |world| {
        for (node, others) in [(1, [2, 3]), (2, [1, 3]), (3, [1, 2])] {
            let (mut redis, key) = (Redis::at(world, node), format!("k{node}"));
            redis.run("SET settings 1").await;
            others.into_iter().for_each(|other| freeze(world, other, true));
            let commands = ["GET settings".into(), format!("INCR {key}")];
            let client = async {
                while attempt(world, &mut redis, &commands, 0).await.is_none() {
                    world.sleep_ms(10).await;
                }
            };
            let thaw = async {
                world.sleep_ms(2500).await;
                others.into_iter().for_each(|other| freeze(world, other, false));
            };
            tokio::join!(client, thaw);
            world.sleep_ms(5000).await;
            let count = redis.run(&format!("GET {key}")).await;
            assert!(["(nil)", "1"].contains(&count.as_str()), "{count}");
        }
    });
}
