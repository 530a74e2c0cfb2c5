//! Pure functions that validate a membership and apply changes to it (thesis chapter 4).
//!
//! Voters change only by joint consensus (thesis 4.3). The cluster first moves to a joint
//! membership, in which the old and the new voters must both agree. Then it moves to the new voters
//! alone. Learners never count in a quorum, so they are added and removed in one step.
//!
//! Node ids are never reused within a cluster: a new node gets an id that is higher than all
//! earlier ids, or a reserved one. The ids that a new node skips are reserved, so that nodes can
//! join in any order, unless more than [`MAX_MEMBERS`] ids would then be reserved.

use std::collections::BTreeMap;

use crate::types::entry::Membership;
use crate::types::level::Level;
use crate::types::{MAX_NODE_ID, NodeId};

/// A membership change that an operator can request.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Change {
    /// Adds a node as a learner.
    Add {
        /// The id of the new node, which must be [unused](Membership::is_unused). With `None`, the
        /// leader assigns the id after the highest one.
        node: Option<NodeId>,
        /// The address at which peers reach the new node.
        address: String,
        /// Whether the new node becomes a voter automatically once it has caught up.
        voter: bool,
        /// The voter that the new node replaces when it becomes a voter.
        replaces: Option<NodeId>,
    },
    /// Makes a learner a voter once it has caught up.
    Promote {
        /// The learner to promote.
        node: NodeId,
    },
    /// Makes a voter a learner, or cancels the pending promotion of a learner.
    Demote {
        /// The member to demote.
        node: NodeId,
    },
    /// Removes a node permanently. Its id cannot be used again.
    Remove {
        /// The node to remove.
        node: NodeId,
    },
}

/// Why a membership change, a leadership transfer or a confirmation of the time was refused.
/// Nothing was changed.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum AdminRefusal {
    /// This node is not the leader.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The leader has not committed an entry in its term yet, or is transferring leadership. Retry
    /// shortly.
    LeaderNotReady,
    /// An earlier change is not complete.
    ChangeInProgress,
    /// The new node id would be above [`MAX_NODE_ID`], or more than `MAX_ID_STEP` above the highest
    /// id used so far.
    InvalidId,
    /// The new node id was used before, or was skipped without being reserved.
    IdUsed {
        /// The refused node id.
        node: NodeId,
        /// The id after the highest one that the cluster has used.
        next: NodeId,
    },
    /// The node is already a member, with a different address.
    AlreadyMember(NodeId),
    /// Another member has this address.
    AddressUsed {
        /// The member that already has the address.
        by: NodeId,
    },
    /// The address is empty or longer than [`MAX_ADDRESS_BYTES`].
    InvalidAddress,
    /// The node is not a member.
    NotMember(NodeId),
    /// The node cannot be removed or demoted, because it is the last voter.
    LastVoter,
    /// There would be more than [`MAX_MEMBERS`] members.
    TooManyMembers,
    /// The new voters would have no quorum, because too many of them are unreachable.
    NoQuorum {
        /// The unreachable voters.
        silent: Vec<NodeId>,
    },
    /// The new node does not support the cluster's feature level.
    LevelTooLow {
        /// The feature level of the cluster.
        level: Level,
        /// The highest feature level that the new node supports.
        max_level: Level,
    },
    /// The feature level cannot be raised, because not all members are known to support it.
    LevelUnsupported {
        /// The requested feature level.
        level: Level,
        /// The members that run an older release, or are unreachable.
        members: Vec<NodeId>,
    },
    /// The requested leader is not a voter.
    NotVoter(NodeId),
    /// Another leadership transfer is in progress.
    TransferInProgress {
        /// The target of the leadership transfer that is in progress.
        to: NodeId,
    },
    /// No other voter can take over leadership. Each one has been silent for an election timeout,
    /// or cannot accept entries.
    NoSuccessor,
    /// The successor did not take over within an election timeout. The old leader remains.
    TransferTimedOut {
        /// The node that failed to take over leadership.
        to: NodeId,
    },
    /// The time to confirm is not the one that the wall clocks of a quorum show.
    TimeMismatch {
        /// How far the clocks are ahead of that time, in milliseconds; negative if they are behind.
        ahead_ms: i64,
    },
    /// The successor is still applying its log, and could not serve clients. The old leader
    /// remains.
    Replaying(NodeId),
    /// This node won the election, and not the requested successor.
    OtherLeader(NodeId),
    /// The node to add as a learner is already a voter, or waits for its promotion.
    AlreadyVoter(NodeId),
    /// The node to add as a voter is already a learner.
    AlreadyLearner(NodeId),
    /// This member cannot be replaced, because it is a learner, or because the node to add is a
    /// learner or already a member.
    CannotReplace(NodeId),
}

