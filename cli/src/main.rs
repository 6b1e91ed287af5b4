//! The `quorate` binary: a node, a local cluster, a client, a benchmark and a linearizability
//! checker.
//!
//! Each subcommand has its own file. Output is text by default, or JSON with `--json`. The import,
//! the doctor and the benchmark are in `quorate_tools`, with the modules that all subcommands share.

mod allocator;
mod archive;
mod arguments;
mod backup;
mod bench;
mod certs;
mod check;
mod collection;
mod crash;
mod demo;
mod discovery;
mod doctor;
mod exit;
mod export;
mod fork;
mod import;
mod inspect;
mod killed;
mod kv;
mod local;
mod logs;
mod may_stop;
mod members;
mod new_file;
mod node;
mod overview;
mod packaged;
mod password;
mod records;
mod recover;
mod restore;
mod rotate_ca;
mod setup;
mod shards;
mod sim;
mod status;
mod top;
mod trace;
mod verify;
mod view;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use quorate_tools::{
    clock, encryption, formed_marker, http, node_url, output, pipe, progress, remote, tcp,
};

/// The version, and the commit of a release.
fn version() -> String {
    let version = env!("CARGO_PKG_VERSION");
    option_env!("QUORATE_COMMIT")
        .map_or(version.into(), |commit| format!("{version} (commit {commit})"))
}

/// A replicated, linearizable key/value store made of actors.
#[derive(Debug, Parser)]
#[command(version = version(), after_help = exit::HELP, disable_help_subcommand = true)]
struct Cli {
    /// Connect over TLS and trust this CA, such as the ca.crt of `quorate certs` [env: QUORATE_CA]
    #[arg(long, value_name = "FILE", global = true)]
    ca: Option<PathBuf>,
    /// The network is private: send passwords to other machines without TLS. With `init`, the cluster accepts such clients
    /// [env: QUORATE_ALLOW_PLAINTEXT=1]
    #[arg(long, global = true)]
    allow_plaintext: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a cluster of node processes on this machine, until Ctrl-C
    Local(local::Args),
    /// Watch a cluster survive a dead leader and a lost disk, in half a minute
    Demo(demo::Args),
    /// Found a protected cluster on this machine, and print how others join it
    #[command(after_help = exit::NODE_HELP)]
    Init(setup::init::Args),
    /// Add this machine to a cluster
    #[command(after_help = exit::NODE_HELP)]
    Join(setup::join::Args),
    /// Start this machine's node again; it never founds or joins a cluster
    #[command(after_help = exit::NODE_HELP)]
    Start(setup::start::Args),
    /// Create, list and revoke the tokens with which machines join
    Token(setup::token::Args),
    /// Run one node, until Ctrl-C; with --join, add it to a running cluster
    #[command(after_help = exit::NODE_HELP)]
    Node(node::Args),
    /// Say whether a node may stop now
    #[command(after_help = may_stop::HELP)]
    MayStop(may_stop::Args),
    /// Run or stop the node of a pod of the Helm chart
    #[command(after_help = exit::NODE_HELP)]
    Pod(setup::pod::Args),
    /// Read the value of a key
    Get(kv::Get),
    /// Store a value
    Put(kv::Put),
    /// Append to a value, creating it if absent
    Append(kv::Put),
    /// Remove a key
    Delete(kv::Delete),
    /// Store a value only if the key is at a version (0: absent)
    Cas(kv::Cas),
    /// Show the status of the nodes
    Status(status::Args),
    /// Watch the nodes, groups and busiest actors, until Ctrl-C
    Top(top::Args),
    /// Print or save every message that the actors handle
    Trace(trace::Args),
    /// Step through a saved trace or a simulated run in a browser
    View(view::Args),
    /// Diagnose this machine and its node, and suggest fixes
    #[command(after_help = doctor::HELP)]
    Doctor(doctor::Args),
    /// Show or change which group serves each shard
    Shards(shards::Args),
    /// Show or change the members of the cluster
    Members(members::Args),
    /// Set the password for clients
    Password(password::Args),
    /// Create TLS certificates for a cluster
    Certs(certs::Args),
    /// Replace the CA with which the nodes issue their certificates
    RotateCa(rotate_ca::Args),
    /// Save a point-in-time copy of each group's data to a file
    Backup(backup::Args),
    /// Copy every change to a directory or to S3, so that any moment can be restored
    Archive(archive::Args),
    /// Restore a backup or a moment of an archive into a new cluster, or chosen keys into one that is in use
    Restore(restore::Args),
    /// Copy a running Redis, or an RDB or AOF file, into an empty store
    Import(import::Args),
    /// Write an RDB file that Redis or Valkey can load
    Export(export::Args),
    /// Check every byte of a backup, an archive or a stopped node's directory
    #[command(after_help = verify::HELP)]
    Verify(verify::Args),
    /// Build a backup from surviving nodes after a majority is permanently lost
    Recover(recover::Args),
    /// Turn a copy of a node's directory into a node of a new cluster
    Fork(fork::Args),
    /// Make an actor of a node panic; it restarts from durable state
    Crash(crash::Args),
    /// Measure throughput and latency
    Bench(bench::Args),
    /// Check whether a recorded history is linearizable
    #[command(after_help = check::HELP)]
    Check(check::Args),
    /// Simulate clusters under faults and check for violations
    #[command(after_help = sim::HELP)]
    Sim(sim::Args),
    /// Print a shell completion script
    Completions(packaged::Completions),
    /// Write the manual pages
    Man(packaged::Man),
}

