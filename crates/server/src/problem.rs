//! Translates errors into HTTP error answers (problems, RFC 9457). A problem never shows internals of the server.

use axum_core::response::{IntoResponse, Response};
use hyper::http::{HeaderValue, StatusCode, header};
use quorate::{AdminRefusal, ClusterError, ProposeError, ReadError, WasApplied};
use quorate_api::problem::{self, MEDIA_TYPE, Place, Problem, ProblemCode};
use quorate_api::strict::json_fault;
use quorate_api::text::plain_json;
use quorate_machine::QueryError;
use serde::Serialize;

/// A failed request.
#[derive(Debug, thiserror::Error)]
#[error("{}", problem.detail)]
pub(crate) struct Failure {
    problem: Box<Problem>,
    allow: Option<HeaderValue>,
}

impl Failure {
    /// An error answer for a request that was not applied.
    pub(crate) fn new(code: ProblemCode, detail: impl Into<String>, hint: impl Into<String>) -> Failure {
        Failure { problem: Box::new(Problem::new(code, detail, hint)), allow: None }
    }

    /// An invalid request.
    pub(crate) fn invalid_argument(detail: impl Into<String>, hint: impl Into<String>) -> Failure {
        Failure::new(ProblemCode::InvalidArgument, detail, hint)
    }

    /// Builds the error for a request whose command was applied, but whose subsequent read failed. `applied` is `yes`.
    pub(crate) fn late_read(error: &ReadError) -> Failure {
        let mut failure = Failure::read(error);
        failure.problem.applied = problem::WasApplied::Yes;
        failure
    }

    /// The error that ends a waiting or streaming request when the server shuts down.
    pub(crate) fn stopping() -> Failure {
        Failure::new(ProblemCode::Stopping, "this node is stopping", "connect to another node")
    }

    /// Marks a request that was abandoned after it had been sent to the node, so it may still be applied.
    pub(crate) fn maybe_applied(mut self) -> Failure {
        self.problem.applied = problem::WasApplied::Unknown;
        self
    }

    /// An invalid JSON body.
    pub(crate) fn json(error: &serde_json::Error) -> Failure {
        let mut failure = Failure::invalid_argument(
            format!("the body cannot be read: {}", json_fault(error)),
            "docs/http.md lists the fields of each request",
        );
        failure.problem.place =
            Some(Place { line: error.line() as u64, column: error.column().max(1) as u64 });
        failure
    }

    /// The error for a feature that this version does not support.
    pub(crate) fn not_supported(feature: &str) -> Failure {
        Failure::new(
            ProblemCode::NotSupported,
            format!("{feature}: not in this version ({})", env!("CARGO_PKG_VERSION")),
            "`GET /` lists what this version has",
        )
    }

    /// The error answer for a proposal that got no reply from the state machine.
    pub(crate) fn propose(error: &ProposeError) -> Failure {
        let (code, hint) = match error {
            ProposeError::NoLeader { .. } => {
                (ProblemCode::NoLeader, "try again; `GET /v1/cluster` shows which nodes are reached")
            }
            ProposeError::Overloaded => {
                (ProblemCode::Overloaded, "try again later, with fewer requests at a time")
            }
            ProposeError::DiskFull => {
                (ProblemCode::DiskFull, "ask another node, or free some space on the disk of this one")
            }
            ProposeError::Removed => (ProblemCode::Removed, ASK_MEMBER),
            ProposeError::TooLarge { .. } => (ProblemCode::TooLarge, "send less data with one proposal"),
            ProposeError::TimedOut => (ProblemCode::TimedOut, RETRY_SAME_ID),
            ProposeError::RequestIdExpired => (
                ProblemCode::RequestIdExpired,
                "it was applied before, or never will be: read the instance to find out; new requests need a new session",
            ),
            ProposeError::SessionUnknown => (
                ProblemCode::SessionUnknown,
                "open the session with POST /v1/sessions; if it was open before, read the instance before you send the request again",
            ),
            ProposeError::IdempotencyConflict => {
                (ProblemCode::IdempotencyConflict, "use a new key for each different request")
            }
            ProposeError::Malformed(_) | ProposeError::ReplyMalformed(_) => (
                ProblemCode::Internal,
                "the nodes of the cluster may run different versions, or a reply is too large",
            ),
            ProposeError::Stopped { sent: false } => (ProblemCode::Stopping, "ask another node"),
            _ => (ProblemCode::TimedOut, RETRY_SAME_ID),
        };
        let mut failure = Failure::new(code, error.to_string(), hint);
        failure.problem.applied = applied(error.applied());
        failure
    }

