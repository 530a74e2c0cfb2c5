//! Durable timers. The state machine says at which time it wants to be woken ([`StateMachine::wake_at_ms`]). Once the next entry of the log would
//! carry that time, the leader proposes a wake entry, and each node wakes its state machine when it applies that entry. So a timer fires at the same
//! index of the log on all nodes, and exactly once, through restarts, leader changes, snapshots and jumps of clocks.
//!
//! [`StateMachine::wake_at_ms`]: crate::state_machine::StateMachine::wake_at_ms

use bytes::Bytes;
use quorate_raft::types::Index;

use crate::replica::Replica;
use crate::request::CommandKind;

/// The timer of the state machine, as the leader sees it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Timer {
    /// When the state machine wants to be woken, as of the last batch that was applied. In milliseconds since 1970.
    wake_at_ms: Option<u64>,
    /// The pending proposal that fires the state machine's timer: its proposal number, and its log index once it is appended. Reset to `None` when
    /// the entry is applied. Also reset when the leadership changes, because the entry may be lost.
    pub(crate) wake: Option<(u64, Option<Index>)>,
    /// If a proposal to fire the state machine's timer was refused, the leader waits until this tick before it tries again.
    not_before: u64,
}

impl Timer {
    /// A batch was applied, and the state machine wants to be woken at `wake_at_ms`.
    pub(crate) fn on_applied(&mut self, through: Index, wake_at_ms: Option<u64>) {
        self.wake_at_ms = wake_at_ms;
        self.wake.take_if(|(_, index)| index.is_some_and(|index| index <= through));
    }

    /// Called when proposal `number` is appended at `index`. If that proposal is meant to fire the state machine's timer, stores the index.
    pub(crate) fn on_accepted(&mut self, number: u64, index: Index) {
        if self.wake == Some((number, None)) {
            self.wake = Some((number, Some(index)));
        }
    }

    /// Handles the refusal of proposal `number`. If its purpose was to fire the state machine's timer, delays the next attempt until `retry_tick`.
    pub(crate) fn on_refused(&mut self, number: u64, retry_tick: u64) {
        if self.wake == Some((number, None)) {
            self.wake = None;
            self.not_before = retry_tick;
        }
    }
}

impl Replica {
    /// If this node leads and the state machine's timer is due, proposes a wake entry, which fires the timer. Called once per tick, so a timer that
    /// is always due causes at most one entry per tick.
    pub(crate) fn wake_machine(&mut self) {
        if self.next_wake_tick().is_none_or(|tick| tick > self.tick) {
            return;
        }
        self.timer.wake = Some((self.propose_internal(CommandKind::Wake, Bytes::new()), None));
    }

    /// Returns the tick at which the leader should propose the log entry that fires the state machine's timer. Returns `None` if this node does not
    /// lead, if no timer is set, or if such an entry is already proposed but not applied yet.
    pub(crate) fn next_wake_tick(&self) -> Option<u64> {
        let wake_at_ms = self.timer.wake_at_ms?;
        if self.timer.wake.is_some() {
            return None;
        }
        let left_ms = wake_at_ms.saturating_sub(self.raft.next_entry_ms()?);
        let left_ticks = left_ms.saturating_mul(1_000).div_ceil(self.config.tick_us);
        Some(self.tick.saturating_add(left_ticks).max(self.timer.not_before))
    }

    /// Returns by how many milliseconds the state machine's timer is overdue, on the clock that gives entries their timestamps. 0 if the timer is not
    /// due, or if this node does not lead.
    pub(crate) fn timer_late_ms(&self) -> u64 {
        let times = self.raft.next_entry_ms().zip(self.timer.wake_at_ms);
        times.map_or(0, |(now_ms, wake_at_ms)| now_ms.saturating_sub(wake_at_ms))
    }
}
