//! Encodes and decodes the frames of a connection. This module does no I/O.
//!
//! ```text
//!   frame    length: u32    body: `length` bytes                       (all little endian)
//!   Hello    1  magic: 4 bytes  version: u16  rmp-serde of `Hello`, by names
//!   Welcome  2  magic: 4 bytes  version: u16  rmp-serde of `Welcome`, by names
//!   Refuse   3  magic: 4 bytes  version: u16  rmp-serde of the reason, a text
//!   Envelope   4  class: u8  from: role u8, group u32, node u32  to: the same  message: the rest
//!   Outdated 5  magic: 4 bytes  version: u16  rmp-serde of `Outdated`, by names
//!   Commits  6  count: u64
//!   Clocks   7  wall time: u64  agreed time or 0: u64  uptime: u64  echo: u64
//! ```
//!
//! The version in the header is the oldest protocol that the sender supports. The newest is a field
//! of its Hello or Welcome, and the link uses the lower of the two nodes' newest protocols.
//! A node that is too old is refused by that field, which protocol 6 lacks.
//!
//! # Invariants
//! FRAME-1. A length above the reader's limit is rejected before any allocation. Held by
//!     `oversized_frame_length_is_rejected_without_allocating`.
//! FRAME-2. The first byte, the magic and the version of a handshake frame, and all of `Refuse`, have the same layout
//!     in every version, so nodes can detect a version mismatch. Held by
//!     `handshake_is_compatible_with_the_last_release_and_no_older_one` and `malformed_frames_get_specific_errors`.
//! FRAME-3. Memory use grows with the bytes received, never with the announced length. Held by
//!     `oversized_frame_length_is_rejected_without_allocating`.

use bytes::{Buf, BufMut, BytesMut, buf::Limit};
use quorate_protocol::{EncodedName, GroupId, Member, Name, NodeId, Protocol, Role};
use quorate_runtime::{Class, ClockReading, Envelope};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::lineage::History;

/// The magic bytes of a connection's first frame, after the length and the kind.
pub const MAGIC: [u8; 4] = *b"QRT1";
/// Default maximum size of a frame body.
pub const FRAME_BYTES_MAX: usize = 64 << 20;
/// Maximum size of a frame body before the handshake.
pub const HELLO_BYTES_MAX: usize = 4 << 10;
/// Bytes that a frame adds to an envelope's message, including the length prefix.
pub const ENVELOPE_OVERHEAD: usize = LENGTH_BYTES + ENVELOPE_HEADER_BYTES;

const LENGTH_BYTES: usize = 4;
const NAME_BYTES: usize = 9;
const ENVELOPE_HEADER_BYTES: usize = 2 + 2 * NAME_BYTES;
const OPENING_HEADER_BYTES: usize = 1 + MAGIC.len() + 2;
/// Maximum size of one read, and the buffer space that an idle connection keeps.
const READ_BYTES_MAX: usize = 256 << 10;
/// Maximum length of a refusal reason. Longer reasons are truncated.
const REASON_BYTES_MAX: usize = 2 << 10;

const HELLO: u8 = 1;
const WELCOME: u8 = 2;
const REFUSE: u8 = 3;
const ENVELOPE: u8 = 4;
const OUTDATED: u8 = 5;
const COMMITS: u8 = 6;
const CLOCKS: u8 = 7;

/// The first frame of a connection, from the node that opened it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The caller's cluster.
    pub cluster_id: String,
    /// The caller.
    pub from: Member,
    /// Whether the caller's directory was created when the cluster was formed. See
    /// [`crate::handshake`].
    pub founder: bool,
    /// The node that the caller wants to reach.
    pub to: NodeId,
    /// The newest protocol that the caller supports.
    #[serde(default = "unnamed")]
    pub protocol: Protocol,
    /// The caller's process id and directory history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<History>,
}

/// Returns the protocol assumed for a node that announces none.
fn unnamed() -> Protocol {
    Protocol(6)
}

