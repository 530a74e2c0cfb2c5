//! The only functions that write a task. They keep its indexes, the counts of its queue and its
//! key, and the quota consistent.

use quorate_definition::meter::COPY_BYTES_PER_UNIT;
use quorate_store::Slice;

use super::keys::{Part, Position};
use super::record::{Phase, TIMED_STATUSES, Task};
use super::rotation::{KeyState, KeyWriter};
use super::{TaskWriter, keys};
use crate::cost::INDEX_ENTRY_COST;
use crate::storage::key::Key;
use crate::storage::record::to_slice;
use crate::topic::Topic;

impl Task {
    pub(super) fn status_entry(&self) -> Slice {
        let of_status = keys::status(self.queue, self.phase.status());
        of_status.number(self.phase.rank()).number(self.number).into()
    }

    /// Calls `visit` with the task's keys in the indexes of cancellations, suspects and retries.
    pub(super) fn for_each_rare_entry(&self, machine: &str, mut visit: impl FnMut(Key)) {
        if let Phase::Cancelling(terms) = &self.phase {
            visit(keys::by_worker(self.queue, &terms.worker).number(self.number));
        }
        if let Some(worker) = self.worker_of_suspect() {
            visit(keys::suspect_of(worker));
        }
        if self.awaits_retry() {
            visit(keys::retries(machine).number(self.number));
        }
    }

    /// The worker that holds the task, if the task is a suspect.
    pub(super) fn worker_of_suspect(&self) -> Option<&str> {
        self.terms().filter(|_| self.is_suspect).map(|terms| &*terms.worker)
    }
}

impl TaskWriter<'_> {
    /// Like [`write_task`](Self::write_task), but also writes `parts`. Empty bytes delete a part.
    pub(super) fn write_task_with_parts<'p>(
        &mut self,
        old: Option<&Task>,
        mut new: Task,
        parts: impl IntoIterator<Item = (Part, &'p [u8])>,
    ) {
        for (part, bytes) in parts {
            self.write_part(&mut new, part, bytes);
        }
        self.write_task(old, Some(&new));
    }

    fn write_part(&mut self, task: &mut Task, part: Part, bytes: &[u8]) {
        self.meter.charge(INDEX_ENTRY_COST + bytes.len() / COPY_BYTES_PER_UNIT);
        let key = keys::part(part, task.number);
        let old_len = std::mem::replace(&mut task.part_bytes[part as usize], bytes.len());
        match (old_len, bytes.len()) {
            (0, 0) => {}
            (0, _) => self.storage.insert(key, Slice::new(bytes)),
            (_, 0) => self.storage.delete(key),
            (_, _) => self.storage.put(key, Slice::new(bytes)),
        }
    }

    /// Replaces the stored task `old` with `new`. `None` stands for a task that does not exist.
    pub(super) fn write_task(&mut self, old: Option<&Task>, new: Option<&Task>) {
        let key_state = new.or(old).and_then(|task| self.read().key_state(task.queue, &task.key));
        self.write_task_of_key(old, new, key_state);
    }

    /// Like [`write_task`](Self::write_task), for a caller that has already read the state of the
    /// task's key. Returns the new position of that key in the rotation.
    pub(super) fn write_task_of_key(
        &mut self,
        old: Option<&Task>,
        new: Option<&Task>,
        key_state: Option<KeyState>,
    ) -> Option<Position> {
        let task = new.or(old)?;
        self.meter.charge(4 * INDEX_ENTRY_COST);
        self.write_task_record(old, new);
        self.index_task(old, new);

        let mut key = KeyWriter::with_state(self.reborrow(), task.queue, &task.key, key_state);
        key.update(old, new);
        let position = key.finish();

        self.quota.resize(old.map_or(0, Task::size), new.map_or(0, Task::size));
        let queue = self.tasks.queue(task.queue);
        if queue.is_at_rest() {
            // An idle queue needs no wake entry, unless it is obsolete and must be removed.
            let due_ms = queue.is_obsolete().then_some(self.tasks.now_ms());
            self.tasks.set_due(task.queue, due_ms);
        }
        position
    }

    fn write_task_record(&mut self, old: Option<&Task>, new: Option<&Task>) {
        new.inspect(|task| task.assert_invariants());
        match (old, new) {
            (None, Some(new)) => self.storage.insert(keys::task(new.number), to_slice(new)),
            (Some(_), Some(new)) => self.storage.put(keys::task(new.number), to_slice(new)),
            (Some(old), None) => {
                self.storage.delete(keys::task(old.number));
                for part in Part::ALL.into_iter().filter(|part| old.bytes_of(*part) > 0) {
                    self.storage.delete(keys::part(part, old.number));
                }
            }
            (None, None) => {}
        }
    }

    fn index_task(&mut self, old: Option<&Task>, new: Option<&Task>) {
        let Some(task) = new.or(old) else { return };
        if old.and_then(Task::worker_of_suspect) != new.and_then(Task::worker_of_suspect) {
            // A worker runs one suspect at a time, of any machine.
            let machines = self.tasks.machines_with_suspects();
            self.storage.changed.extend(machines.map(|machine| Topic::tasks(machine)));
        }
        let queue = self.tasks.queue_mut(task.queue);
        if old.is_some_and(Task::is_cancelling) != new.is_some_and(Task::is_cancelling) {
            self.storage.changed.push(Topic::cancellations(&queue.machine));
        }
        if let Some(old) = old {
            queue.count(&old.state, old.phase.status(), -1);
            self.storage.delete(old.status_entry());
            old.for_each_rare_entry(&queue.machine, |entry| self.storage.delete(entry));
        }
        if let Some(new) = new {
            queue.count(&new.state, new.phase.status(), 1);
            self.storage.insert(new.status_entry(), Slice::new(&[]));
            new.for_each_rare_entry(&queue.machine, |entry| {
                self.storage.insert(entry, Slice::new(&[]))
            });
            if let Some(terms) = new.terms() {
                self.tasks.wake_for_lease(new.queue, terms.expires_ms);
            } else if TIMED_STATUSES.contains(&new.phase.status()) {
                self.tasks.wake_by(new.queue, new.phase.rank());
            }
        }
    }
}
