//! Decides what a proposal does to one instance, without changing anything: selects a transition
//! (`selectTransitions` in SCXML), which a [`Macrostep`] then takes.

use std::rc::Rc;

use quorate_api::outcome::RejectionCode;
use quorate_api::proposal::Expect;
use quorate_definition::expr::{Data, Scope};
use quorate_definition::field::Field;
use quorate_definition::meter::COPY_BYTES_PER_UNIT;
use quorate_definition::{
    Configuration, DeclaredError, Definition, Handler, StateId, Transition, is_built_in_event,
    is_wildcard, is_within_path,
};

use super::change::StateChange;
use super::eval::{EvalContext, Trigger, scope};
use super::limit::{Occupant, admit};
use super::macrostep::{EventData, Macrostep, Mode, force_into};
use super::payload::Payload;
use crate::cost::{LOOKUP_COST, MACROSTEP_BUDGET, TRANSITION_COST};
use crate::error::{Reason, truncated};

/// The length to which the message of a guard is truncated, in bytes. Replies are cached for retries.
const MAX_GUARD_MESSAGE_BYTES: usize = 1_024;

/// What a proposal does to an instance.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(clippy::large_enum_variant, reason = "a box would cost each transition an allocation")]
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
    if let Some(reason) = conflict(eval.configuration.name(), eval.revision, expect) {
        return Decision::Reject { reason };
    }
    let decided = match trigger {
        // Callers cannot propose built-in events such as `send.rejected`.
        Trigger::Event(name) if is_built_in_event(name) => {
            Err(Reason::UnknownEvent { event: name.clone() })
        }
        Trigger::Event(name) => fire_event(definition, eval, name, data),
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
    let from = eval.configuration;
    let leads_there = |transition: &Transition| {
        let Some(target) = transition.target else { return false };
        let is_beside = |region| definition.region(to).is_some_and(|other| other != region);
        definition.is_active(&definition.configuration(target), to)
            && !definition.region(target).is_some_and(is_beside)
    };
    let may_lead_there = |it: &&Transition| {
        // A move in one region can enable an `always` or the `onDone` anywhere in the parallel state.
        let next = it.target.map(|target| definition.configuration(target));
        leads_there(it)
            || !from.regions().is_empty()
            || definition.may_continue(next.as_ref().unwrap_or(from))
    };
    let mut failure = None;
    eval.meter.charge(definition.event_count() / 4 * definition.active_states(from).count());
    for event in definition.allowed(from).filter(|event| !is_wildcard(event)) {
        let transitions = definition.transitions(from, event);
        eval.meter.charge(transitions.len() * (1 + from.regions().len()) / 4);
        if eval.meter.is_exhausted() {
            return Err(Reason::OverBudget);
        }
        if !transitions.iter().any(may_lead_there) {
            continue;
        }
        let is_direct = transitions.into_iter().any(leads_there);
        let decided = fire_event(definition, eval, event, data);
        let arrives = |change: &StateChange| {
            // Without a direct transition, only entering the state counts, and not a move elsewhere.
            let is_moved = || {
                let within = |it: &Configuration| -> Vec<StateId> {
                    it.leaves().iter().copied().filter(|it| definition.is_within(*it, to)).collect()
                };
                within(&change.to) != within(from)
            };
            definition.is_active(&change.to, to) && (is_direct || is_moved())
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
            Ok(_) => choose(definition, eval, event, data, &leads_there).err(),
            Err(reason) => Some(reason),
        };
        failure = failure.or(rejection);
    }
    let state = from.name().to_owned();
    Err(failure.unwrap_or_else(|| {
        if definition.is_final(from.state()) {
            Reason::Final { state }
        } else {
            Reason::NoPath { state, to: name.to_owned() }
        }
    }))
}

/// Forces the instance into the state `name`, even if no transition leads there. The context is
/// unchanged, and the state's limit is not checked.
fn force(definition: &Definition, eval: &EvalContext<'_>, name: &str) -> Result<Decision, Reason> {
    Ok(Decision::Transition { event: None, change: force_into(definition, eval, name)? })
}

/// Decides the effect of the event `name`, which may be built in.
pub(crate) fn fire_event(
    definition: &Definition,
    eval: &EvalContext<'_>,
    name: &str,
    data: &Payload<'_>,
) -> Result<Decision, Reason> {
    choose(definition, eval, name, data, &|_| true)
}

