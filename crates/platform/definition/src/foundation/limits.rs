//! Limits on the size of a definition. Limits on fields, tasks and messages are next to their types.

/// The maximum number of states of a machine, including parents.
pub const MAX_STATES: usize = 1_024;
/// The maximum number of names in the path of a state.
pub const MAX_STATE_DEPTH: usize = 16;
/// The maximum number of regions of a parallel state.
pub const MAX_REGIONS: usize = 16;
/// The maximum number of different events of a machine.
pub const MAX_EVENTS: usize = 1_024;
/// The maximum number of wildcards among the events of a machine.
pub const MAX_WILDCARDS: usize = 64;
/// The maximum number of entries in all `on` tables and `from` lists of a definition.
pub const MAX_TRANSITIONS: usize = 16_384;
/// The maximum length of a description, in bytes.
pub const MAX_DESCRIPTION_BYTES: usize = 4_096;
/// The maximum number of tags of a machine or a state.
pub const MAX_TAGS: usize = 64;
/// The maximum number of alternative transitions for one event.
pub(crate) const MAX_ALTERNATIVES: usize = 16;
/// The maximum number of tables in an `assign`, `entry` or `exit`.
pub(crate) const MAX_TABLES: usize = 16;
/// The maximum number of roles of one transition.
pub(crate) const MAX_ROLES: usize = 16;
/// The longest timeout: 100 years, in milliseconds.
pub const MAX_TIMEOUT_MS: u64 = 100 * 365 * 24 * 3_600_000;
/// The maximum number of timers in the states that can be active together.
pub const MAX_RUNNING_TIMERS: usize = 32;
/// The maximum number of `indexes`.
pub(crate) const MAX_INDEXES: usize = 8;
/// The maximum number of parts of one index.
pub const MAX_INDEX_PARTS: usize = 3;
/// The maximum number of `values` of an enum.
pub(crate) const MAX_VALUES: usize = 256;
