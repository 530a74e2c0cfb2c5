//! One test for each rule of the Raft thesis after chapter 3: when a leader stays or steps down
//! (6.2, 9.6), reads (6.4), and the speed of the normal case (10.2).

use bytes::Bytes;
use quorate_raft::message::{CampaignReason, Message};
use quorate_raft::ready::{Input, RaftEvent, Refusal};
use quorate_raft::status::Role;
use quorate_raft::types::{EntryId, Index, Term};

use crate::support::cluster::{Cluster, entries_of, heartbeat_response, id};

/// A leader steps down if its messages reach all nodes but it receives no responses.
///
#[test]
fn s6_2_leader_without_a_quorum_steps_down() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.cuts = [(id(2), id(1)), (id(3), id(1))].into();
    cluster.tick(9);
    assert_eq!(cluster.raft(1).role(), Role::Leader);
    cluster.tick(1);
    assert_eq!(cluster.raft(1).role(), Role::Follower);
    let reason = "no quorum responded within the election timeout";
    assert!(cluster.node(1).events.contains(&RaftEvent::SteppedDown { term: Term(1), reason }));
    cluster.tick(60);
    let leaders = cluster.leaders();
    assert!(leaders == [2] || leaders == [3], "the connected nodes make progress: {leaders:?}");
}

/// A leader whose disk hangs gives up leadership, because it can serve no client. In a cluster of
/// two voters the leader stays, because the other voter is no quorum alone.
#[test]
fn s6_2_leader_with_a_hanging_disk_steps_down_if_the_others_are_a_quorum() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.settle();
    cluster.tick(200);
    assert_eq!(cluster.leaders(), [1], "an idle disk is not stalled");
    cluster.slow_disks.insert(id(1));
    cluster.propose(1, b"a");
    cluster.settle();
    let committed = cluster.raft(1).commit_index();
    assert_eq!(committed, cluster.raft(1).last().index, "the followers alone commit the entry");
    assert!(
        cluster.node(1).apply_through < committed,
        "the leader does not apply the entry before its own write is durable"
    );
    cluster.tick(18);
    assert_eq!(cluster.raft(1).role(), Role::Leader);
    cluster.tick(4);
    assert_eq!(
        cluster.raft(1).role(),
        Role::Follower,
        "the leader with the stalled disk steps down"
    );
    let leaders = cluster.leaders();
    assert!(leaders == [2] || leaders == [3], "{leaders:?}");
    cluster.propose(leaders[0], b"b");
    cluster.settle();
    assert_eq!(cluster.node(leaders[0]).apply_through, cluster.raft(leaders[0]).last().index);

    let mut cluster = Cluster::new(2);
    cluster.elect(1);
    cluster.settle();
    cluster.slow_disks.insert(id(1));
    cluster.propose(1, b"a");
    cluster.tick(200);
    assert_eq!(cluster.leaders(), [1]);
}

/// A leader reaches only one of four followers. It steps down, so that the followers can elect
/// another leader. Compare openraft #2080.
#[test]
fn s6_2_a_leader_without_quorum_does_not_keep_a_bridge_node_from_electing_another() {
    let mut cluster = Cluster::new(5);
    cluster.elect(1);
    for (a, b) in [(1, 3), (1, 4), (1, 5)] {
        cluster.cuts.extend([(id(a), id(b)), (id(b), id(a))]);
    }
    cluster.tick(100);
    let leaders = cluster.leaders();
    assert_eq!(leaders.len(), 1);
    assert_ne!(leaders, [1]);
    cluster.propose(leaders[0], b"a");
    cluster.settle();
    assert_eq!(cluster.raft(leaders[0]).commit_index(), cluster.raft(leaders[0]).last().index);
}

