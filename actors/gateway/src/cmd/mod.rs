//! Converts requests to actions.
//!
//! One table (`table.rs`) lists every command with its arity, flags, keys and handler. A handler
//! either replies immediately from connection and node state, or returns an operation for the clerk
//! and the [`Shape`] of its reply. Before the handler runs, the command's keys may cause a redirect
//! (`redirect.rs`).

mod answers;
mod args;
mod channels;
mod client;
mod cluster;
mod command;
mod config;
mod connection;
mod connections;
mod error;
mod info;
mod members;
mod monitor;
mod once;
mod redirect;
mod scripts;
mod sentinel;
mod server;
mod shards;
mod slow_log;
mod store;
mod table;
mod tracking;
mod transactions;
mod users;

pub use answers::Shape;
pub(crate) use channels::push_message;
pub use connections::{Connections, Selection};
pub(crate) use members::managed;
pub use members::{GroupMembers, Manage, Managed, MemberView};
pub(crate) use sentinel::NAME as MASTER;
pub(crate) use shards::administered;
pub use tracking::{Counted, Tracking};
pub use transactions::{Part, Transaction, Watching};

use bytes::Bytes;
use quorate_kvserver::{Op, RedisCall};
use quorate_shardmaster::Command;

use crate::resp::Value;
use crate::session::NO_COMMAND;
use crate::{AccessLogCall, NodeInfo, Session, Settings, SlowLogCall};
use table::Spec;
use users::Rejection;

/// The result of parsing a request.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Send this reply immediately.
    Answer(Value),
    /// Send these replies immediately, one per requested item.
    Each(Vec<Value>),
    /// Submit an operation to the clerk.
    Operate {
        /// The operation.
        op: Op,
        /// How to convert its outcome to a reply.
        shape: Shape,
    },
    /// Query the versions of the keys to watch.
    Watch(RedisCall),
    /// Call the shardmaster through the clerk.
    Administer(Command),
    /// Send a membership request to the node.
    Manage(Manage),
    /// Execute a call in the gateway itself.
    Gateway(GatewayCall),
    /// Fetch the latest users from the store, then retry this request.
    AskUsers(Vec<Bytes>),
    /// Wait until CLIENT PAUSE ends, then retry this request.
    Hold(Vec<Bytes>),
    /// No answer (CLIENT REPLY).
    Silence,
    /// Reply `OK` and close the connection.
    Quit,
    /// Close the connection without a reply, because the peer is not a Redis client.
    Close,
}

/// A call that the gateway executes itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GatewayCall {
    /// CLIENT LIST or CLIENT KILL.
    Connections(Connections),
    /// SLOWLOG or LATENCY.
    SlowLog(SlowLogCall),
    /// New node settings from CONFIG SET.
    Configure(Settings),
    /// CLIENT PAUSE; `None` ends the pause.
    Pause(Option<Pause>),
    /// CLIENT TRACKING; `None` turns it off.
    Track(Option<Tracking>),
    /// CLIENT UNBLOCK.
    Unblock {
        /// The blocked connection.
        client: u64,
        /// Whether the client gets an error instead of the timeout reply.
        with_error: bool,
    },
    /// Resets the counters to 0.
    ResetCounters,
    /// Generates a random password.
    Password {
        /// Its length in hexadecimal digits.
        digits: usize,
    },
    /// ACL LOG.
    AccessLog(AccessLogCall),
}

/// An active CLIENT PAUSE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pause {
    /// The end time, in microseconds since 1970.
    pub until_us: u64,
    /// Whether all commands are paused, not only writes.
    pub is_for_all: bool,
}

/// A handler's result: an action, or an error reply.
pub(crate) type ParseResult = Result<Action, Value>;

/// A handler's input: the command, its arguments including the name, the session and the node.
pub(crate) struct Call<'a> {
    spec: &'static Spec,
    args: Vec<Bytes>,
    session: &'a mut Session,
    node: &'a NodeInfo,
}

/// Commands that affect more than the store and are not allowed in a transaction.
const ALONE: [&str; 17] = [
    "acl",
    "psubscribe",
    "punsubscribe",
    "ssubscribe",
    "subscribe",
    "sunsubscribe",
    "unsubscribe",
    "members",
    "shards",
    "client|kill",
    "client|list",
    "client|tracking",
    "client|unblock",
    "latency",
    "monitor",
    "quorate.once",
    "slowlog",
];

/// Whether it is this command or one of its subcommands.
fn is_of(spec: &Spec, name: &str) -> bool {
    spec.name.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
}

/// Parses a request into an action. `args` contains at least the command name.
pub fn read(args: Vec<Bytes>, session: &mut Session, node: &NodeInfo) -> Action {
    let name = args.first().map_or(&[][..], |name| name);
    // This is HTTP from a browser. A web page controls the bytes that follow.
    if name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:") {
        return Action::Close;
    }
    let refused = |session: &mut Session, error: Value| {
        session.transaction.iter_mut().for_each(Transaction::abort);
        Action::Answer(error)
    };
    let spec = match table::find(&args) {
        Ok(spec) => spec,
        Err(error) => {
            session.last_command = NO_COMMAND;
            return refused(session, error);
        }
    };
    (session.last_command, session.last_us) = (spec.name, node.now_us);
    if !spec.takes(args.len()) {
        return refused(session, error::wrong_arity(spec.name));
    }
    if let Some(first) = users::before(spec, &args, session, node) {
        return first.unwrap_or_else(|error| refused(session, error));
    }
    match users::check(spec, &args, session, node) {
        Ok(()) => {}
        Err(Rejection::Answer(error)) => return refused(session, error),
        Err(Rejection::End) => return Action::Close,
    }
    if let Some(elsewhere) = redirect::elsewhere(spec, &args, session, node) {
        return refused(session, elsewhere);
    }
    if let Some(error) = channels::refused(spec, session) {
        return refused(session, error);
    }
    if node.pauses(false) && transactions::may_write(spec, session) {
        return Action::Hold(args);
    }
    let is_shown = !node.monitors.is_empty() && !spec.has_flag("admin");
    let monitor_lines = is_shown.then(|| monitor::line(&args, session, node));
    let is_queued = !["exec", "discard", "multi", "watch", "quit", "reset"].contains(&spec.name);
    let action = match &mut session.transaction {
        Some(_) if ALONE.iter().any(|name| is_of(spec, name)) => {
            refused(session, error::fixed("ERR Command not allowed inside a transaction"))
        }
        Some(transaction) if is_queued => Action::Answer(transaction.queue(args)),
        _ => run(spec, args, session, node),
    };
    // MONITOR shows a retried request only on the retry.
    session.monitor_lines.extend(monitor_lines.filter(|_| !matches!(action, Action::AskUsers(_))));
    action
}

/// Runs the handler of a request that passed the arity check.
fn run(spec: &'static Spec, args: Vec<Bytes>, session: &mut Session, node: &NodeInfo) -> Action {
    let mut call = Call { spec, args, session, node };
    (spec.run)(&mut call).unwrap_or_else(Action::Answer)
}
