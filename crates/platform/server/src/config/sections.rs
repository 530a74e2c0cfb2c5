//! The sections of `quorate.toml`.
//!
//! Users read the doc comments of these fields in `docs/reference/settings.md` and in `GET
//! /v1/config`, so they refer to other settings by key.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use quorate::ReadMode;
use serde::{Deserialize, Serialize};

use super::value::{self, List, Mode, Optional, OptionalSize, Secret, Size, TextList, Time};

/// The `[node]` section.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct NodeSettings {
    /// The id of this node, starting at 1. With `tls.certs`, it defaults to the id in the node's
    /// certificate. A node that joins receives its id from the cluster, and its data directory
    /// keeps it.
    pub id: u64,
    /// The directory that holds the log and the state.
    pub data_dir: PathBuf,
    /// Leadership priority, from 0 to 100. A node with priority 0 leads only if no other node can.
    /// After it has failed as leader, a node reports 0 until it leads again or restarts.
    pub priority: u8,
    /// The commands and the background work to skip because they panic. Copy the value from the
    /// last lines of a stopped node's log. Must be the same on all nodes.
    #[serde(with = "List")]
    pub skip: Vec<String>,
}

impl Default for NodeSettings {
    fn default() -> Self {
        Self {
            id: 1,
            data_dir: "./quorate-data".into(),
            priority: quorate::Config::default().priority,
            skip: Vec::new(),
        }
    }
}

/// The `[cluster]` section.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ClusterSettings {
    /// The name of the cluster, such as `production`, which the console and the CLI show, and which
    /// clients can require. Up to 63 ASCII letters, digits, `.`, `_` or `-`. Set the same on all
    /// nodes. It is not secret, and not part of a backup.
    #[serde(with = "Optional")]
    pub name: Option<String>,
    /// Prevents a node from joining the wrong cluster. Must be the same on all nodes, except those
    /// that join with a certificate. The default is `quorate`.
    #[serde(serialize_with = "value::mask")]
    pub token: String,
    /// The initial members, including this node. Must be the same on all of them. Each is a table
    /// with `id`, `peer` and optionally `api`, or, in a flag or variable, `ID=PEER[/API]`. If empty,
    /// this node is the only one. `quorate cluster init` forms a cluster from these members.
    #[serde(with = "List")]
    pub members: Vec<MemberSettings>,
    /// The peer addresses of members of an existing cluster to join. It is enough that one of them
    /// responds. If this node is in the list and no other is in a cluster yet, the listed nodes are
    /// the initial members, with the ids 1, 2, 3 and so on.
    #[serde(with = "List")]
    pub join: Vec<String>,
}

impl fmt::Debug for ClusterSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        value::debug_masked(self, f)
    }
}

impl Default for ClusterSettings {
    fn default() -> Self {
        Self { name: None, token: "quorate".to_owned(), members: Vec::new(), join: Vec::new() }
    }
}

/// One entry of `cluster.members`.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table with `id`, `peer` and optionally `api`")]
pub struct MemberSettings {
    /// The node id, starting at 1.
    pub id: u64,
    /// The `host:port` that other nodes connect to.
    pub peer: String,
    /// The `host:port` that clients connect to.
    pub api: Option<String>,
}

/// The `[listen]` section.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ListenSettings {
    /// The `host:port` to listen on for clients. Port 0 picks a free port, and with `off` only
    /// clients in the same process reach the node. If `cluster.members` has a client address for
    /// this node, that is the default.
    pub api: String,
    /// The `host:port` to listen on for other nodes. If `cluster.members` lists this node, its peer
    /// address is the default.
    pub peer: String,
    /// Additional names to accept in the `Host` header, such as that of a load balancer. IP
    /// addresses and `localhost` are always accepted.
    #[serde(with = "List")]
    pub hosts: Vec<String>,
    /// Allows listening on non-loopback addresses without TLS.
    pub insecure: bool,
}

impl ListenSettings {
    pub(crate) fn has_api(&self) -> bool {
        self.api != "off"
    }
}

