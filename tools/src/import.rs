//! Copies a running Redis, or one of its files, into an empty store.
//!
//! To import a server, this loads its snapshot and then follows its replication stream. The stream
//! names the changed keys, and the import copies them again. Copying is idempotent, so the import
//! tolerates crashes of Redis, Quorate and itself, and keys that expire in transit. Only commands
//! on large values are replayed. If a replay is in doubt, the key is copied. `scanner` imports a server that
//! allows no replicas.

mod batch;
mod changes;
mod check;
mod compare;
mod consumers;
mod copies;
mod error;
mod file;
mod follower;
mod indexes;
mod info;
mod load;
mod login;
mod loss;
mod notices;
mod pages;
mod replication;
mod replies;
mod report;
mod scanner;
mod servers;
mod source;
mod switch;
mod target;
mod users;

use std::{
    io::{self, BufRead},
    rc::Rc,
    sync::mpsc::{Receiver, channel},
    time::Duration,
};

use clap::Args as ClapArgs;
use serde_json::json;

use self::{
    batch::{Batch, Mode},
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
        help = "redis://[[USER][:PASSWORD]@]HOST[:PORT] or rediss://.. of a master or a Sentinel (REDISCLI_AUTH and SENTINEL_AUTH may hold their passwords), an RDB or AOF file, which may be gzipped (- is standard input), or a directory with an AOF manifest"
    )]
    source: String,
    /// Client addresses of Quorate's nodes; with several, one may fail
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    #[arg(default_value = node_url::default_address(), value_parser = node_url::address)]
    node: Vec<String>,
    /// The master to import, if the source is a Sentinel that watches several
    #[arg(long, value_name = "NAME")]
    master_name: Option<String>,
    /// Only say what would go wrong; this changes nothing on either side
    #[arg(long)]
    check: bool,
    /// Use only ordinary commands, as hosted services demand; you stop the writers before the switch
    #[arg(long)]
    scan: bool,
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
        None if args.users || args.switch || args.scan || args.master_name.is_some() => {
            return Err(Fatal::NeedsServer);
        }
        Some(_) if args.until_damage => return Err(Fatal::NeedsFile),
        _ => {}
    }
    let mut target = Target::open(args.node.clone(), Duration::from_millis(args.wait_ms))?;
    let mut report = Report::new(args.json, args.skip);
    if let Some(login) = login.as_ref().filter(|_| args.check) {
        let mut source = Source::connect(login, &Rc::default(), args.resumes)?;
        check::check((args, login), &mut source, (&mut target, &mut report))?;
        report.event("checked", "The import can begin. Nothing was changed.", json!({}));
        return Ok(());
    }
    if !args.check {
        target.claim(args.resumes)?;
    }
    let result = match login {
        Some(login) => import_server(args, &login, &mut target, &mut report),
        None => file::import(args, &mut target, &mut report),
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
    check::check((args, login), &mut source, (target, report))?;
    let mut first_failure = None;
    loop {
        let (positions, rounds) = (target.positions().to_vec(), report.rounds());
        let result = match args.scan {
            true => scanner::import((args, login), source, (target, report), orders.as_ref()),
            false => Follower::start(login, source, target, report)
                .and_then(|follower| follow(follower, (args, login), orders.as_ref())),
        };
        let Err(mut stop) = result else { return Ok(()) };
        if target.positions() != positions || report.rounds() != rounds {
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
    (args, login): (&Args, &Login),
    orders: Option<&Receiver<Order>>,
) -> Result<(), Stop> {
    let keys = follower.compare_all()?;
    prepare_for_programs(args, &mut follower.source, follower.target, follower.report)?;
    let next =
        if orders.is_some() { " Type `switch` and Enter to end writes at Redis." } else { "" };
    follower.report.event(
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

/// Makes the store look like the server, apart from its keys.
fn prepare_for_programs(
    args: &Args,
    source: &mut Source,
    target: &mut Target,
    report: &mut Report,
) -> Result<(), Stop> {
    if args.users {
        users::copy(source, target, report)?;
    }
    if !source.is_cluster() {
        hide_cluster(target, report);
    }
    Ok(())
}

/// Some programs name their keys differently at a server that answers CLUSTER, and would not find their data.
fn hide_cluster(target: &mut Target, report: &mut Report) {
    let result =
        target.run(&Batch::of(Mode::Plain, &[b"CONFIG", b"SET", b"cluster-commands", b"no"]));
    let text = match &result {
        Ok(_) => "Quorate now refuses CLUSTER, like a standalone Redis. `CONFIG SET cluster-commands yes` undoes that.".into(),
        Err(why) => format!("Quorate still answers CLUSTER, unlike a standalone Redis: {why}"),
    };
    report.event("standalone", &text, json!({ "refuses_cluster": result.is_ok() }));
}

/// A line on standard input.
#[derive(Clone, Copy)]
enum Order {
    Switch,
    /// With `--scan`: switch although somebody writes.
    SwitchAnyway,
}

/// End of input does not trigger a switch.
fn switch_orders() -> Receiver<Order> {
    let (send, orders) = channel();
    let order = |line: String| match line.trim() {
        "switch" => Some(Order::Switch),
        "switch anyway" => Some(Order::SwitchAnyway),
        _ => None,
    };
    std::thread::spawn(move || {
        let lines = io::stdin().lock().lines().map_while(Result::ok);
        lines.filter_map(order).try_for_each(|order| send.send(order))
    });
    orders
}
