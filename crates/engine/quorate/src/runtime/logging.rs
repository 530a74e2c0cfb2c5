//! Writes a log line for each event of the Raft core, and for the progress of a replay.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quorate_raft::ready::RaftEvent;
use quorate_raft::status::Status;
use quorate_raft::types::NodeId;
use quorate_replica::replica::Replica;
use tracing::{debug, error, info, warn};

const REPLAY_LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Logs the progress of the replay after a start.
pub(super) struct ReplayLog {
    logged_at: Instant,
    /// The entries that were left at `logged_at`.
    remaining: u64,
}

impl ReplayLog {
    pub(super) fn new() -> ReplayLog {
        ReplayLog { logged_at: Instant::now(), remaining: 0 }
    }

    /// Logs at most one line in each interval, and none for a replay that ends within the first.
    pub(super) fn update(&mut self, replica: &Replica, now: Instant) {
        let remaining = replica.entries_to_replay();
        if remaining == self.remaining || now < self.logged_at + REPLAY_LOG_INTERVAL {
            return;
        }
        *self = ReplayLog { logged_at: now, remaining };
        let node = replica.raft().node().get();
        if remaining == 0 {
            info!(node, "replayed the log");
        } else {
            info!(node, remaining, "replaying the log");
        }
    }
}

pub(super) fn log_event(status: &Status, event: &RaftEvent) {
    let node = status.node.get();
    let term = status.term.0;
    match event {
        RaftEvent::LeaderSuspected { leader } => {
            warn!(node, term, leader = leader.get(), "leader is refusing connections");
        }
        RaftEvent::PreVoteStarted(next) => {
            debug!(node, term, next_term = next.0, "starting pre-vote")
        }
        RaftEvent::ElectionStarted(term) => info!(node, term = term.0, "starting election"),
        RaftEvent::BecameLeader(term) => {
            info!(node, term = term.0, last = %status.last, "became leader")
        }
        RaftEvent::BecameFollower { term, leader } => {
            info!(node, term = term.0, leader = leader.get(), "following leader");
        }
        RaftEvent::SteppedDown { term, reason } => {
            warn!(node, term = term.0, reason, "stepped down")
        }
        RaftEvent::CaughtUpFromVoter { from, through } => {
            info!(node, term, from = from.get(), %through, "received missing entries from a voter");
        }
        RaftEvent::VoteWithheld { from, after_start } => {
            debug!(
                node,
                candidate = from.get(),
                after_start,
                "withholding vote: a lease may still be valid"
            );
        }

        RaftEvent::TransferStarted { to } => {
            info!(node, term, to = to.get(), "transferring leadership")
        }
        RaftEvent::AutoTransferStarted { to, reason } => {
            warn!(node, term, to = to.get(), reason, "yielding leadership");
        }
        RaftEvent::LeaseReleased => debug!(node, term, "released lease for leadership transfer"),
        RaftEvent::TransferAborted { to } => {
            warn!(node, term, to = to.get(), "leadership transfer timed out; remaining leader");
        }
        RaftEvent::MembershipChanged { index, members } => {
            let voters = numbers(&members.voters);
            let learners = numbers(&members.learners);
            let outgoing = numbers(&members.voters_outgoing);
            info!(node, index = index.0, ?voters, ?outgoing, ?learners, "membership changed");
        }

        RaftEvent::LogTruncated { from } => {
            warn!(
                node,
                term,
                from = from.0,
                "truncated uncommitted entries that conflict with the leader"
            );
        }
        RaftEvent::SnapshotInstalled { last } => {
            info!(node, term, %last, "installed snapshot from a peer")
        }
        RaftEvent::WritesPaused => {
            error!(
                node,
                term, "disk is full; refusing proposals and leadership until space is freed"
            );
        }
        RaftEvent::WritesResumed => info!(node, term, "disk space is available; resuming writes"),

        RaftEvent::DamageDetected { entries, first, last } => error!(
            node, term, entries, %first, %last,
            "log entries are damaged; fetching them from peers (this node cannot lead until then)"
        ),
        RaftEvent::SnapshotLost { base } => error!(
            node, term, %base,
            "no usable snapshot, after damage or an upgrade; fetching one from a peer (this node cannot lead until then); without a peer, restore a backup"
        ),
        RaftEvent::CommitInferred { last, by } => {
            info!(node, term, %last, peer = by.get(), "advanced commit index from a peer's lost snapshot");
        }
        RaftEvent::EntriesRepaired { entries, from } => {
            info!(node, term, entries, from = from.get(), "repaired entries from a peer");
        }
        RaftEvent::RepairCompleted => warn!(node, term, "all damage has been repaired"),
        RaftEvent::RollbackDetected { last } => error!(
            node, term, %last,
            "data directory is an older copy and lacks acknowledged data; this node will not vote or count \
             toward quorums until the other voters have committed a new entry without it"
        ),
        RaftEvent::Rejoined { through } => {
            info!(node, term, %through, "caught up and rejoined the cluster")
        }

        RaftEvent::ClockSkew { node: member, skew_ms, exceeds_limit: true } => warn!(
            node,
            member = member.get(),
            skew_ms,
            "clock skew detected; check time synchronization (NTP) on that member. Entries use the quorum's time"
        ),
        RaftEvent::ClockSkew { node: member, skew_ms, exceeds_limit: false } => {
            info!(node, member = member.get(), skew_ms, "clock skew is back within the limit");
        }
        RaftEvent::LogTimeOffset { offset_ms, exceeds_limit: false } => {
            info!(node, offset_ms, "log time agrees with the wall clocks again");
        }
        RaftEvent::LogTimeOffset { offset_ms: offset_ms @ 0.., .. } => warn!(
            node,
            offset_ms,
            "log time is ahead of the wall clocks, and runs at half speed until they catch up; \
             timers for a given date fire early. Check time synchronization (NTP)"
        ),
        RaftEvent::LogTimeOffset { offset_ms, .. } => warn!(
            node,
            offset_ms,
            "the wall clocks have leapt ahead, and log time ignores the leap; correct the clocks, \
             or confirm the new time if they are right"
        ),

        // The event loop logs this when it closes the connection.
        RaftEvent::InvalidMessage { .. } => {}
    }
}

fn numbers(nodes: &BTreeSet<NodeId>) -> Vec<u64> {
    nodes.iter().map(|node| node.get()).collect()
}
