//! Judges which tasks start: no limit is exceeded, the order is kept, and nothing is starved.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::task::Lease;
use quorate_machine::Limits;
use quorate_machine::task::{FlowLimits, LeaseRequest};

use super::{LeaseTerms, NOTHING_STARVES, Phase, QueueName, Task};
use crate::definitions::chart::{Chart, TaskSettings};
use crate::model::Model;
use crate::model::coverage::{
    HELD_AS_SUSPECT, HELD_BY_CONCURRENCY, HELD_BY_ORDER, HELD_BY_PAUSE, HELD_BY_RATE,
    KEYS_TOOK_TURNS, PLACE_YIELDED, PRIORITY_DECIDED,
};
use crate::model::observe::{Step, WORKERS};

/// The most tasks that a poll may still start, for the queues in which that is limited.
pub(super) type Allowances = BTreeMap<QueueName, usize>;

#[derive(Clone, Debug)]
pub(super) struct Queue {
    pub(super) settings: TaskSettings,
    overrides: FlowLimits,
    is_paused: bool,
    /// All starts that have happened under a rate.
    starts: Vec<Start>,
    /// The sequence number of the last start by a poll for all keys.
    last_served: u64,
}

#[derive(Clone, Debug)]
struct Start {
    time_ms: u64,
    key: String,
    /// Whether it has been outside the window of an earlier rate. The registry may or may not have
    /// forgotten it by the time that a longer window would count it again.
    has_lapsed: bool,
}

/// Why a task must not start, in the order in which the reasons are checked.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Obstacle {
    NotReady,
    Paused,
    Order,
    Concurrency,
    Rate,
    OtherSuspect,
}

impl Obstacle {
    /// The rule that a start would break.
    fn rule(self) -> &'static str {
        match self {
            Obstacle::NotReady => "a task has at most one lease",
            Obstacle::Paused => "a paused queue starts no task",
            Obstacle::Order => "ordered tasks run one after another",
            Obstacle::Concurrency => "tasks keep their concurrency limits",
            Obstacle::Rate => "tasks keep their rate limits",
            Obstacle::OtherSuspect => "a worker holds one suspect at most",
        }
    }
}

impl Queue {
    fn limits(&self) -> FlowLimits {
        let declared = self.settings.limits;
        let overrides = self.overrides;
        FlowLimits {
            max_running: overrides.max_running.or(declared.max_running),
            max_running_per_key: overrides.max_running_per_key.or(declared.max_running_per_key),
            rate: overrides.rate.or(declared.rate),
        }
    }

    /// Whether the starts for which `counts` holds leave no capacity for another one of `key`.
    fn is_throttled(&self, key: &str, now_ms: u64, counts: impl Fn(&&Start) -> bool) -> bool {
        let Some(rate) = self.limits().rate else { return false };
        let recent = self.starts.iter().rev().take_while(|it| now_ms < it.time_ms + rate.per_ms);
        let keys = recent.filter(counts).map(|start| start.key.as_str());
        is_full(&keys.collect::<Vec<_>>(), key, rate.max, rate.per_key)
    }
}

/// Whether the uses with these `keys` reach the limit for all keys, or that for `key`.
fn is_full(keys: &[&str], key: &str, max: Option<u32>, per_key: Option<u32>) -> bool {
    let own = keys.iter().filter(|other| **other == key).count();
    max.is_some_and(|max| keys.len() >= max as usize)
        || per_key.is_some_and(|max| own >= max as usize)
}

/// # Settings
impl Model {
    pub(in crate::model) fn define_queues(&mut self, chart: &Chart) {
        for (&task, &settings) in chart.used_tasks() {
            let name = QueueName { machine: chart.machine, task };
            self.tasks.queues.entry(name).or_insert(Queue {
                settings,
                overrides: FlowLimits::default(),
                is_paused: self.tasks.paused_machines.contains(chart.machine),
                starts: Vec::new(),
                last_served: 0,
            });
            self.reconfigure(name).settings = settings;
        }
    }

    pub(super) fn pause_machine(&mut self, machine: &'static str, is_paused: bool) {
        self.tasks.paused_machines.remove(machine);
        self.tasks.paused_machines.extend(is_paused.then_some(machine));
        for name in self.queues().filter(|name| name.machine == machine).collect::<Vec<_>>() {
            self.update_queue(name, Some(is_paused), None);
        }
    }

