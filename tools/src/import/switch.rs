//! The switch: pause writes at Redis, drain, compare, and make Redis refuse writes permanently.
//!
//! The pause times out if the import dies. A pause alone is not enough: Redis would execute and
//! acknowledge the paused writes afterwards, and Quorate would miss them. So the import also sets a
//! fence, on the replicas too, because a failover would otherwise lift it.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use serde_json::json;

use super::{
    ROUND,
    error::{Fatal, Stop},
    follower::Follower,
    info::{ask, info},
    login::Login,
    replies::{array, bytes},
    source::Source,
};
use crate::{clock, output::thousands, remote::Client};

const PAUSE: Duration = Duration::from_secs(10);
/// No master has this many replicas, so a fenced master answers each write with NOREPLICAS.
const FENCE: [(&str, &str); 2] =
    [("min-replicas-max-lag", "10"), ("min-replicas-to-write", "1000000")];
/// Scripts in Redis 6.2 ignore the fence, so such a server also stays paused.
const LASTING_PAUSE: Duration = Duration::from_secs(365 * 24 * 3600);
/// A Sentinel announces itself every two seconds.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(6);

/// A server that gets the fence.
struct Server {
    client: Client,
    /// The server's original values of the settings that the fence overrides.
    settings: Vec<Bytes>,
}

/// All servers that accept writes, or could after a failover.
struct Fence {
    masters: Vec<Server>,
    replicas: Vec<Server>,
    /// The replicas that were connected to a master when the switch began.
    attached: BTreeSet<String>,
    /// The replicas that cannot get the fence. Each has its address and the reason.
    unfenced: Vec<(String, Stop)>,
}

pub(super) fn switch(follower: &mut Follower<'_>, login: &Login) -> Result<(), Stop> {
    let mut fence = Fence::prepare(follower, login)?;
    let undo = format!(
        "`CONFIG SET {} {}` and `CLIENT UNPAUSE`",
        FENCE[1].0,
        fence.masters[0].settings[1].escape_ascii()
    );
    let servers: Vec<String> =
        fence.servers().map(|server| server.client.address().into()).collect();
    follower.report.event(
        "switching",
        &format!(
            "Switching. To let Redis take writes again, run {undo} on {}.",
            servers.join(", ")
        ),
        json!({ "servers": servers }),
    );
    follower.verify_changes()?;
    follower.copy_queues()?;
    // Each round leaves fewer keys to compare during the pause.
    let mut before = usize::MAX;
    while let left = follower.verify_changes()?
        && left < before / 2
    {
        before = left;
    }
    let start = clock::now();
    let keys = fence.stop_writes(follower).inspect_err(|_| {
        let stuck = fence.servers().filter(|server| server.restore(login).is_err());
        let stuck: Vec<&str> = stuck.map(|server| server.client.address()).collect();
        let text = match stuck.is_empty() {
            true => "The switch is cancelled, and Redis takes writes again.".into(),
            false => format!("The switch is cancelled. Run {undo} on {}.", stuck.join(", ")),
        };
        follower.report.event("cancelled", &text, json!({ "not_restored": stuck }));
    })?;
    follower.target.finish().map_err(|failure| Fatal::MarkerStays(Box::new(failure)))?;
    let (pause_ms, evicted) = (start.elapsed().as_millis() as u64, follower.evictions.total());
    let mut text = format!(
        "Now: point your programs at Quorate. It has {} keys, and the switch took {pause_ms} ms.\nRedis takes no writes until it restarts.",
        thousands(keys)
    );
    if let Some(evicted @ 1..) = evicted {
        text += &format!("\nRedis evicted {} keys during the import.", thousands(evicted));
    }
    for (address, why) in &fence.unfenced {
        text += &format!(
            "\nShut down the replica {address}, which would take writes after a failover: {why}"
        );
    }
    let unfenced: Vec<&String> = fence.unfenced.iter().map(|(address, _)| address).collect();
    let fields =
        json!({ "keys": keys, "pause_ms": pause_ms, "evicted": evicted, "unfenced": unfenced });
    follower.report.event("switched", &text, fields);
    Ok(())
}

