//! HTTP routes and their handlers.

use std::collections::BTreeMap;

use actix_web::{
    Error, HttpRequest, HttpResponse,
    body::MessageBody,
    dev::{ServiceRequest, ServiceResponse},
    http::{Method, StatusCode},
    middleware::Next,
    web,
};
use quorate_cluster::{ClusterHandle, Faults, LinkFaults, counters::NOBODY};
use quorate_protocol::{Name, NodeId, Role};
use quorate_rsm::Status;
use quorate_runtime::{CrashMode, Sender};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::timeout;

use crate::{
    access::own_page,
    answer::{Answer, Refusal, bad, forbidden, json, streamed, unavailable},
    asker::Asker,
    backup, client_port, debug_port,
    endpoints::{get_resource, unknown_path, wrong_method},
    inspect,
    metrics::{self, Scrape},
    page, readiness,
    sources::{
        BODY_BYTES_MAX, BODY_TIMEOUT, HEADERS_BYTES_MAX, LOOK_TIMEOUT, STATUS_TIMEOUT,
        TARGET_BYTES_MAX,
    },
    state::SharedState,
    status::NodeStatus,
};

const FAULTS_EXAMPLE: &str = concat!(
    r#"{"everywhere": {"drop_permille": 100}, "#,
    r#""links": [{"from": 1, "to": 2, "switches": {"cut": true}}]}"#
);

pub(crate) fn configure(app: &mut web::ServiceConfig) {
    app.configure(|app| page::configure(app, page::Mode::Live))
        .configure(inspect::configure)
        .service(get_resource("/debug/cluster", cluster))
        .service(get_resource("/debug/actors", actors))
        .service(get_resource("/debug/actors/{tail:.*}", actor).route(web::post().to(crash)))
        .service(get_resource("/debug/status", status))
        .service(get_resource("/debug/placement", placement).route(web::post().to(pause)))
        .service(get_resource("/debug/checkpoint", checkpointed).route(web::post().to(checkpoint)))
        .service(get_resource("/debug/backup", backup))
        .service(get_resource("/debug/archive", async |state: SharedState| json(state.archive())))
        .service(web::resource("/debug/authority").route(web::post().to(change_authority)))
        .service(get_resource("/debug/faults", faults).route(web::post().to(set_faults)))
        .service(get_resource("/debug/disk", disk).route(web::post().to(fill_disk)))
        .service(get_resource("/metrics", metrics))
        .service(get_resource("/healthz", healthz))
        .service(get_resource("/readyz", readyz))
        .default_service(web::to(async |request| Answer::Err(unknown_path(&request))));
}

/// Enforces the limits of DASHBOARD-4 that actix-web does not. actix-web itself reads at most 128
/// KiB of a request head.
pub(crate) async fn bounded<B: MessageBody + 'static>(
    request: ServiceRequest,
    next: Next<B>,
) -> Result<ServiceResponse<B>, Error> {
    let target = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    if target > TARGET_BYTES_MAX {
        let text = format!("a path of {target} bytes; at most {TARGET_BYTES_MAX}");
        return Err(Refusal::new(StatusCode::URI_TOO_LONG, text).into());
    }
    let headers = request.headers().iter();
    let headers: usize = headers.map(|(name, value)| name.as_str().len() + value.len()).sum();
    if headers > HEADERS_BYTES_MAX {
        let text = format!("headers of {headers} bytes; at most {HEADERS_BYTES_MAX}");
        return Err(Refusal::new(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, text).into());
    }
    match request.app_data::<SharedState>() {
        Some(state) if client_port::has(&request) => {
            let port = state.client_port.as_ref();
            client_port::check(&request, port, &state.sources.names).await?;
        }
        Some(state) => debug_port::check(&request, state).await?,
        None => {}
    }
    next.call(request).await
}

/// The state of all nodes and of the archive, and the node that reports it.
async fn cluster(request: HttpRequest, state: SharedState) -> Answer {
    let nodes = state.looker.ask().await.map_err(|why| {
        let text = format!("the monitor {why}; /debug/actors shows which actor is stuck");
        unavailable(text)
    })?;
    let (node, cluster) = (state.sources.node.id(), &state.sources.backup.cluster_id);
    let mut answer =
        json!({ "node": node, "cluster": cluster, "nodes": nodes, "archive": state.archive() });
    if let Some(figures) = state.cold_figures().await {
        answer["values_on_disk"] = json!(figures);
    }
    answer["load"] = state.load();
    if request.query_string() == "health" {
        answer["health"] = json!(crate::inspect::reports(&state).await.judge());
    }
    Ok(json(answer))
}

