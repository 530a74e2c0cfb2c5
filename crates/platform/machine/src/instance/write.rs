//! The only functions that write the record of an instance. They keep its history, the indexes, the
//! counts, the statistics and the quota consistent with the record.

use std::sync::Arc;

use quorate_api::feed::LogPosition;
use quorate_api::outcome::RejectionCode;
use quorate_definition::expr::Data;
use quorate_definition::meter::COPY_BYTES_PER_UNIT;
use quorate_definition::{Configuration, StateId};

use super::apply::Apply;
use super::blocked_steps::{BlockedStep, replace_blocked_steps, unblock_steps};
use super::command::Import;
use super::index::queue::{set_queues, vacated_limits, wake_queue};
use super::record::{Instance, InstanceRecord, RegionRecord, Runs, instance_key};
use super::relations::ParentLink;
use super::streams::{delete_streams, reserve_streams};
use crate::catalog::MachineId;
use crate::chart::{AwaitedLimits, Cause, StateChange, Timers, Trigger};
use crate::cost::WRITE_COST;
use crate::events::{Details, Event, EventId, EventKind, History, NewContext, Origin};
use crate::job::Step;
use crate::statistics::Traversal;
use crate::storage::record::{SaveGuard, to_entry};
use crate::topic::Topic;

/// The parameters for creating an instance.
#[derive(Copy, Clone, Debug)]
pub(crate) struct NewInstance<'a> {
    pub(crate) machine: &'a str,
    pub(crate) id: &'a str,
    /// The context values that differ from the defaults, as a JSON object.
    pub(crate) context: Option<&'a str>,
    pub(crate) import: Option<&'a Import>,
    /// The instance that creates this one, by sending a message or invoking a child.
    pub(crate) origin: Option<&'a Origin>,
    pub(crate) parent: Option<&'a ParentLink>,
}

impl NewInstance<'_> {
    /// Returns the times at which the instance was created and entered its state, at most `now_ms`.
    pub(crate) fn times_ms(&self, now_ms: u64) -> (u64, u64) {
        let entered_ms = self.import.and_then(|it| it.entered_ms).unwrap_or(now_ms).min(now_ms);
        let created_ms = self.import.and_then(|it| it.created_ms).unwrap_or(entered_ms);
        (created_ms.min(entered_ms), entered_ms)
    }
}

/// The parts of an instance that a migration changes.
pub(crate) struct MigratingInstance {
    /// The states in the new version, before any eventless transition.
    pub(crate) configuration: Configuration,
    /// Each old leaf that leads into a region of `configuration`, with that region.
    pub(crate) kept_regions: Vec<(StateId, StateId)>,
    pub(crate) context: Box<[Data]>,
    pub(crate) ended_ms: u64,
    pub(crate) timers: Timers,
    pub(crate) blocked_steps: Vec<BlockedStep>,
}

/// Builds an unsaved instance of the machine's newest version, and updates the counters. The id
/// must be unused, and `change` must have a context.
pub(crate) fn new_instance<'a>(
    apply: &mut Apply<'_>,
    new: NewInstance<'a>,
    change: StateChange,
) -> Instance<'a> {
    let NewInstance { machine, id, .. } = new;
    let machine = apply.db.catalog.known(machine);
    let version = machine.latest_version();
    let event = apply.db.events.next_id();
    let now_ms = apply.entry.timestamp_ms;
    let (created_ms, since_ms) = new.times_ms(now_ms);
    let record = InstanceRecord {
        history: History::starting_at(event),
        version: version.definition.version(),
        state: change.to.state(),
        regions: new_regions(&change.to, since_ms, event).collect(),
        revision: 0,
        created_ms,
        since_ms,
        entered: event,
        ended_ms: if version.definition.is_final(change.to.state()) { since_ms } else { 0 },
        changed_ms: now_ms,
        position: LogPosition::default(),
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
        configuration: change.to,
        definition: Arc::clone(&definition),
        machine_id: machine.id(),
        definition_id: version.id,
        stream_lengths: new.stream_lengths(&definition),
        stored: None,
        guard: SaveGuard::default(),
    };
    let traversal = Traversal {
        definition: &definition,
        from: None,
        to: instance.record.state,
        trigger: "(create)",
        duration_ms: None,
        now_ms,
    };
    count_traversal(apply, instance.machine_id, &traversal);
    instance.guard.note_change();
    apply.db.instances.total += 1;
    reserve_streams(apply, &instance, new);

    set_queues(apply, &mut instance, &change.awaited);
    if let Some(parent) = new.parent {
        instance.relations_mut().parent = Some(parent.clone());
    }

    instance
}

