//! The coverage counters of the model. They show that the random machines and commands reach the
//! rare cases.

use quorate_api::incident::WorkKind;
use quorate_api::stream::AttemptEnd;

use super::migration::Hazard;
use crate::declared::random::data::Effect;

/// The names of the coverage counters of the declared machines.
pub const COUNTERS: [&str; 123] = [
    ACCUMULATED,
    ALREADY_PAST,
    APPEND_FENCED,
    ASSIGNMENT_FAILED,
    ATTEMPT_INTERRUPTED,
    ATTEMPT_TIMED_OUT,
    CHILD_ABANDONED,
    CHILD_CANCELLED,
    CHILD_INCIDENT,
    CHILD_MOVED,
    CHILD_REPORTED,
    CHILD_REVIVED,
    CHILD_WAITED,
    COMMITTED,
    COMPACTED,
    COMPENSATED,
    COMPENSATED_PARTLY,
    COMPENSATION_BLOCKED,
    COMPENSATION_LEFT,
    COMPENSATION_WAITED,
    CRON_FIRED,
    DEFERRED_DROPPED,
    DEFERRED_FULL,
    DEFERRED_INCIDENT,
    DEFERRED_RELEASED,
    DEFERRED_WAITED,
    DELETION_REFUSED,
    DISCARDED,
    END_WITHHELD,
    FAILED_AGAIN,
    FAILURE_WAS_OUTCOME,
    FORCE_REFUSED,
    HELD_AS_SUSPECT,
    HELD_BY_CONCURRENCY,
    HELD_BY_ORDER,
    HELD_BY_PAUSE,
    HELD_BY_RATE,
    IMPORTED,
    IMPORT_REFUSED,
    INPUT_INVALID,
    ITEM_EXPIRED,
    ITEM_NEVER_STARTED,
    JOBS_OVERLAPPED,
    JOB_CANCELLED,
    JOB_CONTINUED,
    JOB_FAILED,
    KEYS_TOOK_TURNS,
    LATE_OUTCOME,
    LEASE_EXPIRED,
    LEASE_RENEWED,
    LEASE_SAVED,
    LIMIT_REACHED,
    LIST_DONE,
    MESSAGE_AWAITED_CHILD,
    MESSAGE_DELIVERED,
    MESSAGE_HELD,
    MESSAGE_INCIDENT,
    MESSAGE_WAITED,
    MIGRATED_AND_SETTLED,
    MIGRATED_SPENT_TIMER,
    MIGRATED_TIMER,
    MIGRATED_TWICE,
    MIGRATION_FAILED,
    MIGRATION_FORCED,
    MIGRATION_LIMITED,
    ON_ERROR_BEFORE_END,
    ON_ERROR_BLOCKED,
    ON_ERROR_TAKEN,
    OUTPUT_INVALID,
    PLACE_YIELDED,
    PRIORITY_DECIDED,
    PURGED,
    PURGED_AGAIN,
    REJECTION_HANDLED,
    REPAIR_FAILED,
    REPORT_UNPROCESSED,
    RESOLVED,
    RETRIED,
    RETRIED_NOW,
    REVIVED,
    ROLLED_BACK,
    RUN_MIGRATED,
    RUN_RENAMED,
    SEVERAL_TIMERS,
    STALE_LEASE,
    TASK_COMPLETED,
    TASK_INCIDENT,
    TASK_IN_TRANSACTION,
    TASK_PURGED,
    TASK_RETRIED,
    TIMEOUT_BLOCKED,
    TIMERS_LEFT,
    TIMER_CAUGHT_UP,
    TIMER_INCIDENT,
    TIMER_REPEATED,
    TIMER_SPENT,
    TIMER_WAITED,
    TRANSITION_INCIDENT,
    TRANSITION_WAITED,
    UNDONE,
    UNDO_CANCELLED,
    UNDO_INCIDENT,
    UNDO_OF_CANCELLED,
    UNDO_OF_COMPLETED,
    UNDO_OF_FAILED,
    UNDO_OF_UNKNOWN,
    UNDO_SKIPPED,
    WAIT_ENDED,
    WOULD_BREAK_PROOF,
    WOULD_CANCEL,
    WOULD_DROP_DEFERRED,
    WOULD_DROP_MESSAGE,
    WOULD_FIRE,
    WOULD_LOSE_VALUE,
    WOULD_MISS_UNDO,
    WOULD_REPEAT,
    WOULD_REPLACE,
    WRITER_CANCELLED,
    WRITER_COMPLETED,
    WRITER_FAILED,
    WRITER_LOST,
    WRITER_RELEASED,
    WRITER_TIMED_OUT,
];

