//! SLOWLOG and LATENCY: how long commands took.

use super::{
    Action, GatewayCall,
    action::ParseResult,
    error,
    spec::{Call, Spec},
};
use crate::SlowLogCall;

pub(super) const COMMANDS: &[Spec] = &[
    Spec::container("latency", "server", LATENCY)
        .since("2.8.13")
        .says("", "The slowest command of each second, if `latency-monitor-threshold` is set"),
    Spec::container("slowlog", "server", SLOWLOG)
        .since("2.2.12")
        .says("", "Commands that took longer than `slowlog-log-slower-than`"),
];

const LATENCY: &[Spec] = &[
    sub("latency|doctor", 2, |_| ask(SlowLogCall::Doctor))
        .since("2.8.13")
        .says("", "Explains the event `command` in words"),
    sub("latency|graph", 3, |call| ask(SlowLogCall::Graph(call.take(2))))
        .since("2.8.13")
        .says("event", "Charts the latency of the event `command`"),
    Spec::help("latency|help", "server").since("2.8.13"),
    sub("latency|histogram", -2, histogram)
        .since("7.0.0")
        .says("[command...]", "Returns a latency histogram per command, in microseconds"),
    sub("latency|history", 3, |call| ask(SlowLogCall::History(call.take(2))))
        .since("2.8.13")
        .says("event", "Returns the times and milliseconds of the event `command`"),
    sub("latency|latest", 2, |_| ask(SlowLogCall::Latest)).since("2.8.13").says(
        "",
        "Returns each event's last time, and its last and highest latency in milliseconds",
    ),
    sub("latency|reset", -2, |call| {
        ask(SlowLogCall::ResetLatency((2..call.len()).map(|at| call.take(at)).collect()))
    })
    .since("2.8.13")
    .says("[event...]", "Clears the samples of events"),
];

const SLOWLOG: &[Spec] = &[
    sub("slowlog|get", -2, get)
        .since("2.2.12")
        .says("[count]", "Returns the newest entries: id, time, microseconds, command, client"),
    Spec::help("slowlog|help", "server").since("6.2.0"),
    sub("slowlog|len", 2, |_| ask(SlowLogCall::Len))
        .since("2.2.12")
        .says("", "Counts the slow log entries"),
    sub("slowlog|reset", 2, |_| ask(SlowLogCall::Reset))
        .since("2.2.12")
        .says("", "Clears the slow log"),
];

const fn sub(name: &'static str, arity: i32, run: fn(&mut Call<'_>) -> ParseResult) -> Spec {
    Spec::new(name, arity, "server", run).flags("admin loading stale")
}

fn ask(call: SlowLogCall) -> ParseResult {
    Ok(Action::Gateway(GatewayCall::SlowLog(call)))
}

fn histogram(call: &mut Call<'_>) -> ParseResult {
    let name = |at| String::from_utf8_lossy(call.arg(at)).to_lowercase();
    let names: Vec<String> = (2..call.len()).map(name).collect();
    Ok(Action::Answer(call.node.commands.histogram(&names)))
}

fn get(call: &mut Call<'_>) -> ParseResult {
    let count = match call.len() {
        2 => 10,
        3 => call
            .integer(2)
            .ok()
            .filter(|count| *count >= -1)
            .ok_or(error::fixed("ERR count should be greater than or equal to -1"))?,
        _ => return Err(error::unknown_subcommand("slowlog", call.arg(1))),
    };
    ask(SlowLogCall::Get(usize::try_from(count).ok()))
}
