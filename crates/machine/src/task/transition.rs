//! Moves an instance because one of its tasks has ended.
//!
//! A transition is first decided and then written, so one that cannot be taken changes nothing. The
//! quota is not checked: finishing tasks is how a full cluster gets room again.

use std::sync::Arc;

use quorate_api::outcome::RejectionCode;
use quorate_api::task::TaskOutcome;
use quorate_definition::Transition;
use quorate_definition::meter::{JSON_BYTES_PER_UNIT, Meter};
use quorate_definition::task::{self as declared, TaskEvent};
use quorate_replica::state_machine::Context;

use super::command::Output;
use super::record::Task;
use super::{TaskReader, TaskWriter};
use crate::chart::{
    Cause, EventData, Macrostep, Mode, StateChange, check_capacity, invocation, permit, scope,
};
use crate::cost::MACROSTEP_BUDGET;
use crate::error::{Failure, Reason};
use crate::events::{Attempt, Details};
use crate::instance::Instance;

/// A transition that can be taken.
pub(crate) struct Decided {
    cause: Cause,
    change: StateChange,
    /// What its expressions saw as `event`, as JSON.
    data: String,
}

/// Why a success cannot be applied.
pub(super) enum Refusal {
    Output(Reason),
    Transition(Reason),
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Failure {
        match refusal {
            Refusal::Output(reason) => Failure::Output(reason.into()),
            Refusal::Transition(reason) => Failure::Transition(reason.into()),
        }
    }
}

/// Whether no transition was meant for an event, as opposed to one that was meant and failed.
pub(super) fn is_unhandled(reason: &Reason) -> bool {
    matches!(reason, Reason::GuardFalse { .. } | Reason::NotHandled { .. })
}

/// Whether `cause` is the end of the last open fan-out of the instance's leaf.
fn ends_last_fan_out(instance: &Instance<'_>, cause: Cause) -> bool {
    let (Cause::FanOutDone(id) | Cause::FanOutError(id)) = cause else { return false };
    let is_of_leaf = |id| instance.definition.fan_out(id).state == instance.record.state;
    let mut open = instance.record.relations().fan_outs.iter();
    is_of_leaf(id) && open.all(|other| other.id == id || !is_of_leaf(other.id))
}

/// The context for work that a command only happens to find overdue.
pub(super) fn anonymous(entry: &Context) -> Context {
    entry.clone().with_actor(None).with_request_id(None)
}

pub(super) fn done_event<'a>(
    task: &'a declared::Task,
    output: &Output,
    meter: &Meter,
) -> Result<TaskEvent<'a>, Reason> {
    // Undeclared output is ignored, whatever its size.
    if let Output::TooLarge(bytes) = *output
        && !task.output().is_empty()
    {
        return Err(Reason::OutputTooLarge { bytes });
    }
    task.done_event(output.text(), meter).map_err(|it| Reason::invalid_output(task.done_name(), it))
}

