//! Advances a run, and decides the transition once all its items have ended.

use quorate_api::outcome::RejectionCode;
use quorate_api::task::AttemptOutcome;
use quorate_definition::Transition;
use quorate_definition::invocation::{ItemOutcome, OutcomeKind};
use quorate_definition::task::OutputError;

use super::decide::Decided;
use super::record::{HandledError, Item, ItemStatus, Phase, Run, RunWork, Source};
use super::start::CreateChild;
use crate::blocked::Hold;
use crate::chart::{Cause, Trigger, effective_source, is_above};
use crate::choice::{Choice, RunChoice};
use crate::cost::MACROSTEP_BUDGET;
use crate::error::{Failure, Reason};
use crate::events::{Address, Details};
use crate::instance::{ActiveRun, Apply, Demand, Instance};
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

impl Instance<'_> {
    /// Notes what has become of a cancelled run, once all its items have ended.
    pub(super) fn note_closed_run(&mut self, run: &Run) {
        self.record.runs.has_left_effects |= run.needs_undo() && self.is_final();
    }

    /// Notes that the instance takes the transition that ends one of its runs.
    fn finish(&mut self, run: &mut Run, decided: &Decided) {
        self.record.runs.has_left_effects |=
            run.needs_undo() && self.definition.is_final(decided.change.to);
        let active = &mut self.record.runs.active;
        let index = active
            .iter()
            .position(|it| it.number == run.key.number)
            .unwrap_or_else(|| broken_invariant("a parent has lost a run"));
        let state = self.definition.invocation(active[index].id).state;
        let is_left =
            state.is_some_and(|state| !is_above(&self.definition, state, decided.change.exited));
        if is_left && !self.definition.has_stopped_event() {
            // The transition would close the run, and nothing would list it. Closing it now saves a
            // write and a read for each plain job.
            active.remove(index);
            run.is_closed = true;
            run.references -= 1;
        } else {
            active[index].is_finished = true;
        }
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

    /// Saves a run, and ends it if all its items have ended. Returns the transition that the caller must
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
        if run.is_closed {
            self.finish_closed_run(run, address);
            return Ok(None);
        }
        let mut parent = self.known_parent(address);
        match self.decide_outcome(&run, &parent) {
            Ok(mut decided) => {
                decided.task = run.ended_task.take();
                parent.finish(&mut run, &decided);
                self.end_run(&mut run);
                self.save_run(run);
                Ok(Some((parent, decided)))
            }
            Err(reason) => {
                self.block_run(run, Failure::Transition(reason.clone().into()));
                Err(reason)
            }
        }
    }

    pub(super) fn end_run(&mut self, run: &mut Run) {
        run.phase = Phase::Ended;
        let hold = run.hold.take();
        self.blocked_mut().lift(&run.parent().machine, hold);
        self.release_capture(run);
        if let Source::Run { number, .. } = std::mem::replace(&mut run.source, Source::None) {
            self.release_run_later(run.sibling(number));
        }
    }

    fn finish_closed_run(&mut self, mut run: Run, address: &Address) {
        let mut parent = self.db.load_at(address, self.meter);
        if let Some(parent) = &mut parent {
            parent.record.runs.stopping -= 1;
            parent.note_closed_run(&run);
            self.record_late_outcome(&mut run, parent);
        }
        self.end_run(&mut run);
        self.save_run(run);
        if let Some(parent) = &mut parent {
            self.plan_stopped(parent, false);
            self.save_without_revision(parent);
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

    /// Decides `onDone` or `onError` for a run whose items have all ended.
    fn decide_outcome(&mut self, run: &Run, parent: &Instance<'_>) -> Result<Decided, Reason> {
        let id = parent.handlers_of(run);
        let declared = parent.definition.invocation(id);
        // No item has had to wait, so a loop through this run is slowed here.
        if run.ended_as(OutcomeKind::NotStarted) == run.ended() {
            self.db.admit(Demand::Item { running: 0, slowed_ms: run.slowed_ms })?;
        }
        if let Some(HandledError { failure, .. }) = &run.error {
            let chosen = self.chosen_on_error(run, parent).ok_or_else(|| Reason::NotHandled {
                state: parent.state_name().to_owned(),
                event: declared.error_name().to_owned(),
            })?;
            if let Some(awaited) = self.stop_overtaken_runs(run, parent, chosen) {
                return Err(awaited);
            }
            let event = declared.error_event(failure.code(), &failure.event_message());
            return self.decide(
                parent,
                Cause::Error(id),
                [&Transition { guard: None, ..chosen.clone() }],
                &event,
            );
        }
        if run.phase == Phase::Stopping {
            // The `onError` of another run has cancelled this one, and will leave the state.
            let mut others =
                other_runs(run, parent).map(|other| self.known_run(run.sibling(other.number)));
            return Err(others
                .find(|other| other.error.is_some())
                .map_or(Reason::CancelledInVain, |other| other.awaited()));
        }
        let event =
            self.with_outcomes(std::slice::from_ref(run), declared.done_name(), |items| {
                declared.done_event(run.completed, run.ended() - run.completed, items, self.meter)
            })?;
        // Without `onDone` it takes an empty transition, so that the history has the outcome.
        let empty = declared.on_done.is_empty().then(Transition::default);
        self.decide(parent, Cause::Done(id), declared.on_done.iter().chain(&empty), &event)
    }

    /// The transition that a run will take because one of its items has failed.
    pub(super) fn chosen_on_error<'a>(
        &self,
        run: &Run,
        parent: &'a Instance<'_>,
    ) -> Option<&'a Transition> {
        let HandledError { failure, guard } = run.error.as_ref()?;
        let id = parent.handlers_of(run);
        let mut all = parent.definition.invocation(id).on_error.iter();
        let chosen = all.find(|it| it.guard.as_ref().map(|guard| guard.text()) == guard.as_deref());
        // If a migration has removed the chosen transition, the new version chooses again.
        chosen.or_else(|| self.choose_on_error(parent, id, failure).ok())
    }

    /// Cancels the other runs within the state of `run` that its `onError` will close, so that undoing
    /// never overtakes doing. Returns a reason to wait if some of their items have yet to end.
    pub(super) fn stop_overtaken_runs(
        &mut self,
        run: &Run,
        parent: &Instance<'_>,
        on_error: &Transition,
    ) -> Option<Reason> {
        let definition = &parent.definition;
        let target = on_error.target?;
        let own_state = definition.invocation(parent.handlers_of(run)).state;
        let source = effective_source(definition, parent.record.state, on_error);
        let domain = definition.domain(source, target, on_error.reenter);
        let mut awaited = None;
        for other in other_runs(run, parent) {
            // All these states are active, and among active states the inner ones have the higher ids.
            let state = definition.invocation(other.id).state;
            if state < own_state || (state <= domain && !definition.is_final(target)) {
                continue;
            }
            let mut other = self.known_run(run.sibling(other.number));
            if other.error.take().is_some() || other.phase == Phase::Running {
                self.stop_run(&mut other);
            }
            if !other.have_all_items_ended() {
                awaited = Some(other.awaited());
            }
            self.save_run(other);
        }
        awaited
    }

    /// Builds `event` from the items of runs that have ended. They are read only if `build` asks for
    /// them, and the result is a failure unless it has got all that it has asked for.
    pub(super) fn with_outcomes<T>(
        &self,
        runs: &[Run],
        event: &str,
        build: impl FnOnce(&mut dyn Iterator<Item = ItemOutcome>) -> Result<T, OutputError>,
    ) -> Result<T, Reason> {
        let max_spent = self.meter.spent().saturating_add(OUTCOMES_BUDGET);
        let all = runs
            .iter()
            .flat_map(|run| (0..run.started).map(move |index| self.item_outcome(run, index)));
        let built = build(&mut all.take_while(|_| self.meter.spent() <= max_spent));
        if self.meter.spent() > max_spent {
            return Err(Reason::TooManyOutcomes);
        }
        built.map_err(|error| Reason::invalid_output(event, error))
    }

    pub(super) fn item_outcome(&self, run: &Run, index: u32) -> ItemOutcome {
        let Item { status: ItemStatus::Ended(outcome), target, value, .. } =
            self.item_of(run, index)
        else {
            broken_invariant("the outcome of an open item is read")
        };
        let (RunWork::Tasks { name: work } | RunWork::Children { machine: work, .. }) = &run.work;
        ItemOutcome {
            invocation: run.name.clone(),
            work: work.clone(),
            is_child: matches!(run.work, RunWork::Children { .. }),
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

fn other_runs<'a>(run: &'a Run, parent: &'a Instance<'_>) -> impl Iterator<Item = &'a ActiveRun> {
    parent.record.runs.active.iter().filter(|it| !it.is_finished && it.number != run.key.number)
}
