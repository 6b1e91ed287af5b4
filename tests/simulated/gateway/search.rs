//! Searches are linearizable reads, through kills, partitions and moves.
//!
//! Transfers append to JSON accounts, and a search of all accounts is judged like any read of them. Tokens are renamed from key
//! to key, so that the index alone says where they are.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

use bytes::Bytes;
use quorate_history::transfers::{Bank, Outcome, Transfer, posting};
use quorate_kvserver::Value;
use quorate_protocol::NodeId;
use quorate_shardmaster::ShardId;
use quorate_sim::{Connection, ENGINES, Options, Sharding, World, run};

use super::{Redis, Task, all, form, text, waiters::move_shard};

const ACCOUNTS: u64 = 6;
const TOKENS: usize = 3;
const SHARDS: u16 = 4;

#[derive(Clone)]
struct Scene(Rc<Shared>);

struct Shared {
    world: World,
    is_over: Cell<bool>,
    /// It orders all invocations and responses.
    clock: Cell<u64>,
    bank: RefCell<Bank>,
    /// For each token: the latest place that a client has known it to have, and the latest that it was sent to.
    places: RefCell<[(u64, u64); TOKENS]>,
    searches: Cell<u64>,
    faults: RefCell<Vec<String>>,
}

impl Scene {
    fn now(&self) -> u64 {
        self.0.clock.replace(self.0.clock.get() + 1)
    }

    /// Sends a pipeline to any node, after a pause. Returns the last reply, unless the node dies.
    async fn ask(&self, commands: &str) -> Option<Value> {
        let world = &self.0.world;
        world.sleep_ms(1 + world.below(150)).await;
        let mut connection = Connection::open(world, NodeId(1 + world.below(3) as u32))?;
        let commands = Vec::from_iter(
            commands
                .split("; ")
                .map(|line| line.split(' ').map(|it| Bytes::from(it.to_owned())).collect()),
        );
        connection.send(&commands).await?;
        let mut last = None;
        for _ in &commands {
            last = Some(connection.receive().await?);
        }
        last
    }

    async fn transfer(self, teller: u64) {
        for id in (teller..).step_by(TOKENS).take_while(|_| !self.0.is_over.get()) {
            let first = self.0.world.below(ACCOUNTS);
            let accounts = [first, first + 1 + self.0.world.below(ACCOUNTS - 1)]
                .map(|it| format!("a{}", it % ACCOUNTS));
            let [debit, credit] = [(&accounts[0], -1), (&accounts[1], 1)]
                .map(|(key, by)| format!("JSON.STRAPPEND {key} $.log \"{}\"", posting(id, by, 0)));
            let mut transfer = Transfer {
                accounts: accounts.to_vec(),
                invoked: self.now(),
                outcome: Outcome::Unknown,
                follows: None,
            };
            self.0.bank.borrow_mut().transfer(id, transfer.clone());
            // A search within a transaction sees that transaction's writes.
            let search = if id % 5 == 0 { "FT.SEARCH accounts * RETURN 1 log; " } else { "" };
            if let Some(reply @ Value::Array(_)) =
                self.ask(&format!("MULTI; {debit}; {credit}; {search}EXEC")).await
            {
                let seen = text(&reply)
                    .split([' ', ';'])
                    .filter(|it| it.starts_with(&format!("{id}:")))
                    .count();
                self.0.faults.borrow_mut().extend(
                    (!search.is_empty() && seen != 2)
                        .then(|| format!("transfer {id} has seen {}", text(&reply))),
                );
                transfer.outcome = Outcome::Done(self.now());
                self.0.bank.borrow_mut().transfer(id, transfer);
            }
            self.0.world.sleep_ms(self.0.world.below(400)).await;
        }
    }

    async fn read_accounts(self) {
        while !self.0.is_over.get() {
            let invoked = self.now();
            let Some(Value::Array(reply)) =
                self.ask("FT.SEARCH accounts @kind:{account} RETURN 1 log").await
            else {
                continue;
            };
            let account = |[key, fields]: &[Value; 2]| {
                (text(key), text(fields).trim_start_matches("log").trim().into())
            };
            let accounts = Vec::from_iter(reply[1..].as_chunks().0.iter().map(account));
            self.0.faults.borrow_mut().extend(
                (accounts.len() as u64 != ACCOUNTS)
                    .then(|| format!("the accounts are {accounts:?}")),
            );
            self.0.bank.borrow_mut().read((invoked, self.now()), &accounts, true);
            self.0.searches.update(|it| it + 1);
        }
    }

    /// A sequencer runs these transactions, which locks their keys in another way.
    async fn shift_balances(self) {
        while !self.0.is_over.get() {
            let [from, to] = [0; 2].map(|_| self.0.world.below(ACCOUNTS));
            self.ask(&format!("MULTI; HINCRBY b{from} n -1; HINCRBY b{to} n 1; EXEC")).await;
            self.0.world.sleep_ms(self.0.world.below(300)).await;
        }
    }

    async fn sum_balances(self) {
        while !self.0.is_over.get() {
            if let Some(sum @ Value::Array(_)) =
                self.ask("FT.AGGREGATE balances * GROUPBY 0 REDUCE SUM 1 @n AS sum").await
            {
                let sum = Some(text(&sum)).filter(|it| !["0", "1 sum 0"].contains(&it.as_str()));
                self.0.faults.borrow_mut().extend(sum);
                self.0.searches.update(|it| it + 1);
            }
        }
    }

