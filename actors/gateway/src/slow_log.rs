//! Slow commands, for SLOWLOG and LATENCY.
//!
//! A command's duration runs from parsing until its reply is known. It includes waiting for disks
//! and other nodes.

use std::collections::VecDeque;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::{NodeInfo, resp::Value, session::NO_COMMAND};

/// Maximum number of arguments that are shown, as in Redis.
const ARGUMENTS_MAX: usize = 32;
/// Maximum bytes shown per argument.
const ARGUMENT_BYTES_MAX: usize = 128;
/// Maximum number of samples. Each is the slowest command of one second.
const SAMPLES_MAX: usize = 160;
/// Seconds that LATENCY GRAPH shows, and the length of its longest bar.
const BARS_MAX: usize = 30;
const BAR: u64 = 50;
/// The only monitored latency event: Redis' name for a slow command.
const EVENT: &str = "command";

/// A SLOWLOG or LATENCY request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SlowLogCall {
    /// SLOWLOG GET: this many of the newest entries, or all if `None`.
    Get(Option<usize>),
    /// SLOWLOG LEN.
    Len,
    /// SLOWLOG RESET.
    Reset,
    /// LATENCY LATEST.
    Latest,
    /// LATENCY HISTORY, of an event.
    History(Bytes),
    /// LATENCY RESET, of these events or of all.
    ResetLatency(Vec<Bytes>),
    /// LATENCY GRAPH, of an event.
    Graph(Bytes),
    /// LATENCY DOCTOR.
    Doctor,
}

/// The start record of a command in flight.
#[derive(Clone, Debug)]
pub(crate) struct CommandStart {
    /// Its name in the table.
    pub(crate) command: &'static str,
    /// In microseconds since 1970.
    at_us: u64,
    /// Its name and its first arguments.
    shown: SmallVec<Bytes, 3>,
    /// How many arguments it has, its name included.
    args: usize,
}

impl CommandStart {
    pub(crate) fn new(args: &[Bytes], node: &NodeInfo) -> CommandStart {
        let count = if args.len() > ARGUMENTS_MAX { ARGUMENTS_MAX - 1 } else { args.len() };
        let shown = args[..count].iter().cloned().collect();
        CommandStart { command: NO_COMMAND, at_us: node.now_us, shown, args: args.len() }
    }

    /// The time elapsed since the command started.
    pub(crate) fn took_us(&self, node: &NodeInfo) -> u64 {
        node.now_us.saturating_sub(self.at_us)
    }

    /// Returns a log entry if the completed command reached a threshold.
    pub(crate) fn end(&self, node: &NodeInfo) -> Option<SlowCommand> {
        let (took_us, settings) = (self.took_us(node), node.settings);
        let is_slow = u64::try_from(settings.slower_than_us).is_ok_and(|most| took_us >= most);
        let is_late = settings.latency_ms > 0 && took_us >= settings.latency_ms * 1000;
        (is_slow || is_late).then(|| {
            // The arguments from this index may hold passwords.
            let secrets = match self.command {
                "auth" => 1,
                "hello" => 2,
                "acl|setuser" | "config|set" => 3,
                "acl|dryrun" => 4,
                NO_COMMAND | "archive|start" | "members|enroll" | "members|join"
                | "members|url" => 2,
                _ => usize::MAX,
            };
            let shown = |(at, arg): (usize, &Bytes)| match arg.split_at_checked(ARGUMENT_BYTES_MAX)
            {
                _ if at >= secrets => "(redacted)".into(),
                Some((start, rest @ [_, ..])) => {
                    [start, format!("... ({} more bytes)", rest.len()).as_bytes()].concat().into()
                }
                _ => Bytes::copy_from_slice(arg),
            };
            let mut args: Vec<Bytes> = self.shown.iter().enumerate().map(shown).collect();
            if self.args > args.len() {
                args.push(format!("... ({} more arguments)", self.args - args.len()).into());
            }
            SlowCommand { at_us: self.at_us, took_us, is_slow, is_late, args }
        })
    }
}

/// A slow command.
#[derive(Clone, Debug)]
pub(crate) struct SlowCommand {
    at_us: u64,
    took_us: u64,
    /// Whether the command reached the SLOWLOG threshold and the LATENCY threshold, respectively.
    is_slow: bool,
    is_late: bool,
    args: Vec<Bytes>,
}

/// The recent slow commands.
#[derive(Debug, Default)]
pub(crate) struct SlowLog {
    /// The entries in reply format, newest first.
    entries: VecDeque<Value>,
    last: u64,
    /// Pairs of a Unix time in seconds and that second's highest latency in milliseconds.
    samples: VecDeque<(u64, u64)>,
}

impl SlowLog {
    /// Records a client's slow command.
    pub(crate) fn add(&mut self, slow: SlowCommand, (peer, name): (&str, &Bytes), node: &NodeInfo) {
        let second = slow.at_us / 1_000_000;
        if slow.is_late {
            let took_ms = slow.took_us / 1000;
            match self.samples.back_mut() {
                Some((last, most)) if *last == second => *most = took_ms.max(*most),
                _ => self.samples.push_back((second, took_ms)),
            }
            if self.samples.len() > SAMPLES_MAX {
                self.samples.pop_front();
            }
        }
        if slow.is_slow {
            self.entries.push_front(Value::Array(vec![
                Value::count(self.last),
                Value::count(second),
                Value::count(slow.took_us),
                Value::Array(slow.args.into_iter().map(Value::Bulk).collect()),
                Value::bulk(peer.to_string()),
                Value::Bulk(name.clone()),
            ]));
            self.last += 1;
        }
        self.trim(node);
    }

