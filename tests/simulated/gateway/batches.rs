//! Many clients' commands on several groups share their rounds, and a group that is down holds up only its own keys.

use std::{cell::Cell, rc::Rc, time::Duration};

use quorate_kvserver::HashSlot;
use quorate_protocol::{GroupId, NodeId};
use quorate_shardmaster::{Command, Reply, ShardId};
use quorate_sim::{Client, Options, Sharding, World};

use super::{Redis, Task, all, freeze, on_each_engine, pipeline};

const SHARDS: u16 = 64;

/// The shardmaster is on the nodes 1 to 3, and each group on three further ones.
fn apart(groups: u32) -> Options {
    let sharding = Sharding { shards: SHARDS, groups, first: 1, replicas: 3, apart: true };
    let (inline_bytes_max, image_bytes_max, log_bytes_max) = (1 << 20, 1 << 20, 1 << 24);
    Options { inline_bytes_max, image_bytes_max, log_bytes_max, ..Options::sharded(sharding) }
}

/// A hash tag of each group. The first one is the sequencer's.
async fn tags(world: &World) -> Vec<(GroupId, u32)> {
    let reply = Client::new(world, vec![]).administer(Command::Query { number: None }).await;
    let Reply::Configuration(now) = reply else { panic!("{reply:?}") };
    let mut tags: Vec<(GroupId, u32)> = vec![];
    for tag in 0..1000 {
        let slot = HashSlot::of(tag.to_string().as_bytes()).number();
        let owner = now.owner(ShardId::of_slot(slot, SHARDS)).unwrap();
        if tags.iter().all(|(group, _)| *group != owner) {
            tags.push((owner, tag));
        }
    }
    tags
}

fn transfer(name: &str, [from, to]: [u32; 2]) -> String {
    format!("MULTI; DECR {{{from}}}{name}; INCR {{{to}}}{name}; EXEC")
}

/// Harms group `victim` under load. Then clients on fresh keys of the two other groups must be served at once, while further
/// clients keep asking for the victim's keys. After the repair, all transactions are whole.
fn others_survive(victim: usize, harm: fn(&World, NodeId, bool)) {
    on_each_engine(apart(3), async |world| {
        let mut tags = tags(world).await;
        let (group, lost) = tags.remove(victim);
        let (kept, is_over) = ([tags[0].1, tags[1].1], Rc::new(Cell::new(false)));
        let doomed = Vec::from_iter((0..6).map(|number| {
            let (mut client, is_over) = (Redis::at(world, 1 + number % 3), is_over.clone());
            let clock = world.clone();
            world.spawn(async move {
                while !is_over.get() {
                    clock.sleep_ms(1).await;
                    client.ask(&transfer("doomed", [lost, kept[number as usize % 2]])).await;
                }
            })
        }));
        world.sleep_ms(200).await;
        world.members(group).into_iter().for_each(|node| harm(world, node, true));
        for round in 0..4 {
            let work = |number: u32| -> Task {
                let (mut client, world) = (Redis::at(world, 1 + number % 3), world.clone());
                Box::pin(async move {
                    for _ in 0..5 {
                        let began = world.elapsed();
                        client.run(&transfer(&format!("fresh{round}"), kept)).await;
                        let took = world.elapsed() - began;
                        assert!(took.as_millis() < 1000, "it took {took:?} in round {round}");
                    }
                })
            };
            world.sleep_ms(1500).await;
            all(world, (0..9).map(work)).await;
        }
        world.members(group).into_iter().for_each(|node| harm(world, node, false));
        world.sleep_ms(3000).await;
        is_over.set(true);
        for client in doomed {
            client.await.unwrap();
        }
        let read = format!("MGET {{{lost}}}doomed {{{}}}doomed {{{}}}doomed", kept[0], kept[1]);
        let balances = Redis::at(world, 1).run(&read).await;
        assert_eq!(balances.split(' ').map(|it| it.parse::<i64>().unwrap()).sum::<i64>(), 0);
    });
}

fn kill(world: &World, node: NodeId, is_dead: bool) {
    match is_dead {
        true => world.kill(node),
        false => world.start(node, false),
    }
}

