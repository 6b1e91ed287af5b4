//! What the persistence actors hear and answer.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use quorate_protocol::{GroupId, Name};
use quorate_runtime::Sender;

use crate::{files::Stamp, images::Image};

/// What the journal's actor can be told. Each group has a journal of its own.
pub enum JournalMessage {
    /// From a group's acceptor when it starts: read everything back. Answer:
    /// [`JournalEvent::Recovered`]; the sender also hears of what becomes durable from then on.
    Open {
        /// Whose journal.
        group: GroupId,
        /// Where to answer.
        reply: Sender<JournalEvent>,
    },
    /// Make these records durable. Answer: [`JournalEvent::Durable`].
    Append {
        /// Whose journal.
        group: GroupId,
        /// Comes back in the answer; grows.
        number: u64,
        /// The records, each with the highest slot that it is about (0 for none).
        records: Vec<(Bytes, u64)>,
        /// What a new segment begins with, see [`crate::Journal::write`].
        hard_state: Bytes,
    },
    /// Records about slots below this one are not needed any more.
    Trim {
        /// Whose journal.
        group: GroupId,
        /// First slot that is.
        below: u64,
    },
    /// From a group's wiring: report free space to its rsm, across restarts of either actor.
    Watch {
        /// Whose journal.
        group: GroupId,
        /// Gets [`Room::Full`] repeatedly while the disk is full, and [`Room::Free`] once.
        reply: Sender<Room>,
    },
    /// From the monitor: see how much is free on the disk. [`crate::JournalSubscribers::free_bytes`] has it when the
    /// answer comes.
    Look {
        /// Where to answer.
        reply: Sender<()>,
    },
}

quorate_runtime::kinds!(JournalMessage { Open, Append, Trim, Watch, Look });

impl fmt::Display for JournalMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            JournalMessage::Open { group, .. } => write!(f, "Open {group}"),
            JournalMessage::Append { group, number, records, .. } => {
                write!(f, "Append {group} #{number} {} records", records.len())
            }
            JournalMessage::Trim { group, below } => write!(f, "Trim {group} below={below}"),
            JournalMessage::Watch { group, .. } => write!(f, "Watch {group}"),
            JournalMessage::Look { .. } => f.write_str("Look"),
        }
    }
}

/// What the journal's actor tells a group's acceptor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JournalEvent {
    /// Every record that was ever made durable and not trimmed, in order.
    Recovered(Vec<Bytes>),
    /// Every record appended under a number up to this one is durable.
    Durable(u64),
    /// The actor has started anew: what was appended and not reported durable is lost. The receiver must recover from
    /// [`JournalMessage::Open`].
    Lost,
}

/// Whether a group's journal has room on the disk, and some to spare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Room {
    /// There is less than is reserved, or what is to be made durable waits already, and is tried again:
    /// nothing new should be begun here.
    Full,
    /// There is room again.
    Free,
}

impl fmt::Display for Room {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

/// The content of a file that is to be written, as pieces that are made on the thread of the files'
/// actor, when it comes to them.
pub struct Writer(Box<dyn Iterator<Item = Bytes> + Send>);

impl Writer {
    /// Content that is made piece by piece, for what is too large to lie in memory at once. A
    /// piece should not be longer than some 256 KiB.
    pub fn new(pieces: impl Iterator<Item = Bytes> + Send + 'static) -> Self {
        Writer(Box::new(pieces))
    }

    /// Content that is there already.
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

/// Takes the content of a file, piece by piece, on the thread of the files' actor.
pub trait Reader: Send {
    /// The next piece of the content.
    ///
    /// # Errors
    /// What is wrong with it; then nothing more comes.
    fn feed(&mut self, bytes: &[u8]) -> Result<(), String>;

    /// The content so far was complete. Which image, of the same directory, comes next? `None`: that
    /// was all.
    ///
    /// # Errors
    /// What is wrong with what has come; then nothing more comes.
    fn next_image(&mut self) -> Result<Option<Image>, String> {
        Ok(None)
    }

