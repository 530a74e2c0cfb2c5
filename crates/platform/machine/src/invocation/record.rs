//! The stored records of runs and their items. They count towards the storage quota.
//!
//! | key | value |
//! |---|---|
//! | `RUN` parent, number | a [`Run`] |
//! | `ITEM` number of the run, index | an [`Item`] that has started, unless it is the only one |
//!
//! A parent is identified by the event that created it.

use std::sync::Arc;

use quorate_api::incident::WorkKind;
use quorate_api::relations::EventCauseKind;
use quorate_api::task::TaskId;
use quorate_definition::Definition;
use quorate_definition::expr::Data;
use quorate_definition::invocation::{Invocation, InvocationId, OutcomeKind, Work};
use quorate_definition::meter::Meter;
use quorate_replica::request::TraceParent;
use quorate_store::Slice;
use serde::{Deserialize, Serialize};

use super::changes::path_of;
use super::spawn::group_of;
use super::usage::count_closed_run;
use crate::blocked::{BlockHandle, Subject};
use crate::catalog::MachineId;
use crate::cost::{LOOKUP_COST, record_cost};
use crate::error::Failure;
use crate::events::{Address, EndedTask, EventId, Origin};
use crate::instance::{Apply, Instance};
use crate::job::{Declaration, DependencyKind, ItemKey, Job, JobLane, Outcome, RunKey};
use crate::storage::key::{Key, kind};
use crate::storage::record::{SaveGuard, decode, shared_text, to_slice};
use crate::storage::{Storage, broken_invariant};
use crate::task::Placement;

/// The bytes that the key of a run or an item counts against the storage quota.
pub(super) const KEY_BYTES: u64 = 32;

/// One execution of an invocation, or of the undo tasks that compensate for such an execution.
///
/// A run holds copies of what it needs to cancel its items, because it can outlive its parent
/// instance and that instance's machine. Changes are made in memory, and a changed run panics when
/// dropped unless it was passed to [`save_run`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Run {
    /// The run's lifecycle phase. This field must be first, so that `phase_of` can read it without
    /// decoding the whole record.
    pub(super) phase: Phase,
    /// The version and invocation that opened the run. They define its items and output type even
    /// after a migration, whereas `onDone` and `onError` come from the parent's current version.
    pub(super) declaration: Declaration,
    /// Whether the parent has migrated since the run was opened.
    pub(super) is_migrated: bool,
    /// Whether the run belongs to its parent instead of a state; see `spawn`.
    pub(super) is_spawned: bool,
    /// Whether the items keep their inputs for the `event.input` of their handlers.
    keeps_inputs: bool,
    pub(super) key: RunKey,
    pub(super) parent: Origin,
    pub(super) ancestors: Vec<EventId>,
    pub(super) machine_id: MachineId,
    /// The number of the stored copy of the parent's data from which unstarted items are evaluated.
    pub(super) capture: Option<u64>,
    /// The `actor` for the run's expressions. It is stored only if they read it.
    pub(super) actor: Option<String>,
    /// The trace in which the run was opened. Its items and the transition for its outcome continue it.
    pub(crate) trace: Option<TraceParent>,
    #[serde(deserialize_with = "shared_text")]
    pub(super) name: Arc<str>,
    /// The path of the invoking state, or empty at the top level.
    #[serde(deserialize_with = "shared_text")]
    pub(super) state: Arc<str>,
    pub(super) work: RunWork,
    max_running: u32,
    pub(super) fail_fast: bool,
    /// The log time at which the run was opened, if its parent was being throttled for looping
    /// while the storage quota was exceeded.
    pub(super) slowed_ms: Option<u64>,
    /// Set while the run is in the undo log of its parent, or is being undone.
    pub(super) logged: Option<LogLink>,
    /// The failure for which the parent takes, or has taken, `onError`.
    pub(super) error: Option<Failure>,
    /// The number of items. `None` until `forEach` has been evaluated.
    pub(super) total: Option<u32>,
    /// The number of started items. They start in order, so it is also the index of the next one.
    pub(super) started: u32,
    /// How many items are incidents, including retried ones that wait for a limit or the quota.
    pub(super) incidents: u32,
    pub(super) ended: u32,
    /// How many ended items have an outcome other than `NotStarted`, and so may need undoing.
    pub(super) begun: u32,
    /// How many of the ended items have completed with a valid output.
    pub(super) completed: u32,
    /// The index of the next item to cancel, once the run is being cancelled.
    pub(super) cancelled: u32,
    /// The item of a run that has exactly one, as most do. Storing it inline saves a record.
    only_item: Option<Item>,
    /// The attempts of the run's only task after it has ended, until the history records them.
    pub(super) ended_task: Option<EndedTask>,

    pub(super) block: Option<BlockHandle>,
    /// Whether an `AdvanceRun` job for this run is queued.
    pub(super) is_queued: bool,
    /// How many of the parent's lists `active` and `latest` contain the run. A run is removed once
    /// it has ended, and neither these lists nor the undo log refer to it.
    pub(super) references: u32,
    /// How the run was counted in `OpenWork` when it was read, so that saving can adjust the count.
    #[serde(skip)]
    pub(super) counted_as: Option<DependencyKind>,
    /// The bytes that the run counted against the quota when it was read, or 0 if it is new.
    #[serde(skip)]
    pub(super) bytes: u64,
    #[serde(skip)]
    guard: SaveGuard,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum RunWork {
    Tasks {
        #[serde(deserialize_with = "shared_text")]
        name: Arc<str>,
    },
    /// The items are child instances. Cancelling sends them `cancel_event` with the parent's
    /// `sendRoles` in `roles`. Without a `cancel_event`, the children are abandoned.
    Children {
        #[serde(deserialize_with = "shared_text")]
        machine: Arc<str>,
        cancel_event: Option<Arc<str>>,
        roles: Vec<String>,
    },
    /// The items are undo tasks called `name`, one for each begun item of the run number `source`.
    /// `next` is the index of the next item of `source` to examine.
    Undo {
        #[serde(deserialize_with = "shared_text")]
        name: Arc<str>,
        source: u64,
        next: u32,
    },
}

