//! The state of each role (thesis figure 3.3, and 9.6 for the pre-candidate). State that belongs to
//! a role is dropped with it, so nothing can leak from one term of leadership into the next.

use std::collections::BTreeMap;

use crate::election::leader_health::LeaderHealth;
use crate::election::transfer::Transfer;
use crate::log::steady_time::TimeConfirmation;
use crate::log::time::Clocks;
use crate::read::lease::Lease;
use crate::read::read_index::ReadQueue;
use crate::replication::progress::Progress;
use crate::status::Role;
use crate::types::{Index, NodeId};

/// A role with its state.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum RoleState {
    /// Holds the leader of the current term, if known.
    Follower(Option<NodeId>),
    PreCandidate(Candidate),
    Candidate(Candidate),
    Leader(Box<Leader>),
}

/// State of a candidate or pre-candidate.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Candidate {
    /// The votes received. The candidate's own vote counts only once it is durable; otherwise it
    /// could win, crash, and vote for another node in the same term.
    pub(crate) votes: BTreeMap<NodeId, bool>,
    /// The wall clock that each voter reported in its vote response, if it reported one.
    pub(crate) clocks: BTreeMap<NodeId, u64>,
}

/// State of a leader.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Leader {
    /// The progress of each other member. Invariant: never contains this node.
    pub(crate) peers: BTreeMap<NodeId, Progress>,
    /// Ticks since the last heartbeat to all.
    pub(crate) heartbeat_elapsed_ticks: u64,
    /// The latest heartbeat round, starting at 0 in each term.
    pub(crate) round: u64,
    /// Reads that wait for a heartbeat round.
    pub(crate) reads: ReadQueue,
    /// The index of the no-op that began the term. Once it is committed, this leader knows the
    /// newest commit index (thesis 6.4).
    pub(crate) term_start_index: Index,
    /// The leadership transfer that is in progress.
    pub(crate) transfer: Option<Transfer>,
    /// The ticket of the membership change in progress, and the node that it adds, if any.
    pub(crate) pending_change: Option<(u64, Option<NodeId>)>,
    pub(crate) health: LeaderHealth,
    /// The wall clocks of the members.
    pub(crate) clocks: Clocks,
    /// The operator's confirmation of a new time, until its entry is committed.
    pub(crate) time_confirmation: Option<TimeConfirmation>,
    /// The cluster uptime at the end of the previous term. New entries continue from it.
    pub(crate) uptime_start_ms: u64,
    /// The monotonic clock of this leader at its election, in microseconds; `None` if it had
    /// received no `Input::Clock`.
    pub(crate) elected_us: Option<u64>,
    /// The send times of heartbeat rounds, from which the read lease is measured.
    pub(crate) lease: Lease,
}

impl RoleState {
    pub(crate) fn as_leader(&self) -> Option<&Leader> {
        if let RoleState::Leader(leader) = self { Some(leader) } else { None }
    }

    /// The leader state, for steps that only run after the role has been checked.
    ///
    /// Prefer passing a `&Leader`, which proves the role. That is not possible when the step also
    /// needs `&mut Raft`.
    #[track_caller]
    pub(crate) fn expect_leader(&self) -> &Leader {
        self.as_leader().expect("this node must be the leader")
    }

    /// Like [`RoleState::expect_leader`], but mutable.
    #[track_caller]
    pub(crate) fn expect_leader_mut(&mut self) -> &mut Leader {
        let RoleState::Leader(leader) = self else { panic!("this node must be the leader") };
        leader
    }

    /// The replication progress of `peer`. `None` if this node is not the leader or does not know
    /// the peer.
    pub(crate) fn peer_mut(&mut self, peer: NodeId) -> Option<&mut Progress> {
        let RoleState::Leader(leader) = self else { return None };
        leader.peers.get_mut(&peer)
    }

    pub(crate) fn name(&self) -> Role {
        match self {
            RoleState::Follower(_) => Role::Follower,
            RoleState::PreCandidate(_) => Role::PreCandidate,
            RoleState::Candidate(_) => Role::Candidate,
            RoleState::Leader(_) => Role::Leader,
        }
    }
}
