//! A voter whose data directory is an older copy holds less than it acknowledged. It neither votes
//! nor counts until it has caught up.

use quorate_raft::mac::mac;
use quorate_raft::message::{CampaignReason, Envelope, Message, Rollback};
use quorate_raft::raft::Raft;
use quorate_raft::ready::{Input, RaftEvent};
use quorate_raft::types::{EntryId, Index, Term};

use crate::support::cluster::{Cluster, heartbeat, heartbeat_response, id};

/// Builds a cluster in which node 2 has lost entries that it acknowledged. The steps are:
///
/// 1. Node 1 becomes the leader, and node 3 is disconnected.
/// 2. Nodes 1 and 2 commit five commands.
/// 3. Node 2 restarts from an older copy of its disk, which lacks these commands.
///
/// No message is delivered after the restart.
fn restored() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.tick(5);
    cluster.cut(3);
    let copy = cluster.node(2).disk.clone();
    for command in [b"a", b"b", b"c", b"d", b"e"] {
        cluster.propose(1, command);
    }
    cluster.tick(3);
    assert_eq!(cluster.raft(1).commit_index(), cluster.raft(2).last().index);
    cluster.roll_back(2, copy);
    cluster
}

/// Builds a heartbeat that says that the receiver has acknowledged the entry `last_acked`. Its MAC
/// is valid, because all test nodes use the key 0.
fn heartbeat_naming(commit: u64, last_acked: EntryId) -> Message {
    let commit = Index(commit);
    let mac = mac(0, [last_acked.term.0, 0]);
    Message::Heartbeat {
        commit,
        round: 90,
        requests_lease: false,
        last_acked,
        mac,
        rollback: None,
        steady_ms: 0,
    }
}

fn has_emitted(cluster: &Cluster, number: u64, event: impl Fn(&RaftEvent) -> bool) -> bool {
    cluster.node(number).events.iter().any(event)
}

/// A voter restored from an older copy catches up before it votes. The test cluster checks that
/// each new leader holds all committed entries.
#[test]
fn a_restored_voter_catches_up_before_it_votes_again() {
    let mut cluster = restored();
    cluster.tick(30);
    assert!(
        cluster.raft(2).is_rolled_back(),
        "node 2 stays rolled back while the others cannot commit without it"
    );
    let last = cluster.raft(1).last();
    cluster.heal();
    cluster.tick(12);
    assert!(has_emitted(&cluster, 2, |event| *event == RaftEvent::Rejoined { through: last }));
    cluster.crash(1);
    cluster.tick(60);
    assert_eq!(cluster.leaders().len(), 1);
}

/// The heartbeat responses of a node that has lost data do not confirm reads: the node may have
/// forgotten that a newer leader exists.
#[test]
fn rolled_back_voter_confirms_no_reads() {
    let mut cluster = restored();
    cluster.tick(2);
    assert!(cluster.raft(2).is_rolled_back());
    let ticket = cluster.next_ticket();
    cluster.step(1, Input::ReadIndex { ticket });
    cluster.settle();
    assert_eq!(cluster.node(1).reads, []);
    cluster.heal();
    cluster.tick(20);
    assert!(!cluster.raft(2).is_rolled_back());
    assert_eq!(cluster.node(1).reads.len(), 1);
}

/// A voter is restored from an older copy of its disk, and the leader crashes before that voter has
/// caught up. The voter refuses to vote, so the two running nodes cannot elect a leader. The old
/// leader restarts and is elected again, and no committed entry is lost.
#[test]
fn without_the_leader_a_restored_voter_elects_no_leader() {
    let mut cluster = restored();
    let last = cluster.raft(1).last();
    cluster.slow_disks.insert(id(2));
    cluster.tick(2);
    // Node 2 persists its `rolled_back` flag, but none of the entries that it receives afterwards.
    cluster.persist(2, 1);
    cluster.crash(1);
    cluster.slow_disks.clear();
    cluster.crash(2);
    cluster.restart(2);
    cluster.heal();
    cluster.tick(200);
    assert!(cluster.raft(2).is_rolled_back() && cluster.leaders().is_empty());
    cluster.restart(1);
    cluster.tick(60);
    assert_eq!(cluster.leaders(), [1]);
    assert!(cluster.raft(3).last() > last && !cluster.raft(2).is_rolled_back());
}

