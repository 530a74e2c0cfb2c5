//! Selects the transition for the outcome of an invocation.
//!
//! A transition is first decided and then written, so one that cannot be taken changes nothing. The
//! quota is not checked: finishing tasks is how a full cluster gets room again.

use quorate_api::outcome::RejectionCode;
use quorate_definition::Transition;
use quorate_definition::meter::{JSON_BYTES_PER_UNIT, Meter};
use quorate_definition::task::{self as declared, TaskEvent};

use crate::chart::{
    Cause, EventData, Macrostep, Mode, StateChange, check_capacity, invocation, permit, scope,
};
use crate::cost::MACROSTEP_BUDGET;
use crate::error::{Failure, Reason};
use crate::instance::{Apply, Instance};
use crate::task::{Output, Task};

/// A transition that can be taken.
pub(crate) struct Decided {
    pub(crate) cause: Cause,
    pub(crate) change: StateChange,
    /// What its expressions saw as `event`, as JSON.
    pub(crate) data: String,
}

/// Why a success cannot be applied.
pub(crate) enum Refusal {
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
pub(crate) fn is_unhandled(reason: &Reason) -> bool {
    matches!(reason, Reason::GuardFalse { .. } | Reason::NotHandled { .. })
}

/// Whether `cause` is the end of the last open fan-out of the instance's leaf.
fn ends_last_fan_out(instance: &Instance<'_>, cause: Cause) -> bool {
    let (Cause::FanOutDone(id) | Cause::FanOutError(id)) = cause else { return false };
    let is_of_leaf = |id| instance.definition.fan_out(id).state == instance.record.state;
    let mut open = instance.record.relations().fan_outs.iter();
    is_of_leaf(id) && open.all(|other| other.id == id || !is_of_leaf(other.id))
}

pub(crate) fn done_event<'a>(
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

impl Apply<'_> {
    /// Reads the instance of a task that is not cancelled.
    pub(crate) fn instance_of<'a>(&self, task: &'a Task) -> Instance<'a> {
        let machine = self.db.catalog.known(self.db.tasks.machine_of(task));
        self.db.load_indexed(machine, &task.instance, self.meter)
    }

    /// Reads the instance of any task, unless that has been deleted.
    pub(crate) fn surviving_instance<'a>(&self, task: &'a Task) -> Option<Instance<'a>> {
        let machine = self.db.catalog.get(self.db.tasks.machine_of(task))?;
        let instance = self.db.load(machine, &task.instance, self.meter)?;
        (instance.record.history.created() == task.instance_created).then_some(instance)
    }

    /// Decides `onDone`. A state without one takes an empty transition, so that the history and
    /// the feed still have the attempts and the output.
    pub(crate) fn decide_done(
        &self,
        instance: &Instance<'_>,
        task: &Task,
        output: &Output,
    ) -> Result<Decided, Refusal> {
        let state = instance.record.tasks.state_of(task);
        let invoke = invocation(&instance.definition, state);
        let event = done_event(&invoke.task, output, self.meter).map_err(Refusal::Output)?;
        let empty = invoke.on_done.is_empty().then(Transition::default);
        let transitions = invoke.on_done.iter().chain(&empty);
        self.decide(instance, Cause::TaskDone(state), transitions, &event)
            .map_err(Refusal::Transition)
    }

    /// Decides `onError`.
    pub(crate) fn decide_error(
        &self,
        instance: &Instance<'_>,
        task: &Task,
        failure: &Failure,
    ) -> Result<Decided, Reason> {
        let state = instance.record.tasks.state_of(task);
        let invoke = invocation(&instance.definition, state);
        let event = invoke.task.error_event(failure.code(), &failure.message());
        self.decide(instance, Cause::TaskError(state), &invoke.on_error, &event)
    }

    /// Selects the first of `transitions` that its guard and the limits permit, as for a proposal.
    /// If there is none, a real failure is reported rather than a guard that was merely false.
    pub(crate) fn decide<'a>(
        &self,
        instance: &Instance<'_>,
        cause: Cause,
        transitions: impl IntoIterator<Item = &'a Transition>,
        event: &TaskEvent<'_>,
    ) -> Result<Decided, Reason> {
        let definition = &*instance.definition;
        self.meter.start_instance();
        let max_spent = self.meter.spent().saturating_add(MACROSTEP_BUDGET);
        let eval = self.db.eval_context(instance, self.entry, None, self.meter);
        let scope = scope(definition, &eval, &event.values);
        let payload = EventData { name: &event.name, fields: event.fields, values: &event.values };
        let mut failure: Option<Reason> = None;
        let mut limited_in = None;
        for transition in transitions {
            if self.meter.spent() > max_spent {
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
                        self.meter.charge(data.len() / JSON_BYTES_PER_UNIT);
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
