//! The responses to proposals and creations. A rejection is a response and not an error: every node
//! decides it in the same way when it applies the entry.
//!
//! The registry of declared machines (crate `machine`), the server, the client and the command line
//! all use these types.

use serde::{Deserialize, Serialize};

use crate::problem::WasApplied;
use crate::status_codes::{Exit, StatusCodes, of};
use crate::stream::Appended;
use crate::token::Etag;

/// The response to a proposal: the outcome and, with `?explain=true`, a trace of the proposal
/// through the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(try_from = "ResponseFields")]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct ProposalResponse {
    /// Whether the proposal was committed, ignored, deferred or rejected.
    #[serde(flatten)]
    pub outcome: Outcome,
    /// A trace of the proposal through the cluster (accepted, appended, committed and so on); only
    /// with `?explain=true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub explain: Option<Vec<ExplainStep>>,
}

/// A deserialization helper with the fields of all kinds of responses, so that a client parses a
/// response in one pass. Serde's derived code for a tagged enum would first buffer the whole
/// response.
#[derive(Deserialize)]
pub(crate) struct ResponseFields {
    pub(crate) line: Option<u64>,
    pub(crate) outcome: Option<OutcomeKind>,
    machine: Option<String>,
    id: Option<String>,
    event: Option<String>,
    from: Option<String>,
    to: Option<String>,
    state: Option<String>,
    allowed: Option<Vec<String>>,
    #[serde(default)]
    created: bool,
    revision: Option<u64>,
    version: Option<u64>,
    index: Option<u64>,
    term: Option<u64>,
    etag: Option<Etag>,
    sequence: Option<u64>,
    offset: Option<u64>,
    length: Option<u64>,
    #[serde(default)]
    started_tasks: Vec<String>,
    pub(crate) code: Option<String>,
    pub(crate) detail: Option<String>,
    error_code: Option<String>,
    pub(crate) hint: Option<String>,
    pub(crate) applied: Option<WasApplied>,
    explain: Option<Vec<ExplainStep>>,
}

#[derive(Copy, Clone, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum OutcomeKind {
    Created,
    Committed,
    Ignored,
    Deferred,
    Appended,
    Rejected,
}

impl ResponseFields {
    /// The error message for a response that lacks a required field.
    pub(crate) const INCOMPLETE: &str = "the response lacks a field that its outcome needs";

    pub(crate) fn outcome(self) -> Option<Outcome> {
        let ResponseFields { machine, id, event, from, to, state, allowed, .. } = self;
        let ResponseFields { revision, version, index, term, etag, .. } = self;
        Some(match self.outcome? {
            OutcomeKind::Created => Outcome::Created(Created {
                machine: machine?,
                id: id?,
                state: state?,
                revision: revision?,
                version: version?,
                index: index?,
                term: term?,
                etag: etag?,
            }),
            OutcomeKind::Committed => Outcome::Committed(Committed {
                event: event?,
                from: from?,
                to: to?,
                created: self.created,
                revision: revision?,
                version: version?,
                index: index?,
                term: term?,
                etag: etag?,
                started_tasks: self.started_tasks,
            }),
            OutcomeKind::Ignored => Outcome::Ignored(Ignored {
                event: event?,
                state: state?,
                created: self.created,
                revision: revision?,
                version: version?,
                index: index?,
                term: term?,
                etag: etag?,
            }),
            OutcomeKind::Deferred => Outcome::Deferred(Deferred {
                event: event?,
                sequence: self.sequence?,
                state: state?,
                created: self.created,
                revision: revision?,
                version: version?,
                index: index?,
                term: term?,
                etag: etag?,
            }),
            OutcomeKind::Appended => Outcome::Appended(Appended {
                offset: self.offset?,
                length: self.length?,
                index: index?,
                term: term?,
            }),
            OutcomeKind::Rejected => {
                let code = RejectionCode::from_word(&self.code?);
                let detail = self.detail?;
                Outcome::Rejected(Rejection {
                    code,
                    detail,
                    error_code: self.error_code,
                    state,
                    allowed,
                    revision,
                    version,
                    index,
                    term,
                })
            }
        })
    }
}

impl TryFrom<ResponseFields> for ProposalResponse {
    type Error = &'static str;