/// While a node hears from a leader, it must refuse vote and pre-vote requests and keep its term
/// (thesis 4.2.3).
#[test]
fn s6_2_votes_are_refused_while_a_leader_is_heard() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    for receiver in [1, 3] {
        let last = EntryId::new(1, 2);
        for message in [
            Message::PreVoteRequest { last, two_voters: false },
            Message::VoteRequest {
                last,
                reason: CampaignReason::ElectionTimeout,
                two_voters: false,
            },
        ] {
            let responses = cluster.ask(2, receiver, 2, message);
            assert!(matches!(
                responses[0].message,
                Message::PreVoteResponse { granted: false }
                    | Message::VoteResponse { granted: false, wall_ms: 0, steady_ms: 0 }
            ));
            assert_eq!(cluster.raft(receiver).term(), Term(1));
        }
    }
    // After one election timeout without a message from the leader, node 3 grants votes again.
    cluster.step(3, Input::Tick { elapsed: 10, wall_ms: 0 });
    let last = EntryId::new(1, 2);
    let responses = cluster.ask(
        2,
        3,
        2,
        Message::VoteRequest { last, reason: CampaignReason::ElectionTimeout, two_voters: false },
    );
    assert_eq!(
        (responses[0].term, responses[0].message.clone()),
        (Term(2), Message::VoteResponse { granted: true, wall_ms: 0, steady_ms: 0 })
    );
}

/// If an operator forces an election, voters grant their votes even while they still receive
/// heartbeats from the current leader.
#[test]
fn s6_2_forced_election_overrides_a_live_leader() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.elect(2);
    cluster.tick(3);
    assert_eq!(cluster.leaders(), [2]);
}

/// A leader knows which entries of earlier terms are committed only after it has committed an entry
/// of its own term.
#[test]
fn s6_4_a_read_waits_for_the_no_op_of_the_term() {
    let mut cluster = Cluster::new(3);
    cluster.slow_disks = [id(2), id(3)].into();
    cluster.step(1, Input::Campaign);
    cluster.settle();
    for _ in 0..2 {
        cluster.persist(2, 9);
        cluster.persist(3, 9);
        while cluster.raft(1).role() != Role::Leader && cluster.deliver_one() {}
    }
    assert_eq!(cluster.raft(1).role(), Role::Leader);
    cluster.step(1, Input::ReadIndex { ticket: 7 });
    cluster.settle();
    cluster.tick(2);
    assert!(
        cluster.node(1).reads.is_empty(),
        "a round was acknowledged, but the no-op is not committed"
    );
    cluster.slow_disks.clear();
    cluster.persist(2, 9);
    cluster.settle();
    assert_eq!(cluster.node(1).reads, [(7, Index(2))]);
}

/// An isolated leader cannot confirm a read with a quorum, so it must not serve the read.
#[test]
fn s6_4_a_leader_that_is_cut_off_serves_no_read_and_refuses_it_when_it_steps_down() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.cut(1);
    cluster.step(1, Input::ReadIndex { ticket: 7 });
    cluster.tick(9);
    assert!(cluster.node(1).reads.is_empty() && cluster.node(1).refused.is_empty());
    cluster.tick(1);
    assert_eq!(cluster.node(1).refused, [(7, Refusal::NotLeader { leader: None })]);
}

/// Only a heartbeat round that began after a read can confirm that read. A late response to an
/// earlier round does not count.
///
/// Compare etcd #20418.
#[test]
fn s6_4_only_a_round_that_began_after_the_read_confirms_it() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.tick(2);
    cluster.step(1, Input::ReadIndex { ticket: 1 });
    let round_of = |cluster: &mut Cluster| {
        let Message::Heartbeat { round, .. } = cluster.sent().remove(0).message else {
            panic!("no heartbeat")
        };
        round
    };
    let first = round_of(&mut cluster);
    cluster.step(1, Input::ReadIndex { ticket: 2 });
    let second = round_of(&mut cluster);
    assert!(second > first);
    for _ in 0..2 {
        cluster.ask(2, 1, 1, heartbeat_response(first, 0));
        cluster.ask(3, 1, 1, heartbeat_response(first, 0));
    }
    assert_eq!(cluster.node(1).reads, [(1, Index(2))]);
    cluster.ask(2, 1, 1, heartbeat_response(second + 100, 0));
    assert_eq!(cluster.node(1).reads.len(), 1, "a round that never began confirms nothing");
    cluster.ask(2, 1, 1, heartbeat_response(second, 0));
    assert_eq!(cluster.node(1).reads, [(1, Index(2)), (2, Index(2))]);
}

#[test]
fn s6_4_the_reads_of_a_turn_share_one_round_and_no_entry_is_written() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    let last = cluster.raft(1).last();
    cluster.turn(1, (0..100).map(|ticket| Input::ReadIndex { ticket }).collect());
    assert_eq!(cluster.network.len(), 2);
    cluster.settle();
    assert_eq!(cluster.node(1).reads.len(), 100);
    assert_eq!(cluster.raft(1).last(), last);
}

