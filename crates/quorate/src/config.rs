//! The settings of a node: all limits with their units, defaults for a local network, and the check that the values
//! fit together.

use std::time::Duration;

use quorate_raft::config::{LeaseConfig, MAX_PRIORITY};
use quorate_transport::{MAX_WIRE_VERSION, MIN_WIRE_VERSION};

/// The settings of a node. The defaults suit nodes in one data centre; all limits are for one node.
#[derive(Clone, Debug)]
pub struct Config {
    /// The unit of time of the protocol. All timers count ticks.
    pub tick: Duration,
    /// A follower that receives nothing from a leader for this long, plus a random time of up to the same length,
    /// starts an election.
    pub election_timeout: Duration,
    /// The time between two heartbeats of a leader. At most a third of the election timeout.
    pub heartbeat: Duration,
    /// The priority of this node as a leader, from 0 to 100. When the cluster is idle, the leadership moves to a
    /// healthy, up-to-date voter of higher priority. A node of priority 0 leads only while no other node can.
    pub priority: u8,
    /// A proposal without an answer fails after this time with `TimedOut`, or with `NoLeader` if it never left the node. The value is capped at 30
    /// seconds: after that, the cluster may have forgotten the idempotency key, and a retry by the node could apply the command twice.
    pub proposal_timeout: Duration,
    /// A read that no quorum has confirmed fails after this time with `TimedOut`.
    pub read_timeout: Duration,
    /// How the leader confirms that a linearizable read misses no write.
    pub reads: Reads,
    /// With [`Reads::Lease`]: by how many percent the clock of one node may run faster than that of another, from 1 to 100.
    /// To allow for this drift, the leader shortens its lease to `election_timeout / (1 + percent / 100)`, minus a
    /// millisecond. If the real drift is larger, a read may miss the newest writes; nothing else goes wrong.
    pub max_clock_drift_percent: u64,
    /// The most inputs that may wait in the queue of the node's main loop. Above this limit, callers get `Overloaded`, and the node reads messages
    /// from peers more slowly.
    pub max_inbox_len: usize,
    /// The most bytes of commands that may wait in the queue of the node's main loop. Above this limit, callers get `Overloaded`.
    pub max_inbox_bytes: usize,
    /// The most inputs (proposals, messages and so on) that the node's main loop handles in one turn. The inputs of a turn share one disk write.
    /// After a short turn, the disk and the peers can start their work while the loop handles the next inputs.
    pub max_turn_len: usize,
    /// The largest command in bytes.
    pub max_command_bytes: usize,
    /// The limit on the total size of the commands that wait for an answer on this node, in bytes. Commands that peers have forwarded do not count.
    pub max_pending_bytes: usize,
    /// The most bytes of uncommitted entries that a leader holds.
    pub max_uncommitted_bytes: usize,
    /// The most bytes of recent entries that are kept in memory. Older entries are read from the log.
    pub max_window_bytes: usize,
    /// The size limit for the entries in one message to a peer, in bytes.
    pub max_append_bytes: usize,
    /// How many messages with entries one peer may leave unanswered.
    pub max_inflight_appends: usize,
    /// How many bytes of entries one peer may leave unanswered.
    pub max_inflight_bytes: usize,
    /// How many messages may wait for the connection to one peer. Must exceed `max_inflight_appends`.
    pub max_peer_queue_len: usize,
    /// The size of a log file in bytes. The space is reserved when the file is created. When a file is half full, the node may
    /// create the next one.
    pub segment_bytes: u64,
    /// The node takes a snapshot when the log has grown by this many bytes, or by the size of the last snapshot if that is larger.
    pub min_snapshot_log_bytes: u64,
    /// A second trigger for snapshots: the log has grown by this many entries, and their total size is at least a quarter of
    /// the last snapshot's size.
    pub min_snapshot_entries: u64,
    /// How many bytes of snapshots this node sends in a second, to all peers together.
    pub snapshot_send_bytes_per_second: u64,
    /// The size of the chunks in which a snapshot is checked and sent, in bytes.
    pub snapshot_chunk_bytes: usize,
    /// The maximum difference between the timestamps of entries and the wall clocks of a quorum. A clock that differs by more causes a warning.
    /// Safety does not depend on timestamps.
    ///
    /// The default is one second, although synchronised clocks differ by only about 10 ms. The margin is needed because a peer's last report of its
    /// time may be up to ten heartbeats old.
    pub max_clock_skew: Duration,
    /// The newest version of the wire format that this node offers. Each connection uses the newest version that both sides support, so an upgrade
    /// needs no change of this setting. A lower value makes the node talk to its peers like an older release.
    pub max_wire_version: u16,
    /// Caps the feature level that this node reports to the leader; the default is
    /// [`StateMachine::max_feature_level`](crate::StateMachine::max_feature_level). Use the cap to keep a downgrade possible: the leader raises the
    /// cluster's level only when all members report a higher level, and until then all nodes can return to the older release.
    pub max_feature_level: Option<u16>,
    /// Like `max_feature_level`, but for the feature level of the Quorate library itself, not that of the state machine.
    pub max_engine_level: Option<u16>,
}

