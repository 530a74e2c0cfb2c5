//! Creates and cancels tasks as an instance moves.

use std::sync::Arc;

use quorate_api::task::TaskOutcome;
use quorate_definition::expr::Scope;
use quorate_definition::meter::Meter;
use quorate_definition::task::STOPPED_EVENT;
use quorate_definition::{Definition, StateId};

use super::RevisionKind;
use super::fan_outs::{FanOutChanges, continued_fan_outs};
use crate::chart::{Cause, invocation, invoking_states, is_above};
use crate::error::ItemError;
use crate::events::EndedTask;
use crate::instance::{Apply, Instance, InstanceTasks, Invoked, MigratingInstance};
use crate::storage::broken_invariant;
use crate::task::{Arguments, NewTask, Task};

/// An invocation that goes on through a migration, with its state in both versions.
struct Kept {
    old: StateId,
    new: StateId,
}

impl InstanceTasks {
    pub(crate) fn numbers(&self) -> impl Iterator<Item = u64> {
        self.invoked.iter().map(|invoked| invoked.number)
    }

    /// The state that has invoked a task which is not cancelled.
    pub(crate) fn state_of(&self, task: &Task) -> StateId {
        let invoked = self.invoked.iter().find(|invoked| invoked.number == task.number);
        StateId(invoked.unwrap_or_else(|| broken_invariant("an instance has lost a task")).state)
    }

    pub(crate) fn remove(&mut self, task: &Task) {
        self.invoked.retain(|invoked| invoked.number != task.number);
    }
}

impl RevisionKind<'_> {
    /// Whether a state that was active before, or is now, has been active throughout.
    fn stays_in(self, definition: &Definition, state: StateId) -> bool {
        match self {
            RevisionKind::Creation => false,
            RevisionKind::Transition { exited, .. } | RevisionKind::Migration { exited, .. } => {
                is_above(definition, state, exited)
            }
        }
    }

    /// Whether an active state that handles `invoke.stopped` has done so before the revision.
    fn was_waiting_in(self, definition: &Definition, state: StateId) -> bool {
        let stays = self.stays_in(definition, state);
        let RevisionKind::Migration { old, old_leaf, .. } = self else { return stays };
        let earlier = old.state(definition.state_name(state));
        stays && earlier.is_some_and(|it| old.is_within(old_leaf, it) && declares_stopped(old, it))
    }
}

fn declares_stopped(definition: &Definition, state: StateId) -> bool {
    definition.event(STOPPED_EVENT).is_some_and(|it| definition.node(state).handler(it).is_some())
}

/// Pairs the active states before and after a migration that invoke the same task. If several do,
/// those with the same path come first.
fn kept_invocations(
    old: &Definition,
    old_leaf: StateId,
    new: &Definition,
    new_leaf: StateId,
) -> Vec<Kept> {
    let mut old_states = invoking_states(old, old_leaf);
    let mut new_states = invoking_states(new, new_leaf);
    let mut kept = Vec::new();
    for needs_same_path in [true, false] {
        new_states.retain(|state| {
            let continues = |earlier: &StateId| {
                invocation(old, *earlier).task.name == invocation(new, *state).task.name
                    && (!needs_same_path || old.state_name(*earlier) == new.state_name(*state))
            };
            let Some(index) = old_states.iter().position(continues) else { return true };
            kept.push(Kept { old: old_states.remove(index), new: *state });
            false
        });
    }
    kept
}

/// How many tasks the migration of one instance would cancel and start. A fan-out counts as one.
#[derive(Copy, Clone, Debug)]
pub(crate) struct TaskForecast {
    pub(crate) cancelled: u64,
    pub(crate) started: u64,
}

impl TaskForecast {
    pub(crate) fn exact(instance: &Instance<'_>, new: &Definition, to: &MigratingInstance) -> Self {
        let mut kept = kept_invocations(&instance.definition, instance.record.state, new, to.state);
        kept.retain(|kept| is_above(new, kept.new, to.exited));
        let open = instance.record.tasks.invoked.iter();
        let cancelled = open.filter(|open| kept.iter().all(|kept| kept.old.0 != open.state));
        let fan_outs = FanOutChanges::in_migration(instance, new, to.state, to.exited);
        TaskForecast {
            cancelled: (cancelled.count() + fan_outs.cancelled.len()) as u64,
            started: (invoking_states(new, to.state).len() - kept.len() + fan_outs.started.len())
                as u64,
        }
    }

    /// Assumes that all tasks are still open, and that the instance rests in `new_leaf`.
    pub(crate) fn by_states(
        old: &Definition,
        old_leaf: StateId,
        new: &Definition,
        new_leaf: StateId,
    ) -> Self {
        let kept = kept_invocations(old, old_leaf, new, new_leaf).len();
        let kept =
            kept + continued_fan_outs(old, old_leaf, new, &new.active_fan_outs(new_leaf)).len();
        let count = |definition: &Definition, leaf| {
            invoking_states(definition, leaf).len() + definition.active_fan_outs(leaf).len()
        };
        TaskForecast {
            cancelled: (count(old, old_leaf) - kept) as u64,
            started: (count(new, new_leaf) - kept) as u64,
        }
    }
}

