//! Key expiry on both engines while leaders are killed, isolated and frozen. No key expires early,
//! reappears or lives forever.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

use bytes::Bytes;
use quorate_clerk::Outcome;
use quorate_kvserver::{KvError, Op, RedisCall, Reply, Value};
use quorate_node::config::Engine;
use quorate_protocol::{
    FeatureLevel,
    planted_bugs::{Bug, plant},
};
use quorate_sim::{Client, ENGINES, Options, World, for_each_seed, run};
use quorate_test_support::size::sized;
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

const KEY: &str = "lease";
/// The maximum expiry delay after all faults are healed.
const LATE_MAX: Duration = Duration::from_secs(20);

/// A violated expiry rule. A lease is identified by the value that it wrote.
#[derive(Debug, PartialEq)]
enum Violation {
    ExpiredEarly { lease: u64, by: Duration },
    Stale { seen: u64, held: u64 },
    Reappeared { lease: Option<u64> },
    NeverExpired,
}

/// One write of the key.
struct Lease {
    value: u64,
    sent: Instant,
    acknowledged: Option<Instant>,
    ttl: Duration,
}

/// One read of the key.
struct Observation {
    sent: Instant,
    returned: Instant,
    seen: Option<u64>,
}

#[derive(Default)]
struct LeaseHistory {
    leases: Vec<Lease>,
    observations: Vec<Observation>,
}

impl LeaseHistory {
    /// Returns the last lease acknowledged before the read began. Returns `None` if a later lease
    /// was sent before the read ended.
    fn only(&self, look: &Observation) -> Option<&Lease> {
        let is_held = |lease: &&Lease| lease.acknowledged.is_some_and(|at| at <= look.sent);
        let held = self.leases.iter().rev().find(is_held)?;
        let later = self.leases.iter().filter(|lease| lease.value > held.value);
        later.clone().all(|lease| lease.sent > look.returned).then_some(held)
    }

    fn check(&self) -> Result<(), Violation> {
        // When each lease was first observed as expired, with no write in between.
        let mut gone: BTreeMap<u64, Instant> = BTreeMap::new();
        for look in &self.observations {
            let Some(lease) = self.only(look) else { continue };
            match look.seen {
                None if look.returned < lease.sent + lease.ttl => {
                    let by = lease.sent + lease.ttl - look.returned;
                    return Err(Violation::ExpiredEarly { lease: lease.value, by });
                }
                Some(value) if value != lease.value => {
                    return Err(Violation::Stale { seen: value, held: lease.value });
                }
                _ => {}
            }
            if look.seen.is_none() {
                let at = gone.entry(lease.value).or_insert(look.returned);
                *at = look.returned.min(*at);
            }
        }
        let is_back = |look: &&Observation| {
            let gone = look.seen.and_then(|value| gone.get(&value));
            gone.is_some_and(|at| look.sent >= *at)
        };
        if let Some(back) = self.observations.iter().find(is_back) {
            return Err(Violation::Reappeared { lease: back.seen });
        }
        Ok(())
    }
}

/// Runs `SET lease value PX ttl`. Returns false if the feature level is too low.
async fn put(world: &World, client: &Client, value: u64, ttl: Duration, unix_us: u64) -> bool {
    let args = ["set", KEY, &value.to_string(), "px", &ttl.as_millis().to_string()];
    let args = args.map(|arg| Bytes::copy_from_slice(arg.as_bytes())).into();
    let call = RedisCall { args, unix_us, ..RedisCall::default() };
    match client.run(Op::Redis(call)).await {
        Outcome::Done(Reply::Redis(Value::Simple(_))) => true,
        Outcome::Done(Reply::Error(KvError::FeatureLevel { .. })) => false,
        outcome => panic!("{outcome:?}\n{}", world.trace.tail(100)),
    }
}

async fn look(client: &Client) -> Observation {
    let sent = Instant::now();
    let found = client.get_versioned(KEY).await;
    let number = |value: &Bytes| std::str::from_utf8(value).ok()?.parse().ok();
    Observation {
        sent,
        returned: Instant::now(),
        seen: found.and_then(|found| number(&found.value)),
    }
}

