//! Tests for messages that a hostile member may send. The receiver drops and reports each message.
//! It does not panic, does not adopt a huge term that would block future elections, and commits
//! nothing.

use std::sync::Arc;

use quorate_raft::entry::{Entry, Membership, Payload};
use quorate_raft::message::{CampaignReason, Message};
use quorate_raft::ready::{Input, RaftEvent};
use quorate_raft::status::Role;
use quorate_raft::types::{EntryId, Index, NodeId, Term};

use crate::replication::late_messages::settled_leader;
use crate::support::cluster::{Cluster, heartbeat, heartbeat_response, snapshot_of_three};
use crate::thesis::basics::entry;

/// Sends `message` from the hostile node 2 to the leader (node 1) and to a follower (node 3), and
/// checks that both ignore it.
fn refused(term: u64, message: &Message) {
    for to in [1, 3] {
        let mut cluster = settled_leader();
        let before = cluster.raft(to).status().to_string();
        let disk = cluster.node(to).disk.entries.clone();
        let events = cluster.node(to).events.len();
        let responses = cluster.ask(2, to, term, message.clone());
        assert!(responses.is_empty(), "n{to} responds with {responses:?} to {message:?}");
        assert_eq!(cluster.raft(to).status().to_string(), before, "{message:?}");
        assert_eq!(cluster.node(to).disk.entries, disk, "{message:?}");
        let emitted = &cluster.node(to).events[events..];
        assert!(
            matches!(emitted, [RaftEvent::InvalidMessage { .. }]),
            "n{to}, {message:?}: {emitted:?}"
        );
    }
}

fn appends(prev: EntryId, entries: Vec<Entry>) -> Message {
    Message::AppendRequest { prev, entries, commit: Index(0) }
}

/// Regression test: a single message with a term of 2^62 made every later election impossible.
#[test]
fn implausibly_high_term_is_refused() {
    let last = EntryId::new(1, 10);
    for term in [1 << 41, 1 << 61, 1 << 62] {
        refused(term, &heartbeat(0, 1));
        refused(
            term,
            &Message::VoteRequest { last, reason: CampaignReason::Operator, two_voters: false },
        );
        refused(term, &Message::PreVoteRequest { last, two_voters: false });
        refused(term, &Message::PreVoteResponse { granted: false });
        refused(term, &Message::VoteResponse { granted: true, wall_ms: 0, steady_ms: 0 });
        refused(term, &Message::VoteCatchUp { prev: last, entries: vec![entry(1, 11)] });
        refused(term, &appends(last, vec![]));
    }
}

/// A node refuses messages whose term exceeds a limit. The limit grows with the wall clock and
/// depends on nothing else. So a node that was offline accepts any term that the others have
/// accepted. And a hostile member cannot pass the limit by raising the term in many small steps.
#[test]
fn term_limit_grows_with_time() {
    let wall_ms = 1_790_000_000_000;
    let heartbeat = heartbeat(0, 1);
    let highest = (wall_ms / 1_000) << 29;
    for (term, is_taken) in [(highest, true), (highest + 1, false), (1 << 62, false)] {
        let mut cluster = settled_leader();
        cluster.step(3, Input::Tick { elapsed: 1, wall_ms });
        cluster.ask(2, 3, term, heartbeat.clone());
        assert_eq!(cluster.raft(3).term() == Term(term), is_taken, "{term}");
    }
}

/// Regression test: a message from a second leader of a term made the receiver panic with "a term
/// has one leader".
#[test]
fn second_leader_of_a_term_is_refused() {
    refused(
        1,
        &Message::Heartbeat {
            commit: Index(10),
            round: 1,
            requests_lease: true,
            last_acked: EntryId::ZERO,
            mac: 0,
            rollback: None,
            steady_ms: 0,
        },
    );
    refused(1, &appends(EntryId::new(1, 10), vec![]));
    refused(1, &Message::SnapshotOffer { last: EntryId::new(1, 10), base: Index(10) });
}

/// Regression test: an entry that conflicted with a committed entry made the receiver fail an
/// assertion.
#[test]
fn conflicting_committed_entries_are_refused() {
    refused(2, &appends(EntryId::new(1, 4), vec![entry(2, 5)]));
    refused(2, &appends(EntryId::new(2, 4), vec![]));
    refused(2, &appends(EntryId::new(1, 9), vec![entry(2, 10), entry(2, 11)]));
    refused(2, &Message::SnapshotOffer { last: EntryId::new(2, 5), base: Index(5) });
}

/// A snapshot that conflicts with a committed entry must not even change the term.
#[test]
fn a_snapshot_that_conflicts_with_the_last_committed_entry_is_refused() {
    let mut cluster = settled_leader();
    let before = cluster.raft(3).status().to_string();
    cluster.step(3, Input::SnapshotReceived(snapshot_of_three(EntryId::new(2, 10))));
    assert_eq!(cluster.raft(3).status().to_string(), before);
}

