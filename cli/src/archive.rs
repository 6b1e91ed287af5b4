//! `quorate archive`: starts and stops a store's archive, and reads it.

pub(crate) mod report;
pub(crate) mod source;
pub(crate) mod time;

use std::{
    io::{self, IsTerminal, Write},
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{Args as ClapArgs, Subcommand};
use quorate_archive::{KEEP_MS_MIN, Location, Setting, State, Status};
use quorate_client::{ErrorCode, Value};
use serde_json::json;

use self::source::{Access, When};
use crate::{
    backup::described,
    clock, encryption,
    exit::{Done, Failure, Kind, print, warn},
    new_file::NewFile,
    node_url,
    output::thousands,
    remote::Client,
};

/// The timeout of a request. A node may have to wait for a service that does not answer.
const TIMEOUT: Duration = Duration::from_secs(70);
/// How long a start waits for the first moment, and a stop for the last one.
const PATIENCE: Duration = Duration::from_secs(20);
/// For how long a new archive keeps its moments by default.
const KEEP_MS: u64 = 7 * 86_400_000;
const LOOK: Duration = Duration::from_millis(100);

/// The exit codes, for --help.
pub(crate) const HELP: &str = "Exit codes: 0 done; 1 refused, or the archive is off, behind or has a problem; \
    2 usage; 3 outcome unknown; 4 could not reach the node";

/// `quorate archive`.
#[derive(Debug, ClapArgs)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Action,
    /// Client address of any node
    #[arg(long, value_name = "HOST:PORT", global = true)]
    #[arg(default_value = node_url::default_address(), value_parser = node_url::address)]
    node: String,
    /// Print the result as JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Make the store copy its changes to a place from now on, or change the archive's settings
    Start {
        /// A directory that all nodes have mounted, or s3://BUCKET/PREFIX
        place: PathBuf,
        /// For how many days moments are kept [default: as before, or 7]
        #[arg(long, value_name = "N", value_parser = days)]
        keep_days: Option<u64>,
        /// Begin an archive in a bucket without a key, although its readers then see all data
        #[arg(long, conflicts_with = "encryption_key")]
        no_encryption: bool,
        #[command(flatten)]
        access: Access,
    },
    /// Stop copying; the files stay, and no longer expire
    Stop,
    /// Show the oldest and the newest moment that can be restored
    #[command(after_help = HELP)]
    Status {
        /// Read this archive's files instead of asking a node
        place: Option<PathBuf>,
        #[command(flatten)]
        access: Access,
    },
    /// Find when a flush ran, or when a key changed
    Log(report::Log),
    /// Write a backup of one moment
    Extract {
        /// The archive: a directory, or s3://BUCKET/PREFIX
        place: PathBuf,
        /// The file to create, which must not exist; - is standard output
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
        #[command(flatten)]
        when: When,
        #[command(flatten)]
        access: Access,
    },
}

/// Reads a number of days as milliseconds.
fn days(text: &str) -> Result<u64, String> {
    let ms = text
        .parse::<f64>()
        .ok()
        .filter(|days| *days <= 36_500.0)
        .map(|days| (days * 86_400_000.0) as u64);
    ms.filter(|ms| *ms >= KEEP_MS_MIN)
        .ok_or_else(|| "a number of days up to 36500, such as 30 or 0.5".into())
}

/// Runs `quorate archive`.
pub(crate) fn run(Args { action, node, json }: Args) -> Done {
    match action {
        Action::Start { place, keep_days, no_encryption, access } => {
            start(&node, (&place, keep_days, &access), no_encryption, json)
        }
        Action::Stop => stop(&node, json),
        Action::Status { place: Some(place), access } => {
            report::status_of_files(&place, &access, json)
        }
        Action::Status { place: None, .. } => {
            status(&node).and_then(|status| judge(&status, json, State::Running))
        }
        Action::Log(log) => report::log(log, json),
        Action::Extract { place, out, when, access } => {
            extract((&place, &access, &when), &out, json)
        }
    }
}

/// Sends a subcommand of ARCHIVE. Returns the word and the text of its reply.
fn ask(node: &str, args: &[&[u8]]) -> Result<(Vec<u8>, Vec<u8>), Failure> {
    const ADVICE: &str = "`quorate archive status` shows the present state";
    let reply = Client::connect(node, TIMEOUT)
        .and_then(|mut client| client.ask(&[&[&b"ARCHIVE"[..]], args].concat()));
    match reply.map_err(|error| Failure::of_request(error, ADVICE))? {
        Value::Array(both) => match <[Value; 2]>::try_from(both) {
            Ok([Value::Bytes(word), Value::Bytes(text)]) => Ok((word, text)),
            reply => Err(Failure::refused(format!(
                "{node} may not be a Quorate node: it replied {reply:?}"
            ))),
        },
        Value::Error(text) if ErrorCode::of(&text) == ErrorCode::Indeterminate => {
            Err(Failure::new(Kind::Unknown, format!("the outcome is unknown; {ADVICE}")))
        }
        // The reply repeats the arguments, and with them the secrets.
        Value::Error(text) if text.starts_with("ERR unknown command") => {
            Err(Failure::refused(format!("{node} has no archives: upgrade all nodes")))
        }
        Value::Error(text) => Err(Failure::refused(text.strip_prefix("ERR ").unwrap_or(&text))),
        reply => {
            Err(Failure::refused(format!("{node} may not be a Quorate node: it replied {reply:?}")))
        }
    }
}