/// Reports each node's share of a sharded store, and the moves under way.
async fn placement(state: SharedState) -> Answer {
    state
        .placement
        .ask()
        .await
        .map(json)
        .map_err(|why| unavailable(format!("the placement actor {why}")))
}

async fn pause(request: HttpRequest, state: SharedState) -> Answer {
    own_page(&request)?;
    let is_paused = match request.query_string() {
        "paused=true" => true,
        "paused=false" => false,
        _ => {
            return Err(bad("add ?paused=true or ?paused=false"));
        }
    };
    let (me, pause) =
        (Name::of_node(state.sources.node.id(), Role::Outside), state.sources.pause.clone());
    let ask = Sender::from_fn(move |from, reply| pause.send(from, (is_paused, reply)));
    match Asker::new(me, ask, LOOK_TIMEOUT).ask().await {
        Ok(true) => Ok(json(json!({ "paused": is_paused }))),
        Ok(false) | Err(_) => Err(unavailable(
            "the shardmaster has not confirmed it; GET /debug/placement shows the present state",
        )),
    }
}

async fn actors(state: SharedState) -> HttpResponse {
    let mailboxes = state.sources.node.mailboxes();
    json(mailboxes.iter().map(|stats| stats.actor()).collect::<Vec<_>>())
}

/// Returns the path after `/debug/actors/` with slashes unescaped. No other character of a name
/// needs escaping.
fn tail(request: &HttpRequest) -> String {
    let tail = request.match_info().query("tail");
    tail.replace("%2F", "/").replace("%2f", "/").trim_matches('/').to_string()
}

async fn actor(request: HttpRequest, state: SharedState) -> Answer {
    let tail = tail(&request);
    if tail.is_empty() {
        return Ok(actors(state).await);
    }
    if tail.ends_with("/crash") {
        return Err(wrong_method(&request));
    }
    let (text, in_full) = match tail.strip_suffix("/mailbox") {
        Some(text) => (text, true),
        None => (tail.as_str(), false),
    };
    let mailbox = text.parse().ok().and_then(|name| state.sources.node.mailbox(name));
    let mailbox = mailbox.ok_or_else(|| state.no_actor(text))?;
    Ok(if in_full { json(mailbox.mailbox()) } else { json(mailbox.actor()) })
}

/// Reports the position of the last checkpoint, and takes no new one.
async fn checkpointed(state: SharedState) -> Answer {
    match state.asker.ask().await {
        Ok(NodeStatus { whole: Status { checkpointed, taken, applied, .. }, .. }) => {
            Ok(HttpResponse::Ok()
                .json(json!({ "checkpointed": checkpointed, "taken": taken, "applied": applied })))
        }
        Err(why) => Err(unavailable(format!("the rsm {why}"))),
    }
}

/// Requests a checkpoint. The node also takes checkpoints automatically, and only one at a time.
async fn checkpoint(request: HttpRequest, state: SharedState) -> Answer {
    own_page(&request)?;
    let me = Name::of_node(state.sources.node.id(), Role::Outside);
    state.sources.take_checkpoint.send(me, ());
    let response = json!({ "asked": true, "see": "GET /debug/checkpoint" });
    Ok(HttpResponse::Accepted().json(response))
}

/// Streams a backup. It exposes all stored data, so cross-origin requests are refused whatever the
/// browser allows.
async fn backup(request: HttpRequest, state: SharedState) -> Answer {
    own_page(&request)?;
    if request.method() == Method::HEAD {
        return Ok(HttpResponse::Ok().content_type(backup::CONTENT_TYPE).finish());
    }

    let query = web::Query::<BTreeMap<String, String>>::from_query(request.query_string());
    let query = query.map_err(|error| bad(format!("{error}; write ?group=1")))?;
    let group = query.get("group").map_or("1", String::as_str);
    let group = group.trim_start_matches('g').parse();
    let group = group.map_err(|_| bad("the group must be a number; write ?group=1"))?;
    let snapshot_id = query.get("cut").map(|id| id.parse()).transpose();
    let snapshot_id = snapshot_id.map_err(|_| bad("the cut must be a number; write &cut=42"))?;
    let source = query.get("node").map(|node| node.trim_start_matches('n').parse()).transpose();
    let source = source.map_err(|_| bad("the node must be a number; write &node=4"))?;
    let me = Name::of_node(state.sources.node.id(), Role::Outside);
    let wanted = (group, snapshot_id, client_port::hides_users(&request));
    if let Some(source) = source.map(NodeId).filter(|source| *source != me.node) {
        return inspect::relay(&state, inspect::member(source, &state)?, wanted).await;
    }
    let body =
        state.backups.open(&state.sources.backup, wanted, &state.sources.version, me).await?;
    let body = streamed(move |_| body.next_block().into());
    Ok(HttpResponse::Ok().content_type(backup::CONTENT_TYPE).body(body))
}