/// Offers the event `name` to each region, and then to the states around them unless a region has
/// used it. Only the transitions that pass `filter` are considered.
fn choose(
    definition: &Definition,
    eval: &EvalContext<'_>,
    name: &str,
    data: &Payload<'_>,
    filter: &dyn Fn(&Transition) -> bool,
) -> Result<Decision, Reason> {
    let max_spent = eval.meter.spent().saturating_add(MACROSTEP_BUDGET);
    let search = Search { definition, eval, name, data, filter, max_spent };
    let mut selected = Vec::new();
    let (mut refusal, mut leaving, mut ignoring, mut failure) = (None, None, None, None);
    for leaf in eval.configuration.regions() {
        let mut own_failure = None;
        match search.run(
            definition.matching_in_region(*leaf, name),
            &mut own_failure,
            &mut selected,
        ) {
            Ok(Some(decision @ Decision::Defer { .. })) => return Ok(decision),
            Ok(Some(decision @ Decision::Ignore { .. })) => ignoring = Some(decision),
            Ok(decision) => leaving = leaving.or(decision),
            Err(reason) => refusal = refusal.or(Some(reason)),
        }
        own_failure.into_iter().for_each(|reason| note_failure(&mut failure, reason));
    }
    refusal.map_or(Ok(()), Err)?;
    if leaving.is_none() && !selected.is_empty() {
        return search.take(&selected)?;
    }
    if let Some(decision) = leaving.or(ignoring) {
        return Ok(decision);
    }
    let handlers = definition.matching(eval.configuration.state(), name);
    let decision = search.run(handlers, &mut failure, &mut selected)?;
    decision
        .ok_or_else(|| failure.unwrap_or_else(|| unhandled(definition, eval.configuration, name)))
}

/// The search for the transitions that an event takes.
struct Search<'a> {
    definition: &'a Definition,
    eval: &'a EvalContext<'a>,
    name: &'a str,
    data: &'a Payload<'a>,
    filter: &'a dyn Fn(&Transition) -> bool,
    /// The total cost on the meter above which the search is aborted.
    max_spent: usize,
}

/// A transition that its roles and its guard permit, with the event as its handler sees it.
struct Selected<'a> {
    transition: &'a Transition,
    /// The event's index in the definition, or that of the wildcard.
    number: u16,
    fields: &'a [Field],
    payload: Option<Rc<[Data]>>,
    /// The values of `event`, if the handler is a wildcard.
    projected: Option<Vec<Data>>,
}

