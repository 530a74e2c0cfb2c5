//! Tests the encoding and decoding of handshake messages, and which connecting nodes a handshake
//! accepts or refuses.

use quorate_raft::baseline::Baseline;
use quorate_raft::bootstrap::{ClusterRecord, Probe, ProbeReply};
use quorate_raft::level::Level;
use quorate_raft::types::EntryId;
use quorate_raft::types::{ClusterId, GroupId, NodeId, StartId};
use quorate_raft::upgrade::{Consent, Report, Standing};
use quorate_transport::{
    ConnectionClass, HandshakeAck, HandshakeError, HandshakeRejection, HandshakeResponse, Hello,
    Identity, Inquiry, InquiryReply, JoinRequest, MAX_WIRE_VERSION, Question, RejectionCode,
    StorageIdentity,
};

use crate::support::START;

fn hello() -> Hello {
    let from = Identity {
        cluster: ClusterId(*b"sixteen bytes .."),
        group: GroupId(0),
        node: NodeId::new(1),
        incarnation: 0xA1,
    };
    let to = NodeId::new(2);
    let class = ConnectionClass::Messages;
    Hello {
        baseline: Default::default(),
        min_version: 0,
        max_version: MAX_WIRE_VERSION + 2,
        from,
        start: START,
        to,
        class,
        rolled_back: false,
        probe: None,
    }
}

fn responses() -> [HandshakeResponse; 3] {
    let text = "n2 does not know n1".to_owned();
    let storage = StorageIdentity { incarnation: u128::MAX, start: START, rolled_back: false };
    [
        HandshakeResponse::Accepted(HandshakeAck {
            baseline: Default::default(),
            version: 0,
            node: NodeId::new(2),
            storage,
        }),
        HandshakeResponse::Rejected(HandshakeRejection {
            code: RejectionCode::UnknownNode,
            text: text.clone(),
            known_start: None,
        }),
        HandshakeResponse::Rejected(HandshakeRejection {
            code: RejectionCode::StaleStart,
            text,
            known_start: Some(StartId { number: 8, value: 9 }),
        }),
    ]
}

/// The `class` field of a `Hello` is optional, and defaults to `ConnectionClass::Messages`. A node that does
/// not know the field skips it.
#[test]
fn the_connection_class_is_an_optional_field() {
    let bulk = Hello { class: ConnectionClass::Bulk, ..hello() };
    assert_eq!(Hello::decode(&bulk.encode()), Ok(bulk));
    assert_eq!(Hello::decode(&hello().encode()), Ok(hello()));
    assert_eq!(bulk.encode(), extend(&hello().encode(), &[1, 0, 1, 0, 1]));
    assert_eq!(
        Hello::decode(&extend(&hello().encode(), &[1, 0, 1, 0, 9])),
        Ok(hello()),
        "an unknown kind"
    );
}

/// Appends bytes to the body of a message and corrects length and checksum.
fn extend(message: &[u8], more: &[u8]) -> Vec<u8> {
    let mut bytes = message.to_vec();
    bytes.extend_from_slice(more);
    let length = u16::try_from(bytes.len() - 16).expect("short");
    bytes[10..12].copy_from_slice(&length.to_le_bytes());
    let sum = crc32c::crc32c_append(crc32c::crc32c(&bytes[..12]), &bytes[16..]);
    bytes[12..16].copy_from_slice(&sum.to_le_bytes());
    bytes
}

