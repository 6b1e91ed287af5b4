//! Outlines: copies of images without their cold values, so that a restart need not read those.
//!
//! `outline-<part>-<index>` is an atomic file beside its image. Its content is rmp-serde: the format, the image's length and
//! sum, its [`Stretch`]es, and the copied bytes. It is a cache of one node, and is never synced. If it is missing, damaged or of another
//! image, the image is read and the outline is made again.

use std::{
    collections::VecDeque,
    mem,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::{Buf, Bytes, BytesMut};
use quorate_protocol::cold::{Block, Hole};
use serde::{Deserialize, Serialize};

use super::{ColdTier, ImageFile, lock};
use crate::{
    disk::Disk,
    files::{self, CHUNK_BYTES, Cursor, FileError, Sink, Stamp},
    numbered::Numbered,
};

const FORMAT: u32 = 1;
/// A longer stretch between two holes is not copied.
const COPIED_BYTES_MAX: usize = 16 * 1024;
/// The bytes that are held back, since a reader names a hole only after its last byte. A longer value then gets none.
const HELD_BYTES: usize = 2 << 20;

/// Some bytes of an image: how many the outline has copied, and then the length and the checksum of a block. With a tag, that
/// block is a hole. Otherwise it is read from the image.
#[derive(Serialize, Deserialize)]
struct Stretch(u32, u32, u32, Option<u16>);

#[derive(Serialize, Deserialize)]
struct Content {
    format: u32,
    stamp: (u64, u32),
    stretches: VecDeque<Stretch>,
    copied: Bytes,
}

/// Returns the path of an image's outline.
pub(crate) fn path_of(image: &Path) -> PathBuf {
    let name = image.file_name().unwrap_or_default().to_string_lossy();
    image.with_file_name(name.replace("image-", "outline-"))
}

/// Returns the image of the outline with this file name.
pub(crate) fn image_of(name: &str) -> Option<Numbered> {
    Numbered::of(&format!("image-{}", name.strip_prefix("outline-")?))
}

/// Makes an outline of an image that is being written or read.
pub(crate) struct OutlineWriter {
    image: Arc<ImageFile>,
    holes: VecDeque<Hole>,
    /// The content that is in no stretch yet, and where it begins.
    held: BytesMut,
    offset: u64,
    stretches: VecDeque<Stretch>,
    copied: Vec<u8>,
}

impl OutlineWriter {
    /// Returns `None` if no replica leaves values in the image.
    pub(crate) fn new(tier: &ColdTier, dir: &Path, image: Numbered) -> Option<OutlineWriter> {
        let image = tier.handle(dir, image)?;
        lock(&image.holes).clear();
        let (holes, held, offset, stretches, copied) = Default::default();
        Some(OutlineWriter { image, holes, held, offset, stretches, copied })
    }

    /// Takes the next bytes of the image.
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.held.extend_from_slice(bytes);
        self.holes.extend(mem::take(&mut *lock(&self.image.holes)));
        let end = self.offset + self.held.len() as u64;
        while let Some(&Hole { block, tag, .. }) = self.holes.front()
            && block.offset + u64::from(block.bytes) <= end
        {
            self.holes.pop_front();
            if let Some(gap) = block.offset.checked_sub(self.offset) {
                self.add(gap as usize, block.bytes, block.crc, Some(u16::from_le_bytes(tag)));
            }
        }
        if self.holes.is_empty() && self.held.len() >= HELD_BYTES + CHUNK_BYTES {
            self.add(self.held.len() - HELD_BYTES, 0, 0, None);
        }
    }

    /// Adds `gap` bytes that a restart needs, and the hole behind them.
    fn add(&mut self, gap: usize, bytes: u32, crc: u32, tag: Option<u16>) {
        let (left, copied) =
            self.held[..gap].split_at(if gap > COPIED_BYTES_MAX { gap } else { 0 });
        let in_image = |part: &[u8]| Stretch(0, part.len() as u32, crc32fast::hash(part), None);
        self.stretches.extend(left.chunks(CHUNK_BYTES).map(in_image));
        self.stretches.push_back(Stretch(copied.len() as u32, bytes, crc, tag));
        self.copied.extend_from_slice(copied);
        self.held.advance(gap + bytes as usize);
        self.offset += gap as u64 + u64::from(bytes);
    }

    /// Writes the outline, if it has a hole. A failure only makes the next restart slower.
    pub(crate) fn finish(mut self, disk: &dyn Disk, stamp: Stamp) {
        if self.stretches.iter().all(|Stretch(.., tag)| tag.is_none()) {
            return;
        }
        self.add(self.held.len(), 0, 0, None);
        let (stamp, stretches, copied) =
            ((stamp.bytes, stamp.sum), self.stretches, self.copied.into());
        let content =
            quorate_protocol::encode(&Content { format: FORMAT, stamp, stretches, copied });
        let written = Sink::create(disk, &path_of(&self.image.path))
            .and_then(|mut sink| sink.write(&content).and_then(|()| sink.close(false)));
        if let Err(error) = written {
            tracing::debug!("cannot write an outline: {error}");
        }
    }
}

