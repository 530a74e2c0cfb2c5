//! The reasons for rejections, as structured data. Reasons are part of the replicated state, which must be identical on all nodes.
//! Message texts may differ between releases, so each node builds the message only when it answers a client.

use quorate_api::outcome::RejectionCode;
use quorate_replica::state_machine::DecodeError;

use crate::check_error::CheckError;
use crate::expression::{EvalError, EvalErrorKind, Expression};
use crate::fields::{FieldError, FieldErrorKind};
use crate::signed::SignatureError;
use crate::wire::{Fields, Writer, fail};
use crate::wording::quoted;

/// The reason for a rejection.
///
/// Some variants have a field `close`: the most similar existing name, for a "did you mean" hint.
/// The name is part of the replicated state, so a change of the similarity algorithm needs a new feature level.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reason {
    /// No machine has this name.
    MachineNotFound {
        /// The requested machine name.
        machine: String,
        /// An existing machine name that is similar to the requested name, for a "did you mean" hint.
        close: Option<String>,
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
    /// The registry has reached its limit of instances.
    InstanceLimit {
        /// The number of instances.
        instances: u64,
        /// The maximum number of instances.
        max_instances: u64,
    },
    /// No state of the machine handles the event.
    UnknownEvent {
        /// The name of the proposed event.
        event: String,
        /// An existing event name that is similar to the proposed name, for a "did you mean" hint.
        close: Option<String>,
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
        /// An existing state whose name is similar to the requested name, for a "did you mean" hint.
        close: Option<String>,
    },
    /// The current state is final.
    Final {
        /// The current state of the instance.
        state: String,
    },
    /// The state or the revision is not the expected one.
    Conflict {
        /// The state that the caller expected. Set only if the instance is in a different state.
        expected_state: Option<String>,
        /// The revision that the caller expected. Set only if the instance has a different revision.
        expected_revision: Option<u64>,
        /// The current state of the instance.
        state: String,
        /// The current revision of the instance.
        revision: u64,
    },
    /// The command is invalid. The caller should have checked it with [`Command::check`](crate::Command::check).
    Malformed,
    /// The command is too large. The caller should have checked it with [`Command::check`](crate::Command::check).
    TooLarge,
    /// A signed proposal failed verification.
    Signature(SignatureError),
    /// A value violates the declaration of its field.
    InvalidField {
        /// Where the invalid value occurred: in a context or in a payload.
        of: FieldSource,
        /// The name of the field, and the reason why its value is invalid.
        misfit: FieldError,
    },
    /// The caller has none of the roles of the transition.
    MissingRole {
        /// The name of the proposed event.
        event: String,
        /// The roles that may make the transition, separated by commas.
        roles: String,
    },
    /// The guard of the transition is false.
    GuardFalse {
        /// The name of the proposed event.
        event: String,
        /// The source text of the guard.
        guard: String,
    },
    /// The evaluation of an expression failed.
    Expression {
        /// The source text of the expression.
        text: String,
        /// The byte offset of the failed operation in the expression.
        at: u64,
        /// The reason why the evaluation failed.
        error: EvalErrorKind,
    },
    /// The `where` expression of a `Take` command is invalid.
    InvalidCondition {
        /// The error message.
        what: String,
    },
    /// The state has as many instances as its limit allows.
    StateLimit {
        /// The state that already has its maximum number of instances.
        state: String,
        /// The maximum number of instances in the state.
        max: u64,
        /// The value of the `limit.per` field for which the limit is reached, as JSON; `null` if the limit counts all instances.
        group: String,
    },
    /// The instance cannot be deleted, because its state is not final.
    NotFinal {
        /// The current state of the instance.
        state: String,
    },
    /// The instances and definitions have reached the memory limit.
    MemoryLimit {
        /// The estimated memory of all instances and definitions, in bytes.
        bytes: u64,
        /// The memory limit, in bytes.
        max_bytes: u64,
    },
    /// The machine cannot be deleted, because it still has instances.
    InUse {
        /// The number of instances.
        instances: u64,
    },
    /// The command needs more work than one log entry may take.
    OverBudget,
    /// A reserved code, which this version never produces.
    Other(RejectionCode),
}

/// Where an invalid field value occurred. The log stores variants by number, so add new variants at the end.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum FieldSource {
    /// The context of a new instance.
    Context,
    /// The payload of an event.
    Payload,
    /// The context (the data fields) of an instance after a transition.
    Assignment,
    /// The context (the data fields) of an instance after its migration to another version of the definition.
    Migration,
}

