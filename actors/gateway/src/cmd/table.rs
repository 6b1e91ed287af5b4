//! The command table. It drives parsing, arity checks, COMMAND and HELP.

use std::sync::LazyLock;

use bytes::Bytes;
pub(super) use quorate_kvserver::commands::Keys;
use quorate_kvserver::{commands::ByName, users::CommandTraits};

use super::{Call, ParseResult, error};
use super::{
    channels, client, cluster, command, config, connection, info, members, monitor, once, scripts,
    sentinel, server, shards, slow_log, store, transactions, users,
};
use crate::resp::Value;

/// A command, or a subcommand.
pub(super) struct Spec {
    /// In lower case; a subcommand as `client|id`.
    pub(super) name: &'static str,
    /// The number of arguments, including the name. A negative arity is a minimum.
    pub(super) arity: i32,
    /// Redis' command flags, separated by spaces.
    pub(super) flags: &'static str,
    /// The positions of its keys.
    pub(super) keys: Option<Keys>,
    /// Its command group.
    pub(super) group: &'static str,
    /// The Redis version that introduced it, or the Quorate version for Quorate's own commands.
    pub(super) since: &'static str,
    /// A one-line description.
    pub(super) summary: &'static str,
    /// Its arguments, optional ones in brackets, with `...` after one that may be repeated.
    pub(super) syntax: &'static str,
    /// Its subcommands.
    pub(super) subcommands: &'static [Spec],
    /// The handler.
    pub(super) run: fn(&mut Call<'_>) -> ParseResult,
}

impl Spec {
    /// Creates a command with the defaults: no keys, no syntax, and the first Redis version.
    pub(super) const fn new(
        name: &'static str,
        arity: i32,
        group: &'static str,
        run: fn(&mut Call<'_>) -> ParseResult,
    ) -> Spec {
        let (flags, since, summary, syntax) = ("", "1.0.0", "", "");
        Spec {
            name,
            arity,
            flags,
            keys: None,
            group,
            since,
            summary,
            syntax,
            subcommands: &[],
            run,
        }
    }

    /// Creates a command that only groups subcommands.
    pub(super) const fn container(
        name: &'static str,
        group: &'static str,
        subcommands: &'static [Spec],
    ) -> Spec {
        Spec { subcommands, ..Spec::new(name, -2, group, without_subcommand) }
    }

    /// Creates the HELP subcommand.
    pub(super) const fn help(name: &'static str, group: &'static str) -> Spec {
        Spec::new(name, 2, group, help).flags("loading stale").says("", "Prints this help")
    }

    pub(super) const fn flags(self, flags: &'static str) -> Spec {
        Spec { flags, ..self }
    }

    /// Sets the key positions, as in `first last step` of COMMAND.
    pub(super) const fn keys(self, first: usize, last: i64, step: usize) -> Spec {
        Spec { keys: Some(Keys::new(first, last, step)), ..self }
    }

    /// Narrows how the command accesses its keys; see [`Keys::uses`].
    pub(super) const fn uses(self, uses: &'static [&'static str]) -> Spec {
        match self.keys {
            Some(keys) => Spec { keys: Some(Keys { uses, ..keys }), ..self },
            None => self,
        }
    }

    pub(super) const fn since(self, since: &'static str) -> Spec {
        Spec { since, ..self }
    }

    /// Sets the syntax and the summary.
    pub(super) const fn says(self, syntax: &'static str, summary: &'static str) -> Spec {
        Spec { syntax, summary, ..self }
    }

    pub(super) const fn subcommands(self, subcommands: &'static [Spec]) -> Spec {
        Spec { subcommands, ..self }
    }

    /// Whether it takes this many arguments, its name included.
    pub(super) fn takes(&self, args: usize) -> bool {
        let wanted = self.arity.unsigned_abs() as usize;
        // A subcommand's arity counts the name of its command, too.
        if self.arity < 0 { args >= wanted } else { args == wanted }
    }

