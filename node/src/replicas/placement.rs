//! Runs the placement actor: collects the replicas' reports for it, and executes its outputs.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::{Discriminant, discriminant},
    sync::Arc,
    time::Duration,
};

use quorate_clerk::{CallOutcomes, Clerk, Message as ToClerk};
use quorate_kvserver::{Command as ToStore, MemoryUse, Neighbours, Reply as OfStore};
use quorate_membership::Message as ToMembership;
use quorate_placement::{
    Config, MemoryReport, Message, Order, Outbound, PlacementActor, Placer, ReplicaReport,
    Resources, ShardsReport, Size, Survey,
};
use quorate_protocol::{GroupId, Name, Role, families::FamilyReport};
use quorate_rsm::{
    Answers, Changed, Message as ToRsm, Outcome, Placing, ReplicatedMachine, Request, Status,
    Submit,
};
use quorate_runtime::{Effects, Mailbox, Node, Peers, PendingActor, Sender};
use quorate_shardmaster::{Command, Reply, Setting, Site};
use tokio::{
    sync::{
        mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
        oneshot::{Receiver, error::TryRecvError},
    },
    task::AbortHandle,
    time::{Instant, timeout_at},
};

use crate::{
    ask::{answer, ask},
    group::{
        actors::{KvGroup, Services},
        settings::MASTERS,
    },
    published::Publisher,
    replicas::set::{Replicas, Routing},
};

/// The timeout of a survey. Later replies are omitted.
const SURVEY: Duration = Duration::from_millis(500);

/// The maximum number of large keys in a replica's report.
const LARGE_KEYS_MAX: usize = 8;

#[derive(Clone)]
struct Wiring {
    services: Services,
    replicas: Replicas,
    /// Survives restarts of the actor.
    routing: Arc<Publisher<Routing>>,
    peers: Peers<Message>,
    orders: Sender<Order>,
    surveys: UnboundedSender<BTreeSet<GroupId>>,
    revisions: UnboundedSender<(Command, String)>,
    shares: UnboundedSender<(GroupId, ToStore)>,
}

/// Starts the placement actor, and the tasks that ask the replicas on its behalf. Returns their abort handles too.
pub(super) fn start(
    services: &Services,
    replicas: &Replicas,
    routing: Publisher<Routing>,
    (config, site): (Config, Site),
    orders: Sender<Order>,
) -> (Mailbox<Message>, Vec<AbortHandle>) {
    let name = Name::of_node(config.me, Role::Placement);
    let pending = PendingActor::<PlacementActor<Wiring>>::new(&services.node, name);
    let mailbox = pending.mailbox();
    let ((surveys, asked), (revisions, proposed)) = (unbounded_channel(), unbounded_channel());
    let (shares, told) = unbounded_channel();
    let peers = Peers::new(mailbox.clone(), services.transport.clone());
    let wiring = Wiring {
        services: services.clone(),
        replicas: replicas.clone(),
        routing: Arc::new(routing),
        peers,
        orders,
        surveys,
        revisions,
        shares,
    };
    let surveying = survey_all(services.clone(), replicas.clone(), mailbox.clone(), asked);
    let surveying = actix_rt::spawn(surveying).abort_handle();
    // Reusing a client id is harmless: each command carries its own number, or is retried until it
    // takes effect.
    let client_id = services.node.wall_ms() << 16 | u64::from(config.me.0);
    let sharing = share_all(replicas.clone(), name, client_id, told);
    let sharing = actix_rt::spawn(sharing).abort_handle();
    let revising = revise_all(replicas.clone(), name, client_id, proposed);
    let revising = actix_rt::spawn(revising).abort_handle();
    let recording = services.clerk.clone().filter(|_| !config.is_sharded).map(|clerk| {
        let task =
            super::families::record_usage(replicas.clone(), clerk, services.node.clone(), name);
        actix_rt::spawn(task).abort_handle()
    });
    let actor = pending.spawn(move |_| {
        let core = Placer::new(config.clone(), wiring.replicas.division()).at(site.clone());
        PlacementActor::new(core, wiring.clone())
    });
    (mailbox, [surveying, sharing, revising, actor].into_iter().chain(recording).collect())
}

/// Returns a sender that asks for the progress, as JSON.
pub(crate) fn progress(placement: &Mailbox<Message>) -> Sender<Sender<serde_json::Value>> {
    let placement = placement.clone();
    Sender::from_fn(move |_, reply| {
        placement.inspect(|core: &Placer| serde_json::json!(core.progress()), reply)
    })
}

