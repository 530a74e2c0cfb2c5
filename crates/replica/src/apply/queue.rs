//! The batches of committed entries on their way to the applier.

use std::collections::VecDeque;

use quorate_raft::types::Index;

use crate::config::ReplicaConfig;

/// Tracks the progress of the applier. `through` is the last log index that may be applied, `dispatched` the last one given to the applier, and `applied`
/// the last one finished: `applied <= dispatched <= through`.
///
/// Invariant: batches of entries never overlap, and leave a gap only where a snapshot replaces entries. At most `max_apply_inflight` batches of
/// entries are in flight; the restore of a snapshot may come on top of these.
#[derive(Debug, Default)]
pub(crate) struct ApplyQueue {
    /// Entries up to this index may be applied.
    pub(crate) through: Index,
    /// Entries up to this index were handed to the applier.
    pub(crate) dispatched: Index,
    /// Entries up to this index were applied.
    pub(crate) applied: Index,
    /// The batches that the applier has not finished. For each batch: its last index, and the time at which it was sent to the applier, in microseconds.
    pub(crate) inflight: VecDeque<(Index, u64)>,
    /// Whether the next batch is being read back from the log.
    fetching: bool,
    /// The last index of the snapshot that is being installed. Once the installation is durable, the applier restores the snapshot instead of
    /// applying the entries up to this index.
    pub(crate) installing: Option<Index>,
    /// The last index of the last snapshot that was given to the applier.
    restoring: Index,
}

impl ApplyQueue {
    /// An empty queue. `applied` is the last index of the snapshot that the applier starts from.
    pub(crate) fn new(applied: Index) -> ApplyQueue {
        ApplyQueue { through: applied, dispatched: applied, applied, ..ApplyQueue::default() }
    }

    /// Whether a snapshot is being installed or restored. Meanwhile the node fetches no other snapshot, which could replace the file in use.
    pub(crate) fn is_installing_snapshot(&self) -> bool {
        self.installing.is_some() || self.restoring > self.applied
    }

    /// Records that a snapshot up to index `last` is being installed. The snapshot replaces the entries that the applier has not received yet.
    pub(crate) fn on_installing(&mut self, last: Index) {
        assert!(last > self.through, "an installed snapshot is newer than all entries that may be applied");
        self.installing = Some(last);
    }

    /// If a received snapshot has become durable, returns its last index. The applier must then restore that snapshot. This queue counts the restore
    /// as one batch in flight.
    pub(crate) fn take_restore(&mut self, now_us: u64) -> Option<Index> {
        let last = self.installing.filter(|last| self.through >= *last)?;
        self.installing = None;
        self.dispatched = last;
        self.restoring = last;
        self.inflight.push_back((last, now_us));
        Some(last)
    }

    /// The protocol allows entries up to `through` to be applied.
    pub(crate) fn on_apply_through(&mut self, through: Index) {
        assert!(through >= self.through, "the index up to which entries may be applied never falls");
        self.through = through;
    }

    /// Returns the first and the last index of the next batch for the applier. `None` if no entries wait, if too many batches are in flight, or while
    /// a read from the log or a snapshot installation is in progress.
    pub(crate) fn next(&self, config: &ReplicaConfig) -> Option<(Index, Index)> {
        if self.fetching
            || self.installing.is_some()
            || self.dispatched == self.through
            || self.inflight.len() >= config.max_apply_inflight
        {
            return None;
        }
        Some((self.dispatched.next(), self.through.min(self.dispatched.plus(config.max_apply_batch_len))))
    }

    /// The next batch must be read back from the log.
    pub(crate) fn on_fetching(&mut self) {
        assert!(!self.fetching, "one batch is read back at a time");
        self.fetching = true;
    }

    /// Entries from `first` on were read back. Returns whether they are still needed: a snapshot may have replaced them.
    pub(crate) fn on_fetched(&mut self, first: Option<Index>) -> bool {
        assert!(self.fetching, "a batch for the applier was being read back");
        self.fetching = false;
        self.installing.is_none() && first == Some(self.dispatched.next())
    }

    /// The entries `first` to `last` are handed to the applier.
    pub(crate) fn on_dispatched(&mut self, first: Index, last: Index, now_us: u64) {
        assert!(!self.fetching, "no batch overtakes one that is being read back");
        assert!(first == self.dispatched.next(), "batches are consecutive");
        assert!(first <= last && last <= self.through, "only committed and durable entries are applied");
        self.dispatched = last;
        self.inflight.push_back((last, now_us));
    }

    /// The applier has finished the oldest batch. Returns the time at which the batch was handed over, in microseconds.
    pub(crate) fn on_applied(&mut self, through: Index) -> u64 {
        let (last, dispatched_us) =
            self.inflight.pop_front().expect("only a batch that was handed over is applied");
        assert!(last == through, "batches are applied whole and in order");
        assert!(
            through > self.applied && through <= self.dispatched,
            "applied lies between the last batch and the newest"
        );
        self.applied = through;
        dispatched_us
    }
}
