//! Applies an operator's repair action to an item or a run that is an incident.

use quorate_api::stream::AttemptEnd;
use quorate_definition::invocation::OutcomeKind;
use serde::{Deserialize, Serialize};

use super::capture::with_capture;
use super::children::{final_outcome, open_item, report_to_parent};
use super::item::{
    accept_output, cancel_item, check_output, end_item, output_text, raise_item_incident,
    resume_item, settle_item, stop_run,
};
use super::record::{
    Item, ItemStatus, Phase, Run, RunWork, Target, definition_of, handlers_of, known_item,
    known_parent, save_item,
};
use super::start::{CreateChild, admit_item, is_erased, start_child, with_variables};
use super::tasks::{remove_ended_task, with_arguments};
use crate::chart::read_object;
use crate::error::{Failure, Reason};
use crate::instance::{Apply, Instance, LinkStatus, save_without_revision, write_attempt_end};
use crate::job::{ItemKey, Job, Outcome};
use crate::storage::broken_invariant;
use crate::task::{Ending, Output};

/// A repair action: what an operator does with an incident.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RepairAction {
    /// Retries the work. A task receives a fresh set of attempts, and a child reports its current
    /// result.
    Retry {
        /// Whether to repeat work that may already have been done: to rerun a handler whose output
        /// was invalid, or to replace a deleted child.
        rerun: bool,
    },
    /// Runs a task or creates a child again, with another input.
    RetryWith {
        /// The new input, as a JSON object.
        input: String,
        /// Whether to run the task again even if its handler has already succeeded.
        rerun: bool,
    },
    /// Completes a task or a child with this output.
    Resolve(Output),
    /// Abandons the work. This is refused if an instance would then wait forever.
    Discard,
}

/// Applies a repair action to an item. If a transient error prevents a retry from creating a child,
/// the retry becomes waiting work. On an error, nothing has changed.
pub(crate) fn apply_item_repair(
    apply: &mut Apply<'_>,
    run: &mut Run,
    index: u32,
    action: &RepairAction,
    create: CreateChild,
) -> Result<(), Failure> {
    if let RepairAction::RetryWith { input, rerun } = action {
        replace_input(apply, run, index, input, *rerun)?;
    }
    let Err(failure) = try_repair(apply, run, index, action, create) else { return Ok(()) };
    let mut item = known_item(apply, run, index);
    let incident = item.block.filter(|block| block.is_incident());
    let has_failed_again = matches!(action, RepairAction::RetryWith { .. })
        || (matches!(action, RepairAction::Retry { .. }) && !failure.is_failure_of_work());
    if failure.is_transient() {
        let job = Job::RepairItem(run.item_key(index));
        item.retried = incident.or(item.retried);
        item.block =
            Some(apply.blocked_mut().block(run.subject(Some(&item)), job, failure, item.block));
        save_item(apply, run, item);
    } else if let ItemStatus::Incident(Outcome { kind, .. }) = item.status
        && (has_failed_again || incident.is_none())
    {
        // Store the new failure in the incident, so that it shows the latest bad input or output. A
        // retry that had to wait also ends up here, because its operator cannot be sent the error.
        raise_item_incident(apply, run, item, kind, failure);
    } else {
        return Err(failure);
    }
    Ok(())
}

fn try_repair(
    apply: &mut Apply<'_>,
    run: &mut Run,
    index: u32,
    action: &RepairAction,
    create: CreateChild,
) -> Result<(), Failure> {
    let item = known_item(apply, run, index);
    let is_wanted = !run.is_cancelled()
        || (run.is_abandoning() && matches!(item.target, Target::None) && !is_erased(apply, run));
    let rerun = !matches!(action, RepairAction::Retry { rerun: false });
    match (action, item.target.clone()) {
        _ if !is_wanted => cancel_item(apply, run, item),
        (RepairAction::Discard, _) if run.is_spawned => {
            cancel_item(apply, run, item);
            discard_spawned(apply, run);
        }
        (RepairAction::Discard, _) if run.fail_fast && !run.is_cancelled() => {
            return Err(Reason::CannotDiscard.into());
        }
        (RepairAction::Discard, _) => cancel_item(apply, run, item),
        (RepairAction::Resolve(output), _) => resolve_item(apply, run, item, output)?,
        (_, Target::Task { number, .. }) => retry_task(apply, run, item, number, rerun)?,
        (_, Target::Child { id }) => retry_child(apply, run, item, &id, rerun.then_some(create))?,
        (_, Target::None) => recreate_child(apply, run, item, create)?,
    }
    Ok(())
}

