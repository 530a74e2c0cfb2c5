//! Flags and output that all writes to instances share.

use std::time::Duration;

use quorate_api::header::check_key;
use quorate_api::meaning::Exit;
use quorate_api::outcome::Rejection;
use quorate_client::{RequestId, WriteOptions, random_id};

use crate::context::Context;
use crate::error::CliError;
use crate::options::duration;
use crate::output::entry;

/// Flags that make it safe to repeat a command by hand.
#[derive(clap::Args, Debug)]
pub(crate) struct WriteArgs {
    /// Apply the command only once, even if you repeat it with the same key; each time you get the first answer
    #[arg(long, value_parser = key)]
    key: Option<String>,
    /// The time since you first sent this command with the same key, as in 5m
    #[arg(long, value_name = "DURATION", requires = "key", value_parser = duration)]
    age: Option<Duration>,
    /// The user on whose behalf you send the command; the history records this name
    #[arg(long, value_name = "NAME")]
    actor: Option<String>,
}

fn key(text: &str) -> Result<String, String> {
    check_key(text).map(|()| text.to_owned())
}

impl WriteArgs {
    /// Returns the idempotency key of this command, and write options that use the key as their request id. The key is random if the user gave no `--key`.
    pub(crate) fn options(&self) -> (String, WriteOptions) {
        let key = self.key.clone().unwrap_or_else(|| format!("{:032x}", random_id()));
        let mut options = WriteOptions::default()
            .with_request_id(RequestId::Key(key.clone()))
            .with_age(self.age.unwrap_or_default());
        options.actor.clone_from(&self.actor);
        (key, options)
    }

    /// Returns the hint that tells the user how to retry safely when a command's outcome is unknown.
    pub(crate) fn advice(key: &str) -> String {
        format!("repeat the same command with --key {key}, and with --age if you sent it more than 30 s ago")
    }
}

/// If the outcome of a write is unknown, tells the user how to repeat it safely.
pub(crate) fn with_key(failure: CliError, key: &str) -> CliError {
    if failure.exit == Exit::Unknown { failure.hint(WriteArgs::advice(key)) } else { failure }
}

/// The hint for an idempotency key that was already used for a different request.
pub(crate) const NEW_KEY_HINT: &str = "another request was sent with this key: choose a new key";

/// Writes a rejection as a table to stdout: it is a result and not an error.
pub(crate) fn print_rejection(context: &mut Context, rejection: &Rejection) -> Result<(), CliError> {
    let row = vec![
        "rejected".to_owned(),
        rejection.code.as_str().to_owned(),
        rejection.state.clone().unwrap_or_default(),
        rejection.allowed.as_ref().map(|allowed| allowed.join(",")).unwrap_or_default(),
        rejection.revision.map(|revision| revision.to_string()).unwrap_or_default(),
        rejection.term.zip(rejection.index).map(|(term, index)| entry(term, index)).unwrap_or_default(),
    ];
    context.output.table(&["OUTCOME", "CODE", "STATE", "ALLOWED", "REVISION", "ENTRY"], vec![row])
}

/// Writes the reason of a rejection to stderr.
pub(crate) fn report_rejection(rejection: &Rejection, hint: Option<String>) {
    let failure = CliError::new(Exit::Rejected, format!("{}: {}", rejection.code.as_str(), rejection.detail));
    CliError { hint, ..failure }.report();
}
