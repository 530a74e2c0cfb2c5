//! Pure functions that decide whether a cluster may be recovered from the surviving data directories, and whether acknowledged writes may be lost.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;

use quorate_raft::entry::Membership;
use quorate_raft::quorum::has_quorum;
use quorate_raft::types::{ClusterId, EntryId, NodeId};

use super::survey::Survey;

/// Why a new cluster is not created. Nothing was changed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// A directory cannot be used.
    Unusable {
        /// The path of the unusable directory.
        directory: PathBuf,
        /// Why the directory cannot be used.
        why: String,
    },
    /// Two directories belong to different clusters.
    OtherCluster {
        /// The directory that belongs to a different cluster than the first directory.
        directory: PathBuf,
        /// The cluster that `directory` belongs to.
        found: ClusterId,
        /// The cluster id found in the first data directory that was passed to `Survey::of`.
        first: ClusterId,
    },
    /// Two directories belong to the same node: one is a copy, and it is unknown which one is older.
    SameNode(NodeId),
    /// Earlier recoveries created different clusters from these directories.
    GivenUpTwice,
    /// The data directory of the given node holds no membership, because the node never received any data from the cluster.
    NoMembers(NodeId),
    /// The directories are sufficient to elect a leader: no recovery is needed.
    QuorumIsHere {
        /// One of the surviving nodes that can still win an election in the old cluster.
        leader: NodeId,
        /// The voters that can elect `leader`.
        voters: BTreeSet<NodeId>,
    },
    /// The caller passed the wrong id for the old cluster: the surviving data directories belong to a different cluster.
    NotNamed {
        /// The id of the cluster to which the surviving data directories belong.
        cluster: ClusterId,
    },
}

/// Which acknowledged writes the new cluster may lack.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Loss {
    /// No acknowledged write is lost, because the missing voters are not a quorum.
    Nothing,
    /// Acknowledged writes may be lost. The missing voters form a quorum, so they may have committed writes that no surviving node has.
    Unknowable {
        /// The voters for which the recovery has no intact data directory.
        missing: BTreeSet<NodeId>,
    },
}

/// The facts about one surviving data directory that decide whether a recovery is allowed, and whether it may lose writes.
#[derive(Clone, Debug)]
struct Voice {
    node: NodeId,
    last: EntryId,
    membership: Membership,
    /// Whether all data is intact. Otherwise the node cannot lead.
    whole: bool,
}

impl Survey {
    /// Checks whether a recovery may create a new cluster from the surviving data directories. `give_up` is the id of the old cluster that the caller
    /// wants to replace. If it is given, the directories must belong to that cluster.
    ///
    /// # Errors
    /// The reason why the recovery is refused.
    pub fn check(&self, give_up: Option<ClusterId>) -> Result<(), Refusal> {
        let mut first: Option<ClusterId> = None;
        for survivor in &self.survivors {
            let unusable = |why: String| Refusal::Unusable { directory: survivor.directory.clone(), why };
            let found = survivor.found.as_ref().map_err(|error| unusable(error.to_string()))?;
            let first = *first.get_or_insert(found.cluster);
            if found.cluster != first {
                let (directory, found) = (survivor.directory.clone(), found.cluster);
                return Err(Refusal::OtherCluster { directory, found, first });
            }
        }
        let voices = self.voices();
        let mut marks = self.found().filter_map(|found| found.given_up.as_ref());
        if let Some(mark) = marks.next()
            && marks.any(|other| other != mark)
        {
            return Err(Refusal::GivenUpTwice);
        }
        check_voices(&voices)?;
        for survivor in &self.survivors {
            if let Some(why) = survivor.found.as_ref().ok().and_then(super::Found::damage) {
                let why =
                    format!("{why}: leave it out if you accept the loss of writes that only this node had");
                return Err(Refusal::Unusable { directory: survivor.directory.clone(), why });
            }
        }
        match first.filter(|first| give_up.is_some_and(|named| named != *first)) {
            Some(cluster) => Err(Refusal::NotNamed { cluster }),
            None => Ok(()),
        }
    }

    /// Which acknowledged writes a recovery may lose. Directories that cannot be read count as missing.
    pub fn loss(&self) -> Loss {
        loss_of(&self.voices())
    }

