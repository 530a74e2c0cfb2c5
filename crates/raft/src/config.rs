//! All limits of the protocol with their units, and the check that they fit together.

use std::collections::BTreeMap;

use crate::types::NodeId;
use crate::types::level::Level;

/// The protocol settings of one node. [`Config::validate`] checks that they fit together.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Config {
    /// The id of this node.
    pub node: NodeId,
    /// The addresses of members from this node's settings. As the leader it adds them to each membership that it creates.
    pub addresses: BTreeMap<NodeId, String>,
    /// Seed of the generator that spreads election timeouts. With [`NO_JITTER_SEED`] all timeouts have the same length.
    pub seed: u64,
    /// The election timeout in ticks. A node that hears no leader waits this long, plus a random delay of up to one more timeout, before it campaigns
    /// (thesis 3.4).
    pub election_timeout_ticks: u64,
    /// The leader sends a heartbeat at least this often.
    pub heartbeat_ticks: u64,
    /// The maximum total size of the entries in one append message, in bytes. A single larger entry is still sent.
    pub max_append_bytes: usize,
    /// How many append messages to one peer may be unanswered.
    pub max_inflight_appends: usize,
    /// The maximum bytes of entries that the leader may have sent to one peer without an acknowledgement.
    pub max_inflight_bytes: usize,
    /// How many bytes of entries the leader may hold uncommitted before it refuses proposals as `Overloaded`.
    pub max_uncommitted_bytes: usize,
    /// The largest command, in bytes.
    pub max_command_bytes: usize,
    /// The size limit of the window, the cache of recent entries in memory, in bytes.
    pub max_window_bytes: usize,
    /// How many reads may wait for their heartbeat round.
    pub max_reads_len: usize,
    /// Enables donations: a voter sends a candidate the entries that the candidate's log lacks, and the candidate appends them. Only tests disable
    /// donations. Without them, some failures would leave the cluster unable to elect a leader.
    pub vote_catch_up: bool,
    /// How much this node is preferred as the leader, from 0 to [`MAX_PRIORITY`]. The leadership moves to a fit voter of higher priority
    /// once the cluster is stable. A node of priority 0 leads only if no other node can, and only as long as necessary.
    pub priority: u8,
    /// How far the timestamp of an entry may differ from the wall clocks of a quorum, in milliseconds. Only the expiry of replicated data
    /// depends on it.
    pub max_clock_skew_ms: u64,
    /// The feature level that this binary supports, sent to the leader in each heartbeat response. The protocol only carries the number.
    pub features: Level,
    /// The longest time, in ticks, that a newly started node waits for the other voters to accept its connections before it votes (`storage/rollback.rs`).
    pub startup_grace_ticks: u64,
    /// The secret key from this node's data directory. The node uses it to create and verify keyed hashes ([`mac`](crate::types::mac)).
    pub mac_key: u128,
    /// Leases, with which a leader answers reads without a heartbeat round (thesis 6.4.1). `None`: every read waits for a round, and this
    /// node gives no promises to leaders.
    pub lease: Option<LeaseConfig>,
}

/// The settings of leases.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub struct LeaseConfig {
    /// For how many microseconds, by its own clock, a node refuses to vote after a heartbeat and after each start. Keep it at or below the
    /// shortest election timeout, or elections are delayed.
    pub promise_us: u64,
    /// By how many percent the clock of one node may run faster than that of another. If the difference is larger, a read may miss the
    /// newest writes; nothing else is affected.
    pub max_clock_drift_percent: u64,
}

/// The error of [`Config::validate`]. Its message names the setting and the rule that it breaks.
#[derive(Copy, Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidConfig(&'static str);

impl LeaseConfig {
    /// The length of the lease, by the leader's clock, if a peer promises not to vote for `promise_us`. The peer's clock may run faster, so the
    /// result is `promise_us / (1 + maximum drift)`, minus a millisecond for the rounding of both clocks.
    pub fn lease_us(&self, promise_us: u64) -> u64 {
        let by_own_clock = u128::from(promise_us) * 100 / u128::from(100 + self.max_clock_drift_percent);
        u64::try_from(by_own_clock).unwrap_or(u64::MAX).saturating_sub(MARGIN_US)
    }

