//! What is stored for one instance, and how it is read.
//!
//! A record is decoded on every access, whether it comes from memory or from disk, so that a node's
//! cache cannot influence a result or a metered cost.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_api::feed::LogPosition;
use quorate_api::token::Etag;
use quorate_definition::expr::{Data, Scope};
use quorate_definition::invocation::InvocationId;
use quorate_definition::meter::{COPY_BYTES_PER_UNIT, Meter};
use quorate_definition::{Configuration, Definition, StateId, field};
use quorate_replica::state_machine::Context;
use serde::{Deserialize, Serialize};

use super::Database;
use super::blocked_steps::BlockedStep;
use super::index::age::Entered;
use super::relations::Relations;
use crate::catalog::{Catalog, DefinitionId, Machine, MachineId, Version};
use crate::chart::{EvalContext, Timers, limit_cost};
use crate::cost::{DECODED_ITEMS_PER_UNIT, LOOKUP_COST};
use crate::error::{InstanceState, Reason, Rejected};
use crate::events::{Address, Event, EventId, History};
use crate::job::{Declaration, Step};
use crate::storage::key::{Key, kind, text_of};
use crate::storage::record::{SaveGuard, decode};
use crate::storage::{Storage, broken_invariant};
use crate::time_zone::TimeZones;

/// The fixed bytes that an instance counts against the quota, besides its id, context and history.
const INSTANCE_BYTES: usize = 128;
/// The bytes that each region, and each running timer after the first, counts against the quota.
const TIMER_BYTES: usize = 16;
/// The maximum total size of the allowed event names that a rejection lists. Replies are cached for
/// retries, and large ones would evict the replies of other clients.
const MAX_ALLOWED_BYTES: usize = 4 << 10;

/// One instance of a machine, as it is stored. Times are in milliseconds since the Unix epoch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct InstanceRecord {
    /// The location of the instance's history. `history`, `version` and `state` come first, so that
    /// retention and streams can decode just this prefix of the record.
    pub(crate) history: History,
    pub(crate) version: u64,
    /// The leaf, or the parallel state.
    pub(crate) state: StateId,
    /// In a parallel state, the leaf of each region.
    pub(super) regions: Vec<RegionRecord>,
    /// The revision: 1 for a new instance, plus 1 for each transition or migration.
    pub(crate) revision: u64,
    pub(crate) created_ms: u64,
    /// When the instance entered its state.
    pub(crate) since_ms: u64,
    /// The event with which the instance entered its state.
    pub(super) entered: EventId,
    /// The log time at which the instance reached a final state, and its retention period began. It
    /// differs from `since_ms` if a migration ended the instance.
    pub(crate) ended_ms: u64,
    /// The timestamp and the position of the last revision.
    pub(super) changed_ms: u64,
    pub(super) position: LogPosition,
    /// The bytes that the instance and its history currently count against the storage quota.
    pub(super) bytes: u64,
    /// The number of consecutive revisions made while the quota was exceeded.
    pub(super) revisions_over_quota: usize,
    /// When a caller or a message last caused a transition above the quota, for throttling. Timers
    /// and tasks are throttled separately, or a loop could lock out the callers that would stop it.
    pub(super) paced_ms: Option<u64>,
    /// The running timers, in the order in which they expire.
    pub(crate) timers: Timers,
    pub(crate) runs: Runs,
    /// One value for each field that the definition declares.
    #[serde(with = "crate::storage::values")]
    pub(crate) context: Box<[Data]>,
    /// The parent link and other rarely used data. `None` means empty, and keeps the record small.
    pub(super) relations: Option<Box<Relations>>,
}

/// The leaf of one region, with the time and the event at which the instance entered it.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct RegionRecord {
    pub(super) leaf: StateId,
    pub(super) since_ms: u64,
    pub(super) entered: EventId,
}

impl RegionRecord {
    pub(super) fn entered(&self) -> Entered {
        Entered::new(self.since_ms, self.entered)
    }
}