/// The reply that accepts a [`Hello`]. The caller may then send envelopes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// The cluster that the answering node belongs to.
    pub cluster_id: String,
    /// The node that answers.
    pub from: Member,
    /// Whether the responder's directory was created when the cluster was formed.
    pub founder: bool,
    /// The newest protocol that the responder supports.
    #[serde(default = "unnamed")]
    pub protocol: Protocol,
    /// The responder's process id and directory history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub history: Option<History>,
}

/// The reply to a Hello from a directory that lacks commits it once confirmed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outdated {
    /// The responder. The caller checks it too, because diverged directories refuse each other.
    pub by: Welcome,
    /// Whether a majority continues without the caller's directory.
    pub is_expelled: bool,
}

/// A node's clocks at one moment, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Clocks {
    /// Its Unix time.
    pub reading: ClockReading,
    /// Its uptime.
    pub uptime_ms: u64,
    /// The receiver's uptime was at least this: what it has last sent, and the time since that arrived. 0 if it has sent none.
    pub echo_ms: u64,
}

/// A decoded frame that borrows from the receive buffer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame<'a> {
    /// Opens a handshake.
    Hello(Hello),
    /// Accepts a handshake.
    Welcome(Welcome),
    /// Refuses a handshake.
    Refuse {
        /// The two mismatched values and the remedy.
        reason: String,
    },
    /// Refuses a caller whose directory lacks commits it once confirmed.
    Outdated(Outdated),
    /// The number of durable commits in the sender's journals. It precedes the envelopes that
    /// depend on those commits.
    Commits(u64),
    /// The latest stamp of the sender's hybrid clock. It precedes the envelopes that depend on what has that stamp.
    Stamp(u64),
    /// The sender's clocks. Requires [`Protocol::WALL_CLOCKS`].
    Clocks(Clocks),
    /// A message for an actor.
    Envelope {
        /// The sender.
        from: Name,
        /// The receiver.
        to: Name,
        /// Request or answer.
        class: Class,
        /// The message, rmp-serde.
        body: &'a [u8],
    },
}

impl Frame<'_> {
    /// Returns the name of the frame's kind, for logging.
    pub fn kind(&self) -> &'static str {
        match self {
            Frame::Hello(_) => "Hello",
            Frame::Welcome(_) => "Welcome",
            Frame::Refuse { .. } => "Refuse",
            Frame::Outdated(_) => "Outdated",
            Frame::Commits(_) => "Commits",
            Frame::Stamp(_) => "Stamp",
            Frame::Clocks(_) => "Clocks",
            Frame::Envelope { .. } => "Envelope",
        }
    }
}

/// A frame decoding error. All are unrecoverable, so the caller must close the connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The announced length exceeds the maximum.
    #[error("a frame of {announced} bytes exceeds the maximum of {max}")]
    TooLong {
        /// The announced length.
        announced: usize,
        /// The maximum length.
        max: usize,
    },
    /// The body is too short for the frame.
    #[error("a frame ends too early")]
    Truncated,
    /// The frame kind is unknown.
    #[error("unknown frame kind {0}")]
    UnknownKind(u8),
    /// The role number is unknown.
    #[error("unknown role number {0}")]
    UnknownRole(u8),
    /// The class number is unknown.
    #[error("unknown class number {0}")]
    UnknownClass(u8),
    /// The handshake has the wrong magic bytes.
    #[error("not a quorate node: it begins with {}", .0.escape_ascii())]
    Magic([u8; 4]),
    /// The peer supports only newer or only older protocols.
    #[error(
        "protocol version {0} is outside the supported range {oldest} to {newest}",
        oldest = Protocol::OLDEST,
        newest = Protocol::NEWEST
    )]
    Version(u16),
    /// The handshake does not match the format of its version.
    #[error("an unreadable handshake: {0}")]
    Unreadable(String),
}

/// Appends the frame of a [`Hello`].
pub fn encode_hello(hello: &Hello, out: &mut Vec<u8>) {
    encode_opening(HELLO, hello, out);
}

