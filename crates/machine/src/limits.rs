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
    /// The maximum number of instances. Further creations are rejected with `limit_reached`, except
    /// that machines with few instances may exceed this limit and `max_bytes` by a tenth.
    pub max_instances: u64,
    /// The maximum estimated memory of all instances and definitions, in bytes. Above it, new
    /// instances and definitions are refused, but existing instances can still make transitions.
    pub max_bytes: u64,
    /// The maximum number of principals. Further principals are refused.
    pub max_principals: usize,
    /// The maximum number of transitions in the history of an instance, at least one. Older
    /// transitions are removed.
    pub max_transitions_per_instance: usize,
    /// The maximum number of rejections in the history of an instance. Older rejections are removed
    /// and counted.
    pub max_rejections_per_instance: usize,
    /// The maximum size of all data, actors and request ids in the history of an instance, in
    /// bytes. Older records are removed.
    pub max_history_bytes_per_instance: usize,
    /// The maximum estimated memory of the feed, in bytes. Above it, the oldest events are removed.
    pub max_feed_bytes: usize,
}

impl Limits {
    /// The value of `limit` (`max_instances` or `max_bytes`) for a machine that has `instances`
    /// instances. Small machines may exceed a limit by a tenth, so that a machine that fills the
    /// cluster does not stop them. A machine is small below 1/10,000 of `max_instances`.
    pub(crate) fn with_reserve(&self, limit: u64, instances: u64) -> u64 {
        if instances < self.max_instances / 10_000 {
            limit.saturating_add(limit / 10)
        } else {
            limit
        }
    }
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            max_definitions: 10_000,
            max_instances: 10_000_000,
            max_bytes: 16 << 30,
            max_principals: 1_000,
            max_transitions_per_instance: 1_000,
            max_rejections_per_instance: 100,
            max_history_bytes_per_instance: 1024 * 1024,
            max_feed_bytes: 64 << 20,
        }
    }
}
