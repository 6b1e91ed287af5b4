//! The table of commands.

use std::sync::LazyLock;

use super::{
    bits, blocking, by_name::ByName, command::StoreCommand, conditions, config, counters, dump,
    expiry, field_access, field_expiry, geo, hashes, hyperloglog, json, json_types, keys, lists,
    numbers, scripts, search, sets, sort, sorted_sets, stream_acks, stream_groups, stream_info,
    stream_producers, streams, strings, users, versions,
};

static TABLE: LazyLock<ByName<StoreCommand>> = LazyLock::new(|| {
    let families = [
        expiry::COMMANDS,
        strings::COMMANDS,
        conditions::COMMANDS,
        counters::COMMANDS,
        versions::COMMANDS,
        hashes::COMMANDS,
        field_expiry::COMMANDS,
        field_access::COMMANDS,
        lists::COMMANDS,
        sets::COMMANDS,
        sort::COMMANDS,
        sorted_sets::COMMANDS,
        streams::COMMANDS,
        stream_groups::COMMANDS,
        stream_acks::COMMANDS,
        stream_info::COMMANDS,
        stream_producers::COMMANDS,
        blocking::COMMANDS,
        bits::COMMANDS,
        hyperloglog::COMMANDS,
        geo::COMMANDS,
        keys::COMMANDS,
        scripts::COMMANDS,
        scripts::functions::COMMANDS,
        config::COMMANDS,
        dump::COMMANDS,
        users::COMMANDS,
        json::COMMANDS,
        json_types::COMMANDS,
        search::COMMANDS,
    ];
    let rows = families.into_iter().flatten().map(|command| {
        let (number, may_wait) = (numbers::of(command.name), command.flags.contains("blocking"));
        let row = StoreCommand { number, may_wait, ..*command };
        // The table lives as long as the process.
        (command.name, &*Box::leak(Box::new(row)))
    });
    ByName::new(rows)
});

/// Every command, in the order of their names.
pub fn all() -> impl ExactSizeIterator<Item = &'static StoreCommand> {
    TABLE.all()
}

/// Looks up a command by name, ignoring case.
pub fn find(name: &[u8]) -> Option<&'static StoreCommand> {
    TABLE.find(name)
}

static BY_NUMBER: LazyLock<Vec<Option<&'static StoreCommand>>> =
    LazyLock::new(|| numbers::NAMES.iter().map(|name| find(name.as_bytes())).collect());

/// The command that has this number.
pub fn numbered(number: u16) -> Option<&'static StoreCommand> {
    BY_NUMBER.get(usize::from(number)).copied()?
}