/// Node 2 acknowledges an entry, and is then restored from a copy without it. The node must notice
/// the loss although the entry is not committed yet.
#[test]
fn the_loss_of_an_entry_is_noticed_before_the_entry_is_committed() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.tick(5);
    cluster.cut(3);
    let copy = cluster.node(2).disk.clone();
    cluster.slow_disks.insert(id(1));
    cluster.propose(1, b"a");
    cluster.settle();
    cluster.roll_back(2, copy);
    cluster.tick(3);
    assert!(cluster.raft(2).is_rolled_back());
}

/// Node 2 runs on an older copy of its data directory. Its last entry has index 3 and term 2. A
/// heartbeat says that node 2 has acknowledged an entry with index 3 and term 3. Node 2 must not
/// commit its outdated entry.
#[test]
fn heartbeat_that_reveals_a_rollback_commits_nothing() {
    let mut cluster = Cluster::from_terms(&[&[1], &[1, 2], &[1]]);
    cluster.ask(1, 2, 3, heartbeat_naming(3, EntryId::new(3, 3)));
    assert!(cluster.raft(2).is_rolled_back());
    assert_eq!(cluster.raft(2).commit_index(), Index(0));
}

/// Node 2 acknowledges an entry of the new leader, and is then restored from an older copy of its
/// data directory. The copy holds an entry of a former leader at the same index. Node 2 must not
/// commit that outdated entry, even if it does not yet know that it has lost data.
#[test]
fn a_heartbeat_commits_no_entry_that_the_logs_may_not_share() {
    let mut cluster = Cluster::from_terms(&[&[1], &[1, 2], &[1]]);
    let copy = cluster.node(2).disk.clone();
    cluster.ask(2, 1, 2, Message::PreVoteResponse { granted: false });
    cluster.elect(1);
    assert_eq!(cluster.terms(2), [0, 1, 3]);
    cluster.roll_back(2, copy);
    cluster.tick(20);
    assert_eq!(cluster.terms(2), [0, 1, 3, 3]);
}

/// A node persists its `rolled_back` flag before it reports the data loss to the leader. Otherwise
/// it could crash, forget the flag and vote.
#[test]
fn rollback_is_persisted_before_it_is_reported() {
    for message in [heartbeat(0, 90), Message::TimeoutNow { round: 0 }] {
        let mut cluster = Cluster::new(3);
        cluster.elect(1);
        cluster.tick(5);
        cluster.slow_disks.insert(id(2));
        cluster.step(2, Input::RollbackDetected);
        assert_eq!(cluster.ask(1, 2, 1, message), []);
        cluster.persist(2, usize::MAX);
        let responses = cluster.sent();
        assert!(matches!(
            responses[0].message,
            Message::HeartbeatResponse { rollback_id: 1.., .. }
        ));
    }
}

/// A node grants a vote, and learns in the same turn that its data directory is an older copy. The
/// vote must not be sent.
#[test]
fn rollback_withdraws_an_unsent_vote() {
    let mut cluster = Cluster::new(3);
    let message = Message::VoteRequest {
        last: EntryId::new(0, 1),
        reason: CampaignReason::ElectionTimeout,
        two_voters: false,
    };
    let request = Envelope { from: id(3), to: id(2), term: Term(1), message };
    cluster.turn(2, vec![Input::Received(request), Input::RollbackDetected]);
    assert_eq!(cluster.sent(), []);
}

/// A node that was restored from an older copy receives its lost entries again. It keeps its
/// `rolled_back` flag until these entries are on disk, because a crash could lose them again.
#[test]
fn rollback_lasts_until_the_missing_entries_are_durable() {
    let mut cluster = restored();
    cluster.slow_disks.insert(id(2));
    cluster.tick(2);
    // Node 2 persists its `rolled_back` flag, but none of the entries that it receives afterwards.
    cluster.persist(2, 1);
    cluster.heal();
    cluster.tick(20);
    assert_eq!(cluster.raft(2).last(), cluster.raft(1).last());
    assert!(cluster.raft(2).is_rolled_back());
    cluster.slow_disks.clear();
    cluster.persist(2, usize::MAX);
    cluster.tick(20);
    assert!(!cluster.raft(2).is_rolled_back());
}

