//! Accounts for each piece of accepted work: it is done once, cancelled or handled, waiting for a true
//! reason, or an incident (ADR 19).
//!
//! The ledger sees what a client sees: commands, replies, the feed and queries. It works out from the
//! definitions what each revision has caused, and then looks for that work. It evaluates no
//! expression, and predicts no result.
//!
//! | file | contents |
//! |---|---|
//! | `feed` | follows instances through their revisions |
//! | `runs`, `items` | invocations, and their tasks and children |
//! | `abandoned` | the children of runs with `abandon` |
//! | `reentry` | states that are entered again |
//! | `spawns` | spawned work |
//! | `undo` | compensation |
//! | `timers` | timers |
//! | `messages`, `deferred` | messages, and the deferred events of callers |
//! | `queues` | limits, and the instances that wait for them |
//! | `jobs` | the steps of a bulk job |
//! | `streams` | the records of streams, as a reader gets them |
//! | `rest` | the reasons for waiting |
//! | `migration` | what a migration does to runs |
//! | `types` | the promise of a deployment without a warning |
//! | `cases` | the situations of deployments that count for the coverage |
//!
//! Some endings leave no trace, such as that of an ignored message. Work that may have ended in such a
//! way is *excused*: it need not be found, but must still not be done twice. Each excuse that is
//! needed counts as an [abstention](crate::abstentions).

mod abandoned;
mod cases;
mod deferred;
mod feed;
mod items;
mod jobs;
mod messages;
mod migration;
mod queues;
mod reentry;
mod rest;
mod runs;
mod spawns;
mod streams;
mod timers;
mod types;
mod undo;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_api::incident::{Incident, IncidentFilter, WaitingWork};
use quorate_api::instance::Instance;
use quorate_api::stream::StreamCursor;
use quorate_api::task::Lease;
use quorate_definition::{Configuration, Handler};
use quorate_machine::{Command, Definition, LogPosition, Reply, StateId, View};
use quorate_replica::state_machine::Context;
use quorate_sim::check::Violation;
use strum::{IntoStaticStr, VariantArray};

pub(crate) use self::cases::Case;
pub(crate) use self::undo::skips_undo;
use crate::abstentions::Tally;
use crate::all_pages;
use crate::checked::starts_job;
use crate::definitions::{MACHINES, journal, machine_named};

type Check = Result<(), Violation>;

