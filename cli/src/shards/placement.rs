//! Shows each node's share of a sharded store, and the progress of moves.

use std::{
    io::{self, IsTerminal, Write},
    time::Duration,
};

use indicatif::{ProgressBar, ProgressStyle};
use quorate_placement::{Family, GroupLoad, HotKey, NodeLoad, Progress};
pub(crate) use quorate_tools::placement::progress;

use super::{LINE, LOOK};
use crate::{
    clock,
    exit::Failure,
    output::{table, thousands},
};

/// Shows the progress that `look` returns on standard error, until it returns `None`.
pub(crate) fn follow(
    mut look: impl FnMut() -> Result<Option<Progress>, Failure>,
) -> Result<(), Failure> {
    let bar = io::stderr().is_terminal().then(ProgressBar::new_spinner);
    if let (Some(bar), Ok(style)) = (&bar, ProgressStyle::with_template("{spinner} {wide_msg}")) {
        bar.set_style(style);
    }
    let mut last_print = clock::now();
    while let Some(now) = look()? {
        let first = now.moves.iter().max_by_key(|one| one.bytes_left);
        let text = first.map_or(summary(&now), |one| format!("{}; {}", summary(&now), one.what));
        match &bar {
            Some(bar) => bar.set_message(text),
            None if last_print.elapsed() >= LINE => {
                let _ = writeln!(io::stderr(), "{text}");
                last_print = clock::now();
            }
            None => {}
        }
        clock::pause(2 * LOOK);
    }
    bar.iter().for_each(ProgressBar::finish_and_clear);
    Ok(())
}

fn summary(now: &Progress) -> String {
    let time = now
        .seconds_left
        .map(|seconds| format!(", about {}", humanized(Duration::from_secs(seconds))));
    let state = match (now.settled, now.bytes_left) {
        (true, _) => "nothing moves".to_string(),
        (false, 0) => "the groups are changing".to_string(),
        (false, bytes) => {
            format!("{} bytes are left to copy{}", thousands(bytes), time.unwrap_or_default())
        }
    };
    match (now.paused, now.manual) {
        (true, _) => format!("{state}; paused until `quorate shards resume`"),
        (false, true) => {
            format!("{state}; shards are assigned by hand until `quorate shards resume`")
        }
        (false, false) => state,
    }
}

fn humanized(time: Duration) -> String {
    match time.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds => format!("{} min", seconds.div_ceil(60)),
    }
}

/// Describes the families and the hottest keys, if there are any.
fn describe_keys(now: &Progress) -> String {
    let family = |one: &Family| {
        let group = one.group.map_or("-".into(), |group| format!("g{group}"));
        let (keys, bytes) = (thousands(one.keys), thousands(one.bytes));
        vec![one.patterns.join(" "), one.state.clone(), group, keys, bytes, one.why.clone()]
    };
    let key = |one: &HotKey| vec![one.key.clone(), thousands(one.requests_per_s)];
    let section = |titles: &[&str], rows: Vec<Vec<String>>| match rows.is_empty() {
        true => String::new(),
        false => format!("\n{}", table(titles, &rows)),
    };
    section(
        &["family", "state", "group", "keys", "bytes", "why"],
        now.families.iter().map(family).collect(),
    ) + &section(&["hottest key", "requests/s"], now.hot_keys.iter().map(key).collect())
}

/// Says why a store stays in one group although it has further nodes.
fn describe_standby(now: &Progress) -> String {
    let (nodes, replicas) = (now.nodes.len(), usize::from(now.replicas));
    if now.shards != 1 || now.groups_wanted != 0 || now.manual || nodes <= replicas {
        return String::new();
    }
    let groups =
        (2..nodes).find(|groups| (groups * replicas).is_multiple_of(nodes)).unwrap_or(nodes);
    format!(
        "One group carries this store easily, and one is fastest. The other nodes serve clients, and stand by.\n\
         It spreads when it takes a quarter of maxmemory or of a node's memory, 4 GiB or much of a disk,\n\
         or under lasting load on single keys.\n\
         `quorate shards set groups {groups}` spreads it now.\n"
    )
}

/// Describes the placement in tables.
pub(crate) fn describe(now: &Progress) -> String {
    let list = |letter: char, of: &[u32]| {
        of.iter().map(|n| format!("{letter}{n}")).collect::<Vec<_>>().join(",")
    };
    let node = |one: &NodeLoad| {
        let state = match (one.live, one.leaving) {
            (true, false) => "up",
            (true, true) => "leaving",
            (false, false) => "silent",
            (false, true) => "silent, leaving",
        };
        let (bytes, requests) = (thousands(one.bytes), thousands(one.requests_per_s));
        let cells = [
            format!("n{}", one.node),
            state.into(),
            list('g', &one.groups),
            one.leads.to_string(),
            bytes,
            requests,
        ];
        cells.into_iter().chain(now.zones.get(&one.node).cloned()).collect()
    };
    let group = |one: &GroupLoad| {
        let live = now.nodes.iter().filter(|node| node.live && one.nodes.contains(&node.node));
        let leader = match one.leader {
            _ if live.count() <= one.nodes.len() / 2 => "no majority".into(),
            Some(node) => format!("n{node}"),
            None => "-".into(),
        };
        let (bytes, requests) = (thousands(one.bytes), thousands(one.requests_per_s));
        let (name, stage) = (format!("g{}", one.group), one.stage.to_string());
        vec![name, stage, list('n', &one.nodes), leader, one.shards.to_string(), bytes, requests]
    };
    let nodes: Vec<Vec<String>> = now.nodes.iter().map(node).collect();
    let groups: Vec<Vec<String>> = now.groups.iter().map(group).collect();
    let lost = humanized(Duration::from_secs(now.lost_after_s.into()));
    let mut text = format!(
        "{} {}, {} replicas of each; a node is lost after {lost}\n\n",
        now.shards,
        if now.shards == 1 { "shard" } else { "shards" },
        now.replicas
    );
    let head = ["node", "state", "groups", "leads", "bytes", "requests/s", "zone"];
    text += &table(&head[..head.len() - usize::from(now.zones.is_empty())], &nodes);
    text += "\n";
    text +=
        &table(&["group", "stage", "nodes", "leader", "shards", "bytes", "requests/s"], &groups);
    text += &describe_keys(now);
    text += &format!("\n{}\n", summary(now));
    for one in &now.moves {
        text += &format!("- {}, since {}\n", one.what, one.why);
    }
    text += &describe_standby(now);
    for NodeLoad { node, .. } in now.nodes.iter().filter(|one| !one.live && !one.leaving) {
        text += &format!(
            "n{node} is silent, so the load is not spread: start it, or run `quorate members remove {node}`\n"
        );
    }
    text
}