async fn crash(request: HttpRequest, state: SharedState) -> Answer {
    state.faults_allowed(&request)?;
    let tail = tail(&request);
    let Some(text) = tail.strip_suffix("/crash") else {
        return Err(wrong_method(&request));
    };

    let query = web::Query::<BTreeMap<String, String>>::from_query(request.query_string());
    let query = query.map_err(|error| bad(format!("{error}; write ?mode=now|before|after")))?;
    let (mode, strikes) = match query.get("mode").map_or("now", String::as_str) {
        "now" => (CrashMode::Now, "at once, or when it has done with its present message"),
        "before" => (CrashMode::BeforeNext, "when it takes its next message, which is lost"),
        "after" => {
            (CrashMode::AfterNext, "when it has handled its next message, before it says a word")
        }
        other => {
            let text = format!("no mode `{other}`; there are now, before and after");
            return Err(bad(text));
        }
    };
    let name: Name = text.parse().map_err(|_| state.no_actor(text))?;
    let node = &state.sources.node;
    let mailbox = node.mailbox(name).ok_or_else(|| state.no_actor(text))?;
    let restarts = mailbox.actor().restarts;
    node.crash(name, mode).map_err(|_| state.no_actor(text))?;
    tracing::warn!(actor = %name, ?mode, "a crash was injected from the debug endpoints");
    let actor = name.to_string();
    let response = json!({ "actor": actor, "strikes": strikes, "restarts_so_far": restarts });
    Ok(HttpResponse::Accepted().json(response))
}

/// A status with its node and cluster.
#[derive(Serialize)]
struct StatusResponse {
    node: NodeId,
    cluster: String,
    #[serde(flatten)]
    status: NodeStatus,
}

async fn status(state: SharedState) -> Answer {
    let status = state.status().await?;
    let cluster = state.sources.backup.cluster_id.clone();
    Ok(json(StatusResponse { node: state.sources.node.id(), cluster, status }))
}

async fn faults(state: SharedState) -> HttpResponse {
    json(&*state.faults())
}

async fn disk(state: SharedState) -> HttpResponse {
    json(json!({ "full": state.sources.full_disk.is_full() }))
}

async fn fill_disk(request: HttpRequest, state: SharedState) -> Answer {
    state.faults_allowed(&request)?;
    let full = match request.query_string() {
        "full=true" => true,
        "full=false" => false,
        _ => {
            let text = "write ?full=true to simulate a full disk, or ?full=false to stop";
            return Err(bad(text));
        }
    };
    state.sources.full_disk.set(full);
    tracing::warn!(full, "the debug endpoints switched the simulation of a full disk");
    Ok(json(json!({ "full": full })))
}

async fn set_faults(request: HttpRequest, body: web::Payload, state: SharedState) -> Answer {
    state.faults_allowed(&request)?;
    let Some(cluster) = &state.sources.cluster else {
        let text = "this node has no links to other nodes, so there is nothing to cut or delay; \
                    crash an actor instead, with POST /debug/actors/{name}/crash";
        return Err(Refusal::new(StatusCode::CONFLICT, text));
    };
    let read = read_body(body).await?;
    let faults: Faults = serde_json::from_slice(&read).map_err(|error| {
        bad(format!("invalid faults: {error}. Write {FAULTS_EXAMPLE}; {{}} heals everything"))
    })?;
    known_nodes(&read, cluster)?;
    state.change_faults(|former| *former = faults.clone());
    tracing::warn!(?faults, "faults were set from the debug endpoints");
    Ok(json(faults))
}

async fn read_body(body: web::Payload) -> Result<web::Bytes, Refusal> {
    let read = timeout(BODY_TIMEOUT, body.to_bytes_limited(BODY_BYTES_MAX)).await;
    let read = read.map_err(|_| {
        let text = format!("the body did not arrive within {BODY_TIMEOUT:?}; send it again");
        Refusal::new(StatusCode::REQUEST_TIMEOUT, text)
    })?;
    let read = read.map_err(|_| {
        let text = format!("a body of more than {BODY_BYTES_MAX} bytes; send less");
        Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, text)
    })?;
    read.map_err(|error| bad(format!("the body cannot be read: {error}")))
}

