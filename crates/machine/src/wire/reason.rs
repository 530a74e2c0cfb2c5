//! The encoding of rejection reasons.

use prost::{Message, Oneof};
use quorate_definition::expr::{EvalError, EvalErrorKind, Kind};
use quorate_definition::field::{FieldError, FieldErrorKind};
use quorate_replica::state_machine::DecodeError;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{decode, required, size, variant};
use crate::command::reason::{FieldSource, Reason};
use crate::command::signed::SignatureError;

#[derive(Clone, PartialEq, Message)]
pub(super) struct ReasonProto {
    #[prost(
        oneof = "ReasonKind",
        tags = "1, 2, 3, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31, 32"
    )]
    kind: Option<ReasonKind>,
}

#[derive(Clone, PartialEq, Oneof)]
enum ReasonKind {
    #[prost(string, tag = "1")]
    MachineNotFound(String),
    #[prost(message, tag = "2")]
    InstanceNotFound(InstanceNameProto),
    #[prost(string, tag = "3")]
    AlreadyExists(String),
    #[prost(message, tag = "5")]
    QuotaExceeded(UsageProto),
    #[prost(message, tag = "6")]
    StateLimit(StateLimitProto),
    #[prost(string, tag = "7")]
    UnknownEvent(String),
    #[prost(string, tag = "8")]
    UnknownState(String),
    #[prost(message, tag = "9")]
    NotHandled(NotHandledProto),
    #[prost(message, tag = "10")]
    NoPath(NoPathProto),
    #[prost(string, tag = "11")]
    Final(String),
    #[prost(message, tag = "12")]
    Conflict(ConflictProto),
    #[prost(message, tag = "13")]
    Malformed(()),
    #[prost(message, tag = "14")]
    TooLarge(()),
    #[prost(message, tag = "15")]
    MissingRole(MissingRoleProto),
    #[prost(message, tag = "16")]
    GuardFalse(GuardFalseProto),
    #[prost(string, tag = "17")]
    InvalidCondition(String),
    #[prost(string, tag = "18")]
    NotFinal(String),
    #[prost(uint64, tag = "19")]
    InUse(u64),
    #[prost(message, tag = "20")]
    OverBudget(()),
    #[prost(uint32, tag = "21")]
    Signature(u32),
    #[prost(message, tag = "22")]
    InvalidField(InvalidFieldProto),
    #[prost(message, tag = "23")]
    Expression(ExpressionProto),
    #[prost(message, tag = "24")]
    LeaseLost(()),
    #[prost(message, tag = "25")]
    EtagChanged(()),
    #[prost(message, tag = "26")]
    UnknownCursor(()),
    #[prost(string, tag = "27")]
    Unsettled(String),
    #[prost(uint64, tag = "28")]
    NotLatestVersion(u64),
    #[prost(string, tag = "29")]
    TaskNotFound(String),
    #[prost(uint64, tag = "30")]
    OutputTooLarge(u64),
    #[prost(message, tag = "31")]
    InvalidSchedule(InvalidValueProto),
    #[prost(message, tag = "32")]
    UnknownTimeZone(InvalidValueProto),
}

#[derive(Clone, PartialEq, Message)]
struct InvalidValueProto {
    #[prost(string, tag = "1")]
    expression: String,
    #[prost(string, tag = "2")]
    value: String,
}

#[derive(Clone, PartialEq, Message)]
struct InstanceNameProto {
    #[prost(string, tag = "1")]
    machine: String,
    #[prost(string, tag = "2")]
    id: String,
}

#[derive(Clone, PartialEq, Message)]
struct UsageProto {
    #[prost(uint64, tag = "1")]
    used: u64,
    #[prost(uint64, tag = "2")]
    limit: u64,
}

