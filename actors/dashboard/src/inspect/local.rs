//! Answers a query about this node. Only the replicas are queried; all other data comes from
//! counters.

use std::time::Duration;

use quorate_protocol::{GroupId, Name, Role};
use quorate_runtime::{ActorView, Stats, Waiting, lock};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use tokio::time::timeout;

use super::{
    error::{QueryError, REPLICAS_TIMEOUT},
    faults::{self, Fault},
    relay, relayed,
    trace_log::TraceQuery,
    views::*,
};
use crate::{
    client_port::{Caller, Right},
    state::{AppState, SharedState},
};

/// An actor counts as stuck if one step takes this long.
pub const STUCK_AFTER: Duration = Duration::from_millis(400);
/// The same limit for steps that write or read a whole snapshot.
const SNAPSHOT_STUCK_AFTER: Duration = Duration::from_secs(60);
/// A node is not ready while a step has kept its clients waiting for this long.
const HANGS_AFTER: Duration = Duration::from_secs(1);

/// A query to a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Query {
    /// Its [`NodeState`].
    Node,
    /// Its [`Mailboxes`], or one of them, with the `last` messages of each.
    Mailboxes { actor: Option<Name>, last: usize },
    /// Its [`Replicas`], or one of them.
    Replicas { group: Option<GroupId> },
    /// A part of its trace.
    Trace(TraceQuery),
    /// Inject a fault into the node.
    Fault(Fault),
    /// A step of a backup that the asking node relays.
    Backup(relayed::Id, relay::Step),
    /// A trace or a fault for a caller without a login. The asking node may have missed a new password, so this one judges too.
    /// Requires [`Protocol::ANONYMOUS_QUERIES`](quorate_protocol::Protocol::ANONYMOUS_QUERIES).
    Anonymous(Box<Query>),
}

impl Query {
    /// Returns the query as it is sent for this caller.
    pub(super) fn of(self, caller: Option<&Caller>) -> Query {
        match caller {
            Some(Caller::Anonymous) => Query::Anonymous(self.into()),
            _ => self,
        }
    }
}

/// Returns the answer as JSON.
pub(super) async fn answer(state: &SharedState, query: Query) -> Result<Box<RawValue>, QueryError> {
    let json = match query {
        Query::Node => {
            to_raw_value(&Located { state: node(state), zone: state.sources.zone.clone() })
        }
        Query::Mailboxes { actor, last } => {
            let all = state.sources.node.mailboxes();
            let wanted = all.iter().filter(|stats| actor.is_none_or(|actor| actor == stats.name()));
            to_raw_value(&Mailboxes { actors: wanted.map(|stats| mailbox(stats, last)).collect() })
        }
        Query::Replicas { group } => to_raw_value(&replicas(state, group).await?),
        Query::Trace(query) => to_raw_value(&lock(&state.inspector.trace).read(&query)),
        Query::Backup(id, step) => to_raw_value(&relay::answer(state, id, step).await?),
        Query::Fault(fault) => to_raw_value(&faults::inject(state, fault)?),
        Query::Anonymous(query) => {
            let right =
                if matches!(*query, Query::Trace(_)) { Right::Monitor } else { Right::Configure };
            return match &state.client_port {
                Some(port) if !port.grants(&Caller::Anonymous, right) => {
                    Err(QueryError::NeedsLogin)
                }
                _ => Box::pin(answer(state, *query)).await,
            };
        }
    };
    json.map_err(QueryError::Unwritable)
}

fn step(stats: &Stats, waiting: &Waiting) -> Step {
    Step { kind: stats.name_of(waiting.kind).into(), age_us: waiting.age_ns / 1000 }
}

/// The step that an actor is stuck in, if any.
fn stuck(stats: &Stats, actor: &ActorView) -> Option<Step> {
    let busy = actor.busy.as_ref()?;
    let is_snapshot =
        stats.name().role == Role::Files && ["Checkpoint", "Read"].contains(&busy.kind);
    let limit = if is_snapshot { SNAPSHOT_STUCK_AFTER } else { STUCK_AFTER };
    (Duration::from_nanos(busy.age_ns) >= limit).then(|| step(stats, busy))
}

