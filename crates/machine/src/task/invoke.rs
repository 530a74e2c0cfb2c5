//! Creates and cancels tasks as an instance moves (SCXML, section 6.4).
//!
//! The write path of instances calls this through [`Invoker`].

use std::sync::Arc;

use quorate_api::task::{TaskOutcome, TaskStatus};
use quorate_definition::expr::Scope;
use quorate_definition::meter::Meter;
use quorate_definition::task::STOPPED_EVENT;
use quorate_definition::{Definition, StateId};
use quorate_replica::state_machine::Context;

use super::TaskWriter;
use super::keys::{self, Part};
use super::queue::Tasks;
use super::record::{Effect, Phase, Task};
use crate::chart::{Cause, invocation, invoking_states, is_above};
use crate::error::{Failure, ItemError};
use crate::events::{Address, EndedTask};
use crate::instance::{
    Database, FanOutChanges, Instance, InstanceTasks, Invoked, Invoker, MigratingInstance,
    Movement, continued_fan_outs,
};
use crate::storage::broken_invariant;
use crate::storage::key::{last_number, text_of};

/// An invocation that goes on through a migration, with its state in both versions.
struct Kept {
    old: StateId,
    new: StateId,
}

/// What is evaluated for a new task, besides its key.
pub(super) struct Evaluated {
    pub(super) input: String,
    pub(super) priority: i64,
}

impl InstanceTasks {
    pub(super) fn numbers(&self) -> impl Iterator<Item = u64> {
        self.invoked.iter().map(|invoked| invoked.number)
    }

    /// The state that has invoked a task which is not cancelled.
    pub(super) fn state_of(&self, task: &Task) -> StateId {
        let invoked = self.invoked.iter().find(|invoked| invoked.number == task.number);
        StateId(invoked.unwrap_or_else(|| broken_invariant("an instance has lost a task")).state)
    }

    pub(super) fn remove(&mut self, task: &Task) {
        self.invoked.retain(|invoked| invoked.number != task.number);
    }
}

