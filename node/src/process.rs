//! Runs a node as a process, with a real disk, sockets and threads.
//!
//! ```text
//!   main thread        clerk, shardmaster; the next two rows where cores are scarce
//!   client threads     gateway, sockets
//!   group threads      rsm, kvserver
//!   consensus thread   engines, cluster links
//!   http thread        debug endpoints
//!   others             those of every node, see `host`
//! ```

use std::{
    net::{SocketAddr, TcpListener},
    panic::resume_unwind,
    process::exit,
    sync::Mutex,
};

use actix_rt::{System, spawn};
use derive_more::From;
use quorate_dashboard::Kill;
use quorate_protocol::GroupId;
use quorate_runtime::Sender;
use tokio::{
    runtime::Handle,
    signal::unix::{Signal, SignalKind, signal},
    sync::mpsc::{UnboundedReceiver, unbounded_channel},
};

use crate::host::authority;
use crate::{
    config::NodeConfig,
    error::NodeError,
    host::{
        busy_poll,
        damage::{heal_if_damaged, say},
        resources::{ClientPorts, Resources, open},
        threads::Host,
    },
    startup,
};

/// The exit code after a fatal error. The node's last output gives the reason.
pub const EXIT_FATAL: i32 = 70;

/// Why a node stopped without a stop request.
#[derive(Clone, Debug, PartialEq, Eq, From)]
pub enum ExitReason {
    /// The node could not start or continue. The text says what to do next.
    #[from]
    Failed(String),
    /// The node was removed or replaced. A restart would fail in the same way.
    Removed(String),
}

impl From<NodeError> for ExitReason {
    fn from(error: NodeError) -> Self {
        ExitReason::Failed(error.to_string())
    }
}

/// How long a starting node may still take to become ready after a stop was requested.
const READY_GRACE: std::time::Duration = std::time::Duration::from_secs(1);

/// Describes a node that has started.
#[derive(Clone, Debug)]
pub struct Ready {
    /// Its number.
    pub node: u32,
    /// Where clients reach it.
    pub resp: SocketAddr,
    /// Where other nodes reach it.
    pub peer: SocketAddr,
    /// Its debug endpoints.
    pub debug: SocketAddr,
    /// Whether this start created the data directory.
    pub new: bool,
    /// The groups that must admit the node before it serves their keys, because it started with an
    /// empty directory in an existing cluster.
    pub awaited: Vec<u32>,
}

fn address_of(listener: &TcpListener) -> Result<SocketAddr, NodeError> {
    Ok(listener.local_addr()?)
}

/// Runs a node on this thread until SIGINT or SIGTERM arrives, or `stop` resolves. Calls `on_ready`
/// once the sockets are open and the state is recovered. On a fatal error, it prints the reason to
/// standard error and exits the process with [`EXIT_FATAL`].
/// Where faults are allowed, the debug endpoints may call `kill` to have the process restarted.
///
/// # Errors
/// The node could not start, or stopped without a request. It refuses to start in async code, which
/// it would block.
pub fn run(
    config: NodeConfig,
    on_ready: impl FnOnce(Ready) + 'static,
    stop: impl Future<Output = ()> + 'static,
    kill: Option<fn(Kill)>,
) -> Result<(), ExitReason> {
    if Handle::try_current().is_ok() {
        let text = "a node blocks its thread: in async code, run it in `std::thread::spawn`";
        return Err(ExitReason::Failed(text.into()));
    }
    config.check().map_err(NodeError::Config)?;
    let system = System::with_tokio_rt(busy_poll::runtime);
    // Without a task of its own, it would be polled whenever any actor of this thread wakes.
    let served = system.block_on(async { spawn(serve(config, on_ready, stop, kill)).await });
    served.unwrap_or_else(|error| resume_unwind(error.into_panic()))
}

