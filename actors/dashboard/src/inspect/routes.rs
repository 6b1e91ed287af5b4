//! The handlers under `/debug/v1`.

use std::{collections::BTreeMap, str::FromStr, time::Duration};

use actix_web::{
    HttpRequest, HttpResponse,
    http::{Method, StatusCode},
    web,
};
use quorate_protocol::{GroupId, Name, NodeId, Role};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::json;

use super::{
    faults::{Fault, LASTS_MAX},
    health::gather as reports,
    inspector::STREAMS_MAX,
    local::Query,
    queries::{Failure, ask, nodes},
    stream::{RATE_MAX, Reader},
    trace_log::Filter,
    views::{Answers, Located, Mailboxes, NodeAnswer, Replicas},
};
use crate::{
    access::own_page,
    answer::{Answer, Refusal, bad},
    client_port::Caller,
    endpoints::{get_resource, wrong_method},
    sources::Kill,
    state::SharedState,
};

const VERSION: u32 = 1;

pub(crate) fn configure(app: &mut web::ServiceConfig) {
    let faults = web::resource("/debug/v1/faults/{fault}").route(web::post().to(fault));
    app.service(get_resource("/debug/v1/nodes", node_states))
        .service(get_resource("/debug/v1/mailboxes", mailboxes))
        .service(get_resource("/debug/v1/groups", groups))
        .service(get_resource("/debug/v1/health", health))
        .service(get_resource("/debug/v1/may-stop", may_stop))
        .service(get_resource("/debug/v1/trace", trace))
        .service(
            faults.default_service(web::to(async |request| Answer::Err(wrong_method(&request)))),
        );
}

/// The parameters of a request.
struct Parameters(BTreeMap<String, String>);

impl Parameters {
    /// Refuses any parameter that is not `known`, since a typo would silently disable a filter.
    fn of(request: &HttpRequest, known: &[&str]) -> Result<Self, Refusal> {
        let given = web::Query::<BTreeMap<String, String>>::from_query(request.query_string());
        let given = given.map_err(|error| bad(error.to_string()))?.0;
        match given.keys().find(|name| !known.contains(&name.as_str())) {
            Some(name) => {
                Err(bad(format!("no parameter `{name}`; there are: {}", known.join(", "))))
            }
            None => Ok(Parameters(given)),
        }
    }

