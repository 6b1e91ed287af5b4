//! Feeds a file and the images that it names to a reader, in steps.

use std::path::Path;

use bytes::Bytes;
use quorate_protocol::{Name, cold::Hole};

use crate::{
    cold::{
        ColdTier,
        outline::{self, OutlineReader, OutlineWriter},
    },
    disk::Disk,
    files::{Cursor, FileError, dir_of},
    images::{self, Image},
    messages::{FileEvent, Reader},
};

/// The disk reads this many images ahead of their decoding, and this much of each. The system reads ahead within a longer one.
const IMAGES_AHEAD: usize = 8;
const AHEAD_BYTES_MAX: u64 = 4 * 1024 * 1024;

enum Source {
    File(Cursor, Option<OutlineWriter>),
    Outline(OutlineReader),
}

impl Source {
    fn next(&mut self, disk: &dyn Disk) -> Result<Option<(Bytes, Option<Hole>)>, FileError> {
        match self {
            Source::File(cursor, _) => Ok(cursor.next_chunk(disk)?.map(|it| (it.into(), None))),
            Source::Outline(outline) => outline.next(disk),
        }
    }
}

/// A request to read that is under way.
pub(crate) struct Reading {
    reader: Box<dyn Reader>,
    cold: Option<ColdTier>,
    /// The image being read, or `None` for the requested file itself.
    image: Option<Image>,
    source: Option<Source>,
}

/// The result of a step.
pub(crate) enum Progress {
    More(Box<Reading>),
    Done(FileEvent),
}

impl Reading {
    pub(crate) fn new(reader: Box<dyn Reader>, cold: Option<ColdTier>) -> Box<Reading> {
        Box::new(Reading { reader, cold, image: None, source: None })
    }

    /// Returns `None` if the file is gone.
    fn open(&self, disk: &dyn Disk, path: &Path) -> Result<Option<Source>, FileError> {
        let Some(image) = &self.image else {
            return Ok(Cursor::open(disk, path)?.map(|cursor| Source::File(cursor, None)));
        };
        if !images::check_named(disk, path, image)? {
            return Ok(None);
        }
        let (dir, name) = (dir_of(path), image.file());
        let writer = self.cold.as_ref().and_then(|tier| OutlineWriter::new(tier, dir, name));
        Ok(
            match writer
                .as_ref()
                .and_then(|_| OutlineReader::open(disk, &name.path(dir), image.stamp()))
            {
                Some(outline) => Some(Source::Outline(outline)),
                None => {
                    Cursor::begin(disk, &name.path(dir))?.map(|cursor| Source::File(cursor, writer))
                }
            },
        )
    }

    fn read_ahead(&self, disk: &dyn Disk, dir: &Path) {
        let Some(later) = self.reader.later_images().get(IMAGES_AHEAD) else { return };
        let (image, bytes) = (later.file().path(dir), later.bytes.min(AHEAD_BYTES_MAX));
        match self.cold.as_ref().map(|_| outline::path_of(&image)) {
            Some(outline) if disk.exists(&outline) == Ok(true) => {
                disk.read_ahead(&outline, bytes);
                // The stamp is there.
                disk.read_ahead_at(&image, later.bytes.saturating_sub(4)..later.bytes);
            }
            _ => disk.read_ahead(&image, bytes),
        }
    }

    /// Feeds about `left` bytes of request `id`, which is for the file `path`.
    pub(crate) fn step(
        mut self: Box<Self>,
        disk: &dyn Disk,
        (path, id): (&Path, u64),
        mut left: u64,
        me: Name,
    ) -> Result<Progress, FileError> {
        let ended = |found: Result<bool, String>| {
            Ok(Progress::Done(match found {
                Ok(found) => FileEvent::Read { id, found },
                Err(why) => FileEvent::Refused { id, why },
            }))
        };
        while left > 0 {
            if self.source.is_none() {
                self.source = self.open(disk, path)?;
            }
            let Some(source) = &mut self.source else { return ended(Ok(false)) };
            let is_needed = || match &self.image {
                Some(image) => images::check_named(disk, path, image),
                None => Ok(disk.exists(path)?),
            };
            let next = match source.next(disk) {
                // The file was removed in the meantime, so it is no longer needed.
                Err(FileError::Disk(error)) if error.is_not_found() && !is_needed()? => {
                    return ended(Ok(false));
                }
                next => next?,
            };
            if let Some((bytes, hole)) = next {
                left = left.saturating_sub(bytes.len() as u64);
                let fed = self.reader.feed(&bytes);
                if let Err(why) =
                    fed.and_then(|()| hole.map_or(Ok(()), |it| self.reader.skip_hole(it)))
                {
                    return ended(Err(why));
                }
                if let Source::File(_, Some(outline)) = source {
                    outline.push(&bytes);
                }
                continue;
            }
            if let (Some(Source::File(_, Some(outline))), Some(image)) =
                (self.source.take(), self.image)
            {
                outline.finish(disk, image.stamp());
            }
            self.image = match self.reader.next_image() {
                Ok(None) => return ended(self.reader.finish(me).map(|()| true)),
                Ok(next) => next,
                Err(why) => return ended(Err(why)),
            };
            self.read_ahead(disk, dir_of(path));
        }
        Ok(Progress::More(self))
    }
}