/// Runs one simulation with all kinds of faults and checks the observations.
async fn leases(world: &World, steps: u64) -> Result<(), Violation> {
    for node in world.servers() {
        world.install(node, FeatureLevel::NEWEST);
    }
    world.start_all(false);
    let seen: Rc<RefCell<LeaseHistory>> = Rc::default();
    let (writer, expired) = (Client::new(world, world.shuffled()), Rc::new(Notify::new()));
    while !put(world, &writer, 0, Duration::from_millis(1), 1).await {
        world.sleep_ms(50).await;
    }
    for server in world.servers() {
        // Each reader uses one server, and so observes that server's clock.
        let (reader, seen, world) = (Client::new(world, vec![server]), seen.clone(), world.clone());
        let expired = expired.clone();
        world.clone().spawn(async move {
            loop {
                let found = look(&reader).await;
                let was_there =
                    seen.borrow().observations.last().is_some_and(|it| it.seen.is_some());
                if was_there && found.seen.is_none() && world.permille(300) {
                    expired.notify_waiters();
                }
                seen.borrow_mut().observations.push(found);
                // The servers can disagree only around a deadline.
                let left = seen.borrow().leases.last().map(|it| it.ttl.abs_diff(it.sent.elapsed()));
                let away_ms = left.map_or(u64::MAX, |left| left.as_millis() as u64);
                world.sleep_ms(1 + world.below(away_ms.clamp(1, 200))).await;
            }
        });
    }
    let (holds, troubled) = (seen.clone(), world.clone());
    let work = world.spawn(async move {
        for value in 1..=steps {
            let ttl = Duration::from_millis([40, 300, 2_000, 9_000][troubled.below(4) as usize]);
            let sent = Instant::now();
            holds.borrow_mut().leases.push(Lease { value, sent, acknowledged: None, ttl });
            // Each request carries an arbitrary client time.
            let unix_us = troubled.below(1 << 50);
            assert!(put(&troubled, &writer, value, ttl, unix_us).await);
            if let Some(lease) = holds.borrow_mut().leases.last_mut() {
                lease.acknowledged = Some(Instant::now());
            }
            // Sometimes pause long enough for the leader to change without a write.
            let pause = if troubled.permille(200) { 30_000 } else { ttl.as_millis() as u64 * 2 };
            troubled.sleep_ms(troubled.below(pause)).await;
        }
    });
    while !work.is_finished() {
        // An expiry that a reader has seen must survive a crash at that moment.
        if timeout(Duration::from_millis(world.below(4_000)), expired.notified()).await.is_ok() {
            world.restart_all().await;
        }
        let node = world.servers()[world.below(world.servers().len() as u64) as usize];
        match world.below(4) {
            0 => {
                world.kill(node);
                world.sleep_ms(world.below(3_000)).await;
                world.start(node, false);
            }
            1 => {
                world.net.partition(world.random_halves());
                world.sleep_ms(world.below(3_000)).await;
                world.net.heal();
            }
            2 => world.restart_all().await,
            _ => {}
        }
    }
    work.await.expect("the writer ends well");
    let healed = Instant::now();
    while seen.borrow().observations.last().is_some_and(|look| look.seen.is_some()) {
        if healed.elapsed() > LATE_MAX {
            return Err(Violation::NeverExpired);
        }
        world.sleep_ms(50).await;
    }
    let seen = seen.borrow();
    assert!(
        seen.observations.len() > 100 && seen.observations.iter().any(|look| look.seen.is_some())
    );
    seen.check()
}

fn run_leases(seed: u64, engine: Engine) -> Result<(), Violation> {
    let options = Options { engine, keep_trace: true, ..Options::servers(3) };
    run(seed, options, async |world| leases(&world, 25).await)
}

#[test]
#[ignore = "long"]
fn lease_never_expires_early_or_reappears() {
    for_each_seed("leases", sized(2, 8), |seed| {
        for engine in ENGINES {
            assert_eq!(run_leases(seed, engine), Ok(()), "{engine}");
        }
    });
}

/// No kind of partition noticeably extends a time to live, whether or not writes are waiting.
#[test]
fn ttl_keeps_running_through_partitions() {
    const TTL: Duration = Duration::from_secs(600);
    for_each_seed("partitions", sized(1, 4), |seed| {
        for (engine, writes) in
            ENGINES.into_iter().flat_map(|engine| [(engine, false), (engine, true)])
        {
            run(seed, Options { engine, ..Options::servers(3) }, async |world| {
                world
                    .servers()
                    .into_iter()
                    .for_each(|node| world.install(node, FeatureLevel::NEWEST));
                if writes {
                    // A constant delay keeps messages in order, as TCP does. So an acceptor's count
                    // arrives before its promise.
                    world.net.set_delay(Duration::from_millis(1), Duration::from_millis(1));
                }
                world.start_all(false);
                let client = Client::new(&world, world.shuffled());
                while !put(&world, &client, 0, TTL, 1).await {
                    world.sleep_ms(50).await;
                }
                let sent = Instant::now();
                assert!(put(&world, &client, 1, TTL, 1).await);
                for alone in [1, 3, 2, 3] {
                    world.sleep_ms(19_000).await;
                    world.shuffled()[..alone].iter().for_each(|node| world.net.disconnect(*node));
                    for server in world.servers().into_iter().filter(|_| writes) {
                        let waiting = Client::new(&world, vec![server]);
                        world.spawn(async move { waiting.put("waiting", "v").await });
                    }
                    world.sleep_ms(19_000).await;
                    world.net.heal();
                    world.servers().into_iter().for_each(|node| world.net.connect(node));
                    world.sleep_ms(10_000).await;
                    client.put("other", "v").await;
                }
                let left = client.run(Op::command(["pttl", KEY])).await;
                let Outcome::Done(Reply::Redis(Value::Integer(left))) = left else {
                    panic!("{left:?}")
                };
                let late = left - (TTL - sent.elapsed()).as_millis() as i64;
                assert!(
                    (0..1000).contains(&late),
                    "seed {seed}, {engine}, writes {writes}: {late} ms late"
                );
            });
        }
    });
}

/// The checks detect bugs planted in the expiry rules.
#[test]
#[ignore = "long"]
fn planted_expiry_bugs_are_detected() {
    for bug in [Bug::LeaderCountsBeforeItsTime, Bug::ReplicaDecidesWhatIsDue] {
        let finds = |seed: u64| {
            ENGINES.into_iter().any(|engine| {
                plant(Some(bug));
                let found = run_leases(seed, engine).is_err();
                plant(None);
                found
            })
        };
        assert!((1..=30).any(finds), "{bug} was not found");
    }
}
