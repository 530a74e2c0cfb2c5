//! The event `invoke.stopped`, which tells an instance what became of its cancelled tasks.
//!
//! Once it can be delivered, it is due like a timer of the instance, and is in the same index. So it
//! survives any crash, precedes any later command, and a loop through it is slowed like one through
//! timers. The entry that makes it due also delivers it, as far as its budget goes.

use std::sync::Arc;

use quorate_definition::meter::{COPY_BYTES_PER_UNIT, JSON_BYTES_PER_UNIT, Meter};
use quorate_definition::task::{STOPPED_EVENT, StoppedOutcome, StoppedTask};
use quorate_replica::state_machine::Context;
use serde::{Deserialize, Serialize};

use super::TaskStep;
use super::command::MAX_OUTPUT_BYTES;
use super::invoke::InstanceTasks;
use super::keys;
use super::record::{Effect, Task};
use super::transition::{anonymous, is_unhandled};
use crate::apply::cost::WRITE_COST;
use crate::command::Trigger;
use crate::registry::Registry;
use crate::store::event::Details;
use crate::store::instance::{Cause, Loaded};
use crate::store::{View, broken_invariant, decode, to_slice};

/// The bounds of the wait before a transition that has failed is tried again.
const MIN_RETRY_MS: u64 = 1_000;
const MAX_RETRY_MS: u64 = 5 * 60_000;

/// What the record of an instance holds about its cancelled tasks.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Stopping {
    /// The number of those that a worker still holds.
    pub(super) cancelling: usize,
    /// The size of the stored outcomes of the others, or 0 if there are none.
    outcome_bytes: usize,
    /// Whether an active state waits for the event.
    is_waiting: bool,
    /// The log time at which it is to be delivered.
    due_ms: Option<u64>,
}

#[derive(Serialize, Deserialize)]
struct Outcome {
    id: String,
    task: Arc<str>,
    effect: Effect,
    output: Option<String>,
}

impl Outcome {
    fn for_event(&self) -> StoppedTask<'_> {
        let outcome = match self.effect {
            Effect::NotStarted => StoppedOutcome::NotStarted,
            Effect::Failed => StoppedOutcome::Failed,
            Effect::Unknown => StoppedOutcome::Unknown,
            Effect::Completed => StoppedOutcome::Completed,
        };
        StoppedTask { id: &self.id, task: &self.task, outcome, output: self.output.as_deref() }
    }
}

impl InstanceTasks {
    /// The log time at which `invoke.stopped` is to be delivered.
    pub(crate) fn stopped_due_ms(&self) -> Option<u64> {
        self.stopping.due_ms
    }

    /// What the instance adds to the quota for its tasks. Open tasks count for themselves.
    pub(crate) fn bytes(&self) -> usize {
        self.stopping.outcome_bytes
    }
}

/// Whether the instance can still come to a state that handles the event.
fn may_handle_stopped(loaded: &Loaded<'_>) -> bool {
    let definition = &loaded.definition;
    !definition.is_final(loaded.instance.state) && definition.event(STOPPED_EVENT).is_some()
}

impl View {
    fn kept_outcomes(&self, loaded: &Loaded<'_>, meter: &Meter) -> Vec<Outcome> {
        let bytes = loaded.instance.tasks.stopping.outcome_bytes;
        if bytes == 0 {
            return Vec::new();
        }
        meter.charge(bytes / COPY_BYTES_PER_UNIT);
        let record = self.get(&keys::stopped(loaded.instance.history.created));
        decode(&record.unwrap_or_else(|| broken_invariant("outcomes of tasks are missing")))
    }

    /// Keeps the outcome of a cancelled task for the next event.
    pub(super) fn keep_outcome(
        &mut self,
        loaded: &mut Loaded<'_>,
        task: &Task,
        output: Option<&str>,
        meter: &Meter,
    ) {
        if !may_handle_stopped(loaded) {
            return;
        }
        let mut outcomes = self.kept_outcomes(loaded, meter);
        outcomes.push(Outcome {
            id: task.id().to_string(),
            task: Arc::clone(&self.head.tasks.queue(task.queue).name),
            effect: task.effect,
            output: output.map(str::to_owned),
        });
        if outcomes.len() > self.limits.max_stopped_tasks {
            // The oldest of those that are least likely to need a compensation makes room.
            let least = (0..outcomes.len()).min_by_key(|index| outcomes[*index].effect);
            outcomes.remove(least.expect("one was just added"));
        }
        let mut output_bytes = 0;
        for outcome in outcomes.iter_mut().rev() {
            output_bytes += outcome.output.as_ref().map_or(0, String::len);
            outcome.output.take_if(|_| output_bytes > MAX_OUTPUT_BYTES);
        }
        let record = to_slice(&outcomes);
        meter.charge(WRITE_COST + record.len() / COPY_BYTES_PER_UNIT);
        loaded.instance.tasks.stopping.outcome_bytes = record.len();
        self.table.put(keys::stopped(loaded.instance.history.created).into(), record);
    }

