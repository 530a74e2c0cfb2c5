//! The context in which a log entry changes the database.

use std::sync::Arc;

use quorate_definition::meter::Meter;
use quorate_replica::state_machine::Context;

use super::Database;
use crate::blocked::BlockedWriter;
use crate::choice::Choice;
use crate::error::{Applied, Reason};
use crate::events::{Address, COMPACTION_DELAY_MS};
use crate::job::JobWriter;
use crate::task::{TaskReader, TaskWriter};

/// Applies one command, or the work of one timer entry.
///
/// Each later module adds the methods for its own commands, and calls only those of the modules
/// that come before it in the [table](crate).
pub(crate) struct Apply<'a> {
    pub(crate) db: &'a mut Database,
    /// The log entry, with its timestamp and its actor.
    pub(crate) entry: &'a Context,
    /// Counts the work that is done.
    pub(crate) meter: &'a Meter,
    /// Is told of each step that the entry takes by its own choice.
    pub(crate) on_step: &'a dyn Fn(Choice<'_>),
}

impl Apply<'_> {
    /// Continues on behalf of another actor, whom `entry` names.
    pub(crate) fn with_entry<'b>(&'b mut self, entry: &'b Context) -> Apply<'b> {
        Apply { db: self.db, entry, meter: self.meter, on_step: self.on_step }
    }

    /// Continues with a separate budget.
    pub(crate) fn with_meter<'b>(&'b mut self, meter: &'b Meter) -> Apply<'b> {
        Apply { db: self.db, entry: self.entry, meter, on_step: self.on_step }
    }

    /// Returns the entry without its actor, for work that a command only happens to find overdue.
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
        self.db.blocked.writer(
            &mut self.db.storage,
            &mut self.db.quota,
            self.meter,
            self.entry.timestamp_ms,
        )
    }

    /// Does work in another machine unless that is suspended. A panic then names that machine.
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

    /// Call this after removing data of a deleted instance. The removal may have had to wait, so the
    /// compaction after a purge may be over.
    pub(crate) fn compact_if_purged(&mut self, instance: &Address) {
        if self.db.events.was_purged(&self.db.storage, instance) {
            self.db.events.compact_after(COMPACTION_DELAY_MS);
        }
    }

    /// Runs a change to instances and tasks, and undoes it if it fails. Calls must not be nested.
    pub(crate) fn atomically<T>(
        &mut self,
        change: impl FnOnce(&mut Self) -> Applied<T>,
    ) -> Applied<T> {
        let savepoint = self.db.savepoint();
        let result = change(self);
        if result.is_ok() {
            self.db.commit();
        } else {
            self.db.roll_back(savepoint);
        }
        result
    }
}
