//! Vote catch-up: a voter sends a candidate the entries that the candidate's log lacks (thesis
//! 3.6.1; the constrained election of Omni-Paxos).

use quorate_raft::entry::{Entry, Payload};
use quorate_raft::membership::Change;
use quorate_raft::message::Message;
use quorate_raft::ready::{Input, RaftEvent};
use quorate_raft::status::Role;
use quorate_raft::types::{EntryId, Index, Term};

use crate::support::cluster::{Cluster, id};

/// Partitions five nodes: node 1 is isolated, and nodes 3, 4 and 5 reach only node 2.
fn constrain(cluster: &mut Cluster) {
    cluster.cut(1);
    for (a, b) in [(3, 4), (3, 5), (4, 5)] {
        cluster.cuts.extend([(id(a), id(b)), (id(b), id(a))]);
    }
}

/// Only node 2 is connected to a majority, but it lacks committed entries. The nodes that hold
/// these entries cannot reach each other. Node 2 must get the entries and win the election.
#[test]
fn s3_6_1_outdated_candidate_catches_up_and_wins() {
    let mut cluster = Cluster::new(5).with_vote_catch_up();
    cluster.elect(1);
    cluster.tick(4);
    cluster.cuts = [(id(1), id(2))].into();
    cluster.propose(1, b"committed without node 2");
    cluster.settle();
    let committed = cluster.raft(1).commit_index();
    assert!(cluster.raft(2).last().index < committed);
    constrain(&mut cluster);
    cluster.tick(60);
    assert_eq!(cluster.raft(2).role(), Role::Leader);
    assert!(
        cluster
            .node(2)
            .events
            .iter()
            .any(|event| matches!(event, RaftEvent::CaughtUpFromVoter { .. }))
    );
    assert!(
        cluster.raft(2).commit_index() > committed,
        "the new leader commits the entries that it received from the voter"
    );
    cluster.check_logs_match();
}

/// A candidate that received catch-up entries requests votes again only after the entries are on
/// its disk.
#[test]
fn s3_8_catch_up_is_durable_before_requesting_votes() {
    let mut cluster = Cluster::from_terms(&[&[1], &[1, 1], &[1, 1]]).with_vote_catch_up();
    cluster.slow_disks = [id(1)].into();
    cluster.step(1, Input::Campaign);
    cluster.persist(1, usize::MAX);
    cluster.settle();
    assert_eq!(cluster.raft(1).last(), EntryId::new(1, 3));
    assert_eq!(
        cluster.raft(1).role(),
        Role::Candidate,
        "the candidate requests no votes until the received entries are durable"
    );
    cluster.persist(1, usize::MAX);
    cluster.settle();
    assert_eq!(cluster.raft(1).role(), Role::Leader);
    assert_eq!(cluster.terms(1)[..3], [0, 1, 1]);
}

/// Node 1 lacks the last entry. Node 2 holds it, but cannot lead because an earlier entry is
/// damaged. Node 2 must still send the last entry, so that node 1 can win.
#[test]
fn damaged_voter_sends_intact_entries() {
    let mut cluster = Cluster::from_terms(&[&[1, 1], &[1, 1, 1]]).with_vote_catch_up();
    cluster.damage(2, [2]);
    cluster.step(1, Input::Campaign);
    cluster.settle();
    assert_eq!((cluster.raft(1).role(), &cluster.terms(1)[..4]), (Role::Leader, &[0, 1, 1, 1][..]));
    cluster.tick(60);
    assert_eq!(
        cluster.raft(2).status().damaged_entries,
        0,
        "the voter's damaged entry is repaired"
    );
    cluster.check_logs_match();
}

/// Regression test: a voter did not send entries that were no longer in memory. It had lost its
/// snapshot and could not lead either, so a cluster of two never elected a leader. (Found by the
/// simulator with seed 1798100000023194.)
#[test]
fn catch_up_reads_evicted_entries_from_disk() {
    let mut cluster = Cluster::from_terms(&[&[1], &[1, 1, 1, 1]]).with_vote_catch_up();
    cluster.crash(2);
    cluster.restart_with(2, 1);
    cluster.step(1, Input::Campaign);
    cluster.settle();
    assert_eq!((cluster.raft(1).role(), cluster.fetches_served), (Role::Leader, 1));
    cluster.check_logs_match();
}

/// Entries that a voter sends never replace entries of the candidate, even if the voter's log is
/// newer. A leader may have counted the candidate's entries for a commit.
#[test]
fn s3_6_1_catch_up_never_truncates() {
    let mut cluster = Cluster::from_terms(&[&[1], &[2, 2], &[2, 2]]).with_vote_catch_up();
    cluster.step(1, Input::Campaign);
    cluster.settle();
    assert_eq!(cluster.raft(1).role(), Role::Follower);
    assert_eq!(cluster.terms(1), [0, 1], "the candidate keeps its conflicting entry");
}

