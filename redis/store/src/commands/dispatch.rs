//! Runs a call: finds its handler and gives it a context.

use super::{
    access,
    blocking::{self, NOTHING},
    command::{Run, StoreCommand},
    context::{ALL_SLOTS, Reader, Writer},
    errors, events, single_key,
};
use crate::{
    Form, RedisCall, Store, Value,
    store::{Loads, changes::Mark},
};

/// Executes a command.
pub fn apply(store: &mut Store, call: &RedisCall) -> Value {
    let was_applying = std::mem::replace(&mut store.is_applying, true);
    let reply = apply_attached(store, call);
    store.is_applying = was_applying;
    reply
}

fn apply_attached(store: &mut Store, call: &RedisCall) -> Value {
    let author = call.attachment.as_ref().and_then(|it| it.author);
    author.into_iter().for_each(|it| store.note_mark(Mark::By(Some(it))));
    let reply = apply_plain(store, call);
    author.into_iter().for_each(|_| store.note_mark(Mark::By(None)));
    reply
}

fn apply_plain(store: &mut Store, call: &RedisCall) -> Value {
    let (user, attachment) = (&call.user, call.attachment.as_deref());
    store.page_out();
    let (time_ms, is_old) = (store.time_ms(), call.form == Form::Old);
    if store.records_access()
        && let Some(reply) = access::record(store, call)
    {
        return reply;
    }
    let may_edit = store.keeps_edit_lists() && !is_old && !call.is_read;
    let only_key = may_edit.then(|| single_key::only_key(call)).flatten();
    if may_edit
        && only_key.is_none()
        && let Some(reply) = single_key::in_steps(store, call)
    {
        return reply;
    }
    if !is_old || call.unix_us > 0 {
        store.expire_for(call);
    }
    let command = match command_of(call) {
        // The replicas of that level did not know the command.
        Ok(command) if call.form == Form::Named && !command.is_known_at(store.level()) => {
            return unknown();
        }
        Ok(command) => command,
        Err(error) => return error,
    };
    match command.run {
        Run::Read(_) | Run::ReadOrWait(_) => read(store, call, time_ms, false),
        Run::Write(run) => {
            if !is_old {
                store.set_clock(call);
            }
            if store.notes_changes() {
                store.name_changes(events::name(command.name), "del");
            }
            let database = store.numbering().stored(call.database);
            let (unix_us, slots) = (call.unix_us, slots_of(call));
            let write = |store: &mut Store| {
                let loads = Loads::default();
                let mut writer =
                    Writer { store, database, unix_us, slots, user, attachment, is_old, loads };
                run(&mut writer, &call.args).unwrap_or_else(|error| error)
            };
            store.mute_writes(!events::wakes_waiters(command.name));
            let reply = match only_key {
                Some((key, _)) => store.edit(call, key, write),
                None => write(store),
            };
            store.mute_writes(false);
            reply
        }
    }
}

/// Executes a command of a transaction or script, without blocking.
pub fn apply_at_once(store: &mut Store, call: &RedisCall) -> Value {
    match apply(store, call) {
        // A push holds the stream ids that the command would block on.
        Value::Push(_) => NOTHING,
        answer => answer,
    }
}

/// Executes a read-only command at log time `time_ms`.
pub fn query(store: &Store, call: &RedisCall, time_ms: u64) -> Value {
    read(store, call, time_ms, true)
}

fn read(store: &Store, call: &RedisCall, time_ms: u64, is_alone: bool) -> Value {
    let (database, unix_us) = (store.numbering().stored(call.database), call.unix_us);
    let now = store.now_for_reply(call, time_ms, !is_alone);
    let (slots, loads) = (slots_of(call), Loads::default());
    let reader = Reader { store, call, database, now, unix_us, slots, is_alone, loads };
    match command_of(call).map(|command| command.run) {
        Ok(Run::Read(run)) => run(&reader, &call.args).unwrap_or_else(|error| error),
        Ok(run) => {
            let readiness = blocking::readiness(&reader, &call.args).filter(|_| call.is_read);
            match (readiness, run) {
                // A blocked client is polling for data.
                (Some(readiness), _) => readiness,
                (None, Run::ReadOrWait(run)) => {
                    run(&reader, &call.args).unwrap_or_else(|error| error)
                }
                _ => Value::error("ERR the command is a write and was sent as a read"),
            }
        }
        Err(error) => error,
    }
}

fn command_of(call: &RedisCall) -> Result<&'static StoreCommand, Value> {
    let command = call.command().ok_or_else(unknown)?;
    match command.takes(call.args.len()) {
        true => Ok(command),
        false => Err(errors::wrong_arity(command.name)),
    }
}

fn unknown() -> Value {
    Value::error("ERR this node does not know the command: run the newest version on all nodes")
}

/// Returns the hash slots that a keyless command covers.
fn slots_of(call: &RedisCall) -> &[(u16, u16)] {
    if call.slots.is_empty() { ALL_SLOTS } else { &call.slots }
}