/// Sets the login and the CA of all connections. A URL on the command line has come first.
fn choose_cluster(ca: Option<PathBuf>) -> exit::Done {
    let invalid = |error| exit::Failure::usage(format!("{}: {error}", node_url::VARIABLE));
    if let Some(url) = node_url::NodeUrl::of_environment().map_err(invalid)? {
        url.adopt();
    }
    encryption::trust(ca).map_err(exit::Failure::usage)
}

/// The command line. A subcommand that has no exit codes of its own lists the usual ones.
fn program() -> clap::Command {
    Cli::command().mut_subcommands(|one| match one.get_after_help() {
        None if !["completions", "man"].contains(&one.get_name()) => one.after_help(exit::HELP),
        _ => one,
    })
}

/// Has a subcommand's failure reported as JSON if `json` is set.
fn in_json(json: bool, done: exit::Done) -> exit::Done {
    done.map_err(|failure| failure.in_json(json))
}

fn main() -> ExitCode {
    let parsed = Cli::from_arg_matches(&program().get_matches_from(arguments::whole()));
    let Cli { ca, allow_plaintext, mut command } = parsed.unwrap_or_else(|error| error.exit());
    if allow_plaintext {
        encryption::allow_plaintext();
    }
    if let Command::Join(args) = &mut command
        && let Err(failure) = args.read_url()
    {
        return failure.in_json(args.running.json).report();
    }
    // These commands take their TLS settings from the node configuration.
    let is_own = match &command {
        Command::Local(_)
        | Command::Demo(_)
        | Command::Init(_)
        | Command::Start(_)
        | Command::Pod(_) => true,
        Command::Node(args) => !args.joins(),
        _ => false,
    };
    if !is_own && let Err(failure) = choose_cluster(ca) {
        return failure.report();
    }
    let done = match command {
        Command::Local(args) => in_json(args.json, local::run(args)),
        Command::Node(args) => node::run(args),
        Command::Init(args) => in_json(args.running.json, setup::init::run(&args)),
        Command::Join(args) => in_json(args.running.json, setup::join::run(&args)),
        Command::Start(args) => in_json(args.running.json, setup::start::run(&args)),
        Command::Token(args) => setup::token::run(&args),
        Command::MayStop(args) => in_json(args.json, may_stop::run(&args)),
        Command::Pod(args) => setup::pod::run(&args),
        Command::Get(args) => kv::get(args),
        Command::Put(args) => kv::put(args),
        Command::Append(args) => kv::append(args),
        Command::Delete(args) => kv::delete(args),
        Command::Cas(args) => kv::cas(args),
        Command::Status(args) => in_json(args.json, status::run(args)),
        Command::Demo(args) => in_json(args.json, demo::run(&args)),
        Command::Top(args) => in_json(args.json, top::run(args)),
        Command::Trace(args) => in_json(args.json, trace::run(&args)),
        Command::View(args) => in_json(args.json, view::run(&args)),
        Command::Doctor(args) => in_json(args.json, doctor::run(&args)),
        Command::Shards(args) => in_json(args.json, shards::run(args)),
        Command::Members(args) => in_json(args.json, members::run(args)),
        Command::Password(args) => password::run(args),
        Command::Certs(args) => in_json(args.json, certs::run(args)),
        Command::RotateCa(args) => in_json(args.json, rotate_ca::run(&args)),
        Command::Backup(args) => in_json(args.json, backup::run(args)),
        Command::Archive(args) => in_json(args.json, archive::run(args)),
        Command::Restore(args) => in_json(args.json, restore::run(args)),
        Command::Import(args) => in_json(args.json, import::run(&args)),
        Command::Export(args) => in_json(args.json, export::run(args)),
        Command::Verify(args) => in_json(args.json, verify::run(&args)),
        Command::Recover(args) => in_json(args.json, recover::run(args)),
        Command::Fork(args) => in_json(args.json, fork::run(&args)),
        Command::Crash(args) => in_json(args.json, crash::run(args)),
        Command::Bench(args) => bench::run(args),
        Command::Check(args) => in_json(args.json, check::run(&args)),
        Command::Sim(args) => in_json(args.json, sim::run(args)),
        Command::Completions(args) => packaged::completions(&args, program()),
        Command::Man(args) => packaged::man(&args, program()),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clap_command_definition_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_subcommand_has_a_json_flag() {
        let is_for_shells = |name: &str| ["completions", "man"].contains(&name);
        let program = Cli::command();
        for command in program.get_subcommands().filter(|c| !is_for_shells(c.get_name())) {
            let has = command.get_arguments().any(|arg| arg.get_long() == Some("json"));
            assert!(has, "{} lacks --json", command.get_name());
        }
    }
}
