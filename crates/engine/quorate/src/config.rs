//! [`Config`]: the timeouts and limits of a node.

use std::time::Duration;

use quorate_raft::config::{LeaseConfig, MAX_PRIORITY};
use quorate_transport::{MAX_WIRE_VERSION, MIN_WIRE_VERSION};

use crate::error::ConfigError;

/// Half of a network frame: a message may exceed `max_append_bytes` by one command, and must still
/// fit.
const MAX_COMMAND_BYTES: usize = 8 << 20;
/// The maximum size of a single write to a segment.
const MAX_WRITE_BYTES: usize = 256 << 20;
const MAX_SNAPSHOT_CHUNK_BYTES: usize = 4 << 20;
/// Recovery refuses to open larger segments.
const MAX_SEGMENT_BYTES: u64 = 1 << 30;
/// The part of a segment that is reserved for headers.
const SEGMENT_OVERHEAD_BYTES: u64 = 64 << 10;
/// Keeps sums of ticks from overflowing.
const MAX_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);
/// Far more than is useful, and little enough to allocate.
const MAX_QUEUE_LEN: usize = 1 << 20;

/// The timeouts and limits of a node.
///
/// The defaults suit nodes in one data center. All limits are per node, and nodes may use different
/// values unless a field says otherwise.
///
/// # Examples
///
/// Slow the timers down for a cluster that spans continents:
///
/// ```
/// use std::time::Duration;
///
/// let mut config = quorate::Config::default();
/// config.heartbeat = Duration::from_millis(300);
/// config.election_timeout = Duration::from_secs(3);
/// assert!(config.validate().is_ok());
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The resolution of all protocol timers. Other durations are rounded down to whole ticks.
    ///
    /// Defaults to 10 ms; the minimum is 1 ms. A shorter tick makes timers more precise, and wakes
    /// the node more often.
    pub tick: Duration,
    /// How long a follower waits without hearing from the leader before it starts an election. Each
    /// wait is randomized between this value and twice this value.
    ///
    /// Defaults to 500 ms, and must be at least three heartbeats. A lower value replaces a hung
    /// leader sooner, but lets shorter disk or network stalls cause needless elections.
    pub election_timeout: Duration,
    /// The interval between the leader's heartbeats.
    ///
    /// Defaults to 100 ms, and must be at least one tick. Each heartbeat costs one small round trip
    /// per peer.
    pub heartbeat: Duration,
    /// How strongly this node is preferred as leader, from 0 to 100. While the cluster is idle,
    /// leadership moves to a healthy, up-to-date voter with a higher priority. A node with priority
    /// 0 only leads if no other node can. A node that fails as leader loses its priority; see
    /// [`NodeStatus::priority`](crate::NodeStatus::priority).
    ///
    /// Defaults to 100. Proposals wait briefly during each move.
    pub priority: u8,
    /// How long a proposal waits for its reply. It then fails with `TimedOut`, or with `NoLeader`
    /// if it never left this node.
    ///
    /// Defaults to 10 s, and must be at least `election_timeout`. Values above 30 s act as 30 s,
    /// because the node's own retries are only deduplicated for that long. A longer timeout rides
    /// out longer outages, but more proposals pile up meanwhile.
    pub proposal_timeout: Duration,
    /// How long a linearizable read waits for confirmation before it fails with `TimedOut`.
    ///
    /// Defaults to 5 s, and must be between `election_timeout` and one day.
    pub read_timeout: Duration,
    /// How the leader confirms linearizable reads. Must be the same on all nodes.
    ///
    /// Defaults to [`ReadMode::ReadIndex`].
    pub read_mode: ReadMode,
    /// With [`ReadMode::Lease`], how much faster one node's clock may run than another's, in
    /// percent. The leader shortens its lease to `election_timeout / (1 + percent / 100)`, minus
    /// 1 ms.
    ///
    /// Defaults to 10, and must be between 1 and 100. If the real drift is larger, a read may miss
    /// recent writes; writes stay safe.
    pub max_clock_drift_percent: u64,
    /// The capacity of the event loop's inbox, in events. When it is full, calls fail with
    /// `Overloaded` and peers are slowed down by TCP.
    ///
    /// Defaults to 16,384. A larger inbox absorbs larger bursts, and adds latency under overload.
    pub max_inbox_len: usize,
    /// The total size of the commands in the inbox, in bytes, above which proposals fail with
    /// `Overloaded`.
    ///
    /// Defaults to 64 MiB, and must be at least `max_command_bytes`. This memory is part of
    /// `max_pending_bytes`.
    pub max_inbox_bytes: usize,
    /// The maximum number of events that the event loop handles in one turn (iteration), in
    /// addition to all waiting proposals. The events of a turn share one disk write.
    ///
    /// Defaults to 256. Longer turns make larger batches; shorter ones let the disk and the peers
    /// start on one batch while the loop prepares the next.
    pub max_turn_len: usize,
    /// Whether concurrent proposals without options may share a log entry, which costs far less than
    /// one entry each. [`Context::offset`](crate::Context::offset) tells their commands apart.
    ///
    /// Defaults to true. An entry holds as many commands as `apply` has recently handled in 2 ms,
    /// and at most 128. Turn it off if the state machine needs a different index for each command.
    pub pack_proposals: bool,
    /// The maximum size of an encoded command, in bytes. Larger commands fail with `TooLarge`.
    ///
    /// Defaults to 1 MiB; the maximum is 8 MiB. A large command delays every command behind it.
    pub max_command_bytes: usize,
    /// The total size of local callers' commands that have no reply yet, in bytes, above which
    /// proposals fail with `Overloaded`. Commands forwarded by peers do not count.
    ///
    /// Defaults to 64 MiB, and must be at least `max_command_bytes`. The node may use this much
    /// memory.
    pub max_pending_bytes: usize,
    /// The total size of a leader's uncommitted entries, in bytes, above which proposals fail with
    /// `Overloaded`.
    ///
    /// Defaults to 64 MiB, and must be between `max_command_bytes` and 256 MiB. A leader that has
    /// lost its quorum may use this much memory.
    pub max_uncommitted_bytes: usize,
    /// The size of the in-memory cache of recent entries, in bytes. A follower that lags by more is
    /// served from disk.
    ///
    /// Defaults to 64 MiB, and must be at least `max_command_bytes`. The node may use twice this
    /// much memory while its disk or state machine is behind.
    pub max_window_bytes: usize,
    /// The size of the entries in one message to a peer, in bytes. A message always has at least
    /// one entry.
    ///
    /// Defaults to 1 MiB; the maximum is 8 MiB. Larger messages have less overhead, but delay
    /// heartbeats on a slow link.
    pub max_append_bytes: usize,
    /// The maximum number of unacknowledged messages with entries, per peer.
    ///
    /// Defaults to 64. A deeper pipeline hides more network latency, and resends more after a loss.
    pub max_inflight_appends: usize,
    /// The total size of unacknowledged entries, per peer, in bytes. Replication cannot go faster
    /// than this much per round trip.
    ///
    /// Defaults to 16 MiB; the maximum is 256 MiB. The leader may buffer this much for each peer.
    pub max_inflight_bytes: usize,
    /// The capacity of each connection's send queue, in messages. When it is full, messages are
    /// dropped and Raft resends them.
    ///
    /// Defaults to 4,096, and must exceed `max_inflight_appends`. Each queue is also limited to
    /// 64 MiB.
    pub max_peer_queue_len: usize,
    /// The size of a log segment file, in bytes.
    ///
    /// Defaults to 16 MiB. Must be a multiple of 512, at least twice `max_command_bytes` plus
    /// 64 KiB, and at most 1 GiB. The current and the next segment are preallocated, and compaction
    /// frees whole segments.
    pub segment_bytes: u64,
    /// How much the log must grow before the node takes a snapshot, in bytes. If the last snapshot
    /// is larger than this, its size is used instead.
    ///
    /// Defaults to 64 MiB. A lower value saves disk space and shortens restarts, but writes the
    /// whole state more often.
    pub min_snapshot_log_bytes: u64,
    /// A second snapshot trigger, for small commands: the log has grown by this many entries, and
    /// by at least a quarter of the size of the last snapshot. Each command of a group counts
    /// as an entry.
    ///
    /// Defaults to 500,000. The trade-off is the same as for `min_snapshot_log_bytes`.
    pub min_snapshot_entries: u64,
    /// How much memory the unsaved changes of an [`OnDisk`](crate::OnDisk) state machine may take
    /// before the node starts a checkpoint, in bytes. At twice as much, commands wait for the
    /// checkpoint. The two settings above trigger checkpoints too.
    ///
    /// Defaults to 48 MiB. A lower value saves memory and shortens restarts, but writes frequently
    /// changed data more often.
    pub max_unsaved_bytes: u64,
    /// How often the node takes a snapshot or a checkpoint even if little has changed. For an
    /// in-memory state, the interval is multiplied by the size of the last snapshot, in units of
    /// 64 MiB, rounded up.
    ///
    /// Defaults to five minutes. A lower value shortens the replay after a crash. Deleted data
    /// stays in an on-disk store at least until the next checkpoint.
    pub checkpoint_interval: Duration,
    /// How fast the log and the storage of an [`OnDisk`](crate::OnDisk) state machine are read in the
    /// background to find damage, in bytes per second. 0 turns that off. Defaults to 2 MiB.
    pub scrub_bytes_per_second: u64,
    /// Whether the node starts as if [`Node::retain_log`](crate::Node::retain_log) had been called
    /// for its whole log. It may otherwise remove entries before the first call. Defaults to false.
    #[doc(hidden)]
    pub retain_log: bool,
    /// The watermark: with less free disk space than this many bytes, the node reports
    /// [low space](crate::status::StorageStatus::is_space_low), and keeps as little log as it can. Refusing
    /// new work is up to the application. Defaults to `None`: a tenth of the disk, but at most 4 GiB.
    pub reserved_bytes: Option<u64>,
    /// The rate at which this node sends snapshots to all peers together, in bytes per second.
    ///
    /// Defaults to 256 MiB; the minimum is 1,000. A higher rate brings a new node up sooner, and
    /// competes with replication for disk and network bandwidth.
    pub snapshot_send_bytes_per_second: u64,
    /// The size of the chunks in which snapshots are checksummed and sent, in bytes.
    ///
    /// Defaults to 256 KiB; the maximum is 4 MiB. A transfer keeps eight chunks in flight, so
    /// larger chunks are faster on a high-latency link, and use more memory.
    pub snapshot_chunk_bytes: usize,
    /// How far entry timestamps may deviate from the wall clocks of a quorum. A clock that is off
    /// by more is logged as a warning. Safety never depends on timestamps.
    ///
    /// Defaults to 1 s, and must be at least three heartbeats. Synchronized clocks agree far more
    /// closely, but a peer's last report of its time may be ten heartbeats old.
    pub max_clock_skew: Duration,
    /// The largest forward jump of the wall clocks that entry timestamps follow while the cluster
    /// runs. Timestamps ignore a larger jump and advance at their normal rate, until the clocks are
    /// corrected or [`Node::confirm_time`](crate::Node::confirm_time) confirms them.
    ///
    /// Defaults to 5 minutes, and must be at least `max_clock_skew`. With [`Duration::MAX`],
    /// timestamps follow every jump.
    pub max_clock_leap: Duration,
    /// The newest version of the wire protocol that this node offers. Each connection uses the
    /// newest version that both ends support, so upgrades need no change here.
    ///
    /// Defaults to the newest version in this release. A lower value makes the node behave like an
    /// older one.
    pub max_wire_version: u16,
    /// Whether this node, as leader, raises the feature level as soon as all members support a higher
    /// one. A downgrade is then no longer possible.
    ///
    /// Defaults to true. If it is false on all nodes, only
    /// [`Node::raise_feature_level`](crate::Node::raise_feature_level) raises the level, even in a new
    /// cluster.
    pub auto_raise_feature_level: bool,
}