impl<'a> Search<'a> {
    /// Tries `handlers` in order, up to the first transition that its roles, its guard and the state
    /// limits permit. If that stays within its region, adds it to `selected` instead of taking it,
    /// because the regions move together. Notes in `failure` why other transitions were skipped.
    fn run(
        &self,
        handlers: impl Iterator<Item = (u16, &'a Handler)>,
        failure: &mut Option<Reason>,
        selected: &mut Vec<Selected<'a>>,
    ) -> Result<Option<Decision>, Reason> {
        let Search { definition, eval, name, .. } = *self;
        for (key, handler) in handlers {
            let wildcard_fields = definition.wildcard_fields(key);
            let number = wildcard_fields.and_then(|_| definition.event(name)).unwrap_or(key);
            if *handler == Handler::Ignore {
                return Ok(Some(Decision::Ignore { event: number }));
            }
            eval.meter.charge(LOOKUP_COST);
            let declaration = payload_declaration(definition, number, key);
            let payload = self.data.values(definition, declaration, name, eval.meter)?;
            if *handler == Handler::Defer {
                check_deferral(definition, eval, name)?;
                return Ok(Some(Decision::Defer { event: number }));
            }
            let fields = definition.payload(declaration).unwrap_or_default();
            let event = EventData { name, fields, values: payload.as_deref().unwrap_or_default() };
            let projected = wildcard_fields.map(|fields| event.project(fields));
            let scope = scope(eval, projected.as_deref().unwrap_or(event.values));
            let mut is_refused = false;
            for transition in handler.transitions().iter().filter(|it| (self.filter)(it)) {
                if eval.meter.spent() > self.max_spent {
                    return Err(Reason::OverBudget);
                }
                let reason = match permit(eval, &scope, name, transition) {
                    Ok(()) => {
                        let (payload, projected) = (payload.clone(), projected.clone());
                        let found = Selected { transition, number, fields, payload, projected };
                        let region = transition.source.and_then(|it| definition.region(it));
                        if region.is_some() && !definition.leaves_region(transition) {
                            selected.push(found);
                            return Ok(None);
                        }
                        match self.take(&[found])? {
                            Ok(decision) => return Ok(Some(decision)),
                            Err(full) => full,
                        }
                    }
                    // Fail if the guard cannot be evaluated, as the next transition could be wrong.
                    Err(reason @ Reason::Expression { .. }) => return Err(reason),
                    Err(Reason::GuardFalse { .. }) if handler.ignores_rest() => continue,
                    Err(reason) => reason,
                };
                is_refused |= !matches!(reason, Reason::GuardFalse { .. });
                note_failure(failure, reason);
            }
            // Try an outer handler only after false guards, so it cannot bypass a role or a limit.
            if is_refused {
                return Err(failure.take().expect("the refusal was noted"));
            }
            if handler.ignores_rest() {
                return Ok(Some(Decision::Ignore { event: number }));
            }
        }
        Ok(None)
    }

    /// Runs the macrostep for the `selected` transitions, of which there is at least one. The inner
    /// error is a state limit that has no slot for the instance.
    fn take(&self, selected: &[Selected<'_>]) -> Result<Result<Decision, Reason>, Reason> {
        let Search { definition, eval, name, .. } = *self;
        let enabled =
            selected.iter().map(|Selected { transition, fields, payload, projected, .. }| {
                let event =
                    EventData { name, fields, values: payload.as_deref().unwrap_or_default() };
                (*transition, event, projected.as_deref().unwrap_or(event.values))
            });
        let mut change = Macrostep::new(definition, eval, Mode::Full).propose(enabled)?;
        change.event_name = selected[0].projected.as_ref().map(|_| name.into());
        let event = Some(selected[0].number);
        Ok(check_capacity(definition, eval, &change)
            .map(|()| Decision::Transition { event, change }))
    }
}

/// Keeps the most useful reason for a rejection: a full state limit, because a retry may succeed, then
/// the `error` of a guard, and otherwise the first.
fn note_failure(failure: &mut Option<Reason>, reason: Reason) {
    let rank = |reason: &Reason| {
        let is_full = matches!(reason, Reason::StateLimit { .. });
        (is_full, matches!(reason, Reason::GuardFalse { error: Some(_), .. }))
    };
    if failure.as_ref().is_none_or(|first| rank(&reason) > rank(first)) {
        *failure = Some(reason);
    }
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

fn unhandled(definition: &Definition, configuration: &Configuration, event: &str) -> Reason {
    let path = configuration.name().to_owned();
    if !definition.knows_event(event) && !is_built_in_event(event) {
        Reason::UnknownEvent { event: event.to_owned() }
    } else if definition.is_final(configuration.state()) {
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
        Ok(_) => Err(Reason::GuardFalse {
            event: event.to_owned(),
            guard: guard.text().to_owned(),
            error: transition.error.as_ref().map(|it| describe_error(it, scope).into()),
        }),
        Err(error) => Err(Reason::eval_failed(guard, error)),
    }
}

/// Returns the code and the message of a guard's `error`. The code stands in for a message that is
/// missing or cannot be evaluated.
fn describe_error(
    DeclaredError { code, message }: &DeclaredError,
    scope: &Scope<'_>,
) -> (String, String) {
    let message = match message.as_ref().map(|it| it.eval(scope)) {
        Some(Ok(Data::String(text))) => truncated(&text, MAX_GUARD_MESSAGE_BYTES).to_owned(),
        Some(_) | None => code.to_string(),
    };
    (code.to_string(), message)
}

/// Checks that the states in which `change` leaves the instance have a free slot for it.
pub(crate) fn check_capacity(
    definition: &Definition,
    eval: &EvalContext<'_>,
    change: &StateChange,
) -> Result<(), Reason> {
    let from = Occupant { leaf: eval.configuration.state(), context: eval.context };
    let context = change.context.as_deref().unwrap_or(eval.context);
    admit(definition, eval, Some(from), Occupant { leaf: change.to.state(), context })
}
