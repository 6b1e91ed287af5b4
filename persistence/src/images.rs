//! Checkpoints, stored as images and a manifest. This code runs on the files actor's thread.
//!
//! ```text
//! checkpoint-<index>      the manifest: format u32 = 5 | length u32 | images (rmp-serde) | the owner's bytes
//! image-<part>-<index>    a part of the state, as it was when it changed last
//! ```
//! Each is an atomic file. An image is immutable, and its name identifies its content on every
//! node. A manifest is written only after all its images are durable, so a crash leaves the
//! previous checkpoint intact. A sweep removes unreferenced images. Format 4 manifests have no
//! images and contain the whole state.

use std::collections::{BTreeSet, VecDeque};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_protocol::planted_bugs::{Bug, is_planted};
use serde::{Deserialize, Serialize};

use crate::cold::{
    ColdTier,
    outline::{self, OutlineWriter},
};
use crate::disk::{Disk, DiskError};
use crate::files::{Cursor, FileError, Sink, Stamp, dir_of, stamp};
use crate::messages::Writer;
use crate::numbered::Numbered;

/// The format of a manifest, and the newest that is read.
pub const CHECKPOINT_FORMAT: u32 = 5;

/// Maximum size of the image table: 32 MiB, enough for over a million images.
const TABLE_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Maximum number of images removed per sweep step.
const SWEPT_AT_ONCE: usize = 32;

/// An image referenced by a manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Image {
    /// The part of the state, as numbered by the state's owner.
    pub part: u32,
    /// The index of the last log entry that changed the part.
    pub index: u64,
    /// The file size in bytes.
    pub bytes: u64,
    /// The checksum in the file's trailer.
    pub sum: u32,
}

impl Image {
    /// Returns the image's file name.
    pub fn file(&self) -> Numbered {
        Numbered::Image { part: self.part, index: self.index }
    }

    /// Returns the stamp that the image's file must have.
    pub fn stamp(&self) -> Stamp {
        Stamp { bytes: self.bytes, sum: self.sum }
    }

    /// Returns whether `dir` has the image's file with the right length and checksum.
    fn is_in(&self, disk: &dyn Disk, dir: &Path) -> Result<bool, DiskError> {
        Ok(stamp(disk, &self.file().path(dir))? == Some(self.stamp()))
    }
}

/// Encodes a manifest header.
pub fn manifest_head(images: &[Image]) -> Bytes {
    let table = rmp_serde::to_vec(images).expect("numbers can be encoded");
    let (format, len) = (CHECKPOINT_FORMAT.to_le_bytes(), (table.len() as u32).to_le_bytes());
    [&format[..], &len, &table].concat().into()
}

/// The result of parsing a checkpoint header.
#[derive(Debug, PartialEq, Eq)]
pub enum Head {
    /// More bytes are needed.
    Short,
    /// The referenced images and the header length in bytes.
    Manifest(Vec<Image>, usize),
    /// The checkpoint has this other format.
    Other(u32),
}

/// Why a checkpoint header is invalid.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HeadError {
    /// The image table claims this many bytes.
    #[error("the image table is too large: {0} bytes")]
    TooLarge(usize),
    /// The image table cannot be decoded.
    #[error(transparent)]
    Undecodable(#[from] rmp_serde::decode::Error),
    /// The images are not in the order of their parts and indexes.
    #[error("the image table is not sorted")]
    Unsorted,
}

impl Head {
    /// Parses a checkpoint header.
    ///
    /// # Errors
    /// Fails if the header is invalid.
    pub fn parse(bytes: &[u8]) -> Result<Head, HeadError> {
        let Some((format, rest)) = bytes.split_first_chunk::<4>() else { return Ok(Head::Short) };
        let format = u32::from_le_bytes(*format);
        if format != CHECKPOINT_FORMAT {
            return Ok(Head::Other(format));
        }
        let Some((len, rest)) = rest.split_first_chunk::<4>() else { return Ok(Head::Short) };
        let len = u32::from_le_bytes(*len) as usize;
        if len > TABLE_BYTES_MAX {
            return Err(HeadError::TooLarge(len));
        }
        let Some(table) = rest.get(..len) else { return Ok(Head::Short) };
        let images: Vec<Image> = rmp_serde::from_slice(table)?;
        match images.is_sorted_by(|one, next| (one.part, one.index) < (next.part, next.index)) {
            true => Ok(Head::Manifest(images, 8 + len)),
            false => Err(HeadError::Unsorted),
        }
    }
}

