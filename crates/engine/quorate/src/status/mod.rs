//! The status and the metrics of a node, as plain data.

mod codec;
mod elections;
mod storage;

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
#[cfg(feature = "prometheus")]
pub use prometheus_client::registry::Registry as MetricsRegistry;
use quorate_raft::entry::Membership;
pub use quorate_raft::level::Level;
use quorate_raft::status::Role;
use quorate_raft::types::{EntryId, Index, NodeId, Term};
use quorate_replica::replica::Replica;
pub use quorate_replica::status::Histogram;
use quorate_replica::status::ReplicaMetrics;
use tokio::sync::watch;

pub(crate) use self::elections::merge_elections;
pub use self::elections::{Election, MAX_ELECTIONS};
pub use self::storage::{StorageStatus, Verification};
use crate::error::StatusError;
use crate::net::address_book::AddressBook;
pub use crate::telemetry::metrics::Metrics;

/// The largest value for [`Node::set_metadata`](crate::Node::set_metadata), in bytes.
#[doc(hidden)]
pub const MAX_METADATA_BYTES: usize = 256 << 10;
const QUIESCED: &str = "the cluster is quiesced. Stop all nodes and start them with the new release, or \
                        continue with `quorate cluster resume`";
/// A sole voter's lease never expires, so the status needs a cap.
const MAX_REPORTED_LEASE: Duration = Duration::from_secs(3_600);

