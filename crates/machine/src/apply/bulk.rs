//! `Bulk`: one step of proposing an event to, or deleting, all instances that match a filter
//! (ADR 50).
//!
//! An operation walks the instances in the order in which they entered their states. It acts on
//! those that have not changed since it began. It then walks on through the instances that have
//! entered a state since then, only to count the matches that it has left out.

use quorate_api::bulk::BulkCounts;
use quorate_api::proposal::Expect;
use quorate_definition::Definition;
use quorate_definition::meter::{JSON_BYTES_PER_UNIT, Meter};
use quorate_replica::state_machine::Context;

use crate::apply::condition::Condition;
use crate::apply::cost::{LOOKUP_COST, SEEK_COST, VERSION_COST};
use crate::apply::fire::{Decision, EvalContext, fire};
use crate::apply::limit::Occupancy;
use crate::apply::payload::Payload;
use crate::apply::{machine_not_found, reject};
use crate::command::Trigger;
use crate::command::bulk::{BulkAction, BulkCommand, BulkCursor, BulkReply};
use crate::command::reason::Reason;
use crate::command::reply::Reply;
use crate::registry::Registry;
use crate::store::View;
use crate::store::event::Details;
use crate::store::instance::{Cause, Loaded};
use crate::store::log::EventId;
use crate::store::machine::Machine;

/// The most rejections in a reply. Replies are cached for retries, so they stay small.
const MAX_SAMPLED_REJECTIONS: usize = 3;

/// The work that a step may spend on sorting the instances that an index has found.
const SORT_BUDGET: usize = 50_000;

enum Effect {
    Committed,
    Ignored,
}

impl Registry {
    /// Handles the next instances, in the order in which they entered their states.
    pub(crate) fn bulk(&mut self, context: &Context, bulk: &BulkCommand, meter: &Meter) -> Reply {
        let name = bulk.machine.as_str();
        let Some(machine) = self.head.machines.get(name) else {
            return machine_not_found(context, name);
        };
        let (mut cursor, mut condition) = match self.prepare_bulk(context, machine, bulk, meter) {
            Ok(prepared) => prepared,
            Err(reason) => return reject(context, name, reason, None),
        };
        let mut reply = BulkReply {
            counts: BulkCounts::default(),
            rejections: Vec::new(),
            total: bulk.state.as_ref().map_or(machine.total(), |state| machine.count_in(state)),
            cursor: None,
            index: context.entry.index.0,
            term: context.entry.term.0,
        };
        let payload = Payload::new(bulk.action.data());
        // One more than fit in the step, to learn whether another step is needed.
        let candidates: Vec<_> = self
            .bulk_candidates(machine, bulk, cursor.next, &condition, meter)
            .take_while(|(entered, _)| *entered < cursor.start)
            .take(bulk.limit as usize + 1)
            .collect();
        for (entered, id) in candidates {
            let counts = &mut reply.counts;
            // The first instance is exempt from the budget, so that every step makes progress.
            if counts.scanned == u64::from(bulk.limit) || counts.scanned > 0 && meter.is_exhausted()
            {
                reply.cursor = Some(cursor.to_string());
                return Reply::Bulk(reply);
            }
            counts.scanned += 1;
            cursor.next = EventId(entered.0 + 1);
            meter.charge(LOOKUP_COST);
            // A timer may just have deleted the instance, or moved it to the end of the walk.
            let loaded = self.load_current(context, name, &id, meter);
            let Some(mut loaded) = loaded.filter(|it| it.instance.entered == entered) else {
                continue;
            };
            // All further instances are younger.
            let since_ms = self.head.time_resets.since_ms(&loaded.instance);
            if cursor.start_ms.saturating_sub(since_ms) < bulk.min_age_ms {
                break;
            }
            if loaded.instance.history.last() >= cursor.start {
                counts.skipped += u64::from(is_skipped(&loaded, cursor, &mut condition, meter));
                continue;
            }
            meter.start_instance();
            if !condition.holds(&loaded, meter) {
                continue;
            }
            counts.matched += 1;
            loaded.instance.bulk_operation = Some(cursor.index);
            match self.apply_action(context, loaded, bulk, &payload, meter) {
                Ok(Effect::Committed) => counts.committed += 1,
                Ok(Effect::Ignored) => counts.ignored += 1,
                Err(reason) => {
                    counts.rejected += 1;
                    if reply.rejections.len() < MAX_SAMPLED_REJECTIONS {
                        reply.rejections.push((id, reason));
                    }
                }
            }
        }
        // An instance that has entered its state since the start is too young for any minimum age.
        if bulk.min_age_ms == 0 {
            self.count_skipped(bulk, cursor, &mut condition, &mut reply, meter);
        }
        Reply::Bulk(reply)
    }

