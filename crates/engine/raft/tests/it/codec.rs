//! The binary format: decoding returns the encoded value, and invalid bytes cause an error and
//! nothing worse.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorate_raft::codec::DecodeError;
use quorate_raft::config::MAX_PRIORITY;
use quorate_raft::entry::{Entry, HardState, Membership, Payload};
use quorate_raft::level::Level;
use quorate_raft::message::{CampaignReason, Envelope, Message, PeerHealth, Rollback};
use quorate_raft::types::{EntryId, Index, MAX_NODE_ID, Term};

use crate::support::cluster::id;
use crate::support::rng::TestRng;

fn membership() -> Membership {
    Membership {
        voters: [id(1), id(2), id(3)].into(),
        voters_outgoing: [id(2), id(9)].into(),
        learners: [id(4)].into(),
        promotions: [(id(4), Some(id(9)))].into(),
        addresses: [(id(1), "one:1".to_owned()), (id(4), "four:1".to_owned())].into(),
        max_used_id: 12,
        reserved_ids: [id(5), id(7)].into(),
    }
}

fn envelopes() -> Vec<Envelope> {
    let entry = |index, payload| Entry {
        id: EntryId::new(3, index),
        timestamp_ms: 77,
        uptime_ms: 78,
        payload,
    };
    let entries = vec![
        entry(6, Payload::Noop { epoch: 1 }),
        entry(7, Payload::Command(Bytes::from_static(b"command"))),
        entry(8, Payload::Command(Bytes::new())),
        entry(9, Payload::Membership(Arc::new(membership()))),
    ];
    let last = EntryId::new(3, 5);
    let messages = vec![
        Message::PreVoteRequest { last, two_voters: false },
        Message::PreVoteResponse { granted: true },
        Message::VoteRequest {
            last,
            reason: CampaignReason::Transfer { round: 6 },
            two_voters: false,
        },
        Message::VoteResponse {
            granted: false,
            wall_ms: 1_790_000_000_000,
            steady_ms: 1_780_000_000_000,
        },
        Message::AppendRequest { prev: last, entries: entries.clone(), commit: Index(4) },
        Message::AppendRequest { prev: EntryId::ZERO, entries: vec![], commit: Index(0) },
        Message::AppendResponse { matched: Index(1 << 62) },
        Message::AppendRejected { prev: Index(9), hint: last },
        Message::Heartbeat {
            commit: Index(4),
            round: 8,
            requests_lease: true,
            last_acked: EntryId::new(2, 4),
            mac: 0,
            rollback: Some(Rollback { id: 9, rejoin_at: EntryId::new(2, 7) }),
            steady_ms: 1_770_000_000_000,
        },
        Message::HeartbeatResponse {
            round: 8,
            health: PeerHealth::default(),
            wall_ms: u64::MAX,
            features: Level { engine: 2, machine: 3 },
            promise_us: 0,
            rollback_id: 9,
            mac: 0,
        },
        Message::TimeoutNow { round: 1 },
        Message::VoteCatchUp {
            prev: EntryId::new(3, 5),
            entries: vec![entry(6, Payload::Noop { epoch: 1 })],
        },
        Message::RepairRequest { wanted: vec![last, EntryId::new(4, 6)], lost_snapshot: None },
        Message::RepairRequest { wanted: vec![], lost_snapshot: Some(last) },
        Message::RepairResponse { entries, snapshot: EntryId::ZERO },
        Message::RepairResponse { entries: vec![], snapshot: last },
        Message::SnapshotOffer { last, base: last.index },
        Message::VoteRequest { last, reason: CampaignReason::ElectionTimeout, two_voters: true },
        Message::VoteRequest { last, reason: CampaignReason::Operator, two_voters: false },
        heartbeat_response(true, false),
        heartbeat_response(false, true),
    ];
    messages
        .into_iter()
        .map(|message| Envelope { from: id(1), to: id(MAX_NODE_ID), term: Term(4), message })
        .collect()
}

