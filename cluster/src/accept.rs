//! The listener: runs handshakes on incoming connections and receives envelopes from peers.

use std::{future::pending, io::ErrorKind, net::SocketAddr, rc::Rc, time::Duration};

use quorate_protocol::{Member, NodeId};
use quorate_tls::is_for;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use crate::{
    counters::{DropReason, NOBODY},
    frame::{self, Decoder, Frame, HELLO_BYTES_MAX, Hello, Outdated, Welcome},
    handshake::{Identity, Refusal, judge_hello},
    hub::Hub,
    lineage::{History, Mismatch},
    link::{Opening, OpeningError, read_opening, tune},
    stream::{self, OtherAuthority, Stream},
};

/// Delay after a failed accept, most likely caused by a lack of file descriptors.
const ACCEPT_AGAIN: Duration = Duration::from_millis(100);

/// Accepts connections forever.
pub(crate) async fn listen(hub: Rc<Hub>, listener: TcpListener) {
    let mut tasks = JoinSet::new();
    loop {
        tokio::select! { biased;
            Some(ended) = tasks.join_next(), if !tasks.is_empty() => {
                if let Err(error) = ended && error.is_panic() {
                    let what = format!("a connection task panicked: {error}");
                    hub.alarm(NOBODY, what);
                }
            }
            accepted = listener.accept() => match accepted {
                Ok((stream, address)) => {
                    let guest = InboundConnection::new(&hub);
                    let connection = guest.connection;
                    let task = tasks.spawn_local(serve(guest, stream, address));
                    hub.admit(connection, task);
                }
                Err(error) => {
                    hub.complain(NOBODY, format!("cannot accept a connection: {error}"));
                    sleep(ACCEPT_AGAIN).await;
                }
            },
        }
    }
}

/// A guard that lives as long as an accepted connection.
struct InboundConnection {
    hub: Rc<Hub>,
    connection: u64,
    /// Set after the handshake.
    peer: Option<NodeId>,
}

impl InboundConnection {
    fn new(hub: &Rc<Hub>) -> Self {
        InboundConnection { hub: hub.clone(), connection: hub.next_connection(), peer: None }
    }
}

impl Drop for InboundConnection {
    fn drop(&mut self) {
        self.hub.leave(self.connection, self.peer);
    }
}

async fn serve(mut guest: InboundConnection, stream: TcpStream, address: SocketAddr) {
    let hub = guest.hub.clone();
    tune(&stream);
    let mut decoder = Decoder::new(HELLO_BYTES_MAX);
    let limit = hub.bounds.handshake_timeout;
    let trust = hub.encryption.as_ref().map(|it| (&it.tls, it.tls.trust_change()));
    let greeted = async {
        let accepted = stream::accept(hub.encryption.as_ref(), stream).await;
        let is_claim =
            |error: &std::io::Error| error.get_ref().is_some_and(|it| it.is::<OtherAuthority>());
        if accepted.as_ref().is_err_and(is_claim) {
            hub.on_claimed(address.ip());
        }
        let mut stream = accepted.map_err(|error| Rejection {
            peer: NOBODY,
            text: error.to_string(),
            // An invalid certificate or TLS record is reported as `InvalidData`.
            refusal: error.kind() == ErrorKind::InvalidData,
        })?;
        let peer = greet(&hub, &mut stream, &mut decoder, address).await?;
        Ok::<_, Rejection>((peer, stream))
    };
    let (peer, mut stream) = match timeout(limit, greeted).await {
        Ok(Ok(greeted)) => greeted,
        Ok(Err(Rejection { peer, text, refusal })) => {
            if refusal {
                hub.counters.of(peer).refused();
                hub.complain(
                    peer,
                    format!("a connection from {} is refused: {text}", address.ip()),
                );
            } else {
                tracing::debug!(%address, "a connection closed before its handshake: {text}");
            }
            return;
        }
        Err(_) => {
            let text =
                format!("a connection from {} completed no handshake in {limit:?}", address.ip());
            return hub.complain(NOBODY, text);
        }
    };
    let node = peer.member.node;
    if !hub.accept_peer(guest.connection, node) {
        return;
    }
    guest.peer = Some(node);
    decoder.allow(hub.bounds.frame_bytes_max);
    let chain = std::mem::take(&mut stream.chain);
    let distrust = async {
        let Some((tls, mut change)) = trust.filter(|_| !chain.is_empty()) else {
            return pending().await;
        };
        loop {
            change.await;
            change = tls.trust_change();
            // A peer that has the new CA renews its connection meanwhile.
            sleep(limit).await;
            if !tls.admits(&chain) {
                return;
            }
        }
    };
    let has_ended = tokio::select! { biased;
        has_ended = take_envelopes(&hub, peer, &mut stream, &mut decoder) => has_ended,
        () = distrust => false,
    };
    // TLS has an end of its own, which only a peer that renews its connection sends.
    if has_ended && !chain.is_empty() {
        hub.await_renewal(guest.connection, node);
        drop(stream);
        sleep(limit).await;
    }
}