impl Default for ListenSettings {
    fn default() -> Self {
        Self {
            api: "127.0.0.1:7480".to_owned(),
            peer: "127.0.0.1:7481".to_owned(),
            hosts: Vec::new(),
            insecure: false,
        }
    }
}

/// The `[advertise]` section. It is needed in a container, or when listening on `0.0.0.0`, unless
/// `cluster.members` has the addresses.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct AdvertiseSettings {
    /// The `host:port` that clients connect to, if it differs from `listen.api`. Port 0 means the
    /// listen port.
    #[serde(with = "Optional")]
    pub api: Option<String>,
    /// The `host:port` that other nodes connect to, if it differs from `listen.peer`. Port 0 means
    /// the listen port.
    #[serde(with = "Optional")]
    pub peer: Option<String>,
}

/// The `[tls]` section.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct TlsSettings {
    /// A directory with `ca.crt`, `tls.crt` and `tls.key`, as created by `quorate cert`. Enables
    /// TLS for clients and peers.
    #[serde(with = "Optional")]
    pub certs: Option<PathBuf>,
}

/// The `[access]` section.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct AccessSettings {
    /// Names of client certificates that always have the operator role. Requires `tls.certs`.
    #[serde(with = "List")]
    pub operators: Vec<String>,
}

/// The `[oidc]` section: single sign-on with OpenID Connect. It should be the same on all nodes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct OidcSettings {
    /// The URL of the provider, exactly as in the `iss` claim of its tokens. Enables single sign-on,
    /// and requires `tls.certs`.
    #[serde(with = "Optional")]
    pub issuer: Option<String>,
    /// The id of the client that you have registered with the provider. Tokens with this audience
    /// are accepted.
    pub client_id: String,
    /// The secret of that client, if it has one. It is only sent to the provider.
    #[serde(with = "Secret")]
    pub client_secret: Option<String>,
    /// Further audiences to accept, such as that of the access tokens of your services.
    #[serde(with = "TextList")]
    pub audiences: Vec<String>,
    /// The scopes that the console and `quorate login` request. With `offline_access`, most
    /// providers let them renew a session.
    #[serde(with = "List")]
    pub scopes: Vec<String>,
    /// Further parameters for the provider's sign-in page, as `NAME=VALUE`. Some providers renew a
    /// session only with `prompt=consent`, and Google also needs `access_type=offline`.
    #[serde(with = "TextList")]
    pub authorization_parameters: Vec<String>,
    /// The claim with the name that histories show beside the issuer and the subject.
    pub name_claim: String,
    /// The claim with the groups of a user. Dots select nested objects, as in `realm_access.roles`.
    pub groups_claim: String,
    /// The roles of each group, as `GROUP=ROLE`, such as `support=proposer:order`. The group `*` is
    /// everyone who can sign in.
    #[serde(with = "TextList")]
    pub roles: Vec<String>,
    /// While a node cannot fetch the provider's keys, it trusts its cached copy up to this age.
    /// After that, it rejects the provider's tokens.
    #[serde(with = "Time")]
    pub max_key_age: Duration,
}

impl fmt::Debug for OidcSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        value::debug_masked(self, f)
    }
}

impl Default for OidcSettings {
    fn default() -> Self {
        Self {
            issuer: None,
            client_id: String::new(),
            client_secret: None,
            audiences: Vec::new(),
            scopes: ["openid", "profile", "email"].map(str::to_owned).into(),
            authorization_parameters: Vec::new(),
            name_claim: "email".to_owned(),
            groups_claim: "groups".to_owned(),
            roles: Vec::new(),
            max_key_age: Duration::from_secs(60 * 60),
        }
    }
}

/// The `[storage]` section. The quota and the retention of the feed are replicated, and so are not
/// here: see `quorate storage`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct StorageSettings {
    /// How much of the log and the store is read each second in the background, to find damage early.
    #[serde(with = "Size")]
    pub scrub_rate: u64,
    /// The watermark: the free disk space below which the cluster refuses new instances, so that
    /// space is left to finish work and to delete. If unset, a tenth of the disk, and at most
    /// 4 GiB.
    #[serde(with = "OptionalSize")]
    pub reserved_space: Option<u64>,
}

