//! The failure of a command: a message and advice for people, an exit code for scripts.

use std::path::Path;

use quorate_api::meaning::Exit;
use quorate_api::problem::{Problem, WasApplied};
use quorate_api::text::plain;
use quorate_client::{AttemptError, AttemptErrorKind, ClientError, ConfigError, TlsError};

use crate::advice::for_command_line;
use crate::output::stderr;

/// The failure of a command.
#[derive(Debug)]
pub(crate) struct CliError {
    /// The exit code.
    pub(crate) exit: Exit,
    /// The error and its reason.
    pub(crate) message: String,
    /// Advice for the user.
    pub(crate) hint: Option<String>,
}

impl CliError {
    /// Creates a failure that has no hint for the user.
    pub(crate) fn new(exit: Exit, message: impl Into<String>) -> CliError {
        CliError { exit, message: message.into(), hint: None }
    }

    /// An invalid command line.
    pub(crate) fn usage(message: impl Into<String>) -> CliError {
        CliError::new(Exit::Usage, message)
    }

    /// Adds a hint to this failure. The hint tells the user what to do next.
    #[must_use]
    pub(crate) fn hint(self, hint: impl Into<String>) -> CliError {
        CliError { hint: Some(hint.into()), ..self }
    }

    /// Marks a failure that occurred after the cluster had applied the command, for example while printing the answer.
    #[must_use]
    pub(crate) fn after_applied(self) -> CliError {
        CliError {
            exit: Exit::Applied,
            message: format!("the command was applied, but {}", self.message),
            ..self
        }
    }

    /// The failure of a write. If the write was not accepted, the message says that nothing was changed.
    pub(crate) fn from_write(error: ClientError) -> CliError {
        let failure = CliError::from(error);
        // Do not append "Nothing was changed" to an error message that already says so.
        if failure.exit != Exit::Unavailable || failure.message.contains("nothing was changed") {
            return failure;
        }
        CliError { message: format!("{}. Nothing was changed", failure.message), ..failure }
    }

    /// Builds the failure for an I/O error on `path`. `doing` is the verb for the message, such as "read".
    pub(crate) fn file(path: &Path, doing: &str, error: &std::io::Error) -> CliError {
        CliError::new(Exit::Error, format!("cannot {doing} {}: {error}", path.display()))
    }

    /// Writes the failure to stderr.
    pub(crate) fn report(&self) {
        stderr::error(&self.message, self.hint.as_deref());
    }
}

impl From<ClientError> for CliError {
    fn from(error: ClientError) -> CliError {
        let exit = match &error {
            ClientError::InvalidArgument(_) => Exit::Usage,
            ClientError::NotAccepted { .. } => Exit::Unavailable,
            ClientError::Unknown { .. } => Exit::Unknown,
            ClientError::Refused { problem, .. } => problem.meaning().exit,
            ClientError::InvalidResponse { applied, .. } => match applied {
                WasApplied::No => Exit::Error,
                WasApplied::Unknown => Exit::Unknown,
                WasApplied::Yes => Exit::Applied,
            },
            _ if error.applied() == WasApplied::No => Exit::Error,
            _ => Exit::Unknown,
        };
        // The answer of a server stays on one line, so that it cannot imitate a message of this program.
        let mut message = plain(&error.to_string()).into_owned();
        if let ClientError::Refused { problem, .. } = &error {
            message.push_str(&errors(problem));
        }
        CliError { exit, message, hint: hint(&error) }
    }
}

fn hint(error: &ClientError) -> Option<String> {
    if let ClientError::NotAccepted { failures, .. } = error
        && let Some(AttemptError {
            kind: AttemptErrorKind::ConnectionRefused | AttemptErrorKind::Unreachable(_),
            ..
        }) = failures.first()
    {
        return Some("is `quorate dev` or `quorate server` running? Set the address with --endpoint or QUORATE_ENDPOINTS".to_owned());
    }
    error.hint().map(for_command_line)
}

/// Joins the validation errors of a machine definition into one text. The server has already formatted each error.
fn errors(problem: &Problem) -> String {
    problem.errors.iter().map(|error| format!("\n\n{}", error.rendered.trim_end())).collect()
}

impl From<TlsError> for CliError {
    fn from(error: TlsError) -> CliError {
        CliError::new(Exit::Error, error.to_string())
    }
}

impl From<ConfigError> for CliError {
    fn from(error: ConfigError) -> CliError {
        let hint = match error {
            ConfigError::MissingCa(_) | ConfigError::InsecureToken(_) => {
                "use https:// and pass a directory with ca.crt in --certs or QUORATE_CERTS"
            }
            ConfigError::InvalidToken => "set QUORATE_TOKEN to the output of `quorate token create`",
            ConfigError::InvalidEndpoint { .. } | ConfigError::NoEndpoints | _ => {
                "use --endpoint HOST:PORT[,HOST:PORT...]"
            }
        };
        CliError::usage(error.to_string()).hint(hint)
    }
}

#[cfg(test)]
mod tests {
    use quorate_api::meaning::Exit;
    use quorate_api::problem::{Problem, ProblemCode, WasApplied};
    use quorate_client::{AttemptErrorKind, ClientError};

    use super::CliError;

    /// A script must not repeat a command that may have been applied, so the exit code must show the commit status of each error.
    #[test]
    fn the_exit_code_of_every_client_error_says_its_commit_status() {
        let problem =
            |applied| Box::new(Problem { applied, ..Problem::new(ProblemCode::Internal, "d", "h") });
        let failures = || {
            vec![quorate_client::AttemptError {
                endpoint: "n:1".into(),
                kind: AttemptErrorKind::ConnectionRefused,
            }]
        };
        let mut errors = vec![
            (ClientError::InvalidArgument("no".into()), Exit::Usage),
            (ClientError::NotAccepted { attempts: 1, failures: failures() }, Exit::Unavailable),
            (ClientError::Unknown { attempts: 1, failures: failures() }, Exit::Unknown),
        ];
        for (applied, exit) in [
            (WasApplied::No, Exit::Error),
            (WasApplied::Unknown, Exit::Unknown),
            (WasApplied::Yes, Exit::Applied),
        ] {
            let endpoint = "n:1".to_owned();
            let refused = ClientError::Refused { endpoint, status: 500, problem: problem(applied) };
            let endpoint = "n:1".to_owned();
            let malformed = ClientError::InvalidResponse { endpoint, detail: "no".into(), applied };
            errors.extend([(refused, exit), (malformed, exit)]);
        }
        for (error, exit) in errors {
            let applied = error.applied();
            let failure = CliError::from(error.clone());
            assert_eq!(failure.exit, exit, "{error:?}");
            assert_eq!(failure.exit == Exit::Unknown, applied == WasApplied::Unknown, "{error:?}");
            assert_eq!(failure.exit == Exit::Applied, applied == WasApplied::Yes, "{error:?}");
        }
    }

    /// Regression test: the message said "nothing was changed" twice.
    #[test]
    fn a_write_that_was_not_accepted_says_once_that_nothing_was_changed() {
        for detail in ["no leader is known", "no leader is known: nothing was changed"] {
            let problem = Box::new(Problem::new(ProblemCode::NoLeader, detail, "wait"));
            let failure = quorate_client::AttemptError {
                endpoint: "n:1".into(),
                kind: AttemptErrorKind::Problem(503, problem),
            };
            let error = ClientError::NotAccepted { attempts: 1, failures: vec![failure] };
            let told = CliError::from_write(error).message.to_lowercase();
            assert_eq!(told.matches("nothing was changed").count(), 1, "{told}");
        }
    }
}