#[test]
fn s6_4_a_follower_refuses_reads_and_proposals_and_names_the_leader() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.step(2, Input::ReadIndex { ticket: 1 });
    cluster.step(2, Input::Propose { ticket: 2, command: Bytes::new(), timestamp_ms: 0 });
    let refusal = Refusal::NotLeader { leader: Some(id(1)) };
    assert_eq!(cluster.node(2).refused, [(1, refusal), (2, refusal)]);
}

#[test]
fn s6_4_a_single_voter_serves_reads_alone() {
    let mut cluster = Cluster::new(1);
    cluster.elect(1);
    cluster.step(1, Input::ReadIndex { ticket: 1 });
    assert_eq!(cluster.node(1).reads, [(1, Index(2))]);
}

#[test]
fn s9_6_isolated_node_keeps_its_term_and_does_not_disrupt() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.cut(3);
    cluster.tick(500);
    assert_eq!(cluster.raft(3).term(), Term(1));
    assert_eq!(cluster.raft(3).role(), Role::PreCandidate);
    cluster.heal();
    cluster.tick(50);
    assert_eq!((cluster.leaders(), cluster.raft(1).term()), (vec![1], Term(1)));
    assert_eq!(cluster.raft(3).leader(), Some(id(1)));
}

#[test]
fn s9_6_a_pre_vote_changes_nothing_at_the_voter() {
    let mut cluster = Cluster::new(3);
    let before = cluster.raft(3).status();
    let responses = cluster.ask(
        1,
        3,
        5,
        Message::PreVoteRequest { last: EntryId::new(0, 1), two_voters: false },
    );
    assert_eq!(
        (responses[0].term, responses[0].message.clone()),
        (Term(5), Message::PreVoteResponse { granted: true })
    );
    assert_eq!(cluster.raft(3).status(), before);
    let again = cluster.ask(
        2,
        3,
        5,
        Message::PreVoteRequest { last: EntryId::new(0, 1), two_voters: false },
    );
    assert_eq!(
        again[0].message,
        Message::PreVoteResponse { granted: true },
        "a node may grant pre-votes to several candidates in one term"
    );
}

/// Nodes with a lower term learn the higher one from refusals. Compare openraft #1796, etcd #8243,
/// canonical/raft #142.
#[test]
fn s9_6_nodes_of_a_lower_term_are_never_stuck_below_a_higher_one() {
    // Only n1 has term 9, with an old log. n2 and n3 have newer logs and term 2.
    let mut cluster = Cluster::from_terms(&[&[9], &[1, 2], &[1, 2]]);
    let mut other = Cluster::from_terms(&[&[], &[1, 2], &[1, 2]]);
    other.ask(2, 1, 9, Message::VoteResponse { granted: false, wall_ms: 0, steady_ms: 0 });
    // If n1 has the newest log, it wins. Otherwise n2 or n3 wins, in a term above 9.
    cluster.tick(80);
    assert_eq!(cluster.leaders(), [1]);
    // Isolate n3, so that n2 can win only with the vote of n1.
    other.cuts = [(id(3), id(1)), (id(1), id(3)), (id(3), id(2)), (id(2), id(3))].into();
    other.tick(150);
    assert_eq!(other.leaders(), [2]);
    assert!(other.raft(2).term() > Term(9));
}

/// An isolated node raises its term above the leader's term. After the node reconnects, all nodes
/// agree on one leader again.
#[test]
fn s9_6_leader_and_node_with_a_higher_term_converge() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.cut(3);
    cluster.step(3, Input::Campaign);
    cluster.settle();
    assert_eq!(cluster.raft(3).term(), Term(2));
    cluster.heal();
    cluster.tick(80);
    assert_eq!(cluster.leaders().len(), 1);
    let leader = cluster.leaders()[0];
    assert!(
        cluster
            .numbers()
            .into_iter()
            .all(|number| cluster.raft(number).leader() == Some(id(leader)))
    );
}

