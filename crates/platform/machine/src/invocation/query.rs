//! Describes runs and their items for clients.

use quorate_api::open_work::kind;
use quorate_api::relations as api;
use quorate_definition::invocation::OutcomeKind;
use quorate_definition::meter::Meter;

use super::record::{Item, ItemStatus, Phase, Run, RunWork, Target, run_key};
use super::undo_log::{self, Logged};
use crate::blocked::BlockHandle;
use crate::instance::{Database, Instance};

/// The maximum number of cancelling runs in the description of an instance.
const MAX_DESCRIBED: usize = 512;
/// The maximum number of spawned runs in the description of an instance.
const MAX_DESCRIBED_SPAWNS: usize = 100;
/// The maximum number of runs from the undo log in the description of an instance.
const MAX_DESCRIBED_LOG: usize = 100;

impl Run {
    /// Returns `(machine, None)` for a run of children, or `(None, task name)` for a run of tasks.
    fn work_names(&self) -> (Option<String>, Option<String>) {
        match &self.work {
            RunWork::Children { machine, .. } => (Some(machine.to_string()), None),
            RunWork::Tasks { name } | RunWork::Undo { name, .. } => (None, Some(name.to_string())),
        }
    }

    fn describe(&self) -> api::Invocation {
        let (machine, task) = self.work_names();
        api::Invocation {
            number: self.key.number,
            name: self.name.to_string(),
            state: self.state.to_string(),
            machine,
            task,
            spawned: self.is_spawned,
            status: match self.phase {
                Phase::Running => api::InvocationStatus::Running,
                Phase::Undoing => api::InvocationStatus::Undoing,
                Phase::Failed | Phase::Cancelling => api::InvocationStatus::Stopping,
                Phase::Ended => api::InvocationStatus::Ended,
            },
            total: self.total.unwrap_or(0),
            running: self.running(),
            completed: self.completed,
            failed: self.ended - self.completed,
            incidents: self.incidents,
            error: self.error.clone().map(Into::into),
        }
    }

    fn describe_item(&self, item: Item) -> api::InvocationItem {
        let (machine, task) = self.work_names();
        let (status, outcome) = match item.status {
            ItemStatus::Running if !self.is_cancelled() => (api::ItemStatus::Running, None),
            ItemStatus::Running => (api::ItemStatus::Cancelling, None),
            ItemStatus::Incident(_) if item.block.is_some_and(BlockHandle::is_waiting) => {
                (api::ItemStatus::Running, None)
            }
            ItemStatus::Incident(outcome) => (api::ItemStatus::Incident, Some(outcome)),
            ItemStatus::Ended(outcome) => {
                let status = match outcome.kind {
                    OutcomeKind::NotStarted => api::ItemStatus::NotStarted,
                    OutcomeKind::Failed | OutcomeKind::Refused => api::ItemStatus::Failed,
                    OutcomeKind::Unknown => api::ItemStatus::Unknown,
                    OutcomeKind::Completed => api::ItemStatus::Completed,
                    OutcomeKind::Cancelled => api::ItemStatus::Cancelled,
                };
                (status, Some(outcome))
            }
        };
        api::InvocationItem {
            invocation: self.key.number,
            index: item.index,
            machine,
            task,
            id: item.target.id(),
            status,
            incident: item
                .block
                .filter(|_| status == api::ItemStatus::Incident)
                .map(|block| block.number),
            output: outcome
                .as_ref()
                .and_then(|it| serde_json::from_str(it.result.as_ref().ok()?).ok()),
            error: outcome.and_then(|it| Some(it.result.err()?.into())),
        }
    }
}

/// Iterates over the runs of an instance whose number is at least `first`. Skips runs that are
/// being deleted.
fn runs_from(
    db: &Database,
    instance: &Instance<'_>,
    first: u64,
    meter: &Meter,
) -> impl Iterator<Item = Run> {
    let records =
        db.storage.range(&run_key(instance.run_key(first)), &run_key(instance.run_key(u64::MAX)));
    records.map(|(_, record)| Run::decode(&record, meter)).filter(|run| !run.is_obsolete())
}