pub(super) const ACCUMULATED: &str = "machine: run logged above an earlier one";
pub(super) const ALREADY_PAST: &str = "machine: `at` already past on entry";
pub(super) const APPEND_FENCED: &str = "machine: append without a valid lease";
pub(super) const ASSIGNMENT_FAILED: &str = "machine: assignment failed";
pub(super) const ATTEMPT_INTERRUPTED: &str = "machine: attempt failed with an unknown outcome";
pub(super) const ATTEMPT_TIMED_OUT: &str = "machine: attempt timed out";
pub(super) const CHILD_ABANDONED: &str = "machine: child abandoned";
pub(super) const CHILD_CANCELLED: &str = "machine: child took its cancellation";
pub(super) const CHILD_INCIDENT: &str = "machine: child became an incident";
pub(super) const CHILD_MOVED: &str = "machine: child changed while a parent's timer ran";
pub(super) const CHILD_REPORTED: &str = "machine: child completed";
pub(super) const CHILD_REVIVED: &str = "machine: failed child ran again";
pub(super) const CHILD_WAITED: &str = "machine: child waited";
pub(super) const COMMITTED: &str = "machine: commit kept an effect";
pub(super) const COMPACTED: &str = "machine: compaction after a purge";
pub(super) const COMPENSATED: &str = "machine: compensation finished";
pub(super) const COMPENSATED_PARTLY: &str = "machine: compensation left other runs in the log";
pub(super) const COMPENSATION_BLOCKED: &str = "machine: `onDone` of a compensation was blocked";
pub(super) const COMPENSATION_LEFT: &str = "machine: run undone after its state was left";
pub(super) const COMPENSATION_WAITED: &str = "machine: compensation waited for cancelled work";
pub(super) const CRON_FIRED: &str = "machine: cron timer fired";
pub(super) const DEFERRED_DROPPED: &str = "machine: receiver of a deferred message deleted";
pub(super) const DEFERRED_FULL: &str = "machine: too many deferred events";
pub(super) const DEFERRED_INCIDENT: &str = "machine: deferred event became an incident";
pub(super) const DEFERRED_RELEASED: &str = "machine: deferred event taken";
pub(super) const DEFERRED_WAITED: &str = "machine: deferred event waited";
pub(super) const DELETION_REFUSED: &str = "machine: deletion would skip an undo";
pub(super) const DISCARDED: &str = "machine: incident discarded";
pub(super) const END_WITHHELD: &str = "machine: end of a stream waited for an attempt";
pub(super) const FAILED_AGAIN: &str = "machine: retried item failed again";
pub(super) const FAILURE_WAS_OUTCOME: &str = "machine: item failed without `failFast`";
pub(super) const FORCE_REFUSED: &str = "machine: force would skip an undo";
pub(super) const HELD_AS_SUSPECT: &str = "machine: suspect held by another one";
pub(super) const HELD_BY_CONCURRENCY: &str = "machine: task held by a concurrency limit";
pub(super) const HELD_BY_ORDER: &str = "machine: task held by `ordered`";
pub(super) const HELD_BY_PAUSE: &str = "machine: task held by a pause";
pub(super) const HELD_BY_RATE: &str = "machine: task held by a rate";
pub(super) const IMPORTED: &str = "machine: imported into a state";
pub(super) const IMPORT_REFUSED: &str = "machine: import would skip an undo";
pub(super) const INPUT_INVALID: &str = "machine: input of a task failed";
pub(super) const ITEM_EXPIRED: &str = "machine: item of a stream expired";
pub(super) const ITEM_NEVER_STARTED: &str = "machine: item cancelled before its start";
pub(super) const JOBS_OVERLAPPED: &str = "machine: bulk jobs overlapped";
pub(super) const JOB_CANCELLED: &str = "machine: bulk job cancelled";
pub(super) const JOB_CONTINUED: &str = "machine: bulk job took another step";
pub(super) const JOB_FAILED: &str = "machine: new version stopped a migration";
pub(super) const KEYS_TOOK_TURNS: &str = "machine: poll chose among keys";
pub(super) const LATE_OUTCOME: &str = "machine: outcome of a cancelled task";
pub(super) const LEASE_EXPIRED: &str = "machine: lease expired";
pub(super) const LEASE_RENEWED: &str = "machine: lease renewed";
pub(super) const LEASE_SAVED: &str = "machine: lease outlasted an outage";
pub(super) const LIMIT_REACHED: &str = "machine: limit reached";
pub(super) const LIST_DONE: &str = "machine: all invocations of a list ended";
pub(super) const MESSAGE_AWAITED_CHILD: &str = "machine: message waited for a child";
pub(super) const MESSAGE_DELIVERED: &str = "machine: message delivered";
pub(super) const MESSAGE_HELD: &str = "machine: message held up by an earlier one";
pub(super) const MESSAGE_INCIDENT: &str = "machine: message became an incident";
pub(super) const MESSAGE_WAITED: &str = "machine: message waited";
pub(super) const MIGRATED_AND_SETTLED: &str = "machine: migration followed by `always` or `onDone`";
pub(super) const MIGRATED_SPENT_TIMER: &str = "machine: migrated with a spent timer";
pub(super) const MIGRATED_TIMER: &str = "machine: migrated with a running timer";
pub(super) const MIGRATED_TWICE: &str = "machine: migrated across several versions";
pub(super) const MIGRATION_FAILED: &str = "machine: instance could not migrate";
pub(super) const MIGRATION_FORCED: &str = "machine: migration needed a flag";
pub(super) const MIGRATION_LIMITED: &str = "machine: migration reached its limit";
pub(super) const ON_ERROR_BEFORE_END: &str = "machine: `onError` taken while items ran";
pub(super) const ON_ERROR_BLOCKED: &str = "machine: `onError` was blocked";
pub(super) const ON_ERROR_TAKEN: &str = "machine: `onError` taken";
pub(super) const OUTPUT_INVALID: &str = "machine: output did not fit";
pub(super) const PLACE_YIELDED: &str = "machine: poll for one key left a place to others";
pub(super) const PRIORITY_DECIDED: &str = "machine: poll chose by priority";
pub(super) const PURGED: &str = "machine: purged";
pub(super) const PURGED_AGAIN: &str = "machine: purged after its deletion";
pub(super) const REJECTION_HANDLED: &str = "machine: `send.rejected` taken";
pub(super) const REPAIR_FAILED: &str = "machine: incident outlasted a remedy";
pub(super) const REPORT_UNPROCESSED: &str = "machine: report left for a later entry";
pub(super) const RESOLVED: &str = "machine: incident resolved";
pub(super) const RETRIED: &str = "machine: incident retried";
pub(super) const RETRIED_NOW: &str = "machine: waiting retry run now";
pub(super) const REVIVED: &str = "machine: forced out of a final state";
pub(super) const ROLLED_BACK: &str = "machine: transaction rolled back";
pub(super) const RUN_MIGRATED: &str = "machine: run kept by a migration";
pub(super) const RUN_RENAMED: &str = "machine: run renamed by a migration";
pub(super) const SEVERAL_TIMERS: &str = "machine: several timers overdue at once";
pub(super) const STALE_LEASE: &str = "machine: lease of an earlier attempt";
pub(super) const TASK_COMPLETED: &str = "machine: task completed";
pub(super) const TASK_INCIDENT: &str = "machine: task became an incident";
pub(super) const TASK_IN_TRANSACTION: &str = "machine: task completed in a transaction";
pub(super) const TASK_PURGED: &str = "machine: purge ended a lease";
pub(super) const TASK_RETRIED: &str = "machine: task retried";
pub(super) const TIMEOUT_BLOCKED: &str = "machine: timeout was blocked";
pub(super) const TIMERS_LEFT: &str = "machine: timers left for a later entry";
pub(super) const TIMER_CAUGHT_UP: &str = "machine: repeating timer skipped periods";
pub(super) const TIMER_INCIDENT: &str = "machine: timer became an incident";
pub(super) const TIMER_REPEATED: &str = "machine: timer repeated";
pub(super) const TIMER_SPENT: &str = "machine: timer spent without a transition";
pub(super) const TIMER_WAITED: &str = "machine: timer waited";
pub(super) const TRANSITION_INCIDENT: &str = "machine: transition became an incident";
pub(super) const TRANSITION_WAITED: &str = "machine: transition waited";
pub(super) const UNDONE: &str = "machine: run undone";
pub(super) const UNDO_CANCELLED: &str = "machine: deletion cancelled undo tasks";
pub(super) const UNDO_INCIDENT: &str = "machine: undo task became an incident";
pub(super) const UNDO_OF_CANCELLED: &str = "machine: undo of a cancelled child";
pub(super) const UNDO_OF_COMPLETED: &str = "machine: undo of a completed item";
pub(super) const UNDO_OF_FAILED: &str = "machine: undo of a failed item";
pub(super) const UNDO_OF_UNKNOWN: &str = "machine: undo of an unknown outcome";
pub(super) const UNDO_SKIPPED: &str = "machine: operation needed `skip_undo`";
pub(super) const WAIT_ENDED: &str = "machine: waiting work went on";
pub(super) const WOULD_BREAK_PROOF: &str = "machine: migration would break the proof";
pub(super) const WOULD_CANCEL: &str = "machine: migration would cancel a run";
pub(super) const WOULD_DROP_DEFERRED: &str = "machine: migration would drop a deferred event";
pub(super) const WOULD_DROP_MESSAGE: &str = "machine: migration might drop a message";
pub(super) const WOULD_FIRE: &str = "machine: migration would fire a timer";
pub(super) const WOULD_LOSE_VALUE: &str = "machine: migration would lose a value";
pub(super) const WOULD_MISS_UNDO: &str = "machine: migration would pass an unlogged step";
pub(super) const WOULD_REPEAT: &str = "machine: migration would repeat an invocation";
pub(super) const WOULD_REPLACE: &str = "machine: migration would replace a run";
pub(super) const WRITER_CANCELLED: &str = "machine: attempt with items cancelled";
pub(super) const WRITER_COMPLETED: &str = "machine: attempt with items completed";
pub(super) const WRITER_FAILED: &str = "machine: attempt with items failed";
pub(super) const WRITER_LOST: &str = "machine: attempt with items lost its lease";
pub(super) const WRITER_RELEASED: &str = "machine: attempt with items released";
pub(super) const WRITER_TIMED_OUT: &str = "machine: attempt with items timed out";

