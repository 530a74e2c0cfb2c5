//! The memory that a compiled definition takes, by a fixed formula.
//!
//! The size of the source is a poor estimate: one character of an expression can become a node of
//! 48 bytes, and a payload is copied to every state whose `entry` reads it. The real allocations
//! cannot be used either, because the limit on definitions must give the same answer on every node.
//! So each part has a fixed price, which a test compares with the allocator. Changing a price
//! changes what `apply` does.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::expr::field::Field;
use crate::expr::reads::Reads;
use crate::expr::{Data, Expression, Type};
use crate::model::chart::{
    Actions, Assignments, DeclaredError, Repeat, Schedule, Setting, State, Transition,
};
use crate::model::definition::Definition;
use crate::model::invocation::{Compensate, FinalResult, Invocation};
use crate::model::task::{Input, Task};

const DEFINITION_BYTES: usize = 1_024;
const STATE_BYTES: usize = 576;
/// A task or an invocation.
const TASK_BYTES: usize = 1_024;
const FIELD_BYTES: usize = 256;
const TRANSITION_BYTES: usize = 224;
/// An expression without its nodes and its text, a timer, or a handler without its transitions.
const PART_BYTES: usize = 384;
/// A node of an expression, an item of a value or of a type, or a text without its characters.
const ITEM_BYTES: usize = 64;

pub(crate) fn footprint(definition: &Definition) -> u64 {
    let mut sum = Sum { bytes: DEFINITION_BYTES, shared: BTreeSet::new() };
    sum.text(&definition.canonical_json);
    sum.state(&definition.tree.root);
    definition.tree.states.iter().for_each(|state| sum.state(state));
    definition.events.iter().for_each(|event| sum.text(event));
    definition.tasks.iter().for_each(|task| sum.task(task));
    definition.invocations.iter().for_each(|invocation| sum.invocation(invocation));
    definition.reached_machines.iter().for_each(|name| sum.text(name));
    definition.send_roles.iter().for_each(|role| sum.text(role));
    sum.fields(&definition.context);
    sum.bytes += PART_BYTES * definition.indexes.len();
    for stream in &definition.streams {
        sum.bytes += PART_BYTES;
        sum.fields(std::slice::from_ref(&stream.items));
        stream.roles.iter().chain(&stream.description).for_each(|text| sum.text(text));
    }
    for fields in definition.payloads.values().chain(definition.wildcards.iter().map(|it| &it.1)) {
        sum.bytes += ITEM_BYTES;
        sum.fields(fields);
    }
    for timer in &definition.timers {
        sum.bytes += PART_BYTES;
        sum.schedule(&timer.schedule);
        sum.transitions(&timer.transitions);
    }
    for migration in &definition.migrations {
        let renames = migration.states.iter().chain(&migration.invocations);
        renames.flat_map(|(old, new)| [old, new]).for_each(|name| sum.text(name));
        sum.fields(&migration.context);
        sum.fields(&migration.readable);
        sum.assignments(std::slice::from_ref(&migration.assign));
    }
    sum.bytes as u64
}

struct Sum {
    bytes: usize,
    /// The addresses of the shared parts that were counted. For example, a transition that `from`
    /// gives to many states has its guard only once.
    shared: BTreeSet<usize>,
}

impl Sum {
    fn is_new<T: ?Sized>(&mut self, part: &Arc<T>) -> bool {
        self.shared.insert(Arc::as_ptr(part).addr())
    }

    fn text(&mut self, text: &str) {
        self.bytes += ITEM_BYTES + text.len();
    }

    fn shared_text(&mut self, text: &Arc<str>) {
        if self.is_new(text) {
            self.text(text);
        }
    }

    fn state(&mut self, state: &State) {
        self.bytes += STATE_BYTES + state.path.len();
        state.description.iter().chain(&state.meta).for_each(|text| self.text(text));
        state.tags.iter().for_each(|tag| self.text(tag));
        for (_, handler) in &state.handlers {
            self.bytes += PART_BYTES;
            self.transitions(handler.transitions());
        }
        self.transitions(&state.always);
        self.transitions(&state.on_done);
        self.actions(&state.entry);
        self.actions(&state.exit);
        self.fields(&state.entry_event);
        if let Some(Compensate::Only(names)) = &state.compensate {
            names.iter().for_each(|name| self.text(name));
        }
        match &state.result {
            Some(FinalResult::Output(output)) => self.input(output),
            Some(FinalResult::Error(error)) => self.error(error),
            None => {}
        }
    }

    fn error(&mut self, DeclaredError { code, message }: &DeclaredError) {
        self.text(code);
        message.iter().for_each(|message| self.expression(message));
    }

    fn input(&mut self, input: &Input) {
        for (name, value) in input {
            self.text(name);
            self.expression(value);
        }
    }

