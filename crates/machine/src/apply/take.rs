//! The commands `Take` (propose an event to the oldest instance in a state), `Delete` (delete an instance) and `Drop` (delete a machine).

use std::sync::Arc;

use quorate_api::proposal::Expect;
use quorate_api::take::Deleted;
use quorate_replica::state_machine::Context;

use crate::command::{TakeCommand, Trigger};
use crate::condition::Condition;
use crate::definition::{Handler, StateId};
use crate::feed::EventKind;
use crate::fields;
use crate::fire::{
    Decision, EvalContext, MAX_SUGGESTIONS_FROM, Occupancy, check_static, fire, unknown_state,
};
use crate::instance::{RecordMeta, StateChange};
use crate::machine::Machine;
use crate::meter::{LOOKUP_COST, Meter, VERSION_COST};
use crate::payload::Payload;
use crate::reason::Reason;
use crate::registry::{Registry, reject, state_of};
use crate::reply::{Reply, TakenReply};
use crate::suggest::did_you_mean;

/// The maximum number of instances that one `Take` command examines. It bounds the time that other commands wait.
const MAX_TAKE_SCAN: usize = 1_000;

/// The largest context in the reply to a `Take` command, in bytes.
const MAX_CONTEXT_BYTES: usize = 4 << 10;

/// The instance that a `Take` command selects: its id, the index of the command's event in the definition, and the resulting transition.
type Candidate = (Arc<str>, Option<u16>, StateChange);

/// The parsed parts of a `Take` command, shared by all instances that are tried.
struct Search<'a> {
    take: &'a TakeCommand,
    condition: Condition<'a>,
    payload: Payload<'a>,
}

impl Registry {
    /// Applies the event to the oldest instance in the requested state that can accept it.
    pub(crate) fn take(&mut self, context: &Context, take: TakeCommand, meter: &Meter) -> Reply {
        let Some(machine) = self.machines.get(take.machine.as_str()) else {
            return self.machine_not_found(context, &take.machine);
        };
        let (actor, now_ms) = (context.actor.as_deref(), context.timestamp_ms);
        let search = match Search::new(machine, &take, now_ms, meter) {
            Ok(search) => search,
            Err(reason) => return reject(context, reason, None),
        };
        let name = machine.latest().shared_name();
        // Handle expired timeouts first, because they move instances into and out of the requested state. They have a budget of their own, so that
        // the timeouts of other machines cannot make this command fail.
        self.fire_due_timeouts(context);
        let (id, event, step) = match self.candidate(search, actor, now_ms, meter) {
            Ok(Some(found)) => found,
            Ok(None) => {
                return Reply::NoMatch { index: context.entry.index.0, term: context.entry.term.0 };
            }
            Err(reason) => return reject(context, reason, None),
        };
        let committed =
            self.transition(context, &name, &id, (event, step), RecordMeta::new(context, take.data), meter);
        let machine = &self.machines[&name];
        let instance = machine.instances.get(&*id).expect("it has just moved");
        let values = fields::to_json(machine.definition_of(instance).context(), &instance.context);
        let context = serde_json::Value::Object(values).to_string();
        // Leave a large context out of the reply. Replies are cached for retries, and a large reply would evict other replies early.
        let context = Some(context).filter(|context| context.len() <= MAX_CONTEXT_BYTES);
        Reply::Taken(TakenReply { machine: name.to_string(), id: id.to_string(), committed, context })
    }

    /// Returns false if a `Take` command would now find no instance, and true if it would succeed or be rejected.
    /// A request that waits for an instance calls this before proposing, to avoid useless log entries.
    pub fn would_take(&self, take: &TakeCommand, actor: Option<&str>, now_ms: u64) -> bool {
        let Some(machine) = self.machines.get(take.machine.as_str()) else { return true };
        let meter = Meter::default();
        let search = Search::new(machine, take, now_ms, &meter);
        !matches!(search.and_then(|search| self.candidate(search, actor, now_ms, &meter)), Ok(None))
    }

    /// Selects the instance for a `Take` command, and returns it with its transition. The instance must be in the requested state, satisfy the
    /// command's condition and accept the command's event. If several instances qualify, the instance that entered the state first is selected. Fails
    /// if the search exceeds the evaluation budget.
    fn candidate(
        &self,
        search: Search<'_>,
        actor: Option<&str>,
        now_ms: u64,
        meter: &Meter,
    ) -> Result<Option<Candidate>, Reason> {
        let Search { take, mut condition, payload } = search;
        let Some(machine) = self.machines.get(take.machine.as_str()) else { return Ok(None) };
        let states = machine.occupied(&take.state);
        let (name, trigger) = (machine.latest().shared_name(), Trigger::Event(take.event.clone()));
        let mut after = None;
        let occupancy = Occupancy { machine, indexes: &self.indexes };
        for _ in 0..MAX_TAKE_SCAN {
            let Some((since_ms, id)) = self.indexes.oldest(&name, &states, after.as_ref()) else { break };
            if meter.is_exhausted() {
                return Err(Reason::OverBudget);
            }
            meter.charge(LOOKUP_COST + states.len());
            meter.start_instance();
            after = Some((*since_ms, Arc::clone(id)));
            let instance = machine.instances.get(id).expect("the indexes has only instances");
            let definition = machine.definition_of(instance);
            let is_expired = instance.deadline_ms.is_some_and(|deadline_ms| deadline_ms <= now_ms);
            // An older version may lack the event. Skip its instances here, because `fire` would search for a similar name.
            let has_event = definition.event(&take.event).is_some();
            if is_expired || !has_event || !condition.holds(definition, id, instance, meter) {
                continue;
            }
            let eval = EvalContext {
                id,
                context: &instance.context,
                actor,
                roles: take.roles.as_deref(),
                now_ms,
                occupancy: Some(occupancy),
                ..EvalContext::at(instance.state, instance.revision, meter)
            };
            let expect = Expect::default();
            if let Decision::Transition { event, change: step } =
                fire(definition, &eval, &trigger, &payload, &expect)
            {
                return Ok(Some((Arc::clone(id), event, step)));
            }
        }
        Ok(None)
    }

