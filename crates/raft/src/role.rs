//! The four roles (thesis figure 3.3 and 9.6). Each role has its own state, so that code for one role cannot read the state of another.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::progress::Progress;
use crate::read_index::Reads;
use crate::status::Role;
use crate::types::{Index, NodeId};

/// A role with its state.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum RoleState {
    /// The node is a follower. The value is the leader of the current term, or `None` if no leader is known.
    Follower(Option<NodeId>),
    /// The node asks the voters whether they would vote for it (pre-vote), before it starts an election.
    PreCandidate(Candidate),
    /// The node has started an election and asks the voters for their votes.
    Candidate(Candidate),
    /// Accepts proposals and replicates the log to the other members.
    Leader(Box<Leader>),
}

/// State of a candidate or pre-candidate.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Candidate {
    /// The answer of each node. The vote of a candidate for itself counts only once it is durable: a node that votes for itself, crashes and
    /// then votes for another node would give the term two leaders.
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
    /// For how many ticks this node's disk has answered none of the writes and reads that are under way.
    pub(crate) disk_silent_ticks: u64,
    /// The newest heartbeat round. Rises within the term and starts at 0.
    pub(crate) round: u64,
    /// Reads that wait for a heartbeat round.
    pub(crate) reads: Reads,
    /// The index of the no-op that began the term. Once it is committed, this leader knows the newest commit index (thesis 6.4).
    pub(crate) term_first: Index,
    /// The leadership transfer that is under way.
    pub(crate) transfer: Option<Transfer>,
    /// The request for the membership change in progress: the number that identifies its caller, and the added node, if any.
    pub(crate) asker: Option<(u64, Option<NodeId>)>,
    /// The measurements by which this leader decides whether another node should lead.
    pub(crate) watch: Watch,
    /// The wall clocks of the members.
    pub(crate) clocks: Clocks,
    /// The cluster uptime in the last entry before this term, in milliseconds. The uptime of new entries counts on from it.
    pub(crate) uptime_start_ms: u64,
    /// The monotonic clock of this leader at its election, in microseconds; `None` if it had received no `Input::Clock`.
    pub(crate) elected_us: Option<u64>,
    /// The send times of heartbeat rounds, from which the read lease is measured.
    pub(crate) lease: Lease,
}

/// A leadership transfer that is under way (`transfer.rs`).
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Transfer {
    /// The ticket of the operator's request for this leadership transfer. `None` if the leader started the transfer on its own.
    pub(crate) ticket: Option<u64>,
    /// The node that is to become the leader. If this successor cannot take over and `is_named` is false, the leader may choose a different successor.
    pub(crate) to: NodeId,
    /// Whether the leader is forbidden to switch to a different successor. True if the operator named the successor, or if the leader started this
    /// transfer because the successor would be a better leader.
    pub(crate) is_named: bool,
    /// The successor can take over now: the leader takes no proposals until the transfer ends.
    pub(crate) has_begun: bool,
    /// For how many ticks the leader has waited for a successor that can take over.
    pub(crate) waited_ticks: u64,
    /// For how many ticks the leader has refused proposals because of this transfer.
    pub(crate) elapsed_ticks: u64,
}

/// The measurements by which a leader decides whether another node should lead (`watch.rs`).
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Watch {
    /// For how many ticks this node has led.
    pub(crate) led_ticks: u64,
    /// For how many ticks the commit index has not advanced although the log has uncommitted entries.
    pub(crate) uncommitted_ticks: u64,
    /// Set while the leader's disk lags behind the commit index: the commit index when the lag began, and the ticks since then. Cleared
    /// once the disk reaches that index.
    pub(crate) behind: Option<(Index, u64)>,
    /// A score for how slow the leader's disk is. It rises in each tick in which the disk has long been behind the commit index, and otherwise falls.
    pub(crate) behind_ticks: u64,
    /// The reason, if the leader hands over on its own decision.
    pub(crate) giving_way: Option<&'static str>,
}

/// The leader's state for comparing the members' wall clocks (`log_time.rs`). The last clock reading of each peer is in `Progress`.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Clocks {
    /// The latest time that the wall clocks of a quorum have reached, in milliseconds since 1970; 0 until a quorum has reported its clocks.
    pub(crate) reached_ms: u64,
    /// When the leader sent a heartbeat that a quorum has since answered, in milliseconds since the election. The answers carry the peers' wall clock
    /// readings. The leader uses this send time to compute the maximum age of those readings.
    pub(crate) read_after_ms: u64,
    /// The number and the send time of a heartbeat round. Once a quorum has answered that round, the send time is stored in `read_after_ms`.
    pub(crate) timed_round: Option<(u64, u64)>,
    /// The round number of the last periodic heartbeat, and the leader's wall clock when it was sent. Used to tell whether a heartbeat response is
    /// recent enough to measure clock skew.
    pub(crate) asked: (u64, u64),
    /// The members whose clocks were last reported as wrong.
    pub(crate) off: BTreeSet<NodeId>,
}

