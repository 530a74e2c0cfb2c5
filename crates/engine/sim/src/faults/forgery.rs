//! Forged messages: an attacker forges messages in the name of one member, whose own process works
//! correctly.
//!
//! Each forged message is either detectably false or does no lasting harm. Plausible votes,
//! acknowledgements and entries are not forged, because Raft does not tolerate Byzantine faults.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_raft::entry::{Entry, Payload};
use quorate_raft::level::Level;
use quorate_raft::membership::Change;
use quorate_raft::message::{CampaignReason, Envelope, Message, PeerHealth};
use quorate_raft::snapshot::SnapshotId;
use quorate_raft::status::Status;
use quorate_raft::types::{EntryId, Index, NodeId, Term};
use quorate_replica::admin::AdminRequest;
use quorate_replica::apply::{CHECKSUM_INTERVAL, StateChecksum, VersionedHash};
use quorate_replica::effect::ProposalResponse;
use quorate_replica::input::Ticket;
use quorate_replica::request::{CommandEnvelope, CommandKind, RequestId};
use quorate_replica::wire;
use quorate_replica::wire::{ForwardResponse, PeerMessage};

use crate::node::process::FORGED_ROUND;
use crate::node::{DiskState, SimNode};
use crate::rng::Rng;
use crate::world::env::Env;
use crate::world::event::Event;

/// Sends a burst of forged messages from the impersonated member to all other nodes. The first call
/// in a run chooses the impersonated member.
pub(crate) fn send_burst(
    env: &mut Env,
    members: &BTreeMap<NodeId, SimNode>,
    anyone: NodeId,
    rng: &mut Rng,
) -> bool {
    let from = *env.impersonated.get_or_insert(anyone);
    let Some((pid, cluster)) = members.get(&from).and_then(SimNode::process_identity) else {
        return false;
    };
    let others: Vec<NodeId> = env.nodes.iter().copied().filter(|node| *node != from).collect();
    for to in &others {
        let Some(status) = members.get(to).and_then(SimNode::status) else { continue };
        for _ in 0..rng.between(1, 8) {
            let (kind, body) = if rng.chance(50) {
                let len = rng.below(40);
                (
                    u8::try_from(rng.below(20)).expect("it is small"),
                    (0..len).map(|_| rng.next_u64().to_le_bytes()[0]).collect(),
                )
            } else {
                wire::encode(&forge(
                    rng,
                    from,
                    &status,
                    !status.rolled_back && members[to].disk_state() == DiskState::Healthy,
                ))
            };
            let at_us = env.now_us + rng.below(1_000);
            env.at(
                at_us,
                Event::Deliver {
                    from: pid,
                    to: *to,
                    kind,
                    body,
                    sent_us: at_us,
                    cluster,
                    is_bulk: false,
                },
            );
        }
    }
    !others.is_empty()
}

/// A random forged message for a receiver with the given `status`.
fn forge(rng: &mut Rng, from: NodeId, status: &Status, is_whole: bool) -> PeerMessage {
    let ticket = Ticket(rng.next_u64());
    let last = status.last;
    let odd = [0, 1, last.index.0, last.index.0 + 1, 1 << 32, 1 << 62];
    let number = *rng.pick(&odd).expect("the list is not empty");
    match rng.below(17) {
        0..4 => raft(from, status, status.term.0, forged_append(rng, last)),
        4 => raft(from, status, (1 << 61) + 1 + rng.below(1 << 61), any(rng, last)),
        // This request only raises the receiver's term: the candidate claims an empty log, so it
        // cannot win.
        5 => {
            let request = Message::VoteRequest {
                last: EntryId::ZERO,
                reason: CampaignReason::Operator,
                two_voters: false,
            };
            raft(from, status, status.term.0 + 1 + rng.below(1 << 30), request)
        }
        6 => raft(from, status, status.term.0, Message::AppendResponse { matched: Index(1 << 61) }),
        7 => raft(from, status, status.term.0, heartbeat_response(FORGED_ROUND)),
        8 | 9 => PeerMessage::Forward {
            proposals: vec![(ticket, internal_command(rng), rng.chance(500))],
        },
        // Falsely claim that the receiver acknowledged an entry that it lacks. If it believed that,
        // it would assume data loss and stop voting. A receiver that is rolled back cannot check
        // the claim, and Raft has no defence against a lie about who leads.
        16 if is_whole => {
            let held = EntryId::new(status.term.0 + 1, last.index.0 + 1);
            let seal = rng.next_u64();
            let commit = Index(0);
            let round = 1;
            let claim = Message::Heartbeat {
                commit,
                round,
                requests_lease: false,
                last_acked: held,
                mac: seal,
                rollback: None,
                steady_ms: 0,
            };
            raft(from, status, status.term.0 + 1, claim)
        }
        10 => {
            let near = status.commit.0 / CHECKSUM_INTERVAL + rng.below(4);
            let hash = rng.next_u64();
            let digest = Some(VersionedHash { version: u64::MAX, hash });
            let mark =
                StateChecksum { index: Index(near * CHECKSUM_INTERVAL), replies: hash, digest };
            PeerMessage::StateChecksums { checksums: vec![mark] }
        }
        11 => {
            let response = ProposalResponse {
                outcome: Ok(Bytes::from_static(b"made up")),
                index: Index(1),
                trace: None,
            };
            PeerMessage::ForwardResponses {
                responses: vec![(ticket, ForwardResponse::Proposal(response))],
            }
        }
        12 => PeerMessage::SnapshotChunkRequest {
            last: EntryId::new(last.term.0, number),
            chunk: number,
        },
        13 if number.is_multiple_of(2) => PeerMessage::SnapshotReleased { last },
        13 => PeerMessage::SnapshotInUse { last: EntryId::new(last.term.0, number) },
        14 => {
            let name = SnapshotId { last, bytes: number, checksum: 0 };
            PeerMessage::SnapshotChunk {
                name,
                chunk: number,
                bytes: Bytes::from_static(b"made up"),
            }
        }
        _ => {
            let node = NodeId::new(1_000_000);
            let request = match rng.below(3) {
                0 => AdminRequest::Transfer { to: Some(node) },
                1 => AdminRequest::Change(Change::Promote { node }),
                _ => AdminRequest::Change(Change::Remove { node }),
            };
            PeerMessage::AdminRequest { ticket, request }
        }
    }
}