    /// The error answer for a failed read.
    pub(crate) fn read(error: &ReadError) -> Failure {
        let (code, hint) = match error {
            ReadError::NoLeader { .. } | ReadError::TimedOut => {
                (ProblemCode::NoLeader, "try again; `GET /v1/cluster` shows which nodes are reached")
            }
            ReadError::Overloaded => {
                (ProblemCode::Overloaded, "try again later, with fewer requests at a time")
            }
            ReadError::DiskFull => {
                (ProblemCode::DiskFull, "ask another node, or free some space on the disk of this one")
            }
            ReadError::Removed => (ProblemCode::Removed, ASK_MEMBER),
            _ => (ProblemCode::Stopping, "ask another node"),
        };
        Failure::new(code, error.to_string(), hint)
    }

    /// Builds the error answer for a failed membership change or leadership transfer.
    pub(crate) fn cluster(error: &ClusterError) -> Failure {
        let (code, hint) = match error {
            ClusterError::NoLeader { .. } => {
                (ProblemCode::NoLeader, "try again; `GET /v1/cluster` shows which nodes are reached")
            }
            ClusterError::Overloaded => {
                (ProblemCode::Overloaded, "wait until the changes under way are done: `GET /v1/cluster`")
            }
            ClusterError::Removed => (ProblemCode::Removed, ASK_MEMBER),
            ClusterError::Refused(refusal) => (ProblemCode::Refused, refusal_hint(refusal)),
            ClusterError::Stopped { sent: false } => (ProblemCode::Stopping, "ask another node"),
            _ => (ProblemCode::TimedOut, "look at `GET /v1/cluster` before you ask again"),
        };
        let mut failure = Failure::new(code, error.to_string(), hint);
        failure.problem.applied = applied(error.applied());
        failure
    }

    /// Converts the error of a state machine query into an error answer for the client.
    pub(crate) fn query(error: &QueryError) -> Failure {
        let (code, hint) = match error {
            QueryError::MachineNotFound { .. } => {
                (ProblemCode::MachineNotFound, "`GET /v1/machines` lists all".to_owned())
            }
            QueryError::UnknownVersion { .. } => {
                (ProblemCode::MachineNotFound, "leave `version` out for the newest".to_owned())
            }
            QueryError::InstanceNotFound { machine, .. } => {
                (ProblemCode::InstanceNotFound, format!("`GET /v1/machines/{machine}/instances` lists all"))
            }
            QueryError::UnknownState { machine, .. } => {
                (ProblemCode::InvalidArgument, format!("`GET /v1/machines/{machine}/count` names all states"))
            }
            QueryError::Condition { .. } => {
                (ProblemCode::InvalidArgument, "write it as in `where=ctx.amount > 100`".to_owned())
            }
            QueryError::Gone => (
                ProblemCode::Compacted,
                "read the present state, and then the feed without `from`".to_owned(),
            ),
            QueryError::Compacted { oldest_revision, .. } => {
                (ProblemCode::Compacted, format!("begin at `from={oldest_revision}`"))
            }
        };
        Failure::new(code, error.to_string(), hint)
    }

    /// An internal error. The log of the server has the details.
    pub(crate) fn internal(applied: problem::WasApplied) -> Failure {
        let mut failure = Failure::new(
            ProblemCode::Internal,
            "internal error of the server; its log has the details",
            "report it with the lines of the log around this time",
        );
        failure.problem.applied = applied;
        failure
    }

