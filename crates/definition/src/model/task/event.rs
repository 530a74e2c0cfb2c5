//! The events that tasks cause, and the fields that expressions read from them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use crate::expr::field::{self, Field, FieldError};
use crate::expr::object::{JsonError, Object, parse_object};
use crate::expr::{Data, Type};
use crate::foundation::meter::{FIELD_COST, Meter};
use crate::foundation::names::STOPPED_EVENT;
use crate::model::definition::Definition;
use crate::model::fan_out::FanOut;
use crate::model::task::Task;

/// The size of the outputs in a list of `invoke.stopped` after which further outputs are left out.
/// The 512 KiB of JSON that an instance keeps for the event can exceed this size only when defaults
/// are filled in.
const MAX_STOPPED_BYTES: usize = 2 * 1024 * 1024;

/// The fields of `event` in `onError`, which are the same for all tasks.
pub(crate) static ERROR_FIELDS: LazyLock<[Field; 1]> = LazyLock::new(|| {
    let members = vec![Field::new("code", Type::String), Field::new("message", Type::String)];
    [Field::object("error", members)]
});

/// An event that the cluster raises, ready for guards and assignments to read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TaskEvent<'d> {
    /// `(done NAME)`, `(error NAME)`, `invoke.stopped` or `send.rejected`.
    pub name: Arc<str>,
    /// The fields of `event` with which the transitions were parsed.
    pub fields: &'d [Field],
    /// The value of each field, for [`Scope::event`](crate::expr::Scope::event).
    pub values: Vec<Data>,
}

impl TaskEvent<'_> {
    /// Returns the values as a JSON object, such as `{"output":{"id":"ch_1"}}`.
    pub fn to_json(&self) -> String {
        field::to_text(self.fields, &self.values)
    }
}

/// The output of a task does not fit its declaration.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OutputError {
    /// The text cannot be read.
    #[error("invalid output: {0}")]
    Json(#[from] JsonError),
    /// A declared field is missing, invalid or too large. Its path starts with `output`.
    #[error(transparent)]
    Field(#[from] FieldError),
}

/// A cancelled task that no worker holds any more, or a cancelled child that has ended.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct StoppedTask<'a> {
    /// The id of the task or the child.
    pub id: &'a str,
    /// The name of the task, or the machine of the child.
    pub task: &'a str,
    /// What became of its work.
    pub outcome: StoppedOutcome,
    /// The JSON that the worker reported, if it completed the task.
    pub output: Option<&'a str>,
}

/// What became of the work of a cancelled task.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum StoppedOutcome {
    /// The worker reported a success.
    Completed,
    /// The worker reported a failure.
    Failed,
    /// No worker began the work.
    NotStarted,
    /// A worker began, and its lease ended without a report.
    Unknown,
}

impl StoppedOutcome {
    /// Returns the value of `outcome` in expressions, such as `not_started`.
    pub fn as_str(self) -> &'static str {
        match self {
            StoppedOutcome::Completed => "completed",
            StoppedOutcome::Failed => "failed",
            StoppedOutcome::NotStarted => "not_started",
            StoppedOutcome::Unknown => "unknown",
        }
    }
}

impl Task {
    /// Returns the event for `onDone`, given the JSON that a worker reported.
    ///
    /// Fields that the task does not declare are ignored, at any depth. A missing output, and one
    /// that is not an object, count as `{}`.
    ///
    /// # Errors
    /// If a declared field is missing or invalid, or if they exceed 256 KiB together.
    pub fn done_event(
        &self,
        output: Option<&str>,
        meter: &Meter,
    ) -> Result<TaskEvent<'_>, OutputError> {
        Ok(TaskEvent {
            name: Arc::clone(&self.done_name),
            fields: self.done_fields(),
            values: vec![read_output(&self.output, output, meter)?],
        })
    }

    /// Returns the event for `onError`.
    pub fn error_event(&self, code: &str, message: &str) -> TaskEvent<'_> {
        TaskEvent {
            name: Arc::clone(&self.error_name),
            fields: &*ERROR_FIELDS,
            values: vec![error_value(code, message)],
        }
    }

    pub(crate) fn done_fields(&self) -> &[Field] {
        std::slice::from_ref(&self.output)
    }
}

/// Reads the members that `declared` has from the JSON that a worker or a child has reported.
pub(crate) fn read_output(
    declared: &Field,
    output: Option<&str>,
    meter: &Meter,
) -> Result<Data, OutputError> {
    if declared.members().is_empty() {
        return Ok(Data::Map(Arc::default()));
    }
    let object = match output {
        Some(text) if text.trim_start().starts_with('{') => parse_object(text, meter)?,
        Some(_) | None => Object::new(),
    };
    let members = object.into_iter().map(|(name, value)| (name.into(), value));
    let value = declared.inherit(Data::Map(members.collect()), meter)?;
    meter.charge(value.size_cost());
    field::check_size(std::slice::from_ref(declared), std::slice::from_ref(&value))?;
    Ok(value)
}

