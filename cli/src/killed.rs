//! An injected kill: the process replaces itself with a new run of the same command.
//!
//! Like `kill -9`, that ends all threads and connections at once and flushes nothing. The process id stays, so it
//! works under any supervisor.

use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use quorate_dashboard::Kill;
use quorate_node::config::NodeConfig;

use crate::clock;
use crate::exit::{Done, Failure};

/// The environment variable that passes the kill order, as JSON, to the next run.
const VARIABLE: &str = "QUORATE_KILLED";

/// Replaces this process. It returns only if that fails.
pub(crate) fn kill(order: Kill) {
    let order = serde_json::to_string(&order).unwrap_or_default();
    let error = match env::current_exe() {
        Ok(program) => {
            Command::new(program).args(env::args_os().skip(1)).env(VARIABLE, order).exec()
        }
        Err(error) => error,
    };
    tracing::error!(%error, "the injected kill has failed, and the node runs on");
}

/// If this run follows an injected kill, sleeps for the ordered downtime. Returns whether to wipe
/// the disk.
pub(crate) fn stay_down() -> bool {
    let order = env::var(VARIABLE).ok().and_then(|order| serde_json::from_str::<Kill>(&order).ok());
    order.inspect(|order| clock::pause(order.down)).is_some_and(|order| order.wipes)
}

/// Moves a node's data aside, replacing any data that was moved aside earlier.
pub(crate) fn wipe(config: &mut NodeConfig) -> Done {
    let mut aside = config.dir.components().as_path().as_os_str().to_owned();
    aside.push(".wiped");
    let aside = Path::new(&aside);
    // An error here makes the rename fail too.
    let _ = fs::remove_dir_all(aside);
    fs::rename(&config.dir, aside).map_err(|error| {
        let dir = config.dir.display();
        Failure::refused(format!(
            "{dir} cannot be wiped: {error}; it is unchanged, so start the node again"
        ))
    })?;
    // A founder that has lost its disk must not bootstrap again.
    config.bootstrap = false;
    let _ = writeln!(
        io::stderr(),
        "quorate: an injected fault has moved the data to {}",
        aside.display()
    );
    Ok(())
}
