//! All invariants of the protocol on one page (thesis figure 3.2, and what follows from it for one node).
//!
//! [`check`] and [`check_step`] check everything, after every step in tests and in the state explorer. `Raft::check_cheap_invariants` is the cheap part,
//! and also runs after every step in production.

use std::sync::Arc;

use crate::event::RaftEvent;
use crate::log::RaftLog;
use crate::raft::Raft;
use crate::replication::progress::{Progress, ProgressState};
use crate::role::{Leader, RoleState};
use crate::status::Role;
use crate::types::entry::{Membership, Payload};
use crate::types::{EntryId, Index, NodeId};

impl Raft {
    /// Checks the cheap invariants, such as the order of the snapshot, applied and commit indices. Runs in production too.
    pub(crate) fn check_cheap_invariants(&self) {
        let (log, last) = (&self.log, self.log.last);
        let is_covered = log.damage.snapshot_lost || log.base.index <= self.snapshot.index;
        assert!(is_covered, "a snapshot covers the compacted entries");
        assert!(self.snapshot.index <= self.applied, "a snapshot covers only applied entries");
        assert!(self.applied <= self.commit, "only committed entries are applied");
        assert!(self.commit <= last.index, "the commit index is in the log");
        assert!(log.persisted() <= last.index, "persisted entries are in the log");
        assert!(
            self.hard_state.rolled_back == (self.rollback_id > 0),
            "a loss has a number while the node is behind"
        );
        assert!(last.term <= self.hard_state.term, "no entry is of a term that this node has not seen");
        if matches!(self.role, RoleState::Leader(_) | RoleState::Candidate(_)) {
            let has_own_vote = self.hard_state.vote == Some(self.config.node);
            assert!(has_own_vote, "a leader or candidate has voted for itself");
            assert!(log.damage.is_empty(), "a damaged node neither leads nor stands for election");
            assert!(self.is_eligible(), "a node on an older copy neither leads nor stands for election");
        }
    }
}

/// Checks all invariants that must hold for a node at any time.
///
/// # Panics
/// If an invariant is broken: the code has a bug, and the next action of the node may lose data.
pub fn check(raft: &Raft) {
    raft.check_cheap_invariants();
    check_log(&raft.log, raft.commit);
    check_memberships(&raft.log);
    for promise in &raft.messages_after_sync {
        assert!(promise.term == raft.hard_state.term, "promises are made in the current term only");
    }
    assert!(
        raft.lease_promises.leader.term <= raft.hard_state.term,
        "no promise is to a leader of a later term"
    );
    assert!(raft.election_due_ticks >= raft.config.election_timeout_ticks, "no election timer is too short");
    let is_leaderless = matches!(raft.role, RoleState::Follower(None) | RoleState::PreCandidate(_));
    assert!(raft.suspicion.is_none() || is_leaderless, "a node follows no leader that it suspects");
    match &raft.role {
        RoleState::Leader(leader) => check_leader(raft, leader),
        RoleState::Follower(leader) => {
            assert!(*leader != Some(raft.config.node), "a node does not follow itself");
        }
        RoleState::PreCandidate(_) | RoleState::Candidate(_) => {}
    }
}

fn check_log(log: &RaftLog, commit: Index) {
    let starts = &log.term_starts;
    assert!(starts.is_sorted_by(|a, b| a.term < b.term && a.index < b.index), "runs of terms rise strictly");
    let mut expected = log.window_first();
    let (mut timestamp_ms, mut uptime_ms) = (0, 0);
    let mut bytes = 0;
    let mut uncommitted_bytes = 0;
    for entry in &log.window {
        assert!(entry.id.index == expected, "entries in the window are consecutive");
        assert!(log.term_at(entry.id.index) == Some(entry.id.term), "runs of terms cover each entry");
        assert!(entry.timestamp_ms >= timestamp_ms, "timestamps never fall along the log");
        // Installing a snapshot removes older memberships from the list `log.memberships`. So look for a membership entry in that list only if the
        // entry is not older than the start of the list.
        if let Payload::Membership(membership) = &entry.payload
            && log.memberships.first().is_none_or(|(first, _)| entry.id.index >= *first)
        {
            let recorded = log.memberships.iter().find(|(index, _)| *index == entry.id.index);
            assert!(
                recorded.is_some_and(|(_, known)| known == membership),
                "every membership entry is noted"
            );
        }
        assert!(entry.uptime_ms >= uptime_ms, "the uptime never falls along the log");
        (timestamp_ms, uptime_ms) = (entry.timestamp_ms, entry.uptime_ms);
        bytes += entry.window_bytes();
        if entry.id.index > commit {
            uncommitted_bytes += entry.window_bytes();
        }
        expected = expected.next();
    }
    assert!(expected == log.last.index.next(), "the window ends with the log");
    assert!(bytes == log.window_bytes, "the bytes of the window are counted");
    assert!(uncommitted_bytes == log.uncommitted_bytes(), "the uncommitted bytes are counted");
    assert!(log.term_at(log.last.index) == Some(log.last.term), "the last entry is the last");
    assert!(log.unwritten <= log.last.index.next(), "entries that wait for a write are in the log");
    assert!(log.persisted() < log.unwritten, "only written entries are persisted");
    let writes = &log.writes.0;
    assert!(
        writes.iter().is_sorted_by(|a, b| a.number < b.number && a.through <= b.through),
        "writes under way reach further one by one"
    );
    assert!(writes.iter().all(|write| write.through < log.unwritten), "writes under way were handed out");
}

