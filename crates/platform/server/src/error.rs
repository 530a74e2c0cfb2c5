//! [`ApiError`], the error of every operation, and its conversions from the errors of the node.

use quorate::error::{AdminRefusal, BackupError, CommandError, InitError};
use quorate::{ClusterError, ProposeError, ReadError};
use quorate_api::problem::{HintCode, Location, Problem, ProblemCode, WasApplied};
use quorate_machine::QueryError;

/// A failed request. It is sent to the client, so it must not reveal internals of the server.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{}", .0.detail)]
pub struct ApiError(pub(crate) Box<Problem>);

pub(crate) type Result<T, E = ApiError> = std::result::Result<T, E>;

impl ApiError {
    /// An error for a request that was not applied. `hint` tells the caller what to do.
    pub fn new(code: ProblemCode, detail: impl Into<String>, hint: impl Into<String>) -> Self {
        ApiError(Box::new(Problem::new(code, detail, hint)))
    }

    pub(crate) fn invalid_argument(detail: impl Into<String>, hint: impl Into<String>) -> Self {
        ApiError::new(ProblemCode::InvalidArgument, detail, hint)
    }

    pub(crate) fn forbidden(detail: impl Into<String>, hint: impl Into<String>) -> Self {
        ApiError::new(ProblemCode::Forbidden, detail, hint)
    }

    pub(crate) fn refused(detail: impl Into<String>, hint: impl Into<String>) -> Self {
        ApiError::new(ProblemCode::Refused, detail, hint)
    }

    pub(crate) fn stopping() -> Self {
        ApiError::new(ProblemCode::Stopping, "this node is shutting down", TRY_ANOTHER_NODE)
    }

    /// The memory budget for requests and responses is exhausted.
    pub(crate) fn out_of_memory() -> Self {
        ApiError::new(
            ProblemCode::Overloaded,
            "the server's memory budget for requests and responses is exhausted",
            "retry later with fewer or smaller requests, and read responses promptly",
        )
    }

    pub(crate) fn request_timeout(detail: String) -> Self {
        ApiError::new(ProblemCode::RequestTimeout, detail, "send it faster, or raise timeouts.body")
    }

    pub(crate) fn incomplete_body() -> Self {
        ApiError::invalid_argument("the request body is incomplete", "send the request again")
    }

    /// Logs `cause` and returns an error that does not reveal it.
    pub(crate) fn internal(cause: impl std::fmt::Display) -> Self {
        tracing::error!(%cause, "internal error");
        ApiError::new(
            ProblemCode::Internal,
            "internal server error; see the server's log",
            "report this as a bug, and include the log from around this time",
        )
    }

    /// The state machine replied as if to a different kind of command, which is a bug.
    pub(crate) fn unexpected_reply() -> Self {
        ApiError::internal("the reply does not match the command").with_applied(WasApplied::Yes)
    }

    pub(crate) fn invalid_json(subject: &str, error: &serde_json::Error) -> Self {
        let mut invalid = ApiError::invalid_argument(
            format!("invalid {subject}: {}", quorate_api::strict::json_error_message(error)),
            "/openapi.json describes the fields of each request",
        );
        invalid.0.location =
            Some(Location { line: error.line() as u64, column: error.column().max(1) as u64 });
        invalid
    }

    /// The error for a text that is UTF-8 only up to the end of `valid`.
    pub(crate) fn invalid_utf8(subject: &str, valid: &[u8]) -> Self {
        let detail = format!("invalid {subject}: it is not UTF-8");
        let mut invalid = ApiError::invalid_argument(detail, "encode JSON as UTF-8");
        let lines = (1..).zip(valid.split(|byte| *byte == b'\n'));
        invalid.0.location =
            lines.last().map(|(line, text)| Location { line, column: text.len() as u64 + 1 });
        invalid
    }

    /// Sets whether the request has taken effect.
    #[must_use]
    pub fn with_applied(mut self, applied: WasApplied) -> Self {
        self.0.applied = applied;
        self
    }

    pub(crate) fn with_hint_code(mut self, code: HintCode) -> Self {
        self.0.hint_code = Some(code);
        self
    }

    /// Returns the code that the response will have.
    pub fn code(&self) -> ProblemCode {
        self.0.code
    }

    pub(crate) fn into_problem(self) -> Problem {
        *self.0
    }

