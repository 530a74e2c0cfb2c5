//! The reference model: what the commands do to the instances of generated machines.
//!
//! It shares no code with `quorate-machine`, and takes the obvious way wherever that crate takes a
//! fast one. It keeps all instances in one map, scans them instead of keeping indexes or counts, and
//! rolls back by restoring a copy.
//!
//! [`observe`] reads what a registry has done, and [`comparison`] compares that with the model. The
//! other modules each have the rules of one feature.

mod blocked;
mod bulk;
mod comparison;
pub(crate) mod coverage;
mod deferred;
mod invocation;
mod limit;
mod macrostep;
mod message;
mod migration;
mod observe;
pub(crate) mod proof;
mod purge;
mod repair;
mod scheduler;
mod select;
mod states;
mod stream;
mod task;
pub(crate) mod text;
mod timers;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::{self, Debug};
use std::sync::Arc;

use quorate_machine::task::{Operation, TaskCommand};
use quorate_machine::{
    BulkCommand, Command, DefineCommand, Expect, Hash, Import, ImportCommand, Limits,
    MigrateCommand, ProposeCommand, RejectionCode, Reply, RunChoice, Trigger,
};

use self::blocked::{Blocked, Work};
use self::bulk::Job;
pub(crate) use self::comparison::Comparison;
use self::coverage::{
    ASSIGNMENT_FAILED, CHILD_MOVED, DELETION_REFUSED, FORCE_REFUSED, IMPORT_REFUSED, IMPORTED,
    LIMIT_REACHED, REGION_FORCED, REVIVED, ROLLED_BACK, UNDO_SKIPPED,
};
use self::deferred::Deferred;
use self::invocation::{Invocations, ParentLink, Report, Run};
use self::limit::Position;
use self::macrostep::Macrostep;
use self::message::Message;
pub(crate) use self::observe::{Audit, WORKERS};
use self::observe::{Change, Entry, Step, Summary, Timing};
use self::scheduler::Chore;
use self::select::Selected;
use self::stream::Stream;
use self::task::QueueName;
use self::task::Tasks;
use self::timers::RunningTimer;
use crate::definitions::chart::{Chart, ROOT};
use crate::definitions::data::{Context, parse_payload};
use crate::definitions::{IDS, machine_named};

/// The chart of each version that a run may define, by the hash of its definition.
pub(crate) type Catalog = BTreeMap<Hash, Arc<Chart>>;

/// Names an instance.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Key {
    machine: &'static str,
    id: &'static str,
}

impl Key {
    fn new(machine: &str, id: &str) -> Key {
        let id = IDS.into_iter().find(|it| *it == id).expect("clients use no other ids");
        Key { machine: machine_named(machine), id }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.machine, self.id)
    }
}

/// The expected reply as [`text`], or the expected rejection.
type Outcome = Result<String, RejectionCode>;