    /// The keys among a request's arguments, its name included.
    pub(super) fn keys_of<'a>(
        &self,
        args: &'a [Bytes],
    ) -> impl Iterator<Item = &'a Bytes> + use<'a> {
        self.keys.into_iter().flat_map(|keys| keys.of(args))
    }

    /// The last part of the name.
    pub(super) fn short_name(&self) -> &'static str {
        self.name.rsplit('|').next().unwrap_or(self.name)
    }

    pub(super) fn has_flag(&self, flag: &str) -> bool {
        self.flags.split(' ').any(|word| word == flag)
    }

    /// The properties that ACL rules match.
    pub(super) fn traits(&self) -> CommandTraits<'static> {
        let Spec { name, flags, group, .. } = *self;
        CommandTraits { name, flags, group, is_container: !self.subcommands.is_empty() }
    }

    /// The subcommand of this name.
    pub(super) fn subcommand(&self, name: &[u8]) -> Option<&'static Spec> {
        self.subcommands.iter().find(|sub| name.eq_ignore_ascii_case(sub.short_name().as_bytes()))
    }
}

/// Every command, by name.
static TABLE: LazyLock<ByName<Spec>> = LazyLock::new(|| {
    let families = [
        transactions::COMMANDS,
        once::COMMANDS,
        scripts::COMMANDS,
        connection::COMMANDS,
        channels::COMMANDS,
        client::COMMANDS,
        command::COMMANDS,
        config::COMMANDS,
        info::COMMANDS,
        cluster::COMMANDS,
        shards::COMMANDS,
        members::COMMANDS,
        monitor::COMMANDS,
        server::COMMANDS,
        sentinel::COMMANDS,
        slow_log::COMMANDS,
        users::COMMANDS,
    ];
    // A command in both tables uses the gateway's handler, which runs before the store's.
    let rows = STORE.iter().chain(families.into_iter().flatten());
    ByName::new(rows.map(|spec| (spec.name, spec)))
});

static STORE: LazyLock<Vec<Spec>> = LazyLock::new(|| store::specs().collect());

/// Every command, in the order of their names.
pub(super) fn all() -> impl ExactSizeIterator<Item = &'static Spec> {
    TABLE.all()
}

/// Finds a command by name, ignoring case.
pub(super) fn command(name: &[u8]) -> Option<&'static Spec> {
    TABLE.find(name)
}

/// Finds a request's command or subcommand, or returns the error reply.
pub(super) fn find(args: &[Bytes]) -> Result<&'static Spec, Value> {
    let name = args.first().map_or(&[][..], |name| name);
    let spec = command(name).ok_or_else(|| error::unknown_command(args))?;
    match args.get(1) {
        Some(name) if !spec.subcommands.is_empty() => {
            spec.subcommand(name).ok_or_else(|| error::unknown_subcommand(spec.name, name))
        }
        _ => Ok(spec),
    }
}

/// The command or subcommand of a name such as `client|id`.
pub(super) fn by_full_name(name: &[u8]) -> Option<&'static Spec> {
    let mut parts = name.splitn(2, |&byte| byte == b'|');
    let spec = command(parts.next()?)?;
    parts.next().map_or(Some(spec), |sub| spec.subcommand(sub))
}

/// A container never runs, because its arity requires a subcommand.
fn without_subcommand(call: &mut Call<'_>) -> ParseResult {
    Err(error::wrong_arity(call.spec.name))
}

