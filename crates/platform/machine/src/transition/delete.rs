//! Deletes and purges instances.

use quorate_api::token::Etag;

use crate::cost::WRITE_COST;
use crate::error::{Applied, Reason, Rejected};
use crate::events::Details;
use crate::instance::{Apply, Deleted, Instance};
use crate::invocation::has_undo_entries;
use crate::job::Job;

impl Apply<'_> {
    /// Deletes an instance in a final state, or with `force` in any state.
    pub(crate) fn delete(
        &mut self,
        machine: String,
        id: String,
        force: bool,
        skip_undo: bool,
        etag: Option<Etag>,
    ) -> Applied<Deleted> {
        let entry = self.entry;
        let Some(instance) = self.load_current(&machine, &id) else {
            return Err(self.not_found(&machine, &id));
        };
        if etag.is_some_and(|etag| etag != self.db.etag(&instance.record)) {
            return Err(instance.reject(entry, Reason::EtagChanged));
        }
        let state = instance.state_name().to_owned();
        self.check_deletable(&instance, force, skip_undo)
            .map_err(|it| instance.reject(entry, it))?;
        let revision = instance.record.revision;
        self.write_deletion(instance, Details::of(entry, None));
        let index = entry.entry.index.0;
        Ok(Deleted { machine, id, state, revision, index, term: entry.entry.term.0 })
    }

    /// Refuses to delete an unfinished instance without `force`, and one with entries in its undo log
    /// without `skip_undo`.
    pub(crate) fn check_deletable(
        &self,
        instance: &Instance<'_>,
        force: bool,
        skip_undo: bool,
    ) -> Result<(), Reason> {
        if !force && !instance.is_final() {
            return Err(Reason::NotFinal { state: instance.state_name().to_owned() });
        }
        if !skip_undo && has_undo_entries(self.db, instance, self.meter) {
            return Err(Reason::UndoLogNotEmpty);
        }
        Ok(())
    }

    /// Deletes an instance like [`delete`](Self::delete), and erases what is left of it. One that was
    /// deleted earlier may still have events in the feed, so it need not exist.
    pub(crate) fn purge(
        &mut self,
        machine: String,
        id: String,
        force: bool,
        skip_undo: bool,
        etag: Option<Etag>,
    ) -> Applied<Deleted> {
        let deleted = match self
            .delete(machine, id, force, skip_undo, etag)
            .map_err(|rejected| *rejected)
        {
            Ok(deleted) => deleted,
            Err(Rejected {
                reason: Reason::InstanceNotFound { machine, id }, index, term, ..
            }) if etag.is_none() => {
                Deleted { machine, id, state: String::new(), revision: 0, index, term }
            }
            Err(rejected) => return Err(rejected.into()),
        };
        self.write_purge(&deleted.machine, &deleted.id, &deleted.state, deleted.revision);
        Ok(deleted)
    }

    /// Erases the events and the tasks of an instance that has been deleted.
    pub(crate) fn write_purge(&mut self, machine: &str, id: &str, state: &str, revision: u64) {
        self.meter.charge(2 * WRITE_COST);

        let db = &mut *self.db;
        let definition = &db.catalog.known(machine).latest_version().definition;
        db.events.append_purge(&mut db.storage, self.entry, definition, id, (state, revision));
        self.purge_tasks(machine, id);
        self.erase_incidents_later(machine, Some(id));
    }

    /// Erases the incidents that have outlived their instances: those with this id, or all of a machine.
    pub(crate) fn erase_incidents_later(&mut self, machine: &str, id: Option<&str>) {
        if self.db.blocked.has_incidents(machine) {
            let job =
                Job::EraseIncidents { id: id.map(Into::into), last: self.db.blocked.last_number() };
            self.jobs_mut().push(&machine.into(), &job);
        }
    }
}
