//! The effect of one proposal, or of a timeout, on one instance, as a pure function.

use quorate_api::outcome::RejectionCode;
use quorate_api::proposal::Expect;
use quorate_replica::state_machine::Context;

use crate::agenda::Agenda;
use crate::command::Trigger;
use crate::data::Data;
use crate::definition::{Definition, Reaction, StateId, Transition};
use crate::draft::TimeLimit;
use crate::expression::Scope;
use crate::fields::{self, check_size};
use crate::instance::{Deadline, Instance, Step};
use crate::machine::Machine;
use crate::meter::{
    COPY_BYTES_PER_UNIT, ITEMS_PER_UNIT, JSON_BYTES_PER_UNIT, LOOKUP_COST, Meter, TRANSITION_COST,
};
use crate::payload::Payload;
use crate::reason::{Reason, ValueOf};
use crate::suggest::did_you_mean;
use crate::transitions::MAX_TIMEOUT_MS;

/// The inputs for deciding a proposal: the instance, the caller and the time.
#[derive(Copy, Clone, Debug)]
pub struct Subject<'a> {
    pub(crate) id: &'a str,
    pub(crate) state: StateId,
    pub(crate) revision: u64,
    pub(crate) context: &'a [Data],
    pub(crate) actor: Option<&'a str>,
    /// The roles of the caller. `None`: every role.
    pub(crate) roles: Option<&'a [String]>,
    pub(crate) now_ms: u64,
    pub(crate) meter: &'a Meter,
    /// The other instances of the machine, needed to check a state's limit on its number of instances.
    pub(crate) others: Option<Others<'a>>,
}

/// Access to all instances of a machine, to check a state's limit on its number of instances.
#[derive(Copy, Clone, Debug)]
pub(crate) struct Others<'a> {
    pub(crate) machine: &'a Machine,
    pub(crate) agenda: &'a Agenda,
}

impl<'a> Subject<'a> {
    /// Collects the inputs for deciding a transition of `instance`. The actor and the time come from the log entry that is being applied.
    pub(crate) fn of(
        id: &'a str,
        instance: &'a Instance,
        context: &'a Context,
        roles: Option<&'a [String]>,
        others: Others<'a>,
        meter: &'a Meter,
    ) -> Subject<'a> {
        let Instance { state, revision, context: values, .. } = instance;
        let (actor, now_ms) = (context.actor.as_deref(), context.timestamp_ms);
        let (state, revision, others) = (*state, *revision, Some(others));
        Subject { id, state, revision, context: values, actor, roles, now_ms, meter, others }
    }

    /// Creates a minimal `Subject`: an instance with the given state and revision, and with an empty id and context.
    pub fn at(state: StateId, revision: u64, meter: &'a Meter) -> Subject<'a> {
        let (id, context, actor, roles) = ("", &[][..], None, None);
        Subject { id, state, revision, context, actor, roles, now_ms: 0, meter, others: None }
    }
}

