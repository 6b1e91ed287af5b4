//! `quorate local`: runs a cluster of node processes on this machine, until Ctrl-C.
//!
//! ```text
//!   quorate local ── spawns ──▶ quorate node --config DIR/n1/node.toml ... one for each node
//!        │ ◀── stdout: ready; stderr: logs ──  │
//!        │ ─── stdin: held open ────────────▶  │   a node stops when stdin closes
//! ```
//!
//! No child node outlives this process, however it exits, since each child watches a pipe from it.
//! A node that exits is reported but not restarted. A manually started node is left alone.
//! Availability is determined by probing the nodes, never by counting processes.

mod child;
mod home;
mod look;
mod ports;
mod screen;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::{ArgAction, Args as ClapArgs};
use quorate_node::config::{Engine, Redirect};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

use self::child::{Event, Process};
use self::home::{Common, Home, HomeOptions};
use self::look::{Answer, ClusterView, look};
use self::ports::{Ports, reached};
use self::screen::{Ended, NodeRow, Screen};
use crate::exit::{Done, Failure, Kind};
use crate::{certs, clock, output};

/// How long to wait for silent nodes before they are reported.
const GRACE: Duration = Duration::from_secs(3);
/// The probe interval while a change is likely.
const SOON: Duration = Duration::from_millis(20);
/// The probe interval after the grace period.
const LATER: Duration = Duration::from_secs(1);
/// The message shown when all nodes of the directory were removed.
const ELSEWHERE: &str = "all of these nodes were removed: the cluster may be running elsewhere";
/// The maximum number of attempts to choose ports, when other programs bind them first.
const ATTEMPTS: u32 = 5;

/// `quorate local`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    /// Number of nodes [default: 3, or as in DIR]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: Option<u16>,
    /// Shard the store over G groups of up to three replicas, spread over the nodes [default: one
    /// unsharded group, or as in DIR]
    #[arg(long, value_name = "G", value_parser = clap::value_parser!(u16).range(1..=64))]
    groups: Option<u16>,
    /// Number of shards [default with --groups: 1024]
    #[arg(long, value_name = "S", value_parser = clap::value_parser!(u16).range(1..=16384))]
    shards: Option<u16>,
    /// How to answer for a key that another node leads: never redirect (forward it), or always (MOVED, as Redis
    /// Cluster does)
    #[arg(long, value_name = "WHEN", value_parser = redirect, default_value = "never")]
    redirect: Redirect,
    /// Threads per node that run its groups; 0 follows the cores
    #[arg(long, value_name = "N", default_value_t = 0)]
    group_threads: usize,
    /// The protocol that replicates the log: paxos or raft [default: paxos, or as in DIR]
    #[arg(long)]
    engine: Option<Engine>,
    /// Data directory; an existing cluster in it is resumed [default: a temporary directory,
    /// removed on exit]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Do not remove the temporary directory at the end
    #[arg(long)]
    keep: bool,
    /// Node i serves clients on PORT+i, debug endpoints on PORT+100+i and other nodes on
    /// PORT+200+i; 0 picks any free ports [default: the previous ports; initially 7000, or others
    /// if in use]
    #[arg(long)]
    port: Option<u16>,
    /// Let the debug endpoints crash actors and cut links
    #[arg(
        long, value_name = "BOOL", default_value_t = true, action = ArgAction::Set,
        num_args = 0..=1, default_missing_value = "true"
    )]
    faults: bool,
    /// Use TLS between nodes and offer it to clients; certificates are created in DIR/certs
    #[arg(long)]
    tls: bool,
    /// Log size in bytes at which a node writes a snapshot and truncates its log
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(1024..))]
    log_bytes_max: Option<u64>,
    /// One JSON line for each event: starting, note, log, ready, node_exited, stopping, stopped
    #[arg(long)]
    pub(crate) json: bool,
}

fn redirect(text: &str) -> Result<Redirect, Failure> {
    match text {
        "never" => Ok(Redirect::Never),
        "always" => Ok(Redirect::Always),
        _ => Err(Failure::usage("expected never or always")),
    }
}