    fn try_from(mut fields: ResponseFields) -> Result<ProposalResponse, &'static str> {
        Ok(ProposalResponse {
            explain: fields.explain.take(),
            outcome: fields.outcome().ok_or(ResponseFields::INCOMPLETE)?,
        })
    }
}

/// The outcome of a creation, a proposal or an append, whether it was sent alone, in a batch or in
/// a transaction.
///
/// A creation is `Created` or `Rejected`. A proposal is `Committed`, `Ignored`, `Deferred` or
/// `Rejected`. An append is `Appended` or `Rejected`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum Outcome {
    /// The instance was created.
    Created(Created),
    /// The instance has made a transition, and a quorum has the entry on disk.
    Committed(Committed),
    /// The definition says that the current state ignores the event: nothing has changed.
    Ignored(Ignored),
    /// The current state defers the event: the instance keeps it for a later state.
    Deferred(Deferred),
    /// The items were appended to the stream.
    Appended(Appended),
    /// The command was rejected and changed nothing.
    Rejected(Rejection),
}

/// A committed transition. It may lead back to the same state.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Committed {
    /// The event. If the proposal named a target state, the event that was chosen for it.
    pub event: String,
    /// The state before the transition.
    pub from: String,
    /// The state after the transition.
    pub to: String,
    /// The instance's revision after the transition: one more than before.
    pub revision: u64,
    /// Whether the proposal had `create`, and has created the instance.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub created: bool,
    /// The definition version that was used.
    pub version: u64,
    /// The log index of the proposal.
    pub index: u64,
    /// The term of the leader that appended the proposal.
    pub term: u64,
    /// Identifies the instance's last change, for `expect.etag`.
    pub etag: Etag,
    /// For a forced transition: the names of the tasks that it has started.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub started_tasks: Vec<String>,
}

/// An event that the current state ignores.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Ignored {
    /// The name of the ignored event.
    pub event: String,
    /// The instance's state, unchanged.
    pub state: String,
    /// The instance's revision, unchanged.
    pub revision: u64,
    /// Whether the proposal had `create`, and has created the instance.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub created: bool,
    /// The definition version that was used.
    pub version: u64,
    /// The log index of the proposal.
    pub index: u64,
    /// The term of the entry at `index`.
    pub term: u64,
    /// Identifies the instance's last change, for `expect.etag`.
    pub etag: Etag,
}

/// An event that the current state defers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Deferred {
    /// The name of the deferred event.
    pub event: String,
    /// Numbers the deferred events of the instance, from 0. Pass it to a wait as `deferred`.
    pub sequence: u64,
    /// The instance's state, unchanged.
    pub state: String,
    /// The instance's revision, unchanged.
    pub revision: u64,
    /// Whether the proposal had `create`, and has created the instance.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub created: bool,
    /// The definition version that was used.
    pub version: u64,
    /// The log index of the proposal.
    pub index: u64,
    /// The term of the entry at `index`.
    pub term: u64,
    /// Identifies the instance's last change, for `expect.etag`.
    pub etag: Etag,
}

/// A rejected proposal or creation. `index` and `term` are absent if the rejection is not stored
/// under the idempotency key, because it is transient or the command has not reached the log. It then
/// says nothing about other attempts with that key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Rejection {
    /// The machine-readable reason for the rejection.
    pub code: RejectionCode,
    /// The human-readable reason for the rejection, with the relevant values.
    pub detail: String,
    /// If a guard with an `error` has rejected the event, the code of that error. `detail` is then its
    /// message, which is meant for the end user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error_code: Option<String>,
    /// The instance's state, if the instance exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// The events that lead out of the instance's current state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allowed: Option<Vec<String>>,
    /// The instance's revision, unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// The definition version that was used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// The log index of the command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<u64>,
    /// The term of the entry at `index`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub term: Option<u64>,
}

impl Rejection {
    /// A rejection without details about an instance or a log entry.
    pub fn new(code: RejectionCode, detail: String) -> Rejection {
        let state = None;
        let allowed = None;
        let revision = None;
        let version = None;
        let index = None;
        let term = None;
        Rejection { code, detail, error_code: None, state, allowed, revision, version, index, term }
    }
}