/// The effect of a proposal on an instance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Decision {
    /// The instance makes a transition.
    Go {
        /// The number of the event in the definition. `None`: an operator forces the instance into the state.
        event: Option<u16>,
        /// The new state, context and deadline of the instance.
        step: Step,
    },
    /// The state ignores the event.
    Ignore {
        /// The number of the event in the definition.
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
/// The first check that fails gives the reason for the rejection. `expect` is checked first, so that a caller with an outdated view of the instance
/// always gets `conflict`. Next, the event must exist. Last come the payload, the roles, the guard and the new context.
pub fn fire(
    definition: &Definition,
    subject: &Subject<'_>,
    trigger: &Trigger,
    data: &Payload<'_>,
    expect: &Expect,
) -> Decision {
    let state = definition.state_name(subject.state);
    if let Some(reason) = conflict(state, subject.revision, expect) {
        return Decision::Reject { reason };
    }
    let decided = match trigger {
        Trigger::Event(name) => fire_event(definition, subject, name, data),
        Trigger::State(name) => fire_to(definition, subject, name, data),
        Trigger::Force(name) => force(definition, subject, name),
    };
    decided.unwrap_or_else(|reason| Decision::Reject { reason })
}

fn conflict(state: &str, revision: u64, expect: &Expect) -> Option<Reason> {
    let expected_state = expect.state.as_deref().filter(|expected| *expected != state).map(str::to_owned);
    let expected_revision = expect.revision.filter(|expected| *expected != revision);
    let fits = expected_state.is_none() && expected_revision.is_none();
    (!fits).then(|| Reason::Conflict { expected_state, expected_revision, state: state.to_owned(), revision })
}

fn fire_event(
    definition: &Definition,
    subject: &Subject<'_>,
    name: &str,
    data: &Payload<'_>,
) -> Result<Decision, Reason> {
    let state = || definition.state_name(subject.state).to_owned();
    let Some(event) = definition.event(name) else {
        let close = did_you_mean(name, definition.events().take(MAX_SUGGESTIONS_FROM)).map(str::to_owned);
        return Err(Reason::UnknownEvent { event: name.to_owned(), close });
    };
    match definition.reaction(subject.state, event) {
        Some(Reaction::Go(all)) => {
            let step = choose(definition, subject, event, all.iter(), data)?;
            Ok(Decision::Go { event: Some(event), step })
        }
        Some(Reaction::Ignore) => Ok(Decision::Ignore { event }),
        None if definition.is_final(subject.state) => Err(Reason::Final { state: state() }),
        None => Err(Reason::NotHandled { state: state(), event: name.to_owned() }),
    }
}

/// Moves the instance to the state `name`. Tries the events that have a transition to that state, sorted by event name, and fires the first event
/// that reaches the state. If all of these events fail, returns the first failure.
fn fire_to(
    definition: &Definition,
    subject: &Subject<'_>,
    name: &str,
    data: &Payload<'_>,
) -> Result<Decision, Reason> {
    let to = definition.state(name).ok_or_else(|| unknown_state(definition, name))?;
    let mut failure = None;
    subject.meter.charge(definition.event_count() / 4);
    for (event, reaction) in definition.reactions(subject.state) {
        let Reaction::Go(all) = reaction else { continue };
        let leading_there = all.iter().filter(|transition| transition.target == to);
        if leading_there.clone().next().is_none() {
            continue;
        }
        if subject.meter.is_exhausted() {
            return Err(Reason::OverBudget);
        }
        let refusal = match choose(definition, subject, event, all.iter(), data) {
            Ok(step) if step.to == to => return Ok(Decision::Go { event: Some(event), step }),
            // The event has several transitions, and the selected one does not lead to the requested state `to`. Evaluate only the transitions that
            // lead to `to`, to get a reason for the rejection.
            Ok(_) => choose(definition, subject, event, leading_there, data).err(),
            // It is unknown whether this event is possible, so trying the next one could choose the wrong event.
            Err(reason) if reason.code() == RejectionCode::CostExceeded => return Err(reason),
            Err(reason) => Some(reason),
        };
        failure = failure.or(refusal);
    }
    let state = definition.state_name(subject.state).to_owned();
    Err(failure.unwrap_or_else(|| {
        if definition.is_final(subject.state) {
            Reason::Final { state }
        } else {
            Reason::NoWay { state, to: name.to_owned() }
        }
    }))
}

/// Sets the state even if no transition leads there. The context is unchanged, and the state's limit is not checked.
fn force(definition: &Definition, subject: &Subject<'_>, name: &str) -> Result<Decision, Reason> {
    let to = definition.state(name).ok_or_else(|| unknown_state(definition, name))?;
    let deadline_ms = deadline_or_now(definition, &Subject { state: to, ..*subject });
    let step = Step { to, context: None, deadline: Deadline::New(deadline_ms) };
    Ok(Decision::Go { event: None, step })
}

/// The rejection for an unknown state name, with a "did you mean" suggestion.
pub(crate) fn unknown_state(definition: &Definition, name: &str) -> Reason {
    let names = definition.states().map(|state| definition.state_name(state));
    let close = did_you_mean(name, names.take(MAX_SUGGESTIONS_FROM)).map(str::to_owned);
    Reason::UnknownState { to: name.to_owned(), close }
}

/// Chooses the first permitted transition. A transition is permitted if the caller has a required role, the guard is true, and the target state has
/// room for the instance. If no transition is permitted, returns why the first transition was refused.
fn choose<'a>(
    definition: &Definition,
    subject: &Subject<'_>,
    event: u16,
    all: impl Iterator<Item = &'a Transition>,
    data: &Payload<'_>,
) -> Result<Step, Reason> {
    subject.meter.charge(LOOKUP_COST);
    let payload = data.values(definition, event, subject.meter)?;
    let scope = scope(definition, subject, payload.as_deref().unwrap_or_default());
    let mut failure = None;
    for transition in all {
        match permit(definition, subject, &scope, event, transition) {
            Ok(()) => {
                let context = assign(definition, subject, &scope, transition)?;
                let step = enter(definition, subject, transition, context)?;
                match has_room(definition, subject, &step) {
                    Ok(()) => return Ok(step),
                    Err(reason) => failure.get_or_insert(reason),
                }
            }
            // The evaluation budget ran out, so the guard's result is unknown. Reject: trying the next transition could choose the wrong one.
            Err(reason) if reason.code() == RejectionCode::CostExceeded => return Err(reason),
            Err(reason) => failure.get_or_insert(reason),
        };
    }
    Err(failure.expect("an event has at least one transition"))
}

