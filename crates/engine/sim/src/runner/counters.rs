//! Counts the events that nodes report. `coverage.rs` lists the events that must occur at least
//! once over many runs.

use quorate_raft::entry::Membership;
use quorate_raft::membership::{AdminRefusal, Change};
use quorate_raft::ready::RaftEvent;
use quorate_replica::admin::{AdminRequest, AdminResult, ClusterError};

use crate::world::env::Env;

/// Counts an event that a node has reported, for the coverage statistics.
pub(crate) fn count_event(env: &mut Env, event: &RaftEvent) {
    if matches!(event, RaftEvent::InvalidMessage { .. }) {
        env.count("forgery: message rejected");
    }
    if matches!(event, RaftEvent::LeaderSuspected { .. }) {
        env.count("leader suspected after a refused connection");
    }
    if matches!(event, RaftEvent::CaughtUpFromVoter { .. }) {
        env.count("candidate caught up by a voter");
    }
    if let RaftEvent::SteppedDown { reason, .. } = event
        && let Some((_, name)) = STEP_DOWN_REASONS.iter().find(|(why, _)| why == reason)
    {
        env.count(name);
    }
    if matches!(event, RaftEvent::DamageDetected { .. }) {
        env.count("damage: entries lost");
    } else if matches!(event, RaftEvent::SnapshotLost { .. }) {
        env.count("damage: snapshot lost");
    } else if matches!(event, RaftEvent::CommitInferred { .. }) {
        env.count("damage: commit inferred from a lost snapshot");
    } else if matches!(event, RaftEvent::EntriesRepaired { .. }) {
        env.count("damage: entries repaired by a peer");
    } else if matches!(event, RaftEvent::RepairCompleted) {
        env.count("damage: node repaired");
    } else if matches!(event, RaftEvent::LeaseReleased) {
        env.count("lease: released for a transfer");
    } else if let RaftEvent::VoteWithheld { after_start, .. } = event {
        env.count(if *after_start {
            "lease: vote withheld after a start"
        } else {
            "lease: vote withheld"
        });
    } else if matches!(event, RaftEvent::MembershipChanged { members, .. } if members.is_joint()) {
        env.count("members: joint");
    } else if *event == RaftEvent::WritesPaused {
        env.count("disk full: node paused");
    } else if *event == RaftEvent::WritesResumed {
        env.count("disk full: node resumed");
    } else if matches!(event, RaftEvent::SteppedDown { reason, .. } if *reason == "the disk is full")
    {
        env.count("disk full: leader stepped down");
    } else if matches!(event, RaftEvent::SteppedDown { reason, .. } if reason.starts_with("this node was removed"))
    {
        env.count("members: leader removed");
    } else if let RaftEvent::ClockSkew { exceeds_limit: is_off, .. } = event {
        env.count(if *is_off { "clock: skew detected" } else { "clock: skew resolved" });
    } else if let RaftEvent::LogTimeOffset { offset_ms, exceeds_limit: true } = event {
        env.count(if *offset_ms < 0 { "clock: leap ignored" } else { "clock: log time ahead" });
    }
}

/// Returns the name of the counter for the `result` of an operator's `request`. `members` is the
/// membership of the node that responds.
pub(crate) fn admin_counter(
    request: &AdminRequest,
    result: &AdminResult,
    members: &Membership,
) -> &'static str {
    let is_transfer = matches!(request, AdminRequest::Transfer { .. });
    match result {
        Ok(_) if matches!(request, AdminRequest::ConfirmTime { .. }) => "clock: time confirmed",
        Err(ClusterError::Refused(AdminRefusal::TimeMismatch { .. })) => "clock: time refused",
        Ok(_) if is_transfer => "transfer: completed",
        Ok(_) if matches!(request, AdminRequest::Change(Change::Demote { .. })) => {
            "members: demoted"
        }
        Ok(Some(added)) if added.get() < members.highest_id() => "members: skipped id added",
        Ok(_) => "members: changed",
        Err(ClusterError::Refused(AdminRefusal::Replaying(_))) => "transfer: successor replaying",
        Err(ClusterError::Refused(AdminRefusal::TransferTimedOut { .. })) => "transfer: timed out",
        Err(ClusterError::Refused(_)) if is_transfer => "transfer: refused",
        Err(ClusterError::Refused(_)) => "members: refused",
        Err(_) => "admin request: no response from a leader",
    }
}

/// The reasons for which a leader steps down voluntarily, each with the name of its counter.
const STEP_DOWN_REASONS: [(&str, &str); 6] = [
    ("the state machine's storage is damaged", "stepped down: damaged store"),
    ("the local disk is slower than those of the peers", "stepped down: slow disk"),
    ("the local disk has not responded for four election timeouts", "stepped down: stalled disk"),
    ("heartbeats reach the followers but entries do not", "stepped down: lost entries"),
    ("a healthy node has a higher priority", "stepped down: lower priority"),
    ("this node is still replaying its log", "stepped down: replaying"),
];
