//! Lets pipes stand in for files. The path `-` means standard input or standard output.

use std::fs::{self, File, Metadata};
use std::io::{self, IsTerminal, Seek};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use crate::output;

/// Whether a path is `-`. A file of that name is `./-`.
pub fn is_standard(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Opens a file or a pipe that is read once.
pub fn open(path: &Path) -> io::Result<File> {
    let file = if is_standard(path) { duplicate(io::stdin())? } else { File::open(path)? };
    match file.is_terminal() {
        true => Err(io::Error::other("this is a terminal; name a file, or use a pipe")),
        false => Ok(file),
    }
}

/// Opens an input that is read several times. The content of a pipe goes into a temporary file.
pub fn open_seekable(path: &Path) -> io::Result<File> {
    let mut input = open(path)?;
    let metadata = input.metadata()?;
    if metadata.is_dir() {
        return Err(io::Error::other("this is a directory; name a file"));
    }
    if metadata.is_file() && input.stream_position()? == 0 {
        return Ok(input);
    }
    if metadata.file_type().is_char_device() {
        // A device such as /dev/zero has no end, and its copy would fill the disk.
        return Err(io::Error::other("this is a device; name a file, or use a pipe"));
    }
    let mut copy = || {
        let mut copy = tempfile::tempfile()?;
        io::copy(&mut input, &mut copy)?;
        copy.rewind().map(|()| copy)
    };
    copy().map_err(|error| {
        io::Error::other(format!(
            "the input cannot be copied to a temporary file: {error}; set TMPDIR to a directory with room for it"
        ))
    })
}

/// Opens standard output or a named pipe. Returns `None` for any other path.
///
/// Once standard output carries data, all messages go to standard error.
pub fn writer(path: &Path) -> io::Result<Option<File>> {
    let stdout = duplicate(io::stdout())?;
    let identity = |metadata: Metadata| (metadata.dev(), metadata.ino());
    // /dev/stdout is a link to whatever the shell has opened.
    let is_stdout = is_standard(path)
        || path.is_symlink()
            && fs::metadata(path).ok().map(identity) == Some(identity(stdout.metadata()?));
    if is_stdout {
        if stdout.is_terminal() {
            return Err(io::Error::other("standard output is a terminal; redirect it"));
        }
        output::reserve_stdout();
        return Ok(Some(stdout));
    }
    let is_pipe = fs::metadata(path).is_ok_and(|metadata| metadata.file_type().is_fifo());
    is_pipe.then(|| File::options().write(true).open(path)).transpose()
}

fn duplicate(stream: impl AsFd) -> io::Result<File> {
    stream.as_fd().try_clone_to_owned().map(File::from)
}
