//! A node with a full disk refuses proposals immediately, and accepts them again when there is disk
//! space.

use quorate_raft::config::Config;
use quorate_raft::entry::{Entry, Membership, Payload};
use quorate_raft::message::Message;
use quorate_raft::raft::Raft;
use quorate_raft::ready::{RaftEvent, Write};
use quorate_raft::stored::Stored;
use quorate_raft::types::{EntryId, Index, NodeId, WriteNumber};
use quorate_replica::config::ReplicaConfig;
use quorate_replica::effect::{Effect, ProposalResponse};
use quorate_replica::error::{ProposeError, ReadError, WasApplied};
use quorate_replica::input::{Input, Now, Ticket};
use quorate_replica::replica::Replica;
use quorate_replica::wire::{ForwardResponse, PeerMessage};

use crate::snapshots::{chunk, stored};
use crate::support::single_node::{ME, PEER, key, propose, raft, respond};

/// A voter in a cluster of three. It has no real disk: the test decides whether each log write
/// succeeds or finds the disk full.
struct Node {
    replica: Replica,
    now_us: u64,
}

impl Node {
    fn new() -> Node {
        let stored = Stored::bootstrap(Membership::from_voters((1..=3).map(NodeId::new)));
        let raft = Raft::new(Config::new(ME), stored);
        Node { replica: Replica::new(ReplicaConfig::new(77, 1), raft), now_us: 0 }
    }

    fn turn(&mut self, inputs: Vec<Input>) -> Vec<Effect> {
        self.now_us += 1_000;
        self.replica.begin_turn(Now { monotonic_us: self.now_us, wall_ms: 1 });
        inputs.into_iter().for_each(|input| self.replica.step(input));
        self.replica.drain()
    }

    /// Sends the test node one entry from the leader (node 2). The test node then requests a disk
    /// write for the entry. Returns the `WriteNumber` of that write.
    fn take_entry(&mut self) -> WriteNumber {
        let entry = Entry {
            id: EntryId::new(1, 2),
            timestamp_ms: 1,
            uptime_ms: 0,
            payload: Payload::Noop { epoch: 1 },
        };
        let append = Message::AppendRequest {
            prev: EntryId::new(0, 1),
            entries: vec![entry],
            commit: Index(0),
        };
        writes(&self.turn(vec![raft(PEER, 1, append)])).next().expect("it is to be written").number
    }
}

fn writes(effects: &[Effect]) -> impl Iterator<Item = &Write> {
    effects
        .iter()
        .filter_map(|effect| if let Effect::Persist(write) = effect { Some(write) } else { None })
}

fn refusals(effects: &[Effect]) -> Vec<(Ticket, ProposeError)> {
    let refusal = |effect: &Effect| match effect {
        Effect::Respond { ticket, response: ProposalResponse { outcome: Err(error), .. } } => {
            Some((*ticket, error.clone()))
        }
        _ => None,
    };
    effects.iter().filter_map(refusal).collect()
}

fn has_event(effects: &[Effect], expected: &RaftEvent) -> bool {
    effects.iter().any(|effect| matches!(effect, Effect::RaftEvent(event) if event == expected))
}

#[test]
fn a_full_disk_rejects_proposals_until_space_is_freed() {
    let mut node = Node::new();
    let from = node.take_entry();
    let effects = node.turn(vec![Input::DiskFull { from }]);
    assert!(has_event(&effects, &RaftEvent::WritesPaused));
    let again = writes(&effects).next().expect("term and vote are written alone");
    assert!(
        again.after_disk_full && again.hard_state.is_some() && again.entries.is_empty(),
        "{again:?}"
    );

    let effects = node.turn(vec![propose(1, key(), 1, false)]);
    assert_eq!(refusals(&effects), [(Ticket(1), ProposeError::DiskFull)]);
    assert_eq!(ProposeError::DiskFull.applied(), WasApplied::No);
    assert_eq!(node.replica.status().metrics.rejected_disk_full, 1);

    let effects = node.turn(vec![Input::Tick { elapsed: 100 }]);
    let trial =
        writes(&effects).next().expect("after a heartbeat interval the disk is tried again");
    assert_eq!((trial.entries.len(), trial.after_disk_full), (1, false));
    let effects = node.turn(vec![Input::Persisted(trial.number)]);
    assert!(has_event(&effects, &RaftEvent::WritesResumed));
    let effects = node.turn(vec![propose(2, key(), 2, false)]);
    assert_eq!(refusals(&effects), []);
    let forwards = |effect: &Effect| {
        matches!(effect, Effect::Send { to: PEER, message: PeerMessage::Forward { .. } })
    };
    assert!(effects.iter().any(forwards), "the proposal is forwarded to the leader");
}

