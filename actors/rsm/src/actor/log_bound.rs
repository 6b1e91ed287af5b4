//! Tells the engine's [`Intake`] while the replica loads a checkpoint (RSM-5).
//!
//! Writing one is left to the credit. All replicas do that at the same time, so cutting them off would cost their group its majority.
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
    /// The state of loading, when it last changed, and how often it was silent.
    loading: (Loading, Duration, u32),
}

impl LogBound {
    pub(super) fn new(intake: Intake, log_bytes: Sender<Sender<u64>>) -> LogBound {
        LogBound { intake, log_bytes, waits_after: None, loading: (Loading::No, Duration::ZERO, 0) }
    }

    pub(super) fn update(&mut self, saved: Index, loading: Loading, me: Name, now: Duration) {
        let waits_after = (loading != Loading::No).then_some(saved);
        if std::mem::replace(&mut self.waits_after, waits_after) != waits_after {
            let intake = self.intake.clone();
            intake.reset(waits_after.is_some());
            self.loading.2 = 0;
            // Only the engine knows the entries that are not applied, such as those of its journal.
            self.log_bytes.send(me, Sender::from_fn(move |_, bytes| intake.note_log(bytes)));
        }
        let (former, since, tries) = self.loading;
        let is_silent =
            matches!(loading, Loading::Fetching(_)) && now > since + SILENCE * (1 << tries);
        if loading != former {
            self.loading = (loading, now, tries);
        } else if is_silent && self.intake.is_closed() {
            self.loading = (loading, now, tries + 1);
            self.intake.admit_more();
        }
    }
}