    async fn move_token(self, token: usize) {
        while !self.0.is_over.get() {
            let from = self.0.places.borrow()[token].1;
            self.0.places.borrow_mut()[token].1 = from + 1;
            let is_done =
                |reply: &Value| ["OK", "(error) ERR no such key"].contains(&&*text(reply));
            while !self
                .ask(&format!("RENAME t{token}:{from} t{token}:{}", from + 1))
                .await
                .as_ref()
                .is_some_and(is_done)
            {}
            self.0.places.borrow_mut()[token].0 = from + 1;
            self.0.world.sleep_ms(self.0.world.below(600)).await;
        }
    }

    async fn find_tokens(self) {
        while !self.0.is_over.get() {
            let before = *self.0.places.borrow();
            let Some(reply @ Value::Array(_)) =
                self.ask("FT.SEARCH tokens @kind:{token} NOCONTENT").await
            else {
                continue;
            };
            let (reply, mut places) = (text(&reply), self.0.places.borrow_mut());
            let found =
                Vec::from_iter(reply.split(' ').skip(1).filter_map(|key| key[1..].split_once(':')));
            let mut is_right = found.len() == TOKENS;
            for (token, (name, place)) in found.into_iter().enumerate().take(TOKENS) {
                let place: u64 = place.parse().unwrap();
                is_right &= name == token.to_string()
                    && (before[token].0..=places[token].1).contains(&place);
                places[token].0 = places[token].0.max(place);
            }
            self.0
                .faults
                .borrow_mut()
                .extend((!is_right).then(|| format!("the tokens are {reply}, after {before:?}")));
            self.0.searches.update(|it| it + 1);
        }
    }

    async fn disturb(self) {
        let world = &self.0.world;
        for _ in 0..6 {
            world.sleep_ms(1000 + world.below(3000)).await;
            let victim = NodeId(1 + world.below(3) as u32);
            match world.below(4) {
                0 => world.kill(victim),
                1 => world.net.disconnect(victim),
                _ if world.options.sharding.is_some() => {
                    move_shard(world, ShardId(world.below(SHARDS.into()) as u16)).await
                }
                _ => {}
            }
            world.sleep_ms(world.below(3000)).await;
            world.net.connect(victim);
            if !world.runs(victim) {
                world.start(victim, false);
            }
        }
        self.0.is_over.set(true);
    }
}

/// Returns what is wrong with the searches of one run.
fn play(seed: u64) -> Vec<String> {
    let sharding = Sharding { shards: SHARDS, groups: 2, first: 1, replicas: 3, apart: false };
    let options = if seed % 8 < 2 { Options::servers(3) } else { Options::sharded(sharding) };
    run(
        seed,
        Options { engine: ENGINES[seed as usize % 2], expects_loss: false, ..options },
        async |world| {
            form(&world).await;
            let mut redis = Redis::at(&world, 1);
            redis.run("FT.CREATE accounts ON JSON PREFIX 1 a SCHEMA $.kind AS kind TAG $.log AS log TAG NOINDEX").await;
            for account in 0..ACCOUNTS {
                // Some accounts are trees, and some become trees as their logs grow.
                let notes = "0,".repeat(400 * account as usize);
                redis
                    .run(&format!(
                        r#"JSON.SET a{account} $ {{"kind":"account","log":"","notes":[{notes}0]}}"#
                    ))
                    .await;
            }
            for token in 0..TOKENS {
                redis.run(&format!("HSET t{token}:0 kind token")).await;
            }
            redis.run("FT.CREATE balances PREFIX 1 b SCHEMA n NUMERIC").await;
            redis.run("FT.CREATE tokens PREFIX 1 t SCHEMA kind TAG").await;
            // The groups then answer one search at quite different times.
            world.net.set_delay(Duration::from_millis(1), Duration::from_millis(25));
            let (is_over, clock, bank, places, searches, faults) = Default::default();
            let scene = Scene(Rc::new(Shared {
                world: world.clone(),
                is_over,
                clock,
                bank,
                places,
                searches,
                faults,
            }));
            let mut tasks: Vec<Task> = vec![Box::pin(scene.clone().disturb())];
            // With all kinds of clients at once, nearly every search would meet a lock.
            for number in 0..TOKENS {
                let [writer, reader] = [scene.clone(), scene.clone()];
                tasks.extend::<[Task; 2]>(match seed % 3 {
                    0 => {
                        [Box::pin(writer.transfer(number as u64)), Box::pin(reader.read_accounts())]
                    }
                    1 => [Box::pin(writer.move_token(number)), Box::pin(reader.find_tokens())],
                    _ => [Box::pin(writer.shift_balances()), Box::pin(reader.sum_balances())],
                });
            }
            all(&world, tasks).await;
            assert!(
                scene.0.searches.get() > 20,
                "only {} searches were answered",
                scene.0.searches.get()
            );
            let anomaly = scene.0.bank.borrow().check().err().map(|it| it.to_string());
            scene.0.faults.take().into_iter().chain(anomaly).take(3).collect()
        },
    )
}

#[test]
fn searches_are_linearizable_through_kills_partitions_and_moves() {
    quorate_sim::for_each_seed("search", 12, |seed| assert_eq!(play(seed), [""; 0]));
}

#[cfg(debug_assertions)]
#[test]
#[ignore = "long"]
fn simulator_finds_the_errors_that_are_planted_in_searches() {
    use quorate_protocol::planted_bugs::{Bug, plant};

    for bug in [Bug::IndexStale, Bug::SearchReadOnce] {
        plant(Some(bug));
        let found = (0..300).find_map(|seed| Some((play(seed).pop()?, seed)));
        plant(None);
        println!("{bug:?}: {:?}", found.unwrap_or_else(|| panic!("{bug:?} was not found")));
    }
}
