//! The part of a node's status that is about its disk and its storage.

use std::time::{Duration, SystemTime};

use quorate_raft::types::{Index, NodeId};

/// The disk of a node, and the maintenance of its storage. Part of
/// [`NodeStatus`](crate::NodeStatus).
///
/// If the state has a file system of its own, the sizes are those of the one with less free space.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct StorageStatus {
    /// The used and the available space together, in bytes, as `df` counts them. It is 0 until the
    /// disk has been measured.
    pub total_bytes: u64,
    /// The space that the node can still use, in bytes.
    pub available_bytes: u64,
    /// The watermark in effect; see [`Config::reserved_bytes`](crate::Config::reserved_bytes).
    pub reserved_bytes: u64,
    /// The time until the disk is full, if it keeps filling at the same rate as during
    /// `trend_period`. `None` if it is not filling.
    pub time_until_full: Option<Duration>,
    /// How long the node has been watching the disk, up to an hour.
    pub trend_period: Duration,
    /// The space needed for a snapshot that the node requires but cannot fit on its disk, in bytes.
    pub snapshot_needs_bytes: Option<u64>,
    /// When the background scrub last finished reading all files.
    pub scrubbed_at: Option<SystemTime>,
    /// The index of the last [compaction](crate::Node::compact_storage) that is complete on this
    /// node, in both the storage and the log.
    pub compacted_index: Index,
    /// The result of the last [verification](crate::Node::verify_storage) since the node started.
    pub verification: Option<Verification>,
}

/// What a node has found in its storage. See [`Node::verify_storage`](crate::Node::verify_storage).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Verification {
    /// The log index at which the state was read.
    pub index: Index,
    /// The size of the files or of the snapshot, in bytes.
    pub bytes: u64,
    /// A hash of the whole state, unless some of it was unreadable. It should be the same on all
    /// nodes.
    pub hash: Option<u64>,
    /// The first error, if a file is damaged or could not be read.
    pub error: Option<String>,
    /// The peers that have reported the same hash so far, in id order.
    pub agrees_with: Vec<NodeId>,
    /// The peers that have reported another hash so far, in id order.
    pub differs_from: Vec<NodeId>,
}

impl Verification {
    /// Whether the hash of `peer` has been compared with this one.
    pub fn has_compared(&self, peer: NodeId) -> bool {
        self.agrees_with.contains(&peer) || self.differs_from.contains(&peer)
    }
}

impl StorageStatus {
    /// Whether the available space is below the watermark.
    pub fn is_space_low(&self) -> bool {
        self.available_bytes < self.reserved_bytes
    }
}
