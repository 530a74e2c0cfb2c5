//! Decides whether a recovery is allowed, and whether it may lose acknowledged writes.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;

use quorate_raft::entry::Membership;
use quorate_raft::quorum::has_quorum;
use quorate_raft::types::{ClusterId, EntryId, NodeId};

use super::survey::{Damage, NodeData, Survey};

/// The reason why a [`Survey`] cannot be recovered from. Nothing was changed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryRefusal {
    /// The survey is empty.
    #[error("no data directories were given")]
    NoDirectories,
    /// A directory cannot be read. [`Survivor::data`](super::Survivor::data) has the underlying
    /// error.
    #[error("cannot use {}: {message}", .directory.display())]
    Unreadable {
        /// The path of the directory.
        directory: PathBuf,
        /// The message of the underlying error.
        message: String,
    },
    /// A directory has lost data.
    #[error("cannot use {}: {damage}: leave it out if you accept losing the writes that only this node had", .directory.display())]
    Damaged {
        /// The path of the directory.
        directory: PathBuf,
        /// What it has lost.
        damage: Damage,
    },
    /// The directories belong to different clusters.
    #[error(
        "{} belongs to cluster {found}, but the first directory belongs to cluster {expected}: pass directories of one cluster only",
        .directory.display()
    )]
    MixedClusters {
        /// The first directory that differs.
        directory: PathBuf,
        /// The cluster of that directory.
        found: ClusterId,
        /// The cluster of the first directory.
        expected: ClusterId,
    },
    /// Two directories belong to the same node, and it is unknown which is the older copy.
    #[error("two of the directories belong to node {}: pass only the one that the node used last", .0.get())]
    DuplicateNode(NodeId),
    /// Earlier recoveries created different clusters from these directories.
    #[error(
        "these directories were already used to create two different clusters: pass only those that belong together"
    )]
    ConflictingTombstones,
    /// This node never received any data from the cluster.
    #[error("node {} has no membership in its log: it never received any data, so there is nothing to recover", .0.get())]
    EmptyLog(NodeId),
    /// The surviving nodes can still elect a leader, so no recovery is needed.
    #[error(
        "no quorum is lost: {} can elect node {}, so start these nodes. Then replace the lost ones with `quorate cluster remove` \
         and `quorate server --join`",
        NodeList(.voters), .leader.get()
    )]
    QuorumAvailable {
        /// A node that can win an election.
        leader: NodeId,
        /// The voters that can elect it.
        voters: BTreeSet<NodeId>,
    },
    /// The cluster id passed to [`Survey::recover`] is not that of the directories.
    #[error("these directories belong to cluster {actual}, which is not the cluster to abandon")]
    WrongClusterId {
        /// The cluster that the directories belong to.
        actual: ClusterId,
    },
}

/// Whether a recovery may lose acknowledged writes. Returned by [`Survey::data_loss`].
///
/// `Display` describes the writes that would be lost, as a noun phrase.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DataLoss {
    /// The missing voters are not a quorum, so a surviving node has every acknowledged write.
    None,
    /// The missing voters are a quorum, so they may have committed writes that no surviving node
    /// has.
    Possible {
        /// The voters without an intact directory.
        missing: BTreeSet<NodeId>,
    },
}

/// What the checks need to know about one directory.
#[derive(Clone, Debug)]
struct SurvivorSummary {
    node: NodeId,
    last: EntryId,
    membership: Membership,
    /// A node with damaged data cannot lead.
    intact: bool,
}

impl Survey {
    /// Checks that a new cluster can be created from these directories, and that one is needed.
    ///
    /// # Errors
    ///
    /// Returns the first problem found.
    pub fn check(&self) -> Result<(), RecoveryRefusal> {
        let mut first_cluster = None;
        for survivor in self.survivors() {
            let directory = survivor.directory.clone();
            let found = match &survivor.data {
                Ok(data) => data.cluster,
                Err(error) => {
                    return Err(RecoveryRefusal::Unreadable {
                        directory,
                        message: error.to_string(),
                    });
                }
            };
            let expected = *first_cluster.get_or_insert(found);
            if found != expected {
                return Err(RecoveryRefusal::MixedClusters { directory, found, expected });
            }
        }
        first_cluster.ok_or(RecoveryRefusal::NoDirectories)?;
        if self
            .readable()
            .filter_map(|data| data.tombstone.as_ref())
            .any(|other| Some(other) != self.tombstone())
        {
            return Err(RecoveryRefusal::ConflictingTombstones);
        }
        let refusal = check_quorum_is_lost(&self.summaries());
        // A directory that has lost its checkpoint may have lost its membership with it.
        if !matches!(refusal, Err(RecoveryRefusal::EmptyLog(_))) {
            refusal.clone()?;
        }
        for survivor in self.survivors() {
            if let Some(damage) = survivor.data.as_ref().ok().and_then(NodeData::damage) {
                return Err(RecoveryRefusal::Damaged {
                    directory: survivor.directory.clone(),
                    damage,
                });
            }
        }
        refusal
    }

