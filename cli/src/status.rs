//! `quorate status`: shows each node's status, read from its debug endpoints.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args as ClapArgs;
use quorate_client::Value;
use quorate_dashboard::{Ability, GroupStatus, Health};
use quorate_node::config::NodeConfig;
use quorate_protocol::FeatureLevel;
pub(crate) use quorate_tools::status::{Status, ask};
use serde_json::{Value as Json, json};
use std::time::Duration;

use crate::exit::{Done, Failure};
use crate::remote::{self, RequestError};
use crate::{clock, discovery, http, node_url, output, overview};

/// How long a node may take to answer PING.
const LIMIT: Duration = Duration::from_secs(2);
/// How long a node takes to detect that peers are down.
const NOTICED: Duration = Duration::from_secs(1);

/// `quorate status`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    /// Debug URLs of the nodes; in a sharded store, one answers for all [default: the `quorate local`
    /// cluster on port 7001]
    #[arg(long, value_name = "URL", value_delimiter = ',', num_args = 1..)]
    debug: Vec<String>,
    /// Client addresses or URLs of nodes; one answers for all [default: QUORATE_URL]
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', num_args = 1..)]
    #[arg(value_parser = node_url::address)]
    node: Vec<String>,
    /// Query all nodes of the `quorate local` cluster in this directory
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// One node in the status table.
struct Row {
    /// The queried address.
    address: String,
    /// The node's response.
    answer: Result<Option<Status>, Failure>,
    /// The node reports a majority, although its peers are unreachable from this machine.
    serves: bool,
}

/// Runs `quorate status`.
pub(crate) fn run(args: Args) -> Done {
    let Args { mut debug, node, dir, json } = args;
    if let Some(dir) = dir {
        let found = debug_urls(&dir)?;
        debug.extend(found);
    }
    let mut is_login_rejected = false;
    let row = |url: &String| {
        let answer = ask(url).map(Some).map_err(Failure::unreachable);
        let Some(node) = http::node_of(url) else {
            return Row { address: url.clone(), answer, serves: false };
        };
        // A user with few rights can only see that the node is up.
        let answer = answer.or_else(|_| {
            ping(node).map(|()| None).map_err(|error| {
                is_login_rejected |= matches!(error, RequestError::Login(..));
                Failure::unreachable(error)
            })
        });
        Row { address: node.into(), answer, serves: false }
    };
    let urls = discovery::urls(debug, &node);
    let mut rows: Vec<Row> = urls.iter().map(row).collect();
    rows.extend(unnamed(&rows, &urls));
    ask_whether_they_serve(&mut rows, &urls);
    let mut answering = rows.iter().zip(&urls).filter(|(row, _)| row.answer.is_ok());
    let health =
        answering.next().and_then(|(_, url)| http::get::<Health>(url, "/debug/v1/health").ok());
    let text = if json {
        let nodes: Vec<Json> = rows.iter().map(|row| row.to_json(&rows)).collect();
        json!({ "nodes": nodes, "health": health }).to_string()
    } else {
        show(&rows) + &health.iter().flat_map(troubles).collect::<String>()
    };
    let _ = output::say(text.trim_end());
    if rows.iter().all(|row| row.answer.is_err()) {
        let text = match is_login_rejected {
            true => "the nodes reject the password; see QUORATE_URL and QUORATE_PASSWORD",
            false => "no node answers; specify the nodes with --debug, --node or --dir",
        };
        let failure = Failure::unreachable(text);
        return Err(if json { failure.silent() } else { failure });
    }
    Ok(())
}

/// A line for each group with keys that cannot do everything.
fn troubles(health: &Health) -> impl Iterator<Item = String> {
    health.groups.iter().filter(|it| it.has_keys).filter_map(|it| {
        let what = match it.can {
            Ability::Read => "refuses writes",
            Ability::Nothing => "has no majority",
            _ => "may have no majority",
        };
        Some(format!("\ng{} {what}, since {}", it.group, it.why.as_ref()?))
    })
}

