//! Why a command was rejected.
//!
//! A reason is part of the replicated state and holds only data. Wording may change between
//! releases, so a node formats the message when it responds. Variants are stored by number, so add
//! new ones at the end.

use std::ops::Range;

use quorate_api::incident::WaitReason;
use quorate_api::outcome::RejectionCode;
use quorate_definition::expr::{EvalError, EvalErrorKind, Expression};
use quorate_definition::field::{FieldError, FieldErrorKind};
use quorate_definition::invocation::MAX_FAN_OUT_ITEMS;
use quorate_definition::message::SEND_REJECTED_EVENT;
use quorate_definition::task::{InputError, OutputError};
use quorate_definition::{Cron, LEAF_SEPARATOR, quoted};
use serde::{Deserialize, Serialize};

use super::check::{CheckError, MAX_DATA_BYTES};

/// The maximum number of `always` and `onDone` transitions in one macrostep.
pub const MAX_MICROSTEPS: usize = 100;

/// The maximum size of a task's output as JSON, in bytes. It exceeds the 256 KiB limit of a
/// context, to allow for escapes and undeclared fields.
pub const MAX_OUTPUT_BYTES: usize = 512 << 10;

/// Why a command was rejected. Its `Display` is the message for users.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reason {
    /// No machine has this name.
    MachineNotFound {
        /// The requested machine name.
        machine: String,
    },
    /// The machine has no instance with this id.
    InstanceNotFound {
        /// The name of the machine.
        machine: String,
        /// The id of the instance.
        id: String,
    },
    /// An instance with this id exists already.
    AlreadyExists {
        /// The id of the instance.
        id: String,
    },
    /// No state of the machine handles the event.
    UnknownEvent {
        /// The name of the proposed event.
        event: String,
    },
    /// The current state does not handle the event.
    NotHandled {
        /// The current state of the instance.
        state: String,
        /// The name of the proposed event.
        event: String,
    },
    /// No event leads from the current state to the target state.
    NoPath {
        /// The current state of the instance.
        state: String,
        /// The requested target state.
        to: String,
    },
    /// The machine does not have the target state.
    UnknownState {
        /// The requested target state.
        to: String,
    },
    /// The current state is final.
    Final {
        /// The current state of the instance.
        state: String,
    },
    /// The instance's state or revision differs from the one that the caller expected.
    Conflict {
        /// The state that the caller expected. Set only if the instance is in a different state.
        expected_state: Option<String>,
        /// The revision that the caller expected. Set only if the instance has a different
        /// revision.
        expected_revision: Option<u64>,
        /// The current state of the instance.
        state: String,
        /// The current revision of the instance.
        revision: u64,
    },
    /// The command is invalid. The caller should have checked it with
    /// [`Command::check`](crate::Command::check).
    Malformed,
    /// The command is too large. The caller should have checked it with
    /// [`Command::check`](crate::Command::check).
    TooLarge,
    /// A signed proposal failed verification.
    Signature(SignatureError),
    /// A value violates the declaration of its field.
    InvalidField {
        /// Where the value came from.
        source: FieldSource,
        /// The field and the violated constraint.
        error: FieldError,
    },
    /// The caller has none of the roles of the transition.
    MissingRole {
        /// The name of the proposed event.
        event: String,
        /// The roles that permit the transition.
        roles: Vec<String>,
    },
    /// The guard of the transition is false.
    GuardFalse {
        /// The name of the proposed event.
        event: String,
        /// The source text of the guard.
        guard: String,
        /// The code and the message of the transition's `error`, if it has one.
        error: Option<Box<(String, String)>>,
    },
    /// An expression failed to evaluate.
    Expression {
        /// The source text of the expression.
        text: String,
        /// What failed, and where.
        error: EvalError,
    },
    /// The `where` expression of a `Bulk` command is invalid.
    InvalidCondition {
        /// The source text of the expression.
        condition: String,
    },
    /// The state has as many instances as its limit allows.
    StateLimit {
        /// The state that already has its maximum number of instances.
        state: String,
        /// The maximum number of instances in the state.
        max: u64,
        /// The value of the `limit.per` field, as JSON. `None` if the limit has no `per` or the
        /// field is not set.
        group: Option<String>,
    },
    /// The instance cannot be deleted, because its state is not final.
    NotFinal {
        /// The current state of the instance.
        state: String,
    },
    /// The command would exceed the storage quota.
    QuotaExceeded {
        /// The logical size of all definitions, instances and histories, in bytes.
        used_bytes: u64,
        /// The quota, in bytes.
        quota_bytes: u64,
    },
    /// The machine cannot be deleted, because it still has instances.
    InUse {
        /// The number of instances.
        instances: u64,
    },
    /// The machine or the cluster has reached its limit of running bulk jobs.
    TooManyJobs,
    /// The machine has no bulk job with this id.
    JobNotFound,
    /// The command exceeds the budget of one log entry.
    OverBudget,
    /// A chain of `always` and `onDone` transitions is longer than
    /// [`MAX_MICROSTEPS`](crate::MAX_MICROSTEPS).
    Unsettled {
        /// The state that the instance had reached when the macrostep was aborted.
        state: String,
    },
    /// The lease of a task has ended, or the task no longer exists.
    LeaseLost,
    /// The instance does not have the expected etag.
    EtagChanged,
    /// The version that a migration names is not the newest one.
    NotLatestVersion {
        /// The newest version of the machine.
        latest: u64,
    },
    /// No version of the machine has a task with this name.
    TaskNotFound {
        /// The requested name.
        task: String,
    },
    /// The output of a task exceeds [`MAX_OUTPUT_BYTES`].
    OutputTooLarge {
        /// The size of the output as JSON, in bytes.
        bytes: u64,
    },
    /// The `cron` of a timer has evaluated to an invalid schedule.
    InvalidSchedule {
        /// The source text of the expression.
        expression: String,
        /// The invalid cron schedule, truncated if it is too long.
        schedule: String,
    },
    /// The `zone` of a timer has evaluated to a name that the cluster does not know.
    UnknownTimeZone {
        /// The source text of the expression.
        expression: String,
        /// The unknown time zone name, truncated if it is very long.
        zone: String,
    },
    /// The `id` of a message or a child has evaluated to an invalid id.
    InvalidId {
        /// The source text of the expression.
        expression: String,
    },
    /// The data or the context of a message exceeds [`MAX_DATA_BYTES`](crate::MAX_DATA_BYTES).
    MessageTooLarge {
        /// The event of the message.
        event: String,
    },
    /// The number of items of a fan-out is negative or too large.
    ItemCount {
        /// The number of items.
        count: i64,
        /// The maximum number of items that the fan-out may have.
        max: u32,
    },
    /// The instance has reached its limit of deferred events.
    DeferredFull {
        /// The number of deferred events that the instance already holds.
        events: u64,
    },
    /// Only a child can be abandoned, and this instance is not one.
    NoParent,
    /// Migrating the instance is unsafe, because it would repeat or drop work.
    Hazard(Box<super::Hazard>),
    /// A step of a migration would drop or reset a value of the context.
    DataLoss {
        /// The older version, whose context has the field.
        from: u64,
        /// The newer version, in which the field's value would be lost.
        to: u64,
        /// The path of the field, as in `lines[].sku`.
        field: String,
    },
    /// A migration cannot map the instance's state to a state of the newer version.
    StateNotMapped {
        /// The version that lacks the state.
        version: u64,
        /// The path of the state.
        state: String,
    },
    /// The free disk space in the cluster is below the watermark.
    DiskSpaceLow,
    /// An operator has suspended the machine.
    MachineSuspended,
    /// The state defers the event, but the caller needs its outcome now.
    WouldDefer,
    /// The instance has more overdue timers and deferred events than one entry can handle.
    CatchingUp,
    /// A message must wait until its sender has created all children, as one may be its receiver.
    AwaitsInvocation {
        /// The name of the invocation.
        invocation: String,
    },
    /// The instance cannot be deleted, because its undo log has entries.
    UndoLogNotEmpty,
    /// The instance cannot be forced into the state, because from there it could end without
    /// committing or undoing the entries of its undo log.
    UndoUnproven {
        /// The name of the invocation whose effects are in the undo log.
        invocation: String,
    },
    /// An imported instance would be past an invocation with `undo` that its undo log lacks.
    Unlogged {
        /// The name of the invocation whose effects could not be undone.
        invocation: String,
    },
    /// The outcomes of an invocation's items are too large to collect into one `onDone` event.
    TooManyOutcomes,
    /// The machine has no incident with this id.
    IncidentNotFound,
    /// The incident cannot be resolved with an output, because it is not about a task or a child.
    NeedsNoOutput,
    /// Retrying the incident requires `rerun`, because the work may already have been done.
    NeedsRerun,
    /// The incident cannot be discarded, because its instance would then wait forever.
    CannotDiscard,
    /// A child has ended, but some of the tasks or children that it cancelled are still running.
    ChildStopping,
    /// The machine cannot be deleted without force: other machines or pending work depend on it.
    Needed {
        /// The number of versions in use of other machines that invoke or message this machine.
        versions: u64,
        /// The number of the machine's in-flight messages, outcomes and runs of abandoned children.
        messages: u64,
    },
    /// No chain of `migrate` tables leads from the version of the instance to the newest one.
    NoRoute {
        /// The version of the instance.
        from: u64,
        /// The newest version.
        to: u64,
        /// An intermediate version that a `migrate.from` names, but that was never deployed.
        missing: Option<u64>,
    },
    /// The input of a task or a child could not be computed, and the retry does not supply one.
    NeedsInput,
    /// A retry supplies an input, but the incident is not about a task or an uncreated child.
    HasNoInput,
    /// The cluster was restored, and no operator has resumed it yet.
    ClusterPaused,
    /// No version of the machine declares a stream with this name.
    StreamNotFound {
        /// The requested name.
        stream: String,
    },
    /// The caller has none of the roles of the stream.
    MissingStreamRole {
        /// The name of the stream.
        stream: String,
        /// The roles that permit an append.
        roles: Vec<String>,
    },
    /// Nothing can be appended, because the instance is in a final state.
    StreamEnded {
        /// The current state of the instance.
        state: String,
    },
    /// An item of an append violates the type of its stream.
    ItemInvalid {
        /// The index of the invalid item in the append command, from 0.
        position: u64,
        /// The violated constraint. Its path starts with the name of the stream.
        error: FieldError,
    },
    /// Validating the items of an append and filling in their defaults exceeds the budget.
    AppendOverBudget,
    /// The lease of an append is for a task of another instance.
    LeaseOfOtherInstance,
    /// A timer of an imported instance would be due already.
    TimerOverdue {
        /// The name of the timer.
        timer: String,
    },
    /// A state is done, and all guards of its `onDone` are false.
    NoDoneTransition {
        /// The path of the state.
        state: String,
    },
    /// The `timeout` of a state has expired, but its transition is an incident.
    TimedOut,
    /// The imported stream records come from a different session than the import of their instance.
    ReservedByOtherImport,
    /// The imported stream records do not start at the next offset that the import has reserved.
    OffsetsNotReserved {
        /// The offsets that are still to be imported.
        missing: Range<u64>,
    },
    /// The instance cannot be deleted, because work that it has spawned has not ended.
    SpawnedWorkOpen,
    /// Forcing would make all regions final, without taking the `onDone` of their parallel state.
    SkipsOnDone,
}

