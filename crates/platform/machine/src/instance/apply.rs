//! The context in which a log entry changes the database.

use std::sync::Arc;

use quorate_definition::meter::Meter;
use quorate_replica::request::TraceParent;
use quorate_replica::state_machine::Context;

use super::Database;
use crate::blocked::BlockedWriter;
use crate::error::{Applied, Reason};
use crate::events::{Address, COMPACTION_DELAY_MS};
use crate::job::JobWriter;
use crate::task::{TaskReader, TaskWriter};

/// The mutable state and the inputs for applying one command or one wake entry.
///
/// It has no feature logic. Each feature has functions that take it as their first parameter.
pub(crate) struct Apply<'a> {
    pub(crate) db: &'a mut Database,
    pub(crate) entry: &'a Context,
    /// The trace in which new tasks, children and messages are started. It is the command's at first;
    /// work that the command did not cause replaces it with [`with_trace`](Self::with_trace).
    pub(crate) trace: Option<TraceParent>,
    /// Counts the cost of the work against the current budget.
    pub(crate) meter: &'a Meter,
    /// Calls [`StateObserver::task_due`](crate::StateObserver::task_due).
    pub(crate) on_task_due: &'a dyn Fn(),
    /// Whether a transaction of [`atomically`](Self::atomically) is in progress.
    has_savepoint: bool,
}

impl<'a> Apply<'a> {
    pub(crate) fn new(
        db: &'a mut Database,
        entry: &'a Context,
        meter: &'a Meter,
        on_task_due: &'a dyn Fn(),
    ) -> Apply<'a> {
        Apply { db, entry, trace: entry.trace, meter, on_task_due, has_savepoint: false }
    }

    /// Reborrows `self` with a different entry, to act on behalf of another actor.
    pub(crate) fn with_entry<'b>(&'b mut self, entry: &'b Context) -> Apply<'b> {
        Apply { db: self.db, entry, ..*self }
    }

    /// Reborrows `self` with a different trace, to continue the work of another request or of none.
    pub(crate) fn with_trace(&mut self, trace: Option<TraceParent>) -> Apply<'_> {
        Apply { db: self.db, trace, ..*self }
    }

    /// Reborrows `self` with a different meter, for a separate budget.
    pub(crate) fn with_meter<'b>(&'b mut self, meter: &'b Meter) -> Apply<'b> {
        Apply { db: self.db, meter, ..*self }
    }

    /// Returns the entry without its actor, for overdue work that must not be attributed to the
    /// caller.
    pub(crate) fn anonymous_entry(&self) -> Context {
        self.entry.clone().with_actor(None).with_request_id(None)
    }

    pub(crate) fn tasks(&self) -> TaskReader<'_> {
        self.db.tasks.reader(&self.db.storage, self.meter)
    }

    pub(crate) fn tasks_mut(&mut self) -> TaskWriter<'_> {
        self.db.tasks.writer(&mut self.db.storage, &mut self.db.quota, self.meter)
    }

    pub(crate) fn jobs_mut(&mut self) -> JobWriter<'_> {
        self.db.jobs.writer(&mut self.db.storage, &mut self.db.quota, self.meter)
    }

    pub(crate) fn blocked_mut(&mut self) -> BlockedWriter<'_> {
        self.db.blocked.writer(&mut self.db.storage, &mut self.db.quota, self.meter, self.entry)
    }

    /// Runs `work` on behalf of `machine`, so that a panic is attributed to that machine. Fails if
    /// the machine is suspended.
    pub(crate) fn in_machine(
        &mut self,
        machine: &Arc<str>,
        work: impl FnOnce(&mut Self) -> Result<(), Reason>,
    ) -> Result<(), Reason> {
        self.db.suspensions.check_running(machine)?;
        let outer = self.db.suspensions.begin_work(machine);
        let result = work(self);
        self.db.suspensions.end_work(outer);
        result.map_err(Reason::without_context)
    }

    /// Schedules another compaction if `instance` was purged. Call it after deleting leftover data
    /// of the instance, because the purge's own compaction may have ended already.
    pub(crate) fn compact_if_purged(&mut self, instance: &Address) {
        if self.db.events.was_purged(&self.db.storage, instance) {
            self.db.events.compact_after(COMPACTION_DELAY_MS);
        }
    }

    /// Runs `change` in a transaction, and rolls it back on error. A nested call joins the outer
    /// transaction, which rolls back both changes when it receives the error.
    pub(crate) fn atomically<T>(
        &mut self,
        change: impl FnOnce(&mut Self) -> Applied<T>,
    ) -> Applied<T> {
        if self.has_savepoint {
            return change(self);
        }
        let savepoint = self.db.savepoint();
        self.has_savepoint = true;
        let result = change(self);
        self.has_savepoint = false;
        if result.is_ok() {
            self.db.commit();
        } else {
            self.db.roll_back(savepoint);
        }
        result
    }
}