impl FieldSource {
    const ALL: [FieldSource; 4] =
        [FieldSource::Context, FieldSource::Payload, FieldSource::Assignment, FieldSource::Migration];
}

impl Reason {
    /// The rejection for a command that fails `Command::check`.
    pub(crate) fn invalid(error: &CheckError) -> Reason {
        match error {
            CheckError::Malformed { .. } => Reason::Malformed,
            CheckError::TooLarge { .. } => Reason::TooLarge,
        }
    }

    /// The rejection for an expression whose evaluation failed.
    pub(crate) fn eval_failed(expression: &Expression, EvalError { at, error }: EvalError) -> Reason {
        Reason::Expression { text: expression.text.to_string(), at: at as u64, error }
    }

    /// The rejection code that clients see for this reason.
    pub fn code(&self) -> RejectionCode {
        match self {
            Reason::MachineNotFound { .. } => RejectionCode::MachineNotFound,
            Reason::InstanceNotFound { .. } => RejectionCode::InstanceNotFound,
            Reason::AlreadyExists { .. } => RejectionCode::AlreadyExists,
            Reason::InstanceLimit { .. } | Reason::MemoryLimit { .. } | Reason::StateLimit { .. } => {
                RejectionCode::LimitReached
            }
            Reason::UnknownEvent { .. } => RejectionCode::UnknownEvent,
            Reason::NotHandled { .. } | Reason::NoPath { .. } | Reason::UnknownState { .. } => {
                RejectionCode::NoTransition
            }
            Reason::Final { .. } => RejectionCode::Final,
            Reason::Conflict { .. } => RejectionCode::Conflict,
            Reason::Malformed => RejectionCode::PayloadInvalid,
            Reason::TooLarge => RejectionCode::TooLarge,
            Reason::Signature(_) | Reason::MissingRole { .. } => RejectionCode::Forbidden,
            Reason::InvalidField { of: FieldSource::Assignment | FieldSource::Migration, .. } => {
                RejectionCode::InvariantViolated
            }
            Reason::InvalidField { .. } | Reason::InvalidCondition { .. } => RejectionCode::PayloadInvalid,
            Reason::NotFinal { .. } | Reason::InUse { .. } => RejectionCode::Conflict,
            Reason::Expression { error: EvalErrorKind::Cost, .. } | Reason::OverBudget => {
                RejectionCode::CostExceeded
            }
            Reason::GuardFalse { .. } | Reason::Expression { .. } => RejectionCode::GuardFailed,
            Reason::Other(code) => *code,
        }
    }

    /// The human-readable message of the rejection.
    pub fn detail(&self) -> String {
        match self {
            Reason::MachineNotFound { machine, close } => {
                format!("no machine is called {}{}", quoted(machine), hint(close.as_deref()))
            }
            Reason::InstanceNotFound { machine, id } => {
                format!("machine {machine:?} has no instance {}", quoted(id))
            }
            Reason::AlreadyExists { id } => format!("instance {} exists already", quoted(id)),
            Reason::InstanceLimit { instances, max_instances } => {
                format!("the cluster has {}, the limit is {max_instances}", counted(*instances))
            }
            Reason::UnknownEvent { event, close } => {
                format!("no state handles event {}{}", quoted(event), hint(close.as_deref()))
            }
            Reason::NotHandled { state, event } => format!("state {state:?} does not handle event {event:?}"),
            Reason::NoPath { state, to } => format!("no event leads from state {state:?} to {to:?}"),
            Reason::UnknownState { to, close } => {
                format!("the machine has no state {}{}", quoted(to), hint(close.as_deref()))
            }
            Reason::Final { state } => format!("state {state:?} is final: no event leads out of it"),
            Reason::Conflict { expected_state, expected_revision, state, revision } => {
                conflict(expected_state.as_deref(), *expected_revision, state, *revision)
            }
            Reason::Malformed => "the command is invalid: it was not checked before it was proposed".into(),
            Reason::TooLarge => "the command is too large: it was not checked before it was proposed".into(),
            Reason::Signature(error) => error.to_string(),
            Reason::InvalidField { of, misfit } => match of {
                FieldSource::Context => {
                    format!("the field {} of the context {misfit}", quoted(&misfit.field))
                }
                FieldSource::Payload => format!("the field {} of the data {misfit}", quoted(&misfit.field)),
                FieldSource::Assignment => {
                    format!("after the transition ctx.{} would be invalid: it {misfit}", misfit.field)
                }
                FieldSource::Migration => {
                    format!("after the migration ctx.{} would be invalid: it {misfit}", misfit.field)
                }
            },
            Reason::MemoryLimit { bytes, max_bytes } => {
                format!("instances and definitions take {bytes} bytes, the limit is {max_bytes}")
            }
            Reason::InUse { instances } => format!("the machine has {}", counted(*instances)),
            Reason::InvalidCondition { what } => format!("where: {what}"),
            Reason::StateLimit { state, max, group } => {
                let group = if group == "null" { String::new() } else { format!(" for {group}") };
                format!("state {state:?} has its limit of {}{group}", counted(*max))
            }
            Reason::NotFinal { state } => {
                format!("state {state:?} is not final, so the instance is still in use")
            }
            Reason::MissingRole { event, roles } => format!("event {event:?} needs one of the roles {roles}"),
            Reason::GuardFalse { event, guard } => format!("the guard of event {event:?} is false: {guard}"),
            Reason::Expression { text, at, error } => {
                format!("{error}, at character {} of {}", at + 1, quoted(text))
            }
            Reason::OverBudget => {
                "the command takes too much work: it tries too many events, instances or versions".to_owned()
            }
            Reason::Other(code) => format!("rejected with the code {}", code.as_str()),
        }
    }

