//! The only functions that write the record of an instance. They keep its history, the indexes, the
//! counts, the statistics and the quota consistent with the record.

use std::sync::Arc;

use quorate_api::feed::LogPosition;
use quorate_api::outcome::RejectionCode;
use quorate_definition::StateId;
use quorate_definition::expr::Data;
use quorate_definition::meter::COPY_BYTES_PER_UNIT;

use super::apply::Apply;
use super::command::Import;
use super::record::{Instance, InstanceRecord, Runs, instance_key};
use super::relations::ParentLink;
use super::stalled::Stalled;
use crate::catalog::MachineId;
use crate::chart::{Appended, Cause, Outgoing, StateChange, Timers, Trigger};
use crate::cost::WRITE_COST;
use crate::events::{Details, Event, EventKind, History, NewContext, Origin};
use crate::statistics::Traversal;
use crate::storage::record::to_entry;

/// An instance that is to be created.
#[derive(Copy, Clone, Debug)]
pub(crate) struct NewInstance<'a> {
    pub(crate) machine: &'a str,
    pub(crate) id: &'a str,
    /// The context values that differ from the defaults, as a JSON object.
    pub(crate) context: Option<&'a str>,
    pub(crate) import: Option<&'a Import>,
    /// The other instance that creates this one.
    pub(crate) origin: Option<&'a Origin>,
    pub(crate) parent: Option<&'a ParentLink>,
}

impl NewInstance<'_> {
    /// When the instance is created, and when it enters its state.
    pub(crate) fn times_ms(&self, now_ms: u64) -> (u64, u64) {
        let entered_ms = self.import.and_then(|it| it.entered_ms).unwrap_or(now_ms).min(now_ms);
        let created_ms = self.import.and_then(|it| it.created_ms).unwrap_or(entered_ms);
        (created_ms.min(entered_ms), entered_ms)
    }
}

/// The parts of an instance that a migration changes.
pub(crate) struct MigratingInstance {
    pub(crate) state: StateId,
    pub(crate) context: Box<[Data]>,
    pub(crate) ended_ms: u64,
    pub(crate) timers: Timers,
    pub(crate) stalled: Vec<Stalled>,
    /// The outermost of the states to which the migration led that an eventless transition has
    /// left.
    pub(crate) exited: Option<StateId>,
    /// Whether an eventless transition has entered a state with `commit`.
    pub(crate) commits: bool,
    /// What the eventless transitions send.
    pub(crate) messages: Vec<Outgoing>,
    /// What they append.
    pub(crate) appends: Vec<Appended>,
}

