//! Creates instances, and applies proposals to them.

use quorate_api::proposal::Expect;
use quorate_definition::Definition;

use super::timers::{check_ready_for, load_current};
use super::write::{write_creation, write_transition};
use crate::chart::{
    Cause, Decision, EvalContext, Macrostep, Mode, Payload, StateChange, Trigger, fields, fire,
    started_by, timers,
};
use crate::error::{Applied, Reason, Rejected};
use crate::events::{Details, Origin, Signature};
use crate::instance::{
    Accepted, Apply, Committed, Created, Deferred, Demand, Ignored, Instance, NewInstance,
    ProposeCommand, defer_event, record_rejection,
};
use crate::invocation::{unlogged_step, unproven_entries};

/// The event name that is reported for a forced transition. No declared event can have this name.
const FORCED: &str = "(force)";

#[derive(Copy, Clone, Debug)]
pub(crate) enum Source<'a> {
    Caller,
    /// A step of a transaction.
    Transaction,
    Signed(Signature<'a>),
    /// A message from another instance.
    Instance(&'a Origin),
    /// An operator's retry of a client's deferred event that had become an incident.
    Retry(Option<Signature<'a>>),
}

impl<'a> Source<'a> {
    fn origin(self) -> Option<&'a Origin> {
        if let Source::Instance(origin) = self { Some(origin) } else { None }
    }

    /// Whether the proposed event may be deferred. An event in a transaction or with a precondition
    /// must take effect immediately.
    fn may_defer(self, expect: &Expect) -> bool {
        !matches!(self, Source::Transaction) && *expect == Expect::default()
    }

    /// Whether the cluster itself retries the event after a rejection for `reason`. Such rejections
    /// are not recorded, because they would flood the history.
    fn tries_again_after(self, reason: &Reason) -> bool {
        matches!(self, Source::Instance(_) | Source::Retry(_)) && reason.is_transient()
    }
}

pub(crate) fn create_instance(apply: &mut Apply<'_>, new: NewInstance<'_>) -> Applied<Created> {
    let entry = apply.entry;
    if let Some(existing) = load_current(apply, new.machine, new.id) {
        return Err(existing.reject(entry, Reason::AlreadyExists { id: new.id.to_owned() }));
    }
    let Some(machine) = apply.db.catalog.get(new.machine) else {
        return Err(Rejected::machine_not_found(entry, new.machine));
    };
    let change = decide_creation(apply, machine.latest(), new);
    let change = change.map_err(|reason| Rejected::new(entry, new.machine, reason))?;
    let instance = write_creation(apply, new, change);
    Ok(Created {
        machine: new.machine.to_owned(),
        id: new.id.to_owned(),
        version: instance.record.version,
        state: instance.state_name().to_owned(),
        revision: instance.record.revision,
        index: entry.entry.index.0,
        term: entry.entry.term.0,
        etag: apply.db.etag(&instance.record),
    })
}

/// Computes the state, context and timers of a new instance, and checks the quota and the
/// limits.
fn decide_creation(
    apply: &Apply<'_>,
    definition: &Definition,
    new: NewInstance<'_>,
) -> Result<StateChange, Reason> {
    let (configuration, mode) = match new.import {
        None => (definition.configuration(definition.initial()), Mode::Full),
        Some(import) => {
            let unknown = || Reason::UnknownState { to: import.state.clone() };
            (definition.parse_configuration(&import.state).ok_or_else(unknown)?, Mode::Forced)
        }
    };
    // Skip the quota check for a child, because it was done when the parent's run started the item.
    if new.parent.is_none() {
        apply.db.admit(if new.origin.is_some() { Demand::Receiver } else { Demand::NewData })?;
    }
    apply.meter.start_instance();
    new.check_streams(apply.db.catalog.known(new.machine))?;
    let streams = new.stream_lengths(definition);
    let (created_ms, entered_ms) = new.times_ms(apply.entry.timestamp_ms);
    let mut eval = EvalContext {
        id: new.id,
        configuration: &configuration,
        revision: 0,
        context: &[],
        streams: &streams,
        actor: apply.entry.actor.as_deref(),
        roles: None,
        now_ms: apply.entry.timestamp_ms,
        created_ms,
        meter: apply.meter,
        zones: &apply.db.zones,
        occupancy: Some(apply.db),
        ticket: None,
    };
    let values = fields::initial_context(definition, new.context, new.import.is_some(), &eval)?;
    eval.context = &values;
    let mut change = Macrostep::new(definition, &eval, mode).start()?;
    if let Some(import) = new.import {
        change.started = timers::import(definition, &eval, entered_ms, import.allow_overdue)?;
        if !import.skip_undo
            && let Some(invocation) = unlogged_step(definition, &change.to, apply.meter)
        {
            return Err(Reason::Unlogged { invocation });
        }
    }
    change.context.get_or_insert(values);
    Ok(change)
}

/// Applies a proposal, first creating the instance if it is missing and `proposal.create` is set.
/// If the proposal is rejected, the creation is rolled back.
pub(crate) fn propose_or_create(
    apply: &mut Apply<'_>,
    proposal: &ProposeCommand,
    source: Source<'_>,
) -> Applied<Accepted> {
    if proposal.create.is_none() || load_current(apply, &proposal.machine, &proposal.id).is_some() {
        return apply_proposal(apply, proposal, source, false);
    }
    apply.atomically(|apply| create_and_propose(apply, proposal, source))
}

fn create_and_propose(
    apply: &mut Apply<'_>,
    proposal: &ProposeCommand,
    source: Source<'_>,
) -> Applied<Accepted> {
    create_instance(
        apply,
        NewInstance {
            machine: &proposal.machine,
            id: &proposal.id,
            context: proposal.create.as_deref(),
            import: None,
            origin: source.origin(),
            parent: None,
        },
    )?;
    let mut result = apply_proposal(apply, proposal, source, true);
    match &mut result {
        Ok(Accepted::Committed(committed)) => committed.created = true,
        Ok(Accepted::Ignored(ignored)) => ignored.created = true,
        Ok(Accepted::Deferred(deferred)) => deferred.created = true,
        Err(rejected) => rejected.instance = None,
    }
    result
}

/// Applies a proposal to an existing instance. `has_created` is true if the proposal created it.
fn apply_proposal(
    apply: &mut Apply<'_>,
    proposal: &ProposeCommand,
    source: Source<'_>,
    has_created: bool,
) -> Applied<Accepted> {
    let Apply { entry, meter, .. } = *apply;
    let trigger = &proposal.trigger;
    let data = proposal.data.as_deref();
    let Some(instance) = &mut load_current(apply, &proposal.machine, &proposal.id) else {
        return Err(not_found(apply, &proposal.machine, &proposal.id));
    };
    if let Err(reason) = check_ready_for(instance, trigger, entry.timestamp_ms) {
        return Err(instance.reject(entry, reason));
    }
    // An expected revision of 0 means "does not exist", as in etcd. A new instance satisfies it.
    let expect = &mut proposal.expect.clone();
    expect.revision.take_if(|revision| has_created && *revision == 0);
    let mut details = Details::default();
    if let Source::Signed(signed) | Source::Retry(Some(signed)) = source {
        details.signed = Some(signed);
    } else {
        details = Details::of(entry, data);
        details.origin = source.origin().cloned().map(Box::new);
    }

    meter.start_instance();
    let decision = if expect.etag.is_some_and(|etag| etag != apply.db.etag(&instance.record)) {
        Decision::Reject { reason: Reason::EtagChanged }
    } else {
        let eval = apply.db.eval_context(instance, entry, proposal.roles.as_deref(), meter);
        let payload = Payload::new(data).sent_if(source.origin().is_some(), &apply.db.catalog);
        fire(&instance.definition, &eval, trigger, &payload, expect)
    };
    let reason = match decision {
        Decision::Transition { event, change } => {
            let committed = take_transition(apply, instance, trigger, event, change, details);
            return committed.map(Accepted::Committed).map_err(|it| instance.reject(entry, it));
        }
        Decision::Ignore { event } => {
            let event = trigger.event_name(&instance.definition, event);
            return Ok(Accepted::Ignored(unchanged_reply(apply, instance, event)));
        }
        Decision::Defer { .. } if !source.may_defer(&proposal.expect) => Reason::WouldDefer,
        Decision::Defer { event } => {
            let event = trigger.event_name(&instance.definition, event).to_owned();
            match defer_event(apply, instance, &event, data, proposal.roles.as_deref(), &details) {
                Ok(sequence) => {
                    let unchanged = unchanged_reply(apply, instance, &event);
                    return Ok(Accepted::Deferred(Deferred::new(unchanged, sequence)));
                }
                Err(reason) => reason,
            }
        }
        Decision::Reject { reason } => reason,
    };
    if apply.db.is_within_quota() && !source.tries_again_after(&reason) {
        let details = Details { error_code: reason.error_code(), ..details };
        record_rejection(apply, instance, trigger, reason.code(), details);
    }
    Err(instance.reject(entry, reason))
}

/// Takes a transition that a caller has asked for, if the quota and the undo log allow it.
/// `event` is `None` if an operator forces it.
pub(crate) fn take_transition(
    apply: &mut Apply<'_>,
    instance: &mut Instance<'_>,
    trigger: &Trigger,
    event: Option<u16>,
    change: StateChange,
    details: Details<'_>,
) -> Result<Committed, Reason> {
    let definition = &instance.definition;
    if event.is_some() {
        instance.check_not_timed_out(Some(&change))?;
        apply.db.admit(Demand::Step(instance, change.to.state()))?;
    }
    if let Trigger::Force { skip_undo: false, .. } = trigger {
        let is_entered = |state| !change.exits.keeps(definition, state);
        let unproven =
            unproven_entries(instance, definition, &change.to, Some, is_entered, apply.meter);
        if let Some(invocation) = unproven {
            return Err(Reason::UndoUnproven { invocation });
        }
    }
    let name = event.map_or(FORCED, |event| change.event_name(definition, event)).to_owned();
    let from = instance.state_name().to_owned();
    let started = if event.is_none() {
        started_by(definition, instance.record.state, &change)
    } else {
        Vec::new()
    };
    write_transition(apply, instance, event.map_or(Cause::Force, Cause::Event), change, details);
    let mut committed = committed_reply(apply, instance, name, from);
    committed.started_tasks = started;
    Ok(committed)
}

pub(crate) fn not_found(apply: &Apply<'_>, machine: &str, id: &str) -> Box<Rejected> {
    if apply.db.catalog.get(machine).is_none() {
        return Rejected::machine_not_found(apply.entry, machine);
    }
    let reason = Reason::InstanceNotFound { machine: machine.to_owned(), id: id.to_owned() };
    Rejected::new(apply.entry, machine, reason)
}

/// Builds the reply for an instance that has taken no transition for `event`.
fn unchanged_reply(apply: &Apply<'_>, instance: &Instance<'_>, event: &str) -> Ignored {
    Ignored {
        event: event.to_owned(),
        state: instance.state_name().to_owned(),
        revision: instance.record.revision,
        created: false,
        version: instance.record.version,
        index: apply.entry.entry.index.0,
        term: apply.entry.entry.term.0,
        etag: apply.db.etag(&instance.record),
    }
}

/// Builds the reply for an instance that `event` has just moved out of the state `from`.
pub(crate) fn committed_reply(
    apply: &Apply<'_>,
    instance: &Instance<'_>,
    event: String,
    from: String,
) -> Committed {
    Committed {
        event,
        from,
        to: instance.state_name().to_owned(),
        revision: instance.record.revision,
        created: false,
        version: instance.record.version,
        index: apply.entry.entry.index.0,
        term: apply.entry.entry.term.0,
        etag: apply.db.etag(&instance.record),
        started_tasks: Vec::new(),
    }
}
