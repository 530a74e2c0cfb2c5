//! What is stored for runs and their items. All of it counts towards the quota.
//!
//! | key | value |
//! |---|---|
//! | `RUN` parent, number | a [`Run`] |
//! | `ITEM` number of the run, index | an [`Item`] that has started, unless it is the only one |
//!
//! A parent is given by the event that created it.

use std::sync::Arc;

use quorate_api::incident::WorkKind;
use quorate_api::task::TaskId;
use quorate_definition::Definition;
use quorate_definition::expr::Data;
use quorate_definition::invocation::InvocationId;
use quorate_definition::invocation::{Invocation, OutcomeKind, Work};
use quorate_definition::meter::Meter;
use quorate_store::Slice;
use serde::{Deserialize, Serialize};

use crate::blocked::{Hold, Subject};
use crate::catalog::MachineId;
use crate::cost::{LOOKUP_COST, record_cost};
use crate::error::Failure;
use crate::events::{Address, EndedTask, EventId, Origin};
use crate::instance::{Apply, Instance};
use crate::job::{Declaration, ItemKey, Job, Outcome, RunKey};
use crate::storage::key::{Key, kind};
use crate::storage::record::{decode, shared_text, to_slice};
use crate::storage::{Storage, broken_invariant};

/// The logical size of the key of a run or an item.
pub(super) const KEY_BYTES: u64 = 32;

/// One run of an invocation.
///
/// It copies what it needs to cancel its items, because it can outlive its parent and even the
/// parent's machine.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Run {
    /// This comes first, because each task of a large run checks it without decoding the rest.
    pub(super) phase: Phase,
    /// The declaration that has opened the run. It supplies the items and their output type, and no
    /// migration changes it. The parent's version supplies `onDone` and `onError`.
    pub(super) declaration: Declaration,
    /// Whether the parent has migrated since.
    pub(super) is_migrated: bool,
    pub(super) key: RunKey,
    pub(super) parent: Origin,
    pub(super) ancestors: Vec<EventId>,
    pub(super) machine_id: MachineId,
    /// The number of the capture from which the items start, unless they all started with the run.
    pub(super) capture: Option<u64>,
    /// The `actor` for all its expressions. It is kept only if they read it when the run is opened.
    pub(super) actor: Option<String>,
    #[serde(deserialize_with = "shared_text")]
    pub(super) name: Arc<str>,
    /// The path of the invoking state, or empty at the top level.
    #[serde(deserialize_with = "shared_text")]
    pub(super) state: Arc<str>,
    pub(super) work: RunWork,
    pub(super) max_running: u32,
    pub(super) fail_fast: bool,
    /// If the parent was in a loop above the quota, the log time at which the run was opened.
    pub(super) slowed_ms: Option<u64>,
    pub(super) source: Source,

    /// Whether the parent has left the state.
    pub(super) is_closed: bool,
    /// The failure that has stopped the run.
    pub(super) error: Option<HandledError>,
    /// The number of items. `None` until `forEach` has been evaluated.
    pub(super) total: Option<u32>,
    /// Items start in order, so this is also the index of the next one.
    pub(super) started: u32,
    /// How many items are incidents, or have been retried and wait for a limit or the quota.
    pub(super) incidents: u32,
    /// How many items have ended, by their [`OutcomeKind`].
    pub(super) ended: [u32; 4],
    /// How many items have ended with an output.
    pub(super) completed: u32,
    /// While the run is stopping, the items before this index have been cancelled.
    pub(super) cancelled: u32,
    /// Most runs have one item. Keeping it here saves them a record.
    pub(super) only_item: Option<Item>,
    /// The attempts of that item if it is a task, until the history takes them.
    pub(super) ended_task: Option<EndedTask>,

    pub(super) hold: Option<Hold>,
    /// Whether the queue has a job for the run.
    pub(super) is_queued: bool,
    /// How many may still read the outcomes: the parent in each of its lists, and other runs. A run is
    /// removed once it has ended and nothing refers to it.
    pub(super) references: u32,
    /// The run that precedes this one in the list for `invoke.stopped`.
    pub(super) previous_stopped: Option<u64>,
    /// The version that the run kept in use when it was read.
    #[serde(skip)]
    pub(super) counted_version: Option<u64>,
    /// The logical size with which the run was read, or 0 if it is new.
    #[serde(skip)]
    pub(super) bytes: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum RunWork {
    Tasks {
        #[serde(deserialize_with = "shared_text")]
        name: Arc<str>,
    },
    /// Without a `cancel_event`, they are abandoned. `roles` are the `sendRoles` for that event.
    Children {
        #[serde(deserialize_with = "shared_text")]
        machine: Arc<str>,
        cancel_event: Option<Arc<str>>,
        roles: Vec<String>,
    },
}

