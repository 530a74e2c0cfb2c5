//! Membership changes (thesis chapter 4), one test for each rule. Races are tested in the golden
//! scripts and in the simulator.

use quorate_raft::entry::Membership;
use quorate_raft::membership::{AdminRefusal, Change, MAX_ID_STEP, MAX_MEMBERS};
use quorate_raft::message::{CampaignReason, Message};
use quorate_raft::ready::{AdminOutcome, Input, RaftEvent};
use quorate_raft::status::Role;
use quorate_raft::types::{EntryId, Index, MAX_NODE_ID, NodeId, Term};

use crate::support::cluster::{Cluster, id};

fn add(node: u64) -> Change {
    Change::Add { node: Some(id(node)), address: format!("n{node}:1"), voter: true, replaces: None }
}

fn learner(node: u64) -> Change {
    Change::Add {
        node: Some(id(node)),
        address: format!("n{node}:1"),
        voter: false,
        replaces: None,
    }
}

fn remove(node: u64) -> Change {
    Change::Remove { node: id(node) }
}

fn demote(node: u64) -> Change {
    Change::Demote { node: id(node) }
}

/// The membership of the voters 1 and 2 after `changes`.
fn after(changes: &[Change]) -> Membership {
    changes.iter().fold(Membership::from_voters([id(1), id(2)]), |members, change| {
        members.with_change(change).expect("it is allowed").expect("it changes something")
    })
}

/// Requests a membership change at node `at`, and runs the cluster for a few ticks. Returns the
/// node's response, if there is one.
fn change(cluster: &mut Cluster, at: u64, change: Change) -> Option<AdminOutcome> {
    cluster.step(at, Input::Change { ticket: 5, change });
    cluster.settle();
    cluster.tick(6);
    let node = cluster.nodes.get_mut(&id(at)).expect("it is there");
    assert!(node.ended.len() <= 1, "a membership change gets at most one response");
    node.ended.pop().map(|(ticket, end)| {
        assert_eq!(ticket, 5);
        end
    })
}

fn done(node: Option<u64>) -> Option<AdminOutcome> {
    Some(AdminOutcome::Done { node: node.map(id) })
}

fn refused(refusal: AdminRefusal) -> Option<AdminOutcome> {
    Some(AdminOutcome::Refused(refusal))
}

fn voters(cluster: &Cluster, at: u64) -> Vec<u64> {
    let membership = cluster.raft(at).membership();
    assert!(!membership.is_joint(), "the change is complete");
    membership.voters.iter().map(|node| node.get()).collect()
}

/// A cluster of `size` voters, led by node 1.
fn led_by_one(size: u64) -> Cluster {
    let mut cluster = Cluster::new(size);
    cluster.elect(1);
    cluster.tick(4);
    cluster
}

/// A leader accepts messages from all members, even from the newest learner, but not from unknown
/// nodes.
#[test]
fn unknown_senders_are_ignored_while_the_leader_is_alive() {
    let mut cluster = led_by_one(3);
    assert_eq!(change(&mut cluster, 1, learner(4)), done(Some(4)));
    let heard = [2, 3, 4, 5].map(|other| cluster.raft(1).accepts_messages_from(id(other)));
    assert_eq!(heard, [true, true, true, false]);
}

#[test]
fn s4_2_1_new_node_catches_up_and_is_promoted() {
    let mut cluster = led_by_one(3);
    for _ in 0..5 {
        cluster.propose(1, b"a");
    }
    cluster.settle();
    assert_eq!(change(&mut cluster, 1, add(4)), done(Some(4)));
    assert_eq!(voters(&cluster, 1), [1, 2, 3], "an absent learner is not promoted");
    cluster.join(4);
    cluster.tick(30);
    for number in 1..=4 {
        assert_eq!(voters(&cluster, number), [1, 2, 3, 4]);
        assert!(cluster.raft(number).membership().learners.is_empty());
    }
    assert_eq!(cluster.terms(4), cluster.terms(1));
    let joint = |event: &RaftEvent| matches!(event, RaftEvent::MembershipChanged { members, .. } if members.is_joint());
    assert!(
        cluster.node(4).events.iter().any(joint),
        "node 4 becomes a voter through joint consensus"
    );
}

