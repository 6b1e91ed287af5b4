//! `quorate backup`: saves the data of all groups in one file.
//!
//! Each group streams a point-in-time capture. Once all groups have listed their shards, the plan
//! picks a group for each shard. The streams are read concurrently, so no node keeps its capture
//! longer than needed.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use clap::Args as ClapArgs;
use quorate_dashboard::GroupStatus;
use quorate_kvserver::backup::plan::{NoPlan, Plan, plan};
use quorate_kvserver::backup::{Block, Decoder, Encoder, End, Heading};
use serde_json::{Value as Json, json};

use crate::exit::{Done, Failure, print};
use crate::http::Stream;
use crate::new_file::NewFile;
use crate::output::thousands;
use crate::progress::Progress;
use rand::{TryRng, rngs::SysRng};

use crate::{clock, discovery, http, node_url, overview, status};

/// The delay between attempts.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long to retry before printing the reason for the wait.
const SILENCE: Duration = Duration::from_secs(1);
/// The maximum number of blocks queued for writing, across all groups. They take a few megabytes.
const BLOCKS_WAITING: usize = 16;

/// `quorate backup`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    /// The file to create, which must not exist; - is standard output
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    #[command(flatten)]
    nodes: Nodes,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// The running store to read.
#[derive(Debug, ClapArgs)]
pub(crate) struct Nodes {
    /// Client address or URL of any node [default: QUORATE_URL]
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', value_parser = node_url::address)]
    node: Vec<String>,
    /// Debug URLs of one or more nodes [default: the `quorate local` cluster on port 7001]
    #[arg(long, value_name = "URL", value_delimiter = ',', num_args = 1..)]
    debug: Vec<String>,
    /// Query all nodes of the `quorate local` cluster in this directory
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Milliseconds to keep retrying while shards move or groups have no majority
    #[arg(long, value_name = "N", default_value_t = 30_000)]
    wait_ms: u64,
}

impl Nodes {
    /// Writes a backup of the store.
    pub(crate) fn save(self, file: &mut impl Write, json: bool) -> Result<(Heading, End), Failure> {
        let Nodes { node, mut debug, dir, wait_ms } = self;
        if let Some(dir) = dir {
            debug.extend(status::debug_urls(&dir)?);
        }
        let debug = discovery::urls(debug, &node);
        let (plan, streams) = look(&debug, Duration::from_millis(wait_ms), json)?;
        let headings: Vec<Heading> = streams.iter().map(|open| open.heading.clone()).collect();
        let heading = plan.heading(&headings);
        let total = heading.groups.iter().map(|point| point.keys).sum();
        let mut progress = Progress::new("saved", total, json);
        join(&plan, &heading, streams, file, &mut progress).map(|end| (heading, end))
    }
}

/// Runs `quorate backup`.
pub(crate) fn run(args: Args) -> Done {
    let Args { out, nodes, json } = args;
    let new_file = NewFile::at(&out)?;
    let begun = clock::now();
    let ((heading, end), bytes) = new_file.write(|file| nodes.save(file, json))?;
    let took = begun.elapsed();

    let mut answer = described(&heading, &end);
    answer["file"] = json!(out.display().to_string());
    answer["file_bytes"] = json!(bytes);
    answer["seconds"] = json!(took.as_secs_f64());
    let text = format!(
        "{}: {} keys of {}, {} bytes in {:.1} s",
        out.display(),
        thousands(end.keys),
        groups_of(&heading),
        thousands(bytes),
        took.as_secs_f64()
    );
    print(json, &answer, &text)
}

/// Describes a backup as JSON.
pub(crate) fn described(heading: &Heading, end: &End) -> Json {
    let group = |point: &quorate_kvserver::backup::Point| {
        json!({
            "group": point.group, "index": point.index, "configuration": point.configuration,
            "shards": point.held.len(),
        })
    };
    let groups: Vec<Json> = heading.groups.iter().map(group).collect();
    json!({
        "cluster": heading.cluster_id, "engine": heading.engine, "program": heading.program,
        "taken_ms": heading.taken_ms, "recovered": heading.recovered, "shards": heading.shards,
        "groups": groups, "keys": end.keys, "bytes": end.bytes, "libraries": heading.libraries.len(),
    })
}

/// Formats the groups of a backup, such as `g1 at index 70`.
pub(crate) fn groups_of(heading: &Heading) -> String {
    let names = heading.groups.iter();
    let names: Vec<String> =
        names.map(|point| format!("g{} at index {}", point.group, point.index)).collect();
    names.join(", ")
}

/// A group's stream whose heading has been read.
struct GroupStream {
    url: String,
    heading: Heading,
    decoder: Decoder<Stream>,
}

