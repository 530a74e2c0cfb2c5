//! The event `invoke.stopped`, which tells an instance what became of the work of the states that it
//! has left.
//!
//! Once it can be delivered, it is due like a timer of the instance, and is in the same index. So it
//! survives any crash, precedes any later command, and a loop through it is slowed like one through
//! timers. The entry that makes it due also delivers it, as far as its budget goes.

use quorate_definition::task::{STOPPED_EVENT, TaskEvent};
use quorate_definition::{Definition, StateId};

use super::RevisionKind;
use crate::cost::MACROSTEP_BUDGET;
use crate::error::Reason;
use crate::instance::{Apply, Instance};
use crate::job::Step;

impl RevisionKind<'_> {
    /// Whether the instance has come to a state that handles the event.
    pub(super) fn begins_to_await_stopped(self, definition: &Definition, leaf: StateId) -> bool {
        let was_waiting = match self {
            RevisionKind::Migration { successors, .. } => successors.has_handled_stopped,
            RevisionKind::Creation { .. } | RevisionKind::Transition { .. } => true,
        };
        definition.ancestors(leaf).any(|state| {
            declares_stopped(definition, state)
                && !(was_waiting && self.stays_in(definition, state))
        })
    }
}

fn declares_stopped(definition: &Definition, state: StateId) -> bool {
    definition.event(STOPPED_EVENT).is_some_and(|it| definition.node(state).handler(it).is_some())
}

impl Apply<'_> {
    /// Ends the wait for the event, and discards the outcomes.
    pub(crate) fn consume_stopped(&mut self, instance: &mut Instance<'_>) {
        instance.record.runs.awaits_stopped = false;
        self.lift_stalled(instance, |step| step == Step::Stopped);
        if let Some(number) = instance.record.runs.last_stopped.take() {
            self.release_run(instance.run_key(number));
        }
    }

    /// Works out whether the event is due, after a change to an instance or its closed runs.
    pub(super) fn plan_stopped(&mut self, instance: &mut Instance<'_>, begins_to_wait: bool) {
        let may_handle = !instance.is_final() && instance.definition.has_stopped_event();
        if !may_handle {
            self.consume_stopped(instance);
        }
        let handles = may_handle && instance.definition.handles_stopped(instance.record.state);
        let earliest_ms = self.db.now_ms().saturating_add(instance.loop_pause_ms());
        let is_stalled = instance.stalled(Step::Stopped).is_some();
        let runs = &mut instance.record.runs;
        runs.awaits_stopped = handles && (runs.awaits_stopped || begins_to_wait);
        let is_due = runs.awaits_stopped && runs.stopping == 0 && !is_stalled;
        // Further changes to the instance must not extend a pause that is under way.
        let paused_until_ms = runs.stopped_due_ms.filter(|due_ms| *due_ms > self.db.now_ms());
        runs.stopped_due_ms =
            is_due.then_some(earliest_ms.min(paused_until_ms.unwrap_or(u64::MAX)));
        if is_due {
            self.db
                .tasks
                .newly_stopped
                .push((instance.definition.shared_name(), instance.id.to_owned()));
        }
    }

    /// Builds the event from the runs that an instance has closed since the last such event.
    pub(crate) fn stopped_event<'a>(
        &self,
        instance: &Instance<'_>,
        definition: &'a Definition,
    ) -> Result<TaskEvent<'a>, Reason> {
        let max_spent = self.meter.spent().saturating_add(MACROSTEP_BUDGET);
        let mut runs = Vec::new();
        let mut next = instance
            .record
            .runs
            .last_stopped
            .filter(|_| definition.reads_stopped(instance.record.state));
        while let Some(number) = next {
            if self.meter.spent() > max_spent {
                return Err(Reason::TooManyOutcomes);
            }
            let run = self.known_run(instance.run_key(number));
            next = run.previous_stopped;
            runs.push(run);
        }
        runs.reverse();
        self.with_outcomes(&runs, STOPPED_EVENT, |items| {
            definition.stopped_event(instance.record.state, items, self.meter)
        })
    }
}
