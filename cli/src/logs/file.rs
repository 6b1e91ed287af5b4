//! A log file that never blocks the node, even if its disk hangs.
//!
//! ```text
//!   tracing -- lines --> a bounded queue --> a thread -- writes --> the file
//!                                                    `- failed writes --> standard error
//! ```

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// The maximum number of queued lines.
const LINES_MAX: usize = 4096;

/// How long to wait for an error line to be written, since the node may be about to exit.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(200);

/// A request to the writer thread.
enum Order {
    Line(Vec<u8>),
    Reopen,
    /// Reply once all earlier lines are written.
    Answer(SyncSender<()>),
}

/// The log file. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct LogFile {
    path: PathBuf,
    orders: SyncSender<Order>,
}

impl LogFile {
    /// Opens the log file. On failure, it prints the reason and logging falls back to standard
    /// error.
    pub(crate) fn start(path: PathBuf) -> Option<LogFile> {
        let (orders, taken) = sync_channel(LINES_MAX);
        let of_thread = path.clone();
        let write = move || write_lines(&of_thread, taken);
        match std::thread::Builder::new().name("log".into()).spawn(write) {
            Ok(_) => Some(LogFile { path, orders }),
            Err(error) => {
                complain(&path, &error);
                None
            }
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Reopens the path, which creates a new file after a rotation.
    pub(crate) fn reopen(&self) {
        // A full queue means that the disk hangs. The next SIGHUP tries again.
        let _ = self.orders.try_send(Order::Reopen);
    }

    /// Waits briefly for queued lines to be written.
    fn finish(&self) {
        let (answer, answered) = sync_channel(1);
        if self.orders.try_send(Order::Answer(answer)).is_ok() {
            let _ = answered.recv_timeout(FLUSH_TIMEOUT);
        }
    }
}

fn complain(path: &Path, error: &io::Error) {
    let path = path.display();
    let _ = writeln!(
        io::stderr(),
        "quorate: the log file {path} cannot be opened: {error}. Unwritten lines go to standard error; SIGHUP tries again"
    );
}

/// Runs the writer thread.
fn write_lines(path: &Path, orders: Receiver<Order>) {
    let open = || {
        let opened = File::options().create(true).append(true).open(path);
        opened.inspect_err(|error| complain(path, error)).ok()
    };
    let mut file = open();
    for order in orders {
        match order {
            Order::Line(line) => {
                if file.as_mut().is_none_or(|file| file.write_all(&line).is_err()) {
                    let _ = io::stderr().write_all(&line);
                }
            }
            // Keep the old file if reopening fails.
            Order::Reopen => file = open().or(file),
            Order::Answer(answer) => _ = answer.send(()),
        }
    }
}

/// A writer for one log line.
pub(crate) struct Line<'a> {
    file: &'a LogFile,
    is_error: bool,
}

impl Write for Line<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.file.orders.try_send(Order::Line(line.to_vec())).is_err() {
            return io::stderr().write(line);
        }
        if self.is_error {
            self.file.finish();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for LogFile {
    type Writer = Line<'a>;

    fn make_writer(&'a self) -> Line<'a> {
        Line { file: self, is_error: false }
    }

    fn make_writer_for(&'a self, meta: &Metadata<'_>) -> Line<'a> {
        Line { file: self, is_error: *meta.level() == Level::ERROR }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn log_file_is_reopened_after_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let (path, former) = (dir.path().join("node.log"), dir.path().join("node.log.1"));
        let file = LogFile::start(path.clone()).unwrap();
        let write = |line: &str| {
            file.make_writer().write_all(line.as_bytes()).unwrap();
            file.finish();
        };
        write("one\n");
        fs::rename(&path, &former).unwrap();
        write("two\n");
        file.reopen();
        write("three\n");
        assert_eq!(fs::read_to_string(&former).unwrap(), "one\ntwo\n");
        assert_eq!(fs::read_to_string(&path).unwrap(), "three\n");
        // Logging continues when the path cannot be reopened.
        fs::remove_file(&path).unwrap();
        fs::create_dir(&path).unwrap();
        file.reopen();
        write("four\n");
    }
}
