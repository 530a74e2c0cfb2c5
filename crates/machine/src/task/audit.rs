//! Recounts the queues and indexes of tasks.

use std::collections::BTreeMap;

use quorate_api::task::TaskCounts;

use super::TaskReader;
use super::keys::{self, Part, QueueId};
use super::queue::Queue;
use super::record::Task;
use crate::events::EventId;
use crate::instance::Instance;
use crate::outbox::ItemKey;
use crate::storage::audit::Audit;
use crate::storage::record::decode;

impl TaskReader<'_> {
    /// Checks all that is derived from the tasks, and returns the items of fan-outs among them.
    pub(crate) fn audit(&self, instances: &[Instance<'_>], audit: &mut Audit) -> Vec<ItemKey> {
        let records = audit.records(&self.db.storage, &keys::all_tasks());
        let tasks: Vec<Task> = records.iter().map(|(_, record)| decode(record)).collect();
        for task in &tasks {
            let has_queue = self.tasks.all_queues().any(|(id, _)| id == task.queue);
            audit.require("a task has a queue", has_queue, task);
            audit.quota_bytes += task.size();
            audit.expect_key(task.status_entry());
            audit.expect_key(keys::open(task.queue, &task.key).number(task.number));
            for entry in task.cancellation_entries().into_iter().flatten() {
                audit.expect_key(entry);
            }
            for part in Part::ALL.into_iter().filter(|part| task.bytes_of(*part) > 0) {
                audit.expect_key(keys::part(part, task.number));
            }
        }
        for (id, queue) in self.tasks.all_queues() {
            let own: Vec<&Task> = tasks.iter().filter(|task| task.queue == id).collect();
            self.audit_queue(id, queue, &own, audit);
        }
        audit_owners(instances, &tasks, audit);
        tasks.iter().filter_map(|task| Some(task.item?.key)).collect()
    }

    fn audit_queue(&self, id: QueueId, queue: &Queue, tasks: &[&Task], audit: &mut Audit) {
        let mut recounted = queue.clone();
        recounted.counts = TaskCounts::default();
        recounted.states.clear();
        for task in tasks {
            recounted.count(&task.state, task.phase.status(), 1);
        }
        audit.compare("tasks of a queue", &queue.counts, &recounted.counts);
        audit.compare("tasks of a queue by state", &queue.states, &recounted.states);
        let has_work = !queue.is_at_rest() || (queue.is_dropped && tasks.is_empty());
        audit.require("a queue with work is scheduled", !has_work || queue.is_scheduled(), queue);
        self.audit_keys(id, tasks, audit);
    }
}

/// Checks what the instances have recorded about their tasks.
fn audit_owners(instances: &[Instance<'_>], tasks: &[Task], audit: &mut Audit) {
    let mut invoked: BTreeMap<u64, EventId> = BTreeMap::new();
    let mut cancelling: BTreeMap<EventId, usize> = BTreeMap::new();
    for task in tasks.iter().filter(|task| task.item.is_none()) {
        if task.is_cancelling() {
            *cancelling.entry(task.instance_created).or_default() += 1;
        } else {
            invoked.insert(task.number, task.instance_created);
        }
    }
    let mut listed = BTreeMap::new();
    for Instance { record, .. } in instances {
        let owner = record.history.created();
        listed.extend(record.tasks.numbers().map(|number| (number, owner)));
        let recounted = cancelling.get(&owner).copied().unwrap_or(0);
        audit.compare("cancelling tasks", record.tasks.stopping.cancelling, recounted);
        if record.tasks.stopping.outcome_bytes > 0 {
            audit.expect_key(keys::stopped(owner));
        }
    }
    audit.compare("tasks of instances", listed, invoked);
}
