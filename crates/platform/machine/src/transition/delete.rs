//! Deletes and purges instances.

use quorate_api::token::Etag;

use super::propose::not_found;
use super::timers::load_current;
use super::write::write_deletion;
use crate::cost::WRITE_COST;
use crate::error::{Applied, Reason, Rejected};
use crate::events::Details;
use crate::instance::{Apply, Deleted, Instance};
use crate::invocation::{has_undo_entries, purge_tasks};
use crate::job::Job;

/// Deletes an instance in a final state, or with `force` in any state.
pub(crate) fn delete_instance(
    apply: &mut Apply<'_>,
    machine: String,
    id: String,
    force: bool,
    skip_undo: bool,
    etag: Option<Etag>,
) -> Applied<Deleted> {
    let entry = apply.entry;
    let Some(instance) = load_current(apply, &machine, &id) else {
        return Err(not_found(apply, &machine, &id));
    };
    if etag.is_some_and(|etag| etag != apply.db.etag(&instance.record)) {
        return Err(instance.reject(entry, Reason::EtagChanged));
    }
    let state = instance.state_name().to_owned();
    check_deletable(apply, &instance, force, skip_undo).map_err(|it| instance.reject(entry, it))?;
    let revision = instance.record.revision;
    write_deletion(apply, instance, Details::of(entry, None));
    let index = entry.entry.index.0;
    Ok(Deleted { machine, id, state, revision, index, term: entry.entry.term.0 })
}

/// Refuses to delete an instance that is unfinished or has spawned work without `force`, and one
/// with entries in its undo log without `skip_undo`.
pub(crate) fn check_deletable(
    apply: &Apply<'_>,
    instance: &Instance<'_>,
    force: bool,
    skip_undo: bool,
) -> Result<(), Reason> {
    if !force && !instance.is_final() {
        return Err(Reason::NotFinal { state: instance.state_name().to_owned() });
    }
    if !force && !instance.record.runs.spawned.is_empty() {
        return Err(Reason::SpawnedWorkOpen);
    }
    if !skip_undo && has_undo_entries(apply.db, instance, apply.meter) {
        return Err(Reason::UndoLogNotEmpty);
    }
    Ok(())
}

/// Deletes an instance like [`delete_instance`], and erases its events, tasks and incidents. Also
/// succeeds if the instance was deleted earlier, because the feed may still have its events.
pub(crate) fn purge_instance(
    apply: &mut Apply<'_>,
    machine: String,
    id: String,
    force: bool,
    skip_undo: bool,
    etag: Option<Etag>,
) -> Applied<Deleted> {
    let deleted = match delete_instance(apply, machine, id, force, skip_undo, etag)
        .map_err(|rejected| *rejected)
    {
        Ok(deleted) => deleted,
        Err(Rejected { reason: Reason::InstanceNotFound { machine, id }, index, term, .. })
            if etag.is_none() =>
        {
            Deleted { machine, id, state: String::new(), revision: 0, index, term }
        }
        Err(rejected) => return Err(rejected.into()),
    };
    write_purge(apply, &deleted.machine, &deleted.id, &deleted.state, deleted.revision);
    Ok(deleted)
}

/// Erases the events and the tasks of an instance that has been deleted.
pub(crate) fn write_purge(
    apply: &mut Apply<'_>,
    machine: &str,
    id: &str,
    state: &str,
    revision: u64,
) {
    apply.meter.charge(2 * WRITE_COST);

    let db = &mut *apply.db;
    let definition = &db.catalog.known(machine).latest_version().definition;
    db.events.append_purge(&mut db.storage, apply.entry, definition, id, (state, revision));
    purge_tasks(apply, machine, id);
    erase_incidents_later(apply, machine, Some(id));
}

/// Queues a job that erases the incidents of the instance `id`, or without an id of all `machine`.
pub(crate) fn erase_incidents_later(apply: &mut Apply<'_>, machine: &str, id: Option<&str>) {
    if apply.db.blocked.has_incidents(machine) {
        let job =
            Job::EraseIncidents { id: id.map(Into::into), last: apply.db.blocked.last_number() };
        apply.jobs_mut().push(&machine.into(), &job);
    }
}