/// Rejects links to unknown nodes. Such a typo would otherwise be accepted silently.
fn known_nodes(read: &[u8], cluster: &ClusterHandle) -> Result<(), Refusal> {
    #[derive(Deserialize)]
    struct Links {
        #[serde(default)]
        links: Vec<LinkFaults>,
    }
    let Links { links } = serde_json::from_slice(read).map_err(|error| bad(error.to_string()))?;
    let peers = cluster.counters().view().into_iter().map(|view| view.node);
    let known: Vec<NodeId> = peers.filter(|node| *node != NOBODY).collect();
    let mut named = links.iter().flat_map(|link| [link.from, link.to]);
    match named.find(|node| !known.contains(node)) {
        Some(strange) => {
            let known: Vec<String> = known.iter().map(ToString::to_string).collect();
            Err(bad(format!("no node {strange} in this cluster; there are {}", known.join(", "))))
        }
        None => Ok(()),
    }
}

async fn metrics(state: SharedState, request: HttpRequest) -> Answer {
    let sources = &state.sources;
    let look = sources.measured.host.clone();
    let host = timeout(STATUS_TIMEOUT, web::block(move || look()));
    let (status, host) = tokio::join!(state.asker.ask(), host);
    let scrape = Scrape {
        node: sources.node.id(),
        version: sources.version.clone(),
        uptime: sources.node.uptime(),
        actors: sources.node.mailboxes().iter().map(|stats| stats.mailbox()).collect(),
        peers: sources.cluster.as_ref().map(|cluster| cluster.counters().view()),
        journal: (&sources.journal).into(),
        gateway: sources.measured.gateway.clone(),
        stages: sources.measured.stages.clone(),
        host: host.ok().and_then(Result::ok),
        status: status.ok(),
        archive: state.archive(),
    };
    let text = metrics::render(scrape).map_err(|_| {
        let text = "a value cannot be encoded as a metric; see /debug/actors and /debug/status";
        Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, text)
    })?;
    let (content_type, text) = match metrics::classic::is_preferred(&request) {
        true => (metrics::classic::CONTENT_TYPE, metrics::classic::convert(&text)),
        false => (metrics::CONTENT_TYPE, text),
    };
    Ok(HttpResponse::Ok().content_type(content_type).insert_header(("Vary", "Accept")).body(text))
}

async fn healthz(state: SharedState) -> HttpResponse {
    let (node, version) = (state.sources.node.id(), &state.sources.version);
    let uptime_s = state.sources.node.uptime().as_secs_f64();
    json(json!({ "alive": true, "node": node, "version": version, "uptime_s": uptime_s }))
}

async fn readyz(request: HttpRequest, state: SharedState) -> Answer {
    let is_for_any = request.query_string().split('&').any(|pair| pair == "keys=any");
    let keys = if is_for_any { readiness::Keys::Any } else { readiness::Keys::All };
    let (status, placement) = tokio::join!(state.status(), state.placement.ask());
    let (status, me) = (status?, state.sources.node.id());
    let placement = readiness::Placement::of(placement.ok());
    let links = state.sources.cluster.as_ref().map(ClusterHandle::counters);
    let reaches = |node| {
        node == me || links.as_ref().is_some_and(|links| links.of(node).protocol().is_some())
    };
    readiness::check(&status, &placement, (keys, reaches))
        .and_then(|()| {
            crate::inspect::hanging(&state).map(readiness::NotReady::Stuck).map_or(Ok(()), Err)
        })
        .map_err(|why| unavailable(why.to_string()))?;
    Ok(json(json!({ "ready": true, "node": me, "leader": status.whole.leader })))
}

async fn change_authority(request: HttpRequest, body: web::Payload, state: SharedState) -> Answer {
    own_page(&request)?;
    if !client_port::is_logged_in(&request) {
        let text = "only the client port has this, because it needs a login";
        return Err(forbidden(text));
    }
    let wanted = serde_json::from_slice(&read_body(body).await?);
    let wanted = wanted.map_err(|_| bad("use `quorate rotate-ca`"))?;
    let refused = |text: String| Refusal::new(StatusCode::CONFLICT, text);
    let change =
        state.sources.authority.clone().ok_or_else(|| refused("this node has no [tls]".into()))?;
    let files =
        web::block(move || change(wanted)).await.map_err(|error| refused(error.to_string()))?;
    Ok(HttpResponse::Ok().json(files.map_err(|error| refused(error.to_string()))?))
}
