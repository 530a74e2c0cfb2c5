//! The status of a node: plain data for `/v1/cluster`, the metrics and the command line, and its encoding for peers.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_raft::status::{Role, Status};
use quorate_raft::types::NodeId;
use quorate_replica::status::{Histogram, ReplicaMetrics, ReplicaStatus};

/// The upper bound in microseconds of the bucket that holds this percentile; 0 without durations.
pub(crate) fn percentile_us(histogram: &Histogram, percent: u64) -> u64 {
    let wanted = (histogram.count() * percent).div_ceil(100);
    let mut seen = 0;
    let found = histogram.buckets.iter().position(|count| {
        seen += count;
        seen > 0 && seen >= wanted
    });
    found.map_or(0, |n| Histogram::bound_us(n).unwrap_or(u64::MAX))
}

/// Returns the numeric code of a Raft role, as used in metrics and in status messages.
pub(crate) fn role_number(role: Role) -> u64 {
    match role {
        Role::Follower => 0,
        Role::PreCandidate => 1,
        Role::Candidate => 2,
        Role::Leader => 3,
    }
}

/// The number of voters that answered the leader within the election timeout, including the leader. 0 on other nodes.
fn voters_active(raft: &Status) -> u64 {
    let active = raft.peers.iter().filter(|peer| peer.voter && peer.recently_active).count() as u64;
    if raft.role == Role::Leader { active + 1 } else { 0 }
}

/// The status of a node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeStatus {
    /// The id of the node.
    pub node: u64,
    /// The version of Quorate that the node runs.
    pub version: String,
    /// The address at which peers reach the node.
    pub peer_address: String,
    /// The address for clients, if the application gave one.
    pub api_address: String,
    /// The Raft role of the node.
    pub role: Role,
    /// Whether the node is a voter.
    pub voter: bool,
    /// The priority of the node as a leader, from 0 to 100.
    pub priority: u64,
    /// Whether the node avoids the leadership for a while, after it stepped down as an unhealthy leader.
    pub rests: bool,
    /// Whether the node knows that it was removed from the cluster. If so, it can be stopped.
    pub removed: bool,
    /// Whether the node's disk is full. The node accepts no proposals and does not lead until there is disk space.
    pub disk_full: bool,
    /// Whether the node started from an empty data directory or an older copy. It neither votes nor counts in quorums until the other voters have
    /// committed a new entry without it, and it holds that entry.
    pub behind: bool,
    /// Whether the node has an empty data directory and waits for the other initial members to form or name a cluster.
    pub bootstrapping: bool,
    /// The current term.
    pub term: u64,
    /// The known leader; 0 for none.
    pub leader: u64,
    /// The index of the last entry in the node's log.
    pub last_index: u64,
    /// The index of the last entry that is durable on the node's disk.
    pub persisted_index: u64,
    /// The index of the last entry that the node knows to be committed.
    pub commit_index: u64,
    /// The index of the last entry that the node's state machine has applied.
    pub applied_index: u64,
    /// The index of the last compacted entry. The node's log begins after this index.
    pub base_index: u64,
    /// The index of the last entry that the node's newest snapshot covers; 0 without a snapshot.
    pub snapshot_index: u64,
    /// The remaining time of the node's leader lease in milliseconds; 0 without a lease.
    pub lease_ms: u64,
    /// The number of damaged entries on the node's disk that peers have not sent again yet. Until all are repaired, the node does not lead and
    /// acknowledges no later entry.
    pub damaged_entries: u64,
    /// Whether the node has lost the snapshot that its log continues from. A peer must send a new snapshot.
    pub state_lost: bool,
    /// The number of proposals of local callers that wait for an answer.
    pub pending: u64,
    /// The number of voters, according to the node's log.
    pub voters: u64,
    /// The number of voters that answered this leader within the election timeout, including the leader. 0 on other nodes.
    pub voters_active: u64,
    /// How late the timer of the state machine is, in milliseconds. Only a leader knows it; otherwise 0.
    pub timer_late_ms: u64,
    /// How often the node's state differed from the state of a peer.
    pub divergences: u64,
    /// The applied index to which `state_checksum` belongs; 0 if the node has applied nothing since its start.
    pub checksum_index: u64,
    /// A checksum of the results of all commands up to `checksum_index`. Nodes with different checksums at the same index have diverged.
    pub state_checksum: u64,
    /// When the node's certificate expires, in seconds since the Unix epoch; 0 without TLS.
    pub certificate_expiry_s: u64,
    /// When the CA that signed the node's certificate expires, in seconds since the Unix epoch; 0 without TLS or if unknown.
    pub ca_expiry_s: u64,
    /// The median fsync duration in the last minutes, in microseconds (upper bound of the histogram bucket).
    pub fsync_p50_us: u64,
    /// The 99th percentile of the fsync duration in the last minutes, in microseconds.
    pub fsync_p99_us: u64,
    /// The median commit latency of local proposals in the last ten seconds, in microseconds (upper bound of the histogram bucket); 0 without
    /// proposals.
    pub commit_p50_us: u64,
    /// The 99th percentile of the commit latency of local proposals in the last ten seconds, in microseconds.
    pub commit_p99_us: u64,
    /// The feature level of the node's state; 0 if the node has applied nothing since its start, or does not report the level.
    pub feature_level: u64,
    /// The highest feature level that the node says it supports; 0 if the node does not report the level.
    pub max_feature_level: u64,
    /// The other nodes, as this node sees them.
    pub peers: Vec<PeerStatus>,
}