/// A node reports a data loss, and then its delayed acknowledgement of the lost entries reaches the
/// leader. The next heartbeat response corrects the leader's match index, so the node still catches
/// up.
#[test]
fn a_late_acknowledgement_does_not_keep_a_restored_voter_from_catching_up() {
    let mut cluster = restored();
    let matched = cluster.raft(1).last().index;
    cluster.step(1, Input::Tick { elapsed: 2, wall_ms: 0 });
    for _ in ["the heartbeat", "its response"] {
        for envelope in cluster.sent() {
            cluster.deliver(envelope);
        }
    }
    // Deliver node 2's outdated acknowledgement to the leader. The test helper `ask` first empties
    // the network, so the entries that the leader has just sent to node 2 are lost.
    cluster.ask(2, 1, 1, Message::AppendResponse { matched });
    assert!(cluster.raft(2).is_rolled_back());
    cluster.heal();
    cluster.tick(30);
    assert!(!cluster.raft(2).is_rolled_back());
    assert_eq!(cluster.raft(2).last(), cluster.raft(1).last());
}

/// A node reports a data loss, and then its delayed heartbeat response from before the loss reaches
/// the leader. The leader must not conclude that the node has caught up, and must not count its
/// acknowledgements.
#[test]
fn response_from_before_the_rollback_does_not_end_it() {
    let mut cluster = restored();
    cluster.step(1, Input::Tick { elapsed: 2, wall_ms: 0 });
    for _ in ["the heartbeat", "its response"] {
        for envelope in cluster.sent() {
            cluster.deliver(envelope);
        }
    }
    cluster.propose(1, b"f");
    let committed = cluster.raft(1).commit_index();
    let last = cluster.raft(1).last().index;
    cluster.ask(2, 1, 1, heartbeat_response(1, 0));
    cluster.ask(2, 1, 1, Message::AppendResponse { matched: last });
    assert_eq!(cluster.raft(1).commit_index(), committed);
    cluster.heal();
    cluster.tick(30);
    assert!(!cluster.raft(2).is_rolled_back());
    assert!(cluster.raft(1).commit_index() >= last);
}

/// A voter that was restored from an older copy of its disk must get all committed entries before
/// it counts in quorums again. A new leader does not know yet which entries are committed. It
/// therefore requires the voter to catch up with the leader's whole log.
#[test]
fn a_new_leader_gives_a_restored_voter_all_entries_before_it_counts() {
    let mut cluster = Cluster::from_terms(&[&[1, 1], &[1], &[1, 1]]);
    cluster.step(1, Input::Campaign);
    while cluster.leaders().is_empty() {
        cluster.deliver_one();
    }
    assert_eq!(cluster.raft(1).commit_index(), Index(0));
    let Message::HeartbeatResponse { round, health, wall_ms, features, promise_us, mac, .. } =
        heartbeat_response(0, 0)
    else {
        unreachable!("it is the response to a heartbeat")
    };
    let report = Message::HeartbeatResponse {
        round,
        health,
        wall_ms,
        features,
        promise_us,
        rollback_id: 9,
        mac,
    };
    cluster.ask(2, 1, 2, report);
    cluster.step(1, Input::Tick { elapsed: 2, wall_ms: 0 });
    let through = cluster.raft(1).last();
    let announced = Some(Rollback { id: 9, rejoin_at: through });
    let announces = |sent: Envelope| matches!(sent.message, Message::Heartbeat { rollback, .. } if rollback == announced);
    assert!(cluster.sent().into_iter().any(announces));
}

/// Node 1 leads term 1. The disk of node 2 was copied before that term, so the copy also lacks the
/// vote of node 2.
fn restored_to_the_term_before() -> Cluster {
    let mut cluster = Cluster::new(3);
    let copy = cluster.node(2).disk.clone();
    cluster.elect(1);
    cluster.tick(5);
    cluster.roll_back(2, copy);
    cluster.tick(3);
    cluster
}

#[test]
fn a_restored_voter_follows_the_leader_of_a_term_that_it_has_lost() {
    let cluster = restored_to_the_term_before();
    assert!(cluster.raft(2).is_rolled_back());
}

