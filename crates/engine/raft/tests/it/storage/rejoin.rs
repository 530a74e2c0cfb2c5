//! A member that returns with an empty disk neither votes nor counts until it holds a new entry
//! that was committed without it (ADR 4).

use quorate_raft::entry::HardState;
use quorate_raft::message::{Envelope, Message};
use quorate_raft::ready::Input;
use quorate_raft::status::Role;

use crate::support::cluster::{Cluster, Disk, id};

fn wipe(cluster: &mut Cluster, number: u64) {
    let hard_state = HardState { rolled_back: true, ..HardState::default() };
    // The key of the MACs in heartbeats is lost with the disk.
    cluster.nodes.get_mut(&id(number)).expect("the node exists").config.mac_key += 1;
    cluster.roll_back(number, Disk { hard_state, ..Disk::default() });
}

/// A cluster in which node 1 leads and has committed a command.
fn led(count: u64) -> Cluster {
    let mut cluster = Cluster::new(count);
    cluster.elect(1);
    cluster.propose(1, b"a");
    cluster.tick(5);
    cluster
}

#[test]
fn a_wiped_voter_rejoins_an_idle_cluster_through_a_new_entry() {
    let mut cluster = led(3);
    let before = cluster.raft(1).last();
    wipe(&mut cluster, 2);
    cluster.tick(20);
    assert!(!cluster.raft(2).is_rolled_back());
    assert!(cluster.raft(2).commit_index() > before.index);
    cluster.crash(1);
    cluster.tick(60);
    assert_eq!(cluster.leaders().len(), 1, "the rejoined voter helps elect a new leader");
}

#[test]
fn a_leader_and_a_wiped_voter_are_no_quorum() {
    let mut cluster = led(3);
    let committed = cluster.raft(1).commit_index();
    cluster.cut(3);
    wipe(&mut cluster, 2);
    cluster.propose(1, b"b");
    cluster.tick(100);
    assert_eq!(
        cluster.raft(2).last(),
        cluster.raft(1).last(),
        "the wiped voter catches up with the leader"
    );
    assert!(cluster.raft(2).is_rolled_back());
    assert_eq!(cluster.raft(1).commit_index(), committed);
    cluster.heal();
    cluster.tick(60);
    assert!(!cluster.raft(2).is_rolled_back());
}

/// Node 2 elects node 3 and loses its disk. Node 1 has missed the election and still leads. It must
/// not commit anything with node 2.
#[test]
fn a_wiped_voter_does_not_help_the_leader_that_it_has_deposed() {
    let mut cluster = led(3);
    let committed = cluster.raft(1).commit_index();
    cluster.cut(1);
    cluster.elect(3);
    cluster.propose(3, b"b");
    cluster.settle();
    assert!(cluster.raft(3).commit_index() > committed && cluster.raft(1).role() == Role::Leader);
    wipe(&mut cluster, 2);
    cluster.heal();
    cluster.cut(3);
    cluster.propose(1, b"c");
    cluster.settle();
    cluster.tick(100);
    assert!(cluster.raft(2).is_rolled_back());
    assert_eq!(cluster.raft(1).commit_index(), committed);
}

/// Regression test: two wiped nodes formed a new, empty cluster beside the node with the data.
#[test]
fn two_wiped_voters_elect_no_leader() {
    let mut cluster = led(3);
    wipe(&mut cluster, 1);
    wipe(&mut cluster, 2);
    cluster.tick(200);
    assert!(cluster.leaders().is_empty());
}

#[test]
fn of_two_voters_either_may_be_wiped() {
    for (wiped, other) in [(1, 2), (2, 1)] {
        let mut cluster = led(2);
        wipe(&mut cluster, wiped);
        cluster.tick(80);
        assert_eq!(cluster.leaders(), [other]);
        assert!(!cluster.raft(wiped).is_rolled_back());
        assert_eq!(cluster.raft(other).commit_index(), cluster.raft(other).last().index);
    }
}

/// Node 2 votes for node 5 and loses its disk. Node 5 then gets the entries that it lacked from a
/// voter. With these entries and the forgotten vote, it could win a term that node 2 no longer
/// knows of.
#[test]
fn candidate_discards_its_votes_after_catching_up() {
    let mut cluster =
        Cluster::from_terms(&[&[1, 1], &[1], &[1, 1], &[1, 1], &[1]]).with_vote_catch_up();
    cluster.step(5, Input::Campaign);
    let term = cluster.raft(5).term();
    let requests = cluster.sent();
    for voter in [2, 3] {
        cluster.deliver(requests.iter().find(|request| request.to == id(voter)).unwrap().clone());
        for response in cluster.sent() {
            cluster.deliver(response);
        }
    }
    assert_eq!(cluster.raft(5).last(), cluster.raft(3).last());
    let message = Message::VoteResponse { granted: true, wall_ms: 0, steady_ms: 0 };
    cluster.deliver(Envelope { from: id(3), to: id(5), term, message });
    assert_ne!(cluster.raft(5).role(), Role::Leader);
}
