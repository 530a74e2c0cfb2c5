//! How tasks follow the states of their instance, and how `invoke.stopped` reports their end.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::task::{TaskId, error_code};
use quorate_machine::RejectionCode;

use super::{Effect, Phase, QueueName, Task};
use crate::declared::random::Key;
use crate::declared::random::chart::{STOPPED, Transition, is_within, lineage};
use crate::declared::random::data::Field;
use crate::declared::random::model::coverage::{
    INPUT_INVALID, STOPPED_DELIVERED, STOPPED_WAITED, TASK_MIGRATED,
};
use crate::declared::random::model::macrostep::Macrostep;
use crate::declared::random::model::{Instance, Model};

/// What an instance remembers for `invoke.stopped`.
#[derive(Clone, Debug, Default)]
pub(in crate::declared::random::model) struct Stopping {
    /// Those of the cancelled tasks that have ended since the last event.
    outcomes: Vec<Effect>,
    is_owed: bool,
    pub(in crate::declared::random::model) due_ms: Option<u64>,
}

impl Instance {
    /// The active states that invoke a task, outermost first.
    fn invoking(&self) -> Vec<&str> {
        let invokes = |path: &&str| self.chart.states[*path].invoke.is_some();
        let mut paths: Vec<&str> = lineage(&self.leaf).filter(invokes).collect();
        paths.reverse();
        paths
    }

    fn waits_in(&self, path: &str) -> bool {
        is_within(&self.leaf, path) && self.chart.states[path].on.contains_key(STOPPED)
    }
}

impl Task {
    fn belongs_to(&self, instance: &Instance) -> bool {
        self.instance_created == instance.created
    }

    /// Computes the key, the priority and the input.
    pub(super) fn evaluate(&mut self, instance: &Instance) {
        let Instance { chart, context, .. } = instance;
        let settings = chart.tasks[self.queue.task];
        self.key = settings.key.map(|field| field.as_key(context[field])).unwrap_or_default();
        self.input = context[chart.invoke(&self.state).input].map(|value| value + 1);
        if settings.has_priority && self.input.is_some() {
            self.priority = context[Field::Priority].expect("it is required");
        }
    }
}

/// Maps each state of `old` to the state of `new` that invokes the same task. Only a migration can
/// give it another path.
fn continued<'a>(old: &'a Instance, new: &'a Instance) -> BTreeMap<&'a str, &'a str> {
    let mut pairs = BTreeMap::new();
    for may_rename in [false, old.chart.version != new.chart.version] {
        for to in new.invoking() {
            for from in old.invoking() {
                let is_free = !pairs.contains_key(from) && pairs.values().all(|it| *it != to);
                let is_same_task = old.chart.invoke(from).task == new.chart.invoke(to).task;
                if is_free && is_same_task && (from == to || may_rename) {
                    pairs.insert(from, to);
                }
            }
        }
    }
    pairs
}

impl Model {
    /// Cancels and creates tasks after a macrostep that has `entered` these states.
    pub(in crate::declared::random::model) fn update_tasks(
        &mut self,
        old: Option<&Instance>,
        new: &Instance,
        entered: &BTreeSet<String>,
    ) -> Stopping {
        let mut kept = old.map(|old| continued(old, new)).unwrap_or_default();
        kept.retain(|_, to| !entered.contains(*to));
        let mut stopping = new.stopping.clone();
        for task in self.invoked_by(new) {
            if let Some(state) = kept.get(task.state.as_str()) {
                let has_migrated = old.is_some_and(|old| old.chart.version != new.chart.version);
                self.count(TASK_MIGRATED, has_migrated);
                self.tasks.store(Task { state: (*state).to_owned(), ..task });
            } else {
                stopping.outcomes.extend(self.cancel(task));
                stopping.is_owed = true;
            }
        }
        for state in new.invoking() {
            if kept.values().all(|other| *other != state) {
                self.create_task(new, state);
            }
        }
        let has_waited = |path| !entered.contains(path) && old.is_some_and(|it| it.waits_in(path));
        stopping.is_owed |= lineage(&new.leaf).any(|path| new.waits_in(path) && !has_waited(path));
        self.plan_stopped(new, stopping)
    }

    pub(in crate::declared::random::model) fn cancel_all(&mut self, instance: &Instance) {
        for task in self.invoked_by(instance) {
            self.cancel(task);
        }
    }

    fn invoked_by(&self, instance: &Instance) -> Vec<Task> {
        let all = self.tasks.open.values();
        all.filter(|task| task.belongs_to(instance) && !task.is_cancelled).cloned().collect()
    }