/// Where an invalid field value came from.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FieldSource {
    /// The context of a new instance.
    Context,
    /// The data of a proposal.
    Payload {
        /// The event whose payload was checked.
        event: String,
    },
    /// An `assign` of a transition.
    Assignment,
    /// A migration to a newer version.
    Migration,
    /// A message, or the `output` of a final state.
    Message,
    /// An `append` in a definition.
    Append,
}

impl Reason {
    /// Returns what blocked work waits for after this rejection, or `None` if it is not transient.
    #[expect(clippy::wildcard_enum_match_arm, reason = "an incident is the safe default")]
    pub(crate) fn wait_reason(&self) -> Option<WaitReason> {
        match self {
            Reason::QuotaExceeded { .. } | Reason::DiskSpaceLow => Some(WaitReason::Quota),
            Reason::MachineSuspended | Reason::ClusterPaused => Some(WaitReason::Suspended),
            Reason::CatchingUp => Some(WaitReason::Busy),
            Reason::AwaitsInvocation { .. } | Reason::ChildStopping => Some(WaitReason::Invocation),
            _ => None,
        }
    }

    pub(crate) fn is_transient(&self) -> bool {
        self.wait_reason().is_some()
    }

    pub(crate) fn invalid(error: &CheckError) -> Reason {
        match error {
            CheckError::Malformed { .. } => Reason::Malformed,
            CheckError::TooLarge { .. } => Reason::TooLarge,
        }
    }

