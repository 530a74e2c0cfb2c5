//! Entry timestamps (ADR 7; not in the thesis). They come from the leader's wall clock, but stay
//! close to the clocks of a quorum.
//!
//! All nodes use these timestamps to expire replicated data, and timestamps never decrease. Without
//! a limit, a leader whose clock is a year ahead would expire all such data immediately.
//!
//! Each heartbeat response and each vote carries the sender's wall clock. From these readings and
//! its own clock, the leader computes the *quorum time*: the latest time that the clocks of a
//! quorum have all reached. If only a minority of the clocks is wrong, the quorum time lies between
//! two correct clocks.
//!
//! An entry's timestamp is the leader's clock, clamped to the quorum time plus or minus
//! [`Config::max_clock_skew_ms`](crate::config::Config::max_clock_skew_ms). There are four special
//! cases:
//!
//! - The readings are old, for example because the leader's process was suspended. Then the upper
//!   limit grows: if the readings are one minute old, the timestamp may be one minute ahead of the
//!   quorum time.
//! - The leader has no readings from a quorum yet. Then timestamps continue from the previous
//!   entry's timestamp, at half the speed of real time.
//! - The previous entry's timestamp is ahead of the clocks. Then timestamps also advance at half
//!   speed, and data expires a little later.
//! - The clocks of a quorum have leapt far ahead. Then timestamps keep their pace; see
//!   [`steady_time`](super::steady_time).
//!
//! A wrong wall clock never makes a leader step down or refuse a request.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use crate::event::RaftEvent;
use crate::raft::Raft;
use crate::replication::progress::Progress;
use crate::role::{Leader, RoleState};
use crate::types::NodeId;

/// The leader's view of the members' wall clocks. Each peer's last reading is in its `Progress`.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Clocks {
    /// The latest time that the wall clocks of a quorum have reached, in milliseconds since the
    /// Unix epoch; 0 until a quorum has reported its clocks.
    pub(crate) quorum_time_ms: u64,
    /// The highest reading of any member's wall clock, in milliseconds since the Unix epoch.
    pub(crate) latest_ms: u64,
    /// When the leader sent a heartbeat that a quorum has since acknowledged, in milliseconds since
    /// the election. The responses carry the peers' wall clock readings. The leader uses this send
    /// time to compute the maximum age of those readings.
    pub(crate) sampled_after_ms: u64,
    /// The number and the send time of a heartbeat round. Once a quorum has acknowledged that
    /// round, the send time is stored in `sampled_after_ms`.
    pub(crate) timed_round: Option<(u64, u64)>,
    /// The round number of the last periodic heartbeat, and the leader's wall clock when it was
    /// sent. Used to tell whether a heartbeat response is recent enough to measure clock skew.
    pub(crate) periodic_round: (u64, u64),
    /// The members whose clocks were last reported as wrong.
    pub(crate) skewed: BTreeSet<NodeId>,
    /// Whether log time was last reported as ahead of the clocks (`Greater`) or behind them
    /// (`Less`). `None` if it agrees with them.
    pub(crate) reported_offset: Option<Ordering>,
}

/// The wall clock of a peer.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct ClockReading {
    /// The heartbeat round whose response carried the clock reading. Readings from older rounds are
    /// ignored.
    pub(crate) round: u64,
    /// The wall clock that the peer reported, in milliseconds since the Unix epoch. Network delay
    /// is not added: a lower bound of the peer's time is enough.
    pub(crate) wall_ms: u64,
    /// How many milliseconds the peer's clock was ahead of the leader's, if the response came
    /// quickly enough to tell.
    pub(crate) skew_ms: Option<i64>,
}

