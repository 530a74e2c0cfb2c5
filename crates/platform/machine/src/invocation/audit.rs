//! Audits runs: checks their counters, and that a job, task or child will advance open work.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::task::TaskStatus;
use quorate_definition::meter::Meter;

use super::capture::audit_captures;
use super::record::{ItemStatus, Phase, Run, RunWork, Target, item_key, tombstone_key};
use crate::blocked::BlockHandle;
use crate::events::EventId;
use crate::instance::{Instance, LinkStatus};
use crate::job::{Declaration, ItemKey, Job, RunKey};
use crate::storage::Storage;
use crate::storage::audit::Audit;
use crate::storage::key::{Key, kind};
use crate::task::Task;

/// Audits all runs, given all queued and waiting `jobs`. Returns the block handles of runs and
/// items.
pub(crate) fn audit_runs(
    storage: &Storage,
    instances: &[Instance<'_>],
    tasks: &[Task],
    jobs: &[&Job],
    audit: &mut Audit,
) -> Vec<BlockHandle> {
    let meter = &Meter::default();
    let records = audit.records(storage, &Key::new(kind::RUN));
    let runs: Vec<Run> = records.iter().map(|(_, record)| Run::decode(record, meter)).collect();
    audit_captures(storage, &runs, audit);
    audit_references(instances, &runs, audit);
    audit_spawned(instances, &runs, jobs, audit);
    audit_undo_logs(instances, &runs, jobs, audit);

    let awaited = instances
        .iter()
        .filter_map(Instance::parent)
        .filter(|link| link.status == LinkStatus::Awaited);
    let mut will_report: BTreeSet<ItemKey> = awaited.map(|link| link.item).collect();
    let mut scheduled = BTreeSet::new();
    for job in jobs {
        if let Job::ReportChild(report) = job
            && report.outcome.is_some()
        {
            will_report.insert(report.item);
        } else if let Job::AdvanceRun(key) = job {
            scheduled.insert(*key);
        }
    }

    let mut blocks = Vec::new();
    let mut open_tasks = BTreeSet::new();
    for run in &runs {
        audit.quota_bytes += run.bytes;
        blocks.extend(run.block);
        audit.require(
            "a run with work is scheduled",
            !(run.needs_job() || run.is_queued) || scheduled.contains(&run.key),
            run,
        );
        let mut ended = [0; 2];
        let mut incidents = 0;
        for item in (0..run.started).map(|index| run.read_item(storage, index, meter)) {
            let key = run.item_key(item.index);
            if item.bytes > 0 {
                audit.quota_bytes += item.bytes;
                audit.expect_key(item_key(key));
            }
            if let ItemStatus::Ended(_) = &item.status {
                ended[0] += 1;
                ended[1] += u32::from(item.entry().is_some());
                continue;
            }
            let is_incident = matches!(item.status, ItemStatus::Incident(_));
            incidents += u32::from(is_incident);
            blocks.extend(item.block);
            if let Target::Task { number, .. } = item.target {
                open_tasks.insert((key, number, is_incident));
            } else {
                audit.require(
                    "a running child will report",
                    is_incident || will_report.contains(&key),
                    &item,
                );
            }
        }
        if !run.is_obsolete() {
            audit.compare("ended and begun items", [run.ended, run.begun], ended);
            audit.compare("items that are incidents", run.incidents, incidents);
        }
    }
    let in_queues =
        tasks.iter().map(|task| (task.item, task.number, task.status() == TaskStatus::Failed));
    audit.compare("tasks of runs", open_tasks, in_queues.collect());
    blocks
}

fn audit_references(instances: &[Instance<'_>], runs: &[Run], audit: &mut Audit) {
    let mut references: BTreeMap<u64, u32> = BTreeMap::new();
    let mut refer = |number| *references.entry(number).or_default() += 1;
    let mut stopping: BTreeMap<EventId, usize> = BTreeMap::new();
    for run in runs.iter().filter(|run| !run.is_spawned) {
        *stopping.entry(run.key.owner).or_default() += usize::from(run.phase == Phase::Cancelling);
    }
    let mut active = BTreeSet::new();
    for Instance { record, .. } in instances {
        let own = &record.runs;
        active.extend(own.active.iter().filter(|run| !run.is_finished).map(|run| run.number));
        active.extend(own.undoing);
        own.active
            .iter()
            .map(|run| run.number)
            .chain(own.latest.values().copied())
            .for_each(&mut refer);
        audit.compare(
            "stopping runs",
            own.stopping,
            stopping.get(&record.history.created()).copied().unwrap_or(0),
        );
    }
    let open = runs
        .iter()
        .filter(|run| !run.is_spawned && !matches!(run.phase, Phase::Cancelling | Phase::Ended))
        .map(|run| run.key.number);
    audit.compare("active runs", active, open.collect());
    let stored =
        runs.iter().filter(|run| run.references > 0).map(|run| (run.key.number, run.references));
    audit.compare("references to runs", stored.collect(), references);
}

/// Checks that each open spawned run is counted by its parent, or that a job will cancel it.
fn audit_spawned(instances: &[Instance<'_>], runs: &[Run], jobs: &[&Job], audit: &mut Audit) {
    let mut cursors = BTreeMap::new();
    for job in jobs {
        if let Job::CancelSpawned(first) = job {
            audit.expect_key(tombstone_key(first.owner));
            cursors.insert(first.owner, first.number);
        }
    }
    let owners: BTreeSet<_> = instances.iter().map(|it| it.record.history.created()).collect();
    let mut recounted = BTreeMap::<_, u64>::new();
    for run in runs.iter().filter(|run| run.is_spawned && run.phase != Phase::Ended) {
        let RunKey { owner, number } = run.key;
        if owners.contains(&owner) {
            *recounted.entry((owner, run.declaration.version, run.declaration.id)).or_default() +=
                1;
        } else {
            let is_ahead = cursors.get(&owner).is_some_and(|first| *first <= number);
            audit.require(
                "an orphan is cancelled",
                run.phase == Phase::Cancelling || is_ahead,
                run,
            );
        }
    }
    let stored = instances.iter().flat_map(|Instance { record, .. }| {
        let key = |it: Declaration| (record.history.created(), it.version, it.id);
        record.runs.spawned.iter().map(move |group| (key(group.declaration), group.open))
    });
    audit.compare("spawned runs", stored.collect(), recounted);
}

/// Checks that each run marked as `logged` is referenced exactly once: by an undo log, by the run
/// that undoes it, or by a job that will drop it.
fn audit_undo_logs(instances: &[Instance<'_>], runs: &[Run], jobs: &[&Job], audit: &mut Audit) {
    let stacks = instances.iter().flat_map(|it| &it.record.runs.undo_log);
    let mut reached: Vec<u64> = stacks.filter_map(|stack| stack.top).collect();
    for job in jobs {
        if let Job::DropUndoLog(key) = job {
            reached.push(key.number);
        }
    }
    for run in runs {
        reached.extend(run.logged.and_then(|link| link.previous));
        if let RunWork::Undo { source, .. } = run.work
            && run.phase != Phase::Ended
        {
            reached.push(source);
        }
    }
    let mut logged: Vec<u64> =
        runs.iter().filter(|run| run.logged.is_some()).map(|run| run.key.number).collect();
    reached.sort_unstable();
    logged.sort_unstable();
    audit.compare("logged runs", logged, reached);
}