    fn voices(&self) -> Vec<Voice> {
        let voice = |found: &super::Found| Voice {
            node: found.node,
            last: found.last(),
            membership: (*found.membership).clone(),
            whole: found.damage().is_none(),
        };
        self.found().map(voice).collect()
    }
}

/// Refuses a recovery if a directory holds no membership, if two directories belong to the same node, or if the surviving nodes can still elect a leader.
///
/// To decide whether a node could win an election, the check uses that node's own newest membership. During a membership change, the nodes may hold
/// different memberships.
fn check_voices(voices: &[Voice]) -> Result<(), Refusal> {
    for (place, voice) in voices.iter().enumerate() {
        if voice.membership.voters.is_empty() {
            return Err(Refusal::NoMembers(voice.node));
        }
        if voices[..place].iter().any(|other| other.node == voice.node) {
            return Err(Refusal::SameNode(voice.node));
        }
    }
    for candidate in voices.iter().filter(|voice| voice.whole && voice.membership.is_voter(voice.node)) {
        let votes = voices.iter().filter(|voice| voice.last <= candidate.last).map(|voice| voice.node);
        let voters: BTreeSet<NodeId> = votes.filter(|node| candidate.membership.is_voter(*node)).collect();
        if has_quorum(&candidate.membership, |node| voters.contains(&node)) {
            return Err(Refusal::QuorumIsHere { leader: candidate.node, voters });
        }
    }
    Ok(())
}

/// Decides whether a recovery may lose acknowledged writes. Each such write was stored on a quorum. So if the missing voters are not a quorum, a
/// surviving node has the write, and so does the most up-to-date surviving log (thesis 3.6.3). The newest membership of every directory is checked.
fn loss_of(voices: &[Voice]) -> Loss {
    let here: BTreeSet<NodeId> = voices.iter().filter(|voice| voice.whole).map(|voice| voice.node).collect();
    let mut missing = BTreeSet::new();
    let mut may_have_decided = false;
    for Voice { membership, .. } in voices {
        let voters = membership.voters.union(&membership.voters_outgoing).copied();
        missing.extend(voters.filter(|node| !here.contains(node)));
        may_have_decided |= has_quorum(membership, |node| !here.contains(&node));
    }
    if may_have_decided { Loss::Unknowable { missing } } else { Loss::Nothing }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refusal::Unusable { directory, why } => {
                write!(f, "{} cannot be used: {why}", directory.display())
            }
            Refusal::OtherCluster { directory, found, first } => write!(
                f,
                "{} belongs to cluster {found}, the directory before it to cluster {first}: name directories of one cluster only",
                directory.display()
            ),
            Refusal::SameNode(node) => write!(
                f,
                "two of the directories are of node {}: one is a copy, perhaps an older one; name only the one that the node used last",
                node.get()
            ),
            Refusal::GivenUpTwice => f.write_str(
                "these directories were given up for two different clusters: name only those that belong together",
            ),
            Refusal::NoMembers(node) => write!(
                f,
                "the data of node {} names no members: it has received nothing yet, so there is nothing to recover",
                node.get()
            ),
            Refusal::QuorumIsHere { leader, voters } => {
                f.write_str("no quorum is lost: the data of")?;
                list(f, voters)?;
                write!(
                    f,
                    " is here, and node {} can be elected by them: start these nodes, nothing is lost. Then replace the dead \
                     ones with `quorate cluster remove` and `quorate server --join`",
                    leader.get()
                )
            }
            Refusal::NotNamed { cluster } => {
                write!(f, "these directories belong to cluster {cluster}, but the id of the cluster to give up is different")
            }
        }
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Loss::Nothing => f.write_str(
                "nothing that was acknowledged: the missing voters are not a quorum, so each such write is in one of these directories",
            ),
            Loss::Unknowable { missing } => {
                f.write_str("any write that was acknowledged by")?;
                list(f, missing)?;
                f.write_str(" alone: they are a quorum, so they may have had writes that are not in these directories")
            }
        }
    }
}