    /// Converts an error of the node, given its code and hint.
    fn from_node(error: &dyn std::error::Error, (code, hint): (ProblemCode, &str)) -> Self {
        let mut converted = ApiError::new(code, error.to_string(), hint);
        converted.0.hint_code =
            hint.contains("`GET /v1/cluster`").then_some(HintCode::ClusterStatus);
        converted
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the error is non-exhaustive")]
impl From<ProposeError> for ApiError {
    fn from(error: ProposeError) -> Self {
        let mapping = match &error {
            ProposeError::NoLeader { .. } => NO_LEADER,
            ProposeError::Overloaded => (
                ProblemCode::Overloaded,
                "retry later with fewer or cheaper writes: each client may have only a little \
                 work waiting to be replicated and applied",
            ),
            ProposeError::DiskFull => DISK_FULL,
            ProposeError::Removed => REMOVED,
            ProposeError::Stopped { sent: false } => STOPPING,
            ProposeError::TooLarge { .. } => (ProblemCode::TooLarge, "send less data per proposal"),
            ProposeError::TimedOut | ProposeError::Stopped { sent: true } => (
                ProblemCode::TimedOut,
                "it may have been applied: retry with the same Idempotency-Key or Quorate-Request, or read \
                 the instance first",
            ),
            ProposeError::RequestIdExpired => (
                ProblemCode::RequestIdExpired,
                "it was either applied earlier or never will be: read the instance to find out, and use a \
                 new key or session for new requests",
            ),
            ProposeError::SessionUnknown => (
                ProblemCode::SessionUnknown,
                "the session was evicted or never opened; read the instance before you repeat the write",
            ),
            ProposeError::InvalidCommand(CommandError::Skipped) => (
                ProblemCode::Refused,
                "this request stopped the cluster; do not send it again until the bug is fixed",
            ),
            ProposeError::LevelTooLow { .. } => (
                ProblemCode::Refused,
                "upgrade all nodes first; `GET /v1/cluster` shows their versions",
            ),
            ProposeError::IdempotencyConflict => {
                (ProblemCode::IdempotencyConflict, "use a new key for each distinct request")
            }
            _ => (
                ProblemCode::Internal,
                "the nodes may run different versions, or the reply is too large",
            ),
        };
        ApiError::from_node(&error, mapping).with_applied(was_applied(error.applied()))
    }
}

impl From<ReadError> for ApiError {
    fn from(error: ReadError) -> Self {
        let mapping = match &error {
            ReadError::NoLeader { .. } | ReadError::TimedOut | ReadError::StateLost => NO_LEADER,
            ReadError::Recovering | ReadError::Behind { .. } => (
                ProblemCode::NotReady,
                "retry, or try another node; a node needs a quorum to catch up",
            ),
            ReadError::Storage => UNREADABLE,
            ReadError::Overloaded => OVERLOADED,
            ReadError::DiskFull => DISK_FULL,
            ReadError::Removed => REMOVED,
            ReadError::Stopped => STOPPING,
            _ => UNEXPECTED,
        };
        ApiError::from_node(&error, mapping)
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the error is non-exhaustive")]
impl From<ClusterError> for ApiError {
    fn from(error: ClusterError) -> Self {
        let mapping = match &error {
            ClusterError::NoLeader { .. } => NO_LEADER,
            ClusterError::Overloaded => (
                ProblemCode::Overloaded,
                "wait for the pending changes to finish; see `GET /v1/cluster`",
            ),
            ClusterError::Removed => REMOVED,
            ClusterError::Refused(refusal) => (ProblemCode::Refused, refusal_hint(refusal)),
            ClusterError::TimedOut | ClusterError::Stopped { sent: true } => {
                (ProblemCode::TimedOut, "check `GET /v1/cluster` before you retry")
            }
            ClusterError::Stopped { sent: false } => STOPPING,
            _ => UNEXPECTED,
        };
        ApiError::from_node(&error, mapping).with_applied(was_applied(error.applied()))
    }
}

impl From<InitError> for ApiError {
    fn from(error: InitError) -> Self {
        let mapping = match &error {
            InitError::AlreadyInitialized { .. } => {
                (ProblemCode::Refused, "a cluster is initialized only once; nothing was changed")
            }
            InitError::Recovered => (
                ProblemCode::Refused,
                "wait for the other members to contact this node, or restore a backup again. For a \
                 new, empty cluster, choose another `cluster.token`",
            ),
            InitError::Stopped => return ApiError::stopping().with_applied(WasApplied::Unknown),
            _ => UNEXPECTED,
        };
        ApiError::from_node(&error, mapping)
    }
}

impl From<BackupError> for ApiError {
    fn from(error: BackupError) -> Self {
        let mapping = match &error {
            BackupError::Read(error) => return error.clone().into(),
            BackupError::InProgress => {
                (ProblemCode::Overloaded, "a node serves one backup at a time")
            }
            BackupError::SnapshotFailed => {
                (ProblemCode::DiskFull, "a backup needs disk space for one more snapshot")
            }
            BackupError::StorageDamaged => UNREADABLE,
            BackupError::Unreadable(_) => {
                (ProblemCode::NotReady, "check the disk for further corruption")
            }
            BackupError::NoFiles | _ => UNEXPECTED,
        };
        ApiError::from_node(&error, mapping)
    }
}

impl From<QueryError> for ApiError {
    fn from(error: QueryError) -> Self {
        let (code, hint, hint_code) = match &error {
            QueryError::MachineNotFound { .. } => (
                ProblemCode::MachineNotFound,
                "`GET /v1/machines` lists all machines".to_owned(),
                Some(HintCode::ListMachines),
            ),
            QueryError::UnknownVersion { .. } => (
                ProblemCode::MachineNotFound,
                "omit `version` to get the latest version".to_owned(),
                Some(HintCode::OmitVersion),
            ),
            QueryError::InstanceNotFound { machine, .. } => (
                ProblemCode::InstanceNotFound,
                format!("`GET /v1/machines/{machine}/instances` lists all instances"),
                Some(HintCode::ListInstances),
            ),
            QueryError::TaskNotFound { .. } => (
                ProblemCode::TaskNotFound,
                "the definition has the names of the tasks; a task that has ended is only in the history of its instance".to_owned(),
                None,
            ),
            QueryError::StreamNotFound { .. } => (
                ProblemCode::StreamNotFound,
                "the instance lists its `streams`".to_owned(),
                None,
            ),
            QueryError::OffsetExpired { first_offset, .. } => (
                ProblemCode::Compacted,
                format!("start from {first_offset} or from `oldest`, or raise the stream's `retention`"),
                None,
            ),
            QueryError::OffsetBeyondEnd { next_offset, .. } => (
                ProblemCode::InvalidArgument,
                format!("start from {next_offset} to get only new records"),
                None,
            ),
            QueryError::ForeignCursor => (
                ProblemCode::Compacted,
                "discard what you have read, and read the stream from its start".to_owned(),
                None,
            ),
            QueryError::StreamImporting { .. } => (
                ProblemCode::Refused,
                "wait for the import to finish, resume it with the same file and options, or delete \
                 the instance and import it again".to_owned(),
                None,
            ),
            QueryError::InvalidCursor => (
                ProblemCode::InvalidArgument,
                "pass the `cursor` of the previous page unchanged and with the same filter and order, or \
                 omit it for the first page".to_owned(),
                None,
            ),
            QueryError::InvalidOrder { .. } => (
                ProblemCode::InvalidArgument,
                "use `id`, `created`, `entered`, `state`, or a scalar field as in `ctx.amount`; add \
                 ` desc` to reverse it".to_owned(),
                None,
            ),
            QueryError::MissingIndex { index, is_building, .. } => (
                ProblemCode::InvalidArgument,
                format!(
                    "add {index} to the `indexes` of the machine{}",
                    if *is_building { ", or wait until its new indexes are built" } else { "" }
                ),
                None,
            ),
            QueryError::UnknownState { machine, .. } => (
                ProblemCode::InvalidArgument,
                format!("`GET /v1/machines/{machine}/count` lists all states"),
                Some(HintCode::ListStates),
            ),
            QueryError::UnknownStateInAnyMachine { .. } => (
                ProblemCode::InvalidArgument,
                "`GET /v1/machines` lists all machines".to_owned(),
                Some(HintCode::ListMachines),
            ),
            QueryError::Condition { .. } => (
                ProblemCode::InvalidArgument,
                "use an expression such as `ctx.amount > $min`; in the CLI, `--param min:=100` is a number, \
                 and `min=100` is a string".to_owned(),
                None,
            ),
            QueryError::UnknownPosition => (
                ProblemCode::Compacted,
                "check that this is the right cluster; after a restore, list the instances again, \
                 then watch from the `position` of the list"
                    .to_owned(),
                Some(HintCode::CheckCluster),
            ),
            QueryError::Gone => (
                ProblemCode::Compacted,
                "list the instances again, then watch from the `position` of the list".to_owned(),
                None,
            ),
            // The message may name files of the server, so only the log has it.
            QueryError::Storage { .. } => return ReadError::Storage.into(),
            QueryError::Compacted { oldest_revision, .. } => (
                ProblemCode::Compacted,
                format!("start at `from={oldest_revision}`"),
                Some(HintCode::HistoryFrom),
            ),
        };
        let mut converted = ApiError::new(code, error.to_string(), hint);
        converted.0.hint_code = hint_code;
        converted
    }
}

fn was_applied(applied: quorate::WasApplied) -> WasApplied {
    match applied {
        quorate::WasApplied::No => WasApplied::No,
        quorate::WasApplied::Unknown => WasApplied::Unknown,
        quorate::WasApplied::Yes => WasApplied::Yes,
    }
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the list of members explains all other refusals"
)]
fn refusal_hint(refusal: &AdminRefusal) -> &'static str {
    match refusal {
        AdminRefusal::TransferInProgress { .. } => {
            "retry after the transfer, which takes at most an election timeout"
        }
        AdminRefusal::NoSuccessor => {
            "bring another node back first; `GET /v1/cluster` shows which nodes are reachable"
        }
        AdminRefusal::LevelTooLow { .. } => {
            "start the new node with the version that the members run"
        }
        AdminRefusal::TransferTimedOut { .. } | AdminRefusal::Replaying(_) => {
            "check with `GET /v1/cluster` that the node is up and has caught up, or choose another node"
        }
        AdminRefusal::TimeMismatch { .. } => {
            "check the time and its zone; if it is right, correct the clocks of the hosts instead"
        }
        _ => "`GET /v1/cluster` lists the members",
    }
}

const TRY_ANOTHER_NODE: &str = "try another node";
const NO_LEADER: (ProblemCode, &str) =
    (ProblemCode::NoLeader, "retry; `GET /v1/cluster` shows which nodes are reachable");
const OVERLOADED: (ProblemCode, &str) =
    (ProblemCode::Overloaded, "retry later with fewer concurrent requests");
const UNREADABLE: (ProblemCode, &str) = (
    ProblemCode::NotReady,
    "try another node; this node's log names the file, and `GET /v1/cluster` shows which nodes have damage",
);
const DISK_FULL: (ProblemCode, &str) =
    (ProblemCode::DiskFull, "try another node, or free disk space on this one");
const REMOVED: (ProblemCode, &str) =
    (ProblemCode::Removed, "try another node, and remove this one from your endpoints");
const STOPPING: (ProblemCode, &str) = (ProblemCode::Stopping, TRY_ANOTHER_NODE);
const UNEXPECTED: (ProblemCode, &str) = (ProblemCode::Internal, "report this as a bug");

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse;

    use super::{AdminRefusal, ApiError, ClusterError, ProposeError, ReadError};

    fn assert_documented<E: Into<ApiError> + std::fmt::Debug>(errors: impl IntoIterator<Item = E>) {
        let row = |error: E| {
            let debug = format!("{error:?}");
            let name = debug.split([' ', '(']).next().unwrap();
            let sent = if debug.contains("sent: true") { ", sent" } else { "" };
            let skipped = if debug.contains("Skipped") { ", skipped" } else { "" };
            let error: ApiError = error.into();
            let json = serde_json::json!(error.0);
            let status_codes = error.0.status_codes();
            assert!(!error.0.detail.is_empty() && !error.0.hint.is_empty(), "{debug}");
            let has_retry_after = error.into_response().headers().contains_key("retry-after");
            assert_eq!(has_retry_after, matches!(status_codes.status, 429 | 503), "{debug}");
            let [applied, code] = ["applied", "code"].map(|field| json[field].as_str().unwrap());
            format!(
                "| `{name}`{sent}{skipped} | `{applied}` | {} `{code}` | {} |\n",
                status_codes.status,
                status_codes.exit.code()
            )
        };
        let rows: String = errors.into_iter().map(row).collect();
        assert!(
            include_str!("../../../../docs/reference/errors.md").contains(&rows),
            "docs/reference/errors.md lacks these rows:\n{rows}"
        );
    }

    #[test]
    fn every_error_of_the_node_is_documented_with_its_status_and_exit_code() {
        assert_documented([
            ProposeError::NoLeader { leader: None },
            ProposeError::Overloaded,
            ProposeError::DiskFull,
            ProposeError::Removed,
            ProposeError::TooLarge { bytes: 2, max_bytes: 1 },
            ProposeError::IdempotencyConflict,
            ProposeError::LevelTooLow { required: 2, level: 1 },
            quorate::error::CommandError::Check { message: "too long".to_owned() }.into(),
            quorate::error::CommandError::Skipped.into(),
            ProposeError::Stopped { sent: false },
            ProposeError::TimedOut,
            ProposeError::RequestIdExpired,
            ProposeError::SessionUnknown,
            ProposeError::Stopped { sent: true },
            ProposeError::InvalidReply(quorate::error::ReplyError::TooLarge {
                bytes: 2,
                max_bytes: 1,
            }),
        ]);
        assert_documented([
            ReadError::NoLeader { leader: None },
            ReadError::Overloaded,
            ReadError::DiskFull,
            ReadError::Recovering,
            ReadError::Behind { index: quorate::Index(7) },
            ReadError::Removed,
            ReadError::TimedOut,
            ReadError::Stopped,
        ]);
        assert_documented([
            ClusterError::NoLeader { leader: None },
            ClusterError::Overloaded,
            ClusterError::Removed,
            ClusterError::Refused(AdminRefusal::NoSuccessor),
            ClusterError::Stopped { sent: false },
            ClusterError::TimedOut,
            ClusterError::Stopped { sent: true },
        ]);
    }
}
