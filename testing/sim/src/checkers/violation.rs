//! A broken rule, and how it is reported.

use derive_more::Display;
use quorate_protocol::log::ProposalId;

/// A rule that was broken.
#[derive(Clone, Debug, PartialEq, Eq, Display)]
#[display("{rule}: {text}")]
pub struct Violation {
    /// The rule's short name, which is stable across runs.
    pub rule: String,
    /// Which actor broke it, and how.
    pub text: String,
    /// The history in its file format, if it was too hard to check. In that case no violation is
    /// proven.
    pub unjudged: Option<Vec<u8>>,
}

impl Violation {
    pub(crate) fn new(rule: &str, text: impl Into<String>) -> Self {
        Violation { rule: rule.into(), text: text.into(), unjudged: None }
    }
}

pub(crate) type Checked = Result<(), Violation>;

/// Returns a violation of `rule`.
pub(super) fn broken(rule: &str, text: String) -> Checked {
    Err(Violation::new(rule, text))
}

/// Formats a proposal id for messages.
pub(super) fn s(id: Option<ProposalId>) -> String {
    id.map_or_else(|| "a no-op".into(), |id| id.to_string())
}
