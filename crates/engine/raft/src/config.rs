//! Protocol settings. Durations are in ticks, whose length the caller chooses, unless a name says
//! otherwise.

use std::collections::BTreeMap;

use crate::types::NodeId;
use crate::types::level::Level;

/// The protocol settings of one node.
///
/// Start from [`Config::new`] and check the result with [`Config::validate`].
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Config {
    /// The id of this node.
    pub node: NodeId,
    /// Peer addresses from this node's configuration. A leader copies them into each membership
    /// that it creates. Default: empty.
    pub addresses: BTreeMap<NodeId, String>,
    /// Seeds the randomized election timeouts; must differ between nodes. Default: the node id. See
    /// also [`NO_JITTER_SEED`].
    pub seed: u64,
    /// How long a follower waits for the leader before it campaigns. The actual timeout is random,
    /// between one and two times this value (thesis 3.4). Lower values detect failures sooner but
    /// risk spurious elections (thesis 9.2). Default: 1,000.
    pub election_timeout_ticks: u64,
    /// The maximum interval between heartbeats. At most half the election timeout. Default: 100.
    pub heartbeat_ticks: u64,
    /// The maximum size of the entries in one append request. A single larger entry is still sent.
    /// Default: 1 MiB.
    pub max_append_bytes: usize,
    /// The maximum number of unacknowledged append requests per follower (thesis 10.2.2).
    /// Default: 256.
    pub max_inflight_appends: usize,
    /// The maximum size of the unacknowledged entries per follower. Replication throughput is at
    /// most this much per round trip. Default: 16 MiB.
    pub max_inflight_bytes: usize,
    /// The size of uncommitted entries at which the leader refuses proposals as
    /// [`Overloaded`](crate::ready::Refusal::Overloaded). Default: 64 MiB.
    pub max_uncommitted_bytes: usize,
    /// The maximum size of a command. Default: 1 MiB.
    pub max_command_bytes: usize,
    /// The target size of the window, the in-memory cache of recent entries. Older entries are read
    /// back from disk. Default: 64 MiB.
    pub max_window_bytes: usize,
    /// The maximum number of reads waiting for a heartbeat round. Default: 65,536.
    pub max_reads_len: usize,
    /// Whether voters send a candidate the entries it is missing instead of refusing it (ADR 3).
    /// Without this, some partial partitions leave the cluster leaderless. Only tests turn it off.
    /// Default: true.
    pub vote_catch_up: bool,
    /// How strongly this node is preferred as leader, from 0 to [`MAX_PRIORITY`] (the default).
    /// Once the cluster is stable, leadership moves to a healthy voter with a higher priority. A
    /// node with priority 0 leads only while no other node can.
    pub priority: u8,
    /// How far an entry's timestamp may be from the wall clocks of a quorum. Raft's safety does not
    /// depend on it. Default: 1,000.
    pub max_clock_skew_ms: u64,
    /// The largest step forward of the wall clocks that log time follows. After a larger one it
    /// keeps its pace, until the clocks come back or
    /// [`Input::ConfirmTime`](crate::Input::ConfirmTime) confirms them. Default: 300,000.
    pub max_clock_leap_ms: u64,
    /// The highest feature level that this binary supports. Reported to the leader, but not
    /// interpreted by this crate. Default: [`Level::FIRST`].
    pub features: Level,
    /// How long a restarted node waits for the other voters to accept its connections before it
    /// votes anyway. This gives them time to detect a
    /// [rollback](crate::entry::HardState::rolled_back). At most the election timeout. Default: 0.
    pub startup_grace_ticks: u64,
    /// The secret key of this node's data directory, for [MACs](crate::mac). Default: 0, which is
    /// only suitable for tests.
    pub mac_key: u128,
    /// A random number that is new at each process start. The epochs of this node's terms derive
    /// from it. Default: 0, which is only suitable for tests.
    pub epoch_seed: u64,
    /// Whether this node's own snapshots are checkpoints, which cannot be sent to a peer. It then
    /// offers only the snapshot named by `Input::SnapshotExported`. Default: false.
    pub checkpoints: bool,
    /// Enables lease reads (thesis 6.4.1). With `None`, the default, every read needs a heartbeat
    /// round and this node makes no lease promises.
    pub lease: Option<LeaseConfig>,
}

/// Settings for lease reads.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub struct LeaseConfig {
    /// How long a node refuses to vote after each heartbeat and after a restart, in microseconds of
    /// its own clock. A value above the election timeout delays elections.
    pub promise_us: u64,
    /// How much faster one node's clock may run than another's, from 1 to 100 percent. If clocks
    /// drift more than this, lease reads may be stale; writes are unaffected.
    pub max_clock_drift_percent: u64,
}

/// The error of [`Config::validate`]. Its message names the setting and the rule that it breaks.
#[derive(Copy, Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidConfig(&'static str);

impl LeaseConfig {
    /// The length of the lease, by the leader's clock, if a peer promises not to vote for
    /// `promise_us`. The peer's clock may run faster, so the result is
    /// `promise_us / (1 + maximum drift)`, minus a millisecond for the rounding of both clocks.
    pub fn lease_us(&self, promise_us: u64) -> u64 {
        let by_own_clock =
            u128::from(promise_us) * 100 / u128::from(100 + self.max_clock_drift_percent);
        u64::try_from(by_own_clock).unwrap_or(u64::MAX).saturating_sub(MARGIN_US)
    }

