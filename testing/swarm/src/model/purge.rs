//! Purges and compactions.

use super::blocked::Work;
use super::coverage::{COMPACTED, PURGED, PURGED_AGAIN, TASK_PURGED};
use super::{Address, Model, Outcome, text};
use crate::model::Key;
use crate::model::observe::Change;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

impl Model {
    pub(super) fn has_purged(&self) -> bool {
        self.counters.contains_key(PURGED)
    }

    /// Whether the registry may wake at this time, to compact or to forget a purge.
    pub(super) fn is_purge_deadline(&self, time_ms: u64) -> bool {
        // A compaction follows a day after the registry has deleted what a purge has left behind.
        self.purge_deadlines_ms.contains(&time_ms)
            || (self.has_purged() && time_ms <= self.now_ms + DAY_MS)
    }

    /// The registry forgets a purge some time after a week, so that not even the id is left.
    pub(super) fn forget_purges(&mut self, listed: &[Key]) {
        for (key, (_, time_ms)) in self.purges.clone() {
            if !listed.contains(&key) {
                self.require(
                    time_ms + 7 * DAY_MS <= self.now_ms,
                    "a purge is listed for a week",
                    key,
                );
                self.purges.remove(&key);
            }
        }
    }

    pub(super) fn is_purged(&self, address: Address) -> bool {
        self.purges.get(&address.key).is_some_and(|(changes, _)| address.created <= *changes)
    }

    pub(super) fn purge(&mut self, key: Key, force: bool, skip_undo: bool) -> Outcome {
        self.newest(key.machine)?;
        self.fire_timers(key);
        if self.instances.contains_key(&key) {
            self.check_deletion(key, force, skip_undo)?;
        } else {
            self.count(PURGED_AGAIN, true);
        }
        self.erase(key);
        Ok(text::DELETED.to_owned())
    }

    /// Removes the instance if it exists, and what all instances with its id have left.
    pub(super) fn erase(&mut self, key: Key) {
        let revision = self.instances.get(&key).map(|instance| instance.revision);
        if revision.is_some() {
            self.remove(key);
        }
        self.purges.insert(key, (self.changes, self.now_ms));
        // The incidents of invocations block other work until the registry processes them.
        for (work, blocked) in self.blocked.clone() {
            if blocked.owner.key == key
                && !blocked.cause.passes()
                && !matches!(work, Work::Item(_) | Work::Run(_))
            {
                self.discard(&work);
            }
        }
        let has_lost_tasks = self.purge_tasks(key);
        self.count(TASK_PURGED, has_lost_tasks);
        let purge = Change::purge(key, revision.unwrap_or(0));
        self.events.retain(|event| !purge.hides(event));
        self.events.push(purge);
        self.purge_deadlines_ms.insert(self.now_ms + 7 * DAY_MS);
        self.count(PURGED, true);
    }

    /// A compaction changes nothing that a client can see.
    pub(super) fn compact(&mut self) -> String {
        self.purge_deadlines_ms.insert(self.now_ms);
        self.count(COMPACTED, self.has_purged());
        text::DONE.to_owned()
    }
}
