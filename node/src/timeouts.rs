//! Election time-outs, heartbeats and retries of all protocols.

use std::time::Duration;

use quorate_learner::Timing as LearnerTiming;
use quorate_proposer::Timing as ProposerTiming;
use quorate_raft::Timing as RaftTiming;

/// How long the actors of a group wait.
pub(crate) struct Timeouts {
    pub(crate) proposer: ProposerTiming,
    pub(crate) learner: LearnerTiming,
    pub(crate) raft: RaftTiming,
    /// For an answer to a request for a part of a snapshot.
    pub(crate) snapshots: Duration,
    /// How long a snapshot stays for a node that has begun to fetch it.
    pub(crate) snapshot_pin: Duration,
    pub(crate) migrator_retry: Duration,
    /// Between questions for a new configuration, where no shardmaster is on this node.
    pub(crate) migrator_poll: Duration,
}

impl Timeouts {
    /// The usual ones. `lossy`: the network loses single messages, as the labs' do; over TCP a message is lost
    /// only with its connection.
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
            // The labs allow ten heartbeats a second. Over TCP a message takes well under a tenth
            // of the shortest election time-out, also on a busy machine.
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
        }
    }
}
