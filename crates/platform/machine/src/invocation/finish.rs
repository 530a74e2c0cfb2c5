//! Advances a run, and decides the transition for its outcome.

use quorate_api::outcome::RejectionCode;
use quorate_api::task::AttemptOutcome;
use quorate_definition::Transition;
use quorate_definition::invocation::{Invocation, ItemOutcome};
use quorate_definition::task::TaskEvent;

use super::decide::Decided;
use super::record::{Item, ItemStatus, Phase, Run, RunWork};
use super::start::CreateChild;
use super::{compensation, undo_log};
use crate::blocked::Hold;
use crate::chart::{Cause, Trigger, is_above};
use crate::choice::{Choice, RunChoice};
use crate::cost::MACROSTEP_BUDGET;
use crate::error::{Failure, Reason};
use crate::events::{Address, Details};
use crate::instance::{Apply, Demand, Instance};
use crate::job::Job;
use crate::storage::broken_invariant;

/// The work that may be spent on reading the items for one event.
const OUTCOMES_BUDGET: usize = 3 * MACROSTEP_BUDGET;

impl Run {
    /// The reason why other work waits for this run.
    pub(super) fn awaited(&self) -> Reason {
        Reason::AwaitsInvocation { invocation: self.name.to_string() }
    }

    /// Notes that a job of the run begins. `hold` is set if it is the retry of a wait. Returns whether
    /// the job has anything to do.
    pub(crate) fn begin_job(&mut self, hold: Option<Hold>) -> bool {
        self.is_queued &= hold.is_some();
        self.needs_job() || self.hold.is_some_and(Hold::is_waiting)
    }
}

