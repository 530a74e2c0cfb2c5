//! The follower's side of replication (thesis 3.5): the consistency check, truncation of conflicting entries, and how far a follower may
//! commit. Every rule here holds for late, repeated and reordered messages.

use crate::event::RaftEvent;
use crate::raft::Raft;
use crate::types::entry::Entry;
use crate::types::message::{Message, Rollback};
use crate::types::{EntryId, Index, NodeId};

impl Raft {
    /// Records a message from the leader of the current term, and resets the election timer. A candidate becomes a follower, even if its log does not
    /// agree with the leader's yet.
    ///
    /// # Panics
    /// If another node is known to lead this term. `validate.rs` drops the messages of a second leader before they get here.
    pub(crate) fn on_leader_contact(&mut self, leader: NodeId) {
        assert!(self.leader().is_none_or(|known| known == leader), "a term has one leader");
        if self.leader().is_none() {
            self.become_follower(Some(leader), "the leader of the term was heard");
        }
        self.election_elapsed_ticks = 0;
        self.suspicion = None;
        self.health.skipped_elections = 0;
    }

    /// Handles an append request with entries, or a probe without entries. If the log holds the entry at `prev`, the logs agree up to it
    /// (Log Matching), and the new entries are appended. Only an entry that contradicts the request is truncated, with all entries after
    /// it. A late request contains only known entries and changes nothing.
    ///
    /// If this node cannot take the entries because its memory window or its disk is full, it does not answer. Any answer would make the leader send
    /// the same entries again at once, without end. Instead the leader asks again with its next heartbeat.
    pub(crate) fn on_append_request(
        &mut self,
        from: NodeId,
        prev: EntryId,
        entries: Vec<Entry>,
        commit: Index,
    ) {
        self.on_leader_contact(from);
        if !self.may_acknowledge() {
            return;
        }
        if prev.index >= self.log.base.index && self.log.term_at(prev.index) != Some(prev.term) {
            if prev.index > self.log.last.index && self.is_append_blocked() {
                return;
            }
            let hint = self.log.find_conflict_by_term(prev);
            self.send(from, Message::AppendRejected { prev: prev.index, hint });
            return;
        }
        let offers_entries = !entries.is_empty();
        let covered = self.append_new(from, prev, entries);
        // After the last entry of this request the log may still hold entries of a deposed leader. They must not be committed.
        self.commit_to(commit.min(covered));
        if covered > prev.index || !offers_entries {
            // Damaged entries count as matching the leader's log, because their terms and indices are known. But their content is missing on this
            // node. So acknowledge only the entries before the first damaged entry.
            self.send_after_sync(
                from,
                Message::AppendResponse { matched: covered.min(self.log.last_available()) },
            );
        }
    }

    /// Appends the entries that the log lacks. Returns the last index up to which the log equals the leader's.
    fn append_new(&mut self, from: NodeId, prev: EntryId, entries: Vec<Entry>) -> Index {
        let mut covered = prev.index;
        for entry in entries {
            let id = entry.id;
            if id.index <= self.log.last.index {
                // Compacted entries cannot be compared. They were committed, so they count as equal to the leader's.
                let is_equal = self.log.term_at(id.index) == Some(id.term);
                if id.index <= self.log.base.index || is_equal {
                    if is_equal && self.log.repair(&entry) {
                        self.out.events.push(RaftEvent::EntriesRepaired { entries: 1, from });
                    }
                    covered = id.index;
                    continue;
                }
                assert!(id.index > self.commit, "committed entries are never truncated");
                if self.is_paused() {
                    break;
                }
                self.log.truncate(id.index);
                self.out.events.push(RaftEvent::LogTruncated { from: id.index });
            } else if self.is_append_blocked() {
                // The in-memory window or the disk is full. Only the entries accepted so far are acknowledged.
                break;
            }
            self.log.append(entry);
            covered = id.index;
        }
        assert!(covered >= prev.index, "a request covers at least the entry before its first one");
        covered
    }

    /// Whether the memory window or the disk is full, so that this node takes no more entries.
    pub(crate) fn is_append_blocked(&self) -> bool {
        self.log.is_full() || self.is_paused()
    }

    /// Handles a heartbeat of the leader. `commit` is at most the last index that this node acknowledged in this term. So this node can safely commit
    /// up to `commit`, unless it has lost that acknowledged entry.
    ///
    /// The response does not wait for a write, unless this node is behind. The lease promise in the response need not be persisted: after a crash the
    /// node refuses to vote for the length of a promise.
    pub(crate) fn on_heartbeat(
        &mut self,
        from: NodeId,
        commit: Index,
        round: u64,
        requests_lease: bool,
        (last_acked, mac, rollback): (EntryId, u64, Option<Rollback>),
    ) {
        self.on_leader_contact(from);
        let holds = self.check_last_acked(last_acked, mac, rollback);
        if holds && commit <= self.log.last.index {
            self.commit_to(commit);
        } else if holds && last_acked != EntryId::ZERO {
            self.drop_invalid(from, "the heartbeat commits what this node never acknowledged");
        }
        let promise_us = if requests_lease { self.grant_lease_promise(round) } else { 0 };
        self.send_heartbeat_response(from, round, promise_us);
    }

    /// Sends the response to heartbeat `round`. With round 0 the response confirms no heartbeat, and only reports the state of this node.
    pub(crate) fn send_heartbeat_response(&mut self, to: NodeId, round: u64, promise_us: u64) {
        let response = Message::HeartbeatResponse {
            round,
            health: self.health_report(),
            wall_ms: self.wall_ms,
            features: self.config.features,
            promise_us,
            rollback_id: self.rollback_id,
            mac: self.mac(self.hard_state.term),
        };
        if self.is_rolled_back() || self.rolled_back_on_disk {
            // This response tells the leader whether to count this node, so it must remain true after a crash.
            self.send_after_sync(to, response);
        } else {
            self.send(to, response);
        }
    }
}
