//! ACL, for the users that all nodes share through the log.

use bytes::Bytes;

use super::{
    command::{Run, StoreCommand},
    context::{Answer, Reader, Writer},
    errors,
    scripts::functions::change,
};
use crate::{Value, users};

pub(super) const COMMANDS: &[StoreCommand] =
    &[StoreCommand::new("acl", -2, "server", Run::Read(|_, _| Err(errors::wrong_arity("acl"))))
        .keys(0, 0, 0)
        .since("6.0.0")
        .subcommands(&[
            part("acl|deluser", -3, Run::Write(remove)).says("username...", "Removes users"),
            part("acl|list", 2, Run::Read(list))
                .says("", "Lists each user as the rules that recreate it"),
            part("acl|setuser", -3, Run::Write(set))
                .says("username [rule...]", "Creates a user or changes its permissions"),
        ])
        .says("", "Manages users and their permissions")];

const fn part(name: &'static str, arity: i32, run: Run) -> StoreCommand {
    StoreCommand::new(name, arity, "server", run)
        .keys(0, 0, 0)
        .flags("admin noscript loading stale")
        .since("6.0.0")
}

/// Only gateways ask, to copy the users.
fn list(reader: &Reader<'_>, _: &[Bytes]) -> Answer {
    Ok(Value::Array(reader.store.users().all_lines().map(Value::Bulk).collect()))
}

fn set(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    let changed = writer.store.users_mut().set(&args[2], &args[3..]);
    changed.map(|()| Value::OK).map_err(|error| Value::error(format!("ERR {error}")))
}

fn remove(writer: &mut Writer<'_>, args: &[Bytes]) -> Answer {
    if args[2..].iter().any(|name| name == users::DEFAULT) {
        return Err(Value::error("ERR The 'default' user cannot be removed"));
    }
    change(writer, args, |writer| {
        let removed = args[2..].iter().filter(|name| writer.store.users_mut().remove(name));
        Ok(Value::count(removed.count() as u64))
    })
}
