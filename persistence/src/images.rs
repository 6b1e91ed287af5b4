//! Checkpoints as images and a manifest, and what is done with them on the thread of the files.
//!
//! ```text
//! checkpoint-<index>      the manifest: format u32 = 5 | length u32 | images (rmp-serde) | the owner's bytes
//! image-<part>-<index>    a part of the state, as it was when it changed last
//! ```
//! Each is an atomic file. An image never changes: its name says what is in it, on every node. The
//! manifest is written when all that it names is durable, so a crash leaves the former one, whose
//! images are all there; an image that no manifest names is of no use and is swept. Manifests of
//! format 4 name no image: all of the state is in them.

use std::collections::{BTreeSet, VecDeque};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_protocol::planted_bugs::{Bug, is_planted};
use serde::{Deserialize, Serialize};

use crate::disk::{Disk, DiskError};
use crate::files::{Cursor, FileError, Sink, Stamp, dir_of, stamp};
use crate::layout::Numbered;
use crate::messages::Writer;

/// The format of a manifest, and the newest that is read.
pub const CHECKPOINT_FORMAT: u32 = 5;

/// Longest table of images: 32 MiB, more than a million.
const TABLE_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Images that a sweep removes at one go.
const SWEPT_AT_ONCE: usize = 32;

/// An image that a manifest names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Image {
    /// Which part of the state, by a number of the state's owner.
    pub part: u32,
    /// Index of the last entry of the log that has changed that part.
    pub index: u64,
    /// Bytes of its file.
    pub bytes: u64,
    /// The sum at the end of its file.
    pub sum: u32,
}

impl Image {
    /// Its file.
    pub fn file(&self) -> Numbered {
        Numbered::Image { part: self.part, index: self.index }
    }

    /// Which file it must be.
    pub fn stamp(&self) -> Stamp {
        Stamp { bytes: self.bytes, sum: self.sum }
    }

    /// Whether its file is in `dir`, as far as length and sum tell.
    fn is_in(&self, disk: &dyn Disk, dir: &Path) -> Result<bool, DiskError> {
        Ok(stamp(disk, &self.file().path(dir))? == Some(self.stamp()))
    }
}

/// What a manifest begins with.
pub fn manifest_head(images: &[Image]) -> Bytes {
    let table = rmp_serde::to_vec(images).expect("numbers can be encoded");
    let (format, len) = (CHECKPOINT_FORMAT.to_le_bytes(), (table.len() as u32).to_le_bytes());
    [&format[..], &len, &table].concat().into()
}

/// The beginning of a checkpoint's bytes.
#[derive(Debug, PartialEq, Eq)]
pub enum Head {
    /// More bytes are needed.
    Short,
    /// These images, and so many bytes of the beginning that name them.
    Manifest(Vec<Image>, usize),
    /// Of another format.
    Other(u32),
}

impl Head {
    /// Reads the beginning of a checkpoint.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn read(bytes: &[u8]) -> Result<Head, String> {
        let Some((format, rest)) = bytes.split_first_chunk::<4>() else { return Ok(Head::Short) };
        let format = u32::from_le_bytes(*format);
        if format != CHECKPOINT_FORMAT {
            return Ok(Head::Other(format));
        }
        let Some((len, rest)) = rest.split_first_chunk::<4>() else { return Ok(Head::Short) };
        let len = u32::from_le_bytes(*len) as usize;
        if len > TABLE_BYTES_MAX {
            return Err(format!("a table of images of {len} bytes"));
        }
        let Some(table) = rest.get(..len) else { return Ok(Head::Short) };
        let images: Vec<Image> = rmp_serde::from_slice(table).map_err(|error| error.to_string())?;
        match images.is_sorted_by(|one, next| one.part < next.part) {
            true => Ok(Head::Manifest(images, 8 + len)),
            false => Err("a table of images that is out of order".into()),
        }
    }
}