/// Returns the images that the checkpoint at `path` references, or `None` if it is missing,
/// incomplete or in a newer format.
///
/// # Errors
/// Returns disk errors.
pub(crate) fn named(disk: &dyn Disk, path: &Path) -> Result<Option<Vec<Image>>, DiskError> {
    fn readable<T>(result: Result<Option<T>, FileError>) -> Result<Option<T>, DiskError> {
        match result {
            Ok(found) => Ok(found),
            Err(FileError::Disk(error)) if !error.is_not_found() => Err(error),
            Err(_) => Ok(None),
        }
    }
    let Some(mut cursor) = readable(Cursor::begin(disk, path))? else { return Ok(None) };
    let mut bytes = vec![];
    while let Some(chunk) = readable(cursor.next_chunk(disk))? {
        bytes.extend_from_slice(&chunk);
        match Head::parse(&bytes) {
            Ok(Head::Short) => {}
            Ok(Head::Manifest(images, _)) => return Ok(Some(images)),
            Ok(Head::Other(format)) if format < CHECKPOINT_FORMAT => return Ok(Some(vec![])),
            Ok(Head::Other(_)) | Err(_) => return Ok(None),
        }
    }
    Ok(None)
}

/// Returns the images that are missing from `dir`.
///
/// # Errors
/// Returns disk errors.
pub(crate) fn lacking(
    disk: &dyn Disk,
    dir: &Path,
    images: Vec<Image>,
) -> Result<Vec<Image>, DiskError> {
    let mut lacking = vec![];
    for image in images {
        if !image.is_in(disk, dir)? {
            lacking.push(image);
        }
    }
    Ok(lacking)
}

/// Checks that an image's file matches its entry in `manifest`. Returns false if the manifest has been
/// removed since, or replaced by one without the image.
pub(crate) fn check_named(
    disk: &dyn Disk,
    manifest: &Path,
    image: &Image,
) -> Result<bool, FileError> {
    let file = image.file().path(dir_of(manifest));
    let what = match stamp(disk, &file)? {
        Some(found) if found == image.stamp() => return Ok(true),
        _ if !disk.exists(manifest)? => return Ok(false),
        _ if named(disk, manifest)?.is_some_and(|images| !images.contains(image)) => {
            return Ok(false);
        }
        Some(_) => "it is not the image that the checkpoint names",
        None => "the checkpoint names this image, but it is missing",
    };
    Err(FileError::Corrupt { file, offset: 0, what })
}

/// A file being written. `image` is `None` for the manifest.
struct Open {
    image: Option<(u32, u64)>,
    sink: Sink,
    writer: Writer,
}

/// A checkpoint that is being written: first the images that are new, then the manifest.
pub(crate) struct CheckpointWriter {
    /// The manifest.
    path: PathBuf,
    /// Existing images: reused from the previous manifest, or already written.
    images: Vec<Image>,
    /// Images still to write.
    fresh: VecDeque<(u32, u64, Writer)>,
    /// The rest of the manifest, supplied by the caller. `None` once it is being written.
    rest: Option<Writer>,
    open: Option<Open>,
    /// Bytes of the files that are complete.
    bytes: u64,
    any: bool,
    cold: Option<ColdTier>,
    /// The outline of the open image.
    outline: Option<OutlineWriter>,
}

impl CheckpointWriter {
    pub(crate) fn new(
        path: PathBuf,
        kept: Vec<Image>,
        fresh: Vec<(u32, u64, Writer)>,
        rest: Writer,
        cold: Option<ColdTier>,
    ) -> Self {
        let (fresh, rest) = (fresh.into(), Some(rest));
        CheckpointWriter {
            path,
            images: kept,
            fresh,
            rest,
            open: None,
            bytes: 0,
            any: false,
            cold,
            outline: None,
        }
    }

    /// Returns the images that the manifest will reference.
    pub(crate) fn names(&self) -> impl Iterator<Item = Numbered> {
        let open = self.open.iter().filter_map(|open| open.image);
        let fresh = self.fresh.iter().map(|(part, index, _)| (*part, *index));
        let new = open.chain(fresh).map(|(part, index)| Numbered::Image { part, index });
        self.images.iter().map(Image::file).chain(new)
    }

