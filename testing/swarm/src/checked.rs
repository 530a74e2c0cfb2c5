//! A registry that checks what must always be true, whatever the definitions and commands are.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;

use bytes::Bytes;
use quorate_api::instance::Instance;
use quorate_machine::task::{Operation, TaskCommand, TaskReply};
use quorate_machine::{
    AppendCommand, BulkAction, BulkCommand, BulkJob, ClockCommand, Command, EventFilter, Expect,
    Filter, ImportCommand, Limits, LogPosition, MAX_FEATURE_LEVEL, QueryError, Registry, Reply,
    StorageChange, Transacted, View,
};
use quorate_raft::types::EntryId;
use quorate_replica::state_machine::{Codec, Context, OnDisk, StateMachine};
use quorate_sim::MemoryStore;
use quorate_sim::check::Violation;

use crate::abstentions::{Excuse, Subject, Tally};
use crate::definitions::MACHINES;
use crate::dry_run::Applied;
use crate::flow::Flow;
use crate::ledger::Ledger;
use crate::run::{Cost, Measure};
use crate::setup::{Scope, Setup};
use crate::turns::Turns;
use crate::twin::{Twin, check_as_transaction, instances};
use crate::{census, clock};

const ATOMIC: &str = "a transaction is applied wholly or not at all";
const RECOUNT: &str = "counters and indexes equal a recount";
const NOTHING_LEFT: &str = "no key is left once everything is deleted";

/// Far more than the largest run needs to wind down, one item per entry.
const MAX_ENTRIES_UNTIL_REST: usize = 200_000;

/// Far more than it takes to delete the instances of a machine one at a time.
const MAX_BULK_DELETIONS: usize = 5_000;

/// Machines that are still busy after this many transitions are taken to be in a loop.
const MAX_TRANSITIONS_TO_SETTLE: u64 = 100;

/// Machines that are still busy after this many wake entries lose the instances that have timers.
const MAX_ENTRIES_WITH_TIMERS: usize = 200;

/// Machines that still loop after this many wake entries may create no more instances.
const MAX_ENTRIES_WITH_CREATIONS: usize = 500;

/// Machines that loop with this many queued jobs may create no more instances. Otherwise their
/// backlog would take too many entries to work off.
const MAX_JOBS_WITH_CREATIONS: u64 = 2_000;

/// Enough to work off the backlog of a loop, one job per entry.
const MAX_ENTRIES_TO_SETTLE: usize = 10_000;

/// Longer than any pause that slows a loop down.
const LONG_PAUSE_MS: u64 = 70_000;

const YEAR_MS: u64 = 365 * 24 * 60 * 60 * 1_000;

#[derive(Debug)]
pub(crate) struct Checked {
    pub(crate) registry: Registry,
    /// The entry that was applied last.
    pub(crate) last: Context,
    pub(crate) ledger: Option<Ledger>,
    /// What the registry has spent on the last command or wake entry.
    pub(crate) last_cost: Cost,
    /// The abstentions of all checks but those of the present ledger.
    pub(crate) tally: Tally,
    flow: Option<Flow>,
    turns: Option<Turns>,
    measure: Option<Measure>,
    twin: Option<Box<Twin>>,
    store: MemoryStore,
    limits: Limits,
}

pub(crate) fn encode(value: &impl Codec) -> Bytes {
    let mut bytes = Vec::new();
    value.encode(&mut bytes);
    bytes.into()
}

pub(crate) fn decode<T: Codec>(bytes: &Bytes) -> T {
    T::decode(bytes).expect("every encoded command and reply decodes")
}

pub(crate) fn snapshot(registry: &Registry) -> Vec<u8> {
    let mut bytes = Vec::new();
    registry.snapshot(MAX_FEATURE_LEVEL)(&mut bytes).expect("the store is intact");
    bytes
}

