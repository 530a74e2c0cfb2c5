//! The outcomes of items, and the values that expressions read from them.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::expr::field::{self, Field, FieldError, FieldErrorKind, RunningSize};
use crate::expr::reads::Reads;
use crate::expr::{Data, Type};
use crate::foundation::meter::{FIELD_COST, Meter};
use crate::model::invocation::{Invocation, MAX_COLLECTED_ITEMS};
use crate::model::task::event::{ERROR_FIELDS, error_value, parse_output};
use crate::model::task::{OutputError, TaskEvent};

/// What became of the work of an item.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum OutcomeKind {
    /// The work never began.
    NotStarted,
    /// The worker or the child reported a failure.
    Failed,
    /// The work began, and nothing reported its end.
    Unknown,
    /// The worker or the child reported a success.
    Completed,
    /// The child accepted its cancel event, and has ended since.
    Cancelled,
    /// A task has certainly had no effect: its handler reported a permanent error on its own, and no
    /// other attempt has begun. Definitions read this as `Failed`, and it is not part of the order.
    Refused,
}

impl OutcomeKind {
    /// All outcomes that definitions tell apart, in ascending order.
    pub const ALL: [OutcomeKind; 5] =
        [Self::NotStarted, Self::Failed, Self::Unknown, Self::Completed, Self::Cancelled];

    /// Returns the name of the outcome in definitions, such as `not_started`.
    pub fn as_str(self) -> &'static str {
        match self {
            OutcomeKind::NotStarted => "not_started",
            OutcomeKind::Failed | OutcomeKind::Refused => "failed",
            OutcomeKind::Unknown => "unknown",
            OutcomeKind::Completed => "completed",
            OutcomeKind::Cancelled => "cancelled",
        }
    }
}

/// An item that has ended. It may have run under another version of the machine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ItemOutcome {
    /// The id of the task or the child. Empty if none was created.
    pub id: String,
    /// The position of the item in its invocation, from 0.
    pub index: u32,
    /// The value of `item`.
    pub item: Data,
    /// What became of the work.
    pub outcome: OutcomeKind,
    /// The JSON object that [`Invocation::accept_output`] returned.
    pub output: Option<String>,
    /// The code and the message of the failure.
    pub error: Option<(String, String)>,
}

impl ItemOutcome {
    /// Builds an object with the members that `declared` has.
    fn to_value(&self, declared: &Field, meter: &Meter) -> Result<Data, OutputError> {
        meter.charge(FIELD_COST * (1 + declared.members().len()));
        let mut members = Vec::new();
        for field in declared.members() {
            let value = match field.name.as_str() {
                "id" => Data::String(self.id.as_str().into()),
                "index" => Data::Int(self.index.into()),
                "item" => field.restore(self.item.clone(), meter)?,
                "outcome" => Data::String(self.outcome.as_str().into()),
                "output" => match &self.output {
                    Some(output) => stored_output(field, Some(output), meter)?,
                    None => Data::Null,
                },
                "error" => match &self.error {
                    Some((code, message)) => field.restore(error_value(code, message), meter)?,
                    None => Data::Null,
                },
                other => unreachable!("an outcome has no member {other}"),
            };
            if value != Data::Null {
                members.push((field.name.as_str().into(), value));
            }
        }
        Ok(Data::Map(members.into()))
    }
}

/// Reads an output that was accepted earlier. It already has the defaults of that time.
fn stored_output(
    declared: &Field,
    output: Option<&str>,
    meter: &Meter,
) -> Result<Data, OutputError> {
    Ok(declared.restore(parse_output(declared, output, meter)?, meter)?)
}

impl TaskEvent<'_> {
    /// Sets `event.input` to the JSON object `input`, if the handlers of a spawn read it.
    ///
    /// # Errors
    /// If the input is not compatible with this version.
    pub fn with_input(mut self, input: Option<&str>, meter: &Meter) -> Result<Self, OutputError> {
        if let Some(index) = field::position(self.fields, "input") {
            self.values[index] = stored_output(&self.fields[index], input, meter)?;
        }
        Ok(self)
    }
}

/// Declares the field `outcome`, with all kinds but one that cannot occur there.
pub(super) fn outcome_kinds(impossible: OutcomeKind) -> Field {
    let possible = OutcomeKind::ALL.into_iter().filter(|kind| *kind != impossible);
    let mut names: Vec<String> = possible.map(|kind| kind.as_str().to_owned()).collect();
    names.sort();
    Field::enumeration("outcome", names)
}

/// Declares the optional fields `error` and `output`.
pub(super) fn result_members(output: &Field) -> [Field; 2] {
    [ERROR_FIELDS[0].clone(), output.clone()].map(Field::into_optional)
}

