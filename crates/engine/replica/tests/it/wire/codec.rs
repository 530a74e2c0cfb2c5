//! Tests of the encodings of messages and commands. A round trip returns the original value.
//! Invalid input never causes a panic, or an allocation that is out of proportion to the input's
//! length.

use bytes::{Bytes, BytesMut};
use quorate_raft::level::Level;
use quorate_raft::membership::{AdminRefusal, Change};
use quorate_raft::message::Envelope;
use quorate_raft::snapshot::SnapshotId;
use quorate_raft::types::{EntryId, Index, NodeId, Term};
use quorate_replica::admin::{AdminRequest, ClusterError};
use quorate_replica::apply::{StateChecksum, VersionedHash};
use quorate_replica::effect::ProposalResponse;
use quorate_replica::error::{CommandError, ProposeError, ReplyError};
use quorate_replica::input::Ticket;
use quorate_replica::request::{CommandEnvelope, CommandKind, Maintenance, PrincipalId, RequestId};
use quorate_replica::state_machine::{Codec, DecodeError};
use quorate_replica::trace::{Step, StepKind};
use quorate_replica::wire;
use quorate_replica::wire::MAX_ENVELOPE_BYTES;
use quorate_replica::wire::fixed::{Reader, Wire, Writer, wire};
use quorate_replica::wire::{ForwardResponse, PeerMessage};

use crate::support::rng::Rng;
use crate::support::single_node::heartbeat;

fn envelopes() -> Vec<CommandEnvelope> {
    let session = RequestId::Session { session: u128::MAX - 5, sequence: 7, acknowledged: 6 };
    vec![
        CommandEnvelope::default(),
        CommandEnvelope {
            kind: CommandKind::OpenSession,
            request_id: Some(RequestId::Session { session: 1, sequence: 0, acknowledged: 0 }),
            node_session: true,
            ..CommandEnvelope::default()
        },
        CommandEnvelope {
            kind: CommandKind::User,
            request_id: Some(session),
            principal: PrincipalId(7),
            actor: Some("ann".into()),
            trace: Some("00-aa-bb-01".into()),
            baggage: Some("tenant=7".into()),
            age_ms: 0,
            node_session: false,
            term: Some(Term(3)),
            required_level: 0,
            body: Bytes::from_static(b"\x00body"),
        },
        CommandEnvelope {
            request_id: Some(RequestId::Key(Bytes::from(vec![b'k'; 64]))),
            actor: Some("a".repeat(256)),
            trace: Some("t".repeat(55)),
            baggage: Some("b".repeat(1024 - 55)),
            age_ms: u64::MAX,
            principal: PrincipalId(u64::MAX),
            node_session: true,
            body: Bytes::from_static(b"x"),
            ..CommandEnvelope::default()
        },
        Maintenance::Compact.command(),
    ]
}

fn responses() -> Vec<ForwardResponse> {
    let node = NodeId::new(3);
    let kinds = [
        StepKind::Accepted,
        StepKind::Forwarded { leader: node },
        StepKind::Appended { entry: EntryId::new(4, 9) },
        StepKind::Acknowledged { by: node },
        StepKind::Committed,
        StepKind::Applied,
    ];
    let steps: Vec<Step> =
        kinds.into_iter().zip(0..).map(|(what, at_us)| Step { node, at_us, kind: what }).collect();
    let errors = [
        ProposeError::NoLeader { leader: None },
        ProposeError::NoLeader { leader: Some(node) },
        ProposeError::Overloaded,
        ProposeError::TooLarge { bytes: 9, max_bytes: 8 },
        ProposeError::TimedOut,
        ProposeError::RequestIdExpired,
        ProposeError::SessionUnknown,
        ProposeError::IdempotencyConflict,
        CommandError::Decode(DecodeError::new("why")).into(),
        CommandError::Check { message: "why".into() }.into(),
        CommandError::Skipped.into(),
        ProposeError::InvalidReply(ReplyError::Decode(DecodeError::new("why"))),
        ProposeError::InvalidReply(ReplyError::TooLarge { bytes: 9, max_bytes: 8 }),
        ProposeError::Stopped { sent: true },
        ProposeError::Stopped { sent: false },
        ProposeError::DiskFull,
        ProposeError::Removed,
        ProposeError::EntryFull,
    ];
    let mut responses = vec![
        ForwardResponse::NotLeader,
        ForwardResponse::Overloaded,
        ForwardResponse::ReadIndex { index: Index(0), time_ms: u64::MAX },
        ForwardResponse::Proposal(ProposalResponse {
            outcome: Ok(Bytes::from_static(b"yes")),
            index: Index(7),
            trace: Some(steps),
        }),
        ForwardResponse::Proposal(ProposalResponse {
            outcome: Ok(Bytes::new()),
            index: Index(8),
            trace: Some(vec![]),
        }),
    ];
    responses
        .extend(errors.map(|error| ForwardResponse::Proposal(ProposalResponse::failed(error))));
    responses
}

