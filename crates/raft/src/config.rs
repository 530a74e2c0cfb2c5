//! All limits of the protocol with their units, and the check that they fit together.

use std::collections::BTreeMap;

use crate::level::Level;
use crate::types::NodeId;

/// The protocol settings of one node. [`Config::validate`] checks that they fit together.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Config {
    /// The id of this node.
    pub node: NodeId,
    /// The addresses of members from this node's settings. As the leader it adds them to each membership that it creates.
    pub addresses: BTreeMap<NodeId, String>,
    /// Seed of the generator that spreads election timeouts. With [`SEED_WITHOUT_CHANCE`] all timeouts have the same length.
    pub seed: u64,
    /// The election timeout in ticks. A node that hears no leader waits this long, plus a random delay of up to one more timeout, before it campaigns
    /// (thesis 3.4).
    pub election_timeout_ticks: u64,
    /// The leader sends a heartbeat at least this often.
    pub heartbeat_ticks: u64,
    /// The maximum total size of the entries in one append message, in bytes. A single larger entry is still sent.
    pub append_bytes_max: usize,
    /// How many append messages to one peer may be unanswered.
    pub inflight_appends_max: usize,
    /// The maximum bytes of entries that the leader may have sent to one peer without an acknowledgement.
    pub inflight_bytes_max: usize,
    /// How many bytes of entries the leader may hold uncommitted before it refuses proposals as `Overloaded`.
    pub uncommitted_bytes_max: usize,
    /// The largest command, in bytes.
    pub command_bytes_max: usize,
    /// The size limit of the window, the cache of recent entries in memory, in bytes.
    pub window_bytes_max: usize,
    /// How many reads may wait for their heartbeat round.
    pub reads_len_max: usize,
    /// Enables donations: a voter sends a candidate the entries that the candidate's log lacks, and the candidate appends them. Only tests disable
    /// donations. Without them, some failures would leave the cluster unable to elect a leader.
    pub donation: bool,
    /// How much this node is preferred as the leader, from 0 to [`PRIORITY_MAX`]. The leadership moves to a fit voter of higher priority
    /// once the cluster is stable. A node of priority 0 leads only if no other node can, and only as long as necessary.
    pub priority: u8,
    /// How far the timestamp of an entry may differ from the wall clocks of a quorum, in milliseconds. Only the expiry of replicated data
    /// depends on it.
    pub clock_skew_max_ms: u64,
    /// The feature level that this binary supports, sent to the leader in each heartbeat response. The protocol only carries the number.
    pub features: Level,
    /// The longest time, in ticks, that a newly started node waits for the other voters to accept its connections before it votes (`behind.rs`).
    pub greeting_ticks: u64,
    /// The secret key from this node's data folder. The node uses it to create and verify keyed hashes ([`seal`](crate::seal)).
    pub seal_key: u128,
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
    pub clock_drift_max_percent: u64,
}

impl LeaseConfig {
    /// The length of the lease, by the leader's clock, if a peer promises not to vote for `promise_us`. The peer's clock may run faster, so the
    /// result is `promise_us / (1 + maximum drift)`, minus a millisecond for the rounding of both clocks.
    pub fn lease_us(&self, promise_us: u64) -> u64 {
        let by_own_clock = u128::from(promise_us) * 100 / u128::from(100 + self.clock_drift_max_percent);
        u64::try_from(by_own_clock).unwrap_or(u64::MAX).saturating_sub(MARGIN_US)
    }