/// Returns a sender that pauses or resumes the moves, and replies whether that was done.
pub(crate) fn pause(clerk: &Mailbox<ToClerk>) -> Sender<(bool, Sender<bool>)> {
    let clerk = clerk.clone();
    Sender::from_fn(move |from, (is_paused, done): (bool, Sender<bool>)| {
        let calls =
            vec![(0, Command::Set(if is_paused { Setting::Pause } else { Setting::Resume }))];
        let reply = Sender::from_fn(move |from, outcomes: CallOutcomes| {
            done.send(
                from,
                matches!(outcomes[..], [(_, quorate_clerk::Outcome::Done(Reply::Done { .. }))]),
            );
        });
        clerk.send(from, ToClerk::Administer { calls, reply });
    })
}

impl Wiring {
    /// Sets the groups for which this node serves clients. The status omits the other groups.
    fn serve(&self, groups: BTreeSet<GroupId>, me: Name) {
        let has_lost_one =
            self.routing.get().serving.as_ref().is_some_and(|before| !before.is_subset(&groups));
        self.routing.update(|now| now.serving = Some(groups));
        if has_lost_one && let Some(listener) = self.replicas.listener() {
            // Clients may have cached keys whose changes this node no longer sees.
            listener.send(me, Changed(None));
        }
    }
}

impl Effects<Placer> for Wiring {
    fn perform(&mut self, me: Name, outbound: Outbound) {
        let directories = &self.services.directories;
        match outbound {
            Outbound::Peers(nodes, report) => {
                self.peers.send_all(me, &nodes, Message::Report(report))
            }
            // The receivers are gone only during shutdown.
            Outbound::Survey(lagging) => _ = self.surveys.send(lagging),
            Outbound::Revise(command, text) => _ = self.revisions.send((command, text)),
            Outbound::Share { group, number, neighbours: (bytes, pinned) } => {
                let neighbours = Neighbours::new(bytes, pinned);
                _ = self.shares.send((group, ToStore::Share { number, neighbours }));
            }
            Outbound::Regroup(group, number, families) => {
                _ = self.shares.send((group, ToStore::Regroup { number, families }))
            }
            Outbound::Wish(group, wishes) => _ = self.shares.send((group, ToStore::Wish(wishes))),
            Outbound::Families(families) => {
                if let Some(clerk) = &self.services.clerk {
                    clerk.send(me, ToClerk::Families(families.clone()));
                }
                self.routing.update(|now| now.families = families);
            }
            Outbound::Raise(group, level) => self.replicas.raise(group, level, me),
            Outbound::Order(order) => self.orders.send(me, order),
            Outbound::Engine(group, request) => {
                if let Some(engine) = self.replicas.engine(group) {
                    engine.send(me, request);
                }
            }
            Outbound::Members(group, from, configuration) => {
                if let Some(membership) = directories.memberships.here(group) {
                    membership.send(me.on(from), ToMembership::Members { configuration });
                }
            }
            Outbound::Counted(keys) => self.routing.update(|now| now.key_counts = keys),
            Outbound::Located { nodes, serving } => {
                directories.servers.locate(nodes.clone());
                directories.migrators.locate(nodes.clone());
                directories.masters.locate(nodes);
                self.serve(serving, me);
            }
        }
    }
}

pub(super) fn submit<M: ReplicatedMachine>(
    rsm: &Mailbox<ToRsm<M>>,
    me: Name,
    (client_id, serial): (u64, u64),
    command: M::Command,
    reply: Sender<Answers<M::Reply>>,
) {
    let request = Request { client_id, serial, acked_below: serial, after: 0, command };
    let (requests, placing) = (vec![(0, request)], Placing::UntilApplied);
    rsm.send(me, ToRsm::Submit(Submit { requests, placing, expires_ms: 0, reply }));
}

