//! Runs any state machine on a simulated cluster.
//!
//! ```text
//!   test ── call(n1, command) ──> rsm of n1 ──> engine ──> the machine on n1, n2, n3
//!        ── crash(n1, Role::Rsm, ..), kill(n2), start(n2) ──>
//! ```
//!
//! [`Replicas::call`] acts as both service and client. It retries with the same client id and
//! serial until it gets a reply. Every command therefore takes effect once despite crashes and
//! kills, and a test only has to count.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc, sync::Arc, time::Duration};

use quorate_node::{Group, replicated};
use quorate_persistence::JournalSubscribers;
use quorate_protocol::{Name, NodeId, Role};
use quorate_rsm::{
    Answers, Message, Outcome, Placing, Request, Status, Submit, machine::ReplicatedMachine,
};
use quorate_runtime::{CrashMode, Node, Sender, Transport};
use tokio::{
    task::AbortHandle,
    time::{Instant, timeout},
};

use crate::{
    layout::GROUP,
    options::Options,
    world::{World, ask, run},
};

/// The timeout before a call retries.
const RETRY_TIMEOUT: Duration = Duration::from_secs(2);
/// The overall timeout of a call, in virtual time. A call that takes longer is stuck.
const CALL_MAX: Duration = Duration::from_secs(600);
/// The delay before retrying a refused or lost request.
const PAUSE: Duration = Duration::from_millis(10);

/// Runs `test` on `servers` replicas of a machine whose initial state is `empty`. Each call has its
/// own world: one thread, seeded randomness, virtual time.
///
/// # Panics
/// Like [`run`]: if the test panics, or an actor has a panic that was not injected.
pub fn run_machine<M: ReplicatedMachine, T>(
    seed: u64,
    servers: u32,
    empty: fn() -> M,
    test: impl AsyncFnOnce(Replicas<M>) -> T,
) -> T {
    run_machine_with(seed, Options::servers(servers), empty, test)
}

/// Like `run_machine`, with custom `options`.
///
/// # Panics
/// As [`run`].
pub fn run_machine_with<M: ReplicatedMachine, T>(
    seed: u64,
    options: Options,
    empty: fn() -> M,
    test: impl AsyncFnOnce(Replicas<M>) -> T,
) -> T {
    run(seed, options, async |world| {
        let replicas = Replicas { world, empty, running: Rc::default() };
        for node in replicas.world.servers() {
            replicas.start(node);
        }
        test(replicas).await
    })
}

struct Replica<M: ReplicatedMachine> {
    ctx: Node,
    group: Group<M>,
    aborts: Vec<AbortHandle>,
}

/// A running cluster of replicas of one machine. All clones are the same cluster.
pub struct Replicas<M: ReplicatedMachine> {
    world: World,
    empty: fn() -> M,
    running: Rc<RefCell<BTreeMap<NodeId, Replica<M>>>>,
}

impl<M: ReplicatedMachine> Clone for Replicas<M> {
    fn clone(&self) -> Self {
        let (world, running) = (self.world.clone(), self.running.clone());
        Replicas { world, empty: self.empty, running }
    }
}

impl<M: ReplicatedMachine> Replicas<M> {
    /// The simulated world, with its network, disks and time.
    pub fn world(&self) -> &World {
        &self.world
    }

