//! `Take`: proposes an event to the first instances in the queue of a state that can take it.
//!
//! Apply gives up after a few misses. [`View::scan_queue`] then searches the rest of the queue
//! outside of apply, and nominates candidates for another command.

use quorate_api::proposal::Expect;
use quorate_api::token::Lease;
use quorate_definition::expr::{Data, Expression};
use quorate_definition::meter::Meter;
use quorate_definition::{TimerKind, field, is_within_path};
use quorate_replica::state_machine::Context;

use crate::apply::condition::Condition;
use crate::apply::cost::{LOOKUP_COST, VERSION_COST};
use crate::apply::fire::{Decision, EvalContext, check_static, fire};
use crate::apply::limit::Occupancy;
use crate::apply::payload::Payload;
use crate::apply::{machine_not_found, reject};
use crate::command::reason::Reason;
use crate::command::reply::{Reply, TakenInstance, TakenReply};
use crate::command::{TakeCommand, Trigger};
use crate::registry::Registry;
use crate::store::View;
use crate::store::event::Details;
use crate::store::instance::{Cause, Loaded, StateChange};
use crate::store::lease::Claim;
use crate::store::machine::Machine;
use crate::store::queue::{Place, Queue, QueueCursor};

/// How many instances in a row a command passes over before it gives up.
const MAX_MISSES: usize = 32;
/// The largest context in a reply, and the most that all of them may take, in bytes. Replies are
/// cached for retries, and a large one would evict others early.
const MAX_CONTEXT_BYTES: usize = 4 << 10;
const MAX_REPLY_CONTEXT_BYTES: usize = 16 << 10;
/// A batch ends when its contexts and event data reach this size. That bounds the response.
const MAX_BATCH_BYTES: usize = 1 << 20;

/// The number of an event, and what it does to an instance.
pub(crate) type Effect = (u16, StateChange);

/// The parsed parts of a `Take` command, shared by all instances that are tried.
pub(crate) struct Search<'a> {
    take: &'a TakeCommand,
    condition: Condition<'a>,
    equalities: Vec<(String, Data)>,
    trigger: Trigger,
    payload: Payload<'a>,
    actor: Option<&'a str>,
    now_ms: u64,
}

/// The instances that a command has taken so far.
#[derive(Default)]
struct Batch {
    instances: Vec<TakenInstance>,
    bytes: usize,
    reply_context_bytes: usize,
}

impl Batch {
    /// How many more instances the command may take.
    fn room(&self, take: &TakeCommand, meter: &Meter) -> usize {
        let is_full = self.bytes >= MAX_BATCH_BYTES || meter.is_exhausted();
        if is_full { 0 } else { take.max as usize - self.instances.len() }
    }

    /// An instance is still in the queue after a transition that does not leave the state.
    fn contains(&self, id: &str) -> bool {
        self.instances.iter().any(|taken| taken.id == id)
    }
}

/// The result of walking along a queue.
enum Walk {
    /// The first instance that can take the event, followed by some that were not checked.
    Found(Vec<(Place, String)>, Effect),
    Exhausted,
    GaveUp,
}

impl Registry {
    /// Applies the event to up to `take.max` instances.
    pub(crate) fn take(&mut self, context: &Context, take: &TakeCommand, meter: &Meter) -> Reply {
        let name = take.machine.as_str();
        let Some(machine) = self.head.machines.get(name) else {
            return machine_not_found(context, name);
        };
        let (actor, now_ms) = (context.actor.as_deref(), context.timestamp_ms);
        let mut search = match Search::new(machine, take, actor, now_ms, meter) {
            // No scan could help a command that cannot afford to check a single candidate.
            Ok(_) if meter.is_exhausted() => {
                return reject(context, name, Reason::OverBudget, None);
            }
            Ok(search) => search,
            Err(reason) => return reject(context, name, reason, None),
        };
        // Handle expired timeouts first, because they move instances into and out of the requested
        // state. They have a budget of their own, so that the timeouts of other machines cannot
        // make this command fail.
        self.fire_due_timeouts(context);
        let mut batch = Batch::default();
        let is_exhausted = match &take.candidates {
            Some(ids) => {
                self.take_candidates(context, &mut search, ids, &mut batch, meter).map(|()| false)
            }
            None => self.take_from_queue(context, &mut search, &mut batch, meter),
        };
        let (index, term, nonce) = (context.entry.index.0, context.entry.term.0, take.nonce);
        match is_exhausted {
            _ if !batch.instances.is_empty() => {
                Reply::Taken(TakenReply { instances: batch.instances, index, term })
            }
            Err(reason) => reject(context, name, reason, None),
            // A timeout that is still due may return an instance to the queue.
            Ok(true) if !self.has_due_timeouts(now_ms) => Reply::NoMatch { nonce, index, term },
            Ok(_) => Reply::Undecided { nonce, index, term },
        }
    }