    fn invocation(&mut self, invocation: &Invocation) {
        self.bytes += TASK_BYTES;
        let id = invocation.work.child().and_then(|child| child.id.as_ref());
        let list = invocation.for_each.as_ref();
        list.into_iter().chain(id).for_each(|expression| self.expression(expression));
        invocation.input.iter().for_each(|input| self.input(input));
        self.fields(std::slice::from_ref(&invocation.output));
        self.fields(&invocation.done_fields);
        self.fields(&invocation.error_fields);
        self.fields(&invocation.variable_fields);
        self.reads(&invocation.done_reads);
        self.transitions(&invocation.on_done);
        self.transitions(&invocation.on_error);
    }

    fn reads(&mut self, reads: &Reads) {
        self.bytes += FIELD_BYTES * reads.len();
    }

    fn transitions(&mut self, transitions: &[Transition]) {
        for transition in transitions {
            self.bytes += TRANSITION_BYTES;
            transition.guard.iter().for_each(|guard| self.expression(guard));
            if let Some(error) = transition.error.as_ref().filter(|it| self.is_new(it)) {
                self.error(error);
            }
            let texts = transition.description.iter().chain(&transition.meta);
            texts.for_each(|text| self.shared_text(text));
            self.actions(&transition.actions);
            if self.is_new(&transition.roles) {
                transition.roles.iter().for_each(|role| self.text(role));
            }
        }
    }

    fn actions(&mut self, Actions { assign, append, send, .. }: &Actions) {
        if self.is_new(assign) {
            self.assignments(assign);
        }
        if self.is_new(append) {
            append.iter().for_each(|(_, item)| self.expression(item));
        }
        if self.is_new(send) {
            for action in send.iter() {
                self.bytes += PART_BYTES;
                self.expression(&action.id);
                action.create.iter().chain([&action.data]).for_each(|input| self.input(input));
            }
        }
    }

    fn assignments(&mut self, tables: &[Assignments]) {
        self.bytes += ITEM_BYTES * tables.len();
        tables.iter().flatten().for_each(|(_, value)| self.expression(value));
    }

    fn schedule(&mut self, schedule: &Schedule) {
        let settings = match schedule {
            Schedule::Fixed(_) => return,
            Schedule::Delay(expression) | Schedule::At(expression) => {
                return self.expression(expression);
            }
            Schedule::Repeat(Repeat::Every(period)) => [Some(period), None],
            Schedule::Repeat(Repeat::Cron { cron, zone }) => [Some(cron), zone.as_ref()],
        };
        for setting in settings.into_iter().flatten() {
            match setting {
                Setting::Literal(value) => self.value(value),
                Setting::Computed(expression) => self.expression(expression),
            }
        }
    }

    fn task(&mut self, task: &Task) {
        self.bytes += TASK_BYTES;
        task.description.iter().for_each(|text| self.text(text));
        task.priority.iter().chain(&task.key).for_each(|expression| self.expression(expression));
        task.declared_input.iter().for_each(|fields| self.fields(fields));
        self.fields(std::slice::from_ref(&task.output));
    }

    fn fields(&mut self, fields: &[Field]) {
        for field in fields {
            self.bytes += FIELD_BYTES + field.name.len();
            self.kind(&field.kind);
            field.default.iter().for_each(|value| self.value(value));
            field.computed_default.iter().for_each(|expression| self.expression(expression));
            field.description.iter().for_each(|text| self.text(text));
            if self.is_new(&field.values) {
                field.values.iter().for_each(|text| self.text(text));
            }
            if self.is_new(&field.parts) {
                self.fields(&field.parts);
            }
        }
    }

    fn expression(&mut self, expression: &Arc<Expression>) {
        self.bytes += ITEM_BYTES;
        if self.is_new(expression) {
            // String literals are copies of parts of the text.
            self.bytes += PART_BYTES + 2 * expression.text.len() + ITEM_BYTES * expression.nodes();
            self.kind(&expression.kind);
        }
    }

    fn kind(&mut self, kind: &Type) {
        if let Type::List(item) | Type::Map(item) = kind
            && self.is_new(item)
        {
            self.bytes += ITEM_BYTES;
            self.kind(item);
        } else if let Type::Object(members) = kind
            && self.is_new(members)
        {
            for member in members.iter() {
                self.bytes += ITEM_BYTES;
                self.text(&member.name);
                self.kind(&member.kind);
            }
        }
    }

    fn value(&mut self, value: &Data) {
        self.bytes += ITEM_BYTES;
        if let Data::String(text) | Data::Json(text) = value {
            self.shared_text(text);
        } else if let Data::List(items) = value
            && self.is_new(items)
        {
            items.iter().for_each(|item| self.value(item));
        } else if let Data::Map(entries) = value
            && self.is_new(entries)
        {
            for (key, item) in entries.iter() {
                self.shared_text(key);
                self.value(item);
            }
        }
    }
}
