//! `quorate top`: the nodes, groups and busiest actors of a cluster, redrawn in a terminal.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use clap::Args as ClapArgs;
use quorate_dashboard::{
    ActorMailbox, Answers, LinkState, Mailboxes, NodeAnswer, NodeState, ReplicaView, Replicas,
};
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::exit::{Done, Failure};
use crate::inspect::{self, time};
use crate::output::{self, say_styled, table};
use crate::{clock, discovery, http, node_url};

const INTERVAL: Duration = Duration::from_millis(250);
/// Rates are averages over this many intervals.
const AVERAGED: usize = 4;
const GROUPS_SHOWN: usize = 6;
const ACTORS_SHOWN: usize = 10;

/// `quorate top`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    /// Client address or URL of any node [default: QUORATE_URL]
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', value_parser = node_url::address)]
    node: Vec<String>,
    /// Debug URLs of the nodes. One suffices, but only a node's own names an actor that blocks it [default: the
    /// `quorate local` cluster on port 7001]
    #[arg(long, value_name = "URL", value_delimiter = ',', num_args = 1..)]
    debug: Vec<String>,
    /// Stop after this many screens, four a second [default: until Ctrl-C in a terminal, otherwise 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Print each screen as one line of JSON: the answers of /debug/v1
    #[arg(long)]
    pub(crate) json: bool,
}

/// The cluster at one moment.
struct Sample {
    at: Instant,
    nodes: Answers<NodeState>,
    mailboxes: Answers<Mailboxes>,
    groups: Answers<Replicas>,
}

/// Runs `quorate top`.
pub(crate) fn run(args: Args) -> Done {
    let (urls, json) = (discovery::urls(args.debug, &args.node), args.json);
    let is_screen = io::stdout().is_terminal() && !json;
    let own_urls = urls.iter().filter_map(|url| Some((node_at(url)?, url.as_str()))).collect();
    let take = || inspect::first(&urls, |url| Sample::take(url, &own_urls));
    let unreachable =
        |why| Failure::unreachable(format!("{why}; name a running node with --debug or --node"));
    let mut samples = VecDeque::from([take().map_err(unreachable)?]);
    let mut begun = clock::now();
    for _ in 0..args.count.unwrap_or(if is_screen { u64::MAX } else { 1 }) {
        clock::pause(INTERVAL.saturating_sub(begun.elapsed()));
        begun = clock::now();
        let text = match take() {
            Ok(now) => {
                let Sample { nodes, mailboxes, groups, .. } = &now;
                let text = match json {
                    true => json!({ "nodes": nodes, "mailboxes": mailboxes, "groups": groups })
                        .to_string(),
                    false => now.screen(&samples[0]),
                };
                samples.push_back(now);
                samples.drain(..samples.len().saturating_sub(AVERAGED));
                text
            }
            Err(why) if is_screen => format!("{why}; still trying"),
            Err(why) => return Err(unreachable(why)),
        };
        // Overwriting each line avoids the flicker of clearing the screen.
        let text = if is_screen {
            format!("\x1b[H{}\x1b[J", text.replace('\n', "\x1b[K\n"))
        } else {
            text
        };
        if say_styled(&text).is_err() {
            break;
        }
    }
    Ok(())
}

fn node_at(url: &str) -> Option<u32> {
    let health: serde_json::Value =
        serde_json::from_str(&http::request("GET", url, "/healthz").ok()?.body).ok()?;
    health["node"].as_u64()?.try_into().ok()
}

/// Fetches the state of all nodes. A stuck node does not answer over its links, so it is asked
/// directly.
fn ask<T: DeserializeOwned>(
    url: &str,
    path: &str,
    own_urls: &BTreeMap<u32, &str>,
) -> Result<Answers<T>, Failure> {
    let mut answers = inspect::get::<T>(url, path)?;
    for answer in answers.nodes.iter_mut().filter(|answer| answer.view.is_none()) {
        let path = format!("{path}&node={}", answer.node.0);
        if let Some(own) =
            own_urls.get(&answer.node.0).and_then(|url| inspect::get(url, &path).ok()?.nodes.pop())
        {
            *answer = own;
        }
    }
    Ok(answers)
}

fn views<T>(answers: &Answers<T>) -> impl Iterator<Item = (u32, &T)> {
    answers.nodes.iter().filter_map(|answer| Some((answer.node.0, answer.view.as_ref()?)))
}

fn run_us(mailbox: &ActorMailbox) -> u64 {
    mailbox.kinds.iter().map(|kind| kind.run_us).sum::<u64>()
        + mailbox.running.as_ref().map_or(0, |step| step.age_us)
}

impl Sample {
    fn take(url: &str, own_urls: &BTreeMap<u32, &str>) -> Result<Sample, Failure> {
        std::thread::scope(|scope| {
            let mailboxes = scope.spawn(|| ask(url, "mailboxes?last=0", own_urls));
            let groups = scope.spawn(|| inspect::get(url, "groups"));
            let nodes = ask(url, "nodes?", own_urls)?;
            let (mailboxes, groups) = (mailboxes.join(), groups.join());
            let (mailboxes, groups) =
                (mailboxes.expect("it does not panic")?, groups.expect("it does not panic")?);
            Ok(Sample { at: clock::now(), nodes, mailboxes, groups })
        })
    }