#[test]
fn s4_2_1_learner_stays_a_learner_until_promoted() {
    let mut cluster = led_by_one(3);
    cluster.join(4);
    assert_eq!(change(&mut cluster, 1, learner(4)), done(Some(4)));
    cluster.tick(30);
    assert_eq!(voters(&cluster, 4), [1, 2, 3]);
    cluster.step(4, Input::Campaign);
    assert_eq!(cluster.raft(4).role(), Role::Follower, "a learner does not stand for election");
    assert_eq!(change(&mut cluster, 1, Change::Promote { node: id(4) }), done(None));
    cluster.tick(10);
    assert_eq!(voters(&cluster, 4), [1, 2, 3, 4]);
    assert_eq!(
        change(&mut cluster, 1, Change::Promote { node: id(4) }),
        done(None),
        "promoting a voter again succeeds"
    );
}

/// If a learner that catches up too slowly became a voter, it would delay commits (figure 4.4).
#[test]
fn s4_2_1_lagging_learner_is_not_promoted() {
    let mut cluster = led_by_one(3);
    cluster.join(4);
    cluster.slow_disks.insert(id(4));
    change(&mut cluster, 1, add(4));
    cluster.tick(50);
    assert_eq!(voters(&cluster, 1), [1, 2, 3]);
    cluster.slow_disks.clear();
    cluster.persist(4, usize::MAX);
    cluster.tick(30);
    assert_eq!(voters(&cluster, 1), [1, 2, 3, 4]);
}

#[test]
fn s4_3_a_node_is_replaced_in_one_request() {
    let mut cluster = led_by_one(3);
    cluster.crash(3);
    cluster.join(4);
    let replace =
        Change::Add { node: None, address: "n4:1".into(), voter: true, replaces: Some(id(3)) };
    assert_eq!(
        change(&mut cluster, 1, replace),
        done(Some(4)),
        "a node added without an id gets the next unused id"
    );
    cluster.tick(30);
    assert_eq!(voters(&cluster, 4), [1, 2, 4]);
}

/// A removed leader commits its removal, steps down and hands over to a successor. Compare etcd
/// #3699, #10563; openraft #1796.
#[test]
fn s4_2_2_removed_leader_commits_its_removal_and_transfers() {
    let mut cluster = led_by_one(3);
    let before = cluster.raft(1).term();
    assert_eq!(change(&mut cluster, 1, remove(1)), done(None));
    assert_eq!(cluster.raft(1).role(), Role::Follower);
    let leaders = cluster.leaders();
    assert_eq!(leaders.len(), 1);
    assert_eq!(cluster.raft(leaders[0]).term(), before.next(), "no election timeout has passed");
    assert_eq!(voters(&cluster, leaders[0]), [2, 3]);
    cluster.tick(100);
    assert_eq!(cluster.leaders(), leaders, "a removed node does not disrupt the cluster");
}

/// A cluster of two voters still commits entries after one voter is removed, whether that voter is
/// the leader or the follower.
///
/// Compare etcd #11038.
#[test]
fn s4_2_2_two_voters_shrink_to_one() {
    for gone in [1, 2] {
        let mut cluster = led_by_one(2);
        change(&mut cluster, 1, remove(gone));
        cluster.tick(60);
        let left = 3 - gone;
        assert_eq!(cluster.leaders(), [left]);
        assert_eq!(voters(&cluster, left), [left]);
        cluster.propose(left, b"a");
        cluster.settle();
        assert_eq!(cluster.raft(left).commit_index(), cluster.raft(left).last().index);
    }
}

#[test]
fn s4_1_removed_node_does_not_campaign() {
    let mut cluster = led_by_one(4);
    assert_eq!(change(&mut cluster, 1, remove(4)), done(None));
    assert!(
        !cluster.raft(4).membership().is_voter(id(4)),
        "the removed node learns of its removal"
    );
    let term = cluster.raft(1).term();
    cluster.tick(100);
    assert_eq!((cluster.leaders(), cluster.raft(4).term()), (vec![1], term));
    let peers = cluster.raft(1).status().peers;
    assert_eq!(peers.len(), 2, "the leader eventually stops tracking the removed node");
}