    fn create_task(&mut self, instance: &Instance, state: &str) {
        self.tasks.created += 1;
        let machine = instance.key.machine;
        let mut task = Task {
            id: TaskId { number: self.tasks.created, epoch: self.epoch },
            queue: QueueName { machine, task: instance.chart.invoke(state).task },
            instance: instance.key,
            instance_created: instance.created,
            state: state.to_owned(),
            key: String::new(),
            priority: 0,
            input: None,
            attempt: 0,
            phase: self.tasks.ready(),
            is_cancelled: false,
            effect: Effect::NotStarted,
            error: None,
            progress: None,
            output: None,
            passed_by: BTreeSet::new(),
        };
        task.evaluate(instance);
        if task.input.is_some() {
            self.tasks.store(task);
        } else {
            self.count(INPUT_INVALID, true);
            self.wait_for_operator(task, error_code::INPUT_INVALID);
        }
    }

    /// Returns the outcome of the task, unless a worker still holds it.
    fn cancel(&mut self, task: Task) -> Option<Effect> {
        if matches!(task.phase, Phase::Leased(_)) {
            self.tasks.store(Task { is_cancelled: true, ..task });
            return None;
        }
        self.tasks.open.remove(&task.id.number);
        Some(task.effect)
    }

    pub(super) fn confirm_cancellation(&mut self, task: &Task) {
        self.tasks.open.remove(&task.id.number);
        let instance = self.instances.get(&task.instance).filter(|it| task.belongs_to(it));
        let Some(instance) = instance else { return };
        let mut stopping = instance.stopping.clone();
        stopping.outcomes.push(task.effect);
        let stopping = self.plan_stopped(instance, stopping);
        self.count(STOPPED_WAITED, stopping.due_ms.is_some());
        self.instances.entry(task.instance).and_modify(|instance| instance.stopping = stopping);
    }

    fn plan_stopped(&self, instance: &Instance, mut stopping: Stopping) -> Stopping {
        if instance.has_ended() || !instance.chart.has_key(STOPPED) {
            return Stopping::default();
        }
        // The outcomes that are most likely to need a compensation are kept.
        stopping.outcomes.sort_by(|a, b| b.cmp(a));
        stopping.outcomes.truncate(self.limits.max_stopped_tasks);
        stopping.is_owed &= lineage(&instance.leaf).any(|path| instance.waits_in(path));
        let is_held = self.tasks.open.values().any(|it| it.belongs_to(instance) && it.is_cancelled);
        stopping.due_ms = (stopping.is_owed && !is_held).then_some(self.now_ms);
        stopping
    }

    pub(in crate::declared::random::model) fn deliver_stopped(&mut self, key: Key) {
        let mut instance = self.instances[&key].clone();
        let payload = instance.stopping.outcomes.iter().map(|effect| *effect as u64).sum();
        let handlers = instance.chart.handlers(&instance.leaf, STOPPED);
        match self.decide(&instance, &handlers, payload) {
            Ok(Some(mut step)) => {
                self.count(STOPPED_DELIVERED, payload > 0);
                step.instance.stopping = Stopping::default();
                self.commit(step);
                return;
            }
            Ok(None) => {
                instance.stopping.is_owed = false;
                instance.stopping.due_ms = None;
            }
            Err(_) => {
                let delay_ms = (self.now_ms - instance.changed_ms).clamp(1_000, 300_000);
                instance.stopping.due_ms = Some(self.now_ms + delay_ms);
            }
        }
        self.instances.insert(key, instance);
    }

    /// Takes the first transition for an event of a task that is permitted. `None` if all guards are
    /// false, as opposed to an error, with which a transition was meant but has failed.
    pub(super) fn decide(
        &self,
        instance: &Instance,
        handlers: &[(&str, &[Transition])],
        payload: u64,
    ) -> Result<Option<Macrostep>, RejectionCode> {
        let payload = Some(payload);
        let mut failures = Vec::new();
        for (source, transitions) in handlers {
            for transition in *transitions {
                if transition.guard.is_some_and(|guard| guard.fails(&instance.context)) {
                    failures.push(RejectionCode::GuardFailed);
                } else if transition.guard.is_none_or(|it| it.holds(&instance.context, payload)) {
                    let step =
                        Macrostep::new(instance, self.now_ms).take(source, transition, payload)?;
                    if self.admits(Some(instance), &step.instance) {
                        return Ok(Some(step));
                    }
                    failures.push(RejectionCode::LimitReached);
                }
            }
            if failures.contains(&RejectionCode::LimitReached) {
                break;
            }
        }
        failures.first().map_or(Ok(None), |code| Err(*code))
    }
}
