//! The write path: whatever has moved an instance, its messages and invocations follow here, and it
//! gets its next revision. A state that the instance has only passed through starts nothing.

use std::sync::Arc;

use quorate_api::relations::EventCauseKind;

use crate::chart::{Appended, Cause, Outgoing, StateChange};
use crate::error::Failure;
use crate::events::{Details, EventKind};
use crate::instance::{Apply, Instance, MigratingInstance, NewInstance};
use crate::invocation::{Decided, RevisionKind, Successors};
use crate::job::{Job, Message, Sender, Step};

impl Apply<'_> {
    /// Adds an instance of the newest version. The id must be unused, and `change` must have a
    /// context.
    pub(super) fn write_creation<'a>(
        &mut self,
        new: NewInstance<'a>,
        mut change: StateChange,
    ) -> Instance<'a> {
        let messages = std::mem::take(&mut change.messages);
        let appends = std::mem::take(&mut change.appends);
        let mut instance = self.new_instance(new, change);

        let definition = Arc::clone(&instance.definition);
        let kind = EventKind::Created { to: definition.state_name(instance.record.state) };
        let details = Details {
            created_ms: new.import.map(|_| instance.record.created_ms),
            origin: new.origin.cloned().map(Box::new),
            ..Details::of(self.entry, None)
        };
        self.write_revision(
            &mut instance,
            RevisionKind::Creation,
            messages,
            appends,
            kind,
            details,
        );
        instance
    }

    /// Moves an instance through a transition.
    pub(crate) fn write_transition(
        &mut self,
        instance: &mut Instance<'_>,
        cause: Cause,
        mut change: StateChange,
        details: Details<'_>,
    ) {
        let definition = Arc::clone(&instance.definition);
        let from = definition.state_name(instance.record.state);
        let to = definition.state_name(change.to);
        self.change_state(instance, cause, &mut change);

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
            | Cause::SendRejected => EventKind::Committed { event: &label, from, to },
        };
        self.write_revision(
            instance,
            RevisionKind::Transition { cause, exited: change.exited, commits: change.commits },
            messages,
            appends,
            kind,
            details,
        );
    }

    /// Takes the transition for an event that the cluster has raised.
    pub(crate) fn write_decided(&mut self, instance: &mut Instance<'_>, decided: Decided) {
        let mut details = Details::of(self.entry, Some(&decided.data));
        details.tasks.extend(decided.task);
        self.write_transition(instance, decided.cause, decided.change, details);
    }

    /// Moves an instance to the newest version of its machine.
    pub(crate) fn write_migration(
        &mut self,
        instance: &mut Instance<'_>,
        mut to: MigratingInstance,
        successors: &Successors<'_>,
    ) {
        let revision_kind =
            RevisionKind::Migration { exited: to.exited, commits: to.commits, successors };
        let messages = std::mem::take(&mut to.messages);
        let appends = std::mem::take(&mut to.appends);
        self.change_version(instance, to);

        let new = Arc::clone(&instance.definition);
        let kind = EventKind::Migrated { to: new.state_name(instance.record.state) };
        self.write_revision(instance, revision_kind, messages, appends, kind, Details::default());
    }

    /// Deletes an instance, and cancels its work.
    pub(crate) fn write_deletion(&mut self, mut instance: Instance<'_>, mut details: Details<'_>) {
        if instance.has_deferred() {
            self.jobs_mut()
                .push(&instance.definition.shared_name(), &Job::DropDeferred(instance.address()));
        }
        self.lift_stalled(&mut instance, |_| true);
        self.detach_child(&mut instance, Failure::Deleted);
        details.tasks = self.close_all_runs(&mut instance);
        self.remove_instance(&instance, details);
    }

    fn write_revision(
        &mut self,
        instance: &mut Instance<'_>,
        revision: RevisionKind<'_>,
        messages: Vec<Outgoing>,
        appends: Vec<Appended>,
        kind: EventKind<'_>,
        mut details: Details<'_>,
    ) {
        self.count_revision(instance);
        instance.count_appends(&appends);
        self.lift_stopped_timers(instance, revision);
        let is_releasing =
            instance.deferred_due_ms().is_some() || instance.stalled(Step::Deferred).is_some();
        if revision.may_change_state() || is_releasing {
            instance.offer_deferred_at(self.entry.timestamp_ms);
        }
        // Jobs are done in order: children are created before they get messages, and a parent gets the messages
        // of its child before the outcome.
        details.tasks.append(&mut self.update_runs(instance, revision));
        messages.into_iter().for_each(|event| self.send(instance, event));
        // The items come after the ends of the attempts that this revision has cancelled.
        self.write_appends(instance, appends);
        self.update_parent(instance, revision);
        self.save_revision(instance, kind, details);
    }

    /// Forgets the blocked timers whose state was left.
    fn lift_stopped_timers(&mut self, instance: &mut Instance<'_>, revision: RevisionKind<'_>) {
        if instance.stalled_steps().is_empty() {
            return;
        }
        let definition = Arc::clone(&instance.definition);
        let stops_all = instance.is_final();
        self.lift_stalled(instance, |step| {
            let Step::Timer(id) = step else { return false };
            stops_all
                || definition
                    .timer(id)
                    .state
                    .is_some_and(|state| !revision.stays_in(&definition, state))
        });
    }

    fn send(&mut self, sender: &Instance<'_>, event: Outgoing) {
        self.meter.charge(sender.definition.invocations().len());
        let message = Message {
            sender: Sender::Instance {
                origin: sender.next_origin(EventCauseKind::Message),
                creating_runs: sender.runs_with_named_children(&event.machine),
            },
            event,
            roles: Some(sender.definition.send_roles().to_vec()),
            time_ms: self.entry.timestamp_ms,
        };
        self.jobs_mut().push(&sender.definition.shared_name(), &Job::Deliver(message.into()));
    }
}
