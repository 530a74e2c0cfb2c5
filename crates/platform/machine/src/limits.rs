//! Capacity limits of the registry.

/// The maximum number of states in a machine's newest version and its versions that have instances,
/// all together. It bounds the queries that look at every state, such as counts.
pub const MAX_STATES_IN_USE: usize = 16_384;

/// The limits of the registry. They must be the same on every node, because they affect the outcome
/// of commands.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The maximum number of definitions; each version counts. Further definitions are refused. A
    /// principal may add one only if at least as many as it already holds stay free.
    pub max_definitions: usize,
    /// The maximum memory of all compiled definitions, in bytes, as
    /// [`Definition::footprint`](crate::Definition::footprint) counts it. Principals share it by
    /// the same rule as the number of definitions.
    pub max_definitions_bytes: u64,
    /// The maximum number of principals. Further principals are refused.
    pub max_principals: usize,
    /// The maximum number of rejections in the history of an instance. Older rejections are removed
    /// and counted.
    pub max_rejections_per_instance: u64,
    /// The maximum size of those rejections, in bytes.
    pub max_rejection_bytes_per_instance: u64,
    /// The size at which a block of the event log is full, in bytes. Blocks are the unit of
    /// reading, compression and eviction.
    pub event_block_bytes: usize,
    /// The largest context that an event stores whole, in logical bytes. A larger one is stored as
    /// a difference from an earlier one. Small contexts compress well, and need no further lookup.
    pub max_whole_context_bytes: usize,
    /// The maximum number of instances that one log entry adds to a new index. At least 1.
    pub max_instances_per_build_step: usize,
    /// The work after which no further command of a group is applied in the same log entry, in
    /// the units of [`quorate_definition::meter`].
    pub max_units_per_group: usize,
    /// The maximum number of edges in the statistics of a machine. Transitions along further edges
    /// are counted as dropped.
    pub max_edges_per_machine: usize,
    /// The maximum number of edges in the statistics of all machines. They stay in memory.
    pub max_edges: usize,
    /// The maximum number of instances of one machine whose timers one log entry fires.
    /// At least 1.
    pub max_instances_per_timer_step: usize,
    /// The work after which an instance's remaining overdue timers and deferred events are left to
    /// a later entry, in the units of a [`Meter`](crate::Meter). Nothing overtakes them.
    pub catch_up_budget: usize,
    /// The maximum number of instances that one step of a bulk job changes. At least 1.
    pub max_instances_per_bulk_step: usize,
    /// The maximum number of incidents or tasks in one step of a bulk job. It is also the most of
    /// each kind of background work that one log entry does for a task queue, such as ending
    /// leases. At least 1.
    pub max_tasks_per_step: usize,
    /// The work that one log entry may spend on ending attempts of tasks, and again on starting
    /// them, in the units of a [`Meter`](crate::Meter). A small task costs about 150. At least 1.
    pub task_budget: usize,
    /// The maximum number of ready tasks that the record of their key lists. More of them save
    /// seeks, but are copied with every change to a task of the key. At least 1.
    pub max_tasks_in_key_record: usize,
    /// If no entry comes within this many milliseconds after a wake entry is due, the cluster
    /// counts as frozen, and each lease runs for its full length again. Set it where wake entries
    /// follow a real clock. With `None`, the default, the caller may skip time.
    pub max_timer_lag_ms: Option<u64>,
    /// The work that one wake entry does for all machines together, in the units of a
    /// [`Meter`](crate::Meter). A timer, a message or a small child costs about 100. At least 1.
    pub background_budget: usize,
    /// The maximum number of items that one invocation starts in one log entry. At least 1.
    pub max_items_per_step: usize,
    /// The maximum number of a machine's waiting jobs that one log entry retries. At least 1.
    pub max_retries_per_step: usize,
    /// The pause before the next retry if none of those jobs made progress, in milliseconds.
    pub retry_pause_ms: u64,
    /// The maximum number of events that callers can defer in an instance. More are rejected.
    pub max_deferred_events: usize,
    /// The number of segments that are evicted from the feed after one command, or in one timer
    /// entry. A command that has filled blocks of the event log evicts more, in proportion. At
    /// least 1.
    pub max_evictions: usize,
    /// The work that one wake entry spends on removing garbage from the event log, in the units
    /// of a [`Meter`](crate::Meter). It spends as much on the expired records of streams, and on
    /// those of deleted ones. An event or a record costs about 10. At least 1.
    pub sweep_budget: usize,
    /// The number of revisions between skip pointers, from which a page of a long history can be
    /// read. At least 1. It must never change for a stored state.
    pub skip_pointer_interval: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            max_definitions: 10_000,
            max_definitions_bytes: 256 << 20,
            max_principals: 1_000,
            max_rejections_per_instance: 100,
            max_rejection_bytes_per_instance: 1 << 20,
            event_block_bytes: 16 << 10,
            max_whole_context_bytes: 1 << 10,
            max_instances_per_build_step: 1_000,
            max_units_per_group: 100_000,
            max_edges_per_machine: 1_000,
            max_edges: 20_000,
            max_instances_per_timer_step: 1_000,
            catch_up_budget: 300_000,
            max_instances_per_bulk_step: 1_000,
            max_tasks_per_step: 1_000,
            task_budget: 200_000,
            max_tasks_in_key_record: 16,
            max_timer_lag_ms: None,
            background_budget: 200_000,
            max_items_per_step: 1_000,
            max_retries_per_step: 100,
            retry_pause_ms: 100,
            max_deferred_events: 32,
            max_evictions: 64,
            sweep_budget: 20_000,
            skip_pointer_interval: 32,
        }
    }
}
