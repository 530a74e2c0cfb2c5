//! What an event records about the tasks that it has ended, and the work that it has caused.

use std::sync::Arc;

use quorate_api::history;
use quorate_api::task::{self as api, AttemptOutcome, TaskId, TaskOutcome};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::error::Failure;

/// The number of most recent attempts that are kept for each task.
const MAX_RECENT_ATTEMPTS: usize = 5;

/// The size up to which the input of a task and the data of a message are recorded, in bytes.
const MAX_RECORDED_BYTES: usize = 4 << 10;

/// A JSON object that the history keeps, unless it is too large.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Recorded {
    Json(String),
    /// The object was left out, and had this many bytes.
    TooLarge(u64),
}

impl Recorded {
    /// Calls `read` for the text of an object of this size, unless that is too large.
    pub(crate) fn new(bytes: usize, read: impl FnOnce() -> Option<String>) -> Option<Recorded> {
        if bytes > MAX_RECORDED_BYTES {
            Some(Recorded::TooLarge(bytes as u64))
        } else {
            read().map(Recorded::Json)
        }
    }
}

/// Returns a recorded object, or else its size.
fn describe(recorded: Option<&Recorded>) -> (Option<Map<String, Value>>, Option<u64>) {
    match recorded {
        Some(Recorded::Json(text)) => (serde_json::from_str(text).ok(), None),
        Some(Recorded::TooLarge(bytes)) => (None, Some(*bytes)),
        None => (None, None),
    }
}

fn recorded_bytes(recorded: Option<&Recorded>) -> usize {
    if let Some(Recorded::Json(text)) = recorded { text.len() } else { 0 }
}

/// The record of a message, in the event that sent it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SentMessage {
    pub(crate) machine: Arc<str>,
    pub(crate) id: String,
    pub(crate) event: Arc<str>,
    pub(crate) data: Option<Recorded>,
}

impl SentMessage {
    pub(crate) fn describe(&self) -> history::SentMessage {
        let (data, omitted_bytes) = describe(self.data.as_ref());
        let (machine, event) = (self.machine.to_string(), self.event.to_string());
        history::SentMessage { machine, id: self.id.clone(), event, data, omitted_bytes }
    }

    pub(crate) fn payload_bytes(&self) -> usize {
        self.id.len() + recorded_bytes(self.data.as_ref())
    }
}

/// The record of a task or a child, in the event that spawned it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SpawnedWork {
    pub(crate) invocation: u64,
    pub(crate) name: Arc<str>,
    pub(crate) task: Option<Arc<str>>,
    pub(crate) machine: Option<Arc<str>>,
    /// `None` if the id cannot be evaluated, or was left to a background job.
    pub(crate) id: Option<String>,
}

impl SpawnedWork {
    pub(crate) fn describe(&self) -> history::SpawnedWork {
        history::SpawnedWork {
            invocation: self.invocation,
            name: self.name.to_string(),
            task: self.task.as_deref().map(str::to_owned),
            machine: self.machine.as_deref().map(str::to_owned),
            id: self.id.clone(),
        }
    }
}

/// The record of a task, in the event that ended or cancelled it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct EndedTask {
    pub(crate) number: u64,
    pub(crate) epoch: u64,
    pub(crate) task: Arc<str>,
    pub(crate) created_ms: u64,
    pub(crate) input: Option<Recorded>,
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
        let (input, omitted_bytes) = describe(self.input.as_ref());
        api::EndedTask {
            id: TaskId { number: self.number, epoch: self.epoch },
            task: self.task.to_string(),
            created_ms: self.created_ms,
            input,
            omitted_bytes,
            outcome: self.outcome,
            attempts: self.attempts.iter().map(Attempt::describe).collect(),
        }
    }

    /// The size of the input, and of the error messages and stack traces from workers, in bytes.
    pub(crate) fn payload_bytes(&self) -> usize {
        let bytes = |attempt: &Attempt| {
            let Some(Failure::Handler(error)) = &attempt.error else { return 0 };
            error.message.len() + error.stack.as_ref().map_or(0, String::len)
        };
        recorded_bytes(self.input.as_ref()) + self.attempts.iter().map(bytes).sum::<usize>()
    }
}
