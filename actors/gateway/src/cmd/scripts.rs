//! Script commands. The gateway resolves a script's hash and sends its source to the store.

use bytes::Bytes;
use quorate_kvserver::commands::{Keys, scripts};

use super::{
    Action,
    action::ParseResult,
    error,
    spec::{Call, Spec},
    store,
};
use crate::resp::Value;

const FLAGS: &str = "noscript stale skip_monitor no_mandatory_keys movablekeys";

pub(super) const COMMANDS: &[Spec] = &[
    script("eval", eval).says("script numkeys [key...] [arg...]", "Runs a script"),
    script("eval_ro", eval)
        .uses(&["RO access"])
        .since("7.0.0")
        .says("script numkeys [key...] [arg...]", "Runs a read-only script"),
    script("evalsha", evalsha).says("sha1 numkeys [key...] [arg...]", "Runs a cached script"),
    script("evalsha_ro", evalsha)
        .uses(&["RO access"])
        .since("7.0.0")
        .says("sha1 numkeys [key...] [arg...]", "Runs a cached read-only script"),
    Spec::container(
        "script",
        "scripting",
        &[
            part("script|debug", 3, debug)
                .since("3.2.0")
                .says("YES|SYNC|NO", "Refuses YES and SYNC: there is no debugger"),
            part("script|exists", -3, exists)
                .says("sha1...", "Checks which scripts are cached on this node"),
            part("script|flush", -2, flush)
                .says("[ASYNC|SYNC]", "Clears the script cache of all nodes"),
            Spec::help("script|help", "scripting").since("5.0.0"),
            part("script|kill", 2, |_| {
                Err(error::fixed("NOTBUSY No scripts in execution right now."))
            })
            .says("", "Has no effect: long scripts are stopped automatically"),
            part("script|load", 3, load).says("script", "Caches a script on all nodes"),
            part("script|show", 3, show).since("8.0.0").says("sha1", "Returns a cached script"),
        ],
    )
    .since("2.6.0")
    .says("", "Manages the script cache"),
];

const fn script(name: &'static str, run: fn(&mut Call<'_>) -> ParseResult) -> Spec {
    Spec::new(name, -3, "scripting", run).flags(FLAGS).since("2.6.0").keys(3, Keys::COUNTED, 1)
}

const fn part(name: &'static str, arity: i32, run: fn(&mut Call<'_>) -> ParseResult) -> Spec {
    Spec::new(name, arity, "scripting", run).flags("noscript").since("2.6.0")
}

fn eval(call: &mut Call<'_>) -> ParseResult {
    let scripts::Script { digest, text, .. } = scripts::shared(&call.args[1])?;
    call.node.scripts.has_run(&String::from_utf8_lossy(&digest), &text);
    call.args[1] = text;
    store::forward(call)
}

fn evalsha(call: &mut Call<'_>) -> ParseResult {
    let text = call.node.scripts.text(call.arg(1));
    let text = text.ok_or(error::fixed(quorate_kvserver::commands::errors::NO_SCRIPT))?;
    let name = if call.spec.name == "evalsha" { "eval" } else { "eval_ro" };
    (call.args[0], call.args[1]) = (Bytes::from_static(name.as_bytes()), text);
    store::forward(call)
}

fn load(call: &mut Call<'_>) -> ParseResult {
    let scripts::Script { digest, text, .. } = scripts::shared(&call.take(2))?;
    match call.node.scripts.load(&String::from_utf8_lossy(&digest), &text) {
        true => {
            call.session.outbox.scripts.push(text);
            Ok(Action::Answer(Value::Bulk(digest)))
        }
        false => Err(error::fixed(
            "ERR the scripts exceed 64 MiB together: remove them with SCRIPT FLUSH",
        )),
    }
}

fn show(call: &mut Call<'_>) -> ParseResult {
    let text = call.node.scripts.text(call.arg(2));
    Ok(Action::Answer(Value::Bulk(text.ok_or(error::fixed("NOSCRIPT No matching script."))?)))
}

fn exists(call: &mut Call<'_>) -> ParseResult {
    let is_known = |at| Value::Integer(call.node.scripts.text(call.arg(at)).is_some().into());
    Ok(Action::Answer(Value::Array((2..call.len()).map(is_known).collect())))
}

fn flush(call: &mut Call<'_>) -> ParseResult {
    if call.len() > 3 || call.len() == 3 && !call.is(2, "ASYNC") && !call.is(2, "SYNC") {
        return Err(error::fixed("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
    }
    call.node.scripts.forget_all();
    call.session.outbox.scripts.clear();
    call.session.outbox.flushes_scripts = true;
    Ok(Action::Answer(Value::OK))
}

fn debug(call: &mut Call<'_>) -> ParseResult {
    match () {
        () if call.is(2, "NO") => Ok(Action::Answer(Value::OK)),
        () if call.is(2, "YES") || call.is(2, "SYNC") => {
            Err(error::fixed("ERR there is no debugger for scripts"))
        }
        () => Err(error::fixed("ERR Use SCRIPT DEBUG YES/SYNC/NO")),
    }
}