#[derive(Clone, PartialEq, Message)]
struct StateLimitProto {
    #[prost(string, tag = "1")]
    state: String,
    #[prost(uint64, tag = "2")]
    max: u64,
    #[prost(string, optional, tag = "3")]
    group: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
struct NotHandledProto {
    #[prost(string, tag = "1")]
    state: String,
    #[prost(string, tag = "2")]
    event: String,
}

#[derive(Clone, PartialEq, Message)]
struct NoPathProto {
    #[prost(string, tag = "1")]
    state: String,
    #[prost(string, tag = "2")]
    to: String,
}

#[derive(Clone, PartialEq, Message)]
struct ConflictProto {
    #[prost(string, optional, tag = "1")]
    expected_state: Option<String>,
    #[prost(uint64, optional, tag = "2")]
    expected_revision: Option<u64>,
    #[prost(string, tag = "3")]
    state: String,
    #[prost(uint64, tag = "4")]
    revision: u64,
}

#[derive(Clone, PartialEq, Message)]
struct MissingRoleProto {
    #[prost(string, tag = "1")]
    event: String,
    #[prost(string, repeated, tag = "2")]
    roles: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
struct GuardFalseProto {
    #[prost(string, tag = "1")]
    event: String,
    #[prost(string, tag = "2")]
    guard: String,
}

#[derive(Clone, PartialEq, Message)]
struct ExpressionProto {
    #[prost(string, tag = "1")]
    text: String,
    #[prost(uint64, tag = "2")]
    at: u64,
    #[prost(uint32, tag = "3")]
    kind: u32,
}

#[derive(Clone, PartialEq, Message)]
struct InvalidFieldProto {
    #[prost(string, tag = "1")]
    field: String,
    #[prost(oneof = "SourceKind", tags = "2, 3, 4, 5")]
    source: Option<SourceKind>,
    #[prost(oneof = "ConstraintKind", tags = "6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16")]
    constraint: Option<ConstraintKind>,
}

#[derive(Clone, PartialEq, Oneof)]
enum SourceKind {
    #[prost(message, tag = "2")]
    Context(()),
    #[prost(string, tag = "3")]
    Payload(String),
    #[prost(message, tag = "4")]
    Assignment(()),
    #[prost(message, tag = "5")]
    Migration(()),
}

#[derive(Clone, PartialEq, Oneof)]
enum ConstraintKind {
    #[prost(uint32, tag = "6")]
    Missing(u32),
    #[prost(message, tag = "7")]
    Unknown(()),
    #[prost(uint32, tag = "8")]
    WrongType(u32),
    #[prost(string, tag = "9")]
    TooSmall(String),
    #[prost(string, tag = "10")]
    TooLarge(String),
    #[prost(sint64, tag = "11")]
    TooLong(i64),
    #[prost(sint64, tag = "12")]
    TooManyItems(i64),
    #[prost(message, tag = "13")]
    ContextTooLarge(()),
    #[prost(string, tag = "14")]
    NotListed(String),
    #[prost(message, tag = "15")]
    TooDeep(()),
    #[prost(message, tag = "16")]
    ReservedKey(()),
}

const SIGNATURE_ERRORS: [SignatureError; 8] = {
    use SignatureError::{
        Expired, ExpiredBeforeReset, Invalid, NoRole, OtherCluster, OtherRequest, Repeated,
        UnknownKey,
    };
    [UnknownKey, Invalid, OtherCluster, NoRole, Expired, OtherRequest, Repeated, ExpiredBeforeReset]
};

const EVAL_ERRORS: [EvalErrorKind; 13] = {
    use EvalErrorKind as E;
    [
        E::Overflow,
        E::DivisionByZero,
        E::Null,
        E::IndexOutOfRange,
        E::TooLong,
        E::Cost,
        E::NoSuchKey,
        E::DuplicateKey,
        E::Conversion,
        E::NotFinite,
        E::TimeOutOfRange,
        E::Period,
        E::EmptyList,
    ]
};

const TYPES: [Kind; 11] = {
    use Kind::{Bool, Double, Duration, Int, Json, List, Map, Null, Object, String, Timestamp};
    [Null, Bool, Int, String, Double, Timestamp, Duration, Json, List, Map, Object]
};

/// Lets types with a derived encoding contain a reason, as the bytes of its message.
impl Serialize for Reason {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        ReasonProto::from(self.clone()).encode_to_vec().serialize(out)
    }
}

impl<'de> Deserialize<'de> for Reason {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Reason, D::Error> {
        let message = decode::<ReasonProto>(&Vec::deserialize(source)?);
        message.and_then(Reason::try_from).map_err(serde::de::Error::custom)
    }
}

impl From<Reason> for ReasonProto {
    fn from(reason: Reason) -> ReasonProto {
        let kind = match reason {
            Reason::MachineNotFound { machine } => ReasonKind::MachineNotFound(machine),
            Reason::InstanceNotFound { machine, id } => {
                ReasonKind::InstanceNotFound(InstanceNameProto { machine, id })
            }
            Reason::AlreadyExists { id } => ReasonKind::AlreadyExists(id),
            Reason::QuotaExceeded { used_bytes, quota_bytes } => {
                ReasonKind::QuotaExceeded(UsageProto { used: used_bytes, limit: quota_bytes })
            }
            Reason::StateLimit { state, max, group } => {
                ReasonKind::StateLimit(StateLimitProto { state, max, group })
            }
            Reason::UnknownEvent { event } => ReasonKind::UnknownEvent(event),
            Reason::UnknownState { to } => ReasonKind::UnknownState(to),
            Reason::NotHandled { state, event } => {
                ReasonKind::NotHandled(NotHandledProto { state, event })
            }
            Reason::NoPath { state, to } => ReasonKind::NoPath(NoPathProto { state, to }),
            Reason::Final { state } => ReasonKind::Final(state),
            Reason::Conflict { expected_state, expected_revision, state, revision } => {
                ReasonKind::Conflict(ConflictProto {
                    expected_state,
                    expected_revision,
                    state,
                    revision,
                })
            }
            Reason::Malformed => ReasonKind::Malformed(()),
            Reason::TooLarge => ReasonKind::TooLarge(()),
            Reason::MissingRole { event, roles } => {
                ReasonKind::MissingRole(MissingRoleProto { event, roles })
            }
            Reason::GuardFalse { event, guard } => {
                ReasonKind::GuardFalse(GuardFalseProto { event, guard })
            }
            Reason::InvalidCondition { condition } => ReasonKind::InvalidCondition(condition),
            Reason::NotFinal { state } => ReasonKind::NotFinal(state),
            Reason::InUse { instances } => ReasonKind::InUse(instances),
            Reason::UnknownCursor => ReasonKind::UnknownCursor(()),
            Reason::Unsettled { state } => ReasonKind::Unsettled(state),
            Reason::OverBudget => ReasonKind::OverBudget(()),
            Reason::TaskNotFound { task } => ReasonKind::TaskNotFound(task),
            Reason::OutputTooLarge { bytes } => ReasonKind::OutputTooLarge(bytes),
            Reason::InvalidSchedule { expression, schedule } => {
                ReasonKind::InvalidSchedule(InvalidValueProto { expression, value: schedule })
            }
            Reason::UnknownTimeZone { expression, zone } => {
                ReasonKind::UnknownTimeZone(InvalidValueProto { expression, value: zone })
            }
            Reason::LeaseLost => ReasonKind::LeaseLost(()),
            Reason::EtagChanged => ReasonKind::EtagChanged(()),
            Reason::NotLatestVersion { latest } => ReasonKind::NotLatestVersion(latest),
            Reason::Signature(error) => ReasonKind::Signature(error as u32),
            Reason::InvalidField { source, error } => {
                ReasonKind::InvalidField(InvalidFieldProto::new(source, error))
            }
            Reason::Expression { text, error } => ReasonKind::Expression(ExpressionProto {
                text,
                at: error.at as u64,
                kind: error.kind as u32,
            }),
        };
        ReasonProto { kind: Some(kind) }
    }
}

impl TryFrom<ReasonProto> for Reason {
    type Error = DecodeError;

