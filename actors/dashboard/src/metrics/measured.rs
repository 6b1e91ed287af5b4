//! Request metrics and host resource usage.

use std::{fmt, sync::Arc};

use quorate_gateway::{LIMITS, Totals, Usage};
use quorate_rsm::Stages;

use super::families::Page;

/// The sources of request and host metrics.
#[derive(Clone)]
pub struct Measured {
    /// The gateway's counters.
    pub gateway: Arc<Totals>,
    /// The replicas' timings.
    pub stages: Arc<Stages>,
    /// Measures the host. It may block for a long time if a disk hangs.
    pub host: Arc<dyn Fn() -> Host + Send + Sync>,
}

/// A node's resource usage, and the resources left on its host.
#[derive(Clone, Copy, Debug, Default)]
pub struct Host {
    /// Memory and CPU usage.
    pub usage: Usage,
    /// Free bytes on the data directory's disk; `None` if unknown.
    pub disk_available: Option<u64>,
    /// When the certificate of the node expires, in seconds since 1970; `None`: it has none.
    pub certificate_expires: Option<u64>,
}

impl Host {
    pub(super) fn write(&self, page: &mut Page<'_>) -> fmt::Result {
        let Host { usage, disk_available, certificate_expires } = self;
        let help = "Memory used by the process";
        page.gauge("process_memory_bytes", help, usage.memory as f64)?;
        let help = "CPU time used by the process";
        page.counter("process_cpu_seconds", help, (usage.user + usage.system).as_secs_f64())?;
        let help =
            "1 while writes that need more memory are refused because the machine is low on memory";
        page.gauge("process_memory_short", help, f64::from(usage.is_memory_short))?;
        if let Some(bytes) = disk_available {
            let help = "Free space on the disk of the data directory";
            page.gauge("disk_available_bytes", help, *bytes as f64)?;
        }
        if let Some(seconds) = certificate_expires {
            let help = "When the certificate of this node expires, in seconds since 1970";
            page.gauge("certificate_expiry_timestamp_seconds", help, *seconds as f64)?;
        }
        Ok(())
    }
}

pub(super) fn write_gateway(totals: &Totals, page: &mut Page<'_>) -> fmt::Result {
    let counters = totals.counters();
    page.histograms(
        "gateway_command_duration_seconds",
        "Latency of store commands, from parsing to reply",
        [("read", totals.reads()), ("write", totals.writes())]
            .into_iter()
            .map(|(access, view)| ([("access", access)], view)),
    )?;
    page.gauge("gateway_clients", "Clients that are connected", counters.clients as f64)?;
    let help = "Clients whose commands wait for admission";
    page.gauge("gateway_waiting_clients", help, totals.waiting_clients() as f64)?;
    let help = "Time that clients have waited for admission";
    page.counter("gateway_waited_seconds", help, totals.waited().as_secs_f64())?;
    let limit = totals.bottleneck().map(|it| it.limit);
    page.gauges(
        "gateway_limited",
        "1 for what limits the node while clients wait for admission",
        LIMITS.into_iter().map(|by| ([("by", by)], f64::from(limit == Some(by)))),
    )?;
    let help = "Connections received, including refused ones";
    page.counter("gateway_connections", help, counters.connections)?;
    let help = "Clients that were refused, because clients_max were connected";
    page.counter("gateway_clients_refused", help, counters.rejected)?;
    page.counter("gateway_commands", "Commands that were answered", counters.commands)?;
    page.counters(
        "gateway_errors",
        "Error replies, by error prefix",
        counters.errors.by_word().map(|(word, count)| ([("kind", word)], count)),
    )?;
    page.counter("gateway_received_bytes", "Bytes read from clients", counters.input_bytes)?;
    page.counter("gateway_sent_bytes", "Bytes written to clients", counters.output_bytes)?;
    page.counter("gateway_hits", "Reads of existing keys", counters.hits)?;
    page.counter("gateway_misses", "Reads of missing keys", counters.misses)
}

pub(super) fn write_stages(stages: &Stages, page: &mut Page<'_>) -> fmt::Result {
    let each = [
        ("queued", stages.queued.view()),
        ("chosen", stages.chosen.view()),
        ("applied", stages.applied.view()),
    ];
    page.histograms(
        "rsm_stage_duration_seconds",
        "Stages of a write, once for each batch: until it is proposed, from then until it is chosen, from then until \
         it is applied",
        each.into_iter().map(|(stage, view)| ([("stage", stage)], view)),
    )?;
    let help = "Time from the start of a snapshot until it is on disk";
    page.histogram("rsm_snapshot_duration_seconds", help, stages.snapshots.view())?;
    let help = "Leader changes, including from no known leader";
    page.counter("rsm_leader_changes", help, stages.leader_changes())
}