    /// Returns whether a recovery may lose acknowledged writes. Unreadable directories count as
    /// missing.
    pub fn data_loss(&self) -> DataLoss {
        data_loss(&self.summaries())
    }

    fn summaries(&self) -> Vec<SurvivorSummary> {
        let summary = |data: &NodeData| SurvivorSummary {
            node: data.node,
            last: data.last(),
            membership: (*data.membership).clone(),
            intact: data.damage().is_none(),
        };
        self.readable().map(summary).collect()
    }
}

/// Checks that the survivors are distinct members, and that none of them could win an election.
/// Each is evaluated by its own latest membership, because those can differ during a membership
/// change.
fn check_quorum_is_lost(survivors: &[SurvivorSummary]) -> Result<(), RecoveryRefusal> {
    let mut seen = BTreeSet::new();
    for survivor in survivors {
        if survivor.membership.voters.is_empty() {
            return Err(RecoveryRefusal::EmptyLog(survivor.node));
        }
        if !seen.insert(survivor.node) {
            return Err(RecoveryRefusal::DuplicateNode(survivor.node));
        }
    }
    for candidate in survivors
        .iter()
        .filter(|survivor| survivor.intact && survivor.membership.is_voter(survivor.node))
    {
        let votes = survivors
            .iter()
            .filter(|survivor| survivor.last <= candidate.last)
            .map(|survivor| survivor.node);
        let voters: BTreeSet<NodeId> =
            votes.filter(|node| candidate.membership.is_voter(*node)).collect();
        if has_quorum(&candidate.membership, |node| voters.contains(&node)) {
            return Err(RecoveryRefusal::QuorumAvailable { leader: candidate.node, voters });
        }
    }
    Ok(())
}

/// Every acknowledged write is on a quorum. So unless the missing voters are a quorum, some
/// survivor has it, and then so does the most up-to-date surviving log (thesis, section 3.6.3).
fn data_loss(survivors: &[SurvivorSummary]) -> DataLoss {
    let intact: BTreeSet<NodeId> =
        survivors.iter().filter(|survivor| survivor.intact).map(|survivor| survivor.node).collect();
    let mut missing = BTreeSet::new();
    let mut missing_are_quorum = false;
    for SurvivorSummary { membership, .. } in survivors {
        let voters = membership.voters.union(&membership.voters_outgoing).copied();
        missing.extend(voters.filter(|node| !intact.contains(node)));
        missing_are_quorum |= has_quorum(membership, |node| !intact.contains(&node));
    }
    if missing_are_quorum { DataLoss::Possible { missing } } else { DataLoss::None }
}

impl fmt::Display for DataLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DataLoss::None => {
                f.write_str("no acknowledged writes, because the missing voters are not a quorum")
            }
            DataLoss::Possible { missing } => {
                write!(
                    f,
                    "any writes that only {} acknowledged, because these nodes are a quorum",
                    NodeList(missing)
                )
            }
        }
    }
}

/// Displays as "n1, n2 and n3".
struct NodeList<'a>(&'a BTreeSet<NodeId>);

