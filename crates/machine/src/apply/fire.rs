//! Decides what a proposal or a timeout does to one instance, without changing anything.

use quorate_api::outcome::RejectionCode;
use quorate_api::proposal::Expect;
use quorate_definition::expr::{Data, Scope};
use quorate_definition::field::check_size;
use quorate_definition::meter::{COPY_BYTES_PER_UNIT, ITEMS_PER_UNIT, JSON_BYTES_PER_UNIT, Meter};
use quorate_definition::{
    Definition, Handler, MAX_TIMEOUT_MS, StateId, TimeoutDuration, Transition, field,
};
use quorate_replica::state_machine::Context;

use crate::apply::cost::{LOOKUP_COST, TRANSITION_COST};
use crate::apply::payload::Payload;
use crate::command::Trigger;
use crate::command::reason::{FieldSource, Reason};
use crate::store::View;
use crate::store::instance::{Deadline, Instance, Loaded, StateChange};
use crate::store::machine::Machine;

/// The inputs for deciding a proposal: the instance, the caller and the time.
#[derive(Copy, Clone, Debug)]
pub struct EvalContext<'a> {
    pub(crate) id: &'a str,
    pub(crate) state: StateId,
    pub(crate) revision: u64,
    pub(crate) context: &'a [Data],
    pub(crate) actor: Option<&'a str>,
    /// The roles of the caller. `None`: every role.
    pub(crate) roles: Option<&'a [String]>,
    pub(crate) now_ms: u64,
    pub(crate) created_ms: u64,
    pub(crate) meter: &'a Meter,
    /// The other instances of the machine, needed to check a state's limit on its number of
    /// instances.
    pub(crate) occupancy: Option<Occupancy<'a>>,
}

/// The instance counts needed to check a `limit`.
#[derive(Copy, Clone, Debug)]
pub(crate) struct Occupancy<'a> {
    pub(crate) machine: &'a Machine,
    pub(crate) view: &'a View,
}

impl<'a> EvalContext<'a> {
    /// Takes the actor and the time from the log entry.
    pub(crate) fn of(
        Loaded { id, instance, .. }: &'a Loaded<'_>,
        context: &'a Context,
        roles: Option<&'a [String]>,
        occupancy: Occupancy<'a>,
        meter: &'a Meter,
    ) -> EvalContext<'a> {
        let Instance { state, revision, context: values, .. } = instance;
        let (actor, now_ms) = (context.actor.as_deref(), context.timestamp_ms);
        let (state, revision, occupancy) = (*state, *revision, Some(occupancy));
        let created_ms = instance.created_ms;
        EvalContext {
            id,
            state,
            revision,
            context: values,
            actor,
            roles,
            now_ms,
            created_ms,
            meter,
            occupancy,
        }
    }

    /// Returns the context of an instance with no id and no fields, at time 0, for a caller that
    /// has every role.
    pub fn at(state: StateId, revision: u64, meter: &'a Meter) -> EvalContext<'a> {
        let (id, context, actor, roles) = ("", &[][..], None, None);
        EvalContext {
            id,
            state,
            revision,
            context,
            actor,
            roles,
            now_ms: 0,
            created_ms: 0,
            meter,
            occupancy: None,
        }
    }
}

/// What a proposal does to an instance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Decision {
    /// The instance makes a transition.
    Transition {
        /// The number of the event in the definition. `None`: an operator forces the instance into
        /// the state.
        event: Option<u16>,
        /// The new state, context and deadline of the instance.
        change: StateChange,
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
/// The first check that fails gives the reason for the rejection. The state and the revision in
/// `expect` are checked first, so that a caller with an outdated view of the instance always gets
/// `conflict`; its tokens are for the registry to check. Next, the event must exist.
/// Last come the payload, the roles, the guard and the new context.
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
        Trigger::Event(name) => fire_event(definition, eval, name, data),
        Trigger::State(name) => fire_to(definition, eval, name, data),
        Trigger::Force(name) => force(definition, eval, name),
    };
    decided.unwrap_or_else(|reason| Decision::Reject { reason })
}

