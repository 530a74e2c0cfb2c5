//! The record of an instance, and the only functions that write it. They keep its history, the
//! indexes, the counts and the quota consistent.

use std::borrow::Cow;
use std::sync::Arc;

use quorate_api::feed::LogPosition;
use quorate_api::token::Etag;
use quorate_definition::expr::Data;
use quorate_definition::meter::{COPY_BYTES_PER_UNIT, JSON_BYTES_PER_UNIT, Meter};
use quorate_definition::task::STOPPED_EVENT;
use quorate_definition::{Definition, MAX_ID_BYTES, StateId, TimerId, field};
use quorate_replica::state_machine::Context;
use quorate_store::Slice;
use serde::{Deserialize, Serialize};

use super::event::{Details, Event, EventKind};
use super::history::History;
use super::log::EventId;
use super::machine::{Handle, Machine};
use super::timers::{RunningTimer, Timers};
use super::{View, broken_invariant, decode, encode, key};
use crate::apply::cost::{DECODED_ITEMS_PER_UNIT, WRITE_COST};
use crate::apply::limit::group_cost;
use crate::apply::timers;
use crate::registry::Registry;
use crate::task::{InstanceTasks, Movement, invocation};

/// The logical size of an instance with its index entries, without its id, context and history.
const INSTANCE_BYTES: usize = 128;
/// The logical size of each running timer after the first.
const TIMER_BYTES: usize = 16;

/// One instance of a machine, as it is stored.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Instance {
    /// The version of the definition.
    pub(crate) version: u64,
    #[serde(with = "StateIdDef")]
    pub(crate) state: StateId,
    /// The revision of the instance. It is 1 for a new instance, and each transition adds 1.
    pub(crate) revision: u64,
    pub(crate) created_ms: u64,
    /// The time at which the instance entered its state, in milliseconds since the Unix epoch.
    pub(crate) since_ms: u64,
    /// The event with which it did. This orders the instances of a state.
    pub(crate) entered: EventId,
    /// If the instance has ended, the log time from which its retention period counts. It differs
    /// from `since_ms` if a migration ended it.
    pub(crate) ended_ms: u64,
    pub(crate) timers: Timers,
    pub(crate) tasks: InstanceTasks,
    /// The timestamp and the log position of the last transition.
    pub(crate) changed_ms: u64,
    pub(crate) index: u64,
    pub(crate) sub: u32,
    /// The last bulk operation that has changed the instance, as the log index of its first step.
    pub(crate) bulk_operation: Option<u64>,
    pub(crate) history: History,
    /// The values of the fields that the definition declares.
    #[serde(with = "super::values")]
    pub(crate) context: Box<[Data]>,
}

impl Instance {
    /// The time at which the earliest timer expires, in milliseconds since the Unix epoch.
    pub(crate) fn deadline_ms(&self) -> Option<u64> {
        self.timers.scheduled().next().map(|timer| timer.at_ms)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "StateId")]
struct StateIdDef(u16);

/// An instance that was read from the table, with what it takes to write it back.
#[derive(Debug)]
pub(crate) struct Loaded<'a> {
    pub(crate) id: &'a str,
    pub(crate) instance: Instance,
    pub(crate) definition: Arc<Definition>,
    pub(super) machine: Handle,
    pub(crate) version: Handle,
    /// Whether the machine has declared indexes.
    pub(super) has_indexes: bool,
    key: Slice,
}

/// The new state, context and timers that a transition gives an instance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StateChange {
    /// The leaf in which the instance comes to rest.
    pub to: StateId,
    /// The context after the transition; `None` if it is unchanged.
    pub(crate) context: Option<Vec<Data>>,
    /// The outermost of the instance's states that was exited, even if it was entered again. `None`
    /// if it has stayed in its leaf.
    pub(crate) exited: Option<StateId>,
    /// The timers of the states that were entered, and the repeating ones that start again.
    pub(crate) started: Timers,
    /// The name of the event, if a wildcard has matched it.
    pub(crate) event_name: Option<Box<str>>,
}

impl StateChange {
    /// The name of the event with this number, or of the one that it has matched.
    pub(crate) fn event_name<'a>(&'a self, definition: &'a Definition, event: u16) -> &'a str {
        self.event_name.as_deref().unwrap_or_else(|| definition.event_name(event))
    }

    /// Stops the timers of the states that were exited, and adds the new ones.
    pub(crate) fn update_timers(&self, definition: &Definition, timers: &mut Timers) {
        if let Some(exited) = self.exited {
            if definition.is_final(self.to) {
                *timers = Timers::default();
            }
            timers.stop_within(definition, exited);
        }
        timers.extend(self.started.iter().copied());
    }
}