    /// Executes a command exactly once through the replica on `node` and returns its reply. Waits
    /// up to ten minutes of virtual time, so the node may be down for a while.
    ///
    /// # Panics
    /// If no reply arrives in time, or the replicas drop the reply before the client has it.
    pub async fn call(&self, node: NodeId, command: M::Command) -> M::Reply {
        // Each command uses a new client id, so the serial is always 1.
        let client_id = self.world.below(u64::MAX);
        let began = Instant::now();
        while began.elapsed() < CALL_MAX {
            let outcome = self.request(node, client_id, command.clone(), Placing::UntilApplied);
            match timeout(RETRY_TIMEOUT, outcome).await.ok().flatten() {
                Some(Outcome::Done(reply)) => return reply,
                Some(Outcome::Forgotten) => panic!("a pending reply was dropped"),
                // The request was refused, or lost in a crash. Retry with the same serial.
                Some(_) | None => {
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
        panic!("{command:?} at {node} has no answer after {CALL_MAX:?}; set QUORATE_TRACE=file");
    }

    /// The labs' `submit` (6.5840 2026, Lab 4A). The replica on `node` proposes the command once,
    /// if it is the leader. Returns `None` if the replica is gone; the command may still be
    /// executed.
    pub async fn submit(&self, node: NodeId, command: M::Command) -> Option<Outcome<M::Reply>> {
        self.request(node, self.world.below(u64::MAX), command, Placing::Once).await
    }

    async fn request(
        &self,
        node: NodeId,
        client_id: u64,
        command: M::Command,
        placing: Placing,
    ) -> Option<Outcome<M::Reply>> {
        let request = Request { client_id, serial: 1, acked_below: 1, after: 0, command };
        let answers = self.ask(node, |reply: Sender<Answers<M::Reply>>| {
            Message::Submit(Submit { requests: vec![(0, request)], placing, expires_ms: 0, reply })
        });
        answers.await?.into_iter().next().map(|(_, outcome)| outcome)
    }

    /// Makes the replica on `node` answer all waiters, as when a node stops.
    pub fn stop(&self, node: NodeId) {
        if let Some(replica) = self.running.borrow().get(&node) {
            let stop = Message::Stop;
            replica.group.rsm.send(Name::of_node(node, Role::Outside), stop);
        }
    }

    /// Kills every replica, waits for a second, and starts them again.
    pub async fn restart_all(&self) {
        for node in self.world.servers() {
            self.kill(node);
        }
        self.world.sleep_ms(1000).await;
        for node in self.world.servers() {
            self.start(node);
        }
    }

    /// The labs' RaftSize, see [`World::log_size`].
    pub async fn log_size(&self) -> u64 {
        let mut most = 0;
        for node in self.world.servers() {
            let engine = self.running.borrow().get(&node).map(|on| on.group.log_bytes.clone());
            let kept = match engine {
                Some(engine) => {
                    ask(|reply| engine.send(Name::of_node(node, Role::Outside), reply)).await
                }
                None => None,
            };
            most = most.max(kept.unwrap_or_else(|| self.world.journal_bytes(node)));
        }
        most
    }

    /// The status of the replica on `node`, or `None` if it is down.
    pub async fn status(&self, node: NodeId) -> Option<Status> {
        self.ask(node, Message::AskStatus).await
    }

    async fn ask<A: Send + 'static>(
        &self,
        node: NodeId,
        question: impl FnOnce(Sender<A>) -> Message<M>,
    ) -> Option<A> {
        let rsm = self.running.borrow().get(&node)?.group.rsm.clone();
        ask(|reply| rsm.send(Name::of_node(node, Role::Outside), question(reply))).await
    }

    /// Crashes an actor of the group on `node`; it restarts in place, from its durable state.
    ///
    /// # Panics
    /// If no actor has that role.
    pub fn crash(&self, node: NodeId, role: Role, mode: CrashMode) {
        let running = self.running.borrow();
        let crashed = running.get(&node).map(|on| on.ctx.crash(Name::new(node, GROUP, role), mode));
        assert!(matches!(crashed, Some(Ok(()))), "no {role} runs on {node}");
    }

    /// Starts the replica on `node`.
    ///
    /// # Panics
    /// If it runs already.
    pub fn start(&self, node: NodeId) {
        self.world.begin(node);
        let (ctx, owners, mut aborts) =
            (self.world.ctx_of(node), JournalSubscribers::default(), vec![]);
        let journal = self.world.journal(&ctx, &owners, &mut aborts);
        let files = self.world.files(&ctx, None, &mut aborts);
        let transport: Arc<dyn Transport> = Arc::new(self.world.net.clone());
        let config = self.world.config(node);
        let group =
            replicated(&ctx, &config, Arc::new(self.empty), None, &transport, &journal, &files);
        aborts.extend(group.aborts.iter().cloned());
        self.world.net.plug_in(Some(node), group.inboxes.clone());
        let former = self.running.borrow_mut().insert(node, Replica { ctx, group, aborts });
        assert!(former.is_none(), "{node} runs already");
    }

    /// Kills the replica on `node`. Its actors stop immediately, and its disk loses unsynced
    /// writes.
    ///
    /// # Panics
    /// If it does not run.
    pub fn kill(&self, node: NodeId) {
        let gone = self.running.borrow_mut().remove(&node);
        let Some(gone) = gone else { panic!("{node} does not run") };
        self.world.end(node, &gone.aborts);
    }
}
