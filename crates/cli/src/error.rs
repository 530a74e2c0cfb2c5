//! The failure of a command: a message and advice for people, an exit code for scripts.

use std::path::Path;

use quorate_api::meaning::Exit;
use quorate_api::problem::{Problem, WasApplied};
use quorate_api::text::plain;
use quorate_client::{ClientError, ConfigError, TlsError};

use crate::advice::for_command_line;
use crate::output::stderr;

/// The failure of a command.
#[derive(Debug)]
pub(crate) struct Failure {
    /// The exit code.
    pub(crate) exit: Exit,
    /// The error and its reason.
    pub(crate) what: String,
    /// Advice for the user.
    pub(crate) hint: Option<String>,
}

impl Failure {
    /// Creates a failure that has no hint for the user.
    pub(crate) fn new(exit: Exit, what: impl Into<String>) -> Failure {
        Failure { exit, what: what.into(), hint: None }
    }

    /// An invalid command line.
    pub(crate) fn usage(what: impl Into<String>) -> Failure {
        Failure::new(Exit::Usage, what)
    }

    /// Adds a hint to this failure. The hint tells the user what to do next.
    #[must_use]
    pub(crate) fn hint(self, hint: impl Into<String>) -> Failure {
        Failure { hint: Some(hint.into()), ..self }
    }

    /// Marks a failure that occurred after the cluster had applied the command, for example while printing the answer.
    #[must_use]
    pub(crate) fn after_the_answer(self) -> Failure {
        Failure { exit: Exit::Applied, what: format!("the command was applied, but {}", self.what), ..self }
    }

    /// The failure of a write. If the write was not accepted, the message says that nothing was changed.
    pub(crate) fn of_write(error: ClientError) -> Failure {
        let failure = Failure::from(error);
        // Do not append "Nothing was changed" to an error message that already says so.
        if failure.exit != Exit::Unavailable || failure.what.contains("nothing was changed") {
            return failure;
        }
        Failure { what: format!("{}. Nothing was changed", failure.what), ..failure }
    }

    /// Builds the failure for an I/O error on `path`. `doing` is the verb for the message, such as "read".
    pub(crate) fn file(path: &Path, doing: &str, error: &std::io::Error) -> Failure {
        Failure::new(Exit::Error, format!("cannot {doing} {}: {error}", path.display()))
    }

    /// Writes the failure to stderr.
    pub(crate) fn tell(&self) {
        stderr::error(&self.what, self.hint.as_deref());
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        let exit = match &error {
            ClientError::Invalid(_) => Exit::Usage,
            ClientError::NotAccepted { .. } => Exit::Unavailable,
            ClientError::Unknown { .. } => Exit::Unknown,
            ClientError::Refused { problem, .. } => problem.meaning().exit,
            ClientError::Malformed { applied, .. } => match applied {
                WasApplied::No => Exit::Error,
                WasApplied::Unknown => Exit::Unknown,
                WasApplied::Yes => Exit::Applied,
            },
        };
        // The answer of a server stays on one line, so that it cannot imitate a message of this program.
        let mut what = plain(&error.to_string()).into_owned();
        if let ClientError::Refused { problem, .. } = &error {
            what.push_str(&errors(problem));
        }
        Failure { exit, what, hint: error.hint().as_deref().map(for_command_line) }
    }
}

/// Joins the validation errors of a machine definition into one text. The server has already formatted each error.
fn errors(problem: &Problem) -> String {
    problem.errors.iter().map(|error| format!("\n\n{}", error.rendered.trim_end())).collect()
}

impl From<TlsError> for Failure {
    fn from(error: TlsError) -> Failure {
        Failure::new(Exit::Error, error.to_string())
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Failure {
        Failure::usage(error.to_string()).hint("write --endpoint HOST:PORT, several separated by commas")
    }
}

#[cfg(test)]
mod tests {
    use quorate_api::meaning::Exit;
    use quorate_api::problem::{Problem, ProblemCode, WasApplied};
    use quorate_client::{ClientError, FailureKind};

    use super::Failure;

    /// A script must not repeat a command that may have been applied, so the exit code must show the commit status of each error.
    #[test]
    fn the_exit_code_of_every_client_error_says_its_commit_status() {
        let problem =
            |applied| Box::new(Problem { applied, ..Problem::new(ProblemCode::Internal, "d", "h") });
        let failures =
            || vec![quorate_client::Failure { endpoint: "n:1".into(), kind: FailureKind::NoListener }];
        let mut errors = vec![
            (ClientError::Invalid("no".into()), Exit::Usage),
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
            let malformed = ClientError::Malformed { endpoint, detail: "no".into(), applied };
            errors.extend([(refused, exit), (malformed, exit)]);
        }
        for (error, exit) in errors {
            let applied = error.applied();
            let failure = Failure::from(error.clone());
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
            let failure =
                quorate_client::Failure { endpoint: "n:1".into(), kind: FailureKind::Problem(503, problem) };
            let error = ClientError::NotAccepted { attempts: 1, failures: vec![failure] };
            let told = Failure::of_write(error).what.to_lowercase();
            assert_eq!(told.matches("nothing was changed").count(), 1, "{told}");
        }
    }
}
