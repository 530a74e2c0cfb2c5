//! Creates an instance, and moves it through a transition.

use quorate_api::proposal::Expect;
use quorate_api::relations::EventCauseKind;
use quorate_definition::Definition;

use crate::chart::{
    Cause, Decision, EvalContext, Payload, StateChange, Trigger, fields, fire, is_above,
    start_instance, started_by, timers,
};
use crate::error::{Applied, Reason, Rejected};
use crate::events::{Details, Origin, Signature};
use crate::instance::{
    Accepted, Apply, Committed, Created, Demand, Ignored, Instance, NewInstance, ProposeCommand,
};
use crate::invocation::{unlogged_step, unproven_entries};
use crate::job::Step;

/// The event name that is reported for a forced transition. No declared event can have this name.
const FORCED: &str = "(force)";

/// Where a proposal comes from.
#[derive(Copy, Clone, Debug)]
pub(crate) enum Source<'a> {
    Caller,
    /// A step of a transaction.
    Transaction,
    Signed(Signature<'a>),
    /// Another instance.
    Instance(&'a Origin),
    /// A caller whose deferred event has become an incident, which an operator retries.
    Retry(Option<Signature<'a>>),
}

impl<'a> Source<'a> {
    fn origin(self) -> Option<&'a Origin> {
        if let Source::Instance(origin) = self { Some(origin) } else { None }
    }

    fn is_parent(self) -> bool {
        self.origin().is_some_and(|origin| origin.kind == EventCauseKind::Parent)
    }

    /// Whether the event may wait for a later state. The other steps of a transaction and a
    /// precondition rely on its taking effect now.
    fn may_defer(self, expect: &Expect) -> bool {
        !matches!(self, Source::Transaction) && *expect == Expect::default()
    }

    /// Whether the cluster will repeat the event. Recording each try would flood the history.
    fn tries_again_after(self, reason: &Reason) -> bool {
        self.is_parent()
            || (matches!(self, Source::Instance(_) | Source::Retry(_)) && reason.passes())
    }
}

impl Apply<'_> {
    pub(crate) fn create(&mut self, new: NewInstance<'_>) -> Applied<Created> {
        let entry = self.entry;
        if let Some(existing) = self.load_current(new.machine, new.id) {
            return Err(existing.reject(entry, Reason::AlreadyExists { id: new.id.to_owned() }));
        }
        let Some(machine) = self.db.catalog.get(new.machine) else {
            return Err(Rejected::machine_not_found(entry, new.machine));
        };
        let change = self.initialize(machine.latest(), new);
        let change = change.map_err(|reason| Rejected::new(entry, new.machine, reason))?;
        let instance = self.write_creation(new, change);
        Ok(Created {
            machine: new.machine.to_owned(),
            id: new.id.to_owned(),
            version: instance.record.version,
            state: instance.state_name().to_owned(),
            revision: instance.record.revision,
            index: entry.entry.index.0,
            term: entry.entry.term.0,
            etag: self.db.etag(&instance.record),
        })
    }

    /// Computes the state, context and timers of a new instance, and checks that there is room for
    /// it.
    fn initialize(
        &self,
        definition: &Definition,
        new: NewInstance<'_>,
    ) -> Result<StateChange, Reason> {
        let find = |name: &str| {
            definition.state(name).ok_or_else(|| Reason::UnknownState { to: name.to_owned() })
        };
        let state = new.import.map(|import| find(&import.state)).transpose()?;
        // The run of a child has admitted it already.
        if new.parent.is_none() {
            self.db.admit(if new.origin.is_some() { Demand::Receiver } else { Demand::NewData })?;
        }
        self.meter.start_instance();
        let streams = new.stream_lengths(definition);
        let (created_ms, entered_ms) = new.times_ms(self.entry.timestamp_ms);
        let mut eval = EvalContext {
            id: new.id,
            state: state.unwrap_or(definition.initial()),
            revision: 0,
            context: &[],
            streams: &streams,
            actor: self.entry.actor.as_deref(),
            roles: None,
            now_ms: self.entry.timestamp_ms,
            created_ms,
            meter: self.meter,
            zones: &self.db.zones,
            occupancy: Some(self.db),
        };
        let values = fields::initial_context(definition, new.context, &eval)?;
        eval.context = &values;
        let mut change = start_instance(definition, &eval, state)?;
        if let Some(import) = new.import {
            let eval = EvalContext { state: change.to, ..eval };
            change.started = timers::import(definition, &eval, entered_ms, import.allow_overdue)?;
            if !import.skip_undo
                && let Some(invocation) = unlogged_step(definition, change.to, self.meter)
            {
                return Err(Reason::Unlogged { invocation });
            }
        }
        change.context.get_or_insert(values);
        Ok(change)
    }

    /// Applies a proposal outside a transaction. A rejected one leaves no new instance behind.
    pub(crate) fn propose_or_create(
        &mut self,
        proposal: &ProposeCommand,
        source: Source<'_>,
    ) -> Applied<Accepted> {
        if !self.must_create(proposal) {
            return self.propose(proposal, source);
        }
        self.atomically(|apply| apply.create_and_propose(proposal, source))
    }

    /// Whether a proposal asks for its instance to be created, and there is none.
    pub(crate) fn must_create(&mut self, proposal: &ProposeCommand) -> bool {
        proposal.create.is_some() && self.load_current(&proposal.machine, &proposal.id).is_none()
    }

    /// Creates the instance of a proposal, and then applies that. The caller must roll back if the
    /// result is a rejection.
    pub(crate) fn create_and_propose(
        &mut self,
        proposal: &ProposeCommand,
        source: Source<'_>,
    ) -> Applied<Accepted> {
        self.create(NewInstance {
            machine: &proposal.machine,
            id: &proposal.id,
            context: proposal.create.as_deref(),
            import: None,
            origin: source.origin(),
            parent: None,
        })?;
        let mut result = self.apply_proposal(proposal, source, true);
        match &mut result {
            Ok(Accepted::Committed(committed)) => committed.created = true,
            Ok(Accepted::Ignored(ignored)) => ignored.created = true,
            Ok(Accepted::Deferred(deferred)) => deferred.created = true,
            Err(rejected) => rejected.instance = None,
        }
        result
    }

    /// Applies a proposal to an existing instance.
    pub(crate) fn propose(
        &mut self,
        proposal: &ProposeCommand,
        source: Source<'_>,
    ) -> Applied<Accepted> {
        self.apply_proposal(proposal, source, false)
    }

    /// `has_created` says whether the proposal has just created its instance.
    fn apply_proposal(
        &mut self,
        proposal: &ProposeCommand,
        source: Source<'_>,
        has_created: bool,
    ) -> Applied<Accepted> {
        let Apply { entry, meter, .. } = *self;
        let trigger = &proposal.trigger;
        let data = proposal.data.as_deref();
        let Some(instance) = &mut self.load_current(&proposal.machine, &proposal.id) else {
            return Err(self.not_found(&proposal.machine, &proposal.id));
        };
        if let Err(reason) = instance.check_ready_for(trigger, entry.timestamp_ms) {
            return Err(instance.reject(entry, reason));
        }
        // A message must not overtake the deferred ones of its sender that wait for a place.
        if let Some(sender) = source.origin().filter(|_| !source.is_parent())
            && instance.stalled(Step::Deferred).is_some()
            && instance.has_released_from(&self.db.storage, sender)
        {
            return Err(instance.reject(entry, Reason::CatchingUp));
        }
        // Revision 0 stands for a missing instance, as version 0 does in etcd.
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
        let decision = if expect.etag.is_some_and(|etag| etag != self.db.etag(&instance.record)) {
            Decision::Reject { reason: Reason::EtagChanged }
        } else {
            let eval = self.db.eval_context(instance, entry, proposal.roles.as_deref(), meter);
            let payload = Payload::new(data).sent_if(source.origin().is_some(), &self.db.catalog);
            fire(&instance.definition, &eval, trigger, &payload, expect)
        };
        let reason = match decision {
            Decision::Transition { event, change } => {
                let committed = self.take_transition(instance, trigger, event, change, details);
                return committed.map(Accepted::Committed).map_err(|it| instance.reject(entry, it));
            }
            Decision::Ignore { event } => {
                let event = trigger.event_name(&instance.definition, event);
                return Ok(Accepted::Ignored(self.unchanged(instance, event)));
            }
            // A parent repeats its cancellation until the child takes it, so none needs to be kept.
            Decision::Defer { .. } if source.is_parent() => Reason::CancelIgnored,
            Decision::Defer { .. } if !source.may_defer(&proposal.expect) => Reason::WouldDefer,
            Decision::Defer { event } => {
                let event = trigger.event_name(&instance.definition, event).to_owned();
                match self.defer(instance, &event, data, proposal.roles.as_deref(), &details) {
                    Ok(()) => {
                        return Ok(Accepted::Deferred(self.unchanged(instance, &event).into()));
                    }
                    Err(reason) => reason,
                }
            }
            Decision::Reject { reason } => reason,
        };
        if self.db.has_room() && !source.tries_again_after(&reason) {
            self.record_rejection(instance, trigger, reason.code(), details);
        }
        Err(instance.reject(entry, reason))
    }

    /// Takes a transition that a caller has asked for, if the quota and the undo log allow it. `event` is
    /// `None` if an operator forces it.
    pub(crate) fn take_transition(
        &mut self,
        instance: &mut Instance<'_>,
        trigger: &Trigger,
        event: Option<u16>,
        change: StateChange,
        details: Details<'_>,
    ) -> Result<Committed, Reason> {
        let definition = &instance.definition;
        let is_cancellation =
            details.origin.as_ref().is_some_and(|it| it.kind == EventCauseKind::Parent);
        if event.is_some() && !is_cancellation {
            self.db.admit(Demand::Step(instance, change.to))?;
        }
        if let Trigger::Force { skip_undo: false, .. } = trigger {
            let is_entered = |state| !is_above(definition, state, change.exited);
            let unproven =
                unproven_entries(instance, definition, change.to, Some, is_entered, self.meter);
            if let Some(invocation) = unproven {
                return Err(Reason::UndoUnproven { invocation });
            }
        }
        if is_cancellation && let Some(link) = &mut instance.record.relations_mut().parent {
            link.is_cancelled = true;
        }
        let name = event.map_or(FORCED, |event| change.event_name(definition, event)).to_owned();
        let from = instance.state_name().to_owned();
        let started = if event.is_none() {
            started_by(definition, instance.record.state, &change)
        } else {
            Vec::new()
        };
        self.write_transition(instance, event.map_or(Cause::Force, Cause::Event), change, details);
        let mut committed = self.committed(instance, name, from);
        committed.started_tasks = started;
        Ok(committed)
    }

    /// Rejects a command because its instance, or even its machine, does not exist.
    pub(crate) fn not_found(&self, machine: &str, id: &str) -> Box<Rejected> {
        if self.db.catalog.get(machine).is_none() {
            return Rejected::machine_not_found(self.entry, machine);
        }
        let reason = Reason::InstanceNotFound { machine: machine.to_owned(), id: id.to_owned() };
        Rejected::new(self.entry, machine, reason)
    }

    /// Builds the reply for an instance that has taken no transition for `event`.
    fn unchanged(&self, instance: &Instance<'_>, event: &str) -> Ignored {
        Ignored {
            event: event.to_owned(),
            state: instance.state_name().to_owned(),
            revision: instance.record.revision,
            created: false,
            version: instance.record.version,
            index: self.entry.entry.index.0,
            term: self.entry.entry.term.0,
            etag: self.db.etag(&instance.record),
        }
    }

    /// Builds the reply for an instance that `event` has just moved out of the state `from`.
    pub(crate) fn committed(
        &self,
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
            index: self.entry.entry.index.0,
            term: self.entry.entry.term.0,
            etag: self.db.etag(&instance.record),
            started_tasks: Vec::new(),
        }
    }
}