    /// Returns whether a timeout has expired by `now_ms` (Unix time) but has not fired yet.
    pub fn has_due_timeouts(&self, now_ms: u64) -> bool {
        self.next_deadline().is_some_and(|(at_ms, _)| at_ms <= now_ms)
    }

    fn take_candidates(
        &mut self,
        context: &Context,
        search: &mut Search<'_>,
        ids: &[String],
        batch: &mut Batch,
        meter: &Meter,
    ) -> Result<(), Reason> {
        for id in ids {
            if batch.room(search.take, meter) == 0 {
                break;
            }
            self.try_to_take(context, search, id, batch, meter)?;
        }
        Ok(())
    }

    /// Returns whether it has reached the end of the queue.
    fn take_from_queue(
        &mut self,
        context: &Context,
        search: &mut Search<'_>,
        batch: &mut Batch,
        meter: &Meter,
    ) -> Result<bool, Reason> {
        let (take, mut after) = (search.take, QueueCursor::default());
        if self.is_held(take) {
            return Ok(false);
        }
        while batch.room(take, meter) > 0 {
            let machine = &self.head.machines[take.machine.as_str()];
            let mut queue = search.queue(self, machine, &after, meter);
            let walk = self.walk(machine, search, &mut queue, batch, meter);
            drop(queue);
            let (run, effect) = match walk {
                Walk::Found(run, effect) => (run, effect),
                Walk::Exhausted => return Ok(true),
                Walk::GaveUp => break,
            };
            // Each transition may fill a limit, so the queue is opened again at the first miss.
            let mut effect = Some(effect);
            for (place, id) in run {
                if let Some(effect) = effect.take() {
                    let machine = &self.head.machines[take.machine.as_str()];
                    let loaded = self.load_indexed(machine, &id, meter);
                    self.hand_out(context, take, loaded, effect, batch, meter)?;
                } else if batch.room(take, meter) == 0
                    || !self.try_to_take(context, search, &id, batch, meter)?
                {
                    break;
                }
                after.pass(place);
            }
        }
        Ok(false)
    }

    fn walk(
        &self,
        machine: &Machine,
        search: &mut Search<'_>,
        queue: &mut Queue<'_>,
        batch: &Batch,
        meter: &Meter,
    ) -> Walk {
        for _ in 0..=MAX_MISSES {
            let Some((place, id)) = queue.next() else {
                return Walk::Exhausted;
            };
            if meter.is_exhausted() {
                break;
            }
            if !batch.contains(&id)
                && let Some((_, effect)) = search.check(self, machine, &id, meter)
            {
                let rest = queue.take(batch.room(search.take, meter).saturating_sub(1));
                return Walk::Found(std::iter::once((place, id)).chain(rest).collect(), effect);
            }
        }
        Walk::GaveUp
    }

    /// Takes an instance if it can take the event, and returns whether it could.
    fn try_to_take(
        &mut self,
        context: &Context,
        search: &mut Search<'_>,
        id: &str,
        batch: &mut Batch,
        meter: &Meter,
    ) -> Result<bool, Reason> {
        let machine = &self.head.machines[search.take.machine.as_str()];
        let found = search.check(self, machine, id, meter).filter(|_| !batch.contains(id));
        let Some((loaded, effect)) = found else { return Ok(false) };
        self.hand_out(context, search.take, loaded, effect, batch, meter).map(|()| true)
    }

    /// Commits the transition, and adds the instance to the batch.
    fn hand_out(
        &mut self,
        context: &Context,
        take: &TakeCommand,
        mut loaded: Loaded<'_>,
        (event, change): Effect,
        batch: &mut Batch,
        meter: &Meter,
    ) -> Result<(), Reason> {
        let details = Details::of(context, take.data.as_deref());
        batch.bytes += details.data_bytes();
        let position = self.head.feed.next_position(context.entry.index.0);
        let leaves = (loaded.instance.state, change.to);
        loaded.instance.lease = Some(Claim::new(position, &loaded.definition, &take.state, leaves));
        let committed =
            self.transition(context, &mut loaded, (Cause::Take(event), change), details, meter)?;
        let lease_ms = (loaded.instance.timers.scheduled())
            .find(|timer| loaded.definition.timer(timer.id).kind == TimerKind::Timeout)
            .map(|timer| timer.at_ms.saturating_sub(context.timestamp_ms));
        let mut json = Vec::new();
        field::write_json(loaded.definition.context(), &loaded.instance.context, &mut json);
        batch.bytes += json.len();
        let room = MAX_CONTEXT_BYTES.min(MAX_REPLY_CONTEXT_BYTES - batch.reply_context_bytes);
        let context = String::from_utf8(json).ok().filter(|json| json.len() <= room);
        batch.reply_context_bytes += context.as_ref().map_or(0, String::len);
        let (id, lease) = (loaded.id.to_owned(), Lease(committed.etag.0));
        batch.instances.push(TakenInstance { id, lease, lease_ms, committed, context });
        Ok(())
    }
}

