//! Leases ready tasks to the workers that poll for them, which starts an attempt of each.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_api::task::Lease;

use super::command::LeaseRequest;
use super::keys::{Lane, Part, Position, QueueId};
use super::queue::Tasks;
use super::record::{LeaseTerms, Phase, Task};
use super::rotation::{KeyState, KeyWriter};
use super::{TaskReader, TaskWriter};
use crate::error::PAGE_BYTES;

/// A poll's cached view of one queue. Seeks dominate the cost of starting a task, so the poll reads
/// the first entries of the queue's rotation once, and keeps that copy up to date.
struct Source {
    queue: QueueId,
    /// The sequence number of the last task start in this queue. The poll serves the queue with the
    /// lowest number next.
    last_start: u64,
    front: BTreeMap<Position, Arc<str>>,
    /// How many more tasks can start before the cached keys in `front` must be read again.
    starts_left: usize,
    /// The queue's change counter when `front` was last updated. A mismatch means `front` is stale.
    changed: u64,
    /// How many more tasks the poll may start from this queue, even if it has more free slots.
    allowance: u64,
}

/// A poll that is starting tasks.
pub(crate) struct Poll<'a> {
    request: &'a LeaseRequest,
    worker: Arc<str>,
    epoch: u64,
    sources: Vec<Source>,
    leases: Vec<Lease>,
    /// The total size of the inputs and progress of the tasks that the poll has started, in bytes.
    bytes: usize,
}

/// The queue and the key in which a poll has found its next task.
pub(crate) struct TaskLocation {
    /// The index of the task's queue in `Poll::sources`.
    source: usize,
    key_state: KeyState,
}

impl Poll<'_> {
    pub(crate) fn is_full(&self) -> bool {
        self.leases.len() == self.request.max as usize || self.bytes >= PAGE_BYTES
    }

    /// Excludes the queue of `location` from the rest of this poll.
    pub(crate) fn skip_queue(&mut self, location: &TaskLocation) {
        self.sources.remove(location.source);
    }

    pub(crate) fn into_leases(self) -> Vec<Lease> {
        self.leases
    }
}

impl Tasks {
    /// The number of further starts that the queue-wide concurrency and rate limits allow.
    pub(crate) fn free_slots(&self, id: QueueId) -> u64 {
        self.queue(id).free_slots()
    }
}

impl TaskWriter<'_> {
    /// Finds the task that a poll should start next.
    pub(crate) fn next_task(&mut self, poll: &mut Poll<'_>) -> Option<(Task, TaskLocation)> {
        loop {
            let source =
                (0..poll.sources.len()).min_by_key(|index| poll.sources[*index].last_start)?;
            let id = poll.sources[source].queue;
            let Some((lane, key)) = self.read().next_key(poll, source) else {
                poll.sources.remove(source);
                continue;
            };
            if let Some(mut key_state) = self.read().key_state(id, &key)
                && let Some(candidate) = self.read().candidate(id, lane, &key, &mut key_state)
            {
                return Some((
                    self.read().indexed_task(candidate.number),
                    TaskLocation { source, key_state },
                ));
            }
            // The task key is no longer eligible, because limits have changed. Update the rotation.
            KeyWriter::new(self.reborrow(), id, &key).finish();
            poll.sources[source].changed = self.tasks.queue(id).changed;
            if self.meter.is_exhausted() {
                return None;
            }
        }
    }

    /// Starts the task that [`next_task`](Self::next_task) has found, unless its queue has changed
    /// since.
    pub(crate) fn start(&mut self, poll: &mut Poll<'_>, ready: &Task, location: TaskLocation) {
        let running = self.read().with_new_lease(ready, poll);
        let source = &mut poll.sources[location.source];
        if self.tasks.queue(source.queue).changed != source.changed {
            return;
        }
        let position =
            self.write_task_of_key(Some(ready), Some(&running), Some(location.key_state));
        source.front.extend(position.map(|position| (position, Arc::clone(&ready.key))));
        source.allowance -= 1;

        let wait_ms = self.tasks.now_ms().saturating_sub(ready.phase.rank());
        let queue = self.tasks.queue_mut(source.queue);
        let is_only_lease = queue.counts.running + queue.counts.cancelling == 1;
        if is_only_lease || queue.settings.lease_ms < queue.shortest_lease_ms {
            queue.shortest_lease_ms = queue.settings.lease_ms;
        }
        queue.statistics.wait_ms.record(wait_ms);
        source.changed = queue.changed;
        source.last_start = queue.changed;
        // A poll for a single key does not advance the queue's round-robin position, because that
        // would starve the queue's other keys.
        if poll.request.key.is_none() {
            queue.last_start = source.last_start;
        }

        poll.leases.push(running.lease().expect("it was just granted"));
        poll.bytes += running.bytes_of(Part::Input) + running.bytes_of(Part::Progress);
    }
}