fn conflict(state: &str, revision: u64, expect: &Expect) -> Option<Reason> {
    let expected_state =
        expect.state.as_deref().filter(|expected| *expected != state).map(str::to_owned);
    let expected_revision = expect.revision.filter(|expected| *expected != revision);
    let fits = expected_state.is_none() && expected_revision.is_none();
    (!fits).then(|| Reason::Conflict {
        expected_state,
        expected_revision,
        state: state.to_owned(),
        revision,
    })
}

fn fire_event(
    definition: &Definition,
    eval: &EvalContext<'_>,
    name: &str,
    data: &Payload<'_>,
) -> Result<Decision, Reason> {
    let state = || definition.state_name(eval.state).to_owned();
    let Some(event) = definition.event(name) else {
        return Err(Reason::UnknownEvent { event: name.to_owned() });
    };
    match definition.handler(eval.state, event) {
        Some(Handler::Transitions(all)) => {
            let change = choose(definition, eval, event, all.iter(), data)?;
            Ok(Decision::Transition { event: Some(event), change })
        }
        Some(Handler::Ignore) => Ok(Decision::Ignore { event }),
        None if definition.is_final(eval.state) => Err(Reason::Final { state: state() }),
        None => Err(Reason::NotHandled { state: state(), event: name.to_owned() }),
    }
}

/// Tries the events that lead to the state `name`, in name order. If all fail, returns the first
/// failure.
fn fire_to(
    definition: &Definition,
    eval: &EvalContext<'_>,
    name: &str,
    data: &Payload<'_>,
) -> Result<Decision, Reason> {
    let to = definition.state(name).ok_or_else(|| Reason::UnknownState { to: name.to_owned() })?;
    let mut failure = None;
    eval.meter.charge(definition.event_count() / 4);
    for (event, handler) in definition.handlers(eval.state) {
        let Handler::Transitions(all) = handler else { continue };
        let to_target = all.iter().filter(|transition| transition.target == to);
        if to_target.clone().next().is_none() {
            continue;
        }
        if eval.meter.is_exhausted() {
            return Err(Reason::OverBudget);
        }
        let rejection = match choose(definition, eval, event, all.iter(), data) {
            Ok(change) if change.to == to => {
                return Ok(Decision::Transition { event: Some(event), change });
            }
            // The event has several transitions, and the selected one does not lead to the
            // requested state `to`. Evaluate only the transitions that lead to `to`, to get a
            // reason for the rejection.
            Ok(_) => choose(definition, eval, event, to_target, data).err(),
            // It is unknown whether this event is possible, so trying the next one could choose the
            // wrong event.
            Err(reason) if reason.code() == RejectionCode::CostExceeded => return Err(reason),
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

/// Sets the state even if no transition leads there. The context is unchanged, and the state's
/// limit is not checked.
fn force(definition: &Definition, eval: &EvalContext<'_>, name: &str) -> Result<Decision, Reason> {
    let to = definition.state(name).ok_or_else(|| Reason::UnknownState { to: name.to_owned() })?;
    let deadline_ms = deadline_or_now(definition, &EvalContext { state: to, ..*eval });
    let change = StateChange { to, context: None, deadline: Deadline::New(deadline_ms) };
    Ok(Decision::Transition { event: None, change })
}

/// Picks the first transition whose roles, guard and target state limit permit it. If there is
/// none, returns why the first one failed.
fn choose<'a>(
    definition: &Definition,
    eval: &EvalContext<'_>,
    event: u16,
    all: impl Iterator<Item = &'a Transition>,
    data: &Payload<'_>,
) -> Result<StateChange, Reason> {
    eval.meter.charge(LOOKUP_COST);
    let payload = data.values(definition, event, eval.meter)?;
    let scope = scope(definition, eval, payload.as_deref().unwrap_or_default());
    let mut failure = None;
    for transition in all {
        match permit(definition, eval, &scope, event, transition) {
            Ok(()) => {
                let context = assign(definition, eval, &scope, transition)?;
                let change = enter(definition, eval, transition, context)?;
                match check_capacity(definition, eval, &change) {
                    Ok(()) => return Ok(change),
                    Err(reason) => failure.get_or_insert(reason),
                }
            }
            // The evaluation budget ran out, so the guard's result is unknown. Reject: trying the
            // next transition could choose the wrong one.
            Err(reason) if reason.code() == RejectionCode::CostExceeded => return Err(reason),
            Err(reason) => failure.get_or_insert(reason),
        };
    }
    Err(failure.expect("an event has at least one transition"))
}

/// Returns the reason if the payload is invalid or the caller lacks the roles of every transition.
/// Neither depends on the instance.
pub(crate) fn check_static(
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
    let rejections = all.iter().map(|transition| lacks_role(definition, event, transition, roles));
    rejections.collect::<Option<Vec<_>>>().and_then(|mut rejections| rejections.pop())
}

fn lacks_role(
    definition: &Definition,
    event: u16,
    transition: &Transition,
    roles: Option<&[String]>,
) -> Option<Reason> {
    let has_role = |roles: &[String]| transition.roles.iter().any(|role| roles.contains(role));
    let is_permitted = transition.roles.is_empty() || roles.is_none_or(has_role);
    let event = || definition.event_name(event).to_owned();
    (!is_permitted).then(|| Reason::MissingRole { event: event(), roles: transition.roles.clone() })
}

fn scope<'a>(definition: &'a Definition, eval: &EvalContext<'a>, event: &'a [Data]) -> Scope<'a> {
    let EvalContext { id, state, context, actor, now_ms, created_ms, meter, .. } = *eval;
    Scope {
        context,
        event,
        state: definition.state_name(state),
        id,
        actor,
        now_ms,
        created_ms,
        meter,
    }
}

