//! The context that all generated machines share, and the guards and assignments on it.

use std::ops::{Index, IndexMut};

use serde_json::{Value, json};

use super::chart::{STREAM, state_name};

/// A field of the context.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Field {
    /// A string that ends in a number.
    Owner,
    /// At most [`MAX_TRIES`], so that it can be swapped with `Tries`.
    Priority,
    /// Optional.
    Account,
    /// Optional. A time in milliseconds since the Unix epoch.
    Due,
    /// An assignment fails if it exceeds [`MAX_TRIES`].
    Tries,
    /// [`Assignment::Mark`] appends a digit to it, so it shows the order of assignments.
    Trail,
    /// An assignment fails if it exceeds [`MAX_SPENT`], which ends loops of messages and invocations.
    Spent,
    /// The length of the stream. It is not in the real context, but expressions read it in the same way.
    Length,
}

pub(crate) const FIELDS: [Field; 8] = [
    Field::Owner,
    Field::Priority,
    Field::Account,
    Field::Due,
    Field::Tries,
    Field::Trail,
    Field::Spent,
    Field::Length,
];
pub(crate) const INHERITED: [Field; 4] =
    [Field::Owner, Field::Priority, Field::Trail, Field::Spent];
pub(crate) const MAX_TRIES: u64 = 3;
/// The most items of a `forEach`, which is the longest value of the field `list`.
pub(crate) const MAX_FAN_OUT: u64 = 6;
/// The one error code that guards ask for.
pub(crate) const DECLINED: &str = "declined";
const TRAIL_MODULUS: u64 = 1_000_003;
const MAX_SPENT: u64 = 12;

/// An expression for the id of the child with this input. Clients create only the first of these ids.
pub(crate) fn child_id_text(input: &str) -> String {
    format!("string(({input}) % 5 + 5)")
}

/// The fields of payloads and of the items of streams. The `text` is for the journal and for large
/// data.
pub(crate) fn payload_declaration() -> Value {
    json!({ "value": { "type": "int" }, "text": { "type": "string", "default": "" } })
}

impl Field {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Field::Owner => "owner",
            Field::Priority => "priority",
            Field::Account => "account",
            Field::Due => "due",
            Field::Tries => "tries",
            Field::Trail => "trail",
            Field::Spent => "spent",
            Field::Length => "length",
        }
    }

    /// The field in an expression.
    pub(crate) fn reference(self) -> String {
        if self == Field::Length {
            return format!("streams.{STREAM}.length");
        }
        format!("ctx.{}", self.name())
    }

    /// A value of the field. As text, it is also a literal in an expression.
    pub(crate) fn to_json(self, value: Option<u64>) -> Value {
        match value {
            Some(number) if self == Field::Owner => json!(format!("owner {number}")),
            Some(_) | None => json!(value),
        }
    }
}

/// The value of each field; `None` if it is not set.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Context([Option<u64>; FIELDS.len()]);

impl Context {
    /// The `context` of a definition. Only [extras](super::extras) change `text` and `list`.
    pub(crate) fn declaration() -> Value {
        json!({
            "owner": { "type": "string", "default": "owner 0" },
            "priority": { "type": "int", "default": 0 },
            "account": { "type": "int", "optional": true },
            "due": { "type": "int", "optional": true },
            "tries": { "type": "int", "default": 0, "max": MAX_TRIES },
            "trail": { "type": "int", "default": 0 },
            "spent": { "type": "int", "default": 0, "max": MAX_SPENT },
            "text": { "type": "string", "default": "" },
            "list": { "type": "list", "items": "int", "default": [1, 2], "maxLength": MAX_FAN_OUT },
        })
    }

    /// The fields that are set, as a JSON object.
    pub(crate) fn to_json(self) -> Value {
        let set = FIELDS.into_iter().filter(|field| self[*field].is_some());
        set.map(|field| (field.name(), field.to_json(self[field]))).collect()
    }

    /// An expression for the item at `position` in an `append`.
    pub(crate) fn item_text(position: u64) -> String {
        let value = format!("ctx.trail * 1000 + {} * 10 + {position}", Field::Length.reference());
        format!("{{'value': {value}, 'text': ctx.text}}")
    }

    /// A table of expressions for what an instance passes on to one that it creates.
    pub(crate) fn inherited_json() -> Value {
        INHERITED.into_iter().map(|field| (field.name(), field.reference())).collect()
    }
}

