//! Deliberate bugs that the simulator can turn on, to prove that its checks detect them.
//!
//! Each bug is a line at the place where a developer could make the mistake, here or in a crate above. Only the simulator turns on the
//! feature `planted`. Without it [`is`] is a constant `false`, and no bug is compiled in.

/// A deliberate bug that the simulator can turn on to test its own checks.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Bug {
    /// Votes, acknowledgements and vote requests leave before their fsync.
    PromiseBeforeFsync,
    /// A new term is written without its vote.
    VoteNotPersisted,
    /// A node that stops leading or standing for election forgets its vote.
    VoteErasedOnStepDown,
    /// An entry of an older term is committed because a quorum holds it.
    OldTermCommittedByCount,
    /// The leader counts its own copy of an entry for the commit before that copy is on disk.
    OwnEntriesCountedUnsynced,
    /// Reads do not wait for the first commit of the leader's term.
    ReadBeforeOwnCommit,
    /// Reads do not wait for a heartbeat round.
    ReadWithoutRound,
    /// Reads get the time of the leader's wall clock, not that of the log.
    ReadShowsOwnClock,
    /// While the voters change, reads do not wait for the answers of the old ones.
    ReadsIgnoreOldVoters,
    /// An answer to an old heartbeat round confirms the newest one.
    OldRoundConfirmsNew,
    /// A follower truncates and rewrites entries that already equal the leader's, even committed ones.
    CommittedEntriesTruncated,
    /// A follower truncates its log after the last entry of each append request, even if the request is outdated.
    StaleAppendShortensLog,
    /// A follower commits beyond the last entry of an append request, where its log may differ from the leader's.
    CommitBeyondCovered,
    /// A heartbeat carries the leader's commit index unchanged, even if the peer lacks entries.
    HeartbeatCommitNotCapped,
    /// Entries are replaced while their write is pending. When that write completes, the unwritten replacements count as durable.
    OvertakenWriteAcknowledges,
    /// A new leader assumes that peers still hold the entries that they held in an earlier term.
    MatchOfEarlierTermKept,
    /// An acknowledgement of an older term is counted.
    OldAcknowledgementCounted,
    /// A vote is given to a candidate whose log is older.
    VoteForOlderLog,
    /// Pre-votes are granted while a leader is heard.
    PreVoteWhileLeaderLives,
    /// A leader that reaches no quorum continues to lead.
    NoCheckQuorum,
    /// A candidate's vote for itself counts before it is durable.
    OwnVoteCountedUnsynced,
    /// A candidate whose own vote still waits for its disk raises the term at every timeout.
    TermsRaisedWhileDiskWaits,
    /// Entries that were read from disk for a peer are sent although the peer's next index has changed since.
    StaleFetchUsed,
    /// A candidate does not follow the leader of its term.
    CandidateIgnoresLeader,
    /// A leader hands over to a node that lacks entries.
    TransferToLaggingNode,
    /// A leader hands over to a node that may not vote yet.
    SuccessorMayNotVote,
    /// A leader still takes proposals during a transfer.
    ProposalsTakenWhileHandingOver,
    /// A leader waits for ever for a successor that does not take over.
    TransferNeverGivenUp,
    /// A leader whose writes do not progress does not step down, and neither does a leader of lower priority.
    UnfitLeaderStays,
    /// A leader blames itself for the lag of a follower that was offline, and steps down although it still commits.
    AbsenceAccusesLeader,
    /// A node that gave up the leadership as unfit skips its backoff, and may lead again at once.
    UnfitNodeTakesTheLeadBack,
    /// A voter donates entries to a candidate with a shorter log, without checking that the logs agree at the candidate's last entry.
    DonationByLength,
    /// A node of priority 0 stands for election like any other.
    PriorityZeroElected,
    /// A node whose disk is full acknowledges entries that it could not write.
    PausedNodeAcknowledges,
    /// A leader whose disk is full continues to lead and takes proposals.
    PausedNodeLeads,
    /// A membership is in force only when it is committed.
    MembershipUsedWhenCommitted,
    /// A node that starts forgets all memberships except the first one.
    MembershipLostOnRestart,
    /// A membership is changed before an entry of the leader's own term is committed.
    ChangeBeforeOwnCommit,
    /// Learners count like voters.
    LearnerCounted,
    /// A removed node still counts in the quorum for commits.
    RemovedNodeCounted,
    /// In a joint membership the new voters decide alone.
    OldVotersNotAsked,
    /// The term has only three bits, so that it overflows during a run.
    TermWraps,
    /// The log's sync does nothing and reports success.
    SyncSkipped,
    /// The log continues after a failed fsync and trusts the next fsync, although data may have been lost.
    FailedSyncRetried,
    /// The name of a new segment is not made durable.
    SegmentNameNotSynced,
    /// A new segment does not contain the term and the vote.
    SegmentWithoutVote,
    /// Damage at the end of the log is truncated like a torn tail.
    DamageCutAsTornTail,
    /// Recovery does not record that a damaged batch was durable, so the next start may truncate the batch as a torn tail.
    DamageProofForgotten,
    /// A last batch that was written to the wrong place is truncated like a torn tail.
    MisdirectedBatchCut,
    /// A new log is created in place of a lost one, so the node can vote again.
    LostLogMadeAnew,
    /// The log is compacted although the snapshot is not on the disk yet.
    SnapshotNotSynced,
    /// The log is compacted before the file name of the snapshot is durable.
    SnapshotNameNotSynced,
    /// A received snapshot is installed although it is older than the commit index.
    OldSnapshotInstalled,
    /// A node compares the end of an offered snapshot with its log by index alone.
    OfferJudgedByIndex,
    /// The applier keeps its old membership when it restores a snapshot.
    MembersOfSnapshotIgnored,
    /// Compaction removes all segments before the one with the first remaining entry, even if a repair has moved that entry to a later segment. The
    /// entries that follow it may then be lost.
    SegmentsCutByPlace,
    /// The versions of a machine are ordered as texts, so 9 comes after 10.
    VersionsOrderedAsText,
    /// A node that installs a snapshot does not adopt its term.
    SnapshotTermIgnored,
    /// The timeouts of declared machines are forgotten when a snapshot is restored.
    TimeoutsLostByRestore,
    /// The limit on the number of instances in a state of a declared machine is not checked.
    LimitIgnored,
    /// The `take` operation of a declared machine picks a newer instance instead of the instance that has waited longest.
    NewestTaken,
    /// A failed transaction does not roll back its earlier steps.
    TransactionHalfDone,
    /// Migrating an instance of a declared machine to another version restarts its running timeout.
    MigrationRestartsTimeouts,
    /// The change feed has no event for a transition after a timeout.
    FeedForgetsTimeouts,
    /// The change feed keeps the events of a transaction that has failed.
    FeedKeepsFailedSteps,
    /// A snapshot omits the client sessions and idempotency keys.
    SnapshotWithoutSessions,
    /// A snapshot of a feature level that the binary does not support is fetched and installed.
    NewerSnapshotInstalled,
    /// After a snapshot is installed, the file LOG names the first segment of the new log before that segment exists.
    LogNamedBeforeItsSegment,
    /// A damaged node acknowledges entries after the damaged one.
    DamageAcknowledged,
    /// A node whose log is damaged stands for election.
    DamagedNodeCampaigns,
    /// A damaged entry is replaced by a peer's entry at that index, even of another term.
    RepairedByIndexAlone,
    /// A node that has just started votes before its peers had time to tell it that its data folder is an older copy.
    VotesBeforeGreeting,
    /// A follower does not notice that it lacks an entry that it has acknowledged.
    LossNotNoticed,
    /// A node that is behind votes and stands for election.
    OlderCopyVotes,
    /// A leader counts the acknowledgements of a node that is behind.
    OlderCopyCounted,
    /// A node that is behind votes again before it has caught up.
    TrustedBeforeCaughtUp,
    /// The oldest idempotency key becomes the newest when a snapshot is restored.
    KeysRestoredInOtherOrder,
    /// A repeated request of a session is applied again.
    RepeatedRequestApplied,
    /// The session table stores an error instead of the real reply to an applied request, so a retry gets the error.
    FailureKeptAsAnswer,
    /// A retried request is applied although its idempotency key may have been evicted, so it may be applied twice.
    ForgottenKeyApplied,
    /// A command sees the node's own clock instead of the entry's time.
    LocalClockInApply,
    /// Commands are applied at the highest feature level of the local binary, instead of the feature level of the cluster.
    LevelOfTheBinary,
    /// A leader uses its own wall clock for timestamps, without regard to the clocks of the others.
    LeaderTrustsItsClock,
    /// After a pause, the old clock readings of the peers hold back the timestamps of new entries.
    OldClocksHoldTimeBack,
    /// The last clock reading of a dead peer counts for ever.
    DeadClockCounted,
    /// The promise of a node that has lost acknowledged data counts for the leader's lease.
    OlderCopyPromises,
    /// A leader relies on a promise for its full length, without regard to clock drift.
    LeaseIgnoresDrift,
    /// The leader measures its lease from the arrival of a heartbeat response, instead of the send time of the heartbeat.
    LeaseFromReceipt,
    /// A peer that gives no promise counts as if it had promised.
    LeaseWithoutPromise,
    /// Leases and promises are measured by the wall clock.
    LeaseByWallClock,
    /// A leader still answers reads by its lease during a transfer.
    TransferKeepsLease,
    /// A late TimeoutNow also cancels promises made after it was sent.
    OldWordFreesVoters,
    /// A node votes at once after a restart, although a leader's lease may still rely on the node's promise not to vote.
    RestartedFollowerVotes,
    /// A leader takes proposals without a limit for uncommitted entries.
    UncommittedBytesUnbounded,
    /// A leader ignores the limit on the bytes of unacknowledged entries for a peer.
    InflightBytesUnbounded,
    /// A node ignores the limit on the bytes of pending proposals.
    PendingBytesUnbounded,
    /// A leader drops entries from memory as soon as all peers hold them, before it has persisted and applied them.
    ReplicatedEvictedUnsynced,
    /// A leader drops entries that a peer still needs from memory, although the window is not full.
    NeededEntriesEvicted,
    /// A log entry that is meant to fire the state machine's timer calls `wake` even if the timer is not due.
    WokenWithoutTimer,
    /// A leader appends forwarded commands without checking them.
    ForwardedCommandsUnchecked,
    /// A node adopts any term, however high.
    TermOfAnyHeight,
    /// A follower accepts entries that replace committed ones or have falling timestamps, from any peer.
    ClaimsOfLeadersUnchecked,
}

