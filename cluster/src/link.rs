//! The outgoing link to one peer: a bounded queue, and a task that connects and writes.
//!
//! ```text
//!   push --> [ urgent envelopes ] --all--------------> one buffer --one write--> socket
//!        `-> [ other envelopes  ] --in their order--'
//! ```
//! Heartbeats and votes therefore do not wait behind client values, and client values do not
//! starve.

use std::{io, net::SocketAddr, rc::Rc, time::Duration};

use derive_more::{Display, From};
use quorate_protocol::{NodeId, Protocol};
use quorate_runtime::Rng;
use quorate_tls::Encryption;
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split},
    net::{TcpStream, lookup_host},
    time::{Instant, sleep, timeout},
};

use crate::{
    copies::Halt,
    frame::{self, Decoder, Frame, FrameError, HELLO_BYTES_MAX, Hello, Outdated, Welcome},
    handshake::{Refusal, judge_welcome, outdated},
    hub::Hub,
    lineage::Mismatch,
    messages::{Direction, Message},
    queue::{Queue, WRITE_BYTES_MAX},
    stream::{self, Stream},
};

/// Initial and minimum reconnect delay.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
/// Maximum reconnect delay.
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The backoff resets once a link has stayed up this long.
const STEADY: Duration = Duration::from_secs(1);
/// Idle time before the first TCP keepalive probe.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(3);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const KEEPALIVE_PROBES: u32 = 3;
/// The connection resets if sent data stays unacknowledged this long.
#[cfg(target_os = "linux")]
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(6);

/// A growing, randomized reconnect delay.
struct BackOff {
    rng: Rng,
    ceiling: Duration,
}

impl BackOff {
    fn new(rng: Rng) -> Self {
        BackOff { rng, ceiling: BACKOFF_MIN }
    }

    fn reset(&mut self) {
        self.ceiling = BACKOFF_MIN;
    }

    fn next(&mut self) -> Duration {
        let ceiling = self.ceiling;
        self.ceiling = (ceiling * 2).min(BACKOFF_MAX);
        self.rng.within((ceiling / 2).max(BACKOFF_MIN), ceiling)
    }
}

/// The reason why dialling failed.
#[derive(Display, From)]
enum DialError {
    #[from]
    Unreachable(io::Error),
    #[display("no handshake within {_0:?}")]
    TimedOut(Duration),
    /// The peer refused this node.
    #[display("it refuses: {_0}")]
    Refused(String),
    /// This node refused the peer.
    #[display("refused here: {_0}")]
    Refusal(Refusal),
    /// This node has only asked the peer about its directory.
    Asked(Refusal),
}

/// Maintains the link to a peer: reconnects as needed and writes the queued envelopes.
pub(crate) async fn keep(hub: Rc<Hub>, peer: NodeId) {
    let Some(queue) = hub.queue(peer) else { return };
    let queue = &*queue;
    let counters = hub.counters.of(peer);
    let mut backoff = BackOff::new(hub.rng());
    loop {
        if queue.removed.get() {
            queue.kick.notified().await;
        }
        match connect(&hub, queue).await {
            Ok((stream, protocol)) => {
                counters.connected();
                tracing::info!(node = %hub.name.node, %peer, %protocol, "linked");
                let (since, connection) = (Instant::now(), hub.next_connection());
                queue.set_linked(Some(protocol));
                hub.tell(Message::Connected, peer, Direction::Out, connection);
                let end = carry(&hub, queue, stream, protocol).await;
                queue.set_linked(None);
                hub.tell(Message::Disconnected, peer, Direction::Out, connection);
                tracing::info!(node = %hub.name.node, %peer, "link lost: {end}");
                if hub.retained.copies.is_one_sided(peer) && !queue.hang_up.get() {
                    queue.turn();
                }
                if since.elapsed() >= STEADY {
                    backoff.reset();
                }
            }
            Err(error) => {
                match error {
                    DialError::Refused(_) => counters.refused_by_it(),
                    DialError::Refusal(_) => counters.refused(),
                    _ => {}
                }
                let address = queue.dialled();
                hub.complain(peer, format!("no link to {peer} at {address}, retrying: {error}"));
                queue.turn();
            }
        }
        let wait = backoff.next();
        sleep(BACKOFF_MIN).await;
        tokio::select! { biased;
            () = queue.kick.notified() => backoff.reset(),
            () = sleep(wait - BACKOFF_MIN) => {}
        }
    }
}

/// Connects to the peer. Returns the stream and the negotiated protocol.
async fn connect(hub: &Hub, queue: &Queue) -> Result<(Stream, Protocol), DialError> {
    // Resolve outside the handshake timeout. The resolver takes seconds to skip a dead name server,
    // and has its own timeout.
    let addresses: Vec<SocketAddr> = lookup_host(queue.dial()).await?.collect();
    let limit = hub.bounds.handshake_timeout;
    let dialled = timeout(limit, dial_as_agreed(hub, queue, &addresses)).await;
    dialled.unwrap_or(Err(DialError::TimedOut(limit)))
}

