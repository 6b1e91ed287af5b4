//! `/metrics`: the node's counters as OpenMetrics text.
//!
//! Each actor owns its counters. A scrape copies them into a fresh registry, so one process can
//! host many nodes.

mod archive;
pub(crate) mod classic;
mod families;
mod groups;
mod measured;

use std::{borrow::Cow, fmt, sync::Arc, time::Duration};

use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, text},
    metrics::MetricType,
    registry::Registry,
};
use quorate_cluster::PeerView;
use quorate_gateway::Totals;
use quorate_persistence::JournalSubscribers;
use quorate_protocol::NodeId;
use quorate_rsm::Stages;
use quorate_runtime::{MailboxView, TimingsView};

use self::families::Page;
pub use self::measured::{Host, Measured};
use crate::status::NodeStatus;

/// The content type of [`render`]'s output.
pub(crate) const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The journal's counters.
#[derive(Clone, Debug)]
pub(crate) struct JournalCounts {
    syncs: u64,
    bytes: u64,
    records: u64,
    sync_timings: TimingsView,
}

impl From<&JournalSubscribers> for JournalCounts {
    fn from(subscribers: &JournalSubscribers) -> Self {
        let (syncs, bytes, records) =
            (subscribers.syncs(), subscribers.bytes(), subscribers.records());
        JournalCounts { syncs, bytes, records, sync_timings: subscribers.sync_timings() }
    }
}

/// Everything that one scrape has read.
#[derive(Clone, Debug)]
pub(crate) struct Scrape {
    pub(crate) node: NodeId,
    pub(crate) version: String,
    pub(crate) uptime: Duration,
    pub(crate) actors: Vec<MailboxView>,
    /// `None` for a node without links.
    pub(crate) peers: Option<Vec<PeerView>>,
    pub(crate) journal: JournalCounts,
    pub(crate) gateway: Arc<Totals>,
    pub(crate) stages: Arc<Stages>,
    /// None if measuring the host timed out.
    pub(crate) host: Option<Host>,
    /// None if the rsm did not answer.
    pub(crate) status: Option<NodeStatus>,
    pub(crate) archive: quorate_archive::Status,
}

/// Encodes a scrape as OpenMetrics text.
pub(crate) fn render(scrape: Scrape) -> Result<String, fmt::Error> {
    let node = (Cow::Borrowed("node"), Cow::Owned(scrape.node.to_string()));
    let mut registry = Registry::with_prefix_and_labels("quorate", [node].into_iter());
    registry.register_collector(Box::new(scrape));
    let mut written = String::new();
    text::encode(&mut written, &registry)?;
    Ok(written)
}

impl Collector for Scrape {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let mut page = Page(encoder);
        self.write_node(&mut page)?;
        self.write_actors(&mut page)?;
        if let Some(peers) = &self.peers {
            write_peers(peers, &mut page)?;
        }
        if let Some(host) = &self.host {
            host.write(&mut page)?;
        }
        measured::write_gateway(&self.gateway, &mut page)?;
        measured::write_stages(&self.stages, &mut page)?;
        self.write_journal(&mut page)?;
        archive::write(&self.archive, &mut page)?;
        self.write_rsm(&mut page)
    }
}

impl Scrape {
    fn write_node(&self, page: &mut Page<'_>) -> fmt::Result {
        let help = "The version of quorate that runs here";
        let mut build = page.0.encode_descriptor("build", help, None, MetricType::Info)?;
        build.encode_info(&[("version", self.version.as_str())])?;
        page.gauge("uptime_seconds", "Time since the node started", self.uptime.as_secs_f64())
    }

    fn write_actors(&self, page: &mut Page<'_>) -> fmt::Result {
        let kinds = || {
            self.actors.iter().flat_map(|view| {
                let name = view.actor.name.as_str();
                view.kinds.iter().map(move |kind| ([("actor", name), ("kind", kind.kind)], kind))
            })
        };
        page.counters(
            "actor_messages_enqueued",
            "Messages put into an actor's mailbox; AskStatus is sent to the rsm by each scrape",
            kinds().map(|(labels, kind)| (labels, kind.enqueued)),
        )?;
        page.counters(
            "actor_messages_handled",
            "Messages taken out of an actor's mailbox",
            kinds().map(|(labels, kind)| (labels, kind.handled)),
        )?;
        let actors =
            || self.actors.iter().map(|view| ([("actor", view.actor.name.as_str())], &view.actor));
        page.gauges(
            "actor_mailbox_depth",
            "Messages that wait in an actor's mailbox",
            actors().map(|(labels, actor)| (labels, actor.depth as f64)),
        )?;
        let seconds = |ns: u64| Duration::from_nanos(ns).as_secs_f64();
        page.gauges(
            "actor_busy_seconds",
            "How long an actor has been working on its current message, 0 for none",
            actors().map(|(labels, actor)| {
                (labels, actor.busy.as_ref().map_or(0.0, |busy| seconds(busy.age_ns)))
            }),
        )?;
        page.counters(
            "actor_restarts",
            "Restarts of an actor after a panic or an injected crash",
            actors().map(|(labels, actor)| (labels, actor.restarts)),
        )
    }

