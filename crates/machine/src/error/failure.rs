//! Why a task has failed. The history of an instance keeps these too.

use quorate_api::outcome::RejectionCode;
use quorate_api::task::{self as api, error_code};
use quorate_definition::task::InputError;
use serde::{Deserialize, Serialize};

use super::reason::{FieldSource, Reason};

/// An error that a handler raised.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HandlerError {
    /// What the guards of `onError` tell errors apart by. At most
    /// [`MAX_CODE_BYTES`](crate::task::MAX_CODE_BYTES).
    pub code: String,
    /// At most [`MAX_MESSAGE_BYTES`](crate::task::MAX_MESSAGE_BYTES).
    pub message: String,
    /// At most [`MAX_STACK_BYTES`](crate::task::MAX_STACK_BYTES).
    pub stack: Option<String>,
}

/// Why an attempt or a task failed, or why a task could not be resolved.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Failure {
    /// The handler raised an error.
    Handler(HandlerError),
    /// The worker neither renewed its lease nor reported in time.
    LeaseExpired,
    /// The attempt reached the task's `timeout`.
    Timeout,
    /// The input, the key or the priority could not be evaluated.
    Input(Box<Reason>),
    /// The key has this many bytes, which is too long.
    KeyTooLong(usize),
    /// The output does not fit its declaration.
    Output(Box<Reason>),
    /// `onDone` or `onError` could not be taken.
    Transition(Box<Reason>),
    /// The machine has no open task with this id.
    NotFound,
    /// Only a failed task can be resolved, and this one has another status.
    NotFailed(api::TaskStatus),
}

impl Failure {
    /// The code that clients and the guards of `onError` see.
    pub fn code(&self) -> &str {
        match self {
            Failure::Handler(error) => &error.code,
            Failure::LeaseExpired => error_code::LEASE_EXPIRED,
            Failure::Timeout => error_code::TIMEOUT,
            Failure::Input(_) | Failure::KeyTooLong(_) => error_code::INPUT_INVALID,
            Failure::Output(_) => error_code::OUTPUT_INVALID,
            Failure::Transition(_) => error_code::TRANSITION_FAILED,
            Failure::NotFound => RejectionCode::TaskNotFound.as_str(),
            Failure::NotFailed(_) => RejectionCode::Conflict.as_str(),
        }
    }

    /// The message for users.
    pub fn message(&self) -> String {
        match self {
            // `onError` can copy these three into a context, so rewording one changes `apply`.
            Failure::Handler(error) => error.message.clone(),
            Failure::LeaseExpired => "the worker did not renew its lease in time".into(),
            Failure::Timeout => "the attempt took longer than the task's timeout".into(),

            Failure::Input(reason) => format!("cannot create the task: {}", explain(reason)),
            Failure::KeyTooLong(bytes) => InputError::KeyTooLong(*bytes).to_string(),
            Failure::Output(reason) => explain(reason),
            Failure::Transition(reason) => {
                format!("cannot take the transition: {}", explain(reason))
            }
            Failure::NotFound => "the task does not exist, or has ended".into(),
            Failure::NotFailed(status) => format!("the task is {}, not failed", status.as_str()),
        }
    }

    /// Removes whatever may be the data of an instance from a failure in a reply. Those never hold
    /// the error of a handler.
    pub(crate) fn redact(&mut self) {
        if let Failure::Input(reason) | Failure::Output(reason) | Failure::Transition(reason) = self
        {
            reason.redact();
        }
    }

    /// Whether the attempt ended without a word from its worker.
    pub(crate) fn is_lost_lease(&self) -> bool {
        matches!(self, Failure::LeaseExpired | Failure::Timeout)
    }
}

/// Words a reason for a task. Its own message assumes a proposal, which has `data` and a `context`.
fn explain(reason: &Reason) -> String {
    if *reason == Reason::Malformed {
        return "the output is not JSON that can be stored".into();
    }
    let Reason::InvalidField { source, error } = reason else { return reason.to_string() };
    match source {
        FieldSource::Context => format!("input {error}"),
        FieldSource::Payload { .. } => error.to_string(),
        FieldSource::Assignment | FieldSource::Migration | FieldSource::Message => {
            reason.to_string()
        }
    }
}

impl From<InputError> for Failure {
    fn from(error: InputError) -> Failure {
        let reason = match error {
            InputError::KeyTooLong(bytes) => return Failure::KeyTooLong(bytes),
            InputError::Eval { .. }
            | InputError::InvalidId { .. }
            | InputError::ItemCount { .. } => error.into(),
            InputError::Field(error) => {
                Reason::InvalidField { source: FieldSource::Context, error }
            }
        };
        Failure::Input(reason.into())
    }
}

impl From<Failure> for api::TaskError {
    fn from(failure: Failure) -> api::TaskError {
        if let Failure::Handler(HandlerError { code, message, stack }) = failure {
            return api::TaskError { code, message, stack };
        }
        api::TaskError { code: failure.code().to_owned(), message: failure.message(), stack: None }
    }
}