/// The part of an instance's record that tracks the runs of its invocations, but not their items.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Runs {
    /// One run for each invocation of the active states.
    pub(crate) active: Vec<ActiveRun>,
    /// The counts of the spawned runs that have not ended.
    pub(crate) spawned: Vec<SpawnGroup>,
    /// The number of the latest run of each invocation with children or with `forEach`. It is kept
    /// so that clients can list its items.
    pub(crate) latest: BTreeMap<Arc<str>, u64>,
    /// The number of cancelled runs whose tasks or children have not all ended yet.
    pub(crate) stopping: usize,
    /// The saga's undo log: one stack of runs for each invocation that ran since the last commit.
    pub(crate) undo_log: Vec<UndoStack>,
    /// The number of the run that is executing undo tasks, if any. Only one runs at a time.
    pub(crate) undoing: Option<u64>,
    /// The log time at which the next compensation step is due. It is set only in a `compensate`
    /// state, and only while no cancelled items or undo tasks are still running.
    pub(crate) compensation_due_ms: Option<u64>,
}

/// The open runs of an instance that one `spawn` of one version has started.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct SpawnGroup {
    pub(crate) declaration: Declaration,
    /// The spawn in the instance's current version whose `onDone` and `onError` apply, if any.
    pub(crate) handlers: Option<InvocationId>,
    /// The number of runs, which is at least 1.
    pub(crate) open: u64,
}

/// The runs of one invocation in the undo log, as a linked stack. Each run refers to its
/// predecessor, so the size of an instance's record does not depend on the length of its undo log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct UndoStack {
    /// The invocation's name in the current version. Empty if a migration has reassigned the name
    /// to a different step of the saga.
    pub(crate) name: Arc<str>,
    /// The number of the newest run to undo. `None` only while the last run is being undone.
    pub(crate) top: Option<u64>,
    /// Whether a compensation has popped one of this invocation's runs, and is still undoing it.
    pub(crate) is_undoing: bool,
}

impl Runs {
    /// Whether cancelled items or undo tasks have yet to end.
    pub(crate) fn is_winding_down(&self) -> bool {
        self.stopping > 0 || self.undoing.is_some()
    }
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct ActiveRun {
    /// The run's invocation in the instance's current version.
    pub(crate) id: InvocationId,
    pub(crate) number: u64,
    /// Whether the instance has taken the invocation's `onDone` or `onError` transition.
    pub(crate) is_finished: bool,
}

/// An instance that was read from the table, or is about to be added to it. After a change in
/// memory, the caller must save the instance; otherwise `guard` panics.
#[derive(Debug)]
pub(crate) struct Instance<'a> {
    pub(crate) id: &'a str,
    pub(crate) record: InstanceRecord,
    /// The active states, as `record.state` and `record.regions` give them.
    pub(crate) configuration: Configuration,
    pub(crate) definition: Arc<Definition>,
    pub(crate) machine_id: MachineId,
    pub(super) definition_id: DefinitionId,
    /// The length of each of the instance's streams, in the order of their declaration.
    pub(super) stream_lengths: Vec<u64>,
    /// The indexed values as they were last read or written. `None` for a new instance.
    pub(super) stored: Option<Stored>,
    pub(crate) guard: SaveGuard,
}

/// The parts of an instance that can be read without decoding its context.
pub(crate) struct InstanceHeader {
    /// The event that created the instance.
    pub(crate) created: EventId,
    pub(crate) definition: Arc<Definition>,
    pub(crate) state: StateId,
}

/// An instance's indexed values as last read or written, used to find its old index entries.
#[derive(Debug)]
pub(super) struct Stored {
    pub(super) position: IndexPosition,
    pub(super) regions: Vec<RegionRecord>,
    /// The previous definition, if it has been replaced since the last save. Likewise `context`.
    pub(super) definition: Option<Arc<Definition>>,
    pub(super) context: Option<Box<[Data]>>,
}

impl Stored {
    pub(super) fn of(record: &InstanceRecord, definition_id: DefinitionId) -> Stored {
        let position = record.index_position(definition_id);
        Stored { position, regions: record.regions.clone(), definition: None, context: None }
    }
}