#[derive(Clone, Debug, Default)]
struct Model {
    limits: Limits,
    /// The index, the epoch and the timestamp of the current entry.
    index: u64,
    epoch: u64,
    now_ms: u64,
    /// The versions that have been defined, oldest first.
    versions: BTreeMap<&'static str, Vec<Arc<Chart>>>,
    instances: BTreeMap<Key, Instance>,
    streams: BTreeMap<Address, Stream>,
    /// The number of changes to instances so far. It orders them.
    changes: u64,
    /// The events that the current entry must add to the feed.
    events: Vec<Change>,
    tasks: Tasks,
    runs: BTreeMap<u64, Run>,
    /// Those that are on their way or blocked, by sequence number.
    messages: BTreeMap<u64, Message>,
    reports: BTreeMap<u64, Report>,
    blocked: BTreeMap<Work, Blocked>,
    /// Each blocked timer as it was when it expired.
    expired_timers: BTreeMap<Work, RunningTimer>,
    incident_ids: BTreeMap<Work, u64>,
    /// Orders messages, reports, blocked work, and the instances in queues.
    sequence: u64,
    /// Counts the lasting changes that may end a wait.
    progress: u64,
    /// How many wake entries in a row have passed over each chore.
    passes: BTreeMap<Chore, u32>,
    /// The numbers that the current entry has given to new runs, and that the model has yet to use.
    run_numbers: VecDeque<u64>,
    /// The value of `changes` and the time at the last purge of each id.
    purges: BTreeMap<Key, (u64, u64)>,
    /// Every lease that has ever been granted.
    granted: BTreeSet<String>,
    /// The steps of the current entry that the model has yet to follow.
    steps: VecDeque<Step>,
    /// An estimate of its work so far, in steps and microsteps.
    steps_taken: Cell<usize>,
    /// Whether it has had a macrostep that may have spent its budget, which the model does not meter.
    has_long_macrostep: Cell<bool>,
    /// When the delay of each task ends after the current entry, according to the registry.
    observed_due_ms: BTreeMap<u64, u64>,
    /// Whether the registry has work left after the current entry, and wants to wake immediately.
    has_backlog: bool,
    /// When the registry wants its next wake entry.
    wake_at_ms: Option<u64>,
    /// The first rule that a step has broken.
    broken_rule: Option<BrokenRule>,
    jobs: BTreeMap<u64, Job>,
    /// The jobs that have taken a step in the current entry.
    advanced_jobs: BTreeSet<u64>,
    /// The times for which purges and compactions have set timers.
    purge_deadlines_ms: BTreeSet<u64>,
    counters: BTreeMap<&'static str, u64>,
}

#[derive(Clone, Debug)]
struct Instance {
    key: Key,
    chart: Arc<Chart>,
    /// Its leaf, or its parallel state.
    leaf: String,
    /// The leaf of each region, and when it was entered.
    regions: BTreeMap<String, u64>,
    context: Context,
    revision: u64,
    timers: Vec<RunningTimer>,
    invocations: Invocations,
    deferred: Deferred,
    position: Option<Position>,
    parent: Option<ParentLink>,
    /// When it entered its leaf.
    since_ms: u64,
    /// When its retention began, if it has ended.
    ended_ms: u64,
    /// The number of the change that created it.
    created: u64,
}

#[derive(Clone, Debug)]
struct BrokenRule {
    rule: &'static str,
    evidence: String,
}

/// Tells an instance from earlier and later ones with the same id.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Address {
    key: Key,
    created: u64,
}

/// Where a proposal comes from.
#[derive(Copy, Clone)]
enum Source<'a> {
    Caller,
    Transaction,
    Message(&'a Message),
}

/// Where a new instance comes from.
#[derive(Copy, Clone)]
enum Origin<'a> {
    Request,
    Import(&'a Import),
    Parent(ParentLink),
}

impl Instance {
    fn address(&self) -> Address {
        Address { key: self.key, created: self.created }
    }

    fn has_ended(&self) -> bool {
        self.chart.ends(&self.leaf)
    }
}

/// # What the comparison sees
impl Model {
    fn new(limits: Limits) -> Model {
        Model { limits, ..Model::default() }
    }

    fn versions(&self, machine: &str) -> &[Arc<Chart>] {
        self.versions.get(machine).map_or(&[], Vec::as_slice)
    }

    /// The changes that the current entry has made, in order.
    fn events(&self) -> &[Change] {
        &self.events
    }

    /// All instances, in the order of their keys.
    fn summaries(&self) -> Vec<Summary> {
        let timer =
            |it: &RunningTimer| Some((it.state.clone(), it.name.to_owned(), it.deadline_ms?));
        let summary = |it: &Instance| Summary {
            key: it.key,
            version: it.chart.version,
            state: it.state(),
            regions: it.regions.clone(),
            spawned: self.spawned_runs(it.address()).count() as u64,
            revision: it.revision,
            context: it.context,
            since_ms: it.since_ms,
            timers: it.scheduled().into_iter().filter_map(timer).collect(),
            // The API lists only the oldest deferred events.
            deferred: it.deferred.names().into_iter().take(100).collect(),
            queues: it.queue_summaries(),
            awaited_by: it.awaited_by(),
            stream: self.stream_summary(it),
            undo_log: self.logged_runs(it),
        };
        self.instances.values().map(summary).collect()
    }
}

