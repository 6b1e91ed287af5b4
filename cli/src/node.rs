//! `quorate node`: one node in this process.

use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::process::exit;
use std::time::Duration;

use clap::Args as ClapArgs;
use quorate_node::config::NodeConfig;
use quorate_node::process::{self, ExitReason, Ready};
use quorate_tools::status::ask_local;
use serde_json::json;
use tokio::sync::oneshot;

use crate::clock;
use crate::exit::{Done, Failure, Kind, print};
use crate::output::say;
use crate::setup::{self, Place, PreparedNode};
use crate::{formed_marker, killed, logs, node_url, tcp};

/// How long a graceful stop may take before the process exits. Only long pipelines make it take more than a few seconds.
const STOP: Duration = Duration::from_secs(28);

/// The interval between checks for the node's admission.
const LOOK: Duration = Duration::from_millis(200);

/// How long to wait for admission before printing a hint.
const WAITS: Duration = Duration::from_secs(10);

/// `quorate node`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    /// The node's configuration (TOML); `quorate local` writes one for each of its nodes
    #[arg(long, value_name = "FILE", required_unless_present = "join", conflicts_with = "join")]
    #[arg(conflicts_with_all = setup::OPTIONS)]
    config: Option<PathBuf>,
    /// Join a running cluster through the client address or URL of any node. The node keeps its identity
    /// across restarts
    #[arg(long, value_name = "HOST:PORT", value_parser = node_url::address)]
    join: Option<String>,
    #[command(flatten)]
    place: Place,
    #[command(flatten)]
    running: Running,
}

/// The options of every command that runs a node.
#[derive(Debug, ClapArgs)]
pub(crate) struct Running {
    #[command(flatten)]
    log: logs::LogArgs,
    /// Print `ready` and `stopped` as JSON, one line each
    #[arg(long)]
    pub(crate) json: bool,
    /// Stop when standard input ends, as it does when the parent process exits
    #[arg(long)]
    stop_with_stdin: bool,
}

impl Args {
    /// Whether the node joins a running cluster.
    pub(crate) fn joins(&self) -> bool {
        self.config.is_none()
    }
}

/// Runs `quorate node`.
pub(crate) fn run(args: Args) -> Done {
    let prepared = match args.config {
        Some(path) => read(path),
        None => setup::join::join(&args.place, &args.join.unwrap_or_default()),
    };
    serve(prepared.map_err(|failure| failure.in_json(args.running.json))?, &args.running)
}

fn read(path: PathBuf) -> Result<PreparedNode, Failure> {
    let file = NodeConfig::read(&path).map_err(Failure::usage)?;
    formed_marker::check(&path, &file).map_err(Failure::refused)?;
    Ok(PreparedNode { file, path, note: None, lock: None, ports: vec![] })
}