/// Appends the frame of a [`Welcome`].
pub fn encode_welcome(welcome: &Welcome, out: &mut Vec<u8>) {
    encode_opening(WELCOME, welcome, out);
}

/// Appends a refusal frame. A very long reason is truncated.
pub fn encode_refuse(reason: &str, out: &mut Vec<u8>) {
    encode_opening(REFUSE, &cut(reason, REASON_BYTES_MAX), out);
}

/// Appends a [`Frame::Outdated`].
pub fn encode_outdated(outdated: &Outdated, out: &mut Vec<u8>) {
    encode_opening(OUTDATED, outdated, out);
}

/// Appends a [`Frame::Commits`].
pub fn encode_commits(commits: u64, out: &mut Vec<u8>) {
    out.put_u32_le(1 + 8);
    out.put_u8(COMMITS);
    out.put_u64_le(commits);
}

/// Appends a [`Frame::Clocks`].
pub fn encode_clocks(Clocks { reading, uptime_ms, echo_ms }: Clocks, out: &mut Vec<u8>) {
    out.put_u32_le(1 + 4 * 8);
    out.put_u8(CLOCKS);
    [reading.wall_ms, reading.agreed_ms.unwrap_or(0), uptime_ms, echo_ms]
        .into_iter()
        .for_each(|ms| out.put_u64_le(ms));
}

/// Appends a [`Frame::Stamp`] of `me`. It is encoded as an envelope for a cluster actor.
pub fn encode_stamp(me: NodeId, stamp_ms: u64, out: &mut Vec<u8>) {
    let name = Name::of_node(me, Role::Cluster);
    encode_parts((name, name), Class::Request, &stamp_ms.to_le_bytes(), out);
}

