//! Clients of the store, as the labs' tests see them (2015 Lab 3B).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_clerk::{
    CallOutcomes, Clerk, Config, Layout, Message as ToClerk, Order, Outcome, Refusal, Servers,
    Stream,
};
use quorate_kvserver::{
    KvError, Op, RedisCall, Reply, Value, Version, Versioned,
    commands::errors::{NO_KEY, OTHER_VERSION},
};
use quorate_protocol::{Name, NodeId, Role, families::Families};
use quorate_runtime::{Directory, Mailbox, Node, PendingActor, Sender, Transport};
use quorate_shardmaster::{Command, Reply as Answer};
use tokio::{
    sync::{mpsc::unbounded_channel, oneshot},
    task::AbortHandle,
};

use crate::{
    connection::{Calls, Retrier},
    gateways::Entrance,
    layout::{GROUP, MASTERS},
    world::{World, ask},
};

/// How long a clerk with a session waits before it asks the next server.
const RETRY: Duration = Duration::from_millis(150);
/// The retry timeout over TCP, which loses only whole connections.
const RETRY_TCP: Duration = Duration::from_millis(500);
/// The retry timeout without a session. It must outlast an election, since a retry may end in
/// ErrMaybe.
const RETRY_SESSIONLESS: Duration = Duration::from_millis(800);
/// The retry timeout without a session on a lossy network, where the labs' clerks learn of a loss
/// immediately.
const RETRY_LOSSY: Duration = Duration::from_millis(100);
/// How long a client waits after a disk-full error.
const FULL_PAUSE: Duration = Duration::from_millis(50);

/// The error of a versioned Put (6.5840 2026, Lab 2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PutError {
    /// ErrVersion: another version is stored.
    Version,
    /// ErrNoKey: the key is absent, and the version was not 0.
    NoKey,
    /// ErrMaybe: either the Put was executed, or another version was stored.
    Maybe,
}

/// A clerk on its own node, so that all its messages cross the network.
#[derive(Clone)]
pub struct Client {
    ctx: Node,
    clerk: Mailbox<ToClerk>,
    abort: AbortHandle,
    /// If the servers have gateways, single operations go through them instead.
    retrier: Option<Calls>,
}

impl Client {
    /// Creates a clerk that tries these servers in turn, forever.
    pub fn new(world: &World, servers: Vec<NodeId>) -> Self {
        Client::of_kind(world, servers, true)
    }

    /// Creates a clerk without a session, like that of 6.5840 2026, whose Puts are versioned.
    pub fn sessionless(world: &World, servers: Vec<NodeId>) -> Self {
        Client::of_kind(world, servers, false)
    }

    fn of_kind(world: &World, servers: Vec<NodeId>, sessions: bool) -> Self {
        let ctx = world.client_context();
        let name = Name::of_node(ctx.id(), Role::Clerk);
        let pending = PendingActor::<Clerk>::new(&ctx, name);
        let clerk = pending.mailbox();
        let transport: Arc<dyn Transport> = Arc::new(world.net.clone());
        world.net.plug_in(None, [(name, clerk.inbox())].into());
        let retry = match sessions {
            true if world.options.expects_loss => RETRY,
            true => RETRY_TCP,
            false if world.net.is_lossy() => RETRY_LOSSY,
            false => RETRY_SESSIONLESS,
        };
        let config = Config { retry, deadline: None, under_way_max: 4096, sessions };
        let (me, masters) = (name.node, world.members(MASTERS));
        let grows = world.options.growth.is_some();
        if grows {
            clerk.send(name, ToClerk::Nodes(MASTERS, world.shuffled()));
        }
        let retrier = (world.entrance.get() == Entrance::Gateway)
            .then(|| Retrier::spawn(world, me, &servers, sessions));
        let abort = pending.spawn(move |ctx| {
            let layout = match masters.is_empty() {
                true if grows => Layout::Divisible {
                    group: GROUP,
                    nodes: servers.clone(),
                    masters: Directory::new(me, Role::ShardMaster, transport.clone()),
                },
                true => Layout::Whole { group: GROUP, nodes: servers.clone() },
                false => Layout::Sharded {
                    nodes: masters.clone(),
                    masters: Directory::new(me, Role::ShardMaster, transport.clone()),
                },
            };
            let servers = Servers {
                layout,
                servers: Directory::new(me, Role::KvServer, transport.clone()),
                started: None,
                configured: None,
            };
            Clerk::new(config, servers, ctx)
        });
        Client { ctx, clerk, abort, retrier }
    }