/// Runs `quorate local`.
pub(crate) fn run(args: Args) -> Done {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(Failure::refused)?;
    let done = runtime.block_on(serve(args));
    // Open requests to nodes must not delay the exit.
    runtime.shutdown_background();
    done
}

/// Why one run of the node processes ended.
enum End {
    /// A stop was requested.
    Wanted,
    /// Another program has taken a port that was free when it was chosen.
    PortTaken,
}

async fn serve(args: Args) -> Done {
    let mut signals = Signals::new().map_err(Failure::refused)?;
    let program = std::env::current_exe().map_err(Failure::refused)?;
    let options = HomeOptions {
        dir: args.dir.clone(),
        nodes: args.nodes,
        engine: args.engine,
        groups: args.groups,
        shards: args.shards,
    };
    let mut home = Home::open(options).map_err(Failure::usage)?;
    let screen =
        Screen { json: args.json, colours: output::colours(), program: how_called(&program) };
    let common = Common {
        faults: args.faults,
        log_bytes_max: args.log_bytes_max,
        redirect: args.redirect,
        group_threads: args.group_threads,
        tls: args.tls,
    };
    if args.tls {
        certs::of_local(&home.certs(), home.nodes())?;
    }
    if args.keep {
        home.keep();
    }
    let begun = clock::now();
    screen.starting(&home);
    home.mark_founders()?;
    let is_first = home.is_unformed();
    let mut attempt = 1;
    let done = loop {
        home.wait_for_nodes();
        let (ports, notes) = ports::settle(args.port, &home.former(), &ports::is_free)?;
        notes.iter().for_each(|note| screen.note(note));
        home.configure(&ports, common)?;
        if args.tls && attempt == 1 {
            let (port, ca) = (ports[0].resp.port(), home.certs().join("ca.crt"));
            let shown = format!("redis-cli -p {port} --tls --cacert {}", ca.display());
            screen.note(&format!("clients may encrypt: {shown}"));
        }
        let cluster = Cluster::start(&program, &home, &screen, ports, (begun, is_first))?;
        let may_retry = attempt < ATTEMPTS && args.port.is_none_or(|port| port == 0);
        match cluster.run(&mut home, &mut signals, may_retry).await {
            Ok(End::PortTaken) => attempt += 1,
            Ok(End::Wanted) => break Ok(()),
            Err(failure) => break Err(failure),
        }
    };
    // The child processes have exited, but a manually started node still needs its directory.
    let running = home.running();
    if home.is_temporary() && !running.is_empty() {
        let nodes: Vec<String> = running.iter().map(|node| format!("n{node}")).collect();
        screen.note(&format!(
            "{} was started by hand and still runs, so {} is kept: stop it, then remove the directory",
            nodes.join(", "),
            home.path().display()
        ));
        home.keep();
    }
    let removed = home.is_temporary().then(|| home.path().to_path_buf());
    drop(home);
    screen.stopped(removed.as_deref());
    done
}

/// Returns a command name that the user can type to run this program.
fn how_called(program: &Path) -> String {
    let called = std::env::args_os().next().map(PathBuf::from);
    let called = called.filter(|called| called.components().count() == 1 || called.exists());
    let here = std::env::current_dir().ok();
    let shown = called.unwrap_or_else(|| program.to_path_buf());
    let shown = match here.and_then(|here| Some(shown.strip_prefix(here).ok()?.to_path_buf())) {
        Some(relative) if relative.components().count() > 1 => relative,
        _ => shown,
    };
    shown.display().to_string()
}

/// The signals that stop the cluster.
struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hang_up: Signal,
}

impl Signals {
    fn new() -> std::io::Result<Signals> {
        Ok(Signals {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hang_up: signal(SignalKind::hangup())?,
        })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            _ = self.hang_up.recv() => {}
        }
    }
}

/// A node of the cluster.
struct Node {
    ports: Ports,
    /// `None` if the process has exited or is not a child.
    process: Option<Process>,
    /// The node was already running, and is not a child of this process.
    is_external: bool,
    is_ready: bool,
    /// The node lost its directory and has not been readmitted yet.
    is_blank: bool,
    /// The node reported that it is no longer a member.
    is_removed: bool,
}