    /// Writes and syncs about `step_bytes`. Once the checkpoint is durable, returns its images and
    /// the bytes written.
    pub(crate) fn step(
        &mut self,
        disk: &dyn Disk,
        step_bytes: u64,
    ) -> Result<Option<(Vec<Image>, u64)>, FileError> {
        let mut left = step_bytes;
        loop {
            if self.open.is_none() {
                self.open_next(disk)?;
            }
            let Some(Open { image, mut sink, mut writer }) = self.open.take() else { break };
            while left > 0 {
                let Some(piece) = writer.next() else { break };
                sink.write(&piece)?;
                self.outline.iter_mut().for_each(|outline| outline.push(&piece));
                left = left.saturating_sub(piece.len() as u64);
                if left == 0 {
                    sink.sync()?;
                    self.open = Some(Open { image, sink, writer });
                    return Ok(None);
                }
            }
            let Some((part, index)) = image else {
                self.bytes += sink.finish(disk)?;
                break;
            };
            let Stamp { bytes, sum } = sink.complete()?;
            self.outline.take().into_iter().for_each(|it| it.finish(disk, Stamp { bytes, sum }));
            self.bytes += bytes;
            self.images.push(Image { part, index, bytes, sum });
            self.any = true;
        }
        Ok(Some((std::mem::take(&mut self.images), self.bytes)))
    }

    fn open_next(&mut self, disk: &dyn Disk) -> Result<(), FileError> {
        let dir = dir_of(&self.path);
        disk.create_dir_all(dir)?;
        if let Some((part, index, writer)) = self.fresh.pop_front() {
            let name = Numbered::Image { part, index };
            self.outline = self.cold.as_ref().and_then(|tier| OutlineWriter::new(tier, dir, name));
            let (image, sink) = (Some((part, index)), Sink::create(disk, &name.path(dir))?);
            self.open = Some(Open { image, sink, writer });
        } else if let Some(rest) = self.rest.take() {
            // The images must be durable before the manifest appears.
            if self.any && !is_planted(Bug::FileNameNotSynced) {
                disk.sync_dir(dir)?;
            }
            self.images.sort_unstable();
            let mut sink = Sink::create(disk, &self.path)?;
            sink.write(&manifest_head(&self.images))?;
            self.open = Some(Open { image: None, sink, writer: rest });
        }
        Ok(())
    }
}

/// Removes a batch of images in `dir` that are neither in `busy` nor referenced by a complete or
/// incoming manifest, and their outlines. Returns whether more remain.
pub(crate) fn sweep_some(
    disk: &dyn Disk,
    dir: &Path,
    busy: &BTreeSet<Numbered>,
) -> Result<bool, FileError> {
    let names = match disk.list(dir) {
        Err(error) if error.is_not_found() => return Ok(false),
        names => names?,
    };
    let files: Vec<Numbered> = names.iter().filter_map(|name| Numbered::of(name)).collect();
    let is_image =
        |file: &&Numbered| matches!(file, Numbered::Image { .. } | Numbered::IncomingImage { .. });
    if !files.iter().any(|file| is_image(&file)) {
        return Ok(false);
    }
    let mut needed = busy.clone();
    for file in &files {
        let coming = match file {
            Numbered::Checkpoint(_) => false,
            Numbered::Incoming(_) => true,
            _ => continue,
        };
        match named(disk, &file.path(dir))? {
            Some(images) => {
                for Image { part, index, .. } in images {
                    needed.insert(Numbered::Image { part, index });
                    if coming {
                        needed.insert(Numbered::IncomingImage { part, index });
                    }
                }
            }
            // No images have been fetched for this manifest yet.
            None if coming => {}
            // Keep all images: a version that can read this manifest may need them.
            None => return Ok(false),
        }
    }
    let outlines = names.iter().filter_map(|name| Some((outline::image_of(name)?, name.clone())));
    let images = files.iter().filter(is_image).map(|file| (*file, file.to_string()));
    let mut useless = outlines.chain(images).filter(|(file, _)| !needed.contains(file));
    let mut any = false;
    for (_, name) in useless.by_ref().take(SWEPT_AT_ONCE) {
        any = true;
        match disk.remove(&dir.join(name)) {
            Err(error) if error.is_not_found() => {}
            removed => removed?,
        }
    }
    if any {
        disk.sync_dir(dir)?;
    }
    Ok(useless.next().is_some())
}