fn messages() -> Vec<PeerMessage> {
    let proposals = vec![
        (Ticket(1), Bytes::from_static(b"first"), false),
        (Ticket(u64::MAX), Bytes::new(), true),
    ];
    let mut messages = vec![
        PeerMessage::Raft(Envelope {
            from: NodeId::new(1),
            to: NodeId::new(2),
            term: Term(3),
            message: heartbeat(4, 5),
        }),
        PeerMessage::Forward { proposals },
        PeerMessage::ForwardResponses {
            responses: responses().into_iter().zip(1..).map(|(a, n)| (Ticket(n), a)).collect(),
        },
        PeerMessage::ForwardRead { ticket: Ticket(8) },
        PeerMessage::StatusRequest { ticket: Ticket(9) },
        PeerMessage::StatusResponse { ticket: Ticket(9), status: Bytes::from_static(b"fine") },
        PeerMessage::SnapshotChunkRequest { last: EntryId::new(3, 9), chunk: 7 },
        PeerMessage::SnapshotChunk {
            name: SnapshotId { last: EntryId::new(3, 9), bytes: 1 << 40, checksum: 77 },
            chunk: 8,
            bytes: Bytes::from_static(b"a chunk"),
        },
        PeerMessage::SnapshotGone { last: EntryId::new(3, 9) },
        PeerMessage::SnapshotInUse { last: EntryId::new(3, 9) },
        PeerMessage::SnapshotReleased { last: EntryId::new(3, 9) },
        PeerMessage::ScanRequest {
            ticket: Ticket(4),
            index: Index(9),
            from: Bytes::from_static(b"a"),
            to: Bytes::from_static(b"z"),
        },
        PeerMessage::ScanResponse { ticket: Ticket(4), entries: None },
        PeerMessage::ScanResponse {
            ticket: Ticket(4),
            entries: Some(vec![(Bytes::from_static(b"key"), Bytes::from_static(b"value"))]),
        },
        PeerMessage::ChecksumRequest { round: 5, index: Index(64) },
        PeerMessage::ChecksumResponse {
            round: 5,
            checksum: StateChecksum { index: Index(64), replies: 7, digest: None },
        },
        PeerMessage::StateChecksums {
            checksums: vec![
                StateChecksum { index: Index(64), replies: 7, digest: None },
                StateChecksum {
                    index: Index(128),
                    replies: u64::MAX,
                    digest: Some(VersionedHash { version: 1, hash: 2 }),
                },
            ],
        },
    ];
    messages.extend(cluster_messages());
    messages
}

