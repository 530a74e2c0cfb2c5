//! Queries about children and messages.

use std::sync::Arc;

use quorate_api::relations::{BlockedFanOut, ChildList};
use quorate_definition::Definition;

use super::View;
use crate::error::{QueryError, reading};
use crate::fan_out::{blocked_fan_outs, list_items};
use crate::outbox::holding_queue;

impl View {
    /// Returns the latest versions of the other machines that invoke `machine` or send it messages.
    pub fn definitions_reaching(&self, machine: &str) -> Vec<Arc<Definition>> {
        let latest = self.db.catalog.machines().map(|it| it.latest());
        let others = latest.filter(|it| it.name() != machine);
        others.filter(|it| it.reached_machines().contains(machine)).cloned().collect()
    }

    /// Returns at most `limit` of the children and tasks that the fan-outs of an instance have
    /// started. `cursor` is that of the previous page.
    ///
    /// # Errors
    /// If the machine or the instance does not exist, the cursor is not valid, or the store fails.
    pub fn children(
        &self,
        machine: &str,
        id: &str,
        limit: usize,
        cursor: Option<&str>,
    ) -> Result<ChildList, QueryError> {
        let parse = |cursor: &str| {
            let (number, index) = cursor.split_once('.')?;
            Some((number.parse().ok()?, index.parse().ok()?))
        };
        let from = cursor.map_or(Some((0, 0)), parse).ok_or(QueryError::InvalidCursor)?;
        reading(|| Ok(list_items(&self.db, &self.db.find(machine, id)?, from, limit)))
    }

    /// Returns fan-outs that cannot go on, sorted by machine. There are at most three for each.
    ///
    /// # Errors
    /// If the store fails.
    pub fn blocked_fan_outs(&self) -> Result<Vec<BlockedFanOut>, QueryError> {
        reading(|| Ok(blocked_fan_outs(&self.db)))
    }

    /// Returns how many messages of a machine are in the outbox. That includes all that passes
    /// between parents and children, and those to the machine that its suspension has held back.
    pub fn pending_messages(&self, machine: &str) -> u64 {
        self.db.outbox.len_of(machine) + self.db.outbox.len_of(&holding_queue(machine))
    }

    /// Returns each machine that has [pending messages](Self::pending_messages), with their number.
    pub fn outbox_lengths(&self) -> Vec<(String, u64)> {
        let machines = self.db.outbox.machines().into_iter();
        machines.map(|machine| (machine.to_owned(), self.pending_messages(machine))).collect()
    }
}
