//! The write path: the only functions that write the record of an instance. They keep its history,
//! the indexes, the counts, the statistics and the quota consistent with it.

use std::sync::Arc;

use quorate_api::feed::LogPosition;
use quorate_api::outcome::RejectionCode;
use quorate_definition::expr::Data;
use quorate_definition::meter::{COPY_BYTES_PER_UNIT, Meter};
use quorate_definition::{Definition, StateId};
use quorate_replica::state_machine::Context;

use super::Database;
use super::propose::NewInstance;
use super::record::{Instance, InstanceRecord, InstanceTasks, instance_key};
use crate::catalog::MachineId;
use crate::chart::{Cause, Outgoing, StateChange, Timers, Trigger};
use crate::cost::WRITE_COST;
use crate::events::{Details, EndedTask, Event, EventKind, History, NewContext};
use crate::statistics::Traversal;
use crate::storage::record::to_entry;

/// Keeps the tasks of an instance in step with its states.
///
/// Tasks are built on instances, so this module cannot know them. The write path calls this trait
/// instead, after each macrostep. A state that an instance only passes through starts nothing.
pub(crate) trait Invoker {
    /// Starts and cancels tasks after an instance has moved, and returns those that it has
    /// cancelled. `has_cancelled` says whether the movement has cancelled a fan-out.
    fn follow(
        &mut self,
        db: &mut Database,
        entry: &Context,
        instance: &mut Instance<'_>,
        movement: Movement<'_>,
        has_cancelled: bool,
        meter: &Meter,
    ) -> Vec<EndedTask>;

    /// Cancels the tasks of an instance that is being deleted, and returns them.
    fn cancel_all(
        &mut self,
        db: &mut Database,
        instance: &mut Instance<'_>,
        meter: &Meter,
    ) -> Vec<EndedTask>;

    /// Removes the tasks of a deleted instance that workers still hold.
    fn purge(&mut self, db: &mut Database, machine: &str, id: &str, meter: &Meter);

    /// Delivers the event `invoke.stopped`, which is due, and saves the instance.
    fn deliver_stopped(
        &mut self,
        db: &mut Database,
        entry: &Context,
        instance: &mut Instance<'_>,
        meter: &Meter,
    );
}

/// How an instance has come to its present states. `exited` is the outermost state that it has
/// left, even if it has entered it again.
#[derive(Copy, Clone, Debug)]
pub(crate) enum Movement<'a> {
    Creation,
    Transition {
        cause: Cause,
        exited: Option<StateId>,
    },
    /// `exited` is a state of the new version, which an eventless transition has left.
    Migration {
        old: &'a Definition,
        old_leaf: StateId,
        exited: Option<StateId>,
    },
}

impl Movement<'_> {
    /// The `actor` for expressions. Whoever happens to set off a timer has nothing to do with it.
    pub(crate) fn actor(self, entry: &Context) -> Option<&str> {
        match self {
            Movement::Migration { .. }
            | Movement::Transition { cause: Cause::Timer(_) | Cause::Stopped, .. } => None,
            Movement::Creation | Movement::Transition { .. } => entry.actor.as_deref(),
        }
    }
}

/// Changes instances on behalf of one command or timer entry, and charges its meter.
pub(crate) struct Writer<'a> {
    pub(crate) db: &'a mut Database,
    pub(crate) invoker: &'a mut dyn Invoker,
    pub(crate) entry: &'a Context,
    pub(crate) meter: &'a Meter,
}

/// The parts of an instance that a migration changes.
pub(crate) struct MigratingInstance {
    pub(crate) state: StateId,
    pub(crate) context: Box<[Data]>,
    pub(crate) ended_ms: u64,
    pub(crate) timers: Timers,
    /// The outermost of the states to which the migration led that an eventless transition has
    /// left.
    pub(crate) exited: Option<StateId>,
    /// What the eventless transitions send.
    pub(crate) messages: Vec<Outgoing>,
}