/// How the leader confirms that it is still the leader before it serves a linearizable read.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug, Default)]
#[non_exhaustive]
pub enum ReadMode {
    /// Exchange heartbeats with a quorum, once for all waiting reads (Raft thesis, section 6.4).
    /// Costs a network round trip, and does not depend on clocks.
    #[default]
    ReadIndex,
    /// Skip the round trip while a quorum has promised not to vote for another node (section
    /// 6.4.1), and fall back to `ReadIndex` otherwise. Requires that clocks run at the same rate,
    /// within [`Config::max_clock_drift_percent`].
    ///
    /// A node that starts does not vote for one election timeout, because an earlier promise may
    /// still hold. Before you switch a node back to `ReadIndex` or shorten its `election_timeout`,
    /// keep it stopped for the old election timeout.
    Lease,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            tick: Duration::from_millis(10),
            election_timeout: Duration::from_millis(500),
            heartbeat: Duration::from_millis(100),
            priority: MAX_PRIORITY,
            proposal_timeout: Duration::from_secs(10),
            read_timeout: Duration::from_secs(5),
            read_mode: ReadMode::ReadIndex,
            max_clock_drift_percent: 10,
            max_inbox_len: 16 * 1024,
            max_inbox_bytes: 64 << 20,
            max_turn_len: 256,
            pack_proposals: true,
            max_command_bytes: 1 << 20,
            max_pending_bytes: 64 << 20,
            max_uncommitted_bytes: 64 << 20,
            max_window_bytes: 64 << 20,
            max_append_bytes: 1 << 20,
            max_inflight_appends: 64,
            max_inflight_bytes: 16 << 20,
            max_peer_queue_len: 4 * 1024,
            segment_bytes: 16 << 20,
            min_snapshot_log_bytes: 64 << 20,
            min_snapshot_entries: 500_000,
            max_unsaved_bytes: 48 << 20,
            checkpoint_interval: Duration::from_secs(300),
            scrub_bytes_per_second: 2 << 20,
            retain_log: false,
            reserved_bytes: None,
            snapshot_send_bytes_per_second: 256 << 20,
            snapshot_chunk_bytes: 256 << 10,
            max_clock_skew: Duration::from_secs(1),
            max_clock_leap: Duration::from_secs(300),
            max_wire_version: MAX_WIRE_VERSION,
            auto_raise_feature_level: true,
        }
    }
}

