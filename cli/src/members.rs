//! `quorate members`: lists and changes the members of the cluster.

use clap::{Args as ClapArgs, Subcommand};
use quorate_client::Value;
use quorate_tools::members::{Group, LIMIT, Member, content, lag, name, parse_and_query};
use serde_json::{Value as Json, json};

use crate::discovery;
use crate::exit::{Done, Failure, Kind, print, warn};
use crate::node_url;
use crate::output;
use crate::remote::{RequestError, ask};
use crate::shards::placement;

/// `quorate members`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    #[command(subcommand)]
    what: Action,
    /// Client address of a node
    #[arg(long, global = true, value_name = "HOST:PORT")]
    #[arg(default_value = node_url::default_address(), value_parser = node_url::address)]
    node: String,
    /// Print the result as JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show the members of each group, their progress, and whether they hold the same data
    List,
    /// Register a manually configured node, which becomes a member when it starts (`quorate node
    /// --join` does this automatically)
    Add {
        /// The node number in its configuration, as n4 or 4
        number: String,
        /// The node's peer address
        peer: String,
        /// The node's client address
        #[arg(long, value_name = "HOST:PORT")]
        client: Option<String>,
    },
    /// Remove a node permanently; the node is notified and stops
    Remove {
        /// The node number, as n4 or 4
        number: String,
    },
    /// Cancel the removal of a node that still has replicas
    Keep {
        /// The node number, as n4 or 4
        number: String,
    },
    /// Replace a member's machine with one that has an empty directory, or change its address
    Replace {
        /// The node number, as n4 or 4
        number: String,
        /// The new peer address
        peer: Option<String>,
        /// The new client address
        #[arg(long, value_name = "HOST:PORT", requires = "peer")]
        client: Option<String>,
    },
}

/// Warns unless the removed node soon confirms that it has deleted the CA's key.
fn warn_of_exposed_key(nodes: &[String]) {
    let (begun, limit) = (crate::clock::now(), std::time::Duration::from_secs(3));
    while let Some(text) = nodes.iter().find_map(|it| quorate_tools::doctor::exposed_authority(it))
    {
        if begun.elapsed() > limit {
            return warn(&text);
        }
        crate::clock::pause(limit / 30);
    }
}

/// Runs `quorate members`.
pub(crate) fn run(args: Args) -> Done {
    let mut words = vec!["MEMBERS".to_string()];
    let named = |number: &str| match number.starts_with(['n', 'N']) {
        true => number.to_lowercase(),
        false => format!("n{number}"),
    };
    let done = match &args.what {
        Action::List => {
            words.push("LIST".into());
            String::new()
        }
        Action::Add { number, peer, client } => {
            words.extend(["ADD".into(), number.clone(), peer.clone()]);
            words.extend(client.clone());
            format!(
                "{} is expected at {peer}: start it with an empty directory, without `bootstrap = true` (or `initial = true`), and \
                 with `joined = true` in its own entry of `nodes`",
                named(number)
            )
        }
        Action::Remove { number } => {
            words.extend(["REMOVE".into(), number.clone()]);
            format!(
                "{} is no longer a member: it is notified and stops; its directory is then no longer needed",
                named(number)
            )
        }
        Action::Keep { number } => {
            words.extend(["KEEP".into(), number.clone()]);
            format!("{} stays", named(number))
        }
        Action::Replace { number, peer, client } => {
            words.extend(["REPLACE".into(), number.clone()]);
            words.extend(peer.clone());
            words.extend(client.clone());
            let named = named(number);
            match peer {
                Some(peer) => format!(
                    "the others look for {named} at {peer} now: have it listen there (`listen_peer`). If it has only \
                     moved, start it with its directory; if that is lost, with an empty one and without `bootstrap = true` (or `initial = true`), \
                     and the \
                     group admits it automatically"
                ),
                None => format!(
                    "{named} may be started with an empty directory and without `bootstrap = true` (or `initial = true`), if its own is lost: the \
                     group admits it automatically"
                ),
            }
        }
    };
    // The node that is asked may be the one that leaves.
    let others = match args.what {
        Action::Remove { .. } => [vec![args.node.clone()], discovery::clients(&args.node)].concat(),
        _ => vec![],
    };
    let mut answer = ask(&args.node, LIMIT, &words);
    // A removed node may stop before it answers. Another node then confirms the removal.
    let is_repeated = matches!(answer, Err(RequestError::NoAnswer(_)));
    if is_repeated {
        let mut rest = others.iter().filter(|other| **other != args.node);
        let accepted = |other: &String| {
            ask(other, LIMIT, &words).ok().filter(|answer| matches!(answer, Value::Array(_)))
        };
        answer = rest.find_map(accepted).map_or(answer, Ok);
    }
    match (answer.map_err(failed)?, &args.what) {
        (answer, Action::List) => list(&args, &answer),
        (Value::Array(parts), _) => {
            let text = |at: usize| match parts.get(at) {
                Some(Value::Bytes(text)) => String::from_utf8_lossy(text).into_owned(),
                _ => String::new(),
            };
            let (before, mut members) = (text(0) == "already" && !is_repeated, text(1));
            if let (Action::Remove { number }, "leaving") = (&args.what, text(0).as_str()) {
                members = await_removal(&others, &named(number))?;
            }
            let text = format!(
                "{}the members are {members}. {done}",
                if before { "nothing changed; " } else { "" }
            );
            if matches!(args.what, Action::Remove { .. }) {
                warn_of_exposed_key(&others);
            }
            let _ = print(args.json, &json!({ "members": members, "already_so": before }), &text);
            Ok(())
        }
        (other, _) => Err(failed(RequestError::Malformed(other))),
    }
}

