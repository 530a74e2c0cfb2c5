//! Server settings. [`ServerConfig`] mirrors `quorate.toml`: one field per section.
//!
//! - `sections`: the settings, with their documentation and defaults
//! - `value`: how sizes, durations, lists and secrets are written
//! - `load`: merges the file, environment variables and flags
//! - `validate`: range checks, and rules that span several settings
//! - `reference`: lists the settings, for `quorate config dump` and `docs/reference/settings.md`
//! - `memory`: divides `limits.memory` among the caches and buffers
//! - `oidc`, `backup_url`: parsers of single settings
//! - `identity`: the node's id, certificates and advertised addresses
//!
//! To add a setting, add a documented field and its default in `sections`. Everything else is
//! derived from that.

mod backup_url;
mod error;
mod identity;
mod load;
mod memory;
pub(crate) mod oidc;
mod reference;
mod sections;
mod validate;
mod value;

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

pub(crate) use self::backup_url::{InvalidUrl, Location};
pub use self::error::{ConfigError, InvalidSetting, missing};
pub(crate) use self::identity::host_and_port;
pub use self::load::{Origin, Override};
pub(crate) use self::memory::EMBEDDED_MEMORY_BYTES;
pub use self::reference::EffectiveSetting;
pub use self::sections::{
    AccessSettings, AdvertiseSettings, BackupSettings, ClusterSettings, LimitSettings,
    ListenSettings, LogFormat, LogSettings, MemberSettings, NodeSettings, OidcSettings,
    ReadSettings, StorageSettings, TimeoutSettings, TlsSettings, TraceSettings,
};
pub(crate) use self::validate::parse_log_filter;

/// The settings of a server. The default is a single-node cluster on loopback addresses.
///
/// Use [`ServerConfig::load`] to read settings as `quorate server` does, or change the defaults:
///
/// ```
/// let mut config = quorate_server::ServerConfig::default();
/// config.listen.api = "127.0.0.1:8080".to_owned();
/// config.validate()?;
/// # Ok::<(), quorate_server::ConfigError>(())
/// ```
///
/// Serializing a `ServerConfig` masks its secrets.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ServerConfig {
    /// This node's id and data directory.
    pub node: NodeSettings,
    /// How the node bootstraps or joins a cluster.
    pub cluster: ClusterSettings,
    /// The addresses the node listens on.
    pub listen: ListenSettings,
    /// The addresses others use to reach the node.
    pub advertise: AdvertiseSettings,
    /// Encryption.
    pub tls: TlsSettings,
    /// Access control.
    pub access: AccessSettings,
    /// Single sign-on.
    pub oidc: OidcSettings,
    /// The state on disk.
    pub storage: StorageSettings,
    /// Continuous backups.
    pub backup: BackupSettings,
    /// Resource limits.
    pub limits: LimitSettings,
    /// Timeouts.
    pub timeouts: TimeoutSettings,
    /// Linearizable reads.
    pub reads: ReadSettings,
    /// Logging.
    pub log: LogSettings,
    /// Trace export.
    pub traces: TraceSettings,
    /// For tests only: gives a new cluster a clock that is frozen at this Unix time, in
    /// milliseconds, until a request advances it. Such a cluster needs this at every start.
    ///
    /// It is not a setting, so that no file or environment variable can turn it on.
    #[serde(skip)]
    pub test_clock_start_ms: Option<u64>,
    /// The source of each setting that is not at its default, by key.
    #[serde(skip)]
    origins: BTreeMap<String, Origin>,
}

/// A restart replays the commands since the last checkpoint, and this many take about a second.
const CHECKPOINT_COMMANDS: u64 = 250_000;

impl ServerConfig {
    /// Returns the settings of a single node that shares its host with your program.
    ///
    /// It has no listener for clients, listens for peers on a free loopback port, and uses log
    /// segments of 8 MiB and a watermark (`storage.reserved_space`) of 64 MiB.
    pub fn embedded(data_dir: impl Into<PathBuf>) -> ServerConfig {
        let mut config = ServerConfig::default();
        config.node.data_dir = data_dir.into();
        config.listen.api = "off".to_owned();
        config.listen.peer = "127.0.0.1:0".to_owned();
        config.limits.segment_bytes = 8 << 20;
        config.storage.reserved_space = Some(64 << 20);
        config
    }

    /// Returns the settings of the underlying [`quorate::Node`].
    pub fn node_config(&self) -> quorate::Config {
        let ServerConfig { node, storage, limits, timeouts, reads, .. } = self;
        let mut config = quorate::Config::default();
        config.priority = node.priority;
        config.max_command_bytes = limits.max_command_bytes;
        config.max_inbox_len = limits.max_inbox_len;
        config.max_inbox_bytes = limits.queue_bytes();
        config.max_pending_bytes = limits.queue_bytes();
        config.max_uncommitted_bytes = limits.queue_bytes();
        config.max_window_bytes = limits.queue_bytes();
        config.max_unsaved_bytes = limits.unsaved_bytes();
        config.scrub_bytes_per_second = storage.scrub_rate;
        config.reserved_bytes = storage.reserved_space;
        // Until the node knows what the archive has, the backup may need the whole log.
        config.retain_log = self.backup.url.is_some();
        config.min_snapshot_entries = CHECKPOINT_COMMANDS;
        config.segment_bytes = limits.segment_bytes;
        config.min_snapshot_log_bytes = limits.min_snapshot_log_bytes;
        config.snapshot_send_bytes_per_second = limits.snapshot_send_bytes_per_second;
        config.max_clock_skew = limits.max_clock_skew;
        config.max_clock_leap = limits.max_clock_leap;
        config.election_timeout = timeouts.election;
        config.heartbeat = timeouts.heartbeat;
        // The server forms its own groups, because some commands need an entry to themselves.
        config.pack_proposals = false;
        config.proposal_timeout = timeouts.proposal;
        config.read_timeout = timeouts.read;
        config.max_clock_drift_percent = reads.max_clock_drift_percent;
        config.read_mode = reads.mode;
        config
    }
}
