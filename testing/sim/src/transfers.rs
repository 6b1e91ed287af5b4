//! Clients that transfer money between accounts in different groups, using every kind of
//! cross-group operation.

use std::{cell::RefCell, rc::Rc, time::Duration};

use bytes::Bytes;
use quorate_clerk::{Order, Outcome as ClerkOutcome};
use quorate_history::transfers::{Bank, Outcome, Transfer, posting};
use quorate_kvserver::{Database, Op, Reply, Value, Version, Watched};
use tokio::time::timeout;

use crate::{checkers::Violation, clients::Client, world::World};

const ACCOUNTS: u64 = 5;
/// The longest pipeline, and the first id of the transfers in pipelines.
const PIPELINE_MAX: u64 = 10;
const PIPELINED_IDS: u64 = 1 << 32;
/// A client gives up after this long.
const PATIENCE: Duration = Duration::from_secs(30);

const NAMED: &str =
    "redis.call('append', KEYS[1], ARGV[1]) return redis.call('append', KEYS[2], ARGV[2])";
const UNNAMED: &str =
    "redis.call('append', KEYS[1], ARGV[1]) return redis.call('append', ARGV[3], ARGV[2])";
const KEYLESS: &str =
    "redis.call('append', ARGV[1], ARGV[2]) return redis.call('append', ARGV[3], ARGV[4])";

fn account(number: u64) -> String {
    format!("account{}", number % ACCOUNTS)
}

fn command<const N: usize>(words: [&str; N]) -> Op {
    Op::command(words.map(str::to_owned))
}

fn atomic(ops: impl IntoIterator<Item = Op>) -> Op {
    Op::Atomic { conditions: vec![], ops: ops.into_iter().collect() }
}

/// The values of a reply to GET, MGET or a transaction. `None` if the operation had no effect.
fn values(reply: Reply) -> Option<Vec<Value>> {
    match reply {
        Reply::Redis(Value::Array(values)) => Some(values),
        Reply::Redis(Value::Error(text)) => panic!("{}", text.escape_ascii()),
        Reply::Redis(value) => Some(vec![value]),
        Reply::Each(replies) => Some(replies.into_iter().filter_map(values).flatten().collect()),
        Reply::NotStored { .. } => None,
        reply => panic!("{reply:?}"),
    }
}

fn text(value: &Value) -> Vec<u8> {
    match value {
        Value::Bulk(text) => text.to_vec(),
        Value::Null => vec![],
        value => panic!("an account holds {value:?}"),
    }
}

/// The record of all transfers in a world.
#[derive(Clone)]
pub(crate) struct Tellers {
    pub(crate) world: World,
    bank: Rc<RefCell<Bank>>,
}

impl Tellers {
    pub(crate) fn new(world: &World) -> Tellers {
        Tellers { world: world.clone(), bank: Rc::default() }
    }

    /// Executes the transfer or read with this number. Postings have at least `bytes` bytes.
    pub(crate) async fn run(&self, client: &Client, number: u64, bytes: usize) {
        let chance = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        let (first, amount, id) = (chance / 16, 1 + number as i64 % 9, 2 * number);
        let [from, to, third] = [0, 1 + chance / 256 % 3, 4].map(|by| account(first + by));
        let [debit, credit, nothing] =
            [-amount, amount, 0].map(|amount| posting(id, amount, bytes));
        let both = [command(["append", &from, &debit]), command(["append", &to, &credit])];
        let pair = [from.clone(), to.clone()];
        match chance % 16 {
            0 => {
                let op = atomic(both.into_iter().chain([command(["append", &third, &nothing])]));
                self.transfer(id, &[from, to, third], None, self.attempt(client, op)).await;
            }
            1 => {
                let op = command(["eval", NAMED, "2", &from, &to, &debit, &credit]);
                self.transfer(id, &pair, None, client.attempt(op)).await;
            }
            3 if number.is_multiple_of(2) => {
                let op = command(["eval", KEYLESS, "0", &from, &debit, &to, &credit]);
                self.transfer(id, &pair, None, self.attempt(client, op)).await;
            }
            2 | 3 => {
                let op = command(["eval", UNNAMED, "1", &from, &debit, &credit, &to]);
                self.transfer(id, &pair, None, client.attempt(op)).await;
            }
            4 => self.transfer_if_unchanged(client, id, &pair, [debit, credit]).await,
            5 => {
                let op = command(["eval", NAMED, "2", &from, &to, &debit, &credit]);
                let op = Op::Once { client_id: !id, serial: 1, op: Box::new(op) };
                self.transfer(id, &pair, None, self.twice(client, op)).await;
            }
            6 | 7 => {
                // The second write goes to another key of the same shard, so only the pipeline
                // orders the two.
                let (beside, later) = (format!("{{{from}}}beside"), posting(id + 1, 0, 0));
                let accounts = [[from.clone()], [beside.clone()]];
                let first = client.attempt(command(["append", &from, &nothing]));
                let second = client.attempt(command(["append", &beside, &later]));
                tokio::join!(
                    biased;
                    self.transfer(id, &accounts[0], None, first),
                    self.transfer(id + 1, &accounts[1], Some(id), second),
                );
            }
            8 | 9 => _ = self.read_all(client, true).await,
            10 => _ = self.read_all(client, false).await,
            11 => _ = self.read(client, &pair[..1], command(["get", &from]), false).await,
            13 => self.post_in_order(client, number, chance).await,
            12 | 14 => self.transfer_in_crowd(client, number, chance).await,
            15 if !number.is_multiple_of(3) => self.post_twice(client, number, chance).await,
            _ => self.transfer(id, &pair, None, self.attempt(client, atomic(both))).await,
        }
    }

