//! Archives a growing store under faults, and checks the moments that it restores.
//!
//! The servers run real archivers, whose clocks differ. The archive is a directory on a simulated disk of its own, which
//! fails for a while. Tellers move money between accounts, and note when each transfer was sent and acknowledged.

mod ledger;
mod story;

use std::{cell::RefCell, collections::BTreeMap, rc::Rc, sync::Arc};

use quorate_archive::Status;
use quorate_archiver::{Archiver, Config, Job, Message, Wiring};
use quorate_node::Replicas;
use quorate_persistence::SimDisk;
use quorate_protocol::NodeId;
use quorate_runtime::{Mailbox, Node, PendingActor, Sender};
use tokio::{
    sync::mpsc::unbounded_channel,
    task::{AbortHandle, JoinSet},
};

pub use self::story::{Summary, play, play_restart};
use crate::{
    layout::DATA,
    world::{World, lock},
};

/// A server's clock is ahead by at most this much.
const SKEW_MS_MAX: u64 = 40;
/// A job takes at most this long.
const JOB_MS_MAX: u64 = 60;

/// What the archivers of a world share.
#[derive(Clone)]
pub(crate) struct Archiving {
    /// The disk that all servers have mounted.
    disk: SimDisk,
    /// Whether the spools and the memory are so small that an outage leaves a gap.
    is_cramped: bool,
    mailboxes: Rc<RefCell<BTreeMap<NodeId, Mailbox<Message>>>>,
    /// The latest status of any server.
    status: Arc<std::sync::Mutex<Status>>,
}

impl Archiving {
    /// Skews a node's clock, and lets the network carry its stamps.
    pub(crate) fn set_clock(&self, world: &World, node: &Node) {
        match world.servers().contains(&node.id()) {
            true => node.jump_clock(world.below(SKEW_MS_MAX) as i64),
            // A clerk is a part of a server in a real store.
            false => node.hybrid_clock().set_on(true),
        }
        world.net.carry(node.id(), node.hybrid_clock().clone());
    }

    /// Starts a server's archiver, and the task that runs its jobs.
    pub(crate) fn spawn(
        &self,
        world: &World,
        actor: PendingActor<Archiver>,
        replicas: &Replicas,
    ) -> [AbortHandle; 2] {
        let (mailbox, replicas, servers) = (actor.mailbox(), replicas.clone(), world.servers());
        let node = mailbox.name().node;
        let mut config = Config::new("simulated", "any", Arc::new(world.disk(node)), DATA.into());
        config.shared_disk = Arc::new(self.disk.clone());
        (config.limits.file_bytes, config.limits.log_bytes_per_base) = (8 << 10, 48 << 10);
        if self.is_cramped {
            (config.limits.memory_bytes, config.limits.spool_bytes) = (8 << 10, 2 << 10);
        }
        let ((send, mut jobs), status, clock) =
            (unbounded_channel::<Job>(), self.status.clone(), world.clone());
        let wiring = Wiring::new(
            Arc::new(world.net.clone()),
            move || servers.clone(),
            move || replicas.rsms(),
            Sender::from_fn(move |_, job| _ = send.send(job)),
            Sender::from_fn(move |_, now| *lock(&status) = now),
        );
        let worker = world.spawn(async move {
            let mut running = JoinSet::new();
            while let Some(job) = jobs.recv().await {
                let (clock, ms) = (clock.clone(), clock.below(JOB_MS_MAX));
                running.spawn_local(async move {
                    clock.sleep_ms(ms).await;
                    job();
                });
                while running.try_join_next().is_some() {}
            }
        });
        world.net.plug_in(None, [(mailbox.name(), mailbox.inbox())].into());
        self.mailboxes.borrow_mut().insert(node, mailbox);
        [
            worker.abort_handle(),
            actor.spawn(move |ctx| Archiver::new(config.clone(), wiring.clone(), ctx)),
        ]
    }
}