/// Runs the checks of a proposal that do not depend on the instance.
/// Returns a rejection if the payload is invalid, or if the caller's roles permit none of the transitions.
pub(crate) fn never(
    definition: &Definition,
    event: u16,
    all: &[Transition],
    data: &Payload<'_>,
    roles: Option<&[String]>,
    meter: &Meter,
) -> Option<Reason> {
    if let Err(reason) = data.values(definition, event, meter) {
        return Some(reason);
    }
    let refusals = all.iter().map(|transition| lacks_role(definition, event, transition, roles));
    refusals.collect::<Option<Vec<_>>>().and_then(|mut refusals| refusals.pop())
}

fn lacks_role(
    definition: &Definition,
    event: u16,
    transition: &Transition,
    roles: Option<&[String]>,
) -> Option<Reason> {
    let has_role = |roles: &[String]| transition.roles.iter().any(|role| roles.contains(role));
    let may = transition.roles.is_empty() || roles.is_none_or(has_role);
    let event = || definition.event_name(event).to_owned();
    (!may).then(|| Reason::Role { event: event(), roles: transition.roles.join(", ") })
}

fn scope<'a>(definition: &'a Definition, subject: &Subject<'a>, event: &'a [Data]) -> Scope<'a> {
    let Subject { id, state, context, actor, now_ms, meter, .. } = *subject;
    Scope { context, event, state: definition.state_name(state), id, actor, now_ms, meter }
}

fn permit(
    definition: &Definition,
    subject: &Subject<'_>,
    scope: &Scope<'_>,
    event: u16,
    transition: &Transition,
) -> Result<(), Reason> {
    // A refusal copies the names of the roles or the text of the guard.
    let guard_bytes = transition.guard.as_ref().map_or(0, |guard| guard.text.len());
    subject.meter.charge(TRANSITION_COST + transition.roles.len() + guard_bytes / COPY_BYTES_PER_UNIT);
    if let Some(reason) = lacks_role(definition, event, transition, subject.roles) {
        return Err(reason);
    }
    let Some(guard) = &transition.guard else { return Ok(()) };
    match guard.value(scope) {
        Ok(Data::Bool(true)) => Ok(()),
        Ok(_) => {
            let event = definition.event_name(event).to_owned();
            Err(Reason::GuardFalse { event, guard: guard.text.to_string() })
        }
        Err(error) => Err(Reason::no_value(guard, error)),
    }
}

/// Checks that the target state of `step` has room for the instance, if that state limits its number of instances.
fn has_room(definition: &Definition, subject: &Subject<'_>, step: &Step) -> Result<(), Reason> {
    let context = step.context.as_deref().unwrap_or(subject.context);
    subject.meter.charge(group_cost(definition, step.to, context));
    // Skip the limit check if the instance stays in the same state and the same `limit.per` group: the number of instances does not grow.
    let stays = step.to == subject.state
        && definition.limit(step.to, context) == definition.limit(subject.state, subject.context);
    if stays { Ok(()) } else { admit(definition, &Subject { state: step.to, context, ..*subject }) }
}

/// The cost of comparing or looking up the `limit.per` value of an instance in `state`.
pub(crate) fn group_cost(definition: &Definition, state: StateId, context: &[Data]) -> usize {
    let group = definition.limit(state, context).and_then(|(_, group)| group);
    group.map_or(0, |group| LOOKUP_COST + group.bytes() / JSON_BYTES_PER_UNIT)
}

/// Checks that the state `subject.state` can accept one more instance without exceeding its instance limit.
pub(crate) fn admit(definition: &Definition, subject: &Subject<'_>) -> Result<(), Reason> {
    let Some((max, group)) = definition.limit(subject.state, subject.context) else { return Ok(()) };
    let Some(Others { machine, agenda }) = subject.others else { return Ok(()) };
    let state = definition.state_name(subject.state);
    let count = match &group {
        Some(group) => agenda.crowd(definition, state, group),
        None => machine.count_in(state),
    };
    if count < max {
        return Ok(());
    }
    let group = group.map_or_else(|| "null".to_owned(), |group| group.to_json().to_string());
    Err(Reason::Crowded { state: state.to_owned(), max, group })
}