    /// Sends an operation on a connection of its own, as a gateway does.
    async fn attempt(&self, client: &Client, op: Op) -> Option<ClerkOutcome> {
        client.attempt_on(self.now(), op).await
    }

    /// Sends some transfers and reads at once, so that they share batches.
    async fn transfer_in_crowd(&self, client: &Client, number: u64, chance: u64) {
        let transfer = async |at: u64| {
            let (id, first) = (PIPELINED_IDS + number * PIPELINE_MAX + at, chance >> (4 + 3 * at));
            let pair = [account(first), account(first + 1 + at)];
            let post = |(key, by): (&String, i64)| command(["append", key, &posting(id, by, 0)]);
            let op = atomic(pair.iter().zip([-1, 1]).map(post));
            self.transfer(id, &pair, None, self.attempt(client, op)).await;
            self.read_all(client, at.is_multiple_of(2)).await;
        };
        tokio::join!(biased; transfer(0), transfer(1), transfer(2), transfer(3));
    }

    /// Reads all accounts atomically. Returns whether that has succeeded.
    pub(crate) async fn read_all(&self, client: &Client, compares_versions: bool) -> bool {
        let all: Vec<String> = (0..ACCOUNTS).map(account).collect();
        let op = match compares_versions {
            true => Op::command(["mget".to_owned()].into_iter().chain(all.clone())),
            false => atomic(all.iter().map(|account| command(["get", account]))),
        };
        self.read(client, &all, op, true).await.is_some()
    }

    /// Reads each account by itself. Returns whether all reads have succeeded.
    pub(crate) async fn read_each(&self, client: &Client) -> bool {
        for key in (0..ACCOUNTS).map(account) {
            if self
                .read(client, std::slice::from_ref(&key), command(["get", &key]), false)
                .await
                .is_none()
            {
                return false;
            }
        }
        true
    }

    pub(crate) fn verdict(&self) -> Result<(), Violation> {
        self.bank
            .borrow()
            .check()
            .map_err(|anomaly| Violation::new("transfers-are-serializable", anomaly.to_string()))
    }

    /// Timestamps are unique, so that a response and an invocation in the same microsecond are
    /// still ordered.
    fn now(&self) -> u64 {
        self.world.trace.note(format_args!("teller"));
        self.world.trace.events()
    }

    async fn read(
        &self,
        client: &Client,
        accounts: &[String],
        op: Op,
        is_closed: bool,
    ) -> Option<Vec<Value>> {
        let invoked = self.now();
        let ClerkOutcome::Done(reply) =
            timeout(PATIENCE, self.attempt(client, op)).await.ok()??
        else {
            return None;
        };
        let values = values(reply)?;
        let texts: Vec<(String, Vec<u8>)> =
            accounts.iter().cloned().zip(values.iter().map(text)).collect();
        self.bank.borrow_mut().read((invoked, self.now()), &texts, is_closed);
        Some(values)
    }

    async fn transfer(
        &self,
        id: u64,
        accounts: &[String],
        follows: Option<u64>,
        attempt: impl Future<Output = Option<ClerkOutcome>>,
    ) {
        let transfer = self.begin(id, accounts, follows);
        self.end(id, transfer, timeout(PATIENCE, attempt).await.ok().flatten());
    }

    fn begin(&self, id: u64, accounts: &[String], follows: Option<u64>) -> Transfer {
        let transfer = Transfer {
            accounts: accounts.into(),
            invoked: self.now(),
            outcome: Outcome::Unknown,
            follows,
        };
        self.world.trace.note(format_args!("transfer {id} on {accounts:?}"));
        self.bank.borrow_mut().transfer(id, transfer.clone());
        transfer
    }

