//! Compares the nodes' wall clocks, so that a wrong one stamps nothing.

use std::collections::VecDeque;

use quorate_protocol::NodeId;

use super::{ArchiverCore, Effect};
use crate::limits::SKEW_MS_MAX;

/// How many of a node's reports count.
const READINGS_MAX: usize = 8;

/// When this node started, by the latest readings of another node's clock.
#[derive(Default)]
pub(super) struct Readings(VecDeque<u64>);

impl Readings {
    /// A report that was delayed tells too early a time, so the latest time counts.
    fn started_ms(&self) -> Option<u64> {
        self.0.iter().copied().max()
    }
}

impl ArchiverCore {
    fn uptime_ms(&self) -> u64 {
        self.now.uptime.as_millis() as u64
    }

    pub(super) fn read_clock(&mut self, node: NodeId, wall_ms: u64) {
        let started_ms = wall_ms.saturating_sub(self.uptime_ms());
        let Readings(all) = self.clocks.entry(node).or_default();
        all.truncate(READINGS_MAX - 1);
        all.push_front(started_ms);
        self.agree_on_time();
    }

    /// When this node started, by the clock of each node that runs.
    fn starts_ms(&self) -> Vec<(NodeId, u64)> {
        let others = self.others();
        let others =
            others.filter_map(|(node, _)| Some((node, self.clocks.get(&node)?.started_ms()?)));
        others.chain([(self.me, self.now.wall_ms.saturating_sub(self.uptime_ms()))]).collect()
    }

    pub(super) fn agree_on_time(&mut self) {
        let (nodes, starts) = (&self.now.nodes, self.starts_ms());
        let starts = Vec::from_iter(
            starts.iter().filter(|(node, _)| nodes.contains(node)).map(|(_, ms)| *ms),
        );
        if 2 * starts.len() > nodes.len() {
            self.out.push(Effect::Agree(starts));
        }
    }

    /// The time on which the nodes agree, or else this node's own.
    pub(super) fn now_ms(&self) -> u64 {
        let (wall_ms, agreed_ms) =
            (self.now.wall_ms, self.now.started_ms.map(|ms| ms + self.uptime_ms()));
        agreed_ms.filter(|ms| ms.abs_diff(wall_ms) > SKEW_MS_MAX).unwrap_or(wall_ms)
    }

    /// Names the wrong clocks.
    pub(super) fn clock_problems(&self) -> Vec<String> {
        let Some(agreed_ms) = self.now.started_ms else { return vec![] };
        let ahead_ms = self.now.stamp_ms.saturating_sub(self.now_ms());
        let skews = self.starts_ms().into_iter().map(|(node, ms)| (node, ms.abs_diff(agreed_ms)));
        let wrong = skews.filter(|(_, ms)| *ms > SKEW_MS_MAX).map(|(node, ms)| {
            format!("{node}: its clock differs by {} s from the others', which the archive follows: correct it", ms / 1000)
        });
        // A node's own clock may be ahead of the agreed time by one skew, and behind it by another.
        let ahead = (ahead_ms > 2 * SKEW_MS_MAX).then(|| {
            format!(
                "{}: the archive's time is {} s ahead, because most clocks were: stop the archive, and start it in a new place",
                self.me,
                ahead_ms / 1000
            )
        });
        wrong.chain(ahead).collect()
    }
}
