//! Reads the invocations that have `machine` or `forEach` or are part of a list, and the `output`
//! and `error` of final states.

use std::sync::Arc;

use crate::check::draft::{DraftFanOut, DraftState};
use crate::check::read::data::expressions::Environment;
use crate::check::read::invocation::tasks::declared_output;
use crate::check::read::reader::Reader;
use crate::check::schema::keys::{ErrorTable, InvokeTable, check_keys};
use crate::expr::field::Field;
use crate::expr::{Expression, Type};
use crate::foundation::names::check_name;
use crate::model::fan_out::{
    Child, DEFAULT_CANCEL_EVENT, FanOut, FinalResult, MAX_FAN_OUT_ITEMS, MAX_INVOCATIONS_PER_STATE,
    Work,
};
use crate::model::task::{Input, Task};
use crate::syntax::diagnostic::Span;
use crate::syntax::members::{boolean, find, object, string};
use crate::syntax::tree::{Item, Member, Value};
use crate::syntax::wording::{assignment, join};

/// The keys of `invoke` that only make sense together with another one.
const DEPENDENT_KEYS: [(&str, &str); 7] = [
    ("id", "machine"),
    ("output", "machine"),
    ("cancelEvent", "machine"),
    ("abandon", "machine"),
    ("maxConcurrency", "forEach"),
    ("failFast", "forEach"),
    ("collect", "forEach"),
];

/// Whether the value of `invoke` is more than a single task.
pub(crate) fn is_fan_out(invoke: &Item) -> bool {
    let has = |key| invoke.value.members().is_some_and(|parts| find(parts, key).is_some());
    matches!(invoke.value, Value::Array(_)) || has("machine") || has("forEach")
}

impl Reader<'_, '_> {
    /// Reads the value of an `invoke` for which [`is_fan_out`] holds.
    pub(crate) fn fan_outs(
        &mut self,
        found: &Member,
        tasks: &[Arc<Task>],
        state: &DraftState,
    ) -> Vec<DraftFanOut> {
        let path = join(&state.key_path, "invoke");
        let Value::Array(items) = &found.item.value else {
            return self
                .fan_out(&found.item, found.key_span, path, tasks, state)
                .into_iter()
                .collect();
        };
        if items.is_empty() || items.len() > MAX_INVOCATIONS_PER_STATE {
            let message = format!(
                "expected 1 to {MAX_INVOCATIONS_PER_STATE} invocations, found {}",
                items.len()
            );
            let hint = "to run the same work many times, use `forEach`".to_owned();
            self.report.error(found.key_span, &path, message, Some(hint));
            return Vec::new();
        }
        let read = |(index, item): (usize, &Item)| {
            self.fan_out(item, item.span, format!("{path}[{index}]"), tasks, state)
        };
        items.iter().enumerate().filter_map(read).collect()
    }

    /// Reports the keys of an `invoke` that have no effect without another key.
    pub(crate) fn check_invoke_keys(&mut self, parts: &[Member], path: &str) {
        check_keys(parts, path, &InvokeTable::KEYS, self.report);
        for (key, needed) in DEPENDENT_KEYS {
            if let Some(found) = find(parts, key).filter(|_| find(parts, needed).is_none()) {
                let hint = match key {
                    "output" => "this is a setting of the task; move it to `tasks.NAME`".to_owned(),
                    _ => format!("remove `{key}`, or add `{needed}`"),
                };
                let message = format!("`{key}` requires `{needed}`");
                self.report.error(found.key_span, &join(path, key), message, Some(hint));
            }
        }
    }