/// The parts of an [`Instance`] that a migration changes.
pub(crate) struct MigratingInstance {
    pub(crate) state: StateId,
    pub(crate) context: Box<[Data]>,
    pub(crate) ended_ms: u64,
    pub(crate) timers: Timers,
    /// The outermost of the states to which the migration led that an eventless transition has left.
    pub(crate) exited: Option<StateId>,
}

/// How an instance comes to its next revision.
struct Revision<'a> {
    kind: EventKind<'a>,
    details: Details<'a>,
    movement: Movement<'a>,
}

/// The cause of a transition.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Cause {
    /// A proposed event, given by its number or by that of a wildcard, which bounds the metrics.
    Event(u16),
    /// This timer has expired.
    Timer(TimerId),
    /// An operator has forced the instance into the state.
    Force,
    /// The task that this state invokes has completed.
    TaskDone(StateId),
    /// The task that this state invokes has failed its last attempt.
    TaskError(StateId),
    /// No cancelled task of the instance is running any more.
    Stopped,
}

impl Cause {
    /// The name under which statistics and metrics count the transition.
    pub(crate) fn label(self, definition: &Definition) -> Cow<'_, str> {
        match self {
            Cause::Event(event) => definition.event_name(event).into(),
            Cause::Timer(id) => timers::label(definition.timer(id)).into(),
            Cause::Force => "(force)".into(),
            Cause::TaskDone(state) => invocation(definition, state).task.done_name().into(),
            Cause::TaskError(state) => invocation(definition, state).task.error_name().into(),
            Cause::Stopped => STOPPED_EVENT.into(),
        }
    }
}

impl Loaded<'_> {
    pub(crate) fn state_name(&self) -> &str {
        self.definition.state_name(self.instance.state)
    }

    /// The logical size of the instance with its history, in bytes.
    pub(super) fn size(&self) -> u64 {
        let Instance { context, history, timers, tasks, .. } = &self.instance;
        let timer_bytes = TIMER_BYTES * timers.len().saturating_sub(1);
        (INSTANCE_BYTES + timer_bytes + tasks.bytes() + self.id.len() + field::bytes(context))
            as u64
            + history.bytes()
    }

    /// The cost of finding the index entries and the size of the instance.
    fn index_cost(&self) -> usize {
        let Instance { state, context, .. } = &self.instance;
        field::size_cost(context) + group_cost(&self.definition, *state, context)
    }
}

impl View {
    /// Reads an instance. Charges for its size, but not for the lookup.
    pub(crate) fn load<'a>(
        &self,
        machine: &Machine,
        id: &'a str,
        meter: &Meter,
    ) -> Option<Loaded<'a>> {
        let key = (id.len() <= MAX_ID_BYTES).then(|| key::instance(machine.handle, id))?;
        let record = self.get(&key)?;
        Some(machine.decode_instance(id, key, &record, meter))
    }

    /// The token of an instance's last change.
    pub(crate) fn etag(&self, &Instance { index, sub, .. }: &Instance) -> Etag {
        Etag(self.position(LogPosition { index, sub }))
    }

    /// Reads an instance that an index refers to.
    pub(crate) fn load_indexed<'a>(
        &self,
        machine: &Machine,
        id: &'a str,
        meter: &Meter,
    ) -> Loaded<'a> {
        self.load(machine, id, meter)
            .unwrap_or_else(|| broken_invariant("an indexed instance is missing"))
    }
}

impl Machine {
    /// Decodes a record. The context is validated, because expressions rely on the declared types.
    pub(crate) fn decode_instance<'a>(
        &self,
        id: &'a str,
        key: Slice,
        record: &[u8],
        meter: &Meter,
    ) -> Loaded<'a> {
        let instance: Instance = decode(record);
        let items: usize = instance.context.iter().map(Data::parts).sum();
        meter.charge(record.len() / COPY_BYTES_PER_UNIT + items / DECODED_ITEMS_PER_UNIT);
        let version = self.versions.get(&instance.version).filter(|version| {
            let fields = version.definition.context();
            let is_valid = |(field, value): (&field::Field, &Data)| field.holds(value);
            usize::from(instance.state.0) < version.definition.state_count()
                && instance
                    .timers
                    .iter()
                    .all(|it| usize::from(it.id.0) < version.definition.timer_count())
                && fields.len() == instance.context.len()
                && fields.iter().zip(&instance.context).all(is_valid)
        });
        let version =
            version.unwrap_or_else(|| broken_invariant("an instance does not fit its definition"));
        let definition = Arc::clone(&version.definition);
        let (machine, has_indexes) = (self.handle, !self.indexes.is_empty());
        Loaded { id, instance, definition, machine, version: version.handle, has_indexes, key }
    }
}

