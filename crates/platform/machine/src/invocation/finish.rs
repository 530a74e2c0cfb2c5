//! Advances a run, and decides the transition for its outcome.

use quorate_api::outcome::RejectionCode;
use quorate_api::task::AttemptOutcome;
use quorate_definition::Transition;
use quorate_definition::invocation::{Invocation, ItemOutcome};
use quorate_definition::task::TaskEvent;

use super::capture::release_capture;
use super::decide::{Decided, decide_transition, error_event, is_unhandled};
use super::item::cancel_next_item;
use super::open::detach_run;
use super::record::{
    Item, ItemStatus, Phase, Run, RunWork, declaration_of, handlers_of, known_item, known_parent,
    remove_items, save_run,
};
use super::start::{CreateChild, start_items};
use super::{compensation, spawn, undo_log};
use crate::blocked::BlockHandle;
use crate::chart::{Cause, StateChange, Trigger};
use crate::cost::MACROSTEP_BUDGET;
use crate::error::{Failure, Reason};
use crate::events::{Address, Details};
use crate::instance::{Apply, Demand, Instance, record_rejection, save_without_revision};
use crate::job::Job;
use crate::storage::broken_invariant;

/// The budget for reading the items' outcomes for one `onDone` event.
const OUTCOMES_BUDGET: usize = 3 * MACROSTEP_BUDGET;

impl Run {
    /// Returns the `Reason` to report for work that must wait for this run.
    pub(super) fn awaited(&self) -> Reason {
        Reason::AwaitsInvocation { invocation: self.name.to_string() }
    }

    /// Notes that an `AdvanceRun` job has started, and returns whether the run has work to do.
    /// `block` is `Some` if the job is a retry of blocked work rather than a queued job.
    pub(crate) fn begin_job(&mut self, block: Option<BlockHandle>) -> bool {
        self.is_queued &= block.is_some();
        self.needs_job() || self.block.is_some_and(BlockHandle::is_waiting)
    }
}

/// Cancels, starts or deletes the items of `run`, as its phase requires and the budget allows.
pub(crate) fn work_on_items(
    apply: &mut Apply<'_>,
    run: &mut Run,
    create: CreateChild,
) -> Result<(), Failure> {
    if run.is_obsolete() {
        remove_items(apply, run);
    }
    while run.can_cancel() {
        cancel_next_item(apply, run);
        if apply.meter.is_exhausted() {
            return Ok(());
        }
    }
    if run.can_start() {
        start_items(apply, run, create)?;
        // Trigger a retry of waiting work, which may depend on the items that just started.
        apply.db.blocked.note_change();
    }
    if !run.can_finish() {
        let block = run.block.take();
        apply.blocked_mut().unblock(&run.parent().machine, block);
    }
    Ok(())
}

pub(crate) fn block_run(apply: &mut Apply<'_>, mut run: Run, failure: Failure) {
    run.block = Some(apply.blocked_mut().block(
        run.subject(None),
        Job::AdvanceRun(run.key),
        failure,
        run.block,
    ));
    save_run(apply, run);
}

/// Saves a run, and ends it if it has an outcome. Returns the parent instance and the transition
/// that the caller must write, if any. If that transition fails, blocks the run and fails too.
pub(crate) fn finish_run<'a>(
    apply: &mut Apply<'_>,
    mut run: Run,
    address: &'a Address,
) -> Result<Option<(Instance<'a>, Decided)>, Reason> {
    if !run.can_finish() {
        save_run(apply, run);
        return Ok(None);
    }
    if run.phase == Phase::Cancelling {
        finish_cancelled_run(apply, run, address);
        return Ok(None);
    }
    let mut parent = known_parent(apply, address);
    if run.phase == Phase::Undoing {
        return Ok(finish_undo_run(apply, run, parent));
    }
    match decide_outcome(apply, &run, &parent) {
        Ok(mut decided) => {
            decided.task = run.ended_task.take();
            finish_active_run(apply, &mut parent, &mut run, &decided);
            save_run(apply, run);
            Ok(Some((parent, decided)))
        }
        Err(reason) => {
            block_run(apply, run, Failure::Transition(reason.clone().into()));
            Err(reason)
        }
    }
}