fn permit(
    definition: &Definition,
    eval: &EvalContext<'_>,
    scope: &Scope<'_>,
    event: u16,
    transition: &Transition,
) -> Result<(), Reason> {
    // A refusal copies the names of the roles or the text of the guard.
    let guard_bytes = transition.guard.as_ref().map_or(0, |guard| guard.text().len());
    eval.meter.charge(TRANSITION_COST + transition.roles.len() + guard_bytes / COPY_BYTES_PER_UNIT);
    if let Some(reason) = lacks_role(definition, event, transition, eval.roles) {
        return Err(reason);
    }
    let Some(guard) = &transition.guard else { return Ok(()) };
    match guard.eval(scope) {
        Ok(Data::Bool(true)) => Ok(()),
        Ok(_) => {
            let event = definition.event_name(event).to_owned();
            Err(Reason::GuardFalse { event, guard: guard.text().to_owned() })
        }
        Err(error) => Err(Reason::eval_failed(guard, error)),
    }
}

/// Checks the `limit` of the target state.
fn check_capacity(
    definition: &Definition,
    eval: &EvalContext<'_>,
    change: &StateChange,
) -> Result<(), Reason> {
    let context = change.context.as_deref().unwrap_or(eval.context);
    eval.meter.charge(group_cost(definition, change.to, context));
    // Skip the limit check if the instance stays in the same state and the same `limit.per` group:
    // the number of instances does not grow.
    let stays = change.to == eval.state
        && definition.limit(change.to, context) == definition.limit(eval.state, eval.context);
    if stays {
        Ok(())
    } else {
        admit(definition, &EvalContext { state: change.to, context, ..*eval })
    }
}

/// The cost of comparing or looking up the `limit.per` value of an instance in `state`.
pub(crate) fn group_cost(definition: &Definition, state: StateId, context: &[Data]) -> usize {
    let group = definition.limit(state, context).and_then(|(_, group)| group);
    group.map_or(0, |group| LOOKUP_COST + group.bytes() / JSON_BYTES_PER_UNIT)
}

/// Checks that the state `eval.state` can accept one more instance without exceeding its instance
/// limit.
pub(crate) fn admit(definition: &Definition, eval: &EvalContext<'_>) -> Result<(), Reason> {
    let Some((max, group)) = definition.limit(eval.state, eval.context) else { return Ok(()) };
    let Some(Occupancy { machine, view }) = eval.occupancy else { return Ok(()) };
    let state = definition.state_name(eval.state);
    let count = match &group {
        Some(group) => view.group_count(machine, state, group),
        None => machine.count_in(state),
    };
    if count < max {
        return Ok(());
    }
    let group = group.filter(|group| *group != Data::Null).map(|group| group.to_string());
    Err(Reason::StateLimit { state: state.to_owned(), max, group })
}