/// Names an actor that blocks a thread which clients need. Other nodes make up for a slow disk.
pub(crate) fn hanging(state: &AppState) -> Option<String> {
    let hangs = |stats: &Stats| {
        !matches!(stats.name().role, Role::Files | Role::Journal | Role::Fetcher | Role::Scanner)
            && stuck(stats, &stats.actor())
                .is_some_and(|step| Duration::from_micros(step.age_us) >= HANGS_AFTER)
    };
    let found = state.sources.node.mailboxes().into_iter().find(|stats| hangs(stats));
    found.map(|stats| stats.name().to_string())
}

fn node(state: &AppState) -> NodeState {
    let (sources, faults) = (&state.sources, state.faults());
    let me = sources.node.id();
    let peers = sources.cluster.iter().flat_map(|cluster| cluster.counters().view());
    let links = peers.filter_map(|peer| {
        let is_cut = faults.is_cut(me, peer.node) || faults.is_cut(peer.node, me);
        let state = match peer.is_linked? {
            _ if is_cut => LinkState::Cut,
            true => LinkState::Up,
            false => LinkState::Down,
        };
        let sent = peer.sent.iter().map(|tally| tally.envelopes).sum();
        let dropped = peer.dropped.values().sum();
        Some(LinkView { to: peer.node, state, sent, dropped, queued_bytes: peer.queued_bytes })
    });
    let stuck = sources.node.mailboxes().into_iter().filter_map(|stats| {
        let step = stuck(&stats, &stats.actor())?;
        Some(StuckActor { actor: stats.name().to_string(), step })
    });
    NodeState {
        clients: sources.clients.to_string(),
        commands: sources.measured.gateway.counters().commands,
        allows_faults: sources.faults_allowed,
        frozen: sources.node.gate().is_closed(),
        stuck: stuck.collect(),
        links: links.collect(),
    }
}

fn mailbox(stats: &Stats, last: usize) -> ActorMailbox {
    let view = stats.mailbox();
    let kinds = view.kinds.iter().chain(&view.own_steps).filter(|kind| kind.handled > 0);
    let kinds = kinds.map(|of| KindTimes {
        kind: stats.name_of(of.kind).into(),
        handled: of.handled,
        wait_us: of.wait_ns / 1000,
        run_us: of.run_ns / 1000,
    });
    let recent =
        view.recent[view.recent.len().saturating_sub(last)..].iter().map(|message| RecentMessage {
            kind: stats.name_of(message.kind).into(),
            // The statistics have the labels of the actors.
            from: message
                .from
                .parse()
                .map_or_else(|_| message.from.clone(), |name: Name| name.to_string()),
            wait_us: message.wait_ns / 1000,
            run_us: message.run_ns / 1000,
        });
    ActorMailbox {
        actor: stats.name().to_string(),
        depth: view.actor.depth,
        oldest: view.oldest.as_ref().map(|waiting| step(stats, waiting)),
        running: view.actor.busy.as_ref().map(|waiting| step(stats, waiting)),
        stuck: stuck(stats, &view.actor).is_some(),
        handled: view.actor.handled,
        restarts: view.actor.restarts,
        last_panic: view.actor.last_panic.as_ref().map(|panic| panic.message.clone()),
        kinds: kinds.collect(),
        recent: recent.collect(),
    }
}

async fn replicas(state: &AppState, only: Option<GroupId>) -> Result<Replicas, QueryError> {
    let read = async {
        // Ask for the status first, so that inspections do not pile up at a stuck replica
        // (DASHBOARD-2).
        let status = state.asker.ask().await.ok()?;
        Some((status, (state.sources.logs)(only).await))
    };
    let (status, mut logs) =
        timeout(REPLICAS_TIMEOUT, read).await.ok().flatten().ok_or(QueryError::Late)?;
    let wanted =
        status.groups.into_iter().filter(|status| only.is_none_or(|only| only.0 == status.group));
    let replicas = wanted.map(|status| {
        let mut log = logs.remove(&GroupId(status.group));
        for slot in log.iter_mut().flat_map(|log| &mut log.slots) {
            if slot.state == SlotState::Committed && slot.index <= status.status.applied {
                slot.state = SlotState::Applied;
            }
        }
        ReplicaView { status, lag: 0, log }
    });
    Ok(Replicas { replicas: replicas.collect() })
}
