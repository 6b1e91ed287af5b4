//! The messages of a snapshot transfer, and its events for the application. Plain data.

use bytes::Bytes;
use derive_more::{Display, From};
use quorate_persistence::FileEvent;
use quorate_protocol::labelled;
use quorate_protocol::{NodeId, log::Index};
use serde::{Deserialize, Serialize};

/// A message to the snapshot transfer of a group on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, From, Display)]
pub enum Message {
    /// From the application: fetch a checkpoint at this index or later. The reply is
    /// [`Event::Fetched`]. The request may be repeated until then.
    #[serde(skip)]
    #[display("Fetch {index} from={from}")]
    Fetch {
        /// A node that should have one. Others are asked if it does not answer.
        from: NodeId,
        /// The minimum index that the checkpoint must cover.
        index: Index,
    },
    /// From the application: cancel the fetch.
    #[serde(skip)]
    Enough,
    /// From the application: its checkpoint at this index is durable. Older checkpoints can be
    /// deleted.
    #[serde(skip)]
    #[display("Kept {index}")]
    Kept {
        /// The checkpoint's index.
        index: Index,
    },
    /// From the files actor.
    #[serde(skip)]
    #[from]
    File(FileEvent),
    /// From another node: requests a part of a checkpoint. The reply is Part or Gone.
    #[display(
        "Ask #{} {index}{}{}",
        number & 0xffff,
        labelled(" having=", having.as_ref()),
        labelled(" from=", having.map(|_| offset))
    )]
    Ask {
        /// An increasing request number, echoed in the reply.
        number: u64,
        /// The minimum acceptable checkpoint index.
        index: Index,
        /// The partly fetched checkpoint, if any. The source prefers it.
        having: Option<Index>,
        /// The byte offset at which to resume `having`.
        offset: u64,
    },
    /// The reply to Ask or AskImage. For Ask, it continues the partly fetched checkpoint at the
    /// offset, or starts another one. For AskImage, it is a part of that image.
    #[display("Part {_0}")]
    Part(Part),
    /// The reply to Ask or AskImage if the source has no such file.
    #[display("Gone #{}", number & 0xffff)]
    Gone {
        /// The request number.
        number: u64,
    },
    /// From another node: requests a part of an image listed in a checkpoint. The reply is Part or
    /// Gone.
    #[display("AskImage #{} {index} image={part}-{changed} from={offset}", number & 0xffff)]
    AskImage {
        /// An increasing request number, echoed in the reply.
        number: u64,
        /// The checkpoint that lists the image.
        index: Index,
        /// Which part of the state.
        part: u32,
        /// The last entry that has changed it.
        changed: Index,
        /// The byte offset in the image file.
        offset: u64,
    },
    /// From another node: it has finished fetching, so its files can be unpinned. If this message
    /// is lost, the pin expires ([`Config::pin`](crate::Config::pin)).
    #[display("Done #{}", number & 0xffff)]
    Done {
        /// The number of the last request.
        number: u64,
    },
}

/// A part of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display(
    "#{} {index} bytes={offset}..{} of {total}",
    number & 0xffff,
    offset + bytes.len() as u64
)]
pub struct Part {
    /// The request number.
    pub number: u64,
    /// The checkpoint's index or, for an image, the last entry that changed it.
    pub index: Index,
    /// Where in its file the part begins, in bytes.
    pub offset: u64,
    /// Bytes of the whole file.
    pub total: u64,
    /// Checksum of the whole file. Files with equal length and checksum are interchangeable.
    pub sum: u32,
    /// Checksum of `bytes`.
    pub crc: u32,
    /// The part; empty only at the end of the file.
    pub bytes: Bytes,
}

quorate_protocol::kinds!(Message { Fetch, Enough, Kept, File, Ask, Part, Gone, AskImage, Done });

impl quorate_protocol::WireMessage for Message {
    fn class(&self) -> quorate_protocol::Class {
        match self {
            Message::Part(_) | Message::Gone { .. } => quorate_protocol::Class::Answer,
            _ => quorate_protocol::Class::Request,
        }
    }
}

/// An event for the application.
#[derive(Clone, Debug, PartialEq, Eq, Display)]
pub enum Event {
    /// A transfer has made progress.
    #[display("Carried {index} {done} of {total}")]
    Carried {
        /// The checkpoint's index.
        index: Index,
        /// Bytes received of the missing files.
        done: u64,
        /// Total size of the missing files, as far as known.
        total: u64,
    },
    /// A checkpoint is complete and durable on this node.
    #[display("Fetched {index}")]
    Fetched {
        /// Its index.
        index: Index,
    },
    /// Whether other nodes are fetching checkpoints from this node, or did recently. They will need
    /// the log after those checkpoints. `true` is repeated when the fetch of a newer checkpoint begins.
    #[display("Served {_0}")]
    Served(bool),
    /// Writing to the disk failed. The transfer restarts from the beginning later.
    #[display("Failed {why}")]
    Failed {
        /// The disk error.
        why: String,
    },
}
