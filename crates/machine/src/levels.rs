//! The feature levels of `Registry`, the replicated state machine of this crate.

/// The first feature level that supports the table of principals.
pub const PRINCIPALS_LEVEL: u16 = 2;

/// The first feature level that supports contexts, guards and timeouts.
pub const CONTEXT_LEVEL: u16 = 3;

/// The first feature level that supports the feed of changes.
pub const FEED_LEVEL: u16 = 4;

/// The highest feature level that this version understands. Changing the effect of a command requires a new level, and the command must keep its old
/// effect while the level of the cluster is lower.
///
/// Level 2 adds the table of principals and signed proposals, level 3 contexts, guards and timeouts, level 4 the feed and webhooks.
pub const MAX_FEATURE_LEVEL: u16 = FEED_LEVEL;
