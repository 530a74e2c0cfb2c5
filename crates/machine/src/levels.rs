//! The feature levels of the registry.

/// The feature level from which on the cluster has the table of principals.
pub const PRINCIPALS_LEVEL: u16 = 2;

/// The feature level from which on a cluster understands contexts, guards and timeouts.
pub const CONTEXT_LEVEL: u16 = 3;

/// The feature level from which on a cluster has a feed.
pub const FEED_LEVEL: u16 = 4;

/// The highest feature level that this version understands. A change of the effect of a command needs a higher level, and the old effect as long as the level
/// of the cluster is lower.
///
/// Level 2 adds the table of principals and signed proposals, level 3 contexts, guards and timeouts, level 4 the feed and hooks.
pub const FEATURE_LEVEL_MAX: u16 = FEED_LEVEL;
