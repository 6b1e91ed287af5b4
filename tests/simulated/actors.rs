//! Repeatedly crashes every kind of actor, and whole servers, under load. No acknowledged write is
//! lost, none is applied twice, the history is linearizable, and all servers converge.

use std::{cell::Cell, collections::BTreeSet, rc::Rc, sync::Arc, time::Duration};

use quorate_clerk::Outcome;
use quorate_kvserver::{Op, Reply, Value};
use quorate_node::config::Engine;
use quorate_protocol::{GroupId, Name, Role};
use quorate_runtime::{CrashMode, Node, Stats};
use quorate_sim::{Client, Options, Record, Recorded, World, for_each_seed, run, versioned};
use quorate_test_support::size::sized;
use tokio::{task::JoinHandle, time::timeout};

fn crashes() -> u64 {
    sized(50, 200)
}

const CLIENTS: usize = 4;
const KEY: &str = "tokens";

/// A client's appended tokens in order, each with whether it was acknowledged.
type AppendLog = Vec<(String, bool)>;

/// Asserts that a client's acknowledged tokens appear once and in order. A token with an unknown
/// outcome may be missing or late. It never appears twice, or before a token that was acknowledged
/// before it was sent.
fn check_tokens(value: &str, client: usize, sent: &AppendLog) {
    let prefix = format!("{client}.");
    let found = value.split_terminator(';').filter(|token| token.starts_with(&prefix));
    let found: Vec<&str> = found.collect();
    let once: BTreeSet<&str> = found.iter().copied().collect();
    assert_eq!(once.len(), found.len(), "client {client}: a token was applied twice: {found:?}");
    let known: BTreeSet<&str> = sent.iter().map(|(token, _)| token.as_str()).collect();
    assert!(once.is_subset(&known), "client {client}: a token was never sent: {found:?}");
    let mut last = None;
    for (token, acknowledged) in sent {
        let place = found.iter().position(|other| other == token);
        assert!(
            place.is_some() || !acknowledged,
            "client {client}: {token} was acknowledged and is lost: {found:?}"
        );
        assert!(
            place.is_none() || place > last,
            "client {client}: {token} is too early: {found:?}"
        );
        if *acknowledged {
            last = place;
        }
    }
}

/// Returns `None` if the clerk crashed.
async fn read(client: &Recorded) -> Option<String> {
    match client.attempt(Op::command(["vget", KEY])).await? {
        Outcome::Done(reply) => {
            let value = versioned(&reply).map(|found| found.value).unwrap_or_default();
            Some(String::from_utf8_lossy(&value).into_owned())
        }
        outcome => panic!("Get: {outcome:?}"),
    }
}

/// Appends unique tokens, with occasional reads, until `stop` is set.
async fn work(world: World, client: Recorded, me: usize, stop: Rc<Cell<bool>>) -> AppendLog {
    let mut sent = AppendLog::new();
    while !stop.get() {
        let token = format!("{me}.{}", sent.len());
        let append = Op::command(["append".to_owned(), KEY.to_owned(), format!("{token};")]);
        let acknowledged = match client.attempt(append).await {
            Some(Outcome::Done(Reply::Redis(Value::Integer(_)))) => true,
            None => false,
            Some(outcome) => panic!("Append: {outcome:?}"),
        };
        sent.push((token, acknowledged));
        if world.permille(300)
            && let Some(value) = read(&client).await
        {
            check_tokens(&value, me, &sent);
        }
        world.sleep_ms(world.below(20)).await;
    }
    sent
}

struct Load {
    stop: Rc<Cell<bool>>,
    clients: Vec<Client>,
    tasks: Vec<JoinHandle<AppendLog>>,
    record: Record,
}

impl Load {
    fn begin(world: &World) -> Self {
        let stop = Rc::new(Cell::new(false));
        let clients: Vec<Client> =
            (0..CLIENTS).map(|_| Client::new(world, world.shuffled())).collect();
        let record = Record::new(world);
        let task = |(me, client): (usize, &Client)| {
            let client = record.client(client.clone());
            tokio::task::spawn_local(work(world.clone(), client, me, stop.clone()))
        };
        let tasks = clients.iter().enumerate().map(task).collect();
        Load { stop, clients, tasks, record }
    }

