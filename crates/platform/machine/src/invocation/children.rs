//! Reports the outcomes of child instances to their parents, and cancels children.
//!
//! A transition of one instance never touches another. A child reports through a job, and another
//! job cancels it.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_definition::expr::Scope;
use quorate_definition::invocation::{FinalResult, Invocation, OutcomeKind};
use quorate_definition::meter::COPY_BYTES_PER_UNIT;
use quorate_definition::{DeclaredError, Definition, StateId};
use quorate_replica::request::TraceParent;

use super::RevisionKind;
use super::item::{resume_item, settle_item};
use super::record::{
    Item, ItemStatus, Phase, Run, RunWork, Target, known_item, save_item, save_run,
};
use crate::error::{Failure, HandlerError, Reason, truncated};
use crate::events::Origin;
use crate::instance::{Apply, Instance, LinkStatus, Runs};
use crate::job::{ChildReport, ItemKey, Job, Outcome};
use crate::storage::broken_invariant;

/// The length to which a final state's error `message` is truncated for the parent, in bytes.
const MAX_ERROR_MESSAGE_BYTES: usize = 2_048;

pub(crate) struct Cancellation {
    pub(crate) parent: Origin,
    pub(crate) machine: Arc<str>,
    pub(crate) id: String,
    /// The event that cancels the child, or `None` if the child is abandoned instead.
    pub(crate) event: Option<Arc<str>>,
    pub(crate) roles: Vec<String>,
    pub(crate) trace: Option<TraceParent>,
}

/// Queues a report to the parent of `child`, if the child has reached a final state or an operator
/// has forced it out of one.
pub(crate) fn update_parent(
    apply: &mut Apply<'_>,
    child: &mut Instance<'_>,
    revision: RevisionKind<'_>,
) {
    let Some(link) = child.parent() else { return };
    let has_moved =
        matches!(revision, RevisionKind::Transition { change, .. } if !change.exits.is_empty());
    match (link.status, child.is_final()) {
        (LinkStatus::Reported, false) => report_to_parent(apply, child, LinkStatus::Awaited, None),
        (LinkStatus::Reported, true) if !has_moved => {}
        (LinkStatus::Awaited | LinkStatus::Reported, true) => {
            let outcome = final_outcome(apply, child, revision.actor(apply.entry));
            report_to_parent(apply, child, LinkStatus::Reported, Some(outcome));
        }
        (LinkStatus::Awaited | LinkStatus::Abandoned, _) => {}
    }
}

/// Tells a parent that it will receive no outcome from a child, because of `failure`.
pub(crate) fn detach_child(apply: &mut Apply<'_>, child: &mut Instance<'_>, failure: Failure) {
    if child.parent().is_some_and(|link| link.status == LinkStatus::Awaited) {
        report_to_parent(
            apply,
            child,
            LinkStatus::Abandoned,
            Some(Outcome::without_output(OutcomeKind::Unknown, failure)),
        );
        if child.has_deferred_cancellation() {
            // Deliver the deferred events again, which drops the obsolete cancel event.
            child.offer_deferred_at(apply.entry.timestamp_ms);
        }
    }
}

pub(super) fn report_to_parent(
    apply: &mut Apply<'_>,
    child: &mut Instance<'_>,
    status: LinkStatus,
    outcome: Option<Outcome>,
) {
    let address = child.address();
    let version = child.record.version;
    let awaits_items = status == LinkStatus::Reported && child.record.runs.stopping > 0;
    let link = child.parent_mut();
    link.status = status;
    let report = ChildReport {
        child: address.clone(),
        version,
        parent: link.address.clone(),
        item: link.item,
        outcome,
        awaits_items,
    };
    apply.jobs_mut().push(&address.machine, &Job::ReportChild(report.into()));
}

pub(super) fn final_outcome(
    apply: &Apply<'_>,
    child: &Instance<'_>,
    actor: Option<&str>,
) -> Outcome {
    let scope = child.scope(actor, apply.entry.timestamp_ms, &apply.db.zones, apply.meter);
    let outcome = final_result(&child.definition, child.record.state, &scope);
    let is_cancelled = child.parent().is_some_and(|link| link.is_cancelled);
    if is_cancelled { Outcome { kind: OutcomeKind::Cancelled, ..outcome } } else { outcome }
}

/// Reads an item and its run, or returns `None` if the item has ended. A job may run after its
/// item has ended, or even after the run was removed.
pub(super) fn open_item(apply: &Apply<'_>, key: ItemKey) -> Option<(Run, Item)> {
    let run = Run::read(&apply.db.storage, key.run, apply.meter)
        .filter(|run| run.phase != Phase::Ended)?;
    let item = known_item(apply, &run, key.index);
    (!matches!(item.status, ItemStatus::Ended(_))).then_some((run, item))
}

