//! Supplies the node's metrics to the monitor.

use std::{rc::Rc, sync::Arc, time::Duration};

use quorate_dashboard::{
    Figures, GroupFigures, GroupStatus, History, Message, MonitorConfig, NodeLink,
};
use quorate_gateway::{LOAD_INTERVAL, LoadInterval, Totals};
use quorate_persistence::{JournalMessage, JournalSubscribers, SyncTimes};
use quorate_protocol::{Name, NodeId, Role};
use quorate_runtime::{Mailbox, Node, Peers, Sender, Transport};
use tokio::time::timeout;

use crate::{
    ask::ask,
    host::{links::Links, usage::usage},
    members::tracker::Members,
    replicas::{set::Replicas, status},
};

/// The reply timeout for the replicas and the journal. Late figures are omitted.
const LIMIT: Duration = Duration::from_millis(500);

/// The sources of a node's metrics.
pub(crate) struct Meters {
    pub(crate) node: Node,
    pub(crate) replicas: Replicas,
    pub(crate) journal: Mailbox<JournalMessage>,
    pub(crate) subscribers: JournalSubscribers,
    pub(crate) totals: Arc<Totals>,
}

/// Builds the monitor's configuration.
pub(crate) fn config(
    monitor: Mailbox<Message>,
    (links, members): (&Links, &Members),
    meters: Meters,
) -> MonitorConfig {
    let me = monitor.name().node;
    let transport: Arc<dyn Transport> = Arc::new(links.clone());
    let (links, members, meters) = (links.clone(), members.clone(), Rc::new(meters));
    let others: Rc<dyn Fn() -> Vec<NodeLink>> = Rc::new(move || {
        let machines = members.peer_directory().machines().into_iter();
        let protocol = |node: NodeId| links.get()?.counters().of(node).protocol();
        machines.filter(|node| *node != me).map(|node| (node, protocol(node))).collect()
    });
    let known = others.clone();
    let measure = Rc::new(move |reply: Sender<Figures>| {
        let (meters, others) = (meters.clone(), known());
        actix_rt::spawn(async move {
            reply.send(meters.name(), meters.measure(&others).await);
        });
    });
    MonitorConfig { peers: Peers::new(monitor, transport), others, measure }
}

/// Whether this node is connected to a majority of all nodes.
fn is_majority_linked(others: &[NodeLink]) -> bool {
    let linked = others.iter().filter(|(_, protocol)| protocol.is_some()).count();
    2 * (linked + 1) > others.len() + 1
}

impl Meters {
    fn name(&self) -> Name {
        Name::of_node(self.node.id(), Role::Outside)
    }

    async fn measure(&self, others: &[NodeLink]) -> Figures {
        let me = self.name();
        let status = timeout(LIMIT, status::collect(&self.replicas, me));
        let room =
            timeout(LIMIT, ask(|reply| self.journal.send(me, JournalMessage::Look { reply })));
        let (status, _) = tokio::join!(status, room);
        let groups: Vec<GroupStatus> = status.ok().flatten().unwrap_or_default();
        let uptime = self.node.uptime();
        let load = self.totals.load(uptime);
        let last = load.last().copied().unwrap_or_default();
        let syncs = self.subscribers.sync_times();
        let sync_us = |time: fn(SyncTimes) -> Duration| Some(time(syncs?).as_micros() as u64);
        Figures {
            version: env!("CARGO_PKG_VERSION").to_string(),
            uptime_s: uptime.as_secs(),
            groups: groups
                .iter()
                .map(|group| of_group(group, is_majority_linked(others)))
                .collect(),
            operations_per_s: per_second(last.commands),
            errors_per_s: per_second(last.errors),
            latency_median_us: last.median_us,
            latency_p99_us: last.p99_us,
            sync_median_us: sync_us(|times| times.median),
            sync_longest_us: sync_us(|times| times.longest),
            disk_free_bytes: self.subscribers.free_bytes(),
            memory_bytes: usage().memory,
            history: history(&load),
        }
    }
}

/// Falls back to `is_majority_linked` while the members are unknown, as in a new group with an
/// empty log.
fn of_group(of: &GroupStatus, is_majority_linked: bool) -> GroupFigures {
    let GroupStatus { group, status, members, .. } = of;
    GroupFigures {
        group: *group,
        leader: status.leader,
        majority: members.as_ref().map_or(is_majority_linked, |members| members.majority),
        ready: status.ready,
        full: status.full,
        applied: status.applied,
    }
}

/// Rounds up, so that a single error is visible.
fn per_second(count: u64) -> u64 {
    count.div_ceil(LOAD_INTERVAL.as_secs())
}

fn history(load: &[LoadInterval]) -> History {
    History {
        interval_ms: LOAD_INTERVAL.as_millis() as u64,
        operations_per_s: load.iter().map(|interval| per_second(interval.commands)).collect(),
        errors_per_s: load.iter().map(|interval| per_second(interval.errors)).collect(),
        latency_median_us: load.iter().map(|interval| interval.median_us).collect(),
        latency_p99_us: load.iter().map(|interval| interval.p99_us).collect(),
    }
}