/// Applies a command as the server would propose it.
pub(crate) fn apply(registry: &mut Registry, entry: &Context, command: Command) -> Reply {
    let mut entry = entry.clone();
    if let Command::Signed(signed) = &command {
        entry.request_id = signed.parse().ok().map(|statement| statement.request_id());
    }
    registry.apply(&entry, command)
}

fn open(store: &MemoryStore, limits: &Limits) -> Registry {
    let mut registry = Registry::with_store(store.clone(), 0, limits.clone());
    registry.open(Path::new("state")).expect("a registry opens its own checkpoint");
    registry
}

impl Checked {
    pub(crate) fn new(limits: &Limits) -> Checked {
        let store = MemoryStore::new();
        let last = Context::new(EntryId::new(1, 1), 0);
        Checked {
            registry: open(&store, limits),
            last,
            tally: Tally::default(),
            flow: None,
            turns: None,
            ledger: None,
            last_cost: Cost::default(),
            measure: None,
            twin: None,
            store,
            limits: limits.clone(),
        }
    }

    /// Creates a registry with the checks that `setup` asks for.
    pub(crate) fn for_setup(setup: &Setup, measure: Option<Measure>) -> Checked {
        let mut checked = Checked::new(&setup.limits);
        checked.tally.offer(Subject::Twin, setup.twin.is_some().into());
        Checked {
            measure,
            // A large run has too many tasks to list them at each poll.
            flow: (setup.scope != Scope::Large).then(Flow::default),
            turns: Some(Turns::default()),
            ledger: setup.has_ledger.then(Ledger::default),
            twin: setup.twin.map(|variant| Twin::new(variant, setup).into()),
            ..checked
        }
    }

    /// The opportunities and the abstentions of all checks so far.
    pub(crate) fn tally(&self) -> Tally {
        let mut sum = self.tally.clone();
        self.ledger.iter().for_each(|ledger| sum.add(&ledger.tally.0));
        sum
    }

    /// Replaces the registry by one that has only what is in the store.
    fn reopen(&mut self) {
        self.registry = open(&self.store, &self.limits);
    }

    pub(crate) fn next_entry(&self, timestamp_ms: u64) -> Context {
        let id = EntryId::new(self.last.entry.term.0, self.last.entry.index.0 + 1);
        Context::new(id, timestamp_ms).with_epoch(self.last.epoch).with_level(MAX_FEATURE_LEVEL)
    }

    pub(crate) fn apply(&mut self, entry: Context, command: &Command) -> Result<Reply, Violation> {
        // The feed does not say which job has made a change, so the ledger follows one at a time.
        if starts_job(command)
            && let Some(cancel) = self.ledger.as_ref().and_then(Ledger::cancellation)
        {
            self.apply(entry.clone(), &cancel)?;
        }
        // A clone makes the next write slow, so only some proposals are repeated as transactions.
        let is_repeated =
            matches!(command, Command::Propose(_)) && entry.timestamp_ms.is_multiple_of(8);
        let before = (is_repeated
            || (self.ledger.is_some() && has_dry_run(command))
            || matches!(command, Command::Transact(_) | Command::Clock(_)))
        .then(|| self.registry.clone());
        if let Some(ledger) = &mut self.ledger {
            ledger.before_command(&self.registry, command)?;
        }
        let queues = self.flow.as_mut().map(|flow| {
            flow.before_command(&self.registry, entry.timestamp_ms, command, &mut self.tally)
        });
        let queues = queues.transpose()?.unwrap_or_default();

        #[cfg(test)]
        crate::recording::note(&entry, Some(command));
        let transitions = self.registry.activity().transitions;
        let reply = self.measured(|registry| apply(registry, &entry, decode(&encode(command))));
        if let Some(flow) = &mut self.flow {
            flow.after_command(&self.registry, &queues, command, &reply, &mut self.tally)?;
        }
        if self.registry.is_paused() {
            self.check_stands_still(transitions, &reply)?;
        }

        assert_eq!(decode::<Reply>(&encode(&reply)), reply, "a reply survives its encoding");
        let elapsed_ms = entry.timestamp_ms.saturating_sub(self.last.timestamp_ms);
        self.last = entry;
        if let Some(before) = before {
            self.compare_with(before, command, &reply, elapsed_ms)?;
        }
        if let Command::SetBackupLocation { hash } = command {
            assert_eq!(self.registry.backup_location(), Some(*hash));
        }
        let has_allowance = matches!(command, Command::Append(it) if it.lease.is_some());
        if has_created(&reply) && !has_allowance && self.registry.storage_usage().watermark_reached
        {
            return Err(Violation::safety(
                "nothing is created above the watermark",
                format!("{reply:?}"),
            ));
        }
        if let Some(ledger) = &mut self.ledger {
            ledger.after_command(&self.registry, &self.last, command, &reply)?;
        }
        if let Some(twin) = &mut self.twin
            && twin.apply(self.last.clone(), command, &reply)?.is_break()
        {
            self.tally.abstain(Excuse::JobOutOfBudget, 1);
            self.twin = None;
        }
        if matches!(reply, Reply::Deferred(_)) && needs_answer_now(command) {
            return Err(Violation::safety("deferring is not success", format!("{reply:?}")));
        }
        Ok(reply)
    }