impl TaskReader<'_> {
    /// Reads the instance of a task that is not cancelled.
    pub(super) fn instance_of<'a>(&self, task: &'a Task, meter: &Meter) -> Instance<'a> {
        let machine = self.db.catalog.known(&self.tasks.queue(task.queue).machine);
        self.db.load_indexed(machine, &task.instance, meter)
    }

    /// Reads the instance of any task, unless that has been deleted.
    pub(super) fn surviving_instance<'a>(
        &self,
        task: &'a Task,
        meter: &Meter,
    ) -> Option<Instance<'a>> {
        let machine = self.db.catalog.get(&self.tasks.queue(task.queue).machine)?;
        let instance = self.db.load(machine, &task.instance, meter)?;
        (instance.record.history.created() == task.instance_created).then_some(instance)
    }

    /// Decides `onDone`. A state without one takes an empty transition, so that the history and
    /// the feed still have the attempts and the output.
    pub(super) fn decide_done(
        &self,
        entry: &Context,
        instance: &Instance<'_>,
        task: &Task,
        output: &Output,
        meter: &Meter,
    ) -> Result<Decided, Refusal> {
        let state = instance.record.tasks.state_of(task);
        let invoke = invocation(&instance.definition, state);
        let event = done_event(&invoke.task, output, meter).map_err(Refusal::Output)?;
        let empty = invoke.on_done.is_empty().then(Transition::default);
        let transitions = invoke.on_done.iter().chain(&empty);
        self.decide(entry, instance, Cause::TaskDone(state), transitions, &event, meter)
            .map_err(Refusal::Transition)
    }

    /// Decides `onError`.
    pub(super) fn decide_error(
        &self,
        entry: &Context,
        instance: &Instance<'_>,
        task: &Task,
        failure: &Failure,
        meter: &Meter,
    ) -> Result<Decided, Reason> {
        let state = instance.record.tasks.state_of(task);
        let invoke = invocation(&instance.definition, state);
        let event = invoke.task.error_event(failure.code(), &failure.message());
        self.decide(entry, instance, Cause::TaskError(state), &invoke.on_error, &event, meter)
    }

    /// Selects the first of `transitions` that its guard and the limits permit, as for a proposal.
    /// If there is none, a real failure is reported rather than a guard that was merely false.
    pub(crate) fn decide<'a>(
        &self,
        entry: &Context,
        instance: &Instance<'_>,
        cause: Cause,
        transitions: impl IntoIterator<Item = &'a Transition>,
        event: &TaskEvent<'_>,
        meter: &Meter,
    ) -> Result<Decided, Reason> {
        let definition = &*instance.definition;
        meter.start_instance();
        let max_spent = meter.spent().saturating_add(MACROSTEP_BUDGET);
        let eval = self.db.eval_context(instance, entry, None, meter);
        let scope = scope(definition, &eval, &event.values);
        let payload = EventData { name: &event.name, fields: event.fields, values: &event.values };
        let mut failure: Option<Reason> = None;
        let mut limited_in = None;
        for transition in transitions {
            if meter.spent() > max_spent {
                return Err(Reason::OverBudget);
            }
            // Only guards fall through to an outer state, which must not undo a limit.
            if limited_in.is_some_and(|source| source != transition.source) {
                break;
            }
            let reason = match permit(&eval, &scope, &event.name, transition) {
                Ok(()) => {
                    let mut step = Macrostep::new(definition, &eval, Mode::Proposed);
                    if transition.target.is_none() && ends_last_fan_out(instance, cause) {
                        step.raise_done();
                    }
                    let change = step.propose(transition, payload, &event.values)?;
                    let Err(reason) = check_capacity(definition, &eval, &change) else {
                        let data = event.to_json();
                        meter.charge(data.len() / JSON_BYTES_PER_UNIT);
                        return Ok(Decided { cause, change, data });
                    };
                    limited_in = Some(transition.source);
                    reason
                }
                Err(reason) if reason.code() == RejectionCode::CostExceeded => return Err(reason),
                Err(reason) => reason,
            };
            if failure.as_ref().is_none_or(is_unhandled) {
                failure = Some(reason);
            }
        }
        Err(failure.unwrap_or_else(|| Reason::NotHandled {
            state: instance.state_name().to_owned(),
            event: event.name.to_string(),
        }))
    }
}

impl TaskWriter<'_> {
    /// Fires the overdue timers of a task's instance, and returns the task as it is then. A state
    /// that has timed out must not start or finish its task just because timer entries are late.
    /// Fails if the instance needs a further entry to catch up.
    pub(super) fn after_timers(
        &mut self,
        entry: &Context,
        task: Task,
        meter: &Meter,
    ) -> Result<Option<Task>, Reason> {
        let machine = &self.tasks.queue(task.queue).machine;
        if !self.db.has_due_timer(machine, entry.timestamp_ms) {
            return Ok(Some(task));
        }
        let machine = Arc::clone(machine);
        self.instances(entry, meter).catch_up(&machine, &task.instance)?;
        Ok(self.read().read_task(task.number, meter))
    }

    /// Removes a task, and takes its `onDone` or `onError`.
    pub(super) fn end_task(
        &mut self,
        entry: &Context,
        instance: &mut Instance<'_>,
        task: &Task,
        attempts: Vec<Attempt>,
        Decided { cause, change, data }: Decided,
        meter: &Meter,
    ) {
        self.write_task(Some(task), None, meter);
        let outcome = if matches!(cause, Cause::TaskError(_)) {
            TaskOutcome::Failed
        } else {
            self.tasks.queue_mut(task.queue).statistics.completed += 1;
            // Only an operator can complete a task that no worker holds.
            if task.grant().is_some() { TaskOutcome::Completed } else { TaskOutcome::Resolved }
        };
        instance.record.tasks.remove(task);
        let mut details = Details::of(entry, Some(&data));
        details.tasks = vec![self.read().ended_task(task, outcome, attempts)];
        self.instances(entry, meter).write_transition(instance, cause, change, details);
    }

    /// Takes a transition that ends no task.
    pub(crate) fn write_decided(
        &mut self,
        entry: &Context,
        instance: &mut Instance<'_>,
        Decided { cause, change, data }: Decided,
        meter: &Meter,
    ) {
        let details = Details::of(entry, Some(&data));
        self.instances(entry, meter).write_transition(instance, cause, change, details);
    }
}