/// The reason why an incoming connection is rejected.
struct Rejection {
    peer: NodeId,
    text: String,
    refusal: bool,
}

/// A node that has completed the handshake.
#[derive(Clone, Copy)]
struct Peer {
    member: Member,
    founder: bool,
}

/// Checks the connection's encryption and certificate against the node named in the Hello.
fn judge_stream(hub: &Hub, stream: &Stream, hello: &Hello) -> Result<(), Refusal> {
    let (at, from) = (hub.identity.me.node, hello.from);
    match stream.chain.first() {
        None if hub.encryption.as_ref().is_some_and(|encryption| encryption.is_required) => {
            Err(Refusal::NotEncrypted { at, from })
        }
        Some(certificate) if !is_for(certificate, from.node.machine()) => {
            Err(Refusal::OtherCertificate { at, from })
        }
        _ => Ok(()),
    }
}

/// Checks that the caller does not run on a copied directory. Returns false if this node must first
/// dial the caller's address.
fn judge_copy(hub: &Hub, hello: &Hello) -> Result<bool, Refusal> {
    let copies = &hub.retained.copies;
    if copies.is_copy() {
        return Err(Refusal::Unconfirmed { at: hub.me() });
    }
    let Err(mismatch) = copies.on_called(hello.from, hello.history.as_ref()) else {
        if let Some(history) = hello.history.as_ref().filter(|_| !hub.may_expel(hello.from.node)) {
            copies.on_needed(hello.from, history);
        }
        return Ok(true);
    };
    if let (Mismatch::Place, Some(queue)) = (mismatch, hub.queue(hello.from.node)) {
        if !queue.is_linked() {
            queue.kick.notify_one();
            return Ok(false);
        }
        queue.try_newest_address();
    }
    Err(Refusal::Copy { at: hub.identity.me.node, from: hello.from.node, mismatch })
}

fn own_welcome(hub: &Hub) -> Welcome {
    let Identity { cluster_id, me, founder, protocol } = hub.identity.clone();
    Welcome { cluster_id, from: me, founder, protocol, history: hub.retained.copies.history() }
}

/// Replies to a Hello, and then waits until this node has dialled the caller too. The caller waits
/// for the same, so replying first avoids a deadlock.
async fn welcome(hub: &Hub, stream: &mut Stream, hello: &Hello) -> Result<Peer, Rejection> {
    let (me, peer, mut out) = (hub.identity.me, hello.from.node, Vec::new());
    frame::encode_welcome(&own_welcome(hub), &mut out);
    let lost = |error: std::io::Error| Rejection { peer, text: error.to_string(), refusal: false };
    stream.io.write_all(&out).await.map_err(lost)?;
    stream.io.flush().await.map_err(lost)?;
    let reached = async {
        while !judge_copy(hub, hello)? {
            hub.retained.copies.next_reached().await;
        }
        Ok(Peer { member: hello.from, founder: hello.founder })
    };
    let elsewhere = Refusal::Copy { at: me.node, from: peer, mismatch: Mismatch::Place };
    let reached =
        timeout(hub.bounds.handshake_timeout / 2, reached).await.unwrap_or(Err(elsewhere));
    reached.map_err(|refusal| Rejection { peer, text: refusal.to_string(), refusal: true })
}

/// Tells a copied directory that this node has no objection to its history. That records nothing, and ends the connection.
async fn answer_copy(hub: &Hub, stream: &mut Stream, peer: NodeId) -> Rejection {
    if let Some(groups) = hub.retained.copies.groups().await {
        let (own, mut out) = (own_welcome(hub), Vec::new());
        let history = own.history.clone().map(|it| History::with_groups(it, groups));
        frame::encode_welcome(&Welcome { history, ..own }, &mut out);
        // The copy asks again.
        let _ = stream.io.write_all(&out).await;
        let _ = stream.io.shutdown().await;
    }
    Rejection { peer, text: Refusal::Unconfirmed { at: peer }.to_string(), refusal: false }
}