/// A message decodes to its content. No prefix of it decodes, and no message with a flipped bit
/// does.
fn check<T: PartialEq + std::fmt::Debug>(
    message: &T,
    bytes: &[u8],
    decode: fn(&[u8]) -> Result<T, HandshakeError>,
) {
    assert_eq!(decode(bytes).as_ref(), Ok(message));
    for cut in 0..bytes.len() {
        assert_eq!(decode(&bytes[..cut]), Err(HandshakeError::Incomplete), "cut at {cut}");
    }
    for bit in 0..bytes.len() * 8 {
        let mut flipped = bytes.to_vec();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert!(decode(&flipped).is_err(), "flipping bit {bit} was not detected");
    }
    let optional = [0xEE, 0xEE, 3, 0, 1, 2, 3, 0xEF, 0xEE, 0, 0];
    assert_eq!(
        decode(&extend(bytes, &optional)).as_ref(),
        Ok(message),
        "unknown optional fields are skipped"
    );
    for cut in [1, 2, 3, 4, 6, 10] {
        let error = decode(&extend(bytes, &optional[..cut])).expect_err("a cut optional field");
        assert_eq!(error, HandshakeError::Malformed { what: "truncated field" }, "cut at {cut}");
    }
}

#[test]
fn handshakes_round_trip_and_corruption_is_rejected() {
    check(&hello(), &hello().encode(), Hello::decode);
    let join = JoinRequest { id: None, address: "db4:7481".to_owned(), max_level: Level::FIRST };
    for question in [Question::Cluster, Question::AddressOf(hello().to), Question::Join(join)] {
        let inquiry = Inquiry { token: 7, question };
        check(&inquiry, &inquiry.encode(), Inquiry::decode);
    }
    let (level, last) = (Level { engine: 1, machine: 2 }, EntryId::new(3, 9));
    let baseline = Baseline { last, ..Baseline::new(level) };
    let cluster = ClusterRecord { baseline, ..ClusterRecord::joined(hello().from.cluster) };
    let member =
        |standing| InquiryReply::Member { node: hello().to, cluster: cluster.clone(), standing };
    let report =
        Report { saved_command: EntryId::new(2, 4), last, is_voter: true, ..Report::default() };
    let consent = Consent { without: [hello().to].into(), replay: true };
    for reply in [
        member(Standing::Running { baseline, last }),
        member(Standing::Waiting { level, report: Some(report), consent }),
        InquiryReply::Refused("why".to_owned()),
    ] {
        check(&reply, &reply.encode(), InquiryReply::decode);
    }
    for response in responses() {
        check(&response, &response.encode(), HandshakeResponse::decode);
    }
}

#[test]
fn other_protocols_are_identified() {
    let hello = hello().encode();
    let ack = responses()[0].encode();
    let mut zero_node = hello.clone();
    zero_node[16 + 24..16 + 32].fill(0);
    let mut too_long = hello.clone();
    too_long[10..12].copy_from_slice(&1025u16.to_le_bytes());
    let mut backward = hello.clone();
    backward[16..18].copy_from_slice(&u16::MAX.to_le_bytes());
    let mut followed = hello.clone();
    followed.push(0);
    let malformed = |what| HandshakeError::Malformed { what };
    let cases: [(&[u8], HandshakeError); 11] = [
        (b"GET / HTTP/1.1\r\n", HandshakeError::Http),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", HandshakeError::Http),
        (b"HTTP/1.1 400 Bad Request\r\n", HandshakeError::Http),
        (b"PO", HandshakeError::Incomplete),
        (b"\x16\x03\x01\x02\x00", HandshakeError::Tls),
        (b"QUORUM", HandshakeError::WrongMagic),
        (&too_long, HandshakeError::TooLarge { len_bytes: 1025, max_bytes: 1024 }),
        (&extend(&zero_node, &[]), malformed("a node id is out of range")),
        (&extend(&backward, &[]), malformed("the oldest version is above the newest")),
        (&followed, malformed("unexpected bytes before the handshake response")),
        (&ack, malformed("expected a hello, found a response")),
    ];
    for (bytes, error) in cases {
        assert_eq!(Hello::decode(bytes), Err(error), "{}", String::from_utf8_lossy(bytes));
    }
    assert_eq!(
        HandshakeResponse::decode(&hello),
        Err(malformed("expected a response, found a hello"))
    );
}