    fn end(&self, id: u64, transfer: Transfer, outcome: Option<ClerkOutcome>) {
        let outcome = match outcome {
            Some(ClerkOutcome::Done(reply)) => {
                values(reply).map_or(Outcome::Refused, |_| Outcome::Done(self.now()))
            }
            Some(ClerkOutcome::Refused(_)) => Outcome::Refused,
            _ => Outcome::Unknown,
        };
        self.world.trace.note(format_args!("transfer {id}: {outcome:?}"));
        self.bank.borrow_mut().transfer(id, Transfer { outcome, ..transfer });
    }

    /// Pipelines empty postings to accounts of any groups. Each must follow the one before it.
    async fn post_in_order(&self, client: &Client, number: u64, chance: u64) {
        let first = PIPELINED_IDS + number * PIPELINE_MAX;
        let post = |at: u64| {
            let (id, key) = (first + at, account(chance >> (3 * at)));
            let op = command(["append", &key, &posting(id, 0, 0)]);
            (op, self.begin(id, &[key], (at > 0).then(|| id - 1)))
        };
        let (ops, transfers): (Vec<Op>, Vec<Transfer>) =
            (0..2 + number % (PIPELINE_MAX - 1)).map(post).unzip();
        let outcomes =
            timeout(PATIENCE, client.pipeline_in(Order::bundled(1), ops)).await.ok().flatten();
        let mut outcomes = outcomes.into_iter().flatten();
        (first..).zip(transfers).for_each(|(id, transfer)| self.end(id, transfer, outcomes.next()));
    }

    /// Pipelines empty postings with sessions through two clerks at once. The second one may not bundle them.
    async fn post_twice(&self, client: &Client, number: u64, chance: u64) {
        let first = PIPELINED_IDS + number * PIPELINE_MAX;
        let post = |at: u64| {
            let (id, key) = (first + at, account(chance >> (3 * at)));
            let op = command(["append", &key, &posting(id, 0, 0)]).into();
            (Op::Once { client_id: !id, serial: 1, op }, self.begin(id, &[key], None))
        };
        let (ops, transfers): (Vec<Op>, Vec<Transfer>) = (0..PIPELINE_MAX).map(post).unzip();
        let other = Client::new(&self.world, self.world.servers());
        let send = async |client: &Client, stream| {
            let outcomes = timeout(PATIENCE, client.pipeline_in(stream, ops.clone())).await;
            outcomes.ok().flatten().into_iter().flatten()
        };
        let stream = if number.is_multiple_of(2) { Order::bundled(1) } else { Order::of(1) };
        let (mut own, mut others) =
            tokio::join!(biased; send(client, Order::bundled(1)), send(&other, stream));
        other.end(&self.world);
        for (id, transfer) in (first..).zip(transfers) {
            self.end(id, transfer, most_specific(own.next(), others.next()));
        }
    }

    /// Reads two accounts, and overwrites them under WATCH.
    async fn transfer_if_unchanged(
        &self,
        client: &Client,
        id: u64,
        pair: &[String; 2],
        postings: [String; 2],
    ) {
        let [from, to] = pair;
        let read =
            atomic([command(["get", from]), command(["get", to]), command(["version", from, to])]);
        let Some(found) = self.read(client, pair, read, false).await else { return };
        let (mut conditions, mut mset) = (vec![], vec![Bytes::from("mset")]);
        for (at, (account, posting)) in pair.iter().zip(postings).enumerate() {
            let Value::Integer(version) = found[2 + at] else { panic!("VERSION: {found:?}") };
            let (key, version) = (Bytes::from(account.clone()), Version(version.unsigned_abs()));
            mset.extend([key.clone(), [text(&found[at]), posting.into()].concat().into()]);
            conditions.push(Watched { database: Database::FIRST, key, version });
        }
        let op = Op::Atomic { conditions, ops: vec![Op::command(mset)] };
        self.transfer(id, pair, None, client.attempt(op)).await;
    }

    /// Sends an operation through two clerks at once.
    async fn twice(&self, client: &Client, op: Op) -> Option<ClerkOutcome> {
        let other = Client::new(&self.world, self.world.servers());
        let outcomes = tokio::join!(client.attempt(op.clone()), other.attempt(op));
        other.end(&self.world);
        most_specific(outcomes.0, outcomes.1)
    }
}

/// The outcome of an operation that two clerks have sent.
fn most_specific(one: Option<ClerkOutcome>, other: Option<ClerkOutcome>) -> Option<ClerkOutcome> {
    std::cmp::max_by_key(one, other, |outcome| match outcome {
        Some(ClerkOutcome::Done(Reply::Redis(_))) => 2,
        Some(ClerkOutcome::Done(_) | ClerkOutcome::Refused(_)) => 0,
        _ => 1,
    })
}
