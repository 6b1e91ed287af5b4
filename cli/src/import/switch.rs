//! The switch: pause writes at Redis, drain, compare, and make Redis refuse writes for good.
//!
//! The pause ends by itself if the import dies. It is not enough, though: Redis would execute and
//! acknowledge the paused writes afterwards, and Quorate would lack them.

use std::time::Duration;

use bytes::Bytes;
use serde_json::json;

use super::{
    follower::Follower,
    source::{Source, array, bytes},
    stop::Stop,
};
use crate::{clock, output::thousands};

const PAUSE: Duration = Duration::from_secs(10);
/// No master has this many replicas, so it answers each write with NOREPLICAS.
const FENCE: [(&str, &str); 2] =
    [("min-replicas-max-lag", "10"), ("min-replicas-to-write", "1000000")];

pub(super) fn switch(follower: &mut Follower<'_>) -> Result<(), Stop> {
    let settings = settings(follower.source())?;
    // Each round leaves fewer keys to compare during the pause.
    let mut before = usize::MAX;
    while let left = follower.verify_changes()?
        && left < before / 2
    {
        before = left;
    }
    let start = clock::now();
    let result = stop_writes(follower);
    let source = follower.source();
    let mut is_restored = true;
    for (master, name, value) in settings.iter().filter(|_| result.is_err()) {
        is_restored &= configure(source, *master, name, value).is_ok();
    }
    for master in source.masters() {
        // If this fails, the pause runs out.
        let _ = source.ask(master, &[b"CLIENT", b"UNPAUSE"]);
    }
    let undo = format!("CONFIG SET {} {}", FENCE[1].0, settings[1].2.escape_ascii());
    if result.is_err() {
        let state = if is_restored {
            "Redis has its former settings".into()
        } else {
            format!("If Redis answers NOREPLICAS, run `{undo}` on each master")
        };
        follower.report().event(
            "cancelled",
            &format!("The switch is cancelled. {state}."),
            json!({ "restored": is_restored, "undo": undo }),
        );
    }
    let keys = result?;
    follower.finish().map_err(|failure| {
        Stop::refused(format!(
            "{failure}. Quorate has all data, and Redis refuses writes until you run `{undo}`"
        ))
    })?;
    let pause_ms = start.elapsed().as_millis() as u64;
    let text = format!(
        "Now: point your programs at Quorate. It has {} keys, and the switch took {pause_ms} ms.\nRedis refuses writes until it restarts, or until you run `{undo}`.",
        thousands(keys)
    );
    follower.report().event(
        "switched",
        &text,
        json!({ "keys": keys, "pause_ms": pause_ms, "undo": undo }),
    );
    Ok(())
}

fn stop_writes(follower: &mut Follower<'_>) -> Result<u64, Stop> {
    let (source, time) = (follower.source(), PAUSE.as_millis().to_string());
    match source.masters().try_for_each(|master| {
        source.ask(master, &[b"CLIENT", b"PAUSE", time.as_bytes(), b"WRITE"]).map(drop)
    }) {
        // Before 6.2, Redis cannot pause only writes.
        Err(Stop::Fatal(_)) => {}
        result => _ = result.and_then(|()| follower.conclude())?,
    }
    let source = follower.source();
    for master in source.masters() {
        FENCE
            .iter()
            .try_for_each(|(name, value)| configure(source, master, name, value.as_bytes()))?;
    }
    // The pause may have ended early, so only this check proves that nothing is missing.
    follower.conclude()
}

/// The settings that the fence replaces, with their masters.
fn settings(source: &mut Source) -> Result<Vec<(usize, &'static str, Bytes)>, Stop> {
    let all = source.masters().flat_map(|master| FENCE.map(|(name, _)| (master, name)));
    all.map(|(master, name)| {
        let value =
            array(&source.ask(master, &[b"CONFIG", b"GET", name.as_bytes()])?).get(1).map(bytes);
        // An import that was killed during its switch leaves the fence behind.
        Ok((master, name, value.filter(|value| value != FENCE[1].1).unwrap_or("0".into())))
    })
    .collect()
}

fn configure(source: &mut Source, master: usize, name: &str, value: &[u8]) -> Result<(), Stop> {
    source.ask(master, &[b"CONFIG", b"SET", name.as_bytes(), value]).map(drop)
}