/// Regression test: an entry with a lower timestamp than the previous entry stopped the state
/// machine of every node.
#[test]
fn an_entry_that_is_older_than_the_one_before_it_is_refused() {
    let mut cluster = settled_leader();
    let at = |term, index, timestamp_ms| Entry { timestamp_ms, ..entry(term, index) };
    cluster.ask(2, 3, 2, appends(EntryId::new(1, 10), vec![at(2, 11, 9_000), at(2, 12, 9_500)]));
    assert_eq!(cluster.raft(3).last(), EntryId::new(2, 12));
    for (prev, late) in [((2, 12), at(3, 13, 9_499)), ((2, 11), at(3, 12, 8_999))] {
        cluster.ask(1, 3, 3, appends(EntryId::new(prev.0, prev.1), vec![late]));
        assert!(matches!(cluster.node(3).events.last(), Some(RaftEvent::InvalidMessage { .. })));
        assert_eq!(cluster.raft(3).last(), EntryId::new(2, 12));
    }
    cluster.ask(1, 3, 3, appends(EntryId::new(2, 11), vec![at(3, 12, 9_000)]));
    assert_eq!(cluster.raft(3).last(), EntryId::new(3, 12));
}

/// Regression test: a follower accepted a membership that changed the voters without joint
/// consensus, which allows two disjoint quorums.
#[test]
fn a_membership_that_does_not_follow_from_the_one_before_is_refused() {
    let other = |voters: &[u64]| {
        let membership = Membership::from_voters(voters.iter().map(|voter| NodeId::new(*voter)));
        Entry { payload: Payload::Membership(Arc::new(membership)), ..entry(2, 11) }
    };
    refused(2, &appends(EntryId::new(1, 10), vec![other(&[2])]));
    refused(2, &appends(EntryId::new(1, 10), vec![other(&[1, 2, 3, 4])]));
}

/// The damaged entry may be the joint membership that connects the other two.
#[test]
fn a_membership_after_a_damaged_entry_is_accepted() {
    let old = Membership::from_voters([1, 2, 3].map(NodeId::new));
    let new = Membership { voters: [2, 3].map(NodeId::new).into(), ..old.clone() };
    let joint = Membership { voters_outgoing: old.voters, ..new.clone() };
    let at = |index, members| Entry {
        payload: Payload::Membership(Arc::new(members)),
        ..entry(2, index)
    };
    let mut cluster = settled_leader();
    cluster.ask(2, 3, 2, appends(EntryId::new(1, 10), vec![at(11, joint), entry(2, 12)]));
    cluster.damage(3, [11]);
    cluster.ask(2, 3, 2, appends(EntryId::new(2, 12), vec![at(13, new)]));
    assert_eq!(cluster.raft(3).last(), EntryId::new(2, 13));
}

/// The leader ignores responses that name entries or heartbeat rounds that it never sent.
#[test]
fn ack_beyond_what_was_sent_is_refused() {
    for message in [
        Message::AppendResponse { matched: Index(11) },
        Message::AppendResponse { matched: Index(1 << 62) },
        heartbeat_response(1 << 62, 0),
    ] {
        let mut cluster = settled_leader();
        cluster.ask(2, 1, 1, message.clone());
        assert!(
            matches!(cluster.node(1).events.last(), Some(RaftEvent::InvalidMessage { .. })),
            "{message:?}"
        );
    }
}

/// A hostile node claims in a repair request that its lost snapshot covered uncommitted entries.
/// The leader counts the claim only as one acknowledgement, and still needs a quorum to commit.
#[test]
fn a_forged_repair_request_commits_nothing() {
    let logs: [&[u64]; 5] = [&[1, 2, 2]; 5];
    let mut cluster = Cluster::from_terms(&logs);
    let forged = Message::RepairRequest { wanted: vec![], lost_snapshot: Some(EntryId::new(2, 4)) };
    cluster.ask(2, 3, 2, forged.clone());
    assert_eq!(
        cluster.raft(3).commit_index(),
        Index(0),
        "a repair request does not advance a follower's commit index"
    );
    cluster.step(1, Input::Campaign);
    while cluster.raft(1).role() != Role::Leader {
        assert!(cluster.deliver_one());
    }
    cluster.ask(2, 1, 3, forged.clone());
    cluster.ask(2, 1, 3, forged.clone());
    assert_eq!(
        cluster.raft(1).commit_index(),
        Index(0),
        "two replicas of five do not commit an entry"
    );
    cluster.ask(4, 1, 3, forged);
    assert_eq!(cluster.raft(1).commit_index(), Index(4), "three replicas of five commit an entry");
}
