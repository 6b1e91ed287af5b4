//! Checksums of the state, by which an operator compares replicas.
//!
//! An entry of the log asks for one, so all replicas take it at the same index while clients go on. The thread of the
//! files computes it from a snapshot.

use std::{collections::VecDeque, time::Duration};

use quorate_persistence::FilesMessage;
use quorate_protocol::{FeatureLevel, Name, log::Index};
use quorate_runtime::{Context, Sender};

use crate::{
    actor::RsmActor,
    machine::StateMachine,
    messages::{Checksum, Message},
};

/// From this feature level on a batch may ask for a checksum.
const LEVEL: FeatureLevel = FeatureLevel(2);
/// A checksum is used again for so many times as long as it took: to poll a large store costs it little.
const REUSE_TIMES: u32 = 20;
/// A checksum that has not come after so long is lost.
const LOST_AFTER: Duration = Duration::from_secs(60);
/// Questions that may wait; the oldest one goes.
const QUESTIONS_MAX: usize = 64;

/// The last checksum of a replica, and the questions for the next one. Times are those since the node started.
#[derive(Default)]
pub(crate) struct Checksums {
    /// `None` while one is under way.
    last: Option<Checksum>,
    begun: Duration,
    /// No other one is asked for before.
    reuse_until: Duration,
    /// The next batch asks for one.
    is_wanted: bool,
    /// Each waits for one of this index or a later one.
    questions: VecDeque<(Index, Sender<Option<Checksum>>)>,
}

impl Checksums {
    pub(crate) fn is_wanted(&self) -> bool {
        self.is_wanted
    }

    /// Whether the batch that is made now asks for one.
    pub(crate) fn take_wanted(&mut self) -> bool {
        std::mem::take(&mut self.is_wanted)
    }

    fn begin(&mut self, now: Duration) {
        (self.last, self.begun, self.reuse_until) = (None, now, now + LOST_AFTER);
    }

    pub(crate) fn on_computed(&mut self, checksum: Checksum, now: Duration, me: Name) {
        self.last = Some(checksum);
        self.reuse_until = now + now.saturating_sub(self.begun) * REUSE_TIMES;
        self.answer(me);
    }

    fn answer(&mut self, me: Name) {
        let Some(last) = self.last else { return };
        self.questions.retain(|(from, reply)| {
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
        if checksums.questions.len() == QUESTIONS_MAX {
            checksums.questions.pop_front();
        }
        checksums.questions.push_back((from.unwrap_or(Index(0)), reply));
        checksums.answer(ctx.name());
    }

    /// The entry at this index is applied, and asks for a checksum.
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