/// The node's status and the replica's metrics, as the main loop publishes them for other threads.
#[derive(Clone, Debug)]
pub(crate) struct Published {
    pub(crate) status: NodeStatus,
    pub(crate) replica: ReplicaMetrics,
}

/// The status of a peer, as this node sees it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PeerStatus {
    /// The id of the peer.
    pub node: u64,
    /// The address to which this node connects.
    pub address: String,
    /// Whether the link is connected.
    pub connected: bool,
    /// Why the link to the peer is not connected; empty while it is connected.
    pub last_error: String,
    /// Whether the last connection reached the peer, but one side rejected the other's identity or certificate.
    pub rejected: bool,
    /// The last entry that the peer is known to have. Only a leader knows it; otherwise 0.
    pub matched_index: u64,
    /// The number of entries that the peer lacks. Only a leader knows it; otherwise 0.
    pub lag_entries: u64,
    /// Dropped messages to the peer.
    pub send_failures: u64,
    /// The number of bytes sent to the peer.
    pub sent_bytes: u64,
    /// How far the peer's wall clock is ahead of this node's, in milliseconds. Only a leader knows it.
    pub clock_skew_ms: Option<i64>,
}

/// The result of asking one member for its status.
#[derive(Clone, Debug)]
pub struct MemberStatus {
    /// The id of the member.
    pub node: u64,
    /// The address at which peers reach the member.
    pub address: String,
    /// The status of the member, or the reason why it is not available.
    pub status: Result<NodeStatus, crate::error::StatusError>,
}

/// The version of the format in which a `NodeStatus` is sent to peers.
const VERSION: u8 = 1;
/// The size limit for each string in an encoded `NodeStatus`, in bytes. A longer string is cut.
const MAX_TEXT_BYTES: usize = 1024;
/// The cap on the remaining lease time in a status. It is needed because the lease is infinite in a cluster with a single voter.
const MAX_LEASE_MS_SHOWN: u64 = 3_600_000;
/// The largest number of peers in a status.
const MAX_PEERS_LEN: u64 = 64;

impl NodeStatus {
    /// Updates the status to the current state of the node.
    pub(crate) fn now(
        self,
        replica: &ReplicaStatus,
        fsync: &Histogram,
        peers: Vec<PeerStatus>,
    ) -> NodeStatus {
        NodeStatus {
            role: replica.raft.role,
            priority: u64::from(replica.raft.health.priority),
            rests: replica.raft.health.in_cooldown,
            disk_full: replica.raft.paused,
            behind: replica.raft.rolled_back,
            term: replica.raft.term.0,
            leader: replica.raft.leader.map_or(0, NodeId::get),
            last_index: replica.raft.last.index.0,
            persisted_index: replica.raft.persisted.0,
            commit_index: replica.raft.commit.0,
            applied_index: replica.applied_through.0,
            base_index: replica.raft.base.index.0,
            snapshot_index: replica.raft.snapshot.index.0,
            lease_ms: replica.raft.lease_left_us.map_or(0, |us| (us / 1_000).min(MAX_LEASE_MS_SHOWN)),
            damaged_entries: replica.raft.damaged_entries,
            state_lost: replica.raft.snapshot_lost,
            pending: replica.pending_len as u64,
            voters_active: voters_active(&replica.raft),
            timer_late_ms: replica.timer_late_ms,
            fsync_p50_us: percentile_us(fsync, 50),
            fsync_p99_us: percentile_us(fsync, 99),
            feature_level: u64::from(replica.level.machine),
            peers,
            ..self
        }
    }