    pub(super) fn update_queue(
        &mut self,
        name: QueueName,
        paused: Option<bool>,
        overrides: Option<FlowLimits>,
    ) {
        let queue = self.reconfigure(name);
        queue.is_paused = paused.unwrap_or(queue.is_paused);
        queue.overrides = overrides.unwrap_or(queue.overrides);
    }

    /// Returns a queue whose settings are about to change, and forgets what held only under them.
    fn reconfigure(&mut self, name: QueueName) -> &mut Queue {
        for task in self.tasks.open.values_mut().filter(|task| task.queue == name) {
            task.passed_by.clear();
        }
        let queue = self.tasks.queues.get_mut(&name).expect("the queue is defined");
        let window_ms = queue.limits().rate.map_or(0, |rate| rate.per_ms);
        for start in &mut queue.starts {
            start.has_lapsed |= start.time_ms + window_ms <= self.now_ms;
        }
        queue
    }

    /// Whether the limits of this run can keep an entry from doing all that is due.
    pub(super) fn has_small_steps(&self) -> bool {
        let ordinary = Limits::default();
        self.limits.task_budget < ordinary.task_budget
            || self.limits.max_tasks_per_step < ordinary.max_tasks_per_step
    }
}

/// # Starts
impl Model {
    fn obstacle(&self, task: &Task, worker: &str) -> Option<Obstacle> {
        let queue = &self.tasks.queues[&task.queue];
        let FlowLimits { max_running, max_running_per_key, .. } = queue.limits();
        let others = || self.tasks.of_queue(task.queue);
        let is_ahead = |other: &Task| {
            other.key == task.key && (other.id.number < task.id.number || other.terms().is_some())
        };
        let leased = others().filter(|other| other.terms().is_some());
        let leased: Vec<&str> = leased.map(|other| other.key.as_str()).collect();
        let is_held_suspect =
            |it: &Task| it.is_suspect && it.terms().is_some() && it.worker == worker;
        if !matches!(task.phase, Phase::Ready { .. }) {
            Some(Obstacle::NotReady)
        } else if queue.is_paused {
            Some(Obstacle::Paused)
        } else if queue.settings.ordered && others().any(is_ahead) {
            Some(Obstacle::Order)
        } else if is_full(&leased, &task.key, max_running, max_running_per_key) {
            Some(Obstacle::Concurrency)
        } else if queue.is_throttled(&task.key, self.now_ms, |start| !start.has_lapsed) {
            Some(Obstacle::Rate)
        } else if task.is_suspect && self.tasks.open.values().any(is_held_suspect) {
            Some(Obstacle::OtherSuspect)
        } else {
            None
        }
    }

    /// Whether nothing can excuse a registry without background work from offering the task.
    fn is_available(&self, task: &Task, worker: &str) -> bool {
        self.obstacle(task, worker).is_none()
            && !self.is_cancelled(task.item)
            && !self.tasks.queues[&task.queue].is_throttled(&task.key, self.now_ms, |_| true)
    }

    /// The most tasks that a poll for one key may start if it has reports, judged before those. It
    /// must leave a slot under a shared limit to the workers of other keys.
    pub(super) fn allowances(&self, queues: &[QueueName]) -> Allowances {
        let allowance = |name: &QueueName| {
            let FlowLimits { max_running, rate, .. } = self.tasks.queues[name].limits();
            let leased = self.tasks.of_queue(*name).filter(|task| task.terms().is_some()).count();
            let by_leases = max_running.map(|max| (max as usize).saturating_sub(leased));
            // The registry may have forgotten any number of earlier starts, so this is only a bound.
            let by_rate = rate.and_then(|rate| rate.max).map(|max| max as usize);
            let free_places = by_leases.into_iter().chain(by_rate).min()?;
            Some((*name, free_places.saturating_sub(1)))
        };
        queues.iter().filter_map(allowance).collect()
    }

    /// Whether a poll with these remaining `allowances` may leave a task that could start.
    fn may_yield(&self, task: &Task, allowances: &Allowances) -> bool {
        let rate = self.tasks.queues[&task.queue].limits().rate;
        let has_shared_rate = rate.is_some_and(|rate| rate.max.is_some());
        allowances.get(&task.queue).is_some_and(|left| *left == 0 || has_shared_rate)
    }