/// Regression test: the log was compacted up to a snapshot whose installation had failed. The
/// installation failed because an earlier queued write found the disk full. Found by the simulator
/// (seed 1795420000000238), with two hundred queued writes.
#[test]
fn a_full_disk_does_not_compact_up_to_an_uninstalled_snapshot() {
    let mut node = Node::new();
    let from = node.take_entry();
    let last = EntryId::new(1, 50);
    node.turn(vec![raft(PEER, 1, Message::SnapshotOffer { last, base: last.index })]);
    let effects = node.turn(vec![chunk(PEER, last, 0), stored(last, 1, 1)]);
    let installs = |write: &Write| write.install.as_ref().is_some_and(|meta| meta.last == last);
    assert!(writes(&effects).any(installs), "the node issues the write that installs the snapshot");
    let effects = node.turn(vec![Input::DiskFull { from }]);
    assert!(has_event(&effects, &RaftEvent::WritesPaused));
    assert!(!effects.iter().any(|effect| matches!(effect, Effect::Compact { .. })), "{effects:?}");
}

/// Proposals normally wait until a leader is known. If the disk becomes full meanwhile, the node
/// refuses the proposals that it has not sent yet.
#[test]
fn proposals_that_wait_for_a_leader_are_refused_when_the_disk_becomes_full() {
    let mut node = Node::new();
    let from = node.take_entry();
    // The node has seen a newer term that has no leader yet.
    node.turn(vec![raft(
        PEER,
        2,
        Message::VoteResponse { granted: false, wall_ms: 0, steady_ms: 0 },
    )]);
    let effects = node.turn(vec![propose(1, key(), 1, false)]);
    assert_eq!(refusals(&effects), []);
    let effects = node.turn(vec![Input::DiskFull { from }]);
    assert_eq!(refusals(&effects), [(Ticket(1), ProposeError::DiskFull)]);
}

/// A node with a full disk cannot store new entries. The node refuses a read immediately if the
/// read index is beyond the last entry on its disk. Otherwise the node serves the read.
#[test]
fn a_read_that_needs_entries_dropped_by_a_full_disk_fails_fast() {
    let mut node = Node::new();
    let from = node.take_entry();
    node.turn(vec![Input::DiskFull { from }]);
    let read = |node: &mut Node, ticket, index| {
        let asked = node.turn(vec![Input::Read { ticket: Ticket(ticket) }]);
        let question = asked.iter().find_map(|effect| match effect {
            Effect::Send { to: PEER, message: PeerMessage::ForwardRead { ticket } } => {
                Some(*ticket)
            }
            _ => None,
        });
        let index = ForwardResponse::ReadIndex { index: Index(index), time_ms: 5 };
        node.turn(vec![respond(PEER, question.expect("the leader is asked"), index)])
    };
    let effects = read(&mut node, 1, 2);
    assert_eq!(refused_reads(&effects), [(Ticket(1), ReadError::DiskFull)]);
    let effects = read(&mut node, 2, 0);
    assert_eq!(refused_reads(&effects), []);
    assert!(effects.iter().any(|effect| matches!(effect, Effect::Read { ticket: Ticket(2), .. })));

    // Now the node knows no leader, and it cannot become the leader because its disk is full. So it
    // cannot get a read index, and it refuses the read immediately.
    let effects = node.turn(vec![
        raft(PEER, 2, Message::VoteResponse { granted: false, wall_ms: 0, steady_ms: 0 }),
        Input::Read { ticket: Ticket(3) },
    ]);
    assert_eq!(refused_reads(&effects), [(Ticket(3), ReadError::DiskFull)]);
}

fn refused_reads(effects: &[Effect]) -> Vec<(Ticket, ReadError)> {
    let refusal = |effect: &Effect| match effect {
        Effect::RejectRead { ticket, error } => Some((*ticket, error.clone())),
        _ => None,
    };
    effects.iter().filter_map(refusal).collect()
}