    pub(crate) fn eval_failed(expression: &Expression, error: EvalError) -> Reason {
        Reason::Expression { text: expression.text().to_owned(), error }
    }

    /// Converts a task's invalid output into a reason. `event` names the invocation's done event.
    pub(crate) fn invalid_output(event: &str, error: OutputError) -> Reason {
        match error {
            OutputError::Json(_) => Reason::Malformed,
            OutputError::Field(error) => {
                let source = FieldSource::Payload { event: event.to_owned() };
                Reason::InvalidField { source, error }
            }
        }
    }

    /// Returns the name that was not found, if a similar name would be a useful hint.
    #[expect(clippy::wildcard_enum_match_arm, reason = "most reasons are not about a name")]
    pub(crate) fn unknown_name(&self) -> Option<&str> {
        match self {
            Reason::MachineNotFound { machine: name }
            | Reason::TaskNotFound { task: name }
            | Reason::StreamNotFound { stream: name }
            | Reason::UnknownTimeZone { zone: name, .. }
            | Reason::UnknownEvent { event: name }
            | Reason::UnknownState { to: name } => Some(name),
            Reason::InvalidField {
                error: FieldError { field: name, kind: FieldErrorKind::Unknown },
                ..
            } if !name.contains(['.', '[']) => Some(name),
            _ => None,
        }
    }

