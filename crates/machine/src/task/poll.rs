//! Starts attempts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_api::task::{Lease, ReportStatus};
use quorate_definition::meter::Meter;
use quorate_replica::state_machine::Context;

use super::command::{LeaseRequest, Report};
use super::keys::{Part, Position, QueueId};
use super::record::{Grant, Phase, Task};
use super::reply::TaskReply;
use super::rotation::KeyWriter;
use super::{Target, TaskReader, TaskStep, TaskWriter};
use crate::error::{PAGE_BYTES, Reason};

/// What a poll has read of one queue. A seek costs more than all else in a start, so the poll reads
/// the front of the rotation once, and keeps its copy up to date.
struct Source {
    queue: QueueId,
    /// When the queue last served a poll like this one. The one that has waited longest is next.
    last_start: u64,
    front: BTreeMap<Position, Arc<str>>,
    /// For how many more starts `front` is certain to begin as the rotation does.
    starts_left: usize,
    /// The queue's `changed` after the last start. Any other change makes the copy useless.
    changed: u64,
    /// How many more tasks the poll may start, even if the queue has room for more.
    allowance: u64,
}

/// What all starts of a poll have in common.
struct Poller<'a> {
    entry: &'a Context,
    cluster: u32,
    worker: Arc<str>,
    key: Option<&'a str>,
    meter: &'a Meter,
}

enum Step {
    /// `bytes` is what the task adds to the response.
    Started {
        lease: Lease,
        bytes: usize,
    },
    /// The first key could not start its task after all, and the rotation now reflects that.
    Skipped,
    /// The instance of the first task must catch up first.
    Busy,
    Empty,
}

