//! The counters of checks that gave no verdict although their rule applied.
//!
//! A check that often abstains hides faults, so a sweep limits the share of such runs. A workload
//! adds its own checks to that limit by giving their counters the same [`PREFIX`].

/// What the name of every abstention counter starts with.
pub const PREFIX: &str = "abstained: ";

/// The largest share of the runs in which one check may abstain, in percent.
pub const MAX_PERCENT: u64 = 1;

/// The search for a linearization has reached its step limit.
pub(crate) const SEARCH_LIMIT: &str = "abstained: the linearizability search reached its limit";

/// A store without injected damage could not be read, and so was not compared with the others.
pub(crate) const STORE_UNREADABLE: &str = "abstained: an undamaged store could not be compared";

/// The stability of the leader had to be measured again.
pub(crate) const FIRST_TAKEOVER: &str = "abstained: a broken node led for the first time";