fn raft(from: NodeId, status: &Status, term: u64, message: Message) -> PeerMessage {
    PeerMessage::Raft(Envelope { from, to: status.node, term: Term(term), message })
}

/// An append that no correct leader sends: `prev` matches the receiver's log, but the indices,
/// terms or timestamps are out of order.
fn forged_append(rng: &mut Rng, last: EntryId) -> Message {
    let at = |term: u64, index: u64, timestamp_ms| Entry {
        id: EntryId::new(term, index),
        timestamp_ms,
        uptime_ms: timestamp_ms,
        payload: Payload::Noop { epoch: 1 },
    };
    let term = last.term.0;
    let next = last.index.0 + 1;
    let entries = match rng.below(3) {
        0 => vec![at(term, next, 1 << 50), at(term, next + 1, 0)],
        1 => vec![at(term, next + 1, 0)],
        _ => vec![at(term, next, 0), at(term.saturating_sub(1), next, 0)],
    };
    Message::AppendRequest { prev: last, entries, commit: Index(next) }
}

/// A random Raft message. The caller sends it with a term above the highest term that a node
/// accepts (`Raft::max_term`), so the receiver refuses it.
fn any(rng: &mut Rng, last: EntryId) -> Message {
    match rng.below(8) {
        0 => Message::Heartbeat {
            commit: last.index,
            round: 1,
            requests_lease: true,
            last_acked: last,
            mac: 0,
            rollback: None,
            steady_ms: 0,
        },
        1 => Message::VoteRequest {
            last,
            reason: CampaignReason::ElectionTimeout,
            two_voters: false,
        },
        2 => Message::PreVoteRequest { last, two_voters: false },
        3 => Message::PreVoteResponse { granted: false },
        4 => Message::VoteResponse { granted: true, wall_ms: 0, steady_ms: 0 },
        5 => Message::SnapshotOffer { last, base: last.index },
        6 => Message::VoteCatchUp { prev: last, entries: Vec::new() },
        _ => Message::AppendRequest { prev: last, entries: Vec::new(), commit: last.index },
    }
}

fn heartbeat_response(round: u64) -> Message {
    Message::HeartbeatResponse {
        round,
        health: PeerHealth::default(),
        wall_ms: u64::MAX,
        features: Level::MAX,
        promise_us: 1 << 61,
        rollback_id: 0,
        mac: 0,
    }
}

/// Builds a command that clients must not propose: an internal command of the engine, or bytes that
/// cannot be decoded.
fn internal_command(rng: &mut Rng) -> Bytes {
    let request_id = Some(RequestId::Key(Bytes::from_static(b"forgery")));
    let (kind, body) = match rng.below(3) {
        0 => (CommandKind::RaiseLevel, Bytes::copy_from_slice(&Level::MAX.to_bytes())),
        1 => (CommandKind::OpenSession, Bytes::new()),
        _ => return Bytes::from_static(&[255, 255, 255]),
    };
    CommandEnvelope { kind, body, request_id, ..CommandEnvelope::default() }
        .encode()
        .expect("its fields are short")
}