/// Submits one command of a kind at a time to each group, and drops those that arrive meanwhile.
async fn share_all(
    replicas: Replicas,
    me: Name,
    client_id: u64,
    mut told: UnboundedReceiver<(GroupId, ToStore)>,
) {
    type Kind = (GroupId, Discriminant<ToStore>);
    let mut open: Vec<(Kind, Receiver<Answers<OfStore>>)> = vec![];
    for serial in 1.. {
        let Some((group, command)) = told.recv().await else { return };
        open.retain_mut(|(_, answers)| answers.try_recv() == Err(TryRecvError::Empty));
        let kind = (group, discriminant(&command));
        if let Some(store) = replicas.stores().get(&group)
            && open.iter().all(|(other, _)| *other != kind)
        {
            let (reply, answers) = answer();
            submit(&store.group.rsm, me, (client_id, serial), command, reply);
            open.push((kind, answers));
        }
    }
}

/// Submits one revision at a time.
async fn revise_all(
    replicas: Replicas,
    me: Name,
    client_id: u64,
    mut proposed: UnboundedReceiver<(Command, String)>,
) {
    for serial in 1.. {
        let Some((command, text)) = proposed.recv().await else { return };
        let Some(master) = replicas.master() else { continue };
        let answers =
            ask(|reply| submit(&master.rsm, me, (client_id, serial), command, reply)).await;
        if let Some([(_, Outcome::Done(Reply::Done { .. }))]) = answers.as_deref() {
            tracing::info!("{text}");
        }
        // The queued revisions are stale, since they were computed before this one was decided.
        while proposed.try_recv().is_ok() {}
    }
}

async fn survey_all(
    services: Services,
    replicas: Replicas,
    placement: Mailbox<Message>,
    mut asked: UnboundedReceiver<BTreeSet<GroupId>>,
) {
    let (me, mut busy) = (placement.name(), Busy::default());
    let mut reads: BTreeMap<GroupId, Receiver<()>> = BTreeMap::new();
    while let Some(lagging) = asked.recv().await {
        reads.retain(|_, read| read.try_recv() == Err(TryRecvError::Empty));
        for group in lagging {
            reads.entry(group).or_insert_with(|| read(&replicas, group, me));
        }
        placement.send(
            me,
            Message::Surveyed(Box::new(survey(&services, &replicas, &mut busy, me).await)),
        );
    }
}

/// Starts a linearizable read, which makes a replica find its leader and catch up.
fn read(replicas: &Replicas, group: GroupId, me: Name) -> Receiver<()> {
    let (done, receiver) = answer();
    if let Some(master) = replicas.master().filter(|_| group == MASTERS) {
        let reply = Sender::from_fn(move |from, _| done.send(from, ()));
        submit(&master.rsm, me, (0, 0), Command::Query { number: None }, reply);
    } else if let Some(store) = replicas.stores().get(&group) {
        let reply = Sender::from_fn(move |from, _| done.send(from, ()));
        submit(&store.group.rsm, me, (0, 0), ToStore::View, reply);
    }
    receiver
}

/// Sends a request immediately, and returns a future for the reply.
fn request<A: Send + 'static>(
    deadline: Instant,
    send: impl FnOnce(Sender<A>),
) -> impl Future<Output = Option<A>> {
    let (reply, receiver) = answer();
    send(reply);
    async move { timeout_at(deadline, receiver).await.ok()?.ok() }
}

/// The part of a core that the replicas of keys take.
#[derive(Default)]
struct Busy {
    share: f64,
    /// Their time so far, and the uptime at which that was measured.
    last: (Duration, Duration),
}

impl Busy {
    /// About how long the share is averaged. A burst must not spread a store.
    const WINDOW: Duration = Duration::from_secs(60);

    /// Returns the share in percent.
    fn measure(&mut self, node: &Node) -> u8 {
        // The actors that write files mostly wait.
        let computes = |Name { group, role, .. }| {
            group != MASTERS
                && !matches!(role, Role::Journal | Role::Files | Role::Fetcher | Role::Scanner)
        };
        let actors = node.mailboxes().into_iter().filter(|actor| computes(actor.name()));
        let now: (Duration, _) = (actors.map(|actor| actor.run_time()).sum(), node.uptime());
        let (spent, at) = std::mem::replace(&mut self.last, now);
        let part = |time: Duration| time.div_duration_f64(Self::WINDOW);
        self.share = (self.share + part(now.0.saturating_sub(spent))) / (1.0 + part(now.1 - at));
        (100.0 * self.share) as u8
    }
}