/// Regression test: a joining node received old memberships that did not include it, and concluded
/// that it was removed. It closed its connections and never responded again, although it had become
/// a voter.
#[test]
fn s4_1_joining_node_is_not_removed_by_older_memberships() {
    let mut cluster = led_by_one(3);
    for number in 1..=3 {
        let node = cluster.nodes.get_mut(&id(number)).expect("it is there");
        // A small limit, so that the joining node receives the log in many messages.
        node.config.max_append_bytes = 200;
        cluster.crash(number);
        cluster.restart(number);
    }
    cluster.elect(1);
    for _ in 0..50 {
        cluster.propose(1, b"a");
    }
    cluster.settle();
    assert_eq!(change(&mut cluster, 1, add(4)), done(Some(4)));
    cluster.join(4);
    let mut before_it = 0;
    for _ in 0..30 {
        for number in 1..=4 {
            cluster.step(number, Input::Tick { elapsed: 1, wall_ms: 0 });
        }
        while cluster.deliver_one() {
            let joiner = cluster.raft(4);
            before_it += usize::from(
                joiner.commit_index() >= Index(1)
                    && !joiner.membership().members().contains(&id(4)),
            );
            assert!(!joiner.was_removed(), "{}", joiner.status());
        }
    }
    assert!(before_it > 0, "node 4 passes through a membership that predates its addition");
    assert!(cluster.raft(4).membership().is_voter(id(4)));
    assert_eq!(change(&mut cluster, 1, remove(4)), done(None));
    assert!(cluster.raft(4).was_removed(), "node 4 reports its actual removal");
}

/// A node id is never reused. The cluster refuses to add a node with the id of a removed node.
#[test]
fn s4_ids_are_never_reused() {
    let mut cluster = led_by_one(3);
    cluster.join(7);
    assert_eq!(change(&mut cluster, 1, learner(7)), done(Some(7)));
    assert_eq!(change(&mut cluster, 1, remove(7)), done(None));
    for node in [2, 7] {
        let refusal = match node {
            2 => AdminRefusal::AlreadyMember(id(2)),
            _ => AdminRefusal::IdUsed { node: id(node), next: id(8) },
        };
        assert_eq!(change(&mut cluster, 1, learner(node)), refused(refusal));
    }
    let any = Change::Add { node: None, address: "x:1".into(), voter: false, replaces: None };
    assert_eq!(change(&mut cluster, 1, any), done(Some(8)));
    assert_eq!(change(&mut cluster, 1, remove(8)), done(None));
    cluster.crash(2);
    cluster.restart(2);
    cluster.elect(2);
    let any = Change::Add { node: None, address: "x:1".into(), voter: false, replaces: None };
    assert_eq!(
        change(&mut cluster, 2, any),
        done(Some(9)),
        "ids are not reused after a restart and a leader change"
    );
}

#[test]
fn skipped_ids_can_join_later() {
    let mut cluster = led_by_one(3);
    assert_eq!(change(&mut cluster, 1, learner(6)), done(Some(6)));
    assert_eq!(change(&mut cluster, 1, learner(4)), done(Some(4)));
    assert_eq!(cluster.raft(2).membership().reserved_ids, [id(5)].into());
}

#[test]
fn reserved_ids_are_limited() {
    let last = 3 + MAX_MEMBERS as u64;
    assert_eq!(after(&[learner(last), learner(last + 2)]).reserved_ids.len(), MAX_MEMBERS);
    assert!(after(&[learner(last + 1)]).reserved_ids.is_empty());
}

#[test]
fn demoted_leader_hands_over_and_stays_a_learner() {
    let mut cluster = led_by_one(3);
    assert_eq!(change(&mut cluster, 1, demote(1)), done(None));
    assert_eq!((cluster.leaders(), voters(&cluster, 1)), (vec![2], vec![2, 3]));
    assert_eq!(
        cluster.raft(1).last(),
        cluster.raft(2).last(),
        "the demoted leader still receives entries"
    );
    assert!(!cluster.raft(1).was_removed());
    assert_eq!(change(&mut cluster, 2, Change::Promote { node: id(1) }), done(None));
    assert_eq!(voters(&cluster, 2), [1, 2, 3]);
}

#[test]
fn last_voter_is_not_demoted() {
    assert_eq!(change(&mut led_by_one(1), 1, demote(1)), refused(AdminRefusal::LastVoter));
}