fn list(f: &mut fmt::Formatter<'_>, nodes: &BTreeSet<NodeId>) -> fmt::Result {
    for (place, node) in nodes.iter().enumerate() {
        let before = match place {
            0 => " ",
            place if place + 1 == nodes.len() => " and ",
            _ => ", ",
        };
        write!(f, "{before}{node}")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_raft::entry::Membership;
    use quorate_raft::types::{EntryId, NodeId};

    use super::{Loss, Refusal, Voice, check_voices, loss_of};

    fn set(ids: &[u64]) -> std::collections::BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId::new).collect()
    }

    /// Describes a surviving node for a test: its last entry, the voters that it knows, and the outgoing voters of a joint membership.
    fn voice(node: u64, last: (u64, u64), voters: &[u64], outgoing: &[u64]) -> Voice {
        let membership =
            Membership { voters: set(voters), voters_outgoing: set(outgoing), ..Membership::default() };
        Voice { node: NodeId::new(node), last: EntryId::new(last.0, last.1), membership, whole: true }
    }

    /// Asserts that the surviving nodes can elect `leader` (0 for none). Also checks the warning about possible data loss: it must name the
    /// voters in `missing`. An empty list means no warning.
    fn check(voices: &[Voice], leader: u64, missing: &[u64]) {
        let found = match check_voices(voices) {
            Err(Refusal::QuorumIsHere { leader, .. }) => leader.get(),
            Err(refusal) => panic!("{refusal}"),
            Ok(()) => 0,
        };
        assert_eq!(found, leader, "{voices:#?}");
        let lost = match loss_of(voices) {
            Loss::Nothing => set(&[]),
            Loss::Unknowable { missing } => missing,
        };
        assert_eq!(lost, set(missing), "{voices:#?}");
    }

    #[test]
    fn recovery_is_refused_where_a_leader_can_still_be_elected() {
        let three = [1, 2, 3];
        check(&[voice(1, (1, 5), &three, &[])], 0, &[2, 3]);
        check(&[voice(1, (1, 5), &three, &[]), voice(3, (1, 4), &three, &[])], 1, &[]);
        check(&[voice(2, (1, 5), &[2], &[])], 2, &[]);
        // No leader can be elected: node 4 is not a voter, and node 1 is only one voter of three.
        check(&[voice(4, (1, 9), &three, &[]), voice(1, (1, 8), &three, &[])], 0, &[2, 3]);
    }

    #[test]
    fn of_an_even_number_of_voters_half_may_die_and_nothing_is_lost_that_was_acknowledged() {
        let four = [1, 2, 3, 4];
        check(&[voice(1, (2, 5), &four, &[]), voice(2, (2, 7), &four, &[])], 0, &[]);
        check(&[voice(1, (2, 5), &four, &[])], 0, &[2, 3, 4]);
    }

    #[test]
    fn within_a_change_of_members_a_quorum_of_both_sets_is_needed() {
        let joint = |node, last| voice(node, last, &[1, 4, 5], &[1, 2, 3]);
        check(&[joint(1, (3, 9)), joint(4, (3, 9))], 0, &[]);
        check(&[joint(1, (3, 9)), joint(4, (3, 9)), joint(2, (3, 9))], 1, &[]);
        // Only node 1 has the membership change in its log. Nodes 2 and 3 still use the old membership, in which they are a quorum.
        check(
            &[joint(1, (3, 9)), voice(2, (3, 8), &[1, 2, 3], &[]), voice(3, (3, 8), &[1, 2, 3], &[])],
            2,
            &[],
        );
        // Only node 1 survives. So both the old and the new set of voters have lost their majority.
        check(&[joint(1, (3, 9))], 0, &[2, 3, 4, 5]);
    }

    #[test]
    fn who_votes_for_whom_is_a_matter_of_the_logs() {
        // Node 5 is not a voter, so its newer log neither helps nor prevents an election.
        let three = [1, 2, 3];
        check(
            &[voice(1, (2, 5), &three, &[]), voice(2, (3, 1), &three, &[]), voice(5, (9, 9), &three, &[])],
            2,
            &[],
        );
        let mut damaged = voice(2, (3, 1), &three, &[]);
        damaged.whole = false;
        check(&[voice(1, (2, 5), &three, &[]), damaged], 0, &[2, 3]);
    }

    #[test]
    fn copies_and_empty_directories_are_refused() {
        let one = voice(1, (1, 5), &[1, 2, 3], &[]);
        assert_eq!(check_voices(&[one.clone(), one.clone()]), Err(Refusal::SameNode(NodeId::new(1))));
        assert_eq!(check_voices(&[one, voice(4, (0, 0), &[], &[])]), Err(Refusal::NoMembers(NodeId::new(4))));
    }
}
