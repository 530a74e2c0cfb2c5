//! The protobuf encoding in which a node sends its status to a peer.
//!
//! The peer may run another release, so never reuse a tag. Unknown fields are skipped.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use prost::Message;
use quorate_raft::status::Role;
use quorate_raft::types::NodeId;
use quorate_replica::state_machine::DecodeError;

use super::{
    Election, Latency, MAX_ELECTIONS, MAX_METADATA_BYTES, NodeStatus, PeerStatus, StateChecksum,
    StorageStatus, Verification,
};
use crate::error::ConnectionError;

/// Longer strings are truncated when encoding, and rejected when decoding.
const MAX_STRING_BYTES: usize = 1024;
const MAX_PEERS: usize = 64;
/// Fits `MAX_PEERS` peers with strings of the maximum length. Checked first, because an empty peer
/// takes two bytes on the wire and far more in memory.
const MAX_MESSAGE_BYTES: usize = (160 << 10) + MAX_METADATA_BYTES;
/// A role is encoded as its position in this list.
const ROLES: [Role; 4] = [Role::Follower, Role::PreCandidate, Role::Candidate, Role::Leader];

#[derive(Clone, PartialEq, Message)]
struct StatusMessage {
    #[prost(uint64, tag = "1")]
    node: u64,
    #[prost(string, tag = "2")]
    version: String,
    #[prost(string, tag = "3")]
    peer_address: String,
    #[prost(string, optional, tag = "4")]
    api_address: Option<String>,
    #[prost(uint32, tag = "5")]
    role: u32,
    #[prost(bool, tag = "6")]
    voter: bool,
    #[prost(uint32, tag = "7")]
    priority: u32,
    #[prost(bool, tag = "8")]
    avoids_leadership: bool,
    #[prost(bool, tag = "9")]
    removed: bool,
    #[prost(bool, tag = "10")]
    disk_full: bool,
    #[prost(bool, tag = "11")]
    catching_up: bool,
    #[prost(bool, tag = "12")]
    bootstrapping: bool,
    #[prost(uint64, tag = "13")]
    term: u64,
    #[prost(uint64, optional, tag = "14")]
    leader: Option<u64>,
    #[prost(uint64, tag = "15")]
    last_index: u64,
    #[prost(uint64, tag = "16")]
    persisted_index: u64,
    #[prost(uint64, tag = "17")]
    commit_index: u64,
    #[prost(uint64, tag = "18")]
    applied_index: u64,
    #[prost(uint64, tag = "19")]
    base_index: u64,
    #[prost(uint64, tag = "20")]
    snapshot_index: u64,
    #[prost(uint64, optional, tag = "21")]
    lease_us: Option<u64>,
    #[prost(uint64, tag = "22")]
    damaged_entries: u64,
    #[prost(bool, tag = "23")]
    snapshot_lost: bool,
    #[prost(uint64, tag = "24")]
    pending_proposals: u64,
    #[prost(uint64, tag = "25")]
    voters: u64,
    #[prost(uint64, tag = "26")]
    voters_active: u64,
    #[prost(uint64, tag = "27")]
    timer_lag_us: u64,
    #[prost(uint64, tag = "28")]
    divergences: u64,
    #[prost(message, optional, tag = "29")]
    state_checksum: Option<ChecksumMessage>,
    #[prost(uint64, optional, tag = "30")]
    certificate_expiry_s: Option<u64>,
    #[prost(uint64, optional, tag = "31")]
    ca_expiry_s: Option<u64>,
    #[prost(message, optional, tag = "32")]
    fsync_latency: Option<LatencyMessage>,
    #[prost(message, optional, tag = "33")]
    commit_latency: Option<LatencyMessage>,
    #[prost(uint32, optional, tag = "34")]
    feature_level: Option<u32>,
    #[prost(uint32, tag = "35")]
    max_feature_level: u32,
    #[prost(message, repeated, tag = "36")]
    peers: Vec<PeerStatusMessage>,
    #[prost(message, repeated, tag = "37")]
    elections: Vec<ElectionMessage>,
    #[prost(sint64, tag = "38")]
    log_time_offset_ms: i64,
    #[prost(bool, tag = "40")]
    store_damaged: bool,
    #[prost(bytes = "bytes", tag = "41")]
    metadata: Bytes,
    #[prost(message, required, tag = "42")]
    storage: StorageMessage,
}

