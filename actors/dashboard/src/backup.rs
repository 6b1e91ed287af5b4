//! Streams the backup of one group at the reader's pace.
//!
//! ```text
//!   reader       here                        rsm
//!     | GET ---->  | -- AskCapture ---------> |   a read: behind a barrier
//!     |            | <- Captured ------------ |   pointers to what is there now
//!     | <- block - |   encoded when there is room in the socket
//!     | <- ...  -- |
//! ```
//! The captured state is kept until it is sent. If the client reads nothing for [`BACKUP_STALL`],
//! its connection is closed and the memory is freed.

use std::{
    io,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use actix_web::http::StatusCode;
use bytes::Bytes;
use quorate_kvserver::backup::{Capture, Heading, Stream};
use quorate_protocol::Name;
use quorate_runtime::{Sender, lock};
use tokio::{sync::oneshot, time::timeout};

use crate::answer::{Refusal, unavailable};

/// A backup is aborted if the client reads nothing for this long.
pub const BACKUP_STALL: Duration = Duration::from_secs(30);
/// Maximum number of concurrent backups on a node. Each covers one group.
pub const BACKUPS_MAX: usize = 32;
/// Timeout for the read that starts a backup.
pub(crate) const CAPTURE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) const CONTENT_TYPE: &str = "application/octet-stream";

/// The data source for a node's backups.
#[derive(Clone)]
pub struct BackupOf {
    /// The cluster's id.
    pub cluster_id: String,
    /// Its engine: "paxos" or "raft".
    pub engine: String,
    /// The time of day, in milliseconds since 1970.
    pub wall_ms: fn() -> u64,
    /// Requests all data of a group. A dropped request counts as lost.
    pub capture: Sender<AskCapture>,
}

/// A request for all data of a group.
#[derive(Clone, Debug)]
pub struct AskCapture {
    /// The group to capture.
    pub group: u32,
    /// The id of a consistent snapshot. Requests with the same id capture all groups at one moment.
    pub cut: Option<u64>,
    /// Receives the reply.
    pub reply: Sender<Captured>,
}

/// A group's answer to a request for all its data.
#[derive(Clone, Debug)]
pub enum Captured {
    /// The captured data.
    Done(Arc<Capture>),
    /// This node has no serving replica of the group. Lists the groups that it does serve.
    NoReplica(Vec<u32>),
    /// The group refused the read, for this reason.
    Refused(String),
}

/// The number of running backups.
#[derive(Default)]
pub(crate) struct Backups(Arc<AtomicUsize>);

/// Counts as one running backup until dropped.
struct Permit(Arc<AtomicUsize>);

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Backups {
    fn enter(&self) -> Option<Permit> {
        let more = |count: usize| (count < BACKUPS_MAX).then_some(count + 1);
        self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, more).ok()?;
        Some(Permit(self.0.clone()))
    }

    /// Starts a backup of `group`.
    pub(crate) async fn open(
        &self,
        of: &BackupOf,
        (group, snapshot_id, hides_users): (u32, Option<u64>, bool),
        version: &str,
        me: Name,
    ) -> Result<Body, Refusal> {
        let full = || {
            unavailable(format!(
                "{BACKUPS_MAX} backups are already running on this node; try again later"
            ))
        };
        let permit = self.enter().ok_or_else(full)?;
        let capture = match ask(of, group, snapshot_id, me).await? {
            Captured::Done(capture) if hides_users => Arc::new(capture.without_users()),
            Captured::Done(capture) => capture,
            Captured::Refused(why) => return Err(unavailable(format!("g{group}: {why}"))),
            Captured::NoReplica(here) => {
                let text = format!("no replica of g{group} serves on this node; see `groups`");
                let here = here.iter().map(|group| format!("g{group}")).collect::<Vec<_>>();
                return Err(Refusal::new(StatusCode::NOT_FOUND, text).with("groups", here));
            }
        };
        let heading = Heading {
            cluster_id: of.cluster_id.clone(),
            engine: of.engine.clone(),
            program: version.to_string(),
            taken_ms: (of.wall_ms)(),
            ..Heading::default()
        };
        let shared = Arc::new(Shared {
            stream: Mutex::new(Some(capture.stream(group, heading))),
            steps: AtomicU64::new(0),
        });
        actix_web::rt::spawn(watch(Arc::downgrade(&shared)));
        Ok(Body { shared, _permit: permit })
    }
}

