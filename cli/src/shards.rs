//! `quorate shards`: lists and changes the assignment of shards to groups.
//!
//! A change is committed once the shardmaster has it. The command then shows the migration until
//! all shards have arrived. Interrupting the command does not affect the migration.

pub(crate) mod placement;

use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args as ClapArgs, Subcommand, ValueEnum};
use indicatif::{ProgressBar, ProgressStyle};
use quorate_client::Value;
use quorate_dashboard::GroupStatus;
use quorate_tools::placement::LIMIT;
use serde_json::json;

use crate::discovery::{self, Endpoint};
use crate::exit::{Done, Failure, print};
use crate::node_url;
use crate::remote::{self, RequestError};
use crate::{clock, output, status};

/// The poll interval for migration progress.
const LOOK: Duration = Duration::from_millis(100);
/// The interval between progress lines without a terminal.
const LINE: Duration = Duration::from_secs(2);

/// `quorate shards`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    #[command(subcommand)]
    what: Option<Action>,
    /// Client address of a node
    #[arg(long, global = true, value_name = "HOST:PORT")]
    #[arg(default_value = node_url::default_address(), value_parser = node_url::address)]
    node: String,
    /// Debug URLs of the nodes, to show migration progress [default: each client port plus 100, as
    /// in `quorate local`]
    #[arg(long, global = true, value_name = "URL", value_delimiter = ',')]
    debug: Vec<String>,
    /// Watch all nodes of the `quorate local` cluster in this directory
    #[arg(long, global = true)]
    dir: Option<PathBuf>,
    /// Do not wait until the shards have moved
    #[arg(long, global = true)]
    no_wait: bool,
    /// Print the result as JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show what each node carries, and what moves. This is the default
    Status {
        /// Show the progress until nothing moves any more
        #[arg(long)]
        wait: bool,
    },
    /// Shard a store that is in one piece. It gets a group for each node once it has more nodes than replicas
    Divide,
    /// Let the moves under way end, and begin no others
    Pause,
    /// End a pause, and the effect of join, leave and move
    Resume,
    /// Change a setting of a sharded store
    Set {
        /// The setting
        setting: Setting,
        /// Its value
        value: u32,
    },
    /// Keep keys in one group, or keep them spread. The store finds most families by itself
    Family {
        /// What to do with the keys
        choice: FamilyChoice,
        /// Keys, or prefixes such as 'jobs:*'
        #[arg(required = true)]
        patterns: Vec<String>,
    },
    /// Show which group serves which shards
    Query {
        /// The number of a configuration [default: the newest]
        number: Option<u64>,
    },
    /// Add groups; each gets an even share of the shards
    Join {
        /// Groups, as g2 or 2
        #[arg(required = true)]
        groups: Vec<String>,
    },
    /// Take all shards away from groups
    Leave {
        /// Groups, as g2 or 2
        #[arg(required = true)]
        groups: Vec<String>,
        /// Allow removing the last group. This deletes its data
        #[arg(long)]
        even_the_last: bool,
    },
    /// Give a shard to a group, until the next join, leave or rebalance
    Move {
        /// The shard, as s7 or 7
        shard: String,
        /// The group, as g2 or 2
        group: String,
    },
    /// Give each group an even share of the shards
    Rebalance,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Setting {
    /// How many nodes hold each key
    Replicas,
    /// The number of groups; 0 returns to the store's own rule
    Groups,
    /// The seconds after which a silent node is removed, if the others can take its replicas
    LostAfter,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum FamilyChoice {
    /// The keys form one family
    Add,
    /// The keys belong to no family
    Forbid,
    /// The store decides again
    Forget,
}

/// Runs `quorate shards`.
pub(crate) fn run(args: Args) -> Done {
    let mut words: Vec<String> = vec!["SHARDS".into()];
    let steer = |words: &[&str]| {
        ask(&args.node, &[&["SHARDS"], words].concat())?;
        // Wait for the node's next survey, which shows the change.
        clock::pause(2 * LOOK);
        if let [word @ ("PAUSE" | "RESUME")] = words {
            await_paused(&args.node, *word == "PAUSE")?;
        }
        status(&args, !args.no_wait && words != ["PAUSE"])
    };
    match args.what.as_ref().unwrap_or(&Action::Status { wait: false }) {
        Action::Status { wait } => return status(&args, *wait),
        Action::Divide => return steer(&["DIVIDE"]),
        Action::Pause => return steer(&["PAUSE"]),
        Action::Resume => return steer(&["RESUME"]),
        Action::Set { setting, value } => {
            return steer(&["SET", &format!("{setting:?}"), &value.to_string()]);
        }
        Action::Family { choice, patterns } => {
            let choice = format!("{choice:?}");
            let patterns = patterns.iter().map(String::as_str);
            steer(&Vec::from_iter(["FAMILY", &choice].into_iter().chain(patterns)))?;
            if !args.json {
                let _ = output::say("the choice is recorded");
            }
            return Ok(());
        }
        Action::Query { number } => {
            words.push("QUERY".into());
            words.extend(number.map(|number| number.to_string()));
        }
        Action::Join { groups } => {
            words.push("JOIN".into());
            words.extend(groups.clone());
        }
        Action::Leave { groups, even_the_last } => {
            words.push("LEAVE".into());
            words.extend(groups.clone());
            words.extend(even_the_last.then(|| "EVENTHELAST".into()));
        }
        Action::Move { shard, group } => {
            words.extend(["MOVE".into(), shard.clone(), group.clone()]);
        }
        Action::Rebalance => words.push("REBALANCE".into()),
    }
    let begun = clock::now();
    let answer = ask(&args.node, &words)?;
    match answer {
        Value::Integer(number) => {
            let number = u64::try_from(number).unwrap_or_default();
            if !args.json {
                let _ = output::say(&format!("configuration {number} is in force"));
            }
            let settled = if args.no_wait { None } else { watch(&args, number)? };
            let took_ms = begun.elapsed().as_millis() as u64;
            let line = json!({ "number": number, "settled": settled, "took_ms": took_ms });
            if args.json || settled == Some(true) {
                let text = format!("all shards reached their groups after {took_ms} ms");
                let _ = print(args.json, &line, &text);
            }
            Ok(())
        }
        configuration => show(&configuration, args.json),
    }
}

/// Prints the placement, immediately or after all moves have finished.
fn status(args: &Args, waits: bool) -> Done {
    if waits {
        // This request makes the node catch up on the members. If it fails, the next request
        // reports why.
        let _ = ask(&args.node, &["MEMBERS", "LIST"]);
        placement::follow(|| {
            Ok(placement::progress(&args.node).map_err(failed)?.filter(|now| !now.settled))
        })?;
    }
    let text = match placement::progress(&args.node).map_err(failed)? {
        now if args.json => json!(now).to_string(),
        Some(now) => placement::describe(&now),
        None => "the store does not place its groups by itself. It begins to when a node joins beyond the number of \
                 replicas, or with `quorate shards divide`"
            .into(),
    };
    let _ = output::say(text.trim_end());
    Ok(())
}

/// Waits until the node shows that the placement is paused, or that it is not. Somebody else may have changed that again, so
/// the wait is bounded.
fn await_paused(node: &str, is_paused: bool) -> Done {
    let begun = clock::now();
    let is_shown = || {
        Ok::<_, Failure>(
            placement::progress(node).map_err(failed)?.is_none_or(|now| now.paused == is_paused),
        )
    };
    while !is_shown()? && begun.elapsed() < LIMIT {
        clock::pause(LOOK);
    }
    Ok(())
}

fn ask(node: &str, words: &[impl AsRef<str>]) -> Result<Value, Failure> {
    remote::ask(node, LIMIT, words).map_err(failed)
}

fn failed(error: RequestError) -> Failure {
    Failure::of_request(error, "`quorate shards query` shows the current state")
}

/// Migration progress, aggregated over all nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Progress {
    /// Groups that have not applied the configuration yet.
    behind: usize,
    /// Shards that are migrating.
    moving: usize,
    /// Bytes received so far in the active transfers.
    bytes: u64,
    total: u64,
}

