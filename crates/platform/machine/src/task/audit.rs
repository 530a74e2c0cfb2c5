//! Audits tasks: checks the counters and indexes of the queues against the task records.

use std::collections::BTreeSet;

use quorate_api::task::TaskCounts;

use super::TaskReader;
use super::keys::{self, Part, QueueId};
use super::queue::Queue;
use super::record::Task;
use crate::storage::audit::Audit;
use crate::storage::record::decode;

impl TaskReader<'_> {
    /// Verifies the indexes and counts that are derived from the tasks, and returns the tasks.
    pub(crate) fn audit(&self, audit: &mut Audit) -> Vec<Task> {
        let records = audit.records(self.storage, &keys::all_tasks());
        let tasks: Vec<Task> = records.iter().map(|(_, record)| decode(record)).collect();
        let mut workers_of_suspects = BTreeSet::new();
        for task in &tasks {
            let has_queue = self.tasks.all_queues().any(|(id, _)| id == task.queue);
            audit.require("a task has a queue", has_queue, task);
            audit.quota_bytes += task.size();
            audit.expect_key(task.status_entry());
            audit.expect_key(keys::open(task.queue, &task.key).number(task.number));
            if has_queue {
                task.for_each_rare_entry(self.tasks.machine_of(task), |entry| {
                    audit.expect_key(entry)
                });
            }
            let is_alone =
                task.worker_of_suspect().is_none_or(|worker| workers_of_suspects.insert(worker));
            audit.require("a worker holds one suspect at most", is_alone, task);
            for part in Part::ALL.into_iter().filter(|part| task.bytes_of(*part) > 0) {
                audit.expect_key(keys::part(part, task.number));
            }
        }
        for (id, queue) in self.tasks.all_queues() {
            let own: Vec<&Task> = tasks.iter().filter(|task| task.queue == id).collect();
            self.audit_queue(id, queue, &own, audit);
        }
        self.audit_receipts(audit);
        tasks
    }

    fn audit_queue(&self, id: QueueId, queue: &Queue, tasks: &[&Task], audit: &mut Audit) {
        let mut recounted = queue.clone();
        recounted.counts = TaskCounts::default();
        recounted.states.clear();
        for task in tasks {
            recounted.count(&task.state, task.phase.status(), 1);
            let is_covered = task.terms().is_none_or(|it| it.lease_ms >= queue.shortest_lease_ms);
            audit.require("a queue knows its shortest lease", is_covered, task);
        }
        audit.compare("tasks of a queue", &queue.counts, &recounted.counts);
        audit.compare("tasks of a queue by state", &queue.states, &recounted.states);
        let has_work = !queue.is_at_rest() || (queue.is_dropped && tasks.is_empty());
        let lease_due_ms = self.tasks.lease_clock.and_then(|clock| clock.due_ms);
        let is_scheduled = queue.is_scheduled() || (queue.has_leases() && lease_due_ms.is_some());
        audit.require("a queue with work is scheduled", !has_work || is_scheduled, queue);
        self.audit_keys(id, tasks, audit);
    }
}
