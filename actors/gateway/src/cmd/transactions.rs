//! MULTI, EXEC and related commands. The gateway queues a transaction and sends it to the store as
//! one operation.

use std::borrow::Cow;

use bytes::Bytes;
use quorate_kvserver::{Op, RedisCall, commands::scripts::only_reads};

use super::{
    Action, GatewayCall, Part, Shape, Transaction, WatchList,
    action::ParseResult,
    error,
    spec::{Call, Spec, Table},
    users,
};
use crate::{NodeInfo, Session, resp::Value};

pub(super) const COMMANDS: &[Spec] = &[
    transaction("discard", 1, discard)
        .flags("noscript loading stale fast allow_busy")
        .since("2.0.0")
        .says("", "Ends a transaction without effect"),
    transaction("exec", 1, exec)
        .flags("noscript loading stale skip_slowlog")
        .since("1.2.0")
        .says("", "Executes the queued commands atomically"),
    transaction("multi", 1, multi)
        .flags("noscript loading stale fast allow_busy")
        .since("1.2.0")
        .says("", "Begins a transaction"),
    transaction("unwatch", 1, unwatch)
        .flags("noscript loading stale fast allow_busy")
        .since("2.2.0")
        .says("", "Stops watching all keys"),
    transaction("watch", -2, watch)
        .flags("noscript loading stale fast allow_busy")
        .keys(1, -1, 1)
        .uses(&["RO"])
        .since("2.2.0")
        .says("key...", "Makes the next transaction fail if one of these keys changes first"),
];

/// Whether CLIENT PAUSE WRITE delays a command: it may change keys or publish to other nodes.
pub(super) fn may_write(table: &Table, args: &[Bytes], session: &Session, node: &NodeInfo) -> bool {
    let may_write =
        |args: &[Bytes]| match (table.find(args).map(|spec| (spec.name, spec)), args.get(1)) {
            (Ok(("eval", _)), Some(text)) => !only_reads(text),
            (Ok(("evalsha", _)), Some(name)) => {
                node.scripts.text(name).is_none_or(|it| !only_reads(&it))
            }
            (Ok((name, spec)), _) => {
                spec.has_flag("write") || ["fcall", "publish", "spublish"].contains(&name)
            }
            (Err(_), _) => false,
        };
    match &session.transaction {
        Some(transaction) if args[0].eq_ignore_ascii_case(b"exec") => {
            transaction.commands().iter().any(|args| may_write(args))
        }
        _ => may_write(args),
    }
}

/// Handles a command that is refused because the users are not loaded. The client may have
/// pipelined further commands.
pub(super) fn on_unchecked(spec: &Spec, session: &mut Session) {
    match spec.name {
        "watch" => session.watched.add(None),
        "exec" => (session.transaction, session.watched) = Default::default(),
        _ => {}
    }
}