#[test]
fn batches_go_on_beside_a_dead_group() {
    others_survive(1, kill);
}

#[test]
fn batches_go_on_beside_a_frozen_group() {
    others_survive(1, |world, node, is_frozen| freeze(world, node.0, is_frozen));
}

#[test]
fn another_group_replaces_a_dead_sequencer() {
    others_survive(0, kill);
}

#[test]
fn write_that_needs_the_keys_of_a_dead_sequencer_is_refused() {
    on_each_engine(apart(2), async |world| {
        let [(sequencer, lost), (_, kept)] = tags(world).await[..] else { panic!() };
        world.members(sequencer).into_iter().skip(1).for_each(|node| world.kill(node));
        world.sleep_ms(1000).await;
        let reply = Redis::at(world, 1).ask(&transfer("late", [lost, kept])).await;
        assert!(reply.contains("(error) TRYAGAIN"), "{reply}");
    });
}

#[test]
fn script_that_names_no_key_runs_while_the_group_of_the_first_shard_is_dead() {
    on_each_engine(apart(3), async |world| {
        let reply = Client::new(world, vec![]).administer(Command::Query { number: None }).await;
        let Reply::Configuration(now) = reply else { panic!("{reply:?}") };
        let (victim, mut tags) = (now.owner(ShardId(0)).unwrap(), tags(world).await);
        tags.retain(|(group, _)| *group != victim);
        world.members(victim).into_iter().for_each(|node| world.kill(node));
        world.sleep_ms(1000).await;
        for (_, tag) in tags {
            let script = |name, command| {
                format!("{name} return(redis.call('{command}',ARGV[1])) 0 {{{tag}}}")
            };
            let (write, read) = (script("EVAL", "incr"), script("EVAL_RO", "get"));
            let commands =
                format!("{write}; {write}; {read}; {read}; MULTI; {write}; {read}; EXEC");
            assert_eq!(
                Redis::at(world, 1).ask(&commands).await,
                "1; 2; 2; 2; OK; QUEUED; QUEUED; 3 3"
            );
        }
    });
}

#[test]
fn another_group_replaces_a_frozen_sequencer() {
    others_survive(0, |world, node, is_frozen| freeze(world, node.0, is_frozen));
}

#[test]
fn write_on_one_group_does_not_depend_on_a_busy_sequencer_that_hangs() {
    on_each_engine(apart(2), async |world| {
        let [(sequencer, first), (group, second)] = tags(world).await[..] else { panic!() };
        let reply = Client::new(world, vec![]).administer(Command::Query { number: None }).await;
        let Reply::Configuration(now) = reply else { panic!("{reply:?}") };
        let owner = |key: &String| {
            now.owner(ShardId::of_slot(HashSlot::of(key.as_bytes()).number(), SHARDS))
        };
        let mut keys =
            (0..).map(|it: u32| format!("key{it}")).filter(|it| owner(it) == Some(group));
        for pause_ms in 100..104 {
            let end = world.elapsed() + Duration::from_secs(3);
            let mut clients = Vec::from_iter((0..12).map(|number| {
                let (mut client, world) = (Redis::at(world, 1), world.clone());
                let own = [keys.next().unwrap(), keys.next().unwrap()].join(" v ");
                Box::pin(async move {
                    while world.elapsed() < end {
                        let began = world.elapsed();
                        if number % 2 == 0 {
                            client.ask(&format!("MSET {{{first}}} v {{{second}}} v")).await;
                        } else {
                            client.run(&format!("MSET {own} v")).await;
                            assert!((world.elapsed() - began).as_millis() < 200);
                        }
                        world.sleep_ms(5).await;
                    }
                }) as Task
            }));
            let clock = world.clone();
            clients.push(Box::pin(async move {
                clock.sleep_ms(pause_ms).await;
                clock.members(sequencer).into_iter().for_each(|node| freeze(&clock, node.0, true));
            }));
            all(world, clients).await;
            world.members(sequencer).into_iter().for_each(|node| freeze(world, node.0, false));
            world.sleep_ms(5000).await;
        }
    });
}

