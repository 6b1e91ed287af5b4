//! Which keys a command accesses, and whether it needs their values.

use super::{
    blocking::NOTHING, context::ALL_SLOTS, key_positions::Keys, keys, single_key, sort,
    sort_options, strings,
};
use crate::{Form, Key, RedisCall, Store, Value, store::Need};

/// Commands that need only a key's existence or version.
const WITHOUT_VALUES: [&str; 5] = ["del", "exists", "touch", "unlink", "version"];
/// Further commands that need only what stays in memory when a value is cold.
const ON_STUBS: [&str; 18] = [
    "copy",
    "expire",
    "expireat",
    "expiretime",
    "memory|usage",
    "move",
    "object|freq",
    "object|idletime",
    "persist",
    "pexpire",
    "pexpireat",
    "pexpiretime",
    "pttl",
    "rename",
    "renamenx",
    "strlen",
    "ttl",
    "type",
];

impl RedisCall {
    /// Whether this runs a script or a function.
    pub fn is_script(&self) -> bool {
        self.whole().is_some_and(|row| row.keys.last == Keys::COUNTED && row.group == "scripting")
    }

    /// Whether the command may access keys that it does not name.
    pub fn may_stray(&self) -> bool {
        self.is_script()
            || self.whole().is_some_and(|row| sort_options::reads_others(row.name, &self.args))
    }

    /// Whether the command reads or changes all keys of some hash slots.
    pub fn is_about_keyspace(&self) -> bool {
        self.command().is_some_and(|command| {
            command.keys.first == 0
                && (command.group == "generic" || self.is_search() || self.drops_documents())
        })
    }

    /// Whether the command covers the keyspace, or changes state that all groups share.
    pub fn concerns_all_groups(&self) -> bool {
        let has_no_keys = self.command().is_some_and(|command| command.keys.first == 0);
        has_no_keys && !self.is_read || self.is_about_keyspace()
    }

    /// Whether the command changes the functions, users or settings of the groups whose hash slots it names.
    pub fn changes_shared_state_by_slots(&self) -> bool {
        !self.is_read && !self.slots.is_empty() && !self.is_about_keyspace()
    }

    /// Whether the command changes the functions, users or settings of the whole store.
    pub fn changes_shared_state(&self) -> bool {
        (self.slots.is_empty() || self.slots.starts_with(ALL_SLOTS))
            && self.concerns_all_groups()
            && !self.is_about_keyspace()
    }

    /// Each named key, and whether the command may need its value.
    pub fn key_uses(&self) -> Vec<(&Key, bool)> {
        let Some(command) = self.command() else { return vec![] };
        let reads = !WITHOUT_VALUES.contains(&command.name);
        let uses = command.keys.uses_in(&self.args).into_iter();
        uses.map(|one| (one.key, reads && !one.uses.starts_with("OW"))).collect()
    }

    /// The named keys whose values the command is likely to read.
    pub(crate) fn value_keys(&self) -> impl Iterator<Item = &Key> {
        let name = self.command().map_or("", |command| command.name);
        let looks = strings::looks_before_writing(name, &self.args);
        let uses = if ON_STUBS.contains(&name) { vec![] } else { self.key_uses() };
        uses.into_iter().filter_map(move |(key, needs_value)| (needs_value || looks).then_some(key))
    }
}

/// Records the keys that a command of an attempt is about to access. Returns its reply if it must not run on this
/// store.
pub(super) fn record(store: &mut Store, call: &RedisCall) -> Option<Value> {
    let name = call.command().map_or("", |command| command.name);
    let looks = store.rules().is_redis_8() && strings::looks_before_writing(name, &call.args);
    // A legacy reply includes the key's version, which a remote call does not report.
    if store.may_call_remotely() && call.form != Form::Old {
        if let Some((key, needs_value)) = single_key::only_key(call) {
            return store.call_at_key(call, key, needs_value || looks);
        }
        if let Some(reply) = single_key::in_steps(store, call) {
            return Some(reply);
        }
    }
    let served = store.served();
    if let Some(access) = store.access_mut() {
        access.moves_deadlines |= matches!(name, "copy" | "rename" | "renamenx");
        // A call without hash slots comes from a script.
        access.is_about_all |= call.slots.is_empty() && call.is_about_keyspace();
    }
    if call.is_about_keyspace() {
        keys::record_reach(store, name, call);
    }
    if name == "swapdb" {
        store.record_all_values();
    } else if single_key::POPS.contains(&name) {
        return (!record_until_found(store, call)).then_some(NOTHING);
    } else if !call.is_script()
        && !call.keys().all(|key| served.contains(&store.slot_of(key).number()))
    {
        for (key, needs_value) in call.key_uses() {
            store.record(key, if needs_value || looks { Need::Whole } else { Need::Version });
        }
    }
    if sort_options::reads_others(name, &call.args) {
        sort::keys_read(store, call).iter().for_each(|key| store.record(key, Need::Whole));
    }
    None
}

/// Records the keys up to the first existing one. Returns false if that key's value was not copied,
/// because the command would then skip to keys that it does not need.
fn record_until_found(store: &mut Store, call: &RedisCall) -> bool {
    for key in call.keys() {
        let exists = |store: &Store| store.entry(store.address(call.database, key)).is_some();
        if exists(store) {
            store.record(key, Need::Whole);
            return exists(store);
        }
        store.record(key, Need::Version);
    }
    true
}
