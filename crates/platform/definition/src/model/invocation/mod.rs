//! Invocations: the work that runs while a state is active (`invoke`, section 6.4 of SCXML).
//!
//! An invocation has a name and *items*, each of which is a task or a child instance. With `forEach`
//! it has one item for each element of a list. Otherwise it has a single item.
//!
//! A `spawn` is an invocation too. An action starts it, and it belongs to the instance instead of a state.
//!
//! ```
//! use quorate_definition::invocation::Work;
//! use quorate_definition::{Format, parse};
//!
//! let source = r#"
//!     format = 1
//!     machine = "order"
//!     version = 1
//!     initial = "Shipping"
//!     context.skus = { type = "list", items = "string" }
//!     states.Done.type = "final"
//!     [states.Shipping.invoke]
//!     machine = "shipment"
//!     forEach = "ctx.skus"
//!     input.sku = "item"
//!     onDone = "Done"
//! "#;
//! let order = parse(source, Format::Toml).definition.ok_or("invalid definition")?;
//! let [shipping] = order.invocations() else { panic!("there is one") };
//! assert!(matches!(&shipping.work, Work::Machine(child) if &*child.machine == "shipment"));
//! # Ok::<(), &str>(())
//! ```

mod migration;
pub(crate) mod outcome;
mod undo;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use outcome::{ItemOutcome, OutcomeKind};
pub use undo::{COMPENSATED_EVENT, Compensate, UNDONE_EVENT};

use crate::expr::field::{self, Field};
use crate::expr::reads::Reads;
use crate::expr::{Data, Expression, Scope};
use crate::foundation::meter::Meter;
use crate::model::chart::{DeclaredError, StateId, Transition};
use crate::model::task::event::{error_value, parse_output};
use crate::model::task::input::{eval, eval_fields, eval_id};
use crate::model::task::{Input, InputError, OutputError, Task, TaskEvent};

/// The maximum number of items of an invocation.
pub const MAX_FAN_OUT_ITEMS: u32 = 100_000;
/// The maximum number of items that a list in an event can have. It is the limit for any list.
pub const MAX_COLLECTED_ITEMS: u32 = 4_096;
/// The maximum number of invocations in one state.
pub const MAX_INVOCATIONS_PER_STATE: usize = 16;
/// The maximum number of `spawn` tables in a definition.
pub const MAX_SPAWNS: usize = 1_024;
/// The maximum number of ancestors of an instance.
pub const MAX_DEPTH: u8 = 16;
/// The event with which children are cancelled, unless `cancelEvent` names another.
pub const DEFAULT_CANCEL_EVENT: &str = "cancel";

/// The index of an invocation in its definition.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct InvocationId(pub u16);

/// One entry of `invoke` or `spawn`.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Invocation {
    /// The `name`, or else that of the task or the machine. It is unique within the state.
    pub name: Arc<str>,
    /// The state that declares the invocation, and is the source of `on_done` and `on_error`.
    /// `None` for the top level, and for a spawn.
    pub state: Option<StateId>,
    /// Whether a `spawn` declares it. It then has neither `for_each` nor `undo`.
    pub is_spawned: bool,
    /// What runs for each item.
    pub work: Work,
    /// The expression for a list of items or for their count. `None` for a single item.
    pub for_each: Option<Arc<Expression>>,
    /// The task that undoes one item. With it, the items enter the undo log.
    pub undo: Option<Arc<Task>>,
    /// Whether the invocation may run again while its earlier items are in the undo log.
    pub accumulate: bool,
    /// How many items may run concurrently. `None` for no limit.
    pub max_concurrency: Option<u32>,
    /// Whether the first failure cancels the other items, and leads to `onError`.
    pub fail_fast: bool,
    /// The input of a task, or the context of a child. See [`Invocation::eval_input`].
    pub input: Option<Input>,
    /// The transitions for [`Invocation::done_event`].
    pub on_done: Vec<Transition>,
    /// The transitions for [`Invocation::error_event`].
    pub on_error: Vec<Transition>,
    /// Whether `forEach` or an argument of its items reads `actor`.
    pub reads_actor: bool,
    /// What is expected of each item: an object called `output`.
    pub(crate) output: Field,
    /// The fields of `event` in `onDone`.
    pub(crate) done_fields: Vec<Field>,
    /// What `on_done` and the `entry` of its targets read of `done_fields`.
    pub(crate) done_reads: Reads,
    /// The fields of `event` in `onError`.
    pub(crate) error_fields: Vec<Field>,
    /// The variables that `forEach` declares, or the fields of the event that a spawn can read.
    pub(crate) variable_fields: Vec<Field>,
    pub(crate) done_name: Arc<str>,
    pub(crate) error_name: Arc<str>,
}

