//! A real redis-server for a test.

use std::{
    fs,
    net::{SocketAddr, TcpStream},
    process::{Child, Command, Stdio},
};

use quorate_test_support::tools::installed;
use tempfile::TempDir;

use super::{connect, free_address, wait_until};

pub struct Redis {
    pub address: SocketAddr,
    pub dir: TempDir,
    command: Command,
    process: Child,
}

impl Redis {
    /// Returns `None` if Redis is not installed.
    pub fn start() -> Option<Redis> {
        Redis::with(&[])
    }

    pub fn with(options: &[&str]) -> Option<Redis> {
        Redis::spawn(&[], &[&["--save", "", "--repl-diskless-sync-delay", "0"], options].concat())
    }

    /// Starts a Sentinel that watches nothing yet.
    pub fn sentinel() -> Option<Redis> {
        Redis::spawn(&["empty.conf", "--sentinel"], &[])
    }

    fn spawn(mode: &[&str], options: &[&str]) -> Option<Redis> {
        if !installed("redis-server") {
            return None;
        }
        let (address, dir, mut command) =
            (free_address(), TempDir::new().unwrap(), Command::new("redis-server"));
        // A Sentinel keeps its state in its configuration.
        fs::write(dir.path().join("empty.conf"), "").unwrap();
        command.args(mode);
        command.args(["--port", &address.port().to_string(), "--bind", &address.ip().to_string()]);
        command.args(options);
        let process = command.current_dir(dir.path()).stdout(Stdio::null()).spawn().unwrap();
        let redis = Redis { address, dir, command, process };
        wait_until("redis-server listens", || TcpStream::connect(address).ok());
        Some(redis)
    }

    /// Connects once the server has loaded its data.
    pub fn connect(&self) -> redis::Connection {
        wait_until("redis-server serves", || {
            let mut connection = connect(self.address).ok()?;
            redis::cmd("DBSIZE").exec(&mut connection).ok().map(|()| connection)
        })
    }

    /// Kills the server, and starts it again in its directory.
    pub fn restart(&mut self) {
        self.kill();
        self.process = self.command.spawn().unwrap();
    }

    /// Waits until the server has exited by itself.
    pub fn wait(&mut self) {
        wait_until("redis-server exits", || self.process.try_wait().unwrap());
    }

    pub fn kill(&mut self) {
        // The process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        self.kill();
    }
}