/// Computes the context after a transition; `None` if the transition has no assignments. The assignments read the old context.
fn assign(
    definition: &Definition,
    subject: &Subject<'_>,
    scope: &Scope<'_>,
    transition: &Transition,
) -> Result<Option<Vec<Data>>, Reason> {
    if transition.assign.is_empty() {
        return Ok(None);
    }
    let invalid = |misfit| Reason::Value { of: ValueOf::Assignment, misfit };
    let mut context = subject.context.to_vec();
    subject.meter.charge(context.len() / ITEMS_PER_UNIT + fields::size_cost(&context));
    for (place, value) in &transition.assign {
        let value = value.optional_value(scope).map_err(|error| Reason::no_value(value, error))?;
        let field = &definition.context()[*place];
        subject.meter.charge(value.check_cost());
        field.check(&value).map_err(|error| invalid(field.misfit(error)))?;
        context[*place] = value;
    }
    check_size(definition.context(), &context).map_or(Ok(Some(context)), |misfit| Err(invalid(misfit)))
}

/// Computes the deadline after a transition. A timeout expression is evaluated with the new context.
fn enter(
    definition: &Definition,
    subject: &Subject<'_>,
    transition: &Transition,
    context: Option<Vec<Data>>,
) -> Result<Step, Reason> {
    let to = transition.target;
    let deadline = if to == subject.state && !transition.reenter {
        Deadline::Stays
    } else {
        let context = context.as_deref().unwrap_or(subject.context);
        Deadline::New(deadline(definition, &Subject { state: to, context, ..*subject })?)
    };
    Ok(Step { to, context, deadline })
}

/// The time at which the timeout expires for an instance that enters its state now. `None` if the state has no timeout.
pub(crate) fn deadline(definition: &Definition, subject: &Subject<'_>) -> Result<Option<u64>, Reason> {
    let limit_ms = match definition.timeout(subject.state) {
        None => return Ok(None),
        Some((TimeLimit::Fixed(limit_ms), _)) => *limit_ms,
        Some((TimeLimit::Computed(limit), _)) => {
            let scope = scope(definition, subject, &[]);
            match limit.value(&scope).map_err(|error| Reason::no_value(limit, error))? {
                Data::Int(limit_ms) => u64::try_from(limit_ms).unwrap_or(0).clamp(1, MAX_TIMEOUT_MS),
                Data::Null | Data::Bool(_) | Data::Text(_) | Data::List(_) => {
                    unreachable!("the type was checked")
                }
            }
        }
    };
    Ok(Some(subject.now_ms.saturating_add(limit_ms)))
}

/// Computes when the timeout of the state expires.
/// If the timeout expression fails, the timeout expires after 1 ms, so that the instance does not stay in the state forever.
pub(crate) fn deadline_or_now(definition: &Definition, subject: &Subject<'_>) -> Option<u64> {
    deadline(definition, subject).unwrap_or(Some(subject.now_ms.saturating_add(1)))
}

/// Chooses the transition for an instance whose timeout has expired. If the transition's assignments fail, it still happens, but the context is
/// unchanged. Returns `None` for a final state: the caller then deletes the instance.
pub(crate) fn time_out(definition: &Definition, subject: &Subject<'_>) -> Option<Step> {
    let (_, all) = definition.timeout(subject.state).filter(|_| !definition.is_final(subject.state))?;
    let scope = scope(definition, subject, &[]);
    let is_possible = |transition: &&Transition| match &transition.guard {
        Some(guard) => guard.value(&scope) == Ok(Data::Bool(true)),
        None => true,
    };
    for transition in all.iter().filter(is_possible) {
        let (to, context) =
            (transition.target, assign(definition, subject, &scope, transition).unwrap_or(None));
        // After a timeout the instance always gets a new deadline, even if the target is its current state.
        let after = Subject { state: to, context: context.as_deref().unwrap_or(subject.context), ..*subject };
        let deadline = Deadline::New(deadline_or_now(definition, &after));
        let step = Step { to, context, deadline };
        if has_room(definition, subject, &step).is_ok() {
            return Some(step);
        }
    }
    unreachable!("the last transition has neither a guard nor a target with a limit")
}

/// The maximum number of names that are compared for a "did you mean". It is limited because this runs in `apply`, where all other proposals wait.
pub(crate) const MAX_SUGGESTIONS_FROM: usize = 100;
