//! A read-only view of a node, for monitoring and tests.

use std::fmt;

pub use crate::election::health::Stalls;
use crate::types::level::Level;
use crate::types::message::PeerHealth;
use crate::types::{EntryId, Index, NodeId, Term};

/// The role of a node (thesis figure 3.3, and 9.6 for the pre-candidate).
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(rename_all = "snake_case"))]
pub enum Role {
    /// Accepts entries from the leader, or waits for one. Every node starts in this role.
    #[default]
    Follower,
    /// The node asks the voters whether they would vote for it (pre-vote). It starts a new term
    /// only if a quorum agrees.
    PreCandidate,
    /// The node has started an election and asks the voters for their votes.
    Candidate,
    /// Accepts proposals and replicates the log to the other members.
    Leader,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Role::Follower => "follower",
            Role::PreCandidate => "pre-candidate",
            Role::Candidate => "candidate",
            Role::Leader => "leader",
        })
    }
}

/// The status of a node, as the node itself sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    /// The id of the node that reports this status.
    pub node: NodeId,
    /// The current Raft role of the node.
    pub role: Role,
    /// The current term of the node.
    pub term: Term,
    /// The candidate that the node voted for in its current term.
    pub vote: Option<NodeId>,
    /// The leader of the current term, if known.
    pub leader: Option<NodeId>,
    /// The last entry of the node's log.
    pub last: EntryId,
    /// All entries up to this index are committed.
    pub commit: Index,
    /// All entries up to this index are on the node's disk.
    pub persisted: Index,
    /// All entries up to this index have been applied.
    pub applied: Index,
    /// The entry before the first one in the node's log. All entries up to it are compacted.
    pub base: EntryId,
    /// The last entry that the node's newest snapshot covers, or [`EntryId::ZERO`].
    pub snapshot: EntryId,
    /// Whether the node has stopped accepting entries because its disk is full.
    pub paused: bool,
    /// How many bytes of recent entries the node holds in memory.
    pub window_bytes: usize,
    /// How suitable the node is as leader.
    pub health: PeerHealth,
    /// How many log entries are damaged and not yet repaired. The node does not campaign until all
    /// are repaired.
    pub damaged_entries: u64,
    /// Whether the snapshot that covered the compacted entries is lost. The node applies nothing
    /// until a peer has sent a snapshot.
    pub snapshot_lost: bool,
    /// Whether the node has lost data that it may have acknowledged; see
    /// [`HardState::rolled_back`](crate::entry::HardState::rolled_back). Stays true until the
    /// cleared flag is durable.
    pub rolled_back: bool,
    /// The leader's view of each peer, ordered by id. Empty unless this node is the leader.
    pub peers: Vec<PeerStatus>,
    /// The remaining time of the leader's read lease in microseconds, as of its last turn; `None`
    /// without a lease.
    pub lease_left_us: Option<u64>,
    /// How far log time is ahead of the wall clocks of a quorum, in milliseconds. It is negative
    /// while log time ignores a leap of the clocks, and 0 unless this node is the leader.
    pub log_time_offset_ms: i64,
}

/// A leader's view of a peer.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct PeerStatus {
    /// The id of the peer.
    pub node: NodeId,
    /// Whether the peer counts in quorums.
    pub voter: bool,
    /// All entries up to this index are on the peer's disk and equal to the leader's log.
    pub matched: Index,
    /// The next entry to send.
    pub next: Index,
    /// How entries are sent to the peer.
    pub state: PeerState,
    /// How many append messages are unacknowledged.
    pub inflight: usize,
    /// Whether the peer has responded within the election timeout.
    pub recently_active: bool,
    /// How far the peer's wall clock was ahead of the leader's at its last response, if known.
    /// Network delay makes the value slightly too low.
    pub clock_skew_ms: Option<i64>,
    /// The feature level that the peer's binary supports; 0 if the peer has not reported it.
    pub features: Level,
}

/// How entries are sent to a peer.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum PeerState {
    /// The leader is still searching for the last entry that its log shares with the peer's log. It
    /// sends one append request at a time.
    Probe,
    /// The leader streams entries to the peer, up to the limit for unacknowledged appends.
    Replicate,
    /// The peer needs compacted entries, and was offered the snapshot.
    Snapshot,
}

impl fmt::Display for Status {
    /// Formats the status as one line. `n3 t2 follower  last 2:3 commit 3  following n2` is node 3
    /// in term 2, whose last entry has term 2 and index 3.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {} {:<9} last {} commit {}",
            self.node, self.term, self.role, self.last, self.commit
        )?;
        if let Some(leader) = self.leader.filter(|leader| *leader != self.node) {
            write!(f, "  following {leader}")?;
        }
        if self.damaged_entries > 0 {
            write!(f, "  damaged {}", self.damaged_entries)?;
        }
        if self.snapshot_lost {
            write!(f, "  snapshot lost")?;
        }
        if self.rolled_back {
            write!(f, "  rolled back")?;
        }
        if self.paused { write!(f, "  disk full") } else { Ok(()) }
    }
}
