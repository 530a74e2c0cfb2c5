//! Translates types of the node and of the registry into types of the HTTP interface, where they differ.

use quorate::{ProposeError, Step, StepKind};
use quorate_api::outcome::{self, ExplainStep, Outcome, Rejection, RejectionCode};
use quorate_api::problem::{ProblemCode, WasApplied};
use quorate_machine::{CheckError, Command, Reply};
use serde_json::{Map, Value};

use crate::problem::Failure;
use crate::telemetry::Telemetry;

/// Parses the JSON `data` of a history record. The data was validated before it was proposed, so a failure is an internal error.
pub(crate) fn read_data(text: &str) -> Result<Map<String, Value>, Failure> {
    serde_json::from_str(text).map_err(|error| {
        tracing::error!(%error, "the data of a history record is not a JSON object");
        Failure::internal(WasApplied::No)
    })
}

pub(crate) fn steps(steps: Vec<Step>) -> Vec<ExplainStep> {
    let step = |step: Step| ExplainStep {
        node: step.node.get(),
        at_us: step.at_us,
        step: match step.kind {
            StepKind::Accepted => outcome::StepKind::Accepted,
            StepKind::Forwarded { leader } => outcome::StepKind::Forwarded { leader: leader.get() },
            StepKind::Appended { entry } => {
                outcome::StepKind::Appended { index: entry.index.0, term: entry.term.0 }
            }
            StepKind::Acknowledged { by } => outcome::StepKind::Acknowledged { by: by.get() },
            StepKind::Committed => outcome::StepKind::Committed,
            StepKind::Applied => outcome::StepKind::Applied,
        },
    };
    steps.into_iter().map(step).collect()
}

/// The outcome of a creation or a proposal.
pub(crate) fn line_outcome(reply: Reply) -> Result<Outcome, Failure> {
    match reply {
        Reply::Created(created) => Ok(Outcome::Created(created)),
        Reply::Committed(committed) => Ok(Outcome::Committed(committed)),
        Reply::Ignored(ignored) => Ok(Outcome::Ignored(ignored)),
        Reply::Rejected(rejected) => Ok(Outcome::Rejected(Rejection::from(rejected))),
        Reply::Defined(_)
        | Reply::Table(_)
        | Reply::Taken(_)
        | Reply::NoMatch { .. }
        | Reply::Deleted(_)
        | Reply::Dropped { .. }
        | Reply::Migrated(_)
        | Reply::Transacted(_) => Err(strange_reply()),
    }
}

/// The metric label for a proposal that failed with an error.
pub(crate) fn problem_word(code: ProblemCode) -> &'static str {
    match code.meaning().status {
        429 => "overloaded",
        503 => "unavailable",
        504 => "unknown",
        _ => "error",
    }
}

/// The internal error for a reply that belongs to the wrong kind of command, which indicates a bug.
pub(crate) fn strange_reply() -> Failure {
    tracing::error!("the registry answered with the reply of another command");
    Failure::internal(WasApplied::Yes)
}

/// Checks a command before it is proposed. Returns `Err(failure)` if the command is malformed, and `Ok(Err(rejection))` if it is too large.
pub(crate) fn check(command: &Command) -> Result<Result<(), Rejection>, Failure> {
    match command.check() {
        Ok(()) => Ok(Ok(())),
        Err(CheckError::Malformed { detail }) => Err(Failure::invalid_argument(
            detail,
            "names: ASCII letters, digits, `_`, `-`; ids: any text without control characters",
        )),
        Err(error @ CheckError::TooLarge { .. }) => {
            Ok(Err(Rejection::new(RejectionCode::TooLarge, error.to_string())))
        }
    }
}

/// Translates an error of the node. `IdempotencyConflict` and `TooLarge` become rejections; all other errors become error answers.
pub(crate) fn refused(error: &ProposeError, telemetry: &Telemetry) -> Result<Rejection, Failure> {
    match error {
        ProposeError::IdempotencyConflict => {
            Ok(Rejection::new(RejectionCode::IdempotencyConflict, error.to_string()))
        }
        ProposeError::TooLarge { .. } => Ok(Rejection::new(RejectionCode::TooLarge, error.to_string())),
        _ => {
            let failure = Failure::propose(error);
            telemetry.count_outcome(problem_word(failure.code()));
            Err(failure)
        }
    }
}