    /// Returns the code of the `error` of a false guard.
    pub(crate) fn error_code(&self) -> Option<&str> {
        if let Reason::GuardFalse { error: Some(error), .. } = self { Some(&error.0) } else { None }
    }

    /// Removes all values that may be the data of an instance.
    #[expect(clippy::wildcard_enum_match_arm, reason = "most reasons hold only names and numbers")]
    pub(crate) fn redact(&mut self) {
        match self {
            Reason::StateLimit { group, .. } => *group = None,
            Reason::GuardFalse { error: Some(error), .. } => error.1.clone_from(&error.0),
            Reason::InvalidSchedule { schedule: text, .. }
            | Reason::UnknownEvent { event: text }
            | Reason::UnknownState { to: text }
            | Reason::Conflict { expected_state: Some(text), .. }
            | Reason::UnknownTimeZone { zone: text, .. }
            | Reason::InvalidCondition { condition: text }
            // Field paths are redacted because they can contain the key of a map.
            | Reason::ItemInvalid { error: FieldError { field: text, .. }, .. }
            | Reason::InvalidField { error: FieldError { field: text, .. }, .. } => {
                "(redacted)".clone_into(text);
            }
            _ => {}
        }
    }

    /// Removes the rejecting instance's data from a reason that is stored elsewhere, such as in the
    /// sender of a message. That copy may have other readers, and would survive a purge.
    #[expect(clippy::wildcard_enum_match_arm, reason = "other reasons quote only what was sent")]
    pub(crate) fn without_context(mut self) -> Reason {
        match &mut self {
            Reason::StateLimit { .. }
            | Reason::GuardFalse { .. }
            | Reason::InvalidSchedule { .. }
            | Reason::UnknownTimeZone { .. } => self.redact(),
            Reason::InvalidField {
                source: FieldSource::Assignment | FieldSource::Message | FieldSource::Append,
                error: FieldError { field, .. },
            } => field.truncate(field.find(['.', '[']).unwrap_or(field.len())),
            Reason::InvalidField {
                source: FieldSource::Migration,
                error: FieldError { field, .. },
            } => {
                if let Some(start) = field.find(['.', '[']) {
                    field.replace_range(start.., ".*");
                }
            }
            _ => {}
        }
        self
    }