impl Writer<'_> {
    /// Adds an instance of the newest version. The id must be unused, and `change` must have a
    /// context.
    pub(super) fn insert<'a>(&mut self, new: NewInstance<'a>, change: StateChange) -> Instance<'a> {
        let NewInstance { machine, id, original_time_ms, .. } = new;
        let machine = self.db.catalog.known(machine);
        let version = machine.latest_version();
        let event = self.db.events.next_id();
        let now_ms = self.entry.timestamp_ms;
        let record = InstanceRecord {
            history: History::starting_at(event),
            version: version.definition.version(),
            state: change.to,
            revision: 0,
            created_ms: original_time_ms.unwrap_or(now_ms),
            since_ms: now_ms,
            entered: event,
            ended_ms: if version.definition.is_final(change.to) { now_ms } else { 0 },
            changed_ms: now_ms,
            position: LogPosition::default(),
            traversed_ms: original_time_ms,
            bulk_operation: None,
            bytes: 0,
            revisions_over_quota: 0,
            timers: change.started,
            tasks: InstanceTasks::default(),
            context: change.context.unwrap_or_default().into(),
            relations: None,
            is_imported: new.is_imported,
        };
        let definition = Arc::clone(&version.definition);
        let mut instance = Instance {
            id,
            record,
            definition: Arc::clone(&definition),
            machine_id: machine.id(),
            definition_id: version.id,
            stored: None,
        };
        let traversal = Traversal {
            definition: &definition,
            from: None,
            to: change.to,
            trigger: "(create)",
            duration_ms: None,
            now_ms,
        };
        self.count(instance.machine_id, &traversal);
        self.db.instances.total += 1;

        let kind = EventKind::Created { to: definition.state_name(change.to) };
        let origin = new.origin.cloned().map(Box::new);
        let details = Details { original_time_ms, origin, ..Details::of(self.entry, None) };
        if let Some(parent) = new.parent {
            instance.record.relations_mut().parent = Some(parent.clone());
        }
        if !new.is_imported {
            self.send_events(&instance, change.messages);
        }
        self.revise(&mut instance, Movement::Creation, kind, details);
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
        self.meter.charge(instance.index_cost());
        if cause != Cause::Stopped {
            instance.record.is_imported = change.is_imported;
        }
        if !instance.record.is_imported {
            self.send_events(instance, std::mem::take(&mut change.messages));
        }
        if let Some(values) = change.context.take() {
            instance.set_context(values.into());
        }
        let definition = Arc::clone(&instance.definition);
        let label = cause.label(&definition);
        let now_ms = self.entry.timestamp_ms;
        let record = &mut instance.record;

        // An import can claim any time. If that is before the previous one, the duration is
        // unknown.
        let previous_ms = record.traversed_ms.unwrap_or(record.changed_ms);
        let traversal = Traversal {
            definition: &definition,
            from: Some(record.state),
            to: change.to,
            trigger: &label,
            duration_ms: details.original_time_ms.unwrap_or(now_ms).checked_sub(previous_ms),
            now_ms,
        };
        self.count(instance.machine_id, &traversal);

        let from = definition.state_name(record.state);
        let to = definition.state_name(change.to);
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

        record.state = change.to;
        record.traversed_ms = details.original_time_ms;
        if let Cause::Timer(id) = cause {
            record.timers.stop(id);
        }
        change.update_timers(&definition, &mut record.timers);
        if change.exited.is_some() {
            record.entered = self.db.events.next_id();
            record.since_ms = now_ms;
            record.ended_ms = if definition.is_final(change.to) { now_ms } else { 0 };
        }
        self.revise(instance, Movement::Transition { cause, exited: change.exited }, kind, details);
    }

    /// Moves an instance to the newest version of its machine.
    pub(crate) fn write_migration(&mut self, instance: &mut Instance<'_>, to: MigratingInstance) {
        self.meter.charge(instance.index_cost());
        let old = Arc::clone(&instance.definition);
        let movement =
            Movement::Migration { old: &old, old_leaf: instance.record.state, exited: to.exited };
        instance.set_version(self.db.catalog.known(old.name()).latest_version());
        instance.set_context(to.context);
        self.send_events(instance, to.messages);

        let record = &mut instance.record;
        record.state = to.state;
        record.is_imported = false;
        record.ended_ms = to.ended_ms;
        record.timers = to.timers;
        // A migration is no transition, so the statistics go on counting from the previous one.
        record.traversed_ms.get_or_insert(record.changed_ms);
        if to.exited.is_some() {
            record.entered = self.db.events.next_id();
            record.since_ms = self.entry.timestamp_ms;
        }
        let new = Arc::clone(&instance.definition);
        let kind = EventKind::Migrated { to: new.state_name(to.state) };
        self.revise(instance, movement, kind, Details::default());
    }

    /// Deletes an instance. That hides its history; the events stay until the feed has evicted
    /// them.
    pub(crate) fn write_deletion(&mut self, mut instance: Instance<'_>, mut details: Details<'_>) {
        self.meter.charge(WRITE_COST + instance.index_cost());
        self.end_relations(&mut instance);
        details.tasks = self.invoker.cancel_all(self.db, &mut instance, self.meter);
        let db = &mut *self.db;
        db.remove_from_indexes(&instance, self.meter);
        db.quota.resize(instance.record.bytes, 0);
        db.instances.total -= 1;
        db.storage.delete(instance_key(instance.machine_id, instance.id));

        let kind = EventKind::Deleted { from: instance.state_name() };
        let mut event = Event::new(self.entry, &instance.definition, kind, details);
        event.id = instance.id;
        event.revision = instance.record.revision;
        db.events.append_deletion(&mut db.storage, &instance.record.history, event, self.meter);
    }

    fn count(&mut self, machine: MachineId, traversal: &Traversal<'_>) {
        self.db.statistics.count_traversal(machine, traversal, &self.db.storage.limits);
    }

    /// Gives a changed instance its next revision: updates its tasks, appends the event, and saves
    /// it.
    fn revise(
        &mut self,
        instance: &mut Instance<'_>,
        movement: Movement<'_>,
        kind: EventKind<'_>,
        mut details: Details<'_>,
    ) {
        let Writer { entry, meter, .. } = *self;
        let record = &mut instance.record;
        record.revisions_over_quota =
            if self.db.check_quota().is_ok() { 0 } else { record.revisions_over_quota + 1 };
        let has_cancelled = self.update_relations(instance, movement);
        let db = &mut *self.db;
        let mut cancelled =
            self.invoker.follow(db, entry, instance, movement, has_cancelled, meter);
        details.tasks.append(&mut cancelled);

        let Instance { record, definition, stored, .. } = instance;
        record.revision += 1;
        record.changed_ms = entry.timestamp_ms;
        let mut event = Event::new(entry, definition, kind, details);
        event.id = instance.id;
        event.revision = record.revision;
        let has_same_fields = stored.as_ref().filter(|stored| stored.definition.is_none());
        let context = NewContext {
            fields: definition.context(),
            values: &record.context,
            previous: has_same_fields.map(|it| it.context.as_deref().unwrap_or(&record.context)),
        };
        let limit = definition.history_limit();
        db.events.append_revision(
            &mut db.storage,
            &mut record.history,
            event,
            context,
            limit,
            meter,
        );
        record.position = db.events.end();

        meter.charge(WRITE_COST + instance.index_cost());
        db.save(instance, meter);
    }
}