    /// Checks a command against the state that the registry had `elapsed_ms` before it.
    fn compare_with(
        &mut self,
        before: Registry,
        command: &Command,
        reply: &Reply,
        elapsed_ms: u64,
    ) -> Result<(), Violation> {
        let (after, entry) = (&self.registry, &self.last);
        match (command, reply, &mut self.ledger) {
            (Command::Transact(steps), Reply::Transacted(outcome), _) => match outcome.failed {
                Some(_) => self.check_rolled_back(steps, before),
                None => self.check_committed(steps, outcome),
            },
            (Command::Clock(command), ..) => clock::check(&before, after, *command, elapsed_ms),
            (_, _, Some(ledger)) if has_dry_run(command) => {
                Applied { before, after, entry, command, reply }.check(ledger)
            }
            _ => check_as_transaction(before, after, entry, command, reply),
        }
    }

    pub(crate) fn wake(&mut self, entry: Context) -> Result<(), Violation> {
        if let Some(ledger) = &mut self.ledger {
            ledger.before_wake(&self.registry)?;
        }
        #[cfg(test)]
        crate::recording::note(&entry, None);
        self.measured(|registry| registry.wake(&entry));
        assert_eq!(self.registry.interrupted_work(), None, "all work that begins also ends");
        self.last = entry;
        if let Some(turns) = &mut self.turns {
            turns.after_wake(&self.registry, self.last.timestamp_ms)?;
        }
        if let Some(ledger) = &mut self.ledger {
            ledger.after_wake(&self.registry, &self.last)?;
        }
        if let Some(twin) = &mut self.twin {
            twin.checked.wake(self.last.clone())?;
        }
        Ok(())
    }

    /// Measures the registry alone. The twin repeats its work, and the ledger reads all that it has
    /// written, but a node does neither while it applies an entry.
    fn measured<T>(&mut self, mut work: impl FnMut(&mut Registry) -> T) -> T {
        let registry = &mut self.registry;
        let Some(measure) = self.measure else { return work(registry) };
        let mut result = None;
        // A measurement must end in order, so a panic is caught inside it.
        self.last_cost =
            measure(&mut || result = Some(catch_unwind(AssertUnwindSafe(|| work(registry)))));
        result.expect("`measure` runs the work").unwrap_or_else(|panic| resume_unwind(panic))
    }

    pub(crate) fn suspend(&mut self, work: &str) {
        self.registry.suspend(work);
        if let Some(twin) = &mut self.twin {
            twin.checked.suspend(work);
        }
    }