    /// Stops the load. Checks that every server returns the correct value and that the history is
    /// linearizable.
    async fn end(self, world: &World) {
        // Every client must make progress after the last crash.
        world.sleep_ms(3000).await;
        self.stop.set(true);
        let mut sent = vec![];
        for task in self.tasks {
            let sent_by_one = timeout(Duration::from_secs(30), task).await;
            let sent_by_one = sent_by_one.expect("a client hangs, though nobody crashes any more");
            sent.push(sent_by_one.expect("a client failed"));
        }
        let mut first = None;
        for server in world.servers() {
            let client = self.record.client(Client::new(world, vec![server]));
            let value = timeout(Duration::from_secs(30), read(&client)).await;
            let value = value.expect("a server is stuck").expect("nobody crashes now");
            for (me, sent) in sent.iter().enumerate() {
                check_tokens(&value, me, sent);
                assert!(sent.iter().rev().any(|(_, acknowledged)| *acknowledged));
            }
            let first = first.get_or_insert_with(|| value.clone());
            assert_eq!(*first, value, "{server} has another value than the first server");
        }
        self.record.check();
    }
}

/// Small enough that checkpoints are made and the journal is trimmed all the time.
const LOG_BYTES_MAX: u64 = 4096;

fn options(engine: Engine) -> Options {
    Options { engine, log_bytes_max: LOG_BYTES_MAX, ..Options::servers(3) }
}

fn restarts(stats: &[Arc<Stats>]) -> u64 {
    stats.iter().map(|stats| stats.actor().restarts).sum()
}

/// Crashes actors of one role, on servers (or clients) and at moments drawn from the seed.
fn crashed(engine: Engine, role: Role) {
    for_each_seed(&format!("actors/{engine}/{role}"), 1, |seed| {
        run(seed, options(engine), async |world| {
            world.start_all(false);
            let load = Load::begin(&world);
            let of_node = matches!(role, Role::Journal | Role::Files | Role::Clerk);
            let stages: Vec<Node> = match role {
                Role::Clerk => load.clients.iter().map(|client| client.ctx().clone()).collect(),
                _ => world.servers().iter().map(|node| world.node(*node).ctx.clone()).collect(),
            };
            let name = |ctx: &Node| match of_node {
                true => Name::of_node(ctx.id(), role),
                false => Name::new(ctx.id(), GroupId(1), role),
            };
            let mailbox = |ctx: &Node| ctx.mailbox(name(ctx)).expect("it lives here");
            let before: Vec<Arc<Stats>> = stages.iter().map(mailbox).collect();
            // Start at once, so that crashes also hit the first messages.
            while restarts(&before) < crashes() {
                let ctx = &stages[world.below(stages.len() as u64) as usize];
                let modes = [CrashMode::Now, CrashMode::BeforeNext, CrashMode::AfterNext];
                ctx.crash(name(ctx), modes[world.below(3) as usize]).expect("it lives here");
                world.sleep_ms(world.below(100)).await;
                assert!(world.elapsed().as_secs() < 600, "too few of {role} crash");
            }
            let handled: Vec<u64> = before.iter().map(|stats| stats.actor().handled).collect();
            load.end(&world).await;
            for (ctx, (stats, handled)) in stages.iter().zip(before.iter().zip(handled)) {
                let same = Arc::ptr_eq(stats, &mailbox(ctx));
                assert!(same, "{} has another mailbox", stats.name());
                let now = stats.actor().handled;
                // The restarted actor handles messages sent to the original mailbox.
                assert!(now > handled, "{} handles nothing more", stats.name());
            }
        });
    });
}

fn on_both(test: impl Fn(Engine)) {
    test(Engine::Paxos);
    test(Engine::Raft);
}

/// Crashes of acceptors.
#[test]
fn store_survives_many_acceptor_crashes() {
    crashed(Engine::Paxos, Role::Acceptor);
}