#[test]
#[ignore = "long"]
fn batch_waits_once_for_the_scripts_that_are_queued_for_its_key() {
    on_each_engine(apart(3), async |world| {
        let tags = tags(world).await;
        let (own, hot) = (tags[1].1, tags[2].1);
        let (end, longest) =
            (world.elapsed() + Duration::from_secs(8), Rc::new(Cell::new([Duration::ZERO; 2])));
        let work = |number: u32| -> Task {
            let (mut client, world, longest) =
                (Redis::at(world, 4 + number % 9), world.clone(), longest.clone());
            let (keys, is_script) =
                ([format!("{{{own}}}{number}"), format!("{{{hot}}}")], number < 60);
            let command = match is_script {
                true => format!("EVAL return(redis.call('incr',KEYS[2])) 2 {}", keys.join(" ")),
                false => format!("MULTI; INCR {}; EXEC", keys.join("; INCR ")),
            };
            Box::pin(async move {
                while world.elapsed() < end {
                    let began = world.elapsed();
                    client.run(&command).await;
                    let mut both = longest.get();
                    both[usize::from(is_script)] =
                        both[usize::from(is_script)].max(world.elapsed() - began);
                    longest.set(both);
                }
            })
        };
        all(world, (0..260).map(work)).await;
        let [transaction, script] = longest.get();
        assert!(script > Duration::from_millis(300), "the queue is short: {script:?}");
        assert!(transaction < 3 * script, "{transaction:?} against {script:?}");
    });
}

/// A group whose keys were lent reports twice. No report may be lost meanwhile, since it is repeated only after 300 ms.
#[test]
fn batches_need_no_repetition_beside_a_script() {
    on_each_engine(apart(3), async |world| {
        let [(_, first), (_, second), (_, third)] = tags(world).await[..] else { panic!() };
        let work = |number: u32| -> Task {
            let (mut client, world) = (Redis::at(world, 1 + number % 3), world.clone());
            let command = match number {
                0 => format!(
                    "EVAL return(redis.call('incr',KEYS[2])) 2 {{{third}}}own {{{second}}}0"
                ),
                _ => format!("MSET {{{first}}}{number} 1 {{{second}}}0 1 {{{third}}}{number} 1"),
            };
            Box::pin(async move {
                for _ in 0..20 {
                    let began = world.elapsed();
                    client.run(&command).await;
                    let took = world.elapsed() - began;
                    assert!(took.as_millis() < 300, "client {number} has waited {took:?}");
                }
            })
        };
        all(world, (0..12).map(work)).await;
    });
}

/// Sends each command on a connection of its own to one node, at one moment. Returns the replies, each with its time.
async fn at_once(world: &World, commands: &[String]) -> Vec<(String, Duration)> {
    let mut clients = Vec::from_iter(commands.iter().map(|_| Redis::at(world, 2)));
    for client in &mut clients {
        client.run("EXISTS nothing").await;
    }
    let tasks = Vec::from_iter(clients.into_iter().zip(commands).map(|(mut client, command)| {
        let (clock, command, began) = (world.clone(), command.clone(), world.elapsed());
        world.spawn(async move { (client.ask(&command).await, clock.elapsed() - began) })
    }));
    let mut replies = vec![];
    for task in tasks {
        replies.push(task.await.unwrap());
    }
    replies
}

#[test]
fn writes_of_many_clients_share_a_request_and_get_their_own_replies() {
    on_each_engine(apart(2), async |world| {
        let [(sequencer, a), (_, b)] = tags(world).await[..] else { panic!() };
        let requests = async || world.status(world.members(sequencer)[0]).await.unwrap().commands;
        let (commands, expected): (Vec<_>, Vec<_>) = (1..=30)
            .map(|n| match n % 3 {
                0 => (format!("MSET {{{a}}}{n} 1 {{{b}}}{n} 1"), "OK".into()),
                1 => (
                    format!("MULTI; INCRBY {{{b}}}{n} {n}; DECRBY {{{a}}}{n} {n}; EXEC"),
                    format!("OK; QUEUED; QUEUED; {n} -{n}"),
                ),
                _ => (
                    format!("SET {{{a}}}{n} x; SET {{{b}}}{n} {n}; MGET {{{b}}}{n} {{{a}}}{n}; DEL {{{a}}}{n} {{{b}}}{n}"),
                    format!("OK; OK; {n} x; 2"),
                ),
            })
            .unzip();
        let before = requests().await;
        let replies = at_once(world, &commands).await;
        assert_eq!(Vec::from_iter(replies.into_iter().map(|(reply, _)| reply)), expected);
        // The reports count too, and the admission lets the commands in by turns.
        assert!(requests().await < before + 20, "{} requests", requests().await - before);
    });
}

