//! Checks flow control as workers see it: a poll keeps the limits and the order of a queue, and
//! starves no key.
//!
//! The checks do not predict which task starts. They judge the leases that a poll has received, by
//! the tasks that its queues have listed before and after it.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::task::{Task, TaskQueue, TaskStatus};
use quorate_machine::task::{LeaseRequest, Operation, TaskCommand, TaskReply};
use quorate_machine::{Command, Registry, Reply, View};
use quorate_replica::state_machine::StateMachine;
use quorate_sim::check::Violation;

use crate::abstentions::{Excuse, Subject, Tally};

const CONCURRENCY: &str = "tasks keep their concurrency limits";
const RATE: &str = "tasks keep their rate limits";
const ORDERED: &str = "ordered tasks run one after another";
const PRIORITY: &str = "higher priorities start first";
const TURNS: &str = "the keys of a queue take turns";
const YIELDS: &str = "a poll for one key leaves a place to the others";
const NOT_STARVED: &str = "no task is starved";

type Key = Option<String>;

/// What the workers remember of each queue, by machine and task name.
#[derive(Debug, Default)]
pub(crate) struct Flow {
    histories: BTreeMap<(String, String), History>,
    log_ms: u64,
}

#[derive(Debug, Default)]
struct History {
    last_start_ms: Option<u64>,
    /// The starts within the window of the rate, since the limits may last have changed.
    starts: Vec<(u64, Key)>,
    /// For each key, the number of its next task, and the keys that have started before that.
    passed: BTreeMap<Key, (u64, BTreeSet<Key>)>,
}

/// A queue and its open tasks, as a client lists them.
#[derive(Debug)]
pub(crate) struct Queue {
    settings: TaskQueue,
    tasks: Vec<Task>,
    /// Before a poll, the next task of each key for which a worker would get one.
    offered: Vec<Task>,
    /// Whether a purge may hide the key of a task, which then seems to have none.
    has_hidden_keys: bool,
}

fn poll_of(command: &Command) -> Option<(&str, &LeaseRequest, bool)> {
    let Command::Task(TaskCommand { machine, operation: Operation::Poll { reports, request } }) =
        command
    else {
        return None;
    };
    Some((machine, request.as_ref()?, !reports.is_empty()))
}

fn is_within(count: usize, limit: Option<u32>) -> bool {
    limit.is_none_or(|max| count <= max as usize)
}

/// Fills in the keys that a purge hides from a list, but not from the worker that has the lease.
/// Returns whether all keys are then known.
fn reveal_keys(view: &View, machine: &str, tasks: &mut [Task]) -> bool {
    let mut are_known = true;
    for task in tasks.iter_mut().filter(|it| it.key.is_none()) {
        match view.leased_tasks(machine, task.lease.as_slice(), 0).into_iter().flatten().next() {
            Some(leased) => task.key = leased.key,
            None => are_known &= view.task(machine, task.id).is_ok_and(|it| it.input.is_some()),
        }
    }
    are_known
}

impl Queue {
    fn read_all(view: &View, machine: &str, request: &LeaseRequest) -> Vec<Queue> {
        let queues = view.task_queues(machine).into_iter().flatten();
        let read = |settings: TaskQueue| {
            let mut tasks: Vec<Task> = crate::all_pages(|cursor| {
                let page =
                    view.list_tasks(machine, Some(&settings.task), None, 1_000, cursor).ok()?;
                Some((page.tasks, page.cursor))
            });
            let has_hidden_keys = view.purge_count() > 0 && !reveal_keys(view, machine, &mut tasks);
            Queue { settings, tasks, offered: Vec::new(), has_hidden_keys }
        };
        queues.filter(|it| request.tasks.contains(&it.task)).map(read).collect()
    }

    fn of_key<'a>(&'a self, key: &'a Key) -> impl Iterator<Item = &'a Task> {
        self.tasks.iter().filter(move |it| it.key == *key)
    }

    fn leases(&self) -> usize {
        self.tasks.iter().filter(|it| it.lease.is_some()).count()
    }

    /// Whether the queue and the key are within their limits with `more` further leases.
    fn has_room(&self, key: &Key, more: usize) -> bool {
        let own = self.of_key(key).filter(|it| it.lease.is_some()).count();
        self.settings.limits.concurrency.is_none_or(|it| {
            is_within(self.leases() + more, it.max) && is_within(own + more, it.per_key)
        })
    }

