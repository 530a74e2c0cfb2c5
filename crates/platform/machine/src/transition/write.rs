//! The write path for every change to an instance: sends its messages, updates its invocations, and
//! saves its next revision. A state that the instance has only passed through starts nothing.

use std::sync::Arc;

use quorate_api::relations::EventCauseKind;

use crate::chart::{Cause, Effects, Outgoing, StateChange};
use crate::error::Failure;
use crate::events::{Details, EventKind, Recorded, SentMessage, SpawnedWork};
use crate::instance::{
    Apply, Instance, MigratingInstance, NewInstance, change_state, change_version, count_revision,
    new_instance, remove_instance, save_revision, unblock_steps, write_appends,
};
use crate::invocation::{
    Decided, RevisionKind, Successors, close_all_runs, detach_child, runs_with_named_children,
    spawn_runs, update_parent, update_runs,
};
use crate::job::{Job, Message, Sender, Step};

/// Adds an instance of the newest version. The id must be unused, and `change` must have a
/// context.
pub(super) fn write_creation<'a>(
    apply: &mut Apply<'_>,
    new: NewInstance<'a>,
    mut change: StateChange,
) -> Instance<'a> {
    let effects = std::mem::take(&mut change.effects);
    let mut instance = new_instance(apply, new, change);

    let to = instance.configuration.shared_name();
    let kind = EventKind::Created { to: &to };
    let details = Details {
        created_ms: new.import.map(|_| instance.record.created_ms),
        origin: new.origin.cloned().map(Box::new),
        ..Details::of(apply.entry, None)
    };
    write_revision(apply, &mut instance, RevisionKind::Creation, effects, kind, details);
    instance
}

pub(crate) fn write_transition(
    apply: &mut Apply<'_>,
    instance: &mut Instance<'_>,
    cause: Cause,
    mut change: StateChange,
    details: Details<'_>,
) {
    let definition = Arc::clone(&instance.definition);
    let from = &*instance.configuration.shared_name();
    change_state(apply, instance, cause, &mut change);
    let to = change.to.name();

    let effects = std::mem::take(&mut change.effects);
    let label = cause.label(&definition);
    let kind = match cause {
        Cause::Event(event) => {
            EventKind::Committed { event: change.event_name(&definition, event), from, to }
        }
        Cause::Timer(id) => EventKind::TimedOut { timer: &definition.timer(id).name, from, to },
        Cause::Recorded => {
            EventKind::Recorded { event: change.event_name.as_deref().unwrap_or(&label), state: to }
        }
        Cause::Force => EventKind::Forced { from, to },
        Cause::Done(_)
        | Cause::Error(_)
        | Cause::Undone
        | Cause::Compensated
        | Cause::Always
        | Cause::SendRejected => EventKind::Committed { event: &label, from, to },
    };
    let revision = RevisionKind::Transition { cause, change: &change };
    write_revision(apply, instance, revision, effects, kind, details);
}

/// Writes an already selected transition for an internal event, such as a task's outcome.
pub(crate) fn write_decided(apply: &mut Apply<'_>, instance: &mut Instance<'_>, decided: Decided) {
    let mut details = Details::of(apply.entry, Some(&decided.data));
    details.tasks.extend(decided.task);
    write_transition(apply, instance, decided.cause, decided.change, details);
}

/// Moves an instance to the newest version of its machine.
pub(crate) fn write_migration(
    apply: &mut Apply<'_>,
    instance: &mut Instance<'_>,
    to: MigratingInstance,
    mut change: StateChange,
    successors: &Successors<'_>,
) {
    change_version(apply, instance, to, &change);

    let effects = std::mem::take(&mut change.effects);
    let revision = RevisionKind::Migration { successors, change: &change };
    let kind = EventKind::Migrated { to: change.to.name() };
    write_revision(apply, instance, revision, effects, kind, Details::default());
}