    /// The content is complete. The reader sends its result, with `me` as the sender.
    ///
    /// # Errors
    /// What is missing.
    fn finish(self: Box<Self>, me: Name) -> Result<(), String>;
}

/// What the files' actor can be told.
pub enum FilesMessage {
    /// Which files are in a directory? Answer: [`FileEvent::Listed`].
    List {
        /// The directory; one that is not there has none.
        dir: PathBuf,
        /// Where to answer.
        reply: Sender<FileEvent>,
    },
    /// Feed an atomic file, and the images that the reader then wants, to a reader. Answer:
    /// [`FileEvent::Read`] or [`FileEvent::Refused`].
    Read {
        /// Which file.
        path: PathBuf,
        /// Comes back in the answer.
        id: u64,
        /// Takes the content.
        reader: Box<dyn Reader>,
        /// Where to answer.
        reply: Sender<FileEvent>,
    },
    /// Replace a file, atomically. Answer: [`FileEvent::Saved`] once it is durable, or
    /// [`FileEvent::Failed`] when there is no room for it: then nothing of it is left.
    Save {
        /// Which file.
        path: PathBuf,
        /// Comes back in the answer.
        id: u64,
        /// Makes the content.
        writer: Writer,
        /// Where to answer.
        reply: Sender<FileEvent>,
    },
    /// Write a checkpoint: the images that are new, and then, when they are durable, the manifest. Answer:
    /// [`FileEvent::Checkpointed`] once that is durable.
    Checkpoint {
        /// The manifest.
        path: PathBuf,
        /// Comes back in the answer.
        id: u64,
        /// Images that it names and that are there, because a manifest that is kept names them.
        kept: Vec<Image>,
        /// Images that are to be written: part, index of its last change, and what makes the content.
        fresh: Vec<(u32, u64, Writer)>,
        /// What the manifest holds besides.
        writer: Writer,
        /// Where to answer.
        reply: Sender<FileEvent>,
    },
    /// Somebody waits for what is being written to this file by now: no pauses any more. No answer.
    Hurry {
        /// Which file.
        path: PathBuf,
    },
    /// What has become of a long request about this file? Answer: [`FileEvent::Asked`]. A request that is neither under
    /// way nor answered was lost in a crash of the actor.
    Ask {
        /// Which file.
        path: PathBuf,
        /// Comes back in the answer.
        id: u64,
        /// Where to answer.
        reply: Sender<FileEvent>,
    },
    /// Remove these files, if they are there. No answer.
    Remove {
        /// Which files, of one directory.
        paths: Vec<PathBuf>,
    },
    /// Remove the images of a directory that no checkpoint there names, complete or on its way. No answer.
    Sweep {
        /// Which directory.
        dir: PathBuf,
    },
    /// Compute the checksum of some content, and write nothing.
    Checksum {
        /// Names the request: it takes the place of a former one of this name.
        path: PathBuf,
        /// The content.
        writer: Writer,
        /// Gets the CRC-32.
        reply: Sender<u32>,
    },
    /// Drop this here: freeing much memory takes long. No answer.
    Drop(Box<dyn Send>),
    /// Read some bytes of a file as they lie on the disk. Answer: [`FileEvent::Part`].
    ReadPart {
        /// Which file.
        path: PathBuf,
        /// Comes back in the answer.
        id: u64,
        /// From which byte of the file on.
        offset: u64,
        /// How many bytes at most.
        bytes_max: usize,
        /// Where to answer.
        reply: Sender<FileEvent>,
    },
    /// Write some bytes of a file that is not complete. Answer: [`FileEvent::Written`] or
    /// [`FileEvent::Failed`].
    WritePart {
        /// Which file; it is made if it is not there.
        path: PathBuf,
        /// Comes back in the answer.
        id: u64,
        /// From which byte of the file on; what lies above is cut off.
        offset: u64,
        /// What.
        bytes: Bytes,
        /// Whether to sync it.
        sync: bool,
        /// Where to answer.
        reply: Sender<FileEvent>,
    },
    /// How much of a file that is not complete is right? The rest is cut off. Answer:
    /// [`FileEvent::Resumed`] or [`FileEvent::Failed`].
    Resume {
        /// Which file.
        path: PathBuf,
        /// Comes back in the answer.
        id: u64,
        /// Where to answer.
        reply: Sender<FileEvent>,
    },
    /// A manifest is complete: check all of it. Which of the images that it names are not here? Answer:
    /// [`FileEvent::Lacking`].
    Lacking {
        /// Which file.
        path: PathBuf,
        /// Comes back in the answer.
        id: u64,
        /// Where to answer.
        reply: Sender<FileEvent>,
    },
    /// A file is complete: check all of it, sync it, and give it another name. Answer:
    /// [`FileEvent::Adopted`].
    Adopt {
        /// Which file.
        path: PathBuf,
        /// Which file it must be, if that is known.
        stamp: Option<Stamp>,
        /// Its name from then on, in the same directory.
        to: PathBuf,
        /// Comes back in the answer.
        id: u64,
        /// Where to answer.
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
    Sweep,
    Checksum,
    Drop,
    ReadPart,
    WritePart,
    Resume,
    Lacking,
    Adopt,
});

impl fmt::Display for FilesMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |path: &Path| {
            let name = path.file_name().map(|name| name.display().to_string());
            name.unwrap_or_default()
        };
        match self {
            FilesMessage::List { dir, .. } => write!(f, "List {}", name(dir)),
            FilesMessage::Read { path, id, .. } => write!(f, "Read {} #{id}", name(path)),
            FilesMessage::Save { path, id, .. } => write!(f, "Save {} #{id}", name(path)),
            FilesMessage::Checkpoint { path, id, kept, fresh, .. } => {
                let (kept, fresh) = (kept.len(), fresh.len());
                write!(f, "Checkpoint {} #{id} new={fresh} kept={kept}", name(path))
            }
            FilesMessage::Hurry { path } => write!(f, "Hurry {}", name(path)),
            FilesMessage::Ask { path, id, .. } => write!(f, "Ask {} #{id}", name(path)),
            FilesMessage::Remove { paths } => {
                f.write_str("Remove")?;
                paths.iter().try_for_each(|path| write!(f, " {}", name(path)))
            }
            FilesMessage::Sweep { dir } => write!(f, "Sweep {}", name(dir)),
            FilesMessage::Checksum { path, .. } => write!(f, "Checksum {}", name(path)),
            FilesMessage::Drop(_) => f.write_str("Drop"),
            FilesMessage::ReadPart { path, id, offset, .. } => {
                write!(f, "ReadPart {} #{id} from={offset}", name(path))
            }
            FilesMessage::WritePart { path, id, offset, bytes, .. } => {
                write!(f, "WritePart {} #{id} from={offset} {} bytes", name(path), bytes.len())
            }
            FilesMessage::Resume { path, id, .. } => write!(f, "Resume {} #{id}", name(path)),
            FilesMessage::Lacking { path, id, .. } => write!(f, "Lacking {} #{id}", name(path)),
            FilesMessage::Adopt { path, id, .. } => write!(f, "Adopt {} #{id}", name(path)),
        }
    }
}

