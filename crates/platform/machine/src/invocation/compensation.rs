//! Executes a `compensate` state: waits for cancelled work, then undoes the runs in the undo log.
//!
//! Each compensation step is scheduled in the instance's timer index. It therefore survives a
//! crash, runs before any later command, and is throttled like a timer if it loops. The log entry
//! that schedules a step also runs it, if the budget allows.

use std::sync::Arc;

use quorate_definition::invocation::{Compensate, OutcomeKind};
use quorate_definition::meter::JSON_BYTES_PER_UNIT;
use quorate_definition::{Definition, StateId};
use serde_json::Value;

use super::decide::Decided;
use super::record::{
    Item, LogLink, Run, RunWork, Target, declaration_of, known_item, known_run, save_run,
};
use super::start::{admit_item, create_task};
use crate::chart::{Cause, StateChange};
use crate::error::Reason;
use crate::instance::{Apply, Instance, unblock_steps};
use crate::job::{Outcome, Step};
use crate::storage::broken_invariant;
use crate::task::Arguments;

/// Schedules the next compensation step if the instance is in a `compensate` state and has no
/// cancelled work or undo tasks to wait for. Otherwise clears the schedule.
pub(super) fn schedule_step(apply: &mut Apply<'_>, instance: &mut Instance<'_>) {
    let is_ready = instance.definition.node(instance.record.state).compensate.is_some()
        && !instance.record.runs.is_winding_down();
    if !is_ready {
        unblock_steps(apply, instance, |step| step == Step::Compensation);
    }
    let is_due = is_ready && instance.blocked_step(Step::Compensation).is_none();
    let now_ms = apply.db.now_ms();
    let earliest_ms = now_ms.saturating_add(instance.loop_pause_ms());
    let due_ms = &mut instance.record.runs.compensation_due_ms;
    // Keep an existing delay, so that further changes to the instance do not extend it.
    let paused_until_ms = due_ms.filter(|due_ms| *due_ms > now_ms);
    *due_ms = is_due.then_some(earliest_ms.min(paused_until_ms.unwrap_or(u64::MAX)));
    if is_due {
        let name = (instance.definition.shared_name(), instance.id.to_owned());
        apply.db.tasks.due_compensations.push(name);
    }
}

fn selection(definition: &Definition, leaf: StateId) -> &Compensate {
    let compensate = definition.node(leaf).compensate.as_ref();
    compensate.unwrap_or_else(|| broken_invariant("a compensation is due in another state"))
}

/// Starts to undo the newest run in the undo log that the instance's `compensate` state selects.
/// Returns false if no such run is left.
pub(crate) fn begin_undo(apply: &mut Apply<'_>, instance: &mut Instance<'_>) -> bool {
    let selection = selection(&instance.definition, instance.record.state);
    let log = &instance.record.runs.undo_log;
    let selected = log.iter().enumerate().filter(|(_, stack)| selection.selects(&stack.name));
    let Some((top, index)) = selected.filter_map(|(index, it)| Some((it.top?, index))).max() else {
        return false;
    };
    let mut source = known_run(apply, instance.run_key(top));
    assert!(source.ended == source.started, "undoing must not overtake the work of run {top}");
    let stack = &mut instance.record.runs.undo_log[index];
    stack.top = source.logged.replace(LogLink { previous: None }).and_then(|link| link.previous);
    stack.is_undoing = true;
    if !stack.name.is_empty() {
        source.name = Arc::clone(&stack.name);
    }
    let task = declaration_of(apply, &source).and_then(|declared| declared.undo.clone());
    let task = task.unwrap_or_else(|| broken_invariant("a logged run has no undo task"));
    let number = apply.db.next_run_number();
    let run = Run::undoing(instance, number, &source, &task.name);
    instance.record.runs.undoing = Some(number);
    save_run(apply, source);
    save_run(apply, run);
    true
}

/// Removes the undone invocations from the undo log, before a `compensate` state takes `onDone`.
pub(crate) fn finish_compensation(apply: &mut Apply<'_>, instance: &mut Instance<'_>) {
    unblock_steps(apply, instance, |step| step == Step::Compensation);
    let selection = selection(&instance.definition, instance.record.state);
    instance.record.runs.undo_log.retain(|stack| !selection.selects(&stack.name));
}

/// Creates the next undo tasks of `run`, as far as the budget and the storage quota allow.
pub(super) fn start_undo_tasks(apply: &mut Apply<'_>, run: &mut Run) -> Result<(), Reason> {
    let RunWork::Undo { source, next: first, .. } = run.work else {
        broken_invariant("a run is no undo run")
    };
    let source = known_run(apply, run.sibling(source));
    for index in (first..source.started).take(apply.db.limits().max_items_per_step) {
        admit_item(apply, run)?;
        let original = known_item(apply, &source, index);
        if let RunWork::Undo { next, .. } = &mut run.work {
            *next = index + 1;
        }
        if let Some(outcome) = original.entry() {
            let input = undo_input(&original, outcome);
            apply.meter.charge(input.len() / JSON_BYTES_PER_UNIT);
            let arguments = Arguments::new(original.placement.clone().unwrap_or_default(), input);
            let item = run.next_item(original.value[0].clone());
            create_task(apply, run, item, arguments, 0);
        }
        if !run.can_start() || apply.meter.is_exhausted() {
            break;
        }
    }
    Ok(())
}

/// Returns the input of the task that undoes `original`, as JSON.
fn undo_input(original: &Item, outcome: &Outcome) -> String {
    let id = Value::from(original.target.id().unwrap_or_default());
    // Default to `{}`: an item has no input if evaluating it failed and an operator resolved that.
    let input = original.input.as_deref().unwrap_or("{}");
    // The undo handler trusts `failed` to mean that no request can still land.
    let is_unproven =
        outcome.kind == OutcomeKind::Failed && matches!(original.target, Target::Task { .. });
    let told = if is_unproven { OutcomeKind::Unknown } else { outcome.kind };
    let common = format!(r#""id":{id},"input":{input},"outcome":"{}""#, told.as_str());
    match &outcome.result {
        Ok(output) => format!(r#"{{{common},"output":{output}}}"#),
        Err(failure) => {
            let [code, message] = [failure.code(), &failure.event_message()].map(Value::from);
            format!(r#"{{"error":{{"code":{code},"message":{message}}},{common}}}"#)
        }
    }
}

/// Builds the transition that records in the history of `parent` that a step has been undone.
pub(super) fn undone_transition(
    apply: &Apply<'_>,
    run: &mut Run,
    parent: &Instance<'_>,
) -> Decided {
    let RunWork::Undo { source, .. } = run.work else { broken_invariant("a run is no undo run") };
    let source = known_run(apply, run.sibling(source));
    let [invocation, task] = [source.name(), run.name()].map(Value::from);
    Decided {
        cause: Cause::Undone,
        change: StateChange::none(&parent.configuration),
        data: format!(r#"{{"invocation":{invocation},"items":{},"task":{task}}}"#, run.ended),
        task: run.ended_task.take(),
    }
}
