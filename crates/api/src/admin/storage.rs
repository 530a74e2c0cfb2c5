//! Bodies of `/v1/storage`: the replicated storage settings, and how much the cluster stores.
//!
//! All sizes are logical bytes. They are computed from the uncompressed data, are the same on every
//! node, and differ from the sizes of files.

use serde::{Deserialize, Serialize};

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
}