/// What an invocation runs for each item.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Work {
    /// A task, which a worker runs.
    Task(Arc<Task>),
    /// An instance of a machine.
    Machine(Child),
}

/// How an invocation creates and cancels its children.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Child {
    /// The name of the children's machine.
    pub machine: Arc<str>,
    /// The expression for the id of each child, if the definition chooses the ids.
    pub id: Option<Arc<Expression>>,
    /// The event that cancels a child. `None` if children are abandoned instead, and keep running.
    pub cancel_event: Option<Arc<str>>,
}

/// What an instance reports to its parent when it ends in a state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FinalResult {
    /// A success, with the expression for each field of the `output`.
    Output(Input),
    /// A failure.
    Error(DeclaredError),
}

/// The items of an invocation that has started.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Items {
    /// `None` if each item is its own index.
    list: Option<Arc<[Data]>>,
    len: u32,
}

impl Work {
    /// The name of the task or the machine.
    pub fn name(&self) -> &str {
        match self {
            Work::Task(task) => &task.name,
            Work::Machine(child) => &child.machine,
        }
    }

    /// Returns the task, unless the items are children.
    pub fn task(&self) -> Option<&Arc<Task>> {
        if let Work::Task(task) = self { Some(task) } else { None }
    }

    /// Returns the description of the children, unless the items are tasks.
    pub fn child(&self) -> Option<&Child> {
        if let Work::Machine(child) = self { Some(child) } else { None }
    }
}

impl Items {
    /// The number of items, at most [`MAX_FAN_OUT_ITEMS`].
    pub fn count(&self) -> u32 {
        self.len
    }

    /// Returns the value of `item`: an element of the list, or else the index.
    ///
    /// # Panics
    /// If the list has no such element.
    pub fn item(&self, index: u32) -> Data {
        self.list.as_ref().map_or(Data::Int(index.into()), |list| list[index as usize].clone())
    }
}

impl Invocation {
    /// Returns the expressions of `forEach`, and of the input, key, priority and id of an item.
    pub(crate) fn expressions(&self) -> impl Iterator<Item = &Arc<Expression>> {
        let (task, child) = (self.work.task(), self.work.child());
        let others = [
            self.for_each.as_ref(),
            task.and_then(|task| task.key.as_ref()),
            task.and_then(|task| task.priority.as_ref()),
            child.and_then(|child| child.id.as_ref()),
        ];
        self.input.iter().flatten().map(|(_, it)| it).chain(others.into_iter().flatten())
    }

    /// Returns the transitions of `onDone`, and then those of `onError`.
    pub fn transitions(&self) -> impl Iterator<Item = &Transition> + Clone {
        self.on_done.iter().chain(&self.on_error)
    }

    /// Returns `(done NAME)`, the event under which the history records `onDone`.
    pub fn done_name(&self) -> &str {
        &self.done_name
    }

    /// Returns `(error NAME)`, the event under which the history records `onError`.
    pub fn error_name(&self) -> &str {
        &self.error_name
    }

    /// Returns the fields that are expected in the output of each item, sorted by name.
    pub fn output(&self) -> &[Field] {
        self.output.members()
    }

    /// Whether an expression reads `event.outputs` or `event.outcomes` when `onDone` is taken.
    pub fn collects_results(&self) -> bool {
        ["outcomes", "outputs"].iter().any(|list| self.done_reads.member(list).is_some())
    }

    /// Evaluates `forEach`. An optional list that is not set has no items.
    ///
    /// # Errors
    /// If the expression fails, or yields a count that is negative or too large: above
    /// [`MAX_COLLECTED_ITEMS`] if the results are collected, and else above [`MAX_FAN_OUT_ITEMS`].
    pub fn eval_items(&self, scope: &Scope<'_>) -> Result<Items, InputError> {
        let value = match &self.for_each {
            None => Data::Int(1),
            Some(expression) => eval(expression, scope)?,
        };
        let (list, count) = if let Data::List(list) = value {
            let count = list.len() as i64;
            (Some(list), count)
        } else if let Data::Int(count) = value {
            (None, count)
        } else {
            (None, 0)
        };
        let max = if self.collects_results() { MAX_COLLECTED_ITEMS } else { MAX_FAN_OUT_ITEMS };
        let len = u32::try_from(count).ok().filter(|len| *len <= max);
        Ok(Items { list, len: len.ok_or(InputError::ItemCount { count, max })? })
    }