    /// Deletes an instance in a final state, or with `force` in any state.
    pub(crate) fn delete(
        &mut self,
        context: &Context,
        machine: String,
        id: String,
        force: bool,
        meter: &Meter,
    ) -> Reply {
        self.time_out(context, &machine, &id, meter);
        let Some(found) = self.machines.get(machine.as_str()) else {
            return self.machine_not_found(context, &machine);
        };
        let Some(instance) = found.instances.get(id.as_str()) else {
            return reject(context, Reason::InstanceNotFound { machine, id }, None);
        };
        let definition = Arc::clone(found.definition_of(instance));
        let at = state_of(&definition, instance);
        if !definition.is_final(instance.state) && !force {
            return reject(context, Reason::NotFinal { state: at.state.clone() }, Some(at));
        }
        self.delete_with_event(&definition.shared_name(), &id, RecordMeta::new(context, None), meter);
        let (index, term) = (context.entry.index.0, context.entry.term.0);
        Reply::Deleted(Deleted { machine, id, state: at.state, revision: at.revision, index, term })
    }

    /// Deletes a machine and all its versions. Rejects the command if the machine still has instances.
    pub(crate) fn drop_machine(&mut self, context: &Context, name: &str) -> Reply {
        let Some(machine) = self.machines.get(name) else { return self.machine_not_found(context, name) };
        let instances = machine.total();
        if instances > 0 {
            return reject(context, Reason::InUse { instances }, None);
        }
        let definitions = machine.versions.values();
        self.definitions_bytes -= definitions.map(|one| one.canonical_json().len() as u64).sum::<u64>();
        self.feed.emit_machine_event(machine.latest(), EventKind::Deleted, RecordMeta::new(context, None));
        self.machines.remove(name);
        self.indexes.remove_machine(name);
        Reply::Dropped { index: context.entry.index.0, term: context.entry.term.0 }
    }
}

impl<'a> Search<'a> {
    /// Fails if the command is invalid, or would fail for every instance.
    fn new(
        machine: &Machine,
        take: &'a TakeCommand,
        now_ms: u64,
        meter: &Meter,
    ) -> Result<Search<'a>, Reason> {
        meter.charge(VERSION_COST * machine.versions.len());
        let condition = Condition::new(take.condition.as_deref(), machine, now_ms, meter)
            .map_err(|what| Reason::InvalidCondition { what })?;
        let payload = Payload::new(take.data.as_deref());
        rejection(machine, take, &payload, meter).map_or(Ok(Search { take, condition, payload }), Err)
    }
}

/// Checks whether a `Take` command would fail for every instance, for example because its event is unknown. If so, returns the reason.
fn rejection(machine: &Machine, take: &TakeCommand, payload: &Payload<'_>, meter: &Meter) -> Option<Reason> {
    let (latest, TakeCommand { state, event, .. }) = (machine.latest(), take);
    let occupied = machine.occupied(state);
    let Some(place) = latest.state(state) else {
        return occupied.is_empty().then(|| unknown_state(latest, state));
    };
    let Some(number) = latest.event(event) else {
        let close = did_you_mean(event, latest.events().take(MAX_SUGGESTIONS_FROM)).map(str::to_owned);
        return Some(Reason::UnknownEvent { event: event.clone(), close });
    };
    // The check below uses only the newest definition. Skip it if the state has instances of older versions, which may accept the event.
    if occupied.iter().any(|(version, _)| *version != latest.version()) {
        return None;
    }
    match latest.handler(place, number) {
        Some(Handler::Transitions(all)) => {
            check_static(latest, number, all, payload, take.roles.as_deref(), meter)
        }
        Some(Handler::Ignore) | None => {
            Some(Reason::NotHandled { state: state.clone(), event: event.clone() })
        }
    }
}

impl Machine {
    /// Looks up the state name `state` in each version of the machine. Returns the (version, state id) pairs that have instances.
    pub(crate) fn occupied(&self, state: &str) -> Vec<(u64, StateId)> {
        let place = |(version, counts): (&u64, &Vec<u64>)| {
            let state = self.versions.get(version)?.state(state)?;
            (counts[usize::from(state.0)] > 0).then_some((*version, state))
        };
        self.counts.iter().filter_map(place).collect()
    }

    /// The (version, state) pairs of one version that have instances.
    pub(crate) fn occupied_in_version(&self, version: u64) -> Vec<(u64, StateId)> {
        let counts = &self.counts[&version];
        let used = self.versions[&version].states().filter(|state| counts[usize::from(state.0)] > 0);
        used.map(|state| (version, state)).collect()
    }

    /// All (version, state) pairs that have instances.
    pub(crate) fn all_occupied(&self) -> Vec<(u64, StateId)> {
        self.versions.keys().flat_map(|version| self.occupied_in_version(*version)).collect()
    }
}
