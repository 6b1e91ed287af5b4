//! Keeps libraries from running a pipeline twice (GATEWAY-11).
//!
//! A library sends a whole pipeline again if one reply asks for a retry, or if the connection closes before the last reply. The
//! protocol does not mark pipelines. So all requests count as one that arrive while an earlier one lacks its reply.

use quorate_protocol::planted_bugs::{Bug, is_planted};

use crate::resp::Value;

/// Libraries write a long pipeline in chunks of more than this. So after fewer bytes, no further chunk follows.
const CHUNK_BYTES_MIN: usize = 4096;
/// The network may cut a chunk between two requests, but not this often in a row. Such input is from callers that share a connection.
const SHORT_INPUTS_MAX: u8 = 8;

/// What is known of a connection's latest pipeline.
#[derive(Debug, Default)]
pub(super) struct Pipeline {
    /// The bytes that have arrived.
    bytes: usize,
    /// How many of the latest inputs were short, and began with a request.
    short_inputs: u8,
    /// Whether a request with its outcome may have had an effect.
    pub(super) has_written: bool,
    /// Whether requests have arrived that are not submitted yet. `None` until the connection has advanced, since the outcomes
    /// that come with a refusal may be refusals too.
    pub(super) has_more: Option<bool>,
}

impl Pipeline {
    /// Notes input. It `follows` a request that is not yet read to its end.
    pub(super) fn on_input(&mut self, bytes: usize, follows: bool) {
        let is_short = bytes < CHUNK_BYTES_MIN && !follows;
        self.short_inputs = if is_short { self.short_inputs.saturating_add(1) } else { 0 };
        self.bytes = if self.short_inputs > SHORT_INPUTS_MAX { bytes } else { self.bytes + bytes };
        self.has_more = None;
    }

    /// Whether more of it may arrive after all its requests have their replies.
    pub(super) fn is_long(&self) -> bool {
        self.bytes >= CHUNK_BYTES_MIN
    }
}

/// Whether a reply is a refusal after which libraries retry. A script's own error is none, whatever its first word.
pub(super) fn asks_for_retry(reply: &Value) -> bool {
    let Value::Error(text) = reply else { return false };
    (text.starts_with(b"TRYAGAIN ") || text.starts_with(b"CLUSTERDOWN "))
        && text.ends_with(b"the command was not executed")
}

/// Gives such a refusal a first word that no library retries.
pub(super) fn forbid_retry(refusal: &mut Value) {
    if let Value::Error(text) = refusal
        && !is_planted(Bug::PipelineRefusedInPart)
    {
        *text = [b"REFUSED ", &text[..], b", but others of its pipeline may be"].concat().into();
    }
}