/// Truncates `text` to at most `bytes_max` bytes, at a character boundary.
pub(crate) fn cut(text: &str, bytes_max: usize) -> &str {
    let mut end = bytes_max.min(text.len());
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

fn encode_opening<T: Serialize>(kind: u8, what: &T, out: &mut Vec<u8>) {
    let start = out.len();
    out.put_u32_le(0);
    out.put_u8(kind);
    out.put_slice(&MAGIC);
    out.put_u16_le(Protocol::OLDEST.0);
    rmp_serde::encode::write_named(out, what).expect("plain data always encodes into memory");
    let length = (out.len() - start - LENGTH_BYTES) as u32;
    out[start..start + LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
}

/// The length that an envelope's frame announces.
pub fn envelope_length(envelope: &Envelope) -> usize {
    ENVELOPE_HEADER_BYTES + envelope.body.len()
}

/// Appends the frame of an envelope, whose [`envelope_length`] the caller has checked against its
/// bound.
pub fn encode_envelope(envelope: &Envelope, out: &mut Vec<u8>) {
    encode_parts((envelope.from, envelope.to), envelope.class, &envelope.body, out);
}

fn encode_parts((from, to): (Name, Name), class: Class, body: &[u8], out: &mut Vec<u8>) {
    let mut header = [0; ENVELOPE_OVERHEAD];
    let mut rest = &mut header[..];
    rest.put_u32_le((ENVELOPE_HEADER_BYTES + body.len()) as u32);
    rest.put_u8(ENVELOPE);
    rest.put_u8(match class {
        Class::Request => 0,
        Class::Answer => 1,
    });
    put_name(from, &mut rest);
    put_name(to, &mut rest);
    out.reserve(header.len() + body.len());
    out.extend_from_slice(&header);
    out.extend_from_slice(body);
}

fn put_name(name: Name, out: &mut &mut [u8]) {
    let name = EncodedName::from(name);
    out.put_u8(role_number(name.role));
    out.put_u32_le(name.group.0);
    out.put_u32_le(name.node.0);
}

/// A role's number on the wire. It never changes; a new role gets a new one.
fn role_number(role: Role) -> u8 {
    match role {
        Role::Acceptor => 1,
        Role::Proposer => 2,
        Role::Learner => 3,
        Role::Rsm => 4,
        Role::KvServer => 5,
        Role::Clerk => 6,
        Role::Gateway => 7,
        Role::Journal => 8,
        Role::Files => 9,
        Role::Cluster => 10,
        Role::Outside => 11,
        Role::Raft => 12,
        Role::Snapshots => 13,
        Role::Migrator => 14,
        Role::ShardMaster => 15,
        Role::Membership => 16,
        Role::Monitor => 17,
        Role::Placement => 18,
        Role::Archiver | Role::Fetcher | Role::Scanner => unreachable!("{role} has a stand-in"),
    }
}

fn role_of(number: u8) -> Result<Role, FrameError> {
    Ok(match number {
        1 => Role::Acceptor,
        2 => Role::Proposer,
        3 => Role::Learner,
        4 => Role::Rsm,
        5 => Role::KvServer,
        6 => Role::Clerk,
        7 => Role::Gateway,
        8 => Role::Journal,
        9 => Role::Files,
        10 => Role::Cluster,
        11 => Role::Outside,
        12 => Role::Raft,
        13 => Role::Snapshots,
        14 => Role::Migrator,
        15 => Role::ShardMaster,
        16 => Role::Membership,
        17 => Role::Monitor,
        18 => Role::Placement,
        _ => return Err(FrameError::UnknownRole(number)),
    })
}

/// Parses and validates a frame's length prefix. Returns `None` if the prefix is incomplete.
fn announced(bytes: &[u8], max: usize) -> Result<Option<usize>, FrameError> {
    let Some(length) = bytes.first_chunk() else { return Ok(None) };
    let announced = u32::from_le_bytes(*length) as usize;
    match announced {
        _ if announced > max => Err(FrameError::TooLong { announced, max }),
        0 => Err(FrameError::Truncated),
        _ => Ok(Some(announced)),
    }
}

/// Decodes a frame body.
pub fn decode_body(body: &[u8]) -> Result<Frame<'_>, FrameError> {
    match body.first() {
        None => Err(FrameError::Truncated),
        Some(&HELLO) => {
            supported(decode_opening(body, true)?, |it: &Hello| it.protocol).map(Frame::Hello)
        }
        Some(&WELCOME) => {
            supported(decode_opening(body, true)?, |it: &Welcome| it.protocol).map(Frame::Welcome)
        }
        Some(&REFUSE) => Ok(Frame::Refuse { reason: decode_opening(body, false)? }),
        Some(&ENVELOPE) => decode_envelope(body),
        Some(&OUTDATED) => Ok(Frame::Outdated(decode_opening(body, true)?)),
        Some(&COMMITS) => {
            let count = body[1..].try_into().map_err(|_| FrameError::Truncated)?;
            Ok(Frame::Commits(u64::from_le_bytes(count)))
        }
        Some(&CLOCKS) => {
            let (&[wall, agreed, uptime, echo], []) = body[1..].as_chunks() else {
                return Err(FrameError::Truncated);
            };
            let [wall_ms, agreed_ms, uptime_ms, echo_ms] =
                [wall, agreed, uptime, echo].map(u64::from_le_bytes);
            let reading = ClockReading { wall_ms, agreed_ms: (agreed_ms > 0).then_some(agreed_ms) };
            Ok(Frame::Clocks(Clocks { reading, uptime_ms, echo_ms }))
        }
        Some(&other) => Err(FrameError::UnknownKind(other)),
    }
}

/// Refuses the handshake of a node whose newest protocol is too old.
fn supported<T>(opening: T, newest: fn(&T) -> Protocol) -> Result<T, FrameError> {
    match newest(&opening) {
        newest if newest < Protocol::OLDEST => Err(FrameError::Version(newest.0)),
        _ => Ok(opening),
    }
}

fn decode_opening<T: DeserializeOwned>(body: &[u8], of_version: bool) -> Result<T, FrameError> {
    let Some((mut header, rest)) = body.split_at_checked(OPENING_HEADER_BYTES) else {
        return Err(FrameError::Truncated);
    };
    header.advance(1);
    let mut magic = [0; MAGIC.len()];
    header.copy_to_slice(&mut magic);
    if magic != MAGIC {
        return Err(FrameError::Magic(magic));
    }
    let version = header.get_u16_le();
    if of_version && version > Protocol::NEWEST.0 {
        return Err(FrameError::Version(version));
    }
    let mut unread = rest;
    let mut reader = rmp_serde::Deserializer::new(&mut unread);
    let read = T::deserialize(&mut reader).map_err(|e| FrameError::Unreadable(e.to_string()))?;
    if !unread.is_empty() {
        return Err(FrameError::Unreadable(format!("{} bytes too many", unread.len())));
    }
    Ok(read)
}

fn decode_envelope(body: &[u8]) -> Result<Frame<'_>, FrameError> {
    let Some((mut header, body)) = body.split_at_checked(ENVELOPE_HEADER_BYTES) else {
        return Err(FrameError::Truncated);
    };
    header.advance(1);
    let class = match header.get_u8() {
        0 => Class::Request,
        1 => Class::Answer,
        other => return Err(FrameError::UnknownClass(other)),
    };
    let (from, to) = (get_name(&mut header)?, get_name(&mut header)?);
    Ok(match body.try_into() {
        Ok(stamp) if to.role == Role::Cluster => Frame::Stamp(u64::from_le_bytes(stamp)),
        _ => Frame::Envelope { from, to, class, body },
    })
}

