//! Sends queries to other nodes, and serves theirs.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_protocol::{GroupId, Name, NodeId, Protocol, Role};
use quorate_runtime::{Link, lock};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{
    sync::oneshot,
    time::{Instant, interval, timeout_at},
};

use super::{
    error::QueryError,
    exchange::{Message, Silence},
    local::{self, Query},
};
use crate::state::{AppState, SharedState};

/// The time that another node has to reply.
const REPLY_TIMEOUT: Duration = Duration::from_millis(500);

/// The interval between queries to a node that has not replied.
const PROBE: Duration = Duration::from_secs(1);

fn send(state: &AppState, to: NodeId, message: &Message) {
    if let Some(cluster) = &state.sources.cluster {
        let me = Name::of_node(state.sources.node.id(), Role::Outside);
        Link::new(GroupId(0), Role::Outside, Arc::new(cluster.clone())).send(me, to, message);
    }
}

fn to_json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("the queries and views have only text keys").into()
}

/// Answers the queries of other nodes, and stops a trace or a backup that nobody reads.
pub(super) async fn serve(state: SharedState) {
    let Some(mut queries) = lock(&state.sources.exchange.receiver).take() else { return };
    let mut ticks = interval(Duration::from_secs(1));
    loop {
        let (from, id, json) = tokio::select! {
            Some(query) = queries.recv() => query,
            _ = ticks.tick() => {
                lock(&state.inspector.trace).stop_if_unread();
                lock(&state.inspector.relayed).expire();
                continue;
            }
        };
        let state = state.clone();
        actix_web::rt::spawn(async move {
            let answer = match serde_json::from_slice(&json) {
                Ok(query) => local::answer(&state, query).await,
                Err(_) => Err(QueryError::Unknown),
            };
            // Errors cross the link as text, so that versions need not agree on the variants.
            let answer = answer.map_err(|error| error.to_string());
            send(&state, from, &Message::Reply { id, json: to_json(&answer) });
        });
    }
}

/// All nodes of the cluster, in order.
pub(super) fn nodes(state: &AppState) -> Vec<NodeId> {
    let peers = state.sources.cluster.iter().flat_map(|cluster| cluster.counters().view());
    let mut nodes: Vec<NodeId> =
        peers.filter(|peer| peer.is_linked.is_some()).map(|peer| peer.node).collect();
    nodes.push(state.sources.node.id());
    nodes.sort();
    nodes
}

/// Why a node's answer is missing. Each message is printed after the node's name.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    /// The node has refused, or the query was not sent.
    #[error("{0}")]
    Refused(String),
    /// The query was sent, and may still take effect.
    #[error("has not answered for {:.1} s", .0.as_secs_f64())]
    Silent(Duration),
}

/// Sends a query to another node. An unresponsive node gets only occasional probes, so that it
/// delays no answer (DASHBOARD-8).
fn begin(
    state: &AppState,
    node: NodeId,
    query: &Query,
) -> Result<oneshot::Receiver<Bytes>, Failure> {
    let protocol =
        state.sources.cluster.as_ref().and_then(|cluster| cluster.counters().of(node).protocol());
    let mut outgoing = lock(&state.sources.exchange.outgoing);
    if protocol.is_none() {
        outgoing.silent.remove(&node);
        return Err(Failure::Refused("is not connected".into()));
    }
    outgoing.last_id += 1;
    let id = outgoing.last_id;
    if let Some(silence) = outgoing.silent.get_mut(&node) {
        if silence.asked.elapsed() >= PROBE {
            silence.asked = Instant::now();
            send(state, node, &Message::Query { id, json: to_json(&Query::Node) });
        }
        return Err(Failure::Refused(Failure::Silent(silence.since.elapsed()).to_string()));
    }
    let query = match query {
        Query::Anonymous(plain) if protocol < Some(Protocol::ANONYMOUS_QUERIES) => plain,
        query => query,
    };
    let (reply, replied) = oneshot::channel();
    outgoing.pending.retain(|_, reply| !reply.is_closed());
    outgoing.pending.insert((node, id), reply);
    send(state, node, &Message::Query { id, json: to_json(query) });
    Ok(replied)
}

/// Queries these nodes concurrently. The local node answers last, so its answer is the freshest.
pub(super) async fn ask<T: DeserializeOwned>(
    state: &SharedState,
    queries: impl IntoIterator<Item = (NodeId, Query)>,
) -> BTreeMap<NodeId, Result<T, Failure>> {
    ask_within(state, queries, REPLY_TIMEOUT).await
}

/// Like [`ask`], for queries that take longer.
pub(super) async fn ask_within<T: DeserializeOwned>(
    state: &SharedState,
    queries: impl IntoIterator<Item = (NodeId, Query)>,
    limit: Duration,
) -> BTreeMap<NodeId, Result<T, Failure>> {
    let (asked, me) = (Instant::now(), state.sources.node.id());
    let (own, others): (Vec<_>, Vec<_>) = queries.into_iter().partition(|(node, _)| *node == me);
    let begun: Vec<_> =
        others.iter().map(|(node, query)| (*node, begin(state, *node, query))).collect();
    let unreadable =
        |error| Failure::Refused(format!("has sent an answer that cannot be read: {error}"));
    let mut answers = BTreeMap::new();
    for (node, begun) in begun {
        let answer = async {
            let Ok(Ok(json)) = timeout_at(asked + limit, begun?).await else {
                let mut outgoing = lock(&state.sources.exchange.outgoing);
                outgoing.silent.entry(node).or_insert(Silence { since: asked, asked });
                return Err(Failure::Silent(limit));
            };
            serde_json::from_slice::<Result<T, String>>(&json)
                .map_err(unreadable)?
                .map_err(Failure::Refused)
        };
        answers.insert(node, answer.await);
    }
    for (node, query) in own {
        let answer = local::answer(state, query).await;
        let answer = answer.map_err(|error| Failure::Refused(error.to_string()));
        answers.insert(
            node,
            answer.and_then(|json| serde_json::from_str(json.get()).map_err(unreadable)),
        );
    }
    answers
}
