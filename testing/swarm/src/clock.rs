//! Checks the commands of the test clock (ADR 26).

use quorate_api::task::{Task, TaskStatus};
use quorate_machine::{ClockCommand, View};
use quorate_sim::check::Violation;

use crate::definitions::MACHINES;
use crate::twin::instances;

const ONLY_WHEN_EMPTY: &str = "only an empty cluster gets a test clock";
const OWN_TIME: &str = "the test clock stops at each timer";
const LEASES_LAST: &str = "the test clock ends no lease";

/// Compares the states around a command that has come `elapsed_ms` of log time after the last entry.
pub(crate) fn check(
    before: &View,
    after: &View,
    command: ClockCommand,
    elapsed_ms: u64,
) -> Result<(), Violation> {
    let Some(old_ms) = before.test_time_ms() else {
        let may_start = matches!(command, ClockCommand::Start { .. })
            && MACHINES.iter().all(|it| before.definition(it, None).is_err());
        ensure!(
            may_start || after.test_time_ms().is_none(),
            ONLY_WHEN_EMPTY,
            "it has started: {command:?}"
        );
        return Ok(());
    };
    let running: Vec<_> =
        active_machines(before).flat_map(|it| running_tasks(before, it)).collect();
    let latest_ms = match command {
        ClockCommand::Step { until_ms, waits_for_tasks }
            if !waits_for_tasks || running.is_empty() =>
        {
            until_ms.min(next_deadline_ms(before)).max(old_ms)
        }
        ClockCommand::Step { .. } | ClockCommand::Start { .. } => old_ms,
    };
    let new_ms = after.test_time_ms();
    ensure!(
        new_ms.is_some_and(|it| (old_ms..=latest_ms).contains(&it)),
        OWN_TIME,
        "it shows a wrong time: {new_ms:?} after {command:?}, not {old_ms} to {latest_ms}"
    );
    for (machine, task) in
        running.iter().filter(|(_, it)| it.lease_expires_ms > Some(old_ms + elapsed_ms))
    {
        // A cancelled task keeps its lease, but the task of a purged instance is removed. The step
        // can itself purge it, by continuing a bulk job.
        let is_purged = |view: &View| {
            let purges = view.purges(0, usize::MAX).expect("the store is intact");
            purges.iter().any(|it| it.machine == *machine && it.id == task.instance)
        };
        ensure!(
            after.task(machine, task.id).is_ok_and(|it| it.lease == task.lease)
                || is_purged(before)
                || is_purged(after),
            LEASES_LAST,
            "a lease has ended: {task:?}"
        );
    }
    Ok(())
}

fn active_machines(view: &View) -> impl Iterator<Item = &'static str> {
    let suspended = view.suspended_machines();
    MACHINES
        .into_iter()
        .filter(move |machine| !view.is_paused() && suspended.iter().all(|it| it != machine))
}

fn running_tasks(view: &View, machine: &'static str) -> Vec<(&'static str, Task)> {
    let tasks = crate::all_pages(|cursor| {
        let page = view.list_tasks(machine, None, Some(TaskStatus::Running), 1_000, cursor).ok()?;
        Some((page.tasks, page.cursor))
    });
    tasks.into_iter().map(|task| (machine, task)).collect()
}

/// The earliest deadline of the instances that can fire their timers and have none overdue.
fn next_deadline_ms(view: &View) -> u64 {
    active_machines(view)
        .flat_map(|machine| instances(view, machine))
        .filter_map(|instance| instance.timers.iter().map(|it| it.deadline_ms).min())
        .filter(|deadline_ms| Some(*deadline_ms) > view.test_time_ms())
        .min()
        .unwrap_or(u64::MAX)
}
