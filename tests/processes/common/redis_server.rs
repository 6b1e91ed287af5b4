//! A real redis-server for a test.

use std::{
    fs,
    net::{SocketAddr, TcpStream},
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use quorate_test_support::{servers::Version, tools::installed};
use tempfile::TempDir;

use super::{connect, free_address, wait_until};

const QUICK: [&str; 4] = ["--save", "", "--repl-diskless-sync-delay", "0"];

fn debian() -> Option<PathBuf> {
    installed("redis-server").then(|| "redis-server".into())
}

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

    /// Starts Debian's Redis.
    pub fn with(options: &[&str]) -> Option<Redis> {
        Some(Redis::spawn(debian()?, &[], &[&QUICK, options].concat()))
    }

    /// Starts a server of today.
    pub fn of(version: Version, options: &[&str]) -> Option<Redis> {
        let program = version.program(env!("CARGO_TARGET_TMPDIR"))?;
        Some(Redis::spawn(program, &[], &[&QUICK, options].concat()))
    }

    /// Starts a Sentinel that watches nothing yet.
    pub fn sentinel() -> Option<Redis> {
        Some(Redis::spawn(debian()?, &["empty.conf", "--sentinel"], &[]))
    }

    fn spawn(program: PathBuf, mode: &[&str], options: &[&str]) -> Redis {
        let (address, dir, mut command) =
            (free_address(), TempDir::new().unwrap(), Command::new(program));
        // A Sentinel keeps its state in its configuration.
        fs::write(dir.path().join("empty.conf"), "").unwrap();
        command.args(mode);
        command.args(["--port", &address.port().to_string(), "--bind", &address.ip().to_string()]);
        command.args(options);
        let process = command.current_dir(dir.path()).stdout(Stdio::null()).spawn().unwrap();
        let redis = Redis { address, dir, command, process };
        wait_until("redis-server listens", || TcpStream::connect(address).ok());
        redis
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
