//! State checksums, which let an operator compare replicas.
//!
//! A log entry requests the checksum, so all replicas take it at the same index without pausing
//! clients. The file I/O thread computes it from a snapshot.

use std::{collections::VecDeque, time::Duration};

use quorate_protocol::{Name, log::Index};
use quorate_runtime::Sender;

use crate::messages::Checksum;

/// A checksum is cached for this multiple of its computation time, which keeps polling a large
/// store cheap.
const REUSE_TIMES: u32 = 20;
/// Timeout after which a checksum computation counts as lost.
const LOST_AFTER: Duration = Duration::from_secs(60);
/// Maximum number of pending queries. The oldest is dropped first.
const QUERIES_MAX: usize = 64;

/// A replica's last checksum and the queries waiting for the next. Times are node uptimes.
#[derive(Default)]
pub(crate) struct Checksums {
    /// `None` while a checksum is being computed.
    last: Option<Checksum>,
    started_at: Duration,
    /// No new checksum is requested before this time.
    reuse_until: Duration,
    /// Pending queries, each with the minimum index that it accepts.
    queries: VecDeque<(Index, Sender<Option<Checksum>>)>,
}

impl Checksums {
    /// Adds a query for a checksum at or after `from`. Returns whether a new one must be proposed.
    pub(crate) fn ask(
        &mut self,
        from: Option<Index>,
        reply: Sender<Option<Checksum>>,
        now: Duration,
        me: Name,
    ) -> bool {
        let needs_new = from.is_none() && now >= self.reuse_until;
        if needs_new {
            self.begin(now);
        }
        if self.queries.len() == QUERIES_MAX {
            self.queries.pop_front();
        }
        self.queries.push_back((from.unwrap_or(Index(0)), reply));
        self.answer(me);
        needs_new
    }

    pub(crate) fn begin(&mut self, now: Duration) {
        (self.last, self.started_at, self.reuse_until) = (None, now, now + LOST_AFTER);
    }

    pub(crate) fn on_computed(&mut self, checksum: Checksum, now: Duration, me: Name) {
        self.last = Some(checksum);
        self.reuse_until = now + now.saturating_sub(self.started_at) * REUSE_TIMES;
        self.answer(me);
    }

    fn answer(&mut self, me: Name) {
        let Some(last) = self.last else { return };
        self.queries.retain(|(from, reply)| {
            if *from <= last.index {
                reply.send(me, Some(last));
            }
            *from > last.index
        });
    }
}