async fn ask(
    of: &BackupOf,
    group: u32,
    snapshot_id: Option<u64>,
    me: Name,
) -> Result<Captured, Refusal> {
    let (sender, receiver) = oneshot::channel();
    let sender = Mutex::new(Some(sender));
    let reply = Sender::from_fn(move |_, captured: Captured| {
        let sender = lock(&sender).take();
        if let Some(sender) = sender {
            // The receiver may be gone.
            let _ = sender.send(captured);
        }
    });
    of.capture.send(me, AskCapture { group, cut: snapshot_id, reply });
    match timeout(CAPTURE_TIMEOUT, receiver).await {
        Ok(Ok(captured)) => Ok(captured),
        Ok(Err(_)) => Err(unavailable(format!(
            "g{group} dropped the request because it restarted or stopped; try again"
        ))),
        Err(_) => Err(unavailable(format!(
            "g{group} has not answered a read within {CAPTURE_TIMEOUT:?}: a majority of its nodes must be \
             up and reach each other"
        ))),
    }
}

/// The unsent part of a backup, and the number of reads from it.
struct Shared {
    stream: Mutex<Option<Stream>>,
    steps: AtomicU64,
}

impl Shared {
    fn stream(&self) -> std::sync::MutexGuard<'_, Option<Stream>> {
        lock(&self.stream)
    }
}

/// Frees the backup if the client stops reading.
async fn watch(of: std::sync::Weak<Shared>) {
    let mut before = None;
    loop {
        tokio::time::sleep(BACKUP_STALL).await;
        let Some(shared) = of.upgrade() else { return };
        let steps = shared.steps.load(Ordering::Relaxed);
        if before == Some(steps) || (before.is_none() && steps == 0) {
            if shared.stream().take().is_some() {
                tracing::warn!("backup stopped: the client is not reading it");
            }
            return;
        }
        before = Some(steps);
    }
}

/// The stream as a response body.
pub(crate) struct Body {
    shared: Arc<Shared>,
    _permit: Permit,
}

impl Body {
    /// Encodes the next block; `None` after the last.
    pub(crate) fn next_block(&self) -> Option<io::Result<Bytes>> {
        let mut stream = self.shared.stream();
        self.shared.steps.fetch_add(1, Ordering::Relaxed);
        // If this unwinds, for want of a cold value, the stream is gone and cannot go on without that value.
        let Some(mut blocks) = stream.take() else {
            return Some(Err(io::Error::other(StallError)));
        };
        let block = blocks.next();
        *stream = Some(blocks);
        block.map(Ok)
    }
}

/// The reader was too slow, or the backup's replica has left the node and taken its cold values along.
#[derive(Debug, thiserror::Error)]
#[error("the backup was not read for {BACKUP_STALL:?}, or its replica has moved")]
pub(crate) struct StallError;

#[cfg(test)]
mod tests {
    use quorate_kvserver::{Machine, Op};
    use quorate_protocol::log::Index;
    use quorate_rsm::At;

    use super::*;

    fn shared() -> Arc<Shared> {
        let mut machine = Machine::whole();
        for key in 0..100 {
            let op = Op::command([b"set".to_vec(), format!("k{key}").into(), vec![b'v'; 10_000]]);
            machine.execute_alone(At { index: Index(1), time_ms: 0 }, op.into());
        }
        let stream = Arc::new(machine.capture(Index(1))).stream(1, Heading::default());
        Arc::new(Shared { stream: Mutex::new(Some(stream)), steps: AtomicU64::new(0) })
    }

    fn body(shared: &Arc<Shared>) -> Body {
        Body { shared: shared.clone(), _permit: Permit(Arc::new(AtomicUsize::new(1))) }
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_backup_is_released_and_its_stream_ends_with_an_error() {
        let shared = shared();
        let body = body(&shared);
        assert!(body.next_block().is_some_and(|block| block.is_ok()));
        let watching = tokio::spawn(watch(Arc::downgrade(&shared)));
        // Occasional reads keep the backup alive.
        for _ in 0..2 {
            tokio::time::sleep(BACKUP_STALL * 9 / 10).await;
            assert!(body.next_block().is_some_and(|block| block.is_ok()));
        }
        tokio::time::sleep(BACKUP_STALL * 21 / 10).await;
        assert!(shared.stream().is_none(), "it is kept for nobody");
        assert!(body.next_block().is_some_and(|block| block.is_err()));
        watching.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn backup_watchdog_exits_when_the_reader_disconnects() {
        let shared = shared();
        let watching = tokio::spawn(watch(Arc::downgrade(&shared)));
        drop(shared);
        watching.await.unwrap();
    }
}