impl Movement<'_> {
    /// Whether a state that was active before, or is now, has been active throughout.
    fn stays_in(self, definition: &Definition, state: StateId) -> bool {
        match self {
            Movement::Creation => false,
            Movement::Transition { exited, .. } | Movement::Migration { exited, .. } => {
                is_above(definition, state, exited)
            }
        }
    }

    /// Whether an active state that handles `invoke.stopped` has done so before the movement.
    fn was_waiting_in(self, definition: &Definition, state: StateId) -> bool {
        let stays = self.stays_in(definition, state);
        let Movement::Migration { old, old_leaf, .. } = self else { return stays };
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
pub(super) fn input_scope<'a>(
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

/// Evaluates a task. The key is set first, so that a task with a bad input still holds up the later
/// ones of its key if they are `ordered`.
pub(super) fn evaluate(
    definition: &Definition,
    state: StateId,
    scope: &Scope<'_>,
    key: &mut Arc<str>,
) -> Result<Evaluated, Failure> {
    let invoke = invocation(definition, state);
    *key = invoke.task.eval_key(scope)?.into();
    let priority = invoke.task.eval_priority(scope)?;
    Ok(Evaluated { input: invoke.eval_input(definition, scope)?, priority })
}

impl Invoker for Tasks {
    fn follow(
        &mut self,
        db: &mut Database,
        entry: &Context,
        instance: &mut Instance<'_>,
        movement: Movement<'_>,
        has_cancelled: bool,
        meter: &Meter,
    ) -> Vec<EndedTask> {
        if instance.definition.tasks().is_empty()
            && !instance.definition.has_stopped_event()
            && instance.record.tasks == InstanceTasks::default()
        {
            return Vec::new();
        }
        TaskWriter::new(self, db).update_tasks(entry, instance, movement, has_cancelled, meter)
    }

    fn cancel_all(
        &mut self,
        db: &mut Database,
        instance: &mut Instance<'_>,
        meter: &Meter,
    ) -> Vec<EndedTask> {
        TaskWriter::new(self, db).delete_tasks(instance, meter)
    }

    fn purge(&mut self, db: &mut Database, machine: &str, id: &str, meter: &Meter) {
        TaskWriter::new(self, db).purge_tasks(machine, id, meter);
    }

    fn deliver_stopped(
        &mut self,
        db: &mut Database,
        entry: &Context,
        instance: &mut Instance<'_>,
        meter: &Meter,
    ) {
        TaskWriter::new(self, db).deliver_stopped(entry, instance, meter);
    }
}

impl TaskWriter<'_> {
    /// Makes the tasks of an instance match the states that it has just come to rest in, and
    /// returns those that it cancels. The caller must then write the instance.
    fn update_tasks(
        &mut self,
        entry: &Context,
        instance: &mut Instance<'_>,
        movement: Movement<'_>,
        has_cancelled: bool,
        meter: &Meter,
    ) -> Vec<EndedTask> {
        let definition = Arc::clone(&instance.definition);
        let leaf = instance.record.state;
        if matches!(movement, Movement::Transition { cause: Cause::Stopped, .. }) {
            self.consume_stopped(instance);
        }

        let invoking = invoking_states(&definition, leaf);
        let mut kept = if let Movement::Migration { old, old_leaf, .. } = movement {
            kept_invocations(old, old_leaf, &definition, leaf)
        } else {
            invoking.iter().map(|state| Kept { old: *state, new: *state }).collect()
        };
        kept.retain(|kept| movement.stays_in(&definition, kept.new));

        let mut cancelled = Vec::new();
        for Invoked { state, number } in std::mem::take(&mut instance.record.tasks.invoked) {
            let Some(kept) = kept.iter().find(|kept| kept.old.0 == state) else {
                cancelled.push(self.cancel_task(instance, number, meter));
                continue;
            };
            instance.record.tasks.invoked.push(Invoked { state: kept.new.0, number });
            if matches!(movement, Movement::Migration { .. }) {
                let old = self.read().indexed_task(number, meter);
                let new = Task { state: definition.shared_state(kept.new), ..old.clone() };
                self.write_task(Some(&old), Some(&new), meter);
            }
        }
        // An invocation that is kept starts nothing, even if its task has ended already.
        for state in invoking.into_iter().filter(|state| kept.iter().all(|it| it.new != *state)) {
            let scope = input_scope(instance, movement.actor(entry), entry.timestamp_ms, meter);
            let number = self.create_task(entry, instance, state, &scope);
            instance.record.tasks.invoked.push(Invoked { state: state.0, number });
        }

        let begins_to_wait = definition.ancestors(leaf).any(|state| {
            declares_stopped(&definition, state) && !movement.was_waiting_in(&definition, state)
        });
        self.plan_stopped(instance, begins_to_wait || has_cancelled || !cancelled.is_empty());
        cancelled
    }

    /// Cancels the tasks of an instance that is being deleted, and returns them.
    fn delete_tasks(&mut self, instance: &mut Instance<'_>, meter: &Meter) -> Vec<EndedTask> {
        let invoked = std::mem::take(&mut instance.record.tasks.invoked);
        let cancel = |invoked: Invoked| self.cancel_task(instance, invoked.number, meter);
        let cancelled = invoked.into_iter().map(cancel).collect();
        self.consume_stopped(instance);
        cancelled
    }

    /// Removes the cancelling tasks of all instances that have had this id, with their inputs. Their
    /// workers lose the leases.
    fn purge_tasks(&mut self, machine: &str, id: &str, meter: &Meter) {
        let reader = self.read();
        let numbers = (reader.tasks.of_machine(machine))
            .filter(|(_, queue)| queue.counts.cancelling > 0)
            .flat_map(|(id, _)| reader.db.storage.scan(&keys::status(id, TaskStatus::Cancelling)));
        let tasks: Vec<Task> = numbers
            .map(|(key, _)| reader.indexed_task(last_number(&key), meter))
            .filter(|task| *task.instance == *id)
            .collect();
        for task in tasks {
            match task.item {
                Some(link) => self.end_item(&task, link, Err(ItemError::Unknown), meter),
                None => self.write_task(Some(&task), None, meter),
            }
        }
    }

    /// Builds a task that is ready after `delay_ms`, and has no input, key or priority yet.
    pub(super) fn new_task(
        &mut self,
        entry: &Context,
        instance: &Address,
        name: &str,
        state: Arc<str>,
        delay_ms: u64,
    ) -> Task {
        let tasks = &mut *self.tasks;
        let queue = tasks.find(&instance.machine, name);
        Task {
            number: tasks.next_number(),
            epoch: entry.epoch,
            queue: queue.unwrap_or_else(|_| broken_invariant("a task has no queue")),
            instance: Arc::clone(&instance.id),
            instance_created: instance.created,
            state,
            key: Arc::default(),
            priority: 0,
            created_ms: tasks.now_ms(),
            attempt: 0,
            starts: 0,
            phase: tasks.ready_in(delay_ms),
            effect: Effect::NotStarted,
            part_bytes: [0; Part::ALL.len()],
            item: None,
        }
    }

    fn create_task(
        &mut self,
        entry: &Context,
        instance: &Instance<'_>,
        state: StateId,
        scope: &Scope<'_>,
    ) -> u64 {
        let definition = &instance.definition;
        let name = &invocation(definition, state).task.name;
        let path = definition.shared_state(state);
        let mut task =
            self.new_task(entry, &instance.address(), name, path, instance.loop_pause_ms());
        match evaluate(definition, state, scope, &mut task.key) {
            Ok(Evaluated { input, priority }) => {
                task.priority = priority;
                self.write_part(&mut task, Part::Input, input.as_bytes(), scope.meter);
            }
            Err(failure) => self.mark_failed(&mut task, &failure, scope.meter),
        }
        self.write_task(None, Some(&task), scope.meter);
        task.number
    }

    fn cancel_task(
        &mut self,
        instance: &mut Instance<'_>,
        number: u64,
        meter: &Meter,
    ) -> EndedTask {
        let task = self.read().indexed_task(number, meter);
        let attempts = self.read().recent_attempts(&task, meter);
        if let Some(grant) = task.grant() {
            // The handler is still at work, so the task keeps its place in all limits.
            let cancelling = Task { phase: Phase::Cancelling(grant.clone()), ..task.clone() };
            self.write_task(Some(&task), Some(&cancelling), meter);
            instance.record.tasks.stopping.cancelling += 1;
        } else {
            let output = self.read().read_part(&task, Part::Output, meter);
            self.keep_outcome(instance, &task, output.as_deref().map(text_of), meter);
            self.write_task(Some(&task), None, meter);
        }
        self.read().ended_task(&task, TaskOutcome::Cancelled, attempts)
    }
}