/// Whether `bug` is turned on. Always false without the feature `planted`.
#[cfg(not(feature = "planted"))]
#[inline(always)]
pub const fn is(_bug: Bug) -> bool {
    false
}

// The compiler removes all checks for planted bugs in the code that ships.
#[cfg(not(feature = "planted"))]
const _: () = assert!(!is(Bug::PromiseBeforeFsync) && !is(Bug::LocalClockInApply), "nothing is planted");

/// A stub for the fake local clock that planted bugs read. Without the feature `planted` it is never called.
#[cfg(not(feature = "planted"))]
#[inline(always)]
pub const fn local_ms() -> u64 {
    0
}

#[cfg(feature = "planted")]
std::thread_local! {
    static CHOSEN: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
    static LOCAL_MS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// Plants a bug, or none, into all code that runs on this thread from now on.
#[cfg(feature = "planted")]
pub fn plant(bug: Option<Bug>) {
    CHOSEN.set(bug);
    LOCAL_MS.set(0);
}

/// Sets the fake local clock that planted bugs read, so that a simulated run does not depend on the runs before it.
#[cfg(feature = "planted")]
pub fn set_clock(local_ms: u64) {
    LOCAL_MS.set(local_ms);
}

/// Whether `bug` is turned on for this thread.
#[cfg(feature = "planted")]
pub fn is(bug: Bug) -> bool {
    CHOSEN.get() == Some(bug)
}

/// The fake local clock that planted bugs read, in milliseconds. It advances by an hour at each call, so a repeated run gets the same times.
#[cfg(feature = "planted")]
pub fn local_ms() -> u64 {
    LOCAL_MS.set(LOCAL_MS.get() + 3_600_000);
    LOCAL_MS.get()
}
