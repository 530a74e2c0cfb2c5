//! `Take`: proposes an event to the instance that has been in a state the longest.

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
use crate::query::{QueryError, reading};
use crate::registry::Registry;
use crate::store::View;
use crate::store::event::Details;
use crate::store::index::ByAge;
use crate::store::instance::StateChange;
use crate::store::machine::Machine;

/// The maximum number of instances that one `Take` command examines. It bounds the time that other
/// commands wait.
const MAX_TAKE_SCAN: usize = 1_000;

/// The largest context in the reply to a `Take` command, in bytes.
const MAX_CONTEXT_BYTES: usize = 4 << 10;

/// The id of the selected instance, the index of the event, and its effect.
type Candidate = (String, Option<u16>, StateChange);

/// The parsed parts of a `Take` command, shared by all instances that are tried.
struct Search<'a> {
    take: &'a TakeCommand,
    condition: Condition<'a>,
    payload: Payload<'a>,
}

impl Registry {
    /// Applies the event to the oldest instance in the requested state that can accept it.
    pub(crate) fn take(&mut self, context: &Context, take: &TakeCommand, meter: &Meter) -> Reply {
        let name = take.machine.as_str();
        let Some(machine) = self.head.machines.get(name) else {
            return machine_not_found(context, name);
        };
        let (actor, now_ms) = (context.actor.as_deref(), context.timestamp_ms);
        let search = match Search::new(machine, take, now_ms, meter) {
            Ok(search) => search,
            Err(reason) => return reject(context, name, reason, None),
        };
        // Handle expired timeouts first, because they move instances into and out of the requested
        // state. They have a budget of their own, so that the timeouts of other machines cannot
        // make this command fail.
        self.fire_due_timeouts(context);
        let machine = &self.head.machines[name];
        let mut queue = self.by_age(machine, &machine.occupied(&take.state), None, meter);
        let found = self.candidate(search, &mut queue, actor, now_ms, meter);
        for (slot, oldest) in queue.into_first_seen() {
            self.view.head.machine_mut(name).set_oldest(slot, oldest);
        }
        let (id, event, change) = match found {
            Ok(Some(found)) => found,
            Ok(None) => {
                return Reply::NoMatch { index: context.entry.index.0, term: context.entry.term.0 };
            }
            Err(reason) => return reject(context, name, reason, None),
        };
        let mut loaded = self.load_indexed(&self.head.machines[name], &id, meter);
        let details = Details::of(context, take.data.as_deref());
        let committed = match self.transition(context, &mut loaded, (event, change), details, meter)
        {
            Ok(committed) => committed,
            Err(reason) => return reject(context, name, reason, None),
        };
        let values = field::to_json(loaded.definition.context(), &loaded.instance.context);
        let context = serde_json::Value::Object(values).to_string();
        // Leave a large context out of the reply. Replies are cached for retries, and a large reply
        // would evict other replies early.
        let context = Some(context).filter(|context| context.len() <= MAX_CONTEXT_BYTES);
        Reply::Taken(TakenReply { machine: name.to_owned(), id, committed, context })
    }
}

impl View {
    /// Returns `false` if `take` would find no instance at `now_ms` (Unix time), and `true` if it
    /// would succeed or be rejected.
    ///
    /// A long-polling caller uses this to avoid proposing commands that find nothing.
    ///
    /// # Errors
    /// If the store fails.
    pub fn would_take(
        &self,
        take: &TakeCommand,
        actor: Option<&str>,
        now_ms: u64,
    ) -> Result<bool, QueryError> {
        let Some(machine) = self.head.machines.get(take.machine.as_str()) else { return Ok(true) };
        let meter = Meter::default();
        let Ok(search) = Search::new(machine, take, now_ms, &meter) else { return Ok(true) };
        let mut queue = self.by_age(machine, &machine.occupied(&take.state), None, &meter);
        reading(|| Ok(self.candidate(search, &mut queue, actor, now_ms, &meter) != Ok(None)))
    }

    /// Finds the oldest instance in the state that satisfies the condition and accepts the event.
    fn candidate(
        &self,
        search: Search<'_>,
        queue: &mut ByAge<'_>,
        actor: Option<&str>,
        now_ms: u64,
        meter: &Meter,
    ) -> Result<Option<Candidate>, Reason> {
        let Search { take, mut condition, payload } = search;
        let machine = &self.head.machines[take.machine.as_str()];
        let trigger = Trigger::Event(take.event.clone());
        let occupancy = Occupancy { machine, view: self };
        for (_, id) in queue.take(MAX_TAKE_SCAN) {
            if meter.is_exhausted() {
                return Err(Reason::OverBudget);
            }
            meter.charge(LOOKUP_COST);
            meter.start_instance();
            let loaded = self.load_indexed(machine, &id, meter);
            let (definition, instance) = (&loaded.definition, &loaded.instance);
            let is_expired = instance.deadline_ms.is_some_and(|deadline_ms| deadline_ms <= now_ms);
            if is_expired || !condition.holds(&loaded, meter) {
                continue;
            }
            let eval = EvalContext {
                id: &id,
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
                return Ok(Some((id, event, step)));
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