/// Each membership is valid and follows from the one before it (thesis 4.3).
fn check_memberships(log: &RaftLog) {
    let memberships = &log.memberships;
    assert!(memberships.iter().all(|(_, membership)| membership.is_valid()), "memberships are sound");
    // Do not compare two consecutive memberships if a damaged log entry lies between them. The damaged entry may be another membership, which connects the two.
    let follow = |pair: &&[(Index, Arc<Membership>)]| !log.damage.has_damage_between(pair[0].0, pair[1].0);
    for pair in memberships.windows(2).filter(follow) {
        let (before, after) = (&pair[0].1, &pair[1].1);
        assert!(after.follows(before), "voters change jointly, and ids are given once");
    }
}

fn check_leader(raft: &Raft, leader: &Leader) {
    let uncommitted = raft.log.memberships.iter().filter(|(index, _)| *index > raft.commit).count();
    let begun = raft.log.memberships.last().is_some_and(|(index, _)| *index >= leader.term_start_index);
    assert!(!begun || uncommitted <= 1, "a leader begins a change only when the one before it is committed");
    let last = raft.log.last;
    assert!(last.term == raft.hard_state.term, "a leader's last entry is its own: the no-op or a later one");
    if leader.term_start_index > raft.log.base.index {
        assert!(raft.log.term_at(leader.term_start_index) == Some(last.term), "a term begins with a no-op");
    }
    assert!(!leader.peers.contains_key(&raft.config.node), "a leader is no peer of itself");
    assert!(leader.reads.len <= raft.config.max_reads_len, "the number of waiting reads is bounded");
    assert!(raft.successor() != Some(raft.config.node), "a leader does not hand over to itself");
    let members = raft.membership().members();
    let is_known = |node: &NodeId| *node == raft.config.node || leader.peers.contains_key(node);
    assert!(members.iter().all(is_known), "a leader knows all members");
    let is_wanted =
        |(node, peer): (&NodeId, &Progress)| members.contains(node) != peer.ticks_since_removal.is_some();
    assert!(leader.peers.iter().all(is_wanted), "each peer is a member or departs");
    let recorded = &leader.lease.rounds;
    assert!(recorded.iter().is_sorted_by(|a, b| a.0 < b.0 && a.1 < b.1), "noted rounds rise with the clock");
    assert!(
        recorded.back().is_none_or(|(round, _)| *round <= leader.round),
        "only rounds that began are noted"
    );
    let rounds = &leader.reads.rounds;
    assert!(rounds.iter().all(|read| read.round <= leader.round), "reads wait for rounds that began");
    assert!(rounds.iter().all(|read| read.index >= leader.term_start_index), "reads wait for the own no-op");
    for progress in leader.peers.values() {
        check_progress(raft, progress);
        assert!(progress.confirmed_round <= leader.round, "only rounds that began are answered");
    }
}