/// The status of a node. Returned by [`Node::status`](crate::Node::status), which has an example.
///
/// Log indices start at 1, so an index of 0 means "before the first entry".
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct NodeStatus {
    /// The id of the node.
    pub node: NodeId,
    /// The version of Quorate that the node runs.
    pub version: String,
    /// The address at which peers reach the node.
    pub peer_address: String,
    /// The value of [`NodeBuilder::api_address`](crate::NodeBuilder::api_address).
    pub api_address: Option<String>,
    /// The last value of [`Node::set_metadata`](crate::Node::set_metadata); empty after a start.
    #[cfg_attr(feature = "serde", serde(with = "byte_list"))]
    #[doc(hidden)]
    pub metadata: Bytes,
    /// The Raft role of the node.
    pub role: Role,
    /// Whether the node is a voter rather than a learner. A promotion shows only once its joint
    /// consensus is over: until then, a new voter cannot make up for the loss of an old one.
    pub voter: bool,
    /// The value of [`Config::priority`](crate::Config::priority). It is 0 after the node has
    /// stepped down because of a stall or lost entries, or has lost the election of a leadership
    /// transfer, until it leads again or restarts.
    pub priority: u8,
    /// Whether the node is avoiding leadership: for a while after stepping down because it was too
    /// slow, or while its store is damaged.
    pub avoids_leadership: bool,
    /// Whether the node knows that it was removed from the cluster. It can then be stopped.
    pub removed: bool,
    /// Whether the disk is full. The node neither accepts proposals nor leads until space is
    /// available.
    pub disk_full: bool,
    /// Whether the node started from an empty data directory or an older copy of one. It does not
    /// vote or count towards a quorum until it has received an entry that the other voters
    /// committed without it.
    pub catching_up: bool,
    /// Whether the node has an empty data directory and is waiting to form or find its cluster.
    pub bootstrapping: bool,
    /// The current term.
    pub term: Term,
    /// The leader, if the node knows one.
    pub leader: Option<NodeId>,
    /// The index of the last entry in the log.
    pub last_index: Index,
    /// The index of the last entry that is durable on this node.
    pub persisted_index: Index,
    /// The index of the last entry that the node knows to be committed.
    pub commit_index: Index,
    /// The index of the last entry that the state machine has applied.
    pub applied_index: Index,
    /// The index of the last compacted entry. The log starts after it.
    pub base_index: Index,
    /// The index of the last entry that the latest snapshot covers.
    pub snapshot_index: Index,
    /// The time left on the leader lease, if the node holds one. Capped at one hour.
    pub lease: Option<Duration>,
    /// The number of damaged entries that peers have yet to resend. Until they are repaired, the
    /// node does not lead and acknowledges no later entries.
    pub damaged_entries: u64,
    /// Whether the node has lost the snapshot that its log builds on, and is waiting for one from a
    /// peer.
    pub snapshot_lost: bool,
    /// Whether damage has been found in the storage of the node's [`OnDisk`](crate::OnDisk) state
    /// machine. Operations that need the damaged data fail on this node, until it has repaired the
    /// storage from its peers.
    pub store_damaged: bool,
    /// The free disk space, and the maintenance of the storage.
    pub storage: StorageStatus,
    /// The number of proposals from local callers that have no reply yet.
    pub pending_proposals: u64,
    /// The number of voters, according to this node's log. During a change, this counts the smaller
    /// of the two sets. Before you stop an old voter, wait until the new node itself reports
    /// [`voter`](Self::voter).
    pub voters: u64,
    /// On the leader, the number of voters that responded within the election timeout, including
    /// itself. Zero on other nodes.
    pub voters_active: u64,
    /// On the leader, how overdue the state machine's earliest timer is. Zero on other nodes.
    pub timer_lag: Duration,
    /// On the leader, how far log time is ahead of the wall clocks of a quorum, in milliseconds. It
    /// is negative while log time ignores a forward jump of the clocks; see
    /// [`Node::confirm_time`](crate::Node::confirm_time). Zero on other nodes.
    pub log_time_offset_ms: i64,
    /// How often the replies, the digest or a verification of this node were found to differ from
    /// those of a peer. The node's log says which.
    pub divergences: u64,
    /// A checksum of the applied state, once the node has applied an entry since it started.
    pub state_checksum: Option<StateChecksum>,
    /// When the node's certificate expires, if it uses TLS.
    pub certificate_expiry: Option<SystemTime>,
    /// When the CA that signed the node's certificate expires, if that is known.
    pub ca_expiry: Option<SystemTime>,
    /// The fsync latency over the last few minutes of activity, if there has been any.
    pub fsync_latency: Option<Latency>,
    /// The commit latency of local proposals over the last five to ten seconds, if there were any.
    pub commit_latency: Option<Latency>,
    /// The feature level of the state machine, once the node has applied an entry since it started.
    pub feature_level: Option<u16>,
    /// The highest feature level that the node supports.
    pub max_feature_level: u16,
    /// The other members, as this node sees them.
    pub peers: Vec<PeerStatus>,
    /// Up to 100 elections that the node has won or heard of, newest first. They are kept in
    /// memory, and a node that restarts gets them from its peers.
    pub elections: Vec<Election>,
    /// The progress of the replay after a start: how many entries of the log at startup are not
    /// applied yet. The newest ones wait for a leader to confirm that they are committed.
    pub entries_to_replay: u64,
    /// How long each stage of the node has been without progress.
    pub stalls: Stalls,
    /// Why the node accepts no commands, if it is part of a full-stop upgrade.
    #[doc(hidden)]
    pub upgrade: Option<String>,
}

/// For each stage of a node, how long it has had work and completed none. Part of [`NodeStatus`].
///
/// A leader whose log or state machine is stalled steps down, if other nodes can take over. For the
/// links to peers, see [`PeerStatus::unacknowledged`].
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Stalls {
    /// Writes to the log, and reads of it for followers.
    pub log: Duration,
    /// Applying committed entries, including the reads that it needs.
    pub apply: Duration,
    /// The running checkpoint of a state on disk.
    pub checkpoint: Duration,
    /// The time after which a stage counts as stalled: four election timeouts. The limit for a
    /// checkpoint is 15 times as long, because it reports no progress.
    pub limit: Duration,
}

impl Stalls {
    /// Returns the name of the first stage that is stalled, and its time without progress.
    pub fn stalled(&self) -> Option<(&'static str, Duration)> {
        let Stalls { log, apply, checkpoint, limit } = *self;
        let stages = [("log", log, 1), ("apply", apply, 1), ("checkpoint", checkpoint, 15)];
        let mut stalled =
            stages.into_iter().filter(|(_, age, factor)| *age > limit.saturating_mul(*factor));
        stalled.next().map(|(stage, age, _)| (stage, age))
    }
}

