//! The write path: whatever has moved an instance, its messages and invocations follow here, and it
//! gets its next revision. A state that the instance has only passed through starts nothing.

use std::sync::Arc;

use crate::chart::{Cause, StateChange};
use crate::events::{Details, EndedTask, EventKind};
use crate::instance::{Apply, Instance, MigratingInstance, NewInstance};
use crate::invocation::{Decided, RevisionKind};

impl Apply<'_> {
    /// Adds an instance of the newest version. The id must be unused, and `change` must have a
    /// context.
    pub(super) fn write_creation<'a>(
        &mut self,
        new: NewInstance<'a>,
        mut change: StateChange,
    ) -> Instance<'a> {
        let messages = std::mem::take(&mut change.messages);
        let mut instance = self.new_instance(new, change);
        if !new.is_imported {
            self.send_events(&instance, messages);
        }
        let definition = Arc::clone(&instance.definition);
        let kind = EventKind::Created { to: definition.state_name(instance.record.state) };
        let details = Details {
            original_time_ms: new.original_time_ms,
            origin: new.origin.cloned().map(Box::new),
            ..Details::of(self.entry, None)
        };
        self.write_revision(&mut instance, RevisionKind::Creation, kind, details);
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
        if cause != Cause::Stopped {
            instance.record.is_imported = change.is_imported;
        }
        if !instance.record.is_imported {
            self.send_events(instance, std::mem::take(&mut change.messages));
        }
        let definition = Arc::clone(&instance.definition);
        let from = definition.state_name(instance.record.state);
        let to = definition.state_name(change.to);
        self.change_state(instance, cause, &mut change, details.original_time_ms);

        let label = cause.label(&definition);
        let kind = match cause {
            Cause::Event(event) => {
                EventKind::Committed { event: change.event_name(&definition, event), from, to }
            }
            Cause::Timer(id) => EventKind::TimedOut { timer: &definition.timer(id).name, from, to },
            Cause::Force => EventKind::Forced { from, to },
            Cause::TaskDone(_)
            | Cause::TaskError(_)
            | Cause::FanOutDone(_)
            | Cause::FanOutError(_)
            | Cause::Stopped
            | Cause::SendRejected => EventKind::Committed { event: &label, from, to },
        };
        self.write_revision(
            instance,
            RevisionKind::Transition { cause, exited: change.exited },
            kind,
            details,
        );
    }

    /// Takes the transition for an event that the cluster has raised. `task` is the task that ends
    /// with this transition, if any.
    pub(crate) fn write_decided(
        &mut self,
        instance: &mut Instance<'_>,
        decided: Decided,
        task: Option<EndedTask>,
    ) {
        let mut details = Details::of(self.entry, Some(&decided.data));
        details.tasks.extend(task);
        self.write_transition(instance, decided.cause, decided.change, details);
    }

    /// Moves an instance to the newest version of its machine.
    pub(crate) fn write_migration(
        &mut self,
        instance: &mut Instance<'_>,
        mut to: MigratingInstance,
    ) {
        let old = Arc::clone(&instance.definition);
        let revision_kind = RevisionKind::Migration {
            old: &old,
            old_leaf: instance.record.state,
            exited: to.exited,
        };
        let messages = std::mem::take(&mut to.messages);
        self.change_version(instance, to);
        self.send_events(instance, messages);

        let new = Arc::clone(&instance.definition);
        let kind = EventKind::Migrated { to: new.state_name(instance.record.state) };
        self.write_revision(instance, revision_kind, kind, Details::default());
    }

    /// Deletes an instance, and cancels its work.
    pub(crate) fn write_deletion(&mut self, mut instance: Instance<'_>, mut details: Details<'_>) {
        self.discard_deferred(&mut instance);
        details.tasks = self.end_invocations(&mut instance);
        self.remove_instance(&instance, details);
    }

    fn write_revision(
        &mut self,
        instance: &mut Instance<'_>,
        revision_kind: RevisionKind<'_>,
        kind: EventKind<'_>,
        mut details: Details<'_>,
    ) {
        self.count_revision(instance);
        if !matches!(revision_kind, RevisionKind::Transition { exited: None, .. }) {
            instance.offer_deferred_at(self.entry.timestamp_ms);
        }
        details.tasks.append(&mut self.update_invocations(instance, revision_kind));
        self.save_revision(instance, kind, details);
    }
}