/// A pending check of whether the cluster is available.
struct AvailabilityCheck {
    since: Instant,
    /// The time of the next probe; `None` while a probe is in flight.
    next: Option<tokio::time::Instant>,
    /// A node exited during the probe, so the result may be outdated.
    is_stale: bool,
    /// When the cluster became available, while some nodes are still awaited.
    served: Option<Instant>,
    /// The outage as it was last reported to the user.
    outage: Option<String>,
}

impl AvailabilityCheck {
    fn new(since: Instant) -> AvailabilityCheck {
        let next = Some(tokio::time::Instant::now());
        AvailabilityCheck { since, next, is_stale: false, served: None, outage: None }
    }
}

/// The processes of a cluster.
struct Cluster<'a> {
    screen: &'a Screen,
    begun: Instant,
    /// No node had a data directory at startup.
    is_first: bool,
    nodes: Vec<Node>,
    events: mpsc::Receiver<Event>,
    view: mpsc::Receiver<ClusterView>,
    view_sender: mpsc::Sender<ClusterView>,
    /// `None` if the last probe succeeded and nothing has happened since.
    pending_check: Option<AvailabilityCheck>,
    /// The cluster has been available at least once since startup.
    is_ready: bool,
}

impl<'a> Cluster<'a> {
    fn start(
        program: &Path,
        home: &Home,
        screen: &'a Screen,
        ports: Vec<Ports>,
        (begun, is_first): (Instant, bool),
    ) -> Result<Cluster<'a>, Failure> {
        let (sender, events) = mpsc::channel(1024);
        let (view_sender, view) = mpsc::channel(1);
        let mut nodes = Vec::new();
        for (ports, node) in ports.into_iter().zip(1..) {
            let is_external = home.is_external(node);
            let process = match is_external {
                true => None,
                false => {
                    let process = child::start(node, program, &home.node_config(node), &sender);
                    Some(process.map_err(|error| {
                        Failure::refused(format!(
                            "{} cannot be started: {error}",
                            program.display()
                        ))
                    })?)
                }
            };
            if is_external {
                screen.note(&format!(
                    "node {node} is already running: it is left alone, and is not stopped on exit"
                ));
            }
            let (is_ready, is_blank, is_removed) = (is_external, false, false);
            nodes.push(Node { ports, process, is_external, is_ready, is_blank, is_removed });
        }
        let pending_check = Some(AvailabilityCheck::new(clock::now()));
        Ok(Cluster {
            screen,
            begun,
            is_first,
            nodes,
            events,
            view,
            view_sender,
            pending_check,
            is_ready: false,
        })
    }

    /// Runs until the cluster stops and all child processes have exited.
    async fn run(
        mut self,
        home: &mut Home,
        signals: &mut Signals,
        may_retry: bool,
    ) -> Result<End, Failure> {
        let end = self.serve(home, signals, may_retry).await;
        if matches!(end, Ok(End::Wanted)) {
            self.screen.stopping();
        }
        self.stop().await;
        // A node that failed to start here may have been started manually.
        let marked = home.mark_founders();
        end.and_then(|end| marked.map(|()| end))
    }

    async fn serve(
        &mut self,
        home: &mut Home,
        signals: &mut Signals,
        may_retry: bool,
    ) -> Result<End, Failure> {
        loop {
            let next = self.next_look();
            tokio::select! {
                () = signals.next() => return Ok(End::Wanted),
                () = tokio::time::sleep_until(next.unwrap_or_else(tokio::time::Instant::now)),
                    if next.is_some() => self.look(),
                Some(view) = self.view.recv() => self.on_view(&view, home)?,
                Some(event) = self.events.recv() => match event {
                    Event::Log { node, line } => self.screen.log(node, &line),
                    Event::Ready { node, is_blank } => {
                        let node = &mut self.nodes[usize::from(node - 1)];
                        (node.is_ready, node.is_blank) = (true, is_blank);
                        home.mark_founders()?;
                    }
                    Event::Member { node } => self.nodes[usize::from(node - 1)].is_blank = false,
                    Event::Ended(ended) => {
                        if self.on_ended(&ended, home, may_retry)? {
                            return Ok(End::PortTaken);
                        }
                    }
                }
            }
        }
    }

    /// Handles a node's exit. Returns whether to restart with other ports.
    fn on_ended(&mut self, ended: &Ended, home: &Home, may_retry: bool) -> Result<bool, Failure> {
        let node = &mut self.nodes[usize::from(ended.node - 1)];
        node.process = None;
        node.is_removed = ended.code == Some(Kind::Removed as i32);
        if !node.is_ready && may_retry && !node.ports.are_free() {
            self.screen.note("another program has taken a port meanwhile: choosing others");
            return Ok(true);
        }
        self.screen.exited(ended, &home.node_config(ended.node));
        let (running, all) = (self.running().count(), self.nodes.len());
        // This process does not know the members of an existing cluster.
        if !self.is_ready && (running == 0 || self.is_first && running * 2 <= all) {
            return Err(Failure::refused(match self.nodes.iter().all(|node| node.is_removed) {
                true => ELSEWHERE.into(),
                false => format!("{running} of {all} nodes run: the cluster cannot start"),
            }));
        }
        let pending_check =
            self.pending_check.get_or_insert_with(|| AvailabilityCheck::new(clock::now()));
        pending_check.is_stale = pending_check.next.is_none();
        Ok(false)
    }

    /// Returns the nodes known to be running. Others may be running too.
    fn running(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.process.is_some() || node.is_external)
    }

    /// Returns the time of the next probe. It waits until all nodes are ready or the grace period
    /// ends.
    fn next_look(&self) -> Option<tokio::time::Instant> {
        let pending_check = self.pending_check.as_ref()?;
        let next = pending_check.next?;
        match self.running().all(|node| node.is_ready) {
            true => Some(next),
            false => Some(next.max((pending_check.since + GRACE).into())),
        }
    }

    /// Probes the nodes in the background.
    fn look(&mut self) {
        let Some(pending_check) = &mut self.pending_check else { return };
        pending_check.next = None;
        // One successful test write is enough.
        let writes = !self.is_ready && pending_check.served.is_none();
        let nodes = self.nodes.iter().map(|node| reached(node.ports.resp).to_string());
        let (nodes, view_sender) = (nodes.collect::<Vec<_>>(), self.view_sender.clone());
        // The receiver is gone once the cluster stops.
        tokio::task::spawn_blocking(move || view_sender.blocking_send(look(&nodes, writes)));
    }

    fn on_view(&mut self, view: &ClusterView, home: &mut Home) -> Result<(), Failure> {
        let Some(pending_check) = &mut self.pending_check else { return Ok(()) };
        let was_long = pending_check.since.elapsed() >= GRACE;
        pending_check.next =
            Some(tokio::time::Instant::now() + if was_long { LATER } else { SOON });
        if std::mem::take(&mut pending_check.is_stale) {
            return Ok(());
        }
        if !view.serves() {
            pending_check.served = None;
            if was_long {
                self.report_outage(self.describe_outage(view, home));
            }
            return Ok(());
        }
        let was_reported = pending_check.outage.is_some();
        let served = *pending_check.served.get_or_insert_with(clock::now);
        if self.is_ready {
            self.screen.note(match was_reported {
                true => "a majority is back: reads and writes are answered again",
                false => "the other nodes continue: reads and writes are answered",
            });
        } else {
            let absent = self.absent(view);
            if !absent.is_empty() && served.elapsed() < GRACE {
                return Ok(());
            }
            home.mark_founders()?;
            self.is_ready = true;
            self.screen.ready(&self.shown(home), self.begun.elapsed(), &absent);
        }
        self.pending_check = None;
        Ok(())
    }

    /// Shows an outage, and again whenever its description changes, as when a slow node has started.
    fn report_outage(&mut self, outage: String) {
        if let Some(check) = &mut self.pending_check
            && check.outage.as_ref() != Some(&outage)
        {
            self.screen.note(check.outage.insert(outage));
        }
    }

    /// Describes the nodes that do not answer although a majority does, with advice.
    fn absent(&self, view: &ClusterView) -> Vec<String> {
        let nodes = self.nodes.iter().zip(&view.answers).zip(1..);
        let silent = nodes.filter(|((node, answer), _)| {
            **answer != Answer::Serves && (node.process.is_some() || node.is_external)
        });
        let silent = silent.map(|((node, _), number)| {
            let at = reached(node.ports.resp);
            format!(
                "n{number} at {at} does not answer yet; the others do not need it. It recovers automatically: \
                 its log and `quorate members list --node {at}` show what it is waiting for"
            )
        });
        let missing = view.missing.iter().map(|member| {
            format!(
                "{member} is a member too, and cannot be reached: start it as it was started before, or remove it \
                 with `quorate members remove`"
            )
        });
        silent.chain(missing).collect()
    }

    /// Explains why the cluster is unavailable, with advice.
    fn describe_outage(&self, view: &ClusterView, home: &Home) -> String {
        let nodes = self.nodes.iter().zip(&view.answers).zip(1..);
        let nodes = nodes.filter(|((node, _), _)| !node.is_removed);
        let state = |((node, answer), number): ((&Node, &Answer), u16)| match answer {
            Answer::Silent if node.process.is_none() => format!("n{number} does not run"),
            Answer::Silent => format!("n{number} does not answer"),
            _ if node.is_blank => format!("n{number} has an empty directory"),
            _ => format!("n{number} runs"),
        };
        let missing = view.missing.iter().map(|member| format!("{member} cannot be reached"));
        let states: Vec<String> = nodes.map(state).chain(missing).collect();
        if states.is_empty() {
            return ELSEWHERE.into();
        }
        let what = match home.shard_layout() {
            Some(_) => "not every group has a majority, and the keys of those without",
            None => "no majority of the members is up, and reads and writes",
        };
        format!(
            "{what} are not answered: {}. Service resumes when enough nodes are back with their directories. \
             If those are lost for good, `quorate recover --help` explains how to recover from a survivor",
            states.join(", ")
        )
    }

    fn shown(&self, home: &Home) -> Vec<NodeRow> {
        let shown = |(node, number): (&Node, u16)| NodeRow {
            node: number,
            pid: node.process.as_ref().map(|process| process.pid),
            is_external: node.is_external,
            ports: node.ports,
            dir: home.node_dir(number),
            config: home.node_config(number),
        };
        self.nodes.iter().zip(1..).map(shown).collect()
    }

    /// Stops every process, and waits until it has ended.
    async fn stop(&mut self) {
        let mut left = self.nodes.iter_mut().filter_map(|node| node.process.take()).count();
        while left > 0 {
            match self.events.recv().await {
                Some(Event::Ended(_)) => left -= 1,
                Some(Event::Log { node, line }) => self.screen.log(node, &line),
                Some(Event::Ready { .. } | Event::Member { .. }) => {}
                None => break,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    fn parsed(line: &str) -> Result<Args, clap::Error> {
        Line::try_parse_from(line.split(' ')).map(|line| line.args)
    }

    #[test]
    fn local_arguments_have_the_expected_defaults() {
        let args = parsed("local").unwrap();
        assert_eq!((args.nodes, args.port, args.faults), (None, None, true));
        let args = parsed("local --nodes 5 --port 9000 --faults false --engine paxos").unwrap();
        assert_eq!((args.nodes, args.port, args.faults), (Some(5), Some(9000), false));
        assert_eq!(args.engine, Some(Engine::Paxos));
        assert!(parsed("local --faults").unwrap().faults);
    }

    #[test]
    fn invalid_local_arguments_are_rejected() {
        for line in
            ["local --nodes 0", "local --nodes 10", "local --engine x", "local --log-bytes-max 9"]
        {
            assert!(parsed(line).is_err(), "{line}");
        }
    }
}