impl Registry {
    /// Adds an instance of the newest version. The id must be unused, and `change` must have a
    /// context.
    pub(crate) fn insert_instance(
        &mut self,
        context: &Context,
        (machine, id): (&str, &str),
        change: StateChange,
        original_time_ms: Option<u64>,
        meter: &Meter,
    ) {
        let found = &self.head.machines[machine];
        let (definition, machine) = (Arc::clone(found.latest()), found.handle);
        let (event, now_ms) = (self.head.log.next_id(), context.timestamp_ms);
        let instance = Instance {
            version: definition.version(),
            state: change.to,
            revision: 0,
            created_ms: original_time_ms.unwrap_or(now_ms),
            since_ms: now_ms,
            entered: event,
            ended_ms: if definition.is_final(change.to) { now_ms } else { 0 },
            timers: change.started,
            tasks: InstanceTasks::default(),
            changed_ms: 0,
            index: 0,
            sub: 0,
            bulk_operation: None,
            history: History::starting_at(event),
            context: change.context.unwrap_or_default().into(),
        };
        let (version, key) = (found.versions[&instance.version].handle, key::instance(machine, id));
        let has_indexes = !found.indexes.is_empty();
        let mut loaded = Loaded {
            id,
            instance,
            definition: Arc::clone(&definition),
            machine,
            version,
            has_indexes,
            key,
        };
        self.view.count_creation(&loaded);
        self.update_tasks(context, &mut loaded, Movement::Creation, meter);
        let kind = EventKind::Created { to: definition.state_name(change.to) };
        let details = Details { original_time_ms, ..Details::of(context, None) };
        self.record(context, &mut loaded, kind, details, meter);
        self.reindex(id, None, Some(&loaded.index_entries()), meter);
        self.view.head.resize(definition.name(), 0, loaded.size());
        self.view.head.totals.instances += 1;
        let record = self.encode_instance(&loaded);
        self.view.table.insert(loaded.key, record);
    }

    /// Moves an instance through a transition.
    pub(crate) fn write_transition(
        &mut self,
        context: &Context,
        loaded: &mut Loaded<'_>,
        (cause, mut change): (Cause, StateChange),
        details: Details<'_>,
        meter: &Meter,
    ) {
        let definition = Arc::clone(&loaded.definition);
        let (from, to) =
            (definition.state_name(loaded.instance.state), definition.state_name(change.to));
        let values = change.context.take();
        let label = cause.label(&definition);
        let kind = match cause {
            Cause::Event(event) => {
                EventKind::Committed { event: change.event_name(&definition, event), from, to }
            }
            Cause::Timer(id) => EventKind::TimedOut { timer: &definition.timer(id).name, from, to },
            Cause::Force => EventKind::Forced { from, to },
            Cause::TaskDone(_) | Cause::TaskError(_) | Cause::Stopped => {
                EventKind::Committed { event: &label, from, to }
            }
        };
        let (counters, version) = (&mut self.view.head.counters, (loaded.version, &*definition));
        counters.count_transition(version, loaded.instance.state, cause, change.to);
        self.view.count_transition(context, loaded, (cause, change.to), details.original_time_ms);
        let (event, now_ms) = (self.head.log.next_id(), context.timestamp_ms);
        let movement = Movement::Transition { cause, exited: change.exited };
        self.change(
            context,
            loaded,
            Revision { kind, details, movement },
            meter,
            |Loaded { instance, .. }| {
                instance.state = change.to;
                if let Some(values) = values {
                    instance.context = values.into();
                }
                if let Cause::Timer(id) = cause {
                    instance.timers.stop(id);
                }
                change.update_timers(&definition, &mut instance.timers);
                if change.exited.is_some() {
                    (instance.entered, instance.since_ms) = (event, now_ms);
                    instance.ended_ms = if definition.is_final(change.to) { now_ms } else { 0 };
                }
            },
        );
    }

    /// Removes a timer that has expired without a transition, or replaces it by `next` if it
    /// repeats. This makes no revision.
    pub(crate) fn spend_timer(
        &mut self,
        loaded: &mut Loaded<'_>,
        id: TimerId,
        next: Option<RunningTimer>,
        meter: &Meter,
    ) {
        self.amend(loaded, meter, |_, loaded| {
            loaded.instance.timers.stop(id);
            loaded.instance.timers.extend(next);
        });
    }

    /// Changes the timers or the tasks of an instance, without a revision or an event.
    pub(crate) fn amend<'a>(
        &mut self,
        loaded: &mut Loaded<'a>,
        meter: &Meter,
        change: impl FnOnce(&mut Registry, &mut Loaded<'a>),
    ) {
        let copy_cost = field::bytes(&loaded.instance.context) / COPY_BYTES_PER_UNIT;
        meter.charge(WRITE_COST + copy_cost + 2 * loaded.index_cost());
        let entries = loaded.index_entries();
        let size = loaded.size();
        change(self, loaded);
        self.reindex(loaded.id, Some(&entries), Some(&loaded.index_entries()), meter);
        self.save(loaded, size);
    }