impl Fence {
    /// Connects to all servers, and changes nothing. Fails if another server may take writes.
    fn prepare(follower: &mut Follower<'_>, login: &Login) -> Result<Fence, Stop> {
        let has_sentinels = await_sentinels(follower)?;
        let source = &mut follower.source;
        let (attached, survey) = (source.replicas()?, source.survey(login)?);
        if has_sentinels && !survey.is_confirmed {
            return Err(Fatal::Unconfirmed(
                survey.silent_sentinels.into_iter().next().map(Box::new),
            )
            .into());
        }
        // A missing server is no error in a Redis Cluster, which reports its own masters.
        if let Some(why) = survey
            .missing
            .into_iter()
            .next()
            .filter(|_| !survey.is_confirmed && !source.is_cluster())
        {
            return Err(Fatal::ServerLeft(Box::new(why)).into());
        }
        let masters =
            source.addresses().into_iter().map(|address| Server::new(login.connect(&address)?));
        let masters = masters.collect::<Result<_, _>>()?;
        let mut fence =
            Fence { masters, replicas: vec![], attached, unfenced: survey.inaccessible };
        for client in survey.replicas {
            let address = client.address().to_string();
            match Server::new(client) {
                Ok(replica) => fence.replicas.push(replica),
                Err(stop) => fence.unfenced.push((address, stop)),
            }
        }
        if has_sentinels && !fence.unfenced.is_empty() {
            let (address, why) = fence.unfenced.swap_remove(0);
            return Err(Fatal::Unfenced { address, why: Box::new(why) }.into());
        }
        Ok(fence)
    }

    fn servers(&mut self) -> impl Iterator<Item = &mut Server> {
        self.masters.iter_mut().chain(&mut self.replicas)
    }

    fn stop_writes(&mut self, follower: &mut Follower<'_>) -> Result<u64, Stop> {
        let start = clock::now();
        self.masters.iter_mut().try_for_each(|master| master.pause(PAUSE))?;
        follower.conclude().map_err(|stop| match stop {
            // Redis takes writes again, so a difference is no sign of damage.
            Stop::Fatal(Fatal::KeyDiffers { .. } | Fatal::CountDiffers { .. })
                if start.elapsed() >= PAUSE =>
            {
                Fatal::PauseEnded(PAUSE).into()
            }
            stop => stop,
        })?;
        let is_redis_7 = follower.source.is_redis_7();
        for server in self.servers() {
            for (name, value) in FENCE {
                ask(&mut server.client, &[b"CONFIG", b"SET", name.as_bytes(), value.as_bytes()])?;
            }
            if !is_redis_7 {
                server.pause(LASTING_PAUSE)?;
            }
        }
        // The first pause may have ended early, so only these checks prove that nothing is missing.
        self.check_replicas(&mut follower.source)?;
        let keys = follower.conclude()?;
        follower.mend_queues()?;
        for master in self.masters.iter_mut().filter(|_| is_redis_7) {
            ask(&mut master.client, &[b"CLIENT", b"UNPAUSE"])?;
        }
        Ok(keys)
    }

    /// Fails if a replica may have been promoted before it had the fence.
    fn check_replicas(&mut self, source: &mut Source) -> Result<(), Stop> {
        let mut has_changed = source.replicas()? != self.attached;
        for replica in &mut self.replicas {
            has_changed |= info(&mut replica.client, "replication")?.is_master();
        }
        match has_changed {
            true => Err(Fatal::ReplicasChanged.into()),
            false => Ok(()),
        }
    }
}

/// Follows until the master's Sentinels have announced their addresses. Returns whether it has any.
fn await_sentinels(follower: &mut Follower<'_>) -> Result<bool, Stop> {
    let (ids, start) = (follower.source.sentinels()?, clock::now());
    while start.elapsed() < ANNOUNCEMENT_TIMEOUT
        && !ids.iter().all(|id| follower.source.servers().knows_sentinel(id))
    {
        clock::pause(ROUND);
        follower.follow()?;
    }
    Ok(!ids.is_empty())
}

impl Server {
    fn new(mut client: Client) -> Result<Server, Stop> {
        let read = |(name, _): &(&str, &str)| {
            let reply = ask(&mut client, &[b"CONFIG", b"GET", name.as_bytes()])?;
            // An import that was killed during its switch leaves the fence behind.
            Ok(array(&reply)
                .get(1)
                .map(bytes)
                .filter(|value| value != FENCE[1].1)
                .unwrap_or("0".into()))
        };
        let settings = FENCE.iter().map(read).collect::<Result<_, Stop>>()?;
        Ok(Server { client, settings })
    }

    fn pause(&mut self, time: Duration) -> Result<(), Stop> {
        let ms = time.as_millis().to_string();
        ask(&mut self.client, &[b"CLIENT", b"PAUSE", ms.as_bytes(), b"WRITE"]).map(drop)
    }

    /// Lifts the fence and the pause. It uses a new connection, since the old one may have failed.
    fn restore(&self, login: &Login) -> Result<(), Stop> {
        let mut client = login.connect(self.client.address())?;
        let set = FENCE.iter().zip(&self.settings).try_for_each(|((name, _), value)| {
            ask(&mut client, &[b"CONFIG", b"SET", name.as_bytes(), value]).map(drop)
        });
        ask(&mut client, &[b"CLIENT", b"UNPAUSE"]).and(set)
    }
}
