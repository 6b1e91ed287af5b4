//! Why a node refuses a query.

use std::time::Duration;

use quorate_protocol::Name;

use crate::answer::Refusal;

/// The time that the replicas have to answer.
pub(super) const REPLICAS_TIMEOUT: Duration = Duration::from_millis(300);

/// Why this node refuses a query. Each message is printed after the node's name.
#[derive(Debug, thiserror::Error)]
pub(super) enum QueryError {
    #[error("runs a version that does not know this request")]
    Unknown,
    #[error("does not allow faults; write `allow_fault_injection = true` into its configuration")]
    FaultsForbidden,
    #[error("needs a login for this, because the store has a password")]
    NeedsLogin,
    #[error("has no actor {0}; /debug/v1/mailboxes lists them")]
    NoActor(Name),
    #[error("runs within another program, which cannot be killed from here")]
    Embedded,
    #[error("has replicas that have not answered within {REPLICAS_TIMEOUT:?}")]
    Late,
    #[error("refuses: {0}")]
    Backup(Refusal),
    #[error("cannot write its answer: {0}")]
    Unwritable(serde_json::Error),
}