/// The earlier run over whose outcomes `forEach` goes.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Source {
    None,
    /// `next` is the index of the first of its items that has not been looked at.
    Run {
        number: u64,
        next: u32,
    },
    /// There may have been such a run, but its outcomes were not kept.
    Lost,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Phase {
    Running,
    Stopping,
    Ended,
}

/// A failure for which a transition of `onError` has been chosen.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct HandledError {
    pub(super) failure: Failure,
    /// The guard of that transition.
    pub(super) guard: Option<String>,
}

/// A task or a child.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Item {
    pub(super) index: u32,
    /// The value of `item` in expressions, as a list of one.
    #[serde(with = "crate::storage::values")]
    pub(super) value: Box<[Data]>,
    /// The index of the earlier item whose outcome this item reads.
    pub(super) source: Option<u32>,
    pub(super) target: Target,
    pub(super) status: ItemStatus,
    /// While a child is an incident, the output that it has reported. The child may be deleted meanwhile.
    pub(super) reported: Option<String>,
    /// The input that an operator has given to a child, in place of that of the expressions.
    pub(super) input: Option<String>,
    /// The incident that an operator has retried. Another failure continues it.
    pub(super) retried: Option<Hold>,
    /// Its incident, or its wait: for a limit after a retry, or for a child to take its cancellation.
    pub(super) hold: Option<Hold>,
    /// The logical size with which the item was read, or 0 if it has no record.
    #[serde(skip)]
    pub(super) bytes: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Target {
    /// Nothing has been created.
    None,
    Child {
        id: String,
    },
    Task {
        number: u64,
        epoch: u64,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum ItemStatus {
    Running,
    /// The outcome is that with which the item ends if it is cancelled.
    Incident(Outcome),
    Ended(Outcome),
}

impl RunWork {
    pub(super) fn of(definition: &Definition, declared: &Invocation) -> RunWork {
        match &declared.work {
            Work::Task(task) => RunWork::Tasks { name: Arc::clone(&task.name) },
            Work::Machine(child) => RunWork::Children {
                machine: Arc::clone(&child.machine),
                cancel_event: child.cancel_event.clone(),
                roles: definition.send_roles().to_vec(),
            },
        }
    }
}

impl Target {
    pub(super) fn id(&self) -> Option<String> {
        match *self {
            Target::None => None,
            Target::Child { ref id } => Some(id.clone()),
            Target::Task { number, epoch } => Some(TaskId { number, epoch }.to_string()),
        }
    }
}

pub(super) fn run_key(key: RunKey) -> Key {
    Key::new(kind::RUN).number(key.owner.0).number(key.number)
}

/// The table compares keys fastest if they differ within 16 bytes, so this leaves out the parent.
pub(super) fn item_key(key: ItemKey) -> Key {
    Key::new(kind::ITEM).number(key.run.number).bytes(&key.index.to_be_bytes())
}

impl Run {
    pub(crate) fn read(storage: &Storage, key: RunKey, meter: &Meter) -> Option<Run> {
        storage.get(&run_key(key)).map(|record| Run::decode(&record, meter))
    }

    pub(super) fn decode(record: &[u8], meter: &Meter) -> Run {
        meter.charge(record_cost(record.len()));
        let mut run = Run { bytes: KEY_BYTES + record.len() as u64, ..decode(record) };
        run.counted_version = run.version_kept_in_use();
        run
    }

    pub(super) fn read_item(&self, storage: &Storage, index: u32, meter: &Meter) -> Item {
        if let Some(item) = &self.only_item {
            return item.clone();
        }
        let record = storage
            .get(&item_key(self.item_key(index)))
            .unwrap_or_else(|| broken_invariant("an item is missing"));
        meter.charge(record_cost(record.len()));
        Item { bytes: KEY_BYTES + record.len() as u64, ..decode(&record) }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn parent(&self) -> &Address {
        &self.parent.instance
    }

    pub(super) fn item_key(&self, index: u32) -> ItemKey {
        ItemKey { run: self.key, index }
    }

    /// The key of another run of the same parent.
    pub(super) fn sibling(&self, number: u64) -> RunKey {
        RunKey { number, ..self.key }
    }

    pub(super) fn ended(&self) -> u32 {
        self.ended.iter().sum()
    }

    pub(super) fn ended_as(&self, kind: OutcomeKind) -> u32 {
        self.ended[kind as usize]
    }

    /// The number of open items that are not incidents.
    pub(super) fn running(&self) -> u32 {
        self.started - self.ended() - self.incidents
    }

    pub(super) fn has_incident(&self) -> bool {
        self.incidents > 0 || self.hold.is_some_and(Hold::is_incident)
    }

    pub(super) fn has_unstarted_items(&self) -> bool {
        self.phase != Phase::Ended && self.total != Some(self.started)
    }

    pub(super) fn have_all_items_ended(&self) -> bool {
        self.total == Some(self.ended())
    }

    /// Whether the run has been cancelled, but must still create all its children.
    pub(super) fn is_abandoning(&self) -> bool {
        self.phase == Phase::Stopping
            && self.error.is_none()
            && matches!(self.work, RunWork::Children { cancel_event: None, .. })
    }

    /// Whether it was cancelled or has failed, although some items were or may have been done.
    pub(super) fn needs_undo(&self) -> bool {
        self.phase == Phase::Stopping
            && self.ended_as(OutcomeKind::Completed) + self.ended_as(OutcomeKind::Unknown) > 0
    }

    /// An incident keeps its slot under `maxConcurrency`, so a rollout stops at its first failure.
    fn has_free_slot(&self) -> bool {
        self.started - self.ended() < self.max_running
    }

    pub(super) fn can_start(&self) -> bool {
        self.has_unstarted_items() && (self.phase == Phase::Stopping || self.has_free_slot())
    }

    pub(super) fn can_cancel(&self) -> bool {
        self.phase == Phase::Stopping
            && self.cancelled < self.started
            && self.ended() < self.started
    }

    pub(super) fn can_finish(&self) -> bool {
        self.phase != Phase::Ended && self.have_all_items_ended()
    }

    pub(super) fn is_obsolete(&self) -> bool {
        self.phase == Phase::Ended && self.references == 0
    }

    pub(super) fn needs_job(&self) -> bool {
        self.can_cancel()
            || self.is_obsolete()
            || (self.hold.is_none() && (self.can_start() || self.can_finish()))
    }

    /// Describes the run, or one of its items.
    pub(super) fn subject(&self, item: Option<&Item>) -> Subject {
        let id = item.and_then(|item| item.target.id());
        let (kind, target) = match &self.work {
            _ if self.have_all_items_ended() => (WorkKind::Transition, None),
            RunWork::Tasks { .. } => (WorkKind::Task, id),
            RunWork::Children { machine, .. } => {
                (WorkKind::Child, id.map(|id| format!("{machine}/{id}")))
            }
        };
        Subject {
            kind,
            instance: self.parent().clone(),
            ancestors: self.ancestors.clone(),
            state: self.state.clone(),
            name: self.name.clone(),
            target,
        }
    }
}

impl Instance<'_> {
    /// Returns the invocation of the present version that has the `onDone` and `onError` of an open run.
    pub(super) fn handlers_of(&self, run: &Run) -> InvocationId {
        let active = self.record.runs.active.iter().find(|it| it.number == run.key.number);
        active.unwrap_or_else(|| broken_invariant("a parent has lost a run")).id
    }
}

impl Apply<'_> {
    /// Reads a run that an instance, an item or another run refers to.
    pub(crate) fn known_run(&self, key: RunKey) -> Run {
        Run::read(&self.db.storage, key, self.meter)
            .unwrap_or_else(|| broken_invariant("a run is missing"))
    }

    pub(super) fn item_of(&self, run: &Run, index: u32) -> Item {
        run.read_item(&self.db.storage, index, self.meter)
    }

    /// Reads the parent of a run that is not closed.
    pub(super) fn known_parent<'a>(&self, address: &'a Address) -> Instance<'a> {
        self.db
            .load_at(address, self.meter)
            .unwrap_or_else(|| broken_invariant("an open run has no parent"))
    }

    pub(super) fn phase_of(&self, key: RunKey) -> Phase {
        self.meter.charge(LOOKUP_COST);
        let record = self.db.storage.get(&run_key(key));
        decode(&record.unwrap_or_else(|| broken_invariant("a run is missing")))
    }

    /// Returns the version that has opened a run, unless the machine has been deleted.
    pub(super) fn definition_of(&self, run: &Run) -> Option<&Arc<Definition>> {
        let machine = self.db.catalog.get(&run.parent().machine)?;
        (machine.id() == run.machine_id).then(|| machine.definition(run.declaration.version))
    }

    pub(super) fn declaration_of(&self, run: &Run) -> Option<&Invocation> {
        Some(self.definition_of(run)?.invocation(run.declaration.id))
    }

    /// The caller must then save the run.
    pub(super) fn save_item(&mut self, run: &mut Run, item: Item) {
        if run.total == Some(1) && item.bytes == 0 {
            run.only_item = Some(item);
        } else {
            self.write_record(item_key(run.item_key(item.index)), to_slice(&item), item.bytes);
        }
    }

    /// Saves a run, and queues a job if the run has work to do. An obsolete run without records of items
    /// is removed at once.
    pub(crate) fn save_run(&mut self, run: Run) {
        if !run.is_obsolete() || (run.started > 0 && run.only_item.is_none()) {
            return self.write_run(run);
        }
        self.count_closed_run(&run);
        self.db.quota.resize(run.bytes, 0);
        self.db.storage.delete(run_key(run.key));
        self.compact_if_purged(run.parent());
        // The list can be long, so a job removes each further run.
        if let Some(number) = run.previous_stopped {
            self.release_run_later(run.sibling(number));
        }
    }

    fn write_run(&mut self, mut run: Run) {
        if run.needs_job() && !run.is_queued {
            run.is_queued = true;
            self.jobs_mut().push(&run.parent().machine, &Job::AdvanceRun(run.key));
        }
        self.count_closed_run(&run);
        self.write_record(run_key(run.key), to_slice(&run), run.bytes);
    }

    fn write_record(&mut self, key: Key, record: Slice, old_bytes: u64) {
        self.meter.charge(record_cost(record.len()));
        self.db.quota.resize(old_bytes, KEY_BYTES + record.len() as u64);
        if old_bytes == 0 {
            self.db.storage.insert(key, record);
        } else {
            self.db.storage.put(key, record);
        }
    }

    pub(super) fn release_run(&mut self, key: RunKey) {
        let mut run = self.known_run(key);
        run.references -= 1;
        self.save_run(run);
    }

    /// Like [`release_run`](Self::release_run), but leaves the removal to a job. A removal changes another
    /// run, which the caller may be holding.
    pub(super) fn release_run_later(&mut self, key: RunKey) {
        let mut run = self.known_run(key);
        run.references -= 1;
        self.write_run(run);
    }

    /// Removes the last items of an obsolete run, as far as the budget goes.
    pub(super) fn remove_items(&mut self, run: &mut Run) {
        while run.started > 0 && run.only_item.is_none() {
            run.started -= 1;
            self.db.quota.resize(self.item_of(run, run.started).bytes, 0);
            self.db.storage.delete(item_key(run.item_key(run.started)));
            if self.meter.is_exhausted() {
                return;
            }
        }
    }
}
