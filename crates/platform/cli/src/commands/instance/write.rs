//! Flags and output that all writes to instances share.

use std::time::Duration;

use quorate_api::header::{IdempotencyKeyError, check_key};
use quorate_api::outcome::Rejection;
use quorate_api::status_codes::Exit;
use quorate_client::{ClientError, random_id};

use crate::context::Context;
use crate::error::CliError;
use crate::options::duration;
use crate::output::entry;

/// Flags that all writes accept.
#[derive(clap::Args, Debug)]
pub(crate) struct WriteArgs {
    /// Idempotency key: repeating the command with the same key returns the first result
    #[arg(long, value_parser = key)]
    key: Option<String>,
    /// Time since the first attempt with this key, e.g. 5m
    #[arg(long, value_name = "DURATION", requires = "key", value_parser = duration)]
    pub(crate) age: Option<Duration>,
    /// The user you are acting for, recorded in the history
    #[arg(long, value_name = "NAME")]
    pub(crate) actor: Option<String>,
}

fn key(text: &str) -> Result<String, IdempotencyKeyError> {
    check_key(text).map(|()| text.to_owned())
}

impl WriteArgs {
    /// Returns the key of `--key`, or else a new random one.
    pub(crate) fn choose_key(&self) -> String {
        self.key.clone().unwrap_or_else(|| format!("{:032x}", random_id()))
    }

    /// How to retry safely after an unknown outcome.
    pub(crate) fn retry_hint(key: &str) -> String {
        format!("retry with --key {key}, adding --age if more than 30 s have passed")
    }
}

/// Sets the key and the other [`WriteArgs`] on a request. It is a macro because the client's
/// builders have the same setters, but share no trait.
macro_rules! with_args {
    ($request:expr, $args:expr, $key:expr) => {{
        let request = $request.key($key).age($args.age.unwrap_or_default());
        match &$args.actor {
            Some(actor) => request.actor(actor),
            None => request,
        }
    }};
}
pub(crate) use with_args;

/// Separates a rejection from the other errors of a write, because it is printed as a result.
pub(crate) fn decision<T>(
    result: Result<T, ClientError>,
) -> Result<Result<T, Rejection>, CliError> {
    match result {
        Ok(accepted) => Ok(Ok(accepted)),
        Err(ClientError::Rejected { rejection, .. }) => Ok(Err(*rejection)),
        Err(error) => Err(CliError::from_write(error)),
    }
}

/// If the outcome of a write is unknown, tells the user how to repeat it safely.
pub(crate) fn with_key(failure: CliError, key: &str) -> CliError {
    if failure.exit == Exit::Unknown { failure.hint(WriteArgs::retry_hint(key)) } else { failure }
}

/// The hint for an idempotency key that was already used for a different request.
pub(crate) const NEW_KEY_HINT: &str = "this key was used for a different request; choose a new key";

/// The hint for a rejection that `--skip-undo` overrides. Only its text distinguishes it from other
/// conflicts.
pub(crate) fn skip_undo_hint(rejection: &Rejection) -> Option<String> {
    let hint = "`quorate get` shows the undo log; --skip-undo accepts that it may never be undone";
    rejection.detail.contains("`skip_undo`").then(|| hint.to_owned())
}

/// Names the outcome of a proposal that may have created its instance.
pub(crate) fn outcome_name(outcome: &str, created: bool) -> String {
    if created { format!("created, {outcome}") } else { outcome.to_owned() }
}

/// Prints a rejection to stdout, because it is a result rather than an error.
pub(crate) fn print_rejection(
    context: &mut Context,
    rejection: &Rejection,
) -> Result<(), CliError> {
    let row = vec![
        "rejected".to_owned(),
        rejection.code.as_str().to_owned(),
        rejection.state.clone().unwrap_or_default(),
        rejection.allowed.as_ref().map(|allowed| allowed.join(",")).unwrap_or_default(),
        rejection.revision.map(|revision| revision.to_string()).unwrap_or_default(),
        rejection
            .term
            .zip(rejection.index)
            .map(|(term, index)| entry(term, index))
            .unwrap_or_default(),
    ];
    context.output.table(&["OUTCOME", "CODE", "STATE", "ALLOWED", "REVISION", "ENTRY"], vec![row])
}

/// Writes the reason of a rejection to stderr.
pub(crate) fn report_rejection(rejection: &Rejection, hint: Option<String>) {
    let code = rejection.error_code.as_deref().unwrap_or(rejection.code.as_str());
    let failure = CliError::new(Exit::Rejected, format!("{code}: {}", rejection.detail));
    CliError { hint, ..failure }.report();
}