#[test]
fn demoting_a_learner_cancels_its_promotion() {
    let members = after(&[add(3), demote(3)]);
    assert_eq!(members, after(&[learner(3)]));
    assert_eq!(members.with_change(&demote(3)), Ok(None));
}

#[test]
fn repeated_add_succeeds_only_if_it_asks_for_the_same() {
    let replace = |replaced, voter| Change::Add {
        node: Some(id(3)),
        address: "n3:1".into(),
        voter,
        replaces: Some(id(replaced)),
    };
    let as_learner = after(&[learner(3)]);
    assert_eq!(as_learner.with_change(&add(3)), Err(AdminRefusal::AlreadyLearner(id(3))));
    let pending = after(&[replace(1, true)]);
    for members in [pending.promoted(id(3)).leave_joint(), pending] {
        assert_eq!(members.with_change(&replace(1, true)), Ok(None));
        assert_eq!(members.with_change(&learner(3)), Err(AdminRefusal::AlreadyVoter(id(3))));
        assert_eq!(members.with_change(&replace(2, true)), Err(AdminRefusal::CannotReplace(id(2))));
    }
    assert_eq!(after(&[]).with_change(&replace(1, false)), Err(AdminRefusal::CannotReplace(id(1))));
}

#[test]
fn reserved_ids_join_in_any_order_and_only_once() {
    let reserved_ids = [id(2), id(5)].into();
    let mut members =
        Membership { max_used_id: 6, reserved_ids, ..Membership::from_voters([id(4)]) };
    for change in [learner(5), learner(2), remove(2)] {
        members =
            members.with_change(&change).expect("it is allowed").expect("it changes something");
    }
    // Node 2 was a member of this cluster, and node 3 had left the old one before the recovery.
    for node in [2, 3] {
        assert_eq!(
            members.with_change(&learner(node)),
            Err(AdminRefusal::IdUsed { node: id(node), next: id(7) })
        );
    }
}

/// Regression test: a node id that the log cannot decode was accepted, and the node could not start
/// again.
#[test]
fn s4_out_of_range_id_is_refused() {
    assert!(std::panic::catch_unwind(|| id((1 << 62) + 1)).is_err(), "an id above 2^62 is invalid");
    let membership = Membership::from_voters([id(1)]);
    let add = |membership: &Membership, node: u64| membership.with_change(&add(node));
    for too_far in [MAX_NODE_ID, 2 + MAX_ID_STEP] {
        assert_eq!(add(&membership, too_far), Err(AdminRefusal::InvalidId));
    }
    assert!(add(&membership, 1 + MAX_ID_STEP).is_ok());
    let exhausted = Membership { max_used_id: MAX_NODE_ID, ..membership };
    let next = Change::Add { node: None, address: "n:1".into(), voter: false, replaces: None };
    assert_eq!(exhausted.with_change(&next), Err(AdminRefusal::InvalidId));
}

#[test]
fn s4_invalid_changes_are_refused() {
    let mut cluster = led_by_one(3);
    cluster.join(4);
    change(&mut cluster, 1, learner(4));
    let of = |node, address: &str| Change::Add {
        node,
        address: address.into(),
        voter: false,
        replaces: None,
    };
    let replaces = |old| Change::Add {
        node: None,
        address: "y:1".into(),
        voter: true,
        replaces: Some(id(old)),
    };
    for (change_wanted, refusal) in [
        (of(None, "n4:1"), AdminRefusal::AddressUsed { by: id(4) }),
        (of(None, ""), AdminRefusal::InvalidAddress),
        (of(None, &"x".repeat(256)), AdminRefusal::InvalidAddress),
        (of(Some(id(4)), "other:1"), AdminRefusal::AlreadyMember(id(4))),
        (replaces(4), AdminRefusal::CannotReplace(id(4))),
        (replaces(9), AdminRefusal::NotMember(id(9))),
        (remove(9), AdminRefusal::NotMember(id(9))),
        (Change::Promote { node: id(9) }, AdminRefusal::NotMember(id(9))),
    ] {
        assert_eq!(change(&mut cluster, 1, change_wanted), refused(refusal));
    }
    assert_eq!(
        change(&mut cluster, 1, of(Some(id(4)), "n4:1")),
        done(Some(4)),
        "adding the same node again is idempotent"
    );
    let not_leader = AdminRefusal::NotLeader { leader: Some(id(1)) };
    assert_eq!(change(&mut cluster, 2, remove(3)), refused(not_leader));
    let mut alone = led_by_one(1);
    assert_eq!(change(&mut alone, 1, remove(1)), refused(AdminRefusal::LastVoter));
}