/// # Commands
impl Model {
    /// Moves on to the time of an entry.
    fn advance(&mut self, entry: Timing) {
        self.extend_leases_after_outage(entry);
        self.wake_at_ms = entry.wake_at_ms;
        self.index = entry.index;
        self.epoch = entry.epoch;
        self.now_ms = entry.now_ms;
    }

    /// Starts an entry, and notes the choices that the registry has made in it.
    fn begin(&mut self, entry: &Entry) {
        let Entry { index, epoch, now_ms, wake_at_ms, .. } = *entry;
        self.advance(Timing { index, epoch, now_ms, wake_at_ms });
        self.run_numbers.clear();
        self.steps_taken.set(entry.steps.iter().map(scheduler::estimated_work).sum());
        self.has_long_macrostep.set(false);
        for step in &entry.steps {
            if let Step::Run(number, RunChoice::Open) = step {
                self.run_numbers.push_back(*number);
            } else {
                self.steps.push_back(step.clone());
            }
        }
        self.forget_old_runs();
        self.observed_due_ms =
            entry.tasks.iter().filter_map(|task| Some((task.id.number, task.due_ms?))).collect();
        self.has_backlog = entry.wake_at_ms.is_some_and(|at_ms| at_ms <= entry.now_ms);
        self.events.clear();
        self.advanced_jobs.clear();
    }

    /// Applies a command, and returns the expected reply as [`text`]. The actual `reply` only
    /// supplies what the model cannot know, such as the id of a job.
    fn apply(&mut self, catalog: &Catalog, command: &Command, reply: &Reply) -> String {
        let outcome = match command {
            Command::Define(command) => Ok(self.define(catalog, command)),
            Command::Create { .. }
            | Command::Propose(_)
            | Command::Import(_)
            | Command::Append(_) => self.step(command, Source::Caller),
            Command::Repair(repair) => self.start_job(&repair.machine, command, reply),
            Command::Abandon { machine, id } => self.abandon(Key::new(machine, id)),
            Command::Transact(steps) => Ok(self.transact(steps)),
            Command::Delete { machine, id, force, skip_undo, .. } => {
                self.delete(Key::new(machine, id), *force, *skip_undo)
            }
            Command::Purge { machine, id, force, skip_undo, .. } => {
                self.purge(Key::new(machine, id), *force, *skip_undo)
            }
            Command::Compact => Ok(self.compact()),
            Command::Task(command) => self.task_command(command, reply),
            Command::Bulk(BulkCommand { machine, .. })
            | Command::Migrate(MigrateCommand { machine, .. })
            | Command::RetryTasks { machine, .. } => self.start_job(machine, command, reply),
            Command::CancelJob { machine, id } => self.cancel_job(machine, *id),
            Command::Access(_)
            | Command::AccessBy { .. }
            | Command::Signed(_)
            | Command::Configure(_)
            | Command::UpdateTimeZones { .. }
            | Command::Watermark { .. }
            | Command::SetBackupLocation { .. }
            | Command::Clock(_)
            | Command::PauseCluster
            | Command::ResumeCluster
            | Command::Suspend { .. }
            | Command::Resume { .. }
            | Command::Drop { .. } => unreachable!("clients do not send {command:?}"),
        };
        self.count(LIMIT_REACHED, outcome == Err(RejectionCode::LimitReached));
        self.count(ASSIGNMENT_FAILED, outcome == Err(RejectionCode::InvariantViolated));
        outcome.unwrap_or_else(|code| code.as_str().to_owned())
    }

    /// Clients define only the next version, but several of them may do so.
    fn define(&mut self, catalog: &Catalog, command: &DefineCommand) -> String {
        let mut charts: Vec<_> = command.definitions.iter().map(|it| &catalog[&it.hash]).collect();
        charts.sort_by_key(|chart| chart.version);
        for chart in charts {
            let versions = self.versions.entry(chart.machine).or_default();
            if versions.last().is_none_or(|newest| newest.version < chart.version) {
                versions.push(Arc::clone(chart));
                self.events.push(Change::definition(chart.machine));
                self.define_queues(chart);
            }
        }
        text::DEFINED.to_owned()
    }

