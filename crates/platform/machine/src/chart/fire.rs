//! Decides what a proposal does to one instance, without changing anything: selects a transition
//! (`selectTransitions` in SCXML), which a [`Macrostep`] then takes.

use quorate_api::outcome::RejectionCode;
use quorate_api::proposal::Expect;
use quorate_definition::expr::{Data, Scope};
use quorate_definition::meter::COPY_BYTES_PER_UNIT;
use quorate_definition::{
    Definition, Handler, StateId, Transition, is_built_in_event, is_wildcard, is_within_path,
};

use super::change::StateChange;
use super::eval::{EvalContext, Trigger, scope};
use super::limit::{Occupant, admit};
use super::macrostep::{EventData, Macrostep, Mode, force_into};
use super::payload::Payload;
use crate::cost::{LOOKUP_COST, MACROSTEP_BUDGET, TRANSITION_COST};
use crate::error::Reason;

/// What a proposal does to an instance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Decision {
    /// The instance makes a transition.
    Transition {
        /// The event's index in the definition, or that of the matching wildcard if the definition
        /// does not name the event. `None`: an operator forces the instance into the state.
        event: Option<u16>,
        /// The new state, context and timers of the instance.
        change: StateChange,
    },
    /// The state ignores the event.
    Ignore {
        /// The event's index in the definition, or that of the wildcard that matched the event.
        event: u16,
    },
    /// The state defers the event. Its data is valid, and the caller may propose it in some state.
    Defer {
        /// The event's index in the definition, or that of the wildcard that matched the event.
        event: u16,
    },
    /// The proposal is rejected.
    Reject {
        /// The reason for the rejection.
        reason: Reason,
    },
}

/// Decides the effect of a proposal.
///
/// The first check that fails gives the reason for the rejection. The state and the revision in
/// `expect` are checked first, so that a caller with an outdated view of the instance always
/// receives `conflict`; the registry checks the etag. Next, the event must exist. Last come the
/// payload, the roles, the guard and the new context.
pub fn fire(
    definition: &Definition,
    eval: &EvalContext<'_>,
    trigger: &Trigger,
    data: &Payload<'_>,
    expect: &Expect,
) -> Decision {
    let state = definition.state_name(eval.state);
    if let Some(reason) = conflict(state, eval.revision, expect) {
        return Decision::Reject { reason };
    }
    let decided = match trigger {
        // Callers cannot propose built-in events such as `send.rejected`.
        Trigger::Event(name) if is_built_in_event(name) => {
            Err(Reason::UnknownEvent { event: name.clone() })
        }
        Trigger::Event(name) => choose(definition, eval, name, data, |_| true),
        Trigger::State(name) => fire_to(definition, eval, name, data),
        Trigger::Force { state: name, .. } => force(definition, eval, name),
    };
    decided.unwrap_or_else(|reason| Decision::Reject { reason })
}

fn conflict(state: &str, revision: u64, expect: &Expect) -> Option<Reason> {
    let expected_state = expect
        .state
        .as_deref()
        .filter(|expected| !is_within_path(state, expected))
        .map(str::to_owned);
    let expected_revision = expect.revision.filter(|expected| *expected != revision);
    let has_conflict = expected_state.is_some() || expected_revision.is_some();
    has_conflict.then(|| Reason::Conflict {
        expected_state,
        expected_revision,
        state: state.to_owned(),
        revision,
    })
}