/// Fails with "`setting` must be `requirement`" unless `holds`.
fn require(setting: &'static str, holds: bool, requirement: &str) -> Result<(), ConfigError> {
    if holds {
        Ok(())
    } else {
        Err(ConfigError::new(setting, format!("{setting} must be {requirement}")))
    }
}

impl Config {
    /// Checks that every setting is in range and consistent with the others.
    /// [`NodeBuilder::start`](crate::NodeBuilder::start) does this too.
    ///
    /// # Errors
    ///
    /// Returns the first invalid setting.
    ///
    /// # Examples
    ///
    /// ```
    /// let mut config = quorate::Config::default();
    /// config.priority = 101;
    ///
    /// let error = config.validate().unwrap_err();
    /// assert_eq!(error.setting(), "priority");
    /// assert_eq!(error.to_string(), "priority must be between 0 and 100");
    /// ```
    pub fn validate(&self) -> Result<(), ConfigError> {
        self.validate_timing()?;
        self.validate_queues()?;
        self.validate_storage()?;
        require("priority", self.priority <= MAX_PRIORITY, "between 0 and 100")?;
        require(
            "max_wire_version",
            (MIN_WIRE_VERSION..=MAX_WIRE_VERSION).contains(&self.max_wire_version),
            "a version that this release supports",
        )
    }