fn progress(nodes: &[status::Status], number: u64) -> Progress {
    let mut furthest: std::collections::BTreeMap<u32, &GroupStatus> = Default::default();
    let groups = nodes.iter().flat_map(|node| &node.groups).filter(|group| group.shards.is_some());
    for group in groups {
        let best = furthest.entry(group.group).or_insert(group);
        if group.status.applied > best.status.applied {
            *best = group;
        }
    }
    let mut progress = Progress::default();
    for shards in furthest.values().filter_map(|group| group.shards.as_ref()) {
        progress.behind += usize::from(shards.configuration < number);
        let awaited = shards.moving.iter().filter(|moving| moving.phase == "awaited");
        for moving in awaited {
            progress.moving += 1;
            progress.bytes += moving.bytes;
            progress.total += moving.total.unwrap_or_default();
        }
        // Count shards that the old owner keeps until the new owner confirms them.
        progress.moving += shards.moving.iter().filter(|moving| moving.phase == "given-up").count();
    }
    progress
}

/// Shows progress until the migration completes. Returns `None` if progress is unavailable.
fn watch(args: &Args, number: u64) -> Result<Option<bool>, Failure> {
    let mut endpoints: Vec<Endpoint> = args.debug.iter().cloned().map(Endpoint::at).collect();
    if let Some(dir) = &args.dir {
        let urls = status::debug_urls(dir)?;
        endpoints.extend(urls.into_iter().map(Endpoint::at));
    }
    if endpoints.is_empty() {
        endpoints = discovery::endpoints(&args.node);
    }
    let is_terminal = io::stderr().is_terminal();
    let bar = is_terminal.then(ProgressBar::new_spinner);
    if let (Some(bar), Ok(style)) = (&bar, ProgressStyle::with_template("{spinner} {bar:30} {msg}"))
    {
        bar.set_style(style);
    }
    let (mut most, mut last_print) = (0, clock::now());
    loop {
        let nodes: Vec<status::Status> = endpoints.iter().filter_map(Endpoint::ask).collect();
        if nodes.is_empty() {
            let text = "the shards are moving, but no debug endpoint answers to show progress (--debug, --dir)";
            let _ = writeln!(io::stderr(), "{text}");
            return Ok(None);
        }
        let now = progress(&nodes, number);
        if now.behind == 0 && now.moving == 0 {
            bar.iter().for_each(ProgressBar::finish_and_clear);
            return Ok(Some(true));
        }
        most = most.max(now.moving as u64);
        let bytes = match now.total {
            0 => String::new(),
            total => format!(
                ", {} of {} bytes of the active transfers",
                output::thousands(now.bytes),
                output::thousands(total)
            ),
        };
        let text = format!("{} shards to go{bytes}", now.moving);
        match &bar {
            Some(bar) => {
                bar.set_length(most);
                bar.set_position(most - now.moving as u64);
                bar.set_message(text);
            }
            None if last_print.elapsed() >= LINE && !args.json => {
                let _ = writeln!(io::stderr(), "{text}");
                last_print = clock::now();
            }
            None => {}
        }
        clock::pause(LOOK);
    }
}