    /// Encodes this rejection reason into a reply. Field 3 holds the rejection code, field 4 the enum variant, and fields 9 to 12 the variant's values.
    pub(crate) fn encode(&self, writer: &mut Writer<'_>) {
        writer.bytes(3, &[self.code().number()]);
        match self {
            Reason::MachineNotFound { machine, close } => put(writer, 0, [Some(machine), close.as_ref()]),
            Reason::InstanceNotFound { machine, id } => put(writer, 1, [Some(machine), Some(id)]),
            Reason::AlreadyExists { id } => put(writer, 2, [Some(id), None]),
            Reason::InstanceLimit { instances, max_instances } => {
                put(writer, 3, [None, None]).number(11, *instances).number(12, *max_instances)
            }
            Reason::UnknownEvent { event, close } => put(writer, 4, [Some(event), close.as_ref()]),
            Reason::NotHandled { state, event } => put(writer, 5, [Some(state), Some(event)]),
            Reason::NoPath { state, to } => put(writer, 6, [Some(state), Some(to)]),
            Reason::UnknownState { to, close } => put(writer, 7, [Some(to), close.as_ref()]),
            Reason::Final { state } => put(writer, 8, [Some(state), None]),
            Reason::Conflict { expected_state, expected_revision, state, revision } => {
                let writer = put(writer, 9, [Some(state), expected_state.as_ref()]).number(11, *revision);
                match expected_revision {
                    Some(expected) => writer.number(12, *expected),
                    None => writer,
                }
            }
            Reason::Malformed => put(writer, 10, [None, None]),
            Reason::TooLarge => put(writer, 11, [None, None]),
            Reason::Other(_) => put(writer, 12, [None, None]),
            Reason::Signature(error) => put(writer, 13, [None, None]).number(11, *error as u64),
            Reason::InvalidField { of, misfit: FieldError { field, error, expected } } => {
                let writer = put(writer, 14, [Some(field), expected.as_ref()]);
                writer.number(11, *of as u64).number(12, *error as u64)
            }
            Reason::MemoryLimit { bytes, max_bytes } => {
                put(writer, 21, [None, None]).number(11, *bytes).number(12, *max_bytes)
            }
            Reason::InUse { instances } => put(writer, 22, [None, None]).number(11, *instances),
            Reason::OverBudget => put(writer, 23, [None, None]),
            Reason::InvalidCondition { what } => put(writer, 18, [Some(what), None]),
            Reason::NotFinal { state } => put(writer, 19, [Some(state), None]),
            Reason::StateLimit { state, max, group } => {
                put(writer, 20, [Some(state), Some(group)]).number(11, *max)
            }
            Reason::MissingRole { event, roles } => put(writer, 15, [Some(event), Some(roles)]),
            Reason::GuardFalse { event, guard } => put(writer, 16, [Some(event), Some(guard)]),
            Reason::Expression { text, at, error } => {
                put(writer, 17, [Some(text), None]).number(11, *at).number(12, *error as u64)
            }
        };
    }