/// A voter is restored from an older copy of its disk, so it forgets its vote in term 1. After it
/// has caught up, it must refuse other candidates in term 1, even after a restart.
#[test]
fn a_restored_voter_that_has_caught_up_gives_no_second_vote_in_the_term() {
    let mut cluster = restored_to_the_term_before();
    cluster.tick(20);
    assert!(!cluster.raft(2).is_rolled_back());
    cluster.crash(2);
    cluster.restart(2);
    let vote = Message::VoteRequest {
        last: EntryId::new(1, 99),
        reason: CampaignReason::ElectionTimeout,
        two_voters: false,
    };
    let responses = cluster.ask(3, 2, 1, vote);
    assert!(matches!(responses[0].message, Message::VoteResponse { granted: false, .. }));
}

#[test]
fn a_rollback_is_durable_only_once_its_own_write_is() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.slow_disks = [id(2)].into();
    cluster.propose(1, b"an earlier write");
    cluster.settle();
    cluster.step(2, Input::RollbackDetected);
    for _ in 0..2 {
        assert!(!cluster.raft(2).is_durably_rolled_back());
        cluster.persist(2, 1);
    }
    assert!(cluster.raft(2).is_durably_rolled_back());
}

/// A peer reports that the node's data directory is an older copy. The node refuses to vote until
/// it has caught up.
#[test]
fn peer_can_report_a_rollback() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.tick(5);
    cluster.step(2, Input::RollbackDetected);
    assert!(cluster.raft(2).is_durably_rolled_back());
    let vote = Message::VoteRequest {
        last: EntryId::new(7, 9),
        reason: CampaignReason::Operator,
        two_voters: false,
    };
    let responses = cluster.ask(3, 2, 7, vote);
    assert!(matches!(responses[0].message, Message::VoteResponse { granted: false, .. }));
    cluster.tick(60);
    assert!(!cluster.raft(2).is_rolled_back());
}

/// A heartbeat can claim that a node has lost acknowledged entries. The node believes the claim
/// only if the heartbeat also returns a MAC that the node sent to the leader earlier. Without this
/// check, a hostile member could forge such claims and stop all nodes from voting.
#[test]
fn rollback_evidence_needs_this_nodes_mac() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.tick(5);
    let last = cluster.raft(2).last();
    let last_acked = EntryId { term: last.term, index: last.index.next() };
    let claim = |mac| Message::Heartbeat {
        commit: Index(0),
        round: 90,
        requests_lease: false,
        last_acked,
        mac,
        rollback: None,
        steady_ms: 0,
    };
    for (from, term) in [(1, 1), (3, 2)] {
        assert!(cluster.ask(from, 2, term, claim(7)).is_empty());
        assert!(!cluster.raft(2).is_rolled_back() && cluster.raft(2).term().0 == 1);
    }
    cluster.ask(1, 2, 1, claim(mac(0, [1, 0])));
    assert!(cluster.raft(2).is_rolled_back());
}

/// A node reports a data loss, and the leader responds with the entry up to which the node must
/// catch up. The node clears its `rolled_back` flag only if all of these are true:
/// - The response belongs to the node's latest report.
/// - The node holds that entry, and knows that it is committed.
#[test]
fn rejoin_needs_the_matching_rollback_id() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.tick(5);
    cluster.step(2, Input::RollbackDetected);
    let last = cluster.raft(2).last();
    let heartbeat = |rollback| Message::Heartbeat {
        commit: Index(0),
        round: 90,
        requests_lease: false,
        last_acked: EntryId::ZERO,
        mac: 0,
        rollback,
        steady_ms: 0,
    };
    let reported = |cluster: &mut Cluster| {
        let responses = cluster.ask(1, 2, 1, heartbeat(None));
        let Message::HeartbeatResponse { rollback_id, .. } = responses[0].message else {
            panic!("a heartbeat is acknowledged")
        };
        rollback_id
    };
    let number = reported(&mut cluster);
    cluster.ask(1, 2, 1, heartbeat(Some(Rollback { id: number + 1, rejoin_at: last })));
    assert!(
        cluster.raft(2).is_rolled_back(),
        "a heartbeat with another rollback id does not end the rollback"
    );
    let later = EntryId { term: last.term, index: last.index.next() };
    cluster.ask(1, 2, 1, heartbeat(Some(Rollback { id: number, rejoin_at: later })));
    assert!(
        cluster.raft(2).is_rolled_back(),
        "the rollback does not end while the rejoin entry is missing"
    );
    cluster.slow_disks.insert(id(2));
    cluster.ask(1, 2, 1, heartbeat(Some(Rollback { id: number, rejoin_at: last })));
    assert!(!cluster.raft(2).is_rolled_back());
    // The node has caught up, but its status must show `rolled_back` until the cleared flag is on
    // disk. An operator who restores several nodes from backups checks this status before restoring
    // the next node.
    assert!(
        cluster.raft(2).status().rolled_back,
        "the status shows rolled_back until the cleared flag is durable"
    );
    cluster.persist(2, usize::MAX);
    assert!(!cluster.raft(2).status().rolled_back);
}