    fn fan_out(
        &mut self,
        item: &Item,
        key_span: Span,
        path: String,
        tasks: &[Arc<Task>],
        state: &DraftState,
    ) -> Option<DraftFanOut> {
        let parts = object(item, &path, self.report)?;
        self.check_invoke_keys(parts, &path);
        let for_each = match find(parts, "forEach") {
            Some(found) => Some(self.for_each(found, &path)?),
            None => None,
        };
        let variables =
            for_each.as_ref().map_or_else(Vec::new, |it| item_variables(it, self.context));
        let item_env = Environment::new(self.context).with_variables(&variables);
        let work = self.work(parts, tasks, key_span, &path, item_env)?;
        let input = self.item_input(parts, key_span, &path, &work, item_env);

        let mut flag = |key| find(parts, key).is_none_or(|it| boolean(it, &path, self.report));
        let fail_fast = flag("failFast");
        let collect = flag("collect");
        let mut fan_out = FanOut {
            state: state.id?,
            for_each,
            max_concurrency: self.max_concurrency(parts, &path),
            fail_fast,
            collect,
            input,
            on_done: Vec::new(),
            on_error: Vec::new(),
            output: match &work {
                Work::Task(task) => task.output.clone(),
                Work::Machine(_) => declared_output(parts, &path, self.report),
            },
            done_fields: Vec::new(),
            done_name: format!("(done {})", work.name()).into(),
            error_name: format!("(error {})", work.name()).into(),
            work,
        };
        fan_out.done_fields = fan_out.declare_done_fields();

        let hint = if fan_out.for_each.is_none() {
            "`onDone` reads `event.output.FIELD`; declare the field under `output`"
        } else {
            "`onDone` reads `event.completed` and `event.failed`; unless `collect` is false, it \
             also gets `event.outputs` if an `output` is declared, or `event.outcomes` if \
             `failFast` is false"
        };
        let done_env =
            Environment::new(self.context).with_event(&fan_out.done_fields).with_event_hint(hint);
        let on_done = self.outcome(find(parts, "onDone"), &path, state.id, done_env);
        let on_error = self.on_error(parts, &path, state.id);
        let done_cause = format!("({path})");
        Some(DraftFanOut { key_span, key_path: path, done_cause, fan_out, on_done, on_error })
    }

    fn for_each(&mut self, found: &Member, path: &str) -> Option<Arc<Expression>> {
        let env = Environment::new(self.context);
        let expected = [Type::List(Type::Json.into()), Type::Int];
        // A constant count needs no quotes.
        let mut item = found.item.clone();
        if let Value::Int(count) = item.value {
            item.value = Value::String(count.to_string());
        }
        self.expression(&item, &join(path, "forEach"), &expected, env)
    }

    fn max_concurrency(&mut self, parts: &[Member], path: &str) -> Option<u32> {
        let found = find(parts, "maxConcurrency")?;
        if let Value::Int(number) = found.item.value
            && let Ok(max @ 1..=MAX_FAN_OUT_ITEMS) = u32::try_from(number)
        {
            return Some(max);
        }
        let message =
            format!("`maxConcurrency` must be an integer between 1 and {MAX_FAN_OUT_ITEMS}");
        let hint = "omit it to start all items at once".to_owned();
        self.report.error(found.key_span, &join(path, "maxConcurrency"), message, Some(hint));
        None
    }

    fn work(
        &mut self,
        parts: &[Member],
        tasks: &[Arc<Task>],
        span: Span,
        path: &str,
        env: Environment<'_>,
    ) -> Option<Work> {
        let Some(found) = find(parts, "machine") else {
            return self.invoked_task(parts, tasks, span, path).map(Work::Task);
        };
        if let Some(task) = find(parts, "task") {
            let hint = "to run both, make `invoke` a list of two tables".to_owned();
            let message = "an invocation has either `task` or `machine`";
            self.report.error(task.key_span, &join(path, "task"), message, Some(hint));
        }
        let id = find(parts, "id").and_then(|id| self.instance_id(id, path, env));
        let cancel_event = self.cancel_event(parts, path);
        Some(Work::Machine(Child { machine: self.machine_name(found, path)?, id, cancel_event }))
    }

