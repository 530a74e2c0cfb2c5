//! Capacity limits of the registry.

/// The maximum total number of states in a machine's newest version and in its older versions that
/// have instances. The limit bounds queries that visit every state, such as counts.
pub const MAX_STATES_IN_USE: usize = 16_384;

/// The limits of the registry. They must be the same on every node, because they affect the outcome
/// of commands.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The maximum number of definitions, counting each version in memory. For fairness, a principal may add
    /// a definition only while it owns fewer definitions than there are free slots.
    pub max_definitions: usize,
    /// The maximum memory of all compiled definitions, in bytes, as counted by
    /// [`Definition::footprint`](crate::Definition::footprint). For fairness, a principal's total,
    /// including a new definition, may not exceed the memory that is still free.
    pub max_definitions_bytes: u64,
    /// How many of a machine's newest versions stay in memory even if nothing uses them. At least 1.
    pub kept_versions: usize,
    /// The maximum number of principals. Further principals are refused.
    pub max_principals: usize,
    /// The maximum number of rejections in the history of an instance. Older rejections are removed
    /// and counted.
    pub max_rejections_per_instance: u64,
    /// The maximum total size of the rejections in the history of an instance, in bytes.
    pub max_rejection_bytes_per_instance: u64,
    /// The size at which a block of the event log is full, in bytes. Blocks are the unit of
    /// reading, compression and eviction.
    pub event_block_bytes: usize,
    /// The largest context that the event log stores in full, in uncompressed bytes. A larger one
    /// is stored as a diff against an earlier context, which costs an extra lookup to read.
    pub max_whole_context_bytes: usize,
    /// The maximum number of instances that one log entry adds to a new index. At least 1.
    pub max_instances_per_build_step: usize,
    /// The budget for one group of commands, in the units of [`quorate_definition::meter`]. Once it
    /// is spent, the log entry applies no further command of the group.
    pub max_units_per_group: usize,
    /// The maximum number of edges (distinct transitions) in the statistics of one machine.
    /// Transitions along further edges are counted as dropped.
    pub max_edges_per_machine: usize,
    /// The maximum number of edges (distinct transitions) in the statistics of all machines.
    pub max_edges: usize,
    /// The maximum number of instances of one machine whose timers one log entry fires.
    /// At least 1.
    pub max_instances_per_timer_step: usize,
    /// The budget for catching up one instance in one log entry, in the units of a
    /// [`Meter`](crate::Meter). Overdue work beyond it runs in a later entry, before newer events.
    pub catch_up_budget: usize,
    /// The maximum number of instances that one step of a bulk job changes. At least 1.
    pub max_instances_per_bulk_step: usize,
    /// The maximum number of incidents or tasks in one step of a bulk job. It also caps each kind
    /// of background work, such as expiring leases, that one log entry does for a task queue. At
    /// least 1.
    pub max_tasks_per_step: usize,
    /// The budget of one log entry for ending task attempts, and separately for starting them, in
    /// the units of a [`Meter`](crate::Meter). A small task costs about 150. At least 1.
    pub task_budget: usize,
    /// The maximum number of ready tasks that are listed inline in the record of a task key. A
    /// longer list saves seeks, but is copied whenever a task of that key changes. At least 1.
    pub max_tasks_in_key_record: usize,
    /// How late a wake entry may be, in milliseconds, before the cluster assumes an outage and
    /// restarts every task lease at its full length. Set this if wake entries follow a real clock.
    /// `None`, the default, disables the check, so that the caller can skip time.
    pub max_timer_lag_ms: Option<u64>,
    /// The most work that one wake entry does for all machines together, in the units of a
    /// [`Meter`](crate::Meter). A timer, a message or a small child costs about 100. At least 1.
    pub background_budget: usize,
    /// The maximum number of items that one invocation starts in one log entry. At least 1.
    pub max_items_per_step: usize,
    /// The maximum number of a machine's waiting jobs that one log entry retries. At least 1.
    pub max_retries_per_step: usize,
    /// The pause before retrying a machine's waiting jobs after a fruitless retry, in milliseconds.
    pub retry_pause_ms: u64,
    /// The maximum number of events that callers can defer in an instance. More are rejected.
    pub max_deferred_events: usize,
    /// How many segments are evicted from the feed after one command or in one wake entry. A
    /// segment is one machine's events in one block of the event log. A command that fills blocks
    /// evicts proportionally more. At least 1.
    pub max_evictions: usize,
    /// The budget of one wake entry for garbage collection, in the units of a
    /// [`Meter`](crate::Meter). It applies separately to the event log, to expired stream records
    /// and to deleted streams. An event or a record costs about 10. At least 1.
    pub sweep_budget: usize,
    /// The number of revisions between skip pointers, which let a query start in the middle of a
    /// long history. At least 1. It must not change once data has been stored.
    pub skip_pointer_interval: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            max_definitions: 10_000,
            max_definitions_bytes: 256 << 20,
            kept_versions: 16,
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