/// How the leader confirms that a linearizable read misses no write.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub enum Reads {
    /// The leader asks a quorum whether it still leads, once for all waiting reads. Depends on no clock.
    #[default]
    Round,
    /// The leader confirms reads at once while it holds a lease: a quorum has promised not to vote for another node. Without a lease, the leader asks
    /// a quorum whether it still leads.
    ///
    /// All nodes must use the same `Reads` setting. Their clocks must run at the same speed, within [`Config::max_clock_drift_percent`].
    ///
    /// After a node starts, it waits one election timeout before it votes, because an earlier promise may still be valid. Before you switch a node
    /// back to `Round` or shorten its `election_timeout`, keep the node stopped for the length of the old election timeout.
    Lease,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            tick: Duration::from_millis(10),
            election_timeout: Duration::from_millis(1_000),
            heartbeat: Duration::from_millis(100),
            priority: MAX_PRIORITY,
            proposal_timeout: Duration::from_secs(10),
            read_timeout: Duration::from_secs(5),
            reads: Reads::Round,
            max_clock_drift_percent: 10,
            max_inbox_len: 16 * 1024,
            max_inbox_bytes: 64 << 20,
            max_turn_len: 256,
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
            snapshot_send_bytes_per_second: 64 << 20,
            snapshot_chunk_bytes: 256 << 10,
            max_clock_skew: Duration::from_secs(1),
            max_wire_version: MAX_WIRE_VERSION,
            max_feature_level: None,
            max_engine_level: None,
        }
    }
}

impl Config {
    /// Checks that the settings are valid and consistent with each other.
    ///
    /// # Errors
    /// A description of the first invalid setting.
    pub fn validate(&self) -> Result<(), String> {
        let rules = [
            (self.priority <= MAX_PRIORITY, "priority must be between 0 and 100"),
            (self.max_inbox_len > 0, "max_inbox_len must be at least 1"),
            (self.max_turn_len > 0, "max_turn_len must be at least 1"),
            (self.max_command_bytes > 0, "max_command_bytes must be at least 1"),
            (
                self.max_command_bytes <= COMMAND_BYTES_CAP,
                "max_command_bytes must be at most 8 MiB: a command travels in one frame of 16 MiB, perhaps with others",
            ),
            (
                self.max_append_bytes <= COMMAND_BYTES_CAP,
                "max_append_bytes must be at most 8 MiB: the entries of one message travel in one frame of 16 MiB",
            ),
            (
                self.max_inbox_bytes >= self.max_command_bytes,
                "max_inbox_bytes must be at least max_command_bytes",
            ),
            (
                self.max_pending_bytes >= self.max_command_bytes,
                "max_pending_bytes must be at least max_command_bytes",
            ),
            (
                self.max_uncommitted_bytes >= self.max_command_bytes,
                "max_uncommitted_bytes must be at least max_command_bytes",
            ),
            (
                self.max_window_bytes >= self.max_command_bytes,
                "max_window_bytes must be at least max_command_bytes",
            ),
            (
                self.max_uncommitted_bytes <= WRITE_BYTES_CAP && self.max_inflight_bytes <= WRITE_BYTES_CAP,
                "max_uncommitted_bytes and max_inflight_bytes must be at most 256 MiB: that much data may be written at once \
                 into one file of at most 1 GiB",
            ),
            (self.max_inflight_appends > 0, "max_inflight_appends must be at least 1"),
            (
                self.max_peer_queue_len > self.max_inflight_appends,
                "max_peer_queue_len must exceed max_inflight_appends, or a full pipeline drops its own messages",
            ),
            (
                self.segment_bytes >= 2 * self.max_command_bytes as u64 + SEGMENT_OVERHEAD_BYTES,
                "segment_bytes must be at least twice max_command_bytes plus 64 KiB",
            ),
            (
                self.segment_bytes.is_multiple_of(512) && self.segment_bytes <= SEGMENT_BYTES_CAP,
                "segment_bytes must be a multiple of 512 and at most 1 GiB",
            ),
            (self.min_snapshot_log_bytes > 0, "min_snapshot_log_bytes must be at least 1"),
            (self.min_snapshot_entries > 0, "min_snapshot_entries must be at least 1"),
            (
                self.snapshot_send_bytes_per_second >= 1_000,
                "snapshot_send_bytes_per_second must be at least 1,000, or a snapshot never arrives",
            ),
            (
                (1..=SNAPSHOT_CHUNK_BYTES_CAP).contains(&self.snapshot_chunk_bytes),
                "snapshot_chunk_bytes must be between 1 and 4 MiB: a chunk travels in one frame",
            ),
        ];
        match self.rules_of_time().iter().chain(&rules).find(|(holds, _)| !holds) {
            Some((_, what)) => Err((*what).to_string()),
            None => Ok(()),
        }
    }