/// A run's link in the undo log, where the runs of each invocation form a linked list.
#[derive(Copy, Clone, Debug, Serialize, Deserialize)]
pub(super) struct LogLink {
    /// The number of the next older run of the same invocation in the undo log.
    pub(super) previous: Option<u64>,
}

/// The lifecycle phase of a run. [`Run::enter`] lists the legal changes.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Phase {
    /// The invoking state is active, and waits for the outcome.
    Running,
    /// An item has failed and the run's other items are being cancelled. The parent has yet to take
    /// `onError`, which happens in the same log entry unless that transition is blocked.
    Failed,
    /// The run executes undo tasks. It belongs to the instance, not to one of its states.
    Undoing,
    /// The parent no longer waits for an outcome, and some items have yet to end.
    Cancelling,
    Ended,
}

/// One task or child instance of a run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Item {
    pub(super) index: u32,
    /// The value of the variable `item` in expressions. The slice has exactly one element.
    #[serde(with = "crate::storage::values")]
    pub(super) value: Box<[Data]>,
    pub(super) target: Target,
    pub(super) status: ItemStatus,
    /// A copy of the child's output while the item is an incident, in case the child is deleted.
    pub(super) reported: Option<String>,
    /// The input as JSON, if an operator has given it to a child, or if the run [needs](Run::needs_inputs)
    /// it later.
    pub(super) input: Option<String>,
    /// The key and the priority of a task that has ended, if an undo task will need them.
    pub(super) placement: Option<Placement>,
    /// The incident that an operator has retried. If the item fails again, this incident is
    /// reopened.
    pub(super) retried: Option<BlockHandle>,
    /// The item's record of blocked work, while the item is an incident or waits for a retry.
    pub(super) block: Option<BlockHandle>,
    /// The bytes that the item counted against the quota when read, or 0 if it has no own record.
    #[serde(skip)]
    pub(super) bytes: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Target {
    /// No task or child has been created for the item.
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
    /// The item has failed and needs an operator. If it is cancelled, it ends with this outcome.
    Incident(Outcome),
    Ended(Outcome),
}

impl Phase {
    pub(super) fn is_cancelled(self) -> bool {
        matches!(self, Phase::Failed | Phase::Cancelling)
    }
}

