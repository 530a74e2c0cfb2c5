//! The results of the checks between definitions.

use std::sync::Arc;

use crate::expr::field::compare::{ITEMS, Mismatch};

/// The way in which two definitions meet.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Contact {
    /// A parent gives a child its context.
    Input,
    /// A child gives its parent an output.
    Output,
    /// A parent cancels a child with this event.
    Cancel(Arc<str>),
    /// An instance sends this event.
    Message(Arc<str>),
    /// A message with this event creates its receiver.
    Create(Arc<str>),
    /// The same workers run this task for both versions.
    Task(Arc<str>),
    /// The instances of both versions share the declaration of this stream.
    Stream(Arc<str>),
    /// The instances of the first version migrate to the second, and share its limits until then.
    Migration,
}

/// What an incompatibility does at run time.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Effect {
    /// The work fails.
    Fails,
    /// The work fails for some values, and the definitions do not show whether these occur.
    MayFail,
    /// A cancellation fails, but only an operator can cause one.
    FailsForOperators,
    /// The work continues without a field.
    LeftOut,
}

/// Something that a definition expects of another, and that the other does not promise.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[non_exhaustive]
pub struct Incompatibility {
    /// The key of the state or the task, as in `states.Shipping.invoke`.
    pub path: String,
    /// What is wrong, in one line.
    pub message: String,
    /// How to fix it, if both definitions can still be edited.
    pub hint: String,
    /// What it does at run time.
    pub effect: Effect,
    /// What stays the same if two other versions have the same incompatibility.
    pub cause: Cause,
}

/// Identifies an incompatibility, whichever state it is in.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Cause {
    /// Where the definitions meet.
    pub contact: Contact,
    /// The path of the field, as in `lines[].sku`, if the incompatibility is about one.
    pub field: Option<String>,
    /// Is only compared, so its wording does not affect what `apply` does.
    pub(super) detail: String,
}

impl Incompatibility {
    /// Describes a failure that is not about a field.
    pub fn new(path: &str, contact: Contact, message: String, hint: &str) -> Incompatibility {
        let cause = Cause { contact, field: None, detail: message.clone() };
        Incompatibility {
            path: path.into(),
            message,
            hint: hint.into(),
            effect: Effect::Fails,
            cause,
        }
    }

    /// Describes a mismatch among the fields that `what` names.
    pub(super) fn of_field(
        path: &str,
        contact: Contact,
        what: &str,
        names: &[String],
        mismatch: &Mismatch,
    ) -> Incompatibility {
        let field = field_name(names);
        let (effect, message, hint) = match mismatch {
            Mismatch::Unknown => (
                Effect::Fails,
                format!("{what} has no field {field:?}"),
                "declare it there, or remove it here",
            ),
            Mismatch::Missing => (
                Effect::Fails,
                format!("{what} requires the field {field:?}"),
                "supply it, or make it optional",
            ),
            Mismatch::WrongType { expected, found } => (
                Effect::Fails,
                format!("{field:?} is {expected} in {what}, but gets {found}"),
                "use the same type in both machines, or convert the value",
            ),
            Mismatch::Invalid { value, constraint } => (
                Effect::Fails,
                format!("{field:?} in {what} {constraint}, but can get {value}"),
                "allow the value there, or do not pass it",
            ),
            Mismatch::MayBeUnset => (
                Effect::MayFail,
                format!("{what} requires the field {field:?}, but its value may not be set"),
                "make it optional, give its source a default, or write `has(x) ? x : ...`",
            ),
            Mismatch::MayViolate { constraint, .. } => (
                Effect::MayFail,
                format!("{field:?} in {what} {constraint}, but its source has no such limit"),
                "copy it from a field with the same constraint, or relax the constraint",
            ),
        };
        // A value that fails already fails no worse under another constraint.
        let detail = if let Mismatch::Invalid { value, .. } = mismatch {
            value.clone()
        } else {
            format!("{mismatch:?}")
        };
        let cause = Cause { contact, field: Some(field), detail };
        Incompatibility { path: path.into(), message, hint: hint.into(), effect, cause }
    }
}

/// Spells the path of a field, as in `lines[].sku`.
pub(super) fn field_name(names: &[String]) -> String {
    names.join(".").replace(&format!(".{ITEMS}"), ITEMS)
}
