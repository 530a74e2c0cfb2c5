//! Reads `invoke`.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::check::draft::{DraftInvocation, DraftTransition};
use crate::check::read::chart::outline::Source;
use crate::check::read::chart::transitions::Trigger;
use crate::check::read::data::expressions::Environment;
use crate::check::read::invocation::tasks::declared_output;
use crate::check::read::reader::Reader;
use crate::check::schema::keys::{InvokeTable, check_keys};
use crate::expr::field::Field;
use crate::expr::reads::Reads;
use crate::expr::{Expression, Type};
use crate::foundation::names::check_name;
use crate::model::chart::StateId;
use crate::model::invocation::{
    Child, DEFAULT_CANCEL_EVENT, Invocation, MAX_FAN_OUT_ITEMS, MAX_INVOCATIONS_PER_STATE, Work,
};
use crate::model::task::event::ERROR_FIELDS;
use crate::model::task::{Input, Task};
use crate::syntax::diagnostic::Span;
use crate::syntax::members::{boolean, find, named, string};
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
    ("accumulate", "undo"),
];

/// One invocation as it was written.
pub(super) struct Entry<'a> {
    pub(super) item: &'a Item,
    key_span: Span,
    pub(super) key_path: String,
    state: Option<StateId>,
}

impl Reader<'_, '_> {
    /// Reads the invocations of the `top` level, and then those of the states in `sources`.
    pub(crate) fn invocations(
        &mut self,
        top: &[Member],
        sources: &[Source<'_>],
    ) -> Vec<DraftInvocation> {
        let mut entries = self.invoke_entries(top, "", None);
        for (id, source) in self.tree.ids().zip(sources) {
            entries.extend(self.invoke_entries(source.members, &source.key_path, Some(id)));
        }
        let mut drafts = Vec::new();
        for entry in entries {
            let parts = entry.item.value.members().unwrap_or_default();
            if let Some(draft) = self.start_invocation(entry, parts) {
                drafts.push(self.finish_invocation(draft, parts));
            }
        }
        self.check_unique_names(&drafts);
        drafts
    }

    /// Splits the `invoke` among the `members` of a state.
    fn invoke_entries<'m>(
        &mut self,
        members: &'m [Member],
        path: &str,
        state: Option<StateId>,
    ) -> Vec<Entry<'m>> {
        let Some(found) = find(members, "invoke") else { return Vec::new() };
        if self.tree.node(state).is_final {
            let hint =
                "`spawn` it in the state's `entry`, or invoke it in a state before".to_owned();
            let message = "a final state cannot invoke a task";
            self.report.error(found.key_span, &join(path, "invoke"), message, Some(hint));
        }
        self.entries_of(found, path, state)
    }

    /// Splits an `invoke` or a `spawn`, which is a table or a list of tables.
    pub(super) fn entries_of<'m>(
        &mut self,
        found: &'m Member,
        path: &str,
        state: Option<StateId>,
    ) -> Vec<Entry<'m>> {
        let path = join(path, &found.key);
        let Value::Array(items) = &found.item.value else {
            return vec![Entry {
                item: &found.item,
                key_span: found.key_span,
                key_path: path,
                state,
            }];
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
        let entry = |(index, item): (usize, &'m Item)| Entry {
            item,
            key_span: item.span,
            key_path: format!("{path}[{index}]"),
            state,
        };
        items.iter().enumerate().map(entry).collect()
    }

    fn check_unique_names(&mut self, all: &[DraftInvocation]) {
        let mut seen = BTreeSet::new();
        for DraftInvocation { invocation, key_span, key_path, .. } in all {
            if !seen.insert((invocation.state, &invocation.name)) {
                let message = format!("two invocations are called {:?}", invocation.name);
                let hint = "give one of them another `name`".to_owned();
                self.report.error(*key_span, key_path, message, Some(hint));
            }
        }
    }

    /// Reports the keys of an `invoke` that have no effect without another key.
    fn check_invoke_keys(&mut self, parts: &[Member], path: &str) {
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

    /// Reads the keys that do not depend on the variables of `forEach`.
    pub(super) fn start_invocation(
        &mut self,
        entry: Entry<'_>,
        parts: &[Member],
    ) -> Option<DraftInvocation> {
        let Entry { key_span, key_path: path, state, .. } = entry;
        self.check_invoke_keys(parts, &path);
        let for_each = match find(parts, "forEach") {
            Some(found) => Some(self.for_each(found, &path)?),
            None => None,
        };
        let work = self.work(parts, key_span, &path)?;
        let undo = find(parts, "undo").and_then(|it| self.undo(it, &work, state, &path));
        let name = self.invocation_name(parts, &path).unwrap_or(work.name());
        let invocation = Invocation {
            name: name.into(),
            state,
            is_spawned: false,
            for_each,
            undo,
            accumulate: find(parts, "accumulate").is_some_and(|it| boolean(it, &path, self.report)),
            max_concurrency: self.max_concurrency(parts, &path),
            fail_fast: find(parts, "failFast").is_none_or(|it| boolean(it, &path, self.report)),
            input: None,
            on_done: Vec::new(),
            on_error: Vec::new(),
            reads_actor: false,
            output: match &work {
                Work::Task(task) => task.output.clone(),
                Work::Machine(_) => declared_output(parts, &path, self.report),
            },
            done_fields: Vec::new(),
            done_reads: Reads::default(),
            error_fields: ERROR_FIELDS.to_vec(),
            variable_fields: Vec::new(),
            done_name: format!("(done {name})").into(),
            error_name: format!("(error {name})").into(),
            work,
        };
        Some(DraftInvocation {
            key_span,
            done_cause: format!("({path})"),
            key_path: path,
            invocation,
            on_done: Vec::new(),
            on_error: Vec::new(),
        })
    }

    /// Reads `input`, `id` and the transitions.
    fn finish_invocation(
        &mut self,
        mut draft: DraftInvocation,
        parts: &[Member],
    ) -> DraftInvocation {
        let for_each = draft.invocation.for_each.as_ref();
        let variables = for_each.map(|it| self.variables(it)).unwrap_or_default();
        let hint = "`input` reads only the context; `assign` the value to it first";
        let env = Environment::new(self.context).with_variables(&variables).with_event_hint(hint);
        self.arguments(&mut draft, parts, env);
        draft.invocation.variable_fields = variables;
        draft.invocation.done_fields = draft.invocation.declare_done_fields();
        self.outcomes(&mut draft, parts);
        draft
    }

    /// Reads `input` and `id`.
    pub(super) fn arguments(
        &mut self,
        draft: &mut DraftInvocation,
        parts: &[Member],
        env: Environment<'_>,
    ) {
        let DraftInvocation { invocation, key_path: path, .. } = draft;
        if let Work::Machine(child) = &mut invocation.work {
            child.id = find(parts, "id").and_then(|id| self.instance_id(id, path, env));
        }
        invocation.input = self.item_input(parts, draft.key_span, path, &invocation.work, env);
        let reads_actor = invocation.expressions().any(|it| it.reads_actor());
        invocation.reads_actor = reads_actor;
    }

    /// Reads `onDone` and `onError`, whose fields have been declared.
    pub(super) fn outcomes(&mut self, draft: &mut DraftInvocation, parts: &[Member]) {
        let DraftInvocation { invocation, key_path: path, .. } = draft;
        let hint = if invocation.for_each.is_some() {
            "`onDone` reads `event.completed`, `event.failed` and `event.outcomes`; it also gets \
             `event.outputs` if an `output` is declared, unless `failFast` is false"
        } else if invocation.work.task().is_some() {
            "`onDone` reads `event.output.FIELD`; declare the field under the task's `output`"
        } else {
            "`onDone` reads `event.output.FIELD`; declare the field under `output`"
        };
        let env = Environment::new(self.context)
            .with_event(&invocation.done_fields)
            .with_event_hint(hint);
        draft.on_done = self.outcome(find(parts, "onDone"), path, invocation.state, env);
        let hint = "`onError` reads `event.error.code` and `event.error.message`";
        let env = env.with_event(&invocation.error_fields).with_event_hint(hint);
        draft.on_error = self.outcome(find(parts, "onError"), path, invocation.state, env);
    }

    fn for_each(&mut self, found: &Member, path: &str) -> Option<Arc<Expression>> {
        // A constant count needs no quotes.
        let mut item = found.item.clone();
        if let Value::Int(count) = item.value {
            item.value = Value::String(count.to_string());
        }
        let expected = [Type::List(Type::Json.into()), Type::Int];
        self.expression(&item, &join(path, "forEach"), &expected, Environment::new(self.context))
    }

    /// Declares `index` and `item`. If `for_each` is a count, the item is the index.
    fn variables(&self, for_each: &Expression) -> Vec<Field> {
        let item = for_each.to_field("", self.context, &[]).item().cloned();
        let item = item.unwrap_or_else(|| Field::new("", Type::Int));
        vec![Field::new("index", Type::Int), Field { name: "item".to_owned(), ..item }]
    }

    fn undo(
        &mut self,
        found: &Member,
        work: &Work,
        state: Option<StateId>,
        path: &str,
    ) -> Option<Arc<Task>> {
        let (message, hint) = if state.is_none() {
            (
                "an invocation at the top level cannot have `undo`",
                "it runs until the instance ends; move it into a state",
            )
        } else if work.child().is_some_and(|child| child.cancel_event.is_none()) {
            ("an abandoned child cannot be undone", "remove `undo` or `abandon`")
        } else {
            return self.named_task(found, path);
        };
        self.report.error(found.key_span, &join(path, "undo"), message, Some(hint.to_owned()));
        None
    }

    fn invocation_name<'m>(&mut self, parts: &'m [Member], path: &str) -> Option<&'m str> {
        let item = &find(parts, "name")?.item;
        let path = join(path, "name");
        let name = string(item, &path, self.report)?;
        named(name, item.span, &path, self.report).then_some(name)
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

    fn work(&mut self, parts: &[Member], span: Span, path: &str) -> Option<Work> {
        let Some(found) = find(parts, "machine") else {
            return self.invoked_task(parts, span, path).map(Work::Task);
        };
        if let Some(task) = find(parts, "task") {
            let hint = "to run both, make `invoke` a list of two tables".to_owned();
            let message = "an invocation has either `task` or `machine`";
            self.report.error(task.key_span, &join(path, "task"), message, Some(hint));
        }
        let cancel_event = self.cancel_event(parts, path);
        Some(Work::Machine(Child {
            machine: self.machine_name(found, path)?,
            id: None,
            cancel_event,
        }))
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

    fn invoked_task(&mut self, parts: &[Member], span: Span, path: &str) -> Option<Arc<Task>> {
        let Some(found) = find(parts, "task") else {
            let example = assignment(self.report, "task", "\"charge\"");
            let hint = format!("write a table that names a task, as in {example}");
            self.report.error(span, path, "missing key `task`", Some(hint));
            return None;
        };
        self.named_task(found, path)
    }

    /// Looks up the task that `task` or `undo` names.
    fn named_task(&mut self, found: &Member, path: &str) -> Option<Arc<Task>> {
        let path = join(path, &found.key);
        let name = string(&found.item, &path, self.report)?;
        if let Err(error) = check_name(name) {
            let hint = "workers ask for the task by this name, such as \"send_mail\"".to_owned();
            self.report.error(found.item.span, &path, error.to_string(), Some(hint));
            return None;
        }
        self.tasks.iter().find(|task| *task.name == *name).cloned()
    }

    /// Reads the transitions of `onDone` or `onError`.
    fn outcome(
        &mut self,
        found: Option<&Member>,
        path: &str,
        source: Option<StateId>,
        env: Environment<'_>,
    ) -> Vec<DraftTransition> {
        let Some(found) = found else { return Vec::new() };
        let path = join(path, &found.key);
        if found.item.value == Value::string("ignore") {
            let hint = "to end the task and stay in the state, write `{}`".to_owned();
            self.report.error(found.item.span, &path, "`ignore` is not a state", Some(hint));
            return Vec::new();
        }
        self.transitions(found, &path, source, env, Trigger::Internal)
    }
}