    /// Checks the timing settings (tick, heartbeat, timeouts, clocks) and the limits on feature levels and on the wire version. For each rule,
    /// returns whether the rule holds, and its error message.
    fn rules_of_time(&self) -> [(bool, &'static str); 12] {
        [
            (self.tick >= Duration::from_millis(1), "tick must be at least 1 ms"),
            (self.heartbeat >= self.tick, "heartbeat must be at least one tick"),
            (
                self.election_timeout >= self.heartbeat * 3,
                "election_timeout must be at least three heartbeats, or one lost heartbeat causes an election",
            ),
            (
                self.proposal_timeout >= self.election_timeout,
                "proposal_timeout must be at least election_timeout",
            ),
            (self.read_timeout >= self.election_timeout, "read_timeout must be at least election_timeout"),
            (
                self.proposal_timeout <= TIMEOUT_CAP && self.read_timeout <= TIMEOUT_CAP,
                "proposal_timeout and read_timeout must be at most a day",
            ),
            (
                self.max_clock_skew >= self.heartbeat * 3,
                "max_clock_skew must be at least three heartbeats: nodes report their clocks in heartbeat replies",
            ),
            (self.max_feature_level != Some(0), "max_feature_level must be at least 1"),
            (self.max_engine_level != Some(0), "max_engine_level must be at least 1"),
            (
                (MIN_WIRE_VERSION..=MAX_WIRE_VERSION).contains(&self.max_wire_version),
                "max_wire_version must be one that this release knows",
            ),
            (
                (1..=100).contains(&self.max_clock_drift_percent),
                "max_clock_drift_percent must be between 1 and 100: clocks always drift a little",
            ),
            (
                self.lease().is_none_or(|lease| {
                    self.heartbeat < Duration::from_micros(lease.lease_us(lease.promise_us))
                }),
                "heartbeat must be shorter than a lease, which is election_timeout / (1 + max_clock_drift_percent / 100) minus 1 ms: otherwise \
                 each lease expires before it is renewed",
            ),
        ]
    }

    /// Returns the settings for read leases; `None` if leases are off. A follower promises the leader not to vote for
    /// another node. The promise lasts only for the minimum election timeout, so it never delays an election.
    pub(crate) fn lease(&self) -> Option<LeaseConfig> {
        let promise = self.duration_of(self.ticks(self.election_timeout));
        let promise_us = u64::try_from(promise.as_micros()).unwrap_or(u64::MAX);
        let max_clock_drift_percent = self.max_clock_drift_percent;
        (self.reads == Reads::Lease).then_some(LeaseConfig { promise_us, max_clock_drift_percent })
    }

    /// Converts ticks to a duration.
    pub(crate) fn duration_of(&self, ticks: u64) -> Duration {
        self.tick.saturating_mul(u32::try_from(ticks).unwrap_or(u32::MAX))
    }

    /// Converts a rate per second to a rate per tick, at least one.
    pub(crate) fn per_tick(&self, per_second: u64) -> u64 {
        let tick_us = u64::try_from(self.tick.as_micros()).unwrap_or(u64::MAX);
        (per_second.saturating_mul(tick_us) / 1_000_000).max(1)
    }

    /// Converts a duration to ticks, at least one.
    pub(crate) fn ticks(&self, duration: Duration) -> u64 {
        u64::try_from(duration.as_micros() / self.tick.as_micros().max(1)).unwrap_or(u64::MAX).max(1)
    }
}

/// The largest valid `max_command_bytes` and `max_append_bytes`: half the size limit of a network frame. A batch of entries
/// may exceed `max_append_bytes` by one command, and must still fit into one frame to be replicated.
const COMMAND_BYTES_CAP: usize = 8 << 20;
/// The largest valid `max_uncommitted_bytes` and `max_inflight_bytes`.
const WRITE_BYTES_CAP: usize = 256 << 20;
/// The largest valid `snapshot_chunk_bytes`.
const SNAPSHOT_CHUNK_BYTES_CAP: usize = 4 << 20;
/// The largest valid `segment_bytes`. A starting node refuses to open larger log files.
const SEGMENT_BYTES_CAP: u64 = 1 << 30;
/// The longest valid timeout for callers: sums of ticks must not overflow.
const TIMEOUT_CAP: Duration = Duration::from_secs(24 * 60 * 60);
/// The number of bytes in a log segment that are set aside for overhead, and are not available for commands.
const SEGMENT_OVERHEAD_BYTES: u64 = 64 << 10;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Config;