async fn greet(
    hub: &Hub,
    stream: &mut Stream,
    decoder: &mut Decoder,
    address: SocketAddr,
) -> Result<Peer, Rejection> {
    let identity = &hub.identity;
    let at = identity.me.node;
    let mut out = Vec::new();
    let (peer, refusal) = match read_opening(&mut stream.io, decoder).await {
        Ok(Opening::Hello(hello)) => {
            let known = |node: NodeId| hub.knows(node);
            let judged = match judge_stream(hub, stream, &hello) {
                Ok(()) => hub.pinned(|pins| judge_hello(identity, known, pins, &hello)).await,
                refused => refused,
            };
            let from = hello.from.node;
            let refusal = match (judged, hello.history.as_ref().filter(|it| it.is_copy())) {
                (Ok(()), Some(copy)) => match hub.retained.copies.check_past(hello.from, copy) {
                    Ok(()) => return Err(answer_copy(hub, stream, from).await),
                    Err(mismatch) => Refusal::Copy { at, from, mismatch },
                },
                (Ok(()), None) => match judge_copy(hub, &hello) {
                    Ok(_) => return welcome(hub, stream, &hello).await,
                    Err(refusal) => refusal,
                },
                (Err(refusal), _) => refusal,
            };
            if let Refusal::Cluster { .. } = refusal {
                hub.on_claimed(address.ip());
            }
            (from, refusal)
        }
        Ok(Opening::Welcome(_) | Opening::Refuse(_) | Opening::Outdated(_))
        | Err(OpeningError::NoOpening) => {
            (NOBODY, Refusal::Garbled { at, what: "the first frame is not a Hello".into() })
        }
        Err(OpeningError::Frame(error)) => (NOBODY, Refusal::of_frame(at, error)),
        Err(OpeningError::Io(error)) => {
            return Err(Rejection { peer: NOBODY, text: error.to_string(), refusal: false });
        }
    };
    let text = refusal.to_string();
    match refusal {
        Refusal::Copy { mismatch: Mismatch::Past, .. } => {
            let outdated = Outdated { by: own_welcome(hub), is_expelled: hub.may_expel(peer) };
            frame::encode_outdated(&outdated, &mut out);
        }
        _ => frame::encode_refuse(&text, &mut out),
    }
    // Sending the refusal is best effort.
    let _ = stream.io.write_all(&out).await;
    let _ = stream.io.shutdown().await;
    Err(Rejection { peer, text, refusal: true })
}

/// Receives envelopes until the connection ends or the peer violates the protocol. Returns whether it has ended in good order.
async fn take_envelopes(
    hub: &Hub,
    guest: Peer,
    stream: &mut Stream,
    decoder: &mut Decoder,
) -> bool {
    let (peer, mut unreadable_logged) = (guest.member.node, false);
    let (mut incomplete_since, mut has_clocks) = (None, false);
    loop {
        let arrived = decoder.held();
        loop {
            match decoder.next_frame() {
                Ok(None) => break,
                Ok(Some(Frame::Envelope { from, to, class, body })) => {
                    // HANDSHAKE-1. Only a founder may use its plain node number as a member id.
                    let poses_as_founder =
                        !guest.founder && from.role.is_of_engine() && from.node == peer;
                    if from.node.machine() != peer || poses_as_founder {
                        hub.counters.of(peer).drop_one(DropReason::ForeignSender);
                        let text = format!(
                            "{peer} sends in the name of {from}, which is not its own: its \
                             connection is closed",
                        );
                        hub.alarm(peer, text);
                        return false;
                    }
                    if !hub.receive(peer, from, to, class, body) && !unreadable_logged {
                        unreadable_logged = true;
                        let text =
                            format!("{peer} sent a message that {to} cannot read; dropping it");
                        hub.alarm(peer, text);
                    }
                }
                Ok(Some(Frame::Stamp(stamp_ms))) => hub.node.hybrid_clock().observe(stamp_ms),
                Ok(Some(Frame::Clocks(clocks))) => {
                    hub.on_clocks(peer, clocks, !std::mem::replace(&mut has_clocks, true))
                }
                Ok(Some(Frame::Commits(commits))) => {
                    hub.retained.copies.on_commits(guest.member, commits)
                }
                Ok(Some(other)) => {
                    let kind = other.kind();
                    let text =
                        format!("{peer} sent an unexpected {kind} frame; closing the connection");
                    hub.alarm(peer, text);
                    return false;
                }
                Err(error) => {
                    hub.alarm(peer, format!("the connection of {peer} is closed: {error}"));
                    return false;
                }
            }
        }
        if decoder.held() < arrived {
            incomplete_since = None;
        }
        if decoder.held() > 0 {
            incomplete_since.get_or_insert_with(Instant::now);
        }
        match stream.io.read_buf(&mut decoder.room()).await {
            Ok(0) => return decoder.held() == 0,
            Err(_) => return false,
            Ok(_) => hub.on_progress(peer, incomplete_since),
        }
    }
}