/// Returns the regions of `configuration`, as if they were all entered at this time and event.
fn new_regions(
    configuration: &Configuration,
    since_ms: u64,
    entered: EventId,
) -> impl Iterator<Item = RegionRecord> {
    configuration.regions().iter().map(move |&leaf| RegionRecord { leaf, since_ms, entered })
}

/// Sets the active states of `instance`, and the times at which it entered those in `exits`. An old
/// leaf of a region passes its time to the new leaf that `continues` it.
fn set_configuration(
    apply: &Apply<'_>,
    instance: &mut Instance<'_>,
    StateChange { to, exits, .. }: &StateChange,
    continues: impl Fn(StateId, StateId) -> bool,
) {
    let Instance { record, definition, .. } = instance;
    let (now_ms, event) = (apply.entry.timestamp_ms, apply.db.events.next_id());
    let regions = new_regions(to, now_ms, event).map(|new| {
        let old = record.regions.iter().find(|old| continues(old.leaf, new.leaf));
        let old = old.filter(|_| exits.keeps(definition, new.leaf));
        old.map_or(new, |old| RegionRecord { leaf: new.leaf, ..*old })
    });
    record.regions = regions.collect();
    record.state = to.state();
    if !exits.keeps(definition, to.state()) {
        (record.since_ms, record.entered) = (now_ms, event);
    }
    instance.configuration.clone_from(to);
}

/// Applies a transition's state, context and timers to `instance`, and updates the statistics.
pub(crate) fn change_state(
    apply: &mut Apply<'_>,
    instance: &mut Instance<'_>,
    cause: Cause,
    change: &mut StateChange,
) {
    instance.guard.note_change();
    if matches!(cause, Cause::Undone | Cause::Recorded) {
        return;
    }
    apply.meter.charge(instance.index_cost());
    unblock_steps(apply, instance, |step| step == Step::Always);
    set_queues(apply, instance, &change.awaited);
    if let Some(values) = change.context.take() {
        instance.set_context(values.into());
    }
    let definition = Arc::clone(&instance.definition);
    let now_ms = apply.entry.timestamp_ms;
    count_transition(apply, instance, &cause.label(&definition), change);
    set_configuration(apply, instance, change, |old, new| old == new);

    let record = &mut instance.record;
    if matches!(cause, Cause::Event(_) | Cause::Force | Cause::SendRejected | Cause::Always) {
        record.paced_ms = (!apply.db.is_within_quota()).then_some(now_ms);
    }
    if let Cause::Timer(id) = cause {
        record.timers.stop(id);
    }
    change.update_timers(&definition, &mut record.timers);
    if !change.exits.is_empty() {
        record.ended_ms = if change.is_final(&definition) { now_ms } else { 0 };
    }
}

/// Adds a transition to the statistics: once for each region that it moves, or else once between the
/// leaves or parallel states.
fn count_transition(
    apply: &mut Apply<'_>,
    instance: &Instance<'_>,
    trigger: &str,
    change: &StateChange,
) {
    let Instance { record, definition, .. } = instance;
    let now_ms = apply.entry.timestamp_ms;
    let mut count = |from, to, since_ms| {
        // A stay ends only if the state is exited. Its length is unknown if a restore set the time back.
        let has_ended = !change.exits.keeps(definition, from);
        let duration_ms = now_ms.checked_sub(since_ms).filter(|_| has_ended);
        let traversal =
            Traversal { definition, from: Some(from), to, trigger, duration_ms, now_ms };
        count_traversal(apply, instance.machine_id, &traversal);
    };
    let mut is_counted = false;
    if change.exits.keeps(definition, record.state) {
        for (old, &leaf) in record.regions.iter().zip(change.to.regions()) {
            let region = definition.region(leaf).expect("the leaf is in a region");
            if change.affects(definition, region) || !change.exits.keeps(definition, leaf) {
                count(old.leaf, leaf, old.since_ms);
                is_counted = true;
            }
        }
    }
    if !is_counted {
        count(record.state, change.to.state(), record.since_ms);
    }
}

/// Moves an instance to its machine's newest version. `change` has the eventless transitions that
/// follow the migration.
pub(crate) fn change_version(
    apply: &mut Apply<'_>,
    instance: &mut Instance<'_>,
    to: MigratingInstance,
    change: &StateChange,
) {
    instance.guard.note_change();
    apply.meter.charge(instance.index_cost());

    let new = Arc::clone(apply.db.catalog.known(instance.definition.name()).latest());
    instance.stream_lengths =
        apply.db.stream_lengths(instance.record.history.created(), &new, apply.meter);
    instance.set_version(apply.db.catalog.known(instance.definition.name()).latest_version());
    instance.set_context(to.context);
    replace_blocked_steps(apply, instance, to.blocked_steps);
    unblock_steps(apply, instance, |step| step == Step::Always);
    set_queues(apply, instance, &change.awaited);

    set_configuration(apply, instance, change, |old, leaf| {
        new.region(leaf).is_some_and(|region| to.kept_regions.contains(&(old, region)))
    });

    let record = &mut instance.record;
    record.ended_ms = to.ended_ms;
    record.timers = to.timers;
}

