//! Queries about bulk jobs, and their dry runs.

use std::cmp::Reverse;

use quorate_definition::meter::Meter;
use quorate_raft::types::EntryId;
use quorate_replica::state_machine::Context;

use super::View;
use crate::bulk::{BulkJob, begin_job, step_job};
use crate::error::{QueryError, Reason, Rejected, reading};
use crate::instance::Apply;
use crate::state::transaction::check_running;
use crate::state::{Command, MAX_FEATURE_LEVEL, Reply};

impl View {
    /// Returns the running bulk jobs and the most recently ended ones, newest first.
    pub fn bulk_jobs(&self) -> Vec<&BulkJob> {
        let mut jobs: Vec<_> = self.scheduler.bulk_jobs.all().collect();
        jobs.sort_by_key(|job| Reverse(job.id));
        jobs
    }

    /// Returns a bulk job, if it is running or among the most recently ended ones.
    pub fn bulk_job(&self, id: u64) -> Option<&BulkJob> {
        self.scheduler.bulk_jobs.all().find(|job| job.id == id)
    }

    /// Runs one step of the bulk job that `command` would start, on a copy of the state. `earlier`
    /// is the result of the previous step, and `now_ms` is the current Unix time, or that of the
    /// test clock if one is in use. The reply is a [`Reply::Job`] or a rejection.
    ///
    /// ```
    /// use quorate_machine::{Command, MigrateCommand, Registry, Reply};
    ///
    /// let command = Command::Migrate(MigrateCommand::new("lifecycle"));
    /// let reply = Registry::new().dry_run(&command, None, 0, None)?;
    /// assert!(matches!(reply, Reply::Job(job) if !job.is_running()));
    /// # Ok::<(), quorate_machine::QueryError>(())
    /// ```
    ///
    /// # Errors
    /// If the store fails.
    pub fn dry_run(
        &self,
        command: &Command,
        actor: Option<&str>,
        now_ms: u64,
        earlier: Option<BulkJob>,
    ) -> Result<Reply, QueryError> {
        let db = &mut self.db.clone();
        let (epoch, index) = db.events.last_entry();
        let entry = Context::new(EntryId::new(0, index + 1), now_ms.max(db.now_ms()));
        let entry = &entry
            .with_epoch(epoch)
            .with_level(MAX_FEATURE_LEVEL)
            .with_actor(actor.map(str::to_owned));
        let step = || {
            let operation =
                command.clone().into_bulk_operation().filter(|_| command.check().is_ok());
            let operation = operation.ok_or_else(|| Rejected::new(entry, "", Reason::Malformed))?;
            let machine = operation.machine();
            check_running(db, entry, Some(machine))?;
            db.catalog.get(machine).ok_or_else(|| Rejected::machine_not_found(entry, machine))?;
            db.tasks.advance(entry, db.test_clock, false);
            db.events.begin(entry);
            let meter = &Meter::default();
            let apply = &mut Apply::new(db, entry, meter, &|| {});
            // `earlier` comes from the client, so ignore it if it names another machine.
            let earlier = earlier.filter(|job| *job.machine == *machine);
            let mut job = earlier.map_or_else(|| begin_job(apply, 0, &operation), Ok)?;
            step_job(apply, &operation, &mut job);
            Ok(job)
        };
        reading(|| Ok(step().into()))
    }
}
