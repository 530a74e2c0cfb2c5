//! The reasons why background work fails, as stored in histories and incidents.

use quorate_api::task::{self as api, error_code};
use quorate_definition::invocation::MAX_DEPTH;
use quorate_definition::task::InputError;
use serde::{Deserialize, Serialize};

use super::reason::{FieldSource, Reason};

/// An error that a handler raised.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HandlerError {
    /// The error code, which the guards of `onError` can test. At most
    /// [`MAX_CODE_BYTES`](crate::task::MAX_CODE_BYTES).
    pub code: String,
    /// The error message, of at most [`MAX_MESSAGE_BYTES`](crate::task::MAX_MESSAGE_BYTES).
    pub message: String,
    /// The stack trace, of at most [`MAX_STACK_BYTES`](crate::task::MAX_STACK_BYTES).
    pub stack: Option<String>,
}

/// Why an attempt or another piece of work has failed, or why an incident could not be repaired.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Failure {
    /// A task's handler raised an error, or a child ended in a state that declares an error.
    Handler(HandlerError),
    /// The worker neither renewed its lease nor reported in time.
    LeaseExpired,
    /// The attempt reached the task's `timeout`.
    Timeout,
    /// The input, the key or the priority of a task or a child could not be evaluated.
    Input(Box<Reason>),
    /// The task's key is too long. The value is its length in bytes.
    KeyTooLong(usize),
    /// The output of a task or a child does not match its declared type.
    Output(Box<Reason>),
    /// A transition could not be taken.
    Transition(Box<Reason>),
    /// A message, the creation of a child or an operator's repair action was rejected.
    Rejected(Box<Reason>),
    /// Creating the child instance would exceed the maximum nesting depth of children.
    TooDeep,
    /// The child was deleted before it ended.
    Deleted,
    /// The child was abandoned, and keeps running without its parent.
    Abandoned,
    /// The task or the child was cancelled.
    Cancelled,
}

impl Failure {
    /// Returns the error code that clients and the guards of `onError` see.
    pub fn code(&self) -> &str {
        match self {
            Failure::Handler(error) => &error.code,
            Failure::LeaseExpired => error_code::LEASE_EXPIRED,
            Failure::Timeout => error_code::TIMEOUT,
            Failure::Input(_) | Failure::KeyTooLong(_) => error_code::INPUT_INVALID,
            Failure::Output(_) => error_code::OUTPUT_INVALID,
            Failure::Transition(_) => error_code::TRANSITION_FAILED,
            Failure::Rejected(reason) => reason.code().as_str(),
            Failure::TooDeep => "too_deep",
            Failure::Deleted => "deleted",
            Failure::Abandoned => "abandoned",
            Failure::Cancelled => "cancelled",
        }
    }

    /// Returns the error message for users.
    pub fn message(&self) -> String {
        match self {
            Failure::Handler(error) => error.message.clone(),
            Failure::LeaseExpired => "the worker did not renew its lease in time".into(),
            Failure::Timeout => "the attempt took longer than the task's timeout".into(),

            Failure::Input(reason) => format!("cannot evaluate the input: {}", explain(reason)),
            Failure::KeyTooLong(bytes) => InputError::KeyTooLong(*bytes).to_string(),
            Failure::Output(reason) => explain(reason),
            Failure::Transition(reason) => {
                format!("cannot take the transition: {}", explain(reason))
            }
            Failure::Rejected(reason) => reason.to_string(),
            Failure::TooDeep => format!("children can be nested at most {MAX_DEPTH} levels deep"),
            Failure::Deleted => "the child was deleted".into(),
            Failure::Abandoned => "the child was abandoned".into(),
            Failure::Cancelled => "the item was cancelled".into(),
        }
    }

    /// Returns the value of `event.error.message` for `onError`. It omits the text of a [`Reason`],
    /// which may differ between releases: a transition can copy the message into a context, so it
    /// must be the same on all nodes.
    pub(crate) fn event_message(&self) -> String {
        self.reason()
            .map_or_else(|| self.message(), |_| format!("the item has failed with {}", self.code()))
    }

    pub(crate) fn reason(&self) -> Option<&Reason> {
        let (Failure::Input(reason)
        | Failure::Output(reason)
        | Failure::Transition(reason)
        | Failure::Rejected(reason)) = self
        else {
            return None;
        };
        Some(reason)
    }

    /// Whether the failure is transient, so that the work waits instead of becoming an incident.
    pub(crate) fn is_transient(&self) -> bool {
        self.reason().is_some_and(Reason::is_transient)
    }

    /// Whether the task or child itself has failed, so that `onError` and `failFast` apply. False
    /// for an invalid input or output, which is a bug in a definition or a handler.
    pub(crate) fn is_failure_of_work(&self) -> bool {
        !matches!(self, Failure::Input(_) | Failure::KeyTooLong(_))
            && self.code() != error_code::OUTPUT_INVALID
    }

    /// Removes instance data and handler messages from a failure, for a reply that will be cached.
    pub(crate) fn without_text(mut self) -> Failure {
        if let Failure::Input(reason) | Failure::Transition(reason) | Failure::Rejected(reason) =
            &mut self
        {
            **reason = reason.clone().without_context();
        }
        let Failure::Handler(HandlerError { code, .. }) = self else { return self };
        Failure::Handler(HandlerError { code, message: "it has failed again".into(), stack: None })
    }

    /// Removes values that may be instance data from a failure in a reply. A handler's error is
    /// left unchanged, because it never occurs in a reply.
    pub(crate) fn redact(&mut self) {
        if let Failure::Input(reason)
        | Failure::Output(reason)
        | Failure::Transition(reason)
        | Failure::Rejected(reason) = self
        {
            reason.redact();
        }
    }

    /// Whether the attempt's lease expired or timed out, so that its effect is unknown.
    pub(crate) fn is_lost_lease(&self) -> bool {
        matches!(self, Failure::LeaseExpired | Failure::Timeout)
    }
}

/// Formats `reason` for a failed task. `Display` would refer to a proposal's `data` or `context`.
fn explain(reason: &Reason) -> String {
    if *reason == Reason::Malformed {
        return "the output is not a JSON object that can be stored".into();
    }
    let Reason::InvalidField { source, error } = reason else { return reason.to_string() };
    match source {
        FieldSource::Context => format!("input {error}"),
        FieldSource::Payload { .. } => error.to_string(),
        FieldSource::Assignment
        | FieldSource::Migration
        | FieldSource::Message
        | FieldSource::Append => reason.to_string(),
    }
}

impl From<Reason> for Failure {
    fn from(reason: Reason) -> Failure {
        Failure::Rejected(reason.into())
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
