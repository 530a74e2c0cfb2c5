//! The recorded bytes of the wire format: they must not change by accident, because nodes of the
//! same wire version must understand each other.
//!
//! `QUORATE_GOLDEN_UPDATE=1 cargo test -p quorate-transport golden` records the bytes of this
//! build.

use std::fmt::Write;
use std::path::Path;

use bytes::Bytes;
use quorate_raft::bootstrap::{ClusterRecord, Probe, ProbeReply};
use quorate_raft::types::{ClusterId, GroupId, NodeId, StartId};
use quorate_transport::{
    ConnectionClass, HandshakeAck, HandshakeRejection, HandshakeResponse, Hello, Identity,
    RejectionCode, StorageIdentity,
};

use crate::support::{bytes_of, frame};

#[test]
fn the_encoding_matches_the_golden_file() {
    let cluster = ClusterId(*b"a cluster's name");
    let from = Identity {
        cluster,
        group: GroupId(0),
        node: NodeId::new(1),
        incarnation: 0x0123_4567_89AB_CDEF,
    };
    let start = StartId { number: 3, value: 0x3333 };
    let to = NodeId::new(2);
    let class = ConnectionClass::Messages;
    let hello = Hello {
        baseline: Default::default(),
        min_version: 1,
        max_version: 1,
        from,
        start,
        to,
        class,
        rolled_back: false,
        probe: None,
    };
    let ack = HandshakeAck {
        baseline: Default::default(),
        version: 1,
        node: to,
        storage: StorageIdentity { incarnation: 0xFEDC, start, rolled_back: false },
    };
    let rejection = HandshakeRejection {
        code: RejectionCode::WrongNode,
        text: "this is n3".to_owned(),
        known_start: None,
    };
    let mut messages = vec![
        ("hello", hello.encode()),
        ("accepted", HandshakeResponse::Accepted(ack).encode()),
        ("rejected", HandshakeResponse::Rejected(rejection).encode()),
        ("empty frame", bytes_of(&[frame(1, Bytes::new())]).to_vec()),
        ("frame", bytes_of(&[frame(2, "a body")]).to_vec()),
    ];
    let probe = Some(Probe { token: 4, members: 5, round: 6, confirm: true });
    let storage = StorageIdentity { rolled_back: true, ..ack.storage };
    messages.extend([
        ("bulk hello", Hello { class: ConnectionClass::Bulk, ..hello }.encode()),
        ("rolled-back hello", Hello { rolled_back: true, ..hello }.encode()),
        ("probe", Hello { probe, ..hello }.encode()),
        ("rolled back", HandshakeResponse::Accepted(HandshakeAck { storage, ..ack }).encode()),
    ]);
    for reply in [
        ProbeReply::Empty { incarnation: 7, init_requested: false },
        ProbeReply::Member(ClusterRecord {
            baseline: Default::default(),
            id: cluster,
            founders: [(to, 8)].into(),
        }),
        ProbeReply::Busy,
        ProbeReply::Mismatch,
    ] {
        messages.push(("probed", HandshakeResponse::Probed(reply).encode()));
    }
    for code in [
        RejectionCode::NoCommonVersion,
        RejectionCode::WrongCluster,
        RejectionCode::WrongGroup,
        RejectionCode::UnknownNode,
        RejectionCode::OtherIncarnation,
        RejectionCode::CheckFailed,
        RejectionCode::StaleStart,
        RejectionCode::WrongCertificate,
        RejectionCode::NoCluster,
    ] {
        let known_start = (code == RejectionCode::StaleStart).then_some(start);
        let rejection = HandshakeRejection { code, text: String::new(), known_start };
        messages.push(("rejected", HandshakeResponse::Rejected(rejection).encode()));
    }
    let mut actual = String::new();
    for (name, bytes) in messages {
        let hex = hex::encode(bytes);
        writeln!(actual, "{name}: {hex}").expect("writing to a string cannot fail");
    }
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden/wire.txt");
    if std::env::var_os("QUORATE_GOLDEN_UPDATE").is_some() {
        std::fs::write(&path, &actual).expect("the file can be written");
    }
    let recorded = std::fs::read_to_string(&path).expect("the recorded bytes are there");
    assert_eq!(
        actual, recorded,
        "the wire format has changed: raise its version, or take the change back"
    );
}