/// Shows the progress of moving a node's replicas away, until the node is removed. Returns the
/// remaining members.
fn await_removal(clients: &[String], node: &str) -> Result<String, Failure> {
    let (mut asked, mut was_leaving) = (&clients[0], false);
    placement::follow(|| {
        let answer = |client| Some((client, placement::progress(String::as_str(client)).ok()??));
        let text = format!(
            "no node answers, but {node} goes on leaving; `quorate shards` shows how far it is"
        );
        let (client, now) =
            clients.iter().find_map(answer).ok_or(Failure::new(Kind::Unknown, text))?;
        let own = now.nodes.iter().find(|one| format!("n{}", one.node) == node);
        let is_leaving = own.map(|own| own.leaving);
        if was_leaving && asked == client && is_leaving == Some(false) {
            return Err(Failure::refused(format!("the removal of {node} was cancelled")));
        }
        (asked, was_leaving) = (client, is_leaving == Some(true));
        Ok(is_leaving.map(|_| now))
    })?;
    // MEMBERSHIP-3. The repeated request returns once the other nodes no longer need this one.
    let words = ["MEMBERS", "REMOVE", node];
    let confirmed = |client: &String| match ask(client, LIMIT, &words) {
        Ok(Value::Array(parts)) => match &parts[..] {
            [Value::Bytes(state), Value::Bytes(members)] if state[..] != *b"leaving" => {
                Some(String::from_utf8_lossy(members).into_owned())
            }
            _ => None,
        },
        _ => None,
    };
    let text = format!(
        "{node} has given away its replicas; `quorate members list` shows whether it is removed"
    );
    [asked].into_iter().chain(clients).find_map(confirmed).ok_or(Failure::new(Kind::Unknown, text))
}

fn failed(error: RequestError) -> Failure {
    Failure::of_request(error, "`quorate members list` shows the current state")
}

fn list(args: &Args, answer: &Value) -> Done {
    let groups = parse_and_query(answer).map_err(failed)?;
    let answer = json!({ "groups": groups.iter().map(to_json).collect::<Vec<_>>() });
    let _ = print(args.json, &answer, show(&groups).trim_end());
    Ok(())
}

fn to_json(group: &Group) -> Json {
    let member = |member: &Member| {
        json!({
            "node": member.number, "life": member.generation, "name": name(member), "role": member.role,
            "leads": member.number == group.leader, "reachable": member.reachable,
            "applied": member.applied, "lag": lag(group, member), "content": content::word(group, member),
            "peer": member.peer, "client": member.client,
        })
    };
    let leader = Some(group.leader).filter(|leader| *leader != 0);
    let members: Vec<Json> = group.members.iter().map(member).collect();
    json!({ "group": group.group, "leader": leader, "told_by": group.node, "members": members })
}

fn show(groups: &[Group]) -> String {
    let none = || "-".to_string();
    let head = [
        "group",
        "node",
        "role",
        "leads",
        "reachable",
        "applied",
        "lag",
        "nodes",
        "clients",
        "content",
    ];
    let row = |group: &Group, member: &Member| {
        let known = |number: Option<i64>| number.map_or_else(none, |number| number.to_string());
        let yes = |is: bool| if is { "yes".to_string() } else { "no".to_string() };
        vec![
            if group.group == 0 { "shardmaster".into() } else { format!("g{}", group.group) },
            name(member),
            member.role.clone(),
            if member.number == group.leader { "yes".into() } else { none() },
            yes(member.reachable),
            known(member.applied),
            known(lag(group, member)),
            member.peer.clone(),
            if member.client.is_empty() { none() } else { member.client.clone() },
            content::word(group, member).map_or_else(none, Into::into),
        ]
    };
    let rows =
        groups.iter().flat_map(|group| group.members.iter().map(|member| row(group, member)));
    let warnings = groups.iter().filter_map(content::difference);
    let warnings: String =
        warnings.map(|text| format!("\n{text}\n{}\n", content::REMEDY)).collect();
    output::table(&head, &rows.collect::<Vec<_>>()) + &warnings
}

#[cfg(test)]
mod tests {
    use quorate_tools::members::read;

    use super::*;

    #[test]
    fn member_list_shows_roles_reachability_and_lag() {
        let int = Value::Integer;
        let member = |number: i64, generation: i64, role: &'static str, reachable: i64| {
            let address = |port: i64| Value::Bytes(format!("h:{port}").into());
            let (peer, client) = (address(number), address(number + 10));
            Value::Array(vec![
                int(number),
                int(generation),
                Value::Bytes(role.into()),
                peer,
                client,
                int(reachable),
            ])
        };
        let members = vec![member(1, 0, "voter", 1), member(4, 2, "learner", 0)];
        let group = Value::Array(vec![int(1), int(1), int(1), int(70), Value::Array(members)]);
        let mut groups = read(&Value::Array(vec![group])).unwrap();
        groups[0].members[0].applied = Some(70);
        groups[0].members[1].applied = Some(64);
        let expected = "\
group  node  role     leads  reachable  applied  lag  nodes  clients  content
g1     n1    voter    yes    yes             70    0  h:1    h:11     -
g1     n4.2  learner  -      no              64    6  h:4    h:14     -
";
        assert_eq!(show(&groups), expected);
        let json = to_json(&groups[0]);
        assert_eq!(
            (json["leader"].as_i64(), json["members"][1]["lag"].as_i64()),
            (Some(1), Some(6))
        );
        assert_eq!(read(&int(7)), None);
    }
}
