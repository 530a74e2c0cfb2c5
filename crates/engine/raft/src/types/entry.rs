//! Persistent state (thesis figure 3.1): log entries, memberships and the hard state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use crate::types::{EntryId, MAX_NUMBER, NodeId, Term};

/// A log entry.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Entry {
    /// The term and index of this entry.
    pub id: EntryId,
    /// The leader's wall clock in milliseconds since the Unix epoch. Never decreases along the log.
    /// This is the only wall clock that the state machine sees.
    pub timestamp_ms: u64,
    /// How long the cluster has had a leader, in milliseconds of its leaders' monotonic clocks. It
    /// never decreases, jumps or runs faster than real time, so the state machine should measure
    /// durations with it.
    pub uptime_ms: u64,
    /// The content of the entry: a no-op, a command or a membership.
    pub payload: Payload,
}

/// The content of a log entry.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Payload {
    /// The first entry of each leader. It commits the entries of earlier terms (thesis 3.6.2) and
    /// allows reads (6.4).
    Noop {
        /// A random number that names the leader's term. Unlike the term, it does not repeat after
        /// all nodes have been restored from old copies of their disks.
        epoch: u64,
    },
    /// A command for the state machine. The network, the log and the state machine share one
    /// buffer.
    Command(Bytes),
    /// The members from this entry on (thesis 4.1).
    Membership(Arc<Membership>),
}

/// The members of the cluster. While a change is in progress there are two sets of voters, and a
/// majority of each must agree (joint consensus, thesis 4.3).
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Membership {
    /// The voters; while a change is in progress, the new ones.
    pub voters: BTreeSet<NodeId>,
    /// The old voters while a change is in progress, else empty.
    pub voters_outgoing: BTreeSet<NodeId>,
    /// Nodes that receive the log but never count in quorums. Invariant: disjoint from `voters`. A
    /// node that is being demoted is also in `voters_outgoing`, and counts there.
    pub learners: BTreeSet<NodeId>,
    /// Learners that become voters automatically once they have caught up, each with the voter that
    /// it replaces, if any.
    pub promotions: BTreeMap<NodeId, Option<NodeId>>,
    /// The addresses of members that joined by a change. The initial members know each other's
    /// addresses from their settings.
    pub addresses: BTreeMap<NodeId, String>,
    /// The highest node id in use or used before, as recorded by the last membership change; see
    /// [`Membership::highest_id`].
    pub max_used_id: u64,
    /// Ids up to `max_used_id` that were never used in this cluster, and may each join once: ids
    /// that a new node has skipped, and the members of the cluster from which this one was
    /// recovered, whose certificates thus stay usable.
    pub reserved_ids: BTreeSet<NodeId>,
}

/// The state that a node must persist besides its log (thesis 3.8). If a node forgot its vote, a
/// term could have two leaders.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct HardState {
    /// The highest term seen.
    pub term: Term,
    /// The node that this node voted for in the current term.
    pub vote: Option<NodeId>,
    /// Whether this node may have forgotten entries and votes, because its data directory was wiped
    /// or is an older copy. It then neither votes nor counts toward quorums until it has stored an
    /// entry that was committed without it. In a cluster of two voters, it may still vote for the
    /// other one.
    pub rolled_back: bool,
}

impl HardState {
    /// Encodes the hard state as two numbers: the term, and the vote (0: none). The highest bit of
    /// the vote, which no node id uses, stores the `rolled_back` flag.
    pub fn to_words(self) -> [u64; 2] {
        [
            self.term.0,
            self.vote.map_or(0, NodeId::get) | if self.rolled_back { ROLLED_BACK } else { 0 },
        ]
    }

    /// Decodes a hard state that `HardState::to_words` has encoded. Returns `None` if the term or
    /// the vote is out of range.
    pub fn from_words([term, vote]: [u64; 2]) -> Option<HardState> {
        let node = vote & !ROLLED_BACK;
        let vote_is_valid = node == 0 || NodeId::checked(node).is_some();
        let hard_state = HardState {
            term: Term(term),
            vote: NodeId::checked(node),
            rolled_back: vote & ROLLED_BACK != 0,
        };
        (term <= MAX_NUMBER && vote_is_valid).then_some(hard_state)
    }
}

/// The bit of the encoded vote that stores `HardState::rolled_back`.
const ROLLED_BACK: u64 = 1 << 63;

impl Entry {
    /// The first entry of every initial member's log: id 0:1, timestamp 0. No leader has term 0, so
    /// the entry has the same bytes in all logs. The no-op of the first leader commits it.
    pub fn bootstrap(membership: Membership) -> Entry {
        let payload = Payload::Membership(Arc::new(membership));
        Entry { id: EntryId::new(0, 1), timestamp_ms: 0, uptime_ms: 0, payload }
    }
}

impl Membership {
    /// A membership of these voters, with no change in progress.
    pub fn from_voters(voters: impl IntoIterator<Item = NodeId>) -> Membership {
        Membership { voters: voters.into_iter().collect(), ..Membership::default() }
    }

    /// Whether `node` is a voter. In a joint membership, this includes both the old and the new
    /// voters.
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters.contains(&node) || self.voters_outgoing.contains(&node)
    }

    /// All voters and learners.
    pub fn members(&self) -> BTreeSet<NodeId> {
        self.voters.iter().chain(&self.voters_outgoing).chain(&self.learners).copied().collect()
    }
}
