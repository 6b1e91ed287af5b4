//! Runs the node's archiver, and handles operators' requests about the archive.

use std::{sync::Arc, thread, time::Duration};

use quorate_archive::{KEEP_MS_MIN, Setting, State, Status};
use quorate_archiver::{Archiver, Config, Decided, Job, Message, Wiring};
use quorate_dashboard::GroupStatus;
use quorate_gateway::{ArchiveCall, MembershipOutcome};
use quorate_persistence::RealDisk;
use quorate_protocol::{Name, NodeId, Role};
use quorate_runtime::{Mailbox, Node, PendingActor, Sender};
use tokio::time::{sleep, timeout};

use crate::{
    ask::ask,
    config::ArchiveConfig,
    group::settings::{GROUP, MASTERS},
    host::{links::Links, resources::Resources, threads::give_way},
    members::tracker::Members,
    published::{Published, Publisher},
    replicas::{set::Replicas, status},
};

/// After this time, the outcome of a start or a stop is unknown. A service that does not answer takes three timeouts.
const DECISION: Duration = Duration::from_secs(55);
/// How long a node that stops waits for the archive.
const CATCH_UP: Duration = Duration::from_secs(4);
const LOOK: Duration = Duration::from_millis(50);
/// The pause between the attempts to start a configured archive.
const RETRY: Duration = Duration::from_secs(2);

/// An archiver that has an address, and does not run yet.
pub(crate) struct PendingArchiver {
    actor: PendingActor<Archiver>,
    node: Node,
    status: Publisher<Status>,
}

impl PendingArchiver {
    pub(crate) fn new(node: &Node) -> PendingArchiver {
        let actor = PendingActor::new(node, Name::of_node(node.id(), Role::Archiver));
        PendingArchiver { actor, node: node.clone(), status: Publisher::default() }
    }

    pub(crate) fn service(&self, resources: &Resources) -> ArchiveService {
        ArchiveService {
            configured_ms: resources.config.archive.as_ref().and_then(ArchiveConfig::keep_ms),
            mailbox: self.actor.mailbox(),
            node: self.node.clone(),
            status: self.status.reader(),
        }
    }

    pub(crate) fn spawn(
        self,
        resources: &Resources,
        links: &Links,
        members: &Members,
        replicas: &Replicas,
    ) {
        let (settings, members, replicas) = (&resources.config, members.clone(), replicas.clone());
        let engine = settings.engine.to_string();
        let mut config = Config::new(
            &settings.cluster_id,
            &engine,
            resources.disk.clone(),
            settings.dir.clone(),
        );
        // A disk that is full on purpose is only the node's own.
        config.shared_disk = Arc::new(RealDisk);
        let PendingArchiver { actor, status, .. } = self;
        let wiring = Wiring::new(
            Arc::new(links.clone()),
            move || members.peer_directory().machines(),
            move || replicas.rsms(),
            Sender::from_fn(|_, job| run(job)),
            Sender::from_fn(move |_, now| status.set(now)),
        );
        actor.spawn(move |ctx| Archiver::new(config.clone(), wiring.clone(), ctx));
    }
}

/// A job may block for ever, as on a mount whose server is gone. With a thread of its own it holds up no other.
fn run(job: Job) {
    let started = thread::Builder::new().name("archive".into()).spawn(|| {
        give_way();
        job();
    });
    if let Err(error) = started {
        tracing::warn!(%error, "a job of the archive gets no thread");
    }
}

/// The way to a node's archiver.
#[derive(Clone)]
pub(crate) struct ArchiveService {
    pub(crate) mailbox: Mailbox<Message>,
    /// The time to keep in `node.toml`.
    configured_ms: Option<u64>,
    node: Node,
    status: Published<Status>,
}

impl ArchiveService {
    pub(crate) fn status(&self) -> Status {
        Status::clone(&self.status.get())
    }

    pub(crate) fn describe(&self) -> MembershipOutcome {
        MembershipOutcome::Done(serde_json::to_string(&self.status()).unwrap_or_default())
    }