/// The values that make up an instance's keys in the age index and the deadline index.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(super) struct IndexPosition {
    pub(super) definition_id: DefinitionId,
    pub(super) state: StateId,
    pub(super) entered: Entered,
    /// The event with which the instance entered its state. It breaks ties between deadlines.
    pub(super) event: EventId,
    /// The earliest time at which a timer, a compensation step or a deferred event is due.
    pub(super) due_ms: Option<u64>,
}

impl InstanceRecord {
    pub(super) fn assert_invariants(&self, definition: &Definition) {
        assert!(self.revision > 0);
        assert!(self.context.len() == definition.context().len());
        assert!(self.regions.len() == definition.children(self.state).len());
        assert!(self.timers.is_sorted());
        assert!(self.runs.undo_log.iter().all(|stack| stack.top.is_some() || stack.is_undoing));
        if self.runs.compensation_due_ms.is_some() {
            assert!(definition.node(self.state).compensate.is_some());
            assert!(!self.runs.is_winding_down());
        }
        let Some(relations) = &self.relations else { return };
        relations.deferred.assert_invariants();
        assert!(relations.queued.as_ref().is_none_or(|queued| !queued.limits.is_empty()));
        if let Some(link) = &relations.parent {
            assert!(link.ancestors.last() == Some(&link.item.run.owner));
        }
        for BlockedStep { step, timer, .. } in &relations.blocked_steps {
            let is_consistent = match step {
                Step::Timer(id) => timer.is_some_and(|timer| timer.id == *id),
                Step::Compensation => self.runs.compensation_due_ms.is_none(),
                Step::Always => relations.queued.is_none(),
                Step::Cancel => relations.deferred.cancellation.is_some(),
            };
            assert!(is_consistent, "the blocked step {step:?} contradicts its instance");
        }
    }

    pub(super) fn index_position(&self, definition_id: DefinitionId) -> IndexPosition {
        // A timer whose `at` is in the past is due only from the time at which it started.
        let timer_ms =
            self.timers.scheduled().next().map(|timer| timer.at_ms.max(timer.started_ms));
        // Index due deferred events at time 0, so they stay due if a restore sets the time back.
        let due_ms = [
            timer_ms,
            self.runs.compensation_due_ms,
            self.relations().deferred.due_ms.and(Some(0)),
        ];
        let due_ms = due_ms.into_iter().flatten().min();
        IndexPosition {
            definition_id,
            state: self.state,
            entered: Entered::new(self.since_ms, self.entered),
            event: self.entered,
            due_ms,
        }
    }
}

impl Database {
    /// Decodes the record of an instance, and charges `meter` for its size.
    pub(super) fn decode<'a>(
        &self,
        machine: &Machine,
        id: &'a str,
        bytes: &[u8],
        meter: &Meter,
    ) -> Instance<'a> {
        let record: InstanceRecord = decode(bytes);
        let items: usize = record.context.iter().map(Data::parts).sum();
        meter.charge(bytes.len() / COPY_BYTES_PER_UNIT + items / DECODED_ITEMS_PER_UNIT);
        let version = machine.known_version(record.version);
        // Check only that the record matches its definition's shape. Types were checked on write.
        let definition = &version.definition;
        let leaves: Vec<StateId> = record.regions.iter().map(|region| region.leaf).collect();
        if leaves
            .iter()
            .chain([&record.state])
            .any(|it| usize::from(it.0) >= definition.state_count())
            || record.timers.iter().any(|timer| usize::from(timer.id.0) >= definition.timer_count())
            || record.context.len() != definition.context().len()
        {
            broken_invariant("an instance does not match its definition");
        }
        Instance {
            id,
            configuration: definition.configuration_with(record.state, &leaves),
            definition: Arc::clone(&version.definition),
            machine_id: machine.id(),
            definition_id: version.id,
            stream_lengths: self.stream_lengths(record.history.created(), definition, meter),
            stored: Some(Stored::of(&record, version.id)),
            record,
            guard: SaveGuard::default(),
        }
    }

    pub(crate) fn load_header(
        &self,
        machine: &Machine,
        id: &str,
        meter: &Meter,
    ) -> Option<InstanceHeader> {
        let bytes = self.storage.get(&instance_key(machine.id(), id))?;
        // Charge for the whole record, because all of it may have to be read from disk.
        meter.charge(LOOKUP_COST + bytes.len() / COPY_BYTES_PER_UNIT);
        let (history, version, state): (History, u64, StateId) = decode(&bytes);
        let definition = Arc::clone(&machine.known_version(version).definition);
        Some(InstanceHeader { created: history.created(), definition, state })
    }
}