impl Default for StorageSettings {
    fn default() -> Self {
        Self { scrub_rate: quorate::Config::default().scrub_bytes_per_second, reserved_space: None }
    }
}

/// The `[backup]` section. It should be the same on all nodes, because the leader uploads.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct BackupSettings {
    /// Where the cluster continuously backs itself up: `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX`,
    /// `az://CONTAINER/PREFIX`, or a directory that all nodes share. Credentials come from the
    /// provider's environment variables, such as `AWS_ACCESS_KEY_ID`.
    #[serde(with = "Optional")]
    pub url: Option<String>,
    /// How often the new part of the log is uploaded. A restore can lose about this much.
    #[serde(with = "Time")]
    pub interval: Duration,
    /// The maximum time between two base backups. A restore replays the log since the last one.
    #[serde(with = "Time")]
    pub base_interval: Duration,
    /// How often the leader checks that a restore would work. Each check lists the whole archive.
    #[serde(with = "Time")]
    pub check_interval: Duration,
    /// How far back a restore can go. Older data is deleted after each check.
    #[serde(with = "Time")]
    pub retention: Duration,
}

impl Default for BackupSettings {
    fn default() -> Self {
        const DAY: Duration = Duration::from_secs(24 * 60 * 60);
        Self {
            url: None,
            interval: Duration::from_secs(5),
            base_interval: DAY,
            check_interval: Duration::from_secs(600),
            retention: 7 * DAY,
        }
    }
}

/// The `[limits]` section. Sizes are in bytes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct LimitSettings {
    /// The memory for which the node sizes its caches and buffers. It is not a hard limit, and may
    /// differ between nodes. If unset, the memory of the container or the host, from 128 MiB up to
    /// 1 GiB; inside another program, 256 MiB.
    #[serde(with = "OptionalSize")]
    pub memory: Option<u64>,
    /// Maximum number of client connections. Lowered automatically to fit the open file limit.
    pub max_connections: usize,
    /// Maximum number of concurrent requests on one HTTP/2 connection.
    pub max_streams: u32,
    /// Maximum size of a request body. Larger requests get status 413.
    #[serde(with = "Size")]
    pub max_body_bytes: usize,
    /// Maximum number of requests in progress. One client can use at most half.
    pub max_requests: usize,
    /// Maximum number of long-running requests, such as watches, batches and waiting polls. One
    /// client can use at most half.
    pub max_waiting_requests: usize,
    /// Maximum size of a command in the log. Must be the same on all nodes.
    #[serde(with = "Size")]
    pub max_command_bytes: usize,
    /// Maximum number of inputs queued for the node's event loop.
    pub max_inbox_len: usize,
    /// Size of one log segment file: at least twice `limits.max_command_bytes`, plus 64 KiB.
    #[serde(with = "Size")]
    pub segment_bytes: u64,
    /// A checkpoint is taken, and the log is compacted, when the log has grown by this much.
    #[serde(with = "Size")]
    pub min_snapshot_log_bytes: u64,
    /// Rate limit for sending snapshots to other nodes.
    #[serde(with = "Size")]
    pub snapshot_send_bytes_per_second: u64,
    /// How far the timestamp of an entry may be from the clocks of a quorum.
    #[serde(with = "Time")]
    pub max_clock_skew: Duration,
    /// The largest forward clock jump that log time follows without a confirmation.
    #[serde(with = "Time")]
    pub max_clock_leap: Duration,
}

impl Default for LimitSettings {
    fn default() -> Self {
        let node = quorate::Config::default();
        Self {
            memory: None,
            max_connections: 4_096,
            max_streams: 256,
            max_body_bytes: 2 << 20,
            max_requests: 32_768,
            max_waiting_requests: 16_384,
            max_command_bytes: node.max_command_bytes,
            max_inbox_len: node.max_inbox_len,
            segment_bytes: node.segment_bytes,
            min_snapshot_log_bytes: node.min_snapshot_log_bytes,
            snapshot_send_bytes_per_second: node.snapshot_send_bytes_per_second,
            max_clock_skew: node.max_clock_skew,
            max_clock_leap: node.max_clock_leap,
        }
    }
}

