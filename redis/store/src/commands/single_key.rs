//! Which commands access a single key, and how some others become such commands. Remote calls and edit lists hold only these.

use bytes::Bytes;

use super::{answers::counted, blocking::waits_us, dispatch::apply};
use crate::{KEY_BYTES_MAX, Key, RedisCall, Store, Value};

/// Commands whose reply is the sum of their replies for each key.
const COUNTING: [&str; 4] = ["del", "exists", "touch", "unlink"];
/// Commands that pop from the first existing key and ignore the remaining keys.
pub(super) const POPS: [&str; 8] =
    ["blmpop", "blpop", "brpop", "bzmpop", "bzpopmax", "bzpopmin", "lmpop", "zmpop"];

/// Returns the key of a command that accesses nothing else, and whether it may need the value.
pub(super) fn only_key(call: &RedisCall) -> Option<(&Key, bool)> {
    let changes_database = matches!(call.command()?.name, "copy" | "move");
    if changes_database || call.may_stray() || is_poll(call) {
        return None;
    }
    let uses = call.key_uses();
    let (key, _) = *uses.first()?;
    let needs_value = uses.iter().any(|(_, needs_value)| *needs_value);
    uses.iter().all(|(other, _)| *other == key).then_some((key, needs_value))
}

/// Whether a blocked client only asks if its command would find data.
fn is_poll(call: &RedisCall) -> bool {
    call.is_read && waits_us(&call.args).is_some()
}

/// Executes a command on several keys as commands on one key each. Returns `None` without any effect if it cannot.
pub(super) fn in_steps(store: &mut Store, call: &RedisCall) -> Option<Value> {
    let (command, args) = (call.command()?, &call.args[..]);
    let is_valid = command.takes(args.len())
        && !is_poll(call)
        && (!command.may_wait || waits_us(args).is_some())
        && call.keys().all(|key| key.len() <= KEY_BYTES_MAX);
    let has_called = || call.keys().any(|key| store.has_called(key));
    if !is_valid || COUNTING.contains(&command.name) && !has_called() {
        return None;
    }
    let mut steps = Steps { store, call };
    Some(match command.name {
        "smove" => steps.smove(&args[1], &args[2], &args[3]),
        "lmove" | "blmove" => steps.lmove(args, is_left(&args[3])?, is_left(&args[4])?),
        "rpoplpush" | "brpoplpush" => steps.lmove(args, false, true),
        name if COUNTING.contains(&name) => steps.count(name, &args[1..]),
        name if POPS.contains(&name) => steps.pop(name, args)?,
        _ => return None,
    })
}

fn is_left(end: &[u8]) -> Option<bool> {
    let is_left = end.eq_ignore_ascii_case(b"left");
    (is_left || end.eq_ignore_ascii_case(b"right")).then_some(is_left)
}

/// The steps of one command. They fail, change their keys and cause events in the same order as the command.
struct Steps<'a> {
    store: &'a mut Store,
    call: &'a RedisCall,
}

impl Steps<'_> {
    fn run(&mut self, name: &'static str, args: &[&Bytes]) -> Value {
        let args = [Bytes::from(name)].into_iter().chain(args.iter().copied().cloned()).collect();
        let RedisCall { database, unix_us, .. } = *self.call;
        apply(self.store, &RedisCall { database, unix_us, ..RedisCall::new(args) })
    }

    fn count(&mut self, name: &'static str, keys: &[Key]) -> Value {
        let counts = keys.iter().filter(|key| self.run(name, &[key]) == Value::Integer(1));
        Value::count(counts.count() as u64)
    }

    fn pop(&mut self, name: &'static str, args: &[Bytes]) -> Option<Value> {
        let (before, keys, after) = match name {
            "lmpop" | "zmpop" | "blmpop" | "bzmpop" => {
                let at = 1 + usize::from(name.starts_with('b'));
                let (keys, behind) = counted(args, at, "").ok().filter(|it| it.1 < args.len())?;
                ([&args[1..at], &["1".into()]].concat(), keys, &args[behind..])
            }
            _ => (vec![], &args[1..args.len() - 1], &args[args.len() - 1..]),
        };
        let found = keys.iter().find(|key| self.run("exists", &[key]) == Value::Integer(1));
        let key = found.or(keys.first())?;
        Some(self.run(name, &Vec::from_iter(before.iter().chain([key]).chain(after))))
    }

    fn smove(&mut self, from: &Key, to: &Key, member: &Bytes) -> Value {
        if self.run("exists", &[from]) == Value::Integer(0) {
            return Value::Integer(0);
        }
        if let wrong_type @ Value::Error(_) = self.run("scard", &[to]) {
            return wrong_type;
        }
        let removed = self.run("srem", &[from, member]);
        if removed == Value::Integer(1) {
            self.run("sadd", &[to, member]);
        }
        removed
    }

    fn lmove(&mut self, args: &[Bytes], is_from_left: bool, is_to_left: bool) -> Value {
        let (from, to) = (&args[1], &args[2]);
        let (index, pop) = if is_from_left { ("0", "lpop") } else { ("-1", "rpop") };
        let element = match self.run("lindex", &[from, &index.into()]) {
            Value::Bulk(element) => element,
            nothing => return nothing,
        };
        match self.run(if is_to_left { "lpush" } else { "rpush" }, &[to, &element]) {
            wrong_type @ Value::Error(_) => wrong_type,
            _ => self.run(pop, &[from]),
        }
    }
}