/// Fills in the invocations, the undo log and the tasks of single-task runs in `described`.
pub(crate) fn describe_runs(
    db: &Database,
    instance: &Instance<'_>,
    described: &mut quorate_api::instance::Instance,
) {
    let meter = &Meter::default();
    let own = &instance.record.runs;
    let numbers = own
        .active
        .iter()
        .map(|run| run.number)
        .chain(own.latest.values().copied())
        .chain(own.undoing);
    let mut runs: Vec<Run> = numbers
        .filter_map(|number| Run::read(&db.storage, instance.run_key(number), meter))
        .collect();
    // Scan for cancelling runs only if there are some, because a range scan can go to disk.
    if own.stopping > 0 {
        let stopping =
            runs_from(db, instance, 0, meter).filter(|run| run.phase == Phase::Cancelling);
        runs.extend(stopping.take(own.stopping.min(MAX_DESCRIBED)));
    }
    if !own.spawned.is_empty() {
        let all = runs_from(db, instance, 0, meter).take_while(|_| !meter.is_exhausted());
        runs.extend(all.filter(|run| run.is_spawned).take(MAX_DESCRIBED_SPAWNS));
    }
    runs.sort_by_key(|run| (run.phase as u8, run.key.number));
    runs.dedup_by_key(|run| run.key);

    let tasks = db.tasks.reader(&db.storage, meter);
    for run in
        runs.iter().filter(|run| run.is_single() && run.ended == 0 && run.task_name().is_some())
    {
        if let Target::Task { number, .. } = run.read_item(&db.storage, 0, meter).target {
            described.tasks.push(tasks.describe_task(&tasks.indexed_task(number)));
        }
    }
    described.invocations = runs.iter().map(Run::describe).collect();
    let machine = db.catalog.known(instance.definition.name());
    let describe = |Logged { run, entries }| {
        let declared = machine.definition(run.declaration.version).invocation(run.declaration.id);
        Some(api::LoggedRun {
            invocation: run.key.number,
            name: run.name.to_string(),
            undo: declared.undo.as_ref()?.name.to_string(),
            entries,
            open_items: run.started - run.ended,
        })
    };
    described.undo_log =
        undo_log::iter(db, instance, meter).take(MAX_DESCRIBED_LOG).filter_map(describe).collect();
}

/// Calls `count` with each kind of open work of an instance, such as tasks, and its item count.
pub(crate) fn count_open_items(
    db: &Database,
    instance: &Instance<'_>,
    meter: &Meter,
    count: &mut impl FnMut(&str, u64),
) {
    let own = &instance.record.runs;
    for number in own.active.iter().map(|run| run.number).chain(own.undoing) {
        let Some(run) = Run::read(&db.storage, instance.run_key(number), meter) else { continue };
        count(kind::OUTCOMES, run.ended.into());
        if matches!(run.phase, Phase::Cancelling | Phase::Ended) {
            continue;
        }
        if run.has_unstarted_items() {
            // A `forEach` list that has not been evaluated yet counts as one item.
            count(kind::UNSTARTED_ITEMS, run.total.map_or(1, |total| total - run.started).into());
        }
        let kind = match run.work {
            _ if run.is_cancelled() => kind::CANCELLED_ITEMS,
            RunWork::Tasks { .. } | RunWork::Undo { .. } => kind::TASKS,
            RunWork::Children { .. } => kind::CHILDREN,
        };
        count(kind, run.running().into());
    }
    count(kind::SPAWNED, own.spawned.iter().map(|group| group.open).sum());
    if own.stopping > 0 {
        let runs = runs_from(db, instance, 0, meter).take_while(|_| !meter.is_exhausted());
        let stopping = runs.filter(|run| run.phase == Phase::Cancelling);
        let items: u64 = stopping.map(|run| u64::from(run.started - run.ended)).sum();
        count(kind::CANCELLED_ITEMS, items.max(own.stopping as u64));
    }
    let log = undo_log::iter(db, instance, meter).take_while(|_| !meter.is_exhausted());
    count(kind::UNDO_ENTRIES, log.map(|it| u64::from(it.entries)).sum());
}

/// Lists one page of an instance's tasks and children, for
/// [`View::children`](crate::View::children). The cursor `from` is (run number, item index).
pub(crate) fn list_items(
    db: &Database,
    instance: &Instance<'_>,
    only: Option<u64>,
    from: (u64, u32),
    limit: usize,
) -> api::ChildList {
    let meter = &Meter::default();
    let mut page = api::ChildList { items: Vec::new(), cursor: None };
    let runs = runs_from(db, instance, only.unwrap_or(from.0), meter);
    for run in runs.take_while(|run| only.is_none_or(|number| number == run.key.number)) {
        let number = run.key.number;
        let first = if number == from.0 { from.1 } else { 0 };
        for index in first..run.started {
            if !page.items.is_empty() && (page.items.len() >= limit || meter.is_exhausted()) {
                page.cursor = Some(format!("{number}.{index}"));
                return page;
            }
            page.items.push(run.describe_item(run.read_item(&db.storage, index, meter)));
        }
    }
    page
}