/// One node's view of a peer. Part of [`NodeStatus`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct PeerStatus {
    /// The id of the peer.
    pub node: NodeId,
    /// The address that this node connects to.
    pub address: String,
    /// Whether the connection is up.
    pub connected: bool,
    /// Why the connection is down, once an attempt has failed.
    pub last_error: Option<crate::error::ConnectionError>,
    /// On the leader, the index of the last entry that the peer is known to have.
    pub matched_index: Option<Index>,
    /// On the leader, the number of entries that the peer is missing.
    pub lag_entries: Option<u64>,
    /// The number of messages to the peer that were dropped.
    pub send_failures: u64,
    /// The number of bytes sent to the peer.
    pub sent_bytes: u64,
    /// On the leader, how far the peer's wall clock is ahead, in milliseconds. Negative if it is
    /// behind.
    pub clock_skew_ms: Option<i64>,
    /// The time since the peer last confirmed that it receives this node's messages. The peer
    /// confirms every second, and after five seconds of silence the node reconnects. Zero while
    /// disconnected.
    pub unacknowledged: Duration,
}

/// A member of the cluster. Returned by [`Node::members`](crate::Node::members).
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Member {
    /// The id of the member.
    pub node: NodeId,
    /// Its peer address (`host:port`). A node that has just joined may not know it yet.
    pub address: Option<String>,
    /// Whether it is a voter rather than a learner, as in [`NodeStatus::voter`].
    pub voter: bool,
}

impl Member {
    pub(crate) fn list(membership: &Membership, addresses: &AddressBook) -> Vec<Member> {
        let voters = established_voters(membership);
        let member = |node| Member {
            node,
            address: addresses.address(membership, node).map(str::to_owned),
            voter: voters.contains(&node),
        };
        membership.members().into_iter().map(member).collect()
    }
}

/// One member's entry in the result of [`Node::cluster_status`](crate::Node::cluster_status).
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct MemberStatus {
    /// The id of the member.
    pub node: NodeId,
    /// The address at which peers reach the member.
    pub address: String,
    /// The status that the member reported, or the reason why there is none.
    pub status: Result<NodeStatus, StatusError>,
}

/// A checksum of all replies up to a log index. Nodes that report different values for the same
/// index have diverged, unless a release has changed a reply without a new feature level.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct StateChecksum {
    /// The index of the last entry that the checksum covers.
    pub index: Index,
    /// The checksum.
    pub value: u64,
}

/// Latency percentiles, each rounded up to a power of two of microseconds.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Latency {
    /// The median.
    pub p50: Duration,
    /// The 99th percentile.
    pub p99: Duration,
}

impl Latency {
    /// Returns the percentiles of a histogram, or `None` if it is empty.
    pub fn of(histogram: &Histogram) -> Option<Latency> {
        let percentile = |percent: u64| {
            let rank = (histogram.count() * percent).div_ceil(100).max(1);
            let mut seen = 0;
            let bucket = histogram.buckets.iter().position(|count| {
                seen += count;
                seen >= rank
            })?;
            Some(Duration::from_micros(Histogram::bound_us(bucket).unwrap_or(u64::MAX)))
        };
        Some(Latency { p50: percentile(50)?, p99: percentile(99)? })
    }
}

/// What the event loop publishes for other threads.
#[derive(Clone, Debug)]
pub(crate) struct Published {
    pub(crate) status: NodeStatus,
    pub(crate) members: Vec<Member>,
    pub(crate) is_membership_committed: bool,
    /// The last entry of the log.
    pub(crate) last: EntryId,
    pub(crate) replica: ReplicaMetrics,
    /// The last index of the newest snapshot or checkpoint that a backup can use.
    pub(crate) snapshot_through: Index,
}

/// The parts of the status that the application provides.
pub(crate) struct NodeInfo {
    pub(crate) peer_address: String,
    pub(crate) api_address: Option<String>,
    pub(crate) metadata: watch::Receiver<Bytes>,
    pub(crate) max_feature_level: u16,
}

