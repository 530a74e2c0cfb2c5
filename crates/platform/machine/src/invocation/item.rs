//! Ends and cancels items, by the same rules for tasks and children.

use quorate_definition::invocation::{Invocation, OutcomeKind};

use super::decide::match_on_error;
use super::record::{
    Item, ItemStatus, Phase, Run, RunWork, Target, declaration_of, handlers_of, known_item,
    known_parent, save_item,
};
use super::tasks::cancel_task;
use crate::error::{Failure, Reason};
use crate::instance::Apply;
use crate::job::{Job, Outcome};
use crate::task::Output;

/// Applies the outcome of an item. Returns the failure if the item becomes an incident instead
/// of ending.
pub(super) fn settle_item(
    apply: &mut Apply<'_>,
    run: &mut Run,
    item: Item,
    mut outcome: Outcome,
) -> Option<Failure> {
    outcome.result = outcome.result.and_then(|output| accept_output(apply, run, &output));
    let failure = match (&outcome.result, run.phase) {
        (Err(failure), Phase::Undoing) => failure.clone(),
        (Err(failure), Phase::Running) if run.fail_fast || !failure.is_failure_of_work() => {
            let address = run.parent().clone();
            let parent = known_parent(apply, &address);
            match match_on_error(apply, &parent, handlers_of(&parent, run), &item, failure) {
                Ok(()) => {
                    run.error = Some(failure.clone());
                    end_item(apply, run, item, outcome);
                    stop_run(apply, run, Phase::Failed);
                    return None;
                }
                Err(failure) => failure,
            }
        }
        _ => {
            end_item(apply, run, item, outcome);
            return None;
        }
    };
    raise_item_incident(apply, run, item, outcome.kind, failure.clone());
    Some(failure)
}

/// Validates an item's `output` against its declaration, and returns the declared fields.
pub(super) fn accept_output(apply: &Apply<'_>, run: &Run, output: &str) -> Result<String, Failure> {
    if matches!(run.work, RunWork::Undo { .. }) {
        return Ok("{}".to_owned());
    }
    check_output(apply, declaration_of(apply, run).ok_or(Failure::Cancelled)?, output)
}

pub(super) fn check_output(
    apply: &Apply<'_>,
    declared: &Invocation,
    output: &str,
) -> Result<String, Failure> {
    declared.accept_output(output, apply.meter).map_err(|error| {
        Failure::Output(Reason::invalid_output(declared.done_name(), error).into())
    })
}

pub(crate) fn declares_output(apply: &Apply<'_>, run: &Run) -> bool {
    !matches!(run.work, RunWork::Undo { .. })
        && declaration_of(apply, run).is_some_and(|it| !it.output().is_empty())
}

/// Returns the task output that a worker or an operator has reported, as JSON.
pub(super) fn output_text(
    apply: &Apply<'_>,
    run: &Run,
    output: &Output,
) -> Result<String, Failure> {
    // An oversized output is an error only if the invocation declares an output.
    if let Output::TooLarge(bytes) = *output
        && declares_output(apply, run)
    {
        return Err(Failure::Output(Reason::OutputTooLarge { bytes }.into()));
    }
    Ok(output.text().unwrap_or("{}").to_owned())
}

pub(super) fn end_item(apply: &mut Apply<'_>, run: &mut Run, mut item: Item, outcome: Outcome) {
    item.reported = None;
    run.ended += 1;
    run.begun += u32::from(outcome.kind != OutcomeKind::NotStarted);
    run.completed += u32::from(outcome.kind == OutcomeKind::Completed && outcome.result.is_ok());
    apply.blocked_mut().unblock(&run.parent().machine, item.block.take());
    set_item_status(apply, run, item, ItemStatus::Ended(outcome));
}

pub(super) fn raise_item_incident(
    apply: &mut Apply<'_>,
    run: &mut Run,
    mut item: Item,
    kind: OutcomeKind,
    failure: Failure,
) {
    let job = Job::RepairItem(run.item_key(item.index));
    apply
        .blocked_mut()
        .unblock(&run.parent().machine, item.block.take_if(|block| block.is_waiting()));
    item.block = Some(apply.blocked_mut().block(
        run.subject(Some(&item)),
        job,
        failure.clone(),
        item.block.or(item.retried),
    ));
    run.incidents += 1;
    set_item_status(apply, run, item, ItemStatus::Incident(Outcome::without_output(kind, failure)));
}

/// Marks an item as running, and ends its incident if it has one.
pub(super) fn resume_item(apply: &mut Apply<'_>, run: &mut Run, mut item: Item) {
    item.retried = item.block.filter(|block| block.is_incident()).or(item.retried);
    apply.blocked_mut().unblock(&run.parent().machine, item.block.take());
    set_item_status(apply, run, item, ItemStatus::Running);
}

fn set_item_status(apply: &mut Apply<'_>, run: &mut Run, item: Item, status: ItemStatus) {
    run.incidents -= u32::from(matches!(item.status, ItemStatus::Incident(_)));
    save_item(apply, run, Item { status, ..item });
    // Unblock a waiting run: above the quota, its next item may have been waiting for this item.
    let block = run.block.take_if(|block| block.is_waiting());
    apply.blocked_mut().unblock(&run.parent().machine, block);
}

/// Moves `run` to `phase`, in which it starts no further items and cancels the open ones.
pub(super) fn stop_run(apply: &mut Apply<'_>, run: &mut Run, phase: Phase) {
    run.enter(phase);
    let block = run.block.take();
    apply.blocked_mut().unblock(&run.parent().machine, block);
    // Cancel the run's first task immediately. Children are cancelled later by a job, so that
    // messages from the same transition reach them first.
    if run.cancelled == 0 && run.can_cancel() && run.task_name().is_some() {
        cancel_next_item(apply, run);
    }
}

pub(super) fn cancel_next_item(apply: &mut Apply<'_>, run: &mut Run) {
    let item = known_item(apply, run, run.cancelled);
    run.cancelled += 1;
    // Skip a child that does not exist yet if the run abandons its children instead of cancelling
    // them. The child must still be created, so its incident stays open.
    if !(run.is_abandoning() && matches!(item.target, Target::None)) {
        cancel_item(apply, run, item);
    }
}

/// Requests the cancellation of an item. A child receives its cancel event and runs on to a final
/// state, so that it can undo its work. A leased task ends when its current attempt does.
pub(super) fn cancel_item(apply: &mut Apply<'_>, run: &mut Run, item: Item) {
    match (&item.status, &item.target) {
        (ItemStatus::Ended(_), _) => {}
        (_, Target::Task { number, .. }) => {
            let task = apply.tasks().indexed_task(*number);
            cancel_task(apply, run, item, &task);
        }
        (ItemStatus::Incident(outcome), _) => {
            let outcome = outcome.clone();
            end_item(apply, run, item, outcome);
        }
        (ItemStatus::Running, _) => apply
            .jobs_mut()
            .push(&run.parent().machine, &Job::CancelChild(run.item_key(item.index))),
    }
}