/// Dials with encryption if the peer supports it or this node requires it.
async fn dial_as_agreed(
    hub: &Hub,
    queue: &Queue,
    addresses: &[SocketAddr],
) -> Result<(Stream, Protocol), DialError> {
    let encryption = hub.encryption.as_ref();
    match dial(hub, queue, addresses, encryption).await {
        Err(DialError::Unreachable(error)) if encryption.is_some_and(|e| !e.is_required) => {
            let dialled = dial(hub, queue, addresses, None).await?;
            hub.complain(
                queue.peer,
                format!("the link to {} is not encrypted: {error}", queue.peer),
            );
            Ok(dialled)
        }
        dialled => dialled,
    }
}

async fn dial(
    hub: &Hub,
    queue: &Queue,
    addresses: &[SocketAddr],
    encryption: Option<&Encryption>,
) -> Result<(Stream, Protocol), DialError> {
    let mut stream = stream::connect(encryption, queue.peer, addresses).await?;
    let identity = &hub.identity;
    let (cluster_id, from) = (identity.cluster_id.clone(), identity.me);
    let mut out = Vec::new();
    let (founder, to, protocol) = (identity.founder, queue.peer, identity.protocol);
    let copies = &hub.retained.copies;
    let (history, is_question) = (copies.history(), copies.is_copy());
    frame::encode_hello(&Hello { cluster_id, from, founder, to, protocol, history }, &mut out);
    stream.io.write_all(&out).await?;
    stream.io.flush().await?;
    let mut decoder = Decoder::new(HELLO_BYTES_MAX);
    let garbled = |what: String| Refusal::Garbled { at: identity.me.node, what };
    let (welcome, verdict) = match read_opening(&mut stream.io, &mut decoder).await {
        Ok(Opening::Welcome(welcome)) => (welcome, None),
        Ok(Opening::Refuse(reason)) => return Err(DialError::Refused(printable(&reason))),
        Ok(Opening::Outdated(Outdated { by, is_expelled })) => (by, Some(is_expelled)),
        Ok(Opening::Hello(_)) => return Err(DialError::Refusal(garbled("a Hello came".into()))),
        Err(OpeningError::Io(error)) => return Err(error.into()),
        Err(OpeningError::Frame(error)) => {
            return Err(DialError::Refusal(Refusal::of_frame(identity.me.node, error)));
        }
        Err(OpeningError::NoOpening) => {
            return Err(DialError::Refusal(garbled("an envelope came".into())));
        }
    };
    let judge = |pins: &mut _| judge_welcome(identity, queue.peer, pins, &welcome);
    hub.pinned(judge).await.map_err(DialError::Refusal)?;
    if verdict == Some(true) {
        copies.on_expelled(hub.name, outdated(to, from.node));
    }
    if is_question {
        copies.on_answered(
            to,
            verdict.is_none().then(|| welcome.history.clone().unwrap_or_default()),
        );
        if verdict.is_none() {
            hub.confirm_copy().await;
            return Err(DialError::Asked(Refusal::Unconfirmed { at: from.node }));
        }
    } else {
        let witness = welcome.history.as_ref().map(|history| (welcome.from, history));
        if let Some(outdated) = witness.and_then(|witness| copies.outdated_by(from, witness)) {
            copies.halt(hub.name, Halt::Forked { witness: to, outdated });
            let mismatch = Mismatch::Past;
            return Err(DialError::Refusal(Refusal::Copy { at: to, from: outdated, mismatch }));
        }
        let copy =
            |mismatch| DialError::Refusal(Refusal::Copy { at: from.node, from: to, mismatch });
        copies.on_reached(welcome.from, welcome.history.as_ref()).map_err(copy)?;
    }
    if verdict.is_some() {
        let refusal = Refusal::Copy { at: to, from: from.node, mismatch: Mismatch::Past };
        return Err(DialError::Refused(refusal.to_string()));
    }
    if decoder.held() > 0 {
        hub.counters.of(queue.peer).alarm();
        return Err(DialError::Refusal(garbled(answers(queue.peer))));
    }
    Ok((stream, identity.protocol.min(welcome.protocol)))
}

/// Returns the error text for a peer that sends data on an outgoing connection after its Welcome.
fn answers(peer: NodeId) -> String {
    format!("{peer} sent data on a send-only connection")
}