    /// Encodes the status for a peer.
    pub(crate) fn encode(&self) -> Bytes {
        let mut status = self.clone();
        let mut out = BytesMut::with_capacity(512);
        out.put_u8(VERSION);
        out.put_u64_le(role_number(self.role));
        status.fields().put(&mut out);
        out.put_u64_le(self.peers.len() as u64);
        for peer in &mut status.peers {
            out.put_u8(u8::from(peer.clock_skew_ms.is_some()));
            out.put_i64_le(peer.clock_skew_ms.unwrap_or(0));
            peer.fields().put(&mut out);
        }
        out.freeze()
    }

    /// Decodes the status of a peer. Unknown fields are skipped, and missing ones are empty, because the peer may run another release.
    pub(crate) fn decode(mut bytes: Bytes) -> Result<NodeStatus, String> {
        let version = bytes.try_get_u8().map_err(short)?;
        if version != VERSION {
            return Err(format!("status version {version}, this node speaks {VERSION}"));
        }
        let role = take_number(&mut bytes)?;
        let roles = [Role::Follower, Role::PreCandidate, Role::Candidate, Role::Leader];
        let role = roles.into_iter().find(|known| role_number(*known) == role).ok_or("an unknown role")?;
        let mut status = NodeStatus { role, ..NodeStatus::default() };
        status.fields().take(&mut bytes)?;
        let count = take_number(&mut bytes)?;
        if count > MAX_PEERS_LEN {
            return Err(format!("{count} peers, the limit is {MAX_PEERS_LEN}"));
        }
        for _ in 0..count {
            let known = bytes.try_get_u8().map_err(short)? != 0;
            let skew_ms = bytes.try_get_i64_le().map_err(short)?;
            let mut peer = PeerStatus { clock_skew_ms: known.then_some(skew_ms), ..PeerStatus::default() };
            peer.fields().take(&mut bytes)?;
            status.peers.push(peer);
        }
        Ok(status)
    }

    /// Returns the status fields in wire order, in one list for each type. For compatibility, add a new field only at the end of a list.
    fn fields(&mut self) -> Fields<'_> {
        Fields {
            texts: vec![&mut self.version, &mut self.peer_address, &mut self.api_address],
            numbers: vec![
                &mut self.node,
                &mut self.term,
                &mut self.leader,
                &mut self.last_index,
                &mut self.persisted_index,
                &mut self.commit_index,
                &mut self.applied_index,
                &mut self.base_index,
                &mut self.snapshot_index,
                &mut self.lease_ms,
                &mut self.pending,
                &mut self.fsync_p50_us,
                &mut self.fsync_p99_us,
                &mut self.priority,
                &mut self.damaged_entries,
                &mut self.feature_level,
                &mut self.max_feature_level,
                &mut self.voters,
                &mut self.voters_active,
                &mut self.timer_late_ms,
                &mut self.divergences,
                &mut self.commit_p50_us,
                &mut self.commit_p99_us,
                &mut self.checksum_index,
                &mut self.state_checksum,
                &mut self.certificate_expiry_s,
                &mut self.ca_expiry_s,
            ],
            flags: vec![
                &mut self.voter,
                &mut self.rests,
                &mut self.state_lost,
                &mut self.removed,
                &mut self.disk_full,
                &mut self.behind,
                &mut self.bootstrapping,
            ],
        }
    }
}

impl PeerStatus {
    fn fields(&mut self) -> Fields<'_> {
        Fields {
            texts: vec![&mut self.address, &mut self.last_error],
            numbers: vec![
                &mut self.node,
                &mut self.matched_index,
                &mut self.lag_entries,
                &mut self.send_failures,
                &mut self.sent_bytes,
            ],
            flags: vec![&mut self.connected, &mut self.rejected],
        }
    }
}

/// The fields of a status, grouped by type for encoding. On the wire, each list is preceded by its length.
struct Fields<'a> {
    texts: Vec<&'a mut String>,
    numbers: Vec<&'a mut u64>,
    flags: Vec<&'a mut bool>,
}

