//! The command table. It drives parsing, arity checks, COMMAND and HELP.

use std::sync::LazyLock;

use super::spec::{Spec, Table};
use super::{
    archive, channels, client, cluster, command, config, connection, info, members, monitor, once,
    scripts, sentinel, server, shards, slow_log, store, transactions, users,
};

/// Every command, by name.
pub(super) static TABLE: LazyLock<Table> = LazyLock::new(|| {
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
        archive::COMMANDS,
        monitor::COMMANDS,
        server::COMMANDS,
        sentinel::COMMANDS,
        slow_log::COMMANDS,
        users::COMMANDS,
    ];
    // A command in both tables uses the gateway's handler, which runs before the store's.
    let rows = STORE.iter().chain(families.into_iter().flatten());
    Table::new(rows)
});

static STORE: LazyLock<Vec<Spec>> = LazyLock::new(|| store::specs().collect());

#[cfg(test)]
mod tests {
    use super::*;

    fn everything() -> Vec<&'static Spec> {
        TABLE.all().chain(TABLE.all().flat_map(|spec| spec.subcommands)).collect()
    }

    #[test]
    fn every_command_spec_is_complete() {
        for spec in everything() {
            assert!(!spec.summary.is_empty(), "{} has no summary", spec.name);
            assert!(!spec.summary.ends_with('.'), "{}", spec.name);
            assert_eq!(spec.name, spec.name.to_lowercase());
            assert!(spec.arity != 0);
            // WATCH names keys but neither reads nor writes them.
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

    /// Generates the command reference.
    fn page() -> String {
        let mut page = "# All commands\n\nThis table is made from the one that the program uses. The version is that of Redis \
            which has the command first; 9.0.0 is Valkey's, and 0.1.0 our own.\n\n\
            | command | what it does | since |\n|---|---|---|\n"
            .to_string();
        let rows = TABLE.all().flat_map(|spec| match spec.subcommands {
            [] => std::slice::from_ref(spec),
            subcommands => subcommands,
        });
        for spec in rows.filter(|spec| spec.short_name() != "help") {
            let command = spec.name.replace('|', " ").to_uppercase();
            let usage = format!("{command} {}", spec.syntax).trim_end().replace('|', "\\|");
            let summary = spec.summary.replace('|', "\\|");
            page += &format!("| `{usage}` | {summary} | {} |\n", spec.since);
        }
        page += "\n## Not there\n\nThese commands of Redis 8.8 and Valkey 9.1 get an error with the reason. ACL rules may name \
            them.\n\n| commands | reason |\n|---|---|\n";
        for (why, names) in super::super::absent::ABSENT {
            let shown = |name: &str| {
                let rest = if name.ends_with('.') { "*" } else { "" };
                name.replace('|', " ").to_uppercase() + rest
            };
            let names: Vec<_> = names.split(' ').map(|name| format!("`{}`", shown(name))).collect();
            page += &format!("| {} | {why} |\n", names.join(" "));
        }
        page
    }

    #[test]
    fn command_reference_page_is_up_to_date() {
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let path = root.join("docs/reference/commands.md");
        let stands = std::fs::read_to_string(&path).expect("the page is there");
        if std::env::var_os("QUORATE_COMMANDS").is_some_and(|what| what == "write") {
            std::fs::write(path, page()).expect("the page can be written");
        } else {
            assert!(
                stands == page(),
                "run this test with QUORATE_COMMANDS=write, and commit the page"
            );
        }
    }

    #[test]
    fn every_command_is_in_the_manual() {
        let page = include_str!("../../../../docs/use/redis.md");
        let table = page.split("## Limits").next().unwrap_or_default();
        let documented: std::collections::BTreeSet<String> =
            table.split('`').skip(1).step_by(2).map(str::to_lowercase).collect();
        // JSON and search have a page of their own.
        for spec in TABLE.all().filter(|spec| !matches!(spec.group, "json" | "search")) {
            assert!(
                documented.contains(spec.name),
                "docs/use/redis.md does not name {}",
                spec.name
            );
        }
    }

    #[test]
    fn no_command_is_both_built_and_left_out() {
        for spec in everything() {
            assert_eq!(super::super::absent::reason(spec.name.as_bytes()), None, "{}", spec.name);
        }
    }

    #[test]
    fn command_names_are_unique() {
        let families: usize = everything().len();
        let names: std::collections::BTreeSet<_> = everything().iter().map(|s| s.name).collect();
        assert_eq!(names.len(), families);
    }

    #[test]
    fn subcommand_names_start_with_their_parent_command() {
        for spec in TABLE.all() {
            for sub in spec.subcommands {
                assert_eq!(sub.name.split_once('|').map(|(name, _)| name), Some(spec.name));
                assert!(sub.subcommands.is_empty());
            }
        }
    }

    #[test]
    fn command_lookup_is_case_insensitive() {
        assert_eq!(TABLE.command(b"GeT").map(|spec| spec.name), Some("get"));
        assert!(TABLE.command(b"").is_none());
        assert!(TABLE.command(&[b'x'; 33]).is_none());
        assert_eq!(TABLE.by_full_name(b"Config|GET").map(|spec| spec.name), Some("config|get"));
        assert!(TABLE.by_full_name(b"config|none").is_none());
        assert!(TABLE.by_full_name(b"get|none").is_none());
    }
}