fn heartbeat_response(in_cooldown: bool, full: bool) -> Message {
    Message::HeartbeatResponse {
        round: 1,
        health: PeerHealth {
            priority: 2,
            disk_ticks: 3,
            in_cooldown,
            full,
            may_vote: false,
            applied: Index(8),
        },
        wall_ms: 4,
        features: Level::FIRST,
        promise_us: 5,
        rollback_id: 6,
        mac: 7,
    }
}

fn encoded(envelope: &Envelope) -> Bytes {
    let mut bytes = BytesMut::new();
    envelope.encode(&mut bytes);
    bytes.freeze()
}

#[test]
fn encoding_round_trips() {
    for envelope in envelopes() {
        assert_eq!(Envelope::decode(&mut encoded(&envelope)), Ok(envelope));
    }
    for hard_state in
        [HardState::default(), HardState { term: Term(7), vote: Some(id(3)), rolled_back: false }]
    {
        assert_eq!(HardState::from_words(hard_state.to_words()), Some(hard_state));
    }
    let mut bytes = BytesMut::new();
    membership().encode(&mut bytes);
    assert_eq!(bytes.len(), membership().encoded_len());
    assert_eq!(Membership::decode(&mut bytes.freeze()), Ok(membership()));
}

/// A command is never copied on its way from the socket to the log and the peers.
#[test]
fn decoding_does_not_copy_commands() {
    let bytes = encoded(&envelopes()[4]);
    let range = bytes.as_ptr_range();
    let Message::AppendRequest { entries, .. } =
        Envelope::decode(&mut bytes.clone()).expect("it decodes").message
    else {
        panic!("it is an append request")
    };
    let Payload::Command(command) = &entries[1].payload else { panic!("it is a command") };
    assert_eq!(command.as_ref(), b"command");
    assert!(range.contains(&command.as_ptr()));
}

/// Compares an encoded message with fixed bytes, because logs and peers of other versions depend on
/// the format.
/// Only a new sample may change the golden file; see docs/reference/compatibility.md.
#[test]
fn encodings_match_the_golden_file() {
    let actual: String = envelopes().iter().map(|it| hex::encode(encoded(it)) + "\n").collect();
    let expected = include_str!("../../golden/messages.txt");
    assert!(actual == expected, "the encoding is now:\n{actual}");
}

#[test]
fn encoding_is_stable() {
    let entry = Entry {
        id: EntryId::new(1, 2),
        timestamp_ms: 3,
        uptime_ms: 4,
        payload: Payload::Command(Bytes::from_static(b"ab")),
    };
    let message =
        Message::AppendRequest { prev: EntryId::new(0, 1), entries: vec![entry], commit: Index(1) };
    let bytes = encoded(&Envelope { from: id(1), to: id(2), term: Term(5), message });
    let expected = [
        &[1, 4][..],
        &[1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0],
        &[0; 8],
        &[1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0],
        &[
            1, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0,
            0, 0, 0, 0,
        ],
        &[2, 0, 0, 0, b'a', b'b'],
    ];
    assert_eq!(bytes, expected.concat());
}

#[test]
fn truncated_and_trailing_input_is_rejected() {
    for envelope in envelopes() {
        let bytes = encoded(&envelope);
        for len in 0..bytes.len() {
            let error =
                Envelope::decode(&mut bytes.slice(..len)).expect_err("a part is not the whole");
            assert_eq!(error, DecodeError::Truncated, "{len} bytes of {envelope:?}");
        }
        let mut longer = BytesMut::from(bytes);
        longer.extend_from_slice(&[0]);
        assert_eq!(Envelope::decode(&mut longer.freeze()), Err(DecodeError::Trailing));
    }
}