    /// Whether no other task of its key is older than `task`, or has a lease.
    fn is_first(&self, task: &Task) -> bool {
        self.of_key(&task.key)
            .all(|it| it.id == task.id || (it.id.number > task.id.number && it.lease.is_none()))
    }

    /// The ready task of each key that is next in line. Suspects have a line of their own, because
    /// only some workers may take one.
    fn heads(&self) -> Vec<&Task> {
        let mut heads: BTreeMap<&Key, &Task> = BTreeMap::new();
        for task in self.tasks.iter().filter(|it| it.status == TaskStatus::Ready && !it.suspect) {
            if (!self.settings.ordered || self.is_first(task))
                && heads.get(&task.key).is_none_or(|it| it.priority < task.priority)
            {
                heads.insert(&task.key, task);
            }
        }
        heads.into_values().collect()
    }

    /// Checks the limits of the whole queue after a poll that has started `task`.
    fn check_limits(&self, task: &Task) -> Result<(), Violation> {
        ensure!(
            !self.settings.paused,
            "a paused queue starts no task",
            "one has started: {task:?}"
        );
        let max = self.settings.limits.concurrency.and_then(|it| it.max);
        ensure!(is_within(self.leases(), max), CONCURRENCY, "too many run: {task:?} in {self:?}");
        Ok(())
    }

    /// Checks the limit and the order of the key of `task`, which a poll has started.
    fn check_key(&self, task: &Task) -> Result<(), Violation> {
        ensure!(self.has_room(&task.key, 0), CONCURRENCY, "too many run: {task:?} in {self:?}");
        ensure!(
            !self.settings.ordered || self.is_first(task),
            ORDERED,
            "a task has overtaken another: {task:?} in {self:?}"
        );
        Ok(())
    }

    /// Checks the queue before a poll for one key, which also has reports and has started `count`
    /// tasks. Such a poll overtakes those that wait, so it must leave them a free slot, and the
    /// slots that its reports free.
    fn check_yields(&self, count: usize) -> Result<(), Violation> {
        let limits = &self.settings.limits;
        ensure!(
            is_within(self.leases() + count + 1, limits.concurrency.and_then(|it| it.max))
                && is_within(count + 1, limits.rate.and_then(|it| it.max)),
            YIELDS,
            "it has taken the last one: {count} from {self:?}"
        );
        Ok(())
    }
}

impl History {
    fn check_rate(&mut self, queue: &Queue, task: &Task, now_ms: u64) -> Result<(), Violation> {
        self.last_start_ms = Some(now_ms);
        let Some(rate) = queue.settings.limits.rate else { return Ok(()) };
        self.starts.retain(|(time_ms, _)| now_ms - time_ms < rate.per_ms);
        self.starts.push((now_ms, task.key.clone()));
        let own = self.starts.iter().filter(|(_, key)| *key == task.key).count();
        ensure!(
            is_within(self.starts.len(), rate.max) && is_within(own, rate.per_key),
            RATE,
            "too many have started: {:?} in {queue:?}",
            self.starts
        );
        Ok(())
    }

    /// Checks that `task` may start while `rival`, of another key, could have started too.
    fn check_precedence(&mut self, task: &Task, rival: &Task) -> Result<(), Violation> {
        ensure!(task.priority >= rival.priority, PRIORITY, "one is passed: {rival:?} by {task:?}");
        if task.priority > rival.priority || task.suspect {
            return Ok(());
        }
        let (number, keys) = self.passed.entry(rival.key.clone()).or_default();
        if std::mem::replace(number, rival.id.number) != rival.id.number {
            keys.clear();
        }
        ensure!(keys.insert(task.key.clone()), TURNS, "one is passed twice: {rival:?} by {task:?}");
        Ok(())
    }
}

impl Flow {
    fn history(&mut self, queue: &Queue) -> &mut History {
        let TaskQueue { machine, task, .. } = &queue.settings;
        self.histories.entry((machine.clone(), task.clone())).or_default()
    }

