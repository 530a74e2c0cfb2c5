//! Bulk operations (ADR 50).

use quorate_machine::{BulkAction, BulkCommand, RejectionCode, Reply, Trigger};

use super::coverage::BULK_RESUMED;
use super::{Model, Outcome, text};
use crate::declared::generated::Key;
use crate::declared::generated::chart::is_within;
use crate::declared::generated::data::Guard;

/// How far an operation has come.
#[derive(Copy, Clone, Debug)]
pub(super) struct BulkCursor {
    /// The number of changes before its first step. It leaves instances alone that changed later.
    start: u64,
    start_ms: u64,
    /// The `entered` of the last instance that it has scanned.
    after: u64,
}

impl Model {
    /// Applies one step, to the instances in the order in which they entered their states.
    pub(super) fn bulk(&mut self, bulk: &BulkCommand, reply: &Reply) -> Outcome {
        self.check_names(bulk)?;
        self.count(BULK_RESUMED, bulk.cursor.is_some());
        let first = BulkCursor { start: self.changes, start_ms: self.now_ms, after: 0 };
        let mut cursor = bulk.cursor.as_ref().map_or(first, |cursor| self.bulk_cursors[cursor]);
        let condition = bulk.condition.as_deref().map(Guard::of_condition);
        let mut candidates: Vec<(u64, Key)> = (self.instances_of(&bulk.machine))
            .filter(|it| bulk.state.as_ref().is_none_or(|state| is_within(&it.leaf, state)))
            .filter(|it| it.entered > cursor.after && it.entered <= cursor.start)
            .map(|it| (it.entered, it.key))
            .collect();
        candidates.sort();
        let mut has_more = candidates.len() > bulk.limit as usize;
        candidates.truncate(bulk.limit as usize);
        let mut results = Vec::new();
        for (entered, key) in candidates {
            cursor.after = entered;
            self.fire_timers(key);
            let unchanged = self.instances.get(&key).filter(|it| it.changed <= cursor.start);
            let Some(instance) = unchanged else { continue };
            if instance.since_ms + bulk.min_age_ms > cursor.start_ms {
                has_more = false;
                break;
            }
            if condition.is_none_or(|condition| condition.holds(&instance.context, None)) {
                results.push(self.act(key, bulk));
            }
        }
        if let Reply::Bulk(step) = reply
            && let Some(next) = &step.cursor
        {
            self.bulk_cursors.insert(next.clone(), cursor);
        }
        let count = |wanted| results.iter().filter(|result| result.ok() == wanted).count() as u64;
        Ok(text::bulk(count(Some(true)), count(Some(false)), count(None), has_more))
    }

    /// The state and the event must be those of some version.
    fn check_names(&self, bulk: &BulkCommand) -> Result<(), RejectionCode> {
        self.newest(&bulk.machine)?;
        let versions = self.versions(&bulk.machine);
        if bulk.state.as_ref().is_some_and(|state| !versions.iter().any(|it| it.has_state(state))) {
            return Err(RejectionCode::NoTransition);
        }
        if let BulkAction::Propose { trigger: Trigger::Event(event), .. } = &bulk.action
            && !versions.iter().any(|chart| chart.knows(event))
        {
            return Err(RejectionCode::UnknownEvent);
        }
        Ok(())
    }

    /// Returns false if the instance ignores the event.
    fn act(&mut self, key: Key, bulk: &BulkCommand) -> Result<bool, RejectionCode> {
        let instance = &self.instances[&key];
        match &bulk.action {
            BulkAction::Delete { force: false } if !instance.has_ended() => {
                return Err(RejectionCode::Conflict);
            }
            BulkAction::Delete { .. } if bulk.dry_run => {}
            BulkAction::Delete { .. } => self.remove(key),
            BulkAction::Propose { trigger: Trigger::Event(event), .. } => {
                let Some(step) = self.select(instance, event, None)? else { return Ok(false) };
                if !bulk.dry_run {
                    self.commit(step);
                }
            }
            BulkAction::Propose { .. } => unreachable!("clients send only events"),
        }
        Ok(true)
    }
}