    /// The tasks that a poll must consider. With small steps, the registry may not yet know of them.
    fn rivals(&self, request: &LeaseRequest, queues: &[QueueName]) -> Vec<Task> {
        if self.has_small_steps() && self.has_backlog {
            return Vec::new();
        }
        let all = queues.iter().flat_map(|name| self.tasks.of_queue(*name));
        let requested = all.filter(|task| request.key.as_ref().is_none_or(|key| *key == task.key));
        requested.filter(|task| self.is_available(task, &request.worker)).cloned().collect()
    }

    /// Follows the steps of a poll after its reports, and returns the leases that it has granted.
    pub(super) fn follow_poll(
        &mut self,
        request: &LeaseRequest,
        queues: &[QueueName],
        mut allowances: Allowances,
    ) -> Vec<Lease> {
        let mut leases = Vec::new();
        // A timer can add tasks to a queue that the poll has already found empty.
        let mut has_fired = false;
        while let Some(step) = self.steps.pop_front() {
            let Step::Start(lease) = step else {
                let changes = self.changes;
                self.follow_background_step(&step);
                has_fired |= matches!(step, Step::Consider(_)) && self.changes > changes;
                continue;
            };
            let task = self.tasks.open.get(&lease.number).filter(|task| {
                queues.contains(&task.queue)
                    && request.key.as_ref().is_none_or(|key| *key == task.key)
                    && leases.len() < request.max as usize
            });
            let Some(task) = task.cloned() else {
                self.require(false, "tasks start only on request", lease);
                continue;
            };
            if let Some(left) = allowances.get_mut(&task.queue) {
                self.require(*left > 0, "a poll for one key leaves a place to the others", &task);
                *left = left.saturating_sub(1);
            }
            let own = [task.queue];
            for rival in self.rivals(request, if has_fired { &own } else { queues }) {
                self.check_precedence(&task, rival, request);
            }
            self.start(task, lease, request);
            leases.push(lease);
        }
        let owed = if self.has_small_steps() { 1 } else { request.max as usize };
        if leases.len() < owed && !has_fired {
            let rivals = self.rivals(request, queues).into_iter();
            let (yielded, left): (Vec<Task>, Vec<Task>) =
                rivals.partition(|task| self.may_yield(task, &allowances));
            self.count(PLACE_YIELDED, !yielded.is_empty());
            self.require(left.is_empty(), NOTHING_STARVES, left);
        }
        self.count_obstacles(queues, &request.worker);
        leases
    }

    /// Checks that `task` may start before `rival`, which could start too.
    fn check_precedence(&mut self, task: &Task, mut rival: Task, request: &LeaseRequest) {
        if rival.queue != task.queue {
            let last_served = |task: &Task| self.tasks.queues[&task.queue].last_served;
            let is_fair = request.key.is_some() || last_served(task) <= last_served(&rival);
            self.require(is_fair, "the tasks of a poll take turns", [task, &rival]);
        } else if rival.priority != task.priority {
            self.count(PRIORITY_DECIDED, true);
            let is_higher = task.priority > rival.priority;
            self.require(is_higher, "higher priorities start first", [task, &rival]);
        } else if rival.is_suspect != task.is_suspect {
            self.require(task.is_suspect, "a suspect goes first in its priority", [task, &rival]);
        } else if rival.key != task.key {
            self.count(KEYS_TOOK_TURNS, true);
            let is_first_time = rival.passed_by.insert(task.key.clone());
            self.require(is_first_time, "the keys of a queue take turns", [task, &rival]);
            self.tasks.store(rival);
        } else if let Phase::Ready { sequence } = task.phase
            && let Phase::Ready { sequence: other } = rival.phase
        {
            self.require(sequence <= other, "a key is first in, first out", [task, &rival]);
        }
    }