async fn serve(
    file: NodeConfig,
    on_ready: impl FnOnce(Ready),
    stop: impl Future<Output = ()>,
    kill: Option<fn(Kill)>,
) -> Result<(), ExitReason> {
    let (version, cluster) = (env!("CARGO_PKG_VERSION"), &file.cluster_id);
    tracing::info!(node = file.node, %cluster, version, pid = std::process::id(), "the node starts");
    if let Some(why) = authority::removal(&file) {
        return Err(ExitReason::Removed(why));
    }
    let resources = Resources { kill, ..open(file.clone())? };
    let ports = ClientPorts::open(&resources)?;
    let (disk, dir) = (resources.disk.clone(), resources.config.dir.clone());
    let (ends, expulsion) = (Mutex::new(()), resources.expulsion.clone());
    let on_fatal = move |fatal: quorate_runtime::Fatal| {
        // Only the first fatal error is handled, and it exits the process. Later errors may just
        // result from moving the directory aside.
        let _first = ends.lock();
        tracing::error!("{fatal}");
        say(&format!("the node stops: {fatal}"));
        heal_if_damaged(disk.as_ref(), &dir, expulsion.get());
        exit(EXIT_FATAL);
    };
    let host = Host::start(&resources, on_fatal)?;
    let (report, mut removals) = unbounded_channel();
    let on_removal = Sender::from_fn(move |_, (group, why): (GroupId, String)| {
        tracing::error!(%group, "{why}");
        // The receiver is gone only if the node is stopping.
        let _ = report.send(why);
    });
    let node = startup::start(&resources, &ports, &host, &on_removal)?;
    // A signal may come as soon as the node reports that it is ready.
    let mut signals = Signals::new()?;
    let (mut stop, mut is_requested) = (std::pin::pin!(stop), false);
    let early_stop = async {
        stop.as_mut().await;
        is_requested = true;
        tokio::time::sleep(READY_GRACE).await;
    };
    tokio::select! {
        biased;
        signal = signals.next() => {
            tracing::info!("the node stops before it was ready: {signal}");
            return Ok(());
        }
        Some(why) = removals.recv() => {
            node.record_removal().await;
            node.stop().await;
            authority::delete_secrets(&file);
            return Err(ExitReason::Removed(why));
        }
        () = node.recover() => {}
        () = early_stop => {
            tracing::info!("the node stops before it was ready: a stop was requested");
            return Ok(());
        }
    }
    on_ready(Ready {
        node: resources.me.node.0,
        resp: address_of(&ports.resp)?,
        peer: address_of(&resources.peer)?,
        debug: address_of(&ports.debug)?,
        new: resources.dir.is_new(),
        awaited: node.awaited(),
    });
    let stop = async {
        if !is_requested {
            stop.await;
        }
    };
    let removed = wait_for_end(signals, stop, removals).await;
    if removed.is_some() {
        node.record_removal().await;
        authority::delete_secrets(&file);
        if authority::removal(&file).is_some() {
            node.confirm_deletion().await;
        }
    }
    node.stop().await;
    // The archiver may have saved its credentials again.
    removed.iter().for_each(|_| authority::delete_secrets(&file));
    removed.map_or(Ok(()), |why| Err(ExitReason::Removed(why)))
}

/// The signals that a node handles.
struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// As in Redis, SIGHUP does not stop the node. It means a closed terminal or a request to
    /// reload settings.
    _hang_up: Signal,
}

impl Signals {
    fn new() -> Result<Self, NodeError> {
        Ok(Signals {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            _hang_up: signal(SignalKind::hangup())?,
        })
    }

    /// Waits for a stop signal and returns its name.
    async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.interrupt.recv() => "SIGINT",
            _ = self.terminate.recv() => "SIGTERM",
        }
    }
}

/// Waits for a stop request or the node's removal. Returns the reason for a removal.
async fn wait_for_end(
    mut signals: Signals,
    stop: impl Future<Output = ()>,
    mut removed: UnboundedReceiver<String>,
) -> Option<String> {
    let (why, removed) = tokio::select! {
        biased;
        signal = signals.next() => (signal, None),
        () = stop => ("a stop was requested", None),
        Some(why) = removed.recv() => ("it is no longer a member", Some(why)),
    };
    tracing::info!("the node stops: {why}");
    removed
}