impl TaskWriter<'_> {
    pub(super) fn poll(
        &mut self,
        entry: &Context,
        target: Target<'_>,
        reports: Vec<Report>,
        request: Option<&LeaseRequest>,
    ) -> Result<TaskReply, Reason> {
        // This comes first, because a rejected command must not have applied any report.
        let names = request.iter().flat_map(|request| &request.tasks);
        let queues = names.map(|name| self.tasks.find(target.machine, name));
        let queues = queues.collect::<Result<BTreeSet<QueueId>, Reason>>()?;

        // A poll for one key bypasses the rotation, and one with reports also bypasses the polls
        // that wait. It must leave them a place, and those that it frees, or their keys would
        // starve.
        let must_yield = !reports.is_empty() && request.is_some_and(|it| it.key.is_some());
        let allowance = |id: QueueId| {
            let free_places = self.tasks.queue(id).free_places();
            if must_yield { free_places.saturating_sub(1) } else { u64::MAX }
        };
        let allowances = queues.iter().map(|id| (*id, allowance(*id))).collect();

        let meter = Meter::new(self.db.limits().task_budget);
        let mut results = Vec::with_capacity(reports.len());
        for report in reports {
            if meter.is_exhausted() {
                results.push(ReportStatus::Unprocessed.into());
                continue;
            }
            results.push(self.report(entry, target, report, &meter));
        }
        // Both can make tasks ready, which this poll can then start.
        self.catch_up(entry, queues.iter().copied(), &meter);
        self.deliver_newly_stopped(entry, &meter);

        let leases = request.map(|it| self.start_tasks(entry, target.cluster, &allowances, it));
        let index = entry.entry.index.0;
        Ok(TaskReply::Polled { results, leases: leases.unwrap_or_default(), index })
    }

    fn start_tasks(
        &mut self,
        entry: &Context,
        cluster: u32,
        allowances: &BTreeMap<QueueId, u64>,
        request: &LeaseRequest,
    ) -> Vec<Lease> {
        let meter = &Meter::new(self.db.limits().task_budget);
        let worker = request.worker.as_str().into();
        let poller = Poller { entry, cluster, worker, key: request.key.as_deref(), meter };
        let mut sources: Vec<Source> = allowances
            .iter()
            .map(|(id, allowance)| self.read().source(*id, *allowance, &poller))
            .collect();
        let max = request.max as usize;
        let mut leases = Vec::new();
        let mut total_bytes = 0;
        while let Some(next) = (0..sources.len()).min_by_key(|index| sources[*index].last_start) {
            let share = (max - leases.len()).div_ceil(sources.len());
            match self.start_next(&mut sources[next], share, &poller) {
                Step::Started { lease, bytes } => {
                    total_bytes += bytes;
                    (self.on_step)(TaskStep::Start(lease));
                    leases.push(lease);
                }
                Step::Skipped => {}
                Step::Busy => drop(sources.remove(next)),
                Step::Empty => {
                    sources.remove(next);
                    continue;
                }
            }
            if leases.len() == max || total_bytes >= PAGE_BYTES || meter.is_exhausted() {
                break;
            }
        }
        leases
    }

    /// Starts the next task of a queue, from which the poll expects to start `share` more.
    fn start_next(&mut self, source: &mut Source, share: usize, poller: &Poller<'_>) -> Step {
        let Poller { entry, meter, .. } = *poller;
        let id = source.queue;
        let queue = self.tasks.queue(id);
        let capacity = queue.capacity(poller.cluster).min(source.allowance);
        let capacity = usize::try_from(capacity).unwrap_or(usize::MAX);
        if capacity == 0 {
            return Step::Empty;
        }
        if source.starts_left == 0 || source.changed != queue.changed {
            source.starts_left = share.min(capacity);
            source.changed = queue.changed;
            let front = self.read().rotation_front(id, poller.key, source.starts_left, meter);
            source.front = front.into_iter().collect();
        }
        let Some((_, key)) = source.front.pop_first() else { return Step::Empty };
        source.starts_left -= 1;

        // After a change of the limits, the rotation may hold a key that they no longer allow.
        let mut state = self.read().key_state(id, &key, meter);
        let candidate =
            state.as_mut().and_then(|state| self.read().candidate(id, &key, state, meter));
        let Some(candidate) = candidate else {
            KeyWriter::new(self.reborrow(), id, &key, meter).finish();
            source.changed = self.tasks.queue(id).changed;
            return Step::Skipped;
        };
        let ready = self.read().indexed_task(candidate.number, meter);
        let machine = &self.tasks.queue(id).machine;
        (self.on_step)(TaskStep::FireTimers { machine, id: &ready.instance });
        let Ok(ready) = self.after_timers(entry, ready, meter) else { return Step::Busy };
        let Some(ready) = ready.filter(|_| self.tasks.queue(id).changed == source.changed) else {
            return Step::Skipped;
        };

        let running = self.read().with_new_lease(&ready, poller);
        let position = self.write_task_of_key(Some(&ready), Some(&running), state, meter);
        source.front.extend(position.map(|position| (position, key)));
        source.allowance -= 1;

        let wait_ms = self.tasks.now_ms().saturating_sub(ready.phase.rank());
        let queue = self.tasks.queue_mut(id);
        queue.statistics.wait_ms.record(wait_ms);
        source.changed = queue.changed;
        source.last_start = queue.changed;
        // A worker for one key must not use up the turn that the other keys of the queue wait for.
        if poller.key.is_none() {
            queue.last_start = source.last_start;
        }
        Step::Started {
            lease: running.lease().expect("it was just granted"),
            bytes: running.bytes_of(Part::Input) + running.bytes_of(Part::Progress),
        }
    }
}

impl TaskReader<'_> {
    fn source(&self, queue: QueueId, allowance: u64, poller: &Poller<'_>) -> Source {
        let last_start = match poller.key {
            Some(key) => self.key_state(queue, key, poller.meter).map_or(0, |it| it.last_start),
            None => self.tasks.queue(queue).last_start,
        };
        Source { queue, last_start, front: BTreeMap::new(), starts_left: 0, changed: 0, allowance }
    }

    fn with_new_lease(&self, task: &Task, poller: &Poller<'_>) -> Task {
        let settings = self.tasks.queue(task.queue).settings;
        let now_ms = self.tasks.now_ms();
        let grant = Grant {
            worker: Arc::clone(&poller.worker),
            epoch: poller.entry.epoch,
            cluster: poller.cluster,
            started_ms: now_ms,
            lease_ms: settings.lease_ms,
            expires_ms: now_ms.saturating_add(settings.lease_ms.min(settings.timeout_ms)),
            timeout_at_ms: now_ms.saturating_add(settings.timeout_ms),
        };
        Task {
            attempt: task.attempt + 1,
            starts: task.starts.wrapping_add(1),
            phase: Phase::Running(grant),
            ..task.clone()
        }
    }
}