#[derive(Clone, PartialEq, Message)]
struct StorageMessage {
    #[prost(uint64, tag = "1")]
    total_bytes: u64,
    #[prost(uint64, tag = "2")]
    available_bytes: u64,
    #[prost(uint64, tag = "3")]
    reserved_bytes: u64,
    #[prost(uint64, optional, tag = "4")]
    time_until_full_s: Option<u64>,
    #[prost(uint64, tag = "5")]
    trend_period_s: u64,
    #[prost(uint64, optional, tag = "6")]
    snapshot_needs_bytes: Option<u64>,
    #[prost(uint64, optional, tag = "7")]
    scrubbed_at_s: Option<u64>,
    #[prost(uint64, tag = "8")]
    compacted_index: u64,
    #[prost(message, optional, tag = "9")]
    verification: Option<VerificationMessage>,
}

#[derive(Clone, PartialEq, Message)]
struct VerificationMessage {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    bytes: u64,
    #[prost(fixed64, optional, tag = "3")]
    hash: Option<u64>,
    #[prost(string, optional, tag = "4")]
    error: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
struct ElectionMessage {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "2")]
    leader: u64,
    #[prost(uint64, tag = "3")]
    time_ms: u64,
}

#[derive(Clone, PartialEq, Message)]
struct PeerStatusMessage {
    #[prost(uint64, tag = "1")]
    node: u64,
    #[prost(string, tag = "2")]
    address: String,
    #[prost(bool, tag = "3")]
    connected: bool,
    #[prost(string, optional, tag = "4")]
    last_error: Option<String>,
    #[prost(bool, tag = "5")]
    rejected: bool,
    #[prost(uint64, optional, tag = "6")]
    matched_index: Option<u64>,
    #[prost(uint64, optional, tag = "7")]
    lag_entries: Option<u64>,
    #[prost(uint64, tag = "8")]
    send_failures: u64,
    #[prost(uint64, tag = "9")]
    sent_bytes: u64,
    #[prost(sint64, optional, tag = "10")]
    clock_skew_ms: Option<i64>,
}

#[derive(Clone, PartialEq, Message)]
struct ChecksumMessage {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(fixed64, tag = "2")]
    value: u64,
}

#[derive(Clone, PartialEq, Message)]
struct LatencyMessage {
    #[prost(uint64, tag = "1")]
    p50_us: u64,
    #[prost(uint64, tag = "2")]
    p99_us: u64,
}