impl Fields<'_> {
    fn put(self, out: &mut BytesMut) {
        out.put_u64_le(self.texts.len() as u64);
        for text in self.texts {
            let mut len = text.len().min(MAX_TEXT_BYTES);
            while !text.is_char_boundary(len) {
                len -= 1;
            }
            out.put_u64_le(len as u64);
            out.put_slice(&text.as_bytes()[..len]);
        }
        out.put_u64_le(self.numbers.len() as u64);
        self.numbers.into_iter().for_each(|number| out.put_u64_le(*number));
        out.put_u64_le(self.flags.len() as u64);
        self.flags.into_iter().for_each(|flag| out.put_u8(u8::from(*flag)));
    }

    fn take(self, bytes: &mut Bytes) -> Result<(), String> {
        take_list(bytes, self.texts, take_text)?;
        take_list(bytes, self.numbers, take_number)?;
        take_list(bytes, self.flags, |bytes| Ok(bytes.try_get_u8().map_err(short)? != 0))
    }
}

fn take_list<T>(
    bytes: &mut Bytes,
    fields: Vec<&mut T>,
    take: impl Fn(&mut Bytes) -> Result<T, String>,
) -> Result<(), String> {
    let mut fields = fields.into_iter();
    for _ in 0..take_number(bytes)? {
        let value = take(bytes)?;
        if let Some(field) = fields.next() {
            *field = value;
        }
    }
    Ok(())
}

fn take_text(bytes: &mut Bytes) -> Result<String, String> {
    let len = usize::try_from(take_number(bytes)?).unwrap_or(usize::MAX);
    if len > MAX_TEXT_BYTES || len > bytes.len() {
        return Err(format!("a text of {len} bytes in a status"));
    }
    String::from_utf8(bytes.split_to(len).to_vec()).map_err(|_| "a text that is not UTF-8".to_string())
}

fn take_number(bytes: &mut Bytes) -> Result<u64, String> {
    bytes.try_get_u64_le().map_err(short)
}

#[allow(clippy::needless_pass_by_value)] // `map_err` passes the error by value.
fn short(error: bytes::TryGetError) -> String {
    format!("a status that ends early: {error}")
}

#[cfg(test)]
mod tests {
    use super::{Fields, NodeStatus, PeerStatus};
    use bytes::BytesMut;
    use quorate_raft::status::Role;

    fn sample() -> NodeStatus {
        NodeStatus {
            node: 2,
            version: "0.1.0".into(),
            peer_address: "127.0.0.1:7491".into(),
            api_address: "http://127.0.0.1:7490".into(),
            role: Role::Leader,
            voter: true,
            removed: true,
            disk_full: true,
            behind: true,
            bootstrapping: true,
            term: 7,
            leader: 2,
            last_index: 100,
            persisted_index: 99,
            commit_index: 98,
            applied_index: 97,
            base_index: 3,
            snapshot_index: 5,
            lease_ms: 800,
            pending: 3,
            voters: 3,
            voters_active: 2,
            timer_late_ms: 9,
            divergences: 1,
            checksum_index: 96,
            state_checksum: 0xfeed,
            certificate_expiry_s: 1_800_000_000,
            ca_expiry_s: 1_900_000_000,
            fsync_p50_us: 64,
            fsync_p99_us: 512,
            commit_p50_us: 1_024,
            commit_p99_us: 2_048,
            feature_level: 1,
            max_feature_level: 2,
            priority: 70,
            rests: true,
            damaged_entries: 4,
            state_lost: true,
            peers: vec![PeerStatus {
                node: 1,
                last_error: "connection refused".into(),
                clock_skew_ms: Some(-7),
                rejected: true,
                ..PeerStatus::default()
            }],
        }
    }

    #[test]
    fn a_status_survives_the_wire_and_a_newer_nodes_longer_one_is_understood() {
        let bytes = sample().encode();
        assert_eq!(NodeStatus::decode(bytes.clone()), Ok(sample()));
        let longer = [bytes.as_ref(), b"a field of the future"].concat();
        assert_eq!(NodeStatus::decode(longer.into()), Ok(sample()));
    }

    #[test]
    fn every_cut_of_a_status_is_an_error_and_no_panic() {
        let bytes = sample().encode();
        for len in 0..bytes.len() {
            assert!(NodeStatus::decode(bytes.slice(..len)).is_err(), "cut at {len}");
        }
    }

    /// Nodes of two releases can read the status of each other.
    #[test]
    fn unknown_fields_are_skipped_and_missing_ones_are_empty() {
        let (mut one, mut two, mut three) = (1, 2, 3);
        let mut out = BytesMut::new();
        Fields { texts: vec![], numbers: vec![&mut one, &mut two], flags: vec![&mut true] }.put(&mut out);
        let mut bytes = out.freeze();
        Fields { texts: vec![], numbers: vec![&mut three], flags: vec![] }.take(&mut bytes).unwrap();
        assert_eq!((three, bytes.len()), (1, 0));
    }
}