impl TaskReader<'_> {
    /// Creates the state of a poll. `allowances` limits how many tasks it may start per queue.
    pub(crate) fn begin_poll<'a>(
        &self,
        request: &'a LeaseRequest,
        allowances: &BTreeMap<QueueId, u64>,
        epoch: u64,
    ) -> Poll<'a> {
        let source = |(&queue, &allowance): (&QueueId, &u64)| {
            let last_start = match &request.key {
                Some(key) => self.key_state(queue, key).map_or(0, |it| it.last_start),
                None => self.tasks.queue(queue).last_start,
            };
            Source {
                queue,
                last_start,
                front: BTreeMap::new(),
                starts_left: 0,
                changed: 0,
                allowance,
            }
        };
        Poll {
            request,
            worker: request.worker.as_str().into(),
            epoch,
            sources: allowances.iter().map(source).collect(),
            leases: Vec::new(),
            bytes: 0,
        }
    }

    /// Pops the next task key in round-robin order from the queue at `poll.sources[source]`.
    fn next_key(&self, poll: &mut Poll<'_>, source: usize) -> Option<(Lane, Arc<str>)> {
        let share = (poll.request.max as usize - poll.leases.len()).div_ceil(poll.sources.len());
        let source = &mut poll.sources[source];
        let queue = self.tasks.queue(source.queue);
        let capacity = queue.capacity().min(source.allowance);
        if capacity == 0 {
            return None;
        }
        let only = poll.request.key.as_deref();
        if source.starts_left == 0 || source.changed != queue.changed {
            source.starts_left = share.min(usize::try_from(capacity).unwrap_or(usize::MAX));
            source.changed = queue.changed;
            let front = self.rotation_front(source.queue, Lane::Regular, only, source.starts_left);
            source.front = front.into_iter().collect();
        }
        // Prefer a suspect to regular tasks of the same priority, since few polls can accept one.
        if self.has_suspect_for(source.queue, &poll.worker)
            && let Some((position, key)) =
                self.rotation_front(source.queue, Lane::Suspects, only, 1).pop()
            && source.front.keys().next().is_none_or(|first| position.priority <= first.priority)
        {
            // Discard the cached keys: starting the suspect may make its key ineligible.
            source.starts_left = 0;
            return Some((Lane::Suspects, key));
        }
        let (_, key) = source.front.pop_first()?;
        source.starts_left -= 1;
        Some((Lane::Regular, key))
    }

    fn with_new_lease(&self, task: &Task, poll: &Poll<'_>) -> Task {
        let settings = self.tasks.queue(task.queue).settings;
        let now_ms = self.tasks.lease_now_ms();
        let terms = LeaseTerms {
            worker: Arc::clone(&poll.worker),
            epoch: poll.epoch,
            started_ms: self.tasks.now_ms(),
            lease_ms: settings.lease_ms,
            expires_ms: now_ms.saturating_add(settings.lease_ms),
            timeout_at_ms: now_ms.saturating_add(settings.timeout_ms),
            is_renewed_late: false,
        };
        Task {
            attempt: task.attempt + 1,
            starts: task.starts.wrapping_add(1),
            phase: Phase::Running(terms),
            ..task.clone()
        }
    }
}