    fn try_from(reason: ReasonProto) -> Result<Reason, DecodeError> {
        Ok(match required(reason.kind, "rejection reason")? {
            ReasonKind::MachineNotFound(machine) => Reason::MachineNotFound { machine },
            ReasonKind::InstanceNotFound(InstanceNameProto { machine, id }) => {
                Reason::InstanceNotFound { machine, id }
            }
            ReasonKind::AlreadyExists(id) => Reason::AlreadyExists { id },
            ReasonKind::QuotaExceeded(UsageProto { used, limit }) => {
                Reason::QuotaExceeded { used_bytes: used, quota_bytes: limit }
            }
            ReasonKind::StateLimit(StateLimitProto { state, max, group }) => {
                Reason::StateLimit { state, max, group }
            }
            ReasonKind::UnknownEvent(event) => Reason::UnknownEvent { event },
            ReasonKind::UnknownState(to) => Reason::UnknownState { to },
            ReasonKind::NotHandled(NotHandledProto { state, event }) => {
                Reason::NotHandled { state, event }
            }
            ReasonKind::NoPath(NoPathProto { state, to }) => Reason::NoPath { state, to },
            ReasonKind::Final(state) => Reason::Final { state },
            ReasonKind::Conflict(ConflictProto {
                expected_state,
                expected_revision,
                state,
                revision,
            }) => Reason::Conflict { expected_state, expected_revision, state, revision },
            ReasonKind::Malformed(()) => Reason::Malformed,
            ReasonKind::TooLarge(()) => Reason::TooLarge,
            ReasonKind::MissingRole(MissingRoleProto { event, roles }) => {
                Reason::MissingRole { event, roles }
            }
            ReasonKind::GuardFalse(GuardFalseProto { event, guard }) => {
                Reason::GuardFalse { event, guard }
            }
            ReasonKind::InvalidCondition(condition) => Reason::InvalidCondition { condition },
            ReasonKind::NotFinal(state) => Reason::NotFinal { state },
            ReasonKind::InUse(instances) => Reason::InUse { instances },
            ReasonKind::UnknownCursor(()) => Reason::UnknownCursor,
            ReasonKind::Unsettled(state) => Reason::Unsettled { state },
            ReasonKind::OverBudget(()) => Reason::OverBudget,
            ReasonKind::TaskNotFound(task) => Reason::TaskNotFound { task },
            ReasonKind::OutputTooLarge(bytes) => Reason::OutputTooLarge { bytes },
            ReasonKind::InvalidSchedule(InvalidValueProto { expression, value: schedule }) => {
                Reason::InvalidSchedule { expression, schedule }
            }
            ReasonKind::UnknownTimeZone(InvalidValueProto { expression, value: zone }) => {
                Reason::UnknownTimeZone { expression, zone }
            }
            ReasonKind::LeaseLost(()) => Reason::LeaseLost,
            ReasonKind::EtagChanged(()) => Reason::EtagChanged,
            ReasonKind::NotLatestVersion(latest) => Reason::NotLatestVersion { latest },
            ReasonKind::Signature(number) => {
                Reason::Signature(variant(&SIGNATURE_ERRORS, number, "signature error")?)
            }
            ReasonKind::InvalidField(invalid) => invalid.into_reason()?,
            ReasonKind::Expression(ExpressionProto { text, at, kind }) => {
                let at = required(
                    Some(size(at)?).filter(|at| *at <= text.len()),
                    "position in expression",
                )?;
                Reason::Expression {
                    text,
                    error: EvalError { at, kind: variant(&EVAL_ERRORS, kind, "evaluation error")? },
                }
            }
        })
    }
}

impl InvalidFieldProto {
    fn new(source: FieldSource, error: FieldError) -> InvalidFieldProto {
        let source = match source {
            FieldSource::Context => SourceKind::Context(()),
            FieldSource::Assignment => SourceKind::Assignment(()),
            FieldSource::Migration => SourceKind::Migration(()),
            FieldSource::Payload { event } => SourceKind::Payload(event),
        };
        let constraint = match error.kind {
            FieldErrorKind::Missing(kind) => ConstraintKind::Missing(kind as u32),
            FieldErrorKind::WrongType(kind) => ConstraintKind::WrongType(kind as u32),
            FieldErrorKind::Unknown => ConstraintKind::Unknown(()),
            FieldErrorKind::ContextTooLarge => ConstraintKind::ContextTooLarge(()),
            FieldErrorKind::NotListed(values) => ConstraintKind::NotListed(values),
            FieldErrorKind::TooDeep => ConstraintKind::TooDeep(()),
            FieldErrorKind::ReservedKey => ConstraintKind::ReservedKey(()),
            FieldErrorKind::TooSmall(limit) => ConstraintKind::TooSmall(limit),
            FieldErrorKind::TooLarge(limit) => ConstraintKind::TooLarge(limit),
            FieldErrorKind::TooLong(limit) => ConstraintKind::TooLong(limit),
            FieldErrorKind::TooManyItems(limit) => ConstraintKind::TooManyItems(limit),
        };
        InvalidFieldProto { field: error.field, source: Some(source), constraint: Some(constraint) }
    }