/// Computes the context after a transition; `None` if the transition has no assignments. The
/// assignments read the old context.
fn assign(
    definition: &Definition,
    eval: &EvalContext<'_>,
    scope: &Scope<'_>,
    transition: &Transition,
) -> Result<Option<Vec<Data>>, Reason> {
    if transition.assign.is_empty() {
        return Ok(None);
    }
    let invalid = |error| Reason::InvalidField { source: FieldSource::Assignment, error };
    let mut context = eval.context.to_vec();
    eval.meter.charge(context.len() / ITEMS_PER_UNIT + field::size_cost(&context));
    for (index, value) in &transition.assign {
        let value =
            value.eval_optional(scope).map_err(|error| Reason::eval_failed(value, error))?;
        context[*index] =
            definition.context()[*index].accept(value, eval.meter).map_err(invalid)?;
    }
    check_size(definition.context(), &context).map_err(invalid)?;
    Ok(Some(context))
}

/// Computes the deadline after a transition. A timeout expression is evaluated with the new
/// context.
fn enter(
    definition: &Definition,
    eval: &EvalContext<'_>,
    transition: &Transition,
    context: Option<Vec<Data>>,
) -> Result<StateChange, Reason> {
    let to = transition.target;
    let deadline = if to == eval.state && !transition.reenter {
        Deadline::Unchanged
    } else {
        let context = context.as_deref().unwrap_or(eval.context);
        Deadline::New(deadline(definition, &EvalContext { state: to, context, ..*eval })?)
    };
    Ok(StateChange { to, context, deadline })
}

/// The time at which the timeout expires for an instance that enters its state now. `None` if the
/// state has no timeout.
pub(crate) fn deadline(
    definition: &Definition,
    eval: &EvalContext<'_>,
) -> Result<Option<u64>, Reason> {
    let limit_ms = match definition.timeout(eval.state) {
        None => return Ok(None),
        Some((TimeoutDuration::Fixed(limit_ms), _)) => *limit_ms,
        Some((TimeoutDuration::Computed(limit), _)) => {
            let scope = scope(definition, eval, &[]);
            let limit = limit.eval(&scope).map_err(|error| Reason::eval_failed(limit, error))?;
            u64::try_from(limit.as_delay_ms()).unwrap_or(0).clamp(1, MAX_TIMEOUT_MS)
        }
    };
    Ok(Some(eval.now_ms.saturating_add(limit_ms)))
}

/// Computes when the timeout of the state expires. If the timeout expression fails, the timeout
/// expires after 1 ms, so that the instance does not stay in the state forever.
pub(crate) fn deadline_or_now(definition: &Definition, eval: &EvalContext<'_>) -> Option<u64> {
    deadline(definition, eval).unwrap_or(Some(eval.now_ms.saturating_add(1)))
}

/// Picks the transition for an expired timeout, or returns `None` if the state is final. Failed
/// assignments leave the context unchanged.
pub(crate) fn time_out(definition: &Definition, eval: &EvalContext<'_>) -> Option<StateChange> {
    let (_, all) = definition.timeout(eval.state).filter(|_| !definition.is_final(eval.state))?;
    let scope = scope(definition, eval, &[]);
    let is_possible = |transition: &&Transition| match &transition.guard {
        Some(guard) => guard.eval(&scope) == Ok(Data::Bool(true)),
        None => true,
    };
    for transition in all.iter().filter(is_possible) {
        let (to, context) =
            (transition.target, assign(definition, eval, &scope, transition).unwrap_or(None));
        // After a timeout the instance always gets a new deadline, even if the target is its
        // current state.
        let after =
            EvalContext { state: to, context: context.as_deref().unwrap_or(eval.context), ..*eval };
        let deadline = Deadline::New(deadline_or_now(definition, &after));
        let change = StateChange { to, context, deadline };
        if check_capacity(definition, eval, &change).is_ok() {
            return Some(change);
        }
    }
    unreachable!("the last transition has neither a guard nor a target with a limit")
}
