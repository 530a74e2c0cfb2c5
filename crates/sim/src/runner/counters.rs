//! Counts the events that nodes report. `hits.rs` lists the events that must occur at least once over many runs.

use quorate_raft::membership::AdminRefusal;
use quorate_raft::ready::RaftEvent;
use quorate_replica::admin::{AdminResult, ClusterError};

use crate::world::env::Env;

/// Counts an event that a node has reported, for the coverage statistics.
pub(crate) fn count_fact(env: &mut Env, fact: &RaftEvent) {
    if matches!(fact, RaftEvent::InvalidMessage { .. }) {
        env.count("hostile: message refused");
    }
    if matches!(fact, RaftEvent::LeaderSuspected { .. }) {
        env.count("leader suspected after a refused connection");
    }
    if matches!(fact, RaftEvent::CaughtUpFromVoter { .. }) {
        env.count("candidate given what it lacked");
    }
    if let RaftEvent::SteppedDown { reason, .. } = fact
        && let Some((_, name)) = STEP_DOWN_REASONS.iter().find(|(why, _)| why == reason)
    {
        env.count(name);
    }
    if matches!(fact, RaftEvent::DamageDetected { .. }) {
        env.count("damage: entries lost");
    } else if matches!(fact, RaftEvent::SnapshotLost { .. }) {
        env.count("damage: state lost");
    } else if matches!(fact, RaftEvent::CommitInferred { .. }) {
        env.count("damage: commit told by who lost its state");
    } else if matches!(fact, RaftEvent::EntriesRepaired { .. }) {
        env.count("damage: entries came back from a peer");
    } else if matches!(fact, RaftEvent::RepairCompleted) {
        env.count("damage: node whole again");
    } else if matches!(fact, RaftEvent::LeaseReleased) {
        env.count("lease: given up for a transfer");
    } else if let RaftEvent::VoteWithheld { after_start, .. } = fact {
        env.count(if *after_start { "lease: vote withheld after a start" } else { "lease: vote withheld" });
    } else if matches!(fact, RaftEvent::MembershipChanged { members, .. } if members.is_joint()) {
        env.count("members: joint");
    } else if *fact == RaftEvent::WritesPaused {
        env.count("disk full: node paused");
    } else if *fact == RaftEvent::WritesResumed {
        env.count("disk full: node resumed");
    } else if matches!(fact, RaftEvent::SteppedDown { reason, .. } if *reason == "its disk is full") {
        env.count("disk full: leader stepped down");
    } else if matches!(fact, RaftEvent::SteppedDown { reason, .. } if reason.starts_with("it was removed")) {
        env.count("members: leader removed");
    } else if let RaftEvent::ClockSkew { exceeds_limit: is_off, .. } = fact {
        env.count(if *is_off { "clock: found to be off" } else { "clock: fits again" });
    }
}

/// An operator has requested a leadership transfer or a membership change. Returns the name of the counter that counts this `result`.
pub(crate) fn admin_counter(is_transfer: bool, result: &AdminResult) -> &'static str {
    match result {
        Ok(_) if is_transfer => "transfer: another leads",
        Ok(_) => "members: changed",
        Err(ClusterError::Refused(AdminRefusal::TransferTimedOut { .. })) => "transfer: given up",
        Err(ClusterError::Refused(_)) if is_transfer => "transfer: refused",
        Err(ClusterError::Refused(_)) => "members: refused",
        Err(_) => "operator: not answered by a leader",
    }
}

/// The reasons for which a leader steps down voluntarily, each with the name of its counter.
const STEP_DOWN_REASONS: [(&str, &str); 4] = [
    ("the own disk is slower than the others'", "gave way: slow disk"),
    ("the own disk has not answered for four election timeouts", "gave way: silent disk"),
    ("entries do not arrive although heartbeats do", "gave way: lost entries"),
    ("a node of higher priority is fit to lead", "gave way: lower priority"),
];