    /// Waits until a working archive has the present moment, but not for long. The node may be the last to stop.
    pub(crate) async fn catch_up(&self) {
        let now_ms = self.node.stamp_ms();
        let lacks_now = |status: Status| {
            let is_starting = status.state == State::Starting && status.problems.is_empty();
            (is_starting || status.state == State::Running) && status.newest_ms < Some(now_ms)
        };
        let caught_up = async {
            while lacks_now(self.status()) {
                sleep(LOOK).await;
            }
        };
        let _ = timeout(CATCH_UP, caught_up).await;
    }

    /// Starts or stops the archive.
    pub(crate) async fn change(&self, call: &ArchiveCall, me: Name) -> MembershipOutcome {
        let setting = match call {
            ArchiveCall::Start(json) => match serde_json::from_slice::<Setting>(json) {
                Ok(setting) if setting.keep_ms >= KEEP_MS_MIN => Some(Box::new(setting)),
                _ => {
                    return MembershipOutcome::Refused(
                        "the setting is invalid: use `quorate archive start`".into(),
                    );
                }
            },
            _ => None,
        };
        let is_other = |ms: &u64| setting.as_ref().is_some_and(|it| it.keep_ms != *ms);
        let warning = self.configured_ms.filter(is_other).map(|ms| {
            let days = ms as f64 / 86_400_000.0;
            format!("node.toml has keep_days = {days}, which applies again after a restart: change or remove it there")
        });
        match self.decide(setting, me).await {
            MembershipOutcome::Done(_) => MembershipOutcome::Done(warning.unwrap_or_default()),
            other => other,
        }
    }

    async fn decide(&self, setting: Option<Box<Setting>>, me: Name) -> MembershipOutcome {
        match timeout(DECISION, ask(|reply| self.mailbox.send(me, Message::Decide(setting, reply))))
            .await
        {
            Ok(Some(Decided::Done)) => MembershipOutcome::Done(String::new()),
            Ok(Some(Decided::AlreadySo)) => MembershipOutcome::AlreadySo(String::new()),
            Ok(Some(Decided::Refused(error))) => MembershipOutcome::Refused(error.to_string()),
            Ok(Some(Decided::Busy)) => {
                MembershipOutcome::Refused("another start of the archive is under way".into())
            }
            _ => MembershipOutcome::Unknown,
        }
    }

    /// Starts the archive of the node's configuration, once this node leads the cluster. So two nodes never do it at once.
    pub(crate) async fn follow(self, config: ArchiveConfig, replicas: Replicas, me: Name) {
        let mut last = None;
        loop {
            sleep(RETRY).await;
            let first = if replicas.sharding().is_sharded() { MASTERS } else { GROUP };
            let leads = |group: &GroupStatus| {
                group.group == first.0
                    && group.status.leader.is_some_and(|it| NodeId(it).machine() == me.node)
            };
            let status = self.status();
            let outcome = match config.setting(status.place.as_ref().map(|_| status.keep_ms)) {
                Err(error) => MembershipOutcome::Refused(error.to_string()),
                Ok(_)
                    if !status::collect(&replicas, me)
                        .await
                        .is_some_and(|all| all.iter().any(leads)) =>
                {
                    continue;
                }
                Ok(setting)
                    if setting.exposes_data(status.place.as_deref()) && !config.no_encryption =>
                {
                    MembershipOutcome::Refused(
                        "an archive in a bucket needs `encryption_key`, or `no_encryption = true`"
                            .into(),
                    )
                }
                Ok(setting) => self.decide(Some(Box::new(setting)), me).await,
            };
            match &outcome {
                MembershipOutcome::Done(_) | MembershipOutcome::AlreadySo(_) => return,
                MembershipOutcome::Refused(why) if last.as_ref() != Some(&outcome) => {
                    tracing::warn!("the [archive] of the configuration cannot start yet: {why}");
                }
                _ => {}
            }
            last = Some(outcome);
        }
    }
}
