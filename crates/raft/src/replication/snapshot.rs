//! Snapshots and log compaction (thesis 5.1).
//!
//! When a follower needs entries that the leader has compacted, the leader offers its snapshot.
//! Unlike InstallSnapshot in the thesis, the offer carries no data: the follower fetches the file
//! outside of this protocol (ADR 14) and reports its arrival as an input.

use crate::event::RaftEvent;
use crate::raft::Raft;
use crate::role::RoleState;
use crate::types::entry::HardState;
use crate::types::message::Message;
use crate::types::snapshot::SnapshotMeta;
use crate::types::{EntryId, Index, NodeId};

impl Raft {
    /// Handles the leader's offer of a snapshot that ends with `last`. If this node already holds
    /// all covered entries, it acknowledges them. If it needs the snapshot, it passes the offer to
    /// the caller, which fetches the snapshot. A node that has lost its own snapshot ignores an
    /// offer that is too old to replace it.
    pub(crate) fn on_snapshot_offer(&mut self, from: NodeId, last: EntryId) {
        self.on_leader_contact(from);
        if !self.may_acknowledge() {
            return;
        }
        if self.log.term_at(last.index) == Some(last.term) {
            // This node's log matches the leader's log up to `last`. These entries are committed,
            // because the leader's snapshot covers them.
            self.commit_to(last.index);
        }
        if self.needs_snapshot(last) {
            self.out.snapshot_offers.push((from, last));
        } else if last.index <= self.log.last_available() {
            let matched = self.commit.min(self.log.last_available());
            self.send_after_sync(from, Message::AppendResponse { matched });
        }
    }

    /// Installs or refuses a snapshot that has arrived from a peer and is on disk. The snapshot is
    /// refused if it is invalid or this node does not need it.
    ///
    /// This node first adopts the term in which the snapshot was taken, if that term is newer.
    /// Otherwise it could acknowledge the snapshot to an outdated leader, which would count the
    /// acknowledgement for its own, different entries at the same indices.
    pub(crate) fn on_snapshot_received(&mut self, meta: SnapshotMeta) {
        let last = meta.last;
        assert!(
            meta.term >= last.term,
            "a snapshot is taken in the term of its last entry or later"
        );
        if self.validate_snapshot(&meta).is_err() {
            self.out.refused_snapshot = Some(last);
            return;
        }
        if meta.term > self.hard_state.term {
            self.adopt_term(meta.term);
        }
        let leads = matches!(self.role, RoleState::Leader(_));
        if !leads && self.log.term_at(last.index) == Some(last.term) {
            self.commit_to(last.index);
        }
        // A node with damaged entries or a lost snapshot may need the received snapshot even if its
        // log reaches further.
        let is_needed = self.needs_snapshot(last);
        if leads || !is_needed {
            self.out.refused_snapshot = Some(last);
            return;
        }
        if last.term > self.hard_state.term {
            self.set_hard_state(HardState { term: last.term, vote: None, ..self.hard_state });
        }
        let durable = self.commit.min(self.log.persisted());
        self.log.install(&meta, durable);
        self.commit = self.commit.max(last.index);
        self.applied = last.index;
        self.snapshot = last;
        self.install = Some(meta);
        self.out.events.push(RaftEvent::SnapshotInstalled { last });
        if let Some(leader) = self.leader() {
            self.send_after_sync(leader, Message::AppendResponse { matched: last.index });
        }
        assert!(self.log.base == last, "the log begins where the snapshot ends");
    }

    /// Records a durable local snapshot, which can now be offered to peers.
    pub(crate) fn on_snapshot_taken(&mut self, last: EntryId) {
        assert!(last.index <= self.applied, "a snapshot covers only applied entries");
        if last.index > self.snapshot.index {
            self.snapshot = last;
        }
    }

    /// The log no longer holds the entries up to `base`. Peers that need them get the snapshot.
    pub(crate) fn on_compacted(&mut self, base: EntryId) {
        if base.index <= self.log.base.index {
            // Nothing to do: an installed snapshot has already moved the start of the log to `base`
            // or beyond.
            return;
        }
        assert!(
            base.index <= self.snapshot.index,
            "a snapshot covers the entries that the log removes"
        );
        self.log.compact(base);
        if let RoleState::Leader(leader) = &mut self.role {
            for progress in leader.peers.values_mut().filter(|progress| progress.next <= base.index)
            {
                progress.become_snapshot();
            }
        }
    }

    /// The last entry that the newest durable snapshot covers, or [`EntryId::ZERO`].
    pub fn snapshot(&self) -> EntryId {
        self.snapshot
    }

    /// The last compacted entry, after which the log begins; `EntryId::ZERO` if nothing is
    /// compacted.
    pub fn base(&self) -> EntryId {
        self.log.base
    }

    /// The lowest match index among the peers that do not need a snapshot, or `None` if this node
    /// is not the leader. Compacting beyond it would force a snapshot on the slowest peer.
    pub fn slowest_peer(&self) -> Option<Index> {
        let RoleState::Leader(leader) = &self.role else { return None };
        let reached = leader.peers.values().filter(|progress| !progress.needs_snapshot());
        reached.map(|peer| peer.matched).min()
    }
}