/// Polls all groups until their captures form a complete backup. Prints the reason for waiting to
/// standard error, unless `json` is set and there is no terminal.
fn look(
    urls: &[String],
    patience: Duration,
    json: bool,
) -> Result<(Plan, Vec<GroupStream>), Failure> {
    let begun = clock::now();
    let mut is_quiet = json && !io::stderr().is_terminal();
    loop {
        let why = match attempt(urls) {
            Ok(found) => return Ok(found),
            Err(AttemptError::Final(failure)) => return Err(failure),
            Err(AttemptError::Transient(failure)) => failure,
        };
        if begun.elapsed() >= patience {
            let text =
                format!("{}; tried for {} ms (--wait-ms)", why.text, begun.elapsed().as_millis());
            return Err(Failure::new(why.kind, text));
        }
        if begun.elapsed() >= SILENCE && !std::mem::replace(&mut is_quiet, true) {
            let limit = patience.as_secs_f64();
            let text = format!("{}; trying again for {limit:.0} s (--wait-ms)", why.text);
            let _ = writeln!(io::stderr(), "quorate: {text}");
        }
        clock::pause(RETRY_DELAY);
    }
}

/// Why a backup attempt failed.
enum AttemptError {
    /// A transient failure: a retry may succeed.
    Transient(Failure),
    Final(Failure),
}

/// A route to a replica: a debug URL, and the replica's node if that URL is a relay.
type Route<'a> = (&'a String, Option<u32>);

/// The replicas that can be reached.
#[derive(Default)]
struct Replicas<'a> {
    /// Each group's routes, the direct ones first.
    routes: BTreeMap<u32, Vec<Route<'a>>>,
    /// A group that serves shards.
    serving: Option<u32>,
    /// The errors of the URLs that do not answer.
    silent: Vec<String>,
    /// The errors of the other nodes that do not answer.
    absent: Vec<String>,
    /// Whether a node has refused the login.
    is_denied: bool,
}

