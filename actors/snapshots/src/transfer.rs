//! A transfer to this node: how far it is.
//!
//! ```text
//! manifest     Resume? -> Ask, Write ...      -> Look      which of its images are not here?
//! each image   Resume? -> AskImage, Write ... -> Adopt
//! manifest                                    -> Adopt     last of all
//! ```

use std::collections::{BTreeSet, VecDeque};

use quorate_persistence::{Image, Numbered, Stamp};
use quorate_protocol::{NodeId, log::Index};

use crate::messages::Part;

/// What a transfer waits for on this node.
#[derive(Clone, Debug)]
pub(crate) enum Doing {
    Nothing,
    Resuming {
        task: u64,
    },
    Writing {
        task: u64,
        part: Part,
        sync: bool,
    },
    /// Which images does the manifest name, that are not here?
    Looking {
        task: u64,
    },
    Adopting {
        task: u64,
    },
}

impl Doing {
    pub(crate) fn task(&self) -> Option<u64> {
        match self {
            Doing::Nothing => None,
            Doing::Resuming { task }
            | Doing::Writing { task, .. }
            | Doing::Looking { task }
            | Doing::Adopting { task } => Some(*task),
        }
    }
}

/// A transfer to this node.
#[derive(Clone, Debug)]
pub(crate) struct Fetch {
    /// The least that is wanted.
    pub(crate) least: Index,
    pub(crate) source: NodeId,
    /// The nodes that were asked. They keep the files until they hear that the transfer is done.
    pub(crate) sources: BTreeSet<NodeId>,
    /// The manifest that is being carried, and which file it is, once a part of it has come.
    pub(crate) file: Option<(Index, Option<Stamp>)>,
    /// Once it is here: the images that it names and that are not. The first one is being carried.
    pub(crate) images: Option<VecDeque<Image>>,
    /// Bytes of the files that are complete, and of all that have to come.
    pub(crate) before: u64,
    pub(crate) all: u64,
    /// Bytes of the file that is being carried which are here.
    pub(crate) end: u64,
    pub(crate) unsynced: u64,
    pub(crate) doing: Doing,
    /// The question that is open.
    pub(crate) asked: Option<u64>,
    /// The question that was open when the timer was set.
    pub(crate) asked_before: Option<u64>,
    /// What came while the part before it was being written.
    pub(crate) next: Option<Part>,
    /// Questions that were left open, since an answer came.
    pub(crate) silent: u32,
    /// How many, one after the other, had not the image that is being carried.
    pub(crate) gone: usize,
}

impl Fetch {
    pub(crate) fn new(least: Index, source: NodeId) -> Self {
        Fetch {
            least,
            source,
            sources: BTreeSet::new(),
            file: None,
            images: None,
            before: 0,
            all: 0,
            end: 0,
            unsynced: 0,
            doing: Doing::Nothing,
            asked: None,
            asked_before: None,
            next: None,
            silent: 0,
            gone: 0,
        }
    }

    /// First byte that has not come.
    pub(crate) fn wanted(&self) -> u64 {
        match (&self.next, &self.doing) {
            (Some(part), _) | (None, Doing::Writing { part, .. }) => {
                part.offset + part.bytes.len() as u64
            }
            _ => self.end,
        }
    }

    /// The image that is being carried.
    pub(crate) fn image(&self) -> Option<Image> {
        self.images.as_ref().and_then(|images| images.front().copied())
    }

    /// The file that is being carried; which file it is, as far as is known; and its name when it is
    /// complete.
    pub(crate) fn target(&self) -> Option<(Numbered, Option<Stamp>, Numbered)> {
        if let Some(image) = self.image() {
            let Image { part, index, .. } = image;
            let file = Numbered::IncomingImage { part, index };
            return Some((file, Some(image.stamp()), image.file()));
        }
        let (Index(index), stamp) = self.file?;
        Some((Numbered::Incoming(index), stamp, Numbered::Checkpoint(index)))
    }

    /// Bytes of the file that is being carried.
    pub(crate) fn total(&self) -> Option<u64> {
        self.target().and_then(|(_, stamp, _)| stamp).map(|stamp| stamp.bytes)
    }

    /// Bytes here and in all.
    pub(crate) fn progress(&self) -> Option<(u64, u64)> {
        let total = self.total()?;
        match self.images {
            None => Some((self.end, total)),
            Some(_) => Some((self.before + self.image().map_or(0, |_| self.end), self.all)),
        }
    }

    /// Begins with another checkpoint, of which nothing is here.
    pub(crate) fn begin(&mut self, file: Option<(Index, Option<Stamp>)>) {
        (self.file, self.images, self.gone) = (file, None, 0);
        self.begin_file();
    }

    /// Begins with another file, of which nothing is here.
    pub(crate) fn begin_file(&mut self) {
        (self.end, self.unsynced) = (0, 0);
        (self.doing, self.next) = (Doing::Nothing, None);
    }
}
