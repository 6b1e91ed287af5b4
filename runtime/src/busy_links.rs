//! Keeps a slow link from looking like a dead node.
//!
//! A link carries one message at a time, so heartbeats and replies wait behind a long one. Without this, each new leader
//! would send the message again, and time out in turn.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use quorate_protocol::{Core, NodeId};
use tokio::time::Instant;

use crate::lock::lock;
use crate::{Actor, Context};

/// How long a link counts as busy after its last progress. The sender cannot see the end of a message leave its kernel.
const BUSY_FOR: Duration = Duration::from_secs(1);
/// The delay of a timer that waits for a busy link.
const STEP: Duration = Duration::from_millis(100);
/// The total delay of one timeout. The long messages may be those of other actors.
const DELAY_MAX: Duration = Duration::from_secs(30);

/// The nodes whose links, in either direction, are carrying a long message.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct BusyLinks(Mutex<BTreeMap<NodeId, Instant>>);

impl BusyLinks {
    /// Notes that bytes of a long message have just moved to or from `node`.
    pub fn note(&self, node: NodeId) {
        lock(&self.0).insert(node, Instant::now());
    }

    fn any(&self, is_wanted: impl Fn(NodeId) -> bool) -> bool {
        let mut nodes = lock(&self.0);
        nodes.retain(|_, at| at.elapsed() < BUSY_FOR);
        nodes.keys().any(|node| is_wanted(*node))
    }
}

/// The delayed timers of one core, with the times of their first and last delay.
pub(crate) struct DelayedTimers<T>(BTreeMap<T, (Instant, Instant)>);

impl<T: Clone + Ord> DelayedTimers<T> {
    pub(crate) fn new() -> Self {
        DelayedTimers(BTreeMap::new())
    }

    /// Sets an expired timer again if it waits for a busy link. Returns whether it did.
    pub(crate) fn delay(
        &mut self,
        core: &impl Core<Timer = T>,
        timer: &T,
        ctx: &mut Context<impl Actor<Timer = T>>,
    ) -> bool {
        let former = self.0.remove(timer);
        if !ctx.node().busy_links().any(|node| core.waits_for(timer, node)) {
            return false;
        }
        let now = Instant::now();
        // After a longer gap, the core has set the timer itself.
        let first =
            former.filter(|(_, last)| now < *last + 2 * STEP).map_or(now, |(first, _)| first);
        if now >= first + DELAY_MAX {
            return false;
        }
        self.0.insert(timer.clone(), (first, now));
        ctx.set_timer(timer.clone(), STEP);
        true
    }
}