/// Decides a proposal for the target state `name`, by trying the events that lead to or into that
/// state, in name order. If all events fail, returns the first failure.
fn fire_to(
    definition: &Definition,
    eval: &EvalContext<'_>,
    name: &str,
    data: &Payload<'_>,
) -> Result<Decision, Reason> {
    let to = definition.state(name).ok_or_else(|| Reason::UnknownState { to: name.to_owned() })?;
    let leaf = |transition: &Transition| transition.target.map(|it| definition.initial_leaf(it));
    let leads_there = |it: &Transition| leaf(it).is_some_and(|leaf| definition.is_within(leaf, to));
    let may_lead_there = |it: &Transition| {
        leads_there(it) || definition.may_continue(leaf(it).unwrap_or(eval.state))
    };
    let mut failure = None;
    eval.meter.charge(definition.event_count() / 4 * definition.ancestors(eval.state).count());
    for event in definition.allowed(eval.state).filter(|event| !is_wildcard(event)) {
        let transitions = definition.transitions(eval.state, event);
        eval.meter.charge(transitions.clone().count() / 4);
        if eval.meter.is_exhausted() {
            return Err(Reason::OverBudget);
        }
        if !transitions.clone().any(may_lead_there) {
            continue;
        }
        let is_direct = transitions.clone().any(leads_there);
        let decided = choose(definition, eval, event, data, |_| true);
        let arrives = |change: &StateChange| {
            definition.is_within(change.to, to) && (is_direct || change.to != eval.state)
        };
        let rejection = match decided {
            Ok(Decision::Transition { ref change, .. }) if arrives(change) => return decided,
            // Fail if the budget ran out: this event may be the right one, so trying the next event
            // could choose wrongly.
            Err(reason) if reason.code() == RejectionCode::CostExceeded => return Err(reason),
            _ if !is_direct => None,
            // The event has several transitions, and the selected one does not lead to the
            // requested state `to`. Evaluate only the transitions that lead to `to`, to get a
            // reason for the rejection.
            Ok(_) => choose(definition, eval, event, data, leads_there).err(),
            Err(reason) => Some(reason),
        };
        failure = failure.or(rejection);
    }
    let state = definition.state_name(eval.state).to_owned();
    Err(failure.unwrap_or_else(|| {
        if definition.is_final(eval.state) {
            Reason::Final { state }
        } else {
            Reason::NoPath { state, to: name.to_owned() }
        }
    }))
}

/// Forces the instance into the state `name`, even if no transition leads there. The context is
/// unchanged, and the state's limit is not checked.
fn force(definition: &Definition, eval: &EvalContext<'_>, name: &str) -> Result<Decision, Reason> {
    let to = definition.state(name).ok_or_else(|| Reason::UnknownState { to: name.to_owned() })?;
    Ok(Decision::Transition { event: None, change: force_into(definition, eval, to)? })
}

/// Takes the first transition for the event `name` that passes `filter`, its role check, its guard
/// and the state limits. If none does, returns why the first one failed.
fn choose(
    definition: &Definition,
    eval: &EvalContext<'_>,
    name: &str,
    data: &Payload<'_>,
    filter: impl Fn(&Transition) -> bool,
) -> Result<Decision, Reason> {
    let mut failure = None;
    let max_spent = eval.meter.spent().saturating_add(MACROSTEP_BUDGET);
    for (key, handler) in definition.matching(eval.state, name) {
        let wildcard_fields = definition.wildcard_fields(key);
        let number = wildcard_fields.and_then(|_| definition.event(name)).unwrap_or(key);
        if *handler == Handler::Ignore {
            return Ok(Decision::Ignore { event: number });
        }
        eval.meter.charge(LOOKUP_COST);
        let declaration = payload_declaration(definition, number, key);
        let payload = data.values(definition, declaration, name, eval.meter)?;
        if *handler == Handler::Defer {
            return check_deferral(definition, eval, name)
                .map(|()| Decision::Defer { event: number });
        }
        let fields = definition.payload(declaration).unwrap_or_default();
        let event = EventData { name, fields, values: payload.as_deref().unwrap_or_default() };
        let projected = wildcard_fields.map(|fields| event.project(fields));
        let values = projected.as_deref().unwrap_or(event.values);
        let scope = scope(definition, eval, values);
        let mut is_refused = false;
        for transition in handler.transitions().iter().filter(|transition| filter(transition)) {
            if eval.meter.spent() > max_spent {
                return Err(Reason::OverBudget);
            }
            let reason = match permit(eval, &scope, name, transition) {
                Ok(()) => {
                    let step = Macrostep::new(definition, eval, Mode::Full);
                    let mut change = step.propose(transition, event, values)?;
                    let Err(reason) = check_capacity(definition, eval, &change) else {
                        change.event_name = wildcard_fields.map(|_| name.into());
                        return Ok(Decision::Transition { event: Some(number), change });
                    };
                    reason
                }
                // Fail if the guard cannot be evaluated, as the next transition could be wrong.
                Err(reason @ Reason::Expression { .. }) => return Err(reason),
                Err(Reason::GuardFalse { .. }) if handler.ignores_rest() => continue,
                Err(reason) => reason,
            };
            is_refused |= !matches!(reason, Reason::GuardFalse { .. });
            // Report a full state limit in preference to other failures, as a retry may succeed.
            let is_full = |reason: &Reason| matches!(reason, Reason::StateLimit { .. });
            if failure.as_ref().is_none_or(|first| is_full(&reason) && !is_full(first)) {
                failure = Some(reason);
            }
        }
        // Try an outer handler only after false guards, so it cannot bypass a role or a limit.
        if is_refused {
            break;
        }
        if handler.ignores_rest() {
            return Ok(Decision::Ignore { event: number });
        }
    }
    Err(failure.unwrap_or_else(|| unhandled(definition, eval.state, name)))
}