    /// Returns the rejection code that clients see.
    pub fn code(&self) -> RejectionCode {
        match self {
            Reason::MachineNotFound { .. } => RejectionCode::MachineNotFound,
            Reason::InstanceNotFound { .. } => RejectionCode::InstanceNotFound,
            Reason::AlreadyExists { .. } => RejectionCode::AlreadyExists,
            Reason::QuotaExceeded { .. } | Reason::DiskSpaceLow => RejectionCode::QuotaExceeded,
            Reason::StateLimit { .. } | Reason::DeferredFull { .. } => RejectionCode::LimitReached,
            Reason::UnknownEvent { .. } => RejectionCode::UnknownEvent,
            Reason::NotHandled { .. }
            | Reason::NoPath { .. }
            | Reason::UnknownState { .. }
            | Reason::StateNotMapped { .. } => RejectionCode::NoTransition,
            Reason::Final { .. } | Reason::StreamEnded { .. } => RejectionCode::Final,
            Reason::LeaseLost | Reason::LeaseOfOtherInstance => RejectionCode::LeaseLost,
            Reason::StreamNotFound { .. } => RejectionCode::StreamNotFound,
            Reason::WouldDefer => RejectionCode::WouldDefer,
            Reason::Conflict { .. }
            | Reason::EtagChanged
            | Reason::NotLatestVersion { .. }
            | Reason::TooManyJobs
            | Reason::JobNotFound
            | Reason::NotFinal { .. }
            | Reason::SpawnedWorkOpen
            | Reason::SkipsOnDone
            | Reason::NoParent
            | Reason::AwaitsInvocation { .. }
            | Reason::UndoLogNotEmpty
            | Reason::UndoUnproven { .. }
            | Reason::Unlogged { .. }
            | Reason::IncidentNotFound
            | Reason::NeedsNoOutput
            | Reason::NeedsRerun
            | Reason::CannotDiscard
            | Reason::TimedOut
            | Reason::ChildStopping
            | Reason::Hazard(_)
            | Reason::DataLoss { .. }
            | Reason::NoRoute { .. }
            | Reason::NeedsInput
            | Reason::HasNoInput
            | Reason::TimerOverdue { .. }
            | Reason::ReservedByOtherImport
            | Reason::OffsetsNotReserved { .. }
            | Reason::Needed { .. }
            | Reason::InUse { .. } => RejectionCode::Conflict,
            Reason::MachineSuspended | Reason::ClusterPaused => RejectionCode::MachineSuspended,
            Reason::CatchingUp => RejectionCode::InstanceBusy,
            Reason::TaskNotFound { .. } => RejectionCode::TaskNotFound,
            Reason::TooLarge
            | Reason::OutputTooLarge { .. }
            | Reason::TooManyOutcomes
            | Reason::MessageTooLarge { .. }
            | Reason::ItemCount { .. } => RejectionCode::TooLarge,
            Reason::Signature(_)
            | Reason::MissingRole { .. }
            | Reason::MissingStreamRole { .. } => RejectionCode::Forbidden,
            Reason::InvalidField {
                source: FieldSource::Assignment | FieldSource::Migration | FieldSource::Append,
                ..
            } => RejectionCode::InvariantViolated,
            Reason::Malformed
            | Reason::InvalidField { .. }
            | Reason::ItemInvalid { .. }
            | Reason::InvalidCondition { .. } => RejectionCode::PayloadInvalid,
            Reason::Expression { error: EvalError { kind: EvalErrorKind::Cost, .. }, .. }
            | Reason::Unsettled { .. }
            | Reason::AppendOverBudget
            | Reason::OverBudget => RejectionCode::CostExceeded,
            Reason::GuardFalse { .. }
            | Reason::NoDoneTransition { .. }
            | Reason::Expression { .. }
            | Reason::InvalidId { .. }
            | Reason::InvalidSchedule { .. }
            | Reason::UnknownTimeZone { .. } => RejectionCode::GuardFailed,
        }
    }
}

impl From<InputError> for Reason {
    fn from(error: InputError) -> Reason {
        match error {
            InputError::Eval { expression, error } => {
                Reason::Expression { text: expression, error }
            }
            InputError::Field(error) => {
                Reason::InvalidField { source: FieldSource::Message, error }
            }
            InputError::InvalidId { expression } => Reason::InvalidId { expression },
            InputError::ItemCount { count, max } => Reason::ItemCount { count, max },
            InputError::KeyTooLong(_) => Reason::TooLarge,
        }
    }
}