impl Clocks {
    /// Compares the wall clock of `node` with the quorum time. Returns an event when the skew first
    /// exceeds `max_skew_ms`, and when it has recovered.
    fn check_skew(&mut self, node: NodeId, wall_ms: u64, max_skew_ms: u64) -> Option<RaftEvent> {
        let skew_ms = difference(wall_ms, self.quorum_time_ms);
        let was_skewed = self.skewed.remove(&node);
        // Hysteresis, so that a clock near the limit does not flood the log.
        let limit = if was_skewed { max_skew_ms / 2 } else { max_skew_ms };
        let exceeds_limit = self.quorum_time_ms > 0 && skew_ms.unsigned_abs() > limit;
        self.skewed.extend(exceeds_limit.then_some(node));
        (exceeds_limit != was_skewed).then_some(RaftEvent::ClockSkew {
            node,
            skew_ms,
            exceeds_limit,
        })
    }
}

impl Leader {
    /// Milliseconds since this leader was elected, given the monotonic clock `now_us`.
    pub(crate) fn elapsed_ms(&self, now_us: Option<u64>) -> u64 {
        now_us.zip(self.elected_us).map_or(0, |(now, start)| now - start) / 1_000
    }

    /// The [cluster uptime](crate::entry::Entry::uptime_ms) of an entry created at `now_us`.
    pub(crate) fn uptime_ms(&self, now_us: Option<u64>) -> u64 {
        self.uptime_start_ms.saturating_add(self.elapsed_ms(now_us))
    }
}

impl Raft {
    /// Updates the wall clock, in milliseconds since the Unix epoch. It only affects timestamps,
    /// never timers.
    pub fn set_wall_clock(&mut self, wall_ms: u64) {
        self.wall_ms = wall_ms;
    }

    /// The timestamp of an entry that is created now, when this node's wall clock shows `own_ms`.
    pub(crate) fn entry_timestamp(&self, leader: &Leader, own_ms: u64) -> u64 {
        // Timestamps advance at least half as fast as the cluster's uptime. Without this minimum,
        // if the wall clocks jumped an hour back, timestamps and timers would stop for an hour.
        //
        // Compute `a / 2 - b / 2`, because `(a - b) / 2` would always be 0 for entries that are
        // 1 ms apart.
        let uptime_ms = leader.uptime_ms(self.lease_promises.clock_us);
        let half_elapsed_ms = uptime_ms / 2 - self.log.last_uptime_ms / 2;
        let earliest_ms = self.log.last_timestamp_ms.saturating_add(half_elapsed_ms);
        let time_ms = self.time_during_leap(leader).or_else(|| self.clamped_clock(leader, own_ms));
        time_ms.map_or(earliest_ms, |time_ms| time_ms.max(earliest_ms))
    }

    /// This leader's wall clock `own_ms`, kept close to the quorum time. `None` until a quorum has
    /// reported its clocks.
    fn clamped_clock(&self, leader: &Leader, own_ms: u64) -> Option<u64> {
        let reached = leader.clocks.quorum_time_ms;
        if reached == 0 {
            return None;
        }
        // The clock readings from the peers may be old, for example after this process was
        // suspended. If they are one minute old, allow a timestamp up to one minute later than the
        // readings. Otherwise the timestamp would be in the past, and a timeout that is counted
        // from it would expire early.
        let bound = self.config.max_clock_skew_ms;
        let age_ms =
            leader.elapsed_ms(self.lease_promises.clock_us) - leader.clocks.sampled_after_ms;
        let ahead_ms = bound.max(age_ms);
        Some(own_ms.clamp(reached.saturating_sub(bound), reached.saturating_add(ahead_ms)))
    }

    /// How far log time is ahead of the wall clocks, in milliseconds. 0 if this node is not the
    /// leader, or does not know the clocks of a quorum yet.
    pub(crate) fn log_time_offset_ms(&self) -> i64 {
        let Some(leader) = self.role.as_leader() else { return 0 };
        let Some(clock_ms) = self.clamped_clock(leader, self.wall_ms) else { return 0 };
        difference(self.entry_timestamp(leader, self.wall_ms), clock_ms)
    }