/// Refuses to defer an event if the caller lacks the roles to propose it in every state. When the
/// deferred event is delivered, the roles are checked again for the selected transition.
fn check_deferral(
    definition: &Definition,
    eval: &EvalContext<'_>,
    event: &str,
) -> Result<(), Reason> {
    if eval.roles.is_none() {
        return Ok(());
    }
    eval.meter.charge(definition.state_count());
    let mut refusals = definition.transitions_anywhere(event).map(|transition| {
        eval.meter.charge(TRANSITION_COST + transition.roles.len());
        lacks_role(event, transition, eval.roles)
    });
    match refusals.next().flatten() {
        Some(reason) if refusals.all(|refusal| refusal.is_some()) => Err(reason),
        Some(_) | None => Ok(()),
    }
}

fn unhandled(definition: &Definition, state: StateId, event: &str) -> Reason {
    let path = definition.state_name(state).to_owned();
    if !definition.knows_event(event) {
        Reason::UnknownEvent { event: event.to_owned() }
    } else if definition.is_final(state) {
        Reason::Final { state: path }
    } else {
        Reason::NotHandled { state: path, event: event.to_owned() }
    }
}

/// Returns the index whose payload declaration validates an event: `event` if it declares a
/// payload, and otherwise `key`, the wildcard that matched the event.
fn payload_declaration(definition: &Definition, event: u16, key: u16) -> u16 {
    if event == key || definition.payload(event).is_some() { event } else { key }
}

fn lacks_role(event: &str, transition: &Transition, roles: Option<&[String]>) -> Option<Reason> {
    let has_role = |roles: &[String]| transition.roles.iter().any(|role| roles.contains(role));
    let is_permitted = transition.roles.is_empty() || roles.is_none_or(has_role);
    (!is_permitted)
        .then(|| Reason::MissingRole { event: event.to_owned(), roles: transition.roles.to_vec() })
}

/// Checks the roles and the guard of a transition.
pub(crate) fn permit(
    eval: &EvalContext<'_>,
    scope: &Scope<'_>,
    event: &str,
    transition: &Transition,
) -> Result<(), Reason> {
    // Charge for the role names or the guard text that a rejection would copy.
    let guard_bytes = transition.guard.as_ref().map_or(0, |guard| guard.text().len());
    eval.meter.charge(TRANSITION_COST + transition.roles.len() + guard_bytes / COPY_BYTES_PER_UNIT);
    if let Some(reason) = lacks_role(event, transition, eval.roles) {
        return Err(reason);
    }
    let Some(guard) = &transition.guard else { return Ok(()) };
    match guard.eval(scope) {
        Ok(Data::Bool(true)) => Ok(()),
        Ok(_) => {
            Err(Reason::GuardFalse { event: event.to_owned(), guard: guard.text().to_owned() })
        }
        Err(error) => Err(Reason::eval_failed(guard, error)),
    }
}

/// Checks that the states in which `change` leaves the instance have a free slot for it.
pub(crate) fn check_capacity(
    definition: &Definition,
    eval: &EvalContext<'_>,
    change: &StateChange,
) -> Result<(), Reason> {
    let from = Occupant { leaf: eval.state, context: eval.context };
    let context = change.context.as_deref().unwrap_or(eval.context);
    admit(definition, eval, Some(from), Occupant { leaf: change.to, context })
}
