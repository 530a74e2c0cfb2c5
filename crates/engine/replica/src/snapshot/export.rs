//! The snapshots of a state machine that keeps its state on disk (ADR 9). When a peer needs one,
//! the node pins its newest checkpoint, and releases it once it is unused. Checkpoints and compactions
//! continue meanwhile, but the pinned files keep their space. A node with a database of its own
//! writes a temporary snapshot instead of pinning files.

use quorate_raft::ready;
use quorate_raft::types::{EntryId, Index};

use crate::effect::Effect;
use crate::replica::Replica;

#[derive(Debug, Default)]
pub(crate) struct Exports {
    /// The index that the next snapshot must cover.
    wanted: Option<Index>,
    /// No snapshot is started before this tick, because the last attempt failed.
    not_before: u64,
    /// The [`Export::pin`] of the snapshot that is being pinned.
    pending: Option<Index>,
    /// Oldest first. Only the newest is offered, but peers may still be fetching the others.
    ready: Vec<Export>,
}

#[derive(Debug)]
struct Export {
    last: EntryId,
    /// The log after this index is kept. It is somewhat before `last`, because a peer that asks all
    /// nodes for a snapshot may fetch another node's.
    pin: Index,
    /// When the snapshot was pinned.
    pinned_tick: u64,
    /// Without another request for a chunk, all transfers count as over at this tick. Only a leader
    /// learns that a peer has the snapshot, and `SnapshotInUse` repeats until that peer has caught
    /// up.
    fetched_until: u64,
}

impl Exports {
    /// A repeated request does not move the goal, or a busy node would never reach it.
    pub(crate) fn want(&mut self, through: Index) {
        self.wanted.get_or_insert(through);
    }

    /// Handles a failed export. A peer that still needs a snapshot asks again.
    pub(crate) fn on_failed(&mut self, not_before: u64) {
        self.wanted = None;
        self.pending = None;
        self.not_before = not_before;
    }

    /// A chunk of the snapshot `last` is read for a peer, which keeps it until `fetched_until`.
    pub(crate) fn on_read(&mut self, last: EntryId, fetched_until: u64) {
        if let Some(export) = self.ready.iter_mut().find(|export| export.last == last) {
            export.fetched_until = fetched_until;
        }
    }

    pub(crate) fn newest(&self) -> Option<EntryId> {
        self.ready.last().map(|export| export.last)
    }

    /// The indexes after which the log must be kept.
    pub(crate) fn pins(&self) -> impl Iterator<Item = Index> {
        self.ready.iter().map(|export| export.pin).chain(self.pending)
    }
}

impl Replica {
    pub(crate) fn start_export(&mut self) {
        let Some(through) = self.exports.wanted else { return };
        if self.exports.pending.is_some()
            || self.tick < self.exports.not_before
            || self.apply.is_installing_snapshot()
        {
            return;
        }
        // A fresh checkpoint leaves the peer less log to replay. On a full disk, an old one must do.
        let newest = self.checkpoints.newest;
        if newest.is_some_and(|newest| newest.index >= through || self.raft.is_paused()) {
            self.exports.pending = Some(self.snapshot_policy.behind(&self.config, 1));
            self.effects.push(Effect::ExportSnapshot);
        } else if self.apply.applied > Index(0) {
            self.on_checkpoint_wanted();
        }
    }

    pub(crate) fn on_exported(&mut self, last: EntryId) {
        let exports = &mut self.exports;
        let pin = exports.pending.take().expect("a snapshot was being pinned");
        exports.wanted = None;
        let earlier = exports.ready.iter().find(|export| export.last == last);
        let fetched_until = earlier.map_or(0, |export| export.fetched_until);
        exports.ready.retain(|export| export.last != last);
        exports.ready.push(Export { last, pin, pinned_tick: self.tick, fetched_until });
        self.raft.step(ready::Input::SnapshotExported(Some(last)));
        if self.exports.ready.len() > MAX_EXPORTS {
            self.remove_export(self.exports.ready[0].last);
        }
    }

    /// Releases an old snapshot unless a peer is fetching it. Offers do not prolong its life, or a
    /// peer that cannot accept them would make the log grow.
    pub(crate) fn expire_exports(&mut self) {
        let idle_ticks = self.raft.election_timeout_ticks().saturating_mul(IDLE_TIMEOUTS);
        let is_fetched = |last: EntryId| {
            let peers = self.raft.status().peers;
            self.snapshot_server.pins().into_iter().any(|(node, pinned)| {
                let has_it =
                    peers.iter().any(|peer| peer.node == node && peer.matched >= last.index);
                pinned == last && !has_it
            })
        };
        let unused = self.exports.ready.iter().find(|export| {
            self.tick - export.pinned_tick >= idle_ticks
                && (self.tick >= export.fetched_until || !is_fetched(export.last))
        });
        if let Some(&Export { last, .. }) = unused {
            self.remove_export(last);
            self.compact_log();
        }
    }

    pub(crate) fn remove_export(&mut self, last: EntryId) {
        if let Some(at) = self.exports.ready.iter().position(|export| export.last == last) {
            self.exports.ready.remove(at);
            self.raft.step(ready::Input::SnapshotExported(self.exports.newest()));
            self.effects.push(Effect::RemoveSnapshot { last });
        }
    }
}

/// Each pinned snapshot may keep as much space as the state had.
const MAX_EXPORTS: usize = 2;
/// An unused snapshot is released after this many election timeouts. A peer that has lost its state
/// may pause for eight before it asks again.
const IDLE_TIMEOUTS: u64 = 16;