/// Returns the nodes that the user did not name, queried through a client port or a node of a sharded store.
fn unnamed(rows: &[Row], urls: &[String]) -> Vec<Row> {
    let named = || {
        let all = rows.iter().zip(urls);
        all.filter_map(|(row, url)| Some(((row, url), row.answer.as_ref().ok()?.as_ref()?)))
    };
    let relay =
        named().find(|((_, url), status)| status.is_sharded() || http::node_of(url).is_some());
    let Some(((via, url), _)) = relay else { return vec![] };
    let mut nodes = match overview::replicas(url) {
        Ok(nodes) if nodes.len() > rows.len() => nodes,
        Ok(_) => return vec![],
        Err(error) => {
            let address = format!("the others via {}", via.address);
            return vec![Row { address, answer: Err(error), serves: false }];
        }
    };
    nodes.retain(|(node, _)| named().all(|(_, status)| status.node != *node));
    let row = |(node, groups): overview::NodeReplicas| Row {
        address: format!("n{node} via {}", via.address),
        answer: groups.map(|groups| Some(Status::of(node, groups))),
        serves: false,
    };
    nodes.into_iter().map(row).collect()
}

/// Asks the reachable nodes whether they are ready, since the others may be unreachable only from
/// this machine.
fn ask_whether_they_serve(rows: &mut [Row], urls: &[String]) {
    let doubted: Vec<usize> = (0..urls.len()).filter(|at| rows[*at].lacks_majority(rows)).collect();
    let serves = |address: &str| {
        http::request("GET", address, "/readyz").is_ok_and(|answer| answer.status == 200)
    };
    for at in doubted {
        rows[at].serves = serves(&urls[at]) && {
            clock::pause(NOTICED);
            serves(&urls[at])
        };
    }
}

/// The debug URLs of the nodes below a local cluster's directory.
pub(crate) fn debug_urls(dir: &Path) -> Result<Vec<String>, Failure> {
    let mut urls = Vec::new();
    for node in 1.. {
        let file = dir.join(format!("n{node}")).join("node.toml");
        if !file.exists() {
            break;
        }
        let config = NodeConfig::read(&file).map_err(Failure::usage)?;
        urls.push(format!("http://{}", config.listen_debug));
    }
    if urls.is_empty() {
        return Err(Failure::usage(format!(
            "{} is not the directory of a `quorate local`",
            dir.display()
        )));
    }
    Ok(urls)
}

fn ping(address: &str) -> Result<(), RequestError> {
    match remote::ask(address, LIMIT, &["PING"])? {
        Value::Bytes(text) if text == b"PONG" => Ok(()),
        other => Err(RequestError::Unexpected(address.into(), other, "PING")),
    }
}

fn show(rows: &[Row]) -> String {
    let head = ["node", "state", "leader", "applied", "checkpoint", "commands", "waiting", "at"];
    let cells: Vec<Vec<String>> = rows.iter().map(|row| row.to_cells(rows)).collect();
    let mut text = output::table(&head, &cells);
    let groups = groups(rows);
    if groups.len() > 1 {
        let head = ["group", "leader", "shards", "keys", "bytes", "lag", "configuration", "moving"];
        text += &format!("\n{}", output::table(&head, &groups));
    }
    text += &stored(rows);
    for trouble in rows.iter().filter_map(|row| row.answer.as_ref().err()) {
        text += &format!("\n{trouble}");
    }
    text += &feature_level(rows);
    if rows.iter().any(|row| row.lacks_majority(rows)) {
        text += "\nWithout a majority reads and writes are not answered: start the nodes that are down. If their \
                 directories are lost for good, see `quorate recover --help`";
    }
    text
}

/// Returns a note on the feature level if it is about to rise or is waiting for upgrades.
fn feature_level(rows: &[Row]) -> String {
    let statuses = rows.iter().filter_map(|row| row.answer.as_ref().ok()?.as_ref());
    let groups = statuses.flat_map(|status| &status.groups);
    match groups.map(|group| group.status.feature_level).min() {
        Some(level) if level < FeatureLevel::NEWEST => format!(
            "\nfeature level {level}: it rises to {} once every member supports that (docs/operate/upgrading.md)",
            FeatureLevel::NEWEST
        ),
        _ => String::new(),
    }
}