/// What the files' actor answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileEvent {
    /// The names in the directory, sorted.
    Listed(Vec<String>),
    /// All of the file went to the reader; or there is no such file.
    Read {
        /// The request's number.
        id: u64,
        /// Whether there is such a file.
        found: bool,
    },
    /// The reader did not take the content, whose checksums are right.
    Refused {
        /// The request's number.
        id: u64,
        /// What the reader says.
        why: String,
    },
    /// The file is durable.
    Saved {
        /// The request's number.
        id: u64,
        /// Bytes on the disk.
        bytes: u64,
    },
    /// The checkpoint is durable.
    Checkpointed {
        /// The request's number.
        id: u64,
        /// Bytes that were written: those of the manifest and of its new images.
        bytes: u64,
        /// All images that it names.
        images: Vec<Image>,
    },
    /// What is known of a long request.
    Asked {
        /// The request's number.
        id: u64,
        /// Whether it is still being worked at.
        under_way: bool,
    },
    /// Some bytes of a file, and its stamp; `None` if it cannot be read.
    Part {
        /// The request's number.
        id: u64,
        /// Those bytes; none behind the end of the file.
        part: Option<(Bytes, Stamp)>,
    },
    /// The part is in the file, and so is what was below it; durable if that was asked for.
    Written {
        /// The request's number.
        id: u64,
        /// Where the file ends.
        end: u64,
    },
    /// The file that is not complete can be neither read nor written: remove it, try later. Of a Save
    /// there is nothing to remove.
    Failed {
        /// The request's number.
        id: u64,
        /// What the disk says.
        why: String,
    },
    /// So much of the file that is not complete is right.
    Resumed {
        /// The request's number.
        id: u64,
        /// Where the file ends now.
        end: u64,
    },
    /// The manifest was checked.
    Lacking {
        /// The request's number.
        id: u64,
        /// The images that are not here; `None` if the manifest is not right.
        images: Option<Vec<Image>>,
    },
    /// The file was checked.
    Adopted {
        /// The request's number.
        id: u64,
        /// Whether it is right and has its new name, durably. If not, it is gone.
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