    fn cancel_event(&mut self, parts: &[Member], path: &str) -> Option<Arc<str>> {
        let abandons = find(parts, "abandon").is_some_and(|it| boolean(it, path, self.report));
        let Some(found) = find(parts, "cancelEvent") else {
            return (!abandons).then(|| DEFAULT_CANCEL_EVENT.into());
        };
        let path = join(path, "cancelEvent");
        if abandons {
            let hint = "remove `cancelEvent` or `abandon`".to_owned();
            self.report.error(
                found.key_span,
                &path,
                "an abandoned child gets no event",
                Some(hint),
            );
        }
        self.sent_event(found, &path)
    }

    fn item_input(
        &mut self,
        parts: &[Member],
        span: Span,
        path: &str,
        work: &Work,
        env: Environment<'_>,
    ) -> Option<Input> {
        match (find(parts, "input"), work) {
            (Some(input), Work::Task(task)) => Some(self.input(input, path, task, env)),
            (Some(input), Work::Machine(_)) => {
                Some(self.expressions(input, path, env)).filter(|input| !input.is_empty())
            }
            (None, Work::Task(_)) if find(parts, "forEach").is_some() => {
                let example = assignment(self.report, "chunk", "\"item\"");
                let hint = format!("tell each task its item, with a field such as {example}");
                self.report.error(span, path, "tasks with `forEach` require `input`", Some(hint));
                None
            }
            (None, Work::Task(task)) => {
                self.check_context_as_input(task, span, path);
                None
            }
            (None, Work::Machine(_)) => None,
        }
    }

    /// Reads the `output` or the `error` of a state.
    pub(crate) fn final_result(
        &mut self,
        members: &[Member],
        state: &DraftState,
    ) -> Option<FinalResult> {
        let error = find(members, "error");
        let found = error.or_else(|| find(members, "output"))?;
        let path = join(&state.key_path, &found.key);
        if !state.is_final || state.name.contains('.') {
            let message = format!("only a final state at the top level can have `{}`", found.key);
            let hint = "it is what the parent of the instance gets when that ends".to_owned();
            self.report.error(found.key_span, &path, message, Some(hint));
            return None;
        }
        let env = Environment::new(self.context);
        if error.is_none() {
            let output = self.expressions(found, &state.key_path, env);
            return (!output.is_empty()).then_some(FinalResult::Output(output));
        }
        if let Some(output) = find(members, "output") {
            let message = "a final state has either `output` or `error`";
            self.report.error(output.key_span, &join(&state.key_path, "output"), message, None);
        }
        let Some(parts) = found.item.value.members() else {
            return Some(FinalResult::Error {
                code: self.error_code(found, &path)?,
                message: None,
            });
        };
        check_keys(parts, &path, &ErrorTable::KEYS, self.report);
        let message = find(parts, "message").and_then(|it| {
            self.expression(&it.item, &join(&path, "message"), &[Type::String], env)
        });
        let Some(code) = find(parts, "code") else {
            self.report.error(
                found.key_span,
                &path,
                "missing key `code`",
                Some(ErrorTable::KEYS.hint()),
            );
            return None;
        };
        Some(FinalResult::Error { code: self.error_code(code, &join(&path, "code"))?, message })
    }

    fn error_code(&mut self, found: &Member, path: &str) -> Option<Arc<str>> {
        let code = string(&found.item, path, self.report)?;
        if let Err(error) = check_name(code) {
            let hint = "the parent's guards compare this code, such as \"out_of_stock\"".to_owned();
            self.report.error(found.item.span, path, error.to_string(), Some(hint));
            return None;
        }
        Some(code.into())
    }
}

/// Declares `index` and `item`, in the order of [`Items::variables`](crate::fan_out::Items).
fn item_variables(for_each: &Expression, context: &[Field]) -> Vec<Field> {
    let list = for_each.to_field("", context);
    let mut item = list.item().cloned().unwrap_or_else(|| Field::new("", Type::Int));
    "item".clone_into(&mut item.name);
    vec![Field::new("index", Type::Int), item]
}