/// Collects the replica statuses by group.
fn replicas(rows: &[Row]) -> BTreeMap<u32, Vec<&GroupStatus>> {
    let mut replicas: BTreeMap<u32, Vec<&GroupStatus>> = BTreeMap::new();
    let nodes = rows.iter().filter_map(|row| row.answer.as_ref().ok()?.as_ref());
    for group in nodes.flat_map(|status| &status.groups) {
        replicas.entry(group.group).or_default().push(group);
    }
    replicas
}

/// How many keys there are of each type.
fn stored(rows: &[Row]) -> String {
    let replicas = replicas(rows);
    let furthest = |replicas: &Vec<&GroupStatus>| {
        let furthest = replicas.iter().max_by_key(|replica| replica.status.applied);
        furthest.map(|replica| replica.status.figures.clone()).unwrap_or_default()
    };
    let figures: Vec<BTreeMap<String, u64>> = replicas.values().map(furthest).collect();
    let count = |kind: &str| {
        let number: u64 = figures.iter().filter_map(|figures| figures.get(kind)).sum();
        (number > 0).then(|| format!("{} {number}", kind.replace('_', " ")))
    };
    let kinds = ["strings", "lists", "sets", "sorted_sets", "hashes", "streams"];
    match kinds.into_iter().filter_map(count).collect::<Vec<String>>() {
        none if none.is_empty() => String::new(),
        counts => format!("\nkeys by type: {}", counts.join(", ")),
    }
}

/// Builds one row per group from its replicas' statuses.
fn groups(rows: &[Row]) -> Vec<Vec<String>> {
    let line = |(group, replicas): (u32, Vec<&GroupStatus>)| {
        let applied = replicas.iter().map(|replica| replica.status.applied);
        let (least, most) = (applied.clone().min(), applied.max());
        let lag = most.unwrap_or_default() - least.unwrap_or_default();
        let furthest = replicas.iter().max_by_key(|replica| replica.status.applied)?;
        let leader = replicas.iter().find_map(|replica| replica.status.leader);
        let (keys, bytes) = furthest.status.size;
        let none = || "-".to_string();
        let shards = furthest.shards.as_ref();
        Some(vec![
            if group == 0 { "shardmaster".into() } else { format!("g{group}") },
            leader.map_or_else(none, |leader| leader.to_string()),
            shards.map_or_else(none, |shards| shards.serving.to_string()),
            if group == 0 { none() } else { keys.to_string() },
            if group == 0 { none() } else { bytes.to_string() },
            lag.to_string(),
            shards.map_or_else(none, |shards| shards.configuration.to_string()),
            shards.map_or_else(none, |shards| shards.moving.len().to_string()),
        ])
    };
    replicas(rows).into_iter().filter_map(line).collect()
}

impl Row {
    /// Whether one of this node's groups appears to have lost its majority, because the other
    /// members were queried and did not answer. The node itself may not have noticed.
    fn lacks_majority(&self, rows: &[Row]) -> bool {
        let Ok(Some(status)) = &self.answer else { return false };
        if self.serves {
            return false;
        }
        let up = rows.iter().filter_map(|row| row.answer.as_ref().ok()?.as_ref());
        let up: Vec<String> = up.map(|status| format!("n{}", status.node)).collect();
        let down = rows.iter().filter(|row| row.answer.is_err()).count();
        // `n3.1` is a later generation of n3.
        let is_up = |voter: &String| up.iter().any(|node| voter.split('.').next() == Some(node));
        status.groups.iter().filter_map(|group| group.members.as_ref()).any(|members| {
            let (all, missing) =
                (members.voters.len(), members.voters.iter().filter(|voter| !is_up(voter)).count());
            all > 0 && missing * 2 >= all && missing <= down
        })
    }

