//! The error of a command: a human-readable message and hint, and an exit code for scripts.

use std::fmt::Display;
use std::path::Path;

use quorate_api::problem::{Problem, WasApplied};
use quorate_api::status_codes::Exit;
use quorate_api::text::escape;
use quorate_client::{ClientError, ConfigError, TlsError};

use crate::hints;
use crate::output::stderr;

#[derive(Debug)]
pub(crate) struct CliError {
    pub(crate) exit: Exit,
    pub(crate) message: String,
    /// What the user can do about it.
    pub(crate) hint: Option<String>,
}

impl CliError {
    pub(crate) fn new(exit: Exit, message: impl Into<String>) -> CliError {
        CliError { exit, message: message.into(), hint: None }
    }

    /// An invalid command line.
    pub(crate) fn usage(message: impl Into<String>) -> CliError {
        CliError::new(Exit::Usage, message)
    }

    /// Sets or replaces the hint.
    #[must_use]
    pub(crate) fn hint(self, hint: impl Into<String>) -> CliError {
        CliError { hint: Some(hint.into()), ..self }
    }

    /// Marks an error that occurred after the write was applied, e.g. while printing the result.
    #[must_use]
    pub(crate) fn after_applied(self) -> CliError {
        CliError {
            exit: Exit::Applied,
            message: format!("the command was applied, but {}", self.message),
            ..self
        }
    }

    /// Converts the error of a read that concerns `machine`.
    pub(crate) fn from_read(error: ClientError, machine: &str) -> CliError {
        CliError { hint: hints::for_error(&error, Some(machine)), ..CliError::from(error) }
    }

    /// Converts the error of a write. If the cluster was unavailable, the message says that the
    /// write was not applied.
    pub(crate) fn from_write(error: ClientError) -> CliError {
        let error = CliError::from(error);
        match error.exit == Exit::Unavailable {
            true => error.context("not applied"),
            false => error,
        }
    }

    /// Prefixes the message with `context`.
    #[must_use]
    pub(crate) fn context(self, context: impl Display) -> CliError {
        CliError { message: format!("{context}: {}", self.message), ..self }
    }

    /// An I/O error on `path`. `action` is a verb such as "read".
    pub(crate) fn file(path: &Path, action: &str, error: &std::io::Error) -> CliError {
        CliError::new(Exit::Error, format!("cannot {action} {}: {error}", path.display()))
    }

    /// Prints the error to stderr.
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
            ClientError::Refused { problem, .. } => problem.status_codes().exit,
            ClientError::InvalidResponse { applied, .. } => match applied {
                WasApplied::No => Exit::Error,
                WasApplied::Unknown => Exit::Unknown,
                WasApplied::Yes => Exit::Applied,
            },
            ClientError::Rejected { rejection, .. } => rejection.code.status_codes().exit,
            ClientError::Batch { .. } | ClientError::TypeMismatch { .. } => Exit::Error,
            ClientError::WaitFailed { .. } => Exit::Applied,
            _ if error.applied() == WasApplied::No => Exit::Error,
            _ => Exit::Unknown,
        };
        // Keep the server's text on one line, so that it cannot imitate another message.
        let mut message = escape(&error.to_string()).into_owned();
        if let ClientError::Refused { problem, .. } = &error {
            message.push_str(&errors(problem));
        }
        CliError { exit, message, hint: hints::for_error(&error, None) }
    }
}

/// The errors of an invalid definition, as rendered by the server.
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
            ConfigError::InsecureToken(_) => {
                "use https://, or pass a directory with ca.crt in --certs or QUORATE_CERTS"
            }
            ConfigError::InvalidToken => {
                "QUORATE_TOKEN or the token file of the context needs the output of `quorate token create`"
            }
            ConfigError::InvalidClusterName(_) => {
                "check --expect-cluster and QUORATE_EXPECT_CLUSTER"
            }
            ConfigError::InvalidEndpoint { .. } | ConfigError::NoEndpoints | _ => {
                "use --endpoint HOST:PORT[,HOST:PORT...]"
            }
        };
        CliError::usage(error.to_string()).hint(hint)
    }
}

#[cfg(test)]
mod tests {
    use quorate_api::problem::{Problem, ProblemCode, WasApplied};
    use quorate_api::status_codes::Exit;
    use quorate_client::{AttemptErrorKind, ClientError};

    use super::CliError;

    /// A script must not repeat a command that may have been applied, so the exit code must show
    /// the commit status of each error.
    #[test]
    fn the_exit_code_of_every_client_error_says_its_commit_status() {
        let problem = |applied| {
            Box::new(Problem { applied, ..Problem::new(ProblemCode::Internal, "d", "h") })
        };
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

    #[test]
    fn an_unaccepted_write_says_that_it_was_not_applied() {
        let problem = Problem::new(ProblemCode::NoLeader, "no leader", "wait");
        assert_eq!(
            CliError::from_write(problem.into()).message,
            "not applied: the cluster: no leader"
        );
    }
}