    fn start(&mut self, mut task: Task, lease: Lease, request: &LeaseRequest) {
        if let Some(obstacle) = self.obstacle(&task, &request.worker) {
            self.require(false, obstacle.rule(), &task);
        }
        let now_ms = self.now_ms;
        let due_ms = self.instances.get(&task.instance.key).and_then(|instance| instance.due_ms());
        self.require(due_ms.is_none_or(|it| it > now_ms), "timers precede a start", &task);
        self.require(
            !self.is_cancelled(task.item),
            "no item starts after its state is left",
            &task,
        );
        let is_new = self.granted.insert(lease.to_string());
        self.require(is_new, "a lease never repeats", lease);

        let sequence = self.tasks.next_sequence();
        let queue = self.tasks.queues.get_mut(&task.queue).expect("the queue is defined");
        if queue.limits().rate.is_some() {
            queue.starts.push(Start { time_ms: now_ms, key: task.key.clone(), has_lapsed: false });
        }
        if request.key.is_none() {
            queue.last_served = sequence;
        }
        let TaskSettings { lease_ms, timeout_ms, .. } = queue.settings;
        task.attempt += 1;
        task.has_had_lease = true;
        task.worker.clone_from(&request.worker);
        task.phase = Phase::Leased(LeaseTerms {
            lease,
            started_ms: now_ms,
            lease_ms,
            expires_ms: now_ms + lease_ms,
            is_renewed_late: false,
            timeout_at_ms: now_ms + timeout_ms,
        });
        self.tasks.store(task.clone());
        for other in self.tasks.open.values_mut() {
            if other.queue == task.queue && other.key == task.key {
                other.passed_by.clear();
            }
        }
    }

    fn count_obstacles(&mut self, queues: &[QueueName], worker: &str) {
        let tasks = queues.iter().flat_map(|name| self.tasks.of_queue(*name));
        let obstacles: Vec<Obstacle> =
            tasks.filter_map(|task| self.obstacle(task, worker)).collect();
        self.count(HELD_AS_SUSPECT, obstacles.contains(&Obstacle::OtherSuspect));
        self.count(HELD_BY_PAUSE, obstacles.contains(&Obstacle::Paused));
        self.count(HELD_BY_ORDER, obstacles.contains(&Obstacle::Order));
        self.count(HELD_BY_CONCURRENCY, obstacles.contains(&Obstacle::Concurrency));
        self.count(HELD_BY_RATE, obstacles.contains(&Obstacle::Rate));
    }

    /// Checks what the registry tells the polls that wait. They sleep until it has something
    /// `startable`, so it must say so, or ask for another wake entry immediately.
    pub(in crate::model) fn check_startable(&mut self, startable: &[QueueName]) {
        for name in self.queues().collect::<Vec<_>>() {
            if startable.contains(&name) {
                let obstacles: Option<Vec<Obstacle>> =
                    self.tasks.of_queue(name).map(|task| self.obstacle(task, WORKERS[0])).collect();
                if let Some(obstacles) = obstacles {
                    // The registry most likely means the task that has passed the most checks.
                    let obstacle = obstacles.into_iter().max().unwrap_or(Obstacle::NotReady);
                    self.require(false, obstacle.rule(), name);
                }
            } else if !self.has_backlog {
                let missed =
                    self.tasks.of_queue(name).find(|it| self.is_available(it, WORKERS[0])).cloned();
                self.require(missed.is_none(), NOTHING_STARVES, missed);
            }
        }
    }

    /// Follows the steps of a wake entry, and checks that it has ended the leases and delays that
    /// were due.
    ///
    /// A step first fires those timers of its instance that the entry has left over. They may cancel
    /// a task after the cancelling ones have had their turn. The next entry ends that task's lease.
    pub(in crate::model) fn follow_expiries(&mut self) {
        let active = self.tasks.open.values().filter(|task| !task.is_cancelled);
        let was_active: BTreeSet<u64> = active.map(|task| task.id.number).collect();
        self.follow_remaining_steps();
        let is_newly_cancelled =
            |task: &Task| task.is_cancelled && was_active.contains(&task.id.number);
        let owed = self.tasks.open.values().filter(|task| !is_newly_cancelled(task));
        let overdue_ms = owed.filter_map(Task::due_ms).find(|due_ms| *due_ms <= self.now_ms);
        let is_excused = self.has_small_steps() || !self.has_budget_left();
        self.require(overdue_ms.is_none() || is_excused, NOTHING_STARVES, overdue_ms);
    }
}
