//! Limits for the `Registry`, the replicated state machine that holds all definitions and instances.

/// The limits of the registry. They must be the same on every node, because they affect the outcome of commands.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Limits {
    /// The maximum number of definitions; each version counts. Further definitions are refused.
    pub definitions_max: usize,
    /// The maximum number of instances. Further creations are rejected with `limit_reached`, except that machines with few instances may
    /// exceed this limit and `bytes_max` by a tenth.
    pub instances_max: u64,
    /// The maximum estimated memory of all instances and definitions, in bytes. Above it, new instances and definitions are refused, but existing
    /// instances can still make transitions.
    pub bytes_max: u64,
    /// The maximum number of principals. Further principals are refused.
    pub principals_max: usize,
    /// The maximum number of transitions in the history of an instance, at least one. Older transitions are removed.
    pub transitions_per_instance_max: usize,
    /// The maximum number of rejections in the history of an instance. Older rejections are removed and counted.
    pub rejections_per_instance_max: usize,
    /// The maximum size of all data, actors and request ids in the history of an instance, in bytes. Older records are removed.
    pub history_bytes_per_instance_max: usize,
    /// The maximum estimated memory of the feed, in bytes. Above it, the oldest events are removed.
    pub feed_bytes_max: usize,
}

impl Limits {
    /// The value of `limit` (`instances_max` or `bytes_max`) for a machine that has `instances` instances. Small machines may exceed a limit by a
    /// tenth, so that a machine that fills the cluster does not stop them. A machine is small below 1/10,000 of `instances_max`.
    pub(crate) fn with_reserve(&self, limit: u64, instances: u64) -> u64 {
        if instances < self.instances_max / 10_000 { limit.saturating_add(limit / 10) } else { limit }
    }
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            definitions_max: 10_000,
            instances_max: 10_000_000,
            bytes_max: 16 << 30,
            principals_max: 1_000,
            transitions_per_instance_max: 1_000,
            rejections_per_instance_max: 100,
            history_bytes_per_instance_max: 1024 * 1024,
            feed_bytes_max: 64 << 20,
        }
    }
}
