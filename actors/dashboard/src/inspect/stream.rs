//! The trace of all nodes as server-sent events (DASHBOARD-9).

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    time::Duration,
};

use actix_web::body::MessageBody;
use quorate_protocol::NodeId;
use quorate_runtime::TraceBatch;
use tokio::{
    sync::{OwnedSemaphorePermit, mpsc},
    time::{MissedTickBehavior, interval},
};

use super::{
    local::Query,
    queries::{ask, nodes},
    trace_log::{Command, Excerpt, Filter, TracePart, TraceQuery},
};
use crate::{
    answer::streamed,
    client_port::{Caller, Right},
    state::SharedState,
};

/// The highest rate that a reader may ask for, in events per second and node.
pub const RATE_MAX: usize = 20_000;
const BATCHES_PER_S: u32 = 4;
/// How many event ids a stream remembers per node. An excerpt may overlap earlier batches.
const REMEMBERED_MAX: usize = 8192;

/// One reader's position in the traces of the nodes.
pub(super) struct Reader {
    state: SharedState,
    caller: Option<Caller>,
    only: Option<NodeId>,
    filter: Filter,
    events_max: usize,
    cursors: BTreeMap<NodeId, u64>,
    delivered: BTreeMap<NodeId, BTreeSet<u64>>,
}

impl Reader {
    pub(super) fn new(
        state: SharedState,
        caller: Option<Caller>,
        only: Option<NodeId>,
        filter: Filter,
        rate: usize,
    ) -> Self {
        let events_max = rate.div_ceil(BATCHES_PER_S as usize);
        Reader {
            state,
            caller,
            only,
            filter,
            events_max,
            cursors: BTreeMap::new(),
            delivered: BTreeMap::new(),
        }
    }

    /// Starts the stream. It holds `permit` until its reader leaves, or until its caller loses the right to it.
    pub(super) fn start(mut self, permit: OwnedSemaphorePermit) -> impl MessageBody {
        let (batches, mut body) = mpsc::channel(1);
        actix_web::rt::spawn(async move {
            let (_permit, mut ticks, mut lost) =
                (permit, interval(Duration::from_secs(1) / BATCHES_PER_S), 0);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            while !batches.is_closed() {
                ticks.tick().await;
                // If the reader lags, events are counted but not sent.
                let room = batches.try_reserve().ok();
                let batch = self.next(if room.is_some() { self.events_max } else { 0 }).await;
                let port = self.state.client_port.as_ref();
                if port
                    .zip(self.caller.as_ref())
                    .is_some_and(|(port, it)| !port.grants(it, Right::Monitor))
                {
                    return;
                }
                lost += batch.lost;
                if let Some(room) = room {
                    let batch = TraceBatch { lost: std::mem::take(&mut lost), ..batch };
                    let json = serde_json::to_string(&batch).expect("a batch has no maps");
                    room.send(format!("data: {json}\n\n").into());
                }
            }
        });
        // An aborted connection tells the reader that it has not got all.
        let revoked = || io::Error::from(io::ErrorKind::PermissionDenied);
        streamed(move |cx| body.poll_recv(cx).map(|batch| Some(batch.ok_or_else(revoked))))
    }

    fn query(
        &self,
        node: NodeId,
        until: Option<u64>,
        events_max: usize,
        excerpt: Excerpt,
    ) -> (NodeId, Query) {
        let (after, filter) = (self.cursors.get(&node).copied(), self.filter.clone());
        let query = Query::Trace(TraceQuery { after, until, filter, events_max, excerpt });
        (node, query.of(self.caller.as_ref()))
    }

    /// The events since the last batch. If a node has too many, returns only those of its slowest
    /// command.
    async fn next(&mut self, events_max: usize) -> TraceBatch {
        let (mut batch, mut parts) = (TraceBatch::default(), BTreeMap::new());
        let wanted = nodes(&self.state)
            .into_iter()
            .filter(|node| self.only.is_none_or(|only| only == *node));
        let queries = wanted.map(|node| self.query(node, None, events_max, Excerpt::Nothing));
        for (node, part) in ask::<TracePart>(&self.state, queries).await {
            match part {
                Ok(part) => _ = parts.insert(node, part),
                Err(_) => batch.silent.push(node),
            }
        }
        let commands = parts.iter().filter_map(|(node, part)| Some((*node, part.slowest?)));
        let slowest = commands.max_by_key(|(_, command)| command.took_us);
        let excerpt = |node| match slowest {
            Some((home, command)) => Excerpt::During(Command {
                client: command.client.filter(|_| home == node),
                ..command
            }),
            None => Excerpt::Newest,
        };
        let crowded = parts
            .iter()
            .filter(|(_, part)| events_max > 0 && part.count > 0 && part.events.is_empty());
        let queries = crowded
            .map(|(node, part)| self.query(*node, Some(part.cursor), events_max, excerpt(*node)));
        let excerpts = ask::<TracePart>(&self.state, queries).await;
        parts.extend(excerpts.into_iter().filter_map(|(node, part)| Some((node, part.ok()?))));
        for (node, TracePart { cursor, count, mut events, .. }) in parts {
            let delivered = self.delivered.entry(node).or_default();
            events.retain(|event| delivered.insert(event.id));
            while delivered.len() > REMEMBERED_MAX {
                delivered.pop_first();
            }
            self.cursors.insert(node, cursor);
            batch.lost += count.saturating_sub(events.len() as u64);
            batch.events.append(&mut events);
        }
        batch.events.sort_by_key(|event| event.at_us);
        batch
    }
}
