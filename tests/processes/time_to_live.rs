//! A backup neither shortens nor lengthens a time to live.

use std::time::{Duration, Instant};

use crate::common::{Cluster, ask, now, pause, quorate, run};

const TTL_MS: u64 = 600_000;
/// How long the store stays without writes.
const IDLE_MS: u64 = 4_000;
/// The extra delay allowed for messages between nodes on a busy machine.
const LATE_MAX: Duration = Duration::from_secs(2);

/// The time at which a key and a hash field were given their TTLs.
struct Written {
    sent: Instant,
    acknowledged: Instant,
}

impl Written {
    fn at(cluster: &Cluster) -> Written {
        let ttl = TTL_MS.to_string();
        ask::<()>(cluster, 0, &["HSET", "{k}hash", "field", "v"]);
        let sent = now();
        ask::<()>(cluster, 0, &["SET", "k", "v", "PX", &ttl]);
        ask::<()>(cluster, 0, &["HPEXPIRE", "{k}hash", &ttl, "FIELDS", "1", "field"]);
        Written { sent, acknowledged: now() }
    }

    #[track_caller]
    fn check(&self, cluster: &Cluster, via: usize) {
        // Wait until the store serves before measuring.
        ask::<()>(cluster, via, &["EXISTS", "k"]);
        let least = self.acknowledged.elapsed();
        let key: u64 = ask(cluster, via, &["PTTL", "k"]);
        let (field,): (u64,) = ask(cluster, via, &["HPTTL", "{k}hash", "FIELDS", "1", "field"]);
        let most = self.sent.elapsed();
        for passed in [key, field].map(|left| Duration::from_millis(TTL_MS - left)) {
            assert!(passed <= most, "{passed:?} have counted after {most:?}");
            assert!(passed + LATE_MAX >= least, "only {passed:?} have counted after {least:?}");
        }
    }
}

#[test]
fn backup_of_an_idle_store_keeps_ttls() {
    let (cluster, restored) = (Cluster::started(1), Cluster::started(1));
    let written = Written::at(&cluster);
    pause(IDLE_MS);
    let (file, debug) = (cluster.dir.path().join("backup"), format!("http://{}", cluster.debug(0)));
    let saved = run(quorate().args(["backup", "--out"]).arg(&file).args(["--debug", &debug]));
    assert_eq!(saved.0, Some(0), "{saved:?}");
    let node = restored.resp(0).to_string();
    let loaded = run(quorate().arg("restore").arg(&file).args(["--node", &node]));
    assert_eq!(loaded.0, Some(0), "{loaded:?}");
    written.check(&restored, 0);
}