    /// Computes the input of a task, or the context of a child, as the text of a JSON object.
    /// Without an `input`, a task gets the context, whose fields are `context`, and a child nothing.
    ///
    /// # Errors
    /// If an expression fails, a value violates the declared input, or the values exceed 256 KiB.
    pub fn eval_input(&self, context: &[Field], scope: &Scope<'_>) -> Result<String, InputError> {
        match &self.work {
            Work::Task(task) => task.eval_input(self.input.as_ref(), context, scope),
            Work::Machine(_) => eval_fields(self.input.as_deref().unwrap_or_default(), scope),
        }
    }

    /// Checks the output of an item against its declaration, and returns the declared fields as the
    /// text of a JSON object, with their defaults. Others are ignored, at any depth. `null` counts
    /// as `{}`, and so does any output if no field is declared.
    ///
    /// # Errors
    /// If the output is no object, a declared field is missing or invalid, or they exceed 256 KiB
    /// together.
    pub fn accept_output(&self, output: &str, meter: &Meter) -> Result<String, OutputError> {
        let value = self.output.inherit(parse_output(&self.output, Some(output), meter)?, meter)?;
        meter.charge(value.size_cost());
        field::check_size(std::slice::from_ref(&self.output), std::slice::from_ref(&value))?;
        Ok(value.to_string())
    }

    /// Returns the event for `onError`.
    pub fn error_event(&self, code: &str, message: &str) -> TaskEvent<'_> {
        let mut values = vec![error_value(code, message)];
        values.resize(self.error_fields.len(), Data::Null);
        TaskEvent { name: Arc::clone(&self.error_name), fields: &self.error_fields, values }
    }

    /// Whether this is a spawn whose handlers read `event.input`; see [`TaskEvent::with_input`].
    pub fn reads_input(&self) -> bool {
        self.input_field().is_some()
    }

    /// Returns the declaration of `event.input`.
    fn input_field(&self) -> Option<&Field> {
        self.error_fields.get(1)
    }

    /// Declares the fields of the input of an item, sorted by name.
    pub(crate) fn input_fields(&self, context: &[Field]) -> Vec<Field> {
        let event = if self.is_spawned { &self.variable_fields[..] } else { &[] };
        match (self.work.task().map(|task| &task.declared_input), &self.input) {
            (Some(Some(declared)), _) => declared.clone(),
            (_, Some(input)) => {
                input.iter().map(|(name, value)| value.to_field(name, context, event)).collect()
            }
            (Some(None), None) => context.to_vec(),
            (None, None) => Vec::new(),
        }
    }
}

impl Child {
    /// Computes the id of a child, if the definition chooses it.
    ///
    /// # Errors
    /// If the expression fails, or its value is not a valid id.
    pub fn eval_id(&self, scope: &Scope<'_>) -> Result<Option<String>, InputError> {
        self.id.as_ref().map(|id| eval_id(id, scope)).transpose()
    }
}

impl FinalResult {
    /// Returns whether an expression reads `created` or `streams`, which no history record contains.
    pub fn needs_instance(&self) -> bool {
        let reads = |it: &Expression| it.reads_created() || it.reads_streams();
        match self {
            FinalResult::Output(output) => output.iter().any(|(_, value)| reads(value)),
            FinalResult::Error(error) => error.message.as_deref().is_some_and(reads),
        }
    }

    /// Computes the output as the text of a JSON object, or the message of the error if it has one.
    ///
    /// # Errors
    /// If an expression fails, or the values exceed 256 KiB.
    pub fn eval(&self, scope: &Scope<'_>) -> Result<Option<String>, InputError> {
        match self {
            FinalResult::Output(output) => eval_fields(output, scope).map(Some),
            FinalResult::Error(error) => {
                let Some(message) = &error.message else { return Ok(None) };
                let Data::String(text) = eval(message, scope)? else { return Ok(None) };
                Ok(Some(text.to_string()))
            }
        }
    }
}
