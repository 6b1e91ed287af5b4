//! Guards against data loss at the source. The import must not cause a loss, or copy one without
//! the user's consent.

use std::collections::BTreeMap;

use serde_json::json;

use super::{
    changes::Position,
    error::{Fatal, Stop},
    info::Info,
    report::Report,
    source::Source,
};

/// The default size of the replication backlog, which a server allocates for any replica.
const BACKLOG_BYTES_MIN: u64 = 1 << 20;

/// Fails if a master would have to evict keys, or refuse writes, to keep a backlog for the import.
pub(super) fn check_room(masters: &BTreeMap<String, Info>) -> Result<(), Stop> {
    for (address, info) in masters {
        let limit = info.number("maxmemory").unwrap_or(0);
        // The first replica starts the backlog.
        if limit == 0 || info.get("repl_backlog_active") == "1" {
            continue;
        }
        let backlog = info.number("repl_backlog_size")?;
        let room = limit.saturating_sub(info.number("used_memory")?);
        // A cache is always full, so allow it to lose 1% of its memory.
        if backlog > room + BACKLOG_BYTES_MIN.max(limit / 100) {
            return Err(Fatal::NoRoom { address: address.clone(), room, backlog }.into());
        }
    }
    Ok(())
}

/// Fails if a new snapshot may be older than the store's copy, which is at `positions`.
///
/// A failover may drop writes too, but that is accepted, because Redis itself chose the new
/// master's data.
pub(super) fn check_history(
    masters: &BTreeMap<String, Info>,
    positions: &[Position],
    source: &Source,
    report: &mut Report,
) -> Result<(), Stop> {
    let (mut continued, mut stranger) = (0, None);
    for (address, info) in masters {
        let is_same =
            |at: &Position| at.id == info.get("master_replid") || at.run_id == info.get("run_id");
        // A promoted replica reports its former replication id, and so does Redis 7 after loading
        // an RDB file.
        let former = positions.iter().find(|at| at.id == info.get("master_replid2"));
        let end = info.number("second_repl_offset").unwrap_or(0);
        match former {
            _ if positions.iter().any(is_same) => {}
            Some(at) if end > at.offset => {}
            Some(at) if source.servers().has_followed(address, &at.id) => report.event(
                "failover",
                &format!(
                    "{address} is the new master. Writes that had not reached it are lost in Redis, and will be in Quorate too."
                ),
                json!({ "master": address, "lost_bytes": at.offset + 1 - end }),
            ),
            _ => {
                stranger = Some(address);
                continue;
            }
        }
        continued += 1;
    }
    // A Redis Cluster may gain a master without losing one.
    match stranger.filter(|_| continued < positions.len()) {
        None => Ok(()),
        Some(address) => Err(Fatal::Replaced(address.clone()).into()),
    }
}

/// Counts the keys that the source evicts during the import. They arrive as ordinary deletions.
pub(super) struct Evictions {
    /// The highest key count seen at the source.
    keys: u64,
    /// The source's own counter, if it tells.
    counter: Option<u64>,
    total: u64,
}

impl Evictions {
    pub(super) fn new(source: &mut Source) -> Result<Evictions, Stop> {
        Ok(Evictions { keys: source.key_count()?, counter: source.evicted_keys()?, total: 0 })
    }

    pub(super) fn total(&self) -> Option<u64> {
        self.counter.map(|_| self.total)
    }

    /// Reports the first eviction. Fails if evictions have taken more than half of the keys.
    pub(super) fn check(&mut self, source: &mut Source, report: &mut Report) -> Result<(), Stop> {
        let before = std::mem::replace(&mut self.counter, source.evicted_keys()?);
        // CONFIG RESETSTAT lowers the counter.
        let new = self.counter.zip(before).map_or(0, |(now, before)| now.saturating_sub(before));
        let keys = source.key_count()?;
        self.keys = self.keys.max(keys);
        self.total += new;
        if new == 0 {
            return Ok(());
        }
        if keys < self.keys / 2 && self.total > self.keys / 2 {
            return Err(Fatal::Evicted { total: self.total, left: keys }.into());
        }
        if self.total == new {
            let text = "Redis is at its `maxmemory` and evicts keys. Quorate will lack them too.";
            report.event("evicting", text, json!({ "keys": new }));
        }
        Ok(())
    }
}