    /// Applies wake entries until no work can proceed, and checks the reasons for that.
    pub(crate) fn settle(&mut self, now_ms: u64) -> Result<(), Violation> {
        // Any work may depend on a suspended machine.
        if self.registry.is_paused() || !self.registry.suspended_machines().is_empty() {
            self.resume_everything()?;
        }
        self.tally.offer(Subject::Rest, 1);
        if !self.work_off_backlog(now_ms)? {
            self.tally.abstain(Excuse::StillBusy, 1);
            return Ok(());
        }
        if let Some(ledger) = &mut self.ledger {
            ledger.check_at_rest(&self.registry, &self.last)?;
        }
        let Some(twin) = &mut self.twin else { return Ok(()) };
        twin.disturb(&self.registry, &mut self.tally)?;
        // Any command makes waiting work try again, which takes a turn of the scheduler. The twin may have had
        // commands of its own, so both get an invalid one to keep their turns in step.
        self.apply(self.last.clone(), &Command::Transact(Vec::new())).map(drop)
    }

    /// Returns whether the registry has come to rest. Machines can loop or breed without end, so
    /// after a while this purges each instance that still moves, as an operator would.
    fn work_off_backlog(&mut self, mut now_ms: u64) -> Result<bool, Violation> {
        let max_transitions = self.registry.activity().transitions + MAX_TRANSITIONS_TO_SETTLE;
        for entries in 1..=MAX_ENTRIES_TO_SETTLE {
            let horizon_ms = now_ms + self.limits.retry_pause_ms;
            let Some(at_ms) = self.registry.wake_at_ms().filter(|at_ms| *at_ms <= horizon_ms)
            else {
                return Ok(true);
            };
            now_ms = at_ms.max(now_ms + 1);
            let is_loop = self.registry.activity().transitions > max_transitions;
            let feed_end = self.registry.feed_end().map(|end| end.log).unwrap_or_default();
            self.wake(self.next_entry(now_ms))?;
            let mut restless =
                if is_loop { changed_since(&self.registry, feed_end) } else { BTreeSet::new() };
            // Many repeating timers leave no pause, even if they take no transition.
            if entries.is_multiple_of(MAX_ENTRIES_WITH_TIMERS) {
                let all = MACHINES.into_iter().flat_map(|it| instances(&self.registry, it));
                restless
                    .extend(all.filter(|it| !it.timers.is_empty()).map(|it| (it.machine, it.id)));
            }
            // A message can create its receiver, which sends the next one before it is purged.
            let jobs: u64 = self.registry.queued_jobs().iter().map(|(_, count)| count).sum();
            let is_storm =
                jobs > MAX_JOBS_WITH_CREATIONS && !self.registry.storage_usage().watermark_reached;
            if is_loop && (entries == MAX_ENTRIES_WITH_CREATIONS || is_storm) {
                self.send(&Command::Watermark { is_reached: true })?;
            }
            for (machine, id) in restless {
                self.send(&Command::Purge {
                    machine,
                    id,
                    force: true,
                    skip_undo: true,
                    etag: None,
                })?;
            }
        }
        Ok(false)
    }

    /// Removes the causes of waiting that an operator can remove, and settles.
    pub(crate) fn recover(&mut self) -> Result<(), Violation> {
        self.resume_everything()?;
        self.send(&Command::Configure(StorageChange {
            quota_bytes: Some(u64::MAX),
            ..StorageChange::default()
        }))?;
        for _ in 0..2 {
            self.last.timestamp_ms += LONG_PAUSE_MS;
            self.send(&Command::Watermark { is_reached: false })?;
            self.settle(self.last.timestamp_ms)?;
        }
        Ok(())
    }

    /// Each step must have had its effect by the end of the entry.
    fn check_committed(&self, steps: &[Command], outcome: &Transacted) -> Result<(), Violation> {
        for (number, step) in steps.iter().enumerate() {
            let reply = outcome.replies.get(number);
            let has_effect = match reply {
                Some(Reply::Created(created)) => self.shows_effect(step, created.revision),
                Some(Reply::Committed(committed)) => self.shows_effect(step, committed.revision),
                Some(Reply::Ignored(ignored)) => self.shows_effect(step, ignored.revision),
                Some(Reply::Appended(appended)) => self.shows_length(step, appended.length),
                _ => false,
            };
            if !has_effect {
                return Err(Violation::safety(
                    ATOMIC,
                    format!("a step has had no effect: number {number}, with {reply:?}"),
                ));
            }
        }
        Ok(())
    }