fn get_name(header: &mut &[u8]) -> Result<Name, FrameError> {
    let role = role_of(header.get_u8())?;
    let group = GroupId(header.get_u32_le());
    Ok(EncodedName { node: NodeId(header.get_u32_le()), group, role }.into())
}

/// Buffers a connection's incoming bytes and splits them into frames.
pub struct Decoder {
    bytes: BytesMut,
    /// Length of the last returned frame, which is still at the front of the buffer.
    taken: usize,
    body_bytes_max: usize,
}

impl Decoder {
    /// A decoder that refuses bodies longer than `body_bytes_max`.
    pub fn new(body_bytes_max: usize) -> Self {
        Decoder { bytes: BytesMut::new(), taken: 0, body_bytes_max }
    }

    /// Sets the maximum body size.
    pub fn allow(&mut self, body_bytes_max: usize) {
        self.body_bytes_max = body_bytes_max;
    }

    /// Returns non-empty buffer space for the next read, bounded regardless of the announced length
    /// (FRAME-3). Call it after [`Decoder::next_frame`] has returned `None`.
    pub fn room(&mut self) -> Limit<&mut BytesMut> {
        self.drop_taken();
        if self.bytes.is_empty() && self.bytes.capacity() > 4 * READ_BYTES_MAX {
            self.bytes = BytesMut::new();
        }
        // The buffer holds less than one complete frame.
        let missing = (LENGTH_BYTES + self.body_bytes_max).saturating_sub(self.bytes.len());
        let room = missing.clamp(1, READ_BYTES_MAX);
        self.bytes.reserve(room);
        (&mut self.bytes).limit(room)
    }

    /// Returns the next frame, if it is complete.
    pub fn next_frame(&mut self) -> Result<Option<Frame<'_>>, FrameError> {
        self.drop_taken();
        let Some(length) = announced(&self.bytes, self.body_bytes_max)? else { return Ok(None) };
        let end = LENGTH_BYTES + length;
        if self.bytes.len() < end {
            return Ok(None);
        }
        self.taken = end;
        decode_body(&self.bytes[LENGTH_BYTES..end]).map(Some)
    }

    /// Returns the number of buffered bytes not yet returned as a frame.
    pub fn held(&self) -> usize {
        self.bytes.len() - self.taken
    }

    fn drop_taken(&mut self) {
        self.bytes.advance(self.taken);
        self.taken = 0;
    }
}