/// The `[timeouts]` section.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct TimeoutSettings {
    /// How long a follower waits without hearing from a leader before it starts an election. The
    /// actual wait is randomized, up to twice this value.
    #[serde(with = "Time")]
    pub election: Duration,
    /// Interval between a leader's heartbeats. At most a third of `timeouts.election`.
    #[serde(with = "Time")]
    pub heartbeat: Duration,
    /// How long a proposal waits for its result. After a timeout, it may still be applied.
    #[serde(with = "Time")]
    pub proposal: Duration,
    /// How long a linearizable read waits for confirmation from a quorum.
    #[serde(with = "Time")]
    pub read: Duration,
    /// How long a client has to send request headers, and how long a connection may stay idle.
    #[serde(with = "Time")]
    pub header: Duration,
    /// How long a client has to send a request body.
    #[serde(with = "Time")]
    pub body: Duration,
    /// How long a client has to read each MiB of a response.
    #[serde(with = "Time")]
    pub response: Duration,
    /// How long a node keeps serving after SIGTERM or SIGINT while `/readyz` fails, so that load
    /// balancers can stop sending requests before the port closes. With `0s` it stops immediately.
    #[serde(with = "Time")]
    pub drain: Duration,
    /// How long shutdown waits for requests in progress, after `timeouts.drain`.
    #[serde(with = "Time")]
    pub shutdown: Duration,
}

impl Default for TimeoutSettings {
    fn default() -> Self {
        let node = quorate::Config::default();
        Self {
            election: node.election_timeout,
            heartbeat: node.heartbeat,
            proposal: node.proposal_timeout,
            read: node.read_timeout,
            header: Duration::from_secs(30),
            body: Duration::from_secs(30),
            response: Duration::from_secs(30),
            // Covers a load balancer that checks every second and needs three failures.
            drain: Duration::from_secs(5),
            shutdown: Duration::from_secs(10),
        }
    }
}

/// The `[reads]` section.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ReadSettings {
    /// How the leader confirms a linearizable read: `read_index` asks a quorum, and `lease` saves
    /// that round trip by relying on bounded clock drift.
    #[serde(with = "Mode")]
    pub mode: ReadMode,
    /// With leases, how much faster one node's clock may run than another's, from 1 to 100 percent.
    pub max_clock_drift_percent: u64,
}

impl Default for ReadSettings {
    fn default() -> Self {
        let max_clock_drift_percent = quorate::Config::default().max_clock_drift_percent;
        Self { mode: ReadMode::ReadIndex, max_clock_drift_percent }
    }
}

/// The `[log]` section. It takes effect through [`init_telemetry`](crate::init_telemetry).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct LogSettings {
    /// One of `off`, `error`, `warn`, `info`, `debug` and `trace`, or a filter such as
    /// `quorate=debug,info`.
    pub level: String,
    /// Either `text`, or `json` for one JSON object per line.
    #[serde(deserialize_with = "value::variant")]
    pub format: LogFormat,
}

impl Default for LogSettings {
    fn default() -> Self {
        Self { level: "info".to_owned(), format: LogFormat::Text }
    }
}

/// The value of `log.format`.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum LogFormat {
    /// Human-readable lines.
    Text,
    /// One JSON object per line.
    Json,
}

/// The `[traces]` section. It takes effect through [`init_telemetry`](crate::init_telemetry).
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct TraceSettings {
    /// The base URL of an OTLP/HTTP receiver, such as `http://127.0.0.1:4318`. Overrides
    /// `OTEL_EXPORTER_OTLP_ENDPOINT`.
    #[serde(with = "Optional")]
    pub endpoint: Option<String>,
    /// Traces one in this many API requests that have no `traceparent` header. With 0, none are
    /// traced unless `OTEL_TRACES_SAMPLER` is set.
    pub sample_one_in: u64,
}