impl NodeStatus {
    /// Returns whether the node considers itself the leader.
    ///
    /// A deposed leader may not know it yet, so do not use this for mutual exclusion.
    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }

    /// Fills in what the replica knows, and leaves the rest empty.
    pub(crate) fn new(info: &NodeInfo, replica: &Replica) -> NodeStatus {
        let status = replica.status();
        let members = replica.raft().membership();
        let voters = established_voters(&members);
        let raft = &status.raft;
        let active_peers = raft
            .peers
            .iter()
            .filter(|peer| voters.contains(&peer.node) && peer.recently_active)
            .count() as u64;
        NodeStatus {
            node: raft.node,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            peer_address: info.peer_address.clone(),
            api_address: info.api_address.clone(),
            metadata: info.metadata.borrow().clone(),
            role: raft.role,
            voter: voters.contains(&raft.node),
            priority: raft.health.priority,
            avoids_leadership: raft.health.in_cooldown,
            removed: replica.is_removed(),
            disk_full: raft.paused,
            catching_up: replica.raft().is_rolled_back(),
            bootstrapping: false,
            term: raft.term,
            leader: raft.leader,
            last_index: raft.last.index,
            persisted_index: raft.persisted,
            commit_index: raft.commit,
            applied_index: status.applied_through,
            base_index: raft.base.index,
            snapshot_index: raft.snapshot.index,
            lease: raft.lease_left_us.map(|us| Duration::from_micros(us).min(MAX_REPORTED_LEASE)),
            damaged_entries: raft.damaged_entries,
            snapshot_lost: raft.snapshot_lost,
            store_damaged: replica.raft().is_state_damaged(),
            storage: StorageStatus::default(),
            pending_proposals: status.pending_len as u64,
            voters: voters.len() as u64,
            voters_active: if raft.role == Role::Leader { active_peers + 1 } else { 0 },
            timer_lag: Duration::from_millis(status.timer_late_ms),
            log_time_offset_ms: raft.log_time_offset_ms,
            divergences: 0,
            state_checksum: None,
            certificate_expiry: None,
            ca_expiry: None,
            fsync_latency: None,
            commit_latency: None,
            feature_level: Some(status.level.machine).filter(|level| *level > 0),
            max_feature_level: info.max_feature_level,
            peers: Vec::new(),
            elections: Vec::new(),
            entries_to_replay: replica.entries_to_replay(),
            stalls: Stalls::default(),
            upgrade: replica.is_quiesced().then(|| QUIESCED.to_owned()),
        }
    }
}

/// The voters that a status reports. Operators wait for a new voter before they stop another node,
/// and a joint membership needs a majority of both sets (thesis 4.3), so the smaller one counts.
fn established_voters(membership: &Membership) -> &BTreeSet<NodeId> {
    let Membership { voters: new, voters_outgoing: old, .. } = membership;
    if membership.is_joint() && old.len() <= new.len() { old } else { new }
}

/// Serializes `Bytes` like a `Vec<u8>`. With the feature `serde` of `bytes`, Tokio could not start
/// to compile before serde has.
#[cfg(feature = "serde")]
mod byte_list {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &Bytes, out: S) -> Result<S::Ok, S::Error> {
        out.collect_seq(bytes)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(source: D) -> Result<Bytes, D::Error> {
        Vec::deserialize(source).map(Bytes::from)
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::quorum::has_quorum;

    use super::*;

    #[test]
    fn a_cluster_that_reports_three_voters_survives_the_loss_of_one() {
        let two = Membership::from_voters([1, 2].map(NodeId::new));
        let three = Membership::from_voters([1, 2, 3].map(NodeId::new));
        let shrinking = Membership { voters_outgoing: three.voters.clone(), ..two.clone() };
        let growing = Membership { voters_outgoing: two.voters.clone(), ..three.clone() };
        for membership in [two, growing, three, shrinking] {
            let survives = has_quorum(&membership, |voter| voter != NodeId::new(1));
            assert_eq!(established_voters(&membership).len() == 3, survives, "{membership:?}");
        }
    }
}