impl Apply<'_> {
    /// Cancels, starts or removes items, as far as the budget goes. The parent must have caught up.
    pub(crate) fn work_on_items(
        &mut self,
        run: &mut Run,
        create: CreateChild,
    ) -> Result<(), Failure> {
        if run.is_obsolete() {
            self.remove_items(run);
        }
        while run.can_cancel() {
            (self.on_step)(Choice::Run(run.key.number, RunChoice::CancelItem(run.cancelled)));
            self.cancel_next_item(run);
            if self.meter.is_exhausted() {
                return Ok(());
            }
        }
        if run.can_start() {
            self.start_items(run, create)?;
            // The run may now wait for something else, and leave no event. Those that wait for it must go on.
            self.db.blocked.note_change();
        }
        if !run.can_finish() {
            let hold = run.hold.take();
            self.blocked_mut().lift(&run.parent().machine, hold);
        }
        Ok(())
    }

    /// Sets a run aside because of `failure`, and saves it.
    pub(crate) fn block_run(&mut self, mut run: Run, failure: Failure) {
        run.hold = Some(self.blocked_mut().set_aside(
            run.subject(None),
            Job::AdvanceRun(run.key),
            failure,
            run.hold,
        ));
        self.save_run(run);
    }

    /// Saves a run, and ends it if it has an outcome. Returns the transition that the caller must
    /// then write for the parent at `address`. Fails if the run is blocked instead.
    pub(crate) fn finish_run<'a>(
        &mut self,
        mut run: Run,
        address: &'a Address,
    ) -> Result<Option<(Instance<'a>, Decided)>, Reason> {
        if !run.can_finish() {
            self.save_run(run);
            return Ok(None);
        }
        if run.phase == Phase::Cancelling {
            self.finish_cancelled_run(run, address);
            return Ok(None);
        }
        let mut parent = self.known_parent(address);
        if run.phase == Phase::Undoing {
            return Ok(self.finish_undo_run(run, parent));
        }
        match self.decide_outcome(&run, &parent) {
            Ok(mut decided) => {
                decided.task = run.ended_task.take();
                self.finish_active_run(&mut parent, &mut run, &decided);
                self.save_run(run);
                Ok(Some((parent, decided)))
            }
            Err(reason) => {
                self.block_run(run, Failure::Transition(reason.clone().into()));
                Err(reason)
            }
        }
    }

    /// Notes that `parent` takes the transition for the outcome of one of its runs.
    fn finish_active_run(&mut self, parent: &mut Instance<'_>, run: &mut Run, decided: &Decided) {
        if run.phase == Phase::Failed {
            self.detach_run(parent, run);
        } else {
            self.end_run(run);
        }
        let active = &mut parent.record.runs.active;
        let index = active.iter().position(|it| it.number == run.key.number);
        let index = index.unwrap_or_else(|| broken_invariant("a parent has lost a run"));
        let state = parent.definition.invocation(active[index].id).state;
        if state.is_some_and(|state| !is_above(&parent.definition, state, decided.change.exited)) {
            // The transition would close the run. Closing it now saves a write and a read for each job.
            active.remove(index);
            run.references -= 1;
        } else {
            active[index].is_finished = true;
        }
    }

    /// Returns the revision that records what was undone, unless the run had no items.
    fn finish_undo_run<'a>(
        &mut self,
        mut run: Run,
        mut parent: Instance<'a>,
    ) -> Option<(Instance<'a>, Decided)> {
        let undone = (run.ended > 0).then(|| compensation::undone(self, &mut run, &parent));
        parent.record.runs.undoing = None;
        self.end_run(&mut run);
        self.save_run(run);
        if undone.is_none() {
            compensation::plan(self, &mut parent);
            self.save_without_revision(&mut parent);
        }
        Some((parent, undone?))
    }

    fn finish_cancelled_run(&mut self, mut run: Run, address: &Address) {
        let mut parent = self.db.load_at(address, self.meter);
        if let Some(parent) = &mut parent {
            parent.record.runs.stopping -= 1;
            self.record_late_outcome(&mut run, parent);
        }
        self.end_run(&mut run);
        self.save_run(run);
        if let Some(parent) = &mut parent {
            compensation::plan(self, parent);
            self.save_without_revision(parent);
        }
    }

    pub(super) fn end_run(&mut self, run: &mut Run) {
        run.enter(Phase::Ended);
        let hold = run.hold.take();
        self.blocked_mut().lift(&run.parent().machine, hold);
        self.release_capture(run);
        if let RunWork::Undo { source, .. } = run.work {
            undo_log::release(self, run.sibling(source));
        }
    }

    /// Adds what the worker of a cancelled task has reported to the history, as a rejection.
    fn record_late_outcome(&mut self, run: &mut Run, parent: &mut Instance<'_>) {
        let Some(task) = run.ended_task.take() else { return };
        let (Some(declared), Some(attempt)) = (self.declaration_of(run), task.attempts.last())
        else {
            return;
        };
        let (event, data) = match &attempt.error {
            _ if attempt.outcome == AttemptOutcome::Released => return,
            Some(failure) => (
                declared.error_name(),
                Some(declared.error_event(failure.code(), &failure.event_message()).to_json()),
            ),
            None => (
                declared.done_name(),
                self.item_outcome(run, 0).output.map(|output| format!(r#"{{"output":{output}}}"#)),
            ),
        };
        let trigger = Trigger::Event(event.to_owned());
        let details = Details { tasks: vec![task], ..Details::of(self.entry, data.as_deref()) };
        self.record_rejection(parent, &trigger, RejectionCode::Conflict, details);
    }

    /// Decides `onDone` or `onError` for a run that has an outcome.
    fn decide_outcome(&self, run: &Run, parent: &Instance<'_>) -> Result<Decided, Reason> {
        let id = parent.handlers_of(run);
        let declared = parent.definition.invocation(id);
        // No item has had to wait, so a loop through this run is slowed here.
        if run.begun == 0 {
            self.db.admit(Demand::Item { running: 0, slowed_ms: run.slowed_ms })?;
        }
        if let Some(failure) = &run.error {
            let event = declared.error_event(failure.code(), &failure.event_message());
            return self.decide(parent, Cause::Error(id), &declared.on_error, &event);
        }
        let event = self.done_event(run, declared)?;
        // Without `onDone` it takes an empty transition, so that the history has the outcome.
        let empty = declared.on_done.is_empty().then(Transition::default);
        self.decide(parent, Cause::Done(id), declared.on_done.iter().chain(&empty), &event)
    }

    /// Builds the event for `onDone`. The items are read only if an expression needs them.
    fn done_event<'a>(&self, run: &Run, declared: &'a Invocation) -> Result<TaskEvent<'a>, Reason> {
        let max_spent = self.meter.spent().saturating_add(OUTCOMES_BUDGET);
        let all = (0..run.started).map(|index| self.item_outcome(run, index));
        let items = &mut all.take_while(|_| self.meter.spent() <= max_spent);
        let event =
            declared.done_event(run.completed, run.ended - run.completed, items, self.meter);
        if self.meter.spent() > max_spent {
            return Err(Reason::TooManyOutcomes);
        }
        event.map_err(|error| Reason::invalid_output(declared.done_name(), error))
    }

    fn item_outcome(&self, run: &Run, index: u32) -> ItemOutcome {
        let Item { status: ItemStatus::Ended(outcome), target, value, .. } =
            self.item_of(run, index)
        else {
            broken_invariant("the outcome of an open item is read")
        };
        ItemOutcome {
            id: target.id().unwrap_or_default(),
            index,
            item: value[0].clone(),
            outcome: outcome.kind,
            error: outcome
                .result
                .as_ref()
                .err()
                .map(|it| (it.code().to_owned(), it.event_message())),
            output: outcome.result.ok(),
        }
    }
}