impl<'a> Replicas<'a> {
    fn find(urls: &'a [String]) -> Replicas<'a> {
        let (mut replicas, mut named, mut relay) = (Replicas::default(), vec![], None);
        for url in urls {
            match status::ask(url) {
                Ok(status) => {
                    replicas.add(&status.groups, (url, None));
                    named.push(status.node);
                    relay = relay.or(status.is_sharded().then_some(url));
                }
                Err(error) => {
                    replicas.is_denied |= error.is_denial();
                    replicas.silent.push(error.to_string());
                }
            }
        }
        let Some(url) = relay else { return replicas };
        let nodes = overview::replicas(url).map_err(|error| replicas.absent.push(error.text));
        for (node, groups) in nodes.into_iter().flatten().filter(|(node, _)| !named.contains(node))
        {
            match groups {
                Ok(groups) => replicas.add(&groups, (url, Some(node))),
                Err(error) => replicas.absent.push(error.text),
            }
        }
        replicas
    }

    fn add(&mut self, groups: &[GroupStatus], route: Route<'a>) {
        // The shardmaster's group has no keys.
        for group in groups.iter().filter(|group| group.group != 0) {
            self.routes.entry(group.group).or_default().push(route);
            let serves = group.shards.as_ref().is_some_and(|shards| shards.serving > 0);
            self.serving = self.serving.or(serves.then_some(group.group));
        }
    }
}

fn attempt(urls: &[String]) -> Result<(Plan, Vec<GroupStream>), AttemptError> {
    let Replicas { mut routes, serving, mut silent, absent, is_denied } = Replicas::find(urls);
    if routes.is_empty() {
        silent.extend(absent);
        let text =
            format!("{}; specify the nodes with --debug or --dir, or --node", silent.join("; "));
        return Err(match is_denied {
            true => AttemptError::Final(Failure::unreachable(silent.join("; "))),
            false => AttemptError::Transient(Failure::unreachable(text)),
        });
    }
    let known: Vec<u32> = routes.keys().copied().collect();
    // The id names a consistent snapshot: all groups capture their state at one moment.
    let snapshot_id = SysRng.try_next_u64().map_err(|error| {
        AttemptError::Final(Failure::refused(format!("no random number: {error}")))
    })?;
    // Ask only one group to take the snapshot. If every group tried, they would compete for the
    // locks on all keys.
    let mut opened = vec![];
    if let Some((group, routes)) = serving.and_then(|group| routes.remove_entry(&group)) {
        let first = open(group, snapshot_id, &routes).map_err(|error| match error {
            AttemptError::Transient(error) => {
                let text = [&[format!("g{group}: {error}")], &absent[..]].concat().join("; ");
                AttemptError::Transient(Failure::refused(text))
            }
            denial => denial,
        })?;
        opened.push((group, Ok(first)));
    }
    // Opening the other groups concurrently leaves less time for
    // shards to move between the captures.
    std::thread::scope(|scope| {
        let asked: Vec<_> = routes
            .iter()
            .map(|(group, routes)| (*group, scope.spawn(move || open(*group, snapshot_id, routes))))
            .collect();
        opened.extend(asked.into_iter().map(|(group, thread)| {
            let failed = AttemptError::Transient(Failure::refused("the request failed"));
            (group, thread.join().unwrap_or(Err(failed)))
        }));
    });
    opened.sort_by_key(|(group, _)| *group);
    let (mut streams, mut failures) = (vec![], vec![]);
    for (group, opened) in opened {
        match opened {
            Ok(open) => streams.push(open),
            Err(AttemptError::Transient(error)) => failures.push(format!("g{group}: {error}")),
            Err(denial) => return Err(denial),
        }
    }
    let headings: Vec<Heading> = streams.iter().map(|open| open.heading.clone()).collect();
    match plan(&headings) {
        Ok(plan) => Ok((plan, streams)),
        Err(why) => {
            failures.extend(absent);
            // A growing store may have made a group since the replicas were listed.
            let has_grown = || Replicas::find(urls).routes.keys().any(|new| !known.contains(new));
            let is_passing =
                why.passes() || !failures.is_empty() || why == NoPlan::Nothing || has_grown();
            failures.extend(silent);
            failures.push(why.to_string());
            let failure = Failure::refused(failures.join("; "));
            Err(if is_passing {
                AttemptError::Transient(failure)
            } else {
                AttemptError::Final(failure)
            })
        }
    }
}

/// Opens a group's stream on the first node that provides it.
fn open(group: u32, snapshot_id: u64, routes: &[Route<'_>]) -> Result<GroupStream, AttemptError> {
    let mut failures = vec![];
    for (url, node) in routes {
        let node = node.map(|node| format!("&node={node}")).unwrap_or_default();
        let opened =
            http::stream(url, &format!("/debug/backup?group={group}&cut={snapshot_id}{node}"));
        if let Some(denial) = opened.as_ref().err().filter(|error| error.is_denial()) {
            return Err(AttemptError::Final(Failure::refused(denial)));
        }
        let begun = opened.map_err(Failure::unreachable).and_then(|stream| {
            Decoder::begin(stream)
                .map_err(|error| Failure::refused(format!("the stream from {url}: {error}")))
        });
        match begun {
            Ok((decoder, heading)) => {
                return Ok(GroupStream { url: (*url).clone(), heading, decoder });
            }
            Err(failure) => failures.push(failure.text),
        }
    }
    Err(AttemptError::Transient(Failure::refused(failures.join("; "))))
}

/// Reads all streams concurrently and writes the data that the plan selects.
fn join(
    plan: &Plan,
    heading: &Heading,
    streams: Vec<GroupStream>,
    file: &mut impl Write,
    progress: &mut Progress,
) -> Result<End, Failure> {
    let unwritten =
        |error: io::Error| Failure::refused(format!("the backup cannot be written: {error}"));
    let mut encoder = Encoder::joining(streams.iter().map(|open| &open.decoder));
    file.write_all(&encoder.begin(heading)).map_err(unwritten)?;
    let (send, blocks) = sync_channel(BLOCKS_WAITING);
    std::thread::scope(|scope| {
        for stream in streams {
            let send = send.clone();
            scope.spawn(move || read(stream, plan, &send));
        }
        drop(send);
        // An early return drops the receiver, which stops the readers.
        for block in blocks {
            let block: Block = block?;
            encoder.write(&block, file).map_err(unwritten)?;
            progress.at(encoder.written().keys);
        }
        Done::Ok(())
    })?;
    let end = encoder.written();
    file.write_all(&encoder.end()).map_err(unwritten)?;
    Ok(end)
}

fn read(open: GroupStream, plan: &Plan, send: &SyncSender<Result<Block, Failure>>) {
    let GroupStream { url, mut decoder, .. } = open;
    loop {
        let next = match decoder.next_block_for(plan) {
            Ok(Some(block)) => Ok(block),
            Ok(None) => return,
            Err(error) => Err(Failure::refused(format!(
                "the stream from {url} was interrupted: {error}; check that the node is running, then run the backup again"
            ))),
        };
        let ends = next.is_err();
        if send.send(next).is_err() || ends {
            return;
        }
    }
}
