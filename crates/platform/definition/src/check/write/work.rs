//! The canonical form of invocations, messages and the results of final states.

use std::sync::Arc;

use crate::check::schema::keys::{ErrorTable, InvokeTable, MessageTable};
use crate::check::write::fields;
use crate::expr::Expression;
use crate::model::chart::DeclaredError;
use crate::model::invocation::{Compensate, DEFAULT_CANCEL_EVENT, FinalResult, Invocation};
use crate::model::message::SendAction;
use crate::model::task::Input;
use crate::syntax::tree::{Value, member};

/// Returns the canonical form of a table of expressions.
fn input_value(input: &Input) -> Value {
    Value::Object(input.iter().map(|(name, it)| member(name, Value::string(it.text()))).collect())
}

/// Returns the canonical form of an invocation, given that of its transitions.
pub(crate) fn invocation_value(
    invocation: &Invocation,
    on_done: Option<Value>,
    on_error: Option<Value>,
) -> Value {
    let text = |expression: &Arc<Expression>| Value::string(expression.text());
    let child = invocation.work.child();
    let cancel_event = child.and_then(|child| child.cancel_event.as_deref());
    let output = child.map(|_| invocation.output()).filter(|output| !output.is_empty());
    InvokeTable {
        name: (*invocation.name != *invocation.work.name())
            .then(|| Value::string(&invocation.name)),
        task: invocation.work.task().map(|task| Value::string(&task.name)),
        machine: child.map(|child| Value::string(&child.machine)),
        input: invocation.input.as_ref().map(input_value),
        on_done,
        on_error,
        for_each: invocation.for_each.as_ref().map(text),
        undo: invocation.undo.as_ref().map(|task| Value::string(&task.name)),
        accumulate: invocation.accumulate.then_some(Value::Bool(true)),
        max_concurrency: invocation.max_concurrency.map(|max| Value::Int(max.into())),
        fail_fast: (!invocation.fail_fast).then_some(Value::Bool(false)),
        id: child.and_then(|child| child.id.as_ref()).map(text),
        output: output.map(fields::to_value),
        cancel_event: cancel_event.filter(|it| *it != DEFAULT_CANCEL_EVENT).map(Value::string),
        abandon: (child.is_some() && cancel_event.is_none()).then_some(Value::Bool(true)),
    }
    .into_value()
}

pub(crate) fn compensate_value(compensate: &Compensate) -> Value {
    match compensate {
        Compensate::All => Value::Bool(true),
        Compensate::Only(names) => Value::strings(names),
    }
}

/// Returns the canonical form of the `output` of a final state.
pub(crate) fn output_value(result: &FinalResult) -> Option<Value> {
    let FinalResult::Output(output) = result else { return None };
    Some(input_value(output))
}

/// Returns the canonical form of the `error` of a final state.
pub(crate) fn error_value(result: &FinalResult) -> Option<Value> {
    if let FinalResult::Error(error) = result { Some(error_table(error)) } else { None }
}

pub(crate) fn error_table(DeclaredError { code, message }: &DeclaredError) -> Value {
    let message = message.as_ref().map(|it| Value::string(it.text()));
    ErrorTable { code: Some(Value::string(code)), message }.into_value()
}

pub(crate) fn send_value(action: &SendAction) -> Value {
    MessageTable {
        machine: Some(Value::string(&action.machine)),
        id: Some(Value::string(action.id.text())),
        event: Some(Value::string(&action.event)),
        data: input_value(&action.data).non_empty(),
        create: action.create.as_ref().map(input_value),
    }
    .into_value()
}
