//! Keeps the log for a node that catches up from a snapshot (ADR 9).
//!
//! After the snapshot, that node needs the entries that follow it from whichever node leads by then.
//! So it tells all its peers which snapshot it uses, until it has caught up or cannot continue.

use quorate_raft::types::{EntryId, Index, NodeId};

use crate::replica::Replica;
use crate::wire::PeerMessage;

/// What this node has told its peers.
#[derive(Debug, Default)]
pub(crate) struct CatchUp {
    /// The snapshot after which the peers keep the log.
    announced: Option<EntryId>,
    /// When to repeat or withdraw the announcement.
    due_tick: u64,
    /// The commit index in the latest append request. A heartbeat does not show how far behind this
    /// node is, because its commit index is capped at what the node has.
    pub(crate) leader_commit: Index,
}

impl Replica {
    /// Announces a new fetch immediately, and then repeats that for as long as the log is needed.
    pub(crate) fn announce_catch_up(&mut self) {
        let announced = self.catch_up.announced;
        let fetch = self.fetcher.fetch.as_ref().filter(|fetch| !fetch.complete);
        let fetching = fetch.map(|fetch| fetch.last);
        let Some(last) = fetching.or(announced) else { return };
        if announced == Some(last) && self.tick < self.catch_up.due_tick {
            return;
        }
        if fetching.is_none() && !self.is_catching_up_after(last) {
            return self.release_snapshot();
        }
        self.catch_up.announced = Some(last);
        self.postpone_announcement();
        self.send_to_known_peers(&PeerMessage::SnapshotInUse { last });
    }

    pub(crate) fn postpone_announcement(&mut self) {
        self.catch_up.due_tick = self.tick + self.config.snapshot_retry_ticks;
    }

    /// Whether this node has received the snapshot `last`, and is working through what follows it.
    fn is_catching_up_after(&self, last: EntryId) -> bool {
        let is_behind = !self.is_leader() && self.raft.last().index < self.catch_up.leader_commit;
        self.raft.base().index >= last.index
            && !self.raft.is_paused()
            && (self.apply.is_installing_snapshot() || is_behind)
    }

    /// A peer that has just become reachable has missed the announcement, or lost it in a restart.
    pub(crate) fn repeat_announcement(&mut self, peer: NodeId) {
        if let Some(last) = self.catch_up.announced {
            self.send(peer, PeerMessage::SnapshotInUse { last });
        }
    }

    /// Lets the peers compact their logs. If the message is lost, their pins expire.
    pub(crate) fn release_snapshot(&mut self) {
        if let Some(last) = self.catch_up.announced.take() {
            self.send_to_known_peers(&PeerMessage::SnapshotReleased { last });
        }
    }

    /// A node that needs a snapshot has an outdated membership or none, so this includes all nodes
    /// that it has connected to.
    fn send_to_known_peers(&mut self, message: &PeerMessage) {
        let mut peers = self.raft.membership().members();
        peers.extend(self.accepted_by.keys());
        peers.extend(self.raft.leader());
        peers.remove(&self.raft.node());
        for peer in peers {
            self.send(peer, message.clone());
        }
    }

    pub(crate) fn on_snapshot_released(&mut self, peer: NodeId, last: EntryId) {
        if self.snapshot_server.unpin(peer, last) && !self.snapshot_server.pinned().contains(&last)
        {
            self.remove_export(last);
            self.compact_log();
        }
    }

    /// The peers for which the log is kept, each with the last entry of its snapshot.
    pub(crate) fn log_pins(&self) -> Vec<(NodeId, EntryId)> {
        if self.keeps_log_for_transfers() { self.snapshot_server.pins() } else { Vec::new() }
    }

    /// A follower keeps the log only in case it becomes the leader, which does not justify filling
    /// its disk or delaying a purge.
    pub(crate) fn keeps_log_for_transfers(&self) -> bool {
        self.is_leader() || !self.must_shrink_log()
    }
}
