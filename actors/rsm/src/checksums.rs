//! State checksums, which let an operator compare replicas.
//!
//! A log entry requests the checksum, so all replicas take it at the same index without pausing
//! clients. The file I/O thread computes it from a snapshot.

use std::{collections::VecDeque, time::Duration};

use quorate_persistence::FilesMessage;
use quorate_protocol::{FeatureLevel, Name, log::Index};
use quorate_runtime::{Context, Sender};

use crate::{
    actor::RsmActor,
    machine::StateMachine,
    messages::{Checksum, Message},
};

/// The minimum feature level at which a batch may request a checksum.
const LEVEL: FeatureLevel = FeatureLevel(2);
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
    /// The next batch requests a checksum.
    is_wanted: bool,
    /// Pending queries, each with the minimum index that it accepts.
    queries: VecDeque<(Index, Sender<Option<Checksum>>)>,
}

impl Checksums {
    pub(crate) fn is_wanted(&self) -> bool {
        self.is_wanted
    }

    /// Returns whether the next batch should request a checksum, and clears the flag.
    pub(crate) fn take_wanted(&mut self) -> bool {
        std::mem::take(&mut self.is_wanted)
    }

    fn begin(&mut self, now: Duration) {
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

impl<M: StateMachine> RsmActor<M> {
    pub(crate) fn on_ask_checksum(
        &mut self,
        from: Option<Index>,
        reply: Sender<Option<Checksum>>,
        ctx: &mut Context<Self>,
    ) {
        if self.level() < LEVEL || self.full {
            return reply.send(ctx.name(), None);
        }
        let checksums = &mut self.checksums;
        if from.is_none() && ctx.uptime() >= checksums.reuse_until {
            checksums.begin(ctx.uptime());
            checksums.is_wanted = true;
            ctx.request_flush();
        }
        if checksums.queries.len() == QUERIES_MAX {
            checksums.queries.pop_front();
        }
        checksums.queries.push_back((from.unwrap_or(Index(0)), reply));
        checksums.answer(ctx.name());
    }

    /// Starts computing the checksum that the applied entry at `index` requested.
    pub(crate) fn begin_checksum(&mut self, index: Index, ctx: &Context<Self>) {
        self.checksums.begin(ctx.uptime());
        let Some(machine) = self.machine() else { return };
        let mailbox = ctx.mailbox().clone();
        let reply = Sender::from_fn(move |from, crc| {
            mailbox.send(from, Message::Checksum(Checksum { index, crc }))
        });
        let (path, writer) = (self.config.checkpoints.join("checksum"), machine.snapshot());
        self.wiring.files.send(ctx.name(), FilesMessage::Checksum { path, writer, reply });
    }
}