impl Database {
    /// Saves a change to the timers or the tasks of an instance, without a revision or an event.
    pub(crate) fn amend(&mut self, instance: &mut Instance<'_>, meter: &Meter) {
        meter.charge(WRITE_COST + 2 * instance.index_cost());
        self.save(instance, meter);
    }

    /// Adds a rejected proposal to the history of an instance, and saves the instance.
    pub(crate) fn record_rejection(
        &mut self,
        entry: &Context,
        instance: &mut Instance<'_>,
        trigger: &Trigger,
        code: RejectionCode,
        details: Details<'_>,
        meter: &Meter,
    ) {
        let (event, to) = match trigger {
            Trigger::Event(name) => (Some(name.as_str()), None),
            Trigger::State(name) | Trigger::Force(name) => (None, Some(name.as_str())),
        };
        let Instance { record, definition, .. } = instance;
        let state = definition.state_name(record.state);
        let kind = EventKind::Rejected { event, to, state, code: code.number() };
        let mut event = Event::new(entry, definition, kind, details);
        event.revision = record.revision;
        record.history.add_rejection(&mut self.storage, &event, meter);
        self.save(instance, meter);
    }

    fn save(&mut self, instance: &mut Instance<'_>, meter: &Meter) {
        let is_new = instance.stored.is_none();
        self.update_indexes(instance, meter);
        let bytes = instance.size();
        self.quota.resize(std::mem::replace(&mut instance.record.bytes, bytes), bytes);

        let key = instance_key(instance.machine_id, instance.id);
        let (key, record) = to_entry(&key, &instance.record);
        meter.charge(record.len() / COPY_BYTES_PER_UNIT);
        if is_new {
            self.storage.insert(key, record);
        } else {
            self.storage.put(key, record);
        }
    }
}
