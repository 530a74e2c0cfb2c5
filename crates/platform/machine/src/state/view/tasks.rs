//! Queries about tasks.

use quorate_api::task::{self as api, Lease, LeasedTask, TaskId, TaskList, TaskQueue, TaskStatus};
use quorate_definition::meter::Meter;
use serde::de::DeserializeOwned;

use super::View;
use crate::error::{QueryError, reading};
use crate::events::Address;
use crate::task::{LeaseRequest, TaskReader, Turn};

impl View {
    pub(super) fn read_tasks<T>(&self, query: impl FnOnce(TaskReader<'_>) -> T) -> T {
        query(self.db.tasks.reader(&self.db.storage, &Meter::default()))
    }

    /// Returns the sorted names of the machines that declare a task in any of their versions.
    pub fn machines_with_tasks(&self) -> impl Iterator<Item = &str> {
        self.db.tasks.machines()
    }

    /// Returns the round-robin position of the task key that `request` polls for, so that polls can
    /// compete fairly for a queue-wide limit. Returns `None` unless the key can start a task in a
    /// queue with such a limit. If several queues qualify, returns the earliest position.
    ///
    /// # Errors
    /// If the store fails.
    pub fn turn(&self, machine: &str, request: &LeaseRequest) -> Result<Option<Turn>, QueryError> {
        self.read_tasks(|tasks| tasks.turn(machine, request))
    }

    /// Returns whether any version of the machine has had a task with this name.
    pub fn has_task_queue(&self, machine: &str, task: &str) -> bool {
        self.db.tasks.find(machine, task).is_ok()
    }

    /// Returns whether the machine has a suspect task that is ready, and `worker` holds no suspect.
    /// [`startable_tasks`](Self::startable_tasks) depends on the worker only through this value.
    ///
    /// # Errors
    /// If the store fails.
    pub fn has_suspect_for(&self, machine: &str, worker: &str) -> Result<bool, QueryError> {
        self.read_tasks(|tasks| tasks.machine_has_suspect_for(machine, worker))
    }

    /// Returns how many tasks a poll could start now, up to its `max`.
    ///
    /// # Errors
    /// If the machine does not exist or has none of the tasks, or the store fails.
    pub fn startable_tasks(
        &self,
        machine: &str,
        request: &LeaseRequest,
    ) -> Result<u32, QueryError> {
        let found = self.db.catalog.find(machine)?;
        let count = self.read_tasks(|tasks| tasks.startable_tasks(found, request))?;
        Ok(if self.db.suspensions.contains(machine) { 0 } else { count })
    }

    /// Returns what a worker needs to run the task of each lease, in the order of `leases`. Leases
    /// that have ended are omitted. Remaining times are relative to the log time `now_ms`. They can
    /// be 0 for a lease that is still valid, because the next entry may extend it after an outage.
    ///
    /// # Errors
    /// If the store fails.
    pub fn leased_tasks(
        &self,
        machine: &str,
        leases: &[Lease],
        now_ms: u64,
    ) -> Result<Vec<LeasedTask>, QueryError> {
        self.leased_tasks_as(machine, leases, now_ms)
    }

    /// Like [`View::leased_tasks`], with inputs of the type `I`, such as unparsed JSON.
    ///
    /// # Errors
    /// If the store fails, or an input is no `I`.
    pub fn leased_tasks_as<I: DeserializeOwned>(
        &self,
        machine: &str,
        leases: &[Lease],
        now_ms: u64,
    ) -> Result<Vec<LeasedTask<I>>, QueryError> {
        // Return no tasks while the cluster is paused after a restore. A retried poll from before
        // the backup could otherwise obtain tasks through its cached reply.
        if self.is_paused() {
            return Ok(Vec::new());
        }
        self.read_tasks(|tasks| tasks.leased_tasks(machine, leases, now_ms))
    }

    /// Returns the leases of a worker whose tasks were cancelled, at most [`api::MAX_RENEWALS`].
    ///
    /// # Errors
    /// If the machine does not exist, or the store fails.
    pub fn cancelled_leases(&self, machine: &str, worker: &str) -> Result<Vec<Lease>, QueryError> {
        self.db.catalog.find(machine)?;
        self.read_tasks(|tasks| tasks.cancelled_leases(machine, worker))
    }

    /// Returns an open task with its input.
    ///
    /// # Errors
    /// If the machine does not exist, it has no such open task, or the store fails.
    pub fn task(&self, machine: &str, id: TaskId) -> Result<api::Task, QueryError> {
        self.db.catalog.find(machine)?;
        let mut task = self.read_tasks(|tasks| tasks.task(machine, id))?;
        self.redact_if_purged(machine, &mut task)?;
        Ok(task)
    }

    /// Removes the data from a task of a purged instance. Background work deletes such tasks, but
    /// the data must not be readable while that work is suspended or queued.
    fn redact_if_purged(&self, machine: &str, task: &mut api::Task) -> Result<(), QueryError> {
        if self.purge_count() == 0 {
            return Ok(());
        }
        reading(|| {
            let created =
                self.read_tasks(|tasks| tasks.indexed_task(task.id.number)).item.run.owner;
            let instance =
                Address { machine: machine.into(), id: task.instance.as_str().into(), created };
            if self.db.events.was_purged(&self.db.storage, &instance) {
                task.input = None;
                task.key = None;
                task.progress = None;
                task.error = None;
                task.output = None;
                task.attempts.clear();
            }
            Ok(())
        })
    }

    /// Returns a page of open tasks without their inputs, ordered by status: failed, cancelling,
    /// running, scheduled, ready. A page of large tasks may be shorter than `limit`. A task that
    /// changes between two pages can be missed or repeated.
    ///
    /// # Errors
    /// If the machine or the task does not exist, the cursor is invalid, or the store fails.
    pub fn list_tasks(
        &self,
        machine: &str,
        task: Option<&str>,
        status: Option<TaskStatus>,
        limit: usize,
        cursor: Option<&str>,
    ) -> Result<TaskList, QueryError> {
        let machine = self.db.catalog.find(machine)?;
        let mut list =
            self.read_tasks(|tasks| tasks.list_tasks(machine, task, status, limit, cursor))?;
        for task in &mut list.tasks {
            self.redact_if_purged(machine.name(), task)?;
        }
        Ok(list)
    }

    /// Returns the queues of a machine, sorted by name. `workers` is 0, because workers are not
    /// part of the replicated state. Empty queues that no instance can use any more are left out.
    ///
    /// # Errors
    /// If the machine does not exist, or the store fails.
    pub fn task_queues(&self, machine: &str) -> Result<Vec<TaskQueue>, QueryError> {
        let found = self.db.find_population(machine)?;
        let versions = std::iter::once(found.latest()).chain(found.versions_in_use());
        self.read_tasks(|tasks| tasks.task_queues(machine, versions))
    }
}