/// Deletes an instance, and cancels its work.
pub(crate) fn write_deletion(
    apply: &mut Apply<'_>,
    mut instance: Instance<'_>,
    mut details: Details<'_>,
) {
    if instance.has_deferred() {
        apply
            .jobs_mut()
            .push(&instance.definition.shared_name(), &Job::DropDeferred(instance.address()));
    }
    unblock_steps(apply, &mut instance, |_| true);
    detach_child(apply, &mut instance, Failure::Deleted);
    details.tasks = close_all_runs(apply, &mut instance);
    // A deletion records no inputs, which would otherwise outlive the instance's own events.
    details.tasks.iter_mut().for_each(|task| task.input = None);
    remove_instance(apply, &mut instance, details);
}

fn write_revision(
    apply: &mut Apply<'_>,
    instance: &mut Instance<'_>,
    revision: RevisionKind<'_>,
    Effects { appends, messages, spawns }: Effects,
    kind: EventKind<'_>,
    mut details: Details<'_>,
) {
    count_revision(apply, instance);
    instance.count_appends(&appends);
    unblock_stopped_timers(apply, instance, revision);
    let is_releasing = instance.deferred_due_ms().is_some() || instance.has_deferred_cancellation();
    if revision.may_change_state() || is_releasing {
        instance.offer_deferred_at(apply.entry.timestamp_ms);
    }
    // Queue the jobs of runs, then messages, then the report to the parent. Jobs run in order, so
    // children exist before they receive messages, and a child's messages precede its outcome.
    details.tasks.append(&mut update_runs(apply, instance, revision));
    details.spawned = spawn_runs(apply, instance, &spawns, revision.actor(apply.entry));
    let send = |event| send_message(apply, instance, event, &details.spawned);
    details.sent = messages.into_iter().map(send).collect();
    // Append to streams after `update_runs`, so new records follow the ends of cancelled attempts.
    write_appends(apply, instance, appends);
    update_parent(apply, instance, revision);
    save_revision(apply, instance, kind, details);
}

/// Clears the blocked work of failed timers whose state the instance has exited.
fn unblock_stopped_timers(
    apply: &mut Apply<'_>,
    instance: &mut Instance<'_>,
    revision: RevisionKind<'_>,
) {
    if instance.blocked_steps().is_empty() {
        return;
    }
    let definition = Arc::clone(&instance.definition);
    let stops_all = instance.is_final();
    unblock_steps(apply, instance, |step| {
        let Step::Timer(id) = step else { return false };
        stops_all
            || definition
                .timer(id)
                .state
                .is_some_and(|state| !revision.stays_in(&definition, state))
    });
}

/// Queues a message, and describes it for the history. `spawned` is the work of the same revision.
fn send_message(
    apply: &mut Apply<'_>,
    sender: &Instance<'_>,
    event: Outgoing,
    spawned: &[SpawnedWork],
) -> SentMessage {
    let sent = SentMessage {
        machine: Arc::clone(&event.machine),
        id: event.id.clone(),
        event: Arc::clone(&event.event),
        data: event.data.as_ref().and_then(|it| Recorded::new(it.len(), || Some(it.clone()))),
    };
    apply.meter.charge(sender.definition.invocations().len() + spawned.len());
    let mut creating_runs = runs_with_named_children(sender, &event.machine);
    let creates = |it: &&SpawnedWork| {
        it.machine.as_ref() == Some(&event.machine)
            && it.id.as_ref().is_none_or(|id| *id == event.id)
    };
    creating_runs.extend(spawned.iter().filter(creates).map(|it| it.invocation));
    let message = Message {
        sender: Sender::Instance {
            origin: sender.next_origin(EventCauseKind::Message),
            creating_runs,
        },
        event,
        roles: Some(sender.definition.send_roles().to_vec()),
        time_ms: apply.entry.timestamp_ms,
        trace: apply.trace,
    };
    apply.jobs_mut().push(&sender.definition.shared_name(), &Job::Deliver(message.into()));
    sent
}