/// The reason for a rejection, as a closed list. Codes added by a newer server deserialize as
/// `Other`.
// To add a code, append a variant here and a row to `RejectionCode::TABLE`: the log and the
// snapshots store codes by number.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub enum RejectionCode {
    /// No machine has this name.
    MachineNotFound,
    /// The machine has no instance with this id.
    InstanceNotFound,
    /// An instance with this id already exists.
    AlreadyExists,
    /// No state of the machine handles this event.
    UnknownEvent,
    /// The current state does not handle this event, or no event leads from it to the target state.
    NoTransition,
    /// A guard is false, or the evaluation of an expression failed.
    GuardFailed,
    /// The data of the proposal, or an item for a stream, is not valid.
    PayloadInvalid,
    /// A limit was reached, such as the number of instances in a state.
    LimitReached,
    /// The transition would break an invariant.
    InvariantViolated,
    /// The state, the revision or the etag differs from the caller's expectation.
    Conflict,
    /// The caller lacks a role that the transition needs, or a signed proposal failed verification.
    Forbidden,
    /// The instance is in a final state.
    Final,
    /// Evaluating the expressions would exceed the cost limit.
    CostExceeded,
    /// The command is too large.
    TooLarge,
    /// The request id was used before for another command.
    IdempotencyConflict,
    /// The storage quota is exceeded.
    QuotaExceeded,
    /// The lease has ended, or its task was cancelled.
    LeaseLost,
    /// The machine has no task with this name, or no open task with this id.
    TaskNotFound,
    /// The machine is suspended, or the whole cluster is paused after a restore.
    MachineSuspended,
    /// The state defers the event, but a step of a transaction and a proposal with `expect` cannot
    /// wait.
    WouldDefer,
    /// The instance must first process its overdue timers and deferred events. The response to a
    /// write has the error with this code instead, which clients retry.
    InstanceBusy,
    /// The instance's version declares no stream with this name.
    StreamNotFound,
    /// A code that this client does not know. No server sends it.
    #[serde(other)]
    Other = 255,
}

impl RejectionCode {
    /// Every code with its name in JSON, its HTTP status and its exit code, in the order of the
    /// variants.
    pub const TABLE: [(RejectionCode, &'static str, StatusCodes); 22] = [
        (RejectionCode::MachineNotFound, "machine_not_found", of(404, Exit::NotFound)),
        (RejectionCode::InstanceNotFound, "instance_not_found", of(404, Exit::NotFound)),
        (RejectionCode::AlreadyExists, "already_exists", of(409, Exit::Conflict)),
        (RejectionCode::UnknownEvent, "unknown_event", of(409, Exit::Rejected)),
        (RejectionCode::NoTransition, "no_transition", of(409, Exit::Rejected)),
        (RejectionCode::GuardFailed, "guard_failed", of(409, Exit::Rejected)),
        (RejectionCode::PayloadInvalid, "payload_invalid", of(409, Exit::Rejected)),
        (RejectionCode::LimitReached, "limit_reached", of(409, Exit::Rejected)),
        (RejectionCode::InvariantViolated, "invariant_violated", of(409, Exit::Rejected)),
        (RejectionCode::Conflict, "conflict", of(409, Exit::Conflict)),
        (RejectionCode::Forbidden, "forbidden", of(403, Exit::Error)),
        (RejectionCode::Final, "final", of(409, Exit::Rejected)),
        (RejectionCode::CostExceeded, "cost_exceeded", of(409, Exit::Rejected)),
        (RejectionCode::TooLarge, "too_large", of(413, Exit::Usage)),
        (RejectionCode::IdempotencyConflict, "idempotency_conflict", of(409, Exit::Conflict)),
        (RejectionCode::QuotaExceeded, "quota_exceeded", of(409, Exit::Rejected)),
        (RejectionCode::LeaseLost, "lease_lost", of(409, Exit::Conflict)),
        (RejectionCode::TaskNotFound, "task_not_found", of(404, Exit::NotFound)),
        (RejectionCode::MachineSuspended, "machine_suspended", of(409, Exit::Rejected)),
        (RejectionCode::WouldDefer, "would_defer", of(409, Exit::Rejected)),
        (RejectionCode::InstanceBusy, "instance_busy", of(409, Exit::Rejected)),
        (RejectionCode::StreamNotFound, "stream_not_found", of(404, Exit::NotFound)),
    ];

    /// Returns whether the rejection says nothing about the request itself. It is never stored under
    /// an idempotency key, so send the request again later, with the same key.
    pub const fn is_transient(self) -> bool {
        matches!(
            self,
            RejectionCode::QuotaExceeded
                | RejectionCode::MachineSuspended
                | RejectionCode::InstanceBusy
        )
    }

    /// Returns the name of this rejection code, as it appears in JSON.
    pub const fn as_str(self) -> &'static str {
        let place = self as usize;
        if place < RejectionCode::TABLE.len() { RejectionCode::TABLE[place].1 } else { "other" }
    }

