//! A new cluster raises its feature level before it appends its first proposal. A restarted one
//! waits until it has applied its log again.

use quorate_raft::config::Config;
use quorate_raft::entry::{Entry, HardState, Membership, Payload};
use quorate_raft::level::Level;
use quorate_raft::message::Message;
use quorate_raft::raft::Raft;
use quorate_raft::stored::Stored;
use quorate_raft::types::{EntryId, Index, NodeId, Term};
use quorate_replica::input::Input;
use quorate_replica::request::{CommandEnvelope, CommandKind};

use crate::support::single_node::{ME, PEER, SingleNode, heartbeat_response, key, propose, raft};

const SECOND: Level = Level { engine: 1, machine: 2 };

/// The first leader of three voters, with one proposal. Only [`PEER`] has reported its level.
fn leader() -> SingleNode {
    let stored = Stored::bootstrap(Membership::from_voters((1..=3).map(NodeId::new)));
    let node = Raft::new(Config { features: SECOND, ..Config::new(ME) }, stored);
    let mut driver = SingleNode::with_raft(node, |config| config.proposal_timeout_ticks = 100_000);
    driver.turn(vec![Input::Campaign]);
    driver.turn(vec![raft(
        PEER,
        1,
        Message::VoteResponse { granted: true, wall_ms: 0, steady_ms: 0 },
    )]);
    driver.turn(vec![propose(1, key(), 1, false)]);
    report(&mut driver, PEER, SECOND);
    assert_eq!(appended(&driver), []);
    driver
}

fn report(driver: &mut SingleNode, from: NodeId, level: Level) {
    let mut response = heartbeat_response(0, 0);
    if let Message::HeartbeatResponse { features, .. } = &mut response {
        *features = level;
    }
    driver.turn(vec![raft(from, 1, response)]);
}

/// For each command in the log, whether it raises the level.
fn appended(driver: &SingleNode) -> Vec<bool> {
    let raft = driver.replica.raft();
    let entries = raft.entries(Index(2), raft.last().index, usize::MAX).unwrap();
    let raises = |payload| {
        let Payload::Command(bytes) = payload else { return None };
        Some(CommandEnvelope::decode(&bytes).unwrap().kind == CommandKind::RaiseLevel)
    };
    entries.into_iter().filter_map(|entry| raises(entry.payload)).collect()
}

#[test]
fn the_first_proposal_follows_the_entry_that_raises_the_level() {
    let mut driver = leader();
    report(&mut driver, NodeId::new(3), SECOND);
    assert_eq!(appended(&driver), [true, false]);
}

#[test]
fn a_member_of_an_older_release_ends_the_wait() {
    let mut driver = leader();
    report(&mut driver, NodeId::new(3), Level::FIRST);
    assert_eq!(appended(&driver), [false]);
}

#[test]
fn a_missing_member_delays_proposals_by_one_election_timeout() {
    let mut driver = leader();
    for _ in 0..Config::new(ME).election_timeout_ticks {
        assert_eq!(appended(&driver), []);
        report(&mut driver, PEER, SECOND);
        driver.tick(1);
    }
    assert_eq!(appended(&driver), [false]);
}

#[test]
fn a_restarted_leader_raises_the_level_only_after_its_replay() {
    let first = Entry::bootstrap(Membership::from_voters([ME]));
    let second = Entry { id: EntryId::new(1, 2), payload: Payload::Noop { epoch: 1 }, ..first };
    let stored = Stored::from_entries(
        HardState { term: Term(1), ..HardState::default() },
        vec![first, second],
    );
    let node = Raft::new(Config { features: SECOND, ..Config::new(ME) }, stored);
    let mut driver = SingleNode::with_raft(node, |config| config.max_apply_batch_len = 1);
    driver.turn(vec![Input::Campaign]);
    let last = driver.replica.raft().last().index;

    assert_eq!(driver.replica.entries_to_replay(), 2);
    let rest = driver.batches.split_off(1);
    driver.apply();
    driver.tick(1);
    assert_eq!(driver.replica.raft().last().index, last);
    assert_eq!(driver.replica.entries_to_replay(), 1);

    driver.batches.splice(..0, rest);
    driver.apply();
    driver.tick(1);
    assert_eq!(driver.replica.raft().last().index, last.next());
}