impl std::error::Error for AdminRefusal {}

impl std::fmt::Display for AdminRefusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            AdminRefusal::NotLeader { .. } => f.write_str("this node is not the leader"),
            AdminRefusal::LeaderNotReady => {
                f.write_str("the leader is newly elected or is transferring leadership; try again")
            }
            AdminRefusal::ChangeInProgress => {
                f.write_str("another membership change is in progress; try again later")
            }
            AdminRefusal::InvalidId => write!(
                f,
                "a node id must be between 1 and {MAX_NODE_ID}, and at most {MAX_ID_STEP} above the highest one; omit the id to get the next free one"
            ),
            AdminRefusal::IdUsed { node, next } => write!(
                f,
                "id {} is no longer available, and ids are never reused; the next free id is {}",
                node.get(),
                next.get()
            ),
            AdminRefusal::AlreadyMember(node) => {
                write!(f, "node {} is already a member, with a different address", node.get())
            }
            AdminRefusal::AddressUsed { by } => {
                write!(f, "node {} already uses this address", by.get())
            }
            AdminRefusal::InvalidAddress => {
                write!(f, "an address must be host:port and at most {MAX_ADDRESS_BYTES} bytes long")
            }
            AdminRefusal::NotMember(node) => {
                write!(f, "node {} is not a member", node.get())
            }
            AdminRefusal::LastVoter => {
                f.write_str("the last voter cannot be removed or demoted; add another voter first")
            }
            AdminRefusal::TooManyMembers => {
                write!(f, "a cluster can have at most {MAX_MEMBERS} members")
            }
            AdminRefusal::NoQuorum { silent } => {
                f.write_str(
                    "this change would leave no quorum, because these nodes are unreachable:",
                )?;
                silent.iter().try_for_each(|node| write!(f, " {}", node.get()))?;
                f.write_str("; bring them back or remove them first")
            }
            AdminRefusal::LevelTooLow { level, max_level } => write!(
                f,
                "the cluster is at feature level {level}, but the joining node supports at most {max_level}"
            ),
            AdminRefusal::LevelUnsupported { level, members } => {
                write!(f, "these nodes do not support feature level {level}, or are unreachable:")?;
                members.iter().try_for_each(|node| write!(f, " {}", node.get()))?;
                f.write_str("; upgrade, start or remove them first")
            }
            AdminRefusal::NotVoter(node) => {
                write!(f, "node {} is not a voter, so it cannot become leader", node.get())
            }
            AdminRefusal::TransferInProgress { to } => {
                write!(f, "leadership is already being transferred to node {}", to.get())
            }
            AdminRefusal::NoSuccessor => {
                f.write_str("no other voter is available to take over leadership")
            }
            AdminRefusal::TransferTimedOut { to } => write!(
                f,
                "node {} did not take over within an election timeout; the leader is unchanged",
                to.get()
            ),
            AdminRefusal::Replaying(node) => write!(
                f,
                "node {} is still replaying its log, so it cannot lead yet; the leader is unchanged",
                node.get()
            ),
            AdminRefusal::OtherLeader(node) => {
                write!(f, "node {} won a concurrent election; try again", node.get())
            }
            AdminRefusal::AlreadyVoter(node) => write!(
                f,
                "node {} is already a voter or about to become one; demote it instead",
                node.get()
            ),
            AdminRefusal::AlreadyLearner(node) => {
                write!(f, "node {} is already a learner; promote it instead", node.get())
            }
            AdminRefusal::CannotReplace(node) => write!(
                f,
                "cannot replace node {}: only a voter can be replaced, and only by a new voter; use separate steps",
                node.get()
            ),
            AdminRefusal::TimeMismatch { ahead_ms } => {
                let seconds = ahead_ms.unsigned_abs() / 1_000;
                let direction = if *ahead_ms > 0 { "ahead of" } else { "behind" };
                write!(f, "the clocks of the cluster are {seconds} s {direction} the given time")
            }
        }
    }
}

impl Membership {
    /// Whether a change of voters is in progress.
    pub fn is_joint(&self) -> bool {
        !self.voters_outgoing.is_empty()
    }

    /// The highest node id that the cluster has used so far.
    pub fn highest_id(&self) -> u64 {
        self.members().last().map_or(0, |node| node.get()).max(self.max_used_id)
    }

