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
    /// The time of the test clock in milliseconds since the Unix epoch, if there is such a clock.
    pub fn test_time_ms(&self) -> Option<u64> {
        self.db.test_clock.map(|clock| clock.now_ms)
    }

    /// The time that machines see at the log time `log_ms`. Only a test clock makes them differ.
    pub fn time_at(&self, log_ms: u64) -> u64 {
        self.test_time_ms().unwrap_or(log_ms)
    }
}

impl Registry {
    /// Returns some work that keeps a [`ClockCommand::Step`] from moving the test clock.
    pub fn pending_work(&self, waits_for_tasks: bool) -> Option<PendingWork> {
        if self.next_work_ms().is_some_and(|at_ms| at_ms <= self.db.now_ms()) {
            return Some(PendingWork::Background);
        }
        waits_for_tasks
            .then(|| self.db.tasks.pending_work(&self.db.suspensions, self.db.is_within_quota()))?
    }

    /// Returns the entry with its timestamp replaced by the time of the test clock, if there is
    /// one.
    pub(super) fn with_machine_time<'a>(&mut self, log_entry: &'a Context) -> Cow<'a, Context> {
        let mut entry = Cow::Borrowed(log_entry);
        if let Some(clock) = &mut self.view.db.test_clock {
            clock.log_ms = log_entry.timestamp_ms;
            entry.to_mut().timestamp_ms = clock.now_ms;
        }
        entry
    }

    /// The log time of the next wake entry under a test clock. Only leases expire in real time, so
    /// all other work is either due now or waits for the clock to move.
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
        // Run the due work in this entry. A separate wake entry would cost a tick and a second
        // write.
        let mut timer_entry = entry.clone().with_actor(None).with_request_id(None);
        timer_entry.timestamp_ms = log_ms;
        self.wake(&timer_entry);
        TableOutcome::Done
    }

    /// Whether the registry has no instances, and no machine except the built-in one.
    fn is_unused(&self) -> bool {
        self.db.instance_count() == 0 && self.db.catalog.machines().count() == 1
    }
}