    /// Rejections are not added to histories: one mistaken operation would add millions.
    fn apply_action(
        &mut self,
        context: &Context,
        mut loaded: Loaded<'_>,
        bulk: &BulkCommand,
        payload: &Payload<'_>,
        meter: &Meter,
    ) -> Result<Effect, Reason> {
        let details = Details::of(context, bulk.action.data());
        match &bulk.action {
            BulkAction::Delete { force } => {
                if !force && !loaded.definition.is_final(loaded.instance.state) {
                    return Err(Reason::NotFinal { state: loaded.state_name().to_owned() });
                }
                if !bulk.dry_run {
                    self.delete_instance(context, loaded, details, meter);
                }
            }
            BulkAction::Propose { trigger, roles, .. } => {
                meter.start_instance();
                let machine = &self.head.machines[bulk.machine.as_str()];
                let occupancy = Occupancy { machine, view: self };
                let eval = EvalContext::of(&loaded, context, roles.as_deref(), occupancy, meter);
                match fire(&loaded.definition, &eval, trigger, payload, &Expect::default()) {
                    Decision::Transition { .. } if bulk.dry_run => {}
                    Decision::Transition { event, change } => {
                        let cause = event.map_or(Cause::Force, Cause::Event);
                        // Each history gets a copy of the data.
                        meter.charge(details.data_bytes() / JSON_BYTES_PER_UNIT);
                        self.transition(context, &mut loaded, (cause, change), details, meter)?;
                    }
                    Decision::Ignore { .. } => return Ok(Effect::Ignored),
                    Decision::Reject { reason } => return Err(reason),
                }
            }
        }
        Ok(Effect::Committed)
    }
}

