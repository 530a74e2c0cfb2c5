//! Tracks epochs: the random ids that leaders draw when elected (see [`Context::epoch`]). Log
//! indexes repeat after a restore, so a feed position is valid only if its epoch matches too.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_replica::state_machine::Context;
use serde::{Deserialize, Serialize};

/// The maximum number of past epochs (random ids of leader terms) that are remembered.
const MAX_EPOCHS: usize = 65_536;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Epochs {
    past: Arc<VecDeque<Epoch>>,
    current: Option<Epoch>,
}

/// The random id of one leader's term, with the first and the last log index applied in that term.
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

    /// Returns the epoch (the random id of the leader's term) of the applied entry at `index`. An
    /// entry that is older than all remembered epochs maps to the oldest of them.
    pub(super) fn of(&self, index: u64) -> u64 {
        self.find(index).map_or(0, |epoch| epoch.id)
    }

    /// Whether `epoch` is the id of the leader term in which the entry at `index` was applied.
    pub(super) fn contains(&self, epoch: u64, index: u64) -> bool {
        // Reject an index in the gap between two leaders' commands. This log has no command there,
        // so the index may come from a log that a restore has discarded.
        let is_oldest = self.past.front().or(self.current.as_ref()).map(|it| it.id) == Some(epoch);
        self.find(index).is_some_and(|found| {
            found.id == epoch && index <= found.last && (index >= found.first || is_oldest)
        })
    }

    fn find(&self, index: u64) -> Option<&Epoch> {
        let at = self.past.partition_point(|epoch| epoch.last < index);
        self.past.get(at).or(self.current.as_ref())
    }

    pub(super) fn last(&self) -> (u64, u64) {
        self.current.as_ref().map_or((0, 0), |epoch| (epoch.id, epoch.last))
    }
}