    fn shows_effect(&self, step: &Command, revision: u64) -> bool {
        if let Command::Task(TaskCommand {
            machine,
            operation: Operation::Complete { lease, .. },
        }) = step
        {
            let held = self.registry.leased_tasks(machine, &[*lease], self.last.timestamp_ms);
            return held.is_ok_and(|tasks| tasks.is_empty());
        }
        let instance =
            address(step).and_then(|(machine, id)| self.registry.instance(machine, id).ok());
        instance.is_some_and(|instance| instance.revision >= revision)
    }

    fn shows_length(&self, step: &Command, length: u64) -> bool {
        let (Command::Append(AppendCommand { machine, id, stream, .. })
        | Command::Import(ImportCommand::Records { machine, id, stream, .. })) = step
        else {
            return false;
        };
        self.registry.instance(machine, id).is_ok_and(|it| it.streams[stream].length >= length)
    }

    fn check_rolled_back(&self, steps: &[Command], mut before: Registry) -> Result<(), Violation> {
        // Some cleaning follows every command, so compare with one that is invalid.
        before.apply(&self.last, Command::Transact(Vec::new()));
        let addresses: BTreeSet<_> = steps.iter().filter_map(address).collect();
        let observe = |view: &View| {
            let instances: Vec<_> =
                addresses.iter().map(|(machine, id)| view.instance(machine, id).ok()).collect();
            let tasks = MACHINES.map(|machine| view.task_queues(machine).ok());
            (
                instances,
                tasks,
                view.queued_jobs(),
                view.blocked_counts(),
                view.feed_end(),
                view.storage_usage(),
            )
        };
        let expected = observe(&before);
        let found = observe(&self.registry);
        if found == expected {
            return Ok(());
        }
        Err(Violation::safety(
            ATOMIC,
            format!("a rollback has left a trace: {found:?}, not {expected:?}"),
        ))
    }

    /// Recounts the state, and reads it as clients would.
    pub(crate) fn audit(&mut self) -> Result<(), Violation> {
        if let Some(problem) = self.registry.audit().into_iter().next() {
            return Err(Violation::safety(RECOUNT, problem));
        }
        if let Some(ledger) = &mut self.ledger {
            ledger.check_all(&self.registry)?;
        }
        self.query()
            .map_err(|error| Violation::safety("valid queries succeed", error.to_string()))?;
        let mut machines =
            MACHINES.into_iter().filter(|it| self.registry.definition(it, None).is_ok());
        machines.try_for_each(|machine| census::check(&self.registry, machine))
    }

    fn query(&self) -> Result<(), QueryError> {
        let view = &self.registry;
        let now_ms = view.time_at(self.last.timestamp_ms);
        for machine in MACHINES.into_iter().filter(|it| view.definition(it, None).is_ok()) {
            view.histories(machine, &Filter::default(), 20, None)?;
            view.list(
                machine,
                &Filter { order_by: Some("entered desc".into()), ..Filter::default() },
                5,
                None,
            )?;
            view.list_tasks(machine, None, None, 10, None)?;
            view.task_queues(machine)?;
            view.statistics(machine, now_ms)?;
        }
        let all = &EventFilter::default();
        if let Some(start) = view.feed_start(all) {
            view.feed_after(start.log, all, 20)?
                .events
                .iter()
                .for_each(|event| drop(event.record()));
        }
        view.counters();
        view.state_usage().map(drop)
    }

    pub(crate) fn checkpoint(&mut self) {
        self.registry.checkpoint(self.last.entry)().expect("the store is intact");
    }