fn status(node: &str) -> Result<Status, Failure> {
    serde_json::from_slice(&ask(node, &[b"STATUS"])?.1).map_err(Failure::refused)
}

/// Prints the status, and fails unless it is running or `tolerated`, without problems.
fn judge(status: &Status, json: bool, tolerated: State) -> Done {
    print(json, &report::status_json(status), &report::status_text(status))?;
    let is_well = [State::Running, tolerated].contains(&status.state) && status.problems.is_empty();
    if is_well { Ok(()) } else { Err(Failure::refused("").silent()) }
}

/// Waits until the archive has the present moment, or has a problem. Returns its last status.
fn await_now(node: &str, doing: &str, json: bool) -> Result<Status, Failure> {
    let (begun, mut now) = (clock::now(), status(node)?);
    // A node renews its status twice a second, so only the next one has a time after this call.
    let (stale_ms, mut wanted_ms) = (now.now_ms, u64::MAX);
    if now.state != State::Off && (!json || io::stderr().is_terminal()) {
        let _ = writeln!(io::stderr(), "{doing}");
    }
    while now.state != State::Off
        && now.newest_ms < Some(wanted_ms)
        && now.problems.is_empty()
        && begun.elapsed() < PATIENCE
    {
        clock::pause(LOOK);
        now = status(node)?;
        if now.now_ms != stale_ms {
            wanted_ms = wanted_ms.min(now.now_ms);
        }
    }
    Ok(now)
}

fn start(
    node: &str,
    (place, keep_ms, access): (&Path, Option<u64>, &Access),
    no_encryption: bool,
    json: bool,
) -> Done {
    let (location, key, before) = (access.location(place)?, access.key()?, status(node)?);
    let keep_ms = keep_ms.or(before.place.as_ref().map(|_| before.keep_ms)).unwrap_or(KEEP_MS);
    if matches!(&location, Location::S3(bucket) if bucket.token.is_some()) {
        warn(
            "AWS_SESSION_TOKEN will expire, and the archive then stops. The nodes renew credentials only from \
             AWS_SHARED_CREDENTIALS_FILE or AWS_WEB_IDENTITY_TOKEN_FILE",
        );
    }
    if key.is_some() || matches!(location, Location::S3(_)) {
        encryption::check_private(node).map_err(Failure::usage)?;
    }
    let setting = Setting::new(location, key, keep_ms);
    if setting.exposes_data(before.place.as_deref()) && !no_encryption {
        return Err(Failure::usage(
            "an archive in a bucket needs a key, or its readers see all data. Make one with `openssl rand -hex 32 >archive.key`, \
             and add --encryption-key archive.key; or add --no-encryption",
        ));
    }
    let setting = serde_json::to_vec(&setting)
        .map_err(|_| Failure::usage("the place must be valid UTF-8"))?;
    let (_, warning) = ask(node, &[b"START", &setting])?;
    if !warning.is_empty() {
        warn(&String::from_utf8_lossy(&warning));
    }
    let status = await_now(node, "the archive is started; waiting for its first copy", json)?;
    judge(&status, json, State::Starting)
}

fn stop(node: &str, json: bool) -> Done {
    let last = await_now(node, "waiting for the last writes to be archived", json)?;
    let was_on = ask(node, &[b"STOP"])?.0 == b"done";
    let text = match (last.place.as_ref().filter(|_| was_on), last.newest_ms) {
        (Some(place), Some(ms)) => {
            format!("stopped: {place} has the moments up to {}", time::show(ms))
        }
        (Some(place), None) => format!("stopped: {place} has no complete copy"),
        (None, _) => "the store has no archive".into(),
    };
    print(
        json,
        &json!({ "stopped": was_on, "place": last.place, "newest_ms": last.newest_ms }),
        &text,
    )
}

fn extract(moment: (&Path, &Access, &When), out: &Path, json: bool) -> Done {
    let ((heading, end), bytes) =
        NewFile::at(out)?.write(|file| source::extract(moment, file, json))?;
    let (mut answer, at) = (described(&heading, &end), time::show(heading.taken_ms));
    (answer["file"], answer["file_bytes"], answer["at"]) =
        (json!(out.display().to_string()), json!(bytes), json!(at));
    print(
        json,
        &answer,
        &format!(
            "{}: {} keys as of {at}, {} bytes",
            out.display(),
            thousands(end.keys),
            thousands(bytes)
        ),
    )
}