/// The send times of a leader's heartbeat rounds, from which the lease is measured (`lease.rs`). The peers' promises are in `Progress`.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Lease {
    /// Pairs of a heartbeat round and its send time, by the leader's clock in microseconds. A round that is not recorded uses the send time of the
    /// last recorded round before it. Invariant: rounds and times rise.
    pub(crate) rounds: VecDeque<(u64, u64)>,
}

impl RoleState {
    /// The state of this leader.
    ///
    /// # Panics
    /// If this node does not lead. The caller knows that it does.
    pub(crate) fn lead(&self) -> &Leader {
        let RoleState::Leader(leader) = self else { unreachable!("only a leader does this") };
        leader
    }

    /// Like [`RoleState::lead`], but returns a mutable reference.
    pub(crate) fn lead_mut(&mut self) -> &mut Leader {
        let RoleState::Leader(leader) = self else { unreachable!("only a leader does this") };
        leader
    }

    /// The replication progress of `peer`. `None` if this node does not lead or does not know the peer.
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

impl Transfer {
    /// A leadership transfer to the node `to` that has not begun yet.
    pub(crate) fn new(ticket: Option<u64>, to: NodeId, is_named: bool) -> Transfer {
        Transfer { ticket, to, is_named, has_begun: false, waited_ticks: 0, elapsed_ticks: 0 }
    }
}

impl Watch {
    /// Advances the leader's tick counters by `elapsed`. `behind_ticks` measures how long the leader's disk lags behind the commit index. It ignores
    /// lags shorter than `bound` ticks.
    pub(crate) fn on_tick(&mut self, elapsed: u64, bound: u64) {
        self.led_ticks = self.led_ticks.saturating_add(elapsed);
        match &mut self.behind {
            Some((_, ticks)) => {
                let before = *ticks;
                *ticks = ticks.saturating_add(elapsed);
                if *ticks >= bound {
                    let counted = if before < bound { *ticks } else { elapsed };
                    self.behind_ticks = self.behind_ticks.saturating_add(counted);
                }
            }
            None => self.behind_ticks = self.behind_ticks.saturating_sub(elapsed),
        }
    }

    /// Tracks how long the leader's persisted index lags behind its commit index. A measurement starts when the commit index is ahead. It ends when
    /// the persisted index reaches the commit index that was noted at the start.
    pub(crate) fn on_moved(&mut self, persisted: Index, commit: Index, bound: u64) {
        if let Some((through, ticks)) = self.behind
            && persisted >= through
        {
            if ticks < bound {
                self.behind_ticks = self.behind_ticks.saturating_sub(ticks);
            }
            self.behind = None;
        }
        if self.behind.is_none() && commit > persisted {
            self.behind = Some((commit, 0));
        }
    }
}

impl Lease {
    /// Records the send time of heartbeat `round`. To bound memory, a round that closely follows the last recorded round is skipped.
    pub(crate) fn on_round(&mut self, round: u64, now_us: u64, promise_us: u64) {
        while self.rounds.front().is_some_and(|(_, sent_us)| sent_us.saturating_add(promise_us) < now_us) {
            self.rounds.pop_front();
        }
        let apart_us = promise_us / MAX_ROUNDS_NOTED;
        if self.rounds.back().is_none_or(|(_, sent_us)| sent_us.saturating_add(apart_us) < now_us) {
            self.rounds.push_back((round, now_us));
        }
        assert!(self.rounds.len() as u64 <= MAX_ROUNDS_NOTED + 1, "the number of noted rounds is bounded");
    }

    /// A lower bound for the send time of heartbeat `round`, in microseconds, if one is known.
    pub(crate) fn sent_us(&self, round: u64) -> Option<u64> {
        self.rounds.iter().rev().find(|(noted, _)| *noted <= round).map(|(_, sent_us)| *sent_us)
    }
}

/// The limit on how many heartbeat send times the leader records during the length of one lease promise.
const MAX_ROUNDS_NOTED: u64 = 32;
