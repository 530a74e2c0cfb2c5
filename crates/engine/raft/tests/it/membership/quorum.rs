//! Compares the quorum functions with independent definitions. The tests cover all memberships with
//! up to five voters and up to five outgoing voters, and all combinations of the voters' responses.
//! Each membership also has a learner that always agrees and must not count.

use quorate_raft::entry::Membership;
use quorate_raft::quorum::{VoteResult, has_quorum, reached, vote_result};
use quorate_raft::types::{Index, NodeId};

/// Runs `check` for each membership of up to five voters and five outgoing voters. Only the sizes
/// of the two sets and their overlap vary, because node ids do not affect quorums. `check` also
/// gets both sets as node positions (from 0), and the total number of voters.
fn for_each_membership(check: impl Fn(&Membership, &[usize], &[usize], usize)) {
    for incoming in 1..=5 {
        for outgoing in 0..=5 {
            for overlap in 0..=incoming.min(outgoing) {
                let voters: Vec<usize> = (0..incoming).collect();
                let leaving: Vec<usize> =
                    (incoming - overlap..incoming - overlap + outgoing).collect();
                let count = incoming + outgoing - overlap;
                let membership = Membership {
                    voters: voters.iter().map(|position| node(*position)).collect(),
                    voters_outgoing: leaving.iter().map(|position| node(*position)).collect(),
                    learners: [node(count)].into(),
                    ..Membership::default()
                };
                check(&membership, &voters, &leaving, count);
            }
        }
    }
}

/// Calls `check` with every list of `count` values from 0 to 2, one value for each node. A test
/// interprets the values as votes (missing, granted, refused) or as match indices.
fn for_each_response(count: usize, mut check: impl FnMut(&[usize])) {
    let mut response = vec![0; count];
    loop {
        check(&response);
        let Some(position) = response.iter().position(|value| *value < 2) else { return };
        response[..position].fill(0);
        response[position] += 1;
    }
}

#[test]
fn a_quorum_is_a_majority_of_each_set_and_two_quorums_share_a_voter() {
    for_each_membership(|membership, voters, leaving, count| {
        for agreeing in 0..1_usize << count {
            let agrees = |position: usize| agreeing >> position & 1 == 1;
            let quorum =
                has_quorum(membership, |node| position(node) >= count || agrees(position(node)));
            let more_yes_than_no = |set: &[usize]| {
                let balance: i32 =
                    set.iter().map(|position| if agrees(*position) { 1 } else { -1 }).sum();
                set.is_empty() || balance > 0
            };
            assert_eq!(
                quorum,
                more_yes_than_no(voters) && more_yes_than_no(leaving),
                "{membership:?} {agreeing:b}"
            );
            let rest =
                has_quorum(membership, |node| position(node) < count && !agrees(position(node)));
            assert!(!(quorum && rest), "a set and what is left of it are never both a quorum");
        }
    });
}

/// An election is won if it has a quorum even without the missing votes, and lost if it has no
/// quorum even with all of them.
#[test]
#[ignore = "needs a long run"]
fn vote_is_decided_when_no_response_can_change_it() {
    for_each_membership(|membership, _, _, count| {
        for_each_response(count, |responses| {
            let vote_of = |node| {
                responses
                    .get(position(node))
                    .map_or(Some(true), |value| [None, Some(true), Some(false)][*value])
            };
            let wins = |rest: bool| {
                has_quorum(membership, |node| {
                    position(node) < count && vote_of(node).unwrap_or(rest)
                })
            };
            let expected = match (wins(false), wins(true)) {
                (true, _) => VoteResult::Won,
                (false, true) => VoteResult::Pending,
                (false, false) => VoteResult::Lost,
            };
            assert_eq!(vote_result(membership, vote_of), expected, "{membership:?} {responses:?}");
        });
    });
}

#[test]
fn the_commit_index_is_the_highest_that_a_majority_of_each_set_holds() {
    for_each_membership(|membership, voters, leaving, count| {
        for_each_response(count, |responses| {
            let middle = |set: &[usize]| {
                let mut matched: Vec<usize> =
                    set.iter().map(|position| responses[*position]).collect();
                matched.sort_unstable();
                matched.get((set.len().max(1) - 1) / 2).copied()
            };
            let expected =
                middle(voters).expect("there are voters").min(middle(leaving).unwrap_or(9));
            let matched =
                |node| Index(responses.get(position(node)).map_or(9, |index| *index as u64));
            assert_eq!(
                reached(membership, matched),
                Index(expected as u64),
                "{membership:?} {responses:?}"
            );
        });
    });
}

/// Without voters there is no quorum: no node may win an election because of an empty membership.
#[test]
fn no_quorum_without_voters() {
    let empty = Membership { learners: [node(0)].into(), ..Membership::default() };
    assert!(!has_quorum(&empty, |_| true));
    assert_eq!(vote_result(&empty, |_| Some(true)), VoteResult::Lost);
    assert_eq!(reached(&empty, |_| Index(9)), Index(0));
}

fn node(position: usize) -> NodeId {
    NodeId::new(position as u64 + 1)
}

fn position(node: NodeId) -> usize {
    usize::try_from(node.get() - 1).expect("small")
}
