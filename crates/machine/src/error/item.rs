//! Why an item of a fan-out has failed.

use quorate_api::task::{TaskError, error_code};
use quorate_definition::fan_out::MAX_DEPTH;
use serde::{Deserialize, Serialize};

use super::failure::Failure;
use super::reason::Reason;

/// Why a child or a task of a fan-out has not completed. Variants are stored by number, so add new
/// ones at the end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum ItemError {
    /// The task has failed its last attempt, or its cancelled one.
    Task(Failure),
    /// The child has ended in a state that has an `error`.
    Child { code: String, message: String },
    /// `forEach`, or the `input` or the `id` of the item, could not be evaluated.
    Input(Failure),
    /// The output of the child could not be evaluated, or does not fit its declaration.
    Output(Reason),
    /// The machine of the child has rejected its creation.
    Rejected(Reason),
    /// The child would have too many ancestors.
    TooDeep,
    /// The child was deleted before it ended.
    Deleted,
    /// The child runs on without its parent.
    Abandoned,
    /// The task was cancelled before a worker began it.
    NotStarted,
    /// The task was cancelled, and one of its attempts has ended without a report.
    Unknown,
}

impl ItemError {
    /// The value of `event.error.code`.
    pub(crate) fn code(&self) -> &str {
        match self {
            ItemError::Task(failure) => failure.code(),
            ItemError::Child { code, .. } => code,
            ItemError::Input(_) => error_code::INPUT_INVALID,
            ItemError::Output(_) => error_code::OUTPUT_INVALID,
            ItemError::Rejected(reason) => reason.code().as_str(),
            ItemError::TooDeep => "too_deep",
            ItemError::Deleted => "deleted",
            ItemError::Abandoned => "abandoned",
            ItemError::NotStarted | ItemError::Unknown => "cancelled",
        }
    }

    /// The value of `event.error.message`. A transition can copy it into a context, so rewording it
    /// changes `apply`. That is why it leaves out the [`Reason`]s, whose wording is free.
    pub(crate) fn message(&self) -> String {
        match self {
            ItemError::Task(failure) => failure.message(),
            ItemError::Child { message, .. } => message.clone(),
            ItemError::Input(_) => "the items or the input cannot be evaluated".into(),
            ItemError::Output(_) => "the output of the child is not valid".into(),
            ItemError::Rejected(_) => "the child cannot be created".into(),
            ItemError::TooDeep => format!("children can be nested at most {MAX_DEPTH} levels deep"),
            ItemError::Deleted => "the child was deleted".into(),
            ItemError::Abandoned => "the child was abandoned".into(),
            ItemError::NotStarted => "the task was cancelled before it started".into(),
            ItemError::Unknown => "the task was cancelled, and its outcome is unknown".into(),
        }
    }

    /// Describes the error for users, with all details.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the others have no further details")]
    pub(crate) fn describe(&self) -> TaskError {
        let message = match self {
            ItemError::Task(failure) => return failure.clone().into(),
            ItemError::Input(Failure::Input(reason)) => format!("{}: {reason}", self.message()),
            ItemError::Input(failure) => failure.message(),
            ItemError::Output(reason) | ItemError::Rejected(reason) => {
                format!("{}: {reason}", self.message())
            }
            _ => self.message(),
        };
        TaskError { code: self.code().to_owned(), message, stack: None }
    }
}
