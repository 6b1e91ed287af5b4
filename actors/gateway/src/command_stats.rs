//! Call counts and latencies per command, for INFO and LATENCY HISTOGRAM.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;

use crate::resp::Value;

/// Significant digits of reported latencies.
const DIGITS: u8 = 2;
/// The upper bound of the first histogram bucket, in nanoseconds. Each further bucket doubles it.
const FIRST_NS: u64 = 1024;

/// How a command accesses the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}

/// A completed command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Completion {
    pub(crate) command: &'static str,
    /// `None` if the command did not use the store.
    pub(crate) access: Option<Access>,
    pub(crate) took_us: u64,
    /// The command was rejected before execution.
    pub(crate) is_rejected: bool,
    /// Its answer is an error.
    pub(crate) has_failed: bool,
}

#[derive(Clone, Debug, PartialEq)]
struct Stats {
    calls: u64,
    us: u64,
    rejected: u64,
    failed: u64,
    took_ns: Histogram<u32>,
}

impl Default for Stats {
    fn default() -> Stats {
        let took_ns = Histogram::new(DIGITS).expect("it can have 0 to 5 digits");
        Stats { calls: 0, us: 0, rejected: 0, failed: 0, took_ns }
    }
}

/// Statistics per command since the node started, or since CONFIG RESETSTAT.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct CommandStats(BTreeMap<&'static str, Stats>);

impl Eq for CommandStats {}

impl CommandStats {
    pub(crate) fn add(&mut self, answered: Completion) {
        let Completion { command, took_us, is_rejected, has_failed, .. } = answered;
        let stats = self.0.entry(command).or_default();
        if is_rejected {
            stats.rejected += 1;
            return;
        }
        stats.calls += 1;
        stats.us += took_us;
        stats.failed += u64::from(has_failed);
        // Recording fails only for durations far beyond any real latency.
        let _ = stats.took_ns.record(took_us * 1000);
    }

    /// The lines of INFO commandstats.
    pub(crate) fn calls(&self) -> Vec<String> {
        let line = |(command, stats): (&&str, &Stats)| {
            let Stats { calls, us, rejected, failed, .. } = stats;
            let each = *us as f64 / (*calls).max(1) as f64;
            format!(
                "cmdstat_{command}:calls={calls},usec={us},usec_per_call={each:.2},rejected_calls={rejected},\
                 failed_calls={failed}"
            )
        };
        self.0.iter().map(line).collect()
    }

    /// The lines of INFO latencystats.
    pub(crate) fn latencies(&self) -> Vec<String> {
        let called = self.0.iter().filter(|(_, stats)| stats.calls > 0);
        let line = |(command, stats): (&&str, &Stats)| {
            let at = |part: f64| stats.took_ns.value_at_quantile(part) as f64 / 1000.0;
            let [median, late, latest] = [0.5, 0.99, 0.999].map(at);
            format!(
                "latency_percentiles_usec_{command}:p50={median:.3},p99={late:.3},p99.9={latest:.3}"
            )
        };
        called.map(line).collect()
    }

    /// The answer to LATENCY HISTOGRAM about these commands, or all if none is named.
    pub(crate) fn histogram(&self, names: &[String]) -> Value {
        let is_asked = |command: &str| {
            // A command's name also selects its subcommands.
            let own = command.split('|').next().unwrap_or_default();
            names.is_empty() || names.iter().any(|name| name == command || name == own)
        };
        let called = self.0.iter().filter(|(name, stats)| stats.calls > 0 && is_asked(name));
        let describe = |(command, stats): (&&'static str, &Stats)| {
            let mut sum = 0;
            let steps = stats.took_ns.iter_log(FIRST_NS, 2.0).filter_map(|step| {
                let count = step.count_since_last_iteration();
                sum += count;
                let us = step.value_iterated_to() / 1000;
                (count > 0).then(|| (Value::count(us), Value::count(sum)))
            });
            let steps = Value::Map(steps.collect());
            let calls = (Value::bulk("calls"), Value::count(stats.calls));
            let stats = Value::Map(vec![calls, (Value::bulk("histogram_usec"), steps)]);
            (Value::bulk(*command), stats)
        };
        Value::Map(called.map(describe).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answered(command: &'static str, took_us: u64, is_rejected: bool) -> Completion {
        Completion { command, access: None, took_us, is_rejected, has_failed: took_us == 0 }
    }

    #[test]
    fn command_stats_and_histograms_use_the_redis_format() {
        let mut stats = CommandStats::default();
        for (command, took_us) in
            [("get", 0), ("get", 3), ("get", 3), ("get", 900), ("client|list", 1)]
        {
            stats.add(answered(command, took_us, false));
        }
        stats.add(answered("get", 7, true));
        let get =
            "cmdstat_get:calls=4,usec=906,usec_per_call=226.50,rejected_calls=1,failed_calls=1";
        assert_eq!(stats.calls()[1], get);
        let latencies = &stats.latencies()[1];
        assert!(latencies.starts_with("latency_percentiles_usec_get:p50=3.0"), "{latencies}");
        let counts = |pairs: &[(u64, u64)]| {
            let pairs = pairs.iter().map(|(us, sum)| (Value::count(*us), Value::count(*sum)));
            Value::Map(pairs.collect())
        };
        let of = |name: &'static str, calls, pairs: &[(u64, u64)]| {
            let calls = (Value::bulk("calls"), Value::count(calls));
            let steps = (Value::bulk("histogram_usec"), counts(pairs));
            (Value::bulk(name), Value::Map(vec![calls, steps]))
        };
        let (list, get) =
            (of("client|list", 1, &[(1, 1)]), of("get", 4, &[(1, 1), (4, 3), (1048, 4)]));
        assert_eq!(stats.histogram(&[]), Value::Map(vec![list.clone(), get]));
        assert_eq!(stats.histogram(&["client".into(), "none".into()]), Value::Map(vec![list]));
    }
}
