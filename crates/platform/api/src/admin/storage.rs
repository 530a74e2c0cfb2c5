//! Bodies of `/v1/storage`: the replicated storage settings, and how much the cluster stores.
//!
//! Except in [`NodeStorage`], sizes are logical bytes. They are computed from the uncompressed data, are the same on every
//! node, and differ from the sizes of files.

use serde::{Deserialize, Serialize};

use crate::cluster::NodeId;

/// The storage quota and the retention of the feed.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct StorageSettings {
    /// The size of all definitions, instances and histories at which the cluster stops accepting new
    /// instances and definitions, in bytes.
    pub quota_bytes: u64,
    /// How long the feed keeps an event, in milliseconds.
    pub feed_max_age_ms: u64,
    /// The maximum size of the feed, in bytes. Above it, the machine with the largest share loses
    /// its oldest events.
    pub feed_max_bytes: u64,
}

impl Default for StorageSettings {
    /// A quota of 100 GiB, and a feed of at most 7 days and 4 GiB.
    fn default() -> StorageSettings {
        StorageSettings {
            quota_bytes: 100 << 30,
            feed_max_age_ms: 7 * 24 * 60 * 60 * 1_000,
            feed_max_bytes: 4 << 30,
        }
    }
}

/// The body of `PUT /v1/storage`. An absent field keeps its value.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct StorageChange {
    /// The new storage quota, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota_bytes: Option<u64>,
    /// How long the feed is to keep an event, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub feed_max_age_ms: Option<u64>,
    /// The new maximum size of the feed, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub feed_max_bytes: Option<u64>,
}

/// The response to `GET /v1/storage` and `PUT /v1/storage`.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct StorageUsage {
    /// The current settings.
    pub settings: StorageSettings,
    /// The size of all definitions, instances and histories, in bytes. The quota limits it.
    pub used_bytes: u64,
    /// The size of the events in the feed, in bytes.
    pub feed_bytes: u64,
    /// Whether so many disks are almost full that the cluster refuses new instances and definitions.
    pub watermark_reached: bool,
    /// The number of purged instances whose data is hidden, but waits for the next compaction.
    pub pending_purges: u64,
    /// Whether a compaction is removing deleted data from the replicated state.
    pub compacting: bool,
    /// The log index at which that last ended, or 0. Each node then rewrites its files, and reports
    /// this index as its `compacted_index` when it is done.
    pub compaction_index: u64,
}

/// The response to `POST /v1/storage/verify` and `POST /v1/storage/compact`.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct MaintenanceStarted {
    /// The log index of the request.
    pub index: u64,
}

/// The disk and the files of one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct NodeStorage {
    /// The size of its file system, in bytes.
    pub total_bytes: u64,
    /// The free space that the node can use, in bytes.
    pub available_bytes: u64,
    /// The watermark: with less free space than this, the node counts as almost full.
    pub reserved_bytes: u64,
    /// The seconds until the disk is full, if it keeps filling as it has in the last hour.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub full_in_s: Option<u64>,
    /// Present while the node lacks the disk space for a snapshot that it needs: the bytes
    /// required.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_needs_bytes: Option<u64>,
    /// When the background scrub last finished reading all files, in milliseconds since the Unix
    /// epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scrubbed_ms: Option<u64>,
    /// The `compaction_index` of the last compaction that is complete on this node, or 0.
    pub compacted_index: u64,
    /// The result of the last `POST /v1/storage/verify` since the node started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verification: Option<Verification>,
}

/// What a node has found when it read its whole state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Verification {
    /// The log index at which it has read the state.
    pub index: u64,
    /// The size of its files, in bytes.
    pub bytes: u64,
    /// A hash of the state, which is the same on all nodes: 16 hex digits. Absent if some of the
    /// state was unreadable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
    /// The first error, if a file is damaged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The state of the continuous backup.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct BackupStatus {
    /// The newest moment whose state can be restored, in milliseconds since the Unix epoch. Absent
    /// until the first base backup is complete, and if the archive has vanished or is forked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restorable_until_ms: Option<u64>,
    /// When the leader last found all objects that a restore of the newest moment needs, in
    /// milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checked_at_ms: Option<u64>,
    /// The time since which each of those objects has been read back and found intact, in
    /// milliseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_back_at_ms: Option<u64>,
    /// How many bytes of a new base backup remain to be uploaded.
    #[serde(default)]
    pub unsent_bytes: u64,
    /// How many bytes the running check has yet to read back.
    #[serde(default)]
    pub unread_bytes: u64,
    /// The index of the last log entry that was uploaded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archived_index: Option<u64>,
    /// Whether entries are missing from the archive, and no new base backup has been uploaded
    /// since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_gap: bool,
    /// The voters that have no `backup.url`. The backup stops while one of them is the leader.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes_without_url: Vec<NodeId>,
    /// Why the last check, upload or expiry has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
