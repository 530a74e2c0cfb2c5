//! Ends task attempts whose lease has expired, and makes delayed tasks ready.

use super::current_task;
use super::report::end_attempt;
use crate::instance::Apply;
use crate::task::{Ending, QueueId, TIMED_STATUSES};

/// Runs one step of background work for each due queue in `queues`, until the budget is spent.
pub(crate) fn catch_up_queues(apply: &mut Apply<'_>, queues: impl IntoIterator<Item = QueueId>) {
    for id in queues {
        if apply.meter.is_exhausted() || !apply.db.tasks.is_due(id) {
            continue;
        }
        let outer = apply.db.suspensions.begin_work(apply.db.tasks.machine_of_queue(id));
        // Each kind of work below makes some progress even if the budget is spent, so none starves.
        apply.tasks_mut().update_keys(id);
        let anonymous = apply.anonymous_entry();
        for status in TIMED_STATUSES {
            for number in apply.tasks().expired_tasks(id, status) {
                expire_task(&mut apply.with_entry(&anonymous), number);
                if apply.meter.is_exhausted() {
                    break;
                }
            }
        }
        apply.tasks_mut().plan_next_step(id);
        apply.db.suspensions.end_work(outer);
    }
}

fn expire_task(apply: &mut Apply<'_>, number: u64) {
    // The task may be gone: expiring another task of the same instance can cancel it.
    let Some(task) = apply.tasks().read_task(number) else { return };
    if apply.tasks_mut().postpone_expiry(&task) {
        return;
    }
    (apply.on_task_due)();
    // If the task's instance cannot catch up in this entry, leave the task due for a later one.
    let Ok(Some(task)) = current_task(apply, task) else { return };
    if let Some(failure) = apply.tasks_mut().expire(&task) {
        end_attempt(
            apply,
            &task,
            Ending::Failed { failure: &failure, permanent: false, delay_ms: None },
        );
    }
}