    fn into_reason(self) -> Result<Reason, DecodeError> {
        let source = match required(self.source, "field source")? {
            SourceKind::Context(()) => FieldSource::Context,
            SourceKind::Assignment(()) => FieldSource::Assignment,
            SourceKind::Migration(()) => FieldSource::Migration,
            SourceKind::Payload(event) => FieldSource::Payload { event },
        };
        let kind = match required(self.constraint, "field constraint")? {
            ConstraintKind::Missing(kind) => {
                FieldErrorKind::Missing(variant(&TYPES, kind, "type")?)
            }
            ConstraintKind::WrongType(kind) => {
                FieldErrorKind::WrongType(variant(&TYPES, kind, "type")?)
            }
            ConstraintKind::Unknown(()) => FieldErrorKind::Unknown,
            ConstraintKind::ContextTooLarge(()) => FieldErrorKind::ContextTooLarge,
            ConstraintKind::NotListed(values) => FieldErrorKind::NotListed(values),
            ConstraintKind::TooDeep(()) => FieldErrorKind::TooDeep,
            ConstraintKind::ReservedKey(()) => FieldErrorKind::ReservedKey,
            ConstraintKind::TooSmall(limit) => FieldErrorKind::TooSmall(limit),
            ConstraintKind::TooLarge(limit) => FieldErrorKind::TooLarge(limit),
            ConstraintKind::TooLong(limit) => FieldErrorKind::TooLong(limit),
            ConstraintKind::TooManyItems(limit) => FieldErrorKind::TooManyItems(limit),
        };
        Ok(Reason::InvalidField { source, error: FieldError { field: self.field, kind } })
    }
}