impl std::fmt::Display for Reason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Reason::MachineNotFound { machine } => write!(f, "machine {} not found", quoted(machine)),
            Reason::InstanceNotFound { machine, id } => {
                write!(f, "instance {} not found in machine {machine:?}", quoted(id))
            }
            Reason::AlreadyExists { id } => write!(f, "instance {} already exists", quoted(id)),
            Reason::QuotaExceeded { used_bytes, quota_bytes } => write!(
                f,
                "the storage quota is exceeded ({used_bytes} of {quota_bytes} bytes); delete instances, or ask an operator to raise it"
            ),
            Reason::ClusterPaused => f.write_str(
                "the cluster is paused after a restore, until an operator runs `quorate cluster resume`",
            ),
            Reason::MachineSuspended => f.write_str(
                "the machine is suspended until an operator resumes it (see `quorate doctor`)",
            ),
            Reason::DiskSpaceLow => f.write_str(
                "the disks of the cluster are almost full; an operator must delete instances or add space (see `quorate doctor`)",
            ),
            Reason::StateLimit { state, max, group } => {
                write!(f, "state {state:?} has reached its limit of {}", counted(*max))?;
                group.iter().try_for_each(|group| write!(f, " for {group}"))
            }
            Reason::UnknownEvent { event } if event == SEND_REJECTED_EVENT => {
                write!(f, "event {event:?} cannot be proposed; it arrives if a message is rejected")
            }
            Reason::InvalidId { expression } => {
                write!(f, "the value of {} is not a valid instance id", quoted(expression))
            }
            Reason::MessageTooLarge { event } => write!(
                f,
                "the message {event:?} exceeds {MAX_DATA_BYTES} bytes; store large data elsewhere and pass a reference"
            ),
            Reason::ItemCount { count, max } => {
                write!(f, "`forEach` has {count} items, but must have 0 to {max}")?;
                let could_count = *max < MAX_FAN_OUT_ITEMS && *count > 0;
                if could_count { f.write_str("; for more, let `onDone` read only the counts") } else { Ok(()) }
            }
            Reason::DeferredFull { events } => {
                write!(f, "the instance has no room to defer another event; it keeps {events} already")
            }
            Reason::WouldDefer => f.write_str(
                "the state defers this event, but a transaction and a proposal with `expect` cannot wait; \
                 try again in a state that handles it",
            ),
            Reason::CatchingUp => f.write_str(
                "the instance must first work off its overdue timers and deferred events; send a new request in a moment",
            ),
            Reason::AwaitsInvocation { invocation } => {
                write!(f, "the items of the invocation {invocation:?} come first")
            }
            Reason::UndoLogNotEmpty => f.write_str(
                "cannot delete the instance: its undo log has entries; let it commit or compensate first, or set `skip_undo`",
            ),
            Reason::UndoUnproven { invocation } => write!(
                f,
                "from that state, the effects of {invocation:?} could be repeated, or be neither kept nor undone; \
                 force the instance into a `compensate` state, or set `skip_undo`"
            ),
            Reason::Unlogged { invocation } => write!(
                f,
                "the state comes after {invocation:?}, whose effects could not be undone for an imported instance; \
                 import into another state, or set `skip_undo`"
            ),
            Reason::TooManyOutcomes => f.write_str(
                "the outcomes do not fit into one event; read fewer of their fields, or split the items",
            ),
            Reason::IncidentNotFound => f.write_str("the incident does not exist, or is over"),
            Reason::NeedsNoOutput => f.write_str("only a task or a child can be resolved with an output"),
            Reason::NeedsRerun => f.write_str(
                "the work may have been done, but has left no result; resolve it with an output, or retry with `rerun`",
            ),
            Reason::NoDoneTransition { state } => {
                write!(f, "the state {state:?} is done, but all guards of its `onDone` are false")
            }
            Reason::TimedOut => f.write_str(
                "the state has timed out, but `onTimeout` is an incident",
            ),
            Reason::CannotDiscard => f.write_str(
                "the instance would wait for ever; retry or resolve the incident, or move the instance on",
            ),
            Reason::ChildStopping => f.write_str("the items that the child has cancelled must end first"),
            Reason::NoParent => f.write_str("the instance is not a child of another"),
            Reason::Hazard(hazard) => write!(f, "{hazard}"),
            Reason::NeedsInput => f.write_str(
                "its input cannot be computed; retry it with an explicit `input`, resolve it, or, unless it was spawned, migrate with `restart`",
            ),
            Reason::HasNoInput => {
                f.write_str("only a task, or a child that does not exist, can receive another input")
            }
            Reason::NoRoute { from, to, missing: Some(missing) } => write!(
                f,
                "the `migrate` tables of version {to} need version {missing}, which this cluster has never had; \
                 apply it first, or add a table with `from = {from}` that includes its conversions"
            ),
            Reason::NoRoute { from, to, missing: None } => write!(
                f,
                "no `migrate` tables lead from version {from} to version {to}; add one with `from = {from}`"
            ),
            Reason::DataLoss { from, to, field } => write!(
                f,
                "the step from version {from} to {to} would lose the value of {field:?}; apply a version \
                 with `migrate.from = {from}` that declares the old field in `migrate.context` and \
                 carries it over in `migrate.assign`. Only `quorate migrate` can allow data loss"
            ),
            Reason::StateNotMapped { version, state } if state.contains(LEAF_SEPARATOR) => write!(
                f,
                "in version {version}, the states {state:?} cannot be active together; to drop a \
                 region, map its states to a parent of the others in `migrate.states`"
            ),
            Reason::StateNotMapped { version, state } => {
                write!(f, "version {version} has no state {state:?}; map it in `migrate.states`")
            }
            Reason::UnknownEvent { event } => write!(f, "unknown event {}", quoted(event)),
            Reason::UnknownState { to } if to.contains(LEAF_SEPARATOR) => {
                write!(f, "the states {} are unknown, or cannot be active together", quoted(to))
            }
            Reason::UnknownState { to } => write!(f, "unknown state {}", quoted(to)),
            Reason::NotHandled { state, event } => {
                write!(f, "event {event:?} is not allowed in state {state:?}")
            }
            Reason::NoPath { state, to } => write!(f, "no transition from state {state:?} to {to:?}"),
            Reason::Final { state } => write!(f, "state {state:?} is final and accepts no events"),
            Reason::Conflict { expected_state, expected_revision, state, revision } => {
                match (expected_state.as_deref().map(quoted), expected_revision) {
                    (None, None) => f.write_str("precondition failed"),
                    (Some(expected), None) => write!(f, "expected state {expected}, found {state:?}"),
                    (None, Some(expected)) => write!(f, "expected revision {expected}, found {revision}"),
                    (Some(name), Some(number)) => {
                        write!(
                            f,
                            "expected state {name} at revision {number}, found {state:?} at revision {revision}"
                        )
                    }
                }
            }
            Reason::Malformed => f.write_str("invalid command; validate commands before proposing them"),
            Reason::TooLarge => f.write_str("command is too large; validate commands before proposing them"),
            Reason::Signature(error) => write!(f, "{error}"),
            Reason::InvalidField { source, error } => match source {
                FieldSource::Context => write!(f, "context {error}"),
                FieldSource::Message => write!(f, "{error}"),
                FieldSource::Payload { .. } => write!(f, "data {error}"),
                FieldSource::Append => write!(f, "invalid append: {} {}", error.field, error.kind),
                FieldSource::Assignment => {
                    write!(f, "invalid assignment: ctx.{} {}", error.field, error.kind)
                }
                FieldSource::Migration => write!(f, "cannot migrate: ctx.{} {}", error.field, error.kind),
            },
            Reason::MissingRole { event, roles } => match &roles[..] {
                [role] => write!(f, "event {event:?} requires the role {role}"),
                roles => write!(f, "event {event:?} requires one of the roles {}", roles.join(", ")),
            },
            Reason::GuardFalse { error: Some(error), .. } => f.write_str(&error.1),
            Reason::GuardFalse { event, guard, .. } => write!(f, "guard failed for event {event:?}: {guard}"),
            Reason::Expression { text, error } => write!(f, "{error} in {}", quoted(text)),
            Reason::InvalidSchedule { expression, schedule } => {
                write!(f, "invalid schedule in {}", quoted(expression))?;
                schedule.parse::<Cron>().err().iter().try_for_each(|error| write!(f, ": {error}"))
            }
            Reason::UnknownTimeZone { expression, zone } => {
                write!(f, "unknown time zone {} in {}", quoted(zone), quoted(expression))
            }
            Reason::InvalidCondition { condition } => {
                write!(f, "invalid `where` expression {}", quoted(condition))
            }
            Reason::NotFinal { state } => {
                write!(f, "cannot delete the instance: state {state:?} is not final")
            }
            Reason::SkipsOnDone => f.write_str(
                "all regions would be final, but forcing takes no `onDone`; force the state that follows, or one from which an event finishes the region",
            ),
            Reason::SpawnedWorkOpen => {
                f.write_str("cannot delete the instance: its spawned work has not ended")
            }
            Reason::InUse { instances } => {
                write!(f, "cannot delete the machine: it still has {}", counted(*instances))
            }
            Reason::Needed { versions: 0, messages } => write!(
                f,
                "cannot delete the machine: its messages or abandoned children are still on their way ({messages}); wait for them, or force the deletion"
            ),
            Reason::Needed { .. } => f.write_str(
                "cannot delete the machine: other machines invoke it or send it messages; apply versions that do not and let the older ones finish, or force the deletion",
            ),
            Reason::Unsettled { state } => write!(
                f,
                "more than {MAX_MICROSTEPS} `always` and `onDone` transitions in a row; look for a cycle through state {state:?}"
            ),
            Reason::LeaseLost => f.write_str("the lease has ended, or its task was cancelled"),
            Reason::TaskNotFound { task } => write!(f, "unknown task {}", quoted(task)),
            Reason::OutputTooLarge { bytes } => write!(
                f,
                "output is too large: {bytes} bytes (limit {MAX_OUTPUT_BYTES}); store large data elsewhere and pass a reference"
            ),
            Reason::StreamNotFound { stream } => {
                write!(f, "the machine declares no stream {stream:?}")
            }
            Reason::MissingStreamRole { stream, roles } => {
                write!(f, "appending to stream {stream:?} requires the role {}", roles.join(" or "))
            }
            Reason::StreamEnded { state } => write!(f, "the stream has ended, because state {state:?} is final"),
            Reason::ItemInvalid { position, error } => {
                write!(f, "item {position} is invalid: {} {}", error.field, error.kind)
            }
            Reason::AppendOverBudget => f.write_str("the items exceed the cost limit; append fewer at a time"),
            Reason::LeaseOfOtherInstance => f.write_str("the lease is for a task of another instance"),
            Reason::TimerOverdue { timer } => write!(
                f,
                "the timer {timer:?} is overdue, and would fire immediately; import the instance in the \
                 state that follows, or use `--allow-overdue`"
            ),
            Reason::ReservedByOtherImport => f.write_str(
                "the stream is incomplete, and awaits the records of another import; resume that one with the \
                 same file and options, or delete the instance",
            ),
            Reason::OffsetsNotReserved { missing } if missing.is_empty() => f.write_str(
                "the stream awaits no records; only the import of an instance can reserve offsets, with `streams`",
            ),
            Reason::OffsetsNotReserved { missing } => {
                write!(f, "the stream awaits the records at offsets {} to {}, in order", missing.start, missing.end - 1)
            }
            Reason::EtagChanged => f.write_str("the instance has changed since it had this etag"),
            Reason::NotLatestVersion { latest } => {
                write!(f, "the migration is not to the latest version, which is {latest}")
            }
            Reason::TooManyJobs => f.write_str("too many bulk jobs are running; wait for one to end, or cancel one"),
            Reason::JobNotFound => f.write_str("the bulk job does not exist, or ended long ago"),
            Reason::OverBudget => f.write_str(
                "command exceeds the cost limit: it examines too many events, instances or versions",
            ),
        }
    }
}