fn cluster_messages() -> Vec<PeerMessage> {
    let node = NodeId::new(3);
    let ticket = Ticket(5);
    let mut results = vec![
        Ok(Some(node)),
        Ok(None),
        Err(ClusterError::Removed),
        Err(ClusterError::NoLeader { leader: None }),
        Err(ClusterError::NoLeader { leader: Some(node) }),
        Err(ClusterError::Overloaded),
        Err(ClusterError::ImplicitInit),
        Err(ClusterError::TimedOut),
        Err(ClusterError::Stopped { sent: true }),
        Err(ClusterError::Stopped { sent: false }),
    ];
    let reasons = [
        AdminRefusal::NotLeader { leader: None },
        AdminRefusal::LeaderNotReady,
        AdminRefusal::ChangeInProgress,
        AdminRefusal::IdUsed { node, next: NodeId::new(9) },
        AdminRefusal::AlreadyMember(node),
        AdminRefusal::AddressUsed { by: node },
        AdminRefusal::InvalidAddress,
        AdminRefusal::NotMember(node),
        AdminRefusal::LastVoter,
        AdminRefusal::TooManyMembers,
        AdminRefusal::InvalidId,
        AdminRefusal::NoQuorum { silent: vec![node, NodeId::new(9)] },
        AdminRefusal::LevelTooLow {
            level: Level { engine: 1, machine: 3 },
            max_level: Level { engine: 2, machine: 2 },
        },
        AdminRefusal::NotVoter(node),
        AdminRefusal::TransferInProgress { to: node },
        AdminRefusal::NoSuccessor,
        AdminRefusal::TransferTimedOut { to: node },
        AdminRefusal::TimeMismatch { ahead_ms: -600_000 },
        AdminRefusal::Replaying(node),
        AdminRefusal::OtherLeader(node),
        AdminRefusal::AlreadyVoter(node),
        AdminRefusal::AlreadyLearner(node),
        AdminRefusal::CannotReplace(node),
    ];
    results.extend(reasons.map(|reason| Err(ClusterError::Refused(reason))));
    let responses =
        results.into_iter().map(|result| (ticket, ForwardResponse::Admin(result))).collect();
    let replies = [PeerMessage::ForwardResponses { responses }].into_iter();
    let changes = [
        Change::Add {
            node: Some(node),
            address: "żółw:1".into(),
            voter: true,
            replaces: Some(node),
        },
        Change::Add { node: None, address: String::new(), voter: false, replaces: None },
        Change::Promote { node },
        Change::Remove { node },
        Change::Demote { node },
    ];
    let requests = [None, Some(node)].map(|to| AdminRequest::Transfer { to }).into_iter();
    let joins = changes
        .clone()
        .map(|change| AdminRequest::Join { change, max_level: Level { engine: 1, machine: 7 } });
    let requests = requests.chain(changes.map(AdminRequest::Change)).chain(joins);
    let requests = requests.chain([AdminRequest::ConfirmTime { time_ms: 1_790_000_000_000 }]);
    let requests = requests.map(|request| PeerMessage::AdminRequest { ticket, request });
    let introduced = vec![(node, "żółw:1".to_owned()), (NodeId::new(4), String::new())];
    let introductions = [PeerMessage::MemberAddresses { members: introduced }];
    replies.chain(requests).chain(introductions).collect()
}

#[test]
fn envelopes_round_trip_without_copying_the_body() {
    for envelope in envelopes() {
        let bytes = envelope.encode().unwrap();
        assert!(bytes.len() <= envelope.body.len() + MAX_ENVELOPE_BYTES);
        let decoded = CommandEnvelope::decode(&bytes).unwrap();
        assert_eq!(decoded, envelope);
        if !decoded.body.is_empty() {
            let within = bytes.as_ptr_range();
            assert!(within.contains(&decoded.body.as_ptr()), "the body is a slice of the buffer");
        }
    }
}

#[test]
fn messages_round_trip() {
    for message in messages() {
        let (kind, body) = wire::encode(&message);
        assert_eq!(wire::decode(kind, body), Ok(message));
    }
}

/// Two releases must understand each other during an upgrade, and a round trip would still pass if
/// the encoder and the decoder changed together. Only a new sample may change the golden file.
#[test]
fn message_encodings_match_the_golden_file() {
    let line = |message: PeerMessage| {
        let (kind, body) = wire::encode(&message);
        format!("{kind} {}\n", hex::encode(body))
    };
    let actual: String = messages().into_iter().map(line).collect();
    assert!(
        actual == include_str!("../../../golden/messages.txt"),
        "the encoding is now:\n{actual}"
    );
}

/// These bytes stay in logs, which later releases must read.
#[test]
fn envelope_encodings_match_the_golden_file() {
    let ids = [
        None,
        Some(RequestId::Key(Bytes::from_static(b"key"))),
        Some(RequestId::Session { session: 1, sequence: 3, acknowledged: 2 }),
    ];
    let group = ids.map(|id| wire::group::encode_command(id.as_ref(), b"command").unwrap());
    let others = [
        (CommandKind::Group, group.concat()),
        (CommandKind::RaiseLevel, Level { engine: 2, machine: 3 }.to_bytes().into()),
        (CommandKind::Wake, Vec::new()),
    ]
    .map(|(kind, body)| CommandEnvelope {
        kind,
        body: body.into(),
        ..CommandEnvelope::default()
    });
    let line = |envelope: CommandEnvelope| hex::encode(envelope.encode().unwrap()) + "\n";
    let actual: String = envelopes().into_iter().chain(others).map(line).collect();
    let expected = include_str!("../../../golden/envelopes.txt");
    assert!(actual == expected, "the encoding is now:\n{actual}");
}