pub(super) fn of_hazard(hazard: Hazard) -> &'static str {
    match hazard {
        Hazard::Mismatch => WOULD_REPLACE,
        Hazard::Started => WOULD_CANCEL,
        Hazard::Reordered => WOULD_REPEAT,
        Hazard::Timer => WOULD_FIRE,
        Hazard::UndoUnproven => WOULD_BREAK_PROOF,
        Hazard::Unlogged => WOULD_MISS_UNDO,
        Hazard::DeferredEvent => WOULD_DROP_DEFERRED,
        Hazard::Message => WOULD_DROP_MESSAGE,
    }
}

pub(super) fn of_blocked(kind: WorkKind, is_waiting: bool) -> &'static str {
    match kind {
        WorkKind::Task => TASK_INCIDENT,
        WorkKind::Child if is_waiting => CHILD_WAITED,
        WorkKind::Child => CHILD_INCIDENT,
        WorkKind::Timer if is_waiting => TIMER_WAITED,
        WorkKind::Timer => TIMER_INCIDENT,
        WorkKind::Message if is_waiting => MESSAGE_WAITED,
        WorkKind::Message => MESSAGE_INCIDENT,
        WorkKind::DeferredEvent if is_waiting => DEFERRED_WAITED,
        WorkKind::DeferredEvent => DEFERRED_INCIDENT,
        WorkKind::Transition if is_waiting => TRANSITION_WAITED,
        WorkKind::Transition => TRANSITION_INCIDENT,
    }
}

pub(super) fn of_attempt_end(end: AttemptEnd) -> &'static str {
    match end {
        AttemptEnd::Completed => WRITER_COMPLETED,
        AttemptEnd::Failed | AttemptEnd::Other => WRITER_FAILED,
        AttemptEnd::TimedOut => WRITER_TIMED_OUT,
        AttemptEnd::LeaseExpired => WRITER_LOST,
        AttemptEnd::Released => WRITER_RELEASED,
        AttemptEnd::Cancelled => WRITER_CANCELLED,
    }
}

pub(super) fn of_undone(effect: Effect) -> &'static str {
    match effect {
        Effect::NotStarted => unreachable!("such an item is not logged"),
        Effect::Failed => UNDO_OF_FAILED,
        Effect::Unknown => UNDO_OF_UNKNOWN,
        Effect::Completed => UNDO_OF_COMPLETED,
        Effect::Cancelled => UNDO_OF_CANCELLED,
    }
}