    /// Ends the wait for the event, and discards the outcomes.
    pub(super) fn consume_stopped(&mut self, loaded: &mut Loaded<'_>) {
        let stopping = &mut loaded.instance.tasks.stopping;
        stopping.is_waiting = false;
        if std::mem::take(&mut stopping.outcome_bytes) > 0 {
            self.table.delete(keys::stopped(loaded.instance.history.created).into());
        }
    }
}

impl Registry {
    /// Works out whether the event is due, after a change to an instance or its cancelled tasks.
    pub(super) fn plan_stopped(&mut self, loaded: &mut Loaded<'_>, begins_to_wait: bool) {
        let may_handle = may_handle_stopped(loaded);
        if !may_handle {
            self.view.consume_stopped(loaded);
        }
        let handles = may_handle && loaded.definition.handles_stopped(loaded.instance.state);
        let pause_ms = loaded.instance.tasks.pause_ms(&loaded.definition);
        let earliest_ms = self.head.now_ms.saturating_add(pause_ms);
        let stopping = &mut loaded.instance.tasks.stopping;
        stopping.is_waiting = handles && (stopping.is_waiting || begins_to_wait);
        let is_due = stopping.is_waiting && stopping.cancelling == 0;
        // Further changes to the instance must not extend a pause that is under way.
        let paused_until_ms = stopping.due_ms.filter(|due_ms| *due_ms > self.head.now_ms);
        stopping.due_ms = is_due.then_some(earliest_ms.min(paused_until_ms.unwrap_or(u64::MAX)));
        if is_due {
            self.newly_stopped.push((loaded.definition.shared_name(), loaded.id.to_owned()));
        }
    }

    /// Delivers the events that the current command has made due. Timer entries deliver those for
    /// which the budget does not suffice.
    pub(crate) fn deliver_newly_stopped(&mut self, context: &Context, meter: &Meter) {
        for (machine, id) in std::mem::take(&mut self.newly_stopped) {
            if meter.is_exhausted() {
                break;
            }
            self.notify_task_step(TaskStep::FireTimers { machine: &machine, id: &id });
            self.load_current(context, &machine, &id, meter);
        }
        // Whatever these deliveries have made due in turn, `load_current` has dealt with.
        self.newly_stopped.clear();
    }

    /// Delivers an event that is due.
    pub(crate) fn deliver_stopped(
        &mut self,
        context: &Context,
        loaded: &mut Loaded<'_>,
        meter: &Meter,
    ) {
        let context = &anonymous(context);
        let definition = Arc::clone(&loaded.definition);
        let outcomes = self.kept_outcomes(loaded, meter);
        let tasks: Vec<StoppedTask<'_>> = outcomes.iter().map(Outcome::for_event).collect();
        let event = definition.stopped_event(&tasks, meter);
        let event = event.unwrap_or_else(|| broken_invariant("no state handles invoke.stopped"));
        let transitions = definition.transitions(loaded.instance.state, STOPPED_EVENT);
        let reason = match self.decide(context, loaded, Cause::Stopped, transitions, &event, meter)
        {
            Ok(decided) => return self.write_decided(context, loaded, decided, meter),
            Err(reason) => reason,
        };

        let data = event.to_json();
        meter.charge(data.len() / JSON_BYTES_PER_UNIT);
        let rejection = (&Trigger::Event(STOPPED_EVENT.to_owned()), reason.code());
        self.record_rejection(context, loaded, rejection, Details::of(context, Some(&data)), meter);
        if is_unhandled(&reason) {
            // The outcomes stay for the next state that asks for them.
            return self.amend(loaded, meter, |_, loaded| {
                loaded.instance.tasks.stopping.is_waiting = false;
                loaded.instance.tasks.stopping.due_ms = None;
            });
        }
        // Nobody can propose the event again, and a full state may get room. Waiting for as long as
        // the instance has been unchanged doubles the delay each time.
        let idle_ms = context.timestamp_ms.saturating_sub(loaded.instance.changed_ms);
        self.postpone_stopped(loaded, idle_ms.clamp(MIN_RETRY_MS, MAX_RETRY_MS), meter);
    }

    pub(crate) fn postpone_stopped(
        &mut self,
        loaded: &mut Loaded<'_>,
        delay_ms: u64,
        meter: &Meter,
    ) {
        let due_ms = self.head.now_ms.checked_add(delay_ms);
        self.amend(loaded, meter, |_, loaded| loaded.instance.tasks.stopping.due_ms = due_ms);
    }
}
