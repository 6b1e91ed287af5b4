//! Converts requests to actions.
//!
//! One table (`table.rs`) lists every command with its arity, flags, keys and handler. A handler
//! either replies immediately from connection and node state, or returns an operation for the clerk
//! and the [`Shape`] of its reply. Before the handler runs, the command's keys may cause a redirect
//! (`redirect.rs`).

mod absent;
mod action;
mod answers;
mod archive;
mod args;
mod channels;
mod client;
mod cluster;
mod command;
mod config;
mod connection;
mod connections;
mod error;
pub(crate) mod gateway_call;
mod info;
mod members;
mod membership;
mod monitor;
mod once;
mod redirect;
mod scripts;
mod sentinel;
mod server;
mod shards;
mod slow_log;
mod spec;
mod store;
mod table;
pub mod token;
mod tracking;
pub(crate) mod transaction_state;
mod transactions;
mod users;

pub use crate::settings::Pause;
pub use action::Action;
pub use answers::{Part, Shape};
pub(crate) use channels::push_message;
pub use gateway_call::{Connections, GatewayCall, Selection, Tracking, TrackingMode};
pub(crate) use members::managed;
pub use membership::{ArchiveCall, GroupMembers, Manage, MemberView, MembershipOutcome};
pub(crate) use sentinel::NAME as MASTER;
pub(crate) use shards::administered;
pub use transaction_state::{Transaction, WatchList};

use bytes::Bytes;
use quorate_kvserver::users::CommandTraits;

use crate::resp::Value;
use crate::session::NO_COMMAND;
use crate::{NodeInfo, Session};
use spec::is_of;
use table::TABLE;
use users::Rejection;

/// Commands that affect more than the store and are not allowed in a transaction.
const ALONE: [&str; 12] = [
    "acl",
    "members",
    "shards",
    "client|kill",
    "client|list",
    "client|tracking",
    "client|unblock",
    "latency",
    "monitor",
    "quorate.once",
    "quorate.order",
    "slowlog",
];

/// The subcommands that are allowed in a transaction anyway, because the store executes them.
const NOT_ALONE: [&str; 2] = ["acl|deluser", "acl|setuser"];

/// Returns what ACL rules know of the command or subcommand with these words.
pub fn traits_of(words: &[&'static str]) -> Option<CommandTraits<'static>> {
    let args: Vec<Bytes> = words.iter().copied().map(Bytes::from).collect();
    TABLE.find(&args).ok().map(|spec| spec.traits())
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
    let spec = match TABLE.find(&args) {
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
        return first.unwrap_or_else(|error| {
            transactions::on_unchecked(spec, session);
            refused(session, error)
        });
    }
    match users::check(spec, &args, session, node) {
        Ok(()) => {}
        Err(Rejection::Answer(error)) => return refused(session, error),
        Err(Rejection::End) => return Action::Close,
    }
    if let Some(elsewhere) = redirect::elsewhere(spec, &args, session, node) {
        return refused(session, elsewhere);
    }
    if let Some(mut error) = channels::refused(spec, session) {
        if let (Value::Error(why), "exec") = (&error, spec.name) {
            error =
                Value::error([b"EXECABORT Transaction discarded because of: ", &why[4..]].concat());
        }
        return refused(session, error);
    }
    if node.pauses(false) && transactions::may_write(&TABLE, &args, session, node) {
        return Action::Hold(args);
    }
    let is_shown = !node.monitors.is_empty() && !spec.has_flag("admin");
    let monitor_lines = is_shown.then(|| monitor::line(&args, session, node));
    let is_queued = !["exec", "discard", "multi", "watch", "quit", "reset"].contains(&spec.name);
    let action = match &mut session.transaction {
        Some(_)
            if ALONE.iter().any(|name| is_of(spec, name)) && !NOT_ALONE.contains(&spec.name) =>
        {
            refused(session, error::fixed("ERR Command not allowed inside a transaction"))
        }
        Some(transaction) if is_queued => Action::Answer(transaction.queue(args)),
        _ => TABLE.run(spec, args, session, node),
    };
    // MONITOR shows a retried request only on the retry.
    session
        .outbox
        .monitor_lines
        .extend(monitor_lines.filter(|_| !matches!(action, Action::AskUsers(_) | Action::Hold(_))));
    action
}