    /// Returns the queues that a command polls. Checks that they offer each task that no limit
    /// holds back, unless background work is due. A waiting poll sleeps until they do.
    pub(crate) fn before_command(
        &mut self,
        registry: &Registry,
        log_ms: u64,
        command: &Command,
        tally: &mut Tally,
    ) -> Result<Vec<Queue>, Violation> {
        let now_ms = registry.time_at(log_ms);
        // After a restore has set the time back, the windows continue from the new time.
        if log_ms < std::mem::replace(&mut self.log_ms, log_ms) {
            for history in self.histories.values_mut() {
                *history = History { last_start_ms: Some(now_ms), ..History::default() };
            }
        }
        let Some((machine, request, _)) = poll_of(command) else { return Ok(Vec::new()) };
        let is_idle = registry.wake_at_ms().is_none_or(|at_ms| at_ms > log_ms)
            && !registry.is_paused()
            && !registry.suspended_machines().iter().any(|it| it == machine);
        let mut queues = Queue::read_all(registry, machine, request);
        for queue in &mut queues {
            let window = queue.settings.limits.rate.zip(self.history(queue).last_start_ms);
            let is_open = !queue.settings.paused
                && window
                    .is_none_or(|(rate, start_ms)| now_ms.saturating_sub(start_ms) >= rate.per_ms);
            let mut offered = Vec::new();
            for task in queue.heads() {
                tally.offer(Subject::Flow, 1);
                let tasks = vec![task.task.clone()];
                let key = Some(task.key.clone().unwrap_or_default());
                let own = LeaseRequest { worker: request.worker.clone(), tasks, max: 1, key };
                let is_offered = registry.startable_tasks(machine, &own).is_ok_and(|it| it > 0);
                ensure!(
                    is_offered
                        || !(is_idle && is_open && queue.has_room(&task.key, 1))
                        || tally.excuses(Excuse::KeyHiddenByPurge, queue.has_hidden_keys),
                    NOT_STARVED,
                    "a ready task is not offered: {task:?} in {queue:?} at {now_ms}"
                );
                offered.extend(is_offered.then(|| task.clone()));
            }
            queue.offered = offered;
        }
        Ok(queues)
    }

    /// Checks the leases in `reply`. `before` is the result of [`Flow::before_command`].
    pub(crate) fn after_command(
        &mut self,
        view: &View,
        before: &[Queue],
        command: &Command,
        reply: &Reply,
        tally: &mut Tally,
    ) -> Result<(), Violation> {
        // The limits may have changed, and the registry need not remember more than they needed.
        if matches!(reply, Reply::Defined(_) | Reply::Task(TaskReply::Done)) {
            for history in self.histories.values_mut() {
                *history = History { last_start_ms: history.last_start_ms, ..History::default() };
            }
        }
        let (Some((machine, request, has_reports)), Reply::Task(TaskReply::Polled { leases, .. })) =
            (poll_of(command), reply)
        else {
            return Ok(());
        };
        if leases.is_empty() {
            return Ok(());
        }
        let now_ms = view.time_at(self.log_ms);
        for queue in &Queue::read_all(view, machine, request) {
            let leased = |lease| queue.tasks.iter().find(|it| it.lease == Some(lease));
            let started: Vec<_> = leases.iter().copied().filter_map(leased).collect();
            let earlier = before.iter().find(|it| it.settings.task == queue.settings.task);
            if has_reports && request.key.is_some() && !started.is_empty() {
                earlier.iter().try_for_each(|it| it.check_yields(started.len()))?;
            }
            // The reports of the poll may have cancelled a task.
            let mut rivals: Vec<_> = earlier.iter().flat_map(|it| &it.offered).collect();
            rivals.retain(|it| {
                request.key.is_none() && queue.tasks.iter().any(|open| open.id == it.id)
            });
            let has_hidden_keys =
                queue.has_hidden_keys || earlier.is_some_and(|it| it.has_hidden_keys);
            let history = self.history(queue);
            for task in started {
                queue.check_limits(task)?;
                history.check_rate(queue, task, now_ms)?;
                history.passed.remove(&task.key);
                rivals.retain(|it| it.key != task.key);
                let verdict = queue.check_key(task).and_then(|()| {
                    rivals.iter().try_for_each(|rival| history.check_precedence(task, rival))
                });
                tally.offer(Subject::Flow, 1);
                if verdict.is_err() && !tally.excuses(Excuse::KeyHiddenByPurge, has_hidden_keys) {
                    return verdict;
                }
            }
        }
        Ok(())
    }
}
