//! The coverage counters of the model. They show that the random machines and commands reach the
//! rare cases.

use quorate_api::incident::WorkKind;
use quorate_api::stream::AttemptEnd;

use super::migration::Hazard;
use crate::definitions::data::Effect;

/// Declares a constant for each counter, and lists them all in [`COUNTERS`].
macro_rules! counters {
    ($($name:ident = $text:literal;)*) => {
        $(pub(super) const $name: &str = concat!("model: ", $text);)*

        /// The names of all counters of the model.
        pub(crate) const COUNTERS: &[&str] = &[$($name),*];
    };
}

counters! {
    ACCUMULATED = "run logged above an earlier one";
    ALREADY_PAST = "`at` already past on entry";
    APPEND_FENCED = "append without a valid lease";
    ASSIGNMENT_FAILED = "assignment failed";
    ATTEMPT_INTERRUPTED = "attempt failed with an unknown outcome";
    ATTEMPT_TIMED_OUT = "attempt timed out";
    CANCEL_DEFERRED = "cancellation stayed deferred";
    CANCEL_DROPPED = "deferred cancellation dropped";
    CANCEL_FAILED = "cancellation became an incident";
    CHILD_ABANDONED = "child abandoned";
    CHILD_CANCELLED = "child took its cancellation";
    CHILD_INCIDENT = "child became an incident";
    CHILD_MOVED = "child changed while a parent's timer ran";
    CHILD_REPORTED = "child completed";
    CHILD_REVIVED = "failed child ran again";
    COMMITTED = "commit kept an effect";
    COMPACTED = "compaction after a purge";
    COMPENSATED = "compensation finished";
    COMPENSATED_PARTLY = "compensation left other runs in the log";
    COMPENSATION_BLOCKED = "`onDone` of a compensation was blocked";
    COMPENSATION_LEFT = "run undone after its state was left";
    COMPENSATION_WAITED = "compensation waited for cancelled work";
    CRON_FIRED = "cron timer fired";
    DEFERRED_DROPPED = "receiver of a deferred message deleted";
    DEFERRED_FULL = "too many deferred events";
    DEFERRED_INCIDENT = "deferred event became an incident";
    DEFERRED_RELEASED = "deferred event taken";
    DELETION_REFUSED = "deletion would skip an undo";
    DEQUEUED = "queued instance took its `always`";
    DEQUEUE_FAILED = "head of a queue became an incident";
    DISCARDED = "incident discarded";
    END_WITHHELD = "end of a stream waited for an attempt";
    FAILED_AGAIN = "retried item failed again";
    FAILURE_WAS_OUTCOME = "item failed without `failFast`";
    FORCE_REFUSED = "force would skip an undo";
    HELD_AS_SUSPECT = "suspect held by another one";
    HELD_BY_CONCURRENCY = "task held by a concurrency limit";
    HELD_BY_ORDER = "task held by `ordered`";
    HELD_BY_PAUSE = "task held by a pause";
    HELD_BY_RATE = "task held by a rate";
    IMPORTED = "imported into a state";
    IMPORT_REFUSED = "import would skip an undo";
    INPUT_INVALID = "input of a task failed";
    ITEM_EXPIRED = "item of a stream expired";
    ITEM_NEVER_STARTED = "item cancelled before its start";
    JOBS_OVERLAPPED = "bulk jobs overlapped";
    JOB_CANCELLED = "bulk job cancelled";
    JOB_CONTINUED = "bulk job took another step";
    JOB_FAILED = "new version stopped a migration";
    KEYS_TOOK_TURNS = "poll chose among keys";
    LATE_OUTCOME = "outcome of a cancelled task";
    LEASE_EXPIRED = "lease expired";
    LEASE_RENEWED = "lease renewed";
    LEASE_SAVED = "lease outlasted an outage";
    LIMIT_REACHED = "limit reached";
    LIST_DONE = "all invocations of a list ended";
    MESSAGE_AWAITED_CHILD = "message waited for a child";
    MESSAGE_DELIVERED = "message delivered";
    MESSAGE_HELD = "message held up by an earlier one";
    MESSAGE_INCIDENT = "message became an incident";
    MESSAGE_WAITED = "message waited";
    MIGRATED_AND_SETTLED = "migration followed by `always` or `onDone`";
    MIGRATED_SPENT_TIMER = "migrated with a spent timer";
    MIGRATED_TIMER = "migrated with a running timer";
    MIGRATED_TWICE = "migrated across several versions";
    MIGRATION_FAILED = "instance could not migrate";
    MIGRATION_FORCED = "migration needed a flag";
    MIGRATION_LIMITED = "migration reached its limit";
    ON_ERROR_BEFORE_END = "`onError` taken while items ran";
    ON_ERROR_BLOCKED = "`onError` was blocked";
    ON_ERROR_TAKEN = "`onError` taken";
    OUTPUT_INVALID = "output did not fit";
    PLACE_YIELDED = "poll for one key left a place to others";
    POSITION_KEPT = "instance kept its position in a queue";
    PRIORITY_DECIDED = "poll chose by priority";
    PURGED = "purged";
    PURGED_AGAIN = "purged after its deletion";
    QUEUED = "instance queued for a limit";
    QUEUED_BEHIND_OTHER = "instance queued behind another";
    QUEUED_BY_OPERATOR = "forced instance queued";
    QUEUED_TWICE = "instance waited in several queues";
    QUEUE_CHANGED = "instance took its ticket to another queue";
    REGION_FORCED = "forced only some regions";
    REGION_MIGRATED = "region kept by a migration";
    REJECTION_HANDLED = "`send.rejected` taken";
    REPAIR_FAILED = "incident outlasted a remedy";
    REPORT_UNPROCESSED = "report left for a later entry";
    RESOLVED = "incident resolved";
    RETRIED = "incident retried";
    RETRIED_NOW = "waiting retry run now";
    REVIVED = "forced out of a final state";
    ROLLED_BACK = "transaction rolled back";
    RUN_MIGRATED = "run kept by a migration";
    RUN_RENAMED = "run renamed by a migration";
    SEVERAL_TIMERS = "several timers overdue at once";
    SPAWN_CANCELLED = "deletion cancelled spawned work";
    SPAWN_HANDLED = "handler of spawned work taken";
    SPAWN_ORPHANED = "spawned work lost its handlers";
    SPAWN_RECORDED = "outcome of spawned work only recorded";
    STALE_LEASE = "lease of an earlier attempt";
    TASK_COMPLETED = "task completed";
    TASK_INCIDENT = "task became an incident";
    TASK_IN_TRANSACTION = "task completed in a transaction";
    TASK_PURGED = "purge ended a lease";
    TASK_RETRIED = "task retried";
    TIMEOUT_BLOCKED = "timeout was blocked";
    TIMERS_LEFT = "timers left for a later entry";
    TIMER_CAUGHT_UP = "repeating timer skipped periods";
    TIMER_INCIDENT = "timer became an incident";
    TIMER_REPEATED = "timer repeated";
    TIMER_SPENT = "timer spent without a transition";
    TRANSITION_INCIDENT = "transition became an incident";
    UNDONE = "run undone";
    UNDO_CANCELLED = "deletion cancelled undo tasks";
    UNDO_INCIDENT = "undo task became an incident";
    UNDO_OF_CANCELLED = "undo of a cancelled child";
    UNDO_OF_COMPLETED = "undo of a completed item";
    UNDO_OF_FAILED = "undo of a failed item";
    UNDO_OF_UNKNOWN = "undo of an unknown outcome";
    UNDO_SKIPPED = "operation needed `skip_undo`";
    WAIT_ENDED = "waiting work went on";
    WOULD_BREAK_PROOF = "migration would break the proof";
    WOULD_CANCEL = "migration would cancel a run";
    WOULD_DROP_DEFERRED = "migration would drop a deferred event";
    WOULD_DROP_MESSAGE = "migration might drop a message";
    WOULD_FIRE = "migration would fire a timer";
    WOULD_LOSE_HANDLERS = "migration would lose the handlers of a spawn";
    WOULD_LOSE_VALUE = "migration would lose a value";
    WOULD_MISS_UNDO = "migration would pass an unlogged step";
    WOULD_REPEAT = "migration would repeat an invocation";
    WOULD_REPLACE = "migration would replace a run";
    WOULD_SKIP_ENTRY = "migration would skip an `entry` in a new region";
    WRITER_CANCELLED = "attempt with items cancelled";
    WRITER_COMPLETED = "attempt with items completed";
    WRITER_FAILED = "attempt with items failed";
    WRITER_LOST = "attempt with items lost its lease";
    WRITER_RELEASED = "attempt with items released";
    WRITER_TIMED_OUT = "attempt with items timed out";
}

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
        Hazard::SkippedEntry => WOULD_SKIP_ENTRY,
        Hazard::SpawnHandlers => WOULD_LOSE_HANDLERS,
    }
}

pub(super) fn of_blocked(kind: WorkKind, is_waiting: bool) -> &'static str {
    match kind {
        WorkKind::Task => TASK_INCIDENT,
        WorkKind::Child => CHILD_INCIDENT,
        WorkKind::Timer => TIMER_INCIDENT,
        WorkKind::Message if is_waiting => MESSAGE_WAITED,
        WorkKind::Message => MESSAGE_INCIDENT,
        WorkKind::DeferredEvent => DEFERRED_INCIDENT,
        WorkKind::Transition => TRANSITION_INCIDENT,
    }
}

pub(super) fn of_attempt_end(end: AttemptEnd) -> &'static str {
    match end {
        AttemptEnd::Completed | AttemptEnd::Incomplete => WRITER_COMPLETED,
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
