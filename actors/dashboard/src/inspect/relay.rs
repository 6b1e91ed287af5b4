//! Fetches a backup from another node over the links, so that one debug address reaches all groups.
//!
//! The relay asks for one part at a time, which keeps the links free for consensus. The source
//! keeps its last part, since the links may lose a message.

use std::{io, time::Duration};

use actix_web::HttpResponse;
use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use quorate_protocol::{Name, NodeId, Role};
use quorate_runtime::lock;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};

use super::{
    error::QueryError,
    local::Query,
    queries::{Failure, ask_within},
    relayed::{Id, Source},
};
use crate::{
    answer::{Answer, streamed, unavailable},
    backup::{self, BACKUP_STALL, CAPTURE_TIMEOUT},
    state::SharedState,
};

/// The reply timeout for a part, after which the relay asks again.
const PART_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the relay keeps asking for one part.
const PART_PATIENCE: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A relay's request to the source node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Step {
    /// Capture a group.
    Open {
        group: u32,
        #[serde(rename = "cut")]
        snapshot_id: Option<u64>,
        #[serde(default)]
        hides_users: bool,
    },
    /// Return the [`Part`] with this number. The first has number 1.
    Read(u64),
    /// Free the capture.
    Close,
}

/// The source's answer to a step.
#[derive(Serialize, Deserialize)]
pub(super) enum Part {
    /// The next bytes, in Base64.
    Data(String),
    /// The step is done, or the backup is complete.
    Done,
    /// The source no longer has the capture.
    Gone,
}

/// Performs a step at the source.
pub(super) async fn answer(state: &SharedState, id: Id, step: Step) -> Result<Part, QueryError> {
    let sources = &state.inspector.relayed;
    match step {
        Step::Open { group, snapshot_id, hides_users } => {
            let (of, me) = (&state.sources, Name::of_node(state.sources.node.id(), Role::Outside));
            let body = state
                .backups
                .open(&of.backup, (group, snapshot_id, hides_users), &of.version, me)
                .await;
            let body = body.map_err(QueryError::Backup)?;
            let source = Source {
                body,
                last: (0, Bytes::new()),
                rest: Bytes::new(),
                read_at: Instant::now(),
            };
            lock(sources).0.entry(id).or_insert(source);
        }
        Step::Read(number) => match lock(sources).read(id, number) {
            None => return Ok(Part::Gone),
            Some(bytes) if bytes.is_empty() => {}
            Some(bytes) => return Ok(Part::Data(BASE64_STANDARD.encode(bytes))),
        },
        Step::Close => _ = lock(sources).0.remove(&id),
    }
    Ok(Part::Done)
}

struct Relay {
    state: SharedState,
    source: NodeId,
    id: Id,
}

/// Streams the backup of a group's replica on another node.
pub(crate) async fn relay(
    state: &SharedState,
    source: NodeId,
    (group, snapshot_id, hides_users): (u32, Option<u64>, bool),
) -> Answer {
    let id = (state.sources.node.id(), state.sources.exchange.next_id());
    let relay = Relay { state: state.clone(), source, id };
    relay
        .ask(Step::Open { group, snapshot_id, hides_users }, CAPTURE_TIMEOUT + PART_TIMEOUT)
        .await
        .map_err(|failure| unavailable(format!("{source} {failure}")))?;
    let (parts, mut received) = mpsc::channel(1);
    actix_web::rt::spawn(async move {
        for number in 1.. {
            let part = relay.read(number).await;
            let goes_on = matches!(part, Ok(Some(_)));
            if !matches!(timeout(BACKUP_STALL, parts.send(part)).await, Ok(Ok(()))) || !goes_on {
                break;
            }
        }
        // If this is lost, the source frees the capture after a while.
        let _ = relay.ask(Step::Close, PART_TIMEOUT).await;
    });
    // A relay that ends without `Ok(None)` aborts the connection, so the reader sees that the backup is incomplete.
    let stalled = || Err(io::Error::other(backup::StallError));
    let body = streamed(move |cx| {
        received.poll_recv(cx).map(|part| part.unwrap_or_else(stalled).transpose())
    });
    Ok(HttpResponse::Ok().content_type(backup::CONTENT_TYPE).body(body))
}

impl Relay {
    async fn ask(&self, step: Step, limit: Duration) -> Result<Part, Failure> {
        let query = [(self.source, Query::Backup(self.id, step))];
        let answer = ask_within(&self.state, query, limit).await.remove(&self.source);
        answer.unwrap_or(Err(Failure::Silent(limit)))
    }

    /// Returns `None` after the last part.
    async fn read(&self, number: u64) -> io::Result<Option<Bytes>> {
        let (start, source) = (Instant::now(), self.source);
        loop {
            match self.ask(Step::Read(number), PART_TIMEOUT).await {
                Ok(Part::Data(text)) => {
                    let bytes = BASE64_STANDARD.decode(text).map_err(io::Error::other)?;
                    return Ok(Some(bytes.into()));
                }
                Ok(Part::Done) => return Ok(None),
                Ok(Part::Gone) => {
                    return Err(io::Error::other(format!("{source} no longer has the backup")));
                }
                Err(failure) if start.elapsed() >= PART_PATIENCE => {
                    return Err(io::Error::other(format!("{source} {failure}")));
                }
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }
}
