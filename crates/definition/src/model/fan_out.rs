//! Fan-outs: the invocations that run child instances, or several tasks at once.
//!
//! An `invoke` with `forEach` has one *item* for each element of a list. An `invoke` that names a
//! `machine` without `forEach`, or that is part of a list, is a fan-out of one item. A single task
//! needs none of this, and is an [`Invoke`](crate::task::Invoke).
//!
//! ```
//! use quorate_definition::fan_out::Work;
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
//! let [shipping] = order.fan_outs() else { panic!("there is one") };
//! assert!(matches!(&shipping.work, Work::Machine(child) if &*child.machine == "shipment"));
//! # Ok::<(), &str>(())
//! ```

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::expr::field::{self, Field, RunningSize};
use crate::expr::{Data, Expression, Scope, Type};
use crate::foundation::meter::Meter;
use crate::model::chart::{StateId, Transition};
use crate::model::task::event::{ERROR_FIELDS, error_value, read_output};
use crate::model::task::input::{eval, eval_fields, eval_id};
use crate::model::task::{Input, InputError, OutputError, Task, TaskEvent};

/// The maximum number of items of a fan-out.
pub const MAX_FAN_OUT_ITEMS: u32 = 100_000;
/// The maximum number of items whose outputs `onDone` can get. It is the limit for any list.
pub const MAX_COLLECTED_ITEMS: u32 = 4_096;
/// The maximum number of invocations in one state.
pub const MAX_INVOCATIONS_PER_STATE: usize = 16;
/// The maximum number of ancestors of an instance.
pub const MAX_DEPTH: u8 = 16;
/// The event with which children are cancelled, unless `cancelEvent` names another.
pub const DEFAULT_CANCEL_EVENT: &str = "cancel";

/// The index of a fan-out in its definition.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct FanOutId(pub u16);

/// One invocation of children or of several tasks.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct FanOut {
    /// The state that declares the fan-out, and is the source of `on_done` and `on_error`.
    pub state: StateId,
    /// What runs for each item.
    pub work: Work,
    /// A list or a count. `None` for a single item.
    pub for_each: Option<Arc<Expression>>,
    /// How many items may run at once. `None` for no limit.
    pub max_concurrency: Option<u32>,
    /// Whether the first failure cancels the other items, and leads to `onError`.
    pub fail_fast: bool,
    /// The `collect` key: whether `onDone` gets more than counts.
    pub(crate) collect: bool,
    /// The input of a task, or the context of a child. See [`FanOut::eval_input`].
    pub input: Option<Input>,
    /// The transitions for [`FanOut::done_event`].
    pub on_done: Vec<Transition>,
    /// The transitions for [`FanOut::error_event`].
    pub on_error: Vec<Transition>,
    /// What is expected of each item: an object called `output`.
    pub(crate) output: Field,
    /// The fields of `event` in `onDone`.
    pub(crate) done_fields: Vec<Field>,
    pub(crate) done_name: Arc<str>,
    pub(crate) error_name: Arc<str>,
}

/// What a fan-out runs for each item.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Work {
    /// A task, which a worker runs.
    Task(Arc<Task>),
    /// An instance of a machine.
    Machine(Child),
}

/// How a fan-out creates and cancels its children.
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
    Error {
        /// The code that the guards of the parent's `onError` read as `event.error.code`.
        code: Arc<str>,
        /// A string expression. By default, the message names the final state.
        message: Option<Arc<Expression>>,
    },
}

/// The items of a fan-out that has started.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Items {
    /// `None` if each item is its own index.
    list: Option<Arc<[Data]>>,
    len: u32,
}

/// How one item has ended, for [`FanOut::done_event`].
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum ItemResult<'a> {
    /// With this output, as a JSON object.
    Output(&'a str),
    /// With an error.
    Error {
        /// The error code.
        code: &'a str,
        /// The error message.
        message: &'a str,
    },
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

    /// Returns the values of `index` and `item`. Pass them as [`Scope::event`] to evaluate the
    /// `input` and the `id` of an item.
    ///
    /// # Panics
    /// If there is no such item.
    pub fn variables(&self, index: u32) -> [Data; 2] {
        let number = Data::Int(index.into());
        let item = self.list.as_ref().map_or(&number, |list| &list[index as usize]).clone();
        [number, item]
    }
}

impl FanOut {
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

    /// Whether [`done_event`](Self::done_event) needs the result of each item.
    pub fn collects_results(&self) -> bool {
        self.collect && !(self.fail_fast && self.output().is_empty())
    }