impl Index<Field> for Context {
    type Output = Option<u64>;

    fn index(&self, field: Field) -> &Option<u64> {
        &self.0[field as usize]
    }
}

impl IndexMut<Field> for Context {
    fn index_mut(&mut self, field: Field) -> &mut Option<u64> {
        &mut self.0[field as usize]
    }
}

/// A guard of a transition, or the condition of a command or a query.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Guard {
    Equals(Field, u64),
    /// It fails to evaluate if the field is not set.
    Below(Field, u64),
    /// The trail is a multiple of this number, which is as good as a random choice.
    TrailDivides(u64),
    /// The state with this [number](super::chart::state_name) is active.
    In(u64),
    /// The `value` in the payload of the event is above this number.
    PayloadAbove(u64),
    /// The same for the output of a task.
    OutputAbove(u64),
    /// The error of a task has the code [`DECLINED`].
    Declined,
}

/// The conditions of bulk operations and of queries. An index can answer the equalities.
pub(crate) const CONDITIONS: [Guard; 7] = [
    Guard::Below(Field::Tries, 1),
    Guard::Equals(Field::Owner, 0),
    Guard::Equals(Field::Owner, 1),
    Guard::Equals(Field::Priority, 0),
    Guard::Equals(Field::Priority, 1),
    Guard::Equals(Field::Account, 0),
    Guard::Equals(Field::Tries, 0),
];

impl Guard {
    pub(crate) fn text(self) -> String {
        match self {
            Guard::Equals(field, value) => {
                format!("{} == {}", field.reference(), field.to_json(Some(value)))
            }
            Guard::Below(field, bound) => format!("{} < {bound}", field.reference()),
            Guard::TrailDivides(divisor) => format!("ctx.trail % {divisor} == 0"),
            Guard::In(number) => format!("stateIn('{}')", state_name(number)),
            Guard::PayloadAbove(bound) => format!("event.value > {bound}"),
            Guard::OutputAbove(bound) => format!("event.output.value > {bound}"),
            Guard::Declined => format!("event.error.code == '{DECLINED}'"),
        }
    }
}

/// One table of assignments.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum Assignment {
    /// Appends this digit to the trail.
    Mark(u64),
    CountTry,
    Set(Field, Option<u64>),
    /// Swaps the priority and the tries, which works only if both read the old context.
    Swap,
    /// Sets the priority to the `value` in the payload of the event.
    CopyPayload,
    /// The same for the output of a task.
    CopyOutput,
    /// Sets the priority to the number of completed items of a `forEach`.
    CopyCompleted,
    /// Sets the trail to the milliseconds of a timer's deadline.
    CopyScheduled,
    /// Adds one to [`Field::Spent`].
    Spend,
}

impl Assignment {
    pub(crate) fn fields(self) -> Vec<Field> {
        match self {
            Assignment::Mark(_) | Assignment::CopyScheduled => vec![Field::Trail],
            Assignment::CountTry => vec![Field::Tries],
            Assignment::Set(field, _) => vec![field],
            Assignment::Swap => vec![Field::Priority, Field::Tries],
            Assignment::CopyPayload | Assignment::CopyOutput | Assignment::CopyCompleted => {
                vec![Field::Priority]
            }
            Assignment::Spend => vec![Field::Spent],
        }
    }

    pub(crate) fn to_json(self) -> Value {
        match self {
            Assignment::Mark(digit) => {
                json!({ "trail": format!("(ctx.trail * 10 + {digit}) % {TRAIL_MODULUS}") })
            }
            Assignment::CountTry => json!({ "tries": "ctx.tries + 1" }),
            Assignment::Set(field, value) => {
                json!({ field.name(): field.to_json(value).to_string() })
            }
            Assignment::Swap => json!({ "priority": "ctx.tries", "tries": "ctx.priority" }),
            Assignment::CopyPayload => json!({ "priority": "event.value" }),
            Assignment::CopyOutput => json!({ "priority": "event.output.value" }),
            Assignment::CopyCompleted => json!({ "priority": "event.completed" }),
            Assignment::CopyScheduled => json!({ "trail": "event.scheduled.getMilliseconds()" }),
            Assignment::Spend => json!({ "spent": "ctx.spent + 1" }),
        }
    }
}
