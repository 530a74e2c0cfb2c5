//! The encoding in which a node sends its status to a peer.
//!
//! The peer may run another release, so a new field is an `Option` at the end of its table.

use bytes::{Bytes, BytesMut};
use quorate_replica::state_machine::DecodeError;
use quorate_replica::wire::fixed::{Reader, Wire, Writer, wire};

use super::{
    Election, Latency, MAX_ELECTIONS, MAX_METADATA_BYTES, NodeStatus, PeerStatus, Stalls,
    StateChecksum, StorageStatus, Verification,
};
use crate::error::ConnectionError;

/// Longer strings are truncated when encoding, and rejected when decoding.
const MAX_STRING_BYTES: usize = 1024;
const MAX_PEERS: usize = 64;

wire! { extensible struct NodeStatus {
    node, version, peer_address, api_address, metadata, role, voter, priority, avoids_leadership,
    removed, disk_full, catching_up, bootstrapping, term, leader, last_index, persisted_index,
    commit_index, applied_index, base_index, snapshot_index, lease, damaged_entries, snapshot_lost,
    store_damaged, storage, pending_proposals, voters, voters_active, timer_lag, log_time_offset_ms,
    divergences, state_checksum, certificate_expiry, ca_expiry, fsync_latency, commit_latency,
    feature_level, max_feature_level, peers, elections, entries_to_replay, stalls, upgrade
} }

wire! { extensible struct PeerStatus {
    node, address, connected, last_error, matched_index, lag_entries, send_failures, sent_bytes,
    clock_skew_ms, unacknowledged
} }

wire! { extensible struct StorageStatus {
    total_bytes, available_bytes, reserved_bytes, time_until_full, trend_period,
    snapshot_needs_bytes, scrubbed_at, compacted_index, verification
} }

wire! { extensible struct Verification { index, bytes, hash, error, agrees_with, differs_from } }
wire! { extensible struct Stalls { log, apply, checkpoint, limit } }
wire! { extensible struct Election { term, leader, time_ms } }
wire! { extensible struct StateChecksum { index, value } }
wire! { extensible struct Latency { p50, p99 } }
wire! { extensible struct ConnectionError { message, rejected } }