    /// Emits an event when log time departs from the wall clocks, and when it has returned.
    pub(crate) fn check_log_time_offset(&mut self) {
        let offset_ms = self.log_time_offset_ms();
        let max_skew_ms = self.config.max_clock_skew_ms;
        let reported = &mut self.role.expect_leader_mut().clocks.reported_offset;
        // Hysteresis, so that an offset near the limit does not flood the log.
        let limit = if reported.is_some() { max_skew_ms / 2 } else { max_skew_ms };
        let exceeds_limit = offset_ms.unsigned_abs() > limit;
        let direction = exceeds_limit.then_some(offset_ms.cmp(&0));
        if direction != *reported {
            *reported = direction;
            self.out.events.push(RaftEvent::LogTimeOffset { offset_ms, exceeds_limit });
        }
    }

    /// The timestamp that an entry appended now would get, or `None` if this node is not the
    /// leader.
    pub fn next_entry_ms(&self) -> Option<u64> {
        self.role.as_leader().map(|leader| self.entry_timestamp(leader, self.wall_ms))
    }

    /// Records the wall clock from a peer's response to `round`. A `wall_ms` of 0 means that the
    /// peer does not know the time.
    pub(crate) fn record_peer_clock(&mut self, from: NodeId, round: u64, wall_ms: u64) {
        let own_ms = self.wall_ms;
        let bound = self.config.max_clock_skew_ms;
        let RoleState::Leader(leader) = &mut self.role else { return };
        let Some(peer) = leader.peers.get_mut(&from) else { return };
        if peer.clock.is_some_and(|reading| reading.round >= round) {
            return;
        }
        if wall_ms == 0 {
            // The peer has restarted and has not read its wall clock yet.
            peer.clock = None;
            return;
        }
        // Network delay would distort the skew, so measure it only from prompt responses to the
        // latest periodic heartbeat.
        let (periodic_round, sent_ms) = leader.clocks.periodic_round;
        let age_ms = (periodic_round > 0 && round >= periodic_round)
            .then(|| own_ms.checked_sub(sent_ms))
            .flatten();
        let is_fresh = age_ms.is_some_and(|age_ms| age_ms <= bound / 2);
        let skew_before = peer.clock.and_then(|reading| reading.skew_ms);
        let skew_ms = if is_fresh { Some(difference(wall_ms, own_ms)) } else { skew_before };
        peer.clock = Some(ClockReading { round, wall_ms, skew_ms });
        self.update_quorum_time();
        if is_fresh {
            let clocks = &mut self.role.expect_leader_mut().clocks;
            self.out.events.extend(clocks.check_skew(from, wall_ms, bound));
            self.out.events.extend(clocks.check_skew(self.config.node, own_ms, bound));
        }
    }

    /// Computes the latest time that the wall clocks of a quorum have all reached. Runs on each
    /// tick, each new clock reading from a peer, and each membership change, but not for each
    /// entry.
    pub(crate) fn update_quorum_time(&mut self) {
        let leader = self.role.expect_leader();
        let membership = self.membership();
        let reading = |peer: &Progress| peer.clock.map_or(0, |reading| reading.wall_ms);
        let quorum_time_ms = self.quorum_reached(leader, &membership, self.wall_ms, reading);
        let round = |peer: &Progress| peer.clock.map_or(0, |reading| reading.round);
        let acked = self.quorum_reached(leader, &membership, u64::MAX, round);
        let latest_ms = leader.peers.values().map(reading).fold(self.wall_ms, u64::max);
        let clocks = &mut self.role.expect_leader_mut().clocks;
        clocks.quorum_time_ms = quorum_time_ms;
        clocks.latest_ms = latest_ms;
        if let Some((_, sent_ms)) = clocks.timed_round.take_if(|(round, _)| *round <= acked) {
            clocks.sampled_after_ms = sent_ms;
        }
        self.follow_quorum_time();
    }
}

/// `one - other`, saturating.
pub(super) fn difference(one: u64, other: u64) -> i64 {
    let by = i64::try_from(one.abs_diff(other)).unwrap_or(i64::MAX);
    if one >= other { by } else { -by }
}