    /// Whether `node` has never been a member of this cluster and may still become one.
    pub fn is_unused(&self, node: NodeId) -> bool {
        node.get() > self.highest_id() || self.reserved_ids.contains(&node)
    }

    /// The membership to append for `change`; a joint one if a voter is removed or demoted. `None`
    /// if there is nothing to change.
    ///
    /// # Errors
    /// If this membership does not allow the change.
    pub fn with_change(&self, change: &Change) -> Result<Option<Membership>, AdminRefusal> {
        if self.is_joint() {
            return Err(AdminRefusal::ChangeInProgress);
        }
        match change {
            Change::Add { voter: false, replaces: Some(replaced), .. } => {
                Err(AdminRefusal::CannotReplace(*replaced))
            }
            Change::Add { node, address, voter, replaces } => {
                self.with_added(*node, address, *voter, *replaces)
            }
            Change::Promote { node } if self.voters.contains(node) => Ok(None),
            Change::Promote { node } if !self.learners.contains(node) => {
                Err(AdminRefusal::NotMember(*node))
            }
            Change::Promote { node } if self.promotions.contains_key(node) => Ok(None),
            Change::Promote { node } => {
                let mut next = self.clone();
                next.promotions.insert(*node, None);
                Ok(Some(next))
            }
            Change::Demote { node } => self.with_demoted(*node),
            Change::Remove { node } => self.with_removed(*node).map(Some),
        }
    }

    fn with_added(
        &self,
        node: Option<NodeId>,
        address: &str,
        promote: bool,
        replaces: Option<NodeId>,
    ) -> Result<Option<Membership>, AdminRefusal> {
        // A new node id may exceed all earlier ids by at most `MAX_ID_STEP`. Otherwise one
        // mistyped, huge id could use up all remaining ids.
        let Some(lowest) = NodeId::checked(self.highest_id() + 1) else {
            return Err(AdminRefusal::InvalidId);
        };
        let node = node.unwrap_or(lowest);
        if node.get() > self.highest_id().saturating_add(MAX_ID_STEP) {
            return Err(AdminRefusal::InvalidId);
        }
        if address.is_empty() || address.len() > MAX_ADDRESS_BYTES {
            return Err(AdminRefusal::InvalidAddress);
        }
        if self.members().contains(&node) {
            // A node that joins with an empty directory assumes that it has lost data, so even a
            // voter may repeat its request.
            return self.check_repeated_add(node, address, promote, replaces).map(|()| None);
        }
        if !self.is_unused(node) {
            return Err(AdminRefusal::IdUsed { node, next: lowest });
        }
        if let Some((by, _)) = self.addresses.iter().find(|(_, known)| *known == address) {
            return Err(AdminRefusal::AddressUsed { by: *by });
        }
        if let Some(learner) = replaces.filter(|replaced| self.learners.contains(replaced)) {
            return Err(AdminRefusal::CannotReplace(learner));
        }
        if let Some(replaced) = replaces.filter(|replaced| !self.voters.contains(replaced)) {
            return Err(AdminRefusal::NotMember(replaced));
        }
        if self.members().len() >= MAX_MEMBERS {
            return Err(AdminRefusal::TooManyMembers);
        }
        let mut next = self.clone();
        next.learners.insert(node);
        if promote {
            next.promotions.insert(node, replaces);
        }
        next.addresses.insert(node, address.to_owned());
        next.max_used_id = self.highest_id().max(node.get());
        next.reserved_ids.remove(&node);
        let skipped = lowest.get()..node.get();
        let free_slots = MAX_MEMBERS.saturating_sub(next.reserved_ids.len()) as u64;
        if skipped.end.saturating_sub(skipped.start) <= free_slots {
            next.reserved_ids.extend(skipped.map(NodeId::new));
        }
        Ok(Some(next))
    }

    /// Checks that a request to add the member `node` asks only for what is already done or pending.
    fn check_repeated_add(
        &self,
        node: NodeId,
        address: &str,
        promote: bool,
        replaces: Option<NodeId>,
    ) -> Result<(), AdminRefusal> {
        if self.addresses.get(&node).is_none_or(|known| known != address) {
            return Err(AdminRefusal::AlreadyMember(node));
        }
        let promotion = self.promotions.get(&node);
        let will_vote = self.voters.contains(&node) || promotion.is_some();
        let will_stay = |replaced: &NodeId| {
            self.members().contains(replaced) && promotion != Some(&Some(*replaced))
        };
        match (will_vote, promote, replaces.filter(will_stay)) {
            (true, false, _) => Err(AdminRefusal::AlreadyVoter(node)),
            (false, true, _) => Err(AdminRefusal::AlreadyLearner(node)),
            (_, _, Some(replaced)) => Err(AdminRefusal::CannotReplace(replaced)),
            (_, _, None) => Ok(()),
        }
    }