#[test]
fn pipeline_with_sessions_shares_its_rounds_and_can_be_repeated() {
    on_each_engine(apart(2), async |world| {
        let groups = tags(world).await;
        let [(_, a), (_, b)] = groups[..] else { panic!() };
        let command = |n: u32| match n % 3 {
            0 => format!("QUORATE.ONCE s{n} 1 MSET {{{b}}}{n} 1 {{{a}}}{n} 1"),
            1 => format!("QUORATE.ONCE s{n} 1 INCR {{{a}}}"),
            _ => format!("QUORATE.ONCE s{n} 1 INCR {{{b}}}"),
        };
        let reply =
            |n: u32| if n.is_multiple_of(3) { "OK".into() } else { (n / 3 + 1).to_string() };
        let (commands, replies) = (pipeline((0..90).map(command)), pipeline((0..90).map(reply)));
        let before = entries(world, &groups).await;
        assert_eq!(Redis::at(world, 1).run(&commands).await, replies);
        let used = entries(world, &groups).await - before;
        assert!(used < 30, "{used} entries");
        Redis::at(world, 3).run(&format!("SET {{{a}}}0 2")).await;
        assert_eq!(Redis::at(world, 2).run(&commands).await, replies);
        let read = format!("MGET {{{a}}} {{{b}}} {{{a}}}0 {{{b}}}0");
        assert_eq!(Redis::at(world, 3).run(&read).await, "30 30 2 1");
    });
}

#[test]
fn transaction_on_documents_borrows_only_for_paths_with_several_matches() {
    on_each_engine(apart(2), async |world| {
        let [(sequencer, a), (_, b)] = tags(world).await[..] else { panic!() };
        let gatherer = world.members(sequencer)[2];
        let dispatches = async || world.status(gatherer).await.unwrap().figures["dispatches"];
        for (path, is_batched) in [("$.n", true), ("$..n", false), ("$.*", false)] {
            let commands = |n: usize| {
                let key = format!("{{{}}}{n}", [a, b][n % 2]);
                format!(
                    "JSON.SET {key} $ {{\"n\":{n}}}; JSON.NUMINCRBY {key} {path} 1; JSON.GET {key} n"
                )
            };
            let replies = |n: usize| format!("OK [{0}] {0}", n + 1);
            let before = dispatches().await;
            let transaction = format!("MULTI; {}; EXEC", pipeline((0..20).map(commands)));
            let found = Redis::at(world, 1).run(&transaction).await;
            assert!(found.ends_with(&Vec::from_iter((0..20).map(replies)).join(" ")), "{found}");
            assert_eq!(dispatches().await > before, is_batched, "{path}");
        }
    });
}

#[test]
fn sessions_that_stand_between_scripts_are_still_checked() {
    on_each_engine(apart(2), async |world| {
        let [(_, a), (_, b)] = tags(world).await[..] else { panic!() };
        let command = |n: u32| match (n % 6, [a, b][n as usize % 2]) {
            (5, tag) => format!("EVAL return(1) 1 {{{tag}}}"),
            (_, tag) => format!("QUORATE.ONCE s{n} 1 INCR {{{tag}}}"),
        };
        let commands = pipeline((0..60).map(command));
        let first = Redis::at(world, 1).run(&commands).await;
        assert_eq!(Redis::at(world, 2).run(&commands).await, first);
        assert_eq!(Redis::at(world, 3).run(&format!("MGET {{{a}}} {{{b}}}")).await, "30 20");
    });
}