    /// Applies a creation, a proposal, an append or the completion of a task.
    #[expect(clippy::wildcard_enum_match_arm, reason = "a transaction has no other steps")]
    fn step(&mut self, command: &Command, source: Source<'_>) -> Outcome {
        match command {
            Command::Create { machine, id, context } => {
                self.create(Key::new(machine, id), context.as_deref(), Origin::Request)
            }
            Command::Import(ImportCommand::Instance { machine, id, context, import }) => {
                self.create(Key::new(machine, id), context.as_deref(), Origin::Import(import))
            }
            Command::Append(append) => self.append(append),
            Command::Propose(proposal) => self.create_and_propose(proposal, source),
            Command::Task(TaskCommand {
                machine,
                operation: Operation::Complete { lease, output, append_failed },
                ..
            }) => self.complete_step(machine, *lease, output, *append_failed),
            _ => unreachable!("{command:?} is not a step"),
        }
    }

    fn transact(&mut self, steps: &[Command]) -> String {
        let mut results = Vec::new();
        let outcome = self.atomically(|model| {
            steps.iter().try_for_each(|step| {
                model.step(step, Source::Transaction).map(|result| results.push(result))
            })
        });
        let Err(code) = outcome else { return text::transacted(None, &results) };
        self.count(ROLLED_BACK, !results.is_empty());
        text::transacted(Some(results.len() as u64), &[code.as_str().to_owned()])
    }

    fn atomically<T>(
        &mut self,
        change: impl FnOnce(&mut Model) -> Result<T, RejectionCode>,
    ) -> Result<T, RejectionCode> {
        let instances = self.instances.clone();
        let streams = self.streams.clone();
        let tasks = self.tasks.clone();
        let runs = self.runs.clone();
        let messages = self.messages.clone();
        let reports = self.reports.clone();
        let blocked = self.blocked.clone();
        let expired_timers = self.expired_timers.clone();
        let incident_ids = self.incident_ids.clone();
        let progress = self.progress;
        let events_len = self.events.len();
        let result = change(self);
        if result.is_err() {
            self.instances = instances;
            self.streams = streams;
            self.tasks = tasks;
            self.runs = runs;
            self.messages = messages;
            self.reports = reports;
            self.blocked = blocked;
            self.expired_timers = expired_timers;
            self.incident_ids = incident_ids;
            self.progress = progress;
            self.events.truncate(events_len);
        }
        result
    }

    fn create(&mut self, key: Key, context: Option<&str>, origin: Origin<'_>) -> Outcome {
        let import = if let Origin::Import(import) = origin { Some(import) } else { None };
        let state = import.map(|it| &*it.state);
        let chart = Arc::clone(self.newest(key.machine)?);
        self.fire_timers(key);
        if self.instances.contains_key(&key) {
            return Err(RejectionCode::AlreadyExists);
        }
        let new = Instance {
            key,
            chart,
            leaf: String::new(),
            regions: BTreeMap::new(),
            context: Context::of_creation(context.unwrap_or("{}")),
            revision: 0,
            timers: Vec::new(),
            invocations: Invocations::default(),
            deferred: Deferred::default(),
            position: None,
            parent: if let Origin::Parent(link) = origin { Some(link) } else { None },
            since_ms: 0,
            ended_ms: 0,
            created: self.changes + 1,
        };
        let step = Macrostep::new(&new, self.now_ms);
        let mut step = match state {
            Some(state) => step.forced().start(self, state)?,
            None => step.start(self, ROOT)?,
        };
        if import.is_none() && !self.admits(None, &step.instance) {
            return Err(RejectionCode::LimitReached);
        }
        let entered_ms =
            import.and_then(|it| it.entered_ms).unwrap_or(self.now_ms).min(self.now_ms);
        if let Some(import) = import {
            let past =
                Macrostep::new(&new, entered_ms).forced().start(self, &import.state)?.instance;
            for (timer, earlier) in step.instance.timers.iter_mut().zip(past.timers) {
                let declared = &new.chart.states[&timer.state].timers;
                if declared.iter().any(|it| it.name == timer.name && it.schedule.repeats()) {
                    continue;
                }
                if earlier.deadline_ms.is_some_and(|it| it < self.now_ms) && !import.allow_overdue {
                    return Err(RejectionCode::Conflict);
                }
                let deadline_ms = earlier.deadline_ms.map(|it| it.max(self.now_ms));
                *timer = RunningTimer { deadline_ms, ..earlier };
            }
            let is_unlogged = !proof::passed_names(&new.chart, &step.instance.leaves()).is_empty();
            self.protect_undo(IMPORT_REFUSED, is_unlogged, import.skip_undo)?;
        }
        self.count(IMPORTED, state.is_some());
        self.commit(step);
        let created = self.instances.get_mut(&key).expect("it was created");
        (created.since_ms, created.ended_ms) = (entered_ms, entered_ms);
        created.regions.values_mut().for_each(|since_ms| *since_ms = entered_ms);
        Ok(text::created(&created.state(), created.chart.version))
    }