    /// Returns the rejection code with the name `word`, or `Other` if the name is unknown.
    pub fn from_word(word: &str) -> RejectionCode {
        let found = RejectionCode::TABLE.iter().find(|(_, name, _)| *name == word);
        found.map_or(RejectionCode::Other, |(code, ..)| *code)
    }

    /// The HTTP status and the exit code of a rejection.
    pub const fn status_codes(self) -> StatusCodes {
        let place = self as usize;
        if place < RejectionCode::TABLE.len() {
            RejectionCode::TABLE[place].2
        } else {
            of(409, Exit::Rejected)
        }
    }

    /// The number that represents this rejection code in the log and in snapshots.
    pub const fn number(self) -> u8 {
        self as u8
    }

    /// Converts a number stored in the log or in a snapshot back to its rejection code. Returns
    /// `None` if the number is unknown.
    pub fn from_number(number: u8) -> Option<RejectionCode> {
        RejectionCode::TABLE.get(usize::from(number)).map(|(code, ..)| *code)
    }
}

impl Outcome {
    /// Returns the HTTP status and the CLI exit code for this outcome.
    pub const fn status_codes(&self) -> StatusCodes {
        match self {
            Outcome::Created(_) => of(201, Exit::Ok),
            Outcome::Committed(_)
            | Outcome::Ignored(_)
            | Outcome::Deferred(_)
            | Outcome::Appended(_) => of(200, Exit::Ok),
            Outcome::Rejected(rejection) => rejection.code.status_codes(),
        }
    }

    /// Returns `created`, `committed`, `ignored`, `deferred`, `appended`, or the code of a
    /// rejection, for use as a metric label.
    pub const fn label(&self) -> &'static str {
        match self {
            Outcome::Created(_) => "created",
            Outcome::Committed(_) => "committed",
            Outcome::Ignored(_) => "ignored",
            Outcome::Deferred(_) => "deferred",
            Outcome::Appended(_) => "appended",
            Outcome::Rejected(rejection) => rejection.code.as_str(),
        }
    }
}

/// A new instance.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct Created {
    /// The machine name.
    pub machine: String,
    /// The id of the instance: from the request, or chosen by the server.
    pub id: String,
    /// The definition version that the instance uses: the newest one.
    pub version: u64,
    /// The state of the new instance: the initial state of its definition.
    pub state: String,
    /// The revision of the new instance, which is always 1.
    pub revision: u64,
    /// The index of the log entry that created the instance.
    pub index: u64,
    /// The term of the entry at `index`.
    pub term: u64,
    /// Identifies the instance's last change, for `expect.etag`.
    pub etag: Etag,
}

/// One step of a proposal, for `explain`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct ExplainStep {
    /// The node that performed this step in the handling of the proposal.
    pub node: u64,
    /// The time of the step, in microseconds since `node` received the proposal. Times from
    /// different nodes are not comparable.
    pub at_us: u64,
    /// The stage that the proposal has reached in this step of its trace, with the details.
    #[serde(flatten)]
    pub step: StepKind,
}

/// The stages that a proposal passes on its way through the cluster, as `explain` reports them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(tag = "step", rename_all = "snake_case")]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub enum StepKind {
    /// A node received the proposal from a client.
    Accepted,
    /// The node forwarded the proposal to the leader.
    Forwarded {
        /// The node id of the leader.
        leader: u64,
    },
    /// The leader appended the proposal to its log.
    Appended {
        /// The log index of the proposal.
        index: u64,
        /// The leader's term.
        term: u64,
    },
    /// A node has the entry on its disk.
    Acknowledged {
        /// The id of the node that has persisted the entry.
        by: u64,
    },
    /// A quorum has the entry on disk.
    Committed,
    /// The state machine has applied the entry.
    Applied,
    /// A step that this client does not know.
    #[serde(other)]
    Other,
}