/// What the input, the key and the priority of a task can read.
pub(crate) fn input_scope<'a>(
    instance: &'a Instance<'_>,
    actor: Option<&'a str>,
    now_ms: u64,
    meter: &'a Meter,
) -> Scope<'a> {
    meter.start_instance();
    Scope {
        context: &instance.record.context,
        event: &[],
        state: instance.state_name(),
        id: instance.id,
        actor,
        now_ms,
        created_ms: instance.record.created_ms,
        meter,
    }
}

/// Evaluates the key, the priority and the input of the task that `state` invokes.
pub(crate) fn evaluate(definition: &Definition, state: StateId, scope: &Scope<'_>) -> Arguments {
    let invoke = invocation(definition, state);
    Arguments::evaluate(&invoke.task, scope, || invoke.eval_input(definition, scope))
}

impl Apply<'_> {
    /// Makes the tasks of an instance match the states that it has just come to rest in, and
    /// returns those that it cancels. The caller must then write the instance.
    pub(super) fn update_tasks(
        &mut self,
        instance: &mut Instance<'_>,
        revision_kind: RevisionKind<'_>,
        has_cancelled: bool,
    ) -> Vec<EndedTask> {
        let definition = Arc::clone(&instance.definition);
        let leaf = instance.record.state;
        if matches!(revision_kind, RevisionKind::Transition { cause: Cause::Stopped, .. }) {
            self.consume_stopped(instance);
        }

        let invoking = invoking_states(&definition, leaf);
        let mut kept = if let RevisionKind::Migration { old, old_leaf, .. } = revision_kind {
            kept_invocations(old, old_leaf, &definition, leaf)
        } else {
            invoking.iter().map(|state| Kept { old: *state, new: *state }).collect()
        };
        kept.retain(|kept| revision_kind.stays_in(&definition, kept.new));

        let mut cancelled = Vec::new();
        for Invoked { state, number } in std::mem::take(&mut instance.record.tasks.invoked) {
            let Some(kept) = kept.iter().find(|kept| kept.old.0 == state) else {
                cancelled.push(self.cancel_task(instance, number));
                continue;
            };
            instance.record.tasks.invoked.push(Invoked { state: kept.new.0, number });
            if matches!(revision_kind, RevisionKind::Migration { .. }) {
                self.tasks_mut().move_to_state(number, definition.shared_state(kept.new));
            }
        }
        // An invocation that is kept starts nothing, even if its task has ended already.
        for state in invoking.into_iter().filter(|state| kept.iter().all(|it| it.new != *state)) {
            let scope = input_scope(
                instance,
                revision_kind.actor(self.entry),
                self.entry.timestamp_ms,
                self.meter,
            );
            let number = self.create_task(instance, state, &scope);
            instance.record.tasks.invoked.push(Invoked { state: state.0, number });
        }

        let begins_to_wait = definition.ancestors(leaf).any(|state| {
            declares_stopped(&definition, state)
                && !revision_kind.was_waiting_in(&definition, state)
        });
        self.plan_stopped(instance, begins_to_wait || has_cancelled || !cancelled.is_empty());
        cancelled
    }

    /// Cancels the tasks of an instance that is being deleted, and returns them.
    pub(super) fn delete_tasks(&mut self, instance: &mut Instance<'_>) -> Vec<EndedTask> {
        let invoked = std::mem::take(&mut instance.record.tasks.invoked);
        let cancel = |invoked: Invoked| self.cancel_task(instance, invoked.number);
        let cancelled = invoked.into_iter().map(cancel).collect();
        self.consume_stopped(instance);
        cancelled
    }

    /// Removes the cancelling tasks of all instances that have had this id, with their inputs. Their
    /// workers lose the leases.
    pub(crate) fn purge_tasks(&mut self, machine: &str, id: &str) {
        for task in self.tasks().cancelling_tasks_of(machine, id) {
            match task.item {
                Some(link) => self.end_item(&task, link, Err(ItemError::Unknown)),
                None => self.tasks_mut().remove(&task),
            }
        }
    }

    fn create_task(&mut self, instance: &Instance<'_>, state: StateId, scope: &Scope<'_>) -> u64 {
        let definition = &instance.definition;
        let new = NewTask {
            epoch: self.entry.epoch,
            instance: &instance.address(),
            name: &invocation(definition, state).task.name,
            state: definition.shared_state(state),
            delay_ms: instance.loop_pause_ms(),
            item: None,
        };
        self.tasks_mut().create(new, evaluate(definition, state, scope))
    }

    fn cancel_task(&mut self, instance: &mut Instance<'_>, number: u64) -> EndedTask {
        let task = self.tasks().indexed_task(number);
        let attempts = self.tasks().recent_attempts(&task);
        if self.tasks_mut().cancel_attempt(&task) {
            instance.record.tasks.stopping.cancelling += 1;
        } else {
            let output = self.tasks().kept_output(&task);
            self.keep_outcome(instance, &task, output.as_deref());
            self.tasks_mut().remove(&task);
        }
        self.tasks().ended_task(&task, TaskOutcome::Cancelled, attempts)
    }
}