    fn to_cells(&self, rows: &[Row]) -> Vec<String> {
        let none = || "-".to_string();
        let address = self.address.clone();
        match &self.answer {
            Ok(Some(status)) => vec![
                status.node.to_string(),
                match status.ready {
                    _ if self.lacks_majority(rows) => "no majority".into(),
                    true if status.full => "disks full".into(),
                    true if status.groups.iter().any(GroupStatus::is_disk_full) => {
                        "disk full".into()
                    }
                    true => "ready".into(),
                    false => "recovering".into(),
                },
                status.leader.map_or_else(none, |leader| leader.to_string()),
                status.applied.to_string(),
                status.checkpointed.to_string(),
                status.commands.to_string(),
                status.waiting.to_string(),
                address,
            ],
            answer => {
                let state = if answer.is_ok() { "up" } else { "down" };
                let rest = [none(), none(), none(), none(), none(), address];
                [none(), state.to_string()].into_iter().chain(rest).collect()
            }
        }
    }

    fn to_json(&self, rows: &[Row]) -> Json {
        let at = &self.address;
        match &self.answer {
            Ok(Some(status)) => json!({
                "at": at, "up": true, "node": status.node, "leader": status.leader,
                "applied": status.applied, "checkpointed": status.checkpointed,
                "commands": status.commands, "waiting": status.waiting, "ready": status.ready,
                "majority": !self.lacks_majority(rows), "feature_level": status.feature_level,
                "groups": status.groups,
            }),
            Ok(None) => json!({ "at": at, "up": true }),
            Err(failure) => json!({ "at": at, "up": false, "error": failure.text }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_table_shows_running_and_unreachable_nodes() {
        let body = r#"{"node":1,"leader":2,"applied":70,"checkpointed":64,"commands":9,
            "duplicates":0,"waiting":3,"ready":true}"#;
        let up = Row {
            address: "http://127.0.0.1:7101".into(),
            answer: Ok(Some(serde_json::from_str(body).unwrap())),
            serves: false,
        };
        let down = Row {
            address: "http://127.0.0.1:7102".into(),
            answer: Err(Failure::unreachable("nobody there")),
            serves: false,
        };
        let expected = "\
node  state  leader  applied  checkpoint  commands  waiting  at
   1  ready       2       70          64         9        3  http://127.0.0.1:7101
-     down   -       -        -           -         -        http://127.0.0.1:7102

nobody there";
        assert_eq!(show(&[up, down]), expected);
    }

    #[test]
    fn keys_are_counted_by_type() {
        let body = r#"{"node":1,"leader":1,"ready":true,"groups":[{"group":1,"leader":1,"applied":7,
            "checkpointed":0,"commands":0,"duplicates":0,"waiting":0,"ready":true,"size":[6,0],
            "figures":{"strings":4,"lists":0,"sorted_sets":2,"expires":1}}]}"#;
        let answer = Ok(Some(serde_json::from_str(body).unwrap()));
        let text = show(&[Row { address: "h".into(), answer, serves: true }]);
        assert!(text.contains("\nkeys by type: strings 4, sorted sets 2\n"), "{text}");
    }

    #[test]
    fn node_without_a_majority_is_not_shown_as_ready() {
        let up = |node: u32, majority: bool| {
            let body = format!(
                r#"{{"node":{node},"leader":1,"ready":true,"groups":[{{"group":1,"leader":1,"applied":7,
                "checkpointed":0,"commands":0,"duplicates":0,"waiting":0,"ready":true,"size":[0,0],
                "members":{{"me":"n{node}","voter":true,"voters":["n1","n2","n3.1"],"learners":[],
                "outgoing":[],"expected":[],"majority":{majority}}}}}]}}"#
            );
            let answer = Ok(Some(serde_json::from_str(&body).unwrap()));
            Row { address: format!("h:{node}"), answer, serves: false }
        };
        let down = || Row {
            address: "h".into(),
            answer: Err(Failure::unreachable("nobody there")),
            serves: false,
        };
        let state = |rows: &[Row]| rows[0].to_cells(rows)[1].clone();
        assert_eq!(state(&[up(1, true), up(3, true), down()]), "ready");
        assert_eq!(state(&[up(1, false), down(), down()]), "no majority");
        assert!(show(&[up(1, false), down(), down()]).contains("quorate recover --help"));
        let hidden = Row { serves: true, ..up(1, false) };
        assert_eq!(state(&[hidden, down(), down()]), "ready");
        // A node that was not asked may be up.
        assert_eq!(state(&[up(1, false)]), "ready");
    }
}