impl<'a> Search<'a> {
    /// Fails if the command is invalid, or would fail for every instance.
    pub(crate) fn new(
        machine: &Machine,
        take: &'a TakeCommand,
        actor: Option<&'a str>,
        now_ms: u64,
        meter: &Meter,
    ) -> Result<Search<'a>, Reason> {
        meter.charge(VERSION_COST * machine.versions.len());
        let text = take.condition.as_deref();
        let condition = Condition::new(text, machine, now_ms, meter).map_err(|_| {
            Reason::InvalidCondition { condition: take.condition.clone().unwrap_or_default() }
        })?;
        let payload = Payload::new(take.data.as_deref());
        if let Some(reason) = check_take(machine, take, &payload, meter) {
            return Err(reason);
        }
        let latest = machine.latest();
        let equalities = |filter: &Expression| {
            let found = filter.equalities(latest.context()).into_iter();
            found.map(|(field, value)| (field.to_owned(), value)).collect()
        };
        let equalities = condition.parsed(latest.version()).map(equalities).unwrap_or_default();
        let trigger = Trigger::Event(take.event.clone());
        Ok(Search { take, condition, equalities, trigger, payload, actor, now_ms })
    }

    /// The instances that this search has to check, in take order.
    pub(crate) fn queue<'v>(
        &self,
        view: &'v View,
        machine: &'v Machine,
        after: &QueueCursor,
        meter: &'v Meter,
    ) -> Queue<'v> {
        view.queue(machine, &self.take.state, &self.take.event, &self.equalities, after, meter)
    }

    /// Reads an instance, and returns it with the effect of the event if it can be taken.
    pub(crate) fn check<'i>(
        &mut self,
        view: &View,
        machine: &Machine,
        id: &'i str,
        meter: &Meter,
    ) -> Option<(Loaded<'i>, Effect)> {
        meter.charge(LOOKUP_COST);
        let loaded = view.load(machine, id, meter)?;
        let effect = self.decide(view, machine, &loaded, meter)?;
        Some((loaded, effect))
    }

    /// Returns the effect of the event if the instance can be taken. Apply, scans and waiters all
    /// decide with this. An instance for which an expression fails or is too expensive is skipped.
    pub(crate) fn decide(
        &mut self,
        view: &View,
        machine: &Machine,
        loaded: &Loaded<'_>,
        meter: &Meter,
    ) -> Option<Effect> {
        let Loaded { id, instance, definition, .. } = loaded;
        meter.start_instance();
        if !is_within_path(loaded.state_name(), &self.take.state)
            || instance.deadline_ms().is_some_and(|deadline_ms| deadline_ms <= self.now_ms)
            || !self.condition.holds(loaded, meter)
            || !view.is_in_turn(machine, loaded, meter)
        {
            return None;
        }
        let eval = EvalContext {
            id,
            context: &instance.context,
            actor: self.actor,
            roles: self.take.roles.as_deref(),
            now_ms: self.now_ms,
            occupancy: Some(Occupancy { machine, view }),
            ..EvalContext::at(instance.state, instance.revision, meter)
        };
        match fire(definition, &eval, &self.trigger, &self.payload, &Expect::default()) {
            Decision::Transition { event, change } => Some((event?, change)),
            Decision::Ignore { .. } | Decision::Reject { .. } => None,
        }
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
    let TakeCommand { state, event, roles, .. } = take;
    let latest = machine.latest();
    let leaves = latest.state(state).into_iter().flat_map(|state| latest.leaves(state));
    // Instances of older versions may still accept the event.
    let older = std::iter::once_with(|| machine.occupied(state)).flatten();
    let older = older.filter(|(version, _)| *version != latest.version());
    let mut reason = None;
    for (version, leaf) in leaves.map(|leaf| (latest.version(), leaf)).chain(older) {
        if reason.is_some() && meter.is_exhausted() {
            return Some(Reason::OverBudget);
        }
        let definition = machine.definition(version);
        let found = check_static(definition, leaf, event, payload, roles.as_deref(), meter)?;
        meter.charge(VERSION_COST);
        reason = match (reason, found) {
            (None, Reason::NotHandled { event, .. }) => {
                Some(Reason::NotHandled { state: state.clone(), event })
            }
            // A leaf that handles the event has a more useful reason than its siblings.
            (Some(Reason::NotHandled { .. }), found)
                if version == latest.version() && !matches!(found, Reason::NotHandled { .. }) =>
            {
                Some(found)
            }
            (reason, found) => reason.or(Some(found)),
        };
    }
    reason.or_else(|| Some(Reason::UnknownState { to: state.clone() }))
}
