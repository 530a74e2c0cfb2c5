//! Executes the jobs that advance runs. The `invocation` module selects the transitions of parents
//! and children, and this module writes them.

use std::sync::Arc;

use quorate_api::incident::WorkKind;

use super::propose::{create_instance, not_found};
use super::timers::{CaughtUp, catch_up, load_current};
use super::write::write_decided;
use crate::blocked::{BlockHandle, Subject};
use crate::error::{Applied, Failure, Reason};
use crate::events::Details;
use crate::instance::{
    Apply, LinkStatus, NewInstance, ParentLink, defer_event, save_without_revision,
};
use crate::invocation::{
    Cancellation, RepairAction, Run, apply_item_repair, apply_run_repair, block_run,
    cancellation_of, detach_child, finish_run, is_retry_waiting, known_run, reported_outcome,
    save_run, settle_cancellation, settle_children, work_on_items,
};
use crate::job::{ChildReport, ItemKey, Job, RunKey};

fn create_child(apply: &mut Apply<'_>, new: NewInstance<'_>) -> Result<(), Reason> {
    create_instance(apply, new).map(drop).map_err(|rejected| rejected.reason)
}

/// Saves a changed run. If the run has an outcome, its parent takes `onDone` or `onError`. If that
/// transition fails, the run is blocked and the reason is returned.
pub(crate) fn conclude_run(apply: &mut Apply<'_>, run: Run) -> Option<Reason> {
    // Only save a run that is an incident, because only an operator may retry it. It arrives here
    // because its items can still end.
    if run.is_incident() {
        save_run(apply, run);
        return None;
    }
    take_outcome(apply, run)
}

fn take_outcome(apply: &mut Apply<'_>, run: Run) -> Option<Reason> {
    let address = run.parent().clone();
    let apply = &mut apply.with_trace(run.trace);
    match finish_run(apply, run, &address) {
        Ok(Some((mut parent, decided))) => write_decided(apply, &mut parent, decided),
        Ok(None) => {}
        Err(reason) => return Some(reason),
    }
    None
}

/// Runs [`Job::AdvanceRun`]: catches up the parent, then starts, cancels or finishes the run.
pub(crate) fn advance_run(apply: &mut Apply<'_>, key: RunKey, block: Option<BlockHandle>) {
    let Some(run) = Run::read(&apply.db.storage, key, apply.meter) else { return };
    let caught_up = catch_up(apply, &run.parent().machine, &run.parent().id);
    // Read the run again, because catching up the parent may have fired a timer that closed it.
    let Some(mut run) = Run::read(&apply.db.storage, key, apply.meter) else { return };
    if run.begin_job(block)
        && let Ok(caught_up) = caught_up
    {
        work_on_run(apply, caught_up.with(run), conclude_run);
    } else {
        save_run(apply, run);
    }
}