    fn write_journal(&self, page: &mut Page<'_>) -> fmt::Result {
        let JournalCounts { syncs, bytes, records, sync_timings } = &self.journal;
        page.counter("journal_syncs", "Group commits: one write and one sync each", *syncs)?;
        page.counter("journal_bytes", "Bytes of the group commits", *bytes)?;
        page.counter("journal_records", "Records in the group commits", *records)?;
        let help = "How long the syncs of the group commits took";
        page.histogram("journal_sync_duration_seconds", help, sync_timings.clone())
    }

    fn write_rsm(&self, page: &mut Page<'_>) -> fmt::Result {
        let answered = if self.status.is_some() { 1.0 } else { 0.0 };
        let help =
            "1 if the rsm answered this scrape in time; otherwise its other metrics are missing";
        page.gauge("rsm_answered", help, answered)?;
        let Some(NodeStatus { whole: rsm, groups }) = &self.status else { return Ok(()) };
        groups::write(self.node, groups, page)?;
        let flag = |is: bool| if is { 1.0 } else { 0.0 };
        let leader = f64::from(rsm.leader.unwrap_or_default());
        page.gauge("rsm_ready", "1 when the state has been recovered", flag(rsm.ready))?;
        let help = "1 while writes are refused because a majority of the disks are full";
        page.gauge("rsm_disks_full", help, flag(rsm.full))?;
        page.gauge("rsm_leader", "The leader according to this node, or 0 if unknown", leader)?;
        page.gauge("rsm_applied", "Last index applied", rsm.applied as f64)?;
        let help = "Last index in a durable checkpoint";
        page.gauge("rsm_checkpointed", help, rsm.checkpointed as f64)?;
        let help = "Bytes of the log since the last checkpoint was begun";
        page.gauge("rsm_log_bytes", help, rsm.log_bytes as f64)?;
        page.counter("rsm_checkpoints_taken", "Checkpoints made since the rsm started", rsm.taken)?;
        let help = "Checkpoints installed from other nodes since the rsm started";
        page.counter("rsm_checkpoints_installed", help, rsm.installed)?;
        page.gauge("rsm_waiting", "Pending commands and reads", rsm.waiting as f64)?;
        let help = "Commands applied since the rsm started, duplicates not counted";
        page.counter("rsm_commands", help, rsm.commands)?;
        page.counter("rsm_duplicates", "Duplicates found since the rsm started", rsm.duplicates)
    }
}

fn write_peers(peers: &[PeerView], page: &mut Page<'_>) -> fmt::Result {
    let named: Vec<(String, &PeerView)> =
        peers.iter().map(|view| (view.node.to_string(), view)).collect();
    let sent = || {
        named.iter().flat_map(|(peer, view)| {
            let labels = |what| [("peer", peer.as_str()), ("kind", what)];
            view.sent.iter().map(move |tally| (labels(tally.what.as_str()), tally))
        })
    };
    let received = || {
        named.iter().flat_map(|(peer, view)| {
            let labels = |what| [("peer", peer.as_str()), ("actor", what)];
            view.received.iter().map(move |tally| (labels(tally.what.as_str()), tally))
        })
    };
    page.counters(
        "cluster_sent_parcels",
        "Messages sent to a peer, by kind",
        sent().map(|(labels, tally)| (labels, tally.envelopes)),
    )?;
    page.counters(
        "cluster_sent_bytes",
        "Bytes of the messages sent to a peer, headers included",
        sent().map(|(labels, tally)| (labels, tally.bytes)),
    )?;
    page.counters(
        "cluster_received_parcels",
        "Messages received from a peer, by destination actor",
        received().map(|(labels, tally)| (labels, tally.envelopes)),
    )?;
    page.counters(
        "cluster_received_bytes",
        "Bytes of the messages received from a peer, headers included",
        received().map(|(labels, tally)| (labels, tally.bytes)),
    )?;
    page.counters(
        "cluster_dropped_parcels",
        "Messages to or from a peer that were lost here; n0 stands for all unknown nodes",
        named.iter().flat_map(|(peer, view)| {
            view.dropped.iter().map(move |(reason, count)| {
                ([("peer", peer.as_str()), ("reason", reason.as_str())], *count)
            })
        }),
    )?;
    let each = |count: fn(&PeerView) -> u64| {
        named.iter().map(move |(peer, view)| ([("peer", peer.as_str())], count(view)))
    };
    page.counters(
        "cluster_connects",
        "Times the link was established",
        each(|view| view.connects),
    )?;
    page.counters("cluster_refusals", "Handshakes refused here", each(|view| view.refusals))?;
    let help = "Handshakes refused by the peer";
    page.counters("cluster_refusals_by_peer", help, each(|view| view.refusals_by_it))?;
    page.counters("cluster_alarms", "Protocol violations by the peer", each(|view| view.alarms))?;
    page.gauges(
        "cluster_link_up",
        "1 if the link to a peer works in both directions",
        named.iter().filter_map(|(peer, view)| {
            Some(([("peer", peer.as_str())], f64::from(view.is_linked?)))
        }),
    )?;
    let waiting = each(|view| view.queued_bytes).map(|(labels, bytes)| (labels, bytes as f64));
    page.gauges("cluster_queued_bytes", "Bytes queued for the link", waiting)
}
