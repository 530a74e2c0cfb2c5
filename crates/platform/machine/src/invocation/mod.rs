//! Invocations: which tasks and children an instance has, and what their outcomes mean for it
//! (SCXML, section 6.4; `docs/reference/invocations.md`; ADR 19).
//!
//! Entering a state opens a *run* of each of its invocations, and leaving the state closes it. A
//! run has *items*, which are tasks or children. A plain `invoke` is a run with one item.
//!
//! ```text
//!                 ┌───────────── all items have ended: onDone ──────────────┐
//!                 │                                                         ▼
//!   entered ──▶ running ── an item fails ──▶ failed ── onError ──▶ cancelling ──▶ ended
//!                 │                                                    ▲            ▲
//!                 └───────────────── the state is exited ──────────────┘            │
//!   compensate ──▶ undoing ─────────── all undo tasks have completed ───────────────┘
//! ```
//!
//! A run with `undo` stays in the *undo log* of its instance after it has ended. A `compensate`
//! state opens an *undo run* for it, whose items are the undo tasks.
//!
//! This module never changes the state of an instance. `transition` calls this module after each
//! macrostep, and takes the transitions that this module decides.
//!
//! | file | contents |
//! |---|---|
//! | `record`, `capture` | what is stored |
//! | `changes`, `open` | open and close runs as an instance moves |
//! | `spawn` | the runs that belong to an instance instead of a state |
//! | `start`, `item` | start items, and end or cancel them |
//! | `tasks`, `children` | the handling of each kind of item |
//! | `finish`, `decide` | select `onDone` and `onError` |
//! | `undo_log`, `compensation` | keep the undo log, and undo its runs |
//! | `migration` | matches runs with the invocations of a new version |
//! | `repair` | the repair actions for incidents |
//! | `usage` | counts the runs that keep a version in use |
//! | `query`, `audit` | read, and recount for tests |

mod audit;
mod capture;
mod changes;
mod children;
mod compensation;
mod decide;
mod finish;
mod item;
mod migration;
mod open;
mod query;
mod record;
mod repair;
mod spawn;
mod start;
mod tasks;
mod undo_log;
mod usage;

use quorate_definition::{Definition, StateId};
use quorate_replica::state_machine::Context;

pub(crate) use self::audit::audit_runs;
pub(crate) use self::changes::RunChanges;
pub(crate) use self::children::{
    Cancellation, cancellation_of, detach_child, final_result, reported_outcome,
    runs_with_named_children, settle_cancellation, settle_children, update_parent,
};
pub(crate) use self::compensation::{begin_undo, finish_compensation};
pub(crate) use self::decide::{Decided, decide_transition, is_unhandled};
pub(crate) use self::finish::{block_run, finish_run, work_on_items};
pub(crate) use self::item::declares_output;
pub(crate) use self::migration::{
    Successors, count_migrated_items, find_successors, interrupted_run,
};
pub(crate) use self::open::{close_all_runs, update_runs};
pub(crate) use self::query::{count_open_items, describe_runs, list_items};
pub(crate) use self::record::{Run, known_run, save_run};
pub use self::repair::RepairAction;
pub(crate) use self::repair::{apply_item_repair, apply_run_repair, input_of, is_retry_waiting};
pub(crate) use self::spawn::{cancel_spawned, spawn_runs};
pub(crate) use self::start::check_children_created;
pub(crate) use self::tasks::{follow_run, is_cancelled, purge_tasks, settle_task};
pub(crate) use self::undo_log::{
    drop_logged_runs, has_undo_entries, unlogged_step, unproven_entries,
};
pub(crate) use self::usage::recount_closed_runs;
use crate::chart::{Cause, StateChange};

/// The kind of change that produced a revision of an instance.
#[derive(Copy, Clone, Debug)]
pub(crate) enum RevisionKind<'a> {
    Creation,
    Transition {
        cause: Cause,
        change: &'a StateChange,
    },
    /// A migration. `change` has the eventless transitions that follow it in the new version.
    Migration {
        successors: &'a Successors<'a>,
        change: &'a StateChange,
    },
}

impl RevisionKind<'_> {
    /// Whether `state` stayed active throughout the revision. It must be active before or after it.
    pub(crate) fn stays_in(self, definition: &Definition, state: StateId) -> bool {
        match self {
            RevisionKind::Creation => false,
            RevisionKind::Transition { change, .. } | RevisionKind::Migration { change, .. } => {
                change.exits.keeps(definition, state)
            }
        }
    }

    fn commits(self) -> bool {
        matches!(
            self,
            RevisionKind::Transition { change, .. } | RevisionKind::Migration { change, .. } if change.commits
        )
    }

    /// Whether the set of active states may have changed.
    pub(crate) fn may_change_state(self) -> bool {
        !matches!(self, RevisionKind::Transition { change, .. } if change.exits.is_empty())
    }

    /// Returns the value of `actor` in expressions. It is `None` for timers, compensations and
    /// migrations, because they do not act on behalf of the caller whose command triggered them.
    pub(crate) fn actor(self, entry: &Context) -> Option<&str> {
        match self {
            RevisionKind::Migration { .. }
            | RevisionKind::Transition { cause: Cause::Timer(_) | Cause::Compensated, .. } => None,
            RevisionKind::Creation | RevisionKind::Transition { .. } => entry.actor.as_deref(),
        }
    }
}
