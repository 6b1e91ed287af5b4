//! The steps of a membership change that wait for a leader.

use quorate_protocol::Change;

/// The request that begins a membership change, and the handover that ends one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reconfiguration {
    /// A requested membership change that has not yet been passed to a leader.
    change: Option<Change>,
    /// Whether the next configuration needs a leader because all slots of the previous one are
    /// chosen. That leader tells all members about the change.
    hands_over: bool,
}

impl Reconfiguration {
    pub(crate) fn needs_leader(&self) -> bool {
        self.change.is_some() || self.hands_over
    }

    /// Keeps `change` for a leader, in place of any earlier request.
    pub(crate) fn request(&mut self, change: Change) {
        self.change = Some(change);
    }

    pub(crate) fn take_request(&mut self) -> Option<Change> {
        self.change.take()
    }

    pub(crate) fn begin_handover(&mut self) {
        self.hands_over = true;
    }

    /// Ends the handover, and returns whether there was one.
    pub(crate) fn end_handover(&mut self) -> bool {
        std::mem::take(&mut self.hands_over)
    }
}