impl RunWork {
    fn of(definition: &Definition, declared: &Invocation) -> RunWork {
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

impl Item {
    /// Returns the item's outcome if the item was begun and has ended, and so may need undoing.
    pub(super) fn entry(&self) -> Option<&Outcome> {
        let ItemStatus::Ended(outcome) = &self.status else { return None };
        (outcome.kind != OutcomeKind::NotStarted).then_some(outcome)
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

pub(super) fn tombstone_key(owner: EventId) -> Key {
    Key::new(kind::TOMBSTONE).number(owner.0)
}

/// Whether the instance `owner` was deleted, and some of its spawned runs have yet to be cancelled.
pub(super) fn has_tombstone(storage: &Storage, owner: EventId) -> bool {
    storage.get(&tombstone_key(owner)).is_some()
}

/// Returns the table key of an item. The key omits the parent instance, because keys that differ
/// within their first 16 bytes compare fastest.
pub(super) fn item_key(key: ItemKey) -> Key {
    Key::new(kind::ITEM).number(key.run.number).bytes(&key.index.to_be_bytes())
}

impl Run {
    /// Reads a run. A spawned run whose parent was deleted is cancelled from then on, even if the job
    /// that cancels it has not run yet.
    pub(crate) fn read(storage: &Storage, key: RunKey, meter: &Meter) -> Option<Run> {
        let mut run = Run::decode(&storage.get(&run_key(key))?, meter);
        if run.is_spawned && run.phase != Phase::Ended && has_tombstone(storage, key.owner) {
            run.phase = Phase::Cancelling;
        }
        Some(run)
    }

    pub(super) fn decode(record: &[u8], meter: &Meter) -> Run {
        meter.charge(record_cost(record.len()));
        let mut run = Run { bytes: KEY_BYTES + record.len() as u64, ..decode(record) };
        run.counted_as = run.dependency_kind();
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

    pub(super) fn sibling(&self, number: u64) -> RunKey {
        RunKey { number, ..self.key }
    }

    /// Returns a new run without items, for the invocation `id` of `parent`.
    pub(super) fn open(
        apply: &mut Apply<'_>,
        parent: &Instance<'_>,
        id: InvocationId,
        actor: Option<&str>,
    ) -> Run {
        let number = apply.db.next_run_number();
        let definition = &parent.definition;
        let declared = definition.invocation(id);
        let declaration = Declaration { version: definition.version(), id };
        Run {
            state: path_of(definition, declared),
            max_running: declared.max_concurrency.unwrap_or(u32::MAX),
            fail_fast: declared.fail_fast,
            is_spawned: declared.is_spawned,
            keeps_inputs: declared.reads_input(),
            references: (!declared.is_spawned).into(),
            actor: actor.filter(|_| declared.reads_actor).map(str::to_owned),
            trace: apply.trace,
            slowed_ms: (parent.loop_pause_ms() > 0).then_some(apply.entry.timestamp_ms),
            ..Run::empty(
                parent,
                number,
                declaration,
                &declared.name,
                RunWork::of(definition, declared),
            )
        }
    }

    /// Returns a new run that undoes each begun item of the run `source` with a task called `name`.
    pub(super) fn undoing(
        parent: &Instance<'_>,
        number: u64,
        source: &Run,
        name: &Arc<str>,
    ) -> Run {
        let work = RunWork::Undo { name: Arc::clone(name), source: source.key.number, next: 0 };
        Run {
            phase: Phase::Undoing,
            state: parent.definition.shared_state(parent.record.state),
            trace: parent.compensation_trace().or(source.trace),
            total: Some(source.begun),
            references: 0,
            ..Run::empty(parent, number, source.declaration, name, work)
        }
    }

    fn empty(
        parent: &Instance<'_>,
        number: u64,
        declaration: Declaration,
        name: &Arc<str>,
        work: RunWork,
    ) -> Run {
        Run {
            phase: Phase::Running,
            declaration,
            is_migrated: false,
            is_spawned: false,
            keeps_inputs: false,
            key: parent.run_key(number),
            parent: parent.next_origin(EventCauseKind::Parent),
            ancestors: parent.ancestors().to_vec(),
            machine_id: parent.machine_id,
            capture: None,
            actor: None,
            trace: None,
            name: Arc::clone(name),
            state: Arc::default(),
            work,
            max_running: u32::MAX,
            fail_fast: true,
            slowed_ms: None,
            logged: None,
            error: None,
            total: None,
            started: 0,
            incidents: 0,
            ended: 0,
            begun: 0,
            completed: 0,
            cancelled: 0,
            only_item: None,
            ended_task: None,
            block: None,
            is_queued: false,
            references: 1,
            counted_as: None,
            bytes: 0,
            guard: SaveGuard::default(),
        }
    }

    pub(super) fn enter(&mut self, next: Phase) {
        let is_legal = match (self.phase, next) {
            (Phase::Running, Phase::Failed) => self.error.is_some(),
            (Phase::Running | Phase::Failed | Phase::Undoing, Phase::Cancelling) => true,
            (Phase::Running | Phase::Undoing | Phase::Cancelling, Phase::Ended) => {
                self.have_all_items_ended()
            }
            _ => false,
        };
        assert!(is_legal, "run {} cannot go from {:?} to {next:?}", self.key.number, self.phase);
        self.phase = next;
        self.guard.note_change();
    }

    /// Drops a changed run without saving it, in a transaction that is about to be rolled back.
    pub(crate) fn discard_changes(mut self) {
        self.guard.release();
    }

    fn assert_invariants(&self) {
        assert!(self.completed <= self.begun && self.begun <= self.ended);
        assert!(self.ended + self.incidents <= self.started || self.is_obsolete());
        assert!(self.started <= self.total.unwrap_or(0));
        assert!(self.only_item.is_none() || self.total == Some(1));
        assert!(self.phase != Phase::Ended || (self.block.is_none() && self.capture.is_none()));
    }

    /// Whether the run has exactly one item, and that item has started.
    pub(super) fn is_single(&self) -> bool {
        self.total == Some(1) && self.started == 1
    }

    /// Whether an undo task or the handlers of a spawn will read the inputs of the items.
    pub(super) fn needs_inputs(&self) -> bool {
        self.logged.is_some() || self.keeps_inputs
    }

    /// The name of the task, unless the items are children.
    pub(super) fn task_name(&self) -> Option<&Arc<str>> {
        match &self.work {
            RunWork::Tasks { name } | RunWork::Undo { name, .. } => Some(name),
            RunWork::Children { .. } => None,
        }
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.phase.is_cancelled()
    }

    /// Whether the run itself is an incident, as opposed to one of its items.
    pub(crate) fn is_incident(&self) -> bool {
        self.block.is_some_and(BlockHandle::is_incident)
    }

    /// The number of open items that are not incidents.
    pub(super) fn running(&self) -> u32 {
        self.started - self.ended - self.incidents
    }

    pub(super) fn has_incident(&self) -> bool {
        self.incidents > 0 || self.is_incident()
    }

    pub(super) fn has_unstarted_items(&self) -> bool {
        let is_wanted =
            matches!(self.phase, Phase::Running | Phase::Undoing) || self.is_abandoning();
        is_wanted && self.total != Some(self.started)
    }

    pub(super) fn have_all_items_ended(&self) -> bool {
        self.ended == self.started && !self.has_unstarted_items()
    }

    /// Whether the run was cancelled but has no cancel event for its children. Such a run still
    /// creates all its children, and lets them run without waiting for them.
    pub(super) fn is_abandoning(&self) -> bool {
        self.phase == Phase::Cancelling
            && self.error.is_none()
            && matches!(self.work, RunWork::Children { cancel_event: None, .. })
    }

    /// Whether `maxConcurrency` allows another item to start. An item that is an incident keeps its
    /// slot, so that a rollout stops at its first failure.
    fn has_free_slot(&self) -> bool {
        self.started - self.ended < self.max_running
    }

    pub(super) fn can_start(&self) -> bool {
        self.has_unstarted_items() && (self.is_cancelled() || self.has_free_slot())
    }

    pub(super) fn can_cancel(&self) -> bool {
        self.is_cancelled() && self.cancelled < self.started && self.ended < self.started
    }

    pub(super) fn can_finish(&self) -> bool {
        self.phase == Phase::Failed || (self.phase != Phase::Ended && self.have_all_items_ended())
    }

    pub(super) fn is_obsolete(&self) -> bool {
        self.phase == Phase::Ended && self.references == 0 && self.logged.is_none()
    }

    pub(super) fn needs_job(&self) -> bool {
        self.can_cancel()
            || self.is_obsolete()
            || (self.block.is_none() && (self.can_start() || self.can_finish()))
    }

    /// Describes the run, or one of its items, as the subject of blocked work.
    pub(super) fn subject(&self, item: Option<&Item>) -> Subject {
        let id = item.and_then(|item| item.target.id());
        let (kind, target) = match &self.work {
            _ if item.is_none() && self.can_finish() => (WorkKind::Transition, None),
            RunWork::Tasks { .. } | RunWork::Undo { .. } => (WorkKind::Task, id),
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

/// Returns the invocation whose `onDone` and `onError` handle the outcome of `run`, in the current
/// version of its parent `instance`. Only a spawned run can lose them, in a migration.
pub(super) fn handlers_of(instance: &Instance<'_>, run: &Run) -> Option<InvocationId> {
    let runs = &instance.record.runs;
    if run.is_spawned {
        return runs.spawned[group_of(instance, run)].handlers;
    }
    let active = runs.active.iter().find(|it| it.number == run.key.number);
    Some(active.unwrap_or_else(|| broken_invariant("a parent has lost a run")).id)
}

/// Reads a run that must exist because another record refers to it. Panics if it is missing.
pub(crate) fn known_run(apply: &Apply<'_>, key: RunKey) -> Run {
    Run::read(&apply.db.storage, key, apply.meter)
        .unwrap_or_else(|| broken_invariant("a run is missing"))
}

pub(super) fn known_item(apply: &Apply<'_>, run: &Run, index: u32) -> Item {
    run.read_item(&apply.db.storage, index, apply.meter)
}

/// Reads the parent instance of an open run. Panics if the parent is missing.
pub(super) fn known_parent<'a>(apply: &Apply<'_>, address: &'a Address) -> Instance<'a> {
    apply
        .db
        .load_at(address, apply.meter)
        .unwrap_or_else(|| broken_invariant("an open run has no parent"))
}

pub(super) fn phase_of(apply: &Apply<'_>, key: RunKey) -> Phase {
    apply.meter.charge(LOOKUP_COST);
    let record = apply.db.storage.get(&run_key(key));
    decode(&record.unwrap_or_else(|| broken_invariant("a run is missing")))
}

/// Returns the definition under which `run` was opened, or `None` if the machine was deleted. It is
/// also `None` for a cancelled or ended run whose version has been retired.
pub(super) fn definition_of<'a>(apply: &'a Apply<'_>, run: &Run) -> Option<&'a Arc<Definition>> {
    let machine = apply.db.catalog.get(&run.parent().machine)?;
    let version = machine.version(run.declaration.version)?;
    (machine.id() == run.machine_id).then_some(&version.definition)
}

pub(super) fn declaration_of<'a>(apply: &'a Apply<'_>, run: &Run) -> Option<&'a Invocation> {
    Some(definition_of(apply, run)?.invocation(run.declaration.id))
}

/// Stores an item, inline in `run` if it is the only one.
pub(super) fn save_item(apply: &mut Apply<'_>, run: &mut Run, item: Item) {
    run.guard.note_change();
    if run.total == Some(1) && item.bytes == 0 {
        run.only_item = Some(item);
    } else {
        write_record(apply, item_key(run.item_key(item.index)), to_slice(&item), item.bytes);
    }
}

/// Saves a run, and queues a job if it has work to do. An ended run that nothing refers to is
/// deleted instead, once no records of its items remain.
pub(crate) fn save_run(apply: &mut Apply<'_>, mut run: Run) {
    run.guard.release();
    if !run.is_obsolete() || (run.started > 0 && run.only_item.is_none()) {
        return write_run(apply, run);
    }
    count_closed_run(apply, &run);
    apply.db.quota.resize(run.bytes, 0);
    apply.db.storage.delete(run_key(run.key));
    apply.compact_if_purged(run.parent());
}

fn write_run(apply: &mut Apply<'_>, mut run: Run) {
    run.assert_invariants();
    if run.needs_job() && !run.is_queued {
        run.is_queued = true;
        let creates =
            matches!(run.work, RunWork::Children { .. }) && run.can_start() && !run.is_cancelled();
        let is_deep = run.ancestors.len() >= JobLane::DEEP;
        let lane = if creates && is_deep { JobLane::Creations } else { JobLane::Others };
        apply.jobs_mut().push_to(&run.parent().machine, lane, &Job::AdvanceRun(run.key));
    }
    count_closed_run(apply, &run);
    write_record(apply, run_key(run.key), to_slice(&run), run.bytes);
}

fn write_record(apply: &mut Apply<'_>, key: Key, record: Slice, old_bytes: u64) {
    apply.meter.charge(record_cost(record.len()));
    apply.db.quota.resize(old_bytes, KEY_BYTES + record.len() as u64);
    if old_bytes == 0 {
        apply.db.storage.insert(key, record);
    } else {
        apply.db.storage.put(key, record);
    }
}

pub(super) fn update_run<T>(
    apply: &mut Apply<'_>,
    key: RunKey,
    change: impl FnOnce(&mut Apply<'_>, &mut Run) -> T,
) -> T {
    let mut run = known_run(apply, key);
    let result = change(apply, &mut run);
    save_run(apply, run);
    result
}

pub(super) fn release_run(apply: &mut Apply<'_>, key: RunKey) {
    update_run(apply, key, |_, run| run.references -= 1);
}

/// Deletes the item records of a run that is no longer needed, last first, within the budget.
pub(super) fn remove_items(apply: &mut Apply<'_>, run: &mut Run) {
    while run.started > 0 && run.only_item.is_none() {
        run.started -= 1;
        apply.db.quota.resize(known_item(apply, run, run.started).bytes, 0);
        apply.db.storage.delete(item_key(run.item_key(run.started)));
        if apply.meter.is_exhausted() {
            return;
        }
    }
}