impl Instance<'_> {
    pub(crate) fn state_name(&self) -> &str {
        self.configuration.name()
    }

    /// Returns the instance's leaf, and when it was entered. In a parallel state, that is the leaf in the
    /// region of the state `path`, or else the parallel state itself.
    pub(crate) fn leaf(&self, path: Option<&str>) -> (StateId, Entered) {
        let Instance { record, definition, .. } = self;
        let region = |state| definition.region(state);
        let is_named = |it: &&RegionRecord| {
            region(it.leaf) == path.and_then(|it| region(definition.state(it)?))
        };
        match record.regions.iter().find(is_named) {
            Some(region) => (region.leaf, region.entered()),
            None => (record.state, Entered::new(record.since_ms, record.entered)),
        }
    }

    /// When the instance entered its [leaf](Self::leaf), in milliseconds since the Unix epoch.
    pub(crate) fn entered_ms(&self, path: Option<&str>) -> u64 {
        self.leaf(path).1.time_ms()
    }

    pub(crate) fn is_final(&self) -> bool {
        self.definition.is_final(self.record.state)
    }

    /// The earliest time at which a timer, a compensation step or a deferred event is due.
    pub(crate) fn due_ms(&self) -> Option<u64> {
        self.record.index_position(self.definition_id).due_ms
    }

    /// Builds the variables for evaluating an expression on this instance, without an event.
    pub(crate) fn scope<'b>(
        &'b self,
        actor: Option<&'b str>,
        now_ms: u64,
        zones: &'b TimeZones,
        meter: &'b Meter,
    ) -> Scope<'b> {
        Scope {
            context: &self.record.context,
            event: &[],
            state: self.state_name(),
            id: self.id,
            actor,
            now_ms,
            created_ms: self.record.created_ms,
            streams: &self.stream_lengths,
            zones,
            meter,
        }
    }

    /// Replaces the context, and keeps the old context until the indexes are updated.
    pub(super) fn set_context(&mut self, values: Box<[Data]>) {
        let old = std::mem::replace(&mut self.record.context, values);
        if let Some(stored) = &mut self.stored {
            stored.context.get_or_insert(old);
        }
    }

    /// Replaces the definition, and keeps the old definition until the indexes are updated.
    pub(super) fn set_version(&mut self, version: &Version) {
        let old = std::mem::replace(&mut self.definition, Arc::clone(&version.definition));
        self.definition_id = version.id;
        self.record.version = version.definition.version();
        if let Some(stored) = &mut self.stored {
            stored.definition.get_or_insert(old);
        }
    }

    /// The bytes that the instance and its history count against the storage quota. Its tasks, jobs
    /// and deferred events are counted separately.
    pub(super) fn size(&self) -> u64 {
        let InstanceRecord { context, history, timers, regions, .. } = &self.record;
        let timer_bytes = TIMER_BYTES * (timers.len().saturating_sub(1) + regions.len());
        let texts = self.id.len() + field::bytes(context);

        (INSTANCE_BYTES + timer_bytes + texts) as u64 + history.bytes()
    }

    /// The metered cost of computing the instance's index entries and its size.
    pub(super) fn index_cost(&self) -> usize {
        let InstanceRecord { state, context, regions, .. } = &self.record;
        field::size_cost(context)
            + regions.len() * LOOKUP_COST
            + limit_cost(&self.definition, *state, context)
    }

    /// Builds a rejection with the instance's state and allowed events. The work is not metered,
    /// because it visits each event of the definition once, and runs at most once per command.
    pub(crate) fn reject(&self, entry: &Context, reason: Reason) -> Box<Rejected> {
        let allowed: Vec<&str> = self.definition.allowed(&self.configuration).collect();
        let is_small = allowed.iter().map(|event| event.len()).sum::<usize>() <= MAX_ALLOWED_BYTES;
        let mut rejected = Rejected::new(entry, self.definition.name(), reason);
        rejected.instance = Some(InstanceState {
            state: self.state_name().to_owned(),
            revision: self.record.revision,
            version: self.record.version,
            allowed: is_small.then(|| allowed.into_iter().map(str::to_owned).collect()),
        });
        rejected
    }
}

