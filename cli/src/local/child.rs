//! Supervises one node's process: forwards its output, reports its exit, and makes sure that it
//! stops.

use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value as Json;
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::screen::Ended;

/// How long a node may take to stop.
const STOP: Duration = Duration::from_secs(30);
/// How long to wait for remaining output after the process exits.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// An event from a node's process.
#[derive(Debug)]
pub(crate) enum Event {
    /// The node has started.
    Ready {
        /// The node's number.
        node: u16,
        /// Whether the directory was empty, so that the group must admit the node first.
        is_blank: bool,
    },
    /// The group has admitted the node.
    Member {
        /// The node's number.
        node: u16,
    },
    /// The node logged a line.
    Log {
        /// The node's number.
        node: u16,
        /// The log line.
        line: String,
    },
    /// The process has exited.
    Ended(Ended),
}

/// A handle to a node's process. Dropping it stops the process.
pub(crate) struct Process {
    pub(crate) pid: u32,
    _stop: oneshot::Sender<()>,
}

/// Starts a node. Events go to `events`, [`Event::Ended`] last.
///
/// # Errors
/// The process could not be spawned.
pub(crate) fn start(
    node: u16,
    program: &Path,
    config: &Path,
    events: &mpsc::Sender<Event>,
) -> io::Result<Process> {
    let mut command = Command::new(program);
    if std::env::var_os("RUST_LOG").is_none() {
        // This process reports missing nodes, so suppress the peers' link warnings.
        command.env("RUST_LOG", "warn,quorate_cluster::link=error");
    }
    let mut child = command
        .args(["node", "--json", "--stop-with-stdin", "--config"])
        .arg(config)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        // Only the parent receives Ctrl-C. It then stops the children.
        .process_group(0)
        .kill_on_drop(true)
        .spawn()?;
    let pid = child.id().unwrap_or_default();
    let out = child.stdout.take().map(|out| {
        let events = events.clone();
        tokio::spawn(async move { listen(out, |line| parse_event(node, line), &events).await })
    });
    let err = child.stderr.take().map(|err| {
        let events = events.clone();
        tokio::spawn(async move {
            listen(err, |line| Some(Event::Log { node, line: line.into() }), &events).await
        })
    });
    let (stop, stopped) = oneshot::channel();
    tokio::spawn(supervise(node, pid, child, [out, err], stopped, events.clone()));
    Ok(Process { pid, _stop: stop })
}

/// Parses a line of the node's standard output.
fn parse_event(node: u16, line: &str) -> Option<Event> {
    let Ok(event) = serde_json::from_str::<Json>(line) else {
        return Some(Event::Log { node, line: line.into() });
    };
    match event["event"].as_str() {
        Some("ready") => {
            let is_blank = event["awaited"].as_array().is_some_and(|groups| !groups.is_empty());
            Some(Event::Ready { node, is_blank })
        }
        Some("member") => Some(Event::Member { node }),
        Some("stopped") => None,
        _ => {
            let line = event["error"].as_str().unwrap_or(line).to_string();
            Some(Event::Log { node, line })
        }
    }
}

/// Forwards lines as events. Returns the last log line.
async fn listen(
    stream: impl AsyncRead + Unpin,
    meaning: impl Fn(&str) -> Option<Event>,
    events: &mpsc::Sender<Event>,
) -> String {
    let (mut last, mut bytes) = (String::new(), Vec::new());
    let mut stream = BufReader::new(stream);
    loop {
        bytes.clear();
        match stream.read_until(b'\n', &mut bytes).await {
            Ok(0) | Err(_) => return last,
            Ok(_) => {}
        }
        let line = String::from_utf8_lossy(&bytes);
        let Some(event) = meaning(line.trim_end()) else { continue };
        if let Event::Log { line, .. } = &event {
            last.clone_from(line);
        }
        if events.send(event).await.is_err() {
            return last;
        }
    }
}

/// Waits until the process exits, by itself or on request.
async fn supervise(
    node: u16,
    pid: u32,
    mut child: Child,
    listeners: [Option<JoinHandle<String>>; 2],
    stopped: oneshot::Receiver<()>,
    events: mpsc::Sender<Event>,
) {
    // Dropping stdin stops the process.
    let stdin = child.stdin.take();
    tokio::select! {
        _ = child.wait() => {}
        _ = stopped => {
            drop(stdin);
            if tokio::time::timeout(STOP, child.wait()).await.is_err() {
                let line = format!("has not stopped within {} s: killed", STOP.as_secs());
                let _ = events.send(Event::Log { node, line }).await;
                let _ = child.start_kill();
            }
        }
    }
    let status = child.wait().await.ok();
    let mut reason = String::new();
    for listener in listeners.into_iter().flatten() {
        let last = tokio::time::timeout(FLUSH_TIMEOUT, listener).await;
        if let Ok(Ok(last)) = last
            && !last.is_empty()
        {
            reason = last;
        }
    }
    let code = status.and_then(|status| status.code());
    let signal = status.and_then(|status| status.signal());
    // The receiver is gone only during shutdown.
    let _ = events.send(Event::Ended(Ended { node, pid, code, signal, reason })).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_output_lines_are_parsed_into_events() {
        let ready = r#"{"event":"ready","node":2,"new":true}"#;
        assert!(matches!(parse_event(2, ready), Some(Event::Ready { node: 2, is_blank: false })));
        let blank = r#"{"event":"ready","node":2,"new":true,"awaited":[1]}"#;
        assert!(matches!(parse_event(2, blank), Some(Event::Ready { node: 2, is_blank: true })));
        assert!(matches!(parse_event(2, r#"{"event":"member"}"#), Some(Event::Member { node: 2 })));
        assert!(parse_event(2, r#"{"event":"stopped","node":2}"#).is_none());
        let error = parse_event(2, r#"{"error":"no room","kind":"refused"}"#);
        assert!(matches!(error, Some(Event::Log { line, .. }) if line == "no room"));
        assert!(matches!(parse_event(2, "hm"), Some(Event::Log { line, .. }) if line == "hm"));
    }
}