    /// Decodes the reason for a rejection from the fields of an encoded reply.
    pub(crate) fn decode(fields: &mut Fields<'_>) -> Result<Reason, DecodeError> {
        let code = match fields.bytes(3)? {
            [byte] => RejectionCode::from_number(*byte),
            _ => None,
        };
        let code = code.ok_or_else(|| fail("a rejection that is not known to this version"))?;
        let reason = match fields.number(4)? {
            0 => Reason::MachineNotFound { machine: fields.string(9)?, close: fields.optional_string(10)? },
            1 => Reason::InstanceNotFound { machine: fields.string(9)?, id: fields.string(10)? },
            2 => Reason::AlreadyExists { id: fields.string(9)? },
            3 => Reason::InstanceLimit { instances: fields.number(11)?, max_instances: fields.number(12)? },
            4 => Reason::UnknownEvent { event: fields.string(9)?, close: fields.optional_string(10)? },
            5 => Reason::NotHandled { state: fields.string(9)?, event: fields.string(10)? },
            6 => Reason::NoPath { state: fields.string(9)?, to: fields.string(10)? },
            7 => Reason::UnknownState { to: fields.string(9)?, close: fields.optional_string(10)? },
            8 => Reason::Final { state: fields.string(9)? },
            9 => Reason::Conflict {
                state: fields.string(9)?,
                expected_state: fields.optional_string(10)?,
                revision: fields.number(11)?,
                expected_revision: fields.optional_number(12)?,
            },
            10 => Reason::Malformed,
            11 => Reason::TooLarge,
            12 => Reason::Other(code),
            13 => Reason::Signature(SignatureError::from_number(fields.number(11)?)?),
            14 => Reason::InvalidField {
                of: numbered(&FieldSource::ALL, fields.number(11)?)?,
                misfit: FieldError {
                    field: fields.string(9)?,
                    error: numbered(&FieldErrorKind::ALL, fields.number(12)?)?,
                    expected: fields.optional_string(10)?,
                },
            },
            15 => Reason::MissingRole { event: fields.string(9)?, roles: fields.string(10)? },
            16 => Reason::GuardFalse { event: fields.string(9)?, guard: fields.string(10)? },
            17 => Reason::Expression {
                text: fields.string(9)?,
                at: fields.number(11)?,
                error: numbered(&EvalErrorKind::ALL, fields.number(12)?)?,
            },
            18 => Reason::InvalidCondition { what: fields.string(9)? },
            19 => Reason::NotFinal { state: fields.string(9)? },
            20 => Reason::StateLimit {
                state: fields.string(9)?,
                max: fields.number(11)?,
                group: fields.string(10)?,
            },
            21 => Reason::MemoryLimit { bytes: fields.number(11)?, max_bytes: fields.number(12)? },
            22 => Reason::InUse { instances: fields.number(11)? },
            23 => Reason::OverBudget,
            other => return Err(fail(format!("reason {other} of a rejection is not known to this version"))),
        };
        if reason.code() == code {
            Ok(reason)
        } else {
            Err(fail("the code and the reason of a rejection differ"))
        }
    }
}

/// Decodes an enum variant from its position `number` in the list `all`. Fails if the number is out of range.
fn numbered<T: Copy>(all: &[T], number: u64) -> Result<T, DecodeError> {
    let found = usize::try_from(number).ok().and_then(|place| all.get(place));
    found.copied().ok_or_else(|| fail("a part of a rejection is not known to this version"))
}

/// Encodes the common part of a rejection reason. The variant number `kind` becomes field 4 of the encoded reply, and the optional `names` become
/// fields 9 and 10.
fn put<'a, 'b>(writer: &'a mut Writer<'b>, kind: u64, names: [Option<&String>; 2]) -> &'a mut Writer<'b> {
    writer.number(4, kind);
    for (field, name) in [9, 10].into_iter().zip(names) {
        if let Some(name) = name {
            writer.text(field, name);
        }
    }
    writer
}

fn counted(instances: u64) -> String {
    format!("{instances} instance{}", if instances == 1 { "" } else { "s" })
}

fn hint(close: Option<&str>) -> String {
    close.map(|close| format!("; did you mean {close:?}?")).unwrap_or_default()
}

fn conflict(
    expected_state: Option<&str>,
    expected_revision: Option<u64>,
    state: &str,
    revision: u64,
) -> String {
    match (expected_state, expected_revision) {
        (None, None) => "the instance is not in the expected state".into(),
        (Some(expected), None) => format!("expected state {}, found {state:?}", quoted(expected)),
        (None, Some(expected)) => format!("expected revision {expected}, found {revision}"),
        (Some(expected_state), Some(expected)) => {
            let expected_state = quoted(expected_state);
            format!(
                "expected state {expected_state} at revision {expected}, found {state:?} at revision {revision}"
            )
        }
    }
}