/// The first membership of a cluster contains no addresses. The leader knows the addresses of the
/// founding members only from its settings.
#[test]
fn s4_the_address_of_a_founding_member_is_refused_until_that_member_is_removed() {
    let mut cluster = Cluster::new(3);
    cluster
        .nodes
        .get_mut(&id(1))
        .expect("it is there")
        .config
        .addresses
        .insert(id(3), "n3:1".into());
    cluster.crash(1);
    cluster.restart(1);
    cluster.elect(1);
    cluster.tick(4);
    let add = || Change::Add { node: None, address: "n3:1".into(), voter: false, replaces: None };
    assert_eq!(change(&mut cluster, 1, add()), refused(AdminRefusal::AddressUsed { by: id(3) }));
    assert_eq!(change(&mut cluster, 1, remove(3)), done(None));
    assert_eq!(change(&mut cluster, 1, add()), done(Some(4)));
}

/// A voter that has lost its disk repeats its request to join. That changes nothing, unless it
/// names another address.
#[test]
fn s4_a_voter_is_added_again_only_at_its_address() {
    let mut cluster = led_by_one(3);
    cluster.join(4);
    assert_eq!(change(&mut cluster, 1, add(4)), done(Some(4)));
    cluster.tick(12);
    assert_eq!(voters(&cluster, 1), [1, 2, 3, 4]);
    assert_eq!(change(&mut cluster, 1, add(4)), done(Some(4)));
    let moved =
        Change::Add { node: Some(id(4)), address: "other:1".into(), voter: true, replaces: None };
    assert_eq!(change(&mut cluster, 1, moved), refused(AdminRefusal::AlreadyMember(id(4))));
}

/// A change whose voters would have no quorum is refused, because it could be neither completed nor
/// undone.
#[test]
fn s4_change_needs_a_live_quorum() {
    let mut cluster = led_by_one(3);
    cluster.crash(3);
    cluster.tick(12);
    let silent = vec![id(3)];
    assert_eq!(change(&mut cluster, 1, remove(2)), refused(AdminRefusal::NoQuorum { silent }));
    assert_eq!(change(&mut cluster, 1, remove(3)), done(None), "the crashed voter can be removed");
    assert_eq!(voters(&cluster, 1), [1, 2]);
}

/// Only one change at a time (thesis 4.1): the second is refused until the first is committed, even
/// if both would be harmless.
#[test]
fn s4_1_one_change_at_a_time() {
    let mut cluster = led_by_one(3);
    cluster.cut(1);
    cluster.step(1, Input::Change { ticket: 1, change: learner(4) });
    cluster.step(1, Input::Change { ticket: 2, change: learner(5) });
    assert_eq!(cluster.node(1).ended, [(2, AdminOutcome::Refused(AdminRefusal::ChangeInProgress))]);
    cluster.heal();
    cluster.tick(4);
    assert_eq!(cluster.node(1).ended.last(), Some(&(1, AdminOutcome::Done { node: Some(id(4)) })));
}

/// The leader responds to a change at the end of the turn that commits it. A second change in that
/// turn must be refused too.
#[test]
fn s4_1_a_change_is_refused_in_the_turn_that_commits_the_previous_change() {
    let mut cluster = led_by_one(3);
    cluster.step(1, Input::Change { ticket: 1, change: learner(4) });
    cluster.sent().into_iter().for_each(|append| cluster.deliver(append));
    let mut inputs: Vec<Input> = cluster.sent().into_iter().map(Input::Received).collect();
    inputs.push(Input::Change { ticket: 2, change: learner(5) });
    cluster.turn(1, inputs);
    let first = AdminOutcome::Done { node: Some(id(4)) };
    let second = AdminOutcome::Refused(AdminRefusal::ChangeInProgress);
    assert_eq!(cluster.node(1).ended, [(2, second), (1, first)]);
}