pub(super) fn instance_key(machine: MachineId, id: &str) -> Key {
    Key::new(kind::INSTANCE).bytes(&machine.to_be_bytes()).bytes(id.as_bytes())
}

pub(super) fn id_of(key: &[u8]) -> &str {
    text_of(key.get(1 + size_of::<MachineId>()..).unwrap_or_default())
}

/// Returns a callback with which retention looks up the history of an event's instance.
pub(super) fn history_finder(
    catalog: &Catalog,
) -> impl Fn(&Storage, &Event<'_>, &Meter) -> Option<History> {
    |storage, event, meter| {
        meter.charge(LOOKUP_COST);
        let bytes = storage.get(&instance_key(catalog.get(event.machine)?.id(), event.id))?;
        meter.charge(bytes.len() / COPY_BYTES_PER_UNIT);
        Some(decode(&bytes))
    }
}

impl Database {
    /// Reads an instance. Charges `meter` for the record's size, but not for the lookup.
    pub(crate) fn load<'a>(
        &self,
        machine: &Machine,
        id: &'a str,
        meter: &Meter,
    ) -> Option<Instance<'a>> {
        let bytes = self.storage.get(&instance_key(machine.id(), id))?;
        Some(self.decode(machine, id, &bytes, meter))
    }

    /// Reads the instance at an address, unless it has been deleted.
    pub(crate) fn load_at<'a>(&self, address: &'a Address, meter: &Meter) -> Option<Instance<'a>> {
        let instance = self.load(self.catalog.get(&address.machine)?, &address.id, meter);
        instance.filter(|instance| instance.record.history.created() == address.created)
    }

    /// Reads an instance that must exist, because an index or a task refers to it.
    pub(crate) fn load_indexed<'a>(
        &self,
        machine: &Machine,
        id: &'a str,
        meter: &Meter,
    ) -> Instance<'a> {
        self.load(machine, id, meter)
            .unwrap_or_else(|| broken_invariant("an indexed instance is missing"))
    }

    /// Iterates in id order over the ids of a machine's instances that are greater than `after`.
    pub(super) fn ids_after(
        &self,
        machine: MachineId,
        after: Option<&str>,
    ) -> impl Iterator<Item = String> + use<'_> {
        let from = instance_key(machine, after.unwrap_or_default()).bytes(&[0]);
        let records = self.storage.scan_from(&instance_key(machine, ""), &from);
        records.map(|(key, _)| id_of(&key).to_owned())
    }

    pub(crate) fn etag(&self, record: &InstanceRecord) -> Etag {
        Etag(self.events.position(record.position))
    }

    /// Returns the interpreter's inputs for `instance`, with the actor and the time of `entry`.
    /// `roles` are the caller's roles; `None` grants every role.
    pub(crate) fn eval_context<'a>(
        &'a self,
        instance: &'a Instance<'_>,
        entry: &'a Context,
        roles: Option<&'a [String]>,
        meter: &'a Meter,
    ) -> EvalContext<'a> {
        EvalContext {
            id: instance.id,
            configuration: &instance.configuration,
            revision: instance.record.revision,
            context: &instance.record.context,
            streams: &instance.stream_lengths,
            actor: entry.actor.as_deref(),
            roles,
            now_ms: entry.timestamp_ms,
            created_ms: instance.record.created_ms,
            meter,
            zones: &self.zones,
            occupancy: Some(self),
            ticket: instance.ticket(),
        }
    }
}