    /// Whether `other` runs the same work in the same way, so that it can take over a running
    /// fan-out in a migration.
    pub fn is_continued_by(&self, other: &FanOut) -> bool {
        self.work.name() == other.work.name()
            && self.work.task().is_some() == other.work.task().is_some()
            && self.for_each.is_some() == other.for_each.is_some()
            && self.fail_fast == other.fail_fast
    }

    /// Evaluates `forEach`. An optional list that is not set has no items.
    ///
    /// # Errors
    /// If the expression fails, or yields a count that is negative or too large: above
    /// [`MAX_COLLECTED_ITEMS`] if the results are collected, and else above [`MAX_FAN_OUT_ITEMS`].
    pub fn eval_items(&self, scope: &Scope<'_>) -> Result<Items, InputError> {
        let Some(for_each) = &self.for_each else { return Ok(Items { list: None, len: 1 }) };
        let value = eval(for_each, scope)?;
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
    /// text of a JSON object. Others are ignored.
    ///
    /// # Errors
    /// If a declared field is missing or invalid, or if they exceed 256 KiB together.
    pub fn accept_output(&self, output: &str, meter: &Meter) -> Result<String, OutputError> {
        Ok(read_output(&self.output, Some(output), meter)?.to_string())
    }

    /// Returns the event for `onDone`. `results` has one entry for each item in order if the
    /// fan-out [collects them](Self::collects_results).
    ///
    /// # Errors
    /// If an output does not fit its declaration, or all of them exceed 256 KiB together.
    pub fn done_event(
        &self,
        completed: u32,
        failed: u32,
        results: &[ItemResult<'_>],
        meter: &Meter,
    ) -> Result<TaskEvent<'_>, OutputError> {
        let output = |result: Option<&ItemResult<'_>>| {
            let text = if let Some(ItemResult::Output(text)) = result { Some(*text) } else { None };
            read_output(&self.output, text, meter)
        };
        let outcome = |result: &ItemResult<'_>| {
            let member = match *result {
                ItemResult::Output(_) => ("output".into(), output(Some(result))?),
                ItemResult::Error { code, message } => ("error".into(), error_value(code, message)),
            };
            Ok(Data::Map([member].into()))
        };
        let value = |field: &Field| match field.name.as_str() {
            "completed" => Ok(Data::Int(completed.into())),
            "failed" => Ok(Data::Int(failed.into())),
            "outputs" => collect_list(field, results.iter().map(|it| output(Some(it)))),
            "outcomes" => collect_list(field, results.iter().map(outcome)),
            _ => output(results.first()),
        };
        let values = self.done_fields.iter().map(value).collect::<Result<Vec<_>, _>>()?;
        field::check_size(&self.done_fields, &values)?;
        Ok(TaskEvent { name: Arc::clone(&self.done_name), fields: &self.done_fields, values })
    }

    /// Returns the event for `onError`.
    pub fn error_event(&self, code: &str, message: &str) -> TaskEvent<'_> {
        let values = vec![error_value(code, message)];
        TaskEvent { name: Arc::clone(&self.error_name), fields: &*ERROR_FIELDS, values }
    }

    /// Declares the fields of `event` in `onDone`, sorted by name.
    pub(crate) fn declare_done_fields(&self) -> Vec<Field> {
        if self.for_each.is_none() {
            return vec![self.output.clone()];
        }
        let mut fields = vec![Field::new("completed", Type::Int), Field::new("failed", Type::Int)];
        if self.collects_results() && self.fail_fast {
            let output = Field { name: String::new(), ..self.output.clone() };
            fields.push(Field::container("outputs", Type::List, output));
        } else if self.collects_results() {
            let members = [ERROR_FIELDS[0].clone(), self.output.clone()].map(Field::into_optional);
            fields.push(Field::container(
                "outcomes",
                Type::List,
                Field::object("", members.into()),
            ));
        }
        fields
    }
}

/// Collects the items of `field` until they are too large. Defaults can make an output far larger
/// than its text.
fn collect_list(
    field: &Field,
    items: impl Iterator<Item = Result<Data, OutputError>>,
) -> Result<Data, OutputError> {
    let mut size = RunningSize::default();
    items.map(|item| Ok(size.add(&field.name, item?)?)).collect::<Result<_, _>>().map(Data::List)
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
    /// Computes the output as the text of a JSON object, or the message of the error if it has one.
    ///
    /// # Errors
    /// If an expression fails, or the values exceed 256 KiB.
    pub fn eval(&self, scope: &Scope<'_>) -> Result<Option<String>, InputError> {
        match self {
            FinalResult::Output(output) => eval_fields(output, scope).map(Some),
            FinalResult::Error { message: None, .. } => Ok(None),
            FinalResult::Error { message: Some(message), .. } => {
                let Data::String(text) = eval(message, scope)? else { return Ok(None) };
                Ok(Some(text.to_string()))
            }
        }
    }
}