/// Ends `run` before `parent` takes its `onDone` or `onError`. A failed run may keep cancelling.
fn finish_active_run(
    apply: &mut Apply<'_>,
    parent: &mut Instance<'_>,
    run: &mut Run,
    decided: &Decided,
) {
    if run.phase == Phase::Failed {
        detach_run(apply, parent, run);
    } else {
        end_run(apply, run);
    }
    if run.is_spawned {
        return spawn::uncount(apply, parent, run);
    }
    parent.guard.note_change();
    let active = &mut parent.record.runs.active;
    let index = active.iter().position(|it| it.number == run.key.number);
    let index = index.unwrap_or_else(|| broken_invariant("a parent has lost a run"));
    let state = parent.definition.invocation(active[index].id).state;
    if !decided.change.exits.keeps(&parent.definition, state) {
        // The transition exits the run's state. Close the run here, which saves a write and a read.
        active.remove(index);
        run.references -= 1;
    } else {
        active[index].is_finished = true;
    }
}

/// Ends a run of undo tasks. Returns the transition that records it, unless it had no tasks.
fn finish_undo_run<'a>(
    apply: &mut Apply<'_>,
    mut run: Run,
    mut parent: Instance<'a>,
) -> Option<(Instance<'a>, Decided)> {
    let undone = (run.ended > 0).then(|| compensation::undone_transition(apply, &mut run, &parent));
    parent.guard.note_change();
    parent.record.runs.undoing = None;
    end_run(apply, &mut run);
    save_run(apply, run);
    if undone.is_none() {
        compensation::schedule_step(apply, &mut parent);
        save_without_revision(apply, &mut parent);
    }
    Some((parent, undone?))
}

fn finish_cancelled_run(apply: &mut Apply<'_>, mut run: Run, address: &Address) {
    let mut parent = apply.db.load_at(address, apply.meter);
    match &mut parent {
        Some(parent) if run.is_spawned => spawn::uncount(apply, parent, &run),
        Some(parent) => {
            parent.record.runs.stopping -= 1;
            record_late_outcome(apply, &mut run, parent);
        }
        None => {}
    }
    end_run(apply, &mut run);
    save_run(apply, run);
    if let Some(parent) = &mut parent {
        compensation::schedule_step(apply, parent);
        save_without_revision(apply, parent);
    }
}

pub(super) fn end_run(apply: &mut Apply<'_>, run: &mut Run) {
    run.enter(Phase::Ended);
    let block = run.block.take();
    apply.blocked_mut().unblock(&run.parent().machine, block);
    release_capture(apply, run);
    if let RunWork::Undo { source, .. } = run.work {
        undo_log::release(apply, run.sibling(source));
    }
}

/// Records the late result of a cancelled task in the history of `parent`, as a rejection.
fn record_late_outcome(apply: &mut Apply<'_>, run: &mut Run, parent: &mut Instance<'_>) {
    let Some(task) = run.ended_task.take() else { return };
    let (Some(declared), Some(attempt)) = (declaration_of(apply, run), task.attempts.last()) else {
        return;
    };
    if attempt.outcome == AttemptOutcome::Released {
        return;
    }
    let (event, data) = outcome_record(apply, run, declared, attempt.error.as_ref());
    let trigger = Trigger::Event(event.to_owned());
    let details = Details { tasks: vec![task], ..Details::of(apply.entry, data.as_deref()) };
    record_rejection(apply, parent, &trigger, RejectionCode::Conflict, details);
}

