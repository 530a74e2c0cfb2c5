//! `Create` and `Propose`: create an instance, and move it through a transition.

use quorate_api::outcome::{Committed, Created, Ignored};
use quorate_api::proposal::Expect;
use quorate_api::token::Etag;
use quorate_definition::meter::Meter;
use quorate_definition::{Definition, StateId};
use quorate_replica::state_machine::Context;

use crate::apply::chart;
use crate::apply::fields::initial_context;
use crate::apply::fire::{Decision, EvalContext, fire};
use crate::apply::limit::Occupancy;
use crate::apply::payload::Payload;
use crate::apply::{instance_not_found, machine_not_found, reject, state_of};
use crate::command::reason::Reason;
use crate::command::reply::Reply;
use crate::command::{ProposeCommand, Trigger};
use crate::registry::Registry;
use crate::store::event::{Details, Signature};
use crate::store::instance::{Cause, Loaded, StateChange};
use crate::store::quota::{MAX_DATA_BYTES_OVER_QUOTA, Work};
use crate::task::started_by;

/// The event name that is reported for a forced transition. No declared event can have this name.
const FORCED: &str = "(force)";

/// What an import knows about a new instance. Other creations use the default.
#[derive(Copy, Clone, Debug, Default)]
pub(crate) struct Origin<'a> {
    /// The present state, in which the instance rests without any assignment.
    pub(crate) state: Option<&'a str>,
    pub(crate) time_ms: Option<u64>,
}

/// Where a proposal comes from.
#[derive(Copy, Clone, Debug)]
pub(crate) enum Source<'a> {
    Caller,
    Signed(Signature<'a>),
    /// Another system, in which it happened at this time.
    Import(u64),
}

impl Source<'_> {
    pub(crate) fn original_time_ms(self) -> Option<u64> {
        if let Source::Import(time_ms) = self { Some(time_ms) } else { None }
    }
}

impl Registry {
    pub(crate) fn create(
        &mut self,
        context: &Context,
        name: String,
        id: String,
        given: Option<&str>,
        origin: Origin<'_>,
        meter: &Meter,
    ) -> Reply {
        if let Some(existing) = self.load_current(context, &name, &id, meter) {
            let instance = state_of(&existing);
            return reject(context, &name, Reason::AlreadyExists { id }, Some(instance));
        }
        let Some(machine) = self.head.machines.get(name.as_str()) else {
            return machine_not_found(context, &name);
        };
        let definition = machine.latest();
        let start = match origin.state.map(|name| definition.state(name).ok_or(name)) {
            None => None,
            Some(Ok(state)) => Some(state),
            Some(Err(to)) => {
                return reject(context, &name, Reason::UnknownState { to: to.to_owned() }, None);
            }
        };
        let (version, occupancy) = (definition.version(), Occupancy { machine, view: self });
        let new = (id.as_str(), start, origin.time_ms.unwrap_or(context.timestamp_ms));
        meter.start_instance();
        let entered = (self.head.check_quota(&name, Work::New))
            .and_then(|()| initialize(definition, context, new, given, occupancy, meter));
        let entered = match entered {
            Ok(entered) => entered,
            Err(reason) => return reject(context, &name, reason, None),
        };
        let state = definition.state_name(entered.to).to_owned();
        self.insert_instance(context, (&name, &id), entered, origin.time_ms, meter);
        Reply::Created(Created {
            machine: name,
            id,
            state,
            revision: 1,
            version,
            index: context.entry.index.0,
            term: context.entry.term.0,
            etag: Etag(self.position(self.head.feed.end)),
        })
    }