    /// Whether the settings are valid.
    pub(crate) fn is_sound(&self) -> bool {
        (1..=DRIFT_PERCENT_MAX).contains(&self.clock_drift_max_percent)
            && self.promise_us <= PROMISE_US_MAX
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
            append_bytes_max: 1 << 20,
            inflight_appends_max: 256,
            inflight_bytes_max: 16 << 20,
            uncommitted_bytes_max: 64 << 20,
            command_bytes_max: 1 << 20,
            window_bytes_max: 64 << 20,
            reads_len_max: 65_536,
            donation: true,
            priority: PRIORITY_MAX,
            clock_skew_max_ms: 1_000,
            features: Level::FIRST,
            greeting_ticks: 0,
            seal_key: 0,
            lease: None,
        }
    }

    /// Returns the settings with read leases turned on.
    #[must_use]
    pub fn with_lease(self, promise_us: u64, clock_drift_max_percent: u64) -> Config {
        Config { lease: Some(LeaseConfig { promise_us, clock_drift_max_percent }), ..self }
    }

    /// A disk counts as slow if a write takes at least this many ticks and other disks are faster. Smaller differences are no reason to move
    /// the leadership.
    pub(crate) fn slow_disk_ticks(&self) -> u64 {
        (self.heartbeat_ticks / 4).max(SLOW_DISK_TICKS_MIN)
    }

    /// Checks that the limits fit together.
    ///
    /// # Errors
    /// One sentence about the first limit that does not fit: the wrong value, and what to do.
    pub fn validate(&self) -> Result<(), &'static str> {
        let rules = [
            (self.heartbeat_ticks >= 1, "heartbeat_ticks must be at least 1"),
            (
                self.election_timeout_ticks >= self.heartbeat_ticks.saturating_mul(2),
                "election_timeout_ticks must be at least twice heartbeat_ticks: one lost heartbeat must not start an election",
            ),
            (
                self.election_timeout_ticks <= TIMEOUT_TICKS_MAX,
                "election_timeout_ticks must be at most 2^40: sums of timeouts must not wrap",
            ),
            (
                self.greeting_ticks <= self.election_timeout_ticks,
                "greeting_ticks must be at most election_timeout_ticks: a node that stands for election has waited",
            ),
            (self.append_bytes_max >= 1, "append_bytes_max must be at least 1"),
            (self.inflight_appends_max >= 1, "inflight_appends_max must be at least 1"),
            (self.inflight_bytes_max >= 1, "inflight_bytes_max must be at least 1"),
            (self.uncommitted_bytes_max >= 1, "uncommitted_bytes_max must be at least 1"),
            (
                u32::try_from(self.command_bytes_max).is_ok(),
                "command_bytes_max must be below 2^32: the length of a command is written in 32 bits",
            ),
            (self.window_bytes_max >= 1, "window_bytes_max must be at least 1"),
            (self.reads_len_max >= 1, "reads_len_max must be at least 1"),
            (self.priority <= PRIORITY_MAX, "priority must be between 0 and 100"),
            (self.clock_skew_max_ms >= 1, "clock_skew_max_ms must be at least 1"),
            (
                self.lease.is_none_or(|lease| lease.is_sound()),
                "a lease needs a bound on clock drift of 1 to 100 percent, and a promise of more than 2 ms and at most an hour",
            ),
        ];
        match rules.iter().find(|(holds, _)| !holds) {
            Some((_, reason)) => Err(*reason),
            None => Ok(()),
        }
    }
}

/// A seed that turns randomness off: the generator always returns 0. The simulator's state explorer uses it, so that equal Raft states do not differ
/// in their generators. Do not use it in a real cluster: the nodes would campaign at the same time again and again.
pub const SEED_WITHOUT_CHANCE: u64 = u64::MAX;

/// The highest priority, which is also the default.
pub const PRIORITY_MAX: u8 = 100;

/// The upper limit of the election timeout, in ticks. It is much larger than any real timeout, but small multiples of it still fit into a `u64`.
const TIMEOUT_TICKS_MAX: u64 = 1 << 40;
/// A safety margin for the rounding of clocks, in microseconds. It is subtracted from each lease.
const MARGIN_US: u64 = 1_000;
/// The largest drift that makes sense: one clock runs twice as fast as another.
const DRIFT_PERCENT_MAX: u64 = 100;
/// The upper limit of `LeaseConfig::promise_us`: one hour. A node does not vote for `promise_us` after each start.
const PROMISE_US_MAX: u64 = 3_600_000_000;
/// The lowest threshold for a slow disk. Even a fast write can measure one tick, if it begins at the end of a tick.
const SLOW_DISK_TICKS_MIN: u64 = 2;
