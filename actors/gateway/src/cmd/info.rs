//! INFO: the fields that clients and people look for.

use std::sync::LazyLock;

use std::{fmt::Write, time::Duration};

use super::sentinel::NAME;
use super::spec::{Call, Spec};
use super::{Action, action::ParseResult};
use crate::bottleneck::CROWDS_MAX;
use crate::channels::Kind;
use crate::resp::Value;
use crate::{CommandStats, Keys};

pub(super) const COMMANDS: &[Spec] = &[Spec::new("info", -1, "server", info)
    .flags("loading stale")
    .says("[section...]", "Describes this node")];

type Section = (&'static str, fn(&Call<'_>) -> Vec<(&'static str, String)>);

const SECTIONS: &[Section] = &[
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", persistence),
    ("Stats", stats),
    ("Replication", replication),
    ("Sentinel", sentinel),
    ("CPU", processor),
    ("Modules", modules),
    ("Errorstats", error_stats),
    ("Cluster", cluster),
    ("Keyspace", keyspace),
];

type LongSection = (&'static str, fn(&CommandStats) -> Vec<String>);

/// Sections that INFO shows only when asked for by name, or for all.
const LONG_SECTIONS: &[LongSection] =
    &[("Commandstats", CommandStats::calls), ("Latencystats", CommandStats::latencies)];

fn info(call: &mut Call<'_>) -> ParseResult {
    let is_named =
        |words: &[&str]| (1..call.len()).any(|at| words.iter().any(|word| call.is(at, word)));
    let wanted = |name: &str| call.len() == 1 || is_named(&["default", "all", "everything", name]);
    let mut text = String::new();
    // A sentinel is not a master, so it has no replication section.
    let other = if call.session.is_at_sentinel { "Replication" } else { "Sentinel" };
    for (name, fields) in SECTIONS.iter().filter(|(name, _)| wanted(name) && *name != other) {
        if !text.is_empty() {
            text.push_str("\r\n");
        }
        // Writing into a String cannot fail.
        let _ = write!(text, "# {name}\r\n");
        for (field, value) in fields(call) {
            let _ = write!(text, "{field}:{value}\r\n");
        }
    }
    for (name, lines) in LONG_SECTIONS {
        if is_named(&["all", "everything", name]) {
            let lines = lines(&call.node.commands).into_iter().map(|line| line + "\r\n");
            let before = if text.is_empty() { "" } else { "\r\n" };
            let _ = write!(text, "{before}# {name}\r\n{}", lines.collect::<String>());
        }
    }
    Ok(Action::Answer(Value::Verbatim(text.into())))
}

fn modules(_: &Call<'_>) -> Vec<(&'static str, String)> {
    super::server::MODULES
        .map(|(name, version)| ("module", format!("name={name},ver={version},api=1,filters=0")))
        .into()
}

fn server(Call { node, session, .. }: &Call<'_>) -> Vec<(&'static str, String)> {
    vec![
        ("redis_version", crate::node::REDIS_VERSION.into()),
        ("quorate_version", node.program.version.clone()),
        ("redis_mode", session.mode(node).into()),
        ("availability_zone", node.topology.zone.clone().unwrap_or_default()),
        ("os", node.program.system.clone()),
        ("arch_bits", usize::BITS.to_string()),
        ("process_id", node.program.process_id.to_string()),
        ("run_id", node.topology.own().id.clone()),
        ("tcp_port", node.topology.own().port.to_string()),
        ("server_time_usec", node.now_us.to_string()),
        ("uptime_in_seconds", node.uptime_s.to_string()),
        ("uptime_in_days", (node.uptime_s / 86_400).to_string()),
        ("quorate_replicas_hang", u8::from(node.replicas.hang()).to_string()),
        ("quorate_replica_reports", node.replicas.reports.to_string()),
    ]
}

const CROWDS: [&str; CROWDS_MAX] = ["quorate_crowd0", "quorate_crowd1", "quorate_crowd2"];

fn clients(Call { node, .. }: &Call<'_>) -> Vec<(&'static str, String)> {
    let bottleneck = node.gauges.bottleneck.as_ref();
    let crowds = bottleneck.iter().flat_map(|it| &it.crowds).map(|crowd| {
        format!("client={},command={},waiting={}", crowd.client, crowd.command, crowd.waiting)
    });
    let mut fields = vec![
        ("connected_clients", node.counters.clients.to_string()),
        ("maxclients", node.clients_max.to_string()),
        ("client_recent_max_input_buffer", node.gauges.client_input_max.to_string()),
        ("client_recent_max_output_buffer", node.gauges.client_output_max.to_string()),
        ("tracking_clients", node.gauges.tracking_clients.to_string()),
        ("blocked_clients", node.gauges.blocked_clients.to_string()),
        ("quorate_waiting_clients", node.gauges.waiting_clients.to_string()),
        ("quorate_waited_usec", node.gauges.waited.as_micros().to_string()),
        ("quorate_limited_by", bottleneck.map_or("none", |it| it.limit).into()),
    ];
    fields.extend(CROWDS.into_iter().zip(crowds));
    fields.extend(node.plaintext_clients.as_ref().map(|hosts| {
        (
            "quorate_plaintext_clients",
            Vec::from_iter(hosts.iter().map(ToString::to_string)).join(" "),
        )
    }));
    fields
}

/// Formats a byte count in Redis' human-readable form.
fn human(bytes: u64) -> String {
    match bytes.checked_ilog2().unwrap_or(0) / 10 {
        0 => format!("{bytes}B"),
        1 => format!("{:.2}K", bytes as f64 / 1024.0),
        2 => format!("{:.2}M", bytes as f64 / 1_048_576.0),
        _ => format!("{:.2}G", bytes as f64 / 1_073_741_824.0),
    }
}

fn memory(Call { node, .. }: &Call<'_>) -> Vec<(&'static str, String)> {
    let (resident, peak) = (node.usage.memory, node.usage.memory_peak);
    let all = node.usage.memory_of_machine;
    let (scripts, script_bytes) = node.scripts.size();
    let mut fields = vec![
        ("used_memory", resident.to_string()),
        ("used_memory_human", human(resident)),
        ("used_memory_rss", resident.to_string()),
        ("used_memory_rss_human", human(resident)),
        ("used_memory_peak", peak.to_string()),
        ("used_memory_peak_human", human(peak)),
        ("used_memory_overhead", resident.saturating_sub(node.replicas.bytes()).to_string()),
        ("used_memory_dataset", node.replicas.bytes().to_string()),
        ("total_system_memory", all.to_string()),
        ("total_system_memory_human", human(all)),
        ("used_memory_scripts_eval", script_bytes.to_string()),
        ("number_of_cached_scripts", scripts.to_string()),
        ("maxmemory", node.replicas.keyspace().limit.bytes.to_string()),
        ("maxmemory_human", human(node.replicas.keyspace().limit.bytes)),
        ("maxmemory_policy", node.replicas.keyspace().limit.policy.name().into()),
        // Packed collections and values on disk can make this more than the process has.
        ("maxmemory_used", node.replicas.keyspace().limited_bytes.to_string()),
        (
            "mem_not_counted_for_evict",
            resident.saturating_sub(node.replicas.keyspace().limited_bytes).to_string(),
        ),
        ("quorate_memory_full", u8::from(node.replicas.keyspace().is_beyond_capacity).to_string()),
        ("mem_clients_normal", node.gauges.client_bytes.to_string()),
    ];
    if let Some(cold) = node.replicas.cold {
        let figures = [
            ("cold_keys", cold.keys),
            ("cold_bytes", cold.bytes),
            ("cold_resident_bytes", cold.resident_bytes),
            ("cold_resident_bytes_max", cold.resident_bytes_max),
            ("cold_cache_bytes", cold.cache_bytes),
            ("cold_cache_hits", cold.hits),
            ("cold_cache_misses", cold.misses),
        ];
        fields.extend(figures.map(|(name, figure)| (name, figure.to_string())));
    }
    fields
}

/// The log is what Redis calls the append-only file, and a snapshot is its RDB file.
fn persistence(Call { node, .. }: &Call<'_>) -> Vec<(&'static str, String)> {
    let persistence = node.replicas.persistence();
    vec![
        ("loading", u8::from(node.replicas.is_loading()).to_string()),
        ("rdb_changes_since_last_save", persistence.entries.to_string()),
        ("rdb_last_save_time", node.replicas.snapshot_s().to_string()),
        ("rdb_saves", persistence.snapshots.to_string()),
        ("aof_enabled", "1".into()),
        ("aof_last_write_status", if persistence.is_full { "err" } else { "ok" }.into()),
        ("aof_current_size", persistence.log_bytes.to_string()),
    ]
}

fn stats(Call { node, .. }: &Call<'_>) -> Vec<(&'static str, String)> {
    let counters = &node.counters;
    let subjects = |kind| node.channels.len(kind).to_string();
    let kilobytes = |bytes: u64| format!("{:.2}", bytes as f64 / 1024.0);
    vec![
        ("total_connections_received", counters.connections.to_string()),
        ("total_commands_processed", counters.commands.to_string()),
        ("instantaneous_ops_per_sec", node.rates.commands.to_string()),
        ("total_net_input_bytes", counters.input_bytes.to_string()),
        ("total_net_output_bytes", counters.output_bytes.to_string()),
        ("instantaneous_input_kbps", kilobytes(node.rates.input_bytes)),
        ("instantaneous_output_kbps", kilobytes(node.rates.output_bytes)),
        ("rejected_connections", counters.rejected.to_string()),
        ("expired_keys", counters.expired.to_string()),
        ("evicted_keys", counters.evicted.to_string()),
        ("keyspace_hits", counters.hits.to_string()),
        ("keyspace_misses", counters.misses.to_string()),
        ("pubsub_channels", subjects(Kind::Channel)),
        ("pubsub_patterns", subjects(Kind::Pattern)),
        ("pubsubshard_channels", subjects(Kind::Shard)),
        ("tracking_total_keys", node.gauges.tracked_keys.to_string()),
        ("tracking_total_items", node.gauges.tracking_readers.to_string()),
        ("tracking_total_prefixes", node.gauges.tracking_prefixes.to_string()),
        ("total_error_replies", counters.errors.total().to_string()),
        ("total_reads_processed", counters.socket_reads.to_string()),
        ("total_writes_processed", counters.socket_writes.to_string()),
    ]
}

/// Quorate does not use Redis replication. The section lists no replicas, so that no tool tries to
/// promote one.
fn replication(Call { node, .. }: &Call<'_>) -> Vec<(&'static str, String)> {
    vec![
        ("role", "master".into()),
        ("connected_slaves", node.topology.connected_replicas().to_string()),
    ]
}

fn sentinel(Call { node, session, .. }: &Call<'_>) -> Vec<(&'static str, String)> {
    let master = node.topology.master();
    let (host, port) = (session.host_of(master), master.port);
    let status = if master.alive { "ok" } else { "sdown" };
    let sentinels = node.members().filter(|member| member.alive).count();
    let master =
        format!("name={NAME},status={status},address={host}:{port},slaves=0,sentinels={sentinels}");
    vec![("sentinel_masters", "1".into()), ("master0", master)]
}

fn processor(Call { node, .. }: &Call<'_>) -> Vec<(&'static str, String)> {
    let seconds = |time: Duration| format!("{:.6}", time.as_secs_f64());
    vec![("used_cpu_sys", seconds(node.usage.system)), ("used_cpu_user", seconds(node.usage.user))]
}

/// Error reply counts, by error prefix.
fn error_stats(Call { node, .. }: &Call<'_>) -> Vec<(&'static str, String)> {
    node.counters.errors.each().map(|(field, count)| (field, format!("count={count}"))).collect()
}

fn cluster(Call { node, .. }: &Call<'_>) -> Vec<(&'static str, String)> {
    vec![("cluster_enabled", u8::from(node.redirects()).to_string())]
}

static DATABASES: LazyLock<Vec<String>> =
    LazyLock::new(|| (0..=u8::MAX).map(|number| format!("db{number}")).collect());

/// The databases that have keys. Cluster clients sum over the leaders, so each node counts the same
/// keys as its DBSIZE.
fn keyspace(Call { node, .. }: &Call<'_>) -> Vec<(&'static str, String)> {
    let topology = &node.topology;
    let leads = |group| node.redirects() && topology.leader(group) == Some(topology.own().node);
    let leads_any = topology.configuration().owners.iter().any(|group| leads(*group));
    let keys = node.replicas.keys_of(|group| !leads_any || leads(group));
    let databases = DATABASES.iter().map(String::as_str).zip(keys);
    let line = |Keys { count, expires }| format!("keys={count},expires={expires}");
    databases.filter(|(_, keys)| keys.count > 0).map(|(name, keys)| (name, line(keys))).collect()
}