    fn create_and_propose(&mut self, proposal: &ProposeCommand, source: Source<'_>) -> Outcome {
        let key = Key::new(&proposal.machine, &proposal.id);
        self.newest(key.machine)?;
        self.fire_timers(key);
        let must_create = proposal.create.is_some() && !self.instances.contains_key(&key);
        if !must_create {
            return self.propose(key, proposal, source, false);
        }
        self.atomically(|model| {
            model.create(key, proposal.create.as_deref(), Origin::Request)?;
            model.fire_timers(key);
            Ok(text::proposed(true, &model.propose(key, proposal, source, true)?))
        })
    }

    /// `is_new` says that the proposal has created the instance, which revision 0 stands for.
    fn propose(
        &mut self,
        key: Key,
        proposal: &ProposeCommand,
        source: Source<'_>,
        is_new: bool,
    ) -> Outcome {
        let ProposeCommand { trigger, data, expect, .. } = proposal;
        let instance = self.instances.get(&key).cloned();
        let instance = instance.ok_or(RejectionCode::InstanceNotFound)?;
        if expect.state.as_ref().is_some_and(|state| !instance.is_in(state))
            || expect.revision.is_some_and(|it| it != instance.revision && !(is_new && it == 0))
        {
            return Err(RejectionCode::Conflict);
        }
        let step = match trigger {
            Trigger::Event(event) => {
                let payload = data.as_deref().and_then(parse_payload);
                self.check_not_timed_out(&instance)?;
                match self.select(&instance, event, payload)? {
                    Selected::Take(step) => self.check_step(&instance, *step)?,
                    Selected::Ignore => return Ok(text::IGNORED.to_owned()),
                    Selected::Defer if *expect != Expect::default() => {
                        return Err(RejectionCode::WouldDefer);
                    }
                    Selected::Defer => {
                        self.defer(key, event, payload, source)?;
                        return Ok(text::DEFERRED.to_owned());
                    }
                }
            }
            Trigger::Force { state, skip_undo } => {
                let step = Macrostep::new(&instance, self.now_ms).force(self, state)?;
                let is_proven = step.instance.is_log_proven(&step.entered);
                self.protect_undo(FORCE_REFUSED, !is_proven, *skip_undo)?;
                self.count(REVIVED, instance.has_ended());
                self.count(
                    REGION_FORCED,
                    !step.regions.is_empty()
                        && !step.entered.contains(&step.instance.leaf)
                        && step.instance.leaf == instance.leaf,
                );
                self.count_forced_position(&step);
                step
            }
            Trigger::State(_) => unreachable!("clients send only events, or force"),
        };
        let moved = self.commit(step);
        Ok(text::moved(&moved.state(), moved.revision))
    }

    fn delete(&mut self, key: Key, force: bool, skip_undo: bool) -> Outcome {
        self.newest(key.machine)?;
        self.fire_timers(key);
        self.check_deletion(key, force, skip_undo)?;
        self.remove(key);
        Ok(text::DELETED.to_owned())
    }

    fn check_deletion(
        &mut self,
        key: Key,
        force: bool,
        skip_undo: bool,
    ) -> Result<(), RejectionCode> {
        let instance = self.instances.get(&key).ok_or(RejectionCode::InstanceNotFound)?;
        let is_busy = self.spawned_runs(instance.address()).next().is_some();
        if (!instance.has_ended() || is_busy) && !force {
            return Err(RejectionCode::Conflict);
        }
        self.protect_undo(DELETION_REFUSED, self.has_log_entry(instance), skip_undo)
    }

