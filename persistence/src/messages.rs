//! Requests and replies of the persistence actors.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use derive_more::Display;
use quorate_protocol::spaced;
use quorate_protocol::{
    GroupId, Name,
    cold::{Hole, UnexpectedHole},
};
use quorate_runtime::Sender;

use crate::{files::Stamp, images::Image};

/// A message to the journal actor. Each group has its own journal.
#[derive(Display)]
pub enum JournalMessage {
    /// From a group's acceptor at startup: read all records. Reply: [`JournalEvent::Recovered`].
    /// The sender also receives all later durability events.
    #[display("Open {group}")]
    Open {
        /// The group that owns the journal.
        group: GroupId,
        /// Receives the reply.
        reply: Sender<JournalEvent>,
    },
    /// Make these records durable. Reply: [`JournalEvent::Durable`].
    #[display("Append {group} #{number} {} records", records.len())]
    Append {
        /// The group that owns the journal.
        group: GroupId,
        /// An increasing number, echoed in the reply.
        number: u64,
        /// The records, each with the highest slot that it refers to (0 for none).
        records: Vec<(Bytes, u64)>,
        /// The preamble for a new segment. See [`crate::Journal::write`].
        hard_state: Bytes,
    },
    /// Allow records for slots below `below` to be dropped.
    #[display("Trim {group} below={below}")]
    Trim {
        /// The group that owns the journal.
        group: GroupId,
        /// The first slot that is still needed.
        below: u64,
    },
    /// From the node, after it has stopped a replica for good: durably forget the group's records
    /// and subscribers, and free the space. A later `Open` finds the journal empty. The message may
    /// be repeated, and must be repeated if a crash came before the reply.
    #[display("Discard {group}")]
    Discard {
        /// The group that owns the journal.
        group: GroupId,
        /// Receives the reply. The group's directory may be removed then.
        reply: Sender<()>,
    },
    /// From a replica whose group has a level that older formats cannot serve: the node's groups may use the shared journal.
    Share,
    /// From a replica whose group the last release cannot serve: the journals may [align their blocks](crate::Journal::align).
    Align,
    /// From a group's wiring: report free space to its rsm, across restarts of either actor.
    #[display("Watch {group}")]
    Watch {
        /// The group that owns the journal.
        group: GroupId,
        /// Gets [`Room::Full`] repeatedly while the disk is full, and [`Room::Free`] once.
        reply: Sender<Room>,
    },
    /// From the monitor: measure the free disk space. [`crate::JournalSubscribers::free_bytes`] is
    /// updated before the reply.
    #[display("Look")]
    Look {
        /// Receives the reply.
        reply: Sender<()>,
    },
}

quorate_runtime::kinds!(JournalMessage { Open, Append, Trim, Discard, Share, Align, Watch, Look });

/// An event that the journal actor sends to a group's acceptor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JournalEvent {
    /// Every record that was ever made durable and not trimmed, in order.
    Recovered(Vec<Bytes>),
    /// Every record appended under a number up to this one is durable.
    Durable(u64),
    /// The actor has restarted and lost the appends not yet reported durable. The receiver must
    /// recover with [`JournalMessage::Open`].
    Lost,
}

/// Whether the disk has enough space for a group's journal, including the reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Display)]
pub enum Room {
    /// Free space is below the reserve, or a write is waiting for space. The receiver should not
    /// start new work.
    Full,
    /// Space is available again.
    Free,
}

/// The content of a file to write. Its pieces are produced lazily on the files actor's thread.
pub struct Writer(Box<dyn Iterator<Item = Bytes> + Send>);

impl Writer {
    /// Streams content that is too large to hold in memory. A piece should not exceed about 256
    /// KiB.
    pub fn new(pieces: impl Iterator<Item = Bytes> + Send + 'static) -> Self {
        Writer(Box::new(pieces))
    }

    /// Wraps content that is already in memory.
    pub fn of(bytes: impl Into<Bytes>) -> Self {
        Writer::new(std::iter::once(bytes.into()))
    }
}

impl Iterator for Writer {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        self.0.next()
    }
}

/// Why a [`Consumer`] refuses a file. Each consumer has its own error types.
pub type ContentError = Box<dyn std::error::Error + Send + Sync>;

/// Consumes a file's content piece by piece, on the files actor's thread.
pub trait Consumer: Send {
    /// Consumes the next piece.
    ///
    /// # Errors
    /// Fails if the piece is invalid, which ends the read.
    fn consume(&mut self, bytes: &[u8]) -> Result<(), ContentError>;

