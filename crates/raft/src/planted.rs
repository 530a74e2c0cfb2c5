//! Deliberate bugs that the simulator can turn on, to prove that its checks detect them.
//!
//! Each bug is a line at the place where a developer could make the mistake, here or in a crate above. Only the simulator turns on the
//! feature `planted`. Without it [`is`] is a constant `false`, and no bug is compiled in.

/// A deliberate bug that the simulator can turn on to test its own checks.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Bug {
    /// Planted bug: a node sends votes, acknowledgements and vote requests before it has persisted the state that they depend on.
    PromiseBeforeFsync,
    /// Planted bug: a new term is written without its vote.
    VoteNotPersisted,
    /// Planted bug: a leader or candidate forgets its vote when it steps down.
    VoteErasedOnStepDown,
    /// Planted bug: a leader commits an entry of an older term just because a quorum holds that entry.
    OldTermCommittedByCount,
    /// Planted bug: the leader counts its own copy of an entry for the commit before that copy is on disk.
    OwnEntriesCountedUnsynced,
    /// Planted bug: a new leader answers reads before it has committed an entry of its own term.
    ReadBeforeOwnCommit,
    /// Planted bug: reads do not wait for a heartbeat round.
    ReadWithoutRound,
    /// Planted bug: a read sees the leader's raw wall clock as the current time, instead of the timestamp that a new entry would get.
    ReadShowsOwnClock,
    /// Planted bug: during a membership change, reads do not wait for the answers of the old voters.
    ReadsIgnoreOldVoters,
    /// Planted bug: an answer to an old heartbeat round confirms the newest one.
    OldRoundConfirmsNew,
    /// Planted bug: a follower truncates and rewrites entries that already match the leader's log, even if they are committed.
    CommittedEntriesTruncated,
    /// Planted bug: a follower truncates its log after the last entry of each append request, even if the request is outdated.
    StaleAppendShortensLog,
    /// Planted bug: a follower advances its commit index beyond the last entry of an append request. Its later entries may differ from the leader's.
    CommitBeyondCovered,
    /// Planted bug: the leader does not cap the commit index in a heartbeat at the last entry that the peer has acknowledged.
    HeartbeatCommitNotCapped,
    /// Planted bug: entries are replaced while their write is pending. When that write completes, the unwritten replacements count as durable.
    OvertakenWriteAcknowledges,
    /// Planted bug: a new leader assumes that each peer already holds the leader's whole log, instead of starting with a match index of 0.
    MatchOfEarlierTermKept,
    /// Planted bug: a leader counts an append response from an older term as a valid acknowledgement.
    OldAcknowledgementCounted,
    /// Planted bug: a node votes for a candidate whose log is less up to date than its own.
    VoteForOlderLog,
    /// Planted bug: a node grants pre-votes although it still hears from a leader.
    PreVoteWhileLeaderLives,
    /// Planted bug: a leader that reaches no quorum continues to lead.
    NoCheckQuorum,
    /// Planted bug: a candidate's vote for itself counts before it is durable.
    OwnVoteCountedUnsynced,
    /// Planted bug: a candidate starts a new election at every timeout, even if it has not yet persisted its vote for itself.
    TermsRaisedWhileDiskWaits,
    /// Planted bug: entries that were read from disk for a peer are sent although the peer's next index has changed since.
    StaleFetchUsed,
    /// Planted bug: a candidate does not become a follower when it hears from the leader of its term.
    CandidateIgnoresLeader,
    /// Planted bug: a leader transfers the leadership to a node that lacks entries.
    TransferToLaggingNode,
    /// Planted bug: a leader transfers the leadership to a node that is not yet allowed to vote.
    SuccessorMayNotVote,
    /// Planted bug: a leader still takes proposals during a transfer.
    ProposalsTakenWhileHandingOver,
    /// Planted bug: a leader waits for ever for a successor that does not take over.
    TransferNeverGivenUp,
    /// Planted bug: a leader keeps the leadership even if its disk is too slow, its entries do not reach the followers, or another voter has a higher priority.
    UnfitLeaderStays,
    /// Planted bug: a leader blames itself for the lag of a follower that was offline, and steps down although it still commits.
    AbsenceAccusesLeader,
    /// Planted bug: a node that gave up the leadership, for example because of a slow disk, skips its backoff time. It can become the leader again at once.
    UnfitNodeTakesTheLeadBack,
    /// Planted bug: a voter donates entries to a candidate with a shorter log, without checking that the logs agree at the candidate's last entry.
    DonationByLength,
    /// Planted bug: a node of priority 0 stands for election like any other.
    PriorityZeroElected,
    /// Planted bug: a node whose disk is full acknowledges entries that it could not write.
    PausedNodeAcknowledges,
    /// Planted bug: a leader whose disk is full continues to lead and takes proposals.
    PausedNodeLeads,
    /// Planted bug: a membership takes effect only when its entry is committed, instead of when the entry is appended.
    MembershipUsedWhenCommitted,
    /// Planted bug: a node that starts forgets all memberships except the first one.
    MembershipLostOnRestart,
    /// Planted bug: a membership is changed before an entry of the leader's own term is committed.
    ChangeBeforeOwnCommit,
    /// Planted bug: learners count like voters.
    LearnerCounted,
    /// Planted bug: a removed node still counts in the quorum for commits.
    RemovedNodeCounted,
    /// Planted bug: in a joint membership, a majority of the new voters counts as a quorum, without a majority of the old voters.
    OldVotersNotAsked,
    /// Planted bug: the term has only three bits, so that it overflows during a run.
    TermWraps,
    /// Planted bug: the log's sync does nothing and reports success.
    SyncSkipped,
    /// Planted bug: the log continues after a failed fsync and trusts the next fsync, although data may have been lost.
    FailedSyncRetried,
    /// Planted bug: the log does not fsync the directory after it creates a segment file, so the file can disappear in a crash.
    SegmentNameNotSynced,
    /// Planted bug: the log omits the current term and vote from the header of a new segment file.
    SegmentWithoutVote,
    /// Planted bug: recovery mistakes damaged data at the end of the log for a write that a crash interrupted, and truncates that data.
    DamageCutAsTornTail,
    /// Planted bug: recovery does not record that a damaged batch of entries had been persisted. The next start may then mistake the batch for an
    /// interrupted write, and truncate it.
    DamageProofForgotten,
    /// Planted bug: a last batch that was written to the wrong place is truncated like a torn tail.
    MisdirectedBatchCut,
    /// Planted bug: if all segment files of the log are missing, the node starts with an empty log instead of reporting an error. It may then vote
    /// twice in one term.
    LostLogMadeAnew,
    /// Planted bug: a node does not fsync a new snapshot file before it compacts the log.
    SnapshotNotSynced,
    /// Planted bug: a node does not fsync the directory of a new snapshot file before it compacts the log. The file can disappear in a crash.
    SnapshotNameNotSynced,
    /// Planted bug: a received snapshot is installed although it is older than the commit index.
    OldSnapshotInstalled,
    /// Planted bug: when a follower checks whether its log holds the last entry of an offered snapshot, it compares only the index and ignores the term.
    OfferJudgedByIndex,
    /// Planted bug: the applier keeps its old membership when it restores a snapshot.
    MembersOfSnapshotIgnored,
    /// Planted bug: compaction finds the segment file that holds the first entry to keep, and deletes all earlier segments. If a repair has moved
    /// that entry to a later segment, the deleted segments may contain entries that are still needed.
    SegmentsCutByPlace,
    /// Planted bug: the versions of a machine are ordered as texts, so 9 comes after 10.
    VersionsOrderedAsText,
    /// Planted bug: a node that installs a snapshot does not adopt its term.
    SnapshotTermIgnored,
    /// Planted bug: the timeouts of declared machines are forgotten when a snapshot is restored.
    TimeoutsLostByRestore,
    /// Planted bug: the limit on the number of instances in a state of a declared machine is not checked.
    LimitIgnored,
    /// Planted bug: the `take` operation of a declared machine picks a newer instance instead of the instance that has waited longest.
    NewestTaken,
    /// Planted bug: a failed transaction does not roll back its earlier steps.
    TransactionHalfDone,
    /// Planted bug: migrating an instance of a declared machine to another version restarts its running timeout.
    MigrationRestartsTimeouts,
    /// Planted bug: the change feed has no event for a transition after a timeout.
    FeedForgetsTimeouts,
    /// Planted bug: the change feed keeps the events of a failed transaction.
    FeedKeepsFailedSteps,
    /// Planted bug: a snapshot omits the client sessions and idempotency keys.
    SnapshotWithoutSessions,
    /// Planted bug: a snapshot of a feature level that the binary does not support is fetched and installed.
    NewerSnapshotInstalled,
    /// Planted bug: a snapshot install updates the manifest (the file `LOG`) too early. The manifest then points to a segment file that does not exist yet.
    LogNamedBeforeItsSegment,
    /// Planted bug: a node acknowledges entries that come after a damaged entry in its log.
    DamageAcknowledged,
    /// Planted bug: a node whose log is damaged stands for election.
    DamagedNodeCampaigns,
    /// Planted bug: a damaged entry is replaced by a peer's entry at that index, even of another term.
    RepairedByIndexAlone,
    /// Planted bug: a node that has just started votes before its peers had time to tell it that its data directory is an older copy.
    VotesBeforeGreeting,
    /// Planted bug: a follower does not notice that it lacks an entry that it has acknowledged.
    LossNotNoticed,
    /// Planted bug: a node votes and stands for election although it knows that it has lost acknowledged entries.
    OlderCopyVotes,
    /// Planted bug: when a leader computes the commit index, it counts a node that has lost acknowledged entries and has not caught up yet.
    OlderCopyCounted,
    /// Planted bug: a node that has lost acknowledged entries resumes voting before it has caught up with the leader.
    TrustedBeforeCaughtUp,
    /// Planted bug: the oldest idempotency key becomes the newest when a snapshot is restored.
    KeysRestoredInOtherOrder,
    /// Planted bug: a repeated request of a session is applied again.
    RepeatedRequestApplied,
    /// Planted bug: the session table stores an error instead of the real reply to an applied request, so a retry gets the error.
    FailureKeptAsAnswer,
    /// Planted bug: a retried request is applied although its idempotency key may have been evicted, so it may be applied twice.
    ForgottenKeyApplied,
    /// Planted bug: a command sees the node's own clock instead of the entry's time.
    LocalClockInApply,
    /// Planted bug: a node applies commands at the highest feature level that its own binary supports, instead of the cluster's feature level.
    LevelOfTheBinary,
    /// Planted bug: a leader uses its own wall clock for timestamps, without regard to the clocks of the others.
    LeaderTrustsItsClock,
    /// Planted bug: the leader limits timestamps by its peers' clock readings, but ignores the age of these readings. After the leader's process was
    /// suspended, new entries get timestamps in the past.
    OldClocksHoldTimeBack,
    /// Planted bug: the leader never forgets the last clock reading of a dead peer, and keeps using it to compute timestamps.
    DeadClockCounted,
    /// Planted bug: a leader counts a peer's promise towards its lease although that peer has lost acknowledged data.
    OlderCopyPromises,
    /// Planted bug: a leader uses the full duration of a peer's promise for its lease, with no margin for clock drift.
    LeaseIgnoresDrift,
    /// Planted bug: the leader measures its lease from the arrival of a heartbeat response, instead of the send time of the heartbeat.
    LeaseFromReceipt,
    /// Planted bug: a leader counts a peer towards its lease although the peer's heartbeat response contains no promise.
    LeaseWithoutPromise,
    /// Planted bug: leases are measured with the wall clock instead of the monotonic clock.
    LeaseByWallClock,
    /// Planted bug: a leader still answers reads by its lease during a transfer.
    TransferKeepsLease,
    /// Planted bug: a delayed `TimeoutNow` message cancels even lease promises that are newer than the message.
    OldWordFreesVoters,
    /// Planted bug: a node votes at once after a restart, although a leader's lease may still rely on the node's promise not to vote.
    RestartedFollowerVotes,
    /// Planted bug: a leader takes proposals without a limit for uncommitted entries.
    UncommittedBytesUnbounded,
    /// Planted bug: a leader ignores the limit on the bytes of entries that are in flight to a peer.
    InflightBytesUnbounded,
    /// Planted bug: a node ignores the limit on the bytes of pending proposals.
    PendingBytesUnbounded,
    /// Planted bug: a leader drops an entry from memory as soon as all peers hold the entry, even if the leader has not yet persisted and applied it.
    ReplicatedEvictedUnsynced,
    /// Planted bug: a leader evicts entries from memory although a peer still needs them and the memory limit is not reached.
    NeededEntriesEvicted,
    /// Planted bug: a log entry that is meant to fire the state machine's timer calls `wake` even if the timer is not due.
    WokenWithoutTimer,
    /// Planted bug: a leader appends forwarded commands without checking them.
    ForwardedCommandsUnchecked,
    /// Planted bug: a node adopts any term, however high.
    TermOfAnyHeight,
    /// Planted bug: a follower does not validate messages from a node that claims to be the leader. For example, it accepts entries that replace
    /// committed entries or have decreasing timestamps.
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

/// Always returns 0. This stub exists only so that the code of the planted bugs compiles without the feature `planted`. It is never called.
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
