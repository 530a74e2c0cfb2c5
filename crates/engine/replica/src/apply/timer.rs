//! Durable timers (ADR 7). When log time reaches [`StateMachine::wake_at_ms`], the leader proposes
//! a wake entry, and each node calls `wake` as it applies that entry. A timer therefore fires
//! exactly once and at the same index everywhere.
//!
//! Timers yield to callers: if commands have arrived since a wake entry, the leader pauses for a
//! multiple of the time that the entry took. The time is measured, so the share of the callers does
//! not depend on the speed of the host.
//!
//! [`StateMachine::wake_at_ms`]: crate::state_machine::StateMachine::wake_at_ms

use std::time::Duration;

use bytes::Bytes;
use quorate_raft::types::Index;

use crate::replica::Replica;
use crate::request::CommandKind;

/// The pause after a wake entry is this many times its duration, which leaves timers a third of the
/// applier's time.
const PAUSE_FACTOR: u128 = 2;
/// The longest pause. A wake entry that was blocked by a stalled disk must not delay later timers.
const MAX_PAUSE_US: u64 = 250_000;

/// The timer of the state machine, as the leader sees it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Timer {
    /// As of the last applied batch, in milliseconds since the Unix epoch.
    wake_at_ms: Option<u64>,
    /// The request number of the wake proposal in flight, and its index once appended. Cleared when
    /// it is applied or leadership changes.
    pub(crate) wake: Option<(u64, Option<Index>)>,
    /// The earliest tick for retrying a rejected wake proposal.
    not_before: u64,
    /// The index of this node's last wake entry.
    last_wake: Index,
    /// The monotonic time at which the pause after that entry ends, in microseconds.
    pause_end_us: u64,
}

impl Timer {
    pub(crate) fn on_accepted(&mut self, number: u64, index: Index) {
        if self.wake == Some((number, None)) {
            self.wake = Some((number, Some(index)));
        }
    }

    pub(crate) fn on_refused(&mut self, number: u64, retry_tick: u64) {
        if self.wake == Some((number, None)) {
            self.wake = None;
            self.not_before = retry_tick;
        }
    }
}

impl Replica {
    /// Records the timer after an applied batch, whose wake entries took `wake_time`.
    pub(crate) fn update_timer(
        &mut self,
        through: Index,
        wake_at_ms: Option<u64>,
        wake_time: Duration,
    ) {
        self.timer.wake_at_ms = wake_at_ms;
        if let Some((_, Some(index))) = self.timer.wake
            && index <= through
        {
            let pause_us = wake_time.as_micros() * PAUSE_FACTOR;
            let pause_us = u64::try_from(pause_us).unwrap_or(u64::MAX).min(MAX_PAUSE_US);
            self.timer.last_wake = index;
            self.timer.pause_end_us = self.now.monotonic_us + pause_us;
            self.timer.wake = None;
        }
    }

    /// On the leader, proposes a wake entry if the timer is due. Runs once per tick, which limits a
    /// timer that is always due.
    pub(crate) fn wake_machine(&mut self) {
        if self.next_wake_tick().is_none_or(|tick| tick > self.tick) {
            return;
        }
        self.timer.wake = Some((self.propose_internal(CommandKind::Wake, Bytes::new()), None));
    }

    /// Returns when to propose the next wake entry. `None` on a follower, without a timer, while
    /// one is in flight, or while the cluster is quiesced.
    pub(crate) fn next_wake_tick(&self) -> Option<u64> {
        let wake_at_ms = self.timer.wake_at_ms?;
        if self.timer.wake.is_some() || self.is_quiesced() {
            return None;
        }
        let left_ms = wake_at_ms.saturating_sub(self.raft.next_entry_ms()?);
        let Timer { last_wake, pause_end_us, .. } = self.timer;
        let has_callers = self.raft.last().index > last_wake;
        let pause_us =
            if has_callers { pause_end_us.saturating_sub(self.now.monotonic_us) } else { 0 };
        let left_ticks = left_ms.saturating_mul(1_000).max(pause_us).div_ceil(self.config.tick_us);
        Some(self.tick.saturating_add(left_ticks).max(self.timer.not_before))
    }

    /// Returns how overdue the timer is in log time. 0 if it is not due or this node is not the
    /// leader.
    pub(crate) fn timer_late_ms(&self) -> u64 {
        let times = self.raft.next_entry_ms().zip(self.timer.wake_at_ms);
        times.map_or(0, |(now_ms, wake_at_ms)| now_ms.saturating_sub(wake_at_ms))
    }
}