impl NodeStatus {
    pub(crate) fn encode(&self) -> Bytes {
        let latency = |latency: Latency| LatencyMessage {
            p50_us: micros(latency.p50),
            p99_us: micros(latency.p99),
        };
        let role =
            (0..).zip(ROLES).find(|(_, role)| *role == self.role).expect("all roles are listed").0;
        let message = StatusMessage {
            node: self.node.get(),
            version: truncated(&self.version),
            peer_address: truncated(&self.peer_address),
            metadata: self.metadata.clone(),
            api_address: self.api_address.as_deref().map(truncated),
            role,
            priority: self.priority.into(),
            leader: self.leader.map(NodeId::get),
            voter: self.voter,
            avoids_leadership: self.avoids_leadership,
            removed: self.removed,
            disk_full: self.disk_full,
            catching_up: self.catching_up,
            bootstrapping: self.bootstrapping,
            term: self.term,
            last_index: self.last_index,
            persisted_index: self.persisted_index,
            commit_index: self.commit_index,
            applied_index: self.applied_index,
            base_index: self.base_index,
            snapshot_index: self.snapshot_index,
            damaged_entries: self.damaged_entries,
            snapshot_lost: self.snapshot_lost,
            store_damaged: self.store_damaged,
            storage: encode_storage(&self.storage),
            pending_proposals: self.pending_proposals,
            voters: self.voters,
            voters_active: self.voters_active,
            divergences: self.divergences,
            lease_us: self.lease.map(micros),
            timer_lag_us: micros(self.timer_lag),
            log_time_offset_ms: self.log_time_offset_ms,
            state_checksum: self
                .state_checksum
                .map(|StateChecksum { index, value }| ChecksumMessage { index, value }),
            certificate_expiry_s: self.certificate_expiry.map(seconds),
            ca_expiry_s: self.ca_expiry.map(seconds),
            fsync_latency: self.fsync_latency.map(latency),
            commit_latency: self.commit_latency.map(latency),
            feature_level: self.feature_level.map(u32::from),
            max_feature_level: self.max_feature_level.into(),
            peers: self.peers.iter().map(encode_peer).collect(),
            elections: self.elections.iter().map(encode_election).collect(),
        };
        message.encode_to_vec().into()
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<NodeStatus, DecodeError> {
        if bytes.len() > MAX_MESSAGE_BYTES {
            return Err(invalid("size"));
        }
        let message =
            StatusMessage::decode(bytes).map_err(|error| DecodeError::new(error.to_string()))?;
        if message.peers.len() > MAX_PEERS {
            return Err(invalid("number of peers"));
        }
        let latency = |latency: LatencyMessage| Latency {
            p50: Duration::from_micros(latency.p50_us),
            p99: Duration::from_micros(latency.p99_us),
        };
        let level = |level| u16::try_from(level).map_err(|_| invalid("feature level"));
        Ok(NodeStatus {
            node: node_id(message.node)?,
            version: bounded(message.version)?,
            peer_address: bounded(message.peer_address)?,
            metadata: message.metadata,
            api_address: message.api_address.map(bounded).transpose()?,
            role: *ROLES.get(message.role as usize).ok_or_else(|| invalid("role"))?,
            priority: u8::try_from(message.priority).map_err(|_| invalid("priority"))?,
            leader: message.leader.map(node_id).transpose()?,
            voter: message.voter,
            avoids_leadership: message.avoids_leadership,
            removed: message.removed,
            disk_full: message.disk_full,
            catching_up: message.catching_up,
            bootstrapping: message.bootstrapping,
            term: message.term,
            last_index: message.last_index,
            persisted_index: message.persisted_index,
            commit_index: message.commit_index,
            applied_index: message.applied_index,
            base_index: message.base_index,
            snapshot_index: message.snapshot_index,
            damaged_entries: message.damaged_entries,
            snapshot_lost: message.snapshot_lost,
            store_damaged: message.store_damaged,
            storage: decode_storage(message.storage)?,
            pending_proposals: message.pending_proposals,
            voters: message.voters,
            voters_active: message.voters_active,
            divergences: message.divergences,
            lease: message.lease_us.map(Duration::from_micros),
            timer_lag: Duration::from_micros(message.timer_lag_us),
            log_time_offset_ms: message.log_time_offset_ms,
            state_checksum: message
                .state_checksum
                .map(|ChecksumMessage { index, value }| StateChecksum { index, value }),
            certificate_expiry: message.certificate_expiry_s.map(time).transpose()?,
            ca_expiry: message.ca_expiry_s.map(time).transpose()?,
            fsync_latency: message.fsync_latency.map(latency),
            commit_latency: message.commit_latency.map(latency),
            feature_level: message.feature_level.map(level).transpose()?,
            max_feature_level: level(message.max_feature_level)?,
            peers: message.peers.into_iter().map(decode_peer).collect::<Result<_, _>>()?,
            // A later release may remember more.
            elections: (message.elections.iter().take(MAX_ELECTIONS))
                .map(decode_election)
                .collect::<Result<_, _>>()?,
        })
    }
}

fn seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

fn time(seconds: u64) -> Result<SystemTime, DecodeError> {
    UNIX_EPOCH.checked_add(Duration::from_secs(seconds)).ok_or_else(|| invalid("time"))
}

fn encode_storage(storage: &StorageStatus) -> StorageMessage {
    StorageMessage {
        total_bytes: storage.total_bytes,
        available_bytes: storage.available_bytes,
        reserved_bytes: storage.reserved_bytes,
        time_until_full_s: storage.time_until_full.map(|time| time.as_secs()),
        trend_period_s: storage.trend_period.as_secs(),
        snapshot_needs_bytes: storage.snapshot_needs_bytes,
        scrubbed_at_s: storage.scrubbed_at.map(seconds),
        compacted_index: storage.compacted_index,
        verification: storage.verification.as_ref().map(|verification| VerificationMessage {
            index: verification.index,
            bytes: verification.bytes,
            hash: verification.hash,
            error: verification.error.as_deref().map(truncated),
        }),
    }
}

fn decode_storage(message: StorageMessage) -> Result<StorageStatus, DecodeError> {
    let verification = |VerificationMessage { index, bytes, hash, error }| {
        Ok(Verification { index, bytes, hash, error: error.map(bounded).transpose()? })
    };
    Ok(StorageStatus {
        total_bytes: message.total_bytes,
        available_bytes: message.available_bytes,
        reserved_bytes: message.reserved_bytes,
        time_until_full: message.time_until_full_s.map(Duration::from_secs),
        trend_period: Duration::from_secs(message.trend_period_s),
        snapshot_needs_bytes: message.snapshot_needs_bytes,
        scrubbed_at: message.scrubbed_at_s.map(time).transpose()?,
        compacted_index: message.compacted_index,
        verification: message.verification.map(verification).transpose()?,
    })
}

fn encode_peer(peer: &PeerStatus) -> PeerStatusMessage {
    PeerStatusMessage {
        node: peer.node.get(),
        address: truncated(&peer.address),
        last_error: peer.last_error.as_ref().map(|error| truncated(&error.message)),
        connected: peer.connected,
        rejected: peer.last_error.as_ref().is_some_and(ConnectionError::is_rejection),
        send_failures: peer.send_failures,
        sent_bytes: peer.sent_bytes,
        matched_index: peer.matched_index,
        lag_entries: peer.lag_entries,
        clock_skew_ms: peer.clock_skew_ms,
    }
}

fn decode_peer(peer: PeerStatusMessage) -> Result<PeerStatus, DecodeError> {
    let last_error = peer.last_error.map(bounded).transpose()?;
    Ok(PeerStatus {
        node: node_id(peer.node)?,
        address: bounded(peer.address)?,
        last_error: last_error.map(|message| ConnectionError { message, rejected: peer.rejected }),
        connected: peer.connected,
        send_failures: peer.send_failures,
        sent_bytes: peer.sent_bytes,
        matched_index: peer.matched_index,
        lag_entries: peer.lag_entries,
        clock_skew_ms: peer.clock_skew_ms,
    })
}

fn encode_election(&Election { term, leader, time_ms }: &Election) -> ElectionMessage {
    ElectionMessage { term, leader: leader.get(), time_ms }
}

fn decode_election(
    &ElectionMessage { term, leader, time_ms }: &ElectionMessage,
) -> Result<Election, DecodeError> {
    Ok(Election { term, leader: node_id(leader)?, time_ms })
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

fn truncated(text: &str) -> String {
    let len = (0..=MAX_STRING_BYTES).rfind(|len| text.is_char_boundary(*len)).unwrap_or(0);
    text[..len].to_owned()
}

fn bounded(text: String) -> Result<String, DecodeError> {
    if text.len() <= MAX_STRING_BYTES { Ok(text) } else { Err(invalid("string length")) }
}

fn node_id(id: u64) -> Result<NodeId, DecodeError> {
    NodeId::checked(id).ok_or_else(|| invalid("node id"))
}

fn invalid(field: &str) -> DecodeError {
    DecodeError::new(format!("invalid {field} in a node status"))
}

#[cfg(test)]
mod tests {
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
            term: 7,
            leader: Some(NodeId::new(2)),
            last_index: 100,
            persisted_index: 99,
            commit_index: 98,
            applied_index: 97,
            base_index: 3,
            snapshot_index: 5,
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
                compacted_index: 5,
                verification: Some(Verification {
                    index: 6,
                    bytes: 50,
                    hash: Some(u64::MAX),
                    error: Some("damaged".to_owned()),
                }),
            },
            pending_proposals: 6,
            voters: 3,
            voters_active: 2,
            timer_lag: Duration::from_millis(9),
            log_time_offset_ms: -8,
            divergences: 1,
            state_checksum: Some(StateChecksum { index: 96, value: 0xfeed }),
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
                matched_index: Some(90),
                lag_entries: Some(10),
                send_failures: 8,
                sent_bytes: 11,
                clock_skew_ms: Some(-7),
            }],
            elections: Vec::new(),
        }
    }

    #[test]
    fn encoding_is_stable() {
        let expected = "\
            08021205302e312e301a03623a312203623a322803300138464001480150015801600168077002786480\
            0163880162900161980103a00105a80180ea30b00104b80101c00106c80103d00102d801a846e00101ea\
            010b086011edfe000000000000f00180a4a7da06f80180e6fe890782020508401080018a020608800810\
            8010900201980202a2021e08011203613a3118012207726566757365642801305a380a4008480b500d\
            b0020fc00201ca02067261636b2037d202280864101e180a200728083028380940054a160806103219ff\
            ffffffffffffff220764616d61676564";
        assert_eq!(hex::encode(sample().encode()), expected);
        assert_eq!(NodeStatus::decode(hex::decode(expected).unwrap().into()), Ok(sample()));
    }

    #[test]
    fn elections_are_encoded() {
        let elections = vec![Election { term: 7, leader: NodeId::new(2), time_ms: 9 }];
        let status = NodeStatus { elections, ..sample() };
        assert!(hex::encode(status.encode()).contains("aa0206080710021809"));
        assert_eq!(NodeStatus::decode(status.encode()), Ok(status));
    }

    /// Nodes of different releases can read each other's status.
    #[test]
    fn unknown_fields_are_skipped_and_missing_ones_are_empty() {
        let field_100 = [0xa0, 0x06, 1];
        assert_eq!(
            NodeStatus::decode([&sample().encode()[..], &field_100].concat().into()),
            Ok(sample())
        );
        let only_the_id = NodeStatus::decode(Bytes::from_static(&[0x08, 2])).unwrap();
        assert_eq!(
            (only_the_id.node, only_the_id.leader, only_the_id.term),
            (NodeId::new(2), None, 0)
        );
    }

    /// Protobuf cannot detect a cut between two fields; the frame's length and checksum do that.
    #[test]
    fn truncated_input_never_decodes_to_the_original() {
        let bytes = sample().encode();
        for len in 0..bytes.len() {
            assert_ne!(NodeStatus::decode(bytes.slice(..len)), Ok(sample()), "cut at {len}");
        }
    }

    #[test]
    fn values_out_of_range_are_rejected() {
        type Change = fn(&mut StatusMessage);
        let changes: [(&str, Change); 10] = [
            ("node id", |message| message.node = 0),
            ("node id", |message| message.leader = Some(u64::MAX)),
            ("node id", |message| message.peers[0].node = 0),
            ("role", |message| message.role = 4),
            ("priority", |message| message.priority = 256),
            ("feature level", |message| message.feature_level = Some(1 << 16)),
            ("time", |message| message.ca_expiry_s = Some(u64::MAX)),
            ("string length", |message| message.version = "x".repeat(MAX_STRING_BYTES + 1)),
            ("number of peers", |message| {
                message.peers = vec![message.peers[0].clone(); MAX_PEERS + 1]
            }),
            ("size", |message| {
                message.peers = vec![PeerStatusMessage::default(); MAX_MESSAGE_BYTES]
            }),
        ];
        for (field, change) in changes {
            let mut message = StatusMessage::decode(sample().encode()).unwrap();
            change(&mut message);
            assert_eq!(NodeStatus::decode(message.encode_to_vec().into()), Err(invalid(field)));
        }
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
        let decoded = NodeStatus::decode(status.encode()).unwrap();
        assert_eq!(decoded.peers[0].address, "€".repeat(MAX_STRING_BYTES / 3));
    }
}
