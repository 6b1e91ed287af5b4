//! Copies a running Redis, or one of its files, into an empty store.
//!
//! To import a server, this loads its snapshot and then follows its replication stream. The stream
//! names the changed keys, and the import copies them again. Copying is idempotent, so the import
//! tolerates crashes of Redis, Quorate and itself, and keys that expire in transit. Only commands
//! on large values are replayed. If a replay is in doubt, the key is copied.

mod batch;
mod changes;
mod compare;
mod error;
mod file;
mod follower;
mod info;
mod load;
mod login;
mod loss;
mod replication;
mod replies;
mod report;
mod servers;
mod source;
mod switch;
mod target;
mod users;

use std::{
    io::{self, BufRead},
    path::Path,
    rc::Rc,
    sync::mpsc::{Receiver, channel},
    time::Duration,
};

use clap::Args as ClapArgs;
use serde_json::json;

use self::{
    error::{Done, Fatal, Stop},
    follower::Follower,
    login::{Login, TlsArgs},
    report::Report,
    source::Source,
    target::Target,
};
pub use self::{
    error::{Error, ErrorKind},
    target::MARKER,
};
use crate::node_url;
use crate::{clock, output::thousands};

/// Changes to one key within this interval cause a single copy.
const ROUND: Duration = Duration::from_millis(50);
const RECONNECT_DELAY: Duration = Duration::from_millis(500);

/// `quorate import`.
#[derive(Debug, ClapArgs)]
pub struct Args {
    #[arg(
        help = "redis://[[USER][:PASSWORD]@]HOST[:PORT] or rediss://.. of a master or a Sentinel (REDISCLI_AUTH and SENTINEL_AUTH may hold their passwords), an RDB or AOF file (- is standard input), or a directory with an AOF manifest"
    )]
    source: String,
    /// Client addresses of Quorate's nodes; with several, one may fail
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    #[arg(default_value = node_url::default_address(), value_parser = node_url::address)]
    node: Vec<String>,
    /// The master to import, if the source is a Sentinel that watches several
    #[arg(long, value_name = "NAME")]
    master_name: Option<String>,
    /// Resume an unfinished import; this may replace everything in the store
    #[arg(long = "continue")]
    resumes: bool,
    /// Switch as soon as the import is ready, instead of waiting for `switch` on standard input
    #[arg(long)]
    switch: bool,
    /// Also copy the server's users, except `default`
    #[arg(long)]
    users: bool,
    /// Leave out what Quorate cannot store, such as the data of modules
    #[arg(long)]
    skip: bool,
    /// Import the part of a damaged file that precedes the damage
    #[arg(long)]
    until_damage: bool,
    #[command(flatten)]
    tls: TlsArgs,
    /// Milliseconds to keep retrying while Redis or Quorate is unavailable
    #[arg(long, value_name = "N", default_value_t = 60_000)]
    wait_ms: u64,
    /// Print each event as a line of JSON
    #[arg(long)]
    pub json: bool,
}

/// Imports the source, and prints each event.
pub fn import(args: &Args) -> Result<(), Error> {
    run(args).map_err(Error)
}

fn run(args: &Args) -> Done {
    let login = args
        .source
        .contains("://")
        .then(|| Login::parse(&args.source, args.master_name.clone(), &args.tls))
        .transpose()?;
    match login {
        None if args.users || args.switch || args.master_name.is_some() => {
            return Err(Fatal::NeedsServer);
        }
        Some(_) if args.until_damage => return Err(Fatal::NeedsFile),
        _ => {}
    }
    let mut target =
        Target::open(args.node.clone(), Duration::from_millis(args.wait_ms), args.resumes)?;
    let mut report = Report::new(args.json, args.skip);
    let result = match login {
        Some(login) => import_server(args, &login, &mut target, &mut report),
        None => file::import(Path::new(&args.source), args.until_damage, &mut target, &mut report),
    };
    result.map_err(|failure| match target.is_unfinished() {
        true => Fatal::Unfinished(Box::new(failure)),
        false => failure,
    })
}

/// Follows the server until the switch, and reconnects after failures.
fn import_server(args: &Args, login: &Login, target: &mut Target, report: &mut Report) -> Done {
    let orders = (!args.switch).then(switch_orders);
    let servers = Rc::default();
    let mut source = Source::connect(login, &servers, target.is_unfinished())?;
    let mut first_failure = None;
    loop {
        let positions = target.positions().to_vec();
        let follower = Follower::start(login, source, target, report);
        let Err(mut stop) =
            follower.and_then(|follower| follow(follower, login, args.users, orders.as_ref()))
        else {
            return Ok(());
        };
        if target.positions() != positions {
            first_failure = None;
        }
        let since = *first_failure.get_or_insert_with(clock::now);
        if let Stop::Reconnect(why) = &stop {
            report.event(
                "interrupted",
                &format!("{why}; reconnecting"),
                json!({ "reason": why.to_string() }),
            );
        }
        source = loop {
            if matches!(stop, Stop::Fatal(_)) || since.elapsed().as_millis() > args.wait_ms.into() {
                return Err(stop.into());
            }
            // Each attempt may make Redis fork, so the delay grows.
            clock::pause((since.elapsed() / 2).clamp(RECONNECT_DELAY, RECONNECT_DELAY * 20));
            match Source::connect(login, &servers, true) {
                Ok(source) => break source,
                Err(error) => stop = error,
            }
        };
    }
}

fn follow(
    mut follower: Follower<'_>,
    login: &Login,
    copies_users: bool,
    orders: Option<&Receiver<()>>,
) -> Result<(), Stop> {
    let keys = follower.compare_all()?;
    if copies_users {
        follower.copy_users()?;
    }
    let next =
        if orders.is_some() { " Type `switch` and Enter to end writes at Redis." } else { "" };
    follower.report().event(
        "ready",
        &format!("Compared {} keys. Quorate follows Redis.{next}", thousands(keys)),
        json!({ "keys": keys }),
    );
    while orders.is_some_and(|orders| orders.try_recv().is_err()) {
        clock::pause(ROUND);
        follower.follow()?;
    }
    // A switch request applies only to this moment, so a failed switch is not retried.
    switch::switch(&mut follower, login).map_err(|stop| Stop::Fatal(stop.into()))
}

/// Yields once for each line `switch` on standard input. End of input does not trigger a switch.
fn switch_orders() -> Receiver<()> {
    let (send, orders) = channel();
    std::thread::spawn(move || {
        let lines = io::stdin().lock().lines().map_while(Result::ok);
        lines.filter(|line| line.trim() == "switch").try_for_each(|_| send.send(()))
    });
    orders
}