#[test]
fn full_store_refuses_only_the_growing_ones_of_joined_writes() {
    on_each_engine(apart(2), async |world| {
        let [(_, a), (_, b)] = tags(world).await[..] else { panic!() };
        let fill =
            format!("MSET {{{a}}}old 1 {{{b}}}old 1 {{{a}}} 1 {{{b}}} 1; CONFIG SET maxmemory 1");
        Redis::at(world, 1).run(&fill).await;
        let commands =
            [format!("MSET {{{a}}}new 1 {{{b}}}new 1"), format!("DEL {{{a}}}old {{{b}}}old")];
        let [(set, _), (deleted, _)] = &at_once(world, &commands).await[..] else { panic!() };
        assert!(set.starts_with("(error) OOM") && deleted == "2", "{set}; {deleted}");
    });
}

#[test]
fn write_does_not_wait_for_the_keys_of_those_that_it_has_joined() {
    // The other write needs a dead group, or a key that a script has lent to it.
    for is_lent in [false, true] {
        on_each_engine(apart(3), async |world| {
            let [(_, a), (_, b), (victim, lost)] = tags(world).await[..] else { panic!() };
            let borrower = Redis::at(world, 1);
            if is_lent {
                let script = "EVAL return(redis.call('incr',KEYS[2])) 2";
                borrower.send(&format!("{script} {{{lost}}} {{{b}}}other")).await;
                let lender = world.members(tags(world).await[1].0)[0];
                while world.status(lender).await.unwrap().figures["lent_keys"] == 0 {
                    world.sleep_ms(1).await;
                }
            }
            world.members(victim).into_iter().for_each(|node| world.kill(node));
            let other = transfer("other", [a, if is_lent { b } else { lost }]);
            let replies = at_once(world, &[other, transfer("own", [a, b])]).await;
            let [(refusal, _), (reply, took)] = &replies[..] else { panic!() };
            assert!(refusal.contains("(error)"), "{refusal}");
            assert!(reply.ends_with("-1 1") && took.as_millis() < 1000, "{reply} after {took:?}");
        });
    }
}

/// Counts the reads that see no single moment, at nodes that have only one of two groups. Each reader has two keys, which
/// another client writes by turns.
#[cfg(debug_assertions)]
fn torn_reads() -> u32 {
    let torn = Rc::new(Cell::new(0));
    on_each_engine(apart(2), async |world| {
        let [(one, a), (other, b)] = tags(world).await[..] else { panic!() };
        world.net.set_delay(Duration::from_millis(1), Duration::from_millis(8));
        let [first, second, lagging] = world.members(other)[..] else { panic!() };
        let links = [(first, lagging), (second, lagging)].into_iter();
        world.net.set_slow(links.map(|link| (link, Duration::from_millis(60))).collect());
        let nodes = [one, other].into_iter().flat_map(|group| world.members(group));
        let pair = |(pair, node): (usize, NodeId)| -> Task {
            let (mut writer, mut reader) = (Redis::at(world, 1), Redis::at(world, node.0));
            let (keys, torn) = ([a, b].map(|tag| format!("{{{tag}}}{pair}")), torn.clone());
            Box::pin(async move {
                writer.run(&format!("SET {} 0; SET {} 1", keys[0], keys[1])).await;
                let acknowledged = Cell::new(1);
                let write = async {
                    for number in 2..=40 {
                        writer.run(&format!("SET {} {number}", keys[number % 2])).await;
                        acknowledged.set(number);
                    }
                };
                let read = async {
                    while let before @ ..40 = acknowledged.get() {
                        let reply = reader.run(&format!("MGET {}", keys.join(" "))).await;
                        let (a, b) = reply.split_once(' ').unwrap();
                        let [a, b] = [a, b].map(|it| it.parse::<usize>().unwrap());
                        let is_torn = a.abs_diff(b) != 1 || a.max(b) < before;
                        torn.update(|count| count + u32::from(is_torn));
                    }
                };
                tokio::join!(biased; write, read);
            })
        };
        all(world, nodes.flat_map(|node| [node; 6]).enumerate().map(pair)).await;
    });
    torn.get()
}