/// Reads an image through its outline.
pub(crate) struct OutlineReader {
    image: PathBuf,
    rest: Content,
    offset: u64,
}

impl OutlineReader {
    /// Returns `None` unless the image with this stamp has an intact outline.
    pub(crate) fn open(disk: &dyn Disk, image: &Path, stamp: Stamp) -> Option<OutlineReader> {
        let (mut cursor, mut bytes) = (Cursor::begin(disk, &path_of(image)).ok()??, vec![]);
        while let Some(chunk) = cursor.next_chunk(disk).ok()? {
            bytes.extend_from_slice(&chunk);
        }
        let rest: Content = quorate_protocol::decode(&bytes).ok()?;
        let copied: usize = rest.stretches.iter().map(|stretch| stretch.0 as usize).sum();
        ((rest.format, rest.stamp, rest.copied.len()) == (FORMAT, (stamp.bytes, stamp.sum), copied))
            .then(|| OutlineReader { image: image.into(), rest, offset: 0 })
    }

    /// Returns the next bytes of the image, and the hole behind them.
    pub(crate) fn next(
        &mut self,
        disk: &dyn Disk,
    ) -> Result<Option<(Bytes, Option<Hole>)>, FileError> {
        let Some(Stretch(copied, bytes, crc, tag)) = self.rest.stretches.pop_front() else {
            return Ok(None);
        };
        let block = Block::new(self.offset + u64::from(copied), bytes, crc);
        self.offset = block.offset + u64::from(bytes);
        Ok(Some(match tag {
            None if bytes > 0 => (files::read_block(disk, &self.image, block)?.into(), None),
            tag => (
                self.rest.copied.split_to(copied as usize),
                tag.map(|tag| Hole::new(block, tag.to_le_bytes())),
            ),
        }))
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;
    use crate::{SimDisk, write_atomic};

    #[test]
    fn changed_outline_with_a_right_checksum_causes_no_panic_and_no_long_read() {
        let (disk, image) = (SimDisk::new(1), Path::new("/data/image-1-1"));
        disk.create_dir_all("/data".as_ref()).unwrap();
        write_atomic(&disk, image, &[7; 300]).unwrap();
        let stretches =
            [Stretch(20, 200, 1, Some(3)), Stretch(0, 80, crc32fast::hash(&[7; 80]), None)].into();
        let content =
            Content { format: FORMAT, stamp: (1, 2), stretches, copied: vec![7; 20].into() };
        let (whole, mut accepted) = (quorate_protocol::encode(&content), 0);
        for seed in 0..3000 {
            let (mut rng, mut bytes) = (ChaCha8Rng::seed_from_u64(seed), whole.to_vec());
            let at = rng.random_range(0..bytes.len());
            let noise = rng.random::<[u8; 5]>().into_iter().take(rng.random_range(0..6));
            bytes.splice(at..=at, noise);
            write_atomic(&disk, &path_of(image), &bytes).unwrap();
            if let Some(mut reader) = OutlineReader::open(&disk, image, Stamp { bytes: 1, sum: 2 })
            {
                accepted += 1;
                while let Ok(Some((read, _))) = reader.next(&disk) {
                    assert!(read.len() <= 80, "seed {seed}");
                }
            }
        }
        assert!((100..2900).contains(&accepted), "{accepted}");
    }
}
