//! The coverage counters of the model. They show that the random machines and commands reach the
//! rare cases.

/// The names of the coverage counters of the declared machines.
pub const COUNTERS: [&str; 24] = [
    ALREADY_PAST,
    ASSIGNMENT_FAILED,
    BULK_RESUMED,
    BULK_SKIPPED,
    CHILD_MOVED,
    IMPORTED,
    LEASE_KEPT,
    LEASE_USED,
    LIMIT_REACHED,
    MIGRATED_AND_SETTLED,
    MIGRATED_SPENT_TIMER,
    MIGRATED_TIMER,
    MIGRATED_TWICE,
    MIGRATION_FAILED,
    MIGRATION_RESUMED,
    REVIVED,
    ROLLED_BACK,
    SEVERAL_TIMERS,
    TAKE_CHOSE,
    TAKE_HELD,
    TAKE_SEQUENCE,
    TIMEOUT_FELL_BACK,
    TIMER_SPENT,
    TIMERS_LEFT,
];

pub(super) const ALREADY_PAST: &str = "machine: `at` already past on entry";
pub(super) const ASSIGNMENT_FAILED: &str = "machine: assignment failed";
pub(super) const BULK_RESUMED: &str = "machine: bulk operation resumed";
pub(super) const BULK_SKIPPED: &str = "machine: bulk operation skipped an instance";
pub(super) const CHILD_MOVED: &str = "machine: child changed while a parent's timer ran";
pub(super) const IMPORTED: &str = "machine: imported into a state";
pub(super) const LEASE_KEPT: &str = "machine: lease survived a change of the leaf";
pub(super) const LEASE_USED: &str = "machine: proposal with a valid lease";
pub(super) const LIMIT_REACHED: &str = "machine: limit reached";
pub(super) const MIGRATED_AND_SETTLED: &str = "machine: migration followed by `always` or `onDone`";
pub(super) const MIGRATED_SPENT_TIMER: &str = "machine: migrated with a spent timer";
pub(super) const MIGRATED_TIMER: &str = "machine: migrated with a running timer";
pub(super) const MIGRATED_TWICE: &str = "machine: migrated across several versions";
pub(super) const MIGRATION_FAILED: &str = "machine: instance could not migrate";
pub(super) const MIGRATION_RESUMED: &str = "machine: migration resumed";
pub(super) const REVIVED: &str = "machine: forced out of a final state";
pub(super) const ROLLED_BACK: &str = "machine: transaction rolled back";
pub(super) const SEVERAL_TIMERS: &str = "machine: several timers overdue at once";
pub(super) const TAKE_CHOSE: &str = "machine: take chose among several instances";
pub(super) const TAKE_HELD: &str = "machine: take waited for a build";
pub(super) const TAKE_SEQUENCE: &str = "machine: sequence held an instance back";
pub(super) const TIMEOUT_FELL_BACK: &str = "machine: timeout dropped its assignments";
pub(super) const TIMER_SPENT: &str = "machine: timer spent without a transition";
pub(super) const TIMERS_LEFT: &str = "machine: timers left for a later entry";