fn work_on_run(
    apply: &mut Apply<'_>,
    run: CaughtUp<Run>,
    conclude: fn(&mut Apply<'_>, Run) -> Option<Reason>,
) {
    let mut run = run.into_inner();
    match work_on_items(apply, &mut run, create_child) {
        Ok(()) => drop(conclude(apply, run)),
        Err(failure) => block_run(apply, run, failure),
    }
}

/// Runs [`Job::ReportChild`], and returns whether the report must wait.
pub(crate) fn report_child(
    apply: &mut Apply<'_>,
    report: Box<ChildReport>,
    block: Option<BlockHandle>,
) -> bool {
    let ChildReport { child, parent, .. } = &*report;
    let result = apply.in_machine(&parent.machine, |apply| {
        let outcome = reported_outcome(apply, &report)?;
        catch_up(apply, &parent.machine, &parent.id)?;
        if let Some(run) = settle_children(apply, &report, outcome) {
            conclude_run(apply, run);
        }
        Ok(())
    });
    let Err(reason) = result else {
        apply.blocked_mut().unblock(&child.machine, block);
        return false;
    };
    let subject = Subject {
        kind: WorkKind::Message,
        instance: child.clone(),
        ancestors: Vec::new(),
        state: Arc::default(),
        name: "(outcome)".into(),
        target: Some(format!("{}/{}", parent.machine, parent.id)),
    };
    apply.blocked_mut().block(subject, Job::ReportChild(report), reason.into(), block);
    true
}

/// Runs [`Job::CancelChild`]: sends a child its cancel event, or abandons it if there is none.
pub(crate) fn cancel_child(apply: &mut Apply<'_>, key: ItemKey) {
    let Some(cancellation) = cancellation_of(apply, key) else { return };
    let result = apply
        .in_machine(&cancellation.machine, |apply| ask_child_to_stop(apply, key, &cancellation));
    settle_cancellation(apply, key, result);
}

fn ask_child_to_stop(
    apply: &mut Apply<'_>,
    key: ItemKey,
    cancellation: &Cancellation,
) -> Result<(), Reason> {
    let Cancellation { parent, machine, id, event, roles, trace } = cancellation;
    // Do nothing unless this item still awaits the child. A child that has ended or was deleted has
    // already sent its outcome, and its id may have been reused.
    let is_awaited = |link: &ParentLink| link.item == key && link.status == LinkStatus::Awaited;
    let Some(mut child) =
        load_current(apply, machine, id).filter(|it| it.parent().is_some_and(is_awaited))
    else {
        return Ok(());
    };
    let Some(event) = event else {
        detach_child(apply, &mut child, Failure::Abandoned);
        save_without_revision(apply, &mut child);
        return Ok(());
    };
    if !child.has_deferred_cancellation() {
        let details = Details { origin: Some(parent.clone().into()), ..Details::default() };
        defer_event(&mut apply.with_trace(*trace), &mut child, event, None, Some(roles), &details)?;
    }
    // Reload the child: catching up delivers the deferred cancel event.
    load_current(apply, machine, id);
    Ok(())
}

/// Applies the command with which an operator abandons a child.
pub(crate) fn abandon_child(apply: &mut Apply<'_>, machine: &str, id: &str) -> Applied<()> {
    let Some(mut child) = load_current(apply, machine, id) else {
        return Err(not_found(apply, machine, id));
    };
    if child.parent().is_none() {
        return Err(child.reject(apply.entry, Reason::NoParent));
    }
    detach_child(apply, &mut child, Failure::Abandoned);
    save_without_revision(apply, &mut child);
    Ok(())
}

/// Continues an operator's retry of a failed item, which had to wait, for example for the quota.
pub(crate) fn continue_retry(apply: &mut Apply<'_>, key: ItemKey) {
    let parent = known_run(apply, key.run).parent().clone();
    if let Ok(caught_up) = catch_up(apply, &parent.machine, &parent.id)
        && is_retry_waiting(apply, key)
    {
        // Pass `rerun: true`: a retry waits only if it was allowed to repeat the work.
        repair_item(apply, caught_up.with(key), &RepairAction::Retry { rerun: true })
            .expect("a failure becomes an incident");
    }
}

/// Applies a repair action to an item. If its run then has an outcome, the parent handles it.
pub(crate) fn repair_item(
    apply: &mut Apply<'_>,
    key: CaughtUp<ItemKey>,
    action: &RepairAction,
) -> Result<(), Failure> {
    let mut run = known_run(apply, key.run);
    apply_item_repair(apply, &mut run, key.index, action, create_child)?;
    conclude_run(apply, run);
    Ok(())
}

/// Applies a repair action to a run, and advances it.
pub(crate) fn repair_run(
    apply: &mut Apply<'_>,
    key: CaughtUp<RunKey>,
    action: &RepairAction,
) -> Result<(), Failure> {
    let mut run = key.with(known_run(apply, *key));
    apply_run_repair(apply, &mut run, action)?;
    work_on_run(apply, run, take_outcome);
    Ok(())
}