impl Apply<'_> {
    /// Builds and counts an instance of the newest version, which the caller must then save. The id
    /// must be unused, and `change` must have a context.
    pub(crate) fn new_instance<'a>(
        &mut self,
        new: NewInstance<'a>,
        change: StateChange,
    ) -> Instance<'a> {
        let NewInstance { machine, id, .. } = new;
        let machine = self.db.catalog.known(machine);
        let version = machine.latest_version();
        let event = self.db.events.next_id();
        let now_ms = self.entry.timestamp_ms;
        let (created_ms, since_ms) = new.times_ms(now_ms);
        let record = InstanceRecord {
            history: History::starting_at(event),
            version: version.definition.version(),
            state: change.to,
            revision: 0,
            created_ms,
            since_ms,
            entered: event,
            ended_ms: if version.definition.is_final(change.to) { since_ms } else { 0 },
            changed_ms: now_ms,
            position: LogPosition::default(),
            traversed_ms: (since_ms != now_ms).then_some(since_ms),
            bytes: 0,
            revisions_over_quota: 0,
            paced_ms: None,
            timers: change.started,
            runs: Runs::default(),
            context: change.context.unwrap_or_default().into(),
            relations: None,
        };
        let definition = Arc::clone(&version.definition);
        let mut instance = Instance {
            id,
            record,
            definition: Arc::clone(&definition),
            machine_id: machine.id(),
            definition_id: version.id,
            stream_lengths: new.stream_lengths(&definition),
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
        self.count_traversal(instance.machine_id, &traversal);
        self.db.instances.total += 1;
        self.reserve_streams(&mut instance, new);

        if let Some(parent) = new.parent {
            instance.record.relations_mut().parent = Some(parent.clone());
        }

        instance
    }

    /// Gives an instance the state, the context and the timers of a transition, and counts the
    /// transition. The caller must then save the instance.
    pub(crate) fn change_state(
        &mut self,
        instance: &mut Instance<'_>,
        cause: Cause,
        change: &mut StateChange,
    ) {
        if cause == Cause::Undone {
            // This is no transition, so the statistics continue to count from the previous one.
            instance.record.traversed_ms.get_or_insert(instance.record.changed_ms);
            return;
        }
        self.meter.charge(instance.index_cost());
        if let Some(values) = change.context.take() {
            instance.set_context(values.into());
        }
        let definition = Arc::clone(&instance.definition);
        let label = cause.label(&definition);
        let now_ms = self.entry.timestamp_ms;
        let record = &mut instance.record;

        // The duration is unknown if a restore has set the time back.
        let previous_ms = record.traversed_ms.unwrap_or(record.changed_ms);
        let traversal = Traversal {
            definition: &definition,
            from: Some(record.state),
            to: change.to,
            trigger: &label,
            duration_ms: now_ms.checked_sub(previous_ms),
            now_ms,
        };
        self.count_traversal(instance.machine_id, &traversal);

        if matches!(cause, Cause::Event(_) | Cause::Force | Cause::SendRejected) {
            record.paced_ms = (!self.db.has_room()).then_some(now_ms);
        }
        record.state = change.to;
        record.traversed_ms = None;
        if let Cause::Timer(id) = cause {
            record.timers.stop(id);
        }
        change.update_timers(&definition, &mut record.timers);
        if change.exited.is_some() {
            record.entered = self.db.events.next_id();
            record.since_ms = now_ms;
            record.ended_ms = if definition.is_final(change.to) { now_ms } else { 0 };
        }
    }

    /// Moves an instance to the newest version of its machine. The caller must then save the instance.
    pub(crate) fn change_version(&mut self, instance: &mut Instance<'_>, to: MigratingInstance) {
        self.meter.charge(instance.index_cost());

        let new = Arc::clone(self.db.catalog.known(instance.definition.name()).latest());
        self.migrate_streams(instance, &new);
        instance.set_version(self.db.catalog.known(instance.definition.name()).latest_version());
        instance.set_context(to.context);
        self.replace_stalled(instance, to.stalled);

        let record = &mut instance.record;
        record.state = to.state;
        record.ended_ms = to.ended_ms;
        record.timers = to.timers;
        // A migration is no transition, so the statistics go on counting from the previous one.
        record.traversed_ms.get_or_insert(record.changed_ms);
        if to.exited.is_some() {
            record.entered = self.db.events.next_id();
            record.since_ms = self.entry.timestamp_ms;
        }
    }

    /// Deletes an instance. That hides its history; the events stay until the feed has evicted
    /// them.
    pub(crate) fn remove_instance(&mut self, instance: &Instance<'_>, details: Details<'_>) {
        self.meter.charge(WRITE_COST + instance.index_cost());
        self.delete_streams(instance);

        let db = &mut *self.db;
        db.remove_from_indexes(instance, self.meter);
        db.quota.resize(instance.record.bytes, 0);
        db.instances.total -= 1;
        db.storage.delete(instance_key(instance.machine_id, instance.id));

        let kind = EventKind::Deleted { from: instance.state_name() };
        let mut event = Event::new(self.entry, &instance.definition, kind, details);
        event.id = instance.id;
        event.revision = instance.record.revision;
        db.events.append_deletion(&mut db.storage, &instance.record.history, event, self.meter);
    }

    fn count_traversal(&mut self, machine: MachineId, traversal: &Traversal<'_>) {
        self.db.statistics.count_traversal(machine, traversal, &self.db.storage.limits);
    }

    /// Counts the revisions that an instance gets in a row above the quota, which reveals a loop.
    pub(crate) fn count_revision(&self, instance: &mut Instance<'_>) {
        let record = &mut instance.record;
        record.revisions_over_quota =
            if self.db.has_room() { 0 } else { record.revisions_over_quota + 1 };
    }

    /// Gives a changed instance its next revision, appends the event, and saves the instance.
    pub(crate) fn save_revision(
        &mut self,
        instance: &mut Instance<'_>,
        kind: EventKind<'_>,
        details: Details<'_>,
    ) {
        let Apply { entry, meter, .. } = *self;
        let db = &mut *self.db;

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
        self.save(instance);
    }

    /// Saves a change to the timers or the tasks of an instance, without a revision or an event.
    pub(crate) fn save_without_revision(&mut self, instance: &mut Instance<'_>) {
        self.meter.charge(WRITE_COST + 2 * instance.index_cost());
        self.save(instance);
    }

    /// Adds a rejected proposal to the history of an instance, and saves the instance.
    pub(crate) fn record_rejection(
        &mut self,
        instance: &mut Instance<'_>,
        trigger: &Trigger,
        code: RejectionCode,
        details: Details<'_>,
    ) {
        let (event, to) = match trigger {
            Trigger::Event(name) => (Some(name.as_str()), None),
            Trigger::State(name) | Trigger::Force { state: name, .. } => {
                (None, Some(name.as_str()))
            }
        };
        let Instance { record, definition, .. } = instance;
        let state = definition.state_name(record.state);
        let kind = EventKind::Rejected { event, to, state, code: code.number() };
        let mut event = Event::new(self.entry, definition, kind, details);
        event.revision = record.revision;
        record.history.add_rejection(&mut self.db.storage, &event, self.meter);
        self.save(instance);
    }

    fn save(&mut self, instance: &mut Instance<'_>) {
        let is_new = instance.stored.is_none();
        self.db.update_indexes(instance, self.meter);
        let bytes = instance.size();
        self.db.quota.resize(std::mem::replace(&mut instance.record.bytes, bytes), bytes);

        let key = instance_key(instance.machine_id, instance.id);
        let (key, record) = to_entry(&key, &instance.record);
        self.meter.charge(record.len() / COPY_BYTES_PER_UNIT);
        if is_new {
            self.db.storage.insert(key, record);
        } else {
            self.db.storage.put(key, record);
        }
    }
}
