//! Copies ACL users.

use bytes::Bytes;
use quorate_rdb::Unsupported;

use super::{
    batch::{Batch, Mode},
    error::Stop,
    replies::{array, bytes},
    report::{Report, show},
    source::Source,
    target::Target,
};

/// Whether Valkey confines a user to some databases. Without that rule, the user would have more rights.
fn is_limited_to_databases(line: &[u8]) -> bool {
    let mut rules = line.split(|byte| b" ()".contains(byte)).skip(2);
    rules.any(|rule| rule.starts_with(b"db=") || rule == b"resetdbs")
        && !line.starts_with(b"user default ")
}

/// Describes each user that [`copy`] leaves out.
pub(super) fn limited_to_databases(source: &mut Source) -> Result<Vec<String>, Stop> {
    let list = source.ask(0, &[b"ACL", b"LIST"])?;
    let lines = array(&list).iter().map(bytes).filter(|line| is_limited_to_databases(line));
    let describe = |line: Bytes| {
        let name = line.split(|byte| *byte == b' ').nth(1).unwrap_or_default();
        format!("user {}, who may use only some databases", show(name))
    };
    Ok(lines.map(describe).collect())
}

pub(super) fn copy(
    source: &mut Source,
    target: &mut Target,
    report: &mut Report,
) -> Result<(), Stop> {
    let reply = target.run(&Batch::of(Mode::Plain, &[b"COMMAND", b"LIST"]))?;
    let commands: Vec<Bytes> = reply.iter().flat_map(array).map(bytes).collect();
    for line in array(&source.ask(0, &[b"ACL", b"LIST"])?).iter().map(bytes) {
        let mut words = line.split(|byte| *byte == b' ').skip(1);
        // The rules of `default` could open a protected store, or lock the import out.
        let Some(name) = words.next().filter(|name| name != b"default") else { continue };
        if is_limited_to_databases(&line) {
            report.omit(
                Unsupported::Command(format!("ACL SETUSER {} db=", name.escape_ascii())),
                None,
            );
            continue;
        }
        let mut args: Vec<&[u8]> = vec![b"ACL", b"SETUSER", name, b"reset"];
        for word in words {
            // A selector may end with a rule about a command.
            let (rule, bracket) = word.split_at(word.len() - usize::from(word.ends_with(b")")));
            args.push(if names_missing_command(rule, &commands) { bracket } else { word });
        }
        args.retain(|arg| !arg.is_empty());
        target.run(&Batch::of(Mode::Plain, &args))?;
    }
    Ok(report.check_omissions()?)
}

/// Whether a rule names a command that the store lacks. The store would refuse such a rule, and
/// omitting it grants nothing.
fn names_missing_command(rule: &[u8], commands: &[Bytes]) -> bool {
    let [b'+' | b'-', name @ ..] = rule else { return false };
    let parent = name.split(|byte| *byte == b'|').next().unwrap_or(name);
    let has_subcommands =
        commands.iter().any(|command| command.starts_with(&[parent, b"|"].concat()));
    // If the command has no subcommands, the part after `|` is an argument.
    let command = if has_subcommands { name } else { parent };
    !name.starts_with(b"@") && !commands.iter().any(|other| other == command)
}
