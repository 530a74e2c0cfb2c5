//! What is stored for one instance, and how it is read.
//!
//! A record is decoded on every access, whether it comes from memory or from disk. So what a node
//! has cached cannot influence a result or a metered cost.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_api::feed::LogPosition;
use quorate_api::token::Etag;
use quorate_definition::expr::{Data, Scope};
use quorate_definition::invocation::InvocationId;
use quorate_definition::meter::{COPY_BYTES_PER_UNIT, Meter};
use quorate_definition::{Definition, MAX_ID_BYTES, StateId, field};
use quorate_replica::state_machine::Context;
use quorate_store::Slice;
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
use crate::job::Step;
use crate::storage::key::{Key, kind, text_of};
use crate::storage::record::{SaveGuard, decode};
use crate::storage::{Storage, broken_invariant};
use crate::time_zone::TimeZones;

/// The logical size of an instance with its index entries, without its id, context and history.
const INSTANCE_BYTES: usize = 128;
/// The logical size of each running timer after the first.
const TIMER_BYTES: usize = 16;
/// The most bytes of event names in a rejection. Replies are cached for retries, and large ones
/// would evict those of other clients.
const MAX_ALLOWED_BYTES: usize = 4 << 10;

/// One instance of a machine, as it is stored. Times are in milliseconds since the Unix epoch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct InstanceRecord {
    /// This field and the next two are first, so that retention and streams need not decode the
    /// rest.
    pub(crate) history: History,
    /// The version of the definition.
    pub(crate) version: u64,
    pub(crate) state: StateId,
    /// It is 1 for a new instance, and each transition or migration adds 1.
    pub(crate) revision: u64,
    pub(crate) created_ms: u64,
    /// When the instance entered its state.
    pub(crate) since_ms: u64,
    /// The event with which the instance entered its state.
    pub(super) entered: EventId,
    /// If the instance has ended, the log time from which its retention period counts. It differs
    /// from `since_ms` if a migration ended it.
    pub(crate) ended_ms: u64,
    /// The timestamp and the position of the last revision.
    pub(super) changed_ms: u64,
    pub(super) position: LogPosition,
    /// When the instance was created or took its last transition, if that differs from
    /// `changed_ms`: because it was imported, or because a migration has followed.
    pub(super) traversed_ms: Option<u64>,
    /// The bytes that the instance and its history currently count against the storage quota.
    pub(super) bytes: u64,
    /// The number of consecutive revisions made while the quota was exceeded.
    pub(super) revisions_over_quota: usize,
    /// When a caller or a message last made such a revision. Timers and tasks are throttled
    /// separately; otherwise they would use up a loop's allowance, and no caller could stop it.
    pub(super) paced_ms: Option<u64>,
    /// The running timers, in the order in which they expire.
    pub(crate) timers: Timers,
    pub(crate) runs: Runs,
    /// One value for each field that the definition declares.
    #[serde(with = "crate::storage::values")]
    pub(crate) context: Box<[Data]>,
    /// `None` stands for the default, which keeps the records of most instances small.
    pub(super) relations: Option<Box<Relations>>,
}

/// What the record of an instance holds about the runs of its invocations. Items never change it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Runs {
    /// One run for each invocation of the active states.
    pub(crate) active: Vec<ActiveRun>,
    /// The number of the latest run of each invocation with children or with `forEach`. It is kept
    /// so that clients can list its items.
    pub(crate) latest: BTreeMap<Arc<str>, u64>,
    /// How many runs are cancelled and have not ended.
    pub(crate) stopping: usize,
    /// The undo log, with one stack for each invocation that has run since the last commit.
    pub(crate) undo_log: Vec<UndoStack>,
    /// The number of the run whose items are undo tasks. There is at most one at a time.
    pub(crate) undoing: Option<u64>,
    /// The log time of the next compensation step. It is set only in a `compensate` state that
    /// waits for nothing.
    pub(crate) compensation_due_ms: Option<u64>,
}

/// The logged runs of the invocations with one name. Each run refers to the one before it, so the
/// size of an instance's record does not depend on the length of its log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct UndoStack {
    /// The invocation's name in the current version, or empty if a migration gave it to another
    /// step.
    pub(crate) name: Arc<str>,
    /// The number of the newest run. `None` only while `is_undoing`.
    pub(crate) top: Option<u64>,
    /// Whether a compensation has popped a run from the stack, and has not finished.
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
    /// Whether the instance has taken its `onDone` or `onError`.
    pub(crate) is_finished: bool,
}

/// An instance that was read from the table, or that is about to be added to it. Functions that
/// change it in memory rely on a later write, and `guard` panics if there is none.
#[derive(Debug)]
pub(crate) struct Instance<'a> {
    pub(crate) id: &'a str,
    pub(crate) record: InstanceRecord,
    pub(crate) definition: Arc<Definition>,
    pub(crate) machine_id: MachineId,
    pub(super) definition_id: DefinitionId,
    /// The length of each stream of `definition`, in their order.
    pub(super) stream_lengths: Vec<u64>,
    /// The instance as it was last read or written. `None` for a new one.
    pub(super) stored: Option<Stored>,
    pub(crate) guard: SaveGuard,
}

/// The parts of an instance that can be read without decoding its context.
pub(crate) struct InstanceHeader {
    /// The event that created it.
    pub(crate) created: EventId,
    pub(crate) definition: Arc<Definition>,
    pub(crate) state: StateId,
}

/// What the indexes need to know about an instance as it was last read or written.
#[derive(Debug)]
pub(super) struct Stored {
    pub(super) position: IndexPosition,
    /// Its definition and its context, if they have been replaced since.
    pub(super) definition: Option<Arc<Definition>>,
    pub(super) context: Option<Box<[Data]>>,
}

