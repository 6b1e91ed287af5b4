//! Size limits and timeouts for links between nodes.

use std::time::Duration;

use crate::frame::{ENVELOPE_OVERHEAD, FRAME_BYTES_MAX};

/// The handshake timeout, enforced by both sides.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of envelopes queued for one link.
pub const LINK_ENVELOPES_MAX: usize = 65_536;

/// Maximum number of bytes queued for one link.
pub const LINK_BYTES_MAX: usize = FRAME_BYTES_MAX + ENVELOPE_OVERHEAD;

/// Maximum number of envelopes queued for a link that is down. The newest are kept.
pub const UNLINKED_ENVELOPES_MAX: usize = 64;

/// Maximum number of bytes queued for a link that is down.
pub const UNLINKED_BYTES_MAX: usize = 1 << 20;

/// Maximum number of connections with a pending handshake. Beyond it, the oldest is closed.
pub const STRANGERS_MAX: usize = 64;

/// Size limits and timeouts for links.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// See [`FRAME_BYTES_MAX`].
    pub frame_bytes_max: usize,
    /// See [`LINK_ENVELOPES_MAX`].
    pub link_envelopes_max: usize,
    /// See [`LINK_BYTES_MAX`].
    pub link_bytes_max: usize,
    /// See [`UNLINKED_ENVELOPES_MAX`].
    pub unlinked_envelopes_max: usize,
    /// See [`UNLINKED_BYTES_MAX`].
    pub unlinked_bytes_max: usize,
    /// See [`STRANGERS_MAX`].
    pub strangers_max: usize,
    /// See [`HANDSHAKE_TIMEOUT`].
    pub handshake_timeout: Duration,
}

impl Default for Bounds {
    fn default() -> Self {
        Bounds {
            frame_bytes_max: FRAME_BYTES_MAX,
            link_envelopes_max: LINK_ENVELOPES_MAX,
            link_bytes_max: LINK_BYTES_MAX,
            unlinked_envelopes_max: UNLINKED_ENVELOPES_MAX,
            unlinked_bytes_max: UNLINKED_BYTES_MAX,
            strangers_max: STRANGERS_MAX,
            handshake_timeout: HANDSHAKE_TIMEOUT,
        }
    }
}