    /// Tells the clerk the families, as a node's placement actor does.
    pub(crate) fn learn(&self, families: Arc<Families>) {
        self.clerk.send(self.clerk.name(), ToClerk::Families(families));
    }

    /// Stops the clerk. No caller may still be waiting for it.
    pub fn end(self, world: &World) {
        world.net.unplug(self.ctx.id());
        self.abort.abort();
    }

    /// The clerk's runtime, for crashing it or inspecting its mailbox.
    pub fn ctx(&self) -> &Node {
        &self.ctx
    }

    /// Its clerk's mailbox.
    pub fn clerk(&self) -> &Mailbox<ToClerk> {
        &self.clerk
    }

    /// Executes an operation and waits for its outcome. Retries after a full disk, a full store or
    /// keys that were not lent in time, since those refusals have no effect.
    ///
    /// # Panics
    /// If the clerk crashes meanwhile.
    pub async fn run(&self, op: Op) -> Outcome {
        loop {
            let outcome = self.attempt(op.clone()).await;
            match outcome.expect("a clerk answers every operation, once") {
                Outcome::Refused(Refusal::DiskFull | Refusal::KeysUnavailable)
                | Outcome::Done(Reply::Error(KvError::OutOfMemory)) => {
                    tokio::time::sleep(FULL_PAUSE).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Executes an operation. Returns `None` if the clerk crashed, in which case the outcome is
    /// unknown.
    pub async fn attempt(&self, op: Op) -> Option<Outcome> {
        if let Some(retrier) = &self.retrier {
            let (done, outcome) = oneshot::channel();
            retrier.send((op, done)).ok()?;
            return outcome.await.ok();
        }
        let submit = |reply| ToClerk::Submit { ops: vec![(0, Order::NONE, op)], reply };
        let outcomes: quorate_clerk::Outcomes =
            ask(|reply| self.clerk.send(self.clerk.name(), submit(reply))).await?;
        outcomes.into_iter().next().map(|(_, outcome)| outcome)
    }

    /// Like [`Self::attempt`], as the only operation of a connection. So it may go to a sequencer.
    pub(crate) async fn attempt_on(&self, connection: Stream, op: Op) -> Option<Outcome> {
        self.pipeline_in(Order::bundled(connection), vec![op]).await?.pop()
    }

    /// Sends operations together and returns their outcomes in order, or `None` if the clerk
    /// crashed.
    pub async fn pipeline(&self, ops: Vec<Op>) -> Option<Vec<Outcome>> {
        self.pipeline_in(Order::of(0), ops).await
    }

    /// Like [`Self::pipeline`], as one of several connections that share this clerk.
    pub async fn pipeline_in(&self, stream: Order, ops: Vec<Op>) -> Option<Vec<Outcome>> {
        let (sender, mut receiver) = unbounded_channel();
        let reply = Sender::from_fn(move |_, outcomes: quorate_clerk::Outcomes| {
            // The receiver may be gone.
            outcomes.into_iter().for_each(|outcome| _ = sender.send(outcome));
        });
        let count = ops.len();
        let ops = (0..).zip(ops).map(|(token, op)| (token, stream, op)).collect();
        self.clerk.send(self.clerk.name(), ToClerk::Submit { ops, reply });
        let mut done = BTreeMap::new();
        while done.len() < count {
            let (token, outcome) = receiver.recv().await?;
            done.insert(token, outcome);
        }
        Some(done.into_values().collect())
    }

    /// Waits until a list has an element, as the gateway does for BLPOP.
    pub async fn wait_for(&self, key: &str) {
        let call = RedisCall::new(["blpop", key, "0"].map(|word| word.to_owned().into()).into());
        let op = Op::Redis(RedisCall { is_read: true, ..call });
        loop {
            let op = op.clone();
            let outcomes = ask(|reply| {
                self.clerk.send(self.clerk.name(), ToClerk::Wait { token: 0, op, reply })
            });
            match outcomes.await.and_then(|mut outcomes| outcomes.pop()) {
                Some((_, Outcome::Done(Reply::Redis(Value::Boolean(false))))) => {}
                Some((_, Outcome::Done(Reply::Redis(_)))) => return,
                _ => tokio::time::sleep(FULL_PAUSE).await,
            }
        }
    }

    /// Waits for a list that no other client uses, pushes to it after a while, and takes the element.
    ///
    /// # Panics
    /// If the wait ends before the push, or the element is not there.
    pub(crate) async fn waits_for_its_push(&self, key: &str, after: Duration) {
        let mut wait = std::pin::pin!(self.wait_for(key));
        let early = tokio::time::timeout(after, &mut wait).await;
        assert!(early.is_err(), "{key} has an element that was never pushed");
        if self.redis(&[b"rpush", key.as_bytes(), b"job"], 0).await.is_some() {
            wait.await;
            let taken = self.redis(&[b"lpop", key.as_bytes()], 0).await;
            assert!(taken.as_ref().is_none_or(|taken| *taken == Value::bulk("job")), "{taken:?}");
        }
    }

    /// Asks the shardmaster; blocks until it has an answer.
    ///
    /// # Panics
    /// If the clerk crashes meanwhile, or gives up.
    pub async fn administer(&self, command: Command) -> Answer {
        loop {
            match self.call(command.clone()).await {
                Some(Outcome::Done(answer)) => return answer,
                Some(Outcome::Refused(Refusal::DiskFull)) => tokio::time::sleep(FULL_PAUSE).await,
                outcome => panic!("{command:?}: {outcome:?}"),
            }
        }
    }

    /// Sends a command to the shardmaster. Returns `None` if the clerk crashed.
    pub async fn call(&self, command: Command) -> Option<Outcome<Answer>> {
        let outcomes: CallOutcomes = ask(|reply| {
            let calls = vec![(0, command)];
            self.clerk.send(self.clerk.name(), ToClerk::Administer { calls, reply });
        })
        .await?;
        outcomes.into_iter().next().map(|(_, outcome)| outcome)
    }

    async fn done(&self, op: Op) -> Reply {
        match self.run(op).await {
            Outcome::Done(reply) => reply,
            outcome => panic!("a clerk without deadline has only success: {outcome:?}"),
        }
    }

    /// Put(key, value).
    pub async fn put(&self, key: &str, value: impl Into<Bytes>) {
        let put = Op::command([Bytes::from("set"), key.to_owned().into(), value.into()]);
        assert_eq!(self.done(put).await, Reply::Redis(Value::OK));
    }

    /// Executes a Redis command. Returns `None` if the group's feature level is too low.
    pub async fn redis(&self, args: &[&[u8]], unix_us: u64) -> Option<Value> {
        let args = args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
        let call = RedisCall { unix_us, ..RedisCall::new(args) };
        match self.done(Op::Redis(call)).await {
            Reply::Redis(value) => Some(value),
            Reply::Error(KvError::FeatureLevel { .. }) => None,
            reply => panic!("{reply:?}"),
        }
    }

    /// Sets the memory limit of an unsharded store; 0 means no limit. Does nothing if the group's
    /// feature level is too low.
    pub async fn limit_memory(&self, bytes: u64) {
        let bytes = bytes.to_string();
        let answer = self.redis(&[b"config", b"set", b"maxmemory", bytes.as_bytes()], 0).await;
        assert!(matches!(answer, None | Some(Value::Simple(_))), "{answer:?}");
    }

    /// Executes several operations atomically. Returns `None` if the group's feature level is too
    /// low.
    pub async fn atomic(&self, ops: Vec<Op>) -> Option<Vec<Reply>> {
        match self.done(Op::Atomic { conditions: vec![], ops }).await {
            Reply::Each(replies) => Some(replies),
            Reply::Error(KvError::FeatureLevel { .. }) => None,
            reply => panic!("{reply:?}"),
        }
    }

    /// Append(key, value).
    pub async fn append(&self, key: &str, value: &str) {
        let reply = self.done(Op::command(["append", key, value].map(str::to_owned))).await;
        assert!(matches!(reply, Reply::Redis(Value::Integer(_))), "{reply:?}");
    }

    /// Append(key, value) with a request id, which makes retries safe. Returns the new length, or
    /// `None` if it had no effect because the store is full or the group's feature level is too
    /// low.
    ///
    /// # Panics
    /// On any other reply.
    pub async fn append_named(&self, key: &str, value: &str, name: u64) -> Option<u64> {
        let append = Op::command(["append", key, value].map(str::to_owned));
        let op = Op::Once { client_id: name, serial: 1, op: Box::new(append) };
        loop {
            match self.attempt(op.clone()).await.expect("a clerk answers every operation, once") {
                Outcome::Done(Reply::Redis(Value::Integer(length))) => {
                    return Some(length.unsigned_abs());
                }
                Outcome::Done(Reply::Error(
                    KvError::OutOfMemory | KvError::FeatureLevel { .. },
                )) => return None,
                Outcome::Refused(Refusal::DiskFull | Refusal::KeysUnavailable) => {
                    tokio::time::sleep(FULL_PAUSE).await
                }
                outcome => panic!("a named Append: {outcome:?}"),
            }
        }
    }

    /// Delete(key). Returns whether the key existed.
    pub async fn delete(&self, key: &str) -> bool {
        match self.done(Op::command(["del".to_owned(), key.to_owned()])).await {
            Reply::Redis(Value::Integer(count)) => count > 0,
            reply => panic!("{reply:?}"),
        }
    }

    /// Deletes a key if it holds `value`, and returns whether it did. Also returns false if the
    /// group's feature level is too low.
    pub async fn delete_if(&self, key: &str, value: &[u8]) -> bool {
        let op = Op::command([b"delifeq", key.as_bytes(), value].map(<[u8]>::to_vec));
        match self.done(op).await {
            Reply::Redis(Value::Integer(count)) => count > 0,
            Reply::Error(KvError::FeatureLevel { .. }) => false,
            reply => panic!("{reply:?}"),
        }
    }

    /// Get(key): "" when absent.
    pub async fn get(&self, key: &str) -> String {
        let value = self.get_versioned(key).await.map(|found| found.value).unwrap_or_default();
        String::from_utf8_lossy(&value).into_owned()
    }

    /// Get(key), with its version.
    pub async fn get_versioned(&self, key: &str) -> Option<Versioned> {
        versioned(&self.done(Op::command(["vget".to_owned(), key.to_owned()])).await)
    }

    /// The versioned Put, as the labs define it.
    ///
    /// # Errors
    /// The labs' errors; anything else fails the test.
    pub async fn put_at(&self, key: &str, value: &str, version: u64) -> Result<(), PutError> {
        match self.put_version(key, value, version).await {
            Outcome::Done(Reply::Redis(Value::Integer(now))) => {
                // A new key starts above the versions of all deleted keys.
                let now = now.unsigned_abs();
                let is_next = now == version + 1 || version == 0 && now > 0;
                assert!(is_next, "Put({key}, {version}): {now}");
                Ok(())
            }
            Outcome::Done(Reply::Redis(Value::Error(text))) if text.starts_with(OTHER_VERSION) => {
                Err(PutError::Version)
            }
            Outcome::Done(Reply::Redis(Value::Error(text))) if text == NO_KEY => {
                Err(PutError::NoKey)
            }
            Outcome::Maybe => Err(PutError::Maybe),
            outcome => panic!("Put({key}, {version}): {outcome:?}"),
        }
    }

    /// The versioned Put.
    pub async fn put_version(&self, key: &str, value: &str, version: u64) -> Outcome {
        let version = version.to_string();
        self.run(Op::command(["vput", key, value, &version].map(str::to_owned))).await
    }
}

/// Parses a VGET reply.
///
/// # Panics
/// If it is not a VGET reply.
pub fn versioned(reply: &Reply) -> Option<Versioned> {
    match reply {
        Reply::Redis(Value::NullArray) => None,
        Reply::Redis(Value::Array(found)) => match &found[..] {
            [Value::Bulk(value), Value::Integer(version)] => {
                let version = Version(version.unsigned_abs());
                Some(Versioned { value: value.clone(), version })
            }
            _ => panic!("{found:?}"),
        },
        _ => panic!("{reply:?}"),
    }
}
