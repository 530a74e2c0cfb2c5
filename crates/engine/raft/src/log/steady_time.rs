//! Keeps log time from following a leap of the wall clocks (ADR 7; not in the thesis).
//!
//! A quorum protects log time from a minority of wrong clocks, but one bad time server sets all
//! clocks at the same time. Log time never decreases, so if it followed them a month ahead, it
//! would stay wrong long after they were corrected.
//!
//! Each node therefore keeps a *steady time* in memory, which advances with its monotonic clock.
//! The leader moves it forward to the quorum time, unless that is more than
//! [`Config::max_clock_leap_ms`](crate::config::Config::max_clock_leap_ms) ahead. In that case the
//! clocks have leapt, and entries get the steady time until the clocks come back or an operator
//! confirms them.
//!
//! Heartbeats and votes carry the steady time, so it outlives any single leader or process. It is
//! never stored. If no node that elects a leader has one, the cluster was switched off for an
//! unknown time, and has to trust its wall clocks.

use super::time::difference;
use crate::membership::change::AdminRefusal;
use crate::raft::Raft;
use crate::ready::AdminOutcome;
use crate::replication::progress::Progress;
use crate::role::{Leader, RoleState};
use crate::types::Index;

/// The steady time at one moment.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct SteadyTime {
    /// The time in milliseconds since the Unix epoch.
    time_ms: u64,
    /// This node's monotonic clock at that moment, in milliseconds.
    monotonic_ms: u64,
}

/// An operator's confirmation of the time, which waits for its entry to be committed.
#[derive(Copy, Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct TimeConfirmation {
    pub(crate) ticket: u64,
    /// The index of the first entry with the confirmed time.
    index: Index,
}

impl Raft {
    /// The *steady time*, in milliseconds since the Unix epoch: the time that the wall clocks would
    /// show if they had not leapt ahead while the cluster was running. `None` if this node has not
    /// learned it since its start.
    pub fn steady_ms(&self) -> Option<u64> {
        let before = self.steady_time?;
        let now_ms = self.monotonic_ms();
        let full_speed_ms = before.time_ms.saturating_add(now_ms - before.monotonic_ms);
        let half_speed_ms = before.time_ms.saturating_add(now_ms / 2 - before.monotonic_ms / 2);
        // Like log time, the steady time slows down while it is ahead of all clocks. Otherwise it
        // would stay ahead forever after they were set back, and let the next leap pass.
        let others_ms = self.role.as_leader().map_or(0, |leader| leader.clocks.latest_ms);
        let time_ms = self.wall_ms.max(others_ms).clamp(half_speed_ms, full_speed_ms);
        // The log may have a confirmed time that no heartbeat has announced yet.
        Some(time_ms.max(self.log.last_timestamp_ms))
    }

    fn monotonic_ms(&self) -> u64 {
        self.lease_promises.clock_us.unwrap_or(0) / 1_000
    }

    /// Records the current steady time, so that a later change of the wall clock does not affect
    /// its speed until now.
    pub(crate) fn advance_steady_time(&mut self) {
        self.raise_steady_time(0);
    }

    /// Moves the steady time forward to `time_ms`, where 0 stands for an unknown time. It never
    /// moves back, because `time_ms` may come from a message that was delayed.
    pub(crate) fn raise_steady_time(&mut self, time_ms: u64) {
        let time_ms = time_ms.max(self.steady_ms().unwrap_or(0));
        if time_ms > 0 {
            self.steady_time = Some(SteadyTime { time_ms, monotonic_ms: self.monotonic_ms() });
        }
    }

    /// The time for new entries if the wall clocks of a quorum have leapt ahead, otherwise `None`.
    pub(crate) fn time_during_leap(&self, leader: &Leader) -> Option<u64> {
        let steady_ms = self.steady_ms()?;
        let leap_ms = leader.clocks.quorum_time_ms.saturating_sub(steady_ms);
        (leap_ms > self.config.max_clock_leap_ms).then_some(steady_ms)
    }

    /// Moves the leader's steady time forward to the quorum time, unless that would be a leap.
    pub(crate) fn follow_quorum_time(&mut self) {
        let leader = self.role.expect_leader();
        let is_trusted = match self.steady_time {
            Some(_) => self.time_during_leap(leader).is_none(),
            // While some voters have not reported, the quorum time may be that of a single clock
            // that is far behind. Starting from it would make the correct clocks look like a leap.
            None => self.quorum_agrees(leader),
        };
        if is_trusted {
            self.raise_steady_time(leader.clocks.quorum_time_ms);
        }
    }

    /// Whether the wall clocks of a quorum are all within a leap of the quorum time.
    fn quorum_agrees(&self, leader: &Leader) -> bool {
        let agrees = |wall_ms: u64| {
            wall_ms.abs_diff(leader.clocks.quorum_time_ms) <= self.config.max_clock_leap_ms
        };
        let peer_agrees = |peer: &Progress| peer.clock.is_some_and(|clock| agrees(clock.wall_ms));
        self.quorum_reached(leader, &self.membership(), agrees(self.wall_ms), peer_agrees)
    }

    /// Handles an operator's statement that it is now `time_ms`. A no-op carries the new time, so
    /// that every later leader continues from it.
    pub(crate) fn on_confirm_time(&mut self, ticket: u64, time_ms: u64) {
        match self.validate_confirmation(time_ms) {
            Ok(quorum_time_ms) => {
                self.raise_steady_time(quorum_time_ms);
                let index = self.append_as_leader(self.noop(), self.wall_ms).index;
                self.role.expect_leader_mut().time_confirmation =
                    Some(TimeConfirmation { ticket, index });
            }
            Err(refusal) => self.out.admin_outcomes.push((ticket, AdminOutcome::Refused(refusal))),
        }
    }

    /// Checks that `time_ms` can be confirmed now, and returns the quorum time.
    fn validate_confirmation(&self, time_ms: u64) -> Result<u64, AdminRefusal> {
        let RoleState::Leader(leader) = &self.role else {
            return Err(AdminRefusal::NotLeader { leader: self.leader() });
        };
        let quorum_time_ms = leader.clocks.quorum_time_ms;
        let is_busy = leader.transfer.is_some() || leader.time_confirmation.is_some();
        if quorum_time_ms == 0 || is_busy || self.is_append_blocked() {
            return Err(AdminRefusal::LeaderNotReady);
        }
        let ahead_ms = difference(quorum_time_ms, time_ms);
        if ahead_ms.unsigned_abs() > self.config.max_clock_leap_ms {
            return Err(AdminRefusal::TimeMismatch { ahead_ms });
        }
        Ok(quorum_time_ms)
    }

    /// Reports the success of a confirmation once its entry is committed.
    pub(crate) fn complete_time_confirmation(&mut self) {
        let RoleState::Leader(leader) = &mut self.role else { return };
        if let Some(done) = leader.time_confirmation.take_if(|it| it.index <= self.commit) {
            self.out.admin_outcomes.push((done.ticket, AdminOutcome::Done { node: None }));
        }
    }
}