impl Stored {
    pub(super) fn at(position: IndexPosition) -> Stored {
        Stored { position, definition: None, context: None }
    }
}

/// Where an instance is in the indexes that every machine has.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(super) struct IndexPosition {
    pub(super) definition_id: DefinitionId,
    pub(super) state: StateId,
    pub(super) entered: Entered,
    /// The event of `entered`, which orders equal deadlines.
    pub(super) event: EventId,
    /// When its first timer, a compensation step or its deferred events are due.
    pub(super) due_ms: Option<u64>,
}

impl InstanceRecord {
    pub(super) fn assert_invariants(&self, definition: &Definition) {
        assert!(self.revision > 0);
        assert!(self.context.len() == definition.context().len());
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
        // Index released events at time 0, so they are due even if a restore has set the time back.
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
    /// Decodes a record, and charges for its size.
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
        // The types of the values were checked when they were written, and are not checked again.
        let definition = &version.definition;
        if usize::from(record.state.0) >= definition.state_count()
            || record.timers.iter().any(|timer| usize::from(timer.id.0) >= definition.timer_count())
            || record.context.len() != definition.context().len()
        {
            broken_invariant("an instance does not match its definition");
        }
        Instance {
            id,
            definition: Arc::clone(&version.definition),
            machine_id: machine.id(),
            definition_id: version.id,
            stream_lengths: self.stream_lengths(record.history.created(), definition, meter),
            stored: Some(Stored::at(record.index_position(version.id))),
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
        self.definition.state_name(self.record.state)
    }

    pub(crate) fn is_final(&self) -> bool {
        self.definition.is_final(self.record.state)
    }

    /// When the first timer, a compensation step or the deferred events are due.
    pub(crate) fn due_ms(&self) -> Option<u64> {
        self.record.index_position(self.definition_id).due_ms
    }

    /// Builds the scope for expressions that have no event.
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

    /// Replaces the context, and keeps the stored one until the indexes are updated.
    pub(super) fn set_context(&mut self, values: Box<[Data]>) {
        let old = std::mem::replace(&mut self.record.context, values);
        if let Some(stored) = &mut self.stored {
            stored.context.get_or_insert(old);
        }
    }

    /// Like [`set_context`](Self::set_context), for the definition.
    pub(super) fn set_version(&mut self, version: &Version) {
        let old = std::mem::replace(&mut self.definition, Arc::clone(&version.definition));
        self.definition_id = version.id;
        self.record.version = version.definition.version();
        if let Some(stored) = &mut self.stored {
            stored.definition.get_or_insert(old);
        }
    }

    /// The logical size of the instance with its history, in bytes. Its pending work counts
    /// separately.
    pub(super) fn size(&self) -> u64 {
        let InstanceRecord { context, history, timers, .. } = &self.record;
        let timer_bytes = TIMER_BYTES * timers.len().saturating_sub(1);
        let texts = self.id.len() + field::bytes(context);

        (INSTANCE_BYTES + timer_bytes + texts) as u64 + history.bytes()
    }

    /// The cost of finding the index entries and the size of the instance.
    pub(super) fn index_cost(&self) -> usize {
        let InstanceRecord { state, context, .. } = &self.record;
        field::size_cost(context) + limit_cost(&self.definition, *state, context)
    }

    /// Rejects a command that is addressed to this instance. This is not metered: it looks at each
    /// event once, and at most once per command.
    pub(crate) fn reject(&self, entry: &Context, reason: Reason) -> Box<Rejected> {
        let allowed: Vec<&str> = self.definition.allowed(self.record.state).collect();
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

/// Returns the id in the key of an instance.
pub(super) fn id_of(key: &[u8]) -> &str {
    text_of(key.get(1 + size_of::<MachineId>()..).unwrap_or_default())
}

/// Returns a callback with which retention looks up the history that may need an event.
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
    /// Reads an instance. Charges for its size, but not for the lookup.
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

    /// Reads an instance that an index or a task refers to.
    pub(crate) fn load_indexed<'a>(
        &self,
        machine: &Machine,
        id: &'a str,
        meter: &Meter,
    ) -> Instance<'a> {
        self.load(machine, id, meter)
            .unwrap_or_else(|| broken_invariant("an indexed instance is missing"))
    }

    /// Iterates in id order over the encoded instances whose id starts with `prefix` and is greater
    /// than `after`. Both may be any text.
    pub(super) fn records_by_id(
        &self,
        machine: MachineId,
        prefix: &str,
        after: Option<&str>,
    ) -> impl Iterator<Item = (Slice, Slice)> + use<'_> {
        let after = after.unwrap_or_default().as_bytes();
        let from = instance_key(machine, "").bytes(&after[..after.len().min(MAX_ID_BYTES)]);
        self.storage.scan_from(&instance_key(machine, prefix), &from.bytes(&[0]))
    }

    /// The token of an instance's last change.
    pub(crate) fn etag(&self, record: &InstanceRecord) -> Etag {
        Etag(self.events.position(record.position))
    }

    /// Returns the inputs for a decision about an instance, with the actor and the time of `entry`.
    /// `roles` are those of the caller; `None` stands for every role.
    pub(crate) fn eval_context<'a>(
        &'a self,
        instance: &'a Instance<'_>,
        entry: &'a Context,
        roles: Option<&'a [String]>,
        meter: &'a Meter,
    ) -> EvalContext<'a> {
        EvalContext {
            id: instance.id,
            state: instance.record.state,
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