/// The text of a long refusal is truncated at a UTF-8 character boundary, so that it fits into a
/// handshake message.
#[test]
fn a_long_rejection_is_truncated() {
    let rejection = HandshakeRejection {
        code: RejectionCode::CheckFailed,
        text: format!("x{}", "é".repeat(2_000)),
        known_start: None,
    };
    let bytes = HandshakeResponse::Rejected(rejection.clone()).encode();
    let Ok(HandshakeResponse::Rejected(read)) = HandshakeResponse::decode(&bytes) else {
        panic!("a refusal is read back as one");
    };
    assert!(
        read.text.len() <= 900 && rejection.text.starts_with(&read.text),
        "{} bytes",
        read.text.len()
    );
}

/// The response of node 2 to each kind of caller.
#[test]
fn each_invalid_hello_gets_its_rejection_code() {
    let local = Identity { node: NodeId::new(2), ..hello().from };
    let other_cluster = Identity { cluster: ClusterId([9; 16]), ..hello().from };
    let other_group = Identity { group: GroupId(4), ..hello().from };
    let itself = Identity { node: NodeId::new(2), ..hello().from };
    let cases = [
        (hello(), Ok(MAX_WIRE_VERSION)),
        (Hello { max_version: MAX_WIRE_VERSION, ..hello() }, Ok(MAX_WIRE_VERSION)),
        (
            Hello { min_version: 1, max_version: 1, ..hello() },
            Err((RejectionCode::NoCommonVersion, "n1 speaks 1 to 1")),
        ),
        (
            Hello { min_version: MAX_WIRE_VERSION + 1, ..hello() },
            Err((RejectionCode::NoCommonVersion, "upgrade the older")),
        ),
        (
            Hello { from: other_cluster, ..hello() },
            Err((RejectionCode::WrongCluster, "the cluster token of another cluster")),
        ),
        (
            Hello { from: other_group, ..hello() },
            Err((RejectionCode::WrongGroup, "serves group 0")),
        ),
        (
            Hello { to: NodeId::new(3), ..hello() },
            Err((RejectionCode::WrongNode, "correct the address of n3")),
        ),
        (
            Hello { from: itself, ..hello() },
            Err((RejectionCode::WrongNode, "two nodes have the same one")),
        ),
    ];
    for (hello, expected) in cases {
        match (hello.validate(&local, MAX_WIRE_VERSION), expected) {
            (Ok(version), Ok(expected)) => assert_eq!(version, expected),
            (Err(rejection), Err((code, words))) => {
                assert_eq!(rejection.code, code);
                assert!(
                    rejection.text.contains(words),
                    "{:?} does not say {words:?}",
                    rejection.text
                );
            }
            (got, expected) => panic!("{got:?} instead of {expected:?}"),
        }
    }
}

#[test]
fn probes_replies_and_the_rollback_flag_round_trip() {
    let probe = Some(Probe { token: u128::MAX - 1, members: 2, round: 3, confirm: true });
    let sent = Hello { rolled_back: true, probe, ..hello() };
    assert_eq!(Hello::decode(&sent.encode()), Ok(sent));
    let founders = (1..=31).map(|node| (NodeId::new(node), node << 40)).collect();
    let member = ProbeReply::Member(ClusterRecord {
        baseline: Default::default(),
        id: sent.from.cluster,
        founders,
    });
    let replies = [
        ProbeReply::Empty { incarnation: 5, init_requested: false },
        ProbeReply::Empty { incarnation: 5, init_requested: true },
        member,
        ProbeReply::Busy,
        ProbeReply::Mismatch,
    ];
    let storage = StorageIdentity { incarnation: 1, start: START, rolled_back: true };
    let ack = HandshakeResponse::Accepted(HandshakeAck {
        baseline: Default::default(),
        version: 1,
        node: sent.to,
        storage,
    });
    for response in replies.map(HandshakeResponse::Probed).into_iter().chain([ack]) {
        assert_eq!(HandshakeResponse::decode(&response.encode()), Ok(response));
    }
}