impl fmt::Display for NodeList<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, node) in self.0.iter().enumerate() {
            let separator = match position {
                0 => "",
                _ if position + 1 == self.0.len() => " and ",
                _ => ", ",
            };
            write!(f, "{separator}{node}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::entry::Membership;
    use quorate_raft::types::{EntryId, NodeId};

    use super::{DataLoss, RecoveryRefusal, SurvivorSummary, check_quorum_is_lost, data_loss};

    fn set(ids: &[u64]) -> std::collections::BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId::new).collect()
    }

    /// Describes a surviving node for a test: its last entry, the voters that it knows, and the
    /// outgoing voters of a joint membership.
    fn survivor(node: u64, last: (u64, u64), voters: &[u64], outgoing: &[u64]) -> SurvivorSummary {
        let membership = Membership {
            voters: set(voters),
            voters_outgoing: set(outgoing),
            ..Membership::default()
        };
        SurvivorSummary {
            node: NodeId::new(node),
            last: EntryId::new(last.0, last.1),
            membership,
            intact: true,
        }
    }

    /// Asserts that the surviving nodes can elect `leader` (0 for none). Also checks the warning
    /// about possible data loss: it must name the voters in `missing`. An empty list means no
    /// warning.
    fn check(survivors: &[SurvivorSummary], leader: u64, missing: &[u64]) {
        let found = match check_quorum_is_lost(survivors) {
            Err(RecoveryRefusal::QuorumAvailable { leader, .. }) => leader.get(),
            Err(refusal) => panic!("{refusal}"),
            Ok(()) => 0,
        };
        assert_eq!(found, leader, "{survivors:#?}");
        let lost = match data_loss(survivors) {
            DataLoss::None => set(&[]),
            DataLoss::Possible { missing } => missing,
        };
        assert_eq!(lost, set(missing), "{survivors:#?}");
    }

    #[test]
    fn recovery_is_refused_while_a_leader_can_still_be_elected() {
        let three = [1, 2, 3];
        check(&[survivor(1, (1, 5), &three, &[])], 0, &[2, 3]);
        check(&[survivor(1, (1, 5), &three, &[]), survivor(3, (1, 4), &three, &[])], 1, &[]);
        check(&[survivor(2, (1, 5), &[2], &[])], 2, &[]);
        // No leader can be elected: node 4 is not a voter, and node 1 is only one voter of three.
        check(&[survivor(4, (1, 9), &three, &[]), survivor(1, (1, 8), &three, &[])], 0, &[2, 3]);
    }

    #[test]
    fn losing_half_of_the_voters_loses_no_acknowledged_write() {
        let four = [1, 2, 3, 4];
        check(&[survivor(1, (2, 5), &four, &[]), survivor(2, (2, 7), &four, &[])], 0, &[]);
        check(&[survivor(1, (2, 5), &four, &[])], 0, &[2, 3, 4]);
    }

    #[test]
    fn joint_membership_needs_a_quorum_of_both_sets() {
        let joint = |node, last| survivor(node, last, &[1, 4, 5], &[1, 2, 3]);
        check(&[joint(1, (3, 9)), joint(4, (3, 9))], 0, &[]);
        check(&[joint(1, (3, 9)), joint(4, (3, 9)), joint(2, (3, 9))], 1, &[]);
        // Only node 1 has the membership change in its log. Nodes 2 and 3 still use the old
        // membership, in which they are a quorum.
        check(
            &[
                joint(1, (3, 9)),
                survivor(2, (3, 8), &[1, 2, 3], &[]),
                survivor(3, (3, 8), &[1, 2, 3], &[]),
            ],
            2,
            &[],
        );
        // Only node 1 survives. So both the old and the new set of voters have lost their majority.
        check(&[joint(1, (3, 9))], 0, &[2, 3, 4, 5]);
    }

    #[test]
    fn votes_depend_on_the_logs() {
        // Node 5 is not a voter, so its newer log neither helps nor prevents an election.
        let three = [1, 2, 3];
        check(
            &[
                survivor(1, (2, 5), &three, &[]),
                survivor(2, (3, 1), &three, &[]),
                survivor(5, (9, 9), &three, &[]),
            ],
            2,
            &[],
        );
        let mut damaged = survivor(2, (3, 1), &three, &[]);
        damaged.intact = false;
        check(&[survivor(1, (2, 5), &three, &[]), damaged], 0, &[2, 3]);
    }

    #[test]
    fn copies_and_empty_directories_are_refused() {
        let one = survivor(1, (1, 5), &[1, 2, 3], &[]);
        assert_eq!(
            check_quorum_is_lost(&[one.clone(), one.clone()]),
            Err(RecoveryRefusal::DuplicateNode(NodeId::new(1)))
        );
        assert_eq!(
            check_quorum_is_lost(&[one, survivor(4, (0, 0), &[], &[])]),
            Err(RecoveryRefusal::EmptyLog(NodeId::new(4)))
        );
    }
}