fn help(call: &mut Call<'_>) -> ParseResult {
    let name = call.spec.name.split('|').next().unwrap_or_default();
    let subcommands = command(name.as_bytes()).map_or(&[][..], |spec| spec.subcommands);
    let heading =
        format!("{} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:", name.to_uppercase());
    let lines = subcommands.iter().flat_map(|sub| {
        let usage = format!("{} {}", sub.short_name().to_uppercase(), sub.syntax);
        [usage.trim_end().to_owned(), format!("    {}.", sub.summary)]
    });
    let lines = std::iter::once(heading).chain(lines);
    Ok(super::Action::Answer(Value::Array(lines.map(|line| Value::Simple(line.into())).collect())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn everything() -> Vec<&'static Spec> {
        all().chain(all().flat_map(|spec| spec.subcommands)).collect()
    }

    #[test]
    fn every_row_is_complete() {
        for spec in everything() {
            assert!(!spec.summary.is_empty(), "{} has no summary", spec.name);
            assert!(!spec.summary.ends_with('.'), "{}", spec.name);
            assert_eq!(spec.name, spec.name.to_lowercase());
            assert!(spec.arity != 0);
            // WATCH has keys and does nothing to them.
            let is_data = ["readonly", "write"].iter().any(|flag| spec.has_flag(flag));
            let is_data = is_data || spec.name == "watch" || spec.has_flag("movablekeys");
            let only_one = !(spec.has_flag("readonly") && spec.has_flag("write"));
            assert!(only_one && (is_data || spec.keys.is_none()), "{}", spec.name);
            if let Some(keys) = spec.keys {
                assert!(keys.first > 0 && keys.step > 0, "{}", spec.name);
                let least = spec.arity.unsigned_abs() as usize;
                assert!(least > keys.first || keys.is_movable(), "{}", spec.name);
            }
        }
    }

    /// Generates the command reference, except for its section on unsupported commands.
    fn page() -> String {
        let mut page = "# All commands\n\nThis table is made from the one that the program uses. The version is that of Redis \
            which has the command first; 9.0.0 is Valkey's, and 0.1.0 our own.\n\n\
            | command | what it does | since |\n|---|---|---|\n"
            .to_string();
        let rows = all().flat_map(|spec| match spec.subcommands {
            [] => std::slice::from_ref(spec),
            subcommands => subcommands,
        });
        for spec in rows.filter(|spec| spec.short_name() != "help") {
            let command = spec.name.replace('|', " ").to_uppercase();
            let usage = format!("{command} {}", spec.syntax).trim_end().replace('|', "\\|");
            let summary = spec.summary.replace('|', "\\|");
            page += &format!("| `{usage}` | {summary} | {} |\n", spec.since);
        }
        page + "\n"
    }

    #[test]
    fn the_page_of_commands_is_up_to_date() {
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let path = root.join("docs/commands.md");
        let stands = std::fs::read_to_string(&path).expect("the page is there");
        let at = stands.find("## Not there").expect("it ends with what is not there");
        let (table, rest) = stands.split_at(at);
        if std::env::var_os("QUORATE_COMMANDS").is_some_and(|what| what == "write") {
            std::fs::write(path, page() + rest).expect("the page can be written");
        } else {
            assert!(
                table == page(),
                "run this test with QUORATE_COMMANDS=write, and commit the page"
            );
        }
    }

    #[test]
    fn every_command_is_in_the_manual() {
        let page = include_str!("../../../../docs/redis.md");
        let table = page.split("## Limits").next().unwrap_or_default();
        let told: std::collections::BTreeSet<String> =
            table.split('`').skip(1).step_by(2).map(str::to_lowercase).collect();
        for spec in all() {
            assert!(told.contains(spec.name), "docs/redis.md does not name {}", spec.name);
        }
    }

    #[test]
    fn no_name_stands_twice() {
        let families: usize = everything().len();
        let names: std::collections::BTreeSet<_> = everything().iter().map(|s| s.name).collect();
        assert_eq!(names.len(), families);
    }

    #[test]
    fn subcommands_begin_with_their_command() {
        for spec in all() {
            for sub in spec.subcommands {
                assert_eq!(sub.name.split_once('|').map(|(name, _)| name), Some(spec.name));
                assert!(sub.subcommands.is_empty());
            }
        }
    }

    #[test]
    fn names_are_found_in_any_case() {
        assert_eq!(command(b"GeT").map(|spec| spec.name), Some("get"));
        assert!(command(b"").is_none());
        assert!(command(&[b'x'; 33]).is_none());
        assert_eq!(by_full_name(b"Config|GET").map(|spec| spec.name), Some("config|get"));
        assert!(by_full_name(b"config|none").is_none());
        assert!(by_full_name(b"get|none").is_none());
    }
}
