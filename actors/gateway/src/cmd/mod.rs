//! Requests to actions: what each command asks for, and how its answer looks.
//!
//! One table (`table.rs`) names every command with its arity, flags and keys, and the function that
//! reads its arguments. Such a function either answers at once, from the connection and the node,
//! or gives an operation for the clerk together with the shape of the answer ([`Shape`]). Before it is
//! called, its keys may lead the client elsewhere (`redirect.rs`).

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
pub(crate) use channels::heard;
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
use users::Barred;

/// What a request leads to.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// This answer, at once.
    Answer(Value),
    /// These answers, at once: one for each thing that was asked.
    Each(Vec<Value>),
    /// An operation for the clerk; its outcome is answered in this shape.
    Operate {
        /// What to do.
        op: Op,
        /// How to answer.
        shape: Shape,
    },
    /// A question for the versions of keys, which the connection is to watch.
    Watch(RedisCall),
    /// A call to the shardmaster, for the clerk to make.
    Administer(Command),
    /// A call about the members, for the node to make.
    Manage(Manage),
    /// A call about this node and its clients, for the gateway to make.
    Gateway(GatewayCall),
    /// The users as the store knows them now; then this request comes again.
    AskUsers(Vec<Bytes>),
    /// Nothing, until CLIENT PAUSE is over; then this request comes again.
    Hold(Vec<Bytes>),
    /// No answer (CLIENT REPLY).
    Silence,
    /// `OK`, and the connection ends.
    Quit,
    /// The connection ends without an answer: what speaks here is no client of ours.
    Close,
}

/// What is asked of the gateway itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GatewayCall {
    /// A question about connections.
    Connections(Connections),
    /// A question about slow commands.
    SlowLog(SlowLogCall),
    /// What CONFIG SET has said of this node.
    Configure(Settings),
    /// Operations wait from now on, or no longer.
    Pause(Option<Pause>),
    /// CLIENT TRACKING; `None`: no longer.
    Track(Option<Tracking>),
    /// CLIENT UNBLOCK.
    Unblock {
        /// The connection that waits.
        client: u64,
        /// It is told so by an error; otherwise as if nothing had come in time.
        with_error: bool,
    },
    /// What is counted begins at 0 again.
    ResetCounters,
    /// A password that nobody can guess.
    Password {
        /// Of so many hexadecimal digits.
        digits: usize,
    },
    /// A question for what was refused to users.
    AccessLog(AccessLogCall),
}

/// How long operations wait (CLIENT PAUSE).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pause {
    /// Until then, in microseconds since 1970.
    pub until_us: u64,
    /// Reads as well, and whatever else is asked.
    pub is_for_all: bool,
}

/// What a command's function gives: an action, or an error to answer.
pub(crate) type Parsed = Result<Action, Value>;

/// A request under way: the command, its arguments with its name, and its connection and node.
pub(crate) struct Call<'a> {
    spec: &'static Spec,
    args: Vec<Bytes>,
    session: &'a mut Session,
    node: &'a NodeInfo,
}

/// Commands that are about more than the store, and cannot stand in a transaction.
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

/// Reads a request, which has at least its name.
pub fn read(args: Vec<Bytes>, session: &mut Session, node: &NodeInfo) -> Action {
    let name = args.first().map_or(&[][..], |name| name);
    // A browser that was led here by a web page; what follows is chosen by that page.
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
        Err(Barred::Answer(error)) => return refused(session, error),
        Err(Barred::End) => return Action::Close,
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
    let seen = is_shown.then(|| monitor::line(&args, session, node));
    let is_queued = !["exec", "discard", "multi", "watch", "quit", "reset"].contains(&spec.name);
    let action = match &mut session.transaction {
        Some(_) if ALONE.iter().any(|name| is_of(spec, name)) => {
            refused(session, error::fixed("ERR Command not allowed inside a transaction"))
        }
        Some(transaction) if is_queued => Action::Answer(transaction.queue(args)),
        _ => run(spec, args, session, node),
    };
    // One that comes again is shown then.
    session.seen.extend(seen.filter(|_| !matches!(action, Action::AskUsers(_))));
    action
}

/// Carries out a request that has the right number of arguments.
fn run(spec: &'static Spec, args: Vec<Bytes>, session: &mut Session, node: &NodeInfo) -> Action {
    let mut call = Call { spec, args, session, node };
    (spec.run)(&mut call).unwrap_or_else(Action::Answer)
}