impl NodeStatus {
    pub(crate) fn encode(mut self) -> Bytes {
        for text in self.strings_mut() {
            let len = (0..=MAX_STRING_BYTES).rfind(|len| text.is_char_boundary(*len));
            text.truncate(len.unwrap_or(0));
        }
        let mut out = Writer(BytesMut::new());
        out.put(&self);
        out.0.freeze()
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<NodeStatus, DecodeError> {
        let mut status: NodeStatus = Reader(bytes).take()?;
        if status.peers.len() > MAX_PEERS
            || status.metadata.len() > MAX_METADATA_BYTES
            || status.strings_mut().iter().any(|text| text.len() > MAX_STRING_BYTES)
        {
            return Err(DecodeError::new("a part of a node status is too large"));
        }
        // A later release may remember more.
        status.elections.truncate(MAX_ELECTIONS);
        Ok(status)
    }

    fn strings_mut(&mut self) -> Vec<&mut String> {
        let mut strings = vec![&mut self.version, &mut self.peer_address];
        strings.extend(self.api_address.as_mut());
        strings.extend(self.upgrade.as_mut());
        strings.extend(self.storage.verification.as_mut().and_then(|found| found.error.as_mut()));
        for peer in &mut self.peers {
            strings.push(&mut peer.address);
            strings.extend(peer.last_error.as_mut().map(|error| &mut error.message));
        }
        strings
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::types::{Index, Term};
    use std::time::{Duration, SystemTime, UNIX_EPOCH};

    use quorate_raft::status::Role;
    use quorate_raft::types::NodeId;

    use super::*;

    fn sample() -> NodeStatus {
        let latency = |us| {
            Some(Latency { p50: Duration::from_micros(us), p99: Duration::from_micros(2 * us) })
        };
        NodeStatus {
            node: NodeId::new(2),
            version: "0.1.0".into(),
            peer_address: "b:1".into(),
            metadata: "rack 7".into(),
            api_address: Some("b:2".into()),
            role: Role::Leader,
            voter: true,
            priority: 70,
            avoids_leadership: true,
            removed: true,
            disk_full: true,
            catching_up: true,
            bootstrapping: true,
            upgrade: None,
            term: Term(7),
            leader: Some(NodeId::new(2)),
            last_index: Index(100),
            persisted_index: Index(99),
            commit_index: Index(98),
            applied_index: Index(97),
            base_index: Index(3),
            snapshot_index: Index(5),
            lease: Some(Duration::from_millis(800)),
            damaged_entries: 4,
            snapshot_lost: true,
            store_damaged: true,
            storage: StorageStatus {
                total_bytes: 100,
                available_bytes: 30,
                reserved_bytes: 10,
                time_until_full: Some(Duration::from_secs(7)),
                trend_period: Duration::from_secs(8),
                snapshot_needs_bytes: Some(40),
                scrubbed_at: Some(UNIX_EPOCH + Duration::from_secs(9)),
                compacted_index: Index(5),
                verification: Some(Verification {
                    index: Index(6),
                    bytes: 50,
                    hash: Some(u64::MAX),
                    error: Some("damaged".to_owned()),
                    agrees_with: vec![NodeId::new(1)],
                    differs_from: vec![NodeId::new(3)],
                }),
            },
            pending_proposals: 6,
            voters: 3,
            voters_active: 2,
            timer_lag: Duration::from_millis(9),
            log_time_offset_ms: -8,
            divergences: 1,
            state_checksum: Some(StateChecksum { index: Index(96), value: 0xfeed }),
            certificate_expiry: Some(UNIX_EPOCH + Duration::from_secs(1_800_000_000)),
            ca_expiry: Some(UNIX_EPOCH + Duration::from_secs(1_900_000_000)),
            fsync_latency: latency(64),
            commit_latency: latency(1_024),
            feature_level: Some(1),
            max_feature_level: 2,
            peers: vec![PeerStatus {
                node: NodeId::new(1),
                address: "a:1".into(),
                connected: true,
                last_error: Some(ConnectionError { message: "refused".into(), rejected: true }),
                matched_index: Some(Index(90)),
                lag_entries: Some(10),
                send_failures: 8,
                sent_bytes: 11,
                clock_skew_ms: Some(-7),
                unacknowledged: Duration::from_millis(12),
            }],
            stalls: Stalls { apply: Duration::from_secs(13), ..Stalls::default() },
            elections: vec![Election { term: Term(7), leader: NodeId::new(2), time_ms: 9 }],
            entries_to_replay: 3,
        }
    }

    #[test]
    fn encoding_is_stable() {
        let bytes = sample().encode();
        assert_eq!(hex::encode(&bytes), include_str!("../../golden/status.txt").trim_end());
        assert_eq!(NodeStatus::decode(bytes), Ok(sample()));
    }

    #[test]
    fn a_status_round_trips_through_serde() {
        let json = serde_json::to_value(sample()).unwrap();
        assert_eq!([&json["node"], &json["term"], &json["applied_index"]], [2, 7, 97]);
        assert_eq!(json["role"], "leader");
        assert_eq!(serde_json::from_value::<NodeStatus>(json).unwrap(), sample());
    }

    #[test]
    fn ids_are_validated_when_they_are_deserialized() {
        let text = r#"[3,"000102030405060708090a0b0c0d0eff"]"#;
        let parse = |text: &str| serde_json::from_str::<(NodeId, crate::ClusterId)>(text);
        assert_eq!(serde_json::to_string(&parse(text).unwrap()).unwrap(), text);
        let error = |from, to| parse(&text.replace(from, to)).unwrap_err().to_string();
        assert!(error("[3", "[0").starts_with("a node id must be"));
        assert!(error("ff", "f").starts_with("a cluster id must be"));
    }

    #[test]
    fn values_out_of_range_are_rejected() {
        for status in [
            NodeStatus { version: "x".repeat(MAX_STRING_BYTES + 1), ..sample() },
            NodeStatus { peers: vec![sample().peers[0].clone(); MAX_PEERS + 1], ..sample() },
            NodeStatus { metadata: vec![0; MAX_METADATA_BYTES + 1].into(), ..sample() },
        ] {
            let mut out = Writer(BytesMut::new());
            out.put(&status);
            let error = NodeStatus::decode(out.0.freeze()).unwrap_err();
            assert!(error.to_string().contains("too large"), "{error}");
        }
        assert!(Reader(Bytes::from_static(&[0xff; 8])).take::<SystemTime>().is_err());
    }

    #[test]
    fn long_strings_are_truncated_so_that_the_largest_status_decodes() {
        let mut status = sample();
        let long = "€".repeat(MAX_STRING_BYTES);
        let peer = PeerStatus {
            address: long.clone(),
            last_error: Some(ConnectionError { message: long, rejected: false }),
            ..status.peers[0].clone()
        };
        status.peers = vec![peer; MAX_PEERS];
        status.metadata = vec![0; MAX_METADATA_BYTES].into();
        status.elections = vec![status.elections[0]; MAX_ELECTIONS];
        let decoded = NodeStatus::decode(status.encode()).unwrap();
        assert_eq!(decoded.peers[0].address, "€".repeat(MAX_STRING_BYTES / 3));
    }
}