/// Gives up the outcome of a spawned run, for which no state waits.
fn discard_spawned(apply: &mut Apply<'_>, run: &mut Run) {
    if run.phase != Phase::Cancelling {
        stop_run(apply, run, Phase::Cancelling);
    }
}

pub(crate) fn is_retry_waiting(apply: &Apply<'_>, key: ItemKey) -> bool {
    open_item(apply, key).is_some_and(|(_, item)| matches!(item.status, ItemStatus::Incident(_)))
}

/// Replaces the input of an item. A task's input is validated by the version that opened the run.
fn replace_input(
    apply: &mut Apply<'_>,
    run: &mut Run,
    index: u32,
    input: &str,
    rerun: bool,
) -> Result<(), Failure> {
    let item = known_item(apply, run, index);
    let definition = definition_of(apply, run).ok_or(Reason::HasNoInput)?;
    match (&item.target, run.task_name().and_then(|name| definition.task(name))) {
        (Target::Task { number, .. }, Some(declared)) => {
            let given = read_object(Some(input), apply.meter)?;
            let input = definition.accept_input(declared, &given, apply.meter)?;
            let task = apply.tasks().indexed_task(*number);
            if task.effect == OutcomeKind::Completed && !rerun {
                return Err(Reason::NeedsRerun.into());
            }
            apply.tasks_mut().replace_input(&task, &input);
        }
        (Target::Child { id }, _) if own_child(apply, run, &item, id).is_some() => {
            return Err(Reason::HasNoInput.into());
        }
        _ => save_item(apply, run, Item { input: Some(input.to_owned()), ..item }),
    }
    Ok(())
}

/// Returns the input of an item that has not ended, unless it cannot be computed.
pub(crate) fn input_of(apply: &mut Apply<'_>, key: ItemKey) -> Option<String> {
    let (mut run, item) = open_item(apply, key)?;
    if let Target::Task { number, .. } = item.target {
        return apply.tasks().input_text(&apply.tasks().indexed_task(number));
    }
    definition_of(apply, &run)?;
    item.input.clone().or_else(|| {
        with_capture(apply, &mut run, |apply, _, template| {
            with_variables(apply, &item, template, |template| template.eval_input()).ok()
        })
    })
}

/// Validates the output with which an operator resolves an incident. For an active run, the
/// parent's current version applies, because its `onDone` will read the output.
fn accept_resolution(apply: &Apply<'_>, run: &Run, output: &Output) -> Result<String, Failure> {
    let output = output_text(apply, run, output)?;
    if matches!(run.phase, Phase::Cancelling | Phase::Undoing) {
        return accept_output(apply, run, &output);
    }
    let parent = known_parent(apply, run.parent());
    let handlers = handlers_of(&parent, run).map(|id| parent.definition.invocation(id));
    match handlers.filter(|it| !run.is_spawned || it.transitions().next().is_some()) {
        Some(declared) => check_output(apply, declared, &output),
        None => accept_output(apply, run, &output),
    }
}

fn resolve_item(
    apply: &mut Apply<'_>,
    run: &mut Run,
    mut item: Item,
    output: &Output,
) -> Result<(), Failure> {
    let outcome = Outcome::completed(accept_resolution(apply, run, output)?);
    if let Target::Task { number, .. } = item.target {
        let ending = Ending::Completed(output);
        let task = apply.tasks().indexed_task(number).after(ending);
        write_attempt_end(apply, &task, AttemptEnd::Completed);
        item = with_arguments(apply, run, item, &task);
        remove_ended_task(apply, run, &task, ending, apply.tasks().recent_attempts(&task));
    }
    end_item(apply, run, item, outcome);
    Ok(())
}

