//! Released methods that no node calls.

use std::path::Path;

use quorate_protocol::cold::{Pager, Transit};
use quorate_runtime::internal::{Kind, ledger};

use super::ColdTier;

impl ColdTier {
    /// Replaces the bound of all [`Intake`](super::Intake)s together, which is a quarter of the budget.
    pub fn limit_intake(&self, bytes: u64) {
        for kind in [Kind::Backlog, Kind::Unsaved] {
            ledger(&self.0.node).limit(kind, bytes.saturating_mul(2));
        }
    }

    /// Returns whether large operations of `bytes` may run beside the replies that clients have yet to read, and makes room if so.
    #[deprecated(note = "replicas count their replies, so nothing has to be reserved")]
    pub fn reserve(&self, bytes: u64, unread_bytes: u64) -> bool {
        let running = self.transit().running_bytes_max;
        let needed = unread_bytes + Transit::COPIES * bytes;
        let fits = unread_bytes <= running || 3 * needed <= super::STEPS * running;
        self.lend(if fits { needed } else { 0 });
        fits
    }

    /// Returns whether a log that waits for a checkpoint must stop growing.
    #[deprecated(note = "the rsm charges its log itself")]
    pub fn set_unsaved_log(&self, _dir: &Path, bytes: u64) -> bool {
        let most = super::STEPS * self.transit().running_bytes_max / 2;
        self.is_exhausted_by(bytes) || bytes > most / self.replicas()
    }
}