    fn with_demoted(&self, node: NodeId) -> Result<Option<Membership>, AdminRefusal> {
        if self.learners.contains(&node) {
            let mut next = self.clone();
            return Ok(next.promotions.remove(&node).map(|_| next));
        }
        let mut next = self.with_removed(node)?;
        next.learners.insert(node);
        Ok(Some(next))
    }

    fn with_removed(&self, node: NodeId) -> Result<Membership, AdminRefusal> {
        let mut next = self.clone();
        next.max_used_id = self.highest_id();
        if next.learners.remove(&node) {
            next.prune_non_members();
            return Ok(next);
        }
        if !next.voters.remove(&node) {
            return Err(AdminRefusal::NotMember(node));
        }
        if next.voters.is_empty() {
            return Err(AdminRefusal::LastVoter);
        }
        next.voters_outgoing.clone_from(&self.voters);
        Ok(next)
    }

    /// The joint membership in which a learner becomes a voter, and the voter that it replaces is
    /// removed.
    ///
    /// # Panics
    /// If the node is not a learner that waits for promotion, or a change is in progress.
    #[must_use]
    pub fn promoted(&self, node: NodeId) -> Membership {
        assert!(!self.is_joint(), "one change at a time");
        let mut next = self.clone();
        let replaced = next.promotions.remove(&node).expect("the promotion was requested");
        assert!(next.learners.remove(&node), "only a learner is promoted");
        next.voters_outgoing.clone_from(&self.voters);
        next.voters.insert(node);
        if let Some(replaced) = replaced {
            next.voters.remove(&replaced);
        }
        next.max_used_id = self.highest_id();
        next
    }

    /// The membership that ends joint consensus: the outgoing voter set is dropped.
    #[must_use]
    pub fn leave_joint(&self) -> Membership {
        let mut next = self.clone();
        next.max_used_id = self.highest_id();
        next.voters_outgoing.clear();
        next.prune_non_members();
        next
    }

    /// Cleans up after a membership change: drops the addresses of non-members, and cancels the
    /// planned promotions of nodes that are no longer learners.
    fn prune_non_members(&mut self) {
        let members = self.members();
        self.addresses.retain(|node, _| members.contains(node));
        let learners = &self.learners;
        let voters = &self.voters;
        self.promotions.retain(|node, _| learners.contains(node));
        for replaced in self.promotions.values_mut() {
            *replaced = replaced.filter(|node| voters.contains(node));
        }
    }

    /// Adds addresses of members that have none yet.
    #[must_use]
    pub fn with_addresses(mut self, known: &BTreeMap<NodeId, String>) -> Membership {
        for node in self.members() {
            if let Some(address) =
                known.get(&node).filter(|address| address.len() <= MAX_ADDRESS_BYTES)
            {
                self.addresses.entry(node).or_insert_with(|| address.clone());
            }
        }
        self
    }

    /// Whether this membership is a valid successor of `before`: voters change only through a joint
    /// membership (thesis 4.3), and no used node id becomes available again.
    pub(crate) fn follows(&self, before: &Membership) -> bool {
        let enters = self.is_joint() && self.voters_outgoing == before.voters && !before.is_joint();
        let leaves_or_keeps = !self.is_joint() && self.voters == before.voters;
        (enters || leaves_or_keeps)
            && self.highest_id() >= before.highest_id()
            && self.reserved_ids.iter().all(|node| before.is_unused(*node))
    }

    /// Whether the parts of this membership are consistent.
    pub(crate) fn is_valid(&self) -> bool {
        let is_learner = |node: &NodeId| self.learners.contains(node);
        let members = self.members();
        !self.voters.is_empty()
            && self.learners.is_disjoint(&self.voters)
            && self.promotions.keys().all(is_learner)
            && self.promotions.values().flatten().all(|node| self.is_voter(*node))
            && self.addresses.keys().all(|node| members.contains(node))
            && self.reserved_ids.is_disjoint(&members)
    }
}

/// The maximum difference between the id of a new node and the highest node id used so far.
pub const MAX_ID_STEP: u64 = 1 << 32;
/// The longest address of a node, in bytes.
pub const MAX_ADDRESS_BYTES: usize = 255;
/// The maximum number of members after a change. Each heartbeat and each entry is sent to all of
/// them.
pub const MAX_MEMBERS: usize = 31;
