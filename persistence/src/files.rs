//! Atomic, checksummed files. A reader sees the old or the new content, and detects corruption.
//!
//! A write fills a temporary file in the same directory, syncs it, renames it and syncs the
//! directory. Atomic files hold data that is replaced as a whole: the identity, checkpoint
//! manifests and shard images.
//!
//! ```text
//! file     "QRAF" | format u32 | crc of both u32 | chunks | end
//! chunk    length u32, 1 to CHUNK_BYTES | crc u32 | bytes
//! end      0 u32 | crc u32 | bytes in all chunks u64 | sum u32
//! ```
//! All numbers are little-endian. A chunk's checksum covers its index, length and bytes, which
//! detects swapped chunks. The trailer (`end`) holds the total length, which detects missing
//! chunks. The sum covers all chunk checksums in order, so a mixture of two files is invalid, and
//! two files with equal length and sum are identical. Format 1 has no sum. Nothing may follow the
//! trailer. A reader holds one chunk at a time, so an image need not fit in memory.

use std::ops::Range;
use std::path::{Path, PathBuf};

use crc32fast::Hasher;
use quorate_protocol::cold::Block;
use quorate_protocol::planted_bugs::{Bug, is_planted};

use crate::disk::{Disk, DiskError, DiskFile};
use crate::images::{self, Image};

/// The format that this version writes, and the newest that it reads. It reads 1 too.
pub const FILE_FORMAT: u32 = 2;

/// Maximum chunk size: 256 KiB.
pub const CHUNK_BYTES: usize = 256 * 1024;

const MAGIC: [u8; 4] = *b"QRAF";
const HEADER_BYTES: usize = 12;
const FRAME_BYTES: usize = 8;
/// Size of the trailer after the end frame: the content length and the sum.
const END_BYTES: usize = 12;

fn header(format: u32) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[0..4].copy_from_slice(&MAGIC);
    header[4..8].copy_from_slice(&format.to_le_bytes());
    let crc = crc32fast::hash(&header[..8]);
    header[8..12].copy_from_slice(&crc.to_le_bytes());
    header
}

fn chunk_crc(index: u64, len: u32, bytes: &[u8]) -> u32 {
    let mut hasher = Hasher::new();
    hasher.update(&index.to_le_bytes());
    hasher.update(&len.to_le_bytes());
    hasher.update(bytes);
    hasher.finalize()
}

/// The directory that holds `path`; `.` for a bare name.
pub(crate) fn dir_of(path: &Path) -> &Path {
    match path.parent() {
        Some(dir) if dir != Path::new("") => dir,
        _ => Path::new("."),
    }
}

/// A streaming writer for a new atomic file. Dropping it before [`Sink::finish`] leaves nothing
/// behind.
pub struct Sink {
    path: PathBuf,
    file: Box<dyn DiskFile>,
    /// Encoded and not yet written.
    out: Vec<u8>,
    /// Bytes of the chunk that is being filled.
    chunk: Vec<u8>,
    offset: u64,
    index: u64,
    total: u64,
    sum: Hasher,
}

impl Sink {
    /// Starts a file that will replace `path`, whose directory must exist.
    ///
    /// # Errors
    /// Returns disk errors.
    pub fn create(disk: &dyn Disk, path: &Path) -> Result<Sink, FileError> {
        let file = disk.create_temp(dir_of(path))?;
        let (out, chunk) = (header(FILE_FORMAT).to_vec(), Vec::new());
        let (path, sum) = (path.to_path_buf(), Hasher::new());
        Ok(Sink { path, file, out, chunk, offset: 0, index: 0, total: 0, sum })
    }

    /// Appends `bytes`, of any size, to the content.
    ///
    /// # Errors
    /// Returns disk errors.
    pub fn write(&mut self, mut bytes: &[u8]) -> Result<(), FileError> {
        while !bytes.is_empty() {
            let (taken, rest) = bytes.split_at(bytes.len().min(CHUNK_BYTES - self.chunk.len()));
            self.chunk.extend_from_slice(taken);
            bytes = rest;
            if self.chunk.len() == CHUNK_BYTES {
                self.end_chunk();
                self.flush()?;
            }
        }
        Ok(())
    }

    /// Bytes of content so far.
    pub fn len(&self) -> u64 {
        self.total + self.chunk.len() as u64
    }

    /// Whether there is no content yet.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Syncs the data written so far, which shortens the final sync.
    ///
    /// # Errors
    /// Returns disk errors. The caller must then abandon the file (DISK-4).
    pub fn sync(&mut self) -> Result<(), FileError> {
        Ok(self.file.sync_data()?)
    }

