//! The tests of the replica. The name of each test is the rule that it proves.

#![allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::wildcard_enum_match_arm,
    reason = "a test stops at what it did not expect, and is read by its name"
)]

mod applier;
mod chance;
mod cluster;
mod codec;
mod divergence;
mod failover;
mod full_disk;
mod harness;
mod hostile;
mod levels;
mod older_copies;
mod overload;
mod proposals;
mod reads;
mod removed;
mod sessions;
mod snapshots;
mod solo;
mod steering;
mod steps;
mod timers;