const fn transaction(
    name: &'static str,
    arity: i32,
    run: fn(&mut Call<'_>) -> ParseResult,
) -> Spec {
    Spec::new(name, arity, "transactions", run)
}

fn multi(call: &mut Call<'_>) -> ParseResult {
    if call.session.transaction.is_some() {
        return Err(error::fixed("ERR MULTI calls can not be nested"));
    }
    call.session.transaction = Some(Transaction::default());
    Ok(Action::Answer(Value::OK))
}

fn exec(call: &mut Call<'_>) -> ParseResult {
    let Some(transaction) = &call.session.transaction else {
        return Err(error::fixed("ERR EXEC without MULTI"));
    };
    if call.session.watched.is_awaited() {
        return Ok(Action::Hold(call.args.clone()));
    }
    // A queued login needs the latest users, and the commands after it depend on its result.
    let is_login =
        |args: &Vec<Bytes>| call.table.find(args).is_ok_and(|spec| spec.has_flag("no_auth"));
    if call.session.asked_users.is_none() && transaction.commands().iter().any(is_login) {
        return Ok(Action::AskUsers(call.args.clone()));
    }
    let transaction = call.session.transaction.take().unwrap_or_default();
    let watched = std::mem::take(&mut call.session.watched);
    let Some(commands) = transaction.into_commands() else {
        return Err(error::fixed("EXECABORT Transaction discarded because of previous errors."));
    };
    let Some(conditions) = watched.into_conditions() else {
        return Ok(Action::Answer(Value::NullArray));
    };
    // If a watched key has changed, SELECT and AUTH must be rolled back too.
    if !conditions.is_empty() {
        let Session { database, protocol, identity, subscriptions, .. } = &*call.session;
        call.session.before_exec =
            Some(Box::new((*database, *protocol, identity.clone(), subscriptions.clone())));
    }
    let (mut parts, mut ops, mut node) = (vec![], vec![], Cow::Borrowed(call.node));
    let before = std::mem::take(&mut call.session.outbox.published);
    let (mut counted, mut own_bytes) = (0, 0);
    for args in commands {
        // The node learns of subscriptions after the transaction, but its commands count them at once.
        if ["PUBLISH", "SPUBLISH", "PUBSUB"]
            .iter()
            .any(|it| args[0].eq_ignore_ascii_case(it.as_bytes()))
        {
            for (subject, listens) in &call.session.subscriptions.changes()[counted..] {
                node.to_mut().channels.set(call.session.id, subject, *listens);
                counted += 1;
            }
        }
        let action = match call.table.find(&args) {
            Ok(spec) => match users::check(spec, &args, call.session, &node) {
                Ok(()) if spec.name == "ssubscribe" => Action::Answer(error::fixed(
                    "ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client",
                )),
                Ok(()) => call.table.run(spec, args, call.session, &node),
                Err(_) => {
                    call.session
                        .outbox
                        .refused
                        .last_mut()
                        .into_iter()
                        .for_each(|it| it.context = "multi");
                    Action::Answer(error::fixed(
                        "NOPERM the rules of this user have changed since the command was queued",
                    ))
                }
            },
            Err(error) => Action::Answer(error),
        };
        parts.push(match action {
            Action::Answer(mut value) => {
                let bytes = value.weight() + 64 * value.elements();
                // Short replies stay, so only descriptions such as those of `COMMAND` are left out.
                match own_bytes + bytes > crate::limits::OWN_REPLIES_BYTES_MAX && bytes > 1024 {
                    true => value = error::fixed("ERR the replies of the transaction are too long together: ask for less"),
                    false => own_bytes += bytes,
                }
                // The messages are published only if EXEC takes effect.
                let published = std::mem::take(&mut call.session.outbox.published);
                Part::Known(match published.is_empty() {
                    true => value,
                    false => Value::Telling(Box::new(value), published),
                })
            }
            Action::Operate { op, shape } => {
                ops.push(op);
                Part::Stored(shape)
            }
            Action::Gateway(own) => {
                if let GatewayCall::Configure(settings) = own {
                    node.to_mut().settings = settings;
                }
                call.session.outbox.own_calls.push(own);
                Part::Known(Value::OK)
            }
            // Several confirmations get an array of their own. Redis would send more elements than it has announced.
            Action::Each(mut values) if values.len() == 1 => Part::Known(values.remove(0)),
            Action::Each(values) => Part::Known(Value::Array(values)),
            _ => Part::Known(Value::OK),
        });
    }
    call.session.outbox.published = before;
    if ops.is_empty() && conditions.is_empty() {
        let known = parts.into_iter().filter_map(|part| match part {
            Part::Known(value) => Some(value),
            Part::Stored(_) => None,
        });
        let mut answer = Value::Array(known.collect());
        call.session.outbox.published.extend(answer.take_published());
        return Ok(Action::Answer(answer));
    }
    Ok(Action::Operate { op: Op::Atomic { conditions, ops }, shape: Shape::Each(parts) })
}

fn discard(call: &mut Call<'_>) -> ParseResult {
    if call.session.transaction.take().is_none() {
        return Err(error::fixed("ERR DISCARD without MULTI"));
    }
    unwatch(call)
}

fn unwatch(call: &mut Call<'_>) -> ParseResult {
    call.session.watched = WatchList::default();
    Ok(Action::Answer(Value::OK))
}

fn watch(call: &mut Call<'_>) -> ParseResult {
    if call.session.transaction.is_some() {
        return Err(error::fixed("ERR WATCH inside MULTI is not allowed"));
    }
    call.check_lengths()?;
    let mut args = std::mem::take(&mut call.args);
    args[0] = Bytes::from_static(b"version");
    let database = call.session.database;
    Ok(Action::Watch(RedisCall { database, ..RedisCall::new(args) }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cmd::read;

    /// Sends commands and returns the first word of each reply. A command with the prefix `!` runs
    /// on a node that cannot fetch the users.
    fn replies(commands: &[&str]) -> Vec<String> {
        let (known, mut unknown) = (NodeInfo::default(), NodeInfo::default());
        unknown.access.on_store_lost();
        let mut session = Session::new(1, "1.2.3.4:5".into(), String::new(), 0);
        session.asked_users = Some(false);
        let reply = |command: &&str| {
            let (words, node) =
                command.strip_prefix('!').map_or((*command, &known), |words| (words, &unknown));
            let args = words.split(' ').map(|word| word.to_string().into()).collect();
            match read(args, &mut session, node) {
                Action::Answer(Value::Simple(text) | Value::Error(text)) => {
                    String::from_utf8_lossy(&text).split(' ').take(1).collect()
                }
                Action::Answer(Value::NullArray) => "nil".into(),
                _ => "executed".into(),
            }
        };
        commands.iter().map(reply).collect()
    }

    #[test]
    fn transaction_stays_atomic_while_the_acl_is_unavailable() {
        for (commands, expected) in [
            (["!multi", "incr a", "incr b", "exec"], ["OK", "QUEUED", "QUEUED", "executed"]),
            (["!multi", "!incr a", "incr b", "exec"], ["OK", "CLUSTERDOWN", "QUEUED", "EXECABORT"]),
            (["multi", "incr a", "!exec", "incr b"], ["OK", "QUEUED", "CLUSTERDOWN", "executed"]),
            (["!watch a", "multi", "incr a", "exec"], ["CLUSTERDOWN", "OK", "QUEUED", "nil"]),
        ] {
            assert_eq!(replies(&commands), expected, "{commands:?}");
        }
    }
}