async fn survey(services: &Services, replicas: &Replicas, busy: &mut Busy, me: Name) -> Survey {
    let (deadline, mut survey) = (Instant::now() + SURVEY, Survey::default());
    let mut states: BTreeMap<GroupId, (Status, Option<ShardsReport>)> = BTreeMap::new();
    let set = replicas.set();
    let ask_store = |(group, store): (&GroupId, &Arc<KvGroup>)| {
        let (rsm, commands) =
            (store.group.rsm.clone(), vec![(0, ToStore::View), (1, ToStore::Holdings)]);
        let status = request(deadline, {
            let rsm = rsm.clone();
            move |reply| rsm.send(me, ToRsm::AskStatus(reply))
        });
        (
            *group,
            status,
            request(deadline, move |reply| rsm.send(me, ToRsm::Peek { commands, reply })),
        )
    };
    for (group, status, peeked) in set.stores.iter().map(ask_store).collect::<Vec<_>>() {
        if let (Some(status), Some(answers)) = (status.await, peeked.await) {
            states.insert(group, (status, shards(answers)));
        }
    }
    if let Some(master) = replicas.master() {
        let status = request(deadline, |reply| master.rsm.send(me, ToRsm::AskStatus(reply)));
        let commands = vec![(0, Command::Plan)];
        let peeked =
            request(deadline, |reply| master.rsm.send(me, ToRsm::Peek { commands, reply }));
        states.extend(status.await.map(|status| (MASTERS, (status, None))));
        if let Some((_, Outcome::Done(Reply::Plan(plan, configuration)))) =
            peeked.await.and_then(|mut all| all.pop())
        {
            (survey.plan, survey.configuration) = (plan, configuration);
        }
    }
    if let Some(clerk) = &services.clerk {
        survey.load =
            request(deadline, |reply| Clerk::ask_load(clerk, reply)).await.unwrap_or_default();
        let usage = request(deadline, |reply| Clerk::ask_usage(clerk, reply)).await;
        let first = states.values_mut().find_map(|(_, shards)| shards.as_mut()?.families.as_mut());
        first.into_iter().zip(usage).for_each(|(report, usage)| report.usage = usage);
    }
    for (&group, membership) in &set.memberships {
        let ((name, members), (status, shards)) =
            (membership.view.members(), states.remove(&group).unwrap_or_default());
        let report = ReplicaReport {
            stay: membership.replica_epoch,
            name,
            members,
            leads: status.leader == Some(me.node.0),
            // Otherwise the other nodes would give a stopping node its leaders back.
            is_ready: status.ready && !replicas.is_stopping(),
            applied: status.applied,
            level: status.feature_level,
            bytes: status.fetched.map_or(status.size.1, |(here, _)| here),
            shards,
        };
        survey.replicas.insert(group, report);
    }
    let shards = survey.replicas.values_mut().flat_map(|replica| &mut replica.shards);
    let mut own = Resources::default();
    own.busy_percent = busy.measure(&services.node);
    let disk = services.node.disk_ledger();
    (own.room_bytes, own.is_full) = (disk.room_for_moves(), disk.is_full());
    shards.flat_map(|it| &mut it.memory).for_each(|it| it.resources = Some(own));
    survey
}

fn shards(answers: Answers<OfStore>) -> Option<ShardsReport> {
    let [(_, Outcome::Done(OfStore::View(view))), (_, Outcome::Done(OfStore::Holdings(holdings)))] =
        &answers[..]
    else {
        return None;
    };
    let sizes =
        holdings.shards.iter().map(|&(shard, total, heaviest)| (shard, Size { total, heaviest }));
    Some(ShardsReport {
        configuration: view.number,
        moving: view.moving.len() as u32,
        sizes: sizes.collect(),
        partners: holdings.partners.clone(),
        may_borrow: holdings.may_borrow,
        memory: Some(memory(&holdings.memory)),
        keys: holdings.keys.clone(),
        families: (!holdings.keys.is_empty()).then(|| FamilyReport::clone(&holdings.families)),
        large_keys: view
            .moving
            .iter()
            .flat_map(|one| &one.large_keys)
            .take(LARGE_KEYS_MAX)
            .map(ToString::to_string)
            .collect(),
    })
}

fn memory(used: &MemoryUse) -> MemoryReport {
    let mut report = MemoryReport::default();
    (report.limit, report.can_evict, report.is_cache) = (used.limit, used.can_evict, used.is_cache);
    report.shards.clone_from(&used.shards);
    report.neighbours = used.neighbours.map(|others| (others.bytes, others.pinned));
    report
}