    fn end_chunk(&mut self) {
        if self.chunk.is_empty() {
            return;
        }
        let len = self.chunk.len() as u32;
        let crc = chunk_crc(self.index, len, &self.chunk).to_le_bytes();
        self.sum.update(&crc);
        self.out.extend_from_slice(&len.to_le_bytes());
        self.out.extend_from_slice(&crc);
        self.out.append(&mut self.chunk);
        self.index += 1;
        self.total += u64::from(len);
    }

    fn flush(&mut self) -> Result<(), FileError> {
        self.file.write_at(self.offset, &self.out)?;
        self.offset += self.out.len() as u64;
        self.out.clear();
        Ok(())
    }

    /// Completes the file and durably renames it into place. Returns its size in bytes.
    ///
    /// # Errors
    /// See [`write_atomic`].
    pub fn finish(self, disk: &dyn Disk) -> Result<u64, FileError> {
        let path = self.path.clone();
        let stamp = self.complete()?;
        if !is_planted(Bug::FileNameNotSynced) {
            disk.sync_dir(dir_of(&path))?;
        }
        Ok(stamp.bytes)
    }

    /// Like `finish`, but without the directory sync. The content is durable, but the name is not
    /// yet.
    ///
    /// # Errors
    /// See [`write_atomic`].
    pub(crate) fn complete(self) -> Result<Stamp, FileError> {
        self.close(!is_planted(Bug::FileNotSynced))
    }

    /// Completes the file and renames it. If it is not synced, a power failure may leave it damaged.
    pub(crate) fn close(mut self, is_synced: bool) -> Result<Stamp, FileError> {
        self.end_chunk();
        let sum = self.sum.clone().finalize();
        let mut end = [0; END_BYTES];
        end[..8].copy_from_slice(&self.total.to_le_bytes());
        end[8..].copy_from_slice(&sum.to_le_bytes());
        self.out.extend_from_slice(&0_u32.to_le_bytes());
        self.out.extend_from_slice(&chunk_crc(self.index, 0, &end).to_le_bytes());
        self.out.extend_from_slice(&end);
        self.flush()?;
        if is_synced {
            self.file.sync_data()?;
        }
        self.file.persist(&self.path)?;
        Ok(Stamp { bytes: self.offset, sum })
    }
}

/// Durably replaces the content of `path` with `bytes` and returns the file size. The directory
/// must exist.
///
/// # Errors
/// Returns disk errors. The old content remains, unless the directory sync failed. In that case
/// either version may survive a crash.
pub fn write_atomic(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> Result<u64, FileError> {
    write_atomic_with(disk, path, |sink| sink.write(bytes))
}

/// Like [`write_atomic`], but `fill` streams the content, so it need not fit in memory. If `fill`
/// fails, nothing changes.
///
/// # Errors
/// Returns the errors of `fill` and of [`write_atomic`].
pub fn write_atomic_with<E: From<FileError>>(
    disk: &dyn Disk,
    path: &Path,
    fill: impl FnOnce(&mut Sink) -> Result<(), E>,
) -> Result<u64, E> {
    let mut sink = Sink::create(disk, path)?;
    fill(&mut sink)?;
    Ok(sink.finish(disk)?)
}

/// Reads the atomic file `path`. Returns `None` if it does not exist.
///
/// # Errors
/// See [`AtomicReader::next_chunk`].
pub fn read_atomic(disk: &dyn Disk, path: &Path) -> Result<Option<Vec<u8>>, FileError> {
    let Some(mut reader) = AtomicReader::open(disk, path)? else {
        return Ok(None);
    };
    let mut content = Vec::new();
    while let Some(chunk) = reader.next_chunk()? {
        content.extend_from_slice(&chunk);
    }
    Ok(Some(content))
}

/// Where a block is in its file. Every chunk but the last one is full.
pub(crate) fn range_of(block: Block) -> Range<u64> {
    let frames = |at: u64| (at / CHUNK_BYTES as u64 + 1) * FRAME_BYTES as u64;
    let place = |at: u64| HEADER_BYTES as u64 + frames(at) + at;
    place(block.offset)..place(block.offset + u64::from(block.bytes.max(1)) - 1) + 1
}

/// Reads a block of the atomic file `path`. It is checked by its own checksum, so the rest of its chunks stays unread.
pub(crate) fn read_block(disk: &dyn Disk, path: &Path, block: Block) -> Result<Vec<u8>, FileError> {
    let range = range_of(block);
    let mut bytes = disk.read_at(path, range.start, (range.end - range.start) as usize)?;
    // Close the gaps that the frames of further chunks leave.
    let first = CHUNK_BYTES - (block.offset % CHUNK_BYTES as u64) as usize;
    let mut end = first.min(bytes.len());
    for from in (first + FRAME_BYTES..bytes.len()).step_by(CHUNK_BYTES + FRAME_BYTES) {
        let to = bytes.len().min(from + CHUNK_BYTES);
        bytes.copy_within(from..to, end);
        end += to - from;
    }
    bytes.truncate(end);
    checked(bytes, block, path, range.start)
}

/// Returns the bytes that were read at `offset` of a file, if they are those of the block.
pub(crate) fn checked(
    bytes: Vec<u8>,
    block: Block,
    path: &Path,
    offset: u64,
) -> Result<Vec<u8>, FileError> {
    match bytes.len() == block.bytes as usize && crc32fast::hash(&bytes) == block.crc {
        true => Ok(bytes),
        false => {
            let (file, what) = (path.into(), "a value has a wrong checksum");
            Err(FileError::Corrupt { file, offset, what })
        }
    }
}

/// Durably removes the atomic file `path`, if it exists.
pub fn remove_atomic(disk: &dyn Disk, path: &Path) -> Result<(), FileError> {
    match disk.remove(path) {
        Err(error) if error.is_not_found() => {}
        removed => removed?,
    }
    Ok(disk.sync_dir(dir_of(path))?)
}

/// Reads an atomic file chunk by chunk.
pub struct AtomicReader<'a> {
    disk: &'a dyn Disk,
    cursor: Cursor,
}