fn check_progress(raft: &Raft, progress: &Progress) {
    let last = raft.log.last.index;
    assert!(progress.matched <= last, "no peer holds more of this log than the leader");
    assert!(progress.next > progress.matched, "entries that a peer holds are never sent again");
    assert!(progress.next <= last.next(), "only entries of the log are sent");
    match &progress.state {
        ProgressState::Probe { .. } => {}
        ProgressState::Snapshot { .. } => {
            assert!(progress.next <= raft.log.base.index, "a snapshot is for a peer behind the log");
        }
        ProgressState::Replicate { inflight, inflight_bytes } => {
            let mut before = progress.matched;
            for (index, _) in inflight {
                assert!(*index > before, "unanswered messages reach further one by one");
                before = *index;
            }
            assert!(before < progress.next, "unanswered messages were sent");
            assert!(inflight.len() <= raft.config.max_inflight_appends, "the window in flight is bounded");
            let bytes: usize = inflight.iter().map(|(_, bytes)| bytes).sum();
            assert!(bytes == *inflight_bytes, "the bytes in flight are counted");
        }
    }
}

/// Checks the invariants between the states of a node before and after one step (or one `ready`).
///
/// # Panics
/// If an invariant is broken.
pub fn check_step(before: &Raft, after: &Raft) {
    let (old, new) = (before.hard_state, after.hard_state);
    assert!(new.term >= old.term, "the term never falls");
    let (term, vote) = before.submitted_vote;
    if new.term == term && vote.is_some() {
        assert!(new.vote == vote, "a vote that was handed out never changes within its term");
    }
    if new != old {
        assert!(after.hard_state_dirty, "a change of term or vote waits for its write");
    }
    assert!(after.commit >= before.commit, "the commit index never falls");
    assert!(after.applied >= before.applied, "the applied index never falls");
    assert!(
        after.lease_promises.clock_us >= before.lease_promises.clock_us,
        "the monotonic clock never falls"
    );
    assert!(
        after.lease_promises.leader.until_us >= before.lease_promises.leader.until_us,
        "no promise is taken back"
    );
    assert!(
        after.lease_promises.no_vote_until_us >= before.lease_promises.no_vote_until_us,
        "no promise is taken back"
    );
    assert!(after.write_number >= before.write_number, "numbers of writes only rise");
    assert!(after.log.base.index >= before.log.base.index, "the base of the log never falls");
    let kept = |start: &&EntryId| start.index <= before.commit && start.index > after.log.base.index;
    for start in before.log.term_starts.iter().filter(kept) {
        assert!(after.log.term_at(start.index) == Some(start.term), "committed entries never change");
    }
    if before.commit >= after.log.base.index {
        let is_same = after.log.term_at(before.commit) == before.log.term_at(before.commit);
        assert!(is_same, "committed entries never change");
    }
    let (last, last_before) = (after.log.last, before.log.last);
    let is_other = before.log.term_at(last.index) != Some(last.term);
    assert!(last.index >= last_before.index || is_other, "a log is cut only where the terms differ");
    if let (RoleState::Leader(leader), RoleState::Leader(later)) = (&before.role, &after.role) {
        assert!(new.term == old.term, "a leader leads one term");
        assert!(after.log.term_at(last_before.index) == Some(last_before.term), "a leader only appends");
        for (node, progress) in &leader.peers {
            let matched = later.peers.get(node).map(|peer| peer.matched);
            let is_gone = matched.is_none() && !after.membership().members().contains(node);
            let rollback = later.peers.get(node).and_then(|peer| peer.rollback);
            let has_lost = rollback.is_some() && rollback != progress.rollback;
            assert!(is_gone || has_lost || matched >= Some(progress.matched), "`matched` never falls");
        }
    }
    check_transition(before, after);
}

/// Checks that a change of role in one step is allowed, and that a leader has followed the commit rule.
fn check_transition(before: &Raft, after: &Raft) {
    let (was, is) = (before.role(), after.role());
    let is_candidate = matches!(is, Role::PreCandidate | Role::Candidate);
    assert!(was != Role::Leader || !is_candidate, "a leader steps down before it stands for election");
    if is == Role::Leader && was != Role::Leader {
        assert!(was == Role::Candidate, "only a candidate becomes leader");
        assert!(after.hard_state == before.hard_state, "an election is won in the term that it was held in");
        assert!(!before.hard_state_dirty, "an election is won only once the own vote is durable");
    }
    if matches!(after.role, RoleState::Leader(_)) && after.commit > before.commit {
        let is_inferred = |event: &RaftEvent| matches!(event, RaftEvent::CommitInferred { last, .. } if last.index == after.commit);
        assert!(
            after.log.term_at(after.commit) == Some(after.hard_state.term)
                || after.out.events.iter().any(is_inferred),
            "a leader commits by counting only entries of its own term"
        );
    }
}
