//! Read-only queries about tasks. They return the types of the HTTP API.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_api::task::{self as api, Lease, LeasedTask, TaskId, TaskList, TaskQueue, TaskStatus};
use quorate_definition::task::MAX_KEY_BYTES;
use quorate_definition::{Definition, did_you_mean};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::command::LeaseRequest;
use super::keys::{Lane, Part, Position, QueueId};
use super::queue::Queue;
use super::record::{Phase, Task};
use super::{TaskReader, keys};
use crate::catalog::Machine;
use crate::error::{MAX_SUGGESTION_CANDIDATES, PAGE_BYTES, QueryError, reading};
use crate::events::Attempt;
use crate::storage::broken_invariant;
use crate::storage::key::{last_number, second_last_number};

/// The maximum nesting depth of task progress and output that queries return. JSON parsers limit
/// depth, so one deeper value would keep a client from parsing the whole response.
const MAX_SHOWN_DEPTH: usize = 64;
/// The order in which tasks are listed: those that may need attention come before the backlog.
const LISTED_STATUSES: [TaskStatus; 5] = [
    TaskStatus::Failed,
    TaskStatus::Cancelling,
    TaskStatus::Running,
    TaskStatus::Scheduled,
    TaskStatus::Ready,
];

/// A task key's round-robin position among the keys that wait for a slot. Earlier ones sort first.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Turn {
    /// Whether a different task key is first in the queue's rotation, even if no worker polls it.
    pub is_behind: bool,
    position: Position,
}

/// A pagination cursor for the list of tasks.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
struct ListCursor {
    /// The task status at which the listing resumes, as an index into [`LISTED_STATUSES`].
    status: u64,
    queue: QueueId,
    rank: u64,
    number: u64,
}

impl ListCursor {
    fn read(text: &str) -> Option<ListCursor> {
        let numbers: Option<Vec<u64>> = text.splitn(4, '-').map(|it| it.parse().ok()).collect();
        let [status, queue, rank, number] = numbers?.try_into().ok()?;
        Some(ListCursor { status, queue, rank, number })
    }

    fn write(self) -> String {
        format!("{}-{}-{}-{}", self.status, self.queue, self.rank, self.number)
    }
}

