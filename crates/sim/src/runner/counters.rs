//! Counts the events that nodes report. `hits.rs` lists the events that must occur at least once over many runs.

use quorate_raft::membership::AdminRefusal;
use quorate_raft::ready::RaftEvent;
use quorate_replica::admin::{AdminResult, ClusterError};

use crate::world::env::Scene;

/// Counts an event that a node has reported, for the coverage statistics.
pub(crate) fn count_fact(scene: &mut Scene, fact: &RaftEvent) {
    if matches!(fact, RaftEvent::InvalidMessage { .. }) {
        scene.count("hostile: message refused");
    }
    if matches!(fact, RaftEvent::LeaderSuspected { .. }) {
        scene.count("leader suspected after a refused connection");
    }
    if matches!(fact, RaftEvent::CaughtUpFromVoter { .. }) {
        scene.count("candidate given what it lacked");
    }
    if let RaftEvent::SteppedDown { reason, .. } = fact
        && let Some((_, name)) = GAVE_WAY.iter().find(|(why, _)| why == reason)
    {
        scene.count(name);
    }
    if matches!(fact, RaftEvent::DamageDetected { .. }) {
        scene.count("damage: entries lost");
    } else if matches!(fact, RaftEvent::SnapshotLost { .. }) {
        scene.count("damage: state lost");
    } else if matches!(fact, RaftEvent::CommitInferred { .. }) {
        scene.count("damage: commit told by who lost its state");
    } else if matches!(fact, RaftEvent::EntriesRepaired { .. }) {
        scene.count("damage: entries came back from a peer");
    } else if matches!(fact, RaftEvent::RepairCompleted) {
        scene.count("damage: node whole again");
    } else if matches!(fact, RaftEvent::LeaseReleased) {
        scene.count("lease: given up for a transfer");
    } else if let RaftEvent::VoteWithheld { after_start, .. } = fact {
        scene.count(if *after_start { "lease: vote withheld after a start" } else { "lease: vote withheld" });
    } else if matches!(fact, RaftEvent::MembershipChanged { members, .. } if members.is_joint()) {
        scene.count("members: joint");
    } else if *fact == RaftEvent::WritesPaused {
        scene.count("disk full: node paused");
    } else if *fact == RaftEvent::WritesResumed {
        scene.count("disk full: node resumed");
    } else if matches!(fact, RaftEvent::SteppedDown { reason, .. } if *reason == "its disk is full") {
        scene.count("disk full: leader stepped down");
    } else if matches!(fact, RaftEvent::SteppedDown { reason, .. } if reason.starts_with("it was removed")) {
        scene.count("members: leader removed");
    } else if let RaftEvent::ClockSkew { exceeds_limit: is_off, .. } = fact {
        scene.count(if *is_off { "clock: found to be off" } else { "clock: fits again" });
    }
}

/// An operator has requested a leadership transfer or a membership change. Returns the name of the counter that counts this `result`.
pub(crate) fn describe_answer(is_transfer: bool, result: &AdminResult) -> &'static str {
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
const GAVE_WAY: [(&str, &str); 4] = [
    ("the own disk is slower than the others'", "gave way: slow disk"),
    ("the own disk has not answered for four election timeouts", "gave way: silent disk"),
    ("entries do not arrive although heartbeats do", "gave way: lost entries"),
    ("a node of higher priority is fit to lead", "gave way: lower priority"),
];
