//! Changes the state of instances: selects a transition with the `chart` module, and writes the new
//! revision with all its effects.
//!
//! | file | contents |
//! |---|---|
//! | `write` | the one path on which an instance is created, moved, migrated or deleted |
//! | `deferred` | delivers deferred events |
//! | `compensation` | takes the steps of a `compensate` state |
//! | `queue` | takes the `always` transitions that have waited for a limit |
//! | `timers` | fires what is overdue in an instance before any other work; [`CaughtUp`] |
//! | `propose`, `delete` | carry out commands |
//! | `runs` | creates and cancels children, and takes `onDone` and `onError` |

mod compensation;
mod deferred;
mod delete;
mod propose;
mod queue;
mod runs;
mod timers;
mod write;

pub(crate) use self::compensation::compensate_newly_due;
pub(crate) use self::deferred::drop_deferred;
pub(crate) use self::delete::{
    check_deletable, delete_instance, erase_incidents_later, purge_instance, write_purge,
};
pub(crate) use self::propose::{
    Source, committed_reply, create_instance, not_found, propose_or_create, take_transition,
};
pub(crate) use self::queue::serve_queue;
pub(crate) use self::runs::{
    abandon_child, advance_run, cancel_child, conclude_run, continue_retry, repair_item,
    repair_run, report_child,
};
pub(crate) use self::timers::{
    CaughtUp, catch_up, check_caught_up, check_ready_for, discard_step, fire_due_timers,
    load_current, load_current_at, retry_step,
};
pub(crate) use self::write::{write_decided, write_deletion, write_migration};