fn counted(instances: u64) -> String {
    format!("{instances} instance{}", if instances == 1 { "" } else { "s" })
}

/// Why a signed proposal was rejected.
#[derive(Copy, Clone, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
pub enum SignatureError {
    /// The principal is unknown or has no key.
    #[error("the signer has no key in this cluster; create one with `quorate key create NAME`")]
    UnknownKey,
    /// The signature does not match the text and the signer's public key.
    #[error("invalid signature; sign the exact bytes that you send, with the signer's key")]
    Invalid,
    /// The proposal was signed for another cluster.
    #[error("the proposal was signed for another cluster; use a key created for this one")]
    OtherCluster,
    /// The principal may not propose to this machine.
    #[error("the signer lacks the role proposer for this machine; ask an operator to grant it")]
    NoRole,
    /// The signature has expired.
    #[error("the signature has expired; sign the proposal again")]
    Expired,
    /// The request id of the command differs from the id that is derived from the signer and the
    /// signed idempotency key.
    #[error(
        "the request id does not match the signed text; submit the proposal through the HTTP API"
    )]
    OtherRequest,
    /// A replay: the same signed text was applied before.
    #[error("this signed proposal was already applied; sign a new one for another transition")]
    Repeated,
    /// The signature had expired before a restore set log time back, so it may be a replay.
    #[error(
        "the signature had expired before the cluster's time was reset; revoke the signer's key and create a new one"
    )]
    ExpiredBeforeReset,
}