    /// Refuses an operation that `would_skip` an undo, unless its caller accepts that.
    fn protect_undo(
        &mut self,
        counter: &'static str,
        would_skip: bool,
        skip_undo: bool,
    ) -> Result<(), RejectionCode> {
        self.count(if skip_undo { UNDO_SKIPPED } else { counter }, would_skip);
        if would_skip && !skip_undo { Err(RejectionCode::Conflict) } else { Ok(()) }
    }

    /// Stores the result of a macrostep as the next revision of its instance.
    fn commit(&mut self, step: Macrostep) -> &Instance {
        let mut new = step.instance;
        let old = self.instances.remove(&new.key);
        self.changes += 1;
        new.revision += 1;
        if step.entered.contains(&new.leaf) {
            new.since_ms = self.now_ms;
            new.ended_ms = self.now_ms;
        }
        self.progress += 1;
        let has_migrated = old.as_ref().is_some_and(|old| old.chart.version != new.chart.version);
        let has_moved = step.has_exited || has_migrated;
        if has_moved {
            self.blocked.remove(&Work::Compensation(new.address()));
        }
        self.cancel_blocked_timers(new.address(), |state| {
            step.entered.contains(state) || !new.active().contains(&state)
        });
        if let Some(awaited) = step.awaited {
            self.update_position(&mut new, awaited);
        }
        if has_moved || new.deferred.is_offered_after_each_revision() {
            new.release_deferred(self.now_ms);
        }
        let messages = step.messages;
        self.update_runs(old.as_ref(), &mut new, &step.entered);
        let spawn = |(position, context)| self.spawn(&new, position, context);
        let spawned: Vec<u64> = step.spawns.into_iter().filter_map(spawn).collect();
        // The ends of the attempts that it has cancelled come first.
        self.store_items(&new, &step.items, None);
        for message in &messages {
            self.send(&new, message, &spawned);
        }
        self.update_parent(&mut new, step.has_exited && !has_migrated);
        if old.is_some_and(|old| old.leaf != new.leaf) {
            let is_kept = |it: &RunningTimer| it.state != ROOT && it.start_ms < self.now_ms;
            self.count(CHILD_MOVED, step.has_exited && new.timers.iter().any(is_kept));
        }
        self.events.push(Change::new(new.key, Some(&new.state()), new.revision));
        self.instances.entry(new.key).or_insert(new)
    }

    fn remove(&mut self, key: Key) {
        let mut instance = self.instances.remove(&key).expect("the instance exists");
        self.progress += 1;
        self.cancel_blocked_timers(instance.address(), |_| true);
        self.blocked.remove(&Work::Always(instance.address()));
        self.streams.remove(&instance.address());
        self.drop_deferred(&instance);
        self.detach(&mut instance, text::DELETED);
        self.close_all_runs(&instance);
        self.events.push(Change::new(key, None, instance.revision));
    }

    fn instance_at(&self, address: Address) -> Option<&Instance> {
        self.instances.get(&address.key).filter(|it| it.created == address.created)
    }

    fn instance_mut(&mut self, key: Key) -> &mut Instance {
        self.instances.get_mut(&key).expect("the instance exists")
    }

    fn next_sequence(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    fn newest(&self, machine: &str) -> Result<&Arc<Chart>, RejectionCode> {
        self.versions(machine).last().ok_or(RejectionCode::MachineNotFound)
    }

    fn instances_of<'a>(&'a self, machine: &'a str) -> impl Iterator<Item = &'a Instance> {
        self.instances.values().filter(move |instance| instance.key.machine == machine)
    }

    fn require(&mut self, holds: bool, rule: &'static str, evidence: impl Debug) {
        if !holds {
            self.broken_rule.get_or_insert(BrokenRule { rule, evidence: format!("{evidence:?}") });
        }
    }

    fn count(&mut self, counter: &'static str, is_hit: bool) {
        if is_hit {
            *self.counters.entry(counter).or_default() += 1;
        }
    }
}
