//! Redis clients that move money between accounts in any groups, and record what they see.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    thread::{self, JoinHandle},
    time::Instant,
};

use quorate_history::transfers::{Bank, Outcome, Transfer, posting};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use redis::{Connection, RedisResult};

use super::{Cluster, ask, connect, http_get, load::certainly_not, now, pause, wait_until};

const ACCOUNTS: u64 = 6;
/// The clients switch to new accounts after this many operations, because each posting makes an
/// account larger.
const OPERATIONS_PER_BRANCH: u64 = 400;
/// The script does not name the second account as a key.
const SCRIPT: &str =
    "redis.call('append', KEYS[1], ARGV[1]) return redis.call('append', ARGV[3], ARGV[2])";

/// The shared record of the clients.
pub struct Tellers {
    begin: Instant,
    bank: Mutex<Bank>,
    last_id: AtomicU64,
    postings: AtomicU64,
    is_stopped: AtomicBool,
    /// The time of the last acknowledged transfer, and the longest time without one.
    progress: Mutex<(u64, u64)>,
    /// Counts of errors, by code.
    errors: Mutex<BTreeMap<String, u64>>,
}

/// The accounts of one branch. No transfer leaves its branch.
fn accounts(branch: u64) -> Vec<String> {
    (0..ACCOUNTS).map(|number| format!("account:{branch}:{number}")).collect()
}

/// Sends a pipeline, and returns its replies, also those that are errors.
fn replies(connection: &mut Connection, all: &redis::Pipeline) -> RedisResult<Vec<redis::Value>> {
    connection.send_packed_command(&all.get_packed_pipeline())?;
    (0..all.len()).map(|_| connection.recv_response()).collect()
}

impl Tellers {
    /// Starts clients that use any node that answers.
    pub fn start(
        clients: u64,
        cluster: &Cluster,
        seed: u64,
    ) -> (Arc<Tellers>, Vec<JoinHandle<()>>) {
        wait_until("the groups lend keys", || is_at_rest(cluster).then_some(()));
        let (bank, last_id, postings, is_stopped, progress, errors) = Default::default();
        let tellers = Arc::new(Tellers {
            begin: now(),
            bank,
            last_id,
            postings,
            is_stopped,
            progress,
            errors,
        });
        let nodes: Vec<SocketAddr> = (0..cluster.configs.len()).map(|i| cluster.resp(i)).collect();
        let client = |number| {
            let (tellers, nodes) = (tellers.clone(), nodes.clone());
            thread::spawn(move || tellers.work(&nodes, StdRng::seed_from_u64(seed ^ number)))
        };
        let threads = (0..clients).map(client).collect();
        (tellers, threads)
    }

    /// The number of acknowledged transfers.
    pub fn done(&self) -> usize {
        self.bank.lock().unwrap().counts().0
    }

    /// The number of acknowledged postings. A transfer has two, and a command of a pipeline one.
    pub fn postings(&self) -> usize {
        self.postings.load(SeqCst) as usize
    }

    /// Stops the clients, waits until no key is lent, reads all accounts, and checks the history.
    pub fn judge(&self, threads: Vec<JoinHandle<()>>, cluster: &Cluster) {
        self.is_stopped.store(true, SeqCst);
        threads.into_iter().for_each(|thread| thread.join().expect("a client ends"));
        wait_until("no key is lent", || is_at_rest(cluster).then_some(()));
        for accounts in (0..=self.last_id.load(SeqCst) / OPERATIONS_PER_BRANCH).map(accounts) {
            let words: Vec<&str> =
                ["MGET"].into_iter().chain(accounts.iter().map(String::as_str)).collect();
            let invoked = self.micros();
            self.record_read(invoked, &accounts, ask(cluster, 0, &words));
        }
        let (bank, errors) = (self.bank.lock().unwrap(), self.errors.lock().unwrap());
        println!("transfers and reads: {:?}; errors: {errors:?}", bank.counts());
        println!("longest time without a transfer: {} ms", self.progress.lock().unwrap().1 / 1000);
        assert!(!errors.contains_key("ERR") && !errors.contains_key("CROSSSLOT"), "{errors:?}");
        bank.check().unwrap_or_else(|violation| panic!("{violation}"));
    }

    fn micros(&self) -> u64 {
        self.begin.elapsed().as_micros() as u64
    }

    /// Returns the time of a transfer that was just acknowledged.
    fn record_progress(&self) -> u64 {
        let (last, longest) = &mut *self.progress.lock().unwrap();
        let now = self.micros();
        (*last, *longest) = (now, (now - *last).max(*longest));
        now
    }

    fn work(&self, nodes: &[SocketAddr], mut rng: StdRng) {
        while !self.is_stopped.load(SeqCst) {
            let Ok(mut connection) = connect(nodes[rng.random_range(0..nodes.len())]) else {
                pause(10);
                continue;
            };
            while !self.is_stopped.load(SeqCst) {
                if let Err(error) = self.operate(&mut connection, &mut rng) {
                    let code = error.code().unwrap_or("connection lost");
                    *self.errors.lock().unwrap().entry(code.into()).or_default() += 1;
                    pause(10);
                    break;
                }
            }
        }
    }