    /// Moves an instance to the newest version of its machine.
    pub(crate) fn write_migration(
        &mut self,
        context: &Context,
        loaded: &mut Loaded<'_>,
        migrated: MigratingInstance,
        meter: &Meter,
    ) {
        let MigratingInstance { state, context: values, ended_ms, timers, exited } = migrated;
        let event = self.head.log.next_id();
        let machine = &self.head.machines[loaded.definition.name()];
        let latest = Arc::clone(machine.latest());
        let handle = machine.versions[&latest.version()].handle;
        self.view.keep_start(loaded);
        let kind = EventKind::Migrated { to: latest.state_name(state) };
        let old = Arc::clone(&loaded.definition);
        let movement = Movement::Migration { old: &old, old_leaf: loaded.instance.state, exited };
        let revision = Revision { kind, details: Details::default(), movement };
        self.change(context, loaded, revision, meter, |loaded| {
            (loaded.definition, loaded.version) = (Arc::clone(&latest), handle);
            let instance = &mut loaded.instance;
            (instance.version, instance.state, instance.context) =
                (latest.version(), state, values);
            instance.ended_ms = ended_ms;
            instance.timers = timers;
            if exited.is_some() {
                (instance.entered, instance.since_ms) = (event, context.timestamp_ms);
            }
        });
    }

    fn change<'a>(
        &mut self,
        context: &Context,
        loaded: &mut Loaded<'a>,
        Revision { kind, mut details, movement }: Revision<'_>,
        meter: &Meter,
        change: impl FnOnce(&mut Loaded<'a>),
    ) {
        meter.charge(loaded.index_cost());
        let (entries, size) = (loaded.index_entries(), loaded.size());
        change(loaded);
        details.tasks.extend(self.update_tasks(context, loaded, movement, meter));
        self.record(context, loaded, kind, details, meter);
        self.reindex(loaded.id, Some(&entries), Some(&loaded.index_entries()), meter);
        self.save(loaded, size);
    }

    /// Writes an instance back whose logical size was `old_size`.
    pub(super) fn save(&mut self, loaded: &Loaded<'_>, old_size: u64) {
        self.view.head.resize(loaded.definition.name(), old_size, loaded.size());
        let record = self.encode_instance(loaded);
        self.view.table.put(loaded.key.clone(), record);
    }

    fn encode_instance(&mut self, loaded: &Loaded<'_>) -> Slice {
        self.buffer.clear();
        encode(&loaded.instance, &mut self.buffer);
        Slice::new(&self.buffer)
    }

    /// Gives a changed instance its next revision, and appends the event for it.
    fn record(
        &mut self,
        context: &Context,
        loaded: &mut Loaded<'_>,
        kind: EventKind<'_>,
        details: Details<'_>,
        meter: &Meter,
    ) {
        let Loaded { id, instance, definition, .. } = loaded;
        instance.revision += 1;
        (instance.changed_ms, instance.index) = (context.timestamp_ms, context.entry.index.0);
        instance.sub = self.view.head.feed.next_position(instance.index).sub;
        self.buffer.clear();
        if !definition.context().is_empty() {
            field::write_json(definition.context(), &instance.context, &mut self.buffer);
        }
        let json = str::from_utf8(&self.buffer).expect("JSON is UTF-8");
        let event = Event {
            id,
            revision: instance.revision,
            context: Some(json).filter(|json| !json.is_empty()),
            details,
            ..Event::new(context, definition, kind)
        };
        self.view.append_to_history(&mut instance.history, event, definition.history_limit());
        meter.charge(WRITE_COST + json.len() / JSON_BYTES_PER_UNIT + loaded.index_cost());
    }

    /// Deletes an instance. That hides its history; the events stay until the feed has evicted
    /// them.
    pub(crate) fn delete_instance(
        &mut self,
        context: &Context,
        mut loaded: Loaded<'_>,
        mut details: Details<'_>,
        meter: &Meter,
    ) {
        meter.charge(WRITE_COST + loaded.index_cost());
        self.view.take_start(&loaded);
        self.reindex(loaded.id, Some(&loaded.index_entries()), None, meter);
        self.view.head.resize(loaded.definition.name(), loaded.size(), 0);
        details.tasks = self.delete_tasks(&mut loaded, meter);
        let Loaded { id, instance, definition, .. } = &loaded;
        self.view.head.totals.instances -= 1;
        let kind = EventKind::Deleted { from: loaded.state_name() };
        let revision = instance.revision;
        let event = Event { id, revision, details, ..Event::new(context, definition, kind) };
        self.view.end_history(&instance.history, event, meter);
        self.view.table.delete(loaded.key);
    }
}