    fn screen(&self, before: &Sample) -> String {
        let seconds = (self.at - before.at).as_secs_f64();
        let rate = |now: u64, former: Option<u64>| {
            (now.saturating_sub(former.unwrap_or(now)) as f64 / seconds) as u64
        };
        let mut text = format!("{}, as {} sees it\n", self.nodes.cluster, self.nodes.node);
        for stuck in views(&self.nodes).flat_map(|(_, node)| &node.stuck) {
            let line = format!(
                "STUCK: {} has been at {} for {}",
                stuck.actor,
                stuck.step.kind,
                time(stuck.step.age_us)
            );
            text +=
                &if output::colours() { format!("\x1b[1;31m{line}\x1b[0m\n") } else { line + "\n" };
        }
        let commands: BTreeMap<u32, u64> =
            views(&before.nodes).map(|(node, state)| (node, state.commands)).collect();
        let node = |answer: &NodeAnswer<NodeState>| {
            let Some(state) = &answer.view else {
                return vec![
                    answer.node.to_string(),
                    String::new(),
                    String::new(),
                    answer.error.clone().unwrap_or_default(),
                ];
            };
            let rate = rate(state.commands, commands.get(&answer.node.0).copied());
            vec![answer.node.to_string(), state.clients.clone(), rate.to_string(), condition(state)]
        };
        let nodes: Vec<_> = self.nodes.nodes.iter().map(node).collect();
        let nodes = table(&["node", "clients", "commands/s", "state"], &nodes);
        format!(
            "{text}\n{nodes}\n{}\n{}",
            self.group_table(),
            self.actor_table(before, &rate).trim_end()
        )
    }

    fn group_table(&self) -> String {
        let mut groups: BTreeMap<u32, Vec<(u32, &ReplicaView)>> = BTreeMap::new();
        for (node, view) in views(&self.groups) {
            view.replicas.iter().for_each(|replica| {
                groups.entry(replica.status.group).or_default().push((node, replica))
            });
        }
        let mut groups: Vec<_> = groups.into_iter().collect();
        groups.sort_by_key(|(_, replicas)| {
            std::cmp::Reverse(replicas.iter().map(|(_, replica)| replica.lag).max())
        });
        let row = |(group, replicas): &(u32, Vec<(u32, &ReplicaView)>)| {
            let logs =
                replicas.iter().filter_map(|(node, replica)| Some((node, replica.log.as_ref()?)));
            let leader =
                logs.filter(|(_, log)| log.role == "leader").max_by_key(|(_, log)| log.committed);
            let applied = replicas
                .iter()
                .map(|(_, replica)| replica.status.status.applied)
                .max()
                .unwrap_or(0);
            let lags: Vec<String> =
                replicas.iter().map(|(node, replica)| format!("n{node} {}", replica.lag)).collect();
            let leader =
                leader.map_or("none".into(), |(node, log)| format!("n{node} in {}", log.epoch));
            vec![format!("g{group}"), leader, applied.to_string(), lags.join(", ")]
        };
        let rows: Vec<_> = groups.iter().take(GROUPS_SHOWN).map(row).collect();
        let more = groups.len().checked_sub(GROUPS_SHOWN).filter(|more| *more > 0);
        table(&["group", "leader", "applied", "lag"], &rows)
            + &more.map_or(String::new(), |more| format!("and {more} with no more lag\n"))
    }

    fn actor_table(&self, before: &Sample, rate: &dyn Fn(u64, Option<u64>) -> u64) -> String {
        let former = views(&before.mailboxes).flat_map(|(_, view)| &view.actors);
        let former: BTreeMap<&str, &ActorMailbox> =
            former.map(|mailbox| (mailbox.actor.as_str(), mailbox)).collect();
        let measure = |mailbox| {
            let mailbox: &ActorMailbox = mailbox;
            let former = former.get(mailbox.actor.as_str());
            let busy_us = rate(run_us(mailbox), former.map(|former| run_us(former)));
            (mailbox, busy_us, rate(mailbox.handled, former.map(|former| former.handled)))
        };
        let mut actors: Vec<_> =
            views(&self.mailboxes).flat_map(|(_, view)| &view.actors).map(measure).collect();
        actors.sort_by_key(|(mailbox, busy_us, _)| std::cmp::Reverse((mailbox.stuck, *busy_us)));
        let row = |(mailbox, busy_us, rate): &(&ActorMailbox, u64, u64)| {
            let oldest = mailbox
                .oldest
                .as_ref()
                .map_or(String::new(), |step| format!("{}, {}", step.kind, time(step.age_us)));
            let numbers = [(busy_us / 10_000).min(100), *rate, mailbox.restarts, mailbox.depth]
                .map(|number| number.to_string());
            [mailbox.actor.clone()].into_iter().chain(numbers).chain([oldest]).collect()
        };
        let rows: Vec<_> = actors.iter().take(ACTORS_SHOWN).map(row).collect();
        table(&["actor", "busy %", "messages/s", "restarts", "waiting", "oldest"], &rows)
    }
}

fn condition(state: &NodeState) -> String {
    let links = state.links.iter().filter_map(|link| match link.state {
        LinkState::Up => None,
        LinkState::Down => Some(format!("no link to {}", link.to)),
        LinkState::Cut => Some(format!("link to {} cut", link.to)),
    });
    let own = [(state.frozen, "frozen"), (!state.stuck.is_empty(), "stuck")]
        .into_iter()
        .filter(|(is, _)| *is);
    let troubles: Vec<String> = own.map(|(_, word)| word.into()).chain(links).collect();
    if troubles.is_empty() { "ok".into() } else { troubles.join(", ") }
}
