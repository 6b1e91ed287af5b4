//! Tells the engine's [`Intake`] while the replica loads a checkpoint (RSM-5).
//!
//! Writing one is left to the pace. All replicas do that at the same time, so pausing them would cost their group its majority.
//! Only a checkpoint that seems stuck counts as loading, and so does a long queue of entries to apply.

use std::time::Duration;

use quorate_persistence::Intake;
use quorate_protocol::{Name, log::Index};
use quorate_runtime::Sender;

/// A fetch that is silent for this long may need another source, which only the engine can find. The time doubles
/// with each try, since each lengthens the log.
const SILENCE: Duration = Duration::from_secs(5);

/// What the replica does to get a checkpoint of its own or of a peer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Loading {
    No,
    /// With the bytes that have arrived.
    Fetching(Option<u64>),
    /// From its own disk, or from a spool.
    Reading,
}

pub(super) struct LogBound {
    intake: Intake,
    /// Asks the engine for the size of its log.
    log_bytes: Sender<Sender<u64>>,
    /// The last durable checkpoint, while the replica waits for a newer one.
    waits_after: Option<Index>,
    /// The state of loading, and when it last changed.
    loading: (Loading, Duration),
    silence_max: Duration,
    was_closed: bool,
}

impl LogBound {
    pub(super) fn new(intake: Intake, log_bytes: Sender<Sender<u64>>) -> LogBound {
        LogBound {
            intake,
            log_bytes,
            waits_after: None,
            loading: (Loading::No, Duration::ZERO),
            silence_max: SILENCE,
            was_closed: false,
        }
    }

    pub(super) fn update(&mut self, saved: Index, loading: Loading, me: Name, now: Duration) {
        let is_loading = loading != Loading::No;
        let waits_after = is_loading.then_some(saved);
        let is_new = std::mem::replace(&mut self.waits_after, waits_after) != waits_after;
        if is_new {
            self.intake.reset(is_loading);
            self.silence_max = SILENCE;
        }
        if is_loading && is_new {
            // Only the engine knows the entries that are not applied, such as those of its journal.
            let intake = self.intake.clone();
            self.log_bytes.send(me, Sender::from_fn(move |_, bytes| intake.note_log(bytes)));
        }
        let is_closed = is_loading && self.intake.is_closed();
        let is_stuck = is_closed
            && matches!(loading, Loading::Fetching(_))
            && now > self.loading.1 + self.silence_max;
        if loading != self.loading.0 {
            self.loading = (loading, now);
        } else if is_stuck {
            (self.loading.1, self.silence_max) = (now, 2 * self.silence_max);
            self.intake.admit_more();
        }
        self.was_closed &= is_loading;
        if is_closed && !std::mem::replace(&mut self.was_closed, true) {
            tracing::warn!(group = %me.group, "the log has filled its memory: the replica pauses until it has caught up");
        }
    }
}