    fn validate_timing(&self) -> Result<(), ConfigError> {
        let three_heartbeats = self.heartbeat.saturating_mul(3);
        require("tick", self.tick >= Duration::from_millis(1), "at least 1 ms")?;
        require("heartbeat", self.heartbeat >= self.tick, "at least one tick")?;
        require(
            "election_timeout",
            self.election_timeout >= three_heartbeats,
            "at least three heartbeats, or a single lost heartbeat causes an election",
        )?;
        for (setting, timeout) in
            [("proposal_timeout", self.proposal_timeout), ("read_timeout", self.read_timeout)]
        {
            require(setting, timeout >= self.election_timeout, "at least election_timeout")?;
            require(setting, timeout <= MAX_TIMEOUT, "at most one day")?;
        }
        require(
            "max_clock_skew",
            self.max_clock_skew >= three_heartbeats,
            "at least three heartbeats, because nodes report their clocks in heartbeat responses",
        )?;
        require(
            "max_clock_leap",
            self.max_clock_leap >= self.max_clock_skew,
            "at least max_clock_skew",
        )?;
        require(
            "max_clock_drift_percent",
            (1..=100).contains(&self.max_clock_drift_percent),
            "between 1 and 100",
        )?;
        require(
            "heartbeat",
            self.lease().is_none_or(|lease| {
                self.heartbeat < Duration::from_micros(lease.lease_us(lease.promise_us))
            }),
            "shorter than the lease, which is election_timeout / (1 + max_clock_drift_percent / 100) minus 1 ms",
        )
    }