#[test]
#[cfg(debug_assertions)]
fn read_that_asks_one_group_only_once_sees_one_moment() {
    use quorate_protocol::planted_bugs::{Bug, plant};

    assert_eq!(torn_reads(), 0);
    plant(Some(Bug::OnlyGlanceStale));
    let stale = torn_reads();
    plant(None);
    plant(Some(Bug::VersionsReadOnce));
    let unchecked = torn_reads();
    plant(None);
    assert!(stale > 0 && unchecked > 0, "the planted errors show in {stale} and {unchecked} reads");
}

/// The log entries of all groups so far.
async fn entries(world: &World, groups: &[(GroupId, u32)]) -> u64 {
    let mut sum = 0;
    for (group, _) in groups {
        sum += world.status(world.members(*group)[0]).await.unwrap().applied;
    }
    sum
}

/// With `--nocapture`, it prints the figures of the manual.
#[test]
#[ignore = "long"]
fn thirty_nodes_take_a_fraction_of_an_entry_for_a_command_on_several_groups() {
    const CLIENTS: u32 = 600;
    const TURNS: u32 = 10;
    type Draw = fn(u32) -> String;
    let loads: [(&str, Draw); 5] = [
        ("ONCE", |at| format!("QUORATE.ONCE {} {} MSET {at} 1 hot 1", at / TURNS, 1 + at % TURNS)),
        ("MULTI", |at| format!("MULTI; SET key{at} 1; INCR total; EXEC")),
        ("MSET", |at| {
            format!("MSET{}", String::from_iter((0..10).map(|key| format!(" {at}:{key} 1"))))
        }),
        ("unordered", |at| format!("QUORATE.ORDER OFF; MSET {at} 1 hot 1; QUORATE.ORDER ON")),
        ("pipeline", |at| pipeline((0..16).map(|key| format!("SET {at}:{key} 1")))),
    ];
    on_each_engine(apart(9), async |world| {
        let (groups, nodes) = (tags(world).await, world.servers());
        assert_eq!((groups.len(), nodes.len()), (9, 30));
        for (name, load) in loads {
            let received = || Vec::from_iter(nodes.iter().map(|node| world.net.received_by(*node)));
            let before = (entries(world, &groups).await, received());
            let work = |number: u32| -> Task {
                let mut client = Redis::at(world, 1 + number % 30);
                Box::pin(async move {
                    for turn in 0..TURNS {
                        client.run(&load(number * TURNS + turn)).await;
                    }
                })
            };
            all(world, (0..CLIENTS).map(work)).await;
            let each = |count: u64| count as f64 / f64::from(CLIENTS * TURNS);
            let messages =
                Vec::from_iter(received().iter().zip(before.1).map(|(now, then)| now - then));
            let (most, messages) =
                (each(*messages.iter().max().unwrap()), each(messages.iter().sum()));
            let entries = each(entries(world, &groups).await - before.0);
            println!("{name}: {entries:.2} entries, {messages:.2} messages, {most:.2} at one node");
            assert!(entries < 0.1 && messages < 1.0, "{name}");
        }
        assert_eq!(Redis::at(world, 1).run("GET total").await, (CLIENTS * TURNS).to_string());
    });
}

#[test]
fn long_pipeline_of_writes_goes_in_bundles_that_respect_a_new_memory_limit() {
    on_each_engine(Options { keep_trace: true, ..Options::servers(3) }, async |world| {
        let increments = pipeline((0..3000).map(|_| "INCR n".to_owned()));
        let commands = format!("{increments}; CONFIG SET maxmemory 1; SET refused 1; DEL n");
        let replies = Redis::at(world, 2).ask(&commands).await;
        let rest = replies.strip_prefix(&pipeline((1..=3000).map(|it| it.to_string()))).unwrap();
        assert!(rest.starts_with("; OK; (error) OOM") && rest.ends_with("; 1"), "{rest}");
        let trace = world.trace.tail(5000).to_string();
        let requests = Vec::from_iter(trace.lines().filter(|line| line.contains(" Serve ")));
        assert!(!requests.is_empty() && !requests.concat().contains("incr"), "{requests:?}");
    });
}
