//! Today's versions of Redis and Valkey, and a service that speaks S3, from conda-forge.

use std::{
    fs::File,
    path::{Path, PathBuf},
    process::Command,
};

use crate::tools::installed;

/// A server that Quorate is compared with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    /// `redis` or `valkey`.
    pub name: &'static str,
    /// The major and the minor number.
    pub number: &'static str,
}

impl Version {
    /// The Redis whose version Quorate reports.
    pub const REDIS: Version = Version { name: "redis", number: "8.8" };
    /// The newest Valkey.
    pub const VALKEY: Version = Version { name: "valkey", number: "9.1" };
    /// All that an import must take.
    pub const ALL: [Version; 5] = [
        Version { name: "redis", number: "7.4" },
        Version { name: "redis", number: "8.6" },
        Version::REDIS,
        Version { name: "valkey", number: "9.0" },
        Version::VALKEY,
    ];

    /// Returns the server's program, which is installed once below `cache`. Reports a skip if it cannot be.
    ///
    /// # Panics
    /// If the installation fails.
    pub fn program(self, cache: &str) -> Option<PathBuf> {
        let Version { name, number } = self;
        let prefix =
            install(cache, &format!("{name}-{number}"), &format!("{name}-server={number}"))?;
        Some(prefix.join(format!("bin/{name}-server")))
    }
}

/// Returns the program of SeaweedFS, a service that speaks S3. See [`Version::program`].
pub fn seaweedfs(cache: &str) -> Option<PathBuf> {
    Some(install(cache, "seaweedfs-4", "seaweedfs=4")?.join("bin/weed"))
}

/// Installs a package into the directory `name`, and returns that.
fn install(cache: &str, name: &str, package: &str) -> Option<PathBuf> {
    let prefix = Path::new(cache).join(name);
    let done = prefix.join("done");
    let turn = File::create(Path::new(cache).join("servers.lock")).expect("a lock file");
    turn.lock().expect("a lock");
    if !done.exists() {
        installed("micromamba").then_some(())?;
        let mut create = Command::new("micromamba");
        create.args(["create", "--quiet", "--yes", "--channel", "conda-forge", "--prefix"]);
        let output = create.arg(&prefix).arg(package).output();
        assert!(output.as_ref().is_ok_and(|it| it.status.success()), "{create:?}: {output:?}");
        File::create(done).expect("a mark");
    }
    Some(prefix)
}