impl<'a> AtomicReader<'a> {
    /// Opens `path`, see [`Cursor::open`].
    ///
    /// # Errors
    /// See [`Cursor::open`].
    pub fn open(disk: &'a dyn Disk, path: &Path) -> Result<Option<AtomicReader<'a>>, FileError> {
        Ok(Cursor::open(disk, path)?.map(|cursor| AtomicReader { disk, cursor }))
    }

    /// Opens an image that the checkpoint at `manifest` references.
    ///
    /// # Errors
    /// [`FileError::Corrupt`] if the image is missing or does not match. See also [`Cursor::open`].
    pub fn open_image(
        disk: &'a dyn Disk,
        manifest: &Path,
        image: &Image,
    ) -> Result<AtomicReader<'a>, FileError> {
        let file = image.file().path(dir_of(manifest));
        let there = images::check_named(disk, manifest, image)?;
        match Cursor::begin(disk, &file)?.filter(|_| there) {
            Some(cursor) => Ok(AtomicReader { disk, cursor }),
            None => Err(FileError::Corrupt { file, offset: 0, what: "it is gone" }),
        }
    }

    /// The next chunk of the content, see [`Cursor::next_chunk`].
    ///
    /// # Errors
    /// See [`Cursor::next_chunk`].
    pub fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, FileError> {
        self.cursor.next_chunk(self.disk)
    }
}

/// A position in an atomic file that is read chunk by chunk. The caller supplies the disk.
pub struct Cursor {
    path: PathBuf,
    offset: u64,
    index: u64,
    total: u64,
    sum: Hasher,
    /// Size of the trailer after the end frame, which depends on the format.
    end_bytes: usize,
    ended: bool,
}

impl Cursor {
    /// Opens `path`, or returns `None` if it does not exist. Syncs the directory first to make
    /// either result durable: a rename by a killed process may be visible and still be lost in a
    /// power failure.
    ///
    /// # Errors
    /// [`FileError::Corrupt`] at offset 0, [`FileError::NewerFormat`], or a disk error.
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<Option<Cursor>, FileError> {
        match disk.sync_dir(dir_of(path)) {
            Err(error) if error.is_not_found() => return Ok(None),
            synced => synced?,
        }
        Cursor::begin(disk, path)
    }

    /// Like `open`, but without the directory sync. Use it if the name is durable or need not be.
    pub(crate) fn begin(disk: &dyn Disk, path: &Path) -> Result<Option<Cursor>, FileError> {
        let found = match disk.read_at(path, 0, HEADER_BYTES) {
            Err(error) if error.is_not_found() => return Ok(None),
            found => found?,
        };
        let path = path.to_path_buf();
        // The checksum distinguishes a newer format from a damaged header.
        let format = found.get(4..8).and_then(|format| format.try_into().ok());
        let format = format.map_or(0, u32::from_le_bytes);
        let end_bytes = match format {
            _ if found != header(format) => 0,
            1 => END_BYTES - 4,
            FILE_FORMAT => END_BYTES,
            found if found > FILE_FORMAT => {
                return Err(FileError::NewerFormat { file: path, found, known: FILE_FORMAT });
            }
            _ => 0,
        };
        if end_bytes == 0 {
            return Err(FileError::Corrupt { file: path, offset: 0, what: "bad header" });
        }
        let (offset, sum) = (HEADER_BYTES as u64, Hasher::new());
        Ok(Some(Cursor { path, offset, index: 0, total: 0, sum, end_bytes, ended: false }))
    }