/// A granted pre-vote that arrives late does not start a second election. Compare openraft 511f33c.
#[test]
fn s9_6_late_pre_vote_is_ignored() {
    let mut cluster = Cluster::new(3);
    while cluster.raft(1).role() != Role::PreCandidate {
        cluster.step(1, Input::Tick { elapsed: 1, wall_ms: 0 });
    }
    cluster.ask(2, 1, 1, Message::PreVoteResponse { granted: true });
    assert_eq!((cluster.raft(1).role(), cluster.raft(1).term()), (Role::Candidate, Term(1)));
    for term in [1, 2] {
        cluster.ask(3, 1, term, Message::PreVoteResponse { granted: true });
        assert_eq!((cluster.raft(1).role(), cluster.raft(1).term()), (Role::Candidate, Term(1)));
    }
}

#[test]
fn s10_2_1_a_leader_sends_before_its_own_disk_is_done_and_followers_alone_can_commit() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.slow_disks = [id(1)].into();
    cluster.propose(1, b"a");
    assert_eq!(cluster.network.len(), 2, "both followers are notified immediately");
    cluster.settle();
    let status = cluster.raft(1).status();
    assert_eq!((status.commit, status.persisted), (Index(3), Index(2)));
    assert_eq!(
        status.applied,
        Index(2),
        "the leader applies only entries that are on its own disk"
    );
    cluster.persist(1, 9);
    assert_eq!(cluster.raft(1).status().applied, Index(3));
}

/// The leader counts itself in the quorum for an entry only after the entry is durable on its own
/// disk.
///
/// Compare openraft #2118; etcd #14370.
#[test]
fn s10_2_1_a_leader_counts_itself_only_once_its_own_write_is_durable() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.slow_disks = [id(1)].into();
    cluster.cut(3);
    cluster.slow_disks.insert(id(2));
    cluster.propose(1, b"a");
    cluster.settle();
    assert_eq!(cluster.raft(1).commit_index(), Index(2));
    cluster.persist(2, 9);
    cluster.settle();
    assert_eq!(
        cluster.raft(1).commit_index(),
        Index(2),
        "an entry that is durable on one of three nodes is not committed"
    );
    cluster.persist(1, 9);
    assert_eq!(
        cluster.raft(1).commit_index(),
        Index(3),
        "an entry that is durable on two of three nodes is committed"
    );
}

#[test]
fn s10_2_2_the_proposals_of_a_turn_are_one_write_and_one_message_for_each_peer() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.slow_disks = [id(1)].into();
    let proposal =
        |ticket| Input::Propose { ticket, command: Bytes::from_static(b"a"), timestamp_ms: 0 };
    cluster.turn(1, (0..100).map(proposal).collect());
    assert_eq!(cluster.node(1).writes.len(), 1);
    let lens: Vec<usize> =
        cluster.sent().into_iter().map(|envelope| entries_of(&envelope).len()).collect();
    assert_eq!(lens, [100, 100]);
}

#[test]
fn s10_2_2_leader_pipelines_appends() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.propose(1, b"a");
    cluster.propose(1, b"bb");
    let requests = cluster.sent();
    assert_eq!(requests.len(), 4);
    assert!(requests.iter().all(
        |request| matches!(&request.message, Message::AppendRequest { entries, .. } if entries.len() == 1)
    ));
    let mut reversed = requests;
    reversed.reverse();
    for request in reversed {
        cluster.deliver(request);
    }
    cluster.settle();
    cluster.tick(4);
    assert_eq!(
        cluster.raft(1).commit_index(),
        Index(4),
        "both entries commit although the appends arrive in reverse order"
    );
}

/// Timestamps are the only clock for `apply`. They never decrease, even if the leaders' clocks go
/// backwards.
#[test]
fn s6_3_timestamps_never_decrease_along_the_log() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    for (number, timestamp_ms) in [(1, 500), (1, 100), (2, 50), (2, 600)] {
        if cluster.leaders() != [number] {
            cluster.elect(number);
        }
        let other = 3;
        let term = cluster.raft(number).term().0;
        let wall_ms = timestamp_ms;
        cluster.step(number, Input::Tick { elapsed: 1, wall_ms });
        cluster.ask(other, number, term, heartbeat_response(0, wall_ms));
        cluster.step(number, Input::Propose { ticket: 0, command: Bytes::new(), timestamp_ms });
        cluster.settle();
    }
    let timestamps: Vec<u64> =
        cluster.node(2).disk.entries.iter().map(|entry| entry.timestamp_ms).collect();
    assert_eq!(timestamps, [0, 0, 500, 500, 500, 500, 600]);
}