    fn validate_queues(&self) -> Result<(), ConfigError> {
        for (setting, value) in [
            ("max_inbox_len", self.max_inbox_len),
            ("max_turn_len", self.max_turn_len),
            ("max_command_bytes", self.max_command_bytes),
            ("max_inflight_appends", self.max_inflight_appends),
        ] {
            require(setting, value > 0, "at least 1")?;
        }
        for (setting, len) in [
            ("max_inbox_len", self.max_inbox_len),
            ("max_turn_len", self.max_turn_len),
            ("max_peer_queue_len", self.max_peer_queue_len),
        ] {
            require(setting, len <= MAX_QUEUE_LEN, "at most 1,048,576")?;
        }
        for (setting, bytes) in [
            ("max_command_bytes", self.max_command_bytes),
            ("max_append_bytes", self.max_append_bytes),
        ] {
            require(setting, bytes <= MAX_COMMAND_BYTES, "at most 8 MiB, half of a network frame")?;
        }
        for (setting, bytes) in [
            ("max_inbox_bytes", self.max_inbox_bytes),
            ("max_pending_bytes", self.max_pending_bytes),
            ("max_uncommitted_bytes", self.max_uncommitted_bytes),
            ("max_window_bytes", self.max_window_bytes),
        ] {
            require(setting, bytes >= self.max_command_bytes, "at least max_command_bytes")?;
        }
        for (setting, bytes) in [
            ("max_uncommitted_bytes", self.max_uncommitted_bytes),
            ("max_inflight_bytes", self.max_inflight_bytes),
        ] {
            require(setting, bytes <= MAX_WRITE_BYTES, "at most 256 MiB")?;
        }
        require(
            "max_peer_queue_len",
            self.max_peer_queue_len > self.max_inflight_appends,
            "greater than max_inflight_appends, or a full pipeline drops its own messages",
        )
    }

    fn validate_storage(&self) -> Result<(), ConfigError> {
        require(
            "segment_bytes",
            self.segment_bytes >= 2 * self.max_command_bytes as u64 + SEGMENT_OVERHEAD_BYTES,
            "at least twice max_command_bytes plus 64 KiB",
        )?;
        require(
            "segment_bytes",
            self.segment_bytes.is_multiple_of(512) && self.segment_bytes <= MAX_SEGMENT_BYTES,
            "a multiple of 512 and at most 1 GiB",
        )?;
        require("min_snapshot_log_bytes", self.min_snapshot_log_bytes > 0, "at least 1")?;
        require("min_snapshot_entries", self.min_snapshot_entries > 0, "at least 1")?;
        require("max_unsaved_bytes", self.max_unsaved_bytes > 0, "at least 1")?;
        require(
            "snapshot_send_bytes_per_second",
            self.snapshot_send_bytes_per_second >= 1_000,
            "at least 1,000",
        )?;
        require(
            "snapshot_chunk_bytes",
            (1..=MAX_SNAPSHOT_CHUNK_BYTES).contains(&self.snapshot_chunk_bytes),
            "between 1 byte and 4 MiB",
        )
    }

