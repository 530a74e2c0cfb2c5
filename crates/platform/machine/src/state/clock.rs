//! Translates between log time and the [test clock](crate::test_clock), and moves that clock.

use std::borrow::Cow;

use quorate_api::storage::StorageChange;
use quorate_replica::state_machine::{Context, StateMachine};

use super::registry::Registry;
use super::view::View;
use crate::error::TableOutcome;
use crate::test_clock::{ClockCommand, PendingWork, TestClock};

/// The feed's maximum age under a test clock: 200 years, further than the clock can move. Watches
/// run in real time, so advancing the clock must not evict events before they are read.
const FEED_MAX_AGE_MS: u64 = 200 * 31_557_600_000;

impl View {
    /// Returns the time of the test clock in Unix milliseconds, or `None` if none is in use.
    pub fn test_time_ms(&self) -> Option<u64> {
        self.db.test_clock.map(|clock| clock.now_ms)
    }

    /// Returns the time that machines see: the test clock's if there is one, and else `log_ms`.
    pub fn time_at(&self, log_ms: u64) -> u64 {
        self.test_time_ms().unwrap_or(log_ms)
    }
}

impl Registry {
    /// Returns an example of the work that blocks a [`ClockCommand::Step`], or `None` if none does.
    pub fn pending_work(&self, waits_for_tasks: bool) -> Option<PendingWork> {
        if self.next_work_ms().is_some_and(|at_ms| at_ms <= self.db.now_ms()) {
            return Some(PendingWork::Background);
        }
        waits_for_tasks.then(|| self.db.tasks.pending_work(&self.db.suspensions))?
    }

    /// Returns `log_entry`, with the test clock's time as its timestamp if a test clock is in use.
    pub(super) fn with_machine_time<'a>(&mut self, log_entry: &'a Context) -> Cow<'a, Context> {
        let mut entry = Cow::Borrowed(log_entry);
        if let Some(clock) = &mut self.view.db.test_clock {
            clock.log_ms = log_entry.timestamp_ms;
            entry.to_mut().timestamp_ms = clock.now_ms;
        }
        entry
    }

    /// Returns the log time of the next wake entry under a test clock. Only leases expire in real
    /// time; all other work is either due now or waits for the test clock to advance.
    pub(super) fn wake_with_test_clock_ms(&self, clock: TestClock) -> Option<u64> {
        if self.pending_work(false).is_some() {
            return Some(clock.log_ms);
        }
        self.db.tasks.wake_for_leases_ms(self.db.limits()).filter(|_| !self.is_paused())
    }

    pub(super) fn move_clock(&mut self, entry: &Context, command: ClockCommand) -> TableOutcome {
        let now_ms = match (command, self.test_time_ms()) {
            (ClockCommand::Start { time_ms }, None) if self.is_unused() => {
                let feed_max_age_ms = Some(FEED_MAX_AGE_MS);
                self.view
                    .db
                    .quota
                    .configure(StorageChange { feed_max_age_ms, ..Default::default() });
                time_ms
            }
            (_, None) => return TableOutcome::Unknown,
            (ClockCommand::Step { until_ms, waits_for_tasks }, Some(now_ms))
                if self.pending_work(waits_for_tasks).is_none() =>
            {
                self.next_work_ms().unwrap_or(until_ms).min(until_ms).max(now_ms)
            }
            (_, Some(now_ms)) => now_ms,
        };
        let log_ms = self.db.log_ms();
        self.view.db.test_clock = Some(TestClock { now_ms, log_ms });
        // Run the work that is now due within this log entry, because a separate wake entry would
        // cost a Raft tick and a second disk write.
        let mut timer_entry = entry.clone().with_actor(None).with_request_id(None).with_trace(None);
        timer_entry.timestamp_ms = log_ms;
        self.wake(&timer_entry);
        TableOutcome::Done
    }

    /// Whether the registry has no instances, and no machine except the built-in one.
    fn is_unused(&self) -> bool {
        self.db.instance_count() == 0 && self.db.catalog.machines().count() == 1
    }
}