/// Returns the outcome in a child's report. Fails with `ChildStopping` while tasks or children that
/// the child has cancelled are still running.
pub(crate) fn reported_outcome(
    apply: &Apply<'_>,
    report: &ChildReport,
) -> Result<Option<Outcome>, Reason> {
    if report.awaits_items
        && apply
            .db
            .load_at(&report.child, apply.meter)
            .is_some_and(|it| it.record.runs.stopping > 0)
    {
        return Err(Reason::ChildStopping);
    }
    Ok(report.outcome.clone())
}

/// Applies a child's report, and returns the run, not yet saved, if it has changed.
///
/// Reports for the same run that come next in the job queue are applied too. Children often end in
/// bursts, and batching reads and writes the run only once.
pub(crate) fn settle_children(
    apply: &mut Apply<'_>,
    first: &ChildReport,
    outcome: Option<Outcome>,
) -> Option<Run> {
    let (mut run, item) = open_item(apply, first.item)?;
    settle_child(apply, &mut run, item, outcome);
    while run.running() > 0
        && !apply.meter.is_exhausted()
        && let Some(report) = apply.jobs_mut().pop_report(&first.child.machine, run.key)
    {
        let item = known_item(apply, &run, report.item.index);
        if !matches!(item.status, ItemStatus::Ended(_)) {
            settle_child(apply, &mut run, item, report.outcome);
        }
    }
    Some(run)
}

fn settle_child(apply: &mut Apply<'_>, run: &mut Run, mut item: Item, outcome: Option<Outcome>) {
    let Some(outcome) = outcome else { return resume_item(apply, run, item) };
    item.reported = outcome.result.as_ref().ok().cloned();
    settle_item(apply, run, item, outcome);
}

/// Returns what is needed to cancel the child of item `key`, or `None` if the item has ended.
pub(crate) fn cancellation_of(apply: &Apply<'_>, key: ItemKey) -> Option<Cancellation> {
    let (run, item) = open_item(apply, key)?;
    let (RunWork::Children { machine, cancel_event, roles }, Target::Child { id }) =
        (run.work, item.target)
    else {
        broken_invariant("a cancelled item is no child")
    };
    Some(Cancellation {
        parent: run.parent,
        machine,
        id,
        event: cancel_event,
        roles,
        trace: run.trace,
    })
}

/// Records the result of asking a child to cancel. On an error, the request becomes blocked work.
pub(crate) fn settle_cancellation(apply: &mut Apply<'_>, key: ItemKey, result: Result<(), Reason>) {
    let Some((mut run, mut item)) = open_item(apply, key) else { return };
    match result {
        Ok(()) if item.block.is_none() => return,
        Ok(()) => apply.blocked_mut().unblock(&run.parent().machine, item.block.take()),
        Err(reason) => {
            item.block = Some(apply.blocked_mut().block(
                run.subject(Some(&item)),
                Job::CancelChild(key),
                reason.into(),
                item.block,
            ));
        }
    }
    save_item(apply, &mut run, item);
    save_run(apply, run);
}

/// Returns the numbers of the runs of `instance` that create `machine` children with explicit ids.
pub(crate) fn runs_with_named_children(instance: &Instance<'_>, machine: &str) -> Vec<u64> {
    let names_children = |declared: &Invocation| {
        declared.work.child().is_some_and(|child| child.id.is_some() && *child.machine == *machine)
    };
    let Runs { active, latest, .. } = &instance.record.runs;
    let active = active
        .iter()
        .filter(|run| names_children(instance.definition.invocation(run.id)))
        .map(|run| run.number);
    let declared = instance.definition.invocations().iter().filter(|it| names_children(it));
    let latest = declared.filter_map(|it| latest.get(&it.name).copied());
    active.chain(latest).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Evaluates the `output` or the `error` of a final state.
pub(crate) fn final_result(definition: &Definition, state: StateId, scope: &Scope<'_>) -> Outcome {
    let Some(result) = &definition.node(state).result else {
        return Outcome::completed("{}".to_owned());
    };
    scope.meter.start_instance();
    let text = result.eval(scope);
    let FinalResult::Error(DeclaredError { code, .. }) = result else {
        let result = text
            .map(Option::unwrap_or_default)
            .map_err(|error| Failure::Output(Box::new(error.into())));
        return Outcome { kind: OutcomeKind::Completed, result };
    };
    // If the message cannot be evaluated, use a default one: only the code is essential.
    let default = || format!("{}/{} has ended in {}", definition.name(), scope.id, scope.state);
    let mut message = text.ok().flatten().unwrap_or_else(default);
    scope.meter.charge(message.len() / COPY_BYTES_PER_UNIT);
    message.truncate(truncated(&message, MAX_ERROR_MESSAGE_BYTES).len());
    Outcome::without_output(
        OutcomeKind::Failed,
        Failure::Handler(HandlerError { code: code.to_string(), message, stack: None }),
    )
}
