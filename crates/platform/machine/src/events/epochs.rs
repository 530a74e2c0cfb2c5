//! The epochs of the applied log. They distinguish valid feed positions from positions that a
//! restore has undone. See [`Context::epoch`].

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_replica::state_machine::Context;
use serde::{Deserialize, Serialize};

/// How many epochs are remembered. Each leader that applies a command adds one.
const MAX_EPOCHS: usize = 65_536;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Epochs {
    /// The earlier epochs, oldest first.
    past: Arc<VecDeque<Epoch>>,
    current: Option<Epoch>,
}

/// An epoch, and the first and the last log index at which the registry has seen it.
#[derive(Copy, Clone, Debug, Serialize, Deserialize)]
struct Epoch {
    id: u64,
    first: u64,
    last: u64,
}

impl Epochs {
    pub(super) fn observe(&mut self, entry: &Context) {
        let index = entry.entry.index.0;
        if let Some(current) = self.current.as_mut().filter(|epoch| epoch.id == entry.epoch) {
            current.last = index;
            return;
        }
        let new = Epoch { id: entry.epoch, first: index, last: index };
        if let Some(previous) = self.current.replace(new) {
            let past = Arc::make_mut(&mut self.past);
            past.push_back(previous);
            past.drain(..past.len().saturating_sub(MAX_EPOCHS));
        }
    }

    /// Returns the epoch of an entry that was applied. The oldest epoch that is remembered stands
    /// in for those before it.
    pub(super) fn of(&self, index: u64) -> u64 {
        self.find(index).map_or(0, |epoch| epoch.id)
    }

    /// Whether [`of`](Self::of) can have returned `epoch` for `index`.
    pub(super) fn contains(&self, epoch: u64, index: u64) -> bool {
        // Reject an index between two epochs: it was no command here, but may have been one before
        // a restore.
        let is_oldest = self.past.front().or(self.current.as_ref()).map(|it| it.id) == Some(epoch);
        self.find(index).is_some_and(|found| {
            found.id == epoch && index <= found.last && (index >= found.first || is_oldest)
        })
    }

    fn find(&self, index: u64) -> Option<&Epoch> {
        let at = self.past.partition_point(|epoch| epoch.last < index);
        self.past.get(at).or(self.current.as_ref())
    }

    /// The epoch and the index of the last entry.
    pub(super) fn last(&self) -> (u64, u64) {
        self.current.as_ref().map_or((0, 0), |epoch| (epoch.id, epoch.last))
    }
}
