//! Events that the core reports for logs, metrics and tests.

use std::sync::Arc;

use crate::types::entry::Membership;
use crate::types::{EntryId, Index, NodeId, Term};

/// An event in the protocol, reported for logging, metrics and the golden test scripts.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum RaftEvent {
    /// The leader refuses connections, so the node no longer regards it as alive.
    LeaderSuspected {
        /// The leader of the current term.
        leader: NodeId,
    },
    /// The node has started a pre-vote for the given term.
    PreVoteStarted(Term),
    /// The node stands for election in this term.
    ElectionStarted(Term),
    /// The node leads this term.
    BecameLeader(Term),
    /// The node stopped leading.
    SteppedDown {
        /// The term that the node led.
        term: Term,
        /// Why the leader stepped down, as text for the operator.
        reason: &'static str,
    },
    /// The node follows this leader.
    BecameFollower {
        /// The term of the leader that the node now follows.
        term: Term,
        /// The leader that the node now follows.
        leader: NodeId,
    },
    /// The membership that this node uses has changed. The new membership may not be committed yet.
    MembershipChanged {
        /// The log index of the membership entry.
        index: Index,
        /// The membership that is now in force.
        members: Arc<Membership>,
    },
    /// The leader has started a leadership transfer.
    TransferStarted {
        /// The node that is to become the leader.
        to: NodeId,
    },
    /// A voter sent this candidate entries that the candidate lacked. The candidate has appended them to its log.
    CaughtUpFromVoter {
        /// The voter that sent the entries.
        from: NodeId,
        /// The last entry of the candidate's log now.
        through: EntryId,
    },
    /// The leader has started a leadership transfer on its own decision.
    AutoTransferStarted {
        /// The node that is to become the leader.
        to: NodeId,
        /// Why the leader hands over, as text for the operator.
        reason: &'static str,
    },
    /// The leader gives up its lease because of a leadership transfer.
    LeaseReleased,
    /// This node refused a vote or did not stand for election, because a lease promise to a leader may still forbid it.
    VoteWithheld {
        /// The candidate that did not get the vote; it may be this node itself.
        from: NodeId,
        /// Whether the vote was withheld because this node has just started, and may have forgotten a lease promise.
        after_start: bool,
    },
    /// The successor did not take over in time. The old leader continues to lead.
    TransferAborted {
        /// The node that failed to take over the leadership.
        to: NodeId,
    },
    /// The disk is full. This node takes no entries and does not lead until there is free space.
    WritesPaused,
    /// The pause for a full disk has ended: the node takes entries again.
    WritesResumed,
    /// A newer leader's log replaced the entries from this index on. Never at or below the commit index.
    LogTruncated {
        /// The first entry that was removed.
        from: Index,
    },
    /// A received snapshot was installed, and the log starts after it.
    SnapshotInstalled {
        /// The last entry that the snapshot covers.
        last: EntryId,
    },
    /// The disk has lost entries. This node asks its peers for those entries, and does not stand for election meanwhile.
    DamageDetected {
        /// The number of lost entries.
        entries: u64,
        /// The first damaged entry of the log.
        first: EntryId,
        /// The last damaged entry of the log.
        last: EntryId,
    },
    /// The leader advanced its commit index after a peer reported the loss of its own snapshot. The report shows that the peer once held all entries
    /// that the snapshot covered. So the leader counts the report as an acknowledgement of those entries.
    CommitInferred {
        /// The entry at the new commit index.
        last: EntryId,
        /// The peer that has lost its snapshot.
        by: NodeId,
    },
    /// The snapshot that covered the compacted entries is lost. A peer must send a snapshot.
    SnapshotLost {
        /// The entry before the first one in the log.
        base: EntryId,
    },
    /// A peer has sent intact copies of entries that are damaged at this node.
    EntriesRepaired {
        /// The number of repaired entries.
        entries: u64,
        /// The peer that sent the intact entries.
        from: NodeId,
    },
    /// All damage is repaired: the replacements are on the disk, or a snapshot that covers the damage is being written. If the power fails
    /// before that write is durable, the next start finds the damage again and reports it.
    RepairCompleted,
    /// This node holds less than it acknowledged, because its data directory is an older copy. It neither votes nor counts until it has caught
    /// up.
    RollbackDetected {
        /// The last entry that the node still holds.
        last: EntryId,
    },
    /// This node was behind, and now holds again all entries that it may have acknowledged.
    Rejoined {
        /// The entry up to which this node had to catch up: the first entry that the leader appended after it learned of the loss.
        through: EntryId,
    },
    /// A member's wall clock now differs from the quorum's time by more than the allowed skew, or has become correct again.
    ClockSkew {
        /// The member whose wall clock was compared with the clocks of a quorum.
        node: NodeId,
        /// The member's clock skew in milliseconds: positive if its clock is ahead, negative if it is behind. The reference is the latest time that
        /// the clocks of a quorum have all reached.
        skew_ms: i64,
        /// Whether the clock skew exceeds `Config::max_clock_skew_ms`.
        exceeds_limit: bool,
    },
    /// A message was dropped because no correct peer sends it.
    InvalidMessage {
        /// The sender of the dropped message.
        from: NodeId,
        /// Why the message was dropped, as text for the operator.
        reason: &'static str,
    },
}
