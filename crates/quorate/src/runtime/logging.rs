//! Writes a log line for each event of the Raft core.

use quorate_raft::entry::Membership;
use quorate_raft::ready::RaftEvent;
use quorate_raft::status::Status;
use quorate_raft::types::NodeId;

pub(super) fn log_event(status: &Status, event: &RaftEvent) {
    let (node, term) = (status.node.get(), status.term.0);
    match event {
        RaftEvent::LeaderSuspected { leader } => log_suspected(node, term, *leader),
        RaftEvent::PreVoteStarted(of) => tracing::debug!(node, term, of = of.0, "asks for pre-votes"),
        RaftEvent::ElectionStarted(of) => tracing::info!(node, term, of = of.0, "starts an election"),
        RaftEvent::BecameLeader(of) => {
            tracing::info!(node, term = of.0, last = %status.last, "became the leader")
        }
        RaftEvent::SteppedDown { term, reason } => {
            tracing::warn!(node, term = term.0, reason, "stepped down")
        }
        RaftEvent::BecameFollower { term, leader } => {
            tracing::info!(node, term = term.0, leader = leader.get(), "follows the leader")
        }
        RaftEvent::MembershipChanged { index, members } => log_members(node, index.0, members),
        RaftEvent::TransferStarted { to } => {
            tracing::info!(node, term, to = to.get(), "hands its leadership over")
        }
        RaftEvent::CaughtUpFromVoter { from, through } => {
            tracing::info!(node, term, from = from.get(), through = %through, "received the entries that its log lacked");
        }
        RaftEvent::AutoTransferStarted { to, reason } => {
            tracing::warn!(
                node,
                term,
                to = to.get(),
                reason,
                "hands the leadership over to a healthier node"
            );
        }
        RaftEvent::LeaseReleased => {
            tracing::debug!(node, term, "gives up its lease to hand the leadership over")
        }
        RaftEvent::VoteWithheld { from, after_start } => log_withheld(node, *from, *after_start),
        RaftEvent::TransferAborted { to } => {
            tracing::warn!(
                node,
                term,
                to = to.get(),
                "remains the leader: the other node has not taken over"
            );
        }
        RaftEvent::SnapshotInstalled { last } => {
            tracing::info!(node, term, last = %last, "installed a peer's snapshot");
        }
        RaftEvent::WritesPaused | RaftEvent::WritesResumed => {
            log_disk_space(node, term, *event == RaftEvent::WritesResumed)
        }
        RaftEvent::LogTruncated { from } => {
            tracing::warn!(node, term, from = from.0, "replaced entries by those of the leader");
        }
        RaftEvent::RollbackDetected { last } => {
            let what = "this node lacks data that it has acknowledged: its data directory is an older copy. It neither votes nor counts \
                            until the other voters have committed a new entry without it";
            tracing::error!(node, term, last = %last, "{what}");
        }
        RaftEvent::Rejoined { through } => {
            tracing::info!(node, term, through = %through, "caught up: this node counts as a member");
        }
        RaftEvent::DamageDetected { .. }
        | RaftEvent::SnapshotLost { .. }
        | RaftEvent::CommitInferred { .. }
        | RaftEvent::EntriesRepaired { .. }
        | RaftEvent::RepairCompleted => log_damage(node, term, event),
        RaftEvent::ClockSkew { node: whose, skew_ms: by_ms, exceeds_limit: is_off } => {
            log_clock(node, whose.get(), *by_ms, *is_off)
        }
        RaftEvent::InvalidMessage { .. } => unreachable!("it closes a connection, which is told there"),
    }
}

fn log_members(node: u64, index: u64, members: &Membership) {
    let names = |nodes: &std::collections::BTreeSet<NodeId>| -> Vec<u64> {
        nodes.iter().map(|node| node.get()).collect()
    };
    let (voters, learners) = (names(&members.voters), names(&members.learners));
    let leaving = names(&members.voters_outgoing);
    tracing::info!(node, index, ?voters, ?leaving, ?learners, "members");
}

fn log_suspected(node: u64, term: u64, leader: NodeId) {
    tracing::warn!(node, term, leader = leader.get(), "the leader refuses connections");
}

fn log_withheld(node: u64, from: NodeId, after_start: bool) {
    tracing::debug!(
        node,
        from = from.get(),
        after_start,
        "does not vote: the lease of a leader may still be valid"
    );
}

/// Logs that the wall clock of node `whose` is far from the clocks of a quorum (`is_off`), or that it agrees with them again.
fn log_clock(node: u64, whose: u64, by_ms: i64, is_off: bool) {
    if is_off {
        tracing::warn!(
            node,
            whose,
            by_ms,
            "the wall clock of node {whose} differs too much from those of a quorum: check its time synchronisation (NTP, chrony). Entries \
             use the time of the quorum"
        );
    } else {
        tracing::info!(
            node,
            whose,
            by_ms,
            "the wall clock of node {whose} agrees with those of a quorum again"
        );
    }
}

/// Logs that the disk is full, or has space again.
fn log_disk_space(node: u64, term: u64, has_space: bool) {
    if has_space {
        tracing::info!(node, term, "there is room on the disk again: this node continues");
    } else {
        let what = "the disk is full: this node takes no proposals and does not lead until there is room; free some space";
        tracing::error!(node, term, "{what}");
    }
}

/// Logs the loss of entries or of the snapshot on this node's disk, and their repair with data from peers.
#[expect(clippy::wildcard_enum_match_arm, reason = "only facts of this kind come here")]
fn log_damage(node: u64, term: u64, event: &RaftEvent) {
    match event {
        RaftEvent::DamageDetected { entries, first, last } => {
            let what = "the disk has lost entries: this node asks its peers for them, and does not lead until it has them";
            tracing::error!(node, term, entries, first = %first, last = %last, "{what}");
        }
        RaftEvent::SnapshotLost { base: behind } => {
            let what = "the disk has lost the snapshot: this node asks its peers for one, and does not lead until it has one";
            tracing::error!(node, term, behind = %behind, "{what}");
        }
        RaftEvent::CommitInferred { last, by } => {
            let what = "a node that has lost its snapshot has reported that these entries are committed";
            tracing::info!(node, term, last = %last, by = by.get(), "{what}");
        }
        RaftEvent::EntriesRepaired { entries, from } => {
            tracing::info!(node, term, entries, from = from.get(), "received lost entries from a peer");
        }
        RaftEvent::RepairCompleted => tracing::warn!(node, term, "all lost data was repaired"),
        _ => {}
    }
}