/// Selects the `onDone` or `onError` transition for a run that has an outcome.
fn decide_outcome(apply: &Apply<'_>, run: &Run, parent: &Instance<'_>) -> Result<Decided, Reason> {
    // Above the storage quota, the start of each item is delayed, so that a looping instance cannot
    // fill the disk. A run without items would escape that, so its outcome is delayed instead.
    if run.begun == 0 {
        apply.db.admit(Demand::Item { running: 0, slowed_ms: run.slowed_ms })?;
    }
    let handlers = handlers_of(parent, run).map(|id| (id, parent.definition.invocation(id)));
    let handles =
        |it: &Invocation| !if run.error.is_some() { &it.on_error } else { &it.on_done }.is_empty();
    let handlers =
        handlers.filter(|(_, it)| !run.is_spawned || (handles(it) && !parent.is_final()));
    let Some((id, declared)) = handlers else { return Ok(recorded_outcome(apply, run, parent)) };

    let input = declared.reads_input().then(|| known_item(apply, run, 0).input).flatten();
    let decided = if let Some(failure) = &run.error {
        let event = error_event(apply, declared, failure, input.as_deref())?;
        decide_transition(apply, parent, Cause::Error(id), &declared.on_error, &event)?
    } else {
        let event = done_event(apply, run, declared, input.as_deref())?;
        // Without `onDone`, use an empty transition, so that the history records the outcome.
        let source = declared.state;
        let empty =
            declared.on_done.is_empty().then(|| Transition { source, ..Transition::default() });
        let transitions = declared.on_done.iter().chain(&empty);
        match decide_transition(apply, parent, Cause::Done(id), transitions, &event) {
            // No state waits for spawned work, so its `onDone` need not match.
            Err(reason) if run.is_spawned && is_unhandled(&reason) => {
                recorded_outcome(apply, run, parent)
            }
            decided => decided?,
        }
    };
    // Spawned work must not multiply above the quota.
    if run.is_spawned && decided.change.effects.spawns.len() > 1 {
        apply.db.admit(Demand::NewData)?;
    }
    Ok(decided)
}

/// Returns the change that only records the outcome of a spawned run in the history.
fn recorded_outcome(apply: &Apply<'_>, run: &Run, parent: &Instance<'_>) -> Decided {
    let declared =
        declaration_of(apply, run).expect("an open spawned run keeps its version in use");
    let (event, data) = outcome_record(apply, run, declared, run.error.as_ref());
    let change =
        StateChange { event_name: Some(event.into()), ..StateChange::none(&parent.configuration) };
    Decided {
        cause: Cause::Recorded,
        change,
        data: data.unwrap_or_else(|| "{}".to_owned()),
        task: None,
    }
}

/// Returns the name and the data of the event for the only item of `run`.
fn outcome_record<'a>(
    apply: &Apply<'_>,
    run: &Run,
    declared: &'a Invocation,
    failure: Option<&Failure>,
) -> (&'a str, Option<String>) {
    let Some(failure) = failure else {
        let output = item_outcome(apply, run, 0).output;
        return (declared.done_name(), output.map(|output| format!(r#"{{"output":{output}}}"#)));
    };
    let event = declared.error_event(failure.code(), &failure.event_message());
    (declared.error_name(), Some(event.to_json()))
}

/// Builds the event for `onDone`. The items are read only if an expression needs them.
fn done_event<'a>(
    apply: &Apply<'_>,
    run: &Run,
    declared: &'a Invocation,
    input: Option<&str>,
) -> Result<TaskEvent<'a>, Reason> {
    let max_spent = apply.meter.spent().saturating_add(OUTCOMES_BUDGET);
    let all = (0..run.started).map(|index| item_outcome(apply, run, index));
    let items = &mut all.take_while(|_| apply.meter.spent() <= max_spent);
    let event = declared.done_event(run.completed, run.ended - run.completed, items, apply.meter);
    if apply.meter.spent() > max_spent {
        return Err(Reason::TooManyOutcomes);
    }
    let event = event.and_then(|event| event.with_input(input, apply.meter));
    event.map_err(|error| Reason::invalid_output(declared.done_name(), error))
}

fn item_outcome(apply: &Apply<'_>, run: &Run, index: u32) -> ItemOutcome {
    let Item { status: ItemStatus::Ended(outcome), target, value, .. } =
        known_item(apply, run, index)
    else {
        broken_invariant("the outcome of an open item is read")
    };
    ItemOutcome {
        id: target.id().unwrap_or_default(),
        index,
        item: value[0].clone(),
        outcome: outcome.kind,
        error: outcome.result.as_ref().err().map(|it| (it.code().to_owned(), it.event_message())),
        output: outcome.result.ok(),
    }
}
