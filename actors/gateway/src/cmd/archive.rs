//! ARCHIVE: starts, stops and describes the store's archive. The calls go to the node's archiver.

use super::{
    Action, ArchiveCall, Manage,
    action::ParseResult,
    error,
    spec::{Call, Spec},
    users,
};

/// The maximum length of a setting. Every node keeps it.
const SETTING_BYTES_MAX: usize = 16 * 1024;

pub(super) const COMMANDS: &[Spec] = &[Spec::container("archive", "server", SUBCOMMANDS)
    .since("0.1.1")
    .says("", "Starts, stops and describes the archive")];

const SUBCOMMANDS: &[Spec] = &[
    Spec::help("archive|help", "server").since("0.1.1"),
    sub("archive|start", 3, start)
        .says("setting", "Starts the archive; `quorate archive start` writes the setting"),
    sub("archive|status", 2, |_| manage(ArchiveCall::Status))
        .says("", "Describes the archive as JSON"),
    sub("archive|stop", 2, |call| {
        users::ask_first(call).unwrap_or_else(|| manage(ArchiveCall::Stop))
    })
    .says("", "Stops the archive, and leaves its files"),
];

const fn sub(name: &'static str, arity: i32, run: fn(&mut Call<'_>) -> ParseResult) -> Spec {
    Spec::new(name, arity, "server", run).flags("admin noscript loading stale").since("0.1.1")
}

fn manage(call: ArchiveCall) -> ParseResult {
    Ok(Action::Manage(Manage::Archive(call)))
}

fn start(call: &mut Call<'_>) -> ParseResult {
    if call.arg(2).len() > SETTING_BYTES_MAX {
        return Err(error::fixed("ERR the setting is longer than 16 KiB"));
    }
    // The user may have been revoked while this node could not hear of it.
    users::ask_first(call).unwrap_or_else(|| manage(ArchiveCall::Start(call.take(2))))
}
