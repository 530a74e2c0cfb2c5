//! The coverage counters of the model. They show that the random machines and commands reach the
//! rare cases.

/// The names of the coverage counters of the declared machines.
pub const COUNTERS: [&str; 49] = [
    ALREADY_PAST,
    ASSIGNMENT_FAILED,
    ATTEMPT_TIMED_OUT,
    BULK_RESUMED,
    BULK_SKIPPED,
    CHILD_MOVED,
    COMPACTED,
    CRON_FIRED,
    HELD_BY_CONCURRENCY,
    HELD_BY_ORDER,
    HELD_BY_PAUSE,
    HELD_BY_RATE,
    IMPORTED,
    INPUT_INVALID,
    KEYS_TOOK_TURNS,
    LATE_OUTCOME,
    LEASE_EXPIRED,
    LEASE_RENEWED,
    LIMIT_REACHED,
    MIGRATED_AND_SETTLED,
    MIGRATED_SPENT_TIMER,
    MIGRATED_TIMER,
    MIGRATED_TWICE,
    MIGRATION_FAILED,
    MIGRATION_RESUMED,
    PLACE_YIELDED,
    PRIORITY_DECIDED,
    PURGED,
    PURGED_AGAIN,
    REPORT_UNPROCESSED,
    REVIVED,
    ROLLED_BACK,
    SEVERAL_TIMERS,
    STALE_LEASE,
    STOPPED_DELIVERED,
    STOPPED_WAITED,
    TASK_COMPLETED,
    TASK_HANDLED,
    TASK_IN_TRANSACTION,
    TASK_MIGRATED,
    TASK_PURGED,
    TASK_RESOLVED,
    TASK_RETRIED,
    TASK_SUCCESS_KEPT,
    TIMEOUT_FELL_BACK,
    TIMERS_LEFT,
    TIMER_CAUGHT_UP,
    TIMER_REPEATED,
    TIMER_SPENT,
];

pub(super) const ALREADY_PAST: &str = "machine: `at` already past on entry";
pub(super) const ASSIGNMENT_FAILED: &str = "machine: assignment failed";
pub(super) const ATTEMPT_TIMED_OUT: &str = "machine: attempt timed out";
pub(super) const BULK_RESUMED: &str = "machine: bulk operation resumed";
pub(super) const BULK_SKIPPED: &str = "machine: bulk operation skipped an instance";
pub(super) const CHILD_MOVED: &str = "machine: child changed while a parent's timer ran";
pub(super) const COMPACTED: &str = "machine: compaction after a purge";
pub(super) const CRON_FIRED: &str = "machine: cron timer fired";
pub(super) const HELD_BY_CONCURRENCY: &str = "machine: task held by a concurrency limit";
pub(super) const HELD_BY_ORDER: &str = "machine: task held by `ordered`";
pub(super) const HELD_BY_PAUSE: &str = "machine: task held by a pause";
pub(super) const HELD_BY_RATE: &str = "machine: task held by a rate";
pub(super) const IMPORTED: &str = "machine: imported into a state";
pub(super) const INPUT_INVALID: &str = "machine: input of a task failed";
pub(super) const KEYS_TOOK_TURNS: &str = "machine: poll chose among keys";
pub(super) const LATE_OUTCOME: &str = "machine: outcome of a cancelled task";
pub(super) const LEASE_EXPIRED: &str = "machine: lease expired";
pub(super) const LEASE_RENEWED: &str = "machine: lease renewed";
pub(super) const LIMIT_REACHED: &str = "machine: limit reached";
pub(super) const MIGRATED_AND_SETTLED: &str = "machine: migration followed by `always` or `onDone`";
pub(super) const MIGRATED_SPENT_TIMER: &str = "machine: migrated with a spent timer";
pub(super) const MIGRATED_TIMER: &str = "machine: migrated with a running timer";
pub(super) const MIGRATED_TWICE: &str = "machine: migrated across several versions";
pub(super) const MIGRATION_FAILED: &str = "machine: instance could not migrate";
pub(super) const MIGRATION_RESUMED: &str = "machine: migration resumed";
pub(super) const PLACE_YIELDED: &str = "machine: poll for one key left a place to others";
pub(super) const PRIORITY_DECIDED: &str = "machine: poll chose by priority";
pub(super) const PURGED: &str = "machine: purged";
pub(super) const PURGED_AGAIN: &str = "machine: purged after its deletion";
pub(super) const REPORT_UNPROCESSED: &str = "machine: report left for a later entry";
pub(super) const REVIVED: &str = "machine: forced out of a final state";
pub(super) const ROLLED_BACK: &str = "machine: transaction rolled back";
pub(super) const SEVERAL_TIMERS: &str = "machine: several timers overdue at once";
pub(super) const STALE_LEASE: &str = "machine: lease of an earlier attempt";
pub(super) const STOPPED_DELIVERED: &str = "machine: `invoke.stopped` with outcomes";
pub(super) const STOPPED_WAITED: &str = "machine: `invoke.stopped` waited for a lease";
pub(super) const TASK_COMPLETED: &str = "machine: task completed";
pub(super) const TASK_HANDLED: &str = "machine: `onError` taken";
pub(super) const TASK_IN_TRANSACTION: &str = "machine: task completed in a transaction";
pub(super) const TASK_MIGRATED: &str = "machine: task kept by a migration";
pub(super) const TASK_PURGED: &str = "machine: purge ended a lease";
pub(super) const TASK_RESOLVED: &str = "machine: failed task resolved";
pub(super) const TASK_RETRIED: &str = "machine: task retried";
pub(super) const TASK_SUCCESS_KEPT: &str = "machine: success kept for an operator";
pub(super) const TIMEOUT_FELL_BACK: &str = "machine: timeout dropped its assignments";
pub(super) const TIMERS_LEFT: &str = "machine: timers left for a later entry";
pub(super) const TIMER_CAUGHT_UP: &str = "machine: repeating timer skipped periods";
pub(super) const TIMER_REPEATED: &str = "machine: timer repeated";
pub(super) const TIMER_SPENT: &str = "machine: timer spent without a transition";
