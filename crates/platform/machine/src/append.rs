//! Applies the commands that write to a stream without a transition.
//!
//! These commands decode only the header of the instance's record, and never write that record, so
//! a large context does not slow them down.

use std::sync::Arc;

use quorate_api::stream::Appended;
use quorate_api::token::Lease;
use quorate_definition::meter::Meter;
use quorate_definition::stream::Stream;

use crate::error::{Applied, Reason, Rejected};
use crate::instance::{Apply, Demand, InstanceHeader, streams_mut};
use crate::invocation::is_cancelled;
use crate::stream::{AppendCommand, StoredRecord, StreamKey};
use crate::task::Task;
use crate::topic::Topic;
use crate::transition::{catch_up, not_found};

/// The budget for validating the stream items of one append command. The size limit of a command
/// does not bound that work, because default values can make the items much larger.
pub const CHECK_BUDGET: usize = 300_000;

/// Applies a command that has passed [`AppendCommand::check`].
pub(crate) fn apply_append(apply: &mut Apply<'_>, command: &AppendCommand) -> Applied<Appended> {
    let AppendCommand { machine, id, .. } = command;
    let entry = apply.entry;
    let reject = |reason| Rejected::new(entry, machine, reason);
    catch_up(apply, machine, id).map_err(reject)?;
    let instance = find_header(apply, machine, id)?;
    let appended = append_to(apply, &instance, command).map_err(reject)?;
    apply.db.storage.changed.push(Topic::streams(machine, id));
    Ok(appended)
}

/// Applies [`ImportCommand::Records`](crate::ImportCommand::Records).
pub(crate) fn import_records(
    apply: &mut Apply<'_>,
    (machine, id): (&str, &str),
    name: &str,
    offset: u64,
    mut records: Vec<StoredRecord>,
) -> Applied<Appended> {
    let entry = apply.entry;
    let reject = |reason| Rejected::new(entry, machine, reason);
    let instance = find_header(apply, machine, id)?;
    apply.db.admit(Demand::NewData).map_err(reject)?;
    let declaring = apply.db.catalog.known(machine).declaring(name);
    if let Some(stream) = declaring.and_then(|it| it.stream(name)) {
        let items =
            (0..).zip(&mut records).filter_map(|(position, it)| Some((position, it.item_mut()?)));
        check_items(apply, stream, items).map_err(reject)?;
    }
    let key = StreamKey { owner: instance.created, name };
    streams_mut(apply).import(key, offset, records).map_err(reject)
}

fn find_header(apply: &Apply<'_>, machine: &str, id: &str) -> Applied<InstanceHeader> {
    let found = apply.db.catalog.get(machine);
    let header = found.and_then(|machine| apply.db.load_header(machine, id, apply.meter));
    header.ok_or_else(|| not_found(apply, machine, id))
}

fn append_to(
    apply: &mut Apply<'_>,
    instance: &InstanceHeader,
    command: &AppendCommand,
) -> Result<Appended, Reason> {
    let definition = &instance.definition;
    let name = &command.stream;
    let unknown = || Reason::StreamNotFound { stream: name.clone() };
    let declaring = apply.db.catalog.known(&command.machine).declaring(name);
    let declaring = declaring.map(Arc::clone).ok_or_else(unknown)?;
    let stream = declaring.stream(name).ok_or_else(unknown)?;
    let has_role = |roles: &[String]| stream.roles.iter().any(|role| roles.contains(role));
    if !stream.roles.is_empty() && !command.roles.as_deref().is_none_or(has_role) {
        return Err(Reason::MissingStreamRole {
            stream: name.clone(),
            roles: stream.roles.clone(),
        });
    }
    let task = command.lease.map(|lease| running_task(apply, instance, lease)).transpose()?;
    if definition.is_final(instance.state) {
        return Err(Reason::StreamEnded {
            state: definition.state_name(instance.state).to_owned(),
        });
    }
    apply.db.admit(task.as_ref().map_or(Demand::NewData, |task| Demand::Append {
        used_allowance: task.appends.used_allowance,
    }))?;
    let mut items = command.items.clone();
    check_items(apply, stream, (0..).zip(&mut items))?;

    let key = StreamKey { owner: instance.created, name };
    let Some(task) = task else {
        return Ok(streams_mut(apply).append(key, &declaring, items, None));
    };
    let next_offset = || streams_mut(apply).next_offset(key);
    let first_offset = task.first_offset_in(name).unwrap_or_else(next_offset);
    let attempt = apply.db.tasks.stream_attempt(&task, first_offset);
    let (was_within_quota, used_bytes) = (apply.db.is_within_quota(), apply.db.used_bytes());
    let appended = streams_mut(apply).append(key, &declaring, items, Some(&attempt));
    let over_quota =
        if was_within_quota { 0 } else { apply.db.used_bytes().saturating_sub(used_bytes) };
    apply.tasks_mut().note_append(&task, name, first_offset, over_quota);
    Ok(appended)
}

/// Returns the task that is running under `lease`. Fails if the lease has ended, or if the task
/// belongs to another instance, was cancelled or has timed out.
fn running_task(
    apply: &Apply<'_>,
    instance: &InstanceHeader,
    lease: Lease,
) -> Result<Task, Reason> {
    let task =
        apply.tasks().held_task(instance.definition.name(), lease).ok_or(Reason::LeaseLost)?;
    if task.item.run.owner != instance.created {
        return Err(Reason::LeaseOfOtherInstance);
    }
    if apply.db.tasks.has_timed_out(&task) || is_cancelled(apply, &task) {
        return Err(Reason::LeaseLost);
    }
    Ok(task)
}

/// Validates stream items, each paired with its index, and rewrites them in their stored form.
fn check_items<'a>(
    apply: &Apply<'_>,
    stream: &Stream,
    mut items: impl Iterator<Item = (u64, &'a mut String)>,
) -> Result<(), Reason> {
    // Use a fresh budget, so that validation does not depend on the cost of timers that just fired.
    let own = Meter::new(CHECK_BUDGET);
    let result = items.try_for_each(|(position, item)| {
        if own.is_exhausted() {
            return Err(Reason::AppendOverBudget);
        }
        let checked = stream.read_item(item, &own);
        *item = checked.map_err(|error| Reason::ItemInvalid { position, error })?;
        Ok(())
    });
    apply.meter.charge(own.spent());
    result
}

/// Marks the stream output of all running task attempts as incomplete. A restore loses the appends
/// made after its backup, and the backup does not show which attempts made any (ADR 21).
///
/// All attempts are marked in one log entry, without a budget, because the cluster is paused.
pub(crate) fn note_restore(apply: &mut Apply<'_>) {
    let machines = apply.db.catalog.machines().filter(|machine| machine.has_streams());
    let names: Vec<String> = machines.map(|machine| machine.name().to_owned()).collect();
    for machine in names {
        apply.tasks_mut().mark_appends_incomplete(&machine);
    }
}