/// Crashes of proposers.
#[test]
#[ignore = "long"]
fn store_survives_many_proposer_crashes() {
    crashed(Engine::Paxos, Role::Proposer);
}

/// Crashes of learners.
#[test]
#[ignore = "long"]
fn store_survives_many_learner_crashes() {
    crashed(Engine::Paxos, Role::Learner);
}

/// Crashes of Raft peers.
#[test]
fn store_survives_many_raft_peer_crashes() {
    crashed(Engine::Raft, Role::Raft);
}

/// Crashes of replicated state machines.
#[test]
#[ignore = "long"]
fn store_survives_many_rsm_crashes() {
    on_both(|engine| crashed(engine, Role::Rsm));
}

/// Crashes of key/value servers.
#[test]
#[ignore = "long"]
fn store_survives_many_kvserver_crashes() {
    on_both(|engine| crashed(engine, Role::KvServer));
}

/// Crashes of journals.
#[test]
fn store_survives_many_journal_crashes() {
    on_both(|engine| crashed(engine, Role::Journal));
}

/// Crashes of files actors.
#[test]
#[ignore = "long"]
fn store_survives_many_files_actor_crashes() {
    on_both(|engine| crashed(engine, Role::Files));
}

/// Crashes of clerks. A crashed clerk's pending operations have unknown outcomes but are never
/// applied twice.
#[test]
#[ignore = "long"]
fn store_survives_many_clerk_crashes() {
    on_both(|engine| crashed(engine, Role::Clerk));
}

/// Actors of every kind crash in the same run, so that recoveries overlap.
#[test]
#[ignore = "long"]
fn store_survives_overlapping_crashes_of_all_actor_kinds() {
    on_both(all_kinds_crash);
}

fn all_kinds_crash(engine: Engine) {
    for_each_seed(&format!("actors/{engine}/all"), sized(1, 2), |seed| {
        run(seed, options(engine), async |world| {
            world.start_all(false);
            let load = Load::begin(&world);
            for _ in 0..crashes() {
                let servers = world.servers();
                let node = servers[world.below(servers.len() as u64) as usize];
                let ctx = world.node(node).ctx.clone();
                let names: Vec<Name> = ctx.mailboxes().iter().map(|stats| stats.name()).collect();
                let name = names[world.below(names.len() as u64) as usize];
                let modes = [CrashMode::Now, CrashMode::BeforeNext, CrashMode::AfterNext];
                ctx.crash(name, modes[world.below(3) as usize]).expect("it lives here");
                world.sleep_ms(world.below(60)).await;
            }
            load.end(&world).await;
        });
    });
}

/// Kills servers at random times, sometimes all at once. Unsynced data is lost.
fn servers_killed(engine: Engine, name: &str, unreliable: bool) {
    for_each_seed(&format!("actors/{engine}/{name}"), sized(1, 2), |seed| {
        run(seed, options(engine), async |world| {
            world.start_all(false);
            if unreliable {
                world.net.set_unreliable(world.servers());
                world.net.set_duplicates(50);
            }
            let load = Load::begin(&world);
            for _ in 0..sized(12, 40) {
                world.sleep_ms(world.below(600)).await;
                let mut victims = world.shuffled();
                victims.truncate(1 + world.below(3) as usize);
                for victim in &victims {
                    world.kill(*victim);
                    world.sleep_ms(world.below(20)).await;
                }
                world.sleep_ms(world.below(300)).await;
                for victim in victims {
                    world.start(victim, false);
                    world.sleep_ms(world.below(50)).await;
                }
            }
            load.end(&world).await;
            let checkpointed = world.disk_bytes() / 3;
            assert!(checkpointed < 200_000, "{checkpointed} bytes per disk: nothing was trimmed");
        });
    });
}

/// Servers are killed and started again, on a good network.
#[test]
#[ignore = "long"]
fn store_survives_servers_killed_at_random_moments() {
    on_both(|engine| servers_killed(engine, "kill", false));
}

/// Servers are killed and restarted on a network that drops and duplicates messages.
#[test]
fn store_survives_servers_killed_on_an_unreliable_network() {
    on_both(|engine| servers_killed(engine, "kill-unreliable", true));
}
