//! A clock for tests, which stands still until a command moves it (ADR 26).
//!
//! The registry applies each entry as if the time of this clock were its timestamp, so most
//! features know nothing about it. Only leases and signatures stay on log time, because other
//! processes depend on their expiry.

use std::fmt;

use quorate_api::history::MAX_TIME_MS;
use serde::{Deserialize, Serialize};

use crate::error::CheckError;

/// Starts or moves the test clock. Times are in milliseconds since the Unix epoch.
///
/// After that, the command runs background work like a wake entry. Its outcome is
/// [`Unknown`](crate::TableOutcome::Unknown) if the registry ends up without a test clock.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ClockCommand {
    /// Installs a test clock permanently, unless the registry has one, or has machines or
    /// instances.
    Start {
        /// The initial time of the test clock.
        time_ms: u64,
    },
    /// Moves the clock to the next time at which background work is due. It never moves back.
    Step {
        /// The clock does not move beyond this time.
        until_ms: u64,
        /// Whether the clock stands still if a task is running or could start.
        waits_for_tasks: bool,
    },
}

impl ClockCommand {
    pub(crate) fn check(self) -> Result<(), CheckError> {
        let (ClockCommand::Start { time_ms } | ClockCommand::Step { until_ms: time_ms, .. }) = self;
        // Exclude the time 0, which marks deferred events as due in the index of deadlines.
        if (1..=MAX_TIME_MS).contains(&time_ms) {
            return Ok(());
        }
        let detail = "the test clock must be after the start of 1970, and before the year 10000";
        Err(CheckError::Malformed { detail: detail.to_owned() })
    }
}

#[derive(Copy, Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TestClock {
    pub(crate) now_ms: u64,
    /// The real timestamp of the last applied log entry.
    pub(crate) log_ms: u64,
}

/// Work that must be done before the test clock can advance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PendingWork {
    /// Timers, messages or other background work, which the next [`ClockCommand::Step`] continues.
    Background,
    /// A task that needs a worker.
    Task {
        /// The machine's name.
        machine: String,
        /// The task's name.
        task: String,
        /// Whether a worker holds a lease on the task.
        is_leased: bool,
    },
}

/// Completes the sentence "The clock is waiting for …".
impl fmt::Display for PendingWork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PendingWork::Background => f.write_str("timers and messages that are due"),
            PendingWork::Task { machine, task, is_leased } => {
                let verb = if *is_leased { "finish" } else { "take" };
                write!(f, "a worker to {verb} the task `{task}` of `{machine}`")
            }
        }
    }
}
