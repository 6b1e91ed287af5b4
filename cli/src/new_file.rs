//! Atomic file creation: the file appears complete or not at all. The target may also be a pipe.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

use crate::exit::Failure;
use crate::pipe;

/// A file to be created.
pub(crate) struct NewFile {
    path: PathBuf,
    place: Place,
}

enum Place {
    Directory(PathBuf),
    Pipe(File),
}

impl NewFile {
    /// Checks that the path is a pipe, or does not exist yet.
    pub(crate) fn at(path: &Path) -> Result<NewFile, Failure> {
        let unwritable =
            |error| Failure::usage(format!("{} cannot be written: {error}", path.display()));
        if let Some(pipe) = pipe::writer(path).map_err(unwritable)? {
            return Ok(NewFile { path: path.to_path_buf(), place: Place::Pipe(pipe) });
        }
        if path.symlink_metadata().is_ok() {
            let text = format!("{} exists: choose another name, or remove it", path.display());
            return Err(Failure::usage(text));
        }
        let dir = match path.parent() {
            Some(dir) if dir != Path::new("") => dir.to_path_buf(),
            _ => PathBuf::from("."),
        };
        if !dir.is_dir() {
            let text = format!("{} is not a directory: create it first", dir.display());
            return Err(Failure::usage(text));
        }
        Ok(NewFile { path: path.to_path_buf(), place: Place::Directory(dir) })
    }

    /// Creates an anonymous temporary file on the same disk, or in `TMPDIR` if the target is a
    /// pipe.
    pub(crate) fn temporary(&self) -> io::Result<File> {
        match &self.place {
            Place::Directory(dir) => tempfile::tempfile_in(dir),
            Place::Pipe(_) => tempfile::tempfile(),
        }
    }

    /// Writes the file with `fill` and makes it durable. Returns the result of `fill` and the file
    /// size.
    pub(crate) fn write<T>(
        &self,
        fill: impl FnOnce(&mut Output<'_>) -> Result<T, Failure>,
    ) -> Result<(T, u64), Failure> {
        let failed = |error: io::Error| {
            let remains = match self.place {
                Place::Directory(_) => "no partial file remains",
                Place::Pipe(_) => "discard what has arrived",
            };
            let text = format!("{} cannot be written: {error}; {remains}", self.path.display());
            Failure::refused(text)
        };
        let write = |file: &File| {
            let mut output = Output { file: BufWriter::with_capacity(1 << 20, file), bytes: 0 };
            let done = fill(&mut output)?;
            output.flush().map_err(failed)?;
            // Standard output may be a file too.
            if file.metadata().map_err(failed)?.is_file() {
                file.sync_all().map_err(failed)?;
            }
            Ok((done, output.bytes))
        };
        match &self.place {
            Place::Pipe(pipe) => write(pipe),
            Place::Directory(dir) => {
                let pending = PendingFile::new(dir).map_err(failed)?;
                let written = write(pending.file())?;
                pending.persist(&self.path).map_err(failed)?;
                File::open(dir).and_then(|dir| dir.sync_all()).map_err(failed)?;
                Ok(written)
            }
        }
    }
}

/// Buffers and counts the bytes of a new file.
pub(crate) struct Output<'a> {
    file: BufWriter<&'a File>,
    bytes: u64,
}

impl Write for Output<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes).inspect(|written| self.bytes += *written as u64)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// A file that is being written.
enum PendingFile {
    /// An unnamed file, which leaves nothing behind however the process exits.
    Nameless(File),
    /// The fallback for file systems without unnamed files. A killed process leaves it behind.
    Named(NamedTempFile),
}

impl PendingFile {
    fn new(dir: &Path) -> io::Result<PendingFile> {
        match nameless(dir) {
            Some(file) => Ok(PendingFile::Nameless(file)),
            None => {
                tempfile::Builder::new().prefix(".tmp-").tempfile_in(dir).map(PendingFile::Named)
            }
        }
    }

    fn file(&self) -> &File {
        match self {
            PendingFile::Nameless(file) => file,
            PendingFile::Named(file) => file.as_file(),
        }
    }

    /// Links the file to `path`. It never replaces a file that was created there in the meantime.
    fn persist(self, path: &Path) -> io::Result<()> {
        match self {
            PendingFile::Nameless(file) => name(&file, path),
            PendingFile::Named(file) => {
                file.persist_noclobber(path).map(drop).map_err(|why| why.error)
            }
        }
    }
}

#[cfg(target_os = "linux")]
fn nameless(dir: &Path) -> Option<File> {
    use rustix::fs::{Mode, OFlags, open};
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    let file = File::from(open(dir, flags, Mode::RUSR | Mode::WUSR).ok()?);
    // Linking the file later requires /proc.
    of_process(&file).exists().then_some(file)
}

#[cfg(target_os = "linux")]
fn of_process(file: &File) -> PathBuf {
    use std::os::fd::AsRawFd;
    PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

#[cfg(target_os = "linux")]
fn name(file: &File, path: &Path) -> io::Result<()> {
    use rustix::fs::{AtFlags, CWD, linkat};
    Ok(linkat(CWD, of_process(file), CWD, path, AtFlags::SYMLINK_FOLLOW)?)
}

#[cfg(not(target_os = "linux"))]
fn nameless(_: &Path) -> Option<File> {
    None
}

#[cfg(not(target_os = "linux"))]
fn name(_: &File, _: &Path) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn new_file_appears_only_when_it_is_complete() {
        let dir = tempfile::tempdir().unwrap();
        let (path, names) = (dir.path().join("new"), || fs::read_dir(dir.path()).unwrap().count());
        let new = NewFile::at(&path).unwrap();
        let (seen, bytes) = new
            .write(|file| {
                file.write_all(b"content").unwrap();
                file.flush().unwrap();
                Ok(names())
            })
            .unwrap();
        assert_eq!((seen, bytes, fs::read(&path).unwrap()), (0, 7, b"content".to_vec()));
        assert!(NewFile::at(&path).is_err(), "it exists");
        let failure = new.write(|file| {
            file.write_all(b"other").unwrap();
            Ok(())
        });
        assert!(failure.err().unwrap().text.contains("cannot be written"));
        assert_eq!((names(), fs::read(&path).unwrap()), (1, b"content".to_vec()));
        let given_up = NewFile::at(&dir.path().join("other")).unwrap();
        let refused = |_: &mut Output<'_>| Err::<(), _>(Failure::usage("no"));
        assert!(given_up.write(refused).is_err() && names() == 1);
    }
}
