//! The event `invoke.stopped`, which tells an instance what became of its cancelled tasks and
//! children.
//!
//! Once it can be delivered, it is due like a timer of the instance, and is in the same index. So
//! it survives any crash, precedes any later command, and a loop through it is slowed like one
//! through timers. The entry that makes it due also delivers it, as far as its budget goes.

use std::sync::Arc;

use quorate_definition::Definition;
use quorate_definition::meter::COPY_BYTES_PER_UNIT;
use quorate_definition::task::{StoppedOutcome, StoppedTask, TaskEvent};
use serde::{Deserialize, Serialize};

use crate::cost::WRITE_COST;
use crate::error::MAX_OUTPUT_BYTES;
use crate::events::EventId;
use crate::instance::{Apply, Instance};
use crate::storage::broken_invariant;
use crate::storage::key::{Key, kind};
use crate::storage::record::{decode, to_slice};
use crate::task::{Effect, Task};

#[derive(Serialize, Deserialize)]
struct Outcome {
    id: String,
    /// The name of the task, or the machine of the child.
    task: Arc<str>,
    is_child: bool,
    effect: Effect,
    output: Option<String>,
}

/// What has become of an item of a cancelled fan-out.
pub(crate) struct StoppedItem {
    pub(crate) id: String,
    /// The name of the task, or the machine of the child.
    pub(crate) name: Arc<str>,
    pub(crate) is_child: bool,
    pub(crate) outcome: StoppedOutcome,
    pub(crate) output: Option<String>,
}

impl From<StoppedItem> for Outcome {
    fn from(StoppedItem { id, name, is_child, outcome, output }: StoppedItem) -> Outcome {
        let effect = match outcome {
            StoppedOutcome::NotStarted => Effect::NotStarted,
            StoppedOutcome::Failed => Effect::Failed,
            StoppedOutcome::Unknown => Effect::Unknown,
            StoppedOutcome::Completed => Effect::Completed,
        };
        Outcome { id, task: name, is_child, effect, output }
    }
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

/// The key of the outcomes that an instance keeps for its next event.
pub(super) fn stopped_key(instance: EventId) -> Key {
    Key::new(kind::STOPPED).number(instance.0)
}

/// Whether the instance can still come to a state that handles the event.
fn may_handle_stopped(instance: &Instance<'_>) -> bool {
    let definition = &instance.definition;
    !definition.is_final(instance.record.state) && definition.has_stopped_event()
}

impl Apply<'_> {
    fn kept_outcomes(&self, instance: &Instance<'_>) -> Vec<Outcome> {
        let bytes = instance.record.tasks.stopping.outcome_bytes;
        if bytes == 0 {
            return Vec::new();
        }
        self.meter.charge(bytes / COPY_BYTES_PER_UNIT);
        let record = self.db.storage.get(&stopped_key(instance.record.history.created()));
        decode(&record.unwrap_or_else(|| broken_invariant("outcomes of tasks are missing")))
    }

    /// Keeps the outcome of a cancelled task for the next event.
    pub(crate) fn keep_outcome(
        &mut self,
        instance: &mut Instance<'_>,
        task: &Task,
        output: Option<&str>,
    ) {
        let outcome = Outcome {
            id: task.id().to_string(),
            task: Arc::clone(self.db.tasks.name_of(task)),
            is_child: false,
            effect: task.effect,
            output: output.map(str::to_owned),
        };
        self.keep_outcomes(instance, vec![outcome]);
    }

    /// Keeps the outcomes of a cancelled fan-out that has ended, and saves the instance.
    pub(crate) fn on_fan_out_stopped(
        &mut self,
        instance: &mut Instance<'_>,
        items: Vec<StoppedItem>,
    ) {
        self.keep_outcomes(instance, items.into_iter().map(Outcome::from).collect());
        self.plan_stopped(instance, false);
        self.save_without_revision(instance);
    }

    fn keep_outcomes(&mut self, instance: &mut Instance<'_>, new: Vec<Outcome>) {
        if new.is_empty() || !may_handle_stopped(instance) {
            return;
        }
        let mut outcomes = self.kept_outcomes(instance);
        outcomes.extend(new);
        while outcomes.len() > self.db.limits().max_stopped_tasks {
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
        self.meter.charge(WRITE_COST + record.len() / COPY_BYTES_PER_UNIT);
        instance.record.tasks.stopping.outcome_bytes = record.len();
        self.db.storage.put(stopped_key(instance.record.history.created()), record);
    }

    /// Ends the wait for the event, and discards the outcomes.
    pub(super) fn consume_stopped(&mut self, instance: &mut Instance<'_>) {
        let stopping = &mut instance.record.tasks.stopping;
        stopping.is_waiting = false;
        if std::mem::take(&mut stopping.outcome_bytes) > 0 {
            self.db.storage.delete(stopped_key(instance.record.history.created()));
        }
    }

    /// Works out whether the event is due, after a change to an instance or its cancelled tasks.
    pub(crate) fn plan_stopped(&mut self, instance: &mut Instance<'_>, begins_to_wait: bool) {
        let may_handle = may_handle_stopped(instance);
        if !may_handle {
            self.consume_stopped(instance);
        }
        let handles = may_handle && instance.definition.handles_stopped(instance.record.state);
        let pause_ms = instance.loop_pause_ms();
        let earliest_ms = self.db.now_ms().saturating_add(pause_ms);
        let has_stopping_fan_outs = instance.record.relations().stopping > 0;
        let stopping = &mut instance.record.tasks.stopping;
        stopping.is_waiting = handles && (stopping.is_waiting || begins_to_wait);
        let is_due = stopping.is_waiting && stopping.cancelling == 0 && !has_stopping_fan_outs;
        // Further changes to the instance must not extend a pause that is under way.
        let paused_until_ms = stopping.due_ms.filter(|due_ms| *due_ms > self.db.now_ms());
        stopping.due_ms = is_due.then_some(earliest_ms.min(paused_until_ms.unwrap_or(u64::MAX)));
        if is_due {
            self.db
                .tasks
                .newly_stopped
                .push((instance.definition.shared_name(), instance.id.to_owned()));
        }
    }

    /// Builds the event from the outcomes that an instance has kept.
    pub(crate) fn stopped_event<'a>(
        &self,
        instance: &mut Instance<'_>,
        definition: &'a Definition,
    ) -> TaskEvent<'a> {
        let outcomes = self.kept_outcomes(instance);
        instance.record.is_imported &= outcomes.iter().all(|it| it.effect == Effect::NotStarted);
        let [tasks, children] = [false, true].map(|is_child| {
            let of_kind = outcomes.iter().filter(|outcome| outcome.is_child == is_child);
            of_kind.map(Outcome::for_event).collect::<Vec<_>>()
        });
        let event = definition.stopped_event(&tasks, &children, self.meter);
        event.unwrap_or_else(|| broken_invariant("no state handles invoke.stopped"))
    }
}
