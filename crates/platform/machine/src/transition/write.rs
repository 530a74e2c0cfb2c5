//! The write path for every change to an instance: sends its messages, updates its invocations, and
//! saves its next revision. A state that the instance has only passed through starts nothing.

use std::sync::Arc;

use quorate_api::relations::EventCauseKind;

use crate::chart::{Appended, Cause, Outgoing, StateChange};
use crate::error::Failure;
use crate::events::{Details, EventKind};
use crate::instance::{
    Apply, Instance, MigratingInstance, NewInstance, change_state, change_version, count_revision,
    new_instance, remove_instance, save_revision, unblock_steps, write_appends,
};
use crate::invocation::{
    Decided, RevisionKind, Successors, close_all_runs, detach_child, runs_with_named_children,
    update_parent, update_runs,
};
use crate::job::{Job, Message, Sender, Step};

/// Adds an instance of the newest version. The id must be unused, and `change` must have a
/// context.
pub(super) fn write_creation<'a>(
    apply: &mut Apply<'_>,
    new: NewInstance<'a>,
    mut change: StateChange,
) -> Instance<'a> {
    let messages = std::mem::take(&mut change.messages);
    let appends = std::mem::take(&mut change.appends);
    let mut instance = new_instance(apply, new, change);

    let definition = Arc::clone(&instance.definition);
    let kind = EventKind::Created { to: definition.state_name(instance.record.state) };
    let details = Details {
        created_ms: new.import.map(|_| instance.record.created_ms),
        origin: new.origin.cloned().map(Box::new),
        ..Details::of(apply.entry, None)
    };
    write_revision(apply, &mut instance, RevisionKind::Creation, messages, appends, kind, details);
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
    let from = definition.state_name(instance.record.state);
    let to = definition.state_name(change.to);
    change_state(apply, instance, cause, &mut change);

    let messages = std::mem::take(&mut change.messages);
    let appends = std::mem::take(&mut change.appends);
    let label = cause.label(&definition);
    let kind = match cause {
        Cause::Event(event) => {
            EventKind::Committed { event: change.event_name(&definition, event), from, to }
        }
        Cause::Timer(id) => EventKind::TimedOut { timer: &definition.timer(id).name, from, to },
        Cause::Force => EventKind::Forced { from, to },
        Cause::Done(_)
        | Cause::Error(_)
        | Cause::Undone
        | Cause::Compensated
        | Cause::Always
        | Cause::SendRejected => EventKind::Committed { event: &label, from, to },
    };
    write_revision(
        apply,
        instance,
        RevisionKind::Transition { cause, exited: change.exited, commits: change.commits },
        messages,
        appends,
        kind,
        details,
    );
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
    mut to: MigratingInstance,
    successors: &Successors<'_>,
) {
    let revision_kind =
        RevisionKind::Migration { exited: to.exited, commits: to.commits, successors };
    let messages = std::mem::take(&mut to.messages);
    let appends = std::mem::take(&mut to.appends);
    change_version(apply, instance, to);

    let new = Arc::clone(&instance.definition);
    let kind = EventKind::Migrated { to: new.state_name(instance.record.state) };
    write_revision(apply, instance, revision_kind, messages, appends, kind, Details::default());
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
    remove_instance(apply, &mut instance, details);
}

fn write_revision(
    apply: &mut Apply<'_>,
    instance: &mut Instance<'_>,
    revision: RevisionKind<'_>,
    messages: Vec<Outgoing>,
    appends: Vec<Appended>,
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
    messages.into_iter().for_each(|event| send_message(apply, instance, event));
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

fn send_message(apply: &mut Apply<'_>, sender: &Instance<'_>, event: Outgoing) {
    apply.meter.charge(sender.definition.invocations().len());
    let message = Message {
        sender: Sender::Instance {
            origin: sender.next_origin(EventCauseKind::Message),
            creating_runs: runs_with_named_children(sender, &event.machine),
        },
        event,
        roles: Some(sender.definition.send_roles().to_vec()),
        time_ms: apply.entry.timestamp_ms,
    };
    apply.jobs_mut().push(&sender.definition.shared_name(), &Job::Deliver(message.into()));
}