    /// The file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the file offset of the end of the last verified chunk.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the next chunk of 1 to [`CHUNK_BYTES`] bytes, or `None` at the end. Only `None`
    /// proves that the content is complete.
    ///
    /// # Errors
    /// [`FileError::Corrupt`] with the offset of the bad chunk, or a disk error.
    pub fn next_chunk(&mut self, disk: &dyn Disk) -> Result<Option<Vec<u8>>, FileError> {
        if self.ended {
            return Ok(None);
        }
        let frame = disk.read_at(&self.path, self.offset, FRAME_BYTES)?;
        if frame.len() < FRAME_BYTES {
            return Err(self.corrupt("the file is truncated"));
        }
        let word = |at: usize| frame[at..at + 4].try_into().map_or(0, u32::from_le_bytes);
        let (len, crc) = (word(0), word(4));
        if len as usize > CHUNK_BYTES {
            return Err(self.corrupt("a chunk exceeds the maximum length"));
        }
        // Read one extra byte to check that nothing follows the trailer.
        let end = self.end_bytes;
        let (bytes, asked) = if len == 0 { (end, end + 1) } else { (len as usize, len as usize) };
        let from = self.offset + FRAME_BYTES as u64;
        let chunk = disk.read_at(&self.path, from, asked)?;
        if chunk.len() < bytes {
            return Err(self.corrupt("the file is truncated"));
        }
        if crc != chunk_crc(self.index, len, &chunk[..bytes]) {
            return Err(self.corrupt("wrong checksum"));
        }
        if len > 0 {
            self.offset = from + u64::from(len);
            self.index += 1;
            self.total += u64::from(len);
            self.sum.update(&crc.to_le_bytes());
            return Ok(Some(chunk));
        }
        if chunk[..8] != self.total.to_le_bytes() {
            return Err(self.corrupt("chunks are missing"));
        }
        if bytes > 8 && chunk[8..bytes] != self.sum.clone().finalize().to_le_bytes() {
            return Err(self.corrupt("the chunks belong to different files"));
        }
        if chunk.len() > bytes {
            return Err(self.corrupt("something follows the end"));
        }
        self.offset = from + bytes as u64;
        self.ended = true;
        Ok(None)
    }

    fn corrupt(&self, what: &'static str) -> FileError {
        FileError::Corrupt { file: self.path.clone(), offset: self.offset, what }
    }
}

/// A fingerprint of an atomic file. Complete files with equal stamps have the same bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stamp {
    /// The file size in bytes.
    pub bytes: u64,
    /// The checksum in the file's trailer.
    pub sum: u32,
}

/// Returns the stamp of the atomic file `path` without verifying it, or `None` if it does not
/// exist.
///
/// # Errors
/// Returns disk errors.
pub fn stamp(disk: &dyn Disk, path: &Path) -> Result<Option<Stamp>, DiskError> {
    let file = match disk.open_existing(path) {
        Err(error) if error.is_not_found() => return Ok(None),
        file => file?,
    };
    let bytes = file.len()?;
    let last = disk.read_at(path, bytes.saturating_sub(4), 4)?;
    let sum = last.as_slice().try_into().map_or(0, u32::from_le_bytes);
    Ok(Some(Stamp { bytes, sum }))
}

/// Why an atomic file cannot be read or written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FileError {
    /// The disk failed or is full.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The content is not what was written.
    #[error("{file} is corrupt at offset {offset}: {what}")]
    Corrupt {
        /// The file.
        file: PathBuf,
        /// The byte offset where the corruption starts.
        offset: u64,
        /// A description of the corruption.
        what: &'static str,
    },
    /// A newer version of the program has written the file.
    #[error(
        "{file} has file format {found}, this version knows formats up to {known}: \
         use the newer version"
    )]
    NewerFormat {
        /// The file.
        file: PathBuf,
        /// The format of the file.
        found: u32,
        /// The newest format that this version reads.
        known: u32,
    },
}
