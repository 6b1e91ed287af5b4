//! A real redis-server for a test.

use std::{
    net::{SocketAddr, TcpStream},
    process::{Child, Command, Stdio},
};

use tempfile::TempDir;

use super::{clients::installed, connect, free_address, wait_until};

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
        if !installed("redis-server") {
            return None;
        }
        let (address, dir, mut command) =
            (free_address(), TempDir::new().unwrap(), Command::new("redis-server"));
        command.args(["--port", &address.port().to_string(), "--bind", &address.ip().to_string()]);
        command.args(["--save", "", "--repl-diskless-sync-delay", "0"]).args(options);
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

    fn kill(&mut self) {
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