    /// Returns the lease settings if leases are enabled. A follower's promise not to vote lasts for
    /// the minimum election timeout, so it never delays an election.
    pub(crate) fn lease(&self) -> Option<LeaseConfig> {
        let promise = self.duration_of(self.ticks(self.election_timeout));
        let promise_us = u64::try_from(promise.as_micros()).unwrap_or(u64::MAX);
        let max_clock_drift_percent = self.max_clock_drift_percent;
        (self.read_mode == ReadMode::Lease)
            .then_some(LeaseConfig { promise_us, max_clock_drift_percent })
    }

    pub(crate) fn duration_of(&self, ticks: u64) -> Duration {
        self.tick.saturating_mul(u32::try_from(ticks).unwrap_or(u32::MAX))
    }

    /// Converts a rate per second to a rate per tick, of at least one.
    pub(crate) fn per_tick(&self, per_second: u64) -> u64 {
        let tick_us = u64::try_from(self.tick.as_micros()).unwrap_or(u64::MAX);
        (per_second.saturating_mul(tick_us) / 1_000_000).max(1)
    }

    /// Converts a duration to ticks, at least one.
    pub(crate) fn ticks(&self, duration: Duration) -> u64 {
        u64::try_from(duration.as_micros() / self.tick.as_micros().max(1))
            .unwrap_or(u64::MAX)
            .max(1)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Config, ReadMode};