/// Returns the value of `event.error`.
pub(crate) fn error_value(code: &str, message: &str) -> Data {
    Data::Map([text_member("code", code), text_member("message", message)].into())
}

impl Definition {
    /// Returns the event `invoke.stopped` for these tasks and children, or `None` if no state
    /// handles it.
    ///
    /// An output that does not fit this version is left out. The event must arrive regardless, and
    /// the outcome still says that the work was done.
    pub fn stopped_event(
        &self,
        tasks: &[StoppedTask<'_>],
        children: &[StoppedTask<'_>],
        meter: &Meter,
    ) -> Option<TaskEvent<'_>> {
        let event = self.event(STOPPED_EVENT)?;
        let fields = self.payload(event)?;
        let list = |field: &Field| {
            let any_output = field.item()?.member("output")?;
            let of_task = |stopped: &StoppedTask<'_>| {
                let own = read_output(&self.task(stopped.task)?.output, stopped.output, meter);
                any_output.accept(own.ok()?, meter).ok()
            };
            let of_child = |it: &StoppedTask<'_>| read_output(any_output, it.output, meter).ok();
            Some(match field.name.as_str() {
                "tasks" => stopped_list(tasks, "task", of_task, meter),
                _ => stopped_list(children, "machine", of_child, meter),
            })
        };
        let values = fields.iter().map(list).collect::<Option<_>>()?;
        Some(TaskEvent { name: self.shared_event(event), fields, values })
    }
}

/// Builds `event.tasks` or `event.children`. `name_key` is the member that has the name.
fn stopped_list(
    all: &[StoppedTask<'_>],
    name_key: &str,
    output: impl Fn(&StoppedTask<'_>) -> Option<Data>,
    meter: &Meter,
) -> Data {
    let mut bytes = 0;
    let item = |stopped: &StoppedTask<'_>| {
        let mut members = vec![
            text_member("id", stopped.id),
            text_member("outcome", stopped.outcome.as_str()),
            text_member(name_key, stopped.task),
        ];
        if stopped.outcome == StoppedOutcome::Completed && bytes <= MAX_STOPPED_BYTES {
            let output = output(stopped).inspect(|value| bytes += value.bytes());
            members.extend(output.map(|value| ("output".into(), value)));
        }
        // The members of an object are kept in the order of their names.
        members.sort_by(|a, b| a.0.cmp(&b.0));
        meter.charge(FIELD_COST * members.len());
        Data::Map(members.into())
    };
    Data::List(all.iter().map(item).collect())
}

/// Declares the fields of `invoke.stopped`: `event.tasks`, and `event.children` if a fan-out has
/// children.
pub(crate) fn stopped_fields<'a>(
    tasks: &[Arc<Task>],
    fan_outs: impl Iterator<Item = &'a FanOut>,
) -> Vec<Field> {
    let children = fan_outs.filter(|it| it.work.child().is_some());
    let children: Vec<_> = children.map(|it| (it.work.name(), it.output())).collect();
    let tasks: Vec<_> = tasks.iter().map(|task| (&*task.name, task.output())).collect();
    let children = (!children.is_empty()).then(|| stopped_field("children", "machine", &children));
    children.into_iter().chain([stopped_field("tasks", "task", &tasks)]).collect()
}

/// Declares one list of `invoke.stopped`, given the name and the output of each source.
///
/// The list has items from different sources but needs one item type, so `output` has the fields of
/// all sources, each as optional. A field to which two sources give different types becomes opaque
/// JSON.
fn stopped_field(list: &str, name_key: &str, sources: &[(&str, &[Field])]) -> Field {
    use StoppedOutcome::{Completed, Failed, NotStarted, Unknown};
    let mut outputs: BTreeMap<&str, Field> = BTreeMap::new();
    for field in sources.iter().flat_map(|(_, output)| *output) {
        let merged = match outputs.get(field.name.as_str()) {
            None => field.clone(),
            Some(other) if other.kind == field.kind => Field::of_type(&field.name, &field.kind),
            Some(_) => Field::new(&field.name, Type::Json),
        };
        outputs.insert(&field.name, merged.into_optional());
    }
    let outcomes = [Completed, Failed, NotStarted, Unknown].map(|it| it.as_str().to_owned());
    let names: BTreeSet<String> = sources.iter().map(|(name, _)| (*name).to_owned()).collect();
    let mut members = vec![
        Field::new("id", Type::String),
        Field::enumeration("outcome", outcomes.into()),
        Field::object("output", outputs.into_values().collect()).into_optional(),
        Field::enumeration(name_key, names.into_iter().collect()),
    ];
    members.sort_by(|a, b| a.name.cmp(&b.name));
    Field::container(list, Type::List, Field::object("", members))
}

fn text_member(name: &str, text: &str) -> (Arc<str>, Data) {
    (name.into(), Data::String(text.into()))
}
