//! `Take`: proposes an event to the instance that has been in a state the longest.

use std::sync::Arc;

use quorate_api::proposal::Expect;
use quorate_definition::meter::Meter;
use quorate_definition::{Handler, field};
use quorate_replica::state_machine::Context;

use crate::apply::condition::Condition;
use crate::apply::cost::{LOOKUP_COST, VERSION_COST};
use crate::apply::fire::{Decision, EvalContext, Occupancy, check_static, fire};
use crate::apply::payload::Payload;
use crate::apply::{machine_not_found, reject};
use crate::command::reason::Reason;
use crate::command::reply::{Reply, TakenReply};
use crate::command::{TakeCommand, Trigger};
use crate::registry::Registry;
use crate::store::instance::{RecordMeta, StateChange};
use crate::store::machine::Machine;

/// The maximum number of instances that one `Take` command examines. It bounds the time that other
/// commands wait.
const MAX_TAKE_SCAN: usize = 1_000;

/// The largest context in the reply to a `Take` command, in bytes.
const MAX_CONTEXT_BYTES: usize = 4 << 10;

/// The id of the selected instance, the index of the event, and its effect.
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
            return machine_not_found(context, &take.machine);
        };
        let (actor, now_ms) = (context.actor.as_deref(), context.timestamp_ms);
        let search = match Search::new(machine, &take, now_ms, meter) {
            Ok(search) => search,
            Err(reason) => return reject(context, &take.machine, reason, None),
        };
        let name = machine.latest().shared_name();
        // Handle expired timeouts first, because they move instances into and out of the requested
        // state. They have a budget of their own, so that the timeouts of other machines cannot
        // make this command fail.
        self.fire_due_timeouts(context);
        let (id, event, step) = match self.candidate(search, actor, now_ms, meter) {
            Ok(Some(found)) => found,
            Ok(None) => {
                return Reply::NoMatch { index: context.entry.index.0, term: context.entry.term.0 };
            }
            Err(reason) => return reject(context, &take.machine, reason, None),
        };
        let committed = self.transition(
            context,
            &name,
            &id,
            (event, step),
            RecordMeta::new(context, take.data),
            meter,
        );
        let machine = &self.machines[&name];
        let instance = machine.instances.get(&*id).expect("the instance exists");
        let values = field::to_json(machine.definition_of(instance).context(), &instance.context);
        let context = serde_json::Value::Object(values).to_string();
        // Leave a large context out of the reply. Replies are cached for retries, and a large reply
        // would evict other replies early.
        let context = Some(context).filter(|context| context.len() <= MAX_CONTEXT_BYTES);
        Reply::Taken(TakenReply {
            machine: name.to_string(),
            id: id.to_string(),
            committed,
            context,
        })
    }

    /// Returns `false` if `take` would find no instance at `now_ms` (Unix time), and `true` if it
    /// would succeed or be rejected.
    ///
    /// A long-polling caller uses this to avoid proposing commands that find nothing.
    pub fn would_take(&self, take: &TakeCommand, actor: Option<&str>, now_ms: u64) -> bool {
        let Some(machine) = self.machines.get(take.machine.as_str()) else { return true };
        let meter = Meter::default();
        let search = Search::new(machine, take, now_ms, &meter);
        !matches!(search.and_then(|search| self.candidate(search, actor, now_ms, &meter)), Ok(None))
    }

    /// Finds the oldest instance in the state that satisfies the condition and accepts the event.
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
            let Some((since_ms, id)) = self.indexes.oldest(&name, &states, after.as_ref()) else {
                break;
            };
            if meter.is_exhausted() {
                return Err(Reason::OverBudget);
            }
            meter.charge(LOOKUP_COST + states.len());
            meter.start_instance();
            after = Some((*since_ms, Arc::clone(id)));
            let instance = machine.instances.get(id).expect("the indexes has only instances");
            let definition = machine.definition_of(instance);
            let is_expired = instance.deadline_ms.is_some_and(|deadline_ms| deadline_ms <= now_ms);
            if is_expired || !condition.holds(definition, id, instance, meter) {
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
        let condition =
            Condition::new(take.condition.as_deref(), machine, now_ms, meter).map_err(|_| {
                Reason::InvalidCondition { condition: take.condition.clone().unwrap_or_default() }
            })?;
        let payload = Payload::new(take.data.as_deref());
        check_take(machine, take, &payload, meter)
            .map_or(Ok(Search { take, condition, payload }), Err)
    }
}

/// Returns the reason if `take` would fail for every instance, for example because the event is
/// unknown.
fn check_take(
    machine: &Machine,
    take: &TakeCommand,
    payload: &Payload<'_>,
    meter: &Meter,
) -> Option<Reason> {
    let (latest, TakeCommand { state, event, .. }) = (machine.latest(), take);
    let occupied = machine.occupied(state);
    let Some(place) = latest.state(state) else {
        return occupied.is_empty().then(|| Reason::UnknownState { to: state.clone() });
    };
    let Some(number) = latest.event(event) else {
        return Some(Reason::UnknownEvent { event: event.clone() });
    };
    // The check below uses only the newest definition. Skip it if the state has instances of older
    // versions, which may accept the event.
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