/// The machine and the id of an instance.
type Address = (&'static str, String);

/// An index into [`Ledger::runs`].
type RunId = usize;

/// What the ledger has checked. Many runs together must have done each at least once.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, VariantArray, IntoStaticStr)]
#[strum(prefix = "ledger: ")]
pub(crate) enum Counter {
    MessageDelivered,
    MessageRejected,
    EventReleased,
    ChildCreated,
    ChildCancelled,
    TaskReported,
    ParentTold,
    RunCommitted,
    TaskUndone,
    ChildUndone,
    /// An item is undone while an older run still has effects.
    UndoneInOrder,
    RunUndone,
    Compensated,
    IncidentRepaired,
    WaitExplained,
    Dequeued,
    /// An instance acquires a slot for which others still wait.
    ServedBeforeOthers,
    CancelDeferred,
    ItemRead,
    AttemptEnded,
    RecordExpired,
    /// A state in one region is entered, and a run or a timer of another region continues.
    SiblingRunKept,
    SiblingTimerKept,
    RegionsMovedTogether,
    SpawnEnded,
    SpawnEndedAfterInstance,
    SpawnEndedAfterMigration,
    SpawnDiscarded,
    SpawnCancelled,
    RetainWaitedForSpawn,
    GuardErrorReported,
    InternalFieldRefused,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Ledger {
    /// How far the feed has been read.
    position: Option<LogPosition>,
    now_ms: u64,
    /// The latest log time so far. It is later than `now_ms` if a restore has set the time back.
    latest_ms: u64,
    /// The number of commands and wake entries so far.
    step: u64,
    instances: BTreeMap<Address, Account>,
    /// The instances that the current step has changed.
    touched: BTreeSet<Address>,
    /// The incidents that the current step of a job could repair.
    repairable: Vec<Incident>,
    /// Whether the current step may lose effects; see [`skips_undo`].
    skips_undo: bool,
    /// Whether the command or the job of the current step deletes instances by force.
    forces_deletion: bool,
    /// The machine and the name of each undo task that some run has had.
    undo_queues: BTreeSet<(&'static str, Arc<str>)>,
    /// The running bulk job.
    job: Option<jobs::Job>,
    runs: Vec<runs::Run>,
    runs_by_number: BTreeMap<u64, RunId>,
    /// The runs with `abandon` that may have yet to create children.
    abandoning: Vec<RunId>,
    /// How many children each revision of a parent has caused.
    children_by_cause: BTreeMap<(Address, u64), u32>,
    tasks: BTreeMap<u64, items::Task>,
    messages: messages::Messages,
    deferred: deferred::DeferredEvents,
    queues: queues::Queues,
    migration: migration::Migration,
    /// Where the reader of each deleted instance has stopped.
    orphaned_cursors: BTreeMap<Address, StreamCursor>,
    /// The attempts whose handlers have succeeded.
    succeeded_leases: BTreeSet<Lease>,
    /// The attempts that have reported a failed append, or that were appending at a restore.
    incomplete_leases: BTreeSet<Lease>,
    /// Whether an operator has overridden a refusal or a warning, so that work may fail on its types.
    may_misfit: bool,

    pub(crate) tally: Tally,
    pub(crate) counters: BTreeMap<Counter, u64>,
    pub(crate) cases: BTreeMap<Case, u64>,
}

/// What the ledger knows about an instance that exists.
#[derive(Clone, Debug)]
struct Account {
    /// Tells it from earlier instances with the same id.
    created: LogPosition,
    definition: Arc<Definition>,
    states: Configuration,
    revision: u64,
    journal: journal::Cursor,
    /// The run that has created it, and its index there.
    parent: Option<(RunId, u32)>,
    /// The runs of its active states.
    active: Vec<RunId>,
    /// Its spawned runs that have not ended.
    spawned: Vec<RunId>,
    /// The runs that it has cancelled since its last compensation has finished.
    cancelled: Vec<RunId>,
    /// The runs with `undo` that may have effects which are neither kept nor undone, oldest first.
    log: Vec<RunId>,
    /// Whether an operator has overridden the proof for the runs in `log`.
    is_proof_waived: bool,
    /// Whether an operator has forced or imported it into its state, so that it has tried no `always`.
    is_placed: bool,
    /// The limits that it occupies.
    pools: Vec<queues::Pool>,
    timers: timers::Timers,
    streams: streams::Streams,
}

impl Account {
    /// Whether the event can get to `handler`, which is `ignore` or `defer`, in the present states.
    fn may(&self, handler: &Handler, event: &str) -> bool {
        self.states.leaves().iter().any(|leaf| self.may_in(*leaf, handler, event))
    }

    fn is_final(&self) -> bool {
        self.definition.is_final(self.states.state())
    }

    fn may_in(&self, leaf: StateId, handler: &Handler, event: &str) -> bool {
        for (_, found) in self.definition.matching(leaf, event) {
            if found.ignores_rest() {
                return *handler == Handler::Ignore;
            }
            let Handler::Transitions(transitions) = found else { return found == handler };
            if transitions.iter().any(|it| it.guard.is_none()) {
                break;
            }
        }
        false
    }
}

/// The work that a registry lists as not done.
struct Backlog {
    incidents: Vec<Incident>,
    waiting: Vec<WaitingWork>,
    /// The machines with queued jobs. No query says what those are.
    busy: Vec<String>,
}

impl Backlog {
    fn read(view: &View) -> Backlog {
        let waiting = |machine| {
            all_pages(|cursor| {
                view.waiting_work(machine, 1_000, cursor).ok().map(|it| (it.waiting, it.cursor))
            })
        };
        Backlog {
            incidents: MACHINES
                .into_iter()
                .flat_map(|it| incidents(view, it, &IncidentFilter::default()))
                .collect(),
            waiting: MACHINES.into_iter().flat_map(waiting).collect(),
            busy: view.queued_jobs().into_iter().map(|(machine, _)| machine).collect(),
        }
    }

    fn is_busy(&self, machine: &str) -> bool {
        self.busy.iter().any(|it| it == machine)
    }

    /// Whether the invocation, the timer or the event `name` of an instance waits or is an incident.
    fn has(&self, (machine, id): &Address, name: &str) -> bool {
        self.incidents
            .iter()
            .any(|it| it.name == name && it.instance == *id && it.machine == *machine)
            || self
                .waiting
                .iter()
                .any(|it| it.name == name && it.instance == *id && it.machine == *machine)
    }
}

fn incidents(view: &View, machine: &str, filter: &IncidentFilter) -> Vec<Incident> {
    all_pages(|cursor| {
        view.incidents(machine, filter, 1_000, cursor).ok().map(|it| (it.incidents, it.cursor))
    })
}

fn address(machine: &str, id: &str) -> Address {
    (machine_named(machine), id.to_owned())
}

/// Parses `MACHINE/ID`.
fn parse_address(text: Option<&str>) -> Option<Address> {
    text?.split_once('/').map(|(machine, id)| address(machine, id))
}

impl Ledger {
    pub(crate) fn before_command(&mut self, view: &View, command: &Command) -> Check {
        if starts_job(command) {
            self.before_job_step(view, command)
        } else if matches!(command, Command::Clock(_)) {
            self.before_wake(view)
        } else {
            Ok(())
        }
    }

    pub(crate) fn after_command(
        &mut self,
        view: &View,
        entry: &Context,
        command: &Command,
        reply: &Reply,
    ) -> Check {
        self.begin(entry);
        self.check_leases_of_appends(command, reply)?;
        self.check_rejection(view, command, reply)?;
        self.note_reports(command, reply)?;
        self.deferred.note_reply(command, reply, &mut self.tally);
        self.note_job_start(command, reply);
        self.read_job(view);
        if let (Command::Abandon { machine, id }, Reply::Abandoned) = (command, reply) {
            self.note_child(&address(machine, id), |child| child.is_detached = true);
        }
        self.may_misfit |= matches!(command, Command::Drop { force: true, .. })
            && !matches!(reply, Reply::Rejected(_));
        self.follow_feed(view, Some(command))?;
        self.follow_timers(view)?;
        self.follow_queues(view)?;
        self.note_appends(command, reply);
        self.follow_streams(view)?;
        self.follow_undo_tasks(view)?;

        self.check_leases(view, command, reply)?;
        self.check_touched(view)?;
        self.forget_ended_job();
        Ok(())
    }

    pub(crate) fn after_wake(&mut self, view: &View, entry: &Context) -> Check {
        self.begin(entry);
        self.read_job(view);
        let job = self.job.as_ref().map(|job| job.command.clone());
        self.follow_feed(view, job.as_ref().filter(|it| matches!(it, Command::Bulk(_))))?;
        self.follow_timers(view)?;
        self.follow_queues(view)?;
        self.follow_streams(view)?;
        self.follow_undo_tasks(view)?;

        self.check_touched(view)?;
        self.forget_ended_job();
        Ok(())
    }

    fn count(&mut self, counter: Counter) {
        *self.counters.entry(counter).or_default() += 1;
    }

    pub(crate) fn count_case(&mut self, case: Case) {
        *self.cases.entry(case).or_default() += 1;
    }

    fn begin(&mut self, entry: &Context) {
        if entry.timestamp_ms < self.now_ms {
            self.deferred.has_time_gone_back = true;
            for account in self.instances.values_mut() {
                account.streams.note_time_reset();
                account.timers.note_time_reset();
            }
        }
        self.now_ms = entry.timestamp_ms;
        self.latest_ms = self.latest_ms.max(self.now_ms);
        self.step += 1;
    }

    fn check_touched(&mut self, view: &View) -> Check {
        for address in std::mem::take(&mut self.touched) {
            let Some(account) =
                self.instances.get(&address).filter(|it| it.active.len() + it.spawned.len() > 0)
            else {
                continue;
            };
            // An instance in a loop can keep hundreds of older runs, which are left to `check_all`.
            let active = [&account.active[..], &account.spawned].concat();
            let instance = describe(view, &address);
            self.identify_runs(&address, &instance)?;
            let first = active.iter().filter_map(|id| self.runs[*id].number).min().unwrap_or(0);
            self.check_runs(view, &address, &instance, first)?;
        }
        Ok(())
    }

    /// Looks for all work that has not ended. This can be called between any two commands.
    pub(crate) fn check_all(&mut self, view: &View) -> Check {
        self.balance(view, &Backlog::read(view)).map(drop)
    }

    fn balance(&mut self, view: &View, backlog: &Backlog) -> Result<Described, Violation> {
        let described: Described =
            self.instances.keys().map(|it| (it.clone(), describe(view, it))).collect();
        for (address, instance) in &described {
            self.identify_runs(address, instance)?;
            self.check_runs(view, address, instance, 0)?;
            self.instances[address].check_timers(address, instance, backlog, self.latest_ms)?;
            self.instances[address].check_is_not_stuck(address, instance, backlog)?;
        }
        if !self.may_misfit {
            backlog.incidents.iter().try_for_each(|it| self.check_incident_fits(it))?;
        }
        self.reread_streams(view)?;
        let cancellations = described.iter().filter_map(|(child, instance)| {
            let (run, event) = self.deferred_cancellation(instance)?;
            Some((run.parent.clone(), child.clone(), event.to_owned()))
        });
        let cancellations = cancellations.collect();
        self.messages.balance(&described, backlog, &cancellations, &mut self.tally)?;
        self.deferred.balance(&self.instances, &described, backlog, &mut self.tally)?;
        if backlog.busy.is_empty() {
            self.check_progress(view, &described, backlog)?;
            self.check_no_orphans(&described, backlog)?;
            self.check_abandoned_children(backlog)?;
            self.check_no_slot_is_free(&described)?;
        }
        Ok(described)
    }
}

/// All instances, as a client reads them.
type Described = BTreeMap<Address, Instance>;

fn describe(view: &View, (machine, id): &Address) -> Instance {
    view.instance(machine, id).expect("the feed has no deletion of the instance")
}