    /// Truncates the log to its configured length.
    pub(crate) fn trim(&mut self, node: &NodeInfo) {
        let most = usize::try_from(node.settings.slow_log_len_max).unwrap_or(usize::MAX);
        self.entries.truncate(most);
    }

    /// Renders the latest samples as a bar chart.
    fn graph(&self, now: u64) -> String {
        let from = self.samples.len().saturating_sub(BARS_MAX);
        let shown = || self.samples.iter().skip(from);
        let most = shown().map(|(_, ms)| *ms).max().unwrap_or_default().max(1);
        let line = |(second, ms): &(u64, u64)| {
            let bar = "#".repeat((ms * BAR).div_ceil(most) as usize);
            format!("{:>6} s ago {ms:>7} ms {bar}\n", now.saturating_sub(*second))
        };
        shown().map(line).collect()
    }

    /// Summarizes the samples for LATENCY DOCTOR.
    fn diagnosis(&self, now: u64, threshold_ms: u64) -> String {
        let count = self.samples.len() as u64;
        let Some((last, _)) = self.samples.back().filter(|_| threshold_ms > 0) else {
            return match threshold_ms {
                0 => "Latency monitoring is off. CONFIG SET latency-monitor-threshold 100 keeps the slowest command of \
                      each second, from 100 ms on.\n"
                    .into(),
                ms => format!("No command of this node took {ms} ms or longer.\n"),
            };
        };
        let sum: u64 = self.samples.iter().map(|(_, ms)| *ms).sum();
        let most = self.samples.iter().map(|(_, ms)| *ms).max().unwrap_or_default();
        format!(
            "In {count} different seconds a command took {threshold_ms} ms or longer: {} ms on average, {most} ms at \
             most. The last time was {} s ago.\nSLOWLOG GET names such commands. A write waits for the disks of a \
             majority of the nodes, and for a new leader when one is lost: each node logs both.\n",
            sum / count,
            now.saturating_sub(*last),
        )
    }

    pub(crate) fn answer(&mut self, call: &SlowLogCall, node: &NodeInfo) -> Value {
        let now = node.now_us / 1_000_000;
        let is_event = |event: &Bytes| event.eq_ignore_ascii_case(EVENT.as_bytes());
        let pair = |(second, ms): &(u64, u64)| [Value::count(*second), Value::count(*ms)];
        match call {
            SlowLogCall::Get(most) => {
                let most = most.unwrap_or(usize::MAX);
                Value::Array(self.entries.iter().take(most).cloned().collect())
            }
            SlowLogCall::Len => Value::count(self.entries.len() as u64),
            SlowLogCall::Reset => {
                self.entries.clear();
                Value::OK
            }
            SlowLogCall::Latest => {
                let most = self.samples.iter().map(|(_, ms)| *ms).max().unwrap_or_default();
                let latest = self.samples.back().map(|last| {
                    let [second, ms] = pair(last);
                    Value::Array(vec![Value::bulk(EVENT), second, ms, Value::count(most)])
                });
                Value::Array(latest.into_iter().collect())
            }
            SlowLogCall::History(event) if is_event(event) => {
                let samples = self.samples.iter().map(|sample| Value::Array(pair(sample).into()));
                Value::Array(samples.collect())
            }
            SlowLogCall::History(_) => Value::Array(vec![]),
            SlowLogCall::Graph(event) if is_event(event) && !self.samples.is_empty() => {
                Value::Verbatim(self.graph(now).into())
            }
            SlowLogCall::Graph(event) => {
                let event = String::from_utf8_lossy(event);
                Value::error(format!("ERR No samples available for event '{event}'"))
            }
            SlowLogCall::Doctor => {
                Value::Verbatim(self.diagnosis(now, node.settings.latency_ms).into())
            }
            SlowLogCall::ResetLatency(events) => {
                let is_meant = events.is_empty() || events.iter().any(is_event);
                let count = u64::from(is_meant && !self.samples.is_empty());
                if is_meant {
                    self.samples.clear();
                }
                Value::count(count)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_graph_and_doctor_report_latency_spikes() {
        let mut log = SlowLog::default();
        let mut node = NodeInfo { now_us: 100_000_000, ..NodeInfo::default() };
        let text = |log: &mut SlowLog, call, node: &NodeInfo| match log.answer(&call, node) {
            Value::Verbatim(text) | Value::Error(text) => String::from_utf8(text.to_vec()).unwrap(),
            other => panic!("{other:?}"),
        };
        assert!(text(&mut log, SlowLogCall::Doctor, &node).contains("monitoring is off"));
        node.settings.latency_ms = 10;
        assert!(text(&mut log, SlowLogCall::Doctor, &node).contains("No command"));
        let graph = || SlowLogCall::Graph("command".into());
        assert!(text(&mut log, graph(), &node).starts_with("ERR No samples"));
        log.samples = [(90, 20), (97, 100)].into();
        let doctor = text(&mut log, SlowLogCall::Doctor, &node);
        assert!(doctor.contains("60 ms on average, 100 ms at most") && doctor.contains("3 s ago"));
        let drawn = text(&mut log, graph(), &node);
        let bars: Vec<usize> = drawn.lines().map(|line| line.matches('#').count()).collect();
        assert_eq!(bars, [10, 50], "{drawn}");
    }
}
