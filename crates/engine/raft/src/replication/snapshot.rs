//! Snapshots and log compaction (thesis 5.1).
//!
//! When a follower needs entries that the leader has compacted, the leader offers its snapshot.
//! Unlike InstallSnapshot in the thesis, the offer carries no data: the follower fetches the file
//! outside of this protocol (ADR 9) and reports its arrival as an input.

use crate::event::RaftEvent;
use crate::raft::Raft;
use crate::role::RoleState;
use crate::types::entry::HardState;
use crate::types::message::Message;
use crate::types::snapshot::SnapshotMeta;
use crate::types::{EntryId, Index, NodeId};

impl Raft {
    /// Handles the leader's offer of a snapshot that ends with `last`. The leader's log starts after
    /// `base`. If this node can continue from there, it acknowledges what it has. Otherwise it
    /// passes the offer to the caller, which fetches the snapshot. A node that has lost its own
    /// snapshot ignores an offer that is too old to replace it.
    pub(crate) fn on_snapshot_offer(&mut self, from: NodeId, last: EntryId, base: Index) {
        self.on_leader_contact(from);
        if !self.may_acknowledge() {
            return;
        }
        if self.log.term_at(last.index) == Some(last.term) {
            // This node's log matches the leader's log up to `last`. These entries are committed,
            // because the leader's snapshot covers them.
            self.commit_to(last.index);
        }
        let matched = self.commit.min(self.log.last_available());
        if matched >= base {
            // For example, this node has just installed an older snapshot, and the acknowledgement
            // was lost or has crossed this offer.
            self.send_after_sync(from, Message::AppendResponse { matched });
        } else if self.needs_snapshot(last) {
            self.out.snapshot_offers.push((from, last));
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

    pub(crate) fn on_snapshot_exported(&mut self, last: Option<EntryId>) {
        assert!(
            last.is_none_or(|last| last.index <= self.applied),
            "a snapshot covers only applied entries"
        );
        self.exported = last;
        // A peer for which this one is too old will ask again.
        self.out.snapshot_wanted &= last.is_none();
    }

    /// The snapshot that a peer can fetch and then continue with this node's log.
    pub(crate) fn snapshot_to_offer(&self) -> Option<EntryId> {
        if self.config.checkpoints {
            self.exported.filter(|last| last.index >= self.log.base.index)
        } else {
            Some(self.snapshot)
        }
    }

    /// Asks the caller for a snapshot if `peer`, which has just responded, needs one. That is too
    /// expensive to do for a peer that is down.
    pub(crate) fn want_snapshot_for(&mut self, peer: NodeId) {
        let needs_one = self.role.peer_mut(peer).is_some_and(|peer| peer.needs_snapshot());
        self.out.snapshot_wanted |= needs_one && self.snapshot_to_offer().is_none();
    }

    /// The election timeout in ticks.
    pub fn election_timeout_ticks(&self) -> u64 {
        self.config.election_timeout_ticks
    }

    /// Whether this node takes checkpoints (`Config::checkpoints`).
    pub fn takes_checkpoints(&self) -> bool {
        self.config.checkpoints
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
