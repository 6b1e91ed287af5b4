//! How a machine's state is split, saved and rebuilt.

use std::{error::Error, sync::Arc};

use quorate_persistence::{Image, Writer};
pub use quorate_protocol::log::Part;
use quorate_protocol::{
    cold::{ColdImage, Hole, Pager, UnexpectedHole},
    log::Index,
};

/// What a snapshot covers. The head and all parts, in order, form the whole state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Section {
    /// The whole state.
    Whole,
    /// The state outside all parts.
    Head,
    /// The part with this number.
    Part(u32),
}

/// The parts of a large state.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Layout {
    /// The parts, in the order of their numbers.
    pub parts: Vec<Part>,
    /// The index of the last change to each unit of the state, from which [`Part::changed`] is
    /// derived. A restored machine must have the same marks.
    pub marks: Vec<(u32, Index)>,
}

impl Layout {
    /// Creates a layout from its fields.
    pub fn new(parts: Vec<Part>, marks: Vec<(u32, Index)>) -> Self {
        Layout { parts, marks }
    }
}

/// The images of a checkpoint that is about to be written.
#[derive(Default)]
#[non_exhaustive]
pub struct Plan {
    /// The images of the last durable checkpoint, sorted.
    pub previous: Vec<Image>,
    /// Whether deltas may be added to them. If so, they hold the state as of the machine's last plan or its restore.
    pub allows_deltas: bool,
    /// A random number, for the names of images that differ between replicas.
    pub tag: u32,
    /// The usual size of an image.
    pub bytes_max: u64,
    /// The parts to store as they are now.
    pub parts: Vec<Part>,
    /// Further images to keep.
    pub kept: Vec<Image>,
    /// Further images to write: the part number, index and content of each.
    pub fresh: Vec<(u32, u64, Writer)>,
    /// `Some` if values may become cold.
    pub open: Option<OpenImage>,
    /// Whether the last plan did not fit on the disk. `previous` then holds the state as of the one before.
    pub is_repeated: bool,
    /// The disk space for rewriting older data.
    pub space: Space,
}

/// What a checkpoint may spend on rewriting older data, and what the machine has made of that.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Space {
    /// The most that it may rewrite without need. `None` means no limit.
    pub room_bytes: Option<u64>,
    /// Whether the disk is nearly full, so that freeing space is worth more writes.
    pub is_tight: bool,
    /// From the machine: what it rewrites.
    pub merging_bytes: u64,
    /// From the machine: the room that would let it free more.
    pub lacking_bytes: Option<u64>,
    /// From the machine: the most that it has to rewrite at once. `None` means its whole state.
    pub step_bytes: Option<u64>,
}

/// Returns the handle of the image with this part number and index.
pub type OpenImage = Arc<dyn Fn(u32, u64) -> Arc<dyn ColdImage> + Send + Sync>;

impl Plan {
    /// Returns the previous image that has a part's current content (RSM-6).
    pub fn saved(&self, part: &Part) -> Option<Image> {
        let name = (part.number, part.changed.0);
        let place = self.previous.binary_search_by_key(&name, |image| (image.part, image.index));
        place.ok().map(|place| self.previous[place])
    }

    /// Moves each of the parts to the kept images or, with the content from `image`, to the fresh ones.
    pub fn resolve_parts(&mut self, image: impl Fn(u32) -> Writer) {
        for part in std::mem::take(&mut self.parts) {
            match self.saved(&part) {
                Some(saved) => self.kept.push(saved),
                None => self.fresh.push((part.number, part.changed.0, image(part.number))),
            }
        }
    }
}

/// Why a snapshot is invalid. Each machine has its own error types.
pub type RestoreError = Box<dyn Error + Send + Sync>;

/// Rebuilds a machine incrementally from snapshot bytes, which may be split at any point.
pub trait Decoder<M>: Send {
    /// Called first, with the marks of the saved machine. A non-empty unit without a mark was last
    /// changed at `otherwise`.
    fn set_marks(&mut self, _otherwise: Index, _marks: &[(u32, Index)]) {}

    /// Sets the order in which the images are read. By default it is that of their parts.
    fn sort(&self, _images: &mut [Image]) {}

    /// Consumes the next bytes.
    ///
    /// # Errors
    /// The bytes are invalid.
    fn feed(&mut self, bytes: &[u8]) -> Result<(), RestoreError>;

    /// Ends the current section and starts a part.
    ///
    /// # Errors
    /// The previous section is invalid, or the part does not exist.
    fn begin_part(&mut self, part: u32) -> Result<(), RestoreError> {
        Err(NoParts(part).into())
    }

    /// Gives a pager, before the first bytes.
    fn use_pager(&mut self, _pager: Arc<dyn Pager>) {}

    /// Gives the file of the part that has just started, on a node that has a cold tier.
    fn leave_values_in(&mut self, _file: Arc<dyn ColdImage>) {}

    /// Passes over a value that the machine has had left out of that file's outline.
    ///
    /// # Errors
    /// No such value comes next.
    fn skip(&mut self, _hole: Hole) -> Result<(), RestoreError> {
        Err(UnexpectedHole::default().into())
    }

    /// Ends the input and returns the machine.
    ///
    /// # Errors
    /// The input is incomplete.
    fn finish(self: Box<Self>) -> Result<M, RestoreError>;
}

#[derive(Debug, thiserror::Error)]
#[error("found an image of part {0}, but the machine has no parts")]
struct NoParts(u32);

/// Returns a decoder that buffers a small snapshot and decodes it in one step.
pub fn decode_whole<M>(
    make: impl FnOnce(&[u8]) -> Result<M, RestoreError> + Send + 'static,
) -> Box<dyn Decoder<M>> {
    Box::new(Whole { bytes: vec![], make })
}

struct Whole<F> {
    bytes: Vec<u8>,
    make: F,
}

impl<M, F: FnOnce(&[u8]) -> Result<M, RestoreError> + Send> Decoder<M> for Whole<F> {
    fn feed(&mut self, bytes: &[u8]) -> Result<(), RestoreError> {
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<M, RestoreError> {
        (self.make)(&self.bytes)
    }
}
