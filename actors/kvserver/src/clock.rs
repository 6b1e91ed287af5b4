//! What a group does with its wall clock: it gives commands their time, and knows when deferred writes expire.

use std::collections::BTreeMap;

use quorate_protocol::planted_bugs::{Bug, is_planted};
use quorate_rsm::Caller;
use serde::{Deserialize, Serialize};

use crate::Op;

/// The commands' time waits for a wall clock that is behind it by up to this much, and follows one that was set back further.
const SET_BACK_US: u64 = 60_000_000;

/// It keeps its default value until an entry brings the wall time, which requires feature level 14.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Clock {
    /// The Unix time of the last entry.
    wall_ms: Option<u64>,
    /// The time of the last command.
    last_us: u64,
    /// The wall time after which a deferred write must not be committed, by client and serial.
    expiries: BTreeMap<(u64, u64), u64>,
}

impl Clock {
    pub(crate) fn set(&mut self, wall_ms: u64) {
        let wall_us = wall_ms.saturating_mul(1000);
        if !(wall_us..wall_us.saturating_add(SET_BACK_US)).contains(&self.last_us) {
            self.last_us = wall_us;
        }
        self.wall_ms = Some(wall_ms);
    }

    /// The time of the last command, if the group has a wall clock.
    pub(crate) fn now_us(&self) -> Option<u64> {
        self.wall_ms.map(|_| self.last_us)
    }

    /// KV-11. Replaces the time of each command, which is that of its client's node, by a distinct one of the group.
    pub(crate) fn stamp(&mut self, op: &mut Op) {
        if self.wall_ms.is_none() || is_planted(Bug::OwnClockTrusted) {
            return;
        }
        op.change_calls(&mut |call| {
            self.last_us = self.last_us.saturating_add(1);
            call.unix_us = self.last_us;
        });
        if let Op::Fetch { call, .. } = op {
            call.unix_us = self.last_us;
        }
    }

    /// Notes the expiry of an attempt of a deferred write.
    pub(crate) fn extend(&mut self, caller: Caller, expires_ms: u64) {
        let known = self.expiries.entry((caller.client_id, caller.serial)).or_default();
        *known = expires_ms.max(*known);
    }

    /// Lets a deferred operation expire now.
    pub(crate) fn expire(&mut self, caller: Caller) {
        self.expiries.insert((caller.client_id, caller.serial), 0);
    }

    pub(crate) fn has_expired(&self, caller: Caller) -> bool {
        let expiry = self.expiries.get(&(caller.client_id, caller.serial));
        expiry.zip(self.wall_ms).is_some_and(|(at_ms, now_ms)| *at_ms == 0 || *at_ms < now_ms)
    }

    pub(crate) fn forget(&mut self, caller: Caller) {
        self.expiries.remove(&(caller.client_id, caller.serial));
    }
}
