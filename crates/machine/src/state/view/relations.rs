//! Queries about children and messages.

use std::sync::Arc;

use quorate_api::relations::ChildList;
use quorate_definition::Definition;

use super::View;
use crate::error::{QueryError, reading};
use crate::invocation::list_items;

impl View {
    /// Returns the latest versions of the other machines that invoke `machine` or send it messages.
    pub fn definitions_reaching(&self, machine: &str) -> Vec<Arc<Definition>> {
        let latest = self.db.catalog.machines().map(|it| it.latest());
        let others = latest.filter(|it| it.name() != machine);
        others.filter(|it| it.reached_machines().contains(machine)).cloned().collect()
    }

    /// Returns at most `limit` of the children and tasks that the invocations of an instance have
    /// started, or only of the one with the number `invocation`. `cursor` is that of the previous page.
    ///
    /// # Errors
    /// If the machine or the instance does not exist, the cursor is not valid, or the store fails.
    pub fn children(
        &self,
        machine: &str,
        id: &str,
        invocation: Option<u64>,
        limit: usize,
        cursor: Option<&str>,
    ) -> Result<ChildList, QueryError> {
        let parse = |cursor: &str| {
            let (number, index) = cursor.split_once('.')?;
            Some((number.parse().ok()?, index.parse().ok()?))
        };
        let from = cursor.map_or(Some((0, 0)), parse).ok_or(QueryError::InvalidCursor)?;
        reading(|| Ok(list_items(&self.db, &self.db.find(machine, id)?, invocation, from, limit)))
    }

    /// Returns each machine that has queued jobs, with their number. Jobs deliver messages, and start, cancel
    /// and remove the items of invocations.
    pub fn queued_jobs(&self) -> Vec<(String, u64)> {
        self.db
            .jobs
            .machines()
            .map(|machine| (machine.to_string(), self.db.jobs.len_of(machine)))
            .collect()
    }
}
