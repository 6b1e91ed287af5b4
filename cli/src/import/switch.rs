//! The switch: pause writes at Redis, drain, compare, and make Redis refuse writes for good.
//!
//! The pause ends by itself if the import dies. It is not enough, though: Redis would execute and
//! acknowledge the paused writes afterwards, and Quorate would lack them.

use std::time::Duration;

use bytes::Bytes;
use quorate_client::Value;
use serde_json::json;

use super::{
    follower::Follower,
    login::Login,
    source::{Source, array, bytes},
    stop::Stop,
};
use crate::{clock, output::thousands};

const PAUSE: Duration = Duration::from_secs(10);
/// No master has this many replicas, so it answers each write with NOREPLICAS.
const FENCE: [(&str, &str); 2] =
    [("min-replicas-max-lag", "10"), ("min-replicas-to-write", "1000000")];
/// Scripts of Redis 6.2 ignore that fence, so it also stays paused.
const LASTING_PAUSE: Duration = Duration::from_secs(365 * 24 * 3600);

pub(super) fn switch(follower: &mut Follower<'_>, login: &Login) -> Result<(), Stop> {
    let settings = settings(follower.source())?;
    let undo = format!(
        "`CONFIG SET {} {}` and `CLIENT UNPAUSE`",
        FENCE[1].0,
        settings[0][1].escape_ascii()
    );
    follower.report().event(
        "switching",
        &format!("Switching. To let Redis take writes again, run {undo} on each master."),
        json!({}),
    );
    // Each round leaves fewer keys to compare during the pause.
    let mut before = usize::MAX;
    while let left = follower.verify_changes()?
        && left < before / 2
    {
        before = left;
    }
    let start = clock::now();
    let keys = stop_writes(follower).inspect_err(|_| {
        let masters = follower.source().addresses().into_iter().zip(&settings);
        let stuck: Vec<String> = masters
            .filter(|(address, values)| !restore(login, address, values))
            .map(|(address, _)| address)
            .collect();
        let text = match stuck.is_empty() {
            true => "The switch is cancelled, and Redis takes writes again.".into(),
            false => format!("The switch is cancelled. Run {undo} on {}.", stuck.join(", ")),
        };
        follower.report().event("cancelled", &text, json!({ "not_restored": stuck }));
    })?;
    follower.finish().map_err(|failure| {
        Stop::refused(format!("{failure}. Quorate has all data, and Redis takes no writes"))
    })?;
    let pause_ms = start.elapsed().as_millis() as u64;
    let text = format!(
        "Now: point your programs at Quorate. It has {} keys, and the switch took {pause_ms} ms.\nRedis takes no writes until it restarts.",
        thousands(keys)
    );
    follower.report().event("switched", &text, json!({ "keys": keys, "pause_ms": pause_ms }));
    Ok(())
}

fn stop_writes(follower: &mut Follower<'_>) -> Result<u64, Stop> {
    pause(follower.source(), PAUSE)?;
    follower.conclude()?;
    let source = follower.source();
    for (name, value) in FENCE {
        ask_all(source, &[b"CONFIG", b"SET", name.as_bytes(), value.as_bytes()])?;
    }
    if !source.is_redis_7() {
        pause(source, LASTING_PAUSE)?;
    }
    // The first pause may have ended early, so only this check proves that nothing is missing.
    let keys = follower.conclude()?;
    if follower.source().is_redis_7() {
        ask_all(follower.source(), &[b"CLIENT", b"UNPAUSE"])?;
    }
    Ok(keys)
}

fn pause(source: &mut Source, time: Duration) -> Result<(), Stop> {
    ask_all(source, &[b"CLIENT", b"PAUSE", time.as_millis().to_string().as_bytes(), b"WRITE"])
}

fn ask_all(source: &mut Source, args: &[&[u8]]) -> Result<(), Stop> {
    source.masters().try_for_each(|master| source.ask(master, args).map(drop))
}

/// Each master's values for the settings of the fence.
fn settings(source: &mut Source) -> Result<Vec<Vec<Bytes>>, Stop> {
    let masters = source.masters();
    let mut read = |master, name: &str| {
        let value =
            array(&source.ask(master, &[b"CONFIG", b"GET", name.as_bytes()])?).get(1).map(bytes);
        // An import that was killed during its switch leaves the fence behind.
        Ok(value.filter(|value| value != FENCE[1].1).unwrap_or("0".into()))
    };
    masters.map(|master| FENCE.iter().map(|(name, _)| read(master, name)).collect()).collect()
}

/// Lifts the fence and the pause. It uses a new connection, since the old one may have failed.
fn restore(login: &Login, address: &str, values: &[Bytes]) -> bool {
    let Ok(mut client) = login.connect(address) else { return false };
    let mut ask = |args: &[&[u8]]| matches!(client.ask_here(args), Ok(Value::Bytes(_)));
    let is_set = FENCE
        .iter()
        .zip(values)
        .all(|((name, _), value)| ask(&[b"CONFIG", b"SET", name.as_bytes(), value]));
    ask(&[b"CLIENT", b"UNPAUSE"]) && is_set
}
