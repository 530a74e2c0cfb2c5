//! Selects the transition for the outcome of an invocation.
//!
//! Selecting a transition writes nothing, so a failure leaves the instance unchanged. The storage
//! quota is not checked, because finishing tasks is how a full cluster frees space.

use quorate_definition::invocation::{Invocation, InvocationId};
use quorate_definition::meter::JSON_BYTES_PER_UNIT;
use quorate_definition::task::TaskEvent;
use quorate_definition::{StateId, Transition};

use super::record::Item;
use crate::chart::{Cause, EventData, Macrostep, Mode, StateChange, check_capacity, permit, scope};
use crate::cost::MACROSTEP_BUDGET;
use crate::error::{Failure, Reason};
use crate::events::EndedTask;
use crate::instance::{Apply, Instance};

/// A transition that has been selected and evaluated, but not yet written.
pub(crate) struct Decided {
    pub(crate) cause: Cause,
    pub(crate) change: StateChange,
    /// The value of `event` in the transition's expressions, as JSON.
    pub(crate) data: String,
    /// The task that ends with the transition.
    pub(crate) task: Option<EndedTask>,
}

/// Whether `reason` means that no transition matched the event, rather than that one failed.
pub(crate) fn is_unhandled(reason: &Reason) -> bool {
    matches!(reason, Reason::GuardFalse { .. } | Reason::NotHandled { .. })
}

/// Returns the leaf whose last unfinished run ends with `cause`, if there is one.
fn finished_leaf(instance: &Instance<'_>, cause: Cause) -> Option<StateId> {
    let (Cause::Done(id) | Cause::Error(id)) = cause else { return None };
    let state_of = |id| instance.definition.invocation(id).state;
    let leaf = state_of(id).filter(|state| instance.definition.is_leaf(*state))?;
    let mut active = instance.record.runs.active.iter();
    active.all(|it| it.id == id || it.is_finished || state_of(it.id) != Some(leaf)).then_some(leaf)
}

/// Returns the event for the `onError` of `declared`, after `failure` of an item with this `input`.
pub(super) fn error_event<'a>(
    apply: &Apply<'_>,
    declared: &'a Invocation,
    failure: &Failure,
    input: Option<&str>,
) -> Result<TaskEvent<'a>, Reason> {
    let event = declared.error_event(failure.code(), &failure.event_message());
    event
        .with_input(input, apply.meter)
        .map_err(|it| Reason::invalid_output(declared.error_name(), it))
}

/// Succeeds if an `onError` transition of the invocation `id` is enabled for the `failure` of `item`.
/// Otherwise returns the failure to record as an incident.
pub(super) fn match_on_error(
    apply: &Apply<'_>,
    instance: &Instance<'_>,
    id: Option<InvocationId>,
    item: &Item,
    failure: &Failure,
) -> Result<(), Failure> {
    // Spawned work can fail after its instance has ended, which then takes no transition.
    let declared = id.filter(|_| !instance.is_final()).map(|id| instance.definition.invocation(id));
    let declared = declared.filter(|it| failure.is_failure_of_work() && !it.on_error.is_empty());
    let declared = declared.ok_or_else(|| failure.clone())?;
    let event = error_event(apply, declared, failure, item.input.as_deref());
    let event = event.map_err(|reason| Failure::Transition(reason.into()))?;
    apply.meter.start_instance();
    let eval = apply.db.eval_context(instance, apply.entry, None, apply.meter);
    let scope = scope(&eval, &event.values);
    for transition in &declared.on_error {
        match permit(&eval, &scope, &event.name, transition) {
            Ok(()) => return Ok(()),
            Err(Reason::GuardFalse { .. }) => {}
            Err(reason) => return Err(Failure::Transition(reason.into())),
        }
    }
    Err(failure.clone())
}

/// Selects and evaluates the first of `transitions` that its guard and the state limits permit. If
/// none is permitted, the error prefers a real failure to a guard that was merely false.
pub(crate) fn decide_transition<'a>(
    apply: &Apply<'_>,
    instance: &Instance<'_>,
    cause: Cause,
    transitions: impl IntoIterator<Item = &'a Transition>,
    event: &TaskEvent<'_>,
) -> Result<Decided, Reason> {
    let definition = &*instance.definition;
    apply.meter.start_instance();
    let max_spent = apply.meter.spent().saturating_add(MACROSTEP_BUDGET);
    let eval = apply.db.eval_context(instance, apply.entry, None, apply.meter);
    let scope = scope(&eval, &event.values);
    let payload = EventData { name: &event.name, fields: event.fields, values: &event.values };
    let mut failure: Option<Reason> = None;
    for transition in transitions {
        instance.check_not_timed_out(None)?;
        if apply.meter.spent() > max_spent {
            return Err(Reason::OverBudget);
        }
        let reason = match permit(&eval, &scope, &event.name, transition) {
            Ok(()) => {
                let mut step = Macrostep::new(definition, &eval, Mode::Full);
                if let Some(leaf) =
                    finished_leaf(instance, cause).filter(|_| transition.target.is_none())
                {
                    step.raise_done(leaf);
                }
                let change = step.propose([(transition, payload, payload.values)])?;
                instance.check_not_timed_out(Some(&change))?;
                let Err(reason) = check_capacity(definition, &eval, &change) else {
                    let data = event.to_json();
                    apply.meter.charge(data.len() / JSON_BYTES_PER_UNIT);
                    return Ok(Decided { cause, change, data, task: None });
                };
                reason
            }
            Err(reason @ Reason::Expression { .. }) => return Err(reason),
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