    /// Adds the methods of the route, for the header `Allow`.
    pub(crate) fn allowing(mut self, methods: HeaderValue) -> Failure {
        self.allow = Some(methods);
        self
    }

    /// Mutable access to the error body, to add details.
    pub(crate) fn problem_mut(&mut self) -> &mut Problem {
        &mut self.problem
    }

    /// Returns only the error body, for use inside a stream or a gRPC status.
    pub(crate) fn into_problem(self) -> Problem {
        *self.problem
    }

    /// The problem's code, for the metrics.
    pub(crate) fn code(&self) -> ProblemCode {
        self.problem.code
    }
}

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Failure {
        Failure { problem: Box::new(problem), allow: None }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let status = self.problem.meaning().status;
        let mut response = answer(status, MEDIA_TYPE, &self.problem);
        if matches!(status, 429 | 503) {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        if status == 401 {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if let Some(methods) = self.allow {
            response.headers_mut().insert(header::ALLOW, methods);
        }
        response
    }
}

/// A JSON answer.
pub(crate) fn json<T: Serialize>(status: u16, body: &T) -> Response {
    answer(status, "application/json", body)
}

fn answer<T: Serialize>(status: u16, media_type: &'static str, body: &T) -> Response {
    // All types of the interface can be written as JSON, so this does not fail.
    let (status, bytes) = match serde_json::to_string(body) {
        Ok(json) => {
            let mut json = plain_json(json);
            // End with a line break, so that the shell prompt after `curl` starts on a new line.
            json.push('\n');
            (StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), json.into_bytes())
        }
        Err(error) => {
            tracing::error!(%error, "an answer could not be written as JSON");
            (StatusCode::INTERNAL_SERVER_ERROR, Vec::new())
        }
    };
    let mut response = Response::new(bytes.into());
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

fn applied(applied: WasApplied) -> problem::WasApplied {
    match applied {
        WasApplied::No => problem::WasApplied::No,
        WasApplied::Unknown => problem::WasApplied::Unknown,
        WasApplied::Yes => problem::WasApplied::Yes,
    }
}

/// The advice for the caller after a refused membership change or leadership transfer.
fn refusal_hint(refusal: &AdminRefusal) -> &'static str {
    match refusal {
        AdminRefusal::NotLeader { .. }
        | AdminRefusal::LeaderNotReady
        | AdminRefusal::ChangeInProgress
        | AdminRefusal::InvalidId
        | AdminRefusal::IdUsed { .. }
        | AdminRefusal::AlreadyMember(_)
        | AdminRefusal::AddressUsed { .. }
        | AdminRefusal::InvalidAddress
        | AdminRefusal::NotMember(_)
        | AdminRefusal::LastVoter
        | AdminRefusal::TooManyMembers
        | AdminRefusal::NoQuorum { .. } => "`GET /v1/cluster` lists the members",
        AdminRefusal::NotVoter(_) => "`GET /v1/cluster` lists the voters",
        AdminRefusal::TransferInProgress { .. } => {
            "the transfer ends within an election timeout: try again then"
        }
        AdminRefusal::NoSuccessor => {
            "bring another node back first: `GET /v1/cluster` shows which are reached"
        }
        AdminRefusal::LevelTooLow { .. } => "start it with the version that the members run",
        AdminRefusal::TransferTimedOut { .. } => {
            "see with `GET /v1/cluster` whether it runs and how far it is behind, or choose another one"
        }
    }
}