/// Sanitizes remote text for logging.
fn printable(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// A handshake frame.
pub(crate) enum Opening {
    Hello(Hello),
    Welcome(Welcome),
    Refuse(String),
    Outdated(Outdated),
}

/// An error reading a handshake frame.
pub(crate) enum OpeningError {
    Io(io::Error),
    Frame(FrameError),
    NoOpening,
}

/// Reads the other side's handshake frame.
pub(crate) async fn read_opening(
    stream: &mut (impl AsyncRead + Unpin),
    decoder: &mut Decoder,
) -> Result<Opening, OpeningError> {
    loop {
        match decoder.next_frame().map_err(OpeningError::Frame)? {
            Some(Frame::Hello(hello)) => return Ok(Opening::Hello(hello)),
            Some(Frame::Welcome(welcome)) => return Ok(Opening::Welcome(welcome)),
            Some(Frame::Refuse { reason }) => return Ok(Opening::Refuse(reason)),
            Some(Frame::Outdated(outdated)) => return Ok(Opening::Outdated(outdated)),
            Some(
                Frame::Envelope { .. } | Frame::Commits(_) | Frame::Stamp(_) | Frame::Clocks(_),
            ) => {
                return Err(OpeningError::NoOpening);
            }
            None => {}
        }
        if stream.read_buf(&mut decoder.room()).await.map_err(OpeningError::Io)? == 0 {
            let closed = "closed before the handshake was complete";
            return Err(OpeningError::Io(io::Error::new(io::ErrorKind::UnexpectedEof, closed)));
        }
    }
}

/// Writes until the link is lost, and returns the reason. The envelopes wait in the queue while its connection is renewed.
async fn carry(hub: &Hub, queue: &Queue, mut stream: Stream, protocol: Protocol) -> String {
    loop {
        if let Some(reason) = write_all(hub, queue, &mut stream, protocol).await {
            return reason;
        }
        // The peer closes once it has read everything.
        let ended = async {
            stream.io.shutdown().await?;
            stream.io.read(&mut [0]).await
        };
        if timeout(hub.bounds.handshake_timeout, ended).await.is_err() {
            return "the peer has not closed a connection that is renewed".into();
        }
        stream = match connect(hub, queue).await {
            Ok((next, agreed)) if agreed == protocol => next,
            Ok(_) => return "the peer has another protocol".into(),
            Err(error) => return error.to_string(),
        };
    }
}

/// Writes until the connection ends, and returns the reason; or `None`, when it has to be renewed.
async fn write_all(
    hub: &Hub,
    queue: &Queue,
    stream: &mut Stream,
    protocol: Protocol,
) -> Option<String> {
    let (mut reader, mut writer) = split(&mut stream.io);
    let mut out = Vec::new();
    let mut unexpected = [0; 16];
    let (mut reported, mut stamp_ms) = (0, 0);
    queue.sends_clocks.set(true);
    loop {
        if queue.hang_up.get() {
            return Some("the peer may be at another address".into());
        }
        if queue.renew.get() && !stream.chain.is_empty() {
            return None;
        }
        out.clear();
        if out.capacity() > 4 * WRITE_BYTES_MAX {
            out = Vec::new();
        }
        let commits = hub.retained.copies.commits();
        if commits > reported {
            frame::encode_commits(commits, &mut out);
            reported = commits;
        }
        if queue.sends_clocks.take() && protocol >= Protocol::WALL_CLOCKS {
            frame::encode_clocks(hub.clocks_for(queue), &mut out);
        }
        let (latest_ms, start) = (hub.node.hybrid_clock().latest_ms(), out.len());
        if latest_ms != stamp_ms {
            frame::encode_stamp(hub.me(), latest_ms, &mut out);
        }
        let before = out.len();
        queue.drain(&mut out);
        match out.len() > before {
            true => stamp_ms = latest_ms,
            // The stamp alone is not worth a write.
            false => out.truncate(start),
        }
        let came = if out.is_empty() {
            tokio::select! { biased;
                came = reader.read(&mut unexpected) => came,
                () = queue.filled.notified() => continue,
            }
        } else {
            tokio::select! { biased;
                came = reader.read(&mut unexpected) => came,
                wrote = write_batch(hub, queue.peer, &mut writer, &out) => match wrote {
                    Ok(()) => continue,
                    Err(error) => Err(error),
                },
            }
        };
        return Some(match came {
            Ok(0) => "closed by the peer".into(),
            Ok(_) => {
                let what = answers(queue.peer);
                hub.alarm(queue.peer, what.clone());
                what
            }
            Err(error) => error.to_string(),
        });
    }
}

/// Writes and flushes all bytes, and reports the progress of a slow write.
async fn write_batch(
    hub: &Hub,
    peer: NodeId,
    writer: &mut (impl AsyncWrite + Unpin),
    mut bytes: &[u8],
) -> io::Result<()> {
    let mut incomplete_since = None;
    loop {
        match writer.write(bytes).await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            written => bytes = &bytes[written..],
        }
        hub.on_progress(peer, incomplete_since);
        if bytes.is_empty() {
            return writer.flush().await;
        }
        incomplete_since.get_or_insert_with(Instant::now);
    }
}

/// Sets socket options for low latency and fast detection of a dead peer.
pub(crate) fn tune(stream: &TcpStream) {
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL)
        .with_retries(KEEPALIVE_PROBES);
    let tuned = socket.set_tcp_nodelay(true).and_then(|()| socket.set_tcp_keepalive(&keepalive));
    #[cfg(target_os = "linux")]
    let tuned = tuned.and_then(|()| socket.set_tcp_user_timeout(Some(UNACKNOWLEDGED_MAX)));
    if let Err(error) = tuned {
        tracing::debug!(%error, "cannot set socket options");
    }
}
