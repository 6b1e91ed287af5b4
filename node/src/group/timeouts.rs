//! Election timeouts, heartbeats and retries of all protocols.

use std::time::Duration;

use quorate_learner::Timing as LearnerTiming;
use quorate_proposer::Timing as ProposerTiming;
use quorate_raft::Timing as RaftTiming;

/// How long the actors of a group wait.
pub(crate) struct Timeouts {
    pub(crate) proposer: ProposerTiming,
    pub(crate) learner: LearnerTiming,
    pub(crate) raft: RaftTiming,
    /// The timeout of a request for a snapshot chunk.
    pub(crate) snapshots: Duration,
    /// How long a snapshot is retained for a node that has started to fetch it.
    pub(crate) snapshot_pin: Duration,
    pub(crate) migrator_retry: Duration,
    /// The poll interval for new configurations, if this node has no shardmaster replica.
    pub(crate) migrator_poll: Duration,
    pub(crate) loan_patience: Duration,
}

impl Timeouts {
    /// Returns the default timeouts. `lossy` means that the network drops individual messages, as
    /// in the labs. TCP loses a message only with its connection.
    pub(crate) fn new(lossy: bool) -> Self {
        let ms = Duration::from_millis;
        Timeouts {
            proposer: ProposerTiming {
                retry: if lossy { ms(100) } else { ms(200) },
                campaign: ms(100),
                backoff_max: ms(700),
                linger: ms(5),
                resend: if lossy { ms(40) } else { ms(500) },
                hurry: ms(20),
            },
            learner: LearnerTiming {
                fetch_after: ms(10),
                fetch_after_max: if lossy { ms(100) } else { ms(500) },
                done_after: ms(10),
                done_after_max: ms(2000),
            },
            // The labs allow ten heartbeats a second. Over TCP, even on a busy machine, a message
            // takes well under a tenth of the shortest election timeout.
            raft: RaftTiming {
                heartbeat: ms(100),
                election: (ms(250), ms(500)),
                linger: ms(5),
                retry: if lossy { ms(100) } else { ms(250) },
                resend_after: if lossy { 1 } else { 5 },
                hurry: (ms(20), ms(40)),
            },
            snapshots: if lossy { ms(40) } else { ms(1000) },
            snapshot_pin: Duration::from_secs(30),
            migrator_retry: if lossy { ms(100) } else { ms(300) },
            migrator_poll: if lossy { ms(250) } else { ms(5000) },
            loan_patience: ms(1350),
        }
    }
}