    pub(crate) fn propose(
        &mut self,
        context: &Context,
        proposal: &ProposeCommand,
        source: Source<'_>,
        meter: &Meter,
    ) -> Reply {
        let ProposeCommand { machine: name, id, trigger, data, expect, roles, .. } = proposal;
        let loaded = self.load_current(context, name, id, meter);
        let Some(machine) = self.head.machines.get(name.as_str()) else {
            return machine_not_found(context, name);
        };
        let Some(mut loaded) = loaded else {
            return instance_not_found(context, name, id.clone());
        };
        let details = match source {
            Source::Signed(signed) => Details { signed: Some(signed), ..Details::default() },
            Source::Caller | Source::Import(_) => Details {
                original_time_ms: source.original_time_ms(),
                ..Details::of(context, data.as_deref())
            },
        };
        meter.start_instance();
        let occupancy = Occupancy { machine, view: self };
        let eval = EvalContext::of(&loaded, context, roles.as_deref(), occupancy, meter);
        let decision = match self.check_etag(&loaded, expect) {
            Ok(()) => {
                fire(&loaded.definition, &eval, trigger, &Payload::new(data.as_deref()), expect)
            }
            Err(reason) => Decision::Reject { reason },
        };
        match decision {
            Decision::Transition { event, change } => {
                let cause = event.map_or(Cause::Force, Cause::Event);
                match self.transition(context, &mut loaded, (cause, change), details, meter) {
                    Ok(committed) => Reply::Committed(committed),
                    Err(reason) => reject(context, name, reason, Some(state_of(&loaded))),
                }
            }
            Decision::Ignore { event } => Reply::Ignored(Ignored {
                event: match trigger {
                    Trigger::Event(name) => name.clone(),
                    Trigger::State(_) | Trigger::Force(_) => {
                        loaded.definition.event_name(event).to_owned()
                    }
                },
                state: loaded.state_name().to_owned(),
                revision: loaded.instance.revision,
                created: false,
                version: loaded.instance.version,
                index: context.entry.index.0,
                term: context.entry.term.0,
                etag: self.etag(&loaded.instance),
            }),
            Decision::Reject { reason } => {
                if self.head.check_quota(name, Work::New).is_ok() {
                    let rejection = (trigger, reason.code());
                    self.record_rejection(context, &mut loaded, rejection, details, meter);
                }
                reject(context, name, reason, Some(state_of(&loaded)))
            }
        }
    }

    /// Checks the part of a precondition that [`fire`] does not know.
    fn check_etag(&self, loaded: &Loaded<'_>, expect: &Expect) -> Result<(), Reason> {
        if expect.etag.is_some_and(|etag| etag != self.etag(&loaded.instance)) {
            return Err(Reason::EtagChanged);
        }
        Ok(())
    }

    /// Commits a transition that a caller has asked for, if the quota allows it.
    pub(crate) fn transition(
        &mut self,
        context: &Context,
        loaded: &mut Loaded<'_>,
        (cause, change): (Cause, StateChange),
        details: Details<'_>,
        meter: &Meter,
    ) -> Result<Committed, Reason> {
        let definition = &loaded.definition;
        let event = if let Cause::Event(event) = cause { Some(event) } else { None };
        let finishes = event.is_none() || definition.is_final(change.to);
        if !finishes || details.data_bytes() > MAX_DATA_BYTES_OVER_QUOTA {
            self.head.check_quota(definition.name(), Work::Existing)?;
        }
        let committed = Committed {
            event: event.map_or(FORCED, |event| change.event_name(definition, event)).to_owned(),
            from: loaded.state_name().to_owned(),
            to: definition.state_name(change.to).to_owned(),
            revision: loaded.instance.revision + 1,
            created: false,
            version: loaded.instance.version,
            index: context.entry.index.0,
            term: context.entry.term.0,
            etag: Etag(self.position(self.head.feed.next_position(context.entry.index.0))),
            started_tasks: if cause == Cause::Force {
                started_by(definition, &change)
            } else {
                Vec::new()
            },
        };
        self.write_transition(context, loaded, (cause, change), details, meter);
        Ok(committed)
    }
}

/// Computes the state, context and timers of a new instance, and checks the limits of its states.
fn initialize(
    definition: &Definition,
    context: &Context,
    (id, state, created_ms): (&str, Option<StateId>, u64),
    given: Option<&str>,
    occupancy: Occupancy<'_>,
    meter: &Meter,
) -> Result<StateChange, Reason> {
    let zones = &*occupancy.view.head.time_zones;
    let (now_ms, occupancy) = (context.timestamp_ms, Some(occupancy));
    let eval = EvalContext {
        id,
        now_ms,
        created_ms,
        zones,
        occupancy,
        ..EvalContext::at(state.unwrap_or(definition.initial()), 0, meter)
    };
    let values = initial_context(definition, given, context.actor.as_deref(), &eval)?;
    let eval = EvalContext { context: &values, actor: context.actor.as_deref(), ..eval };
    let mut change = chart::start(definition, &eval, state)?;
    change.context.get_or_insert(values);
    Ok(change)
}