/// A leader refuses membership changes until it has committed an entry of its own term. Before
/// that, it does not know which membership is committed (the Raft bug found in 2015).
#[test]
fn s4_1_change_waits_for_the_no_op() {
    let mut cluster = Cluster::new(3);
    cluster.slow_disks.insert(id(1));
    cluster.step(1, Input::Campaign);
    cluster.persist(1, 1);
    while cluster.raft(1).role() != Role::Leader {
        assert!(cluster.deliver_one());
    }
    cluster.network.clear();
    cluster.step(1, Input::Change { ticket: 1, change: learner(4) });
    assert_eq!(cluster.node(1).ended, [(1, AdminOutcome::Refused(AdminRefusal::LeaderNotReady))]);
}

/// A node votes according to its term and its log, even if it does not know that it is a voter.
/// Compare etcd `campaign_learner_must_vote`.
#[test]
fn s4_node_without_a_membership_votes() {
    let mut cluster = Cluster::new(3);
    cluster.join(4);
    let last = EntryId::new(0, 1);
    let sent = cluster.ask(
        1,
        4,
        1,
        Message::VoteRequest { last, reason: CampaignReason::ElectionTimeout, two_voters: false },
    );
    assert_eq!(sent.len(), 1);
    assert_eq!(sent[0].message, Message::VoteResponse { granted: true, wall_ms: 0, steady_ms: 0 });
    cluster.tick(50);
    assert_eq!(cluster.raft(4).term(), Term(1), "a node without a membership never campaigns");
    assert_eq!(cluster.raft(4).commit_index(), Index(0));
}

#[test]
fn s4_member_count_is_limited() {
    let mut membership = Membership::from_voters([id(1)]);
    for _ in 1..MAX_MEMBERS {
        let address = format!("n{}:1", membership.highest_id() + 1);
        let change = Change::Add { node: None, address, voter: false, replaces: None };
        membership = membership.with_change(&change).expect("below the limit").expect("it is new");
    }
    assert_eq!(membership.members().len(), MAX_MEMBERS);
    let change =
        Change::Add { node: None, address: "one more:1".into(), voter: false, replaces: None };
    assert_eq!(membership.with_change(&change), Err(AdminRefusal::TooManyMembers));
}

/// Tries all sequences of membership changes in a small cluster. Each change must lead to a valid
/// next membership, and must not reuse a node id.
#[test]
fn s4_3_every_sequence_of_changes_is_valid() {
    let mut seen = std::collections::BTreeSet::new();
    let mut open = vec![Membership::from_voters([id(1), id(2)])];
    while let Some(membership) = open.pop() {
        if membership.highest_id() > 5 {
            continue;
        }
        let nodes = || (1..=6).map(NodeId::new);
        let adds = [None, Some(id(1))].map(|replaces| {
            let address = format!("n{}:1", membership.highest_id() + 1);
            Change::Add { node: None, address, voter: true, replaces }
        });
        let changes = nodes().flat_map(|node| [Change::Remove { node }, Change::Demote { node }]);
        let changes = changes.chain(nodes().map(|node| Change::Promote { node })).chain(adds);
        let mut following: Vec<Membership> =
            changes.filter_map(|change| membership.with_change(&change).ok().flatten()).collect();
        if membership.is_joint() {
            assert!(following.is_empty(), "one change at a time");
            following.push(membership.leave_joint());
        } else {
            following
                .extend(membership.promotions.keys().map(|learner| membership.promoted(*learner)));
        }
        for next in following {
            assert!(!next.voters.is_empty() && next.learners.is_disjoint(&next.voters));
            assert!(next.voters == membership.voters || next.is_joint() != membership.is_joint());
            let fresh =
                next.members().difference(&membership.members()).copied().collect::<Vec<_>>();
            assert!(fresh.iter().all(|node| node.get() > membership.highest_id()));
            let mut bytes = bytes::BytesMut::new();
            next.encode(&mut bytes);
            assert_eq!(Membership::decode(&mut bytes.clone().freeze()), Ok(next.clone()));
            if seen.insert(bytes) {
                open.push(next);
            }
        }
    }
    assert!(seen.len() > 500, "{}", seen.len());
}
