//! What an event records about the tasks that it has ended.

use std::sync::Arc;

use quorate_api::task::{self as api, AttemptOutcome, TaskId, TaskOutcome};
use serde::{Deserialize, Serialize};

use crate::error::Failure;

/// The number of most recent attempts that are kept for each task.
const MAX_RECENT_ATTEMPTS: usize = 5;

/// The record of a task, in the event that ended or cancelled it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct EndedTask {
    pub(crate) number: u64,
    pub(crate) epoch: u64,
    pub(crate) task: Arc<str>,
    pub(crate) outcome: TaskOutcome,
    pub(crate) attempts: Vec<Attempt>,
}

/// A finished attempt of a task, as the history stores it. Its timestamps are in log time.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Attempt {
    pub(crate) attempt: u32,
    pub(crate) worker: Arc<str>,
    pub(crate) started_ms: u64,
    pub(crate) ended_ms: u64,
    pub(crate) outcome: AttemptOutcome,
    pub(crate) error: Option<Failure>,
}

impl Attempt {
    /// Adds the attempt to the bounded list `recent`. Only the newest error keeps its stack trace.
    pub(crate) fn append_to(self, recent: &mut Vec<Attempt>) {
        if self.error.is_some() {
            for earlier in recent.iter_mut() {
                if let Some(Failure::Handler(error)) = &mut earlier.error {
                    error.stack = None;
                }
            }
        }
        recent.push(self);
        recent.drain(..recent.len().saturating_sub(MAX_RECENT_ATTEMPTS));
    }

    pub(crate) fn describe(&self) -> api::Attempt {
        api::Attempt {
            attempt: self.attempt,
            worker: self.worker.to_string(),
            started_ms: self.started_ms,
            ended_ms: self.ended_ms,
            outcome: self.outcome,
            error: self.error.clone().map(Into::into),
        }
    }
}

impl EndedTask {
    pub(crate) fn describe(&self) -> api::EndedTask {
        api::EndedTask {
            id: TaskId { number: self.number, epoch: self.epoch },
            task: self.task.to_string(),
            outcome: self.outcome,
            attempts: self.attempts.iter().map(Attempt::describe).collect(),
        }
    }

    /// The size of the error messages and stack traces from workers, in bytes.
    pub(crate) fn payload_bytes(&self) -> usize {
        let bytes = |attempt: &Attempt| {
            let Some(Failure::Handler(error)) = &attempt.error else { return 0 };
            error.message.len() + error.stack.as_ref().map_or(0, String::len)
        };
        self.attempts.iter().map(bytes).sum()
    }
}