    /// Passes over the next bytes of an image, which the consumer has had left out of its outline.
    ///
    /// # Errors
    /// Fails if no such value comes next, which ends the read.
    fn skip(&mut self, _hole: Hole) -> Result<(), ContentError> {
        Err(UnexpectedHole::default().into())
    }

    /// Called at the end of each file. Returns the next image to read from the same directory, or
    /// `None` to finish.
    ///
    /// # Errors
    /// Fails if the content so far is invalid, which ends the read.
    fn end_file(&mut self) -> Result<Option<Image>, ContentError> {
        Ok(None)
    }

    /// See [`Reader::later_images`].
    fn upcoming(&self) -> &[Image] {
        &[]
    }

    /// Called after all content. The consumer sends its result, with `me` as the sender.
    ///
    /// # Errors
    /// Fails if content is missing.
    fn end(self: Box<Self>, me: Name) -> Result<(), ContentError>;
}

impl<C: Consumer> Reader for C {
    fn feed(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.consume(bytes).map_err(|error| error.to_string())
    }

    fn skip_hole(&mut self, hole: Hole) -> Result<(), String> {
        self.skip(hole).map_err(|error| error.to_string())
    }

    fn later_images(&self) -> &[Image] {
        self.upcoming()
    }

    fn next_image(&mut self) -> Result<Option<Image>, String> {
        self.end_file().map_err(|error| error.to_string())
    }

    fn finish(self: Box<Self>, me: Name) -> Result<(), String> {
        self.end(me).map_err(|error| error.to_string())
    }
}

/// A [`Consumer`] whose errors are the text of a [`FileEvent::Refused`].
pub trait Reader: Send {
    /// Consumes the next piece.
    ///
    /// # Errors
    /// Fails if the piece is invalid, which ends the read.
    fn feed(&mut self, bytes: &[u8]) -> Result<(), String>;

    /// See [`Consumer::skip`].
    ///
    /// # Errors
    /// Fails if no such value comes next, which ends the read.
    fn skip_hole(&mut self, _hole: Hole) -> Result<(), String> {
        Err(UnexpectedHole::default().to_string())
    }

    /// Called at the end of each file. Returns the next image to read from the same directory, or
    /// `None` to finish.
    ///
    /// # Errors
    /// Fails if the content so far is invalid, which ends the read.
    fn next_image(&mut self) -> Result<Option<Image>, String> {
        Ok(None)
    }

    /// The images that follow the current one, as far as they are known. The disk may read them ahead.
    fn later_images(&self) -> &[Image] {
        &[]
    }

    /// Called after all content. The reader sends its result, with `me` as the sender.
    ///
    /// # Errors
    /// Fails if content is missing.
    fn finish(self: Box<Self>, me: Name) -> Result<(), String>;
}