    pub(crate) fn is_valid(&self) -> bool {
        (1..=MAX_DRIFT_PERCENT).contains(&self.max_clock_drift_percent)
            && self.promise_us <= MAX_PROMISE_US
            && self.lease_us(self.promise_us) > 0
    }
}

impl Config {
    /// The default settings for `node`, chosen for ticks of about a millisecond.
    pub fn new(node: NodeId) -> Config {
        Config {
            node,
            addresses: BTreeMap::new(),
            seed: node.get(),
            election_timeout_ticks: 1_000,
            heartbeat_ticks: 100,
            max_append_bytes: 1 << 20,
            max_inflight_appends: 256,
            max_inflight_bytes: 16 << 20,
            max_uncommitted_bytes: 64 << 20,
            max_command_bytes: 1 << 20,
            max_window_bytes: 64 << 20,
            max_reads_len: 65_536,
            vote_catch_up: true,
            priority: MAX_PRIORITY,
            max_clock_skew_ms: 1_000,
            max_clock_leap_ms: 300_000,
            features: Level::FIRST,
            startup_grace_ticks: 0,
            mac_key: 0,
            epoch_seed: 0,
            checkpoints: false,
            lease: None,
        }
    }

    /// Returns the settings with read leases turned on.
    #[must_use]
    pub fn with_lease(self, promise_us: u64, max_clock_drift_percent: u64) -> Config {
        Config { lease: Some(LeaseConfig { promise_us, max_clock_drift_percent }), ..self }
    }

    /// The write latency from which a disk may count as slow. Anything less does not justify moving
    /// leadership.
    pub(crate) fn slow_disk_ticks(&self) -> u64 {
        (self.heartbeat_ticks / 4).max(MIN_SLOW_DISK_TICKS)
    }

    /// Checks that the settings are in range and consistent.
    ///
    /// # Errors
    /// Names the first invalid setting.
    pub fn validate(&self) -> Result<(), InvalidConfig> {
        let rules = [
            (self.heartbeat_ticks >= 1, "heartbeat_ticks must be at least 1"),
            (
                self.election_timeout_ticks >= self.heartbeat_ticks.saturating_mul(2),
                "election_timeout_ticks must be at least twice heartbeat_ticks, so that one lost heartbeat does not start an election",
            ),
            (
                self.election_timeout_ticks <= MAX_TIMEOUT_TICKS,
                "election_timeout_ticks must be at most 2^40",
            ),
            (
                self.startup_grace_ticks <= self.election_timeout_ticks,
                "startup_grace_ticks must be at most election_timeout_ticks",
            ),
            (self.max_append_bytes >= 1, "max_append_bytes must be at least 1"),
            (self.max_inflight_appends >= 1, "max_inflight_appends must be at least 1"),
            (self.max_inflight_bytes >= 1, "max_inflight_bytes must be at least 1"),
            (self.max_uncommitted_bytes >= 1, "max_uncommitted_bytes must be at least 1"),
            (u32::try_from(self.max_command_bytes).is_ok(), "max_command_bytes must be below 2^32"),
            (self.max_window_bytes >= 1, "max_window_bytes must be at least 1"),
            (self.max_reads_len >= 1, "max_reads_len must be at least 1"),
            (self.priority <= MAX_PRIORITY, "priority must be between 0 and 100"),
            (self.max_clock_skew_ms >= 1, "max_clock_skew_ms must be at least 1"),
            (
                self.max_clock_leap_ms >= self.max_clock_skew_ms,
                "max_clock_leap_ms must be at least max_clock_skew_ms",
            ),
            (
                self.lease.is_none_or(|lease| lease.is_valid()),
                "a lease needs a maximum clock drift of 1 to 100 percent and a promise of between 2 ms and one hour",
            ),
        ];
        match rules.iter().find(|(holds, _)| !holds) {
            Some((_, reason)) => Err(InvalidConfig(reason)),
            None => Ok(()),
        }
    }
}

/// A seed that disables the randomization of election timeouts, so that the model checker does not
/// see different states that differ only in their generator. Never use it in a real cluster: votes
/// would split repeatedly.
pub const NO_JITTER_SEED: u64 = u64::MAX;

/// The highest priority, which is also the default.
pub const MAX_PRIORITY: u8 = 100;

/// Far above any real timeout, and low enough that small multiples cannot overflow.
const MAX_TIMEOUT_TICKS: u64 = 1 << 40;
/// Subtracted from each lease to allow for clock rounding.
const MARGIN_US: u64 = 1_000;
/// One clock runs twice as fast as another.
const MAX_DRIFT_PERCENT: u64 = 100;
/// One hour. A restarted node cannot vote for this long.
const MAX_PROMISE_US: u64 = 3_600_000_000;
/// The lowest threshold for a slow disk. Even a fast write can measure one tick, if it begins at
/// the end of a tick.
const MIN_SLOW_DISK_TICKS: u64 = 2;