    fn invalid_setting(config: &Config) -> &'static str {
        let error = config.validate().expect_err("the configuration is invalid");
        assert!(error.to_string().starts_with(error.setting()), "{error}");
        error.setting()
    }

    /// Valid settings must not stall replication (with an entry that fits in no frame), create a
    /// file that recovery rejects, or cause a panic.
    ///
    /// Threat (etcd audit, finding 11): an invalid setting causes an endless loop.
    #[test]
    fn settings_that_would_break_a_running_cluster_are_rejected() {
        let with = |change: fn(&mut Config)| {
            let mut config = Config { segment_bytes: 256 << 20, ..Config::default() };
            change(&mut config);
            config
        };
        assert_eq!(with(|config| config.max_command_bytes = 8 << 20).validate(), Ok(()));
        type Change = fn(&mut Config);
        let rejected: [(&str, Change); 9] = [
            ("max_command_bytes", |config| config.max_command_bytes = (8 << 20) + 1),
            ("max_append_bytes", |config| config.max_append_bytes = 32 << 20),
            ("max_uncommitted_bytes", |config| config.max_uncommitted_bytes = 1 << 30),
            ("max_inflight_bytes", |config| config.max_inflight_bytes = 1 << 30),
            ("segment_bytes", |config| config.segment_bytes = 100_000_001),
            ("segment_bytes", |config| config.segment_bytes = 2 << 30),
            ("proposal_timeout", |config| config.proposal_timeout = Duration::MAX),
            ("read_timeout", |config| config.read_timeout = Duration::MAX),
            ("election_timeout", |config| config.heartbeat = Duration::MAX),
        ];
        for (setting, change) in rejected {
            assert_eq!(invalid_setting(&with(change)), setting);
        }
    }

    #[test]
    fn defaults_are_valid_and_contradictions_name_the_setting() {
        let default = Config::default;
        assert_eq!(default().validate(), Ok(()));
        for (setting, config) in [
            ("election_timeout", Config { heartbeat: default().election_timeout, ..default() }),
            ("segment_bytes", Config { segment_bytes: 4096, ..default() }),
            ("max_clock_drift_percent", Config { max_clock_drift_percent: 0, ..default() }),
            ("max_inbox_len", Config { max_inbox_len: usize::MAX, ..default() }),
            ("max_turn_len", Config { max_turn_len: usize::MAX, ..default() }),
            ("max_peer_queue_len", Config { max_peer_queue_len: 8, ..default() }),
            ("max_clock_skew", Config { max_clock_skew: Duration::from_millis(200), ..default() }),
            ("max_clock_leap", Config { max_clock_leap: Duration::from_millis(999), ..default() }),
            ("max_wire_version", Config { max_wire_version: u16::MAX, ..default() }),
        ] {
            assert_eq!(invalid_setting(&config), setting);
        }
    }

    #[test]
    fn lease_must_outlast_a_heartbeat() {
        let with_tick = |ms| Config {
            read_mode: ReadMode::Lease,
            max_clock_drift_percent: 100,
            tick: Duration::from_millis(ms),
            heartbeat: Duration::from_millis(ms),
            election_timeout: Duration::from_millis(3 * ms),
            ..Config::default()
        };
        assert_eq!(with_tick(10).validate(), Ok(()), "the lease is 14 ms");
        assert!(
            with_tick(1).validate().expect_err("the lease is 0.5 ms").to_string().contains("lease")
        );
    }

    /// docs/reference/limits.md must list each limit with its default value.
    #[test]
    fn limits_page_lists_the_defaults() {
        let config = Config::default();
        let replica = quorate_replica::config::ReplicaConfig::new(1, 1);
        let transport = quorate_transport::TransportConfig::default();
        let sessions = quorate_replica::session::SessionLimits::default();
        let page = include_str!("../../../../docs/reference/limits.md");
        let bytes = [
            ("max_inbox_bytes", config.max_inbox_bytes),
            ("max_pending_bytes", config.max_pending_bytes),
            ("max_command_bytes", config.max_command_bytes),
            ("max_uncommitted_bytes", config.max_uncommitted_bytes),
            ("max_window_bytes", config.max_window_bytes),
            ("max_append_bytes", config.max_append_bytes),
            ("max_inflight_bytes", config.max_inflight_bytes),
            ("max_apply_batch_bytes", replica.max_apply_batch_bytes),
            ("max_forward_bytes", replica.max_forward_bytes),
            ("max_peer_queue_bytes", transport.max_peer_queue_bytes),
            ("max_inbound_bytes", transport.max_inbound_bytes),
            ("max_inbound_bytes_total", transport.max_inbound_bytes_total),
            ("max_frame_body_bytes", transport.max_frame_body_bytes),
            ("max_session_bytes", sessions.max_session_bytes),
            ("max_sessions_bytes", sessions.max_sessions_bytes),
            ("max_keys_bytes", sessions.max_keys_bytes),
        ];
        for (name, bytes) in bytes {
            let row = format!("| `{name}` | {} MiB |", bytes >> 20);
            assert!(page.contains(&row), "docs/reference/limits.md has no row {row}");
        }
        let counts = [
            ("max_inbox_len", config.max_inbox_len as u64),
            ("max_inflight_appends", config.max_inflight_appends as u64),
            ("max_peer_queue_len", config.max_peer_queue_len as u64),
            ("max_pending_len", replica.max_pending_len as u64),
            ("max_forwarded_len", replica.max_forwarded_len as u64),
            ("max_apply_lag_len", replica.max_apply_lag_len),
            ("max_reads_len", replica.max_reads_len as u64),
            ("snapshot_window_len", replica.snapshot_window_len),
            ("max_snapshot_requests_len", replica.max_snapshot_requests_len as u64),
            ("max_connections", transport.max_connections as u64),
            ("max_handshakes", transport.max_handshakes as u64),
            ("max_non_member_connections", transport.max_non_member_connections as u64),
        ];
        for (name, count) in counts {
            let row = format!("| `{name}` | {count} |");
            assert!(page.contains(&row), "docs/reference/limits.md has no row {row}");
        }
    }
}