const ASK_MEMBER: &str = "ask another node, and remove this one from the list of endpoints";
const RETRY_SAME_ID: &str = "it may have been applied: send it again with the same Idempotency-Key or Quorate-Request, or read the instance first";

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use quorate::{AdminRefusal, ClusterError, ProposeError, ReadError};

    use super::Failure;

    /// The row for an error in the table of `docs/http.md`.
    fn row(error: &impl Debug, failure: &Failure) -> String {
        let problem = &failure.problem;
        let word = |value: serde_json::Value| value.as_str().expect("it is a word").to_owned();
        let applied = word(serde_json::to_value(problem.applied).expect("a applied is a word"));
        let code = word(serde_json::to_value(problem.code).expect("a code is a word"));
        let meaning = problem.meaning();
        assert!(!problem.detail.is_empty() && !problem.hint.is_empty(), "{error:?} has a detail and a hint");
        let mut name = format!("{error:?}");
        name.truncate(name.find(['(', '{']).unwrap_or(name.len()));
        let sent = if format!("{error:?}").contains("sent: true") { ", sent" } else { "" };
        let exit = meaning.exit.code();
        format!("| `{}`{sent} | `{applied}` | {} `{code}` | {exit} |", name.trim(), meaning.status)
    }

    /// All variants of `ProposeError`. A new variant breaks the match, as a reminder to add it to this list and to the documentation.
    fn propose_errors() -> Vec<ProposeError> {
        vec![
            ProposeError::NoLeader { leader: None },
            ProposeError::Overloaded,
            ProposeError::DiskFull,
            ProposeError::Removed,
            ProposeError::TooLarge { bytes: 2, max_bytes: 1 },
            ProposeError::IdempotencyConflict,
            ProposeError::Malformed("no".into()),
            ProposeError::Stopped { sent: false },
            ProposeError::TimedOut,
            ProposeError::RequestIdExpired,
            ProposeError::SessionUnknown,
            ProposeError::Stopped { sent: true },
            ProposeError::ReplyMalformed("no".into()),
        ]
    }

    fn read_errors() -> Vec<ReadError> {
        vec![
            ReadError::NoLeader { leader: None },
            ReadError::Overloaded,
            ReadError::DiskFull,
            ReadError::Removed,
            ReadError::TimedOut,
            ReadError::Stopped,
        ]
    }

    fn cluster_errors() -> Vec<ClusterError> {
        vec![
            ClusterError::NoLeader { leader: None },
            ClusterError::Overloaded,
            ClusterError::Removed,
            ClusterError::Refused(AdminRefusal::NoSuccessor),
            ClusterError::Stopped { sent: false },
            ClusterError::TimedOut,
            ClusterError::Stopped { sent: true },
        ]
    }

    /// Generates a table row for each error of a node, and checks that `docs/http.md` contains these rows.
    #[test]
    fn every_error_of_a_node_has_a_commit_status_a_status_and_an_exit_code_in_the_documentation() {
        let mut table =
            vec!["| error | applied | HTTP | exit code |".to_owned(), "|---|---|---|---|".to_owned()];
        table.extend(propose_errors().iter().map(|error| {
            let failure = Failure::propose(error);
            assert_eq!(failure.problem.applied, super::applied(error.applied()), "{error:?}");
            row(error, &failure)
        }));
        let of_propose = table.join("\n");
        let read = read_errors().iter().map(|error| row(error, &Failure::read(error))).collect::<Vec<_>>();
        let of_read = read.join("\n");
        let cluster = cluster_errors();
        let cluster = cluster.iter().map(|error| {
            let failure = Failure::cluster(error);
            assert_eq!(failure.problem.applied, super::applied(error.applied()), "{error:?}");
            row(error, &failure)
        });
        let of_cluster = cluster.collect::<Vec<_>>().join("\n");
        let page = include_str!("../../../docs/http.md");
        for rows in [of_propose, of_read, of_cluster] {
            assert!(page.contains(&rows), "docs/http.md lacks these rows:\n{rows}");
        }
    }

    /// After 429 and 503 a retry may succeed, so the answer has the header `Retry-After`.
    #[test]
    fn temporary_failures_have_a_retry_after_header() {
        use axum_core::response::IntoResponse;
        use hyper::http::header::RETRY_AFTER;
        for error in propose_errors() {
            let response = Failure::propose(&error).into_response();
            let tells = response.headers().contains_key(RETRY_AFTER);
            assert_eq!(tells, matches!(response.status().as_u16(), 429 | 503), "{error:?}");
        }
    }
}