#[test]
fn invalid_fields_are_named() {
    let check = |position: usize, value: &[u8], what: &'static str| {
        let mut bytes = BytesMut::from(encoded(&envelopes()[2]));
        bytes[position..position + value.len()].copy_from_slice(value);
        assert_eq!(Envelope::decode(&mut bytes.freeze()), Err(DecodeError::Invalid(what)));
    };
    check(0, &[0], "envelope format");
    check(1, &[99], "message kind");
    check(2, &[0; 8], "node id");
    check(18, &[255; 8], "term");
    check(34, &[255; 8], "index");
    check(42, &[2], "boolean");
    check(43, &[0], "campaign reason");
    let voters: [&[u8]; 4] = [
        &[0, 0, 0, 0, 0, 0],
        &[1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
        &[2, 0, 2, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
        &[255, 255, 1, 0, 0, 0, 0, 0, 0, 0],
    ];
    for bytes in voters {
        let decoded = Membership::decode(&mut Bytes::copy_from_slice(bytes));
        assert!(matches!(decoded, Err(DecodeError::Invalid(_))), "{decoded:?}");
    }
    let mut learner_votes = BytesMut::new();
    Membership { learners: [id(2)].into(), ..membership() }.encode(&mut learner_votes);
    assert_eq!(
        Membership::decode(&mut learner_votes.freeze()),
        Err(DecodeError::Invalid("learner set"))
    );
    let invalid = [
        Membership { promotions: [(id(3), None)].into(), ..membership() },
        Membership { promotions: [(id(4), Some(id(7)))].into(), ..membership() },
        Membership { addresses: [(id(8), "x:1".to_owned())].into(), ..membership() },
    ];
    for with_non_members in invalid {
        let mut bytes = BytesMut::new();
        with_non_members.encode(&mut bytes);
        let decoded = Membership::decode(&mut bytes.freeze());
        assert_eq!(decoded, Err(DecodeError::Invalid("membership")), "{with_non_members:?}");
    }
}

#[test]
fn a_priority_above_the_maximum_is_rejected() {
    let mut envelope = envelopes().swap_remove(9);
    let Message::HeartbeatResponse { health, .. } = &mut envelope.message else {
        panic!("it is a heartbeat response")
    };
    health.priority = MAX_PRIORITY + 1;
    assert_eq!(Envelope::decode(&mut encoded(&envelope)), Err(DecodeError::Invalid("peer health")));
}

/// A length that exceeds the received bytes is refused before memory is allocated. Otherwise this
/// test would run out of memory.
#[test]
fn lengths_are_checked_before_allocation() {
    let mut bytes = BytesMut::from(encoded(&envelopes()[5]));
    let count = bytes.len() - 4;
    bytes[count..].copy_from_slice(&u32::MAX.to_le_bytes());
    assert_eq!(Envelope::decode(&mut bytes.freeze()), Err(DecodeError::Truncated));
    let mut bytes = BytesMut::from(encoded(&envelopes()[4]));
    let len = 26 + 28 + 33;
    bytes[len..len + 4].copy_from_slice(&u32::MAX.to_le_bytes());
    assert!(Envelope::decode(&mut bytes.freeze()).is_err());
}

/// Corrupts encoded messages at random. Decoding must never panic, and if it succeeds, the result
/// must encode to the same bytes.
#[test]
fn decoder_never_panics() {
    let mut rng = TestRng::new(1);
    let originals: Vec<Bytes> = envelopes().iter().map(encoded).collect();
    let mut decoded = 0;
    for _ in 0..200_000 {
        let mut bytes = originals[rng.below(originals.len())].to_vec();
        for _ in 0..=rng.below(4) {
            let position = rng.below(bytes.len());
            match rng.below(5) {
                0 => bytes[position] = rng.next_u64().to_le_bytes()[0],
                1 => bytes[position] ^= 1 << rng.below(8),
                2 => bytes.truncate(position.max(1)),
                3 => bytes.insert(position, rng.next_u64().to_le_bytes()[0]),
                _ => bytes.extend_from_within(position..),
            }
        }
        let bytes = Bytes::from(bytes);
        if let Ok(envelope) = Envelope::decode(&mut bytes.clone()) {
            let mut again = BytesMut::new();
            envelope.encode(&mut again);
            assert_eq!(again, bytes, "there is one form of each message");
            decoded += 1;
        }
        let _ = Entry::decode(&mut bytes.clone());
        let _ = Membership::decode(&mut bytes.clone());
    }
    assert!(decoded > 1_000, "the changes are small enough that some still decode: {decoded}");
}