/// The images that the checkpoint at `path` names. `None`: that cannot be told, because it is not
/// there, not complete, or of a newer format.
///
/// # Errors
/// What the disk says.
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
        match Head::read(&bytes) {
            Ok(Head::Short) => {}
            Ok(Head::Manifest(images, _)) => return Ok(Some(images)),
            Ok(Head::Other(format)) if format < CHECKPOINT_FORMAT => return Ok(Some(vec![])),
            Ok(Head::Other(_)) | Err(_) => return Ok(None),
        }
    }
    Ok(None)
}

/// Which of these images are not in `dir`.
///
/// # Errors
/// What the disk says.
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

/// What is wrong with an image that the checkpoint at `manifest` names, if its file is not the one
/// that is meant. Not wrong is what was removed together with its manifest.
pub(crate) fn check_named(
    disk: &dyn Disk,
    manifest: &Path,
    image: &Image,
) -> Result<bool, FileError> {
    let file = image.file().path(dir_of(manifest));
    let what = match stamp(disk, &file)? {
        Some(found) if found == image.stamp() => return Ok(true),
        _ if !disk.exists(manifest)? => return Ok(false),
        Some(_) => "it is not the image that the checkpoint names",
        None => "the checkpoint names this image, and it is not there",
    };
    Err(FileError::Corrupt { file, offset: 0, what })
}

/// A file that is being written: which image, `None` for the manifest.
struct Open {
    image: Option<(u32, u64)>,
    sink: Sink,
    writer: Writer,
}

/// A checkpoint that is being written: first the images that are new, then the manifest.
pub(crate) struct Saving {
    /// The manifest.
    path: PathBuf,
    /// Images that are there: those of the former manifest, and those that are complete.
    images: Vec<Image>,
    /// Images that are to be written.
    fresh: VecDeque<(u32, u64, Writer)>,
    /// The owner's part of the manifest; `None` once that is being written.
    rest: Option<Writer>,
    open: Option<Open>,
    /// Bytes of the files that are complete.
    bytes: u64,
    any: bool,
}

impl Saving {
    pub(crate) fn new(
        path: PathBuf,
        kept: Vec<Image>,
        fresh: Vec<(u32, u64, Writer)>,
        rest: Writer,
    ) -> Self {
        let (fresh, rest) = (fresh.into(), Some(rest));
        Saving { path, images: kept, fresh, rest, open: None, bytes: 0, any: false }
    }

    /// The images that the manifest will name.
    pub(crate) fn names(&self) -> impl Iterator<Item = Numbered> {
        let open = self.open.iter().filter_map(|open| open.image);
        let fresh = self.fresh.iter().map(|(part, index, _)| (*part, *index));
        let new = open.chain(fresh).map(|(part, index)| Numbered::Image { part, index });
        self.images.iter().map(Image::file).chain(new)
    }

    /// Writes `step_bytes`, about, and syncs them; the images of the manifest and the bytes written
    /// once all is durable.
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
            let path = Numbered::Image { part, index }.path(dir);
            let (image, sink) = (Some((part, index)), Sink::create(disk, &path)?);
            self.open = Some(Open { image, sink, writer });
        } else if let Some(rest) = self.rest.take() {
            // The manifest must not be found without what it names.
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

/// Removes some of the images in `dir` that nothing needs: no manifest there names them, complete or
/// on its way, and `busy` neither. Answers whether there are more.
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
            // Nothing was fetched for it yet.
            None if coming => {}
            // A version that can read it needs the images that it names.
            None => return Ok(false),
        }
    }
    let mut useless = files.iter().filter(is_image).filter(|file| !needed.contains(file));
    let mut any = false;
    for file in useless.by_ref().take(SWEPT_AT_ONCE) {
        any = true;
        match disk.remove(&file.path(dir)) {
            Err(error) if error.is_not_found() => {}
            removed => removed?,
        }
    }
    if any {
        disk.sync_dir(dir)?;
    }
    Ok(useless.next().is_some())
}
