//! The errors of an import.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use quorate_client::{ErrorCode, Value};
use quorate_kvserver::Database;

use super::report::show;
use crate::{output::thousands, remote::RequestError};

/// The advice to print if the source may have less data than the store.
const COPY_STAYS: &str = "Redis may have lost its data, so the copy stays. To keep it, run `DEL quorate:import` at Quorate, and point \
    your programs there. To discard it, run FLUSHALL at Quorate, and import again";

/// Why an import has failed.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct Error(pub(super) Fatal);

/// What an [`Error`] means for the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The arguments are wrong.
    Usage,
    /// Redis or Quorate is unavailable.
    Unreachable,
    /// The store holds a part of the data, and `--continue` resumes the import.
    Unfinished,
    /// The import cannot go on for another reason.
    Refused,
}

impl Error {
    /// Classifies the error.
    pub fn kind(&self) -> ErrorKind {
        match self.0 {
            Fatal::NeedsServer
            | Fatal::NeedsFile
            | Fatal::InvalidUrl
            | Fatal::Tls(_)
            | Fatal::WhichMaster { .. } => ErrorKind::Usage,
            Fatal::Interrupted(_)
            | Fatal::Target(TargetError::Request(
                RequestError::Unreachable(_) | RequestError::NoAnswer(_),
            )) => ErrorKind::Unreachable,
            Fatal::Unfinished(_) => ErrorKind::Unfinished,
            _ => ErrorKind::Refused,
        }
    }
}

pub(super) type Done = Result<(), Fatal>;
pub(super) type BoxedError = Box<dyn std::error::Error + Send + Sync>;