/// Encodes `value`, and decodes its bytes as another type.
fn decode_as<T: Wire>(value: &impl Wire) -> Result<T, DecodeError> {
    let mut out = Writer(BytesMut::new());
    out.put(value);
    Reader(out.0.freeze()).take()
}

#[test]
fn a_later_release_can_append_optional_fields_to_an_extensible_value() {
    #[derive(PartialEq, Debug)]
    enum LaterChange {
        Remove { node: NodeId, force: Option<bool> },
    }
    wire! { extensible enum LaterChange {
        2 => Remove { node, force },
    } }

    let node = NodeId::new(3);
    // The ticket shows that the value after the change is still found.
    let earlier = || (Change::Remove { node }, Ticket(5));
    let later = |force| (LaterChange::Remove { node, force }, Ticket(5));
    assert_eq!(decode_as(&later(Some(true))), Ok(earlier()));
    assert_eq!(decode_as(&earlier()), Ok(later(None)));
}

#[test]
fn missing_or_invalid_values_are_rejected() {
    let change = |bytes: &'static [u8]| decode_as::<Change>(&Bytes::from(bytes)).unwrap_err();
    let many_nodes = AdminRefusal::NoQuorum { silent: vec![NodeId::new(1); 1 << 16] };
    for (error, expected) in [
        (change(&[]), "truncated"),
        (change(&[99]), "no variant 99"),
        (change(&[2]), "missing field"),
        (decode_as::<NodeId>(&0_u64).unwrap_err(), "node id out of range"),
        (decode_as::<NodeId>(&u64::MAX).unwrap_err(), "node id out of range"),
        (decode_as::<Level>(&(1_u32, 1_u32 << 16)).unwrap_err(), "number out of range"),
        (decode_as::<AdminRefusal>(&many_nodes).unwrap_err(), "too large"),
    ] {
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn unknown_envelope_fields_are_skipped_and_misordered_ones_rejected() {
    let known = &envelopes()[2];
    let bytes = known.encode().unwrap();
    let body_at = bytes.len() - known.body.len() - 1;
    let with = |field: &[u8]| Bytes::from([&bytes[..body_at], field, &bytes[body_at..]].concat());
    assert_eq!(CommandEnvelope::decode(&with(&[200, 2, 0, 1, 2])).as_ref(), Ok(known));
    assert!(
        CommandEnvelope::decode(&with(&[3, 1, 0, b'x'])).is_err(),
        "a duplicate field is rejected"
    );
    assert!(
        CommandEnvelope::decode(&with(&[200, 255, 255, 1])).is_err(),
        "a field that extends past the end of the input is rejected"
    );
}

#[test]
fn an_unknown_envelope_version_or_kind_has_a_clear_error() {
    for (bytes, words) in [
        (&b"\x02\x00\x00"[..], "envelope version 2"),
        (b"\x01\x09\x00", "command kind 9"),
        (b"\x01", "less than two bytes"),
        (b"\x01\x00", "without a body"),
    ] {
        let error = CommandEnvelope::decode(&Bytes::from_static(bytes)).unwrap_err();
        assert!(error.to_string().contains(words), "{error}");
    }
}

#[test]
fn a_field_above_its_limit_is_not_written() {
    for (what, envelope) in [
        ("actor", CommandEnvelope { actor: Some("a".repeat(257)), ..CommandEnvelope::default() }),
        (
            "trace context",
            CommandEnvelope { trace: Some("t".repeat(1025)), ..CommandEnvelope::default() },
        ),
        (
            "request key",
            CommandEnvelope {
                request_id: Some(RequestId::Key(Bytes::from(vec![1; 65]))),
                ..CommandEnvelope::default()
            },
        ),
        (
            "empty request key",
            CommandEnvelope {
                request_id: Some(RequestId::Key(Bytes::new())),
                ..CommandEnvelope::default()
            },
        ),
    ] {
        let error = envelope.encode().unwrap_err();
        assert!(error.to_string().contains(what), "{error}");
    }
}

/// An eight-byte message that claims to hold up to 2^32 - 1 items is refused, without allocating
/// memory for the items.
#[test]
fn an_oversized_count_is_rejected_before_allocating() {
    for kind in [2, 3] {
        for count in [1, 1 << 20, u32::MAX] {
            let mut body = count.to_le_bytes().to_vec();
            body.extend_from_slice(&[0; 4]);
            assert!(wire::decode(kind, Bytes::from(body)).is_err(), "kind {kind}, count {count}");
        }
    }
}

/// Decodes messages that are truncated at every byte, and a hundred thousand randomly damaged ones.
/// The result is an error or a value, never a panic. A decoded message (other than a Raft message)
/// stays equal when it is encoded and decoded again.
#[test]
fn damaged_bytes_never_panic() {
    let mut rng = Rng::new(7);
    let mut rng = move |bound: usize| usize::try_from(rng.below(bound as u64)).unwrap();
    let mut samples: Vec<(Option<u8>, Bytes)> =
        envelopes().iter().map(|envelope| (None, envelope.encode().unwrap())).collect();
    samples.extend(messages().iter().map(|message| {
        let (kind, body) = wire::encode(message);
        (Some(kind), body)
    }));
    let read = |kind: Option<u8>, bytes: Bytes| match kind {
        None => drop(CommandEnvelope::decode(&bytes)),
        Some(kind) => {
            if let Ok(message) = wire::decode(kind, bytes.clone())
                && !matches!(message, PeerMessage::Raft(_))
            {
                let again = wire::encode(&message).1;
                assert_eq!(wire::decode(kind, again), Ok(message), "a decoded message round-trips");
            }
        }
    };
    for (kind, bytes) in &samples {
        for end in 0..bytes.len() {
            let cut = bytes.slice(..end);
            match kind {
                None => drop(CommandEnvelope::decode(&cut)),
                // A status may have any length, so the decoder cannot detect a truncated status.
                Some(7) if end >= 8 => {}
                // The content of a snapshot chunk may have any length, so the decoder cannot detect
                // a truncated chunk.
                Some(9) if end >= 40 => {}
                Some(kind) => {
                    assert!(wire::decode(*kind, cut.clone()).is_err(), "kind {kind} cut at {end}")
                }
            }
        }
    }
    for _ in 0..100_000 {
        let (kind, bytes) = &samples[rng(samples.len())];
        let mut bytes = bytes.to_vec();
        for _ in 0..=rng(3) {
            let at = rng(bytes.len().max(1));
            match rng(3) {
                0 if at < bytes.len() => bytes[at] = u8::try_from(rng(256)).unwrap(),
                1 if at < bytes.len() => bytes[at] ^= 1 << rng(8),
                2 => bytes.truncate(at),
                _ => bytes.push(u8::try_from(rng(256)).unwrap()),
            }
        }
        let kind =
            kind.map(|kind| if rng(50) == 0 { u8::try_from(rng(256)).unwrap() } else { kind });
        read(kind, Bytes::from(bytes));
    }
}

#[test]
fn built_in_codecs_have_a_fixed_encoding() {
    fn check<T: Codec + PartialEq + std::fmt::Debug + Clone>(value: T, bytes: &[u8]) {
        let mut out = Vec::new();
        value.encode(&mut out);
        assert_eq!(out, bytes);
        assert_eq!(T::decode(&Bytes::from(out)), Ok(value));
    }
    check((), b"");
    check(258u64, &[2, 1, 0, 0, 0, 0, 0, 0]);
    check("żółw".to_owned(), "żółw".as_bytes());
    check(vec![1u8, 2], &[1, 2]);
    check(Bytes::from_static(b"ab"), b"ab");
    assert!(u64::decode(&Bytes::from_static(b"1234567")).is_err());
    assert!(<()>::decode(&Bytes::from_static(b"1")).is_err());
    assert!(String::decode(&Bytes::from_static(b"\xff")).is_err());
}