/// Deletes an instance and hides its history. Its events stay until the feed evicts them.
pub(crate) fn remove_instance(
    apply: &mut Apply<'_>,
    instance: &mut Instance<'_>,
    details: Details<'_>,
) {
    apply.meter.charge(WRITE_COST + instance.index_cost());
    delete_streams(apply, instance);

    set_queues(apply, instance, &AwaitedLimits::default());
    let vacated = vacated_limits(apply.db, instance, true);
    apply.db.remove_from_indexes(instance, apply.meter);
    vacated.into_iter().for_each(|limit| wake_queue(apply, instance, limit));

    let db = &mut *apply.db;
    db.quota.resize(instance.record.bytes, 0);
    db.instances.total -= 1;
    db.storage.delete(instance_key(instance.machine_id, instance.id));
    instance.guard.release();

    let kind = EventKind::Deleted { from: instance.state_name() };
    let mut event = Event::new(apply.entry, &instance.definition, kind, details);
    event.id = instance.id;
    event.revision = instance.record.revision;
    db.events.append_deletion(&mut db.storage, &instance.record.history, event, apply.meter);
}

fn count_traversal(apply: &mut Apply<'_>, machine: MachineId, traversal: &Traversal<'_>) {
    apply.db.statistics.count_traversal(machine, traversal, &apply.db.storage.limits);
}

/// Counts an instance's consecutive revisions above the quota, to detect a loop.
pub(crate) fn count_revision(apply: &Apply<'_>, instance: &mut Instance<'_>) {
    let record = &mut instance.record;
    record.revisions_over_quota =
        if apply.db.is_within_quota() { 0 } else { record.revisions_over_quota + 1 };
}

/// Increments the revision of a changed instance, appends the event, and saves the instance.
pub(crate) fn save_revision(
    apply: &mut Apply<'_>,
    instance: &mut Instance<'_>,
    kind: EventKind<'_>,
    details: Details<'_>,
) {
    let Apply { entry, meter, .. } = *apply;
    let db = &mut *apply.db;
    if instance.is_final() {
        db.storage.changed.push(Topic::outcome(instance.definition.name(), instance.id));
    }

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
    db.events.append_revision(&mut db.storage, &mut record.history, event, context, limit, meter);
    record.position = db.events.end();

    meter.charge(WRITE_COST + instance.index_cost());
    write_record(apply, instance);
}

/// Saves a change to the timers or the tasks of an instance, without a revision or an event.
pub(crate) fn save_without_revision(apply: &mut Apply<'_>, instance: &mut Instance<'_>) {
    apply.meter.charge(WRITE_COST + 2 * instance.index_cost());
    write_record(apply, instance);
}

/// Adds a rejected proposal to the history of an instance, and saves the instance.
pub(crate) fn record_rejection(
    apply: &mut Apply<'_>,
    instance: &mut Instance<'_>,
    trigger: &Trigger,
    code: RejectionCode,
    details: Details<'_>,
) {
    let (event, to) = match trigger {
        Trigger::Event(name) => (Some(name.as_str()), None),
        Trigger::State(name) | Trigger::Force { state: name, .. } => (None, Some(name.as_str())),
    };
    let Instance { record, definition, configuration, .. } = instance;
    let state = configuration.name();
    let kind = EventKind::Rejected { event, to, state, code: code.number() };
    let mut event = Event::new(apply.entry, definition, kind, details);
    event.revision = record.revision;
    record.history.add_rejection(&mut apply.db.storage, &event, apply.meter);
    write_record(apply, instance);
}

fn write_record(apply: &mut Apply<'_>, instance: &mut Instance<'_>) {
    instance.guard.release();
    instance.record.assert_invariants(&instance.definition);
    let is_new = instance.stored.is_none();
    let vacated = vacated_limits(apply.db, instance, false);
    apply.db.update_indexes(instance, apply.meter);
    vacated.into_iter().for_each(|limit| wake_queue(apply, instance, limit));
    let bytes = instance.size();
    apply.db.quota.resize(std::mem::replace(&mut instance.record.bytes, bytes), bytes);

    let key = instance_key(instance.machine_id, instance.id);
    let (key, record) = to_entry(&key, &instance.record);
    apply.meter.charge(record.len() / COPY_BYTES_PER_UNIT);
    if is_new {
        apply.db.storage.insert(key, record);
    } else {
        apply.db.storage.put(key, record);
    }
}