impl View {
    /// Checks what does not depend on an instance, and starts the operation if it has no cursor.
    fn prepare_bulk<'a>(
        &self,
        context: &Context,
        machine: &Machine,
        bulk: &'a BulkCommand,
        meter: &Meter,
    ) -> Result<(BulkCursor, Condition<'a>), Reason> {
        meter.charge(VERSION_COST * machine.versions.len());
        let cursor = match bulk.cursor.as_deref().and_then(BulkCursor::parse) {
            // After a restore, the events of a cursor may stand for other changes.
            Some(cursor) if self.head.epochs.contains(cursor.epoch, cursor.index) => cursor,
            Some(_) => return Err(Reason::UnknownCursor),
            None => BulkCursor {
                operation: bulk.fingerprint(),
                epoch: context.epoch,
                index: context.entry.index.0,
                start_ms: context.timestamp_ms,
                start: self.head.log.next_id(),
                next: EventId::default(),
            },
        };
        check_names(machine, bulk)?;
        let text = bulk.condition.as_deref();
        let invalid = |_| Reason::InvalidCondition { condition: text.unwrap_or("").to_owned() };
        Ok((cursor, Condition::new(text, machine, cursor.start_ms, meter).map_err(invalid)?))
    }

    /// Counts the skipped instances among those that have entered their state since the operation
    /// began. Gives the reply a cursor if the budget ends first.
    ///
    /// This goes on to the newest instance, because one that changes again moves there. Only the
    /// budget limits a step, so that the walk is faster than the writers that it has to catch up to.
    fn count_skipped(
        &self,
        bulk: &BulkCommand,
        mut cursor: BulkCursor,
        condition: &mut Condition<'_>,
        reply: &mut BulkReply,
        meter: &Meter,
    ) {
        let machine = &self.head.machines[bulk.machine.as_str()];
        let from = cursor.next.max(cursor.start);
        let changed = self.bulk_candidates(machine, bulk, from, condition, meter);
        for (number, (entered, id)) in changed.enumerate() {
            if number > 0 && meter.is_exhausted() {
                reply.cursor = Some(cursor.to_string());
                return;
            }
            cursor.next = EventId(entered.0 + 1);
            meter.charge(LOOKUP_COST);
            let loaded = self.load_indexed(machine, &id, meter);
            reply.counts.skipped += u64::from(is_skipped(&loaded, cursor, condition, meter));
        }
    }

    /// Iterates over the instances that may match and entered their state with the event `from` or
    /// later, oldest first.
    fn bulk_candidates<'a>(
        &'a self,
        machine: &'a Machine,
        bulk: &BulkCommand,
        from: EventId,
        condition: &Condition<'_>,
        meter: &'a Meter,
    ) -> Box<dyn Iterator<Item = (EventId, String)> + 'a> {
        if let Some(mut found) = self.find_few(machine, bulk, condition, meter) {
            found.retain(|(entered, _)| *entered >= from);
            found.sort_unstable();
            return Box::new(found.into_iter());
        }
        let state = bulk.state.as_deref();
        let slots = state.map_or_else(|| machine.all_occupied(), |state| machine.occupied(state));
        let after = from.0.checked_sub(1).map(EventId);
        Box::new(self.by_age(machine, &slots, after, meter))
    }

    /// Looks up an equality of the condition in an index. Returns `None` unless all its instances
    /// fit in one step, because the index is in id order and the cursor is not.
    fn find_few(
        &self,
        machine: &Machine,
        bulk: &BulkCommand,
        condition: &Condition<'_>,
        meter: &Meter,
    ) -> Option<Vec<(EventId, String)>> {
        let (latest, limit) = (machine.latest(), bulk.limit as usize);
        let equalities = condition.parsed(latest.version())?.equalities(latest.context());
        let found = self.find_equal(machine, &equalities, bulk.state.as_deref(), None)?;
        let ids: Vec<String> = found.take(limit + 1).map(|(id, _)| id).collect();
        meter.charge(SEEK_COST + ids.len());
        if ids.len() > limit {
            return None;
        }
        let own = Meter::new(SORT_BUDGET);
        let with_age = |id: String| {
            own.charge(LOOKUP_COST);
            let entered = self.load_indexed(machine, &id, &own).instance.entered;
            (!own.is_exhausted()).then_some((entered, id))
        };
        let found = ids.into_iter().map(with_age).collect();
        meter.charge(own.spent());
        found
    }
}

impl BulkAction {
    fn data(&self) -> Option<&str> {
        match self {
            BulkAction::Propose { data, .. } => data.as_deref(),
            BulkAction::Delete { .. } => None,
        }
    }
}

/// Whether an instance that has changed since the start of an operation is a match that the
/// operation leaves out. It is not if it is new, or if the operation itself has changed it.
fn is_skipped(
    loaded: &Loaded<'_>,
    cursor: BulkCursor,
    condition: &mut Condition<'_>,
    meter: &Meter,
) -> bool {
    meter.start_instance();
    loaded.instance.history.created < cursor.start
        && loaded.instance.bulk_operation != Some(cursor.index)
        && condition.holds(loaded, meter)
}

/// Fails if no version has the state of the filter, or the event or the target state.
fn check_names(machine: &Machine, bulk: &BulkCommand) -> Result<(), Reason> {
    let exists = |has: &dyn Fn(&Definition) -> bool| {
        machine.versions.values().rev().any(|version| has(&version.definition))
    };
    let check_state = |name: &str| {
        let is_known = exists(&|definition| definition.state(name).is_some());
        is_known.then_some(()).ok_or_else(|| Reason::UnknownState { to: name.to_owned() })
    };
    bulk.state.as_deref().map_or(Ok(()), check_state)?;
    let BulkAction::Propose { trigger, .. } = &bulk.action else { return Ok(()) };
    match trigger {
        Trigger::State(name) | Trigger::Force(name) => check_state(name),
        Trigger::Event(name) if exists(&|definition| definition.knows_event(name)) => Ok(()),
        Trigger::Event(name) => Err(Reason::UnknownEvent { event: name.clone() }),
    }
}
