//! The reasons to propose a batch even if no request is waiting.

use quorate_protocol::FeatureLevel;

/// The work of the next batch, besides its requests.
#[derive(Default)]
pub(crate) struct Agenda {
    /// Raise the group to this feature level.
    pub(crate) level: FeatureLevel,
    /// Advance log time, because the machine has a deadline.
    pub(crate) tick: bool,
    /// Have all replicas compute a checksum.
    pub(crate) checksum: bool,
    /// Only add an entry. It shows an archive that nothing has happened up to now.
    pub(crate) stamp: bool,
}

impl Agenda {
    pub(crate) fn needs_batch(&self, level: FeatureLevel) -> bool {
        self.level > level || self.tick || self.checksum || self.stamp
    }
}