/// Regression test: a node voted for itself and learned of its data loss in the same turn. It still
/// persisted that vote, although the lost data contained a different vote in the same term. (Found
/// by the simulator with seeds 1797946500000408 and 1797946500000675.)
#[test]
fn withdrawn_vote_is_not_written() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.tick(5);
    let before = cluster.raft(2).status();
    cluster.turn(2, vec![Input::Campaign, Input::RollbackDetected]);
    let after = cluster.raft(2).status();
    assert!(after.rolled_back && after.term > before.term);
    assert_eq!(after.vote, None);
}

/// In a cluster of two, a voter that has lost data may vote for the other voter, or no leader could
/// ever be elected. This is safe: each commit needed both voters, so the other voter holds all
/// committed entries.
#[test]
fn rolled_back_voter_elects_the_only_other_voter() {
    let mut cluster = Cluster::new(2);
    cluster.elect(1);
    cluster.tick(5);
    let copy = cluster.node(1).disk.clone();
    cluster.propose(1, b"a");
    cluster.tick(5);
    cluster.roll_back(1, copy);
    cluster.step(1, Input::RollbackDetected);
    cluster.tick(60);
    assert_eq!(cluster.leaders(), [2]);
    assert!(!cluster.raft(1).is_rolled_back());
}

/// A restarted node waits before it votes. This gives the peers time to report that the node's data
/// directory is an older copy.
#[test]
fn a_restarted_voter_votes_when_all_others_have_accepted_it_or_after_an_election_timeout() {
    let granted = |prepare: &dyn Fn(&mut Cluster)| {
        let mut cluster = Cluster::new(3);
        cluster.crash(2);
        cluster.nodes.get_mut(&id(2)).unwrap().config.startup_grace_ticks = 10;
        cluster.restart(2);
        prepare(&mut cluster);
        let vote = Message::VoteRequest {
            last: EntryId::new(0, 1),
            reason: CampaignReason::ElectionTimeout,
            two_voters: false,
        };
        let responses = cluster.ask(1, 2, 5, vote);
        matches!(responses[0].message, Message::VoteResponse { granted: true, .. })
    };
    let accept = |cluster: &mut Cluster, by| cluster.step(2, Input::Accepted { by: id(by) });
    let wait =
        |cluster: &mut Cluster, elapsed| cluster.step(2, Input::Tick { elapsed, wall_ms: 0 });
    assert!(!granted(&|_| {}));
    assert!(!granted(&|cluster| accept(cluster, 1)));
    assert!(!granted(&|cluster| wait(cluster, 9)));
    assert!(granted(&|cluster| wait(cluster, 10)));
    assert!(granted(&|cluster| {
        accept(cluster, 1);
        accept(cluster, 3);
    }));
}

/// A single voter campaigns right after its start: it has no peer that could report that its data
/// directory is an older copy.
#[test]
fn a_single_voter_does_not_wait() {
    let mut cluster = Cluster::new(1);
    cluster.nodes.get_mut(&id(1)).unwrap().config.startup_grace_ticks = 10;
    cluster.crash(1);
    cluster.restart(1);
    cluster.step(1, Input::Campaign);
    let leads = |raft: &Raft| raft.leader() == Some(id(1));
    assert!(leads(cluster.raft(1)));
}