    /// Continues with a new registry that has only what a checkpoint has saved.
    pub(crate) fn restart(&mut self) -> Result<(), Violation> {
        let observe = |registry: &Registry| (registry.wake_at_ms(), snapshot(registry));
        let before = observe(&self.registry);
        self.checkpoint();
        self.reopen();
        if observe(&self.registry) == before {
            return Ok(());
        }
        Err(Violation::safety(
            "a restart changes nothing",
            "the snapshots or the next timers differ".into(),
        ))
    }

    /// Continues from a snapshot in a new epoch, as a cluster does that is restored from a backup.
    pub(crate) fn restore(&mut self) {
        let bytes = snapshot(&self.registry);
        self.store = MemoryStore::new();
        self.reopen();
        self.registry.restore(&mut &bytes[..]).expect("a registry restores its own snapshot");
        assert!(snapshot(&self.registry) == bytes, "a restore changes nothing");
        self.last.epoch += 1;
        if let Some(twin) = &mut self.twin {
            twin.checked.restore();
        }
    }

    /// Sends the first command of a restored cluster, whose log time may have been set back.
    pub(crate) fn pause_at(&mut self, time_ms: u64) -> Result<(), Violation> {
        self.last.timestamp_ms = time_ms;
        self.send(&Command::PauseCluster).map(drop)
    }

    /// Deletes everything, lets the background work end, and checks that nothing has stayed behind.
    pub(crate) fn delete_everything(&mut self) -> Result<(), Violation> {
        // The feed is deleted too.
        self.ledger = None;
        self.twin = None;
        self.resume_everything()?;
        for machine in MACHINES {
            // Only the first step of each job is taken, because wake entries would let machines breed.
            let mut attempts = 0..MAX_BULK_DELETIONS;
            while self.registry.count(machine).is_ok_and(|count| count.total > 0) {
                if attempts.next().is_none() {
                    return Err(Violation::liveness(
                        "every instance catches up",
                        format!("instances are left: {machine}"),
                    ));
                }
                let running = self.registry.bulk_jobs().into_iter().filter(|job| job.is_running());
                let cancel = |job: &BulkJob| Command::CancelJob {
                    machine: job.machine.to_string(),
                    id: job.id,
                };
                for command in running.map(cancel).collect::<Vec<_>>() {
                    self.send(&command)?;
                }
                self.send(&Command::Bulk(BulkCommand::new(
                    machine,
                    BulkAction::Delete { force: true, skip_undo: true },
                )))?;
            }
            self.send(&Command::Drop { machine: machine.to_owned(), force: true })?;
        }
        self.come_to_rest()?;

        // The feed and the used signatures only go with time.
        self.last.timestamp_ms += YEAR_MS;
        self.send(&Command::Configure(StorageChange {
            feed_max_age_ms: Some(1),
            ..StorageChange::default()
        }))?;
        self.send(&Command::Compact)?;
        self.come_to_rest()?;
        self.audit()?;
        if let Some(key) = self.registry.data_keys().first() {
            return Err(Violation::safety(
                NOTHING_LEFT,
                format!("kind {}: {:?}", key[0], &key[1..]),
            ));
        }
        match self.registry.event_log_bytes() {
            0 => Ok(()),
            bytes => {
                Err(Violation::safety(RECOUNT, format!("bytes of an empty event log: {bytes}")))
            }
        }
    }

    fn resume_everything(&mut self) -> Result<(), Violation> {
        for machine in self.registry.suspended_machines() {
            self.send(&Command::Resume { machine })?;
        }
        self.send(&Command::ResumeCluster).map(drop)
    }

    /// `transitions` is their number before the command that has given `reply`.
    fn check_stands_still(&self, transitions: u64, reply: &Reply) -> Result<(), Violation> {
        let has_moved = self.registry.activity().transitions != transitions
            || has_created(reply)
            || matches!(reply, Reply::Deferred(_) | Reply::Task(TaskReply::Polled { .. }));
        if has_moved || self.registry.wake_at_ms().is_some() {
            return Err(Violation::safety("a paused cluster stands still", format!("{reply:?}")));
        }
        Ok(())
    }