/// Runs a node until it stops.
pub(crate) fn serve(node: PreparedNode, args: &Running) -> Done {
    let (PreparedNode { mut file, path, note, lock, ports }, json) = (node, args.json);
    if killed::stay_down() {
        killed::wipe(&mut file).map_err(|failure| failure.in_json(json))?;
    }
    if let Some(note) = note.filter(|_| !json) {
        let _ = say(&note);
    }
    setup::peers::follow(&path, &mut file);
    let config = &file;
    let logs = logs::start(&args.log, config).map_err(|failure| failure.in_json(json))?;
    // A joined node's configuration belongs to its generation too.
    let obsolete = path.parent().filter(|_| lock.is_some()).unwrap_or(&config.dir).to_owned();
    logs.obey(path.clone());
    let (stop, stopped) = oneshot::channel();
    let stop = if args.stop_with_stdin {
        // Fail without the watcher thread, since the node could otherwise become an orphan.
        watch_stdin(stop).map_err(|error| Failure::usage(error).in_json(json))?;
        None
    } else {
        Some(stop)
    };
    let number = config.node;
    let forms = config.bootstrap.then(|| (path, config.clone()));
    let token = config.debug_token.clone();
    let (cluster, dir) = (config.cluster_id.clone(), config.dir.clone());
    let on_ready = move |ready: Ready| {
        if !ready.awaited.is_empty() {
            report_admission(&ready, token, json);
        } else if let Some(note) =
            forms.and_then(|(file, config)| formed_marker::remember(&file, &config))
        {
            let _ = writeln!(io::stderr(), "quorate: {note}");
        }
        // The node keeps running even if the output is closed.
        let _ = say(&ready_line(ready, &cluster, &dir, json));
    };
    drop(ports);
    let stopped = async move {
        // Keep the sender alive, since dropping it stops the node.
        let _stop = stop;
        let _ = stopped.await;
    };
    let ended = process::run(file, on_ready, stopped, Some(killed::kill));
    match ended {
        Ok(()) => {}
        Err(ExitReason::Failed(text)) => {
            return Err(Failure::refused(text).in_json(json));
        }
        Err(ExitReason::Removed(why)) => {
            let why = format!("{why}. The directory is {}", obsolete.display());
            let _ = writeln!(io::stderr(), "quorate: the node stops: {why}");
            let failure = Failure::new(Kind::Removed, why);
            return Err(if json { failure.in_json(true) } else { failure.silent() });
        }
    }
    let event = json!({ "event": "stopped", "node": number });
    let _ = print(json, &event, &format!("node {number} has stopped"));
    Ok(())
}

/// Formats the line that announces a ready node.
fn ready_line(ready: Ready, cluster: &str, dir: &Path, json: bool) -> String {
    let Ready { node, resp, peer, debug, new, awaited } = ready;
    let debug = format!("http://{debug}");
    if json {
        json!({
            "event": "ready", "node": node, "cluster": cluster, "pid": std::process::id(),
            "dir": dir, "new": new, "resp": resp.to_string(), "peer": peer.to_string(),
            "debug": debug, "awaited": awaited,
        })
        .to_string()
    } else {
        let how = match (new, awaited.is_empty()) {
            (_, false) => "blank: it serves once its group has admitted it",
            (true, true) => "new",
            (false, true) => "resumed",
        };
        format!(
            "node {node} of {cluster} is ready: clients {resp}, nodes {peer}, debug {debug}, \
             data in {} ({how})",
            dir.display()
        )
    }
}

/// Spawns a thread that reports when the node has been admitted.
fn report_admission(ready: &Ready, token: Option<String>, json: bool) {
    let (node, resp, debug) = (ready.node, tcp::reached(ready.resp), ready.debug);
    let look = move || {
        let begun = clock::now();
        let mut is_reported = false;
        while !ask_local(debug, token.as_deref()).is_ok_and(|status| status.is_member()) {
            if begun.elapsed() >= WAITS && !std::mem::replace(&mut is_reported, true) {
                let _ = writeln!(
                    io::stderr(),
                    "quorate: node {node} is waiting to be admitted by its group. `quorate members list --node {resp}` shows \
                     which nodes it can reach: a majority of the members must run with their data. If this cluster is new \
                     and none of its nodes has ever had data, start all of them with `bootstrap = true`"
                );
            }
            clock::pause(LOOK);
        }
        let event = json!({ "event": "member", "node": node });
        let _ = print(json, &event, &format!("node {node} is a member now"));
    };
    // A failed spawn only loses the notice.
    let _ = std::thread::Builder::new().name("member".into()).spawn(look);
}

/// Signals `stop` when standard input closes. Exits the process if the node does not stop in time.
fn watch_stdin(stop: oneshot::Sender<()>) -> io::Result<()> {
    let watch = move || {
        let mut bytes = [0; 64];
        loop {
            match io::stdin().read(&mut bytes) {
                Ok(1..) => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(0) | Err(_) => break,
            }
        }
        // The node may have ended already.
        let _ = stop.send(());
        clock::pause(STOP);
        let _ =
            writeln!(io::stderr(), "quorate: the node did not stop in {STOP:?} and is terminated");
        exit(process::EXIT_FATAL);
    };
    std::thread::Builder::new().name("stdin".into()).spawn(watch).map(|_| ())
}