impl TaskReader<'_> {
    pub(crate) fn turn(
        &self,
        machine: &str,
        request: &LeaseRequest,
    ) -> Result<Option<Turn>, QueryError> {
        let Some(key) = request.key.as_deref().filter(|key| key.len() <= MAX_KEY_BYTES) else {
            return Ok(None);
        };
        let turn_in = |task: &String| {
            let id = self.tasks.find(machine, task).ok()?;
            let queue = self.tasks.queue(id);
            let is_shared = queue.free_slots() < u64::MAX;
            if !is_shared || queue.capacity() == 0 {
                return None;
            }
            let (position, _) = self.rotation_front(id, Lane::Regular, Some(key), 1).pop()?;
            let (first, _) = self.rotation_front(id, Lane::Regular, None, 1).pop()?;
            Some(Turn { is_behind: position != first, position })
        };
        reading(|| Ok(request.tasks.iter().filter_map(turn_in).min()))
    }

    pub(crate) fn startable_tasks(
        &self,
        machine: &Machine,
        request: &LeaseRequest,
    ) -> Result<u32, QueryError> {
        let queues = self.tasks.find_any(machine.name(), &request.tasks);
        let queues = queues.map_err(|_| task_not_found(machine, &request.tasks[0]))?;
        let key = request.key.as_deref();
        if key.is_some_and(|key| key.len() > MAX_KEY_BYTES) {
            return Ok(0);
        }
        reading(|| {
            let mut found = 0;
            let mut has_suspect = false;
            for id in queues {
                let wanted = at_most(self.tasks.queue(id).capacity(), request.max - found);
                let regular = self.startable_in(id, key, wanted);
                found += regular;
                if !has_suspect && regular < wanted && self.can_add_suspect(id, request) {
                    has_suspect = true;
                    found += 1;
                }
            }
            Ok(found)
        })
    }

    /// Whether `request` could start a suspect in addition to the regular tasks of the same key.
    fn can_add_suspect(&self, id: QueueId, request: &LeaseRequest) -> bool {
        if !self.has_suspect_for(id, &request.worker) {
            return false;
        }
        let first = self.rotation_front(id, Lane::Suspects, request.key.as_deref(), 1).pop();
        let Some((_, key)) = first else { return false };
        let Some(mut state) = self.key_state(id, &key) else { return false };
        let queue = self.tasks.queue(id);
        self.candidate(id, Lane::Suspects, &key, &mut state).is_some()
            && (queue.settings.ordered
                || state.capacity(queue, Lane::Regular) < state.free_slots(queue))
    }

    pub(crate) fn machine_has_suspect_for(
        &self,
        machine: &str,
        worker: &str,
    ) -> Result<bool, QueryError> {
        reading(|| {
            Ok(self.tasks.of_machine(machine).any(|(id, _)| self.has_suspect_for(id, worker)))
        })
    }

    fn startable_in(&self, id: QueueId, only: Option<&str>, max: u32) -> u32 {
        let mut found = 0;
        for (_, key) in self.rotation_front(id, Lane::Regular, only, max as usize) {
            if found == max {
                break;
            }
            if let Some(mut state) = self.key_state(id, &key)
                && self.candidate(id, Lane::Regular, &key, &mut state).is_some()
            {
                found += at_most(state.capacity(self.tasks.queue(id), Lane::Regular), max - found);
            }
        }
        found
    }

    pub(crate) fn leased_tasks<I: DeserializeOwned>(
        &self,
        machine: &str,
        leases: &[Lease],
        now_ms: u64,
    ) -> Result<Vec<LeasedTask<I>>, QueryError> {
        let now_ms = self.tasks.lease_time_at(now_ms);
        let describe = |lease: &Lease| {
            let task = self.held_task(machine, *lease)?;
            let terms = task.terms()?;
            let queue = self.tasks.queue(task.queue);
            Some(LeasedTask {
                id: task.id(),
                task: queue.name.to_string(),
                instance: task.instance.to_string(),
                key: shown_key(&task),
                input: self.input_of(&task)?,
                version: task.declaration.version,
                attempt: task.attempt,
                max_attempts: queue.settings.retry.attempts.max(task.attempt),
                lease: *lease,
                lease_ms: terms.lease_ms,
                expires_in_ms: self.tasks.lease_end_ms(task.queue, terms).saturating_sub(now_ms),
                timeout_ms: terms.timeout_at_ms.saturating_sub(now_ms),
                progress: self.json_part(&task, Part::Progress),
                traceparent: task.trace.map(|trace| trace.to_string()),
            })
        };
        reading(|| Ok(leases.iter().filter_map(describe).collect()))
    }

    pub(crate) fn cancelled_leases(
        &self,
        machine: &str,
        worker: &str,
    ) -> Result<Vec<Lease>, QueryError> {
        if worker.len() > api::MAX_WORKER_BYTES {
            return Ok(Vec::new());
        }
        let queues = self.tasks.of_machine(machine).filter(|(_, it)| it.counts.cancelling > 0);
        let entries = queues.flat_map(|(id, _)| self.storage.scan(&keys::by_worker(id, worker)));
        let leases = entries.filter_map(|(it, _)| self.indexed_task(last_number(&it)).lease());
        reading(|| Ok(leases.take(api::MAX_RENEWALS).collect()))
    }

    pub(crate) fn task(&self, machine: &str, id: TaskId) -> Result<api::Task, QueryError> {
        reading(|| {
            let task = self.task_of(machine, id.number).filter(|task| task.id() == id);
            let task = task.ok_or_else(|| QueryError::TaskNotFound {
                machine: machine.to_owned(),
                task: id.to_string(),
                suggestion: None,
            })?;
            let mut described = self.describe_task(&task);
            described.input = self.input_of(&task);
            Ok(described)
        })
    }

    pub(crate) fn list_tasks(
        &self,
        machine: &Machine,
        task: Option<&str>,
        status: Option<TaskStatus>,
        limit: usize,
        cursor: Option<&str>,
    ) -> Result<TaskList, QueryError> {
        let queues: BTreeSet<QueueId> = match task {
            Some(task) => [self.queue_named(machine, task)?].into(),
            None => self.tasks.of_machine(machine.name()).map(|(id, _)| id).collect(),
        };
        let from = cursor.map_or(Some(ListCursor::default()), ListCursor::read);
        let from = from.ok_or(QueryError::InvalidCursor)?;
        reading(|| {
            let mut tasks = Vec::new();
            let mut bytes = 0;
            for position in self.listed(&queues, status, from) {
                if tasks.len() >= limit.max(1) || bytes >= PAGE_BYTES {
                    return Ok(TaskList { tasks, cursor: Some(position.write()) });
                }
                let task = self.indexed_task(position.number);
                bytes += task.part_bytes.iter().sum::<usize>() - task.bytes_of(Part::Input);
                tasks.push(self.describe_task(&task));
            }
            Ok(TaskList { tasks, cursor: None })
        })
    }

    fn listed(
        &self,
        queues: &BTreeSet<QueueId>,
        only: Option<TaskStatus>,
        from: ListCursor,
    ) -> impl Iterator<Item = ListCursor> {
        let mut ranges = Vec::new();
        for (index, status) in (0..).zip(LISTED_STATUSES) {
            for &queue in queues.iter().filter(|_| only.is_none_or(|only| only == status)) {
                let start = ListCursor { status: index, queue, rank: 0, number: 0 }.max(from);
                let is_passed = start.status != index || start.queue != queue;
                if !is_passed && self.tasks.queue(queue).counts.get(status) > 0 {
                    ranges.push((keys::status(queue, status), start));
                }
            }
        }
        ranges.into_iter().flat_map(|(prefix, start)| {
            let first = prefix.clone().number(start.rank).number(start.number);
            self.storage.scan_from(&prefix, &first).map(move |(entry, _)| ListCursor {
                rank: second_last_number(&entry),
                number: last_number(&entry),
                ..start
            })
        })
    }

    pub(crate) fn task_queues<'a>(
        &self,
        machine: &str,
        versions: impl Iterator<Item = &'a Arc<Definition>>,
    ) -> Result<Vec<TaskQueue>, QueryError> {
        let in_use: BTreeSet<&str> =
            versions.flat_map(|it| it.tasks()).map(|it| &*it.name).collect();
        let queues = self.tasks.of_machine(machine);
        let shown = queues.filter(|(_, it)| in_use.contains(&*it.name) || !it.states.is_empty());
        reading(|| Ok(shown.map(|(id, queue)| self.describe_queue(id, queue)).collect()))
    }

    fn describe_queue(&self, id: QueueId, queue: &Queue) -> TaskQueue {
        let wait = queue.statistics.wait_ms.describe();
        let mut ready = self.storage.scan(&keys::status(id, TaskStatus::Ready));
        let oldest = if queue.counts.ready > 0 { ready.next() } else { None };
        TaskQueue {
            machine: queue.machine.to_string(),
            task: queue.name.to_string(),
            paused: queue.is_paused,
            machine_paused: self.tasks.is_machine_paused(&queue.machine),
            has_suspects: queue.eligible_keys[Lane::Suspects] > 0,
            ordered: queue.settings.ordered,
            limits: queue.limits().into(),
            overrides: queue.overrides.into(),
            counts: queue.counts,
            states: queue.states.iter().map(|(path, counts)| (path.to_string(), *counts)).collect(),
            oldest_ready_ms: oldest.map(|(it, _)| self.tasks.log_time(second_last_number(&it))),
            started: wait.count,
            completed: queue.statistics.completed,
            failed_attempts: queue.statistics.failed_attempts,
            wait,
            run: queue.statistics.run_ms.describe(),
            workers: 0,
        }
    }

    pub(crate) fn describe_task(&self, task: &Task) -> api::Task {
        let tasks = self.tasks;
        let queue = tasks.queue(task.queue);
        let terms = task.terms();
        api::Task {
            id: task.id(),
            task: queue.name.to_string(),
            instance: task.instance.to_string(),
            state: task.state.to_string(),
            status: task.phase.status(),
            suspect: task.is_suspect,
            key: shown_key(task),
            priority: task.priority,
            version: task.declaration.version,
            attempt: task.attempt,
            max_attempts: queue.settings.retry.attempts.max(task.attempt),
            created_ms: tasks.log_time(task.created_ms),
            ready_ms: match task.phase {
                Phase::Scheduled { ready_ms } | Phase::Ready { ready_ms, .. } => {
                    Some(tasks.log_time(ready_ms))
                }
                Phase::Running(_) | Phase::Failed { .. } | Phase::Cancelling(_) => None,
            },
            worker: terms.map(|terms| terms.worker.to_string()),
            lease: task.lease(),
            started_ms: terms.map(|terms| tasks.log_time(terms.started_ms)),
            lease_expires_ms: terms.map(|terms| {
                tasks.log_time(tasks.task_time(tasks.lease_end_ms(task.queue, terms)))
            }),
            progress: self.json_part(task, Part::Progress),
            error: self.last_failure(task).map(Into::into),
            output: self.json_part(task, Part::Output),
            input: None,
            attempts: self.recent_attempts(task).iter().map(Attempt::describe).collect(),
        }
    }

    fn input_of<I: DeserializeOwned>(&self, task: &Task) -> Option<I> {
        let input = serde_json::from_slice(&self.read_part(task, Part::Input)?);
        Some(input.unwrap_or_else(|_| broken_invariant("invalid input of a task")))
    }

    /// Parses a task's progress or output, which is stored as the worker sent it. Returns `None` if
    /// it is missing, is invalid JSON, or is nested too deeply.
    fn json_part(&self, task: &Task, part: Part) -> Option<Value> {
        let value = serde_json::from_slice(&self.read_part(task, part)?).ok()?;
        (depth(&value) <= MAX_SHOWN_DEPTH).then_some(value)
    }

    fn queue_named(&self, machine: &Machine, task: &str) -> Result<QueueId, QueryError> {
        self.tasks.find(machine.name(), task).map_err(|_| task_not_found(machine, task))
    }
}

fn task_not_found(machine: &Machine, task: &str) -> QueryError {
    let names = machine.latest().tasks().iter().take(MAX_SUGGESTION_CANDIDATES).map(|it| &*it.name);
    QueryError::TaskNotFound {
        machine: machine.name().to_owned(),
        task: task.to_owned(),
        suggestion: did_you_mean(task, names).map(str::to_owned),
    }
}

fn shown_key(task: &Task) -> Option<String> {
    (!task.key.is_empty()).then(|| task.key.to_string())
}

fn at_most(count: u64, max: u32) -> u32 {
    u32::try_from(count).map_or(max, |count| count.min(max))
}

fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(members) => 1 + members.values().map(depth).max().unwrap_or(0),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => 0,
    }
}