    /// Whether the settings are valid.
    pub(crate) fn is_valid(&self) -> bool {
        (1..=MAX_DRIFT_PERCENT).contains(&self.max_clock_drift_percent)
            && self.promise_us <= MAX_PROMISE_US
            && self.lease_us(self.promise_us) > 0
    }
}

impl Config {
    /// The defaults for a node. They assume ticks of about a millisecond.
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
            features: Level::FIRST,
            startup_grace_ticks: 0,
            mac_key: 0,
            lease: None,
        }
    }

    /// Returns the settings with read leases turned on.
    #[must_use]
    pub fn with_lease(self, promise_us: u64, max_clock_drift_percent: u64) -> Config {
        Config { lease: Some(LeaseConfig { promise_us, max_clock_drift_percent }), ..self }
    }

    /// A disk counts as slow if a write takes at least this many ticks and other disks are faster. Smaller differences are no reason to move
    /// the leadership.
    pub(crate) fn slow_disk_ticks(&self) -> u64 {
        (self.heartbeat_ticks / 4).max(MIN_SLOW_DISK_TICKS)
    }

    /// Checks that the limits fit together.
    ///
    /// # Errors
    /// One sentence about the first limit that does not fit: the wrong value, and what to do.
    pub fn validate(&self) -> Result<(), InvalidConfig> {
        let rules = [
            (self.heartbeat_ticks >= 1, "heartbeat_ticks must be at least 1"),
            (
                self.election_timeout_ticks >= self.heartbeat_ticks.saturating_mul(2),
                "election_timeout_ticks must be at least twice heartbeat_ticks: one lost heartbeat must not start an election",
            ),
            (
                self.election_timeout_ticks <= MAX_TIMEOUT_TICKS,
                "election_timeout_ticks must be at most 2^40: sums of timeouts must not wrap",
            ),
            (
                self.startup_grace_ticks <= self.election_timeout_ticks,
                "greeting_ticks must be at most election_timeout_ticks: a node that stands for election has waited",
            ),
            (self.max_append_bytes >= 1, "max_append_bytes must be at least 1"),
            (self.max_inflight_appends >= 1, "max_inflight_appends must be at least 1"),
            (self.max_inflight_bytes >= 1, "max_inflight_bytes must be at least 1"),
            (self.max_uncommitted_bytes >= 1, "max_uncommitted_bytes must be at least 1"),
            (
                u32::try_from(self.max_command_bytes).is_ok(),
                "max_command_bytes must be below 2^32: the length of a command is written in 32 bits",
            ),
            (self.max_window_bytes >= 1, "max_window_bytes must be at least 1"),
            (self.max_reads_len >= 1, "max_reads_len must be at least 1"),
            (self.priority <= MAX_PRIORITY, "priority must be between 0 and 100"),
            (self.max_clock_skew_ms >= 1, "max_clock_skew_ms must be at least 1"),
            (
                self.lease.is_none_or(|lease| lease.is_valid()),
                "a lease needs a bound on clock drift of 1 to 100 percent, and a promise of more than 2 ms and at most an hour",
            ),
        ];
        match rules.iter().find(|(holds, _)| !holds) {
            Some((_, reason)) => Err(InvalidConfig(reason)),
            None => Ok(()),
        }
    }
}

/// A seed that turns randomness off: the generator always returns 0. The simulator's state explorer uses it, so that equal Raft states do not differ
/// in their generators. Do not use it in a real cluster: the nodes would campaign at the same time again and again.
pub const NO_JITTER_SEED: u64 = u64::MAX;

/// The highest priority, which is also the default.
pub const MAX_PRIORITY: u8 = 100;

/// The upper limit of the election timeout, in ticks. It is much larger than any real timeout, but small multiples of it still fit into a `u64`.
const MAX_TIMEOUT_TICKS: u64 = 1 << 40;
/// A safety margin for the rounding of clocks, in microseconds. It is subtracted from each lease.
const MARGIN_US: u64 = 1_000;
/// The largest drift that makes sense: one clock runs twice as fast as another.
const MAX_DRIFT_PERCENT: u64 = 100;
/// The upper limit of `LeaseConfig::promise_us`: one hour. A node does not vote for `promise_us` after each start.
const MAX_PROMISE_US: u64 = 3_600_000_000;
/// The lowest threshold for a slow disk. Even a fast write can measure one tick, if it begins at the end of a tick.
const MIN_SLOW_DISK_TICKS: u64 = 2;