/// Prints a configuration returned by SHARDS QUERY.
fn show(configuration: &Value, json: bool) -> Done {
    let strange = || Failure::refused(format!("unexpected reply: {configuration:?}"));
    let read = read(configuration).ok_or_else(strange)?;
    if json {
        let _ = output::say(&read.to_string());
        return Ok(());
    }
    let list = |value: &serde_json::Value| value.as_array().cloned().unwrap_or_default();
    let mut text = format!("configuration {}, {} shards\n\n", read["number"], read["shards"]);
    let ranges = |group: &serde_json::Value| {
        let own = list(&read["owners"]).into_iter().filter(|range| range["group"] == *group);
        let own = own.map(|range| match range["first"] == range["last"] {
            true => range["first"].to_string(),
            false => format!("{}-{}", range["first"], range["last"]),
        });
        own.collect::<Vec<String>>().join(" ")
    };
    let rows = list(&read["groups"]).into_iter().map(|group| {
        let nodes = list(&group["nodes"]).iter().map(ToString::to_string).collect::<Vec<_>>();
        let number = format!("g{}", group["group"]);
        vec![number, nodes.join(","), group["shards"].to_string(), ranges(&group["group"])]
    });
    let rows: Vec<Vec<String>> = rows.collect();
    text += &output::table(&["group", "nodes", "shards", "which"], &rows);
    let unserved = ranges(&json!(0));
    if !unserved.is_empty() {
        text += &format!("\nno group serves {unserved}: `quorate shards join` a group\n");
    }
    let _ = output::say(text.trim_end());
    Ok(())
}