    fn operate(&self, connection: &mut Connection, rng: &mut StdRng) -> RedisResult<()> {
        let id = self.last_id.fetch_add(1, SeqCst) + 1;
        let branch = id / OPERATIONS_PER_BRANCH;
        let (all, first) = (accounts(branch), rng.random_range(0..ACCOUNTS));
        let pair = [first, first + rng.random_range(1..ACCOUNTS)]
            .map(|at| all[(at % ACCOUNTS) as usize].clone());
        // The accounts of every third branch grow large, so lenders execute their transfers.
        let (amount, bytes) = (rng.random_range(1..100), if branch % 3 == 2 { 500 } else { 0 });
        let ([from, to], [debit, credit]) =
            (&pair, [-amount, amount].map(|amount| posting(id, amount, bytes)));
        let mut transaction = redis::pipe();
        match rng.random_range(0..12) {
            0..3 => self.read(connection, &all).map(drop),
            3..5 => self.transfer(id, &pair, || {
                transaction.atomic().append(from, debit).append(to, credit).query(connection)
            }),
            5 => self.transfer(id, &pair, || {
                transaction.exists(&all).exists(from).exists(to);
                transaction.cmd("MULTI").append(from, debit).append(to, credit).cmd("EXEC");
                replies(connection, &transaction)?.pop().expect("EXEC").extract_error()
            }),
            6..9 => self.transfer(id, &pair, || {
                redis::cmd("EVAL")
                    .arg(SCRIPT)
                    .arg(1)
                    .arg(from)
                    .arg(debit)
                    .arg(credit)
                    .arg(to)
                    .query(connection)
            }),
            kind @ 9..11 => self.post_in_order(connection, &all, kind == 9, rng),
            _ => {
                redis::cmd("WATCH").arg(&pair).exec(connection)?;
                let found = self.read(connection, &pair)?;
                let values = [
                    [&found[0], debit.as_bytes()].concat(),
                    [&found[1], credit.as_bytes()].concat(),
                ];
                transaction.atomic().mset(&[(from, &values[0]), (to, &values[1])]);
                self.transfer(id, &pair, || transaction.query(connection))
            }
        }
    }

    /// Pipelines empty postings to accounts of any groups. Each must follow the one before it, and one with a session is retried.
    fn post_in_order(
        &self,
        connection: &mut Connection,
        accounts: &[String],
        has_sessions: bool,
        rng: &mut StdRng,
    ) -> RedisResult<()> {
        let (count, mut all) = (rng.random_range(2..10), redis::pipe());
        let first = self.last_id.fetch_add(count, SeqCst) + 1;
        let keys = Vec::from_iter((0..count).filter_map(|_| accounts.choose(rng)));
        for (id, key) in (first..).zip(&keys) {
            match has_sessions {
                true => all.cmd("QUORATE.ONCE").arg(id).arg(1).arg("APPEND"),
                false => all.cmd("APPEND"),
            };
            all.arg(key).arg(posting(id, 0, 0));
        }
        let invoked = self.micros();
        let replies = replies(connection, &all);
        for (at, (id, key)) in (first..).zip(keys).enumerate() {
            let outcome = match &replies {
                Ok(replies) => self.outcome(&replies[at].clone().extract_error(), 1),
                Err(_) => Outcome::Unknown,
            };
            let (accounts, follows) = (vec![key.clone()], (at > 0).then(|| id - 1));
            self.bank
                .lock()
                .unwrap()
                .transfer(id, Transfer { accounts, invoked, outcome, follows });
        }
        let done = redis::Value::Array(replies?).extract_error()?;
        if has_sessions {
            let again = redis::Value::Array(self::replies(connection, &all)?).extract_error()?;
            assert_eq!(again, done, "a retry gets the first replies");
        }
        Ok(())
    }

    fn read(&self, connection: &mut Connection, accounts: &[String]) -> RedisResult<Vec<Vec<u8>>> {
        let invoked = self.micros();
        let found = redis::cmd("MGET").arg(accounts).query(connection)?;
        Ok(self.record_read(invoked, accounts, found))
    }

    fn record_read(
        &self,
        invoked: u64,
        accounts: &[String],
        found: Vec<Option<Vec<u8>>>,
    ) -> Vec<Vec<u8>> {
        let (times, is_closed) = ((invoked, self.micros()), accounts.len() as u64 == ACCOUNTS);
        let texts: Vec<Vec<u8>> = found.into_iter().map(Option::unwrap_or_default).collect();
        let named: Vec<(String, Vec<u8>)> = accounts.iter().cloned().zip(texts.clone()).collect();
        self.bank.lock().unwrap().read(times, &named, is_closed);
        texts
    }

    fn transfer(
        &self,
        id: u64,
        pair: &[String],
        send: impl FnOnce() -> RedisResult<redis::Value>,
    ) -> RedisResult<()> {
        let invoked = self.micros();
        let answer = send();
        let outcome = self.outcome(&answer, 2);
        self.bank
            .lock()
            .unwrap()
            .transfer(id, Transfer { accounts: pair.into(), invoked, outcome, follows: None });
        answer.map(drop)
    }

    fn outcome(&self, answer: &RedisResult<redis::Value>, postings: u64) -> Outcome {
        match answer {
            // A watched key has changed.
            Ok(redis::Value::Nil) => Outcome::Refused,
            Ok(_) => {
                self.postings.fetch_add(postings, SeqCst);
                Outcome::Done(self.record_progress())
            }
            Err(error) if certainly_not(error) => Outcome::Refused,
            Err(_) => Outcome::Unknown,
        }
    }
}

/// Whether every replica can lend keys, and has no loan and no deferred operation.
pub fn is_at_rest(cluster: &Cluster) -> bool {
    (0..cluster.configs.len()).all(|i| {
        let status = http_get(cluster.debug(i), "/debug/status").unwrap_or_default();
        let status: serde_json::Value = serde_json::from_str(&status).unwrap_or_default();
        let is_idle = |group: &serde_json::Value| {
            let names = ["loans", "borrowed", "deferred_operations"];
            group["group"] == 0 || names.iter().all(|name| group["figures"][name] == 0)
        };
        status["groups"].as_array().is_some_and(|groups| groups.iter().all(is_idle))
    })
}