/// A message to the files actor.
#[derive(Display)]
pub enum FilesMessage {
    /// List a directory. Reply: [`FileEvent::Listed`].
    #[display("List {}", name(dir))]
    List {
        /// The directory. A missing directory counts as empty.
        dir: PathBuf,
        /// Receives the reply.
        reply: Sender<FileEvent>,
    },
    /// Feed an atomic file to a reader, followed by the images that the reader requests. Reply:
    /// [`FileEvent::Read`] or [`FileEvent::Refused`].
    #[display("Read {} #{id}", name(path))]
    Read {
        /// The file's path.
        path: PathBuf,
        /// The request id, echoed in the reply.
        id: u64,
        /// Consumes the content.
        reader: Box<dyn Reader>,
        /// Receives the reply.
        reply: Sender<FileEvent>,
    },
    /// Replace a file atomically. Reply: [`FileEvent::Saved`] once it is durable, or
    /// [`FileEvent::Failed`] if the disk is full. A failed save leaves nothing behind.
    #[display("Save {} #{id}", name(path))]
    Save {
        /// The file's path.
        path: PathBuf,
        /// The request id, echoed in the reply.
        id: u64,
        /// Produces the content.
        writer: Writer,
        /// Receives the reply.
        reply: Sender<FileEvent>,
    },
    /// Write a checkpoint: first the new images, and then the manifest once they are durable.
    /// Reply: [`FileEvent::Checkpointed`] once the manifest is durable, or [`FileEvent::Lacking`] if images to reuse
    /// are gone.
    #[display("Checkpoint {} #{id} new={} kept={}", name(path), fresh.len(), kept.len())]
    Checkpoint {
        /// The manifest.
        path: PathBuf,
        /// The request id, echoed in the reply.
        id: u64,
        /// Existing images to reuse from a retained manifest.
        kept: Vec<Image>,
        /// Images to write, as (part, index of its last change, content).
        fresh: Vec<(u32, u64, Writer)>,
        /// The rest of the manifest's content.
        writer: Writer,
        /// Receives the reply.
        reply: Sender<FileEvent>,
    },
    /// Stop throttling the write to this file, because a requester is now waiting for it. No reply.
    #[display("Hurry {}", name(path))]
    Hurry {
        /// The file's path.
        path: PathBuf,
    },
    /// Query the status of a long request for this file. Reply: [`FileEvent::Asked`]. A request
    /// that is neither in progress nor answered was lost in an actor crash.
    #[display("Ask {} #{id}", name(path))]
    Ask {
        /// The file's path.
        path: PathBuf,
        /// The request id, echoed in the reply.
        id: u64,
        /// Receives the reply.
        reply: Sender<FileEvent>,
    },
    /// Remove these files if they exist. No reply.
    #[display("Remove{}", spaced(paths.iter().map(|path| name(path))))]
    Remove {
        /// The files, all in one directory.
        paths: Vec<PathBuf>,
    },
    /// Abandon all work in these directories, and remove their files. Subdirectories stay.
    #[display("Clear{}", spaced(dirs.iter().map(|dir| name(dir))))]
    Clear {
        /// The directories. Missing ones count as empty.
        dirs: Vec<PathBuf>,
        /// Receives the reply once the removals are durable.
        reply: Sender<()>,
    },
    /// Remove a directory's images that no complete or incoming checkpoint references. No reply.
    #[display("Sweep {}", name(dir))]
    Sweep {
        /// The checkpoint directory.
        dir: PathBuf,
    },
    /// Compute the checksum of some content, and write nothing.
    #[display("Checksum {}", name(path))]
    Checksum {
        /// Identifies the request. It replaces an earlier request with the same path.
        path: PathBuf,
        /// The content.
        writer: Writer,
        /// Gets the CRC-32.
        reply: Sender<u32>,
    },
    /// Drop a value on the files actor's thread, because freeing a lot of memory is slow. No reply.
    #[display("Drop")]
    Drop(Box<dyn Send>),
    /// Read a range of a file's raw bytes. Reply: [`FileEvent::Part`].
    #[display("ReadPart {} #{id} from={offset}", name(path))]
    ReadPart {
        /// The file's path.
        path: PathBuf,
        /// The request id, echoed in the reply.
        id: u64,
        /// The byte offset to read from.
        offset: u64,
        /// The maximum number of bytes to read.
        bytes_max: usize,
        /// Receives the reply.
        reply: Sender<FileEvent>,
    },
    /// Write a range of a partial file. Reply: [`FileEvent::Written`] or [`FileEvent::Failed`].
    #[display("WritePart {} #{id} from={offset} {} bytes", name(path), bytes.len())]
    WritePart {
        /// The file, which is created if it is missing.
        path: PathBuf,
        /// The request id, echoed in the reply.
        id: u64,
        /// The byte offset to write at. Data beyond the written range is truncated.
        offset: u64,
        /// The data to write.
        bytes: Bytes,
        /// Whether to sync it.
        sync: bool,
        /// Receives the reply.
        reply: Sender<FileEvent>,
    },
    /// Truncate a partial file to its valid prefix. Reply: [`FileEvent::Resumed`] or
    /// [`FileEvent::Failed`].
    #[display("Resume {} #{id}", name(path))]
    Resume {
        /// The file's path.
        path: PathBuf,
        /// The request id, echoed in the reply.
        id: u64,
        /// Receives the reply.
        reply: Sender<FileEvent>,
    },
    /// Verify a fully received manifest and list its missing images. Reply: [`FileEvent::Lacking`].
    #[display("Lacking {} #{id}", name(path))]
    Lacking {
        /// The file's path.
        path: PathBuf,
        /// The request id, echoed in the reply.
        id: u64,
        /// Receives the reply.
        reply: Sender<FileEvent>,
    },
    /// Verify, sync and rename a fully received file. Reply: [`FileEvent::Adopted`].
    #[display("Adopt {} #{id}", name(path))]
    Adopt {
        /// The file's path.
        path: PathBuf,
        /// The expected stamp, if known.
        stamp: Option<Stamp>,
        /// The new name, in the same directory.
        to: PathBuf,
        /// The request id, echoed in the reply.
        id: u64,
        /// Receives the reply.
        reply: Sender<FileEvent>,
    },
}

