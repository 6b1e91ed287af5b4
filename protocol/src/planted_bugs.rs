//! Deliberate bugs that the checkers must detect.
//!
//! A passing checker proves little unless it is known to catch real bugs. So the production code
//! contains plausible bugs that can be enabled one at a time. `tests/simulated/planted.rs` verifies
//! that the simulator or the model checker finds each one. They exist only with debug assertions.
//! In a release build [`is_planted`] is a constant, and they are compiled out.
//!
//! # Deviations
//! - This is the only global state that cores use.

use std::{fmt, str::FromStr};

macro_rules! bugs {
    ($($(#[doc = $about:literal])+ $bug:ident = $name:literal,)+) => {
        /// A planted bug.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Bug {
            $($(#[doc = $about])+ $bug,)+
        }

        impl Bug {
            /// All planted bugs.
            pub const ALL: &[Bug] = &[$(Bug::$bug),+];

            /// Returns the bug's command-line name.
            pub fn name(self) -> &'static str {
                match self {
                    $(Bug::$bug => $name,)+
                }
            }

            /// Returns a one-line description.
            pub fn about(self) -> &'static str {
                match self {
                    $(Bug::$bug => concat!($($about),+).trim_ascii(),)+
                }
            }
        }
    };
}

bugs! {
    // The acceptor.

    /// The acceptor votes below its promise.
    AcceptBelowPromise = "accept-below-promise",
    /// The acceptor promises a ballot below its promise.
    PromiseBelowPromise = "promise-below-promise",
    /// The acceptor sends a promise without persisting it.
    PromiseNotRecorded = "promise-not-recorded",
    /// A restarted acceptor loses the boundary of its forgotten slots.
    ForgottenLostWithSegment = "forgotten-lost-with-segment",
    /// The acceptor keeps a vote from a lower ballot instead of casting a new one.
    LowerVoteKept = "lower-vote-kept",
    /// The acceptor omits the first requested slot's vote from its promise.
    FirstVoteNotShown = "first-vote-not-shown",
    /// The acceptor confirms a ballot though it has promised a higher one.
    ConfirmsTheDeposed = "confirms-the-deposed",
    /// The acceptor marks a round as chosen when it votes in it.
    OwnRoundTakenForChosen = "own-round-taken-for-chosen",

    // The proposer.

    /// The proposer reuses one of its earlier ballots.
    BallotReused = "ballot-reused",
    /// The proposer adopts the first vote reported for a slot instead of the highest.
    HighestVoteIgnored = "highest-vote-ignored",
    /// The proposer counts promises for a former ballot of its own.
    FormerPromiseCounted = "former-promise-counted",
    /// The proposer counts votes in a former ballot of its own.
    FormerVoteCounted = "former-vote-counted",
    /// The proposer counts a duplicated vote twice.
    VoteCountedTwice = "vote-counted-twice",
    /// The proposer treats one less than a majority as a quorum.
    PaxosQuorumTooSmall = "paxos-quorum-too-small",
    /// The proposer treats all rounds below a chosen round as chosen.
    ProgressPastAGap = "progress-past-a-gap",
    /// The proposer answers a read when one acceptor has confirmed its ballot.
    ReadUnconfirmed = "read-unconfirmed",
    /// The proposer's read barrier ignores the slots recovered in phase 1.
    ReadBelowRecovered = "read-below-recovered",
    /// The proposer fills slots that acceptors have forgotten with no-ops.
    NoOpWhereForgotten = "no-op-where-forgotten",

    // The learner.

    /// The learner treats a vote in the first unchosen round as chosen.
    VoteTakenForChosen = "vote-taken-for-chosen",
    /// The learner applies an earlier ballot's progress to the current ballot's rounds.
    ProgressOfAnyBallot = "progress-of-any-ballot",
    /// The learner keeps votes of a former ballot when a new one begins.
    FormerVotesKept = "former-votes-kept",

    // Raft.

    /// The peer votes twice in one term.
    TwoVotesInATerm = "two-votes-in-a-term",
    /// The peer votes for a candidate whose log is less up to date than its own.
    LogsNotCompared = "logs-not-compared",
    /// The peer does not persist a vote in a term that it already knew.
    VoteNotRecorded = "vote-not-recorded",
    /// The peer recovers its term from the records only, and ignores the start of the segment.
    TermLostWithSegment = "term-lost-with-segment",
    /// The candidate counts votes of a former term.
    FormerTermVoteCounted = "former-term-vote-counted",
    /// The follower keeps an entry that conflicts with the leader's.
    ConflictKept = "conflict-kept",
    /// The follower truncates its log after a message's entries, even though they match.
    MatchedCutOff = "matched-cut-off",
    /// The follower adopts the leader's commit index beyond the entries known to match.
    CommitsBeyondTheMatch = "commits-beyond-the-match",
    /// The follower echoes a deposed leader's round number in its reply.
    DeposedRoundAnswered = "deposed-round-answered",
    /// The leader commits an entry of a former term because a majority has it.
    FormerTermCommitted = "former-term-committed",
    /// The leader counts its own log before that is durable.
    LeaderCountsItselfEarly = "leader-counts-itself-early",
    /// The leader counts follower replies from an earlier term.
    FormerTermMatchCounted = "former-term-match-counted",
    /// The leader answers a read without confirmation from a majority.
    RaftReadUnconfirmed = "raft-read-unconfirmed",
    /// The leader answers a read before an entry of its own term is committed.
    RaftReadTooEarly = "raft-read-too-early",
    /// The quorum is one voter short of a majority.
    RaftQuorumTooSmall = "raft-quorum-too-small",
    /// A snapshot's position gets the term of the log's last entry.
    PositionOfALaterTerm = "position-of-a-later-term",

    // The rsm.

    /// The rsm applies a retried command twice.
    DuplicatesApplied = "duplicates-applied",
    /// The rsm leaves the sessions of clients out of its checkpoints.
    SessionsNotSaved = "sessions-not-saved",
    /// An rsm that restores a checkpoint ignores the origins of batches in it.
    OriginsNotRestored = "origins-not-restored",
    /// The rsm leaves its in-flight batches unchanged when it installs a checkpoint.
    BatchesOutliveASnapshot = "batches-outlive-a-snapshot",
    /// The rsm applies an entry even though an earlier one is missing.
    GapApplied = "gap-applied",
    /// The rsm trims the log when a checkpoint starts, before it is durable.
    ForgottenBeforeSaved = "forgotten-before-saved",
    /// The rsm answers a read without asking whether its state is the newest.
    ReadServedLocally = "read-served-locally",
    /// The rsm answers a read before it has applied the log up to the barrier.
    ReadNotAwaited = "read-not-awaited",
    /// The rsm serves a read with a barrier that was requested before the read arrived.
    ReadSharesOldBarrier = "read-shares-old-barrier",

    // The runtime and persistence.

    /// The driver sends a core's messages before its records are durable.
    AnsweredBeforeSync = "answered-before-sync",
    /// The journal does not sync what it writes.
    BlockNotSynced = "block-not-synced",
    /// The journal retries a failed sync and continues.
    FailedSyncTriedAgain = "failed-sync-tried-again",
    /// The journal reports records that arrived during a sync as durable.
    LaterRecordsReported = "later-records-reported",
    /// The journal accepts a torn final block as complete.
    TornTailTaken = "torn-tail-taken",
    /// The journal does not sync the directory when it begins a segment.
    SegmentNameNotSynced = "segment-name-not-synced",
    /// The journal starts a segment without the core's hard state.
    SegmentWithoutStanding = "segment-without-standing",
    /// The journal trims segments by their last mark instead of their highest.
    TrimByLastMark = "trim-by-last-mark",
    /// A file is renamed into place before its content is synced.
    FileNotSynced = "file-not-synced",
    /// A file that was fetched becomes a checkpoint before its content is synced.
    FetchedFileNotSynced = "fetched-file-not-synced",
    /// The directory is not synced after a file is renamed into place.
    FileNameNotSynced = "file-name-not-synced",

    // The store and its clients.

    /// The store executes a versioned Put without checking the stored version.
    VersionNotCompared = "version-not-compared",
    /// Restoring a checkpoint resets every key to its first version.
    VersionsNotRestored = "versions-not-restored",
    /// A restarted kvserver reuses its serials under the same client_id.
    SerialsReused = "serials-reused",
    /// The clerk acknowledges replies that it has not received.
    AcknowledgedTooEarly = "acknowledged-too-early",
    /// The clerk retries under a new serial.
    RetryIsAnotherCommand = "retry-is-another-command",
    /// The clerk reports a Put as refused when only its retry was refused.
    RetryTakenForRefused = "retry-taken-for-refused",
    /// The clerk sends the last operation of a pipeline first.
    PipelineReversed = "pipeline-reversed",

    // Heavy load and scarce resources.

    /// The rsm puts as many large commands into a batch as small ones.
    LargeCommandsShareABatch = "large-commands-share-a-batch",
    /// The scrubber treats file descriptor exhaustion as corruption.
    ExhaustionTakenForDamage = "exhaustion-taken-for-damage",
    /// The scrubber treats a file that is being removed as corrupt.
    RemovalTakenForDamage = "removal-taken-for-damage",

    // Shards.

    /// The group executes operations on a shard that it has given up.
    GivenUpShardServed = "given-up-shard-served",
    /// The group executes operations on a shard that has not arrived yet.
    AwaitedShardServed = "awaited-shard-served",
    /// A shard migrates without its client sessions.
    SessionsStayBehind = "sessions-stay-behind",
    /// The group adopts a configuration before the previous one's shards have arrived.
    ConfigurationTooEarly = "configuration-too-early",
    /// The migrator deletes a fetched shard before it is durable at the destination.
    DeletedWhenFetched = "deleted-when-fetched",
    /// The shared journal is trimmed for the group that wrote last, and loses another's tail.
    SharedTailLost = "shared-tail-lost",
    /// The new owner serves a shard after the first round of its copy, while the old one does too.
    CopyServed = "copy-served",
    /// A key that is written while its shard is copied keeps its old value, and nothing checks the size.
    WriteNotHandedOver = "write-not-handed-over",
    /// A key that is deleted while its shard is copied stays in the copy, and nothing checks the size.
    DeletionNotHandedOver = "deletion-not-handed-over",
    /// A session that changes while its shard is copied keeps its old replies.
    SessionNotHandedOver = "session-not-handed-over",

    // Members.

    /// A non-founder with an empty directory immediately acts under its old member id.
    BlankKeepsItsName = "blank-keeps-its-name",
    /// A voter that gets a testimony continues alone, even if it lacks some of that state.
    TestimonyNotCompared = "testimony-not-compared",
    /// A member that has not reported its feature level is assumed to support the newest.
    SupportAssumed = "support-assumed",

    // Time.

    /// The leader adds its node's uptime to the log time.
    LeaderCountsBeforeItsTime = "leader-counts-before-its-time",
    /// A replica expires a key by its own clock instead of through the log.
    ReplicaDecidesWhatIsDue = "replica-decides-what-is-due",

    // The store.

    /// A hash slot forgets the versions of its removed keys.
    LostVersionForgotten = "lost-version-forgotten",
    /// A transaction leaves out its last command.
    TransactionCutShort = "transaction-cut-short",
    /// Each replica generates its own random numbers for a script.
    ScriptDrawsAlone = "script-draws-alone",
    /// A command with a client-supplied id is executed on every retry.
    NamedCarriedOutTwice = "named-carried-out-twice",
    /// A collection restored from a checkpoint lacks its last element.
    LastElementNotRestored = "last-element-not-restored",
    /// A sorted set keeps a member's old position when its score changes.
    FormerScoreKept = "former-score-kept",
    /// A hash restored from a checkpoint loses its fields' expiry times.
    FieldDeadlineNotRestored = "field-deadline-not-restored",
    /// A full store refuses the retry of a command that it has already executed.
    DoneAndRefusedForMemory = "done-and-refused-for-memory",

    // Waits, elections and copies.

    /// The clerk treats a blocking read as an ordinary operation whose server is silent.
    WaitIsAnOperation = "wait-is-an-operation",
    /// Proposers campaign for a missing slot on every learner notice, without backoff.
    RepairsDuel = "repairs-duel",
    /// A node accepts any process that has a member's directory, wherever it runs.
    CopyElsewhereHeard = "copy-elsewhere-heard",
    /// A node accepts a member whose directory is older than the one last seen.
    OlderCopyHeard = "older-copy-heard",
    /// A replica reports that an early write had no effect, although it proposed the same batch in
    /// an earlier epoch.
    RenumberedBatchRefused = "renumbered-batch-refused",

    // Lent keys.

    /// A group lends a key that it has already lent.
    KeyLentTwice = "key-lent-twice",
    /// A lender stores the changes of a repeated return again.
    KeyReturnedTwice = "key-returned-twice",
    /// The coordinator executes an operation before all lenders have answered.
    CommitWithoutLender = "commit-without-lender",
    /// A lender answers a read of a lent key, although the coordinator may have committed a change.
    LentKeyRead = "lent-key-read",
    /// The coordinator gives up an operation that another group may have executed.
    AbortedWhileExecuting = "aborted-while-executing",
    /// A group gives up a shard while keys of it are lent.
    LentShardMoves = "lent-shard-moves",
    /// An operation keeps its keys in higher groups while it waits in a lower one.
    LoansDeadlock = "loans-deadlock",
    /// The clerk answers a read of several groups without comparing the versions again.
    VersionsReadOnce = "versions-read-once",
    /// A write overtakes the deferred write that its client has sent before it.
    DeferredWriteOvertaken = "deferred-write-overtaken",
    /// A shard that splits loses its sessions.
    SplitForgetsSessions = "split-forgets-sessions",
    /// A node that gets a replica back votes under its former id, before it has caught up.
    ReturningReplicaVotes = "returning-replica-votes",
    /// A group is deleted while its shards are still on their way.
    DissolvedTooEarly = "dissolved-too-early",
    /// A group removes a voter before its successor votes.
    VoterLeavesFirst = "voter-leaves-first",
    /// The groups of a node get equal parts of its memory limit, whatever they hold.
    MemoryInEqualParts = "memory-in-equal-parts",

    // The order of a connection's commands.

    /// The gateway runs a connection's reads concurrently with its writes.
    ReadsBesideWrites = "reads-beside-writes",
    /// The gateway publishes a message before the earlier commands have taken effect.
    PublishedEarly = "published-early",
    /// The clerk orders only the operations of one shard.
    ShardsOvertakeEachOther = "shards-overtake-each-other",
    /// The clerk accepts the answer to a read while an earlier read is still unanswered.
    ReadsOvertakeEachOther = "reads-overtake-each-other",
    /// The clerk acknowledges the serials of each shard separately.
    AcknowledgedByShard = "acknowledged-by-shard",
    /// The clerk repeats operations behind the later ones of their stream.
    RepeatsGoLast = "repeats-go-last",

    // Remote calls.

    /// A lender that restarts from a checkpoint forgets the keys on which it has tried calls.
    FrozenKeyForgotten = "frozen-key-forgotten",

    /// A coordinator sends an operation back to its clerk, although another group may have executed it.
    WithdrawnWhileExecuting = "withdrawn-while-executing",

    /// The sessions stay in their shard when a family takes keys from it.
    FamilyForgetsSessions = "family-forgets-sessions",

    /// A shard moves without the families, so its new group may look for keys in the wrong hash slots.
    FamiliesStayBehind = "families-stay-behind",

    /// A family takes keys while their shard moves.
    FamilyGathersMovingKeys = "family-gathers-moving-keys",

    // Deltas.

    /// A delta omits the keys that were deleted.
    DeletionNotInDelta = "deletion-not-in-delta",
    /// A checkpoint adds deltas although those before them were never written.
    DeltaAfterLostDelta = "delta-after-lost-delta",

    // The archive.

    /// A batch is stamped with its node's wall clock, which may be behind the stamp of its cause.
    StampIgnoresCauses = "stamp-ignores-causes",
    /// A restore leaves the operations between groups unfinished.
    LoansLeftOpen = "loans-left-open",
    /// A restore takes a group's last archived state for any later moment.
    LaggingGroupRestored = "lagging-group-restored",
    /// An upload that failed counts as done.
    FailedUploadCounted = "failed-upload-counted",
    /// Expiry removes the base on which the oldest kept moments rest.
    NeededBaseExpired = "needed-base-expired",
    /// A restore takes all of the timeline that a bridge continues, also the entries after the moment.
    BridgeIgnoresMoment = "bridge-ignores-moment",

    // Reused segments.

    /// The journal reads the sectors that a file has from its earlier use.
    OldSectorRead = "old-sector-read",
    /// The journal names a reused file before its new header is durable.
    ReusedBeforeSync = "reused-before-sync",

    // Values on disk.

    /// A key that has changed during a checkpoint gets the value that the checkpoint wrote.
    StaleColdValue = "stale-cold-value",
    /// A replica drops values from memory before their files are durable.
    DroppedBeforeDurable = "dropped-before-durable",
    /// The place of a page is given to another one while a collection still points there.
    PageReusedEarly = "page-reused-early",
    /// The clerk takes the answer to a long read as if the read had executed just then.
    LongReadTakenInOrder = "long-read-taken-in-order",
    /// A node with values on disk keeps only the log in its memory for a replica that loads a checkpoint.
    LogNotSpooled = "log-not-spooled",
    /// A group runs its parts in another order than the others do.
    PartsReversed = "parts-reversed",
    /// A group runs the parts of a repeated dispatch.
    PartsRunTwice = "parts-run-twice",
    /// Other commands get their replies while only some parts have run.
    KeysNotHeld = "keys-not-held",
    /// A clerk sends the members of a joint write again, although that has taken effect.
    JointRepeated = "joint-repeated",
    /// A batch runs a command although its session has had it.
    SessionUnchecked = "session-unchecked",
    /// A command that has waited for its keys runs although a batch has run its copy meanwhile.
    SessionCheckedEarly = "session-checked-early",
    /// A group answers a glance that no second one checks without a barrier.
    OnlyGlanceStale = "only-glance-stale",
    /// An index keeps a document whose key was removed.
    IndexStale = "index-stale",
    /// A group gives its part of a search without checking what has changed since the first round.
    SearchReadOnce = "search-read-once",
    /// A group counts a woken waiter for ever, although it has left without its element.
    WakeNotPassedOn = "wake-not-passed-on",
    /// A push hands its element to a waiter, and the group puts that back if the waiter's node does not take it.
    ElementPutBack = "element-put-back",
    /// A refusal asks for a retry, although other writes of its pipeline take effect.
    PipelineRefusedInPart = "pipeline-refused-in-part",
    /// A write takes effect however late it reaches the log.
    ExpiredWriteApplied = "expired-write-applied",
    /// A group takes the time from the clock of each client's node.
    OwnClockTrusted = "own-clock-trusted",
}

impl fmt::Display for Bug {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The error for an unknown bug name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no error called `{0}` can be planted")]
pub struct UnknownBug(pub String);

impl FromStr for Bug {
    type Err = UnknownBug;

    fn from_str(name: &str) -> Result<Bug, UnknownBug> {
        let found = Bug::ALL.iter().find(|bug| bug.name() == name);
        found.copied().ok_or_else(|| UnknownBug(name.into()))
    }
}

/// Whether this bug is enabled.
#[cfg(not(debug_assertions))]
#[inline(always)]
pub const fn is_planted(_: Bug) -> bool {
    false
}

#[cfg(debug_assertions)]
pub use switch::{is_planted, plant};

#[cfg(debug_assertions)]
mod switch {
    use std::cell::Cell;

    use super::Bug;

    thread_local! {
        /// Thread-local, because each simulation runs on one thread.
        static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
    }

    /// Enables `bug` on this thread and disables all others.
    pub fn plant(bug: Option<Bug>) {
        PLANTED.set(bug);
    }

    /// Whether this bug is enabled.
    #[inline]
    pub fn is_planted(bug: Bug) -> bool {
        PLANTED.get() == Some(bug)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_bug_is_planted_by_default() {
        assert!(Bug::ALL.iter().all(|bug| !is_planted(*bug)));
    }

    #[cfg(debug_assertions)]
    #[test]
    fn only_one_bug_is_planted_at_a_time() {
        for planted in Bug::ALL {
            plant(Some(*planted));
            let all: Vec<Bug> = Bug::ALL.iter().copied().filter(|bug| is_planted(*bug)).collect();
            assert_eq!(all, [*planted]);
        }
        plant(None);
        assert!(Bug::ALL.iter().all(|bug| !is_planted(*bug)));
    }

    #[test]
    fn planted_bug_names_are_unique() {
        let names: BTreeSet<&str> = Bug::ALL.iter().map(|bug| bug.name()).collect();
        assert_eq!(names.len(), Bug::ALL.len());
        for bug in Bug::ALL {
            let name = bug.name();
            assert!(name.chars().all(|c| c.is_ascii_lowercase() || c == '-'), "{name}");
            assert_eq!(name.parse(), Ok(*bug));
            assert!(bug.about().ends_with('.') && !bug.about().starts_with(' '), "{name}");
        }
        assert_eq!("none".parse::<Bug>(), Err(UnknownBug("none".into())));
    }
}
