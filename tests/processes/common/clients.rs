//! Third-party clients. A function that returns `None` has reported the skip.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use quorate_test_support::tools::{installed, skip};

use super::run_within;

/// The Python packages under test.
const PYTHON: [&str; 20] = [
    "redis==8.2.1",
    "aiocache==0.12.3",
    "APScheduler==3.11.4",
    "cachelib==0.17.2",
    "celery==5.7.0",
    "channels_redis==4.3.0",
    "Django==5.2.20",
    "django-redis==7.0.0",
    "dogpile.cache==1.5.0",
    "dramatiq==2.2.1",
    "Flask-Caching==2.5.1",
    "Flask-Session==0.8.0",
    "huey==3.5.5",
    "kombu==5.7.0",
    "limits==5.8.0",
    "pottery==3.0.1",
    "rq==3.1.0",
    "sherlock==0.4.1",
    "throttled-py==3.5.0",
    "walrus==0.9.8",
];
/// ARQ requires an older redis-py than Celery accepts, so it is installed apart.
const ARQ: [&str; 2] = ["arq==0.28.0", "redis==5.3.1"];
const GLIDE: [&str; 1] = ["valkey-glide==2.6.2"];
/// Those that need JSON and search.
const SEARCH: [&str; 6] = [
    "langchain-redis==0.2.6",
    "langgraph==1.3.6",
    "langgraph-checkpoint-redis==0.5.2",
    "redis==8.2.1",
    "redis-om==1.2.0",
    "redisvl==0.30.0",
];
const REDIS_OM: [&str; 1] = ["redis-om@0.4.7"];
/// The Node.js packages under test.
const NODE_JS: [&str; 16] = [
    "@keyv/redis@5.1.6",
    "@socket.io/redis-adapter@8.3.0",
    "@socket.io/redis-streams-adapter@0.3.1",
    "bee-queue@2.0.0",
    "bull@4.16.5",
    "bullmq@6.9.0",
    "connect-redis@9.0.0",
    "express-session@1.19.0",
    "ioredis@6.2.0",
    "keyv@5.6.0",
    "rate-limiter-flexible@11.6.2",
    "redis@6.4.0",
    "redis-semaphore@5.8.0",
    "redlock@4.2.0",
    "socket.io@4.8.4",
    "socket.io-client@4.8.4",
];

/// The browser driver.
const BROWSER: [&str; 1] = ["playwright-core@1.66.1"];

/// The tests import few of the files that pip would compile.
const PIP: [&str; 6] =
    ["-m", "pip", "install", "--quiet", "--no-compile", "--disable-pip-version-check"];

/// Locates libfaketime, which shifts a process's clock.
pub fn faketime() -> Option<PathBuf> {
    let dirs = fs::read_dir("/usr/lib").into_iter().flatten().flatten();
    let libraries = dirs.map(|dir| dir.path().join("faketime/libfaketime.so.1"));
    let found = libraries.into_iter().find(|library| library.exists());
    if found.is_none() {
        skip("faketime is not installed");
    }
    found
}

/// Runs a program that must succeed, and returns its output. It may fetch packages, or wait for many events in turn.
pub fn output_of(command: &mut Command) -> String {
    let (code, out, err) = run_within(Duration::from_secs(600), command);
    assert_eq!(code, Some(0), "{command:?}\n{out}\n{err}");
    out
}

/// Returns a directory that is cached across test runs until `from` changes. Concurrent callers
/// wait until it is built.
fn made_once(name: &str, from: &[&str], make: impl FnOnce(&Path)) -> PathBuf {
    let sum = from.iter().flat_map(|word| word.bytes()).fold(0_u64, |sum, byte| {
        // FNV-1a with a zero offset basis.
        (sum ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let made = dir.join(format!("{name}-{sum:x}"));
    let turn = fs::File::create(dir.join(format!("{name}.lock"))).unwrap();
    turn.lock().unwrap();
    if !made.exists() {
        // Build in a temporary directory and rename, because the process may be killed midway.
        let aside = tempfile::tempdir_in(dir).unwrap();
        let whole = aside.path().join(name);
        make(&whole);
        fs::rename(&whole, &made).unwrap();
    }
    made
}

/// Returns a Python interpreter with the `PYTHON` packages.
pub fn python() -> Option<PathBuf> {
    python_with("python", &PYTHON)
}

/// Returns a Python interpreter with the `SEARCH` packages.
pub fn python_with_search() -> Option<PathBuf> {
    python_with("python-search", &SEARCH)
}

fn python_with(name: &str, packages: &[&str]) -> Option<PathBuf> {
    if !installed("python3") {
        return None;
    }
    if !Command::new("python3").args(["-c", "import venv, ensurepip"]).status().unwrap().success() {
        skip("python3 has no venv or no pip (Debian: python3-venv)");
        return None;
    }
    let made = made_once(name, packages, |venv| {
        output_of(Command::new("python3").args(["-m", "venv"]).arg(venv));
        output_of(Command::new(venv.join("bin/python")).args(PIP).args(packages));
    });
    Some(made.join("bin/python"))
}

/// Returns a directory with the `ARQ` packages, for the search path of `python`.
pub fn arq(python: &Path) -> PathBuf {
    made_once("arq", &ARQ, |dir| {
        output_of(Command::new(python).args(PIP).arg("--target").arg(dir).args(ARQ));
    })
}

/// Like [`arq`], for Valkey's own client.
pub fn glide(python: &Path) -> PathBuf {
    made_once("glide", &GLIDE, |dir| {
        output_of(Command::new(python).args(PIP).arg("--target").arg(dir).args(GLIDE));
    })
}

/// Returns a directory with the `NODE_JS` packages.
pub fn node_js() -> Option<PathBuf> {
    if !installed("node") || !installed("npm") {
        return None;
    }
    Some(packages("node", &NODE_JS))
}

/// Returns a directory with the `REDIS_OM` package.
pub fn redis_om() -> Option<PathBuf> {
    (installed("node") && installed("npm")).then(|| packages("redis-om", &REDIS_OM))
}

fn packages(name: &str, packages: &[&str]) -> PathBuf {
    made_once(name, packages, |modules| {
        let npm = ["install", "--silent", "--no-audit", "--no-fund", "--prefix"];
        output_of(Command::new("npm").args(npm).arg(modules).args(packages));
    })
}

/// Returns the directory of the Node.js browser driver, and the browser's path.
pub fn browser() -> Option<(PathBuf, PathBuf)> {
    if !installed("node") || !installed("npm") || !installed("chromium") {
        return None;
    }
    let path = env::var_os("PATH").unwrap_or_default();
    let mut places = env::split_paths(&path).map(|dir| dir.join("chromium"));
    let browser = places.find(|place| place.exists()).expect("it has just been run");
    Some((packages("browser", &BROWSER), browser))
}