fn retry_task(
    apply: &mut Apply<'_>,
    run: &mut Run,
    item: Item,
    number: u64,
    rerun: bool,
) -> Result<(), Failure> {
    let task = apply.tasks().indexed_task(number);
    if task.effect == OutcomeKind::Completed && !rerun {
        let output = apply.tasks().kept_output(&task).ok_or(Reason::NeedsRerun)?;
        return resolve_item(apply, run, item, &Output::Json(output));
    }
    if !task.has_input() {
        return Err(Reason::NeedsInput.into());
    }
    let task = write_attempt_end(apply, &task, AttemptEnd::Failed);
    apply.tasks_mut().retry(&task);
    resume_item(apply, run, item);
    Ok(())
}

/// Reads the child of an item, unless it has been deleted.
fn own_child<'a>(apply: &Apply<'_>, run: &Run, item: &Item, id: &'a str) -> Option<Instance<'a>> {
    let RunWork::Children { machine, .. } = &run.work else {
        broken_invariant("a task is a child")
    };
    let child = apply.db.load(apply.db.catalog.get(machine)?, id, apply.meter)?;
    (child.parent()?.item == run.item_key(item.index)).then_some(child)
}

fn retry_child(
    apply: &mut Apply<'_>,
    run: &mut Run,
    item: Item,
    id: &str,
    recreate: Option<CreateChild>,
) -> Result<(), Failure> {
    match (own_child(apply, run, &item, id), recreate) {
        (Some(mut child), _) if child.is_final() => {
            let outcome = final_outcome(apply, &child, apply.entry.actor.as_deref());
            if child.record.runs.stopping == 0 {
                settle_item(apply, run, item, outcome);
            } else {
                // The child has cancelled work that is still running. Report its outcome through a
                // job, which waits until that work has ended.
                report_to_parent(apply, &mut child, LinkStatus::Reported, Some(outcome));
                save_without_revision(apply, &mut child);
                resume_item(apply, run, item);
            }
        }
        (Some(mut child), _) => {
            child.parent_mut().status = LinkStatus::Awaited;
            save_without_revision(apply, &mut child);
            resume_item(apply, run, item);
        }
        (None, Some(create)) => recreate_child(apply, run, item, create)?,
        (None, None) => {
            let output = item.reported.clone().ok_or(Reason::NeedsRerun)?;
            resolve_item(apply, run, item, &Output::Json(output))?;
        }
    }
    Ok(())
}

fn recreate_child(
    apply: &mut Apply<'_>,
    run: &mut Run,
    item: Item,
    create: CreateChild,
) -> Result<(), Failure> {
    admit_item(apply, run)?;
    with_capture(apply, run, |apply, run, template| start_child(apply, run, item, template, create))
}

/// Prepares a run for another try, after its `forEach` or its outcome transition has failed.
pub(crate) fn apply_run_repair(
    apply: &mut Apply<'_>,
    run: &mut Run,
    action: &RepairAction,
) -> Result<(), Failure> {
    match action {
        RepairAction::Retry { .. } => {}
        RepairAction::RetryWith { .. } => return Err(Reason::HasNoInput.into()),
        RepairAction::Resolve(output) if run.completed == 1 && run.is_single() => {
            let outcome = Outcome::completed(accept_resolution(apply, run, output)?);
            let item = known_item(apply, run, 0);
            save_item(apply, run, Item { status: ItemStatus::Ended(outcome), ..item });
        }
        RepairAction::Resolve(_) => return Err(Reason::NeedsNoOutput.into()),
        RepairAction::Discard if run.total.is_none() && run.is_abandoning() => run.total = Some(0),
        RepairAction::Discard if run.is_spawned => discard_spawned(apply, run),
        RepairAction::Discard => return Err(Reason::CannotDiscard.into()),
    }
    Ok(())
}
