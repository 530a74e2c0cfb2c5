//! Selects the transition for the outcome of an invocation.
//!
//! Selecting a transition writes nothing, so a failure leaves the instance unchanged. The storage
//! quota is not checked, because finishing tasks is how a full cluster frees space.

use quorate_definition::Transition;
use quorate_definition::invocation::InvocationId;
use quorate_definition::meter::JSON_BYTES_PER_UNIT;
use quorate_definition::task::TaskEvent;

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

/// Whether `cause` is the end of the last unfinished run of the instance's leaf.
fn ends_last_run(instance: &Instance<'_>, cause: Cause) -> bool {
    let (Cause::Done(id) | Cause::Error(id)) = cause else { return false };
    let is_of_leaf = |id| instance.definition.invocation(id).state == Some(instance.record.state);
    let mut active = instance.record.runs.active.iter();
    is_of_leaf(id)
        && active.all(|other| other.id == id || other.is_finished || !is_of_leaf(other.id))
}

/// Succeeds if an `onError` transition of the invocation `id` is enabled for `failure`. Otherwise
/// returns the failure to record as an incident.
pub(super) fn match_on_error(
    apply: &Apply<'_>,
    instance: &Instance<'_>,
    id: InvocationId,
    failure: &Failure,
) -> Result<(), Failure> {
    let declared = instance.definition.invocation(id);
    let event = declared.error_event(failure.code(), &failure.event_message());
    apply.meter.start_instance();
    let eval = apply.db.eval_context(instance, apply.entry, None, apply.meter);
    let scope = scope(&instance.definition, &eval, &event.values);
    for transition in declared.on_error.iter().filter(|_| failure.is_failure_of_work()) {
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
    let scope = scope(definition, &eval, &event.values);
    let payload = EventData { name: &event.name, fields: event.fields, values: &event.values };
    let mut failure: Option<Reason> = None;
    let mut limited_in = None;
    for transition in transitions {
        instance.check_not_timed_out()?;
        if apply.meter.spent() > max_spent {
            return Err(Reason::OverBudget);
        }
        // If a transition was refused because a state limit is full, try only other transitions of
        // the same source state. An outer state's handler must not bypass the limit.
        if limited_in.is_some_and(|source| source != transition.source) {
            break;
        }
        let reason = match permit(&eval, &scope, &event.name, transition) {
            Ok(()) => {
                let mut step = Macrostep::new(definition, &eval, Mode::Full);
                if transition.target.is_none() && ends_last_run(instance, cause) {
                    step.raise_done();
                }
                let change = step.propose(transition, payload, &event.values)?;
                let Err(reason) = check_capacity(definition, &eval, &change) else {
                    let data = event.to_json();
                    apply.meter.charge(data.len() / JSON_BYTES_PER_UNIT);
                    return Ok(Decided { cause, change, data, task: None });
                };
                limited_in = Some(transition.source);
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