/// A catch-up that does not continue the log counts as a refused vote. A leader, and a follower
/// with a leader, ignore catch-ups.
#[test]
fn s3_5_catch_up_must_extend_the_log() {
    let entry = |term, index| Entry {
        id: EntryId::new(term, index),
        timestamp_ms: 0,
        uptime_ms: 0,
        payload: Payload::Noop { epoch: 1 },
    };
    let vote_catch_up =
        |prev, entries: &[Entry]| Message::VoteCatchUp { prev, entries: entries.to_vec() };
    let mut cluster = Cluster::from_terms(&[&[1], &[1], &[1]]).with_vote_catch_up();
    cluster.cut(1);
    cluster.step(1, Input::Campaign);
    for (prev, entries) in [
        (EntryId::new(1, 3), vec![entry(1, 4)]),
        (EntryId::new(1, 2), vec![entry(1, 4)]),
        (EntryId::new(1, 2), vec![entry(9, 3)]),
        (EntryId::new(1, 2), vec![]),
    ] {
        cluster.cuts.clear();
        cluster.ask(2, 1, 2, vote_catch_up(prev, &entries));
        assert_eq!(cluster.raft(1).last().index, Index(2), "{prev} {entries:?}");
    }
    let mut cluster = Cluster::new(3).with_vote_catch_up();
    cluster.elect(1);
    for node in [1, 3] {
        cluster.ask(2, node, 1, vote_catch_up(EntryId::new(1, 2), &[entry(1, 3)]));
        assert_eq!(cluster.raft(node).last(), EntryId::new(1, 2));
    }
}

/// A candidate accepts catch-up entries even if the voter that sends them is in an older term than
/// the candidate. The candidate's term does not change.
#[test]
fn s3_5_catch_up_may_come_from_an_older_term() {
    let mut cluster = Cluster::from_terms(&[&[1], &[1, 1], &[1, 1]]).with_vote_catch_up();
    cluster.cut(1);
    cluster.step(1, Input::Campaign);
    cluster.step(1, Input::Campaign);
    cluster.heal();
    let term = cluster.raft(1).term();
    let given = cluster.node(2).disk.entries[2].clone();
    cluster.ask(2, 1, 1, Message::VoteCatchUp { prev: EntryId::new(1, 2), entries: vec![given] });
    assert_eq!((cluster.raft(1).last(), cluster.raft(1).term()), (EntryId::new(1, 3), term));
    assert!(term > Term(1));
}

/// Regression test: a pre-candidate received catch-up entries that removed it from the cluster,
/// continued its campaign, and failed an assertion. It must stop even if voters grant their
/// pre-votes. (Found by the simulator with seed 884000170.)
#[test]
fn s4_2_2_candidate_stops_when_catch_up_removes_it() {
    for forced in [false, true] {
        let mut cluster = Cluster::new(4).with_vote_catch_up();
        cluster.elect(1);
        cluster.tick(4);
        cluster.cut(4);
        cluster.step(1, Input::Change { ticket: 1, change: Change::Remove { node: id(4) } });
        cluster.tick(40);
        // Make a second membership change. With only one, the removed node 4 could still campaign
        // as a voter of the previous membership.
        let learner =
            Change::Add { node: None, address: "five".to_owned(), voter: false, replaces: None };
        cluster.step(1, Input::Change { ticket: 2, change: learner });
        cluster.tick(10);
        assert!(!cluster.raft(1).membership().is_voter(id(4)));
        cluster.heal();
        cluster.crash(1);
        cluster.network.clear();
        for number in [2, 3] {
            cluster.step(number, Input::Tick { elapsed: 10, wall_ms: 0 });
        }
        cluster.network.clear();
        let input = if forced { Input::Campaign } else { Input::Tick { elapsed: 20, wall_ms: 0 } };
        cluster.step(4, input);
        let term = cluster.raft(4).term();
        let prev = cluster.raft(4).last();
        let log = cluster.node(2).disk.entries.iter();
        let entries = log.filter(|entry| entry.id.index > prev.index).cloned().collect();
        cluster.ask(2, 4, 1, Message::VoteCatchUp { prev, entries });
        // Nodes 2 and 3 granted their pre-votes earlier, but their responses are delayed. They
        // arrive now, after the `VoteCatchUp` message.
        for voter in [2, 3] {
            let granted = Message::PreVoteResponse { granted: true };
            cluster.ask(voter, 4, term.next().0, granted);
        }
        assert_eq!(cluster.raft(4).role(), Role::Follower, "forced: {forced}");
        assert!(
            !cluster.raft(4).membership().is_voter(id(4)),
            "node 4 learns of its removal; forced: {forced}"
        );
    }
}