quorate_runtime::kinds!(FilesMessage {
    List,
    Read,
    Save,
    Checkpoint,
    Hurry,
    Ask,
    Remove,
    Clear,
    Sweep,
    Checksum,
    Drop,
    ReadPart,
    WritePart,
    Resume,
    Lacking,
    Adopt,
});

/// A reply from the files actor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileEvent {
    /// The names in the directory, sorted.
    Listed(Vec<String>),
    /// The reader consumed the whole file, or the file does not exist.
    Read {
        /// The request id.
        id: u64,
        /// Whether there is such a file.
        found: bool,
    },
    /// The reader rejected the content, although its checksums are valid.
    Refused {
        /// The request id.
        id: u64,
        /// The reader's error message.
        why: String,
    },
    /// The file is durable.
    Saved {
        /// The request id.
        id: u64,
        /// Bytes on the disk.
        bytes: u64,
    },
    /// The checkpoint is durable.
    Checkpointed {
        /// The request id.
        id: u64,
        /// Bytes written for the manifest and its new images.
        bytes: u64,
        /// All images that the checkpoint references.
        images: Vec<Image>,
    },
    /// The status of a long request.
    Asked {
        /// The request id.
        id: u64,
        /// Whether the request is still in progress.
        under_way: bool,
    },
    /// Some bytes of a file, and its stamp; `None` if it cannot be read.
    Part {
        /// The request id.
        id: u64,
        /// The bytes and the stamp. The bytes are empty past the end of the file.
        part: Option<(Bytes, Stamp)>,
    },
    /// The part and all data before it are written. They are durable if a sync was requested.
    Written {
        /// The request id.
        id: u64,
        /// Where the file ends.
        end: u64,
    },
    /// The partial file cannot be read or written. The requester should remove it and retry later.
    /// A failed Save leaves nothing to remove.
    Failed {
        /// The request id.
        id: u64,
        /// The disk's error message.
        why: String,
    },
    /// The partial file was truncated to its valid prefix.
    Resumed {
        /// The request id.
        id: u64,
        /// Where the file ends now.
        end: u64,
    },
    /// The manifest was checked.
    Lacking {
        /// The request id.
        id: u64,
        /// The missing images, or `None` if the manifest is invalid.
        images: Option<Vec<Image>>,
    },
    /// The file was checked.
    Adopted {
        /// The request id.
        id: u64,
        /// Whether the file is valid and durably renamed. An invalid file is removed.
        right: bool,
    },
}

impl fmt::Display for FileEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FileEvent::Listed(names) => write!(f, "Listed {} files", names.len()),
            FileEvent::Read { id, found: true } => write!(f, "Read #{id}"),
            FileEvent::Read { id, found: false } => write!(f, "Read #{id} no such file"),
            FileEvent::Refused { id, why } => write!(f, "Refused #{id} {why}"),
            FileEvent::Saved { id, bytes } => write!(f, "Saved #{id} {bytes} bytes"),
            FileEvent::Checkpointed { id, bytes, images } => {
                write!(f, "Checkpointed #{id} {bytes} bytes images={}", images.len())
            }
            FileEvent::Asked { id, under_way } => write!(f, "Asked #{id} under_way={under_way}"),
            FileEvent::Part { id, part: Some((bytes, stamp)) } => {
                write!(f, "Part #{id} {} of {} bytes", bytes.len(), stamp.bytes)
            }
            FileEvent::Part { id, part: None } => write!(f, "Part #{id} no such file"),
            FileEvent::Written { id, end } => write!(f, "Written #{id} end={end}"),
            FileEvent::Failed { id, why } => write!(f, "Failed #{id} {why}"),
            FileEvent::Resumed { id, end } => write!(f, "Resumed #{id} end={end}"),
            FileEvent::Lacking { id, images: Some(images) } => {
                write!(f, "Lacking #{id} images={}", images.len())
            }
            FileEvent::Lacking { id, images: None } => write!(f, "Lacking #{id} not right"),
            FileEvent::Adopted { id, right } => write!(f, "Adopted #{id} right={right}"),
        }
    }
}

fn name(path: &Path) -> impl std::fmt::Display {
    path.file_name().unwrap_or_default().display()
}
