//! The `quorate` binary: a node, a local cluster, a client, a benchmark and a linearizability
//! checker.
//!
//! Each subcommand has its own file. Output is text by default, or JSON with `--json`. The import,
//! the doctor and the benchmark are in `quorate_tools`, with the modules that all subcommands share.

mod allocator;
mod archive;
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

use clap::{CommandFactory, Parser, Subcommand};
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
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a cluster of node processes on this machine, until Ctrl-C
    #[command(after_help = exit::HELP)]
    Local(local::Args),
    /// Watch a cluster survive a dead leader and a lost disk, in half a minute
    #[command(after_help = exit::HELP)]
    Demo(demo::Args),
    /// Found a protected cluster on this machine, and print how others join it
    #[command(after_help = exit::NODE_HELP)]
    Init(setup::init::Args),
    /// Add this machine to a cluster
    #[command(after_help = exit::NODE_HELP)]
    Join(setup::join::Args),
    /// Create, list and revoke the tokens with which machines join
    #[command(after_help = exit::HELP)]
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
    #[command(after_help = exit::HELP)]
    Get(kv::Get),
    /// Store a value
    #[command(after_help = exit::HELP)]
    Put(kv::Put),
    /// Append to a value, creating it if absent
    #[command(after_help = exit::HELP)]
    Append(kv::Append),
    /// Remove a key
    #[command(after_help = exit::HELP)]
    Delete(kv::Delete),
    /// Store a value only if the key is at a version (0: absent)
    #[command(after_help = exit::HELP)]
    Cas(kv::Cas),
    /// Show the status of the nodes
    #[command(after_help = exit::HELP)]
    Status(status::Args),
    /// Watch the nodes, groups and busiest actors, until Ctrl-C
    #[command(after_help = exit::HELP)]
    Top(top::Args),
    /// Print or save every message that the actors handle
    #[command(after_help = exit::HELP)]
    Trace(trace::Args),
    /// Step through a saved trace or a simulated run in a browser
    #[command(after_help = exit::HELP)]
    View(view::Args),
    /// Diagnose this machine and its node, and suggest fixes
    #[command(after_help = doctor::HELP)]
    Doctor(doctor::Args),
    /// Show or change which group serves each shard
    #[command(after_help = exit::HELP)]
    Shards(shards::Args),
    /// Show or change the members of the cluster
    #[command(after_help = exit::HELP)]
    Members(members::Args),
    /// Set the password for clients
    #[command(after_help = exit::HELP)]
    Password(password::Args),
    /// Create TLS certificates for a cluster
    #[command(after_help = exit::HELP)]
    Certs(certs::Args),
    /// Replace the CA with which the nodes issue their certificates
    #[command(after_help = exit::HELP)]
    RotateCa(rotate_ca::Args),
    /// Save a point-in-time copy of each group's data to a file
    #[command(after_help = exit::HELP)]
    Backup(backup::Args),
    /// Copy every change to a directory or to S3, so that any moment can be restored
    #[command(after_help = exit::HELP)]
    Archive(archive::Args),
    /// Restore a backup or a moment of an archive into a new cluster, or chosen keys into one that is in use
    #[command(after_help = exit::HELP)]
    Restore(restore::Args),
    /// Copy a running Redis, or an RDB or AOF file, into an empty store
    #[command(after_help = exit::HELP)]
    Import(import::Args),
    /// Write an RDB file that Redis or Valkey can load
    #[command(after_help = exit::HELP)]
    Export(export::Args),
    /// Check every byte of a backup, an archive or a stopped node's directory
    #[command(after_help = verify::HELP)]
    Verify(verify::Args),
    /// Build a backup from surviving nodes after a majority is permanently lost
    #[command(after_help = exit::HELP)]
    Recover(recover::Args),
    /// Turn a copy of a node's directory into a node of a new cluster
    #[command(after_help = exit::HELP)]
    Fork(fork::Args),
    /// Make an actor of a node panic; it restarts from durable state
    #[command(after_help = exit::HELP)]
    Crash(crash::Args),
    /// Measure throughput and latency
    #[command(after_help = exit::HELP)]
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

fn main() -> ExitCode {
    let Cli { ca, command } = Cli::parse();
    // These commands take their TLS settings from the node configuration.
    let is_own = match &command {
        Command::Local(_) | Command::Demo(_) | Command::Init(_) | Command::Pod(_) => true,
        Command::Node(args) => !args.joins(),
        _ => false,
    };
    if !is_own && let Err(failure) = choose_cluster(ca) {
        return failure.report();
    }
    let done = match command {
        Command::Local(args) => local::run(args),
        Command::Node(args) => node::run(args),
        Command::Init(args) => setup::init::run(&args),
        Command::Join(args) => setup::join::run(&args),
        Command::Token(args) => setup::token::run(&args),
        Command::MayStop(args) => may_stop::run(&args),
        Command::Pod(args) => setup::pod::run(&args),
        Command::Get(args) => kv::get(args),
        Command::Put(args) => kv::put(args),
        Command::Append(args) => kv::append(args),
        Command::Delete(args) => kv::delete(args),
        Command::Cas(args) => kv::cas(args),
        Command::Status(args) => status::run(args),
        Command::Demo(args) => demo::run(&args),
        Command::Top(args) => top::run(args),
        Command::Trace(args) => trace::run(&args),
        Command::View(args) => view::run(&args),
        Command::Doctor(args) => doctor::run(&args),
        Command::Shards(args) => shards::run(args),
        Command::Members(args) => members::run(args),
        Command::Password(args) => password::run(args),
        Command::Certs(args) => certs::run(args),
        Command::RotateCa(args) => rotate_ca::run(&args),
        Command::Backup(args) => backup::run(args),
        Command::Archive(args) => archive::run(args),
        Command::Restore(args) => restore::run(args),
        Command::Import(args) => import::run(&args),
        Command::Export(args) => export::run(args),
        Command::Verify(args) => verify::run(args),
        Command::Recover(args) => recover::run(args),
        Command::Fork(args) => fork::run(&args),
        Command::Crash(args) => crash::run(args),
        Command::Bench(args) => bench::run(args),
        Command::Check(args) => check::run(args),
        Command::Sim(args) => sim::run(args),
        Command::Completions(args) => packaged::completions(&args, Cli::command()),
        Command::Man(args) => packaged::man(&args, Cli::command()),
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