    fn send(&mut self, command: &Command) -> Result<Reply, Violation> {
        self.apply(self.next_entry(self.last.timestamp_ms), command)
    }

    fn come_to_rest(&mut self) -> Result<(), Violation> {
        let until_ms = self.registry.time_at(self.last.timestamp_ms) + YEAR_MS;
        for _ in 0..MAX_ENTRIES_UNTIL_REST {
            if let Some(at_ms) = self.registry.wake_at_ms() {
                self.wake(self.next_entry(at_ms.max(self.last.timestamp_ms)))?;
            } else if self.registry.test_time_ms().is_some_and(|now_ms| now_ms < until_ms) {
                self.send(&Command::Clock(ClockCommand::Step {
                    until_ms,
                    waits_for_tasks: false,
                }))?;
            } else {
                return Ok(());
            }
        }
        let what = format!("queued jobs: {:?}", self.registry.queued_jobs());
        Err(Violation::liveness("an empty cluster comes to rest", what))
    }
}

/// The machine and the id of each instance that may have changed after `position` in the feed.
fn changed_since(view: &View, position: LogPosition) -> BTreeSet<(String, String)> {
    let Ok(page) = view.feed_after(position, &EventFilter::default(), usize::MAX) else {
        // A tiny feed has evicted the events.
        let all = MACHINES.into_iter().flat_map(|machine| instances(view, machine));
        return all.map(|it| (it.machine, it.id)).collect();
    };
    let changed = page.events.iter().filter(|it| MACHINES.contains(&&*it.machine));
    let changed: BTreeSet<_> =
        changed.map(|it| (it.machine.to_string(), it.id.to_string())).collect();
    changed.into_iter().filter(|(machine, id)| view.instance(machine, id).is_ok()).collect()
}

/// The machine and the id that a step of a transaction names.
#[expect(clippy::wildcard_enum_match_arm, reason = "no other step names an instance")]
pub(crate) fn address(step: &Command) -> Option<(&str, &str)> {
    match step {
        Command::Create { machine, id, .. }
        | Command::Append(AppendCommand { machine, id, .. })
        | Command::Import(ImportCommand::Records { machine, id, .. })
        | Command::Import(ImportCommand::Instance { machine, id, .. }) => Some((machine, id)),
        Command::Propose(proposal) => Some((&proposal.machine, &proposal.id)),
        _ => None,
    }
}

/// Returns a command that is refused for an unfinished instance, but first lets it catch up.
pub(crate) fn catch_up(Instance { machine, id, .. }: &Instance) -> Command {
    let (machine, id) = (machine.clone(), id.clone());
    Command::Delete { machine, id, force: false, skip_undo: false, etag: None }
}

pub(crate) fn starts_job(command: &Command) -> bool {
    matches!(
        command,
        Command::Bulk(_) | Command::Migrate(_) | Command::Repair(_) | Command::RetryTasks { .. }
    )
}

fn has_dry_run(command: &Command) -> bool {
    matches!(command, Command::Define(_)) || starts_job(command)
}

fn has_created(reply: &Reply) -> bool {
    matches!(reply, Reply::Created(_) | Reply::Appended(_))
        || matches!(reply, Reply::Committed(it) if it.created)
        || matches!(reply, Reply::Ignored(it) if it.created)
}

/// Whether a command is only meant for the state that the instance is in now.
#[expect(clippy::wildcard_enum_match_arm, reason = "only proposals may ever be deferred")]
fn needs_answer_now(command: &Command) -> bool {
    match command {
        Command::Propose(proposal) => proposal.expect != Expect::default(),
        Command::Signed(signed) => {
            signed.parse().is_ok_and(|it| it.proposal.expect != Expect::default())
        }
        _ => true,
    }
}
