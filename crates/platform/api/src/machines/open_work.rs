//! The work of instances that their states and contexts do not show, and that an export therefore
//! leaves out (`docs/reference/import-export.md`).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The open work of one page of instances, as counts by kind. No count is 0, and very large ones
/// can be too low.
///
/// The kinds are `tasks`, `children`, `spawned`, `unstarted_items`, `cancelled_items`, `outcomes`,
/// `undo_entries`, `waiting_parents`, `messages`, `deferred_events`, `timers`, `fired_timers`,
/// `waiting_work`, `incidents` and `unchecked_jobs`. Later versions may add others.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(any(doc, not(feature = "exhaustive")), non_exhaustive)]
pub struct OpenWork {
    /// The counts of each instance of the page that has open work, by id.
    pub instances: BTreeMap<String, BTreeMap<String, u64>>,
    /// The `messages`, `waiting_work` and `incidents` of the whole machine, including those of
    /// deleted instances. `unchecked_jobs` is the part of a backlog that was too long to search for
    /// messages.
    pub machine: BTreeMap<String, u64>,
}

/// The names of the kinds of open work.
pub mod kind {
    /// Tasks that wait for a worker, or are running.
    pub const TASKS: &str = "tasks";
    /// Children whose outcome the instance has yet to receive.
    pub const CHILDREN: &str = "children";
    /// Spawned tasks and children that have not ended.
    pub const SPAWNED: &str = "spawned";
    /// Tasks and children that have yet to be created.
    pub const UNSTARTED_ITEMS: &str = "unstarted_items";
    /// Tasks and children that were cancelled, and have not ended.
    pub const CANCELLED_ITEMS: &str = "cancelled_items";
    /// The outcomes of the items that have ended in an active state.
    pub const OUTCOMES: &str = "outcomes";
    /// Items in the undo log.
    pub const UNDO_ENTRIES: &str = "undo_entries";
    /// Links to a parent that waits for the instance.
    pub const WAITING_PARENTS: &str = "waiting_parents";
    /// Messages and the reports of children, in flight from or to the instance.
    pub const MESSAGES: &str = "messages";
    /// Events that wait for a later state.
    pub const DEFERRED_EVENTS: &str = "deferred_events";
    /// Running timers, apart from `retain`.
    pub const TIMERS: &str = "timers";
    /// Timers of the active states that have fired, and must not fire again.
    pub const FIRED_TIMERS: &str = "fired_timers";
    /// Work that is blocked by a transient condition.
    pub const WAITING_WORK: &str = "waiting_work";
    /// Work that waits for an operator.
    pub const INCIDENTS: &str = "incidents";
    /// Jobs that were not inspected, each of which may be a message of any instance.
    pub const UNCHECKED_JOBS: &str = "unchecked_jobs";
}
