//! Compares the nodes' wall clocks, so that a wrong one stamps nothing.

use std::collections::VecDeque;

use quorate_protocol::NodeId;
use quorate_runtime::{Context, HybridClock};

use crate::Archiver;

/// How many of a node's reports count.
const READINGS_MAX: usize = 8;

/// When this node started, by the latest readings of another node's clock.
#[derive(Default)]
pub(crate) struct Readings(VecDeque<u64>);

impl Readings {
    /// A report that was delayed tells too early a time, so the latest time counts.
    fn started_ms(&self) -> Option<u64> {
        self.0.iter().copied().max()
    }
}

fn uptime_ms(ctx: &Context<Archiver>) -> u64 {
    ctx.node().uptime().as_millis() as u64
}

impl Archiver {
    pub(crate) fn read_clock(&mut self, node: NodeId, wall_ms: u64, ctx: &Context<Self>) {
        let Readings(all) = self.clocks.entry(node).or_default();
        all.truncate(READINGS_MAX - 1);
        all.push_front(wall_ms.saturating_sub(uptime_ms(ctx)));
        self.agree_on_time(ctx);
    }

    /// When this node started, by the clock of each node that runs.
    fn starts_ms(&self, ctx: &Context<Self>) -> Vec<(NodeId, u64)> {
        let others = self.others(ctx.uptime());
        let others =
            others.filter_map(|(node, _)| Some((node, self.clocks.get(&node)?.started_ms()?)));
        others.chain([(self.me, ctx.node().wall_ms().saturating_sub(uptime_ms(ctx)))]).collect()
    }

    pub(crate) fn agree_on_time(&self, ctx: &Context<Self>) {
        let (nodes, starts) = ((self.wiring.nodes)(), self.starts_ms(ctx));
        let starts = Vec::from_iter(
            starts.iter().filter(|(node, _)| nodes.contains(node)).map(|(_, ms)| *ms),
        );
        if 2 * starts.len() > nodes.len() {
            ctx.node().hybrid_clock().agree(starts);
        }
    }

    /// The time on which the nodes agree, or else this node's own.
    pub(crate) fn now_ms(&self, ctx: &Context<Self>) -> u64 {
        let (wall_ms, agreed_ms) =
            (ctx.node().wall_ms(), ctx.node().hybrid_clock().agreed_ms(uptime_ms(ctx)));
        agreed_ms.filter(|ms| ms.abs_diff(wall_ms) > HybridClock::SKEW_MS_MAX).unwrap_or(wall_ms)
    }

    /// Names the wrong clocks.
    pub(crate) fn clock_problems(&self, ctx: &Context<Self>) -> Vec<String> {
        let Some(agreed_ms) = ctx.node().hybrid_clock().agreed_ms(0) else { return vec![] };
        let ahead_ms = ctx.node().stamp_ms().saturating_sub(self.now_ms(ctx));
        let skews =
            self.starts_ms(ctx).into_iter().map(|(node, ms)| (node, ms.abs_diff(agreed_ms)));
        let wrong = skews.filter(|(_, ms)| *ms > HybridClock::SKEW_MS_MAX).map(|(node, ms)| {
            format!("{node}: its clock differs by {} s from the others', which the archive follows: correct it", ms / 1000)
        });
        // A node's own clock may be ahead of the agreed time by one skew, and behind it by another.
        let ahead = (ahead_ms > 2 * HybridClock::SKEW_MS_MAX).then(|| {
            format!(
                "{}: the archive's time is {} s ahead, because most clocks were: stop the archive, and start it in a new place",
                self.me,
                ahead_ms / 1000
            )
        });
        wrong.chain(ahead).collect()
    }
}