    fn get<T>(
        &self,
        name: &str,
        example: &str,
        read: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>, Refusal> {
        let read = |text: &String| {
            read(text).ok_or_else(|| bad(format!("`{text}` is no {name}; write {name}={example}")))
        };
        self.0.get(name).filter(|text| !text.is_empty()).map(read).transpose()
    }

    fn number<T: FromStr + PartialOrd + ToString>(
        &self,
        name: &str,
        most: T,
    ) -> Result<Option<T>, Refusal> {
        self.get(name, &format!("N, at most {}", most.to_string()), |text| {
            text.parse().ok().filter(|number| *number <= most)
        })
    }

    fn actor(&self) -> Result<Option<Name>, Refusal> {
        self.get("actor", "n2/g1/rsm", |text| text.parse().ok())
    }

    fn group(&self) -> Result<Option<GroupId>, Refusal> {
        self.get("group", "1", |text| text.trim_start_matches('g').parse().ok().map(GroupId))
    }

    fn node(&self, name: &str, state: &SharedState) -> Result<Option<NodeId>, Refusal> {
        let node =
            self.get(name, "2", |text| text.trim_start_matches('n').parse().ok().map(NodeId))?;
        node.map(|node| member(node, state)).transpose()
    }
}

/// Refuses a node that is not in the cluster.
pub(crate) fn member(node: NodeId, state: &SharedState) -> Result<NodeId, Refusal> {
    let all = nodes(state);
    let unknown = || {
        Refusal::new(
            StatusCode::NOT_FOUND,
            format!("no node {} in this cluster; see `nodes`", node.0),
        )
    };
    all.contains(&node).then_some(node).ok_or_else(|| {
        unknown().with("nodes", all.iter().map(ToString::to_string).collect::<Vec<_>>())
    })
}

/// Queries one node or all nodes. `complete` adds the values that are computed from all answers.
async fn gather<T: Serialize + DeserializeOwned>(
    state: &SharedState,
    only: Option<NodeId>,
    query: Query,
    complete: impl FnOnce(&mut [NodeAnswer<T>]),
) -> Answer {
    let answer = async {
        let asked = only.map_or_else(|| nodes(state), |node| vec![node]);
        let answers = ask(state, asked.into_iter().map(|node| (node, query.clone()))).await;
        let answer = |(node, answer): (NodeId, Result<T, Failure>)| match answer {
            Ok(view) => NodeAnswer { node, error: None, view: Some(view) },
            Err(failure) => {
                NodeAnswer { node, error: Some(format!("{node} {failure}")), view: None }
            }
        };
        let mut nodes: Vec<_> = answers.into_iter().map(answer).collect();
        complete(&mut nodes);
        let (cluster, node) = (state.sources.backup.cluster_id.clone(), state.sources.node.id());
        let answers = Answers { version: VERSION, cluster, node, nodes };
        serde_json::to_vec(&answers).expect("the views have only text keys").into()
    };
    let body = state.inspector.cache.get(format!("{only:?} {query:?}"), answer).await;
    Ok(HttpResponse::Ok().content_type("application/json").body(body))
}

async fn node_states(request: HttpRequest, state: SharedState) -> Answer {
    let only = Parameters::of(&request, &["node"])?.node("node", &state)?;
    gather::<Located>(&state, only, Query::Node, |_| {}).await
}

async fn mailboxes(request: HttpRequest, state: SharedState) -> Answer {
    let given = Parameters::of(&request, &["node", "actor", "last"])?;
    let (actor, last) = (given.actor()?, given.number("last", 64)?.unwrap_or(8));
    let only = match actor {
        Some(actor) => Some(member(actor.node.machine(), &state)?),
        None => given.node("node", &state)?,
    };
    gather::<Mailboxes>(&state, only, Query::Mailboxes { actor, last }, |_| {}).await
}

async fn groups(request: HttpRequest, state: SharedState) -> Answer {
    let given = Parameters::of(&request, &["node", "group"])?;
    gather(&state, given.node("node", &state)?, Query::Replicas { group: given.group()? }, set_lag)
        .await
}

async fn may_stop(request: HttpRequest, state: SharedState) -> Answer {
    let node = Parameters::of(&request, &["node"])?.node("node", &state)?;
    let node = node.unwrap_or(state.sources.node.id());
    let verdict = reports(&state).await.without(&[node]);
    let status = if verdict.may_stop { StatusCode::OK } else { StatusCode::CONFLICT };
    let mut body = json!(verdict);
    (body["version"], body["node"]) = (json!(VERSION), json!(node));
    Ok(HttpResponse::build(status).json(body))
}

async fn health(request: HttpRequest, state: SharedState) -> Answer {
    Parameters::of(&request, &[])?;
    let mut body = json!(reports(&state).await.judge());
    body["version"] = json!(VERSION);
    Ok(HttpResponse::Ok().json(body))
}

fn set_lag(nodes: &mut [NodeAnswer<Replicas>]) {
    let mut replicas: Vec<_> = nodes
        .iter_mut()
        .flat_map(|node| &mut node.view)
        .flat_map(|view| &mut view.replicas)
        .collect();
    let mut furthest: BTreeMap<u32, u64> = BTreeMap::new();
    for replica in &replicas {
        let applied = furthest.entry(replica.status.group).or_default();
        *applied = replica.status.status.applied.max(*applied);
    }
    for replica in &mut replicas {
        replica.lag = furthest[&replica.status.group] - replica.status.status.applied;
    }
}

/// Messages show parts of keys and values, so another site's page must not start a stream.
async fn trace(request: HttpRequest, state: SharedState) -> Answer {
    own_page(&request)?;
    let given = Parameters::of(&request, &["node", "group", "role", "kind", "rate"])?;
    let (role, kind) =
        (given.get("role", "raft", Role::named)?, given.get("kind", "", |kind| Some(kind.into()))?);
    let (filter, rate) = (
        Filter { group: given.group()?, role, kind },
        given.number("rate", RATE_MAX)?.unwrap_or(1000),
    );
    let reader =
        Reader::new(state.clone(), Caller::of(&request), given.node("node", &state)?, filter, rate);
    let permit = state.inspector.streams.clone().try_acquire_owned().map_err(|_| {
        let text = format!(
            "this node serves {STREAMS_MAX} traces already; close one, or ask another node"
        );
        Refusal::new(StatusCode::TOO_MANY_REQUESTS, text)
    })?;
    let mut response = HttpResponse::Ok();
    response.content_type("text/event-stream");
    Ok(if request.method() == Method::HEAD {
        response.finish()
    } else {
        response.body(reader.start(permit))
    })
}

/// The nodes that a request targets, each with its fault.
fn targets(request: &HttpRequest, state: &SharedState) -> Result<Vec<(NodeId, Fault)>, Refusal> {
    let given = Parameters::of(request, &["actor", "node", "to", "ms"])?;
    let missing = |what: &str| bad(format!("say what to strike: add {what}"));
    let time =
        Duration::from_millis(given.number("ms", LASTS_MAX.as_millis() as u64)?.unwrap_or(5000));
    let node = |name| given.node(name, state)?.ok_or_else(|| missing(&format!("{name}=2")));
    let of_actor = |fault: &dyn Fn(Name) -> Fault| {
        let actor = given.actor()?.ok_or_else(|| missing("actor=n2/g1/rsm"))?;
        Ok(vec![(member(actor.node.machine(), state)?, fault(actor))])
    };
    let of_link = |fault: fn(NodeId) -> Fault| match (node("node")?, node("to")?) {
        (one, other) if one == other => Err(bad("a link has two different ends")),
        (one, other) => Ok(vec![(one, fault(other)), (other, fault(one))]),
    };
    match request.match_info().query("fault") {
        "crash" => of_actor(&Fault::Crash),
        "stall" => of_actor(&|actor| Fault::Stall(actor, time)),
        "freeze" => Ok(vec![(node("node")?, Fault::Freeze(time))]),
        fault @ ("kill" | "wipe") => {
            Ok(vec![(node("node")?, Fault::Kill(Kill { down: time, wipes: fault == "wipe" }))])
        }
        "cut" => of_link(Fault::Cut),
        "heal" => of_link(Fault::Heal),
        _ => Err(Refusal::new(
            StatusCode::NOT_FOUND,
            "no such fault; there are crash, stall, freeze, kill, wipe, cut and heal",
        )),
    }
}

async fn fault(request: HttpRequest, state: SharedState) -> Answer {
    state.faults_allowed(&request)?;
    let (caller, targets) = (Caller::of(&request), targets(&request, &state)?.into_iter());
    let queries = targets.map(|(node, fault)| (node, Query::Fault(fault).of(caller.as_ref())));
    let answers = ask::<String>(&state, queries).await;
    state.inspector.cache.clear();
    let done = answers.values().flatten().next().cloned();
    let others = done.as_ref().map_or("", |_| "; the other end of the link has done it");
    match answers.into_iter().find_map(|(node, answer)| Some((node, answer.err()?))) {
        None => Ok(HttpResponse::Accepted().json(json!({ "version": VERSION, "done": done }))),
        Some((node, Failure::Refused(why))) => {
            Err(Refusal::new(StatusCode::CONFLICT, format!("{node} {why}{others}")))
        }
        Some((node, silent)) => {
            let text = format!("{node} {silent}, so the fault may still strike it{others}");
            Err(Refusal::new(StatusCode::GATEWAY_TIMEOUT, text))
        }
    }
}
