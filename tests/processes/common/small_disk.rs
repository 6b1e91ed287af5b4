//! A small file system, in a mount namespace of its own. Other processes reach it through `/proc`.

use std::{
    io::{BufRead, BufReader, Write},
    path::PathBuf,
    process::{Child, ChildStdout, Command, Stdio},
};

use quorate_test_support::tools::skip;
use tempfile::TempDir;

/// It is unmounted when this is dropped.
pub struct SmallDisk {
    /// Its root.
    pub path: PathBuf,
    holder: Child,
    answers: BufReader<ChildStdout>,
    _mount_point: TempDir,
}

impl SmallDisk {
    /// Returns `None` if the test has to be skipped.
    pub fn new(mebibytes: u64) -> Option<SmallDisk> {
        let dir = TempDir::new().unwrap();
        let script = r#"mount -t tmpfs none "$0" && while read -r it; do mount -o "remount,$it" "$0"; echo $?; done"#;
        let mut shell = Command::new("unshare");
        shell.args(["--map-root-user", "--mount", "sh", "-c", script]).arg(dir.path());
        let mut holder = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let path = PathBuf::from(format!("/proc/{}/root{}", holder.id(), dir.path().display()));
        let answers = BufReader::new(holder.stdout.take().unwrap());
        let mut disk = SmallDisk { path, holder, answers, _mount_point: dir };
        if !disk.remount(&format!("size={mebibytes}m")) {
            skip("this system lets only root make namespaces");
            return None;
        }
        Some(disk)
    }

    /// Changes its options, such as `size=1g` or `ro`. Returns whether that has worked.
    pub fn remount(&mut self, options: &str) -> bool {
        let mut answer = String::new();
        let asked = writeln!(self.holder.stdin.as_ref().unwrap(), "{options}");
        asked.and_then(|()| self.answers.read_line(&mut answer)).is_ok() && answer == "0\n"
    }

    /// Shrinks or enlarges it, so that this much is free.
    pub fn leave(&mut self, mebibytes: u64) {
        let used = super::dir_bytes(&self.path) >> 20;
        assert!(self.remount(&format!("size={}m", used + mebibytes)));
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        drop(self.holder.stdin.take());
        let _ = self.holder.wait();
    }
}