    /// Valid settings must not stop replication (an entry that fits into no frame), must not create a file that
    /// recovery refuses, and must not cause a panic in a thread.
    #[test]
    fn settings_that_would_stop_a_running_cluster_are_refused_at_the_start() {
        let with = |change: fn(&mut Config)| {
            let mut config = Config { segment_bytes: 256 << 20, ..Config::default() };
            change(&mut config);
            config.validate()
        };
        assert_eq!(with(|config| config.max_command_bytes = 8 << 20), Ok(()));
        type Change = fn(&mut Config);
        let refused: [(&str, Change); 8] = [
            ("max_command_bytes", |config| config.max_command_bytes = (8 << 20) + 1),
            ("max_append_bytes", |config| config.max_append_bytes = 32 << 20),
            ("max_uncommitted_bytes", |config| config.max_uncommitted_bytes = 1 << 30),
            ("max_inflight_bytes", |config| config.max_inflight_bytes = 1 << 30),
            ("segment_bytes", |config| config.segment_bytes = 100_000_001),
            ("segment_bytes", |config| config.segment_bytes = 2 << 30),
            ("proposal_timeout", |config| config.proposal_timeout = Duration::MAX),
            ("read_timeout", |config| config.read_timeout = Duration::MAX),
        ];
        for (name, change) in refused {
            let verdict = with(change).expect_err("the setting is out of its range");
            assert!(verdict.contains(name), "{verdict} does not name {name}");
        }
    }

    #[test]
    fn the_defaults_fit_together_and_each_contradiction_is_named() {
        assert_eq!(Config::default().validate(), Ok(()));
        let slow = Config { heartbeat: Config::default().election_timeout, ..Config::default() };
        assert!(slow.validate().expect_err("heartbeat equals election timeout").contains("election_timeout"));
        let small = Config { segment_bytes: 4096, ..Config::default() };
        assert!(small.validate().expect_err("a segment smaller than a command").contains("segment_bytes"));
        let drift = Config { max_clock_drift_percent: 0, ..Config::default() };
        assert!(drift.validate().expect_err("no two clocks run alike").contains("max_clock_drift_percent"));
        let short = Config {
            reads: super::Reads::Lease,
            max_clock_drift_percent: 100,
            election_timeout: Duration::from_millis(30),
            heartbeat: Duration::from_millis(10),
            tick: Duration::from_millis(10),
            ..Config::default()
        };
        assert_eq!(short.validate(), Ok(()), "14 ms are longer than 10 ms");
        let short = Config { tick: Duration::from_millis(1), heartbeat: Duration::from_millis(1), ..short };
        let short = Config { election_timeout: Duration::from_millis(3), ..short };
        assert!(short.validate().expect_err("nothing is left").contains("lease"));
        let queue = Config { max_peer_queue_len: 8, ..Config::default() };
        assert!(queue.validate().expect_err("queue below window").contains("max_peer_queue_len"));
        let skew = Config { max_clock_skew: Duration::from_millis(200), ..Config::default() };
        assert!(skew.validate().expect_err("clocks are shown too seldom").contains("max_clock_skew"));
    }

    /// docs/limits.md must list each limit with its default value.
    #[test]
    fn the_page_of_limits_names_each_budget_with_its_default() {
        let config = Config::default();
        let replica = quorate_replica::config::ReplicaConfig::new(1, 1);
        let transport = quorate_transport::TransportConfig::default();
        let sessions = quorate_replica::session::SessionLimits::default();
        let page = include_str!("../../../docs/limits.md");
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
            assert!(page.contains(&row), "docs/limits.md has no row {row}");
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
            assert!(page.contains(&row), "docs/limits.md has no row {row}");
        }
    }
}