/// A reason to stop following a server.
#[derive(Debug, thiserror::Error)]
pub(super) enum Stop {
    #[error(transparent)]
    Reconnect(#[from] Interruption),
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

/// A failure at the source that reconnecting may fix.
#[derive(Debug, thiserror::Error)]
pub(super) enum Interruption {
    #[error(transparent)]
    Request(RequestError),
    #[error("Redis at {address} cannot be reached: {error}")]
    Unreachable { address: String, error: io::Error },
    #[error("Redis at {address} replied: {error}")]
    Reply { address: String, error: String },
    #[error("Redis at {0} is shutting down")]
    ShuttingDown(String),
    #[error("{0} is not a master; name the server that takes the writes, or a Sentinel")]
    NotAMaster(String),
    #[error("{0} has become a master too, and may take writes; wait until the failover is over")]
    SecondMaster(String),
    #[error("the Sentinel at {address} reports a failover of {master}; wait until it is over")]
    Failover { address: String, master: String },
    #[error("some slots of the Redis Cluster have no master")]
    SlotsUnowned,
    #[error("the Redis Cluster is moving a slot; wait, or run `redis-cli --cluster fix`")]
    SlotMoves,
    #[error("the masters of the Redis Cluster have changed")]
    MastersChanged,
    #[error("the replication from {address} has ended: {error}")]
    LinkEnded { address: String, error: io::Error },
    #[error("the replication has ended")]
    ReplicationEnded,
    #[error("{} at Redis requires a new snapshot", .0.escape_ascii())]
    NeedsSnapshot(Bytes),
}

/// A failure that needs the operator.
#[derive(Debug, thiserror::Error)]
pub(super) enum Fatal {
    // The arguments.
    #[error("--users, --switch, --scan and --master-name need a redis:// address")]
    NeedsServer,
    #[error("--until-damage needs a file")]
    NeedsFile,
    #[error(
        "the source must look like redis://USER:PASSWORD@HOST:PORT or rediss://..; the import takes all databases, so name none but 0"
    )]
    InvalidUrl,
    #[error("check --source-ca, --source-cert and --source-key: {0}")]
    Tls(BoxedError),
    #[error(
        "the Sentinel at {sentinel} watches the masters [{names}]; choose one with --master-name"
    )]
    WhichMaster { sentinel: String, names: String },

    // A file.
    #[error("{0}: {1}")]
    File(PathBuf, BoxedError),
    #[error("{0}: {1}; nothing was written. --until-damage imports what precedes it")]
    Damaged(PathBuf, quorate_rdb::Error),
    #[error(
        "{0}: the directory needs exactly one *.manifest; name Redis' appendonlydir, or a file"
    )]
    NoManifest(PathBuf),
    #[error("{0}: the manifest names no file")]
    EmptyManifest(PathBuf),
    #[error("{0}: line {1} of the manifest is invalid")]
    InvalidManifest(PathBuf, usize),

    // The source.
    #[error(transparent)]
    Interrupted(Interruption),
    #[error("Redis at {address} replied: {error}")]
    Reply { address: String, error: String },
    #[error("Redis at {address} replied: {error} Put the password into REDISCLI_AUTH")]
    NoAuth { address: String, error: String },
    #[error("the import would fail:\n  {}", .0.join("\n  "))]
    Check(Vec<String>),
    #[error("the server's INFO lacks {0}; import an RDB file instead")]
    InfoLacks(String),
    #[error("the server's reply about a key has an unexpected form")]
    KeyReply,
    #[error("the server's reply to SCAN has an unexpected form")]
    ScanReply,
    #[error("the DUMP of key {} cannot be read: {error}", show(.key))]
    Dump { key: Bytes, error: quorate_rdb::Error },
    #[error("the snapshot cannot be saved: {0}; set TMPDIR to a directory with room for it")]
    SnapshotUnsaved(io::Error),
    #[error("the snapshot of Redis cannot be read: {0}")]
    SnapshotUnreadable(quorate_rdb::Error),
    #[error("Quorate cannot take this:\n  {}\nAdd --skip to leave it out", .0.join("\n  "))]
    Unsupported(Vec<String>),
    #[error(
        "Redis at {address} has {} bytes free below `maxmemory`, and the import would make it fill a backlog of {} \
         bytes, at the cost of its keys. Lower `repl-backlog-size`, or raise `maxmemory`",
        thousands(*.room), thousands(*.backlog)
    )]
    NoRoom { address: String, room: u64, backlog: u64 },
    #[error(
        "Redis has evicted {} keys and has {} left, so the import stops before it deletes more of the copy. Check \
         `maxmemory` and `repl-backlog-size` at Redis. A resumed import deletes those keys",
        thousands(*.total), thousands(*.left)
    )]
    Evicted { total: u64, left: u64 },
    #[error(
        "Redis at {0} was restarted or replaced, and cannot show that it has all writes that Quorate has. {COPY_STAYS}"
    )]
    Replaced(String),
    #[error("Redis now has {keys} keys and Quorate has {present}. {COPY_STAYS}")]
    Shrunk { keys: u64, present: u64 },

    // The store.
    #[error(transparent)]
    Target(#[from] TargetError),
    #[error("{0}; tried for {ms} ms (--wait-ms)", ms = .1.as_millis())]
    GaveUp(TargetError, Duration),
    #[error(
        "this node redirects its clients; remove `redirect` from its node.toml until the import is finished"
    )]
    Redirects,
    #[error(
        "the store holds an unfinished import; add --continue to resume it, unless programs already write to the store"
    )]
    HoldsImport,
    #[error("the store was flushed, or another import has taken over; this one stops")]
    TakenOver,
    #[error(
        "an import needs an empty store, and this one holds {} keys; nothing was written",
        thousands(*.0)
    )]
    NotEmpty(u64),
    #[error("{0:?} is not a number of keys")]
    NotACount(Value),

    #[error(
        "INFO lists no database, so the import needs SELECT and DBSIZE to find the keys: {0}. Allow them, or import an RDB file"
    )]
    Uncounted(Box<Fatal>),

    // The switch.
    #[error(
        "Redis has at least {keys} keys, but SCAN has returned only {scanned}. Keep Redis running, and import its RDB file"
    )]
    Unscanned { keys: u64, scanned: u64 },
    #[error("programs still write to Redis ({0}). Stop them")]
    Writers(String),
    #[error(
        "Sentinels watch Redis, and none confirms that it is still the master: {}. Put their password into \
         SENTINEL_AUTH, or stop them",
        .0.as_ref().map_or("none has announced itself".into(), ToString::to_string)
    )]
    Unconfirmed(Option<Box<Stop>>),
    #[error(
        "a server has left the replication, and may take writes as a master: {0}. Make sure that it does not; a \
         resumed import ignores it"
    )]
    ServerLeft(Box<Stop>),
    #[error(
        "a Sentinel may promote the replica {address}, and the import cannot end its writes: {why}. Give the \
         import the same login there, or stop the Sentinels"
    )]
    Unfenced { address: String, why: Box<Stop> },
    #[error("the replicas of Redis have changed during the switch, as in a failover")]
    ReplicasChanged,
    #[error(
        "key {} of database {} differs between Redis and Quorate",
        show(.key), .database.number()
    )]
    KeyDiffers { database: Database, key: Bytes },
    #[error(
        "Quorate did not catch up while Redis paused for {0:?}; switch when there are fewer writes"
    )]
    PauseEnded(Duration),
    #[error(
        "database {} has {keys} keys in Redis and {count} in Quorate; remove what other programs have written to Quorate",
        .database.number()
    )]
    CountDiffers { database: Database, keys: u64, count: u64 },
    #[error("{0}. Quorate has all data, and Redis takes no writes")]
    MarkerStays(Box<Fatal>),

    #[error("{0}\nThe import is unfinished. Add --continue to resume it")]
    Unfinished(Box<Fatal>),
}

/// Why one attempt to send a batch to the store has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum TargetError {
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("Quorate replied: {0}")]
    Select(String),
    /// `command` is the name and the first argument, ready to print.
    #[error("Quorate replied to {command}: {error}")]
    Reply { command: String, error: String },
}

impl Fatal {
    pub(super) fn of_file(
        path: &Path,
        error: impl std::error::Error + Send + Sync + 'static,
    ) -> Fatal {
        Fatal::File(path.into(), error.into())
    }
}

impl Stop {
    /// Classifies an error reply of Redis.
    pub(super) fn of_reply(address: &str, reply: &str) -> Stop {
        let (address, error) = (address.into(), reply.into());
        match ErrorCode::of(reply) {
            ErrorCode::Loading
            | ErrorCode::Busy
            | ErrorCode::ClusterDown
            | ErrorCode::TryAgain
            | ErrorCode::Moved(_)
            | ErrorCode::Ask => Interruption::Reply { address, error }.into(),
            ErrorCode::NoAuth => Fatal::NoAuth { address, error }.into(),
            _ => Fatal::Reply { address, error }.into(),
        }
    }
}

impl From<RequestError> for Stop {
    fn from(error: RequestError) -> Stop {
        Interruption::Request(error).into()
    }
}

impl From<Stop> for Fatal {
    fn from(stop: Stop) -> Fatal {
        match stop {
            Stop::Reconnect(why) => Fatal::Interrupted(why),
            Stop::Fatal(fatal) => fatal,
        }
    }
}