fn read(configuration: &Value) -> Option<serde_json::Value> {
    let field = |name: &str| match configuration {
        Value::Array(items) => {
            let place = items.iter().position(|item| *item == Value::Bytes(name.into()))?;
            items.get(place + 1)
        }
        _ => None,
    };
    let integer = |value: &Value| match value {
        Value::Integer(number) => Some(*number),
        _ => None,
    };
    let items = |value: &Value| match value {
        Value::Array(items) => Some(items.clone()),
        _ => None,
    };
    let group = |value: &Value| {
        let [group, nodes, shards] = &items(value)?[..] else { return None };
        let nodes: Option<Vec<i64>> = items(nodes)?.iter().map(integer).collect();
        Some(json!({ "group": integer(group)?, "nodes": nodes?, "shards": integer(shards)? }))
    };
    let range = |value: &Value| {
        let [first, last, group] = &items(value)?[..] else { return None };
        let (first, last, group) = (integer(first)?, integer(last)?, integer(group)?);
        Some(json!({ "first": first, "last": last, "group": group }))
    };
    let groups: Option<Vec<_>> = items(field("groups")?)?.iter().map(group).collect();
    let owners: Option<Vec<_>> = items(field("owners")?)?.iter().map(range).collect();
    Some(json!({
        "number": integer(field("number")?)?,
        "shards": integer(field("shards")?)?,
        "groups": groups?,
        "owners": owners?,
    }))
}

#[cfg(test)]
mod tests {
    use quorate_dashboard::{MovingShard, Shards};

    use super::*;

    fn node(applied: u64, configuration: u64, moving: &[&str]) -> status::Status {
        let moving = moving.iter().map(|phase| MovingShard {
            phase: (*phase).to_string(),
            bytes: 10,
            total: Some(30),
            ..MovingShard::default()
        });
        let shards = Shards { configuration, serving: 3, moving: moving.collect() };
        let mut group = GroupStatus { group: 1, shards: Some(shards), ..GroupStatus::default() };
        group.status.applied = applied;
        let body = json!({ "node": 1, "leader": 1, "groups": [group] });
        serde_json::from_value(body).unwrap()
    }

    #[test]
    fn group_progress_is_taken_from_its_most_advanced_replica() {
        let behind = node(7, 3, &["awaited", "awaited"]);
        let ahead = node(9, 4, &["awaited", "leaving", "given-up"]);
        let now = progress(&[behind.clone(), ahead.clone()], 4);
        assert_eq!(now, Progress { behind: 0, moving: 2, bytes: 10, total: 30 });
        assert_eq!(progress(&[behind], 4).behind, 1);
        assert_eq!(progress(&[node(9, 4, &[])], 4), Progress::default());
    }

    #[test]
    fn shard_configuration_is_parsed_from_name_value_pairs() {
        let int = Value::Integer;
        let group = Value::Array(vec![int(1), Value::Array(vec![int(1), int(2)]), int(4)]);
        let pairs = [
            (Value::Bytes("number".into()), int(7)),
            (Value::Bytes("shards".into()), int(4)),
            (Value::Bytes("groups".into()), Value::Array(vec![group])),
            (
                Value::Bytes("owners".into()),
                Value::Array(vec![Value::Array(vec![int(0), int(3), int(1)])]),
            ),
        ];
        let flat = pairs.iter().flat_map(|(key, value)| [key.clone(), value.clone()]).collect();
        let map = read(&Value::Array(flat)).unwrap();
        assert_eq!(map["groups"][0], json!({ "group": 1, "nodes": [1, 2], "shards": 4 }));
        assert_eq!(read(&int(7)), None);
    }
}