/// A list of an event while its entries are collected.
struct Collector<'a> {
    list: &'a Field,
    /// The declaration of an entry, without the members that no expression reads.
    entry: Field,
    entries: Vec<Data>,
    size: RunningSize<'a>,
}

impl<'a> Collector<'a> {
    /// Starts the list `name` among the `fields` of an event. Returns `None` if it is not read.
    fn new(name: &str, fields: &'a [Field], reads: &Reads, meter: &Meter) -> Option<Self> {
        let list = &fields[field::position(fields, name)?];
        let entry = reads.member(name)?.items().narrow(list.item()?, meter).into_owned();
        Some(Collector { list, entry, entries: Vec::new(), size: RunningSize::default() })
    }

    fn push(&mut self, entry: Data, meter: &Meter) -> Result<(), FieldError> {
        if self.entries.len() == MAX_COLLECTED_ITEMS as usize {
            return Err(self.list.error(FieldErrorKind::TooManyItems(MAX_COLLECTED_ITEMS.into())));
        }
        meter.charge(entry.size_cost());
        self.entries.push(self.size.add(&self.list.name, entry)?);
        Ok(())
    }

    fn finish(self) -> Data {
        Data::List(self.entries.into())
    }
}

impl Invocation {
    /// Returns the event for `onDone`, given all `items` in order. They are consumed only if the
    /// event needs them.
    ///
    /// Without `forEach`, the event has the `output`. With it, the event has the two counts, and
    /// those parts of `outputs` and `outcomes` that an expression reads.
    ///
    /// # Errors
    /// If a value is incompatible with this version, if a list would have more than
    /// [`MAX_COLLECTED_ITEMS`] entries, or if the event would exceed 256 KiB.
    pub fn done_event(
        &self,
        completed: u32,
        failed: u32,
        items: &mut dyn Iterator<Item = ItemOutcome>,
        meter: &Meter,
    ) -> Result<TaskEvent<'_>, OutputError> {
        let values = if self.for_each.is_some() {
            self.collect(completed, failed, items, meter)?
        } else {
            let item = if self.output().is_empty() { None } else { items.next() };
            let output =
                stored_output(&self.output, item.and_then(|it| it.output).as_deref(), meter)?;
            self.input_field().map(|_| Data::Null).into_iter().chain([output]).collect()
        };
        field::check_size(&self.done_fields, &values)?;
        Ok(TaskEvent { name: Arc::clone(&self.done_name), fields: &self.done_fields, values })
    }

    fn collect(
        &self,
        completed: u32,
        failed: u32,
        items: &mut dyn Iterator<Item = ItemOutcome>,
        meter: &Meter,
    ) -> Result<Vec<Data>, OutputError> {
        let mut outcomes = Collector::new("outcomes", &self.done_fields, &self.done_reads, meter);
        let mut outputs = Collector::new("outputs", &self.done_fields, &self.done_reads, meter);
        if self.collects_results() {
            for item in items {
                if let Some(list) = &mut outcomes {
                    list.push(item.to_value(&list.entry, meter)?, meter)?;
                }
                if let Some(list) = &mut outputs {
                    list.push(stored_output(&list.entry, item.output.as_deref(), meter)?, meter)?;
                }
            }
        }
        let value = |field: &Field| match field.name.as_str() {
            "completed" => Data::Int(completed.into()),
            "failed" => Data::Int(failed.into()),
            "outcomes" => outcomes.take().map_or(Data::Null, Collector::finish),
            _ => outputs.take().map_or(Data::Null, Collector::finish),
        };
        Ok(self.done_fields.iter().map(value).collect())
    }

    /// Returns the declaration of `item`, or `None` without `forEach`.
    pub(super) fn item_field(&self) -> Option<&Field> {
        self.for_each.as_ref().and(self.variable_fields.iter().find(|field| field.name == "item"))
    }

    /// Declares the fields of `event` in `onDone`, sorted by name.
    pub(crate) fn declare_done_fields(&self) -> Vec<Field> {
        let Some(item) = self.item_field() else { return vec![self.output.clone()] };
        let [error, output] = result_members(&self.output);
        let id = Field::new("id", Type::String);
        let index = Field::new("index", Type::Int);
        // Children are cancelled only together with their run, which then takes no `onDone`.
        let members =
            vec![error, id, index, item.clone(), outcome_kinds(OutcomeKind::Cancelled), output];
        let mut fields = vec![
            Field::new("completed", Type::Int),
            Field::new("failed", Type::Int),
            Field::container("outcomes", Type::List, Field::object("", members)),
        ];
        if self.fail_fast && !self.output().is_empty() {
            // The entries keep the name `output`, with which the path in an error starts.
            fields.push(Field::container("outputs", Type::List, self.output.clone()));
        }
        fields
    }
}
